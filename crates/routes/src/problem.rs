//! Errors in labels. A label's value may be a credential, so an error holds the value apart from the reason.

use std::fmt;

/// Marks the position of the value in a reason.
const PLACEHOLDER: &str = "{}";

/// A label key and its error.
pub(crate) type LabelProblem = (String, Problem);

/// Text that may be a credential. It has no `Display`, and its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Sensitive(String);

/// The cause of a label error, for the errors that callers treat specially.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LabelErrorCause {
    /// The rule names no host, and the swarm does not allow such rules.
    AnyHost,
    /// No HTTP middleware has this name. The name is without its `@PROVIDER`.
    UndefinedMiddleware(String),
}

/// An error in one label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The problem and how to fix it, without the value.
    reason: String,
    /// The offending part of the label's value.
    pub(crate) value: Option<Sensitive>,
    pub(crate) cause: Option<LabelErrorCause>,
}

// === impl Sensitive ===

impl Sensitive {
    /// Returns the text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Sensitive {
    fn from(text: &str) -> Sensitive {
        Sensitive(text.to_owned())
    }
}

impl fmt::Debug for Sensitive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

// === impl Problem ===

impl Problem {
    /// Creates an error that anyone may read in full. `reason` may contain names, but no other part of a value.
    pub(crate) fn public(reason: String) -> Problem {
        Problem { reason, value: None, cause: None }
    }

    /// Creates an error about `value`, which belongs at each `{}` in `reason`.
    pub(crate) fn about(value: &str, reason: &'static str) -> Problem {
        Problem { value: Some(value.into()), ..Problem::from(reason) }
    }

    /// Converts a typed error. `value` selects the field that holds the offending value.
    pub(crate) fn from_error<E: fmt::Display>(mut error: E, value: fn(&mut E) -> Option<&mut String>) -> Problem {
        let value = value(&mut error).map(|field| Sensitive(std::mem::replace(field, PLACEHOLDER.to_owned())));
        Problem { value, ..Problem::public(error.to_string()) }
    }

    pub(crate) fn append(mut self, text: &'static str) -> Problem {
        self.reason.push_str(text);
        self
    }

    pub(crate) fn with_cause(self, cause: LabelErrorCause) -> Problem {
        Problem { cause: Some(cause), ..self }
    }

    /// Drops the value. Only administrators may read the values in Traefik's dynamic configuration, while users with
    /// the viewer role can read the errors.
    pub(crate) fn without_value(self) -> Problem {
        Problem { reason: self.redacted("the value"), value: None, cause: self.cause }
    }

    /// Returns the message with the value.
    pub(crate) fn expose(&self) -> String {
        match &self.value {
            Some(value) => self.reason.replace(PLACEHOLDER, value.expose()),
            None => self.reason.clone(),
        }
    }

    /// Returns the message with `substitute` in place of the value and its quotes.
    pub(crate) fn redacted(&self, substitute: &str) -> String {
        match self.value {
            Some(_) => self.reason.replace(&format!("`{PLACEHOLDER}`"), substitute).replace(PLACEHOLDER, substitute),
            None => self.reason.clone(),
        }
    }
}

impl From<&'static str> for Problem {
    fn from(reason: &'static str) -> Problem {
        Problem::public(reason.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::Problem;
    use crate::Rule;

    #[test]
    fn value_is_removed_from_any_position() {
        for (reason, expected) in [
            ("`{}` is not a number", "the value is not a number"),
            ("invalid number `{}`", "invalid number the value"),
            ("use `1s` instead of {}", "use `1s` instead of the value"),
            ("use `1s`", "use `1s`"),
        ] {
            for value in ["hunter2", "hun`ter2", "{}hunter2"] {
                let problem = Problem::about(value, reason);
                assert_eq!(problem.expose(), reason.replace("{}", value));
                assert!(!format!("{problem:?}").contains("ter2"), "{problem:?}");
                assert_eq!(problem.without_value().expose(), expected);
            }
        }
    }

    #[test]
    fn rule_error_keeps_its_message_and_separates_its_value() {
        for rule in ["Host(`a.org`) hunter", "hunter(`a`)", "Path(`hunter`)", "Host(`hunteré`)", "Host(`hunter!`)"] {
            let error = Rule::parse(rule).unwrap_err();
            let message = error.to_string();
            let problem = Problem::from(error);
            assert_eq!(problem.expose(), message);
            assert!(message.contains("hunter") && !problem.redacted("x").contains("hunter"), "{message}");
        }
    }
}
