//! Container networking on a simulated host. [`HostNetwork`] holds an in-memory model of the kernel's network state. It
//! also forwards the container engine's network driver calls to [`DataPath`], the driver used in production.

use super::host::DATA_DIR;
use agent::NodeNetworks;
use async_trait::async_trait;
use engine::embedded::NetworkDriver;
use engine::{ContainerPhase, EmbeddedEngine, EngineError, NetworkEndpoint, NewNetwork};
use ipnet::IpNet;
use network::balance::{HostRules, VipRules};
use network::driver::DriverRequest;
use network::ingress::Ingress;
use network::{DataPath, DesiredNetworks, MemoryFabric, VethName};
use parking_lot::Mutex;
use seams::{Env, Tasks};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often to check for containers that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an attached container may take to start. After that, it is treated as exited, because the engine abandons a
/// hung start even if no caller is waiting for it.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The network state of one host.
pub(super) struct HostNetwork {
    /// The kernel state. It survives a daemon restart, but not a power loss.
    pub(super) fabric: Arc<MemoryFabric>,
    /// The containers that are attached to networks, by ID.
    attached: Mutex<BTreeMap<String, AttachedContainer>>,
    daemon: Mutex<Option<DaemonState>>,
    /// Whether the engine creates a container's sandbox (network namespace) only after the driver has responded.
    has_late_sandboxes: bool,
}

struct AttachedContainer {
    since: Instant,
    /// Until it has started, a resumed container still shows its earlier exit.
    has_started: bool,
    /// The engine's endpoint IDs.
    endpoints: Vec<String>,
}

/// The state that exists only while the daemon runs.
struct DaemonState {
    data_path: Arc<DataPath>,
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
}

// === impl HostNetwork ===

impl HostNetwork {
    pub(super) fn new(has_late_sandboxes: bool) -> Arc<HostNetwork> {
        let (fabric, attached, daemon) = (Arc::default(), Mutex::default(), Mutex::default());
        Arc::new(HostNetwork { fabric, attached, daemon, has_late_sandboxes })
    }

    /// Starts the daemon's data path.
    pub(super) async fn start(
        self: &Arc<Self>,
        engine: &EmbeddedEngine,
        env: &Env,
        networks: &mut NodeNetworks,
        tasks: &Tasks,
    ) {
        // These containers exited while the daemon was down, so the engine could not notify the driver.
        self.exited_containers(engine).iter().for_each(|container| drop(self.remove_interfaces(container)));
        let data_path = node::start_data_path(self.fabric.clone(), DATA_DIR.as_ref(), env, networks, tasks).await;
        let data_path = data_path.expect("the driver can read its own state");
        *self.daemon.lock() = Some(DaemonState { data_path, desired: networks.desired.subscribe() });
        let (host_network, engine) = (self.clone(), engine.clone());
        tasks.spawn("detach exited containers", async move {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                for container in host_network.exited_containers(&engine) {
                    host_network.detach(&container).await;
                }
            }
        });
    }

    /// Drops the state of a daemon that has exited.
    pub(super) fn forget_daemon(&self) {
        *self.daemon.lock() = None;
    }

    /// Clears all kernel state.
    pub(super) fn lose_power(&self) {
        self.fabric.overlays().clear();
        self.fabric.sandboxes().clear();
        *self.fabric.ingress() = Ingress::default();
        *self.fabric.published() = HostRules::default();
        self.attached.lock().clear();
    }

    /// Returns the network configuration that the node has received.
    pub(super) fn desired_networks(&self) -> Option<Arc<DesiredNetworks>> {
        self.daemon.lock().as_ref().and_then(|daemon| daemon.desired.borrow().clone())
    }

    /// Returns the attached containers that have exited.
    fn exited_containers(&self, engine: &EmbeddedEngine) -> Vec<String> {
        let attached = self.attached.lock();
        if attached.is_empty() {
            return Vec::new();
        }
        let phases: BTreeMap<String, ContainerPhase> =
            engine.containers().into_iter().map(|c| (c.id, c.phase)).collect();
        let has_ended = |(id, attached): &(&String, &AttachedContainer)| match phases.get(*id) {
            None => true,
            Some(ContainerPhase::Exited | ContainerPhase::Created) => {
                attached.has_started || attached.since.elapsed() > START_TIMEOUT
            }
            Some(_) => false,
        };
        attached.iter().filter(has_ended).map(|(id, _)| id.clone()).collect()
    }

    /// Removes an exited container's network namespace and interfaces, as the kernel does. Returns the engine's
    /// endpoint IDs.
    fn remove_interfaces(&self, container: &str) -> Vec<String> {
        let endpoints = self.attached.lock().remove(container).map(|attached| attached.endpoints).unwrap_or_default();
        for plug in endpoints.iter().filter_map(|endpoint| VethName::from_endpoint_id(endpoint)) {
            self.fabric.overlays().values_mut().for_each(|segment| _ = segment.veths.remove(&plug));
            self.fabric.ingress().containers.remove(&plug);
        }
        self.fabric.sandboxes().remove(&sandbox_path(container));
        endpoints
    }

    /// Sends one request from the engine to the driver.
    async fn call_driver(&self, method: &str, body: Value) -> Result<(), EngineError> {
        let data_path = self.daemon.lock().as_ref().map(|daemon| daemon.data_path.clone());
        let data_path = data_path.ok_or_else(|| EngineError::Failed("the network driver does not answer".into()))?;
        let request = DriverRequest::parse(method, body.to_string().as_bytes());
        let request = request.map_err(|error| EngineError::Failed(error.to_string()))?;
        data_path.handle(request).await.map(drop).map_err(|error| EngineError::Failed(error.to_string()))
    }
}

/// Returns the path of a container's network namespace.
pub(super) fn sandbox_path(container: &str) -> String {
    format!("/var/run/docker/netns/{}", &container[..12])
}

#[async_trait]
impl NetworkDriver for HostNetwork {
    async fn create_network(&self, id: &str, network: &NewNetwork) -> Result<(), EngineError> {
        let pools = |is_ipv6: bool| -> Vec<Value> {
            let subnets = network.subnets.iter().filter(|(subnet, _)| subnet.addr().is_ipv6() == is_ipv6);
            subnets.map(|(subnet, gateway)| json!({ "Pool": subnet, "Gateway": gateway })).collect()
        };
        let options = json!({
            "com.docker.network.generic": network.options,
            "com.docker.network.internal": network.internal,
        });
        let body = json!({ "NetworkID": id, "Options": options, "IPv4Data": pools(false), "IPv6Data": pools(true) });
        self.call_driver("NetworkDriver.CreateNetwork", body).await
    }

    async fn delete_network(&self, id: &str) -> Result<(), EngineError> {
        self.call_driver("NetworkDriver.DeleteNetwork", json!({ "NetworkID": id })).await
    }

    async fn attach(
        &self,
        container: &str,
        attachments: &[(String, NewNetwork, NetworkEndpoint)],
    ) -> Result<(), EngineError> {
        let sandbox = sandbox_path(container);
        if !self.has_late_sandboxes {
            self.fabric.sandboxes().insert(sandbox.clone(), VipRules::default());
        }
        for (n, (id, network, attachment)) in attachments.iter().enumerate() {
            let endpoint = format!("{n:02x}{container}");
            let new = || AttachedContainer { since: Instant::now(), has_started: false, endpoints: Vec::new() };
            self.attached.lock().entry(container.to_owned()).or_insert_with(new).endpoints.push(endpoint.clone());
            let with_prefix = |is_ipv6: bool| {
                let address = attachment.addresses.iter().find(|address| address.is_ipv6() == is_ipv6)?;
                let subnet = network.subnets.iter().find(|(subnet, _)| subnet.contains(address))?;
                IpNet::new(*address, subnet.0.prefix_len()).ok()
            };
            let text = |is_ipv6| with_prefix(is_ipv6).map(|net| net.to_string()).unwrap_or_default();
            let interface = json!({ "Address": text(false), "AddressIPv6": text(true) });
            let body = json!({ "NetworkID": id, "EndpointID": endpoint, "Interface": interface, "Options": attachment.options });
            self.call_driver("NetworkDriver.CreateEndpoint", body).await?;
            let body = json!({ "NetworkID": id, "EndpointID": endpoint, "SandboxKey": sandbox });
            self.call_driver("NetworkDriver.Join", body).await?;
        }
        self.fabric.sandboxes().entry(sandbox).or_default();
        Ok(())
    }

    fn started(&self, container: &str) {
        self.attached.lock().get_mut(container).into_iter().for_each(|attached| attached.has_started = true);
    }

    async fn detach(&self, container: &str) {
        for endpoint in self.remove_interfaces(container) {
            for method in ["NetworkDriver.Leave", "NetworkDriver.DeleteEndpoint"] {
                // The container has exited regardless of the driver's response.
                let _ignored = self.call_driver(method, json!({ "EndpointID": endpoint, "NetworkID": "" })).await;
            }
        }
    }
}
