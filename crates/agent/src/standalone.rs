//! Containers that are no tasks, on the swarm's networks: those that somebody starts on this node's engine by hand.
//!
//! Their addresses are the managers' to give, as those of tasks are. The engine asks for one when it starts such a container, and
//! does not say which: whose it has become is looked up at the engine afterwards, and told to the managers, who tell other nodes.
//! What is told is always everything, so that nothing has to be remembered here, and what was lost on the way is made good.

use crate::handle::WorkerHandle;
use crate::{AgentContext, TASK_LABEL, attach};
use async_trait::async_trait;
use engine::{EngineError, NetworkMember, NetworkState};
use ipnet::IpNet;
use model::{AddressRequest, EndpointRecord, Network, NetworkId, ReportedAttachment, StandaloneContainer};
use network::DesiredNetworks;
use network::driver::{self, AddressAllocator, DriverState};
use parking_lot::Mutex;
use rpc::proto::dispatcher as proto;
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;

/// The engine waits for half a minute.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The same where the node has an address that it can do with while managers are away.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(3);
/// For one answer.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Before the next try.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same after the engine or a manager has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// An address that was given and that no container has by then is nobody's: its start has failed.
const UNUSED_ADDRESS_TTL: Duration = Duration::from_secs(60);
/// The same where nobody can give another one.
const SPARE_ADDRESS_TTL: Duration = Duration::from_secs(5);
/// How often managers are told though nothing is new.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Why a container cannot start while managers are away.
const NO_MANAGER: &str = "the swarm's managers give the addresses on its networks, and none of them answers";

/// The node's containers that are no tasks. They are the engine's, whether the node is in a swarm or not.
#[derive(Default)]
pub struct StandaloneContainers {
    /// The way to the managers, while there is one.
    session: watch::Sender<Option<ManagerSession>>,
    sources: OnceLock<StateSources>,
    /// Addresses that were given, and that no container is known to have yet.
    pending: Mutex<BTreeMap<(NetworkId, IpAddr), Instant>>,
    /// All of those that containers have, or may have soon: a task's container has an address of this kind where somebody has put it on a
    /// network by hand.
    allocated_here: Mutex<BTreeMap<(NetworkId, IpAddr), Instant>>,
    /// Managers cannot be reached because the engine does not answer, which may wait for them itself.
    engine_lost: OnceLock<watch::Receiver<bool>>,
    /// Something was given.
    allocated: tokio::sync::Notify,
    outward: watch::Sender<OutwardAddresses>,
}

/// Where containers are on internal networks, and on others of the engine's own that lead out: only the engine knows of these. With the
/// engine's id of each end.
pub(crate) type OutwardAddresses = BTreeMap<(NetworkId, IpAddr), String>;

/// What managers have told, and what the engine has.
type StateSources = (watch::Receiver<Option<Arc<DesiredNetworks>>>, watch::Receiver<Arc<DriverState>>);

/// A session with a manager.
#[derive(Clone)]
pub(crate) struct ManagerSession {
    pub(crate) client: DispatcherClient<Channel>,
    pub(crate) session_id: String,
}

/// Managers can be reached for as long as it is there.
pub(crate) struct SessionGuard<'a>(&'a watch::Sender<Option<ManagerSession>>);

/// What a manager has to say to a wish.
enum AddressReply {
    Allocated(IpNet),
    Rejected(String),
    /// Nothing, or nothing that is of use.
    Unavailable,
}

// === impl StandaloneContainers ===

impl std::fmt::Debug for StandaloneContainers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlainContainers").field("given", &self.pending).finish_non_exhaustive()
    }
}

impl StandaloneContainers {
    /// Says where the node's networks are known: what managers have told of them, and what the engine's driver remembers.
    pub fn follow(
        &self,
        desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
        driver: watch::Receiver<Arc<DriverState>>,
    ) {
        // There is one driver for each process.
        let _ = self.sources.set((desired, driver));
    }

    /// Says where it is known whether the engine answers.
    pub(crate) fn follow_engine(&self, lost: watch::Receiver<bool>) {
        // There is one for each process.
        let _ = self.engine_lost.set(lost);
    }

    pub(crate) fn outward(&self) -> watch::Receiver<OutwardAddresses> {
        self.outward.subscribe()
    }

    pub(crate) fn register_session(&self, session: ManagerSession) -> SessionGuard<'_> {
        self.session.send_replace(Some(session));
        SessionGuard(&self.session)
    }

    fn desired(&self) -> Option<Arc<DesiredNetworks>> {
        self.sources.get()?.0.borrow().clone()
    }

    fn driver(&self) -> Arc<DriverState> {
        self.sources.get().map(|(_, driver)| Arc::clone(&driver.borrow())).unwrap_or_default()
    }

    /// The addresses that were given a moment ago and that no container has yet.
    fn pending_addresses(&self, driver: &DriverState) -> BTreeSet<(NetworkId, IpAddr)> {
        let in_use = addresses_in_use(driver);
        let mut pending = self.pending.lock();
        pending.retain(|at, since| since.elapsed() < UNUSED_ADDRESS_TTL && !in_use.contains(at));
        pending.keys().cloned().collect()
    }

    /// An address that this node's containers had and none has now: managers have not heard of that yet, and keep it for the node.
    fn spare_address(&self, network: &NetworkId, is_ipv6: bool) -> Option<IpNet> {
        let desired = self.desired()?;
        let in_use = addresses_in_use(&self.driver());
        let mut pending = self.pending.lock();
        // The engine uses an address at once, or never.
        pending.retain(|at, since| since.elapsed() < SPARE_ADDRESS_TTL && !in_use.contains(at));
        let own = desired.endpoints_on(network).filter(|e| is_local_standalone(e, &desired));
        let is_free = |a: &&IpAddr| {
            let at = (network.clone(), **a);
            a.is_ipv6() == is_ipv6 && !in_use.contains(&at) && !pending.contains_key(&at)
        };
        let address = *own.flat_map(|e| &e.addresses).find(is_free)?;
        let subnets = &desired.networks.get(network)?.subnets;
        let subnet = subnets.iter().find(|s| s.subnet.contains(&address))?;
        IpNet::new(address, subnet.subnet.prefix_len()).ok()
    }

    /// An address that a task of this node has.
    fn task_address(&self, network: &NetworkId, address: IpAddr) -> Option<IpNet> {
        let desired = self.desired().filter(|desired| desired.is_local_task_address(network, address))?;
        with_prefix(&desired, network, address)
    }

    /// The addresses that were given for containers which are there, or were a moment ago.
    fn allocated_here(&self, driver: &DriverState) -> BTreeSet<(NetworkId, IpAddr)> {
        let in_use = addresses_in_use(driver);
        let mut allocated_here = self.allocated_here.lock();
        allocated_here.retain(|at, since| since.elapsed() < UNUSED_ADDRESS_TTL || in_use.contains(at));
        allocated_here.keys().cloned().collect()
    }

    async fn request_address(&self, address_request: &AddressRequest, deadline: Instant) -> AddressReply {
        let mut session = self.session.subscribe();
        loop {
            let is_lost = self.engine_lost.get().is_some_and(|lost| *lost.borrow());
            let wait_limit = if is_lost { deadline.min(Instant::now() + POLL_INTERVAL) } else { deadline };
            let connected = timeout_at(wait_limit, session.wait_for(Option::is_some)).await;
            let Some(ManagerSession { mut client, session_id }) = connected.ok().and_then(|r| r.ok()?.clone()) else {
                return AddressReply::Unavailable;
            };
            let request = proto::GiveAddressRequest {
                session_id,
                network_id: address_request.network.to_string(),
                address: address_request.address.map(|a| a.to_string()).unwrap_or_default(),
                ipv6: address_request.is_ipv6,
            };
            match timeout_at(deadline.min(Instant::now() + RPC_TIMEOUT), client.give_address(request)).await {
                Ok(Ok(response)) => {
                    let response = response.into_inner();
                    return response
                        .address
                        .parse()
                        .map_or(AddressReply::Rejected(response.refusal), AddressReply::Allocated);
                }
                Ok(Err(status)) => tracing::debug!("no manager has given an address yet: {status}"),
                Err(_) => tracing::debug!("no manager has given an address in time"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[async_trait]
impl AddressAllocator for StandaloneContainers {
    async fn allocate(&self, address_request: AddressRequest) -> Result<IpNet, String> {
        if let Some(address) =
            address_request.address.and_then(|address| self.task_address(&address_request.network, address))
        {
            return Ok(address);
        }
        let fallback = || match address_request.address {
            // The engine says an address that a container has for good. It was the container's before, too.
            Some(address) => {
                self.desired().and_then(|desired| with_prefix(&desired, &address_request.network, address))
            }
            None => self.spare_address(&address_request.network, address_request.is_ipv6),
        };
        let wait_limit = if fallback().is_some() { FALLBACK_TIMEOUT } else { ALLOCATION_TIMEOUT };
        let allocated = match self.request_address(&address_request, Instant::now() + wait_limit).await {
            AddressReply::Allocated(address) => address,
            AddressReply::Rejected(reason) => return Err(format!("Could not attach to network: {reason}")),
            AddressReply::Unavailable => {
                fallback().ok_or_else(|| format!("{NO_MANAGER}: start the container again when one does"))?
            }
        };
        self.allocated_here.lock().insert((address_request.network.clone(), allocated.addr()), Instant::now());
        self.pending.lock().insert((address_request.network, allocated.addr()), Instant::now());
        self.allocated.notify_one();
        Ok(allocated)
    }
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

fn with_prefix(desired: &DesiredNetworks, network: &NetworkId, address: IpAddr) -> Option<IpNet> {
    let subnet = desired.networks.get(network)?.subnets.iter().find(|s| s.subnet.contains(&address))?;
    IpNet::new(address, subnet.subnet.prefix_len()).ok()
}

fn addresses_in_use(driver: &DriverState) -> BTreeSet<(NetworkId, IpAddr)> {
    let engine_endpoints = driver
        .endpoints
        .values()
        .filter_map(|engine_endpoint| Some((driver.networks.get(&engine_endpoint.network)?, engine_endpoint)));
    engine_endpoints
        .flat_map(|(network, engine_endpoint)| engine_endpoint.addresses.iter().map(|a| (network.id.clone(), a.addr())))
        .collect()
}

// === The networks that any container can join ===

/// Keeps them on the engine, so that whoever starts a container there finds them. Never ends.
pub(crate) async fn maintain_attachable_networks(context: Arc<AgentContext>, worker: WorkerHandle) {
    let mut desired = context.networks.node.desired.subscribe();
    let (mut created, mut is_first) = (None, true);
    loop {
        desired.mark_unchanged();
        let attachable = context.networks.node.attachable();
        let ids: BTreeSet<NetworkId> = attachable.iter().map(|network| network.id.clone()).collect();
        let mut delay = context.config.resync_period;
        if created.as_ref() != Some(&ids) {
            // Those that this node was told of before it was started may be out of date, and nothing is removed for them.
            let is_synced = !std::mem::take(&mut is_first);
            let result = sync_networks(&context, &worker, &attachable, is_synced).await;
            if let Err(error) = &result {
                tracing::warn!("the engine does not have all networks that containers can join: {error}");
                delay = RETRY_DELAY;
            }
            created = result.is_ok().then_some(ids);
        }
        tokio::select! {
            biased;
            // Its sender is the context's.
            _ = desired.changed() => {}
            // Somebody may have removed one at the engine.
            () = tokio::time::sleep(delay) => created = None,
        }
    }
}

async fn sync_networks(
    context: &AgentContext,
    worker: &WorkerHandle,
    attachable: &[Arc<Network>],
    is_synced: bool,
) -> Result<(), EngineError> {
    if !attachable.is_empty() {
        attach::ensure_networks(context, attachable).await?;
    }
    if is_synced { attach::sweep(context, || worker.networks()).await } else { Ok(()) }
}

/// Starts the containers that the engine was to start by itself, and could not without an address: after a machine is switched on, it is
/// there before managers are. Never ends.
pub(crate) async fn restart_failed_containers(context: Arc<AgentContext>) {
    let mut session = context.networks.node.standalone.session.subscribe();
    // Its sender is the context's.
    while session.wait_for(Option::is_some).await.is_ok() {
        if let Err(error) = start_failed_containers(&context).await {
            tracing::warn!("containers on networks of the swarm may be down that should run: {error}");
            tokio::time::sleep(REPORT_INTERVAL).await;
            continue;
        }
        let _gone = session.wait_for(Option::is_none).await;
    }
}

async fn start_failed_containers(context: &AgentContext) -> Result<(), EngineError> {
    let mut outcome = Ok(());
    for network in context.networks.node.attachable() {
        let name = network.spec.name.as_str();
        for container in context.engine.network_failed_starts(name, &[driver::NO_DAEMON, NO_MANAGER]).await? {
            let started = context.engine.start(&container).await;
            if started.is_ok() {
                tracing::info!(container, network = name, "started, as there is an address for it now");
            }
            outcome = outcome.and(started);
        }
    }
    outcome
}

// === What managers are told ===

/// Tells managers which containers are on the swarm's networks. Never ends.
pub(crate) async fn report(context: Arc<AgentContext>) {
    let standalone = Arc::clone(&context.networks.node.standalone);
    let Some((mut desired, mut driver)) = standalone.sources.get().cloned() else { return };
    let mut session = standalone.session.subscribe();
    let mut reporter = Reporter { context, members: BTreeMap::new(), last_report: None };
    loop {
        desired.mark_unchanged();
        driver.mark_unchanged();
        session.mark_unchanged();
        let delay = match reporter.report_once().await {
            Ok(true) => REPORT_INTERVAL,
            Ok(false) => POLL_INTERVAL,
            Err(reason) => {
                tracing::debug!("managers do not know yet which containers are on networks: {reason}");
                RETRY_DELAY
            }
        };
        tokio::select! {
            biased;
            changed = desired.changed() => if changed.is_err() { return },
            changed = driver.changed() => if changed.is_err() { return },
            _ = session.changed() => {}
            () = standalone.allocated.notified() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}

struct Reporter {
    context: Arc<AgentContext>,
    /// Whose the ends on networks are, by the engine's id of each.
    members: BTreeMap<String, NetworkMember>,
    /// What was told last, and when.
    last_report: Option<(Instant, Vec<ReportedAttachment>)>,
}

// === impl Reporter ===

impl Reporter {
    /// Tells a manager what is new. False when whose an address is will be known in a moment.
    async fn report_once(&mut self) -> Result<bool, String> {
        let context = Arc::clone(&self.context);
        let standalone = &context.networks.node.standalone;
        let Some(desired) = standalone.desired() else { return Ok(true) };
        let is_due = self.last_report.as_ref().is_none_or(|(at, _)| at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            // Containers get other names now and then.
            self.members.clear();
        }
        let driver = standalone.driver();
        // The address of a container that is gone may soon be another's, and the engine take its time.
        standalone.outward.send_if_modified(|known| {
            let before = known.len();
            known.retain(|_, engine_endpoint| driver.endpoints.contains_key(engine_endpoint));
            known.len() != before
        });
        self.refresh_members(&desired, &driver).await?;
        self.refresh_outward(&desired, &driver).await?;
        let Some(session) = standalone.session.borrow().clone() else { return Ok(true) };
        let (pending, allocated_here) = (standalone.pending_addresses(&driver), standalone.allocated_here(&driver));
        let Some((attachments, is_complete)) =
            build_report(&desired, &driver, &self.members, &pending, &allocated_here)
        else {
            return Ok(false);
        };
        let is_empty = attachments.is_empty() && !desired.endpoints.values().any(|e| is_local_standalone(e, &desired));
        let has_changed = self.last_report.as_ref().is_none_or(|(_, before)| *before != attachments);
        if !has_changed && !is_due || is_empty && self.last_report.is_none() {
            return Ok(is_complete);
        }
        let ManagerSession { mut client, session_id } = session;
        // Plain data always encodes.
        let encoded =
            attachments.iter().map(|attachment| rmp_serde::to_vec_named(attachment).unwrap_or_default()).collect();
        let request = proto::ReportPlacesRequest { session_id, places: encoded };
        match timeout(RPC_TIMEOUT, client.report_places(request)).await {
            Ok(Ok(_)) => self.last_report = Some((Instant::now(), attachments)),
            Ok(Err(status)) => return Err(status.to_string()),
            Err(_) => return Err(format!("no answer within {RPC_TIMEOUT:?}")),
        }
        Ok(is_complete)
    }

    /// Asks the engine who has the ends that are not known yet.
    async fn refresh_members(&mut self, desired: &DesiredNetworks, driver: &DriverState) -> Result<(), String> {
        let unknown = engine_endpoints(desired, driver).filter(|(id, ..)| !self.members.contains_key(*id));
        let networks: BTreeSet<&String> = unknown.map(|(_, engine_endpoint, _)| &engine_endpoint.network).collect();
        for network in networks {
            let found = self.context.engine.network_members(network).await.map_err(|error| error.to_string())?;
            self.members.extend(found.into_iter().map(|member| (member.endpoint.clone(), member)));
        }
        self.members.retain(|id, _| driver.endpoints.contains_key(id));
        Ok(())
    }

    /// Asks the engine which of its networks lead out, where that makes a difference.
    async fn refresh_outward(&self, desired: &DesiredNetworks, driver: &DriverState) -> Result<(), String> {
        let found = match on_internal(desired, driver).next() {
            None => OutwardAddresses::new(),
            Some(_) => {
                let networks = self.context.engine.networks().await.map_err(|error| error.to_string())?;
                outward(desired, driver, &self.members, &networks)
            }
        };
        let known = &self.context.networks.node.standalone.outward;
        known.send_if_modified(|known| {
            *known != found && {
                *known = found;
                true
            }
        });
        Ok(())
    }
}

/// A container of this node that is no task, as managers tell of it.
fn is_local_standalone(endpoint: &EndpointRecord, desired: &DesiredNetworks) -> bool {
    endpoint.is_standalone && endpoint.data_path == desired.data_path
}

/// The ends of containers on networks that any can join, without those whose addresses are tasks'.
fn engine_endpoints<'a>(
    desired: &'a DesiredNetworks,
    driver: &'a DriverState,
) -> impl Iterator<Item = (&'a String, &'a driver::Endpoint, &'a NetworkId)> {
    let tasks = desired.endpoints.values().filter(|e| !e.is_standalone && e.data_path == desired.data_path);
    let task_addresses: BTreeSet<(&NetworkId, IpAddr)> =
        tasks.flat_map(|e| e.addresses.iter().map(|a| (&e.network, *a))).collect();
    driver.endpoints.iter().filter_map(move |(id, engine_endpoint)| {
        let network = &driver.networks.get(&engine_endpoint.network)?.id;
        let is_attachable = desired.networks.get(network).is_some_and(|network| network.spec.attachable);
        let is_task = engine_endpoint.addresses.iter().any(|a| task_addresses.contains(&(network, a.addr())));
        (is_attachable && !is_task).then_some((id, engine_endpoint, network))
    })
}

fn on_internal<'a>(
    desired: &'a DesiredNetworks,
    driver: &'a DriverState,
) -> impl Iterator<Item = (&'a String, &'a driver::Endpoint, &'a NetworkId)> {
    engine_endpoints(desired, driver)
        .filter(|(.., network)| desired.networks.get(*network).is_some_and(|n| n.spec.internal))
}

fn outward(
    desired: &DesiredNetworks,
    driver: &DriverState,
    members: &BTreeMap<String, NetworkMember>,
    networks: &[NetworkState],
) -> OutwardAddresses {
    let is_external = |on: &String| networks.iter().any(|n| !n.internal && (n.id == *on || n.name == *on));
    let is_outward = |id: &String| members.get(id).is_some_and(|member| member.networks.iter().any(is_external));
    let found = on_internal(desired, driver).filter(|(id, ..)| is_outward(id));
    found
        .flat_map(|(id, engine_endpoint, on)| {
            engine_endpoint.addresses.iter().map(|a| ((on.clone(), a.addr()), id.clone()))
        })
        .collect()
}

/// All that this node has to say, and whether that is everything: whose an address is that was given a moment ago is not known yet.
/// `None` when it is not known of a container that managers know.
fn build_report(
    desired: &DesiredNetworks,
    driver: &DriverState,
    members: &BTreeMap<String, NetworkMember>,
    pending: &BTreeSet<(NetworkId, IpAddr)>,
    allocated_here: &BTreeSet<(NetworkId, IpAddr)>,
) -> Option<(Vec<ReportedAttachment>, bool)> {
    let (mut attachments, mut is_complete) = (Vec::new(), true);
    for (id, engine_endpoint, network) in engine_endpoints(desired, driver) {
        let addresses: Vec<IpAddr> = engine_endpoint.addresses.iter().map(IpNet::addr).collect();
        let member = members.get(id);
        let is_known = |e: &&Arc<EndpointRecord>| {
            is_local_standalone(e, desired) && e.is_ready && e.addresses.iter().any(|a| addresses.contains(a))
        };
        // Managers may not have told yet of a task that is being started.
        let is_allocated_here = || addresses.iter().any(|a| allocated_here.contains(&(network.clone(), *a)));
        let is_known_to_managers = || desired.endpoints_on(network).any(|e| is_known(&e));
        match member {
            Some(member)
                if member.labels.contains_key(TASK_LABEL) && !is_allocated_here() && !is_known_to_managers() =>
            {
                continue;
            }
            None if is_known_to_managers() => return None,
            _ => is_complete &= member.is_some(),
        }
        attachments.push(ReportedAttachment {
            network: network.clone(),
            addresses,
            aliases: member.map(|member| member.aliases.clone()).unwrap_or_default(),
            container: member.map(|m| StandaloneContainer { id: m.container.clone(), name: m.name.clone() }),
        });
    }
    attachments.extend(pending.iter().map(|(network, address)| ReportedAttachment {
        network: network.clone(),
        addresses: vec![*address],
        aliases: Vec::new(),
        container: None,
    }));
    Some((attachments, is_complete))
}

#[cfg(test)]
mod tests;
