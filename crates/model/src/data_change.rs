//! A manager's question whether a task has changed its data.

use crate::{Timestamp, VolumeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Asks a node whether a regular file in some volumes and host paths was written or renamed. The response is a
/// boolean, which is also true if the node cannot tell. It is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DataChangeQuery {
    /// The volumes.
    pub volumes: BTreeSet<VolumeName>,
    /// The sources of bind mounts.
    pub paths: BTreeSet<String>,
    /// The time from which changes count.
    pub since: Timestamp,
}

impl DataChangeQuery {
    /// How long a node searches for a change.
    pub const TIMEOUT: Duration = Duration::from_secs(30);
}
