//! The dry run of a restore: the backups that it would use, the data that it would replace, and the services that it
//! would stop.

use super::node_queries::{self, hostname};
use super::plan::{MEASURE_TIMEOUT, find_on_target, start_obstacles, stopped_services};
use crate::Api;
use control::backup_settings::credentials;
use diagnostics::protection::stale_copies::newer_than_backup;
use docker_api::{DryRunReport, Failure};
use engine::staging::{inodes_needed, space_needed};
use features::volume_operations::{backup_name, choose_backups, foreign};
use futures::future;
use model::{BackupInfo, CopyOrigin, NodeId, VolumeName, VolumeOperation, VolumeUsage};
use std::collections::BTreeMap;
use store::Snapshot;

/// Returns the report for a restore that a user requested. Fails if a volume has no suitable backup.
pub(crate) async fn report(api: &Api, state: &Snapshot, operation: &VolumeOperation) -> Result<DryRunReport, Failure> {
    let target = operation.target.as_ref().ok_or_else(|| Failure::new(500, "the restore has no target node"))?;
    let (names, to) = (Vec::from_iter(operation.volumes.keys().cloned()), hostname(state, target));
    let (existing, backups, on_target, obstacles) = future::join4(
        find_on_target(api, state, operation, target),
        choose(api, state, operation),
        node_queries::inspect(api, state, target, names.clone(), true, MEASURE_TIMEOUT),
        start_obstacles(api, state, operation, target),
    )
    .await;
    let backups = backups?;

    let refusal = existing.and_then(|found| foreign::check_target(state, operation, &found).err());
    let mut objects = Vec::new();
    for (name, backup) in &backups {
        let remains = |node: &NodeId, renamed: &str| match state
            .volume(name)
            .and_then(|volume| volume.copy_on(node))
            .map(|copy| &copy.origin)
        {
            Some(CopyOrigin::Directory(path)) => format!("which stays in {path}"),
            Some(CopyOrigin::Volume) => format!("which stays there as an original{renamed}"),
            Some(CopyOrigin::Swarm) | None => format!("which stays there as a stale copy{renamed}"),
        };
        objects.push(format!("volume {name}: restore {} on node {to}", describe(operation, name, backup)));
        if let Some(source) = operation.source.as_ref().filter(|source| *source != target) {
            let from = hostname(state, source);
            objects.push(format!("volume {name}: replace the data on node {from}, {}", remains(source, "")));
        }
        let is_recorded = state.volume(name).is_some_and(|volume| volume.copies.iter().any(|c| c.node == *target));
        if refusal.is_none() && (is_recorded || on_target.as_ref().is_ok_and(|(found, _)| found.contains_key(name))) {
            objects.push(format!(
                "volume {name}: replace the data on node {to}, {}",
                remains(target, " under another name")
            ));
        }
    }
    let stopped = stopped_services(state, &names, [operation.source.as_ref().unwrap_or(target), target]);
    objects.extend(stopped.iter().map(|name| format!("service {name}: stop after the download, and start again")));

    let mut warnings = control::anonymous_volumes::operation_warnings(state, operation);
    warnings.extend(backups.iter().filter_map(|(name, backup)| newer_than_backup(state, operation, name, backup.time)));
    let mut causes = Vec::from_iter(refusal.map(|reason| format!("The restore would fail: {reason}.")));
    match obstacles {
        Ok(found) => causes.extend(found.iter().map(|obstacle| format!("Node {to} cannot run {obstacle}."))),
        Err(reason) => warnings.push(format!("It is unknown whether the tasks can start on node {to}: {reason}.")),
    }
    let bytes = backups.values().filter_map(|backup| backup.bytes).fold(0, u64::saturating_add);
    let files = backups.values().map(|backup| backup.files).fold(0, u64::saturating_add);
    let needed = space_needed(VolumeUsage { bytes, files, ..VolumeUsage::default() }.disk_bytes());
    match on_target {
        Ok((_, free)) if needed > free.bytes || free.inodes.is_some_and(|inodes| inodes_needed(files) > inodes) => {
            causes.push(format!("Node {to} has too little disk space: free some space, or choose another node."));
        }
        Ok(_) => {}
        Err(reason) => warnings.push(format!("The free space on node {to} is unknown: {reason}.")),
    }
    let ends = if causes.is_empty() { "settled" } else { "the restore would fail" }.into();
    warnings.extend(causes);
    Ok(DryRunReport { changes: true, objects, ends, warnings, ..Default::default() })
}

/// Asks the target for the backups, and chooses among them as the restore would.
async fn choose(
    api: &Api,
    state: &Snapshot,
    operation: &VolumeOperation,
) -> Result<BTreeMap<VolumeName, BackupInfo>, Failure> {
    let repository = credentials(state).map_err(Failure::bad_request)?.repository;
    let stored = || operation.volumes.keys().filter_map(|name| Some((name, backup_name(operation, name)?)));
    let points = super::stack_backup::points(
        api,
        state,
        operation.target.as_ref(),
        stored().map(|(_, stored)| stored.clone()).collect(),
    )
    .await?;
    let listed =
        stored().map(|(name, stored)| (name.clone(), model::BackupPoint::backups_in(&points, stored))).collect();
    choose_backups(state, operation, &repository.location, listed, api.now()).map_err(|e| Failure::new(404, e.message))
}

/// Describes the backup that `volume` gets.
fn describe(operation: &VolumeOperation, volume: &VolumeName, backup: &BackupInfo) -> String {
    let id = backup.id.get(..12).unwrap_or(&backup.id);
    let stored = backup_name(operation, volume).unwrap_or(volume);
    let time = backup.time.to_utc_text();
    let size = backup.bytes.map_or("size unknown".to_owned(), text::size::unsigned);
    format!("backup {id} of volume {stored} ({time}, {size})")
}
