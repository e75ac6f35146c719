//! What the loops of one service see and ask for.

use crate::dirty::SpecMatchCache;
use crate::eligibility::{Eligibility, eligibility};
use crate::{InjectedBugs, inherit};
use model::{Inherited, Service, SlotKey, Task, Timestamp};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// What the loops of one service see and ask for.
pub(crate) struct ServiceContext<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) now: Timestamp,
    pub(crate) service: &'a Service,
    /// Slots that may be opened, closed or updated: more would not fit the transaction.
    pub(crate) slot_budget: usize,
    pub(crate) wakes: Vec<Timestamp>,
    /// Of a job: the runs that go on.
    pub(crate) runs: BTreeSet<u64>,
    /// Simulation only: all off unless it turns one on.
    pub(crate) bugs: InjectedBugs,
    /// What the specs of its tasks mean.
    pub(crate) spec_cache: SpecMatchCache,
    /// Why no task gets a node: the service is new, and comes after others.
    pub(crate) blocked_reason: Option<&'a str>,
    /// What new tasks take from the service and the cluster besides the task's spec.
    pub(crate) inherited: OnceCell<Option<Arc<Inherited>>>,
}

// === impl ServiceContext ===

impl ServiceContext<'_> {
    /// What a new task takes over besides the spec.
    pub(crate) fn inherited(&self) -> Option<Arc<Inherited>> {
        // Most looks make no task.
        self.inherited.get_or_init(|| inherit::inherited(self.snapshot, &self.service.spec)).clone()
    }

    /// True when `span` has passed since `start`; otherwise asks to be woken then. A clock that went back by more than the
    /// span counts as passed: better early than never.
    pub(crate) fn has_elapsed(&mut self, start: Timestamp, span: Duration) -> bool {
        self.is_due(start.plus(span), span)
    }

    /// The same, when only the end is known.
    pub(crate) fn is_due(&mut self, at: Timestamp, span: Duration) -> bool {
        // A start that lies a little ahead is another machine's, or the clock went back by as much.
        let due = at <= self.now || at.since(self.now) > span.saturating_mul(2);
        if !due {
            self.wakes.push(at);
        }
        due
    }

    /// The task need not be replaced: it is what the service says.
    pub(crate) fn is_up_to_date(&self, task: &Task) -> bool {
        self.spec_cache.is_up_to_date(self.snapshot, self.service, task)
    }

    /// Another task may come to this place: it is of a run that goes on, and not of a node that gets none.
    pub(crate) fn accepts_tasks(&self, key: &SlotKey) -> bool {
        let of_run = key.run.is_none_or(|run| self.runs.contains(&run));
        of_run
            && key
                .node()
                .is_none_or(|id| eligibility(self.snapshot, id, &self.service.spec.task) == Eligibility::Eligible)
    }
}
