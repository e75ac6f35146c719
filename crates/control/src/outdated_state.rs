//! Nodes that have seen a state which no manager has, because the managers' disks were restored or a cluster was forced.
//!
//! If such a node's branch has not lost ([`crate::history`]), it gets no session, so it leaves its containers alone. The
//! leader pauses everything that acts on the state, because it could start a database on old data.
//! `init --force-new-cluster` continues. A node whose branch has lost gets a session, but only after the swarm has
//! recorded the volumes that had moved to it. See ADR 24.

#[cfg(test)]
mod tests;

use crate::alert_kind::one_line;
use crate::history::{self, HistoryReport, NodeCondition, Verdict, YieldReason};
use crate::volume_location::{Evidence, node_name, observe};
use model::{
    HistoryMark, NewerState, Node, NodeId, NodeState, ReplacedCopy, ServiceName, Staleness, Task, TaskCause, TaskId,
    TaskState, TaskStatus, TaskSummary, Timestamp, Volume, VolumeCopy, VolumeName, WriteLoss,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Change, Kind, Snapshot, Transaction};

/// The cause and the remedy, for every status.
pub const MESSAGE: &str = "the swarm's state was restored from an older copy, so no task is started or stopped on the \
    nodes that have seen a newer one; to see what is newer and continue, run `swarmlite init --force-new-cluster` on a \
    manager";

/// How long the leader waits for the nodes before it acts on a state that may be outdated. An agent's search for a
/// manager, its backoff and the manager's search for the agent's history fit into it.
pub const WITNESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after a branch has lost in which a node's copy of a volume can replace the one in the state.
const ADOPTION_PERIOD: Duration = Duration::from_secs(600);

/// The maximum number of changes that are described for one node.
const CHANGES_MAX: usize = 50;
/// The maximum number of moved volumes that are recorded for one node.
const MOVED_MAX: usize = 1000;

fn witnesses(state: &Snapshot) -> impl Iterator<Item = (&Node, &NewerState)> {
    state.nodes().filter_map(|node| Some((&**node, node.status.newer_state.as_deref()?)))
}

/// Returns whether any node reports a newer state.
pub fn is_reported(state: &Snapshot) -> bool {
    witnesses(state).next().is_some()
}

/// Returns whether the leader must not act on the state.
pub fn is_paused(state: &Snapshot) -> bool {
    witnesses(state).any(|(_, newer)| newer.is_proven)
}

/// Returns whether a task that starts from an outdated state could harm data: by using an old copy of a volume, or by
/// running beside a task that the state lacks.
pub fn has_data_at_stake(state: &Snapshot) -> bool {
    state.volumes().next().is_some() || state.services().any(|service| service.never_runs_twice())
}

/// Returns whether the leader must wait for the nodes of a branch that was just found or has just lost, because a volume
/// may have moved to one of them.
pub fn awaits_witnesses(state: &Snapshot, now: Timestamp) -> bool {
    let Some(forks) = state.cluster().map(|cluster| &cluster.forks) else { return false };
    forks.noticed_at != Timestamp(0)
        && now.since(forks.noticed_at).max(forks.noticed_at.since(now)) < WITNESS_TIMEOUT
        && has_data_at_stake(state)
        && (!forks.rivals.is_empty() || state.nodes().any(|node| node.status.state != NodeState::Ready))
}

/// Returns whether a user's change would have no effect during the pause. Nodes and settings can still be changed.
pub fn blocks(state: &Snapshot, tx: &Transaction) -> bool {
    let kind = |change: &Change| match change {
        Change::Put(object) => object.kind(),
        Change::Remove(id) => id.kind(),
    };
    let kinds = || tx.changes.iter().map(kind);
    !kinds().any(|kind| kind == Kind::Node) && kinds().any(|kind| kind != Kind::Cluster) && is_paused(state)
}

/// Lists what is newer than the state, and what happens to it when the swarm continues.
pub fn describe(state: &Snapshot) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, newer) in witnesses(state) {
        let name = node_name(state, &node.id);
        for (volume, service) in &newer.moved_volumes {
            lines.push(one_line(&format!(
                "{name}: volume {volume} has moved here; service {service} will keep using this copy"
            )));
        }
        match &newer.changes {
            None => lines.push(format!("{name}: the node has not listed its tasks; see `docker ps` there")),
            Some(changes) if changes.is_empty() => lines.push(format!("{name}: its tasks match the state")),
            Some(changes) => lines.extend(changes.iter().map(|change| format!("{name}: {change}"))),
        }
    }
    if !lines.is_empty() {
        let absent =
            state.nodes().filter(|node| node.status.state != NodeState::Ready && node.status.newer_state.is_none());
        lines.extend(
            absent.map(|node| {
                format!("{}: the node is not connected, and may have newer data", node_name(state, &node.id))
            }),
        );
    }
    lines
}

/// Adds to `newer` how the active tasks of a node differ from the state.
fn compare(state: &Snapshot, node: &NodeId, tasks: &[TaskSummary], newer: &mut NewerState) {
    let (mut changes, mut moved) = (BTreeSet::new(), BTreeSet::new());
    let unknown = || tasks.iter().filter(|task| state.task(&task.id).is_none());
    let is_current = |task: &&TaskSummary| task.past_volumes.is_empty();
    for TaskSummary { service, spec_version, image, .. } in unknown().filter(is_current) {
        changes.insert(match state.service_named(service) {
            None => {
                format!("service {service} is newer than the state; its tasks will stop, and its named volumes stay")
            }
            Some(known) if known.spec_version != *spec_version => {
                let old = known.spec.task.container().map_or("", |container| &container.image);
                format!(
                    "service {service} was updated (image {image}); it will return to its earlier version (image {old})"
                )
            }
            Some(_) => format!("service {service} has newer tasks, which will be replaced"),
        });
    }
    for task in unknown() {
        let TaskSummary { service, slot, created_at, .. } = task;
        let has_moved = |name: &&VolumeName| {
            // A replica that was added since has started with an empty volume of the same name.
            let slots = state.tasks_mounting(name).filter(|task| task.service_name == *service).map(|task| task.slot);
            // A volume that has been here and has moved on may be lost there, and this copy is then the newest.
            let is_older = |copy: &VolumeCopy| copy.node != *node && (is_current(&task) || copy.since < *created_at);
            *slot <= slots.max().unwrap_or(1)
                && observe(state, name, Evidence::Started).copy_of(service).is_some_and(is_older)
        };
        for name in task.volumes.iter().chain(&task.past_volumes).filter(has_moved).take(MOVED_MAX - moved.len()) {
            moved.insert((name.clone(), service.clone()));
            let used_at = newer.used_at.entry(name.clone()).or_default();
            *used_at = *created_at.max(used_at);
        }
    }
    newer.used_at.retain(|_, at| *at != Timestamp(0));
    let services = tasks.iter().filter(is_current).map(|task| &task.service).collect::<BTreeSet<_>>();
    for task in state.tasks_on_node(node).filter(|task| task.is_active() && !services.contains(&task.service_name)) {
        let data = if task.has_local_volumes() { ", and its volumes here may be outdated" } else { "" };
        changes.insert(format!("service {} no longer runs here{data}; it will start again", task.service_name));
    }
    let omitted = (changes.len() > CHANGES_MAX).then(|| format!("and {} more", changes.len() - CHANGES_MAX));
    newer.changes = Some(changes.iter().take(CHANGES_MAX).map(|line| one_line(line)).chain(omitted).collect());
    newer.moved_volumes = moved.into_iter().collect();
}

/// A node that has seen a state which the swarm lacks.
#[derive(Debug, Clone)]
pub struct Witness<'a> {
    /// The node.
    pub node: &'a Node,
    /// The end of the history that it has seen. Releases up to 0.5.0 keep none.
    pub mark: Option<HistoryMark>,
    /// Its position, and whether a manager has signed that.
    pub evidence: NewerState,
    /// Its tasks, unless it runs an earlier release and has not listed them.
    pub tasks: Option<&'a [TaskSummary]>,
    /// Whether its branch still has managers, and has not lost.
    pub is_on_other_side: bool,
}

/// Decides whether a witness gets a session, and adds what it has reported to `tx`.
pub fn admit(state: &Snapshot, witness: Witness<'_>, tx: &mut Transaction) -> bool {
    let Witness { node, mark, evidence: mut newer, tasks, is_on_other_side } = witness;
    tasks.inspect(|tasks| compare(state, &node.id, tasks, &mut newer));
    if is_on_other_side {
        // The managers decide about the fork. Until then, this side must not start a database on a copy that is only older.
        let is_running = |task: &Task| task.status.state == TaskState::Running && ready_since(state, task).is_some();
        let is_at_risk = |(name, _): &(VolumeName, ServiceName)| {
            is_unchanged_since_fork(state, name) && !state.tasks_mounting(name).any(|task| is_running(task))
        };
        let recorded = node.status.newer_state.as_deref().cloned();
        set_evidence(node, newer.moved_volumes.iter().any(is_at_risk).then(|| recorded.unwrap_or(newer.clone())), tx);
        return false;
    }
    tasks.filter(|_| newer.is_proven).inspect(|tasks| await_unknown_tasks(state, &node.id, tasks, tx));
    let condition = NodeCondition::with_quorum(state);
    let own = HistoryReport::of_manager(node.id.clone(), 0, String::new(), condition, state);
    let verdict = mark.map(|_| history::compare(&own, &HistoryReport::of_witness(node.id.clone(), mark)));
    let (is_admitted, may_have_moved) = match verdict {
        Some(Verdict::Prevails(YieldReason::Overruled | YieldReason::GivenUp)) => (true, true),
        // A move would have been a change, so any copy that the node has is an old one.
        Some(Verdict::Prevails(_) | Verdict::Same | Verdict::Descendant) => (true, false),
        Some(Verdict::Ancestor | Verdict::Yields(_) | Verdict::Contested { .. }) | None => (false, false),
    };
    if !is_admitted {
        // A complete record is never rewritten, which limits the writes that a node can cause.
        let recorded = node.status.newer_state.as_deref();
        set_evidence(node, Some(recorded.filter(|old| old.changes.is_some()).cloned().unwrap_or(newer)), tx);
        tasks.inspect(|tasks| end_missing_tasks(state, &node.id, tasks, tx));
        return false;
    }
    let overruled_at =
        mark.and_then(|mark| own.forks.overruled_at(mark.epoch).or(own.forks.overruled_at(mark.changed_epoch)));
    let lost_at = overruled_at.or(own.forks.forced.map(|(_, at)| at));
    let is_in_use = |task: &Task, lost_at: Timestamp| {
        // A side that has prevailed knew which of its tasks ran, even if it has stopped, and only now learns of a reboot.
        // The statuses in a forced cluster's state are outdated.
        let was_ready = overruled_at.is_some() && ready_since(state, task).is_some_and(|since| since < lost_at);
        let was_running =
            task.status.state == TaskState::Running || task.should_run() && task.meta.updated_at >= lost_at;
        task.has_started() && (task.meta.created_at > lost_at || was_ready && was_running)
    };
    let mut places = VolumePlaces::new(state);
    for (name, service) in newer.moved_volumes.iter().filter(|_| newer.is_proven) {
        let is_unused = |lost_at: Timestamp| {
            tx.at.since(lost_at) < ADOPTION_PERIOD
                && (overruled_at.is_none() || is_unchanged_since_fork(state, name))
                && !state.tasks_mounting(name).any(|task| is_in_use(task, lost_at))
        };
        // Restored managers may have started the service on its old copy again.
        let was_used_again = || {
            let since = observe(state, name, Evidence::Started).copy_of(service).map(|copy| copy.since);
            newer.used_at.get(name).copied() > since
        };
        let has_lost_writes = match may_have_moved {
            true => !(lost_at.is_some_and(is_unused) && places.adopt(node, &newer, name, service, tx.at)),
            false => was_used_again(),
        };
        if has_lost_writes {
            places.report_loss(node, name, tx.at);
        }
    }
    places.write(tx);
    set_evidence(node, None, tx);
    true
}

/// Returns since when the task's node has been ready.
fn ready_since(state: &Snapshot, task: &Task) -> Option<Timestamp> {
    let status = &state.node(task.node_id.as_ref()?)?.status;
    (status.state == NodeState::Ready).then_some(status.since)
}

/// Returns whether the other branch has this record of the volume in its history. Its copy may otherwise be an earlier one.
fn is_unchanged_since_fork(state: &Snapshot, name: &VolumeName) -> bool {
    let common_until = state.cluster().map_or(0, |cluster| cluster.forks.common_until);
    state.volume(name).is_some_and(|volume| volume.meta.version <= common_until)
}

/// Records or clears a node's evidence, unless that changes nothing.
pub fn set_evidence(node: &Node, newer: Option<NewerState>, tx: &mut Transaction) {
    if node.status.newer_state.as_deref() != newer.as_ref() {
        let mut node = node.clone();
        node.status.message = newer.as_ref().map_or("", |_| MESSAGE).to_owned();
        (node.status.state, node.status.since) = (NodeState::Disconnected, tx.at);
        node.status.newer_state = newer.map(Box::new);
        tx.update(node);
    }
}

/// Ends the tasks that the state counts as running, although their node does not. Without a session, it sends no statuses.
fn end_missing_tasks(state: &Snapshot, node: &NodeId, tasks: &[TaskSummary], tx: &mut Transaction) {
    let live = tasks.iter().filter(|task| !task.has_ended).map(|task| &task.id).collect::<BTreeSet<_>>();
    let running = state.tasks_on_node(node).filter(|task| task.should_run() && task.status.state == TaskState::Running);
    for task in running.filter(|task| !live.contains(&task.id)) {
        let mut task = Task::clone(task);
        (task.status.state, task.status.at, task.status.cause) =
            (TaskState::Failed, tx.at, Some(TaskCause::Interrupted));
        task.status.err = "the node no longer runs this task, and has seen a newer state than the swarm has".to_owned();
        tx.update(task);
    }
}

/// Records the node's unknown tasks of services that must never run twice, as tasks that are stopping. Their slots then
/// wait for them. A task with a local volume needs no record, because its replacement follows the volume to this node.
fn await_unknown_tasks(state: &Snapshot, node: &NodeId, tasks: &[TaskSummary], tx: &mut Transaction) {
    let is_unknown = |task: &&TaskSummary| !task.has_ended && state.task(&task.id).is_none();
    let has_no_volume = |task: &&TaskSummary| task.volumes.is_empty() && task.past_volumes.is_empty();
    let mut slots = BTreeSet::new();
    for task in tasks.iter().filter(is_unknown).filter(has_no_volume) {
        let service = state.service_named(&task.service).filter(|service| service.never_runs_twice());
        let mut siblings = service.into_iter().flat_map(|service| state.tasks_of_service(&service.id));
        let sibling = siblings.find(|sibling| sibling.slot == task.slot && sibling.for_node.is_none());
        if let Some(sibling) = sibling.filter(|_| slots.insert((&task.service, task.slot))) {
            tx.create(Task {
                id: task.id.clone(),
                node_id: Some(node.clone()),
                desired: TaskState::Shutdown,
                status: TaskStatus { state: TaskState::Running, at: tx.at, ..TaskStatus::default() },
                generic: Vec::new(),
                attachments: Vec::new(),
                failover: Default::default(),
                parked: None,
                stop_timeout: None,
                run_after: None,
                ..Task::clone(sibling)
            });
        }
    }
}

/// Ends the pause. Volumes that have moved stay where they are, and their previous copies become stale.
pub fn resume(state: &Snapshot, tx: &mut Transaction) {
    let mut places = VolumePlaces::new(state);
    let claims =
        witnesses(state).flat_map(|(node, newer)| newer.moved_volumes.iter().map(move |moved| (node, newer, moved)));
    let mut claims = Vec::from_iter(claims);
    // If a volume has moved several times, it ends on the node that has used it last.
    claims.sort_by_key(|(_, newer, (name, _))| newer.used_at.get(name).copied().unwrap_or(Timestamp(u64::MAX)));
    for (node, newer, (name, service)) in claims {
        if !places.adopt(node, newer, name, service, tx.at) {
            places.report_loss(node, name, tx.at);
        }
    }
    for (node, _) in witnesses(state) {
        let mut node = node.clone();
        (node.status.newer_state, node.status.message) = (None, String::new());
        tx.update(node);
    }
    places.write(tx);
}

/// The pending changes to the records of volumes.
struct VolumePlaces<'a> {
    state: &'a Snapshot,
    volumes: BTreeMap<VolumeName, Volume>,
    /// The tasks that would count as evidence that the data is still at its previous place, and their versions.
    stale_tasks: BTreeMap<&'a TaskId, u64>,
}

impl<'a> VolumePlaces<'a> {
    fn new(state: &'a Snapshot) -> Self {
        VolumePlaces { state, volumes: BTreeMap::new(), stale_tasks: BTreeMap::new() }
    }

    fn volume(&mut self, name: &VolumeName) -> &mut Volume {
        self.volumes.entry(name.clone()).or_insert_with(|| observe(self.state, name, Evidence::Started))
    }

    /// Makes the node's copy the service's. Returns false if the node has used it only before the current copy was made.
    fn adopt(
        &mut self,
        node: &Node,
        seen: &NewerState,
        name: &VolumeName,
        service: &ServiceName,
        now: Timestamp,
    ) -> bool {
        let (state, used_at) = (self.state, seen.used_at.get(name).copied());
        let volume = self.volume(name);
        let Some(old) = volume.copy_of(service).filter(|copy| copy.node != node.id).cloned() else { return true };
        if used_at.is_some_and(|used_at| used_at < old.since) {
            return false;
        }
        let origin = volume.copy_on(&node.id).map(|copy| copy.origin.clone()).unwrap_or_default();
        let merged = volume.copies.extract_if(.., |copy| copy.node == old.node || copy.node == node.id);
        let services = merged.flat_map(|copy| copy.services).collect();
        volume.copies.push(VolumeCopy { origin, services, ..copy_on(node, used_at.unwrap_or(now)) });
        volume.replaced.retain(|copy| copy.node != node.id || copy.name != *name);
        let (hostname, origin) = (old.hostname, old.origin);
        let replaced =
            ReplacedCopy { node: old.node, hostname, name: name.clone(), replaced_at: now, origin, staleness: None };
        volume.replaced.push(replaced);
        let tasks = state.tasks_mounting(name).filter(|task| old.services.contains(&task.service_name));
        self.stale_tasks.extend(tasks.map(|task| (&task.id, task.meta.version)));
        true
    }

    /// Records that the node has a copy with writes that the services lack, which raises the alert `writes-lost`.
    fn report_loss(&mut self, node: &Node, name: &VolumeName, now: Timestamp) {
        let new = copy_on(node, now);
        let volume = self.volume(name);
        volume.replaced.retain(|copy| copy.node != node.id || copy.name != *name);
        if volume.copy_on(&node.id).is_none() {
            volume.copies.push(new);
        }
        let is_unreported = |copy: &&mut VolumeCopy| copy.staleness.is_none_or(|old| old.loss != Some(WriteLoss::Fork));
        let copies = volume.copies.iter_mut().filter(|copy| copy.node == node.id && copy.services.is_empty());
        for copy in copies.filter(is_unreported) {
            copy.staleness = Some(Staleness { used_until: now, has_unique_writes: true, loss: Some(WriteLoss::Fork) });
        }
    }

    fn write(self, tx: &mut Transaction) {
        for (name, volume) in self.volumes {
            match self.state.volume(&name) {
                Some(stored) if **stored == volume => continue,
                Some(_) => tx.update(volume),
                None => tx.create(volume),
            };
        }
        for (id, version) in self.stale_tasks {
            tx.remove(id, version);
        }
    }
}

/// Returns a copy on the node that no service uses.
fn copy_on(node: &Node, since: Timestamp) -> VolumeCopy {
    VolumeCopy {
        node: node.id.clone(),
        hostname: node.description.as_ref().map_or(node.id.to_string(), |own| own.hostname.clone()),
        engine_id: node.description.as_ref().map(|own| own.engine.id.clone()).unwrap_or_default(),
        since,
        origin: Default::default(),
        services: Default::default(),
        staleness: None,
    }
}
