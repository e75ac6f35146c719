//! The records of disks that were restored, cloned or damaged. A manager of an earlier release drops them, and then
//! behaves as that release did.

use serde::{Deserialize, Serialize};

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
