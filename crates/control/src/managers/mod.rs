//! Decides which nodes are managers and members of the Raft group.

pub mod autopilot;
pub(crate) mod candidates;
pub mod membership;
pub(crate) mod quorum;
