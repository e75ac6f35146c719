//! `GET /swarmlite/routes/dns`: the status of DNS failover.

use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use diagnostics::route_dns::DnsStatus;
use docker_api::{Failure, RouteDns, RouteDnsName, RouteDnsNode};

/// `GET /swarmlite/routes/dns`
pub(crate) async fn inspect(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let (snapshot, now) = (api.read(request).await?, api.now());
    let status = api.compute(move || diagnostics::route_dns::status(&snapshot, now)).await?;
    Ok(json(&status.map(body).unwrap_or_default()))
}

fn body(status: DnsStatus) -> RouteDns {
    let names = status.names.into_iter().map(|(name, records)| RouteDnsName {
        name,
        addresses: records.addresses.iter().map(ToString::to_string).collect(),
        foreign_addresses: records.foreign.iter().map(ToString::to_string).collect(),
        changed_at: records.changed_at.map(convert::time),
        failing_since: records.failure.map(|(since, _)| convert::time(since)),
    });
    let nodes = status.nodes.into_iter().map(|node| RouteDnsNode {
        id: node.id.to_string(),
        hostname: node.name,
        addresses: node.addresses.iter().map(ToString::to_string).collect(),
        state: node.state.to_owned(),
        reason: node.reason,
    });
    RouteDns {
        ttl: status.ttl.into(),
        names: names.collect(),
        nodes: nodes.collect(),
        problems: status.problems.into_iter().map(|problem| problem.message).collect(),
        warnings: status.risks.into_values().chain(status.private).chain(status.unverified).collect(),
    }
}
