//! Starts, follows and cancels volume operations (move, backup, restore and removal). The swarm's leader runs each
//! operation, so an operation continues even if the CLI exits.

use super::progress::Progress;
use super::{describe, path};
use crate::client::{ClientError, Query, decode};
use crate::commands::why;
use crate::context::Context;
use crate::error::{CliError, until_interrupted};
use crate::format::duration::{human, lowercase_first};
use crate::{opts, terminal};
use clap::Args;
use docker_api::{Service, SwarmVolume, Task, VolumeCopy, VolumeNode, VolumeOperation};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

const OPERATIONS_PATH: &str = "/swarmlite/volume-operations";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a request is repeated while the daemon is unreachable or the swarm has no leader.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for the cleanup once the outcome is known.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait before showing that an operation is queued. Every operation is queued briefly, so only a longer
/// wait is reported.
const QUEUE_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// How long to wait, for all services together, until the tasks that an operation has stopped run again.
const TASK_START_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How often to ask the daemon why a task is not running yet.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(5);
/// The width to assume if the terminal does not report its size.
const DEFAULT_COLUMNS: usize = 80;

/// The flags of commands that wait for an operation.
#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct WaitFlags {
    /// Print the operation's ID and exit, instead of waiting for the result
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(super) quiet: bool,
}

/// An operation that the swarm has accepted.
pub(crate) struct Started {
    operation: VolumeOperation,
}

/// What a command shows of its operations.
pub(crate) struct Output {
    quiet: bool,
    /// The swarm's tasks from before the operations, if they are known.
    pub(crate) before: Option<Vec<Task>>,
    /// The warnings so far.
    warnings: BTreeSet<String>,
}

// === impl Started ===

impl Started {
    /// Starts an operation with a `POST` request.
    pub(crate) async fn post(
        ctx: &Context,
        path: &str,
        body: &impl Serialize,
        output: &mut Output,
    ) -> Result<Started, CliError> {
        output.before = running_tasks(ctx).await;
        let response = ctx.client.post(path, &[], body).await?;
        Ok(Started { operation: decode(&format!("POST {path}"), &response)? })
    }

    /// Waits for the operation, prints its outcome, and returns its last state.
    pub(crate) async fn wait(self, ctx: &Context, output: &mut Output) -> Result<VolumeOperation, CliError> {
        wait_with_tasks(ctx, self.operation, output).await
    }
}

// === impl Output ===

impl Output {
    /// Returns the output of a command that also waits until the stopped tasks run again.
    pub(crate) fn new(quiet: bool) -> Output {
        Output { quiet, before: None, warnings: BTreeSet::new() }
    }

    /// Prints the warnings that have not been printed yet.
    pub(crate) fn warn(&mut self, ctx: &Context, warnings: &[String]) {
        let new = warnings.iter().filter(|warning| self.warnings.insert((*warning).clone()));
        new.for_each(|warning| ctx.note(format_args!("Warning: {warning}")));
    }
}

impl From<VolumeOperation> for Started {
    fn from(operation: VolumeOperation) -> Started {
        Started { operation }
    }
}

/// Starts an operation on a volume with a `POST` request, and waits for it as the flags specify.
pub(crate) async fn start(ctx: &Context, path: &str, body: &impl Serialize, flags: WaitFlags) -> Result<(), CliError> {
    if flags.detach {
        let response = ctx.client.post(path, &[], body).await?;
        return wait(ctx, decode(&format!("POST {path}"), &response)?, flags).await.map(drop);
    }
    let output = &mut Output::new(flags.quiet);
    Started::post(ctx, path, body, output).await?.wait(ctx, output).await.map(drop)
}

/// Returns the tasks that should run. If the daemon cannot answer, the request that follows has the more useful error.
pub(crate) async fn running_tasks(ctx: &Context) -> Option<Vec<Task>> {
    ctx.client.get("/tasks", &opts::filters_query(&[("desired-state".to_owned(), "running".to_owned())])).await.ok()
}

/// Waits for an operation that another command has started, whatever its outcome.
pub(crate) async fn wait_for_other(ctx: &Context, mut other: VolumeOperation) -> Result<(), CliError> {
    ctx.line(format_args!("Waiting for the {} that is in progress", describe::operation_name(&other)))?;
    until_interrupted(follow(ctx, &mut other, None)).await
}

/// Like [`start`], for an operation that has no volumes and no parameters.
pub(super) async fn start_without_volumes(ctx: &Context, path: &str, flags: WaitFlags) -> Result<(), CliError> {
    let response = ctx.client.post(path, &[], &serde_json::json!({})).await?;
    wait(ctx, decode(&format!("POST {path}"), &response)?, flags).await.map(drop)
}

/// Waits for an operation that stops no tasks, prints its outcome, and returns its last state.
pub(super) async fn wait(
    ctx: &Context,
    started: VolumeOperation,
    flags: WaitFlags,
) -> Result<VolumeOperation, CliError> {
    let output = &mut Output::new(flags.quiet);
    if flags.detach {
        output.warn(ctx, &started.warnings);
        return ctx.line(&started.id).map(|()| started);
    }
    wait_with_tasks(ctx, started, output).await
}

/// Waits for an operation and prints its outcome. If it stopped tasks, also waits until they run again.
async fn wait_with_tasks(
    ctx: &Context,
    operation: VolumeOperation,
    output: &mut Output,
) -> Result<VolumeOperation, CliError> {
    let operation = wait_for_outcome(ctx, operation, output).await?;
    until_interrupted(report_success(ctx, &operation, output)).await?;
    operation.missing.iter().for_each(|gap| ctx.note(format_args!("Not backed up: {gap}")));
    let name = describe::operation_name(&operation);
    match (&operation.missing[..], operation.state_error.as_str()) {
        ([], "") => Ok(operation),
        ([], error) => Err(CliError::text(format!("the {name} lacks the swarm's state: {error}"))),
        _ => Err(CliError::text(format!("the {name} lacks some of its data"))),
    }
}

/// Shows the progress of an operation, and returns its last state if it succeeds.
pub(super) async fn wait_for_outcome(
    ctx: &Context,
    mut operation: VolumeOperation,
    output: &mut Output,
) -> Result<VolumeOperation, CliError> {
    output.warn(ctx, &operation.warnings);
    let columns = || terminal::size().map_or(DEFAULT_COLUMNS, |[_, columns]| usize::from(columns));
    let mut progress = (!output.quiet).then(|| Progress::new(ctx.is_terminal().then(columns)));
    let followed = until_interrupted(follow(ctx, &mut operation, progress.as_mut())).await;
    ctx.out(&progress.as_mut().map(Progress::erase_bar).unwrap_or_default())?;
    output.warn(ctx, &operation.warnings);
    let name = describe::operation_name(&operation);
    match operation.outcome.as_str() {
        "" => {
            let id = operation.volumes.first().map_or(&operation.id, |volume| &volume.name);
            // After a failed request, the state of the operation is unknown.
            let verb = if matches!(followed, Err(CliError::Client(_))) {
                "has an unknown status because a request to the daemon failed. It may still be running"
            } else {
                "continues"
            };
            ctx.note(format_args!(
                "The {name} {verb} in the background. To cancel it, run `swarmlite volume cancel {id}`."
            ));
            followed
        }
        "succeeded" => followed,
        "canceled" => Err(CliError::text(format!("the {name} was canceled"))),
        _ => {
            let failure = CliError::text(format!("the {name} failed: {}", operation.error));
            if operation.return_id.is_empty() || followed.is_err() {
                return Err(failure);
            }
            ctx.note(failure);
            let back = get_with_retries(ctx, &format!("{OPERATIONS_PATH}/{}", operation.return_id), &[]).await?;
            Box::pin(wait_with_tasks(ctx, back, output)).await.and(Err(CliError::Silent(1)))
        }
    }?;
    Ok(operation)
}

/// Cancels an unfinished operation. `name` is the operation's ID or the name of one of its volumes.
pub(super) async fn cancel(ctx: &Context, name: &str) -> Result<(), CliError> {
    let operations: Vec<VolumeOperation> = ctx.client.get(OPERATIONS_PATH, &[]).await?;
    let matches = |operation: &&VolumeOperation| {
        operation.id == name || operation.volumes.iter().any(|volume| volume.name == name)
    };
    let Some(found) = operations.iter().filter(matches).find(|operation| operation.outcome.is_empty()) else {
        return Err(CliError::text(format!(
            "nothing to cancel: no operation is in progress for {name}; `swarmlite volume ls` shows the operations"
        )));
    };
    let path = format!("{OPERATIONS_PATH}/{}/cancel", found.id);
    let response = ctx.client.post(&path, &[], &serde_json::json!({})).await?;
    let mut operation: VolumeOperation = decode(&format!("POST {path}"), &response)?;
    let name = describe::operation_name(&operation);
    if operation.outcome == "succeeded" {
        ctx.line(format_args!(
            "The {name} has already switched to the new node. It no longer goes back if a task fails."
        ))?;
    } else {
        ctx.line(format_args!("Canceled the {name}."))?;
    }
    // A restore that is canceled while it replaces data counts as failed, and its error says what to do next.
    if !operation.error.is_empty() {
        ctx.line(format_args!("Warning: {}", operation.error))?;
    }
    follow(ctx, &mut operation, None).await
}

/// Polls the daemon and updates `operation` until it has finished. Once the outcome is known, waits at most
/// [`CLEANUP_TIMEOUT`] for the cleanup.
async fn follow(
    ctx: &Context,
    operation: &mut VolumeOperation,
    mut progress: Option<&mut Progress>,
) -> Result<(), CliError> {
    let (started, mut decided_at) = (Instant::now(), None);
    loop {
        let is_shown = (operation.phase != "queued" || started.elapsed() >= QUEUE_NOTICE_DELAY)
            && (operation.stack.is_empty() || operation.outcome.is_empty());
        if let Some(progress) = progress.as_mut().filter(|_| is_shown) {
            ctx.out(&progress.update(operation))?;
        }
        // The cleanup after a stack's operation has nothing that a user would wait for.
        if operation.phase == "finished" || !operation.stack.is_empty() && !operation.outcome.is_empty() {
            return Ok(());
        }
        if !operation.outcome.is_empty() && decided_at.get_or_insert_with(Instant::now).elapsed() > CLEANUP_TIMEOUT {
            let name = describe::operation_name(operation);
            let data = if operation.target.is_some() { "temporary volumes" } else { "the repository" };
            ctx.note(format_args!("Cleanup of {data} after the {name} continues in the background."));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        *operation = get_with_retries(ctx, &format!("{OPERATIONS_PATH}/{}", operation.id), &[]).await?;
    }
}

/// Sends a `GET` request, and repeats it during a leader election or a restart of the daemon.
pub(crate) async fn get_with_retries<T: DeserializeOwned>(
    ctx: &Context,
    path: &str,
    query: Query<'_>,
) -> Result<T, ClientError> {
    let started = Instant::now();
    loop {
        match ctx.client.get(path, query).await {
            Err(
                ClientError::NoDaemon(_)
                | ClientError::Ssh(_)
                | ClientError::Timeout { .. }
                | ClientError::Connection { .. }
                | ClientError::Daemon { status: 500.., .. },
            ) if started.elapsed() < OUTAGE_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

async fn report_success(ctx: &Context, operation: &VolumeOperation, output: &Output) -> Result<(), CliError> {
    let mut volumes: Vec<SwarmVolume> = Vec::new();
    for volume in operation.volumes.iter().filter(|own| own.host_path.is_empty() && node_of_tasks(operation).is_some())
    {
        volumes.push(get_with_retries(ctx, &path(&volume.name), &[]).await?);
    }
    describe::success(operation, &volumes, ctx.now()).iter().try_for_each(|line| ctx.line(line))?;
    if let Some(command) = volumes.iter().find_map(|volume| undo_command(operation, volume)) {
        ctx.line(format_args!("To undo the restore, run `{command}`."))?;
    }
    if let Some(failure) = operation.last_failure.as_ref().filter(|_| operation.phase == "finished") {
        let context = if operation.kind == "backup" { "old backups were not deleted: " } else { "" };
        ctx.note(format_args!("Warning: {context}{}", failure.error));
    }
    let Some(node) = node_of_tasks(operation) else { return Ok(()) };
    let copies = volumes.iter().flat_map(|volume| &volume.copies).filter(|copy| copy.node.id == node.id);
    let names: BTreeSet<&String> = copies.flat_map(|copy| &copy.services).collect();
    wait_for_services(ctx, names.into_iter(), operation, output).await
}

/// Waits until the services that the operation has stopped run again.
pub(super) async fn wait_for_services(
    ctx: &Context,
    names: impl Iterator<Item = &String>,
    operation: &VolumeOperation,
    output: &Output,
) -> Result<(), CliError> {
    let deadline = Instant::now() + TASK_START_TIMEOUT;
    for name in names {
        let waiting = wait_for_service(ctx, name, operation, output.before.as_deref(), output.quiet);
        tokio::time::timeout_at(deadline, waiting).await.map_err(|_| {
            CliError::text(format!(
                "the {} succeeded, but service {name} is not running after {}; run `swarmlite service why {name}`",
                describe::operation_name(operation),
                lowercase_first(&human(TASK_START_TIMEOUT))
            ))
        })??;
    }
    Ok(())
}

/// Returns the command that makes the data from before a restore current again, if a node that is up has that data.
fn undo_command(operation: &VolumeOperation, volume: &SwarmVolume) -> Option<String> {
    let source = operation.source.as_ref().filter(|_| operation.kind == "restore" && operation.method.is_empty())?;
    let is_in_place = operation.target.as_ref().is_some_and(|target| target.id == source.id);
    // The suffix of a replaced copy is the start of the operation's ID.
    let is_replaced = |name: &str| name.rsplit_once('.').is_some_and(|(_, suffix)| operation.id.starts_with(suffix));
    let is_previous = |copy: &&VolumeCopy| {
        copy.node.id == source.id && if is_in_place { copy.replaced && is_replaced(&copy.name) } else { !copy.replaced }
    };
    let copy = volume
        .stale_copies
        .iter()
        .chain(&volume.originals)
        .find(is_previous)
        .filter(|copy| copy.node.state == "ready")?;
    // A node chooses its own host name, which a shell could interpret.
    let is_plain = source.hostname.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let node = if is_plain { &source.hostname } else { &source.id };
    Some(format!("swarmlite volume revert --node {node} --copy {} {}", copy.name, volume.name))
}

/// Returns the node on which the tasks start after the operation, or `None` if the operation stops no tasks.
fn node_of_tasks(operation: &VolumeOperation) -> Option<&VolumeNode> {
    operation.target.as_ref().or(operation.source.as_ref().filter(|_| operation.method == "stop"))
}

/// Waits until a service runs again after `operation`. Returns immediately for a job, and for a service that was
/// removed, has no replicas or was not running before.
async fn wait_for_service(
    ctx: &Context,
    name: &str,
    operation: &VolumeOperation,
    before: Option<&[Task]>,
    quiet: bool,
) -> Result<(), CliError> {
    let (mut explained_at, mut reason) = (Instant::now(), None);
    loop {
        let by_name = opts::filters_query(&[("name".to_owned(), name.to_owned())]);
        let services: Vec<Service> = get_with_retries(ctx, "/services", &by_name).await?;
        let Some(service) = services.iter().find(|service| service.spec.name == name) else { return Ok(()) };
        let replicas = service.spec.mode.replicated.as_ref().and_then(|mode| mode.replicas).unwrap_or(0);
        if replicas == 0 {
            return Ok(());
        }
        let slots = before.map(|tasks| running_slots(tasks, &service.id, operation));
        if slots.as_ref().is_some_and(Vec::is_empty) {
            return ctx.line(format_args!(
                "Service {name} was not running before. To see whether it starts, run `swarmlite service why {name}`."
            ));
        }
        let of_service = opts::filters_query(&[("service".to_owned(), service.id.clone())]);
        let tasks: Vec<Task> = get_with_retries(ctx, "/tasks", &of_service).await?;
        if has_resumed(&tasks, replicas, slots.as_deref()) {
            return ctx.line(format_args!("Service {name} is running."));
        }
        if explained_at.elapsed() >= EXPLAIN_INTERVAL {
            let latest = why::request_summary(&ctx.client, &service.id).await;
            if let Some(latest) = latest.filter(|latest| !quiet && reason.as_ref() != Some(latest)) {
                ctx.line(format_args!("Waiting for service {name}: {latest}"))?;
                reason = Some(latest);
            }
            explained_at = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the service's slots that have a running task on one of the operation's nodes.
fn running_slots(tasks: &[Task], service_id: &str, operation: &VolumeOperation) -> Vec<u64> {
    let is_on_node = |task: &Task| {
        !operation.stack.is_empty()
            || operation.source.iter().chain(&operation.target).any(|node| node.id == task.node_id)
    };
    let running = tasks.iter().filter(|task| task.service_id == service_id && is_running(task) && is_on_node(task));
    running.map(|task| task.slot).collect()
}

/// Returns true if all replicas are running, or at least those in `slots`. The second condition prevents the command
/// from waiting for an unrelated replica that keeps failing.
fn has_resumed(tasks: &[Task], replicas: u64, slots: Option<&[u64]>) -> bool {
    let running = || tasks.iter().filter(|task| is_running(task));
    running().count() as u64 >= replicas
        || slots.is_some_and(|slots| slots.iter().all(|slot| running().any(|task| task.slot == *slot)))
}

fn is_running(task: &Task) -> bool {
    task.desired_state == "running" && task.status.state == "running"
}
