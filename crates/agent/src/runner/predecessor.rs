//! Finds the slot's last container, and gives a new container of a Compose service its companions.
//!
//! A companion lies beside a mounted single file, as SQLite's `app.db-wal` does, and must survive an update or a takeover.
//! If such a file has a volume, the companions are also saved there whenever a task ends. They then reach another node,
//! a backup, and a stack that is deployed again.
//!
//! A container starts only once its copy is durable. The last one that has started therefore always has the slot's
//! companions, and the managers keep its task until another one has started.

use super::{Runner, TaskDirective, container_of, existing_data};
use crate::{past_projects, step};
use engine::{ContainerPhase, ContainerState, EngineError};
use model::{ForeignContainer, Mount, MountKind, Task, TaskCause, TaskStatus};
use seams::Backoff;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

/// The delay after a failed copy.
const RETRY: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(60) };

/// A stopped container whose companions a task gets.
struct Predecessor {
    id: String,
    name: String,
}

fn has_file_volume(task: &Task) -> bool {
    task.continues_container()
        && task.spec.mounts().iter().any(|m| !m.read_only && m.volume_subpath == model::FILE_SUBPATH)
}

/// Sorts the tasks of a slot by their end, the last one first. The replacement in a failed start-first update is newer
/// than the task that outlived it. A task may seem to end before its start, if a power cut has set the clock back.
fn last_first(tasks: &mut Vec<Task>) {
    let end = |status: &TaskStatus| (!status.state.is_terminal(), status.running_at.max(Some(status.at)));
    tasks.sort_by_key(|task| Reverse(end(&task.status)));
    // Whatever the clock did, a task that has passed its container on is not the last.
    let turn = |task: &Task| Some((container_of(&task.status)?.to_owned(), task.status.container_turn()));
    let turns = Vec::from_iter(tasks.iter().filter_map(turn));
    tasks.retain(|task| {
        turn(task).is_none_or(|(id, own)| turns.iter().all(|(other, turn)| *other != id || *turn <= own))
    });
}

// === impl Runner ===

impl Runner {
    /// Copies the predecessor's companions into the container `id`, and returns whether that may start. After a failure, the
    /// task reports it and waits: a failed task could continue on another node, without the files.
    ///
    /// # Errors
    /// Returns [`EngineError::NotFound`] if the container has to be created again.
    pub(super) async fn inherit_companions(
        &mut self,
        directive: &TaskDirective,
        id: &str,
    ) -> Result<bool, EngineError> {
        let (task, context) = (&*directive.task, Arc::clone(&self.context));
        if !task.continues_container() {
            return Ok(true);
        }
        // The predecessor's companions may be newer, and then replace these.
        if has_file_volume(task) {
            context.engine.load_companions(id).await?;
        }
        let Some(old) = self.predecessor(task).await? else {
            if std::mem::take(&mut self.attempts.failed_copies) == 0 {
                return Ok(true);
            }
            self.set_status(directive, self.status.without_err()).await;
            return Err(EngineError::NotFound("the container from which it has some files was removed".into()));
        };
        let copy = context.engine.copy_companions(&old.id, id);
        let error = match self.await_slow_call(directive, "copying the previous container's files", None, copy).await {
            Ok(copied) => {
                if std::mem::take(&mut self.attempts.failed_copies) > 0 {
                    self.set_status(directive, self.status.without_err()).await;
                }
                return Ok(copied.is_some());
            }
            Err(error) => error,
        };
        self.attempts.failed_copies += 1;
        let err = step::truncate_status_text(format!(
            "cannot copy the files that container {name} has written beside a mounted file: {error} (retrying); to start \
             without them, run `docker rm {name}` on the node",
            name = old.name
        ));
        if err != self.status.err {
            tracing::warn!(task = %task.id, "{err}");
            self.set_status(directive, self.status.with_err(TaskCause::Other, err)).await;
        }
        let _elapsed = tokio::time::timeout(RETRY.delay(self.attempts.failed_copies), self.wait()).await;
        // A prune may have removed the task's own container.
        self.observed = step::ObservedContainer::Unknown;
        Ok(false)
    }

    /// Saves the companions of a task that is about to end, before a move or a backup reads its volumes.
    pub(super) async fn save_companions(&self, task: &Task) {
        let Some(id) = self.container.as_ref().filter(|_| !self.status.state.is_terminal() && has_file_volume(task))
        else {
            return;
        };
        match self.context.engine.save_companions(id).await {
            Ok(()) | Err(EngineError::NotFound(_)) => {}
            Err(error) => tracing::error!(
                task = %task.id,
                "failed to save the files beside a mounted file in its volume, so a move or a backup lacks them: {error}; \
                 they remain in container {id}"
            ),
        }
    }

    /// Returns the slot's other tasks on this node, the one that ended last first.
    pub(super) fn earlier_tasks(&self, task: &Task) -> Vec<Task> {
        let mut earlier = self.worker.other_tasks_of_slot(task);
        last_first(&mut earlier);
        earlier
    }

    /// Finds the slot's last container that has started on this node, and its task. If that container is gone, there is
    /// none, because the files of any earlier one are outdated.
    pub(super) async fn last_container(&self, task: &Task) -> Result<Option<(Task, ContainerState)>, EngineError> {
        for old in self.earlier_tasks(task) {
            let Some(id) = container_of(&old.status) else { continue };
            match self.context.engine.inspect(id).await? {
                Some(found) if found.phase != ContainerPhase::Created => return Ok(Some((old, found))),
                None if old.has_started() => return Ok(None),
                _ => {}
            }
        }
        Ok(None)
    }

    async fn predecessor(&self, task: &Task) -> Result<Option<Predecessor>, EngineError> {
        if let Some((_, ContainerState { id, name, phase, .. })) = self.last_container(task).await? {
            return Ok((phase == ContainerPhase::Exited).then_some(Predecessor { id, name }));
        }
        if self.earlier_tasks(task).iter().any(Task::has_started) {
            Ok(None)
        } else {
            self.compose_container(task).await
        }
    }

    /// Finds the stopped container of Docker Compose that the task replaces, if the task may mount a single file.
    async fn compose_container(&self, task: &Task) -> Result<Option<Predecessor>, EngineError> {
        let is_candidate = |m: &Mount| !m.read_only && (m.kind == MountKind::Bind || !m.volume_subpath.is_empty());
        let may_mount_file = task.spec.mounts().iter().any(is_candidate);
        let Some(project) = existing_data::own_project(task).filter(|_| may_mount_file) else { return Ok(None) };
        let is_of_service = |found: &ForeignContainer| {
            let mut members = found.compose.iter();
            members.any(|member| model::compose_service_name(project, &member.service) == task.service_name.as_str())
        };
        let listed = self.context.engine.foreign_containers().await?;
        let all = past_projects::containers(&self.context, project, &listed).await?;
        let found =
            all.into_iter().filter(is_of_service).nth(task.slot.saturating_sub(1).try_into().unwrap_or(usize::MAX));
        // The companions of a container that was taken over are older than those that the tasks have left.
        let Some(name) = found.filter(|found| !found.is_taken_over).map(|found| found.compose_name().to_owned()) else {
            return Ok(None);
        };
        let present = listed.into_iter().find(|found| found.container.compose_name() == name);
        Ok(present.map(|found| Predecessor { id: found.id, name }))
    }
}
