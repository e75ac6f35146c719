//! Changes to nodes: labels, availability, role and removal.

use super::Rejection;
use crate::RaftGroup;
use crate::managers::candidates::invalidate_old_manager_certs;
use model::{Availability, Cluster, Node, NodeSpec, NodeState, Role, Timestamp, limits};
use std::sync::Arc;
use std::time::Duration;
use store::{Check, Snapshot, Transaction};

/// How long a removed node stays blocked after its certificate expires. This allows for clock skew. Certificates are
/// backdated by the same amount.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// A request to update a node.
#[derive(Debug, Clone)]
pub struct NodeUpdate {
    /// The version that the user read.
    pub version: u64,
    /// The complete new spec.
    pub spec: NodeSpec,
}

/// Updates a node's spec. `group` is `None` unless the node is a member of the Raft group.
///
/// # Errors
/// Fails if a user changed the node since `request.version`, or if the swarm would lose its last manager or its quorum.
pub fn update(
    state: &Snapshot,
    node: &Node,
    request: NodeUpdate,
    group: Option<&RaftGroup>,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    let NodeUpdate { version, mut spec } = request;
    if !node.meta.is_current_at(version) {
        return Err(Rejection::OutOfSequence);
    }
    let mut tx = Transaction::new(now);
    match (node.spec.role, spec.role) {
        (Role::Manager, Role::Worker) => check_demotion(state, node, group, &mut tx)?,
        (Role::Worker, Role::Manager) => invalidate_old_manager_certs(state, node, &mut tx),
        _ => {}
    }
    if node.spec.availability == Availability::Drain && spec.availability != Availability::Drain {
        // The target of this drain must not apply to the next.
        spec.labels.remove(labels::DRAIN_TO);
    }
    let becomes_active = spec.availability == Availability::Active && node.spec.availability != Availability::Active;
    let mut node = Node { spec, ..node.clone() };
    if becomes_active {
        node.status.takes_tasks_since = now;
    }
    tx.update(node);
    Ok(tx)
}

/// Rejects a demotion that would remove the last manager or break the quorum. Also makes the transaction check that the
/// other managers are unchanged. If two demotions race, the second one then conflicts and is validated again.
fn check_demotion(
    state: &Snapshot,
    node: &Node,
    group: Option<&RaftGroup>,
    tx: &mut Transaction,
) -> Result<(), Rejection> {
    let mut others = state.nodes().filter(|n| n.spec.role == Role::Manager && n.id != node.id).peekable();
    if others.peek().is_none() {
        return Err(Rejection::LastManager);
    }
    if group.is_some_and(|group| !group.can_lose(&node.id)) {
        return Err(Rejection::QuorumLoss);
    }
    for other in others {
        tx.check(Check::Unchanged { id: (&other.id).into(), version: other.meta.version });
    }
    Ok(())
}

/// Returns true if the node is down, and is a manager or has not finished its demotion.
pub fn is_dead_manager(node: &Node) -> bool {
    node.status.state == NodeState::Down && (node.spec.role == Role::Manager || node.manager.is_some())
}

/// Returns the demotion that must precede the removal of a manager that is down.
///
/// # Errors
/// Fails if the swarm would lose its last manager or its quorum.
pub fn demotion_for_removal(
    state: &Snapshot,
    node: &Node,
    group: Option<&RaftGroup>,
    now: Timestamp,
) -> Result<Option<Transaction>, Rejection> {
    let request = NodeUpdate { version: node.meta.version, spec: NodeSpec { role: Role::Worker, ..node.spec.clone() } };
    is_dead_manager(node).then(|| update(state, node, request, group, now)).transpose()
}

/// Removes a node. `force` allows the removal of a ready node. `group` is `None` unless the node is a member of the
/// Raft group.
///
/// # Errors
/// Fails if the node is a manager, or if it is ready and `force` is not set.
pub fn remove(
    state: &Snapshot,
    node: &Node,
    force: bool,
    group: Option<&RaftGroup>,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    if node.spec.role == Role::Manager || group.is_some() {
        return Err(Rejection::IsManager(node.id.clone()));
    }
    if !force && node.status.state == NodeState::Ready {
        return Err(Rejection::NotDown(node.id.clone()));
    }
    let mut tx = Transaction::new(now);
    // The version check makes the removal conflict if the node comes back or is promoted concurrently.
    tx.remove(&node.id, node.meta.version);
    if let Some(cluster) = state.cluster() {
        block_removed_node(cluster, node, &mut tx);
    }
    Ok(tx)
}

/// Blocks the node's certificate until it has expired.
fn block_removed_node(cluster: &Arc<Cluster>, node: &Node, tx: &mut Transaction) {
    let now = tx.at;
    let mut cluster = Cluster::clone(cluster);
    cluster.removed_nodes.retain(|_, until| *until > now);
    cluster.removed_nodes.insert(node.id.clone(), cluster.certificates_expire_by(now).plus(CLOCK_SKEW));
    cluster.security.certificates.promoted_after.remove(&node.id);
    cluster.security.certificates.demoted_after.remove(&node.id);
    cluster.forks.dismiss(&node.id, now);
    // Rotate the keys, because the removed node still has the gossip key and the keys of its encrypted networks.
    // Blocking its certificate does not stop it from gossiping: all nodes share the gossip key, so the key does not
    // identify the sender.
    cluster.request_key_rotation();
    while cluster.removed_nodes.len() > limits::REMOVED_NODES_MAX {
        let first = cluster.removed_nodes.iter().min_by_key(|(_, until)| **until).map(|(id, _)| id.clone());
        first.map(|id| cluster.removed_nodes.remove(&id));
    }
    tx.update(cluster);
}

#[cfg(test)]
mod tests {
    use super::super::testing::{NOW, after, state};
    use super::*;
    use model::testing::{self, cluster, id};
    use model::{ManagerStatus, NodeId};
    use store::Conflict;

    fn node(n: u64, role: Role) -> Node {
        Node {
            id: id(n),
            spec: NodeSpec { role, ..NodeSpec::default() },
            manager: (role == Role::Manager).then(|| ManagerStatus { raft_id: n, addr: format!("10.0.0.{n}:2377") }),
            ..testing::node("h1")
        }
    }

    /// Returns a state with managers 1 to 3 and worker 4.
    fn swarm() -> Snapshot {
        let nodes = (1..5).map(|n| node(n, if n < 4 { Role::Manager } else { Role::Worker }).into());
        state(nodes.chain([cluster().into()]))
    }

    fn group(voters: &[u64], reachable: &[u64]) -> RaftGroup {
        let ids = |of: &[u64]| of.iter().map(|n| id(*n)).collect();
        RaftGroup { voters: ids(voters), reachable: ids(reachable), ..Default::default() }
    }

    fn changed(
        state: &Snapshot,
        n: u64,
        group: Option<&RaftGroup>,
        edit: impl FnOnce(&mut NodeSpec),
    ) -> Result<Transaction, Rejection> {
        let node = state.node(&id(n)).unwrap();
        let mut spec = node.spec.clone();
        edit(&mut spec);
        update(state, node, NodeUpdate { version: node.meta.version, spec }, group, NOW)
    }

    // Promise: manager-quorum
    #[test]
    fn demotion_keeps_quorum_and_conflicts_if_racing() {
        let swarm = swarm();
        let demoted = |n, group: &RaftGroup| changed(&swarm, n, Some(group), |s| s.role = Role::Worker);
        let partitioned = group(&[1, 2, 3], &[1, 3]);
        assert_eq!(demoted(3, &partitioned), Err(Rejection::QuorumLoss));
        assert!(demoted(2, &partitioned).is_ok(), "an unreachable manager can be demoted");
        let all = group(&[1, 2, 3], &[1, 2, 3]);
        let (two, three) = (demoted(2, &all).unwrap(), demoted(3, &all).unwrap());
        let swarm = after(&swarm, &two).unwrap();
        assert!(matches!(after(&swarm, &three), Err(Conflict::Changed { .. })));
        let alone = state([node(1, Role::Manager).into()]);
        assert_eq!(changed(&alone, 1, None, |s| s.role = Role::Worker), Err(Rejection::LastManager));
    }

    #[test]
    fn promotion_needs_new_cert_unless_still_in_raft() {
        let swarm = swarm();
        let promoted_after = |state: &Snapshot, n| {
            let promoted = after(state, &changed(state, n, None, |s| s.role = Role::Manager).unwrap()).unwrap();
            promoted.cluster().unwrap().security.certificates.promoted_after.get(&id::<NodeId>(n)).copied()
        };
        assert_eq!(promoted_after(&swarm, 4), Some(swarm.index()));
        let demoted = after(&swarm, &changed(&swarm, 3, None, |s| s.role = Role::Worker).unwrap()).unwrap();
        assert_eq!(promoted_after(&demoted, 3), None);
    }

    #[test]
    fn activation_records_schedulable_since() {
        let since = |state: &Snapshot| state.node(&id(4)).unwrap().status.takes_tasks_since;
        let swarm = swarm();
        let drained =
            after(&swarm, &changed(&swarm, 4, None, |s| s.availability = Availability::Drain).unwrap()).unwrap();
        assert_ne!(since(&drained), NOW);
        let active = after(&drained, &changed(&drained, 4, None, |s| s.availability = Availability::Active).unwrap());
        assert_eq!(since(&active.unwrap()), NOW);
    }

    #[test]
    fn target_of_a_drain_ends_with_it() {
        let change =
            |state: &Snapshot, edit: &dyn Fn(&mut NodeSpec)| after(state, &changed(state, 4, None, edit).unwrap());
        let has_target = |state: &Snapshot| state.node(&id(4)).unwrap().spec.labels.contains_key(labels::DRAIN_TO);
        let named = change(&swarm(), &|s| _ = s.labels.insert(labels::DRAIN_TO.into(), "other".into())).unwrap();
        let drained = change(&named, &|s| s.availability = Availability::Drain).unwrap();
        assert!(has_target(&change(&drained, &|_| {}).unwrap()));
        for availability in [Availability::Active, Availability::Pause] {
            assert!(!has_target(&change(&drained, &|s| s.availability = availability).unwrap()));
        }
    }

    #[test]
    fn removal_rejects_managers_and_bounds_blocklist() {
        let swarm = swarm();
        let removed =
            |n, force, group: Option<&RaftGroup>| remove(&swarm, swarm.node(&id(n)).unwrap(), force, group, NOW);
        assert_eq!(removed(3, true, None), Err(Rejection::IsManager(id(3))));
        assert_eq!(
            removed(4, true, Some(&group(&[1, 4], &[1, 4]))),
            Err(Rejection::IsManager(id(4))),
            "the node is still a voter"
        );
        assert_eq!(removed(4, false, None), Err(Rejection::NotDown(id(4))));
        assert!(removed(4, true, None).is_ok());

        let mut full = Cluster::clone(swarm.cluster().unwrap());
        let until = |n: u64| NOW.plus(Duration::from_secs(n));
        full.removed_nodes = (100..100 + limits::REMOVED_NODES_MAX as u64).map(|n| (id(n), until(n))).collect();
        let mut tx = Transaction::new(NOW);
        tx.update(full);
        let swarm = after(&swarm, &tx).unwrap();
        let tx = remove(&swarm, swarm.node(&id(4)).unwrap(), true, None, NOW).unwrap();
        let blocked = after(&swarm, &tx).unwrap().cluster().unwrap().removed_nodes.clone();
        assert_eq!(blocked.len(), limits::REMOVED_NODES_MAX);
        let is_blocked = |n| blocked.contains_key(&id::<NodeId>(n));
        assert!(is_blocked(4) && !is_blocked(100), "the entry that expires first is evicted");
    }
}
