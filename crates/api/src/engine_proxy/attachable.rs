//! Attaches standalone containers of the local engine to swarm networks.
//!
//! In the engine, a swarm network is represented by a local *backing network* with the same name and a different ID.
//! Clients use and see only the swarm network's ID.

use crate::Api;
use crate::engine_proxy::proxy::rewrite_json;
use crate::transport::reply::{Reply, full};
use crate::transport::request::Request;
use bytes::Bytes;
use docker_api::{Failure, ServiceSpec};
use engine::NetworkState;
use http::{HeaderMap, header};
use model::{Network, NetworkId};
use model::{ServiceId, Task};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::time::{Instant, timeout};

/// The label of a backing network, whose value is the swarm network's ID. Backing networks are hidden from users.
pub(crate) const SWARM_NETWORK_LABEL: &str = "com.swarmlite.network";
/// The label that every task container has, as in Docker Swarm.
pub(crate) const TASK_LABEL: &str = "com.docker.swarm.task.id";
/// The length of the abbreviated IDs that Docker displays.
pub(crate) const SHORT_ID_LEN: usize = 12;
/// How long an attach request waits for a new network to appear in this node's engine.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long `network create` waits for the backing network. The network normally appears immediately. If it cannot be
/// created, the daemon logs the error.
const CREATE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between checks for the backing network.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Finds a network by ID, then by name, then by unique ID prefix.
pub(crate) fn find(networks: &[Arc<Network>], target: &str) -> Option<Arc<Network>> {
    let by_name = || networks.iter().find(|n| n.spec.name.as_str() == target);
    let mut by_prefix = networks.iter().filter(|n| !target.is_empty() && n.id.as_str().starts_with(target));
    let only = || by_prefix.next().filter(|_| by_prefix.next().is_none());
    networks.iter().find(|n| n.id.as_str() == target).or_else(by_name).or_else(only).cloned()
}

// === impl Api ===

impl Api {
    /// Resolves a client's network reference to a swarm network, or to `None` for a local network. Never waits long for
    /// the managers, because containers must start even when no manager is reachable.
    pub(crate) async fn resolve_swarm_network(&self, target: &str) -> Result<Option<Arc<Network>>, Failure> {
        let is_local =
            |target: &str| matches!(target, "" | "default" | "bridge" | "host" | "none") || target.contains(':');
        if is_local(target) {
            return Ok(None);
        }
        // As in Docker, a full ID takes precedence over any name.
        if let Some(found) = self.known_networks().into_iter().find(|n| n.id.as_str() == target) {
            return Ok(Some(found));
        }
        let engine_networks = self.engine_networks().await?;
        if engine_networks.iter().any(|n| n.name == target && !n.labels.contains_key(SWARM_NETWORK_LABEL)) {
            return Ok(None);
        }
        if let Some(found) = find(&self.known_networks(), target) {
            return Ok(Some(found));
        }
        // Another manager may have just created the network.
        let state = self.current_fail_fast().await.ok();
        Ok(state.and_then(|state| find(&state.networks().cloned().collect::<Vec<_>>(), target)))
    }

    /// Returns whether the engine has a local network with exactly this name and the swarm does not. The local network
    /// then takes precedence over a swarm network with a matching ID prefix. Fails if that depends on an engine that is
    /// unavailable.
    pub(crate) async fn is_local_network(&self, target: &str) -> Result<bool, Failure> {
        let is_exact = |n: &Arc<Network>| n.id.as_str() == target || n.spec.name.as_str() == target;
        if self.grant().is_some() || self.known_networks().iter().any(is_exact) {
            return Ok(false);
        }
        let engine_networks = self.engine_networks().await?;
        Ok(engine_networks.iter().any(|n| n.name == target && !n.labels.contains_key(SWARM_NETWORK_LABEL)))
    }

    /// Returns the swarm networks that this node knows. A manager knows all of them, and a worker knows only those that
    /// its containers use or can join.
    pub(crate) fn known_networks(&self) -> Vec<Arc<Network>> {
        match self.store() {
            Ok(store) => store.local().networks().cloned().collect(),
            Err(_) => self.deps().swarm.networks().into_iter().map(|view| view.network).collect(),
        }
    }

    /// Waits for the backing network of an attachable network and returns its engine ID. The node's agent creates the
    /// backing network as soon as the managers send it the swarm network.
    async fn wait_until_attachable(&self, network: &Network) -> Result<String, Failure> {
        let name = &network.spec.name;
        // The managers decide about a stack's network when the container requests its address.
        let is_here =
            network.spec.may_have_standalone_containers() && self.backing_network_id(&network.id).await?.is_some();
        if !network.spec.attachable && !is_here {
            return Err(Failure::new(
                403,
                format_args!(
                    "Could not attach to network {name}: rpc error: code = PermissionDenied desc = network {name} not manually \
                     attachable"
                ),
            ));
        }
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        loop {
            if let Some(backing_id) = self.backing_network_id(&network.id).await? {
                return Ok(backing_id);
            }
            if Instant::now() >= deadline {
                return Err(Failure::new(
                    503,
                    format_args!(
                        "Could not attach to network {name}: it has not been set up in this node's engine yet; see the daemon log for the cause"
                    ),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the backing network of a newly created swarm network. The client can then use the network immediately,
    /// even through the engine's own socket.
    pub(crate) async fn wait_for_backing_network(&self, id: &NetworkId) {
        let Ok(store) = self.store() else { return };
        let own = self.deps().swarm.local().node_id.and_then(|own| store.local().node(&own).cloned());
        let has_networks =
            own.and_then(|own| own.description.clone()).is_some_and(|description| description.no_networks.is_none());
        if has_networks && self.shared.dry_run.is_none() {
            let appeared = async {
                while let Ok(None) = self.unless_engine_hangs(self.backing_network_id(id)).await {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let _timed_out = timeout(CREATE_TIMEOUT, appeared).await;
        }
    }

    /// Returns the engine ID of a network's backing network, if it exists.
    pub(crate) async fn backing_network_id(&self, id: &NetworkId) -> Result<Option<String>, Failure> {
        let engine_networks = self.deps().engine.networks().await.map_err(|error| Failure::new(503, error))?;
        let is_backing = |labels: &BTreeMap<String, String>| {
            labels.get(SWARM_NETWORK_LABEL).is_some_and(|backing_id| backing_id == id.as_str())
        };
        Ok(engine_networks.into_iter().find(|n| is_backing(&n.labels)).map(|n| n.id))
    }

    /// Maps the engine IDs of backing networks to swarm network IDs. Empty if the engine does not respond.
    pub(crate) async fn backing_network_ids(&self) -> BTreeMap<String, String> {
        let engine_networks = self.deps().engine.networks().await.unwrap_or_default();
        engine_networks.into_iter().filter_map(|mut n| Some((n.id, n.labels.remove(SWARM_NETWORK_LABEL)?))).collect()
    }

    /// Returns whether `target`, a name or ID, matches at least one engine network and every match is a backing
    /// network. A backing network still exists for a short time after its swarm network has been removed.
    pub(crate) async fn is_backing_network_only(&self, target: &str) -> bool {
        let engine_networks = self.engine_networks().await.unwrap_or_default();
        let mut matching = engine_networks.iter().filter(|n| n.name == target || n.id.starts_with(target)).peekable();
        matching.peek().is_some() && matching.all(|n| n.labels.contains_key(SWARM_NETWORK_LABEL))
    }

    /// Replaces the IDs of predefined networks with their names, as moby does (`daemon/cluster/networks.go`). Some
    /// clients take the ID of a network such as `host` from the network list. That ID belongs to the local engine and
    /// is not valid on other nodes.
    pub(crate) async fn resolve_predefined_networks(&self, sent: &mut ServiceSpec) {
        // Old clients list the networks in the service spec instead of the task template.
        for endpoint in sent.task_template.networks.iter_mut().chain(&mut sent.networks) {
            if let Some(name) = self.predefined_by_id(&endpoint.target).await {
                endpoint.target = name;
            }
        }
    }

    async fn predefined_by_id(&self, id: &str) -> Option<String> {
        if id.len() < SHORT_ID_LEN || !id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        let found = self.engine_json(&format!("/networks/{id}")).await.ok()?;
        let network = convert::predefined(found.get("Name")?.as_str()?)?;
        Some(network.name)
    }

    /// Replaces the "network not found" error when a service refers to a network that exists only in the local engine.
    /// The new error explains that services need a swarm-scoped network.
    pub(crate) async fn explain_local_network<T>(
        &self,
        sent: &ServiceSpec,
        result: Result<T, Failure>,
    ) -> Result<T, Failure> {
        let Err(failure) = result else { return result };
        let mut requested = sent.task_template.networks.iter().chain(&sent.networks);
        let missing = requested.find(|network| failure == Failure::not_found("network", &network.target));
        let Some(name) = missing.map(|network| network.target.as_str()) else { return Err(failure) };
        let engine_networks = self.engine_networks().await.unwrap_or_default();
        let is_local =
            |n: &NetworkState| (n.name == name || n.id == name) && !n.labels.contains_key(SWARM_NETWORK_LABEL);
        let Some(local) = engine_networks.iter().find(|n| is_local(n)) else { return Err(failure) };
        Err(Failure::new(
            403,
            format_args!(
                "The network {} cannot be used with services. Only networks scoped to the swarm can be used, such as those created \
                 with the overlay driver.",
                local.name
            ),
        ))
    }

    /// Replaces backing network IDs with swarm network IDs in the engine's response about containers.
    pub(crate) async fn with_swarm_ids(&self, reply: Reply) -> Result<Reply, Failure> {
        let known = self.known_networks();
        if known.is_empty() {
            return Ok(reply);
        }
        let ids = self.backing_network_ids().await;
        let adapt = |container: &mut Value| {
            replace_network_ids(container, &ids);
            let labels = container.get("Labels").unwrap_or(&container["Config"]["Labels"]).clone();
            if labels.get(TASK_LABEL).is_some() {
                super::compose_view::adapt(container, &labels, &known);
            }
        };
        rewrite_json(reply, |body| match body {
            Value::Array(containers) => containers.iter_mut().for_each(adapt),
            container => adapt(container),
        })
        .await
    }

    /// Replaces backing network IDs in the inspect output of a task container on another node. That engine's IDs are
    /// unknown here, so the task's networks are matched by name.
    pub(crate) fn with_swarm_ids_of_task(&self, inspect_json: Bytes) -> Bytes {
        let (Ok(store), Ok(mut container)) = (self.store(), serde_json::from_slice::<Value>(&inspect_json)) else {
            return inspect_json;
        };
        let state = store.local();
        let endpoints = task_with(&state, &container["Id"], &container["Config"]["Labels"])
            .into_iter()
            .flat_map(|task| &task.attachments);
        let networks: Vec<_> = endpoints.filter_map(|endpoint| state.network(&endpoint.network)).collect();
        for (name, endpoint) in endpoints_of(&mut container) {
            let network = networks.iter().find(|network| is_backing_network_name(network, name));
            if let (Some(network), Some(id)) = (network, endpoint.get_mut("NetworkID")) {
                *id = json!(network.id.as_str());
            }
        }
        container.to_string().into()
    }
}

/// Returns a task that has used the container with this ID and these labels. The task that the labels name has only
/// created the container, and may be deleted while a later one runs it.
pub(super) fn task_with<'a>(state: &'a Snapshot, id: &Value, labels: &Value) -> Option<&'a Arc<Task>> {
    let has_it = |task: &&Arc<Task>| task.status.container.as_ref().is_some_and(|own| *id == own.id);
    let service: Option<ServiceId> = labels["com.docker.swarm.service.id"].as_str().and_then(|id| id.parse().ok());
    let creator = labels[TASK_LABEL].as_str().and_then(|id| state.task(&id.parse().ok()?));
    creator.or_else(|| state.tasks_of_service(&state.service(&service?)?.id).find(has_it))
}

/// Returns whether `name` can be the name of a backing network of `network`. A backing network normally has the swarm
/// network's name. If that name was taken, it is called `<name>.<network ID prefix>`. For the ingress network, the
/// suffix can also be a number.
fn is_backing_network_name(network: &Network, name: &str) -> bool {
    match name.strip_prefix(network.spec.name.as_str()) {
        Some("") => true,
        Some(rest) if network.spec.ingress && rest.strip_prefix('.').is_some_and(|n| n.parse::<u8>().is_ok()) => true,
        Some(rest) => rest.strip_prefix('.').is_some_and(|id| !id.is_empty() && network.id.as_str().starts_with(id)),
        None => false,
    }
}

/// Returns a container's endpoint settings, by engine network name.
fn endpoints_of(container: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    container.pointer_mut("/NetworkSettings/Networks").and_then(Value::as_object_mut).into_iter().flatten()
}

fn replace_network_ids(container: &mut Value, ids: &BTreeMap<String, String>) {
    for (_, endpoint) in endpoints_of(container) {
        if let Some(id) = endpoint["NetworkID"].as_str().and_then(|id| ids.get(id)) {
            endpoint["NetworkID"] = json!(id);
        }
    }
}

/// `POST /containers/create`
pub(crate) async fn create(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let bytes = request.bytes().await?;
    request.body = full(bytes.clone());
    // Forward invalid JSON unchanged, so that the engine reports the error.
    if let Ok(mut sent) = serde_json::from_slice::<Value>(&bytes)
        && rewrite_network_references(api, &mut sent).await?
    {
        request.headers.remove(header::CONTENT_LENGTH);
        request.body = full(sent.to_string());
    }
    api.proxy(&mut request).await
}

/// Rewrites references to swarm networks into references to their backing networks. Returns whether there were any.
async fn rewrite_network_references(api: &Api, sent: &mut Value) -> Result<bool, Failure> {
    let mut is_on_any = false;
    let mode = sent.pointer("/HostConfig/NetworkMode").and_then(Value::as_str).unwrap_or_default();
    if let Some(network) = api.resolve_swarm_network(mode).await? {
        api.wait_until_attachable(&network).await?;
        sent["HostConfig"]["NetworkMode"] = json!(network.spec.name.as_str());
        // Before API 1.44 the MAC address on the first network is a field of the container.
        drop_generated_mac(sent, &network);
        is_on_any = true;
    }
    let endpoints = sent.pointer_mut("/NetworkingConfig/EndpointsConfig").and_then(Value::as_object_mut);
    if let Some(endpoints) = endpoints {
        let mut renamed = Map::new();
        for (name, mut endpoint) in std::mem::take(endpoints) {
            let Some(network) = api.resolve_swarm_network(&name).await? else {
                renamed.insert(name, endpoint);
                continue;
            };
            api.wait_until_attachable(&network).await?;
            drop_operational_data(&mut endpoint, &network);
            renamed.insert(network.spec.name.to_string(), endpoint);
            is_on_any = true;
        }
        *endpoints = renamed;
    }
    Ok(is_on_any)
}

/// Removes the fields of endpoint settings that were assigned when the container last ran. Portainer and Watchtower
/// recreate a container by sending back the settings that `inspect` returned.
fn drop_operational_data(settings: &mut Value, network: &Network) {
    drop_generated_mac(settings, network);
    if let Some(settings) = settings.as_object_mut() {
        // This is the swarm network's ID, and the engine knows only the backing network's ID.
        settings.remove("NetworkID");
    }
}

/// Removes a `MacAddress` that the swarm derived from the container's earlier IP address. Otherwise the engine would
/// request that MAC address at the next start, when the container gets a different IP address. A user-specified MAC
/// address stays in the request, and the network driver rejects it later.
fn drop_generated_mac(settings: &mut Value, network: &Network) {
    let Some(address) = settings["MacAddress"].as_str().and_then(address_in_mac) else { return };
    let has_run = settings["EndpointID"].as_str().is_some_and(|id| !id.is_empty());
    if (has_run || network.subnets.iter().any(|s| s.subnet.contains(&address)))
        && let Some(settings) = settings.as_object_mut()
    {
        settings.remove("MacAddress");
    }
}

/// The IPv4 address that a MAC address such as `02:42:0a:00:01:05` was derived from.
fn address_in_mac(mac: &str) -> Option<IpAddr> {
    let octets = mac.strip_prefix("02:42:")?.split(':').map(|octet| u8::from_str_radix(octet, 16).ok());
    <[u8; 4]>::try_from(octets.collect::<Option<Vec<_>>>()?).ok().map(IpAddr::from)
}

/// `POST /networks/{id}/connect`
pub(crate) async fn connect(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let Some(network) = api.resolve_swarm_network(target).await? else { return api.proxy(&mut request).await };
    let backing_id = api.wait_until_attachable(&network).await?;
    let bytes = request.bytes().await?;
    let Ok(mut sent) = serde_json::from_slice::<Value>(&bytes) else {
        // Forward invalid JSON unchanged, so that the engine reports the error.
        (request.path.rest, request.body) = (format!("/networks/{backing_id}/connect"), full(bytes));
        return api.proxy(&mut request).await;
    };
    let mut post = async |action: &str, body: &Value| {
        request.headers.remove(header::CONTENT_LENGTH);
        (request.path.rest, request.body) = (format!("/networks/{backing_id}/{action}"), full(body.to_string()));
        api.proxy(&mut request).await
    };
    let Some(settings) = sent.get_mut("EndpointConfig").filter(|settings| settings.is_object()) else {
        return post("connect", &sent).await;
    };
    drop_operational_data(settings, &network);
    let Some(mut previous) = settings_of_stopped(api, &sent["Container"], &network).await else {
        return post("connect", &sent).await;
    };
    // The container is stopped and already connected to this network. In Docker Swarm, connecting it again replaces its
    // endpoint settings. A backing network is local, however, so the engine would keep the old settings and report
    // success. Therefore disconnect first, and restore the old settings if the connect fails.
    let disconnected = post("disconnect", &json!({ "Container": sent["Container"] })).await?;
    if !disconnected.status().is_success() {
        return Ok(disconnected);
    }
    let connected = post("connect", &sent).await;
    if !connected.as_ref().is_ok_and(|reply| reply.status().is_success()) {
        drop_operational_data(&mut previous, &network);
        let restored = post("connect", &json!({ "Container": sent["Container"], "EndpointConfig": previous })).await;
        if !restored.is_ok_and(|reply| reply.status().is_success()) {
            tracing::warn!(
                container = %sent["Container"],
                network = %network.spec.name,
                "a failed `network connect` left a stopped container disconnected from the network; connect it again"
            );
        }
    }
    connected
}

/// The endpoint settings of a container that is configured for the network and is not running.
async fn settings_of_stopped(api: &Api, container: &Value, network: &Network) -> Option<Value> {
    let is_name = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    let container = container.as_str().map(|name| name.trim_start_matches('/')).filter(is_name)?;
    let path = format!("/containers/{container}/json");
    let mut found = Value::Object(api.fetch_engine_json(&path, &HeaderMap::new()).await.ok()?);
    if found["State"]["Running"] != false {
        return None;
    }
    endpoints_of(&mut found).find(|(name, _)| *name == network.spec.name.as_str()).map(|(_, settings)| settings.take())
}

/// `POST /networks/{id}/disconnect`
pub(crate) async fn disconnect(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    if let Some(network) = api.resolve_swarm_network(target).await?
        && let Some(backing_id) = api.backing_network_id(&network.id).await?
    {
        request.path.rest = format!("/networks/{backing_id}/disconnect");
    }
    api.proxy(&mut request).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;

    #[test]
    fn finds_network_by_id_name_or_id_prefix() {
        let networks = ["front", "frost"].map(|name| Arc::new(testing::network(name)));
        let found = |target: &str| find(&networks, target).map(|n| n.spec.name.to_string());
        assert_eq!(found("front").as_deref(), Some("front"));
        assert_eq!(found(networks[1].id.as_str()).as_deref(), Some("frost"));
        assert_eq!(found("fros").as_deref(), Some("frost"));
        assert_eq!([found("fro"), found(""), found("back")], [None, None, None]);
    }

    #[test]
    fn network_id_takes_precedence_over_an_identical_name() {
        let [mut first, second] = ["front", "back"].map(testing::network);
        first.spec.name = second.id.as_str().parse().unwrap();
        let id = second.id.clone();
        assert_eq!(find(&[first, second].map(Arc::new), id.as_str()).unwrap().id, id);
    }

    #[test]
    fn containers_show_swarm_network_ids() {
        let ids = BTreeMap::from([("engine".to_owned(), "swarm".to_owned())]);
        let mut container = json!({"NetworkSettings": {"Networks": {
            "front": {"NetworkID": "engine", "IPAddress": "10.0.1.5"}, "bridge": {"NetworkID": "other"}, "odd": null
        }}});
        replace_network_ids(&mut container, &ids);
        let networks = &container["NetworkSettings"]["Networks"];
        assert_eq!(
            (&networks["front"]["NetworkID"], &networks["bridge"]["NetworkID"]),
            (&json!("swarm"), &json!("other"))
        );
    }
}
