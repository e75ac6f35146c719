//! The steps that a router's middlewares apply to a request.

use crate::{Compression, Cors, ErrorPages, ForwardAuth, PathChange, Rate, Redirect, Rewrite, Sensitive};
use ipnet::IpNet;
use std::collections::BTreeMap;

/// One action of a middleware. Steps run in declared order, and the first one that responds ends the request. If no
/// step responds, the proxy forwards the request to a task of the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MiddlewareStep {
    /// Redirects a client without TLS to the same URL with TLS.
    RedirectToHttps(Redirect),
    /// Redirects a request whose URL matches the pattern.
    Redirect(Rewrite, Redirect),
    /// Rejects clients outside these networks.
    AllowList(Vec<IpNet>),
    /// Rejects clients that exceed the rate.
    RateLimit(Rate),
    /// Requires the password of one of these users, each written as `name:hash`.
    BasicAuth(Vec<Sensitive>),
    /// Requires the approval of an authentication service.
    ForwardAuth(ForwardAuth),
    /// Responds to CORS preflight requests.
    Preflight(Cors),
    /// Changes the path.
    Path(PathChange),
    /// Sets request headers. An empty value removes the header.
    RequestHeaders(BTreeMap<String, String>),
    /// Sets headers on the response of a later step or of the task. An empty value removes the header.
    ResponseHeaders(BTreeMap<String, String>),
    /// Sets this request header to the name of the user that the preceding `BasicAuth` admitted.
    UserHeader(String),
    /// Rejects a request if this many requests for its host are in flight.
    InFlightLimit(u32),
    /// Compresses the response of a later step or of the task.
    Compress(Compression),
    /// Replaces an error response of a later step or of the task.
    ErrorPages(ErrorPages),
}

impl MiddlewareStep {
    /// Returns true if the step restricts access to certain clients.
    pub fn is_access_check(&self) -> bool {
        matches!(self, MiddlewareStep::AllowList(_) | MiddlewareStep::BasicAuth(_) | MiddlewareStep::ForwardAuth(_))
    }
}
