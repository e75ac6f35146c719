//! Accounting of the node resources that tasks hold: reservations, host-mode ports and generic resources.

use crate::{GenericResource, Parked, PortConfig, Protocol, Resources, Task, TaskState};
use std::collections::{BTreeMap, BTreeSet};

/// A port on a node.
pub type HostPort = (Protocol, u16);

/// The resources that the tasks of one slot hold on one node.
///
/// The slot holds the larger of two amounts:
///
/// - The total reservation of the tasks that should run. These tasks can run concurrently.
/// - The largest reservation of a stopping task. It is not added to the total, because stopping tasks end before their
///   replacements start.
///
/// A held-back task (desired state `Ready`) starts only after all other tasks in its slot have stopped, so it is
/// counted like a stopping task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotUsage {
    /// The number of tasks that should run and have not ended.
    pub active: usize,
    /// CPU and memory.
    pub resources: Resources,
    /// The host ports in use, except those that the engine chose.
    pub ports: BTreeSet<HostPort>,
    /// Named generic resources, as (kind, name).
    pub named: BTreeSet<(String, String)>,
    /// The amount of each discrete generic resource.
    pub discrete: BTreeMap<String, i64>,
}

/// The resources that all tasks hold on one node: the sum of its slots' [`SlotUsage`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeUsage {
    active: usize,
    nano_cpus: i128,
    memory_bytes: i128,
    /// The number of slots that hold each port. `named` works the same way.
    ports: BTreeMap<HostPort, usize>,
    named: BTreeMap<(String, String), usize>,
    discrete: BTreeMap<String, i128>,
}

// === impl PortConfig ===

impl PortConfig {
    /// Returns the configured host port, or `None` if the engine chooses one.
    pub fn fixed(&self) -> Option<HostPort> {
        (self.published_port != 0).then_some((self.protocol, self.published_port))
    }
}

// === impl Task ===

impl Task {
    /// Returns true if the task is assigned and has not ended, so its resources are still reserved.
    pub fn holds_resources(&self) -> bool {
        self.node_id.is_some() && !self.status.state.is_terminal()
    }

    /// Returns true if the task has ended on its node, and its slot is expected to continue: the control loops have not
    /// replaced the task yet, or its service sleeps and has data on the node.
    pub fn awaits_successor(&self) -> bool {
        let is_done = self.job_iteration.is_some() && self.status.state == TaskState::Complete;
        self.node_id.is_some()
            && self.status.state.is_terminal()
            && (self.should_run() && !is_done || self.parked == Some(Parked::Asleep))
    }

    /// Returns true if both tasks hold the same resources on the same node.
    pub fn holds_same_resources(&self, other: &Task) -> bool {
        match (self.holds_resources(), other.holds_resources()) {
            (true, true) => {
                self.node_id == other.node_id
                    && self.should_run() == other.should_run()
                    && self.is_held_back() == other.is_held_back()
                    && self.spec.reservations() == other.spec.reservations()
                    && self.generic == other.generic
                    && self.host_ports == other.host_ports
            }
            (a, b) => a == b,
        }
    }
}

// === impl SlotUsage ===

impl SlotUsage {
    /// Computes the usage of one slot's tasks on one node. Finished tasks hold nothing.
    pub fn of<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> SlotUsage {
        let (mut running, mut stopping) = (SlotUsage::default(), SlotUsage::default());
        for task in tasks.into_iter().filter(|t| t.holds_resources()) {
            running.active += usize::from(task.should_run());
            let may_run = task.should_run() && !task.is_held_back();
            let into = if may_run { &mut running } else { &mut stopping };
            let combine: fn(i64, i64) -> i64 = if may_run { i64::saturating_add } else { i64::max };
            let requested = task.spec.reservations();
            into.resources.nano_cpus = combine(into.resources.nano_cpus, requested.nano_cpus.max(0));
            into.resources.memory_bytes = combine(into.resources.memory_bytes, requested.memory_bytes.max(0));
            into.ports.extend(task.host_ports.iter().filter_map(PortConfig::fixed));
            for resource in &task.generic {
                match resource {
                    GenericResource::Named { kind, value } => {
                        into.named.insert((kind.clone(), value.clone()));
                    }
                    GenericResource::Discrete { kind, amount } if *amount > 0 => {
                        let held = into.discrete.entry(kind.clone()).or_default();
                        *held = combine(*held, *amount);
                    }
                    GenericResource::Discrete { .. } => {}
                }
            }
        }
        running.shared_with(stopping)
    }

    /// Combines this usage with the usage of stopping tasks. The tasks in `stopping` end before the tasks in `self`
    /// start, so the result is the maximum of each resource, not the sum.
    pub fn shared_with(mut self, stopping: SlotUsage) -> SlotUsage {
        self.resources.nano_cpus = self.resources.nano_cpus.max(stopping.resources.nano_cpus);
        self.resources.memory_bytes = self.resources.memory_bytes.max(stopping.resources.memory_bytes);
        self.ports.extend(stopping.ports);
        self.named.extend(stopping.named);
        for (kind, amount) in stopping.discrete {
            let held = self.discrete.entry(kind).or_default();
            *held = (*held).max(amount);
        }
        self
    }
}

// === impl NodeUsage ===

impl NodeUsage {
    /// Returns true if no resources are held.
    pub fn is_empty(&self) -> bool {
        *self == NodeUsage::default()
    }

    /// Returns the number of tasks that should run and have not ended.
    pub fn active(&self) -> usize {
        self.active
    }

    /// Returns the unreserved part of a node's capacity. It is negative if the reservations exceed the capacity.
    pub fn remaining(&self, capacity: Resources) -> Resources {
        let left = |capacity: i64, held: i128| {
            let left = i128::from(capacity) - held;
            i64::try_from(left).unwrap_or(if left < 0 { i64::MIN } else { i64::MAX })
        };
        Resources {
            nano_cpus: left(capacity.nano_cpus, self.nano_cpus),
            memory_bytes: left(capacity.memory_bytes, self.memory_bytes),
        }
    }

    /// Returns true if the port is in use.
    pub fn has_port(&self, port: &HostPort) -> bool {
        self.ports.contains_key(port)
    }

    /// Returns true if the named generic resource is in use.
    pub fn has_named(&self, kind: &str, name: &str) -> bool {
        !self.named.is_empty() && self.named.contains_key(&(kind.to_owned(), name.to_owned()))
    }

    /// Returns the amount of a discrete generic resource that is in use.
    pub fn discrete(&self, kind: &str) -> i64 {
        self.discrete.get(kind).map_or(0, |n| i64::try_from(*n).unwrap_or(i64::MAX))
    }

    /// Decrements the number of active tasks without releasing any resources.
    pub fn decrement_active(&mut self) {
        self.active = self.active.saturating_sub(1);
    }

    /// Adds a slot's usage.
    pub fn add(&mut self, usage: &SlotUsage) {
        self.active += usage.active;
        self.nano_cpus += i128::from(usage.resources.nano_cpus);
        self.memory_bytes += i128::from(usage.resources.memory_bytes);
        usage.ports.iter().for_each(|p| *self.ports.entry(*p).or_default() += 1);
        usage.named.iter().for_each(|n| *self.named.entry(n.clone()).or_default() += 1);
        for (kind, amount) in &usage.discrete {
            *self.discrete.entry(kind.clone()).or_default() += i128::from(*amount);
        }
    }

    /// Subtracts a slot's usage that was added before.
    pub fn subtract(&mut self, usage: &SlotUsage) {
        self.active = self.active.saturating_sub(usage.active);
        self.nano_cpus = (self.nano_cpus - i128::from(usage.resources.nano_cpus)).max(0);
        self.memory_bytes = (self.memory_bytes - i128::from(usage.resources.memory_bytes)).max(0);
        usage.ports.iter().for_each(|p| decrement_count(&mut self.ports, p));
        usage.named.iter().for_each(|n| decrement_count(&mut self.named, n));
        for (kind, amount) in &usage.discrete {
            if let Some(held) = self.discrete.get_mut(kind) {
                *held -= i128::from(*amount);
                if *held <= 0 {
                    self.discrete.remove(kind);
                }
            }
        }
    }
}

fn decrement_count<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}
