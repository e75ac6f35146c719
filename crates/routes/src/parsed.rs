//! The result of parsing a service's labels: routes and errors. An error closes its route: the route still matches
//! requests, but rejects them. If no route can be built, the router is ignored and matches nothing.

use crate::values::LabelProblem;
use crate::{Route, TcpRoute, TlsOptions};
use std::collections::BTreeMap;
use std::fmt;

/// A service's labels.
pub type Labels = BTreeMap<String, String>;

/// The routes and errors from one service's labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ParsedLabels {
    /// The routes, including closed ones.
    pub routes: Vec<Route>,
    /// The TCP routes, including closed ones.
    pub tcp_routes: Vec<TcpRoute>,
    /// The TLS options for hosts without a route. They apply to the whole swarm. [`crate::read`] returns one result per
    /// service, and sets this field only in the first result.
    pub default_tls: Option<TlsOptions>,
    /// The invalid or unsupported labels.
    pub errors: Vec<LabelError>,
}

/// An invalid or unsupported label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelError {
    /// The label's key.
    pub label: String,
    /// The problem and how to fix it.
    pub message: String,
    /// The name of the route that the error affects.
    pub route: String,
    /// Whether no route could be built, so that other routes may receive its requests.
    is_ignored: bool,
}

impl fmt::Display for LabelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = if self.label.contains("@file.") { "Traefik config option" } else { "label" };
        let effect = if self.is_ignored { "is ignored" } else { "is closed and serves no traffic" };
        write!(f, "{source} {}: {}; route {} {effect}", self.label, self.message, self.route)
    }
}

impl ParsedLabels {
    /// Records an error that closes a route.
    pub(crate) fn add_error(&mut self, label: &str, reason: impl fmt::Display, route: &str) {
        self.add_errors(vec![(label.to_owned(), reason.to_string())], route, false);
    }

    /// Records a router's errors. `is_ignored` is true if no route could be built for it.
    pub(crate) fn add_errors(&mut self, problems: Vec<LabelProblem>, route: &str, is_ignored: bool) {
        for (label, message) in problems {
            self.errors.push(LabelError { label, message, route: route.to_owned(), is_ignored });
        }
    }
}
