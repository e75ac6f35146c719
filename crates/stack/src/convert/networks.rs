//! Converts the networks of a Compose file, and the services' attachments to them, to Docker API objects.

use super::reader::{Field, Section};
use super::{Stack, StackScope, unsupported};
use crate::budget::weight_of_text;
use docker_api::{Ipam, IpamConfig, NetworkAttachmentConfig, NetworkCreate};
use std::collections::{BTreeMap, BTreeSet};

/// The network that a service joins if it lists no networks.
const DEFAULT_NETWORK: &str = "default";
/// The engine's predefined networks, which do not support aliases.
const PREDEFINED_NETWORKS: [&str; 3] = ["host", "bridge", "none"];

/// A top-level network that services can attach to.
pub(super) struct NetworkDefinition {
    /// Its name in the swarm.
    name: String,
    /// Its name in Compose. That may have dots, unlike the name of a swarm's network.
    compose_name: String,
    /// The request that creates it. `None` for an external network.
    create: Option<NetworkCreate>,
}

pub(super) fn definitions(scope: StackScope<'_>, field: Option<Field<'_>>) -> BTreeMap<String, NetworkDefinition> {
    let entries = field.map(|field| field.entries()).unwrap_or_default();
    let mut known: BTreeMap<String, NetworkDefinition> =
        entries.iter().map(|(key, field)| ((*key).to_owned(), definition(scope, key, field))).collect();
    known.entry(DEFAULT_NETWORK.to_owned()).or_insert_with(|| {
        let name = scope.name(DEFAULT_NETWORK);
        NetworkDefinition { create: Some(new_network(scope, &name)), compose_name: name.clone(), name }
    });
    let mut first: BTreeMap<&String, &String> = BTreeMap::new();
    for (key, field) in &entries {
        let Some(NetworkDefinition { name, compose_name, .. }) = known.get(*key) else { continue };
        let other = *first.entry(name).or_insert(compose_name);
        if other != compose_name {
            field.error(format_args!("the network `{other}` is also named `{name}` in the swarm: rename one of them"));
        }
    }
    known
}

/// Returns the names of the networks that the stack creates.
pub(super) fn own(known: &BTreeMap<String, NetworkDefinition>) -> BTreeSet<&String> {
    known.values().filter(|network| network.create.is_some()).map(|network| &network.name).collect()
}

fn name_in_swarm(compose_name: &str) -> String {
    compose_name.replace('.', "-")
}

/// Makes Traefik's labels use the names that networks have in the swarm.
pub(super) fn rename_in_labels(known: &BTreeMap<String, NetworkDefinition>, labels: &mut BTreeMap<String, String>) {
    for label in ["traefik.docker.network", "traefik.swarm.network"] {
        if let Some(name) = labels.get_mut(label).filter(|name| name.contains('.'))
            && known.values().any(|network| network.compose_name == *name)
        {
            *name = name_in_swarm(name);
        }
    }
}

fn new_network(scope: StackScope<'_>, name: &str) -> NetworkCreate {
    let labels = scope.label(BTreeMap::new());
    NetworkCreate { name: name.to_owned(), driver: "overlay".to_owned(), labels, ..NetworkCreate::default() }
}

fn definition(scope: StackScope<'_>, key: &str, field: &Field<'_>) -> NetworkDefinition {
    let mut network = field.section();
    let (compose_name, is_external) = resolve_name(scope, &mut network, key);
    let name = name_in_swarm(&compose_name);
    if name != compose_name {
        field.note(format_args!("is named `{name}`, because the name of a swarm's network has no dots"));
    }
    if is_external {
        // Many Compose files specify a driver even for an external network, so ignore the driver silently.
        let _ = network.take("driver");
        network.end_external();
        return NetworkDefinition { name, compose_name, create: None };
    }
    field.defines("network", &name);
    let mut create = new_network(scope, &name);
    if let Some(driver) = network.take("driver") {
        match driver.text().as_deref() {
            Some("bridge") => {
                driver.note("an overlay network is created instead, because a bridge network cannot span hosts")
            }
            Some(other @ ("macvlan" | "ipvlan")) if scope.dialect == crate::Dialect::Compose => {
                driver.error(format_args!(
                    "a swarm has no `{other}` networks: publish the service's `ports`, or use `network_mode: host`"
                ))
            }
            Some(other) => other.clone_into(&mut create.driver),
            None => {}
        }
    }
    create.options = network.labels("driver_opts");
    create.labels = scope.label(network.labels("labels"));
    (create.internal, create.attachable) = (network.flag("internal"), network.flag("attachable"));
    create.enable_ipv4 = network.take("enable_ipv4").and_then(|field| field.flag());
    create.enable_ipv6 = network.take("enable_ipv6").and_then(|field| field.flag());
    create.ipam = network.section("ipam").map(ipam);
    network.end();
    NetworkDefinition { name, compose_name, create: Some(create) }
}

/// Returns an object's name in the swarm, and whether it is external.
pub(super) fn resolve_name(scope: StackScope<'_>, object: &mut Section<'_>, key: &str) -> (String, bool) {
    let external = external(object, key);
    let default = external.clone().unwrap_or_else(|| scope.name(key));
    (object.text_or("name", &default), external.is_some())
}

/// Returns the name of an external object, declared as `external: true` or in the legacy form `external: {name: …}`.
fn external(object: &mut Section<'_>, key: &str) -> Option<String> {
    let external = object.take("external")?;
    if external.scalar().is_some() {
        return external.flag()?.then(|| key.to_owned());
    }
    let mut external = external.section();
    let name = external.text_or("name", key);
    external.end();
    Some(name)
}

fn ipam(mut ipam: Section<'_>) -> Ipam {
    let config = ipam.take("config").map(|config| config.items()).unwrap_or_default();
    let subnet = |field: &Field<'_>| {
        let mut subnet = field.section();
        let config = IpamConfig {
            subnet: subnet.text("subnet"),
            ip_range: subnet.text("ip_range"),
            gateway: subnet.text("gateway"),
            auxiliary_addresses: subnet.labels("aux_addresses"),
        };
        subnet.end();
        config
    };
    let found = Ipam {
        driver: ipam.text("driver"),
        options: ipam.take("options").map(|options| options.labels()),
        config: config.iter().map(subnet).collect(),
    };
    ipam.end();
    found
}

/// Converts a service's networks, or attaches it to the default network if it lists none. The service's name in the
/// Compose file becomes an alias on each network that supports aliases.
pub(super) fn attachments(
    known: &BTreeMap<String, NetworkDefinition>,
    (service, definition): (&str, &Field<'_>),
    field: Option<Field<'_>>,
    extra_aliases: &[String],
) -> Vec<NetworkAttachmentConfig> {
    let mut named: Vec<(String, Vec<String>, BTreeMap<String, String>)> = Vec::new();
    let check = |field: &Field<'_>, name: &str| {
        let is_known = known.contains_key(name);
        if !is_known {
            field.error(format_args!("undefined network `{name}`: add it to the top-level `networks` section"));
        }
        is_known
    };
    match field {
        Some(list) if matches!(list.node.value, crate::Value::List(_)) => {
            for item in list.items() {
                let Some(name) = item.text().filter(|name| check(&item, name)) else { continue };
                named.push((name, Vec::new(), BTreeMap::new()));
            }
        }
        Some(map) => {
            for (name, field) in map.entries() {
                let mut options = field.section();
                let (aliases, driver_opts) = (options.texts("aliases"), options.labels("driver_opts"));
                unsupported::attachment_keys(&mut options);
                options.end();
                if check(&field, name) {
                    named.push((name.to_owned(), aliases, driver_opts));
                }
            }
        }
        None => {}
    }
    if named.is_empty() {
        named.push((DEFAULT_NETWORK.to_owned(), Vec::new(), BTreeMap::new()));
    }
    let aliases_weight = weight_of_text(service) + extra_aliases.iter().map(|name| weight_of_text(name)).sum::<usize>();
    named.retain(|(name, ..)| {
        definition.spend(|| aliases_weight + known.get(name).map_or(0, |network| network.name.len()))
    });
    let attachment = |(name, mut aliases, driver_opts): (String, Vec<String>, _)| {
        // Compose resolves `SERVICE.NETWORK`, so a network's name can stand for a domain.
        let renamed =
            known.get(&name).filter(|network| network.create.is_some() && network.name != network.compose_name);
        let qualified = renamed.map(|network| format!("{service}.{}", network.compose_name));
        aliases.extend(qualified.filter(|alias| !aliases.contains(alias)));
        let target = known.get(&name).map_or(name, |network| network.name.clone());
        if !PREDEFINED_NETWORKS.contains(&target.as_str()) {
            aliases.push(service.to_owned());
            aliases.extend(extra_aliases.iter().filter(|name| *name != service).cloned());
        }
        NetworkAttachmentConfig { target, aliases, driver_opts }
    };
    let mut attachments: Vec<_> = named.into_iter().map(attachment).collect();
    attachments.sort_by(|a, b| a.target.cmp(&b.target));
    attachments
}

/// Adds a network to `stack` only if a service uses it. Unused networks are not created.
pub(super) fn add_used(known: BTreeMap<String, NetworkDefinition>, stack: &mut Stack) {
    let attached = stack.services.iter().flat_map(|service| &service.spec.task_template.networks);
    let attached: BTreeSet<&String> = attached.map(|at| &at.target).collect();
    // Two definitions may have the same `name`. The network is created from the first definition.
    let mut created = BTreeSet::new();
    for network in known.into_values() {
        if attached.contains(&network.name) {
            match network.create {
                Some(create) => stack.networks.extend(created.insert(network.name).then_some(create)),
                None => stack.external_networks.push(network.name),
            }
        }
    }
}
