//! Conversion of networks between Docker's JSON and the model.

use super::{time, version};
use crate::lookup;
use crate::rejection::{ChangeError, name_taken};
use control::change::Rejection;
use docker_api::{
    Driver, Failure, Ipam, IpamConfig, IpamOptions, NetworkAttachment, NetworkAttachmentConfig, NetworkCreate,
    SwarmIpamConfig, SwarmNetwork, SwarmNetworkSpec, unsupported_in_attachment, unsupported_in_network,
};
use ipnet::IpNet;
use model::{Attachment, NetworkName, NetworkRequest, NetworkSpec, NetworkTarget, Subnet, SubnetSpec};
use std::collections::BTreeMap;
use std::net::IpAddr;
use store::{Kind, Snapshot};

/// The option in which Docker reports a network's VXLAN ID.
const VXLAN_ID_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// The option that sets the MTU.
const MTU: &str = "com.docker.network.driver.mtu";
const MTU_MIN: u32 = 576;

/// The predefined networks of every engine, with their drivers. Tasks can also attach to these.
static PREDEFINED_NETWORKS: [(&str, &str, NetworkTarget); 3] = [
    ("host", "host", NetworkTarget::Host),
    ("bridge", "bridge", NetworkTarget::Bridge),
    ("none", "null", NetworkTarget::None),
];

/// The label that Docker sets on a predefined network when it reports the network as swarm-scoped.
const PREDEFINED_LABEL: &str = "com.docker.swarm.predefined";

/// Returns the predefined network `name`, with the name as its ID. The network is reported as swarm-scoped, because
/// clients search that scope before they attach a service to a network.
pub fn predefined(name: &str) -> Option<docker_api::Network> {
    let (name, driver, _) = PREDEFINED_NETWORKS.iter().find(|(n, ..)| *n == name)?;
    Some(docker_api::Network {
        name: (*name).into(),
        id: (*name).into(),
        scope: "swarm".into(),
        driver: (*driver).into(),
        enable_ipv4: true,
        ipam: Ipam { driver: "default".into(), ..Ipam::default() },
        labels: Some(BTreeMap::from([(PREDEFINED_LABEL.into(), "true".into())])),
        ..docker_api::Network::default()
    })
}

/// Converts a network, without its members.
pub fn network(n: &model::Network) -> docker_api::Network {
    let spec = &n.spec;
    let options = options(n);
    docker_api::Network {
        name: spec.name.to_string(),
        id: n.id.to_string(),
        created: time(n.meta.created_at),
        scope: "swarm".into(),
        driver: "overlay".into(),
        enable_ipv4: true,
        enable_ipv6: spec.ipv6,
        ipam: Ipam { driver: "default".into(), options: None, config: n.subnets.iter().map(subnet).collect() },
        internal: spec.internal,
        attachable: spec.attachable,
        ingress: spec.ingress,
        options,
        labels: (!spec.labels.is_empty()).then(|| spec.labels.clone()),
        ..docker_api::Network::default()
    }
}

/// Returns the driver options, including the VXLAN ID.
fn options(n: &model::Network) -> BTreeMap<String, String> {
    let mut options = n.spec.options.clone();
    options.insert(VXLAN_ID_OPTION.into(), n.vni.to_string());
    options
}

/// Converts a task's attachments to predefined networks. They have no addresses, because the swarm does not allocate
/// addresses on predefined networks.
pub(super) fn predefined_attachments(networks: &[NetworkRequest]) -> impl Iterator<Item = NetworkAttachment> {
    let names = requests_out(networks).into_iter().map(|r| r.target);
    names.filter_map(|name| predefined(&name)).map(|n| {
        let driver = Driver { name: n.driver, ..Driver::default() };
        let spec = SwarmNetworkSpec {
            name: n.name,
            labels: n.labels.unwrap_or_default(),
            driver_configuration: Some(driver.clone()),
            scope: n.scope,
            ..SwarmNetworkSpec::default()
        };
        let ipam_options = Some(IpamOptions::default());
        let network = SwarmNetwork { id: n.id, spec, driver_state: driver, ipam_options, ..SwarmNetwork::default() };
        NetworkAttachment { network, addresses: Vec::new() }
    })
}

/// Converts a task's attachment. For a removed network, only the ID is known.
pub(super) fn attachment(state: &Snapshot, a: &Attachment) -> NetworkAttachment {
    let id = a.network.to_string();
    let removed = || SwarmNetwork { id, ..SwarmNetwork::default() };
    NetworkAttachment {
        network: state.network(&a.network).map_or_else(removed, |n| swarm_network(n)),
        addresses: a.addresses.iter().map(ToString::to_string).collect(),
    }
}

fn swarm_network(n: &model::Network) -> SwarmNetwork {
    let spec = &n.spec;
    let ipam = |configs: Vec<SwarmIpamConfig>| {
        let driver = Driver { name: "default".into(), ..Driver::default() };
        (!configs.is_empty()).then_some(IpamOptions { driver, configs })
    };
    let text = |subnet: Option<IpNet>| subnet.map(|s| s.to_string()).unwrap_or_default();
    // Docker also reports the allocated gateway in the spec.
    let gateway =
        |requested: &SubnetSpec| n.subnets.iter().find(|s| Some(s.subnet) == requested.subnet).map(|s| s.gateway);
    let requested = spec.subnets.iter().map(|s| SwarmIpamConfig {
        subnet: text(s.subnet),
        range: text(s.range),
        gateway: gateway(s).map(|g| g.to_string()).unwrap_or_default(),
    });
    let allocated = n.subnets.iter().map(|s| SwarmIpamConfig {
        subnet: s.subnet.to_string(),
        range: text(s.range),
        gateway: s.gateway.to_string(),
    });
    SwarmNetwork {
        id: n.id.to_string(),
        version: version(n.meta.version),
        created_at: time(n.meta.created_at),
        updated_at: time(n.meta.updated_at),
        spec: SwarmNetworkSpec {
            name: spec.name.to_string(),
            labels: spec.labels.clone(),
            driver_configuration: Some(Driver { name: "overlay".into(), options: spec.options.clone() }),
            ipv6_enabled: spec.ipv6,
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            ipam_options: ipam(requested.collect()),
            scope: "swarm".into(),
        },
        driver_state: Driver { name: "overlay".into(), options: options(n) },
        ipam_options: ipam(allocated.collect()),
    }
}

/// Converts the networks of a task spec, identifying them by ID.
pub(super) fn requests_out(networks: &[NetworkRequest]) -> Vec<NetworkAttachmentConfig> {
    let name = |target: &NetworkTarget| match target {
        NetworkTarget::Swarm(id) => id.to_string(),
        other => {
            PREDEFINED_NETWORKS.iter().find(|(.., t)| t == other).map(|(name, ..)| (*name).into()).unwrap_or_default()
        }
    };
    let request = |r: &NetworkRequest| NetworkAttachmentConfig {
        target: name(&r.network),
        aliases: r.aliases.clone(),
        driver_opts: r.options.clone(),
    };
    networks.iter().map(request).collect()
}

/// Resolves the networks of a task spec, which the client identifies by ID or name.
pub(super) fn requests_in(
    state: &Snapshot,
    sent: Vec<NetworkAttachmentConfig>,
) -> Result<Vec<NetworkRequest>, ChangeError> {
    let mut requests: Vec<NetworkRequest> = Vec::new();
    let mut positions: BTreeMap<NetworkTarget, usize> = BTreeMap::new();
    for NetworkAttachmentConfig { target, aliases, driver_opts } in sent {
        let network = network_target(state, &target)?;
        // Docker merges duplicate attachments to the same network.
        let position = *positions.entry(network.clone()).or_insert(requests.len());
        if let Some(same) = requests.get_mut(position) {
            let new: Vec<String> = aliases.into_iter().filter(|a| !same.aliases.contains(a)).collect();
            same.aliases.extend(new);
            same.options.extend(driver_opts);
            continue;
        }
        requests.push(NetworkRequest { network, aliases, options: driver_opts });
    }
    let exclusive = requests.iter().find(|r| !r.network.has_own_interface());
    if let Some(exclusive) = exclusive.filter(|_| requests.len() > 1) {
        let name = &requests_out(std::slice::from_ref(exclusive))[0].target;
        return Err(Failure::invalid(format_args!(
            "network {name} cannot be combined with other networks: remove it or the others"
        ))
        .into());
    }
    Ok(requests)
}

/// Rejects attachment options that would have no effect on a swarm network. The service's existing attachments are
/// exempt, so that a service created by an earlier release can still be updated.
pub(super) fn check_requests(state: &Snapshot, service: &str, requests: &[NetworkRequest]) -> Result<(), Failure> {
    let stored = lookup::service_exact(state, service).map_or(&[][..], |s| &s.spec.task.networks);
    let is_new = |r: &&NetworkRequest| matches!(r.network, NetworkTarget::Swarm(_)) && !stored.contains(r);
    let new: Vec<NetworkRequest> = requests.iter().filter(is_new).cloned().collect();
    requests_out(&new).iter().find_map(unsupported_in_attachment).map_or(Ok(()), |e| Err(Failure::bad_request(e)))
}

/// Returns a warning for each attachment whose options have no effect. Call this after `check_requests`, which
/// rejects only new attachments to swarm networks.
pub fn ignored_attachment_options(requests: &[NetworkRequest]) -> impl Iterator<Item = String> {
    let warning = |a| Some(format!("ignoring an option: {}", unsupported_in_attachment(&a)?));
    requests_out(requests).into_iter().filter_map(warning)
}

fn network_target(state: &Snapshot, target: &str) -> Result<NetworkTarget, ChangeError> {
    if let Some((.., found)) = PREDEFINED_NETWORKS.iter().find(|(name, ..)| *name == target) {
        return Ok(found.clone());
    }
    match lookup::network(state, target) {
        Ok(network) => Ok(NetworkTarget::Swarm(network.id.clone())),
        // Another manager may have just created the network. Returning a `Rejection` makes the caller retry with the
        // current state.
        Err(failure) if failure.status == 404 => {
            Err(Rejection::NotFound { kind: Kind::Network, names: vec![target.to_owned()] }.into())
        }
        Err(ambiguous) => Err(ambiguous.into()),
    }
}

fn subnet(s: &Subnet) -> IpamConfig {
    IpamConfig {
        subnet: s.subnet.to_string(),
        ip_range: s.range.map(|r| r.to_string()).unwrap_or_default(),
        gateway: s.gateway.to_string(),
        auxiliary_addresses: BTreeMap::new(),
    }
}

/// Validates and converts the spec of a new swarm network. Unsupported fields are rejected, never dropped.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn network_spec(sent: NetworkCreate) -> Result<NetworkSpec, Failure> {
    let name: NetworkName = sent.name.parse().map_err(Failure::invalid)?;
    match name.as_str() {
        "host" | "bridge" => return Err(name_taken(Kind::Network, name.as_str())),
        "none" | "default" => {
            return Err(Failure::new(403, format_args!("operation is not permitted on predefined {name} network")));
        }
        _ => {}
    }
    if sent.scope == "local" {
        return Err(Failure::new(403, "cannot downgrade network scope for overlay networks"));
    }
    if !matches!(sent.scope.as_str(), "" | "swarm" | "global") {
        let shown: String = sent.scope.chars().take(64).collect();
        return Err(Failure::bad_request(format_args!("invalid scope {shown:?} for an overlay network: use swarm")));
    }
    if let Some(unsupported) = unsupported_in_network(&sent) {
        return Err(Failure::bad_request(unsupported));
    }
    if !matches!(sent.driver.as_str(), "" | "overlay") {
        return Err(Failure::invalid("only overlay driver is currently supported for swarm networks"));
    }
    if sent.ingress && sent.attachable {
        return Err(Failure::invalid("ingress network cannot be attachable"));
    }
    if sent.ingress && sent.internal {
        return Err(Failure::invalid("ingress network cannot be internal"));
    }
    // Traffic to published ports uses separate tunnels, which are not encrypted.
    if sent.ingress && sent.options.contains_key(NetworkSpec::ENCRYPTED) {
        return Err(Failure::bad_request(
            "the ingress network cannot be encrypted: remove --opt encrypted, and use TLS in the containers instead",
        ));
    }
    if sent.config_only || sent.config_from.is_some_and(|from| !from.network.is_empty()) {
        let flag = if sent.config_only { "--config-only" } else { "--config-from" };
        return Err(Failure::bad_request(format_args!("swarm networks do not support {flag}: remove the flag")));
    }
    if sent.enable_ipv4 == Some(false) {
        return Err(Failure::bad_request("swarm networks require IPv4: remove --ipv4=false"));
    }
    let ipam = sent.ipam.unwrap_or_default();
    if !matches!(ipam.driver.as_str(), "" | "default") {
        return Err(Failure::bad_request(format_args!(
            "IPAM driver {:?} is not supported, because the swarm allocates addresses itself: remove --ipam-driver",
            ipam.driver
        )));
    }
    let subnets = ipam.config.iter().map(subnet_spec).collect::<Result<Vec<_>, _>>()?;
    check_options(&sent.options)?;
    Ok(NetworkSpec {
        labels: sent.labels,
        options: sent.options,
        ipv6: sent.enable_ipv6.unwrap_or(false),
        internal: sent.internal,
        attachable: sent.attachable,
        ingress: sent.ingress,
        subnets,
        ..NetworkSpec::named(name)
    })
}

/// Validates the driver options. An unknown name with a dot is assumed to belong to another driver, and is allowed. An
/// unknown name without a dot is rejected.
fn check_options(options: &BTreeMap<String, String>) -> Result<(), Failure> {
    if let Some(unknown) = options.keys().find(|name| !name.contains('.') && *name != NetworkSpec::ENCRYPTED) {
        return Err(Failure::bad_request(format_args!(
            "unknown option {unknown:?}: swarm networks support {:?} and {MTU:?}",
            NetworkSpec::ENCRYPTED
        )));
    }
    let is_valid_mtu =
        |text: &String| text.parse().is_ok_and(|bytes: u32| (MTU_MIN..=u16::MAX.into()).contains(&bytes));
    match options.get(MTU).filter(|text| !is_valid_mtu(text)) {
        None => Ok(()),
        Some(text) => Err(Failure::invalid(format_args!(
            "invalid value {text:?} for {MTU}: expected a number of bytes from {MTU_MIN} to {}",
            u16::MAX
        ))),
    }
}

/// Returns a warning that lists the options meant for other drivers, or an empty string if there are none. As in
/// Docker, such options are stored but have no effect. Compose files written for a bridge network often contain them.
pub fn ignored_options(spec: &NetworkSpec) -> String {
    let names = spec.options.keys().map(String::as_str);
    let ignored: Vec<&str> = names.filter(|name| ![MTU, NetworkSpec::ENCRYPTED].contains(name)).collect();
    if ignored.is_empty() {
        return String::new();
    }
    format!("these options have no effect on overlay network {}: {}", spec.name, ignored.join(", "))
}

fn subnet_spec(sent: &IpamConfig) -> Result<SubnetSpec, Failure> {
    fn read<T: std::str::FromStr>(field: &str, text: &str) -> Result<Option<T>, Failure> {
        let invalid = || Failure::invalid(format_args!("ipam configuration: invalid {field} {text}"));
        if text.is_empty() { Ok(None) } else { text.parse().map(Some).map_err(|_| invalid()) }
    }
    let invalid_subnet = |_| {
        let text = &sent.subnet;
        Failure::bad_request(format_args!("Invalid subnet {text} : invalid CIDR address: {text}"))
    };
    let subnet: Option<IpNet> = read("subnet", &sent.subnet).map_err(invalid_subnet)?;
    let range: Option<IpNet> = read("range", &sent.ip_range)?;
    let gateway: Option<IpAddr> = read("gateway", &sent.gateway)?;
    let others = sent.auxiliary_addresses.iter();
    let reserved = others.map(|(name, address)| Ok((name.clone(), read("auxiliary address", address)?)));
    let reserved: BTreeMap<String, Option<IpAddr>> = reserved.collect::<Result<_, Failure>>()?;
    let reserved: BTreeMap<String, IpAddr> = reserved.into_iter().filter_map(|(n, a)| Some((n, a?))).collect();
    // Docker accepts an address with host bits set and uses the subnet that contains it.
    let subnet = subnet.map(|s| s.trunc());
    let has_addresses = range.is_some() || gateway.is_some() || !reserved.is_empty();
    if subnet.is_none() && has_addresses {
        return Err(Failure::invalid("every ip-range or gateway must have a corresponding subnet"));
    }
    if let Some(size) = subnet.filter(|s| s.addr().is_unspecified() && has_addresses) {
        return Err(Failure::invalid(format_args!(
            "ipam configuration: subnet {size} gives only a size, so it cannot have a gateway, ip-range or aux-address: remove them, or \
             give the subnet's address"
        )));
    }
    let outside = |address: &IpAddr| subnet.is_none_or(|s| !s.contains(address));
    if let Some(range) = range.filter(|r| outside(&r.network()) || outside(&r.broadcast())) {
        return Err(Failure::invalid(format_args!(
            "ipam configuration: subnet {} does not contain range {range}",
            sent.subnet
        )));
    }
    let addresses = gateway.iter().map(|a| ("gateway", a)).chain(reserved.values().map(|a| ("aux-address", a)));
    if let Some((field, address)) = addresses.into_iter().find(|(_, a)| outside(a)) {
        return Err(Failure::invalid(format_args!(
            "ipam configuration: subnet {} does not contain {field} {address}",
            sent.subnet
        )));
    }
    Ok(SubnetSpec { subnet, range: range.map(|r| r.trunc()), gateway, reserved })
}
