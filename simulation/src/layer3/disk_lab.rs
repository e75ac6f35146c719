//! The swarm of the disk scenario, its clients, and the invariants that hold during every fault.

use super::clock::{EPOCH, set_elapsed};
use super::host::SimHost;
use super::http::{ApiResponse, send_request};
use super::user::bootstrap_with_spec;
use crate::event;
use crate::rng::SeededRand;
use http::{Method, StatusCode};
use model::NodeState;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use store::{Snapshot, Store};

/// The first hosts are the managers.
pub(super) const MANAGERS: usize = 3;
/// The index of the worker.
pub(super) const WORKER: usize = 3;
/// The index of the host on which clones start.
pub(super) const SPARE: usize = 4;
/// The time within which the swarm must reach each expected state.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between two checks of a condition.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The simulated hosts.
pub(super) struct DiskLab {
    pub(super) sim: turmoil::Sim<'static>,
    pub(super) hosts: Vec<Arc<SimHost>>,
    pub(super) writes: Arc<Mutex<Writes>>,
    /// The hash of the encoded state at each index, which is independent of the managers' own comparison.
    states: BTreeMap<u64, u64>,
    /// The index at which each manager's state was last hashed.
    hashed: [u64; MANAGERS],
}

/// The clients' record.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) acknowledged: Vec<String>,
    /// Set once a fault has occurred from which nothing can protect the acknowledged writes.
    pub(super) may_be_lost: bool,
}

impl DiskLab {
    pub(super) fn new(seed: u64) -> DiskLab {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(SystemTime::UNIX_EPOCH + EPOCH)
            .simulation_duration(Duration::from_secs(3600))
            .tick_duration(Duration::from_millis(5))
            .max_message_latency(Duration::from_millis(10))
            .tcp_capacity(65_536)
            .udp_capacity(4096)
            .enable_random_order()
            .build();
        let mut hosts = Vec::new();
        for name in (0..=SPARE).map(|index| format!("n{index}")) {
            let host = SimHost::new(seed, &name, sim.lookup(name.as_str()), Default::default());
            hosts.push(host.clone());
            sim.host(name.as_str(), move || host.clone().run_daemon());
        }
        let writes = Arc::<Mutex<Writes>>::default();
        sim.client("user", run_clients(seed, hosts.iter().map(|host| host.ip).collect(), writes.clone()));
        DiskLab { sim, hosts, writes, states: BTreeMap::new(), hashed: [0; MANAGERS] }
    }

    /// Runs the simulation until the condition yields a value.
    pub(super) fn until<T>(&mut self, what: &str, condition: impl Fn(&DiskLab) -> Option<T>) -> Result<T, String> {
        let deadline = self.sim.elapsed() + TIMEOUT;
        while self.sim.elapsed() < deadline {
            if let Some(value) = condition(self) {
                event!("world", "{what}");
                return Ok(value);
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        let states: Vec<_> = self.hosts.iter().map(|host| host.node().map(|node| node.local_view().state)).collect();
        Err(format!("waited {TIMEOUT:?} in vain until {what}: {states:?}"))
    }

    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            set_elapsed(self.sim.elapsed());
            self.sim.step().map_err(|error| error.to_string())?;
            self.check_states_are_equal()?;
        }
        Ok(())
    }

    // Promise: disk-one-state
    fn check_states_are_equal(&mut self) -> Result<(), String> {
        for manager in 0..MANAGERS {
            let Some(state) = self.state(manager).filter(|state| state.index() != self.hashed[manager]) else {
                continue;
            };
            self.hashed[manager] = state.index();
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(Store::encode(&state));
            if *self.states.entry(state.index()).or_insert(hash) != hash && !self.writes.lock().may_be_lost {
                return Err(format!("disk-one-state: n{manager} has another state at index {}", state.index()));
            }
        }
        Ok(())
    }

    pub(super) fn state(&self, host: usize) -> Option<Snapshot> {
        Some(self.hosts[host].node()?.watch_manager()?.store.local())
    }

    pub(super) fn view(&self, host: usize) -> Option<raft::RaftView> {
        Some(self.hosts[host].node()?.watch_manager()?.raft.borrow().clone())
    }

    /// Returns the leader's host, which is the spare one if a manager's disk has moved there.
    pub(super) fn leader(&self) -> Option<usize> {
        let leaders = (0..self.hosts.len())
            .filter_map(|host| Some((self.view(host).filter(|view| view.role == raft::Role::Leader)?.term, host)));
        leaders.max().map(|(_, host)| host)
    }

    /// Returns the leader's record of a host's node.
    pub(super) fn record(&self, host: usize) -> Option<Arc<model::Node>> {
        let state = self.state(self.leader()?)?;
        state.nodes().find(|node| node.status.addr == self.hosts[host].ip.to_string()).cloned()
    }

    /// Waits for more writes.
    pub(super) fn write(&mut self) -> Result<(), String> {
        let before = self.writes.lock().acknowledged.len();
        self.until("writes are acknowledged", |lab| (lab.writes.lock().acknowledged.len() >= before + 3).then_some(()))
    }

    /// Waits until every manager votes and has every write, and every node runs its task. Returns the leader.
    pub(super) fn settle(&mut self) -> Result<usize, String> {
        self.write()?;
        self.until("the swarm is whole", |lab| {
            let leader = lab.leader()?;
            let (state, ids) = (
                lab.state(leader)?,
                (0..MANAGERS).filter_map(|host| Some(lab.view(host)?.raft_id)).collect::<BTreeSet<_>>(),
            );
            let votes = |host| {
                lab.view(host).is_some_and(|view| view.voters == ids && view.last_applied == Some(state.index()))
            };
            let runs = |task: &model::Task| task.should_run() && task.status.state == model::TaskState::Running;
            let works = |host| {
                lab.record(host).is_some_and(|node| {
                    node.status.state == NodeState::Ready && state.tasks_on_node(&node.id).any(|task| runs(task))
                })
            };
            ((0..MANAGERS).all(votes) && (0..=WORKER).all(works)).then_some(leader)
        })
    }

    /// Ends the daemon and drops the unsynced writes. The containers keep running.
    pub(super) fn stop(&mut self, host: usize) {
        let host = &self.hosts[host];
        event!(host.name, "crashes");
        host.forget_daemon();
        self.sim.crash(host.name.as_str());
        host.disk.crash();
    }

    pub(super) fn start(&mut self, host: usize) {
        event!(self.hosts[host].name, "starts");
        self.sim.bounce(self.hosts[host].name.as_str());
    }
}

async fn run_clients(seed: u64, ips: Vec<IpAddr>, writes: Arc<Mutex<Writes>>) -> turmoil::Result {
    let spec = json!({ "Raft": { "SnapshotInterval": 40, "LogEntriesForSlowFollowers": 10 } });
    bootstrap_with_spec(Some(spec), ips[0], &ips[1..MANAGERS], &[ips[WORKER]]).await?;
    let service =
        json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": "web:1" } }, "Mode": { "Global": {} } });
    send_request(ips[0], Method::POST, "/services/create", Some(&service)).await;
    let clients = ips[..MANAGERS].iter().map(|ip| write_and_read(SeededRand::new(seed, &ip.to_string()), *ip, &writes));
    futures::future::try_join_all(clients).await?;
    Ok(())
}

// Promise: disk-no-lost-write
async fn write_and_read(rand: SeededRand, manager: IpAddr, writes: &Mutex<Writes>) -> Result<(), String> {
    for number in 0_u64.. {
        tokio::time::sleep(rand.millis(500, 2500)).await;
        let expected = writes.lock().acknowledged.clone();
        if let ApiResponse::Received(StatusCode::OK, Value::Array(configs)) =
            send_request(manager, Method::GET, "/configs", None).await
        {
            let names: BTreeSet<&str> = configs.iter().filter_map(|config| config["Spec"]["Name"].as_str()).collect();
            let now = writes.lock();
            if let Some(lost) = expected
                .iter()
                .find(|name| !names.contains(name.as_str()) && !now.may_be_lost && now.acknowledged.contains(name))
            {
                return Err(format!("disk-no-lost-write: {manager} answers without the acknowledged config {lost}"));
            }
        }
        let name = format!("c{manager}-{number}");
        let config = json!({ "Name": name, "Data": "eA==" });
        if let ApiResponse::Received(StatusCode::CREATED, _) =
            send_request(manager, Method::POST, "/configs/create", Some(&config)).await
        {
            writes.lock().acknowledged.push(name);
        }
    }
    Ok(())
}
