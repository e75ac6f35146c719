//! How a user's change is made: it is judged on the state ([`control::change`] says what it means there), what comes of that is
//! proposed, and when something that it rests on has changed meanwhile it is judged again.

use crate::rejection::ChangeError;
use crate::{Api, store_access};
use docker_api::Failure;
use model::Timestamp;
use std::future::ready;
use store::{Conflict, ProposeError, Snapshot, Transaction};

/// How often a change is judged. The swarm itself notes things in what users change: how far an update has come, who has joined.
const MAX_ATTEMPTS: usize = 8;

// === impl Api ===

impl Api {
    /// Makes the change that `judge` says, if it says one.
    pub(crate) async fn change(
        &self,
        build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError>,
    ) -> Result<(), Failure> {
        self.change_from(None, build).await
    }

    /// As [`Api::change`], but it is judged on the state `here` first, which may be behind: the transaction checks what counts, and
    /// before anything is refused for the state's sake the leader is asked for a newer one.
    pub(crate) async fn change_from(
        &self,
        local_state: Option<Snapshot>,
        mut build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError>,
    ) -> Result<(), Failure> {
        self.change_async(local_state, |state, now| ready(build(&state, now))).await
    }

    /// As [`Api::change_from`], for a change that others than the state have to be asked about, too.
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
            match store.propose(Transaction { by: self.author(), ..tx }).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::Conflict(conflict)) if attempt < MAX_ATTEMPTS && is_retryable(&conflict) => {}
                Err(e) => return Err(store_access::propose_failure(e)),
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Whose changes these are, as events say it.
    fn author(&self) -> String {
        match &*self.1 {
            "" => self.own_hostname().map_or("socket".into(), |name| format!("socket of {name}")),
            name => name.to_owned(),
        }
    }

    /// What this node is called, where anybody knows it yet.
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

/// Whether another look at the state can come to something else. There is no more room for being asked again.
fn is_retryable(conflict: &Conflict) -> bool {
    !matches!(conflict, Conflict::Full { .. })
}
