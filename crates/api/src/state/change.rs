//! The loop that applies a user's change: validate it against a snapshot with [`control::change`], propose the
//! transaction, and validate again after a conflict.

use super::data_search::{DataSearch, LastSearch};
use crate::Api;
use crate::access::changes;
use crate::transport::caller::{AccessLevel, Credential};
use convert::rejection::{ChangeError, propose_failure};
use docker_api::Failure;
use features::access::{Purpose, grants};
use features::existing_data::Deployment;
use futures::future::BoxFuture;
use model::{AccessRole, Timestamp};
use seams::Backoff;
use std::future::ready;
use std::time::Duration;
use store::{Check, Conflict, Draft, Kind, ProposeError, Snapshot, StoreClient, Transaction};

/// The maximum number of attempts per change. Conflicts are normal, because users and the swarm write to the same
/// objects. For example, the swarm records the progress of an update in the service.
const MAX_ATTEMPTS: u32 = 8;
/// The number of additional attempts after a change of the cluster object. Unrelated requests depend on that object,
/// and every step of every stack copy changes it, so these conflicts come in bursts.
pub(crate) const MAX_CLUSTER_RETRIES: u32 = 40;
/// The pause before each of those attempts. All pauses together take less than 17 seconds.
pub(crate) const CLUSTER_BACKOFF: Backoff =
    Backoff { initial: Duration::from_millis(2), max: Duration::from_millis(500) };

/// A function that builds a transaction. It is a trait object, so that the loop is not compiled again for each route.
type Build<'a, 'f> = dyn FnMut(Snapshot, Timestamp) -> BoxFuture<'f, Result<Transaction, ChangeError>> + Send + 'a;

/// The reason why a change is not proposed.
enum Refusal {
    Invalid(ChangeError),
    Denied(Failure),
}

// === impl Api ===

impl Api {
    /// Proposes the transaction that `build` returns, unless it is empty.
    ///
    /// An error tells the client that nothing has changed. A handler that responds with the result must therefore use
    /// [`Api::change_and_read`]: this node may have lost its leader or its role by then.
    pub(crate) async fn change(
        &self,
        build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError> + Send,
    ) -> Result<(), Failure> {
        self.change_from(None, build).await
    }

    /// Like [`Api::change`], but returns the state that `build` saw, with the transaction applied. A manager that is
    /// stopping or behind may not have applied the commit to its own state.
    pub(crate) async fn change_and_read(
        &self,
        mut build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError> + Send,
    ) -> Result<Snapshot, Failure> {
        let mut result = Snapshot::default();
        self.change(|state, now| {
            let (tx, mut draft) = (build(state, now)?, Draft::new(state.clone()));
            draft.apply(tx.clone()).map_err(|conflict| propose_failure(conflict.into()))?;
            result = draft.snapshot();
            Ok(tx)
        })
        .await?;
        Ok(result)
    }

    /// Like [`Api::change`], but the first attempt uses `local_state`, which may be stale. A stale state is safe to
    /// use. If `build` accepts the change, the transaction checks its preconditions again at commit. If `build` rejects
    /// the change because of the state (`ChangeError::State`), `build` runs again with the leader's current state.
    pub(crate) async fn change_from(
        &self,
        local_state: Option<Snapshot>,
        mut build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError> + Send,
    ) -> Result<(), Failure> {
        self.change_async(local_state, &mut |state, now| Box::pin(ready(build(&state, now)))).await
    }

    /// Like [`Api::change_from`], but `build` is asynchronous, so it can perform I/O.
    pub(crate) async fn change_async(
        &self,
        local_state: Option<Snapshot>,
        build: &mut Build<'_, '_>,
    ) -> Result<(), Failure> {
        self.change_loop(local_state, DataSearch::None, build).await.map(drop)
    }

    /// Like [`Api::change_from`], for a new spec of a service. Returns the warnings of the search for its data.
    pub(crate) async fn change_service(
        &self,
        local_state: Option<Snapshot>,
        mut build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError> + Send,
    ) -> Result<Vec<String>, Failure> {
        self.change_loop(local_state, DataSearch::For(None), &mut |state, now| Box::pin(ready(build(&state, now))))
            .await
    }

    /// Like [`Api::change_service`], for a service whose Compose file says where its data may be.
    pub(crate) async fn change_service_of(
        &self,
        deployment: Deployment<'_>,
        mut build: impl FnMut(&Snapshot, Timestamp) -> Result<Transaction, ChangeError> + Send,
    ) -> Result<Vec<String>, Failure> {
        self.change_loop(None, DataSearch::For(Some(deployment)), &mut |state, now| Box::pin(ready(build(&state, now))))
            .await
    }

    async fn change_loop(
        &self,
        mut local_state: Option<Snapshot>,
        scope: DataSearch<'_>,
        build: &mut Build<'_, '_>,
    ) -> Result<Vec<String>, Failure> {
        let search = &mut LastSearch::default();
        if let Some(dry_run) = &self.shared.dry_run {
            let (state, now) = (dry_run.state(), self.now());
            let built = build(state.clone(), now).await;
            return match self.authorize(built, &state, AccessRole::Plan) {
                Ok(mut tx) => {
                    let warnings = self.adopt_data(&state, &mut tx, scope, search).await?;
                    dry_run.record(tx).map(|()| warnings)
                }
                Err(error) => Err(self.explain(error, state, build).await),
            };
        }
        let mut cluster_retries = 0;
        for attempt in 1.. {
            let may_be_stale = local_state.is_some();
            let (store, state) = match local_state.take() {
                Some(state) => (self.store()?, state),
                None => self.read_for_write().await?,
            };
            let built = build(state.clone(), self.now()).await;
            let mut tx = match self.authorize(built, &state, AccessRole::Deploy) {
                Ok(tx) => tx,
                Err(Refusal::Invalid(ChangeError::State(_)) | Refusal::Denied(_)) if may_be_stale => continue,
                Err(error) => return Err(self.explain(error, state, build).await),
            };
            if control::outdated_state::blocks(&state, &tx) {
                return Err(Failure::new(503, control::outdated_state::MESSAGE));
            }
            let audit = self.audit_entries(&state, &tx);
            let warnings = self.adopt_data(&state, &mut tx, scope, search).await?;
            drop(state);
            match self.propose(&*store, Transaction { audit, ..tx }).await {
                Ok(()) => return Ok(warnings),
                Err(ProposeError::Conflict(Conflict::Changed { id, .. }))
                    if id.kind() == Kind::Cluster && cluster_retries < MAX_CLUSTER_RETRIES =>
                {
                    cluster_retries += 1;
                    let pause = CLUSTER_BACKOFF.jittered_delay(cluster_retries, &*self.deps().env.rand);
                    tokio::time::sleep(pause).await;
                }
                Err(ProposeError::Conflict(conflict))
                    if attempt < MAX_ATTEMPTS + cluster_retries && is_retryable(&conflict) => {}
                Err(e) => return Err(propose_failure(e)),
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Proposes an authorized transaction in the client's name, unless it is empty.
    pub(crate) async fn propose(&self, store: &dyn StoreClient, tx: Transaction) -> Result<(), ProposeError> {
        let (by, by_user) = self.author(self.own_hostname());
        let outcome =
            if tx.is_empty() { Ok(()) } else { store.propose(Transaction { by, by_user, ..tx }).await.map(drop) };
        let mut audit = self.client.audit.lock();
        audit.is_committed |= outcome.is_ok();
        audit.is_unknown = matches!(outcome, Err(ProposeError::Unknown { .. }));
        outcome
    }

    /// Returns true if the client's rights depend on the state. An administrator's grant may have been revoked since
    /// this manager last heard from the leader.
    fn depends_on_grant(&self, state: &Snapshot) -> bool {
        let caller = self.caller();
        caller.access != AccessLevel::Admin || caller.can_have_grant() && grants::find(state, &caller.name).is_some()
    }

    /// Returns the check that the client's grant is unchanged at the commit, if it needs one.
    pub(crate) fn grant_check(&self, state: &Snapshot) -> Option<Check> {
        let cluster = state.cluster().filter(|_| self.depends_on_grant(state))?;
        Some(Check::Unchanged { id: (&cluster.id).into(), version: cluster.meta.version })
    }

    /// Checks a limited user's transaction against the grant in `state`. The transaction then commits only if the
    /// cluster object, which holds the grant, is unchanged.
    fn authorize(
        &self,
        built: Result<Transaction, ChangeError>,
        state: &Snapshot,
        role: AccessRole,
    ) -> Result<Transaction, Refusal> {
        let mut tx = built.map_err(Refusal::Invalid)?;
        if self.depends_on_grant(state) {
            changes::authorize(self.caller(), role, state, &tx).map_err(Refusal::Denied)?;
            tx.checks.extend(self.grant_check(state));
        }
        Ok(tx)
    }

    /// Returns the error for a refused change. An error from the whole state could name another stack's objects, so a
    /// limited user gets the error that the request has among the objects that the user sees.
    async fn explain(&self, refusal: Refusal, state: Snapshot, build: &mut Build<'_, '_>) -> Failure {
        if self.grant().is_some() {
            let view = match self.view(state, Purpose::Listing).await {
                Ok(view) => view,
                Err(failure) => return failure,
            };
            let visible = build(view.clone(), self.now()).await;
            match (self.authorize(visible, &view, AccessRole::Plan), &refusal) {
                (Err(Refusal::Invalid(error)), _) => return error.into(),
                // A conflict would reveal that a name or port outside the grant is in use.
                (Err(Refusal::Denied(denial)), Refusal::Invalid(_)) => return denial,
                _ => {}
            }
        }
        match refusal {
            Refusal::Invalid(error) if self.grant().is_some() => changes::hidden_conflict(error),
            Refusal::Invalid(error) => error.into(),
            Refusal::Denied(denial) => denial,
        }
    }

    /// Returns the event attributes `by` and `by.user`, which identify the client that requested a change.
    fn author(&self, node: Option<String>) -> (String, String) {
        let socket = || node.map_or("socket".into(), |name| format!("socket of {name}"));
        let name = self.caller().name.clone();
        let is_socket = self.caller().credential == Credential::Socket || name.is_empty();
        if is_socket { (socket(), name) } else { (name, String::new()) }
    }

    /// Returns this node's hostname, if it is known yet.
    pub(crate) fn own_hostname(&self) -> Option<String> {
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
pub(crate) fn is_retryable(conflict: &Conflict) -> bool {
    !matches!(conflict, Conflict::Full { .. })
}
