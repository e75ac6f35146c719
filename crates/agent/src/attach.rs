//! Manages swarm networks on the engine: creates a task's networks before its container, and removes them when no task
//! on the node needs them. Also defines [`NodeNetworks`], the networking state that the agent shares with the data path
//! (which forwards container traffic) and the HTTP proxy.

use crate::names::TaskEndpoint;
use crate::{AgentConfig, AgentContext, NODE_LABEL, OutwardAddresses, StandaloneContainers};
use engine::{EngineError, NetworkEndpoint, NetworkState, NewNetwork};
use ipnet::IpNet;
use model::{
    Attachment, Data, EncryptionStage, Network, NetworkId, NetworkTarget, NodeId, PayloadId, PeerPath, SecretId,
    ServiceId, Task,
};
use network::{DesiredNetworks, FabricError, Underlay, driver};
use seams::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

/// The label that links an engine network to its swarm network. The value is the swarm network's ID. `NODE_LABEL`
/// identifies the node that created the engine network.
const NETWORK_LABEL: &str = "com.swarmlite.network";
/// Each subnet that the swarm adds to the ingress network gets its own engine network, which has this label. The value
/// is the subnet's number. The original subnet is number 1 and has no label.
const SUBNET_LABEL: &str = "com.swarmlite.subnet";

/// How long to wait for a network that another node on this host is creating.
const CONCURRENT_CREATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times to try removing a network that the engine reports as in use although it has no containers.
const MAX_REMOVE_ATTEMPTS: u32 = 4;
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Length of the ID prefix that distinguishes networks with the same name.
const SHORT_ID_LEN: usize = 6;
/// Poll interval while waiting for another node to create a network.
const CONCURRENT_CREATE_POLL: Duration = Duration::from_millis(50);

/// The reason why a node's HTTP proxy serves no requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyError {
    /// The cause and the remedy.
    pub message: String,
    /// Whether the proxy is running, but a service publishes its port.
    pub is_port_published: bool,
}

/// The node's networking state, shared between the agent, the data path and the proxy.
#[derive(Debug, Default)]
pub struct NodeNetworks {
    /// The desired state for the data path. `None` until it is known.
    pub desired: watch::Sender<Option<Arc<DesiredNetworks>>>,
    /// Whether a manager has sent network state since the daemon started. Until then, `desired` comes from the state
    /// saved on disk.
    pub synced: watch::Sender<bool>,
    /// Whether this node serves HTTP routes.
    pub routing: watch::Sender<Routing>,
    /// Counts of the routed HTTP requests served here, by status class. `None` if this node serves no routes.
    pub route_requests: watch::Sender<Option<[u64; 5]>>,
    /// The proxy's traffic statistics that the agent has yet to report.
    pub traffic: crate::traffic::TrafficInbox,
    /// The reason why this node's HTTP proxy does not start.
    pub proxy_error: watch::Sender<Option<ProxyError>>,
    /// The engine's Compose projects and foreign ports. `None` until it is known.
    pub foreign_use: watch::Sender<Option<model::ForeignUse>>,
    /// The last panic or hang of the daemon, the data path or the proxy, if it is recent.
    pub last_fault: watch::Sender<Option<String>>,
    /// The access log of this node's HTTP proxy. Unset if the node cannot run a proxy.
    pub access_log: std::sync::OnceLock<proxy::process::AccessLogReader>,
    /// The HTTP port and the HTTPS port of this node's proxy. Unset if the node's engine is simulated.
    pub proxy_ports: std::sync::OnceLock<[u16; 2]>,
    /// The node's secret and config payloads. `None` after each start, until a manager has sent them.
    pub payloads: watch::Sender<Option<Arc<BTreeMap<PayloadId, Data>>>>,
    /// The node's standalone containers.
    pub standalone: Arc<StandaloneContainers>,
    /// Currently unresponsive nodes. New connections prefer other nodes, if there are any.
    pub unresponsive: watch::Sender<BTreeSet<NodeId>>,
    /// Whether the engine is currently unreachable. This node's containers may then have stopped, so traffic should go
    /// to other nodes if possible.
    pub engine_lost: watch::Sender<bool>,
    /// Whether another program has removed the engine's firewall rules. Containers may then start, but cannot reach
    /// other hosts.
    pub engine_rules_lost: watch::Sender<bool>,
    /// See [`DesiredNetworks::hosts_dir`].
    pub hosts_dir: watch::Sender<Option<PathBuf>>,
    /// The reason why containers cannot join swarm networks, and how to fix it.
    pub unavailable: watch::Sender<Option<String>>,
    /// The underlying network interfaces, for connectivity checks between nodes. `None` if networks are simulated.
    pub underlay: Option<Arc<dyn Underlay>>,
    /// The current error in configuring the kernel, if any. `None` if networks are simulated.
    pub fabric_error: Option<watch::Receiver<Option<FabricError>>>,
    /// The encryption stage that the data path has applied. `None` if the node has no data path.
    pub applied_encryption: Option<watch::Receiver<EncryptionStage>>,
    /// The handle for path checks. Unset until the daemon has connected to a data path process.
    pub path_checker: std::sync::OnceLock<network::ipc::PathChecker>,
}

/// Whether a node serves HTTP routes, and with which settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Routing {
    /// No manager has sent the setting yet.
    #[default]
    Unknown,
    /// The node serves no routes.
    Off,
    /// The node serves routes.
    On {
        /// The secrets that hold the TLS certificates for the routes' hosts.
        certificates: BTreeSet<SecretId>,
        /// ACME HTTP-01 challenge responses, by token.
        acme_challenges: BTreeMap<String, String>,
        /// The services with routing labels, oldest first.
        services: Vec<RoutedService>,
        /// Whether the access log is enabled.
        access_log: bool,
        /// Load balancers that report client addresses with the PROXY protocol.
        load_balancers: Vec<IpNet>,
        /// HTTP proxies that report client addresses in headers.
        trusted_proxies: Vec<IpNet>,
    },
}

/// A service with HTTP routing labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutedService {
    /// The service ID.
    pub id: ServiceId,
    /// The service name.
    pub name: String,
    /// The service's routing labels.
    pub labels: BTreeMap<String, String>,
    /// The tasks of the service's canary deployment.
    pub canary_tasks: BTreeSet<model::TaskId>,
    /// The percentage of the service's requests that the canaries receive.
    pub canary_percent: u8,
}

/// The agent's state for managing engine networks.
pub(crate) struct EngineNetworks {
    pub(crate) node: Arc<NodeNetworks>,
    /// Serializes changes, because an engine may accept two networks with the same name.
    change_lock: Mutex<()>,
    /// Whether the engine may have networks that this agent created.
    may_have_networks: AtomicBool,
    /// The requested networks, keyed by `engine_network_key`.
    requested: parking_lot::Mutex<BTreeMap<(NetworkId, Option<String>), RequestedNetwork>>,
}

/// A network that the agent has found on the engine or has asked it to create.
struct RequestedNetwork {
    /// The engine's name for it, which has a suffix if the preferred name was taken.
    name: String,
    /// The engine's ID for it, once the engine has listed it.
    id: Option<String>,
}

/// The action needed for the engine to have a network.
#[derive(Debug, PartialEq, Eq)]
enum NetworkAction {
    Nothing,
    Create,
    /// Replace the engine network with this ID, which is left over from an earlier swarm network with the same name.
    Replace(String),
    /// The name is taken by a network that this agent does not own.
    NameConflict,
}

// === impl NodeNetworks ===

impl NodeNetworks {
    /// Returns the attachable networks. They are created on every engine, so that standalone containers can find them.
    pub(crate) fn attachable(&self) -> Vec<Arc<Network>> {
        let is_available = self.unavailable.borrow().is_none();
        let desired = self.desired.borrow();
        let known = desired.iter().filter(|_| is_available).flat_map(|desired| desired.networks.values());
        known.filter(|network| network.spec.attachable).cloned().collect()
    }

    /// Returns the subnets to which this host has routes, excluding the default route and the swarm's own networks. The
    /// result is empty if networks are simulated or the routes cannot be read.
    pub async fn routes(&self) -> Vec<IpNet> {
        let Some(underlay) = &self.underlay else { return Vec::new() };
        underlay.routes().await.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to read this host's IP routes, so new swarm subnets may overlap them");
            Vec::new()
        })
    }

    /// Probes the encrypted paths to the peers with these data path addresses, and returns the peers that replied.
    /// Returns `None` if the data path cannot answer within 3 s.
    pub async fn check_paths(&self, peers: Vec<IpAddr>) -> Option<BTreeMap<IpAddr, PeerPath>> {
        self.path_checker.get()?.check_paths(peers).await
    }

    /// Returns the encryption stage to report to the managers. A node without a data path has nothing to apply, so it
    /// reports the stage that it has received.
    pub(crate) fn encryption(&self) -> EncryptionStage {
        match &self.applied_encryption {
            Some(applied) => *applied.borrow(),
            None => self.desired.borrow().as_ref().map(|desired| desired.encryption).unwrap_or_default(),
        }
    }

    /// Waits until [`NodeNetworks::encryption`] differs from `stage`.
    pub(crate) async fn encryption_changed(&self, stage: EncryptionStage) {
        let differs = |desired: &Option<Arc<DesiredNetworks>>| desired.as_ref().is_some_and(|d| d.encryption != stage);
        let is_open = match self.applied_encryption.clone() {
            Some(mut applied) => applied.wait_for(|applied| *applied != stage).await.is_ok(),
            None => self.desired.subscribe().wait_for(differs).await.is_ok(),
        };
        if !is_open {
            std::future::pending().await
        }
    }

    /// Returns the desired state for the data path, and keeps it current until `tasks` stop. This is the state that the
    /// managers sent, adjusted so that new connections avoid unresponsive nodes. It also has two fields that come from
    /// the local engine: `has_egress` and `hosts_dir`.
    pub fn for_data_path(&self, tasks: &Tasks) -> watch::Receiver<Option<Arc<DesiredNetworks>>> {
        let (mut received, mut unresponsive) = (self.desired.subscribe(), self.unresponsive.subscribe());
        let (mut outward, mut hosts_dir) = (self.standalone.outward(), self.hosts_dir.subscribe());
        let (desired, for_data_path) =
            watch::channel(data_path_state(&mut received, &mut unresponsive, &mut outward, &mut hosts_dir));
        tasks.spawn("data path desired state", async move {
            loop {
                let changed = tokio::select! {
                    biased;
                    changed = received.changed() => changed,
                    changed = unresponsive.changed() => changed,
                    changed = outward.changed() => changed,
                    changed = hosts_dir.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
                desired.send_replace(data_path_state(&mut received, &mut unresponsive, &mut outward, &mut hosts_dir));
            }
        });
        for_data_path
    }

    pub(crate) fn set_hosts_dir(&self, dir: Option<PathBuf>) {
        seams::send_if_changed(&self.hosts_dir, dir);
    }

    /// Resets the state to that of a node outside any swarm.
    pub fn leave(&self) {
        self.desired.send_replace(Some(Arc::new(DesiredNetworks::empty(Ipv4Addr::UNSPECIFIED.into(), 0))));
        self.synced.send_replace(true);
        self.unresponsive.send_replace(BTreeSet::new());
        self.routing.send_replace(Routing::Off);
        self.foreign_use.send_replace(None);
        self.payloads.send_replace(None);
    }
}

fn data_path_state(
    received: &mut watch::Receiver<Option<Arc<DesiredNetworks>>>,
    unresponsive: &mut watch::Receiver<BTreeSet<NodeId>>,
    outward: &mut watch::Receiver<OutwardAddresses>,
    hosts_dir: &mut watch::Receiver<Option<PathBuf>>,
) -> Option<Arc<DesiredNetworks>> {
    let outward = outward.borrow_and_update().keys().cloned().collect::<BTreeSet<_>>();
    let hosts_dir = hosts_dir.borrow_and_update().clone();
    let received = received.borrow_and_update().clone();
    let mut desired = received?.avoiding(&unresponsive.borrow_and_update());
    if desired.has_egress != outward || desired.hosts_dir != hosts_dir {
        let desired = Arc::make_mut(&mut desired);
        (desired.has_egress, desired.hosts_dir) = (outward, hosts_dir);
    }
    Some(desired)
}

// === impl EngineNetworks ===

impl EngineNetworks {
    pub(crate) fn new(node: Arc<NodeNetworks>) -> EngineNetworks {
        EngineNetworks {
            node,
            change_lock: Mutex::default(),
            may_have_networks: AtomicBool::new(true),
            requested: parking_lot::Mutex::default(),
        }
    }

    /// Returns the network's name on the engine.
    fn name(&self, network: &Network) -> String {
        let requested = self.requested.lock();
        requested.get(&engine_network_key(network)).map_or_else(|| engine_network_name(network), |own| own.name.clone())
    }

    /// Returns whether the network has been requested from the engine since the agent started.
    pub(crate) fn is_known(&self, network: &Network) -> bool {
        self.requested.lock().contains_key(&engine_network_key(network))
    }

    /// Returns the endpoints of a task's container, in the order of the service spec, with the ingress network last.
    pub(crate) fn endpoints(&self, task: &Task, known: &[Arc<Network>]) -> Result<Vec<TaskEndpoint>, EngineError> {
        endpoints(task, known, |network| self.name(network))
    }
}

fn endpoints(
    task: &Task,
    known: &[Arc<Network>],
    name: impl Fn(&Network) -> String,
) -> Result<Vec<TaskEndpoint>, EngineError> {
    let on_network = |at: &Attachment| {
        let network = known.iter().find(|network| network.id == at.network)?;
        let addresses = at.addresses.iter().map(IpNet::addr).collect();
        let endpoint = NetworkEndpoint { network: name(network), addresses, ..NetworkEndpoint::default() };
        Some((endpoint, Some(Arc::clone(network))))
    };
    let mut endpoints = Vec::new();
    let mut requested = BTreeSet::new();
    for request in &task.spec.networks {
        let predefined =
            |name: &str| (NetworkEndpoint { network: name.to_owned(), ..NetworkEndpoint::default() }, None);
        endpoints.push(match &request.network {
            NetworkTarget::Host => predefined("host"),
            NetworkTarget::Bridge => predefined("bridge"),
            NetworkTarget::None => predefined("none"),
            NetworkTarget::Swarm(id) => {
                requested.insert(id);
                let at = task.attachments.iter().find(|at| at.network == *id);
                let found = at.and_then(on_network).ok_or_else(|| {
                    EngineError::Rejected(format!(
                        "the task has no address on network {id}: run `swarmlite service update --force SERVICE`"
                    ))
                });
                let (endpoint, network) = found?;
                (NetworkEndpoint { options: request.options.clone(), ..endpoint }, network)
            }
        });
    }
    endpoints.extend(task.attachments.iter().filter(|at| !requested.contains(&at.network)).filter_map(on_network));
    if task.data().is_compose {
        choose_host_address(&mut endpoints);
    }
    Ok(endpoints)
}

/// Gives the container's host name only the address on its first network, as it has under Compose with one network.
fn choose_host_address(endpoints: &mut [TaskEndpoint]) {
    let Some((first, Some(network))) = endpoints.first() else { return };
    let Some(address) = first.addresses.iter().find(|at| at.is_ipv4() && !network.spec.ingress).copied() else {
        return;
    };
    for (endpoint, _) in endpoints.iter_mut().filter(|(_, network)| network.is_some()) {
        endpoint.options.insert(driver::HOST_ADDRESS_OPTION.to_owned(), address.to_string());
    }
}

/// Returns a copy of the network for the engine. The copy keeps the IPv6 subnets, but only the IPv4 subnet that
/// contains the attachment's address. If the swarm cannot add subnets to this network, returns it unchanged.
///
/// An engine cannot add a subnet to a network that is in use, and rejects addresses outside a network's subnets. So
/// each subnet that the swarm adds to the ingress network gets a separate engine network. The driver treats them all as
/// one network.
pub(crate) fn narrow(network: &Arc<Network>, attachment: &Attachment) -> Arc<Network> {
    let ipv4 = network.subnets.iter().map(|s| s.subnet).filter(|subnet| subnet.addr().is_ipv4());
    let used = ipv4.zip(1..).find(|(subnet, _)| attachment.addresses.iter().any(|a| subnet.contains(&a.addr())));
    let Some((used, number)) = used.filter(|_| network.is_growable()) else { return Arc::clone(network) };
    let mut narrowed = Network::clone(network);
    narrowed.subnets.retain(|s| s.subnet == used || s.subnet.addr().is_ipv6());
    if number > 1_usize {
        narrowed.spec.labels.insert(SUBNET_LABEL.to_owned(), number.to_string());
    }
    Arc::new(narrowed)
}

/// Identifies the engine network for a result of [`narrow`].
fn engine_network_key(network: &Network) -> (NetworkId, Option<String>) {
    (network.id.clone(), network.spec.labels.get(SUBNET_LABEL).cloned())
}

/// Returns the preferred name of the engine network for a result of [`narrow`]: `ingress`, `ingress.2` and so on. The
/// numbered names cannot collide with the name of a swarm network, which never contains a dot.
fn engine_network_name(network: &Network) -> String {
    let number = network.spec.labels.get(SUBNET_LABEL).filter(|_| network.spec.ingress);
    number.map_or_else(|| network.spec.name.to_string(), |number| format!("{}.{number}", network.spec.name))
}

/// Builds the engine network for a swarm network.
fn engine_network_for(network: &Network, node: &NodeId) -> NewNetwork {
    let mut labels = network.spec.labels.clone();
    labels.extend([(NETWORK_LABEL.to_owned(), network.id.to_string()), (NODE_LABEL.to_owned(), node.to_string())]);
    NewNetwork {
        name: engine_network_name(network),
        driver: driver::DRIVER.to_owned(),
        options: driver::options(network),
        labels,
        subnets: network.subnets.iter().map(|subnet| (subnet.subnet, subnet.gateway)).collect(),
        // The engine would give containers no route for their replies. The data path isolates the ingress network.
        internal: network.spec.internal && !network.spec.ingress,
    }
}

fn is_own(found: &NetworkState, config: &AgentConfig) -> bool {
    let is_of_node = || found.labels.get(NODE_LABEL).is_some_and(|of| of == config.node_id.as_str());
    found.labels.contains_key(NETWORK_LABEL) && (config.shares_engine() || is_of_node())
}

/// Finds the existing engine network for a swarm network.
fn find_engine_network<'a>(
    network: &Network,
    config: &AgentConfig,
    existing: &'a [NetworkState],
) -> Option<&'a NetworkState> {
    let has_id = |found: &NetworkState| found.labels.get(NETWORK_LABEL).is_some_and(|id| id == network.id.as_str());
    let has_subnet = |found: &NetworkState| found.labels.get(SUBNET_LABEL) == network.spec.labels.get(SUBNET_LABEL);
    existing.iter().find(|found| is_own(found, config) && has_id(found) && has_subnet(found))
}

fn required_action(network: &Network, config: &AgentConfig, existing: &[NetworkState]) -> NetworkAction {
    if find_engine_network(network, config, existing).is_some() {
        return NetworkAction::Nothing;
    }
    let name = engine_network_name(network);
    match existing.iter().find(|found| found.name == name) {
        None => NetworkAction::Create,
        Some(found) if is_own(found, config) => NetworkAction::Replace(found.id.clone()),
        Some(_) => NetworkAction::NameConflict,
    }
}

/// Ensures that the engine has a network of a task.
pub(crate) async fn ensure_network(context: &AgentContext, network: &Network, task: &Task) -> Result<(), EngineError> {
    let _guard = context.networks.change_lock.lock().await;
    let existing = context.engine.networks().await?;
    create_if_missing(context, network, &existing, task.data().is_compose).await
}

/// Ensures that the engine has these networks. A failure for one does not stop the others.
pub(crate) async fn ensure_networks(context: &AgentContext, networks: &[Arc<Network>]) -> Result<(), EngineError> {
    let _guard = context.networks.change_lock.lock().await;
    let existing = context.engine.networks().await?;
    let mut outcome = Ok(());
    for network in networks {
        let created = create_if_missing(context, network, &existing, false).await;
        outcome = outcome.and(created);
    }
    outcome
}

async fn create_if_missing(
    context: &AgentContext,
    network: &Network,
    existing: &[NetworkState],
    is_for_compose: bool,
) -> Result<(), EngineError> {
    let (engine, config, name) = (&context.engine, &context.config, engine_network_name(network));
    let mut engine_network = engine_network_for(network, &config.node_id);
    let other_name = format!("{name}.{}", network.id.as_str().get(..SHORT_ID_LEN).unwrap_or_default());
    let is_of_compose =
        |found: &NetworkState| found.name == name && found.labels.contains_key(model::ComposeMember::PROJECT_LABEL);
    match required_action(network, config, existing) {
        NetworkAction::Nothing => {
            let found = find_engine_network(network, config, existing)
                .map(|found| RequestedNetwork { name: found.name.clone(), id: Some(found.id.clone()) });
            context.networks.requested.lock().extend(found.map(|found| (engine_network_key(network), found)));
            return Ok(());
        }
        NetworkAction::Create => {}
        NetworkAction::Replace(id) => {
            let removed = match try_remove(&**engine, &id).await {
                // The old network's containers may take minutes to exit, so give the new network another name where
                // possible. There are two exceptions. An attachable network must keep its name, because standalone
                // containers find it by name. A new ingress network cannot coexist with the old one, because both would
                // have the same addresses.
                Err(EngineError::Busy(_)) if !network.spec.attachable && !network.spec.ingress => false,
                removed => removed?,
            };
            if !removed {
                engine_network.name = other_name;
                tracing::info!(
                    "the engine still has the removed network {name}, so the new one is named {} on this node",
                    engine_network.name
                );
            }
        }
        // The stopped containers of a Compose project need their networks, including external ones, to start again.
        NetworkAction::NameConflict
            if is_for_compose && !network.spec.ingress || existing.iter().any(is_of_compose) =>
        {
            tracing::info!("the engine has a local network {name}, so the swarm's is named {other_name} on this node");
            engine_network.name = other_name;
        }
        NetworkAction::NameConflict => {
            return Err(EngineError::Rejected(format!(
                "this node's engine already has a local network named {name}: remove it there with \
                 `docker network rm {name}`, or give the swarm network another name"
            )));
        }
    }
    context.networks.may_have_networks.store(true, Ordering::Relaxed);
    let requested = RequestedNetwork { name: engine_network.name.clone(), id: None };
    context.networks.requested.lock().insert(engine_network_key(network), requested);
    let with_context = |reason| format!("failed to create network {name} on this node's engine: {reason}");
    let mut created = engine.network_create(&engine_network).await;
    if created.is_err() && config.shares_engine() && is_created_by_other_node(context, network).await? {
        created = Ok(());
    }
    created.map_err(|error| match error {
        EngineError::NotFound(reason) | EngineError::Rejected(reason) => EngineError::Rejected(with_context(reason)),
        EngineError::Failed(reason) => EngineError::Failed(with_context(reason)),
        error => error,
    })
}

/// Removes those engine networks of a task that the driver does not know, as after a restore of only the data
/// directory. No container can join them. The next task creates them again.
pub(crate) async fn remove_unknown_networks(context: &AgentContext, task: &Task) {
    // Only one of the nodes that share an engine receives the driver's state.
    if context.config.shares_engine() {
        return;
    }
    let networks = &context.networks;
    let unknown: Vec<(String, String)> = {
        let requested = networks.requested.lock();
        let of_task = requested.iter().filter(|((id, _), _)| task.attachments.iter().any(|at| at.network == *id));
        let listed = of_task.filter_map(|(_, own)| Some((own.id.clone()?, own.name.clone())));
        listed.filter(|(id, _)| networks.node.standalone.driver_lacks(id)).collect()
    };
    for (id, name) in unknown {
        let _guard = networks.change_lock.lock().await;
        match context.engine.network_remove(&id).await {
            Ok(()) => {
                tracing::info!(network = name, "removed an engine network that the network driver does not know");
                networks.requested.lock().retain(|_, own| own.id.as_ref() != Some(&id));
            }
            Err(error) => tracing::warn!(network = name, "failed to remove an unusable network: {error}"),
        }
    }
}

/// Removes a network from the engine. Returns `false` if the engine reports the network as in use although it has no
/// containers. Docker Engine 28 and earlier can miscount endpoints when containers exit concurrently (moby#42119), and
/// the count stays wrong until the engine is restarted.
async fn try_remove(engine: &dyn engine::Engine, id: &str) -> Result<bool, EngineError> {
    for _ in 1..MAX_REMOVE_ATTEMPTS {
        match engine.network_remove(id).await {
            Err(EngineError::Busy(_)) if engine.network_members(id).await?.is_empty() => {
                sleep(REMOVE_RETRY_DELAY).await
            }
            removed => return removed.map(|()| true),
        }
    }
    match engine.network_remove(id).await {
        Err(EngineError::Busy(_)) => Ok(false),
        removed => removed.map(|()| true),
    }
}

/// Returns whether another node on this host created the network concurrently. Waits briefly for it to appear.
async fn is_created_by_other_node(context: &AgentContext, network: &Network) -> Result<bool, EngineError> {
    let deadline = Instant::now() + CONCURRENT_CREATE_TIMEOUT;
    while Instant::now() < deadline {
        if required_action(network, &context.config, &context.engine.networks().await?) == NetworkAction::Nothing {
            return Ok(true);
        }
        sleep(CONCURRENT_CREATE_POLL).await;
    }
    Ok(false)
}

/// Removes the engine networks that no task on this node needs. A network that still has a container is left for the
/// next sweep.
pub(crate) async fn sweep(context: &AgentContext, needed: impl Fn() -> BTreeSet<NetworkId>) -> Result<(), EngineError> {
    // If several nodes share the engine, this agent cannot tell which networks the other nodes need, so it removes none
    // here. The networks are removed when the cluster is torn down.
    if context.config.shares_engine() || !context.networks.may_have_networks.load(Ordering::Relaxed) {
        return Ok(());
    }
    let _guard = context.networks.change_lock.lock().await;
    let existing = context.engine.networks().await?;
    let mut needed = needed();
    needed.extend(context.networks.node.attachable().iter().map(|network| network.id.clone()));
    let mut any_remaining = false;
    for found in existing.iter().filter(|found| is_own(found, &context.config)) {
        if found.labels.get(NETWORK_LABEL).is_some_and(|id| needed.iter().any(|needed| needed.as_str() == id)) {
            any_remaining = true;
            continue;
        }
        match context.engine.network_remove(&found.id).await {
            Ok(()) => {
                tracing::info!(network = found.name, "removed an engine network that no task needs");
                context.networks.requested.lock().retain(|_, own| own.name != found.name);
            }
            Err(error) => {
                any_remaining = true;
                tracing::debug!(network = found.name, "cannot remove the network yet: {error}");
            }
        }
    }
    context.networks.may_have_networks.store(any_remaining, Ordering::Relaxed);
    Ok(())
}

/// Removes all networks that this node's agent created. Any remaining containers are disconnected and keep running.
pub(crate) async fn remove_all(config: &AgentConfig, engine: &dyn engine::Engine) -> Result<(), EngineError> {
    if config.shares_engine() {
        return Ok(());
    }
    let mut outcome = Ok(());
    for found in engine.networks().await?.iter().filter(|found| is_own(found, config)) {
        for member in engine.network_members(&found.id).await? {
            outcome = outcome.and(engine.network_disconnect(&member.container, &found.id).await);
        }
        outcome = outcome.and(engine.network_remove(&found.id).await);
    }
    outcome
}

#[cfg(test)]
mod tests;
