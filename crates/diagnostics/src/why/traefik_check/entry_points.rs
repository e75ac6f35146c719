//! Compares Traefik's entry points with the HTTP and HTTPS ports of the proxy.
//!
//! This is part of `route check`, which reports what would change if the built-in proxy replaced Traefik.

use super::Severity::{Broken, Exposed, Note};
use super::{Comparison, swarm_update};
use control::acme_settings::AcmeSettings;
use control::routing::WEB_PORTS;
use ipnet::IpNet;
use model::{Protocol, Service};
use routes::{Labels, RouteSettings, ServiceInput};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// An entry point of Traefik.
struct EntryPoint {
    name: String,
    /// The TCP port in the container.
    port: Option<u16>,
    /// The ports on which the service publishes it.
    published: Vec<u16>,
    /// Whether it listens or is published on specific addresses only.
    is_restricted: bool,
    /// The proxy port (`http` or `https`) that replaces this entry point, if any.
    role: Option<&'static str>,
}

pub(super) fn compare(comparison: &mut Comparison<'_>, traefik: Option<&Service>) {
    let names = comparison.options.names("entrypoints");
    let mut all: Vec<EntryPoint> = names.into_iter().map(|name| EntryPoint::read(comparison, traefik, name)).collect();
    for (port, role) in WEB_PORTS.into_iter().zip(["http", "https"]) {
        let find = |is_match: &dyn Fn(&EntryPoint) -> bool| all.iter().position(|e| e.role.is_none() && is_match(e));
        let found = find(&|entry| entry.published.contains(&port))
            .or_else(|| find(&|entry| entry.port == Some(port)))
            .or_else(|| find(&|entry| served_as(&comparison.settings, &entry.name) == Some(role)));
        let Some(entry) = found.and_then(|at| all.get_mut(at)) else { continue };
        entry.role = Some(role);
        if !entry.published.contains(&port)
            && let Some(other) = entry.published.first().copied().or(entry.port).filter(|other| *other != port)
        {
            let message = format!("Traefik serves port {other}, and the proxy serves port {port} by default");
            let fix = format!("start the daemons with --{role}-port {other}");
            comparison.report(Note, &entry.key("address"), message, fix);
        }
    }
    let (served, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|entry| entry.role.is_some());
    compare_names(comparison, &served);
    compare_middlewares(comparison, &served);
    let policy = &comparison.cluster.spec.policy.routes;
    compare_trust(comparison, &served, "forwardedheaders", "route-trusted-proxies", &policy.trusted_proxies);
    compare_trust(comparison, &served, "proxyprotocol", "route-proxy-protocol", &policy.balancers);
    let mut has_default = false;
    for entry in &served {
        has_default |= comparison.options.take_bool(&entry.key("asdefault")) == Some(true);
        compare_served(comparison, entry);
    }
    others.iter().for_each(|entry| compare_unserved(comparison, entry, has_default));
}

/// Returns the port (`http` or `https`) on which the proxy serves the routers of an entry point.
fn served_as(settings: &RouteSettings, name: &str) -> Option<&'static str> {
    let options = [("rule", "Host(`example.org`)"), ("entrypoints", name)];
    let labels = Labels::from(options.map(|(key, value)| (format!("traefik.http.routers.a.{key}"), value.into())));
    let mut service = ServiceInput::from_traefik(&labels);
    service.apply_settings(&RouteSettings { entry_points: settings.entry_points.clone(), ..RouteSettings::default() });
    let is_https = service.read_alone().routes.first()?.entry_points.https;
    Some(if is_https { "https" } else { "http" })
}

fn compare_names(comparison: &mut Comparison<'_>, served: &[EntryPoint]) {
    let unknown: Vec<_> = served.iter().filter(|e| served_as(&comparison.settings, &e.name) != e.role).collect();
    if unknown.is_empty() {
        return;
    }
    let names = &mut comparison.settings.entry_points;
    names.extend(unknown.iter().filter_map(|entry| Some((entry.name.clone(), entry.role?.to_owned()))));
    let pairs: Vec<String> = names.iter().map(|(name, role)| format!("{name}={role}")).collect();
    let message = "the proxy does not know Traefik's entry point names, and would ignore their routers";
    comparison.report(Broken, "entrypoints", message, swarm_update("route-entrypoints", &pairs.join(",")));
}

fn compare_middlewares(comparison: &mut Comparison<'_>, served: &[EntryPoint]) {
    let local = |name: &String| name.trim_end_matches("@swarm").trim_end_matches("@docker").to_ascii_lowercase();
    let mut known: BTreeSet<String> = comparison.settings.middlewares.iter().map(local).collect();
    let mut subject = None;
    // Port 80 comes first, because its middleware is usually the redirect to HTTPS.
    let mut served: Vec<_> = served.iter().collect();
    served.sort_by_key(|entry| entry.role);
    for key in served.iter().map(|entry| entry.key("http.middlewares")) {
        for name in comparison.options.take_list(&key).into_iter().filter(|name| known.insert(local(name))) {
            comparison.settings.middlewares.push(name);
            subject = Some(key.clone());
        }
    }
    if let Some(subject) = subject {
        let fix = swarm_update("route-middlewares", &comparison.settings.middlewares.join(","));
        comparison.report(
            Exposed,
            &subject,
            "requests would skip the entry point's middlewares (the fix applies them on both ports, 80 and 443)",
            fix,
        );
    }
}

/// Compares Traefik's trusted peers with the proxy's. A trusted peer, such as a load balancer, may report a client's
/// address.
fn compare_trust(comparison: &mut Comparison<'_>, served: &[EntryPoint], section: &str, flag: &str, own: &[IpNet]) {
    let (mut missing, mut trusts_all) = (BTreeSet::new(), false);
    for entry in served {
        trusts_all |= comparison.options.take_bool(&entry.key(&format!("{section}.insecure"))) == Some(true);
        for text in comparison.options.take_list(&entry.key(&format!("{section}.trustedips"))) {
            let network = text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
            missing.extend(network.filter(|network| !own.iter().any(|own| own.contains(network))));
        }
    }
    if !missing.is_empty() {
        let all: Vec<String> = own.iter().chain(&missing).map(ToString::to_string).collect();
        let message = match section {
            "proxyprotocol" => {
                "the proxy rejects PROXY protocol headers from Traefik's trusted IPs; after the fix, it requires them"
            }
            _ => "the proxy ignores the X-Forwarded-* headers from Traefik's trusted IPs",
        };
        let fix = swarm_update(flag, &all.join(","));
        comparison.report(Broken, &format!("entrypoints.*.{section}.trustedips"), message, fix);
    } else if trusts_all && own.is_empty() {
        let message = "Traefik trusts any peer to report the client's address; the proxy trusts only listed peers";
        let fix = format!("if you use a load balancer, run `{}`", swarm_update(flag, "ADDRESSES"));
        // The PROXY protocol is the more severe case: if a load balancer sends a PROXY header that the proxy does not
        // expect, every request is invalid.
        let severity = if section == "proxyprotocol" { Broken } else { Note };
        comparison.report(severity, &format!("entrypoints.*.{section}.insecure"), message, fix);
    }
}

fn compare_served(comparison: &mut Comparison<'_>, entry: &EntryPoint) {
    if entry.is_restricted {
        let message = "Traefik listens only on specific addresses, but the proxy listens on all addresses of its nodes";
        comparison.report(Exposed, &entry.key("address"), message, "block the other addresses in the nodes' firewall");
    }
    if entry.role == Some("http") {
        comparison.redirects_http = comparison.options.take_section(&entry.key("http.redirections"));
    }
    let key = entry.key("http.tls.options");
    let options = comparison.options.take(&key);
    if let Some(name) = options.as_ref().filter(|name| name.trim_end_matches("@file") != "default") {
        let fix = format!("rename {name} to `default`, in the dynamic configuration and on this entry point");
        comparison.report(Exposed, &key, "routers without their own TLS options would use the default options", fix);
    }
    let key = entry.key("http.tls.domains");
    let domains: Vec<String> = comparison.options.keys().filter(|other| other.starts_with(&key)).cloned().collect();
    let names = domains.iter().flat_map(|domain| comparison.options.take_list(domain));
    let wildcards: Vec<String> = names.filter(|name| name.starts_with("*.")).collect();
    if !wildcards.is_empty() && !AcmeSettings::requested(&comparison.cluster.spec).wildcards {
        let fix = swarm_update("acme-wildcards", &wildcards.join(","));
        let message =
            "the swarm orders one certificate for each host instead of a wildcard (the fix needs --acme-dns-provider)";
        comparison.report(Note, &key, message, fix);
    }
    let has_tls = comparison.options.take_section(&entry.key("http.tls")) || options.is_some() || !domains.is_empty();
    comparison.has_default_tls |= has_tls && entry.role == Some("https");
    if comparison.options.take_section(&entry.key("http3")) {
        let message = "the proxy does not support HTTP/3, so clients use HTTP/2";
        comparison.report(Note, &entry.key("http3"), message, "close the UDP port in your firewall");
    }
}

fn compare_unserved(comparison: &mut Comparison<'_>, entry: &EntryPoint, has_served_default: bool) {
    let (name, section) = (&entry.name, format!("entrypoints.{}", entry.name));
    if comparison.options.take_bool(&entry.key("asdefault")) == Some(true) && !has_served_default {
        let message = "routers that name no entry point would be served on ports 80 and 443, not on this entry point";
        let fix = format!(
            "set entrypoints={name} on those routers so that the proxy ignores them; remove asDefault. To reach \
             their services without Traefik, publish their ports (on a private address, if they are internal)"
        );
        comparison.report(Exposed, &entry.key("asdefault"), message, fix);
    }
    comparison.options.take_section(&section);
    if let Some(role) = served_as(&comparison.settings, name) {
        let port = if role == "https" { 443 } else { 80 };
        let message = format!(
            "Traefik serves this entry point on another port, but the proxy would serve its routers on port \
             {port} because it is named {name}"
        );
        let fix = "rename the entry point, in Traefik and in its routers, so that the proxy ignores those routers";
        comparison.report(Exposed, &section, message, fix);
    } else {
        let port = entry.published.first().map_or("PORT".to_owned(), ToString::to_string);
        let fix = format!("once Traefik is gone, run `swarmlite service update --publish-add {port}:TARGET SERVICE`");
        comparison.report(Note, &section, "the proxy has only an HTTP and an HTTPS port", fix);
    }
}

// === impl EntryPoint ===

impl EntryPoint {
    fn read(comparison: &mut Comparison<'_>, traefik: Option<&Service>, name: String) -> EntryPoint {
        let address = comparison.options.take(&format!("entrypoints.{name}.address")).unwrap_or_default();
        let (host, port) = address.trim_end_matches("/tcp").rsplit_once(':').unwrap_or_default();
        let port = port.parse().ok();
        let ports = traefik.into_iter().flat_map(|service| &service.spec.endpoint).flat_map(|endpoint| &endpoint.ports);
        let ports: Vec<_> = ports.filter(|p| p.protocol == Protocol::Tcp && Some(p.target_port) == port).collect();
        let is_restricted = !matches!(host, "" | "0.0.0.0" | "[::]")
            || ports.iter().flat_map(|p| &p.host_ips).any(|address| !address.is_unspecified());
        let published = ports.iter().map(|p| p.published_port).filter(|port| *port != 0).collect();
        EntryPoint { name, port, published, is_restricted, role: None }
    }

    fn key(&self, option: &str) -> String {
        format!("entrypoints.{}.{option}", self.name)
    }
}
