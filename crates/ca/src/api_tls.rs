//! TLS of the HTTP API on a TCP port. Its certificates are the operator's, of an authority that has nothing to do with the
//! cluster's own: whoever shows one that this authority signed may use the API.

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

/// The organisational unit of a certificate whose holder may look and not touch.
pub const VIEWER_OU: &str = "swarmlite-viewer";

/// What the holder of a client certificate may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiAccess {
    /// Everything, as root on the API's socket.
    Admin,
    /// Look at what is no secret.
    Viewer,
}

/// What a client certificate says. Only worth something when its chain was verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiCertificate {
    /// What its holder may do.
    pub access: ApiAccess,
    /// Its common name, for the log; empty when it has none.
    pub name: String,
    /// The end of its validity, since the Unix epoch.
    pub expires_at: Duration,
}

/// A client certificate that the API does not accept.
#[derive(Debug, thiserror::Error)]
pub enum InvalidApiCertificate {
    /// A certificate of a node of the swarm: it proves a node, not a person.
    #[error(
        "the client certificate is a swarm node's (organisational unit {0}); sign certificates for the API with an authority of its own"
    )]
    NodeCertificate(&'static str),
    /// Not readable.
    #[error("the client certificate is {0}")]
    Client(#[from] crate::InvalidPeer),
}

/// Settings of the API's TCP server: TLS 1.2 or 1.3, HTTP/1.1, and a client certificate that one of `authorities` signed or no connection.
///
/// # Errors
/// The library takes none of the authorities.
pub fn api_server_config(
    client_cas: &[CertificateDer<'_>],
    server_key: CertifiedKey,
    clock: Arc<dyn Clock>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    server_config(client_verifier(client_cas, false)?, server_key, clock)
}

/// The same for browsers: who has no certificate shows in another way who he is. Without `authorities` nobody is asked for one.
///
/// # Errors
/// As [`api_server_config`].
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

/// Knows clients by the certificates that an authority has signed.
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
    // As between nodes: no old verdict about a certificate is carried into a new connection.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Why clients will not accept a server that shows this certificate; `None` when nothing speaks against it.
pub fn server_certificate_problem(certificate: &CertificateDer<'_>, now: Duration) -> Option<String> {
    let Ok(certificate) = parse(certificate) else { return Some("it cannot be read".into()) };
    let names = certificate.subject_alternative_name().ok().flatten();
    let usage = certificate.extended_key_usage().ok().flatten();
    if let Some(problem) = validity_error("this server", validity(&certificate), now) {
        Some(problem)
    } else if names.is_none_or(|names| names.value.general_names.is_empty()) {
        Some("it names no host: clients look for one among its subject alternative names".into())
    } else if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
        Some("it is for clients only, by its extended key usage".into())
    } else {
        None
    }
}

/// Why no client's certificate will lead to this one; `None` when nothing speaks against it.
pub fn ca_certificate_problem(certificate: &CertificateDer<'_>) -> Option<&'static str> {
    let is_ca = parse(certificate).is_ok_and(|certificate| certificate.is_ca());
    (!is_ca).then_some("it is no authority's: it can sign nothing")
}

/// Reads a client certificate of the API. The caller has verified its chain.
///
/// # Errors
/// It is unreadable, or a node's.
pub fn parse_api_certificate(leaf: &CertificateDer<'_>) -> Result<ApiCertificate, InvalidApiCertificate> {
    let leaf = parse(leaf)?;
    let mut access = ApiAccess::Admin;
    for unit in leaf.subject().iter_organizational_unit() {
        // What is no text might be meant to say anything: the least right.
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
