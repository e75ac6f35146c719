//! Lets the task of a Compose service resume the container of the slot's previous task, as Compose restarts a container.
//!
//! The files, the ID and the log of the container stay. It gets the task's name, addresses, secrets and configs. The
//! statuses record who owns it: the task with the highest [`model::Resumption::count`]. A task stores that before it
//! touches the container, so an earlier task never stops or removes what a later one runs.

use super::{Runner, TaskDirective, container_of};
use crate::step::{self, ObservedContainer};
use engine::{ContainerPhase, ContainerState, EngineError, Health};
use model::{Resumption, Task, TaskState};
use std::sync::Arc;

/// Returns a container as its next task sees it before the start.
fn unstarted(container: ContainerState) -> ContainerState {
    let (phase, health, error) = (ContainerPhase::Created, Health::None, String::new());
    ContainerState { phase, health, error, exit_code: None, oom_killed: false, failed_check: None, ..container }
}

// === impl Runner ===

impl Runner {
    /// Returns true if the task has no container yet, and expects to get that of an earlier task.
    pub(super) fn may_resume(&self, task: &Task) -> bool {
        let is_preparing = matches!(self.status.state, TaskState::Preparing | TaskState::Ready);
        if !is_preparing || self.container.is_some() || !task.continues_container() {
            return false;
        }
        // A task that starts beside the earlier one needs its own container.
        let is_in_turn = |old: &Task| task.is_held_back() || old.status.state.is_terminal();
        let earlier = self.earlier_tasks(task);
        let last = earlier.iter().find(|old| old.has_started());
        last.is_some_and(|old| is_in_turn(old) && task.fits_container_of(old))
    }

    /// Takes over the slot's last container, if that has stopped and fits the task. Returns false if the task needs a new
    /// one.
    pub(super) async fn resume(&mut self, directive: &TaskDirective) -> Result<bool, EngineError> {
        let (task, context) = (&*directive.task, Arc::clone(&self.context));
        if !task.continues_container() || self.status.container.is_some() {
            return Ok(false);
        }
        let Some((old, found)) = self.last_container(task).await? else { return Ok(false) };
        if found.phase != ContainerPhase::Exited
            || found.is_dead
            || !old.status.state.is_terminal()
            || !task.fits_container_of(&old)
        {
            return Ok(false);
        }
        if !context.engine.has_current_companions(&found.id).await? {
            return Ok(false);
        }

        let (before, _) = old.status.container_turn();
        let resumption = Resumption {
            creator: crate::names::creator(&found.labels).unwrap_or_else(|| old.id.clone()),
            count: before.saturating_add(1),
            at: self.now(),
            earlier_start: found.started_at,
        };
        (self.container, self.observed) = (Some(found.id.clone()), ObservedContainer::Present(unstarted(found)));
        let mut status =
            step::new_status(self.step_input(directive), self.status.state, &self.status.message, self.status.at);
        status.container.iter_mut().for_each(|container| container.resumption = Some(Box::new(resumption.clone())));
        let _handover = context.handover.read().await;
        self.set_status(directive, status).await;
        self.worker.flush().await;
        // A directory that an earlier task has left would not be written again.
        context.engine.files().remove(&self.file_set_id(directive)?).await?;
        Ok(true)
    }

    /// Gives a resumed container the task's name and networks. The engine only records both until the start. Returns
    /// false if the directive changed meanwhile.
    pub(super) async fn adapt_resumed(&mut self, directive: &TaskDirective, id: &str) -> Result<bool, EngineError> {
        let Some(mut endpoints) = self.prepare_networks(directive).await? else { return Ok(false) };
        let engine = &self.context.engine;
        let found =
            engine.inspect(id).await?.ok_or_else(|| EngineError::NotFound(format!("No such container: {id}")))?;
        let name = directive.task.name();
        if found.name != name && Some(found.name.as_str()) != directive.task.chosen_container_name() {
            engine.rename(id, &name).await?;
        }

        // The engine's own networks have no address from the swarm, and the engine cannot disconnect all of them.
        crate::names::mark_custom_dns(directive.task.spec.container(), &mut endpoints);
        let (own, of_swarm): (Vec<_>, Vec<_>) = endpoints.into_iter().partition(|(_, network)| network.is_none());
        let is_kept = |name: &String| of_swarm.is_empty() || own.iter().any(|(endpoint, _)| endpoint.network == *name);
        for network in found.networks.iter().filter(|name| !is_kept(name)) {
            engine.network_disconnect(id, network).await?;
        }
        for (endpoint, _) in &of_swarm {
            engine.network_connect(id, endpoint).await?;
        }
        Ok(true)
    }

    /// Returns true if a later task has resumed this task's container.
    pub(super) fn has_passed_on(&mut self, task: &Task) -> bool {
        let id = container_of(&self.status).filter(|_| self.status.state.is_terminal() && task.continues_container());
        if let Some(id) = id.filter(|_| !self.has_passed_on) {
            let owner = self.worker.tasks_with(id).pop().filter(|owner| owner.id != task.id);
            self.has_passed_on =
                owner.is_some_and(|owner| owner.status.container_turn() > self.status.container_turn());
        }
        self.has_passed_on
    }

    /// Removes what other tasks have done to the container from an observation: an earlier exit, or a later run.
    pub(super) fn hide_other_runs(&mut self, task: &Task, observed: &mut ObservedContainer) {
        let ObservedContainer::Present(container) = observed else { return };
        let is_earlier = |own: &Resumption| own.earlier_start == container.started_at;
        if self.has_passed_on(task) {
            *observed = ObservedContainer::Absent;
        } else if container.phase == ContainerPhase::Exited && self.status.resumption().is_some_and(is_earlier) {
            *container = unstarted(std::mem::take(container));
        }
    }
}
