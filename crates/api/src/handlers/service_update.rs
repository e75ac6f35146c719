//! Changes to an existing service: a new spec, a rollback, or new registry credentials.

use crate::handlers::services::{add_warnings, data_warnings, local_state_with, registry_auth};
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use crate::{Api, handlers::digests, handlers::image_lookup, handlers::versions};
use control::change::registry_auth::renew;
use control::change::service::{self, AuthFrom, ServiceUpdate};
use control::change::{displacement, image};
use convert::lookup;
use convert::registry_auth::keeps_repository;
use docker_api::{Failure, Platform, ServiceUpdateResponse};
use features::access::Purpose;
use model::{ImageReference, RegistryAuth, Service};
use store::Transaction;

const LOGIN_REJECTED: &str = "the registry rejected the login";
const LOG_IN: &str = "run `docker login`, and try again with --with-registry-auth";

/// `POST /services/{id}/update`
pub(crate) async fn update(api: &Api, mut request: Request, id: &str) -> Result<Reply, Failure> {
    let mut sent: docker_api::ServiceSpec = request.json().await?;
    versions::adjust_for_version(request.path.version, &mut sent);
    api.name_requested_object(&sent.name, &sent.labels);
    api.resolve_predefined_networks(&mut sent).await;
    let version = request.query.version("service")?;
    let rollback = match request.query.get("rollback") {
        "" | "none" => false,
        "previous" => true,
        other => {
            return Err(Failure::bad_request(format_args!(
                "unrecognized rollback option {other:?}: use previous or none"
            )));
        }
    };
    let build = match request.query.get("canary") {
        "" => service::update,
        "skip" => service::update_without_canaries,
        other => {
            return Err(Failure::bad_request(format_args!(
                "unrecognized canary option {other:?}: use skip to update without a canary phase, or omit the option"
            )));
        }
    };
    let mut port_warning = None;
    let sent_auth = registry_auth(&request)?;
    let mut warnings = digests::pin(api, &request, &mut sent).await;
    if !rollback && let Some(warning) = keep_digest(api, id, &mut sent, sent_auth.as_ref()).await {
        warnings = Some(vec![warning]);
    }
    let replicas = sent.mode.replicated.as_ref().and_then(|mode| mode.replicas);
    let mut autoscaling_warning = None;
    let store = api.store()?;
    let before = store.local();
    let updated = api
        .change_service(local_state_with(api, id)?, |state, now| {
            let service = lookup::service(state, id)?;
            let auth = match &sent_auth {
                Some(auth) => Some(auth.clone()),
                None => {
                    let from = auth_from(&request)?;
                    service::kept_auth(service, from)?
                        .filter(|_| api.grant().is_none() || keeps_repository(service, from, &sent))
                }
            };
            let mut reconciled = sent.clone();
            api.mask(state).iter().for_each(|mask| mask.reveal(state, &mut reconciled));
            convert::reconcile_update(&mut reconciled, service, rollback);
            let mut spec = convert::service_spec(state, reconciled, auth)?;
            let applied = if rollback { service.previous_spec.as_ref() } else { Some(&spec) };
            port_warning = applied.and_then(|applied| convert::port_exposure_warning(service, applied));
            if let Some(requested) = &sent.task_template.container_spec {
                image::keep_unchanged(&mut spec.task, &requested.image, &service.spec.task);
            }
            if !rollback {
                displacement::check(state, &spec)?;
            } else if let Some(previous) = &service.previous_spec {
                displacement::check_rollback(state, previous)?;
                if rollouts::downgrades_database(state, service, previous) {
                    return Err(Failure::new(409, format_args!(
                        "cannot roll back service {0}, because its newer image may have converted its data: if the earlier \
                         image can read the data, run `swarmlite service update --image {1} {0}`",
                        service.spec.name,
                        previous.task.image_reference()
                    )).into());
                }
            }
            let update = ServiceUpdate { version, spec, rollback };
            autoscaling_warning = service::autoscaling_warning(service, &update, replicas);
            Ok(build(state, service, update, now)?)
        })
        .await;
    let updated = updated.map(|found| found.into_iter().for_each(|line| warnings.get_or_insert_default().push(line)));
    api.explain_local_network(&sent, updated).await?;
    if let Some(warning) = autoscaling_warning {
        warnings.get_or_insert_default().push(warning);
    }
    let state = store.local();
    if let Ok(service) = lookup::service(&state, id) {
        add_warnings(api, state.clone(), &service.id, &mut warnings).await;
        for warning in data_warnings(&before, &state, service) {
            warnings.get_or_insert_default().push(warning);
        }
    }
    if let Some(warning) = port_warning {
        warnings.get_or_insert_default().push(warning);
    }
    Ok(json(&ServiceUpdateResponse { warnings }))
}

/// Keeps the current version of an image if the service cannot resolve its unchanged tag, and returns a warning. The
/// client has then removed the digest, or got one through another service's login. Either would replace every task with
/// one that may be unable to pull its image.
async fn keep_digest(
    api: &Api,
    id: &str,
    sent: &mut docker_api::ServiceSpec,
    auth: Option<&RegistryAuth>,
) -> Option<String> {
    let task = &mut sent.task_template;
    let container = task.container_spec.as_mut()?;
    let state = api.store().ok()?.local();
    // Most updates keep the image, and need no view.
    let has_image = |service: &Service| service.spec.task.container().is_some_and(|now| now.image == container.image);
    if lookup::service(&state, id).is_ok_and(|service| has_image(service)) {
        return None;
    }
    let view = api.view(state, Purpose::Listing).await.ok()?;
    let service = lookup::service(&view, id).ok()?;
    let spec = &service.spec;
    let current = spec.task.container().filter(|now| !now.is_image_pushed && now.image != container.image)?;
    let (running, requested) = (ImageReference::new(&current.image), ImageReference::new(&container.image));
    let tag = running.without_digest();
    let is_same_tag = requested.short_tagged() == running.short_tagged();
    if !is_same_tag || task.force_update != spec.task.force_update || image::find(&view, tag).is_some() {
        return None;
    }
    let (reason, remedy) = if !requested.is_pinned() {
        lookup_failure(api, tag, running.digest()?, auth).await?
    } else if auth.is_none() && image_lookup::needs_other_login(api, &view, service, &container.image).await {
        (LOGIN_REJECTED.to_owned(), LOG_IN)
    } else {
        return None;
    };
    container.image.clone_from(&current.image);
    if let Some(placement) = &spec.task.placement {
        let platforms = placement.platforms.iter().cloned();
        task.placement.get_or_insert_default().platforms =
            platforms.map(|model::Platform { architecture, os }| Platform { architecture, os }).collect();
    }
    Some(format!(
        "service {} keeps its current digest, because image {tag} could not be checked for a newer version ({reason}); \
         {remedy}",
        spec.name
    ))
}

/// Returns why the client could not resolve a tag, and the remedy. If it could have, it has removed `digest` on
/// purpose.
async fn lookup_failure(
    api: &Api,
    tag: &str,
    digest: &str,
    auth: Option<&RegistryAuth>,
) -> Option<(String, &'static str)> {
    let found = image_lookup::resolve_deployed(api, tag, auth).await?;
    if !found.digest.is_empty() && (auth.is_none() || found.is_login_accepted || found.digest != digest) {
        return None;
    }
    Some(match (found.error.is_empty(), found.needs_login) {
        (true, _) => (LOGIN_REJECTED.to_owned(), LOG_IN),
        (false, true) => (found.error, LOG_IN),
        (false, false) => (found.error, "try again when the registry serves that tag"),
    })
}

/// `POST /swarmlite/services/{id}/registry-auth?version=N`
pub(crate) async fn renew_registry_auth(api: &Api, request: Request, id: &str) -> Result<Reply, Failure> {
    let version = request.query.version("service")?;
    let auth = registry_auth(&request)?;
    api.change(|state, now| {
        let service = lookup::service(state, id)?;
        // The client chose the credentials for the image that the service had at this version.
        if !service.meta.is_current_at(version) {
            return Err(Failure::out_of_sequence().into());
        }
        let Some(auth) = &auth else { return Ok(Transaction::new(now)) };
        Ok(renew(state, service, auth, now).map_err(|error| Failure::new(409, error))?)
    })
    .await?;
    Ok(empty())
}

fn auth_from(request: &Request) -> Result<AuthFrom, Failure> {
    match request.query.get("registryAuthFrom") {
        "" | "spec" => Ok(AuthFrom::Spec),
        "previous-spec" => Ok(AuthFrom::PreviousSpec),
        other => Err(Failure::bad_request(format_args!(
            "unsupported registryAuthFrom value {other:?}: use spec or previous-spec"
        ))),
    }
}
