//! One Compose file in itself: read, filled with variables, and in the form in which it can be merged.

use crate::forms::unify;
use crate::reading::Reading;
use crate::tree::{Node, Value};
use crate::variables::fill;
use crate::way::Way;
use crate::yaml::{self, Document};
use std::sync::Arc;

/// A Compose file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// Its name as the user gave it, `-` for standard input.
    pub name: String,
    /// Its content.
    pub text: Vec<u8>,
}

/// What a Compose file says, or faults.
pub(crate) fn read(name: &Arc<str>, bytes: &[u8], reading: &mut Reading<'_>) -> Option<Document> {
    let text = reading.decode(name, bytes)?;
    let parsed = yaml::parse(name, &text, &mut reading.budget);
    let mut document = parsed.map_err(|fault| reading.faults.push(fault)).ok()?;
    if !matches!(document.tree.value, Value::Map(_) | Value::Null) {
        let text = "this is no Compose file; it begins with `services:`, and a service's name below that";
        reading.fail(&document.tree.place, String::new(), text.to_string());
        return None;
    }
    drop_version(&mut document.tree, reading);
    drop_extensions(&mut document.tree);
    fill(&mut document.tree, &Way::Top, reading);
    unify(&mut document.tree, &Way::Top);
    Some(document)
}

/// `version` says how old the file is, not what it means. What is older than 3 means something else, though.
fn drop_version(tree: &mut Node, reading: &mut Reading<'_>) {
    let Some(version) = tree.take("version") else { return };
    let text = version.value.text().unwrap_or_default();
    if text.split('.').next() != Some("3") {
        let text = format!("version `{text}` is ignored, and the file read as one of version 3");
        reading.note(Some(&version.place), "version", text);
    }
}

/// Takes away what is for people and other programs: `x-…`, where Docker takes it for that.
fn drop_extensions(tree: &mut Node) {
    let Value::Map(entries) = &mut tree.value else { return };
    entries.retain(|entry| !entry.key.starts_with("x-"));
    for section in entries {
        // Below these are names, which may begin with anything.
        if !["services", "networks", "volumes", "secrets", "configs"].contains(&section.key.as_str()) {
            continue;
        }
        let Value::Map(objects) = &mut section.node.value else { continue };
        for object in objects {
            if let Value::Map(fields) = &mut object.node.value {
                fields.retain(|field| !field.key.starts_with("x-"));
            }
        }
    }
}
