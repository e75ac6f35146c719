//! Regular expressions in rules: those of Traefik 3, and the `{name:regex}` templates of Traefik 1 and 2.

use crate::RouteRequest;
use model::percent_decode;
use regex::bytes::{Regex, RegexBuilder};

/// The memory that one compiled expression may use.
const MAX_REGEX_BYTES: usize = 256 << 10;
/// The characters that recent Traefik versions leave percent-encoded when they match a path. Earlier versions decode
/// them.
const RESERVED: &[u8] = b":/?#[]@!$&'()*+,;=%";

/// A regular expression for one part of a request.
#[derive(Debug, Clone)]
pub struct Pattern {
    subject: Subject,
    regex: Regex,
}

/// The part of a request that a [`Pattern`] tests.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Subject {
    Host,
    Path,
    /// Any value of the header with this lowercase name.
    Header(String),
    /// Any value of this query parameter.
    Query(String),
    /// The first value of this query parameter, as in Traefik 1 and 2.
    FirstQuery(String),
}

impl Pattern {
    /// Compiles a value of `HostRegexp`. Returns `None` if it is invalid.
    pub(crate) fn host(text: &str) -> Option<Pattern> {
        // The value is a template if it contains a variable, and a plain regex otherwise. A `{` starts a variable,
        // except in the regex constructs `{2}` and `\p{L}`.
        let starts_variable = |rest: &str| rest.starts_with(|character: char| !character.is_ascii_digit());
        let is_template = text.split('{').skip(1).any(starts_variable) && !text.contains("\\p");
        let regex = if is_template { format!("^{}$", expand(text, "[^.]+")?) } else { text.to_owned() };
        Pattern::new(Subject::Host, &format!("(?i){regex}"))
    }

    /// Compiles a value of `PathRegexp`. Returns `None` if it is invalid.
    pub(crate) fn path(regex: &str) -> Option<Pattern> {
        Pattern::new(Subject::Path, regex)
    }

    /// Compiles a template for the start of a path. Returns `None` if it is invalid.
    pub(crate) fn path_template(text: &str) -> Option<Pattern> {
        Pattern::new(Subject::Path, &format!("^{}", expand(text, "[^/]+")?))
    }

    /// Compiles a template for a whole path. Returns `None` if it is invalid.
    pub(crate) fn exact_path_template(text: &str) -> Option<Pattern> {
        Pattern::new(Subject::Path, &format!("^{}$", expand(text, "[^/]+")?))
    }

    /// Compiles the values of a header or query matcher. `matcher` is its lowercase name. A request must match all of
    /// the returned patterns. Returns `None` if the values are invalid.
    pub(crate) fn fields(matcher: &str, values: &[String]) -> Option<Vec<Pattern>> {
        let exactly = |text: &str| format!("^{}$", regex::escape(text));
        let header = |name: &str, regex: &str| Pattern::new(Subject::Header(name.to_ascii_lowercase()), regex);
        let query = |name: &str, regex: &str| Some(vec![Pattern::new(Subject::Query(name.to_owned()), regex)?]);
        // In the matchers of Traefik 1 and 2, an empty value matches any value.
        let header_pair = |pair: &[String]| match pair {
            [name, value] if matcher == "headers" && !value.is_empty() => header(name, &exactly(value)),
            [name, regex] => header(name, regex),
            _ => None,
        };
        let query_pair = |pair: &String| {
            let (name, value) = pair.split_once('=')?;
            let regex = if value.is_empty() { String::new() } else { format!("^{}$", expand(value, ".*")?) };
            Pattern::new(Subject::FirstQuery(name.to_owned()), &regex)
        };
        match (matcher, values) {
            ("header", [name, value]) => Some(vec![header(name, &exactly(value))?]),
            ("headerregexp", [_, _]) | ("headers" | "headersregexp", [_, ..]) => {
                values.chunks(2).map(header_pair).collect()
            }
            ("query", [first, ..]) if first.contains('=') => values.iter().map(query_pair).collect(),
            ("query" | "queryregexp", [name]) => query(name, "^$"),
            ("query", [name, value]) => query(name, &exactly(value)),
            ("queryregexp", [name, regex]) => query(name, regex),
            _ => None,
        }
    }

    fn new(subject: Subject, regex: &str) -> Option<Pattern> {
        let regex = RegexBuilder::new(regex).unicode(false).size_limit(MAX_REGEX_BYTES).build().ok()?;
        Some(Pattern { subject, regex })
    }

    /// Matches a request. Returns `None` (unknown) if the result depends on how a Traefik version decodes the path.
    pub(crate) fn matches(&self, request: &RouteRequest<'_>) -> Option<bool> {
        Some(match &self.subject {
            Subject::Host => self.is_match(request.host.strip_suffix('.').unwrap_or(request.host).as_bytes()),
            Subject::Path if request.path.contains('%') => {
                let is_match = self.is_match(&percent_decode(request.path, b"")?);
                (is_match == self.is_match(&percent_decode(request.path, RESERVED)?)).then_some(is_match)?
            }
            Subject::Path => self.is_match(request.path.as_bytes()),
            Subject::Header(name) => request.headers.any(name, &|value| self.is_match(value)),
            Subject::Query(name) => query_values(request.query, name).any(|value| self.is_match(&value)),
            Subject::FirstQuery(name) => query_values(request.query, name).take(1).any(|value| self.is_match(&value)),
        })
    }

    fn is_match(&self, text: &[u8]) -> bool {
        if text.is_ascii() || !self.regex.as_str().is_ascii() {
            return self.regex.is_match(text);
        }
        // In Traefik's Go regular expressions, `.` matches one character, but in `self.regex` it matches one byte. Map
        // each character to a single byte, so that the results agree.
        let text = String::from_utf8_lossy(text);
        let bytes: Vec<u8> = text.chars().map(|character| u8::try_from(character).unwrap_or(u8::MAX)).collect();
        self.regex.is_match(&bytes)
    }
}

/// Returns the decoded values of a query parameter. As in Traefik, a semicolon also separates parameters.
fn query_values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = Vec<u8>> + 'a {
    query.split(['&', ';']).filter_map(move |pair| {
        let decode = |text: &str| percent_decode(&text.replace('+', " "), b"");
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if decode(key)? == name.as_bytes() { decode(value) } else { None }
    })
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        (&self.subject, self.regex.as_str()) == (&other.subject, other.regex.as_str())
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
