//! Builds the Docker events for volume operations, such as backups and restores. These events have the type `volume`,
//! as the engine's events about local volumes do. Clients can recognize them by the scope `swarm` and by the actions
//! `operation_start` and `operation_end`, which the engine does not use.

use docker_api::{Actor, GoDuration, GoTime};
use model::{OperationKind, OperationOutcome, Timestamp, VolumeOperation};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// Returns the events for a created or updated operation, as pairs of action and actor. Each volume gets one event when
/// the operation is created and a second event when the outcome is decided.
pub(super) fn events(
    state: &Snapshot,
    before: Option<&VolumeOperation>,
    operation: &VolumeOperation,
    at: Timestamp,
) -> Vec<(&'static str, Actor)> {
    let mut events = Vec::new();
    let mut attributes = BTreeMap::from([
        ("operation".to_owned(), operation.id.to_string()),
        ("kind".to_owned(), operation.kind.as_str().to_owned()),
        ("trigger".to_owned(), operation.trigger_name().to_owned()),
    ]);
    for (name, node) in [("source", &operation.source), ("target", &operation.target)] {
        if let Some(node) = node {
            attributes.insert(name.to_owned(), convert::operation_node(state, operation, node).hostname);
        }
    }
    if before.is_none() {
        events.extend(actors(operation, &attributes, None).into_iter().map(|actor| ("operation_start", actor)));
    }
    if operation.has_result() && before.is_none_or(|before| !before.has_result()) {
        let (outcome, error) = convert::outcome(operation);
        attributes.insert("outcome".to_owned(), outcome.to_owned());
        if !error.is_empty() {
            attributes.insert("error".to_owned(), error.to_owned());
        }
        let succeeded_at = (operation.outcome == Some(OperationOutcome::Succeeded)).then_some(at);
        events.extend(actors(operation, &attributes, succeeded_at).into_iter().map(|actor| ("operation_end", actor)));
    }
    events
}

/// Returns one actor per volume. A backup of the swarm's state has no volume, so its actor is the operation.
fn actors(
    operation: &VolumeOperation,
    attributes: &BTreeMap<String, String>,
    succeeded_at: Option<Timestamp>,
) -> Vec<Actor> {
    if operation.volumes.is_empty() {
        return vec![Actor { id: operation.id.to_string(), attributes: attributes.clone() }];
    }
    let actors = operation.volumes.iter().map(|(name, volume)| {
        let mut attributes = attributes.clone();
        attributes.insert("name".to_owned(), name.to_string());
        if let Some((backup, at)) = volume.backup.as_ref().zip(succeeded_at) {
            attributes.insert("backup.time".to_owned(), GoTime::from_unix_ns(backup.time.0).to_string());
            if matches!(operation.kind, OperationKind::Restore { .. }) {
                let age = Duration::from_secs(at.since(backup.time).as_secs());
                attributes.insert("backup.age".to_owned(), GoDuration::from(age).to_string());
            }
        }
        Actor { id: name.to_string(), attributes }
    });
    actors.collect()
}
