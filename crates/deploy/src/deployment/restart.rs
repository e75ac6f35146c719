//! Restarts services in their containers. As under Compose, they get the current content of their mounted files, and no
//! other change of the Compose file. The stack gets no new version: its current one names the new files.

use super::{DeploymentRecord, LocalImages};
use crate::context::Context;
use crate::error::CommandError;
use crate::plan;
use crate::session::StackSession;
use docker_api::client::decode;
use docker_api::{CommitResponse, ConfigReference, RestartRequest, SecretOrConfigSpec, ServiceSpec, StackChanges};
use labels::RELATIVE_MOUNT;
use stack::Stack;
use std::collections::{BTreeMap, BTreeSet};

const PATH: &str = "/swarmlite/restart";

/// The files that the services to restart mount.
pub struct EditedFiles<'a> {
    /// Those services as their Compose file defines them, with relative mounts replaced.
    pub stack: &'a Stack,
    /// See [`crate::project::Definitions::files`].
    pub keys: &'a BTreeSet<String>,
    /// Pushes the large ones.
    pub images: &'a dyn LocalImages,
    /// Whether the user can confirm new values of secrets, as in a deployment.
    pub asks: bool,
}

fn configs_of(spec: &ServiceSpec) -> impl Iterator<Item = &ConfigReference> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.configs)
}

/// Replaces the configs of relative mounts with those that `defined` has for the same source and target. `sources` has
/// the source of each config. Returns whether the spec has changed.
fn take_files(spec: &mut ServiceSpec, defined: &ServiceSpec, sources: &BTreeMap<&String, &String>) -> bool {
    let place = |own: &ConfigReference| Some((*sources.get(&own.config_name)?, own.file.as_ref()?.name.clone()));
    let current = configs_of(defined).filter_map(|own| Some((place(own)?, own))).collect::<BTreeMap<_, _>>();
    let mut has_changed = false;
    for old in spec.task_template.container_spec.iter_mut().flat_map(|container| &mut container.configs) {
        if let Some(new) = place(old).and_then(|at| current.get(&at)).filter(|new| new.config_name != old.config_name) {
            (*old, has_changed) = ((*new).clone(), true);
        }
    }
    has_changed
}

/// Asks the managers to restart services of a stack that `swarmlite deploy` manages. Returns the relative sources and
/// the secrets that were edited.
///
/// # Errors
/// Fails if a deployment is in progress, or if the swarm rejects the change.
pub async fn restart(
    session: &StackSession<'_>,
    request: RestartRequest,
    files: Option<EditedFiles<'_>>,
) -> Result<Vec<String>, CommandError> {
    let mut changes = StackChanges { restart: Some(request), ..StackChanges::default() };
    let mut applied = Vec::new();
    if let Some(files) = files {
        applied = add_files(session, &files, &mut changes).await?;
        applied.extend(confirm_secrets(session, &changes.secrets, files.asks).await?);
        for request in changes.restart.iter_mut().filter(|_| !changes.services.is_empty()) {
            request.stack = session.stack.to_owned();
            request.revision = session.state().map(|state| state.revision.clone()).unwrap_or_default();
        }
        files.images.push(files.stack).await?;
    }
    let response: CommitResponse = decode(&format!("POST {PATH}"), &session.client().post(PATH, &[], &changes).await?)?;
    match response.errors.first() {
        Some(error) => {
            Err(CommandError::text(format!("cannot restart {} {}: {}", error.kind, error.name, error.message)))
        }
        None if response.is_too_large => {
            Err(CommandError::text("cannot restart so many services with new files at once: name fewer"))
        }
        None if response.is_outdated => Err(CommandError::text(format!(
            "nothing was restarted, because another command has just changed stack {}: try again",
            session.stack
        ))),
        None => Ok(applied),
    }
}

/// Returns the secrets that get new values. The files may be those of a developer's checkout.
async fn confirm_secrets(
    session: &StackSession<'_>,
    secrets: &[SecretOrConfigSpec],
    asks: bool,
) -> Result<Vec<String>, CommandError> {
    let mut replaced = Vec::new();
    for secret in secrets {
        let change = StackChanges { secrets: vec![secret.clone()], ..StackChanges::default() };
        if plan::request_joint(session, &change).await?.changes {
            replaced.push(format!("secret {}", secret.name));
        }
    }
    let question = format!("This restart will replace the value of {}.\nContinue? [y/N] ", replaced.join(", "));
    if asks && !replaced.is_empty() && !matches!(session.ask(&question).await?.as_str(), "y" | "yes") {
        return Err(CommandError::text("the restart was not confirmed\nNothing was changed."));
    }
    Ok(replaced)
}

/// Adds the changes that give the services their current files. Returns the edited relative sources.
async fn add_files(
    session: &StackSession<'_>,
    EditedFiles { stack, keys, .. }: &EditedFiles<'_>,
    changes: &mut StackChanges,
) -> Result<Vec<String>, CommandError> {
    let (name, lookup) = (session.stack, session.lookup());
    for (kind, defined, sent) in
        [("secret", &stack.secrets, &mut changes.secrets), ("config", &stack.configs, &mut changes.configs)]
    {
        let is_file = |own: &&SecretOrConfigSpec| {
            stack.origins.get(&(kind.to_owned(), own.name.clone())).is_some_and(|origin| keys.contains(&origin.key))
        };
        for file in defined.iter().filter(is_file) {
            let deployed = lookup.secret_or_config(kind, &file.name).await?;
            sent.extend(deployed.map(|old| SecretOrConfigSpec { data: file.data.clone(), ..old.spec }));
        }
    }

    let stored = lookup.configs(name).await?;
    let all = stored.iter().map(|config| &config.spec).chain(&stack.configs);
    let sources =
        all.filter_map(|config| Some((&config.name, config.labels.get(RELATIVE_MOUNT)?))).collect::<BTreeMap<_, _>>();
    let defined = stack.services.iter().map(|service| (&service.spec.name, &service.spec)).collect::<BTreeMap<_, _>>();
    let update = |spec: &mut ServiceSpec| defined.get(&spec.name).is_some_and(|own| take_files(spec, own, &sources));
    let mut edited = BTreeSet::new();
    for service in lookup.services(name).await? {
        let mut spec = service.spec.clone();
        if update(&mut spec) {
            let is_new =
                |own: &&ConfigReference| configs_of(&service.spec).all(|old| old.config_name != own.config_name);
            edited.extend(configs_of(&spec).filter(is_new).map(|own| own.config_name.clone()));
            changes.services.push(spec);
        }
    }
    let is_missing = |config: &&SecretOrConfigSpec| stored.iter().all(|old| old.spec.name != config.name);
    changes.configs.extend(stack.configs.iter().filter(|own| edited.contains(&own.name)).filter(is_missing).cloned());
    changes.skip_canaries = true;

    let mut record = DeploymentRecord::read(session, name).await?.unwrap_or_default();
    let current = record.effective().next().map(|version| version.stamp.number);
    let version = record.versions.iter_mut().find(|version| Some(version.stamp.number) == current);
    let amended =
        version.into_iter().flat_map(|version| &mut version.specs.services).map(update).filter(|changed| *changed);
    if amended.count() > 0 {
        changes.configs.extend(record.to_config(session, name).map(|(config, _)| config));
    }
    Ok(Vec::from_iter(
        edited.iter().filter_map(|config| sources.get(config)).map(|&path| path.clone()).collect::<BTreeSet<_>>(),
    ))
}
