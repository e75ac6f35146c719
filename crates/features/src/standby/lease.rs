//! Grants the leases of the nodes that have standbys, and records their expiry. ADR 32 has the protocol.
//!
//! `dispatcher::leases` answers the requests of `agent::lease`, and `engine::Suspension` enforces the deadline.

use control::eligibility::is_down;
use control::volume_moves::group::{current_copies, locate};
use model::{
    Lease, LeaseIntent, LeaseRequest, LeaseResponse, LeaseState, Node, NodeId, NodeState, OperationPhase, Standby,
    Timestamp, VolumeName, limits,
};
use std::collections::BTreeSet;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// A manager that lags this long no longer counts toward a renewal. Shorter lags follow elections and precede the death of
/// a server, which must not find the lease ended.
const LAG_MAX: Duration = Duration::from_secs(10);

/// Tells for how long a Raft member has not been voting, which the state of its node does not show.
type Lag<'a> = &'a dyn Fn(u64) -> Option<Duration>;

/// Returns the state of the node's lease, if that has all of the volumes.
pub(crate) fn state_for<'v>(
    snapshot: &Snapshot,
    node: &NodeId,
    mut volumes: impl Iterator<Item = &'v VolumeName>,
) -> Option<LeaseState> {
    snapshot
        .node(node)?
        .status
        .lease
        .as_ref()
        .filter(|lease| volumes.all(|name| lease.volumes.contains(name)))
        .map(|lease| lease.state)
}

/// Returns true if the node may still run a container with one of the volumes, although it is down.
pub(crate) fn is_held_on_any<'v>(
    snapshot: &Snapshot,
    node: &NodeId,
    mut volumes: impl Iterator<Item = &'v VolumeName>,
) -> bool {
    volumes.any(|name| state_for(snapshot, node, std::iter::once(name)) == Some(LeaseState::Held))
}

/// Returns true if a majority could renew the holder's lease after the loss of any other node.
pub(super) fn can_lose_a_manager(snapshot: &Snapshot, holder: &NodeId, lag: Lag<'_>) -> bool {
    let is_up = |node: &Node| node.status.state == NodeState::Ready || node.id == *holder;
    let up = snapshot.managers().filter(|(node, manager)| is_up(node) && lag(manager.raft_id) < Some(LAG_MAX)).count();
    up > snapshot.managers().count() / 2 + 1
}

/// Returns true while a node has a lease that its next request will end, because no manager is to spare. A manager that is
/// stopping waits for that, since the next one to stop would take the quorum with it.
pub fn is_any_at_risk(snapshot: &Snapshot) -> bool {
    let mut holders =
        snapshot.nodes().filter(|node| node.status.lease.is_some() && node.status.state == NodeState::Ready);
    holders.any(|node| !can_lose_a_manager(snapshot, &node.id, &|_| None))
}

/// Answers a node's request from a linearizable `snapshot`. The response is valid once the transaction is committed.
pub fn answer(
    snapshot: &Snapshot,
    id: &NodeId,
    request: &LeaseRequest,
    lag: Lag<'_>,
    now: Timestamp,
) -> (LeaseResponse, Option<Transaction>) {
    let asked = request.volumes.iter().take(limits::PROTECTED_VOLUMES_MAX);
    let lost = asked.filter(|name| is_taken_over(snapshot, id, name)).cloned().collect::<BTreeSet<_>>();
    let Some(node) = snapshot.node(id).filter(|node| !is_down(Some(node))) else {
        return (LeaseResponse { lost, ..LeaseResponse::default() }, None);
    };
    let is_possible = request.intent != LeaseIntent::Release && can_lose_a_manager(snapshot, id, lag);
    let (stored, volumes) =
        (node.status.lease.as_deref(), if is_possible { wanted(snapshot, id) } else { BTreeSet::new() });
    let lease = match stored.filter(|lease| lease.volumes == volumes) {
        _ if volumes.is_empty() => None,
        Some(lease) if request.enforced == Some(lease.epoch) => {
            Some(Lease { state: LeaseState::Held, ..lease.clone() })
        }
        Some(lease) if lease.state == LeaseState::Offered => Some(lease.clone()),
        _ => Some(Lease { epoch: snapshot.index(), volumes, state: LeaseState::Offered }),
    };
    let transaction = (lease.as_ref() != stored).then(|| store(node, lease.clone(), now));
    (LeaseResponse { is_granted: true, lease, lost, is_handing_over: false }, transaction)
}

/// Returns the nodes that hold a lease, and get no renewal.
pub fn expiring(snapshot: &Snapshot) -> impl Iterator<Item = &Node> {
    let is_held = |node: &Node| node.status.lease.as_ref().is_some_and(|lease| lease.state == LeaseState::Held);
    snapshot.nodes().filter(move |node| is_down(Some(node)) && is_held(node)).map(AsRef::as_ref)
}

/// Records the expiry. The caller must have seen this version of the node as [`expiring`] for [`Lease::EXPIRY_WAIT`].
pub fn expire(node: &Node, now: Timestamp) -> Transaction {
    store(node, node.status.lease.as_deref().map(|lease| Lease { state: LeaseState::Expired, ..lease.clone() }), now)
}

fn store(node: &Node, lease: Option<Lease>, now: Timestamp) -> Transaction {
    let (mut node, mut transaction) = (node.clone(), Transaction::new(now));
    node.status.lease = lease.map(Box::new);
    transaction.update(node);
    transaction
}

/// Returns the node's volumes that a failover could take over.
fn wanted(snapshot: &Snapshot, node: &NodeId) -> BTreeSet<VolumeName> {
    // An operation that fails opens its standbys again.
    let may_reopen = |standby: &Standby| {
        snapshot.volume_operations().any(|own| own.is_in_progress() && own.details.closed.contains(&standby.id))
    };
    let usable = snapshot
        .standbys()
        .filter(|own| own.source == *node && own.usable_round().is_some() && (!own.is_closed || may_reopen(own)));
    usable.flat_map(|own| &own.volumes).take(limits::PROTECTED_VOLUMES_MAX).cloned().collect()
}

/// Returns true if the volume's services use another node's copy, or are switching to it.
fn is_taken_over(snapshot: &Snapshot, node: &NodeId, name: &VolumeName) -> bool {
    let volume = locate(snapshot, name);
    let has_left = current_copies(&volume).next().is_some() && current_copies(&volume).all(|copy| copy.node != *node);
    has_left
        || snapshot.operations_of(name).any(|own| {
            own.phase == OperationPhase::Activating && own.source.as_ref() == Some(node) && own.target != own.source
        })
}
