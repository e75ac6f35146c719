//! The kernel's networks: a namespace for each, found again by its name.
//!
//! The tunnels' packets go through this process's own network namespace, where the containers' engine has to be, too.

mod change;
mod container_names;
mod firewall;
mod host_ports;
mod ingress;
mod ipv6_relay;
mod look;
mod namespace;
mod netlink;
mod probe;
mod settings;
mod shared_sockets;
mod to_containers;

pub(crate) use shared_sockets::ProcessSockets;
pub use to_containers::ToContainers;

use crate::balance::{
    Balancer, Changes, HostRules, Identities, MESH_LINK, MESH_TABLE, Namespace, NamespaceError, Rules, Ruleset,
};
use crate::fabric::{Fabric, FabricError, NAMES_PORT, NameSockets, PortBinding, Uplink};
use crate::ingress::{Ingress, IngressChange};
use crate::namespace::{inside, on_thread, open};
use crate::step::{Segments, Step};
use crate::tunnel::Ends;
use async_trait::async_trait;
use ipnet::IpNet;
use ipv6_relay::Ipv6Relay;
use model::Vni;
use namespace::Namespaces;
use netlink::{Link, Netlink};
use parking_lot::Mutex;
use seams::real::TokioNet;
use seams::{Net, Tasks};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The bridge's name in its namespace.
const BRIDGE: &str = "slwbridge";
/// The tunnel's name there.
const TUNNEL: &str = "slwtunnel";

/// The longest packet where nobody knows the way to the other nodes yet.
const ETHERNET_MTU: u32 = 1500;

/// Addresses that nobody has: the way there is the way to everywhere.
const NOBODY_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const NOBODY_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1);

/// The machine's own network namespace: that of this process's threads.
const HERE: &str = "/proc/thread-self/ns/net";

/// Between two looks at the machine's rules, however often they change.
const WATCH_PAUSE: Duration = Duration::from_millis(20);
/// How often is looked whether somebody else has changed the machine's rules: one question to the kernel, and with
/// `iptables-legacy` a run of that.
const WATCH_EVERY: Duration = Duration::from_secs(3);

/// This machine's kernel.
pub struct LinuxFabric {
    namespaces: Namespaces,
    /// Of encrypted tunnels.
    ends: Ends,
    tasks: Tasks,
    /// By sandbox.
    balancers: Mutex<BTreeMap<String, Busy<Ruleset>>>,
    published: Busy<HostRules>,
    ipv6_relay: tokio::sync::Mutex<Ipv6Relay>,
    identities: Mutex<BTreeMap<Vni, Busy<Identities>>>,
}

/// The rules of one namespace, which are busy with one change at a time.
type Busy<R> = Arc<tokio::sync::Mutex<Balancer<R>>>;

/// A task that ends with whoever waits for it.
struct Watch(JoinHandle<()>);

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn busy<R: Rules>(namespace: impl Into<PathBuf>) -> Busy<R> {
    Arc::new(tokio::sync::Mutex::new(Balancer::new(Namespace::at(namespace))))
}

/// The way to other nodes where no link has the address that they know: a router has it and passes packets on, or the
/// machine has got another one.
async fn way_out(here: &Netlink, links: &[Link], data_path: IpAddr, another: Option<IpAddr>) -> Option<Uplink> {
    // A node in no swarm has none.
    if data_path.is_unspecified() {
        return None;
    }
    let nobody: IpAddr = if data_path.is_ipv4() { NOBODY_V4.into() } else { NOBODY_V6.into() };
    for to in another.into_iter().chain([nobody]) {
        let Some((index, Some(local))) = here.way(to).await.ok().flatten() else { continue };
        // What the machine has itself is on the loopback link.
        if let Some(link) = links.iter().find(|link| link.index == index && !link.is_loopback) {
            return Some(Uplink { local, mtu: link.mtu });
        }
    }
    None
}

// === impl LinuxFabric ===

impl LinuxFabric {
    /// The kernel, with the networks whose namespaces' names begin with `name`. Nodes that share a machine have different ones; a
    /// node that has the machine for itself is `swarmlite`.
    pub fn new(name: &str, tasks: Tasks) -> LinuxFabric {
        LinuxFabric {
            namespaces: Namespaces::new(name),
            ends: Ends::new(seams::real::seams().rand),
            balancers: Mutex::default(),
            published: busy(HERE),
            ipv6_relay: tokio::sync::Mutex::new(Ipv6Relay::new(tasks.clone())),
            tasks,
            identities: Mutex::default(),
        }
    }

    /// Whether this machine can have networks: the error says what it lacks.
    pub async fn check(&self) -> Result<(), FabricError> {
        let (here, failed) = (Namespace::at(HERE), |error| FabricError::new("make rules for connections", error));
        here.check().await.map_err(failed)?;
        // Those between containers are for bridges.
        here.nft(&Identities::default().whole()).await.map_err(failed)
    }

    /// The path of a network's namespace, whether it is there or not.
    pub fn namespace(&self, network: Vni) -> PathBuf {
        self.namespaces.path(network)
    }

    async fn here(&self) -> Result<Netlink, FabricError> {
        Netlink::here(&self.tasks).map_err(|error| FabricError::new("talk to the kernel about networks", error))
    }
}

#[async_trait]
impl Fabric for LinuxFabric {
    async fn underlay(&self, data_path: IpAddr, another: Option<IpAddr>) -> Result<Uplink, FabricError> {
        let here = self.here().await?;
        let failed = |why: String| FabricError::new(format!("use {data_path} as the data path's address"), why);
        let addresses = here.addresses().await.map_err(|error| failed(error.to_string()))?;
        // The loopback link has all of its network's addresses.
        let is_it =
            |address: &IpNet| address.addr() == data_path || data_path.is_loopback() && address.contains(&data_path);
        let links = here.links().await.map_err(|error| failed(error.to_string()))?;
        let by_index = |index: u32| links.iter().find(|link| link.index == index);
        let with_it = |(link, address): &(u32, IpNet)| if is_it(address) { by_index(*link) } else { None };
        // The mesh's own link keeps it when the machine has got another one.
        let Some(link) = addresses.iter().filter_map(with_it).find(|link| link.name != MESH_LINK) else {
            return way_out(&here, &links, data_path, another).await.ok_or_else(|| {
                let advice = "restart the daemon if it has got another one, or join again with an address that it has \
                              (`--data-path-addr`)";
                failed(format!("no link of this machine has it, and no way leads to other machines: {advice}"))
            });
        };
        if !link.is_loopback || data_path.is_loopback() {
            // Loopback's is longer than any packet of IPv4.
            return Ok(Uplink { local: data_path, mtu: link.mtu.min(u16::MAX.into()) });
        }
        // A machine that tells routers where its address is has it on no link that leads anywhere.
        let way = match another {
            Some(another) => here.way(another).await.ok().flatten().and_then(|(link, _)| by_index(link)),
            None => None,
        };
        Ok(Uplink { local: data_path, mtu: way.map_or(ETHERNET_MTU, |link| link.mtu) })
    }

    async fn see(&self) -> Result<Segments, FabricError> {
        let mut segments = Segments::new();
        for network in self.namespaces.list().await? {
            let failed = |error| FabricError::new(format!("look at network {network}"), error);
            segments.insert(
                network,
                look::segment(&self.namespaces, &self.ends, &self.tasks, network).await.map_err(failed)?,
            );
        }
        Ok(segments)
    }

    async fn apply(&self, steps: &[Step]) -> Result<(), FabricError> {
        change::apply(&self.namespaces, &self.ends, &self.tasks, steps).await
    }

    async fn see_ingress(&self) -> Result<Ingress, FabricError> {
        let failed = |error| FabricError::new("look at the ingress network", error);
        // There is nothing to decide about them.
        settings::set_all().await;
        ingress::look(&self.here().await?).await.map_err(failed)
    }

    async fn change_ingress(&self, changes: &[IngressChange]) -> Result<(), FabricError> {
        ingress::apply(&self.here().await?, changes).await
    }

    async fn publish(&self, rules: HostRules) -> Result<(), FabricError> {
        let (is_used, failed) = (rules.0.is_used(), |why: String| FabricError::new("open published ports", why));
        self.ipv6_relay.lock().await.update(rules.0.ipv6_ports().collect()).await;
        self.published.lock().await.make(rules).await.map_err(|error| failed(error.to_string()))?;
        if is_used && !settings::forwards().await {
            return Err(failed("this machine forwards no packets: set `sysctl -w net.ipv4.ip_forward=1`".into()));
        }
        Ok(())
    }

    async fn find_taken_port(&self, ports: Vec<PortBinding>) -> Result<Option<u16>, FabricError> {
        let addresses = self.here().await?.addresses().await;
        let addresses = addresses.map_err(|error| FabricError::new("look at this machine's addresses", error))?;
        let v4 = |(_, address): (u32, IpNet)| if let IpAddr::V4(v4) = address.addr() { Some(v4) } else { None };
        let v4: Vec<_> = addresses.into_iter().filter_map(v4).collect();
        let is_taken = move |(protocol, port, host_ip): &PortBinding| {
            // The rules shadow other programs on IPv4 only, and only on the addresses that the port is bound to.
            let is_covered = |at: &Ipv4Addr| host_ip.is_none_or(|ip| ip == *at || ip == Ipv4Addr::UNSPECIFIED);
            host_ports::is_taken(*protocol, *port, v4.iter().copied().filter(is_covered))
        };
        let taken = on_thread(move || Ok(ports.into_iter().find(is_taken).map(|(_, port, _)| port))).await;
        taken.map_err(|error| FabricError::new("look at this machine's ports", error))
    }

    async fn disturbed(&self) {
        let _settings = Watch(self.tasks.spawn("links' settings kept", settings::keep()));
        let published = Arc::clone(&self.published);
        // In a task of its own: whoever waits for this looks away while it changes the rules, and would wait for ever for a lock that
        // this has, or is next to get.
        let mut watch = Watch(self.tasks.spawn("rules watched", async move {
            let changes = Changes::of_tables();
            let mut look_at = Instant::now() + WATCH_EVERY;
            loop {
                match &changes {
                    Ok(changes) => drop(timeout_at(look_at, changes.next()).await),
                    Err(_) => sleep_until(look_at).await,
                }
                let published = published.lock().await;
                // A firewall that is loaded again takes all tables away, and every port is closed until they are back.
                if published.has_lost(MESH_TABLE, |rules| rules.0.is_used()).await {
                    return;
                }
                let is_due = Instant::now() >= look_at;
                if is_due && published.is_disturbed().await {
                    return;
                }
                let is_used = published.made().is_some_and(|rules| rules.0.is_used());
                drop(published);
                if is_due {
                    if is_used && firewall::has_closed().await {
                        return;
                    }
                    look_at = Instant::now() + WATCH_EVERY;
                }
                sleep(WATCH_PAUSE).await;
            }
        }));
        // It panicked, or the node stops: there is nothing to tell then.
        if (&mut watch.0).await.is_err() {
            std::future::pending().await
        }
    }

    async fn identify(&self, network: Vni, containers: Identities) -> Result<(), FabricError> {
        let new = || busy(self.namespaces.path(network));
        let identities = Arc::clone(self.identities.lock().entry(network).or_insert_with(new));
        let mut identities = identities.lock().await;
        let is_last = containers == Identities::default();
        let made = identities.make(containers).await;
        if is_last || made.is_err() {
            self.identities.lock().remove(&network);
        }
        match made {
            Ok(_) | Err(NamespaceError::Absent(_)) => Ok(()),
            Err(error) => Err(FabricError::new(format!("keep the containers of network {network} apart"), error)),
        }
    }

    async fn name_sockets(&self, network: Vni, gateway: IpAddr) -> Result<NameSockets, FabricError> {
        let failed = |error| FabricError::new(format!("answer to names on network {network} at {gateway}"), error);
        let at = SocketAddr::new(gateway, NAMES_PORT);
        let namespace = self.namespaces.open(network).await.map_err(failed)?;
        let namespace = namespace.ok_or_else(|| failed(io::Error::other("its namespace is gone")))?;
        let runtime = tokio::runtime::Handle::current();
        let open = async move { Ok((TokioNet.bind_udp(at).await?, TokioNet.listen(at).await?)) };
        inside(&namespace, move || runtime.block_on(open)).await.map_err(failed)
    }

    async fn container_names(&self, sandbox: &str) -> Result<Option<(NameSockets, Arc<dyn Net>)>, FabricError> {
        let opened = container_names::open_sockets(sandbox).await;
        opened.map_err(|error| FabricError::new(format!("answer to names in {sandbox}"), error))
    }

    async fn is_there(&self, sandbox: &str) -> bool {
        let path = PathBuf::from(sandbox);
        on_thread(move || open(&path)).await.is_ok_and(|namespace| namespace.is_some())
    }

    async fn balance(&self, sandbox: &str, rules: &(dyn Fn() -> Ruleset + Sync)) -> Result<bool, FabricError> {
        let balancer = Arc::clone(self.balancers.lock().entry(sandbox.to_owned()).or_insert_with(|| busy(sandbox)));
        let mut balancer = balancer.lock().await;
        let rules = rules();
        let is_last = rules == Ruleset::default();
        let is_first = balancer.made().is_none();
        let made = balancer.make(rules).await;
        if is_first
            && !is_last
            && made.is_ok()
            && let Err(error) = Namespace::at(sandbox).accept_out_of_turn().await
        {
            tracing::warn!(%error, "a packet out of turn may end this container's connections to services");
        }
        if is_last || made.is_err() {
            self.balancers.lock().remove(sandbox);
        }
        match made {
            Ok(ended) => {
                tracing::debug!(sandbox, ended, "a container has its services' virtual addresses");
                Ok(true)
            }
            Err(NamespaceError::Absent(_)) => Ok(false),
            Err(error) => Err(FabricError::new("give a container its services' virtual addresses", error)),
        }
    }
}
