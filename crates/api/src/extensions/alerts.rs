//! `/swarmlite/alerts`: the list of alerts, and the test of the webhook.

use crate::Api;
use crate::convert::time;
use crate::state::rejection::no_cluster;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use control::alerts::{self, AlertSettings, AlertStatus, severity};
use docker_api::{AlertList, AlertSummary, Failure, WebhookStatus};
use model::AlertState;
use store::Snapshot;

/// `GET /swarmlite/alerts`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let snapshot = api.read_fail_fast(request).await?;
    let webhook = webhook_status(&snapshot, &snapshot.cluster().ok_or_else(no_cluster)?.alerts);
    let (managers, now) = (api.deps().swarm.raft().unwrap_or_default().group(), api.now());
    let (listed, omitted) = api.compute(move || alerts::list(&snapshot, &managers, now)).await?;
    Ok(json(&AlertList { alerts: listed.into_iter().map(summary).collect(), omitted: omitted as u64, webhook }))
}

/// `POST /swarmlite/alerts/test`
pub(crate) async fn test(api: &Api, request: Request) -> Result<Reply, Failure> {
    let snapshot = api.read(&request).await?;
    let webhook = AlertSettings::of(&snapshot).webhook(&snapshot).ok_or_else(|| {
        let advice = "store its URL in a secret, and run `swarmlite swarm update --alert-secret SECRET`";
        Failure::new(400, format_args!("the swarm has no webhook: {advice}"))
    })?;
    let sent = api.deps().swarm.send_test_alert(&webhook).await;
    sent.map(|()| empty()).map_err(|reason| Failure::new(502, format_args!("failed to send a test alert: {reason}")))
}

fn summary(alert: AlertStatus) -> AlertSummary {
    AlertSummary {
        kind: alert.key.kind,
        subject: alert.key.subject,
        severity: severity(alert.is_critical).to_owned(),
        state: alert.phase.as_str().to_owned(),
        message: alert.message,
        since: alert.since.map(time),
        notified: alert.is_delivered,
    }
}

fn webhook_status(snapshot: &Snapshot, state: &AlertState) -> Option<WebhookStatus> {
    let settings = AlertSettings::of(snapshot);
    let (webhook, failure) = (settings.webhook(snapshot)?, state.failure.as_ref());
    Some(WebhookStatus {
        secret: settings.secret?,
        format: webhook.format.as_str().to_owned(),
        last_delivered_at: state.delivered_at.map(time),
        failures: failure.map_or(0, |failure| failure.count),
        error: webhook.url.err().or_else(|| failure.map(|failure| failure.error.clone())).unwrap_or_default(),
        retry_at: failure.map(|failure| time(failure.retry_at)),
    })
}
