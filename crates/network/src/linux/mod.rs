//! The Linux implementation of `Fabric`, the trait through which Swarmlite configures the kernel's networking. Each
//! overlay network has a named network namespace.
//!
//! Tunnel packets are sent and received in this process's network namespace. The Docker engine must run in the same
//! namespace.

mod apply;
mod container_dns;
mod firewall;
mod host_ports;
mod host_rules;
mod ingress;
mod ingress_net;
mod ipv6_relay;
mod namespace;
mod netlink;
mod observe;
mod probe;
mod shared_sockets;
mod sysctl;
mod test_client;
mod tunnels;

pub use ingress_net::IngressNet;
pub(crate) use shared_sockets::ProcessSockets;
pub use test_client::{TestClient, TestSocket};

use crate::balance::{AntiSpoofRules, HostRules, MESH_LINK, Namespace, NamespaceError, RuleManager, Rules, VipRules};
use crate::fabric::{DNS_PORT, DnsSockets, Fabric, FabricError, PortBinding, Uplink};
use crate::ingress::{Ingress, IngressChange};
use crate::namespace::{inside, on_thread, open};
use crate::overlay::{OverlayStep, Overlays};
use crate::tunnel::EncryptedTunnels;
use async_trait::async_trait;
use host_rules::HostRuleManager;
use ipnet::IpNet;
use ipv6_relay::Ipv6Relay;
use model::{PeerPath, Vni};
use namespace::Namespaces;
use netlink::{Link, Netlink};
use parking_lot::Mutex;
use seams::real::TokioNet;
use seams::{Net, Tasks};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::JoinHandle;
use tunnels::Tunnels;

/// The name of the bridge in a network's namespace.
const BRIDGE: &str = "slwbridge";
/// The names of the VXLAN device and of the encrypted tunnel's TAP device in a network's namespace.
const VXLAN: &str = "slwtunnel";
const TAP: &str = "slwtap";

/// The MTU to assume while the route to other nodes is unknown.
const ETHERNET_MTU: u32 = 1500;

/// Addresses that no host uses. A route lookup for such an address yields the default route.
const UNASSIGNED_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const UNASSIGNED_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1);

/// The host's network namespace, in which this process's threads run.
const HOST_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// The minimum interval between checks of the host's rules, however often they change.
const MIN_WATCH_INTERVAL: Duration = Duration::from_millis(20);
/// How often the host's rules are checked for external changes. A check costs three netlink requests, plus one run of
/// `iptables` on hosts that use `iptables-legacy`.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);

/// The [`Fabric`] that configures this host's kernel.
pub struct LinuxFabric {
    namespaces: Namespaces,
    tunnels: Tunnels,
    tasks: Tasks,
    /// The manager of each container's VIP rules, by sandbox path.
    vip_rules: Mutex<BTreeMap<String, SharedRuleManager<VipRules>>>,
    /// The number of a container's optional rules that the kernel is known to reject.
    rejected_rules: AtomicUsize,
    published: Arc<HostRuleManager>,
    /// The task that restores the host's tables. It starts with the first wait for an external change, and also runs
    /// between the waits.
    table_keeper: OnceLock<JoinHandle<()>>,
    ipv6_relay: tokio::sync::Mutex<Ipv6Relay>,
    anti_spoof: Mutex<BTreeMap<Vni, SharedRuleManager<AntiSpoofRules>>>,
}

/// The rules of one namespace, behind a lock that serializes changes.
type SharedRuleManager<R> = Arc<tokio::sync::Mutex<RuleManager<R>>>;

/// Aborts a spawned task when dropped.
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn rule_manager<R: Rules>(namespace: impl Into<PathBuf>) -> SharedRuleManager<R> {
    Arc::new(tokio::sync::Mutex::new(RuleManager::new(Namespace::at(namespace))))
}

/// Applies a container's rules. The optional ones must not take the others with them, so they are dropped one by one
/// while the kernel rejects the script. `rejected` counts those that later containers need not try.
async fn apply_without_rejected(
    manager: &mut RuleManager<VipRules>,
    mut rules: VipRules,
    rejected: &AtomicUsize,
) -> Result<usize, NamespaceError> {
    let mut dropped = (0..rejected.load(Ordering::Relaxed)).filter(|_| rules.drop_optional_rule()).count();
    let mut reason = None;
    loop {
        match manager.apply(rules.clone()).await {
            Err(error @ (NamespaceError::RulesRejected { .. } | NamespaceError::NftablesUnsupported(_)))
                if rules.drop_optional_rule() =>
            {
                (dropped, reason) = (dropped + 1, Some(error));
            }
            result => {
                if let Some(error) =
                    reason.filter(|_| result.is_ok() && rejected.fetch_max(dropped, Ordering::Relaxed) < dropped)
                {
                    let traffic = if dropped == 1 { "UDP ports" } else { "ports and routes" };
                    tracing::warn!(
                        %error,
                        "published {traffic} cannot reach a server that listens only on its container's host name; let \
                         it listen on 0.0.0.0. The rules need the kernel modules nft_socket and nft_fib_ipv4, and for \
                         UDP an engine without userns-remap"
                    );
                }
                return result;
            }
        }
    }
}

/// Finds the uplink from the routing table if no interface has the data path address. This happens if the address
/// belongs to a NAT router, or if the host's address has changed.
async fn uplink_from_route(host: &Netlink, links: &[Link], data_path: IpAddr, peer: Option<IpAddr>) -> Option<Uplink> {
    // A node outside a swarm has no data path address.
    if data_path.is_unspecified() {
        return None;
    }
    let unassigned: IpAddr = if data_path.is_ipv4() { UNASSIGNED_V4.into() } else { UNASSIGNED_V6.into() };
    for to in peer.into_iter().chain([unassigned]) {
        let Some((index, Some(local))) = host.route_to(to).await.ok().flatten() else { continue };
        // Routes to the host's own addresses use the loopback interface.
        if let Some(link) = links.iter().find(|link| link.index == index && !link.is_loopback) {
            return Some(Uplink { local, mtu: link.mtu });
        }
    }
    None
}

// === impl LinuxFabric ===

impl LinuxFabric {
    /// Creates a fabric whose namespace names begin with `name`. Nodes that share a host use different names; the
    /// default is `swarmlite`.
    pub fn new(name: &str, tasks: Tasks) -> LinuxFabric {
        LinuxFabric {
            namespaces: Namespaces::new(name),
            tunnels: Tunnels::new(EncryptedTunnels::new(&seams::real::env())),
            vip_rules: Mutex::default(),
            rejected_rules: AtomicUsize::new(0),
            published: Arc::new(HostRuleManager::new()),
            table_keeper: OnceLock::new(),
            ipv6_relay: tokio::sync::Mutex::new(Ipv6Relay::new(tasks.clone())),
            tasks,
            anti_spoof: Mutex::default(),
        }
    }

    /// Checks that this host supports overlay networks. The error names the missing feature.
    pub async fn check(&self) -> Result<(), FabricError> {
        let (host, failed) = (Namespace::at(HOST_NAMESPACE), |error| FabricError::new("create nftables rules", error));
        host.check().await.map_err(failed)?;
        // Apply an empty set of anti-spoofing rules to check that nftables supports the `bridge` family, which those
        // rules need.
        host.nft(&AntiSpoofRules::default().full_script()).await.map_err(failed)
    }

    /// Returns the path of a network's namespace, whether or not it exists.
    pub fn namespace(&self, network: Vni) -> PathBuf {
        self.namespaces.path(network)
    }

    async fn host_netlink(&self) -> Result<Netlink, FabricError> {
        Netlink::host().map_err(|error| FabricError::new("open a netlink socket", error))
    }
}

#[async_trait]
impl Fabric for LinuxFabric {
    async fn uplink(&self, data_path: IpAddr, peer: Option<IpAddr>) -> Result<Uplink, FabricError> {
        let host = self.host_netlink().await?;
        let failed = |reason: String| FabricError::new(format!("use {data_path} as the data path address"), reason);
        let addresses = host.addresses().await.map_err(|error| failed(error.to_string()))?;
        // The loopback interface accepts every address in its subnet. For example, 127.0.0.2 matches 127.0.0.1/8.
        let is_match =
            |address: &IpNet| address.addr() == data_path || data_path.is_loopback() && address.contains(&data_path);
        let links = host.links().await.map_err(|error| failed(error.to_string()))?;
        let by_index = |index: u32| links.iter().find(|link| link.index == index);
        let with_it = |(link, address): &(u32, IpNet)| if is_match(address) { by_index(*link) } else { None };
        // Skip the ingress network's tunnel interfaces, because they keep the old address after the host's address has
        // changed.
        let Some(link) = addresses.iter().filter_map(with_it).find(|link| !link.name.starts_with(MESH_LINK)) else {
            return uplink_from_route(&host, &links, data_path, peer).await.ok_or_else(|| {
                let advice = "restart the daemon if the host's address has changed, or join again with a valid `--data-path-addr`";
                failed(format!(
                    "no interface of this host has that address, and there is no route to other hosts: {advice}"
                ))
            });
        };
        if !link.is_loopback || data_path.is_loopback() {
            // Cap the MTU, because the loopback interface's MTU exceeds the maximum size of an IPv4 packet.
            return Ok(Uplink { local: data_path, mtu: link.mtu.min(u16::MAX.into()) });
        }
        // The address is on the loopback interface, as on hosts that announce it through a routing protocol. The
        // loopback MTU does not apply to traffic between nodes, so use the MTU of the route to a peer.
        let egress = match peer {
            Some(peer) => host.route_to(peer).await.ok().flatten().and_then(|(link, _)| by_index(link)),
            None => None,
        };
        Ok(Uplink { local: data_path, mtu: egress.map_or(ETHERNET_MTU, |link| link.mtu) })
    }

    async fn read_overlays(&self) -> Result<Overlays, FabricError> {
        let mut overlays = Overlays::new();
        for network in self.namespaces.list().await? {
            let failed =
                |error| FabricError::new(format!("read the state of the network with VXLAN ID {network}"), error);
            overlays.insert(
                network,
                observe::read_overlay(&self.namespaces, &self.tunnels, network).await.map_err(failed)?,
            );
        }
        Ok(overlays)
    }

    async fn apply(&self, steps: &[OverlayStep]) -> Result<(), FabricError> {
        apply::apply(&self.namespaces, &self.tunnels, steps).await
    }

    async fn read_ingress(&self) -> Result<Ingress, FabricError> {
        let failed = |error| FabricError::new("read the state of the ingress network", error);
        // The returned state does not include the sysctls. Their desired values never change, so set them on every read
        // instead.
        sysctl::set_all().await;
        self.published.forget_firewall_changes();
        ingress::read_state(&self.host_netlink().await?, &self.tunnels).await.map_err(failed)
    }

    async fn change_ingress(&self, changes: &[IngressChange]) -> Result<(), FabricError> {
        ingress::apply(&self.host_netlink().await?, &self.tunnels, changes).await
    }

    async fn publish(&self, rules: HostRules) -> Result<(), FabricError> {
        let is_used = rules.0.is_used();
        let failed = |reason: String| FabricError::new("update published ports", reason);
        self.ipv6_relay
            .lock()
            .await
            .update(rules.0.ipv6_ports().collect::<BTreeMap<_, _>>(), rules.0.restrictions())
            .await;
        self.published.apply(rules).await.map_err(|error| failed(error.to_string()))?;
        if is_used && !sysctl::is_forwarding_enabled().await {
            return Err(failed("IP forwarding is disabled on this host: run `sysctl -w net.ipv4.ip_forward=1`".into()));
        }
        Ok(())
    }

    async fn find_taken_port(&self, ports: Vec<PortBinding>) -> Result<Option<u16>, FabricError> {
        let addresses = self.host_netlink().await?.addresses().await;
        let addresses = addresses.map_err(|error| FabricError::new("list this host's addresses", error))?;
        let v4 = |(_, address): (u32, IpNet)| if let IpAddr::V4(v4) = address.addr() { Some(v4) } else { None };
        let v4: Vec<_> = addresses.into_iter().filter_map(v4).collect();
        let is_taken = move |(protocol, port, host_ip): &PortBinding| {
            // Look for listeners only on the IPv4 addresses on which the port is published. The port's nftables rules
            // do not affect listeners on other addresses.
            let is_covered = |at: &Ipv4Addr| host_ip.is_none_or(|ip| ip == *at || ip == Ipv4Addr::UNSPECIFIED);
            host_ports::is_taken(*protocol, *port, v4.iter().copied().filter(is_covered))
        };
        let taken = on_thread(move || Ok(ports.into_iter().find(is_taken).map(|(_, port, _)| port))).await;
        taken.map_err(|error| FabricError::new("check this host's ports", error))
    }

    async fn check_paths(&self, peers: &[IpAddr]) -> BTreeMap<IpAddr, PeerPath> {
        self.tunnels.encrypted.check_paths(peers).await
    }

    async fn wait_for_external_change(&self) {
        let _settings = AbortOnDrop(self.tasks.spawn("interface sysctl watcher", sysctl::maintain()));
        let _policies = AbortOnDrop(self.tasks.spawn("routing rule watcher", ingress::policies::keep_in_front()));
        self.table_keeper
            .get_or_init(|| self.tasks.spawn("nftables table keeper", self.published.clone().keep_tables()));
        // Run the watcher in a separate task, because the caller stops polling this future while it updates the rules.
        // If this future held the lock on the rules at that point, or were queued for it, the update would deadlock.
        let mut watch =
            AbortOnDrop(self.tasks.spawn("host rule watcher", self.published.clone().wait_for_firewall_change()));
        // An error means that the watcher panicked or the node is stopping. There is then no change to report.
        if (&mut watch.0).await.is_err() {
            std::future::pending().await
        }
    }

    async fn set_anti_spoof_rules(&self, network: Vni, containers: AntiSpoofRules) -> Result<(), FabricError> {
        let new = || rule_manager(self.namespaces.path(network));
        let manager = Arc::clone(self.anti_spoof.lock().entry(network).or_insert_with(new));
        let mut manager = manager.lock().await;
        let is_last = containers == AntiSpoofRules::default();
        let result = manager.apply(containers).await;
        if is_last || result.is_err() {
            self.anti_spoof.lock().remove(&network);
        }
        match result {
            Ok(_) | Err(NamespaceError::NotFound(_)) => Ok(()),
            Err(error) => Err(FabricError::new(
                format!("apply the anti-spoofing rules of the network with VXLAN ID {network}"),
                error,
            )),
        }
    }

    async fn open_dns_sockets(&self, network: Vni, gateway: IpAddr) -> Result<DnsSockets, FabricError> {
        let failed = |error| {
            let namespace = format!("the namespace of the network with VXLAN ID {network}");
            FabricError::new(format!("start the DNS server at {gateway} in {namespace}"), error)
        };
        let at = SocketAddr::new(gateway, DNS_PORT);
        let namespace = self.namespaces.open(network).await.map_err(failed)?;
        let namespace = namespace.ok_or_else(|| failed(io::Error::other("the network namespace does not exist")))?;
        let runtime = tokio::runtime::Handle::current();
        let open = async move { Ok((TokioNet.bind_udp(at).await?, TokioNet.listen(at).await?)) };
        inside(&namespace, move || runtime.block_on(open)).await.map_err(failed)
    }

    async fn open_container_dns(&self, sandbox: &str) -> Result<Option<(DnsSockets, Arc<dyn Net>)>, FabricError> {
        let opened = container_dns::open_sockets(sandbox).await;
        opened.map_err(|error| FabricError::new(format!("start the DNS server in container sandbox {sandbox}"), error))
    }

    async fn sandbox_exists(&self, sandbox: &str) -> bool {
        let path = PathBuf::from(sandbox);
        on_thread(move || open(&path)).await.is_ok_and(|namespace| namespace.is_some())
    }

    async fn set_vip_rules(&self, sandbox: &str, rules: &(dyn Fn() -> VipRules + Sync)) -> Result<bool, FabricError> {
        let manager =
            Arc::clone(self.vip_rules.lock().entry(sandbox.to_owned()).or_insert_with(|| rule_manager(sandbox)));
        let mut manager = manager.lock().await;
        let rules = rules();
        let is_last = rules == VipRules::default();
        let is_first = manager.applied().is_none();
        let result = apply_without_rejected(&mut manager, rules, &self.rejected_rules).await;
        if is_first
            && !is_last
            && result.is_ok()
            && let Err(error) = Namespace::at(sandbox).accept_out_of_window().await
        {
            tracing::warn!(
                sandbox,
                %error,
                "failed to enable nf_conntrack_tcp_be_liberal in a container; out-of-window packets may reset its \
                 connections to services"
            );
        }
        if is_last || result.is_err() {
            self.vip_rules.lock().remove(sandbox);
        }
        match result {
            Ok(deleted) => {
                tracing::debug!(sandbox, ended = deleted, "updated a container's VIP rules");
                Ok(true)
            }
            Err(NamespaceError::NotFound(_)) => Ok(false),
            Err(error) => Err(FabricError::new("apply a container's VIP rules", error)),
        }
    }
}
