//! Splits the keys of Traefik labels, for the checks that keep grants and stack copies away from other stacks' routes.
//! These checks cover every label that Traefik reads, including those that the built-in proxy does not support.

use routes::{Labels, RuleSyntax};
use std::fmt;

const PREFIX: &str = "traefik.";
/// The maximum number of characters of a key in a message.
const SHOWN_CHARS_MAX: usize = 255;

/// The labels that tell Traefik whether and how to reach the service. A network only selects one of the service's own
/// addresses.
pub const DISCOVERY: &str = "enable tags constraint-label docker.network docker.lbswarm swarm.network swarm.lbswarm";

/// A Traefik label. It displays as its key, because its value may be a credential.
pub struct Label<'a> {
    /// The key as the user wrote it.
    original: &'a str,
    /// The lowercase key without `traefik.`.
    pub key: String,
    /// The value.
    pub value: &'a str,
}

impl<'a> Label<'a> {
    /// Returns the Traefik labels among `labels`.
    pub fn all(labels: &'a Labels) -> Vec<Label<'a>> {
        let parsed = labels.iter().filter_map(|(original, value)| {
            let (start, key) = original.split_at_checked(PREFIX.len())?;
            start.eq_ignore_ascii_case(PREFIX).then(|| Label { original, key: key.to_ascii_lowercase(), value })
        });
        parsed.collect()
    }

    /// Splits a key of Traefik 2 or 3 into its protocol, section, name and option.
    pub fn object(&self) -> Option<(&str, &str, &str, &str)> {
        let mut parts = self.key.splitn(4, '.');
        let protocol = parts.next().filter(|protocol| matches!(*protocol, "http" | "tcp"))?;
        Some((protocol, parts.next()?, parts.next()?, parts.next()?))
    }

    /// Splits a key of Traefik 1 into its segment, which may be empty, and its option.
    pub fn segment(&self) -> Option<(&str, &str)> {
        match self.key.split_once('.') {
            Some(("http" | "tcp" | "udp" | "tls", _)) => None,
            _ if is_listed(DISCOVERY, &self.key) => None,
            Some(("frontend" | "backend", _)) | None => Some(("", self.key.as_str())),
            named => named,
        }
    }

    /// Returns the syntax of the value, if it is a rule.
    pub fn rule_syntax(&self) -> Option<RuleSyntax> {
        match (self.object(), self.segment()) {
            (Some(("http", "routers", _, "rule")), _) => Some(RuleSyntax::Http),
            (Some(("tcp", "routers", _, "rule")), _) => Some(RuleSyntax::Tcp),
            (_, Some((_, "frontend.rule"))) => Some(RuleSyntax::Traefik1),
            _ => None,
        }
    }
}

impl fmt::Display for Label<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.original.chars().take(SHOWN_CHARS_MAX).map(|c| if c.is_ascii_graphic() { c } else { '?' });
        f.write_str(&shown.collect::<String>())
    }
}

/// Splits a list at its commas, and skips empty items.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Returns true if `option` matches one of the patterns in `list`, in which `*` matches one part of a key.
pub fn is_listed(list: &str, option: &str) -> bool {
    list.split_whitespace().any(|pattern| {
        let mut parts = option.split('.');
        let mut expected = pattern.split('.');
        expected.all(|wanted| parts.next().is_some_and(|part| wanted == "*" || wanted == part))
            && parts.next().is_none()
    })
}
