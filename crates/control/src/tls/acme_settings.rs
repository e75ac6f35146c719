//! The swarm's ACME settings for DNS-01 challenges and external account binding. They are stored as labels on the
//! swarm.

use crate::tls::acme_credentials::{DnsCredentials, ExternalAccount, ProviderKind};
use model::ClusterSpec;
use routes::Host;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use store::{Kind, Snapshot};

/// The label that selects the DNS provider.
pub const PROVIDER_LABEL: &str = labels::ACME_DNS_PROVIDER;
/// The label that names the secret with the DNS provider's credentials.
pub const DNS_SECRET_LABEL: &str = labels::ACME_DNS_SECRET;
/// The label that lists recursive resolvers.
pub const RESOLVERS_LABEL: &str = labels::ACME_DNS_RESOLVERS;
/// The label that lists wildcard names to order certificates for.
pub const WILDCARDS_LABEL: &str = labels::ACME_WILDCARDS;
/// The label that names the secret for external account binding.
pub const EAB_SECRET_LABEL: &str = labels::ACME_EAB_SECRET;
/// All labels of these settings.
pub const LABELS: [&str; 5] = [PROVIDER_LABEL, DNS_SECRET_LABEL, RESOLVERS_LABEL, WILDCARDS_LABEL, EAB_SECRET_LABEL];
/// The default port of DNS servers.
pub const DNS_PORT: u16 = 53;
/// The maximum number of resolvers.
pub const RESOLVERS_MAX: usize = 4;
const WILDCARDS_MAX: usize = 100;

/// The parsed labels. An empty label is treated as unset.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AcmeSettings {
    /// The DNS provider and the name of its secret.
    pub dns: Option<(ProviderKind, String)>,
    /// The recursive resolvers. If there are none, the leader uses those of its host.
    pub resolvers: Vec<SocketAddr>,
    /// The wildcard names that get a certificate even if no route lists them.
    pub wildcards: Vec<Host>,
    /// The name of the secret for external account binding.
    pub eab_secret: Option<String>,
}

/// The settings that a user has given a value, even an invalid one.
#[derive(Debug, Clone, Copy)]
pub struct Requested {
    /// A DNS provider.
    pub provider: bool,
    /// Wildcard names.
    pub wildcards: bool,
    /// A secret for external account binding.
    pub eab_secret: bool,
}

impl AcmeSettings {
    /// Returns which settings the swarm has.
    pub fn requested(spec: &ClusterSpec) -> Requested {
        let has = |label: &str| spec.labels.get(label).is_some_and(|value| !matches!(value.as_str(), "" | "off"));
        let wildcards = spec.labels.get(WILDCARDS_LABEL).is_some_and(|value| !value.is_empty());
        Requested { provider: has(PROVIDER_LABEL), wildcards, eab_secret: has(EAB_SECRET_LABEL) }
    }

    /// Returns the settings that are in effect. If any of them is invalid, the defaults apply to all.
    pub fn of(snapshot: &Snapshot) -> AcmeSettings {
        snapshot.cluster().and_then(|cluster| AcmeSettings::from_labels(&cluster.spec.labels).ok()).unwrap_or_default()
    }

    /// Parses the swarm's labels.
    ///
    /// # Errors
    /// Fails with a message for the user if a label is invalid or requires another one.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<AcmeSettings, String> {
        let get = |label: &str| labels.get(label).map(|value| value.trim()).filter(|value| !value.is_empty());
        let invalid = |label: &str, expected: &str| {
            let value = get(label).unwrap_or_default();
            format!("invalid value {value:?} for the swarm label {label}: expected {expected}")
        };
        let provider = match get(PROVIDER_LABEL) {
            None | Some("off") => None,
            Some("rfc2136" | "dnsupdate") => Some(ProviderKind::Rfc2136),
            Some("cloudflare") => Some(ProviderKind::Cloudflare),
            Some("route53") => Some(ProviderKind::Route53),
            Some("httpreq") => Some(ProviderKind::HttpHook),
            Some(_) => return Err(invalid(PROVIDER_LABEL, "cloudflare, route53, rfc2136, httpreq or off")),
        };
        let dns = provider.zip(get(DNS_SECRET_LABEL).map(str::to_owned));
        if provider.is_some() && dns.is_none() {
            return Err("the DNS provider requires credentials: name their secret with --acme-dns-secret".into());
        }
        let resolvers = list(get(RESOLVERS_LABEL), RESOLVERS_MAX, server_address).ok_or_else(|| {
            invalid(RESOLVERS_LABEL, &format!("at most {RESOLVERS_MAX} IP addresses, such as 192.0.2.1,192.0.2.2:53"))
        })?;
        let wildcard = |text: &str| text.parse::<Host>().ok().filter(Host::is_wildcard);
        let wildcards = list(get(WILDCARDS_LABEL), WILDCARDS_MAX, wildcard).ok_or_else(|| {
            invalid(WILDCARDS_LABEL, &format!("names such as *.example.org,*.example.com (at most {WILDCARDS_MAX})"))
        })?;
        if dns.is_none() && !wildcards.is_empty() {
            return Err("wildcards require a DNS provider: set --acme-dns-provider, or clear --acme-wildcards".into());
        }
        Ok(AcmeSettings { dns, resolvers, wildcards, eab_secret: get(EAB_SECRET_LABEL).map(str::to_owned) })
    }

    /// Lists the secrets in use, each with the flag of `swarm update` that names it.
    pub fn secrets(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let dns = self.dns.as_ref().map(|(_, name)| (name.as_str(), "--acme-dns-secret"));
        dns.into_iter().chain(self.eab_secret.as_deref().map(|name| (name, "--acme-eab-secret")))
    }

    /// Returns the DNS provider's credentials, or `None` if there is no provider.
    ///
    /// # Errors
    /// Fails with a message for the user if the secret is missing or invalid.
    pub fn dns_credentials(&self, snapshot: &Snapshot) -> Result<Option<DnsCredentials>, String> {
        let Some((kind, name)) = &self.dns else { return Ok(None) };
        DnsCredentials::parse(*kind, secret_data(snapshot, name)?).map(Some).map_err(invalid_secret(name))
    }

    /// Returns the credentials for external account binding, if it is configured.
    ///
    /// # Errors
    /// Fails with a message for the user if the secret is missing or invalid.
    pub fn external_account(&self, snapshot: &Snapshot) -> Result<Option<ExternalAccount>, String> {
        let Some(name) = &self.eab_secret else { return Ok(None) };
        ExternalAccount::parse(secret_data(snapshot, name)?).map(Some).map_err(invalid_secret(name))
    }

    /// Validates the DNS provider's secret as new input.
    ///
    /// # Errors
    /// Fails with a message for the user if the secret is missing or invalid.
    pub fn check_dns_secret(&self, snapshot: &Snapshot) -> Result<(), String> {
        let Some((_, name)) = &self.dns else { return Ok(()) };
        self.check_secret(name, secret_data(snapshot, name)?)
    }

    /// Validates new data for the secret `name`, if these settings use that secret.
    ///
    /// # Errors
    /// Fails with a message for the user if the data is invalid.
    pub fn check_secret(&self, name: &str, data: &[u8]) -> Result<(), String> {
        if let Some((kind, _)) = self.dns.as_ref().filter(|(_, secret)| secret == name) {
            let credentials = DnsCredentials::parse(*kind, data).map_err(invalid_secret(name))?;
            credentials.check_challenge_ttl().map_err(invalid_secret(name))?;
        }
        if self.eab_secret.as_deref() == Some(name) {
            ExternalAccount::parse(data).map_err(invalid_secret(name))?;
        }
        Ok(())
    }
}

/// Parses the IP address of a DNS server, with an optional port.
pub fn server_address(text: &str) -> Option<SocketAddr> {
    text.parse().ok().or_else(|| Some(SocketAddr::new(text.trim_matches(['[', ']']).parse::<IpAddr>().ok()?, DNS_PORT)))
}

fn list<T>(text: Option<&str>, max: usize, parse: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    let items = text.into_iter().flat_map(|text| text.split(',')).map(|item| parse(item.trim()));
    items.collect::<Option<Vec<T>>>().filter(|items| items.len() <= max)
}

fn invalid_secret(name: &str) -> impl Fn(String) -> String {
    move |reason| format!("invalid ACME credentials in secret {name}: {reason}")
}

fn secret_data<'a>(snapshot: &'a Snapshot, name: &str) -> Result<&'a [u8], String> {
    let secret = snapshot.named(Kind::Secret, name).and_then(|object| object.dependency());
    let payload = secret.and_then(|secret| snapshot.payload(&secret.payload_id()));
    let missing = || format!("secret {name} does not exist: create it with `swarmlite secret create {name} FILE`");
    Ok(payload.ok_or_else(missing)?.data.expose())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_secret_data_needs_a_ttl_that_cloudflare_accepts() {
        let settings = AcmeSettings { dns: Some((ProviderKind::Cloudflare, "dns".into())), ..AcmeSettings::default() };
        assert!(settings.check_secret("dns", b"CF_DNS_API_TOKEN=a\nCF_TTL=30").unwrap_err().contains("Enterprise"));
        assert_eq!(settings.check_secret("dns", b"CF_DNS_API_TOKEN=a\nCF_TTL=60"), Ok(()));
    }

    #[test]
    fn invalid_or_incomplete_labels_are_rejected() {
        let parse = |label: &str, value: &str| AcmeSettings::from_labels(&[(label.into(), value.into())].into());
        for (label, value, expected) in [
            (PROVIDER_LABEL, "gandi", "expected cloudflare, route53"),
            (PROVIDER_LABEL, "route53", "--acme-dns-secret"),
            (RESOLVERS_LABEL, "dns.example.org", "at most 4 IP addresses"),
            (WILDCARDS_LABEL, "example.org", "such as *.example.org"),
            (WILDCARDS_LABEL, "*.example.org", "require a DNS provider"),
        ] {
            assert!(parse(label, value).unwrap_err().contains(expected), "{value}");
            assert_eq!(parse(label, ""), Ok(AcmeSettings::default()));
        }
        let resolvers = parse(RESOLVERS_LABEL, "::1, 192.0.2.1:5353").unwrap().resolvers;
        assert_eq!(format!("{resolvers:?}"), "[[::1]:53, 192.0.2.1:5353]");
    }
}
