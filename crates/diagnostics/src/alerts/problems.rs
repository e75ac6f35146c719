//! The single list of the swarm's current problems, from which all alerts are derived.

use super::condition::{AlertKind, Condition};
use super::{routes, rules};
use control::RaftGroup;
use control::autoscale::saturated_services;
use control::certificate_use::ParseCertificate;
use control::load::SharedLoad;
use model::{AlertKey, StackCopy, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// The inputs of the alert rules that are not in a snapshot.
#[derive(Debug, Clone)]
pub struct AlertInputs {
    /// This manager's view of the Raft group.
    pub managers: RaftGroup,
    /// The measured usage and traffic.
    pub load: SharedLoad,
    /// Reads the certificate in a secret.
    pub parse_certificate: ParseCertificate,
}

impl Default for AlertInputs {
    fn default() -> AlertInputs {
        AlertInputs { managers: RaftGroup::default(), load: SharedLoad::default(), parse_certificate: |_| None }
    }
}

/// Returns the current problems, critical ones first, with at most one per alert key. `delay` is the swarm's setting
/// for how long a problem must last before its alert fires.
pub fn problems(snapshot: &Snapshot, inputs: &AlertInputs, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let mut all = rules::conditions(snapshot, &inputs.managers, delay, now);
    all.extend(routes::conditions(snapshot, &inputs.load, delay, now));
    all.extend(routes::expiring_certificates(snapshot, inputs.parse_certificate, delay, now));
    let saturated = inputs.load.read(|load| saturated_services(snapshot, load, now));
    for (service, reason) in saturated {
        let (name, max) = (service.spec.name.as_str(), service.spec.replicas().unwrap_or(0));
        let summary = format!(
            "service {name} needs more replicas than its autoscaling maximum of {max}; {reason}; raise max= with \
             `swarmlite service update --autoscale`"
        );
        all.push(Condition::new(AlertKind::AutoscaleAtMax.key(name), summary, delay));
    }
    all.retain(|condition| !is_exempt(snapshot, &condition.key) && !is_off_in_rehearsal(snapshot, &condition.key));
    // If problems share a key, one that is not due yet must not hide one that is.
    let rank = |c: &Condition| (!c.is_due(now), !c.is_critical, c.wait);
    all.sort_by(|a, b| (&a.key, rank(a)).cmp(&(&b.key, rank(b))));
    all.dedup_by(|a, b| a.key == b.key);
    all.sort_by_key(|condition| !condition.is_critical);
    all
}

/// Returns true if the subject is a stopped service, or a service or host of a stack copy, where things may break.
fn is_exempt(snapshot: &Snapshot, key: &AlertKey) -> bool {
    use AlertKind::{
        AutoscaleAtMax, CanaryWaiting, CertificateFailing, DataLeftBehind, JobFailed, JobStuck, RouteFailing,
        ServiceDegraded, UpdateFailed, UpdateStuck,
    };
    let Some(cluster) = snapshot.cluster() else { return false };
    match AlertKind::parse(&key.kind) {
        Some(UpdateFailed | UpdateStuck | CanaryWaiting | ServiceDegraded | JobFailed | JobStuck)
        | Some(AutoscaleAtMax | RouteFailing | DataLeftBehind) => {
            let service = key.subject.parse().ok().and_then(|name| snapshot.service_named(&name));
            service.is_some_and(|service| service.is_stopped() || cluster.stack_copy_of(&service.spec).is_some())
        }
        Some(CertificateFailing) => {
            let domain = StackCopy::domain(cluster);
            cluster.stack_copies.keys().any(|stack| StackCopy::may_use_host(stack, domain, &key.subject))
        }
        _ => false,
    }
}

/// Returns true if the swarm is a rehearsal, and the problem is about something that a rehearsal does not do.
fn is_off_in_rehearsal(snapshot: &Snapshot, key: &AlertKey) -> bool {
    use AlertKind as Kind;
    match Kind::parse(&key.kind).filter(|_| snapshot.is_rehearsal()) {
        Some(Kind::BackupFailing | Kind::RepositoryCheckFailing | Kind::DrillFailing | Kind::WebhookFailing)
        | Some(Kind::CertificateFailing | Kind::DnsFailing) => true,
        Some(Kind::JobFailed | Kind::JobStuck) => {
            let service = key.subject.parse().ok().and_then(|name| snapshot.service_named(&name));
            service.is_some_and(|service| service.spec.cron.is_some())
        }
        _ => false,
    }
}
