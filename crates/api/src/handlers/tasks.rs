//! `/tasks`: list and inspect.

use crate::state::compute::{LONG_LIST_THRESHOLD, run_bounded};
use crate::transport::reply::{Reply, json_bytes};
use crate::transport::request::Request;
use crate::{Api, state::json_cache};
use control::data_versions::awaits_new_data;
use control::is_up_to_date;
use convert::lookup;
use docker_api::{Failure, Filters};
use http::StatusCode;
use model::{NodeId, ServiceId, Task, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

const FILTERS: [&str; 9] =
    ["name", "id", "label", "service", "node", "desired-state", "_up-to-date", "runtime", "is-task"];

/// The maximum number of long lists serialized concurrently. Further requests wait.
pub(crate) const MAX_CONCURRENT_LONG_LISTS: usize = 2;

/// The task filters, with service and node names resolved to IDs.
struct TaskFilter {
    filters: Filters,
    services: BTreeSet<ServiceId>,
    nodes: BTreeSet<NodeId>,
}

/// `GET /tasks`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let filters = request.query.filters()?;
    filters.allow_only(&FILTERS)?;
    let bad_state = filters.values("desired-state").find(|s| TaskState::parse(&s.to_ascii_lowercase()).is_none());
    if let Some(state) = bad_state {
        return Err(Failure::bad_request(format_args!("invalid desired-state filter: '{state}'")));
    }
    let snapshot = api.read(request).await?;
    let services = filters.values("service").map(|s| lookup::service(&snapshot, s).map(|s| s.id.clone()));
    let services = services.collect::<Result<BTreeSet<_>, _>>()?;
    let nodes = filters.values("node").map(|n| lookup::node(&snapshot, n).map(|n| n.id.clone()));
    let nodes = nodes.collect::<Result<BTreeSet<_>, _>>()?;
    let task_filter = TaskFilter { filters, services, nodes };
    let is_long = candidates(&snapshot, &task_filter).nth(LONG_LIST_THRESHOLD).is_some();
    let (api, permits) = (api.clone(), Arc::clone(&api.shared.long_lists));
    let list = move || {
        let mut desired_states = convert::DesiredStates::new(&snapshot);
        let all = candidates(&snapshot, &task_filter).map(|t| (t, desired_states.of(t)));
        let found = all.filter(|(t, desired)| task_filter.matches(&snapshot, t, *desired));
        let rendered = found.map(|(t, desired)| api.shared.json_cache.task(&snapshot, t, desired));
        json_bytes(StatusCode::OK, json_cache::list(rendered))
    };
    if is_long { run_bounded(permits, list).await } else { Ok(list()) }
}

/// Returns the tasks to filter, using an index where possible.
fn candidates<'a>(snapshot: &'a Snapshot, task_filter: &'a TaskFilter) -> Box<dyn Iterator<Item = &'a Arc<Task>> + 'a> {
    if !task_filter.services.is_empty() {
        return Box::new(task_filter.services.iter().flat_map(|s| snapshot.tasks_of_service(s)));
    }
    if !task_filter.nodes.is_empty() {
        return Box::new(task_filter.nodes.iter().flat_map(|n| snapshot.tasks_on_node(n)));
    }
    Box::new(snapshot.tasks())
}

/// `GET /tasks/{id}`
pub(crate) async fn inspect(api: &Api, request: &Request, id: &str) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let found = lookup::task(&snapshot, id)?;
    let desired = convert::DesiredStates::new(&snapshot).of(found);
    Ok(json_bytes(StatusCode::OK, api.shared.json_cache.task(&snapshot, found, desired)))
}

// === impl TaskFilter ===

impl TaskFilter {
    fn matches(&self, snapshot: &Snapshot, t: &Task, desired: TaskState) -> bool {
        let f = &self.filters;
        // Docker deletes the task of a removed slot once it has ended, and clients wait for that.
        !(t.parked.is_some() && t.status.state.is_terminal())
            && (self.services.is_empty() || self.services.contains(&t.service_id))
            && (self.nodes.is_empty() || t.node_id.as_ref().is_some_and(|n| self.nodes.contains(n)))
            && f.any("id", |id| t.id.as_str().starts_with(id))
            && f.any("name", |name| t.name().starts_with(name))
            && f.any("desired-state", |s| s.eq_ignore_ascii_case(desired.as_str()))
            && convert::matches_runtime(f, &t.spec)
            && f.any("_up-to-date", |yes| is_on(yes) == is_current(snapshot, t))
            && (!f.has("label") || labels(snapshot, t).is_some_and(|labels| f.labels("label", labels)))
    }
}

/// Returns true if a client that waits for the task's service should count the task.
fn is_current(snapshot: &Snapshot, task: &Task) -> bool {
    let Some(service) = snapshot.service(&task.service_id) else { return false };
    match task.job_iteration {
        // New data of a secret or config changes the spec of a job, but starts no new run.
        Some(run) => {
            service.progress.job.map_or(0, |job| job.iteration) == run || is_up_to_date(snapshot, service, task)
        }
        // Until the leader has reacted to new data, the service would look as if it had already converged.
        None => is_up_to_date(snapshot, service, task) && !awaits_new_data(snapshot, service),
    }
}

/// Returns the labels that the `label` filter matches. As in Docker, these are the service's labels. If the service was
/// removed, the container's labels are used instead: they still name the stack, so `stack rm` can wait for its last
/// task.
fn labels<'a>(snapshot: &'a Snapshot, task: &'a Task) -> Option<&'a BTreeMap<String, String>> {
    match snapshot.service(&task.service_id) {
        Some(service) => Some(&service.spec.labels),
        None => task.spec.container().map(|container| &container.labels),
    }
}

fn is_on(text: &str) -> bool {
    matches!(text, "1" | "t" | "T" | "true" | "TRUE" | "True")
}
