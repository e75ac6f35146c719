//! Validates alert settings against the swarm's managers and secrets. The checks run only when a setting changes, so
//! that they never block an unrelated update.

use super::backup_settings::{check_managers, is_new};
use control::alerts::{AlertSettings, LABELS, parse_url};
use docker_api::Failure;
use model::{Cluster, Data, Dependency, DependencyKind};
use store::Snapshot;

/// Checks changed alert settings: every manager must support them, and the webhook's secret must contain a URL.
pub(crate) fn check_alert_settings(state: &Snapshot, cluster: &Cluster) -> Result<(), Failure> {
    let settings = AlertSettings::from_labels(&cluster.spec.labels).map_err(Failure::invalid)?;
    if settings == AlertSettings::of(state) || settings == AlertSettings::default() {
        return Ok(());
    }
    let before = state.cluster().map(|cluster| &cluster.spec.labels);
    let changed = LABELS.into_iter().find(|label| is_new(before, &cluster.spec.labels, label));
    check_managers(state, "alerts", changed.map(str::to_owned))?;
    settings.webhook(state).map_or(Ok(()), |webhook| webhook.url.map(drop).map_err(Failure::invalid))
}

/// If `secret` holds the URL of the alert webhook, checks that its new data is a valid URL.
pub(crate) fn check_alert_secret(state: &Snapshot, secret: &Dependency, data: &Data) -> Result<(), Failure> {
    if holds_url(state, secret) {
        parse_url(secret.spec.name.as_str(), data.expose()).map_err(Failure::invalid)?;
    }
    Ok(())
}

fn holds_url(state: &Snapshot, secret: &Dependency) -> bool {
    secret.id.kind() == DependencyKind::Secret
        && AlertSettings::of(state).secret.as_deref() == Some(secret.spec.name.as_str())
}
