//! Makes the change of one secret, config or service a version of its stack, so that the leader judges it.

use super::changes::explicit_options;
use super::guards::{describe_wait, is_awaited};
use super::{Deployment, DeploymentRecord, Options};
use crate::atomic;
use crate::context::Context;
use crate::drift::LiveStack;
use crate::error::{CommandError, MAX_CONFLICT_RETRIES};
use crate::grant::user_name;
use crate::plan;
use crate::session::StackSession;
use crate::version::names;
use docker_api::client::ClientError;
use docker_api::{
    CommitResponse, DeploymentRequest, DryRunReport, SecretOrConfig, SecretOrConfigSpec, Service, ServiceSpec,
    StackChanges,
};
use model::DependencyKind;
use stack::STACK_LABEL;
use std::collections::{BTreeMap, BTreeSet};

/// The change that a new version records.
#[derive(Clone, Copy)]
enum VersionCause<'a> {
    /// The data of a secret or config.
    Data,
    /// The new spec of a service.
    Service(&'a ServiceSpec),
}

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
    let session = match StackSession::open(ctx, &stack).await {
        // A grant may cover the secret, but not the stack.
        Err(CommandError::Client(ClientError::Daemon { status: 403, .. })) => return Ok(None),
        session => session?,
    };
    let mut changes = StackChanges::default();
    if kind == DependencyKind::Secret { &mut changes.secrets } else { &mut changes.configs }.push(new.clone());
    // The plain request reports its own errors, and needs no right to the stack's record.
    let is_applied = commit(&session, changes).await?.is_some_and(|response| response.errors.is_empty());
    Ok(is_applied.then(|| stack.clone()))
}

/// Gives a service of a stack that `swarmlite deploy` manages a new spec, or returns the plan for that. `version` is
/// the object version on which the spec is based.
pub(crate) async fn update_service(
    session: &StackSession<'_>,
    spec: &ServiceSpec,
    version: u64,
    is_plan: bool,
) -> Result<Option<DryRunReport>, CommandError> {
    let (stack, name) = (session.stack, &spec.name);
    let services = session.lookup().services(stack).await?;
    let old = services
        .iter()
        .find(|old| old.spec.name == *name && spec.labels.get(STACK_LABEL).is_some_and(|own| own == stack));
    let old = old.ok_or_else(|| CommandError::text(format!("stack {stack} has no service {name}")))?;
    // This dry run fails if the spec is invalid, or if someone else has changed the service.
    let (path, version) = (format!("/services/{}/update", old.id), [("version", version.to_string())]);
    let alone = plan::request(session, &path, &version, spec, &[]).await?;
    let changes = StackChanges { services: vec![spec.clone()], ..StackChanges::default() };
    if is_plan {
        return Ok(Some(match new_version(session, VersionCause::Service(spec)).await? {
            None => alone,
            deployment => plan::request_joint(session, &StackChanges { deployment, ..changes }).await?,
        }));
    }
    match commit(session, changes).await?.map(|response| response.errors) {
        None => drop(session.client().post(&path, &version, spec).await?),
        Some(errors) => errors.first().map_or(Ok(()), |error| Err(CommandError::text(error.message.clone())))?,
    }
    Ok(None)
}

fn kept_changing(session: &StackSession<'_>) -> CommandError {
    CommandError::text(format!("cannot change stack {}: other clients kept changing it; try again", session.stack))
}

/// Commits a change with a new version. Returns `None`, and changes nothing, if the leader would not judge it.
async fn commit(session: &StackSession<'_>, mut changes: StackChanges) -> Result<Option<CommitResponse>, CommandError> {
    // The user has seen the plan of a service's change, which does not show that its job is running.
    let mut accepted = changes.services.first().map(|_| Vec::new());
    for _ in 0..MAX_CONFLICT_RETRIES {
        let cause = changes.services.first().map_or(VersionCause::Data, VersionCause::Service);
        let Some(request) = new_version(session, cause).await? else { return Ok(None) };
        changes.deployment = Some(DeploymentRequest { accepted: accepted.clone(), ..request });
        let response = atomic::commit(session, &changes).await?;
        if let Some([object, state, _, command]) =
            response.hazards.iter().find(|own| is_awaited(own)).map(describe_wait)
        {
            return Err(CommandError::text(format!(
                "cannot change {object}, because it is {state}, and that would stop it: try again when that has ended, or \
                 stop it with `{command}`"
            )));
        }
        if !response.is_outdated && response.hazards.is_empty() {
            return Ok(Some(response).filter(|response| !response.is_too_large));
        }
        if let Some(accepted) = &mut accepted {
            accepted.extend(response.hazards);
        }
        session.refresh().await?;
    }
    Err(kept_changing(session))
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
    let mut stacks =
        services.iter().filter(is_user).map(|service| service.spec.labels.get(STACK_LABEL)).collect::<BTreeSet<_>>();
    Ok(stacks.pop_first().flatten().filter(|_| stacks.is_empty()).cloned())
}

/// Returns the request that records the services as they are now, but with an edited spec. Returns `None` if the
/// leader would not judge it.
async fn new_version(
    session: &StackSession<'_>,
    cause: VersionCause<'_>,
) -> Result<Option<DeploymentRequest>, CommandError> {
    session.check_changes(&[])?;
    let stack = session.stack;
    let Some(state) = session.state().filter(|state| state.policy.rolls_back_stack) else {
        return Ok(None);
    };
    let mut record = DeploymentRecord::read(session, stack).await?.unwrap_or_default();
    let Some(mut running) = record.effective().next().cloned() else { return Ok(None) };
    let existing: BTreeMap<String, Service> =
        session.lookup().services(stack).await?.into_iter().map(|s| (s.spec.name.clone(), s)).collect();
    let live = LiveStack::read(session, &existing).await?;
    // A deployment keeps the services of other profiles, but its version does not list them.
    let changed = match cause {
        VersionCause::Data => &[],
        VersionCause::Service(edited) => std::slice::from_ref(&edited.name),
    };
    let listed = names(&running.specs.services);
    for old in changed.iter().filter(|name| !listed.contains(*name)).filter_map(|name| existing.get(name)) {
        let recorded =
            record.versions.iter().flat_map(|version| &version.specs.services).find(|spec| spec.name == old.spec.name);
        running.specs.services.push(recorded.cloned().unwrap_or_else(|| live.without_ids(&old.spec)));
    }
    let mut now = live.replaced_by(running.specs.clone(), &names(&running.specs.services));
    if let VersionCause::Service(edited) = cause
        && let Some(old) = existing.get(&edited.name).map(|service| &service.spec)
    {
        for recorded in now.services.iter_mut().filter(|recorded| recorded.name == edited.name) {
            let mut new = live.without_ids(edited);
            // The API reports defaults for the options that the file left unset.
            if (&edited.update_config, &edited.rollback_config) == (&old.update_config, &old.rollback_config) {
                (new.update_config, new.rollback_config) =
                    (recorded.update_config.take(), recorded.rollback_config.take());
            }
            *recorded = new;
        }
    }
    let options = Options { policy: state.policy, commit: running.stamp.commit.clone(), ..Options::default() };
    let (policy, timeout) = (options.policy, options.timeout);
    let deployment = Deployment { existing, ..Deployment::new(session, options) };
    let inputs = deployment.inputs(&record);
    let repeats = deployment.new_version(now).add_to(&mut record, session, &live, &user_name(session).await);
    record.versions[0].stamp.inputs = inputs;
    let Some((config, count)) = record.to_config(session, stack) else { return Ok(None) };
    let as_in_file = running.specs.services.iter().filter(|spec| deployment.existing.contains_key(&spec.name));
    Ok(Some(DeploymentRequest {
        stack: stack.to_owned(),
        revision: state.revision.clone(),
        record: Some(config),
        versions: record.numbers(count),
        replaces: record.replaced_number(),
        repeats,
        policy,
        is_partial: true,
        timeout,
        services: as_in_file.map(|spec| (spec.name.clone(), explicit_options(spec))).collect(),
        ..DeploymentRequest::default()
    }))
}
