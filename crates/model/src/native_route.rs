//! Native routes: the `HOST[/PATH][=PORT]` syntax of `--route` and the `swarmlite.route` label.

use crate::host::{Host, HostError};
use crate::url_path::normal_path;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A route in Swarmlite's own syntax: a host, a path prefix and a container port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NativeRoute {
    /// The host.
    pub host: Host,
    /// The path prefix without a trailing slash. Empty for all paths.
    pub path: String,
    /// The container port.
    pub port: Option<u16>,
}

/// An error from parsing a [`NativeRoute`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NativeRouteError {
    /// The host is invalid.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The route starts with a scheme such as `http://`.
    #[error(
        "`{0}` begins with a scheme: remove the scheme (such as `https://`), because a route serves both HTTP and HTTPS"
    )]
    Scheme(String),
    /// The port is invalid.
    #[error(
        "`{0}` is not a valid container port: use a number from 1 to 65535 after `=`, such as `app.example.org=8080`"
    )]
    Port(String),
    /// The host is followed by `:PORT`.
    #[error(
        "`{0}` has a port after the host: routes listen on ports 80 and 443; put the container port at the end, after `=`"
    )]
    Colon(String),
    /// The path is invalid.
    #[error(
        "`{0}` is not a valid path: it must not contain `?` or `#`, and each `%` must be followed by two hex digits"
    )]
    Path(String),
}

impl FromStr for NativeRoute {
    type Err = NativeRouteError;

    fn from_str(text: &str) -> Result<NativeRoute, NativeRouteError> {
        if text.contains("://") {
            return Err(NativeRouteError::Scheme(text.to_owned()));
        }
        let (host_and_path, port) = match text.rsplit_once('=') {
            None => (text, None),
            Some((host_and_path, port)) => match port.parse::<u16>() {
                Ok(number) if number > 0 => (host_and_path, Some(number)),
                _ => return Err(NativeRouteError::Port(port.to_owned())),
            },
        };
        let (host, path) = host_and_path.find('/').map_or((host_and_path, ""), |at| host_and_path.split_at(at));
        if host.contains(':') {
            return Err(NativeRouteError::Colon(host_and_path.to_owned()));
        }
        let normal = if path.is_empty() { Some(String::new()) } else { normal_path(path) };
        let Some(normal) = normal.filter(|_| !path.contains(['?', '#'])) else {
            return Err(NativeRouteError::Path(path.to_owned()));
        };
        Ok(NativeRoute { host: host.parse()?, path: normal.trim_end_matches('/').to_owned(), port })
    }
}

impl fmt::Display for NativeRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.host, self.path)?;
        self.port.map_or(Ok(()), |port| write!(f, "={port}"))
    }
}

impl TryFrom<String> for NativeRoute {
    type Error = NativeRouteError;

    fn try_from(text: String) -> Result<NativeRoute, NativeRouteError> {
        text.parse()
    }
}

impl From<NativeRoute> for String {
    fn from(route: NativeRoute) -> String {
        route.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::NativeRoute;

    #[test]
    fn parses_host_path_and_port() {
        for (text, expected) in [
            ("App.example.org", "app.example.org"),
            ("a.org=8080", "a.org=8080"),
            ("a.org/", "a.org"),
            ("a.org/api/=8080", "a.org/api=8080"),
            ("a.org/x=y=80", "a.org/x=y=80"),
            ("*.a.org", "*.a.org"),
        ] {
            let route: NativeRoute = text.parse().unwrap();
            assert_eq!(route.to_string(), expected, "{text}");
            assert_eq!(route.to_string().parse::<NativeRoute>().unwrap(), route);
        }
    }

    #[test]
    fn errors_explain_the_syntax() {
        for (text, expected_text) in [
            ("https://a.org", "remove the scheme"),
            ("a.org:8080", "after `=`"),
            ("a.org=0", "1 to 65535"),
            ("a.org=web", "`web` is not a valid container port"),
            ("a.org/a?b", "must not contain `?`"),
            ("", "is not a valid host name"),
        ] {
            let error = text.parse::<NativeRoute>().unwrap_err().to_string();
            assert!(error.contains(expected_text), "{text}: {error}");
        }
    }
}
