//! A machine's networks: what its kernel has of them, and what its engine asks of its driver, which is the node's own data path.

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

/// Between two looks for containers that have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After so long the engine gives up a start that hangs, whether somebody still waits for it or not.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A machine's networks.
pub(super) struct HostNetwork {
    /// The kernel's part. It outlives the daemon, and no loss of power.
    pub(super) fabric: Arc<MemoryFabric>,
    /// The containers that are plugged in, by id.
    attached: Mutex<BTreeMap<String, AttachedContainer>>,
    daemon: Mutex<Option<DaemonState>>,
    /// The engine makes a container's sandbox only when the driver has answered.
    has_late_sandboxes: bool,
}

struct AttachedContainer {
    since: Instant,
    /// The engine's.
    endpoints: Vec<String>,
}

/// What there is while the daemon runs.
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

    /// Starts the daemon's part.
    pub(super) async fn start(
        self: &Arc<Self>,
        engine: &EmbeddedEngine,
        env: &Env,
        networks: &mut NodeNetworks,
        tasks: &Tasks,
    ) {
        // The engine had nobody to tell that these have ended.
        self.exited_containers(engine).iter().for_each(|container| drop(self.remove_interfaces(container)));
        let data_path = node::start_data_path(self.fabric.clone(), DATA_DIR.as_ref(), env, networks, tasks).await;
        let data_path = data_path.expect("what the driver wrote it can read");
        *self.daemon.lock() = Some(DaemonState { data_path, desired: networks.desired.subscribe() });
        let (host_network, engine) = (self.clone(), engine.clone());
        tasks.spawn("the engine's networks", async move {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                for container in host_network.exited_containers(&engine) {
                    host_network.detach(&container).await;
                }
            }
        });
    }

    /// The daemon is gone.
    pub(super) fn forget_daemon(&self) {
        *self.daemon.lock() = None;
    }

    /// All that was in the machine's memory is gone.
    pub(super) fn lose_power(&self) {
        self.fabric.overlays().clear();
        self.fabric.sandboxes().clear();
        *self.fabric.ingress() = Ingress::default();
        *self.fabric.published() = HostRules::default();
        self.attached.lock().clear();
    }

    /// What the node was told of networks.
    pub(super) fn desired_networks(&self) -> Option<Arc<DesiredNetworks>> {
        self.daemon.lock().as_ref().and_then(|daemon| daemon.desired.borrow().clone())
    }

    /// Containers that are plugged in and have ended.
    fn exited_containers(&self, engine: &EmbeddedEngine) -> Vec<String> {
        let attached = self.attached.lock();
        if attached.is_empty() {
            return Vec::new();
        }
        let phases: BTreeMap<String, ContainerPhase> =
            engine.containers().into_iter().map(|c| (c.id, c.phase)).collect();
        let has_ended = |(id, attached): &(&String, &AttachedContainer)| match phases.get(*id) {
            None | Some(ContainerPhase::Exited) => true,
            Some(ContainerPhase::Created) => attached.since.elapsed() > START_TIMEOUT,
            Some(_) => false,
        };
        attached.iter().filter(has_ended).map(|(id, _)| id.clone()).collect()
    }

    /// What the kernel does when a container ends: its network namespace goes, and with it the plugs. Returns the engine's endpoints.
    fn remove_interfaces(&self, container: &str) -> Vec<String> {
        let endpoints = self.attached.lock().remove(container).map(|attached| attached.endpoints).unwrap_or_default();
        for plug in endpoints.iter().filter_map(|endpoint| VethName::from_endpoint_id(endpoint)) {
            self.fabric.overlays().values_mut().for_each(|segment| _ = segment.veths.remove(&plug));
            self.fabric.ingress().containers.remove(&plug);
        }
        self.fabric.sandboxes().remove(&sandbox_path(container));
        endpoints
    }

    /// One request of the engine's.
    async fn call_driver(&self, method: &str, body: Value) -> Result<(), EngineError> {
        let data_path = self.daemon.lock().as_ref().map(|daemon| daemon.data_path.clone());
        let data_path = data_path.ok_or_else(|| EngineError::Failed("the network driver does not answer".into()))?;
        let request = DriverRequest::parse(method, body.to_string().as_bytes());
        let request = request.map_err(|error| EngineError::Failed(error.to_string()))?;
        data_path.handle(request).await.map(drop).map_err(|error| EngineError::Failed(error.to_string()))
    }
}

/// Where a container's network namespace is.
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
            let new = || AttachedContainer { since: Instant::now(), endpoints: Vec::new() };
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

    async fn detach(&self, container: &str) {
        for endpoint in self.remove_interfaces(container) {
            for method in ["NetworkDriver.Leave", "NetworkDriver.DeleteEndpoint"] {
                // It has ended whatever the driver says.
                let _ignored = self.call_driver(method, json!({ "EndpointID": endpoint, "NetworkID": "" })).await;
            }
        }
    }
}
