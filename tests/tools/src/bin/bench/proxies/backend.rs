//! Servers with a fixed response: the backend of all proxies, and the handshake-only baseline.

use super::{BACKEND_PORT, PROXY_PORT, RESPONSE_BYTES, to_message};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CipherSuite, ServerConfig};
use std::path::Path;
use std::sync::Arc;
use swarmlite_tests::Outcome;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

/// Starts the backend. Dropping the set stops it, so an early return also frees its port.
pub(super) async fn start(body_bytes: usize) -> Outcome<JoinSet<()>> {
    let listener = TcpListener::bind(("127.0.0.1", BACKEND_PORT)).await.map_err(to_message)?;
    let mut server = JoinSet::new();
    server.spawn(serve(listener, fixed_response(body_bytes)));
    Ok(server)
}

/// Runs a minimal backend server.
async fn serve(listener: TcpListener, response: Arc<[u8]>) {
    while let Ok((stream, _)) = listener.accept().await {
        let response = Arc::clone(&response);
        tokio::spawn(async move {
            let _ = stream.set_nodelay(true);
            respond_to_each(stream, &response).await;
        });
    }
}

/// Runs a TLS server that has no backend and sends a fixed response. It uses the same TLS library as the proxy, so it
/// shows the cost of that library alone.
pub(crate) async fn run_handshake_server(dir: &Path) -> Outcome<()> {
    let mut provider = rustls::crypto::ring::default_provider();
    // Prefer AES-128-GCM, as the proxy does for clients with AES hardware.
    provider.cipher_suites.sort_by_key(|known| known.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let config = ServerConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
    let chain = vec![CertificateDer::from_pem_file(dir.join("cert.pem")).map_err(to_message)?];
    let key = PrivateKeyDer::from_pem_file(dir.join("key.pem")).map_err(to_message)?;
    let mut config =
        config.map_err(to_message)?.with_no_client_auth().with_single_cert(chain, key).map_err(to_message)?;
    config.ignore_client_order = true;
    config.ticketer = rustls::crypto::ring::Ticketer::new().map_err(to_message)?;
    config.send_tls13_tickets = 1;
    let (tls, response) = (TlsAcceptor::from(Arc::new(config)), fixed_response(RESPONSE_BYTES));
    let listener = TcpListener::bind(("127.0.0.1", PROXY_PORT)).await.map_err(to_message)?;
    loop {
        let (stream, _) = listener.accept().await.map_err(to_message)?;
        let (tls, response) = (tls.clone(), Arc::clone(&response));
        tokio::spawn(async move {
            let _ = stream.set_nodelay(true);
            if let Ok(stream) = tls.accept(stream).await {
                respond_to_each(stream, &response).await;
            }
        });
    }
}

pub(super) fn fixed_response(body_bytes: usize) -> Arc<[u8]> {
    let head = format!("HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {body_bytes}\r\n\r\n");
    [head.into_bytes(), vec![b'x'; body_bytes]].concat().into()
}

/// Responds to every request on a connection with `response`.
async fn respond_to_each(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &[u8]) {
    let (mut request, mut read) = ([0; 4096], 0);
    while let Ok(more @ 1..) = stream.read(&mut request[read..]).await {
        read += more;
        if request[..read].ends_with(b"\r\n\r\n") {
            read = 0;
            if stream.write_all(response).await.is_err() || stream.flush().await.is_err() {
                return;
            }
        }
    }
}
