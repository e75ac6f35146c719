//! The alert rules for the swarm itself: its managers, certificates, networks, state and webhook.

use super::condition::{AlertKind, Condition, long_delay};
use control::RaftGroup;
use control::alert_settings::AlertSettings;
use control::node_fault::start_fault;
use control::plural::pluralize;
use control::scheduler::format_bytes;
use control::volume_location::node_name;
use model::{Availability, DiskIncident, Node, NodeState, NodeTls, Role, Timestamp, limits};
use std::time::Duration;
use store::Snapshot;

/// The maximum number of nodes that a message names.
const NAMED_MAX: usize = 3;
/// How long a disk incident is reported.
const INCIDENT_DURATION: Duration = Duration::from_hours(1);

/// Returns the problems of the swarm itself.
pub(super) fn conditions(snapshot: &Snapshot, managers: &RaftGroup, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let mut all: Vec<Condition> = [
        root_rotation(snapshot, delay),
        attestation(snapshot, delay),
        state_size(snapshot, delay),
        webhook(snapshot),
        plain_text(snapshot, delay),
    ]
    .into_iter()
    .flatten()
    .collect();
    let uses_networks = snapshot.services().any(|s| s.needs_ingress() || s.spec.task.swarm_networks().next().is_some());
    for node in snapshot.nodes() {
        all.extend(absent_manager(snapshot, managers, node, delay));
        all.extend(differing_state(snapshot, managers, node, delay));
        all.extend(disk_incident(snapshot, node, now));
        all.extend(overdue_renewal(snapshot, node, now));
        all.extend(exhausted_disk(snapshot, node));
        all.extend(failing_node(snapshot, node, delay));
        all.extend(internal_error(snapshot, node));
        all.extend(uses_networks.then(|| missing_networks(snapshot, node, delay)).flatten());
    }
    all
}

/// Returns advice to append to a message about an absent node, if it may be a locked manager. A locked manager cannot
/// read its certificate, so it cannot tell the others that it is locked.
pub(super) fn unlock_advice(snapshot: &Snapshot, node: &Node) -> &'static str {
    match node.manager.is_some() && snapshot.cluster().is_some_and(|cluster| cluster.spec.autolock) {
        true => "; if it has restarted, it is locked: run `swarmlite swarm unlock` on it",
        false => "",
    }
}

fn absent_manager(snapshot: &Snapshot, managers: &RaftGroup, node: &Node, delay: Duration) -> Option<Condition> {
    let is_reported_as_down = node.status.state != NodeState::Ready && node.spec.availability != Availability::Drain;
    let is_present = managers.voters.is_empty() || managers.reachable.contains(&node.id);
    if node.spec.role != Role::Manager || is_present || is_reported_as_down {
        return None;
    }
    let name = node_name(snapshot, &node.id);
    let key = AlertKind::ManagerUnreachable.key(name);
    if managers.health.get(&node.id).is_some_and(|health| health.is_disk_hung) {
        return Some(Condition::new(key, format!("the disk of manager {name} does not complete its writes"), delay));
    }
    if managers.voters.contains(&node.id) {
        let summary = format!("manager {name} is unreachable{}", unlock_advice(snapshot, node));
        return Some(Condition::new(key, summary, delay));
    }
    let summary = format!("manager {name} has not joined the Raft group; check its log, or demote it");
    Some(Condition { since: Some(node.meta.updated_at), ..Condition::new(key, summary, long_delay(delay)) })
}

/// A manager that differs from a majority heals within seconds, so a lasting difference has no majority on either side.
fn differing_state(snapshot: &Snapshot, managers: &RaftGroup, node: &Node, delay: Duration) -> Option<Condition> {
    managers.health.get(&node.id).filter(|health| health.differs)?;
    let name = node_name(snapshot, &node.id);
    let summary = format!(
        "the state of manager {name} differs from the leader's, and stays so unless a majority agrees: start any \
         missing manager, or demote the one with the wrong state and promote it again"
    );
    Some(Condition { is_critical: true, ..Condition::new(AlertKind::StateMismatch.key(name), summary, delay) })
}

fn disk_incident(snapshot: &Snapshot, node: &Node, now: Timestamp) -> Option<Condition> {
    let (incident, at) =
        node.status.disk_incident.as_ref().filter(|(_, at)| now.since(*at).max(at.since(now)) < INCIDENT_DURATION)?;
    let name = node_name(snapshot, &node.id);
    let summary = match incident {
        DiskIncident::Healed { cause } => format!(
            "manager {name} has taken the state from the other managers, because {cause}; any old files are in \
             raft/set-aside in its data directory; if its volumes went back in time too, run `swarmlite volume restore`"
        ),
        DiskIncident::Cloned { addr, reason } => format!(
            "a clone of node {name} started at {addr}, and has stopped itself{}{reason}; `swarmlite info` there says \
             how to continue",
            if reason.is_empty() { "" } else { ", because " }
        ),
    };
    Some(Condition { since: Some(*at), ..Condition::new(AlertKind::StateMismatch.key(name), summary, Duration::ZERO) })
}

fn tls(node: &Node) -> Option<&NodeTls> {
    node.description.as_ref()?.tls.as_ref()
}

fn overdue_renewal(snapshot: &Snapshot, node: &Node, now: Timestamp) -> Option<Condition> {
    let (issued_at, expires_at) = tls(node)?.valid?;
    // A node renews its certificate before 80% of the validity period has passed.
    let overdue_at = issued_at.plus(expires_at.since(issued_at) / 10 * 9);
    if now < overdue_at {
        return None;
    }
    let name = node_name(snapshot, &node.id);
    let summary = match expires_at.since(now).as_secs().div_ceil(3600) {
        0 => format!("the certificate of node {name} has expired; join the node again, or remove it"),
        hours => format!(
            "node {name} has not renewed its certificate; it expires within {}: check the node's log",
            pluralize(hours, "hour", "hours")
        ),
    };
    let condition = Condition::new(AlertKind::NodeCertificateExpiring.key(name), summary, Duration::ZERO);
    Some(Condition { is_critical: expires_at <= now, since: Some(overdue_at), ..condition })
}

fn failing_node(snapshot: &Snapshot, node: &Node, delay: Duration) -> Option<Condition> {
    let fault = start_fault(snapshot, node).filter(|_| node.is_schedulable())?;
    let name = node_name(snapshot, &node.id);
    Some(Condition::new(AlertKind::NodeFailing.key(name), format!("node {name} {}", fault.message()), delay))
}

fn exhausted_disk(snapshot: &Snapshot, node: &Node) -> Option<Condition> {
    node.description.as_ref().filter(|own| own.is_disk_exhausted && node.status.state == NodeState::Ready)?;
    let name = node_name(snapshot, &node.id);
    let summary = format!("the disk of node {name} is full, so its containers cannot write; free space there");
    Some(Condition { is_critical: true, ..Condition::new(AlertKind::DiskExhausted.key(name), summary, Duration::ZERO) })
}

fn plain_text(snapshot: &Snapshot, delay: Duration) -> Option<Condition> {
    let cluster = snapshot.cluster().filter(|_| control::encryption::is_due(snapshot))?;
    let summary = format!(
        "traffic between nodes with public addresses is not encrypted; the swarm encrypts it once all nodes are ready and \
         upgraded, and reach each other at {}/udp. To see what is missing, run `swarmlite swarm update --policy \
         encryption=all`; to keep plain text, set encryption=per-network",
        model::encrypted_port(cluster.data_path_port)
    );
    Some(Condition::new(AlertKind::TrafficUnencrypted.key(""), summary, delay))
}

fn internal_error(snapshot: &Snapshot, node: &Node) -> Option<Condition> {
    // A node that is down cannot withdraw its report.
    let fault = node.description.as_ref().filter(|_| node.status.state == NodeState::Ready)?.last_fault.as_ref()?;
    let name = node_name(snapshot, &node.id);
    let summary = format!(
        "node {name} had an internal error: {fault}; see `journalctl -u 'swarmlite*'` on it, and please report this bug"
    );
    Some(Condition::new(AlertKind::NodeFailing.key(name), summary, Duration::ZERO))
}

fn missing_networks(snapshot: &Snapshot, node: &Node, delay: Duration) -> Option<Condition> {
    let reason = node.description.as_ref().filter(|_| node.is_schedulable())?.no_networks.as_ref()?;
    let name = node_name(snapshot, &node.id);
    let summary = format!("node {name} cannot use swarm networks: {reason}");
    Some(Condition::new(AlertKind::NetworkUnavailable.key(name), summary, delay))
}

fn root_rotation(snapshot: &Snapshot, delay: Duration) -> Option<Condition> {
    let rotation = snapshot.cluster()?.security.root_rotation.as_ref()?;
    let lacks_root =
        |node: &Node| tls(node).is_none_or(|tls| !tls.trust_root_pem.contains(rotation.new.cert_pem.trim()));
    let advice = match name_nodes(snapshot, lacks_root) {
        Some(names) => format!("it is waiting for {names}: bring the nodes back, or remove them"),
        None => "the leader's log names the nodes that have no new certificate".to_owned(),
    };
    let summary = format!("the root CA rotation has not finished; {advice}");
    let condition = Condition::new(AlertKind::RotationStuck.key("root-ca"), summary, long_delay(delay));
    Some(Condition { since: Some(rotation.started_at), ..condition })
}

fn attestation(snapshot: &Snapshot, delay: Duration) -> Option<Condition> {
    snapshot.cluster()?.security.attestation.as_ref().filter(|key| !key.required)?;
    let names = name_nodes(snapshot, |node| tls(node).is_none_or(|tls| !tls.attested))?;
    let summary = format!(
        "the setup of the external CA has not finished; it is waiting for a new certificate on {names}: check the \
         nodes, or remove them"
    );
    Some(Condition::new(AlertKind::RotationStuck.key("external-ca"), summary, delay))
}

/// Names the matching nodes, or returns `None` if there are none.
fn name_nodes(snapshot: &Snapshot, matches: impl Fn(&Node) -> bool) -> Option<String> {
    let mut nodes = snapshot.nodes().filter(|node| matches(node));
    let names: Vec<&str> = nodes.by_ref().take(NAMED_MAX).map(|node| node_name(snapshot, &node.id)).collect();
    (!names.is_empty()).then(|| match nodes.count() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    })
}

fn state_size(snapshot: &Snapshot, delay: Duration) -> Option<Condition> {
    let (bytes, max) = (snapshot.bytes(), limits::STATE_BYTES_MAX);
    if bytes <= max / 5 * 4 {
        return None;
    }
    let [used, limit] = [bytes, max].map(|bytes| format_bytes(i64::try_from(bytes).unwrap_or(i64::MAX)));
    let summary = format!(
        "the swarm's state uses {used} of {limit}; remove unused services, secrets and configs, or lower \
         --task-history-limit"
    );
    Some(Condition { is_critical: bytes >= max, ..Condition::new(AlertKind::StateFull.key(""), summary, delay) })
}

fn webhook(snapshot: &Snapshot) -> Option<Condition> {
    let (url, state) = (AlertSettings::of(snapshot).webhook(snapshot)?.url, &snapshot.cluster()?.alerts);
    let error = url.err().or_else(|| state.failure.as_ref().map(|failure| failure.error.clone()))?;
    let summary = format!("alerts are not being delivered: {error}");
    Some(Condition { is_critical: true, ..Condition::new(AlertKind::WebhookFailing.key(""), summary, Duration::ZERO) })
}
