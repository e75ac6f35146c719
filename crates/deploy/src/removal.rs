//! Decides which objects and volumes the removal of a stack deletes, and removes the objects.

mod unrecorded;
mod volumes;

pub use volumes::{Scope, StackVolumes};

use crate::context::{Context, list_in_stack};
use crate::error::CommandError;
use crate::lookup::is_alive;
use docker_api::client::{ClientError, decode, escape, filters_query, without_rpc_prefix};
use docker_api::{
    CommitResponse, Network, Node, SecretOrConfig, Service, StackChanges, StackCopy, StackVolume, Task, ValidationError,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval for polling for running tasks.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An object of a stack.
pub struct StackObject {
    /// `service`, `secret`, `config` or `network`.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// Its ID.
    pub id: String,
}

/// The steps that remove one stack.
pub struct Removal<'a> {
    /// The stack's name.
    pub stack: &'a str,
    /// The objects to remove.
    pub objects: Vec<StackObject>,
    /// The volumes to delete afterward.
    pub volumes: StackVolumes,
    /// Present if the leader removes the stack, as a copy with its volumes.
    pub copy: Option<StackCopy>,
}

/// Plans the removal of each stack, and fails if the daemon would refuse any of the steps. With a `scope`,
/// that includes volumes.
pub async fn plan<'a>(
    ctx: &dyn Context,
    stacks: &'a [String],
    scope: Option<&Scope>,
) -> Result<Vec<Removal<'a>>, CommandError> {
    let mut removals: Vec<Removal<'_>> = Vec::new();
    for stack in stacks {
        if removals.iter().all(|removal| removal.stack != stack) {
            removals.push(find(ctx, stack, scope).await?);
        }
    }
    send(ctx, "/swarmlite/validate", &objects(&removals)).await?;
    Ok(removals)
}

/// Returns the objects of all stacks. The services come first, because one may use an object of another stack.
pub fn objects<'a>(removals: &'a [Removal<'_>]) -> Vec<&'a StackObject> {
    let mut objects: Vec<&StackObject> = removals.iter().flat_map(|removal| &removal.objects).collect();
    objects.sort_by_key(|object| object.kind != "service");
    objects
}

/// Removes the objects in one transaction. Returns false if the caller must remove them one by one instead.
pub async fn commit(ctx: &dyn Context, objects: &[&StackObject]) -> Result<bool, CommandError> {
    send(ctx, "/swarmlite/commit", objects).await
}

/// Returns the stack's record if the stack is a copy, or the name of an expired one.
pub async fn find_copy(ctx: &dyn Context, stack: &str) -> Result<Option<StackCopy>, ClientError> {
    let path = format!("/swarmlite/stack-copies/{}", escape(stack));
    match ctx.client().get(&path, &[("expired", "1".to_owned())]).await {
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}

async fn find<'a>(ctx: &dyn Context, stack: &'a str, scope: Option<&Scope>) -> Result<Removal<'a>, CommandError> {
    let volumes = StackVolumes::default();
    let mut removal = Removal { stack, objects: Vec::new(), volumes, copy: None };
    if let Some(scope) = scope {
        removal.copy = find_copy(ctx, stack).await?;
        if removal.copy.is_some() {
            return Ok(removal);
        }
        removal.volumes = volumes::find(ctx, stack, scope).await?;
    }
    let mut add = |kind, name, id| removal.objects.push(StackObject { kind, name, id });
    let mut services: Vec<Service> = list_in_stack(ctx, "/services", stack).await?;
    services.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    services.into_iter().for_each(|service| add("service", service.spec.name, service.id));
    for kind in ["secret", "config"] {
        let found: Vec<SecretOrConfig> = list_in_stack(ctx, &format!("/{kind}s"), stack).await?;
        found.into_iter().for_each(|object| add(kind, object.spec.name, object.id));
    }
    let label = format!("{}={stack}", stack::STACK_LABEL);
    let in_swarm = filters_query(&[("scope".to_owned(), "swarm".to_owned()), ("label".to_owned(), label)]);
    let networks: Vec<Network> = ctx.client().get("/networks", &in_swarm).await?;
    networks.into_iter().for_each(|network| add("network", network.name, network.id));
    Ok(removal)
}

/// Asks the daemon to validate or to commit the removal of the objects, and fails if it refuses one. Returns false if
/// the daemon cannot handle them in one request.
async fn send(ctx: &dyn Context, path: &str, objects: &[&StackObject]) -> Result<bool, CommandError> {
    if objects.is_empty() {
        return Ok(true);
    }
    let names = |kind: &str| objects.iter().filter(|object| object.kind == kind).map(|o| o.name.clone()).collect();
    let request = StackChanges {
        removed_services: names("service"),
        removed_secrets: names("secret"),
        removed_configs: names("config"),
        removed_networks: names("network"),
        ..StackChanges::default()
    };
    let CommitResponse { errors, is_too_large, .. } = match ctx.client().post(path, &[], &request).await {
        // Docker has neither endpoint.
        Err(ClientError::Daemon { status: 404, .. }) => return Ok(false),
        response => decode(&format!("POST {path}"), &response?)?,
    };
    if errors.is_empty() {
        return Ok(!is_too_large);
    }
    let line = |ValidationError { kind, name, message }: ValidationError| {
        format!("failed to remove {kind} {name}: {}\n", without_rpc_prefix(&message))
    };
    Err(CommandError::text(format!(
        "{}Nothing was removed. To remove only some services, use `swarmlite service rm`.",
        errors.into_iter().map(line).collect::<String>()
    )))
}

/// Waits until the stack's tasks have stopped. Skips the tasks of `remaining_services`, which could not be removed, and
/// those on nodes that are down, which report nothing until they return.
pub async fn wait_for_tasks(
    ctx: &dyn Context,
    stack: &str,
    remaining_services: &BTreeSet<String>,
) -> Result<(), CommandError> {
    loop {
        let mut tasks: Vec<Task> = list_in_stack(ctx, "/tasks", stack).await?;
        tasks.retain(|task| is_alive(task) && !remaining_services.contains(&task.service_id));
        if tasks.is_empty() {
            return Ok(());
        }
        let nodes: Vec<Node> = ctx.client().get("/nodes", &[]).await?;
        let down = nodes.iter().filter(|node| node.status.state == "down");
        let down: BTreeMap<&String, &str> = down.map(|node| (&node.id, node.description.hostname.as_str())).collect();
        let hosts: Option<BTreeSet<&str>> = tasks.iter().map(|task| down.get(&task.node_id).copied()).collect();
        if let Some(hosts) = hosts {
            ctx.warn(&format!(
                "Note: tasks of stack {stack} may still be running on nodes that are down, and stop when those nodes \
                 return: {}",
                Vec::from_iter(hosts).join(", ")
            ));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

// === impl Removal ===

impl Removal<'_> {
    /// Returns the volumes whose deletion the user must confirm.
    pub fn volume_names(&self) -> Vec<&str> {
        let of_copy = self.copy.iter().flat_map(|copy| &copy.volumes).map(|volume| volume.name.as_str());
        self.volumes.names.iter().map(String::as_str).chain(of_copy).collect()
    }

    /// Returns the volumes that still have the stack's label. Call this once the tasks have stopped, because they can
    /// create volumes until then. Unless `is_forced`, a volume that the user has not confirmed gets a `keep_reason`.
    pub async fn unrecorded_volumes(
        &self,
        ctx: &dyn Context,
        is_forced: bool,
    ) -> Result<Vec<StackVolume>, ClientError> {
        let Some(mut kept) = self.volumes.kept.clone() else { return Ok(Vec::new()) };
        let mut found = unrecorded::search(ctx, self.stack, &mut kept).await?;
        for volume in found.iter_mut().filter(|volume| volume.keep_reason.is_empty()) {
            if !is_forced && !self.volumes.names.contains(&volume.name) {
                volume.keep_reason = "it appeared after the confirmation; to delete it, repeat the command".to_owned();
            }
        }
        Ok(found)
    }
}
