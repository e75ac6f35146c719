//! Decides which node a task may run on, given where its volumes are, and explains why a task has to wait.
//!
//! A pinned volume is a local volume that ties a task to the node with the data. A copy is the volume's data on one
//! node. If that node is lost, the service's volume policy applies: `wait` for the node, `restore` a backup on another
//! node, or `start-empty` on another node.

pub(super) mod groups;

use super::hold::{describe_operation, hold_reason, operation_in_progress};
use super::host_paths::BoundPath;
use super::observe::{Evidence, observe, on_node_loss, relocate};
use super::{is_same_stack, pinned_volumes};
use crate::backup_settings::{ServiceBackup, SwarmBackup};
use crate::eligibility::is_down;
use groups::Groups;
use model::{
    Availability, NodeId, NodeState, OnNodeLoss, OperationKind, Service, ServiceName, Task, TaskSpec, Volume,
    VolumeCopy, VolumeName,
};
use std::collections::BTreeMap;
use std::fmt;
use store::Snapshot;

/// Tracks which nodes have each volume. It starts from a snapshot, and is updated as the current plan places tasks.
pub struct VolumeLocator<'a> {
    pub(crate) snapshot: &'a Snapshot,
    volumes: BTreeMap<VolumeName, Volume>,
    groups: Groups<'a>,
}

/// The nodes that a task's volumes allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlacementTarget {
    /// Any node.
    Any,
    /// Only the node of this volume.
    Node(VolumeLocation),
    /// No node. The message gives the reason and the remedies.
    Blocked(String),
}

/// The outcome of [`VolumeLocator::decide_task`].
pub struct PlacementDecision {
    /// The nodes that the task may run on.
    pub target: PlacementTarget,
    /// The volume copies that the task leaves behind on other nodes if it runs on `target`.
    pub(crate) abandoned: Vec<VolumeLocation>,
    /// The host path that decides the node, because no volume does.
    pub(crate) bound: Option<BoundPath>,
}

/// The copy of a volume that a service uses or would use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeLocation {
    /// The volume's name.
    pub volume: VolumeName,
    /// The copy.
    pub copy: VolumeCopy,
}

/// A reason why a task cannot run on the node of its volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Removed,
    Excluded,
    Drained,
    Down,
    Paused,
    NotReady,
}

// === impl VolumeLocator ===

impl<'a> VolumeLocator<'a> {
    /// Creates a locator that starts from this snapshot.
    pub fn new(snapshot: &'a Snapshot) -> Self {
        VolumeLocator { snapshot, volumes: BTreeMap::new(), groups: Groups::default() }
    }

    pub(crate) fn volume(&mut self, name: &VolumeName) -> &mut Volume {
        self.volumes.entry(name.clone()).or_insert_with(|| observe(self.snapshot, name, Evidence::Assigned))
    }

    /// Records where this plan placed a task, so that other services with the same volumes use the same node.
    pub(crate) fn record_placement(&mut self, task: &Task, service: &Service) {
        let snapshot = self.snapshot;
        pinned_volumes(task, service).for_each(|name| relocate(snapshot, self.volume(&name), task));
        if let Some(node) = task.node_id.as_ref().filter(|_| service.has_one_node()) {
            self.groups.placed.insert(task.service_id.clone(), node.clone());
        }
    }

    /// Returns the node with the current data of the service's first slot, if it is known.
    pub(crate) fn home_node(&mut self, service: &Service) -> Option<NodeId> {
        let name = &service.spec.name;
        let by_volume =
            service.local_mounts(1).find_map(|mount| Some(self.volume(&mount.name).copy_of(name)?.node.clone()));
        by_volume.or_else(|| BoundPath::all(self.snapshot, service, &service.spec.task).next().map(|bound| bound.node))
    }

    /// Decides where a task of the service may run.
    pub fn decide_task(&mut self, service: &Service, task: &Task) -> PlacementDecision {
        if let Some(reason) = hold_reason(self.snapshot, task) {
            return PlacementDecision { target: PlacementTarget::Blocked(reason), abandoned: Vec::new(), bound: None };
        }
        self.decide(service, &task.spec, pinned_volumes(task, service))
    }

    /// Decides where a task with this spec and these pinned volumes may run.
    pub(crate) fn decide(
        &mut self,
        service: &Service,
        spec: &TaskSpec,
        volumes: impl Iterator<Item = VolumeName>,
    ) -> PlacementDecision {
        let (snapshot, name) = (self.snapshot, &service.spec.name);
        let mut locations: Vec<VolumeLocation> = volumes.filter_map(|volume| self.locate(name, spec, volume)).collect();
        // The data that the service has used before comes first.
        locations.sort_by_key(|location| !location.copy.services.contains(name));
        let target = match on_node_loss(snapshot, service) {
            OnNodeLoss::Wait | OnNodeLoss::Restore | OnNodeLoss::Failover => {
                waiting_target(snapshot, service, spec, &locations)
            }
            OnNodeLoss::StartEmpty => self.failover_target(name, spec, &locations),
        };
        match &target {
            PlacementTarget::Any => {}
            PlacementTarget::Node(chosen) => locations.retain(|location| location.copy.node != chosen.copy.node),
            PlacementTarget::Blocked(_) => locations.clear(),
        }
        let bound = BoundPath::all(snapshot, service, spec).next();
        // Only a restore, which a user has asked for, takes the service's own copy away from its host path.
        if let (Some(bound), PlacementTarget::Node(new)) = (&bound, &target)
            && new.copy.node != bound.node
            && !new.copy.services.contains(name)
        {
            let remedy =
                format!("run `swarmlite volume move {} {}`, or remove one of the mounts", new.volume, bound.hostname);
            let target = PlacementTarget::Blocked(format!("{bound}, but {new}; {remedy}"));
            return PlacementDecision { target, abandoned: Vec::new(), bound: None };
        }
        let bound = bound.filter(|_| target == PlacementTarget::Any);
        let blocked = bound.as_ref().and_then(|bound| {
            let obstacle = obstacle(snapshot, spec, &bound.node)?;
            let remedy = match obstacle {
                Obstacle::Removed => "constrain the service to that host once it has joined again".to_owned(),
                _ => obstacle.remedy(&bound.hostname),
            };
            Some(PlacementTarget::Blocked(bound.explain(obstacle.state(), &remedy)))
        });
        PlacementDecision { target: blocked.unwrap_or(target), abandoned: locations, bound }
    }

    /// Returns the service's own copy of the volume. If the service has no copy, returns another service's copy,
    /// preferably one on a node where the task can run.
    pub(crate) fn locate(
        &mut self,
        service: &ServiceName,
        spec: &TaskSpec,
        name: VolumeName,
    ) -> Option<VolumeLocation> {
        let snapshot = self.snapshot;
        let volume = &*self.volume(&name);
        let any_current = || volume.copies.iter().rfind(|copy| !copy.services.is_empty());
        let copy = volume.copy_of(service).or_else(|| reachable(snapshot, spec, volume)).or_else(any_current)?;
        Some(VolumeLocation { copy: copy.clone(), volume: name })
    }

    /// Returns the target of a service whose volume policy is `start-empty`. The target may be a node without the
    /// service's data.
    fn failover_target(
        &mut self,
        service: &ServiceName,
        spec: &TaskSpec,
        locations: &[VolumeLocation],
    ) -> PlacementTarget {
        let snapshot = self.snapshot;
        let obstacle_at = |location: &VolumeLocation| obstacle(snapshot, spec, &location.copy.node);
        // Services that share a copy of a volume stay together. If any of them waits for the copy's node to return, all
        // of them must wait.
        for location in locations {
            let Some(obstacle) = obstacle_at(location).filter(|o| o.is_node_loss()) else { continue };
            let waiting = waiting_services(snapshot, service, location);
            if !waiting.is_empty() {
                return PlacementTarget::Blocked(obstacle.explain(location, "", &waiting));
            }
        }
        let kept = locations.iter().find(|location| !obstacle_at(location).is_some_and(Obstacle::allows_failover));
        let joined = || {
            locations.iter().find_map(|VolumeLocation { volume, .. }| {
                Some(VolumeLocation {
                    copy: reachable(snapshot, spec, self.volume(volume))?.clone(),
                    volume: volume.clone(),
                })
            })
        };
        match kept.cloned().or_else(joined) {
            None => PlacementTarget::Any,
            Some(location) => match obstacle_at(&location) {
                None => PlacementTarget::Node(location),
                Some(obstacle) => PlacementTarget::Blocked(obstacle.explain(&location, "", &[])),
            },
        }
    }
}

/// Returns the target of a service whose volume policy is `wait` or `restore`.
fn waiting_target(
    snapshot: &Snapshot,
    service: &Service,
    spec: &TaskSpec,
    locations: &[VolumeLocation],
) -> PlacementTarget {
    let Some(first) = locations.first() else { return PlacementTarget::Any };
    let mut waiting = vec![Some(service.spec.name.clone())];
    if let Some(other) = locations.iter().find(|location| location.copy.node != first.copy.node) {
        return PlacementTarget::Blocked(format!(
            "{first}, but {other}; a task cannot use volumes on two nodes, so run `swarmlite volume move {} {}`, \
             remove one of the mounts{}",
            other.volume,
            host(&first.copy),
            start_empty_remedy(&waiting, "some of the data")
        ));
    }
    let Some(obstacle) = obstacle(snapshot, spec, &first.copy.node) else {
        return PlacementTarget::Node(first.clone());
    };
    let (volume, state) = (&first.volume, obstacle.state());
    let operation = operation_in_progress(snapshot, volume);
    if let Some(operation) = operation.filter(|o| matches!(o.kind, OperationKind::Move | OperationKind::Restore { .. }))
    {
        return PlacementTarget::Blocked(format!(
            "{first}, which {state}; {}",
            describe_operation(snapshot, volume, operation)
        ));
    }
    // Neither a move nor an empty volume would help.
    if obstacle == Obstacle::Excluded && excludes_all_nodes(snapshot, spec) {
        return PlacementTarget::Blocked(format!(
            "{first}, which {state}, and no other node does; correct the service's placement, or the node's labels"
        ));
    }
    // The node may be serving the volume on the other side.
    if obstacle == Obstacle::Down && crate::history::recorded_fork(snapshot).is_some() {
        return PlacementTarget::Blocked(format!(
            "{first}, which {state} on this side of a split swarm; choose a side first"
        ));
    }
    if obstacle.is_node_loss() {
        waiting.extend(waiting_services(snapshot, &service.spec.name, first));
    }
    let mut data_remedy = match obstacle {
        Obstacle::Down | Obstacle::Removed if on_node_loss(snapshot, service) == OnNodeLoss::Restore => {
            return PlacementTarget::Blocked(match restore_obstacle(snapshot, service, volume, &first.copy) {
                Some(reason) => {
                    let status = obstacle.explain(first, "", &waiting);
                    format!("{status}; the volume cannot be restored automatically: {reason}")
                }
                None => format!("{first}, which {state}; {}", restore_notice(service, volume)),
            });
        }
        Obstacle::Down | Obstacle::Removed if let Some(remedy) = standby_remedy(snapshot, volume, &first.copy.node) => {
            remedy
        }
        Obstacle::Down | Obstacle::Removed if has_backup(snapshot, volume) => restore_remedy(snapshot, service, volume),
        Obstacle::Excluded | Obstacle::Paused => format!(", or {}", first.move_remedy()),
        _ => String::new(),
    };
    let is_usable = |copy: &&VolumeCopy| copy.services.is_empty() && !is_down(snapshot.node(&copy.node));
    let stale = snapshot.volume(volume).and_then(|record| record.copies.iter().rfind(is_usable));
    if let Some(stale) = stale.filter(|_| matches!(obstacle, Obstacle::Down | Obstacle::Removed)) {
        data_remedy += &format!(
            ", or continue from the {} with `swarmlite volume revert --node {} {volume}`",
            if stale.is_foreign() { "original data" } else { "stale copy" },
            host(stale)
        );
    }
    PlacementTarget::Blocked(obstacle.explain(first, &data_remedy, &waiting))
}

/// Names the one command that brings a service back after the loss of its volume's node, and the time of the data.
fn restore_remedy(snapshot: &Snapshot, service: &Service, volume: &VolumeName) -> String {
    let last = snapshot.volume(volume).and_then(|record| record.backup.last_success.as_ref());
    let time = last.map(|backup| backup.time.to_utc_text()).unwrap_or_default();
    let command = match service.spec.labels.get(model::STACK_LABEL).filter(|_| service.progress.data.is_compose) {
        Some(stack) => format!("backup restore {stack}"),
        None => format!("volume restore {volume}"),
    };
    format!(", or continue from the latest backup, of {time}, with `swarmlite {command}`")
}

fn standby_remedy(snapshot: &Snapshot, volume: &VolumeName, source: &model::NodeId) -> Option<String> {
    let usable = snapshot
        .standbys()
        .filter(|own| own.source == *source && own.volumes.contains(volume) && !is_down(snapshot.node(&own.node)));
    let (time, stack) = usable.filter_map(|own| Some((own.usable_round()?.time, &own.stack))).max()?;
    Some(format!(", or continue from the standby, of {}, with `swarmlite stack failover {stack}`", time.to_utc_text()))
}

fn has_backup(snapshot: &Snapshot, volume: &VolumeName) -> bool {
    snapshot.volume(volume).is_some_and(|volume| volume.backup.last_success.is_some())
}

/// Returns the reason why the policy `restore` cannot replace this copy when its node is lost.
pub fn restore_obstacle(
    snapshot: &Snapshot,
    service: &Service,
    volume: &VolumeName,
    copy: &VolumeCopy,
) -> Option<String> {
    if SwarmBackup::of(snapshot).is_none() {
        return Some("the swarm has no backup repository".into());
    }
    if !has_backup(snapshot, volume) {
        return Some("it has no backup".into());
    }
    if let Some(reason) = unpinned_use(snapshot, service, volume, copy) {
        return Some(reason);
    }
    let mut services = copy.services.iter().filter_map(|name| snapshot.service_named(name));
    let other = services.find(|s| on_node_loss(snapshot, s) != OnNodeLoss::Restore && mounts_pinned(s, volume))?;
    Some(format!(
        "{} also uses it, and its swarmlite.volume.on-node-loss policy is not `restore`",
        mention(service, other)
    ))
}

/// Names a service that mounts this copy of a volume without being pinned to it, which rules out moves and restores.
pub fn unpinned_use(snapshot: &Snapshot, owner: &Service, volume: &VolumeName, copy: &VolumeCopy) -> Option<String> {
    let (id, record) = (volume.into(), snapshot.volume(volume));
    let other = snapshot.services_referencing(&id).find(|service| {
        service.local_mounts(1).any(|mount| mount.name == *volume && !mount.is_pinned_in(service))
            && record.and_then(|record| record.copy_of(&service.spec.name)).is_none_or(|own| own.node == copy.node)
    })?;
    Some(format!("{} also mounts it, and is global or has several replicas", mention(owner, other)))
}

/// Refers to `other` in the status of `service`.
fn mention(service: &Service, other: &Service) -> String {
    if is_same_stack(service, other) {
        format!("service {}", other.spec.name)
    } else {
        "a service of another stack".into()
    }
}

/// Returns the status text that announces an automatic restore. The text has no countdown, because every change to a
/// task's status requires a commit.
fn restore_notice(service: &Service, volume: &VolumeName) -> String {
    let wait = ServiceBackup::restore_after_text(&service.spec);
    format!(
        "once the node has been down or removed for {wait}, the volume will be restored on another node from its \
         latest backup; to restore it now, run `swarmlite volume restore {volume}`"
    )
}

/// Returns true if the volume may be one of the service's pinned volumes. A per-slot mount has a different volume name
/// in each slot, so it always counts as a match.
fn mounts_pinned(service: &Service, volume: &VolumeName) -> bool {
    let mut mounts = service.local_mounts(1).filter(|mount| mount.is_pinned_in(service));
    mounts.any(|mount| mount.per_slot || mount.name == *volume)
}

/// Returns the other services that use the copy and wait for its node.
/// A service of another stack is listed without its name.
fn waiting_services(snapshot: &Snapshot, except: &ServiceName, location: &VolumeLocation) -> Vec<Option<ServiceName>> {
    let waits = |service: &Service| {
        on_node_loss(snapshot, service) != OnNodeLoss::StartEmpty && mounts_pinned(service, &location.volume)
    };
    let others = location.copy.services.iter().filter(|name| *name != except);
    let is_known = |other: &Service| snapshot.service_named(except).is_some_and(|own| is_same_stack(own, other));
    let others = others.filter_map(|name| snapshot.service_named(name)).filter(|other| waits(other));
    others.map(|other| is_known(other).then(|| other.spec.name.clone())).collect()
}

/// Returns the newest copy that a service still uses and whose node is usable: not removed, down, drained, or excluded
/// by the spec's placement.
fn reachable<'v>(snapshot: &Snapshot, spec: &TaskSpec, volume: &'v Volume) -> Option<&'v VolumeCopy> {
    let mut current = volume.copies.iter().filter(|copy| !copy.services.is_empty());
    current.rfind(|copy| !obstacle(snapshot, spec, &copy.node).is_some_and(Obstacle::allows_failover))
}

/// Returns true if the spec's constraints and platforms rule out every node of the swarm.
pub(crate) fn excludes_all_nodes(snapshot: &Snapshot, spec: &TaskSpec) -> bool {
    snapshot.nodes().all(|node| obstacle(snapshot, spec, &node.id) == Some(Obstacle::Excluded))
}

fn obstacle(snapshot: &Snapshot, spec: &TaskSpec, id: &NodeId) -> Option<Obstacle> {
    let Some(node) = snapshot.node(id) else { return Some(Obstacle::Removed) };
    if spec.placement.as_ref().is_some_and(|p| !p.is_met_by(node) || !p.allows_platform_of(node)) {
        return Some(Obstacle::Excluded);
    }
    match (node.status.state, node.spec.availability) {
        (_, Availability::Drain) => Some(Obstacle::Drained),
        (NodeState::Down, _) => Some(Obstacle::Down),
        (_, Availability::Pause) => Some(Obstacle::Paused),
        (NodeState::Disconnected | NodeState::Unknown, _) => Some(Obstacle::NotReady),
        (NodeState::Ready, Availability::Active) => None,
    }
}

fn start_empty_remedy(services: &[Option<ServiceName>], data: &str) -> String {
    let command = format!("swarmlite service update --label-add {}=start-empty", OnNodeLoss::LABEL);
    let names: Vec<&str> = services.iter().flatten().take(5).map(ServiceName::as_str).collect();
    match names[..] {
        _ if services.contains(&None) => {
            format!(", or start without {data}: `{command} SERVICE` for each service of the volume, in all stacks")
        }
        [] => String::new(),
        [name] => format!(", or start without {data}: `{command} {name}`"),
        _ => format!(", or start without {data}: `{command} SERVICE` for each of {}, which share it", names.join(", ")),
    }
}

// === impl VolumeLocation ===

/// Returns the host name of the copy's node, or else its ID.
pub fn host(copy: &VolumeCopy) -> &str {
    if copy.hostname.is_empty() { copy.node.as_str() } else { &copy.hostname }
}

impl fmt::Display for VolumeLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {} is on node {}", self.volume, host(&self.copy))
    }
}

impl VolumeLocation {
    /// Returns the status message to show when the scheduler's filters reject the volume's node.
    pub fn rejected(&self, reason: &str) -> String {
        format!(
            "{self}, which cannot run the task ({reason}); correct that on the node, change the service's \
             requirements, or {}",
            self.move_remedy()
        )
    }

    fn move_remedy(&self) -> String {
        format!("move the volume with `swarmlite volume move {} NODE`", self.volume)
    }
}

// === impl Obstacle ===

impl Obstacle {
    /// Returns true if the node is unavailable to every service, regardless of constraints.
    fn is_node_loss(self) -> bool {
        matches!(self, Obstacle::Removed | Obstacle::Drained | Obstacle::Down)
    }

    /// Returns true if a service with the `start-empty` policy responds to this obstacle by moving its task to another
    /// node.
    fn allows_failover(self) -> bool {
        self.is_node_loss() || self == Obstacle::Excluded
    }

    /// Returns the phrase that completes "volume V is on node N, which ...".
    fn state(self) -> &'static str {
        match self {
            Obstacle::Removed => "was removed from the swarm",
            Obstacle::Excluded => "does not match the service's constraints or platform",
            Obstacle::Drained => "is drained",
            Obstacle::Down => "is down",
            Obstacle::Paused => "is paused",
            Obstacle::NotReady => "is not ready",
        }
    }

    fn remedy(self, host: &str) -> String {
        match self {
            Obstacle::Removed => "join that host to the swarm again".into(),
            Obstacle::Excluded => "change the service's placement to allow that node".into(),
            Obstacle::Drained | Obstacle::Paused => format!("run `swarmlite node update --availability active {host}`"),
            Obstacle::Down => "bring the node back".into(),
            Obstacle::NotReady => "the task starts when the node reconnects".into(),
        }
    }

    /// Returns the status message of a task that this obstacle blocks. `waiting` lists the services that must switch to
    /// the `start-empty` policy before the task can start on another node. `data_remedy` suggests a move or restore, if
    /// one is possible. It precedes the `start-empty` remedy, which abandons the data.
    fn explain(self, location: &VolumeLocation, data_remedy: &str, waiting: &[Option<ServiceName>]) -> String {
        let remedy = self.remedy(host(&location.copy));
        let start_empty = if self.allows_failover() { start_empty_remedy(waiting, "the data") } else { String::new() };
        format!("{location}, which {}; {remedy}{data_remedy}{start_empty}", self.state())
    }
}
