//! Validates backup settings against the swarm's secrets. The checks run only when a setting changes, so
//! that they never block an unrelated update.

use control::backup_settings::{Credentials, STATE_SCHEDULE_LABEL, SWARM_LABELS, SwarmBackup};
use docker_api::Failure;
use model::{Cluster, Data, Dependency, DependencyKind};
use seal::{Key, KeyFormat};
use std::collections::BTreeMap;
use store::{Check, Kind, Snapshot, Transaction};

type LabelMap = BTreeMap<String, String>;

/// Checks changed backup settings of the swarm: the secret must be valid. Makes
/// `transaction` fail if the secret changes before the commit.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_swarm_settings(state: &Snapshot, cluster: &Cluster, transaction: &mut Transaction) -> Result<(), Failure> {
    let (before, labels) = (state.cluster().map(|cluster| &cluster.spec.labels), &cluster.spec.labels);
    let Some(settings) = SwarmBackup::from_labels(labels).map_err(Failure::invalid)? else { return Ok(()) };
    if !SWARM_LABELS.iter().any(|label| is_new(before, labels, label)) {
        return Ok(());
    }
    check_state_key(&settings, Credentials::read(state, &settings).map_err(Failure::invalid)?)?;
    if let Some(secret) = state.named(Kind::Secret, &settings.secret) {
        transaction.check(Check::Unchanged { id: secret.id(), version: secret.meta().version });
    }
    Ok(())
}

/// Checks the new data of a secret if the swarm's backup settings name that secret.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_backup_secret(state: &Snapshot, secret: &Dependency, data: &Data) -> Result<(), Failure> {
    let name = secret.spec.name.as_str();
    let settings = SwarmBackup::of(state);
    let Some(settings) = settings.filter(|s| secret.id.kind() == DependencyKind::Secret && s.secret == name) else {
        return Ok(());
    };
    let credentials = Credentials::parse(&settings.location, data.expose())
        .map_err(|reason| Failure::invalid(format_args!("invalid backup secret {name}: {reason}")))?;
    check_state_key(&settings, credentials)
}

/// Validates the key that encrypts backups of the swarm's state. The key is required if such backups are scheduled.
fn check_state_key(settings: &SwarmBackup, credentials: Credentials) -> Result<(), Failure> {
    let secret = &settings.secret;
    match credentials.state_key {
        Some(key) => drop(Key::parse(KeyFormat::Backup, &key).map_err(|reason| {
            Failure::invalid(format_args!(
                "invalid SWARM_BACKUP_KEY in the backup secret {secret}: {reason}; use a key from \
                 `swarmlite backup generate-key`"
            ))
        })?),
        None if settings.schedule.is_some() => {
            return Err(Failure::invalid(format_args!(
                "the policy {STATE_SCHEDULE_LABEL} requires a key that encrypts the swarm's state: add \
                 SWARM_BACKUP_KEY (from `swarmlite backup generate-key`) to the secret \"{secret}\", or remove the \
                 policy"
            )));
        }
        None => {}
    }
    Ok(())
}

/// Returns whether `label` was added or changed between `before` and `labels`.
pub(super) fn is_new(before: Option<&LabelMap>, labels: &LabelMap, label: &str) -> bool {
    labels.get(label).is_some_and(|value| before.and_then(|before| before.get(label)) != Some(value))
}
