//! `route check`: compares a Traefik service with the built-in proxy.
//!
//! Traefik's static configuration determines the swarm settings that the proxy needs. The check then evaluates the
//! services' labels as if those settings were applied and Traefik were removed. A missing setting is therefore reported
//! once, not for every route that it affects. A finding never quotes the value of an option that may hold credentials.

mod acme;
mod entry_points;
mod providers;
mod services;
mod static_config;
#[cfg(test)]
mod tests;

use super::format::join_list;
use super::route_list::CertificateIndex;
use control::certificate_use::ParseCertificate;
use control::http_routes::traefik_names::runs_traefik;
use model::{Cluster, Service, Timestamp};
use routes::RouteSettings;
use static_config::StaticConfig;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;
use text::shell_word;

/// The maximum number of names in one finding.
const NAMED_MAX: usize = 5;
/// The options that the check ignores because they concern only Traefik's own process. Plugin options are ignored too,
/// because each route that uses a plugin is reported separately.
const IRRELEVANT: [&str; 8] = [
    "log",
    "global.checknewversion",
    "global.sendanonymoususage",
    "configfile",
    "core.defaultrulesyntax",
    "experimental.plugins",
    "experimental.localplugins",
    "serverstransport.insecureskipverify",
];
/// Traefik features that the swarm provides differently. Each entry is (Traefik option, message, suggested fix).
const REPLACED: [(&str, &str, &str); 4] = [
    ("api", "Traefik's dashboard and API go away", "use `swarmlite dashboard` and `swarmlite route ls`"),
    ("ping", "Traefik's /ping goes away", "point health checks at /health on the daemons' --health-addr"),
    ("metrics", "the traefik_* metrics go away", "use `swarmlite service stats`, or scrape the nodes' /metrics"),
    ("tracing", "the proxy forwards trace headers but creates no spans", "create spans in your services"),
];

/// The consequence of a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// The proxy may serve requests that Traefik rejects.
    Exposed,
    /// Requests that Traefik serves would fail.
    Broken,
    /// Any other difference.
    Note,
}

/// A difference between Traefik and the built-in proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The consequence.
    pub severity: Severity,
    /// The option or service.
    pub subject: String,
    /// The difference.
    pub message: String,
    /// A command, or an instruction if no single command applies.
    pub fix: String,
}

/// The result of [`check`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckReport {
    /// The number of routes that the proxy would have after Traefik is removed.
    pub routes: usize,
    /// The differences, in the order in which to fix them.
    pub findings: Vec<Finding>,
}

/// The state of one check.
struct Comparison<'a> {
    snapshot: &'a Snapshot,
    cluster: &'a Cluster,
    /// The options that no step has examined yet.
    options: StaticConfig,
    /// The swarm's settings after the suggested fixes.
    settings: RouteSettings,
    /// The expression with which Traefik selects services.
    constraints: Option<String>,
    /// Whether Traefik redirects all requests on port 80.
    redirects_http: bool,
    /// Whether the HTTPS entry point enables TLS for routers that do not set `tls`.
    has_default_tls: bool,
    /// The path of `acme.json` in Traefik's container, if Traefik orders certificates.
    acme_storage: Option<String>,
    findings: Vec<Finding>,
}

/// Returns the service that runs a `traefik` image, if any.
///
/// # Errors
/// A message for the user if there are several.
pub fn find_traefik(snapshot: &Snapshot) -> Result<Option<&Arc<Service>>, String> {
    let found: Vec<_> = snapshot.services().filter(|service| runs_traefik(&service.spec)).collect();
    if found.len() > 1 {
        let names: Vec<String> = found.iter().map(|service| service.spec.name.to_string()).collect();
        let names = join_list(&names, "or", NAMED_MAX);
        return Err(format!("several services run Traefik: run `swarmlite route check SERVICE` with {names}"));
    }
    Ok(found.first().copied())
}

/// Reports what would change if the built-in proxy replaced the `traefik` service. If `file` is given, its text is used
/// instead of that service's static configuration.
///
/// # Errors
/// A message for the user if the static configuration is invalid.
pub fn check(
    snapshot: &Snapshot,
    traefik: Option<&Service>,
    file: Option<&str>,
    parse: ParseCertificate,
    now: Timestamp,
) -> Result<CheckReport, String> {
    let cluster = snapshot.cluster().ok_or("the swarm is still initializing; try again")?;
    let (options, caveat) = static_config::load(snapshot, traefik, file)?;
    let mut comparison = Comparison {
        snapshot,
        cluster,
        options,
        settings: cluster.spec.policy.routes.traefik.clone(),
        constraints: None,
        redirects_http: false,
        has_default_tls: false,
        acme_storage: None,
        findings: caveat.into_iter().collect(),
    };
    providers::compare(&mut comparison, traefik);
    entry_points::compare(&mut comparison, traefik);
    let acme = acme::compare(&mut comparison);
    comparison.compare_other_options();
    let (routes, activation) =
        services::compare(&mut comparison, traefik, &CertificateIndex::new(snapshot, parse), now);
    // Users apply the fixes in order. Enabling ACME and activating the routes must come after the other fixes.
    comparison.findings.extend(acme.into_iter().chain(activation));
    comparison.findings.sort_by_key(|finding| finding.severity == Severity::Note);
    Ok(CheckReport { routes, findings: comparison.findings })
}

/// Returns the command that changes one swarm setting.
fn swarm_update(flag: &str, value: &str) -> String {
    format!("swarmlite swarm update --{flag} {}", shell_word(value))
}

// === impl Severity ===

impl Severity {
    /// Returns the name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Exposed => "exposed",
            Severity::Broken => "broken",
            Severity::Note => "note",
        }
    }
}

// === impl Finding ===

impl Finding {
    fn new(severity: Severity, subject: &str, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding { severity, subject: subject.to_owned(), message: message.into(), fix: fix.into() }
    }
}

// === impl Comparison ===

impl Comparison<'_> {
    fn report(&mut self, severity: Severity, subject: &str, message: impl Into<String>, fix: impl Into<String>) {
        self.findings.push(Finding::new(severity, subject, message, fix));
    }

    fn compare_other_options(&mut self) {
        if self.options.take_section("accesslog") && !self.cluster.spec.policy.routes.is_logged {
            let message = "the proxy's access log, which `swarmlite route logs` reads, is off";
            self.report(Severity::Note, "accesslog", message, swarm_update("route-log", "on"));
        }
        for (section, message, fix) in REPLACED {
            if self.options.take_section(section) {
                self.report(Severity::Note, section, message, fix);
            }
        }
        for section in IRRELEVANT {
            self.options.take_section(section);
        }
        let unknown: BTreeSet<String> = self.options.keys().cloned().collect();
        for key in unknown {
            let request_timeouts = [".readtimeout", ".writetimeout", ".responseheadertimeout"];
            let fix = match request_timeouts.iter().any(|option| key.ends_with(option)) {
                true => "routes have no timeout by default; set one with `swarmlite service update --route-timeout`",
                false => "make sure that your services do not depend on this option",
            };
            self.report(Severity::Note, &key, "the proxy has no such option", fix);
        }
    }
}
