//! A scenario in which a database with two volumes has a standby, while hosts lose power, are cut off, pause or lose their
//! daemon. Only one instance may write, the recorded round must always be complete, and a failover must keep a prefix of the
//! rows and report the rest. The loss of another host and planned maintenance must cost nothing.

use super::lab::Lab;
use crate::event;
use crate::layer3::bugs::Bug;
use crate::layer3::clock::{SimClock, set_elapsed};
use crate::layer3::host::DaemonSignal;
use crate::layer3::run::Failure;
use crate::layer3::user::bootstrap_with_spec;
use crate::trace::{self, Fingerprint};
use http::Method;
use model::{LeaseState, NodeState, OnNodeLoss, OperationPhase, STACK_LABEL, Timestamp, WriteLoss};
use seams::Clock as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

const MANAGERS: usize = 3;
const HOSTS: usize = 4;
const VOLUMES: [&str; 2] = ["shop_rows", "shop_uploads"];
const FAULTS: [Fault; 4] = [Fault::PowerCut, Fault::Partition, Fault::Pause, Fault::DaemonCrash];
/// The number of observations, at ten per second, for which the run waits.
const PATIENCE: usize = 1500;
/// The time from the loss of the source until the database writes again.
const FAILOVER_MAX: Duration = Duration::from_secs(30);
/// The reported start of a loss may be this late, because the leader learns of a round over the network.
const REPORT_TOLERANCE: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy)]
enum Fault {
    PowerCut,
    Partition,
    Pause,
    DaemonCrash,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The source has a fault until the database runs on the standby's node.
    LoseSource,
    /// The source has a fault that may end at any point of a failover.
    DisturbSource,
    /// The standby's node has a fault.
    DisturbStandby,
    /// The leader has a fault, or the standby's node if the source leads.
    DisturbLeader,
    /// The source and then the leader fail, so that the quorum may be lost.
    DisturbBoth,
    /// The source's daemon stops cleanly for a long time.
    RestartDaemon,
    /// The daemons of all managers stop cleanly for a long time, as when they are locked.
    RestartManagers,
    /// The source has a fault during a move.
    InterruptMove,
    /// The source's host shuts down.
    ShutDown,
    /// The user moves the volumes.
    Move,
}

/// The outcome that the current step allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Harm {
    None,
    /// The database may stop, but keeps all rows.
    Downtime,
    ReportedLoss,
}

struct StandbyRun {
    lab: Lab,
    /// The rows that the database must have. Each is in both volumes.
    rows: Vec<String>,
    /// The time of each row that was ever written.
    written_at: BTreeMap<String, Timestamp>,
    allowed: Harm,
}

/// Runs the scenario. Like every run of layer 3, it needs its own process.
///
/// # Errors
/// Fails if two instances write, if a round is incomplete, if rows are lost without a report, or if the
/// standby does not follow.
pub fn run_standby_scenario(seed: u64, print: bool, bug: Option<Bug>) -> Result<Fingerprint, Failure> {
    seams::run_blocking_work_inline();
    interpose::arm(seed);
    trace::begin(print);
    set_elapsed(Duration::ZERO);
    let lab = Lab::new(seed, HOSTS, bug.map(Bug::switches).unwrap_or_default());
    let mut run = StandbyRun { lab, rows: Vec::new(), written_at: BTreeMap::new(), allowed: Harm::Downtime };
    match run.all_steps() {
        Ok(()) => Ok(trace::fingerprint()),
        Err(error) => Err(Failure::Simulator(format!("{error}\n{}", run.lab.describe()))),
    }
}

fn now() -> Timestamp {
    Timestamp::from_unix(SimClock::default().unix_now())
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
        // A source that keeps running is the test for one writer.
        let mut steps = vec![(Step::LoseSource, FAULTS[self.lab.rand.between(1, 3) as usize])];
        for step in [
            Step::LoseSource,
            Step::DisturbSource,
            Step::DisturbSource,
            Step::DisturbStandby,
            Step::DisturbLeader,
            Step::DisturbBoth,
            Step::RestartDaemon,
            Step::RestartManagers,
            Step::InterruptMove,
            Step::ShutDown,
            Step::Move,
        ] {
            steps.push((step, FAULTS[self.lab.rand.between(0, 3) as usize]));
        }
        while !steps.is_empty() {
            let (source, standby) = self.settle()?;
            // Faults strike at any point of a round.
            self.allowed = Harm::None;
            self.pass(0, 10_000)?;
            let (step, fault) = steps.swap_remove(self.lab.rand.between(1, steps.len() as u64) as usize - 1);
            event!(
                "world",
                "takes the step {step:?} ({fault:?}), with the data on n{source} and the standby on n{standby}"
            );
            self.take(step, fault, source, standby)?;
        }
        self.settle().map(drop)
    }

    // Promise: standby-failover, standby-no-outage, standby-move
    fn take(&mut self, step: Step, fault: Fault, source: usize, standby: usize) -> Result<(), String> {
        let other = self.lab.leader(self.lab.hosts()).filter(|leader| *leader != source).unwrap_or(standby);
        self.allowed = match step {
            Step::LoseSource | Step::DisturbSource | Step::DisturbBoth | Step::InterruptMove => Harm::ReportedLoss,
            Step::ShutDown | Step::Move => Harm::Downtime,
            Step::DisturbStandby | Step::DisturbLeader | Step::RestartDaemon | Step::RestartManagers => Harm::None,
        };
        let runs_on_standby = |run: &Self| run.writers().iter().any(|(host, _)| *host == standby).then_some(());
        match step {
            Step::LoseSource => self.with_fault(fault, source, |run| {
                let began = now();
                run.until("the database runs on the standby's node", runs_on_standby)?;
                let took = now().since(began);
                event!("world", "the failover took {took:?}");
                if took > FAILOVER_MAX { Err(format!("standby-failover: it took {took:?}")) } else { run.pass(0, 5000) }
            }),
            Step::DisturbSource => self.with_fault(fault, source, |run| run.pass(500, 20_000)),
            Step::DisturbStandby => self.with_fault(fault, standby, |run| run.pass(500, 30_000)),
            Step::DisturbLeader => self.with_fault(fault, other, |run| run.pass(500, 30_000)),
            Step::DisturbBoth => self.with_fault(fault, source, |run| {
                run.pass(0, 18_000)?;
                run.with_fault(Fault::DaemonCrash, other, |run| run.pass(500, 15_000))?;
                run.pass(0, 20_000)
            }),
            Step::RestartDaemon => {
                self.stop_daemon(source, DaemonSignal::Stop)?;
                self.pass(20_000, 50_000)?;
                self.lab.power_on(source);
                Ok(())
            }
            Step::RestartManagers => {
                for host in 0..MANAGERS {
                    self.lab.machines[host].host.send_signal(DaemonSignal::Stop);
                    self.pass(0, 1000)?;
                }
                self.pass(20_000, 30_000)?;
                (0..MANAGERS).for_each(|host| self.lab.power_on(host));
                Ok(())
            }
            Step::InterruptMove => {
                self.request(&format!("/swarmlite/volumes/{}/move", VOLUMES[0]), json!({}))?;
                self.pass(0, 3000)?;
                self.with_fault(fault, source, |run| {
                    run.until("the database runs on the standby's node", runs_on_standby)
                })
            }
            Step::ShutDown => {
                self.stop_daemon(source, DaemonSignal::HandOver)?;
                runs_on_standby(self).ok_or("standby-move: the database has not left the host that shuts down")?;
                self.with_fault(Fault::PowerCut, source, |run| run.pass(500, 20_000))
            }
            Step::Move => {
                self.request(&format!("/swarmlite/volumes/{}/move", VOLUMES[0]), json!({}))?;
                self.until("the database runs on the standby's node", runs_on_standby)?;
                let (_, next) = self.settle()?;
                let has_old_copy = self.lab.machines[source].host.engine.volume_content(VOLUMES[0]).is_some();
                if next != source || has_old_copy {
                    Err("standby-move: the old copy is not the standby".into())
                } else {
                    Ok(())
                }
            }
        }
    }

    fn with_fault(
        &mut self,
        fault: Fault,
        host: usize,
        meanwhile: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        match fault {
            Fault::PowerCut => self.lab.power_off(host),
            Fault::Partition => self.lab.cut(&[host].into()),
            Fault::Pause => self.lab.set_paused(host, true),
            Fault::DaemonCrash => self.lab.kill_daemon(host),
        }
        meanwhile(self)?;
        match fault {
            Fault::PowerCut | Fault::DaemonCrash => self.lab.power_on(host),
            Fault::Partition => self.lab.heal(),
            Fault::Pause => self.lab.set_paused(host, false),
        }
        Ok(())
    }

    fn stop_daemon(&mut self, host: usize, signal: DaemonSignal) -> Result<(), String> {
        self.lab.machines[host].host.send_signal(signal);
        self.until("the daemon has stopped", |run| run.lab.machines[host].host.node().is_none().then_some(()))
    }

    fn request(&mut self, path: &str, body: Value) -> Result<Value, String> {
        let leader = self.until("there is a leader", |run| run.lab.leader(run.lab.hosts()))?;
        self.lab.request(leader, Method::POST, path, body)
    }

    /// Returns the newest state that a manager has applied.
    fn state(&self) -> Option<Snapshot> {
        self.lab.machines.iter().filter_map(|machine| machine.state()).max_by_key(Snapshot::index)
    }

    /// Returns the host and the container of each instance of the database that can write.
    fn writers(&self) -> Vec<(usize, String)> {
        let all = self.lab.hosts().flat_map(|host| self.lab.machines[host].running().map(move |own| (host, own.id)));
        all.filter(|(host, container)| !self.lab.machines[*host].host.engine.is_suspended(container)).collect()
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
    // Promise: standby-one-writer
    fn tick(&mut self) -> Result<(), String> {
        self.lab.tick()?;
        match &self.writers()[..] {
            [] if self.allowed == Harm::None => return Err("standby-no-outage: the database cannot write".into()),
            [] => {}
            [(host, container)] => {
                let engine = self.lab.machines[*host].host.engine.clone();
                match VOLUMES.map(|name| engine.volume_content(name)) {
                    [Some(rows), Some(uploads)] if rows == uploads && self.rows.starts_with(&rows) => {
                        self.keep_rows(rows.len())?
                    }
                    _ => return Err(format!("standby-one-writer: the database on n{host} has no prefix of the rows")),
                }
                let row = self.written_at.len().to_string();
                VOLUMES.iter().for_each(|name| _ = engine.write_volume(container, name, &row));
                self.written_at.insert(row.clone(), now());
                self.rows.push(row);
            }
            several => return Err(format!("standby-one-writer: the database runs as {several:?}")),
        }
        self.rounds().map(drop)
    }

    /// Continues with the first rows. Fails unless each volume reports a period that has all others.
    // Promise: standby-reported-loss
    fn keep_rows(&mut self, count: usize) -> Result<(), String> {
        let lost = self.rows.split_off(count);
        let Some((first, last)) = lost.first().zip(lost.last()) else { return Ok(()) };
        let (first, last, state) =
            (self.written_at[first], self.written_at[last], self.state().ok_or("no manager runs")?);
        event!("world", "the writes of {:?} are lost", last.since(first));
        let is_reported = |volume: &std::sync::Arc<model::Volume>| match volume.lost_writes() {
            Some((_, until, WriteLoss::Standby(from))) => from <= first.plus(REPORT_TOLERANCE) && last <= until,
            _ => false,
        };
        match self.allowed {
            Harm::ReportedLoss if state.volumes().all(is_reported) => Ok(()),
            Harm::ReportedLoss => Err(format!("standby-reported-loss: {} lost rows are not reported", lost.len())),
            _ => Err(format!("standby-move: {} rows are lost without a fault of their host", lost.len())),
        }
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

    /// Waits until one standby has rows that were written since the call, its source holds a lease, and no host has
    /// leftovers of another standby.
    fn settle(&mut self) -> Result<(usize, usize), String> {
        let before = now();
        self.until("the only standby follows the database", |run| {
            let (state, (source, _)) = (run.state()?, run.writers().pop()?);
            let [standby] = Vec::from_iter(state.standbys())[..] else { return None };
            let is_known = |name: &String| {
                standby
                    .all_names()
                    .any(|(volume, staging)| [volume.as_str(), staging.as_str()].contains(&name.as_str()))
                    || state.volumes().flat_map(|volume| &volume.replaced).any(|copy| copy.name.as_str() == name)
            };
            let is_at_rest = state.node(&standby.source)?.status.lease.as_ref()?.state == LeaseState::Held
                && state.nodes().all(|node| node.status.state == NodeState::Ready)
                && state.volume_operations().all(|operation| operation.phase == OperationPhase::Finished)
                && run.lab.machines.iter().all(|machine| machine.host.engine.volume_names().iter().all(is_known));
            let (host, rows) = run.rounds().ok()?.pop()?;
            (is_at_rest && run.written_at[rows.last()?] > before).then_some((source, host))
        })
    }
}
