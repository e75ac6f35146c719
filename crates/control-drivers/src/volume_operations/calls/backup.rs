//! The requests of a backup: its commands, the point, the swarm's state, and the cleanup.

use super::{Attempt, Outcome, unexpected_response};
use control::backup_settings::{SwarmBackup, credentials, secret_version};
use control::volume_moves::group::unfinished_tasks;
use features::volume_operations::advance::PhaseResult;
use features::volume_operations::stack_backup::point_label;
use features::volume_operations::{damage, expiry, settings, state_key};
use model::{
    BackupInfo, BackupMethod, BackupPoint, BackupRetention, Consistency, Expiry, Mode, NewPoint, NodeId,
    OperationOutcome, OperationPhase, OperationTrigger, SavedPoint, ServiceName, TaskState, Timestamp, VolumeFailure,
    VolumeName, VolumeRequest, VolumeResponse,
};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// After this many failed attempts, a backup of a stack goes on without a command that cannot run.
const COMMAND_FAILURES_MAX: u32 = 4;

/// Identifies the specs of all services, and the data of all secrets and configs.
fn versions(snapshot: &Snapshot) -> Vec<u64> {
    let files = snapshot.secrets().map(|own| own.data_version).chain(snapshot.configs().map(|own| own.data_version));
    snapshot.services().map(|service| service.spec_version).chain(files).collect()
}

impl Attempt<'_> {
    /// A backup of a stack saves what it can. Any other backup has all its volumes, or fails.
    pub(super) async fn prepare_backup(&self, result: &mut PhaseResult) -> Outcome {
        let (operation, is_of_stack) = (self.operation, self.operation.details.stack.is_some());
        if !is_of_stack {
            self.require_no_hidden_data().await?;
        }
        let mut commands: BTreeMap<(&ServiceName, &str), Outcome> = BTreeMap::new();
        for (name, volume) in &mut result.volumes {
            let Some(BackupMethod::Command { service, command }) = operation.method_of(name) else { continue };
            if let Entry::Vacant(entry) = commands.entry((service, command)) {
                entry.insert(self.run_command(service, command).await);
            }
            match commands[&(service, command.as_str())].clone() {
                Err(error) if is_of_stack && (!error.retryable || operation.failures >= COMMAND_FAILURES_MAX) => {
                    volume.problem = Some(error.message);
                }
                outcome => outcome?,
            }
        }
        if operation.volumes.keys().any(|name| operation.stops_users_of(name)) {
            self.check_space_to_restart().await?;
        }
        if !is_of_stack {
            return self.inspect_source(true, result).await.map(drop);
        }
        for name in operation.volumes.keys() {
            // The backup itself reports a volume that is still missing.
            self.ensure_bound(self.source()?, name)
                .await
                .or_else(|error| if error.retryable { Err(error) } else { Ok(()) })?;
        }
        Ok(())
    }

    async fn run_command(&self, service: &ServiceName, command: &str) -> Outcome {
        let running =
            || unfinished_tasks(self.snapshot, self.operation).filter(|task| task.status.state == TaskState::Running);
        if let Some(task) = running().find(|task| task.service_name == *service && task.should_run()) {
            let request = VolumeRequest::RunCommand { task: task.id.clone(), command: command.to_owned() };
            return self.call(self.source()?, request).await.map(drop);
        }
        if let Some(task) = running().find(|task| task.service_name == *service || task.one_off().is_some()) {
            return Err(VolumeFailure::transient(format!(
                "task {} uses the volume, but cannot run the backup command; try again when it has ended",
                task.name()
            )));
        }
        // A service that is stopped or scaled to 0 does not write, so its files are consistent without the command.
        if self
            .snapshot
            .service_named(service)
            .is_none_or(|s| s.is_stopped() || s.spec.mode == Mode::Replicated { replicas: 0 })
        {
            return Ok(());
        }
        Err(VolumeFailure::transient(format!(
            "service {service} has no running task in which to run the backup command; `swarmlite service ps {service}` \
             shows why"
        )))
    }

    /// Uploads the data in advance while the tasks run, so that they are stopped only for the last changes.
    pub(super) async fn upload_in_advance(&self, result: &mut PhaseResult) -> Outcome {
        self.save_point(true, result).await.map(drop)
    }

    /// Saves the point, and the swarm's state with the versions and the secrets that ran.
    pub(super) async fn back_up(&self, result: &mut PhaseResult) -> Outcome {
        let repository = self.repository()?;
        let has_key = credentials(self.snapshot).is_ok_and(|own| own.state_key.is_some());
        let saves_state = has_key && self.operation.trigger != OperationTrigger::Copy;
        // Two uploads must not both create the repository.
        let is_parallel = saves_state && !settings::may_create_repository(self.snapshot, &repository.location);
        let early_state = async { if is_parallel { Some(self.save_state(self.now).await) } else { None } };
        let (saved, mut state) = futures::join!(self.save_point(false, result), early_state);
        let saved = saved?;
        if saves_state && (state.is_none() || versions(&self.client.local()) != versions(self.snapshot)) {
            state = Some(self.save_state(saved.point.info.time.max(self.now)).await);
        }
        self.note_state(state.map(|own| own.map_err(|error| error.message)), result);
        result.verified_after =
            self.snapshot.cluster().and_then(|own| own.backup_damage_in(&repository.location)).map(|own| own.number);
        result.long_freeze = saved.long_freeze;
        Ok(())
    }

    async fn save_point(&self, is_preliminary: bool, result: &mut PhaseResult) -> Outcome<SavedPoint> {
        let (repository, is_upgraded) = (self.repository()?, self.snapshot.is_upgraded());
        let consistency = |name: &VolumeName| match self.operation.method_of(name) {
            _ if is_preliminary => Consistency::Live,
            Some(BackupMethod::Stop) if self.operation.phase == OperationPhase::Finalizing => Consistency::Stopped,
            Some(BackupMethod::Live) => Consistency::Live,
            Some(BackupMethod::Command { .. }) => Consistency::FrozenIfPossible,
            _ => Consistency::Frozen,
        };
        let point = NewPoint {
            volumes: result.volumes.keys().map(|name| (name.clone(), consistency(name))).collect(),
            label: point_label(self.snapshot, self.operation),
            swarm: self.swarm()?,
            time: self.now,
            is_preliminary,
            is_hidden_from_older: !is_upgraded,
            create_repository: settings::may_create_repository(self.snapshot, &repository.location),
        };
        let VolumeResponse::Saved(saved) =
            self.call(self.source()?, VolumeRequest::SavePoint { repository, point }).await?
        else {
            return Err(unexpected_response());
        };
        for (name, volume) in &mut result.volumes {
            let backup = saved.point.backup_of(name);
            volume.bytes = backup.as_ref().and_then(|backup| backup.bytes).or(volume.bytes);
            if !is_preliminary {
                volume.backup = backup;
                volume.problem = volume.problem.take().or(saved.problems.get(name).filter(|_| is_upgraded).cloned());
            }
        }
        Ok(saved)
    }

    pub(super) async fn back_up_state(&self, result: &mut PhaseResult) -> Outcome {
        let backup = self.save_state(self.now).await?;
        self.note_state(Some(Ok(backup)), result);
        Ok(())
    }

    async fn save_state(&self, time: Timestamp) -> Outcome<BackupInfo> {
        let credentials = credentials(self.snapshot).map_err(VolumeFailure::permanent)?;
        let key = state_key(credentials.state_key).map_err(VolumeFailure::permanent)?;
        let create = settings::may_create_repository(self.snapshot, &credentials.repository.location);
        self.executor.back_up_state(&credentials.repository, &key, time, create).await
    }

    fn note_state(&self, backup: Option<Result<BackupInfo, String>>, result: &mut PhaseResult) {
        result.state_backup = backup;
        result.images = features::backed_up_images::checksum(self.snapshot);
        result.repository = SwarmBackup::of(self.snapshot).map(|own| own.location).unwrap_or_default();
        result.secret = secret_version(self.snapshot);
    }

    /// Deletes the points that the retention policy does not keep, the preliminary ones, and the states of neither.
    pub(super) async fn expire(&self, result: &mut PhaseResult) -> Outcome {
        let (operation, keep_all) = (self.operation, BackupRetention::default());
        let (source, swarm) = (self.source()?, self.swarm()?);
        let retention = settings::retention_of_points(self.snapshot, operation).map_err(VolumeFailure::permanent)?;
        let mut own = self.list_points(source, operation.volumes.keys().cloned().collect::<BTreeSet<_>>()).await?;
        own.retain(|point| point.info.swarm == swarm.as_str());

        // A series of stack copies must not displace the source's own backups.
        let applies = retention != keep_all && operation.trigger != OperationTrigger::Copy;
        let warning = expiry::reason_to_keep_all(operation, &own, self.now).filter(|_| applies);
        let saved = operation.volumes.values().find_map(|volume| volume.backup.as_ref());
        result.verified_after = damage::to_verify(self.snapshot, operation).filter(|_| saved.is_some());
        let verify = saved.filter(|_| result.verified_after.is_some()).map(|backup| backup.id.clone());
        // After damage, the newest backups may be the unreadable ones.
        let is_in_doubt = verify.is_none() && damage::is_unverified(self.snapshot, operation);
        let retention = if applies && warning.is_none() && !is_in_doubt { retention } else { keep_all };
        let expired = expiry::expired(self.snapshot, operation, &own, retention);
        let has_expired = !expired.is_empty();
        // The check that precedes a deletion also finds the files that a damaged repository lacks.
        let prune = expiry::is_prune_due(self.snapshot, operation, self.now) || verify.is_some();
        let request = Expiry { repository: self.repository()?, swarm, expired, verify, prune };
        self.call(source, VolumeRequest::Expire(request)).await?;
        (result.warning, result.has_pruned) = (warning, prune);

        let has_key = credentials(self.snapshot).is_ok_and(|own| own.state_key.is_some());
        let has_state =
            operation.outcome == Some(OperationOutcome::Succeeded) && operation.details.state_failure.is_none();
        if let Some(settings) = SwarmBackup::of(self.snapshot).filter(|_| has_expired && has_key && has_state) {
            self.executor.expire_state_backups(&self.repository()?, settings.retention, false).await?;
        }
        Ok(())
    }

    pub(super) async fn expire_state(&self, result: &mut PhaseResult) -> Outcome {
        let Some(settings) = SwarmBackup::read(self.snapshot).map_err(VolumeFailure::permanent)? else { return Ok(()) };
        // Every backup of the state is read back when it is taken.
        result.verified_after = damage::to_verify(self.snapshot, self.operation);
        result.has_pruned =
            expiry::is_prune_due(self.snapshot, self.operation, self.now) || result.verified_after.is_some();
        self.executor.expire_state_backups(&self.repository()?, settings.retention, result.has_pruned).await
    }

    /// Returns the points of all swarms that have one of the volumes, oldest first.
    pub(super) async fn list_points(&self, node: &NodeId, volumes: BTreeSet<VolumeName>) -> Outcome<Vec<BackupPoint>> {
        match self.call(node, VolumeRequest::ListPoints { repository: self.repository()?, volumes }).await? {
            VolumeResponse::Points(points) => Ok(points),
            _ => Err(unexpected_response()),
        }
    }
}
