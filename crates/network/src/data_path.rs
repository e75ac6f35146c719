//! A node's data path, which provides its container networking. It reconciles the kernel with the desired networks,
//! serves DNS, and handles the Docker engine's network driver requests. As in Docker, a sandbox is a container's
//! network namespace.

mod container_dns;
mod dns_servers;
mod hosts_files;
mod rules;
mod standby;
mod uplink;
mod vip_cache;

use crate::balance::AntiSpoofRules;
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
use futures::future::BoxFuture;
use hosts_files::HostsFiles;
use ipnet::IpNet;
use model::{AddressRequest, EncryptionStage, NetworkId, PeerPath, Vni};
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

/// How often the kernel's state is read again, even if the desired state has not changed. This detects changes that
/// other processes have made.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a failed reconciliation.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often the host's source address is checked. The check runs only while other nodes reach the host at a different
/// address, for example behind NAT.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for applying the kernel changes of one network.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an endpoint is kept while no container is attached to it.
const DETACHED_ENDPOINT_TIMEOUT: Duration = Duration::from_secs(50);

/// This node's networks.
pub struct DataPath {
    fabric: Arc<dyn Fabric>,
    disk: Arc<dyn Disk>,
    /// The file that stores the driver's state.
    path: PathBuf,
    /// `None` until the Swarmlite daemon has sent the desired state. Until then, the kernel is left unchanged.
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    /// The engine's networks and endpoints, as recorded from its driver requests.
    state: watch::Sender<Arc<DriverState>>,
    /// This lock serializes changes to the kernel's networks.
    networks: Mutex<KernelState>,
    /// This lock serializes changes to the driver's state. Lock `networks` first if both are needed. Do not hold this
    /// lock during kernel changes: a blocked driver request delays all container starts on its network.
    state_lock: Mutex<()>,
    dns: Arc<DnsState>,
    /// This lock serializes updates of the host's rules, so that the newest rules win.
    publish_lock: Mutex<()>,
    /// The host's source address for traffic to other nodes. It is set only if it differs from the data path address,
    /// for example behind NAT.
    local: parking_lot::Mutex<Option<IpAddr>>,
    vip_cache: VipRuleCache,
    container_dns: ContainerDns,
    hosts_files: HostsFiles,
    /// Allocates addresses for standalone containers.
    allocator: OnceLock<Arc<dyn AddressAllocator>>,
    tasks: Tasks,
    /// The endpoints without a container, and when each was first seen that way.
    detached_since: parking_lot::Mutex<BTreeMap<String, Instant>>,
    /// The endpoints whose join request is in progress. `DETACHED_ENDPOINT_TIMEOUT` does not apply to them, because the
    /// engine is still waiting for the response.
    joining: parking_lot::Mutex<BTreeSet<String>>,
    /// Triggers a reconciliation after a failure during a driver request.
    retry: Notify,
    last_error: watch::Sender<Option<FabricError>>,
    /// The encryption stage of the tunnels. `None` before the first attempt to configure them, and after a failed one.
    tunnel_stage: parking_lot::Mutex<Option<EncryptionStage>>,
    /// The last encryption stage that both the tunnels and the host's rules had.
    applied_encryption: watch::Sender<EncryptionStage>,
}

struct KernelState {
    /// The last observed state, with the changes made since. `None` if it is uncertain.
    observed: Option<ObservedState>,
    servers: NetworkDnsServers,
    /// A desired state that the DNS servers start to use once the rules for its new VIPs are installed.
    pending_dns: Option<Arc<DesiredNetworks>>,
}

/// Marks an endpoint as joining until dropped.
struct JoinGuard<'a>(&'a DataPath, &'a str);

impl Drop for JoinGuard<'_> {
    fn drop(&mut self) {
        self.0.joining.lock().remove(self.1);
    }
}

struct ObservedState {
    /// The data path address, and the properties of the host interface that carries its traffic.
    uplink: Option<(IpAddr, Uplink)>,
    overlays: Overlays,
    ingress: Ingress,
    /// The anti-spoofing rules of each network. A missing entry means that they are unknown.
    anti_spoof: BTreeMap<Vni, AntiSpoofRules>,
}

// === impl DataPath ===

impl DataPath {
    /// Opens a node's data path, with the driver's state in the file at `path`. External names are forwarded to the
    /// servers in `resolv_conf`. Background work runs until `tasks` stop.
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
            Some(bytes) => model::persisted::decode(&bytes).map_err(|error| {
                let text = format!("{} is not a valid network driver state file: {error}", path.display());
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
            tunnel_stage: parking_lot::Mutex::default(),
            applied_encryption: watch::Sender::new(EncryptionStage::Off),
        }))
    }

    /// Sets the address allocator for standalone containers. Only the first call has an effect.
    pub fn set_allocator(&self, from: Arc<dyn AddressAllocator>) {
        let _ = self.allocator.set(from);
    }

    /// Subscribes to the engine's networks and endpoints.
    pub fn state(&self) -> watch::Receiver<Arc<DriverState>> {
        self.state.subscribe()
    }

    /// Subscribes to the error of the last reconciliation, which is `None` after a success.
    pub fn last_error(&self) -> watch::Receiver<Option<FabricError>> {
        self.last_error.subscribe()
    }

    /// Subscribes to the last encryption stage that was applied to all networks. It is `Off` until the first
    /// reconciliation. A stage counts as applied once the tunnels, their keys and the host's filter are in place.
    /// `Accepting` is withdrawn while the tunnels fail.
    pub fn applied_encryption(&self) -> watch::Receiver<EncryptionStage> {
        self.applied_encryption.subscribe()
    }

    /// Probes the encrypted paths to these data path addresses, and returns those of the peers that replied.
    pub async fn check_paths(&self, peers: &[IpAddr]) -> BTreeMap<IpAddr, PeerPath> {
        self.fabric.check_paths(peers).await
    }

    /// Reconciles at startup and after each change. Once a minute, it also rereads the kernel's state and reconciles.
    pub fn run(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut desired = self.desired.clone();
            let (mut resync_at, mut external_change) =
                (Instant::now() + RESYNC_INTERVAL, self.fabric.wait_for_external_change());
            loop {
                desired.mark_unchanged();
                let mut wake_at = resync_at;
                let result = seams::must_finish("data path", self.reconcile()).await;
                if let Err(error) = &result {
                    tracing::warn!(%error, "failed to configure this node's networks; retrying");
                    wake_at = resync_at.min(Instant::now() + RETRY_DELAY);
                }
                self.last_error.send_replace(result.err());
                let is_behind_nat = self.local.lock().is_some();
                // The first two branches trigger a reread of the kernel's state. Poll them first, so that the constant
                // changes of a busy swarm cannot starve them.
                tokio::select! {
                    biased;
                    () = &mut external_change => {}
                    () = tokio::time::sleep_until(wake_at) => {}
                    changed = desired.changed() => if changed.is_err() { return } else { continue },
                    () = self.retry.notified() => continue,
                    () = tokio::time::sleep(ADDRESS_CHECK_INTERVAL), if is_behind_nat => continue,
                }
                (resync_at, external_change) =
                    (Instant::now() + RESYNC_INTERVAL, self.fabric.wait_for_external_change());
                self.networks.lock().await.observed = None;
            }
        })
    }

    /// Reconciles the overlay networks, and then the load balancing rules. A failure does not stop the remaining steps.
    pub fn reconcile(self: &Arc<Self>) -> BoxFuture<'_, Result<(), FabricError>> {
        Box::pin(async move {
            let mut networks = self.networks.lock().await;
            let result = match self.observe(&mut networks.observed).await {
                Ok(()) => self.converge(&mut networks, None).await,
                Err(error) => {
                    *self.tunnel_stage.lock() = None;
                    Err(error)
                }
            };
            drop(networks);
            let result = result.and(self.publish().await).and(self.update_all_vip_rules().await);
            if let Some(desired) = self.networks.lock().await.pending_dns.take() {
                self.dns.update(desired);
            }
            result.and(self.check_keys())
        })
    }

    /// Fails if a network has no key, which would otherwise block the encryption stage without a visible cause.
    fn check_keys(&self) -> Result<(), FabricError> {
        let desired = self.desired.borrow();
        let Some(network) = desired.as_deref().and_then(DesiredNetworks::network_without_keys) else { return Ok(()) };
        let why = "the managers have not sent its key; check this node's connection to them";
        Err(FabricError::new(format!("encrypt network {network}"), why))
    }

    /// Handles a driver request. On return, the state is on disk, and a joining container is attached and has its VIP
    /// rules. The request's other effects may be applied later, so that a failure to apply them never prevents the
    /// engine from stopping a container.
    pub fn handle(self: &Arc<Self>, request: DriverRequest) -> BoxFuture<'_, DriverResponse> {
        Box::pin(async move {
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
            if joins.is_some() && self.desired.borrow().as_ref().is_some_and(|desired| desired.isolates_containers()) {
                // A container must not start without the rules that isolate it.
                self.publish().await?;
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
        })
    }

    /// Repairs a container's own addresses in its `/etc/hosts`.
    async fn edit_hosts_file(&self, request: &DriverRequest) {
        let containers = self.desired.borrow().as_ref().and_then(|desired| desired.hosts_dir.clone());
        match (request, containers) {
            (DriverRequest::EndpointInfo(endpoint), Some(containers)) => {
                let state = Arc::clone(&self.state.borrow());
                self.hosts_files.repair(containers, &state, endpoint).await;
            }
            (DriverRequest::Leave(endpoint), _) => self.hosts_files.remove(endpoint).await,
            _ => {}
        }
    }

    /// Returns an address for a gateway or a container. For a task, the engine requests a specific address.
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
            // Grant the address as a single-address subnet, because containers on the ingress network have no on-link
            // neighbors and route everything through the host.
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
        // Grant the addresses of gateways and local tasks without asking the allocator. This works even if the
        // Swarmlite daemon is unreachable.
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

    /// Returns true if several nodes share this host. They may then send the same request to its engine concurrently.
    fn shares_host(&self) -> bool {
        self.desired.borrow().as_ref().is_some_and(|desired| desired.data_path.is_loopback())
    }

    async fn handle_kernel_request(self: &Arc<Self>, request: DriverRequest) -> DriverResponse {
        let mut networks = self.networks.lock().await;
        // Observe before recording the join. Otherwise the endpoint would be pruned, because its veth pair does not
        // exist yet.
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

    /// Rejects a join if another local container has the same address. A killed engine leaves stale endpoints behind,
    /// so the check ignores endpoints in deleted sandboxes and in the joining container's own sandbox.
    async fn check_address_free(&self, endpoint: &str, sandbox: &str) -> Result<(), DriverError> {
        let (shared, desired) =
            (self.state.borrow().address_conflicts(endpoint, sandbox), self.desired.borrow().clone());
        let Some(desired) = desired else { return Ok(()) };
        for (network, address, other) in shared {
            // Count a conflict only if the address belongs to a ready container. The managers may already have
            // reassigned the address of a stopping container to the joining task.
            if desired.is_ready_local_address(&network, address) && self.fabric.sandbox_exists(&other).await {
                return Err(DriverError::AddressInUse(address));
            }
        }
        Ok(())
    }

    /// Rejects host ports on which another process listens, because publishing them would divert that process's traffic
    /// to the container. Ports that the container already has are not checked again.
    async fn check_ports_free(&self, endpoint: &str, ports: &[driver::HostPort]) -> Result<(), DriverError> {
        let known = self.state.borrow().endpoints.get(endpoint).map(|endpoint| endpoint.host_ports.clone());
        let known = known.unwrap_or_default().into_iter().collect::<BTreeSet<_>>();
        let new = ports.iter().filter(|port| !known.contains(port));
        let new: Vec<_> = new.map(|port| (port.protocol, port.published, port.host_ip)).collect();
        if new.is_empty() {
            return Ok(());
        }
        self.fabric.find_taken_port(new).await?.map_or(Ok(()), |port| Err(DriverError::PortInUse(port)))
    }

    /// Computes the response and persists the new state. For a join, also returns the container attachment that the
    /// caller must make before responding.
    async fn record(self: &Arc<Self>, request: DriverRequest) -> Result<(DriverResponse, Option<Join>), DriverError> {
        let _guard = self.state_lock.lock().await;
        let before = Arc::clone(&self.state.borrow());
        if let DriverRequest::CreateNetwork(_, network) = &request
            && self.shares_host()
            && before.networks.values().any(|known| known.id == network.id && known.subnets == network.subnets)
        {
            return Err(DriverError::DuplicateNetwork(network.id.clone()));
        }
        // The engine carries out a removal whatever the response, so apply it even if the state cannot be saved.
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

    /// Writes the state to disk and publishes it. A removal takes effect even if the write fails, and is written with
    /// the next change.
    async fn persist(self: &Arc<Self>, state: DriverState, is_removal: bool) -> Result<(), DriverError> {
        let failed = |error: io::Error| DriverError::Disk(self.path.display().to_string(), error.to_string());
        let bytes = model::persisted::encode(&state).map_err(|error| failed(io::Error::other(error)))?;
        match self.disk.write_atomic(&self.path, bytes.into(), 0o600).await.map_err(failed) {
            Err(error) if is_removal => {
                tracing::warn!(%error, "failed to save the network driver's state after a removal; the next change will save it")
            }
            written => written?,
        }
        self.dns.set_custom_dns_clients(state.custom_dns_clients());
        let before = self.state.send_replace(Arc::new(state));
        self.remove_stale_vips(&before);
        Ok(())
    }
}

// === Kernel networks ===

impl DataPath {
    /// Reads the kernel's state, unless it is already known.
    async fn observe(self: &Arc<Self>, observed: &mut Option<ObservedState>) -> Result<(), FabricError> {
        if observed.is_none() {
            let (segments, ingress) = (self.fabric.read_overlays().await?, self.fabric.read_ingress().await?);
            self.prune_endpoints(&segments, &ingress).await;
            *observed = Some(ObservedState { uplink: None, overlays: segments, ingress, anti_spoof: BTreeMap::new() });
        }
        Ok(())
    }

    /// Converges the kernel to the desired state, and then attaches the joining container, if any. A join fails only if
    /// the uplink lookup, the attachment or the anti-spoofing update fails. Other errors must not prevent the container
    /// from joining. After any failure, the observed state is discarded.
    async fn converge(self: &Arc<Self>, networks: &mut KernelState, joins: Option<&Join>) -> Result<(), FabricError> {
        let Some(mut known) = networks.observed.take() else { return Ok(()) };
        let (state, desired) = (Arc::clone(&self.state.borrow()), self.desired.borrow().clone());
        let mut result = Ok(());
        if let Some(desired) = desired {
            // The host's filter must let VXLAN packets pass before the tunnels rely on them again.
            let tunnel_stage = *self.tunnel_stage.lock();
            if tunnel_stage > Some(desired.encryption) {
                result = self.publish().await;
            }
            let kernel_state = self.desired_kernel_state(&mut known, &state, &desired).await;
            let (segments, ingress) = kernel_state.inspect_err(|_| *self.tunnel_stage.lock() = None)?;
            let (steps, changes) = (plan_steps(&segments, &known.overlays), plan_changes(&ingress, &known.ingress));
            // Free the desired kernel state before applying the steps, so that `known` can reuse the memory as it
            // grows. This matters on large networks.
            drop((segments, ingress));
            networks.servers.stop_affected(&steps).await;
            let of_overlays = self.apply_steps(&mut known, &steps).await;
            let of_ingress = self.change_ingress(&mut known, &changes).await;
            // After an unrelated failure, the next attempt has no tunnel changes left, and confirms the stage.
            let has_failed = of_overlays.is_err() && steps.iter().any(|step| step.change.affects_tunnels())
                || of_ingress.is_err() && changes.iter().any(IngressChange::affects_tunnels)
                || desired.network_without_keys().is_some();
            *self.tunnel_stage.lock() = (!has_failed).then_some(desired.encryption);
            result = result.and(of_overlays).and(of_ingress);
            let ids = network_ids(&desired, &state);
            // Defer a DNS update that adds VIPs until their rules are installed. A client that connected before then
            // would lose its SYN and wait one second to retransmit it. During a join, update DNS immediately, because
            // the joining container needs the names.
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
        // The first error is the most informative.
        if joins.is_none() || joined.is_err() { result.and(joined) } else { Ok(()) }
    }

    /// Computes the state that the kernel should have.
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

    /// Applies the steps network by network, and returns the first error.
    async fn apply_steps(&self, known: &mut ObservedState, steps: &[OverlayStep]) -> Result<(), FabricError> {
        let mut outcome = Ok(());
        for steps in steps.chunk_by(|one, next| one.network == next.network) {
            let applied = tokio::time::timeout(APPLY_TIMEOUT, self.fabric.apply(steps)).await;
            let what = || format!("configure the network with VXLAN ID {}", steps[0].network);
            let timed_out = |_| Err(FabricError::new(what(), "timed out"));
            match applied.unwrap_or_else(timed_out) {
                Ok(()) => steps.iter().for_each(|step| apply_step(&mut known.overlays, step)),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }

    /// Updates the anti-spoofing rules, before a joining container can send anything.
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
        let timed_out = |_| Err(FabricError::new("change the ingress network", "timed out"));
        changed.unwrap_or_else(timed_out)?;
        changes.iter().for_each(|change| known.ingress.apply(change));
        Ok(())
    }

    /// Attaches a container to the ingress network. The host's rules are applied first, because they keep the container
    /// from reaching the host's loopback services.
    async fn join_ingress(
        &self,
        known: &mut ObservedState,
        name: &VethName,
        container: &IngressContainer,
    ) -> Result<(), FabricError> {
        self.publish().await?;
        self.change_ingress(known, &[IngressChange::AddVeth(name.clone(), container.clone())]).await
    }

    /// Detaches endpoints whose veth pair is gone: their container ended without a request from the engine, and their
    /// addresses may have been reassigned. Also removes endpoints that have been detached for
    /// [`DETACHED_ENDPOINT_TIMEOUT`], because the driver may have missed the engine's `DeleteEndpoint` request.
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
            tracing::warn!(%error, "internal error: failed to remove the network endpoints of stopped containers");
        }
    }
}

/// Returns true if the request needs no kernel change. An endpoint exists in the kernel only between `Join` and
/// `Leave`.
fn affects_only_state(request: &DriverRequest, state: &DriverState) -> bool {
    match request {
        DriverRequest::CreateEndpoint(_) => true,
        DriverRequest::DeleteEndpoint(id) => state.endpoints.get(id).is_none_or(|endpoint| endpoint.sandbox.is_none()),
        _ => false,
    }
}

/// Maps each VNI to its swarm network.
fn network_ids(desired: &DesiredNetworks, state: &DriverState) -> BTreeMap<Vni, NetworkId> {
    let known = state.networks.values().map(|network| (network.vni, network.id.clone()));
    known.chain(desired.networks.values().map(|network| (network.vni, network.id.clone()))).collect()
}

#[cfg(test)]
mod tests;
