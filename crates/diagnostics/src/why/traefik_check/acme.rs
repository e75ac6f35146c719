//! Compares Traefik's certificate resolvers with the swarm's ACME settings.
//!
//! This is part of `route check`, which reports what would change if the built-in proxy replaced Traefik.

use super::Severity::{Broken, Note};
use super::{Comparison, Finding, shell_word, swarm_update};
use control::acme_settings::AcmeSettings;

/// The known ACME servers, as (host, name for `--acme-server`). The first is Traefik's default.
const SERVERS: [(&str, &str); 4] = [
    ("acme-v02.api.letsencrypt.org", "letsencrypt"),
    ("acme-staging-v02.api.letsencrypt.org", "letsencrypt-staging"),
    ("acme.zerossl.com", "zerossl"),
    ("dv.acme-v02.api.pki.goog", "google"),
];
const DNS_PROVIDERS: [&str; 4] = ["rfc2136", "cloudflare", "route53", "httpreq"];

/// The options of a certificate resolver.
struct Resolver {
    section: String,
    /// The server's name from `SERVERS`, or `None` for any other server. The URL is not kept, because it may contain a
    /// token.
    server: Option<&'static str>,
    email: Option<String>,
    storage: String,
    dns_provider: Option<String>,
    has_eab: bool,
}

/// Returns the ACME findings without adding them to `comparison`. Users apply the fixes in the listed order, and should
/// import their existing certificates before they enable ACME. The caller therefore adds these findings later.
pub(super) fn compare(comparison: &mut Comparison<'_>) -> Vec<Finding> {
    let names = comparison.options.names("certificatesresolvers");
    let mut all: Vec<Resolver> = names.iter().filter_map(|name| Resolver::read(comparison, name)).collect();
    all.sort_by_key(|resolver| (resolver.server == Some("letsencrypt-staging"), resolver.dns_provider.is_none()));
    let Some((main, others)) = all.split_first() else { return Vec::new() };
    comparison.acme_storage = Some(main.storage.clone());
    let (spec, mut findings) = (&comparison.cluster.spec, Vec::new());
    let requested = AcmeSettings::requested(spec);
    if main.has_eab && !requested.eab_secret {
        let command = swarm_update("acme-eab-secret", "SECRET");
        let fix = format!("store LEGO_EAB_KID and LEGO_EAB_HMAC in a secret, then run `{command}`");
        let subject = format!("{}.eab", main.section);
        findings.push(Finding::new(Broken, &subject, "the swarm has no ACME external account binding", fix));
    }
    if let Some(provider) = main.dns_provider.as_deref().filter(|_| !requested.provider) {
        let command = |provider| format!("`{} --acme-dns-secret SECRET`", swarm_update("acme-dns-provider", provider));
        let fix = match DNS_PROVIDERS.contains(&provider) {
            true => format!("store the provider's environment variables in a secret, then run {}", command(provider)),
            false => format!(
                "{provider} is not supported: set up an HTTP hook, store its URL in a secret as HTTPREQ_ENDPOINT, \
                 then run {}",
                command("httpreq")
            ),
        };
        let message = "without an ACME DNS provider, certificates for wildcards and private hosts cannot be renewed";
        findings.push(Finding::new(Broken, &format!("{}.dnschallenge", main.section), message, fix));
    }
    if spec.policy.acme.is_none() {
        let email = main.email.as_deref().map(|email| format!(" --acme-email {}", shell_word(email)));
        let command = swarm_update("acme-server", main.server.unwrap_or("URL")) + &email.unwrap_or_default();
        let fix = if main.server.is_some() {
            command
        } else {
            format!("run `{command}` with the URL from Traefik's caserver option")
        };
        findings.push(Finding::new(Broken, &main.section, "the swarm would not order or renew certificates", fix));
    }
    for other in others {
        let fix = "for hosts that need this resolver, store certificates in secrets labeled swarmlite.certificate=yes";
        findings.push(Finding::new(Note, &other.section, "the swarm uses one ACME configuration for all hosts", fix));
    }
    findings
}

// === impl Resolver ===

impl Resolver {
    fn read(comparison: &mut Comparison<'_>, name: &str) -> Option<Resolver> {
        let options = &mut comparison.options;
        if !options.names(&format!("certificatesresolvers.{name}")).contains("acme") {
            return None;
        }
        let section = format!("certificatesresolvers.{name}.acme");
        let [url, email, storage, dns_provider] = ["caserver", "email", "storage", "dnschallenge.provider"]
            .map(|option| options.take(&format!("{section}.{option}")));
        let known =
            SERVERS.iter().find(|(host, _)| url.as_ref().is_none_or(|url| url.split('/').nth(2) == Some(*host)));
        let has_eab = options.take_section(&format!("{section}.eab"));
        for challenge in ["httpchallenge", "tlschallenge", "dnschallenge"] {
            options.take_section(&format!("{section}.{challenge}"));
        }
        options.take(&section);
        let storage = storage.unwrap_or_else(|| "acme.json".to_owned());
        Some(Resolver { section, server: known.map(|(_, name)| *name), email, storage, dns_provider, has_eab })
    }
}
