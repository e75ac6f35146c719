//! The records of disks that were restored, cloned or damaged. A manager of an earlier release drops them, and then
//! behaves as that release did.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// An event that the swarm has handled, but that the administrator should know about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskIncident {
    /// The manager had lost state, and has taken it from the other managers.
    Healed {
        /// The manager's description of the loss.
        cause: String,
    },
    /// A clone of the node has started, and has stopped itself.
    Cloned {
        /// The clone's address.
        addr: String,
    },
}

/// A daemon's claim to its node ID, which decides between a clone and its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct IdentityClaim {
    /// A random number that is new for every start.
    pub run: u64,
    /// The number of the node's moves to another address that have become final.
    pub generation: u32,
    /// The time of its last move, unless that is final.
    pub moved_at: Option<Timestamp>,
}

impl IdentityClaim {
    /// Returns a value that is greater for an original than for its clone, which has started at another address.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.generation, Reverse(self.moved_at))
    }
}
