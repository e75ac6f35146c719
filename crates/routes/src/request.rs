//! The view of an HTTP request that routing needs.

use std::fmt;
use std::net::IpAddr;

/// The parts of a request that rules match against.
#[derive(Clone, Copy)]
pub struct RouteRequest<'a> {
    /// The host, without a port.
    pub host: &'a str,
    /// The [normalized](crate::normal_path) path.
    pub path: &'a str,
    /// The method, in uppercase.
    pub method: &'a str,
    /// The query as the client sent it, without `?`.
    pub query: &'a str,
    /// The client's address, if it is known.
    pub client: Option<IpAddr>,
    /// The headers.
    pub headers: &'a dyn RequestHeaders,
}

/// Read access to the headers of a request.
pub trait RequestHeaders: Sync {
    /// Returns true if `is_match` accepts any value of the header. `name` is in lowercase.
    fn any(&self, name: &str, is_match: &dyn Fn(&[u8]) -> bool) -> bool;
}

impl RequestHeaders for () {
    fn any(&self, _: &str, _: &dyn Fn(&[u8]) -> bool) -> bool {
        false
    }
}

impl RequestHeaders for Vec<(&str, &str)> {
    fn any(&self, name: &str, is_match: &dyn Fn(&[u8]) -> bool) -> bool {
        self.iter().any(|(key, value)| key.eq_ignore_ascii_case(name) && is_match(value.as_bytes()))
    }
}

impl<'a> RouteRequest<'a> {
    /// Creates a request from an unknown client, without a query or headers.
    pub const fn new(host: &'a str, path: &'a str, method: &'a str) -> RouteRequest<'a> {
        RouteRequest { host, path, method, query: "", client: None, headers: &() }
    }
}

impl fmt::Debug for RouteRequest<'_> {
    // Omits the query and the headers, which may contain credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}{}", self.method, self.host, self.path)
    }
}
