//! Finds the hosts that a rule can affect, in the built-in proxy and in Traefik.

use crate::rule::Rule;
use crate::traefik1;
use model::Host;

/// The language of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleSyntax {
    /// The rule of an HTTP router of Traefik 2 or 3.
    Http,
    /// The rule of a TCP router.
    Tcp,
    /// The rule of a frontend of Traefik 1.
    Traefik1,
}

/// Returns all hosts in a rule. They include the negated hosts, because Traefik orders certificates and selects TLS
/// options for those too. Returns `None` if the rule is invalid or unsupported, or may match any other host.
pub fn bound_hosts(syntax: RuleSyntax, text: &str) -> Option<Vec<Host>> {
    let rule = match syntax {
        RuleSyntax::Http => Rule::parse(text).ok()?,
        RuleSyntax::Tcp => Rule::parse_tcp(text).ok()?,
        RuleSyntax::Traefik1 => traefik1::rule(text, &mut Vec::new()).ok()?,
    };
    let mut hosts = Vec::new();
    (rule.names_hosts() && has_plain_variables(text) && collect(&rule, &mut hosts)).then_some(hosts)
}

/// Returns true if each template that begins a value, such as `{sub:[a-z]+}`, has a plain variable name. Traefik 3
/// reads the whole template as a regular expression, in which a name such as `a|.*|b` matches all hosts.
fn has_plain_variables(text: &str) -> bool {
    let is_plain = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let mut templates = text.split(['`', '"']).filter_map(|value| value.strip_prefix('{'));
    templates.all(|template| template.split_once(':').is_some_and(|(name, _)| is_plain(name)))
}

/// Adds the rule's hosts to `hosts`. Returns false for a matcher that is unsupported or stands for all hosts.
fn collect(rule: &Rule, hosts: &mut Vec<Host>) -> bool {
    match rule {
        Rule::Host(host) => {
            hosts.push(host.clone());
            true
        }
        Rule::Not(rule) => collect(rule, hosts),
        Rule::All(rules) | Rule::Any(rules) => !rules.is_empty() && rules.iter().all(|rule| collect(rule, hosts)),
        Rule::Unsupported(_) => false,
        Rule::Path(_) | Rule::PathPrefix(_) | Rule::Method(_) | Rule::ClientIp(_) | Rule::Pattern(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::RuleSyntax::{Http, Tcp, Traefik1};
    use super::bound_hosts;

    #[test]
    fn every_alternative_needs_a_host() {
        for (syntax, rule, expected) in [
            (Http, "Host(`A.org.`) && (Path(`/x`) || Path(`/y`))", Some("a.org")),
            (Http, "Host(`a.org`, `b.org`) && !Host(`c.org`)", Some("a.org b.org c.org")),
            (Http, r"HostRegexp(`^[a-z]+\.a\.org$`)", Some("*.a.org")),
            (Http, "HostRegexp(`{sub:[a-z]+}.a.org`)", Some("*.a.org")),
            (Http, "HostRegexp(`{a|.*|b:[a-z]+}.a.org`)", None),
            (Http, "HostRegexp(`a.org`)", None),
            (Http, "HostRegexp(`.+`)", None),
            (Http, "Host(`a.org`) || Path(`/x`)", None),
            (Http, "!Host(`a.org`)", None),
            (Http, r#"Host(`a.org`) && Host("\x62.org")"#, None),
            (Http, "Host(`a.org`", None),
            (Http, "", None),
            (Tcp, "HostSNI(`a.org`)", Some("a.org")),
            (Tcp, "HostSNI(`*`)", None),
            (Tcp, "HostSNI(`a.org`) && HostSNI(`b.org`, `*`)", None),
            (Traefik1, "Host:a.org,b.org;PathPrefixStrip:/x", Some("a.org b.org")),
            (Traefik1, "PathPrefix:/x", None),
            (Traefik1, "", None),
        ] {
            let hosts = bound_hosts(syntax, rule);
            let hosts = hosts.map(|hosts| hosts.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
            assert_eq!(hosts.as_deref(), expected, "{rule}");
        }
    }
}
