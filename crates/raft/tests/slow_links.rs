//! Tests Raft replication over slow network links. The members use real gRPC on a simulated network with virtual time.
#![allow(clippy::disallowed_methods)] // the simulated network spawns its own tasks

use crate::support::ListMachine;
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_raft::{Dial, Member, MemoryLog, Raft, RaftConfig, RaftParts, Role};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Server};

const LIMIT: Duration = Duration::from_secs(60);
const MBIT: u64 = 1_000_000;
const FAST: u64 = 1000 * MBIT;
/// The size of a large log entry, close to the maximum size of a swarm config.
const LARGE: usize = 900_000;
/// The packet size, and the number of packets that can queue at a link's bottleneck.
const PACKET: usize = 1400;
const QUEUE: usize = 128;
const SOCKET: usize = 64 << 10;

type Packet = (Vec<u8>, mpsc::UnboundedSender<Vec<u8>>);

/// One direction between two hosts. All their connections share one queue.
struct Link {
    queue: mpsc::Sender<Packet>,
    bits_per_second: watch::Sender<u64>,
}

#[derive(Default)]
struct Net {
    links: Mutex<BTreeMap<(u64, u64), Arc<Link>>>,
    listeners: Mutex<BTreeMap<u64, mpsc::Sender<io::Result<DuplexStream>>>>,
}

/// One member's dialer for the simulated network.
struct SimDialer(u64, Arc<Net>);

/// Three voters; the first one leads.
struct Group {
    net: Arc<Net>,
    members: Vec<(Raft, Arc<ListMachine>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Current,
    /// The previous release, whose members do not accept a message in chunks and send no receipts (acknowledgments of
    /// the data received so far).
    Previous,
}

// === Link simulation ===

async fn run_link(mut queue: mpsc::Receiver<Packet>, mut bits_per_second: watch::Receiver<u64>) {
    let mut free_at = Instant::now();
    while let Some((bytes, to)) = queue.recv().await {
        loop {
            let rate = *bits_per_second.borrow_and_update();
            let at = match rate {
                0 => Instant::now() + Duration::from_secs(86400),
                _ => free_at.max(Instant::now()) + Duration::from_secs(8 * bytes.len() as u64) / rate as u32,
            };
            tokio::select! {
                biased;
                changed = bits_per_second.changed() => if changed.is_err() {
                    return;
                },
                () = sleep_until(at) => {
                    free_at = at;
                    break;
                }
            }
        }
        let _receiver_may_be_gone = to.send(bytes);
    }
}

async fn forward(mut from: ReadHalf<DuplexStream>, link: Arc<Link>, mut to: WriteHalf<DuplexStream>) {
    let (arrive, mut arrived) = mpsc::unbounded_channel();
    let send = async move {
        let mut packet = [0; PACKET];
        while let Ok(n @ 1..) = from.read(&mut packet).await {
            if link.queue.send((packet[..n].to_vec(), arrive.clone())).await.is_err() {
                break;
            }
        }
    };
    let receive = async move {
        while let Some(bytes) = arrived.recv().await {
            if to.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _closed_already = to.shutdown().await;
    };
    tokio::join!(send, receive);
}

// === impl Net ===

impl Net {
    fn link(&self, from: u64, to: u64) -> Arc<Link> {
        let link = || {
            let ((queue, packets), (bits_per_second, rate)) = (mpsc::channel(QUEUE), watch::channel(FAST));
            tokio::spawn(run_link(packets, rate));
            Arc::new(Link { queue, bits_per_second })
        };
        self.links.lock().entry((from, to)).or_insert_with(link).clone()
    }

    fn set(&self, a: u64, b: u64, bits_per_second: u64) {
        for (from, to) in [(a, b), (b, a)] {
            self.link(from, to).bits_per_second.send_replace(bits_per_second);
        }
    }

    /// Disconnects a member from the network.
    fn cut_off(&self, id: u64) {
        (1..=3).filter(|other| *other != id).for_each(|other| self.set(id, other, 0));
    }

    async fn connect(&self, from: u64, to: u64) -> io::Result<DuplexStream> {
        let ((near, a), (b, far)) = (duplex(SOCKET), duplex(SOCKET));
        let ((a_reads, a_writes), (b_reads, b_writes)) = (split(a), split(b));
        tokio::spawn(forward(a_reads, self.link(from, to), b_writes));
        tokio::spawn(forward(b_reads, self.link(to, from), a_writes));
        let listener = self.listeners.lock().get(&to).cloned().ok_or(io::ErrorKind::ConnectionRefused)?;
        listener.send(Ok(far)).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(near)
    }
}

impl Dial for SimDialer {
    fn channel(&self, to: u64, _: &Member) -> io::Result<Channel> {
        let (from, net) = (self.0, self.1.clone());
        let connector = tower::service_fn(move |_| {
            let net = net.clone();
            async move { net.connect(from, to).await.map(TokioIo::new) }
        });
        // The same keep-alive behavior as between managers.
        Ok(Endpoint::from_static("http://member")
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(3))
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connector))
    }
}

// === impl Group ===

impl Group {
    async fn new(config: &RaftConfig, release: Release) -> Group {
        let net = Arc::new(Net::default());
        let mut members = Vec::new();
        for id in 1..=3 {
            let list = Arc::new(ListMachine::default());
            let parts = RaftParts {
                raft_id: id,
                config: config.clone(),
                log: Arc::new(MemoryLog::new()),
                machine: list.clone(),
                disk: Arc::new(seams::MemoryDisk::default()),
                snapshot_dir: "/snapshots".into(),
            };
            let raft = Raft::start(parts, Arc::new(SimDialer(id, net.clone()))).await.unwrap();
            let (listener, incoming) = mpsc::channel(16);
            net.listeners.lock().insert(id, listener);
            let service = InterceptedService::new(raft.service(), move |mut request: tonic::Request<()>| {
                if release == Release::Previous {
                    request.metadata_mut().remove("swarmlite-raft-receipts");
                }
                Ok(request)
            });
            let mut server =
                Server::builder().initial_stream_window_size(512 << 10).initial_connection_window_size(72 << 20);
            tokio::spawn(server.add_service(service).serve_with_incoming(ReceiverStream::new(incoming)));
            members.push((raft, list));
        }
        let group = Group { net, members };
        let first = group.raft(1);
        first.initialize(member(1)).await.unwrap();
        first.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
        for id in [2, 3] {
            first.add_learner(id, member(id), LIMIT).await.unwrap();
            first.promote_to_voter(id, LIMIT).await.unwrap();
        }
        group
    }

    fn raft(&self, id: usize) -> &Raft {
        &self.members[id - 1].0
    }

    async fn write(&self, bytes: usize, limit: Duration) -> u64 {
        let written = self.raft(1).propose(Bytes::from(vec![7; bytes]), limit).await;
        written.unwrap_or_else(|e| panic!("{bytes} bytes: {e}; {:?}", self.raft(1).view())).index
    }

    /// Runs `work` and asserts that the leader keeps its quorum throughout.
    async fn with_stable_leader<T>(&self, work: impl Future<Output = T>) -> T {
        let leader = self.raft(1);
        let term = leader.leading_term().expect("member 1 is the leader");
        let watch = async {
            loop {
                sleep(Duration::from_millis(50)).await;
                let view = leader.view();
                assert!(view.leads_in(term), "{view:?}");
                assert!(view.leads_with_quorum(leader.config().quorum_timeout()), "{view:?}");
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            () = watch => unreachable!("the loop never ends"),
        }
    }
}

fn member(id: u64) -> Member {
    Member { addr: format!("10.0.0.{id}:2377"), node_id: format!("node{id}") }
}

// Promise: raft-slow-link
#[tokio::test(start_paused = true)]
async fn large_entry_does_not_delay_heartbeats() {
    let group = Group::new(&RaftConfig::default(), Release::Current).await;
    group.write(10, LIMIT).await;
    // Member 2 is now needed for a majority.
    group.net.cut_off(3);
    group.net.set(1, 2, 3 * MBIT);
    let started = Instant::now();
    group.with_stable_leader(group.write(LARGE, LIMIT)).await;
    // Transmitting the bytes alone takes 2.4 s.
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
}

// Promise: raft-slow-link
#[tokio::test(start_paused = true)]
async fn lagging_member_catches_up_over_a_slow_link() {
    let group = Group::new(&RaftConfig::default(), Release::Current).await;
    group.net.cut_off(2);
    for _ in 0..4 {
        group.write(LARGE, LIMIT).await;
    }
    let last = group.write(10, LIMIT).await;
    group.net.set(2, 3, FAST);
    group.net.set(1, 2, 3 * MBIT);
    let started = Instant::now();
    group.with_stable_leader(group.raft(2).wait_applied(last, LIMIT)).await.unwrap();
    println!("3.6 MB at 3 Mbit/s: {:?}", started.elapsed());
    assert!(started.elapsed() < Duration::from_secs(20), "{:?}", started.elapsed());
}

// Promise: raft-slow-link
#[tokio::test(start_paused = true)]
async fn writes_complete_after_a_link_recovers() {
    // Three rates: a dead link, one where pings time out behind queued data, and one that only delays responses.
    for slow in [0, MBIT / 50, 2 * MBIT] {
        for release in [Release::Current, Release::Previous] {
            let group = Group::new(&RaftConfig::default(), release).await;
            for _ in 0..2 {
                group.net.set(1, 2, slow);
                for _ in 0..3 {
                    group.write(LARGE, LIMIT).await;
                    sleep(Duration::from_secs(3)).await;
                }
                group.net.set(1, 2, FAST);
                let last = group.write(10, LIMIT).await;
                group.raft(2).wait_applied(last, LIMIT).await.unwrap();
                // Member 2 is needed for each of these writes.
                group.net.set(1, 3, 0);
                for _ in 0..20 {
                    group.write(1000, Duration::from_secs(2)).await;
                }
                group.net.set(1, 3, FAST);
            }
        }
    }
}

// Promise: raft-slow-link
#[tokio::test(start_paused = true)]
async fn snapshot_transfer_has_no_overall_timeout() {
    let config = RaftConfig { snapshot_every: 20, keep_behind_snapshot: 2, ..RaftConfig::default() };
    // The previous release needs a faster link. Without receipts, the leader fills the whole HTTP/2 window. Keep-alive
    // pings queue behind that data, and would time out on a slower link.
    for (release, link) in [(Release::Current, MBIT / 2), (Release::Previous, MBIT)] {
        let group = Group::new(&config, release).await;
        group.net.cut_off(2);
        let mut last = 0;
        for _ in 0..60 {
            last = group.write(150_000, LIMIT).await;
        }
        let compacted = |v: &swarmlite_raft::RaftView| v.purged.is_some_and(|p| p > 20);
        group.raft(1).wait_view("a snapshot", LIMIT, compacted).await.unwrap();
        group.net.set(2, 3, FAST);
        group.net.set(1, 2, link);
        let started = Instant::now();
        let caught_up = group.raft(2).wait_applied(last, 5 * LIMIT);
        match release {
            Release::Current => group.with_stable_leader(caught_up).await.unwrap(),
            Release::Previous => caught_up.await.unwrap(),
        }
        println!("9 MB at {link} bits a second: {:?}", started.elapsed());
        assert!(started.elapsed() > LIMIT && group.members[1].1.0.lock().restored > 0);
    }
}

// Promise: raft-slow-link
#[tokio::test(start_paused = true)]
async fn previous_release_gets_whole_messages() {
    let group = Group::new(&RaftConfig::default(), Release::Previous).await;
    group.net.cut_off(3);
    group.net.set(1, 2, 3 * MBIT);
    let written = timeout(LIMIT, group.write(LARGE, LIMIT)).await;
    assert!(written.is_ok());
}

// Promise: raft-stuck
#[tokio::test(start_paused = true)]
async fn stalled_follower_reduces_fault_tolerance() {
    let group = Group::new(&RaftConfig::default(), Release::Current).await;
    let leader = group.raft(1);
    let limit = leader.config().unreachable_after;
    assert_eq!(leader.failures_tolerated(), 1);
    // Heartbeats get through, but a large entry takes minutes.
    group.net.set(1, 2, 50_000);
    group.write(LARGE, LIMIT).await;
    assert!(leader.view().keeps_up(2, limit), "the follower is not stalled yet");
    while leader.view().keeps_up(2, limit) {
        assert!(leader.view().followers[&2].stuck_for < Some(LIMIT), "{:?}", leader.view());
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(leader.failures_tolerated(), 0);
    assert_eq!(leader.lagging_members(), [2].into());
    group.net.set(1, 2, FAST);
    while !leader.lagging_members().is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(leader.failures_tolerated(), 1);
}

#[tokio::test(start_paused = true)]
async fn late_heartbeat_response_confirms_no_later_read() {
    let group = Group::new(&RaftConfig::default(), Release::Current).await;
    let leader = group.raft(1);
    leader.read_index(LIMIT).await.unwrap();
    let set_rates = |outward, inward| {
        for follower in [2, 3] {
            group.net.link(1, follower).bits_per_second.send_replace(outward);
            group.net.link(follower, 1).bits_per_second.send_replace(inward);
        }
    };
    // Hold back the responses to several heartbeats, then cut off the followers. Deliver the responses after a read has
    // started. They must not confirm that read.
    set_rates(FAST, 0);
    sleep(Duration::from_millis(700)).await;
    set_rates(0, 0);
    let release = async {
        sleep(Duration::from_millis(200)).await;
        set_rates(0, FAST);
    };
    let (read, ()) = tokio::join!(leader.read_index(Duration::from_secs(1)), release);
    assert!(read.is_err(), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn late_append_response_confirms_no_later_read() {
    let group = Group::new(&RaftConfig::default(), Release::Current).await;
    sleep(Duration::from_secs(1)).await;
    let set_rate = |from: u64, to: u64, rate: u64| group.net.link(from, to).bits_per_second.send_replace(rate);
    let step = Duration::from_millis(20);
    // Both followers acknowledge an entry, and hear nothing more. Their responses arrive after a read has started. The
    // first one commits the entry, so the leader issues another append before the second one arrives.
    for follower in [2, 3] {
        set_rate(follower, 1, 0);
    }
    let read = async {
        sleep(step).await;
        group.raft(1).read_index(Duration::from_secs(1)).await
    };
    let release = async {
        sleep(step / 2).await;
        for follower in [2, 3] {
            set_rate(1, follower, 0);
        }
        for follower in [2, 3] {
            sleep(step).await;
            set_rate(follower, 1, FAST);
        }
    };
    let (_, read, ()) = tokio::join!(group.write(10, LIMIT), read, release);
    assert!(read.is_err(), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn idle_group_replaces_a_silent_leader_within_two_leases() {
    let config = RaftConfig::default();
    let group = Group::new(&config, Release::Current).await;
    group.with_stable_leader(sleep(Duration::from_secs(5))).await;
    let term = group.raft(1).view().term;
    group.net.cut_off(1);
    // A leader's lease lasts `election_max`. The extra half heartbeat covers one openraft timer tick and the pre-vote.
    let limit = config.election_max * 2 + config.heartbeat / 2;
    group.raft(2).wait_view("an election", limit, |view| view.term > term).await.unwrap();
}
