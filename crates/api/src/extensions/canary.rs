//! The endpoints that report on a canary deployment and promote it. A canary deployment runs a few tasks (the canaries)
//! with a service's new spec. Promotion rolls that spec out to all tasks.

use crate::Api;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use control::canary::{self, AnalysisResult, CanaryStatus};
use control::load::Load;
use control::promotion;
use convert::lookup;
use docker_api::{CanaryReport, Failure, ReleaseStats};
use model::{RequestCounts, Service, ServiceSpec, Timestamp};

/// `GET /swarmlite/services/{id}/canary`
pub(crate) async fn report(api: &Api, request: &Request, target: &str) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let service = lookup::service(&snapshot, target)?;
    let version = service.meta.version;
    let Some((deployment, status)) = service.active_canary().zip(CanaryStatus::of(&snapshot, service)) else {
        let message = canary::rollback_reason(service).unwrap_or_default().to_owned();
        return Ok(json(&CanaryReport { state: "none".into(), message, version, ..CanaryReport::default() }));
    };
    let (load, owned, now) = (api.deps().swarm.load().unwrap_or_default(), Service::clone(service), api.now());
    let (traffic, message) =
        api.compute(move || load.read(|load| (load.canaries.of(&owned), analysis(&owned, load, now)))).await?;
    let message = message.or_else(|| Some(service.current_update()?.message.clone()));
    let (auto, replicas) = (status.policy.auto_promotion.as_ref(), service.spec.replicas().unwrap_or(0));
    Ok(json(&CanaryReport {
        state: status.phase.as_str().into(),
        message: message.unwrap_or_default(),
        version,
        traffic_percent: canary::traffic_percent(service).into(),
        running_since: deployment.running_since.map(convert::time),
        promote_after: deployment.running_since.zip(auto).map(|(since, auto)| convert::time(since.plus(auto.after))),
        min_requests: auto.map_or(0, |auto| auto.min_requests),
        canary: release(&service.spec, status.policy.count, status.running_canaries, &traffic.canary),
        stable: release(&deployment.stable, replicas, status.running_stable, &traffic.stable),
        tasks: deployment.tasks.iter().map(ToString::to_string).collect(),
    }))
}

/// `POST /swarmlite/services/{id}/promote[?version=N]`
pub(crate) async fn promote(api: &Api, request: Request, target: &str) -> Result<Reply, Failure> {
    let has_version = !request.query.get("version").is_empty();
    let version = has_version.then(|| request.query.version("service")).transpose()?;
    api.change(|state, now| {
        let service = lookup::service(state, target)?;
        if version.is_some_and(|version| !service.meta.is_current_at(version)) {
            return Err(Failure::out_of_sequence().into());
        }
        Ok(promotion::promote(state, service, now).map_err(|error| Failure::new(409, error))?)
    })
    .await?;
    Ok(empty())
}

/// Adds a line for `service why` with the canaries' results so far, or the reason why they were rolled back. Returns
/// the results.
pub(crate) fn explain(service: &Service, load: &Load, now: Timestamp, lines: &mut Vec<String>) -> Option<String> {
    if let Some(reason) = canary::rollback_reason(service) {
        lines.push(format!("the last update was rolled back because its canaries failed: {reason}"));
        return None;
    }
    service.active_canary()?;
    let summary = analysis(service, load, now).or_else(|| {
        let traffic = load.canaries.of(service);
        (traffic.canary.requests > 0).then(|| traffic.to_string())
    })?;
    lines.push(format!("canary analysis: {summary}"));
    Some(summary)
}

fn analysis(service: &Service, load: &Load, now: Timestamp) -> Option<String> {
    let (AnalysisResult::Continue(reason) | AnalysisResult::Promote(reason) | AnalysisResult::RollBack(reason)) =
        promotion::evaluate(service, load, now)?;
    Some(reason)
}

fn release(spec: &ServiceSpec, desired_tasks: u64, running_tasks: u64, counts: &RequestCounts) -> ReleaseStats {
    let millis = |q| counts.latency.quantile(q).map(|latency| latency.as_secs_f64() * 1000.0);
    ReleaseStats {
        image: spec.task.image_reference().to_owned(),
        desired_tasks,
        running_tasks,
        requests: counts.requests,
        errors: counts.errors,
        p50: millis(0.5),
        p95: millis(0.95),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn analysis_is_also_a_line_of_the_explanation() {
        let (mut service, now, mut lines) = (model::testing::service("web"), Timestamp(1), Vec::new());
        service.spec.labels.insert(canary::COUNT_LABEL.into(), "1".into());
        service.spec.labels.insert(canary::AUTO_PROMOTE_LABEL.into(), "after=60s,on-timeout=promote".into());
        service.progress.canary = Some(Box::new(model::CanaryDeployment {
            stable: service.spec.clone(),
            stable_version: 0,
            tasks: Default::default(),
            running_since: Some(now),
            is_withdrawn: false,
        }));
        let analysis = explain(&service, &Load::default(), now, &mut lines).unwrap();
        assert_eq!(lines, [format!("canary analysis: {analysis}")]);
    }
}
