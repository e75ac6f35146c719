//! The members of a swarm network as `inspect` shows them: this node's containers, the peer nodes, and the services
//! with their tasks.

use crate::Api;
use crate::engine_proxy::attachable::SWARM_NETWORK_LABEL;
use crate::swarm::networks::NetworkView;
use docker_api::{EndpointResource, NetworkPeer, NetworkService, NetworkServiceTask};
use model::{Network, NodeId, PortConfig, ServiceId, TaskState};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use store::{ObjectId, Snapshot};

/// The length of the node ID prefix in the peer list.
const PEER_NAME_LEN: usize = 12;
/// How long to wait for the engine's container list. After a timeout, `inspect` responds without those containers.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(3);

/// The services, tasks and nodes on a network.
#[derive(Debug, Default)]
pub(super) struct NetworkMembers {
    services: BTreeMap<ServiceId, MemberService>,
    /// The tasks that accept connections.
    tasks: BTreeMap<ServiceId, Vec<MemberTask>>,
    nodes: BTreeMap<NodeId, IpAddr>,
}

#[derive(Debug)]
struct MemberService {
    name: String,
    address: Option<IpAddr>,
    ports: Vec<PortConfig>,
}

#[derive(Debug)]
struct MemberTask {
    id: String,
    /// The container name.
    name: String,
    address: Option<IpAddr>,
    data_path: IpAddr,
}

type Containers = BTreeMap<String, EndpointResource>;

// === impl NetworkMembers ===

impl NetworkMembers {
    /// Collects the members from a manager's state.
    pub(super) fn from_state(state: &Snapshot, network: &Network) -> NetworkMembers {
        let mut members = NetworkMembers::default();
        for user in state.users_of(&ObjectId::from(&network.id)) {
            match user {
                ObjectId::Service(id) => members.add_service(state, network, id),
                ObjectId::Task(id) => _ = members.add_task(state, network, id),
                _ => {}
            }
        }
        if network.spec.ingress {
            members.nodes.extend(state.nodes().filter_map(|n| Some((n.id.clone(), n.data_path()?))));
        }
        members
    }

    fn add_service(&mut self, state: &Snapshot, network: &Network, id: &ServiceId) {
        let Some(service) = state.service(id) else { return };
        let address = service.endpoint.addresses.iter().find(|a| a.network == network.id).map(|a| a.address.addr());
        let (name, ports) = (service.spec.name.to_string(), service.endpoint.ports.clone());
        self.services.insert(id.clone(), MemberService { name, address, ports });
    }

    fn add_task(&mut self, state: &Snapshot, network: &Network, id: &model::TaskId) -> Option<()> {
        let task = state.task(id)?;
        let node = state.node(task.node_id.as_ref()?)?;
        let data_path = node.data_path()?;
        self.nodes.insert(node.id.clone(), data_path);
        if task.status.state == TaskState::Running && task.should_run() {
            let attachment = task.attachments.iter().find(|a| a.network == network.id)?;
            let address = attachment.addresses.first().map(|a| a.addr());
            let endpoint = MemberTask { id: id.to_string(), name: task.name(), address, data_path };
            self.tasks.entry(task.service_id.clone()).or_default().push(endpoint);
        }
        Some(())
    }

    /// Collects the members from the view that a node received from its manager.
    pub(super) fn from_view(view: &NetworkView) -> NetworkMembers {
        let mut members = NetworkMembers::default();
        for s in &view.services {
            let address = s.addresses.first().copied();
            let service = MemberService { name: s.name.to_string(), address, ports: s.ports.clone() };
            members.services.insert(s.service.clone(), service);
        }
        for e in &view.endpoints {
            members.nodes.insert(e.node().clone(), e.data_path());
            if e.is_ready {
                let (id, address) = (e.task().to_string(), e.addresses().first().copied());
                let endpoint = MemberTask { id, name: e.name(), address, data_path: e.data_path() };
                members.tasks.entry(e.service.clone()).or_default().push(endpoint);
            }
        }
        members.nodes.extend(view.nodes.iter().map(|n| (n.node.clone(), n.data_path)));
        members
    }

    /// Returns the peer nodes, with `local_node` first.
    pub(super) fn peers(&self, local_node: Option<&NodeId>) -> Vec<NetworkPeer> {
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_key(|(id, _)| Some(*id) != local_node);
        let peer = |(id, address): (&NodeId, &IpAddr)| NetworkPeer {
            name: id.as_str().chars().take(PEER_NAME_LEN).collect(),
            ip: address.to_string(),
        };
        nodes.into_iter().map(peer).collect()
    }

    /// Returns the services by name, with their tasks. A task on the local node gets the same endpoint ID as its entry
    /// in `local_containers`. Other tasks use their task ID.
    fn services(&self, network: &Network, local_containers: &Containers) -> BTreeMap<String, NetworkService> {
        let ids: BTreeMap<&str, &str> =
            local_containers.values().map(|c| (c.name.as_str(), c.endpoint_id.as_str())).collect();
        let text = |address: Option<IpAddr>| address.map(|a| a.to_string()).unwrap_or_default();
        let task = |endpoint: &MemberTask| NetworkServiceTask {
            name: endpoint.name.clone(),
            endpoint_id: ids.get(endpoint.name.as_str()).copied().unwrap_or(&endpoint.id).to_owned(),
            endpoint_ip: text(endpoint.address),
            info: BTreeMap::from([("Host IP".to_owned(), endpoint.data_path.to_string())]),
        };
        let service = |(id, service): (&ServiceId, &MemberService)| {
            let ports = service.ports.iter().filter(|_| network.spec.ingress);
            let shown = NetworkService {
                vip: text(service.address),
                ports: ports.map(|p| format!("Target: {}, Publish: {}", p.target_port, p.published_port)).collect(),
                // Docker's IPVS index of the service. Swarmlite does not use IPVS.
                local_lb_index: 0,
                tasks: self.tasks.get(id).into_iter().flatten().map(task).collect(),
            };
            (service.name.clone(), shown)
        };
        self.services.iter().map(service).collect()
    }
}

// === impl Api ===

impl Api {
    /// Converts a network with its members. Services are included only if `verbose` is set.
    pub(super) async fn describe_network(
        &self,
        network: &Network,
        members: NetworkMembers,
        verbose: bool,
    ) -> docker_api::Network {
        // The engine does not know which stack a container belongs to.
        let containers = if self.grant().is_none() { self.containers_on(network).await } else { Containers::new() };
        let services = if verbose { members.services(network, &containers) } else { BTreeMap::new() };
        let peers = members.peers(self.deps().swarm.local().node_id.as_ref());
        let containers = Some(containers).filter(|c| !c.is_empty());
        docker_api::Network { containers, peers, services, ..convert::network(network) }
    }

    /// Returns this node's containers on the network, by ID. Empty if the engine does not respond.
    async fn containers_on(&self, network: &Network) -> Containers {
        let mut containers = self.containers_on_backing_network(network, network.spec.name.as_str()).await;
        // The swarm can add subnets to the ingress network as it fills up. Each added subnet is a separate network in
        // the engine, named `NAME.2`, `NAME.3` and so on.
        for number in (2..=network.subnets.len()).filter(|_| network.is_growable()) {
            containers
                .extend(self.containers_on_backing_network(network, &format!("{}.{number}", network.spec.name)).await);
        }
        containers
    }

    async fn containers_on_backing_network(&self, network: &Network, name: &str) -> Containers {
        let path = format!("/networks/{name}");
        let result = tokio::time::timeout(ENGINE_TIMEOUT, self.engine_json(&path)).await;
        let Ok(Ok(mut backing)) = result else { return Containers::new() };
        // Check that this engine network implements the swarm network. An unrelated local network may have the same
        // name.
        let is_backing = backing.get("Labels").is_some_and(|labels| labels[SWARM_NETWORK_LABEL] == network.id.as_str());
        let containers = backing.remove("Containers").filter(|_| is_backing);
        containers.and_then(|c| serde_json::from_value(c).ok()).unwrap_or_default()
    }
}
