//! Stops a node that is a clone, and keeps it stopped. It deletes nothing, because the clone may have data or changes
//! that its original lacks.

use super::{Node, OpenError};
use crate::storage::state::{Membership, StateError};

impl Node {
    /// Fails if this node was recognized as a clone. That outlasts restarts, because the original may be down.
    pub(super) async fn check_not_clone(&self) -> Result<(), OpenError> {
        let marker = self.inner.layout.clone_marker();
        match self.inner.context.env.disk.read(&marker).await {
            Ok(None) => Ok(()),
            Ok(Some(original)) => {
                Err(OpenError::Clone { original: String::from_utf8_lossy(&original).trim().to_owned(), marker })
            }
            Err(source) => Err(StateError::Io { verb: "read", path: marker, source }.into()),
        }
    }

    /// Records that this node, whose member is not running, is a clone. Returns the error that says so.
    pub(super) async fn mark_as_clone(&self, membership: &Membership, original: String) -> OpenError {
        let (context, marker) = (&self.inner.context, self.inner.layout.clone_marker());
        if let Err(error) = context.env.disk.write_atomic(&marker, format!("{original}\n").into(), 0o600).await {
            tracing::error!(%error, "failed to write {}; this clone will look for its original again", marker.display());
        }
        // The next attempt must search before it starts anything.
        *self.inner.last_run.lock() = None;
        // The original runs the same tasks. The clone of an only manager, however, is a swarm of its own, and may be the
        // one that has the visitors.
        if membership.other_managers().next().is_some() {
            if let Err(error) = agent::stop_containers(&membership.node_id, &*context.engine).await {
                tracing::warn!(%error, "failed to stop some of this clone's containers; `docker ps` shows them");
            }
            context.networks.leave();
        }
        OpenError::Clone { original, marker }
    }
}
