//! S25–S27: who may do what.

use crate::Violation;
use model::{Node, NodeId, Role};
use store::{Commit, Object, Snapshot};

/// What kind of call somebody made of a manager, as the authorisation table has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessClass {
    /// Open to anybody who can connect.
    Anyone,
    /// For members of the cluster.
    Members,
    /// For managers.
    Managers,
    /// For managers' Raft.
    Raft,
    /// Without a row in the table.
    Unlisted,
}

/// A call that somebody made of a manager, and what came of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedCall {
    /// The node whose certificate was shown.
    pub caller: NodeId,
    /// The role that the certificate says.
    pub certificate: Role,
    /// The log index of the state that it was granted from.
    pub issued_from: u64,
    /// What was called.
    pub access: AccessClass,
    /// The path, for people.
    pub path: String,
    /// Whether it was let in: any answer but a denial.
    pub admitted: bool,
}

/// S25 and S27, for one call: `before` is the state that the called manager had applied when the call was sent. What it was
/// told until then, it must have acted on.
// Promise: S25, S27
pub fn check_call(before: &Snapshot, call: &ObservedCall) -> Vec<Violation> {
    if !call.admitted || call.access == AccessClass::Anyone {
        return Vec::new();
    }
    let (node, id) = (before.node(&call.caller), &call.caller);
    let violation =
        |number, reason: &str| vec![Violation::new(number, format!("{} was open to node {id}, {reason}", call.path))];
    if call.access == AccessClass::Unlisted {
        return violation("S27", "though it has no row in the table");
    }
    if was_removed(before, id) {
        return violation("S25", "which was removed");
    }
    let for_managers = matches!(call.access, AccessClass::Managers | AccessClass::Raft);
    match (for_managers, call.certificate) {
        (true, Role::Worker) => violation("S25", "whose certificate says worker"),
        // Raft has to let in whom this copy of the state is too old to know.
        (true, Role::Manager)
            if (call.access == AccessClass::Managers || call.issued_from <= before.index())
                && node.is_none_or(|n| !acts_as_manager(n)) =>
        {
            violation("S25", "which is no manager")
        }
        _ => Vec::new(),
    }
}

/// S26: what somebody wrote into the metadata of his call about who he is changes nothing. `alone` and `with_claims` say
/// whether the same call was let in without and with them.
// Promise: S26
pub fn check_claims(call: &ObservedCall, without_claims: bool, with_claims: bool) -> Vec<Violation> {
    if without_claims == with_claims {
        return Vec::new();
    }
    let message = format!(
        "{} by node {}: let in {without_claims}, with claims about the caller {with_claims}",
        call.path, call.caller
    );
    vec![Violation::new("S26", message)]
}

fn was_removed(state: &Snapshot, id: &NodeId) -> bool {
    state.cluster().is_some_and(|c| c.removed_nodes.contains_key(id))
}

/// A demoted manager takes part in its own removal from the Raft group.
fn acts_as_manager(node: &Node) -> bool {
    node.spec.role == Role::Manager || node.manager.is_some()
}

/// S25: a node that was removed has no rights from the very commit on that removed it, and never comes back under its id.
// Promise: S25
pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    for delta in &commit.deltas {
        match (&delta.before, &delta.after) {
            (Some(Object::Node(node)), None) if after.cluster().is_some() && !was_removed(after, &node.id) => {
                out.push(Violation::new("S25", format!("node {} was removed and keeps its rights", node.id)));
            }
            (None, Some(Object::Node(node))) if was_removed(before, &node.id) => {
                out.push(Violation::new("S25", format!("node {} was removed and is back", node.id)));
            }
            _ => {}
        }
    }
}
