//! One-off commands (`service run`). A command is a temporary job that is derived from a service, so it is scheduled,
//! supplied with secrets and checked against grants and stack copies like any service.
//!
//! The job's container is created, but held back until the client has attached to it, so no output is lost. The client
//! renews a lease, reads the exit code from the task, and removes the job. `control::orchestrator::one_off` removes the
//! job of a client that has disappeared.

use control::autoscale::can_sleep;
use control::change::{Rejection, service};
use control::inactivity::Inactivity;
use control::orchestrator::one_off::LEASE;
use control::planning::ties::first_replica_node;
use model::persisted::FORMAT;
use model::{
    ContainerSpec, Healthcheck, LogDriver, Mode, MountKind, NodeId, OneOffJob, OneOffTask, RestartCondition,
    RestartPolicy, STACK_LABEL, Service, ServiceId, ServiceName, ServiceSpec, TaskSpec, TemplateValue, Timestamp,
    limits,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Change, Object, Snapshot, Transaction};

/// The number of characters of the job's ID that its name ends with.
const NAME_ID_CHARS: usize = 6;

/// The container settings that a one-off command overrides. An empty value changes nothing.
#[derive(Clone, Default)]
pub struct Command {
    /// Replaces the entrypoint, and drops the service's arguments.
    pub entrypoint: Vec<String>,
    /// Replaces the arguments.
    pub args: Vec<String>,
    /// Additional `NAME=value` entries.
    pub env: Vec<String>,
    /// The user.
    pub user: String,
    /// The working directory.
    pub dir: String,
    /// Whether the container has a terminal.
    pub tty: bool,
    /// Whether it reads the client's input.
    pub has_input: bool,
    /// Whether it may write to the service's data beside a task, even with the service's own command.
    pub shares_volumes: bool,
    /// Whether it starts at once and runs to its end, without a client. Its output then goes to the service's log driver.
    pub is_detached: bool,
}

/// The reason why a command cannot run.
#[derive(Debug)]
pub enum CommandError {
    /// The service is unsuitable, as the message explains.
    Unsuitable(String),
    /// The swarm rejects the job.
    Rejected(Rejection),
}

/// Returns the service from which a command is derived if its Compose file has this spec. It need not be deployed.
///
/// # Errors
/// Fails if the swarm would reject such a new service.
pub fn with_spec(state: &Snapshot, id: &ServiceId, spec: ServiceSpec, now: Timestamp) -> Result<Service, CommandError> {
    let Some(deployed) = state.service_named(&spec.name) else {
        // The job has no ports and routes, so they must not conflict with other services.
        let plain =
            ServiceSpec { mode: spec.mode.clone(), ..job_spec(spec.name.clone(), &spec, TaskSpec::clone(&spec.task)) };
        return Ok(service::build(state, id.clone(), plain, now).map_err(CommandError::Rejected)?.1);
    };
    let mut source = Service { spec, previous_spec: None, ..Service::clone(deployed) };
    (source.progress.waits, source.progress.canary) = (None, None);
    Ok(source)
}

/// Returns the transaction that creates the job with this ID, and notes on mounts that differ from the service's.
///
/// # Errors
/// Fails if the service runs no container, if its own command would become a second writer of its data, or if the swarm
/// would reject the job.
pub fn create(
    state: &Snapshot,
    source: &Service,
    id: &ServiceId,
    command: &Command,
    now: Timestamp,
) -> Result<(Transaction, Vec<String>), CommandError> {
    let spec = source.active_canary().map_or(source.effective_spec(), |canary| &canary.stable);
    let unsuitable =
        |reason: String| CommandError::Unsuitable(format!("cannot run a command of service {}: {reason}", spec.name));
    let mut container = first_replica(source, spec).map_err(unsuitable)?;
    let own_command = (container.command.clone(), container.args.clone());
    command.apply(&mut container);
    let guarded = written_sources(source).next().filter(|_| !command.shares_volumes && has_own_task(state, source));
    if let Some(data) = guarded.as_ref().filter(|_| own_command == (container.command.clone(), container.args.clone()))
    {
        return Err(unsuitable(format!("it would write to {data}, and {}", OneOffTask::SECOND_INSTANCE)));
    }
    // Only the node knows the image's command.
    let forbids_default_command = guarded.is_some() && own_command == (container.command.clone(), Vec::new());
    let shares_volumes = command.shares_volumes || has_other_writer(state, source);
    let notes = describe_anonymous_volumes(state, source, &spec.task);
    let mut task = isolated(&spec.task, container);
    if command.is_detached {
        state
            .require_upgrade("running a detached command")
            .map_err(|error| CommandError::Rejected(Rejection::UpgradeRequired(error)))?;
        task.log_driver.clone_from(&spec.task.log_driver);
    }
    let home = data_node(state, source, &task);
    if forbids_default_command && home.iter().filter_map(|id| state.node(id)).any(|node| node.format() < FORMAT) {
        let upgrade = state.require_upgrade("running a command on the data of a running task");
        upgrade.map_err(|error| CommandError::Rejected(Rejection::UpgradeRequired(error)))?;
    }
    let constraint = home.as_ref().and_then(|node| format!("node.id=={node}").parse::<model::Constraint>().ok());
    task.placement.get_or_insert_default().constraints.extend(constraint);
    let name = job_name(&spec.name, id).map_err(|error| unsuitable(error.to_string()))?;
    let (mut tx, mut job) =
        service::build(state, id.clone(), job_spec(name, spec, task), now).map_err(CommandError::Rejected)?;
    job.progress.one_off = Some(Box::new(OneOffJob {
        of: spec.name.clone(),
        is_attached: command.is_detached,
        is_detached: command.is_detached,
        expires_at: now.plus(LEASE),
        is_overdue: false,
        task: OneOffTask { shares_volumes, follows_data: home.is_some(), forbids_default_command },
    }));
    job.progress.data.kept_volumes = source.kept_volumes().map(|(path, name)| (path.clone(), name.clone())).collect();
    // A pull for the command would move the node's tag, and so give the service another image.
    job.progress.start_rules =
        source.progress.start_rules.as_deref().filter(|rules| rules.prefers_local_image).map(|rules| {
            Box::new(model::StartRules {
                prefers_local_image: true,
                forbids_pull: rules.forbids_pull,
                ..Default::default()
            })
        });
    tx.create(job);
    Ok((tx, notes))
}

/// Renews the job's lease once half of it has passed. With `attaches`, also lets its container start.
pub fn renew(job: &Service, attaches: bool, now: Timestamp) -> Transaction {
    let (mut tx, mut renewed) = (Transaction::new(now), job.clone());
    let is_due = |state: &OneOffJob| attaches || state.is_overdue || state.expires_at.since(now) < LEASE / 2;
    if let Some(state) = renewed.progress.one_off.as_mut().filter(|state| is_due(state)) {
        (state.expires_at, state.is_overdue) = (now.plus(LEASE), false);
        state.is_attached |= attaches;
        tx.update(renewed);
    }
    tx
}

/// Returns true for a transaction of [`renew`], which the audit log omits.
pub fn is_renewal(state: &Snapshot, tx: &Transaction) -> bool {
    matches!(&tx.changes[..], [Change::Put(Object::Service(job))]
        if job.progress.one_off.is_some() && state.service(&job.id).is_some_and(|old| old.spec == job.spec))
}

fn job_name(service: &ServiceName, id: &ServiceId) -> Result<ServiceName, model::InvalidServiceName> {
    let suffix = format!("-run-{:.NAME_ID_CHARS$}", id.as_str());
    format!("{:.*}{suffix}", limits::SERVICE_NAME_CHARS_MAX - suffix.len(), service.as_str()).parse()
}

/// Returns the container with the template values of the service's first replica. The node fills in the others.
fn first_replica(source: &Service, spec: &ServiceSpec) -> Result<ContainerSpec, String> {
    let container = spec.task.container().ok_or("it runs a plugin instead of a container")?;
    let value = |value: &TemplateValue| -> Result<String, String> {
        Ok(match value {
            TemplateValue::ServiceId => source.id.as_str(),
            TemplateValue::ServiceName => spec.name.as_str(),
            TemplateValue::ServiceLabel(key) | TemplateValue::RequiredServiceLabel(key) => {
                spec.labels.get(key).map_or("", String::as_str)
            }
            TemplateValue::TaskSlot if spec.replicas().is_some() => "1",
            TemplateValue::TaskSlot => "{{.Task.Slot}}",
            TemplateValue::TaskId => "{{.Task.ID}}",
            TemplateValue::TaskName => "{{.Task.Name}}",
            TemplateValue::NodeId => "{{.Node.ID}}",
            TemplateValue::NodeHostname => "{{.Node.Hostname}}",
            TemplateValue::NodeOs => "{{.Node.Platform.OS}}",
            TemplateValue::NodeArchitecture => "{{.Node.Platform.Architecture}}",
            TemplateValue::Env(_) | TemplateValue::Secret(_) | TemplateValue::Config(_) => "",
        }
        .to_owned())
    };
    container.expanded(value).map(std::borrow::Cow::into_owned).map_err(|error| error.to_string())
}

/// Returns the volumes and host paths that the service writes to. Only a host path starts with a slash.
fn written_sources(service: &Service) -> impl Iterator<Item = String> {
    let named = service.specs().flat_map(move |spec| {
        let mounts = first_replica(service, spec).into_iter().flat_map(|container| container.mounts);
        let volumes = mounts.filter(|m| m.kind == MountKind::Volume && !m.source.is_empty() && !m.read_only);
        volumes.map(|mount| mount.source).chain(spec.task.data_binds().map(str::to_owned))
    });
    named.chain(service.kept_volumes().map(|(_, name)| name.to_string()))
}

/// Returns true if a command has data of the service to itself, and so keeps the service from starting.
pub fn has_data_of(state: &Snapshot, service: &Service) -> bool {
    let written = written_sources(service).collect::<BTreeSet<_>>();
    let jobs = state.services().filter(|job| job.progress.one_off.as_ref().is_some_and(|job| !job.task.shares_volumes));
    let has_ended = |job: &Service| state.tasks_of_service(&job.id).any(|task| task.status.state.is_terminal());
    jobs.filter(|job| !has_ended(job))
        .flat_map(|job| job.spec.task.mounts())
        .any(|mount| written.contains(&mount.source))
}

/// Describes the service's anonymous volumes that are not kept, for which the command gets new ones.
fn describe_anonymous_volumes(state: &Snapshot, source: &Service, spec: &TaskSpec) -> Vec<String> {
    let of_tasks = state.tasks_of_service(&source.id).flat_map(|task| task.anonymous_volumes());
    let paths = &of_tasks.map(|(path, _)| path).collect::<BTreeSet<_>>()
        - &source.kept_volumes().map(|(path, _)| path).collect::<BTreeSet<_>>();
    let describe = |path| {
        format!(
            "{path} has none of the service's data, because each container has its own anonymous volume there; to \
             reach that data, use `swarmlite service exec`"
        )
    };
    paths.into_iter().filter(|path| spec.allows_anonymous_volume(path)).map(describe).collect()
}

/// Returns true if a task of the service runs, or may at any moment.
fn may_write(state: &Snapshot, service: &Service) -> bool {
    let mut live = state.tasks_of_service(&service.id).filter(|task| !task.status.state.is_terminal());
    match Inactivity::of(state, service) {
        Some(reason) => reason.may_write_at_any_moment() || live.any(|task| !task.is_held_back()),
        // A service that has just woken may have no task yet.
        None => can_sleep(&service.spec) || live.next().is_some(),
    }
}

/// Like [`may_write`], but the service's commands count too. A scheduled job counts only during a run, so that a user
/// can start one by hand.
fn has_own_task(state: &Snapshot, service: &Service) -> bool {
    let is_command = |job: &Service| job.progress.one_off.as_ref().is_some_and(|job| job.of == service.spec.name);
    let runs = match service.spec.mode.is_job() {
        true => state.tasks_of_service(&service.id).any(|task| task.is_active() && !task.is_held_back()),
        false => may_write(state, service),
    };
    runs || state.services().any(|job| is_command(job) && may_write(state, job))
}

/// Returns true if a task of any service may write to data that this one writes to.
fn has_other_writer(state: &Snapshot, source: &Service) -> bool {
    let own = written_sources(source).collect::<BTreeSet<_>>();
    let mut writers = state.services().filter(|service| may_write(state, service));
    !own.is_empty() && writers.any(|service| written_sources(service).any(|data| own.contains(&data)))
}

/// Returns the node on which the service's first replica has the data that the task mounts.
fn data_node(state: &Snapshot, source: &Service, task: &TaskSpec) -> Option<NodeId> {
    let is_local = task.has_local_volumes()
        || source.kept_volumes().next().is_some()
        || task.mounts().iter().any(|mount| mount.kind == MountKind::Bind);
    is_local.then(|| first_replica_node(state, source)).flatten()
}

/// Returns a task that runs once, under none of the names through which the service receives connections.
fn isolated(original: &TaskSpec, mut container: ContainerSpec) -> TaskSpec {
    container.hostname.clear();
    container.labels.retain(|label, _| label == STACK_LABEL);
    container.healthcheck = Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() });
    let mut task = TaskSpec {
        runtime: container.into(),
        restart: Some(RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() }),
        // The output may be a dump or a console session, which belongs to the client alone.
        log_driver: Some(LogDriver { name: "none".into(), options: BTreeMap::new() }),
        ..original.clone()
    };
    task.networks.iter_mut().for_each(|network| network.aliases.clear());
    // The service's own task may hold the only place that the node has for such a reservation.
    task.resources.iter_mut().for_each(|resources| resources.reservations = None);
    task
}

fn job_spec(name: ServiceName, original: &ServiceSpec, task: TaskSpec) -> ServiceSpec {
    let mut labels = original.labels.clone();
    labels.retain(|label, _| label == STACK_LABEL);
    ServiceSpec {
        name,
        labels,
        task: Arc::new(task),
        mode: Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
        update: None,
        rollback: None,
        endpoint: None,
        cron: None,
        backoff: Default::default(),
        prefer_local: false,
        shutdown_delay: Some(std::time::Duration::ZERO),
        after: BTreeMap::new(),
        routes: Vec::new(),
        has_traefik_routes: false,
        route_limits: Default::default(),
    }
}

// === impl Command ===

impl Command {
    fn apply(&self, container: &mut ContainerSpec) {
        if !self.entrypoint.is_empty() {
            container.command.clone_from(&self.entrypoint);
        }
        if !self.entrypoint.is_empty() || !self.args.is_empty() {
            container.args.clone_from(&self.args);
        }
        for entry in &self.env {
            let name = entry.split('=').next().unwrap_or_default();
            container.env.retain(|own| own.split('=').next() != Some(name));
            container.secrets.iter_mut().for_each(|secret| _ = secret.variables.remove(name));
            container.env.push(entry.clone());
        }
        for (own, given) in [(&mut container.user, &self.user), (&mut container.dir, &self.dir)] {
            if !given.is_empty() {
                own.clone_from(given);
            }
        }
        (container.tty, container.open_stdin) = (self.tty, self.has_input);
    }
}
