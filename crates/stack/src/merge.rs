//! One tree over another, as Compose has it: maps grow together, lists grow longer, and everything else is replaced.

use crate::budget::weight;
use crate::paths::join;
use crate::tree::{Entry, Node, Value};
use crate::way::Way;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Lists that are one statement: the later one counts alone.
const REPLACED: &[&str] = &["services.*.command", "services.*.entrypoint", "services.*.healthcheck.test"];
/// What may be one text or a list of them: two texts are a list, too.
const LISTED: &[&str] =
    &["services.*.dns", "services.*.dns_opt", "services.*.dns_search", "services.*.env_file", "services.*.tmpfs"];

/// Where the data of a secret or a config comes from: the last of these that a file names counts alone.
const SOURCES: &[&str] = &["content", "environment", "file"];

/// Puts `over` over `base`.
pub(crate) fn merge(base: Node, over: Node, way: &Way<'_>) -> Node {
    let Node { value, place } = over;
    match (base.value, value) {
        // In `environment`, nothing is a value: that of the user's own environment.
        (base_value, Value::Null) if !way.is("services.*.environment.*") => {
            Node { value: base_value, place: base.place }
        }
        (Value::Map(base_entries), Value::Map(entries)) if !changes_driver(way, &base_entries, &entries) => {
            Node { value: Value::Map(merge_maps(base_entries, entries, way)), place: base.place }
        }
        (Value::List(base_items), Value::List(items)) if !way.is_any(REPLACED) => {
            Node { value: Value::List(merge_lists(base_items, items, way)), place: base.place }
        }
        // `dns: 1.1.1.1` is a list of one, if it is written as a list elsewhere.
        (Value::List(base_items), Value::Text(text)) if !way.is_any(REPLACED) => {
            let items = vec![Node { value: Value::Text(text), place }];
            Node { value: Value::List(merge_lists(base_items, items, way)), place: base.place }
        }
        (Value::Text(text), Value::List(items)) if !way.is_any(REPLACED) => {
            let base_items = vec![Node { value: Value::Text(text), place: base.place.clone() }];
            Node { value: Value::List(merge_lists(base_items, items, way)), place: base.place }
        }
        (Value::Text(text), Value::Text(later)) if text != later && way.is_any(LISTED) => {
            let [base_items, items] = [(text, &base.place), (later, &place)]
                .map(|(text, place)| vec![Node { value: Value::Text(text), place: place.clone() }]);
            Node { value: Value::List(merge_lists(base_items, items, way)), place: base.place }
        }
        (_, value) => Node { value, place },
    }
}

/// Takes away what a file wants gone before it is put over this.
pub(crate) fn uncover(mut base: Node, cuts: &[Vec<String>]) -> Node {
    cut(&mut base, cuts.iter().map(Vec::as_slice).collect());
    base
}

/// Removes the values at all `paths`, in one pass over each map.
fn cut(tree: &mut Node, paths: Vec<&[String]>) {
    let Value::Map(entries) = &mut tree.value else { return };
    let mut by_key: BTreeMap<&str, Vec<&[String]>> = BTreeMap::new();
    for (first, rest) in paths.into_iter().filter_map(<[String]>::split_first) {
        by_key.entry(first).or_default().push(rest);
    }
    entries.retain_mut(|entry| match by_key.remove(entry.key.as_str()) {
        Some(below) if below.iter().any(|rest| rest.is_empty()) => false,
        Some(below) => {
            cut(&mut entry.node, below);
            true
        }
        None => true,
    });
}

/// Estimates the work of merging two trees, in units of the budget. Values that only one of them has are moved, not visited.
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

fn merge_maps(mut base: Vec<Entry>, over: Vec<Entry>, way: &Way<'_>) -> Vec<Entry> {
    let is_source = |entry: &&Entry| SOURCES.contains(&entry.key.as_str());
    if let Some(source) = over.iter().find(is_source).filter(|_| way.is_any(&["secrets.*", "configs.*"])) {
        base.retain(|entry| entry.key == source.key || !is_source(&entry));
    }
    let mut places: BTreeMap<String, usize> =
        base.iter().enumerate().map(|(at, entry)| (entry.key.clone(), at)).collect();
    for entry in over {
        let Some(at) = places.get(&entry.key).copied() else {
            places.insert(entry.key.clone(), base.len());
            base.push(entry);
            continue;
        };
        let empty = Node { value: Value::Null, place: entry.node.place.clone() };
        let before = std::mem::replace(&mut base[at].node, empty);
        base[at].node = merge(before, entry.node, &Way::Key(way, &entry.key));
    }
    base
}

/// Adds what is new. What is another word on the same thing (the same port, say) takes its place.
fn merge_lists(mut base: Vec<Node>, over: Vec<Node>, way: &Way<'_>) -> Vec<Node> {
    let known: BTreeSet<String> = base.iter().map(fingerprint).collect();
    let kept: BTreeSet<String> = over.iter().map(fingerprint).collect();
    let mut places: BTreeMap<String, VecDeque<usize>> = BTreeMap::new();
    for (at, item) in base.iter().enumerate() {
        if let Some(identity) = identity(item, way).filter(|_| !kept.contains(&fingerprint(item))) {
            places.entry(identity).or_default().push_back(at);
        }
    }
    for item in over {
        if known.contains(&fingerprint(&item)) {
            continue;
        }
        match identity(&item, way).and_then(|identity| places.get_mut(&identity)?.pop_front()) {
            Some(at) => base[at] = item,
            None => base.push(item),
        }
    }
    base
}

fn is_map(node: &Node) -> bool {
    matches!(node.value, Value::Map(_))
}

/// Options of one logging driver say nothing to another.
fn changes_driver(way: &Way<'_>, base: &[Entry], over: &[Entry]) -> bool {
    let driver = |entries: &[Entry]| {
        entries.iter().find(|entry| entry.key == "driver").and_then(|entry| entry.node.value.text())
    };
    way.is("services.*.logging") && driver(over).is_some_and(|new| driver(base).is_some_and(|old| old != new))
}

/// A text that two values share if they say the same, wherever they stand and however they are quoted.
fn fingerprint(node: &Node) -> String {
    let mut text = String::new();
    write_fingerprint(node, &mut text);
    text
}

/// Delimits texts by their length. Quoting them would double the escapes at each level of nesting.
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

/// What makes two items of a list words on the same thing.
fn identity(item: &Node, way: &Way<'_>) -> Option<String> {
    if way.is("services.*.ports") {
        port(item)
    } else if way.is("services.*.volumes") {
        mount_target(item)
    } else if way.is("services.*.configs") {
        granted(item, "/")
    } else if way.is("services.*.secrets") {
        granted(item, "/run/secrets")
    } else {
        None
    }
}

/// Address, published port, port of the container and protocol.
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

/// Where in the container something is mounted.
fn mount_target(node: &Node) -> Option<String> {
    if is_map(node) {
        return node.get("target")?.value.text();
    }
    let text = node.value.text()?;
    let mut parts = text.split(':');
    let first = parts.next()?;
    Some(parts.next().unwrap_or(first).to_string())
}

/// As which file a container has a config or secret. Without a target it is called as its source; what is no whole path is below
/// `directory`.
fn granted(node: &Node, directory: &str) -> Option<String> {
    let part = |key: &str| node.get(key).and_then(|node| node.value.text()).filter(|text| !text.is_empty());
    let target = if is_map(node) { part("target").or_else(|| part("source")) } else { node.value.text() };
    Some(join(directory, &target?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::forms::unify;
    use crate::yaml::parse;
    use proptest::prelude::*;

    fn tree(text: &str) -> Node {
        let mut tree = parse(&"f".into(), text, &mut Budget::new()).unwrap().tree;
        unify(&mut tree, &Way::Top);
        tree
    }

    /// Two services' fields, merged.
    fn service(base: &str, over: &str) -> String {
        let whole = |fields: &str| tree(&format!("services: {{web: {{{fields}}}}}"));
        fingerprint(&merge(whole(base), whole(over), &Way::Top))
    }

    #[test]
    fn fields_merge_by_composes_rules() {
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
    fn what_is_cut_is_gone() {
        let cuts = [["a", "b", "c"], ["a", "x", "c"]].map(|keys| keys.map(String::from).to_vec());
        let node = uncover(tree("a: {b: {c: 1, d: 2}}"), &cuts);
        assert_eq!(fingerprint(&node), fingerprint(&tree("a: {b: {d: 2}}")));
    }

    /// Trees that look like Compose files, right or wrong.
    fn any_tree() -> impl Strategy<Value = Node> {
        let node = |value| Node { value, place: crate::Place { file: "f".into(), line: 1 } };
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
        fn a_tree_over_itself_is_itself(inner in any_tree()) {
            let place = inner.place.clone();
            let service = Entry { key: "web".to_string(), node: inner };
            let services = Entry { key: "services".to_string(), node: Node { value: Value::Map(vec![service]), place: place.clone() } };
            let mut tree = Node { value: Value::Map(vec![services]), place: place.clone() };
            unify(&mut tree, &Way::Top);
            prop_assert_eq!(&merge(tree.clone(), tree.clone(), &Way::Top), &tree);
            let empty = Node { value: Value::Null, place };
            prop_assert_eq!(&merge(tree.clone(), empty.clone(), &Way::Top), &tree);
            prop_assert_eq!(&merge(empty, tree.clone(), &Way::Top), &tree);
        }
    }
}
