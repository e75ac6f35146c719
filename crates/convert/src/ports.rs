//! Published ports, and the addresses that they are bound to. The addresses are stored in the service label
//! [`HOST_IP_LABEL`], and shown in the `HostIPs` of `Endpoint.Ports`.
//!
//! A client that knows only Docker sends the label back unchanged, whatever it does to the ports. It may also copy
//! `Endpoint.Ports` into the spec, with their `HostIPs` and the numbers that the swarm chose.

use control::change::allow_from::opened_port_warning;
use docker_api::{Failure, HOST_IP_LABEL, PortConfig, ServiceSpec};
use model::{Protocol, PublishMode, Service};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Identifies a port as the label does: by its published port, or by its target port if the swarm chooses the number.
type PortKey = (Protocol, u16, Option<u16>);

/// Validates and converts a port.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn port(p: PortConfig) -> Result<model::PortConfig, Failure> {
    let protocol = match p.protocol.to_ascii_lowercase().as_str() {
        "" | "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        _ => return Err(Failure::bad_request(format_args!("invalid protocol: {:?}", p.protocol))),
    };
    let mode = match p.publish_mode.to_ascii_lowercase().as_str() {
        "" | "ingress" => PublishMode::Ingress,
        "host" => PublishMode::Host,
        _ => return Err(Failure::bad_request(format_args!("invalid PublishMode: {:?}", p.publish_mode))),
    };
    let number = |n: u32, field: &str| {
        u16::try_from(n).map_err(|_| {
            Failure::invalid(format_args!("EndpointSpec: invalid {field} port {n}: it must be below 65536"))
        })
    };
    let target_port = number(p.target_port, "target")?;
    if target_port == 0 {
        return Err(Failure::invalid("EndpointSpec: a port needs a target port"));
    }
    let published_port = number(p.published_port, "published")?;
    Ok(model::PortConfig {
        name: p.name,
        protocol,
        target_port,
        published_port,
        mode,
        host_ips: p.host_ips,
        allow_from: Vec::new(),
    })
}

fn key(port: &model::PortConfig) -> PortKey {
    (port.protocol, port.published_port, (port.published_port == 0).then_some(port.target_port))
}

fn ports_mut(spec: &mut ServiceSpec) -> impl Iterator<Item = &mut PortConfig> {
    spec.endpoint_spec.iter_mut().flat_map(|endpoint| &mut endpoint.ports)
}

/// Removes the `HostIPs` from the ports, and returns them in the order of the ports.
fn take_host_ips(spec: &mut ServiceSpec) -> Vec<Vec<IpAddr>> {
    ports_mut(spec).map(|port| std::mem::take(&mut port.host_ips)).collect()
}

/// Returns the addresses that the label gives to each port.
fn labeled_host_ips(spec: &ServiceSpec) -> Result<Vec<Vec<IpAddr>>, Failure> {
    let (labels, endpoint_spec) = (spec.labels.clone(), spec.endpoint_spec.clone());
    let mut copy = ServiceSpec { labels, endpoint_spec, ..ServiceSpec::default() };
    take_host_ips(&mut copy);
    copy.load_host_ips().map_err(Failure::invalid)?;
    Ok(take_host_ips(&mut copy))
}

/// Sets each port's `host_ips` from the label, which stays in the spec.
///
/// `HostIPs` may only repeat the label. The field alone cannot bind a port, because a client that does not know it
/// would drop it in its next update, which would open the port on all addresses.
pub(super) fn apply_host_ip_label(spec: &mut ServiceSpec) -> Result<(), Failure> {
    let labeled = labeled_host_ips(spec)?;
    for (port, labeled) in ports_mut(spec).zip(labeled) {
        if !port.host_ips.is_empty()
            && port.host_ips.iter().collect::<BTreeSet<_>>() != labeled.iter().collect::<BTreeSet<_>>()
        {
            return Err(Failure::invalid(format_args!(
                "EndpointSpec: HostIPs is read-only, and differs from the service label {HOST_IP_LABEL} for target \
                 port {}: set the addresses in that label, or send the port without HostIPs (in Portainer, remove the \
                 port and add it again)",
                port.target_port
            )));
        }
        port.host_ips = labeled;
    }
    Ok(())
}

/// Reconciles the label and the ports in an update of `service`, if the client has edited only one of them. An
/// ambiguous update is left for `apply_host_ip_label` to reject.
pub fn reconcile_update(sent: &mut ServiceSpec, service: &Service, is_rollback: bool) {
    if is_rollback {
        // A rollback does not apply the spec in the request.
        sent.labels.remove(HOST_IP_LABEL);
        sent.labels.remove(super::allow_from::LABEL);
        take_host_ips(sent);
        return;
    }
    let Some(label) = service.spec.labels.get(HOST_IP_LABEL) else {
        // The ports of a Compose service stay bound without the label, and the client may have copied their addresses.
        let bound = CurrentPorts::of(service).addresses.into_values().collect::<BTreeSet<_>>();
        return ports_mut(sent).filter(|port| bound.contains(&port.host_ips)).for_each(|port| port.host_ips.clear());
    };
    let parsed: Result<Vec<_>, _> = ports_mut(sent).map(|sent| port(sent.clone())).collect();
    let Ok(ports) = parsed else { return };
    let current = CurrentPorts::of(service);
    let labeled = labeled_host_ips(sent).ok();
    if sent.labels.get(HOST_IP_LABEL) != Some(label) {
        // The edited label overrides the addresses that the client has copied.
        for ((port, parsed), labeled) in ports_mut(sent).zip(&ports).zip(labeled.unwrap_or_default()) {
            if !labeled.is_empty() && current.addresses.get(&key(parsed)).is_some_and(|old| **old == port.host_ips) {
                port.host_ips.clear();
            }
        }
    } else if let Some(kept) = current.kept_addresses(&ports).filter(|kept| Some(kept) != labeled.as_ref()) {
        sent.labels.remove(HOST_IP_LABEL);
        ports_mut(sent).zip(kept).for_each(|(port, kept)| port.host_ips = kept);
        sent.store_host_ips();
    }
}

/// The ports of a service before an update.
struct CurrentPorts<'a> {
    /// The addresses of each port. A port whose number the swarm chose also appears under that number.
    addresses: BTreeMap<PortKey, &'a Vec<IpAddr>>,
    /// The key in the spec and the key in `Endpoint.Ports` of each bound port.
    bound: Vec<[PortKey; 2]>,
}

impl<'a> CurrentPorts<'a> {
    fn of(service: &'a Service) -> CurrentPorts<'a> {
        let allocated = service.spec.match_mesh_ports(&service.endpoint.ports);
        let allocated: BTreeMap<_, _> = allocated.filter_map(|(asked, got)| Some((key(asked), key(got?)))).collect();
        let mut current = CurrentPorts { addresses: BTreeMap::new(), bound: Vec::new() };
        for port in service.spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports) {
            let keys = [key(port), allocated.get(&key(port)).copied().unwrap_or(key(port))];
            current.addresses.extend(keys.map(|key| (key, &port.host_ips)));
            current.bound.extend((!port.host_ips.is_empty()).then_some(keys));
        }
        current
    }

    /// Returns the addresses that each of the new ports keeps. Returns `None` if a port has `HostIPs` that it cannot
    /// have been copied with, or if an unbound port may be meant to replace a bound one.
    fn kept_addresses(&self, ports: &[model::PortConfig]) -> Option<Vec<Vec<IpAddr>>> {
        let keys: BTreeSet<PortKey> = ports.iter().map(key).collect();
        let removes_bound = self.bound.iter().any(|old| !old.iter().any(|key| keys.contains(key)));
        let in_use: BTreeSet<&Vec<IpAddr>> = self.addresses.values().copied().collect();
        let kept = |port: &model::PortConfig| match self.addresses.get(&key(port)) {
            _ if !port.host_ips.is_empty() => in_use.contains(&port.host_ips).then(|| port.host_ips.clone()),
            Some(old) => Some(old.to_vec()),
            None => (!removes_bound).then(Vec::new),
        };
        ports.iter().map(kept).collect()
    }
}

/// Returns a warning if `new` lacks the host addresses or the source addresses of a port of `service`.
pub fn port_exposure_warning(service: &Service, new: &model::ServiceSpec) -> Option<String> {
    if service.progress.data.is_compose {
        return control::port_restrictions::warning(service.spec.ports(), new);
    }
    let warnings = [host_ip_warning(service, new), opened_port_warning(&service.spec, new)];
    warnings.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
}

/// Returns a warning if `new` opens a port on all addresses that `service` binds to some. `docker stack deploy` does
/// that to a Compose file's `127.0.0.1:8080:80`, because it discards the address.
fn host_ip_warning(service: &Service, new: &model::ServiceSpec) -> Option<String> {
    let current = CurrentPorts::of(service);
    let was_bound = |port: &model::PortConfig| current.addresses.get(&key(port)).is_some_and(|old| !old.is_empty());
    let mut ports = new.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let opened = ports.find(|port| port.host_ips.is_empty() && was_bound(port))?;
    Some(format!(
        "target port {} of service {} was bound to specific addresses, and is now published on all addresses: to \
         undo this, set the service label {HOST_IP_LABEL}={:.256}",
        opened.target_port,
        new.name,
        service.spec.labels.get(HOST_IP_LABEL)?
    ))
}
