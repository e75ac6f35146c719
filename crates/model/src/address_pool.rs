//! Chooses the address pool of a new swarm.
//!
//! An overlay network hides the real hosts in its subnet from its containers. A server has a route only to its own
//! subnet of a cloud network, so the extent of that network is unknown, and the pool keeps as far away as it can.

use ipnet::{IpNet, Ipv4Net};
use std::net::Ipv4Addr;

/// The prefix length of a pool, which holds 4,096 networks of the default size.
const POOL_PREFIX: u8 = 12;
/// The second octets of the possible pools, in order of preference. All pools are in `10.0.0.0/8`, which applications
/// commonly trust as the swarm's range. The start of that range is missing, because most private networks are there,
/// including those that a server is attached to later.
const POOLS: [u8; 15] = [208, 176, 224, 192, 160, 144, 64, 48, 80, 32, 16, 112, 96, 128, 240];

/// Returns the pool that shares the shortest prefix with the hosts' addresses and routes.
pub fn distant_pool(used: impl Iterator<Item = IpNet>) -> Ipv4Net {
    // A route that covers all pools does not help to choose one.
    let used: Vec<IpNet> = used.filter(|net| net.prefix_len() > 8).collect();
    let pool = |octet: u8, prefix: u8| Ipv4Net::new_assert(Ipv4Addr::new(10, octet, 0, 0), prefix).trunc();
    let is_used = |block: IpNet| used.iter().any(|net| block.contains(net) || net.contains(&block));
    let closeness = |octet: &u8| (9..=POOL_PREFIX).filter(|prefix| is_used(pool(*octet, *prefix).into())).count();
    pool(POOLS.into_iter().min_by_key(closeness).unwrap_or(POOLS[0]), POOL_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_is_far_from_all_addresses_and_routes() {
        for (used, expected) in [
            ("", "10.208.0.0/12"),
            ("203.0.113.5/32 192.168.1.0/24 fd00::5/128", "10.208.0.0/12"),
            ("10.0.1.1/32 10.0.1.0/24", "10.208.0.0/12"),
            ("10.128.0.2/32", "10.64.0.0/12"),
            ("10.0.0.0/8 10.210.0.2/32", "10.64.0.0/12"),
            ("10.0.1.1/32 10.213.0.2/32", "10.176.0.0/12"),
            ("10.128.0.0/9 10.70.0.1/32", "10.48.0.0/12"),
            ("10.0.0.0/9 10.128.0.0/9", "10.208.0.0/12"),
        ] {
            let pool = distant_pool(used.split_whitespace().map(|net| net.parse().unwrap()));
            assert_eq!(pool.to_string(), expected, "{used}");
        }
    }
}
