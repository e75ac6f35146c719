//! Changes that need every node.

use model::Cluster;

/// How far a change has come that is over when every node has done its part, and has said so.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutProgress {
    /// There is none.
    Idle,
    /// Some have not: the text says what is waited for, and names them.
    Waiting(String),
    /// All have. It is over when this is written; the text says what has changed then.
    Complete(Box<Cluster>, &'static str),
}
