//! TLS configurations built from a node's identity.
//!
//! Both ends of a connection between nodes are Swarmlite, so these connections use only TLS 1.3 and HTTP/2, with *ring*
//! as the crypto provider. Validity periods are checked against [`Clock`]. Session resumption is off, so every
//! connection verifies the certificate again.
//!
//! A *member* is a node that has joined the cluster. An *attestation* proves that a manager requested a certificate. It
//! is stored in that certificate as a subject alternative name.

use crate::attestation::IssuanceClaim;
use crate::encoding::{certificates, parse_single_block};
use crate::identity::Identity;
use crate::peer::{MANAGER_OU, Peer, parse, validity};
use crate::root::root_certificates;
use model::{AttestationKey, ClusterId, NodeId, Role};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore, ServerConfig,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use seams::Clock;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The server that a client expects to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpectedServer {
    /// Any manager of the cluster.
    AnyManager,
    /// The manager with this node ID.
    Manager(NodeId),
}

/// An error from building a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A certificate or key is unreadable.
    #[error("cannot set up TLS: {0}")]
    Material(String),
    /// rustls rejected the certificate or key.
    #[error("cannot load a local TLS certificate or key: {0}")]
    Rustls(#[from] rustls::Error),
}

/// The error for a server certificate that has a valid chain but is not the expected one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum WrongServer {
    #[error("the remote node is not a manager")]
    NotManager,
    #[error("the remote node belongs to a different cluster, {0}")]
    Cluster(ClusterId),
    #[error("the address belongs to node {0}, not the expected node")]
    Node(NodeId),
    #[error(
        "the remote node's certificate is signed by the CA but lacks proof that a manager requested it (a valid \
         swarm-grant-* subject alternative name); it may have been obtained directly from the external CA"
    )]
    NotGranted,
    #[error("the remote node's certificate is {0}")]
    Invalid(#[from] crate::InvalidPeer),
}

/// Adapts a [`Clock`] for rustls.
pub(crate) struct ClockTime(pub(crate) Arc<dyn Clock>);

/// Verifies the chain and name with webpki, and then the role, cluster and node.
#[derive(Debug)]
struct ManagerVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    cluster: Option<ClusterId>,
    node: Option<NodeId>,
    /// The key that verifies attestations, if this node has it.
    attestation_key: Option<AttestationKey>,
}

/// Verifies clients with webpki, but also accepts certificates that are not valid yet ([`verification_time`]).
#[derive(Debug)]
struct MemberVerifier(Arc<dyn ClientCertVerifier>);

/// Accepts any server certificate. A joining node uses this verifier to fetch the root certificate, and then checks the
/// root against the digest in its join token. Connections to web servers inside the swarm also use this verifier.
#[derive(Debug)]
struct AcceptAnyServer(Arc<CryptoProvider>);

/// Returns the server name in every manager's certificate. Pass it to the TLS connector with these configurations.
pub fn manager_server_name() -> ServerName<'static> {
    // `MANAGER_OU` is a valid DNS name, as the test below asserts.
    ServerName::try_from(MANAGER_OU).unwrap_or_else(|_| ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into()))
}

/// Builds a manager's server configuration. A joining client may connect without a certificate. A presented certificate
/// must chain to a trusted root and not be expired, or the handshake fails. The `rpc` crate decides what an anonymous
/// client may call.
///
/// # Errors
/// Fails if the identity is unusable.
pub fn server_config(identity: &Identity, clock: Arc<dyn Clock>) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(&identity.root_pem)?, provider.clone())
        .allow_unauthenticated()
        .build()
        .map_err(|e| TlsError::Material(e.to_string()))?;
    let (chain, key) = chain_and_key(identity)?;
    let mut config = ServerConfig::builder_with_details(provider, Arc::new(ClockTime(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(MemberVerifier(verifier)))
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Builds a member's client configuration. It presents the node's certificate and accepts only a manager of the same
/// cluster.
///
/// # Errors
/// Fails if the identity is unusable.
pub fn client_config(
    identity: &Identity,
    clock: Arc<dyn Clock>,
    expected: &ExpectedServer,
) -> Result<Arc<ClientConfig>, TlsError> {
    manager_client_config(identity, clock, expected, None)
}

/// Builds a manager's client configuration: like [`client_config`], but it also verifies the server's attestation if
/// the cluster has an attestation key (docs/internals/adr/0009).
///
/// # Errors
/// Fails if the identity is unusable.
pub fn manager_client_config(
    identity: &Identity,
    clock: Arc<dyn Clock>,
    expected: &ExpectedServer,
    attestation_key: Option<AttestationKey>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let node = match expected {
        ExpectedServer::AnyManager => None,
        ExpectedServer::Manager(node) => Some(node.clone()),
    };
    let webpki = server_verifier(&identity.root_pem)?;
    let verifier =
        Arc::new(ManagerVerifier { webpki, cluster: Some(identity.cluster_id.clone()), node, attestation_key });
    let (chain, key) = chain_and_key(identity)?;
    let config = client_builder(clock, verifier)?.with_client_auth_cert(chain, key)?;
    Ok(finish_client(config))
}

/// Builds the client configuration of a joining node that has verified the root against its token. It presents no
/// certificate and accepts only a manager whose certificate chains to that root.
///
/// # Errors
/// Fails if the root cannot be parsed.
pub fn anonymous_client_config(root_pem: &str, clock: Arc<dyn Clock>) -> Result<Arc<ClientConfig>, TlsError> {
    let webpki = server_verifier(root_pem)?;
    let verifier = Arc::new(ManagerVerifier { webpki, cluster: None, node: None, attestation_key: None });
    Ok(finish_client(client_builder(clock, verifier)?.with_no_client_auth()))
}

/// Builds the client configuration of a joining node that has no root yet. The server is not authenticated, so use it
/// only to fetch the root certificate.
///
/// # Errors
/// Fails if rustls rejects the configuration, which does not happen in practice.
pub fn unverified_client_config(clock: Arc<dyn Clock>) -> Result<Arc<ClientConfig>, TlsError> {
    let verifier = Arc::new(AcceptAnyServer(provider()));
    Ok(finish_client(client_builder(clock, verifier)?.with_no_client_auth()))
}

/// Builds a client configuration for connecting to a web server inside the swarm's networks, with the given ALPN
/// protocol. The server's certificate is not verified.
///
/// # Errors
/// Fails if rustls rejects the configuration, which does not happen in practice.
pub fn unverified_web_config(clock: Arc<dyn Clock>, protocol: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
    let verifier = Arc::new(AcceptAnyServer(provider()));
    let builder = tls12_compatible_client(clock)?.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(Arc::new(config))
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    // The provider is always passed explicitly, because a process-wide default could be missing or replaced.
    Arc::new(rustls::crypto::ring::default_provider())
}

fn client_builder(
    clock: Arc<dyn Clock>,
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>, TlsError> {
    Ok(ClientConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier))
}

fn finish_client(mut config: ClientConfig) -> Arc<ClientConfig> {
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

fn roots(roots_pem: &str) -> Result<Arc<RootCertStore>, TlsError> {
    let certs = root_certificates(roots_pem)
        .map_err(|e| TlsError::Material(format!("the swarm's root CA is invalid: {}", e.0)))?;
    store_of(&certs)
}

fn store_of(certs: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for root in certs {
        roots.add(root.clone())?;
    }
    Ok(Arc::new(roots))
}

/// Verifies a client chain (leaf first) against these roots.
pub(crate) fn verify_client_chain(
    roots: &[CertificateDer<'static>],
    chain: &[CertificateDer<'static>],
    now: Duration,
) -> Result<Result<(), rustls::Error>, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(store_of(roots)?, provider())
        .build()
        .map_err(|e| TlsError::Material(e.to_string()))?;
    let Some((leaf, intermediates)) = chain.split_first() else {
        return Ok(Err(rustls::Error::NoCertificatesPresented));
    };
    Ok(verifier.verify_client_cert(leaf, intermediates, UnixTime::since_unix_epoch(now)).map(drop))
}

/// Verifies a server certificate for `name` against this root.
pub(crate) fn verify_server_certificate(
    root_pem: &str,
    leaf: &CertificateDer<'static>,
    name: &str,
    now: Duration,
) -> Result<Result<(), rustls::Error>, TlsError> {
    let name = ServerName::try_from(name.to_owned()).map_err(|e| TlsError::Material(e.to_string()))?;
    let now = UnixTime::since_unix_epoch(now);
    Ok(server_verifier(root_pem)?.verify_server_cert(leaf, &[], &name, &[], now).map(drop))
}

/// Builds a plain webpki server verifier, which checks the chain, name and validity period.
pub(crate) fn server_verifier(roots_pem: &str) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    WebPkiServerVerifier::builder_with_provider(roots(roots_pem)?, provider())
        .build()
        .map_err(|e| TlsError::Material(e.to_string()))
}

/// Returns the time against which a member checks a chain's validity. This is `now`, or the chain's latest `notBefore`
/// if that is in the future.
///
/// A future `notBefore` means that the issuer's clock was ahead. The node that holds the certificate must not be locked
/// out of the cluster until that time arrives. The expiry still applies, and the node renews its certificate as soon as
/// it can.
fn verification_time<'a>(chain: impl IntoIterator<Item = &'a CertificateDer<'a>>, now: UnixTime) -> UnixTime {
    let begins = chain.into_iter().filter_map(|cert| parse(cert).ok().map(|cert| validity(&cert).0));
    UnixTime::since_unix_epoch(Duration::from_secs(begins.map(|t| t.as_secs()).fold(now.as_secs(), u64::max)))
}

/// Returns a configuration builder for connecting to a third-party server, which may not support TLS 1.3.
pub(crate) fn tls12_compatible_client(
    clock: Arc<dyn Clock>,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, TlsError> {
    Ok(ClientConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?)
}

/// Verifies a client chain (leaf first) again after its handshake, because the trusted roots may have changed since.
pub fn still_trusts(identity: &Identity, chain: &[CertificateDer<'static>], now: Duration) -> bool {
    let now = Duration::from_secs(verification_time(chain, UnixTime::since_unix_epoch(now)).as_secs());
    let verified = root_certificates(&identity.root_pem).ok().map(|roots| verify_client_chain(&roots, chain, now));
    matches!(verified, Some(Ok(Ok(()))))
}

pub(crate) fn chain_and_key(
    identity: &Identity,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let material = |e: crate::encoding::PemError| TlsError::Material(e.to_string());
    let mut chain = certificates(&identity.cert_chain_pem).map_err(material)?;
    // The peer already has the roots, so sending them only wastes bytes.
    let roots = root_certificates(&identity.root_pem).map_err(|e| TlsError::Material(e.to_string()))?;
    chain.retain(|cert| !roots.contains(cert));
    let key = parse_single_block(&identity.key_pem, "PRIVATE KEY").map_err(material)?;
    Ok((chain, PrivatePkcs8KeyDer::from(key).into()))
}

// === impl ClockTime ===

impl TimeProvider for ClockTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0.unix_now()))
    }
}

impl fmt::Debug for ClockTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClockTime")
    }
}

// === impl ManagerVerifier ===

impl ManagerVerifier {
    fn check(&self, cert: &CertificateDer<'_>) -> Result<(), WrongServer> {
        let peer = Peer::from_certificate(cert)?;
        if peer.role != Role::Manager {
            return Err(WrongServer::NotManager);
        }
        if self.cluster.as_ref().is_some_and(|cluster| *cluster != peer.cluster_id) {
            return Err(WrongServer::Cluster(peer.cluster_id));
        }
        if self.node.as_ref().is_some_and(|expected| *expected != peer.node_id) {
            return Err(WrongServer::Node(peer.node_id));
        }
        if IssuanceClaim::from_certificate(cert)?.verified_index(self.attestation_key.as_ref()).is_none() {
            return Err(WrongServer::NotGranted);
        }
        Ok(())
    }
}

impl ServerCertVerifier for ManagerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // Unlike a member, a joining node rejects a server certificate that is not valid yet. Clock skew is therefore
        // reported before the node joins the cluster.
        let now = if self.cluster.is_some() {
            verification_time([end_entity].into_iter().chain(intermediates), now)
        } else {
            now
        };
        let verified = self.webpki.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)?;
        self.check(end_entity).map_err(|wrong| CertificateError::Other(OtherError(Arc::new(wrong))))?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

// === impl MemberVerifier ===

impl ClientCertVerifier for MemberVerifier {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let now = verification_time([end_entity].into_iter().chain(intermediates), now);
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

// === impl AcceptAnyServer ===

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manager_ou_is_a_valid_server_name() {
        assert!(matches!(manager_server_name(), ServerName::DnsName(name) if name.as_ref() == MANAGER_OU));
    }
}
