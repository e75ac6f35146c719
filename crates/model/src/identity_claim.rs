//! Decides which of two copies of a data directory is the node. See ADR 24.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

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
