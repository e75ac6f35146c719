//! Explains the autoscaler's decisions.

use super::format::format_duration;
use control::autoscale::{AutoscalePolicy, ProxyCoverage, Restriction, restriction, sleep_obstacle};
use model::{Service, Timestamp};
use store::Snapshot;

/// Describes an autoscaled service: its replica range, any current restrictions, and its recent scaling events.
pub(super) fn lines(snapshot: &Snapshot, service: &Service, now: Timestamp) -> Vec<String> {
    let Some(policy) = AutoscalePolicy::of(&service.spec) else { return Vec::new() };
    let (min, max, delay) = (policy.min, policy.max, format_duration(policy.down_after));
    // The dashboard starts its autoscaling section at this prefix.
    let mut lines = vec![format!("autoscaling: {min} to {max} tasks")];
    if max > min.max(1) {
        lines[0] += &format!("; it scales down after {delay} of lower load");
        if service.spec.replicas() == Some(max) {
            lines.push("it is at its replica limit: raise max= with `swarmlite service update --autoscale`".into());
        }
    }
    if min == 0 {
        lines.push(match sleep_obstacle(ProxyCoverage::new(snapshot), service) {
            Some(obstacle) => format!("it cannot scale to zero, because {obstacle}"),
            None => format!("it scales to zero after {} without a request", format_duration(policy.idle)),
        });
    }
    lines.extend(restriction(service).map(|restriction| match restriction {
        Restriction::OnlyUp => "it does not scale down until its update has finished".to_owned(),
        Restriction::Suspended => {
            "it does not autoscale while its update is paused: update it or roll it back".to_owned()
        }
    }));
    lines.extend(service.progress.scaling.iter().map(|step| {
        format!(
            "{} ago: scaled from {} to {}: {}",
            format_duration(now.since(step.at)),
            step.from,
            step.to,
            step.reason
        )
    }));
    lines
}
