//! Parses and validates the settings of DNS failover: the swarm's names and TTL, and the public addresses of nodes.

use super::labels::{Labels, list};
use control::acme_credentials::{HOOK_WITHOUT_ADDRESSES, ProviderKind};
use control::acme_settings::AcmeSettings;
use docker_api::{Failure, GoDuration};
use features::route_dns::{PUBLIC_ADDR_LABEL, parse_public_addresses};
use labels::{ROUTE_DNS, ROUTE_DNS_TTL};
use model::{Cluster, Node, NodeSpec, RouteDnsPolicy};
use routes::Host;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;
use store::Snapshot;

/// The maximum number of names. A failover needs requests to the provider for each of them.
const NAMES_MAX: usize = 20;
const TTL_DEFAULT: Duration = Duration::from_secs(60);
const TTL_SECONDS: RangeInclusive<u64> = 1..=3600;

/// Parses the labels. Returns `None` if DNS failover is off.
pub(super) fn policy(
    labels: &Labels<'_>,
    acme: &AcmeSettings,
    has_proxy: bool,
) -> Result<Option<RouteDnsPolicy>, Failure> {
    let ttl = labels.parsed(ROUTE_DNS_TTL, "whole seconds from 1s to 1h, such as 60s", |text| {
        let ttl = text.parse::<GoDuration>().ok()?.to_std()?;
        (ttl.subsec_nanos() == 0 && TTL_SECONDS.contains(&ttl.as_secs())).then_some(ttl)
    })?;
    let names = names(labels.get(ROUTE_DNS).unwrap_or_default())
        .map_err(|reason| Failure::invalid(format_args!("invalid value for the swarm label {ROUTE_DNS}: {reason}")))?;
    let missing = match acme.dns {
        _ if names.is_empty() => return Ok(None),
        _ if !has_proxy => "nodes that run the proxy: set --route-nodes",
        None => "a DNS provider: set --acme-dns-provider and --acme-dns-secret",
        Some((ProviderKind::HttpHook, _)) => return Err(Failure::invalid(HOOK_WITHOUT_ADDRESSES)),
        Some(_) => return Ok(Some(RouteDnsPolicy { names, ttl: ttl.unwrap_or(TTL_DEFAULT) })),
    };
    Err(Failure::invalid(format_args!("DNS failover requires {missing}, or turn it off with --route-dns off")))
}

fn names(text: &str) -> Result<BTreeSet<String>, String> {
    let names = match text.trim() {
        "off" => BTreeSet::new(),
        text => list(text).map(name).collect::<Result<_, _>>()?,
    };
    if names.len() > NAMES_MAX {
        return Err(format!("it has more than {NAMES_MAX} names; point the others at one of them with CNAME records"));
    }
    Ok(names)
}

fn name(text: &str) -> Result<String, String> {
    let parsed = text.parse::<Host>().map(String::from).ok().filter(|name| {
        // A numeric last label belongs to an IP address.
        let last = name.trim_start_matches("*.").rsplit_once('.');
        last.is_some_and(|(_, last)| !last.bytes().all(|byte| byte.is_ascii_digit()))
    });
    parsed.ok_or_else(|| {
        let shown: String = text.chars().take(64).collect();
        format!("{shown:?} is not a full DNS name in ASCII, such as edge.example.org or *.example.org")
    })
}

/// Checks changed settings of DNS failover: the provider must accept the TTL.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_route_dns_settings(state: &Snapshot, cluster: &Cluster) -> Result<(), Failure> {
    let (before, labels) = (state.cluster().map(|cluster| &cluster.spec), &cluster.spec.labels);
    let Some(policy) = &cluster.spec.policy.route_dns else { return Ok(()) };
    let settings = AcmeSettings::from_labels(labels).map_err(Failure::invalid)?;
    if before.and_then(|spec| spec.policy.route_dns.as_ref()) == Some(policy) && settings == AcmeSettings::of(state) {
        return Ok(());
    }
    let Some(credentials) = settings.dns_credentials(state).map_err(Failure::invalid)? else { return Ok(()) };
    credentials
        .check_address_ttl(policy.ttl)
        .map_err(|reason| Failure::invalid(format_args!("invalid value for the swarm label {ROUTE_DNS_TTL}: {reason}")))
}

/// Checks the public addresses in a node's new spec. An unchanged label passes, because earlier releases accepted any
/// value.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_public_addresses(node: &Node, spec: &NodeSpec) -> Result<(), Failure> {
    match spec.labels.get(PUBLIC_ADDR_LABEL) {
        Some(text) if !text.trim().is_empty() && node.spec.labels.get(PUBLIC_ADDR_LABEL) != Some(text) => {
            match parse_public_addresses(text).map_err(Failure::invalid)?.into_iter().find(is_local) {
                Some(address) => Err(Failure::invalid(format_args!(
                    "invalid public address {address}: visitors cannot reach a loopback or link-local address; use the \
                     address at which they reach the node, or none"
                ))),
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// Returns whether an address is valid only on its own host or link.
fn is_local(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local(),
    }
}
