//! The `network why` command, which traces a connection from one service to another.

use crate::client::{decode, escape};
use crate::commands::service::names;
use crate::context::Context;
use crate::error::CliError;
use crate::format::template::GoTemplate;
use crate::format::{json, table};
use clap::Args;
use docker_api::NetworkPath;

/// Arguments of `network why`.
#[derive(Args, Debug)]
pub(crate) struct WhyArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Source service
    #[arg(value_name = "SERVICE")]
    from: String,
    /// Destination service, by name or network alias
    #[arg(value_name = "SERVICE|ALIAS")]
    to: String,
}

/// Traces the connection. Exits with status 1 if it would fail.
pub(super) async fn run(ctx: &Context, mut args: WhyArgs) -> Result<(), CliError> {
    names::expand(ctx, [&mut args.from]).await?;
    let format = args.format.as_deref().unwrap_or_default();
    let template = if matches!(format, "" | "json") { None } else { Some(GoTemplate::new(format)?) };
    let path = format!("/swarmlite/services/{}/way", escape(&args.from));
    let raw = ctx.client.get_raw(&path, &[("to", args.to)]).await?;
    let operation = format!("GET {path}");
    let trace: NetworkPath = decode(&operation, &raw)?;
    match template {
        Some(template) => ctx.line(template.render(&decode(&operation, &raw)?)?)?,
        None if format == "json" => ctx.line(json::compact(&decode(&operation, &raw)?))?,
        None => ctx.out(&format_trace(&trace))?,
    }
    if trace.open { Ok(()) } else { Err(CliError::Silent(1)) }
}

fn format_trace(trace: &NetworkPath) -> String {
    let rows = trace.steps.iter().map(|step| {
        let status = if step.ok { "ok" } else { "no" };
        format!("{}\t{status}\t{}\n", step.part, step.line.replace(['\n', '\t'], " "))
    });
    let rows = table::align(&rows.collect::<String>(), 0, table::PADDING);
    format!("{} to {}\n{rows}{}\n", trace.from, trace.to, trace.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::NetworkPathStep;

    #[test]
    fn each_step_is_printed_on_one_line() {
        let step = |part: &str, ok, line: &str| NetworkPathStep { part: part.into(), ok, line: line.into() };
        let trace = NetworkPath {
            from: "shop".into(),
            to: "db".into(),
            steps: vec![
                step("network", true, "both are on back (10.0.5.0/24)"),
                step("name", false, "no address left on network back"),
            ],
            end: "the connection fails: the name does not resolve".into(),
            open: false,
        };
        let want = "\
shop to db
network   ok   both are on back (10.0.5.0/24)
name      no   no address left on network back
the connection fails: the name does not resolve
";
        assert_eq!(format_trace(&trace), want);
    }
}
