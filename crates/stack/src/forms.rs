//! One form for what a Compose file may say in several, so that files can be merged whichever they use.

use crate::tree::{Entry, Node, Value};
use crate::way::Way;
use std::collections::BTreeMap;

/// Lists of `name=value`, or maps.
const PAIRS: &[&str] = &[
    "services.*.annotations",
    "services.*.deploy.labels",
    "services.*.environment",
    "services.*.labels",
    "services.*.sysctls",
    "services.*.volumes.*.volume.labels",
    "configs.*.labels",
    "networks.*.labels",
    "secrets.*.labels",
    "volumes.*.labels",
];

/// Lists of names, or maps of them.
const NAMES: &[&str] = &["services.*.depends_on", "services.*.networks"];

/// Puts everything into the form that the other one can be written in, too. What is neither stays, for whoever knows what belongs
/// there.
pub(crate) fn unify(node: &mut Node, way: &Way<'_>) {
    let unified = match &node.value {
        Value::List(items) if way.is_any(PAIRS) => map(items, pair),
        Value::List(items) if way.is_any(NAMES) => map(items, |name| (name, Value::Null)),
        // A host can have several addresses, so a map cannot say it all.
        Value::Map(entries) if way.is("services.*.extra_hosts") => hosts(entries),
        _ => None,
    };
    if let Some(value) = unified {
        node.value = value;
        return;
    }
    match &mut node.value {
        Value::List(items) => {
            for (at, item) in items.iter_mut().enumerate() {
                unify(item, &Way::Item(way, at));
            }
        }
        Value::Map(entries) => {
            for entry in entries {
                unify(&mut entry.node, &Way::Key(way, &entry.key));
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

/// A map of a list of texts. Of several with one key, the last counts.
fn map(items: &[Node], split: fn(&str) -> (&str, Value)) -> Option<Value> {
    let mut places = BTreeMap::new();
    let mut entries: Vec<Entry> = Vec::new();
    for item in items {
        let Value::Text(text) = &item.value else { return None };
        let (key, value) = split(text);
        let entry = Entry { key: key.to_string(), node: Node { value, place: item.place.clone() } };
        match places.get(key) {
            Some(&at) => entries[at] = entry,
            None => {
                places.insert(key, entries.len());
                entries.push(entry);
            }
        }
    }
    Some(Value::Map(entries))
}

fn hosts(entries: &[Entry]) -> Option<Value> {
    /// The longest host name in DNS. The name is repeated for each of its addresses.
    const HOST_BYTES_MAX: usize = 253;
    let mut items = Vec::new();
    for entry in entries {
        if entry.key.len() > HOST_BYTES_MAX || entry.node.value == Value::Null {
            return None;
        }
        for item in entry.node.items() {
            let Value::Text(address) = &item.value else { return None };
            items.push(Node { value: Value::Text(format!("{}:{address}", entry.key)), place: item.place.clone() });
        }
    }
    Some(Value::List(items))
}
