//! Finds out whether the new image of a service has changed its data, which the earlier image may then be unable to read.
//!
//! The nodes compare the files' modification times with the end of the old task. Whatever they cannot tell counts as
//! changed.

use model::{
    DataChangeQuery, MountKind, NodeId, RestorePoint, Service, ServiceName, ServiceSpec, Task, TaskCause, TaskSpec,
    TaskState, Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// A first task that has run for less than this may be about to convert its data.
const FIRST_WRITE_TIME: Duration = Duration::from_secs(5);
/// The age up to which a result describes the present.
const RESULT_VALIDITY: Duration = Duration::from_secs(10);

/// The questions about the data of a deployment's services.
pub struct DataPlan {
    /// The questions, each with its node.
    pub calls: Vec<(NodeId, DataChangeQuery)>,
    /// The service of each call.
    services: Vec<ServiceName>,
    index: u64,
}

/// The results of a [`DataPlan`].
#[derive(Debug, Clone)]
pub struct DataRound {
    index: u64,
    ended_at: Timestamp,
    /// The services whose data is known to be unchanged.
    pub(crate) unchanged: BTreeSet<ServiceName>,
}

/// Returns true if the task's container has started, or its node may be starting it now.
pub(crate) fn may_have_started(task: &Task) -> bool {
    let has_exited = task.status.container.as_ref().is_some_and(|container| container.exit_code.is_some());
    let is_released = task.node_id.is_some() && !task.is_held_back() && !task.status.state.is_terminal();
    (task.has_started() || has_exited || is_released) && task.status.cause != Some(TaskCause::StartFailed)
}

/// Returns the named volumes and the host paths to which a task can write data.
pub(crate) fn written_sources(spec: &TaskSpec) -> BTreeSet<&str> {
    spec.written_sources().filter(|source| !source.is_empty()).collect()
}

/// Returns true if the task can write to data that existed before it. New anonymous volumes have none: only a rollback
/// attaches the old ones again.
pub(crate) fn has_data(task: &Task) -> bool {
    !written_sources(&task.spec).is_empty()
        || (task.failures == 0 || task.data().is_compose) && !task.inherited_volumes.is_empty()
}

/// Returns true if two specs have different images.
pub(crate) fn is_other_image(spec: &TaskSpec, other: &TaskSpec) -> bool {
    model::image_key(spec.image_reference()) != model::image_key(other.image_reference())
}

/// Returns the tasks with which a pulled image other than that of `good` may have started on existing data after the
/// index `since`.
pub(crate) fn possible_converters<'a>(
    state: &'a Snapshot,
    service: &'a Service,
    good: &ServiceSpec,
    since: u64,
) -> Vec<&'a Task> {
    let is_other_pulled =
        |spec: &TaskSpec| spec.container().is_some_and(|own| !own.is_image_pushed) && is_other_image(spec, &good.task);
    if service.spec.mode.is_job() || !is_other_pulled(&service.spec.task) {
        return Vec::new();
    }
    let new =
        || state.tasks_of_service(&service.id).filter(|task| task.meta.version > since && is_other_pulled(&task.spec));
    // The task history may have dropped the task that failed.
    let is_unknown = new().any(|task| task.failures > 0) && !new().any(|task| task.status.state > TaskState::Running);
    new().filter(|task| has_data(task) && (is_unknown || may_have_started(task))).map(AsRef::as_ref).collect()
}

/// Returns the services whose first old task has ended since the restore point was last written, with that time. The
/// task history may drop that task before the verdict.
pub(crate) fn new_handovers(state: &Snapshot, point: &RestorePoint) -> BTreeMap<ServiceName, Timestamp> {
    let open = point.services.iter().filter(|(name, _)| !point.handed_over_at.contains_key(*name));
    let ended = open.filter_map(|(name, good)| {
        let (service, good) = (state.service_named(name)?, good.as_ref()?);
        if !is_other_image(&service.spec.task, &good.task) {
            return None;
        }
        // A task that has ended in another way, such as with its node, may have been replaced long before that was known.
        let was_stopped = |task: &Task| task.status.state == TaskState::Shutdown && task.meta.version > point.index;
        let old = state.tasks_of_service(&service.id).filter(|task| !is_other_image(&task.spec, &good.task));
        let first = old.filter(|task| task.writes_data() && was_stopped(task)).map(|task| task.status.at).min()?;
        // With start-first, the new image has run before that.
        let new = state.tasks_of_service(&service.id).filter(|task| is_other_image(&task.spec, &good.task));
        let has_overlapped = new.filter(|task| task.meta.version > point.index).any(|task| {
            task.status.running_at.or(task.has_started().then_some(task.status.at)).is_some_and(|at| at < first)
        });
        Some((name.clone(), if has_overlapped { point.at } else { first }))
    });
    ended.collect()
}

/// Adds a task's data to the question for its node. Returns `None` if the node could not give a reliable answer.
fn add_task(task: &Task, queries: &mut BTreeMap<NodeId, DataChangeQuery>, now: Timestamp) -> Option<()> {
    let has_had_time = task.failures > 0
        || task.status.state.is_terminal()
        || task.has_started() && now.since(task.meta.created_at.max(task.status.at)) >= FIRST_WRITE_TIME;
    let node = task.node_id.as_ref().filter(|_| has_had_time)?;
    let local = task.local_mounts().filter(|mount| !mount.read_only).map(|mount| mount.name).collect::<BTreeSet<_>>();
    let kept = task.data().kept_volumes.values().filter(|name| local.contains(name)).count();
    let named = task.spec.mounts().iter().filter(|mount| mount.kind == MountKind::Volume && !mount.read_only);
    let named = named.map(|mount| &mount.source).filter(|source| !source.is_empty()).collect::<BTreeSet<_>>();
    if local.len() < named.len() + kept {
        return None;
    }
    let query = queries.entry(node.clone()).or_default();
    query.volumes.extend(local.into_iter().chain(task.inherited_volumes.values().cloned()));
    query.paths.extend(task.spec.data_binds().map(str::to_owned));
    Some(())
}

impl DataPlan {
    /// Plans the questions about the services that a rollback would keep for their data. Returns `None` if there are none.
    pub(crate) fn new(state: &Snapshot, point: &RestorePoint, now: Timestamp) -> Option<DataPlan> {
        let mut plan = DataPlan { calls: Vec::new(), services: Vec::new(), index: state.index() };
        for (name, good) in &point.services {
            let (Some(service), Some(good)) = (state.service_named(name), good) else { continue };
            let (tasks, mut queries) = (possible_converters(state, service, good, point.index), BTreeMap::new());
            if tasks.into_iter().all(|task| add_task(task, &mut queries, now).is_some()) {
                let since = point.handed_over_at.get(name).copied().unwrap_or(point.at);
                plan.services.extend(queries.keys().map(|_| name.clone()));
                plan.calls.extend(queries.into_iter().map(|(node, query)| (node, DataChangeQuery { since, ..query })));
            }
        }
        Some(plan).filter(|plan| !plan.calls.is_empty())
    }

    /// Combines the responses, which are in the order of the calls. A call that failed has none.
    pub fn finish(self, responses: &[Option<bool>], now: Timestamp) -> DataRound {
        let changed = self.services.iter().zip(responses).filter(|(_, has_changed)| **has_changed != Some(false));
        let changed = changed.map(|(name, _)| name).collect::<BTreeSet<_>>();
        let unchanged = self.services.iter().filter(|name| !changed.contains(name)).cloned().collect::<BTreeSet<_>>();
        DataRound { index: self.index, ended_at: now, unchanged }
    }
}

impl DataRound {
    /// Returns true if the result is recent, and belongs to the deployment that began at this index.
    pub(crate) fn is_current(&self, index: u64, now: Timestamp) -> bool {
        self.index > index && self.ended_at <= now && now.since(self.ended_at) < RESULT_VALIDITY
    }
}
