//! The public addresses of a node.

use model::Node;
use std::net::{IpAddr, SocketAddr};

/// The node label with the public addresses: IP addresses separated by commas, or `none`.
pub const PUBLIC_ADDR_LABEL: &str = labels::PUBLIC_ADDR;
/// The maximum number of public addresses of one node.
const ADDRESSES_MAX: usize = 4;

/// Parses the value of [`PUBLIC_ADDR_LABEL`]. The result for `none` is empty.
///
/// # Errors
/// Fails with the reason why the value is invalid. The caller adds the name of the label.
pub fn parse_public_addresses(text: &str) -> Result<Vec<IpAddr>, String> {
    if text.trim() == "none" {
        return Ok(Vec::new());
    }
    let invalid = |expected: &str| format!("expected {expected}, or none, but got {text:?}");
    let mut addresses = Vec::new();
    for item in text.split(',') {
        let address = item.trim().parse::<IpAddr>().ok().map(|address| address.to_canonical()).filter(is_unicast);
        let address = address.ok_or_else(|| invalid("IP addresses of the host, such as 203.0.113.7,2001:db8::7"))?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
        if addresses.len() > ADDRESSES_MAX {
            return Err(invalid(&format!("at most {ADDRESSES_MAX} IP addresses")));
        }
    }
    Ok(addresses)
}

/// Returns the addresses in the node's label, or else its advertised address. An invalid label counts as `none`.
///
/// For a worker, the default is its data path address, which is the advertised address unless the user set another.
/// The source address of its session is unsuitable, because behind NAT it belongs to a router.
pub fn public_addresses(node: &Node) -> Vec<IpAddr> {
    if let Some(text) = label(node) {
        return parse_public_addresses(text).unwrap_or_default();
    }
    let of_manager = node.manager.as_ref().and_then(|manager| manager.addr.parse::<SocketAddr>().ok());
    let advertised = of_manager.map(|address| address.ip()).or_else(|| node.data_path());
    advertised.map(|address| address.to_canonical()).filter(is_unicast).into_iter().collect()
}

/// Returns the value of the node's label. An empty label is treated as unset.
pub(super) fn label(node: &Node) -> Option<&str> {
    node.spec.labels.get(PUBLIC_ADDR_LABEL).map(|text| text.trim()).filter(|text| !text.is_empty())
}

fn is_unicast(address: &IpAddr) -> bool {
    !(address.is_unspecified() || address.is_multicast() || matches!(address, IpAddr::V4(v4) if v4.is_broadcast()))
}
