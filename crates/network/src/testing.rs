//! Builders for desired network states in tests. Other crates enable the `testing` feature in their
//! `[dev-dependencies]`. The local node is 192.0.2.1.

use crate::{DesiredNetworks, Uplink};
use ipnet::IpNet;
use model::{
    EncryptionStage, EndpointMode, EndpointRecord, KeysRecord, Meta, Network, NetworkId, NetworkSpec, NodeRecord,
    PortConfig, Protocol, PublishMode, ServiceId, ServiceRecord, SharedKey, Subnet, Vni,
};
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;
use std::sync::Arc;

pub use crate::tunnel::fuzzing::{reassemble_frames, reencode_path_message, split_frame};

/// This node's data-path address.
pub const NODE: &str = "192.0.2.1";

/// This node's uplink.
pub const UPLINK: Uplink = Uplink { local: IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), mtu: 1500 };

/// Builds an object ID by padding `number` with zeros.
pub fn id<T: FromStr<Err: std::fmt::Debug>>(number: usize) -> T {
    format!("{number:025}").parse().expect("25 digits are an id")
}

/// Parses an address.
pub fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Parses space-separated addresses.
pub fn addresses(text: &str) -> Vec<IpAddr> {
    text.split_whitespace().map(address).collect()
}

/// Returns a desired state without networks.
pub fn no_networks() -> DesiredNetworks {
    DesiredNetworks::empty(address(NODE), 4789)
}

/// Builds a network from space-separated subnets. The first host address of each subnet is its gateway. The network is
/// internal if `name` starts with `internal`. It is the ingress network if `name` is `ingress`.
pub fn network(number: usize, name: &str, subnets: &str) -> Network {
    let subnets = subnets.split_whitespace().map(|text| {
        let subnet: IpNet = text.parse().expect("a subnet");
        Subnet { subnet, range: None, gateway: subnet.hosts().next().expect("a host address"), reserved: Vec::new() }
    });
    let spec = NetworkSpec::named(name.parse().expect("a name"));
    Network {
        id: id(number),
        meta: Meta::default(),
        spec: NetworkSpec { internal: name.starts_with("internal"), ingress: name == "ingress", ..spec },
        vni: Vni(Vni::FIRST.0 + u32::try_from(number).expect("a small number")),
        subnets: subnets.collect(),
    }
}

/// Adds a [`network`].
pub fn put_network(desired: &mut DesiredNetworks, number: usize, name: &str, subnets: &str) -> NetworkId {
    let network = network(number, name, subnets);
    let id = network.id.clone();
    desired.networks.insert(id.clone(), Arc::new(network));
    id
}

/// Sets the encryption stage, and gives every network a key.
pub fn set_encryption(desired: &mut DesiredNetworks, stage: EncryptionStage) {
    desired.encryption = stage;
    for network in desired.networks.keys() {
        let record = KeysRecord { network: network.clone(), keys: vec![SharedKey { id: 1, key: [1; 32] }] };
        desired.keys.insert(network.clone(), Arc::new(record));
    }
}

/// Adds or replaces a service. `names` holds its name and aliases, separated by spaces.
pub fn put_service(desired: &mut DesiredNetworks, network: &NetworkId, number: usize, names: &str, vips: &str) {
    let service: ServiceId = id(number);
    let mut names = names.split_whitespace();
    let addresses = addresses(vips);
    let record = ServiceRecord {
        network: network.clone(),
        service: service.clone(),
        name: names.next().expect("a name").parse().expect("a service's name"),
        aliases: names.map(str::to_owned).collect(),
        mode: if addresses.is_empty() { EndpointMode::DnsRr } else { EndpointMode::Vip },
        addresses,
        ports: Vec::new(),
        prefer_local: false,
        local_ports: Default::default(),
        shutdown_delay: None,
        has_routes: false,
        stack: None,
        copy_of: None,
    };
    desired.services.insert((network.clone(), service), Arc::new(record));
}

/// Publishes a service's port 80 on every node, over TCP and UDP.
pub fn publish(desired: &mut DesiredNetworks, ingress: &NetworkId, service: usize, published_port: u16) {
    let port = |protocol| PortConfig {
        name: String::new(),
        protocol,
        target_port: 80,
        published_port,
        mode: PublishMode::Ingress,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    };
    let record = desired.services.get_mut(&(ingress.clone(), id(service))).expect("the service was added");
    Arc::make_mut(record).ports = vec![port(Protocol::Tcp), port(Protocol::Udp)];
}

/// Adds the nodes with these data-path addresses to the ingress network.
pub fn put_nodes<'a>(desired: &mut DesiredNetworks, ingress: &NetworkId, nodes: impl IntoIterator<Item = &'a str>) {
    for (number, node) in nodes.into_iter().enumerate() {
        let record = NodeRecord { network: ingress.clone(), node: id(number), data_path: address(node) };
        desired.nodes.insert((ingress.clone(), id(number)), Arc::new(record));
    }
}

/// Adds or changes a container of a service, on this node.
pub fn put_container(
    desired: &mut DesiredNetworks,
    network: &NetworkId,
    (service, number): (usize, usize),
    name: &str,
    at: &str,
    is_ready: bool,
) {
    put_container_on(desired, network, NODE, (service, number), name, at, is_ready);
}

/// Adds or changes a container of a service, on the node with this data-path address.
pub fn put_container_on(
    desired: &mut DesiredNetworks,
    network: &NetworkId,
    node: &str,
    (service, number): (usize, usize),
    name: &str,
    at: &str,
    is_ready: bool,
) {
    let record = EndpointRecord {
        network: network.clone(),
        task: id(number),
        service: id(service),
        is_standalone: false,
        default_route_port: None,
        name: name.into(),
        aliases: Vec::new(),
        addresses: addresses(at),
        node: id(1),
        data_path: address(node),
        is_ready,
        is_yet_to_start: false,
        is_starting: false,
        awaits_health_check: false,
        is_confined: false,
        network_order: 0,
    };
    desired.endpoints.insert(record.into());
}

/// Changes an existing container.
pub fn edit_container(
    desired: &mut DesiredNetworks,
    network: &NetworkId,
    number: usize,
    edit: impl FnOnce(&mut EndpointRecord),
) {
    let mut record = desired.endpoints.get(network, &id(number)).expect("the container was added").unpack();
    edit(&mut record);
    desired.endpoints.insert(record.into());
}

/// Builds network 1, `front`, with one service whose containers are ready. Each container is given as its addresses and
/// its node.
pub fn front<'a>(subnets: &str, containers: impl IntoIterator<Item = (&'a str, &'a str)>) -> DesiredNetworks {
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", subnets);
    for (number, (at, node)) in containers.into_iter().enumerate() {
        put_container_on(&mut desired, &front, node, (1, number), &format!("web.{number}"), at, true);
    }
    desired
}
