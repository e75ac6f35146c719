//! A node's data path: keeps the kernel as it should be, answers to names, and answers the engine.

mod container_dns;
mod dns_servers;
mod hosts_files;
mod standby;
mod uplink;
mod vip_cache;

use crate::balance::{AntiSpoofRules, mesh_rules, tunnel_filter};
use crate::dns::{DnsState, Resolvers};
use crate::driver::{
    self, AddressAllocator, DriverError, DriverRequest, DriverResponse, DriverState, Join, Pool, handle_request,
};
use crate::fabric::{Fabric, FabricError, Uplink};
use crate::ingress::{Ingress, IngressChange, IngressContainer, plan_changes};
use crate::overlay::{OverlayChange, OverlayStep, Overlays, apply_step, plan_steps};
use crate::topology::{desired_ingress, desired_overlays};
use crate::{DesiredNetworks, VethName};
use container_dns::ContainerDns;
use dns_servers::NetworkDnsServers;
use futures::future::join_all;
use hosts_files::HostsFiles;
use ipnet::IpNet;
use model::{AddressRequest, NetworkId, Vni};
use seams::{Disk, Env, Tasks};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::Instant;
use vip_cache::VipRuleCache;

/// How often the kernel is looked at, whether something changed or not: others change things there, too.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a step that failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often is looked which address the machine has, where it is not the one that other nodes know.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// For the steps on one network.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// Containers whose rules are changed at once: each takes a process for a moment.
const MAX_CONCURRENT_RULE_UPDATES: usize = 8;
/// For a container's end to be plugged in after it was made, or to be removed after it was unplugged.
const DETACHED_ENDPOINT_TIMEOUT: Duration = Duration::from_secs(50);
/// Between two looks for the sandbox of a container that is being started.
const SANDBOX_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// This node's networks.
pub struct DataPath {
    fabric: Arc<dyn Fabric>,
    disk: Arc<dyn Disk>,
    /// Where the driver's memory is.
    path: PathBuf,
    /// `None` until somebody has said something: all stays as it is.
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    /// What the driver remembers, for others to follow.
    state: watch::Sender<Arc<DriverState>>,
    /// Whoever has the lock may change the kernel's networks.
    networks: Mutex<KernelState>,
    /// Whoever has it may change the driver's memory. Who needs both takes it second, and keeps nobody from it who only remembers: the
    /// engine starts no other container on a network meanwhile.
    state_lock: Mutex<()>,
    dns: Arc<DnsState>,
    /// Whoever has it tells the kernel of published ports, so that the newest rules stay.
    publish_lock: Mutex<()>,
    /// The machine's own address on the way to other nodes, where that is not the one that they know.
    local: parking_lot::Mutex<Option<IpAddr>>,
    vip_cache: VipRuleCache,
    container_dns: ContainerDns,
    hosts_files: HostsFiles,
    /// Who gives addresses that the engine does not say.
    allocator: OnceLock<Arc<dyn AddressAllocator>>,
    tasks: Tasks,
    /// Containers' ends that are not plugged in, and since when that is known.
    detached_since: parking_lot::Mutex<BTreeMap<String, Instant>>,
    /// Those whose turn it is not yet: the engine waits for as long as it takes.
    joining: parking_lot::Mutex<BTreeSet<String>>,
    /// Something failed while the engine waited.
    retry: Notify,
    last_error: watch::Sender<Option<FabricError>>,
}

struct KernelState {
    /// What the kernel had when it was last looked at, and what was done since; `None` when that is not certain.
    observed: Option<ObservedState>,
    servers: NetworkDnsServers,
    /// What names follow from once containers reach the virtual addresses in it.
    pending_dns: Option<Arc<DesiredNetworks>>,
}

/// A container's end that is to be plugged in, for as long as somebody waits for that.
struct JoinGuard<'a>(&'a DataPath, &'a str);

impl Drop for JoinGuard<'_> {
    fn drop(&mut self) {
        self.0.joining.lock().remove(self.1);
    }
}

struct ObservedState {
    /// The data path's address, and the way to the other nodes.
    uplink: Option<(IpAddr, Uplink)>,
    overlays: Overlays,
    ingress: Ingress,
    /// Who may speak on each network; a network that is missing is not certain.
    anti_spoof: BTreeMap<Vni, AntiSpoofRules>,
}

// === impl DataPath ===

impl DataPath {
    /// A node's data path, with what the driver remembers in a file of its own. Names that are not the swarm's are the business of
    /// the name servers in `resolv_conf`. What goes on by itself does so until `tasks` stop.
    pub async fn open(
        fabric: Arc<dyn Fabric>,
        env: Env,
        path: PathBuf,
        resolv_conf: PathBuf,
        desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
        tasks: &Tasks,
    ) -> io::Result<Arc<DataPath>> {
        let state = match env.disk.read(&path).await? {
            None => DriverState::default(),
            Some(bytes) => rmp_serde::from_slice(&bytes).map_err(|error| {
                let text = format!("{} does not hold what the network driver remembers: {error}", path.display());
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?,
        };
        let (names, tasks) = (Arc::<DnsState>::default(), tasks.clone());
        names.set_custom_dns_clients(state.custom_dns_clients());
        let resolvers = Arc::new(Resolvers::new(env.clone(), resolv_conf));
        let container_dns = ContainerDns::new(names.clone(), resolvers.clone(), env.clone(), tasks.clone());
        let servers = NetworkDnsServers::new(names.clone(), resolvers, env.rand, tasks.clone());
        Ok(Arc::new(DataPath {
            fabric,
            disk: env.disk,
            path,
            desired,
            state: watch::Sender::new(Arc::new(state)),
            networks: Mutex::new(KernelState { observed: None, servers, pending_dns: None }),
            state_lock: Mutex::default(),
            dns: names,
            publish_lock: Mutex::default(),
            local: parking_lot::Mutex::default(),
            vip_cache: VipRuleCache::default(),
            container_dns,
            hosts_files: HostsFiles::default(),
            allocator: OnceLock::new(),
            tasks,
            detached_since: parking_lot::Mutex::default(),
            joining: parking_lot::Mutex::default(),
            retry: Notify::new(),
            last_error: watch::Sender::new(None),
        }))
    }

    /// Says who gives addresses to containers that are started by hand. The first word counts.
    pub fn set_allocator(&self, from: Arc<dyn AddressAllocator>) {
        let _ = self.allocator.set(from);
    }

    /// The engine's networks and the containers on them, as they change.
    pub fn state(&self) -> watch::Receiver<Arc<DriverState>> {
        self.state.subscribe()
    }

    /// Why the kernel is not as it should be; `None` while it is.
    pub fn last_error(&self) -> watch::Receiver<Option<FabricError>> {
        self.last_error.subscribe()
    }

    /// Keeps the kernel as it should be, for as long as it is polled: now, at each change, and once a minute against what the
    /// kernel really has.
    pub async fn run(self: &Arc<Self>) {
        let mut desired = self.desired.clone();
        let (mut resync_at, mut external_change) =
            (Instant::now() + RESYNC_INTERVAL, self.fabric.wait_for_external_change());
        loop {
            desired.mark_unchanged();
            let mut wake_at = resync_at;
            let result = self.reconcile().await;
            if let Err(error) = &result {
                tracing::warn!(%error, "this node's networks are not as they should be; trying again");
                wake_at = resync_at.min(Instant::now() + RETRY_DELAY);
            }
            self.last_error.send_replace(result.err());
            let is_behind_nat = self.local.lock().is_some();
            // Looking comes first: in a busy swarm there is always a change.
            tokio::select! {
                biased;
                () = &mut external_change => {}
                () = tokio::time::sleep_until(wake_at) => {}
                changed = desired.changed() => if changed.is_err() { return } else { continue },
                () = self.retry.notified() => continue,
                () = tokio::time::sleep(ADDRESS_CHECK_INTERVAL), if is_behind_nat => continue,
            }
            (resync_at, external_change) = (Instant::now() + RESYNC_INTERVAL, self.fabric.wait_for_external_change());
            self.networks.lock().await.observed = None;
        }
    }

    /// Makes the kernel as it should be: the ways between containers, and then who new connections go to. What fails does not keep
    /// the rest from it.
    pub async fn reconcile(self: &Arc<Self>) -> Result<(), FabricError> {
        let mut networks = self.networks.lock().await;
        let result = match self.observe(&mut networks.observed).await {
            Ok(()) => self.converge(&mut networks, None).await,
            Err(error) => Err(error),
        };
        drop(networks);
        let result = result.and(self.publish().await).and(self.update_all_vip_rules().await);
        if let Some(desired) = self.networks.lock().await.pending_dns.take() {
            self.dns.update(desired);
        }
        result
    }

    /// Answers the engine. What has to be remembered is on disk then, and a container that is to be plugged in is, and knows its
    /// virtual addresses. What else follows may come later: the engine is never kept from stopping a container.
    pub async fn handle(self: &Arc<Self>, request: DriverRequest) -> DriverResponse {
        if let DriverRequest::RequestAddress(pool, address_request) = request {
            return self.request_address(pool, address_request).await;
        }
        self.edit_hosts_file(&request).await;
        if !request.uses_state() {
            return handle_request(DriverState::default(), request).1;
        }
        let joins = if let DriverRequest::Join(endpoint, _) = &request { Some(endpoint.clone()) } else { None };
        let publishes_ports = matches!(request, DriverRequest::HostPorts(..));
        let before = Arc::clone(&self.state.borrow());
        if affects_only_state(&request, &before) {
            return self.record(request).await?.0;
        }
        let joining = joins.as_deref().map(|endpoint| self.begin_join(endpoint));
        let response = self.handle_kernel_request(request).await?;
        drop(joining);
        let now = Arc::clone(&self.state.borrow());
        if !now.host_ports().eq(before.host_ports()) {
            match self.publish().await {
                Err(error) if publishes_ports => return Err(error.into()),
                Err(_) => self.retry.notify_one(),
                Ok(()) => {}
            }
        }
        if let Some(endpoint) = joins {
            self.set_up_vips(&endpoint).await?;
        }
        Ok(response)
    }

    /// Keeps a container's own address in its hosts file correct, on engines that write it incorrectly.
    async fn edit_hosts_file(&self, request: &DriverRequest) {
        let containers = self.desired.borrow().as_ref().and_then(|desired| desired.mapped_hosts_dir.clone());
        match (request, containers) {
            (DriverRequest::EndpointInfo(endpoint), Some(containers)) => {
                let state = Arc::clone(&self.state.borrow());
                self.hosts_files.repair(containers, &state, endpoint).await;
            }
            (DriverRequest::Leave(endpoint), _) => self.hosts_files.remove(endpoint).await,
            _ => {}
        }
    }

    /// An address for the gateway or for a container. The engine says those of tasks itself.
    async fn request_address(&self, pool: Pool, address_request: driver::RequestedAddress) -> DriverResponse {
        let state = Arc::clone(&self.state.borrow());
        let is_match = |network: &&driver::DriverNetwork| match &pool.network {
            Some(id) => network.id == *id,
            None => network.subnets.iter().any(|subnet| subnet.subnet == pool.subnet),
        };
        let network = state.networks.values().find(is_match);
        if let (Some(true), driver::RequestedAddress::Specific(address)) =
            (network.map(|network| network.ingress), address_request)
        {
            // Nobody is beside a published container: all go through the machine.
            return handle_request(
                DriverState::default(),
                DriverRequest::RequestAddress(IpNet::from(address).into(), address_request),
            )
            .1;
        }
        let is_gateway = |address| network.is_some_and(|n| n.subnets.iter().any(|s| s.gateway == Some(address)));
        let is_of_task = |address| {
            network.is_some_and(|n| {
                self.desired.borrow().as_ref().is_some_and(|w| w.is_local_task_address(&n.id, address))
            })
        };
        // Even where nobody can be asked.
        let is_known = |address| is_gateway(address) || is_of_task(address);
        if matches!(address_request, driver::RequestedAddress::Specific(address) if is_known(address)) {
            return handle_request(DriverState::default(), DriverRequest::RequestAddress(pool, address_request)).1;
        }
        let network = network.map(|network| network.id.clone());
        let address = match address_request {
            driver::RequestedAddress::Gateway => {
                return handle_request(DriverState::default(), DriverRequest::RequestAddress(pool, address_request)).1;
            }
            driver::RequestedAddress::Specific(address) => Some(address),
            driver::RequestedAddress::Any => None,
        };
        let (Some(network), Some(addresses)) = (network, self.allocator.get()) else {
            return handle_request(DriverState::default(), DriverRequest::RequestAddress(pool, address_request)).1;
        };
        let address_request = AddressRequest { network, address, is_ipv6: pool.subnet.addr().is_ipv6() };
        let allocated = addresses.allocate(address_request).await.map_err(DriverError::AllocationFailed)?;
        Ok(json!({ "Address": allocated, "Data": {} }))
    }

    fn begin_join<'a>(&'a self, endpoint: &'a str) -> JoinGuard<'a> {
        self.joining.lock().insert(endpoint.to_owned());
        JoinGuard(self, endpoint)
    }

    /// Whether several nodes are on this machine, and may want the same of its engine at once.
    fn shares_host(&self) -> bool {
        self.desired.borrow().as_ref().is_some_and(|desired| desired.data_path.is_loopback())
    }

    async fn handle_kernel_request(self: &Arc<Self>, request: DriverRequest) -> DriverResponse {
        let mut networks = self.networks.lock().await;
        // Before the memory has a container whose plug is still to be made.
        let observation = self.observe(&mut networks.observed).await;
        if let DriverRequest::Join(endpoint, sandbox) = &request {
            self.check_address_free(endpoint, sandbox).await?;
        }
        if let DriverRequest::HostPorts(endpoint, ports) = &request {
            self.check_ports_free(endpoint, ports).await?;
        }
        let (answer, joins) = self.record(request).await?;
        let result = match observation {
            Ok(()) => self.converge(&mut networks, joins.as_ref()).await,
            Err(error) => Err(error),
        };
        if networks.observed.is_none() {
            self.retry.notify_one();
        }
        if joins.is_none() { answer } else { result.map_err(DriverError::from).and(answer) }
    }

    /// Keeps a container from an address that another one here has. An engine that was killed leaves ends behind, and
    /// the container that starts may be the one that such an end was of.
    async fn check_address_free(&self, endpoint: &str, sandbox: &str) -> Result<(), DriverError> {
        let (shared, desired) =
            (self.state.borrow().address_conflicts(endpoint, sandbox), self.desired.borrow().clone());
        let Some(desired) = desired else { return Ok(()) };
        for (network, address, other) in shared {
            // One that is about to stop may have lost its address to a task.
            if desired.is_ready_local_address(&network, address) && self.fabric.sandbox_exists(&other).await {
                return Err(DriverError::AddressInUse(address));
            }
        }
        Ok(())
    }

    /// Keeps a container from ports on which something else on the machine listens, and would hear no more. Those that
    /// lead to it already stay its own, whoever listens there by now.
    async fn check_ports_free(&self, endpoint: &str, ports: &[driver::HostPort]) -> Result<(), DriverError> {
        let known = self.state.borrow().endpoints.get(endpoint).map(|endpoint| endpoint.host_ports.clone());
        let known = BTreeSet::from_iter(known.unwrap_or_default());
        let new = ports.iter().filter(|port| !known.contains(port));
        let new: Vec<_> = new.map(|port| (port.protocol, port.published, port.host_ip)).collect();
        if new.is_empty() {
            return Ok(());
        }
        self.fabric.find_taken_port(new).await?.map_or(Ok(()), |port| Err(DriverError::PortInUse(port)))
    }

    /// The answer, once what has to be remembered is on disk, and whoever is to be plugged in before the engine has it.
    async fn record(self: &Arc<Self>, request: DriverRequest) -> Result<(DriverResponse, Option<Join>), DriverError> {
        let _guard = self.state_lock.lock().await;
        let before = Arc::clone(&self.state.borrow());
        if let DriverRequest::CreateNetwork(_, network) = &request
            && self.shares_host()
            && before.networks.values().any(|known| known.id == network.id && known.subnets == network.subnets)
        {
            return Err(DriverError::DuplicateNetwork(network.id.clone()));
        }
        // The engine says so once, whatever it is answered.
        let is_removal = matches!(
            request,
            DriverRequest::Leave(_) | DriverRequest::DeleteEndpoint(_) | DriverRequest::DeleteNetwork(_)
        );
        let (after, answer, joins) = handle_request(DriverState::clone(&before), request);
        if after != *before {
            self.persist(after, is_removal).await?;
        }
        Ok((answer, joins))
    }

    /// What only `takes_away` is true whether it can be written or not, and is written with the next change.
    async fn persist(self: &Arc<Self>, state: DriverState, is_removal: bool) -> Result<(), DriverError> {
        let failed = |error: io::Error| DriverError::Disk(self.path.display().to_string(), error.to_string());
        let bytes = rmp_serde::to_vec_named(&state).map_err(|error| failed(io::Error::other(error)))?;
        match self.disk.write_atomic(&self.path, bytes.into(), 0o600).await.map_err(failed) {
            Err(error) if is_removal => {
                tracing::warn!(%error, "what containers have left is not forgotten for good yet")
            }
            written => written?,
        }
        self.dns.set_custom_dns_clients(state.custom_dns_clients());
        let before = self.state.send_replace(Arc::new(state));
        self.remove_stale_vips(&before);
        Ok(())
    }
}

// === The kernel's networks ===

impl DataPath {
    /// Looks at the kernel, unless it is known what is there.
    async fn observe(self: &Arc<Self>, observed: &mut Option<ObservedState>) -> Result<(), FabricError> {
        if observed.is_none() {
            let (segments, ingress) = (self.fabric.read_overlays().await?, self.fabric.read_ingress().await?);
            self.prune_endpoints(&segments, &ingress).await;
            *observed = Some(ObservedState { uplink: None, overlays: segments, ingress, anti_spoof: BTreeMap::new() });
        }
        Ok(())
    }

    /// Makes the kernel as it should be, and then plugs in whoever joins, whose outcome it is where there is any: what fails elsewhere
    /// does not concern a container. After a failure nothing is certain.
    async fn converge(self: &Arc<Self>, networks: &mut KernelState, joins: Option<&Join>) -> Result<(), FabricError> {
        let Some(mut known) = networks.observed.take() else { return Ok(()) };
        let (state, desired) = (Arc::clone(&self.state.borrow()), self.desired.borrow().clone());
        let mut result = Ok(());
        if let Some(desired) = desired {
            let (segments, ingress) = self.desired_kernel_state(&mut known, &state, &desired).await?;
            let (steps, changes) = (plan_steps(&segments, &known.overlays), plan_changes(&ingress, &known.ingress));
            networks.servers.stop_affected(&steps).await;
            result = self.apply_steps(&mut known, &steps).await;
            result = result.and(self.change_ingress(&mut known, &changes).await);
            let ids = network_ids(&desired, &state);
            // Who connects to a virtual address before its container knows it waits for a second. Whoever joins needs its names at once.
            if joins.is_none() && self.dns.has_new_vips(&desired) {
                networks.pending_dns = Some(desired);
            } else {
                networks.pending_dns = None;
                self.dns.update(desired);
            }
            result = result.and(networks.servers.serve(&*self.fabric, &known.overlays, &ids).await);
        }
        let joined = match joins {
            None => Ok(()),
            Some(Join::Network(network, veth)) => {
                let veth = OverlayStep { network: *network, change: OverlayChange::AddVeth(veth.clone()) };
                self.apply_steps(&mut known, &[veth]).await
            }
            Some(Join::Ingress(name, container)) => self.join_ingress(&mut known, name, container).await,
        };
        let joined = joined.and(self.update_anti_spoof(&mut known, &state).await);
        if result.is_ok() && joined.is_ok() {
            networks.observed = Some(known);
        }
        // What failed first says best why.
        if joins.is_none() || joined.is_err() { result.and(joined) } else { Ok(()) }
    }

    /// What the kernel should have.
    async fn desired_kernel_state(
        self: &Arc<Self>,
        known: &mut ObservedState,
        state: &DriverState,
        desired: &DesiredNetworks,
    ) -> Result<(Overlays, Ingress), FabricError> {
        if desired.networks.is_empty() && !state.is_used() {
            *self.local.lock() = None;
            return Ok((Overlays::new(), Ingress::default()));
        }
        let uplink = match known.uplink {
            Some((address, uplink)) if address == desired.data_path && address == uplink.local => uplink,
            _ => self.uplink(desired).await?,
        };
        known.uplink = Some((desired.data_path, uplink));
        Ok((desired_overlays(desired, state, uplink), desired_ingress(desired, state, uplink)))
    }

    /// Carries out steps, network by network; the first failure is what is said of them.
    async fn apply_steps(&self, known: &mut ObservedState, steps: &[OverlayStep]) -> Result<(), FabricError> {
        let mut outcome = Ok(());
        for steps in steps.chunk_by(|one, next| one.network == next.network) {
            let applied = tokio::time::timeout(APPLY_TIMEOUT, self.fabric.apply(steps)).await;
            let timed_out =
                |_| Err(FabricError::new(format!("change network {}", steps[0].network), "it takes too long"));
            match applied.unwrap_or_else(timed_out) {
                Ok(()) => steps.iter().for_each(|step| apply_step(&mut known.overlays, step)),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }

    /// Keeps containers from each other's addresses: whoever joins does not speak before.
    async fn update_anti_spoof(&self, known: &mut ObservedState, state: &DriverState) -> Result<(), FabricError> {
        known.anti_spoof.retain(|network, _| known.overlays.contains_key(network));
        for network in known.overlays.keys() {
            let mut containers = AntiSpoofRules::default();
            for (veth, endpoint) in state.attached(*network) {
                containers.insert(veth, endpoint.mac, endpoint.addresses.iter().map(|address| address.addr()));
            }
            if known.anti_spoof.get(network) != Some(&containers) {
                self.fabric.set_anti_spoof_rules(*network, containers.clone()).await?;
                known.anti_spoof.insert(*network, containers);
            }
        }
        Ok(())
    }

    async fn change_ingress(&self, known: &mut ObservedState, changes: &[IngressChange]) -> Result<(), FabricError> {
        if changes.is_empty() {
            return Ok(());
        }
        let changed = tokio::time::timeout(APPLY_TIMEOUT, self.fabric.change_ingress(changes)).await;
        let timed_out = |_| Err(FabricError::new("change the ingress network", "it takes too long"));
        changed.unwrap_or_else(timed_out)?;
        changes.iter().for_each(|change| known.ingress.apply(change));
        Ok(())
    }

    /// The rules keep a container from what the machine offers to itself alone, so they are there first.
    async fn join_ingress(
        &self,
        known: &mut ObservedState,
        name: &VethName,
        container: &IngressContainer,
    ) -> Result<(), FabricError> {
        self.publish().await?;
        self.change_ingress(known, &[IngressChange::AddVeth(name.clone(), container.clone())]).await
    }

    /// A container whose plug is gone has ended without a word from the engine: its addresses may be another's by now. The engine removes its
    /// end at once, and says so once: one that is still there after a while was removed while nobody listened.
    async fn prune_endpoints(self: &Arc<Self>, segments: &Overlays, ingress: &Ingress) {
        let _guard = self.state_lock.lock().await;
        let before = Arc::clone(&self.state.borrow());
        let mut after = DriverState::clone(&before);
        {
            let (mut unplugged, joining) = (self.detached_since.lock(), self.joining.lock());
            unplugged.retain(|id, _| before.endpoints.get(id).is_some_and(|endpoint| endpoint.sandbox.is_none()));
            after.endpoints.retain(|id, endpoint| {
                endpoint.sandbox.is_some()
                    || joining.contains(id)
                    || unplugged.entry(id.clone()).or_insert_with(Instant::now).elapsed() < DETACHED_ENDPOINT_TIMEOUT
            });
        }
        for (id, endpoint) in &mut after.endpoints {
            let is_plugged = |veth: VethName| match before.networks.get(&endpoint.network) {
                Some(network) if network.ingress => ingress.containers.contains_key(&veth),
                Some(network) => segments.get(&network.vni).is_some_and(|segment| segment.veths.contains(&veth)),
                None => false,
            };
            if !VethName::from_endpoint_id(id).is_some_and(is_plugged) {
                endpoint.sandbox = None;
            }
        }
        if after != *before
            && let Err(error) = self.persist(after, true).await
        {
            tracing::warn!(%error, "containers that have ended are still remembered");
        }
    }
}

/// Whether the kernel has nothing of it: a container's end is there from when it joins until it leaves.
fn affects_only_state(request: &DriverRequest, state: &DriverState) -> bool {
    match request {
        DriverRequest::CreateEndpoint(_) => true,
        DriverRequest::DeleteEndpoint(id) => state.endpoints.get(id).is_none_or(|endpoint| endpoint.sandbox.is_none()),
        _ => false,
    }
}

/// Which networks of the swarm the kernel's are.
fn network_ids(desired: &DesiredNetworks, state: &DriverState) -> BTreeMap<Vni, NetworkId> {
    let known = state.networks.values().map(|network| (network.vni, network.id.clone()));
    known.chain(desired.networks.values().map(|network| (network.vni, network.id.clone()))).collect()
}

// === Who new connections go to ===

impl DataPath {
    /// Makes this machine's published ports lead where they should.
    async fn publish(&self) -> Result<(), FabricError> {
        let _guard = self.publish_lock.lock().await;
        let Some(desired) = self.desired.borrow().clone() else { return Ok(()) };
        let state = Arc::clone(&self.state.borrow());
        let plugged = state.networks.values().map(|network| network.vni);
        let plugged = plugged.filter(|network| state.attached(*network).next().is_some());
        let local = self.local.lock().unwrap_or(desired.data_path);
        self.fabric.publish((mesh_rules(&desired, state.host_ports()), tunnel_filter(&desired, local, plugged))).await
    }

    /// Makes a container's new connections go where they should; `false` when it is not there, yet or any more.
    async fn update_vip_rules(&self, sandbox: &str) -> Result<bool, FabricError> {
        let Some(desired) = self.desired.borrow().clone() else { return Ok(true) };
        let state = Arc::clone(&self.state.borrow());
        let Some(names) = self.container_dns.redirect(&*self.fabric, sandbox, &desired, &state).await else {
            return Ok(false);
        };
        let rules = || {
            let (newest, state) = (self.desired.borrow().clone(), Arc::clone(&self.state.borrow()));
            let mut rules = self.vip_cache.rules_for(sandbox, newest.as_ref().unwrap_or(&desired), &state);
            rules.set_dns_redirect(names);
            rules
        };
        self.fabric.set_vip_rules(sandbox, &rules).await
    }

    async fn update_all_vip_rules(&self) -> Result<(), FabricError> {
        let state = Arc::clone(&self.state.borrow());
        let sandboxes: Vec<&str> = state.sandboxes().into_keys().collect();
        let mut outcome = Ok(());
        for batch in sandboxes.chunks(MAX_CONCURRENT_RULE_UPDATES) {
            for balanced in join_all(batch.iter().map(|sandbox| self.update_vip_rules(sandbox))).await {
                outcome = outcome.and(balanced.map(drop));
            }
        }
        outcome
    }

    /// Gives a container that was plugged in its virtual addresses. Older engines make the sandbox only after the answer to that, and
    /// before they start the container's first process: whatever that asks for first waits until it can be reached.
    async fn set_up_vips(self: &Arc<Self>, endpoint: &str) -> Result<(), DriverError> {
        let state = Arc::clone(&self.state.borrow());
        let Some(endpoint) = state.endpoints.get(endpoint) else { return Ok(()) };
        let (Some(sandbox), Some(network)) = (endpoint.sandbox.clone(), state.networks.get(&endpoint.network)) else {
            return Ok(());
        };
        if network.ingress || self.update_vip_rules(&sandbox).await? {
            return Ok(());
        }
        let clients = endpoint.addresses.iter().map(|address| (network.id.clone(), address.addr()));
        let (hold, data_path) = (self.dns.hold(clients.collect()), Arc::clone(self));
        self.tasks.spawn("a new container's virtual addresses", async move {
            let _hold = hold;
            while data_path.state.borrow().sandboxes().contains_key(sandbox.as_str()) {
                match data_path.update_vip_rules(&sandbox).await {
                    Ok(false) => tokio::time::sleep(SANDBOX_POLL_INTERVAL).await,
                    Ok(true) => return,
                    Err(_) => return data_path.retry.notify_one(),
                }
            }
        });
        Ok(())
    }

    /// Takes virtual addresses from containers that have left networks since then, and may go on without them.
    fn remove_stale_vips(self: &Arc<Self>, before: &DriverState) {
        let now = Arc::clone(&self.state.borrow());
        let now = now.sandboxes();
        let has_left = |(sandbox, networks): (&str, _)| {
            let stays = now.get(sandbox).is_some_and(|now| now.is_superset(&networks));
            (!stays).then(|| sandbox.to_owned())
        };
        for sandbox in before.sandboxes().into_iter().filter_map(has_left) {
            let data_path = Arc::clone(self);
            self.tasks.spawn("a container leaves a network", async move {
                if let Err(error) = data_path.update_vip_rules(&sandbox).await {
                    tracing::debug!(%error, "a container keeps virtual addresses of a network that it left");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests;
