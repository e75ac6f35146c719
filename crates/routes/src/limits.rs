//! Request limits: body size, timeout, rate and client networks.

use crate::problem::Problem;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// The label for the request timeout.
pub const TIMEOUT_LABEL: &str = "swarmlite.route.timeout";
/// The label for the maximum size of a request body.
pub const BODY_LABEL: &str = "swarmlite.route.body-max";

/// The limits for each request to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// The maximum size of a request body, in bytes.
    pub body_bytes: Option<u64>,
    /// The maximum time to wait for a response after the last request data arrived.
    pub timeout: Option<Duration>,
}

/// A rate limit for one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The average time between two requests.
    pub interval: Duration,
    /// The maximum number of requests in a burst.
    pub burst: u32,
}

// === impl Limits ===

impl Limits {
    /// Returns true if no limit is set.
    pub fn is_none(&self) -> bool {
        *self == Limits::default()
    }

    /// Returns the stricter value of each limit.
    pub(crate) fn intersect(self, other: Limits) -> Limits {
        fn min_limit<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
            one.into_iter().chain(other).min()
        }
        Limits {
            body_bytes: min_limit(self.body_bytes, other.body_bytes),
            timeout: min_limit(self.timeout, other.timeout),
        }
    }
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
    fn intersection_has_the_stricter_limits() {
        let one = Limits { body_bytes: Some(5), timeout: None };
        let other = Limits { body_bytes: Some(9), timeout: Some(Duration::from_secs(1)) };
        assert_eq!(one.intersect(other), Limits { body_bytes: Some(5), timeout: Some(Duration::from_secs(1)) });
    }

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
