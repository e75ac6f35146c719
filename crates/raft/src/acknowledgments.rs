//! Remembers how far the log of each other member has reached. A member cannot tell that its own disk was restored from
//! an older copy, but the others can, and they then disregard it in elections.

use crate::types::{LogId, TypeConfig};
use openraft::raft::{AppendError, AppendResult, VoteResponse};
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of members whose floors are kept, far more than a group has. The record must fit in one row of the log.
const FLOORS_MAX: usize = 100;

/// A member's statement about its own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogExtent {
    /// A random number that is new for every start of the member.
    pub(crate) run: u64,
    /// The last index at that start. Unlike the current index, it still shows a loss after the member has caught up.
    pub(crate) started_at: Option<u64>,
    /// The last durable index.
    pub(crate) durable: Option<u64>,
}

/// An index that a member has committed and synced. An intact log never ends before it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogFloor {
    run: u64,
    index: Option<u64>,
}

/// One member's knowledge of another's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Testimony {
    floor: Option<LogFloor>,
    /// Whether the member lacked an entry that it had acknowledged to this leader.
    has_reverted: bool,
}

/// The knowledge of all other members. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Acknowledgments(Arc<Mutex<Records>>);

#[derive(Debug, Default)]
struct Records {
    floors: BTreeMap<u64, LogFloor>,
    /// The term and the index of each member's last acknowledgment to this leader.
    matched: BTreeMap<u64, (u64, Option<u64>)>,
    reverted: BTreeSet<u64>,
}

// === impl Testimony ===

impl Testimony {
    /// Returns whether a member with this log has lost entries.
    pub(crate) fn proves_loss(&self, log: LogExtent) -> bool {
        let is_below = |floor: LogFloor| floor.index > if floor.run == log.run { log.durable } else { log.started_at };
        self.has_reverted || self.floor.is_some_and(is_below)
    }

    /// Returns whether the floor was recorded during this run of the member.
    pub(crate) fn is_about_run(&self, run: u64) -> bool {
        self.floor.is_some_and(|floor| floor.run == run)
    }
}

// === impl Acknowledgments ===

impl Acknowledgments {
    /// Returns the part that must survive a restart.
    pub(crate) fn floors(&self) -> BTreeMap<u64, LogFloor> {
        self.0.lock().floors.clone()
    }

    pub(crate) fn restore(&self, floors: BTreeMap<u64, LogFloor>) {
        self.0.lock().floors = floors;
    }

    pub(crate) fn testimony(&self, member: u64) -> Testimony {
        let records = self.0.lock();
        Testimony { floor: records.floors.get(&member).copied(), has_reverted: records.reverted.contains(&member) }
    }

    /// Raises a member's floor, unless that would erase the proof of a loss.
    pub(crate) fn record(&self, member: u64, log: LogExtent, applied: Option<u64>) {
        let known = self.testimony(member);
        let mut records = self.0.lock();
        if !known.proves_loss(log) && (known.floor.is_some() || records.floors.len() < FLOORS_MAX) {
            let index = log.durable.min(applied).max(known.floor.and_then(|floor| floor.index));
            records.floors.insert(member, LogFloor { run: log.run, index });
        }
    }

    /// Forgets the members that have left the group.
    pub(crate) fn retain(&self, is_member: &dyn Fn(&u64) -> bool) {
        let mut records = self.0.lock();
        records.floors.retain(|id, _| is_member(id));
        records.matched.retain(|id, _| is_member(id));
        records.reverted.retain(is_member);
    }

    /// Returns whether a member whose log ends at `last` may take part in an election.
    pub(crate) fn may_vote<RT: AsyncRuntime>(&self, member: u64, last: Option<LogId<RT>>) -> bool {
        self.testimony(member).floor.is_none_or(|floor| floor.index <= last.map(|id| id.index))
    }

    /// Turns the vote of a member that has lost entries into a refusal.
    pub(crate) fn screen_vote<RT: AsyncRuntime>(
        &self,
        member: u64,
        mut response: VoteResponse<TypeConfig<RT>>,
    ) -> VoteResponse<TypeConfig<RT>> {
        response.vote_granted &= self.may_vote::<RT>(member, response.last_log_id);
        response
    }

    /// Returns a function that inspects the results of the appends of `term` that are sent after this call.
    pub(crate) fn observer<RT: AsyncRuntime>(
        &self,
        member: u64,
        term: u64,
    ) -> impl Fn(&AppendResult<TypeConfig<RT>>) + Send + use<RT> {
        let (records, before) = (self.0.clone(), self.0.lock().matched.get(&member).copied());
        let acknowledged = before.filter(|(of, _)| *of == term).and_then(|(_, index)| index);
        move |result| match result {
            Ok(last) => {
                let mut records = records.lock();
                let matched = records.matched.entry(member).or_default();
                *matched = (term, last.map(|id| id.index)).max(*matched);
            }
            Err(AppendError::Conflict { log_id, .. }) if Some(log_id.index) <= acknowledged => {
                records.lock().reverted.insert(member);
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(run: u64, started_at: u64, durable: u64) -> LogExtent {
        LogExtent { run, started_at: Some(started_at), durable: Some(durable) }
    }

    #[test]
    fn only_the_loss_of_committed_and_synced_entries_counts() {
        for (durable, applied) in [(12, 10), (10, 12)] {
            let known = Acknowledgments::default();
            known.record(1, log(7, 0, durable), Some(applied));
            let proves_loss = |log| known.testimony(1).proves_loss(log);
            assert!(!proves_loss(log(8, 10, 10)) && !proves_loss(log(7, 0, 10)));
            assert!(proves_loss(log(7, 0, 9)), "a snapshot of the memory was restored too");
            known.record(1, log(8, 9, 20), Some(20));
            assert!(proves_loss(log(8, 9, 20)), "catching up erases no proof");
            assert!(known.testimony(1).is_about_run(7) && !known.testimony(1).is_about_run(8));
        }
    }
}
