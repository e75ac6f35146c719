//! Runs a scenario on a swarm, and applies the checks after each step.

use crate::checks::commands::{self as outcomes, Goal};
use crate::checks::data::{Ledger, Warning};
use crate::checks::independence::{self, Subject};
use crate::checks::{drains, leaks, plans, progress, status, stops};
use crate::commands::{self, Command, Context, Users};
use crate::features::Feature::*;
use crate::features::{Feature, Features, Scope};
use crate::finding::{Checked, Finding, fail, unresponsive};
use crate::scenario::{Action, Scenario, Step, Timing, copy_name, original_name};
use crate::shell::{COMMAND_TIMEOUT, Client, Output, RunningCommand, Shell};
use crate::snapshot::{Service, Snapshot, items, text};
use crate::swarm::{Swarm, owner};
use crate::{accidents, events, faults, releases};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use swarmlite_tests::wait;
use tokio::time::{Instant, sleep};

/// How long the swarm may take to become quiet and to pass the checks.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long nothing must change, if all work has finished.
const QUIET_PERIOD: Duration = Duration::from_millis(700);
/// How long nothing must change, if some work waits. It exceeds the delays that the Compose files set.
const WAITING_PERIOD: Duration = Duration::from_secs(4);
/// How often the state is sampled while a command waits.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples in which a deployment has to notice that it has converged.
const SAMPLES: usize = 3;
/// How long a command runs while a fault may keep it from ending.
const FAULT_PATIENCE: Duration = Duration::from_secs(15);

/// The result of a scenario.
pub(crate) struct Report {
    pub(crate) finding: Option<Finding>,
    /// The number of steps that started, including those that were skipped.
    pub(crate) steps: usize,
    /// The features that met, by stack.
    pub(crate) met: BTreeMap<String, Features>,
    pub(crate) shell: Shell,
}

struct Run<'a> {
    swarm: &'a mut Swarm,
    report: Report,
    users: Users,
    ledger: Ledger,
    traces: leaks::Traces,
    /// The stacks that are exactly as their files describe them.
    unchanged: BTreeSet<String>,
    /// The volumes that a user deleted although the swarm expects their data.
    deleted_volumes: BTreeSet<String>,
}

/// Runs a scenario, and removes all that it created unless it has a finding.
pub(crate) async fn run(scenario: &Scenario, swarm: &mut Swarm, shell: Shell) -> Report {
    let met = scenario.stacks.iter().map(|stack| (stack.name.clone(), scenario.settings.clone())).collect();
    let mut run = Run {
        swarm,
        report: Report { finding: None, steps: 0, met, shell },
        users: Users::new(&scenario.stacks),
        ledger: Ledger::default(),
        traces: leaks::Traces::default(),
        unchanged: BTreeSet::new(),
        deleted_volumes: BTreeSet::new(),
    };
    let outcome = run.all_steps(scenario).await;
    // A panic is the likely cause of any other finding.
    run.report.finding = run.swarm.check_logs().and(outcome).err();
    if run.report.finding.is_some()
        && let Ok(now) = Snapshot::take(run.swarm).await
    {
        run.report.shell.remark(&describe(&now));
    }
    run.report
}

/// Removes all that a scenario with a finding has left, so that the swarm can run another one.
pub(crate) async fn clean_up(scenario: &Scenario, swarm: &mut Swarm, shell: &mut Shell) -> Checked {
    faults::heal(swarm, shell).await?;
    let now = wait::until_command("the swarm responds", SETTLE_TIMEOUT, || Snapshot::take(swarm)).await?;
    restore_nodes(scenario, &now, swarm, shell).await?;
    let names = [vec![releases::STACK.into(), accidents::STACK.into()], stack_names(scenario)].concat();
    leaks::remove_stacks(&names, &leaks::Traces::default(), swarm, shell).await?;
    swarm.unconfigure(scenario, shell).await
}

/// Makes each node active, with its first role.
async fn restore_nodes(scenario: &Scenario, now: &Snapshot, swarm: &Swarm, shell: &mut Shell) -> Checked {
    for (index, node) in now.nodes.iter().enumerate() {
        let role = if index < scenario.size.managers { "manager" } else { "worker" };
        if node.json["Spec"]["Availability"] != "active" || node.json["Spec"]["Role"] != role {
            let update = format!("node update --availability active --role {role} {}", node.name);
            shell.require(&swarm.cluster.nodes[0], &update).await?;
        }
    }
    Ok(())
}

/// Returns the stacks and their possible copies, in the order of their removal.
fn stack_names(scenario: &Scenario) -> Vec<String> {
    scenario.stacks.iter().rev().flat_map(|stack| [copy_name(&stack.name), stack.name.clone()]).collect()
}

// === impl Run ===

impl Run<'_> {
    async fn all_steps(&mut self, scenario: &Scenario) -> Checked {
        self.swarm.configure(scenario, &mut self.report.shell).await?;
        for step in &scenario.steps {
            self.report.steps += 1;
            self.step(step).await?;
        }
        // Restore the swarm, so that all data is read once more.
        faults::heal(self.swarm, &mut self.report.shell).await?;
        let mut now = self.settle().await?;
        restore_nodes(scenario, &now, self.swarm, &mut self.report.shell).await?;
        now = self.settle().await?;
        let names = stack_names(scenario);
        for name in &names {
            if now.services_of(name).any(Service::is_stopped) && !now.expires_soon(name) {
                self.report
                    .shell
                    .require(&self.swarm.cluster.nodes[0], &format!("stack start --detach {name}"))
                    .await?;
                now = self.settle().await?;
            }
            if events::wake(name, &now, self.swarm, &mut self.report.shell).await? {
                now = self.settle().await?;
            }
        }
        leaks::remove_stacks(&names, &self.traces, self.swarm, &mut self.report.shell).await?;
        self.check_neighbors().await?;
        leaks::check_ssh(&self.report.shell).await?;
        self.swarm.unconfigure(scenario, &mut self.report.shell).await
    }

    async fn step(&mut self, step: &Step) -> Checked {
        let (action, before) = (&step.action, self.snapshot().await?);
        let is_calm = step.timing.is_none() && self.swarm.fault.is_none();
        // A drain can move volumes at any later time.
        let is_drained = before.nodes.iter().any(|node| node.json["Spec"]["Availability"] == "drain");
        let subject = (is_calm && !is_drained && action.kind.scope() == Scope::StackStep).then(|| self.subject(action));
        let visitors = subject.as_ref().map(|subject| independence::visitors(subject, &before, self.swarm));
        let drain_visitors = (is_calm && action.kind == Drain)
            .then(|| drains::visitors(self.swarm.index(action.node), &before, self.swarm));
        let files = self.users.files.clone();
        let after = match self.prepare(action, &before)? {
            Some(command) => {
                let (after, is_refused) = self.command(step, &command, &before, is_calm && !is_drained).await?;
                if is_refused {
                    self.users.files = files;
                }
                after
            }
            None if self.perform(action, &before).await? => self.settle().await?,
            None => return Ok(()),
        };
        self.users.discard_failed_copies(&after);
        let switches = |action: &Action| [Stop, Start].contains(&action.kind);
        if !switches(action) && !matches!(&step.timing, Some(Timing::Concurrent { action, .. }) if switches(action)) {
            stops::check_kept(&before, &after)?;
        }
        if let Some((subject, visitors)) = subject.zip(visitors) {
            independence::check(&subject, &before, &after)?;
            visitors.stop("independence/traffic", "a step on another stack").await?;
        }
        if let Some(visitors) = drain_visitors {
            visitors.stop("drains/traffic", "a drain").await?;
        }
        self.check_neighbors().await
    }

    async fn check_neighbors(&mut self) -> Checked {
        self.swarm.neighbors.check(&self.swarm.cluster, self.swarm.fault.map(|fault| fault.node)).await
    }

    fn subject(&self, action: &Action) -> Subject {
        let source = (action.kind == CopyWithData).then(|| original_name(&action.stack).to_owned());
        let client = self.users.files.get(&action.stack).map(owner);
        let stacks = source.into_iter().chain([action.stack.clone()]).collect();
        Subject { stacks, is_administrator: !matches!(client, Some(Client::Limited(_))) }
    }

    fn prepare(&mut self, action: &Action, now: &Snapshot) -> Checked<Option<Command>> {
        let context = Context { action, now, swarm: self.swarm };
        let mut command = self.users.prepare(context, &mut self.report.shell)?;
        if let Some(Command { goal: Goal::Prints(texts), .. }) = command.as_mut().filter(|_| action.kind == OneOff) {
            let rows = context.service(|_| true).and_then(|service| self.ledger.count(service));
            texts.extend(rows.map(|count| format!("rows: {count}\n")));
        }
        if command.is_some() && !commands::keeps_services(action.kind) {
            self.unchanged.remove(&action.stack);
        }
        if command.is_some() && action.kind == RemoveWithVolumes {
            self.ledger.forget(|_, stack| stack == action.stack);
        }
        if command.is_some() && [ChangeRole, RotateCa].contains(&action.kind) {
            // A node with its earlier certificate may have to join again.
            self.swarm.disks.discard_snapshots();
        }
        Ok(command)
    }

    async fn perform(&mut self, action: &Action, now: &Snapshot) -> Checked<bool> {
        let has_object = events::perform(action, now, (self.swarm, &mut self.report.shell, &mut self.ledger)).await?;
        if has_object {
            self.record(action.kind, &action.stack);
        }
        if has_object && action.kind == ScheduledBackup {
            self.unchanged.remove(&action.stack);
        }
        if has_object && action.kind == DeleteVolume {
            let after = self.snapshot().await?;
            let engines = now
                .nodes
                .iter()
                .zip(&after.nodes)
                .filter_map(|(old, new)| old.engine.as_ref().zip(new.engine.as_ref()));
            // The swarm expects the data of a volume that has a backup, or whose service wants to run.
            let is_expected = |name: &&String| {
                let wants = |service: &Service| {
                    service.replicas() != Some(0) && (1..=3).any(|slot| service.volumes(slot).contains(name))
                };
                now.services.iter().any(wants)
                    || now.volume(name).is_some_and(|volume| !volume["Backup"]["Last"].is_null())
            };
            let deleted = engines.flat_map(|(old, new)| old.volumes.difference(&new.volumes));
            self.deleted_volumes.extend(deleted.filter(is_expected).cloned());
        }
        Ok(has_object)
    }

    /// Runs a command after its plan, and checks both. `is_alone` says that nothing else changes the swarm. Returns the
    /// state afterwards, and whether the command was refused.
    async fn command(
        &mut self,
        step: &Step,
        command: &Command,
        before: &Snapshot,
        is_alone: bool,
    ) -> Checked<(Snapshot, bool)> {
        let action = &step.action;
        let plan = self.plan(action, command, before, is_alone).await?;
        // Do not spend the whole timeout on a deployment that cannot converge.
        let cannot_converge =
            plan.as_ref().is_some_and(|plan| plan.code == Some(2) && !plan.text.contains("would converge"));
        let is_stuck = before.services_of(&action.stack).any(|service| !progress::is_complete(before, service));
        let is_hopeless = cannot_converge || self.swarm.fault.is_some() || (is_stuck && action.kind == Deploy);
        let is_hopeless = is_hopeless && ![CopyWithData, Stop].contains(&action.kind);
        let running = self.start(action, command, if is_hopeless { "3s" } else { "30s" }).await?;
        let output = match &step.timing {
            None => self.finish_alone(running, command, before).await?,
            Some(timing) => self.finish_disturbed(running, (action, command), timing, before).await?,
        };
        let is_refused = plan.as_ref().is_some_and(|plan| plan.code == Some(1)) && output.code != Some(0);
        let is_refused =
            is_refused || (output.code.is_some_and(|code| code != 0) && !command.waits && step.timing.is_none());
        let after = self.settle().await?;
        if output.code == Some(0) || !outcomes::changes(before, &after).is_empty() {
            self.record(action.kind, &action.stack);
            step.timing.iter().for_each(|timing| self.record(timing.feature(), &action.stack));
        }
        let was_unchanged = self.unchanged.contains(&action.stack);
        if matches!(command.goal, Goal::Deployed { .. }) && output.code == Some(0) && step.timing.is_none() {
            self.unchanged.insert(action.stack.clone());
        }
        let may_have_expired = before.expires_soon(&action.stack)
            || (action.kind == ExpiringCopy && after.services_of(&action.stack).next().is_none());
        if is_alone && is_refused {
            outcomes::check_unchanged("commands/refusal", &output, before, &after)?;
            plan.map_or(Ok(()), |plan| plans::check_refusal(&plan, &output))?;
        } else if is_alone && action.kind == OneOff {
            outcomes::check_unchanged("commands/one-off", &output, before, &after)?;
        } else if is_alone && was_unchanged && action.kind == Deploy && !is_stuck {
            outcomes::check_unchanged("commands/repetition", &output, before, &after)?;
        } else if let Some(plan) = plan.filter(|_| is_alone && !may_have_expired && !self.lacks_volume(&after)) {
            plans::check(&plan, &command.goal, &output, before, &after)?;
        }
        Ok((after, is_refused))
    }

    async fn plan(
        &mut self,
        action: &Action,
        command: &Command,
        before: &Snapshot,
        is_alone: bool,
    ) -> Checked<Option<Output>> {
        if !command.has_plan {
            return Ok(None);
        }
        let args = format!("{} --plan", command.args.replace("--wait ", "").replace("--timeout TIMEOUT", ""));
        let manager = self.swarm.manager_for(command.client, action.variant).await?;
        let plan = self.report.shell.query(command.client, manager, &args).await?;
        self.ledger.read_warnings(&plan.text, Warning::Always);
        if is_alone {
            outcomes::check_unchanged("plans/dry-run", &plan, before, &self.snapshot().await?)?;
        }
        Ok(Some(plan))
    }

    async fn start(&mut self, action: &Action, command: &Command, timeout: &str) -> Checked<RunningCommand> {
        // A manager that is being demoted cannot report the result.
        let choice = if action.kind == ChangeRole { 0 } else { action.variant };
        let manager = self.swarm.manager_for(command.client, choice).await?;
        Ok(self.report.shell.start(command.client, manager, &command.args.replace("TIMEOUT", timeout))?)
    }

    /// Waits for a command, and checks its exit code.
    async fn finish_alone(&mut self, running: RunningCommand, command: &Command, before: &Snapshot) -> Checked<Output> {
        let mut samples = Vec::new();
        let output = {
            let mut finished = std::pin::pin!(running.finish(self.patience()));
            loop {
                match tokio::time::timeout(SAMPLE_INTERVAL, &mut finished).await {
                    Ok(output) => break output,
                    Err(_) => samples.extend(Snapshot::take(self.swarm).await),
                }
            }
        };
        self.review(&output, true)?;
        let now = self.snapshot().await?;
        outcomes::check_exit(&command.goal, &output, (before, &now), self.swarm, &self.deleted_volumes).await?;
        if let Some(earlier) = samples.iter().rev().nth(SAMPLES - 1) {
            outcomes::check_timeout(&command.goal, &output, (earlier, &now), self.swarm).await?;
        }
        Ok(output)
    }

    /// Interferes with a command, and waits for it. Its exit code then depends on a race.
    async fn finish_disturbed(
        &mut self,
        running: RunningCommand,
        (action, command): (&Action, &Command),
        timing: &Timing,
        before: &Snapshot,
    ) -> Checked<Output> {
        let rival = match timing {
            Timing::Interrupted { after_ms } => {
                self.report.shell.record(format!("# Kill that command after {after_ms} ms"));
                let output = running.finish(Duration::from_millis(*after_ms)).await;
                return self.review(&output, false).map(|()| output);
            }
            Timing::Twice => {
                self.report.shell.record("# At the same time:".into());
                Some((action, self.start(action, command, "10s").await?))
            }
            Timing::Concurrent { after_ms, action } => {
                self.report.shell.record(format!("# {after_ms} ms after the start of that command:"));
                sleep(Duration::from_millis(*after_ms)).await;
                self.unchanged.clear();
                match self.prepare(action, before)? {
                    Some(rival) => Some((action, self.start(action, &rival, "10s").await?)),
                    // These would judge the swarm by a state that the command has changed.
                    None if [Idle, Visit, DeleteVolume, PruneEngine, RivalDeployments].contains(&action.kind) => None,
                    None if [BadRelease, DataAccidents, ScheduledBackup, ClonedDisk].contains(&action.kind) => None,
                    None => self.perform(action, before).await.map(|_| None)?,
                }
            }
        };
        if let Some((action, rival)) = rival {
            let output = rival.finish(self.patience()).await;
            self.review(&output, true)?;
            if output.code == Some(0) {
                self.record(action.kind, &action.stack);
            }
        }
        let output = running.finish(self.patience()).await;
        self.review(&output, true).map(|()| output)
    }

    /// Returns whether a task or a copy needs a deleted volume. Only its node knows that, and a plan does not ask the
    /// nodes.
    fn lacks_volume(&self, now: &Snapshot) -> bool {
        let mut needed = now
            .services
            .iter()
            .flat_map(|service| service.waiting().chain(service.retries()).flat_map(|task| service.volumes(task.slot)));
        let is_gone = |name: &str| {
            now.nodes.iter().all(|node| node.engine.as_ref().is_some_and(|engine| !engine.volumes.contains(name)))
        };
        let mut copied = now.copies.iter().flat_map(|copy| items(&copy["Volumes"]));
        needed.any(|volume| self.deleted_volumes.contains(&volume))
            || copied.any(|volume| volume["State"] == "failed" && volume["From"].as_str().is_some_and(is_gone))
    }

    fn patience(&self) -> Duration {
        if self.swarm.fault.is_some() { FAULT_PATIENCE } else { COMMAND_TIMEOUT }
    }

    fn review(&mut self, output: &Output, must_end: bool) -> Checked {
        self.report.shell.review(output)?;
        self.ledger.read_warnings(&output.text, Warning::Always);
        if must_end && self.swarm.fault.is_none() { output.require_end() } else { Ok(()) }
    }

    /// Records that a feature has taken effect.
    fn record(&mut self, feature: Feature, stack: &str) {
        let deployed = self.users.files.get(stack).filter(|_| feature.scope() == Scope::StackStep);
        for (name, met) in &mut self.report.met {
            if name == original_name(stack) {
                met.extend(deployed.into_iter().flat_map(|file| file.all_features()));
            }
            if name == original_name(stack) || [Scope::NodeStep, Scope::Fault].contains(&feature.scope()) {
                met.insert(feature);
            }
        }
    }

    /// Reads the state. The managers may need a moment to elect a leader.
    async fn snapshot(&mut self) -> Checked<Snapshot> {
        let swarm = &*self.swarm;
        let taken =
            swarmlite_tests::wait::until_command("the swarm responds", SETTLE_TIMEOUT, || Snapshot::take(swarm));
        let now = taken.await.map_err(unresponsive)?;
        self.traces.collect(&now);
        self.swarm.managers =
            (0..now.nodes.len()).filter(|n| now.nodes[*n].json["Spec"]["Role"] == "manager").collect();
        Ok(now)
    }

    /// Waits until the swarm is quiet and passes the checks of its state. Returns that state.
    async fn settle(&mut self) -> Checked<Snapshot> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let (mut activity, mut since) = (BTreeSet::new(), Instant::now());
        loop {
            self.swarm.check_logs()?;
            let now = self.snapshot().await?;
            let earlier = std::mem::replace(&mut activity, now.activity_without_retries());
            if earlier != activity {
                since = Instant::now();
            }
            match self.check_state(&now, since.elapsed(), &earlier).await {
                Ok(()) => return Ok(now),
                Err(finding) if finding.is_final || Instant::now() >= deadline => return Err(finding),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn check_state(&mut self, now: &Snapshot, quiet: Duration, earlier: &BTreeSet<String>) -> Checked {
        status::check_state(now, self.swarm)?;
        let is_finished = progress::check(now, self.swarm, &self.deleted_volumes)?;
        if quiet < if is_finished { QUIET_PERIOD } else { WAITING_PERIOD } {
            let changes: Vec<_> = now.activity_without_retries().difference(earlier).cloned().collect();
            return fail("commands/quiet", format!("the swarm keeps changing: {changes:?}"));
        }
        stops::check(now, self.swarm).await?;
        if !self.swarm.is_embedded {
            status::check_certificates(now, self.swarm).await?;
            status::check_traffic(now, self.swarm).await?;
            self.ledger.check_and_write(now, self.swarm).await?;
        }
        Ok(())
    }
}

/// Returns the state for the log of a finding.
fn describe(now: &Snapshot) -> String {
    let volumes = now.volumes.iter().map(|volume| {
        let nodes: Vec<_> = items(&volume["Copies"]).map(|copy| text(&copy["Node"]["Hostname"])).collect();
        format!("volume {} on {nodes:?}: {}", volume["Name"], volume["Operation"])
    });
    let containers =
        now.containers().map(|c| format!("container {} on node {}: {}", c.name, c.node + 1, c.json["Status"]));
    let lists = now.alerts.iter().chain(&now.routes).chain(&now.copies).map(ToString::to_string);
    let lines: Vec<String> = now.activity().into_iter().chain(volumes).chain(containers).chain(lists).collect();
    format!("state:\n        {}", lines.join("\n        "))
}
