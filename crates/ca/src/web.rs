//! TLS certificates for web sites. They are signed by public CAs, never by the swarm's CA.

use crate::authority::{IssueError, serial, validity as validity_from};
use crate::peer::{parse, validity};
use crate::pem_file::{PemFile, normalize_markers};
use crate::tls::{ClockTime, TlsError, provider};
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use seams::{Clock, Rand};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use x509_parser::extensions::GeneralName;

/// The ALPN protocol of the TLS-ALPN-01 challenge (RFC 8737, 6.2).
pub const ACME_PROTOCOL: &[u8] = b"acme-tls/1";
/// The response to a TLS-ALPN-01 challenge is stored under the key `HOST:443`. This is the suffix of that key.
pub const ACME_PORT_SUFFIX: &str = ":443";
/// The validity of a self-signed certificate. A long period is harmless, because no client trusts the certificate.
const SELF_SIGNED_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The advice for a file that lacks the certificate or the key.
const BUNDLE_ADVICE: &str =
    ": provide the certificate, its intermediate certificates and the private key in one PEM file";

/// The AES-128 cipher suites, for processors with AES instructions.
const AES_128: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];
/// The ChaCha20 cipher suites, for processors without AES instructions.
const CHACHA: [CipherSuite; 3] = [
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// A certificate with its chain and key.
#[derive(Clone)]
pub struct WebCertificate {
    /// The chain and key, for rustls.
    pub key: Arc<CertifiedKey>,
    /// The lowercase host names. `*.example.org` matches exactly one additional label.
    pub names: Vec<String>,
    /// The start and end of the validity period, since the Unix epoch.
    pub validity: (Duration, Duration),
    /// Whether it comes from an ACME staging environment, which browsers do not trust.
    pub is_staging: bool,
}

/// An error from parsing a web site's certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}{advice}")]
pub struct InvalidWebCertificate {
    reason: String,
    advice: &'static str,
}

impl InvalidWebCertificate {
    /// Returns the reason without the advice on PEM files.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

/// TLS server configurations for browsers: TLS 1.2 or 1.3, with HTTP/2 or HTTP/1.1.
pub struct WebServerConfigs {
    /// Follows the client's cipher order, because a phone may lack AES hardware.
    client_order: Arc<ServerConfig>,
    /// Selects AES-128 with SHA-256 for clients that prefer any AES suite. AES-128 is as secure as AES-256 in practice,
    /// and hardware support makes the handshake faster.
    aes_first: Arc<ServerConfig>,
}

// === impl WebServerConfigs ===

impl WebServerConfigs {
    /// Creates the configurations. `resolver` selects the certificate for the requested server name.
    ///
    /// # Errors
    /// Fails if rustls rejects the configuration.
    pub fn new(
        resolver: Arc<dyn ResolvesServerCert>,
        clock: Arc<dyn Clock>,
    ) -> Result<WebServerConfigs, rustls::Error> {
        let ticketer = rustls::crypto::ring::Ticketer::new()?;
        let with = |provider: Arc<CryptoProvider>| -> Result<ServerConfig, rustls::Error> {
            let clock = Arc::new(ClockTime(Arc::clone(&clock)));
            let mut config = ServerConfig::builder_with_details(provider, clock)
                .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
                .with_no_client_auth()
                .with_cert_resolver(Arc::clone(&resolver));
            config.alpn_protocols =
                vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec(), ACME_PROTOCOL.to_vec()];
            config.ticketer = Arc::clone(&ticketer);
            // One ticket is enough for a browser to resume its session.
            config.send_tls13_tickets = 1;
            Ok(config)
        };
        let client_order = with(provider())?;
        let mut short_first = CryptoProvider::clone(&provider());
        short_first.cipher_suites.sort_by_key(|known| !AES_128.contains(&known.suite()));
        let mut aes_first = with(Arc::new(short_first))?;
        aes_first.ignore_client_order = true;
        Ok(WebServerConfigs { client_order: Arc::new(client_order), aes_first: Arc::new(aes_first) })
    }

    /// Selects the configuration for a client.
    pub fn for_client(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let supported = &self.client_order.crypto_provider().cipher_suites;
        let first =
            hello.cipher_suites().iter().find(|offered| supported.iter().any(|known| known.suite() == **offered));
        Arc::clone(if first.is_some_and(|first| CHACHA.contains(first)) { &self.client_order } else { &self.aes_first })
    }
}

/// Builds an HTTPS client configuration that trusts these PEM roots. System trust stores contain some roots that rustls
/// cannot parse. These roots are skipped.
///
/// # Errors
/// Fails if no root is usable.
pub fn web_client_config(roots_pem: &[u8], clock: Arc<dyn Clock>) -> Result<Arc<ClientConfig>, TlsError> {
    let mut roots = RootCertStore::empty();
    let roots_pem = normalize_markers(&String::from_utf8_lossy(roots_pem));
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(roots_pem.as_bytes()).flatten());
    if roots.is_empty() {
        return Err(TlsError::Material(
            "the manager's system trust store has no usable CA certificate: reinstall the package ca-certificates"
                .into(),
        ));
    }
    let config = ClientConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?;
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Generates a PEM private key for a web site's certificate.
///
/// # Errors
/// Fails if the system provides no randomness.
pub fn generate_web_key() -> Result<String, IssueError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(|key| key.serialize_pem()).map_err(IssueError::Signing)
}

/// Creates a DER certificate signing request for a host.
///
/// # Errors
/// Fails if the key cannot be parsed or the host name is invalid.
pub fn web_csr(host: &str, key_pem: &str) -> Result<Vec<u8>, IssueError> {
    let key = KeyPair::from_pem(key_pem).map_err(IssueError::Signing)?;
    let mut params = CertificateParams::new([host.to_owned()]).map_err(IssueError::Signing)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&key).map_err(IssueError::Signing)?.der().to_vec())
}

/// Generates a self-signed PEM certificate and key, as a placeholder for hosts without a certificate.
///
/// # Errors
/// Fails if the system provides no randomness.
pub fn self_signed(name: &str, now: Duration, rand: &dyn Rand) -> Result<String, IssueError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IssueError::Signing)?;
    let mut params = CertificateParams::new([name.to_owned()]).map_err(IssueError::Signing)?;
    params.serial_number = Some(serial(rand));
    (params.not_before, params.not_after) = validity_from(now, SELF_SIGNED_VALIDITY)?;
    let certificate = params.self_signed(&key).map_err(IssueError::Signing)?;
    Ok(format!("{}{}", certificate.pem(), key.serialize_pem()))
}

/// Creates the certificate for a TLS-ALPN-01 challenge (RFC 8737, 3).
///
/// # Errors
/// Fails if the host name is invalid.
pub fn challenge_certificate(host: &str, key_authorization: &str) -> Result<Arc<CertifiedKey>, IssueError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IssueError::Signing)?;
    let mut params = CertificateParams::new([host.to_owned()]).map_err(IssueError::Signing)?;
    let digest = ring::digest::digest(&ring::digest::SHA256, key_authorization.as_bytes());
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest.as_ref())];
    let certificate = params.self_signed(&key).map_err(IssueError::Signing)?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    // Skip rustls's check that the key matches the certificate, because that check rejects the ACME extension.
    let key = provider().key_provider.load_private_key(key).map_err(IssueError::Key)?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], key)))
}

// === impl WebCertificate ===

impl WebCertificate {
    /// Parses a certificate, its chain and its key.
    ///
    /// # Errors
    /// Fails if a part is missing or the parts do not match.
    pub fn parse(pem: &[u8]) -> Result<WebCertificate, InvalidWebCertificate> {
        let invalid = |reason: String| InvalidWebCertificate { reason, advice: "" };
        let file = PemFile::parse(pem).map_err(|error| invalid(error.to_string()))?;
        let advice = if file.is_incomplete() { BUNDLE_ADVICE } else { "" };
        let key = file.with_key(&file).map_err(|error| InvalidWebCertificate { reason: error.to_string(), advice })?;
        let leaf = key.end_entity_cert().map_err(|error| invalid(error.to_string()))?;
        let leaf = parse(leaf).map_err(|_| invalid("its first certificate is not an X.509 certificate".into()))?;
        let names = leaf.subject_alternative_name().ok().flatten();
        let names = names.into_iter().flat_map(|names| &names.value.general_names);
        let names = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let names: Vec<String> = names.collect();
        if names.is_empty() {
            return Err(invalid("the certificate has no DNS subject alternative name".into()));
        }
        // Let's Encrypt puts this in the issuer names of its staging environment.
        let is_staging = leaf.issuer().to_string().contains("(STAGING)");
        let validity = validity(&leaf);
        Ok(WebCertificate { key: Arc::new(key), names, validity, is_staging })
    }
}

impl fmt::Debug for WebCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebCertificate").field("names", &self.names).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::ClientConnection;
    use rustls::server::Acceptor;
    use rustls::sign::SingleCertAndKey;
    use seams::real::{OsRand, SystemClock};

    // Promise: proxy-certificate
    #[test]
    fn certificate_must_match_key_and_lists_hosts() {
        let now = Duration::from_secs(1_800_000_000);
        let pem = self_signed("Shop.example.org", now, &OsRand).unwrap();
        let read = WebCertificate::parse(pem.as_bytes()).unwrap();
        assert_eq!(read.names, ["shop.example.org"]);
        assert!(read.validity.0 <= now && read.validity.1 > now, "{:?}", read.validity);
        let other = self_signed("b.org", now, &OsRand).unwrap();
        let (certificate, key) = pem.split_at(pem.find("-----BEGIN PRIVATE").unwrap());
        let other_key = &other[other.find("-----BEGIN PRIVATE").unwrap()..];
        for (text, expected) in [
            ("hello", "it holds no certificate"),
            (key, "it holds no certificate"),
            (certificate, "it holds no private key"),
            (&format!("{certificate}{other_key}"), "do not belong together"),
        ] {
            let error = WebCertificate::parse(text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(expected) || error.contains(expected), "{error}");
        }
    }

    #[test]
    fn client_that_prefers_chacha_gets_it() {
        let pem = self_signed("a.org", Duration::from_secs(1_800_000_000), &OsRand).unwrap();
        let key = CertifiedKey::clone(&WebCertificate::parse(pem.as_bytes()).unwrap().key);
        let configs = WebServerConfigs::new(Arc::new(SingleCertAndKey::from(key)), Arc::new(SystemClock)).unwrap();
        let chosen = |first: CipherSuite| {
            let mut offered = CryptoProvider::clone(&provider());
            offered.cipher_suites.sort_by_key(|known| known.suite() != first);
            let config = ClientConfig::builder_with_provider(Arc::new(offered));
            let config = config.with_safe_default_protocol_versions().unwrap();
            let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
            let mut client = ClientConnection::new(Arc::new(config), "a.org".try_into().unwrap()).unwrap();
            let (mut hello, mut acceptor) = (Vec::new(), Acceptor::default());
            client.write_tls(&mut hello).unwrap();
            acceptor.read_tls(&mut hello.as_slice()).unwrap();
            let Ok(Some(accepted)) = acceptor.accept() else { panic!("incomplete ClientHello") };
            let config = configs.for_client(&accepted.client_hello());
            let Ok(connection) = accepted.into_connection(config) else { panic!("no common cipher suite") };
            connection.negotiated_cipher_suite().unwrap().suite()
        };
        let (chacha, aes_128) = (CipherSuite::TLS13_CHACHA20_POLY1305_SHA256, CipherSuite::TLS13_AES_128_GCM_SHA256);
        assert_eq!(chosen(chacha), chacha);
        assert_eq!(chosen(CipherSuite::TLS13_AES_256_GCM_SHA384), aes_128);
    }
}
