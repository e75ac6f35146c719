//! The `NodeCa` service, which issues node certificates. Every manager handles requests itself, even if it is not the
//! leader. It authorizes a join by its token, and a renewal by the node's record in the store.

use crate::signers::{CertificateSigner, SignError};
use crate::tokens::{self, JoinTokenVerifier};
use crate::withdrawal::{PendingJoins, TokenUse};
use ca::{CertificateGrant, Csr, JoinGrant, Signer};
use model::{Availability, Cluster, NodeId, Role, Timestamp};
use rpc::proto::ca as pb;
use rpc::proto::ca::node_ca_server::NodeCa;
use seams::{Env, RandExt as _, Tasks};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::{Conflict, ProposeError, Snapshot, StoreClient};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

/// The timeout for a linearizable read of the root certificate, which needs a leader. After the timeout, the joining
/// node gets the certificate from this manager's local state.
const ROOT_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for reading the state during a renewal. It is short so that a manager without quorum fails quickly and
/// the node can try another manager.
const STATE_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves `NodeCa` on a manager. Clones share their state.
#[derive(Clone)]
pub struct CaService {
    store: Arc<dyn StoreClient>,
    seams: Env,
    signers: CertificateSigner,
    verifier: Arc<JoinTokenVerifier>,
    pending: Arc<PendingJoins>,
    tasks: Tasks,
}

/// Rolls back an admission when dropped. An admission is the creation of a joining node's record. The guard is dropped
/// if, for example, the client disconnects. A node that never receives its certificate cannot connect. If its record
/// remained, it would block every operation that waits for all nodes.
struct AdmissionGuard {
    rollback: Option<AdmissionRollback>,
    tasks: Tasks,
}

/// The response for a joining node, and the guard that rolls the admission back if the response is not delivered.
type IssuedResponse = (pb::IssueNodeCertificateResponse, AdmissionGuard);

#[derive(Clone)]
struct AdmissionRollback {
    store: Arc<dyn StoreClient>,
    seams: Env,
    grant: JoinGrant,
    id: NodeId,
    /// The log index of the admission. If the node's record has a later version, a retried join is using the record,
    /// and the rollback must keep it.
    admitted_at: u64,
}

/// The reason why a join attempt issued no certificate.
enum IssueFailure {
    /// The attempt can safely be repeated. Either the state changed and nothing was committed, or the outcome is
    /// unknown but a retry yields the same node.
    Conflict,
    Rejected(Status),
}

impl From<Status> for IssueFailure {
    fn from(status: Status) -> IssueFailure {
        IssueFailure::Rejected(status)
    }
}

// === impl CaService ===

impl CaService {
    /// Creates the service. Admissions run in `tasks`, so that they continue when the client disconnects.
    pub fn new(store: Arc<dyn StoreClient>, seams: Env, signers: CertificateSigner, tasks: Tasks) -> CaService {
        CaService {
            store,
            seams,
            signers,
            verifier: Arc::new(JoinTokenVerifier::new()),
            pending: Arc::default(),
            tasks,
        }
    }

    async fn current(&self) -> Result<Snapshot, Status> {
        self.store.current().await.map_err(|e| Status::unavailable(e.to_string()))
    }

    /// Creates a node and its certificate for a request with a valid token.
    async fn issue(
        &self,
        request: &pb::IssueNodeCertificateRequest,
        remote: IpAddr,
    ) -> Result<IssuedResponse, IssueFailure> {
        let state = self.current().await?;
        let now = self.now();
        let cluster = state.cluster().ok_or_else(|| Status::unavailable("the swarm is initializing, try again"))?;
        let derived_id = tokens::joining_node_id(&request.joiner, &state)?;
        let existing = derived_id.as_ref().and_then(|id| state.node(id));
        let grant = self.verifier.admit(remote, &request.token, cluster, now, existing.map(|node| &**node))?;
        let csr = Csr::parse(&request.csr_pem).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let availability = parse_availability(&request.availability)?;
        let id = derived_id.unwrap_or_else(|| self.seams.rand.id25().parse().expect("id25 makes ids"));
        // Do not create a node if its certificate cannot be signed.
        Signer::for_cluster(cluster).map_err(internal)?;
        let mut tx = match existing {
            Some(node) => tokens::readmission_transaction(cluster, node, availability, now),
            None => {
                let node = tokens::NewNode { id: id.clone(), availability, reads_format: request.reads_format };
                tokens::admission_transaction(&state, cluster, &grant, node, remote, now)?
            }
        };
        // With this status code, every release shows the message and tries no other manager.
        state
            .admit_format(&remote.to_canonical().to_string(), request.reads_format, &mut tx)
            .map_err(|refusal| Status::invalid_argument(format!("cannot join the swarm: {refusal}")))?;
        let index = match self.store.propose(tx).await {
            Err(ProposeError::Conflict(Conflict::Changed { .. } | Conflict::Exists(_) | Conflict::Missing(_))) => {
                return Err(IssueFailure::Conflict);
            }
            // The node ID is derived from `joiner`, a secret that the joining node generated. A retry therefore yields
            // the same node, whether or not the proposal was committed.
            Err(ProposeError::Unknown { .. }) if !request.joiner.is_empty() => return Err(IssueFailure::Conflict),
            outcome => outcome.map_err(not_committed),
        }?;
        if existing.is_none() {
            let used = grant.token_id.clone().map(|token_id| TokenUse { token_id, at: now });
            self.pending.record(&self.store.local(), id.clone(), used);
        }
        let (store, seams) = (self.store.clone(), self.seams.clone());
        let rollback = AdmissionRollback { store, seams, grant: grant.clone(), id: id.clone(), admitted_at: index };
        let guard = AdmissionGuard { rollback: Some(rollback), tasks: self.tasks.clone() };
        // The certificate records the log index of the admission. Any manager that has applied this index knows the
        // node. `cluster` is still current at that index, because the transaction commits only if the cluster object is
        // unchanged.
        let certificate_pem = match sign(&self.signers, cluster, index, &csr, &id, grant.role).await {
            Ok(chain) => chain,
            Err(e) => {
                guard.roll_back().await;
                return Err(IssueFailure::Rejected(e.into()));
            }
        };
        let response = pb::IssueNodeCertificateResponse {
            node_id: id.to_string(),
            certificate_pem,
            role: role_name(grant.role).into(),
            cluster_id: cluster.id.to_string(),
            gossip_keys: cluster.gossip_keys.iter().map(|k| pb::GossipKey { id: k.id, key: k.key.to_vec() }).collect(),
            managers: managers(&state),
            root_certificate_pem: cluster.trusted_roots_pem(),
            raft_heartbeat_tick: cluster.spec.raft.ticks.heartbeat,
            raft_election_tick: cluster.spec.raft.ticks.election,
            unlock_key: unlock_key(cluster, grant.role),
        };
        Ok((response, guard))
    }

    /// Calls [`CaService::issue`], retrying on conflicts.
    async fn issue_with_retries(
        &self,
        request: &pb::IssueNodeCertificateRequest,
        remote: IpAddr,
    ) -> Result<IssuedResponse, Status> {
        for attempt in 0..tokens::ATTEMPTS {
            if attempt > 0 {
                let max_delay_us =
                    tokens::RETRY_DELAY_MAX.as_micros() as u64 * u64::from(attempt) / u64::from(tokens::ATTEMPTS);
                tokio::time::sleep(Duration::from_micros(self.seams.rand.below(max_delay_us))).await;
            }
            match self.issue(request, remote).await {
                // Retry. The next attempt validates the token against the new state.
                Err(IssueFailure::Conflict) => {}
                Err(IssueFailure::Rejected(status)) => return Err(status),
                Ok(issued) => return Ok(issued),
            }
        }
        Err(Status::aborted("the join conflicted with another swarm update, try again"))
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.seams.clock.unix_now())
    }
}

// === impl AdmissionGuard ===

impl AdmissionGuard {
    /// Keeps the admission, because the certificate was issued.
    fn commit(mut self) {
        self.rollback = None;
    }

    async fn roll_back(mut self) {
        if let Some(rollback) = self.rollback.clone() {
            rollback.run().await;
        }
        self.rollback = None;
    }
}

impl Drop for AdmissionGuard {
    fn drop(&mut self) {
        // Nothing can be written outside a runtime or while the manager is stopping.
        let runs = tokio::runtime::Handle::try_current().is_ok() && !self.tasks.is_stopped();
        if let Some(rollback) = self.rollback.take().filter(|_| runs) {
            self.tasks.spawn("admission rollback", rollback.run());
        }
    }
}

// === impl AdmissionRollback ===

impl AdmissionRollback {
    /// Rolls the admission back on a best-effort basis. The node can then join again with the same token.
    async fn run(self) {
        for _ in 0..tokens::ATTEMPTS {
            let Ok(state) = self.store.current().await else { return };
            let now = Timestamp::from_unix(self.seams.clock.unix_now());
            let token_id = self.grant.token_id.as_ref();
            let Some(tx) = tokens::rollback_transaction(&state, token_id, &self.id, self.admitted_at, now) else {
                return;
            };
            match self.store.propose(tx).await {
                Err(ProposeError::Conflict(_)) => {}
                Err(e) => {
                    return tracing::debug!(node = %self.id, error = %e, "failed to undo another node's failed join");
                }
                Ok(_) => return,
            }
        }
    }
}

#[tonic::async_trait]
impl NodeCa for CaService {
    async fn get_root_certificate(
        &self,
        _: Request<pb::GetRootCertificateRequest>,
    ) -> Result<Response<pb::GetRootCertificateResponse>, Status> {
        // Prefer the newest root, because the token may have been created after a rotation. Without a leader, the local
        // state is good enough, because the joining node checks the root against the fingerprint in its token.
        let newest = tokio::time::timeout(ROOT_READ_TIMEOUT, self.store.current()).await;
        let state = newest.ok().and_then(Result::ok).unwrap_or_else(|| self.store.local());
        let cluster = state.cluster().ok_or_else(being_prepared)?;
        Ok(Response::new(pb::GetRootCertificateResponse { certificate_pem: cluster.root_ca.cert_pem.clone() }))
    }

    async fn issue_node_certificate(
        &self,
        request: Request<pb::IssueNodeCertificateRequest>,
    ) -> Result<Response<pb::IssueNodeCertificateResponse>, Status> {
        let remote = tokens::source(&request);
        self.verifier.check(remote)?;
        let request = request.into_inner();
        if request.withdraw {
            self.pending.withdraw(&*self.store, &request.joiner, self.now()).await?;
            return Ok(Response::new(pb::IssueNodeCertificateResponse::default()));
        }
        // Use a separate task, which keeps running if the client disconnects. The admission may be committed after the
        // disconnect and must then be rolled back.
        let (response, receiver) = oneshot::channel();
        let service = self.clone();
        self.tasks.isolated().spawn("admission", async move {
            let _rolled_back_if_unsent = response.send(service.issue_with_retries(&request, remote).await);
        });
        let stopping = |_| Status::unavailable("the manager is stopping; try another manager");
        let (response, guard) = receiver.await.map_err(stopping)??;
        guard.commit();
        Ok(Response::new(response))
    }

    async fn renew_node_certificate(
        &self,
        request: Request<pb::RenewNodeCertificateRequest>,
    ) -> Result<Response<pb::RenewNodeCertificateResponse>, Status> {
        let peer = rpc::caller(&request)?;
        renew(&*self.store, &self.signers, &peer.node_id, &request.get_ref().csr_pem).await.map(Response::new)
    }
}

/// Issues a new certificate for a node. The certificate grants the role that the node's spec currently requests.
pub(crate) async fn renew(
    store: &dyn StoreClient,
    signers: &CertificateSigner,
    node_id: &NodeId,
    csr_pem: &str,
) -> Result<pb::RenewNodeCertificateResponse, Status> {
    let timed_out = |_elapsed| Status::unavailable("cannot reach a majority of the managers");
    let state = tokio::time::timeout(STATE_READ_TIMEOUT, store.current()).await.map_err(timed_out)?;
    let state = state.map_err(|e| Status::unavailable(e.to_string()))?;
    let node = state
        .node(node_id)
        .ok_or_else(|| Status::permission_denied(format!("node {node_id} is not part of this swarm any more")))?;
    // A demoted manager stops acting as a manager when it receives a worker certificate. Do not issue that certificate
    // until the node has left the Raft group.
    if node.spec.role == Role::Worker && node.manager.is_some() {
        return Err(Status::failed_precondition(
            "cannot issue a worker certificate until the demoted node has left the managers' Raft group, try again",
        ));
    }
    let csr = Csr::parse(csr_pem).map_err(|e| Status::invalid_argument(e.to_string()))?;
    let cluster = state.cluster().ok_or_else(being_prepared)?;
    Ok(pb::RenewNodeCertificateResponse {
        certificate_pem: sign(signers, cluster, state.index(), &csr, &node.id, node.spec.role).await?,
        role: role_name(node.spec.role).into(),
        root_certificate_pem: cluster.trusted_roots_pem(),
        cluster_version: cluster.meta.version,
        unlock_key: unlock_key(cluster, node.spec.role),
    })
}

/// Returns the unlock key if `role` is manager. This reveals nothing new, because a manager's Raft log contains the key
/// anyway.
fn unlock_key(cluster: &Cluster, role: Role) -> Option<pb::UnlockKey> {
    let key = cluster.security.unlock_key.as_ref().filter(|_| role == Role::Manager)?;
    Some(pb::UnlockKey { generation: key.generation, key: key.key.to_vec() })
}

/// Signs a node certificate. `state_index` is the Raft log index of the state that authorized the request.
async fn sign(
    signers: &CertificateSigner,
    cluster: &Cluster,
    state_index: u64,
    csr: &Csr,
    node_id: &NodeId,
    role: Role,
) -> Result<String, SignError> {
    let grant = CertificateGrant { node_id: node_id.clone(), role, expiry: cluster.spec.node_cert_expiry };
    signers.sign(cluster, state_index, csr, &grant).await
}

fn being_prepared() -> Status {
    Status::unavailable("the swarm is initializing, try again")
}

/// Returns the managers in the Raft group, with their addresses.
fn managers(state: &Snapshot) -> Vec<pb::Manager> {
    let managers = state.managers().map(|(node, manager)| pb::Manager {
        node_id: node.id.to_string(),
        addr: manager.addr.clone(),
        data_path: node.description.as_ref().and_then(|d| d.data_path).map(|ip| ip.to_string()).unwrap_or_default(),
    });
    managers.collect()
}

/// Returns the name of a role as `proto/` spells it.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Worker => "worker",
        Role::Manager => "manager",
    }
}

fn parse_availability(name: &str) -> Result<Availability, Status> {
    match name {
        "" | "active" => Ok(Availability::Active),
        "pause" => Ok(Availability::Pause),
        "drain" => Ok(Availability::Drain),
        other => Err(Status::invalid_argument(format!(
            "invalid availability `{other}`: must be one of active, pause, drain"
        ))),
    }
}

fn internal(e: impl std::error::Error) -> Status {
    Status::internal(e.to_string())
}

fn not_committed(e: ProposeError) -> Status {
    match e {
        ProposeError::Conflict(_) => Status::aborted("the join conflicted with another swarm update, try again"),
        ProposeError::NoLeader { .. } | ProposeError::NotManager | ProposeError::Deposed { .. } => {
            Status::unavailable(e.to_string())
        }
        // The node object may or may not exist. This arm is reached only for a request without a `joiner` secret, so a
        // retry gets a new node ID. If this attempt did create a node object, that object stays unused.
        ProposeError::Unknown { .. } => Status::unavailable(e.to_string()),
        ProposeError::TooLarge(_) => Status::internal(e.to_string()),
    }
}
