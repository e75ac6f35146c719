//! Finds an object by a user's reference: its ID, then its name, then a unique ID prefix.

use crate::swarm::networks::NetworkView;
use docker_api::Failure;
use model::{Network, Node, Service, Task};
use std::sync::Arc;
use store::Snapshot;

/// Finds a service by ID, name or ID prefix.
pub(crate) fn service<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Service>, Failure> {
    if let Some(found) = service_exact(snapshot, target) {
        return Ok(found);
    }
    unique("service", target, snapshot.services().filter(|s| s.id.as_str().starts_with(target)))
}

/// Finds a service by its full ID or name. The snapshot may be stale: a service's ID and name never change, so the
/// lookup is still correct if the transaction's check on that service passes at commit.
pub(crate) fn service_exact<'a>(snapshot: &'a Snapshot, target: &str) -> Option<&'a Arc<Service>> {
    let by_id = target.parse().ok().and_then(|id| snapshot.service(&id));
    by_id.or_else(|| target.parse().ok().and_then(|name| snapshot.service_named(&name)))
}

/// Finds a swarm network by ID, name or ID prefix.
pub(crate) fn network<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Network>, Failure> {
    let by_id = target.parse().ok().and_then(|id| snapshot.network(&id));
    if let Some(found) = by_id.or_else(|| snapshot.networks().find(|n| n.spec.name.as_str() == target)) {
        return Ok(found);
    }
    unique("network", target, snapshot.networks().filter(|n| n.id.as_str().starts_with(target)))
}

/// Finds one of this node's networks by ID, name or ID prefix.
pub(crate) fn network_view<'a>(views: &'a [NetworkView], target: &str) -> Option<&'a NetworkView> {
    let find = |is: &dyn Fn(&Network) -> bool| views.iter().find(|t| is(&t.network));
    let exact = find(&|n| n.id.as_str() == target).or_else(|| find(&|n| n.spec.name.as_str() == target));
    exact.or_else(|| find(&|n| !target.is_empty() && n.id.as_str().starts_with(target)))
}

/// Finds a node by ID, hostname or ID prefix.
pub(crate) fn node<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Node>, Failure> {
    if let Some(found) = target.parse().ok().and_then(|id| snapshot.node(&id)) {
        return Ok(found);
    }
    let named = |n: &&Arc<Node>| n.description.as_ref().is_some_and(|d| !target.is_empty() && d.hostname == target);
    if snapshot.nodes().any(|n| named(&n)) {
        return unique("node", target, snapshot.nodes().filter(named));
    }
    unique("node", target, snapshot.nodes().filter(|n| n.id.as_str().starts_with(target)))
}

/// Finds a task by ID, name or ID prefix.
pub(crate) fn task<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Task>, Failure> {
    if let Some(found) = target.parse().ok().and_then(|id| snapshot.task(&id)) {
        return Ok(found);
    }
    // A task's name ends with its ID, so it is unique.
    let named = target.rsplit_once('.').and_then(|(_, id)| id.parse().ok()).and_then(|id| snapshot.task(&id));
    if let Some(found) = named.filter(|t| t.name() == target) {
        return Ok(found);
    }
    unique("task", target, snapshot.tasks().filter(|t| t.id.as_str().starts_with(target)))
}

/// Returns the single match, or Docker's "not found" or "ambiguous" error.
pub(crate) fn unique<'a, T>(
    kind: &str,
    target: &str,
    mut matches: impl Iterator<Item = &'a T>,
) -> Result<&'a T, Failure> {
    let shown: String = target.chars().take(128).collect();
    if target.is_empty() {
        return Err(Failure::not_found(kind, &shown));
    }
    match (matches.next(), matches.count()) {
        (None, _) => Err(Failure::not_found(kind, &shown)),
        (Some(found), 0) => Ok(found),
        (Some(_), more) => Err(Failure::ambiguous(kind, &shown, more + 1)),
    }
}
