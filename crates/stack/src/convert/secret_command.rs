//! Reads the `x-command` of secrets. This crate never runs a command.

use super::Stack;
use super::reader::Field;
use std::collections::{BTreeMap, BTreeSet};
use text::command_words;

/// Reads a program and its arguments from a list, or from a string that is split as in a shell.
pub(super) fn arguments(field: &Field<'_>) -> Vec<String> {
    let arguments = match field.scalar() {
        Some(_) => field.parse(|text| command_words(text).ok_or("unterminated quote")),
        None => Some(field.texts()),
    };
    if arguments.as_ref().is_some_and(|arguments| arguments.first().is_none_or(String::is_empty)) {
        field.error("the command is empty: name a program that prints the secret");
    }
    arguments.unwrap_or_default()
}

/// Removes the secrets that have a command and that no service uses. `section` is the top-level `secrets` key, and
/// `names` maps its keys to the secrets' names.
pub(super) fn drop_unused(section: &Field<'_>, names: &BTreeMap<String, String>, stack: &mut Stack) {
    let mut unused: BTreeSet<String> = stack.secret_commands.keys().cloned().collect();
    let containers = stack.services.iter().filter_map(|service| service.spec.task_template.container_spec.as_ref());
    for reference in containers.flat_map(|container| &container.secrets) {
        unused.remove(&reference.secret_name);
    }
    if unused.is_empty() {
        return;
    }
    for (key, field) in section.entries() {
        if names.get(key).is_some_and(|name| unused.contains(name)) {
            field.note("is ignored: no service uses the secret, so its command does not run");
        }
    }
    stack.secrets.retain(|secret| !unused.contains(&secret.name));
    stack.secret_commands.retain(|name, _| !unused.contains(name));
}
