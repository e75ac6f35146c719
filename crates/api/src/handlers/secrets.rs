//! `/secrets` and `/configs`: list, inspect, create, update and remove. No endpoint returns a secret's data; a config's
//! data is returned. The model calls both kinds of object a `Dependency`.

use crate::state::rejection::ChangeError;
use crate::transport::reply::{Reply, empty, json, json_with};
use crate::transport::request::{ApiVersion, Request};
use crate::{Api, convert, state::lookup};
use control::certificate_use::{CertificateScope, HttpsHosts};
use control::change::secret::{self, SecretUpdate};
use docker_api::{Driver, Failure, Filters, IdResponse, SecretOrConfig, SecretOrConfigSpec};
use http::StatusCode;
use model::{Data, Dependency, DependencyId, DependencyKind, DependencySpec, Template, Templating, Timestamp};
use seams::RandExt as _;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use store::{Snapshot, Transaction};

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

fn checked_data(kind: DependencyKind, bytes: &[u8]) -> Result<Data, Failure> {
    match kind {
        DependencyKind::Secret => Data::of_secret(bytes),
        DependencyKind::Config => Data::of_config(bytes),
    }
    .map_err(Failure::invalid)
}

/// Rejects external secret drivers. For a config, `driver` is ignored, because Docker's configs have no such field.
fn check_driver(kind: DependencyKind, driver: Option<&Driver>) -> Result<(), Failure> {
    match driver.filter(|_| kind == DependencyKind::Secret) {
        None => Ok(()),
        Some(d) if d.name.is_empty() => Err(Failure::invalid("secret driver must have a name")),
        Some(_) => Err(Failure::bad_request(
            "Driver is not supported by this release of Swarmlite: the swarm stores secrets itself; create the secret \
             without a driver and provide the secret's data",
        )),
    }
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
    SecretOrConfig { certificate_for: users.into_iter().collect(), ..convert::dependency(object, data) }
}

/// Reads the hosts and the expiry of a PEM certificate.
pub fn certificate_scope(pem: &[u8]) -> Option<CertificateScope> {
    let read = ca::WebCertificate::parse(pem).ok()?;
    let hosts = read.names.iter().filter_map(|name| name.parse().ok()).collect();
    Some(CertificateScope { hosts, expires_at: Timestamp::from_unix(read.validity.1), is_staging: read.is_staging })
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

/// Validates a new secret or config.
pub(crate) fn parse_new(
    kind: DependencyKind,
    id: &str,
    sent: SecretOrConfigSpec,
    now: Timestamp,
) -> Result<(Dependency, Data), Failure> {
    check_driver(kind, sent.driver.as_ref())?;
    let templating = convert::templating(sent.templating.as_ref())?;
    let labels = sent.labels;
    convert::check_update_label(&labels)?;
    let name = sent.name.parse().map_err(Failure::invalid)?;
    let id = kind.id(id).expect("the caller passes a valid ID");
    let new = Dependency::new(id, DependencySpec { name, labels, templating });
    let data = checked_data(kind, &sent.data.0)?;
    check_template(templating, &data)?;
    check_certificate(&new.id, &new.spec.labels, Some(&data), now)?;
    Ok((new, data))
}

/// If templating is enabled, checks that the data parses as a template.
fn check_template(templating: Option<Templating>, data: &Data) -> Result<(), Failure> {
    match templating {
        Some(Templating::Golang) => Template::parse(data.expose()).map(drop).map_err(Failure::invalid),
        None => Ok(()),
    }
}

/// Validates the data of a secret that is labeled as an HTTPS certificate.
fn check_certificate(
    id: &DependencyId,
    labels: &BTreeMap<String, String>,
    data: Option<&Data>,
    now: Timestamp,
) -> Result<(), Failure> {
    let label = DependencySpec::CERTIFICATE;
    match (id, labels.get(label), data) {
        (_, None, _) | (DependencyId::Secret(_), _, None) => Ok(()),
        (DependencyId::Secret(_), _, Some(data)) => {
            let reject = |reason: &dyn std::fmt::Display| {
                Err(Failure::invalid(format_args!("invalid certificate in a secret with the label {label}: {reason}")))
            };
            match ca::WebCertificate::parse(data.expose()) {
                Err(error) => reject(&error),
                Ok(read) if Timestamp::from_unix(read.validity.1) <= now => {
                    reject(&format_args!("the certificate expired at {}", ca::format_utc(read.validity.1)))
                }
                Ok(_) => Ok(()),
            }
        }
        (DependencyId::Config(_), ..) => Err(Failure::invalid(format_args!(
            "the label {label} is not allowed on a config: store the certificate and key in a secret with this label"
        ))),
    }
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
    let version = request.query.version(kind.as_str())?;
    api.change(|state, now| build_update(state, &find(kind, state, target)?, &sent, version, now)).await?;
    Ok(empty())
}

/// Validates the update of a secret or config, and returns its transaction.
pub(crate) fn build_update(
    state: &Snapshot,
    old: &Dependency,
    sent: &SecretOrConfigSpec,
    version: u64,
    now: Timestamp,
) -> Result<Transaction, ChangeError> {
    let (labels, data) = changes(old, sent)?;
    let current = state.payload(&old.payload_id()).map(|payload| &payload.data);
    let changed_data = data.as_ref().filter(|data| current != Some(data));
    // Do not validate a stored certificate again. If it has expired, redeploying its stack must still succeed.
    let is_stored_certificate = old.spec.is_certificate() && changed_data.is_none();
    if !is_stored_certificate {
        check_certificate(&old.id, &labels, data.as_ref().or(current), now)?;
    }
    if let Some(data) = changed_data {
        convert::check_alert_secret(state, old, data)?;
        convert::check_backup_secret(state, old, data)?;
        convert::check_acme_secret(state, old, data)?;
    }
    // `keep_https` rejects an update that leaves a host without a certificate. Skip that check if the certificate label
    // is removed, because that is how a user deliberately stops serving a certificate.
    let new = data.clone().filter(|_| labels.contains_key(DependencySpec::CERTIFICATE));
    let mut tx = secret::update(state, old, SecretUpdate { version, labels, data: data.clone() }, now)?;
    if let Some(data) = changed_data {
        control::route_settings::update_config(state, old, data, &mut tx).map_err(Failure::invalid)?;
    }
    match new {
        Some(new) => Ok(secret::keep_https(state, old, Some(&new), certificate_scope, now, tx)?),
        None => Ok(tx),
    }
}

/// Extracts the new labels and data from a spec, and rejects changes to any other field.
fn changes(old: &Dependency, sent: &SecretOrConfigSpec) -> Result<(BTreeMap<String, String>, Option<Data>), Failure> {
    let kind = old.id.kind();
    if sent.name != old.spec.name.as_str() {
        return Err(Failure::only_labels());
    }
    check_driver(kind, sent.driver.as_ref())?;
    if sent.templating.is_some() && convert::templating(sent.templating.as_ref())? != old.spec.templating {
        return Err(Failure::only_labels());
    }
    convert::check_update_label(&sent.labels)?;
    let data = if sent.data.0.is_empty() { None } else { Some(checked_data(kind, &sent.data.0)?) };
    if let Some(data) = &data {
        check_template(old.spec.templating, data)?;
    }
    Ok((sent.labels.clone(), data))
}

/// `DELETE /secrets/{id}`, `DELETE /configs/{id}`
pub(crate) async fn remove(api: &Api, request: &Request, kind: DependencyKind, target: &str) -> Result<Reply, Failure> {
    check_version(kind, request)?;
    api.change(|state, now| {
        let old = find(kind, state, target)?;
        let mut tx = secret::remove(state, &old, now)?;
        control::route_settings::check_removal(state, &old, &mut tx).map_err(Failure::invalid)?;
        Ok(secret::keep_https(state, &old, None, certificate_scope, now, tx)?)
    })
    .await?;
    let mut reply = empty();
    *reply.status_mut() = StatusCode::NO_CONTENT;
    Ok(reply)
}
