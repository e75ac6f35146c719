//! Sends the requests of a volume operation's current phase to the nodes. Every request is safe to repeat.
//!
//! A move or restore first writes the data to a temporary staging volume on the target node. Activating the staging
//! volume puts that data into the real volume. Volumes that the same task mounts are linked: one operation handles them
//! together.

mod backup;
mod checks;
mod directories;
mod foreign_data;
mod local_restore;
mod repository_check;
pub(super) mod round;

use super::executor::VolumeExecutor;
use control::InjectedBugs;
use control::backup_settings::credentials;
use control::volume_location::node_name;
use control::volume_moves::group::{Group, mount_labels};
use features::volume_operations::advance::{self, PhaseResult};
use features::volume_operations::staging::staging_name;
use features::volume_operations::{arriving_tasks, backup_name, choose_backups, hidden_data, undelete};
use futures::future::{Either, select};
use model::{
    BackupMethod, BackupPoint, BackupRepository, ClusterId, CopyPass, DirectoryStep, Download, NodeId, OperationFence,
    OperationKind, OperationPhase, OperationTrigger, RestoreFrom, StagingVolume, Timestamp, VolumeCall, VolumeCopy,
    VolumeFailure, VolumeName, VolumeOperation, VolumeRequest, VolumeResponse, VolumeUsage,
};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use store::Snapshot;
use tokio::time::timeout;

/// The timeout for optional image pulls on the target node. The operation continues if they time out.
const PULL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait for the peer's error after one end of a transfer has lost its connection.
const PEER_ERROR_TIMEOUT: Duration = Duration::from_secs(2);

type Outcome<T = ()> = Result<T, VolumeFailure>;
/// The name of a node, and the error that it returned.
type NodeFailure = (String, VolumeFailure);

/// One attempt at an operation's current phase.
pub(super) struct Attempt<'a> {
    pub(super) executor: &'a dyn VolumeExecutor,
    pub(super) client: &'a dyn store::StoreClient,
    pub(super) snapshot: &'a Snapshot,
    pub(super) operation: &'a VolumeOperation,
    pub(super) now: Timestamp,
    pub(super) bugs: InjectedBugs,
}

impl Attempt<'_> {
    /// Sends the requests, one volume after another.
    pub(super) async fn run(&self) -> Outcome<PhaseResult> {
        use OperationKind::{Backup, Move, Remove, Restore, StateBackup};
        use OperationPhase::{Activating, CleaningUp, Copying, Preparing};
        let mut result = PhaseResult { volumes: self.operation.volumes.clone(), ..PhaseResult::default() };
        if matches!(
            (&self.operation.kind, self.operation.phase),
            (Move | Restore { .. }, Preparing) | (Remove { .. }, _)
        ) {
            result.corrections = self.check_origins().await?;
            if !result.corrections.is_empty() {
                return Ok(result);
            }
        }
        // The attempt that completes a backup must have marked, even if the swarm was upgraded after its start.
        result.has_marked = self.snapshot.is_upgraded()
            && matches!(
                (&self.operation.kind, self.operation.phase),
                (Move, Preparing) | (Backup(_), Copying | OperationPhase::Finalizing)
            );
        if result.has_marked {
            self.mark_source(|_| None, self.operation.meta.created_at).await?;
        }
        let (out, from) = (&mut result, &self.operation.details.restore_from);
        match (&self.operation.kind, self.operation.phase) {
            // A stale copy takes the place of the staging volume, and must survive a failure.
            (_, CleaningUp) if matches!(from, RestoreFrom::StaleCopies(_)) => Ok(()),
            (_, Copying) if *from != RestoreFrom::Backup => self.copy_other_volumes(out).await,
            (Move | Restore { .. }, Activating | CleaningUp) => self.resolve_staging(out).await,
            (Move, Preparing) => self.prepare_move(out).await,
            (Move, Copying) => self.copy(CopyPass::Live, out).await,
            (Move, _) if self.bugs.skip_final_pass.is_on() => Ok(()),
            (Move, _) => self.copy(CopyPass::Final, out).await,
            (Restore { .. }, Preparing) => self.prepare_restore(out).await,
            (Restore { .. }, _) => self.restore(out).await,
            (Backup(_), Preparing) => self.prepare_backup(out).await,
            (Backup(_), CleaningUp) => self.expire(out).await,
            (Backup(BackupMethod::Stop), Copying) => self.upload_in_advance(out).await,
            (Backup(_), _) => self.back_up(out).await,
            (StateBackup, CleaningUp) => self.expire_state(out).await,
            (StateBackup, _) => self.back_up_state(out).await,
            (OperationKind::RepositoryCheck { part, parts }, _) => self.check_repository(*part, *parts, out).await,
            (Remove { copies, .. }, _) => self.remove(copies, out).await,
        }?;
        Ok(result)
    }

    // === Moves and restores ===

    async fn prepare_move(&self, result: &mut PhaseResult) -> Outcome {
        self.require_no_hidden_data().await?;
        let usage = self.movable_usage(false, result).await?;
        self.stage(usage, result).await
    }

    /// Returns the sizes of the source's volumes, and the labels of their new copies. Fails if one cannot move.
    async fn movable_usage(
        &self,
        allow_cached: bool,
        result: &mut PhaseResult,
    ) -> Outcome<BTreeMap<VolumeName, VolumeUsage>> {
        let (source, mut usage) = (self.source()?, self.inspect_source(allow_cached, result).await?);
        for (name, usage) in &mut usage {
            // The new copy is the swarm's own, so it does not get the labels of a foreign one.
            if self.snapshot.volume(name).and_then(|volume| volume.copy_on(source)).is_some_and(VolumeCopy::is_foreign)
            {
                usage.labels = mount_labels(self.snapshot, self.operation, name);
            }
        }
        if let Some(reason) = usage.values().find_map(|usage| usage.unsupported.clone()) {
            return Err(VolumeFailure::permanent(reason));
        }
        Ok(usage)
    }

    async fn prepare_restore(&self, result: &mut PhaseResult) -> Outcome {
        if self.operation.restored_stack().is_some() {
            self.require_no_foreign_writers().await?;
            self.require_no_other_stack(result)?;
        } else {
            self.require_no_hidden_data().await?;
        }
        match &self.operation.details.restore_from {
            RestoreFrom::Backup => {}
            RestoreFrom::StaleCopies(copies) => return self.prepare_stale_copies(copies, result).await,
            RestoreFrom::Empty => return self.prepare_empty_volumes(result).await,
            RestoreFrom::OtherVolumes(copies) => return self.prepare_other_volumes(copies, result).await,
        }
        // The backups of a stack were chosen with its point.
        if self.operation.restored_stack().is_none() {
            let stored =
                || self.operation.volumes.keys().filter_map(|name| Some((name, backup_name(self.operation, name)?)));
            let points = self
                .list_points(self.target()?, stored().map(|(_, stored)| stored.clone()).collect::<BTreeSet<_>>())
                .await?;
            let listed = stored()
                .map(|(name, stored)| (name.clone(), BackupPoint::backups_in(&points, stored)))
                .collect::<BTreeMap<_, _>>();
            let mut chosen =
                choose_backups(self.snapshot, self.operation, &self.repository()?.location, listed, self.now)?;
            result.volumes.iter_mut().for_each(|(name, volume)| volume.backup = chosen.remove(name));
        }
        self.find_directories(result).await?;
        self.require_no_other_stack(result)?;
        let mut usage = BTreeMap::new();
        for (name, volume) in &mut result.volumes {
            volume.bytes = volume.backup.as_ref().map_or(Some(0), |backup| backup.bytes);
            let (bytes, files) = (volume.bytes.unwrap_or(0), volume.backup.as_ref().map_or(0, |backup| backup.files));
            let labels = mount_labels(self.snapshot, self.operation, name);
            usage.insert(name.clone(), VolumeUsage { bytes, files, labels, ..VolumeUsage::default() });
        }
        self.stage(usage, result).await
    }

    /// Checks the tasks, creates the staging volumes and pulls the services' images. Each `Stage` request requires
    /// enough free space for all volumes together, and for the data that other operations have yet to copy to the
    /// target. Checking each volume's size separately would not suffice, because the staging volumes are still empty.
    async fn stage(&self, mut usage: BTreeMap<VolumeName, VolumeUsage>, result: &mut PhaseResult) -> Outcome {
        let target = self.target()?;
        usage.retain(|name, _| !directories::is_covered(&result.volumes, name));
        // The tasks could not start before their host directories have arrived.
        if result.volumes.values().all(|volume| volume.directory.is_none()) {
            self.check_tasks().await?;
        }
        let transfers_data = self.operation.details.restore_from == RestoreFrom::Backup;
        let incoming = if transfers_data { self.incoming_data().await } else { Vec::new() };
        // A host directory can be on another disk than the volumes, so it is checked on its own.
        let in_engine =
            || usage.iter().filter(|(name, _)| result.volumes.get(*name).is_none_or(|own| own.directory.is_none()));
        let in_engine = || in_engine().map(|(_, usage)| usage).chain(&incoming);
        let required_bytes = in_engine().map(VolumeUsage::disk_bytes).fold(0, u64::saturating_add);
        let required_files = in_engine().map(|usage| usage.files).fold(0, u64::saturating_add);
        for (name, volume) in &mut result.volumes {
            let Some(own) = usage.remove(name) else { continue };
            let request = match &volume.directory {
                Some(directory) if transfers_data || backup_name(self.operation, name).is_none() => {
                    let step = DirectoryStep::Stage { required_bytes: own.disk_bytes(), required_files: own.files };
                    self.directory_request(name, directory, step)
                }
                Some(directory) => self.directory_request(name, directory, DirectoryStep::Reuse),
                None => {
                    let (volume, staging) = (name.clone(), staging_name(self.operation, name));
                    // A standby's staging volumes are not empty, and the node subtracts only the content of this one.
                    let is_filled = self.operation.details.staged_in.contains_key(name);
                    let (required_bytes, required_files) =
                        if is_filled { (own.bytes, own.files) } else { (required_bytes, required_files) };
                    VolumeRequest::Stage { volume, staging, labels: own.labels, required_bytes, required_files }
                }
            };
            let response = self.call(target, request).await.map_err(|mut error| {
                if !incoming.is_empty() {
                    error.message += " (the space that other moves and restores to this node need counts too)";
                }
                error
            });
            let VolumeResponse::Staged(staging) = response? else { return Err(unexpected_response()) };
            volume.staging = Some(staging);
        }
        let details = &self.operation.details;
        let has_images = self.operation.source == self.operation.target
            || details.undoes.is_some()
            || details.standby_time.is_some();
        // A stack copy has no running task whose downtime an early pull would shorten.
        if has_images || self.operation.trigger == OperationTrigger::Copy { Ok(()) } else { self.pull_images().await }
    }

    /// Pulls the services' images on the target. Fails if the target cannot pull the image of a task that is to start
    /// there.
    async fn pull_images(&self) -> Outcome {
        let tasks = arriving_tasks(self.snapshot, self.operation);
        let in_use = tasks.iter().filter_map(|task| task.spec.container());
        let in_use: BTreeMap<_, _> = in_use.map(|spec| (spec.engine_image(), spec.registry_auth.clone())).collect();
        let specs = self.group()?.services.into_iter().filter_map(|service| service.spec.task.container());
        let images: BTreeMap<_, _> = specs.map(|spec| (spec.engine_image(), spec.registry_auth.clone())).collect();
        let optional: Vec<_> = images.into_iter().filter(|(image, _)| !in_use.contains_key(image)).collect();
        let required: Vec<_> = in_use.into_iter().collect();
        if !required.is_empty() {
            self.call(self.target()?, VolumeRequest::Pull { images: required }).await.map_err(|error| {
                let message = format!("{error}; make the images available on that node, {}", checks::REMEDIES);
                if error.retryable { error } else { VolumeFailure::permanent(message) }
            })?;
        }
        if !optional.is_empty() {
            let pull = self.call(self.target()?, VolumeRequest::Pull { images: optional });
            if let Ok(Err(error)) = timeout(PULL_TIMEOUT, pull).await {
                tracing::info!(
                    operation = %self.operation.id, %error,
                    "failed to pre-pull service images on the target node; the volume operation continues"
                );
            }
        }
        Ok(())
    }

    async fn copy(&self, pass: CopyPass, result: &mut PhaseResult) -> Outcome {
        let (source, target) = (self.source()?, self.target()?);
        for (name, volume) in &mut result.volumes {
            let lease = self.executor.open_channel(source, target);
            let send = VolumeRequest::Send { volume: name.clone(), pass, channel: lease.channel.clone() };
            let receive = VolumeRequest::Receive { staging: self.staging(name)?, channel: lease.channel.clone() };
            let response = both_ends(self.call_node(source, send), self.call_node(target, receive)).await?;
            let VolumeResponse::Transferred { bytes } = response else { return Err(unexpected_response()) };
            volume.transferred_bytes = volume.transferred_bytes.saturating_add(bytes);
        }
        Ok(())
    }

    async fn restore(&self, result: &mut PhaseResult) -> Outcome {
        let mut downloads = Vec::new();
        for (name, volume) in &mut result.volumes {
            let stored =
                backup_name(self.operation, name).filter(|_| !directories::is_covered(&self.operation.volumes, name));
            let Some(stored) = stored.cloned() else { continue };
            let backup = volume.backup.clone().ok_or_else(|| incomplete("backup"))?;
            volume.transferred_bytes = backup.bytes.unwrap_or(0);
            downloads.push(Download {
                stored,
                backup,
                staging: self.staging(name)?,
                directory: volume.directory.clone(),
            });
        }
        self.call(self.target()?, VolumeRequest::Download { repository: self.repository()?, downloads }).await.map(drop)
    }

    /// Activates the staging volumes, or discards them during the cleanup.
    async fn resolve_staging(&self, result: &mut PhaseResult) -> Outcome {
        let activates = self.operation.phase == OperationPhase::Activating;
        for (name, progress) in &self.operation.volumes {
            let volume = name.clone();
            // The volume is used as it is on the target.
            if progress.staging.is_none() && activates && self.operation.details.restore_from != RestoreFrom::Backup
                || directories::is_covered(&self.operation.volumes, name)
            {
                continue;
            }
            let directory_id = progress.staging.as_ref().map(|staging| staging.directory_id.clone());
            let request = match (progress.directory.as_deref().or(name.host_path()), activates) {
                (Some(directory), true) => {
                    let step =
                        DirectoryStep::Activate { directory_id: self.staging(name)?.directory_id, mark: self.now };
                    self.directory_request(name, directory, step)
                }
                (Some(directory), false) => {
                    self.directory_request(name, directory, DirectoryStep::Discard { directory_id })
                }
                (None, true) => VolumeRequest::Activate { volume, staging: self.staging(name)? },
                (None, false) => {
                    VolumeRequest::Discard { volume, staging: staging_name(self.operation, name), directory_id }
                }
            };
            // In an in-place restore, the source and target are the same node. Once such a restore has replaced one
            // volume's data, treat every error as retryable. Giving up would leave only some of the linked volumes
            // restored.
            // The same holds for all of a stack, and for a directory, whose entries are exchanged one by one.
            let must_continue = advance::is_replacing_in_place(self.operation)
                && (!result.activated.is_empty()
                    || self.operation.restored_stack().is_some()
                    || progress.directory.is_some());
            let response = match self.directory(self.target()?, name, &staging_name(self.operation, name)) {
                Some(directory) if activates => self.activate_directory(name, directory).await,
                _ => self.call(self.target()?, request).await,
            };
            let response =
                response.map_err(|error| if must_continue { partly_restored(name, result, &error) } else { error });
            let VolumeResponse::Staging { activated, has_replaced_data } = response? else {
                return Err(unexpected_response());
            };
            if activates && !activated {
                return Err(unexpected_response());
            }
            result.activated.extend(activated.then(|| name.clone()));
            result.replaced.extend(has_replaced_data.then(|| name.clone()));
        }
        Ok(())
    }

    // === Removals ===

    async fn remove(&self, copies: &[(NodeId, VolumeName)], result: &mut PhaseResult) -> Outcome {
        if self.operation.details.requires_current {
            self.check_current_copy(copies).await?;
        }
        for (node, volume) in copies {
            if self.operation.details.staged_in.contains_key(volume) {
                result.volumes.entry(volume.clone()).or_default().staging = self.recycle(node, volume).await?;
                continue;
            }
            let owner = self.operation.volumes.keys().next().unwrap_or(volume);
            let facts = undelete::removal_facts(self.snapshot, owner, node, volume);
            self.call(node, VolumeRequest::Remove { volume: volume.clone(), facts }).await?;
        }
        Ok(())
    }

    // === Helpers ===

    /// Fails if the operation would omit or lose the data in an anonymous volume.
    async fn require_no_hidden_data(&self) -> Outcome {
        let declared = hidden_data::declared(self.snapshot, self.operation);
        let mut volumes: Vec<VolumeName> = declared.iter().filter_map(|volume| volume.name().cloned()).collect();
        let mut usage = BTreeMap::new();
        if !volumes.is_empty() {
            volumes.extend(self.operation.volumes.keys().cloned());
            let request = VolumeRequest::Inspect { volumes, allow_cached: false, allow_partial: false };
            let VolumeResponse::Usage { volumes, .. } = self.call(self.source()?, request).await? else {
                return Err(unexpected_response());
            };
            usage = volumes;
        }
        declared.iter().try_for_each(|volume| volume.check(self.operation, &usage))
    }

    /// Measures the volumes on the source. Fails if one does not exist.
    async fn inspect_source(
        &self,
        allow_cached: bool,
        result: &mut PhaseResult,
    ) -> Outcome<BTreeMap<VolumeName, VolumeUsage>> {
        let source = self.source()?;
        for name in self.operation.volumes.keys() {
            self.ensure_bound(source, name).await?;
        }
        let volumes = self.inspect(source, result.volumes.keys().cloned().collect(), allow_cached).await?;
        for (name, volume) in &mut result.volumes {
            let usage = volumes.get(name).ok_or_else(|| {
                VolumeFailure::permanent(format!(
                    "volume {name} does not exist on node {}; if it was deleted there, restore it from a backup",
                    node_name(self.snapshot, source)
                ))
            })?;
            volume.bytes = Some(usage.bytes);
        }
        Ok(volumes)
    }

    /// Measures those of the volumes that exist on the node.
    async fn inspect(
        &self,
        node: &NodeId,
        volumes: Vec<VolumeName>,
        allow_cached: bool,
    ) -> Outcome<BTreeMap<VolumeName, VolumeUsage>> {
        match self.call(node, VolumeRequest::Inspect { volumes, allow_cached, allow_partial: false }).await? {
            VolumeResponse::Usage { volumes, .. } => Ok(volumes),
            _ => Err(unexpected_response()),
        }
    }

    /// Sends a request, and adds the node's name to an error.
    async fn call(&self, node: &NodeId, request: VolumeRequest) -> Outcome<VolumeResponse> {
        self.call_node(node, request).await.map_err(with_node_name)
    }

    /// Sends a request with the operation's version, which lets the node reject outdated requests.
    async fn call_node(&self, node: &NodeId, request: VolumeRequest) -> Result<VolumeResponse, NodeFailure> {
        let fence = Some(OperationFence { operation: self.operation.id.clone(), version: self.operation.meta.version });
        let response = self.executor.call(node, VolumeCall { fence, request }).await;
        response.map_err(|error| (node_name(self.snapshot, node).to_owned(), error))
    }

    fn group(&self) -> Outcome<Group<'_>> {
        Group::of_operation(self.snapshot, self.operation).map_err(|error| VolumeFailure::permanent(error.to_string()))
    }

    fn repository(&self) -> Outcome<BackupRepository> {
        credentials(self.snapshot).map(|credentials| credentials.repository).map_err(VolumeFailure::permanent)
    }

    fn swarm(&self) -> Outcome<ClusterId> {
        self.snapshot.cluster().map(|cluster| cluster.history_id().clone()).ok_or_else(|| incomplete("swarm"))
    }

    fn source(&self) -> Outcome<&NodeId> {
        self.operation.source.as_ref().ok_or_else(|| incomplete("source node"))
    }

    fn target(&self) -> Outcome<&NodeId> {
        self.operation.target.as_ref().ok_or_else(|| incomplete("target node"))
    }

    fn staging(&self, name: &VolumeName) -> Outcome<StagingVolume> {
        self.operation.volumes.get(name).and_then(|v| v.staging.clone()).ok_or_else(|| incomplete("staging volume"))
    }
}

/// Runs both ends of a transfer and returns the receiver's response. When one end fails, its peer sees only a retryable
/// connection error. If either end reports a permanent error, that error is the cause and is returned.
async fn both_ends(
    send: impl Future<Output = Result<VolumeResponse, NodeFailure>>,
    receive: impl Future<Output = Result<VolumeResponse, NodeFailure>>,
) -> Outcome<VolumeResponse> {
    let (error, other) = match select(pin!(send), pin!(receive)).await {
        Either::Left((Ok(_), receive)) => return receive.await.map_err(with_node_name),
        Either::Right((Ok(response), send)) => return send.await.map(|_| response).map_err(with_node_name),
        Either::Left((Err(error), _)) | Either::Right((Err(error), _)) if !error.1.retryable => {
            return Err(with_node_name(error));
        }
        Either::Left((Err(error), receive)) => (error, timeout(PEER_ERROR_TIMEOUT, receive).await),
        Either::Right((Err(error), send)) => (error, timeout(PEER_ERROR_TIMEOUT, send).await),
    };
    Err(match other {
        Ok(Err(other)) if other.1.retryable => VolumeFailure::transient(join_errors(&error, &other)),
        Ok(Err(other)) => with_node_name(other),
        _ => with_node_name(error),
    })
}

fn with_node_name((node, error): NodeFailure) -> VolumeFailure {
    VolumeFailure { message: format!("node {node}: {error}"), ..error }
}

/// Describes the errors of two nodes. A cause that they share appears once.
fn join_errors((node, error): &NodeFailure, (peer, peer_error): &NodeFailure) -> String {
    match (peer_error.message.ends_with(&error.message), error.message.ends_with(&peer_error.message)) {
        (true, true) => format!("node {node} and node {peer}: {error}"),
        (true, false) => format!("node {node}: {error}"),
        (false, true) => format!("node {peer}: {peer_error}"),
        (false, false) => format!("node {node}: {error}; node {peer}: {peer_error}"),
    }
}

/// Returns the retryable failure of a restore that has replaced the data of some volumes, but not that of `failed`.
fn partly_restored(failed: &VolumeName, result: &PhaseResult, error: &VolumeFailure) -> VolumeFailure {
    let restored = result.activated.iter().map(VolumeName::as_str).collect::<Vec<_>>().join(", ");
    let done = if restored.is_empty() { restored } else { format!("restored {restored}, but ") };
    VolumeFailure::transient(format!("{done}cannot replace the data of {}: {error}", failed.described()))
}

fn unexpected_response() -> VolumeFailure {
    VolumeFailure::permanent("a node sent an unexpected response; upgrade all nodes to the same release")
}

fn incomplete(missing: &str) -> VolumeFailure {
    VolumeFailure::permanent(format!(
        "internal error: the volume operation has no {missing}; start the operation again"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_cause_of_two_nodes_appears_once() {
        let failure = |node: &str, cause: &str| (node.to_owned(), VolumeFailure::transient(cause));
        let joined = |first: &str, second: &str| join_errors(&failure("a", first), &failure("b", second));
        assert_eq!(joined("lost", "lost"), "node a and node b: lost");
        assert_eq!(joined("lost", "cannot read: lost"), "node a: lost");
        assert_eq!(joined("cannot write: lost", "lost"), "node b: lost");
        assert_eq!(joined("lost", "busy"), "node a: lost; node b: busy");
    }
}
