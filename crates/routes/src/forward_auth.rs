//! Traefik's `forwardauth` middleware: an authentication service approves or rejects each request.

use crate::Protocol;
use crate::problem::Problem;
use crate::values::{is_forwardable_header, parse_bool, split_list, unsupported_option};
use std::collections::BTreeMap;

/// The manager's resolution of each host in a `forwardauth` address.
pub type Resolutions = BTreeMap<String, Resolution>;

/// The settings of a `forwardauth` middleware.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ForwardAuth {
    /// The service that receives the auth requests.
    pub service: AuthService,
    /// The path and query of the auth request.
    pub path_and_query: String,
    /// The request headers to send in addition to the `X-Forwarded-*` headers. An empty list sends all headers.
    pub request_headers: Vec<String>,
    /// The headers to copy from the auth response to the request. They replace any that the client sent.
    pub response_headers: Vec<String>,
}

/// The address of an authentication service in the swarm.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct AuthService {
    /// The full service name, or its name within its stack.
    pub host: String,
    /// The container port.
    pub port: u16,
    /// The protocol that the tasks serve on that port.
    pub protocol: Protocol,
    /// The service that `host` refers to, as resolved by the manager.
    pub resolution: Resolution,
}

/// The result of resolving the host of a `forwardauth` address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Resolution {
    /// No manager has resolved the host.
    #[default]
    Unavailable,
    /// The host resolves to no service, or is ambiguous.
    Failed,
    /// The name of the service.
    Service(String),
}

// === impl ForwardAuth ===

impl ForwardAuth {
    pub(crate) fn set(&mut self, option: &str, value: &str) -> Result<(), Problem> {
        let headers = || split_list(value).map(parse_header_name).collect::<Result<_, _>>();
        match option {
            "address" => (self.service, self.path_and_query) = parse_address(value)?,
            "authresponseheaders" => self.response_headers = headers()?,
            "authrequestheaders" => self.request_headers = headers()?,
            // These options have no effect: the swarm's settings define the trusted proxies, and the service's
            // certificate is never verified.
            "trustforwardheader" | "tls.insecureskipverify" | "preservelocationheader"
                if parse_bool(value).is_some() => {}
            // The proxy forwards no request body and has its own limit for the response.
            "maxbodysize" | "maxresponsebodysize" if value.parse::<i64>().is_ok() => {}
            "forwardbody" | "preserverequestmethod" if parse_bool(value) == Some(false) => {}
            _ => return Err(unsupported_option("forwardauth", option, value)),
        }
        Ok(())
    }
}

fn parse_header_name(name: &str) -> Result<String, Problem> {
    if is_forwardable_header(name) {
        Ok(name.to_ascii_lowercase())
    } else {
        Err(Problem::about(
            name,
            "`{}` cannot be forwarded: it is an invalid name, a hop-by-hop header or Content-Length",
        ))
    }
}

/// Parses the address of an authentication service. Unlike in Traefik, it must name a swarm service. Otherwise, anyone
/// who can set labels could probe the networks of the nodes.
fn parse_address(text: &str) -> Result<(AuthService, String), Problem> {
    let invalid = || {
        Problem::about(text, "`{}` is not the URL of a swarm service: use one such as http://authelia:9091/api/verify")
    };
    let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
    let (protocol, port) = match scheme {
        "http" => (Protocol::Http, 80),
        "https" => (Protocol::Https, 443),
        _ => return Err(invalid()),
    };
    // A fragment is never sent to a server.
    let rest = rest.split_once('#').map_or(rest, |(rest, _)| rest);
    let (authority, path_and_query) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (host, port) = match authority.split_once(':') {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0).ok_or_else(invalid)?),
        None => (authority, port),
    };
    let is_name = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_name || host == "localhost" || !path_and_query.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid());
    }
    let path_and_query =
        if path_and_query.starts_with('/') { path_and_query.to_owned() } else { format!("/{path_and_query}") };
    Ok((AuthService { host: host.to_owned(), port, protocol, resolution: Resolution::Unavailable }, path_and_query))
}

#[cfg(test)]
mod tests {
    use super::parse_address;
    use crate::Protocol;

    #[test]
    fn address_must_name_a_swarm_service() {
        for (text, expected) in [
            (
                "http://authelia:9091/api/verify?rd=https://a.org/#/",
                Some(("authelia", 9091, "/api/verify?rd=https://a.org/")),
            ),
            ("http://auth_server", Some(("auth_server", 80, "/"))),
            ("https://auth?x", Some(("auth", 443, "/?x"))),
            ("http://auth.example.org/", None),
            ("http://127.0.0.1:2375/", None),
            ("http://[::1]/", None),
            ("http://localhost:2375/", None),
            ("http://me@auth/", None),
            ("http://auth:0/", None),
            ("http://auth/a b", None),
            ("ftp://auth/", None),
            ("authelia:9091", None),
        ] {
            let read = parse_address(text).ok();
            let read = read.as_ref().map(|(auth_service, path_and_query)| {
                (auth_service.host.as_str(), auth_service.port, path_and_query.as_str())
            });
            assert_eq!(read, expected, "{text}");
        }
        assert_eq!(parse_address("https://auth").unwrap().0.protocol, Protocol::Https);
    }
}
