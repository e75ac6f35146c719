//! Parses the secrets that ACME uses: DNS provider credentials and external account binding (EAB) keys.
//!
//! A secret has `KEY=VALUE` lines with the variable names of lego, Traefik's ACME library. Other variables are ignored,
//! so that Traefik's environment file works unchanged. To keep credentials out of logs, errors never quote a value and
//! the credential types do not implement `Debug`.

use crate::backup_settings::env_file;
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};
use std::collections::BTreeMap;
use std::time::Duration;

/// The error for an attempt to manage address records through the `httpreq` provider.
pub const HOOK_WITHOUT_ADDRESSES: &str = "the DNS provider httpreq can change only TXT records: for DNS failover, set \
                                          --acme-dns-provider to cloudflare, route53 or rfc2136";

const TTL_DEFAULT: u32 = 120;
const TTL_MAX: u32 = 86_400;
/// The shortest TTL that Cloudflare accepts on every plan. Enterprise plans allow 30 seconds.
const CLOUDFLARE_TTL_MIN: u32 = 60;
/// The TTL value that lets Cloudflare choose.
const CLOUDFLARE_TTL_AUTOMATIC: u32 = 1;
const PROPAGATION_SECONDS_DEFAULT: u32 = 120;
const PROPAGATION_SECONDS_MAX: u32 = 3600;
/// Alternative variable name prefixes that lego accepts, as `(alias, canonical prefix)`.
const ALIASES: [(&str, &str); 3] =
    [("CLOUDFLARE_EMAIL", "CF_API_EMAIL"), ("CLOUDFLARE_", "CF_"), ("DNSUPDATE_", "RFC2136_")];

/// A supported DNS provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProviderKind {
    /// A server that accepts dynamic updates.
    Rfc2136,
    /// Cloudflare.
    Cloudflare,
    /// Amazon Route 53.
    Route53,
    /// A server that implements lego's `httpreq` protocol.
    HttpHook,
}

/// The content of a DNS provider's secret.
pub struct DnsCredentials {
    /// The provider's address and keys.
    pub provider: Provider,
    /// The configured TTL of challenge records, in seconds.
    ttl: u32,
    /// How long a record may take to reach the zone's name servers.
    pub propagation_timeout: Duration,
    /// Whether a CNAME record can delegate a challenge to another name.
    pub follows_cnames: bool,
}

/// The address and keys of a DNS provider.
#[allow(missing_docs)] // the variants are those of `ProviderKind`
pub enum Provider {
    Rfc2136(Rfc2136Config),
    Cloudflare(CloudflareConfig),
    Route53(Route53Config),
    HttpHook(HttpHookConfig),
}

/// The configuration for dynamic updates.
pub struct Rfc2136Config {
    /// The primary server, as `HOST` or `HOST:PORT`.
    pub server: String,
    /// The name of the TSIG key.
    pub key_name: String,
    /// The key's algorithm.
    pub algorithm: TsigAlgorithm,
    /// The decoded key.
    pub key: Vec<u8>,
}

/// The hash function of a TSIG key's HMAC.
#[derive(Clone, Copy)]
#[allow(missing_docs)] // the variants are standard names
pub enum TsigAlgorithm {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

/// The configuration for Cloudflare.
pub struct CloudflareConfig {
    /// The API's base URL.
    pub endpoint: String,
    /// The headers that authenticate requests for records.
    pub record_headers: Vec<(&'static str, String)>,
    /// The headers that authenticate the search for a zone.
    pub zone_headers: Vec<(&'static str, String)>,
}

/// The configuration for Route 53.
pub struct Route53Config {
    /// The API's base URL.
    pub endpoint: String,
    /// The ID of the access key.
    pub access_key_id: String,
    /// The secret access key.
    pub secret_access_key: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
    /// The hosted zone, or `None` to find it by name.
    pub hosted_zone_id: Option<String>,
    /// Whether the hosted zone is a private one.
    pub is_private_zone: bool,
}

/// The configuration for an HTTP hook.
pub struct HttpHookConfig {
    /// The URL to which `/present` and `/cleanup` are appended.
    pub endpoint: String,
    /// The user and password for basic authentication.
    pub login: Option<(String, String)>,
    /// Whether the hook receives the raw ACME challenge (domain, token and key authorization) instead of the DNS
    /// record.
    pub is_raw: bool,
}

/// The credentials that bind a new ACME account to a customer account of the CA (RFC 8555, 7.3.4).
pub struct ExternalAccount {
    /// The key identifier.
    pub key_id: String,
    /// The decoded MAC key.
    pub key: Vec<u8>,
}

/// The non-empty variables of a secret.
struct Variables(BTreeMap<String, String>);

impl DnsCredentials {
    /// Parses the data of a secret.
    ///
    /// # Errors
    /// Fails with the reason if a variable is missing or invalid.
    pub fn parse(kind: ProviderKind, data: &[u8]) -> Result<DnsCredentials, String> {
        let variables = Variables::parse(data)?;
        let (prefix, provider) = match kind {
            ProviderKind::Rfc2136 => ("RFC2136", Provider::Rfc2136(variables.rfc2136()?)),
            ProviderKind::Cloudflare => ("CF", Provider::Cloudflare(variables.cloudflare()?)),
            ProviderKind::Route53 => ("AWS", Provider::Route53(variables.route53()?)),
            ProviderKind::HttpHook => ("HTTPREQ", Provider::HttpHook(variables.http_hook()?)),
        };
        let timeout = variables.seconds(&format!("{prefix}_PROPAGATION_TIMEOUT"), PROPAGATION_SECONDS_MAX)?;
        Ok(DnsCredentials {
            provider,
            ttl: variables.seconds(&format!("{prefix}_TTL"), TTL_MAX)?.unwrap_or(TTL_DEFAULT),
            propagation_timeout: Duration::from_secs(timeout.unwrap_or(PROPAGATION_SECONDS_DEFAULT).into()),
            follows_cnames: !variables.is_true("LEGO_DISABLE_CNAME_SUPPORT"),
        })
    }

    /// Returns the TTL of challenge records, in seconds. A configured TTL that Cloudflare may reject is raised.
    pub fn challenge_ttl(&self) -> u32 {
        match self.provider {
            Provider::Cloudflare(_) if self.ttl != CLOUDFLARE_TTL_AUTOMATIC => self.ttl.max(CLOUDFLARE_TTL_MIN),
            _ => self.ttl,
        }
    }

    /// Checks the configured TTL of challenge records. This check is only for new input and is not part of `parse`, so
    /// that a secret that the swarm already uses keeps working.
    ///
    /// # Errors
    /// Fails with the reason if the provider may reject the TTL.
    pub fn check_challenge_ttl(&self) -> Result<(), String> {
        if self.challenge_ttl() == self.ttl {
            return Ok(());
        }
        Err(format!(
            "CF_TTL must be at least {CLOUDFLARE_TTL_MIN} seconds, or {CLOUDFLARE_TTL_AUTOMATIC} for automatic: \
             Cloudflare accepts less only on Enterprise plans, and a challenge is no faster with a shorter TTL"
        ))
    }

    /// Checks that the provider accepts this TTL for A and AAAA records.
    ///
    /// # Errors
    /// Fails with a message for the user if the provider may reject the TTL.
    pub fn check_address_ttl(&self, ttl: Duration) -> Result<(), String> {
        match self.provider {
            Provider::Cloudflare(_) if ttl.as_secs() < u64::from(CLOUDFLARE_TTL_MIN) => Err(format!(
                "Cloudflare accepts a TTL below {CLOUDFLARE_TTL_MIN} s only on Enterprise plans, so it is not \
                 supported: set --route-dns-ttl to at least {CLOUDFLARE_TTL_MIN}s"
            )),
            _ if ttl.as_secs() > u64::from(TTL_MAX) => {
                Err(format!("the TTL of address records is too long: set --route-dns-ttl to at most {TTL_MAX}s"))
            }
            _ => Ok(()),
        }
    }
}

impl ExternalAccount {
    /// Parses the data of a secret.
    ///
    /// # Errors
    /// Fails with the reason if a variable is missing or invalid.
    pub fn parse(data: &[u8]) -> Result<ExternalAccount, String> {
        let variables = Variables::parse(data)?;
        Ok(ExternalAccount { key_id: variables.required("LEGO_EAB_KID")?, key: variables.base64("LEGO_EAB_HMAC")? })
    }
}

impl Variables {
    fn parse(data: &[u8]) -> Result<Variables, String> {
        let entries = env_file::parse(std::str::from_utf8(data).map_err(|_| "it is not UTF-8 text")?)?;
        let entries = entries.into_iter().filter(|entry| !entry.value.is_empty()).map(|entry| {
            let alias = ALIASES.iter().find_map(|(from, to)| Some(format!("{to}{}", entry.key.strip_prefix(from)?)));
            (alias.unwrap_or_else(|| entry.key.to_owned()), entry.value)
        });
        Ok(Variables(entries.collect::<BTreeMap<_, _>>()))
    }

    fn get(&self, key: &str) -> Option<String> {
        self.0.get(key).cloned()
    }

    fn is_true(&self, key: &str) -> bool {
        matches!(self.get(key).unwrap_or_default().to_ascii_lowercase().as_str(), "true" | "t" | "1")
    }

    fn required(&self, key: &str) -> Result<String, String> {
        self.get(key).ok_or_else(|| match self.get(&format!("{key}_FILE")) {
            Some(_) => format!("{key}_FILE is not supported; set {key} to the content of that file"),
            None => format!("it has no {key}; add a line {key}=VALUE"),
        })
    }

    /// Decodes a key in either base64 alphabet, with or without padding.
    fn base64(&self, key: &str) -> Result<Vec<u8>, String> {
        let text = self.required(key)?.replace('-', "+").replace('_', "/");
        BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| format!("{key} is not valid base64"))
    }

    fn seconds(&self, key: &str, max: u32) -> Result<Option<u32>, String> {
        let Some(text) = self.get(key) else { return Ok(None) };
        let seconds = text.parse::<u32>().ok().filter(|seconds| (1..=max).contains(seconds));
        seconds.map(Some).ok_or_else(|| format!("{key} must be a number of seconds from 1 to {max}"))
    }

    fn url(&self, key: &str, default: Option<&str>) -> Result<String, String> {
        let url = self.required(key).or_else(|missing| default.map(str::to_owned).ok_or(missing))?;
        let url = url.trim_end_matches('/');
        let is_valid = (url.starts_with("https://") || url.starts_with("http://"))
            && url.chars().all(|c| c.is_ascii_graphic() && c != '?' && c != '#');
        is_valid.then(|| url.to_owned()).ok_or_else(|| format!("{key} must be an HTTP or HTTPS URL without a query"))
    }

    fn rfc2136(&self) -> Result<Rfc2136Config, String> {
        let algorithm = self.get("RFC2136_TSIG_ALGORITHM").unwrap_or_default().to_ascii_lowercase();
        let algorithm = match algorithm.trim_end_matches('.') {
            // SHA-1 is the default of lego.
            "" | "hmac-sha1" => TsigAlgorithm::Sha1,
            "hmac-sha256" => TsigAlgorithm::Sha256,
            "hmac-sha384" => TsigAlgorithm::Sha384,
            "hmac-sha512" => TsigAlgorithm::Sha512,
            _ => return Err("RFC2136_TSIG_ALGORITHM must be hmac-sha1, hmac-sha256, hmac-sha384 or hmac-sha512".into()),
        };
        Ok(Rfc2136Config {
            server: self.required("RFC2136_NAMESERVER")?,
            key_name: self.required("RFC2136_TSIG_KEY")?,
            algorithm,
            key: self.base64("RFC2136_TSIG_SECRET")?,
        })
    }

    fn cloudflare(&self) -> Result<CloudflareConfig, String> {
        let bearer = |token: String| vec![("authorization", format!("Bearer {token}"))];
        let record_headers = match (self.required("CF_DNS_API_TOKEN"), self.get("CF_API_KEY")) {
            (Err(_), Some(key)) => vec![("x-auth-email", self.required("CF_API_EMAIL")?), ("x-auth-key", key)],
            (token, _) => bearer(token?),
        };
        Ok(CloudflareConfig {
            endpoint: self.url("CF_BASE_URL", Some("https://api.cloudflare.com/client/v4"))?,
            zone_headers: self.get("CF_ZONE_API_TOKEN").map_or_else(|| record_headers.clone(), bearer),
            record_headers,
        })
    }

    fn route53(&self) -> Result<Route53Config, String> {
        if self.0.contains_key("AWS_ASSUME_ROLE_ARN") {
            return Err("AWS_ASSUME_ROLE_ARN is not supported; use an access key that can edit the DNS zone".into());
        }
        Ok(Route53Config {
            endpoint: self.url("AWS_ENDPOINT_URL_ROUTE_53", Some("https://route53.amazonaws.com"))?,
            access_key_id: self.required("AWS_ACCESS_KEY_ID")?,
            secret_access_key: self.required("AWS_SECRET_ACCESS_KEY")?,
            session_token: self.get("AWS_SESSION_TOKEN"),
            hosted_zone_id: self.get("AWS_HOSTED_ZONE_ID"),
            is_private_zone: self.is_true("AWS_PRIVATE_ZONE"),
        })
    }

    fn http_hook(&self) -> Result<HttpHookConfig, String> {
        let login = match self.get("HTTPREQ_USERNAME").or(self.get("HTTPREQ_PASSWORD")) {
            Some(_) => Some((self.required("HTTPREQ_USERNAME")?, self.required("HTTPREQ_PASSWORD")?)),
            None => None,
        };
        let is_raw = self.get("HTTPREQ_MODE").as_deref() == Some("RAW");
        Ok(HttpHookConfig { endpoint: self.url("HTTPREQ_ENDPOINT", None)?, login, is_raw })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_variable_but_not_its_value() {
        let tsig = "DNSUPDATE_NAMESERVER=a\nRFC2136_TSIG_KEY=k\nRFC2136_TSIG_SECRET=hunter2!";
        for (kind, text, expected) in [
            (ProviderKind::Cloudflare, "hunter2", "line 1 is not"),
            (ProviderKind::Cloudflare, "CF_DNS_API_TOKEN_FILE=hunter2", "set CF_DNS_API_TOKEN to"),
            (ProviderKind::Cloudflare, "CLOUDFLARE_API_KEY=hunter2", "no CF_API_EMAIL"),
            (ProviderKind::Cloudflare, "CF_DNS_API_TOKEN=a\nCLOUDFLARE_TTL=hunter2", "number of seconds"),
            (ProviderKind::Route53, "AWS_SECRET_ACCESS_KEY=hunter2", "no AWS_ACCESS_KEY_ID"),
            (ProviderKind::HttpHook, "HTTPREQ_ENDPOINT=hunter2", "HTTPS URL"),
            (ProviderKind::Rfc2136, tsig, "RFC2136_TSIG_SECRET is not valid base64"),
        ] {
            let error = DnsCredentials::parse(kind, text.as_bytes()).map(drop).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn short_cloudflare_ttl_is_rejected_as_input_and_raised_if_stored() {
        for (configured, used) in [(1, 1), (2, 60), (30, 60), (59, 60), (60, 60), (61, 61)] {
            let secret = format!("CF_DNS_API_TOKEN=a\nCLOUDFLARE_TTL={configured}");
            let credentials = DnsCredentials::parse(ProviderKind::Cloudflare, secret.as_bytes()).unwrap();
            assert_eq!(credentials.challenge_ttl(), used);
            assert_eq!(credentials.check_challenge_ttl().is_ok(), configured == used, "{configured}");
        }
    }

    #[test]
    fn address_ttl_must_suit_the_provider() {
        let secret = b"CF_DNS_API_TOKEN=a\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=a\nHTTPREQ_ENDPOINT=http://a";
        let check = |kind, seconds| {
            DnsCredentials::parse(kind, secret).unwrap().check_address_ttl(Duration::from_secs(seconds))
        };
        assert_eq!((check(ProviderKind::Cloudflare, 60), check(ProviderKind::Route53, 1)), (Ok(()), Ok(())));
        for (kind, seconds, expected) in [
            (ProviderKind::Cloudflare, 1, "at least 60s"),
            (ProviderKind::Cloudflare, 59, "at least 60s"),
            (ProviderKind::Route53, 86_401, "at most 86400s"),
        ] {
            assert!(check(kind, seconds).unwrap_err().contains(expected), "{expected}");
        }
    }

    #[test]
    fn eab_key_may_use_either_base64_alphabet() {
        for key in ["-_8", "+/8="] {
            let account = ExternalAccount::parse(format!("LEGO_EAB_KID=a\nLEGO_EAB_HMAC={key}").as_bytes());
            assert_eq!(account.unwrap().key, [0xfb, 0xff]);
        }
    }
}
