//! The checks of the swarm's state: the alert rules, routes, managers, the root CA and the risks to data.

use super::finding::Finding;
use super::finding::Severity::{self, Advice, NotChecked, Problem};
use super::hosts::FREE_SPACE;
use super::{Case, FINDINGS_MAX, NAMED_MAX};
use crate::alerts::{self, AlertKind, AlertSettings, Condition};
use crate::protection::{self, Risk};
use crate::route_dns;
use crate::service_health::{Health, ServiceHealth};
use crate::why::RouteHealth;
use crate::why::format::join_list;
use control::plural::pluralize;
use control::volume_location::node_name;
use model::{Availability, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The root CA's expiry gets advice this long in advance.
const ROOT_NOTICE: Duration = Duration::from_hours(180 * 24);
/// The root CA's expiry is a problem this long in advance.
const ROOT_CRITICAL: Duration = Duration::from_hours(30 * 24);

/// A manager's disk is slow if a sync takes this long. An election then takes more than a second longer.
const SLOW_SYNC: Duration = Duration::from_millis(250);

/// Reports the managers whose disks are slow or hung. This needs no leader.
pub(super) fn slow_disks(case: &Case<'_>) -> Vec<Finding> {
    let remedy = "Every change and election waits for the disks of a majority. Stop what else loads the disk, check \
                  `dmesg` and the provider's I/O limits, or move the data directory to a faster disk.";
    let mut all = Vec::new();
    for (id, health) in
        case.evidence.alerts.managers.health.iter().filter(|(_, health)| health.sync_latency >= SLOW_SYNC)
    {
        let (name, seconds) = (node_name(case.snapshot, id), health.sync_latency.as_secs_f64());
        let message = match health.is_disk_hung {
            true => format!("the disk of manager {name} is hung: it has completed no write for {seconds:.0} s"),
            false => format!("the disk of manager {name} is slow: an fsync takes {seconds:.2} s"),
        };
        all.push(Problem.finding("slow-disk", name, &message, remedy));
    }
    all
}

/// Reports the managers whose last known certificates have expired, which keeps them from electing a leader.
fn expired_certificates(case: &Case<'_>) -> Option<Finding> {
    let expiry = |node: &model::Node| Some(node.description.as_ref()?.tls.as_ref()?.valid?.1);
    let expired = case.snapshot.managers().filter(|(node, _)| expiry(node).is_some_and(|at| at <= case.now));
    let names: Vec<String> = expired.map(|(node, _)| node_name(case.snapshot, &node.id).to_owned()).collect();
    let message = format!("managers with expired certificates cannot connect: {}", join_list(&names, "and", NAMED_MAX));
    let remedy =
        "Check the clock with `date`. If it is right, see \"Recover from an expired certificate\" in the manual.";
    (!names.is_empty()).then(|| Problem.finding(AlertKind::NodeCertificateExpiring.as_str(), "", &message, remedy))
}

/// Returns the findings of a manager that has no leader. Its state may be outdated, so the alert rules do not run.
pub(super) fn without_leader(case: &Case<'_>) -> Vec<Finding> {
    let managers = &case.evidence.alerts.managers;
    // Gossip also reaches a node whose manager has stopped. If it misses nobody, name those that answer no check.
    let is_lost = |id: &&model::NodeId| match managers.voters.is_subset(&managers.reachable) {
        true => !managers.health.contains_key(*id),
        false => !managers.reachable.contains(*id),
    };
    let lost = managers.voters.iter().filter(is_lost).map(|id| node_name(case.snapshot, id).to_owned());
    let message = format!(
        "the swarm has no leader, so running tasks continue, but nothing can change; unreachable managers: {}",
        join_list(&lost.collect::<Vec<_>>(), "and", NAMED_MAX)
    );
    let remedy = "More than half of the managers must run and reach each other on the control port (2377/tcp). Start \
                  or unlock them, and give them back any address that has changed; `swarmlite info` on a running one \
                  says why it takes no part. If they are lost for good, run \
                  `swarmlite init --force-new-cluster` on a survivor.";
    let skipped = "without a leader, only this manager's host was checked";
    let effects = [
        Problem.finding("no-leader", "", &message, remedy),
        NotChecked.finding("swarm", "", skipped, "Run the check again when the swarm has a leader."),
    ];
    expired_certificates(case).into_iter().chain(effects).collect()
}

pub(super) fn findings(case: &Case<'_>) -> Vec<Finding> {
    let settings = AlertSettings::of(case.snapshot);
    let conditions = alerts::problems(case.snapshot, &case.evidence.alerts, settings.delay, case.now);
    let mut down = down_services(case);
    let is_outage = |key: &model::AlertKey| reports_outage(&key.kind) && down.contains_key(key.subject.as_str());
    let mut ranked: Vec<_> =
        conditions.iter().map(|own| (severity(case, own, &settings, is_outage(&own.key)), own)).collect();
    ranked.sort_by_key(|(severity, condition)| (*severity, AlertKind::parse(&condition.key.kind)));
    // A message can be expensive. One finding beyond the limit is enough for the report to say that it is incomplete.
    ranked.truncate(FINDINGS_MAX + 1);
    let describe = |(severity, condition): (Severity, &Condition)| {
        let (key, message) = (&condition.key, condition.message(case.snapshot, case.now));
        severity.finding(&key.kind, &key.subject, &message, &remedy(AlertKind::parse(&key.kind), &key.subject))
    };
    let mut all: Vec<Finding> = ranked.into_iter().map(describe).collect();
    all.extend(routes(case, &conditions, &settings));
    for finding in all.iter().filter(|finding| reports_outage(&finding.check)) {
        down.remove(finding.subject.as_str());
    }
    all.extend(down.into_iter().map(|(name, problem)| {
        let (key, remedy) = (AlertKind::ServiceDegraded.key(name), remedy(Some(AlertKind::ServiceDegraded), name));
        let message = format!("service {name} is down: {}", problem.as_deref().unwrap_or("no task runs"));
        Severity::problem_if(!settings.mutes(&key)).finding(&key.kind, name, &message, &remedy)
    }));
    let remedy = "Check this before you continue from the restored state.";
    all.extend(
        control::outdated_state::describe(case.snapshot)
            .iter()
            .map(|line| Advice.finding("newer-than-state", "", line, remedy)),
    );
    all.extend(dns_advice(case));
    all.extend(drained_nodes(case));
    all.extend([manager_count(case), root_expiry(case)].into_iter().flatten());
    all.extend(data_risks(case));
    all
}

/// Returns the problem of each service that is down, by name. As with alerts, stack copies and commands may break.
fn down_services<'a>(case: &Case<'a>) -> BTreeMap<&'a str, Option<String>> {
    let (snapshot, routes) = (case.snapshot, RouteHealth::new(case.snapshot, case.now));
    let services = snapshot.services().filter(|s| !snapshot.is_of_stack_copy(s) && s.progress.one_off.is_none());
    let down = services.filter_map(|service| {
        let found = ServiceHealth::of(snapshot, service, &routes, &case.evidence.alerts.load, case.now);
        (found.health == Health::Down).then_some((service.spec.name.as_str(), found.problem))
    });
    down.take(FINDINGS_MAX + 1).collect()
}

/// Returns true if this kind of alert describes why a service is down.
fn reports_outage(kind: &str) -> bool {
    matches!(AlertKind::parse(kind), Some(AlertKind::ServiceDegraded | AlertKind::RouteFailing | AlertKind::JobStuck))
}

/// A condition is a problem at once, without the delay of alerts. It is only advice if the user has muted it, or while
/// it is within a longer grace period, as a starting task is. An outage has no grace period.
fn severity(case: &Case<'_>, condition: &Condition, settings: &AlertSettings, is_outage: bool) -> Severity {
    let is_choice = settings.mutes(&condition.key)
        || matches!(AlertKind::parse(&condition.key.kind), Some(AlertKind::CanaryWaiting | AlertKind::AutoscaleAtMax));
    let has_lasted = condition.since.is_some_and(|since| case.now.since(since) >= condition.wait);
    Severity::problem_if(!is_choice && (is_outage || condition.wait <= settings.delay || has_lasted))
}

fn remedy(kind: Option<AlertKind>, subject: &str) -> String {
    use AlertKind as Kind;
    match kind {
        Some(Kind::NodeDown | Kind::ManagerUnreachable) => format!(
            "Check that {subject} is on and reaches the managers, and run `systemctl status swarmlite docker` there. \
             If an address has changed, allow the new one in the other nodes' firewalls, and see \"A changed address\" \
             in the recovery guide. If the node is gone for good, remove it with `swarmlite node rm`; for a manager, \
             see \"Replace a failed manager\" in the manual."
        ),
        Some(Kind::QuorumLost | Kind::QuorumAtRisk) => {
            "Bring the missing managers back, or demote them and promote other nodes.".to_owned()
        }
        Some(Kind::NodeFailing) => {
            format!(
                "Read the log of {subject}. For the errors of its tasks, see `swarmlite node ps --no-trunc {subject}`."
            )
        }
        Some(Kind::StateMismatch) => {
            "See \"Restore machines from disk snapshots\" and \"Cloned machines\" in the recovery guide.".to_owned()
        }
        Some(Kind::DiskFull) => FREE_SPACE.to_owned(),
        Some(Kind::WebhookFailing) => "Correct the webhook's URL, and run `swarmlite alert test`.".to_owned(),
        Some(Kind::StateFull) => "Remove what you do not need. `swarmlite info` shows the state's size.".to_owned(),
        Some(Kind::NetworkUnavailable | Kind::NodeCertificateExpiring) => {
            format!("Read the log of {subject} with `journalctl -u swarmlite`.")
        }
        Some(Kind::RotationStuck) => "Find the missing nodes with `swarmlite node ls`.".to_owned(),
        Some(Kind::CapacityMissing) => "Add a node, or lower the reservations of services.".to_owned(),
        Some(Kind::WritesLost) => {
            "Run one of these commands. A revert keeps the current data, with its newer writes, as a stale copy."
                .to_owned()
        }
        Some(Kind::VolumeStuck) => format!("See `swarmlite volume inspect {subject}`."),
        Some(Kind::DataLeftBehind) => format!(
            "See `swarmlite service why {subject}`. If the service never needs this data, run `swarmlite service \
             update --label-add {}=start-empty {subject}`, which also applies to its named volumes.",
            model::OnNodeLoss::LABEL
        ),
        Some(Kind::SecondWriter) => format!(
            "Stop the container. If both are meant to share the data, run `swarmlite service update --label-add {}=true \
             {subject}`.",
            model::SecondWriter::CONSENT_LABEL
        ),
        Some(Kind::BackupFailing) if subject.is_empty() => {
            "Fix the cause, and run `swarmlite backup upload`.".to_owned()
        }
        Some(Kind::BackupFailing) => format!("Fix the cause, and run `swarmlite volume backup {subject}`."),
        Some(Kind::RepositoryCheckFailing) => "Fix the cause, and run `swarmlite backup check`.".to_owned(),
        Some(Kind::DrillFailing) => format!("Fix the cause, and run `swarmlite volume verify {subject}`."),
        Some(Kind::DnsFailing) => "See `swarmlite route ls` for the records and the state of each node.".to_owned(),
        Some(Kind::CertificateFailing) => "See `swarmlite route ls` for the state of each certificate.".to_owned(),
        Some(Kind::CanaryWaiting) => format!("Run `swarmlite service promote {subject}`, or roll the service back."),
        Some(Kind::UpdateFailed | Kind::UpdateStuck | Kind::ServiceDegraded | Kind::JobFailed | Kind::JobStuck)
        | Some(Kind::AutoscaleAtMax | Kind::RouteFailing) => {
            format!("See `swarmlite service why {subject}` and `swarmlite service logs {subject}`.")
        }
        _ => "See \"Alerts\" in the monitoring reference for this kind of alert.".to_owned(),
    }
}

/// Returns the problems that `route ls` shows, except for services that an alert rule already reports.
fn routes(case: &Case<'_>, conditions: &[Condition], settings: &AlertSettings) -> Vec<Finding> {
    let reported: BTreeSet<_> = conditions.iter().map(|condition| &condition.key).collect();
    let mut all = Vec::new();
    for route in case.routes.iter().filter(|route| !route.problems.is_empty()) {
        let name = route.service.spec.name.as_str();
        let key = AlertKind::RouteFailing.key(name);
        if !reported.contains(&key) && !reported.contains(&AlertKind::ServiceDegraded.key(name)) {
            let message = format!("route {} of service {name}: {}", route.name, route.problems.join("; "));
            let copy = case.snapshot.cluster().and_then(|cluster| cluster.stack_copy_of(&route.service.spec));
            let severity = Severity::problem_if(!settings.mutes(&key) && copy.is_none());
            all.push(severity.finding(&key.kind, name, &message, &remedy(Some(AlertKind::RouteFailing), name)));
        }
    }
    all
}

/// Reports the warnings of DNS failover.
fn dns_advice(case: &Case<'_>) -> Vec<Finding> {
    let Some(status) = route_dns::status(case.snapshot, case.now) else { return Vec::new() };
    let remedy = "Delete one record at a time at the DNS provider, and wait until the swarm has created its own.";
    let foreign = status.risks.iter().map(|(name, message)| Advice.finding("dns-foreign", name, message, remedy));
    let remedy = "None is needed if all visitors are on the private network.";
    let private = status.private.map(|message| Advice.finding("dns-private", "", &message, remedy));
    let remedy = "Test the addresses from outside. If they answer, a firewall or a router without hairpin routing \
                  blocks only the nodes.";
    let unverified = status.unverified.map(|message| Advice.finding("dns-unverified", "", &message, remedy));
    foreign.chain(private).chain(unverified).collect()
}

/// Reports the drained nodes that are down, which the alert rules ignore.
fn drained_nodes(case: &Case<'_>) -> Vec<Finding> {
    let drained = case.snapshot.nodes().filter(|node| node.spec.availability == Availability::Drain);
    let names = drained.filter(|node| node.status.state != NodeState::Ready).map(|n| node_name(case.snapshot, &n.id));
    let remedy = "Start the node, or remove it with `swarmlite node rm`.";
    names.map(|name| NotChecked.finding("host", name, &format!("{name} is drained and down"), remedy)).collect()
}

fn manager_count(case: &Case<'_>) -> Option<Finding> {
    let message = match case.snapshot.managers().count() {
        1 if case.snapshot.nodes().count() > 1 => {
            "the swarm has 1 manager, so no task is replaced while it is down".into()
        }
        2 => "the swarm has 2 managers, so it loses quorum if either of them fails".into(),
        count if count > 2 && count.is_multiple_of(2) => {
            format!("the swarm has {count} managers, which tolerate no more failures than {}", count - 1)
        }
        _ => return None,
    };
    let remedy = "For high availability, use 3 or 5 managers: see `swarmlite node promote`.";
    Some(Advice.finding("manager-count", "", &message, remedy))
}

fn root_expiry(case: &Case<'_>) -> Option<Finding> {
    let Some(expires_at) = case.evidence.root_expires_at else {
        let remedy = "Inspect the output of `swarmlite swarm ca`.";
        return Some(NotChecked.finding("ca-expiry", "", "the root CA's certificate is unreadable", remedy));
    };
    let left = expires_at.since(case.now);
    let message = match left.as_secs().div_ceil(24 * 3600) {
        0 => "the swarm's root CA has expired".to_owned(),
        days => format!("the swarm's root CA expires within {}", pluralize(days, "day", "days")),
    };
    let remedy = "Replace it with `swarmlite swarm ca --rotate`.";
    (left < ROOT_NOTICE).then(|| Severity::problem_if(left < ROOT_CRITICAL).finding("ca-expiry", "", &message, remedy))
}

fn data_risks(case: &Case<'_>) -> Vec<Finding> {
    let mounts = protection::data_mounts(case.snapshot, case.snapshot.services().map(AsRef::as_ref));
    let finding = |risk: Risk| {
        let (first, rest) = risk.remedy.split_at(risk.remedy.ceil_char_boundary(1));
        Advice.finding(risk.check, "", &risk.message, &format!("{}{rest}.", first.to_uppercase()))
    };
    let stacks = mounts.iter().filter_map(|mount| mount.stack.as_ref()).collect::<BTreeSet<_>>();
    let losses = stacks.into_iter().flat_map(|stack| {
        protection::node_loss::of_stack(case.snapshot, stack, case.now).into_iter().filter_map(move |loss| {
            let message = format!("if node {} is lost, stack {stack} is affected: {}", loss.node, loss.cost);
            Some(Risk { check: "node-loss", message, remedy: loss.remedy? })
        })
    });
    protection::risks(case.snapshot, &mounts).into_iter().chain(losses).map(finding).collect()
}
