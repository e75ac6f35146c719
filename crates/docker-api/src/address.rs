//! Validation of the IP addresses that the API returns. From version 29 on, Docker's Go client parses them as
//! `netip.Addr`, and one invalid value makes it reject the whole response.

use std::net::{IpAddr, Ipv6Addr};

/// Checks whether `text` is an IP address without a port or prefix length. An IPv6 address may name an interface, as in
/// `fe80::1%eth0`.
pub fn is_ip_address(text: &str) -> bool {
    match text.split_once('%') {
        None => text.parse::<IpAddr>().is_ok(),
        Some((address, zone)) => {
            address.parse::<Ipv6Addr>().is_ok() && !zone.is_empty() && zone.bytes().all(|b| b.is_ascii_graphic())
        }
    }
}
