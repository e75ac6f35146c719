//! Loads a single Compose file: parses it, interpolates variables and normalizes it for merging.

use crate::key_path::KeyPath;
use crate::loader::Loader;
use crate::normalize::normalize;
use crate::secret_use::COMMAND_KEY;
use crate::tree::{Node, Value};
use crate::variables::interpolate_tree;
use crate::yaml::{self, Document};
use std::sync::Arc;

/// A Compose file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The file name as the user gave it, or `-` for standard input.
    pub name: String,
    /// Its content.
    pub text: Vec<u8>,
}

/// Loads a Compose file. Returns `None` after recording an error.
pub(crate) fn read(name: &Arc<str>, bytes: &[u8], loader: &mut Loader<'_>) -> Option<Document> {
    let text = loader.decode(name, bytes)?;
    let parsed = yaml::parse(name, &text, &mut loader.budget);
    let mut document = parsed.map_err(|diagnostic| loader.errors.push(diagnostic)).ok()?;
    if !matches!(document.tree.value, Value::Map(_) | Value::Null) {
        let text = "not a Compose file: the top level must be a map with a `services:` key";
        loader.fail(&document.tree.location, String::new(), text.to_string());
        return None;
    }
    drop_version(&mut document.tree, loader);
    drop_extensions(&mut document.tree);
    interpolate_tree(&mut document.tree, &KeyPath::Root, loader);
    normalize(&mut document.tree, &KeyPath::Root);
    Some(document)
}

/// Reads only the top-level `name` of a Compose file.
pub(crate) fn read_name(file: &Arc<str>, bytes: &[u8], loader: &mut Loader<'_>) -> Option<String> {
    let text = loader.decode(file, bytes)?;
    let mut tree = yaml::parse(file, &text, &mut loader.budget).map_err(|error| loader.errors.push(error)).ok()?.tree;
    let Value::Map(entries) = &mut tree.value else { return None };
    entries.retain(|entry| entry.key == "name");
    interpolate_tree(&mut tree, &KeyPath::Root, loader);
    tree.get("name")?.value.text().filter(|name| !name.is_empty())
}

/// Removes the obsolete `version` key. Every file is read as version 3. Other versions had different semantics, so the
/// user gets a note if the file declares one.
fn drop_version(tree: &mut Node, loader: &mut Loader<'_>) {
    let Some(version) = tree.take("version") else { return };
    let text = version.value.text().unwrap_or_default();
    if text.split('.').next() != Some("3") {
        let text = format!("version `{text}` is ignored; the file is read as version 3");
        loader.note(Some(&version.location), "version", text);
    }
}

/// Removes `x-…` extension keys wherever Docker treats them as extensions, except for a secret's `x-command`.
fn drop_extensions(tree: &mut Node) {
    let Value::Map(entries) = &mut tree.value else { return };
    entries.retain(|entry| !entry.key.starts_with("x-"));
    for section in entries {
        // Keep the keys directly below these sections: they are object names, which may start with `x-`. Remove
        // extensions only from each object's fields.
        if !["services", "networks", "volumes", "secrets", "configs"].contains(&section.key.as_str()) {
            continue;
        }
        let is_secret = section.key == "secrets";
        let Value::Map(objects) = &mut section.node.value else { continue };
        for object in objects {
            if let Value::Map(fields) = &mut object.node.value {
                fields.retain(|field| !field.key.starts_with("x-") || (is_secret && field.key == COMMAND_KEY));
            }
        }
    }
}
