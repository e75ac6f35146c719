//! The response of `POST /swarmlite/doctor`.

use crate::NetworkCheck;
use crate::go::omit;

bodies! {
    /// The result of checking the swarm and its nodes.
    pub struct DoctorReport {
        /// The findings, with problems first.
        "Findings" findings: Vec<DoctorFinding>;
        /// The number of nodes.
        "Nodes" nodes: u64;
        /// The number of services.
        "Services" services: u64;
        /// The result of the connectivity check, or `null` if it could not run.
        "Network" network: Option<NetworkCheck>;
        /// The host names of the routes, which only the client can test from outside.
        "Hosts" hosts: Vec<DoctorHost>;
        /// The IP addresses of the nodes that run the proxy.
        "ProxyAddresses" proxy_addresses: Vec<String>;
        /// The manager's clock, in seconds since the Unix epoch.
        "UnixTime" unix_time: u64;
    }

    /// One finding.
    pub struct DoctorFinding {
        /// The stable name of the check, such as `docker-chains`.
        "Check" check: String;
        /// `problem`, `advice` or `not-checked`.
        "Severity" severity: String;
        /// The name of the affected object, or empty if there is no single one.
        "Subject" subject: String;
        /// The description, as one line of plain text.
        "Message" message: String;
        /// The next step, as one line of plain text.
        "Remedy" remedy: String;
        /// The firewall rules to add on the node that `Subject` names.
        "Firewall" firewall: Option<FirewallChange>, "omit";
        /// The shell commands that add these rules. Only the CLI sets this field.
        "Commands" commands: Vec<String>, "omit";
    }

    /// Rules that a host's firewall lacks.
    pub struct FirewallChange {
        /// `ufw` or `firewalld`.
        "Kind" kind: String;
        /// The firewalld zone, or empty for the default zone.
        "Zone" zone: String, "omit";
        /// The rules.
        "Rules" rules: Vec<FirewallRule>;
    }

    /// A rule that allows incoming traffic to a port.
    pub struct FirewallRule {
        /// The port.
        "Port" port: u16;
        /// `tcp` or `udp`.
        "Protocol" protocol: String;
        /// The IP address that may connect, or empty for all addresses.
        "Source" source: String, "omit";
    }

    /// A host name that clients should be able to reach.
    pub struct DoctorHost {
        /// The host name.
        "Host" host: String;
        /// Whether clients use TLS.
        "TLS" tls: bool;
        /// The TCP ports, of which at least one should answer.
        "Ports" ports: Vec<u16>;
    }
}
