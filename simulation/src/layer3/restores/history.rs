//! The harness's own record of users' changes and of the managers that have them, from which it tells a fork.

use super::machine::Machine;
use model::{NodeId, Role, VolumeOperationId};
use std::collections::BTreeSet;

/// A change by a user, which no swarm may drop on its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Config(String),
    Join(NodeId),
    Promotion(NodeId),
    Move(VolumeOperationId),
    /// A forced cluster, with the Raft ID of its manager.
    Forced(u64),
}

pub(super) struct History {
    /// The acknowledged changes.
    pub acknowledged: BTreeSet<Change>,
    /// For each machine, the changes that its state had when it was last seen as a manager. They include configs whose
    /// creation was committed but not acknowledged.
    pub held: Vec<BTreeSet<Change>>,
    /// The Raft ID and the index for which `held` was computed, and the number of changes that were known then.
    seen: Vec<Option<(u64, u64, usize)>>,
}

// === impl History ===

impl History {
    pub(super) fn new(hosts: usize) -> History {
        History { acknowledged: BTreeSet::new(), held: vec![BTreeSet::new(); hosts], seen: vec![None; hosts] }
    }

    pub(super) fn observe(&mut self, host: usize, machine: &Machine) {
        let (Some(state), Some(view)) = (machine.state(), machine.view()) else { return };
        let version = Some((view.raft_id, state.index(), self.acknowledged.len()));
        if std::mem::replace(&mut self.seen[host], version) == version {
            return;
        }
        let is_held = |change: &&Change| match change {
            Change::Config(_) => false,
            Change::Join(id) => state.node(id).is_some(),
            // A new Raft group may demote the node again.
            Change::Promotion(id) => {
                self.held[host].contains(*change) || state.node(id).is_some_and(|node| node.spec.role == Role::Manager)
            }
            Change::Move(id) => state.volume_operations().any(|operation| operation.id == *id),
            Change::Forced(id) => view.voters.contains(id),
        };
        let configs = state.configs().map(|config| Change::Config(config.spec.name.to_string()));
        self.held[host] = self.acknowledged.iter().filter(is_held).cloned().chain(configs).collect();
    }

    /// Describes two machines of which each has a change that the other lacks.
    pub(super) fn fork(&self) -> Option<String> {
        let only = |a: usize, b: usize| self.held[a].difference(&self.held[b]).next();
        let mut pairs = (0..self.held.len()).flat_map(|a| (0..a).map(move |b| (a, b)));
        pairs.find_map(|(a, b)| Some(format!("only n{a} has {:?}, and only n{b} has {:?}", only(a, b)?, only(b, a)?)))
    }

    /// Returns whether another machine has all changes of this one, and more.
    pub(super) fn is_behind(&self, host: usize) -> bool {
        self.held.iter().any(|other| other.len() > self.held[host].len() && other.is_superset(&self.held[host]))
    }

    /// Returns the acknowledged configs that a machine has.
    pub(super) fn configs_of(&self, host: usize) -> impl Iterator<Item = Change> {
        self.held[host].intersection(&self.acknowledged).filter(|change| matches!(change, Change::Config(_))).cloned()
    }
}
