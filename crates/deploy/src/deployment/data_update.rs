//! Makes new data of a secret or config a version of the stack that uses it, so that the leader judges it.

use super::commit::{PATH, explicit_options};
use super::{DeployedSpecs, Deployment, DeploymentRecord, MAX_CONFLICT_RETRIES, Options, names};
use crate::context::Context;
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::user_name;
use crate::lookup::stack_services;
use crate::session::StackSession;
use compact::Collect;
use docker_api::client::{ClientError, decode};
use docker_api::{CommitResponse, DeploymentRequest, SecretOrConfig, SecretOrConfigSpec, Service, StackChanges};
use model::DependencyKind;
use stack::STACK_LABEL;

/// Replaces the secret or config `current` by `new`, if one stack uses it and `swarmlite deploy` manages that stack.
/// Returns the stack if so, and otherwise changes nothing.
///
/// # Errors
/// Fails if the swarm rejects the change.
pub async fn update_data(
    ctx: &dyn Context,
    kind: DependencyKind,
    current: &SecretOrConfig,
    new: &SecretOrConfigSpec,
) -> Result<Option<String>, CommandError> {
    let Some(stack) = only_stack(ctx, current).await? else { return Ok(None) };
    for _ in 0..MAX_CONFLICT_RETRIES {
        let session = match StackSession::open(ctx, &stack).await {
            // A grant may cover the secret, but not the stack.
            Err(CommandError::Client(ClientError::Daemon { status: 403, .. })) => return Ok(None),
            session => session?,
        };
        let Some(request) = new_version(&session).await? else { return Ok(None) };
        let mut changes = StackChanges { deployment: Some(request), ..StackChanges::default() };
        if kind == DependencyKind::Secret { &mut changes.secrets } else { &mut changes.configs }.push(new.clone());
        let response: CommitResponse = decode(&format!("POST {PATH}"), &ctx.client().post(PATH, &[], &changes).await?)?;
        // The plain request reports its own errors, and needs no right to the stack's record.
        if !response.errors.is_empty() || response.is_too_large {
            return Ok(None);
        }
        if !response.is_outdated {
            return Ok(Some(stack.clone()));
        }
    }
    let (kind, name) = (kind.as_str(), &new.name);
    Err(CommandError::text(format!(
        "cannot update {kind} {name}: other clients kept changing stack {stack}; try again"
    )))
}

/// Returns the stack of the services that use a secret or config, if they all belong to one.
async fn only_stack(ctx: &dyn Context, object: &SecretOrConfig) -> Result<Option<String>, CommandError> {
    let services: Vec<Service> = ctx.client().get("/services", &[]).await?;
    let is_user = |service: &&Service| {
        service.spec.task_template.container_spec.as_ref().is_some_and(|container| {
            container.secrets.iter().any(|own| own.secret_id == object.id)
                || container.configs.iter().any(|own| own.config_id == object.id)
        })
    };
    let mut stacks = services.iter().filter(is_user).map(|service| service.spec.labels.get(STACK_LABEL)).collect_set();
    Ok(stacks.pop_first().flatten().filter(|_| stacks.is_empty()).cloned())
}

/// Returns the request that records the services as they are now. Returns `None` if the leader would not judge it.
async fn new_version(session: &StackSession<'_>) -> Result<Option<DeploymentRequest>, CommandError> {
    let stack = session.stack;
    let Some(state) = session.state().filter(|state| state.checks_releases && state.policy.rolls_back_stack) else {
        return Ok(None);
    };
    let mut record = DeploymentRecord::read(session, stack).await?.unwrap_or_default();
    let Some(running) = record.effective().next().cloned() else { return Ok(None) };
    let existing = stack_services(session, stack).await?.into_iter().map(|s| (s.spec.name.clone(), s)).collect_map();
    let live = LiveStack::read(session, &existing).await?;
    let now: DeployedSpecs = live.replaced_by(running.specs.clone(), &names(&running.specs.services));
    let options = Options { policy: state.policy, commit: running.stamp.commit.clone(), ..Options::default() };
    let (policy, timeout) = (options.policy, options.timeout);
    let deployment = Deployment { existing, ..Deployment::new(session, options) };
    let repeats = deployment.add_version(&mut record, &live, &user_name(session).await, &now);
    let Some((config, count)) = record.to_config(session, stack) else { return Ok(None) };
    // The API reports defaults for the options that the file left unset.
    let as_in_file = running.specs.services.iter().filter(|spec| deployment.existing.contains_key(&spec.name));
    Ok(Some(DeploymentRequest {
        stack: stack.to_owned(),
        revision: state.revision.clone(),
        record: Some(config),
        versions: record.versions.iter().take(count).map(|version| version.stamp.number).collect(),
        replaces: record.effective().nth(1).map_or(0, |version| version.stamp.number),
        repeats,
        policy,
        is_data_only: true,
        timeout,
        services: as_in_file.map(|spec| (spec.name.clone(), explicit_options(spec))).collect_map(),
        ..DeploymentRequest::default()
    }))
}
