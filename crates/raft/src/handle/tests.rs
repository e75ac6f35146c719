//! Tests of one member in virtual time. The tests play its peers.

mod faults;

use super::*;
use crate::peer::encode_header;
use crate::types::{Entry, LogId, SnapshotMeta, Vote};
use crate::{ApplyError, MemoryLog, SnapshotFn};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep};

const LIMIT: Duration = Duration::from_secs(1);

/// A state machine without state, and a transport to peers that are down.
struct Nothing;

impl StateMachine for Nothing {
    fn apply(&self, _: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::copy_from_slice(command))
    }
    fn advance(&self, _: u64) {}
    fn snapshot(&self) -> SnapshotFn {
        Box::new(Vec::new)
    }
    fn restore(&self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

#[async_trait::async_trait]
impl PeerTransport for Nothing {
    async fn call(&self, _: u64, _: &Member, _: PeerCall) -> Result<Bytes, PeerError> {
        Err(PeerError::Unreachable("down".into()))
    }
}

/// A link to one peer, with a round trip of 4 ms.
struct Link(Raft);

#[async_trait::async_trait]
impl PeerTransport for Link {
    async fn call(&self, _: u64, _: &Member, call: PeerCall) -> Result<Bytes, PeerError> {
        sleep(Duration::from_millis(4)).await;
        self.0.handle(call).await
    }
}

async fn start(raft_id: u64, transport: impl PeerTransport) -> Raft {
    let (log, machine, disk) = (Arc::new(MemoryLog::new()), Arc::new(Nothing), Arc::new(seams::MemoryDisk::default()));
    let parts = RaftParts { raft_id, config: RaftConfig::default(), log, machine, disk, snapshot_dir: "/s".into() };
    Raft::start_with_transport(parts, Arc::new(transport)).await.unwrap()
}

async fn leader_of_two() -> Raft {
    let leader = start(1, Link(start(2, Nothing).await)).await;
    let member = |id: u64| (id, Member { addr: format!("192.0.2.{id}:2377"), node_id: id.to_string() });
    leader.inner.initialize(BTreeMap::from([member(1), member(2)])).await.unwrap();
    sleep(LIMIT * 2 + Duration::from_millis(30)).await;
    leader
}

#[tokio::test(start_paused = true)]
async fn proposals_wait_only_for_the_batch_before_them() {
    let leader = leader_of_two().await;
    let (started, before) = (Instant::now(), leader.with_metrics(|m| m.last_log_index.unwrap()));
    let propose_at = async |ms: u8| {
        sleep(Duration::from_millis(ms.into())).await;
        assert_eq!(leader.propose(vec![ms].into(), LIMIT).await.unwrap().response, [ms][..]);
        started.elapsed().as_millis()
    };
    let appended_meanwhile = async {
        sleep(Duration::from_millis(3)).await;
        leader.with_metrics(|m| m.last_log_index.unwrap()) - before
    };
    let (first, second, third, appended) =
        tokio::join!(propose_at(0), propose_at(1), propose_at(2), appended_meanwhile);
    assert_eq!((first, appended, second), (4, 1, third));
}

#[tokio::test(start_paused = true)]
async fn busy_proposers_come_to_share_one_batch() {
    let leader = leader_of_two().await;
    let keep_proposing = async |number: u64| {
        let mut acknowledged_at = Vec::new();
        sleep(Duration::from_millis(number % 2)).await;
        for _ in 0..5 {
            leader.propose(Bytes::new(), LIMIT).await.unwrap();
            acknowledged_at.push(Instant::now());
            sleep(Duration::from_millis(1)).await;
        }
        acknowledged_at
    };
    let all = futures::future::join_all((0..8).map(keep_proposing)).await;
    assert!(all.iter().all(|times| times.contains(&all[0][1])), "{all:?}");
}

#[tokio::test(start_paused = true)]
async fn only_voter_leads_again_after_a_transfer_to_a_removed_member() {
    let leader = leader_of_two().await;
    leader.remove_member(2, LIMIT).await.unwrap();
    leader.inner.trigger().transfer_leader(2).await.unwrap();
    sleep(LIMIT * 2).await;
    leader.propose(Bytes::new(), LIMIT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn late_snapshot_does_not_keep_later_entries_from_being_applied() {
    let (follower, vote) = (start(2, Nothing).await, Vote::<TokioRuntime>::new_committed(1, 1));
    let id = |index| LogId::<TokioRuntime>::new_term_index(1, index);
    let append = async |prev_log_id, entries, leader_commit| {
        let request = AppendEntriesRequest::<TypeConfig<TokioRuntime>> { vote, prev_log_id, entries, leader_commit };
        follower.handle(PeerCall::Append(encode(&request).unwrap().into())).await.unwrap();
    };
    let entries = (0..=5).map(|index| Entry::<TokioRuntime> { log_id: id(index), payload: EntryPayload::Blank });
    append(None, entries.collect(), None).await;
    let meta = SnapshotMeta::<TokioRuntime> { last_log_id: Some(id(4)), last_membership: Default::default() };
    let header = encode_header::<TokioRuntime>(&vote, &meta).unwrap().into();
    follower.handle(PeerCall::Snapshot { header, state: Bytes::new() }).await.unwrap();
    append(Some(id(5)), Vec::new(), Some(id(5))).await;
    follower.wait_applied(5, LIMIT).await.unwrap();
}
