//! A node's first certificate: a founder grants itself one, a joiner asks the managers.

use crate::error::{CertificateError, internal};
use crate::service::role_word;
use crate::signers::{SignError, Signers, here};
use ca::{Authority, CertificateGrant, Csr, Identity, InvalidToken, JoinToken, NodeKey};
use model::{Availability, Cluster, ClusterSpec, GrantKey, NodeId, RaftTicks, Role, RootCa, SharedKey, UnlockKey};
use rpc::proto::ca as pb;
use rpc::{ChannelTimings, Channels};
use seams::Seams;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

/// For one manager's answer.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(8);

/// What a node shows to be let in.
pub struct Joiner {
    token: JoinToken,
    /// Makes this node the same one at every manager, however often it asks.
    secret: String,
    availability: Availability,
}

/// What a manager has made of a joiner.
pub struct Joined {
    /// The manager that issued the certificate.
    pub admitted_by: SocketAddr,
    /// Its certificate says who it is.
    pub identity: Identity,
    /// The managers, and where they are.
    pub managers: Vec<(NodeId, SocketAddr)>,
    /// Keys that seal gossip, the one to use first.
    pub gossip_keys: Vec<SharedKey>,
    /// How patient managers are with each other.
    pub raft_ticks: RaftTicks,
    /// What its disk is locked under from the first moment on.
    pub unlock_key: Option<UnlockKey>,
}

/// A manager that did not let this node in.
enum NotAdmitted {
    /// It understood and said no: the others would too.
    Refused(CertificateError),
    /// Another one may do better.
    ByThisOne(CertificateError),
}

impl From<CertificateError> for NotAdmitted {
    fn from(e: CertificateError) -> NotAdmitted {
        NotAdmitted::ByThisOne(e)
    }
}

// --- founding ---

/// What the certificates of a new cluster are made with: its first root, and the key of the managers' marks. Where authorities
/// elsewhere may sign, certificates are marked from the first one on, so that there is none without.
///
/// # Errors
/// [`CertificateError::Internal`] when no root can be made.
pub fn first_root(spec: &ClusterSpec, seams: &Seams) -> Result<(RootCa, Option<GrantKey>), CertificateError> {
    let rand = &*seams.rand;
    let root = ca::generate_root(seams.clock.unix_now(), rand).map_err(internal)?;
    let marks = !spec.external_cas.is_empty();
    Ok((root, marks.then(|| GrantKey { required: true, ..ca::generate_grant_key(rand) })))
}

/// The certificate of a manager that begins a cluster, alone, from a state of this log index (0 for a new one). An authority elsewhere
/// is asked only where the root's key is not in that state.
///
/// # Errors
/// [`SignError`] when there is none.
pub async fn of_founder(
    cluster: &Cluster,
    state_index: u64,
    node_id: &NodeId,
    seams: &Seams,
) -> Result<Identity, SignError> {
    let key = NodeKey::generate().map_err(here)?;
    let csr = Csr::parse(&key.csr_pem().map_err(here)?).map_err(here)?;
    let grant =
        CertificateGrant { node_id: node_id.clone(), role: Role::Manager, expiry: cluster.spec.node_cert_expiry };
    let chain = if cluster.signing_root().has_key() {
        let authority = Authority::of(cluster).map_err(here)?;
        authority.issue_from(state_index, &csr, &grant, seams.clock.unix_now(), &*seams.rand).map_err(here)?
    } else {
        Signers::anonymous(seams.clone()).sign(cluster, state_index, &csr, &grant).await?
    };
    Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).map_err(here)
}

// --- joining ---

// === impl Joiner ===

impl Joiner {
    /// A node with this join token. `secret` makes it the same one at every manager, however often it asks.
    ///
    /// # Errors
    /// [`CertificateError::Invalid`] when the text is no token.
    pub fn new(token: &str, secret: String, availability: Availability) -> Result<Joiner, CertificateError> {
        if token.is_empty() {
            // What Docker's managers answer: its nodes ask them without one.
            return Err(token_refused(&ca::NotAdmitted::Wrong.to_string()));
        }
        let token = token.parse().map_err(|e: InvalidToken| CertificateError::Invalid(e.to_string()))?;
        Ok(Joiner { token, secret, availability })
    }
}

/// Asks the managers, one after the other, for a certificate. One that is behind may not know the root of the token yet, or know it
/// still, so that its word is not the last; if nobody does better, it says more than the silence of others.
///
/// # Errors
/// [`CertificateError`] when none gives one.
pub async fn join(seams: &Seams, managers: &[SocketAddr], joiner: &Joiner) -> Result<Joined, CertificateError> {
    let (_no_identity_yet, identity) = watch::channel(None);
    let channels = Channels::new(seams.clone(), identity, ChannelTimings::default());
    let mut last = CertificateError::Unavailable("no manager to ask".into());
    let mut worse = |e| match (&last, &e) {
        (CertificateError::Invalid(_), CertificateError::Unavailable(_)) => {}
        _ => last = e,
    };
    for addr in managers {
        match tokio::time::timeout(ADMIT_TIMEOUT, ask(&channels, *addr, joiner)).await {
            Ok(Ok(joined)) => return Ok(joined),
            Ok(Err(NotAdmitted::Refused(e))) => return Err(e),
            Ok(Err(NotAdmitted::ByThisOne(e))) => worse(e),
            Err(_) => worse(CertificateError::Unavailable(format!("the manager at {addr} did not answer in time"))),
        }
    }
    Err(last)
}

/// Asks `manager` to remove the node that it created for `joiner`. The manager keeps a node that has had a session.
///
/// # Errors
/// [`CertificateError::Unavailable`] if the manager does not respond in time or predates withdrawals.
pub async fn withdraw(seams: &Seams, manager: SocketAddr, joiner: &Joiner) -> Result<(), CertificateError> {
    let (_no_identity, identity) = watch::channel(None);
    let channels = Channels::new(seams.clone(), identity, ChannelTimings::default());
    let call = async {
        let addr = manager.to_string();
        let root_pem = channels.fetch_root(&addr, &joiner.token).await.map_err(|e| e.to_string())?;
        let channel = channels.anonymous(&addr, &root_pem).map_err(|e| e.to_string())?;
        let request = pb::IssueNodeCertificateRequest {
            token: joiner.token.to_string(),
            joiner: joiner.secret.clone(),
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

async fn ask(channels: &Channels, manager: SocketAddr, joiner: &Joiner) -> Result<Joined, NotAdmitted> {
    let addr = manager.to_string();
    // Nothing is sent to whoever does not hold the root that the token names.
    let root_pem = channels.fetch_root(&addr, &joiner.token).await.map_err(|e| match e {
        rpc::JoinError::WrongRoot(_) | rpc::JoinError::Address(_) => CertificateError::Invalid(e.to_string()),
        rpc::JoinError::NoAnswer { .. } => CertificateError::Unavailable(e.to_string()),
    })?;
    let key = NodeKey::generate().map_err(internal)?;
    let channel = channels.anonymous(&addr, &root_pem).map_err(|e| CertificateError::Invalid(e.to_string()))?;
    let request = pb::IssueNodeCertificateRequest {
        token: joiner.token.to_string(),
        csr_pem: key.csr_pem().map_err(internal)?,
        availability: availability_word(joiner.availability).into(),
        joiner: joiner.secret.clone(),
        withdraw: false,
    };
    let answer = rpc::node_ca_client(channel).issue_node_certificate(request).await;
    let answer = answer.map_err(|status| refused(manager, &status))?.into_inner();
    // The manager has shown that it holds the root of the token; while the root is being changed it names the next one, too.
    let identity = Identity::new(answer.certificate_pem, key.key_pem(), answer.root_certificate_pem);
    let identity = identity.map_err(internal)?;
    if identity.node_id.as_str() != answer.node_id || role_word(identity.role) != answer.role {
        return Err(internal(format_args!("the manager at {manager} sent a certificate for somebody else")).into());
    }
    Ok(Joined {
        admitted_by: manager,
        identity,
        managers: answer.managers.into_iter().filter_map(known_manager).collect(),
        gossip_keys: answer.gossip_keys.into_iter().filter_map(gossip_key).collect(),
        raft_ticks: RaftTicks::bounded(answer.raft_heartbeat_tick, answer.raft_election_tick),
        unlock_key: answer.unlock_key.and_then(unlock_key),
    })
}

fn refused(manager: SocketAddr, status: &tonic::Status) -> NotAdmitted {
    match status.code() {
        tonic::Code::InvalidArgument => NotAdmitted::Refused(token_refused(status.message())),
        _ => NotAdmitted::ByThisOne(CertificateError::Unavailable(format!(
            "the manager at {manager} could not admit this node: {}",
            rpc::describe(status)
        ))),
    }
}

fn token_refused(why: &str) -> CertificateError {
    CertificateError::Invalid(format!("rpc error: code = InvalidArgument desc = {why}"))
}

fn known_manager(m: pb::Manager) -> Option<(NodeId, SocketAddr)> {
    Some((m.node_id.parse().ok()?, m.addr.parse().ok()?))
}

fn gossip_key(k: pb::GossipKey) -> Option<SharedKey> {
    Some(SharedKey { id: k.id, key: k.key.try_into().ok()? })
}

/// What a manager says of the swarm's lock.
pub(crate) fn unlock_key(said: pb::UnlockKey) -> Option<UnlockKey> {
    Some(UnlockKey { generation: said.generation, key: said.key.try_into().ok()? })
}

fn availability_word(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    }
}
