//! The Traefik labels that a limited user may set, and what each of them needs from the grant.
//!
//! The lists below hold lowercase options, in which `*` matches one part of a key. It must not match several parts,
//! because the proxy recognizes some labels by their end, such as `.frontend.rule` and `.errors.service`.

use control::http_routes::traefik_labels::{DISCOVERY, Label, is_listed, items};
use routes::{Host, bound_hosts};

const ROUTER: &str = "entrypoints priority rulesyntax tls tls.certresolver tls.options tls.passthrough \
    observability.accesslogs observability.metrics observability.tracing observability.traceverbosity";
/// The options below `loadbalancer`.
const LOAD_BALANCER: &str = "passhostheader strategy sticky sticky.cookie sticky.cookie.* server.tls server.weight \
    responseforwarding.flushinterval terminationdelay proxyprotocol proxyprotocol.version healthcheck.interval \
    healthcheck.unhealthyinterval healthcheck.timeout healthcheck.hostname healthcheck.method healthcheck.mode \
    healthcheck.status healthcheck.followredirects healthcheck.headers.*";
const MIDDLEWARE: &str = "addprefix.prefix basicauth.users basicauth.realm basicauth.removeheader \
    basicauth.headerfield digestauth.users digestauth.realm digestauth.removeheader digestauth.headerfield buffering.* \
    circuitbreaker.* compress compress.* contenttype contenttype.autodetect errors.status errors.query \
    errors.statusrewrites.* forwardauth.trustforwardheader forwardauth.authrequestheaders \
    forwardauth.authresponseheaders forwardauth.authresponseheadersregex forwardauth.addauthcookiestoresponse \
    forwardauth.headerfield forwardauth.forwardbody forwardauth.maxbodysize forwardauth.maxresponsebodysize \
    forwardauth.preservelocationheader forwardauth.preserverequestmethod forwardauth.tls.insecureskipverify \
    grpcweb.alloworigins headers.* headers.customrequestheaders.* headers.customresponseheaders.* \
    headers.sslproxyheaders.* inflightconn.amount inflightreq.amount inflightreq.sourcecriterion.* \
    inflightreq.sourcecriterion.ipstrategy.* ipallowlist.* ipallowlist.ipstrategy.* ipwhitelist.* \
    ipwhitelist.ipstrategy.* passtlsclientcert.pem passtlsclientcert.info.* passtlsclientcert.info.issuer.* \
    passtlsclientcert.info.subject.* ratelimit.average ratelimit.burst ratelimit.period ratelimit.sourcecriterion.* \
    ratelimit.sourcecriterion.ipstrategy.* redirectregex.* redirectscheme.* replacepath.path replacepathregex.* \
    retry.* stripprefix.prefixes stripprefix.forceslash stripprefixregex.regex";
/// The options of Traefik 1, which may follow the name of a segment.
const TRAEFIK_1: &str = "weight backend backend.loadbalancer.* backend.loadbalancer.stickiness.* backend.maxconn.* \
    backend.buffering.* backend.circuitbreaker.expression backend.healthcheck.interval backend.healthcheck.hostname \
    backend.responseforwarding.flushinterval frontend.entrypoints frontend.priority frontend.passhostheader \
    frontend.redirect.* frontend.headers.* frontend.whitelist.* frontend.whitelistsourcerange frontend.auth.basic \
    frontend.auth.basic.users frontend.auth.basic.removeheader frontend.auth.headerfield \
    frontend.auth.forward.trustforwardheader frontend.auth.forward.authresponseheaders \
    frontend.ratelimit.extractorfunc frontend.ratelimit.rateset.*.period frontend.ratelimit.rateset.*.average \
    frontend.ratelimit.rateset.*.burst";

/// The condition under which a label is allowed.
pub(super) enum Need<'a> {
    Nothing,
    /// The label needs another value, which the text describes.
    Value(&'static str),
    /// These hosts must be granted.
    Hosts(Vec<Host>),
    /// The user must be allowed to use the secret of this name.
    Secret(&'a str),
    /// This host must not lead outside the granted stacks.
    Authenticator(&'a str),
}

/// Returns `None` for a label that only an administrator may set.
pub(super) fn need<'a>(label: &Label<'a>) -> Option<Need<'a>> {
    let value = label.value;
    if !label.key.split('.').all(|part| is_name(part) || is_domain_index(part)) {
        return None;
    }
    // Traefik 1 copies its labels into quoted strings of its configuration.
    let can_end_string = |c: char| c == '"' || c == '\\' || c.is_control();
    if label.segment().is_some() && value.replace("\\\\", "").contains(can_end_string) {
        return Some(Need::Value("a value without double quotes, single backslashes and control characters"));
    }
    if let Some(syntax) = label.rule_syntax() {
        let expected = "a valid, supported rule in which every alternative names a host";
        return Some(bound_hosts(syntax, value).map_or(Need::Value(expected), Need::Hosts));
    }
    match (label.object(), label.segment()) {
        (Some((_, _, name, _)), _) if !is_name(name) => None,
        (Some((_, "routers", _, option)), _) => router_option(option, value),
        (Some((_, "services", _, option)), _) => load_balancer_option(option.strip_prefix("loadbalancer.")?, value),
        (Some((_, "middlewares", _, option)), _) => middleware_option(option, value),
        (_, Some((_, option))) => traefik1_option(option, value),
        _ => is_listed(DISCOVERY, &label.key).then_some(Need::Nothing),
    }
}

fn router_option<'a>(option: &str, value: &'a str) -> Option<Need<'a>> {
    let domain = option.strip_prefix("tls.").and_then(|rest| rest.split_once('.'));
    match (option, domain) {
        ("middlewares", _) => Some(middlewares(value)),
        ("service", _) => Some(service(value)),
        (_, Some((index, "main" | "sans"))) if is_domain_index(index) => {
            let hosts: Option<Vec<Host>> = items(value).map(|host| host.parse().ok()).collect();
            Some(hosts.map_or(Need::Value("valid host names"), Need::Hosts))
        }
        _ => is_listed(ROUTER, option).then_some(Need::Nothing),
    }
}

/// Traefik joins the scheme, the port and the path with the task's address as text, so each of them could replace that
/// address.
fn load_balancer_option<'a>(option: &str, value: &'a str) -> Option<Need<'a>> {
    Some(match option {
        "server.port" | "healthcheck.port" => require(is_port(value), "a port number"),
        "server.scheme" | "healthcheck.scheme" => {
            require(matches!(value, "http" | "https" | "h2c"), "http, https or h2c")
        }
        "healthcheck.path" => {
            require(value.starts_with('/') && !value.starts_with("//"), "a path that begins with one slash")
        }
        "serverstransport" => require(is_reference(value, &["file"]), "NAME@file"),
        _ => return is_listed(LOAD_BALANCER, option).then_some(Need::Nothing),
    })
}

fn middleware_option<'a>(option: &str, value: &'a str) -> Option<Need<'a>> {
    Some(match option {
        "chain.middlewares" => middlewares(value),
        "errors.service" => service(value),
        "basicauth.usersfile" | "digestauth.usersfile" => users_file(value),
        "forwardauth.address" => {
            let expected = "the URL of a service of the stack, such as http://auth:9091/verify";
            authenticator(value).map_or(Need::Value(expected), Need::Authenticator)
        }
        _ => return is_listed(MIDDLEWARE, option).then_some(Need::Nothing),
    })
}

fn traefik1_option<'a>(option: &str, value: &'a str) -> Option<Need<'a>> {
    match option {
        "port" | "backend.healthcheck.port" => load_balancer_option("server.port", value),
        "protocol" | "backend.healthcheck.scheme" => load_balancer_option("server.scheme", value),
        "backend.healthcheck.path" => load_balancer_option("healthcheck.path", value),
        "frontend.auth.basic.usersfile" => Some(users_file(value)),
        "frontend.auth.forward.address" => middleware_option("forwardauth.address", value),
        _ => is_listed(TRAEFIK_1, option).then_some(Need::Nothing),
    }
}

fn middlewares(value: &str) -> Need<'_> {
    let is_allowed = items(value).all(|name| is_reference(name, &["swarm", "docker", "file"]));
    require(is_allowed, "names of the form NAME, NAME@swarm, NAME@docker or NAME@file")
}

/// `NAME@docker` is not allowed, because in Traefik 3 it leads to a container outside the swarm's services.
fn service(value: &str) -> Need<'_> {
    let is_allowed = value == "noop@internal" || is_reference(value, &["swarm"]);
    require(is_allowed, "the name of a Traefik service of the stack, without a provider")
}

/// The built-in proxy reads the secret that has the file's name, whereas Traefik reads the file itself.
fn users_file(path: &str) -> Need<'_> {
    let name = path.strip_prefix("/run/secrets/").filter(|name| name.split('.').all(is_name));
    name.map_or(Need::Value("/run/secrets/NAME, where NAME is a secret"), Need::Secret)
}

/// Returns the host of a URL, if it can be the name of a service. Resolvers read a number as an IP address.
fn authenticator(url: &str) -> Option<&str> {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
    let may_be_number = host.starts_with(|c: char| c.is_ascii_digit()) && !host.contains(['-', '_']);
    (is_name(host) && !may_be_number && is_port(port)).then_some(host)
}

fn require(is_allowed: bool, expected: &'static str) -> Need<'static> {
    if is_allowed { Need::Nothing } else { Need::Value(expected) }
}

/// Returns true for `NAME`, and for `NAME@PROVIDER` with one of `providers`.
fn is_reference(text: &str, providers: &[&str]) -> bool {
    match text.split_once('@') {
        Some((name, provider)) => is_name(name) && providers.contains(&provider),
        None => is_name(text),
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok()
}

fn is_domain_index(part: &str) -> bool {
    let index = part.strip_prefix("domains[").and_then(|rest| rest.strip_suffix(']'));
    index.is_some_and(|index| index.parse::<u16>().is_ok())
}
