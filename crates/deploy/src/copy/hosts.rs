//! Finds the hosts in a service's routes, and gives each a name below the preview domain.

use docker_api::ServiceSpec;
use model::StackCopy;
use routes::{Host, NativeRoute, RuleSyntax, bound_hosts};
use std::collections::BTreeMap;
use std::ops::Range;

/// The hosts of a copy.
pub(super) struct Hosts {
    main: Host,
    /// The replacement of each host in the Compose file.
    pub(super) renamed: BTreeMap<String, Host>,
}

/// Returns the host `STACK.DOMAIN`, with `suffix` after the stack's name.
pub(super) fn own_host(stack: &str, domain: &str, suffix: &str) -> Result<Host, String> {
    if domain.is_empty() {
        return Err(
            "the swarm has no domain for the hosts of copies: an administrator can set one with `swarmlite swarm \
                    update --policy preview-domain=DOMAIN`"
                .to_owned(),
        );
    }
    let text = format!("{stack}{suffix}.{domain}");
    let host = text.parse::<Host>().ok().filter(|host| StackCopy::may_use_host(stack, domain, &host.to_string()));
    host.ok_or_else(|| {
        format!(
            "{text} cannot be a host: use a lowercase stack name that leaves at most 63 characters before the domain"
        )
    })
}

/// Splits the lowercase label `traefik.http.SECTION.NAME.OPTION`.
pub(super) fn traefik_object(label: &str) -> Option<(&str, &str, &str)> {
    let mut parts = label.strip_prefix("traefik.http.")?.splitn(3, '.');
    Some((parts.next()?, parts.next()?, parts.next()?))
}

/// Returns the syntax of a label's value, if it is the rule of an HTTP route.
pub(super) fn rule_syntax(label: &str) -> Option<RuleSyntax> {
    let label = label.to_ascii_lowercase();
    match traefik_object(&label) {
        Some(("routers", _, "rule")) => Some(RuleSyntax::Http),
        Some(_) => None,
        None => (label.starts_with("traefik.") && label.ends_with(".frontend.rule")).then_some(RuleSyntax::Traefik1),
    }
}

/// Returns the hosts that a service's routes name, in the order of its labels.
pub(super) fn hosts_of(spec: &ServiceSpec) -> Vec<String> {
    let mut hosts: Vec<Host> = Vec::new();
    for (label, value) in &spec.labels {
        if label == labels::ROUTE {
            hosts.extend(value.split(',').filter_map(|route| Some(route.trim().parse::<NativeRoute>().ok()?.host)));
        } else if let Some(syntax) = rule_syntax(label) {
            hosts.extend(host_matchers(syntax, value).into_iter().flat_map(|(_, hosts)| hosts));
        }
    }
    hosts.iter().map(ToString::to_string).collect()
}

/// Returns the position and the hosts of each host matcher in a rule. Most regular expressions have no hosts.
fn host_matchers(syntax: RuleSyntax, rule: &str) -> Vec<(Range<usize>, Vec<Host>)> {
    let is_host = |text: &str| text.trim_start().get(..4).is_some_and(|start| start.eq_ignore_ascii_case("host"));
    let mut found: Vec<Range<usize>> = Vec::new();
    if syntax == RuleSyntax::Traefik1 {
        let mut start = 0;
        for part in rule.split(';') {
            found.extend(is_host(part).then_some(start..start + part.len()));
            start += part.len() + 1;
        }
    } else {
        let (mut quote, mut matcher): (Option<char>, Option<usize>) = (None, None);
        for (at, character) in rule.char_indices() {
            match (quote, character) {
                (Some(open), _) => quote = (character != open).then_some(open),
                (None, '`' | '"') => quote = Some(character),
                (None, '(') => {
                    let start = rule[..at].trim_end().trim_end_matches(|c: char| c.is_ascii_alphanumeric()).len();
                    matcher = is_host(&rule[start..at]).then_some(start);
                }
                (None, ')') => found.extend(matcher.take().map(|start| start..at + 1)),
                (None, _) => {}
            }
        }
    }
    found.into_iter().map(|at| (at.clone(), bound_hosts(syntax, &rule[at]).unwrap_or_default())).collect()
}

fn first_label(host: &str) -> &str {
    host.split('.').next().unwrap_or_default()
}

// === impl Hosts ===

impl Hosts {
    /// Names the hosts in `found`. The first becomes `STACK.DOMAIN`. Each other one becomes `STACK-NAME.DOMAIN`, where
    /// the name is its first label, or all its labels if another host starts alike. A host of the copy stays as it is.
    pub(super) fn new(stack: &str, domain: &str, found: &[String]) -> Result<Hosts, String> {
        let main = own_host(stack, domain, "")?;
        let (mut renamed, mut others): (BTreeMap<String, Host>, Vec<&String>) = (BTreeMap::new(), Vec::new());
        for host in found {
            match host.parse::<Host>() {
                Ok(own) if StackCopy::may_use_host(stack, domain, host) => {
                    renamed.insert(host.clone(), own);
                }
                _ if others.contains(&host) => {}
                _ => others.push(host),
            }
        }
        if !others.is_empty() && !renamed.contains_key(&main.to_string()) {
            renamed.insert(others.remove(0).clone(), main.clone());
        }
        for &host in &others {
            let is_unique = !others.iter().any(|&other| other != host && first_label(other) == first_label(host));
            let name = if is_unique { first_label(host) } else { host.as_str() };
            let own = own_host(stack, domain, &format!("-{}", name.replace('*', "any").replace('.', "-")))?;
            if let Some((other, _)) = renamed.iter().find(|(_, taken)| **taken == own) {
                return Err(format!("the hosts {other} and {host} would both become {own}: change one of them"));
            }
            renamed.insert(host.clone(), own);
        }
        Ok(Hosts { main, renamed })
    }

    /// Returns the replacement of a host.
    pub(super) fn get(&self, host: &Host) -> &Host {
        self.renamed.get(&host.to_string()).unwrap_or(&self.main)
    }

    /// Returns a rule that matches only the copy's hosts, or `None` if the rule is invalid or unsupported. A rule that
    /// could match any host is limited to the main host.
    pub(super) fn in_rule(&self, syntax: RuleSyntax, rule: &str) -> Option<String> {
        let is_traefik1 = syntax == RuleSyntax::Traefik1;
        let matcher = |hosts: &[Host]| {
            let names: Vec<String> = hosts.iter().map(|host| self.get(host).to_string()).collect();
            let names = if names.is_empty() { vec![self.main.to_string()] } else { names };
            match (is_traefik1, names.len()) {
                (true, _) => format!("Host:{}", names.join(",")),
                (false, 1) => format!("Host(`{}`)", names.concat()),
                // Traefik 3 accepts only one host in a matcher.
                (false, _) => format!("(Host(`{}`))", names.join("`) || Host(`")),
            }
        };
        let mut text = rule.to_owned();
        for (at, hosts) in host_matchers(syntax, rule).into_iter().rev() {
            text.replace_range(at, &matcher(&hosts));
        }
        if bound_hosts(syntax, &text).is_none() {
            let main = matcher(&[]);
            text = if is_traefik1 { format!("{main};{text}") } else { format!("{main} && ({text})") };
        }
        let is_own = |host: &Host| *host == self.main || self.renamed.values().any(|own| own == host);
        bound_hosts(syntax, &text)?.iter().all(is_own).then_some(text)
    }

    /// Replaces the hosts in any text, such as a URL or a regular expression.
    pub(super) fn in_text(&self, text: &str) -> String {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.\\".contains(c);
        let replace = |piece: &str| {
            let word = piece.trim_end_matches(is_separator).trim_end_matches('\\');
            match self.renamed.get(&word.replace("\\.", ".").to_ascii_lowercase()) {
                // A word without a dot is more likely a path or a name.
                Some(own) if word.contains('.') => format!("{own}{}", &piece[word.len()..]),
                _ => piece.to_owned(),
            }
        };
        text.split_inclusive(is_separator).map(replace).collect()
    }
}
