//! Validates the ACME settings for DNS-01 challenges and external account binding. The managers must support the
//! settings, and the referenced secrets must be valid. The checks run only when a setting changes, so that they never
//! block an unrelated update.

use super::backup_settings::is_new;
use control::acme_settings::{AcmeSettings, DNS_SECRET_LABEL, LABELS, PROVIDER_LABEL};
use docker_api::Failure;
use model::{Cluster, Data, Dependency, DependencyKind};
use store::{Check, Kind, Snapshot, Transaction};

/// Checks changed ACME settings: the referenced secrets must be valid. Makes
/// `transaction` fail if a secret changes before the commit.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_acme_settings(state: &Snapshot, cluster: &Cluster, transaction: &mut Transaction) -> Result<(), Failure> {
    let (before, labels) = (state.cluster().map(|cluster| &cluster.spec.labels), &cluster.spec.labels);
    if !LABELS.into_iter().any(|label| is_new(before, labels, label)) {
        return Ok(());
    }
    let settings = AcmeSettings::from_labels(labels).map_err(Failure::invalid)?;
    settings.dns_credentials(state).map_err(Failure::invalid)?;
    if is_new(before, labels, PROVIDER_LABEL) || is_new(before, labels, DNS_SECRET_LABEL) {
        settings.check_dns_secret(state).map_err(Failure::invalid)?;
    }
    settings.external_account(state).map_err(Failure::invalid)?;
    for secret in settings.secrets().filter_map(|(name, _)| state.named(Kind::Secret, name)) {
        transaction.check(Check::Unchanged { id: secret.id(), version: secret.meta().version });
    }
    Ok(())
}

/// Checks the new data of a secret if the swarm's ACME settings name that secret.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_acme_secret(state: &Snapshot, secret: &Dependency, data: &Data) -> Result<(), Failure> {
    if secret.id.kind() != DependencyKind::Secret {
        return Ok(());
    }
    AcmeSettings::of(state).check_secret(secret.spec.name.as_str(), data.expose()).map_err(Failure::invalid)
}
