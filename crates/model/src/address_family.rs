//! Address families. All nodes of a swarm advertise addresses of one family, and so do their data paths.

use std::fmt;
use std::net::IpAddr;

/// The version of an IP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressFamily {
    /// IPv4, which a host that has both families uses by default.
    Ipv4,
    /// IPv6.
    Ipv6,
}

impl AddressFamily {
    /// Returns the family of an address.
    pub fn of(address: IpAddr) -> AddressFamily {
        if address.to_canonical().is_ipv4() { AddressFamily::Ipv4 } else { AddressFamily::Ipv6 }
    }
}

impl fmt::Display for AddressFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            AddressFamily::Ipv4 => "IPv4",
            AddressFamily::Ipv6 => "IPv6",
        })
    }
}

/// Returns true for an address that does not identify its host to others: a link-local one, or the one behind which a
/// host translates IPv4 to IPv6 (RFC 7335). An IPv6-only host can have such IPv4 addresses.
pub fn is_placeholder_address(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local() || matches!(v4.octets(), [192, 0, 0, 0..=7]),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}
