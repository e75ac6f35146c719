//! The `status` command.

use super::git;
use crate::client::ClientError;
use crate::commands::access::check_grant;
use crate::commands::project_files::project_name;
use crate::commands::tasks::without_digest;
use crate::context::Context;
use crate::error::CliError;
use crate::format::screen::{Color, Screen};
use crate::format::{duration, short_digests, stale_copy};
use clap::Args;
use deploy::project::short_name;
use deploy::stack_name;
use docker_api::{GoTime, MountReport, ServiceReport, StackReport, StatusReport, SwarmVolume, VolumeCopy};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of addresses that a row shows.
const ADDRESSES_MAX: usize = 3;
/// The first line of the status of a rehearsal.
const REHEARSAL: &str = "This swarm is a rehearsal: it has no backups, alerts, certificate orders, DNS updates or \
                         scheduled jobs, and its tasks cannot reach the outside.\n\n";

/// Arguments of `status`.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Print the status as JSON
    #[arg(long, value_name = "string", value_parser = ["json"])]
    format: Option<String>,
    /// Stack name (default: the Compose project in this directory, or else all stacks)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

/// Prints the status, and exits with 1 if something is down.
pub(crate) async fn run(ctx: &Context, args: &StatusArgs) -> Result<(), CliError> {
    let name = project_name(ctx, args.stack.as_deref()).await?;
    let mut report = request(ctx, name.as_deref()).await?;
    if name.is_some() && args.format.is_none() {
        add_sizes(ctx, &mut report).await;
    }
    let screen = ctx.screen();
    let notice = if report.is_rehearsal { REHEARSAL } else { "" };
    let text = match report.stacks.first().filter(|_| name.is_some()) {
        _ if args.format.is_some() => format!("{}\n", serde_json::json!(report)),
        Some(stack) => {
            [notice, &format_stack(screen, &report, stack, ctx.now()), &format_problems(screen, &report)].concat()
        }
        None => [notice, &format_swarm(screen, &report), &format_problems(screen, &report)].concat(),
    };
    ctx.out(&text)?;
    // The status of one stack has a table of its certificates.
    let lacking = Vec::from_iter(hosts_without_certificate(&report));
    if name.is_none() && args.format.is_none() && !lacking.is_empty() {
        ctx.note(format_args!("\nNote: these hosts have no certificate yet: {}", lacking.join(", ")));
    }
    if report.is_down { Err(CliError::Silent(1)) } else { Ok(()) }
}

/// Requests the status of a stack, which must exist, or of the swarm.
pub(crate) async fn request(ctx: &Context, stack: Option<&str>) -> Result<StatusReport, CliError> {
    let query = Vec::from_iter(stack.map(|stack| ("stack", stack.to_owned())));
    match (ctx.client.get::<StatusReport>("/swarmlite/status", &query).await, stack) {
        (Err(ClientError::Daemon { status: 404, .. }), _) => {
            Err(::deploy::compat::unsupported("this command", Some("use the `swarmlite service` commands")))
        }
        (Ok(report), Some(stack)) if report.stacks.is_empty() => Err(not_deployed(ctx, stack).await),
        (result, _) => Ok(result?),
    }
}

/// Returns the host name of a URL from the API.
pub(super) fn host_of(url: &str) -> &str {
    url.split('/').nth(2).unwrap_or_default()
}

/// Returns the hosts that have an `https` URL, but no certificate.
pub(super) fn hosts_without_certificate(report: &StatusReport) -> BTreeSet<&str> {
    let urls = report.stacks.iter().flat_map(|stack| &stack.services).flat_map(|service| &service.urls);
    let secure = urls.filter(|url| url.starts_with("https://")).map(|url| host_of(url)).collect::<BTreeSet<_>>();
    let lacking = report.stacks.iter().flat_map(|stack| &stack.certificates).filter(|own| own.expires_at.is_none());
    lacking.map(|own| own.host.as_str()).filter(|host| secure.contains(host)).collect()
}

/// Returns the error for a stack that the user cannot find.
pub(crate) async fn not_deployed(ctx: &Context, stack: &str) -> CliError {
    if let Err(hidden) = check_grant(ctx, stack, false).await {
        return hidden;
    }
    if ctx.project.name.is_some() {
        return CliError::text(format!(
            "stack {stack} is not deployed at {}: see `swarmlite stack ls`",
            ctx.client.host()
        ));
    }
    CliError::text(format!(
        "stack {stack} is not deployed at {}: if `swarmlite stack ls` shows it under another name, set that `name` in \
         the Compose file; otherwise run `swarmlite deploy`",
        ctx.client.host()
    ))
}

/// Asks the nodes for the sizes of the stale copies, if there are any. A failure leaves the sizes unknown.
async fn add_sizes(ctx: &Context, report: &mut StatusReport) {
    let volumes = report.stacks.iter_mut().flat_map(|stack| &mut stack.volumes);
    let stale: Vec<&mut VolumeCopy> = volumes.flat_map(|volume| &mut volume.stale_copies).collect();
    if stale.iter().all(|copy| copy.node.state != "ready") {
        return;
    }
    let measured: Vec<SwarmVolume> =
        ctx.client.get("/swarmlite/volumes", &[("size", "1".to_owned())]).await.unwrap_or_default();
    for copy in stale {
        let mut all = measured.iter().flat_map(stale_copy::listed);
        copy.size = all.find(|own| own.node.id == copy.node.id && own.name == copy.name).and_then(|own| own.size);
    }
}

fn addresses<'a>(services: impl Iterator<Item = &'a ServiceReport> + Clone) -> String {
    let all = services.clone().flat_map(|service| &service.urls).chain(services.flat_map(|service| &service.ports));
    let mut all: Vec<String> = all.cloned().collect();
    let more = all.split_off(all.len().min(ADDRESSES_MAX)).len();
    all.extend((more > 0).then(|| format!("and {more} more")));
    all.join(", ")
}

pub(super) fn service_table(screen: Screen, stack: &str, services: &[ServiceReport]) -> String {
    let row = |service: &ServiceReport| {
        let ServiceReport { name, health, reason, serving, desired, image, .. } = service;
        let health = if reason.is_empty() { health.clone() } else { format!("{health} ({reason})") };
        let image = short_digests(if screen.columns.is_some() { without_digest(image) } else { image });
        format!(
            "{}\t{health}\t{serving}/{desired}\t{image}\t{}",
            short_name(stack, name),
            addresses([service].into_iter())
        )
    };
    screen.aligned("SERVICE\tHEALTH\tTASKS\tIMAGE\tURLS", services.iter().map(row)).unwrap_or_default()
}

fn version(stack: &StackReport) -> Option<String> {
    let outcome = Some(stack.outcome.clone()).filter(|outcome| outcome != model::RolloutState::Succeeded.as_str());
    let details =
        Vec::from_iter([git::short(&stack.commit)].into_iter().chain(outcome).filter(|text| !text.is_empty()));
    let number = stack.version?;
    Some(if details.is_empty() { number.to_string() } else { format!("{number} ({})", details.join(", ")) })
}

fn format_stack(screen: Screen, report: &StatusReport, stack: &StackReport, now: Duration) -> String {
    let ago = |at: GoTime| duration::lowercase_first(&duration::ago(at, now));
    let version = version(stack).map(|version| format!(", version {version}")).unwrap_or_default();
    let deployed = stack.deployed_at.map(|at| format!(", deployed {}", ago(at))).unwrap_or_default();
    let certificates = stack.certificates.iter().map(|certificate| {
        let expiry = certificate.expires_at.map_or("no certificate".to_owned(), |at| duration::expiry(Some(at), now));
        format!("{}\t{expiry}", certificate.host)
    });
    let volumes = stack.volumes.iter().map(|volume| {
        format!("{}\t{}\t{}", volume.name, volume.backed_up_at.map_or("never".to_owned(), ago), volume.backup_health)
    });
    let mut parts =
        vec![format!("Stack {}{version}{deployed}\n", stack.name), service_table(screen, &stack.name, &stack.services)];
    parts.extend(screen.aligned("HOST\tCERTIFICATE EXPIRES", certificates));
    parts.extend(screen.aligned("VOLUME\tLAST BACKUP\tBACKUPS", volumes));
    let omitted = stack.mounts.iter().filter(|mount| !mount.omission.is_empty() && !report.is_rehearsal);
    parts.extend(
        screen.aligned("DATA WITHOUT REGULAR BACKUPS\tSERVICES\tREASON", omitted.map(|m| mount_row(&stack.name, m))),
    );
    let separate = stack.volumes.iter().filter(|volume| !volume.separate_copies.is_empty()).map(|volume| {
        let nodes = Vec::from_iter(volume.separate_copies.iter().map(stale_copy::node_with_state)).join(", ");
        format!("Volume {} has separate data on each of these nodes: {nodes}\n", volume.name)
    });
    parts.extend(Some(String::from_iter(separate)).filter(|lines| !lines.is_empty()));
    parts.extend(stale_copy::table(screen, stack.volumes.iter().flat_map(|volume| &volume.stale_copies), now));
    let losses = stack.node_losses.iter().map(|loss| {
        let remedy = if loss.remedy.is_empty() { String::new() } else { format!("; {}", printable(&loss.remedy)) };
        format!("If node {} is lost: {}{remedy}\n", printable(&loss.node), printable(&loss.cost))
    });
    parts.extend(Some(String::from_iter(losses)).filter(|lines| !lines.is_empty()));
    parts.extend(stack.is_recoverable.map(|is_recoverable| {
        let detail = match report.state_backed_up_at.filter(|_| is_recoverable) {
            Some(at) => format!("yes (the swarm's state was backed up {})", ago(at)),
            None => format!("no, because {}", printable(&stack.recovery_obstacle)),
        };
        format!("Ready to be restored on other servers: {detail}\n")
    }));
    parts.join("\n")
}

fn mount_row(stack: &str, mount: &MountReport) -> String {
    let services = Vec::from_iter(mount.services.iter().map(|name| short_name(stack, name)));
    format!("{}\t{}\t{}", printable(&mount.source), services.join(", "), mount.reason)
}

fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn format_swarm(screen: Screen, report: &StatusReport) -> String {
    let stacks = report.stacks.iter().map(|stack| {
        let mut counts: std::collections::BTreeMap<&str, usize> = std::collections::BTreeMap::new();
        stack.services.iter().for_each(|service| *counts.entry(&service.health).or_default() += 1);
        let health = Vec::from_iter(counts.iter().map(|(health, count)| format!("{count} {health}"))).join(", ");
        let name = if stack.name.is_empty() { "(none)" } else { &stack.name };
        format!("{name}\t{}\t{health}\t{}", version(stack).unwrap_or_default(), addresses(stack.services.iter()))
    });
    let nodes =
        report.nodes.iter().map(|node| format!("{}\t{}\t{}\t{}", node.name, node.role, node.state, node.availability));
    let none = "No stack is deployed: run `swarmlite deploy` in the directory of a Compose file.\n";
    let stacks = screen.aligned("STACK\tVERSION\tSERVICES\tURLS", stacks).unwrap_or(none.to_owned());
    format!("{stacks}\n{}", screen.aligned("NODE\tROLE\tSTATUS\tAVAILABILITY", nodes).unwrap_or_default())
}

fn format_problems(screen: Screen, report: &StatusReport) -> String {
    let section = |title: &str, lines: &[String]| {
        let lines: String = lines.iter().map(|line| format!("  {}\n", printable(line))).collect();
        if lines.is_empty() { lines } else { format!("\n{title}:\n{lines}") }
    };
    section(&screen.paint(Color::Red, "Problems"), &report.problems)
        + &section(&screen.paint(Color::Yellow, "Warnings"), &report.warnings)
}
