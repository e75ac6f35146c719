//! Applies a set of changes to a copy of the state with the client's rights. Validation, plans and commits share this.

use crate::Api;
use crate::access::changes;
use crate::extensions::stack_copies;
use crate::state::data_search::LastSearch;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::change::image;
use control::change::stack_copy::is_in_stack;
use convert::lookup;
use convert::mask::Mask;
use convert::validate::{AppliedChanges, Author};
use docker_api::{DeploymentRequest, Failure, Hazard, StackChanges, ValidateResponse, ValidationError};
use features::access::{Denial, Purpose, Scope};
use features::audit::Subject;
use features::data_gate::Consent;
use features::existing_data::{Deployment, Refusal};
use model::{AccessRole, DependencyId, ImageReference, STACK_LABEL};
use rollouts::ProbePlan;
use seams::RandExt as _;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Check, Kind, ObjectId, Snapshot, Transaction};

/// `POST /swarmlite/validate`
pub(crate) async fn validate(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let changes: StackChanges = request.json().await?;
    let (_, state) = api.read_for_write().await?;
    Ok(json(&match apply(api, state, changes, AccessRole::Plan, &mut LastSearch::default()).await? {
        Ok(applied) => ValidateResponse { hazards: applied.hazards, ..ValidateResponse::default() },
        Err(errors) => ValidateResponse { errors, ..ValidateResponse::default() },
    }))
}

/// Applies changes to a copy of `state`, for a client that needs `role`. The errors name only what the client sees.
pub(super) async fn apply(
    api: &Api,
    mut state: Snapshot,
    mut changes: StackChanges,
    role: AccessRole,
    last_search: &mut LastSearch,
) -> Result<Result<AppliedChanges, Vec<ValidationError>>, Failure> {
    if let Some(sent) = &changes.copy {
        state = stack_copies::assume_prepared(api, state, &changes.copy_name, sent.clone())?;
    }
    changes.deployment.iter().try_for_each(|deployment| require_stack(api, &state, &deployment.stack))?;
    // The request was authorized against this manager's own state, which may have been behind.
    let view = api.view(state.clone(), Purpose::Listing).await?;
    if let Some(mask) = api.mask(&view) {
        reveal(&mask, &view, &mut changes);
    }
    let (now, ids, caller, is_limited) =
        (api.now(), new_ids(&*api.deps().env.rand, &changes), api.caller().clone(), api.grant().is_some());
    let stacks = stacks_by_object(&changes);
    let deployment = changes.deployment.clone();
    let answers = match deployment.as_ref().filter(|own| role == AccessRole::Deploy && own.policy.checks_routes) {
        Some(own) => Some(api.deps().swarm.probe_routes(ProbePlan::before_deployment(&state, &own.stack, now)).await),
        None => None,
    };
    let (request, visible) = (deployment.clone(), view.clone());
    let check = move || {
        let denials = RefCell::new(BTreeSet::new());
        let authorize = |state: &Snapshot, tx: &Transaction| {
            let checked = changes::authorize(&caller, role, state, tx);
            checked.inspect_err(|denial| _ = denials.borrow_mut().insert(denial.message.clone()))
        };
        let apply = |state, changes| {
            let author = Author { authorize: &authorize, is_limited, ids: &ids, answers: answers.as_ref() };
            let mut applied = convert::validate::apply(state, changes, now, author)?;
            request.iter().for_each(|request| applied.find_hazards(request, &visible));
            Ok::<_, Vec<ValidationError>>(applied)
        };
        if !is_limited {
            return (apply(state, changes), None);
        }
        let changes = without_hidden(changes, &state, &view, role);
        let mut errors = match apply(state, changes.clone()) {
            Ok(applied) => return (Ok(applied), None),
            Err(errors) => errors,
        };
        // These errors may name objects of other stacks, unlike the errors among the objects that the user sees.
        if let Err(visible) = apply(view, changes) {
            errors = visible;
        } else {
            let conflicts = errors.iter_mut().filter(|error| {
                error.kind != ValidationError::STACK_COPY && !denials.borrow().contains(&error.message)
            });
            conflicts.for_each(|error| changes::HIDDEN_CONFLICT.clone_into(&mut error.message));
        }
        let denied = errors.iter().find(|error| denials.borrow().contains(&error.message)).cloned();
        (Err(errors), denied)
    };
    let (result, denied) = api.compute(check).await?;
    if let Some(denied) = denied {
        let stack = stacks.get(&denied.name).cloned().unwrap_or_default();
        api.set_audit_subject(Subject { object: denied.name, stack, detail: String::new() });
        api.record_request(403, Some(&denied.message));
    }
    match result {
        Ok(applied) => adopt_data(api, applied, deployment.as_ref(), last_search).await,
        Err(errors) => Ok(Err(errors)),
    }
}

/// Turns the changes that a client has computed from placeholders into those that it would have computed from the values.
fn reveal(mask: &Mask, view: &Snapshot, changes: &mut StackChanges) {
    changes.services.iter_mut().for_each(|spec| mask.reveal(view, spec));
    let is_unchanged = |spec: &docker_api::ServiceSpec| {
        lookup::service_exact(view, &spec.name)
            .is_some_and(|old| deploy::is_equivalent(&convert::service(old).spec, spec))
    };
    changes.services.retain(|spec| !is_unchanged(spec));
    // A plan needs no new version in the record.
    if let Some(request) = &mut changes.deployment
        && let Some(stored) =
            control::stack_record(view, &request.stack).and_then(|own| view.payload(&own.payload_id()))
    {
        request.amended_record = None;
        request.record.iter_mut().for_each(|record| record.data.0 = stored.data.expose().to_vec());
    }
}

/// Adds the step that records the data that the nodes already have for the changed services.
async fn adopt_data(
    api: &Api,
    mut applied: AppliedChanges,
    request: Option<&DeploymentRequest>,
    last_search: &mut LastSearch,
) -> Result<Result<AppliedChanges, Vec<ValidationError>>, Failure> {
    let (before, after) = (applied.draft.base().clone(), applied.draft.snapshot());
    let changed =
        Vec::from_iter(after.services().filter(|service| service.meta.version > before.index()).map(AsRef::as_ref));
    let services = Vec::from_iter(request.iter().flat_map(|own| own.services.keys()).map(String::as_str));
    let deployment = request.map(|own| Deployment {
        stack: &own.stack,
        policy: own.policy,
        checks_held_routes: own.accepted.is_some(),
        directories: &own.directories,
        external_volumes: &own.external_volumes,
        consent: Consent {
            released: &own.released_data,
            is_rollback: own.restores.is_some(),
            restores_data: own.restores_data,
            services: &services,
        },
        offers_restore: own.offers_restore,
    });
    let adoption = api.search_data(&before, changed, deployment, last_search).await;
    let mut errors: Vec<ValidationError> = Vec::new();
    for (service, refusal) in &adoption.refusals {
        let message = api.refusal(refusal).message;
        if errors.is_empty() && matches!(refusal, Refusal::Denied(_)) {
            let stack = request.map(|own| own.stack.clone()).unwrap_or_default();
            api.set_audit_subject(Subject { object: service.to_string(), stack, detail: String::new() });
            api.record_request(403, Some(&message));
        }
        errors.push(ValidationError { kind: "service".to_owned(), name: service.to_string(), message });
    }
    if !errors.is_empty() {
        return Ok(Err(errors));
    }
    let mut step = Transaction::new(api.now());
    adoption.add_to(&after, &mut step);
    if !step.is_empty() {
        applied.draft.apply(step).map_err(|conflict| convert::rejection::propose_failure(conflict.into()))?;
    }
    // Only a terminal asks about a start without data.
    if let Some(DeploymentRequest { stack, offers_restore: true, accepted: Some(accepted), .. }) = request {
        let unused_project = adoption.other_projects.map(|advice| Hazard {
            kind: Hazard::UNUSED_PROJECT.to_owned(),
            object: stack.clone(),
            item: String::new(),
            message: format!("start the new stack {stack} without data, although the nodes have {advice}"),
        });
        let is_new = |hazard: &Hazard| accepted.iter().all(|own| own.key() != hazard.key());
        applied.hazards.extend(last_search.backups.hazards().chain(unused_project).filter(is_new));
    }
    applied.notes.extend(adoption.notes);
    applied.data_warnings.extend(adoption.warnings);
    Ok(Ok(applied))
}

/// Fails if the client's grant excludes the stack.
pub(super) fn require_stack(api: &Api, state: &Snapshot, stack: &str) -> Result<(), Failure> {
    let is_own = |grant: &std::sync::Arc<model::Grant>| {
        let record = control::stack_record(state, stack);
        Scope::new(state, grant).has_stack(stack) && record.is_none_or(|record| is_in_stack(&record.spec.labels, stack))
    };
    if api.grant().is_none_or(is_own) {
        return Ok(());
    }
    api.set_audit_subject(Subject { object: stack.to_owned(), stack: stack.to_owned(), detail: String::new() });
    Err(api.denied(&Denial::new(format!("deploy stack {stack:.64}"), format!("--stack {stack:.64}"))))
}

/// Returns an ID for each object that may be new. They are sorted, because the leader places the services of one commit
/// in the order of their IDs, and the client has ordered those that share volumes.
pub(super) fn new_ids(rand: &dyn seams::Rand, changes: &StackChanges) -> Vec<String> {
    let count = changes.networks.len() + changes.secrets.len() + changes.configs.len() + changes.services.len();
    let mut ids: Vec<String> = (0..=count).map(|_| rand.id25()).collect();
    ids.sort();
    ids
}

/// Returns the steps without the stack's record, which is no change for the user. Their number stays the same, because
/// each step checks the versions that the earlier ones produce.
pub(super) fn visible_steps(applied: &AppliedChanges, stack: Option<&str>) -> Vec<Transaction> {
    let mut steps = applied.draft.steps().to_vec();
    let Some(record) = stack.and_then(|stack| control::stack_record(&applied.draft.snapshot(), stack)) else {
        return steps;
    };
    let is_record = |id: &ObjectId| match id {
        ObjectId::Config(id) => *id == record.id,
        ObjectId::Payload(id) => id.of == DependencyId::Config(record.id.clone()),
        _ => false,
    };
    for step in &mut steps {
        step.changes.retain(|change| !matches!(change, Change::Put(object) if is_record(&object.id())));
        step.checks.retain(|check| !matches!(check, Check::Unchanged { id, .. } if is_record(id)));
    }
    steps
}

/// Returns the stack of each object that the request defines, by the object's name.
fn stacks_by_object(changes: &StackChanges) -> BTreeMap<String, String> {
    let networks = changes.networks.iter().map(|network| (&network.name, &network.labels));
    let files = changes.secrets.iter().chain(&changes.configs).map(|file| (&file.name, &file.labels));
    let services = changes.services.iter().map(|service| (&service.name, &service.labels));
    let objects = networks.chain(files).chain(services);
    let stacks = objects.filter_map(|(name, labels)| Some((name.clone(), labels.get(STACK_LABEL)?.clone())));
    let own = changes.deployment.iter().map(|deployment| &deployment.stack).chain([&changes.copy_name]);
    stacks.chain(own.map(|stack| (stack.clone(), stack.clone()))).collect()
}

/// Drops the removals and logins of objects that a limited user does not see. Before the commit, also drops the digests
/// of such pushed images: another stack may have built the same image, which becomes the user's too with the push.
fn without_hidden(mut changes: StackChanges, state: &Snapshot, view: &Snapshot, role: AccessRole) -> StackChanges {
    changes
        .logins
        .retain(|name, _| lookup::service_exact(view, name).is_some() || lookup::service_exact(state, name).is_none());
    changes.removed_services.retain(|name| lookup::service_exact(view, name).is_some());
    changes.removed_secrets.retain(|name| view.named(Kind::Secret, name).is_some());
    changes.removed_configs.retain(|name| view.named(Kind::Config, name).is_some());
    changes.removed_networks.retain(|name| view.named(Kind::Network, name).is_some());
    for container in changes.services.iter_mut().filter_map(|spec| spec.task_template.container_spec.as_mut()) {
        let reference = ImageReference::new(&container.image);
        if reference.is_pinned()
            && role == AccessRole::Plan
            && image::find(state, &container.image).is_some()
            && image::find(view, &container.image).is_none()
        {
            container.image = reference.without_digest().to_owned();
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Digest, Image, Timestamp, testing};

    #[test]
    fn validation_ignores_hidden_services_and_images() {
        let id: Digest = format!("sha256:{}", "a".repeat(64)).parse().unwrap();
        let mut spec = docker_api::ServiceSpec::default();
        spec.task_template.container_spec.get_or_insert_default().image = format!("shop-web:latest@{id}");
        let sent =
            StackChanges { services: vec![spec], removed_services: vec!["blog_web".into()], ..Default::default() };
        let (meta, tags, platform, other_platforms, size, pushed_at) = Default::default();
        let pushed = Image { manifest: id.clone(), id, meta, tags, platform, other_platforms, size, pushed_at };
        let store = store::Store::new();
        store
            .apply(1, store::Transaction::new(Timestamp(1)).create(pushed).create(testing::service("blog_web")))
            .unwrap();
        let state = store.snapshot();
        assert_eq!(without_hidden(sent.clone(), &state, &state, AccessRole::Plan), sent);
        let checked = without_hidden(sent, &state, &Snapshot::default(), AccessRole::Plan);
        assert!(checked.removed_services.is_empty());
        assert_eq!(checked.services[0].task_template.container_spec.as_ref().unwrap().image, "shop-web:latest");
    }
}
