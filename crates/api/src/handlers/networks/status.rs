//! `Status` of `GET /networks/{id}`: how many addresses of each subnet are in use.

use docker_api::{IpamStatus, NetworkStatus, SubnetStatus};
use ipnet::IpNet;
use model::{Network, Subnet};
use std::collections::BTreeSet;
use std::net::IpAddr;
use store::Snapshot;

/// Counts the used and available addresses of a network. The cost is linear in the number of used addresses.
pub(super) fn network_status(state: &Snapshot, network: &Network) -> NetworkStatus {
    let subnet = |s: &Subnet| {
        let held = state.held_addresses(&network.id, s.subnet.network()..=s.subnet.broadcast());
        (s.subnet.to_string(), subnet_status(s, held))
    };
    NetworkStatus { ipam: IpamStatus { subnets: network.subnets.iter().map(subnet).collect() } }
}

/// Counts the addresses of a subnet. As in Docker, the network address, the IPv4 broadcast address, the gateway and
/// auxiliary addresses are treated as in use.
fn subnet_status(subnet: &Subnet, held: impl Iterator<Item = IpAddr>) -> SubnetStatus {
    let mut used: BTreeSet<IpAddr> = held.chain(subnet.reserved.iter().copied()).collect();
    used.extend([subnet.subnet.network(), subnet.gateway]);
    used.extend(Some(subnet.subnet.broadcast()).filter(IpAddr::is_ipv4));
    let range = subnet.range.unwrap_or(subnet.subnet);
    let available = size(&range).saturating_sub(used.iter().filter(|a| range.contains(*a)).count() as u128);
    SubnetStatus { ips_in_use: used.len() as u64, dynamic_ips_available: available.try_into().unwrap_or(u64::MAX) }
}

fn size(net: &IpNet) -> u128 {
    2_u128.saturating_pow((net.max_prefix_len() - net.prefix_len()).into())
}
