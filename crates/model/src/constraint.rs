//! Placement constraint expressions (SwarmKit manager/constraint).

use crate::text::checked_text;
use crate::{Node, NodeDescription};
use std::net::IpAddr;

/// One condition on a node, `node.labels.disk == ssd` for example.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Constraint {
    /// The node attribute to compare.
    key: String,
    /// True for `==`, false for `!=`.
    equal: bool,
    /// The value to compare with.
    value: String,
    /// The original text, which is displayed unchanged.
    text: String,
}

checked_text!(Constraint, text);

/// An error from parsing a constraint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConstraint {
    /// The text contains neither `==` nor `!=`.
    #[error("constraint expected one operator from ==, !=")]
    NoOperator,
    /// The left side is invalid.
    #[error("key '{0}' is invalid")]
    Key(String),
    /// The right side is invalid.
    #[error("value '{0}' is invalid")]
    Value(String),
}

// === impl Constraint ===

impl Constraint {
    /// Returns the node attribute to compare, such as `node.labels.disk`.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// True for `==`, false for `!=`.
    pub fn is_equal(&self) -> bool {
        self.equal
    }

    /// Returns the value to compare with.
    pub fn value(&self) -> &str {
        &self.value
    }

    /// Returns true if the node satisfies the constraint. An unknown key matches no node, with either operator.
    pub fn is_met_by(&self, node: &Node) -> bool {
        match &NodeAttribute::parse(&self.key) {
            NodeAttribute::Ip => self.is_met_by_address(&node.status.addr),
            NodeAttribute::Unknown => false,
            attribute => self.value.eq_ignore_ascii_case(attribute.value_on(node)) == self.equal,
        }
    }

    /// Returns false if the constraint concerns the host name, and excludes this one.
    pub fn allows_hostname(&self, hostname: &str) -> bool {
        NodeAttribute::parse(&self.key) != NodeAttribute::Hostname
            || self.value.eq_ignore_ascii_case(hostname) == self.equal
    }

    /// Returns the node's value for the key, for use in messages. Returns `None` for an unknown key.
    pub fn value_on<'a>(&self, node: &'a Node) -> Option<&'a str> {
        match NodeAttribute::parse(&self.key) {
            NodeAttribute::Unknown => None,
            attribute => Some(attribute.value_on(node)),
        }
    }

    /// Matches against an IP address or a CIDR range. Any other value matches no node.
    fn is_met_by_address(&self, address: &str) -> bool {
        let address: Option<IpAddr> = address.parse().ok().map(canonical);
        if let Ok(expected) = self.value.parse::<IpAddr>() {
            return (address == Some(canonical(expected))) == self.equal;
        }
        Cidr::parse(&self.value).is_some_and(|n| address.is_some_and(|a| n.contains(a)) == self.equal)
    }
}

/// The node attribute that a constraint or preference key refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NodeAttribute<'a> {
    Id,
    Hostname,
    Ip,
    Role,
    Os,
    Arch,
    /// A user-defined node label.
    NodeLabel(&'a str),
    /// A label of the node's engine.
    EngineLabel(&'a str),
    Unknown,
}

// === impl NodeAttribute ===

impl<'a> NodeAttribute<'a> {
    /// Parses a key. Keys are case-insensitive, but label names are case-sensitive.
    pub(crate) fn parse(key: &'a str) -> NodeAttribute<'a> {
        if let Some(label) = strip_prefix_ignore_case(key, "node.labels.") {
            return NodeAttribute::NodeLabel(label);
        }
        if let Some(label) = strip_prefix_ignore_case(key, "engine.labels.") {
            return NodeAttribute::EngineLabel(label);
        }
        match key.to_ascii_lowercase().as_str() {
            "node.id" => NodeAttribute::Id,
            "node.hostname" => NodeAttribute::Hostname,
            "node.ip" => NodeAttribute::Ip,
            "node.role" => NodeAttribute::Role,
            "node.platform.os" => NodeAttribute::Os,
            "node.platform.arch" => NodeAttribute::Arch,
            _ => NodeAttribute::Unknown,
        }
    }

    /// Returns the node's value for this attribute, or an empty string if it has none.
    pub(crate) fn value_on<'n>(&self, node: &'n Node) -> &'n str {
        let described = |f: fn(&NodeDescription) -> &str| node.description.as_ref().map_or("", f);
        match self {
            NodeAttribute::Id => node.id.as_str(),
            NodeAttribute::Hostname => described(|d| &d.hostname),
            NodeAttribute::Ip => &node.status.addr,
            NodeAttribute::Role => node.spec.role.as_str(),
            NodeAttribute::Os => described(|d| &d.platform.os),
            NodeAttribute::Arch => described(|d| &d.platform.architecture),
            NodeAttribute::NodeLabel(label) => node.spec.labels.get(*label).map_or("", String::as_str),
            NodeAttribute::EngineLabel(label) => {
                let labels = node.description.as_ref().map(|d| &d.engine.labels);
                labels.and_then(|l| l.get(*label)).map_or("", String::as_str)
            }
            NodeAttribute::Unknown => "",
        }
    }
}

/// Strips a case-insensitive prefix. Returns `None` if nothing follows it.
fn strip_prefix_ignore_case<'a>(key: &'a str, prefix: &str) -> Option<&'a str> {
    let (head, label) = key.split_at_checked(prefix.len())?;
    (head.eq_ignore_ascii_case(prefix) && !label.is_empty()).then_some(label)
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn canonical(address: IpAddr) -> IpAddr {
    address.to_canonical()
}

/// A network in CIDR form.
struct Cidr {
    address: IpAddr,
    prefix: u32,
}

// === impl Cidr ===

impl Cidr {
    fn parse(text: &str) -> Option<Cidr> {
        let (address, prefix) = text.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        let digits = !prefix.is_empty() && prefix.bytes().all(|b| b.is_ascii_digit());
        let prefix = prefix.parse().ok().filter(|p| digits && *p <= bits)?;
        Some(Cidr { address, prefix })
    }

    fn contains(&self, address: IpAddr) -> bool {
        match (self.address, address) {
            (IpAddr::V4(n), IpAddr::V4(a)) => {
                (n.to_bits() ^ a.to_bits()).checked_shr(32 - self.prefix).is_none_or(|differs| differs == 0)
            }
            (IpAddr::V6(n), IpAddr::V6(a)) => {
                (n.to_bits() ^ a.to_bits()).checked_shr(128 - self.prefix).is_none_or(|differs| differs == 0)
            }
            _ => false,
        }
    }
}

impl std::str::FromStr for Constraint {
    type Err = InvalidConstraint;
    fn from_str(text: &str) -> Result<Self, InvalidConstraint> {
        // `==` takes precedence wherever it appears. A `!=` before it makes the key invalid.
        let (equal, key, value) = match (text.split_once("=="), text.split_once("!=")) {
            (Some((k, v)), _) => (true, k, v),
            (None, Some((k, v))) => (false, k, v),
            (None, None) => return Err(InvalidConstraint::NoOperator),
        };
        let (key, value) = (key.trim(), value.trim());
        let in_key = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
        let starts = key.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_');
        if !starts || key.len() < 2 || !key.bytes().all(in_key) {
            return Err(InvalidConstraint::Key(key.into()));
        }
        let in_value =
            |b: u8| b.is_ascii_alphanumeric() || b.is_ascii_whitespace() || b":-_.*()?+[]\\^$|/".contains(&b);
        if value.is_empty() || !value.bytes().all(in_value) {
            return Err(InvalidConstraint::Value(value.into()));
        }
        Ok(Constraint { key: key.into(), equal, value: value.into(), text: text.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EngineDescription, NodeSpec, NodeStatus, Platform, Role, testing};

    fn node() -> Node {
        Node {
            id: "n".repeat(25).parse().unwrap(),
            spec: NodeSpec {
                labels: [("disk".into(), "ssd".into()), ("Zone".into(), "A".into())].into(),
                role: Role::Manager,
                ..NodeSpec::default()
            },
            description: Some(NodeDescription {
                hostname: "Alpha".into(),
                platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
                engine: EngineDescription {
                    id: String::new(),
                    labels: [("storage".into(), "zfs".into())].into(),
                    ..EngineDescription::default()
                },
                ..NodeDescription::default()
            }),
            status: NodeStatus { addr: "192.168.7.9".into(), ..NodeStatus::default() },
            ..testing::node("alpha")
        }
    }

    fn met(text: &str, node: &Node) -> bool {
        text.parse::<Constraint>().unwrap().is_met_by(node)
    }

    // Promise: place-filters
    #[test]
    fn constraints_match_node_attributes() {
        let n = node();
        for (text, expected) in [
            ("node.id == nnnnnnnnnnnnnnnnnnnnnnnnn", true),
            ("node.id != nnnnnnnnnnnnnnnnnnnnnnnnn", false),
            ("node.hostname==alpha", true),
            ("NODE.Hostname == ALPHA", true),
            ("node.hostname!=beta", true),
            ("node.role==manager", true),
            ("node.role == Worker", false),
            ("node.role!=worker", true),
            ("node.platform.os==linux", true),
            ("node.platform.arch==x86_64", true),
            ("node.platform.arch==amd64", false), // Docker treats amd64 as x86_64 for images, but not in constraints
            ("node.labels.disk==SSD", true),
            ("node.labels.disk!=ssd", false),
            ("Node.Labels.disk==ssd", true),
            ("node.labels.Disk==ssd", false), // label names are case-sensitive
            ("node.labels.zone==a", false),
            ("node.labels.none==x", false),
            ("node.labels.none!=x", true),
            ("engine.labels.storage==zfs", true),
            ("engine.labels.storage!=zfs", false),
            ("engine.labels.none!=zfs", true),
            // Unknown keys.
            ("node.colour==red", false),
            ("node.colour!=red", false),
            ("node.labels.==red", false),
            // Addresses and networks.
            ("node.ip==192.168.7.9", true),
            ("node.ip!=192.168.7.9", false),
            ("node.ip==192.168.7.8", false),
            ("node.ip==192.168.7.0/24", true),
            ("node.ip!=192.168.7.0/24", false),
            ("node.ip==192.168.6.0/24", false),
            ("node.ip==10.1.2.3/0", true),
            ("node.ip==192.168.7.9/32", true),
            ("node.ip==2001:db8::2", false),
            ("node.ip!=2001:db8::/32", true),
            ("node.ip==::ffff:192.168.7.9", true),
            ("node.ip==192.168.7.9/33", false),
            ("node.ip!=192.168.7.9/33", false),
            ("node.ip!=somewhere", false),
        ] {
            assert_eq!(met(text, &n), expected, "{text}");
        }
    }

    #[test]
    fn node_without_description_has_empty_attributes() {
        let n = Node { description: None, status: NodeStatus::default(), ..node() };
        for (text, expected) in [
            ("node.hostname==alpha", false),
            ("node.hostname!=alpha", true),
            ("node.platform.os!=linux", true),
            ("engine.labels.storage!=zfs", true),
            ("node.ip!=10.0.0.0/8", true),
            ("node.ip==10.0.0.0/8", false),
        ] {
            assert_eq!(met(text, &n), expected, "{text}");
        }
    }

    #[test]
    fn invalid_constraints_get_docker_error_messages() {
        for (text, error) in [
            ("node.role", "constraint expected one operator from ==, !="),
            ("", "constraint expected one operator from ==, !="),
            ("== manager", "key '' is invalid"),
            ("1node==x", "key '1node' is invalid"),
            ("n==x", "key 'n' is invalid"),
            ("no de==x", "key 'no de' is invalid"),
            ("a1!=b1==c", "key 'a1!=b1' is invalid"),
            ("node.role==", "value '' is invalid"),
            ("node.role==a=b", "value 'a=b' is invalid"),
            ("node.role == <manager>", "value '<manager>' is invalid"),
        ] {
            assert_eq!(text.parse::<Constraint>().unwrap_err().to_string(), error, "{text}");
        }
        let kept: Constraint = " node.labels.os ==  ubuntu 22.04 ".parse().unwrap();
        assert_eq!((kept.key(), kept.is_equal(), kept.value()), ("node.labels.os", true, "ubuntu 22.04"));
        assert_eq!(kept.to_string(), " node.labels.os ==  ubuntu 22.04 ", "the original text is displayed");
    }
}
