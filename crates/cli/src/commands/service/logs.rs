//! The `service logs` command, which streams container output and prefixes each line with its task and node.

use super::list::find_task;
use crate::client::{ClientError, ResponseStream, escape};
use crate::commands::service::get;
use crate::context::Context;
use crate::error::CliError;
use crate::format::screen::{Color, Screen};
use crate::format::short_id;
use crate::opts;
use clap::Args;
use docker_api::logs::REMOVED_SLOT_DETAIL;
use docker_api::stdcopy::{Decoder, Stream as From};
use docker_api::{Node, Service, Task};
use std::collections::BTreeMap;
use std::io::IsTerminal as _;

/// Arguments of `service logs`.
#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    flags: LogFlags,
    /// Service or task
    #[arg(value_name = "SERVICE|TASK")]
    pub(super) name: String,
}

/// The flags of `service logs` and `stack logs`.
#[derive(Args, Debug, Default)]
pub(crate) struct LogFlags {
    /// Show extra details provided to logs
    #[arg(long)]
    details: bool,
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Show only the lines that match this regular expression
    #[arg(long, value_name = "pattern", allow_hyphen_values = true)]
    grep: Option<String>,
    /// Do not map IDs to Names in output
    #[arg(long)]
    no_resolve: bool,
    /// Do not include task IDs in output
    #[arg(long)]
    no_task_ids: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Do not neatly format logs
    #[arg(long, alias = "no-log-prefix")]
    raw: bool,
    /// Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    since: String,
    /// Number of lines to show from the end of the logs, counted over all selected tasks together, including ended ones
    #[arg(short = 'n', long, value_name = "string", default_value = "all", value_parser = tail)]
    tail: String,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Show logs up to timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    until: String,
}

/// The endpoint that streams the logs.
#[derive(Default)]
pub(crate) struct LogSource {
    pub(crate) path: String,
    /// Whether the stream is the raw output of a terminal.
    pub(crate) tty: bool,
    /// The highest slot number.
    pub(crate) slots: u64,
    /// The services of a stack to show, or none for all.
    pub(crate) services: Vec<String>,
    /// The start of the services' names that the lines omit.
    pub(crate) hidden_prefix: String,
    /// Whether to mark the lines of tasks that have ended.
    pub(crate) marks_ended: bool,
    /// A note that precedes the first line, if there is any line.
    pub(crate) heading: Option<String>,
}

impl LogFlags {
    /// Returns `--since` and `--until` as the API expects them. Each is empty if the flag is absent.
    pub(crate) fn times(&self, ctx: &Context) -> Result<(String, String), CliError> {
        let parse = |flag: &str, text: &str| opts::timestamp(flag, text, ctx.now()).map_err(CliError::Text);
        Ok((parse("since", &self.since)?, parse("until", &self.until)?))
    }
}

fn tail(text: &str) -> Result<String, String> {
    if text == "all" { Ok(text.to_owned()) } else { opts::uint(text).map(|n| n.to_string()) }
}

/// A log line. The node, service and task IDs come from the `KEY=VALUE` details that precede the message.
#[derive(Debug, Default, PartialEq, Eq)]
struct LogLine<'a> {
    time: Option<&'a str>,
    node: String,
    service: String,
    task: String,
    /// The slot number, if the task history has dropped the task.
    removed_slot: Option<u64>,
    other: BTreeMap<String, String>,
    message: &'a [u8],
}

struct LogPrinter<'a> {
    ctx: &'a Context,
    args: &'a LogFlags,
    /// The line prefix for each task ID.
    prefixes: BTreeMap<String, String>,
    /// The color of each of a project's services.
    colors: BTreeMap<String, Color>,
    padding: usize,
    hidden_prefix: &'a str,
    marks_ended: bool,
    /// The heading, until it is printed.
    heading: Option<&'a str>,
}

/// Prints the output of a service's tasks, or of one task.
pub(crate) async fn run(ctx: &Context, args: LogsArgs) -> Result<(), CliError> {
    let times = args.flags.times(ctx)?;
    print(ctx, &args.flags, times, &source(ctx, &args.name).await?).await
}

/// Prints the end of the log of a service or a task below a heading. An empty log prints nothing.
pub(crate) async fn print_end(ctx: &Context, name: &str, heading: String) -> Result<(), CliError> {
    let flags = LogFlags { tail: model::LastLines::LINES_MAX.to_string(), ..LogFlags::default() };
    print(ctx, &flags, Default::default(), &LogSource { heading: Some(heading), ..source(ctx, name).await? }).await
}

/// Requests logs and prints them. `since` and `until` come from [`LogFlags::times`].
pub(crate) async fn print(
    ctx: &Context,
    args: &LogFlags,
    (since, until): (String, String),
    source: &LogSource,
) -> Result<(), CliError> {
    // The line prefix needs the IDs in the details. With `--raw` or a container TTY, lines have no prefix.
    let has_details = args.details || !args.raw && !source.tty;
    let grep = args.grep.clone().unwrap_or_default();
    let is_filtered = !(grep.is_empty() && matches!(until.as_str(), "" | "0"));
    let flag = |on: bool| if on { "1" } else { "0" }.to_owned();
    let mut query: Vec<(&str, String)> = vec![
        ("stdout", flag(true)),
        ("stderr", flag(true)),
        ("follow", flag(args.follow)),
        ("timestamps", flag(args.timestamps)),
        ("tail", args.tail.clone()),
        ("details", flag(has_details)),
    ];
    // Without details, the daemon includes removed tasks by default.
    query.extend(has_details.then(|| ("removed", flag(true))));
    let filters = [("since", since), ("until", until), ("grep", grep), ("services", source.services.join(","))];
    query.extend(filters.into_iter().filter(|(_, v)| !v.is_empty()));
    let stream = ctx.client.stream(&source.path, &query).await?;
    if is_filtered && !stream.is_filtered {
        return Err(CliError::text(
            "cannot apply --until or --grep: the daemon is Docker's or of an earlier release; upgrade it, or omit these \
             flags",
        ));
    }
    let printer = LogPrinter {
        ctx,
        args,
        prefixes: BTreeMap::new(),
        colors: BTreeMap::new(),
        padding: digits(source.slots),
        hidden_prefix: &source.hidden_prefix,
        marks_ended: source.marks_ended,
        heading: source.heading.as_deref(),
    };
    printer.print(stream, source.tty).await
}

/// Finds a service or a task.
async fn source(ctx: &Context, name: &str) -> Result<LogSource, CliError> {
    let found = |path, spec: &docker_api::TaskSpec, slots| {
        let tty = spec.container_spec.as_ref().is_some_and(|c| c.tty);
        LogSource { path, tty, slots, ..LogSource::default() }
    };
    match get(ctx, name).await {
        Ok(service) => {
            let replicas = service.spec.mode.replicated.as_ref().and_then(|r| r.replicas).unwrap_or(1);
            Ok(found(format!("/services/{}/logs", service.id), &service.spec.task_template, replicas))
        }
        Err(CliError::Client(ClientError::Daemon { status: 404, .. })) => match find_task(ctx, name).await? {
            Some(task) => Ok(found(format!("/tasks/{}/logs", task.id), &task.spec, task.slot)),
            None => Err(CliError::text(format!("no such task or service: {name}"))),
        },
        Err(e) => Err(e),
    }
}

fn digits(n: u64) -> usize {
    n.to_string().len()
}

// === impl LogPrinter ===

impl LogPrinter<'_> {
    async fn print(mut self, mut stream: ResponseStream, tty: bool) -> Result<(), CliError> {
        let multiplexed =
            !tty && !stream.content_type.contains("raw-stream") || stream.content_type.contains("multiplexed");
        let mut decoder = Decoder::new();
        while let Some(bytes) = stream.next().await? {
            if !multiplexed {
                self.print_heading();
                self.ctx.out_bytes(&bytes)?;
                continue;
            }
            decoder.feed(&bytes);
            while let Some(frame) = decoder.next_frame().map_err(|e| CliError::text(e.to_string()))? {
                match frame.stream {
                    From::SystemErr => {
                        let text = String::from_utf8_lossy(&frame.data).into_owned();
                        return Err(CliError::text(format!("error from daemon in stream: {}", text.trim_end())));
                    }
                    from => self.line(from, &frame.data).await?,
                }
            }
        }
        Ok(())
    }

    fn print_heading(&mut self) {
        if let Some(heading) = self.heading.take() {
            self.ctx.note(heading);
        }
    }

    async fn line(&mut self, from: From, data: &[u8]) -> Result<(), CliError> {
        self.print_heading();
        let mut out: Vec<u8> = Vec::with_capacity(data.len() + 64);
        match (self.args.raw, parse(data, self.args.timestamps)) {
            (false, Some(line)) => {
                out.extend(line.time.map(|t| format!("{t} ")).unwrap_or_default().bytes());
                out.extend(format!("{}    | ", self.prefix(&line).await).bytes());
                if self.args.details && !line.other.is_empty() {
                    let pairs: Vec<String> = line.other.iter().map(|(k, v)| format!("{k}={v}")).collect();
                    out.extend(format!("{} ", pairs.join(",")).bytes());
                }
                out.extend_from_slice(line.message);
            }
            _ => out.extend_from_slice(data),
        }
        if from == From::Stderr { self.ctx.err_bytes(&out) } else { self.ctx.out_bytes(&out) }
    }

    /// Returns a prefix such as `web.1.abcdefghijkl@host1`, padded for the widest slot number.
    async fn prefix(&mut self, line: &LogLine<'_>) -> String {
        if let Some(prefix) = self.prefixes.get(&line.task) {
            return prefix.clone();
        }
        let client = &self.ctx.client;
        let (slot, has_ended) = match line.removed_slot {
            Some(slot) => (slot, true),
            None => {
                let task: Option<Task> = client.get(&format!("/tasks/{}", escape(&line.task)), &[]).await.ok();
                task.map_or((0, false), |task| (task.slot, !deploy::is_alive(&task)))
            }
        };
        let (mut service, mut node) = (line.service.clone(), line.node.clone());
        if !self.args.no_resolve {
            let found: Option<Service> = client.get(&format!("/services/{}", escape(&service)), &[]).await.ok();
            service = found.map(|s| s.spec.name).filter(|n| !n.is_empty()).unwrap_or(service);
            let found: Option<Node> = client.get(&format!("/nodes/{}", escape(&node)), &[]).await.ok();
            node = found.map(|n| n.description.hostname).filter(|n| !n.is_empty()).unwrap_or(node);
        }
        let slot_text = if slot == 0 { line.node.clone() } else { slot.to_string() };
        let id = match (self.args.no_task_ids, self.args.no_trunc) {
            (true, _) => String::new(),
            (_, true) => format!(".{}", line.task),
            _ => format!(".{}", short_id(&line.task)),
        };
        let padding = " ".repeat(self.padding.saturating_sub(digits(slot)));
        let service = service.strip_prefix(self.hidden_prefix).unwrap_or(&service);
        let mark = if has_ended && self.marks_ended { " (ended)" } else { "" };
        let mut prefix = format!("{service}.{slot_text}{id}@{node}{mark}{padding}");
        if !self.hidden_prefix.is_empty() {
            let count = self.colors.len();
            let color = *self.colors.entry(service.to_owned()).or_insert(Color::of_source(count));
            // The lines go to both streams.
            prefix = Screen::detect(self.ctx.is_terminal() && std::io::stderr().is_terminal()).paint(color, &prefix);
        }
        self.prefixes.insert(line.task.clone(), prefix.clone());
        prefix
    }
}

/// Parses `[TIME ]KEY=VALUE,KEY=VALUE MESSAGE`. Returns `None` if the line has no details, as with an old daemon.
fn parse(data: &[u8], timestamps: bool) -> Option<LogLine<'_>> {
    let cut = |bytes: &'_ [u8]| bytes.iter().position(|b| *b == b' ');
    let mut rest = data;
    let mut line = LogLine::default();
    if timestamps {
        let at = cut(rest)?;
        line.time = Some(std::str::from_utf8(&rest[..at]).ok()?);
        rest = &rest[at + 1..];
    }
    let at = cut(rest)?;
    let details = std::str::from_utf8(&rest[..at]).ok()?;
    line.message = &rest[at + 1..];
    for pair in details.split(',') {
        let (key, value) = pair.split_once('=')?;
        let (key, value) = (unescape(key), unescape(value));
        match key.as_str() {
            "com.docker.swarm.node.id" => line.node = value,
            "com.docker.swarm.service.id" => line.service = value,
            "com.docker.swarm.task.id" => line.task = value,
            REMOVED_SLOT_DETAIL => line.removed_slot = value.parse().ok(),
            _ => drop(line.other.insert(key, value)),
        }
    }
    (!line.task.is_empty()).then_some(line)
}

/// Undoes Go's `url.QueryEscape`.
fn unescape(text: &str) -> String {
    percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETAILS: &str =
        "com.docker.swarm.node.id=n1,com.docker.swarm.service.id=s1,com.docker.swarm.task.id=t1,a%2Cb=c+d";

    #[test]
    fn details_identify_the_origin() {
        let text = format!("2026-01-01T00:00:00Z {DETAILS} hello = , world\n");
        let line = parse(text.as_bytes(), true).unwrap();
        assert_eq!(
            (line.time, line.node.as_str(), line.service.as_str(), line.task.as_str()),
            (Some("2026-01-01T00:00:00Z"), "n1", "s1", "t1")
        );
        assert_eq!(line.other, [("a,b".to_owned(), "c d".to_owned())].into());
        assert_eq!(line.message, b"hello = , world\n");
    }

    #[test]
    fn line_without_details_is_not_parsed() {
        for text in ["", "hello", "hello world", "a=b,c message"] {
            assert_eq!(parse(text.as_bytes(), false), None, "{text}");
        }
    }
}
