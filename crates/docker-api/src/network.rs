//! Bodies of the `/networks` API, and the network settings of services, tasks and containers.

use crate::go::{GoTime, omit};
use crate::{Driver, ObjectVersion};
use std::collections::BTreeMap;

bodies! {
    /// The allocated endpoint of a service.
    pub struct Endpoint {
        /// The requested endpoint.
        "Spec" spec: EndpointSpec;
        /// Published ports.
        "Ports" ports: Vec<PortConfig>, "omit";
        /// Virtual IPs.
        "VirtualIPs" virtual_ips: Vec<EndpointVirtualIp>, "omit";
    }

    /// The requested endpoint of a service.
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
        /// The port on the nodes. 0 lets the swarm choose.
        "PublishedPort" published_port: u32, "omit";
        /// `ingress` or `host`.
        "PublishMode" publish_mode: String, "omit";
        /// The node addresses that the port is bound to. Empty means all addresses. This field is a Swarmlite
        /// extension, and appears only in a service's `Endpoint.Ports` and a task's status. A spec carries
        /// [`HOST_IP_LABEL`](crate::HOST_IP_LABEL) instead.
        "HostIPs" host_ips: Vec<std::net::IpAddr>, "omit";
    }

    /// A service's virtual IP in one network.
    pub struct EndpointVirtualIp {
        /// The network.
        "NetworkID" network_id: String, "omit";
        /// The address, with its prefix length.
        "Addr" addr: String, "omit";
    }

    /// A task's attachment to a network.
    pub struct NetworkAttachment {
        /// The network.
        "Network" network: SwarmNetwork;
        /// The task's addresses, with their prefix lengths.
        "Addresses" addresses: Vec<String>, "omit";
    }

    /// A swarm network as it appears in a task. Its fields differ from those of [`Network`].
    pub struct SwarmNetwork {
        /// The network ID.
        "ID" id: String;
        /// The object version.
        "Version" version: ObjectVersion;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The time of the last change.
        "UpdatedAt" updated_at: GoTime;
        /// The requested settings.
        "Spec" spec: SwarmNetworkSpec;
        /// The driver and its allocated options.
        "DriverState" driver_state: Driver;
        /// The allocated subnets.
        "IPAMOptions" ipam_options: Option<IpamOptions>, "omit";
    }

    /// The requested settings of a swarm network.
    pub struct SwarmNetworkSpec {
        /// The network name.
        "Name" name: String, "omit";
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
        /// The driver and its requested options.
        "DriverConfiguration" driver_configuration: Option<Driver>, "omit";
        /// Whether containers get IPv6 addresses.
        "IPv6Enabled" ipv6_enabled: bool, "omit";
        /// Whether the network has no external connectivity.
        "Internal" internal: bool, "omit";
        /// Whether standalone containers may attach to the network.
        "Attachable" attachable: bool, "omit";
        /// Whether this is the ingress network of the routing mesh.
        "Ingress" ingress: bool, "omit";
        /// The requested subnets.
        "IPAMOptions" ipam_options: Option<IpamOptions>, "omit";
        /// `swarm`.
        "Scope" scope: String, "omit";
    }

    /// The IP address management settings of a swarm network.
    pub struct IpamOptions {
        /// The driver.
        "Driver" driver: Driver;
        /// The subnets.
        "Configs" configs: Vec<SwarmIpamConfig>, "omit";
    }

    /// A subnet of a swarm network.
    pub struct SwarmIpamConfig {
        /// The subnet, in CIDR notation.
        "Subnet" subnet: String, "omit";
        /// The range from which containers get addresses, in CIDR notation.
        "Range" range: String, "omit";
        /// The gateway's address.
        "Gateway" gateway: String, "omit";
    }

    /// A network that a service's tasks attach to.
    pub struct NetworkAttachmentConfig {
        /// The network ID or name.
        "Target" target: String, "omit";
        /// Additional DNS names of the tasks in this network.
        "Aliases" aliases: Vec<String>, "omit";
        /// Options for its driver.
        "DriverOpts" driver_opts: BTreeMap<String, String>, "omit";
    }
    /// A network.
    pub struct Network {
        /// The network name.
        "Name" name: String;
        /// The network ID.
        "Id" id: String;
        /// The creation time.
        "Created" created: GoTime;
        /// `local` for a network of the node's engine, or `swarm`.
        "Scope" scope: String;
        /// Such as `bridge` or `overlay`.
        "Driver" driver: String;
        /// Whether containers get IPv4 addresses. Engines before API 1.48 omit this field.
        "EnableIPv4" enable_ipv4: bool;
        /// Whether containers get IPv6 addresses.
        "EnableIPv6" enable_ipv6: bool;
        /// The IP address management settings.
        "IPAM" ipam: Ipam;
        /// Whether the network has no external connectivity.
        "Internal" internal: bool;
        /// Whether standalone containers may attach to the network.
        "Attachable" attachable: bool;
        /// Whether this is the ingress network of the routing mesh.
        "Ingress" ingress: bool;
        /// The network that provides the configuration.
        "ConfigFrom" config_from: ConfigFrom;
        /// Whether the network only holds configuration for other networks.
        "ConfigOnly" config_only: bool;
        /// The attached containers on this node, by container ID. `null` in a list of swarm networks.
        "Containers" containers: Option<BTreeMap<String, EndpointResource>>;
        /// Options of its driver.
        "Options" options: BTreeMap<String, String>;
        /// User labels. `null` for a swarm network without labels.
        "Labels" labels: Option<BTreeMap<String, String>>;
        /// The nodes that participate in the network.
        "Peers" peers: Vec<NetworkPeer>, "omit";
        /// The attached services, by name. Present only with `verbose`.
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

    /// The address usage of a subnet. Both counts are capped at `u64::MAX`.
    pub struct SubnetStatus {
        /// Addresses that are allocated or reserved.
        "IPsInUse" ips_in_use: u64;
        /// Addresses of the subnet's IP range that are free.
        "DynamicIPsAvailable" dynamic_ips_available: u64;
    }

    /// `POST /networks/create`.
    pub struct NetworkCreate {
        /// The network name.
        "Name" name: String;
        /// The driver, such as `bridge` or `overlay`. Empty selects the server's default.
        "Driver" driver: String;
        /// `local`, `swarm`, or empty for the driver's default scope.
        "Scope" scope: String;
        /// Whether containers get IPv4 addresses. Defaults to true.
        "EnableIPv4" enable_ipv4: Option<bool>, "omit";
        /// Whether containers get IPv6 addresses.
        "EnableIPv6" enable_ipv6: Option<bool>, "omit";
        /// The IP address management settings.
        "IPAM" ipam: Option<Ipam>;
        /// Whether the network has no external connectivity.
        "Internal" internal: bool;
        /// Whether standalone containers may attach to the network.
        "Attachable" attachable: bool;
        /// Whether this is the ingress network of the routing mesh.
        "Ingress" ingress: bool;
        /// Whether the network only holds configuration for other networks.
        "ConfigOnly" config_only: bool;
        /// The network that provides the configuration.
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
        /// Whether this is the ingress network of the routing mesh.
        "Ingress" ingress: bool;
        /// Whether the network only holds configuration for other networks.
        "ConfigOnly" config_only: bool;
    }

    /// The response to `POST /networks/create`.
    pub struct NetworkCreateResponse {
        /// The new network's id.
        "Id" id: String;
        /// Warnings to show to the user.
        "Warning" warning: String;
    }

    /// The reply to `POST /networks/prune`.
    pub struct NetworkPruneResponse {
        /// The names of the removed networks.
        "NetworksDeleted" networks_deleted: Option<Vec<String>>;
    }

    /// A reference to the config-only network that provides a network's configuration.
    pub struct ConfigFrom {
        /// The name of the config-only network, or empty.
        "Network" network: String;
    }

    /// The IP address management settings of a network.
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
        /// The subnet, in CIDR notation.
        "Subnet" subnet: String, "omit";
        /// The range from which containers get addresses, in CIDR notation.
        "IPRange" ip_range: String, "omit";
        /// The gateway's address.
        "Gateway" gateway: String, "omit";
        /// Reserved addresses that are not assigned to containers, by name.
        "AuxiliaryAddresses" auxiliary_addresses: BTreeMap<String, String>, "omit";
    }

    /// A container in a network.
    pub struct EndpointResource {
        /// The container's name.
        "Name" name: String;
        /// The endpoint ID.
        "EndpointID" endpoint_id: String;
        /// The MAC address.
        "MacAddress" mac_address: String;
        /// The IPv4 address with its prefix length.
        "IPv4Address" ipv4_address: String;
        /// The IPv6 address with its prefix length, or empty.
        "IPv6Address" ipv6_address: String;
    }

    /// A node that participates in a network.
    pub struct NetworkPeer {
        /// A short ID that identifies the node.
        "Name" name: String;
        /// The IP address.
        "IP" ip: String;
    }

    /// A service in a network.
    pub struct NetworkService {
        /// The virtual IP, or empty.
        "VIP" vip: String;
        /// Published ports, as text.
        "Ports" ports: Vec<String>;
        /// The service's index in this node's load balancer.
        "LocalLBIndex" local_lb_index: i64;
        /// Its tasks in the network.
        "Tasks" tasks: Vec<NetworkServiceTask>;
    }

    /// A task of a service in a network.
    pub struct NetworkServiceTask {
        /// The name of its container.
        "Name" name: String;
        /// The endpoint ID.
        "EndpointID" endpoint_id: String;
        /// The IP address.
        "EndpointIP" endpoint_ip: String;
        /// Additional details. `Host IP` is the address of the task's node.
        "Info" info: BTreeMap<String, String>;
    }

    /// `POST /networks/{id}/connect`.
    pub struct NetworkConnect {
        /// The container's id or name.
        "Container" container: String;
        /// The endpoint settings.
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

    /// The requested settings of a container's endpoint in a network.
    pub struct EndpointSettings {
        /// The requested addresses.
        "IPAMConfig" ipam_config: Option<EndpointIpamConfig>;
        /// Links to other containers, as `container:alias`.
        "Links" links: Option<Vec<String>>;
        /// Additional DNS names of the container in this network.
        "Aliases" aliases: Option<Vec<String>>;
        /// The MAC address.
        "MacAddress" mac_address: String;
        /// Options for the network's driver.
        "DriverOpts" driver_opts: Option<BTreeMap<String, String>>;
        /// The network with the highest priority provides the container's default gateway.
        "GwPriority" gw_priority: i64;
    }

    /// The requested addresses of a container in a network.
    pub struct EndpointIpamConfig {
        /// IPv4.
        "IPv4Address" ipv4_address: String, "omit";
        /// IPv6.
        "IPv6Address" ipv6_address: String, "omit";
        /// Additional link-local addresses.
        "LinkLocalIPs" link_local_ips: Vec<String>, "omit";
    }

    /// `POST /networks/{id}/disconnect`.
    pub struct NetworkDisconnect {
        /// The container's id or name.
        "Container" container: String;
        /// Whether to disconnect the container even if it is no longer running.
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

    /// The bodies are those that the `docker` CLI sends.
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
