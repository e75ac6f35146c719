//! Collects all reasons why a stack cannot be deployed, so that one run shows them.

use super::{Deployment, PREDEFINED_NETWORKS, ResolveImage};
use crate::change_set::{NewObjects, remove_references};
use crate::error::CommandError;
use crate::grant::hidden_object_advice;
use crate::lookup::Capability;
use crate::{secrets, validate};
use convert::validate::{fits_in_request, offline};
use docker_api::{Data, SecretOrConfigSpec, StackChanges, ValidationError};
use stack::Stack;
use std::collections::BTreeSet;

/// A network, secret or config that the services cannot use.
struct Unusable {
    kind: &'static str,
    name: String,
    reason: String,
}

/// Returns true if the files have a problem within the definition of an object.
fn has_problem(stack: &Stack, kind: &str, name: &str) -> bool {
    let Some(origin) = stack.origins.get(&(kind.to_owned(), name.to_owned())) else { return false };
    let mut below = stack.problems.iter().filter_map(|problem| problem.key.strip_prefix(&origin.key));
    below.any(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Removes whatever has a known problem. The swarm would stop there, and not check the rest of the services.
fn remove_unusable(stack: &mut Stack, stack_name: &str, unusable: &[Unusable]) {
    let files =
        stack.secrets.iter().map(|file| ("secret", file)).chain(stack.configs.iter().map(|file| ("config", file)));
    let broken =
        files.map(|(kind, file)| (kind, file.name.clone())).filter(|(kind, name)| has_problem(stack, kind, name));
    let all: Vec<_> = broken.chain(unusable.iter().map(|object| (object.kind, object.name.clone()))).collect();
    let all: NewObjects<'_> = all.iter().map(|(kind, name)| (*kind, name.as_str())).collect();
    stack.networks.retain(|network| !all.contains(&("network", &network.name)));
    stack.secrets.retain(|secret| !all.contains(&("secret", &secret.name)));
    stack.configs.retain(|config| !all.contains(&("config", &config.name)));
    substitute_files(stack, stack_name, &all);
    for service in &mut stack.services {
        remove_references(&mut service.spec.task_template, &all);
        secrets::remove_unreferenced_variables(&mut service.spec);
        if let Some(container) = &mut service.spec.task_template.container_spec {
            container.mounts.retain(|mount| !stack.relative_sources.contains_key(&mount.source));
        }
    }
}

/// Mounts a placeholder in the place of each unusable secret and config. A takeover would report a missing mount.
fn substitute_files(stack: &mut Stack, stack_name: &str, unusable: &NewObjects<'_>) {
    // This name is no longer than that of any service.
    let placeholder = format!("{stack_name}_0");
    let substitute = |kind: &'static str, name: &mut String, files: &mut Vec<SecretOrConfigSpec>| {
        if !unusable.contains(&(kind, name.as_str())) {
            return;
        }
        name.clone_from(&placeholder);
        if files.iter().all(|file| file.name != placeholder) {
            files.push(SecretOrConfigSpec {
                name: placeholder.clone(),
                labels: [(stack::STACK_LABEL.to_owned(), stack_name.to_owned())].into(),
                data: Data(b"0".to_vec()),
                ..SecretOrConfigSpec::default()
            });
        }
    };
    for container in stack.services.iter_mut().flat_map(|service| &mut service.spec.task_template.container_spec) {
        container.secrets.iter_mut().for_each(|own| substitute("secret", &mut own.secret_name, &mut stack.secrets));
        container.configs.iter_mut().for_each(|own| substitute("config", &mut own.config_name, &mut stack.configs));
    }
}

/// Puts the known problems of a stack, if it has any, before an error.
pub fn with_problems(stack: &Stack, error: CommandError) -> CommandError {
    if stack.problems.is_empty() {
        return error;
    }
    CommandError::text(format!("{}\n{error}", CommandError::from(stack.problems.clone())))
}

impl Deployment<'_> {
    /// Fails if the stack has problems, or lacks an object that it needs. With safe defaults, the error also has all
    /// that the swarm would reject next.
    pub(super) async fn check_problems(&mut self, stack: &mut Stack) -> Result<(), CommandError> {
        let lists_all = self.options.policy.has_own_output;
        let mut unusable = self.missing_networks(stack).await?;
        if lists_all && self.supports(Capability::Commits) {
            unusable.extend(self.unusable_objects(stack).await?);
        }
        if unusable.is_empty() && stack.problems.is_empty() {
            return Ok(());
        }
        remove_unusable(stack, self.stack, &unusable);
        let mut lines = Vec::from_iter(unusable.into_iter().map(|object| object.reason));
        if lists_all {
            let refused = self.check_rest(stack).await.err();
            lines.push(refused.map_or_else(|| "Nothing was changed.".to_owned(), |error| error.to_string()));
        } else if !stack.problems.is_empty() {
            lines.push("Nothing was changed.".to_owned());
        }
        Err(with_problems(stack, CommandError::text(lines.join("\n"))))
    }

    async fn missing_networks(&self, stack: &Stack) -> Result<Vec<Unusable>, CommandError> {
        let mut missing = Vec::new();
        for name in stack.external_networks.iter().filter(|name| !PREDEFINED_NETWORKS.contains(&name.as_str())) {
            let why = match self.ctx.lookup().network(name).await? {
                Some(network) if network.scope == "swarm" => continue,
                Some(network) => format!(
                    "it is not in the right scope: \"{}\" instead of \"swarm\"; stop its containers, and run \
                     `swarmlite network rm {name}` and `swarmlite network create -d overlay --attachable {name}`; \
                     other Compose projects then join it with `docker compose up -d --force-recreate`",
                    network.scope
                ),
                None => match hidden_object_advice(self.ctx, "network", name).await {
                    Some(advice) => format!("could not be found: {advice}"),
                    None if self.options.policy.has_own_output => format!(
                        "the swarm does not have it: create it with `swarmlite network create -d overlay --attachable \
                         {name}`; if a node has a bridge network of that name, first remove it there with `docker \
                         network rm {name}`"
                    ),
                    None => format!("could not be found: create it with `swarmlite network create -d overlay {name}`"),
                },
            };
            let reason = format!("network \"{name}\" is declared as external, but {why}");
            missing.push(Unusable { kind: "network", name: name.clone(), reason });
        }
        Ok(missing)
    }

    /// Returns the networks that the stack cannot create, and the external secrets and configs that do not exist.
    async fn unusable_objects(&self, stack: &Stack) -> Result<Vec<Unusable>, CommandError> {
        let (mut found, mut new) = (Vec::new(), StackChanges::default());
        for network in &stack.networks {
            if self.ctx.lookup().network_id(&network.name).await.is_none() {
                new.networks.push(network.clone());
            } else if let Err(error) = self.has_network(network).await {
                found.push(Unusable { kind: "network", name: network.name.clone(), reason: error.to_string() });
            }
        }
        for error in offline(new, self.ctx.unix_now()) {
            let (name, reason) = (error.name.clone(), validate::to_diagnostic(stack, "failed to create", error));
            found.push(Unusable { kind: "network", name, reason: reason.to_string() });
        }
        let containers = || stack.services.iter().flat_map(|service| &service.spec.task_template.container_spec);
        let secrets = containers().flat_map(|c| &c.secrets).map(|secret| &secret.secret_name).collect::<BTreeSet<_>>();
        let configs = containers().flat_map(|c| &c.configs).map(|config| &config.config_name).collect::<BTreeSet<_>>();
        for (kind, used, own) in [("secret", secrets, &stack.secrets), ("config", configs, &stack.configs)] {
            for name in &used - &own.iter().map(|object| &object.name).collect::<BTreeSet<_>>() {
                if self.ctx.lookup().secret_or_config(kind, name).await?.is_none() {
                    let advice = hidden_object_advice(self.ctx, kind, name).await;
                    let advice = advice.unwrap_or_else(|| format!("create it with `swarmlite {kind} create`"));
                    found.push(Unusable {
                        kind,
                        name: name.clone(),
                        reason: format!("{kind} not found: {name}; {advice}"),
                    });
                }
            }
        }
        Ok(found)
    }

    /// Fails with the swarm's objections to a stack that is not going to be deployed. Builds and resolves no image.
    async fn check_rest(&mut self, stack: &Stack) -> Result<(), CommandError> {
        self.options.resolve_image = ResolveImage::Never;
        self.read_services(stack).await?;
        let steps = self.prepare(stack).await?;
        let set = self.change_set(stack, &steps).await?;
        if !fits_in_request(&set.changes) {
            return Ok(());
        }
        let mut errors = validate::validate_on_daemon(self.ctx, &set.changes).await?.unwrap_or_default();
        // An error in a service's definition leaves its spec incomplete, and the swarm would report that again.
        let invalid = offline(validate::as_written(stack, &self.changes(stack, &steps)), self.ctx.unix_now());
        let is_repeat = |error: &ValidationError| {
            has_problem(stack, &error.kind, &error.name) && invalid.iter().any(|other| other.name == error.name)
        };
        errors.retain(|error| !is_repeat(error));
        validate::reject(stack, errors, |kind, name| set.exists(kind, name))
    }
}
