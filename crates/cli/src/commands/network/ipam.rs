//! Builds the IPAM configuration of a new network by matching each range, gateway and auxiliary address to its subnet.

use crate::opts;
use clap::Args;
use docker_api::IpamConfig;
use std::net::IpAddr;

/// The subnet flags of `network create`. Each can be repeated or given comma-separated values.
#[derive(Args, Debug)]
pub(super) struct SubnetFlags {
    /// Auxiliary IPv4 or IPv6 addresses used by Network driver
    #[arg(long, value_name = "map", value_parser = opts::pair)]
    aux_address: Vec<(String, String)>,
    /// IPv4 or IPv6 Gateway for the master subnet
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    gateway: Vec<String>,
    /// Allocate container ip from a sub-range
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    ip_range: Vec<String>,
    /// Subnet in CIDR format that represents a network segment
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    subnet: Vec<String>,
}

/// An IP address with a prefix length.
struct Cidr {
    address: IpAddr,
    length: u32,
}

/// Assigns ranges, gateways and auxiliary addresses to the subnets that contain them. If the user gives one subnet and
/// nothing else, that subnet is not validated here. As in the Docker CLI, this is left to the daemon.
pub(super) fn subnets(flags: SubnetFlags) -> Result<Vec<IpamConfig>, String> {
    let (subnets, ranges) = (opts::non_empty(flags.subnet), opts::non_empty(flags.ip_range));
    let gateways = opts::non_empty(flags.gateway);
    if subnets.len() < ranges.len().max(gateways.len()) {
        return Err("every ip-range or gateway must have a corresponding subnet".to_owned());
    }
    let mut configs: Vec<IpamConfig> = Vec::new();
    for subnet in subnets {
        for other in &configs {
            if contains(&subnet, &other.subnet)? || contains(&other.subnet, &subnet)? {
                return Err("multiple overlapping subnet configuration is not supported".to_owned());
            }
        }
        configs.push(IpamConfig { subnet, ..IpamConfig::default() });
    }
    for range in ranges {
        Cidr::parse(&range)?;
        let config = find(&mut configs, &range)?.ok_or_else(|| format!("no matching subnet for range {range}"))?;
        if !config.ip_range.is_empty() {
            let IpamConfig { ip_range, subnet, .. } = config;
            return Err(format!(
                "cannot configure multiple ranges ({range}, {ip_range}) on the same subnet ({subnet})"
            ));
        }
        config.ip_range = range;
    }
    for address in gateways {
        let config =
            find(&mut configs, &address)?.ok_or_else(|| format!("no matching subnet for gateway {address}"))?;
        if !config.gateway.is_empty() {
            let IpamConfig { gateway, subnet, .. } = config;
            return Err(format!(
                "cannot configure multiple gateways ({address}, {gateway}) for the same subnet ({subnet})"
            ));
        }
        config.gateway = address;
    }
    for (name, address) in opts::to_map(&flags.aux_address) {
        let config =
            find(&mut configs, &address)?.ok_or_else(|| format!("no matching subnet for aux-address {address}"))?;
        config.auxiliary_addresses.insert(name, address);
    }
    Ok(configs)
}

/// Finds the subnet that contains an address or range. There is at most one, because subnets do not overlap.
fn find<'a>(configs: &'a mut [IpamConfig], text: &str) -> Result<Option<&'a mut IpamConfig>, String> {
    for config in configs {
        if contains(&config.subnet, text)? {
            return Ok(Some(config));
        }
    }
    Ok(None)
}

/// Returns whether a subnet contains an address, or the base address of a range. An invalid address is in no subnet.
fn contains(subnet: &str, text: &str) -> Result<bool, String> {
    let subnet = Cidr::parse(subnet).map_err(|e| format!("invalid subnet: {e}"))?;
    let address = if text.contains('/') { Some(Cidr::parse(text)?.address) } else { text.parse().ok() };
    Ok(address.is_some_and(|address| subnet.contains(address)))
}

// === impl Cidr ===

impl Cidr {
    fn parse(text: &str) -> Result<Cidr, String> {
        let parts = || {
            let (address, length) = text.split_once('/')?;
            let address: IpAddr = address.parse().ok()?;
            let bits = if address.is_ipv4() { 32 } else { 128 };
            // Rust's integer parser would accept a plus sign.
            let length = if length.starts_with('+') { None } else { length.parse().ok() };
            Some(Cidr { address, length: length.filter(|l| *l <= bits)? })
        };
        parts().ok_or_else(|| format!("invalid CIDR address: {text}"))
    }

    fn contains(&self, other: IpAddr) -> bool {
        // With a prefix length of 0, a plain shift would overflow.
        match (self.address, other) {
            (IpAddr::V4(a), IpAddr::V4(b)) => {
                (a.to_bits() ^ b.to_bits()).checked_shr(32 - self.length).unwrap_or(0) == 0
            }
            (IpAddr::V6(a), IpAddr::V6(b)) => {
                (a.to_bits() ^ b.to_bits()).checked_shr(128 - self.length).unwrap_or(0) == 0
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Builds the configuration from short flags: `-s` subnet, `-r` range, `-g` gateway, `-a` auxiliary address.
    fn parse_flags(line: &str) -> Result<serde_json::Value, String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let all = |flag: &str| -> Vec<String> {
            let values = words.chunks(2).filter(|pair| pair[0] == flag);
            values.flat_map(|pair| pair[1].split(',')).map(str::to_owned).collect()
        };
        let flags = SubnetFlags {
            aux_address: all("-a").iter().map(|text| opts::pair(text).unwrap()).collect(),
            gateway: all("-g"),
            ip_range: all("-r"),
            subnet: all("-s"),
        };
        subnets(flags).map(|configs| serde_json::to_value(configs).unwrap())
    }

    #[test]
    fn addresses_are_matched_to_subnets() {
        for (line, want) in [
            ("", json!([])),
            ("-s ,", json!([])),
            ("-s 10.9.0.7/24 -g 10.9.0.1/24", json!([{"Subnet": "10.9.0.7/24", "Gateway": "10.9.0.1/24"}])),
            ("-s none", json!([{"Subnet": "none"}])),
            (
                "-s 10.9.0.0/24,10.8.0.0/24 -s fd00::/64 -g 10.8.0.1 -g fd00::1 -r 10.9.0.128/25 -a r=10.9.0.5 -a s=fd00::5",
                json!([
                    {"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "AuxiliaryAddresses": {"r": "10.9.0.5"}},
                    {"Subnet": "10.8.0.0/24", "Gateway": "10.8.0.1"},
                    {"Subnet": "fd00::/64", "Gateway": "fd00::1", "AuxiliaryAddresses": {"s": "fd00::5"}},
                ]),
            ),
            ("-s 0.0.0.0/0 -g 10.8.0.1", json!([{"Subnet": "0.0.0.0/0", "Gateway": "10.8.0.1"}])),
        ] {
            assert_eq!(parse_flags(line), Ok(want), "{line}");
        }
    }

    // Promise: cli-words
    #[test]
    fn invalid_addresses_give_docker_errors() {
        for (line, want) in [
            ("-g 10.9.0.1", "every ip-range or gateway must have a corresponding subnet"),
            ("-r 10.9.0.0/25", "every ip-range or gateway must have a corresponding subnet"),
            ("-s 10.9.0.0/24 -s 10.1.2.0.30", "invalid subnet: invalid CIDR address: 10.1.2.0.30"),
            ("-s 10.9.0.0/33 -g 10.9.0.1", "invalid subnet: invalid CIDR address: 10.9.0.0/33"),
            ("-s 10.9.0.0/+8 -g 10.9.0.1", "invalid subnet: invalid CIDR address: 10.9.0.0/+8"),
            ("-s 10.9.0.0/24 -s 10.9.0.128/25", "multiple overlapping subnet configuration is not supported"),
            ("-s 10.9.0.0/24 -r foo", "invalid CIDR address: foo"),
            ("-s 10.9.0.0/24 -r 10.8.0.0/25", "no matching subnet for range 10.8.0.0/25"),
            ("-s 10.9.0.0/24 -g 10.8.0.1", "no matching subnet for gateway 10.8.0.1"),
            ("-s 10.9.0.0/24 -g foo", "no matching subnet for gateway foo"),
            ("-s 10.9.0.0/24 -a r=fd00::1", "no matching subnet for aux-address fd00::1"),
            (
                "-s 10.9.0.0/24,10.8.0.0/24 -r 10.9.0.0/25,10.9.0.128/25",
                "cannot configure multiple ranges (10.9.0.128/25, 10.9.0.0/25) on the same subnet (10.9.0.0/24)",
            ),
            (
                "-s 10.9.0.0/24,10.8.0.0/24 -g 10.9.0.1,10.9.0.2",
                "cannot configure multiple gateways (10.9.0.2, 10.9.0.1) for the same subnet (10.9.0.0/24)",
            ),
        ] {
            assert_eq!(parse_flags(line), Err(want.to_owned()), "{line}");
        }
    }

    proptest::proptest! {
        #[test]
        fn random_input_never_panics(subnet in "[0-9a-f.:/]{0,20}", text in "[0-9a-f.:/]{0,20}") {
            let _ = contains(&subnet, &text);
            let _ = contains("10.0.0.0/8", &text);
        }
    }
}
