//! Networks, and how services are reached.

use crate::go::{GoTime, omit};
use crate::{Driver, ObjectVersion};
use std::collections::BTreeMap;

bodies! {
    /// How a service is reached, as it is.
    pub struct Endpoint {
        /// What was asked for.
        "Spec" spec: EndpointSpec;
        /// Published ports.
        "Ports" ports: Vec<PortConfig>, "omit";
        /// Virtual addresses.
        "VirtualIPs" virtual_ips: Vec<EndpointVirtualIp>, "omit";
    }

    /// How a service is reached, as it was asked for.
    pub struct EndpointSpec {
        /// `vip` or `dnsrr`.
        "Mode" mode: String, "omit";
        /// Published ports.
        "Ports" ports: Vec<PortConfig>, "omit";
    }

    /// A published port.
    pub struct PortConfig {
        /// An optional name.
        "Name" name: String, "omit";
        /// `tcp`, `udp` or `sctp`.
        "Protocol" protocol: String, "omit";
        /// Port in the container.
        "TargetPort" target_port: u32, "omit";
        /// Port outside; 0 lets the swarm choose.
        "PublishedPort" published_port: u32, "omit";
        /// `ingress` or `host`.
        "PublishMode" publish_mode: String, "omit";
        /// The node addresses that the port is bound to; empty for all. Docker has no such field, so it appears only in a service's
        /// `Endpoint.Ports` and a task's status. A spec carries [`HOST_IP_LABEL`](crate::HOST_IP_LABEL) instead.
        "HostIPs" host_ips: Vec<std::net::IpAddr>, "omit";
    }

    /// A service's address in one network.
    pub struct EndpointVirtualIp {
        /// The network.
        "NetworkID" network_id: String, "omit";
        /// The address, with its prefix length.
        "Addr" addr: String, "omit";
    }

    /// A network that a task is in, and its addresses there.
    pub struct NetworkAttachment {
        /// The network, as it is in the swarm.
        "Network" network: SwarmNetwork;
        /// The task's addresses, with their prefix lengths.
        "Addresses" addresses: Vec<String>, "omit";
    }

    /// A network as a task has it: other fields than in a list of networks.
    pub struct SwarmNetwork {
        /// Its id.
        "ID" id: String;
        /// Its version.
        "Version" version: ObjectVersion;
        /// When it was created.
        "CreatedAt" created_at: GoTime;
        /// When it was last changed.
        "UpdatedAt" updated_at: GoTime;
        /// What was asked for.
        "Spec" spec: SwarmNetworkSpec;
        /// The driver, with what it was given.
        "DriverState" driver_state: Driver;
        /// The subnets that it has.
        "IPAMOptions" ipam_options: Option<IpamOptions>, "omit";
    }

    /// What was asked for in a network.
    pub struct SwarmNetworkSpec {
        /// Its name.
        "Name" name: String, "omit";
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
        /// The driver, with what it was asked for.
        "DriverConfiguration" driver_configuration: Option<Driver>, "omit";
        /// Containers get IPv6 addresses.
        "IPv6Enabled" ipv6_enabled: bool, "omit";
        /// There is no way out of it.
        "Internal" internal: bool, "omit";
        /// Containers that are no tasks may be connected to it.
        "Attachable" attachable: bool, "omit";
        /// It is the swarm's routing mesh.
        "Ingress" ingress: bool, "omit";
        /// The subnets that were asked for.
        "IPAMOptions" ipam_options: Option<IpamOptions>, "omit";
        /// `swarm`.
        "Scope" scope: String, "omit";
    }

    /// Where a network of the swarm has its addresses from.
    pub struct IpamOptions {
        /// The driver.
        "Driver" driver: Driver;
        /// The subnets.
        "Configs" configs: Vec<SwarmIpamConfig>, "omit";
    }

    /// A subnet of a network of the swarm.
    pub struct SwarmIpamConfig {
        /// The subnet, CIDR.
        "Subnet" subnet: String, "omit";
        /// The part of it that containers get addresses from, CIDR.
        "Range" range: String, "omit";
        /// The gateway's address.
        "Gateway" gateway: String, "omit";
    }

    /// A network that tasks are in.
    pub struct NetworkAttachmentConfig {
        /// Its id or name.
        "Target" target: String, "omit";
        /// Further names of the tasks in it.
        "Aliases" aliases: Vec<String>, "omit";
        /// Options for its driver.
        "DriverOpts" driver_opts: BTreeMap<String, String>, "omit";
    }
    /// A network.
    pub struct Network {
        /// Its name.
        "Name" name: String;
        /// Its id.
        "Id" id: String;
        /// When it was created.
        "Created" created: GoTime;
        /// `local` for one of a node's own engine, `swarm` for one of the swarm.
        "Scope" scope: String;
        /// Such as `bridge` or `overlay`.
        "Driver" driver: String;
        /// Containers get IPv4 addresses. Engines before API 1.48 do not say.
        "EnableIPv4" enable_ipv4: bool;
        /// Containers get IPv6 addresses.
        "EnableIPv6" enable_ipv6: bool;
        /// Where its addresses come from.
        "IPAM" ipam: Ipam;
        /// There is no way out of it.
        "Internal" internal: bool;
        /// Containers that are no tasks may be connected to it.
        "Attachable" attachable: bool;
        /// It is the swarm's routing mesh.
        "Ingress" ingress: bool;
        /// Where it has its configuration from.
        "ConfigFrom" config_from: ConfigFrom;
        /// It is only a configuration for others.
        "ConfigOnly" config_only: bool;
        /// What is connected to it on this node, by the container's id; `null` in a list of the swarm's networks.
        "Containers" containers: Option<BTreeMap<String, EndpointResource>>;
        /// Options of its driver.
        "Options" options: BTreeMap<String, String>;
        /// User labels; `null` where a network of the swarm has none.
        "Labels" labels: Option<BTreeMap<String, String>>;
        /// The nodes that take part in it.
        "Peers" peers: Vec<NetworkPeer>, "omit";
        /// The services in it, by name; only when asked for (`verbose`).
        "Services" services: BTreeMap<String, NetworkService>, "omit";
        /// Address usage. Since API 1.52, and only when one network is inspected.
        "Status" status: Option<NetworkStatus>, "omit";
    }

    /// The runtime state of a network.
    pub struct NetworkStatus {
        /// Address usage.
        "IPAM" ipam: IpamStatus;
    }

    /// The address usage of a network.
    pub struct IpamStatus {
        /// Usage by subnet, in CIDR notation.
        "Subnets" subnets: BTreeMap<String, SubnetStatus>, "omit";
    }

    /// The address usage of a subnet. Both counts saturate.
    pub struct SubnetStatus {
        /// Addresses that are allocated or reserved.
        "IPsInUse" ips_in_use: u64;
        /// Addresses of the subnet's IP range that are free.
        "DynamicIPsAvailable" dynamic_ips_available: u64;
    }

    /// `POST /networks/create`.
    pub struct NetworkCreate {
        /// Its name.
        "Name" name: String;
        /// Such as `bridge` or `overlay`; the server's default when it is empty.
        "Driver" driver: String;
        /// `local`, `swarm`, or nothing for the driver's own.
        "Scope" scope: String;
        /// Containers get IPv4 addresses, which is the default.
        "EnableIPv4" enable_ipv4: Option<bool>, "omit";
        /// Containers get IPv6 addresses.
        "EnableIPv6" enable_ipv6: Option<bool>, "omit";
        /// Where its addresses come from.
        "IPAM" ipam: Option<Ipam>;
        /// There shall be no way out of it.
        "Internal" internal: bool;
        /// Containers that are no tasks may be connected to it.
        "Attachable" attachable: bool;
        /// It shall be the swarm's routing mesh.
        "Ingress" ingress: bool;
        /// It is only a configuration for others.
        "ConfigOnly" config_only: bool;
        /// Where it has its configuration from.
        "ConfigFrom" config_from: Option<ConfigFrom>;
        /// Options for its driver.
        "Options" options: BTreeMap<String, String>;
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
    }

    /// The fields of [`NetworkCreate`] that decide whether the swarm or the local engine creates the network.
    pub struct NetworkKind {
        /// The network's name.
        "Name" name: String;
        /// Such as `bridge` or `overlay`.
        "Driver" driver: String;
        /// `local`, `swarm`, or empty.
        "Scope" scope: String;
        /// The network is the routing mesh.
        "Ingress" ingress: bool;
        /// The network is only a configuration for others.
        "ConfigOnly" config_only: bool;
    }

    /// The reply to the creation of a network.
    pub struct NetworkCreateResponse {
        /// The new network's id.
        "Id" id: String;
        /// Something the user should know.
        "Warning" warning: String;
    }

    /// The reply to `POST /networks/prune`.
    pub struct NetworkPruneResponse {
        /// Names of the networks that are gone.
        "NetworksDeleted" networks_deleted: Option<Vec<String>>;
    }

    /// Where a network has its configuration from.
    pub struct ConfigFrom {
        /// The network that is that configuration; empty when there is none.
        "Network" network: String;
    }

    /// Where a network's addresses come from.
    pub struct Ipam {
        /// `default`, or a plugin.
        "Driver" driver: String;
        /// Options for that driver.
        "Options" options: Option<BTreeMap<String, String>>;
        /// The subnets.
        "Config" config: Vec<IpamConfig>;
    }

    /// A subnet.
    pub struct IpamConfig {
        /// The subnet, CIDR.
        "Subnet" subnet: String, "omit";
        /// The part of it that containers get addresses from, CIDR.
        "IPRange" ip_range: String, "omit";
        /// The gateway's address.
        "Gateway" gateway: String, "omit";
        /// Addresses that no container gets, by name.
        "AuxiliaryAddresses" auxiliary_addresses: BTreeMap<String, String>, "omit";
    }

    /// A container in a network.
    pub struct EndpointResource {
        /// The container's name.
        "Name" name: String;
        /// The id of its connection.
        "EndpointID" endpoint_id: String;
        /// Its MAC address.
        "MacAddress" mac_address: String;
        /// Its address, with the prefix length.
        "IPv4Address" ipv4_address: String;
        /// Its address, with the prefix length; empty when it has none.
        "IPv6Address" ipv6_address: String;
    }

    /// A node that takes part in a network.
    pub struct NetworkPeer {
        /// The beginning of an id of the node.
        "Name" name: String;
        /// Its address.
        "IP" ip: String;
    }

    /// A service in a network.
    pub struct NetworkService {
        /// Its virtual address; empty when it has none.
        "VIP" vip: String;
        /// Published ports, as text.
        "Ports" ports: Vec<String>;
        /// The balancer's number for it on this node.
        "LocalLBIndex" local_lb_index: i64;
        /// Its tasks in the network.
        "Tasks" tasks: Vec<NetworkServiceTask>;
    }

    /// A task of a service in a network.
    pub struct NetworkServiceTask {
        /// The name of its container.
        "Name" name: String;
        /// The id of its connection.
        "EndpointID" endpoint_id: String;
        /// Its address.
        "EndpointIP" endpoint_ip: String;
        /// More about it: `Host IP` is its node's address.
        "Info" info: BTreeMap<String, String>;
    }

    /// `POST /networks/{id}/connect`.
    pub struct NetworkConnect {
        /// The container's id or name.
        "Container" container: String;
        /// How it is in the network.
        "EndpointConfig" endpoint_config: Option<EndpointSettings>, "omit";
    }

    /// The part of `POST /containers/create` that concerns network endpoints.
    pub struct ContainerCreate {
        /// The container's endpoints.
        "NetworkingConfig" networking_config: NetworkingConfig;
    }

    /// The endpoints of a new container.
    pub struct NetworkingConfig {
        /// Endpoint settings by network name or id.
        "EndpointsConfig" endpoints_config: BTreeMap<String, Option<EndpointSettings>>;
    }

    /// How a container shall be in a network.
    pub struct EndpointSettings {
        /// Its addresses.
        "IPAMConfig" ipam_config: Option<EndpointIpamConfig>;
        /// Other containers, each with a name for it: `container:alias`.
        "Links" links: Option<Vec<String>>;
        /// Further names of the container in this network.
        "Aliases" aliases: Option<Vec<String>>;
        /// Its MAC address.
        "MacAddress" mac_address: String;
        /// Options for the network's driver.
        "DriverOpts" driver_opts: Option<BTreeMap<String, String>>;
        /// The network with the highest gives the container its way out.
        "GwPriority" gw_priority: i64;
    }

    /// Addresses that a container shall have in a network.
    pub struct EndpointIpamConfig {
        /// IPv4.
        "IPv4Address" ipv4_address: String, "omit";
        /// IPv6.
        "IPv6Address" ipv6_address: String, "omit";
        /// Link-local ones besides.
        "LinkLocalIPs" link_local_ips: Vec<String>, "omit";
    }

    /// `POST /networks/{id}/disconnect`.
    pub struct NetworkDisconnect {
        /// The container's id or name.
        "Container" container: String;
        /// Even when the container does not run any more.
        "Force" force: bool;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn docker_network_round_trips() {
        let inspected = json!({
            "Name": "private", "Id": "wjcw6md3pnopv58ea8qzwhp3h", "Created": "2026-12-18T15:08:54.354370506Z",
            "Scope": "swarm", "Driver": "overlay", "EnableIPv4": true, "EnableIPv6": false,
            "IPAM": {"Driver": "default", "Options": null, "Config": [{"Subnet": "10.0.5.0/24", "Gateway": "10.0.5.1"}]},
            "Internal": false, "Attachable": false, "Ingress": false, "ConfigFrom": {"Network": ""}, "ConfigOnly": false,
            "Containers": {"lb-private": {
                "Name": "private-endpoint", "EndpointID": "21c6", "MacAddress": "02:42:0a:00:05:07",
                "IPv4Address": "10.0.5.7/24", "IPv6Address": "",
            }},
            "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4104"}, "Labels": null,
            "Peers": [{"Name": "73b3648e8256", "IP": "10.77.0.1"}],
            "Services": {"web": {"VIP": "10.0.5.4", "Ports": [], "LocalLBIndex": 268, "Tasks": [
                {"Name": "web.1.x", "EndpointID": "6789", "EndpointIP": "10.0.5.5", "Info": {"Host IP": "10.77.0.1"}},
            ]}},
        });
        let network: Network = serde_json::from_value(inspected.clone()).expect("readable");
        assert_eq!((network.ipam.config[0].gateway.as_str(), network.services["web"].tasks.len()), ("10.0.5.1", 1));
        assert_eq!(serde_json::to_value(&network).expect("writable"), inspected);
    }

    /// As the `docker` command line sends them.
    #[test]
    fn docker_network_requests_round_trip() {
        let plain = json!({
            "Name": "a", "Driver": "bridge", "Scope": "", "IPAM": {"Driver": "default", "Options": {}, "Config": []},
            "Internal": false, "Attachable": false, "Ingress": false, "ConfigOnly": false, "ConfigFrom": null,
            "Options": {}, "Labels": {},
        });
        let full = json!({
            "Name": "a", "Driver": "overlay", "Scope": "swarm", "EnableIPv4": false, "EnableIPv6": true,
            "IPAM": {"Driver": "default", "Options": {"k": "v"}, "Config": [{
                "Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "Gateway": "10.9.0.1",
                "AuxiliaryAddresses": {"router": "10.9.0.5"},
            }]},
            "Internal": true, "Attachable": true, "Ingress": true, "ConfigOnly": true, "ConfigFrom": {"Network": "z"},
            "Options": {"encrypted": ""}, "Labels": {"a": "1"},
        });
        for sent in [plain, full] {
            let create: NetworkCreate = serde_json::from_value(sent.clone()).expect("readable");
            assert_eq!(serde_json::to_value(&create).expect("writable"), sent);
        }
        let sent = json!({"Container": "b", "EndpointConfig": {
            "IPAMConfig": {"IPv4Address": "10.9.0.9"}, "Links": null, "Aliases": ["x"], "MacAddress": "",
            "DriverOpts": {}, "GwPriority": -5,
        }});
        let connect: NetworkConnect = serde_json::from_value(sent.clone()).expect("readable");
        assert_eq!(serde_json::to_value(&connect).expect("writable"), sent);
    }
}
