//! `POST /swarmlite/plan`: one dry run of all the changes of a deployment, which compete for the same nodes.

use crate::Api;
use crate::access::changes;
use crate::extensions::{bulk, dry_run, stack_copies};
use crate::transport::reply::Reply;
use crate::transport::request::Request;
use diagnostics::dry_run::DryRunOptions;
use docker_api::{Failure, ValidateRequest};
use features::access::Purpose;
use model::{AccessRole, Cluster, CopiedData, CopyPhase};
use std::cell::RefCell;
use store::{Change, Object, Snapshot, Transaction};

/// `POST /swarmlite/plan`
pub(crate) async fn plan(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let mut sent: ValidateRequest = request.json().await?;
    let (_, mut state) = api.read_for_write().await?;
    if let Some(copy) = &sent.copy {
        state = stack_copies::assume_prepared(api, state, &sent.copy_name, copy.clone())?;
    }
    if api.grant().is_some() {
        sent = bulk::without_hidden(sent, &state, &api.view(state.clone(), Purpose::Listing).await?);
    }
    let (copy_name, now) = (sent.copy.is_some().then(|| sent.copy_name.clone()), api.now());
    let (whole, limited) = (state.clone(), api.grant().is_some().then(|| api.caller().clone()));
    let record = move || {
        let recorded = RefCell::new(Vec::new());
        let authorize = |state: &Snapshot, change: &Transaction| {
            // Validation authorizes a push without applying it, and the later changes rely on the resulting versions.
            if !matches!(change.changes.as_slice(), [Change::Put(Object::Image(_))]) {
                recorded.borrow_mut().push(change.clone());
            }
            limited.as_ref().map_or(Ok(()), |caller| changes::authorize(caller, AccessRole::Plan, state, change))
        };
        convert::validate::against(whole, sent, now, &authorize).is_empty().then(|| recorded.take())
    };
    // Only validation knows which reasons the client may see.
    let rejected = "the swarm would reject one of the changes; `POST /swarmlite/validate` reports which one, and why";
    let mut changes = api.compute(record).await?.ok_or_else(|| Failure::new(409, rejected))?;
    let view = api.view(state, Purpose::Diagnosis).await?;
    if let Some((stack, cluster)) = copy_name.zip(view.cluster()) {
        assume_filled(&mut changes, cluster, &stack, api);
    }
    dry_run::respond_with(api, view, changes, DryRunOptions::default()).await
}

/// Replaces the last step of a copy's deployment by one after which its volumes have their data. A dry run restores no
/// backup, so the tasks would otherwise wait forever. `visible` is the cluster as the client sees it.
fn assume_filled(changes: &mut Vec<Transaction>, visible: &Cluster, stack: &str, api: &Api) {
    let mut cluster = visible.clone();
    let started = changes.last().into_iter().flat_map(|last| &last.changes).find_map(|change| match change {
        Change::Put(Object::Cluster(started)) => started.stack_copies.get(stack).cloned(),
        _ => None,
    });
    if let Some(started) = started {
        changes.pop();
        cluster.stack_copies.insert(stack.to_owned(), started);
    }
    let Some(copy) = cluster.stack_copies.get_mut(stack) else { return };
    (copy.phase, copy.unchecked) = (CopyPhase::Deployed, Default::default());
    copy.volumes.values_mut().for_each(|volume| volume.data = CopiedData::Ready(None));
    let mut fill = Transaction::new(api.now());
    // A new network has changed the cluster's version, so the step must not check it.
    fill.changes.push(Change::Put(cluster.into()));
    changes.push(fill);
}
