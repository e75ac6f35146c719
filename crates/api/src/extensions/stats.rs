//! The usage endpoints: the current load (resource usage and HTTP traffic), its history, and Prometheus metrics for
//! each service and node.

mod current;
mod prometheus;

use crate::Api;
use crate::state::compute::run_bounded;
use crate::swarm::NotManager;
use crate::transport::reply::{Reply, full, json};
use crate::transport::request::Request;
use control::load::{HistoryRange, Load, Subject};
use convert::lookup;
use docker_api::{Failure, StatsDeployment, StatsHistory, StatsPoint};
use http::{HeaderValue, header};
use model::Timestamp;
use store::Snapshot;

/// The maximum number of deployments in a history. The newest are kept.
const MAX_DEPLOYMENTS: usize = 200;

/// `GET /swarmlite/stats`
pub(crate) async fn stats(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let selected = match request.query.get("service") {
        "" => None,
        name => Some(lookup::service(&snapshot, name)?.id.clone()),
    };
    with_load(api, move |load, now| json(&current::stats(load, &snapshot, selected.as_ref(), now))).await
}

/// `GET /swarmlite/stats/history`
pub(crate) async fn history(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let range = match request.query.get("range") {
        "" | "1h" => HistoryRange::Hour,
        "24h" => HistoryRange::Day,
        _ => return Err(Failure::bad_request("invalid time range: use 1h or 24h")),
    };
    let snapshot = api.read(request).await?;
    let subject = match ["node", "service", "route"].map(|name| request.query.get(name)) {
        ["", "", ""] => Subject::Swarm,
        [node, "", ""] => Subject::Node(lookup::node(&snapshot, node)?.id.clone()),
        ["", service, ""] => Subject::Service(lookup::service(&snapshot, service)?.id.clone()),
        ["", service, route] if !service.is_empty() => {
            Subject::Route(lookup::service(&snapshot, service)?.id.clone(), route.to_owned())
        }
        _ => {
            let message = "invalid usage history query: specify node alone, service alone, or service and route";
            return Err(Failure::bad_request(message));
        }
    };
    with_load(api, move |load, now| json(&history_of(load, &snapshot, &subject, range, now))).await
}

/// `GET /swarmlite/metrics`. It reads the local state, so that scrapes continue without a quorum.
pub(crate) async fn metrics(api: &Api) -> Result<Reply, Failure> {
    let snapshot = api.store()?.local();
    let mut reply = Reply::new(full(with_load(api, move |load, now| prometheus::render(load, &snapshot, now)).await?));
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    reply.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(reply)
}

/// Reads the load on the blocking pool, because `read` may iterate over all tasks.
async fn with_load<T: Send + 'static>(
    api: &Api,
    read: impl FnOnce(&Load, Timestamp) -> T + Send + 'static,
) -> Result<T, Failure> {
    let shared = api.deps().swarm.load().ok_or_else(|| Failure::new(503, NotManager::NotReady))?;
    let now = api.now();
    run_bounded(api.shared.long_lists.clone(), move || shared.read(|load| read(load, now))).await
}

fn history_of(
    load: &Load,
    snapshot: &Snapshot,
    subject: &Subject,
    range: HistoryRange,
    now: Timestamp,
) -> StatsHistory {
    let seconds = |at: Timestamp| at.since(Timestamp(0)).as_secs();
    let points = load.history(subject, range, now).iter().map(|point| StatsPoint {
        time: seconds(point.at),
        usage: point.gauges.usage.map(current::usage),
        reserved: current::totals(point.gauges.reserved),
        tasks: point.gauges.tasks,
        disk_used_bytes: point.gauges.disk_used_bytes,
        traffic: point.traffic.map(current::traffic),
    });
    let mut deployments = Vec::new();
    for service in snapshot.services() {
        if matches!(subject, Subject::Service(id) | Subject::Route(id, _) if *id != service.id) {
            continue;
        }
        let all = load.service(&service.id).into_iter().flat_map(|service| &service.deployments);
        deployments.extend(all.filter(|d| now.since(d.at) <= range.duration()).map(|deployment| StatsDeployment {
            time: seconds(deployment.at),
            service: service.spec.name.to_string(),
            image: deployment.image.clone(),
            rollback: deployment.is_rollback,
        }));
    }
    deployments.sort_by_key(|deployment| deployment.time);
    deployments.drain(..deployments.len().saturating_sub(MAX_DEPLOYMENTS));
    StatsHistory { step: load.history_step(range).as_secs(), points: points.collect(), deployments }
}
