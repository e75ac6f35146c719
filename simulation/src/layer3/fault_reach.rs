//! Records which hosts the injected faults can affect. The estimate is generous, because the leader may mark an
//! affected host as down without violating an invariant.

use std::time::Duration;

/// How long a host stays affected after a fault has ended. Its agent may need several timeouts to find a manager again.
const AFTERMATH: Duration = Duration::from_secs(30);

/// The time until which each host is affected by a fault.
pub(super) struct FaultReach {
    /// The number of managers, which are the first hosts.
    managers: usize,
    until: Vec<Duration>,
}

impl FaultReach {
    pub(super) fn new(hosts: usize, managers: usize) -> FaultReach {
        FaultReach { managers, until: vec![Duration::ZERO; hosts] }
    }

    /// Records a fault that ends at `end`, and affects only this host even if it is a manager.
    pub(super) fn add_local(&mut self, host: usize, end: Duration) {
        self.until[host] = self.until[host].max(end.saturating_add(AFTERMATH));
    }

    /// Records a fault that affects all hosts.
    pub(super) fn add_global(&mut self, end: Duration) {
        (0..self.until.len()).for_each(|host| self.add_local(host, end));
    }

    /// Records a fault of a host. Any manager can be on a node's path to the leader, so its faults affect all hosts.
    pub(super) fn add_host(&mut self, host: usize, end: Duration) {
        if host < self.managers { self.add_global(end) } else { self.add_local(host, end) }
    }

    /// Records a fault of the link between two hosts. No heartbeat crosses a link between two workers.
    pub(super) fn add_link(&mut self, (a, b): (usize, usize), end: Duration) {
        if a.min(b) < self.managers {
            self.add_host(a.max(b), end);
        }
    }

    pub(super) fn affects(&self, host: usize, now: Duration) -> bool {
        now < self.until[host]
    }
}
