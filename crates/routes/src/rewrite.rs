//! Rewriting of URLs and paths.

use regex::{Regex, RegexBuilder};

/// The memory limit for a compiled regular expression.
const MAX_REGEX_BYTES: usize = 1 << 20;

/// A regular expression and its replacement. It uses the `regex` crate, whose syntax is close to the Go syntax that
/// Traefik uses.
#[derive(Debug, Clone)]
pub struct Rewrite {
    regex: Regex,
    replacement: String,
}

/// A change to a request's path before it reaches a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathChange {
    /// Removes the first of these prefixes that matches.
    Strip(Vec<String>),
    /// Prepends this prefix.
    Add(String),
    /// Replaces the matches of a regular expression.
    Replace(Rewrite),
}

// === impl Rewrite ===

impl Rewrite {
    /// Compiles a rewrite. `to` can reference capture groups, such as `${1}`.
    pub(crate) fn new(from: &str, to: &str) -> Result<Rewrite, String> {
        let from = RegexBuilder::new(from).size_limit(MAX_REGEX_BYTES).build();
        let from = from.map_err(|error| {
            let error = error.to_string();
            format!("invalid regular expression: {}", error.lines().last().unwrap_or_default())
        })?;
        Ok(Rewrite { regex: from, replacement: to.to_owned() })
    }

    /// Returns the rewritten text, or `None` if it is unchanged.
    pub fn apply(&self, text: &str) -> Option<String> {
        let other = self.regex.replace_all(text, &self.replacement);
        (other != text).then(|| other.into_owned())
    }
}

impl PartialEq for Rewrite {
    fn eq(&self, other: &Rewrite) -> bool {
        (self.regex.as_str(), &self.replacement) == (other.regex.as_str(), &other.replacement)
    }
}

impl Eq for Rewrite {}

#[cfg(test)]
mod tests {
    use super::Rewrite;

    /// The patterns come from published Traefik guides.
    #[test]
    fn common_redirect_patterns_work() {
        for (from, to, address, expected) in [
            (r"^https?://www\.(.+)", "https://${1}", "http://www.a.org/x?y", Some("https://a.org/x?y")),
            (r"^https?://www\.(.+)", "https://${1}", "https://a.org/www.", None),
            (r"^https://a.org/(.*)", "https://www.a.org/$1", "https://a.org/x", Some("https://www.a.org/x")),
            (
                r"https://(.*)/.well-known/(?:card|cal)dav",
                "https://$1/dav",
                "https://a.org/.well-known/caldav",
                Some("https://a.org/dav"),
            ),
        ] {
            let rewrite = Rewrite::new(from, to).unwrap();
            assert_eq!(rewrite.apply(address).as_deref(), expected, "{address}");
        }
        assert!(Rewrite::new("(", "").unwrap_err().contains("unclosed group"));
        assert!(Rewrite::new("(x{1000}){1000}", "").is_err());
    }
}
