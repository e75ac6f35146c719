//! Starts the restore of a whole stack: on its own, as an undo, or as a rollback with data.

use super::node_queries::hostname;
use super::operations::{failure, new_id, optional_node, optional_time};
use super::stack_backup::{self, points};
use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::change::stop::services_of;
use convert::validate::Author;
use docker_api::{Failure, StackChanges, StackRestoreRequest};
use features::backup_scope::data_mounts;
use features::volume_operations::Batch;
use features::volume_operations::stack_backup::running_version;
use features::volume_operations::stack_restore::{
    Backups, StackRestore, backups_of_version, choose_point, is_lost, restorable_names, undo_target,
};
use model::{BackupPoint, Timestamp, VolumeOperation};
use std::collections::BTreeSet;
use store::{Snapshot, Transaction};

/// `POST /swarmlite/stacks/{id}/restore`
pub(crate) async fn restore(api: &Api, mut request: Request, stack: &str) -> Result<Reply, Failure> {
    let sent: StackRestoreRequest = request.json().await?;
    let (_, state) = api.read_for_write().await?;
    let (mut names, node) = (restorable_names(&state, stack).map_err(failure)?, optional_node(&state, &sent.node)?);
    let (mut shown, mut backups) = (docker_api::StackRestore::default(), None);
    if sent.is_undo {
        let none = || Failure::new(409, format_args!("stack {stack} has no recent restore to undo"));
        let (time, version) = undo_target(&state, stack).ok_or_else(none)?;
        (shown.time, shown.version) = (convert::time(time), version);
        if version.is_some() && sent.is_dry_run {
            return Ok(json(&shown));
        }
    } else {
        names.retain(|name| !sent.is_lost_only || is_lost(&state, name));
        if names.is_empty() && sent.is_lost_only {
            return Ok(json(&shown));
        }
        let points = points(api, &state, None, names.clone()).await?;
        let (point, chosen) =
            choose_point(&state, stack, &names, &points, optional_time(sent.at)?, api.now()).map_err(failure)?;
        (shown.time, shown.warnings) =
            (convert::time(point.info.time), warnings(&state, stack, point, &chosen, &points));
        backups = Some(chosen);
    }
    let build = |snapshot: &Snapshot, now: Timestamp| {
        let restore =
            StackRestore { snapshot, stack, node: node.clone(), rollback: None, new_id: &|| new_id(api), now };
        match &backups {
            Some(backups) => restore.start(backups).map_err(failure),
            None => restore.undo().map_err(failure),
        }
    };
    let planned = build(&state, api.now())?.operations;
    shown.changes = changes(&state, stack, &planned);
    if sent.is_dry_run {
        shown
            .warnings
            .extend(stack_backup::describe(&state, planned, api.now()).into_iter().flat_map(|own| own.warnings));
    } else {
        shown.operations = stack_backup::start(api, build).await?;
    }
    Ok(json(&shown))
}

fn warnings(
    state: &Snapshot,
    stack: &str,
    point: &BackupPoint,
    backups: &Backups,
    points: &[BackupPoint],
) -> Vec<String> {
    let mut all = Vec::new();
    if state.cluster().is_some_and(|cluster| !cluster.has_in_history(&point.info)) {
        all.push(format!("another swarm ({:.12}) took these backups", point.info.swarm));
    } else if ![0, running_version(state, stack)].contains(&point.label.version) {
        all.push(format!(
            "version {} wrote this data, and the stack keeps its present code; a job that its services wait for runs again \
             if it has run since then",
            point.label.version
        ));
    }
    all.extend(point.label.missing.iter().map(|data| format!("the backup is incomplete: it lacks {data}")));
    if backups.values().map(|backup| backup.time).collect::<BTreeSet<_>>().len() > 1 {
        let has_all = |other: &&BackupPoint| {
            other.info.time < point.info.time && backups.keys().all(|name| other.volumes.contains_key(name))
        };
        all.push(match points.iter().rfind(has_all).filter(|other| other.info.swarm == point.info.swarm) {
            Some(whole) => format!(
                "the data is not from one moment; `--at {}` selects the last backup that has all of it",
                whole.info.time.to_utc_text()
            ),
            None => "the data is not from one moment, because no single backup has all of it".to_owned(),
        });
    }
    all
}

/// Describes what the operations do with each piece of the stack's data.
fn changes(state: &Snapshot, stack: &str, operations: &[VolumeOperation]) -> Vec<String> {
    let mut lines = Vec::new();
    for operation in operations {
        let node = operation.target.as_ref().map(|node| hostname(state, node)).unwrap_or_default();
        for (name, volume) in &operation.volumes {
            let change = match (&volume.backup, &operation.details.restore_from) {
                (Some(backup), _) => {
                    let size = backup.bytes.map_or("size unknown".to_owned(), text::size::unsigned);
                    format!("restore backup {:.12} ({}, {size})", backup.id, backup.time.to_utc_text())
                }
                (None, model::RestoreFrom::Backup) => "start empty, because it has no backup,".to_owned(),
                (None, _) => "return to the data from before the restore".to_owned(),
            };
            lines.push(format!("{}: {change} on node {node}", name.described()));
        }
    }
    let is_replaced =
        |name: &model::VolumeName| operations.iter().any(|operation| operation.volumes.contains_key(name));
    let others = data_mounts(state, services_of(state, stack))
        .into_iter()
        .filter(|own| !own.backup_names().iter().any(is_replaced));
    lines.extend(others.map(|mount| format!("{}: stays as it is", mount.source)));
    let downloads = operations.iter().any(|operation| operation.details.restore_from == model::RestoreFrom::Backup);
    lines.push(format!("stack {stack}: stop{}, and start again", if downloads { " after the download" } else { "" }));
    lines
}

/// Returns the restore that makes valid `changes` together with the data of their version. `after` has that version.
pub(crate) async fn with_rollback(
    api: &Api,
    state: &Snapshot,
    after: &Snapshot,
    changes: &StackChanges,
) -> Result<Batch, Failure> {
    let request = changes.deployment.as_ref().filter(|_| api.is_admin());
    let request = request
        .ok_or_else(|| Failure::new(403, "a rollback with data replaces volumes, which needs an administrator"))?;
    let (stack, version) = (request.stack.as_str(), request.restores.unwrap_or_default());
    let rollback = Some(serde_json::to_string(changes).map_err(Failure::bad_request)?);
    let restore =
        StackRestore { snapshot: state, stack, node: None, rollback, new_id: &|| new_id(api), now: api.now() };
    if request.undoes_restore {
        return restore.undo().map_err(failure);
    }
    let mut backups = backups_of_version(state, after, stack, version).map_err(failure)?;
    let points = points(api, state, None, backups.keys().cloned().collect::<BTreeSet<_>>()).await?;
    for (name, backup) in &mut backups {
        // The ID changes if the cleanup has to complete the point.
        let mut listed = BackupPoint::backups_in(&points, name).into_iter();
        *backup = listed.rfind(|own| (own.time, &own.swarm) == (backup.time, &backup.swarm)).ok_or_else(|| {
            let (id, data) = (&backup.id, name.described());
            Failure::new(409, format_args!(
                "cannot roll back stack {stack} with its data: the repository no longer has backup {id:.12} of {data}; see \
                 `swarmlite backup ls`"
            ))
        })?;
    }
    restore.start(&backups).map_err(failure)
}

/// Returns the transaction for the request that [`with_rollback`] has stored.
///
/// # Errors
/// Fails with the reason if the request is no longer valid.
pub fn pending_rollback(
    state: &Snapshot,
    request: &str,
    rand: &dyn seams::Rand,
    now: Timestamp,
) -> Result<Transaction, String> {
    let changes: StackChanges =
        serde_json::from_str(request).map_err(|error| format!("cannot read the rollback: {error}"))?;
    let ids = crate::extensions::change_set::new_ids(rand, &changes);
    let author = Author { authorize: &|_, _| Ok(()), is_limited: false, ids: &ids, answers: None };
    let applied = convert::validate::apply(state.clone(), changes, now, author).map_err(|errors| {
        Vec::from_iter(errors.iter().map(|error| format!("{} {}: {}", error.kind, error.name, error.message)))
            .join("; ")
    })?;
    Ok(applied.draft.merged(now))
}
