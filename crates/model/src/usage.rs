//! What tasks hold of their nodes: the arithmetic behind reservations, host-mode ports and generic resources.

use crate::{GenericResource, PortConfig, Protocol, Resources, Task};
use std::collections::{BTreeMap, BTreeSet};

/// A port on a node.
pub type HostPort = (Protocol, u16);

/// What the tasks of one slot hold of one node. Those that are wanted may run side by side, and hold what each of them asks
/// for. Those that are being stopped run before them, one after another, so they hold the most that any of them asks for, and
/// what follows them shares it. A task that is held back starts after all others of its slot have stopped, and shares likewise.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotUsage {
    /// Tasks that are wanted and not over.
    pub active: usize,
    /// CPU and memory.
    pub resources: Resources,
    /// Ports that were asked for by number.
    pub ports: BTreeSet<HostPort>,
    /// Generic resources that have names, as (kind, name).
    pub named: BTreeSet<(String, String)>,
    /// How many of each kind of the other generic resources.
    pub discrete: BTreeMap<String, i64>,
}

/// What all tasks hold of one node: the sum of the [`SlotUsage`]s of its slots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeUsage {
    active: usize,
    nano_cpus: i128,
    memory_bytes: i128,
    /// By how many slots; so for all that follows.
    ports: BTreeMap<HostPort, usize>,
    named: BTreeMap<(String, String), usize>,
    discrete: BTreeMap<String, i128>,
}

// === impl PortConfig ===

impl PortConfig {
    /// The port on the node that was asked for by number; `None` when the engine finds a free one.
    pub fn fixed(&self) -> Option<HostPort> {
        (self.published_port != 0).then_some((self.protocol, self.published_port))
    }
}

// === impl Task ===

impl Task {
    /// True when it has a node and is not over: what it asked for there is not free.
    pub fn holds_resources(&self) -> bool {
        self.node_id.is_some() && !self.status.state.is_terminal()
    }

    /// True when both hold the same of the same node.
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
    /// What these tasks of one slot, on one node, hold there. A task that is over holds nothing.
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

    /// What is held when what holds `self` begins after what holds `stopping`: the larger of the two, in everything.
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
    /// True when nothing is held.
    pub fn is_empty(&self) -> bool {
        *self == NodeUsage::default()
    }

    /// Tasks that are wanted and not over.
    pub fn active(&self) -> usize {
        self.active
    }

    /// What is left of a node that has this much; less than nothing when it has shrunk under what it runs.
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

    /// True when the port is taken.
    pub fn has_port(&self, port: &HostPort) -> bool {
        self.ports.contains_key(port)
    }

    /// True when the generic resource with this name is taken.
    pub fn has_named(&self, kind: &str, name: &str) -> bool {
        !self.named.is_empty() && self.named.contains_key(&(kind.to_owned(), name.to_owned()))
    }

    /// How many of a kind of generic resources without names are taken.
    pub fn discrete(&self, kind: &str) -> i64 {
        self.discrete.get(kind).map_or(0, |n| i64::try_from(*n).unwrap_or(i64::MAX))
    }

    /// A task less is wanted, though it still holds what it holds.
    pub fn decrement_active(&mut self) {
        self.active = self.active.saturating_sub(1);
    }

    /// Adds what a slot holds.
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

    /// Takes back what was added.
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
