//! Tests of three members whose disks are slow, full or failing, or whose states differ.

use super::*;
use crate::log::SyncCallback;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;

/// The members that are up.
#[derive(Default)]
struct Group(Mutex<BTreeMap<u64, Raft>>);

#[async_trait::async_trait]
impl PeerTransport for Group {
    async fn call(&self, id: u64, member: &Member, call: PeerCall) -> Result<Bytes, PeerError> {
        let peer = self.0.lock().get(&id).cloned().ok_or(PeerError::Unreachable("down".into()))?;
        Link(peer).call(id, member, call).await
    }
}

/// A state machine that always has the same digest.
struct FixedState(u64);

impl StateMachine for FixedState {
    fn apply(&self, _: u64, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
    fn advance(&self, _: u64) {}
    fn snapshot(&self) -> SnapshotFn {
        Box::new(Vec::new)
    }
    fn restore(&self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
    fn digest_at(&self, _: u64) -> Option<u64> {
        Some(self.0)
    }
}

/// A log that does one sync at a time.
struct SlowLog {
    log: MemoryLog,
    sync_time: Duration,
    idle_at: Mutex<Instant>,
    /// The error of every synced write of metadata.
    failure: Mutex<Option<ErrorKind>>,
    disk_full: DiskFull,
}

impl SlowLog {
    fn sync(&self) -> tokio::time::Sleep {
        let mut idle_at = self.idle_at.lock();
        *idle_at = Instant::now().max(*idle_at) + self.sync_time;
        tokio::time::sleep_until(*idle_at)
    }
}

#[async_trait::async_trait]
impl LogStore for SlowLog {
    fn disk_full(&self) -> DiskFull {
        self.disk_full.clone()
    }
    async fn bounds(&self) -> std::io::Result<Option<(u64, u64)>> {
        self.log.bounds().await
    }
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> std::io::Result<Vec<Bytes>> {
        self.log.read(range, bytes_max).await
    }
    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> std::io::Result<()> {
        drop(TokioRuntime::spawn(futures::FutureExt::map(self.sync(), |()| synced(Ok(())))));
        self.log.append(first, entries, Box::new(drop)).await
    }
    async fn truncate(&self, from: u64) -> std::io::Result<()> {
        self.sync().await;
        self.log.truncate(from).await
    }
    async fn purge(&self, up_to: u64, purged: Bytes) -> std::io::Result<()> {
        self.log.purge(up_to, purged).await
    }
    async fn read_meta(&self, key: MetaKey) -> std::io::Result<Option<Bytes>> {
        self.log.read_meta(key).await
    }
    async fn write_meta(&self, key: MetaKey, value: Bytes) -> std::io::Result<()> {
        self.sync().await;
        if let Some(kind) = *self.failure.lock() {
            self.disk_full.record(&kind.into());
            return Err(kind.into());
        }
        self.log.write_meta(key, value).await
    }
    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> std::io::Result<()> {
        self.log.write_meta_lazily(key, value).await
    }
}

/// Starts a group, and lets it run for a minute.
async fn start_group(digests: [u64; 3], sync_time: Duration) -> Vec<Raft> {
    start_with_logs(digests, sync_time).await.0
}

async fn start_with_logs(digests: [u64; 3], sync_time: Duration) -> (Vec<Raft>, Vec<Arc<SlowLog>>) {
    let (group, mut logs) = (Arc::new(Group::default()), Vec::new());
    for (digest, raft_id) in digests.into_iter().zip(1..) {
        let (idle_at, disk_full) = (Mutex::new(Instant::now()), DiskFull::default());
        let log = Arc::new(SlowLog { log: MemoryLog::new(), sync_time, idle_at, failure: Mutex::new(None), disk_full });
        logs.push(log.clone());
        let (machine, disk) = (Arc::new(FixedState(digest)), Arc::new(seams::MemoryDisk::default()));
        let parts = RaftParts { raft_id, config: RaftConfig::default(), log, machine, disk, snapshot_dir: "/s".into() };
        let raft = Raft::start_with_transport(parts, group.clone()).await.unwrap();
        group.0.lock().insert(raft_id, raft);
    }
    let members: Vec<Raft> = group.0.lock().values().cloned().collect();
    let member = |id: u64| (id, Member { addr: format!("192.0.2.{id}:2377"), node_id: id.to_string() });
    members[0].inner.initialize(BTreeMap::from([1, 2, 3].map(member))).await.unwrap();
    sleep(LIMIT * 60).await;
    (members, logs)
}

// Promise: disk-comparison
#[tokio::test(start_paused = true)]
async fn only_a_member_that_differs_from_a_majority_has_lost_state() {
    for (digests, lost) in [([7, 7, 7], None), ([8, 7, 7], Some(1)), ([7, 7, 8], Some(3)), ([7, 8, 9], None)] {
        for member in start_group(digests, Duration::ZERO).await {
            let expected = (lost == Some(member.raft_id())).then_some(StateLoss::Diverged);
            assert_eq!(member.state_loss(), expected, "{digests:?}");
            if lost.is_none() {
                assert_eq!(member.differs_from_leader(), digests[1] == 8 && member.leading_term().is_none());
            }
        }
    }
}

// Promise: raft-reserve
#[tokio::test(start_paused = true)]
async fn idle_member_stops_when_its_disk_is_full_or_fails() {
    for kind in [ErrorKind::StorageFull, ErrorKind::ReadOnlyFilesystem] {
        let (members, logs) = start_with_logs([7; 3], Duration::ZERO).await;
        // A follower, and then the leader. A leader that stopped first would make the others write their votes.
        for leads in [false, true] {
            let at = members.iter().position(|member| member.leading_term().is_some() == leads).unwrap();
            *logs[at].failure.lock() = Some(kind);
            sleep(LIMIT * 20).await;
            let view = members[at].view();
            assert_eq!((view.role, view.broken), (Role::Stopped, true), "{kind}, leads: {leads}");
            assert_eq!(view.stopped, Some(format!("failed to write to the Raft log: {kind}")));
            assert_eq!(members[at].ran_out_of_space(), kind == ErrorKind::StorageFull);
        }
    }
}

// Promise: disk-hung
#[tokio::test(start_paused = true)]
async fn members_with_slow_disks_elect_a_leader() {
    for sync_time in [800, 1500, 3000].map(Duration::from_millis) {
        let mut members = start_group([7; 3], sync_time).await;
        let leader = members.remove(members.iter().position(|member| member.leading_term().is_some()).unwrap());
        assert!(leader.member_health().values().all(|health| health.disk.sync_latency >= sync_time));
        leader.abort().await;
        let (term, started) = (leader.view().term, Instant::now());
        while !members.iter().any(|member| member.view().applied_term > term) {
            assert!(started.elapsed() < sync_time * 25, "no commit with syncs of {sync_time:?}");
            sleep(LIMIT / 10).await;
        }
    }
}
