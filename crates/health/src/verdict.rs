//! Whether a node takes traffic, and changes; else the one word that says why not.

use model::Availability;
use std::time::Duration;

/// For how long a node that hears nothing of a leader is good for traffic: longer than elections and changes of managers take.
pub const LEADER_SILENCE_MAX: Duration = Duration::from_secs(10);

/// What a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Its daemon does not know yet.
    Starting,
    /// In no swarm.
    Alone,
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
pub struct Facts {
    /// What it is.
    pub standing: Standing,
    /// Whether it should have tasks.
    pub availability: Availability,
    /// How long ago it heard of a leader; `None` if it never did.
    pub leader_silent_for: Option<Duration>,
    /// Its container engine does not answer.
    pub engine_lost: bool,
    /// The swarm's networks are on this machine, and as they should be.
    pub has_networks: bool,
}

/// Why not. Load balancers match these words: they stay as they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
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

// === impl Standing ===

impl Standing {
    /// Whether it is a manager; or why it is no member that works.
    fn is_manager(self) -> Result<bool, Why> {
        Err(match self {
            Standing::Worker => return Ok(false),
            Standing::Manager => return Ok(true),
            Standing::Starting => Why::Starting,
            Standing::Alone => Why::NoSwarm,
            Standing::Joining => Why::Joining,
            Standing::Leaving => Why::Leaving,
            Standing::Locked => Why::Locked,
            Standing::Broken => Why::Error,
            Standing::Stopping => Why::Stopping,
        })
    }
}

// === impl Why ===

impl Why {
    /// All, in the order in which they are looked for.
    pub const ALL: [Why; 13] = [
        Why::Starting,
        Why::Stopping,
        Why::NoSwarm,
        Why::Joining,
        Why::Leaving,
        Why::Locked,
        Why::Error,
        Why::Drained,
        Why::Paused,
        Why::NoLeader,
        Why::Engine,
        Why::Network,
        Why::Worker,
    ];

    /// The word.
    pub fn as_str(self) -> &'static str {
        match self {
            Why::Starting => "starting",
            Why::Stopping => "stopping",
            Why::NoSwarm => "no-swarm",
            Why::Joining => "joining",
            Why::Leaving => "leaving",
            Why::Locked => "locked",
            Why::Error => "error",
            Why::Drained => "drained",
            Why::Paused => "paused",
            Why::NoLeader => "no-leader",
            Why::Engine => "engine",
            Why::Network => "network",
            Why::Worker => "worker",
        }
    }
}

/// Whether others should send the node their traffic. What an operator has decided is said before what is wrong besides.
///
/// # Errors
/// They should not.
pub fn takes_traffic(facts: &Facts) -> Result<(), Why> {
    facts.standing.is_manager()?;
    match facts.availability {
        Availability::Drain => return Err(Why::Drained),
        Availability::Pause => return Err(Why::Paused),
        Availability::Active => {}
    }
    if facts.leader_silent_for.is_none_or(|silent| silent > LEADER_SILENCE_MAX) {
        return Err(Why::NoLeader);
    }
    if facts.engine_lost {
        return Err(Why::Engine);
    }
    if facts.has_networks { Ok(()) } else { Err(Why::Network) }
}

/// Whether the swarm can be changed through the node, given whether a leader with a majority answers it.
///
/// # Errors
/// It cannot.
pub fn takes_changes(standing: Standing, leader_answers: bool) -> Result<(), Why> {
    match (standing.is_manager()?, leader_answers) {
        (false, _) => Err(Why::Worker),
        (true, false) => Err(Why::NoLeader),
        (true, true) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: Facts = Facts {
        standing: Standing::Worker,
        availability: Availability::Active,
        leader_silent_for: Some(Duration::ZERO),
        engine_lost: false,
        has_networks: true,
    };

    // Promise: health-traffic
    #[test]
    fn a_node_takes_traffic_when_nothing_speaks_against_it_and_else_says_what_does() {
        let long = LEADER_SILENCE_MAX + Duration::from_millis(1);
        let drained = Facts { availability: Availability::Drain, ..GOOD };
        for (facts, expected) in [
            (GOOD, "ok"),
            (Facts { standing: Standing::Manager, ..GOOD }, "ok"),
            (Facts { leader_silent_for: Some(LEADER_SILENCE_MAX), ..GOOD }, "ok"),
            (Facts { leader_silent_for: Some(long), ..GOOD }, "no-leader"),
            (Facts { leader_silent_for: None, ..GOOD }, "no-leader"),
            (Facts { engine_lost: true, ..GOOD }, "engine"),
            (Facts { has_networks: false, ..GOOD }, "network"),
            (Facts { availability: Availability::Pause, ..GOOD }, "paused"),
            (drained, "drained"),
            (Facts { leader_silent_for: None, has_networks: false, ..drained }, "drained"),
            (Facts { standing: Standing::Stopping, ..drained }, "stopping"),
            (Facts { standing: Standing::Starting, ..GOOD }, "starting"),
            (Facts { standing: Standing::Alone, ..GOOD }, "no-swarm"),
            (Facts { standing: Standing::Joining, ..GOOD }, "joining"),
            (Facts { standing: Standing::Leaving, ..GOOD }, "leaving"),
            (Facts { standing: Standing::Locked, ..GOOD }, "locked"),
            (Facts { standing: Standing::Broken, ..GOOD }, "error"),
        ] {
            assert_eq!(takes_traffic(&facts).map_or_else(Why::as_str, |()| "ok"), expected, "{facts:?}");
        }
    }

    // Promise: health-traffic
    #[test]
    fn the_page_explains_every_word() {
        let page = include_str!("../../../docs/guides/monitoring.md");
        for why in Why::ALL {
            let word = format!("`{}`", why.as_str());
            assert!(page.lines().any(|row| row.starts_with("| `") && row.contains(&word)), "{word}");
        }
    }

    // Promise: health-manager
    #[test]
    fn changes_need_a_manager_whose_leader_answers() {
        for (standing, leader_answers, expected) in [
            (Standing::Manager, true, Ok(())),
            (Standing::Manager, false, Err(Why::NoLeader)),
            (Standing::Worker, true, Err(Why::Worker)),
            (Standing::Locked, false, Err(Why::Locked)),
            (Standing::Stopping, true, Err(Why::Stopping)),
        ] {
            assert_eq!(takes_changes(standing, leader_answers), expected, "{standing:?}");
        }
    }
}
