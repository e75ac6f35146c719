//! Finds the secrets that only builds use. They stay on the user's machine, and are not created in the swarm.

use crate::tree::{Node, Value};
use std::collections::BTreeSet;

/// Returns the keys of the secrets that a `build` section refers to, and that no container mounts.
pub(crate) fn build_only_secrets(tree: &Node) -> BTreeSet<String> {
    let Some(Value::Map(services)) = tree.get("services").map(|node| &node.value) else { return BTreeSet::new() };
    let of_builds = sources(services.iter().filter_map(|service| service.node.get("build")));
    &of_builds - &sources(services.iter().map(|service| &service.node))
}

/// Returns the secrets that these sections list under `secrets`, in short or long syntax.
fn sources<'a>(sections: impl Iterator<Item = &'a Node>) -> BTreeSet<String> {
    let references = sections.filter_map(|section| section.get("secrets")).flat_map(Node::items);
    references.filter_map(|reference| reference.get("source").unwrap_or(reference).value.text()).collect()
}
