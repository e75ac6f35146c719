//! `/swarmlite/stack-copies`: the records of the stacks that are copies.

use crate::Api;
use crate::access::changes;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use convert::rejection::propose_failure;
use docker_api::{Failure, StackCopyRequest, StackCopyStart};
use features::audit::Subject;
use features::stack_copies::{self, CopyError};
use model::{AccessRole, Grant, StackCopy, Timestamp};
use std::sync::Arc;
use store::{Change, Object, Snapshot, Store, Transaction};

/// `GET /swarmlite/stack-copies`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    let copies = state.cluster().into_iter().flat_map(|cluster| &cluster.stack_copies);
    Ok(json(&copies.map(|(stack, copy)| convert::stack_copy(stack, copy)).collect::<Vec<_>>()))
}

/// `GET /swarmlite/stack-copies/{stack}`
pub(crate) async fn inspect(api: &Api, request: &Request, stack: &str) -> Result<Reply, Failure> {
    let (state, grant) = (api.read(request).await?, api.grant().map(|grant| &**grant));
    match state.cluster().and_then(|cluster| cluster.stack_copies.get(stack)) {
        Some(copy) => Ok(json(&convert::stack_copy(stack, copy))),
        None if request.query.is_on("expired") && stack_copies::is_expired(&state, stack, grant) => {
            Ok(json(&expired_copy(stack)))
        }
        None => Err(failure(api, CopyError::NotFound(stack.to_owned()))),
    }
}

/// `POST /swarmlite/stack-copies/{stack}/prepare`
pub(crate) async fn prepare(api: &Api, mut request: Request, stack: &str) -> Result<Reply, Failure> {
    let sent = convert::stack_copy_request(request.json().await?);
    change(api, stack, |state, grant, now| stack_copies::prepare(state, stack, &sent, grant, now)).await
}

/// `POST /swarmlite/stack-copies/{stack}/start`
pub(crate) async fn start(api: &Api, mut request: Request, stack: &str) -> Result<Reply, Failure> {
    let sent: StackCopyStart = request.json().await?;
    change(api, stack, |state, grant, now| stack_copies::start(state, stack, sent.fresh, grant, now)).await
}

/// `DELETE /swarmlite/stack-copies/{stack}`
pub(crate) async fn remove(api: &Api, stack: &str) -> Result<Reply, Failure> {
    change(api, stack, |state, grant, now| stack_copies::remove(state, stack, grant, now)).await
}

/// Returns the state that [`prepare`] would produce. Changes nothing. A denial is audited as one of the copy.
pub(super) fn assume_prepared(
    api: &Api,
    state: Snapshot,
    stack: &str,
    sent: StackCopyRequest,
) -> Result<Snapshot, Failure> {
    api.set_audit_action("stack copy validate");
    api.set_audit_subject(Subject { object: stack.to_owned(), stack: stack.to_owned(), detail: String::new() });
    let (request, grant) = (convert::stack_copy_request(sent), api.grant().map(|grant| &**grant));
    let prepared = stack_copies::prepare(&state, stack, &request, grant, api.now());
    let transaction = prepared.map_err(|error| failure(api, error))?;
    changes::authorize(api.caller(), AccessRole::Plan, &state, &transaction)?;
    let store: Arc<Store> = state.into();
    store.apply(store.snapshot().index() + 1, &transaction).map_err(|conflict| propose_failure(conflict.into()))?;
    Ok(store.snapshot())
}

/// Commits the transaction that `build` returns, and responds with the copy that it stores.
async fn change(
    api: &Api,
    stack: &str,
    build: impl Fn(&Snapshot, Option<&Grant>, Timestamp) -> Result<Transaction, CopyError> + Sync,
) -> Result<Reply, Failure> {
    let mut outcome = Err(CopyError::NotFound(stack.to_owned()));
    // `build` has checked the grant, so its errors bypass `Api::change`. That would replace an error about the source,
    // which a limited user may copy without seeing it.
    api.change(|state, now| {
        let built = build(state, api.grant().map(|grant| &**grant), now);
        outcome = match &built {
            Ok(transaction) => Ok(stored_copy(transaction, stack).unwrap_or_else(|| expired_copy(stack))),
            Err(error) => Err(error.clone()),
        };
        Ok(built.unwrap_or_else(|_| Transaction::new(now)))
    })
    .await?;
    outcome.map(|copy| json(&copy)).map_err(|error| failure(api, error))
}

fn stored_copy(transaction: &Transaction, stack: &str) -> Option<docker_api::StackCopy> {
    stored_record(transaction, stack).map(|copy| convert::stack_copy(stack, copy))
}

/// Returns the record of the copy `stack` that the transaction stores.
pub(super) fn stored_record<'a>(transaction: &'a Transaction, stack: &str) -> Option<&'a StackCopy> {
    transaction.changes.iter().find_map(|change| match change {
        Change::Put(Object::Cluster(cluster)) => cluster.stack_copies.get(stack),
        _ => None,
    })
}

fn expired_copy(stack: &str) -> docker_api::StackCopy {
    docker_api::StackCopy { name: stack.to_owned(), phase: "expired".to_owned(), ..Default::default() }
}

fn failure(api: &Api, error: CopyError) -> Failure {
    let status = match &error {
        CopyError::NotFound(_) => 404,
        CopyError::Invalid(..) => 400,
        CopyError::Conflict(..) | CopyError::TooManyVolumes(..) | CopyError::NoBackup(..) => 409,
        CopyError::Denied(denial) => return api.denied(denial),
    };
    Failure::new(status, error)
}
