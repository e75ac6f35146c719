//! The result of parsing a service's labels: routes and errors. An error closes its route: the route still matches
//! requests, but rejects them. If no route can be built, the router is ignored and matches nothing.

use crate::problem::{LabelErrorCause, LabelProblem, Problem};
use crate::{Route, TcpRoute, TlsOptions};
use std::collections::BTreeMap;

/// Label key suffixes. The value of a label with one of these suffixes never contains credentials.
const PUBLIC_OPTIONS: [&str; 7] =
    [".middlewares", ".service", ".entrypoints", ".port", ".options", ".tls", ".priority"];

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
    /// The hosts that are reserved for stack copies. Only the first result has them too.
    pub copy_hosts: Option<crate::copy_hosts::CopyHosts>,
    /// The invalid or unsupported labels.
    pub errors: Vec<LabelError>,
}

/// An invalid or unsupported label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelError {
    /// The label's key.
    pub label: String,
    problem: Problem,
    /// The name of the route that the error affects.
    pub route: String,
    /// Whether no route could be built, so that other routes may receive its requests.
    is_ignored: bool,
}

impl LabelError {
    /// Returns the cause, if it is one that callers treat specially.
    pub fn cause(&self) -> Option<&LabelErrorCause> {
        self.problem.cause.as_ref()
    }

    /// Describes the error without the label's value, if that may be a credential.
    pub fn redacted(&self) -> String {
        let key = self.label.to_ascii_lowercase();
        let is_public = PUBLIC_OPTIONS.iter().any(|option| key.ends_with(option))
            || self.problem.value.as_ref().is_some_and(|value| key.contains(value.expose()));
        let message = if is_public { self.expose_message() } else { self.problem.redacted("[redacted]") };
        format!("label {}: {message}", self.label)
    }

    /// Returns the problem and how to fix it. The text may quote a credential in a service's labels.
    pub fn expose_message(&self) -> String {
        self.problem.expose()
    }

    /// Describes the error and its effect on the route. The text may quote a credential in a service's labels.
    pub fn expose(&self) -> String {
        let source = if self.label.contains("@file.") { "Traefik config option" } else { "label" };
        let effect = if self.is_ignored { "is ignored" } else { "is closed and serves no traffic" };
        format!("{source} {}: {}; route {} {effect}", self.label, self.expose_message(), self.route)
    }
}

impl ParsedLabels {
    /// Records an error that closes a route.
    pub(crate) fn add_error(&mut self, label: &str, problem: Problem, route: &str) {
        self.add_errors(vec![(label.to_owned(), problem)], route, false);
    }

    /// Records a router's errors. `is_ignored` is true if no route could be built for it.
    pub(crate) fn add_errors(&mut self, problems: Vec<LabelProblem>, route: &str, is_ignored: bool) {
        for (label, problem) in problems {
            self.errors.push(LabelError { label, problem, route: route.to_owned(), is_ignored });
        }
    }
}
