//! A scenario in which a database with two volumes has a standby, while hosts lose power and are cut off. The recorded
//! round must always be complete, and a failover must keep a prefix of the rows and report the rest.

use super::lab::Lab;
use crate::event;
use crate::layer3::bugs::Bug;
use crate::layer3::clock::set_elapsed;
use crate::layer3::run::Failure;
use crate::layer3::user::bootstrap_with_spec;
use crate::trace::{self, Fingerprint};
use http::Method;
use model::{NodeState, OnNodeLoss, OperationPhase, STACK_LABEL, WriteLoss};
use serde_json::{Value, json};
use std::time::Duration;
use store::Snapshot;

const MANAGERS: usize = 3;
const HOSTS: usize = 4;
const VOLUMES: [&str; 2] = ["shop_rows", "shop_uploads"];
const STEPS: [Step; 5] = [Step::PowerCut, Step::Partition, Step::KillLeader, Step::Failover, Step::Move];
/// The number of observations, at ten per second, for which the run waits.
const PATIENCE: usize = 1500;

#[derive(Debug, Clone, Copy)]
enum Step {
    PowerCut,
    Partition,
    KillLeader,
    /// The source loses power, and the user continues from the standby.
    Failover,
    /// The user moves the volumes, which must go to the standby and lose nothing.
    Move,
}

struct StandbyRun {
    lab: Lab,
    /// The rows that the database must have. Each is in both volumes.
    rows: Vec<String>,
    written: u64,
    /// The rows of the round from which the database may continue.
    of_failover: Option<Vec<String>>,
}

/// Runs the scenario. Like every run of layer 3, it needs its own process.
///
/// # Errors
/// Fails if a round is incomplete, if rows are lost without a report, or if the standby does not follow.
pub fn run_standby_scenario(seed: u64, print: bool, bug: Option<Bug>) -> Result<Fingerprint, Failure> {
    seams::run_blocking_work_inline();
    interpose::arm(seed);
    trace::begin(print);
    set_elapsed(Duration::ZERO);
    let lab = Lab::new(seed, HOSTS, bug.map(Bug::switches).unwrap_or_default());
    let mut run = StandbyRun { lab, rows: Vec::new(), written: 0, of_failover: None };
    match run.all_steps() {
        Ok(()) => Ok(trace::fingerprint()),
        Err(error) => Err(Failure::Simulator(format!("{error}\n{}", run.lab.describe()))),
    }
}

impl StandbyRun {
    fn all_steps(&mut self) -> Result<(), String> {
        let ips = Vec::from_iter(self.lab.machines.iter().map(|machine| machine.host.ip));
        self.lab
            .finish(async move { bootstrap_with_spec(None, ips[0], &ips[1..MANAGERS], &ips[MANAGERS..]).await })??;
        self.lab.machines.iter().for_each(|machine| machine.host.engine.set_transfer_time(Duration::from_secs(1)));
        let mounts = VOLUMES.map(|name| json!({ "Type": "volume", "Source": name, "Target": format!("/{name}") }));
        let service = json!({
            "Name": "shop_db",
            "Labels": { STACK_LABEL: "shop", OnNodeLoss::LABEL: "failover" },
            "TaskTemplate": { "ContainerSpec": { "Image": "db:1", "Mounts": mounts } },
        });
        self.request("/services/create", service)?;
        let mut steps = STEPS.repeat(2);
        while !steps.is_empty() {
            let (source, standby) = self.settle()?;
            // Faults strike at any point of a round.
            self.pass(0, 10_000)?;
            let step = steps.swap_remove(self.lab.rand.between(1, steps.len() as u64) as usize - 1);
            event!("world", "takes the step {step:?}, with the data on n{source} and the standby on n{standby}");
            self.take(step, source, standby)?;
        }
        self.settle().map(drop)
    }

    fn take(&mut self, step: Step, source: usize, standby: usize) -> Result<(), String> {
        let either = if self.lab.rand.chance(500) { source } else { standby };
        match step {
            Step::PowerCut | Step::KillLeader => {
                let leader = self.lab.leader(self.lab.hosts()).filter(|_| matches!(step, Step::KillLeader));
                let host = leader.unwrap_or(either);
                self.lab.power_off(host);
                self.pass(500, 30_000)?;
                self.lab.power_on(host);
            }
            Step::Partition => {
                self.lab.cut(&[either].into());
                self.pass(500, 30_000)?;
                self.lab.heal();
            }
            Step::Failover => self.fail_over(source)?,
            Step::Move => {
                self.request(&format!("/swarmlite/volumes/{}/move", VOLUMES[0]), json!({}))?;
                self.until("the database runs on the standby's node", |run| {
                    run.running().filter(|(host, _)| *host == standby)
                })?;
            }
        }
        Ok(())
    }

    // Promise: standby-failover
    fn fail_over(&mut self, source: usize) -> Result<(), String> {
        let id = self.lab.machines[source].node_id().ok_or("the source is in no swarm")?;
        self.lab.power_off(source);
        self.until("the source is down", |run| {
            (run.state()?.node(&id)?.status.state == NodeState::Down).then_some(())
        })?;
        let (_, rows) =
            self.rounds()?.into_iter().max_by_key(|(_, rows)| rows.len()).ok_or("standby-complete: no round")?;
        self.of_failover = Some(rows);
        self.request("/swarmlite/stacks/shop/failover", json!({}))?;
        self.until("the database runs again", Self::running)?;
        self.of_failover = None;
        let state = self.state().ok_or("no manager runs")?;
        let is_reported = |copy: model::UnusedCopy<'_>| {
            *copy.node == id && copy.staleness.is_some_and(|facts| matches!(facts.loss, Some(WriteLoss::Standby(_))))
        };
        if !state.volumes().all(|volume| volume.unused_copies().any(is_reported)) {
            return Err("standby-failover: the lost writes are not reported".into());
        }
        self.lab.power_on(source);
        Ok(())
    }

    fn request(&mut self, path: &str, body: Value) -> Result<Value, String> {
        let leader = self.until("there is a leader", |run| run.lab.leader(run.lab.hosts()))?;
        self.lab.request(leader, Method::POST, path, body)
    }

    /// Returns the newest state that a manager has applied.
    fn state(&self) -> Option<Snapshot> {
        self.lab.machines.iter().filter_map(|machine| machine.state()).max_by_key(Snapshot::index)
    }

    /// Returns the host and the container of the database.
    fn running(&self) -> Option<(usize, String)> {
        self.lab.hosts().find_map(|host| Some((host, self.lab.machines[host].running().next()?.id)))
    }

    fn host_of(state: &Snapshot, node: &model::NodeId) -> Option<usize> {
        state.node(node)?.description.as_ref()?.hostname.strip_prefix('n')?.parse().ok()
    }

    /// Returns the host and the rows of each open standby's round. Fails if one is not the data of one moment.
    // Promise: standby-complete
    fn rounds(&self) -> Result<Vec<(usize, Vec<String>)>, String> {
        let Some(state) = self.state() else { return Ok(Vec::new()) };
        let mut all = Vec::new();
        for standby in state.standbys().filter(|own| !own.is_closed) {
            let (Some(round), Some(host)) = (&standby.round, Self::host_of(&state, &standby.node)) else { continue };
            let content = |staging: &model::StagingVolume| {
                self.lab.machines[host].host.engine.volume_content(staging.name.as_str())
            };
            match &Vec::from_iter(round.staged.values().map(content))[..] {
                [Some(rows), Some(uploads)] if rows == uploads && self.rows.starts_with(rows) => {
                    all.push((host, rows.clone()))
                }
                contents => {
                    let lengths = Vec::from_iter(contents.iter().map(|rows| rows.as_ref().map(Vec::len)));
                    return Err(format!(
                        "standby-complete: the round on n{host} has {lengths:?} of {} rows",
                        self.rows.len()
                    ));
                }
            }
        }
        Ok(all)
    }

    /// Advances the time, lets the database write a row, and checks the rounds.
    fn tick(&mut self) -> Result<(), String> {
        self.lab.tick()?;
        if let Some((host, container)) = self.running() {
            let engine = &self.lab.machines[host].host.engine;
            self.rows = self.of_failover.take().unwrap_or_else(|| std::mem::take(&mut self.rows));
            if let Some(name) = VOLUMES.iter().find(|name| engine.volume_content(name).as_ref() != Some(&self.rows)) {
                return Err(format!("standby-failover: the database on n{host} lacks the expected rows in {name}"));
            }
            self.written += 1;
            self.rows.push(self.written.to_string());
            VOLUMES.iter().for_each(|name| _ = engine.write_volume(&container, name, &self.written.to_string()));
        }
        self.rounds().map(drop)
    }

    fn pass(&mut self, min_millis: u64, max_millis: u64) -> Result<(), String> {
        (0..self.lab.rand.between(min_millis, max_millis) / 100).try_for_each(|_| self.tick())
    }

    fn until<T>(&mut self, what: &str, condition: impl Fn(&Self) -> Option<T>) -> Result<T, String> {
        for _ in 0..PATIENCE {
            self.tick()?;
            if let Some(value) = condition(self) {
                return Ok(value);
            }
        }
        Err(format!(
            "waited in vain until {what}: {:?}",
            self.state().map(|state| Vec::from_iter(state.standbys().cloned()))
        ))
    }

    /// Waits until one standby has rows that were written since the call, and no host has leftovers of another.
    fn settle(&mut self) -> Result<(usize, usize), String> {
        let before = self.rows.len();
        self.until("the only standby follows the database", |run| {
            let (state, (source, _)) = (run.state()?, run.running()?);
            let [standby] = Vec::from_iter(state.standbys())[..] else { return None };
            let is_known = |name: &String| {
                standby
                    .all_names()
                    .any(|(volume, staging)| [volume.as_str(), staging.as_str()].contains(&name.as_str()))
                    || state.volumes().flat_map(|volume| &volume.replaced).any(|copy| copy.name.as_str() == name)
            };
            let is_at_rest = state.nodes().all(|node| node.status.state == NodeState::Ready)
                && state.volume_operations().all(|operation| operation.phase == OperationPhase::Finished)
                && run.lab.machines.iter().all(|machine| machine.host.engine.volume_names().iter().all(is_known));
            let (host, rows) = run.rounds().ok()?.pop()?;
            (is_at_rest && rows.len() > before).then_some((source, host))
        })
    }
}
