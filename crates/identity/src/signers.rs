//! Signs certificates locally or through an external CA over HTTPS (SwarmKit ca/external.go). This module is the
//! transport. The `ca` crate builds the requests and validates the responses.

use crate::https::{self, Target};
use ca::{CertificateGrant, Csr, Identity, Signer, external_client_config};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, header};
use model::{Cluster, NodeId};
use parking_lot::Mutex;
use seams::Env;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tokio_rustls::rustls::ClientConfig;
use tonic::Status;

/// The total timeout across all external CAs. It expires before the node's own request times out, so the node still
/// receives the error.
pub(crate) const EXTERNAL_CA_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum length of the combined error message, which is sent in a response header.
const ERROR_CHARS_MAX: usize = 1500;
/// The maximum number of concurrent external signing requests. When the first external CA is configured, all nodes
/// renew their certificates within seconds. This limits that burst.
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// Signs certificates with the cluster's current signer. Clones share the concurrency limit.
#[derive(Clone)]
pub struct CertificateSigner {
    pub(crate) seams: Env,
    /// The client identity presented to external CAs.
    identity: watch::Receiver<Option<Arc<Identity>>>,
    permits: Arc<Semaphore>,
    /// The nodes with an external signing request in flight.
    in_flight: Arc<Mutex<BTreeSet<NodeId>>>,
}

/// Marks a node's external signing request as in flight. A node may have only one such request at a time, so that it
/// cannot flood the CA or starve other nodes.
struct InFlightGuard {
    in_flight: Arc<Mutex<BTreeSet<NodeId>>>,
    node: NodeId,
}

/// An error from signing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// A local failure.
    #[error("{0}")]
    Local(String),
    /// No external CA returned a certificate.
    #[error("cannot get a certificate from the swarm's external certificate authority: {0}")]
    External(String),
}

impl From<SignError> for Status {
    fn from(e: SignError) -> Status {
        match e {
            SignError::Local(_) => Status::internal(e.to_string()),
            SignError::External(_) => Status::unavailable(e.to_string()),
        }
    }
}

pub(crate) fn local_error(e: impl std::fmt::Display) -> SignError {
    SignError::Local(e.to_string())
}

// === impl CertificateSigner ===

impl CertificateSigner {
    /// Creates a signer that authenticates to external CAs with the node's identity.
    pub fn new(seams: Env, identity: watch::Receiver<Option<Arc<Identity>>>) -> CertificateSigner {
        CertificateSigner {
            seams,
            identity,
            permits: Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX)),
            in_flight: Arc::default(),
        }
    }

    /// Creates a signer for a node that has no identity yet.
    pub fn anonymous(seams: Env) -> CertificateSigner {
        CertificateSigner::new(seams, watch::channel(None).1)
    }

    /// Signs a node certificate and returns its PEM chain. `state_index` is the Raft log index of the state that
    /// authorized the request.
    ///
    /// # Errors
    /// Fails if no signer can sign it now.
    pub async fn sign(
        &self,
        cluster: &Cluster,
        state_index: u64,
        csr: &Csr,
        grant: &CertificateGrant,
    ) -> Result<String, SignError> {
        let now = self.seams.clock.unix_now();
        match Signer::for_cluster(cluster).map_err(local_error)? {
            Signer::Local(ca) => ca.issue_from(state_index, csr, grant, now, &*self.seams.rand).map_err(local_error),
            Signer::External(ca) => {
                let deadline = Instant::now() + EXTERNAL_CA_TIMEOUT;
                let _guard = self.acquire(&grant.node_id, deadline).await?;
                let request = ca.request(state_index, csr, grant).map_err(local_error)?;
                let validate = |status, body: &[u8]| {
                    request.validate_response(status, body, self.seams.clock.unix_now()).map_err(|e| e.to_string())
                };
                self.request_from_each(deadline, ca.root_pem(), ca.urls(), request.body(), validate).await
            }
        }
    }

    /// Waits for a permit to request this node's certificate.
    async fn acquire(
        &self,
        node: &NodeId,
        deadline: Instant,
    ) -> Result<(InFlightGuard, OwnedSemaphorePermit), SignError> {
        if !self.in_flight.lock().insert(node.clone()) {
            return Err(SignError::External(format!("a request for node {node} is already in progress")));
        }
        let guard = InFlightGuard { in_flight: self.in_flight.clone(), node: node.clone() };
        match tokio::time::timeout_at(deadline, self.permits.clone().acquire_owned()).await {
            Ok(permit) => Ok((guard, permit.map_err(local_error)?)),
            Err(_elapsed) => {
                let text = format!(
                    "{CONCURRENT_REQUESTS_MAX} other signing requests are in progress on the manager, try again"
                );
                Err(SignError::External(text))
            }
        }
    }

    /// Tries each CA in turn, with an equal share of the remaining time, until one returns a valid response.
    pub(crate) async fn request_from_each<T>(
        &self,
        deadline: Instant,
        root_pem: &str,
        urls: &[String],
        body: &str,
        validate: impl Fn(u16, &[u8]) -> Result<T, String>,
    ) -> Result<T, SignError> {
        let tls = self.tls(root_pem)?;
        let mut errors = Vec::new();
        for (n, url) in urls.iter().enumerate() {
            let left = u32::try_from(urls.len() - n).unwrap_or(u32::MAX);
            let share = deadline.saturating_duration_since(Instant::now()) / left;
            let result = tokio::time::timeout(share, self.post(url, tls.clone(), body)).await;
            let timed_out = |_elapsed| Err(format!("no response within {:.1} s", share.as_secs_f32()));
            match result.unwrap_or_else(timed_out).and_then(|(status, response)| validate(status, &response)) {
                Ok(value) => return Ok(value),
                Err(reason) => {
                    tracing::warn!(url, why = reason, "an external certificate authority did not issue a certificate");
                    errors.push(format!("{url}: {reason}"));
                }
            }
        }
        Err(SignError::External(errors.join("; ").chars().take(ERROR_CHARS_MAX).collect()))
    }

    fn tls(&self, root_pem: &str) -> Result<Arc<ClientConfig>, SignError> {
        let identity = self.identity.borrow().clone();
        external_client_config(root_pem, identity.as_deref(), self.seams.clock.clone()).map_err(local_error)
    }

    /// Returns true if the server at any of the URLs accepts a TLS connection and presents a certificate issued by this
    /// root (SwarmKit `validateExternalCAURL`).
    pub(crate) async fn is_any_reachable(&self, root_pem: &str, urls: &[&str]) -> bool {
        let Ok(tls) = self.tls(root_pem) else { return false };
        let probe = |url: &&str| {
            let (target, tls) = (Target::parse(url), tls.clone());
            async move { https::connect(&*self.seams.net, &target?, tls, "").await.map(drop) }
        };
        let probes: FuturesUnordered<_> = urls.iter().map(probe).collect();
        // Stop at the first success, because another server may hang until the timeout.
        let any_connected = probes.any(|result| std::future::ready(result.is_ok()));
        tokio::time::timeout(EXTERNAL_CA_TIMEOUT, any_connected).await.unwrap_or(false)
    }

    async fn post(&self, url: &str, tls: Arc<ClientConfig>, body: &str) -> Result<(u16, Bytes), String> {
        let request = Request::post(url).header(header::CONTENT_TYPE, "application/json");
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes())));
        let request = request.map_err(|e| format!("invalid request: {e}"))?;
        let hint = " (for issuer or signature errors: \
                    the external CA's HTTPS certificate must be issued by the swarm's root CA)";
        let response = https::send(&*self.seams.net, tls, request, hint).await?;
        Ok((response.status().as_u16(), response.into_body()))
    }
}

// === impl InFlightGuard ===

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.in_flight.lock().remove(&self.node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: ca-signs
    #[tokio::test(start_paused = true)]
    async fn external_requests_are_limited_per_node_and_overall() {
        let signers = CertificateSigner::anonymous(seams::real::env());
        let node = |n: usize| model::testing::id::<NodeId>(n as u64);
        let guard = async |n: usize| signers.acquire(&node(n), Instant::now() + EXTERNAL_CA_TIMEOUT).await;
        let mut permits = Vec::new();
        for n in 0..CONCURRENT_REQUESTS_MAX {
            permits.push(guard(n).await.unwrap());
        }
        let error_of = |guard: Result<_, SignError>| guard.map(drop).expect_err("refused").to_string();
        let (again, began) = (error_of(guard(0).await), Instant::now());
        assert!(again.contains("for node 0000000000000000000000000 is already in progress"), "{again}");
        let timed_out = error_of(guard(99).await);
        assert!(
            timed_out.contains("32 other signing requests are in progress") && began.elapsed() >= EXTERNAL_CA_TIMEOUT,
            "{timed_out}"
        );
        permits.pop();
        assert!(guard(99).await.is_ok(), "a node that timed out may retry");
        assert!(guard(0).await.is_err() && guard(CONCURRENT_REQUESTS_MAX - 1).await.is_ok());
    }
}
