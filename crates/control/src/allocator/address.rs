//! Pure functions that find a free subnet in an address pool, or a free address in a subnet. The caller specifies the
//! subnets and addresses that are in use.

use ipnet::IpNet;
use model::Subnet;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns the first subnet with this prefix length in `pools` that does not overlap `taken`, or `None` if the pools
/// are exhausted.
pub(crate) fn first_free_subnet(pools: &[IpNet], prefix: u8, taken: &[IpNet]) -> Option<IpNet> {
    pools.iter().find_map(|pool| subnet_in(pool, prefix, taken))
}

fn subnet_in(pool: &IpNet, prefix: u8, taken: &[IpNet]) -> Option<IpNet> {
    if prefix < pool.prefix_len() {
        return None;
    }
    let (mut start, end) = span(pool);
    loop {
        let candidate = IpNet::new(address(start, pool), prefix).ok()?;
        let Some(conflict) = taken.iter().find(|t| overlap(t, &candidate)) else { return Some(candidate) };
        // Continue after the candidate or the conflicting subnet, whichever is larger. Each subnet is aligned to its
        // size, so the next candidate is aligned too.
        let next = span(conflict).1.max(span(&candidate).1).checked_add(1)?;
        if next > end {
            return None;
        }
        start = next;
    }
}

/// Like [`first_free_subnet`], but searches from the end of the last pool.
pub(crate) fn last_free_subnet(pools: &[IpNet], prefix: u8, taken: &[IpNet]) -> Option<IpNet> {
    pools.iter().rev().filter(|pool| prefix >= pool.prefix_len()).find_map(|pool| {
        let (start, mut end) = span(pool);
        loop {
            let candidate = IpNet::new(address(end, pool), prefix).ok()?.trunc();
            let Some(conflict) = taken.iter().find(|t| overlap(t, &candidate)) else { return Some(candidate) };
            end = span(conflict).0.min(span(&candidate).0).checked_sub(1).filter(|end| *end >= start)?;
        }
    })
}

/// Like [`next_free`], but treats several subnets as one range, so the search wraps around only after the last subnet.
/// This delays the reuse of freed addresses.
pub(crate) fn next_free_across(
    mut subnets: Vec<&Subnet>,
    last: Option<IpAddr>,
    is_held: impl Fn(&IpAddr) -> bool,
) -> Option<(&Subnet, IpAddr)> {
    subnets.sort_by_key(|s| s.subnet);
    let mut ahead = subnets.iter().filter(|s| Some(s.subnet.broadcast()) > last);
    let found = ahead.find_map(|s| Some((*s, next_free(s, last, &is_held).filter(|found| Some(*found) > last)?)));
    found.or_else(|| subnets.iter().find_map(|s| Some((*s, next_free(s, None, &is_held)?))))
}

/// Returns the first free, assignable address after `last`, wrapping around at the end, or `None` if the subnet is
/// full. Starting after `last` delays the reuse of a freed address, which peers may still associate with its previous
/// holder.
pub(crate) fn next_free(subnet: &Subnet, last: Option<IpAddr>, is_held: impl Fn(&IpAddr) -> bool) -> Option<IpAddr> {
    let (first, end) = assignable(subnet)?;
    let after = last.map(bits).filter(|last| (first..end).contains(last)).map_or(first, |last| last + 1);
    let free = |bits: &u128| {
        let address = address(*bits, &subnet.subnet);
        address != subnet.gateway && !subnet.reserved.contains(&address) && !is_held(&address)
    };
    (after..=end).chain(first..after).find(free).map(|bits| address(bits, &subnet.subnet))
}

/// Returns a random address of the subnet. Passing it to [`next_free`] as `last` starts the search at a random
/// position. Such a search rarely picks the same address as the leader, which allocates task addresses sequentially.
pub(crate) fn random_address(subnet: &Subnet, random: u64) -> Option<IpAddr> {
    let (first, last) = assignable(subnet)?;
    Some(address(first + u128::from(random) % (last - first + 1), &subnet.subnet))
}

/// Returns the number of addresses that [`next_free`] can return.
pub(crate) fn capacity(subnet: &Subnet) -> u128 {
    let Some((first, last)) = assignable(subnet) else { return 0 };
    let excluded = subnet.reserved.iter().chain([&subnet.gateway]).map(|address| bits(*address));
    last - first + 1 - excluded.filter(|bits| (first..=last).contains(bits)).collect::<BTreeSet<_>>().len() as u128
}

/// Returns the first and last assignable address as integers. This excludes the network address and the IPv4 broadcast
/// address.
fn assignable(subnet: &Subnet) -> Option<(u128, u128)> {
    let (first, last) = span(&subnet.subnet);
    let inner = (first + 1, if subnet.subnet.addr().is_ipv4() { last - 1 } else { last });
    let range = subnet.range.as_ref().map_or(inner, span);
    let both = (inner.0.max(range.0), inner.1.min(range.1));
    (both.0 <= both.1).then_some(both)
}

/// Returns true if the two subnets share an address.
pub(crate) fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

/// Returns the first and last address of a subnet as integers.
fn span(net: &IpNet) -> (u128, u128) {
    (bits(net.network()), bits(net.broadcast()))
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(a) => a.to_bits().into(),
        IpAddr::V6(a) => a.to_bits(),
    }
}

/// Converts an integer to an address of the same family as `like`.
fn address(bits: u128, like: &IpNet) -> IpAddr {
    match like {
        IpNet::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
        IpNet::V6(_) => Ipv6Addr::from_bits(bits).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|t| net(t)).collect()
    }

    fn test_subnet(subnet: &str) -> Subnet {
        let subnet = net(subnet);
        Subnet { subnet, range: None, gateway: subnet.hosts().next().unwrap(), reserved: Vec::new() }
    }

    #[test]
    fn subnet_skips_used_ranges_and_tries_next_pool() {
        let pools = nets(&["10.0.0.0/8"]);
        assert_eq!(first_free_subnet(&pools, 24, &[]), Some(net("10.0.0.0/24")));
        assert_eq!(first_free_subnet(&pools, 24, &nets(&["10.0.0.0/24", "10.0.1.0/25"])), Some(net("10.0.2.0/24")));
        assert_eq!(first_free_subnet(&pools, 24, &nets(&["0.0.0.0/0"])), None);
        // A user-defined network covers half of the pool.
        assert_eq!(first_free_subnet(&pools, 24, &nets(&["10.0.0.0/9"])), Some(net("10.128.0.0/24")));
        let small = nets(&["192.168.1.0/25", "192.168.9.0/24", "fd00::/48"]);
        assert_eq!(first_free_subnet(&small, 25, &nets(&["192.168.1.0/25"])), Some(net("192.168.9.0/25")));
        assert_eq!(first_free_subnet(&small, 24, &nets(&["192.168.0.0/16"])), None, "a subnet wider than its pool");
        assert_eq!(first_free_subnet(&small, 64, &nets(&["fd00::/64"])), Some(net("fd00:0:0:1::/64")));
    }

    #[test]
    fn last_subnet_searches_from_the_end_of_the_pool() {
        let pools = nets(&["10.0.0.0/8"]);
        assert_eq!(last_free_subnet(&pools, 22, &[]), Some(net("10.255.252.0/22")));
        assert_eq!(last_free_subnet(&pools, 22, &nets(&["10.255.253.0/24"])), Some(net("10.255.248.0/22")));
        assert_eq!(last_free_subnet(&pools, 22, &nets(&["10.128.0.0/9"])), Some(net("10.127.252.0/22")));
        assert_eq!(last_free_subnet(&pools, 22, &nets(&["0.0.0.0/0"])), None);
        assert_eq!(last_free_subnet(&pools, 7, &[]), None);
    }

    #[test]
    fn next_across_visits_every_subnet_before_it_wraps() {
        let (high, low) = (test_subnet("10.0.9.0/30"), test_subnet("10.0.1.0/29"));
        let after =
            |last: &str| next_free_across(vec![&high, &low], last.parse().ok(), |_| false).unwrap().1.to_string();
        assert_eq!(
            ["", "10.0.1.2", "10.0.1.6", "10.0.9.2"].map(after),
            ["10.0.1.2", "10.0.1.3", "10.0.9.2", "10.0.1.2"]
        );
        assert_eq!(next_free_across(vec![&high, &low], None, |_| true), None);
    }

    #[test]
    fn addresses_are_sequential_with_delayed_reuse() {
        let subnet = test_subnet("10.0.1.0/29");
        let mut last = None;
        let mut allocate = |held: &[&str]| {
            let held: BTreeSet<IpAddr> = held.iter().map(|a| a.parse().unwrap()).collect();
            last = next_free(&subnet, last, |a| held.contains(a)).or(last);
            last.unwrap().to_string()
        };
        assert_eq!([allocate(&[]), allocate(&[]), allocate(&[])], ["10.0.1.2", "10.0.1.3", "10.0.1.4"]);
        assert_eq!([allocate(&[]), allocate(&[]), allocate(&["10.0.1.2"])], ["10.0.1.5", "10.0.1.6", "10.0.1.3"]);
        assert_eq!(next_free(&subnet, None, |_| true), None, "all are held");
    }

    #[test]
    fn address_respects_range_and_reservations() {
        let mut subnet = test_subnet("10.0.1.0/24");
        subnet.range = Some(net("10.0.1.128/30"));
        subnet.gateway = "10.0.1.128".parse().unwrap();
        subnet.reserved = vec!["10.0.1.129".parse().unwrap()];
        assert_eq!(next_free(&subnet, None, |_| false), "10.0.1.130".parse().ok());
        let tiny = Subnet { subnet: net("10.0.1.0/32"), range: None, ..test_subnet("10.0.1.0/24") };
        assert_eq!(next_free(&tiny, None, |_| false), None);
    }

    proptest! {
        #[test]
        fn held_address_is_never_reallocated(prefix in 24u8..=31, steps in prop::collection::vec(any::<Option<u8>>(), 1..600)) {
            let subnet = test_subnet(&format!("10.9.8.0/{prefix}"));
            let (mut held, mut last) = (Vec::new(), None);
            for step in steps {
                match step {
                    Some(free) if !held.is_empty() => { held.remove(usize::from(free) % held.len()); }
                    _ => match next_free(&subnet, last, |a| held.contains(a)) {
                        Some(new) => {
                            prop_assert!(!held.contains(&new) && subnet.subnet.contains(&new) && new != subnet.gateway);
                            held.push(new);
                            last = Some(new);
                        }
                        None => prop_assert!(held.len() + 3 >= 1 << (32 - prefix), "allocation fails only when the subnet is full"),
                    },
                }
            }
        }
    }
}
