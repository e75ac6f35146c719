//! The parts of a deployment that concern secrets in environment variables, and secrets from commands.

use crate::context::Context;
use crate::error::CommandError;
use docker_api::{Service, ServiceSpec};
use model::{DependencyName, secret_env};
use stack::{Diagnostic, SECRET_ENV_LABEL, Stack};
use std::collections::BTreeMap;

/// Prints a note for each existing variable whose secret is now one line with a line ending. The daemon reports only
/// new variables, because an update of a secret has no warnings.
pub(crate) fn note_line_endings(ctx: &dyn Context, stack: &Stack, existing: &BTreeMap<String, Service>) {
    fn entries(spec: &ServiceSpec) -> impl Iterator<Item = (&str, DependencyName)> {
        let label = spec.labels.get(SECRET_ENV_LABEL).into_iter();
        label.flat_map(|label| label.split(',')).filter_map(|entry| secret_env::parse_entry(entry.trim()))
    }
    let is_line = |data: &[u8]| data.strip_suffix(b"\n").is_some_and(|line| !line.contains(&b'\n'));
    for spec in stack.services.iter().map(|service| &service.spec) {
        let Some(before) = existing.get(&spec.name) else { continue };
        for (variable, name) in entries(spec).filter(|entry| entries(&before.spec).any(|old| old == *entry)) {
            if stack.secrets.iter().any(|secret| secret.name == name.as_str() && is_line(&secret.data.0)) {
                ctx.warn(&format!("Note: {}", secret_env::newline_note(&spec.name, variable, name.as_str())));
            }
        }
    }
}

/// Removes the variables whose secrets the service no longer refers to.
pub(crate) fn remove_unreferenced_variables(spec: &mut ServiceSpec) {
    let Some(container) = &spec.task_template.container_spec else { return };
    let Some(label) = spec.labels.remove(SECRET_ENV_LABEL) else { return };
    let is_referenced = |name: &str| container.secrets.iter().any(|secret| secret.secret_name == name.trim());
    let kept: Vec<&str> =
        label.split(',').filter(|entry| entry.split_once('=').is_none_or(|(_, name)| is_referenced(name))).collect();
    if !kept.is_empty() {
        spec.labels.insert(SECRET_ENV_LABEL.to_owned(), kept.join(","));
    }
}

/// Fails if the data of a secret must still come from its command.
pub(crate) fn reject_commands(stack: &Stack) -> Result<(), CommandError> {
    let Some(name) = stack.secret_commands.keys().next() else { return Ok(()) };
    let origin = stack.origins.get(&("secret".to_owned(), name.clone()));
    Err(CommandError::from(vec![Diagnostic {
        location: origin.map(|origin| origin.location.clone()),
        key: origin.map(|origin| origin.key.clone()).unwrap_or_default(),
        text: "the daemon does not run `x-command`: use `swarmlite stack deploy`, or create the secret and declare it \
               with `external: true`"
            .to_owned(),
    }]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::SecretReference;

    #[test]
    fn variables_are_removed_with_their_references() {
        for (label, expected) in [("A=old,B=new,C=old", Some("A=old,C=old")), ("B=new", None)] {
            let labels = [(SECRET_ENV_LABEL.to_owned(), label.to_owned())].into();
            let mut spec = ServiceSpec { labels, ..Default::default() };
            let reference = SecretReference { secret_name: "old".into(), ..Default::default() };
            spec.task_template.container_spec.get_or_insert_default().secrets.push(reference);
            remove_unreferenced_variables(&mut spec);
            assert_eq!(spec.labels.get(SECRET_ENV_LABEL).map(String::as_str), expected);
        }
    }
}
