//! TLS for the HTTP API on a TCP port. The operator provides the server certificate and a client CA, which is separate
//! from the swarm's CA. Any client with a certificate from the client CA may use the API.

use crate::peer::{MANAGER_OU, WORKER_OU, parse, validity};
use crate::times::validity_error;
use crate::tls::{ClockTime, provider};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::CertificateDer;
use seams::Clock;
use std::sync::Arc;
use std::time::Duration;

/// The organizational unit of a read-only client certificate.
pub const VIEWER_OU: &str = "swarmlite-viewer";

/// The access level of a client certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiAccess {
    /// Full access, like root on the API socket.
    Admin,
    /// Read-only access to non-secret data.
    Viewer,
}

/// The content of a client certificate. Trust it only after its chain has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiCertificate {
    /// The access level.
    pub access: ApiAccess,
    /// The common name, for logging. Empty if there is none.
    pub name: String,
    /// The expiry time, since the Unix epoch.
    pub expires_at: Duration,
}

/// A client certificate that the API does not accept.
#[derive(Debug, thiserror::Error)]
pub enum InvalidApiCertificate {
    /// The certificate identifies a swarm node, not a user.
    #[error(
        "the client certificate belongs to a swarm node (organizational unit {0}); sign API certificates with a separate CA"
    )]
    NodeCertificate(&'static str),
    /// The certificate cannot be parsed.
    #[error("the client certificate cannot be parsed as an X.509 certificate")]
    Client(#[from] crate::InvalidPeer),
}

/// Builds the TLS configuration of the API's TCP server: TLS 1.2 or 1.3, HTTP/1.1, and a mandatory client certificate
/// from one of `client_cas`.
///
/// # Errors
/// Fails if rustls rejects the CA certificates.
pub fn api_server_config(
    client_cas: &[CertificateDer<'_>],
    server_key: CertifiedKey,
    clock: Arc<dyn Clock>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    server_config(client_verifier(client_cas, false)?, server_key, clock)
}

/// Builds the TLS configuration of the dashboard. Client certificates are optional, because dashboard users can sign in
/// instead. If `client_cas` is `None`, the server does not request a client certificate.
///
/// # Errors
/// Same as [`api_server_config`].
pub fn dashboard_server_config(
    client_cas: Option<&[CertificateDer<'_>]>,
    server_key: CertifiedKey,
    clock: Arc<dyn Clock>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let verifier = match client_cas {
        Some(client_cas) => client_verifier(client_cas, true)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    server_config(verifier, server_key, clock)
}

/// Builds a verifier that accepts client certificates from these CAs.
fn client_verifier(
    client_cas: &[CertificateDer<'_>],
    allow_anonymous: bool,
) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for certificate in client_cas {
        roots.add(certificate.clone().into_owned())?;
    }
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    if allow_anonymous {
        builder = builder.allow_unauthenticated();
    }
    builder.build().map_err(|error| rustls::Error::General(error.to_string()))
}

fn server_config(
    verifier: Arc<dyn ClientCertVerifier>,
    server_key: CertifiedKey,
    clock: Arc<dyn Clock>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(server_key)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // Disable session resumption, so that the client certificate is verified on every connection.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Returns the reason why clients will reject this server certificate, if any.
pub fn server_certificate_problem(certificate: &CertificateDer<'_>, now: Duration) -> Option<String> {
    let Ok(certificate) = parse(certificate) else { return Some("it cannot be parsed".into()) };
    let names = certificate.subject_alternative_name().ok().flatten();
    let usage = certificate.extended_key_usage().ok().flatten();
    if let Some(problem) = validity_error("this server", validity(&certificate), now) {
        Some(problem)
    } else if names.is_none_or(|names| names.value.general_names.is_empty()) {
        Some("it has no subject alternative name, which clients need to verify the host".into())
    } else if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
        Some("its extended key usage does not allow server authentication".into())
    } else {
        None
    }
}

/// Returns the reason why this certificate cannot serve as a client CA, if any.
pub fn ca_certificate_problem(certificate: &CertificateDer<'_>) -> Option<&'static str> {
    let is_ca = parse(certificate).is_ok_and(|certificate| certificate.is_ca());
    (!is_ca).then_some("it is not a CA certificate, so it cannot sign client certificates")
}

/// Parses an API client certificate. The caller must have verified the certificate's chain.
///
/// # Errors
/// Fails if the certificate cannot be parsed or is a node certificate.
pub fn parse_api_certificate(leaf: &CertificateDer<'_>) -> Result<ApiCertificate, InvalidApiCertificate> {
    let leaf = parse(leaf)?;
    let mut access = ApiAccess::Admin;
    for unit in leaf.subject().iter_organizational_unit() {
        // An organizational unit that is not valid text could mean anything, so grant only viewer access.
        match unit.as_str() {
            Ok(MANAGER_OU) => return Err(InvalidApiCertificate::NodeCertificate(MANAGER_OU)),
            Ok(WORKER_OU) => return Err(InvalidApiCertificate::NodeCertificate(WORKER_OU)),
            Ok(VIEWER_OU) | Err(_) => access = ApiAccess::Viewer,
            Ok(_) => {}
        }
    }
    let name = leaf.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    Ok(ApiCertificate {
        access,
        name: name.unwrap_or_default().chars().take(64).collect(),
        expires_at: validity(&leaf).1,
    })
}
