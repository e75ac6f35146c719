//! Clients outside the swarm. Like browsers, they follow a redirect to HTTPS, and verify the certificate.

use crate::finding::{Checked, fail_finally};
use crate::swarm::Swarm;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_tests::Outcome;
use swarmlite_tests::external_client::{fetch_with_host, get, with_connection};
use tokio::task::JoinSet;

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

/// A route or a published port on one node.
pub(crate) struct Site {
    /// The client's network namespace.
    outside: PathBuf,
    address: SocketAddr,
    host: Option<String>,
    tls: Option<Arc<ClientConfig>>,
}

/// Clients that keep sending requests. Each returns at its first failure.
#[derive(Default)]
pub(crate) struct Visitors(JoinSet<String>);

fn is_redirect(response: &Outcome<String>) -> bool {
    response.as_ref().is_err_and(|head| head.contains("HTTP/1.1 307") || head.contains("HTTP/1.1 308"))
}

// === impl Site ===

impl Site {
    pub(crate) fn new(swarm: &Swarm, node: usize, port: u16, host: Option<&str>) -> Self {
        Self {
            outside: swarm.cluster.network().namespace_path(swarm.cluster.nodes.len()),
            address: swarm.cluster.nodes[node].socket_addr(port),
            host: host.map(String::from),
            tls: swarm.authority.as_ref().map(|authority| authority.client.clone()),
        }
    }

    pub(crate) async fn fetch(&self) -> Outcome<String> {
        let response = self.fetch_plain().await;
        let Some((host, tls)) = self.host.clone().zip(self.tls.clone()).filter(|_| is_redirect(&response)) else {
            return response;
        };
        let name = ServerName::try_from(host.clone()).map_err(|error| format!("{host}: {error}"))?;
        let session = ClientConnection::new(tls, name).map_err(|error| format!("{host}: {error}"))?;
        let exchange = move |stream| get(StreamOwned::new(session, stream), &host, "/");
        with_connection(self.outside.clone(), SocketAddr::new(self.address.ip(), 443), exchange).await
    }

    pub(crate) async fn redirects(&self) -> bool {
        is_redirect(&self.fetch_plain().await)
    }

    async fn fetch_plain(&self) -> Outcome<String> {
        fetch_with_host(self.outside.clone(), self.address, self.host.as_deref(), "/").await
    }
}

// === impl Visitors ===

impl Visitors {
    /// Adds a visitor that expects each response to start with the name of `service`.
    pub(crate) fn add(&mut self, site: Site, service: String) {
        self.0.spawn(async move {
            let Site { address, host, .. } = &site;
            loop {
                match site.fetch().await {
                    Ok(identity) if identity.starts_with(&service) => tokio::time::sleep(REQUEST_INTERVAL).await,
                    other => return format!("a request to {service} at {address} ({host:?}) got {other:?}"),
                }
            }
        });
    }

    /// Fails `check` if a request has failed.
    pub(crate) async fn stop(mut self, check: &'static str, during: &str) -> Checked {
        self.0.abort_all();
        while let Some(visitor) = self.0.join_next().await {
            if let Ok(failure) = visitor {
                return fail_finally(check, format!("during {during}, {failure}"));
            }
        }
        Ok(())
    }
}
