//! Traefik middlewares. One service defines a middleware in its labels, and any service can use it.

use crate::forward_auth::Resolutions;
use crate::input::ServiceInput;
use crate::key::{LabelKey, local_name};
use crate::limits::parse_networks;
use crate::parsed::Labels;
use crate::problem::{LabelErrorCause, LabelProblem, Problem};
use crate::users_file::{UsersFiles, parse_users};
use crate::values::{is_forwardable_header, parse_bool, split_list, unsupported_option};
use crate::{
    Compression, Cors, ErrorBackend, ErrorPages, ForwardAuth, MiddlewareChain, MiddlewareStep, PathChange, Rate,
    Redirect, Rewrite, normal_path,
};
use model::RouteLimits;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

/// The maximum nesting depth of chains.
const MAX_CHAIN_DEPTH: usize = 8;
/// The maximum number of middlewares per router, including those in chains.
pub(crate) const MAX_PER_ROUTER: usize = 100;

/// The middleware kinds that are fully or partly supported.
const SUPPORTED_KINDS: [&str; 21] = [
    "addprefix",
    "basicauth",
    "buffering",
    "chain",
    "circuitbreaker",
    "compress",
    "contenttype",
    "errors",
    "forwardauth",
    "headers",
    "inflightreq",
    "ipallowlist",
    "ipwhitelist",
    "ratelimit",
    "redirectregex",
    "redirectscheme",
    "replacepath",
    "replacepathregex",
    "retry",
    "stripprefix",
    "stripprefixregex",
];

/// Middleware definitions by name.
#[derive(Default)]
pub(crate) struct Middlewares(BTreeMap<String, Middleware>);

/// The definitions that the routers of all services can use.
#[derive(Default)]
pub(crate) struct SharedMiddlewares {
    /// The middlewares in the labels of all services.
    pub(crate) labels: Middlewares,
    /// The middlewares from Traefik's dynamic configuration file. Their names end in `@file`.
    pub(crate) file: Middlewares,
    /// The Traefik services that serve error pages for `errors` middlewares.
    pub(crate) error_backends: BTreeMap<String, ErrorBackend>,
    pub(crate) users_files: UsersFiles,
}

/// The middlewares that a service's routes can reference. The service's own definitions take precedence.
pub(crate) struct MiddlewareScope<'a> {
    own: Middlewares,
    all: &'a SharedMiddlewares,
}

#[derive(Default, Clone, PartialEq)]
pub(crate) struct Middleware {
    /// The kind, such as `basicauth` or `headers`.
    kind: String,
    /// The action to apply to a request, if a single option (such as `basicauth.users`) fully defines it.
    step: Option<MiddlewareStep>,
    to_https: Option<Redirect>,
    auth: Option<ForwardAuth>,
    compression: Option<Compression>,
    error_pages: Option<ErrorPages>,
    /// The `basicauth.headerfield` option.
    user_header: Option<String>,
    /// The name of the secret in the `basicauth.usersfile` option.
    users_file: Option<String>,
    cors: Cors,
    request_headers: BTreeMap<String, String>,
    response_headers: BTreeMap<String, String>,
    limits: RouteLimits,
    /// The middlewares of a `chain`, in order.
    chain: Vec<String>,
    /// The `regex` and `replacement` options.
    rewrite: (Option<String>, Option<String>),
    is_permanent: bool,
    /// The `Strict-Transport-Security` options by name.
    hsts_options: BTreeMap<String, String>,
    /// The rate limit as average, period and burst.
    rate: (u32, Duration, u32),
    errors: Vec<LabelProblem>,
}

// === impl Middlewares ===

impl Middlewares {
    /// Adds the middlewares that a service's labels define.
    pub(crate) fn add(&mut self, labels: &Labels, authenticators: &Resolutions) {
        let mut of_service: BTreeMap<String, Middleware> = BTreeMap::new();
        for (label, value) in labels {
            if let Some(LabelKey::Middleware { name, option }) = LabelKey::parse(label) {
                of_service.entry(name).or_default().set(&option, label, value);
            }
        }
        for (name, mut middleware) in of_service {
            if let Some(auth) = &mut middleware.auth {
                auth.service.resolution = authenticators.get(&auth.service.host).cloned().unwrap_or_default();
            }
            let known = self.0.entry(name.clone()).or_insert_with(|| middleware.clone());
            if *known != middleware {
                let text = "two other services define this middleware differently: define it on the service that has this route";
                known.errors.push((format!("traefik.http.middlewares.{name}.{}", middleware.kind), text.into()));
            }
        }
    }

    /// The hosts in the addresses of the `forwardauth` middlewares.
    pub(crate) fn authenticator_hosts(self) -> BTreeSet<String> {
        let hosts = self.0.into_values().filter_map(|middleware| Some(middleware.auth?.service.host));
        hosts.filter(|host| !host.is_empty()).collect()
    }
}

// === impl MiddlewareScope ===

impl<'a> MiddlewareScope<'a> {
    pub(crate) fn new(service: &ServiceInput, all: &'a SharedMiddlewares) -> MiddlewareScope<'a> {
        let mut own = Middlewares::default();
        own.add(&service.traefik, &service.authenticators);
        MiddlewareScope { own, all }
    }

    /// Appends the steps of each middleware in `names` to the chain, and returns the errors. `names` is the
    /// comma-separated value of `label`.
    pub(crate) fn apply(&self, names: &str, label: &str, to: &mut MiddlewareChain) -> Vec<LabelProblem> {
        let (mut errors, mut remaining) = (Vec::new(), MAX_PER_ROUTER);
        for name in split_list(names).take(MAX_PER_ROUTER + 1) {
            errors
                .extend(self.apply_within(name, label, to, MAX_CHAIN_DEPTH, &mut remaining).err().unwrap_or_default());
        }
        errors.dedup();
        errors
    }

    fn get(&self, name: &str) -> Option<&Middleware> {
        match local_name(name) {
            Some(name) => self.own.0.get(&name).or(self.all.labels.0.get(&name)),
            None => self.all.file.0.get(&name.to_ascii_lowercase()),
        }
    }

    /// Returns true if an `errors` middleware names this Traefik service.
    pub(crate) fn serves_error_pages(&self, service: &str) -> bool {
        self.all.error_backends.contains_key(service)
    }

    fn resolve_error_pages(&self, name: &str, pages: &ErrorPages) -> Result<MiddlewareStep, String> {
        let backend = local_name(&pages.service).and_then(|service| self.all.error_backends.get(&service));
        let mut pages = pages.clone();
        pages.backend = *backend.ok_or_else(|| {
            format!(
                "middleware `{name}` names the unknown service `{}`: set `errors.service` to NAME@swarm, and give a service the label `traefik.http.services.NAME.loadbalancer.server.port`",
                pages.service
            )
        })?;
        Ok(MiddlewareStep::ErrorPages(pages))
    }

    /// Explains how to fix a reference to a middleware that no label defines.
    fn missing(&self, name: &str) -> Problem {
        let (short, provider) = name.split_once('@').unwrap_or((name, ""));
        let define = format!("define it with labels `traefik.http.middlewares.{short}.*` on any service");
        let advice = match (local_name(name), self.get(short)) {
            (Some(_), _) if self.get(&format!("{short}@file")).is_some() => format!("use `{short}@file`"),
            (Some(_), _) => define,
            (None, Some(_)) => format!("labels define `{short}`, so remove `@{provider}` from the name"),
            (None, None) if provider == "file" => {
                "define it in the config set with `swarmlite swarm update --route-traefik-config`".to_owned()
            }
            (None, None) => format!("{define}, and remove `@{provider}` from the name"),
        };
        Problem::public(format!("middleware `{name}` is not defined: {advice}"))
            .with_cause(LabelErrorCause::UndefinedMiddleware(short.to_owned()))
    }

    fn apply_within(
        &self,
        name: &str,
        label: &str,
        to: &mut MiddlewareChain,
        depth: usize,
        remaining: &mut usize,
    ) -> Result<(), Vec<LabelProblem>> {
        let problems = |text: String| vec![(label.to_owned(), Problem::public(text))];
        let fail = |text: String| Err(problems(text));
        let Some(fewer) = remaining.checked_sub(1) else {
            return fail(format!("a router can have at most {MAX_PER_ROUTER} middlewares, including those in chains"));
        };
        *remaining = fewer;
        let middleware = self.get(name).ok_or_else(|| vec![(label.to_owned(), self.missing(name))])?;
        if !middleware.errors.is_empty() {
            return Err(middleware.errors.clone());
        }
        if middleware.kind == "chain" {
            let Some(depth) = depth.checked_sub(1) else {
                return fail(format!("chain `{name}` is recursive or nested too deeply"));
            };
            let label =
                format!("traefik.http.middlewares.{}.chain.middlewares", local_name(name).as_deref().unwrap_or(name));
            return middleware.chain.iter().try_for_each(|name| self.apply_within(name, &label, to, depth, remaining));
        }
        if middleware.kind == "basicauth" && middleware.step.is_none() && middleware.users_file.is_none() {
            return fail(format!("middleware `{name}` has no users: set `basicauth.users`"));
        }
        if matches!(middleware.kind.as_str(), "ipallowlist" | "ipwhitelist") && middleware.step.is_none() {
            return fail(format!(
                "middleware `{name}` has no allowed IP ranges: set `{}.sourcerange`",
                middleware.kind
            ));
        }
        if middleware.auth.as_ref().is_some_and(|auth| auth.service.host.is_empty()) {
            return fail(format!("middleware `{name}` has no authentication service: set `forwardauth.address`"));
        }
        if to.cors().is_some() && middleware.cors != Cors::default() {
            return fail(format!("a router can have only one `{}` middleware with CORS options", middleware.kind));
        }
        let mut steps = middleware.steps().map_err(|text| problems(format!("{text} (in middleware {name})")))?;
        if let Some(secret) = &middleware.users_file {
            let users = self.all.users_files.users(secret).map_err(problems)?;
            match steps.first_mut() {
                Some(MiddlewareStep::BasicAuth(listed)) => listed.extend(users),
                _ => steps.insert(0, MiddlewareStep::BasicAuth(users)),
            }
        }
        to.steps.extend(steps);
        if let Some(pages) = &middleware.error_pages {
            to.steps.push(self.resolve_error_pages(name, pages).map_err(problems)?);
        }
        to.limits = to.limits.intersect(middleware.limits);
        Ok(())
    }
}

// === impl Middleware ===

impl Middleware {
    /// Builds the middleware's steps from all of its options.
    pub(crate) fn steps(&self) -> Result<Vec<MiddlewareStep>, String> {
        let mut steps: Vec<MiddlewareStep> = self.step.iter().cloned().collect();
        steps.extend(self.user_header.clone().map(MiddlewareStep::UserHeader));
        steps.extend(self.compression.clone().map(MiddlewareStep::Compress));
        steps.extend(self.to_https.map(MiddlewareStep::RedirectToHttps));
        steps.extend(self.auth.clone().map(MiddlewareStep::ForwardAuth));
        match &self.rewrite {
            (None, None) => {}
            (Some(from), Some(to)) if self.kind == "replacepathregex" => {
                steps.push(MiddlewareStep::Path(PathChange::Replace(Rewrite::new(from.trim(), to.trim())?)));
            }
            (Some(from), Some(to)) => {
                let how = if self.is_permanent { Redirect::Permanent } else { Redirect::Temporary };
                steps.push(MiddlewareStep::Redirect(Rewrite::new(from, to)?, how));
            }
            _ => return Err(format!("`{}` needs both `regex` and `replacement`", self.kind)),
        }
        // The proxy answers preflight requests only if a CORS option differs from its default. Otherwise, the service
        // answers them.
        steps.extend((self.cors != Cors::default()).then(|| MiddlewareStep::Preflight(self.cors.clone())));
        let (average, period, burst) = self.rate;
        // Traefik's defaults are a period of one second and a burst of one. Without an average, there is no limit.
        let period = if period.is_zero() { Duration::from_secs(1) } else { period };
        steps.extend(
            period
                .checked_div(average)
                .map(|every| MiddlewareStep::RateLimit(Rate { interval: every, burst: burst.max(1) })),
        );
        let mut response_headers = self.response_headers.clone();
        response_headers.extend(self.hsts_header());
        steps.extend(
            (!self.request_headers.is_empty()).then(|| MiddlewareStep::RequestHeaders(self.request_headers.clone())),
        );
        steps.extend((!response_headers.is_empty()).then_some(MiddlewareStep::ResponseHeaders(response_headers)));
        Ok(steps)
    }

    /// Returns the errors in the middleware's labels.
    pub(crate) fn errors(&self) -> &[LabelProblem] {
        &self.errors
    }

    pub(crate) fn set(&mut self, option: &str, label: &str, value: &str) {
        let (kind, option) = option.split_once('.').unwrap_or((option, ""));
        if self.kind.is_empty() {
            kind.clone_into(&mut self.kind);
        }
        let known = if self.kind != kind {
            Err(Problem::public(format!(
                "this middleware is already of kind `{}`: use a different middleware name for each kind",
                self.kind
            )))
        } else if !SUPPORTED_KINDS.contains(&kind) {
            if !self.errors.is_empty() {
                // The unsupported kind was already reported for the middleware's first option.
                return;
            }
            Err(Problem::public(format!("middleware kind {kind} is not supported")))
        } else if kind == "headers" {
            self.set_headers_option(option, label, value)
        } else {
            self.set_option(kind, option, value)
        };
        if let Err(problem) = known {
            let problem = if label.contains("@file.") { problem.without_value() } else { problem };
            self.errors.push((label.to_owned(), problem));
        }
    }

    fn set_option(&mut self, kind: &str, option: &str, value: &str) -> Result<(), Problem> {
        match (kind, option) {
            ("redirectscheme", "scheme") if value == "https" => {
                self.to_https.get_or_insert(Redirect::Temporary);
            }
            ("redirectscheme", "permanent") if parse_bool(value) == Some(true) => {
                self.to_https = Some(Redirect::Permanent);
            }
            ("redirectscheme", "permanent") if parse_bool(value) == Some(false) => {}
            ("redirectscheme", "port") if value == "443" => {}
            ("redirectregex" | "replacepathregex", "regex") => self.rewrite.0 = Some(value.to_owned()),
            ("redirectregex" | "replacepathregex", "replacement") => self.rewrite.1 = Some(value.to_owned()),
            ("redirectregex", "permanent") if parse_bool(value).is_some() => {
                self.is_permanent = parse_bool(value) == Some(true)
            }
            // `retry` is ignored, because the proxy always retries on another task if no part of the request was sent.
            ("retry", _) | ("contenttype", _) => {}
            ("basicauth", "users") => self.step = Some(MiddlewareStep::BasicAuth(parse_users(value)?)),
            ("basicauth", "realm") => {}
            ("basicauth", "headerfield") if is_forwardable_header(value) => self.user_header = Some(value.to_owned()),
            ("basicauth", "usersfile") => {
                let name = value.rsplit('/').next().filter(|name| !name.is_empty() && !value.contains(':'));
                self.users_file = Some(name.ok_or("expected /run/secrets/NAME, where NAME is a secret")?.to_owned());
            }
            ("basicauth", "removeheader") if parse_bool(value) == Some(true) => {
                self.request_headers.insert("Authorization".to_owned(), String::new());
            }
            ("basicauth", "removeheader") if parse_bool(value) == Some(false) => {}
            ("stripprefix", "prefixes") => {
                self.step =
                    Some(MiddlewareStep::Path(PathChange::Strip(split_list(value).map(str::to_owned).collect())));
            }
            ("stripprefix", "forceslash") => {}
            ("stripprefixregex", "regex") => {
                let any: Vec<String> = split_list(value).map(|regex| format!("(?:{regex})")).collect();
                let prefix = Rewrite::new(&format!("^(?:{})/?", any.join("|")), "/").map_err(Problem::public)?;
                self.step = Some(MiddlewareStep::Path(PathChange::Replace(prefix)));
            }
            ("addprefix", "prefix") => self.step = Some(MiddlewareStep::Path(PathChange::Add(absolute_path(value)?))),
            ("replacepath", "path") => {
                let all = Rewrite::new("^.*$", &absolute_path(value)?.replace('$', "$$")).map_err(Problem::public)?;
                self.step = Some(MiddlewareStep::Path(PathChange::Replace(all)));
            }
            ("chain", "middlewares") => self.chain = split_list(value).map(str::to_owned).collect(),
            ("forwardauth", _) => self.auth.get_or_insert_default().set(option, value)?,
            ("compress", "") if parse_bool(value) == Some(false) => {}
            ("compress", _) => self.compression.get_or_insert_default().set(option, value),
            ("errors", _) => self.error_pages.get_or_insert_default().set(option, value)?,
            ("inflightreq", "amount") => self.step = Some(MiddlewareStep::InFlightLimit(parse_number(value)?)),
            ("inflightreq", "sourcecriterion.requesthost") if parse_bool(value) == Some(true) => {}
            // Ignored, because health checks decide which tasks receive requests.
            ("circuitbreaker", _) => {}
            // Ignored, because the swarm's list of trusted proxies determines how the client's address is found.
            ("ratelimit", "sourcecriterion.ipstrategy.depth" | "sourcecriterion.ipstrategy.excludedips") => {}
            // These are Traefik's defaults.
            ("ipallowlist" | "ipwhitelist", "ipstrategy.depth") if value == "0" => {}
            ("ipallowlist" | "ipwhitelist", "ipstrategy" | "ipstrategy.excludedips") if value.is_empty() => {}
            ("ipallowlist" | "ipwhitelist", "ipstrategy.depth" | "ipstrategy.excludedips") => {
                let text =
                    "remove this label, and name the proxies with `swarmlite swarm update --route-trusted-proxies`";
                return Err(text.into());
            }
            // `ipwhitelist` is the name in Traefik 2.
            ("ipallowlist" | "ipwhitelist", "sourcerange") => {
                self.step = Some(MiddlewareStep::AllowList(parse_networks(value)?))
            }
            ("ratelimit", "average") => self.rate.0 = parse_number(value)?,
            ("ratelimit", "burst") => self.rate.2 = parse_number(value)?,
            ("ratelimit", "period") => {
                self.rate.1 = parse_duration(value).ok_or_else(|| {
                    Problem::about(value, "`{}` is not a valid duration: use a value such as 1s or 1m")
                })?;
            }
            ("buffering", "maxrequestbodybytes") => {
                // In Traefik, zero means unlimited.
                let bytes = Some(parse_number(value)?).filter(|bytes| *bytes > 0);
                self.limits = RouteLimits { body_bytes: bytes, timeout: None };
            }
            // These options only tune Traefik's buffers.
            ("buffering", "memrequestbodybytes" | "memresponsebodybytes" | "retryexpression") => {}
            _ => return Err(unsupported_option(kind, option, value)),
        }
        Ok(())
    }

    fn set_headers_option(&mut self, option: &str, label: &str, value: &str) -> Result<(), Problem> {
        if let Some((direction, _)) = option.split_once('.').filter(|(direction, _)| *direction != "sslproxyheaders") {
            // Take the header name from the label to preserve its case.
            let name = label.rsplit_once('.').map_or(label, |(_, name)| name);
            if !is_forwardable_header(name) {
                let text = "this header cannot be set: it is hop-by-hop (such as Connection or Upgrade), is \
                            Content-Length, or has invalid characters in its name";
                return Err(text.into());
            }
            if value.contains(|character: char| character.is_control()) {
                return Err("invalid header value: remove line breaks, tabs and other control characters".into());
            }
            let headers = match direction {
                "customrequestheaders" => &mut self.request_headers,
                "customresponseheaders" => &mut self.response_headers,
                _ => return Err("this label is not supported".into()),
            };
            headers.insert(name.to_owned(), value.to_owned());
            return Ok(());
        }
        if option.starts_with("sts") {
            self.hsts_options.insert(option.to_owned(), value.to_owned());
            return Ok(());
        }
        if self.cors.set(option, value).is_some() {
            return Ok(());
        }
        let (name, value) = match (option, parse_bool(value)) {
            // Keep the header if another option, such as `customframeoptionsvalue`, has already set it.
            ("framedeny", Some(true)) if self.response_headers.contains_key("X-Frame-Options") => return Ok(()),
            ("browserxssfilter", Some(true)) if self.response_headers.contains_key("X-XSS-Protection") => {
                return Ok(());
            }
            ("framedeny", Some(true)) => ("X-Frame-Options", "DENY"),
            ("contenttypenosniff", Some(true)) => ("X-Content-Type-Options", "nosniff"),
            ("browserxssfilter", Some(true)) => ("X-XSS-Protection", "1; mode=block"),
            ("framedeny" | "contenttypenosniff" | "browserxssfilter" | "sslredirect", Some(false)) => return Ok(()),
            // These options have no effect: they enable behavior that is always on, or configure URLs that the proxy
            // builds itself.
            ("forcestsheader" | "ssltemporaryredirect" | "sslforcehost" | "isdevelopment", Some(_))
            | ("sslhost" | "hostsproxyheaders", _) => return Ok(()),
            // The redirect to HTTPS depends on the connection, not on headers.
            _ if option.starts_with("sslproxyheaders") => return Ok(()),
            ("sslredirect", Some(true)) => {
                self.to_https = Some(Redirect::Permanent);
                return Ok(());
            }
            ("framedeny" | "contenttypenosniff" | "browserxssfilter" | "sslredirect", None)
            | ("forcestsheader" | "ssltemporaryredirect" | "sslforcehost" | "isdevelopment", None) => {
                return Err("the value must be true or false".into());
            }
            ("featurepolicy", _) => ("Feature-Policy", value),
            ("permissionspolicy", _) => ("Permissions-Policy", value),
            ("referrerpolicy", _) => ("Referrer-Policy", value),
            ("customframeoptionsvalue", _) => ("X-Frame-Options", value),
            ("custombrowserxssvalue", _) => ("X-XSS-Protection", value),
            ("contentsecuritypolicy", _) => ("Content-Security-Policy", value),
            ("contentsecuritypolicyreportonly", _) => ("Content-Security-Policy-Report-Only", value),
            _ => return Err("this label is not supported".into()),
        };
        // Long policies are often YAML block scalars. Traefik sends their line breaks as spaces.
        let value = value.trim().replace('\n', " ");
        if value.contains(|character: char| character.is_control()) {
            return Err("invalid header value: remove tabs, carriage returns and other control characters".into());
        }
        self.response_headers.insert(name.to_owned(), value);
        Ok(())
    }

    fn hsts_header(&self) -> Option<(String, String)> {
        let is = |option: &str| self.hsts_options.get(option).is_some_and(|value| parse_bool(value) == Some(true));
        let seconds = self.hsts_options.get("stsseconds")?.parse::<u32>().ok().filter(|seconds| *seconds > 0)?;
        let mut value = format!("max-age={seconds}");
        value.extend(is("stsincludesubdomains").then_some("; includeSubDomains"));
        value.extend(is("stspreload").then_some("; preload"));
        Some(("Strict-Transport-Security".to_owned(), value))
    }
}

/// Normalizes a path and adds the leading slash if it is missing.
fn absolute_path(text: &str) -> Result<String, Problem> {
    let path = if text.starts_with('/') { text.to_owned() } else { format!("/{text}") };
    let invalid = || Problem::about(text, "`{}` is not a valid path: it is empty, or has a % without two hex digits");
    normal_path(&path).filter(|_| !text.is_empty()).ok_or_else(invalid)
}

fn parse_number<T: FromStr>(value: &str) -> Result<T, Problem> {
    value.parse().map_err(|_| Problem::about(value, "`{}` is not an integer, or is out of range"))
}

/// Parses a Go duration such as `1m30s`, or a number of seconds.
fn parse_duration(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_secs).or_else(|| text::parse_duration(text))
}

#[cfg(test)]
mod tests {
    use super::parse_duration;

    #[test]
    fn durations_use_go_syntax() {
        for (text, ms) in [
            ("1s", Some(1000)),
            ("1m30s", Some(90_000)),
            ("1.5h", Some(5_400_000)),
            ("100ms", Some(100)),
            ("60", Some(60_000)),
            ("0", Some(0)),
            ("", None),
            ("s", None),
            ("1d", None),
            ("1s5", None),
            ("-1s", None),
            ("1.2.3s", None),
        ] {
            assert_eq!(parse_duration(text).map(|time| time.as_millis()), ms, "{text}");
        }
    }
}
