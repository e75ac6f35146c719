//! Detects that containers fail to start because of this node, and that the node has been repaired.

use crate::AgentContext;
use model::{ServiceId, StartFailures, StartFault, Task};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// An engine that does not respond for this long is reported. A restart is usually faster.
const ENGINE_DOWN_AFTER: Duration = Duration::from_secs(10);
/// A fault that can end by itself is reported after this many failures.
const FAILURES_MIN: u32 = 2;
/// A fault that can end by itself is forgotten this long after its last failure.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// This long after the last failure of a lasting fault, the node asks for tasks again. Without a task, it could not
/// notice a repair that does not restart the engine.
const TRIAL_AFTER: Duration = Duration::from_secs(3600);
/// How often the age of the failures is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The node's recent failures to start containers, and the report that follows from them.
#[derive(Debug, Default)]
pub(crate) struct StartFaults {
    history: Mutex<History>,
    /// The report for the node's description.
    pub(crate) report: watch::Sender<Option<StartFailures>>,
}

#[derive(Debug, Default)]
struct History {
    is_engine_down: bool,
    are_engine_rules_lost: bool,
    /// For each known cause, the number of failures and the time of the last one.
    known: BTreeMap<StartFault, (u32, Instant)>,
    /// For each service that failed for an unknown cause, the spec version and the time of its last failure.
    unknown: BTreeMap<ServiceId, (u64, Instant)>,
}

/// Returns true if the fault remains until someone repairs it. One failure is then enough to report it.
fn is_lasting(fault: StartFault) -> bool {
    matches!(fault, StartFault::Firewall | StartFault::ReadOnly | StartFault::AppArmor)
}

/// Returns true if the fault spares containers that have no external networks or ports.
fn is_of_networks(fault: StartFault) -> bool {
    matches!(fault, StartFault::Firewall | StartFault::NetworkDriver | StartFault::AddressPools)
}

// === impl History ===

impl History {
    fn expire(&mut self, now: Instant) {
        self.known.retain(|fault, (_, at)| is_lasting(*fault) || now.duration_since(*at) < FORGET_AFTER);
        self.unknown.retain(|_, (_, at)| now.duration_since(*at) < FORGET_AFTER);
    }

    fn report(&self, now: Instant) -> Option<StartFailures> {
        if self.is_engine_down || self.are_engine_rules_lost {
            let cause = if self.is_engine_down { StartFault::EngineDown } else { StartFault::Firewall };
            return Some(StartFailures { cause, ..StartFailures::default() });
        }
        let confirmed = self.known.iter().filter(|(fault, (count, _))| is_lasting(**fault) || *count >= FAILURES_MIN);
        let first = confirmed.map(|(fault, (_, at))| (now.duration_since(*at) >= TRIAL_AFTER, *fault)).min();
        if let Some((is_on_trial, cause)) = first {
            return Some(StartFailures { cause, is_on_trial, services: Vec::new() });
        }
        let services: Vec<_> = self.unknown.iter().map(|(id, (version, _))| (id.clone(), *version)).collect();
        let is_suspect = services.len() >= StartFailures::SERVICES_MIN;
        is_suspect.then_some(StartFailures { cause: StartFault::Unknown, is_on_trial: false, services })
    }
}

// === impl StartFaults ===

impl StartFaults {
    /// Records that the task's container could not be created or started.
    pub(crate) fn failed(&self, task: &Task, fault: StartFault) {
        self.change(|history, now| {
            if fault != StartFault::Unknown {
                let count = history.known.get(&fault).map_or(0, |(count, _)| *count);
                history.known.insert(fault, (count.saturating_add(1), now));
            } else if history.unknown.len() < StartFailures::SERVICES_MAX
                || history.unknown.contains_key(&task.service_id)
            {
                history.unknown.insert(task.service_id.clone(), (task.spec_version, now));
            }
        });
    }

    /// Records that a container started, which disproves the faults that would have prevented that.
    pub(crate) fn started(&self, is_networked: bool) {
        self.change(|history, _| {
            history.known.retain(|fault, _| is_of_networks(*fault) && !is_networked);
            history.unknown.clear();
        });
    }

    fn change(&self, edit: impl FnOnce(&mut History, Instant)) {
        let (mut history, now) = (self.history.lock(), Instant::now());
        history.expire(now);
        edit(&mut history, now);
        let report = history.report(now);
        // An unknown cause is only a suspicion, so it is not logged.
        let known = |of: &Option<StartFailures>| of.as_ref().map(|r| r.cause).filter(|c| *c != StartFault::Unknown);
        let before = known(&self.report.borrow());
        match known(&report) {
            cause if cause == before => {}
            Some(cause) => tracing::warn!("this node {}", cause.message()),
            None => tracing::info!("this node no longer reports that it cannot start tasks"),
        }
        seams::send_if_changed(&self.report, report);
    }
}

/// Keeps the report up to date as time passes and the engine's state changes. Never returns.
pub(crate) async fn maintain(context: Arc<AgentContext>) {
    let (faults, node) = (&context.start_faults, &context.networks.node);
    tokio::join!(follow_engine(faults, &node.engine_lost), follow_engine_rules(faults, &node.engine_rules_lost));
}

async fn follow_engine_rules(faults: &StartFaults, rules_lost: &watch::Sender<bool>) {
    for are_lost in [true, false].into_iter().cycle() {
        until(rules_lost, are_lost).await;
        faults.change(|history, _| history.are_engine_rules_lost = are_lost);
    }
}

async fn follow_engine(faults: &StartFaults, engine_lost: &watch::Sender<bool>) {
    loop {
        if timeout(CHECK_INTERVAL, until(engine_lost, true)).await.is_err() {
            faults.change(|_, _| {});
            continue;
        }
        if timeout(ENGINE_DOWN_AFTER, until(engine_lost, false)).await.is_err() {
            faults.change(|history, _| history.is_engine_down = true);
            until(engine_lost, false).await;
        }
        // A restart of the engine repairs most faults. If it did not, the next failures show that.
        faults.change(|history, _| {
            *history = History { are_engine_rules_lost: history.are_engine_rules_lost, ..History::default() };
        });
    }
}

async fn until(flag: &watch::Sender<bool>, value: bool) {
    // The sender is borrowed, so this cannot fail.
    let _ = flag.subscribe().wait_for(|current| *current == value).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;

    async fn report_after(faults: &StartFaults, time: Duration) -> Option<(StartFault, bool)> {
        tokio::time::sleep(time).await;
        faults.change(|_, _| {});
        faults.report.borrow().as_ref().map(|report| (report.cause, report.is_on_trial))
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_fault_stays_until_a_start_disproves_it() {
        let faults = StartFaults::default();
        faults.failed(&testing::task(), StartFault::Firewall);
        faults.started(false);
        assert_eq!(report_after(&faults, FORGET_AFTER).await, Some((StartFault::Firewall, false)));
        assert_eq!(report_after(&faults, TRIAL_AFTER).await, Some((StartFault::Firewall, true)));
        faults.failed(&testing::task(), StartFault::Firewall);
        assert_eq!(report_after(&faults, Duration::ZERO).await, Some((StartFault::Firewall, false)));
        faults.started(true);
        assert_eq!(report_after(&faults, Duration::ZERO).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn passing_fault_needs_two_failures_and_expires() {
        let faults = StartFaults::default();
        for expected in [None, Some((StartFault::NoMemory, false))] {
            faults.failed(&testing::task(), StartFault::NoMemory);
            assert_eq!(report_after(&faults, FORGET_AFTER / 2).await, expected);
        }
        assert_eq!(report_after(&faults, FORGET_AFTER / 2).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_cause_needs_two_services() {
        let faults = StartFaults::default();
        for (service, expected) in [(1, None), (1, None), (2, Some((StartFault::Unknown, false)))] {
            faults.failed(&Task { service_id: testing::id(service), ..testing::task() }, StartFault::Unknown);
            assert_eq!(report_after(&faults, Duration::ZERO).await, expected);
        }
    }
}
