//! `/swarmlite/alerts`: the list of alerts, and the test of the webhook and the heartbeat URL.

use crate::Api;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use convert::rejection::no_cluster;
use convert::secrets::certificate_scope;
use convert::time;
use diagnostics::alerts::{self, AlertInputs, AlertSettings, AlertStatus, severity};
use docker_api::{AlertList, AlertSummary, Failure, WebhookStatus};
use model::AlertState;
use store::Snapshot;

/// `GET /swarmlite/alerts`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let snapshot = api.read_fail_fast(request).await?;
    let webhook = webhook_status(&snapshot, &snapshot.cluster().ok_or_else(no_cluster)?.alerts);
    let (managers, now) = (api.deps().swarm.raft().unwrap_or_default().group(), api.now());
    let load = api.deps().swarm.load().unwrap_or_default();
    let inputs = AlertInputs { managers, load, parse_certificate: certificate_scope };
    let heartbeat_secret = AlertSettings::of(&snapshot).heartbeat_secret.unwrap_or_default();
    let (listed, omitted) = api.compute(move || alerts::list(&snapshot, &inputs, now)).await?;
    Ok(json(&AlertList {
        alerts: listed.into_iter().map(summary).collect(),
        omitted: omitted as u64,
        webhook,
        heartbeat_secret,
    }))
}

/// `POST /swarmlite/alerts/test`
pub(crate) async fn test(api: &Api, request: Request) -> Result<Reply, Failure> {
    let snapshot = api.read(&request).await?;
    let settings = AlertSettings::of(&snapshot);
    let (webhook, heartbeat) = (settings.webhook(&snapshot), settings.heartbeat_url(&snapshot));
    if webhook.is_none() && heartbeat.is_none() {
        let advice = "store its URL in a secret, and run `swarmlite swarm update --alert-secret SECRET`";
        return Err(Failure::new(400, format_args!("the swarm has no webhook: {advice}")));
    }
    if let Some(webhook) = webhook {
        let sent = api.deps().swarm.send_test_alert(&webhook).await;
        sent.map_err(|reason| Failure::new(502, format_args!("failed to send a test alert: {reason}")))?;
    }
    if let Some(url) = heartbeat {
        let failed = |reason: String| Failure::new(502, format_args!("failed to send a heartbeat: {reason}"));
        api.deps().swarm.send_heartbeat(&url.map_err(failed)?).await.map_err(failed)?;
    }
    Ok(empty())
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
