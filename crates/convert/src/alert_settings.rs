//! Validates alert settings against the swarm's secrets. The checks run only when a setting changes, so
//! that they never block an unrelated update.

use diagnostics::alerts::{AlertSettings, parse_url};
use docker_api::Failure;
use model::{Cluster, Data, Dependency, DependencyKind};
use store::Snapshot;

/// Checks changed alert settings: their secrets must contain URLs.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_alert_settings(state: &Snapshot, cluster: &Cluster) -> Result<(), Failure> {
    let settings = AlertSettings::from_labels(&cluster.spec.labels).map_err(Failure::invalid)?;
    if settings == AlertSettings::of(state) || settings == AlertSettings::default() {
        return Ok(());
    }
    let mut urls = settings.webhook(state).map(|webhook| webhook.url).into_iter().chain(settings.heartbeat_url(state));
    urls.try_for_each(|url| url.map(drop).map_err(Failure::invalid))
}

/// If `secret` holds the URL of the alert webhook or the heartbeat, checks that its new data is a valid URL.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_alert_secret(state: &Snapshot, secret: &Dependency, data: &Data) -> Result<(), Failure> {
    if holds_url(state, secret) {
        parse_url(secret.spec.name.as_str(), data.expose()).map_err(Failure::invalid)?;
    }
    Ok(())
}

fn holds_url(state: &Snapshot, secret: &Dependency) -> bool {
    let settings = AlertSettings::of(state);
    let names = [settings.secret.as_deref(), settings.heartbeat_secret.as_deref()];
    secret.id.kind() == DependencyKind::Secret && names.contains(&Some(secret.spec.name.as_str()))
}
