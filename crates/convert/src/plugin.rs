//! Conversion of plugin tasks between Docker's JSON and the model.
//!
//! Docker accepts plugin services only on daemons with `experimental` enabled. The error messages are Docker's (moby
//! `daemon/cluster/convert`). Unlike Docker, this module rejects an invalid spec before it reaches a node. It also
//! rejects settings that do not apply to plugins.

use docker_api::{Failure, Filters, NetworkAttachmentConfig};
use model::{HostAccess, ImageReference, PluginPrivilege, PluginSpec, RegistryAuth, TaskSpec};

/// Returns the mode of a plugin service. The mode is always global, even if the client omits it.
pub(super) fn mode(mode: docker_api::ServiceMode) -> Result<docker_api::ServiceMode, Failure> {
    if mode.replicated.is_some() {
        return Err(Failure::bad_request("plugins must not use replicated mode"));
    }
    Ok(docker_api::ServiceMode { global: Some(docker_api::GlobalService {}), ..mode })
}

/// Validates and converts a plugin spec, and adds the registry credentials.
pub(super) fn plugin_in(p: docker_api::PluginSpec, auth: Option<RegistryAuth>) -> Result<PluginSpec, Failure> {
    if p == docker_api::PluginSpec::default() {
        return Err(Failure::invalid("Generic runtime has an empty payload"));
    }
    if !ImageReference::new(&p.remote).is_valid() {
        return Err(Failure::invalid(format_args!(
            "PluginSpec: error parsing remote reference {:?}: invalid reference format",
            p.remote
        )));
    }
    let name = ImageReference::new(&p.name);
    if !p.name.is_empty() && (!name.is_valid() || name.is_pinned()) {
        return Err(Failure::invalid(format_args!(
            "PluginSpec: invalid plugin name {:?}: invalid reference format",
            p.name
        )));
    }
    if let Some(bad) = p.env.iter().position(|e| e.split_once('=').is_none_or(|(key, _)| key.is_empty())) {
        // Report only the entry's index. Its text may be a password for which the user forgot the `KEY=` prefix.
        return Err(Failure::invalid(format_args!("PluginSpec: Env[{bad}] is not KEY=value")));
    }
    let privileges =
        p.privileges.into_iter().map(|p| PluginPrivilege { name: p.name, description: p.description, value: p.value });
    Ok(PluginSpec {
        name: p.name,
        remote: p.remote,
        privileges: privileges.collect(),
        disabled: p.disabled,
        env: p.env,
        registry_auth: auth,
    })
}

/// Rejects service settings that do not apply to plugins.
pub(super) fn check(
    access: &HostAccess,
    endpoint: Option<&model::EndpointSpec>,
    networks: &[NetworkAttachmentConfig],
) -> Result<(), Failure> {
    if *access != HostAccess::default() {
        return Err(Failure::invalid(
            "host access labels apply only to containers, not to plugins: remove labels such as swarmlite.privileged, and grant access in PluginSpec.Privileges",
        ));
    }
    if endpoint.is_some_and(|e| !e.ports.is_empty()) {
        return Err(Failure::invalid("EndpointSpec: a plugin cannot publish ports: remove the ports"));
    }
    if !networks.is_empty() {
        return Err(Failure::invalid("TaskSpec: a plugin cannot attach to networks: remove the networks"));
    }
    Ok(())
}

/// Converts a plugin spec to Docker's JSON, without credentials.
pub(super) fn plugin_out(p: &PluginSpec) -> docker_api::PluginSpec {
    let privileges = p.privileges.iter().map(|p| docker_api::PluginPrivilege {
        name: p.name.clone(),
        description: p.description.clone(),
        value: p.value.clone(),
    });
    docker_api::PluginSpec {
        name: p.name.clone(),
        remote: p.remote.clone(),
        privileges: privileges.collect(),
        disabled: p.disabled,
        env: p.env.clone(),
    }
}

/// Returns whether a task spec matches the `runtime` filter. As in Docker, only containers match by default, because
/// clients assume that every service and task has an image.
pub fn matches_runtime(filters: &Filters, spec: &TaskSpec) -> bool {
    let runtime = spec.runtime.as_str();
    if filters.has("runtime") {
        filters.values("runtime").any(|value| value == runtime)
    } else {
        spec.plugin().is_none()
    }
}
