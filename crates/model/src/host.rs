//! Host names in requests and certificates.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The maximum length of a DNS name.
const MAX_NAME_BYTES: usize = 253;
/// The maximum length of a DNS label.
const MAX_LABEL_BYTES: usize = 63;

/// A lowercase host name without a trailing dot. `*.example.org` matches `a.example.org`, but neither `example.org` nor
/// `a.b.example.org`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Host(String);

/// An error from parsing a [`Host`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// The name contains non-ASCII characters.
    #[error("host name `{0}` contains non-ASCII characters: use its `xn--` form (`idn2 {0}` prints it)")]
    NotAscii(String),
    /// The name is not a valid host name.
    #[error(
        "`{0}` is not a valid host name: use letters, digits and hyphens separated by dots, such as `app.example.org`"
    )]
    Invalid(String),
}

impl FromStr for Host {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Host, HostError> {
        if !text.is_ascii() {
            return Err(HostError::NotAscii(text.to_owned()));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let parts = name.strip_prefix("*.").unwrap_or(&name);
        // Underscores are not valid in host names, but they are common.
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        let is_part = |part: &str| (1..=MAX_LABEL_BYTES).contains(&part.len()) && part.bytes().all(is_letter);
        if name.len() > MAX_NAME_BYTES || !parts.split('.').all(is_part) {
            return Err(HostError::Invalid(text.to_owned()));
        }
        Ok(Host(name))
    }
}

impl TryFrom<String> for Host {
    type Error = HostError;

    fn try_from(text: String) -> Result<Host, HostError> {
        text.parse()
    }
}

impl From<Host> for String {
    fn from(host: Host) -> String {
        host.0
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Host {
    /// Returns true if the requested host, given without a port, matches.
    pub fn matches(&self, requested: &str) -> bool {
        let requested = requested.strip_suffix('.').unwrap_or(requested);
        match self.0.strip_prefix("*.") {
            Some(end) => requested
                .split_once('.')
                .is_some_and(|(first, rest)| !first.is_empty() && rest.eq_ignore_ascii_case(end)),
            None => requested.eq_ignore_ascii_case(&self.0),
        }
    }

    /// Returns true if a request can match both hosts.
    pub fn overlaps(&self, other: &Host) -> bool {
        self == other || self.matches(&other.0) || other.matches(&self.0)
    }

    /// Returns true if the name starts with `*`.
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }
}

#[cfg(test)]
mod tests {
    use super::Host;

    #[test]
    fn matching_ignores_case_and_trailing_dot() {
        let host: Host = "App.Example.org.".parse().unwrap();
        assert_eq!(host.to_string(), "app.example.org");
        for (requested, expected) in
            [("APP.example.org", true), ("app.example.org.", true), ("example.org", false), ("xapp.example.org", false)]
        {
            assert_eq!(host.matches(requested), expected, "{requested}");
        }
    }

    #[test]
    fn wildcard_matches_one_label() {
        let host: Host = "*.example.org".parse().unwrap();
        for (requested, expected) in [
            ("a.example.org", true),
            ("A.EXAMPLE.ORG.", true),
            ("example.org", false),
            (".example.org", false),
            ("a.b.example.org", false),
        ] {
            assert_eq!(host.matches(requested), expected, "{requested}");
        }
    }

    #[test]
    fn invalid_hosts_are_rejected() {
        let long = format!("{}.org", "a".repeat(64));
        for text in ["", ".", "a..b", "a b", "http://a.org", "a.org/x", "a.org:80", "*", "a.*.org", "**.org", &long] {
            let error = text.parse::<Host>().unwrap_err().to_string();
            assert!(error.contains("is not a valid host name"), "{text}: {error}");
        }
        assert!("bücher.example".parse::<Host>().unwrap_err().to_string().contains("idn2 bücher.example"));
    }
}
