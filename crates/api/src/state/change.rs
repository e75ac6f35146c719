//! The loop that applies a user's change: validate it against a snapshot with [`control::change`], propose the
//! transaction, and validate again after a conflict.

use crate::Api;
use convert::rejection::{ChangeError, propose_failure};
use docker_api::Failure;
use model::Timestamp;
use std::future::ready;
use store::{Conflict, ProposeError, Snapshot, Transaction};

/// The maximum number of attempts per change. Conflicts are normal, because users and the swarm write to the same
/// objects. For example, the swarm records the progress of an update in the service.
const MAX_ATTEMPTS: usize = 8;

// === impl Api ===

impl Api {
    /// Proposes the transaction that `build` returns, unless it is empty.
    pub(crate) async fn change(
        &self,
        build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError>,
    ) -> Result<(), Failure> {
        self.change_from(None, build).await
    }

    /// Like [`Api::change`], but the first attempt uses `local_state`, which may be stale. A stale state is safe to
    /// use. If `build` accepts the change, the transaction checks its preconditions again at commit. If `build` rejects
    /// the change because of the state (`ChangeError::State`), `build` runs again with the leader's current state.
    pub(crate) async fn change_from(
        &self,
        local_state: Option<Snapshot>,
        mut build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError>,
    ) -> Result<(), Failure> {
        self.change_async(local_state, |state, now| ready(build(&state, now))).await
    }

    /// Like [`Api::change_from`], but `build` is asynchronous, so it can perform I/O.
    pub(crate) async fn change_async<F: Future<Output = Result<Transaction, ChangeError>>>(
        &self,
        mut local_state: Option<Snapshot>,
        mut build: impl FnMut(Snapshot, Timestamp) -> F,
    ) -> Result<(), Failure> {
        if let Some(dry_run) = &self.0.dry_run {
            return dry_run.record(build(dry_run.state(), self.now()).await?);
        }
        for attempt in 1.. {
            let may_be_stale = local_state.is_some();
            let (store, state) = match local_state.take() {
                Some(state) => (self.store()?, state),
                None => self.read_for_write().await?,
            };
            let tx = match build(state, self.now()).await {
                Err(ChangeError::State(_)) if may_be_stale => continue,
                result => result?,
            };
            if tx.is_empty() {
                return Ok(());
            }
            let (by, by_user) = self.author();
            match store.propose(Transaction { by, by_user, ..tx }).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::Conflict(conflict)) if attempt < MAX_ATTEMPTS && is_retryable(&conflict) => {}
                Err(e) => return Err(propose_failure(e)),
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Returns the event attributes `by` and `by.user`, which identify the client that requested a change.
    fn author(&self) -> (String, String) {
        let socket = || self.own_hostname().map_or("socket".into(), |name| format!("socket of {name}"));
        let name = self.1.name.clone();
        let is_socket = self.1.expires_at.is_none() || name.is_empty();
        if is_socket { (socket(), name) } else { (name, String::new()) }
    }

    /// Returns this node's hostname, if it is known yet.
    fn own_hostname(&self) -> Option<String> {
        let swarm = &self.deps().swarm;
        let described = || {
            let id = swarm.local().node_id?;
            let state = swarm.store().ok()?.local();
            Some(state.node(&id)?.description.as_ref()?.hostname.clone())
        };
        swarm.hostname().or_else(described).filter(|name| !name.is_empty())
    }
}

/// Returns whether a retry with a newer state could succeed. Retrying does not help when the store is full.
fn is_retryable(conflict: &Conflict) -> bool {
    !matches!(conflict, Conflict::Full { .. })
}
