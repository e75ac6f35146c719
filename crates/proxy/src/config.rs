//! What a proxy is told.

use ipnet::IpNet;
use routes::Labels;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// All that a proxy has to know. Fields are only ever added, as whoever tells it may be older or newer for a moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// The services whose labels say something of requests, the oldest first.
    pub services: Vec<Service>,
    /// The addresses of all containers on the network of published ports: also of those that take no more requests, and
    /// may finish some. What is under way with any other one ends. `None` from who does not know.
    pub containers: Option<BTreeSet<IpAddr>>,
    /// Certificates for their hosts.
    pub certificates: Vec<Pem>,
    /// What authorities want to hear at hosts: by the last part of the path that they ask for (RFC 8555, 8.3), or by the host's name with `:443`
    /// (RFC 8737).
    #[serde(rename = "answers")]
    pub acme_responses: BTreeMap<String, String>,
    /// Each request has a line in the log.
    #[serde(rename = "is_logged")]
    pub access_log: bool,
    /// Balancers that say by the PROXY protocol who their clients are.
    pub balancers: Vec<IpNet>,
    /// HTTP proxies that say in headers who their clients are.
    pub trusted_proxies: Vec<IpNet>,
}

/// A certificate with its chain and key, as [`ca::WebCertificate::parse`] reads it; never shown by `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Pem(pub String);

/// A service whose labels say something of requests, and who is behind it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Its name, for answers and logs.
    pub name: String,
    /// What its labels say of requests, for it or for others.
    pub labels: Labels,
    /// The port for routes that name none.
    pub port: u16,
    /// Its tasks that take requests.
    pub tasks: Vec<TaskAddress>,
}

/// Where a task is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskAddress {
    /// Its address on the network of published ports.
    pub address: IpAddr,
    /// It runs on this node.
    #[serde(rename = "is_here")]
    pub is_local: bool,
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pem({} bytes)", self.0.len())
    }
}
