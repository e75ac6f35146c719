//! Resolves the name or ID in a request to a swarm object. A lookup tries the full ID first, then the name, then a
//! unique ID prefix.

use docker_api::Failure;
use model::{Network, Node, Service, Task, Volume, VolumeName, VolumeOperation};
use std::sync::Arc;
use store::Snapshot;

/// Finds a service by ID, name or ID prefix.
///
/// # Errors
/// Fails unless exactly one object matches.
pub fn service<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Service>, Failure> {
    if let Some(found) = service_exact(snapshot, target) {
        return Ok(found);
    }
    unique("service", target, snapshot.services().filter(|s| s.id.as_str().starts_with(target)))
}

/// Finds a service by its full ID or name. The ID and name of a service never change, so a write request may use this
/// lookup on a stale snapshot. If the service has since been removed, the request's transaction fails to commit.
pub fn service_exact<'a>(snapshot: &'a Snapshot, target: &str) -> Option<&'a Arc<Service>> {
    let by_id = target.parse().ok().and_then(|id| snapshot.service(&id));
    by_id.or_else(|| target.parse().ok().and_then(|name| snapshot.service_named(&name)))
}

/// Finds a swarm network by ID, name or ID prefix.
///
/// # Errors
/// Fails unless exactly one object matches.
pub fn network<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Network>, Failure> {
    let by_id = target.parse().ok().and_then(|id| snapshot.network(&id));
    if let Some(found) = by_id.or_else(|| snapshot.networks().find(|n| n.spec.name.as_str() == target)) {
        return Ok(found);
    }
    unique("network", target, snapshot.networks().filter(|n| n.id.as_str().starts_with(target)))
}

/// Finds a node by ID, hostname or ID prefix.
///
/// # Errors
/// Fails unless exactly one object matches.
pub fn node<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Node>, Failure> {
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
///
/// # Errors
/// Fails unless exactly one object matches.
pub fn task<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Task>, Failure> {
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

/// Finds a volume by its full name.
///
/// # Errors
/// Fails unless exactly one object matches.
pub fn volume<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<Volume>, Failure> {
    let found = target.parse().ok().and_then(|name| snapshot.volume(&name));
    unique("volume", target, found.into_iter().filter(|volume| !volume.is_forgotten()))
}

/// Parses a volume name. If the swarm has no record of the volume, the name must also follow Docker Engine's naming
/// rules.
///
/// # Errors
/// Fails if the name is invalid.
pub fn volume_name(snapshot: &Snapshot, target: &str) -> Result<VolumeName, Failure> {
    let name: VolumeName = target.parse().map_err(Failure::bad_request)?;
    let is_valid = target.starts_with(|c: char| c.is_ascii_alphanumeric())
        && target.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    if !is_valid && snapshot.volume(&name).is_none() {
        return Err(Failure::bad_request(format_args!(
            "invalid volume name {target:?}: it must start with a letter or a digit, and contain only letters, digits, \"_\", \".\" and \"-\""
        )));
    }
    Ok(name)
}

/// Finds a volume operation by ID or ID prefix.
///
/// # Errors
/// Fails unless exactly one object matches.
pub fn volume_operation<'a>(snapshot: &'a Snapshot, target: &str) -> Result<&'a Arc<VolumeOperation>, Failure> {
    unique("volume operation", target, snapshot.volume_operations().filter(|o| o.id.as_str().starts_with(target)))
}

/// Returns the single match, or Docker's "not found" or "ambiguous" error.
///
/// # Errors
/// Fails unless exactly one object matches.
pub fn unique<'a, T>(kind: &str, target: &str, mut matches: impl Iterator<Item = &'a T>) -> Result<&'a T, Failure> {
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
