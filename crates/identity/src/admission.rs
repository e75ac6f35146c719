//! Determines a caller's role from this manager's replica of the cluster state. See docs/internals/adr/0003 for the
//! design. docs/internals/adr/0009 covers external CAs.
//!
//! A certificate carries the Raft log index at which a manager approved it. Once this replica has applied that index,
//! its own record of the node is authoritative. Until then, the replica cannot evaluate the certificate, because the
//! node may have joined or been promoted in entries that the replica has not applied yet.

use ca::IssuanceClaim;
use model::persisted::{FORMAT, PREVIOUS_FORMAT};
use model::{NodeId, OutdatedRelease, Role};
use rpc::{AccessDenied, Admission};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use store::{Snapshot, StoreClient};

/// Authorizes callers against this manager's applied state.
pub struct StoreAdmission(pub Arc<dyn StoreClient>);

impl Admission for StoreAdmission {
    fn current_role(&self, node: &NodeId, issued: &IssuanceClaim) -> Option<Role> {
        let state = self.0.local();
        current_role(&state, node, approved_at(&state, issued)?)
    }

    fn is_raft_peer(&self, node: &NodeId, issued: &IssuanceClaim) -> bool {
        let state = self.0.local();
        approved_at(&state, issued).is_some_and(|index| is_raft_peer(&state, node, index))
    }

    fn check_format(&self, node: &NodeId, stated: Option<u32>) -> Result<(), AccessDenied> {
        check_format(&self.0.local(), node, stated).map_err(AccessDenied::Outdated)
    }

    fn has_manager_at(&self, address: IpAddr) -> bool {
        let matches = |at: SocketAddr| at.ip().to_canonical() == address.to_canonical();
        self.0.local().managers().any(|(_, manager)| manager.addr.parse().is_ok_and(matches))
    }
}

/// Returns whether the state proves that a certificate is invalid. Unlike [`StoreAdmission`], it draws no conclusion from
/// what the state lacks, because the certificate may come from a history that this state has lost.
pub fn is_revoked(state: &Snapshot, peer: &ca::Peer, issued: &IssuanceClaim) -> bool {
    let Some(issued_from) = approved_at(state, issued) else { return true };
    was_removed(state, &peer.node_id)
        || (peer.role == Role::Manager && demoted_after(state, &peer.node_id).is_some_and(|at| issued_from <= at))
}

/// Returns the log index after which a node was last demoted. A manager that a forced cluster has left behind does not
/// count until it has returned as a worker, because it may still lead the old swarm.
pub fn demoted_after(state: &Snapshot, id: &NodeId) -> Option<u64> {
    let cluster = state.cluster()?;
    let (certificates, forks) = (&cluster.security.certificates, &cluster.forks);
    let is_former_member = state.node(id).is_some_and(|node| node.spec.role == Role::Worker && node.manager.is_none())
        && certificates.retired_raft_ids.iter().any(|(_, node)| node == id)
        && !forks.former_managers.contains_key(id);
    // Neither a forced cluster nor a release up to 0.5.0 records the index.
    let unrecorded = state.history().known_after.max(forks.forced.map_or(0, |(index, _)| index));
    certificates.demoted_after.get(id).copied().max(is_former_member.then_some(unrecorded))
}

/// Checks the release of a calling manager. One that states no format runs release 0.6.0 or, if its record says so, an
/// earlier one. A replica trusts that record only once it has seen a node of this release: while it replays older
/// entries, it would otherwise refuse the leader that it needs to catch up.
fn check_format(state: &Snapshot, id: &NodeId, stated: Option<u32>) -> Result<(), OutdatedRelease> {
    let is_recent = || state.nodes_by_format().next_back().is_some_and(|newest| newest.format() >= FORMAT);
    let Some(node) = state.node(id).filter(|_| is_recent()) else { return Ok(()) };
    node.check_format(stated.unwrap_or_else(|| node.format().min(PREVIOUS_FORMAT)))
}

/// Returns the Raft log index at which a certificate was approved, or `None` if the swarm never approved it.
fn approved_at(state: &Snapshot, issued: &IssuanceClaim) -> Option<u64> {
    issued.verified_index(state.cluster().and_then(|c| c.security.attestation.as_ref()))
}

/// Returns the highest role that a caller may act in. `issued_from` is the log index at which the caller's certificate
/// was approved.
fn current_role(state: &Snapshot, node: &NodeId, issued_from: u64) -> Option<Role> {
    if was_removed(state, node) {
        return None;
    }
    match state.node(node) {
        Some(_) if is_from_before_promotion(state, node, issued_from) => Some(Role::Worker),
        // A demoted manager keeps its rights until it leaves the Raft group, because it must take part in its own
        // removal.
        Some(node) if node.manager.is_some() => Some(Role::Manager),
        Some(node) => Some(node.spec.role),
        // The node existed at index `issued_from`, and this replica has applied that index. The node must therefore
        // have been removed since.
        None if has_applied(state, issued_from) => None,
        // The node may have just joined through another manager. Grant the least privilege, and leave further checks to
        // each RPC service.
        None => Some(Role::Worker),
    }
}

/// Returns true if the holder of a manager certificate may send Raft messages. A lagging replica may still see a
/// current manager as a worker, or not know it at all. If the replica rejected that manager's messages, it would never
/// catch up. The role is therefore checked only once the replica has applied the log up to `issued_from`.
fn is_raft_peer(state: &Snapshot, node: &NodeId, issued_from: u64) -> bool {
    if was_removed(state, node) {
        return false;
    }
    !has_applied(state, issued_from) || current_role(state, node, issued_from) == Some(Role::Manager)
}

/// Returns true if `state` includes all log entries up to `issued_from`. Always returns false for a state without a
/// cluster object.
fn has_applied(state: &Snapshot, issued_from: u64) -> bool {
    state.cluster().is_some() && issued_from <= state.index()
}

fn was_removed(state: &Snapshot, node: &NodeId) -> bool {
    state.cluster().is_some_and(|c| c.removed_nodes.contains_key(node))
}

/// Returns true if the certificate predates the node's latest promotion. Such a certificate grants only worker access.
/// If a manager is demoted and promoted again, its old certificate therefore does not regain manager access.
fn is_from_before_promotion(state: &Snapshot, node: &NodeId, issued_from: u64) -> bool {
    let promoted = state.cluster().and_then(|c| c.security.certificates.promoted_after.get(node));
    promoted.is_some_and(|after| issued_from <= *after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{ManagerStatus, Node, NodeSpec, Timestamp};
    use proptest::prelude::*;
    use store::{Store, Transaction};

    /// An event in one node's history, applied as one log entry.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum NodeEvent {
        Join(Role),
        Promote,
        EnterGroup,
        Demote,
        LeaveGroup,
        Remove,
        Other,
    }

    fn id() -> NodeId {
        "n".repeat(25).parse().unwrap()
    }

    struct Fixture {
        store: Store,
        index: u64,
    }

    impl Fixture {
        fn new() -> Fixture {
            let mut fixture = Fixture { store: Store::new(), index: 0 };
            let mut tx = Transaction::new(Timestamp(1));
            tx.create(crate::testing::cluster());
            fixture.apply(&tx);
            fixture
        }

        fn state(&self) -> Snapshot {
            self.store.snapshot()
        }

        fn apply(&mut self, tx: &Transaction) {
            self.index += 1;
            self.store.apply(self.index, tx).unwrap();
        }

        /// Applies an event as the API, the leader or the admitting manager would.
        fn apply_event(&mut self, event: NodeEvent) {
            let state = self.state();
            let mut cluster = model::Cluster::clone(state.cluster().unwrap());
            let mut tx = Transaction::new(Timestamp(1));
            let node = state.node(&id()).map(|n| Node::clone(n));
            match (event, node) {
                (NodeEvent::Join(role), None) if !was_removed(&state, &id()) => drop(tx.create(Node {
                    id: id(),
                    spec: NodeSpec { role, ..Default::default() },
                    ..model::testing::node("h1")
                })),
                (NodeEvent::Promote, Some(mut node)) if node.spec.role == Role::Worker => {
                    node.spec.role = Role::Manager;
                    tx.update(node);
                    cluster.security.certificates.promoted_after.insert(id(), state.index());
                    tx.update(cluster);
                }
                (NodeEvent::EnterGroup, Some(mut node)) if node.spec.role == Role::Manager => {
                    node.manager = Some(ManagerStatus { raft_id: 7, addr: "127.0.0.1:1".into() });
                    tx.update(node);
                }
                (NodeEvent::Demote, Some(mut node)) => {
                    node.spec.role = Role::Worker;
                    tx.update(node);
                }
                (NodeEvent::LeaveGroup, Some(mut node)) if node.spec.role == Role::Worker => {
                    node.manager = None;
                    tx.update(node);
                }
                (NodeEvent::Remove, Some(node)) if node.manager.is_none() && node.spec.role == Role::Worker => {
                    tx.remove(&node.id, node.meta.version);
                    cluster.removed_nodes.insert(id(), Timestamp(u64::MAX));
                    tx.update(cluster);
                }
                _ => drop(tx.update(cluster)),
            }
            self.apply(&tx);
        }
    }

    fn history(events: &[NodeEvent]) -> Fixture {
        let mut fixture = Fixture::new();
        events.iter().for_each(|s| fixture.apply_event(*s));
        fixture
    }

    // Promise: cert-demoted
    #[test]
    fn only_certificates_from_before_a_demotion_are_revoked() {
        let mut fixture = history(&[NodeEvent::Join(Role::Manager), NodeEvent::EnterGroup, NodeEvent::Demote]);
        let is_revoked = |fixture: &Fixture, role, issued| {
            let peer = ca::Peer { node_id: id(), role, cluster_id: fixture.state().cluster().unwrap().id.clone() };
            is_revoked(&fixture.state(), &peer, &IssuanceClaim::unattested(issued))
        };
        assert!(!is_revoked(&fixture, Role::Manager, 2), "it takes part in its own demotion");
        fixture.apply(&control::membership::clear_manager(&fixture.state(), &id(), Timestamp(1)).unwrap());
        assert!(is_revoked(&fixture, Role::Manager, 2) && !is_revoked(&fixture, Role::Worker, 2));
        assert!(!is_revoked(&fixture, Role::Manager, 99), "a lost history has promoted it again");
        fixture.apply_event(NodeEvent::Remove);
        assert!(is_revoked(&fixture, Role::Manager, 99) && is_revoked(&fixture, Role::Worker, 99));
    }

    // Promise: cert-demoted
    #[test]
    fn attack_08_demoted_manager_loses_manager_access() {
        use NodeEvent::{Demote, EnterGroup, Join, LeaveGroup, Promote, Remove};
        let manager = NodeEvent::Join(Role::Manager);
        // (case, history, certificate index, role, may use Raft)
        for (case, events, issued, role, raft) in [
            ("a manager", vec![manager, EnterGroup], 2, Some(Role::Manager), true),
            (
                "a manager takes part in its own demotion",
                vec![manager, EnterGroup, Demote],
                2,
                Some(Role::Manager),
                true,
            ),
            ("demoted", vec![manager, EnterGroup, Demote, LeaveGroup], 2, Some(Role::Worker), false),
            ("demoted before it was in the group", vec![manager, Demote], 2, Some(Role::Worker), false),
            ("promoted again, old certificate", vec![manager, Demote, Promote], 2, Some(Role::Worker), false),
            ("promoted again, new certificate", vec![manager, Demote, Promote], 4, Some(Role::Manager), true),
            ("promoted, but not applied here yet", vec![Join(Role::Worker)], 9, Some(Role::Worker), true),
            ("joined, but not applied here yet", vec![], 9, Some(Role::Worker), true),
            ("never a member", vec![], 1, None, false),
            ("removed", vec![manager, Demote, Remove], 2, None, false),
        ] {
            let state = history(&events).state();
            assert_eq!(current_role(&state, &id(), issued), role, "{case}");
            assert_eq!(is_raft_peer(&state, &id(), issued), raft, "{case}");
        }
    }

    // Promise: cert-removed
    #[test]
    fn attack_08_removed_node_is_rejected_after_eviction() {
        let fixture = history(&[NodeEvent::Join(Role::Manager), NodeEvent::Demote, NodeEvent::Remove]);
        let mut cluster = model::Cluster::clone(fixture.state().cluster().unwrap());
        cluster.removed_nodes.clear();
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(cluster);
        let mut fixture = fixture;
        fixture.apply(&tx);
        assert_eq!(current_role(&fixture.state(), &id(), 2), None);
        assert!(!is_raft_peer(&fixture.state(), &id(), 2));
    }

    /// Issues a manager certificate from the cluster's state.
    fn certificate(cluster: &model::Cluster, index: u64) -> IssuanceClaim {
        use ca::{CertificateGrant, Csr, Identity, LocalCa, NodeKey};
        let key = NodeKey::generate().unwrap();
        let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
        let grant = CertificateGrant { node_id: id(), role: Role::Manager, expiry: cluster.spec.node_cert_expiry };
        let now = std::time::Duration::from_secs(1_800_000_000);
        let chain =
            LocalCa::for_cluster(cluster).unwrap().issue_from(index, &csr, &grant, now, &seams::real::OsRand).unwrap();
        Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).unwrap().issuance().clone()
    }

    // Promise: ca-marks
    #[test]
    fn attack_09_forged_attestation_is_rejected() {
        let mut fixture = history(&[NodeEvent::Join(Role::Worker)]);
        let behind = fixture.state();
        let unattested = certificate(behind.cluster().unwrap(), 2);
        let set = |fixture: &mut Fixture, attestation_key: &model::AttestationKey| {
            let mut cluster = model::Cluster::clone(fixture.state().cluster().unwrap());
            cluster.security.attestation = Some(attestation_key.clone());
            let mut tx = Transaction::new(Timestamp(1));
            tx.update(cluster);
            fixture.apply(&tx);
            fixture.state()
        };
        let key = ca::generate_attestation_key(&seams::real::OsRand);
        set(&mut fixture, &key);
        fixture.apply_event(NodeEvent::Promote);
        fixture.apply_event(NodeEvent::EnterGroup);
        let optional = fixture.state();
        let (cluster, index) = (model::Cluster::clone(optional.cluster().unwrap()), optional.index());
        let enforced = set(&mut fixture, &model::AttestationKey { required: true, ..key });
        let mut evil = cluster.clone();
        evil.security.attestation = Some(ca::generate_attestation_key(&seams::real::OsRand));
        let (good, forged) = (certificate(&cluster, index), certificate(&evil, index));
        let raft = |state: &Snapshot, issued: &IssuanceClaim| {
            approved_at(state, issued).is_some_and(|index| is_raft_peer(state, &id(), index))
        };
        for (case, state, issued, admitted) in [
            ("the newest certificate, at a lagging replica", &behind, &good, true),
            ("the newest certificate", &optional, &good, true),
            ("the newest certificate, when attestations are required", &enforced, &good, true),
            ("forged", &optional, &forged, false),
            ("forged, when attestations are required", &enforced, &forged, false),
            ("a certificate from before the promotion", &optional, &unattested, false),
            ("the highest possible index", &optional, &IssuanceClaim::unattested(u64::MAX), true),
            (
                "the highest index, when attestations are required",
                &enforced,
                &IssuanceClaim::unattested(u64::MAX),
                false,
            ),
        ] {
            assert_eq!(raft(state, issued), admitted, "{case}");
        }
    }

    #[test]
    fn manager_with_empty_state_accepts_raft_peers() {
        let state = Store::new().snapshot();
        assert!(is_raft_peer(&state, &id(), 0));
        assert_eq!(current_role(&state, &id(), 0), Some(Role::Worker));
    }

    fn any_event() -> impl Strategy<Value = NodeEvent> {
        prop::sample::select(vec![
            NodeEvent::Join(Role::Worker),
            NodeEvent::Join(Role::Manager),
            NodeEvent::Promote,
            NodeEvent::EnterGroup,
            NodeEvent::Demote,
            NodeEvent::LeaveGroup,
            NodeEvent::Remove,
            NodeEvent::Other,
        ])
    }

    proptest! {
        /// A replica always accepts Raft messages from a current manager that presents its newest certificate, no
        /// matter how far the replica lags. An up-to-date replica never admits a former manager.
        // Promise: cert-behind
        #[test]
        fn replicas_admit_current_but_not_former_managers(
            events in prop::collection::vec(any_event(), 1..14),
        ) {
            let mut fixture = Fixture::new();
            let mut replicas = vec![fixture.state()];
            for s in &events {
                fixture.apply_event(*s);
                replicas.push(fixture.state());
            }
            let now = fixture.state();
            let role_in = |s: &Snapshot| s.node(&id()).map(|n| n.spec.role);
            let granted = replicas.iter().filter(|s| role_in(s) == Some(Role::Manager));
            let issued: Vec<u64> = granted.map(Snapshot::index).collect();
            let is_manager = role_in(&now) == Some(Role::Manager);
            if let (true, Some(newest)) = (is_manager, issued.last()) {
                for replica in replicas.iter().filter(|c| c.index() > 0) {
                    prop_assert!(is_raft_peer(replica, &id(), *newest), "locked out at {}", replica.index());
                }
            }
            let out = now.node(&id()).is_none_or(|n| n.spec.role == Role::Worker && n.manager.is_none());
            for certificate in &issued {
                if out {
                    prop_assert!(!is_raft_peer(&now, &id(), *certificate));
                    prop_assert_ne!(current_role(&now, &id(), *certificate), Some(Role::Manager));
                }
            }
        }
    }

    // Promise: upgrade-refusal
    #[test]
    fn manager_of_a_refused_release_is_recognized() {
        let old = PREVIOUS_FORMAT - 1;
        for (case, own, stored, stated, is_accepted) in [
            ("a rolling upgrade", FORMAT, PREVIOUS_FORMAT, None, true),
            ("all daemons were just switched", FORMAT, old, Some(FORMAT), true),
            ("this replica replays old entries", old, old, None, true),
            ("the caller was not switched", FORMAT, old, None, false),
            ("the caller was downgraded", FORMAT, FORMAT, None, false),
        ] {
            let (store, mut tx) = (store::Store::new(), store::Transaction::default());
            for (name, format) in [("own", own), ("caller", stored)] {
                let mut node = model::testing::node(name);
                node.description.as_mut().unwrap().reads_format = format;
                tx.create(node);
            }
            store.apply(1, &tx).unwrap();
            let checked = check_format(&store.snapshot(), &model::testing::node("caller").id, stated);
            assert_eq!(checked.is_ok(), is_accepted, "{case}: {checked:?}");
        }
    }
}
