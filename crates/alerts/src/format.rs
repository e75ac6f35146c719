//! Renders alerts as webhook messages in the Slack, ntfy and Alertmanager formats. Alerts contain untrusted names and
//! error texts from users, registries and nodes. The receiver must never interpret that text as markup.

use diagnostics::alerts::{AlertKind, WebhookFormat, severity};
use model::{Alert, Timestamp};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// The maximum total size of the alert lines in a chat message. Discord has the lowest limit, 2,000 characters for the
/// whole text.
const CHAT_BYTES_MAX: usize = 1750;
/// The maximum total size of the alert lines in an ntfy message. ntfy turns a body above 4,096 bytes into an
/// attachment.
const NTFY_BYTES_MAX: usize = 3500;
/// Go's zero time, which Alertmanager sends as the end of a firing alert.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// The headers and the body of a request.
pub(crate) struct Message {
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: String,
}

/// Renders the message for a group of alerts.
pub(crate) fn render(format: WebhookFormat, swarm: &str, group: &str, alerts: &[Alert]) -> Message {
    let mut changed: Vec<&Alert> = alerts.iter().filter(|alert| !alert.is_delivered).collect();
    changed.sort_by_key(|alert| (alert.resolved_at.is_some(), AlertKind::parse(&alert.key.kind), !alert.is_critical));
    let fired = changed.iter().filter(|alert| alert.resolved_at.is_none()).count();
    let counts =
        [(fired, "firing"), (changed.len() - fired, "resolved"), (alerts.len() - changed.len(), "still firing")];
    let counts: Vec<_> = counts.iter().filter(|(n, _)| *n > 0).map(|(n, state)| format!("{n} {state}")).collect();
    let title = format!("Alerts of {swarm}: {}", counts.join(", "));
    let body = match format {
        // Use a code block to disable markup. No other method works in all of Slack, Mattermost and Discord.
        WebhookFormat::Slack => json!({
            "text": format!("{title}\n```\n{}\n```", lines(&changed, escape_chat, CHAT_BYTES_MAX)),
            "unfurl_links": false,
            "unfurl_media": false,
        }),
        WebhookFormat::Alertmanager => alertmanager(swarm, group, &title, alerts),
        WebhookFormat::Ntfy => {
            let (priority, tag) = match changed.iter().take(fired).map(|alert| alert.is_critical).max() {
                Some(true) => ("5", "rotating_light"),
                Some(false) => ("3", "warning"),
                None => ("2", "white_check_mark"),
            };
            let headers = vec![
                ("content-type", "text/plain; charset=utf-8".to_owned()),
                ("x-title", title),
                ("x-priority", priority.to_owned()),
                ("x-tags", tag.to_owned()),
            ];
            return Message { headers, body: lines(&changed, str::to_owned, NTFY_BYTES_MAX) };
        }
    };
    Message { headers: vec![("content-type", "application/json".to_owned())], body: body.to_string() }
}

/// Formats one line per alert, up to a total of `bytes_max` bytes. If some alerts do not fit, a final line says how
/// many were omitted.
fn lines(alerts: &[&Alert], escape: fn(&str) -> String, bytes_max: usize) -> String {
    let (mut lines, mut bytes) = (Vec::new(), 0);
    for alert in alerts {
        let state = if alert.resolved_at.is_some() { "resolved" } else { severity(alert.is_critical) };
        // For a resolved alert, cut the message at its first semicolon. The details and advice that follow no longer
        // apply.
        let clauses = alert.message.split_once("; ").filter(|_| alert.resolved_at.is_some());
        let text = clauses.map_or(alert.message.as_str(), |(first, _)| first);
        let line = format!("{}: {}", state.to_uppercase(), escape(text));
        if bytes + line.len() < bytes_max {
            bytes += line.len() + 1;
            lines.push(line);
        }
    }
    if lines.len() < alerts.len() {
        lines.push(format!("{} more: see swarmlite alert ls", alerts.len() - lines.len()));
    }
    lines.join("\n")
}

/// Escapes text so that it cannot end the code block, or form a mention or a link. Angle brackets are replaced with
/// look-alike characters. Slack's escapes `&lt;` and `&gt;` would not work, because Mattermost shows them literally in
/// a code block.
fn escape_chat(text: &str) -> String {
    text.replace('`', "'")
        .replace('<', "\u{2039}")
        .replace('>', "\u{203a}")
        .replace('&', "&amp;")
        .replace('@', "@\u{200b}")
}

/// Renders version 4 of Alertmanager's webhook payload, which always lists the whole group.
fn alertmanager(swarm: &str, group: &str, title: &str, alerts: &[Alert]) -> Value {
    let status = |is_firing| if is_firing { "firing" } else { "resolved" };
    let time = |at: Timestamp| jiff::Timestamp::from_nanosecond(at.0.into()).unwrap_or_default().to_string();
    let entry = |alert: &Alert| {
        let (kind, subject) = (&alert.key.kind, &alert.key.subject);
        let digest = Sha256::digest(format!("{swarm}/{kind}/{subject}"));
        let fingerprint = digest.iter().take(8).fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
        json!({
            "status": status(alert.resolved_at.is_none()),
            "labels": {"alertname": kind, "severity": severity(alert.is_critical), "subject": subject, "swarm": swarm},
            "annotations": {"summary": alert.message},
            "startsAt": time(alert.since),
            "endsAt": alert.resolved_at.map_or(NO_TIME.to_owned(), time),
            "generatorURL": "",
            "fingerprint": format!("{fingerprint:016x}"),
        })
    };
    let entries: Vec<Value> = alerts.iter().map(entry).collect();
    let mut common = entries.first().and_then(|first| first["labels"].as_object()).cloned().unwrap_or_default();
    common.retain(|name, value| entries.iter().all(|entry| entry["labels"][name.as_str()] == *value));
    json!({
        "version": "4",
        "groupKey": format!("{swarm}/{group}"),
        "truncatedAlerts": 0,
        "status": status(alerts.iter().any(|alert| alert.resolved_at.is_none())),
        "receiver": "swarmlite",
        "groupLabels": {"swarm": swarm},
        "commonLabels": common,
        "commonAnnotations": {"summary": title},
        "externalURL": "",
        "alerts": entries,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(subject: &str, message: &str) -> Alert {
        Alert { key: AlertKind::NodeDown.key(subject), message: message.into(), ..Alert::default() }
    }

    fn body(format: WebhookFormat, alerts: &[Alert]) -> Value {
        serde_json::from_str(&render(format, &"n".repeat(63), "alerts", alerts).body).unwrap()
    }

    // Promise: alert-plain-text
    #[test]
    fn chat_text_cannot_mention_link_or_leave_its_block() {
        let body = body(WebhookFormat::Slack, &[alert("a", "``` <!channel> @everyone <http://a|b> &lt;")]);
        let text = body["text"].as_str().unwrap();
        assert_eq!(text.matches('`').count(), 6, "{text}");
        assert!(!text.contains(['<', '>']) && !text.contains("@everyone") && text.contains("&amp;lt;"), "{text}");
    }

    #[test]
    fn large_outages_fit_the_limits_of_receivers() {
        for message in ["x".to_owned(), "@".repeat(400), "&".repeat(400), "é".repeat(200)] {
            let alerts = vec![alert("a", &message); 279];
            let text = body(WebhookFormat::Slack, &alerts)["text"].as_str().unwrap().to_owned();
            assert!(text.len() <= 2000 && text.ends_with("more: see swarmlite alert ls\n```"), "{text}");
            assert!(render(WebhookFormat::Ntfy, "prod", "alerts", &alerts).body.len() < 4096);
        }
    }

    #[test]
    fn ntfy_lists_only_changes_with_their_priority() {
        let old = Alert { is_delivered: true, is_critical: true, ..alert("a", "old") };
        let ended =
            Alert { resolved_at: Some(Timestamp(1)), is_critical: true, ..alert("b", "ended; restarts in 69 s") };
        let message = render(WebhookFormat::Ntfy, "prod", "alerts", &[old, ended, alert("c", "new")]);
        assert_eq!(message.body, "WARNING: new\nRESOLVED: ended");
        assert!(message.headers.contains(&("x-title", "Alerts of prod: 1 firing, 1 resolved, 1 still firing".into())));
        assert!(message.headers.contains(&("x-priority", "3".into())));
    }

    #[test]
    fn alertmanager_group_resolves_with_its_last_alert() {
        let ended = |subject| Alert { resolved_at: Some(Timestamp(2_000_000_000)), ..alert(subject, "down") };
        let partly =
            body(WebhookFormat::Alertmanager, &[Alert { is_delivered: true, ..alert("a", "down") }, ended("b")]);
        let fully = body(WebhookFormat::Alertmanager, &[ended("a")]);
        assert_eq!([&partly["status"], &fully["status"]], ["firing", "resolved"]);
        assert_eq!([&partly["alerts"][0]["endsAt"], &fully["alerts"][0]["endsAt"]], [NO_TIME, "1970-01-01T00:00:02Z"]);
        assert_eq!(partly["alerts"][0]["fingerprint"], fully["alerts"][0]["fingerprint"]);
        let common = json!({"alertname": "node-down", "severity": "warning", "swarm": "n".repeat(63)});
        assert_eq!(partly["commonLabels"], common);
        assert_ne!(partly["alerts"][0]["fingerprint"], partly["alerts"][1]["fingerprint"]);
    }
}
