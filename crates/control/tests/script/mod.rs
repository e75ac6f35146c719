//! Parser and interpreter for the test scripts in `tests/scenarios/`, which run against a simulated cluster.
//!
//! A scenario starts with `== title`. Lines that start with `$ ` are commands. The lines after a command, up to an
//! empty line or the next command, are its expected output. All other lines are commentary. The line before a title may
//! list the requirements that the scenario verifies: `// Promise: update-room`. The requirements are defined in
//! `docs/internals/specification.md`.
//!
//! | Command | Effect |
//! |---|---|
//! | `nodes a b c [cpu=4] [memory=8g] [LABEL=VALUE…]` | Adds nodes with these resources and labels |
//! | `node update FLAGS NODE` | Applies `--availability`, `--label-add`, `--label-rm` or `--role` |
//! | `node down\|up\|rm NODE…` | Fails, restores or removes hosts |
//! | `node cut NODE…` | Partitions hosts, which the leader notices only at `node down`; their containers survive |
//! | `node restored NODE…` | Marks hosts as silent since a restore of the state |
//! | `node stop NODE…` | Stops a daemon gracefully; `up` starts it again |
//! | `service create\|update\|scale\|rollback\|rm` | Takes the flags of `docker service`; see `flags.rs` |
//! | `wait [TIME]` | Runs the cluster for TIME; without TIME, runs it until no immediate work is left |
//! | `settle` | Runs the cluster until it is in its desired state |
//! | `watch TIME NAME` | Runs for TIME, then prints task counts: minimum and maximum running, maximum starting |
//! | `new leader` | Replaces the leader with one that has no state but the store |
//! | `history N` | Sets the task history limit per slot |
//! | `date YYYY-MM-DDTHH:MM:SSZ` | Sets the clock |
//! | `plan COMMAND` | Shows what a command would do |
//! | `simulate --kill\|--drain NODE --scale NAME=N` | Shows where tasks would run after these changes |
//! | `why NAME` | Explains a service's state |
//! | `rebalance NAME` | Same as `swarmlite node rebalance` |
//! | `policy rebalance=on-join\|off`, `policy autopilot=10m\|off` | Configures automatic behavior |
//! | `autopilot` | Shows autopilot's advice and applies its action |
//! | `policy routes=on` | Turns the proxy on |
//! | `compose NAME FLAGS [IMAGE]`, `compose rm NAME`, `compose secret NAME DATA` | Edits the Compose file |
//! | `deploy`, `stack deploy`, `rollback --to N` | Deploys it with `--prune`; see `applications.rs` for its variables |
//! | `expect outcome` | Waits for the leader's verdict, and prints it |
//! | `phases`, `versions` | Prints the phase of each service, or the outcome of each version |
//! | `health NAME`, `alerts`, `vip NAME` | Prints a line of `swarmlite status`, the alerts, or the virtual IPs |
//! | `ls`, `ps [--all] NAME`, `status NAME` | Like `docker service ls`, `ps` and `inspect` |
//!
//! The image name selects a task's behavior: `crash` fails when it runs, `done` completes, `reject` cannot be prepared,
//! `slow` takes long to prepare, and `sick` never becomes healthy. A suffix sets the duration, as in `crash/5s`.
//! `stubborn/80s` takes 80 seconds to stop. All other images run normally.

mod applications;
mod extensions;
mod flags;
mod nodes;
mod services;
mod show;
pub(crate) mod stacks;

use crate::common::World;
use model::{DeploymentPolicy, NodeId, ServiceId, TaskState, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// A parsed scenario.
pub(crate) struct Scenario {
    pub(crate) title: String,
    pub(crate) steps: Vec<ScenarioStep>,
}

/// A command and its expected output.
pub(crate) struct ScenarioStep {
    /// The zero-based position of the command in its scenario.
    pub(crate) number: usize,
    pub(crate) command: String,
    pub(crate) expected: String,
}

/// Parses a scenario file.
pub(crate) fn parse(text: &str) -> Result<Vec<Scenario>, String> {
    let mut scenarios: Vec<Scenario> = Vec::new();
    let mut in_output = false;
    for line in text.lines() {
        if let Some(title) = line.strip_prefix("== ") {
            if scenarios.iter().any(|s| s.title == title) {
                return Err(format!("two scenarios are called {title:?}"));
            }
            scenarios.push(Scenario { title: title.to_owned(), steps: Vec::new() });
            in_output = false;
        } else if let Some(command) = line.strip_prefix("$ ") {
            let scenario = scenarios.last_mut().ok_or("a command comes before the first scenario")?;
            let number = scenario.steps.len();
            scenario.steps.push(ScenarioStep { number, command: command.to_owned(), expected: String::new() });
            in_output = true;
        } else if line.is_empty() {
            in_output = false;
        } else if in_output && let Some(step) = scenarios.last_mut().and_then(|s| s.steps.last_mut()) {
            step.expected.push_str(line);
            step.expected.push('\n');
        }
    }
    Ok(scenarios)
}

/// A cluster that executes scenario commands.
pub(crate) struct Script {
    pub(crate) world: World,
    pub(crate) nodes: BTreeMap<String, NodeId>,
    stack: stacks::Stack,
}

impl Default for Script {
    fn default() -> Self {
        let mut world = World::with_nodes(0);
        world.set_history_limit(model::limits::TASK_HISTORY_DEFAULT);
        Script { world, nodes: BTreeMap::new(), stack: stacks::Stack::default() }
    }
}

impl Script {
    /// Executes one command and returns its output.
    pub(crate) fn command(&mut self, line: &str) -> Result<String, String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["nodes", rest @ ..] => self.join(rest),
            ["node", verb, rest @ ..] => self.node(verb, rest),
            ["service", "create", rest @ ..] => self.create(rest),
            ["service", "update", rest @ ..] => self.update(rest),
            ["service", "scale", rest @ ..] => self.scale(rest),
            ["service", "rollback", name] => self.roll_back(name),
            ["service", "rm", name] => self.remove(name),
            ["wait"] => self.silently(World::run),
            ["wait", time] => {
                self.wait(duration(time)?);
                Ok(String::new())
            }
            ["compose", "rm", name] => self.remove_from_file(name),
            ["compose", "secret", name, data] => self.set_secret(name, data),
            ["compose", name, rest @ ..] => self.compose(name, rest),
            ["deploy" | "rollback", rest @ ..] => self.deploy(DeploymentPolicy::DEPLOY, rest),
            ["stack", "deploy", rest @ ..] => self.deploy(DeploymentPolicy::STACK_DEPLOY, rest),
            ["stack", verb @ ("stop" | "start")] => self.stop_or_start(verb, None),
            ["service", verb @ ("stop" | "start"), name] => self.stop_or_start(verb, Some(name)),
            ["expect", "outcome"] => self.expect_outcome(),
            ["phases"] => self.phases(),
            ["health", name] => self.health(name),
            ["vip", name] => self.virtual_ips(name),
            ["alerts"] => Ok(self.alerts()),
            ["versions"] => self.versions(),
            ["policy", "routes=on"] => {
                self.silently(|w| w.change_cluster(|c| c.spec.policy.route_nodes = Some(vec![])))
            }
            ["settle"] => self.silently(World::settle),
            ["watch", time, name] => self.watch(duration(time)?, name),
            ["plan", ..] => self.plan(line.trim_start_matches("plan ")),
            ["simulate", flags @ ..] => self.simulate(flags),
            ["why", name] => self.why(name),
            ["rebalance", name] => self.rebalance(name),
            ["policy", word] => self.policy(word),
            ["autopilot"] => self.autopilot(),
            ["new", "leader"] => self.silently(World::change_leader),
            ["history", n] => {
                let n = number(n)?;
                self.silently(|w| w.set_history_limit(n))
            }
            ["date", text] => {
                self.world.now = date(text)?;
                Ok(String::new())
            }
            ["ls"] => Ok(self.list()),
            ["ps", "--all", name] => self.tasks(name, true),
            ["ps", name] => self.tasks(name, false),
            ["status", name] => self.status(name),
            _ => Err(format!("unknown command {line:?}")),
        }
    }

    fn silently(&mut self, f: impl FnOnce(&mut World)) -> Result<String, String> {
        f(&mut self.world);
        Ok(String::new())
    }

    pub(crate) fn node_id(&self, name: &str) -> Result<NodeId, String> {
        self.nodes.get(name).cloned().ok_or_else(|| format!("node {name} not found"))
    }

    pub(crate) fn node_name(&self, id: &NodeId) -> String {
        self.nodes.iter().find(|(_, n)| *n == id).map_or_else(|| id.to_string(), |(name, _)| name.clone())
    }

    pub(crate) fn service_id(&self, name: &str) -> Result<ServiceId, String> {
        let parsed = name.parse().map_err(|e| format!("{name}: {e}"))?;
        let snapshot = self.world.snapshot();
        snapshot.service_named(&parsed).map(|s| s.id.clone()).ok_or_else(|| format!("service {name} not found"))
    }

    /// Advances time in small steps and reports the service's task counts: minimum and maximum running, and maximum
    /// starting.
    fn watch(&mut self, time: Duration, name: &str) -> Result<String, String> {
        let id = self.service_id(name)?;
        let end = self.world.now.plus(time);
        let (mut least, mut most, mut starting) = (usize::MAX, 0, 0);
        while self.world.now < end {
            self.world.control();
            self.world.agents();
            let running = self.world.running(&id).len();
            let new = self.world.active(&id).iter().filter(|t| t.status.state < TaskState::Running).count();
            (least, most, starting) = (least.min(running), most.max(running), starting.max(new));
            self.world.pass(Duration::from_millis(100));
        }
        Ok(format!("{name}: {least} to {most} running, at most {starting} starting\n"))
    }
}

/// Parses a duration such as `90s`, `5m`, `2h` or `100ms`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let split = text.find(|c: char| !c.is_ascii_digit()).ok_or_else(|| format!("{text:?} has no unit"))?;
    let n: u64 = number(&text[..split])?;
    match &text[split..] {
        "ms" => Ok(Duration::from_millis(n)),
        "s" => Ok(Duration::from_secs(n)),
        "m" => Ok(Duration::from_secs(n * 60)),
        "h" => Ok(Duration::from_secs(n * 3600)),
        unit => Err(format!("unknown unit {unit:?}")),
    }
}

/// Parses a number of any type.
pub(crate) fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("invalid number {text:?}"))
}

/// Parses a time such as `2026-01-05T11:59:30Z`.
fn date(text: &str) -> Result<Timestamp, String> {
    let fields: Vec<i64> =
        text.split(['-', 'T', ':', 'Z']).filter(|f| !f.is_empty()).map(number).collect::<Result<_, _>>()?;
    let &[year, month, day, hour, minute, second] = fields.as_slice() else {
        return Err(format!("invalid date {text:?}"));
    };
    // Count the days since 1970-01-01. Treat March as the first month, so that a leap day is the last day of the year.
    // 719,468 is the number of days from 0000-03-01 to 1970-01-01.
    let (y, m) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
    let days = y * 365 + y / 4 - y / 100 + y / 400 + (m * 153 + 2) / 5 + day - 1 - 719_468;
    let seconds = ((days * 24 + hour) * 60 + minute) * 60 + second;
    let seconds = u64::try_from(seconds).map_err(|_| format!("{text:?} is before 1970"))?;
    Ok(Timestamp::from_unix(Duration::from_secs(seconds)))
}
