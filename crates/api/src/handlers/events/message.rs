//! Converts changes in the store to Docker event messages.

use super::volume;
use docker_api::{Actor, EventMessage};
use model::Timestamp;
use std::collections::BTreeMap;
use store::{Delta, Kind, Object, Snapshot};

/// The client that requested a change. Both fields are empty for the swarm's own changes.
#[derive(Clone, Copy, Default)]
pub(super) struct Author<'a> {
    /// The event attribute `by`. It names the client's certificate or login. For a client of a node's API socket, it
    /// names the node.
    pub(super) by: &'a str,
    /// The event attribute `by.user`: the user who connected to the node's API socket.
    pub(super) user: &'a str,
}

/// Returns whether changes to objects of this kind produce events.
pub(super) fn has_events(kind: Kind) -> bool {
    !matches!(
        kind,
        Kind::Cluster
            | Kind::Task
            | Kind::Payload
            | Kind::NetworkAttachment
            | Kind::Volume
            | Kind::Image
            | Kind::MountRecord
            | Kind::Standby
    )
}

/// Returns the events for a change. `state` is used only to look up hostnames for volume operation events.
pub(super) fn messages(state: &Snapshot, delta: &Delta, at_unix_ns: u64, author: Author<'_>) -> Vec<EventMessage> {
    let Some(object) = delta.after.as_ref().or(delta.before.as_ref()).filter(|o| has_events(o.kind())) else {
        return Vec::new();
    };
    let (kind, events) = match (object, &delta.before) {
        // Deleting the record of an old operation produces no event.
        (Object::VolumeOperation(_), _) if delta.after.is_none() => return Vec::new(),
        (Object::VolumeOperation(operation), before) => {
            let before = if let Some(Object::VolumeOperation(before)) = before { Some(&**before) } else { None };
            (Kind::Volume, volume::events(state, before, operation, Timestamp(at_unix_ns)))
        }
        // A one-off command changes only by the renewals of its lease.
        (Object::Service(job), Some(_)) if job.progress.one_off.is_some() && delta.after.is_some() => {
            return Vec::new();
        }
        _ => (object.kind(), vec![object_event(object, delta)]),
    };
    let nanos = i64::try_from(at_unix_ns).unwrap_or(i64::MAX);
    let message = |(action, mut actor): (&str, Actor)| {
        for (name, value) in [("by", author.by), ("by.user", author.user)] {
            if !value.is_empty() {
                actor.attributes.insert(name.to_owned(), value.to_owned());
            }
        }
        EventMessage {
            kind: kind.to_string(),
            action: action.into(),
            actor,
            scope: "swarm".into(),
            time_unix_s: nanos / 1_000_000_000,
            time_unix_ns: nanos,
        }
    };
    events.into_iter().map(message).collect()
}

/// Returns the action and the actor of the event for a created, updated or removed object.
fn object_event(object: &Object, delta: &Delta) -> (&'static str, Actor) {
    let attributes: BTreeMap<String, String> = match object {
        Object::Service(_) => service_attributes(delta),
        Object::Node(_) => node_attributes(delta),
        other => other.name().map(|name| ("name".to_owned(), name.to_owned())).into_iter().collect::<BTreeMap<_, _>>(),
    };
    let action = match (&delta.before, &delta.after) {
        (None, Some(_)) => "create",
        (_, None) => "remove",
        (Some(_), Some(_)) => "update",
    };
    (action, Actor { id: object.id().as_str().to_owned(), attributes })
}

fn add_change_attributes(
    attributes: &mut BTreeMap<String, String>,
    name: &str,
    old: Option<String>,
    new: Option<String>,
) {
    if let (Some(old), Some(new)) = (old, new)
        && old != new
    {
        attributes.insert(format!("{name}.old"), old);
        attributes.insert(format!("{name}.new"), new);
    }
}

fn service_attributes(delta: &Delta) -> BTreeMap<String, String> {
    let as_service = |o: &Option<Object>| match o {
        Some(Object::Service(s)) => Some(s.clone()),
        _ => None,
    };
    let (old, new) = (as_service(&delta.before), as_service(&delta.after));
    let mut all = BTreeMap::new();
    if let Some(s) = new.as_ref().or(old.as_ref()) {
        all.insert("name".to_owned(), s.spec.name.to_string());
    }
    let both = |f: &dyn Fn(&model::Service) -> String| (old.as_ref().map(|s| f(s)), new.as_ref().map(|s| f(s)));
    let state = |s: &model::Service| s.current_update().map(|u| u.state.as_str().to_owned()).unwrap_or_default();
    for (name, (old, new)) in [
        ("image", both(&|s| s.spec.task.container().map_or(String::new(), |c| c.image.clone()))),
        ("stopped", both(&|s| s.is_stopped().to_string())),
        ("replicas", both(&|s| s.spec.replicas().map_or(String::new(), |n| n.to_string()))),
        ("updatestate", both(&state)),
    ] {
        add_change_attributes(&mut all, name, old, new);
    }
    // Each step of a canary deployment, including its promotion or rollback, changes the status message.
    let has_canary = old.iter().chain(&new).any(|s| s.active_canary().is_some());
    let [was, is] = [&old, &new].map(|s| s.as_ref().and_then(|s| s.current_update()).map(|u| &u.message));
    if let Some(message) = is.filter(|_| has_canary && is != was) {
        all.insert("canary.message".to_owned(), message.clone());
    }
    let [earlier, latest] = [&old, &new].map(|s| s.as_ref().and_then(|s| s.progress.scaling.last()));
    if let Some(step) = latest.filter(|_| latest != earlier) {
        all.insert("autoscale.reason".to_owned(), step.reason.clone());
    }
    all
}

fn node_attributes(delta: &Delta) -> BTreeMap<String, String> {
    let as_node = |o: &Option<Object>| match o {
        Some(Object::Node(n)) => Some(convert::node(n, None)),
        _ => None,
    };
    let (old, new) = (as_node(&delta.before), as_node(&delta.after));
    let mut all = BTreeMap::new();
    if let Some(n) = new.as_ref().or(old.as_ref()) {
        all.insert("name".to_owned(), n.description.hostname.clone());
    }
    let both = |f: &dyn Fn(&docker_api::Node) -> String| (old.as_ref().map(f), new.as_ref().map(f));
    for (name, (old, new)) in [
        ("availability", both(&|n| n.spec.availability.clone())),
        ("role", both(&|n| n.spec.role.clone())),
        ("state", both(&|n| n.status.state.clone())),
    ] {
        add_change_attributes(&mut all, name, old, new);
    }
    all
}
