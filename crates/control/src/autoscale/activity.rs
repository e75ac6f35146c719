//! Rates how busy the tasks of a service are, so that a scale-down removes the idle ones.
//!
//! The rating is coarse. Tasks with a similar load get the same level, and the orchestrator then chooses among them so
//! that the remaining tasks stay spread over the nodes.

use crate::load::Load;
use model::{Service, SlotId, TaskState, Timestamp};
use std::collections::BTreeMap;
use store::Snapshot;

/// A task with fewer requests in flight than this, on average, counts as having none.
const IDLE_REQUESTS: f64 = 0.1;
/// A task that uses less CPU than this, which is 1% of a core, counts as using none.
const IDLE_NANO_CPUS: f64 = 1e7;

/// Returns the level of each slot that is not idle: the sum of its levels for requests and for CPU usage.
pub(super) fn busy_slots(snapshot: &Snapshot, service: &Service, load: &Load, now: Timestamp) -> BTreeMap<u64, u8> {
    let mut measured = Vec::new();
    let tasks = snapshot.tasks_of_service(&service.id);
    for task in tasks.filter(|task| task.should_run() && task.status.state == TaskState::Running) {
        let SlotId::Number(slot) = task.slot_key().slot else { continue };
        // A task without a sample may be working, so it ranks above those that are known to be idle.
        let cpu = load.task_usage(&task.id, now).map_or(IDLE_NANO_CPUS, |usage| usage.nano_cpus as f64);
        measured.push((slot, load.task_in_flight(&service.id, &task.id, now), cpu));
    }
    let (most_requests, most_cpu) = measured
        .iter()
        .fold((0.0, 0.0), |most: (f64, f64), (_, requests, cpu)| (most.0.max(*requests), most.1.max(*cpu)));
    let levels = measured.into_iter().map(|(slot, requests, cpu)| {
        (slot, level(requests, IDLE_REQUESTS, most_requests) + level(cpu, IDLE_NANO_CPUS, most_cpu))
    });
    levels.filter(|(_, level)| *level > 0).collect()
}

/// Returns 0 for an idle task, 1 for one with less than half the load of the busiest task, and otherwise 2.
fn level(load: f64, idle: f64, most: f64) -> u8 {
    if load < idle { 0 } else { 1 + u8::from(load * 2.0 >= most) }
}
