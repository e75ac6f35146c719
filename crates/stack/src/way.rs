//! The way to a value: for messages, and for rules that hold in some places only.

use std::borrow::Cow;
use std::fmt;

/// The most characters of a key that messages show.
const KEY_CHARS_MAX: usize = 80;

/// Shortens a key for messages. The path to every value below the key repeats it, so its length must be bounded.
pub(crate) fn shortened(key: &str) -> Cow<'_, str> {
    match key.char_indices().nth(KEY_CHARS_MAX) {
        Some((end, _)) => Cow::Owned(format!("{}…", &key[..end])),
        None => Cow::Borrowed(key),
    }
}

/// The keys and positions that lead to a value, from the top.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Way<'a> {
    Top,
    Key(&'a Way<'a>, &'a str),
    Item(&'a Way<'a>, usize),
}

// === impl Way ===

impl Way<'_> {
    /// Whether a pattern such as `services.*.ports.*` describes this way; `*` is any key or position.
    pub(crate) fn is(&self, pattern: &str) -> bool {
        let mut way = self;
        for wanted in pattern.rsplit('.') {
            way = match way {
                Way::Key(parent, key) if wanted == "*" || wanted == *key => parent,
                Way::Item(parent, _) if wanted == "*" => parent,
                _ => return false,
            };
        }
        matches!(way, Way::Top)
    }

    /// Whether one of the patterns describes this way.
    pub(crate) fn is_any(&self, patterns: &[&str]) -> bool {
        patterns.iter().any(|pattern| self.is(pattern))
    }
}

impl fmt::Display for Way<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Way::Top => Ok(()),
            Way::Key(Way::Top, key) => f.write_str(&shortened(key)),
            Way::Key(parent, key) => write!(f, "{parent}.{}", shortened(key)),
            Way::Item(parent, at) => write!(f, "{parent}[{at}]"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_describe_whole_ways() {
        let services = Way::Key(&Way::Top, "services");
        let service = Way::Key(&services, "a.b");
        let ports = Way::Key(&service, "ports");
        let port = Way::Item(&ports, 2);
        assert_eq!(port.to_string(), "services.a.b.ports[2]");
        assert!(port.is("services.*.ports.*") && ports.is("services.*.ports"));
        assert!(!port.is("services.*.ports") && !port.is("ports.*") && !ports.is("services.*.volumes"));
    }
}
