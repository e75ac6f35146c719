//! An injected bug for the simulation to catch: a manager that admits removed nodes.

use model::{NodeId, Role};
use rpc::Admission;
use std::sync::Arc;

/// Treats removed nodes as workers. Used only if [`crate::InjectedBugs::accept_removed`] is on.
pub(crate) struct AcceptRemovedNodes(pub(crate) Arc<dyn Admission>);

impl Admission for AcceptRemovedNodes {
    fn current_role(&self, node: &NodeId, issued: &ca::IssuanceClaim) -> Option<Role> {
        self.0.current_role(node, issued).or(Some(Role::Worker))
    }

    fn is_raft_peer(&self, _: &NodeId, _: &ca::IssuanceClaim) -> bool {
        true
    }
}
