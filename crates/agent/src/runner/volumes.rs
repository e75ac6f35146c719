//! Makes a container wait for its volumes. If a volume should already hold data but is missing, the container is not
//! created. If a stopped or removed task's container can still write to one of the volumes, the new container is not
//! started.
//!
//! Within one replica slot, the managers coordinate when the old task stops and the new task starts. There is no such
//! coordination when a service is removed and created again, so the agent has to check. It queries the engine for a
//! volume's writers, because a restarted agent has no record of removed tasks. A task waits only for containers that
//! are being stopped, or that run and cannot share a volume with a one-off command, so tasks cannot deadlock.

use super::{Runner, TaskDirective, existing_data};
use crate::{marks, names, step};
use engine::{ContainerPhase, ContainerSummary, EngineError};
use model::{Mount, MountKind, Task, TaskCause, TaskState, VolumeName};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval at which a waiting task checks its volumes again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns true if either task is a one-off command, and no user has allowed them to write to a volume together.
fn is_exclusive(one: &Task, other: &Task) -> bool {
    [one, other].into_iter().filter_map(Task::one_off).map(|command| command.shares_volumes).max() == Some(false)
}

// === impl Runner ===

impl Runner {
    /// Rejects a one-off command that would be a second instance of its service, because it names the image's command.
    pub(super) async fn check_command(&self, task: &Task, spec: &model::ContainerSpec) -> Result<(), EngineError> {
        let is_forbidden = task.one_off().is_some_and(|command| command.forbids_default_command);
        if is_forbidden && self.context.engine.image_command(&spec.image).await? == spec.args {
            return Err(EngineError::Rejected(model::OneOffTask::SECOND_INSTANCE.to_owned()));
        }
        Ok(())
    }

    /// Returns whether the container may start. If not, reports the reason in the task's status and waits briefly.
    pub(super) async fn volumes_are_free(&mut self, directive: &TaskDirective) -> Result<bool, EngineError> {
        // The disk may have been restored since the container was created, for example while its service was stopped.
        let older = match self.older_volume(&directive.task).await {
            Some((name, cause)) => Some(format!("volume {name}: {cause}")),
            None => marks::older_path(&self.context, &directive.task).await,
        };
        let reason = match older {
            Some(older) => Some(format!("waiting for {older}")),
            None => self.busy_volume(directive).await?,
        };
        Ok(self.wait_for_volume(directive, reason).await)
    }

    /// Creates the volumes of adopted directories, and returns whether the task's required volumes exist. If not,
    /// reports the reason in the task's status and waits briefly. `mounts` are the container's mounts, with templates
    /// expanded.
    ///
    /// # Errors
    /// Fails instead of waiting if the task belongs to a job. Restoring the missing volume requires the job's tasks to
    /// end first, so waiting would cause a deadlock.
    pub(super) async fn required_volumes_exist(
        &mut self,
        directive: &TaskDirective,
        mounts: &[Mount],
    ) -> Result<bool, EngineError> {
        let task = &directive.task;
        let obstacle = match existing_data::bind_directories(&self.context, task, mounts).await {
            None => self.missing_volume(task, mounts).await,
            obstacle => obstacle,
        };
        let obstacle = if obstacle.is_some() { obstacle } else { self.older_volume(task).await };
        if let Some((name, cause)) = obstacle.as_ref().filter(|_| task.job_iteration.is_some()) {
            return Err(EngineError::Rejected(format!("cannot use volume {name}: {cause}")));
        }
        let reason = obstacle.map(|(name, cause)| format!("waiting for volume {name}: {cause}"));
        Ok(self.wait_for_volume(directive, reason).await)
    }

    /// Returns the first required volume that is not known to exist, and the reason.
    async fn missing_volume(&self, task: &Task, mounts: &[Mount]) -> Option<(VolumeName, String)> {
        if !self.context.engine.has_durable_volumes() {
            return None;
        }
        for name in task.required_volumes.iter().filter(|name| !self.context.keepers.is_deleted(name)) {
            let mount = mounts.iter().find(|mount| mount.source == name.as_str());
            // A volume with driver options keeps its data elsewhere, so the engine can safely create it again. An
            // anonymous volume is not mounted if the image no longer declares it.
            if mount.map_or(name.is_anonymous(), |mount| !mount.volume_driver_opts.is_empty()) {
                continue;
            }
            let is_in = |volumes: &model::AnonymousVolumes| volumes.values().any(|volume| volume == name);
            // An update of a Compose service passes its anonymous volumes on.
            let is_reset_by_update = is_in(&task.inherited_volumes) && !task.data().is_compose;
            let cause = match self.context.engine.volume(name).await {
                Ok(Some(_)) => continue,
                Ok(None) if is_reset_by_update => format!(
                    "this anonymous volume of the previous task is missing; to start with an empty one, run \
                     `swarmlite service update --force {}`",
                    task.service_name
                ),
                Ok(None) => format!(
                    "it is missing on this node; if it has a backup, run `swarmlite volume restore {name}`; if another \
                     node has a stale copy, run `swarmlite volume revert {name}`; or to start with an empty volume, run \
                     `docker volume create {name}` on the node"
                ),
                Err(error) => format!("failed to check that it exists: {}", error.message),
            };
            return Some((name.clone(), cause));
        }
        None
    }

    /// Raises the marks of the task's volumes. Returns the first one that has gone back in time, and the reason.
    async fn older_volume(&self, task: &Task) -> Option<(VolumeName, String)> {
        for (name, expected) in &task.data().marks {
            if let Err(error) = marks::advance(&self.context, name, *expected, task.meta.created_at).await {
                return Some((name.clone(), error.message));
            }
        }
        None
    }

    /// Returns true if there is no reason to wait. Otherwise, reports the reason and waits briefly.
    async fn wait_for_volume(&mut self, directive: &TaskDirective, reason: Option<String>) -> bool {
        let Some(reason) = reason else {
            if self.status.cause == Some(TaskCause::WaitingForVolume) {
                self.set_status(directive, self.status.without_err()).await;
            }
            return true;
        };
        let err = step::truncate_status_text(reason);
        if err != self.status.err {
            self.set_status(directive, self.status.with_err(TaskCause::WaitingForVolume, err)).await;
        }
        let _elapsed = tokio::time::timeout(POLL_INTERVAL, self.wait()).await;
        false
    }

    /// Describes the first volume that the task has to wait for.
    async fn busy_volume(&self, directive: &TaskDirective) -> Result<Option<String>, EngineError> {
        let label = names::node_label_filter(&self.context.config.node_id);
        let written = self.written_data(directive).await?;
        for volume in written.iter().filter(|source| !source.starts_with('/')) {
            let reason = match self.context.engine.volume_writers(&label, volume).await {
                Ok(writers) => match self.stopping_writer(&directive.task, &writers) {
                    Some(old) => {
                        format!("container {} of an earlier task still uses it and has to stop first", old.name)
                    }
                    None => continue,
                },
                Err(error) => format!("failed to list the containers that use it: {error}"),
            };
            return Ok(Some(format!("waiting for volume {volume}: {reason}")));
        }
        Ok(self.take_over(directive, &written).await)
    }

    /// Returns the names of the volumes and the host paths in which the task can write data, with templates expanded.
    async fn written_data(&self, directive: &TaskDirective) -> Result<BTreeSet<String>, EngineError> {
        let task = &directive.task;
        let mut written: BTreeSet<String> = task.inherited_volumes.values().map(ToString::to_string).collect();
        let Some(container) = task.spec.container().filter(|_| task.spec.writes_data()) else { return Ok(written) };
        let node = self.node_info(directive).await?;
        let expanded = node.expand(task, container).map_err(|e| EngineError::Rejected(e.to_string()))?;
        for (mount, expanded) in container.mounts.iter().zip(&expanded.mounts) {
            let is_data = mount.kind == MountKind::Volume || task.spec.data_binds().any(|path| path == mount.source);
            if is_data && !mount.read_only && !expanded.source.is_empty() {
                written.insert(expanded.source.clone());
            }
        }
        Ok(written)
    }

    /// Finds a container that has to stop before the task may use the volume. Returns `None` while another task of the
    /// same service is running with the volume, because that service shares it by design (start-first updates, or
    /// several replicas).
    fn stopping_writer<'a>(&self, task: &Task, writers: &'a [ContainerSummary]) -> Option<&'a ContainerSummary> {
        let mut found = None;
        for writer in writers.iter().filter(|w| w.phase != ContainerPhase::Exited) {
            let id = names::task_of(&writer.name, &writer.labels, &self.context.config.node_id);
            let Some(id) = id.filter(|id| *id != task.id && self.container.as_ref() != Some(&writer.id)) else {
                continue;
            };
            let is_running = writer.phase == ContainerPhase::Running;
            match self.worker.owner(&writer.id, &id) {
                Some(owner) if owner.is_active() && is_running && owner.service_id == task.service_id => return None,
                Some(owner) if is_running && is_exclusive(task, &owner) => found = Some(writer),
                Some(owner) if owner.is_active() => {}
                // The writer's task is stopped or removed. Wait if its container is still running. Also wait if the
                // task was `Starting`, because the engine may yet start the container.
                owner if is_running || owner.as_ref().is_some_and(|t| t.status.state == TaskState::Starting) => {
                    found = Some(writer)
                }
                _ => {}
            }
        }
        found
    }
}
