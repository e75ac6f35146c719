//! Finds the volumes that `stack rm --volumes` deletes.
//!
//! A name proves nothing: `a_b_data` can belong to stack `a` or to stack `a_b`, or be external. A volume belongs to the
//! stack if a mount of one of its services gives the volume the stack's label. If no mount names the volume, because
//! the name is a template or the service was removed, the volume must have that label on its node. So must every
//! volume that the swarm has no record of.

use super::unrecorded::{self, Kept};
use crate::context::Context;
use crate::error::CommandError;
use crate::project::Definitions;
use docker_api::client::{ClientError, escape};
use docker_api::{AccessGrant, Mount, Service, SwarmVolume};
use std::collections::{BTreeMap, BTreeSet};

/// The service that a record lists for a volume that was restored before any service used it.
const RESTORED_WITHOUT_SERVICE: &str = "swarmlite-restore";

/// The volumes of a stack.
#[derive(Default)]
pub struct StackVolumes {
    /// The records of the volumes to delete.
    pub recorded: Vec<SwarmVolume>,
    /// The names of all volumes to delete, with or without a record.
    pub names: BTreeSet<String>,
    /// The volumes and nodes to skip, or `None` if the nodes cannot be searched.
    pub(super) kept: Option<Kept>,
    /// True if a volume is kept because its owner could not be determined.
    pub has_unknown_owner: bool,
}

/// Returns the volumes that only the stack uses and that it created, unless they are now `external`. Reports why its
/// other volumes are kept.
pub(super) async fn find(ctx: &dyn Context, stack: &str, external: &[String]) -> Result<StackVolumes, CommandError> {
    let services: Vec<Service> = ctx.client().get("/services", &[]).await?;
    let records: Vec<SwarmVolume> = ctx.client().get("/swarmlite/volumes", &[]).await?;
    let (own, others): (Vec<&Service>, Vec<&Service>) = services.iter().partition(|s| has_label(&s.spec.labels, stack));
    let prefix = format!("{stack}_");
    let is_own_service = |name: &str| match services.iter().find(|service| service.spec.name == name) {
        Some(service) => has_label(&service.spec.labels, stack),
        None => name.starts_with(&prefix),
    };
    let mounts_of = |volume: &SwarmVolume| -> Vec<&Mount> {
        own.iter().copied().flat_map(volume_mounts).filter(|mount| mount.source == volume.name).collect()
    };
    let is_related = |volume: &&SwarmVolume| match &volume.anonymous {
        Some(mount) => mount.stack == stack,
        None => {
            volume.name.starts_with(&prefix) || !mounts_of(volume).is_empty() || writers(volume).any(is_own_service)
        }
    };
    let related: Vec<&SwarmVolume> = records.iter().filter(is_related).collect();
    if !is_administrator(ctx).await? {
        // Such a user could remove the services, but not the volumes.
        if !own.is_empty() || !related.is_empty() {
            return Err(CommandError::text(format!(
                "cannot delete the volumes of stack {stack}: only an administrator can do that, unless the stack is a \
                 copy; omit --volumes, or ask an administrator. Nothing was removed"
            )));
        }
        unrecorded::note_unsearched(ctx, stack, "the nodes", "only an administrator can delete them");
        return Ok(StackVolumes::default());
    }

    let (mut found, mut kept) = (StackVolumes::default(), Kept::default());
    let mut labeled = unrecorded::search(ctx, stack, &mut kept).await?;
    let mut keep = |name: &str, reason: &str| {
        if kept.volumes.insert(name.to_owned()) {
            ctx.warn(&format!("Keeping volume {name}: {reason}"));
        }
    };
    external.iter().for_each(|name| keep(name, "it is external"));
    for volume in related.into_iter().filter(|volume| !external.contains(&volume.name)) {
        let (name, mounts) = (&volume.name, mounts_of(volume));
        let user = others.iter().find(|service| volume_mounts(service).any(|mount| mount.source == *name));
        let outsider =
            user.map(|service| service.spec.name.as_str()).or_else(|| writers(volume).find(|w| !is_own_service(w)));
        if let Some(outsider) = outsider {
            if !mounts.is_empty() || writers(volume).any(is_own_service) {
                keep(name, &format!("service {outsider} has also used it, and is not in the stack"));
            }
        } else if volume.copies.iter().any(|copy| copy.foreign) {
            let directory = volume.copies.iter().map(|copy| &copy.directory).find(|path| !path.is_empty());
            let remedy = match directory {
                Some(path) => format!("its data is in the directory {path}"),
                None => "to delete it anyway, use `swarmlite volume rm`".to_owned(),
            };
            keep(name, &format!("the swarm did not create it; {remedy}"));
        } else if volume.anonymous.is_some() || mounts.iter().any(|mount| is_defined_by(mount, stack)) {
            found.recorded.push(volume.clone());
        } else if !mounts.is_empty() {
            keep(name, "it is external");
        } else {
            let advice = "to delete it anyway, use `swarmlite volume rm`";
            match labels_on_node(ctx, name).await {
                Ok(labels) if has_label(&labels, stack) => found.recorded.push(volume.clone()),
                Ok(labels) if labels.contains_key(stack::STACK_LABEL) => {}
                Ok(_) => keep(name, &format!("it lacks the stack's label, so it may be external; {advice}")),
                Err(error) => {
                    found.has_unknown_owner = true;
                    keep(name, &format!("it is unknown whether the stack created it ({error}); {advice}"));
                }
            }
        }
    }
    found.recorded.iter().try_for_each(check_removable)?;
    found.names.extend(found.recorded.iter().map(|volume| volume.name.clone()));

    labeled.retain(|volume| !found.names.contains(&volume.name));
    for volume in labeled.iter().filter(|volume| !volume.keep_reason.is_empty()) {
        keep(&volume.name, &volume.keep_reason);
    }
    found.names.extend(labeled.into_iter().map(|volume| volume.name).filter(|name| !kept.volumes.contains(name)));
    // An original has no record after the removal, and may have the stack's label from another swarm.
    kept.volumes.extend(found.recorded.iter().filter(|v| !v.originals.is_empty()).map(|v| v.name.clone()));
    found.kept = Some(kept);
    Ok(found)
}

/// Fails if the volume could not be deleted even after its services are gone.
fn check_removable(volume: &SwarmVolume) -> Result<(), CommandError> {
    let bound = volume.originals.iter().filter(|copy| !copy.directory.is_empty());
    let mut nodes = volume.copies.iter().chain(&volume.stale_copies).chain(bound).map(|copy| &copy.node);
    let unreachable = nodes.find(|node| matches!(node.state.as_str(), "down" | "disconnected" | "unknown"));
    let reason = match (unreachable, &volume.operation) {
        (Some(node), _) => format!("node {} is {}; bring the node back", node.hostname, node.state),
        (None, Some(operation)) if operation.outcome.is_empty() => {
            format!("a {} is in progress; wait until it has ended", operation.kind)
        }
        (None, _) => return Ok(()),
    };
    Err(CommandError::text(format!(
        "cannot delete volume {}: {reason}, or omit --volumes. Nothing was removed",
        volume.name
    )))
}

async fn is_administrator(ctx: &dyn Context) -> Result<bool, ClientError> {
    Ok(ctx.client().get::<AccessGrant>("/swarmlite/whoami", &[]).await?.role == "admin")
}

async fn labels_on_node(ctx: &dyn Context, volume: &str) -> Result<BTreeMap<String, String>, String> {
    match ctx.client().get(&format!("/swarmlite/volumes/{}/labels", escape(volume)), &[]).await {
        Ok(labels) => Ok(labels),
        Err(ClientError::Daemon { message, .. }) => Err(message),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the service's mounts of named volumes.
fn volume_mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    let mounts = service.spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
    mounts.filter(|mount| mount.kind == "volume" && !mount.source.is_empty())
}

/// Returns the services whose data is in the volume, including those that were removed.
fn writers(volume: &SwarmVolume) -> impl Iterator<Item = &str> {
    let names = volume.copies.iter().flat_map(|copy| &copy.services).map(String::as_str);
    names.filter(|name| *name != RESTORED_WITHOUT_SERVICE)
}

/// Returns true if the mount would create its volume for the stack. The mount of an external volume has no such label.
fn is_defined_by(mount: &Mount, stack: &str) -> bool {
    mount.volume_options.as_ref().is_some_and(|options| has_label(&options.labels, stack))
}

fn has_label(labels: &BTreeMap<String, String>, stack: &str) -> bool {
    labels.get(stack::STACK_LABEL).is_some_and(|name| name == stack)
}

// === impl StackVolumes ===

impl StackVolumes {
    /// Returns the volumes that the files do not define, and that none of the files' services has used.
    pub fn orphans(&self, defined: &Definitions) -> Vec<&str> {
        let is_used = |volume: &&SwarmVolume| writers(volume).any(|service| defined.services.contains_key(service));
        let used = BTreeSet::from_iter(self.recorded.iter().filter(is_used).map(|volume| &volume.name));
        let is_orphan = |name: &&String| !defined.volumes.contains(*name) && !used.contains(name);
        self.names.iter().filter(is_orphan).map(String::as_str).collect()
    }
}
