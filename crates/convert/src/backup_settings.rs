//! Validates backup settings against the swarm's managers and secrets. The checks run only when a setting changes, so
//! that they never block an unrelated update.

use control::backup_settings::{
    CHECK_LABEL, Credentials, SERVICE_LABELS, STATE_SCHEDULE_LABEL, SWARM_LABELS, ServiceBackup, SwarmBackup,
    VOLUMES_LABEL,
};
use docker_api::Failure;
use docker_api::errors::Code;
use model::{Cluster, Data, Dependency, DependencyKind, Feature, OnNodeLoss, ServiceName};
use seal::{Key, KeyFormat};
use std::collections::BTreeMap;
use store::{Check, Kind, Snapshot, Transaction};

type LabelMap = BTreeMap<String, String>;

/// Checks that every manager supports the backup settings that a new or updated service adds or changes.
pub(super) fn check_service_settings(state: &Snapshot, name: &ServiceName, labels: &LabelMap) -> Result<(), Failure> {
    let before = state.service_named(name).map(|service| &service.spec.labels);
    let drill_label = control::backup_settings::DRILL_LABELS.into_iter().find(|label| is_new(before, labels, label));
    check_managers(state, Feature::BackupChecks, drill_label.map(str::to_owned))?;
    let newer = ServiceBackup::label_with_newer_value(labels).filter(|label| is_new(before, labels, label));
    check_managers(state, Feature::DefaultBackups, newer.map(|label| format!("{label}={}", labels[label].trim())))?;
    check_managers(state, Feature::Backups, new_setting(before, labels, &SERVICE_LABELS, OnNodeLoss::LABEL))
}

/// Checks changed backup settings of the swarm: every manager must support them, and the secret must be valid. Makes
/// `transaction` fail if the secret changes before the commit.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_swarm_settings(state: &Snapshot, cluster: &Cluster, transaction: &mut Transaction) -> Result<(), Failure> {
    let (before, labels) = (state.cluster().map(|cluster| &cluster.spec.labels), &cluster.spec.labels);
    check_managers(state, Feature::Backups, new_setting(before, labels, &SWARM_LABELS, OnNodeLoss::POLICY_LABEL))?;
    for (feature, label) in [(Feature::BackupChecks, CHECK_LABEL), (Feature::DefaultBackups, VOLUMES_LABEL)] {
        check_managers(state, feature, is_new(before, labels, label).then(|| label.to_owned()))?;
    }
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

/// Returns a backup setting that `labels` adds or changes, compared with `before`. A backup setting is one of
/// `backup_labels`, or `node_loss_label` with the value `restore`.
fn new_setting(
    before: Option<&LabelMap>,
    labels: &LabelMap,
    backup_labels: &[&str],
    node_loss_label: &str,
) -> Option<String> {
    let restores = labels.get(node_loss_label).is_some_and(|value| value.trim() == "restore");
    let policy = (restores && is_new(before, labels, node_loss_label)).then(|| format!("{node_loss_label}=restore"));
    policy.or_else(|| backup_labels.iter().find(|label| is_new(before, labels, label)).map(ToString::to_string))
}

/// Rejects a new setting if a manager, or a node that is being promoted to manager, runs an older release. That node
/// would ignore the setting if it became the leader.
pub(super) fn check_managers(state: &Snapshot, feature: Feature, setting: Option<String>) -> Result<(), Failure> {
    let Some(setting) = setting else { return Ok(()) };
    let rejection =
        |error| Failure::rpc(Code::FailedPrecondition, format_args!("cannot set the label {setting}: {error}"));
    state.require(feature).map_err(rejection)
}
