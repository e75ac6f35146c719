//! Finds out how the secrets are used. Those that only builds use stay on the user's machine, and are not created in
//! the swarm.

use crate::tree::{Entry, Node, Value};
use std::collections::BTreeSet;

/// The start of an environment variable's value that names a secret.
pub(crate) const SECRET_SCHEME: &str = "secret://";

/// The key of a secret whose data is the output of a command.
pub(crate) const COMMAND_KEY: &str = "x-command";

/// Returns the keys of the secrets that a `build` section refers to, and that no container uses.
pub(crate) fn build_only_secrets(tree: &Node) -> BTreeSet<String> {
    &build_secrets(tree) - &container_secrets(tree)
}

/// Returns the keys of the secrets that a `build` section refers to.
pub(crate) fn build_secrets(tree: &Node) -> BTreeSet<String> {
    sources(entries(tree, "services").iter().filter_map(|service| service.node.get("build")))
}

/// Returns the keys of the secrets that a container receives as a file or as a variable.
pub(crate) fn container_secrets(tree: &Node) -> BTreeSet<String> {
    let services = entries(tree, "services");
    let mut keys = sources(services.iter().map(|service| &service.node));
    let steps = services.iter().filter_map(|service| service.node.get("pre_start")).flat_map(Node::items);
    let containers = services.iter().map(|service| &service.node).chain(steps);
    for variable in containers.flat_map(|container| entries(container, "environment")) {
        if let Value::Text(value) = &variable.node.value {
            keys.extend(value.strip_prefix(SECRET_SCHEME).map(str::to_owned));
        }
    }
    keys
}

/// Returns the entries of the map under `key`.
fn entries<'a>(node: &'a Node, key: &str) -> &'a [Entry] {
    match node.get(key).map(|node| &node.value) {
        Some(Value::Map(entries)) => entries,
        _ => &[],
    }
}

/// Returns the secrets that these sections list under `secrets`, in short or long syntax.
fn sources<'a>(sections: impl Iterator<Item = &'a Node>) -> BTreeSet<String> {
    let references = sections.filter_map(|section| section.get("secrets")).flat_map(Node::items);
    references.filter_map(|reference| reference.get("source").unwrap_or(reference).value.text()).collect()
}
