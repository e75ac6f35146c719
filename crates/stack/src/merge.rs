//! Merges two parsed files by Compose's rules: maps are merged, lists are appended, and everything else is replaced.

use crate::budget::weight;
use crate::key_path::KeyPath;
use crate::paths::join;
use crate::scalar::flag;
use crate::secret_use::COMMAND_KEY;
use crate::tree::{Entry, Node, Value};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Keys whose list is treated as a single value: a later file replaces the list instead of appending to it.
const REPLACED: &[&str] =
    &["services.*.command", "services.*.entrypoint", "services.*.healthcheck.test", "secrets.*.x-command"];
/// Keys that accept a string or a list. Two different strings merge into a list.
const STRING_OR_LIST: &[&str] =
    &["services.*.dns", "services.*.dns_opt", "services.*.dns_search", "services.*.env_file", "services.*.tmpfs"];

/// The data sources of a secret or config. If several Compose files set a source, only the last source applies.
const SOURCES: &[&str] = &["content", "environment", "file", COMMAND_KEY];

/// Merges `over` into `base`, with `over` taking precedence.
pub(crate) fn merge(base: Node, over: Node, key_path: &KeyPath<'_>) -> Node {
    let Node { value, location } = over;
    match (base.value, value) {
        // A null in the later file normally keeps the earlier value. In `environment`, however, a null replaces the
        // earlier value and means "take the value from the user's environment".
        (base_value, Value::Null) if !key_path.matches("services.*.environment.*") => {
            Node { value: base_value, location: base.location }
        }
        (Value::Map(base_entries), Value::Map(entries)) if !changes_driver(key_path, &base_entries, &entries) => {
            Node { value: Value::Map(merge_maps(base_entries, entries, key_path)), location: base.location }
        }
        (Value::List(base_items), Value::List(items)) if !key_path.matches_any(REPLACED) => {
            Node { value: Value::List(merge_lists(base_items, items, key_path)), location: base.location }
        }
        // `dns: 1.1.1.1` is a one-item list if another file uses a list.
        (Value::List(base_items), Value::Text(text)) if !key_path.matches_any(REPLACED) => {
            let items = vec![Node { value: Value::Text(text), location }];
            Node { value: Value::List(merge_lists(base_items, items, key_path)), location: base.location }
        }
        (Value::Text(text), Value::List(items)) if !key_path.matches_any(REPLACED) => {
            let base_items = vec![Node { value: Value::Text(text), location: base.location.clone() }];
            Node { value: Value::List(merge_lists(base_items, items, key_path)), location: base.location }
        }
        (Value::Text(text), Value::Text(later)) if text != later && key_path.matches_any(STRING_OR_LIST) => {
            let [base_items, items] = [(text, &base.location), (later, &location)]
                .map(|(text, location)| vec![Node { value: Value::Text(text), location: location.clone() }]);
            Node { value: Value::List(merge_lists(base_items, items, key_path)), location: base.location }
        }
        (_, value) => Node { value, location },
    }
}

/// Removes from `base` the keys that a later file marks with `!reset` or `!override`.
pub(crate) fn apply_resets(mut base: Node, resets: &[Vec<String>]) -> Node {
    remove_paths(&mut base, resets.iter().map(Vec::as_slice).collect());
    base
}

/// Removes the values at all `paths`, in one pass over each map.
fn remove_paths(tree: &mut Node, paths: Vec<&[String]>) {
    let Value::Map(entries) = &mut tree.value else { return };
    let mut by_key: BTreeMap<&str, Vec<&[String]>> = BTreeMap::new();
    for (first, rest) in paths.into_iter().filter_map(<[String]>::split_first) {
        by_key.entry(first).or_default().push(rest);
    }
    entries.retain_mut(|entry| match by_key.remove(entry.key.as_str()) {
        Some(below) if below.iter().any(|rest| rest.is_empty()) => false,
        Some(below) => {
            remove_paths(&mut entry.node, below);
            true
        }
        None => true,
    });
}

/// Estimates the work of merging two trees. The caller counts the result toward the stack's size limit. A key that is
/// in only one tree costs one lookup, because the merge moves its value without traversing it.
pub(crate) fn merge_cost(base: &Node, over: &Node) -> usize {
    /// The cost of looking up one key.
    const LOOKUP: usize = 8;
    match (&base.value, &over.value) {
        (Value::Map(base), Value::Map(over)) => {
            let base: BTreeMap<&str, &Node> = base.iter().map(|entry| (entry.key.as_str(), &entry.node)).collect();
            let shared = over.iter().filter_map(|entry| Some(merge_cost(base.get(entry.key.as_str())?, &entry.node)));
            let keys = base.keys().copied().chain(over.iter().map(|entry| entry.key.as_str()));
            keys.map(|key| LOOKUP + key.len() / LOOKUP).chain(shared).sum()
        }
        (Value::List(_), Value::List(_) | Value::Text(_)) | (Value::Text(_), Value::List(_)) => {
            weight(base) + weight(over)
        }
        _ => 0,
    }
}

fn merge_maps(mut base: Vec<Entry>, over: Vec<Entry>, key_path: &KeyPath<'_>) -> Vec<Entry> {
    let is_source = |entry: &&Entry| SOURCES.contains(&entry.key.as_str());
    if let Some(source) = over.iter().find(is_source).filter(|_| key_path.matches_any(&["secrets.*", "configs.*"])) {
        base.retain(|entry| entry.key == source.key || !is_source(&entry));
        // A source also replaces an external object. The name must go too, or the stack would overwrite that object.
        let is_external = |entry: &Entry| {
            let is_on = || entry.node.value.text().and_then(|word| flag(&word)) == Some(true);
            entry.key == "external" && (is_map(&entry.node) || is_on())
        };
        if base.iter().any(is_external) && !over.iter().any(|entry| entry.key == "external") {
            base.clear();
        }
    }
    let mut positions: BTreeMap<String, usize> =
        base.iter().enumerate().map(|(at, entry)| (entry.key.clone(), at)).collect();
    for entry in over {
        let Some(at) = positions.get(&entry.key).copied() else {
            positions.insert(entry.key.clone(), base.len());
            base.push(entry);
            continue;
        };
        let empty = Node { value: Value::Null, location: entry.node.location.clone() };
        let before = std::mem::replace(&mut base[at].node, empty);
        base[at].node = merge(before, entry.node, &KeyPath::Key(key_path, &entry.key));
    }
    base
}

/// Appends the items of `over` to `base`. If two items have the same `identity`, such as the same port, the new item
/// replaces the old one instead.
fn merge_lists(mut base: Vec<Node>, over: Vec<Node>, key_path: &KeyPath<'_>) -> Vec<Node> {
    let known: BTreeSet<String> = base.iter().map(fingerprint).collect();
    let kept: BTreeSet<String> = over.iter().map(fingerprint).collect();
    let mut positions: BTreeMap<String, VecDeque<usize>> = BTreeMap::new();
    for (at, item) in base.iter().enumerate() {
        if let Some(identity) = identity(item, key_path).filter(|_| !kept.contains(&fingerprint(item))) {
            positions.entry(identity).or_default().push_back(at);
        }
    }
    for item in over {
        if known.contains(&fingerprint(&item)) {
            continue;
        }
        match identity(&item, key_path).and_then(|identity| positions.get_mut(&identity)?.pop_front()) {
            Some(at) => base[at] = item,
            None => base.push(item),
        }
    }
    base
}

fn is_map(node: &Node) -> bool {
    matches!(node.value, Value::Map(_))
}

/// Returns whether the logging driver changes, in which case the old options do not apply.
fn changes_driver(key_path: &KeyPath<'_>, base: &[Entry], over: &[Entry]) -> bool {
    let driver = |entries: &[Entry]| {
        entries.iter().find(|entry| entry.key == "driver").and_then(|entry| entry.node.value.text())
    };
    key_path.matches("services.*.logging") && driver(over).is_some_and(|new| driver(base).is_some_and(|old| old != new))
}

/// Returns a string that is equal for equal values, regardless of their location and quoting.
fn fingerprint(node: &Node) -> String {
    let mut text = String::new();
    write_fingerprint(node, &mut text);
    text
}

/// Appends the fingerprint of `node` to `out`. Strings are length-prefixed, because quoting them would double the
/// escapes at each level of nesting.
fn write_fingerprint(node: &Node, out: &mut String) {
    let write_text = |text: &str, out: &mut String| out.extend([&text.len().to_string(), ":", text]);
    match &node.value {
        Value::List(items) => {
            out.push('[');
            items.iter().for_each(|item| write_fingerprint(item, out));
            out.push(']');
        }
        Value::Map(entries) => {
            out.push('{');
            for (key, node) in entries.iter().map(|entry| (&entry.key, &entry.node)).collect::<BTreeMap<_, _>>() {
                write_text(key, out);
                write_fingerprint(node, out);
            }
            out.push('}');
        }
        single => match single.text() {
            Some(text) => write_text(&text, out),
            None => out.push('~'),
        },
    }
}

/// Returns the key that identifies an item of `ports`, `volumes`, `configs` or `secrets`, or `None` for other lists.
fn identity(item: &Node, key_path: &KeyPath<'_>) -> Option<String> {
    if key_path.matches("services.*.ports") {
        port(item)
    } else if key_path.matches("services.*.volumes") {
        mount_target(item)
    } else if key_path.matches("services.*.configs") {
        reference_target(item, "/")
    } else if key_path.matches("services.*.secrets") {
        reference_target(item, "/run/secrets")
    } else {
        None
    }
}

/// Returns a port's address, published port, target port and protocol.
fn port(node: &Node) -> Option<String> {
    if is_map(node) {
        let part = |key: &str| node.get(key).and_then(|node| node.value.text()).unwrap_or_default();
        let protocol = if part("protocol").is_empty() { "tcp".to_string() } else { part("protocol") };
        return Some(format!("{}:{}:{}/{protocol}", part("host_ip"), part("published"), part("target")));
    }
    let text = node.value.text()?;
    let (ports, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
    let (rest, target) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
    Some(format!("{address}:{published}:{target}/{protocol}"))
}

/// Returns a mount's path in the container.
fn mount_target(node: &Node) -> Option<String> {
    if is_map(node) {
        return node.get("target")?.value.text();
    }
    let text = node.value.text()?;
    let mut parts = text.split(':');
    let first = parts.next()?;
    Some(parts.next().unwrap_or(first).to_string())
}

/// Returns the path of a config or secret in the container. The target defaults to the source, and is relative to
/// `directory`.
fn reference_target(node: &Node, directory: &str) -> Option<String> {
    let part = |key: &str| node.get(key).and_then(|node| node.value.text()).filter(|text| !text.is_empty());
    let target = if is_map(node) { part("target").or_else(|| part("source")) } else { node.value.text() };
    Some(join(directory, &target?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::normalize::normalize;
    use crate::yaml::parse;
    use proptest::prelude::*;

    fn tree(text: &str) -> Node {
        let mut tree = parse(&"f".into(), text, &mut Budget::new()).unwrap().tree;
        normalize(&mut tree, &KeyPath::Root);
        tree
    }

    /// Merges the fields of two services.
    fn service(base: &str, over: &str) -> String {
        let document = |fields: &str| tree(&format!("services: {{web: {{{fields}}}}}"));
        fingerprint(&merge(document(base), document(over), &KeyPath::Root))
    }

    #[test]
    fn fields_merge_like_compose() {
        for (base, over, expected) in [
            ("image: a, tty: true", "tty: false", "image: a, tty: false"),
            ("image: a", "image:", "image: a"),
            ("command: [a, b]", "command: [c]", "command: [c]"),
            ("command: [a, b]", "command: c", "command: c"),
            (
                "healthcheck: {test: [a], retries: 3}",
                "healthcheck: {test: [b]}",
                "healthcheck: {test: [b], retries: 3}",
            ),
            ("environment: [A=1, B=2]", "environment: {B: 3, A: }", "environment: {A: , B: 3}"),
            ("labels: {a: 1}", "labels: [b=2, a=3]", "labels: {a: 3, b: 2}"),
            (
                "ports: ['80:80', 90]",
                "ports: [{target: 80, published: 80}]",
                "ports: [{target: 80, published: 80}, 90]",
            ),
            ("ports: ['80:80']", "ports: ['80:80/udp', 80:80, 81:80]", "ports: ['80:80', '80:80/udp', '81:80']"),
            (
                "volumes: [data:/a, '/b']",
                "volumes: [other:/a:ro, {target: /c}]",
                "volumes: [other:/a:ro, /b, {target: /c}]",
            ),
            ("secrets: [a, b]", "secrets: [{source: a, mode: 1}]", "secrets: [{source: a, mode: 1}, b]"),
            ("configs: [a]", "configs: [b, a]", "configs: [a, b]"),
            (
                "configs: [{source: a, target: /x}]",
                "configs: [{source: b, target: /x, mode: 1}]",
                "configs: [{source: b, target: /x, mode: 1}]",
            ),
            (
                "configs: [a, b]",
                "configs: [{source: a, target: /x}, {source: c, target: /b}]",
                "configs: [a, {source: c, target: /b}, {source: a, target: /x}]",
            ),
            (
                "secrets: [a, {source: b, target: x}]",
                "secrets: [{source: c, target: /run/secrets/a}, {source: b, target: /x}]",
                "secrets: [{source: c, target: /run/secrets/a}, {source: b, target: x}, {source: b, target: /x}]",
            ),
            (
                "secrets: [{source: a, target: }]",
                "secrets: [{source: b, target: a}]",
                "secrets: [{source: b, target: a}]",
            ),
            ("networks: [a, b]", "networks: {a: {aliases: [x]}}", "networks: {a: {aliases: [x]}, b: }"),
            ("dns: 1.1.1.1", "dns: [1.1.1.1, 2.2.2.2]", "dns: [1.1.1.1, 2.2.2.2]"),
            ("dns: [1.1.1.1]", "dns: 2.2.2.2", "dns: [1.1.1.1, 2.2.2.2]"),
            ("extra_hosts: {a: 1.1.1.1}", "extra_hosts: ['a:2.2.2.2']", "extra_hosts: ['a:1.1.1.1', 'a:2.2.2.2']"),
            (
                "logging: {driver: a, options: {x: 1}}",
                "logging: {options: {y: 2}}",
                "logging: {driver: a, options: {x: 1, y: 2}}",
            ),
            ("logging: {driver: a, options: {x: 1}}", "logging: {driver: b}", "logging: {driver: b}"),
            ("ulimits: {nofile: 1}", "ulimits: {nofile: {soft: 1, hard: 2}}", "ulimits: {nofile: {soft: 1, hard: 2}}"),
            (
                "deploy: {placement: {constraints: [a]}}",
                "deploy: {placement: {constraints: [b]}}",
                "deploy: {placement: {constraints: [a, b]}}",
            ),
        ] {
            let expected = fingerprint(&tree(&format!("services: {{web: {{{expected}}}}}")));
            assert_eq!(service(base, over), expected, "{base} + {over}");
        }
    }

    #[test]
    fn source_replaces_an_external_secret() {
        for (base, over, expected) in [
            ("external: true, name: shop_key", "environment: KEY", "environment: KEY"),
            ("external: {name: shop_key}", "file: key, name: own", "file: key, name: own"),
            ("external: true, name: shop_key", "name: preview_key", "external: true, name: preview_key"),
            ("external: false, name: shop_key", "file: key", "external: false, name: shop_key, file: key"),
        ] {
            let document = |fields: &str| tree(&format!("secrets: {{key: {{{fields}}}}}"));
            let merged = merge(document(base), document(over), &KeyPath::Root);
            assert_eq!(fingerprint(&merged), fingerprint(&document(expected)), "{base} + {over}");
        }
    }

    #[test]
    fn reset_paths_are_removed() {
        let resets = [["a", "b", "c"], ["a", "x", "c"]].map(|keys| keys.map(String::from).to_vec());
        let node = apply_resets(tree("a: {b: {c: 1, d: 2}}"), &resets);
        assert_eq!(fingerprint(&node), fingerprint(&tree("a: {b: {d: 2}}")));
    }

    /// Generates valid and invalid trees that resemble Compose files.
    fn any_tree() -> impl Strategy<Value = Node> {
        let node = |value| Node { value, location: crate::Location { file: "f".into(), line: 1 } };
        let single = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::Bool),
            any::<i64>().prop_map(Value::Int),
            "(80|[a-c]|:|=|/|[.])*".prop_map(Value::Text),
        ];
        let keys = "services|web|ports|volumes|configs|environment|networks|labels|target|source|command|dns|a";
        single.prop_map(node).prop_recursive(5, 40, 5, move |inner| {
            let map = prop::collection::btree_map(keys, inner.clone(), 0..5);
            let entries = map.prop_map(|map| map.into_iter().map(|(key, node)| Entry { key, node }).collect());
            prop_oneof![prop::collection::vec(inner, 0..5).prop_map(Value::List), entries.prop_map(Value::Map)]
                .prop_map(node)
        })
    }

    proptest! {
        #[test]
        fn merge_is_idempotent(inner in any_tree()) {
            let location = inner.location.clone();
            let service = Entry { key: "web".to_string(), node: inner };
            let services = Entry { key: "services".to_string(), node: Node { value: Value::Map(vec![service]), location: location.clone() } };
            let mut tree = Node { value: Value::Map(vec![services]), location: location.clone() };
            normalize(&mut tree, &KeyPath::Root);
            prop_assert_eq!(&merge(tree.clone(), tree.clone(), &KeyPath::Root), &tree);
            let empty = Node { value: Value::Null, location };
            prop_assert_eq!(&merge(tree.clone(), empty.clone(), &KeyPath::Root), &tree);
            prop_assert_eq!(&merge(empty, tree.clone(), &KeyPath::Root), &tree);
        }
    }
}
