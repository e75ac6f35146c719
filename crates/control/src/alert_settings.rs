//! The alert settings of the swarm. They are stored in swarm labels, except for the URLs of the webhook and the
//! heartbeat, which are stored in secrets.

use crate::alert_kind::{AlertKind, OVERFLOW_SUBJECT};
use crate::backup_settings::parse_duration;
use labels::{ALERT_DELAY, ALERT_FORMAT, ALERT_HEARTBEAT_SECRET, ALERT_MUTE, ALERT_NAME, ALERT_SECRET};
use model::{AlertKey, ClusterSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Kind, Snapshot};

/// The swarm labels of the alert settings.
pub const LABELS: [&str; 6] = [ALERT_SECRET, ALERT_HEARTBEAT_SECRET, ALERT_FORMAT, ALERT_DELAY, ALERT_NAME, ALERT_MUTE];

const DELAY_DEFAULT: Duration = Duration::from_secs(60);
const NAME_BYTES_MAX: usize = 63;
const URL_BYTES_MAX: usize = 2048;

/// The alert settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertSettings {
    /// The name of the secret that holds the webhook's URL.
    pub secret: Option<String>,
    /// The name of the secret that holds the heartbeat URL.
    pub heartbeat_secret: Option<String>,
    /// The format of messages.
    pub format: WebhookFormat,
    /// How long a problem must persist before its alert fires. The alert resolves once the problem has been absent for
    /// the same time.
    pub delay: Duration,
    name: Option<String>,
    /// Entries of the form `KIND` or `KIND:SUBJECT`.
    muted: BTreeSet<String>,
}

/// The format of the messages to a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookFormat {
    /// Slack's incoming webhooks, which Mattermost and Discord also accept.
    Slack,
    /// A topic of the ntfy push notification service.
    Ntfy,
    /// The JSON that Alertmanager sends to its webhook receivers.
    Alertmanager,
}

/// The destination of messages. It does not implement `Debug`, because the URL is a credential.
#[derive(Clone)]
pub struct Webhook {
    /// The URL, or the reason why the secret does not provide one.
    pub url: Result<String, String>,
    /// The format of messages.
    pub format: WebhookFormat,
    /// The swarm's name in messages: letters, digits, `-` and `.`.
    pub swarm: String,
    /// Changes whenever a user changes the swarm's settings or the secret.
    pub version: u64,
}

/// Returns the URL in the data of the secret `name`.
///
/// # Errors
/// Fails with a message that does not contain the data.
pub fn parse_url(name: &str, data: &[u8]) -> Result<String, String> {
    let url = std::str::from_utf8(data).unwrap_or_default().trim_start_matches('\u{feff}').trim();
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).unwrap_or_default();
    let has_host = rest.starts_with(|first| !matches!(first, '/' | '?' | '#'));
    if has_host && url.len() <= URL_BYTES_MAX && url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(url.to_owned());
    }
    Err(format!(
        "invalid alert secret {name}: it must contain only an http:// or https:// URL, of at most \
         {URL_BYTES_MAX} characters"
    ))
}

/// Returns the URL in the secret `name`, and the version of the secret.
fn read_url(snapshot: &Snapshot, name: &str) -> (Result<String, String>, u64) {
    let secret = snapshot.named(Kind::Secret, name).and_then(|secret| secret.dependency());
    let url = match secret.as_ref().and_then(|secret| snapshot.payload(&secret.payload_id())) {
        Some(payload) => parse_url(name, payload.data.expose()),
        None => {
            Err(format!("the alert secret {name} does not exist: create it with `swarmlite secret create {name} FILE`"))
        }
    };
    (url, secret.map_or(0, |secret| secret.meta.version))
}

/// Returns the flag of `swarm update` that names the secret, if there is one, even among invalid settings.
pub(crate) fn flag_naming(spec: &ClusterSpec, secret: &str) -> Option<&'static str> {
    let flags = [(ALERT_SECRET, "--alert-secret"), (ALERT_HEARTBEAT_SECRET, "--alert-heartbeat-secret")];
    flags.into_iter().find(|(label, _)| value(&spec.labels, label) == Some(secret)).map(|(_, flag)| flag)
}

fn value<'a>(labels: &'a BTreeMap<String, String>, label: &str) -> Option<&'a str> {
    labels.get(label).map(|value| value.trim()).filter(|value| !value.is_empty())
}

// === impl AlertSettings ===

impl Default for AlertSettings {
    fn default() -> Self {
        let format = WebhookFormat::Slack;
        AlertSettings {
            secret: None,
            heartbeat_secret: None,
            format,
            delay: DELAY_DEFAULT,
            name: None,
            muted: BTreeSet::new(),
        }
    }
}

impl AlertSettings {
    /// Returns the settings in effect. If any of them is invalid, the defaults apply to all.
    pub fn of(snapshot: &Snapshot) -> AlertSettings {
        snapshot.cluster().and_then(|cluster| Self::from_labels(&cluster.spec.labels).ok()).unwrap_or_default()
    }

    /// Parses the swarm's labels. An empty value selects the default.
    ///
    /// # Errors
    /// Fails with a message for the user if a value is invalid.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<AlertSettings, String> {
        let get = |label: &str| value(labels, label);
        // The error omits the label's value, because a user may have set it to the secret URL by mistake.
        let invalid = |label: &str, expected: &str| {
            let flag = label.replace("swarmlite.alert.", "--alert-");
            format!("invalid swarm label {label} ({flag}): expected {expected}")
        };
        let mut settings = AlertSettings::default();
        for (label, setting) in
            [(ALERT_SECRET, &mut settings.secret), (ALERT_HEARTBEAT_SECRET, &mut settings.heartbeat_secret)]
        {
            if get(label).is_some_and(|secret| secret.parse::<model::DependencyName>().is_err()) {
                return Err(invalid(label, "the name of a secret that contains the URL, and not the URL itself"));
            }
            *setting = get(label).map(str::to_owned);
        }
        if let Some(name) = get(ALERT_FORMAT) {
            let format = WebhookFormat::ALL.into_iter().find(|format| format.as_str() == name);
            settings.format = format.ok_or_else(|| invalid(ALERT_FORMAT, "slack, ntfy or alertmanager"))?;
        }
        if let Some(text) = get(ALERT_DELAY) {
            let delay = parse_duration(text).filter(|delay| (1..=3600).contains(&delay.as_secs()));
            settings.delay = delay.ok_or_else(|| invalid(ALERT_DELAY, "a duration from 1s to 1h"))?;
        }
        if let Some(name) = get(ALERT_NAME) {
            if name.len() > NAME_BYTES_MAX || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c)) {
                return Err(invalid(ALERT_NAME, &format!("at most {NAME_BYTES_MAX} letters, digits, '-' and '.'")));
            }
            settings.name = Some(name.to_owned());
        }
        for entry in get(ALERT_MUTE).into_iter().flat_map(|list| list.split(',')).map(str::trim) {
            if AlertKind::parse(entry.split_once(':').map_or(entry, |(kind, _)| kind)).is_none() {
                let kinds = AlertKind::ALL.map(AlertKind::as_str).join(", ");
                return Err(invalid(
                    ALERT_MUTE,
                    &format!("a list of ALERT or ALERT:SUBJECT, where ALERT is one of {kinds}"),
                ));
            }
            settings.muted.insert(entry.to_owned());
        }
        Ok(settings)
    }

    /// Returns true if the alert must not be sent. The summary of omitted alerts is muted only with its whole kind.
    pub fn mutes(&self, key: &AlertKey) -> bool {
        self.muted.contains(&key.kind)
            || (key.subject != OVERFLOW_SUBJECT && self.muted.contains(&format!("{}:{}", key.kind, key.subject)))
    }

    /// Returns the webhook, or `None` if the settings name no secret.
    pub fn webhook(&self, snapshot: &Snapshot) -> Option<Webhook> {
        let (name, cluster) = (self.secret.as_ref()?, snapshot.cluster()?);
        let (url, secret_version) = read_url(snapshot, name);
        Some(Webhook {
            url,
            format: self.format,
            swarm: self.name.clone().unwrap_or_else(|| format!("swarm-{:.6}", cluster.id.as_str())),
            version: cluster.meta.last_user_change().max(secret_version),
        })
    }

    /// Returns the heartbeat URL or the reason why the secret does not provide one, or `None` if the settings name no
    /// secret. The URL is a credential.
    pub fn heartbeat_url(&self, snapshot: &Snapshot) -> Option<Result<String, String>> {
        Some(read_url(snapshot, self.heartbeat_secret.as_ref()?).0)
    }
}

// === impl WebhookFormat ===

impl WebhookFormat {
    const ALL: [WebhookFormat; 3] = [WebhookFormat::Slack, WebhookFormat::Ntfy, WebhookFormat::Alertmanager];

    /// Returns the format's name in the `swarmlite.alert.format` label.
    pub fn as_str(self) -> &'static str {
        match self {
            WebhookFormat::Slack => "slack",
            WebhookFormat::Ntfy => "ntfy",
            WebhookFormat::Alertmanager => "alertmanager",
        }
    }
}
