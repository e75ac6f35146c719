//! The record of `swarmlite recover`, which rebuilds a lost swarm on new hosts.
//!
//! The first host stores the record in a config when it restores the state. The CLI then reads from it what remains to
//! be done, so an interrupted command continues from any machine.

use crate::{NodeId, ServiceName, Timestamp, VolumeName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The plan of a recovery, stored as JSON. Fields are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    /// The manager on which the state was restored.
    pub manager: Option<NodeId>,
    /// The backup history that the state came from.
    pub history: String,
    /// The time of the state's backup.
    pub state_time: Timestamp,
    /// The time at which the state was restored.
    pub started_at: Timestamp,
    /// Whether the swarm is a rehearsal.
    pub is_rehearsal: bool,
    /// The number of hosts that become managers.
    pub managers: usize,
    /// The labels that the new nodes take over from the old ones, by host name.
    pub node_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// The new value of the swarm's label for the proxy nodes, if the old one selects no new node.
    pub route_nodes: Option<String>,
    /// The volumes to restore.
    pub volumes: Vec<LostVolume>,
    /// The Compose projects that are restored as a whole, each with the name of the new host that should get its data.
    pub projects: BTreeMap<String, String>,
    /// The stacks that are stopped until the volumes are restored.
    pub stopped_stacks: BTreeSet<String>,
    /// The other services that are stopped until then.
    pub stopped_services: BTreeSet<ServiceName>,
    /// The services whose label for node loss is `wait` until then, each with its own value.
    pub service_policies: BTreeMap<ServiceName, String>,
    /// The swarm's own label for node loss, if it is `wait` until then. Empty if the swarm had no such label.
    pub swarm_policy: Option<String>,
    /// The services that wait for data that has no backup.
    pub waiting: BTreeSet<ServiceName>,
    /// What the user has to know about the result, one paragraph each.
    pub notes: Vec<String>,
}

/// A volume whose current copy was lost with its node, and that has a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostVolume {
    /// The volume's name.
    pub name: VolumeName,
    /// The old node.
    pub node: NodeId,
    /// The name of the new host that should get the volume.
    pub host: String,
    /// Identifies the volumes that belong on one node.
    pub group: String,
}

/// A backup history that the user can choose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryChoice {
    /// The history's ID.
    pub id: String,
    /// The time of its last backup and the names of its nodes, or why it cannot be read.
    pub description: String,
}

impl Recovery {
    /// The name of the config with the record.
    pub const CONFIG: &str = "swarmlite.recovery";
    /// The label that the config gets once the volumes are restored and the services are started.
    pub const FINISHED_LABEL: &str = "finished";

    /// Returns the error for a recovery that has found a manager of the original swarm.
    pub fn old_manager_error(manager: &str) -> String {
        format!(
            "the old manager {manager} still answers, so a recovery would start a second swarm with older data: switch \
             the old servers off, repair that swarm instead (see \"Disaster recovery\" in the manual), or pass \
             --rehearsal to test the recovery"
        )
    }
}
