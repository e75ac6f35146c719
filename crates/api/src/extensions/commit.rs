//! `POST /swarmlite/commit`: applies a set of changes in one transaction.

use crate::Api;
use crate::extensions::change_set;
use crate::extensions::volumes::{operations, stack_backup, stack_restore};
use crate::handlers::services::{data_warnings, warnings_about};
use crate::state::change::{CLUSTER_BACKOFF, MAX_CLUSTER_RETRIES, is_retryable};
use crate::state::data_search::LastSearch;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::change::stop::services_of;
use control::http_routes::route_warnings::RouteWarnings;
use convert::rollout::{progress, removed_routes, revision};
use convert::validate::AppliedChanges;
use diagnostics::dry_run::{describe_objects, summarize};
use docker_api::{CommitResponse, DeploymentRequest, Failure, StackChanges};
use features::access::Purpose;
use model::{AccessRole, PackedAuditEntry};
use std::cell::LazyCell;
use store::{Change, Check, Kind, Object, ProposeError, Snapshot, Transaction};

/// `POST /swarmlite/commit`, and `POST /swarmlite/restart`, which fails on a manager that would ignore `Restart`.
pub(crate) async fn commit(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let mut changes: StackChanges = request.json().await?;
    if changes.copy.is_some() || !changes.images.is_empty() {
        return Err(Failure::bad_request("a commit cannot prepare a copy or push images: omit Copy and Images"));
    }
    api.set_audit_action(match (&changes.deployment, &changes.restart) {
        (Some(_), _) => "stack deploy",
        (None, Some(_)) => "stack restart",
        (None, None) => "stack change",
    });
    let has_removals =
        changes.removed_secrets.len() + changes.removed_configs.len() + changes.removed_networks.len() > 0;
    let (search, is_short) = (&mut LastSearch::default(), request.query.is_on("short"));
    if !has_removals {
        return Ok(json(&commit_all(api, changes, search, is_short).await?));
    }
    let (_, state) = api.read_for_write().await?;
    if let Err(errors) = change_set::apply(api, state, changes.clone(), AccessRole::Deploy, search).await? {
        return Ok(json(&CommitResponse { errors, ..CommitResponse::default() }));
    }
    // The store can check that nothing refers to an object only once the services are gone. Unused ones are harmless.
    let unused = StackChanges {
        removed_secrets: std::mem::take(&mut changes.removed_secrets),
        removed_configs: std::mem::take(&mut changes.removed_configs),
        removed_networks: std::mem::take(&mut changes.removed_networks),
        ..StackChanges::default()
    };
    let mut response = commit_all(api, changes, search, is_short).await?;
    if response.errors.is_empty() && response.hazards.is_empty() && !response.is_outdated && !response.is_too_large {
        let cleanup = commit_all(api, unused, search, is_short).await.map_err(|Failure { status, message }| {
            Failure::new(status, format_args!("changed the services, but failed to remove unused objects: {message}"))
        })?;
        let reason = cleanup.errors.first().map(|error| format!("{} {}: {}", error.kind, error.name, error.message));
        if let Some(reason) = reason.or(cleanup.is_too_large.then(|| "so many objects at once".to_owned())) {
            return Err(Failure::new(409, format_args!("changed the services, but failed to remove {reason}")));
        }
        response.changes.extend(cleanup.changes);
    }
    Ok(json(&response))
}

async fn commit_all(
    api: &Api,
    changes: StackChanges,
    search: &mut LastSearch,
    is_short: bool,
) -> Result<CommitResponse, Failure> {
    let of_restart = changes.restart.iter().filter(|own| !own.stack.is_empty()).map(|own| (&own.stack, &own.revision));
    let base = changes.deployment.iter().map(|own| (&own.stack, &own.revision)).chain(of_restart).next();
    let (stack, mut conflicts) = (base.map(|(stack, _)| stack.as_str()), 0);
    let mut earlier_notes = Vec::new();
    loop {
        let (store, state) = api.read_for_write().await?;
        if let Some((stack, expected)) = base {
            change_set::require_stack(api, &state, stack)?;
            if let Some(restore) = control::volume_location::holding_restore(&state, stack) {
                return Err(Failure::new(409, control::change::stop::restore_refusal(restore)));
            }
            if revision(&state, stack) != *expected {
                return Ok(CommitResponse { is_outdated: true, ..CommitResponse::default() });
            }
        }
        let mut applied =
            match change_set::apply(api, state.clone(), changes.clone(), AccessRole::Deploy, search).await? {
                Ok(applied) => applied,
                Err(errors) => return Ok(CommitResponse { errors, ..CommitResponse::default() }),
            };
        if !applied.hazards.is_empty() {
            return Ok(CommitResponse { hazards: applied.hazards, ..CommitResponse::default() });
        }
        if !search.reverts.is_empty() {
            for revert in std::mem::take(search).reverts {
                operations::revert_and_wait(api, &revert).await?;
            }
            earlier_notes = applied.notes;
            continue;
        }
        applied
            .notes
            .extend(Vec::from_iter(earlier_notes.iter().filter(|note| !applied.notes.contains(note)).cloned()));
        let mut tx = applied.draft.merged(api.now());
        let changes_cluster = tx.changes.iter().any(|change| matches!(change, Change::Put(Object::Cluster(_))));
        if let Some(stack) = stack.filter(|_| !changes_cluster)
            && let Some(cluster) = control::change::order_retry::after_deployment(&state, stack, api.now())
        {
            tx.update(cluster);
        }
        tx.checks.extend_from_slice(&applied.checks);
        tx.checks
            .extend(stack.into_iter().flat_map(|stack| revision_checks(&state, stack)).chain(api.grant_check(&state)));
        // The leader makes the changes of a rollback with data, once it has downloaded that data.
        let mut operations = Vec::new();
        if changes.deployment.as_ref().is_some_and(|deployment| deployment.restores_data) {
            let restore = stack_restore::with_rollback(api, &state, &applied.draft.snapshot(), &changes).await?;
            (tx, operations) = (restore.transaction, stack_backup::describe(&state, restore.operations, api.now()));
        }
        tx.audit = audit_entries(api, &applied);
        if control::outdated_state::blocks(&state, &tx) {
            return Err(Failure::new(503, control::outdated_state::MESSAGE));
        }
        match api.propose(&*store, tx).await {
            Ok(()) => {
                let response = describe(api, applied, changes.deployment.as_ref(), is_short).await?;
                return Ok(CommitResponse { operations, ..response });
            }
            // Applying the changes one by one would start the earlier code on the present data.
            Err(error @ ProposeError::TooLarge(_)) if !operations.is_empty() => {
                return Err(convert::rejection::propose_failure(error));
            }
            Err(ProposeError::TooLarge(_)) => {
                return Ok(CommitResponse { is_too_large: true, ..CommitResponse::default() });
            }
            // The control loops write the services too, in bursts while an earlier deployment rolls out.
            Err(ProposeError::Conflict(conflict)) if is_retryable(&conflict) && conflicts < MAX_CLUSTER_RETRIES => {
                conflicts += 1;
                tokio::time::sleep(CLUSTER_BACKOFF.jittered_delay(conflicts, &*api.deps().env.rand)).await;
            }
            Err(error) => return Err(convert::rejection::propose_failure(error)),
        }
    }
}

/// Returns the checks that the stack is still as in `state`, including the services that the deployment leaves alone.
fn revision_checks(state: &Snapshot, stack: &str) -> Vec<Check> {
    let services = services_of(state, stack).map(|s| Check::Unchanged { id: (&s.id).into(), version: s.meta.version });
    let record =
        control::stack_record(state, stack).map(|r| Check::Unchanged { id: (&r.id).into(), version: r.meta.version });
    services.chain(record).collect()
}

/// Returns the entries that the steps would leave as separate requests.
fn audit_entries(api: &Api, applied: &AppliedChanges) -> Vec<PackedAuditEntry> {
    let before = applied.draft.base();
    let action = |step: &Transaction| {
        step.changes.iter().find_map(|change| {
            let (kind, verb) = match change {
                Change::Remove(id) => (id.kind(), "remove"),
                Change::Put(new) => match (before.get(&new.id()), new) {
                    (None, _) => (new.kind(), "create"),
                    (Some(Object::Service(old)), Object::Service(new))
                        if old.spec == new.spec && old.progress != new.progress =>
                    {
                        (Kind::Service, "restart")
                    }
                    (Some(Object::Service(old)), Object::Service(new)) if old.spec_version == new.spec_version => {
                        (Kind::Service, "registry-auth")
                    }
                    (Some(_), _) => (new.kind(), "update"),
                },
            };
            matches!(kind, Kind::Service | Kind::Secret | Kind::Config | Kind::Network)
                .then(|| format!("{kind} {verb}"))
        })
    };
    let requested = applied.draft.steps().iter().take(applied.requested_steps);
    requested.filter_map(|step| Some(api.audit_entries_as(&action(step)?, before, step))).flatten().collect()
}

/// Describes committed changes.
async fn describe(
    api: &Api,
    applied: AppliedChanges,
    deployment: Option<&DeploymentRequest>,
    is_short: bool,
) -> Result<CommitResponse, Failure> {
    let stack = deployment.map(|deployment| deployment.stack.as_str());
    // Such a rollback stops the services, and returns to specs and data that have run before.
    let restores_data = deployment.is_some_and(|deployment| deployment.restores_data);
    let (steps, before) = (change_set::visible_steps(&applied, stack), applied.draft.base().clone());
    let after = api.view(applied.draft.snapshot(), Purpose::Diagnosis).await?;
    let is_new =
        |network: &&std::sync::Arc<model::Network>| network.spec.attachable && before.network(&network.id).is_none();
    for id in Vec::from_iter(after.networks().filter(is_new).map(|network| network.id.clone())) {
        api.wait_for_backing_network(&id).await;
    }
    let (load, now, may_read_logs) = (api.deps().swarm.load().unwrap_or_default(), api.now(), api.may_read_logs());
    let stack = stack.map(str::to_owned);
    api.compute(move || {
        let short = stack.as_ref().filter(|_| is_short).and_then(|stack| summarize(&before, &after, &steps, stack));
        let changes = short.unwrap_or_else(|| describe_objects(&before, &after, &steps, |_| false));
        let mut warnings = [applied.warnings, applied.data_warnings].concat();
        warnings.extend(applied.notes.iter().map(|note| format!("Note: {note}")));
        let Some(stack) = stack else { return CommitResponse { changes, warnings, ..CommitResponse::default() } };
        let pruned = services_of(&before, &stack)
            .filter(|old| after.service(&old.id).is_none() && old.kept_volumes().next().is_none());
        warnings.extend(pruned.filter(|old| before.tasks_of_service(&old.id).any(|t| t.has_anonymous_volumes())).map(
            |old| {
                format!("service {} is removed with its anonymous volumes, which no rollback restores", old.spec.name)
            },
        ));
        let routes = LazyCell::new(|| RouteWarnings::new(&after));
        for service in services_of(&after, &stack) {
            let second_writer = diagnostics::alerts::second_writer::condition(&after, service);
            warnings.extend(second_writer.map(|condition| condition.message(&after, now)));
            let old = before.service(&service.id);
            if !restores_data && old.is_none_or(|old| old.spec_version != service.spec_version) {
                warnings.extend(warnings_about(&after, &routes, &service.id));
                warnings.extend(old.into_iter().flat_map(|_| data_warnings(&before, &after, service)));
            }
        }
        CommitResponse {
            changes,
            warnings,
            removed_routes: removed_routes(&before, &after, &stack),
            service_ids: services_of(&after, &stack).map(|s| (s.spec.name.to_string(), s.id.to_string())).collect(),
            deployment: applied
                .version
                .and_then(|version| progress(&after, &stack, Some(version), may_read_logs, &load, now)),
            ..CommitResponse::default()
        }
    })
    .await
}
