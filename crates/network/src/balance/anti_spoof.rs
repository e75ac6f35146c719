//! Anti-spoofing rules: a container can send only from its own addresses, and cannot answer ARP or NDP requests for
//! other addresses.

use super::script::NftScript;
use super::{Flow, Rules};
use crate::{Mac, VethName};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

/// The link-local range, `fe80::/10`.
const LINK_LOCAL: u128 = 0xfe80 << 112;
const LINK_LOCAL_LAST: u128 = LINK_LOCAL | u128::MAX >> 10;

/// The addresses that this node's containers may use on one network, by veth pair.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AntiSpoofRules(BTreeMap<VethName, ContainerAddresses>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct ContainerAddresses {
    mac: Mac,
    addresses: BTreeSet<IpAddr>,
}

// === impl AntiSpoofRules ===

impl AntiSpoofRules {
    /// Adds a container.
    pub fn insert(&mut self, veth: VethName, mac: Mac, addresses: impl IntoIterator<Item = IpAddr>) {
        self.0.insert(veth, ContainerAddresses { mac, addresses: addresses.into_iter().collect() });
    }
}

impl Rules for AntiSpoofRules {
    fn full_script(&self) -> NftScript {
        const TABLE: &str = "table bridge swarmlite";
        let mut text = format!("{TABLE}\ndelete {TABLE}\n");
        if self.0.is_empty() {
            return NftScript::new(text);
        }
        let _ = write!(
            text,
            "{TABLE} {{
 map containers {{
  type ifname : verdict
 }}
 chain from_containers {{
  type filter hook prerouting priority -300; policy accept;
  iifname vmap @containers
 }}
}}
"
        );
        self.0.iter().for_each(|(veth, container)| write_container_chain(&mut text, veth, container));
        NftScript::new(text)
    }

    fn changes_from(&self, previous: &AntiSpoofRules) -> Option<NftScript> {
        if self.0.is_empty() != previous.0.is_empty() {
            return Some(self.full_script());
        }
        let mut text = String::new();
        for veth in
            previous.0.iter().filter(|(veth, container)| self.0.get(veth) != Some(container)).map(|(veth, _)| veth)
        {
            let link = veth.bridge_end();
            let _ = write!(
                text,
                "delete element bridge swarmlite containers {{ {link} }}
flush chain bridge swarmlite {link}
delete chain bridge swarmlite {link}
"
            );
        }
        for (veth, container) in self.0.iter().filter(|(veth, container)| previous.0.get(veth) != Some(container)) {
            write_container_chain(&mut text, veth, container);
        }
        (!text.is_empty()).then(|| NftScript::new(text))
    }

    fn forbids_more_than(&self, _previous: &AntiSpoofRules) -> bool {
        false
    }

    fn allows(&self, _before: Option<&AntiSpoofRules>, _flow: &Flow) -> bool {
        true
    }
}

/// Writes a container's nftables chain. The chain is named after the bridge end of the container's veth pair.
fn write_container_chain(text: &mut String, veth: &VethName, container: &ContainerAddresses) {
    let (link, mac) = (veth.bridge_end(), container.mac);
    let _ = writeln!(text, "add chain bridge swarmlite {link}");
    let mut rule = |rule: String| {
        let _ = writeln!(text, "add rule bridge swarmlite {link} {rule}");
    };
    rule(format!("ether saddr != {mac} drop"));
    let v4 = container.addresses.iter().find(|address| address.is_ipv4());
    match v4 {
        Some(v4) => {
            rule(format!("ip saddr != {v4} drop"));
            // Most packets are IPv4 and can skip the remaining rules.
            rule("ether type ip return".into());
            rule(format!("arp saddr ip != {v4} drop"));
        }
        None => rule("ether type { ip, arp } drop".into()),
    }
    // The interface also has a link-local address.
    let v6 =
        container.addresses.iter().filter_map(|address| if let IpAddr::V6(v6) = address { Some(v6) } else { None });
    let (mut sources, mut targets) = ("fe80::/10".to_owned(), format!("{LINK_LOCAL:#x}-{LINK_LOCAL_LAST:#x}"));
    for v6 in v6 {
        let _ = write!(sources, ", {v6}");
        let _ = write!(targets, ", {:#x}", v6.to_bits());
    }
    rule(format!("ip6 saddr != {{ {sources} }} drop"));
    // `@th,64,128` is the target address of the neighbor advertisement.
    rule(format!("icmpv6 type nd-neighbor-advert @th,64,128 != {{ {targets} }} drop"));
    let _ = writeln!(text, "add element bridge swarmlite containers {{ {link} : goto {link} }}");
}
