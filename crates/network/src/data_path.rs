//! A node's data path: keeps the kernel as it should be, answers to names, and answers the engine.

mod container_names;
mod hosts_files;
mod servers;
mod services;
mod standby;
mod uplink;

use crate::balance::{Identities, mesh, senders};
use crate::driver::{self, Addresses, Answer, Join, Pool, Refusal, Request, State, answer};
use crate::fabric::{Fabric, FabricError, Uplink};
use crate::ingress::{Container, Ingress, IngressChange, changes};
use crate::names::{Names, Resolvers};
use crate::segments::{ingress, segments};
use crate::step::{Change, Segments, Step, after, step};
use crate::{PlugName, Wanted};
use container_names::ContainerNames;
use futures::future::join_all;
use hosts_files::HostsFiles;
use ipnet::IpNet;
use model::{AddressWish, NetworkId, Vni};
use seams::{Disk, Seams, Tasks};
use serde_json::json;
use servers::NameServers;
use services::Services;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::Instant;

/// How often the kernel is looked at, whether something changed or not: others change things there, too.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// The pause after a step that failed.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How often is looked which address the machine has, where it is not the one that other nodes know.
const ADDRESS_EVERY: Duration = Duration::from_secs(5);
/// For the steps on one network.
const APPLY_LIMIT: Duration = Duration::from_secs(20);
/// Containers whose rules are changed at once: each takes a process for a moment.
const BALANCED_AT_ONCE: usize = 8;
/// For a container's end to be plugged in after it was made, or to be removed after it was unplugged.
const UNPLUGGED_MAX: Duration = Duration::from_secs(50);
/// Between two looks for the sandbox of a container that is being started.
const SANDBOX_PAUSE: Duration = Duration::from_millis(5);

/// This node's networks.
pub struct DataPath {
    fabric: Arc<dyn Fabric>,
    disk: Arc<dyn Disk>,
    /// Where the driver's memory is.
    path: PathBuf,
    /// `None` until somebody has said something: all stays as it is.
    wanted: watch::Receiver<Option<Arc<Wanted>>>,
    /// What the driver remembers, for others to follow.
    state: watch::Sender<Arc<State>>,
    /// Whoever has the lock may change the kernel's networks.
    networks: Mutex<Networks>,
    /// Whoever has it may change the driver's memory. Who needs both takes it second, and keeps nobody from it who only remembers: the
    /// engine starts no other container on a network meanwhile.
    memory: Mutex<()>,
    names: Arc<Names>,
    /// Whoever has it tells the kernel of published ports, so that the newest rules stay.
    publishing: Mutex<()>,
    /// The machine's own address on the way to other nodes, where that is not the one that they know.
    local: parking_lot::Mutex<Option<IpAddr>>,
    services: Services,
    in_containers: ContainerNames,
    hosts_files: HostsFiles,
    /// Who gives addresses that the engine does not say.
    addresses: OnceLock<Arc<dyn Addresses>>,
    tasks: Tasks,
    /// Containers' ends that are not plugged in, and since when that is known.
    unplugged: parking_lot::Mutex<BTreeMap<String, Instant>>,
    /// Those whose turn it is not yet: the engine waits for as long as it takes.
    joining: parking_lot::Mutex<BTreeSet<String>>,
    /// Something failed while the engine waited.
    again: Notify,
    trouble: watch::Sender<Option<FabricError>>,
}

struct Networks {
    /// What the kernel had when it was last looked at, and what was done since; `None` when that is not certain.
    seen: Option<Seen>,
    servers: NameServers,
    /// What names follow from once containers reach the virtual addresses in it.
    next_names: Option<Arc<Wanted>>,
}

/// A container's end that is to be plugged in, for as long as somebody waits for that.
struct Joining<'a>(&'a DataPath, &'a str);

impl Drop for Joining<'_> {
    fn drop(&mut self) {
        self.0.joining.lock().remove(self.1);
    }
}

struct Seen {
    /// The data path's address, and the way to the other nodes.
    uplink: Option<(IpAddr, Uplink)>,
    segments: Segments,
    ingress: Ingress,
    /// Who may speak on each network; a network that is missing is not certain.
    identities: BTreeMap<Vni, Identities>,
}

// === impl DataPath ===

impl DataPath {
    /// A node's data path, with what the driver remembers in a file of its own. Names that are not the swarm's are the business of
    /// the name servers in `resolv_conf`. What goes on by itself does so until `tasks` stop.
    pub async fn open(
        fabric: Arc<dyn Fabric>,
        seams: Seams,
        path: PathBuf,
        resolv_conf: PathBuf,
        wanted: watch::Receiver<Option<Arc<Wanted>>>,
        tasks: &Tasks,
    ) -> io::Result<Arc<DataPath>> {
        let state = match seams.disk.read(&path).await? {
            None => State::default(),
            Some(bytes) => rmp_serde::from_slice(&bytes).map_err(|error| {
                let text = format!("{} does not hold what the network driver remembers: {error}", path.display());
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?,
        };
        let (names, tasks) = (Arc::<Names>::default(), tasks.clone());
        names.leave_to_others(state.with_resolvers());
        let resolvers = Arc::new(Resolvers::new(seams.clone(), resolv_conf));
        let in_containers = ContainerNames::new(names.clone(), resolvers.clone(), seams.clone(), tasks.clone());
        let servers = NameServers::new(names.clone(), resolvers, seams.rand, tasks.clone());
        Ok(Arc::new(DataPath {
            fabric,
            disk: seams.disk,
            path,
            wanted,
            state: watch::Sender::new(Arc::new(state)),
            networks: Mutex::new(Networks { seen: None, servers, next_names: None }),
            memory: Mutex::default(),
            names,
            publishing: Mutex::default(),
            local: parking_lot::Mutex::default(),
            services: Services::default(),
            in_containers,
            hosts_files: HostsFiles::default(),
            addresses: OnceLock::new(),
            tasks,
            unplugged: parking_lot::Mutex::default(),
            joining: parking_lot::Mutex::default(),
            again: Notify::new(),
            trouble: watch::Sender::new(None),
        }))
    }

    /// Says who gives addresses to containers that are started by hand. The first word counts.
    pub fn ask_for_addresses(&self, from: Arc<dyn Addresses>) {
        let _ = self.addresses.set(from);
    }

    /// The engine's networks and the containers on them, as they change.
    pub fn state(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    /// Why the kernel is not as it should be; `None` while it is.
    pub fn trouble(&self) -> watch::Receiver<Option<FabricError>> {
        self.trouble.subscribe()
    }

    /// Keeps the kernel as it should be, for as long as it is polled: now, at each change, and once a minute against what the
    /// kernel really has.
    pub async fn run(self: &Arc<Self>) {
        let mut wanted = self.wanted.clone();
        let (mut look_at, mut disturbed) = (Instant::now() + LOOK_EVERY, self.fabric.disturbed());
        loop {
            wanted.mark_unchanged();
            let mut wake_at = look_at;
            let made = self.reconcile().await;
            if let Err(error) = &made {
                tracing::warn!(%error, "this node's networks are not as they should be; trying again");
                wake_at = look_at.min(Instant::now() + RETRY_AFTER);
            }
            self.trouble.send_replace(made.err());
            let is_elsewhere = self.local.lock().is_some();
            // Looking comes first: in a busy swarm there is always a change.
            tokio::select! {
                biased;
                () = &mut disturbed => {}
                () = tokio::time::sleep_until(wake_at) => {}
                changed = wanted.changed() => if changed.is_err() { return } else { continue },
                () = self.again.notified() => continue,
                () = tokio::time::sleep(ADDRESS_EVERY), if is_elsewhere => continue,
            }
            (look_at, disturbed) = (Instant::now() + LOOK_EVERY, self.fabric.disturbed());
            self.networks.lock().await.seen = None;
        }
    }

    /// Makes the kernel as it should be: the ways between containers, and then who new connections go to. What fails does not keep
    /// the rest from it.
    pub async fn reconcile(self: &Arc<Self>) -> Result<(), FabricError> {
        let mut networks = self.networks.lock().await;
        let made = match self.look(&mut networks.seen).await {
            Ok(()) => self.make_so(&mut networks, None).await,
            Err(error) => Err(error),
        };
        drop(networks);
        let made = made.and(self.publish().await).and(self.balance_all().await);
        if let Some(wanted) = self.networks.lock().await.next_names.take() {
            self.names.tell(wanted);
        }
        made
    }

    /// Answers the engine. What has to be remembered is on disk then, and a container that is to be plugged in is, and knows its
    /// virtual addresses. What else follows may come later: the engine is never kept from stopping a container.
    pub async fn ask(self: &Arc<Self>, request: Request) -> Answer {
        if let Request::RequestAddress(pool, wish) = request {
            return self.address(pool, wish).await;
        }
        self.edit_hosts_file(&request).await;
        if !request.is_remembered() {
            return answer(State::default(), request).1;
        }
        let joins = if let Request::Join(endpoint, _) = &request { Some(endpoint.clone()) } else { None };
        let opens = matches!(request, Request::HostPorts(..));
        let before = Arc::clone(&self.state.borrow());
        if is_of_memory(&request, &before) {
            return self.note(request).await?.0;
        }
        let joining = joins.as_deref().map(|endpoint| self.joining(endpoint));
        let said = self.change(request).await?;
        drop(joining);
        let now = Arc::clone(&self.state.borrow());
        if !now.host_ports().eq(before.host_ports()) {
            match self.publish().await {
                Err(error) if opens => return Err(error.into()),
                Err(_) => self.again.notify_one(),
                Ok(()) => {}
            }
        }
        if let Some(endpoint) = joins {
            self.introduce(&endpoint).await?;
        }
        Ok(said)
    }

    /// Keeps a container's own address in its hosts file correct, on engines that write it incorrectly.
    async fn edit_hosts_file(&self, request: &Request) {
        let containers = self.wanted.borrow().as_ref().and_then(|wanted| wanted.mapped_hosts_dir.clone());
        match (request, containers) {
            (Request::EndpointInfo(endpoint), Some(containers)) => {
                let state = Arc::clone(&self.state.borrow());
                self.hosts_files.repair(containers, &state, endpoint).await;
            }
            (Request::Leave(endpoint), _) => self.hosts_files.remove(endpoint).await,
            _ => {}
        }
    }

    /// An address for the gateway or for a container. The engine says those of tasks itself.
    async fn address(&self, pool: Pool, wish: driver::AddressWish) -> Answer {
        let state = Arc::clone(&self.state.borrow());
        let is_it = |network: &&driver::KnownNetwork| match &pool.network {
            Some(id) => network.id == *id,
            None => network.subnets.iter().any(|subnet| subnet.subnet == pool.subnet),
        };
        let network = state.networks.values().find(is_it);
        if let (Some(true), driver::AddressWish::This(address)) = (network.map(|network| network.ingress), wish) {
            // Nobody is beside a published container: all go through the machine.
            return answer(State::default(), Request::RequestAddress(IpNet::from(address).into(), wish)).1;
        }
        let is_gateway = |address| network.is_some_and(|n| n.subnets.iter().any(|s| s.gateway == Some(address)));
        let is_of_task = |address| {
            network.is_some_and(|n| self.wanted.borrow().as_ref().is_some_and(|w| w.is_of_task(&n.id, address)))
        };
        // Even where nobody can be asked.
        let is_known = |address| is_gateway(address) || is_of_task(address);
        if matches!(wish, driver::AddressWish::This(address) if is_known(address)) {
            return answer(State::default(), Request::RequestAddress(pool, wish)).1;
        }
        let network = network.map(|network| network.id.clone());
        let address = match wish {
            driver::AddressWish::Gateway => return answer(State::default(), Request::RequestAddress(pool, wish)).1,
            driver::AddressWish::This(address) => Some(address),
            driver::AddressWish::Any => None,
        };
        let (Some(network), Some(addresses)) = (network, self.addresses.get()) else {
            return answer(State::default(), Request::RequestAddress(pool, wish)).1;
        };
        let wish = AddressWish { network, address, is_ipv6: pool.subnet.addr().is_ipv6() };
        let given = addresses.give(wish).await.map_err(Refusal::NotGiven)?;
        Ok(json!({ "Address": given, "Data": {} }))
    }

    fn joining<'a>(&'a self, endpoint: &'a str) -> Joining<'a> {
        self.joining.lock().insert(endpoint.to_owned());
        Joining(self, endpoint)
    }

    /// Whether several nodes are on this machine, and may want the same of its engine at once.
    fn is_shared(&self) -> bool {
        self.wanted.borrow().as_ref().is_some_and(|wanted| wanted.data_path.is_loopback())
    }

    async fn change(self: &Arc<Self>, request: Request) -> Answer {
        let mut networks = self.networks.lock().await;
        // Before the memory has a container whose plug is still to be made.
        let looked = self.look(&mut networks.seen).await;
        if let Request::Join(endpoint, sandbox) = &request {
            self.refuse_taken(endpoint, sandbox).await?;
        }
        if let Request::HostPorts(endpoint, ports) = &request {
            self.refuse_taken_ports(endpoint, ports).await?;
        }
        let (answer, joins) = self.note(request).await?;
        let made = match looked {
            Ok(()) => self.make_so(&mut networks, joins.as_ref()).await,
            Err(error) => Err(error),
        };
        if networks.seen.is_none() {
            self.again.notify_one();
        }
        if joins.is_none() { answer } else { made.map_err(Refusal::from).and(answer) }
    }

    /// Keeps a container from an address that another one here has. An engine that was killed leaves ends behind, and
    /// the container that starts may be the one that such an end was of.
    async fn refuse_taken(&self, endpoint: &str, sandbox: &str) -> Result<(), Refusal> {
        let (shared, wanted) = (self.state.borrow().shared(endpoint, sandbox), self.wanted.borrow().clone());
        let Some(wanted) = wanted else { return Ok(()) };
        for (network, address, other) in shared {
            // One that is about to stop may have lost its address to a task.
            if wanted.is_taken_here(&network, address) && self.fabric.is_there(&other).await {
                return Err(Refusal::Taken(address));
            }
        }
        Ok(())
    }

    /// Keeps a container from ports on which something else on the machine listens, and would hear no more. Those that
    /// lead to it already stay its own, whoever listens there by now.
    async fn refuse_taken_ports(&self, endpoint: &str, ports: &[driver::HostPort]) -> Result<(), Refusal> {
        let known = self.state.borrow().endpoints.get(endpoint).map(|endpoint| endpoint.host_ports.clone());
        let known = BTreeSet::from_iter(known.unwrap_or_default());
        let new = ports.iter().filter(|port| !known.contains(port));
        let new: Vec<_> = new.map(|port| (port.protocol, port.published, port.host_ip)).collect();
        if new.is_empty() {
            return Ok(());
        }
        self.fabric.find_taken_port(new).await?.map_or(Ok(()), |port| Err(Refusal::PortTaken(port)))
    }

    /// The answer, once what has to be remembered is on disk, and whoever is to be plugged in before the engine has it.
    async fn note(self: &Arc<Self>, request: Request) -> Result<(Answer, Option<Join>), Refusal> {
        let _turn = self.memory.lock().await;
        let before = Arc::clone(&self.state.borrow());
        if let Request::CreateNetwork(_, network) = &request
            && self.is_shared()
            && before.networks.values().any(|known| known.id == network.id && known.subnets == network.subnets)
        {
            return Err(Refusal::Twin(network.id.clone()));
        }
        // The engine says so once, whatever it is answered.
        let takes_away = matches!(request, Request::Leave(_) | Request::DeleteEndpoint(_) | Request::DeleteNetwork(_));
        let (after, answer, joins) = answer(State::clone(&before), request);
        if after != *before {
            self.remember(after, takes_away).await?;
        }
        Ok((answer, joins))
    }

    /// What only `takes_away` is true whether it can be written or not, and is written with the next change.
    async fn remember(self: &Arc<Self>, state: State, takes_away: bool) -> Result<(), Refusal> {
        let failed = |error: io::Error| Refusal::Disk(self.path.display().to_string(), error.to_string());
        let bytes = rmp_serde::to_vec_named(&state).map_err(|error| failed(io::Error::other(error)))?;
        match self.disk.write_atomic(&self.path, bytes.into(), 0o600).await.map_err(failed) {
            Err(error) if takes_away => {
                tracing::warn!(%error, "what containers have left is not forgotten for good yet")
            }
            written => written?,
        }
        self.names.leave_to_others(state.with_resolvers());
        let before = self.state.send_replace(Arc::new(state));
        self.part(&before);
        Ok(())
    }
}

// === The kernel's networks ===

impl DataPath {
    /// Looks at the kernel, unless it is known what is there.
    async fn look(self: &Arc<Self>, seen: &mut Option<Seen>) -> Result<(), FabricError> {
        if seen.is_none() {
            let (segments, ingress) = (self.fabric.see().await?, self.fabric.see_ingress().await?);
            self.forget_ended(&segments, &ingress).await;
            *seen = Some(Seen { uplink: None, segments, ingress, identities: BTreeMap::new() });
        }
        Ok(())
    }

    /// Makes the kernel as it should be, and then plugs in whoever joins, whose outcome it is where there is any: what fails elsewhere
    /// does not concern a container. After a failure nothing is certain.
    async fn make_so(self: &Arc<Self>, networks: &mut Networks, joins: Option<&Join>) -> Result<(), FabricError> {
        let Some(mut known) = networks.seen.take() else { return Ok(()) };
        let (state, wanted) = (Arc::clone(&self.state.borrow()), self.wanted.borrow().clone());
        let mut made = Ok(());
        if let Some(wanted) = wanted {
            let (segments, ingress) = self.due(&mut known, &state, &wanted).await?;
            let (steps, changes) = (step(&segments, &known.segments), changes(&ingress, &known.ingress));
            networks.servers.make_way(&steps).await;
            made = self.carry_out(&mut known, &steps).await;
            made = made.and(self.change_ingress(&mut known, &changes).await);
            let ids = ids(&wanted, &state);
            // Who connects to a virtual address before its container knows it waits for a second. Whoever joins needs its names at once.
            if joins.is_none() && self.names.lack_a_service(&wanted) {
                networks.next_names = Some(wanted);
            } else {
                networks.next_names = None;
                self.names.tell(wanted);
            }
            made = made.and(networks.servers.serve(&*self.fabric, &known.segments, &ids).await);
        }
        let joined = match joins {
            None => Ok(()),
            Some(Join::Network(network, plug)) => {
                let plug = Step { network: *network, change: Change::Plug(plug.clone()) };
                self.carry_out(&mut known, &[plug]).await
            }
            Some(Join::Ingress(name, container)) => self.join_ingress(&mut known, name, container).await,
        };
        let joined = joined.and(self.identify(&mut known, &state).await);
        if made.is_ok() && joined.is_ok() {
            networks.seen = Some(known);
        }
        // What failed first says best why.
        if joins.is_none() || joined.is_err() { made.and(joined) } else { Ok(()) }
    }

    /// What the kernel should have.
    async fn due(
        self: &Arc<Self>,
        known: &mut Seen,
        state: &State,
        wanted: &Wanted,
    ) -> Result<(Segments, Ingress), FabricError> {
        if wanted.networks.is_empty() && !state.is_used() {
            *self.local.lock() = None;
            return Ok((Segments::new(), Ingress::default()));
        }
        let uplink = match known.uplink {
            Some((address, uplink)) if address == wanted.data_path && address == uplink.local => uplink,
            _ => self.uplink(wanted).await?,
        };
        known.uplink = Some((wanted.data_path, uplink));
        Ok((segments(wanted, state, uplink), ingress(wanted, state, uplink)))
    }

    /// Carries out steps, network by network; the first failure is what is said of them.
    async fn carry_out(&self, known: &mut Seen, steps: &[Step]) -> Result<(), FabricError> {
        let mut outcome = Ok(());
        for steps in steps.chunk_by(|one, next| one.network == next.network) {
            let applied = tokio::time::timeout(APPLY_LIMIT, self.fabric.apply(steps)).await;
            let late = |_| Err(FabricError::new(format!("change network {}", steps[0].network), "it takes too long"));
            match applied.unwrap_or_else(late) {
                Ok(()) => steps.iter().for_each(|step| after(&mut known.segments, step)),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }

    /// Keeps containers from each other's addresses: whoever joins does not speak before.
    async fn identify(&self, known: &mut Seen, state: &State) -> Result<(), FabricError> {
        known.identities.retain(|network, _| known.segments.contains_key(network));
        for network in known.segments.keys() {
            let mut containers = Identities::default();
            for (plug, endpoint) in state.plugged(*network) {
                containers.put(plug, endpoint.mac, endpoint.addresses.iter().map(|address| address.addr()));
            }
            if known.identities.get(network) != Some(&containers) {
                self.fabric.identify(*network, containers.clone()).await?;
                known.identities.insert(*network, containers);
            }
        }
        Ok(())
    }

    async fn change_ingress(&self, known: &mut Seen, changes: &[IngressChange]) -> Result<(), FabricError> {
        if changes.is_empty() {
            return Ok(());
        }
        let changed = tokio::time::timeout(APPLY_LIMIT, self.fabric.change_ingress(changes)).await;
        let late = |_| Err(FabricError::new("change the ingress network", "it takes too long"));
        changed.unwrap_or_else(late)?;
        changes.iter().for_each(|change| known.ingress.after(change));
        Ok(())
    }

    /// The rules keep a container from what the machine offers to itself alone, so they are there first.
    async fn join_ingress(&self, known: &mut Seen, name: &PlugName, container: &Container) -> Result<(), FabricError> {
        self.publish().await?;
        self.change_ingress(known, &[IngressChange::Plug(name.clone(), container.clone())]).await
    }

    /// A container whose plug is gone has ended without a word from the engine: its addresses may be another's by now. The engine removes its
    /// end at once, and says so once: one that is still there after a while was removed while nobody listened.
    async fn forget_ended(self: &Arc<Self>, segments: &Segments, ingress: &Ingress) {
        let _turn = self.memory.lock().await;
        let before = Arc::clone(&self.state.borrow());
        let mut after = State::clone(&before);
        {
            let (mut unplugged, joining) = (self.unplugged.lock(), self.joining.lock());
            unplugged.retain(|id, _| before.endpoints.get(id).is_some_and(|endpoint| endpoint.sandbox.is_none()));
            after.endpoints.retain(|id, endpoint| {
                endpoint.sandbox.is_some()
                    || joining.contains(id)
                    || unplugged.entry(id.clone()).or_insert_with(Instant::now).elapsed() < UNPLUGGED_MAX
            });
        }
        for (id, endpoint) in &mut after.endpoints {
            let is_plugged = |plug: PlugName| match before.networks.get(&endpoint.network) {
                Some(network) if network.ingress => ingress.containers.contains_key(&plug),
                Some(network) => segments.get(&network.vni).is_some_and(|segment| segment.plugs.contains(&plug)),
                None => false,
            };
            if !PlugName::of_endpoint(id).is_some_and(is_plugged) {
                endpoint.sandbox = None;
            }
        }
        if after != *before
            && let Err(error) = self.remember(after, true).await
        {
            tracing::warn!(%error, "containers that have ended are still remembered");
        }
    }
}

/// Whether the kernel has nothing of it: a container's end is there from when it joins until it leaves.
fn is_of_memory(request: &Request, state: &State) -> bool {
    match request {
        Request::CreateEndpoint(_) => true,
        Request::DeleteEndpoint(id) => state.endpoints.get(id).is_none_or(|endpoint| endpoint.sandbox.is_none()),
        _ => false,
    }
}

/// Which networks of the swarm the kernel's are.
fn ids(wanted: &Wanted, state: &State) -> BTreeMap<Vni, NetworkId> {
    let known = state.networks.values().map(|network| (network.vni, network.id.clone()));
    known.chain(wanted.networks.values().map(|network| (network.vni, network.id.clone()))).collect()
}

// === Who new connections go to ===

impl DataPath {
    /// Makes this machine's published ports lead where they should.
    async fn publish(&self) -> Result<(), FabricError> {
        let _turn = self.publishing.lock().await;
        let Some(wanted) = self.wanted.borrow().clone() else { return Ok(()) };
        let state = Arc::clone(&self.state.borrow());
        let plugged = state.networks.values().map(|network| network.vni);
        let plugged = plugged.filter(|network| state.plugged(*network).next().is_some());
        let local = self.local.lock().unwrap_or(wanted.data_path);
        self.fabric.publish((mesh(&wanted, state.host_ports()), senders(&wanted, local, plugged))).await
    }

    /// Makes a container's new connections go where they should; `false` when it is not there, yet or any more.
    async fn balance(&self, sandbox: &str) -> Result<bool, FabricError> {
        let Some(wanted) = self.wanted.borrow().clone() else { return Ok(true) };
        let state = Arc::clone(&self.state.borrow());
        let Some(names) = self.in_containers.redirect(&*self.fabric, sandbox, &wanted, &state).await else {
            return Ok(false);
        };
        let rules = || {
            let (newest, state) = (self.wanted.borrow().clone(), Arc::clone(&self.state.borrow()));
            let mut rules = self.services.of(sandbox, newest.as_ref().unwrap_or(&wanted), &state);
            rules.redirect(names);
            rules
        };
        self.fabric.balance(sandbox, &rules).await
    }

    async fn balance_all(&self) -> Result<(), FabricError> {
        let state = Arc::clone(&self.state.borrow());
        let sandboxes: Vec<&str> = state.sandboxes().into_keys().collect();
        let mut outcome = Ok(());
        for some in sandboxes.chunks(BALANCED_AT_ONCE) {
            for balanced in join_all(some.iter().map(|sandbox| self.balance(sandbox))).await {
                outcome = outcome.and(balanced.map(drop));
            }
        }
        outcome
    }

    /// Gives a container that was plugged in its virtual addresses. Older engines make the sandbox only after the answer to that, and
    /// before they start the container's first process: whatever that asks for first waits until it can be reached.
    async fn introduce(self: &Arc<Self>, endpoint: &str) -> Result<(), Refusal> {
        let state = Arc::clone(&self.state.borrow());
        let Some(endpoint) = state.endpoints.get(endpoint) else { return Ok(()) };
        let (Some(sandbox), Some(network)) = (endpoint.sandbox.clone(), state.networks.get(&endpoint.network)) else {
            return Ok(());
        };
        if network.ingress || self.balance(&sandbox).await? {
            return Ok(());
        }
        let askers = endpoint.addresses.iter().map(|address| (network.id.clone(), address.addr()));
        let (hold, data_path) = (self.names.hold(askers.collect()), Arc::clone(self));
        self.tasks.spawn("a new container's virtual addresses", async move {
            let _until_then = hold;
            while data_path.state.borrow().sandboxes().contains_key(sandbox.as_str()) {
                match data_path.balance(&sandbox).await {
                    Ok(false) => tokio::time::sleep(SANDBOX_PAUSE).await,
                    Ok(true) => return,
                    Err(_) => return data_path.again.notify_one(),
                }
            }
        });
        Ok(())
    }

    /// Takes virtual addresses from containers that have left networks since then, and may go on without them.
    fn part(self: &Arc<Self>, before: &State) {
        let now = Arc::clone(&self.state.borrow());
        let now = now.sandboxes();
        let has_left = |(sandbox, networks): (&str, _)| {
            let stays = now.get(sandbox).is_some_and(|now| now.is_superset(&networks));
            (!stays).then(|| sandbox.to_owned())
        };
        for sandbox in before.sandboxes().into_iter().filter_map(has_left) {
            let data_path = Arc::clone(self);
            self.tasks.spawn("a container leaves a network", async move {
                if let Err(error) = data_path.balance(&sandbox).await {
                    tracing::debug!(%error, "a container keeps virtual addresses of a network that it left");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests;
