//! What is taken from clients: how much, how often, and from whom.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// The label with the longest time that a client waits for an answer.
pub const TIMEOUT_LABEL: &str = "swarmlite.route.timeout";
/// The label with the longest body of a request.
pub const BODY_LABEL: &str = "swarmlite.route.body-max";

/// What the requests for a service may ask of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// The longest body of a request, in bytes.
    pub body_bytes: Option<u64>,
    /// The longest time in which nothing comes of a request, and nothing of its answer.
    pub timeout: Option<Duration>,
}

/// How often one client may ask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// In the long run, one request in this time.
    pub interval: Duration,
    /// So many at once.
    pub burst: u32,
}

// === impl Limits ===

impl Limits {
    /// True when there are none.
    pub fn is_none(&self) -> bool {
        *self == Limits::default()
    }

    /// The labels that say the same, for those who read routes from labels.
    pub fn labels(&self) -> impl Iterator<Item = (String, String)> + use<> {
        let timeout = self.timeout.map(|limit| (TIMEOUT_LABEL.to_owned(), format!("{}ms", limit.as_millis())));
        let body = self.body_bytes.map(|limit| (BODY_LABEL.to_owned(), limit.to_string()));
        timeout.into_iter().chain(body)
    }

    /// What [`Limits::labels`] says.
    pub(crate) fn read(labels: &crate::Labels) -> Limits {
        let number = |label: &str, unit: &str| labels.get(label)?.strip_suffix(unit)?.parse().ok();
        Limits { body_bytes: number(BODY_LABEL, ""), timeout: number(TIMEOUT_LABEL, "ms").map(Duration::from_millis) }
    }

    /// The narrower of both.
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

/// Networks, or addresses alone, with commas between them.
pub(crate) fn parse_networks(text: &str) -> Result<Vec<IpNet>, String> {
    let one = |part: &str| {
        let network = part.parse::<IpNet>().or_else(|_| part.parse::<IpAddr>().map(IpNet::from));
        network.map_err(|_| format!("`{part}` is no network, such as 10.0.0.0/8 or 192.0.2.7"))
    };
    crate::values::split_list(text).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_round_trip_through_labels() {
        for limits in [
            Limits::default(),
            Limits { body_bytes: Some(10 << 20), timeout: None },
            Limits { body_bytes: Some(0), timeout: Some(Duration::from_millis(1500)) },
        ] {
            assert_eq!(Limits::read(&limits.labels().collect()), limits);
        }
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
        assert!(!is_allowed(&only(""), [10, 0, 0, 1].into()), "nobody is named");
        assert!(parse_networks("10.0.0.0/40").is_err() && parse_networks("office").is_err());
    }
}
