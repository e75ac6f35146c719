//! Decides the steps of the switch to and from the policy `encryption=all`.
//!
//! Nodes in adjacent stages can exchange traffic. The swarm therefore leaves a stage only after the nodes have reported
//! it, even if the user has reversed the direction meanwhile. Turning back earlier would make the reports of the
//! previous stage look current, although those nodes may be about to apply the abandoned one.

use model::{Cluster, ClusterSpec, EncryptionStage, Node, NodeState, Timestamp, is_internet_address};
use std::time::Duration;
use store::Snapshot;

/// The time after which a node that has not applied the current stage counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// The progress of the policy, according to the reports of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Only networks with the option `encrypted` are encrypted.
    Off,
    /// The policy is on, but some traffic may still be unencrypted.
    TurningOn,
    /// The switch is complete as far as is known, but some nodes have no session yet, such as after a restore.
    Unconfirmed,
    /// Every node that is not down sends and accepts only encrypted packets.
    On,
    /// The policy is off, but some nodes have not left it yet.
    TurningOff,
}

/// Returns the stage that nodes must apply.
pub fn stage(state: &Snapshot) -> EncryptionStage {
    state.cluster().map(|cluster| cluster.encryption).unwrap_or_default()
}

/// Returns true if traffic crosses the internet in plain text, although no user has chosen that.
pub fn is_due(state: &Snapshot) -> bool {
    let is_unset = state.cluster().is_some_and(|cluster| !cluster.spec.labels.contains_key(labels::POLICY_ENCRYPTION));
    is_unset && state.nodes().len() > 1 && state.nodes().any(|node| node.data_path().is_some_and(is_internet_address))
}

/// Returns true if encryption [is due](is_due), and a test of the tunnel's port would cover all nodes.
pub fn can_be_tested(state: &Snapshot) -> bool {
    is_due(state) && state.is_upgraded() && state.nodes().all(|node| node.status.state == NodeState::Ready)
}

/// Turns the policy on, unless a user has set it.
pub fn enable_by_default(spec: &mut ClusterSpec) {
    if !spec.labels.contains_key(labels::POLICY_ENCRYPTION) {
        spec.labels.insert(labels::POLICY_ENCRYPTION.to_owned(), "all".to_owned());
        spec.policy.encrypts_all = true;
    }
}

/// Returns the cluster in its next stage, if the swarm can move on.
pub fn next_step(state: &Snapshot, now: Timestamp) -> Option<Cluster> {
    let cluster = state.cluster()?;
    let (is_wanted, index) = (cluster.spec.policy.encrypts_all, cluster.encryption as usize);
    let next = *EncryptionStage::ALL.get(if is_wanted { index + 1 } else { index.checked_sub(1)? })?;
    // A node that cannot reach the current stage must not keep the user from turning the policy off.
    let cannot_follow = |node: &Node| reported(node) < cluster.encryption && is_stuck(cluster, node, now);
    let may_move = if is_wanted {
        !cluster.tunnel_keys.keys.is_empty() && awaited(state).is_empty()
    } else {
        awaited(state).into_iter().all(cannot_follow)
    };
    may_move.then(|| Cluster { encryption: next, encryption_since: now, ..Cluster::clone(cluster) })
}

/// Returns the progress of the policy.
pub fn progress(state: &Snapshot) -> Progress {
    let is_wanted = state.cluster().is_some_and(|cluster| cluster.spec.policy.encrypts_all);
    let is_only_silent = |node: &&Node| {
        node.status.state == NodeState::Unknown
            && (node.description.is_none() || has_reported(node, EncryptionStage::Required))
    };
    let awaited = awaited(state);
    match (is_wanted, stage(state), awaited.is_empty()) {
        (true, EncryptionStage::Required, true) => Progress::On,
        (true, EncryptionStage::Required, false) if awaited.iter().all(is_only_silent) => Progress::Unconfirmed,
        (true, ..) => Progress::TurningOn,
        (false, EncryptionStage::Off, true) => Progress::Off,
        (false, ..) => Progress::TurningOff,
    }
}

/// Returns the nodes that are not down and have not confirmed the current stage.
pub fn awaited(state: &Snapshot) -> Vec<&Node> {
    unconfirmed(state).filter(|node| node.status.state != NodeState::Down).collect()
}

/// Returns the nodes that are down and last reported another stage. The switch does not wait for them.
pub fn left_behind(state: &Snapshot) -> Vec<&Node> {
    unconfirmed(state).filter(|node| node.status.state == NodeState::Down).collect()
}

/// Returns true if an [`awaited`] node has had enough time to apply the current stage.
pub fn is_stuck(cluster: &Cluster, node: &Node, now: Timestamp) -> bool {
    now.since(cluster.encryption_since.max(node.status.since).max(node.meta.created_at)) >= STUCK_AFTER
}

fn unconfirmed(state: &Snapshot) -> impl Iterator<Item = &Node> {
    let cluster = state.cluster();
    state.nodes().map(|node| &**node).filter(move |node| cluster.is_some_and(|cluster| !has_confirmed(cluster, node)))
}

fn has_confirmed(cluster: &Cluster, node: &Node) -> bool {
    // The description of a node without a session may come from a backup.
    if node.status.state == NodeState::Unknown {
        return cluster.encryption == EncryptionStage::Off;
    }
    has_reported(node, cluster.encryption)
}

fn has_reported(node: &Node, stage: EncryptionStage) -> bool {
    // A node that cannot use swarm networks has no tunnels to switch.
    reported(node) == stage || node.description.as_ref().is_some_and(|d| d.no_networks.is_some())
}

fn reported(node: &Node) -> EncryptionStage {
    node.description.as_ref().map(|description| description.encryption).unwrap_or_default()
}

#[cfg(test)]
mod tests;
