//! Decides which of two copies of a data directory is the node. See ADR 24.

use crate::Timestamp;
use crate::meta::is_default;
use serde::{Deserialize, Serialize};
use std::cmp::{Ordering, Reverse};
use std::fmt;
use std::net::IpAddr;

/// A daemon's claim to its node ID, which decides between two copies of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct IdentityClaim {
    /// A random number that is new for every start.
    pub run: u64,
    /// The number of the node's moves to another address that have become final.
    pub generation: u32,
    /// The time of its last move, unless that is final.
    pub moved_at: Option<Timestamp>,
    /// The address that identifies its host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub host: Option<IpAddr>,
    /// The runs that the data directory had recorded at this start, oldest first. Empty for releases up to 0.5.0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub past: Vec<DaemonRun>,
    /// Whether the daemon has not carried on from the last of those runs yet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_pending: bool,
}

/// The time from one start of a daemon to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DaemonRun {
    /// The run's random number.
    pub id: u64,
    /// A counter that rises every few seconds. A copy of a running machine has a lower one than the run has reached.
    pub ticks: u64,
    /// The address that identified the host.
    pub host: Option<IpAddr>,
}

/// The rule by which a daemon gives way to another copy of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloneRule {
    /// This is the old host, and the other copy has carried on from its last state on a new one.
    Retired,
    /// The other copy has carried on from this one's last state, and the addresses do not show a move.
    Superseded,
    /// The other copy has more final moves.
    FinalMove,
    /// The other copy has not moved, or has moved earlier.
    KeptAddress,
    /// The claims are equal, and the other copy has a session.
    FirstSession,
}

// === impl IdentityClaim ===

impl IdentityClaim {
    /// The maximum length of `past`.
    pub const RUNS_MAX: usize = 16;

    /// Returns the rule by which this daemon gives way to `other`, if any. `other_is_first` says that the other daemon
    /// has a session from another source address, and this one has had none.
    pub fn yields_to(&self, other: &IdentityClaim, other_is_first: bool) -> Option<CloneRule> {
        if self.run == other.run || self.continues(other) {
            return None;
        }
        if other.continues(self) {
            let has_stayed = self.past.last().is_some_and(|last| last.host == self.host);
            return Some(if has_stayed && other.host != self.host {
                CloneRule::Retired
            } else {
                CloneRule::Superseded
            });
        }
        match (other.generation.cmp(&self.generation), Reverse(other.moved_at).cmp(&Reverse(self.moved_at))) {
            (Ordering::Greater, _) => Some(CloneRule::FinalMove),
            (Ordering::Equal, Ordering::Greater) => Some(CloneRule::KeptAddress),
            (Ordering::Equal, Ordering::Equal) if other_is_first => Some(CloneRule::FirstSession),
            _ => None,
        }
    }

    /// Returns whether this copy started from the last state of `other`, and alone carried on.
    fn continues(&self, other: &IdentityClaim) -> bool {
        let Some(last) = other.past.last().filter(|_| other.is_pending) else { return false };
        self.past.contains(last) && !(self.is_pending && self.past.last() == Some(last))
    }

    /// Returns the runs that the data directory records once this one has carried on. Of too many, it first drops
    /// those after which the host did not change, so that restarts do not erase a move.
    pub fn runs(&self, ticks: u64) -> Vec<DaemonRun> {
        let mut runs = self.past.clone();
        runs.push(DaemonRun { id: self.run, ticks, host: self.host });
        while runs.len() > Self::RUNS_MAX {
            runs.remove(runs.windows(2).position(|pair| pair[0].host == pair[1].host).unwrap_or(0));
        }
        runs
    }
}

// === impl CloneRule ===

impl CloneRule {
    /// Returns whether the rule also holds while the other copy is off. The others do not, because that copy may be
    /// this machine before it was restored or restarted.
    pub fn holds_in_absence(self) -> bool {
        self == CloneRule::Retired
    }
}

impl fmt::Display for CloneRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CloneRule::Retired | CloneRule::Superseded => {
                "the other copy started from this disk's last state, and alone carried on"
            }
            CloneRule::FinalMove => "the other copy has been the node at its new address for at least 24 hours",
            CloneRule::KeptAddress => "the other copy has had its address for longer",
            CloneRule::FirstSession => "the other copy connected first",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::CloneRule::*;
    use super::*;

    fn host(number: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, number])
    }

    /// Starts a daemon from a disk. Host 1 is the node's first.
    fn boot(run: u64, on: u8, past: Vec<DaemonRun>) -> IdentityClaim {
        let moved_at = (on != 1).then_some(Timestamp(on.into()));
        IdentityClaim { run, generation: 0, moved_at, host: Some(host(on)), past, is_pending: true }
    }

    fn running(run: u64, on: u8, past: Vec<DaemonRun>) -> IdentityClaim {
        IdentityClaim { is_pending: false, ..boot(run, on, past) }
    }

    // Promise: disk-clone
    #[test]
    fn exactly_one_copy_yields() {
        let first = running(1, 1, Vec::new());
        let (snapshot, last) = (|| first.runs(5), || first.runs(9));
        let (old, new) = (boot(2, 1, last()), running(3, 2, last()));
        let restarted = (10..50).fold(new.clone(), |before, run| running(run, 2, before.runs(1)));
        assert_eq!(restarted.past.len(), IdentityClaim::RUNS_MAX);
        let released = IdentityClaim { past: Vec::new(), host: None, ..new.clone() };
        let settled = IdentityClaim { generation: 1, moved_at: None, ..new.clone() };
        for (name, loser, winner, rule) in [
            ("the old server returns", &old, &new, Retired),
            ("the new one is starting too", &old, &boot(4, 2, new.runs(0)), Retired),
            ("the new one has restarted often", &old, &restarted, Retired),
            ("the new one has the old one's address", &boot(2, 2, last()), &running(3, 1, last()), Superseded),
            ("both have one address", &old, &running(3, 1, last()), Superseded),
            ("the original runs", &boot(3, 2, snapshot()), &first, KeptAddress),
            ("the original ran on after the snapshot", &running(3, 2, snapshot()), &old, KeptAddress),
            ("both carried on", &new, &running(2, 1, last()), KeptAddress),
            ("the original ran once more", &new, &boot(4, 1, old.runs(0)), KeptAddress),
            ("neither carried on", &boot(3, 2, last()), &old, KeptAddress),
            ("the copy runs release 0.5.0", &released, &old, KeptAddress),
            ("the move is final", &running(2, 1, last()), &settled, FinalMove),
        ] {
            assert_eq!(loser.yields_to(winner, false), Some(rule), "{name}");
            assert_eq!(winner.yields_to(loser, true), None, "{name}");
        }
        let twins = [2, 3].map(|run| running(run, 1, snapshot()));
        assert_eq!([false, true].map(|is_first| twins[0].yields_to(&twins[1], is_first)), [None, Some(FirstSession)]);
    }

    #[test]
    fn single_machine_never_yields_to_its_own_past() {
        let first = running(1, 1, Vec::new());
        let moved = running(2, 2, first.runs(9));
        for (name, now) in [
            ("a power cut", boot(3, 2, moved.runs(0))),
            ("the old address is back", boot(3, 1, moved.runs(0))),
            ("a restore in place", boot(3, 2, first.runs(9))),
            ("a restore on another machine", boot(3, 3, first.runs(9))),
            ("a restore of a running machine's snapshot", boot(3, 1, first.runs(5))),
        ] {
            for before in [&first, &moved] {
                assert!(!now.yields_to(before, false).is_some_and(CloneRule::holds_in_absence), "{name}");
            }
        }
    }
}
