//! Whether a node takes traffic, and changes; else the one word that says why not.

use model::Availability;
use std::time::Duration;

/// For how long a node that hears nothing of a leader is good for traffic: longer than elections and changes of managers take.
pub const LEADER_CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// What a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeLifecycle {
    /// Its daemon does not know yet.
    Starting,
    /// In no swarm.
    NoSwarm,
    /// On its way into one.
    Joining,
    /// On its way out of it.
    Leaving,
    /// Its disk needs the unlock key.
    Locked,
    /// A member by its disk that cannot act as one.
    Broken,
    /// A member.
    Worker,
    /// Likewise.
    Manager,
    /// Its daemon ends.
    Stopping,
}

/// What a node knows of itself that others' traffic depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeHealth {
    /// What it is.
    pub state: NodeLifecycle,
    /// Whether it should have tasks.
    pub availability: Availability,
    /// How long ago it heard of a leader; `None` if it never did.
    pub since_leader_contact: Option<Duration>,
    /// Its container engine does not answer.
    pub engine_lost: bool,
    /// The swarm's networks are on this machine, and as they should be.
    pub has_networks: bool,
}

/// Why not. Load balancers match these words: they stay as they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnhealthyReason {
    /// The daemon starts.
    Starting,
    /// The daemon stops.
    Stopping,
    /// The node is in no swarm.
    NoSwarm,
    /// The node is being taken in.
    Joining,
    /// The node leaves its swarm.
    Leaving,
    /// The manager needs the unlock key.
    Locked,
    /// The node cannot act as the member that it is.
    Error,
    /// An operator has drained it.
    Drained,
    /// An operator has paused it.
    Paused,
    /// It has not heard of a leader.
    NoLeader,
    /// Its engine does not answer.
    Engine,
    /// It lacks the swarm's networks.
    Network,
    /// It is no manager.
    Worker,
}

// === impl NodeLifecycle ===

impl NodeLifecycle {
    /// Whether it is a manager; or why it is no member that works.
    fn is_manager(self) -> Result<bool, UnhealthyReason> {
        Err(match self {
            NodeLifecycle::Worker => return Ok(false),
            NodeLifecycle::Manager => return Ok(true),
            NodeLifecycle::Starting => UnhealthyReason::Starting,
            NodeLifecycle::NoSwarm => UnhealthyReason::NoSwarm,
            NodeLifecycle::Joining => UnhealthyReason::Joining,
            NodeLifecycle::Leaving => UnhealthyReason::Leaving,
            NodeLifecycle::Locked => UnhealthyReason::Locked,
            NodeLifecycle::Broken => UnhealthyReason::Error,
            NodeLifecycle::Stopping => UnhealthyReason::Stopping,
        })
    }
}

// === impl UnhealthyReason ===

impl UnhealthyReason {
    /// All, in the order in which they are looked for.
    pub const ALL: [UnhealthyReason; 13] = [
        UnhealthyReason::Starting,
        UnhealthyReason::Stopping,
        UnhealthyReason::NoSwarm,
        UnhealthyReason::Joining,
        UnhealthyReason::Leaving,
        UnhealthyReason::Locked,
        UnhealthyReason::Error,
        UnhealthyReason::Drained,
        UnhealthyReason::Paused,
        UnhealthyReason::NoLeader,
        UnhealthyReason::Engine,
        UnhealthyReason::Network,
        UnhealthyReason::Worker,
    ];

    /// The word.
    pub fn as_str(self) -> &'static str {
        match self {
            UnhealthyReason::Starting => "starting",
            UnhealthyReason::Stopping => "stopping",
            UnhealthyReason::NoSwarm => "no-swarm",
            UnhealthyReason::Joining => "joining",
            UnhealthyReason::Leaving => "leaving",
            UnhealthyReason::Locked => "locked",
            UnhealthyReason::Error => "error",
            UnhealthyReason::Drained => "drained",
            UnhealthyReason::Paused => "paused",
            UnhealthyReason::NoLeader => "no-leader",
            UnhealthyReason::Engine => "engine",
            UnhealthyReason::Network => "network",
            UnhealthyReason::Worker => "worker",
        }
    }
}

/// Whether others should send the node their traffic. What an operator has decided is said before what is wrong besides.
///
/// # Errors
/// They should not.
pub fn check_traffic(health: &NodeHealth) -> Result<(), UnhealthyReason> {
    health.state.is_manager()?;
    match health.availability {
        Availability::Drain => return Err(UnhealthyReason::Drained),
        Availability::Pause => return Err(UnhealthyReason::Paused),
        Availability::Active => {}
    }
    if health.since_leader_contact.is_none_or(|elapsed| elapsed > LEADER_CONTACT_TIMEOUT) {
        return Err(UnhealthyReason::NoLeader);
    }
    if health.engine_lost {
        return Err(UnhealthyReason::Engine);
    }
    if health.has_networks { Ok(()) } else { Err(UnhealthyReason::Network) }
}

/// Whether the swarm can be changed through the node, given whether a leader with a majority answers it.
///
/// # Errors
/// It cannot.
pub fn check_changes(state: NodeLifecycle, leader_responds: bool) -> Result<(), UnhealthyReason> {
    match (state.is_manager()?, leader_responds) {
        (false, _) => Err(UnhealthyReason::Worker),
        (true, false) => Err(UnhealthyReason::NoLeader),
        (true, true) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: NodeHealth = NodeHealth {
        state: NodeLifecycle::Worker,
        availability: Availability::Active,
        since_leader_contact: Some(Duration::ZERO),
        engine_lost: false,
        has_networks: true,
    };

    // Promise: health-traffic
    #[test]
    fn traffic_check_reports_first_failing_reason() {
        let long = LEADER_CONTACT_TIMEOUT + Duration::from_millis(1);
        let drained = NodeHealth { availability: Availability::Drain, ..HEALTHY };
        for (health, expected) in [
            (HEALTHY, "ok"),
            (NodeHealth { state: NodeLifecycle::Manager, ..HEALTHY }, "ok"),
            (NodeHealth { since_leader_contact: Some(LEADER_CONTACT_TIMEOUT), ..HEALTHY }, "ok"),
            (NodeHealth { since_leader_contact: Some(long), ..HEALTHY }, "no-leader"),
            (NodeHealth { since_leader_contact: None, ..HEALTHY }, "no-leader"),
            (NodeHealth { engine_lost: true, ..HEALTHY }, "engine"),
            (NodeHealth { has_networks: false, ..HEALTHY }, "network"),
            (NodeHealth { availability: Availability::Pause, ..HEALTHY }, "paused"),
            (drained, "drained"),
            (NodeHealth { since_leader_contact: None, has_networks: false, ..drained }, "drained"),
            (NodeHealth { state: NodeLifecycle::Stopping, ..drained }, "stopping"),
            (NodeHealth { state: NodeLifecycle::Starting, ..HEALTHY }, "starting"),
            (NodeHealth { state: NodeLifecycle::NoSwarm, ..HEALTHY }, "no-swarm"),
            (NodeHealth { state: NodeLifecycle::Joining, ..HEALTHY }, "joining"),
            (NodeHealth { state: NodeLifecycle::Leaving, ..HEALTHY }, "leaving"),
            (NodeHealth { state: NodeLifecycle::Locked, ..HEALTHY }, "locked"),
            (NodeHealth { state: NodeLifecycle::Broken, ..HEALTHY }, "error"),
        ] {
            assert_eq!(check_traffic(&health).map_or_else(UnhealthyReason::as_str, |()| "ok"), expected, "{health:?}");
        }
    }

    // Promise: health-traffic
    #[test]
    fn manual_documents_every_status_word() {
        let page = include_str!("../../../docs/guides/monitoring.md");
        for reason in UnhealthyReason::ALL {
            let word = format!("`{}`", reason.as_str());
            assert!(page.lines().any(|row| row.starts_with("| `") && row.contains(&word)), "{word}");
        }
    }

    // Promise: health-manager
    #[test]
    fn changes_need_a_manager_with_a_responsive_leader() {
        for (state, leader_responds, expected) in [
            (NodeLifecycle::Manager, true, Ok(())),
            (NodeLifecycle::Manager, false, Err(UnhealthyReason::NoLeader)),
            (NodeLifecycle::Worker, true, Err(UnhealthyReason::Worker)),
            (NodeLifecycle::Locked, false, Err(UnhealthyReason::Locked)),
            (NodeLifecycle::Stopping, true, Err(UnhealthyReason::Stopping)),
        ] {
            assert_eq!(check_changes(state, leader_responds), expected, "{state:?}");
        }
    }
}
