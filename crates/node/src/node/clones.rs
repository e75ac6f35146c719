//! Stops a node that is a clone, and keeps it stopped. It deletes nothing, because the clone may have data or changes
//! that its original lacks.

use super::{Node, OpenError};
use crate::member::clone_guard::Winner;
use crate::storage::run_record;
use crate::storage::state::{Membership, StateError};

impl Node {
    /// Fails if this node was recognized as a clone. That outlasts restarts, because the original may be down.
    pub(super) async fn check_not_clone(&self) -> Result<(), OpenError> {
        let marker = self.inner.layout.clone_marker();
        match self.inner.context.env.disk.read(&marker).await {
            Ok(None) => Ok(()),
            Ok(Some(text)) => {
                let text = String::from_utf8_lossy(&text);
                // Releases up to 0.5.0 wrote only the address.
                let (original, reason) = text.trim().split_once('\n').unwrap_or((text.trim(), "that is the original"));
                Err(OpenError::Clone { original: original.to_owned(), reason: reason.to_owned(), marker })
            }
            Err(source) => Err(StateError::Io { verb: "read", path: marker, source }.into()),
        }
    }

    /// Records that this node, whose member is not running, is a clone. Returns the error that says so.
    pub(super) async fn mark_as_clone(&self, membership: &Membership, winner: Winner) -> OpenError {
        let (context, marker) = (&self.inner.context, self.inner.layout.clone_marker());
        let (disk, original, reason) = (&*context.env.disk, winner.addr, winner.rule.to_string());
        let marked = async {
            disk.write_atomic(&marker, format!("{original}\n{reason}\n").into(), 0o600).await?;
            // An administrator who deletes the marker has chosen this copy, so no other may continue its last state.
            let mut runs = run_record::load(&self.inner.layout, disk).await;
            runs.last_mut().into_iter().for_each(|last| last.ticks = u64::MAX);
            run_record::save(&self.inner.layout, disk, &runs).await
        };
        if let Err(error) = marked.await {
            tracing::error!(%error, "failed to write {}; this clone will look for its original again", marker.display());
        }
        // The next attempt must search before it starts anything.
        *self.inner.last_run.lock() = None;
        if let Err(error) = agent::stop_containers(&membership.node_id, &*context.engine).await {
            tracing::warn!(%error, "failed to stop some of this clone's containers; `docker ps` shows them");
        }
        context.networks.leave();
        OpenError::Clone { original, reason, marker }
    }
}
