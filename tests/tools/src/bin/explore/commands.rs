//! Turns the actions of users into commands, each with the goal that it must reach.

use crate::checks::commands::Goal;
use crate::checks::progress::is_complete;
use crate::compose::{self, FOREIGN_VOLUME, SHARED_NETWORK};
use crate::features::Feature::{self, *};
use crate::scenario::{Action, Service, Stack, original_name};
use crate::shell::{Client, Shell};
use crate::snapshot::{self, Snapshot};
use crate::swarm::{Swarm, owner};
use std::collections::{BTreeMap, BTreeSet};
use swarmlite_tests::Outcome;

/// The flags of a deployment that waits. The caller replaces `TIMEOUT`.
const WAIT: &str = "--wait --timeout TIMEOUT";
/// Commands that only read, and a text that each must print. `STACK` and `SERVICE` stand for names.
const READS: [(&str, &str); 8] = [
    ("stack ps --no-trunc STACK", "SERVICE"),
    ("stack services STACK", "SERVICE"),
    ("service inspect --pretty SERVICE", "SERVICE"),
    ("service ps --no-trunc SERVICE", "SERVICE"),
    ("service logs SERVICE", ""),
    ("stack logs STACK", ""),
    ("service why SERVICE", "SERVICE"),
    ("service stats SERVICE", "SERVICE"),
];
/// The number of [`READS`] that the `docker` CLI has too.
const DOCKER_READS: usize = 5;
const DIAGNOSTICS: [&str; 6] = ["doctor", "audit", "info", "volume ls", "network check", "route logs"];

pub(crate) struct Command {
    pub(crate) client: Client,
    pub(crate) args: String,
    pub(crate) goal: Goal,
    pub(crate) has_plan: bool,
    /// Whether the command can fail after it has made changes, because it waits for their effect.
    pub(crate) waits: bool,
}

/// The users, and the Compose files that they edit.
pub(crate) struct Users {
    pub(crate) files: BTreeMap<String, Stack>,
    /// Numbers the releases and the secrets, so that each is new.
    revisions: u32,
    /// The copies that have existed since their files were written.
    deployed_copies: BTreeSet<String>,
}

/// The inputs for preparing a command.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) action: &'a Action,
    pub(crate) now: &'a Snapshot,
    pub(crate) swarm: &'a Swarm,
}

// === impl Users ===

impl Users {
    pub(crate) fn new(stacks: &[Stack]) -> Self {
        let files = stacks.iter().map(|stack| (stack.name.clone(), stack.clone())).collect();
        Self { files, revisions: 0, deployed_copies: BTreeSet::new() }
    }

    /// Discards the files of copies that were not created. Without their flags, they would deploy a second original.
    pub(crate) fn discard_failed_copies(&mut self, now: &Snapshot) {
        self.deployed_copies.extend(now.copies.iter().map(|copy| snapshot::text(&copy["Name"]).to_owned()));
        self.files.retain(|name, _| name == original_name(name) || self.deployed_copies.contains(name));
    }

    /// Returns the command of an action and writes its files. Returns `None` if the action is no command, or if its
    /// object does not exist.
    pub(crate) fn prepare(&mut self, context: Context, shell: &mut Shell) -> Outcome<Option<Command>> {
        let (action, name) = (context.action, &context.action.stack);
        self.revisions += 1;
        if action.kind.creates_copy()
            && let Some(original) = self.files.get(original_name(name))
        {
            self.files.insert(name.clone(), Stack { name: name.clone(), ..original.clone() });
        }
        let Some(stack) = self.files.get_mut(name) else { return Ok(on_nodes(context)) };
        if edit(stack, action, self.revisions) {
            for (name, text) in compose::files(stack, context.swarm) {
                shell.write(&name, &text)?;
            }
            return Ok(Some(deployment(stack, context)));
        }
        if action.kind == UpdateSecret && context.now.objects.contains_key(&format!("secret {name}_key")) {
            shell.write("new.key", &compose::secret_value(self.revisions))?;
            let args = format!("secret update {name}_key new.key");
            return Ok(Some(Command::new(without_docker(owner(stack)), args, Goal::Unknown).with_plan()));
        }
        let command = on_stack(stack, context).or_else(|| on_service(stack, context)).or_else(|| on_volume(context));
        if action.kind == RemoveWithVolumes && command.is_some() && name != original_name(name) {
            // The name is free again, and the file would describe a second stack with the original's volumes.
            self.files.remove(name);
            self.deployed_copies.remove(name);
        }
        Ok(command.or_else(|| on_nodes(context)))
    }
}

/// Applies an action to a Compose file. Returns whether the action deploys the file.
fn edit(stack: &mut Stack, action: &Action, revision: u32) -> bool {
    let qualifies = |service: &Service| action.kind.prerequisite().is_none_or(|needed| service.has(needed));
    let mut candidates: Vec<usize> =
        (0..stack.services.len()).filter(|index| qualifies(&stack.services[*index])).collect();
    candidates.sort_by_key(|index| stack.services[*index].name != action.service);
    match (action.kind, candidates.first().copied()) {
        (kind, _) if kind == Deploy || kind.creates_copy() => {}
        (NewSecret, _) => stack.secret_revision = revision,
        (NewRelease, Some(index)) => {
            for (position, service) in stack.services.iter_mut().enumerate() {
                if position == index || service.is_broken || action.variant.is_multiple_of(2) {
                    (service.release, service.is_broken) = (revision, false);
                }
            }
        }
        (BrokenRelease, Some(index)) => {
            (stack.services[index].release, stack.services[index].is_broken) = (revision, true)
        }
        (Relocate, Some(index)) => {
            stack.services[index].node = action.node;
            Constraint.add_to(&mut stack.services[index].features);
        }
        (PruneService, Some(index)) if stack.services.len() > 1 => drop(stack.services.remove(index)),
        (Reconfigure, Some(index)) => match (action.toggled, &mut stack.services[index].features) {
            (Some(feature), features) if features.contains(&feature) => feature.remove_from(features),
            (Some(feature), features) => feature.add_to(features),
            (None, _) => return false,
        },
        _ => return false,
    }
    true
}

fn deployment(stack: &Stack, Context { action, now, swarm }: Context) -> Command {
    let (name, original) = (&stack.name, original_name(&stack.name));
    let has_backup = |service: &snapshot::Service| {
        service.volumes(1).iter().filter_map(|name| now.volume(name)).any(|volume| !volume["Backup"]["Last"].is_null())
    };
    let is_fresh = action.variant.is_multiple_of(3) || !now.services_of(original).any(has_backup);
    let mut flags = match action.kind {
        Copy => " --ttl 1h".to_owned(),
        ExpiringCopy => " --ttl 10s".to_owned(),
        CopyWithData => format!(" --data-from {original}{}", if is_fresh { " --fresh" } else { "" }),
        _ => String::new(),
    };
    if !flags.is_empty() {
        let binds = stack.services.iter().filter(|service| service.has(BindMount));
        let binds = binds.map(|service| compose::bind_source(swarm, name, &service.name));
        let named = [(SharedNetwork, SHARED_NETWORK), (ForeignVolume, FOREIGN_VOLUME)].into_iter();
        let named =
            named.filter(|(feature, _)| stack.all_features().contains(feature)).map(|(_, name)| name.to_owned());
        flags.extend(named.chain(binds).map(|shared| format!(" --share {shared}")));
    }
    if stack.all_features().contains(&Build) {
        flags.push_str(" --build");
    }
    let client = owner(stack);
    let waits = client != Client::Docker && !action.variant.is_multiple_of(4);
    let mode = if waits { WAIT } else { "--detach" };
    let args = format!("stack deploy --prune --resolve-image never {mode}{flags} -c {name}.yml {name}");
    let goal = match () {
        () if action.kind == ExpiringCopy || now.expires_soon(name) => Goal::Unknown,
        () if waits => Goal::Deployed { stack: stack.clone(), has_new_secret: action.kind == NewSecret },
        () => Goal::Submitted(stack.clone()),
    };
    // A copy waits for its data. The `docker` CLI changes one object after another, and stops at the first error.
    Command {
        waits: waits || name != original || client == Client::Docker,
        ..Command::new(client, args, goal).with_plan()
    }
}

fn on_stack(stack: &Stack, Context { action, now, .. }: Context) -> Option<Command> {
    let (name, client) = (&stack.name, owner(stack));
    let removed = |waits| Goal::Removed { stack: name.clone(), waits };
    let command = match action.kind {
        RemoveStack if client == Client::Docker || action.variant.is_multiple_of(2) => Command {
            waits: client == Client::Docker,
            ..Command::new(client, format!("stack rm {name}"), removed(false))
        },
        RemoveStack => {
            Command::new(client, format!("stack rm --detach=false --timeout TIMEOUT {name}"), removed(true)).waiting()
        }
        RemoveWithVolumes => {
            let args = format!("stack rm --volumes --force --timeout TIMEOUT {name}");
            Command::new(Client::Administrator, args, removed(true)).waiting()
        }
        RollBackStack if client != Client::Docker => {
            let force = if action.variant.is_multiple_of(2) { " --force" } else { "" };
            Command::new(client, format!("stack rollback{force} {WAIT} {name}"), Goal::Unknown).with_plan().waiting()
        }
        _ => return None,
    };
    (action.kind == RemoveWithVolumes || now.services_of(name).count() > 0).then_some(command)
}

fn on_service(stack: &Stack, context: Context) -> Option<Command> {
    let (Context { action, now, swarm }, client) = (context, owner(stack));
    let is_scalable = |service: &snapshot::Service| service.replicas().is_some() && !service.is_autoscaled();
    let is_reachable =
        |service: &snapshot::Service| !service.is_job() && !service.can_sleep() && is_steady(now, service);
    let service = match action.kind {
        Scale | ScaleToZero => context.service(is_scalable)?,
        Start => context.service(snapshot::Service::is_stopped)?,
        Exec => context.service(is_reachable)?,
        RollBackService => context.service(|service| !service.json["PreviousSpec"].is_null())?,
        _ => context.service(|_| true)?,
    };
    let (name, is_lasting) = (&service.name, !now.expires_soon(&stack.name));
    let if_lasting = |goal| if is_lasting { goal } else { Goal::Unknown };
    let change = |args: String, goal| Command::new(client, args, if_lasting(goal)).with_plan();
    let prints = |client, args, text: &str| Command::new(client, args, if_lasting(Goal::Prints(vec![text.into()])));
    Some(match action.kind {
        Scale | ScaleToZero => {
            let counts: &[u64] = if service.volumes(1).is_empty() { &[1, 2, 3] } else { &[1, 1, 1, 2] };
            let count = if action.kind == Scale { counts[action.variant % counts.len()] } else { 0 };
            let goal = Goal::Spec { name: name.clone(), pointer: "/Mode/Replicated/Replicas", value: count.into() };
            change(format!("service scale --detach {name}={count}"), goal)
        }
        ForceUpdate => {
            let args = format!("service update --detach --no-resolve-image --force {name}");
            change(args, Goal::Changed(format!("service {name}")))
        }
        RollBackService => change(format!("service rollback --detach {name}"), Goal::Unknown),
        Exec if action.variant.is_multiple_of(3) => {
            prints(Client::Administrator, format!("service cp {name}:/etc/hostname -"), "hostname")
        }
        Exec => prints(without_docker(client), format!("service exec {name} /app say hello"), "hello"),
        OneOff => one_off(service, without_docker(client), context),
        Stop | Start => stop_or_start(service, without_docker(client), context),
        Read if !service.tasks.is_empty() => {
            let (args, text) =
                READS[action.variant % if client == Client::Docker { DOCKER_READS } else { READS.len() }];
            // As in Docker, the command fails if a task has no node yet.
            let may_wait = |other: &snapshot::Service| other.is_scheduled() || other.waiting().count() > 0;
            if args.contains("logs") && now.services_of(&stack.name).any(may_wait) {
                return None;
            }
            let has_log = args.contains("logs") && is_reachable(service) && !swarm.is_embedded;
            let text = if has_log { "started".into() } else { text.replace("SERVICE", name) };
            prints(client, args.replace("STACK", &stack.name).replace("SERVICE", name), &text)
        }
        _ => return None,
    })
}

/// Returns a command for the service or, more often, for its whole stack.
fn stop_or_start(service: &snapshot::Service, client: Client, Context { action, now, .. }: Context) -> Command {
    let (object, name, services) = match action.variant % 5 {
        0 => ("service", &service.name, vec![service.name.clone()]),
        _ => ("stack", &service.stack, now.services_of(&service.stack).map(|other| other.name.clone()).collect()),
    };
    let waits = !action.variant.is_multiple_of(4);
    let (verb, goal) = match action.kind {
        Stop => ("stop", Goal::Stopped { services, waits }),
        _ => ("start", Goal::Started { services, waits }),
    };
    let args = format!("{object} {verb} {} {name}", if waits { "--timeout TIMEOUT" } else { "--detach" });
    let goal = if now.expires_soon(&service.stack) { Goal::Unknown } else { goal };
    Command { waits, ..Command::new(client, args, goal).with_plan() }
}

/// Returns a command that must have the service's release and file. The caller adds the rows that it must see.
fn one_off(service: &snapshot::Service, client: Client, Context { now, .. }: Context) -> Command {
    let release = snapshot::variable(service.template(), "RELEASE");
    let mut texts = vec![format!("{} {release} ", service.name)];
    texts.extend((!snapshot::variable(service.template(), "SENT").is_empty()).then(|| format!("sent-{release}-")));
    let mut mounts = snapshot::items(&service.template()["ContainerSpec"]["Mounts"]);
    texts.extend(mounts.all(|mount| mount["Target"] != compose::DATA_PATH).then(|| "rows: 0".into()));
    // Otherwise, the command may fit on no node, or get the release from before an unfinished update.
    let is_certain = now.nodes.iter().all(snapshot::Node::is_available)
        && now.services_of(&service.stack).all(|other| is_complete(now, other) && other.is_up_to_date())
        && !now.expires_soon(&service.stack);
    let goal = if is_certain { Goal::Prints(texts) } else { Goal::Unknown };
    Command::new(client, format!("service run {} once", service.name), goal)
}

fn is_steady(now: &Snapshot, service: &snapshot::Service) -> bool {
    is_complete(now, service) && service.running().count() > 0
}

fn on_volume(context: Context) -> Option<Command> {
    let Context { action, now, swarm } = context;
    let own_volume = |service: &snapshot::Service| {
        service.volumes(1).into_iter().find(|name| name.starts_with(&service.stack) && now.volume(name).is_some())
    };
    // A move waits for minutes until it gives up on a release that does not start.
    let service = context.service(|service| own_volume(service).is_some() && !service.has_broken_release())?;
    let (volume, node) = (own_volume(service)?, swarm.name(action.node));
    let target = |flag: &str| if action.variant.is_multiple_of(2) { format!("{flag}{node}") } else { String::new() };
    let (kind, args) = match action.kind {
        Backup => ("backup", format!("volume backup {volume}")),
        Move if now.nodes.len() > 1 => ("move", format!("volume move {volume} {}", target(""))),
        Restore => ("restore", format!("volume restore --force {volume} {}", target("--node "))),
        Drill => {
            return Some(
                Command::new(Client::Administrator, format!("volume verify {volume}"), Goal::Unknown).waiting(),
            );
        }
        _ => return None,
    };
    // The service may fit on no other node, and a restore needs a backup of each linked volume.
    let is_calm =
        now.nodes.iter().all(|node| node.is_available()) && now.services.iter().all(|other| is_complete(now, other));
    let lacks_task = service.is_stopped() && !service.label("swarmlite.backup.command").is_empty();
    let may_fail = action.kind != Backup || lacks_task || !is_calm || service.replicas() != Some(1);
    let goal = if now.expires_soon(&action.stack) { Goal::Unknown } else { Goal::Operation { volume, kind, may_fail } };
    Some(Command::new(Client::Administrator, args, goal).waiting())
}

fn on_nodes(Context { action, now, swarm }: Context) -> Option<Command> {
    let update = |node: usize, flag: &str, pointer, value: &str| {
        let name = swarm.name(node);
        let args = format!("node update --{flag} {value} {name}");
        Command::new(Client::Administrator, args, Goal::Spec { name, pointer, value: value.into() })
    };
    let availability = |node, value| update(node, "availability", "/Availability", value).with_plan();
    let inactive = (0..now.nodes.len()).find(|node| now.nodes[*node].json["Spec"]["Availability"] != "active");
    let administer = |args: &str| Command::new(Client::Administrator, args.into(), Goal::Unknown);
    let node = swarm.index(action.node);
    match (action.kind, inactive) {
        (Activate, Some(node)) => Some(availability(node, "active")),
        // One node at a time is out of service, so that the others can take its tasks.
        (Drain, None) => Some(availability(node, "drain")),
        (Pause, None) => Some(availability(node, "pause")),
        (Rebalance, _) => Some(administer("node rebalance").with_plan()),
        (ChangeRole, _) if node > 0 && swarm.fault.is_none() => {
            Some(update(node, "role", "/Role", if swarm.managers.contains(&node) { "worker" } else { "manager" }))
        }
        (RotateCa, _) if swarm.fault.is_none() => Some(administer("swarm ca --rotate --quiet").waiting()),
        (Diagnose, _) => Some(administer(DIAGNOSTICS[action.variant % DIAGNOSTICS.len()])),
        _ => None,
    }
}

fn without_docker(client: Client) -> Client {
    if client == Client::Docker { Client::Administrator } else { client }
}

// === impl Context ===

impl<'a> Context<'a> {
    /// Returns a service of the action's stack that qualifies, and prefers the one that the action names.
    pub(crate) fn service(self, qualifies: impl Fn(&snapshot::Service) -> bool) -> Option<&'a snapshot::Service> {
        let candidates = self.now.services_of(&self.action.stack).filter(|service| qualifies(service));
        candidates.min_by_key(|service| (service.short_name() != self.action.service, &service.name))
    }
}

// === impl Command ===

impl Command {
    fn new(client: Client, args: String, goal: Goal) -> Self {
        Self { client, args, goal, has_plan: false, waits: false }
    }

    fn with_plan(self) -> Self {
        Self { has_plan: self.client != Client::Docker, ..self }
    }

    fn waiting(self) -> Self {
        Self { waits: true, ..self }
    }
}

/// Returns whether an action leaves the services of its stack as they are.
pub(crate) fn keeps_services(kind: Feature) -> bool {
    [Deploy, Stop, OneOff, Read, Exec, Backup, Drill, Visit, Idle, Crash, Hang, Diagnose].contains(&kind)
}
