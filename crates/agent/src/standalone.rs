//! Attaches standalone containers, which users start directly on this node's engine, to swarm networks.
//!
//! The managers allocate the addresses of these containers, as they do for tasks. The engine requests an address when
//! it starts such a container, without identifying the container. The agent therefore finds out afterward which
//! container has the address, and reports that container to the managers. The managers then inform the other nodes.
//! Every report lists all of the node's attachments. The agent therefore need not track changes. If a report is lost,
//! the next one replaces it.

use crate::{AgentContext, TASK_LABEL};
use async_trait::async_trait;
use engine::{EngineError, NetworkMember, NetworkState};
use ipnet::IpNet;
use model::{AddressRequest, NetworkId, PackedEndpoint, ReportedAttachment, StandaloneContainer};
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

/// How long to wait for a manager to allocate an address. The engine itself waits for 30 seconds.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The shorter timeout used when the node has an address that it can reuse without the managers.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for one RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the next attempt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Delay after a failure of the engine or a manager.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long an allocated address may stay unused. After that, the agent assumes that the container failed to start, and
/// releases the address.
const UNUSED_ADDRESS_TTL: Duration = Duration::from_secs(60);
/// How long an allocated address may stay unused before `spare_address` offers it to another container.
const SPARE_ADDRESS_TTL: Duration = Duration::from_secs(5);
/// Interval of reports to the managers when nothing has changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The error for a container that cannot start because no manager is reachable. The engine stores it with the
/// container, and `restart_failed_containers` searches for it.
const NO_MANAGER: &str = "cannot allocate an address on the swarm network, because no manager responded";
/// Parts of [`NO_MANAGER`] and [`driver::NO_DAEMON`] as commit 377fb0c and release 0.2.0 worded them. An engine may
/// still have these errors stored with its containers. Before rewording a released text, make sure that it is listed.
const RELEASED_WORDINGS: [&str; 2] =
    [" the addresses on its networks, and ", "cannot allocate an address on the swarm network, because "];

/// Obtains and tracks the addresses of the node's standalone containers. These containers can exist whether or not the
/// node is in a swarm.
#[derive(Default)]
pub struct StandaloneContainers {
    /// The current manager session, if any.
    session: watch::Sender<Option<ManagerSession>>,
    sources: OnceLock<StateSources>,
    /// Allocated addresses that no container is known to use yet.
    pending: Mutex<BTreeMap<(NetworkId, IpAddr), Instant>>,
    /// The addresses that `allocate` handed out, kept while they are recent or in use. A task's container also gets
    /// such an address if a user connects it to a network manually.
    allocated_here: Mutex<BTreeMap<(NetworkId, IpAddr), Instant>>,
    /// Whether the engine is unreachable. The engine may be unreachable because it is waiting for an address.
    /// Allocating the address needs a manager session, but the agent opens no session until the engine responds. To
    /// break this cycle, address requests wait only briefly for a session while this flag is set.
    engine_lost: OnceLock<watch::Receiver<bool>>,
    /// Notified when an address is allocated.
    allocated: tokio::sync::Notify,
    outward: watch::Sender<OutwardAddresses>,
}

/// The addresses of "outward" containers. A standalone container on an internal swarm network is outward if it is also
/// on a non-internal network, which gives it outside connectivity. Only the engine knows about that second network.
/// Each key is an internal network and the container's address on it. Each value is the engine's endpoint ID.
pub(crate) type OutwardAddresses = BTreeMap<(NetworkId, IpAddr), String>;

/// The desired network state from the managers, and the network driver's state.
type StateSources = (watch::Receiver<Option<Arc<DesiredNetworks>>>, watch::Receiver<Arc<DriverState>>);

/// A session with a manager.
#[derive(Clone)]
pub(crate) struct ManagerSession {
    pub(crate) client: DispatcherClient<Channel>,
    pub(crate) session_id: String,
}

/// Keeps a manager session registered until it is dropped.
pub(crate) struct SessionGuard<'a>(&'a watch::Sender<Option<ManagerSession>>);

/// A manager's reply to an address request.
enum AddressReply {
    Allocated(IpNet),
    Rejected(String),
    /// No manager gave a usable reply.
    Unavailable,
}

// === impl StandaloneContainers ===

impl std::fmt::Debug for StandaloneContainers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StandaloneContainers").field("pending", &self.pending).finish_non_exhaustive()
    }
}

impl StandaloneContainers {
    /// Sets the sources of the node's network state: the managers' desired state and the network driver's state.
    pub fn follow(
        &self,
        desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
        driver: watch::Receiver<Arc<DriverState>>,
    ) {
        // Ignore a second call: each process has one driver.
        let _ = self.sources.set((desired, driver));
    }

    /// Sets the channel that reports whether the engine is unreachable.
    pub(crate) fn follow_engine(&self, lost: watch::Receiver<bool>) {
        // Ignore a second call: each process has one engine.
        let _ = self.engine_lost.set(lost);
    }

    pub(crate) fn outward(&self) -> watch::Receiver<OutwardAddresses> {
        self.outward.subscribe()
    }

    pub(crate) fn current_session(&self) -> Option<ManagerSession> {
        self.session.borrow().clone()
    }

    pub(crate) fn register_session(&self, session: ManagerSession) -> SessionGuard<'_> {
        self.session.send_replace(Some(session));
        SessionGuard(&self.session)
    }

    fn desired(&self) -> Option<Arc<DesiredNetworks>> {
        self.sources.get()?.0.borrow().clone()
    }

    /// Returns true if the node has a network driver, and that does not know the engine network with this ID.
    pub(crate) fn driver_lacks(&self, network: &str) -> bool {
        self.sources.get().is_some_and(|(_, driver)| !driver.borrow().networks.contains_key(network))
    }

    fn driver(&self) -> Arc<DriverState> {
        self.sources.get().map(|(_, driver)| Arc::clone(&driver.borrow())).unwrap_or_default()
    }

    /// Returns the recently allocated addresses that no container uses yet.
    fn pending_addresses(&self, driver: &DriverState) -> BTreeSet<(NetworkId, IpAddr)> {
        let in_use = addresses_in_use(driver);
        let mut pending = self.pending.lock();
        pending.retain(|at, since| since.elapsed() < UNUSED_ADDRESS_TTL && !in_use.contains(at));
        pending.keys().cloned().collect()
    }

    /// Returns an address that one of this node's standalone containers used earlier and that is now free. The managers
    /// still reserve it for this node, because they do not know yet that the container is gone.
    fn spare_address(&self, network: &NetworkId, is_ipv6: bool) -> Option<IpNet> {
        let desired = self.desired()?;
        let in_use = addresses_in_use(&self.driver());
        let mut pending = self.pending.lock();
        // The engine uses an allocated address immediately or never. An address that is still unused after
        // `SPARE_ADDRESS_TTL` is therefore free.
        pending.retain(|at, since| since.elapsed() < SPARE_ADDRESS_TTL && !in_use.contains(at));
        let own = desired.endpoints_on(network).filter(|e| is_local_standalone(e, &desired));
        let is_free = |a: &&IpAddr| {
            let at = (network.clone(), **a);
            a.is_ipv6() == is_ipv6 && !in_use.contains(&at) && !pending.contains_key(&at)
        };
        let address = *own.flat_map(|e| e.addresses()).find(is_free)?;
        let subnets = &desired.networks.get(network)?.subnets;
        let subnet = subnets.iter().find(|s| s.subnet.contains(&address))?;
        IpNet::new(address, subnet.subnet.prefix_len()).ok()
    }

    /// Returns the address with its prefix, if it belongs to one of this node's tasks.
    fn task_address(&self, network: &NetworkId, address: IpAddr) -> Option<IpNet> {
        let desired = self.desired().filter(|desired| desired.is_local_task_address(network, address))?;
        with_prefix(&desired, network, address)
    }

    /// Returns the addresses that were allocated here and are either in use or recent.
    fn allocated_here(&self, driver: &DriverState) -> BTreeSet<(NetworkId, IpAddr)> {
        let in_use = addresses_in_use(driver);
        let mut allocated_here = self.allocated_here.lock();
        allocated_here.retain(|at, since| since.elapsed() < UNUSED_ADDRESS_TTL || in_use.contains(at));
        allocated_here.keys().cloned().collect()
    }

    async fn request_address(&self, address_request: &AddressRequest, deadline: Instant) -> AddressReply {
        let mut session = self.session.subscribe();
        while Instant::now() < deadline {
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
                Ok(Err(status)) => {
                    let reason = rpc::describe(&status);
                    tracing::debug!("failed to get a container's IP from a manager, retrying: {reason}");
                }
                Err(_) => tracing::debug!("failed to get a container's IP from a manager, retrying: timed out"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        AddressReply::Unavailable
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
            // The container requests a static address. If no manager responds, assume that the container had this
            // address before, and grant it again.
            Some(address) => {
                self.desired().and_then(|desired| with_prefix(&desired, &address_request.network, address))
            }
            None => self.spare_address(&address_request.network, address_request.is_ipv6),
        };
        let wait_limit = if fallback().is_some() { FALLBACK_TIMEOUT } else { ALLOCATION_TIMEOUT };
        let allocated = match self.request_address(&address_request, Instant::now() + wait_limit).await {
            AddressReply::Allocated(address) => address,
            AddressReply::Rejected(reason) => return Err(format!("Could not attach to network: {reason}")),
            AddressReply::Unavailable => fallback()
                .ok_or_else(|| format!("{NO_MANAGER}: start or connect the container when a manager is reachable"))?,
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
    desired.networks.get(network)?.subnets.iter().find_map(|subnet| subnet.static_address(address))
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

/// Starts the containers that the engine failed to restart because it could not get an address. This happens after a
/// boot, when the engine is up before the managers are reachable. Never returns.
pub(crate) async fn restart_failed_containers(context: Arc<AgentContext>) {
    let mut session = context.networks.node.standalone.session.subscribe();
    // The context owns the sender, so this cannot fail.
    while session.wait_for(Option::is_some).await.is_ok() {
        if let Err(error) = start_failed_containers(&context).await {
            tracing::warn!("failed to restart standalone containers on swarm networks, will retry: {error}");
            tokio::time::sleep(REPORT_INTERVAL).await;
            continue;
        }
        let _gone = session.wait_for(Option::is_none).await;
    }
}

async fn start_failed_containers(context: &AgentContext) -> Result<(), EngineError> {
    let reasons = [[driver::NO_DAEMON, NO_MANAGER], RELEASED_WORDINGS].concat();
    let mut outcome = Ok(());
    for network in context.networks.node.attachable() {
        let name = network.spec.name.as_str();
        for container in context.engine.network_failed_starts(name, &reasons).await? {
            let started = context.engine.start(&container).await;
            if started.is_ok() {
                tracing::info!(
                    container,
                    network = name,
                    "started a standalone container that was waiting for an address"
                );
            }
            outcome = outcome.and(started);
        }
    }
    outcome
}

// === Reports to the managers ===

/// Reports the standalone containers on swarm networks to the managers. Never returns.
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
                tracing::debug!("failed to report standalone containers to the managers: {reason}");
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
    /// The container of each endpoint, by the engine's endpoint ID.
    members: BTreeMap<String, NetworkMember>,
    /// The time and content of the last report.
    last_report: Option<(Instant, Vec<ReportedAttachment>)>,
}

// === impl Reporter ===

impl Reporter {
    /// Sends a report if one is needed. Returns `false` if an address's container is not known yet, so that the caller
    /// retries soon.
    async fn report_once(&mut self) -> Result<bool, String> {
        let context = Arc::clone(&self.context);
        let standalone = &context.networks.node.standalone;
        let Some(desired) = standalone.desired() else { return Ok(true) };
        let is_due = self.last_report.as_ref().is_none_or(|(at, _)| at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            // Refresh periodically, because containers can be renamed.
            self.members.clear();
        }
        let driver = standalone.driver();
        // Drop the addresses of removed endpoints first. The engine queries below may be slow, and another container
        // could reuse such an address in the meantime.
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
        // Encoding plain data cannot fail.
        let encoded =
            attachments.iter().map(|attachment| model::persisted::encode(attachment).unwrap_or_default()).collect();
        let request = proto::ReportPlacesRequest { session_id, places: encoded };
        match timeout(RPC_TIMEOUT, client.report_places(request)).await {
            Ok(Ok(_)) => self.last_report = Some((Instant::now(), attachments)),
            Ok(Err(status)) => return Err(rpc::describe(&status)),
            Err(_) => return Err(format!("no response within {RPC_TIMEOUT:?}")),
        }
        Ok(is_complete)
    }

    /// Looks up the containers of unknown endpoints in the engine.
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

    /// Updates the [`OutwardAddresses`]. Queries the engine only if a container is on an internal network.
    async fn refresh_outward(&self, desired: &DesiredNetworks, driver: &DriverState) -> Result<(), String> {
        let found = match on_internal(desired, driver).next() {
            None => OutwardAddresses::new(),
            Some(_) => {
                let networks = self.context.engine.networks().await.map_err(|error| error.to_string())?;
                outward(desired, driver, &self.members, &networks)
            }
        };
        seams::send_if_changed(&self.context.networks.node.standalone.outward, found);
        Ok(())
    }
}

/// Returns whether the record describes a standalone container of this node.
fn is_local_standalone(endpoint: &PackedEndpoint, desired: &DesiredNetworks) -> bool {
    endpoint.is_standalone && endpoint.data_path() == desired.data_path
}

/// Returns the endpoints on the networks that standalone containers can join, except those with a task's address.
fn engine_endpoints<'a>(
    desired: &'a DesiredNetworks,
    driver: &'a DriverState,
) -> impl Iterator<Item = (&'a String, &'a driver::Endpoint, &'a NetworkId)> {
    let tasks = desired.endpoints.values().filter(|e| !e.is_standalone && e.data_path() == desired.data_path);
    let task_addresses: BTreeSet<(&NetworkId, IpAddr)> =
        tasks.flat_map(|e| e.addresses().iter().map(move |a| (&e.network, *a))).collect();
    driver.endpoints.iter().filter_map(move |(id, engine_endpoint)| {
        let network = &driver.networks.get(&engine_endpoint.network)?.id;
        let is_attachable =
            desired.networks.get(network).is_some_and(|network| network.spec.may_have_standalone_containers());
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

/// Returns the attachments to report, and whether the container of every endpoint has been identified.
///
/// Returns `None` if the managers already know an endpoint's container, but the agent has not identified it yet. A
/// report sent now would erase that container's name from the managers' record.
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
        let is_known = |e: &&PackedEndpoint| {
            is_local_standalone(e, desired) && e.is_ready && e.addresses().iter().any(|a| addresses.contains(a))
        };
        // A task's container is reported only if a user connected it to this network manually. In that case, either
        // `allocate` handed out the address, or the managers list it as standalone. Otherwise, skip the container: its
        // task may be starting, and the managers may not have announced the task's address yet.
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
