//! The endpoints that validate the objects of a stack, and that import the objects of a Docker swarm.

use crate::Api;
use crate::access::changes;
use crate::extensions::stack_copies;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use compact::Collect;
use control::change::image;
use convert::lookup;
use convert::validate::against;
use docker_api::{Failure, ImportRequest, ValidateRequest, ValidateResponse, ValidationError};
use features::access::{Purpose, Scope};
use features::audit::Subject;
use model::{AccessRole, STACK_LABEL};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use store::{Kind, Snapshot, Transaction};

/// `POST /swarmlite/validate`
pub(crate) async fn validate(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let changes: ValidateRequest = request.json().await?;
    let (_, mut state) = api.read_for_write().await?;
    if let Some(sent) = &changes.copy {
        state = stack_copies::assume_prepared(api, state, &changes.copy_name, sent.clone())?;
    }
    let now = api.now();
    let Some(grant) = api.grant().cloned() else {
        let errors = api.compute(move || against(state, changes, now, &|_, _| Ok(()))).await?;
        return Ok(json(&ValidateResponse { errors }));
    };
    let caller = api.caller().clone();
    let stacks = stacks_by_object(&changes);
    let check = move || {
        let view = Scope::new(&state, &grant).view(Purpose::Listing);
        let changes = without_hidden(changes, &state, &view);
        let denials = RefCell::new(BTreeSet::new());
        let authorize = |state: &Snapshot, tx: &Transaction| {
            let checked = changes::authorize(&caller, AccessRole::Plan, state, tx);
            checked.inspect_err(|denial| _ = denials.borrow_mut().insert(denial.message.clone()))
        };
        let mut errors = against(state, changes.clone(), now, &authorize);
        if !errors.is_empty() {
            // These errors may name objects of other stacks, unlike the errors among the objects that the user sees.
            let visible = against(view, changes, now, &authorize);
            if visible.is_empty() {
                let conflicts = errors.iter_mut().filter(|error| {
                    error.kind != ValidationError::STACK_COPY && !denials.borrow().contains(&error.message)
                });
                conflicts.for_each(|error| changes::HIDDEN_CONFLICT.clone_into(&mut error.message));
            } else {
                errors = visible;
            }
        }
        let denied = errors.iter().find(|error| denials.borrow().contains(&error.message)).cloned();
        (errors, denied)
    };
    let (errors, denied) = api.compute(check).await?;
    if let Some(denied) = denied {
        let stack = stacks.get(&denied.name).cloned().unwrap_or_default();
        api.set_audit_subject(Subject { object: denied.name, stack, detail: String::new() });
        api.record_request(403, Some(&denied.message));
    }
    Ok(json(&ValidateResponse { errors }))
}

/// Returns the stack of each object that the request defines, by the object's name.
fn stacks_by_object(changes: &ValidateRequest) -> BTreeMap<String, String> {
    let networks = changes.networks.iter().map(|network| (&network.name, &network.labels));
    let files = changes.secrets.iter().chain(&changes.configs).map(|file| (&file.name, &file.labels));
    let services = changes.services.iter().map(|service| (&service.name, &service.labels));
    let objects = networks.chain(files).chain(services);
    let stacks = objects.filter_map(|(name, labels)| Some((name.clone(), labels.get(STACK_LABEL)?.clone())));
    stacks.chain([(changes.copy_name.clone(), changes.copy_name.clone())]).collect_map()
}

/// Drops the removals of objects that a limited user does not see, and the digests of such pushed images. Another
/// stack may have built the same image, which becomes the user's too when the deployment pushes it.
pub(super) fn without_hidden(mut changes: ValidateRequest, state: &Snapshot, view: &Snapshot) -> ValidateRequest {
    changes.removed_services.retain(|name| lookup::service_exact(view, name).is_some());
    changes.removed_secrets.retain(|name| view.named(Kind::Secret, name).is_some());
    changes.removed_configs.retain(|name| view.named(Kind::Config, name).is_some());
    changes.removed_networks.retain(|name| view.named(Kind::Network, name).is_some());
    for container in changes.services.iter_mut().filter_map(|spec| spec.task_template.container_spec.as_mut()) {
        if let Some(at) = container.image.find('@')
            && image::find(state, &container.image).is_some()
            && image::find(view, &container.image).is_none()
        {
            container.image.truncate(at);
        }
    }
    changes
}

/// `POST /swarmlite/import`
pub(crate) async fn import(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let mut sent: ImportRequest = request.json().await?;
    if let Some(service) = &mut sent.service
        && (service.spec.mode.global.is_some() || service.spec.mode.global_job.is_some())
    {
        // A global service identifies its tasks by node, not by slot number. Skip tasks that have no node.
        service.tasks.retain(|task| !task.node_id.is_empty());
    }
    api.change(|state, now| convert::import::build(state, sent.clone(), now)).await?;
    Ok(empty())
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
            ValidateRequest { services: vec![spec], removed_services: vec!["blog_web".into()], ..Default::default() };
        let (meta, tags, platform, other_platforms, size, pushed_at) = Default::default();
        let pushed = Image { manifest: id.clone(), id, meta, tags, platform, other_platforms, size, pushed_at };
        let store = store::Store::new();
        store.apply(1, Transaction::new(Timestamp(1)).create(pushed).create(testing::service("blog_web"))).unwrap();
        let state = store.snapshot();
        assert_eq!(without_hidden(sent.clone(), &state, &state), sent);
        let checked = without_hidden(sent, &state, &Snapshot::default());
        assert!(checked.removed_services.is_empty());
        assert_eq!(checked.services[0].task_template.container_spec.as_ref().unwrap().image, "shop-web:latest");
    }
}
