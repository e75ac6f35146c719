//! The node's assignment set: the tasks, secrets and configs that the managers have sent to it. The set has a version,
//! called its position, which is used to reject stale updates. This module does no I/O.

use crate::assignment::{self, Assignment, AssignmentId, InvalidUpdate};
use crate::networks::NetworksDelta;
use model::{Data, PayloadId, Task, TaskId};
use rpc::proto::dispatcher as proto;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The version of an assignment set: the sending manager's Raft term, and the log index at which the set was computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Position {
    /// Raft term.
    pub term: u64,
    /// Log index.
    pub index: u64,
    /// The time of the last transaction up to that index, or 0. The agent only returns it to the managers.
    #[serde(default)]
    pub written_at: u64,
    /// The manager's proof for the index and the time, or 0.
    #[serde(default)]
    pub proof: u64,
    /// The end of the swarm's history at that time. The agent only returns it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<model::HistoryMark>,
}

/// The current assignments and their position, which is `None` until the first update arrives.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct AssignmentSet {
    pub(crate) position: Option<Position>,
    assigned: BTreeMap<AssignmentId, Assignment>,
}

/// A parsed assignment message, or several that form one update.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct AssignmentUpdate {
    pub(crate) position: Position,
    /// `None` for a complete set, or the position that an incremental update is based on.
    pub(crate) follows: Option<Position>,
    pub(crate) put: Vec<Assignment>,
    pub(crate) remove: Vec<AssignmentId>,
    /// The changes to networks. They are incremental even if `follows` is `None`: a network that is not named stays
    /// unchanged.
    pub(crate) networks: NetworksDelta,
    /// Whether the next message continues this update.
    pub(crate) more: bool,
}

/// Assembles an update that spans several messages.
#[derive(Debug, Default)]
pub(crate) struct UpdateAssembler(Option<AssignmentUpdate>);

/// The result of applying an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApplyOutcome {
    /// The update was applied. `changed` is `true` if the assignments changed. A new position alone does not count.
    Applied { changed: bool },
    /// The update was rejected because it is older than the current set.
    Stale,
    /// The incremental update was rejected because it is not based on the current set's position.
    Gap,
}

// === impl Position ===

impl From<proto::Position> for Position {
    fn from(p: proto::Position) -> Position {
        Position {
            term: p.term,
            index: p.index,
            written_at: p.written_at,
            proof: p.proof,
            history: p.history.map(Into::into),
        }
    }
}

impl From<Position> for proto::Position {
    fn from(p: Position) -> proto::Position {
        proto::Position {
            term: p.term,
            index: p.index,
            written_at: p.written_at,
            proof: p.proof,
            history: p.history.map(Into::into),
        }
    }
}

impl Position {
    /// Returns whether a set at this position may replace the set at position `have`. Neither the term nor the index
    /// may decrease.
    ///
    /// A higher term alone is not enough. A manager that knows of a new leader but has not caught up with the log sends
    /// a higher term with a lower index. That manager's set is stale and must not remove tasks.
    pub fn may_replace(self, have: Position) -> bool {
        self.term >= have.term && self.index >= have.index
    }
}

// === impl AssignmentUpdate ===

impl AssignmentUpdate {
    pub(crate) fn parse(message: proto::AssignmentsMessage) -> Result<AssignmentUpdate, InvalidUpdate> {
        let position = message.position.ok_or(InvalidUpdate::NoPosition)?.into();
        let follows = match message.kind() {
            proto::assignments_message::Kind::Complete => None,
            proto::assignments_message::Kind::Incremental => {
                Some(message.follows.ok_or(InvalidUpdate::NoPredecessor)?.into())
            }
        };
        let (put, remove) = (assignment::decode_put(&message)?, assignment::decode_removed(&message));
        let networks = NetworksDelta::parse(&message)?;
        Ok(AssignmentUpdate { position, follows, put, remove, networks, more: message.more })
    }
}

// === impl UpdateAssembler ===

impl UpdateAssembler {
    /// Adds the next message, and returns the update once it is complete.
    pub(crate) fn add(&mut self, part: AssignmentUpdate) -> Result<Option<AssignmentUpdate>, InvalidUpdate> {
        let mut assembled = match self.0.take() {
            None => part,
            Some(before) if (before.position, before.follows) != (part.position, part.follows) => {
                return Err(InvalidUpdate::NoContinuation);
            }
            Some(mut before) => {
                before.put.extend(part.put);
                before.remove.extend(part.remove);
                before.networks.extend(part.networks);
                before.more = part.more;
                before
            }
        };
        assignment::check_size(&assembled.put)?;
        assembled.networks.check_size()?;
        if std::mem::take(&mut assembled.more) {
            self.0 = Some(assembled);
            return Ok(None);
        }
        Ok(Some(assembled))
    }
}

// === impl AssignmentSet ===

impl AssignmentSet {
    /// Restores the set from the state file. Only tasks are persisted, and the manager resends the rest.
    pub(crate) fn restored(position: Option<Position>, tasks: Vec<Task>) -> AssignmentSet {
        let assigned = tasks.into_iter().map(Assignment::from).map(|a| (a.id(), a)).collect::<BTreeMap<_, _>>();
        AssignmentSet { position, assigned }
    }

    /// Returns the tasks, sorted by ID.
    pub(crate) fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.assigned.values().filter_map(Assignment::task)
    }

    pub(crate) fn task(&self, id: &TaskId) -> Option<&Arc<Task>> {
        self.assigned.get(&AssignmentId::Task(id.clone()))?.task()
    }

    pub(crate) fn task_mut(&mut self, id: &TaskId) -> Option<&mut Task> {
        let assignment = self.assigned.get_mut(&AssignmentId::Task(id.clone()))?;
        if let Assignment::Task(task) = assignment { Some(Arc::make_mut(task)) } else { None }
    }

    /// Returns the secret and config payloads.
    pub(crate) fn payloads(&self) -> BTreeMap<PayloadId, Data> {
        let payloads = self.assigned.values().filter_map(Assignment::payload);
        payloads.map(|p| (p.id.clone(), p.data.clone())).collect()
    }

    /// Applies an update, or rejects it without changing anything. `accept_stale` disables the check for stale updates.
    /// The simulation tests set this flag to inject a bug and verify that they detect it.
    pub(crate) fn apply(&mut self, update: AssignmentUpdate, accept_stale: bool) -> ApplyOutcome {
        let stale = self.position.is_some_and(|have| !update.position.may_replace(have));
        if stale && !accept_stale {
            return ApplyOutcome::Stale;
        }
        if update.follows.is_some() && update.follows != self.position {
            return ApplyOutcome::Gap;
        }
        let before = update.follows.is_none().then(|| std::mem::take(&mut self.assigned));
        let mut changed = false;
        for id in update.remove {
            changed |= self.assigned.remove(&id).is_some();
        }
        for assignment in update.put {
            let old = self.assigned.insert(assignment.id(), assignment.clone());
            changed |= old.is_none_or(|old| old != assignment);
        }
        self.position = Some(update.position);
        ApplyOutcome::Applied { changed: before.map_or(changed, |b| b != self.assigned) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::{MAX_PAYLOAD_BYTES, MAX_TASKS};
    use crate::testing::{task_id, test_task};
    use model::{Payload, testing};

    fn at(term: u64, index: u64) -> Position {
        Position { term, index, ..Default::default() }
    }

    fn complete(position: Position, tasks: &[u8]) -> AssignmentUpdate {
        AssignmentUpdate {
            position,
            follows: None,
            put: tasks.iter().map(|n| test_task(*n).into()).collect(),
            remove: Vec::new(),
            networks: NetworksDelta::default(),
            more: false,
        }
    }

    fn next(position: Position, follows: Position, put: &[u8], remove: &[u8]) -> AssignmentUpdate {
        AssignmentUpdate {
            remove: remove.iter().map(|n| AssignmentId::Task(task_id(*n))).collect(),
            follows: Some(follows),
            ..complete(position, put)
        }
    }

    fn ids(set: &AssignmentSet) -> Vec<TaskId> {
        set.tasks().map(|t| t.id.clone()).collect()
    }

    #[test]
    fn complete_set_replaces_and_incremental_patches() {
        let mut set = AssignmentSet::default();
        assert_eq!(set.apply(complete(at(1, 5), &[1, 2]), false), ApplyOutcome::Applied { changed: true });
        assert_eq!(set.apply(next(at(1, 7), at(1, 5), &[3], &[1]), false), ApplyOutcome::Applied { changed: true });
        assert_eq!(ids(&set), [task_id(2), task_id(3)]);
        assert_eq!(set.apply(next(at(1, 8), at(1, 7), &[3], &[9]), false), ApplyOutcome::Applied { changed: false });
        assert_eq!(set.apply(complete(at(2, 8), &[2, 3]), false), ApplyOutcome::Applied { changed: false });
        assert_eq!(set.apply(complete(at(2, 9), &[4]), false), ApplyOutcome::Applied { changed: true });
        assert_eq!((ids(&set), set.position), (vec![task_id(4)], Some(at(2, 9))));
    }

    #[test]
    fn stale_update_is_rejected() {
        let mut set = AssignmentSet::default();
        set.apply(complete(at(3, 10), &[1]), false);
        let before = set.clone();
        for position in [at(3, 9), at(2, 11), at(4, 9)] {
            assert_eq!(set.apply(complete(position, &[]), false), ApplyOutcome::Stale, "{position:?}");
            assert_eq!(set.apply(next(position, at(3, 10), &[], &[1]), false), ApplyOutcome::Stale, "{position:?}");
        }
        assert_eq!(set, before);
        // The injected bug accepts a stale set.
        assert_eq!(set.apply(complete(at(3, 9), &[]), true), ApplyOutcome::Applied { changed: true });
    }

    fn payload(n: u8, bytes: usize) -> Payload {
        let of = model::DependencyId::Secret(testing::id(n.into()));
        testing::payload(PayloadId { of, version: 1 }, vec![n; bytes])
    }

    #[test]
    fn payloads_are_added_and_removed_with_the_set() {
        let mut set = AssignmentSet::default();
        let with = |data: &[u8], update: AssignmentUpdate| {
            let data = data.iter().map(|n| payload(*n, 1).into());
            AssignmentUpdate { put: data.chain(update.put.clone()).collect(), ..update }
        };
        let changed = |changed| ApplyOutcome::Applied { changed };
        assert_eq!(set.apply(with(&[1, 2], complete(at(1, 5), &[1])), false), changed(true));
        let revoke = vec![AssignmentId::Payload(payload(1, 1).id)];
        let second = with(&[2, 3], AssignmentUpdate { remove: revoke, ..next(at(1, 6), at(1, 5), &[], &[]) });
        assert_eq!(set.apply(second.clone(), false), changed(true));
        let has = |set: &AssignmentSet| set.payloads().into_keys().collect::<Vec<_>>();
        assert_eq!(has(&set), [payload(2, 1).id, payload(3, 1).id]);
        assert_eq!((set.apply(second, false), has(&set).len()), (ApplyOutcome::Gap, 2));
        // A complete set also replaces the payloads.
        assert_eq!(set.apply(with(&[3], complete(at(1, 7), &[1])), false), changed(true));
        assert_eq!(has(&set), [payload(3, 1).id]);
    }

    // Promise: secret-parts
    #[test]
    fn multipart_update_is_all_or_nothing() {
        let part = |n, more| {
            let put = vec![test_task(n).into(), payload(n, 1).into()];
            AssignmentUpdate { put, more, ..complete(at(1, 5), &[]) }
        };
        let tasks = |update: &AssignmentUpdate| update.put.iter().filter_map(Assignment::task).count();
        let payloads = |update: &AssignmentUpdate| update.put.iter().filter_map(Assignment::payload).count();
        let mut assembler = UpdateAssembler::default();
        assert_eq!(assembler.add(part(1, true)), Ok(None));
        assert_eq!(assembler.add(part(2, true)), Ok(None));
        let assembled = assembler.add(part(3, false)).unwrap().unwrap();
        assert_eq!((tasks(&assembled), payloads(&assembled), assembled.more), (3, 3, false));
        assert_eq!(tasks(&assembler.add(part(4, false)).unwrap().unwrap()), 1, "the assembler starts empty again");
        // Updates must not be interleaved.
        assembler.add(part(1, true)).unwrap();
        assert_eq!(assembler.add(next(at(1, 6), at(1, 5), &[], &[])), Err(InvalidUpdate::NoContinuation));
        // An endless update hits the size limit.
        let large = AssignmentUpdate { put: vec![payload(1, 1_000_000).into()], more: true, ..complete(at(1, 5), &[]) };
        let mut assembler = UpdateAssembler::default();
        let error = (0..1000).find_map(|_| assembler.add(large.clone()).err()).unwrap();
        assert!(matches!(error, InvalidUpdate::TooLarge(bytes) if bytes > MAX_PAYLOAD_BYTES), "{error}");
    }

    #[test]
    fn update_based_on_other_position_is_a_gap() {
        let mut set = AssignmentSet::default();
        assert_eq!(set.apply(next(at(1, 2), at(1, 1), &[1], &[]), false), ApplyOutcome::Gap);
        set.apply(complete(at(1, 5), &[1]), false);
        let before = set.clone();
        assert_eq!(set.apply(next(at(1, 9), at(1, 6), &[2], &[]), false), ApplyOutcome::Gap);
        assert_eq!(set, before);
    }

    // Promise: noise-agent
    #[test]
    fn invalid_message_is_rejected() {
        use proto::{AssignmentsMessage as M, assignments_message::Kind};
        let position = Some(at(1, 1).into());
        let parse = |m| AssignmentUpdate::parse(m);
        assert_eq!(parse(M::default()), Err(InvalidUpdate::NoPosition));
        let no_predecessor = M { position, kind: Kind::Incremental.into(), ..M::default() };
        assert_eq!(parse(no_predecessor), Err(InvalidUpdate::NoPredecessor));
        assert!(matches!(
            parse(M { position, put: vec![vec![0xff, 1].into()], ..M::default() }),
            Err(InvalidUpdate::BadTask(_))
        ));
        // MessagePack for `{"id": "correct horse"}`, which is not a valid payload.
        let bad = b"\x81\xa2id\xadcorrect horse".to_vec();
        let bad = parse(M { position, grant: vec![bad.into()], ..M::default() }).unwrap_err();
        assert!(bad == InvalidUpdate::BadData && !bad.to_string().contains("horse"));
        let many = M { position, put: vec![Default::default(); MAX_TASKS + 1], ..M::default() };
        assert_eq!(parse(many), Err(InvalidUpdate::TooManyTasks(MAX_TASKS + 1)));
    }

    proptest::proptest! {
        /// For any sequence of updates, the position never decreases, and a rejected update changes nothing.
        #[test]
        fn position_never_decreases(updates in proptest::collection::vec((0u64..4, 0u64..6, 0u64..4, 0u64..6, 0u8..3, 0u8..5), 0..40)) {
            let mut set = AssignmentSet::default();
            for (term, index, from_term, from_index, kind, task) in updates {
                let update = match kind {
                    0 => complete(at(term, index), &[task]),
                    1 => next(at(term, index), at(from_term, from_index), &[task], &[]),
                    _ => next(at(term, index), set.position.unwrap_or_default(), &[], &[task]),
                };
                let before = set.clone();
                match set.apply(update, false) {
                    ApplyOutcome::Applied { .. } => {
                        proptest::prop_assert!(before.position.is_none_or(|b| set.position.unwrap().may_replace(b)));
                    }
                    ApplyOutcome::Stale | ApplyOutcome::Gap => proptest::prop_assert_eq!(&set, &before),
                }
            }
        }
    }
}
