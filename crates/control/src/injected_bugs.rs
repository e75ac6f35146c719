//! Deliberate bugs in the control loops, which prove that the simulation's checks can fail.

use model::BugSwitch;

/// Injected bugs for the simulation to catch. Only builds with the `injected-bugs` feature can turn them on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InjectedBugs {
    /// The updater replaces all tasks at the same time, ignoring the configured parallelism.
    pub ignore_parallelism: BugSwitch,
    /// The restart supervisor leaves tasks on drained nodes.
    pub keep_drained: BugSwitch,
    /// A task is stopped for good as soon as its node is down.
    pub drop_lost_tasks: BugSwitch,
    /// A freed address is reallocated immediately.
    pub reuse_addresses: BugSwitch,
    /// The scheduler ignores which node holds the volume of a task.
    pub abandon_volumes: BugSwitch,
    /// A task that is assigned away from its slot's data gets no record of that.
    pub leave_data_silently: BugSwitch,
    /// A volume move commits without the final copy pass.
    pub skip_final_pass: BugSwitch,
    /// A standby's round overwrites the last complete one.
    pub overwrite_round: BugSwitch,
    /// A failover does not wait for the expiry of the lease.
    pub skip_lease_wait: BugSwitch,
    /// A failover reports that the standby was up to date.
    pub hide_lost_writes: BugSwitch,
    /// The autoscaler increments the spec version when it scales a service, as if the service had been updated.
    pub scale_as_update: BugSwitch,
    /// A canary deployment stops the stable (old) task in each canary's slot without waiting for the promotion.
    pub stop_stable_tasks: BugSwitch,
    /// The removal of an expired stack copy leaves its volumes behind.
    pub keep_copied_volumes: BugSwitch,
    /// A restore drill mounts the service's own volume instead of the restored one.
    pub drill_on_live_volume: BugSwitch,
    /// DNS failover claims existing records that have the address of a node.
    pub adopt_dns_records: BugSwitch,
}
