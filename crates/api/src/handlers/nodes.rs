//! `/nodes`: list, inspect, update (availability, labels, role), remove.

use super::node_data;
use crate::Api;
use crate::state::repository::repository;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use control::RaftGroup;
use control::change::node::{self, NodeUpdate};
use convert::lookup;
use docker_api::{Failure, Filters};
use model::{Node, NodeId, Role};

/// `GET /nodes`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let filters = request.query.filters()?;
    filters.allow_only(&["name", "id", "label", "node.label", "role", "membership"])?;
    for (filter, allowed) in [("role", ["worker", "manager"]), ("membership", ["accepted", "pending"])] {
        if let Some(bad) = filters.values(filter).find(|v| !allowed.contains(&v.to_ascii_lowercase().as_str())) {
            return Err(Failure::bad_request(format_args!("invalid {filter} filter: '{bad}'")));
        }
    }
    let snapshot = api.read(request).await?;
    let raft = api.deps().swarm.raft();
    let found = snapshot.nodes().filter(|n| matches(n, &filters));
    Ok(json(&found.map(|n| convert::node_in(&snapshot, n, raft.as_ref())).collect::<Vec<_>>()))
}

fn matches(n: &Node, filters: &Filters) -> bool {
    let description = n.description.as_ref();
    let no_labels = Default::default();
    filters.any("id", |id| n.id.as_str().starts_with(id))
        && filters.any("name", |name| description.is_some_and(|d| d.hostname.starts_with(name)))
        && filters.labels("label", description.map_or(&no_labels, |d| &d.engine.labels))
        && filters.labels("node.label", &n.spec.labels)
        && filters.any("role", |r| r.eq_ignore_ascii_case(n.spec.role.as_str()))
        && filters.any("membership", |m| m.eq_ignore_ascii_case("accepted"))
}

/// `GET /nodes/{id}`
pub(crate) async fn inspect(api: &Api, request: &Request, id: &str) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let found = lookup::node(&snapshot, id)?;
    Ok(json(&convert::node_in(&snapshot, found, api.deps().swarm.raft().as_ref())))
}

/// `POST /nodes/{id}/update`. After a change of the role, the response waits until the quorum has changed too.
pub(crate) async fn update(api: &Api, mut request: Request, id: &str) -> Result<Reply, Failure> {
    let sent: docker_api::NodeSpec = request.json().await?;
    let version = request.query.version("node")?;
    let spec = convert::node_spec(sent)?;
    if spec.role == Role::Worker {
        check_demotion(api, id).await?;
    }
    let mut awaited: Option<(NodeId, String)> = None;
    api.change(|state, now| {
        let node = lookup::node(state, id)?;
        convert::check_public_addresses(node, &spec)?;
        // A demotion needs no help from the node, but a promotion cannot start until the node returns.
        let is_offline = matches!(node.status.state, model::NodeState::Down | model::NodeState::Disconnected);
        // An unchanged spec may be the retry of a change that timed out.
        let sets_role = node.spec.role != spec.role || node.spec == spec;
        awaited = (sets_role && (spec.role == Role::Worker || !is_offline))
            .then(|| (node.id.clone(), convert::node_with_hostname(state, &node.id, "").hostname));
        let update = NodeUpdate { version, spec: spec.clone() };
        Ok(node::update(state, node, update, group_of(api, node).as_ref(), now)?)
    })
    .await?;
    if let Some((node, name)) = awaited.filter(|_| api.shared.dry_run.is_none()) {
        let change = if spec.role == Role::Manager { "promotion" } else { "demotion" };
        let failure = |reason| Failure::new(503, format_args!("the {change} of node {name} is not complete: {reason}"));
        api.deps().swarm.wait_for_role(&node, spec.role).await.map_err(failure)?;
        // Docker ignores this option, so a client can tell whether it must wait itself.
        if request.query.is_on("confirm") {
            return Ok(json(&serde_json::json!({ "Role": spec.role.as_str() })));
        }
    }
    Ok(empty())
}

/// `DELETE /nodes/{id}`. A manager that is down is demoted first. If the request ends there, it can be repeated.
pub(crate) async fn remove(api: &Api, request: &Request, id: &str) -> Result<Reply, Failure> {
    let (force, mut data) = (request.query.is_on("force"), Vec::new());
    demote_if_down(api, id).await?;
    let removal = api.change(|state, now| {
        let node = lookup::node(state, id)?;
        data = control::node_data::of_node(state, &node.id);
        let group = group_of(api, node);
        // A plan demotes nothing, so it shows the removal that would follow.
        if api.shared.dry_run.is_some() && node::demotion_for_removal(state, node, group.as_ref(), now)?.is_some() {
            let worker =
                Node { spec: model::NodeSpec { role: Role::Worker, ..node.spec.clone() }, ..Node::clone(node) };
            return Ok(node::remove(state, &worker, force, None, now)?);
        }
        Ok(node::remove(state, node, force, group.as_ref(), now)?)
    });
    let outcome = removal.await;
    match (outcome, &api.shared.dry_run) {
        (Err(failure), _) => Err(node_data::refusal(failure, data)),
        (Ok(()), None) => Ok(node_data::removed(data)),
        (Ok(()), Some(dry_run)) => {
            dry_run.warn(node_data::before_removal(data));
            Ok(empty())
        }
    }
}

/// Demotes a manager that is down, and waits until it has left the Raft group.
async fn demote_if_down(api: &Api, id: &str) -> Result<(), Failure> {
    let state = api.store()?.local();
    let Some(down) = lookup::node(&state, id).ok().filter(|node| node::is_dead_manager(node)) else { return Ok(()) };
    check_demotion(api, id).await?;
    if api.shared.dry_run.is_some() {
        return Ok(());
    }
    api.change(|state, now| {
        let node = lookup::node(state, id)?;
        let demotion = node::demotion_for_removal(state, node, group_of(api, node).as_ref(), now)?;
        Ok(demotion.ok_or_else(|| control::change::Rejection::NotDown(node.id.clone()))?)
    })
    .await?;
    let failure = |reason| Failure::new(503, format_args!("the demotion of node {id} is not complete: {reason}"));
    api.deps().swarm.wait_for_role(&down.id, Role::Worker).await.map_err(failure)
}

/// Returns the Raft group if the node is a member of it.
fn group_of(api: &Api, node: &Node) -> Option<RaftGroup> {
    let raft = api.deps().swarm.raft().filter(|raft| raft.managers.contains_key(&node.id));
    raft.map(|raft| raft.group())
}

/// Fails if demoting the node would make a pushed image unavailable.
async fn check_demotion(api: &Api, node: &str) -> Result<(), Failure> {
    let state = api.store()?.local();
    let manager = lookup::node(&state, node).ok().filter(|node| node.manager.is_some() && state.images().len() > 0);
    let Some(manager) = manager else { return Ok(()) };
    let Some(id) = repository(api)?.only_copy_on(&manager.id).await else { return Ok(()) };
    let node = convert::node_with_hostname(&state, &manager.id, "").hostname;
    let advice = "wait until `swarmlite image ls` shows more copies";
    Err(Failure::new(409, format_args!("cannot demote node {node}: it has the only copy of image {id}; {advice}")))
}
