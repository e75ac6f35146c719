//! Certificates of web sites, which browsers are shown. Authorities that browsers trust sign them, never the swarm's own.

use crate::authority::{IssueError, serial, validity as validity_from};
use crate::peer::{parse, validity};
use crate::pem_file::{PemFile, normalize_markers};
use crate::tls::{ClockTime, provider};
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

/// What an authority speaks that looks at port 443 (RFC 8737, 6.2).
pub const ACME_PROTOCOL: &[u8] = b"acme-tls/1";
/// What follows a host's name where its answer for that port is kept.
pub const ACME_PORT_SUFFIX: &str = ":443";
/// How long one is valid that nobody trusts anyway.
const SELF_SIGNED_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Ciphers for processors that know AES, with the shorter of its keys.
const AES_128: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];
/// Those for all others.
const CHACHA: [CipherSuite; 3] = [
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// A certificate with its chain and key.
#[derive(Clone)]
pub struct WebCertificate {
    /// For the server.
    pub key: Arc<CertifiedKey>,
    /// The hosts that it is for, in lower case; `*.example.org` stands for all with one part more.
    pub names: Vec<String>,
    /// Since the Unix epoch: when it becomes valid, and when it ends.
    pub validity: (Duration, Duration),
    /// Its authority gives it to try things out: browsers trust it no more than any.
    pub is_staging: bool,
}

/// Text that holds no certificate for a web site.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}: give the certificate, those that lead to its authority, and the private key in one file, all in PEM")]
pub struct InvalidWebCertificate(String);

/// Settings of a server for browsers: TLS 1.2 or 1.3, HTTP/2 or 1.1.
pub struct WebServerConfigs {
    /// Ciphers in the order in which the client has them: a phone may have no hardware for AES.
    client_order: Arc<ServerConfig>,
    /// For clients that want AES: with 128 bits, and the hash that processors know. It is as safe, and a connection begins sooner.
    aes_first: Arc<ServerConfig>,
}

// === impl WebServerConfigs ===

impl WebServerConfigs {
    /// With the certificate that `resolver` has for the name that is asked for.
    ///
    /// # Errors
    /// The library refuses them.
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
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), ACME_PROTOCOL.to_vec()];
            config.ticketer = Arc::clone(&ticketer);
            // A browser that wants to come back needs one.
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

    /// Those for a client.
    pub fn for_client(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let supported = &self.client_order.crypto_provider().cipher_suites;
        let first =
            hello.cipher_suites().iter().find(|offered| supported.iter().any(|known| known.suite() == **offered));
        Arc::clone(if first.is_some_and(|first| CHACHA.contains(first)) { &self.client_order } else { &self.aes_first })
    }
}

/// Settings of a client of web servers: those whose certificates lead to one of these roots, in PEM. Roots that the library does not
/// understand are passed over, as a machine has some of every kind.
///
/// # Errors
/// There is none among them.
pub fn web_client_config(roots_pem: &[u8], clock: Arc<dyn Clock>) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    let roots_pem = normalize_markers(&String::from_utf8_lossy(roots_pem));
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(roots_pem.as_bytes()).flatten());
    if roots.is_empty() {
        return Err(rustls::Error::General("there is no certificate of an authority to trust".into()));
    }
    let config = ClientConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?;
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// A new key for a web site's certificate, in PEM.
///
/// # Errors
/// The system gives no randomness.
pub fn generate_web_key() -> Result<String, IssueError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(|key| key.serialize_pem()).map_err(IssueError::Signing)
}

/// Asks an authority for a certificate for a host: the request's DER.
///
/// # Errors
/// The key cannot be read, or the host is no name.
pub fn web_csr(host: &str, key_pem: &str) -> Result<Vec<u8>, IssueError> {
    let key = KeyPair::from_pem(key_pem).map_err(IssueError::Signing)?;
    let mut params = CertificateParams::new([host.to_owned()]).map_err(IssueError::Signing)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&key).map_err(IssueError::Signing)?.der().to_vec())
}

/// A certificate that no browser trusts, for hosts that have none yet: PEM, with its key.
///
/// # Errors
/// The system gives no randomness.
pub fn self_signed(name: &str, now: Duration, rand: &dyn Rand) -> Result<String, IssueError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IssueError::Signing)?;
    let mut params = CertificateParams::new([name.to_owned()]).map_err(IssueError::Signing)?;
    params.serial_number = Some(serial(rand));
    (params.not_before, params.not_after) = validity_from(now, SELF_SIGNED_VALIDITY)?;
    let certificate = params.self_signed(&key).map_err(IssueError::Signing)?;
    Ok(format!("{}{}", certificate.pem(), key.serialize_pem()))
}

/// What an authority wants to be shown at port 443 before it gives a certificate for a host (RFC 8737, 3).
///
/// # Errors
/// The host's name is none.
pub fn challenge_certificate(host: &str, key_authorization: &str) -> Result<Arc<CertifiedKey>, IssueError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IssueError::Signing)?;
    let mut params = CertificateParams::new([host.to_owned()]).map_err(IssueError::Signing)?;
    let digest = ring::digest::digest(&ring::digest::SHA256, key_authorization.as_bytes());
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest.as_ref())];
    let certificate = params.self_signed(&key).map_err(IssueError::Signing)?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    // Whoever compares it with its key first does not know the extension.
    let key = provider().key_provider.load_private_key(key).map_err(IssueError::Key)?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], key)))
}

// === impl WebCertificate ===

impl WebCertificate {
    /// Reads a certificate, its chain and its key.
    ///
    /// # Errors
    /// Something is missing, or does not belong together.
    pub fn parse(pem: &[u8]) -> Result<WebCertificate, InvalidWebCertificate> {
        let invalid = |reason: String| InvalidWebCertificate(reason);
        let key = PemFile::parse(pem).and_then(|file| file.with_key(&file));
        let key = key.map_err(|error| invalid(error.to_string()))?;
        let leaf = key.end_entity_cert().map_err(|error| invalid(error.to_string()))?;
        let leaf = parse(leaf).map_err(|error| invalid(format!("its first certificate is {error}")))?;
        let names = leaf.subject_alternative_name().ok().flatten();
        let names = names.into_iter().flat_map(|names| &names.value.general_names);
        let names = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let names: Vec<String> = names.collect();
        if names.is_empty() {
            return Err(invalid("its first certificate is for no host".into()));
        }
        // As Let's Encrypt calls those of its staging environment.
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
            let Ok(Some(accepted)) = acceptor.accept() else { panic!("a whole hello") };
            let config = configs.for_client(&accepted.client_hello());
            let Ok(connection) = accepted.into_connection(config) else { panic!("a cipher that both know") };
            connection.negotiated_cipher_suite().unwrap().suite()
        };
        let (chacha, aes_128) = (CipherSuite::TLS13_CHACHA20_POLY1305_SHA256, CipherSuite::TLS13_AES_128_GCM_SHA256);
        assert_eq!(chosen(chacha), chacha);
        assert_eq!(chosen(CipherSuite::TLS13_AES_256_GCM_SHA384), aes_128);
    }
}
