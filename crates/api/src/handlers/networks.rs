//! `/networks`: the combined networks of the swarm and the local engine.
//!
//! A *backing network* is the network in a node's engine that implements a swarm network on that node. It has the label
//! `SWARM_NETWORK_LABEL`. Clients are shown the swarm network instead.

pub(crate) mod endpoints;
mod members;
mod status;

use crate::engine_proxy::attachable::{SHORT_ID_LEN, SWARM_NETWORK_LABEL};
use crate::engine_proxy::proxy::{engine_knows, rewrite_json, rewrite_list};
use crate::swarm::networks::NetworkView;
use crate::transport::reply::{Reply, empty, json, json_with};
use crate::transport::request::{ApiVersion, Request, unix_ns, with_query};
use crate::{Api, engine_proxy::attachable};
use control::change::network;
use convert::lookup;
use convert::rejection::name_taken;
use docker_api::{
    Failure, Filters, NetworkCreate, NetworkCreateResponse, NetworkKind, NetworkPruneResponse, parse_time_arg_utc,
};
use features::access::Purpose;
use http::StatusCode;
use members::NetworkMembers;
use model::{Network, NetworkId, Timestamp};
use seams::RandExt as _;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::{Kind, ObjectId, Snapshot, Transaction};

/// The filters that `GET /networks` accepts.
const FILTERS: [&str; 7] = ["dangling", "driver", "id", "label", "name", "scope", "type"];
/// The filters of `prune`.
const PRUNE_FILTERS: [&str; 3] = ["label", "label!", "until"];
/// The first API version in which `inspect` returns `Status`.
const STATUS_SINCE: ApiVersion = ApiVersion(1, 52);

/// `GET /networks`
pub(crate) async fn list(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let filters = request.query.filters()?;
    check_filters(&filters)?;
    let shown = |n: docker_api::Network| serde_json::to_value(n).expect("a network serializes to JSON");
    let swarm_networks: Vec<Value> = match api.store().ok() {
        Some(_) => {
            // If there is no leader, use this manager's copy of the state. The list is still useful then: local
            // networks exist, and containers can attach to swarm networks.
            let state = match api.read_fail_fast(&request).await {
                Ok(state) => state,
                Err(_) => api.local_view(Purpose::Listing).await?,
            };
            let found = state.networks().filter(|n| matches(n, is_dangling(&state, n), &filters));
            found.map(|n| shown(convert::network(n))).collect()
        }
        // A worker knows only the networks that it uses.
        None => {
            let local_node = api.deps().swarm.local().node_id;
            let views = api.deps().swarm.networks();
            let found = views.iter().filter(|t| matches(&t.network, false, &filters));
            let peers = |t: &NetworkView| NetworkMembers::from_view(t).peers(local_node.as_ref());
            found.map(|t| shown(docker_api::Network { peers: peers(t), ..convert::network(&t.network) })).collect()
        }
    };
    if api.grant().is_some() || !filters.any("scope", |scope| scope != "swarm") {
        return Ok(json(&swarm_networks));
    }
    let merge = async {
        let from_engine = api.proxy(&mut request).await?;
        rewrite_list(from_engine, |list| {
            list.retain(|n| n["Labels"].get(SWARM_NETWORK_LABEL).is_none());
            list.splice(0..0, swarm_networks.iter().cloned());
        })
        .await
    };
    let merged = api.unless_engine_hangs(merge).await;
    if !engine_knows(&merged) && (api.store().is_ok() || !swarm_networks.is_empty()) {
        // Without the engine's API, return only the swarm's networks.
        return Ok(json(&swarm_networks));
    }
    merged
}

/// Validates the filters of `GET /networks`, with Docker's messages. This cannot be left to the engine, because the
/// node may have no engine API.
fn check_filters(filters: &Filters) -> Result<(), Failure> {
    filters.allow_only(&FILTERS)?;
    if let Some(kind) = filters.values("type").find(|kind| !matches!(*kind, "custom" | "builtin")) {
        return Err(Failure::bad_request(format_args!("invalid filter: 'type'='{kind:.64}'")));
    }
    if filters.values("dangling").any(|value| !matches!(value, "true" | "1" | "false" | "0")) {
        return Err(Failure::bad_request(
            r#"invalid value for filter 'dangling', must be "true" (or "1"), or "false" (or "0")"#,
        ));
    }
    Ok(())
}

fn is_dangling(state: &Snapshot, network: &Network) -> bool {
    state.users_of(&ObjectId::from(&network.id)).next().is_none() && !network.spec.ingress
}

fn matches(network: &Network, is_dangling: bool, filters: &Filters) -> bool {
    filters.any("driver", |d| d == "overlay")
        && filters.any("scope", |s| s == "swarm")
        && filters.any("type", |t| t == "custom")
        && filters.any("id", |i| matches_pattern(network.id.as_str(), i))
        && filters.any("name", |n| matches_pattern(network.spec.name.as_str(), n))
        && filters.any("dangling", |d| matches!(d, "1" | "true") == is_dangling)
        && filters.labels("label", &network.spec.labels)
}

/// Matches a filter value. Docker treats the value as a regular expression. This function supports only the anchors `^`
/// and `$`, which are sufficient for network names.
fn matches_pattern(text: &str, pattern: &str) -> bool {
    match (pattern.strip_prefix('^'), pattern.strip_suffix('$')) {
        (Some(rest), Some(_)) => text == rest.strip_suffix('$').unwrap_or(rest),
        (Some(start), None) => text.starts_with(start),
        (None, Some(end)) => text.ends_with(end),
        (None, None) => text.contains(pattern),
    }
}

/// `GET /networks/{id}`
pub(crate) async fn inspect(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let scope = request.query.get("scope").to_owned();
    let verbose = request.query.is_on("verbose");
    let has_status = request.path.version.is_none_or(|v| v >= STATUS_SINCE);
    if scope != "swarm" && api.is_local_network(target).await.unwrap_or(false) {
        return api.proxy(&mut request).await;
    }
    let from_swarm = if api.store().is_ok() {
        let (state, no_leader) = match api.read_fail_fast(&request).await {
            Ok(state) => (state, None),
            Err(no_leader) => (api.local_view(Purpose::Listing).await?, Some(no_leader)),
        };
        let with_status = |shown, found: &Network| docker_api::Network {
            status: has_status.then(|| status::network_status(&state, found)),
            ..shown
        };
        match lookup::network(&state, target) {
            // Omit the network's members. Clients use `scope=swarm` to look up a network before they attach a service
            // to it, and do not need the members for that.
            Ok(found) if scope == "swarm" && !verbose => Ok(with_status(convert::network(found), found)),
            Ok(found) => Ok(with_status(
                api.describe_network(found, NetworkMembers::from_state(&state, found), verbose).await,
                found,
            )),
            Err(failure) if scope == "swarm" => convert::predefined(target).ok_or(no_leader.unwrap_or(failure)),
            Err(failure) => Err(failure),
        }
    } else {
        let view = api.deps().swarm.networks();
        match network_view(&view, target) {
            Some(view) => Ok(api.describe_network(&view.network, NetworkMembers::from_view(view), verbose).await),
            None => Err(Failure::not_found("network", target)),
        }
    };
    // As in Docker, a request with a `scope` other than `swarm` finds a swarm network by its ID, but not by its name.
    let is_in_scope = |n: &docker_api::Network| matches!(scope.as_str(), "" | "swarm") || n.id.starts_with(target);
    match from_swarm.and_then(|n| if is_in_scope(&n) { Ok(n) } else { Err(Failure::not_found("network", target)) }) {
        Ok(found) => Ok(json(&found)),
        Err(failure) if scope == "swarm" || api.grant().is_some() || api.is_backing_network_only(target).await => {
            Err(failure)
        }
        Err(failure) => {
            let response = api.unless_engine_hangs(api.proxy(&mut request)).await;
            if engine_knows(&response) { response } else { Err(failure) }
        }
    }
}

/// `POST /networks/create`
pub(crate) async fn create(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: NetworkKind = endpoints::peek(&mut request).await?;
    let is_swarm_scoped = sent.driver == "overlay" || sent.scope == "swarm" || sent.ingress;
    // A config-only network is always local, regardless of its driver.
    if !is_swarm_scoped || sent.config_only {
        let known = if api.grant().is_none() { api.known_networks() } else { Vec::new() };
        if let Some(taken) = known.iter().find(|n| sent.name == n.spec.name.as_str()) {
            return Err(name_taken(Kind::Network, taken.spec.name.as_str()));
        }
        return api.proxy(&mut request).await;
    }
    let sent: NetworkCreate = request.json().await?;
    api.name_requested_object(&sent.name, &sent.labels);
    let spec = convert::network_spec(sent)?;
    let from_engine = api.engine_networks().await.unwrap_or_default();
    let mut local =
        from_engine.iter().filter(|n| n.name == spec.name.as_str() && !n.labels.contains_key(SWARM_NETWORK_LABEL));
    // A stack may take the place of a Compose project whose networks still exist.
    let is_of_stack = spec.labels.contains_key(model::STACK_LABEL);
    if local.any(|n| !(is_of_stack && n.labels.contains_key(model::ComposeMember::PROJECT_LABEL))) {
        return Err(name_taken(Kind::Network, spec.name.as_str()));
    }
    let id: NetworkId = api.deps().env.rand.id25().parse().expect("id25 returns a valid ID");
    api.change(|state, now| Ok(network::create(state, id.clone(), spec.clone(), now)?)).await?;
    if spec.attachable {
        api.wait_for_backing_network(&id).await;
    }
    Ok(json_with(
        StatusCode::CREATED,
        &NetworkCreateResponse { id: id.to_string(), warning: convert::ignored_options(&spec) },
    ))
}

/// `DELETE /networks/{id}`
pub(crate) async fn remove(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    match api.is_local_network(target).await {
        Ok(true) => return api.proxy(&mut request).await,
        // The name of a local network, such as `db`, can also be the start of a swarm network's ID.
        Err(unavailable) if target.len() < SHORT_ID_LEN => return Err(unavailable),
        Ok(false) | Err(_) => {}
    }
    let is_known = attachable::find(&api.known_networks(), target).is_some();
    // If this node does not know the network, check the latest state: another manager may have just created it.
    if is_known || api.current_fail_fast().await.is_ok_and(|state| lookup::network(&state, target).is_ok()) {
        api.change(|state, now| Ok(network::prepare_removal(state, lookup::network(state, target)?, now)?)).await?;
        api.change(|state, now| Ok(network::remove(state, lookup::network(state, target)?, now)?)).await?;
        let mut reply = empty();
        *reply.status_mut() = StatusCode::NO_CONTENT;
        return Ok(reply);
    }
    if api.grant().is_some() || api.is_backing_network_only(target).await {
        return Err(Failure::not_found("network", target));
    }
    remove_in_engine(api, &mut request).await
}

/// Forwards a request that removes networks. A hung engine does not receive it, because it would carry it out later.
async fn remove_in_engine(api: &Api, request: &mut Request) -> Result<Reply, Failure> {
    api.check_engine().await?;
    api.proxy(request).await
}

/// `POST /networks/prune`: removes unused networks of the swarm and the local engine.
pub(crate) async fn prune(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let mut filters = request.query.filters()?;
    // Validate first: if a mistyped filter were ignored, every unused network would be removed.
    filters.allow_only(&PRUNE_FILTERS)?;
    let until = until(&filters, api.now())?;
    let mut removed = BTreeSet::new();
    // Swarm networks cannot be removed without a leader.
    if let Ok(state) = api.read_fail_fast(&request).await {
        let is_kept = |n: &Network| {
            until.is_some_and(|until| n.meta.created_at > until)
                || (filters.has("label!") && filters.labels("label!", &n.spec.labels))
        };
        let is_prunable = |n: &&Arc<Network>| !n.spec.ingress && filters.labels("label", &n.spec.labels) && !is_kept(n);
        for found in state.networks().filter(is_prunable) {
            let remove = |state: &Snapshot, now| match state.network(&found.id) {
                Some(network) => Ok(network::remove(state, network, now)?),
                None => Ok(Transaction::new(now)),
            };
            match api.change(remove).await {
                Ok(()) => _ = removed.insert(found.spec.name.to_string()),
                Err(error) => tracing::debug!(network = %found.spec.name, "network was not pruned: {}", error.message),
            }
        }
    }
    // Exclude backing networks from the engine's prune, so that containers can still attach to swarm networks. Skip
    // this if the client sent its own `label!` filter. The engine keeps a network only if it has every label in that
    // filter, so adding `SWARM_NETWORK_LABEL` would make the engine delete networks that the client wants to keep.
    if !filters.has("label!") {
        filters.add("label!", SWARM_NETWORK_LABEL);
    }
    // The engine's response is rewritten, so it must not be streamed.
    request.uri = with_query(&request.uri, &["stream"], &[("filters", filters.to_json().as_str())])?;
    let from_engine = remove_in_engine(api, &mut request).await;
    if !engine_knows(&from_engine) {
        return Ok(json(&NetworkPruneResponse { networks_deleted: Some(removed.into_iter().collect()) }));
    }
    rewrite_json(from_engine?, |response: &mut NetworkPruneResponse| {
        removed.extend(response.networks_deleted.take().unwrap_or_default());
        response.networks_deleted = (!removed.is_empty()).then(|| removed.into_iter().collect());
    })
    .await
}

/// Reads the `until` filter: networks created later are kept.
fn until(filters: &Filters, now: Timestamp) -> Result<Option<Timestamp>, Failure> {
    let mut values = filters.values("until");
    let Some(text) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Failure::bad_request("more than one until filter specified"));
    }
    let seconds = parse_time_arg_utc(text, Duration::from_nanos(now.0)).ok_or_else(|| {
        Failure::bad_request(format_args!(
            "invalid filter 'until={text:.64}': use a duration in h, m or s such as 24h, a date such as \
             2026-01-02T15:04:05Z, or a Unix time"
        ))
    })?;
    Ok(Some(Timestamp(unix_ns("until", &seconds)?.unwrap_or(0))))
}

/// Finds one of this node's networks by ID, name or ID prefix.
fn network_view<'a>(views: &'a [NetworkView], target: &str) -> Option<&'a NetworkView> {
    let find = |is: &dyn Fn(&Network) -> bool| views.iter().find(|t| is(&t.network));
    let exact = find(&|n| n.id.as_str() == target).or_else(|| find(&|n| n.spec.name.as_str() == target));
    exact.or_else(|| find(&|n| !target.is_empty() && n.id.as_str().starts_with(target)))
}
