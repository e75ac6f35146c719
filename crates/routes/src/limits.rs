//! Limits on clients: their rate and their networks.

use crate::problem::Problem;
use ipnet::IpNet;
use std::net::IpAddr;
use std::time::Duration;

/// A rate limit for one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The average time between two requests.
    pub interval: Duration,
    /// The maximum number of requests in a burst.
    pub burst: u32,
}

/// Returns true if a client's address is in one of the networks of an allow list.
pub fn is_allowed(networks: &[IpNet], address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&address.to_canonical()))
}

/// Parses a comma-separated list of networks and single addresses.
pub(crate) fn parse_networks(text: &str) -> Result<Vec<IpNet>, Problem> {
    let one = |part: &str| {
        let network = part.parse::<IpNet>().or_else(|_| part.parse::<IpAddr>().map(IpNet::from));
        network.map_err(|_| {
            Problem::about(part, "`{}` is not a valid network: use a value such as 10.0.0.0/8 or 192.0.2.7")
        })
    };
    crate::values::split_list(text).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allow_list_matches_client_address() {
        let only = |text| parse_networks(text).unwrap();
        let office = only("10.0.0.0/8, 192.0.2.7, 2001:db8::/32");
        for (address, expected) in [
            ("10.1.2.3", true),
            ("::ffff:10.1.2.3", true),
            ("192.0.2.7", true),
            ("2001:db8::1", true),
            ("192.0.2.8", false),
        ] {
            assert_eq!(is_allowed(&office, address.parse().unwrap()), expected, "{address}");
        }
        assert!(!is_allowed(&only(""), [10, 0, 0, 1].into()), "an empty list allows no client");
        assert!(parse_networks("10.0.0.0/40").is_err() && parse_networks("office").is_err());
    }
}
