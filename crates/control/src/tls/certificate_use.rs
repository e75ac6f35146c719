//! Finds the routes that depend on a certificate. A certificate is stored as a secret. Services do not reference that
//! secret, so it looks unused, but removing it would break HTTPS for the certificate's hosts. This module does no I/O.

use crate::http_routes::routing;
use model::{Dependency, DependencyId, DependencySpec, Service, Timestamp};
use routes::Host;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Kind, Snapshot};

/// The value of the label [`DependencySpec::CERTIFICATE`] for a certificate that another ACME client obtained. The swarm
/// renews it with whichever ACME server is configured.
pub const IMPORTED: &str = "acme-import";

/// The parts of a certificate that decide which hosts it serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateScope {
    /// Its host names, which may be wildcards.
    pub hosts: Vec<Host>,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// Whether it was issued by a staging CA, which browsers do not trust.
    pub is_staging: bool,
}

/// Parses the data of a certificate's secret. This crate cannot read X.509 itself.
pub type ParseCertificate = fn(&[u8]) -> Option<CertificateScope>;

/// The hosts of all routes on port 443, and their services.
pub struct HttpsHosts<'a>(BTreeMap<Host, Vec<&'a Arc<Service>>>);

// === impl CertificateScope ===

impl CertificateScope {
    /// Reads the unexpired certificate in a secret. Returns `None` for any other secret or config.
    pub fn of(state: &Snapshot, secret: &Dependency, parse: ParseCertificate, now: Timestamp) -> Option<Self> {
        let is_certificate = matches!(secret.id, DependencyId::Secret(_)) && secret.spec.is_certificate();
        let payload = state.payload(&secret.payload_id()).filter(|_| is_certificate)?;
        parse(payload.data.expose()).filter(|scope| scope.expires_at > now)
    }

    /// Returns true if this certificate can serve `host` in place of `old`.
    fn replaces(&self, old: &CertificateScope, host: &Host) -> bool {
        let name = host.to_string();
        (old.is_staging || !self.is_staging) && self.hosts.iter().any(|own| own.matches(&name))
    }
}

// === impl HttpsHosts ===

impl<'a> HttpsHosts<'a> {
    /// Collects the hosts from the labels of all services.
    pub fn new(state: &'a Snapshot) -> Self {
        let mut hosts: BTreeMap<Host, Vec<_>> = BTreeMap::new();
        for (service, parsed) in routing::parsed_labels(state) {
            let https = parsed.routes.iter().filter(|route| route.entry_points.https).map(|route| &route.rule);
            let tcp = parsed.tcp_routes.iter().filter(|route| route.is_active && !route.is_passthrough);
            for host in https.chain(tcp.map(|route| &route.rule)).flat_map(|rule| rule.hosts()) {
                hosts.entry(host.clone()).or_default().push(service);
            }
        }
        HttpsHosts(hosts)
    }

    /// Lists the routed hosts that a certificate serves, each with a service that has a route for it.
    pub fn served_by<'b>(&'b self, scope: &'b CertificateScope) -> impl Iterator<Item = (&'b Host, &'a Arc<Service>)> {
        scope.hosts.iter().flat_map(move |own| {
            // Wildcard hosts sort first in the map. If the certificate's host (`own`) is not a wildcard, scan only the
            // wildcard entries, and then look up `own` directly.
            let scanned = self.0.iter().take_while(move |(host, _)| own.is_wildcard() || host.is_wildcard());
            let exact = self.0.get_key_value(own).filter(|_| !own.is_wildcard());
            scanned.filter(move |(host, _)| host.overlaps(own)).chain(exact).flat_map(move |(host, services)| {
                services.iter().map(move |service| (if host.is_wildcard() { own } else { host }, *service))
            })
        })
    }
}

/// Returns the ACME directory URL or [`IMPORTED`] from the label [`DependencySpec::CERTIFICATE`], or `None` for a
/// certificate that a user supplied.
pub fn ordered_from(spec: &DependencySpec) -> Option<&String> {
    spec.labels.get(DependencySpec::CERTIFICATE).filter(|value| value.starts_with("https://") || *value == IMPORTED)
}

/// Checks that every routed host keeps a certificate when `old` is removed or replaced by `new`. On success, returns
/// the other certificates that take over hosts from `old`. On failure, returns the names of the services that would
/// lose HTTPS.
pub(crate) fn replacements(
    state: &Snapshot,
    old: &Dependency,
    new: Option<&CertificateScope>,
    parse: ParseCertificate,
    now: Timestamp,
) -> Result<Vec<Dependency>, Vec<String>> {
    let Some(scope) = CertificateScope::of(state, old, parse, now) else { return Ok(Vec::new()) };
    let hosts = HttpsHosts::new(state);
    let mut lost: Vec<_> = hosts.served_by(&scope).collect();
    lost.retain(|(host, _)| !new.is_some_and(|new| new.replaces(&scope, host)));
    let mut used = Vec::new();
    for other in state.objects_of(Kind::Secret).filter_map(|object| object.dependency()) {
        let before = lost.len();
        if before > 0
            && other.id != old.id
            && let Some(replacement) = CertificateScope::of(state, &other, parse, now)
        {
            lost.retain(|(host, _)| !replacement.replaces(&scope, host));
            used.extend((lost.len() < before).then_some(other));
        }
    }
    let services: BTreeSet<String> = lost.iter().map(|(_, service)| service.spec.name.to_string()).collect();
    if services.is_empty() { Ok(used) } else { Err(services.into_iter().collect()) }
}
