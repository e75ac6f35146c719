//! Join token handling on a manager: rate-limited validation, use counting, and creation of the node.

use ca::{JoinGrant, JoinTokenLimiter};
use model::{
    AuditEntry, AuditSection, Availability, Cluster, Meta, Node, NodeId, NodeSpec, NodeStatus, Timestamp, limits,
};
use parking_lot::Mutex;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use store::{Check, Snapshot, Transaction};
use tokio::time::Instant;
use tonic::Status;

/// The maximum number of attempts to commit a join or its rollback. An attempt fails if the cluster object changes
/// concurrently, usually because many nodes join with the same token.
pub(crate) const ATTEMPTS: u32 = 24;
/// The maximum delay before a retry.
pub(crate) const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);
/// The minimum length of the secret that a joining node generates to identify its join across retries. The minimum is
/// the length of an object ID, whose 25 base-36 digits hold 128 bits.
const SECRET_BYTES_MIN: usize = 25;
const SECRET_BYTES_MAX: usize = 128;

/// Validates join tokens and rate-limits sources that present too many invalid ones.
pub(crate) struct JoinTokenVerifier {
    limiter: Mutex<JoinTokenLimiter>,
    since: Instant,
}

// === impl JoinTokenVerifier ===

impl JoinTokenVerifier {
    pub(crate) fn new() -> JoinTokenVerifier {
        JoinTokenVerifier { limiter: Mutex::default(), since: Instant::now() }
    }

    /// Checks that `remote` is not rate-limited.
    pub(crate) fn check(&self, remote: IpAddr) -> Result<(), Status> {
        let result = self.limiter.lock().check(remote, self.since.elapsed());
        result.map_err(|e| Status::resource_exhausted(e.to_string()))
    }

    /// Validates a token and returns what it grants. The limiter stays locked throughout, so that checking the rate
    /// limit and recording a failure are one atomic step. `existing` is the node that an earlier attempt of this join
    /// created. If it is set, a token with no uses left is accepted, because the earlier attempt already consumed a
    /// use.
    pub(crate) fn admit(
        &self,
        remote: IpAddr,
        token: &str,
        cluster: &Cluster,
        now: Timestamp,
        existing: Option<&Node>,
    ) -> Result<JoinGrant, Status> {
        let mut limiter = self.limiter.lock();
        let elapsed = self.since.elapsed();
        limiter.check(remote, elapsed).map_err(|e| Status::resource_exhausted(e.to_string()))?;
        let result = match existing {
            None => ca::admit(token, cluster, now),
            Some(node) => ca::admit(token, &with_a_use_left(cluster), now)
                .map(|grant| JoinGrant { role: node.spec.role, ..grant }),
        };
        result.map_err(|e| {
            limiter.record_failure(remote, elapsed);
            let (total, refused) = limiter.counts();
            tracing::warn!(%remote, reason = %e, wrong = total, refused, "rejected a join request");
            Status::invalid_argument(e.to_string())
        })
    }
}

fn with_a_use_left(cluster: &Cluster) -> Cluster {
    let mut cluster = cluster.clone();
    cluster.security.tokens.values_mut().filter_map(|t| t.uses_left.as_mut()).for_each(|left| *left = (*left).max(1));
    cluster
}

/// Derives the node ID from a joining node's secret, so that a retry after a lost response yields the same node.
/// Returns `None` if there is no secret or the node was removed. Also returns `None` if the node's agent has already
/// connected to a manager. Such a node is a member and must renew its certificate instead.
pub(crate) fn joining_node_id(secret: &str, state: &Snapshot) -> Result<Option<NodeId>, Status> {
    if secret.is_empty() {
        return Ok(None);
    }
    if !(SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&secret.len()) {
        let text = format!(
            "invalid join request: the joining daemon's internal secret (not the join token) must have \
             {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes, not {}",
            secret.len()
        );
        return Err(Status::invalid_argument(text));
    }
    let removed = |id: &NodeId| state.cluster().is_some_and(|c| c.removed_nodes.contains_key(id));
    let joined = |id: &NodeId| state.node(id).is_some_and(|node| node.description.is_some());
    Ok(ca::node_id_from_secret(secret).filter(|id| !removed(id) && !joined(id)))
}

/// Builds the transaction for a retried join. It changes the node's version. A rollback of the earlier attempt requires
/// the old version, so it can no longer remove the node. The transaction fails if the cluster object has changed,
/// because the token may have been revoked.
pub(crate) fn readmission_transaction(
    cluster: &Cluster,
    node: &Node,
    availability: Availability,
    now: Timestamp,
) -> Transaction {
    let mut node = node.clone();
    node.spec.availability = availability;
    let mut tx = Transaction::new(now);
    tx.check(Check::Unchanged { id: (&cluster.id).into(), version: cluster.meta.version });
    tx.update(node);
    tx
}

/// Returns the client's address. All clients with an unknown address share one rate limit.
pub(crate) fn source<T>(request: &tonic::Request<T>) -> IpAddr {
    rpc::remote_addr(request).map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |addr| addr.ip())
}

/// The properties that a joining node states.
pub(crate) struct NewNode {
    pub(crate) id: NodeId,
    pub(crate) availability: Availability,
    pub(crate) reads_format: u32,
}

/// Builds the transaction that creates a node from a grant. The same transaction consumes one use of the token, so that
/// two nodes cannot share one use. The transaction commits only if the cluster object is unchanged. The join therefore
/// fails if the token was revoked or rotated after validation.
pub(crate) fn admission_transaction(
    state: &Snapshot,
    cluster: &Cluster,
    grant: &JoinGrant,
    NewNode { id, availability, reads_format }: NewNode,
    remote: IpAddr,
    now: Timestamp,
) -> Result<Transaction, Status> {
    if state.nodes().len() >= limits::NODES_MAX {
        let max = limits::NODES_MAX;
        let text = format!(
            "the swarm has {max} nodes, which is the maximum; remove unused nodes with `swarmlite node rm` on a manager"
        );
        return Err(Status::resource_exhausted(text));
    }
    let mut tx = Transaction::new(now);
    let limited = |id: &String| cluster.security.tokens.get(id).is_some_and(|t| t.uses_left.is_some());
    match grant.token_id.as_ref().filter(|id| limited(id)) {
        None => tx.check(Check::Unchanged { id: (&cluster.id).into(), version: cluster.meta.version }),
        Some(token) => {
            let mut cluster = cluster.clone();
            // Prune old tokens first, so that this token stays in the list even if this join takes its last use. The
            // next join then fails with "no uses left" instead of the error for an unknown token.
            cluster.security.prune_tokens(now);
            if let Some(left) = cluster.security.tokens.get_mut(token).and_then(|t| t.uses_left.as_mut()) {
                *left = left.saturating_sub(1);
            }
            tx.update(cluster)
        }
    };
    let token = grant.token_id.as_ref().map_or_else(|| "permanent token".to_owned(), |id| format!("token {id}"));
    let detail = format!("{}, ID {id}, {token}", grant.role.as_str());
    let (from, action) = (format!("join-token {}", remote.to_canonical()), features::audit::JOIN.to_owned());
    audit(&mut tx, AuditEntry { from, action, object: id.to_string(), detail, ..AuditEntry::default() });
    tx.create(Node {
        id,
        meta: Meta::default(),
        spec: NodeSpec { role: grant.role, availability, labels: grant.labels.clone(), ..Default::default() },
        description: None,
        status: NodeStatus::admitted(reads_format),
        manager: None,
    });
    Ok(tx)
}

/// Adds an entry to the audit log. It counts as a command, so that the holder of a token cannot displace the changes.
fn audit(tx: &mut Transaction, entry: AuditEntry) {
    tx.audit.push(AuditEntry { at: tx.at, section: AuditSection::Commands, ..entry }.pack());
}

/// Builds the transaction that rolls back a join: it removes the node and refunds the token use. `admitted_at` is the
/// node's version after the join. Returns `None` if the node is gone or has a different version.
pub(crate) fn rollback_transaction(
    state: &Snapshot,
    token_id: Option<&String>,
    id: &NodeId,
    admitted_at: u64,
    now: Timestamp,
) -> Option<Transaction> {
    let node = state.node(id).filter(|node| node.meta.version == admitted_at)?;
    let mut tx = Transaction::new(now);
    tx.remove(id, node.meta.version);
    let (action, detail) = ("node remove".to_owned(), "its join was not completed".to_owned());
    audit(&mut tx, AuditEntry { action, object: id.to_string(), detail, ..AuditEntry::default() });
    if let (Some(token), Some(cluster)) = (token_id, state.cluster()) {
        let mut cluster = Cluster::clone(cluster);
        if let Some(left) = cluster.security.tokens.get_mut(token).and_then(|t| t.uses_left.as_mut()) {
            *left = left.saturating_add(1);
            tx.update(cluster);
        }
    }
    Some(tx)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CaService, CertificateSigner};
    use ca::NodeKey;
    use model::{CustomJoinToken, Role};
    use rpc::proto::ca::IssueNodeCertificateRequest;
    use rpc::proto::ca::node_ca_server::NodeCa as _;
    use std::collections::BTreeSet;
    use std::net::SocketAddr;
    use std::sync::Arc;
    use store::{LocalStore, StoreClient as _};
    use tonic::{Code, Request};

    struct Fixture {
        store: Arc<LocalStore>,
        service: Arc<CaService>,
        csr_pem: String,
        /// The joining node's secret.
        secret: String,
        reads_format: u32,
    }

    impl Fixture {
        async fn new() -> Fixture {
            let store = Arc::new(LocalStore::default());
            let mut tx = Transaction::new(Timestamp(1));
            tx.create(crate::testing::cluster());
            store.propose(tx).await.expect("a cluster");
            let (seams, tasks) = (seams::real::env(), seams::Tasks::new());
            let service = CaService::new(store.clone(), seams.clone(), CertificateSigner::anonymous(seams), tasks);
            let service = Arc::new(service);
            let csr_pem = NodeKey::generate().and_then(|key| key.csr_pem()).expect("a request");
            Fixture { store, service, csr_pem, secret: String::new(), reads_format: model::persisted::FORMAT }
        }

        fn cluster(&self) -> Cluster {
            Cluster::clone(self.store.local().cluster().expect("a cluster"))
        }

        async fn change(&self, change: impl FnOnce(&mut Cluster)) {
            let mut cluster = self.cluster();
            change(&mut cluster);
            let mut tx = Transaction::new(Timestamp(1));
            tx.update(cluster);
            self.store.propose(tx).await.expect("written");
        }

        /// Creates a token as the API does and returns its text.
        async fn token(&self, id: &str, token: impl FnOnce(&mut CustomJoinToken)) -> String {
            let permanent = self.cluster().join_tokens.worker;
            let text = format!("{}-{id:0>25}", permanent.rsplit_once('-').expect("a token").0);
            let mut custom = CustomJoinToken {
                role: Role::Worker,
                digest: ca::token_digest(&text),
                created_at: Timestamp(1),
                expires_at: None,
                uses_left: None,
                labels: Default::default(),
                root_digest: String::new(),
            };
            token(&mut custom);
            self.change(|c| drop(c.security.tokens.insert(id.into(), custom))).await;
            text
        }

        async fn join(&self, from: u8, token: &str) -> Result<String, Status> {
            let message = IssueNodeCertificateRequest {
                token: token.into(),
                csr_pem: self.csr_pem.clone(),
                joiner: self.secret.clone(),
                reads_format: self.reads_format,
                ..Default::default()
            };
            let mut request = Request::new(message);
            request.extensions_mut().insert(rpc::RemoteAddr(SocketAddr::from(([10, 0, 0, from], 999))));
            self.service.issue_node_certificate(request).await.map(|response| response.into_inner().node_id)
        }

        async fn withdraw(&self, token: &str) {
            let (token, joiner) = (token.into(), self.secret.clone());
            let message = IssueNodeCertificateRequest { token, joiner, withdraw: true, ..Default::default() };
            self.service.issue_node_certificate(Request::new(message)).await.expect("the withdrawal is accepted");
        }

        fn node(&self, id: &str) -> Node {
            Node::clone(self.store.local().node(&id.parse().expect("an id")).expect("the node"))
        }
    }

    fn rejection(joined: Result<String, Status>) -> (Code, String) {
        let status = joined.expect_err("refused");
        (status.code(), status.message().to_owned())
    }

    const WRONG: &str = "A valid join token is necessary to join this cluster";

    // Promise: audit-log
    #[tokio::test]
    async fn join_and_its_withdrawal_are_audited() {
        let fixture = Fixture { secret: "s".repeat(25), ..Fixture::new().await };
        let token = fixture.token("one", |_| ()).await;
        let id = fixture.join(7, &token).await.expect("the node joins");
        fixture.withdraw(&token).await;
        let row = |e: AuditEntry| format!("{}|{}|{}", e.from, e.action, e.detail);
        let rows: Vec<String> = fixture.store.local().audit_entries().map(row).collect();
        let join = format!("join-token 10.0.0.7|node join|worker, ID {id}, token one");
        assert_eq!(rows, [join.as_str(), "|node remove|its join was not completed"]);
    }

    // Promise: join-guess
    #[tokio::test(start_paused = true)]
    async fn attack_01_invalid_tokens_fail_alike_and_are_limited() {
        let fixture = Fixture::new().await;
        let tokens = fixture.cluster().join_tokens;
        let single = fixture.token("one", |t| t.uses_left = Some(1)).await;
        let invalid = [
            String::new(),
            "x".repeat(60_000),
            tokens.worker[..tokens.worker.len() - 1].to_owned(),
            format!("{}x", tokens.manager),
            tokens.worker.to_uppercase(),
            format!("{} ", single),
            single.replace("SWMTKN-1", "SWMTKN-2"),
            format!("{}\n", tokens.manager),
            tokens.worker.replace("SWMTKN", "swmtkn"),
            single[9..].to_owned(),
        ];
        for token in &invalid {
            assert_eq!(rejection(fixture.join(1, token).await), (Code::InvalidArgument, WRONG.into()), "{token:.100}");
        }
        let (code, text) = rejection(fixture.join(1, "once more").await);
        assert_eq!(
            (code, text.as_str()),
            (Code::ResourceExhausted, "too many invalid join tokens from this address; try again in 6 s")
        );
        // A rate-limited client cannot tell a valid token from an invalid one.
        assert_eq!(rejection(fixture.join(1, &tokens.worker).await).0, Code::ResourceExhausted);
        fixture.join(2, &tokens.worker).await.expect("another address is not limited");
        tokio::time::sleep(Duration::from_secs(6)).await;
        fixture.join(1, &tokens.worker).await.expect("the limit recovers over time");
        assert_eq!(fixture.store.local().nodes().len(), 2, "no other node was admitted");
    }

    #[tokio::test]
    async fn attack_02_token_determines_the_role() {
        let fixture = Fixture::new().await;
        // The CSR has no effect on the role.
        let key = NodeKey::generate().expect("a key");
        let fixture = Fixture { csr_pem: key.csr_pem().expect("a request"), ..fixture };
        let tokens = fixture.cluster().join_tokens;
        let custom = fixture.token("made", |t| t.role = Role::Worker).await;
        for (token, role) in [(&tokens.worker, Role::Worker), (&custom, Role::Worker), (&tokens.manager, Role::Manager)]
        {
            let id = fixture.join(1, token).await.expect("the node joins");
            assert_eq!(fixture.node(&id).spec.role, role);
        }
    }

    // Promise: upgrade-refusal
    #[tokio::test]
    async fn previous_release_joins_only_until_the_swarm_is_upgraded() {
        use model::persisted::{FORMAT, PREVIOUS_FORMAT};
        for (member, reads_format, refusal) in [
            (PREVIOUS_FORMAT, PREVIOUS_FORMAT, None),
            (PREVIOUS_FORMAT, FORMAT, None),
            (PREVIOUS_FORMAT - 1, PREVIOUS_FORMAT - 1, Some("a release before 0.6.0")),
            (FORMAT, PREVIOUS_FORMAT, Some("an upgrade cannot be undone")),
        ] {
            let (fixture, mut tx) = (Fixture { reads_format, ..Fixture::new().await }, Transaction::new(Timestamp(1)));
            tx.create(Node { description: None, status: NodeStatus::admitted(member), ..model::testing::node("a") });
            fixture.store.propose(tx).await.expect("a member");
            let joined = fixture.join(1, &fixture.cluster().join_tokens.worker).await;
            let state = fixture.store.local();
            assert_eq!((state.nodes().len(), state.oldest_format()), (1 + usize::from(refusal.is_none()), member));
            if let Some(reason) = refusal {
                let (code, text) = rejection(joined);
                assert!(code == Code::InvalidArgument && text.contains("node 10.0.0.1 is refused"), "{text}");
                assert!(text.contains(reason), "{text}");
            }
        }
    }

    // Promise: join-token
    #[tokio::test]
    async fn attack_03_stale_tokens_are_rejected() {
        let fixture = Fixture::new().await;
        let old = fixture.cluster().join_tokens;
        let revoked = fixture.token("revoked", |_| {}).await;
        let expired = fixture.token("expired", |t| t.expires_at = Some(Timestamp(2))).await;
        let used_up = fixture.token("used", |t| t.uses_left = Some(0)).await;
        fixture.join(1, &revoked).await.expect("the token is not revoked yet");
        let rotated = ca::generate_join_tokens(&fixture.cluster().root_ca.cert_pem, &seams::real::OsRand);
        fixture
            .change(|c| {
                c.join_tokens = rotated.clone();
                c.security.tokens.remove("revoked");
            })
            .await;
        for (token, part) in [
            (&old.worker, WRONG),
            (&old.manager, WRONG),
            (&revoked, WRONG),
            (&expired, "the join token has expired"),
            (&used_up, "the join token has no uses left"),
        ] {
            let (code, text) = rejection(fixture.join(1, token).await);
            assert!(code == Code::InvalidArgument && text.starts_with(part), "{text}");
        }
        fixture.join(1, &rotated.worker).await.expect("the new token is accepted");
        assert_eq!(fixture.store.local().nodes().len(), 2);
    }

    // Promise: join-use
    #[tokio::test]
    async fn attack_04_replayed_join_creates_no_second_node() {
        let fixture = Fixture::new().await;
        let single = fixture.token("single", |t| t.uses_left = Some(1)).await;
        let id = fixture.join(1, &single).await.expect("the node joins");
        // Replay the same token, CSR and key.
        let (code, text) = rejection(fixture.join(1, &single).await);
        assert!(code == Code::InvalidArgument && text.contains("has no uses left"), "{text}");
        let state = fixture.store.local();
        assert_eq!(state.nodes().map(|n| n.id.to_string()).collect::<Vec<_>>(), [id]);
    }

    // Promise: join-use
    #[tokio::test]
    async fn retried_join_keeps_node_id_and_token_use() {
        let mut fixture = Fixture { secret: "j".repeat(25), ..Fixture::new().await };
        let single = fixture.token("single", |t| t.uses_left = Some(1)).await;
        let id = fixture.join(1, &single).await.expect("the node joins");
        assert_eq!(fixture.join(2, &single).await.expect("a retry after a lost response"), id);
        assert_eq!(fixture.join(1, &fixture.cluster().join_tokens.worker).await.expect("another token works"), id);
        assert_eq!(
            (fixture.store.local().nodes().len(), fixture.cluster().security.tokens["single"].uses_left),
            (1, Some(0))
        );
        // Three joins must fail: the used-up token with another secret, an invalid token with the right secret, and the
        // used-up token after the node has become a member.
        fixture.secret = "k".repeat(25);
        assert!(rejection(fixture.join(1, &single).await).1.contains("has no uses left"));
        fixture.secret = "j".repeat(25);
        assert_eq!(rejection(fixture.join(1, "x").await).1, WRONG);
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(Node { description: Some(Default::default()), ..fixture.node(&id) });
        fixture.store.propose(tx).await.expect("the node becomes a member");
        assert!(rejection(fixture.join(1, &single).await).1.contains("has no uses left"));
        let permanent = fixture.cluster().join_tokens.worker;
        assert_ne!(fixture.join(1, &permanent).await.expect("the node joins"), id);
        for secret in ["short".to_owned(), "l".repeat(1000)] {
            fixture.secret = secret;
            assert_eq!(rejection(fixture.join(1, &permanent).await).0, Code::InvalidArgument);
        }
    }

    #[tokio::test]
    async fn retried_join_conflicts_with_token_revocation() {
        let fixture = Fixture { secret: "j".repeat(25), ..Fixture::new().await };
        let token = fixture.token("single", |t| t.uses_left = Some(1)).await;
        let id = fixture.join(1, &token).await.expect("the node joins");
        let retry = readmission_transaction(&fixture.cluster(), &fixture.node(&id), Availability::Active, Timestamp(2));
        fixture.change(|cluster| cluster.security.tokens.clear()).await;
        assert!(fixture.store.propose(retry).await.is_err());
    }

    // Promise: join-use
    #[tokio::test]
    async fn abandoned_join_rolls_back_unless_retried() {
        let fixture = Fixture { secret: "j".repeat(25), ..Fixture::new().await };
        let single = fixture.token("single", |t| t.uses_left = Some(1)).await;
        let id: NodeId = fixture.join(1, &single).await.expect("the node joins").parse().expect("an id");
        let state = fixture.store.local();
        let first = state.node(&id).expect("a node").meta.version;
        let grant = JoinGrant { role: Role::Worker, token_id: Some("single".into()), labels: Default::default() };
        // The use can be refunded even after the tokens are pruned.
        fixture.change(|cluster| cluster.security.prune_tokens(Timestamp(2))).await;
        let rollback = rollback_transaction(&fixture.store.local(), grant.token_id.as_ref(), &id, first, Timestamp(2))
            .expect("a node to roll back");
        assert_eq!(rollback.changes.len(), 2, "must remove the node and refund the use: {rollback:?}");
        fixture.join(1, &single).await.expect("the join is retried");
        assert!(
            rollback_transaction(&fixture.store.local(), grant.token_id.as_ref(), &id, first, Timestamp(2)).is_none(),
            "a retried join must prevent the rollback"
        );
        let tx = rollback_transaction(&state, grant.token_id.as_ref(), &id, first, Timestamp(2))
            .expect("the stale state allows a rollback");
        assert!(fixture.store.propose(tx).await.is_err());
    }

    // Promise: join-use
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn attack_04_concurrent_joins_never_share_a_use() {
        let fixture = Arc::new(Fixture::new().await);
        let token = fixture.token("five", |t| t.uses_left = Some(5)).await;
        let attempts = (0..20_u8).map(|from| {
            let (fixture, token) = (fixture.clone(), token.clone());
            async move { fixture.join(from, &token).await }
        });
        let joined = futures::future::join_all(attempts).await;
        let ids: BTreeSet<String> = joined.iter().filter_map(|j| j.as_ref().ok()).cloned().collect();
        assert_eq!((ids.len(), fixture.store.local().nodes().len()), (5, 5), "{joined:?}");
        for status in joined.iter().filter_map(|j| j.as_ref().err()) {
            assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        }
    }

    // Promise: join-shown
    #[tokio::test]
    async fn join_applies_token_labels_and_takes_a_use() {
        let fixture = Fixture::new().await;
        let token = fixture
            .token("zone", |t| {
                t.uses_left = Some(2);
                t.labels = [("zone".to_owned(), "a".to_owned())].into();
            })
            .await;
        fixture.token("over", |t| t.expires_at = Some(Timestamp(2))).await;
        let id = fixture.join(1, &token).await.expect("the node joins");
        assert_eq!(fixture.node(&id).spec.labels, [("zone".to_owned(), "a".to_owned())].into());
        let left = fixture.cluster().security.tokens;
        assert_eq!(left["zone"].uses_left, Some(1));
        assert!(!left.contains_key("over"), "expired tokens are pruned when the cluster is written");
        // If the token has unlimited uses, a join does not write the cluster object.
        let any = fixture.token("any", |_| {}).await;
        let version = fixture.cluster().meta.version;
        fixture.join(1, &any).await.expect("the node joins");
        assert_eq!(fixture.cluster().meta.version, version);
    }

    // Promise: join-failed
    #[tokio::test]
    async fn withdrawal_refunds_only_the_token_that_was_used() {
        let mut fixture = Fixture::new().await;
        let used = fixture.token("used", |t| t.uses_left = Some(1)).await;
        let spent = fixture.token("spent", |t| t.uses_left = Some(0)).await;
        fixture.secret = "a".repeat(25);
        fixture.join(1, &used).await.expect("the node joins");
        fixture.join(1, &spent).await.expect("it joins again as the same node");
        for _ in 0..2 {
            fixture.withdraw(&spent).await;
        }
        assert_eq!(fixture.store.local().nodes().len(), 0);
        let tokens = fixture.cluster().security.tokens;
        assert_eq!((tokens["used"].uses_left, tokens["spent"].uses_left), (Some(1), Some(0)));
    }

    // Promise: join-failed
    #[tokio::test]
    async fn withdrawal_spares_other_nodes_and_members() {
        let mut fixture = Fixture::new().await;
        let token = fixture.cluster().join_tokens.worker;
        fixture.secret = "a".repeat(25);
        let id = fixture.join(1, &token).await.expect("the node joins");
        for other in [String::new(), "b".repeat(25)] {
            fixture.secret = other;
            fixture.withdraw(&token).await;
        }
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(Node { description: Some(Default::default()), ..fixture.node(&id) });
        fixture.store.propose(tx).await.expect("the node becomes a member");
        fixture.secret = "a".repeat(25);
        fixture.withdraw(&token).await;
        assert_eq!(fixture.store.local().nodes().len(), 1);
    }

    // Promise: limit-removed
    #[tokio::test]
    async fn attack_19_join_and_leave_churn_leaks_no_state() {
        let fixture = Fixture::new().await;
        let tokens = fixture.cluster().join_tokens;
        let single = |n: u32| format!("t{n}");
        for n in 0..10_000_u32 {
            let id = if n % 100 == 0 {
                let token = fixture.token(&single(n), |t| t.uses_left = Some(1)).await;
                fixture.join(1, &token).await
            } else {
                fixture.join(1, &tokens.worker).await
            };
            let id: NodeId = id.expect("the node joins").parse().expect("an id");
            let version = fixture.store.local().node(&id).expect("the node").meta.version;
            let mut tx = Transaction::new(Timestamp(1));
            tx.remove(&id, version);
            fixture.store.propose(tx).await.expect("removed");
        }
        let state = fixture.store.local();
        assert_eq!((state.nodes().len(), state.objects().count()), (0, 1), "only the cluster object is left");
        let mut cluster = fixture.cluster();
        cluster.security.prune_tokens(Timestamp(2));
        assert_eq!(cluster.security.tokens.len(), limits::USED_TOKENS_KEPT);
        cluster.security.tokens.clear();
        assert!(format!("{cluster:?}").len() < 4096);
    }

    // Promise: limit-nodes
    #[tokio::test]
    async fn attack_19_node_count_is_limited() {
        let fixture = Fixture::new().await;
        for chunk in 0..10 {
            let mut tx = Transaction::new(Timestamp(1));
            for n in 0..limits::NODES_MAX / 10 {
                tx.create(Node {
                    id: format!("n{chunk}{n:023}").parse().expect("an id"),
                    ..model::testing::node("h1")
                });
            }
            fixture.store.propose(tx).await.expect("nodes");
        }
        let (code, text) = rejection(fixture.join(1, &fixture.cluster().join_tokens.worker).await);
        assert!(code == Code::ResourceExhausted && text.contains("the swarm has 10000 nodes"), "{text}");
    }
}
