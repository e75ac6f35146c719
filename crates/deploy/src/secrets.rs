//! The parts of a deployment that concern secrets in environment variables, and secrets from commands.

use crate::context::Context;
use crate::error::CommandError;
use crate::validate::validate_on_daemon;
use docker_api::{ContainerSpec, Service, ServiceSpec, StackChanges};
use model::{DependencyName, secret_env};
use stack::{Diagnostic, SECRET_ENV_LABEL, STACK_LABEL, Stack};
use std::collections::BTreeMap;

/// The text with which release 0.2.0 rejects [`SECRET_ENV_LABEL`].
const RELEASED_REJECTION: &str = "unknown service label swarmlite.secret-env:";

/// Fails if a service has a secret in a variable, and the daemon does not know that feature. Docker would start the
/// tasks without the variable. A daemon that knows the feature checks the other nodes during validation.
pub(crate) async fn check_variable_support(ctx: &dyn Context, stack: &Stack) -> Result<(), CommandError> {
    let mut specs = stack.services.iter().map(|service| &service.spec).filter(|_| ctx.state().is_none());
    let Some(spec) = specs.find(|spec| spec.labels.contains_key(SECRET_ENV_LABEL)) else { return Ok(()) };
    let reason = if ctx.client().is_swarmlite().await? {
        let errors = validate_on_daemon(ctx, &probe(spec)).await?;
        if errors.is_some_and(|errors| !errors.iter().any(|error| error.message.contains(RELEASED_REJECTION))) {
            return Ok(());
        }
        "the manager runs an earlier release; upgrade all nodes"
    } else {
        "the target swarm runs Docker Swarm; deploy to Swarmlite"
    };
    Err(CommandError::text(format!(
        "service {}: cannot pass a secret as an environment variable: {reason}, or mount the secret as a file\n\
         Nothing was changed.",
        spec.name
    )))
}

/// Returns a validation request for a service that has the label, and nothing else that an earlier release rejects.
fn probe(service: &ServiceSpec) -> StackChanges {
    let mut labels = service.labels.clone();
    labels.retain(|label, _| label == STACK_LABEL || label == SECRET_ENV_LABEL);
    let mut spec = ServiceSpec { name: service.name.clone(), labels, ..Default::default() };
    spec.task_template.container_spec = Some(ContainerSpec { image: "probe".into(), ..Default::default() });
    StackChanges { services: vec![spec], ..Default::default() }
}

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
