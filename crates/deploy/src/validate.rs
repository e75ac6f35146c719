//! Checks a whole deployment with the API's own rules before anything is changed.

use crate::context::Context;
use crate::error::CommandError;
use convert::validate::{fits_in_request, offline};
use docker_api::client::{ClientError, decode, without_rpc_prefix};
use docker_api::{Data, Hazard, SecretOrConfigSpec, StackChanges, ValidateResponse, ValidationError};
use model::ImageReference;
use stack::{Diagnostic, STACK_LABEL, Stack};
use std::collections::BTreeSet;
use std::time::Duration;

const PATH: &str = "/swarmlite/validate";

/// Validates a stack name, which becomes the prefix of its service names.
///
/// # Errors
/// Fails if the name is empty, or has a character that is not allowed.
pub fn stack_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    if text.is_empty() || !text.chars().all(is_allowed) || !text.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Err(format!(
            "invalid stack name: \"{text}\": use only letters, digits, '_' and '-', starting with a letter or digit"
        ));
    }
    Ok(text.to_owned())
}

/// Runs the offline checks, which do not depend on the state of a swarm, and returns their errors.
pub fn validate_offline(stack: &Stack, unix_now: Duration) -> Vec<Diagnostic> {
    let changes = StackChanges {
        networks: stack.networks.clone(),
        secrets: secrets_to_check(stack, |_| false),
        configs: stack.configs.clone(),
        services: stack.services.iter().map(|service| service.spec.clone()).collect(),
        ..StackChanges::default()
    };
    offline(changes, unix_now).into_iter().map(|error| to_diagnostic(stack, "invalid", error)).collect()
}

/// Fails if the swarm would reject one of `changes`. `exists` returns whether an object of a given kind and name
/// already exists. Returns the hazards of a deployment.
///
/// If the daemon is too old to have the validation endpoint, only the offline checks run. If the stack does not fit
/// into one request, the offline checks run first. The daemon then checks the stack without its secret and config data,
/// unless that request is still too large.
pub(super) async fn against_swarm(
    ctx: &dyn Context,
    stack: &Stack,
    changes: &StackChanges,
    exists: impl Fn(&str, &str) -> bool,
) -> Result<Vec<Hazard>, CommandError> {
    // Prefer the daemon's validation to the offline checks: the daemon may be newer than this client and accept more.
    let fits = fits_in_request(changes);
    let response = if fits { request_validation(ctx, changes).await? } else { None };
    let (mut errors, hazards) = match response {
        Some(ValidateResponse { errors, hazards }) => (errors, hazards),
        None => (offline(as_written(stack, changes), ctx.unix_now()), Vec::new()),
    };
    if !fits && errors.is_empty() {
        let changes = without_data(changes.clone(), &exists);
        if fits_in_request(&changes) {
            errors = validate_on_daemon(ctx, &changes).await?.unwrap_or_default();
        } else {
            ctx.warn("Note: the stack is too large to be checked against the swarm's state in advance, so a deployment may fail partway");
        }
    }
    reject(stack, errors, exists).map(|()| hazards)
}

/// Fails if there are errors, and says where the files define each object.
pub(super) fn reject(
    stack: &Stack,
    errors: Vec<ValidationError>,
    exists: impl Fn(&str, &str) -> bool,
) -> Result<(), CommandError> {
    if errors.is_empty() {
        return Ok(());
    }
    let line = |error: ValidationError| {
        let action = match error.kind.as_str() {
            "image" => "failed to push",
            "stack" => "failed to record",
            kind if exists(kind, &error.name) => "failed to update",
            _ => "failed to create",
        };
        format!("{}\n", to_diagnostic(stack, action, error))
    };
    Err(CommandError::text(format!("{}Nothing was changed.", errors.into_iter().map(line).collect::<String>())))
}

/// Returns the daemon's validation errors, or `None` if the daemon is too old to have the endpoint.
pub(super) async fn validate_on_daemon(
    ctx: &dyn Context,
    changes: &StackChanges,
) -> Result<Option<Vec<ValidationError>>, ClientError> {
    Ok(request_validation(ctx, changes).await?.map(|response| response.errors))
}

async fn request_validation(
    ctx: &dyn Context,
    changes: &StackChanges,
) -> Result<Option<ValidateResponse>, ClientError> {
    match ctx.client().post(PATH, &[], changes).await {
        Ok(body) => Ok(Some(decode(&format!("POST {PATH}"), &body)?)),
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns `changes` with each service as the files define it, without the ids and digests that came from the daemon.
pub(super) fn as_written(stack: &Stack, changes: &StackChanges) -> StackChanges {
    let changed: BTreeSet<&String> = changes.services.iter().map(|spec| &spec.name).collect();
    let services = stack.services.iter().map(|service| &service.spec).filter(|spec| changed.contains(&spec.name));
    StackChanges { services: services.cloned().collect(), ..changes.clone() }
}

/// Shrinks the request. Secrets and configs that already exist are omitted, and new ones get placeholder data. To
/// validate services, the daemon only needs to know that these objects will exist.
fn without_data(mut changes: StackChanges, exists: impl Fn(&str, &str) -> bool) -> StackChanges {
    for (kind, objects) in [("secret", &mut changes.secrets), ("config", &mut changes.configs)] {
        *objects = objects.iter().filter(|object| !exists(kind, &object.name)).map(placeholder).collect();
    }
    changes
}

/// Returns the stack's secrets. If a secret's command has not run, a placeholder stands for it, unless it `exists`.
pub(super) fn secrets_to_check(stack: &Stack, exists: impl Fn(&str) -> bool) -> Vec<SecretOrConfigSpec> {
    let to_check = |secret: &SecretOrConfigSpec| match stack.secret_commands.contains_key(&secret.name) {
        true => (!exists(&secret.name)).then(|| placeholder(secret)),
        false => Some(secret.clone()),
    };
    stack.secrets.iter().filter_map(to_check).collect()
}

/// Returns the names of the images that the deployment has built, and will push.
pub(super) fn built_images(stack: &Stack) -> Vec<String> {
    let built = stack.services.iter().filter(|service| service.build.is_some());
    let containers = built.filter_map(|service| service.spec.task_template.container_spec.as_ref());
    let names = containers.map(|container| ImageReference::new(&container.image).without_digest().to_owned());
    names
        .chain(stack.archives.values().map(|archive| archive.image.clone()))
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// Returns a secret or config whose data is valid both in a file and in a variable. It keeps the label that a
/// grant requires.
fn placeholder(object: &SecretOrConfigSpec) -> SecretOrConfigSpec {
    let mut labels = object.labels.clone();
    labels.retain(|key, _| key == STACK_LABEL);
    SecretOrConfigSpec { name: object.name.clone(), labels, data: Data(b"x".to_vec()), ..Default::default() }
}

/// Adds the file, line and key of the object to an error.
pub(super) fn to_diagnostic(
    stack: &Stack,
    prefix: &str,
    ValidationError { kind, name, message }: ValidationError,
) -> Diagnostic {
    let text = format!("{prefix} {kind} {name}: {}", without_rpc_prefix(&message));
    match stack.origins.get(&(kind, name)) {
        Some(origin) => Diagnostic { location: Some(origin.location.clone()), key: origin.key.clone(), text },
        None => Diagnostic { location: None, key: String::new(), text },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_stays_in_its_stack() {
        let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
        let secret = SecretOrConfigSpec { name: "shop_db".into(), labels, ..Default::default() };
        let changes = StackChanges { secrets: vec![secret.clone()], ..Default::default() };
        assert_eq!(without_data(changes, |_, _| false).secrets[0].labels, secret.labels);
    }
}
