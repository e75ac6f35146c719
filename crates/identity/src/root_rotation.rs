//! Root CA rotation (SwarmKit ca/reconciler.go, controlapi/ca_rotation.go).
//!
//! A rotation starts with a new root that the old one cross-signs. From then on, the new root signs node certificates,
//! nodes trust both roots, and every node renews its certificate. The rotation ends when every node reports that it has
//! a new certificate and trusts the new root. The old root is then dropped, and the join tokens are regenerated. All
//! progress is in the store: in the cluster object and the node descriptions. The rotation waits for nodes that are
//! down, so a node that will not return must be removed.

use crate::error::{CertificateError, internal};
use crate::progress::RolloutProgress;
use crate::signers::{CertificateSigner, EXTERNAL_CA_TIMEOUT};
use ca::RootDescription;
use control::change::cluster::NewRoot;
use model::{Cluster, Node, NodeId, NodeState, RootCa, RootRotation, Timestamp};
use seams::Rand;
use std::fmt;
use std::time::Duration;
use store::Snapshot;
use tokio::time::Instant;

/// The maximum number of nodes listed in a message.
const LISTED_NODES_MAX: usize = 5;

/// The next step of a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RotationStep {
    /// No rotation is in progress.
    Idle,
    /// These nodes have not switched to the new root yet.
    Wait(Vec<PendingNode>),
    /// All nodes have switched, so the old root can be dropped.
    Finish,
}

/// A node that a rotation is waiting for.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PendingNode {
    node: NodeId,
    hostname: String,
    state: NodeState,
    missing: MissingItem,
}

/// The part of the rotation that a node has not completed, according to its own report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MissingItem {
    /// The node has not reported its TLS information.
    Report,
    /// The node has no certificate from the new root.
    Certificate,
    /// The node does not trust the new root.
    Trust,
}

/// Returns the progress of the current rotation.
pub fn progress(state: &Snapshot, rand: &dyn Rand) -> RolloutProgress {
    match next_step(state) {
        RotationStep::Idle => RolloutProgress::Idle,
        RotationStep::Wait(pending) => {
            RolloutProgress::Waiting(format!("the root CA rotation is waiting for {}", PendingNodeList(&pending)))
        }
        // It is safe for a node to join after this check, because the new root issues its certificate.
        RotationStep::Finish => {
            state.cluster().and_then(|c| finish(c, rand)).map_or(RolloutProgress::Idle, |cluster| {
                RolloutProgress::Complete(
                    Box::new(cluster),
                    "the root CA rotation is complete; the join tokens have been regenerated",
                )
            })
        }
    }
}

/// Returns the next step of the current rotation.
fn next_step(state: &Snapshot) -> RotationStep {
    let rotation = state.cluster().and_then(|c| c.security.root_rotation.as_ref());
    let Some(rotation) = rotation else { return RotationStep::Idle };
    // Parse the root once, because there may be 10,000 nodes.
    let issuer = ca::describe_root(&rotation.new.cert_pem);
    let root_pem = rotation.new.cert_pem.trim();
    let pending: Vec<PendingNode> =
        state.nodes().filter_map(|node| pending_node(node, issuer.as_ref(), root_pem)).collect();
    if pending.is_empty() { RotationStep::Finish } else { RotationStep::Wait(pending) }
}

fn pending_node(node: &Node, issuer: Option<&RootDescription>, root_pem: &str) -> Option<PendingNode> {
    let reported = node.description.as_ref().and_then(|d| d.tls.as_ref());
    let missing = match reported {
        None => MissingItem::Report,
        Some(tls) => {
            let has_new_issuer = issuer.is_some_and(|i| {
                (&i.subject_der, &i.public_key_der) == (&tls.issuer_subject_der, &tls.issuer_public_key_der)
            });
            if !has_new_issuer {
                MissingItem::Certificate
            } else if !tls.trust_root_pem.contains(root_pem) {
                MissingItem::Trust
            } else {
                return None;
            }
        }
    };
    let hostname = node.description.as_ref().map(|d| d.hostname.clone()).unwrap_or_default();
    Some(PendingNode { node: node.id.clone(), hostname, state: node.status.state, missing })
}

/// How to handle a request for a new root.
#[derive(Debug)]
enum RotationPlan {
    /// No new rotation starts, because the requested root is already the current root or the rotation's target. Holds
    /// the updated cluster.
    Immediate(Box<Cluster>),
    /// Cross-sign this root, and start a rotation to it.
    RotateTo(RootCa),
}

/// Plans how to handle a request for a new root. If a rotation is in progress, the requested root becomes the
/// rotation's new target, and nodes that switched to the previous target must switch again. Requesting the current root
/// cancels the rotation.
///
/// A request for the current root or the target root also updates that root's private key. If the request includes the
/// key, the key is stored. If not, the stored key is removed, and an external CA must sign the certificates.
fn plan_rotation(
    cluster: &Cluster,
    new_root: NewRoot,
    now: Duration,
    rand: &dyn Rand,
) -> Result<RotationPlan, CertificateError> {
    let mut cluster = cluster.clone();
    let new = match new_root {
        NewRoot::Generated => ca::generate_root(now, rand).map_err(internal)?,
        NewRoot::Given { cert_pem, key_pem } => ca::validate_root(&cert_pem, &key_pem, now, rand)?,
        NewRoot::External { cert_pem } => {
            let cert_pem = ca::validate_root_certificate(&cert_pem, now)?;
            RootCa { cert_pem, key_pem: String::new() }
        }
    };
    if new.has_certificate(&cluster.root_ca.cert_pem) {
        let key_added = update_key(&mut cluster.root_ca, new);
        cluster.security.root_rotation = None;
        if key_added {
            remove_external_cas(&mut cluster);
        }
        return Ok(RotationPlan::Immediate(Box::new(cluster)));
    }
    if let Some(rotation) = cluster.security.root_rotation.as_mut().filter(|r| new.has_certificate(&r.new.cert_pem)) {
        if update_key(&mut rotation.new, new) {
            remove_external_cas(&mut cluster);
        }
        return Ok(RotationPlan::Immediate(Box::new(cluster)));
    }
    if !cluster.root_ca.has_key() && !new.has_key() {
        return Err(CertificateError::Invalid(
            "rotating from one external CA to a different external CA is not supported".into(),
        ));
    }
    Ok(RotationPlan::RotateTo(new))
}

/// Adds or removes the root's key to match `requested`. Returns true if the key was added.
fn update_key(root: &mut RootCa, requested: RootCa) -> bool {
    let had_key = root.has_key();
    if had_key != requested.has_key() {
        root.key_pem = requested.key_pem;
    }
    root.has_key() && !had_key
}

/// Removes the external CAs that are configured for the signing root (the root that issues node certificates). This is
/// called when a user supplies that root's private key so that the managers can sign locally. If an external CA stayed
/// configured, the managers would keep calling it, even after it was shut down.
fn remove_external_cas(cluster: &mut Cluster) {
    let gone = cluster.external_cas_of(cluster.signing_root());
    let gone: Vec<model::ExternalCa> = gone.into_iter().cloned().collect();
    cluster.spec.external_cas.retain(|ca| !gone.contains(ca));
}

/// Returns a copy of `cluster` that is rotating to the root `new`.
fn with_rotation(cluster: &Cluster, new: RootCa, cross_signed_pem: String, now: Duration) -> Cluster {
    let mut cluster = cluster.clone();
    let started_at = Timestamp::from_unix(now);
    cluster.security.root_rotation = Some(RootRotation { new, cross_signed_pem, started_at });
    cluster
}

/// Starts a rotation for a cluster that holds the old root's key.
#[cfg(test)]
pub(crate) fn begin(
    cluster: &Cluster,
    new_root: NewRoot,
    now: Duration,
    rand: &dyn Rand,
) -> Result<Cluster, CertificateError> {
    match plan_rotation(cluster, new_root, now, rand)? {
        RotationPlan::Immediate(cluster) => Ok(*cluster),
        RotationPlan::RotateTo(new) => {
            let crossed = ca::cross_sign(&new, &cluster.root_ca, now, rand)?;
            Ok(with_rotation(cluster, new, crossed, now))
        }
    }
}

/// Returns the cluster with the new root in place of the old one and with new join tokens, or `None` if no rotation is
/// in progress.
fn finish(cluster: &Cluster, rand: &dyn Rand) -> Option<Cluster> {
    let mut cluster = cluster.clone();
    let old = std::mem::replace(&mut cluster.root_ca, cluster.security.root_rotation.take()?.new);
    // An external CA without an explicit root certificate is assumed to sign for the current root. The current root has
    // just changed, but the CA has only the old root's key. Pin the CA to the old root.
    for ca in cluster.spec.external_cas.iter_mut().filter(|ca| ca.ca_cert_pem.trim().is_empty()) {
        ca.ca_cert_pem.clone_from(&old.cert_pem);
    }
    cluster.join_tokens = ca::generate_join_tokens(&cluster.root_ca.cert_pem, rand);
    Some(cluster)
}

// === impl CertificateSigner (changes of the root) ===

impl CertificateSigner {
    /// Returns the cluster with a rotation started (SwarmKit controlapi/ca_rotation.go `validateCAConfig`). If an
    /// external CA holds the old root's key, it cross-signs the new root.
    ///
    /// # Errors
    /// Returns [`CertificateError::Invalid`] if the root is unusable or a required external CA is unreachable.
    pub async fn begin_rotation(&self, cluster: &Cluster, new_root: NewRoot) -> Result<Cluster, CertificateError> {
        let brings_key =
            matches!(&new_root, NewRoot::Given { cert_pem, .. } if cluster.root_ca.has_certificate(cert_pem));
        if !cluster.root_ca.has_key() && !brings_key {
            self.require_reachable_ca(cluster, &cluster.root_ca, "current").await?;
        }
        let is_external = matches!(new_root, NewRoot::External { .. });
        let (now, rand) = (self.seams.clock.unix_now(), &*self.seams.rand);
        let new = match plan_rotation(cluster, new_root, now, rand)? {
            RotationPlan::Immediate(cluster) => {
                if is_external {
                    self.require_reachable_ca(&cluster, cluster.signing_root(), "desired").await?;
                }
                return Ok(*cluster);
            }
            RotationPlan::RotateTo(new) => new,
        };
        if is_external {
            self.require_reachable_ca(cluster, &new, "desired").await?;
        }
        let crossed = if cluster.root_ca.has_key() {
            ca::cross_sign(&new, &cluster.root_ca, now, rand)?
        } else {
            self.cross_sign_externally(cluster, &new).await?
        };
        Ok(with_rotation(cluster, new, crossed, now))
    }

    /// Checks that each root without a local key has a reachable external CA.
    ///
    /// # Errors
    /// Returns [`CertificateError::Invalid`] if such a root has no reachable external CA.
    pub async fn check_external_cas(&self, cluster: &Cluster) -> Result<(), CertificateError> {
        let next = cluster.security.root_rotation.as_ref().map(|r| (&r.new, "next"));
        for (root, which) in [Some((&cluster.root_ca, "current")), next].into_iter().flatten() {
            if !root.has_key() {
                self.require_reachable_ca(cluster, root, which).await?;
            }
        }
        Ok(())
    }

    async fn require_reachable_ca(
        &self,
        cluster: &Cluster,
        root: &RootCa,
        which: &str,
    ) -> Result<(), CertificateError> {
        let urls: Vec<&str> = cluster.external_cas_of(root).into_iter().map(|ca| ca.url.as_str()).collect();
        if self.is_any_reachable(&root.cert_pem, &urls).await {
            return Ok(());
        }
        Err(CertificateError::Invalid(format!(
            "there must be at least one valid, reachable external CA corresponding to the {which} CA certificate"
        )))
    }

    async fn cross_sign_externally(&self, cluster: &Cluster, new: &RootCa) -> Result<String, CertificateError> {
        let body = ca::cross_sign_request(new)?;
        let urls: Vec<String> =
            cluster.external_cas_of(&cluster.root_ca).into_iter().map(|ca| ca.url.clone()).collect();
        let validate = |status, response: &[u8]| {
            let (now, rand) = (self.seams.clock.unix_now(), &*self.seams.rand);
            ca::parse_cross_sign_response(new, &cluster.root_ca, (status, response), now, rand)
                .map_err(|e| e.to_string())
        };
        let deadline = Instant::now() + EXTERNAL_CA_TIMEOUT;
        self.request_from_each(deadline, &cluster.root_ca.cert_pem, &urls, &body, validate)
            .await
            .map_err(|e| internal(format_args!("unable to generate a cross-signed certificate for root rotation: {e}")))
    }
}

/// Formats the pending nodes for a message.
struct PendingNodeList<'a>(&'a [PendingNode]);

impl fmt::Display for PendingNodeList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of the nodes:", self.0.len())?;
        for (n, a) in self.0.iter().take(LISTED_NODES_MAX).enumerate() {
            let missing = match a.missing {
                MissingItem::Report => "has not reported its certificate",
                MissingItem::Certificate => "has no certificate from the new root CA yet",
                MissingItem::Trust => "does not trust the new root CA yet",
            };
            let down = if a.state == NodeState::Ready { "" } else { " and is not ready: bring it back or remove it" };
            write!(f, "{} {} ({}) {missing}{down}", if n == 0 { "" } else { ";" }, a.hostname, a.node)?;
        }
        if self.0.len() > LISTED_NODES_MAX { write!(f, "; …") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ca::{CertificateGrant, Csr, Identity, LocalCa, NodeKey};
    use model::{NodeDescription, NodeTls, Role, testing};
    use proptest::prelude::*;
    use seams::real::OsRand;
    use store::{Store, Transaction};

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn node_id(n: usize) -> NodeId {
        testing::id(n as u64)
    }

    fn node(n: usize, tls: Option<NodeTls>) -> Node {
        let description = NodeDescription { hostname: format!("host{n}"), tls, ..Default::default() };
        Node { id: node_id(n), description: Some(description), ..testing::node("") }
    }

    fn state(cluster: &Cluster, nodes: &[Node]) -> Snapshot {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(1));
        tx.create(cluster.clone());
        nodes.iter().for_each(|n| _ = tx.create(n.clone()));
        store.apply(1, &tx).unwrap();
        store.snapshot()
    }

    /// Issues a node identity from the cluster's current state.
    fn identity(cluster: &Cluster, n: usize) -> Identity {
        let key = NodeKey::generate().unwrap();
        let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
        let expiry = cluster.spec.node_cert_expiry;
        let grant = CertificateGrant { node_id: node_id(n), role: Role::Worker, expiry };
        let chain = LocalCa::for_cluster(cluster).unwrap().issue_from(5, &csr, &grant, NOW, &OsRand).unwrap();
        Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).unwrap()
    }

    fn rotating() -> (Cluster, Cluster) {
        let before = crate::testing::cluster();
        let during = begin(&before, NewRoot::Generated, NOW, &OsRand).unwrap();
        (before, during)
    }

    // Promise: root-end
    #[test]
    fn rotation_finishes_once_all_nodes_have_switched() {
        let (before, during) = rotating();
        let old = identity(&before, 1);
        let both = old.with_trust(during.trusted_roots_pem()).unwrap();
        let moved = identity(&during, 1);
        let blind = NodeTls { trust_root_pem: before.root_ca.cert_pem.clone(), ..moved.tls() };
        for (case, reported, missing) in [
            ("reported nothing", None, Some(MissingItem::Report)),
            ("old certificate, old trust", Some(old.tls()), Some(MissingItem::Certificate)),
            ("old certificate, both roots", Some(both.tls()), Some(MissingItem::Certificate)),
            ("new certificate, old trust", Some(blind), Some(MissingItem::Trust)),
            ("moved over", Some(moved.tls()), None),
        ] {
            let nodes = [node(1, reported), node(2, Some(identity(&during, 2).tls()))];
            assert_eq!(next_step(&state(&before, &nodes)), RotationStep::Idle, "{case}");
            let expected = match missing {
                None => RotationStep::Finish,
                Some(missing) => RotationStep::Wait(vec![PendingNode {
                    node: node_id(1),
                    hostname: "host1".into(),
                    state: NodeState::Ready,
                    missing,
                }]),
            };
            assert_eq!(next_step(&state(&during, &nodes)), expected, "{case}");
        }
        let after = finish(&during, &OsRand).unwrap();
        assert_eq!(after.root_ca, during.security.root_rotation.unwrap().new);
        assert!(after.join_tokens.worker != before.join_tokens.worker && after.security.root_rotation.is_none());
        let token: ca::JoinToken = after.join_tokens.worker.parse().unwrap();
        assert_eq!(token.check_root(&after.root_ca.cert_pem), Ok(()));
        assert_eq!(during.join_tokens, before.join_tokens, "the old tokens stay valid until the end");
        assert_eq!(finish(&after, &OsRand), None);
    }

    fn external_ca(root_pem: &str) -> model::ExternalCa {
        let url = "https://ca.example.org/sign".into();
        model::ExternalCa { url, options: Default::default(), ca_cert_pem: root_pem.to_owned() }
    }

    // Promise: ca-signs
    #[test]
    fn supplying_external_root_key_makes_managers_sign() {
        let mut cluster = crate::testing::cluster();
        let other = ca::generate_root(NOW, &OsRand).unwrap().cert_pem;
        let root = cluster.root_ca.clone();
        let bring = || NewRoot::Given { cert_pem: root.cert_pem.clone(), key_pem: root.key_pem.clone() };
        cluster.spec.external_cas = vec![external_ca(&root.cert_pem), external_ca(""), external_ca(&other)];
        let same = begin(&cluster, bring(), NOW, &OsRand).unwrap();
        assert!(same.uses_external_ca(), "the key was already local, so the external CA keeps signing");
        cluster.root_ca.key_pem.clear();
        let own = begin(&cluster, bring(), NOW, &OsRand).unwrap();
        assert!(own.root_ca.has_key() && !own.uses_external_ca());
        assert_eq!(own.spec.external_cas, [external_ca(&other)]);
    }

    // Promise: ca-signs
    #[test]
    fn external_ca_stays_pinned_to_the_old_root() {
        let mut before = crate::testing::cluster();
        before.spec.external_cas = vec![external_ca("")];
        assert!(before.uses_external_ca());
        let during = begin(&before, NewRoot::Generated, NOW, &OsRand).unwrap();
        let after = finish(&during, &OsRand).unwrap();
        assert!(!during.uses_external_ca() && !after.uses_external_ca(), "the external CA lacks the new key");
        assert_eq!(after.external_cas_of(&before.root_ca).len(), 1, "it stays configured, pinned to the old root");
    }

    #[test]
    fn pending_nodes_are_listed() {
        let nodes: Vec<Node> = (1..=6).map(|n| node(n, None)).collect();
        let (_, during) = rotating();
        let RotationStep::Wait(mut pending) = next_step(&state(&during, &nodes)) else { panic!("expected Wait") };
        pending[0].state = NodeState::Down;
        let message = PendingNodeList(&pending).to_string();
        assert!(message.starts_with("6 of the nodes: host1 ("), "{message}");
        assert!(message.contains("is not ready: bring it back or remove it; host2 ("), "{message}");
        assert!(message.ends_with("; …"), "{message}");
    }

    // Promise: root-again
    #[test]
    fn rotation_can_be_retargeted_or_canceled() {
        let (before, first) = rotating();
        let second = begin(&first, NewRoot::Generated, NOW, &OsRand).unwrap();
        assert_eq!(second.root_ca, before.root_ca);
        assert_ne!(second.signing_root(), first.signing_root());
        // A node that switched to the first target is still trusted by all nodes, but it must switch to the second
        // target.
        let moved = identity(&first, 1);
        assert!(moved.with_trust(before.root_ca.cert_pem.clone()).is_ok());
        assert!(moved.with_trust(second.trusted_roots_pem()).is_ok());
        assert!(matches!(next_step(&state(&second, &[node(1, Some(moved.tls()))])), RotationStep::Wait(_)));

        let given = |root: &RootCa| NewRoot::Given { cert_pem: root.cert_pem.clone(), key_pem: root.key_pem.clone() };
        let again = begin(&second, given(second.signing_root()), NOW, &OsRand).unwrap();
        assert_eq!(again, second, "the same target changes nothing");
        let canceled = begin(&second, given(&before.root_ca), NOW, &OsRand).unwrap();
        assert_eq!(canceled, before);
    }

    // Promise: root-again
    #[test]
    fn unusable_root_is_rejected_with_a_reason() {
        let cluster = crate::testing::cluster();
        let root = || ca::generate_root(NOW, &OsRand).unwrap();
        let (a, b) = (root(), root());
        let aged = ca::generate_root(NOW - Duration::from_secs(630_720_000), &OsRand).unwrap();
        for (cert_pem, key_pem, message) in [
            ("junk".to_owned(), a.key_pem.clone(), "could not parse the desired CA certificate"),
            (format!("{}{}", a.cert_pem, b.cert_pem), a.key_pem.clone(), "cannot contain multiple certificates"),
            (a.cert_pem.clone(), b.key_pem.clone(), "the key does not match the certificate"),
            (a.cert_pem.clone(), "junk".into(), "PKCS#8"),
            (aged.cert_pem.clone(), aged.key_pem.clone(), "CA certificate expires too soon"),
        ] {
            let rejected = begin(&cluster, NewRoot::Given { cert_pem, key_pem }, NOW, &OsRand).unwrap_err();
            let CertificateError::Invalid(text) = &rejected else { panic!("{rejected:?}") };
            assert!(text.contains(message), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// Starts, cancels and finishes rotations in random order, and checks that no node is locked out. After each
        /// step, the cluster must still trust the certificate of an existing node. During a rotation, that node must
        /// also trust newly issued certificates.
        // Promise: root-between
        #[test]
        fn consecutive_states_trust_each_other(moves in prop::collection::vec(0..3_u8, 1..5)) {
            let mut cluster = crate::testing::cluster();
            let mut node_of_before = identity(&cluster, 1);
            for m in moves {
                let next = match m {
                    0 => begin(&cluster, NewRoot::Generated, NOW, &OsRand).unwrap(),
                    1 => {
                        let root = cluster.root_ca.clone();
                        let given = NewRoot::Given { cert_pem: root.cert_pem, key_pem: root.key_pem };
                        begin(&cluster, given, NOW, &OsRand).unwrap()
                    }
                    _ => {
                        // A rotation finishes only after every node has switched.
                        node_of_before = identity(&cluster, 1);
                        finish(&cluster, &OsRand).unwrap_or_else(|| cluster.clone())
                    }
                };
                prop_assert!(node_of_before.with_trust(next.trusted_roots_pem()).is_ok());
                let newcomer = identity(&next, 2);
                prop_assert!(newcomer.with_trust(node_of_before.root_pem.clone()).is_ok()
                    || next.security.root_rotation.is_none());
                node_of_before = node_of_before.with_trust(next.trusted_roots_pem()).unwrap();
                cluster = next;
            }
        }
    }
}
