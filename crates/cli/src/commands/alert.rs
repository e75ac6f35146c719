//! The `swarmlite alert` command, and the alert flags of `swarm update`.

use crate::client::ClientError;
use crate::commands::ShowArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::format::count;
use crate::format::duration::ago;
use crate::format::view::{Row, TableView, row};
use clap::{Args, Subcommand};
use docker_api::{AlertList, AlertSummary};
use std::collections::BTreeMap;
use std::time::Duration;

const PATH: &str = "/swarmlite/alerts";
/// The timeout of `alert test`. It gives the daemon enough time to send the test alert, its resolution and a
/// heartbeat.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

const VIEW: TableView = TableView {
    table: "{{.ID}}\t{{.Severity}}\t{{.State}}\t{{.Since}}\t{{.Notified}}\t{{.Message}}",
    quiet: "{{.ID}}",
    headers: &[
        ("ID", "ALERT"),
        ("Kind", "KIND"),
        ("Subject", "SUBJECT"),
        ("Severity", "SEVERITY"),
        ("State", "STATE"),
        ("Since", "SINCE"),
        ("Notified", "NOTIFIED"),
        ("Message", "MESSAGE"),
    ],
};

/// Subcommands of `alert`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum AlertCommand {
    /// List the swarm's current problems
    #[command(visible_alias = "list")]
    Ls(ShowArgs),
    /// Send a test alert and its resolution to the webhook, and a heartbeat to the monitor
    Test,
}

/// The alert flags of `swarm update`.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct AlertFlags {
    /// Secret that contains the URL of the webhook for alerts; an empty value removes the webhook
    #[arg(long, value_name = "secret")]
    alert_secret: Option<String>,
    /// Secret that contains the heartbeat URL of an outside monitor; an empty value stops the heartbeats
    #[arg(long, value_name = "secret")]
    alert_heartbeat_secret: Option<String>,
    /// Format of alert messages ("slack", "ntfy", "alertmanager") (default "slack")
    #[arg(long, value_name = "string")]
    alert_format: Option<String>,
    /// How long a problem must last before an alert fires, and be absent before it resolves (s|m|h) (default 1m)
    #[arg(long, value_name = "duration")]
    alert_delay: Option<String>,
    /// Name of this swarm in alert messages
    #[arg(long, value_name = "string")]
    alert_name: Option<String>,
    /// Comma-separated alerts that are not sent, such as disk-full,service-degraded:web; replaces the previous list
    #[arg(long, value_name = "alerts")]
    alert_mute: Option<String>,
}

/// Runs an `alert` subcommand.
pub(crate) async fn run(ctx: &Context, command: AlertCommand) -> Result<(), CliError> {
    match command {
        AlertCommand::Ls(args) => ls(ctx, &args).await,
        AlertCommand::Test => {
            ctx.client.send_slow("POST", &format!("{PATH}/test"), Default::default(), TEST_TIMEOUT).await?;
            let list: AlertList = ctx.client.get(PATH, &[]).await?;
            if list.webhook.is_some() {
                ctx.line("The webhook accepted a test alert and its resolution.")?;
            }
            if !list.heartbeat_secret.is_empty() {
                ctx.line("The monitor accepted a heartbeat.")?;
            }
            Ok(())
        }
    }
}

async fn ls(ctx: &Context, args: &ShowArgs) -> Result<(), CliError> {
    let list: AlertList = match ctx.client.get(PATH, &[]).await {
        Err(ClientError::Daemon { status: 500.., message }) => {
            let list = ctx.client.get(PATH, &[("stale", "true".to_owned())]).await?;
            ctx.note(format_args!("WARNING: this list may be out of date. {message}"));
            list
        }
        result => result?,
    };
    let rows: Vec<Row> = list.alerts.iter().map(|alert| to_row(alert, ctx.now())).collect();
    ctx.list(&VIEW, &rows, args.format.as_deref(), args.quiet)?;
    if list.omitted > 0 {
        ctx.note(format_args!("The list omits {}.", count(list.omitted as usize, "alert")));
    }
    match list.webhook {
        Some(webhook) if !webhook.error.is_empty() => ctx.note(format_args!(
            "WARNING: alerts are not being delivered ({}): {}",
            count(webhook.failures as usize, "failed attempt"),
            webhook.error
        )),
        None if !args.quiet && args.format.is_none() => {
            ctx.note(
                "Alerts are not sent anywhere. Store a webhook URL in a secret, then run \
                 `swarmlite swarm update --alert-secret SECRET`.",
            );
        }
        _ => {}
    }
    Ok(())
}

fn to_row(alert: &AlertSummary, now: Duration) -> Row {
    let separator = if alert.subject.is_empty() { "" } else { ":" };
    row! {
        "ID": format!("{}{separator}{}", alert.kind, alert.subject),
        "Kind": alert.kind.as_str(),
        "Subject": alert.subject.as_str(),
        "Severity": alert.severity.as_str(),
        "State": alert.state.as_str(),
        "Since": alert.since.map(|since| ago(since, now)).unwrap_or_default(),
        "Notified": if alert.notified { "yes" } else { "no" },
        "Message": alert.message.as_str(),
    }
}

impl AlertFlags {
    /// Stores each flag's value in a swarm label. The daemon validates the values. An empty value removes its label.
    pub(crate) fn apply(&self, labels: &mut BTreeMap<String, String>) {
        for (label, value) in [
            (labels::ALERT_SECRET, &self.alert_secret),
            (labels::ALERT_HEARTBEAT_SECRET, &self.alert_heartbeat_secret),
            (labels::ALERT_FORMAT, &self.alert_format),
            (labels::ALERT_DELAY, &self.alert_delay),
            (labels::ALERT_NAME, &self.alert_name),
            (labels::ALERT_MUTE, &self.alert_mute),
        ] {
            match value.as_deref() {
                None => {}
                Some("") => drop(labels.remove(label)),
                Some(value) => drop(labels.insert(label.to_owned(), value.to_owned())),
            }
        }
    }
}
