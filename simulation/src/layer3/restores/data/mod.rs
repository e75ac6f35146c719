//! A scenario in which the user of a Compose stack does everything that could lose a database's rows by accident. A
//! running task must have every acknowledged row, unless the user has released or deleted it, or has accepted an older
//! copy. Released and deleted rows must come back.

mod commands;
mod disk;
mod rows;

use super::lab::Lab;
use super::machine::Machine;
use crate::event;
use crate::layer3::bugs::Bug;
use crate::layer3::checker::task_of;
use crate::layer3::clock::set_elapsed;
use crate::layer3::deployment_user::{DATABASE, DeploymentUser};
use crate::layer3::run::Failure;
use crate::layer3::user::bootstrap_with_spec;
use crate::layer3::volume_user::configure_backups;
use crate::rng::SeededRand;
use crate::trace::{self, Fingerprint};
use commands::{ComposeFile, RETIRED_PATH};
use disk::DiskCopy;
use engine::embedded::BackupStorage;
use model::{Mode, NodeState, OperationPhase, TaskCause, TaskState};
use rows::{Ledger, Mount};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The first host is the manager, and the others are workers.
const HOSTS: usize = 3;
const VOLUMES: [&str; 2] = ["store_rows", "store_records"];
const TARGETS: [&str; 2] = ["/data", "/srv"];
/// How often a run takes each step.
const ROUNDS: usize = 2;
/// The steps that need no answer from the data's node.
const SILENT_STEPS: [Step; 7] =
    [Step::Omit, Step::Rename, Step::Retarget, Step::RollBack, Step::Scale, Step::Down, Step::Prune];
const OTHER_STEPS: [Step; 4] = [Step::Delete, Step::BackUp, Step::Silence, Step::RestoreDisk];

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Omits the mount from the file, or adds it again.
    Omit,
    Rename,
    Retarget,
    RollBack,
    /// Changes between one and two replicas.
    Scale,
    Down,
    Prune,
    /// `down -v` and `up`, usually followed by the printed `volume undelete`.
    Delete,
    BackUp,
    /// Partitions the data's node, and takes another step meanwhile.
    Silence,
    RestoreDisk,
}

/// The disks of all hosts at one time, and [`Ledger::witnesses`] then.
struct Moment {
    disks: Vec<DiskCopy>,
    witnesses: BTreeMap<String, u64>,
}

/// A state in which the swarm has nothing left to do.
enum Rest {
    /// The stack runs this file, or has been removed.
    Converged(Option<ComposeFile>),
    /// A task waits for the user's choice about a volume, with this error.
    Waiting { volume: String, error: String },
}

struct DataRun {
    lab: Lab,
    user: Rc<DeploymentUser>,
    ledger: Ledger,
    /// The file that ran last.
    file: ComposeFile,
    is_up: bool,
    moments: Vec<Moment>,
}

/// Runs the scenario. Like every run of layer 3, it needs its own process.
///
/// # Errors
/// Fails if a task lacks a row, if a command fails without a reason, or if the swarm does not converge.
pub fn run_data_scenario(seed: u64, print: bool, bug: Option<Bug>) -> Result<Fingerprint, Failure> {
    seams::run_blocking_work_inline();
    interpose::arm(seed);
    trace::begin(print);
    set_elapsed(std::time::Duration::ZERO);
    let lab = Lab::new(seed, HOSTS, bug.map(Bug::switches).unwrap_or_default());
    let (rand, managers) = (SeededRand::new(seed, "user"), vec![lab.machines[0].host.ip]);
    let user = Rc::new(DeploymentUser { name: "user".into(), rand, managers, shared: Default::default() });
    let file = ComposeFile { mount: Some(mount(VOLUMES[0], TARGETS[0])), replicas: 1 };
    let mut run = DataRun { lab, user, ledger: Ledger::default(), file, is_up: false, moments: Vec::new() };
    match run.all_steps() {
        Ok(()) => Ok(trace::fingerprint()),
        Err(error) => Err(Failure::Simulator(format!("{error}\n{}", run.lab.describe()))),
    }
}

fn mount(volume: &str, target: &str) -> Mount {
    Mount { volume: volume.to_owned(), target: target.to_owned() }
}

/// Returns the word that follows `flag` in a printed command.
fn word_after(text: &str, flag: &str) -> Option<String> {
    text.split_once(flag)?.1.split([' ', '`']).find(|word| !word.is_empty()).map(str::to_owned)
}

/// Returns the state of the swarm, unless it is still changing.
fn rest(machines: &[Machine]) -> Option<Rest> {
    let state = machines[0].state()?;
    let has_session = |machine: &Machine| Some(machine.host.node()?.watch_session()?.borrow().connected);
    if !machines.iter().all(|machine| has_session(machine) == Some(true))
        || state.nodes().any(|node| node.status.state != NodeState::Ready)
        || state.volume_operations().any(|operation| operation.phase != OperationPhase::Finished)
    {
        return None;
    }
    let running: BTreeSet<String> =
        machines.iter().flat_map(Machine::running).filter_map(|c| Some(task_of(&c)?.to_string())).collect();
    let Some(service) = state.services().find(|service| service.spec.name.as_str() == DATABASE) else {
        return running.is_empty().then_some(Rest::Converged(None));
    };
    let Mode::Replicated { replicas } = service.spec.mode else { return None };
    let file = ComposeFile { mount: Mount::of(service.spec.task.mounts()), replicas };
    let wanted = || state.tasks_of_service(&service.id).filter(|task| task.should_run());
    let needs_user = |task: &model::Task| {
        task.status.cause == Some(TaskCause::WaitingForVolume) && task.status.err.contains("swarmlite volume restore")
    };
    if let Some(task) = wanted().find(|task| needs_user(task)) {
        let error = task.status.err.to_string();
        return Some(Rest::Waiting { volume: word_after(&error, "swarmlite volume restore")?, error });
    }
    let has_converged = service.progress.rollout.is_none()
        && service.current_update().is_none_or(|update| !update.state.is_in_progress())
        && wanted().all(|task| task.status.state == TaskState::Running)
        && wanted().map(|task| task.id.to_string()).collect::<BTreeSet<_>>() == running
        && running.len() as u64 == file.replicas;
    has_converged.then_some(Rest::Converged(Some(file)))
}

// === impl DataRun ===

impl DataRun {
    fn all_steps(&mut self) -> Result<(), String> {
        let (ips, storage) = (Vec::from_iter(self.lab.machines.iter().map(|m| m.host.ip)), BackupStorage::default());
        self.lab.machines.iter().for_each(|machine| machine.host.engine.set_backup_storage(storage.clone()));
        self.finish(async move {
            bootstrap_with_spec(None, ips[0], &[], &ips[1..]).await?;
            configure_backups(ips[0]).await
        })??;
        self.mount_data()?;
        let mut steps = [&SILENT_STEPS[..], &OTHER_STEPS].concat().repeat(ROUNDS);
        while !steps.is_empty() {
            self.copy_disks()?;
            let step = steps.swap_remove(self.lab.rand.between(1, steps.len() as u64) as usize - 1);
            self.take(step)?;
            self.settle()?;
        }
        // Released rows come back with their mount.
        for volume in VOLUMES {
            let file = ComposeFile { mount: Some(mount(volume, TARGETS[0])), replicas: 1 };
            self.deploy(Some(file.clone()), true)?;
            self.settle()?;
            if self.file != file {
                return Err(format!("data-returns: the stack runs {:?} instead of {file:?}", self.file));
            }
        }
        Ok(())
    }

    fn take(&mut self, step: Step) -> Result<(), String> {
        event!("user", "takes the step {step:?}");
        let (file, releases) = (self.file.clone(), self.lab.rand.chance(650));
        let old = file.mount.clone().unwrap_or(mount(VOLUMES[0], TARGETS[0]));
        let other = |all: [&'static str; 2], own: &str| all[usize::from(all[0] == own)];
        let with = |mount| Some(ComposeFile { mount, replicas: file.replicas });
        match step {
            Step::Omit => self.deploy(with(file.mount.is_none().then_some(old)), releases),
            Step::Rename => self.deploy(with(Some(mount(other(VOLUMES, &old.volume), &old.target))), releases),
            Step::Retarget => self.deploy(with(Some(mount(&old.volume, other(TARGETS, &old.target)))), releases),
            Step::RollBack if self.is_up => self.deploy(None, releases),
            Step::RollBack => self.deploy(Some(file), false),
            Step::Scale => self.deploy(Some(ComposeFile { replicas: 3 - file.replicas, ..file }), false),
            Step::Down => {
                self.down(None)?;
                if self.lab.rand.chance(500) { self.deploy(Some(file), false) } else { Ok(()) }
            }
            Step::Prune => {
                self.prune();
                Ok(())
            }
            Step::Delete => self.delete(),
            Step::BackUp => {
                let volume = self.mount_data()?;
                let rows = self.ledger.table(&volume).rows.clone();
                self.operate(format!("/swarmlite/volumes/{volume}/backup"), json!({}))?;
                self.ledger.record_backup(&volume, rows);
                Ok(())
            }
            Step::Silence => self.silence(),
            Step::RestoreDisk => self.restore_disk(),
        }
    }

    /// Deploys a file, or rolls back without one. After a refusal, the user repeats the command with the printed
    /// `--release-data` if `releases` is set.
    fn deploy(&mut self, file: Option<ComposeFile>, releases: bool) -> Result<(), String> {
        event!("user", "{}", file.as_ref().map_or("rolls back".to_owned(), |file| format!("deploys {file:?}")));
        self.ledger.is_rollback = file.is_none();
        self.ledger.previous = self.is_up.then(|| self.file.mount.clone());
        let Err(error) = self.finish(commands::deploy(self.user.clone(), file.clone(), None))? else { return Ok(()) };
        let error = error.to_string();
        event!("user", "is refused: {}", error.replace('\n', " "));
        if file.is_none() && error.contains("has no earlier good version") {
            return Ok(());
        }
        let name = word_after(&error, "--release-data");
        let is_at_risk = |required: &Mount| {
            name.as_ref() == Some(&required.volume)
                && file.as_ref().is_none_or(|file| file.mount.as_ref() != Some(required))
        };
        if !self.ledger.required.as_ref().is_some_and(is_at_risk) {
            return Err(format!("data-refusal: a command that loses no data is refused: {error}"));
        }
        if releases {
            event!("user", "releases {name:?}");
            self.ledger.required = None;
            self.finish(commands::deploy(self.user.clone(), file, name))?
                .map_err(|error| format!("data-refusal: the printed flag does not suffice: {error}"))?;
        }
        Ok(())
    }

    /// Makes the stack run with a mount, and returns its volume.
    fn mount_data(&mut self) -> Result<String, String> {
        if !self.is_up || self.file.mount.is_none() {
            let mount = self.file.mount.clone().or(Some(mount(VOLUMES[0], TARGETS[0])));
            self.deploy(Some(ComposeFile { mount, ..self.file }), false)?;
            self.settle()?;
        }
        Ok(self.file.mount.clone().ok_or("data-returns: the deployment of a mount was undone")?.volume)
    }

    /// Removes the stack, and sometimes prunes at once. Returns the names of the deleted data.
    fn down(&mut self, volume: Option<String>) -> Result<Vec<String>, String> {
        event!("user", "removes the stack, and deletes {volume:?}");
        self.is_up = false;
        let names =
            self.finish(commands::down(self.user.clone(), volume))?.map_err(|error| format!("down: {error}"))?;
        if self.lab.rand.chance(500) {
            self.prune();
        }
        Ok(names)
    }

    fn prune(&self) {
        event!("user", "prunes every engine");
        self.lab.machines.iter().for_each(|machine| machine.host.engine.prune_volumes());
    }

    fn delete(&mut self) -> Result<(), String> {
        let volume = self.mount_data()?;
        let names = self.down(Some(volume.clone()))?;
        if names.is_empty() {
            return Err(format!("data-returns: `down -v` names no command that brings back {volume}"));
        }
        let deleted = std::mem::take(self.ledger.table(&volume)).rows;
        self.ledger.required = None;
        self.mount_data()?;
        if self.lab.rand.chance(250) {
            return Ok(());
        }
        let requests = names.iter().map(|name| (format!("{RETIRED_PATH}/{name}/undelete"), json!({})));
        self.replace_data(&volume, deleted, requests.collect())
    }

    /// Runs operations after which the volume must have `rows`.
    fn replace_data(
        &mut self,
        volume: &str,
        rows: BTreeSet<String>,
        requests: Vec<(String, Value)>,
    ) -> Result<(), String> {
        self.ledger.table(volume).rows = rows;
        self.ledger.outgoing = self.ledger.started.clone();
        requests.into_iter().try_for_each(|(path, body)| self.operate(path, body))?;
        self.ledger.outgoing.clear();
        Ok(())
    }

    fn operate(&mut self, path: String, body: Value) -> Result<(), String> {
        event!("user", "posts {body} to {path}");
        let operation = commands::operate(self.user.clone(), path.clone(), body);
        self.finish(operation)?.map_err(|error| format!("POST {path}: {error}"))
    }

    /// Returns the host of the mounted volume, or else that of the first one.
    fn data_host(&self) -> usize {
        let volume = self.file.mount.as_ref().map_or(VOLUMES[0], |mount| &mount.volume);
        self.ledger.tables[volume].host
    }

    fn silence(&mut self) -> Result<(), String> {
        let host = self.data_host();
        let id = self.lab.machines[host].node_id().ok_or("the data's host is in no swarm")?;
        let is_down = |lab: &Lab| (lab.machines[0].state()?.node(&id)?.status.state == NodeState::Down).then_some(());
        self.lab.cut(&[host].into());
        if self.lab.rand.chance(500) {
            self.until("the silent node is down", is_down)?;
        }
        self.take(*self.lab.rand.pick(&SILENT_STEPS).expect("the list is not empty"))?;
        self.until("the silent node is down", is_down)?;
        self.pass(5000)?;
        self.lab.heal();
        Ok(())
    }

    fn copy_disks(&mut self) -> Result<(), String> {
        let copies = self.lab.machines.iter().map(|machine| DiskCopy::complete(machine.copy(), machine.host.clone()));
        let (copies, witnesses) = (futures::future::try_join_all(copies), self.ledger.witnesses());
        let disks = self.finish(copies)?.map_err(|error| error.message)?;
        self.moments.push(Moment { disks, witnesses });
        Ok(())
    }

    fn restore_disk(&mut self) -> Result<(), String> {
        let (host, moment) = (self.data_host(), self.lab.rand.between(1, self.moments.len() as u64) as usize - 1);
        event!("world", "n{host} returns from moment {moment}");
        self.lab.power_off(host);
        self.finish(self.moments[moment].disks[host].clone().restore(self.lab.machines[host].host.clone()))??;
        self.ledger.rewind(host, &self.lab.machines[host], &self.moments[moment].witnesses);
        self.pass(20_000)?;
        self.lab.power_on(host);
        Ok(())
    }

    /// Waits until the swarm has converged and has written some rows. Answers a task that waits for its volume.
    fn settle(&mut self) -> Result<(), String> {
        loop {
            match self.until("the swarm has converged", |lab| rest(&lab.machines))? {
                Rest::Converged(file) => {
                    self.is_up = file.is_some();
                    if let Some(file) = file {
                        self.ledger.converge(file.mount.as_ref())?;
                        self.file = file;
                    }
                    return self.pass(1000);
                }
                Rest::Waiting { volume, error } => self.choose_data(&volume, &error)?,
            }
        }
    }

    /// Follows one of the remedies that a waiting task has printed.
    fn choose_data(&mut self, volume: &str, error: &str) -> Result<(), String> {
        event!("user", "reads: {error}");
        let table = self.ledger.table(volume);
        if !std::mem::take(&mut table.is_restored) {
            return Err(format!("data-rows: the disk with {volume} was not restored, but a task is {error}"));
        }
        let (path, machine) = (format!("/swarmlite/volumes/{volume}"), &self.lab.machines[table.host]);
        if let Some(rows) = table.backup.clone().filter(|_| self.lab.rand.chance(500)) {
            return self.replace_data(volume, rows, vec![(format!("{path}/restore"), json!({}))]);
        }
        table.keep_only(machine, volume);
        if let Some((node, copy)) = word_after(error, "--node").zip(word_after(error, "--copy")) {
            return self.operate(format!("{path}/revert"), json!({ "Node": node, "Copy": copy }));
        }
        let name = word_after(error, "docker volume create").ok_or(format!("data-returns: no remedy in: {error}"))?;
        machine.host.engine.put_volume(&name, &[]);
        let is_waiting = |lab: &Lab| matches!(rest(&lab.machines), Some(Rest::Waiting { .. }));
        self.until("the task accepts the new volume", |lab| (!is_waiting(lab)).then_some(()))
    }

    // --- time, in which the ledger writes and checks rows ---

    fn until<T>(&mut self, what: &str, mut condition: impl FnMut(&Lab) -> Option<T>) -> Result<T, String> {
        let ledger = &mut self.ledger;
        self.lab.until(what, |lab| ledger.step(&lab.machines).map(|()| condition(lab)).transpose())?
    }

    fn finish<T: 'static>(&mut self, job: impl Future<Output = T> + 'static) -> Result<T, String> {
        let mut outcome = self.lab.submit(job);
        self.until("a command has finished", |_| outcome.try_recv().ok().flatten())
    }

    /// Lets a random time of at most `max_ms` pass.
    fn pass(&mut self, max_ms: u64) -> Result<(), String> {
        let duration = self.lab.rand.millis(0, max_ms);
        self.finish(async move { tokio::time::sleep(duration).await })
    }
}
