//! Chooses the address that a new node advertises to the other nodes.

use crate::facts::Facts;
use model::{AddressFamily, is_placeholder_address};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Name prefixes of the interfaces that lead only to containers or virtual machines on the same host.
const LOCAL_INTERFACES: [&str; 8] = ["docker", "br-", "veth", "virbr", "lxcbr", "lxdbr", "cni", "slw"];

/// Parses an IP address, with or without brackets.
pub(crate) fn literal(value: &str) -> Option<IpAddr> {
    value.trim_matches(['[', ']']).parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// Returns the machine's addresses that other hosts may reach, with their interfaces.
fn usable(facts: &Facts) -> impl Iterator<Item = &(String, IpAddr)> {
    facts.addresses.iter().filter(|(interface, address)| {
        !is_placeholder_address(*address) && !LOCAL_INTERFACES.iter().any(|prefix| interface.starts_with(prefix))
    })
}

/// Returns the machine's address families, optionally only those of one interface.
fn families(facts: &Facts, interface: Option<&str>) -> BTreeSet<AddressFamily> {
    let addresses = usable(facts).filter(|(name, _)| interface.is_none_or(|wanted| wanted == name));
    addresses.map(|(_, address)| AddressFamily::of(*address)).collect()
}

/// Chooses the address family of a new swarm: IPv4, unless only IPv6 is common to all machines. `flag` is the value of
/// `--advertise-addr`.
pub(crate) fn family_of_new_swarm(machines: &[&Facts], flag: Option<&str>) -> AddressFamily {
    let is_common = |family| machines.iter().all(|facts| families(facts, flag).contains(&family));
    let needs_ipv6 = !is_common(AddressFamily::Ipv4) && is_common(AddressFamily::Ipv6);
    if needs_ipv6 { AddressFamily::Ipv6 } else { AddressFamily::Ipv4 }
}

/// Checks that a machine can join the swarm of `manager`. `address` is the one to advertise, if it is chosen already.
pub(crate) fn check_family(facts: &Facts, address: Option<IpAddr>, manager: IpAddr) -> Result<(), String> {
    let (family, own) = (AddressFamily::of(manager), families(facts, None));
    let problem = match address {
        Some(address) if AddressFamily::of(address) != family => format!("it would advertise {address}"),
        None if !own.is_empty() && !own.contains(&family) => format!("it has no {family} address"),
        _ => return Ok(()),
    };
    Err(format!(
        "{problem}, but the manager at {manager} uses {family}, and all nodes of a swarm must use one address family: \
         give the machine an {family} address, on a VPN if necessary"
    ))
}

/// Resolves `--advertise-addr`, which is an IP address or an interface. An IP address does not have to be assigned to
/// an interface, because the machine may be behind NAT. An interface with both families yields the `preferred` one.
pub(crate) fn requested(facts: &Facts, value: &str, preferred: AddressFamily) -> Result<IpAddr, String> {
    let on_interface = facts.addresses.iter().filter(|(interface, _)| interface == value).map(|(_, address)| *address);
    let rank = |address: &IpAddr| (is_placeholder_address(*address), AddressFamily::of(*address) != preferred);
    let address = literal(value).or_else(|| on_interface.min_by_key(rank));
    address.ok_or_else(|| format!("--advertise-addr {value:?} is not an IP address or an interface that has one"))
}

/// Chooses the address of a swarm's first node, of the `preferred` family if it has one. Within an address family,
/// private addresses are preferred to public addresses. Only the first IPv4 and the first IPv6 address of each interface
/// are considered, because cloud providers add their own internal addresses to the public interface.
pub(crate) fn of_first_node(facts: &Facts, preferred: AddressFamily) -> Result<IpAddr, String> {
    let mut seen = BTreeSet::new();
    let candidates: Vec<&(String, IpAddr)> =
        usable(facts).filter(|(interface, address)| seen.insert((interface.clone(), address.is_ipv6()))).collect();
    let rank = |address: &IpAddr| {
        let is_private = match address {
            IpAddr::V4(address) => address.is_private(),
            IpAddr::V6(address) => address.is_unique_local(),
        };
        (AddressFamily::of(*address) != preferred, !is_private)
    };
    let best_rank = candidates.iter().map(|(_, address)| rank(address)).min();
    let best: Vec<_> = candidates.into_iter().filter(|(_, address)| Some(rank(address)) == best_rank).collect();
    match best[..] {
        [] => Err("cannot detect an IP address to advertise: specify one with --advertise-addr".into()),
        [(_, address)] => Ok(*address),
        _ => {
            let list: Vec<_> = best.iter().map(|(interface, address)| format!("{address} on {interface}")).collect();
            Err(format!("it has several addresses ({}): choose one with --advertise-addr", list.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use AddressFamily::{Ipv4, Ipv6};

    fn machine(addresses: &[&str]) -> Facts {
        Facts::sample(&addresses.iter().map(|address| format!("address={address}")).collect::<Vec<_>>().join("\n"))
    }

    #[test]
    fn first_node_prefers_its_private_network() {
        let choose = |addresses: &[&str]| of_first_node(&machine(addresses), Ipv4).map(|address| address.to_string());
        let public = "eth0 203.0.113.5/24";
        assert_eq!(choose(&[public, "eth0 fd00::5/64", "docker0 172.17.0.1/16"]).unwrap(), "203.0.113.5");
        assert_eq!(choose(&[public, "eth0 10.10.0.5/16", "eth1 10.114.0.2/20"]).unwrap(), "10.114.0.2");
        assert_eq!(choose(&["eth0 2001:db8::5/64"]).unwrap(), "2001:db8::5");
        let error = choose(&[public, "eth1 10.0.2.15/24", "eth2 192.168.56.2/24"]).unwrap_err();
        assert!(error.contains("(10.0.2.15 on eth1, 192.168.56.2 on eth2)"), "{error}");
        assert!(choose(&["docker0 172.17.0.1/16"]).is_err());
    }

    #[test]
    fn flag_takes_an_address_or_an_interface() {
        let facts = machine(&["eth1 fd00::5/64", "eth1 10.0.0.5/24"]);
        assert_eq!(requested(&facts, "eth1", Ipv4).unwrap().to_string(), "10.0.0.5");
        assert_eq!(requested(&facts, "eth1", Ipv6).unwrap().to_string(), "fd00::5");
        assert_eq!(requested(&facts, "[fd00::9]", Ipv4).unwrap().to_string(), "fd00::9");
        assert_eq!(requested(&facts, "203.0.113.5", Ipv4).unwrap().to_string(), "203.0.113.5");
        assert!(requested(&facts, "eth2", Ipv4).is_err());
    }

    #[test]
    fn machines_of_a_swarm_share_one_address_family() {
        let both = machine(&["eth0 203.0.113.5/24", "eth0 2001:db8::5/64"]);
        let six = machine(&["eth0 169.254.7.7/32", "eth0 2001:db8::6/64", "docker0 172.17.0.1/16"]);
        let four = machine(&["eth0 203.0.113.7/24"]);
        for flag in [None, Some("eth0")] {
            let chosen = [&both, &six, &four].map(|other| family_of_new_swarm(&[&both, other], flag));
            assert_eq!(chosen, [Ipv4, Ipv6, Ipv4]);
        }
        let [v4, v6] = [Ipv4, Ipv6].map(|family| of_first_node(&both, family).unwrap());
        assert_eq!((check_family(&six, None, v6), check_family(&both, None, v6)), (Ok(()), Ok(())));
        assert!(check_family(&six, None, v4).unwrap_err().starts_with("it has no IPv4 address"));
        assert!(check_family(&four, None, v6).unwrap_err().starts_with("it has no IPv6 address"));
        assert!(check_family(&both, Some(v4), v6).unwrap_err().starts_with("it would advertise 203.0.113.5"));
    }
}
