//! Diagnosis endpoints. `GET /swarmlite/services/{id}/why` and `GET /swarmlite/tasks/{id}/why` explain why tasks have
//! not reached their desired state, and `GET /swarmlite/services/{id}/way` traces the network path to another service.

use super::network_check::complete_trace;
use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use convert::lookup;
use diagnostics::why;
use docker_api::{DiagnosedService, Diagnosis, Failure, FailureOutput};
use features::access::Purpose;
use model::Task;
use std::sync::Arc;
use store::Snapshot;

/// `GET /swarmlite/services/{id}/why`
pub(crate) async fn service(api: &Api, request: &Request, target: &str) -> Result<Reply, Failure> {
    let snapshot = api.read_for(request, Purpose::Diagnosis).await?;
    let service = lookup::service(&snapshot, target)?.clone();
    let last_failure = last_failure(api, request, &snapshot, snapshot.tasks_of_service(&service.id));
    let (load, now) = (api.deps().swarm.load().unwrap_or_default(), api.now());
    let explain = move || {
        let mut why = why::explain_service(&snapshot, &service, now);
        let analysis = load.read(|load| {
            why.lines.extend(control::autoscale::describe_load(&snapshot, &service, load, now));
            super::canary::explain(&service, load, now, &mut why.lines)
        });
        (why, analysis)
    };
    let (why, canary_analysis) = api.compute(explain).await?;
    Ok(json(&Diagnosis { canary_analysis, last_failure, ..convert::diagnosis(why) }))
}

/// `GET /swarmlite/tasks/{id}/why`
pub(crate) async fn task(api: &Api, request: &Request, target: &str) -> Result<Reply, Failure> {
    let snapshot = api.read_for(request, Purpose::Diagnosis).await?;
    let task = lookup::task(&snapshot, target)?.clone();
    let last_failure = last_failure(api, request, &snapshot, [&task]);
    let now = api.now();
    let orphaned = Diagnosis {
        service: DiagnosedService { id: task.service_id.to_string(), name: task.service_name.to_string() },
        lines: vec!["the task's service was removed, so the task will be stopped and deleted".into()],
        ..Diagnosis::default()
    };
    let why = api.compute(move || why::explain_task(&snapshot, &task, now)).await?;
    Ok(json(&Diagnosis { last_failure, ..why.map_or(orphaned, convert::diagnosis) }))
}

/// Returns the output of the task that failed last, if the client asks for it and may read logs.
fn last_failure<'a>(
    api: &Api,
    request: &Request,
    snapshot: &Snapshot,
    tasks: impl IntoIterator<Item = &'a Arc<Task>>,
) -> Option<FailureOutput> {
    if !(api.may_read_logs() && request.query.is_on("logs")) {
        return None;
    }
    let why::FailureOutput { task, message, lines } = why::last_failure(snapshot, tasks, api.now())?;
    Some(FailureOutput { task_id: task.to_string(), message, lines })
}

/// `GET /swarmlite/services/{id}/way?to=NAME`
pub(crate) async fn network_path(api: &Api, request: &Request, target: &str) -> Result<Reply, Failure> {
    let name = request.query.get("to").to_owned();
    if name.is_empty() {
        return Err(Failure::bad_request("missing destination: specify the service to connect to, such as ?to=db"));
    }
    let snapshot = api.read_for(request, Purpose::Diagnosis).await?;
    let from = lookup::service(&snapshot, target)?.clone();
    // First resolve the destination as a container of `from` would, which also finds network aliases. Fall back to a
    // lookup by service name or ID.
    let known = why::resolve_service(&snapshot, &from, &name).cloned();
    let (to, name) = match known {
        Some(to) => (to, name),
        None => {
            if let Some(way) = why::trace_to_container(&snapshot, &from, &name) {
                return Ok(json(&convert::network_path(complete_trace(api, &snapshot, way).await)));
            }
            let to = lookup::service(&snapshot, &name)?.clone();
            let name = to.spec.name.to_string();
            (to, name)
        }
    };
    let (state, now) = (snapshot.clone(), api.now());
    let way = api.compute(move || why::trace_to_service(&state, &from, &to, &name, now)).await?;
    Ok(json(&convert::network_path(complete_trace(api, &snapshot, way).await)))
}
