//! The `route logs` command, which prints the access log of the built-in reverse proxy.

use super::printable;
use crate::client::decode;
use crate::commands::service::names;
use crate::context::Context;
use crate::error::CliError;
use crate::format::template::GoTemplate;
use crate::opts;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use docker_api::{AccessLogMessage, AccessLogRecord};
use serde_json::json;

const PATH: &str = "/swarmlite/routes/logs";
/// The size limit for one line of the response.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Arguments of `route logs`.
#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Format output: 'text', 'json' or a Go template
    #[arg(long, value_name = "string", default_value = "text")]
    format: String,
    /// Only show the requests that the given node received
    #[arg(long, value_name = "node", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    since: String,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, value_name = "string", default_value = "all")]
    tail: String,
    /// Only show the requests for this service
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
}

/// Prints the access log to stdout, and warnings about missing entries to stderr.
pub(super) async fn run(ctx: &Context, mut args: LogsArgs) -> Result<(), CliError> {
    names::expand(ctx, &mut args.service).await?;
    let template = match args.format.as_str() {
        "" | "text" | "json" => None,
        template => Some(GoTemplate::new(template)?),
    };
    let query = [
        ("follow", u8::from(args.follow).to_string()),
        ("tail", args.tail),
        ("since", opts::timestamp("since", &args.since, ctx.now()).map_err(CliError::Text)?),
        ("service", args.service.unwrap_or_default()),
        ("node", args.node.unwrap_or_default()),
    ];
    let mut stream = ctx.client.stream(PATH, &query).await?;
    let (mut buffer, mut has_gap) = (Vec::new(), false);
    while let Some(bytes) = stream.next().await? {
        buffer.extend_from_slice(&bytes);
        let complete = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        for line in buffer[..complete].split_inclusive(|byte| *byte == b'\n') {
            let message: AccessLogMessage = decode(PATH, line)?;
            has_gap |= message.entry.is_none();
            match (message.entry, &template) {
                (None, _) => ctx.note(format_args!("WARNING: {}", printable(&message.warning))),
                (Some(entry), Some(template)) => ctx.line(template.render(&json!(escaped(entry)))?)?,
                (Some(entry), None) if args.format == "json" => ctx.line(json!(entry))?,
                (Some(entry), None) => ctx.line(text_line(&entry))?,
            }
        }
        buffer.drain(..complete);
        if buffer.len() > MAX_LINE_BYTES {
            return Err(CliError::text(format!("cannot read the access log: an entry exceeds {MAX_LINE_BYTES} bytes")));
        }
    }
    // With `--follow`, the end of the stream is an error, so that a log collector running this command notices it.
    if args.follow {
        Err(CliError::text("the daemon closed the access log stream unexpectedly"))
    } else if has_gap {
        Err(CliError::Silent(1))
    } else {
        Ok(())
    }
}

fn escaped(entry: AccessLogRecord) -> AccessLogRecord {
    AccessLogRecord { host: printable(&entry.host), path: printable(&entry.path), ..entry }
}

/// Formats an entry as nine space-separated fields. Spaces within a field are escaped as `%20`.
fn text_line(entry: &AccessLogRecord) -> String {
    let field = |text: &String| if text.is_empty() { "-".to_owned() } else { printable(text).replace(' ', "%20") };
    let request = [&entry.node, &entry.client, &entry.method, &entry.host, &entry.path].map(field).join(" ");
    let time = entry.time.timestamp().strftime("%Y-%m-%dT%H:%M:%S%.3fZ");
    format!("{time} {request} {} {}ms {}", entry.status, entry.duration_ms, field(&entry.service))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_text_cannot_add_fields_or_lines() {
        let entry = json!({"Time": "2026-01-02T03:04:05.678Z", "Node": "h1", "Client": "192.0.2.7", "Method": "GET",
            "Host": "a b", "Path": "/\n\u{1b}[2J", "Status": 404, "DurationMs": 3});
        assert_eq!(
            text_line(&serde_json::from_value(entry).unwrap()),
            r"2026-01-02T03:04:05.678Z h1 192.0.2.7 GET a%20b /\n\u{1b}[2J 404 3ms -"
        );
    }
}
