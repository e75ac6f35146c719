//! Tests of Raft alone, on the simulated runtime with an in-memory network. They are in this crate because it
//! already compiles openraft for that runtime.

use async_trait::async_trait;
use bytes::Bytes;
use openraft_rt::Instant as _;
use parking_lot::Mutex;
use raft::{
    ApplyError, AsyncRuntime as _, Member, MemoryLog, PeerCall, PeerError, PeerTransport, ProposeError, Raft,
    RaftConfig, RaftParts, Role, SnapshotFn, StateMachine,
};
use rand::Rng as _;
use seams::MemoryDisk;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_simulation::sim_runtime::{SimInstant, SimRuntime};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The members, their connectivity, and the trace.
#[derive(Default)]
struct World {
    members: Mutex<BTreeMap<u64, Raft<SimRuntime>>>,
    cut_off: Mutex<BTreeSet<u64>>,
    /// The one-way latency in addition to that of a local network.
    extra_latency: Mutex<Duration>,
    /// Overrides the default Raft configuration.
    config: Option<RaftConfig>,
    begun: Mutex<Option<SimInstant>>,
    trace: Mutex<Vec<String>>,
}

struct MemoryTransport {
    from: u64,
    world: Arc<World>,
}

/// A state machine that appends each applied number to a list.
struct NumberList {
    id: u64,
    world: Arc<World>,
    applied: Mutex<Vec<u64>>,
}

impl World {
    fn record(&self, event: String) {
        let now = SimInstant::now();
        let started = *self.begun.lock().get_or_insert(now);
        self.trace.lock().push(format!("{:?} {event}", now - started));
    }
}

#[async_trait]
impl PeerTransport for MemoryTransport {
    async fn call(&self, target: u64, _: &Member, call: PeerCall) -> Result<Bytes, PeerError> {
        let delay = 1 + SimRuntime::thread_rng().next_u64() % 10;
        let extra_latency = *self.world.extra_latency.lock();
        SimRuntime::sleep(Duration::from_millis(delay) + extra_latency).await;
        let cut_off = |id| self.world.cut_off.lock().contains(&id);
        let peer = self.world.members.lock().get(&target).cloned();
        match peer {
            Some(peer) if !cut_off(target) && !cut_off(self.from) => {
                let response = peer.handle(call).await;
                if !extra_latency.is_zero() {
                    SimRuntime::sleep(extra_latency).await;
                }
                response
            }
            _ => Err(PeerError::Unreachable("cut off".into())),
        }
    }
}

impl StateMachine for NumberList {
    fn apply(&self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        let number = command.try_into().map(u64::from_le_bytes);
        let number = number.map_err(|_| ApplyError { index, reason: "not a number".into() })?;
        self.world.record(format!("{} applies {number} at {index}", self.id));
        self.applied.lock().push(number);
        Ok(Bytes::new())
    }
    fn advance(&self, index: u64) {
        self.world.record(format!("{} advances to {index}", self.id));
    }
    fn snapshot(&self) -> SnapshotFn {
        let numbers = self.applied.lock().clone();
        Box::new(move || numbers.iter().flat_map(|n| n.to_le_bytes()).collect())
    }
    fn restore(&self, bytes: &[u8]) -> Result<(), String> {
        let numbers = bytes.chunks_exact(8).filter_map(|c| c.try_into().ok()).map(u64::from_le_bytes);
        *self.applied.lock() = numbers.collect();
        Ok(())
    }
}

async fn start(id: u64, world: &Arc<World>) -> Arc<NumberList> {
    let machine = Arc::new(NumberList { id, world: world.clone(), applied: Mutex::default() });
    let default_config = RaftConfig { snapshot_every: 40, keep_behind_snapshot: 5, ..RaftConfig::default() };
    let parts = RaftParts {
        raft_id: id,
        config: world.config.clone().unwrap_or(default_config),
        log: Arc::new(MemoryLog::new()),
        machine: machine.clone(),
        disk: Arc::new(MemoryDisk::default()),
        snapshot_dir: PathBuf::from("/snapshots"),
    };
    let raft =
        Raft::start_with_transport(parts, Arc::new(MemoryTransport { from: id, world: world.clone() })).await.unwrap();
    world.members.lock().insert(id, raft);
    machine
}

fn member(world: &World, id: u64) -> Raft<SimRuntime> {
    world.members.lock()[&id].clone()
}

fn node(id: u64) -> Member {
    Member { addr: format!("10.0.0.{id}:2377"), node_id: format!("node{id}") }
}

/// Proposes a number to each member in turn until one acknowledges it. Returns false, without retrying, if the outcome
/// is unknown.
async fn write(world: &World, number: u64) -> bool {
    for _ in 0..1000 {
        for id in [1, 2, 3] {
            let outcome = member(world, id).propose(number.to_le_bytes().to_vec().into(), Duration::from_secs(1)).await;
            match outcome {
                Ok(_) => return true,
                Err(ProposeError::Unknown { .. }) => return false,
                Err(_) => {}
            }
        }
        SimRuntime::sleep(Duration::from_millis(10)).await;
    }
    panic!("no member acknowledged {number}");
}

/// Returns the current leader's read index. Tries each member until a majority confirms one as the leader, because a
/// partitioned member may wrongly believe that it still leads.
async fn read_index(world: &World) -> u64 {
    for _ in 0..1000 {
        for id in [1, 2, 3] {
            if let Ok(index) = member(world, id).read_index(Duration::from_secs(1)).await {
                return index;
            }
        }
        SimRuntime::sleep(Duration::from_millis(10)).await;
    }
    panic!("there is no leader");
}

/// Starts a group of three voters.
async fn start_group(world: &Arc<World>) -> [Arc<NumberList>; 3] {
    let machines = [start(1, world).await, start(2, world).await, start(3, world).await];
    let first = member(world, 1);
    first.initialize(node(1)).await.unwrap();
    first.wait_view("leadership", TIMEOUT, |v| v.role == Role::Leader).await.unwrap();
    for id in [2, 3] {
        first.add_learner(id, node(id), TIMEOUT).await.unwrap();
        first.promote_to_voter(id, TIMEOUT).await.unwrap();
    }
    machines
}

async fn run_partition_scenario(world: Arc<World>) {
    let machines = start_group(&world).await;
    let mut acknowledged = Vec::new();
    for round in 0..6 {
        // A member that was partitioned earlier may still believe that it leads an older term.
        let leader = (1..=3).filter(|id| member(&world, *id).leading_term().is_some());
        let leader = leader.max_by_key(|id| member(&world, *id).leading_term());
        world.cut_off.lock().extend(leader);
        for n in 0..20 {
            let number = round * 100 + n;
            if write(&world, number).await {
                acknowledged.push(number);
            }
        }
        world.cut_off.lock().clear();
    }
    assert!(write(&world, 9999).await);
    let index = read_index(&world).await;
    for (id, machine) in (1..=3).zip(&machines) {
        member(&world, id).wait_applied(index, TIMEOUT).await.unwrap();
        let applied = machine.applied.lock().clone();
        assert!(acknowledged.iter().all(|n| applied.contains(n)), "{id} lacks an acknowledged number");
        assert_eq!(applied, *machines[0].applied.lock());
    }
    assert!(acknowledged.len() > 60, "{}", acknowledged.len());
    for id in 1..=3 {
        member(&world, id).shutdown(TIMEOUT).await;
    }
}

fn trace(seed: u64) -> Vec<String> {
    let world = Arc::new(World::default());
    SimRuntime::with_seed(seed).block_on(run_partition_scenario(world.clone()));
    // Break the reference cycle between the members and the world.
    world.members.lock().clear();
    std::mem::take(&mut *world.trace.lock())
}

/// Takes 100 samples over 50 seconds, and counts those in which the original leader still leads and has a responsive
/// quorum.
async fn count_stable_samples(world: Arc<World>) -> usize {
    start_group(&world).await;
    let leader = member(&world, 1);
    let term = leader.leading_term().expect("member 1 is the leader");
    *world.extra_latency.lock() = Duration::from_millis(140);
    let mut stable = 0;
    for _ in 0..100 {
        SimRuntime::sleep(Duration::from_millis(500)).await;
        let view = leader.view();
        stable += usize::from(view.leads_in(term) && view.leads_with_quorum(leader.config().quorum_timeout()));
    }
    for id in 1..=3 {
        member(&world, id).shutdown(TIMEOUT).await;
    }
    stable
}

// Promise: raft-ticks
#[test]
fn leader_is_stable_with_intercontinental_latency() {
    let stable_samples = |config: RaftConfig, seed| {
        let world = Arc::new(World { config: Some(config), ..World::default() });
        let stable = SimRuntime::with_seed(seed).block_on(count_stable_samples(world.clone()));
        world.members.lock().clear();
        stable
    };
    // A round trip takes 0.28 s, but by default a heartbeat times out after 0.15 s. The leader is still mostly stable,
    // because the timeouts grow automatically when responses are late. With longer configured timeouts, it is fully
    // stable.
    for seed in 0..3 {
        let adaptive = stable_samples(RaftConfig::default(), seed);
        assert!(adaptive >= 95, "{adaptive}");
        assert_eq!(stable_samples(RaftConfig::default().with_ticks(3, 30), seed), 100);
    }
}

// Promise: S1, S3
#[test]
fn acknowledged_writes_survive_partitions_reproducibly() {
    let traces: Vec<_> = (0..5).map(trace).collect();
    assert!(trace(0) == traces[0], "the same seed produced different traces");
    assert!(traces[0] != traces[1], "two seeds produced the same trace");
}
