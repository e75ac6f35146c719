//! A machine that can lose power and return from a copy, and what an observer can see of it.

use crate::event;
use crate::layer3::disk::SimDisk;
use crate::layer3::host::SimHost;
use crate::layer3::volume_checker::{SERVICE_LABEL, TASK_LABEL};
use api::LocalState;
use engine::{ContainerPhase, ContainerState, Volumes as _};
use model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The name of the service with the volume.
pub(super) const DATABASE: &str = "db";
/// The name of its volume.
pub(super) const VOLUME: &str = "data";

pub(super) struct Machine {
    pub host: Arc<SimHost>,
    /// `None` while the machine is off.
    pub up_since: Option<Duration>,
    /// The Raft ID and the term with which it leads, and when that was first seen.
    pub leadership: Option<((u64, u64), Duration)>,
    /// Whether the last write through it has failed.
    pub refuses_writes: bool,
    last_summary: String,
}

/// A provider's snapshot of a machine.
#[derive(Clone)]
pub(super) struct MachineCopy {
    disk: SimDisk,
    volumes: BTreeMap<String, Vec<String>>,
    containers: BTreeSet<String>,
    pub is_member: bool,
    pub is_manager: bool,
}

// === impl Machine ===

impl Machine {
    pub(super) fn new(host: Arc<SimHost>) -> Machine {
        let up_since = Some(Duration::ZERO);
        Machine { host, up_since, leadership: None, refuses_writes: false, last_summary: String::new() }
    }

    pub(super) fn state(&self) -> Option<Snapshot> {
        Some(self.host.node()?.watch_manager()?.store.local())
    }

    pub(super) fn view(&self) -> Option<raft::RaftView> {
        Some(self.host.node()?.watch_manager()?.raft.borrow().clone())
    }

    pub(super) fn local_state(&self) -> Option<LocalState> {
        Some(self.host.node()?.local_view().state)
    }

    pub(super) fn node_id(&self) -> Option<NodeId> {
        self.host.node()?.local_view().node_id
    }

    /// Returns whether the machine is on and has a membership. A daemon that is still starting may have one.
    pub(super) fn is_member(&self) -> bool {
        self.up_since.is_some() && self.local_state() != Some(LocalState::Inactive)
    }

    /// Returns whether the machine is a manager, or reports an error and may therefore be one.
    pub(super) fn may_be_manager(&self) -> bool {
        matches!(self.local_state(), Some(LocalState::Manager | LocalState::Error(_)))
    }

    /// Returns the running containers of tasks.
    pub(super) fn running(&self) -> impl Iterator<Item = ContainerState> + use<> {
        let is_running = |c: &ContainerState| c.phase == ContainerPhase::Running && c.labels.contains_key(TASK_LABEL);
        self.host.engine.containers().into_iter().filter(is_running)
    }

    pub(super) fn database(&self) -> Option<ContainerState> {
        self.running().find(|container| container.labels.get(SERVICE_LABEL).is_some_and(|name| name == DATABASE))
    }

    /// Returns the manager's record of a container's task.
    pub(super) fn task_of(&self, container: &ContainerState) -> Option<Arc<model::Task>> {
        self.state()?.task(&crate::layer3::checker::task_of(container)?).cloned()
    }

    /// Notes a new leadership, and traces what has changed.
    pub(super) fn observe(&mut self, now: Duration) {
        let view = self.view();
        let leads = view.as_ref().filter(|view| view.role == raft::Role::Leader).map(|view| (view.raft_id, view.term));
        if leads != self.leadership.map(|(known, _)| known) {
            self.leadership = leads.map(|leads| (leads, now));
        }
        let raft = view.map(|view| format!(", {:?} {:x} of {:x?}", view.role, view.raft_id, view.voters));
        let is_paused = self.state().is_some_and(|state| control::outdated_state::is_paused(&state));
        let local = self.local_state().map_or("without a daemon".into(), |state| format!("{state:?}"));
        let summary = format!("{local}{}{}", raft.unwrap_or_default(), if is_paused { ", paused" } else { "" });
        if summary != self.last_summary {
            event!(self.host.name, "is {summary}");
            self.last_summary = summary;
        }
    }

    /// Describes everything that helps to explain a failure.
    pub(super) fn describe(&self) -> String {
        let engine = &self.host.engine;
        let mut lines =
            vec![format!("{} ({}, {:?}): {}", self.host.name, self.host.ip, self.node_id(), self.last_summary)];
        lines.extend(self.host.node().and_then(|node| node.watch_session()).map(|session| {
            let session = session.borrow();
            let managers: Vec<_> = session.managers.iter().map(|(_, address)| address).collect();
            format!("session: connected {}, managers {managers:?}", session.connected)
        }));
        lines.extend(
            engine
                .containers()
                .iter()
                .filter(|c| c.labels.contains_key(TASK_LABEL))
                .map(|container| format!("container {}: {:?}", container.name, container.phase)),
        );
        for name in engine.volume_names() {
            let writes = engine.volume_content(&name).unwrap_or_default();
            lines.push(format!("engine volume {name}: {} writes, the last is {:?}", writes.len(), writes.last()));
        }
        lines.extend(self.view().map(|view| {
            let raft::RaftView { term, leader, last_applied, last_log, learners, broken, .. } = view;
            format!(
                "raft: term {term}, leader {leader:x?}, applied {last_applied:?}, log {last_log:?}, learners \
                 {learners:x?}, broken {broken:?}"
            )
        }));
        lines.extend(self.state().iter().flat_map(describe_state));
        lines.join("\n    ")
    }

    pub(super) fn copy(&self) -> MachineCopy {
        let engine = &self.host.engine;
        let with_content = |name: String| Some((name.clone(), engine.volume_content(&name)?));
        MachineCopy {
            disk: self.host.disk.copy(),
            volumes: engine.volume_names().into_iter().filter_map(with_content).collect(),
            containers: engine.containers().into_iter().map(|container| container.id).collect(),
            is_member: self.node_id().is_some(),
            is_manager: self.view().is_some(),
        }
    }

    pub(super) fn power_off(&mut self, sim: &mut turmoil::Sim<'_>) {
        let host = &self.host;
        event!(host.name, "loses power");
        host.forget_daemon();
        sim.crash(host.name.as_str());
        host.engine.faults().stop_engine(true);
        host.engine.faults().lose_files();
        host.engine.stop_keepers();
        // Without a daemon the engine does nothing, and a restore needs it.
        host.engine.faults().start_engine();
        host.network.lose_power();
        host.disk.crash();
        self.up_since = None;
    }

    pub(super) fn power_on(&mut self, sim: &mut turmoil::Sim<'_>) {
        event!(self.host.name, "gets power");
        self.up_since = Some(sim.elapsed());
        sim.bounce(self.host.name.as_str());
    }
}

fn describe_state(state: &Snapshot) -> Vec<String> {
    let name = |id: &NodeId| state.node(id).and_then(|node| Some(node.description.as_ref()?.hostname.clone()));
    let mut lines = vec![format!("state: index {}, {} configs", state.index(), state.configs().count())];
    lines.extend(state.nodes().map(|node| {
        let (host, status) = (name(&node.id).unwrap_or_default(), &node.status);
        let newer = status.newer_state.as_ref().map(|newer| format!("{newer:?}")).unwrap_or_default();
        format!("node {host}: {:?}, {:?} {} {newer}", node.spec.role, status.state, status.message)
    }));
    lines.extend(state.tasks().filter(|task| task.should_run() || task.has_local_volumes()).map(|task| {
        let (host, status) = (task.node_id.as_ref().and_then(name).unwrap_or_default(), &task.status);
        let wish = if task.should_run() { "should run" } else { "should not run" };
        format!("task {}.{} on {host}: {wish}, {:?} {}", task.service_name, task.id, status.state, status.message)
    }));
    lines.extend(
        state
            .volumes()
            .flat_map(|volume| &volume.copies)
            .map(|copy| format!("copy on {}: used by {:?}, {:?}", copy.hostname, copy.services, copy.staleness)),
    );
    lines
}

// === impl MachineCopy ===

impl MachineCopy {
    /// Writes the copy to a machine that is off. Containers that were removed since do not return.
    pub(super) async fn restore(self, host: Arc<SimHost>) -> Result<(), String> {
        host.disk.restore(&self.disk);
        for container in host.engine.containers().iter().filter(|container| !self.containers.contains(&container.id)) {
            host.engine.faults().remove_container(&container.id);
        }
        for name in host.engine.volume_names().iter().filter(|name| !self.volumes.contains_key(*name)) {
            let name = name.parse().expect("the engine's names are valid");
            host.engine.volume_remove(&name).await.map_err(|error| format!("failed to remove {name}: {error:?}"))?;
        }
        for (name, writes) in &self.volumes {
            host.engine.put_volume(name, &writes.iter().map(String::as_str).collect::<Vec<_>>());
        }
        Ok(())
    }
}
