//! The `swarmlite audit` command, which prints the audit log.

use super::access::unsupported;
use crate::context::Context;
use crate::error::CliError;
use crate::format::count;
use crate::format::view::{Row, TableView, row};
use crate::opts;
use clap::Args;
use docker_api::{AuditRecord, FullAuditPart, GoTime};
use std::time::Duration;

const VIEW: TableView = TableView {
    table: "{{.Time}}\t{{.User}}\t{{.From}}\t{{.Action}}\t{{.Object}}\t{{.Result}}\t{{.Detail}}",
    quiet: "{{.Time}}",
    headers: &[
        ("Time", "TIME"),
        ("User", "USER"),
        ("From", "FROM"),
        ("Node", "NODE"),
        ("Action", "ACTION"),
        ("Object", "OBJECT"),
        ("Stack", "STACK"),
        ("Result", "RESULT"),
        ("Detail", "DETAIL"),
        ("Omitted", "OMITTED"),
    ],
};

/// Arguments of `audit`.
#[derive(Args, Debug)]
pub(crate) struct AuditArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Only show entries since a timestamp, or a relative time such as 42m or 30d
    #[arg(long, value_name = "string")]
    since: Option<String>,
    /// Only show entries until a timestamp, or a relative time such as 42m or 30d
    #[arg(long, value_name = "string")]
    until: Option<String>,
    /// Only show entries about this stack
    #[arg(long, value_name = "name")]
    stack: Option<String>,
    /// Only show the requests of this user
    #[arg(long, value_name = "name")]
    user: Option<String>,
    /// Number of entries to show from the end of the log (default all)
    #[arg(short = 'n', long, value_name = "number")]
    tail: Option<u64>,
}

/// Prints the matching entries, oldest first.
pub(crate) async fn run(ctx: &Context, args: AuditArgs) -> Result<(), CliError> {
    let since = timestamp("since", &args.since.unwrap_or_default(), ctx.now()).map_err(CliError::Text)?;
    let mut start: f64 = since.parse().unwrap_or_default();
    let mut query = vec![
        ("since", since),
        ("until", timestamp("until", &args.until.unwrap_or_default(), ctx.now()).map_err(CliError::Text)?),
        ("stack", args.stack.unwrap_or_default()),
        ("user", args.user.unwrap_or_default()),
        ("tail", args.tail.map(|tail| tail.to_string()).unwrap_or_default()),
    ];
    query.retain(|(_, value)| !value.is_empty());
    let records: Vec<AuditRecord> = ctx.client.get("/swarmlite/audit", &query).await.map_err(unsupported)?;
    let full: Vec<FullAuditPart> = ctx.client.get("/swarmlite/audit/full", &[]).await?;
    if let Some(first) = records.first().filter(|_| args.tail == Some(records.len() as u64)) {
        start = seconds(first.time);
    }
    let rows: Vec<Row> = records.into_iter().map(to_row).collect();
    ctx.list(&VIEW, &rows, args.format.as_deref(), false)?;
    for FullAuditPart { part, oldest } in full.into_iter().filter(|part| start < seconds(part.oldest)) {
        ctx.note(format_args!(
            "Note: the audit log has no {part} from before {}, because it is full and older entries were dropped.",
            format_time(oldest)
        ));
    }
    Ok(())
}

fn seconds(time: GoTime) -> f64 {
    time.timestamp().as_duration().as_secs_f64()
}

fn format_time(time: GoTime) -> String {
    time.timestamp().strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Like `opts::timestamp`, but a time before the Unix epoch becomes 0.
fn timestamp(flag: &str, text: &str, now: Duration) -> Result<String, String> {
    let time = opts::timestamp(flag, text, now)?;
    Ok(if time.starts_with('-') { "0".to_owned() } else { time })
}

fn to_row(record: AuditRecord) -> Row {
    let detail = match record.omitted {
        0 => record.detail,
        omitted => format!("{} ({} not recorded)", record.detail, count(omitted as usize, "earlier rejection")),
    };
    row! {
        "Time": format_time(record.time),
        "User": record.user,
        "From": record.from,
        "Node": record.node,
        "Action": record.action,
        "Object": record.object,
        "Stack": record.stack,
        "Result": record.result,
        "Detail": detail,
        "Omitted": record.omitted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_times_accept_days() {
        let now = Duration::from_secs(3_000_000);
        for (text, want) in [
            ("", ""),
            ("30d", "408000.000000000"),
            ("1d12h", "2870400.000000000"),
            ("1.5d", "2870400.000000000"),
            ("10m", "2999400.000000000"),
            ("1700000000", "1700000000"),
            ("365d", "0"),
        ] {
            assert_eq!(timestamp("since", text, now).as_deref(), Ok(want), "{text}");
        }
        for text in ["d", "30days", "1d1d", "infd", "99999999999d", "yesterday"] {
            assert!(timestamp("since", text, now).unwrap_err().contains(&format!("{text:?}")), "{text}");
        }
    }
}
