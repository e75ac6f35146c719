//! Finds objects, in the state that the context holds or else with a request.

use crate::context::Context;
use docker_api::client::{ClientError, decode, escape, filters_query};
use docker_api::{HostPaths, HostPathsRequest, Network, SecretOrConfig, Service, Task};
use serde::de::DeserializeOwned;
use stack::STACK_LABEL;

/// Returns whether the daemon is Swarmlite's rather than Docker's.
///
/// # Errors
/// Fails if the daemon does not answer.
pub(crate) async fn is_swarmlite(ctx: &dyn Context) -> Result<bool, ClientError> {
    Ok(ctx.state().is_some() || ctx.client().is_swarmlite().await?)
}

/// Returns the services of the context's stack, without its one-off commands.
///
/// # Errors
/// Fails if the daemon does not answer.
pub(crate) async fn stack_services(ctx: &dyn Context, stack: &str) -> Result<Vec<Service>, ClientError> {
    let mut services: Vec<Service> = match ctx.state() {
        Some(state) => state.services.clone(),
        None => ctx.client().get("/services", &in_stack(stack)).await?,
    };
    services.retain(|service| service.one_off_of.is_empty());
    Ok(services)
}

/// Returns the configs of a stack, possibly without their data.
///
/// # Errors
/// Fails if the daemon does not answer.
pub(crate) async fn stack_configs(ctx: &dyn Context, stack: &str) -> Result<Vec<SecretOrConfig>, ClientError> {
    let Some(state) = ctx.state() else { return ctx.client().get("/configs", &in_stack(stack)).await };
    Ok(state
        .configs
        .iter()
        .filter(|c| c.spec.labels.get(STACK_LABEL).is_some_and(|own| own == stack))
        .cloned()
        .collect())
}

/// Requests the objects of a stack from a list such as `/tasks`.
pub async fn list_in_stack<T: DeserializeOwned>(
    ctx: &dyn Context,
    path: &str,
    stack: &str,
) -> Result<Vec<T>, ClientError> {
    ctx.client().get(path, &in_stack(stack)).await
}

/// Returns whether the task may still have a running container.
pub fn is_alive(task: &Task) -> bool {
    !["complete", "shutdown", "failed", "rejected", "remove", "orphaned"].contains(&task.status.state.as_str())
}

pub(crate) fn in_stack(stack: &str) -> Vec<(&'static str, String)> {
    filters_query(&[("label".to_owned(), format!("{STACK_LABEL}={stack}"))])
}

/// Finds a network by exact name.
pub(crate) async fn find_network(ctx: &dyn Context, name: &str) -> Result<Option<Network>, ClientError> {
    // A name that the swarm lacks can still belong to a network of the manager's engine.
    if let Some(known) = ctx.state().and_then(|state| state.networks.iter().find(|n| n.name == name).cloned()) {
        return Ok(Some(known));
    }
    find(ctx, "networks", name, |network: &Network| &network.name).await
}

/// Finds a `secret` or `config` by exact name.
pub(crate) async fn find_secret_or_config(
    ctx: &dyn Context,
    kind: &str,
    name: &str,
) -> Result<Option<SecretOrConfig>, ClientError> {
    if let Some(state) = ctx.state() {
        let all = if kind == "secret" { &state.secrets } else { &state.configs };
        return Ok(all.iter().find(|object| object.spec.name == name).cloned());
    }
    find(ctx, &format!("{kind}s"), name, |object: &SecretOrConfig| &object.spec.name).await
}

async fn find<T: DeserializeOwned>(
    ctx: &dyn Context,
    kind: &str,
    name: &str,
    name_of: impl Fn(&T) -> &String,
) -> Result<Option<T>, ClientError> {
    match ctx.client().get(&format!("/{kind}/{}", escape(name)), &[]).await {
        // Compare the name, because the daemon may have matched `name` as the ID prefix of another object.
        Ok(found) => Ok(Some(found).filter(|found| name_of(found) == name)),
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Looks for absolute paths on the nodes, and for the containers of a Compose project unless `project` is empty.
pub(crate) async fn find_host_paths(
    ctx: &dyn Context,
    paths: Vec<String>,
    project: String,
) -> Result<HostPaths, ClientError> {
    const PATH: &str = "/swarmlite/host-paths";
    decode(&format!("POST {PATH}"), &ctx.client().post(PATH, &[], &HostPathsRequest { paths, project }).await?)
}
