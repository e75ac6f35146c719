//! Selects the TLS certificate by server name (SNI).

use crate::snapshot::RoutingSnapshot;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

/// Resolves certificates from the current routing snapshot.
pub(crate) struct CertResolver {
    pub(crate) snapshot: watch::Receiver<Arc<RoutingSnapshot>>,
    /// The certificate for hosts that have none.
    pub(crate) fallback: Arc<CertifiedKey>,
}

/// Returns true if the handshake is a TLS-ALPN-01 challenge.
pub(crate) fn is_acme_challenge(hello: &ClientHello<'_>) -> bool {
    hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ca::ACME_PROTOCOL))
}

// === impl CertResolver ===

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let snapshot = Arc::clone(&self.snapshot.borrow());
        if is_acme_challenge(&hello) {
            return hello
                .server_name()
                .and_then(|name| snapshot.challenge_certs.get(&name.to_ascii_lowercase()))
                .cloned();
        }
        let found = hello.server_name().and_then(|name| snapshot.certificates.find(name));
        Some(Arc::clone(found.unwrap_or(&self.fallback)))
    }
}

impl fmt::Debug for CertResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CertResolver")
    }
}
