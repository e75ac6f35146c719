//! `POST /swarmlite/plan`: one dry run of all the changes of a deployment, which compete for the same nodes.

use crate::Api;
use crate::access::changes;
use crate::extensions::{bulk, dry_run, stack_copies};
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use diagnostics::dry_run::DryRunOptions;
use docker_api::{Failure, ValidateRequest};
use features::access::Purpose;
use features::stack_copies::stopped_services;
use model::{AccessRole, Cluster, CopiedData, CopyPhase, ServiceName};
use std::cell::RefCell;
use std::collections::BTreeSet;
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
    let fresh_copy = copy_name.clone().filter(|_| sent.copy.as_ref().is_some_and(|copy| copy.fresh));
    let record = move || {
        let (recorded, stopped) = (RefCell::new(Vec::new()), RefCell::new(BTreeSet::new()));
        let authorize = |state: &Snapshot, change: &Transaction| {
            // Validation authorizes a push without applying it, and the later changes rely on the resulting versions.
            if !matches!(change.changes.as_slice(), [Change::Put(Object::Image(_))]) {
                recorded.borrow_mut().push(change.clone());
            }
            // This needs the whole state, because a service that the client does not see can decide the backup method.
            if let Some(copy) = fresh_copy.as_ref().and_then(|stack| stack_copies::stored_record(change, stack)) {
                *stopped.borrow_mut() = stopped_services(state, copy);
            }
            limited.as_ref().map_or(Ok(()), |caller| changes::authorize(caller, AccessRole::Plan, state, change))
        };
        convert::validate::against(whole, sent, now, &authorize).is_empty().then(|| (recorded.take(), stopped.take()))
    };
    // Only validation knows which reasons the client may see.
    let rejected = "the swarm would reject one of the changes; `POST /swarmlite/validate` reports which one, and why";
    let (mut changes, stopped) = api.compute(record).await?.ok_or_else(|| Failure::new(409, rejected))?;
    let view = api.view(state, Purpose::Diagnosis).await?;
    if let Some((stack, cluster)) = copy_name.zip(view.cluster()) {
        assume_filled(&mut changes, cluster, &stack, api);
    }
    let warning = backup_warning(&stopped, &view);
    let mut report = dry_run::predict(api, view, changes, DryRunOptions::default()).await?;
    report.warnings.extend(warning);
    Ok(json(&report))
}

/// Returns the warning that the backup for a copy stops these services. It names only those in the client's `view`.
fn backup_warning(stopped: &BTreeSet<ServiceName>, view: &Snapshot) -> Option<String> {
    if stopped.is_empty() {
        return None;
    }
    let visible = stopped.iter().filter(|name| view.service_named(name).is_some());
    let names = Vec::from_iter(visible.map(|name| name.as_str()));
    let list = names.join(", ");
    let services = match names.len() {
        0 => "services that you cannot see".to_owned(),
        count if count < stopped.len() => format!("{list} and of services that you cannot see"),
        _ => list,
    };
    Some(format!(
        "the new backup for the copy briefly stops the tasks of {services}; to use the existing backups instead, omit \
         --fresh"
    ))
}

/// Replaces the last step of a copy's deployment by one after which its volumes have their data. A dry run restores no
/// backup, so the tasks would otherwise wait forever. `visible` is the cluster as the client sees it.
fn assume_filled(changes: &mut Vec<Transaction>, visible: &Cluster, stack: &str, api: &Api) {
    let mut cluster = visible.clone();
    let started = changes.last().and_then(|last| stack_copies::stored_record(last, stack)).cloned();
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
