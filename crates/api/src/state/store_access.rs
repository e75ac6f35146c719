//! Reads from the store, and converts read errors to API errors.

use crate::Api;
use crate::transport::request::Request;
use docker_api::{Failure, TlsInfo, errors};
use features::access::Purpose;
use std::sync::Arc;
use std::time::Duration;
use store::{ReadError, Snapshot, StoreClient};
use tokio::time::timeout;

/// How long to wait for a leader when the request can also be served without one. Longer than an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

// === impl Api ===

impl Api {
    /// Returns the store. If this node is not a ready manager, returns Docker's 503 error with the reason. The store has
    /// all stacks, so a handler that limited users can reach must not respond from it without [`Api::view`].
    pub(crate) fn store(&self) -> Result<Arc<dyn StoreClient>, Failure> {
        self.deps().swarm.store().map_err(|e| Failure::new(503, e))
    }

    /// Returns the snapshot for a read-only request, with only the objects that the client sees.
    pub(crate) async fn read(&self, request: &Request) -> Result<Snapshot, Failure> {
        self.read_for(request, Purpose::Listing).await
    }

    /// Like [`Api::read`], for another purpose.
    pub(crate) async fn read_for(&self, request: &Request, purpose: Purpose) -> Result<Snapshot, Failure> {
        let store = self.store()?;
        let state = if request.wants_stale() { store.local() } else { store.current().await.map_err(read_failure)? };
        self.readable_view(state, purpose).await
    }

    /// Like [`Api::read`], but fails fast if there is no leader. Use it for requests that the container engine can also
    /// serve.
    pub(crate) async fn read_fail_fast(&self, request: &Request) -> Result<Snapshot, Failure> {
        if request.wants_stale() { self.local_view(Purpose::Listing).await } else { self.current_fail_fast().await }
    }

    /// Returns the client's view of the current state, or fails after [`LEADER_TIMEOUT`] if there appears to be no leader.
    pub(crate) async fn current_fail_fast(&self) -> Result<Snapshot, Failure> {
        let store = self.store()?;
        let mut pending = store.current();
        let read = match timeout(LEADER_TIMEOUT, &mut pending).await {
            Ok(read) => read,
            Err(_) if self.seems_leaderless() => Err(ReadError::NoLeader { waited: LEADER_TIMEOUT }),
            Err(_) => pending.await,
        };
        self.readable_view(read.map_err(read_failure)?, Purpose::Listing).await
    }

    /// Returns `true` if no leader is known or too few managers are reachable to elect a leader.
    fn seems_leaderless(&self) -> bool {
        let raft = self.deps().swarm.raft();
        raft.is_none_or(|raft| raft.leader.is_none() || raft.group().fault_tolerance().is_none())
    }

    /// Returns the store and the whole current state for a request that makes a change.
    pub(crate) async fn read_for_write(&self) -> Result<(Arc<dyn StoreClient>, Snapshot), Failure> {
        let store = self.store()?;
        self.shared.event_history.wait_until_recording().await;
        let snapshot = store.current().await.map_err(read_failure)?;
        Ok((store, snapshot))
    }

    /// Returns the CA information in Docker's format.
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

/// Converts a read error to an API error. The "no leader" error has SwarmKit's gRPC code `Unknown`, which maps to HTTP
/// status 500.
pub(crate) fn read_failure(e: ReadError) -> Failure {
    match e {
        ReadError::NoLeader { .. } => Failure::new(500, e),
        ReadError::NotManager => Failure::new(503, errors::MANAGER_NOT_READY),
    }
}
