//! The routes of the built-in proxy and their access log, a Swarmlite extension.

use crate::go::{GoTime, Secret, omit};

bodies! {
    /// An entry of `GET /swarmlite/routes`.
    pub struct RouteSummary {
        /// The Traefik router's name, or the host and path of a `--route`.
        "Name" name: String;
        /// `http` or `tcp`.
        "Protocol" protocol: String;
        /// The rule in Traefik's syntax. Empty if the router is ignored.
        "Rule" rule: String;
        /// The hosts that the rule names.
        "Hosts" hosts: Vec<String>;
        /// `http`, `https` or both.
        "EntryPoints" entry_points: Vec<String>;
        /// The service's ID.
        "ServiceID" service_id: String;
        /// The service's name.
        "ServiceName" service_name: String;
        /// The container port. Absent if the route forwards nothing.
        "Port" port: Option<u16>, "omit";
        /// The number of tasks that should be running.
        "Backends" backends: u64;
        /// The number of tasks that are running and healthy. A task does not count if the port is known to be closed in
        /// its container.
        "HealthyBackends" healthy_backends: u64;
        /// One entry for each host for which the proxy terminates TLS.
        "Certificates" certificates: Vec<RouteCertificate>;
        /// The reasons why requests fail or will fail, one sentence each.
        "Problems" problems: Vec<String>;
    }

    /// The certificate of a route's host.
    pub struct RouteCertificate {
        /// The host.
        "Host" host: String;
        /// The expiry time, which may have passed. Absent if the host has no certificate.
        "ExpiresAt" expires_at: Option<GoTime>, "omit";
    }

    /// `POST /swarmlite/routes/check`, which reports what would change if the built-in proxy replaced Traefik.
    pub struct RouteCheckRequest {
        /// The service that runs Traefik. Empty selects the only service with a `traefik` image.
        "Service" service: String, "omit";
        /// The text of Traefik's static configuration file. Not needed if the file is stored as a swarm config.
        "StaticConfig" static_config: Option<Secret>, "omit";
    }

    /// The response to a [`RouteCheckRequest`].
    pub struct RouteCheck {
        /// The name of the service that runs Traefik. Empty if there is none.
        "Service" service: String;
        /// The number of routes that were checked.
        "Routes" routes: u64;
        /// The differences, in the order in which to fix them.
        "Findings" findings: Vec<RouteFinding>;
    }

    /// A difference between Traefik and the built-in proxy.
    pub struct RouteFinding {
        /// `exposed` if a protection is lost, `broken` if requests fail, or else `note`.
        "Severity" severity: String;
        /// The Traefik option or the service that the finding is about.
        "Subject" subject: String;
        /// The difference.
        "Message" message: String;
        /// The command that fixes the problem, or an instruction if no single command applies.
        "Fix" fix: String;
    }

    /// A line of `GET /swarmlite/routes/logs`, which has exactly one of these fields.
    pub struct AccessLogMessage {
        /// A request.
        "Entry" entry: Option<AccessLogRecord>, "omit";
        /// The reason why entries are missing.
        "Warning" warning: String, "omit";
    }

    /// One HTTP request or TCP connection. The method, host and path are untrusted text.
    pub struct AccessLogRecord {
        /// The time at which the response started or the connection ended.
        "Time" time: GoTime;
        /// The hostname of the proxy's node.
        "Node" node: String;
        /// The client's IP address.
        "Client" client: String;
        /// The HTTP method, or `TCP`.
        "Method" method: String;
        /// The requested host or TLS server name.
        "Host" host: String;
        /// The path without the query.
        "Path" path: String;
        /// The status code. 499 if the client disconnected first, and 0 for a TCP connection that reached a task.
        "Status" status: u16;
        /// The milliseconds until the response started or the connection ended.
        "DurationMs" duration_ms: u64;
        /// The service's name. Empty if no route matched.
        "Service" service: String;
        /// The route's name. Empty if no route matched.
        "Route" route: String;
        /// The IP address of the task. Empty if no task received the request.
        "Backend" backend: String;
    }
}
