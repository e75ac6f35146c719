//! The status of DNS failover, a Swarmlite extension.

use crate::go::{GoDuration, GoTime, omit};

bodies! {
    /// The response to `GET /swarmlite/routes/dns`. Its lists are empty if DNS failover is off.
    pub struct RouteDns {
        /// The time to live of the records.
        "TTL" ttl: GoDuration, "omit";
        /// The names that the swarm maintains.
        "Names" names: Vec<RouteDnsName>;
        /// The proxy nodes, and the former ones that clients may still use.
        "Nodes" nodes: Vec<RouteDnsNode>;
        /// The provider's errors and the other problems, one sentence each.
        "Problems" problems: Vec<String>;
        /// The warnings about foreign records, and about private or unverified addresses, one sentence each.
        "Warnings" warnings: Vec<String>;
    }

    /// The address records of a name, as the DNS provider last confirmed them.
    pub struct RouteDnsName {
        /// The name.
        "Name" name: String;
        /// The addresses that the swarm has published.
        "Addresses" addresses: Vec<String>;
        /// The addresses of the records that the swarm did not create.
        "ForeignAddresses" foreign_addresses: Vec<String>;
        /// The time of the last change of `Addresses`.
        "ChangedAt" changed_at: Option<GoTime>, "omit";
        /// The start of the current series of provider errors. Absent after a success.
        "FailingSince" failing_since: Option<GoTime>, "omit";
    }

    /// A proxy node in DNS failover.
    pub struct RouteDnsNode {
        /// The node's ID.
        "ID" id: String;
        /// The node's hostname.
        "Hostname" hostname: String;
        /// The public addresses.
        "Addresses" addresses: Vec<String>;
        /// `published`, `publishing`, `waiting`, `spare`, `leaving`, `cached`, `drained`, `down`, `disconnected`,
        /// `proxy-error`, `unreachable`, `no-address` or `private-address`.
        "State" state: String;
        /// The reason why the node is not published. Absent if it is.
        "Reason" reason: String, "omit";
    }
}
