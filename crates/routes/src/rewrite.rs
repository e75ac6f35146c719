//! Addresses and paths that become others, by a pattern.

use regex::{Regex, RegexBuilder};

/// The memory that a pattern may take.
const MAX_REGEX_BYTES: usize = 1 << 20;

/// Makes another text of one that fits a pattern. Its language is that of Traefik's labels, as far as Go and Rust agree.
#[derive(Debug, Clone)]
pub struct Rewrite {
    regex: Regex,
    replacement: String,
}

/// What becomes of a request's path before a task gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathChange {
    /// The first of these that fits is taken from its beginning.
    Strip(Vec<String>),
    /// This comes before it.
    Add(String),
    /// What fits a pattern is replaced.
    Replace(Rewrite),
}

// === impl Rewrite ===

impl Rewrite {
    /// `to` can have parts of the text, as `${1}`.
    pub(crate) fn new(from: &str, to: &str) -> Result<Rewrite, String> {
        let from = RegexBuilder::new(from).size_limit(MAX_REGEX_BYTES).build();
        let from = from.map_err(|error| {
            let error = error.to_string();
            format!("the pattern cannot be read: {}", error.lines().last().unwrap_or_default())
        })?;
        Ok(Rewrite { regex: from, replacement: to.to_owned() })
    }

    /// What becomes of this text; `None` when it stays as it is.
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

    /// As guides have them.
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
