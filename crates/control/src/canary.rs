//! Deliberate bugs of the control loops.

use model::BugSwitch;

/// Injected bugs for the simulation to catch. Only builds with the `injected-bugs` feature can turn them on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Canary {
    /// The updater replaces everything at once, whatever parallelism the service asks for.
    pub ignore_parallelism: BugSwitch,
    /// The restart supervisor leaves tasks on nodes that are drained.
    pub keep_drained: BugSwitch,
    /// An address is given again as soon as it is free.
    pub reuse_addresses: BugSwitch,
    /// A task that should wait for the node of its volume starts on another node.
    pub abandon_volumes: BugSwitch,
}
