//! Finds the volumes that `stack rm --volumes` deletes.
//!
//! A name proves nothing: `a_b_data` can belong to stack `a` or to stack `a_b`, or be external. A volume belongs to the
//! stack if a mount of one of its services gives the volume the stack's label. If no mount names the volume, because
//! the name is a template or the service was removed, the volume must have that label on its node. So must every
//! volume that the swarm has no record of.

use super::unrecorded::{self, Kept};
use crate::context::Context;
use crate::error::CommandError;
use crate::project::{Definitions, Project};
use docker_api::client::{ClientError, escape};
use docker_api::{AccessGrant, Mount, Service, StackVolume, SwarmVolume};
use std::collections::{BTreeMap, BTreeSet};

/// The service that a record lists for a volume that was restored before any service used it.
const RESTORED_WITHOUT_SERVICE: &str = "swarmlite-restore";

/// The volumes of a stack that a command may delete.
#[derive(Debug)]
pub enum Scope {
    /// All that the stack has created, as for `stack rm --volumes`.
    Stack,
    /// Those that `docker compose down -v` would delete. It knows no volume for a relative mount.
    Compose {
        /// The content of the project's files, if the command has any.
        defined: Option<Definitions>,
        /// The volumes that the files declare as external.
        external: Vec<String>,
    },
}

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

/// Returns the volumes in `scope` that only the stack uses and that it created. Reports why its other volumes are kept.
pub(super) async fn find(ctx: &dyn Context, stack: &str, scope: &Scope) -> Result<StackVolumes, CommandError> {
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
    for volume in related {
        let (name, mounts) = (&volume.name, mounts_of(volume));
        let user = others.iter().find(|service| volume_mounts(service).any(|mount| mount.source == *name));
        let outsider =
            user.map(|service| service.spec.name.as_str()).or_else(|| writers(volume).find(|w| !is_own_service(w)));
        let relative =
            mounts.iter().find_map(|mount| mount.volume_options.as_ref()?.labels.get(labels::RELATIVE_MOUNT));
        if let Some(reason) = scope.keep_reason(name, Some(volume), relative) {
            keep(name, &reason);
        } else if let Some(outsider) = outsider {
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
                Ok(labels) if has_label(&labels, stack) => {
                    match scope.keep_reason(name, Some(volume), labels.get(labels::RELATIVE_MOUNT)) {
                        Some(reason) => keep(name, &reason),
                        None => found.recorded.push(volume.clone()),
                    }
                }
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
    for StackVolume { name, keep_reason, .. } in &labeled {
        let own = (!keep_reason.is_empty()).then(|| keep_reason.clone());
        scope.keep_reason(name, None, None).or(own).inspect(|reason| keep(name, reason));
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

impl Scope {
    /// Returns the scope of `down -v`. Outside a project, no file narrows it.
    pub fn of_project(project: &Project, stack: &str) -> Result<Scope, CommandError> {
        Ok(match project.find_name(None)? {
            Some(_) => Scope::Compose {
                defined: Some(project.definitions(stack)?),
                external: project.external_volumes(stack)?,
            },
            None => Scope::Compose { defined: None, external: Vec::new() },
        })
    }

    /// Returns why the volume stays. It may have a record, and stand for a `relative` path.
    fn keep_reason(&self, name: &str, record: Option<&SwarmVolume>, relative: Option<&String>) -> Option<String> {
        let Scope::Compose { defined, external } = self else { return None };
        let is_defined = |defined: &Definitions| {
            let is_used = || record.into_iter().flat_map(writers).any(|service| defined.services.contains(service));
            // The name of a volume for each replica is a template.
            let is_it = |declared: &String| match declared.split_once("{{").zip(declared.rsplit_once("}}")) {
                Some(((start, _), (_, end))) => name.starts_with(start) && name.ends_with(end) && is_used(),
                None => declared == name,
            };
            match record.and_then(|record| record.anonymous.as_ref()) {
                Some(mount) => defined.services.contains(&mount.service),
                None => defined.volumes.iter().any(is_it),
            }
        };
        let advice = format!("to delete it anyway, run `swarmlite volume rm {name}`");
        if external.iter().any(|own| own == name) {
            Some("it is external".to_owned())
        } else if let Some(path) = relative {
            Some(format!("it has the data of `{path}`, which Compose would keep; {advice}"))
        } else {
            defined
                .as_ref()
                .filter(|defined| !is_defined(defined))
                .map(|_| format!("the Compose files do not define it; {advice}"))
        }
    }
}
