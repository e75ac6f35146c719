//! Obtains a node's first certificate. The node that initializes a swarm issues its own certificate. A joining node
//! requests a certificate from the managers.

use crate::error::{CertificateError, internal};
use crate::service::role_name;
use crate::signers::{CertificateSigner, SignError, local_error};
use ca::{CertificateGrant, Csr, Identity, InvalidToken, JoinToken, LocalCa, NodeKey};
use model::{
    AttestationKey, Availability, Cluster, ClusterSpec, NodeId, RaftTicks, Role, RootCa, SharedKey, UnlockKey,
};
use rpc::proto::ca as pb;
use rpc::{ChannelTimings, Channels};
use seams::Env;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::sync::watch;

/// The timeout for one manager's response.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(8);

/// The credentials and settings that a joining node presents.
pub struct JoinCredentials {
    token: JoinToken,
    /// The join secret. The node ID is derived from it, so that retries at any manager yield the same node.
    secret: String,
    availability: Availability,
}

/// The result of a successful join.
pub struct JoinResult {
    /// The manager that issued the certificate.
    pub admitted_by: SocketAddr,
    /// The node's new identity.
    pub identity: Identity,
    /// The managers and their addresses.
    pub managers: Vec<(NodeId, SocketAddr)>,
    /// The data path addresses of the managers, as far as they are known.
    pub data_paths: Vec<IpAddr>,
    /// The gossip keys, primary key first.
    pub gossip_keys: Vec<SharedKey>,
    /// The cluster's Raft timing.
    pub raft_ticks: RaftTicks,
    /// The autolock key. A new manager receives it when it joins, so that it never stores its state unlocked.
    pub unlock_key: Option<UnlockKey>,
}

/// A failed join attempt at one manager.
enum JoinFailure {
    /// The manager rejected the request, and the others would too.
    Rejected(CertificateError),
    /// Another manager may succeed.
    TryNextManager(CertificateError),
}

impl From<CertificateError> for JoinFailure {
    fn from(e: CertificateError) -> JoinFailure {
        JoinFailure::TryNextManager(e)
    }
}

// --- bootstrap ---

/// Generates a new cluster's root CA. If the cluster uses external CAs, also generates an attestation key. Every
/// certificate must then carry an attestation, which proves that a manager approved it.
///
/// # Errors
/// Fails if the root cannot be generated.
pub fn generate_initial_root(
    spec: &ClusterSpec,
    seams: &Env,
) -> Result<(RootCa, Option<AttestationKey>), CertificateError> {
    let rand = &*seams.rand;
    let root = ca::generate_root(seams.clock.unix_now(), rand).map_err(internal)?;
    let needs_attestation = !spec.external_cas.is_empty();
    Ok((root, needs_attestation.then(|| AttestationKey { required: true, ..ca::generate_attestation_key(rand) })))
}

/// Issues the certificate of a manager that starts a single-manager cluster, either from scratch or from existing
/// state. `state_index` is the Raft log index at which `cluster` was read, or 0 if there is no existing state. An
/// external CA is used only if `cluster` lacks the root CA key.
///
/// # Errors
/// Fails if the certificate cannot be signed.
pub async fn bootstrap_identity(
    cluster: &Cluster,
    state_index: u64,
    node_id: &NodeId,
    seams: &Env,
) -> Result<Identity, SignError> {
    let key = NodeKey::generate().map_err(local_error)?;
    let csr = Csr::parse(&key.csr_pem().map_err(local_error)?).map_err(local_error)?;
    let grant =
        CertificateGrant { node_id: node_id.clone(), role: Role::Manager, expiry: cluster.spec.node_cert_expiry };
    let chain = if cluster.signing_root().has_key() {
        let ca = LocalCa::for_cluster(cluster).map_err(local_error)?;
        ca.issue_from(state_index, &csr, &grant, seams.clock.unix_now(), &*seams.rand).map_err(local_error)?
    } else {
        CertificateSigner::anonymous(seams.clone()).sign(cluster, state_index, &csr, &grant).await?
    };
    Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).map_err(local_error)
}

// --- joining ---

// === impl JoinCredentials ===

impl JoinCredentials {
    /// Parses a join token. `secret` determines the node ID, so that retries at any manager yield the same node.
    ///
    /// # Errors
    /// Fails if the token is malformed.
    pub fn new(token: &str, secret: String, availability: Availability) -> Result<JoinCredentials, CertificateError> {
        if token.is_empty() {
            // Docker does not check for an empty token locally, so return the error that a Docker manager would return.
            return Err(token_rejected(&ca::TokenRejection::Unknown.to_string()));
        }
        let token = token.parse().map_err(|e: InvalidToken| CertificateError::Invalid(e.to_string()))?;
        Ok(JoinCredentials { token, secret, availability })
    }
}

/// Requests a certificate from each manager in turn.
///
/// If a manager's root CA does not match the token, the next manager is tried. Managers learn of a root rotation at
/// different times, so one manager's root may be older or newer than the token's. If all managers fail, a mismatch is
/// reported rather than a timeout, because the mismatch is more informative.
///
/// # Errors
/// Fails if no manager issues a certificate.
pub async fn join(
    seams: &Env,
    managers: &[SocketAddr],
    credentials: &JoinCredentials,
) -> Result<JoinResult, CertificateError> {
    let (_no_identity_yet, identity) = watch::channel(None);
    let channels = Channels::new(seams.clone(), identity, ChannelTimings::default());
    let mut last = CertificateError::Unavailable("no manager address was given".into());
    let mut record_error = |e| match (&last, &e) {
        (CertificateError::Invalid(_), CertificateError::Unavailable(_)) => {}
        _ => last = e,
    };
    for addr in managers {
        match tokio::time::timeout(ADMIT_TIMEOUT, request_certificate(&channels, *addr, credentials)).await {
            Ok(Ok(joined)) => return Ok(joined),
            Ok(Err(JoinFailure::Rejected(e))) => return Err(e),
            Ok(Err(JoinFailure::TryNextManager(e))) => record_error(e),
            Err(_) => {
                record_error(CertificateError::Unavailable(format!("the manager at {addr} did not respond in time")))
            }
        }
    }
    Err(last)
}

/// Withdraws a join: asks `manager` to remove the node that it created for `credentials`. The manager keeps the node if
/// the node's agent has already opened a session.
///
/// # Errors
/// Returns [`CertificateError::Unavailable`] if the manager does not respond in time, or runs a release that does not
/// support withdrawals.
pub async fn withdraw(seams: &Env, manager: SocketAddr, credentials: &JoinCredentials) -> Result<(), CertificateError> {
    let (_no_identity, identity) = watch::channel(None);
    let channels = Channels::new(seams.clone(), identity, ChannelTimings::default());
    let call = async {
        let addr = manager.to_string();
        let root_pem = channels.fetch_root(&addr, &credentials.token).await.map_err(|e| e.to_string())?;
        let channel = channels.anonymous(&addr, &root_pem).map_err(|e| e.to_string())?;
        let request = pb::IssueNodeCertificateRequest {
            token: credentials.token.to_string(),
            joiner: credentials.secret.clone(),
            withdraw: true,
            ..Default::default()
        };
        rpc::node_ca_client(channel).issue_node_certificate(request).await.map(drop).map_err(|e| rpc::describe(&e))
    };
    let result = tokio::time::timeout(ADMIT_TIMEOUT, call).await;
    result
        .unwrap_or_else(|_| Err(format!("no response within {ADMIT_TIMEOUT:?}")))
        .map_err(CertificateError::Unavailable)
}

async fn request_certificate(
    channels: &Channels,
    manager: SocketAddr,
    credentials: &JoinCredentials,
) -> Result<JoinResult, JoinFailure> {
    let addr = manager.to_string();
    // Before sending the token, verify that the server's root CA matches the digest in the token.
    let root_pem = channels.fetch_root(&addr, &credentials.token).await.map_err(|e| match e {
        rpc::JoinError::WrongRoot(_) | rpc::JoinError::Address(_) => CertificateError::Invalid(e.to_string()),
        rpc::JoinError::NoResponse { .. } if manager.is_ipv6() => CertificateError::Unavailable(format!(
            "{e}; by default, a manager listens on IPv6 only if it advertises an IPv6 address"
        )),
        rpc::JoinError::NoResponse { .. } => CertificateError::Unavailable(e.to_string()),
    })?;
    let key = NodeKey::generate().map_err(internal)?;
    let channel = channels.anonymous(&addr, &root_pem).map_err(|e| CertificateError::Invalid(e.to_string()))?;
    let request = pb::IssueNodeCertificateRequest {
        token: credentials.token.to_string(),
        csr_pem: key.csr_pem().map_err(internal)?,
        availability: availability_name(credentials.availability).into(),
        joiner: credentials.secret.clone(),
        reads_format: model::persisted::FORMAT,
        withdraw: false,
    };
    let response = rpc::node_ca_client(channel).issue_node_certificate(request).await;
    let response = response.map_err(|status| classify_status(manager, &status))?.into_inner();
    // The manager was authenticated with the token's root CA, so trust the list of root CAs in its response. During a
    // rotation, the list includes the new root.
    let identity = Identity::new(response.certificate_pem, key.key_pem(), response.root_certificate_pem);
    let identity = identity.map_err(internal)?;
    if identity.node_id.as_str() != response.node_id || role_name(identity.role) != response.role {
        return Err(internal(format_args!(
            "the manager at {manager} issued this node a certificate with the wrong node ID or role"
        ))
        .into());
    }
    Ok(JoinResult {
        admitted_by: manager,
        identity,
        data_paths: response.managers.iter().filter_map(|manager| manager.data_path.parse().ok()).collect(),
        managers: response.managers.into_iter().filter_map(parse_manager).collect(),
        gossip_keys: response.gossip_keys.into_iter().filter_map(gossip_key).collect(),
        raft_ticks: RaftTicks::clamped(response.raft_heartbeat_tick, response.raft_election_tick),
        unlock_key: response.unlock_key.and_then(unlock_key),
    })
}

fn classify_status(manager: SocketAddr, status: &tonic::Status) -> JoinFailure {
    match status.code() {
        tonic::Code::InvalidArgument => JoinFailure::Rejected(token_rejected(status.message())),
        _ => JoinFailure::TryNextManager(CertificateError::Unavailable(format!(
            "cannot join the swarm through {manager}: {}",
            rpc::describe(status)
        ))),
    }
}

fn token_rejected(reason: &str) -> CertificateError {
    CertificateError::Invalid(format!("rpc error: code = InvalidArgument desc = {reason}"))
}

fn parse_manager(m: pb::Manager) -> Option<(NodeId, SocketAddr)> {
    Some((m.node_id.parse().ok()?, m.addr.parse().ok()?))
}

fn gossip_key(k: pb::GossipKey) -> Option<SharedKey> {
    Some(SharedKey { id: k.id, key: k.key.try_into().ok()? })
}

/// Converts the unlock key from a manager's response.
pub(crate) fn unlock_key(key: pb::UnlockKey) -> Option<UnlockKey> {
    Some(UnlockKey { generation: key.generation, key: key.key.try_into().ok()? })
}

fn availability_name(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    }
}
