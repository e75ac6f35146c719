//! The networks of a task: on the engine before its container is there, and removed when no task of the node needs them any more.

use crate::{AgentConfig, AgentContext, NODE_LABEL, OutwardAddresses, StandaloneContainers};
use engine::{EngineError, NetworkEndpoint, NetworkState, NewNetwork};
use ipnet::IpNet;
use model::{Attachment, Data, Network, NetworkId, NetworkTarget, NodeId, PayloadId, SecretId, ServiceId, Task};
use network::{DesiredNetworks, FabricError, Underlay, driver};
use seams::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

/// On each network that an engine has because of the swarm's: the id of the swarm's network. `NODE_LABEL` says which node made it.
const NETWORK_LABEL: &str = "com.swarmlite.network";
/// On an engine network for a subnet that was added to the ingress network: the subnet's number, from 2.
const SUBNET_LABEL: &str = "com.swarmlite.subnet";

/// For a network that another node of the machine makes.
const CONCURRENT_CREATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the engine is asked to forget a network that no container is on, and the pause between two times.
const MAX_REMOVE_ATTEMPTS: u32 = 4;
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How much of a network's id tells it from another one of its name.
const SHORT_ID_LEN: usize = 6;
/// Between two looks for it.
const CONCURRENT_CREATE_POLL: Duration = Duration::from_millis(50);

/// The node's way to the swarm's networks.
#[derive(Debug, Default)]
pub struct NodeNetworks {
    /// What the node is to know of them, for whoever keeps its data path; `None` until somebody has said it.
    pub desired: watch::Sender<Option<Arc<DesiredNetworks>>>,
    /// Managers have spoken since the daemon was started: what is wanted is no memory any more.
    pub synced: watch::Sender<bool>,
    /// Whether this node takes HTTP requests for services' routes.
    pub routing: watch::Sender<Routing>,
    /// HTTP requests for routes that were answered here, by the first digit of their status; `None` where none are taken.
    pub route_requests: watch::Sender<Option<[u64; 5]>>,
    /// The reason why this node's HTTP proxy does not start.
    pub proxy_error: watch::Sender<Option<String>>,
    /// The data of secrets and configs that the node has; `None` until managers have said, also after a restart.
    pub payloads: watch::Sender<Option<Arc<BTreeMap<PayloadId, Data>>>>,
    /// Those of its containers that are no tasks.
    pub standalone: Arc<StandaloneContainers>,
    /// Nodes that do not answer at the moment: new connections go to others, where there are any.
    pub unresponsive: watch::Sender<BTreeSet<NodeId>>,
    /// The engine does not answer at the moment, and may have stopped all containers: others are better asked.
    pub engine_lost: watch::Sender<bool>,
    /// See [`DesiredNetworks::mapped_hosts_dir`].
    pub mapped_hosts_dir: watch::Sender<Option<PathBuf>>,
    /// Why its containers cannot be on any, and what to do about it.
    pub unavailable: Option<String>,
    /// The links that they go over, for whoever wants to know which ways between nodes are open; `None` where networks are pretended.
    pub underlay: Option<Arc<dyn Underlay>>,
    /// Why the kernel does not have them as it should; likewise.
    pub fabric_error: Option<watch::Receiver<Option<FabricError>>>,
}

/// Whether a node takes HTTP requests for services' routes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Routing {
    /// Managers have yet to say.
    #[default]
    Unknown,
    /// It takes none.
    Off,
    /// It does.
    On {
        /// The secrets in which it has certificates for their hosts.
        certificates: BTreeSet<SecretId>,
        /// What authorities want to hear there, by the last part of the path that they ask for.
        acme_challenges: BTreeMap<String, String>,
        /// What the labels of services say of requests, the oldest service first.
        services: Vec<RoutedService>,
        /// Whether each request has a line in the log.
        access_log: bool,
        /// Balancers that say by the PROXY protocol who their clients are.
        load_balancers: Vec<IpNet>,
        /// HTTP proxies that say in headers who their clients are.
        trusted_proxies: Vec<IpNet>,
    },
}

/// A service whose labels say something of HTTP requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutedService {
    /// Its id.
    pub id: ServiceId,
    /// Its name.
    pub name: String,
    /// Those labels.
    pub labels: BTreeMap<String, String>,
}

/// What an agent does with networks of its engine.
pub(crate) struct EngineNetworks {
    pub(crate) node: Arc<NodeNetworks>,
    /// Held by whoever changes them: an engine may take two of one name.
    change_lock: Mutex<()>,
    /// Some may be there that this agent made.
    may_have_networks: AtomicBool,
    /// What the engine calls those that it was asked for: some could not get their own name there.
    names: parking_lot::Mutex<BTreeMap<(NetworkId, Option<String>), String>>,
}

/// A place of a task's container, and the network, where it is the swarm's.
pub(crate) type TaskEndpoint = (NetworkEndpoint, Option<Arc<Network>>);

/// What has to be done so that the engine has a network.
#[derive(Debug, PartialEq, Eq)]
enum NetworkAction {
    Nothing,
    Create,
    /// This was left by a network of the swarm's that had the same name.
    Replace(String),
    /// Somebody else's has the name.
    NameConflict,
}

// === impl NodeNetworks ===

impl NodeNetworks {
    /// The networks that any container can join: they are on every engine, so that whoever starts one there finds them.
    pub(crate) fn attachable(&self) -> Vec<Arc<Network>> {
        let desired = self.desired.borrow();
        let known = desired.iter().filter(|_| self.unavailable.is_none()).flat_map(|desired| desired.networks.values());
        known.filter(|network| network.spec.attachable).cloned().collect()
    }

    /// The subnets that this machine reaches in other ways than through the swarm's networks, as far as that is known.
    pub async fn routes(&self) -> Vec<IpNet> {
        let Some(underlay) = &self.underlay else { return Vec::new() };
        underlay.routes().await.unwrap_or_else(|error| {
            tracing::debug!(%error, "managers do not learn which subnets this node reaches");
            Vec::new()
        })
    }

    /// What the data path is to make so: what the node was told, but for the nodes that are silent, and what its engine says of plain
    /// containers. Follows them until `tasks` stop.
    pub fn for_data_path(&self, tasks: &Tasks) -> watch::Receiver<Option<Arc<DesiredNetworks>>> {
        let (mut received, mut unresponsive) = (self.desired.subscribe(), self.unresponsive.subscribe());
        let (mut outward, mut hosts_dir) = (self.standalone.outward(), self.mapped_hosts_dir.subscribe());
        let (desired, for_data_path) =
            watch::channel(data_path_state(&mut received, &mut unresponsive, &mut outward, &mut hosts_dir));
        tasks.spawn("silent nodes avoided", async move {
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

    pub(crate) fn set_mapped_hosts_dir(&self, dir: Option<PathBuf>) {
        self.mapped_hosts_dir.send_if_modified(|known| std::mem::replace(known, dir) != *known);
    }

    /// A node in no swarm has none.
    pub fn leave(&self) {
        self.desired.send_replace(Some(Arc::new(DesiredNetworks::empty(Ipv4Addr::UNSPECIFIED.into(), 0))));
        self.synced.send_replace(true);
        self.unresponsive.send_replace(BTreeSet::new());
        self.routing.send_replace(Routing::Off);
        self.payloads.send_replace(None);
    }
}

fn data_path_state(
    received: &mut watch::Receiver<Option<Arc<DesiredNetworks>>>,
    unresponsive: &mut watch::Receiver<BTreeSet<NodeId>>,
    outward: &mut watch::Receiver<OutwardAddresses>,
    hosts_dir: &mut watch::Receiver<Option<PathBuf>>,
) -> Option<Arc<DesiredNetworks>> {
    let outward = outward.borrow_and_update().keys().cloned().collect();
    let hosts_dir = hosts_dir.borrow_and_update().clone();
    let received = received.borrow_and_update().clone();
    let mut desired = received?.avoiding(&unresponsive.borrow_and_update());
    if desired.has_egress != outward || desired.mapped_hosts_dir != hosts_dir {
        let desired = Arc::make_mut(&mut desired);
        (desired.has_egress, desired.mapped_hosts_dir) = (outward, hosts_dir);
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
            names: parking_lot::Mutex::default(),
        }
    }

    /// What the engine calls a network that it has.
    fn name(&self, network: &Network) -> String {
        self.names.lock().get(&engine_network_key(network)).cloned().unwrap_or_else(|| engine_network_name(network))
    }

    /// Whether the engine was asked for it since this agent was started.
    pub(crate) fn is_known(&self, network: &Network) -> bool {
        self.names.lock().contains_key(&engine_network_key(network))
    }

    /// Where a task's container is to be, in the order in which its service says it; published ports come last.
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
                        "the task was given no address on the network {id}: update its service"
                    ))
                });
                let (endpoint, network) = found?;
                (NetworkEndpoint { options: request.options.clone(), ..endpoint }, network)
            }
        });
    }
    endpoints.extend(task.attachments.iter().filter(|at| !requested.contains(&at.network)).filter_map(on_network));
    Ok(endpoints)
}

/// Narrows a network to the subnets that the engine needs for a task's addresses.
///
/// An engine cannot add a subnet to a network that is in use, and rejects addresses outside a network's subnets. So each subnet
/// that the swarm adds to the ingress network gets an engine network of its own. The driver treats them all as one network.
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

/// The name of that engine network: `ingress`, `ingress.2` and so on. No swarm network has a dot in its name.
fn engine_network_name(network: &Network) -> String {
    let number = network.spec.labels.get(SUBNET_LABEL).filter(|_| network.spec.ingress);
    number.map_or_else(|| network.spec.name.to_string(), |number| format!("{}.{number}", network.spec.name))
}

/// The engine's own part of a network.
fn engine_network_for(network: &Network, node: &NodeId) -> NewNetwork {
    let mut labels = network.spec.labels.clone();
    labels.extend([(NETWORK_LABEL.to_owned(), network.id.to_string()), (NODE_LABEL.to_owned(), node.to_string())]);
    NewNetwork {
        name: engine_network_name(network),
        driver: driver::DRIVER.to_owned(),
        options: driver::options(network),
        labels,
        subnets: network.subnets.iter().map(|subnet| (subnet.subnet, subnet.gateway)).collect(),
        internal: network.spec.internal,
    }
}

fn is_own(found: &NetworkState, config: &AgentConfig) -> bool {
    let is_of_node = || found.labels.get(NODE_LABEL).is_some_and(|of| of == config.node_id.as_str());
    found.labels.contains_key(NETWORK_LABEL) && (config.shares_engine() || is_of_node())
}

/// The engine's own part of a network, if it has one.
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

/// Makes sure that the engine has a network.
pub(crate) async fn ensure_network(context: &AgentContext, network: &Arc<Network>) -> Result<(), EngineError> {
    ensure_networks(context, std::slice::from_ref(network)).await
}

/// Makes sure that the engine has these networks. What fails does not keep the others from it.
pub(crate) async fn ensure_networks(context: &AgentContext, networks: &[Arc<Network>]) -> Result<(), EngineError> {
    let _guard = context.networks.change_lock.lock().await;
    let existing = context.engine.networks().await?;
    let mut outcome = Ok(());
    for network in networks {
        let created = create_if_missing(context, network, &existing).await;
        outcome = outcome.and(created);
    }
    outcome
}

async fn create_if_missing(
    context: &AgentContext,
    network: &Network,
    existing: &[NetworkState],
) -> Result<(), EngineError> {
    let (engine, config, name) = (&context.engine, &context.config, engine_network_name(network));
    let mut engine_network = engine_network_for(network, &config.node_id);
    match required_action(network, config, existing) {
        NetworkAction::Nothing => {
            let found = find_engine_network(network, config, existing)
                .map(|found| (engine_network_key(network), found.name.clone()));
            context.networks.names.lock().extend(found);
            return Ok(());
        }
        NetworkAction::Create => {}
        NetworkAction::Replace(id) => {
            let removed = match try_remove(&**engine, &id).await {
                // Those that are on it may take minutes to end. Only plain containers must find the new one by its name, and two networks for
                // published ports would lead to the same addresses.
                Err(EngineError::Busy(_)) if !network.spec.attachable && !network.spec.ingress => false,
                removed => removed?,
            };
            if !removed {
                engine_network.name = format!("{name}.{}", network.id.as_str().get(..SHORT_ID_LEN).unwrap_or_default());
                tracing::info!(
                    "the engine of this node still has the network {name} that was removed: there the new one is called {}",
                    engine_network.name
                );
            }
        }
        NetworkAction::NameConflict => {
            return Err(EngineError::Rejected(format!(
                "the engine of this node has a network {name} of its own: remove it there with `docker network rm {name}`, or \
                 give the swarm's another name"
            )));
        }
    }
    context.networks.may_have_networks.store(true, Ordering::Relaxed);
    context.networks.names.lock().insert(engine_network_key(network), engine_network.name.clone());
    let with_context = |reason| format!("the engine of this node cannot make the network {name}: {reason}");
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

/// Has the engine forget a network. `false` when it does not though no container is on it: engines up to 28 sometimes lose count of those
/// that end at once (moby#42119), and find it again when they are started.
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

/// Whether another node of this machine has made a network at the same time. It may take a moment to be there.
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

/// Removes the engine's parts of networks that no task of the node needs. One that a container is still on is there for the next
/// time.
pub(crate) async fn sweep(context: &AgentContext, needed: impl Fn() -> BTreeSet<NetworkId>) -> Result<(), EngineError> {
    // What other nodes of this machine need is not known here: all goes with their cluster.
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
                tracing::info!(network = found.name, "the engine's part of a network that no task needs was removed");
                context.networks.names.lock().retain(|_, name| *name != found.name);
            }
            Err(error) => {
                any_remaining = true;
                tracing::debug!(network = found.name, "a network cannot be removed yet: {error}");
            }
        }
    }
    context.networks.may_have_networks.store(any_remaining, Ordering::Relaxed);
    Ok(())
}

/// Removes all that an agent of this node made. Containers of others that are still there go on without them.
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
