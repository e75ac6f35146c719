//! `POST /swarmlite/plan`: one dry run of all the changes of a deployment, which compete for the same nodes.

use crate::Api;
use crate::extensions::{change_set, dry_run, stack_copies};
use crate::state::data_search::LastSearch;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use diagnostics::dry_run::{DryRunOptions, summarize};
use docker_api::{Failure, StackChanges};
use features::access::Purpose;
use features::stack_copies::stopped_services;
use model::{AccessRole, Cluster, CopiedData, CopyPhase, ServiceName};
use std::collections::BTreeSet;
use store::{Change, Snapshot, Transaction};

/// `POST /swarmlite/plan`
pub(crate) async fn plan(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: StackChanges = request.json().await?;
    let (_, state) = api.read_for_write().await?;
    let copy_name = sent.copy.is_some().then(|| sent.copy_name.clone());
    let fresh_copy = copy_name.clone().filter(|_| sent.copy.as_ref().is_some_and(|copy| copy.fresh));
    let stack = sent.deployment.as_ref().map(|deployment| deployment.stack.clone());
    let rejected = "the swarm would reject one of the changes; `POST /swarmlite/validate` reports which one, and why";
    let applied = change_set::apply(api, state, sent, AccessRole::Plan, &mut LastSearch::default())
        .await?
        .map_err(|_| Failure::new(409, rejected))?;
    let (mut changes, after) = (change_set::visible_steps(&applied, stack.as_deref()), applied.draft.snapshot());
    // This needs the whole state, because a service that the client does not see can decide the backup method.
    let started = fresh_copy.and_then(|stack| after.cluster()?.stack_copies.get(&stack));
    let stopped = started.map(|copy| stopped_services(&after, copy)).unwrap_or_default();
    let view = api.view(applied.draft.base().clone(), Purpose::Diagnosis).await?;
    let short = match stack.clone().filter(|_| request.query.is_on("short")) {
        Some(stack) => {
            let (before, after, steps) =
                (view.clone(), api.view(after.clone(), Purpose::Diagnosis).await?, changes.clone());
            api.compute(move || summarize(&before, &after, &steps, &stack)).await?
        }
        None => None,
    };
    let removed = stack.map(|stack| convert::rollout::removed_routes(&view, &after, &stack)).unwrap_or_default();
    if let Some((stack, cluster)) = copy_name.zip(view.cluster()) {
        assume_filled(&mut changes, cluster, &stack, api);
    }
    let warning = backup_warning(&stopped, &view);
    let mut report = dry_run::predict(api, view, changes, DryRunOptions::default()).await?;
    report.objects = short.unwrap_or(report.objects);
    report.warnings.extend(warning.into_iter().chain(applied.data_warnings));
    report.warnings.extend(removed.iter().map(|route| convert::rollout::removed_route_warning(route)));
    report.notes.extend(applied.notes);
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
