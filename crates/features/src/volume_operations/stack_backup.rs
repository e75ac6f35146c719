//! Plans the backup of a stack: one operation for each node, which saves all the stack's data there as one point.

use super::start::{create, is_excluded, new_operation, plan_backup, plan_state_backup, require_idle};
use super::{Batch, settings};
use crate::backup_scope::{Omission, data_mounts, included_paths};
use control::backup_settings::credentials;
use control::change::stop::services_of;
use control::volume_location::{node_name, path_writers};
use control::volume_moves::OperationError::{self, Conflict, Invalid};
use control::volume_moves::group::{Group, locate, used_copies};
use control::volume_moves::require_reachable;
use model::{
    BackupMethod, DataSource, NodeId, OperationKind, PointLabel, RolloutState, STACK_LABEL, Service, Timestamp,
    VolumeName, VolumeOperation, VolumeOperationId,
};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The maximum number of volumes and host paths in one point.
const VOLUMES_MAX: usize = 500;

/// The data of some services, as backups see it.
#[derive(Debug, Default)]
pub struct StackData {
    /// For each node, the volumes and host paths to save, each with its method.
    pub nodes: BTreeMap<NodeId, BTreeMap<VolumeName, BackupMethod>>,
    /// The data that no backup includes although the user has not chosen that, each with the reason and the remedy.
    pub left_out: BTreeMap<String, String>,
}

/// The operations for a user's request to back up a stack, or all services.
#[derive(Debug, Default)]
pub struct BackupPlan {
    /// The backups.
    pub operations: Vec<VolumeOperation>,
    /// Describes the data for which no operation can start.
    pub gaps: Vec<String>,
}

impl StackData {
    /// Returns the data of the services. Data without a schedule is included only on a user's request.
    ///
    /// # Errors
    /// Fails if too many volumes are linked, or if the backup labels are invalid.
    pub fn of(snapshot: &Snapshot, services: &[&Service], is_requested: bool) -> Result<StackData, OperationError> {
        let mut data = StackData::default();
        let mounts = data_mounts(snapshot, services.iter().copied());
        let is_included = |omission| matches!((omission, is_requested), (None, _) | (Some(Omission::NoSchedule), true));
        for mount in &mounts {
            match &mount.source {
                DataSource::Volume(name) if is_included(mount.omission) => data.add_volume(snapshot, name)?,
                _ if is_included(mount.omission) => {}
                source => data.left_out.extend(mount.gap().map(|gap| (source.to_string(), gap))),
            }
        }
        let wanted = mounts.iter().filter(|mount| is_included(mount.omission));
        let wanted = wanted.flat_map(|mount| mount.backup_names().into_iter().take(1)).collect::<BTreeSet<_>>();
        for (name, node) in included_paths(snapshot, services.iter().copied()) {
            if wanted.contains(&name) {
                let writers = Vec::from_iter(path_writers(snapshot, &name).into_iter().map(|(service, _)| service));
                let method = settings::method(snapshot, &writers).map_err(Invalid)?;
                data.nodes.entry(node).or_default().insert(name, method);
            }
        }
        Ok(data)
    }

    /// Adds a volume with those that are linked to it. A volume that no task has used yet has no data.
    fn add_volume(&mut self, snapshot: &Snapshot, name: &VolumeName) -> Result<(), OperationError> {
        if self.nodes.values().any(|volumes| volumes.contains_key(name)) {
            return Ok(());
        }
        match used_copies(snapshot, &locate(snapshot, name))[..] {
            [] => {}
            [copy] => {
                let group = Group::of(snapshot, name, Some(&copy.node))?;
                let method = settings::method(snapshot, &group.services).map_err(Invalid)?;
                let included = group.volumes.iter().filter(|linked| *linked == name || !is_excluded(&group, linked));
                let volumes = self.nodes.entry(copy.node.clone()).or_default();
                volumes.extend(included.map(|linked| (linked.clone(), method.clone())));
            }
            _ => {
                let reason = "several nodes have current copies; give each service's volume its own name";
                self.left_out.insert(name.described(), reason.to_owned());
            }
        }
        Ok(())
    }

    /// Returns the operation that saves the data on one node.
    pub(super) fn backup(
        &self,
        snapshot: &Snapshot,
        stack: &str,
        node: &NodeId,
        id: VolumeOperationId,
        now: Timestamp,
    ) -> Result<VolumeOperation, OperationError> {
        let methods = self.nodes.get(node).cloned().unwrap_or_default();
        let volumes = methods.keys().cloned().collect::<BTreeSet<_>>();
        if volumes.len() > VOLUMES_MAX {
            return Err(Invalid(format!(
                "stack {stack} exceeds the limit of {VOLUMES_MAX} volumes and host paths on one node; split the stack"
            )));
        }
        require_idle(snapshot, &volumes)?;
        credentials(snapshot).map_err(Invalid)?;
        require_reachable(snapshot, node, node_name(snapshot, node)).map_err(|reason| {
            let data = Vec::from_iter(volumes.iter().map(VolumeName::described)).join(", ");
            Conflict(format!("cannot back up {data:.500} of stack {stack}: {reason}"))
        })?;
        // The kind determines the phases, and only the method `stop` needs others.
        let main =
            [BackupMethod::Stop, BackupMethod::Freeze].into_iter().find(|main| methods.values().any(|own| own == main));
        let kind = OperationKind::Backup(main.or_else(|| methods.values().next().cloned()).unwrap_or_default());
        let mut operation = VolumeOperation { source: Some(node.clone()), ..new_operation(id, kind, &volumes, now) };
        for (volume, method) in operation.volumes.values_mut().zip(methods.into_values()) {
            volume.method = Some(method);
        }
        (operation.details.stack, operation.details.left_out) = (Some(stack.to_owned()), self.left_out.clone());
        Ok(operation)
    }
}

/// Returns the services of a stack that backups concern.
///
/// # Errors
/// Fails if the stack is not deployed, or is a copy.
pub fn backed_up_services<'a>(snapshot: &'a Snapshot, stack: &'a str) -> Result<Vec<&'a Service>, OperationError> {
    let services = Vec::from_iter(services_of(snapshot, stack));
    match services.first() {
        None => Err(Conflict(format!(
            "stack {stack:.128} is not deployed: see `swarmlite stack ls`; to list or restore the backups of a \
             removed stack, deploy it first"
        ))),
        Some(service) if snapshot.is_of_stack_copy(service) => {
            Err(Conflict(format!("stack {stack} is a copy, which has no backups: name the original")))
        }
        Some(_) => Ok(services),
    }
}

/// Returns the label of the point that a backup saves now.
pub fn point_label(snapshot: &Snapshot, operation: &VolumeOperation) -> PointLabel {
    let flawed = operation.volumes.iter().filter(|(_, volume)| volume.problem.is_some());
    let missing = flawed.map(|(name, _)| name.described()).chain(operation.details.left_out.keys().cloned());
    let stack = operation.details.stack.clone();
    let version = stack.as_ref().map_or(0, |stack| running_version(snapshot, stack));
    PointLabel { stack, version, missing: missing.collect() }
}

/// Returns the version that the stack runs, or 0 if none is recorded.
pub fn running_version(snapshot: &Snapshot, stack: &str) -> u64 {
    let Some(all) = control::stack_record(snapshot, stack).and_then(|record| record.rollouts.clone()) else { return 0 };
    let undone = all.versions.get(&all.latest.version).filter(|own| own.state == Some(RolloutState::RolledBack));
    undone.and_then(|outcome| outcome.restored).unwrap_or(all.latest.version)
}

impl BackupPlan {
    /// Plans the backups of a stack, or of all services. Data that cannot be saved does not prevent the rest.
    ///
    /// # Errors
    /// Fails if the swarm has no repository, or if the stack is not deployed.
    pub fn new(
        snapshot: &Snapshot,
        stack: Option<&str>,
        new_id: &dyn Fn() -> VolumeOperationId,
        now: Timestamp,
    ) -> Result<BackupPlan, OperationError> {
        credentials(snapshot).map_err(Invalid)?;
        snapshot.require_upgrade("backups of whole stacks").map_err(|error| Conflict(error.to_string()))?;
        let mut plan = BackupPlan::default();
        for (stack, services) in by_stack(snapshot, stack)? {
            if let Err(error) = plan.add(snapshot, stack, &services, new_id, now) {
                plan.gaps.push(error.to_string());
            }
        }
        Ok(plan)
    }

    /// Returns an unfinished operation on the data that [`BackupPlan::new`] would save.
    pub fn obstacle<'a>(snapshot: &'a Snapshot, stack: Option<&str>) -> Option<&'a VolumeOperation> {
        let all = by_stack(snapshot, stack).unwrap_or_default().into_values();
        let data = all.filter_map(|services| StackData::of(snapshot, &services, true).ok());
        let mut names = data.flat_map(|data| data.nodes.into_values()).flat_map(BTreeMap::into_keys);
        let id =
            names.find_map(|name| snapshot.operations_of(&name).find(|o| !o.has_result()).map(|o| o.id.clone()))?;
        snapshot.volume_operation(&id).map(AsRef::as_ref)
    }

    fn add(
        &mut self,
        snapshot: &Snapshot,
        stack: Option<&str>,
        services: &[&Service],
        new_id: &dyn Fn() -> VolumeOperationId,
        now: Timestamp,
    ) -> Result<(), OperationError> {
        let mut data = StackData::of(snapshot, services, true)?;
        // Stacks can share a volume.
        let planned =
            self.operations.iter().flat_map(|operation| operation.volumes.keys().cloned()).collect::<BTreeSet<_>>();
        for volumes in data.nodes.values_mut() {
            volumes.retain(|name, _| !planned.contains(name));
        }
        data.nodes.retain(|_, volumes| !volumes.is_empty());
        let count = self.operations.len();
        for (node, volumes) in &data.nodes {
            let mut rest: BTreeSet<VolumeName> = volumes.keys().cloned().collect();
            while let Some(name) = rest.pop_first() {
                let operation = match stack {
                    Some(stack) => {
                        rest.clear();
                        data.backup(snapshot, stack, node, new_id(), now)
                    }
                    None => plan_backup(snapshot, &name, new_id(), now),
                };
                rest.retain(|other| {
                    operation.as_ref().is_err() || operation.iter().all(|o| !o.volumes.contains_key(other))
                });
                match operation {
                    Ok(operation) => self.operations.push(operation),
                    Err(error) => self.gaps.push(error.to_string()),
                }
            }
        }
        // Otherwise, the operations report these.
        if stack.is_none() || self.operations.len() == count {
            self.gaps.extend(data.left_out.iter().map(|(data, reason)| format!("{data}: {reason}")));
        }
        Ok(())
    }

    /// Adds a backup of the swarm's state, unless another operation includes one or the state has no key.
    pub fn include_state(&mut self, snapshot: &Snapshot, id: VolumeOperationId, now: Timestamp) {
        if self.operations.is_empty() {
            self.operations.extend(plan_state_backup(snapshot, id, now).ok());
        }
    }

    /// Creates the operations.
    ///
    /// # Errors
    /// Fails if the swarm may not write to the repository.
    pub fn start(&self, snapshot: &Snapshot, now: Timestamp) -> Result<Batch, OperationError> {
        Batch::of(snapshot, &self.operations, now, create)
    }
}

/// Returns the services of one stack, or all whose data is meant to last. Those without a stack have the key `None`.
fn by_stack<'a>(
    snapshot: &'a Snapshot,
    stack: Option<&'a str>,
) -> Result<BTreeMap<Option<&'a str>, Vec<&'a Service>>, OperationError> {
    let mut all: BTreeMap<Option<&str>, Vec<&Service>> = BTreeMap::new();
    if let Some(stack) = stack {
        all.insert(Some(stack), backed_up_services(snapshot, stack)?);
    }
    for service in snapshot.services().filter(|service| stack.is_none() && !snapshot.is_of_stack_copy(service)) {
        all.entry(service.spec.labels.get(STACK_LABEL).map(String::as_str)).or_default().push(service);
    }
    Ok(all)
}
