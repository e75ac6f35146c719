//! Reduces a stack to the services that a command names. Its relative mounts must be replaced already, because their
//! rules look at all services.

use crate::error::CommandError;
use crate::project::find_service;
use stack::{Stack, StackService, pre_start_owner};
use std::collections::BTreeSet;

/// Returns the full names of the services that the user has named.
///
/// # Errors
/// Fails if the files define no such service.
pub fn full_names(stack_name: &str, stack: &Stack, names: &[String]) -> Result<BTreeSet<String>, CommandError> {
    let known = Vec::from_iter(stack.services.iter().map(|service| service.spec.name.as_str()));
    names.iter().map(|name| find_service(stack_name, &known, name).map(str::to_owned)).collect()
}

/// Returns the services that these depend on, directly or not. A `pre_start` step is a part of its service, so it counts
/// only with a dependency.
pub fn dependencies(stack: &Stack, names: &BTreeSet<String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    // Each service comes after its dependencies.
    for StackService { spec, depends_on, .. } in stack.services.iter().rev() {
        let owner = pre_start_owner(spec).unwrap_or(&spec.name);
        if names.contains(owner) || found.contains(owner) {
            found.extend(depends_on.keys().cloned());
        }
    }
    let steps = stack.services.iter().filter(|own| pre_start_owner(&own.spec).is_some()).map(|own| &own.spec.name);
    steps.for_each(|step| _ = found.remove(step));
    found
}

/// Keeps these services with their `pre_start` steps, and the objects that they use. Returns the names of the others.
pub fn retain(stack: &mut Stack, names: &BTreeSet<String>) -> BTreeSet<String> {
    let is_other = |own: &mut StackService| !names.contains(pre_start_owner(&own.spec).unwrap_or(&own.spec.name));
    let others = stack.services.extract_if(.., is_other).map(|own| own.spec.name).collect::<BTreeSet<_>>();
    let tasks = || stack.services.iter().map(|service| &service.spec.task_template);
    let containers = || tasks().flat_map(|task| &task.container_spec);
    let secrets = containers().flat_map(|own| &own.secrets).map(|own| &own.secret_name).collect::<BTreeSet<_>>();
    let configs = containers().flat_map(|own| &own.configs).map(|own| &own.config_name).collect::<BTreeSet<_>>();
    let volumes = containers().flat_map(|own| &own.mounts).map(|own| &own.source).collect::<BTreeSet<_>>();
    let networks = tasks().flat_map(|task| &task.networks).map(|own| &own.target).collect::<BTreeSet<_>>();
    stack.secrets.retain(|secret| secrets.contains(&secret.name));
    stack.secret_commands.retain(|name, _| secrets.contains(name));
    stack.configs.retain(|config| configs.contains(&config.name));
    stack.archives.retain(|config, _| configs.contains(config));
    stack.directories.retain(|volume, _| volumes.contains(volume));
    stack.external_volumes.retain(|volume| volumes.contains(volume));
    stack.external_networks.retain(|network| networks.contains(network));
    others
}

/// Lets the stack's services start without those dependencies that are `absent`.
pub(crate) fn drop_dependencies(stack: &mut Stack, absent: impl Fn(&str) -> bool) {
    for StackService { spec, depends_on, .. } in &mut stack.services {
        depends_on.retain(|name, _| !absent(name));
        let Some(listed) = spec.labels.remove(labels::DEPENDS_ON) else { continue };
        let is_kept = |entry: &&str| !absent(entry.trim().split(':').next().unwrap_or_default());
        let kept = Vec::from_iter(listed.split(',').filter(is_kept)).join(",");
        spec.labels.extend((!kept.is_empty()).then(|| (labels::DEPENDS_ON.to_owned(), kept)));
    }
}
