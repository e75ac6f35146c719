//! The path to a value in a Compose file, such as `services.web.ports[2]`. A path can be printed in a message, or
//! matched against a pattern to decide how its value is handled.

use std::borrow::Cow;
use std::fmt;

/// The maximum length of a key in a message, in characters.
const MAX_KEY_CHARS: usize = 80;

/// Shortens a key for messages. The length must be bounded, because the key is repeated in the path of every value
/// nested under it.
pub(crate) fn shortened(key: &str) -> Cow<'_, str> {
    match key.char_indices().nth(MAX_KEY_CHARS) {
        Some((end, _)) => Cow::Owned(format!("{}…", &key[..end])),
        None => Cow::Borrowed(key),
    }
}

/// The keys and list indexes that lead from the root to a value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum KeyPath<'a> {
    Root,
    Key(&'a KeyPath<'a>, &'a str),
    Item(&'a KeyPath<'a>, usize),
}

// === impl KeyPath ===

impl KeyPath<'_> {
    /// Returns whether the path matches a pattern such as `services.*.ports.*`, where `*` is any key or index.
    pub(crate) fn matches(&self, pattern: &str) -> bool {
        let mut key_path = self;
        for segment in pattern.rsplit('.') {
            key_path = match key_path {
                KeyPath::Key(parent, key) if segment == "*" || segment == *key => parent,
                KeyPath::Item(parent, _) if segment == "*" => parent,
                _ => return false,
            };
        }
        matches!(key_path, KeyPath::Root)
    }

    /// Returns whether the path matches any of the patterns.
    pub(crate) fn matches_any(&self, patterns: &[&str]) -> bool {
        patterns.iter().any(|pattern| self.matches(pattern))
    }
}

impl fmt::Display for KeyPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyPath::Root => Ok(()),
            KeyPath::Key(KeyPath::Root, key) => f.write_str(&shortened(key)),
            KeyPath::Key(parent, key) => write!(f, "{parent}.{}", shortened(key)),
            KeyPath::Item(parent, at) => write!(f, "{parent}[{at}]"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_paths() {
        let services = KeyPath::Key(&KeyPath::Root, "services");
        let service = KeyPath::Key(&services, "a.b");
        let ports = KeyPath::Key(&service, "ports");
        let port = KeyPath::Item(&ports, 2);
        assert_eq!(port.to_string(), "services.a.b.ports[2]");
        assert!(port.matches("services.*.ports.*") && ports.matches("services.*.ports"));
        assert!(!port.matches("services.*.ports") && !port.matches("ports.*") && !ports.matches("services.*.volumes"));
    }
}
