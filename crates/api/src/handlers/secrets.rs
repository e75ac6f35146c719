//! `/secrets` and `/configs`: list, inspect, create, update and remove. No endpoint returns a secret's data; a config's
//! data is returned. The model calls both kinds of object a `Dependency`.

use crate::Api;
use crate::transport::reply::{Reply, empty, json, json_array, json_with};
use crate::transport::request::{ApiVersion, Request};
use control::certificate_use::{CertificateScope, HttpsHosts};
use control::change::secret;
use convert::lookup;
use convert::secrets::{build_removal, build_update, certificate_scope, parse_new};
use docker_api::{Failure, Filters, IdResponse, SecretOrConfig, SecretOrConfigSpec};
use http::StatusCode;
use model::{Dependency, DependencyKind, Timestamp};
use seams::RandExt as _;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use store::Snapshot;

/// The first API version that supports templating.
const TEMPLATING_SINCE: ApiVersion = ApiVersion(1, 37);

/// Returns 404 if the client's API version predates this kind of object.
fn check_version(kind: DependencyKind, request: &Request) -> Result<(), Failure> {
    let since = match kind {
        DependencyKind::Secret => ApiVersion(1, 25),
        DependencyKind::Config => ApiVersion(1, 30),
    };
    match request.path.version {
        Some(version) if version < since => Err(Failure::page_not_found()),
        _ => Ok(()),
    }
}

fn all(kind: DependencyKind, snapshot: &Snapshot) -> impl Iterator<Item = Dependency> + '_ {
    snapshot.objects_of(kind.into()).filter_map(|o| o.dependency())
}

/// Finds a secret or config by ID, name or ID prefix.
fn find(kind: DependencyKind, snapshot: &Snapshot, target: &str) -> Result<Dependency, Failure> {
    let by_id = kind.id(target).ok().and_then(|id| snapshot.dependency(&id));
    if let Some(found) = by_id.or_else(|| snapshot.named(kind.into(), target)?.dependency()) {
        return Ok(found);
    }
    let by_prefix: Vec<Dependency> = all(kind, snapshot).filter(|d| d.id.as_str().starts_with(target)).collect();
    lookup::unique(kind.as_str(), target, by_prefix.iter()).cloned()
}

/// Converts a secret or config for a response. Only a config's data is included.
fn to_response<'a>(
    object: &Dependency,
    snapshot: &'a Snapshot,
    hosts: &OnceCell<HttpsHosts<'a>>,
    now: Timestamp,
) -> SecretOrConfig {
    let data = match object.id.kind() {
        DependencyKind::Secret => None,
        DependencyKind::Config => snapshot.payload(&object.payload_id()).map(|p| &p.data),
    };
    let mut users = BTreeSet::new();
    if let Some(scope) = CertificateScope::of(snapshot, object, certificate_scope, now) {
        let served = hosts.get_or_init(|| HttpsHosts::new(snapshot)).served_by(&scope);
        users.extend(served.map(|(_, service)| service.id.to_string()));
    }
    if data.is_some() && object.spec.name.as_str().starts_with(control::STACK_RECORD_PREFIX) {
        return record_response(object, snapshot);
    }
    let swarm_setting = control::change::secret::swarm_setting(snapshot, object).unwrap_or_default().to_owned();
    SecretOrConfig { certificate_for: users.into_iter().collect(), swarm_setting, ..convert::dependency(object, data) }
}

/// Converts the config that is the record of a stack. Clients take its time for that of the last deployment, so the
/// leader's verdict does not count as an update.
pub(crate) fn record_response(record: &Dependency, snapshot: &Snapshot) -> SecretOrConfig {
    let payload = snapshot.payload(&record.payload_id());
    let updated_at = convert::time(payload.map_or(record.meta.updated_at, |payload| payload.meta.created_at));
    SecretOrConfig {
        data_version: record.data_version,
        updated_at,
        ..convert::dependency(record, payload.map(|p| &p.data))
    }
}

fn matches(object: &Dependency, filters: &Filters) -> bool {
    let (id, name) = (object.id.as_str(), object.spec.name.as_str());
    filters.any("names", |n| name == n)
        && filters.any("name", |n| name.starts_with(n))
        && filters.any("id", |i| id.starts_with(i))
        && filters.labels("label", &object.spec.labels)
}

/// `GET /secrets`, `GET /configs`
pub(crate) async fn list(api: &Api, request: &Request, kind: DependencyKind) -> Result<Reply, Failure> {
    check_version(kind, request)?;
    let filters = request.query.filters()?;
    filters.allow_only(&["names", "name", "id", "label"])?;
    let snapshot = api.read(request).await?;
    let found = all(kind, &snapshot).filter(|d| matches(d, &filters));
    let (hosts, now) = (OnceCell::new(), api.now());
    if kind == DependencyKind::Config {
        // The list includes the data, so it can be larger than the whole state.
        let found: Vec<Dependency> = found.collect();
        return Ok(json_array(found.into_iter().map(move |d| to_response(&d, &snapshot, &OnceCell::new(), now))));
    }
    Ok(json(&found.map(|d| to_response(&d, &snapshot, &hosts, now)).collect::<Vec<_>>()))
}

/// `GET /secrets/{id}`, `GET /configs/{id}`
pub(crate) async fn inspect(
    api: &Api,
    request: &Request,
    kind: DependencyKind,
    target: &str,
) -> Result<Reply, Failure> {
    check_version(kind, request)?;
    let snapshot = api.read(request).await?;
    Ok(json(&to_response(&find(kind, &snapshot, target)?, &snapshot, &OnceCell::new(), api.now())))
}

/// `POST /secrets/create`, `POST /configs/create`
pub(crate) async fn create(api: &Api, mut request: Request, kind: DependencyKind) -> Result<Reply, Failure> {
    check_version(kind, &request)?;
    let sent: SecretOrConfigSpec = request.json().await?;
    api.name_requested_object(&sent.name, &sent.labels);
    if let Some(version) = request.path.version.filter(|v| *v < TEMPLATING_SINCE && sent.templating.is_some()) {
        let kind = kind.as_str();
        return Err(Failure::bad_request(format_args!(
            "{kind} templating is not supported on the specified API version: {version}"
        )));
    }
    let id = api.deps().env.rand.id25();
    let (new, data) = parse_new(kind, &id, sent, api.now())?;
    let local_state = api.store()?.local();
    api.change_from(Some(local_state), |state, now| Ok(secret::create(state, new.clone(), data.clone(), now)?)).await?;
    Ok(json_with(StatusCode::CREATED, &IdResponse { id }))
}

/// `POST /secrets/{id}/update`, `POST /configs/{id}/update`: updates the labels and, unlike Docker, the data. Empty or
/// identical data leaves the data unchanged, so `docker stack deploy` of an unchanged stack has no effect.
pub(crate) async fn update(
    api: &Api,
    mut request: Request,
    kind: DependencyKind,
    target: &str,
) -> Result<Reply, Failure> {
    check_version(kind, &request)?;
    let sent: SecretOrConfigSpec = request.json().await?;
    api.name_requested_object(&sent.name, &sent.labels);
    let version = request.query.version(kind.as_str())?;
    api.change(|state, now| build_update(state, &find(kind, state, target)?, &sent, version, now)).await?;
    Ok(empty())
}

/// `DELETE /secrets/{id}`, `DELETE /configs/{id}`
pub(crate) async fn remove(api: &Api, request: &Request, kind: DependencyKind, target: &str) -> Result<Reply, Failure> {
    check_version(kind, request)?;
    api.change(|state, now| build_removal(state, &find(kind, state, target)?, now)).await?;
    let mut reply = empty();
    *reply.status_mut() = StatusCode::NO_CONTENT;
    Ok(reply)
}
