//! The `route ls` command, which lists the routes of the built-in reverse proxy and their problems.

use super::printable;
use crate::commands::ShowArgs;
use crate::commands::service::names;
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::{expiry, whole_seconds};
use crate::format::view::{Row, TableView, row};
use crate::format::{count, natural_cmp};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use docker_api::RouteSummary;
use std::collections::BTreeMap;
use std::time::Duration;

const VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.Service}}\t{{.Protocol}}\t{{.Hosts}}\t{{.Backends}}\t{{.Certificate}}\t{{.Status}}",
    quiet: "{{.Name}}",
    headers: &[
        ("Name", "NAME"),
        ("Service", "SERVICE"),
        ("Protocol", "PROTOCOL"),
        ("Hosts", "HOSTS"),
        ("Rule", "RULE"),
        ("Port", "PORT"),
        ("Backends", "BACKENDS"),
        ("Certificate", "CERTIFICATE"),
        ("ExpiresAt", "EXPIRES AT"),
        ("Status", "STATUS"),
        ("Problems", "PROBLEMS"),
    ],
};

/// Arguments of `route ls`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    show: ShowArgs,
    /// Only list the routes of this service
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
}

/// Lists the routes.
pub(super) async fn run(ctx: &Context, mut args: ListArgs) -> Result<(), CliError> {
    names::expand(ctx, &mut args.service).await?;
    let query: Vec<_> = args.service.into_iter().map(|service| ("service", service)).collect();
    let mut routes: Vec<RouteSummary> = ctx.client.get("/swarmlite/routes", &query).await?;
    routes.sort_by(|a, b| natural_cmp(&a.service_name, &b.service_name).then_with(|| natural_cmp(&a.name, &b.name)));
    let rows: Vec<Row> = routes.iter().map(|route| to_row(route, ctx.now())).collect();
    ctx.list(&VIEW, &rows, args.show.format.as_deref(), args.show.quiet)?;
    // Print the problems to stderr, because scripts may parse stdout.
    if !args.show.quiet && args.show.format.is_none() {
        problem_lines(&routes).iter().for_each(|line| ctx.note(printable(line)));
        super::dns::note(ctx).await;
    }
    Ok(())
}

fn to_row(route: &RouteSummary, now: Duration) -> Row {
    // A missing certificate sorts before every expiry time.
    let earliest = route.certificates.iter().map(|c| c.expires_at).min_by_key(|at| at.map(|at| at.unix_ns()));
    let certificate = match earliest {
        None => "-".to_owned(),
        Some(None) => "none".to_owned(),
        Some(Some(at)) if u128::try_from(at.unix_ns()).unwrap_or(0) <= now.as_nanos() => "expired".to_owned(),
        Some(at) => format!("expires {}", expiry(at, now)),
    };
    row! {
        "Name": printable(&route.name),
        "Service": route.service_name.as_str(),
        "Protocol": if route.protocol == "http" { route.entry_points.join(",") } else { route.protocol.clone() },
        "Hosts": route.hosts.join(","),
        "Rule": printable(&route.rule),
        "Port": route.port.map(|port| port.to_string()).unwrap_or_default(),
        "Backends": route.port.map_or("-".to_owned(), |_| format!("{}/{}", route.healthy_backends, route.backends)),
        "Certificate": certificate,
        "ExpiresAt": earliest.flatten().map(whole_seconds).unwrap_or_default(),
        "Status": if route.problems.is_empty() { "ok".to_owned() } else { count(route.problems.len(), "problem") },
        "Problems": printable(&route.problems.join("; ")),
    }
}

/// Returns one line per distinct problem. The line names the first affected route and counts the others.
fn problem_lines(routes: &[RouteSummary]) -> Vec<String> {
    let mut affected = BTreeMap::<&str, (&RouteSummary, usize)>::new();
    for route in routes {
        for problem in &route.problems {
            affected.entry(problem).and_modify(|(_, others)| *others += 1).or_insert((route, 0));
        }
    }
    let lines = affected.into_iter().map(|(problem, (first, others))| {
        let others = if others > 0 { format!(" and {}", count(others, "other route")) } else { String::new() };
        format!("Route {} of service {}{others}: {problem}", first.name, first.service_name)
    });
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::{GoTime, RouteCertificate};

    #[test]
    fn certificate_column_shows_the_worst_host() {
        const DAY: u64 = 24 * 3600;
        for (days, expected) in [
            (&[][..], "-"),
            (&[Some(90), None], "none"),
            (&[Some(90), Some(9)], "expired"),
            (&[Some(90), Some(15)], "expires in 5 days"),
        ] {
            let times = days.iter().map(|day| day.map(|day: u64| GoTime::from_unix_ns(day * DAY * 1_000_000_000)));
            let certificates = times.map(|expires_at| RouteCertificate { host: String::new(), expires_at }).collect();
            let route = RouteSummary { certificates, ..RouteSummary::default() };
            assert_eq!(to_row(&route, Duration::from_secs(10 * DAY))["Certificate"], expected);
        }
    }
}
