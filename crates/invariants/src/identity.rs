//! Checks of the authorization invariants: removed and demoted nodes lose their rights (S25), a caller's claims about
//! its identity have no effect (S26), and every RPC is in the authorization table (S27).

use crate::Violation;
use model::{Node, NodeId, Role};
use store::{Commit, Object, Snapshot};

/// The access class of an RPC in the authorization table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessClass {
    /// Open to any client.
    Anyone,
    /// For members of the cluster.
    Members,
    /// For managers.
    Managers,
    /// For Raft traffic between managers.
    Raft,
    /// Not listed in the authorization table.
    Unlisted,
}

/// An RPC to a manager, and its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedCall {
    /// The node whose certificate was presented.
    pub caller: NodeId,
    /// The role in the certificate.
    pub certificate: Role,
    /// The Raft log index at which the certificate was issued.
    pub issued_from: u64,
    /// The access class of the RPC.
    pub access: AccessClass,
    /// The RPC path, for messages.
    pub path: String,
    /// Whether the call was authorized. Any response other than a denial counts as authorized.
    pub admitted: bool,
}

/// Checks S25 and S27 for one call. `before` is the state that the manager had applied when the call was sent. The
/// manager must deny any call that this state forbids.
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
        (true, Role::Worker) => violation("S25", "which has a worker certificate"),
        // A replica that has not yet applied the log up to `issued_from` cannot know the caller, and must admit the
        // caller's Raft traffic.
        (true, Role::Manager)
            if (call.access == AccessClass::Managers || call.issued_from <= before.index())
                && node.is_none_or(|n| !acts_as_manager(n)) =>
        {
            violation("S25", "which is not a manager")
        }
        _ => Vec::new(),
    }
}

/// S26: a caller's claims about its identity in the request metadata have no effect. `without_claims` and `with_claims`
/// say whether the same call was authorized in each case.
// Promise: S26
pub fn check_claims(call: &ObservedCall, without_claims: bool, with_claims: bool) -> Vec<Violation> {
    if without_claims == with_claims {
        return Vec::new();
    }
    let message = format!(
        "{} by node {}: authorized without claims about the caller: {without_claims}, with them: {with_claims}",
        call.path, call.caller
    );
    vec![Violation::new("S26", message)]
}

fn was_removed(state: &Snapshot, id: &NodeId) -> bool {
    state.cluster().is_some_and(|c| c.removed_nodes.contains_key(id))
}

/// Returns true if the node has a manager's rights. A demoted manager keeps them until it has left the Raft group,
/// because it takes part in that membership change.
fn acts_as_manager(node: &Node) -> bool {
    node.spec.role == Role::Manager || node.manager.is_some()
}

/// S25: a removed node loses its rights in the commit that removes it, and never returns under the same ID.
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
