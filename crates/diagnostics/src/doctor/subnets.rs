//! Finds overlay networks that hide real hosts from their containers. A node that joins later may be inside the pool.

use super::finding::{Finding, Severity};
use super::{Case, NAMED_MAX};
use crate::why::format::join_list;
use control::volume_location::node_name;
use ipnet::IpNet;
use model::Network;
use std::net::IpAddr;

/// The usual size of a cloud network in `10.0.0.0/8`. Its servers have a route only to their own subnet.
const CLOUD_PREFIX: u8 = 16;

/// Reports the first node that is affected. The others are normally in the same network.
pub(super) fn finding(case: &Case<'_>) -> Option<Finding> {
    let mut real = case.snapshot.nodes().filter(|node| case.system(node).is_some());
    real.find_map(|node| {
        case.facts(node)?.addresses.iter().find_map(|&address| {
            let hiding = case.snapshot.networks().filter_map(|network| {
                nearby_subnet(network, address).map(|subnet| format!("{} ({subnet})", network.spec.name))
            });
            let hiding = Some(hiding.collect::<Vec<_>>()).filter(|hiding| !hiding.is_empty())?;
            let (name, networks) = (node_name(case.snapshot, &node.id), join_list(&hiding, "and", NAMED_MAX));
            let message = format!("overlay networks may hide hosts near {name} ({address}) from tasks: {networks}");
            let remedy = "If tasks need a host in such a subnet, remove the network and create it with another one: \
                          use `--subnet`, or `ipam` in the Compose file.";
            Some(Severity::Advice.finding("subnet-overlap", name, &message, remedy))
        })
    })
}

/// The ingress network hides only the addresses that are in use. A subnet that the user chose counts only if it
/// contains the address.
fn nearby_subnet(network: &Network, address: IpAddr) -> Option<IpNet> {
    let is_cloud = matches!(address, IpAddr::V4(v4) if v4.octets()[0] == 10);
    let cloud = IpNet::new(address, CLOUD_PREFIX).ok().filter(|_| is_cloud && network.spec.subnets.is_empty());
    let mut subnets = network.subnets.iter().map(|own| own.subnet).filter(|_| !network.spec.ingress);
    subnets.find(|subnet| subnet.contains(&address) || cloud.is_some_and(|cloud| cloud.contains(subnet)))
}
