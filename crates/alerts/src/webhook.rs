//! Delivery of alerts to the swarm's webhook, and of heartbeats to its monitor, over HTTP or HTTPS.

use crate::format::render;
use bytes::Bytes;
use diagnostics::alerts::{DeliveryError, Webhook, WebhookFormat};
use http::{Request, StatusCode, header};
use http_body_util::Full;
use identity::https::WebClient;
use model::{Alert, AlertKey, Timestamp};
use seams::Env;

/// Sends messages to a webhook.
pub trait Sender: Sync {
    /// Sends one message about the alerts that have not been delivered yet. `alerts` must still contain every alert of
    /// `group`, including the delivered ones, because some receivers track the whole group as one incident.
    fn send(
        &self,
        webhook: &Webhook,
        group: &str,
        alerts: &[Alert],
    ) -> impl Future<Output = Result<(), DeliveryError>> + Send;

    /// Sends one heartbeat. The error never contains the URL.
    fn send_heartbeat(&self, url: &str) -> impl Future<Output = Result<(), String>> + Send;
}

/// Sends messages over HTTP or HTTPS.
pub struct HttpSender(pub Env);

/// Sends a test alert and then its resolution, so that the receiver keeps no open incident.
///
/// # Errors
/// Fails if the webhook does not accept one of the messages.
pub async fn send_test(env: &Env, webhook: &Webhook) -> Result<(), DeliveryError> {
    let since = Timestamp::from_unix(env.clock.unix_now());
    for resolved_at in [None, Some(since)] {
        let key = AlertKey { kind: "test".into(), subject: String::new() };
        let alert = Alert { key, message: "this is a test alert".into(), since, resolved_at, ..Alert::default() };
        HttpSender(env.clone()).send(webhook, "test", &[alert]).await?;
    }
    Ok(())
}

/// Describes a rejection. The response's body is omitted, because error pages often quote the webhook's URL, which is a
/// secret.
fn describe(status: StatusCode, format: WebhookFormat) -> String {
    let advice = match status.as_u16() {
        300..400 => ": redirects are not followed, so put the final URL into the alert secret",
        400 if format == WebhookFormat::Alertmanager => {
            ": check that --alert-format matches the receiver; the format alertmanager is for receivers of \
             Alertmanager's webhooks, not for Alertmanager itself"
        }
        400 | 415 | 422 => ": check that --alert-format matches the receiver",
        401 | 403 | 404 | 405 | 410 => ": check the URL in the alert secret",
        _ => "",
    };
    format!("the webhook responded with {status}{advice}")
}

impl Sender for HttpSender {
    async fn send(&self, webhook: &Webhook, group: &str, alerts: &[Alert]) -> Result<(), DeliveryError> {
        let message = render(webhook.format, &webhook.swarm, group, alerts);
        let mut request = Request::post(webhook.url.clone()?).header(header::USER_AGENT, "swarmlite");
        for (name, value) in message.headers {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(Bytes::from(message.body)));
        let request = request.map_err(|error| format!("invalid URL in the alert secret: {error}"))?;
        let response = WebClient::new(&self.0, None).await.send(request).await;
        let response = response
            .map_err(|reason| format!("the request to the webhook URL in the alert secret failed: {reason}"))?;
        if response.status().is_success() {
            return Ok(());
        }
        let retry_after = acme::parse_retry_after(response.headers(), self.0.clock.unix_now());
        Err(DeliveryError { reason: describe(response.status(), webhook.format), retry_after })
    }

    async fn send_heartbeat(&self, url: &str) -> Result<(), String> {
        let request = Request::get(url).header(header::USER_AGENT, "swarmlite").body(Full::default());
        let request = request.map_err(|error| format!("invalid URL in the heartbeat secret: {error}"))?;
        let response = WebClient::new(&self.0, None).await.send(request).await;
        let status = response.map_err(|reason| format!("the request to the heartbeat URL failed: {reason}"))?.status();
        if status.is_success() {
            return Ok(());
        }
        Err(format!("the monitor responded with {status}: check the URL in the heartbeat secret"))
    }
}
