//! The progress of cluster-wide certificate changes, such as a root CA rotation.

use model::Cluster;

/// The progress of a change that is complete once every node has adopted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutProgress {
    /// No change is in progress.
    Idle,
    /// Some nodes are pending. The message names them and what they lack.
    Waiting(String),
    /// All nodes are done. The caller must store the updated [`Cluster`] to complete the change. The message describes
    /// the result.
    Complete(Box<Cluster>, &'static str),
}
