//! What carries out steps: the kernel, or a stand-in in memory.

use crate::balance::{AntiSpoofRules, HostRules, VipRules};
use crate::ingress::{Ingress, IngressChange};
use crate::overlay::{OverlayStep, Overlays, apply_step};
use async_trait::async_trait;
use model::{Protocol, Vni};
use parking_lot::{Mutex, MutexGuard};
use seams::{BoxStream, DatagramSocket, Listener, Net};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Where questions about names arrive: as datagrams, and over connections.
pub type DnsSockets = (Box<dyn DatagramSocket>, Box<dyn Listener>);

/// Where the world asks for names.
pub(crate) const DNS_PORT: u16 = 53;

/// The way from this machine to the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Uplink {
    /// Its own address there. Others know another one where that is on none of its links, as behind 1:1 NAT.
    pub local: IpAddr,
    /// The longest packet.
    pub mtu: u32,
}

/// A protocol, a port of the host, and the address that the port is bound to, if any.
pub type PortBinding = (Protocol, u16, Option<IpAddr>);

/// Networks as a kernel has them.
#[async_trait]
pub trait Fabric: Send + Sync + 'static {
    /// The way to the other nodes: by the link that has this address, or that leads to another node where the address
    /// is on none that leads anywhere.
    async fn uplink(&self, data_path: IpAddr, peer: Option<IpAddr>) -> Result<Uplink, FabricError>;
    /// All that is ours.
    async fn read_overlays(&self) -> Result<Overlays, FabricError>;
    /// Carries out steps for one network, in their order, up to the first that fails.
    async fn apply(&self, steps: &[OverlayStep]) -> Result<(), FabricError>;
    /// What the machine itself has of the ingress network.
    async fn read_ingress(&self) -> Result<Ingress, FabricError>;
    /// Makes changes there, in their order; the first failure is what is said of them.
    async fn change_ingress(&self, changes: &[IngressChange]) -> Result<(), FabricError>;
    /// Makes the machine's published ports and tunnels follow these rules, and no others.
    async fn publish(&self, rules: HostRules) -> Result<(), FabricError>;
    /// Returns the first of these ports that another program on the host listens on, so that it must not lead to a container.
    async fn find_taken_port(&self, _ports: Vec<PortBinding>) -> Result<Option<u16>, FabricError> {
        Ok(None)
    }
    /// Returns when somebody else has changed the machine's rules: a firewall that is loaded again takes ours away.
    async fn wait_for_external_change(&self) {
        std::future::pending().await
    }
    /// Has a network's containers on this node speak with these addresses alone.
    async fn set_anti_spoof_rules(&self, network: Vni, containers: AntiSpoofRules) -> Result<(), FabricError>;
    /// Opens sockets for questions about names on one of a network's gateways. They hold what they were opened in: who removes the
    /// network drops them before.
    async fn open_dns_sockets(&self, network: Vni, gateway: IpAddr) -> Result<DnsSockets, FabricError>;
    /// Opens sockets for questions about names inside a container, and the way to its engine's own resolver there. `None` when there is
    /// no container in this sandbox, yet or any more.
    async fn open_container_dns(&self, _sandbox: &str) -> Result<Option<(DnsSockets, Arc<dyn Net>)>, FabricError> {
        Err(FabricError::new("answer inside containers", "there are none"))
    }
    /// Whether there is a container in this sandbox.
    async fn sandbox_exists(&self, sandbox: &str) -> bool;
    /// Makes a container's new connections follow these rules, and no others. They are asked for when it is the container's turn, so
    /// that the newest ones stay. `false` when there is no container in this sandbox, yet or any more.
    async fn set_vip_rules(&self, sandbox: &str, rules: &(dyn Fn() -> VipRules + Sync)) -> Result<bool, FabricError>;
}

/// The kernel did not do it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("cannot {what}: {why}")]
pub struct FabricError {
    /// What was to be done, and on what.
    pub what: String,
    /// What the kernel says.
    pub why: String,
}

/// Networks in memory, for tests and for the simulation.
#[derive(Debug, Default)]
pub struct MemoryFabric {
    overlays: Mutex<Overlays>,
    ingress: Mutex<Ingress>,
    published: Mutex<HostRules>,
    anti_spoof: Mutex<BTreeMap<Vni, AntiSpoofRules>>,
    sandboxes: Mutex<BTreeMap<String, VipRules>>,
    used_ports: Mutex<BTreeSet<(Protocol, u16)>>,
    other_address: Mutex<Option<IpAddr>>,
}

/// A socket that nobody speaks to.
struct IdleSocket(SocketAddr);

// === impl FabricError ===

impl FabricError {
    pub(crate) fn new(what: impl Into<String>, why: impl ToString) -> FabricError {
        FabricError { what: what.into(), why: why.to_string() }
    }
}

// === impl MemoryFabric ===

impl MemoryFabric {
    /// What is there, to look at or to disturb.
    pub fn overlays(&self) -> MutexGuard<'_, Overlays> {
        self.overlays.lock()
    }

    /// What there is of the ingress network.
    pub fn ingress(&self) -> MutexGuard<'_, Ingress> {
        self.ingress.lock()
    }

    /// The rules of published ports and tunnels.
    pub fn published(&self) -> MutexGuard<'_, HostRules> {
        self.published.lock()
    }

    /// Who may speak on each network.
    pub fn anti_spoof(&self) -> MutexGuard<'_, BTreeMap<Vni, AntiSpoofRules>> {
        self.anti_spoof.lock()
    }

    /// The containers' sandboxes with their rules. Whoever starts a container puts it here.
    pub fn sandboxes(&self) -> MutexGuard<'_, BTreeMap<String, VipRules>> {
        self.sandboxes.lock()
    }

    /// The ports that others on the machine listen on. Whoever starts such a program puts them here.
    pub fn used_ports(&self) -> MutexGuard<'_, BTreeSet<(Protocol, u16)>> {
        self.used_ports.lock()
    }

    /// The machine's address, where it does not have the data path's.
    pub fn other_address(&self) -> MutexGuard<'_, Option<IpAddr>> {
        self.other_address.lock()
    }
}

#[async_trait]
impl Fabric for MemoryFabric {
    async fn uplink(&self, data_path: IpAddr, _: Option<IpAddr>) -> Result<Uplink, FabricError> {
        Ok(Uplink { local: self.other_address().unwrap_or(data_path), mtu: 1500 })
    }

    async fn read_overlays(&self) -> Result<Overlays, FabricError> {
        Ok(self.overlays().clone())
    }

    async fn apply(&self, steps: &[OverlayStep]) -> Result<(), FabricError> {
        steps.iter().for_each(|step| apply_step(&mut self.overlays(), step));
        Ok(())
    }

    async fn read_ingress(&self) -> Result<Ingress, FabricError> {
        Ok(self.ingress().clone())
    }

    async fn change_ingress(&self, changes: &[IngressChange]) -> Result<(), FabricError> {
        changes.iter().for_each(|change| self.ingress().apply(change));
        Ok(())
    }

    async fn publish(&self, rules: HostRules) -> Result<(), FabricError> {
        *self.published() = rules;
        Ok(())
    }

    async fn find_taken_port(&self, ports: Vec<PortBinding>) -> Result<Option<u16>, FabricError> {
        Ok(ports
            .into_iter()
            .find(|(protocol, port, _)| self.used_ports().contains(&(*protocol, *port)))
            .map(|port| port.1))
    }

    async fn set_anti_spoof_rules(&self, network: Vni, containers: AntiSpoofRules) -> Result<(), FabricError> {
        self.anti_spoof().insert(network, containers);
        Ok(())
    }

    async fn open_dns_sockets(&self, _: Vni, gateway: IpAddr) -> Result<DnsSockets, FabricError> {
        let at = SocketAddr::new(gateway, DNS_PORT);
        Ok((Box::new(IdleSocket(at)), Box::new(IdleSocket(at))))
    }

    async fn sandbox_exists(&self, sandbox: &str) -> bool {
        self.sandboxes().contains_key(sandbox)
    }

    async fn set_vip_rules(&self, sandbox: &str, rules: &(dyn Fn() -> VipRules + Sync)) -> Result<bool, FabricError> {
        Ok(self.sandboxes().get_mut(sandbox).map(|current| *current = rules()).is_some())
    }
}

// === impl IdleSocket ===

#[async_trait]
impl DatagramSocket for IdleSocket {
    async fn send_to(&self, _: &[u8], _: SocketAddr) -> io::Result<()> {
        Ok(())
    }
    async fn recv_from(&self, _: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        std::future::pending().await
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}

#[async_trait]
impl Listener for IdleSocket {
    async fn accept(&self) -> io::Result<(BoxStream, SocketAddr)> {
        std::future::pending().await
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}
