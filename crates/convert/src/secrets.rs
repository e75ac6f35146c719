//! Validation of new and updated secrets and configs.

use crate::rejection::ChangeError;
use control::certificate_use::CertificateScope;
use control::change::secret::{self, SecretUpdate};
use docker_api::{Driver, Failure, SecretOrConfigSpec};
use model::{Data, Dependency, DependencyId, DependencyKind, DependencySpec, Template, Templating, Timestamp};
use std::collections::BTreeMap;
use store::{Snapshot, Transaction};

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

/// Reads the hosts and the expiry of a PEM certificate.
pub fn certificate_scope(pem: &[u8]) -> Option<CertificateScope> {
    let read = ca::WebCertificate::parse(pem).ok()?;
    let hosts = read.names.iter().filter_map(|name| name.parse().ok()).collect();
    Some(CertificateScope { hosts, expires_at: Timestamp::from_unix(read.validity.1), is_staging: read.is_staging })
}

/// Validates a new secret or config.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn parse_new(
    kind: DependencyKind,
    id: &str,
    sent: SecretOrConfigSpec,
    now: Timestamp,
) -> Result<(Dependency, Data), Failure> {
    check_driver(kind, sent.driver.as_ref())?;
    let templating = crate::templating(sent.templating.as_ref())?;
    let labels = sent.labels;
    crate::check_update_label(&labels)?;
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

/// Validates the update of a secret or config, and returns its transaction.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn build_update(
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
        crate::check_alert_secret(state, old, data)?;
        crate::check_backup_secret(state, old, data)?;
        crate::check_acme_secret(state, old, data)?;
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

/// Builds the transaction that removes a secret or config.
///
/// # Errors
/// Fails if a service, a route or a setting of the swarm needs it.
pub fn build_removal(state: &Snapshot, old: &Dependency, now: Timestamp) -> Result<Transaction, ChangeError> {
    let mut tx = secret::remove(state, old, now)?;
    control::route_settings::check_removal(state, old, &mut tx).map_err(Failure::invalid)?;
    Ok(secret::keep_https(state, old, None, certificate_scope, now, tx)?)
}

/// Extracts the new labels and data from a spec, and rejects changes to any other field.
fn changes(old: &Dependency, sent: &SecretOrConfigSpec) -> Result<(BTreeMap<String, String>, Option<Data>), Failure> {
    let kind = old.id.kind();
    if sent.name != old.spec.name.as_str() {
        return Err(Failure::only_labels());
    }
    check_driver(kind, sent.driver.as_ref())?;
    if sent.templating.is_some() && crate::templating(sent.templating.as_ref())? != old.spec.templating {
        return Err(Failure::only_labels());
    }
    crate::check_update_label(&sent.labels)?;
    let data = if sent.data.0.is_empty() { None } else { Some(checked_data(kind, &sent.data.0)?) };
    if let Some(data) = &data {
        check_template(old.spec.templating, data)?;
    }
    Ok((sent.labels.clone(), data))
}
