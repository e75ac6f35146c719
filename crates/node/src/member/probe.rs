//! Probes the connectivity from this node to others while listening for their probes. All nodes in a connectivity check
//! do this at the same time. Comparing their reports shows in which direction traffic is blocked.

use super::traffic_probe;
use crate::addr::Interfaces;
use crate::storage::state::Membership;
use agent::NodeNetworks;
use futures::future::join_all;
use gossip::Gossip;
use model::{DataPathReport, NodeId, PeerPath, ProbePeer, ProbeReport, ProbeRequest};
use network::Probes;
use rpc::Channels;
use rpc::proto::ca::GetRootCertificateRequest;
use seams::Env;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How many times each probe is sent. Once is not enough: other nodes may start listening slightly later, and even good
/// networks lose packets.
const ROUNDS: usize = 5;
/// The interval between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(400);
/// How long this node listens. This is longer than it takes to send all rounds, because other nodes may start sending
/// late.
const LISTEN_TIME: Duration = Duration::from_secs(3);
/// The timeout for a manager's response on its control port.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);
/// The packet sizes to probe, in bytes: the most common MTUs of links and tunnels.
const PACKET_SIZES: [u32; 13] = [9001, 8951, 1500, 1492, 1480, 1460, 1450, 1440, 1420, 1400, 1350, 1280, 576];

/// Probes this node's connectivity to other nodes.
pub(crate) struct Prober {
    pub(crate) membership: watch::Receiver<Membership>,
    pub(crate) channels: Channels,
    pub(crate) gossip: Gossip,
    pub(crate) networks: Arc<NodeNetworks>,
    pub(crate) env: Env,
    /// The node's data directory, for the facts about its host.
    pub(crate) data_dir: PathBuf,
}

// === impl Prober ===

impl Prober {
    pub(crate) async fn probe(&self, request: &ProbeRequest, interfaces: &dyn Interfaces) -> ProbeReport {
        let advertised = self.membership.borrow().advertise_addr.ip();
        if let Some(&ports) = self.networks.proxy_ports.get().filter(|_| !request.traffic.is_empty()) {
            let traffic = traffic_probe::run(&request.traffic, advertised, ports, &*self.env.net, interfaces).await;
            return ProbeReport { traffic, ..ProbeReport::default() };
        }
        let is_behind_nat = request.seen_at.is_some_and(|seen_at| is_translated(seen_at, advertised, interfaces));
        let (control, gossip, data_path, encrypted, paths) = tokio::join!(
            self.control(request),
            self.gossip(request),
            self.data_path(request),
            self.encrypted(request),
            self.paths(request)
        );
        let unix_ms = u64::try_from(self.env.clock.unix_now().as_millis()).unwrap_or(u64::MAX);
        let gossip_port = self.membership.borrow().gossip_port;
        ProbeReport {
            unix_ms,
            control,
            gossip,
            gossip_port,
            data_path,
            encrypted,
            paths,
            is_behind_nat,
            traffic: Vec::new(),
        }
    }

    /// Returns this node's data path address and ID.
    fn local_endpoint(&self) -> (IpAddr, NodeId) {
        let membership = self.membership.borrow();
        (membership.data_path().ip(), membership.node_id.clone())
    }

    /// Calls each manager over a regular mutual TLS connection.
    async fn control(&self, request: &ProbeRequest) -> BTreeMap<NodeId, Option<String>> {
        let managers = request.peers.iter().filter_map(|peer| Some((&peer.node, peer.control?)));
        let calls =
            managers.map(|(node, addr)| async move { (node.clone(), self.call_manager(node, addr).await.err()) });
        join_all(calls).await.into_iter().collect()
    }

    async fn call_manager(&self, node: &NodeId, addr: SocketAddr) -> Result<(), String> {
        let channel =
            self.channels.dedicated_manager_node(&addr.to_string(), node).map_err(|error| error.to_string())?;
        let mut client = rpc::node_ca_client(channel);
        match timeout(CONTROL_TIMEOUT, client.get_root_certificate(GetRootCertificateRequest {})).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(rpc::describe(&status)),
            Err(_elapsed) => Err(format!("no answer within {} s", CONTROL_TIMEOUT.as_secs())),
        }
    }

    async fn gossip(&self, request: &ProbeRequest) -> Option<BTreeSet<NodeId>> {
        if !self.gossip.is_enabled() {
            return None;
        }
        let (listen_addr, port, text) = {
            let membership = self.membership.borrow();
            (membership.listen_addr.ip(), membership.gossip_port, probe_payload(request, &membership.node_id))
        };
        let mut probes = self.gossip.probes();
        let mut received = BTreeSet::new();
        let send = async {
            // If the bind fails, send nothing. The other nodes then report this node's probes as missing.
            let Ok(socket) = self.env.net.bind_udp(SocketAddr::new(listen_addr, 0)).await else { return };
            let datagram = gossip::probe(&text);
            for _ in 0..ROUNDS {
                for addr in request.peers.iter().filter_map(|peer| peer.addr) {
                    let _best_effort = socket.send_to(&datagram, SocketAddr::new(addr, port)).await;
                }
                sleep(ROUND_INTERVAL).await;
            }
        };
        let listen = async {
            loop {
                match probes.recv().await {
                    Ok(text) => received.extend(sender(request, &text)),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return std::future::pending().await,
                }
            }
        };
        let _elapsed = timeout(listen_time(request), async { tokio::join!(send, listen) }).await;
        Some(received)
    }

    async fn data_path(&self, request: &ProbeRequest) -> DataPathReport {
        let unavailable = self.networks.unavailable.borrow().clone();
        if let Some(reason) = unavailable {
            return DataPathReport::Unavailable(reason);
        }
        let Some(underlay) = &self.networks.underlay else { return DataPathReport::Simulated };
        let (data_path, node) = self.local_endpoint();
        let any_peer = request.peers.iter().find_map(|peer| peer.data_path);
        let mtu = match underlay.mtu(data_path, any_peer).await {
            Ok(mtu) => mtu,
            Err(error) => return DataPathReport::Unavailable(error.to_string()),
        };
        let error = || self.networks.fabric_error.as_ref().and_then(|t| t.borrow().as_ref().map(ToString::to_string));
        if request.checks_paths {
            return DataPathReport::Probed { mtu, from: BTreeMap::new(), error: error() };
        }
        match underlay.probes(SocketAddr::new(data_path, request.data_path_port), any_peer).await {
            Ok(probes) => {
                let shorter = PACKET_SIZES.into_iter().filter(|length| *length < mtu);
                let lengths: Vec<u32> = [mtu].into_iter().chain(shorter).collect();
                let from = exchange_probes(&*probes, request, &probe_payload(request, &node), &lengths).await;
                DataPathReport::Probed { mtu, from, error: error() }
            }
            Err(error) => DataPathReport::Unavailable(format!(
                "unconfirmed, because the check cannot open its probe sockets on {data_path}: {error}"
            )),
        }
    }

    /// Probes the UDP port that encrypted networks use, and returns the nodes whose probes arrived. Returns `None` if
    /// this probe was not requested or cannot run on this node.
    async fn encrypted(&self, request: &ProbeRequest) -> Option<BTreeSet<NodeId>> {
        let underlay = self.networks.underlay.as_ref().filter(|_| request.encrypted)?;
        let port = model::encrypted_port(request.data_path_port);
        let (data_path, node) = self.local_endpoint();
        let any_peer = request.peers.iter().find_map(|peer| peer.data_path);
        let probes = underlay.probes(SocketAddr::new(data_path, port), any_peer).await.ok()?;
        let shortest = PACKET_SIZES[PACKET_SIZES.len() - 1];
        Some(
            exchange_probes(&*probes, request, &probe_payload(request, &node), &[shortest])
                .await
                .into_keys()
                .collect::<BTreeSet<_>>(),
        )
    }

    /// Returns the peers that reply through the encrypted tunnel. Returns `None` if this check was not requested or the
    /// data path cannot answer.
    async fn paths(&self, request: &ProbeRequest) -> Option<BTreeMap<NodeId, PeerPath>> {
        if !request.checks_paths {
            return None;
        }
        let addresses: Vec<IpAddr> = request.peers.iter().filter_map(|peer| peer.data_path).collect();
        let paths = self.networks.check_paths(addresses).await?;
        let path_of = |peer: &ProbePeer| Some((peer.node.clone(), *paths.get(&peer.data_path?)?));
        Some(request.peers.iter().filter_map(path_of).collect::<BTreeMap<_, _>>())
    }
}

/// Returns whether a router replaces this node's address with `seen_at`. A node that advertises that address has a
/// router that forwards all ports to it, so it does not count.
fn is_translated(seen_at: IpAddr, advertised: IpAddr, interfaces: &dyn Interfaces) -> bool {
    let mut own = interfaces.addresses().into_iter().map(|(_, ip)| ip).chain([advertised]);
    !own.any(|ip| ip.to_canonical() == seen_at.to_canonical())
}

/// Sends packets of the given sizes to the peers and listens for theirs. Returns the largest packet received from each.
async fn exchange_probes(
    probes: &dyn Probes,
    request: &ProbeRequest,
    text: &[u8],
    lengths: &[u32],
) -> BTreeMap<NodeId, u32> {
    let mut received: BTreeMap<NodeId, u32> = BTreeMap::new();
    let peers: Vec<IpAddr> = request.peers.iter().filter_map(|peer: &ProbePeer| peer.data_path).collect();
    let send = async {
        for _ in 0..ROUNDS {
            for to in &peers {
                for length in lengths {
                    let _best_effort = probes.send(*to, text, *length).await;
                }
            }
            sleep(ROUND_INTERVAL).await;
        }
    };
    let listen = async {
        loop {
            match probes.receive().await {
                Ok((text, length)) => {
                    if let Some(node) = sender(request, &text) {
                        let longest = received.entry(node).or_default();
                        *longest = length.max(*longest);
                    }
                }
                Err(_) => sleep(ROUND_INTERVAL).await,
            }
        }
    };
    let _elapsed = timeout(listen_time(request), async { tokio::join!(send, listen) }).await;
    received
}

/// Returns how long to listen, which is zero without peers.
fn listen_time(request: &ProbeRequest) -> Duration {
    if request.peers.is_empty() { Duration::ZERO } else { LISTEN_TIME }
}

/// Returns a probe's payload: the check's ID and the node's ID.
fn probe_payload(request: &ProbeRequest, node: &NodeId) -> Vec<u8> {
    [request.id.as_bytes(), node.as_str().as_bytes()].concat()
}

/// Returns the sender of a probe that belongs to this check. Any bytes after the node ID are padding.
fn sender(request: &ProbeRequest, text: &[u8]) -> Option<NodeId> {
    const ID_BYTES: usize = 25;
    let node = text.strip_prefix(request.id.as_bytes())?.get(..ID_BYTES)?;
    let node: NodeId = std::str::from_utf8(node).ok()?.parse().ok()?;
    request.peers.iter().any(|peer| peer.node == node).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: nat-check
    #[test]
    fn only_a_foreign_source_address_means_nat() {
        struct TwoInterfaces;
        impl Interfaces for TwoInterfaces {
            fn addresses(&self) -> Vec<(String, IpAddr)> {
                vec![("eth0".into(), [192, 168, 1, 5].into()), ("eth1".into(), [198, 51, 100, 5].into())]
            }
        }
        for (seen_at, advertised, expected) in [
            ("203.0.113.7", "192.168.1.5", true),
            ("203.0.113.7", "203.0.113.7", false),
            ("198.51.100.5", "192.168.1.5", false),
            ("::ffff:192.168.1.5", "192.168.1.5", false),
        ] {
            let found = is_translated(seen_at.parse().unwrap(), advertised.parse().unwrap(), &TwoInterfaces);
            assert_eq!(found, expected, "{advertised} seen at {seen_at}");
        }
    }

    #[test]
    fn only_probes_of_the_same_check_are_accepted() {
        let [a, b, c] = ["a", "b", "c"].map(|n| n.repeat(25).parse::<NodeId>().expect("an id"));
        let peer = |node: &NodeId| ProbePeer { node: node.clone(), addr: None, control: None, data_path: None };
        let request = ProbeRequest { id: "x".repeat(25), peers: vec![peer(&a), peer(&b)], ..ProbeRequest::default() };
        let other = ProbeRequest { id: "y".repeat(25), ..request.clone() };
        let long = [probe_payload(&request, &a), vec![0; 900]].concat();
        assert_eq!(sender(&request, &long), Some(a.clone()));
        assert_eq!(sender(&request, &probe_payload(&request, &c)), None, "not a peer of this check");
        assert_eq!(sender(&request, &probe_payload(&other, &a)), None, "a probe of another check");
        assert_eq!(sender(&request, b"xxx"), None);
    }
}
