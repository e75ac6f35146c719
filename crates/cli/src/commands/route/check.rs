//! The `route check` command, which reports what would change if Swarmlite's built-in reverse proxy replaced Traefik.

use super::printable;
use crate::client::decode;
use crate::context::Context;
use crate::error::CliError;
use crate::format::count;
use crate::format::view::{Row, TableView, row};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use docker_api::{RouteCheck, RouteCheckRequest, RouteFinding};
use std::path::PathBuf;

const PATH: &str = "/swarmlite/routes/check";
const VIEW: TableView = TableView {
    table: "{{.Severity}}\t{{.Subject}}\t{{.Fix}}",
    quiet: "{{.Subject}}",
    headers: &[("Severity", "SEVERITY"), ("Subject", "SUBJECT"), ("Message", "MESSAGE"), ("Fix", "FIX")],
};

/// Arguments of `route check`.
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Traefik's static configuration (traefik.yml or traefik.toml), if it is not a swarm config
    #[arg(long, value_name = "file")]
    static_config: Option<PathBuf>,
    /// Service that runs Traefik; by default, the only service with a traefik image
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
}

/// Prints the differences between Traefik and the built-in proxy.
pub(super) async fn run(ctx: &Context, args: CheckArgs) -> Result<(), CliError> {
    let static_config = match &args.static_config {
        Some(path) => Some(ctx.read_text(path).await?.into()),
        None => None,
    };
    let request = RouteCheckRequest { service: args.service.unwrap_or_default(), static_config };
    let check: RouteCheck = decode(PATH, &ctx.client.post(PATH, &[], &request).await?)?;
    let problems = check.findings.iter().filter(|finding| finding.severity != "note").count();
    if args.format.is_some() {
        let rows: Vec<Row> = check.findings.iter().map(to_row).collect();
        ctx.out(&VIEW.render(&rows, args.format.as_deref(), false)?)?;
    } else {
        for finding in &check.findings {
            let [subject, message, fix] = [&finding.subject, &finding.message, &finding.fix].map(|t| printable(t));
            ctx.line(format!("{:<8} {subject}: {message}\n         Fix: {fix}\n", finding.severity.to_uppercase()))?;
        }
        let routes = count(usize::try_from(check.routes).unwrap_or(usize::MAX), "route");
        let traefik = if check.service.is_empty() { String::new() } else { format!("service {} and ", check.service) };
        let notes = count(check.findings.len() - problems, "note");
        ctx.line(format!("Checked {traefik}{routes}: {}, {notes}.", count(problems, "problem")))?;
    }
    if problems > 0 { Err(CliError::Silent(1)) } else { Ok(()) }
}

fn to_row(finding: &RouteFinding) -> Row {
    row! {
        "Severity": finding.severity.as_str(),
        "Subject": printable(&finding.subject),
        "Message": printable(&finding.message),
        "Fix": printable(&finding.fix),
    }
}
