//! The machines of the restore scenario, their network and their users, and the checks that hold at all times.

use super::history::{Change, History};
use super::machine::Machine;
use super::volume::VolumeOracle;
use crate::event;
use crate::layer3::clock::{EPOCH, set_elapsed};
use crate::layer3::host::SimHost;
use crate::layer3::http::{ApiResponse, send_request};
use crate::rng::SeededRand;
use futures::channel::{mpsc, oneshot};
use futures::future::LocalBoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::{Method, StatusCode};
use node::InjectedBugs;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

/// The time in which nodes that can talk must agree on the swarm that accepts changes.
pub(super) const ONE_WRITER_AFTER: Duration = Duration::from_secs(20);
/// The time in which they must report a task on an older copy.
pub(super) const REPORTED_AFTER: Duration = Duration::from_secs(30);
/// The time within which the swarm must reach each expected state.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between two observations.
const TICK: Duration = Duration::from_millis(100);

pub(super) struct Lab {
    sim: turmoil::Sim<'static>,
    pub rand: SeededRand,
    pub machines: Vec<Machine>,
    pub history: History,
    pub volume: VolumeOracle,
    /// The hosts through which users write while those are managers.
    pub writing: BTreeSet<usize>,
    /// The acknowledged configs that the swarm must end with.
    pub required: BTreeSet<Change>,
    /// The evidence that both sides of a fork got users' changes before the nodes had to agree.
    pub fork: Option<String>,
    /// For each manager, its last acknowledged config among those sent after the nodes had to agree.
    pub agreed_writes: BTreeMap<usize, String>,
    /// Since when all nodes can talk after the disaster, or the time of the last command.
    talking_since: Option<Duration>,
    /// One side of the last partition, and the time at which it ended.
    partition: (BTreeSet<usize>, Option<Duration>),
    users: Vec<User>,
    /// The work for the users' host, which no partition affects.
    jobs: mpsc::UnboundedSender<LocalBoxFuture<'static, ()>>,
}

/// The user of one manager.
#[derive(Default)]
struct User {
    sent: u64,
    next_at: Duration,
    pending: Option<Write>,
    last_answer: String,
}

struct Write {
    name: String,
    sent_at: Duration,
    /// The response, and an earlier config that the manager denied after it had acknowledged this one.
    outcome: oneshot::Receiver<(ApiResponse, Option<String>)>,
}

// === impl Lab ===

impl Lab {
    pub(super) fn new(seed: u64, hosts: usize, bugs: InjectedBugs) -> Lab {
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
        let mut machines = Vec::new();
        for name in (0..hosts).map(|index| format!("n{index}")) {
            let host = SimHost::new(seed, &name, sim.lookup(name.as_str()), bugs);
            machines.push(Machine::new(host.clone()));
            sim.host(name.as_str(), move || host.clone().run_daemon());
        }
        let (jobs, queue) = mpsc::unbounded::<LocalBoxFuture<'static, ()>>();
        sim.client("user", queue.for_each_concurrent(None, |job| job).map(Ok));
        Lab {
            sim,
            rand: SeededRand::new(seed, "restores"),
            machines,
            history: History::new(hosts),
            volume: VolumeOracle::default(),
            writing: BTreeSet::new(),
            required: BTreeSet::new(),
            fork: None,
            agreed_writes: BTreeMap::new(),
            talking_since: None,
            partition: Default::default(),
            users: (0..hosts).map(|_| User::default()).collect(),
            jobs,
        }
    }

    pub(super) fn hosts(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    /// Returns the leader of the highest term among some hosts.
    pub(super) fn leader(&self, hosts: impl Iterator<Item = usize>) -> Option<usize> {
        hosts.filter_map(|host| Some((self.machines[host].leadership?.0.1, host))).max().map(|(_, host)| host)
    }

    // --- time ---

    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.tick()?;
        }
        Ok(())
    }

    /// Runs the simulation until the condition yields a value.
    pub(super) fn until<T>(&mut self, what: &str, mut condition: impl FnMut(&Lab) -> Option<T>) -> Result<T, String> {
        let deadline = self.sim.elapsed() + TIMEOUT;
        while self.sim.elapsed() < deadline {
            if let Some(value) = condition(self) {
                return Ok(value);
            }
            self.tick()?;
        }
        Err(format!("waited {TIMEOUT:?} in vain until {what}"))
    }

    pub(super) fn tick(&mut self) -> Result<(), String> {
        let now = self.sim.elapsed() + TICK;
        while self.sim.elapsed() < now {
            set_elapsed(self.sim.elapsed());
            self.sim.step().map_err(|error| error.to_string())?;
        }
        for host in self.hosts() {
            self.machines[host].observe(now);
            self.finish_write(host)?;
            self.start_write(host);
            self.history.observe(host, &self.machines[host]);
        }
        if self.fork.is_none() && self.talked_for() < ONE_WRITER_AFTER {
            self.fork = self.history.fork().inspect(|fork| event!("world", "the history has forked: {fork}"));
        }
        let (machines, (side, healed_at)) = (&self.machines, &self.partition);
        self.volume.step(machines, |a, b| {
            let connected = if side.contains(&a) == side.contains(&b) { Duration::ZERO } else { (*healed_at)? };
            Some(connected.max(machines[a].up_since?).max(machines[b].up_since?))
        })?;
        match self.volume.unreported(machines).filter(|_| self.talked_for() >= REPORTED_AFTER) {
            Some(problem) => Err(format!("history-volume: {problem}")),
            None => Ok(()),
        }
    }

    /// Starts the time in which the nodes must agree.
    pub(super) fn expect_agreement(&mut self) {
        self.talking_since = Some(self.sim.elapsed());
        self.agreed_writes.clear();
    }

    /// Ends the checks that depend on an agreement, because a command is about to change it.
    pub(super) fn suspend_agreement(&mut self) {
        self.talking_since = None;
    }

    pub(super) fn talked_for(&self) -> Duration {
        self.talking_since.map_or(Duration::ZERO, |since| self.sim.elapsed() - since)
    }

    // --- faults ---

    pub(super) fn power_off(&mut self, host: usize) {
        self.machines[host].power_off(&mut self.sim);
    }

    pub(super) fn power_on(&mut self, host: usize) {
        self.machines[host].power_on(&mut self.sim);
    }

    /// Ends the daemon without a warning. Its containers keep running, and [`Lab::power_on`] starts it again.
    pub(super) fn kill_daemon(&mut self, host: usize) {
        let host = &self.machines[host].host;
        event!(host.name, "loses its daemon");
        host.forget_daemon();
        self.sim.crash(host.name.as_str());
    }

    /// Delays all messages from and to the host, or delivers the delayed ones.
    pub(super) fn set_paused(&mut self, host: usize, is_paused: bool) {
        event!(self.machines[host].host.name, "{}", if is_paused { "pauses" } else { "continues" });
        let ip = |host: usize| self.machines[host].host.ip;
        for other in self.hosts().filter(|other| *other != host) {
            if is_paused { self.sim.hold(ip(host), ip(other)) } else { self.sim.release(ip(host), ip(other)) }
        }
    }

    pub(super) fn cut(&mut self, side: &BTreeSet<usize>) {
        event!("world", "the hosts {side:?} are partitioned from the others");
        self.partition = (side.clone(), None);
        self.links_across().into_iter().for_each(|(a, b)| self.sim.partition(a, b));
    }

    pub(super) fn heal(&mut self) {
        event!("world", "the partition ends");
        self.partition.1 = Some(self.sim.elapsed());
        self.links_across().into_iter().for_each(|(a, b)| self.sim.repair(a, b));
    }

    fn links_across(&self) -> Vec<(IpAddr, IpAddr)> {
        let (side, ip) = (&self.partition.0, |host: usize| self.machines[host].host.ip);
        side.iter().flat_map(|a| self.hosts().filter(|b| !side.contains(b)).map(move |b| (ip(*a), ip(b)))).collect()
    }

    // --- users ---

    pub(super) fn submit<T: 'static>(&self, job: impl Future<Output = T> + 'static) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        let job = job.map(|outcome| drop(sender.send(outcome)));
        self.jobs.unbounded_send(job.boxed_local()).expect("the users' host never stops");
        receiver
    }

    /// Runs the simulation until a job on the users' host has finished.
    pub(super) fn finish<T: 'static>(&mut self, job: impl Future<Output = T> + 'static) -> Result<T, String> {
        let mut outcome = self.submit(job);
        self.until("a request has finished", |_| outcome.try_recv().ok().flatten())
    }

    pub(super) fn send(&mut self, host: usize, method: Method, path: &str, body: Value) -> Result<ApiResponse, String> {
        let (ip, path) = (self.machines[host].host.ip, path.to_owned());
        self.finish(async move { send_request(ip, method, &path, Some(&body).filter(|body| !body.is_null())).await })
    }

    /// Sends a request that must succeed, and returns the response.
    pub(super) fn request(&mut self, host: usize, method: Method, path: &str, body: Value) -> Result<Value, String> {
        match self.send(host, method.clone(), path, body)? {
            ApiResponse::Received(status, body) if status.is_success() => Ok(body),
            other => Err(format!("{method} {path} on n{host}: {}", other.summary())),
        }
    }

    pub(super) fn stop_users(&mut self) -> Result<(), String> {
        self.writing.clear();
        self.until("all writes are answered", |lab| lab.users.iter().all(|user| user.pending.is_none()).then_some(()))
    }

    /// Stops the users, and waits until every running manager has all changes on its disk.
    pub(super) fn quiesce(&mut self) -> Result<(), String> {
        self.stop_users()?;
        self.until("the managers have the same state", |lab| {
            let indexes: BTreeSet<u64> = lab.machines.iter().filter_map(|m| Some(m.state()?.index())).collect();
            (indexes.len() <= 1).then_some(())
        })?;
        // The longest simulated sync takes about 200 ms.
        self.run_for(3 * TICK)
    }

    fn start_write(&mut self, host: usize) {
        let (now, machine, user) = (self.sim.elapsed(), &self.machines[host], &self.users[host]);
        if user.pending.is_some() || now < user.next_at || !self.writing.contains(&host) || !machine.may_be_manager() {
            return;
        }
        let (ip, name) = (machine.host.ip, format!("n{host}-{}", user.sent));
        let is_unseen = |name: &String| !self.history.held[host].contains(&Change::Config(name.clone()));
        let earlier = self.agreed_writes.values().filter(|name| is_unseen(name)).cloned().collect();
        let outcome = self.submit(write_and_read(ip, name.clone(), earlier));
        let user = &mut self.users[host];
        (user.sent, user.pending) = (user.sent + 1, Some(Write { name, sent_at: now, outcome }));
    }

    // Promise: history-one-writer
    fn finish_write(&mut self, host: usize) -> Result<(), String> {
        let user = &mut self.users[host];
        let Some((response, denied)) = user.pending.as_mut().and_then(|write| write.outcome.try_recv().ok()?) else {
            return Ok(());
        };
        let Write { name, sent_at, .. } = user.pending.take().expect("the write has just finished");
        user.next_at = self.sim.elapsed() + self.rand.millis(500, 2500);
        if std::mem::replace(&mut user.last_answer, response.summary()) != user.last_answer {
            event!("user", "n{host} answers the write {name} with: {}", user.last_answer);
        }
        self.machines[host].refuses_writes = !matches!(response, ApiResponse::Received(StatusCode::CREATED, _));
        if self.machines[host].refuses_writes {
            return Ok(());
        }
        self.history.acknowledged.insert(Change::Config(name.clone()));
        self.required.insert(Change::Config(name.clone()));
        if self.talking_since.is_some_and(|since| sent_at >= since + ONE_WRITER_AFTER) {
            if let Some(denied) = denied {
                return Err(format!("history-one-writer: n{host} acknowledged {name}, but lacks the earlier {denied}"));
            }
            self.agreed_writes.insert(host, name);
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> String {
        let describe = |(machine, user): (&Machine, &User)| {
            format!("{}\n    last write: {}\n", machine.describe(), user.last_answer)
        };
        self.machines.iter().zip(&self.users).map(describe).collect()
    }
}

/// Creates a config. If that succeeds, also returns the first of the `earlier` configs that the manager denies.
async fn write_and_read(ip: IpAddr, name: String, earlier: Vec<String>) -> (ApiResponse, Option<String>) {
    let config = json!({ "Name": name, "Data": "eA==" });
    let response = send_request(ip, Method::POST, "/configs/create", Some(&config)).await;
    if let ApiResponse::Received(StatusCode::CREATED, _) = response {
        for name in earlier {
            let read = send_request(ip, Method::GET, &format!("/configs/{name}"), None).await;
            if let ApiResponse::Received(StatusCode::NOT_FOUND, _) = read {
                return (response, Some(name));
            }
        }
    }
    (response, None)
}
