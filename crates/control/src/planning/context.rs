//! The state shared by the control loops while they reconcile one service.

use crate::InjectedBugs;
use crate::eligibility::{Eligibility, eligibility};
use crate::planning::dirty::SpecMatchCache;
use crate::planning::inherit;
use model::{Inherited, Service, SlotKey, Task, Timestamp};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The inputs of one service's reconcile pass, and the wake-ups that the pass requests.
pub(crate) struct ServiceContext<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) now: Timestamp,
    pub(crate) service: &'a Service,
    /// The number of slots that this pass may create, remove or update. A transaction holds a limited number of
    /// changes.
    pub(crate) slot_budget: usize,
    /// The requested wake-ups: times at which the service must be reconciled again.
    pub(crate) wakes: Vec<Timestamp>,
    /// For a job, the iterations that are in progress.
    pub(crate) runs: BTreeSet<u64>,
    /// Injected bugs, which only the simulation turns on.
    pub(crate) bugs: InjectedBugs,
    /// Cached comparisons of task specs with the service's spec.
    pub(crate) spec_cache: SpecMatchCache,
    /// If the service is new and waits for its dependencies, the reason why its tasks are not scheduled.
    pub(crate) blocked_reason: Option<&'a str>,
    /// The settings that new tasks inherit from the service and the cluster, in addition to their spec.
    pub(crate) inherited: OnceCell<Option<Arc<Inherited>>>,
}

// === impl ServiceContext ===

impl<'a> ServiceContext<'a> {
    /// Returns the service with its newest spec. During a deferred change, `self.service` has the previous one.
    pub(crate) fn stored_service(&self) -> &'a Service {
        self.snapshot.service(&self.service.id).map_or(self.service, AsRef::as_ref)
    }

    /// Returns a context for another version of the same replicated service.
    pub(crate) fn for_service<'s>(&self, service: &'s Service) -> ServiceContext<'s>
    where
        'a: 's,
    {
        ServiceContext {
            snapshot: self.snapshot,
            now: self.now,
            service,
            slot_budget: self.slot_budget,
            wakes: Vec::new(),
            runs: BTreeSet::new(),
            bugs: self.bugs,
            spec_cache: SpecMatchCache::default(),
            blocked_reason: None,
            inherited: OnceCell::new(),
        }
    }

    /// Returns the settings that a new task inherits in addition to its spec.
    pub(crate) fn inherited(&self) -> Option<Arc<Inherited>> {
        // Computed lazily, because most passes create no task.
        self.inherited.get_or_init(|| inherit::inherited(self.snapshot, self.service)).clone()
    }

    /// Returns true if `span` has passed since `start`, and otherwise requests a wake-up for that time. Also returns
    /// true if `start` is more than `span` in the future. The clock has then jumped back, and acting early is better
    /// than never acting.
    pub(crate) fn has_elapsed(&mut self, start: Timestamp, span: Duration) -> bool {
        self.is_due(start.plus(span), span)
    }

    /// Like [`ServiceContext::has_elapsed`], but takes the deadline instead of the start: `at` is `start + span`.
    pub(crate) fn is_due(&mut self, at: Timestamp, span: Duration) -> bool {
        // The deadline is normally at most one `span` away. Keep waiting if it is up to twice as far away, which clock
        // skew between hosts or a small backward clock jump can cause.
        let due = at <= self.now || at.since(self.now) > span.saturating_mul(2);
        if !due {
            self.wakes.push(at);
        }
        due
    }

    /// Returns true if the task matches the service's spec and needs no replacement.
    pub(crate) fn is_up_to_date(&self, task: &Task) -> bool {
        self.spec_cache.is_up_to_date(self.snapshot, self.service, task)
    }

    /// Returns true if the slot may get a new task: its job iteration is in progress, and its node is eligible.
    pub(crate) fn accepts_tasks(&self, key: &SlotKey) -> bool {
        let of_run = key.run.is_none_or(|run| self.runs.contains(&run));
        of_run
            && key
                .node()
                .is_none_or(|id| eligibility(self.snapshot, id, &self.service.spec.task) == Eligibility::Eligible)
    }
}
