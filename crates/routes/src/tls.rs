//! A router's TLS options and certificate domains.

use crate::problem::{LabelProblem, Problem};
use crate::values::{parse_bool, split_list};
use model::Host;
use std::collections::BTreeMap;

/// The TLS settings of a route.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RouteTls {
    /// The requirements for the handshake.
    pub options: TlsOptions,
    /// The certificates that the router requests with `tls.domains`.
    pub domains: Vec<TlsDomain>,
}

/// The names of one certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsDomain {
    /// The first name.
    pub main: Host,
    /// The other names.
    pub sans: Vec<Host>,
}

/// The requirements for a TLS handshake. Stricter options sort later.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct TlsOptions {
    /// The CA certificates in PEM format. If there are any, a client needs a certificate that one of them signed.
    pub client_cas: Vec<String>,
    /// Whether TLS 1.2 is rejected.
    pub requires_tls13: bool,
    /// Whether the handshake fails if no certificate matches the server name.
    pub is_sni_strict: bool,
    /// Whether the proxy offers only HTTP/1.1.
    pub disables_http2: bool,
    /// Whether the proxy offers only TLS 1.2.
    pub disables_tls13: bool,
    /// The IANA names of the allowed TLS 1.2 cipher suites. An empty list allows every suite that the proxy implements.
    pub cipher_suites: Vec<String>,
}

/// The TLS options of the dynamic configuration, by name.
#[derive(Default)]
pub(crate) struct NamedTlsOptions(BTreeMap<String, Result<TlsOptions, LabelProblem>>);

/// A router's `tls.options` and `tls.domains` labels.
#[derive(Default)]
pub(crate) struct TlsLabels<'a> {
    /// The key and value of `tls.options`.
    options: Option<(&'a str, &'a str)>,
    /// The names of each domain, by its index.
    domains: BTreeMap<String, Vec<Host>>,
}

// === impl TlsOptions ===

impl TlsOptions {
    /// Returns true if a connection meets a route's client certificate requirement. `self` holds the route's options.
    /// `handshake` holds the options that were used to accept the connection. The two can differ because a request's
    /// `Host` header does not have to match the server name in the handshake.
    pub fn is_met_by(&self, handshake: &TlsOptions) -> bool {
        self.client_cas.is_empty() || self.client_cas == handshake.client_cas
    }

    fn parse(name: &str, values: &BTreeMap<&str, &str>) -> Result<TlsOptions, LabelProblem> {
        let mut options = TlsOptions::default();
        for (&option, &value) in values {
            let problem =
                |text: &'static str| (format!("traefik.tls.options.{name}@file.{option}"), Problem::from(text));
            match (option, value) {
                ("minversion", "VersionTLS13") => options.requires_tls13 = true,
                ("snistrict", _) if parse_bool(value).is_some() => {
                    options.is_sni_strict = parse_bool(value) == Some(true)
                }
                ("maxversion", "VersionTLS12") => options.disables_tls13 = true,
                ("ciphersuites", _) => options.cipher_suites = split_list(value).map(str::to_owned).collect(),
                ("alpnprotocols", _) => options.disables_http2 = !split_list(value).any(|name| name == "h2"),
                ("clientauth.clientauthtype", "RequireAndVerifyClientCert") => {
                    let cas = values.get("clientauth.cafiles").copied().unwrap_or_default();
                    let is_pem = |ca: &str| ca.contains("-----BEGIN CERTIFICATE-----");
                    if !is_pem(cas) || !split_list(cas).all(is_pem) {
                        let text = "this type needs the CA certificate in `caFiles`, as PEM text, not a file path";
                        return Err(problem(text));
                    }
                    options.client_cas = split_list(cas).map(str::to_owned).collect();
                }
                ("clientauth.cafiles", _) if !values.contains_key("clientauth.clientauthtype") => {
                    return Err(problem("`clientAuthType` is missing: set it to RequireAndVerifyClientCert"));
                }
                // These types admit clients without a certificate.
                ("clientauth.clientauthtype", "NoClientCert" | "RequestClientCert" | "VerifyClientCertIfGiven")
                | ("clientauth.cafiles", _)
                | ("", "") => {}
                // These options are ignored. The proxy offers only TLS 1.2 and 1.3, always with forward secrecy and
                // authenticated encryption.
                ("minversion", "VersionTLS10" | "VersionTLS11" | "VersionTLS12")
                | ("maxversion" | "curvepreferences", _)
                | ("preferserverciphersuites" | "disablesessiontickets", _) => {}
                ("minversion", _) => return Err(problem("unknown TLS version: use VersionTLS12 or VersionTLS13")),
                ("snistrict", _) => return Err(problem("the value must be true or false")),
                ("clientauth.clientauthtype", _) => {
                    return Err(problem("this type is not supported: use RequireAndVerifyClientCert"));
                }
                _ => return Err(problem("this TLS option is not supported")),
            }
        }
        Ok(options)
    }
}

// === impl NamedTlsOptions ===

impl NamedTlsOptions {
    /// Parses the TLS options in a dynamic configuration.
    pub(crate) fn read(file: &BTreeMap<String, String>) -> NamedTlsOptions {
        let mut all: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
        for (key, value) in file {
            let Some(key) = key.strip_prefix("traefik.tls.options.") else { continue };
            let (name, option) = key.split_once('.').unwrap_or((key, ""));
            all.entry(name).or_default().insert(option, value);
        }
        NamedTlsOptions(
            all.into_iter()
                .map(|(name, values)| (name.to_owned(), TlsOptions::parse(name, &values)))
                .collect::<BTreeMap<_, _>>(),
        )
    }

    /// Returns the options for routes that do not set `tls.options`.
    pub(crate) fn default_options(&self) -> Result<TlsOptions, LabelProblem> {
        self.0.get("default").cloned().unwrap_or_else(|| Ok(TlsOptions::default()))
    }
}

// === impl TlsLabels ===

impl<'a> TlsLabels<'a> {
    /// Records a router option. Returns false if it is not one of the `tls.*` options that HTTP and TCP routers have in
    /// common.
    pub(crate) fn set(&mut self, option: &str, label: &'a str, value: &'a str) -> bool {
        if option == "tls.options" {
            self.options = Some((label, value));
        } else if let Some(rest) = option.strip_prefix("tls.domains[") {
            // Silently skip invalid host names, so they get no certificate. Reporting an error instead would make the
            // route reject all requests.
            let hosts = split_list(value).filter_map(|host| host.parse::<Host>().ok());
            self.domains.entry(rest.split(']').next().unwrap_or(rest).to_owned()).or_default().extend(hosts);
        } else {
            // Accept `tls.certresolver` but ignore its value, because the swarm has only one certificate resolver.
            return option == "tls.certresolver";
        }
        true
    }

    /// Looks up the options that the router names, or the default options.
    pub(crate) fn resolve(&self, known: &NamedTlsOptions) -> Result<RouteTls, LabelProblem> {
        let options = match self.options {
            None | Some((_, "" | "default")) => known.default_options()?,
            Some((label, name)) => {
                let found = name.strip_suffix("@file").and_then(|name| known.0.get(&name.to_ascii_lowercase()));
                let define = if name.ends_with("@file") { "define them" } else { "use NAME@file, and define NAME" };
                let advice = format!("{define} in the config set with `swarmlite swarm update --route-traefik-config`");
                let missing = || Problem::public(format!("TLS options `{name}` are not defined: {advice}"));
                found.ok_or_else(|| (label.to_owned(), missing()))?.clone()?
            }
        };
        let domains = self.domains.values().filter_map(|names| names.split_first());
        let domains = domains.map(|(main, sans)| TlsDomain { main: main.clone(), sans: sans.to_vec() });
        Ok(RouteTls { options, domains: domains.collect() })
    }
}
