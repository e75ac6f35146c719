//! Decides which standbys exist, and which of them get rounds.

use super::needs::{Need, has_current_data, needs};
use control::eligibility::is_down;
use control::volume_moves::Targets;
use model::{Meta, NodeId, NodeState, OperationPhase, Round, RoundFault, Standby, StandbyId, Timestamp, VolumeName};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// How long a node that could not hold the data or run the stack gets no other attempt.
const REJECTION_TIME: Duration = Duration::from_mins(10);
/// How long after a move its source may become the standby.
const RECYCLING_TIME: Duration = Duration::from_hours(1);

/// The next steps for all standbys.
#[derive(Debug, Default)]
pub struct Work {
    /// The standbys to create.
    pub new: Vec<Standby>,
    /// The standbys that get rounds.
    pub active: BTreeSet<StandbyId>,
    /// The standbys whose copies are to be deleted.
    pub obsolete: BTreeSet<StandbyId>,
}

fn is_ready(snapshot: &Snapshot, node: &NodeId) -> bool {
    snapshot.node(node).is_some_and(|node| node.status.state == NodeState::Ready)
}

fn time_of(standby: &Standby) -> Option<Timestamp> {
    standby.round.as_ref().map(|round| round.time)
}

/// Returns true until the operations that move, replace or delete one of the volumes have cleaned up.
fn is_changing<'a>(snapshot: &Snapshot, mut volumes: impl Iterator<Item = &'a VolumeName>) -> bool {
    let changes = |kind: &model::OperationKind| !matches!(kind, model::OperationKind::Backup(_));
    volumes
        .any(|name| snapshot.operations_of(name).any(|own| own.phase != OperationPhase::Finished && changes(&own.kind)))
}

/// Decides the next steps. `new_id` returns the ID of a new standby.
pub fn plan(snapshot: &Snapshot, new_id: &dyn Fn() -> StandbyId, now: Timestamp) -> Work {
    let (mut work, needs) = (Work::default(), needs(snapshot));
    let may_run = snapshot.is_upgraded() && !snapshot.is_rehearsal();
    let is_due = |need: &&Need<'_>| {
        need.obstacle.is_none() && is_ready(snapshot, &need.source) && !is_changing(snapshot, need.group.volumes.iter())
    };
    for need in needs.iter().filter(|_| may_run).filter(is_due) {
        match need.choose(now) {
            Ok(Choice::Existing(standby)) => _ = work.active.insert(standby.id.clone()),
            Ok(Choice::New(node)) => work.new.push(Standby {
                id: new_id(),
                meta: Meta::default(),
                stack: need.stack.to_owned(),
                source: need.source.clone(),
                node,
                volumes: need.group.volumes.clone(),
                round: None,
                failure: None,
                is_closed: false,
            }),
            Err(_) => {}
        }
    }
    let idle = snapshot.standbys().filter(|own| !work.active.contains(&own.id));
    work.obsolete =
        idle.filter(|own| !must_stay(snapshot, own, &needs, &work.active)).map(|own| own.id.clone()).collect();
    work
}

/// Returns true if a standby without rounds may still be needed.
fn must_stay(snapshot: &Snapshot, standby: &Standby, needs: &[Need<'_>], active: &BTreeSet<StandbyId>) -> bool {
    let may_be_last_copy = standby.round.is_some()
        && is_down(snapshot.node(&standby.source))
        && has_current_data(snapshot, standby, &standby.source);
    let awaits_successor = |need: &Need<'_>| {
        let mut successors = snapshot.standbys().filter(|own| need.concerns(own) && active.contains(&own.id));
        // Its own failure keeps the next standby off its node.
        !successors.any(|own| own.failure.is_none() && own.round.is_some() && own.meta.version > standby.meta.version)
    };
    let has_use = standby.round.is_some() || !standby.is_closed;
    is_changing(snapshot, standby.volumes.iter())
        || may_be_last_copy
        || has_use && needs.iter().any(|need| need.concerns(standby) && awaits_successor(need))
}

/// Returns the time at which one move left all of the volumes on the node, if the current data continues those copies.
pub(super) fn left_at(snapshot: &Snapshot, volumes: &BTreeSet<VolumeName>, node: &NodeId) -> Option<Timestamp> {
    let time_of = |name: &VolumeName| {
        let mut copies = snapshot.volume(name)?.unused_copies();
        let copy = copies.find(|own| own.node == node && own.name == name && own.is_redundant() && !own.is_foreign)?;
        Some(copy.staleness?.used_until)
    };
    let time = time_of(volumes.first()?)?;
    volumes.iter().all(|name| time_of(name) == Some(time)).then_some(time)
}

/// Returns true if the node's stale copies of the volumes may become a standby. A user may have kept older ones on purpose.
pub(crate) fn is_recyclable(
    snapshot: &Snapshot,
    volumes: &BTreeSet<VolumeName>,
    node: &NodeId,
    now: Timestamp,
) -> bool {
    left_at(snapshot, volumes, node).is_some_and(|time| now.since(time) < RECYCLING_TIME)
}

/// The place of the next rounds.
enum Choice<'a> {
    Existing(&'a Standby),
    New(NodeId),
}

impl<'a> Need<'a> {
    /// Returns the standby from which the stack could continue: the newest one that has all of the data, on a node that is up.
    pub fn best(&self) -> Option<(&'a Standby, &'a Round)> {
        let complete =
            self.snapshot.standbys().filter(|own| self.concerns(own) && own.volumes.is_superset(&self.group.volumes));
        let usable = complete.filter(|own| self.obstacle.is_none() && is_ready(self.snapshot, &own.node));
        usable.filter_map(|own| Some((own.as_ref(), own.usable_round()?))).max_by_key(|(_, round)| round.time)
    }

    /// Returns the reason why the data gets no rounds, or why the last one has failed.
    pub fn problem(&self, now: Timestamp) -> Option<String> {
        let snapshot = self.snapshot;
        let failures = snapshot.standbys().filter(|own| self.concerns(own)).filter_map(|own| own.failure.as_ref());
        let last_failure = || failures.max_by_key(|failure| failure.at).map(|failure| failure.message.clone());
        let not_upgraded = (!snapshot.is_upgraded()).then(|| "not all nodes run this release yet".to_owned());
        self.obstacle.clone().or(not_upgraded).or_else(|| match self.choose(now) {
            Ok(Choice::Existing(standby)) => standby.failure.as_ref().map(|failure| failure.message.clone()),
            Ok(Choice::New(_)) => last_failure(),
            Err(reason) => reason.or_else(last_failure),
        })
    }

    /// Fails with the reason if no node suits the stack, or without one if each that does has failed lately.
    fn choose(&self, now: Timestamp) -> Result<Choice<'a>, Option<String>> {
        let snapshot = self.snapshot;
        let targets = || Targets::new(snapshot, &self.group, Some(&self.source), |_| true);
        let is_rejected = |own: &&Standby| {
            own.failure.as_ref().is_some_and(|failure| {
                failure.cause == RoundFault::Node && failure.at <= now && now.since(failure.at) < REJECTION_TIME
            })
        };
        let open = snapshot.standbys().map(AsRef::as_ref).filter(|own| {
            self.concerns(own) && own.source == self.source && !own.is_closed && own.volumes == self.group.volumes
        });
        let (rejected, others): (Vec<&Standby>, Vec<&Standby>) = open.partition(is_rejected);
        let suitable = others.iter().filter(|own| targets().validate(&own.node).is_ok());
        if let Some(standby) = suitable.max_by_key(|own| (!own.has_fault(RoundFault::Node), time_of(own))) {
            return Ok(Choice::Existing(standby));
        }
        let taken = rejected.iter().chain(&others).map(|own| own.node.clone()).collect::<BTreeSet<_>>();
        // The source of the last move has most of the data.
        let copies =
            self.group.volumes.first().and_then(|name| snapshot.volume(name)).into_iter().flat_map(|own| &own.copies);
        let left = copies.map(|copy| &copy.node).filter(|node| is_recyclable(snapshot, &self.group.volumes, node, now));
        let left = left.max_by_key(|node| left_at(snapshot, &self.group.volumes, node));
        let node = targets().choose_preferring(left, &taken).map_err(|error| Some(error.to_string()))?;
        if taken.contains(&node) { Err(None) } else { Ok(Choice::New(node)) }
    }
}
