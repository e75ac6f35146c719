//! `/services`: list, inspect, create, remove.

use crate::transport::reply::{Reply, empty, json, json_bytes, json_with};
use crate::transport::request::{ApiVersion, Request};
use crate::{Api, handlers::digests, handlers::versions, state::json_cache};
use control::change;
use control::http_routes::route_warnings::RouteWarnings;
use convert::lookup;
use docker_api::{Failure, Filters, ServiceCreateResponse, ServiceStatus};
use features::access::Purpose;
use http::StatusCode;
use model::{Mode, RegistryAuth, Service, ServiceId, TaskState};
use seams::RandExt as _;
use store::Snapshot;

/// The first API version that supports `GET /services?status=`.
const STATUS_SINCE: ApiVersion = ApiVersion(1, 41);

/// The first API version with a service's networks in its task template. Older clients expect them in the service spec.
const TASK_NETWORKS_SINCE: ApiVersion = ApiVersion(1, 25);

/// `GET /services`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let filters = request.query.filters()?;
    filters.allow_only(&["name", "id", "label", "mode", "runtime"])?;
    let snapshot = api.read(request).await?;
    // Ignore the `status` parameter in API versions that predate it.
    let knows_status = request.path.version.is_none_or(|v| v >= STATUS_SINCE);
    let status = knows_status && request.query.parsed_bool("status")?.unwrap_or(false);
    if filters.is_empty() && !status {
        return Ok(json_bytes(StatusCode::OK, api.shared.json_cache.all_services(&snapshot)));
    }
    let found = snapshot.services().filter(|s| matches(s, &filters));
    let rendered = found.map(|s| {
        let plain = api.shared.json_cache.service(&snapshot, s);
        if status { json_cache::with_field(&plain, "ServiceStatus", &task_counts(&snapshot, s)) } else { plain }
    });
    Ok(json_bytes(StatusCode::OK, json_cache::list(rendered)))
}

fn matches(s: &Service, filters: &Filters) -> bool {
    filters.any("name", |n| s.spec.name.as_str().starts_with(n))
        && filters.any("id", |id| s.id.as_str().starts_with(id))
        && filters.labels("label", &s.spec.labels)
        && filters.any("mode", |m| m == s.spec.mode.as_str())
        && convert::matches_runtime(filters, &s.spec.task)
}

/// Counts a service's tasks as SwarmKit does (manager/controlapi, `ListServiceStatuses`), except that tasks on a node
/// that is down, or has not connected since a restore, do not count as running.
fn task_counts(snapshot: &Snapshot, s: &Service) -> ServiceStatus {
    let iteration = s.progress.job.map(|job| job.iteration);
    let mut count = ServiceStatus::default();
    match s.spec.mode {
        Mode::Replicated { replicas } => count.desired_tasks = replicas,
        // Report the concurrency limit even if fewer tasks remain.
        Mode::ReplicatedJob { max_concurrent, .. } => count.desired_tasks = max_concurrent,
        Mode::Global | Mode::GlobalJob => {}
    }
    // For a job, count only the current iteration.
    for task in snapshot.tasks_of_service(&s.id).filter(|t| !s.spec.mode.is_job() || t.job_iteration == iteration) {
        let state = task.status.state;
        if control::eligibility::counts_as_running(snapshot, task) {
            count.running_tasks += 1;
        }
        if s.spec.mode.is_job() && state == TaskState::Complete {
            count.completed_tasks += 1;
        }
        let is_desired = match task.desired {
            TaskState::Running => true,
            TaskState::Complete => state != TaskState::Complete,
            _ => false,
        };
        if s.spec.mode.is_global() && is_desired {
            count.desired_tasks += 1;
        }
    }
    count
}

/// `GET /services/{id}`
pub(crate) async fn inspect(api: &Api, request: &Request, id: &str) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let found = lookup::service(&snapshot, id)?;
    let inserts_defaults = request.query.parsed_bool("insertDefaults")?.unwrap_or(false);
    let knows_networks = request.path.version.is_none_or(|v| v >= TASK_NETWORKS_SINCE);
    if !inserts_defaults && knows_networks {
        return Ok(json_bytes(StatusCode::OK, api.shared.json_cache.service(&snapshot, found)));
    }
    let mut service = convert::service(found);
    if inserts_defaults {
        convert::insert_defaults(&mut service.spec);
    }
    if !knows_networks {
        // Move the networks to the field that an old client knows, because the client sends this spec back when it
        // updates the service.
        service.spec.networks = std::mem::take(&mut service.spec.task_template.networks);
    }
    Ok(json(&service))
}

/// Adds the warnings about a service's routes, published ports, volumes and network options, so that the user sees them
/// immediately.
pub(crate) async fn add_warnings(api: &Api, state: Snapshot, id: &ServiceId, warnings: &mut Option<Vec<String>>) {
    let mut found = warnings_about(&state, &RouteWarnings::new(&state), id);
    // A warning can name another stack. Most changes have none, so the view is built only now.
    if !found.is_empty() && api.grant().is_some() {
        let view = api.view(state, Purpose::Diagnosis).await;
        found = view.map(|view| warnings_about(&view, &RouteWarnings::new(&view), id)).unwrap_or_default();
    }
    if !found.is_empty() {
        warnings.get_or_insert_default().extend(found);
    }
}

/// Returns the warnings about the data that the update of a service leaves behind.
pub(crate) fn data_warnings(before: &Snapshot, after: &Snapshot, service: &Service) -> Vec<String> {
    let of_binds = control::anonymous_volumes::bind_warnings(before, service);
    control::anonymous_volumes::warning(after, service).into_iter().chain(of_binds).collect()
}

pub(crate) fn warnings_about(state: &Snapshot, routes: &RouteWarnings<'_>, id: &ServiceId) -> Vec<String> {
    let mut found = routes.of(id);
    let foreign_ports = control::foreign_ports::ForeignPorts::new(state);
    found.extend(state.service(id).into_iter().flat_map(|s| foreign_ports.warnings(s)));
    let stopped = state.service(id).filter(|service| service.is_stopped()).map(|service| &service.spec.name);
    found.extend(stopped.map(|name| {
        format!("service {name} is stopped, so this version runs only after `swarmlite stack start` or `service start`")
    }));
    found.extend(state.service(id).and_then(|s| change::service::port_warning(s, s.previous_spec.as_ref())));
    let newlines = |s: &model::Service| change::secret_env::newline_warnings(state, &s.spec, s.previous_spec.as_ref());
    found.extend(state.service(id).into_iter().flat_map(|s| newlines(s)));
    found.extend(state.service(id).into_iter().flat_map(|s| control::volumes::service_warnings(state, s)));
    found
        .extend(state.service(id).into_iter().flat_map(|s| convert::ignored_attachment_options(&s.spec.task.networks)));
    found
}

/// `POST /services/create`
pub(crate) async fn create(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let mut sent: docker_api::ServiceSpec = request.json().await?;
    versions::adjust_for_version(request.path.version, &mut sent);
    api.name_requested_object(&sent.name, &sent.labels);
    api.resolve_predefined_networks(&mut sent).await;
    let auth = registry_auth(&request)?;
    let mut warnings = digests::pin(api, &request, &mut sent).await;
    let store = api.store()?;
    let local_state = store.local();
    let rand = &*api.deps().env.rand;
    let unnamed = sent.name.is_empty();
    if unnamed {
        sent.name = change::service::free_name(&local_state, rand).to_string();
    }
    let id: ServiceId = rand.id25().parse().expect("id25 returns a valid ID");
    let created = api
        .change_service(Some(local_state).filter(has_no_pushed_images), |state, now| {
            // Another request may have taken the generated name in the meantime.
            if unnamed && lookup::service_exact(state, &sent.name).is_some() {
                sent.name = change::service::free_name(state, rand).to_string();
            }
            let spec = convert::service_spec(state, sent.clone(), auth.clone())?;
            change::displacement::check(state, &spec)?;
            Ok(change::service::create(state, id.clone(), spec, now)?)
        })
        .await;
    let created = created.map(|found| found.into_iter().for_each(|line| warnings.get_or_insert_default().push(line)));
    api.explain_local_network(&sent, created).await?;
    add_warnings(api, store.local(), &id, &mut warnings).await;
    Ok(json_with(StatusCode::CREATED, &ServiceCreateResponse { id: id.to_string(), warnings }))
}

/// `DELETE /services/{id}`
pub(crate) async fn remove(api: &Api, target: &str) -> Result<Reply, Failure> {
    api.change_from(local_state_with(api, target)?, |state, now| {
        Ok(change::service::remove(&lookup::service(state, target)?.id, now))
    })
    .await?;
    Ok(empty())
}

/// Returns this manager's copy of the state, so that the first attempt at a change needs no read from the leader.
/// Returns `None` if no service in the copy has exactly `target` as its ID or name. Also returns `None` if the swarm
/// stores pushed images (see `has_no_pushed_images`).
pub(crate) fn local_state_with(api: &Api, target: &str) -> Result<Option<Snapshot>, Failure> {
    let local_state = api.store()?.local();
    Ok(lookup::service_exact(&local_state, target).is_some().then_some(local_state).filter(has_no_pushed_images))
}

/// Returns `true` if the swarm stores no images from `swarmlite image push`. Once it stores such an image, services
/// must be validated against the leader's latest state. A stale state could resolve an image name to an older push, or
/// miss the push and treat the name as a registry image.
fn has_no_pushed_images(state: &Snapshot) -> bool {
    state.images().len() == 0
}

/// Reads the registry credentials from the `X-Registry-Auth` header, a base64-encoded JSON object. Returns `None` if
/// the header is missing or all values in the object are empty.
pub(crate) fn registry_auth(request: &Request) -> Result<Option<RegistryAuth>, Failure> {
    convert::registry_auth::parse(request.header("x-registry-auth"))
}
