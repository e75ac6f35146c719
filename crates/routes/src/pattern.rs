//! Regular expressions in rules: those of Traefik 3, and the `{name:regex}` templates of Traefik 1 and 2.

use crate::RouteRequest;
use regex::bytes::{Regex, RegexBuilder};

/// The memory that one compiled expression may use.
const MAX_REGEX_BYTES: usize = 256 << 10;

/// A regular expression for the host or the path of a request.
#[derive(Debug, Clone)]
pub struct Pattern {
    is_for_host: bool,
    regex: Regex,
}

impl Pattern {
    /// Compiles a value of `HostRegexp`. Returns `None` if it is invalid.
    pub(crate) fn host(text: &str) -> Option<Pattern> {
        // A brace starts a template variable, except in the regex constructs `{2}` and `\p{L}`.
        let starts_variable = |rest: &str| rest.starts_with(|character: char| !character.is_ascii_digit());
        let is_template = text.split('{').skip(1).any(starts_variable) && !text.contains("\\p");
        let regex = if is_template { format!("^{}$", expand(text, "[^.]+")?) } else { text.to_owned() };
        Pattern::new(true, &format!("(?i){regex}"))
    }

    /// Compiles a value of `PathRegexp`. Returns `None` if it is invalid.
    pub(crate) fn path(regex: &str) -> Option<Pattern> {
        Pattern::new(false, regex)
    }

    /// Compiles a template for the start of a path. Returns `None` if it is invalid.
    pub(crate) fn path_template(text: &str) -> Option<Pattern> {
        Pattern::new(false, &format!("^{}", expand(text, "[^/]+")?))
    }

    fn new(is_for_host: bool, regex: &str) -> Option<Pattern> {
        let regex = RegexBuilder::new(regex).unicode(false).size_limit(MAX_REGEX_BYTES).build().ok()?;
        Some(Pattern { is_for_host, regex })
    }

    /// Matches the request's host or path. Returns `None` (unknown) if it contains percent-escapes, because Traefik
    /// versions decode them differently.
    pub(crate) fn matches(&self, request: &RouteRequest<'_>) -> Option<bool> {
        let text = if self.is_for_host { request.host.strip_suffix('.').unwrap_or(request.host) } else { request.path };
        (!text.contains('%')).then(|| self.regex.is_match(text.as_bytes()))
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        (self.is_for_host, self.regex.as_str()) == (other.is_for_host, other.regex.as_str())
    }
}

impl Eq for Pattern {}

/// Converts a template to a regular expression. A variable without an expression matches `default`.
fn expand(template: &str, default: &str) -> Option<String> {
    let (mut regex, mut rest) = (String::new(), template);
    while let Some((literal, variable)) = rest.split_once('{') {
        let mut depth = 1;
        let end = variable.find(|character| {
            depth += i32::from(character == '{') - i32::from(character == '}');
            depth == 0
        })?;
        let expression = variable.get(..end)?.split_once(':').map_or(default, |(_, expression)| expression);
        regex.push_str(&format!("{}(?:{expression})", regex::escape(literal)));
        rest = variable.get(end + 1..)?;
    }
    Some(regex + &regex::escape(rest))
}
