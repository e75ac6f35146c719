//! The view of an HTTP request that routing needs.

/// The parts of a request that rules match against.
#[derive(Debug, Clone, Copy)]
pub struct RouteRequest<'a> {
    /// The host, without a port.
    pub host: &'a str,
    /// The [normalized](crate::normal_path) path.
    pub path: &'a str,
    /// The method, in uppercase.
    pub method: &'a str,
}
