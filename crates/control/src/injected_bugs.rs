//! Deliberate bugs of the control loops.

use model::BugSwitch;

/// Injected bugs for the simulation to catch. Only builds with the `injected-bugs` feature can turn them on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InjectedBugs {
    /// The updater replaces everything at once, whatever parallelism the service asks for.
    pub ignore_parallelism: BugSwitch,
    /// The restart supervisor leaves tasks on nodes that are drained.
    pub keep_drained: BugSwitch,
    /// An address is given again as soon as it is free.
    pub reuse_addresses: BugSwitch,
    /// The scheduler ignores which node holds the volume of a task.
    pub abandon_volumes: BugSwitch,
}
