//! What labels ask for, and what is wrong with them.

use crate::Route;
use std::collections::BTreeMap;
use std::fmt;

/// A service's labels.
pub type Labels = BTreeMap<String, String>;

/// What a service's labels ask for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ParsedLabels {
    /// Its routes.
    pub routes: Vec<Route>,
    /// What was not understood.
    pub errors: Vec<LabelError>,
}

/// A label that is not understood.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelError {
    /// Its name.
    pub label: String,
    /// What is wrong with it, and what to do.
    pub message: String,
    /// The route that nobody gets through because of it.
    pub route: String,
}

impl fmt::Display for LabelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "label {}: {}; nobody gets through route {}", self.label, self.message, self.route)
    }
}

impl ParsedLabels {
    /// Notes a label that closes a route.
    pub(crate) fn add_error(&mut self, label: &str, reason: impl fmt::Display, route: &str) {
        self.errors.push(LabelError { label: label.to_owned(), message: reason.to_string(), route: route.to_owned() });
    }
}
