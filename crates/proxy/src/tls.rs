//! TLS handshakes with clients: reading the `ClientHello`, and the server configuration for a host's TLS options.

use ca::WebServerConfigs;
use parking_lot::Mutex;
use routes::TlsOptions;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::server::{Accepted, Acceptor, ClientHello, WebPkiClientVerifier};
use rustls::{CipherSuite, RootCertStore, ServerConfig};
use seams::BoxStream;
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The maximum size of a `ClientHello`, including its record headers.
const MAX_HELLO_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 2048;
/// The number of cached configurations. The cache is cleared when it is full.
const MAX_CONFIGS: usize = 256;
/// The message with which a PostgreSQL client requests TLS, and the response with which the server accepts.
pub(crate) const POSTGRES_SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
pub(crate) const POSTGRES_SSL_ACCEPTED: u8 = b'S';

/// A client connection whose `ClientHello` has been read.
pub(crate) struct PendingHandshake {
    pub(crate) stream: BoxStream,
    pub(crate) accepted: Accepted,
    /// The TLS bytes read so far, which a passthrough route sends to its task.
    pub(crate) received: Vec<u8>,
    /// Whether the client started with PostgreSQL's request for TLS.
    pub(crate) is_postgres: bool,
}

/// The server configurations for all TLS options in use.
pub(crate) struct TlsConfigs {
    pub(crate) default: WebServerConfigs,
    /// `None` for options that are invalid.
    custom: Mutex<BTreeMap<TlsOptions, Option<Arc<ServerConfig>>>>,
}

// === impl PendingHandshake ===

impl PendingHandshake {
    /// Reads a `ClientHello`, which may span several records. The caller sets the timeout.
    pub(crate) async fn read(mut stream: BoxStream, allows_postgres: bool) -> io::Result<PendingHandshake> {
        let (mut acceptor, mut received, mut parsed, mut is_postgres) = (Acceptor::default(), Vec::new(), 0, false);
        while received.len() < MAX_HELLO_BYTES {
            received.reserve(READ_BYTES);
            if (&mut stream).take(READ_BYTES as u64).read_buf(&mut received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if allows_postgres && !is_postgres && POSTGRES_SSL_REQUEST.starts_with(&received) {
                if received.len() == POSTGRES_SSL_REQUEST.len() {
                    stream.write_u8(POSTGRES_SSL_ACCEPTED).await?;
                    received.clear();
                    is_postgres = true;
                }
                continue;
            }
            while parsed < received.len() {
                parsed += match acceptor.read_tls(&mut &received[parsed..])? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    length => length,
                };
            }
            match acceptor.accept() {
                Ok(Some(accepted)) => return Ok(PendingHandshake { stream, accepted, received, is_postgres }),
                Ok(None) => {}
                Err((error, mut alert)) => {
                    let mut record = Vec::new();
                    alert.write_all(&mut record)?;
                    stream.write_all(&record).await?;
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            }
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "the TLS ClientHello exceeds the size limit"))
    }

    /// Completes the handshake. The caller sets the timeout.
    pub(crate) fn accept(self, config: Arc<ServerConfig>) -> tokio_rustls::Accept<BoxStream> {
        tokio_rustls::server::StartHandshake::from_parts(self.accepted, self.stream).into_stream(config)
    }
}

// === impl TlsConfigs ===

impl TlsConfigs {
    pub(crate) fn new(default: WebServerConfigs) -> TlsConfigs {
        TlsConfigs { default, custom: Mutex::default() }
    }

    /// Returns the configuration for a handshake, or `None` if the options are invalid.
    pub(crate) fn select(&self, options: &TlsOptions, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let default = self.default.for_client(hello);
        if *options == TlsOptions::default() {
            return Some(default);
        }
        let mut custom = self.custom.lock();
        if let Some(known) = custom.get(options) {
            return known.clone();
        }
        if custom.len() >= MAX_CONFIGS {
            custom.clear();
        }
        let host = hello.server_name().unwrap_or_default();
        let config = customize(&default, options).inspect_err(
            |error| tracing::warn!(host, %error, "a route has invalid TLS options; rejecting its clients"),
        );
        custom.entry(options.clone()).or_insert(config.ok().map(Arc::new)).clone()
    }
}

/// Returns true if `names` is empty or contains the suite's name. A name may omit the `_SHA256` suffix, for
/// compatibility with Traefik. Traefik uses Go's names, which include such short forms for the ChaCha20 suites.
fn is_listed(suite: CipherSuite, names: &[String]) -> bool {
    let is_named =
        |name: &String| matches!(suite.as_str().and_then(|all| all.strip_prefix(name.as_str())), Some("" | "_SHA256"));
    names.is_empty() || names.iter().any(is_named)
}

fn customize(default: &ServerConfig, options: &TlsOptions) -> Result<ServerConfig, Box<dyn Error>> {
    let mut provider = CryptoProvider::clone(default.crypto_provider());
    provider.cipher_suites.retain(|suite| match suite.tls13() {
        Some(_) => !options.disables_tls13,
        None => !options.requires_tls13 && is_listed(suite.suite(), &options.cipher_suites),
    });
    let mut versions = rustls::ALL_VERSIONS.to_vec();
    versions.retain(|version| provider.cipher_suites.iter().any(|suite| suite.version() == *version));
    let provider = Arc::new(provider);
    let builder = ServerConfig::builder_with_details(Arc::clone(&provider), Arc::clone(&default.time_provider))
        .with_protocol_versions(&versions)?;
    let builder = if options.client_cas.is_empty() {
        builder.with_no_client_auth()
    } else {
        let mut roots = RootCertStore::empty();
        for certificate in options.client_cas.iter().flat_map(|pem| CertificateDer::pem_slice_iter(pem.as_bytes())) {
            roots.add(certificate?)?;
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build();
        builder.with_client_cert_verifier(verifier.map_err(|error| format!("invalid client CA certificates: {error}"))?)
    };
    let mut config = builder.with_cert_resolver(Arc::clone(&default.cert_resolver));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.alpn_protocols.retain(|protocol| !options.disables_http2 || protocol != b"h2");
    if options.client_cas.is_empty() {
        (config.ticketer, config.send_tls13_tickets) = (Arc::clone(&default.ticketer), default.send_tls13_tickets);
    } else {
        // A resumed session would skip the verification of the client's certificate, including its expiry.
        (config.session_storage, config.send_tls13_tickets) = (Arc::new(rustls::server::NoServerSessionStorage {}), 0);
    }
    Ok(config)
}

/// Adapts a configuration for a TCP route. A client that offers only unknown ALPN protocols continues without ALPN.
pub(crate) fn for_tcp(config: &ServerConfig, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
    let mut config = config.clone();
    config.alpn_protocols.push(b"postgresql".to_vec());
    config.alpn_protocols.retain(|known| hello.alpn().into_iter().flatten().any(|offered| offered == known.as_slice()));
    Arc::new(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invalid_hello_is_rejected_within_the_size_limit() {
        let record = |data: &[u8]| [&[22, 3, 1, 0, u8::try_from(data.len()).unwrap()][..], data].concat();
        // The `ClientHello` declares a length of 65,520 bytes, just below the limit. It exceeds the limit only if the
        // TLS record headers are counted too.
        let start = record(&[1, 0, 0xff, 0xf0]);
        let oversized = [start.clone(), record(&[0; 100]).repeat(640)].concat();
        for (sent, expected) in [
            (&oversized[..], io::ErrorKind::InvalidData),
            (&b"GET / HTTP/1.1\r\n\r\n"[..], io::ErrorKind::InvalidData),
            (&POSTGRES_SSL_REQUEST[..], io::ErrorKind::InvalidData),
            (&start[..], io::ErrorKind::UnexpectedEof),
        ] {
            let (mut client, server) = tokio::io::duplex(2 * MAX_HELLO_BYTES);
            client.write_all(sent).await.unwrap();
            client.shutdown().await.unwrap();
            let error = PendingHandshake::read(Box::new(server), false).await.err().unwrap();
            assert_eq!(error.kind(), expected, "{} bytes: {error}", sent.len());
        }
    }
}
