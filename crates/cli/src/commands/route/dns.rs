//! The status of DNS failover, which `route ls` prints below its table.

use super::printable;
use crate::client::ClientError;
use crate::context::Context;
use crate::format::duration::{ago, lowercase_first};
use crate::format::{count, natural_cmp};
use docker_api::{AccessGrant, RouteDns};
use std::time::Duration;

/// The maximum number of listed nodes.
const NODES_MAX: usize = 20;

/// Prints the status to stderr. Prints nothing if DNS failover is off, or if the user may not see it.
pub(super) async fn note(ctx: &Context) {
    match fetch(ctx).await {
        Ok(dns) => lines(&dns, ctx.now()).iter().for_each(|line| ctx.note(printable(line))),
        // Docker lacks these endpoints.
        Err(ClientError::Daemon { status: 404, .. }) => {}
        Err(error) => ctx.note(format_args!("WARNING: the status of DNS failover is unknown. {error}")),
    }
}

/// Prints only the warnings, after a change of the settings. That change has succeeded, so an error is ignored.
pub(crate) async fn warn(ctx: &Context) {
    for warning in fetch(ctx).await.unwrap_or_default().warnings {
        ctx.note(format_args!("WARNING: {}", printable(&warning)));
    }
}

async fn fetch(ctx: &Context) -> Result<RouteDns, ClientError> {
    // The audit log would record the denied request of a limited user.
    let user: AccessGrant = ctx.client.get("/swarmlite/whoami", &[]).await?;
    if !matches!(user.role.as_str(), "admin" | "viewer") {
        return Ok(RouteDns::default());
    }
    ctx.client.get("/swarmlite/routes/dns", &[]).await
}

fn lines(dns: &RouteDns, now: Duration) -> Vec<String> {
    if dns.names.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![String::new(), format!("DNS failover, with a TTL of {}:", dns.ttl)];
    for name in &dns.names {
        let own = if name.addresses.is_empty() { "nothing published".to_owned() } else { name.addresses.join(", ") };
        let mut line = format!("  {}: {own}", name.name);
        if !name.foreign_addresses.is_empty() {
            line += &format!("; not managed by the swarm: {}", name.foreign_addresses.join(", "));
        }
        if let Some(since) = name.failing_since {
            line += &format!("; updates started to fail {}", lowercase_first(&ago(since, now)));
        }
        lines.push(line);
    }
    let mut absent: Vec<_> = dns.nodes.iter().filter(|node| node.state != "published").collect();
    // Spare nodes need no attention, and a large swarm has many.
    let is_spare = |state: &str| state == "spare";
    absent.sort_by(|a, b| {
        is_spare(&a.state).cmp(&is_spare(&b.state)).then_with(|| natural_cmp(&a.hostname, &b.hostname))
    });
    let (listed, omitted) = absent.split_at(absent.len().min(NODES_MAX));
    for node in listed {
        let extent = if node.state == "publishing" { "not fully" } else { "not" };
        lines.push(format!("Node {} is {extent} published: {}", node.hostname, node.reason));
    }
    if !omitted.is_empty() {
        lines.push(format!("The list omits {}.", count(omitted.len(), "unpublished node")));
    }
    lines.extend(dns.problems.iter().map(|problem| format!("Problem: {problem}")));
    lines.extend(dns.warnings.iter().map(|warning| format!("Warning: {warning}")));
    lines
}
