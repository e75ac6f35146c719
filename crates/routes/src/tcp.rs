//! TCP routes, which forward TLS connections on the HTTPS port by their server name (SNI).

use crate::limits::is_allowed;
use crate::rule::Rule;
use crate::tls::RouteTls;
use ipnet::IpNet;
use std::net::IpAddr;

/// A rule that selects TLS connections, and the destination of those connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TcpRoute {
    /// The Traefik router's name.
    pub name: String,
    /// The parsed rule. Its host matchers apply to the TLS server name.
    pub rule: Rule,
    /// The rule as the label gives it.
    pub rule_text: String,
    /// The highest priority wins if several routes match. The default is the length of the rule.
    pub priority: i64,
    /// False if a label of the route is invalid or unsupported. The route then rejects all connections.
    pub is_open: bool,
    /// False if the proxy cannot reach the service's tasks.
    pub is_active: bool,
    /// Whether the task terminates TLS. Otherwise the proxy does.
    pub is_passthrough: bool,
    /// The container port. `None` selects the service's default port.
    pub port: Option<u16>,
    /// The version of the PROXY protocol header that the task expects.
    pub proxy_protocol: Option<u8>,
    /// Lists of allowed IP ranges. Every list must allow the client's address.
    pub allow_lists: Vec<Vec<IpNet>>,
    /// The TLS settings, if the proxy terminates TLS.
    pub tls: RouteTls,
}

impl TcpRoute {
    /// Returns true if the route forwards this client's connections.
    pub fn admits(&self, client: IpAddr) -> bool {
        self.is_open && self.is_active && self.allow_lists.iter().all(|networks| is_allowed(networks, client))
    }
}
