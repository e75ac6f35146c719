//! Shows the containers of a Compose project's tasks as Compose would have created them, for proxies that read the
//! Docker socket.

use model::{ComposeMember, Network};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// Adapts the engine's description of a task's container, in which networks already have the swarm's IDs.
pub(super) fn adapt(container: &mut Value, labels: &Value, known: &[Arc<Network>]) {
    let is_compose = labels.get(ComposeMember::NUMBER_LABEL).is_some();
    if let Some(endpoints) = container.pointer_mut("/NetworkSettings/Networks").and_then(Value::as_object_mut) {
        for (name, endpoint) in std::mem::take(endpoints) {
            let name = match known.iter().find(|network| endpoint["NetworkID"] == network.id.as_str()) {
                // Traefik picks any network, and containers cannot reach each other on this one.
                Some(network) if network.spec.ingress && is_compose => continue,
                // The engine's name has a suffix if Compose's own network still exists.
                Some(network) if !network.spec.ingress => network.spec.name.to_string(),
                _ => name,
            };
            endpoints.insert(name, endpoint);
        }
    }
    if is_compose {
        expose(container, labels[ComposeMember::EXPOSE_LABEL].as_str().unwrap_or_default());
    }
}

/// Adds the `listed` ports and those of the image to an inspected container. The engine omits the latter for a
/// container on the ingress network.
fn expose(container: &mut Value, listed: &str) {
    let of_image = container["Config"]["ExposedPorts"].as_object().into_iter().flat_map(Map::keys).cloned();
    let ports: Vec<String> = of_image.chain(listed.split_terminator(',').map(str::to_owned)).collect();
    if ports.is_empty() || container.get("Config").is_none() {
        return;
    }
    for (section, key, unbound) in [("Config", "ExposedPorts", json!({})), ("NetworkSettings", "Ports", Value::Null)] {
        let Some(section) = container.get_mut(section).and_then(Value::as_object_mut) else { continue };
        let mut all = section.get(key).and_then(Value::as_object).cloned().unwrap_or_default();
        for port in &ports {
            all.entry(port).or_insert_with(|| unbound.clone());
        }
        section.insert(key.to_owned(), all.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compose_container_shows_its_exposed_ports() {
        let bound = json!([{"HostPort": "53"}]);
        let before =
            json!({"Config": {"ExposedPorts": {"80/tcp": {}}}, "NetworkSettings": {"Ports": {"53/udp": bound}}});
        let mut container = before.clone();
        adapt(&mut container, &json!({}), &[]);
        assert_eq!(container, before);
        let labels = json!({"com.docker.compose.container-number": "1", "swarmlite.expose": "53/udp,81/tcp"});
        adapt(&mut container, &labels, &[]);
        assert_eq!(container["NetworkSettings"]["Ports"], json!({"53/udp": bound, "80/tcp": null, "81/tcp": null}));
    }
}
