//! The configuration that the daemon sends to the proxy.

use ipnet::IpNet;
use model::{Data, DependencyId, NodeId, PayloadId, ServiceId, TaskId};
use routes::Labels;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// The proxy's complete configuration. Never remove or rename a serialized field: during an upgrade, the daemon and the
/// proxy briefly run different releases.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// The services that have routing labels, oldest first.
    pub services: Vec<Service>,
    /// The details of each service, keyed by service name. The proxy collects metrics only for these services.
    pub details: BTreeMap<String, ServiceDetails>,
    /// The addresses of all containers on the ingress network, including those that are draining. Requests in flight to
    /// any other address are aborted. `None` if the daemon does not know the addresses.
    pub containers: Option<BTreeSet<IpAddr>>,
    /// The TLS certificates for the routes' hosts.
    pub certificates: Vec<Pem>,
    /// ACME challenge responses, keyed by token for HTTP-01 (RFC 8555, 8.3) or by `HOST:443` for TLS-ALPN-01 (RFC
    /// 8737).
    #[serde(rename = "answers")]
    pub acme_responses: BTreeMap<String, String>,
    /// Whether the access log is enabled.
    #[serde(rename = "is_logged")]
    pub access_log: bool,
    /// The load balancers that send the client's address with the PROXY protocol.
    pub balancers: Vec<IpNet>,
    /// The HTTP proxies whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The htpasswd files for the middleware option `basicauth.usersfile`, keyed by the ID of the secret that holds
    /// each file.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub users_files: BTreeMap<String, UsersFile>,
}

/// A certificate, its chain and its key, in the format that [`ca::WebCertificate::parse`] reads. `Debug` omits the
/// content.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Pem(pub String);

/// The lines of an htpasswd file. `Debug` omits the content.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UsersFile(pub String);

/// A service with routing labels, and its tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service name, for responses and logs.
    pub name: String,
    /// The input for the routes, encoded by [`routes::wire`].
    pub labels: Labels,
    /// The container port for routes that specify none.
    pub port: u16,
    /// The tasks that are ready for requests.
    pub tasks: Vec<TaskAddress>,
}

/// The location of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskAddress {
    /// The task's address on the ingress network.
    pub address: IpAddr,
    /// Whether the task runs on this node.
    #[serde(rename = "is_here")]
    pub is_local: bool,
}

/// A service's canary settings, and the service and task IDs that the proxy uses in traffic reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDetails {
    /// The service's ID.
    pub id: ServiceId,
    /// The tasks, in the order of [`Service::tasks`].
    pub tasks: Vec<TaskDetails>,
    /// The percentage of requests that the canary tasks receive together.
    pub canary_percent: u8,
}

/// The identity of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDetails {
    /// The task's ID.
    pub id: TaskId,
    /// Whether the task is a canary.
    pub is_canary: bool,
    /// The task's node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

impl UsersFile {
    /// Returns the newest version of each htpasswd secret, keyed by secret ID.
    pub fn select(services: &[Service], payloads: &BTreeMap<PayloadId, Data>) -> BTreeMap<String, UsersFile> {
        // The first service carries the users files of the whole swarm.
        let input = routes::wire::decode(services.first().map(|service| &service.labels));
        let ids: BTreeSet<String> = input.users_files.into_values().flatten().collect();
        let mut newest = BTreeMap::new();
        for (id, data) in payloads {
            if let DependencyId::Secret(secret) = &id.of
                && ids.contains(secret.as_str())
            {
                // `payloads` lists each secret's versions in ascending order, so the newest overwrites the others.
                newest.insert(secret.to_string(), UsersFile(String::from_utf8_lossy(data.expose()).into_owned()));
            }
        }
        newest
    }
}

impl fmt::Debug for UsersFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UsersFile({} bytes)", self.0.len())
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pem({} bytes)", self.0.len())
    }
}
