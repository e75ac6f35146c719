//! Opens the test connections of `doctor` to published ports, the proxy and tasks. A simulated node never does.

use super::proxy_probe::{TIMEOUT, knock};
use crate::addr::Interfaces;
use futures::future::join_all;
use model::{ProbeRequest, TrafficOutcome, TrafficProbe};
use network::linux::{TestClient, TestSocket};
use seams::Net;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use tokio::time::timeout;

struct Host<'a> {
    client: io::Result<TestClient>,
    addresses: Vec<IpAddr>,
    proxy_ports: [u16; 2],
    net: &'a dyn Net,
}

/// Runs the probes concurrently, and returns their outcomes in the same order.
pub(super) async fn run(
    probes: &[TrafficProbe],
    advertised: IpAddr,
    proxy_ports: [u16; 2],
    net: &dyn Net,
    interfaces: &dyn Interfaces,
) -> Vec<TrafficOutcome> {
    let addresses = interfaces.addresses().into_iter().map(|(_, address)| address).collect();
    let host = Host { client: TestClient::attach(advertised).await, addresses, proxy_ports, net };
    let results = join_all(probes.iter().take(ProbeRequest::TRAFFIC_MAX).map(|probe| host.send(*probe))).await;
    let not_sent = |error: io::Error| TrafficOutcome::NotSent(error.to_string());
    results.into_iter().map(|result| result.unwrap_or_else(not_sent)).collect()
}

impl Host<'_> {
    /// Fails if nothing was sent.
    async fn send(&self, probe: TrafficProbe) -> io::Result<TrafficOutcome> {
        Ok(match probe {
            // The clients of a loopback address are the host's own processes.
            TrafficProbe::Port(to) if to.ip().is_loopback() => TestSocket::of_host()?.half_open(to).await,
            TrafficProbe::Port(to) if to.ip().is_unspecified() => self.visit(None, to.port()).await?,
            TrafficProbe::Port(to) if self.addresses.contains(&to.ip()) => self.visit(Some(to.ip()), to.port()).await?,
            TrafficProbe::Port(_) => TrafficOutcome::Elsewhere,
            TrafficProbe::PeerPort(to) => TestSocket::of_host()?.half_open(to).await,
            TrafficProbe::Proxy { is_tls, is_external: true } => {
                self.visit(None, self.proxy_ports[usize::from(is_tls)]).await?
            }
            TrafficProbe::Proxy { is_tls, is_external: false } => {
                let to = SocketAddr::from((Ipv4Addr::LOCALHOST, self.proxy_ports[usize::from(is_tls)]));
                match timeout(TIMEOUT, knock(self.net, to)).await {
                    Ok(Ok(())) => TrafficOutcome::Answered,
                    Ok(Err(error)) => TrafficOutcome::Failed(error.to_string()),
                    Err(_elapsed) => TrafficOutcome::Failed("no answer".into()),
                }
            }
            TrafficProbe::Task(to) => TestSocket::of_ingress()?.open_and_close(to).await,
            TrafficProbe::Listener(to) => TestSocket::of_ingress()?.half_open(to).await,
        })
    }

    /// Connects from outside the host, by default to its main address.
    async fn visit(&self, address: Option<IpAddr>, port: u16) -> io::Result<TrafficOutcome> {
        let client = self.client.as_ref();
        let client = client.map_err(|error| io::Error::other(format!("failed to set up a test client: {error}")))?;
        let to = SocketAddr::new(address.unwrap_or(client.host_address()), port);
        Ok(client.socket().await?.open_and_close(to).await)
    }
}
