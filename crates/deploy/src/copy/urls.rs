//! The URLs at which a deployed copy is served.

use super::hosts::hosts_of;
use crate::context::Context;
use crate::error::CommandError;
use docker_api::{RouteSummary, ServiceSpec, Swarm};
use labels::ACME_SERVER;
use stack::StackService;

/// Returns a URL for each host of the services. The copy's main host comes first.
///
/// # Errors
/// Fails if the swarm's routes or settings cannot be read.
pub async fn copy_urls(ctx: &dyn Context, services: &[StackService]) -> Result<Vec<String>, CommandError> {
    let mut hosts: Vec<(String, bool)> = Vec::new();
    for StackService { spec, .. } in services {
        hosts.extend(hosts_of(spec).into_iter().map(|host| (host, has_tls_label(spec))));
    }
    if hosts.is_empty() {
        return Ok(Vec::new());
    }
    // The main host is the shortest.
    hosts.sort_by_key(|(host, has_tls)| (host.len(), host.clone(), !*has_tls));
    hosts.dedup_by(|later, earlier| later.0 == earlier.0);
    let routes: Vec<RouteSummary> = ctx.client().get("/swarmlite/routes", &[]).await?;
    let swarm: Swarm = ctx.client().get("/swarm", &[]).await?;
    let has_acme = swarm.spec.labels.get(ACME_SERVER).is_some_and(|server| !matches!(server.trim(), "" | "off"));
    let url = |(host, has_tls): (String, bool)| {
        let is_https = serves_https(&routes, &host, has_acme).unwrap_or(has_tls);
        format!("{}://{host}", if is_https { "https" } else { "http" })
    };
    Ok(hosts.into_iter().map(url).collect())
}

/// Returns whether the built-in proxy serves a host over HTTPS, or `None` if it has no route for the host.
fn serves_https(routes: &[RouteSummary], host: &str, has_acme: bool) -> Option<bool> {
    let own = routes.iter().filter(|route| route.hosts.iter().any(|other| other == host));
    let is_https = |route: &RouteSummary| {
        let is_on = |port: &str| route.entry_points.iter().any(|name| name == port);
        let has_certificate = route.certificates.iter().any(|found| found.host == host && found.expires_at.is_some());
        is_on("https") && (!is_on("http") || has_acme || has_certificate)
    };
    own.map(is_https).max()
}

/// Returns whether a service's labels make Traefik itself serve it over HTTPS.
fn has_tls_label(spec: &ServiceSpec) -> bool {
    spec.labels.iter().any(|(label, value)| {
        let label = label.to_ascii_lowercase();
        let is_secure_port = label.ends_with(".entrypoints") && (value.contains("secure") || value.contains("https"));
        label.starts_with("traefik.") && (is_secure_port || (label.contains(".tls") && value != "false"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::{GoTime, RouteCertificate};

    #[test]
    fn https_needs_a_certificate_unless_it_is_the_only_port() {
        for (ports, is_issued, has_acme, expected) in [
            ("http https", false, false, false),
            ("http https", true, false, true),
            ("http https", false, true, true),
            ("https", false, false, true),
            ("http", true, true, false),
        ] {
            let expires_at = is_issued.then(|| GoTime::from_unix_ns(1));
            let routes = [RouteSummary {
                hosts: vec!["a.test".to_owned()],
                entry_points: ports.split(' ').map(str::to_owned).collect(),
                certificates: vec![RouteCertificate { host: "a.test".to_owned(), expires_at }],
                ..RouteSummary::default()
            }];
            assert_eq!(serves_https(&routes, "a.test", has_acme), Some(expected), "{ports}");
            assert_eq!(serves_https(&routes, "b.test", has_acme), None);
        }
    }
}
