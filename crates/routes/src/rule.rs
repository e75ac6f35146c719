//! Routing rules, and a parser for the syntax of Traefik 2 and 3: ``Host(`a.org`) && (Path(`/x`) ||
//! PathPrefix(`/y/`))``.

use crate::limits::{is_allowed, parse_networks};
use crate::pattern::Pattern;
use crate::problem::Problem;
use crate::request::RouteRequest;
use ipnet::IpNet;
use model::{Host, HostError, normal_path};

/// The maximum length of a rule.
const MAX_RULE_BYTES: usize = 16 << 10;
/// The maximum nesting depth of parentheses and negations.
const MAX_DEPTH: usize = 32;

/// The matchers of Traefik 1 that are not supported.
const UNSUPPORTED_MATCHERS: [&str; 6] =
    ["AddPrefix", "ReplacePath", "ReplacePathRegex", "PathPrefixRegex", "PathPrefixStripRegex", "PathStripRegex"];
/// Common patterns for "any host", mostly used to redirect to HTTPS. Traefik 1 and 2 write them as `{name:…}`.
const ANY_HOST: [&str; 8] = [".+", ".*", "(.+)", "(.*)", "[a-z-.]+", "[a-z0-9-.]+", "[a-zA-Z0-9.-]+", "[a-z0-9.-]+"];
/// Common character classes in a pattern for one DNS label.
const LABEL_CHAR_CLASSES: [&str; 7] = ["a-z", "A-Z", "0-9", "\\w", "\\-", "-", "_"];

/// A predicate on requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rule {
    /// Matches this host.
    Host(Host),
    /// Matches exactly this path.
    Path(String),
    /// Matches paths with this prefix.
    PathPrefix(String),
    /// Matches this method.
    Method(String),
    /// Matches clients in these networks.
    ClientIp(Vec<IpNet>),
    /// Matches a regular expression against the host, the path, a header or a query parameter.
    Pattern(Pattern),
    /// A Traefik matcher that is not supported, so its result is unknown.
    Unsupported(String),
    /// Matches if the inner rule does not.
    Not(Box<Rule>),
    /// Matches if all rules match.
    All(Vec<Rule>),
    /// Matches if any rule matches.
    Any(Vec<Rule>),
}

/// An error from parsing a [`Rule`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// An expected token is missing.
    #[error("{expected} is missing at `{rest}`")]
    Missing {
        /// A description of the expected token.
        expected: &'static str,
        /// The input at that position.
        rest: String,
    },
    /// The rule ends before an expected token.
    #[error("{0} is missing at the end")]
    MissingAtEnd(&'static str),
    /// The matcher is unknown.
    #[error("unknown matcher `{0}`: use `Host`, `Path`, `PathPrefix`, `Method`, `Header`, `Query` or `ClientIP`")]
    Unknown(String),
    /// The matcher is not supported in the rule of a TCP router.
    #[error("matcher `{0}` is not supported in a TCP router: use `HostSNI`, `HostSNIRegexp` or `ClientIP`")]
    NotForTcp(String),
    /// A matcher has no value.
    #[error("`{0}` needs a value, such as {0}(`{1}`)")]
    Values(&'static str, &'static str),
    /// A path is invalid.
    #[error(
        "`{0}` is not a valid path: it must begin with `/`, contain no `//`, `.` or `..` segment, and have two hex digits after each `%`"
    )]
    Path(String),
    /// A host is invalid.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The rule exceeds the size or nesting limit.
    #[error("the rule is longer than {MAX_RULE_BYTES} bytes or nested more than {MAX_DEPTH} levels deep")]
    TooLarge,
}

impl From<RuleError> for Problem {
    fn from(error: RuleError) -> Problem {
        Problem::from_error(error, |error| match error {
            RuleError::Missing { rest: value, .. }
            | RuleError::Unknown(value)
            | RuleError::NotForTcp(value)
            | RuleError::Path(value)
            | RuleError::Host(HostError::NotAscii(value) | HostError::Invalid(value)) => Some(value),
            RuleError::MissingAtEnd(_) | RuleError::Values(..) | RuleError::TooLarge => None,
        })
    }
}

impl Rule {
    /// Returns true if the rule matches the request, or might match it because of an unsupported matcher.
    pub fn matches(&self, request: &RouteRequest<'_>) -> bool {
        self.evaluate(request).unwrap_or(true)
    }

    /// Returns `None` if the result depends on an unsupported matcher, an unknown client or an ambiguous path.
    pub(crate) fn evaluate(&self, request: &RouteRequest<'_>) -> Option<bool> {
        // Evaluates rules until one returns `decisive`, which is false for `All` and true for `Any`.
        let short_circuit = |rules: &[Rule], decisive: bool| {
            let mut all = Some(!decisive);
            for rule in rules {
                match rule.evaluate(request) {
                    Some(result) if result == decisive => return Some(decisive),
                    Some(_) => {}
                    None => all = None,
                }
            }
            all
        };
        match self {
            Rule::Host(host) => Some(host.matches(request.host)),
            Rule::Path(path) => Some(request.path == path),
            Rule::PathPrefix(start) => Some(request.path.starts_with(start.as_str())),
            Rule::Method(method) => Some(request.method == method),
            Rule::ClientIp(networks) => request.client.map(|client| is_allowed(networks, client)),
            Rule::Pattern(pattern) => pattern.matches(request),
            Rule::Unsupported(_) => None,
            Rule::Not(rule) => rule.evaluate(request).map(|result| !result),
            Rule::All(rules) => short_circuit(rules, false),
            Rule::Any(rules) => short_circuit(rules, true),
        }
    }

    /// Returns the name of the first unsupported matcher.
    pub fn unsupported_matcher(&self) -> Option<&str> {
        match self {
            Rule::Unsupported(condition) => Some(condition),
            Rule::Not(rule) => rule.unsupported_matcher(),
            Rule::All(rules) | Rule::Any(rules) => rules.iter().find_map(Rule::unsupported_matcher),
            Rule::Host(_)
            | Rule::Path(_)
            | Rule::PathPrefix(_)
            | Rule::Method(_)
            | Rule::ClientIp(_)
            | Rule::Pattern(_) => None,
        }
    }

    /// Returns the hosts that appear in the rule. These hosts need certificates.
    pub fn hosts(&self) -> Vec<&Host> {
        match self {
            Rule::Host(host) => vec![host],
            Rule::All(rules) | Rule::Any(rules) => rules.iter().flat_map(Rule::hosts).collect(),
            // Negated hosts are not served.
            Rule::Not(_) => Vec::new(),
            Rule::Path(_)
            | Rule::PathPrefix(_)
            | Rule::Method(_)
            | Rule::ClientIp(_)
            | Rule::Pattern(_)
            | Rule::Unsupported(_) => Vec::new(),
        }
    }

    /// Returns true if the rule is restricted to explicitly listed hosts. A rule without this restriction could capture
    /// the requests of every service.
    pub fn names_hosts(&self) -> bool {
        match self {
            Rule::Host(_) => true,
            Rule::All(rules) => rules.iter().any(Rule::names_hosts),
            Rule::Any(rules) => rules.iter().all(Rule::names_hosts),
            Rule::Not(_)
            | Rule::Path(_)
            | Rule::PathPrefix(_)
            | Rule::Method(_)
            | Rule::ClientIp(_)
            | Rule::Pattern(_)
            | Rule::Unsupported(_) => false,
        }
    }

    /// Collects the paths and methods in the rule. The caller builds sample requests from them, to find out whether one
    /// route overrides another.
    pub(crate) fn samples<'a>(&'a self, paths: &mut Vec<&'a str>, methods: &mut Vec<&'a str>) {
        match self {
            Rule::Path(path) | Rule::PathPrefix(path) => paths.push(path),
            Rule::Method(method) => methods.push(method),
            Rule::Not(rule) => rule.samples(paths, methods),
            Rule::All(rules) | Rule::Any(rules) => rules.iter().for_each(|rule| rule.samples(paths, methods)),
            Rule::Host(_) | Rule::ClientIp(_) | Rule::Pattern(_) | Rule::Unsupported(_) => {}
        }
    }

    /// Parses a rule in the syntax of Traefik 2 and 3.
    pub fn parse(text: &str) -> Result<Rule, RuleError> {
        Rule::parse_with(text, false, Rule::condition)
    }

    /// Parses the rule of a TCP router. Its host matchers test the TLS server name.
    pub(crate) fn parse_tcp(text: &str) -> Result<Rule, RuleError> {
        Rule::parse_with(text, false, |name, values| match name.to_ascii_lowercase().as_str() {
            "hostsni" if values.iter().any(|value| value == "*") => Ok(Rule::All(Vec::new())),
            "hostsni" => Rule::condition("Host", values),
            "hostsniregexp" => Rule::condition("HostRegexp", values),
            "clientip" => Rule::condition(name, values),
            _ => Err(RuleError::NotForTcp(name.to_owned())),
        })
    }

    fn parse_with(text: &str, is_lenient: bool, matcher: MatcherBuilder) -> Result<Rule, RuleError> {
        if text.len() > MAX_RULE_BYTES {
            return Err(RuleError::TooLarge);
        }
        let mut parser = RuleParser { rest: text, depth: 0, is_lenient, matcher };
        let rule = parser.parse_or()?;
        if skip_space(parser.rest).is_empty() { Ok(rule) } else { Err(parser.missing("`&&` or `||`")) }
    }

    /// Builds the matcher with this name. It matches if any of the values does.
    pub(crate) fn condition(name: &str, values: &[String]) -> Result<Rule, RuleError> {
        let (known, example) = match name.to_ascii_lowercase().as_str() {
            "host" | "hostheader" => ("Host", "app.example.org"),
            "path" => ("Path", "/page"),
            "pathprefix" => ("PathPrefix", "/api"),
            "method" => ("Method", "GET"),
            "hostregexp" if !values.is_empty() && values.iter().all(|value| is_any_host(value)) => {
                return Ok(Rule::All(Vec::new()));
            }
            "hostregexp" => {
                let hosts = host_patterns(values).map(|hosts| Rule::Any(hosts).simplified());
                return Ok(hosts.unwrap_or_else(|| any_pattern(name, values, Pattern::host)));
            }
            "clientip" => {
                let networks = parse_networks(&values.join(",")).ok().filter(|networks| !networks.is_empty());
                return Ok(networks.map_or_else(|| unsupported(name, values), Rule::ClientIp));
            }
            matcher @ ("header" | "headers" | "headerregexp" | "headersregexp" | "query" | "queryregexp") => {
                let Some(patterns) = Pattern::fields(matcher, values) else { return Ok(unsupported(name, values)) };
                return Ok(Rule::All(patterns.into_iter().map(Rule::Pattern).collect()).simplified());
            }
            "pathregexp" => return Ok(any_pattern(name, values, Pattern::path)),
            _ if UNSUPPORTED_MATCHERS.iter().any(|known| name.eq_ignore_ascii_case(known)) => {
                return Ok(Rule::Unsupported(name.to_owned()));
            }
            _ => return Err(RuleError::Unknown(name.to_owned())),
        };
        // Traefik 1 and 2 treat braces in a path as a template.
        if known.starts_with("Path") && values.iter().any(|value| value.contains('{')) {
            let compile = if known == "Path" { Pattern::exact_path_template } else { Pattern::path_template };
            return Ok(any_pattern(name, values, compile));
        }
        // Reject paths with `//` or dot segments. Traefik compares the value literally, so normalizing `/a/..` to `/`
        // would match different requests.
        let is_literal = |text: &str| !text.contains("//") && !text.split('/').any(|part| matches!(part, "." | ".."));
        let path =
            |text: &String| normal_path(text).filter(|_| is_literal(text)).ok_or_else(|| RuleError::Path(text.clone()));
        let rule = |value: &String| match known {
            "Host" => value.parse::<Host>().map(Rule::Host).map_err(RuleError::from),
            "Path" => path(value).map(Rule::Path),
            // A trailing dot in a prefix is not a dot segment: `/.` matches `/.git`, for example. Append a letter
            // temporarily, so that `path` accepts the prefix.
            "PathPrefix" if value.ends_with('.') => {
                let longer = path(&format!("{value}x")).map_err(|_| RuleError::Path(value.clone()))?;
                Ok(Rule::PathPrefix(longer.strip_suffix('x').unwrap_or(&longer).to_owned()))
            }
            "PathPrefix" => path(value).map(Rule::PathPrefix),
            _ => Ok(Rule::Method(value.to_ascii_uppercase())),
        };
        let rules = values.iter().map(rule).collect::<Result<Vec<Rule>, RuleError>>()?;
        if rules.is_empty() { Err(RuleError::Values(known, example)) } else { Ok(Rule::Any(rules).simplified()) }
    }

    /// Builds a fallback rule for a text that [`Rule::parse`] rejects. If Traefik accepts the text, the rule matches at
    /// least the requests that Traefik would match. Otherwise, returns a rule for the host names found in the text, or
    /// `None` if there are none.
    pub(crate) fn conservative(text: &str) -> Option<Rule> {
        let unsupported_rule = Rule::Unsupported(text.to_owned());
        let has_only_hosts =
            || !text.contains('!') && text.matches('(').count() == text.to_ascii_lowercase().matches("host(").count();
        match Rule::parse_with(text, true, Rule::condition) {
            Ok(rule) => Some(Rule::All(vec![rule, unsupported_rule])),
            Err(RuleError::TooLarge) if !has_only_hosts() => Some(unsupported_rule),
            Err(_) => {
                let hosts = hosts_in(text);
                (!hosts.is_empty()).then(|| Rule::All(vec![Rule::Any(hosts), unsupported_rule]))
            }
        }
    }

    /// Unwraps an `All` or `Any` with a single element.
    pub(crate) fn simplified(self) -> Rule {
        match self {
            Rule::All(mut rules) | Rule::Any(mut rules) if rules.len() == 1 => rules.remove(0),
            rule => rule,
        }
    }
}

/// Returns a host rule for each word in `text` that looks like a host name.
fn hosts_in(text: &str) -> Vec<Rule> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && !"-._*".contains(character));
    words.filter(|word| word.contains('.')).filter_map(|word| word.parse().ok()).map(Rule::Host).collect()
}

/// Builds the rule for a matcher with invalid or unsupported values. A route with such a rule rejects every request
/// that it might match.
fn unsupported(name: &str, values: &[String]) -> Rule {
    Rule::Unsupported(format!("{name}({})", values.join(", ")))
}

/// Builds a rule that matches if any of the compiled values does.
fn any_pattern(name: &str, values: &[String], compile: fn(&str) -> Option<Pattern>) -> Rule {
    let patterns: Option<Vec<Rule>> = values.iter().map(|value| compile(value).map(Rule::Pattern)).collect();
    let patterns = patterns.filter(|patterns| !patterns.is_empty());
    patterns.map_or_else(|| unsupported(name, values), |patterns| Rule::Any(patterns).simplified())
}

/// Builds the rule for an unsupported host matcher. A route with such a rule rejects only the requests for the hosts in
/// `values`.
fn unsupported_hosts(name: &str, values: &[String]) -> Rule {
    let hosts = |value: &String| match value.parse() {
        Ok(host) => vec![Rule::Host(host)],
        Err(_) if value == "*" => vec![Rule::All(Vec::new())],
        Err(_) => hosts_in(value),
    };
    Rule::All(vec![Rule::Any(values.iter().flat_map(hosts).collect()), Rule::Unsupported(name.to_owned())])
}

/// Skips white space and comments: Traefik parses a rule as a Go expression.
fn skip_space(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let block = text.strip_prefix("/*").and_then(|rest| rest.split_once("*/"));
        let line = || text.strip_prefix("//").map(|rest| rest.split_once('\n').unwrap_or_default());
        let Some((_, rest)) = block.or_else(line) else { return text };
        text = rest;
    }
}

fn is_any_host(pattern: &str) -> bool {
    let named = pattern.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')?.split_once(':'));
    let pattern = named.map_or(pattern, |(_, pattern)| pattern);
    ANY_HOST.contains(&pattern.trim_start_matches('^').trim_end_matches('$'))
}

/// Converts `HostRegexp` values to host rules. Returns `None` if a value has no equivalent host or wildcard.
fn host_patterns(values: &[String]) -> Option<Vec<Rule>> {
    // In the templates of Traefik 1 and 2, text outside braces is literal.
    let has_braces = values.iter().any(|value| value.starts_with('{'));
    let literal = |value: &String| value.parse().ok().filter(|host: &Host| has_braces && !host.is_wildcard());
    // Keep both the wildcard host and the original pattern. The wildcard selects the certificate. The pattern is still
    // needed because it may match fewer hosts: for example, `[a-z]+` matches no digits.
    let exact =
        |value: &String| Some(Rule::All(vec![Rule::Host(wildcard(value)?), Rule::Pattern(Pattern::host(value)?)]));
    let hosts = values.iter().map(|value| exact(value).or_else(|| literal(value).map(Rule::Host)));
    hosts.collect::<Option<Vec<Rule>>>().filter(|hosts| !hosts.is_empty())
}

/// Returns true if the pattern is a common way to match one DNS label.
fn matches_any_label(pattern: &str) -> bool {
    let letters = pattern.strip_prefix('[').and_then(|rest| rest.strip_suffix("]+"));
    pattern == "[^.]+"
        || letters.is_some_and(|letters| {
            let others = LABEL_CHAR_CLASSES.iter().fold(letters.to_owned(), |rest, known| rest.replace(known, ""));
            others.is_empty() && (letters.contains("a-z") || letters.contains("\\w"))
        })
}

/// Converts a pattern to a wildcard host: `{sub:[a-z]+}.example.org`, or `^[a-z]+\.example\.org$` in Traefik 3, becomes
/// `*.example.org`.
fn wildcard(pattern: &str) -> Option<Host> {
    let rest = match pattern.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        Some((part, rest)) => {
            let (_, part) = part.split_once(':')?;
            rest.strip_prefix('.').filter(|_| matches_any_label(part))?.to_owned()
        }
        None => {
            let pattern = pattern.strip_prefix('^')?.strip_suffix('$')?.replace("[.]", "\\.");
            let (part, rest) = pattern.split_once("\\.")?;
            // Every dot must be escaped.
            (matches_any_label(part) && !rest.replace("\\.", "").contains('.')).then(|| rest.replace("\\.", "."))?
        }
    };
    format!("*.{rest}").parse().ok()
}

/// Builds a matcher from its name and values.
type MatcherBuilder = fn(&str, &[String]) -> Result<Rule, RuleError>;

/// A recursive-descent parser for rules.
struct RuleParser<'a> {
    rest: &'a str,
    depth: usize,
    /// If true, a value that only Traefik accepts is not an error. It produces an unsupported matcher instead.
    is_lenient: bool,
    matcher: MatcherBuilder,
}

impl<'a> RuleParser<'a> {
    fn missing(&self, expected: &'static str) -> RuleError {
        let rest: String = skip_space(self.rest).chars().take(40).collect();
        if rest.is_empty() { RuleError::MissingAtEnd(expected) } else { RuleError::Missing { expected, rest } }
    }

    fn consume(&mut self, token: &str) -> bool {
        let found = skip_space(self.rest).strip_prefix(token);
        found.inspect(|rest| self.rest = rest).is_some()
    }

    fn parse_or(&mut self) -> Result<Rule, RuleError> {
        let mut rules = vec![self.parse_and()?];
        while self.consume("||") {
            rules.push(self.parse_and()?);
        }
        Ok(Rule::Any(rules).simplified())
    }

    fn parse_and(&mut self) -> Result<Rule, RuleError> {
        let mut rules = vec![self.parse_operand()?];
        while self.consume("&&") {
            rules.push(self.parse_operand()?);
        }
        Ok(Rule::All(rules).simplified())
    }

    fn parse_operand(&mut self) -> Result<Rule, RuleError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(RuleError::TooLarge);
        }
        let rule = if self.consume("!") {
            Rule::Not(Box::new(self.parse_operand()?))
        } else if self.consume("(") {
            let rule = self.parse_or()?;
            if !self.consume(")") {
                return Err(self.missing("`)`"));
            }
            rule
        } else {
            self.parse_matcher()?
        };
        self.depth -= 1;
        Ok(rule)
    }

    fn parse_matcher(&mut self) -> Result<Rule, RuleError> {
        let rest = skip_space(self.rest);
        let end = rest.find(|character: char| !character.is_ascii_alphanumeric()).unwrap_or(rest.len());
        let (name, rest) = rest.split_at(end);
        if name.is_empty() {
            return Err(self.missing("a matcher such as Host(`app.example.org`)"));
        }
        self.rest = rest;
        if !self.consume("(") {
            return Err(self.missing("`(`"));
        }
        let mut values = Vec::new();
        while !self.consume(")") {
            if !values.is_empty() && !self.consume(",") {
                return Err(self.missing("`)`"));
            }
            if !values.is_empty() && self.consume(")") {
                break;
            }
            values.push(self.parse_value()?);
        }
        if values.contains(&None) {
            return Ok(Rule::Unsupported(name.to_owned()));
        }
        let values: Vec<String> = values.into_iter().flatten().collect();
        match (self.matcher)(name, &values) {
            Err(RuleError::Host(_)) if self.is_lenient => Ok(unsupported_hosts(name, &values)),
            Err(RuleError::Path(path)) if self.is_lenient && path.starts_with('/') => {
                let start = |value: &String| normal_path(value.split('%').next()?).map(Rule::PathPrefix);
                Ok(Rule::All(vec![
                    Rule::Any(values.iter().filter_map(start).collect()),
                    Rule::Unsupported(name.to_owned()),
                ]))
            }
            result => result,
        }
    }

    /// Parses a string in backticks, or in double quotes with backslash escapes. Returns `None` for a string with a
    /// numeric escape such as `\x61`.
    fn parse_value(&mut self) -> Result<Option<String>, RuleError> {
        let rest = skip_space(self.rest);
        let mut chars = rest.char_indices();
        let quote = match chars.next() {
            Some((_, quote @ ('`' | '"'))) => quote,
            _ => return Err(self.missing("a value in backticks")),
        };
        let (mut value, mut is_exact) = (String::new(), true);
        while let Some((at, character)) = chars.next() {
            match character {
                _ if character == quote => {
                    self.rest = rest.get(at + character.len_utf8()..).unwrap_or_default();
                    return Ok(is_exact.then_some(value));
                }
                '\\' if quote == '"' => {
                    let escaped = chars.next().map(|(_, character)| character);
                    is_exact &= !matches!(escaped, Some('x' | 'u' | 'U' | '0'..='7'));
                    value.extend(escaped);
                }
                character => value.push(character),
            }
        }
        Err(self.missing("the closing quote"))
    }
}

#[cfg(test)]
mod tests {
    use super::{RouteRequest, Rule};
    use proptest::prelude::*;

    fn rule_matches(rule: &str, host: &str, path: &str) -> bool {
        Rule::parse(rule).unwrap().matches(&RouteRequest::new(host, path, "GET"))
    }

    #[test]
    fn operators_have_go_precedence() {
        let rule = "Host(`a.org`) || Host(`b.org`) && PathPrefix(`/x`)";
        for (host, path, expected) in
            [("a.org", "/", true), ("a.org", "/x", true), ("b.org", "/", false), ("b.org", "/xy", true)]
        {
            assert_eq!(rule_matches(rule, host, path), expected, "{host}{path}");
        }
        let rule = "(Host(`a.org`) || host(\"b.org\")) && !PathPrefix(`/x`)&&METHOD(`get`)";
        for (host, path, expected) in
            [("A.org", "/", true), ("a.org", "/x", false), ("b.org", "/", true), ("c.org", "/", false)]
        {
            assert_eq!(rule_matches(rule, host, path), expected, "{host}{path}");
        }
        assert!(rule_matches("Host(`a.org`, `b.org`)", "b.org", "/"), "Traefik 2 allows several values");
    }

    #[test]
    fn hosts_excludes_negated_hosts() {
        for (rule, hosts, names_hosts) in [
            ("Host(`a.org`) && Path(`/x`)", "a.org", true),
            ("Host(`a.org`) || Path(`/x`)", "a.org", false),
            ("Host(`b.org`) || Host(`a.org`) && !Host(`c.org`)", "b.org a.org", true),
            ("!Host(`a.org`)", "", false),
        ] {
            let parsed = Rule::parse(rule).unwrap();
            let found: Vec<String> = parsed.hosts().into_iter().map(ToString::to_string).collect();
            assert_eq!((found.join(" ").as_str(), parsed.names_hosts()), (hosts, names_hosts), "{rule}");
        }
    }

    #[test]
    fn unsupported_matcher_may_match() {
        for (rule, path, expected) in [
            ("ClientIP(`10.0.0.0/88`)", "/", true),
            ("!ClientIP(`10.0.0.0/88`)", "/", true),
            ("PathPrefix(`/x`) && !ClientIP(`10.0.0.0/88`)", "/", false),
            ("PathPrefix(`/x`) || ClientIP(`10.0.0.0/88`)", "/", true),
            ("PathPrefix(`/{x:a(}`) && Path(`/x`)", "/", false),
            ("HostRegexp(`{host:.+}`)", "/", true),
            ("hostregexp(`{host:[a-z-.]+}`)", "/", true),
        ] {
            assert_eq!(rule_matches(rule, "a.org", path), expected, "{rule}");
            assert_eq!(
                Rule::parse(rule).unwrap().unsupported_matcher().is_none(),
                rule.to_lowercase().starts_with("hostregexp"),
                "{rule}"
            );
        }
        assert!(rule_matches("Path(`/ü`)", "a.org", "/%C3%BC"), "the rule's path is normalized");
    }

    #[test]
    fn common_host_patterns_become_wildcards() {
        for (pattern, expected) in [
            ("{sub:[a-z]+}.a.org", true),
            (r"^[a-z0-9-]+\.a\.org$", true),
            ("^[A-Za-z0-9-]+[.]a[.]org$", true),
            (r"^[\w-]+\.a\.org$", true),
            (r"^[^.]+\.a\.org$", true),
            ("b.org`, `{sub:[a-z]+}.a.org", true),
            ("x.a.org", false),
            ("{sub:.+}.a.org", false),
            ("^[0-9]+[.]a[.]org$", false),
            ("{sub:[a-z]{3}}.a.org", false),
            ("{sub:[a-z]+}-x.a.org", false),
            (r"^[a-z]+.a\.org$", false),
            (r"^[a-z]+\.(a|b)\.org$", false),
        ] {
            let rule = Rule::parse(&format!("HostRegexp(`{pattern}`)")).unwrap();
            assert_eq!(rule.names_hosts(), expected, "{pattern}");
            let matches = |host| rule.matches(&RouteRequest::new(host, "/", "GET"));
            assert!(["x.a.org", "1.a.org", "xyz.a.org", "y-x.a.org"].into_iter().any(matches), "{pattern}");
            assert!(!expected || matches("x.a.org"), "{pattern}");
            assert!(!matches("x.example.com"), "{pattern}");
        }
        assert!(!rule_matches("HostRegexp(`{s:[a-z]+}.a.org`)", "a.org", "/"));
    }

    #[test]
    fn errors_give_position_and_cause() {
        let deep = format!("{}Path(`/`)", "!".repeat(40));
        for (rule, expected_text) in [
            ("", "a matcher such as Host(`app.example.org`) is missing at the end"),
            ("Host(a.org)", "a value in backticks is missing at `a.org)`"),
            ("Host('a.org')", "a value in backticks"),
            ("Host(`a.org)", "the closing quote is missing"),
            ("Host()", "`Host` needs a value, such as Host(`app.example.org`)"),
            ("Host(`a.org`) Path(`/`)", "`&&` or `||` is missing at `Path(`/`)`"),
            ("(Host(`a.org`)", "`)` is missing at the end"),
            ("HostSNI(`*`)", "unknown matcher `HostSNI`"),
            ("PathPrefix(`x`)", "`x` is not a valid path"),
            ("Host(`a b`)", "is not a valid host name"),
            (&deep, "more than 32 levels"),
        ] {
            let error = Rule::parse(rule).unwrap_err().to_string();
            assert!(error.contains(expected_text), "{rule}: {error}");
        }
    }

    proptest! {
        #[test]
        fn parser_never_panics(text in "(Host|Path|[(`\"!&|, )\\\\]|/|a\\.org|ü){0,24}") {
            if let Ok(rule) = Rule::parse(&text) {
                rule.matches(&RouteRequest::new("a.org", "/", "GET"));
            }
        }
    }
}
