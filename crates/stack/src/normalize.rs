//! Normalizes keys that Compose allows in several forms, so that files can be merged whichever form they use.

use crate::key_path::KeyPath;
use crate::tree::{Entry, Node, Value};
use std::collections::BTreeMap;

/// Keys that accept a list of `name=value` or a map.
const PAIRS: &[&str] = &[
    "services.*.annotations",
    "services.*.build.additional_contexts",
    "services.*.build.args",
    "services.*.build.labels",
    "services.*.deploy.labels",
    "services.*.environment",
    "services.*.labels",
    "services.*.pre_start.*.environment",
    "services.*.sysctls",
    "services.*.volumes.*.volume.labels",
    "configs.*.labels",
    "networks.*.labels",
    "secrets.*.labels",
    "volumes.*.labels",
];

/// Keys that accept a list of names or a map.
const NAMES: &[&str] = &["services.*.depends_on", "services.*.networks"];

/// Converts each key that allows several forms to its most general form. Invalid values are left unchanged, and
/// `convert` reports them later.
pub(crate) fn normalize(node: &mut Node, key_path: &KeyPath<'_>) {
    let normalized = match &node.value {
        Value::List(items) if key_path.matches_any(PAIRS) => map(items, pair),
        Value::List(items) if key_path.matches_any(NAMES) => map(items, |name| (name, Value::Null)),
        Value::Text(_) if key_path.matches("services.*.build") => {
            Some(Value::Map(vec![Entry { key: "context".to_owned(), node: node.clone() }]))
        }
        // A host can have several addresses, so the list is the more general form.
        Value::Map(entries) if key_path.matches("services.*.extra_hosts") => hosts(entries),
        _ => None,
    };
    if let Some(value) = normalized {
        node.value = value;
        return;
    }
    match &mut node.value {
        Value::List(items) => {
            for (at, item) in items.iter_mut().enumerate() {
                normalize(item, &KeyPath::Item(key_path, at));
            }
        }
        Value::Map(entries) => {
            for entry in entries {
                normalize(&mut entry.node, &KeyPath::Key(key_path, &entry.key));
            }
        }
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Text(_) => {}
    }
}

fn pair(text: &str) -> (&str, Value) {
    match text.split_once('=') {
        Some((key, value)) => (key, Value::Text(value.to_string())),
        None => (text, Value::Null),
    }
}

/// Converts a list of strings to a map. For duplicate keys, the last value wins.
fn map(items: &[Node], split: fn(&str) -> (&str, Value)) -> Option<Value> {
    let mut positions = BTreeMap::new();
    let mut entries: Vec<Entry> = Vec::new();
    for item in items {
        let Value::Text(text) = &item.value else { return None };
        let (key, value) = split(text);
        let entry = Entry { key: key.to_string(), node: Node { value, location: item.location.clone() } };
        match positions.get(key) {
            Some(&at) => entries[at] = entry,
            None => {
                positions.insert(key, entries.len());
                entries.push(entry);
            }
        }
    }
    Some(Value::Map(entries))
}

fn hosts(entries: &[Entry]) -> Option<Value> {
    /// The longest host name in DNS. The length is limited because the name is copied for each of its addresses.
    const MAX_HOST_BYTES: usize = 253;
    let mut items = Vec::new();
    for entry in entries {
        if entry.key.len() > MAX_HOST_BYTES || entry.node.value == Value::Null {
            return None;
        }
        for item in entry.node.items() {
            let Value::Text(address) = &item.value else { return None };
            items
                .push(Node { value: Value::Text(format!("{}:{address}", entry.key)), location: item.location.clone() });
        }
    }
    Some(Value::List(items))
}
