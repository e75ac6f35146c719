//! Traefik's `forwardauth`: a service is asked of each request whether it may pass.

use crate::middleware::is_header;
use crate::values::{list, truth};
use crate::{Labels, Protocol};

/// The prefix of the labels in which a manager passes the resolved addresses of a service's `forwardauth` middlewares to the proxies.
/// The host follows the prefix. The value is a service name, or empty if the host does not resolve.
pub const AUTHENTICATOR_PREFIX: &str = "swarmlite.route.authenticator.";

/// Who is asked, and what is said.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ForwardAuth {
    /// Who is asked.
    pub judge: Judge,
    /// For which page, with what follows a `?`.
    pub page: String,
    /// Headers of the request that are passed on, beside those that say who asks for what; all of them when there are none.
    pub request_headers: Vec<String>,
    /// Headers of the answer that the task gets, and nobody else's in their place.
    pub response_headers: Vec<String>,
}

/// A port of a service that is known by its name in the swarm's networks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Judge {
    /// The service's name, or what it is called in its stack.
    pub host: String,
    /// The port of its tasks.
    pub port: u16,
    /// What they speak there.
    pub protocol: Protocol,
    /// The service that the manager resolved the host to.
    pub resolution: Resolution,
}

/// The result of resolving the host of a `forwardauth` address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Resolution {
    /// The manager runs an earlier release, which does not resolve hosts.
    #[default]
    Unavailable,
    /// The host resolves to no service, or is ambiguous.
    Failed,
    /// The name of the service.
    Service(String),
}

// === impl ForwardAuth ===

impl ForwardAuth {
    pub(crate) fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        let headers = || list(value).map(header).collect::<Result<_, _>>();
        match option {
            "address" => (self.judge, self.page) = address(value)?,
            "authresponseheaders" => self.response_headers = headers()?,
            "authrequestheaders" => self.request_headers = headers()?,
            // What proxies in front say counts where the swarm trusts them, and whose certificate the service shows counts for nothing.
            "trustforwardheader" | "tls.insecureskipverify" | "preservelocationheader" if truth(value).is_some() => {}
            "forwardbody" | "preserverequestmethod" if truth(value) == Some(false) => {}
            _ => return Err(format!("`{value}` is not understood here")),
        }
        Ok(())
    }
}

fn header(name: &str) -> Result<String, String> {
    if is_header(name) {
        Ok(name.to_ascii_lowercase())
    } else {
        Err(format!("`{name}` is no header that can be passed on"))
    }
}

/// Traefik would ask anybody. Here it is a service of the swarm: whoever writes labels could look around in the nodes' networks else.
fn address(text: &str) -> Result<(Judge, String), String> {
    let what =
        || format!("`{text}` names no service of the swarm: write an address such as http://authelia:9091/api/verify");
    let (scheme, rest) = text.split_once("://").ok_or_else(what)?;
    let (protocol, port) = match scheme {
        "http" => (Protocol::Http, 80),
        "https" => (Protocol::Https, 443),
        _ => return Err(what()),
    };
    // What follows a `#` is for browsers.
    let rest = rest.split_once('#').map_or(rest, |(rest, _)| rest);
    let (authority, page) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (host, port) = match authority.split_once(':') {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0).ok_or_else(what)?),
        None => (authority, port),
    };
    let is_name = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_name || host == "localhost" || !page.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(what());
    }
    let page = if page.starts_with('/') { page.to_owned() } else { format!("/{page}") };
    Ok((Judge { host: host.to_owned(), port, protocol, resolution: Resolution::Unavailable }, page))
}

// === impl Judge ===

impl Judge {
    /// Reads the manager's result from the labels of the service that defines the middleware.
    pub(crate) fn resolve(&mut self, labels: &Labels) {
        self.resolution = match labels.get(&format!("{AUTHENTICATOR_PREFIX}{}", self.host)) {
            None => Resolution::Unavailable,
            Some(name) if name.is_empty() => Resolution::Failed,
            Some(name) => Resolution::Service(name.clone()),
        };
    }

    /// Matches the host against service names as earlier releases do. This keeps logins working during an upgrade, while the
    /// resolution is [`Resolution::Unavailable`].
    pub fn find<'a, T>(&self, services: impl Iterator<Item = (T, &'a str)>) -> Option<T> {
        let mut in_stacks = Vec::new();
        for (service, name) in services {
            match name.strip_suffix(self.host.as_str()) {
                Some("") => return Some(service),
                Some(stack) if stack.ends_with('_') => in_stacks.push(service),
                _ => {}
            }
        }
        in_stacks.pop().filter(|_| in_stacks.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::address;
    use crate::Protocol;

    #[test]
    fn only_services_of_the_swarm_are_asked() {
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
            let read = address(text).ok();
            let read = read.as_ref().map(|(judge, page)| (judge.host.as_str(), judge.port, page.as_str()));
            assert_eq!(read, expected, "{text}");
        }
        assert_eq!(address("https://auth").unwrap().0.protocol, Protocol::Https);
    }

    #[test]
    fn a_service_is_known_by_its_name_in_the_stack() {
        let judge = address("http://auth/").unwrap().0;
        for (names, expected) in [
            (&["web", "sso_auth"][..], Some(1)),
            (&["sso_auth", "auth"], Some(1)),
            (&["sso_auth", "other_auth"], None),
            (&["oauth", "auth_x"], None),
        ] {
            assert_eq!(judge.find(names.iter().copied().enumerate()), expected, "{names:?}");
        }
    }
}
