//! The progress of changes that every node must adopt.

use model::Cluster;

/// The progress of a change that completes when every node reports that it has adopted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutProgress {
    /// No change is in progress.
    Idle,
    /// Some nodes are pending. The message names them and what they lack.
    Waiting(String),
    /// All nodes are done. Storing this cluster completes the change, and the message describes the result.
    Complete(Box<Cluster>, &'static str),
}
