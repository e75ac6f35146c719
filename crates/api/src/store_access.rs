//! Reading the store, and what a proposal's outcome is called.

use crate::Api;
use crate::rejection::name_taken;
use crate::request::Request;
use docker_api::errors::Code;
use docker_api::{Failure, TlsInfo, errors};
use std::sync::Arc;
use std::time::Duration;
use store::{Conflict, Kind, ObjectId, ProposeError, ReadError, Snapshot, StoreClient};
use tokio::time::timeout;

/// How long a leader is waited for where the engine has an answer without one: longer than elections take.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

// === impl Api ===

impl Api {
    /// The store, or Docker's 503 that says why there is none here.
    pub(crate) fn store(&self) -> Result<Arc<dyn StoreClient>, Failure> {
        self.deps().swarm.store().map_err(|e| Failure::new(503, e))
    }

    /// The state for a request that only reads.
    pub(crate) async fn read(&self, request: &Request) -> Result<Snapshot, Failure> {
        let store = self.store()?;
        if request.wants_stale() {
            return Ok(store.local());
        }
        store.current().await.map_err(read_failure)
    }

    /// As [`Api::read`], for a request that the engine has an answer to, too: it hears soon that nobody leads.
    pub(crate) async fn read_fail_fast(&self, request: &Request) -> Result<Snapshot, Failure> {
        if request.wants_stale() { Ok(self.store()?.local()) } else { self.current_fail_fast().await }
    }

    /// The newest state, or soon the word that nobody leads.
    pub(crate) async fn current_fail_fast(&self) -> Result<Snapshot, Failure> {
        let store = self.store()?;
        let mut pending = store.current();
        let read = match timeout(LEADER_TIMEOUT, &mut pending).await {
            Ok(read) => read,
            Err(_) if self.seems_leaderless() => Err(ReadError::NoLeader { waited: LEADER_TIMEOUT }),
            Err(_) => pending.await,
        };
        read.map_err(read_failure)
    }

    /// Whether no leader is known, or too few managers are heard for one.
    fn seems_leaderless(&self) -> bool {
        let raft = self.deps().swarm.raft();
        raft.is_none_or(|raft| raft.leader.is_none() || raft.group().fault_tolerance().is_none())
    }

    /// The state for a request that changes something, and where to propose it.
    pub(crate) async fn read_for_write(&self) -> Result<(Arc<dyn StoreClient>, Snapshot), Failure> {
        let store = self.store()?;
        self.0.event_history.wait_until_recording().await;
        let snapshot = store.current().await.map_err(read_failure)?;
        Ok((store, snapshot))
    }

    /// The certificate authority in Docker's form.
    pub(crate) fn tls(&self) -> TlsInfo {
        use base64::Engine as _;
        let base64 = base64::engine::general_purpose::STANDARD;
        self.deps().swarm.tls_info().map_or_else(TlsInfo::default, |t| TlsInfo {
            trust_root: t.trust_root_pem,
            cert_issuer_subject: base64.encode(t.issuer_subject_der),
            cert_issuer_public_key: base64.encode(t.issuer_public_key_der),
        })
    }
}

/// Why a read was not served. The status is that of SwarmKit's `Unknown`, which the texts say.
pub(crate) fn read_failure(e: ReadError) -> Failure {
    match e {
        ReadError::NoLeader { .. } => Failure::new(500, e),
        ReadError::NotManager => Failure::new(503, errors::MANAGER_NOT_READY),
    }
}

/// Why a change was not made, or not known to be.
pub(crate) fn propose_failure(e: ProposeError) -> Failure {
    match e {
        ProposeError::Conflict(conflict) => conflict_failure(conflict),
        ProposeError::TooLarge(too_large) => Failure::rpc(Code::InvalidArgument, too_large),
        ProposeError::NoLeader { .. } | ProposeError::Unknown { .. } | ProposeError::Deposed { .. } => {
            Failure::new(500, e)
        }
        ProposeError::NotManager => Failure::new(503, errors::MANAGER_NOT_READY),
    }
}

fn conflict_failure(conflict: Conflict) -> Failure {
    match conflict {
        Conflict::Changed { .. } => Failure::out_of_sequence(),
        Conflict::Missing(id) => Failure::not_found(kind_name(&id), id.as_str()),
        Conflict::NameTaken { kind, name } => name_taken(kind, &name),
        // Whoever removes something says which services use it; here one came in between.
        other @ Conflict::Referenced { .. } => Failure::rpc(Code::InvalidArgument, other),
        full @ Conflict::Full { .. } => Failure::rpc(Code::ResourceExhausted, full),
        other @ (Conflict::Exists(_) | Conflict::AddressTaken { .. }) => Failure::rpc(Code::AlreadyExists, other),
    }
}

fn kind_name(id: &ObjectId) -> &'static str {
    match id.kind() {
        Kind::Cluster => "swarm",
        kind => kind.as_str(),
    }
}
