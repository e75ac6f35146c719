//! Chooses the address that a new node advertises to the other nodes.

use super::facts::Facts;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Name prefixes of the interfaces that lead only to containers or virtual machines on the same host.
const LOCAL_INTERFACES: [&str; 7] = ["docker", "br-", "veth", "virbr", "lxcbr", "lxdbr", "cni"];

/// Resolves `--advertise-addr`, which is an IP address or an interface. An IP address does not have to be assigned to
/// an interface, because the machine may be behind NAT.
pub(super) fn requested(facts: &Facts, value: &str) -> Result<IpAddr, String> {
    let on_interface = facts.addresses.iter().filter(|(interface, _)| interface == value).map(|(_, address)| *address);
    let address = value.parse().ok().or_else(|| on_interface.min_by_key(IpAddr::is_ipv6));
    address.ok_or_else(|| format!("--advertise-addr {value:?} is not an IP address or an interface that has one"))
}

/// Chooses the address of a swarm's first node. IPv4 is preferred to IPv6. Within an address family, private addresses
/// are preferred to public addresses. Only the first IPv4 and the first IPv6 address of each interface are considered,
/// because cloud providers add their own internal addresses to the public interface.
pub(super) fn of_first_node(facts: &Facts) -> Result<IpAddr, String> {
    let mut seen = BTreeSet::new();
    let candidates: Vec<&(String, IpAddr)> = (facts.addresses.iter())
        .filter(|(interface, _)| !LOCAL_INTERFACES.iter().any(|prefix| interface.starts_with(prefix)))
        .filter(|(interface, address)| seen.insert((interface.clone(), address.is_ipv6())))
        .collect();
    let rank = |address: &IpAddr| match address {
        IpAddr::V4(address) => (false, !address.is_private()),
        IpAddr::V6(address) => (true, !address.is_unique_local()),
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

    fn machine(addresses: &[&str]) -> Facts {
        Facts::sample(&addresses.iter().map(|address| format!("address={address}")).collect::<Vec<_>>().join("\n"))
    }

    #[test]
    fn first_node_prefers_its_private_network() {
        let choose = |addresses: &[&str]| of_first_node(&machine(addresses)).map(|address| address.to_string());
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
        assert_eq!(requested(&facts, "eth1").unwrap().to_string(), "10.0.0.5");
        assert_eq!(requested(&facts, "203.0.113.5").unwrap().to_string(), "203.0.113.5");
        assert!(requested(&facts, "eth2").is_err());
    }
}
