//! Handles managers' requests about this node's volumes: measuring, moving, backing up, restoring and removing them.
//!
//! Requests and their errors are never logged here, because they may contain credentials or a command's output.

mod command;
mod fences;
mod sizes;
mod start_check;
mod transfer;

use crate::requests::{RequestContext, RequestLimiter};
use crate::{collector, marks, names};
use engine::staging::{self, StagingOutcome};
use engine::{Engine, RepositoryAccess, VolumeSize, VolumeUser, VolumeWork};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use model::{
    Consistency, CopyPass, Protection, RegistryAuth, RemovalFacts, STACK_LABEL, TaskState, TransferProgress,
    VolumeCall, VolumeFailure, VolumeName, VolumeRequest, VolumeResponse, VolumeUsage, persisted,
};
use seams::Tasks;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of concurrent volume calls. They do not count against the limit for exec calls.
const MAX_CALLS: usize = 64;
/// Calls beyond `MAX_CALLS` get an error response. This is the maximum number of such responses in flight.
const MAX_REJECTIONS: usize = 16;
/// Maximum number of concurrent queries (calls that are not part of a volume operation). The limit keeps queries from
/// delaying operations.
const MAX_QUERIES: usize = 32;
/// Maximum number of volumes that one request waits for at a time.
const MAX_CONCURRENT_INSPECTIONS: usize = 32;
/// How long a request waits for sizes if it accepts a partial result. A manager waits one second longer.
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for pulling all images of a request.
const PULL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The directory in which restic, the backup tool, caches repository metadata. It is next to the agent's state file.
const CACHE_DIR: &str = "restic-cache";

/// The state that all volume calls share. It outlives individual manager sessions.
pub(crate) struct VolumeCalls {
    pub(crate) limiter: RequestLimiter,
    queries: Semaphore,
    fences: fences::Fences,
    sizes: Arc<sizes::Sizes>,
}

// === impl VolumeCalls ===

impl VolumeCalls {
    /// Returns the initial state. Measurements of volumes run in `tasks`.
    pub(crate) fn new(tasks: Tasks) -> VolumeCalls {
        VolumeCalls {
            limiter: RequestLimiter::new(MAX_CALLS, MAX_REJECTIONS),
            queries: Semaphore::new(MAX_QUERIES),
            fences: fences::Fences::default(),
            sizes: Arc::new(sizes::Sizes::new(tasks)),
        }
    }
}

/// Returns the error for a call that exceeds a concurrency limit.
pub(crate) fn too_many_calls() -> VolumeFailure {
    VolumeFailure::transient("the node is handling too many volume requests at the moment")
}

/// Runs an encoded [`VolumeCall`], and passes its progress to `report` every second. Dropping the future cancels it.
pub(crate) async fn serve(
    node: &RequestContext,
    encoded: &[u8],
    report: impl Fn(TransferProgress),
) -> Result<VolumeResponse, VolumeFailure> {
    let VolumeCall { fence, request } = persisted::decode(encoded)
        .map_err(|_| VolumeFailure::permanent("the node does not support this volume request; upgrade the node"))?;
    let volumes = named_volumes(&request);
    // Only the requests that read or replace data through the host can name a host path.
    let takes_paths = matches!(request, VolumeRequest::Inspect { .. } | VolumeRequest::SavePoint { .. });
    volumes
        .iter()
        .filter(|name| !takes_paths || name.host_path().is_none())
        .try_for_each(|name| engine::check_volume_name(name))?;
    let (volume, done_bytes) = (volumes.first().copied().cloned(), Arc::new(AtomicU64::new(0)));
    let calls = &node.context.volume_calls;
    let is_fenced = fence.is_some();
    let run = async {
        // A request with a fence (a fencing token) cancels the previous request of the same volume operation. A
        // progress query must not cancel anything, so its fence is ignored.
        let Some(fence) = fence.filter(|_| !matches!(request, VolumeRequest::Progress { .. })) else {
            let _permit = calls.queries.try_acquire().map_err(|_| too_many_calls())?;
            return execute(node, request, &VolumeWork::new(Arc::clone(&done_bytes), ())).await;
        };
        let run = |work| async move { execute(node, request, &work).await };
        calls.fences.run(fence, volume.clone(), Arc::clone(&done_bytes), run).await
    };
    let mut run = Box::pin(run);
    loop {
        if is_fenced {
            node.context.keepers.extend_leases();
        }
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut run).await {
            Ok(result) => return result,
            Err(_) => {
                report(TransferProgress { volume: volume.clone(), done_bytes: done_bytes.load(Ordering::Relaxed) });
            }
        }
    }
}

/// Returns the volumes that a request names. Progress reports refer to the first one.
fn named_volumes(request: &VolumeRequest) -> Vec<&VolumeName> {
    use VolumeRequest as R;
    match request {
        R::Progress { .. }
        | R::CheckTasks { .. }
        | R::FindPaths { .. }
        | R::HashFiles { .. }
        | R::FindData(_)
        | R::Pull { .. }
        | R::RunCommand { .. }
        | R::ProbeRepository { .. }
        | R::ListRetired
        | R::Purge { .. }
        | R::Protect(_)
        | R::ListPoints { .. }
        | R::Expire(_)
        | R::ReplaceDirectory { .. }
        | R::ListOfStack { .. } => Vec::new(),
        R::Undelete { volume, copy, .. } => vec![volume, copy],
        R::Inspect { volumes, .. } => volumes.iter().collect(),
        R::Capture { volumes, .. } => volumes.iter().collect(),
        R::SavePoint { point, .. } => point.volumes.keys().collect(),
        R::Download { downloads, .. } => {
            downloads.iter().filter(|own| own.directory.is_none()).map(|own| &own.staging.name).collect()
        }
        R::Stage { volume, staging, .. } | R::Discard { volume, staging, .. } => vec![volume, staging],
        R::Activate { volume, staging } | R::Recycle { volume, staging } => vec![volume, &staging.name],
        R::Receive { staging, .. } => vec![&staging.name],
        R::Send { volume, .. }
        | R::SendCaptured { volume, .. }
        | R::Bind { volume, .. }
        | R::Remove { volume, .. }
        | R::Mark { volume, .. }
        | R::RemoveOfStack { volume, .. } => vec![volume],
    }
}

async fn execute(
    node: &RequestContext,
    request: VolumeRequest,
    work: &VolumeWork,
) -> Result<VolumeResponse, VolumeFailure> {
    let context = &*node.context;
    let (engine, calls) = (&*context.engine, &context.volume_calls);
    let cache_dir = &context.config.state_file.with_file_name(CACHE_DIR);
    let done = |()| VolumeResponse::Done;
    match request {
        VolumeRequest::Inspect { volumes, allow_cached, allow_partial } => {
            inspect(node, volumes, allow_cached, allow_partial).await
        }
        VolumeRequest::CheckTasks { tasks } => {
            start_check::obstacles(context, &tasks).await.map(VolumeResponse::Obstacles)
        }
        VolumeRequest::HashFiles { paths } => context.engine.hash_files(paths).await.map(VolumeResponse::Files),
        VolumeRequest::FindPaths { paths } => start_check::existing(context, paths).await.map(VolumeResponse::Paths),
        VolumeRequest::FindData(query) => {
            crate::past_projects::find_data(context, &query).await.map(VolumeResponse::Data)
        }
        VolumeRequest::Progress { operation } => Ok(VolumeResponse::Progress(calls.fences.progress(&operation))),
        VolumeRequest::Pull { images } => pull(context, &images).await.map(done),
        VolumeRequest::Stage { volume, staging, labels, required_bytes, required_files } => {
            let required = VolumeSize { bytes: required_bytes, files: required_files };
            let staged = staging::stage(engine, &volume, &staging, &labels, required, work).await?;
            protect(context, &staging).await?;
            Ok(VolumeResponse::Staged(staged))
        }
        VolumeRequest::Send { volume, pass, channel } => {
            if pass == CopyPass::Final {
                check_no_writers(engine, &volume).await?;
            }
            let mut connection = transfer::Connection::open(&*context.connector, &channel).await?;
            let watchdog = connection.watchdog(work);
            let sent = watchdog.run(engine.volume_send(&volume, pass, &mut connection.stream, work)).await;
            connection.close().await;
            let bytes = sent?;
            // Check for writers again. A container that started during the transfer would keep writing to this node's
            // copy, which is about to become stale.
            if pass == CopyPass::Final {
                check_no_writers(engine, &volume).await?;
            }
            Ok(VolumeResponse::Transferred { bytes })
        }
        VolumeRequest::Capture { standby, token, volumes } => {
            let (capture, age) = engine.capture(&standby, &token, &volumes).await?;
            Ok(VolumeResponse::Captured(capture, age))
        }
        VolumeRequest::SendCaptured { standby, token, volume, channel } => {
            let mut connection = transfer::Connection::open(&*context.connector, &channel).await?;
            let watchdog = connection.watchdog(work);
            let sent =
                watchdog.run(engine.send_captured(&standby, &token, &volume, &mut connection.stream, work)).await;
            connection.close().await;
            Ok(VolumeResponse::Transferred { bytes: sent? })
        }
        VolumeRequest::Receive { staging, channel } => {
            staging::verify(engine, &staging).await?;
            let mut connection = transfer::Connection::open(&*context.connector, &channel).await?;
            let watchdog = connection.watchdog(work);
            let received = watchdog.run(engine.volume_receive(&staging.name, &mut connection.stream, work)).await;
            connection.close().await;
            Ok(VolumeResponse::Transferred { bytes: received? })
        }
        VolumeRequest::Activate { volume, staging } => {
            if engine.volume(&volume).await?.is_some_and(|state| state.is_adopted) {
                staging::verify(engine, &staging).await?;
                remove(node, &volume, RemovalFacts::default()).await?;
            }
            // Protect the volume before it receives the data.
            staging::create_target(engine, &volume, &staging).await?;
            protect(context, &volume).await?;
            let outcome = staging::activate(engine, &volume, &staging, work).await;
            calls.sizes.forget(&volume);
            outcome.map(staging_response)
        }
        VolumeRequest::Discard { volume, staging, directory_id } => {
            context.keepers.release(&staging).await;
            staging::discard(engine, &volume, &staging, directory_id.as_deref(), work).await.map(staging_response)
        }
        VolumeRequest::Bind { volume, directory } => bind(node, &volume, &directory).await.map(done),
        VolumeRequest::Remove { volume, facts } => remove(node, &volume, facts).await.map(done),
        VolumeRequest::Recycle { volume, staging } => {
            prepare_removal(node, &volume).await?;
            staging::recycle(engine, &volume, &staging, work).await.map(done)
        }
        VolumeRequest::ListRetired => collector::list(context).await.map(VolumeResponse::Retired),
        VolumeRequest::Undelete { id, volume, copy } => {
            collector::undelete(context, &id, &volume, &copy).await.map(done)
        }
        VolumeRequest::Purge { id } => engine.purge_retired(&id).await.map(done),
        VolumeRequest::Protect(Protection { volumes, compose_services, captures }) => {
            engine.keep_captures(&captures);
            context.lease.set_has_standbys(!captures.is_empty());
            context.takeovers.guard(compose_services);
            Ok(VolumeResponse::Deleted(context.keepers.protect(volumes).await))
        }
        VolumeRequest::Mark { volume, expected, next } => {
            marks::advance(context, &volume, expected, next).await.map(done)
        }
        VolumeRequest::ListOfStack { stack } => {
            let found = engine.volumes_with_label(STACK_LABEL, &stack).await?.into_iter();
            Ok(VolumeResponse::OfStack(
                found.map(|(name, state)| (name, state.unsupported.is_none())).collect::<BTreeMap<_, _>>(),
            ))
        }
        VolumeRequest::RemoveOfStack { stack, volume } => remove_of_stack(node, &stack, &volume).await.map(done),
        VolumeRequest::RunCommand { task, command } => command::run(node, &task, command).await.map(done),
        VolumeRequest::SavePoint { repository, point } => {
            for (volume, consistency) in &point.volumes {
                if *consistency == Consistency::Stopped && volume.host_path().is_none() {
                    check_no_writers(engine, volume).await?;
                }
            }
            let access = RepositoryAccess { repository: &repository, cache_dir };
            engine.save_point(access, &point, work).await.map(VolumeResponse::Saved)
        }
        VolumeRequest::ProbeRepository { repository, create } => {
            let access = RepositoryAccess { repository: &repository, cache_dir };
            engine.probe_repository(access, create).await.map(VolumeResponse::Repository)
        }
        VolumeRequest::ListPoints { repository, volumes } => {
            let access = RepositoryAccess { repository: &repository, cache_dir };
            engine.list_points(access, &volumes).await.map(VolumeResponse::Points)
        }
        VolumeRequest::Download { repository, downloads } => {
            for download in downloads.iter().filter(|download| download.directory.is_none()) {
                staging::verify(engine, &download.staging).await?;
            }
            engine.download(RepositoryAccess { repository: &repository, cache_dir }, &downloads, work).await.map(done)
        }
        VolumeRequest::Expire(expiry) => engine.expire_points(cache_dir, &expiry).await.map(done),
        VolumeRequest::ReplaceDirectory { directory, staging, step } => {
            engine.replace_directory(&directory, &staging, step, work).await
        }
    }
}

/// Protects a volume from pruning. Fails if a prune was faster.
async fn protect(context: &crate::AgentContext, volume: &VolumeName) -> Result<(), VolumeFailure> {
    context.keepers.lease(volume).await;
    let is_gone = || VolumeFailure::transient(format!("volume {volume} was deleted right after its creation"));
    context.engine.volume(volume).await?.map(drop).ok_or_else(is_gone)
}

fn staging_response(outcome: StagingOutcome) -> VolumeResponse {
    VolumeResponse::Staging { activated: outcome.activated, has_replaced_data: outcome.has_replaced_data }
}

async fn inspect(
    node: &RequestContext,
    names: Vec<VolumeName>,
    allow_cached: bool,
    allow_partial: bool,
) -> Result<VolumeResponse, VolumeFailure> {
    let (engine, sizes) = (&node.context.engine, &node.context.volume_calls.sizes);
    let free = engine.volume_free_space().await?;
    let measure = |name: VolumeName| async move {
        let Some(state) = engine.volume(&name).await? else { return Ok(None) };
        let size = sizes.get(engine, &name, allow_cached).await?;
        let (labels, unsupported, directory) = (state.labels, state.unsupported, state.directory);
        Ok::<_, VolumeFailure>(Some((
            name,
            VolumeUsage { bytes: size.bytes, files: size.files, labels, unsupported, directory },
        )))
    };
    let results = stream::iter(names).map(measure).buffer_unordered(MAX_CONCURRENT_INSPECTIONS);
    let results: Vec<_> = if allow_partial {
        let results = results.take_until(tokio::time::sleep(PARTIAL_TIMEOUT)).collect::<Vec<_>>().await;
        results.into_iter().flatten().collect()
    } else {
        results.try_collect().await?
    };
    let volumes: BTreeMap<_, _> = results.into_iter().flatten().collect();
    Ok(VolumeResponse::Usage { volumes, free_bytes: free.bytes, free_inodes: free.inodes })
}

/// Pulls every image, and returns the first error.
async fn pull(context: &crate::AgentContext, images: &[(String, Option<RegistryAuth>)]) -> Result<(), VolumeFailure> {
    let pull_all = async {
        let mut result = Ok(());
        for (image, auth) in images {
            result = result.and(crate::images::pull(context, image, auth.as_ref().map(|auth| auth.0.as_str())).await);
        }
        result.map_err(VolumeFailure::from)
    };
    let minutes = PULL_TIMEOUT.as_secs() / 60;
    let too_slow = |_| VolumeFailure::permanent(format!("pulling service images took over {minutes} minutes"));
    tokio::time::timeout(PULL_TIMEOUT, pull_all).await.map_err(too_slow)?
}

/// Fails if a running container can write to the volume.
async fn check_no_writers(engine: &dyn Engine, volume: &VolumeName) -> Result<(), VolumeFailure> {
    match engine.volume_users(volume).await?.iter().find(|user| user.can_write && user.is_running()) {
        None => Ok(()),
        Some(user) => Err(VolumeFailure::permanent(format!(
            "cannot take a consistent copy of volume {volume}: the running container {} can write to it; stop the \
             container and try again",
            user.container.name
        ))),
    }
}

/// Makes a volume bind an adopted directory, unless it has other data.
async fn bind(node: &RequestContext, volume: &VolumeName, directory: &str) -> Result<(), VolumeFailure> {
    let engine = &*node.context.engine;
    let is_plain = engine.volume(volume).await?.is_some_and(|state| state.unsupported.is_none() && !state.is_adopted);
    if is_plain && engine.volume_directory(volume).await?.is_some_and(|found| found.is_empty) {
        remove(node, volume, RemovalFacts::default()).await?;
    }
    match crate::runner::existing_data::bind(&node.context, volume, directory, &model::Mount::default()).await? {
        None => Ok(()),
        Some(obstacle) => Err(VolumeFailure::permanent(format!("cannot use volume {volume}: {obstacle}"))),
    }
}

async fn remove(node: &RequestContext, volume: &VolumeName, facts: RemovalFacts) -> Result<(), VolumeFailure> {
    prepare_removal(node, volume).await?;
    collector::delete(&node.context, volume, facts).await
}

/// Removes the leftover containers of finished tasks, because the engine cannot remove a volume that a container refers
/// to. If any other container uses the volume, nothing is removed.
async fn prepare_removal(node: &RequestContext, volume: &VolumeName) -> Result<(), VolumeFailure> {
    let engine = &node.context.engine;
    let mut users = engine.volume_users(volume).await?;
    // Containers that bind the directory itself, as those of Compose do, keep it. The engine reports any others.
    if engine.volume(volume).await?.is_some_and(|state| state.is_adopted) {
        users.retain(|user| check_removable(node, volume, user).is_ok());
    }
    for user in &users {
        check_removable(node, volume, user)?;
    }
    for user in &users {
        // The task's runner deletes those of its anonymous volumes that are not kept.
        engine.remove(&user.container.id).await?;
    }
    node.context.volume_calls.sizes.forget(volume);
    node.context.keepers.release(volume).await;
    Ok(())
}

/// Removes a volume only if the stack created it and its data is on this node alone.
async fn remove_of_stack(node: &RequestContext, stack: &str, volume: &VolumeName) -> Result<(), VolumeFailure> {
    let Some(state) = node.context.engine.volume(volume).await? else { return Ok(()) };
    if state.labels.get(STACK_LABEL).is_none_or(|owner| owner != stack) || state.unsupported.is_some() {
        return Err(VolumeFailure::permanent(format!(
            "it lacks the label of stack {stack}, or has a driver or driver options; to delete it anyway, run `docker \
             volume rm` on the node"
        )));
    }
    remove(node, volume, RemovalFacts::default()).await
}

fn check_removable(node: &RequestContext, volume: &VolumeName, user: &VolumeUser) -> Result<(), VolumeFailure> {
    let name = &user.container.name;
    let Some(task) = names::task_of(name, &user.container.labels, &node.context.config.node_id) else {
        return Err(VolumeFailure::permanent(format!(
            "cannot remove volume {volume}: container {name} uses it; remove the container and try again"
        )));
    };
    if user.is_running()
        || node.worker.owner(&user.container.id, &task).is_some_and(|task| task.status.state <= TaskState::Running)
    {
        return Err(VolumeFailure::transient(format!(
            "cannot remove volume {volume}: the task of container {name} still uses it and has to stop first"
        )));
    }
    Ok(())
}
