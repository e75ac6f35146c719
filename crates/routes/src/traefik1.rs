//! Builds routes from the labels of Traefik 1, such as `traefik.frontend.rule=Host:a.org;PathPrefix:/x`.
//!
//! A *segment* is a named group of labels that defines one route, such as `admin` in `traefik.admin.port`.
//!
//! An invalid or unsupported label *closes* a route: the route still matches requests, but rejects them.

use crate::limits::parse_networks;
use crate::middleware::Middleware;
use crate::parsed::{Labels, ParsedLabels};
use crate::problem::{LabelProblem, Problem};
use crate::settings::SharedSettings;
use crate::users_file::parse_users;
use crate::values::{parse_bool, parse_entry_points, parse_port, parse_protocol, set_priority, split_list};
use crate::{MiddlewareChain, MiddlewareStep, PathChange, Redirect, Route, Rule};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Keys that Traefik recognizes after a segment name.
const SEGMENT_KEYS: [&str; 5] = ["port", "portIndex", "weight", "protocol", "backend"];

/// The labels of one segment. Maps a short key (`port`) to the full key (`traefik.admin.port`) and the value.
type Segment<'a> = BTreeMap<&'a str, (&'a str, &'a str)>;

/// Parses a service's labels and adds its routes.
pub(crate) fn read(labels: &Labels, settings: &SharedSettings, parsed: &mut ParsedLabels) {
    for (name, segment) in segments(labels) {
        // A port or network label alone defines no route.
        if !segment.keys().any(|key| key.starts_with("frontend.")) {
            continue;
        }
        let name = if name.is_empty() { "frontend" } else { name };
        let (route, errors) = route(name, &segment, settings);
        parsed.add_errors(errors, name, route.is_none());
        parsed.routes.extend(route);
    }
}

/// Groups labels by segment. Labels without a segment name apply to all segments. If there are no named segments, these
/// labels form one unnamed segment.
fn segments(labels: &Labels) -> BTreeMap<&str, Segment<'_>> {
    let mut segments: BTreeMap<&str, Segment<'_>> = BTreeMap::new();
    for (label, value) in labels {
        let Some(key) = label.strip_prefix("traefik.") else { continue };
        let (segment, key) = segment_of(key);
        segments.entry(segment).or_default().insert(key, (label, value));
    }
    let for_all = if segments.len() > 1 { segments.remove("") } else { None };
    for (key, value) in for_all.unwrap_or_default() {
        for segment in segments.values_mut() {
            segment.entry(key).or_insert(value);
        }
    }
    segments
}

/// Splits a key into the segment name and the rest. The name may contain dots, and ends before the first known key.
fn segment_of(key: &str) -> (&str, &str) {
    let is_key = |rest: &str| SEGMENT_KEYS.contains(&rest) || rest.starts_with("frontend.");
    let is_for_all = key.starts_with("frontend.") || key.starts_with("backend.");
    let mut ends = key.match_indices('.').filter_map(|(at, _)| key.split_at_checked(at));
    let found =
        ends.find_map(|(name, rest)| rest.strip_prefix('.').filter(|rest| is_key(rest)).map(|rest| (name, rest)));
    found.filter(|_| !is_for_all).unwrap_or(("", key))
}

/// Builds a segment's route. Any error in the segment's labels closes the route. A segment without a rule has no route,
/// as in Traefik.
fn route(name: &str, segment: &Segment<'_>, settings: &SharedSettings) -> (Option<Route>, Vec<LabelProblem>) {
    let Some((rule_label, rule_text)) = segment.get("frontend.rule") else {
        let text = "this label is missing: set it to a rule such as Host:app.example.org".into();
        let prefix = if name == "frontend" { String::new() } else { format!("{name}.") };
        return (None, vec![(format!("traefik.{prefix}frontend.rule"), text)]);
    };
    let entry_points = segment.get("frontend.entryPoints").filter(|(_, names)| !names.trim().is_empty());
    if let Some((label, names)) = entry_points
        && let Err(text) = parse_entry_points(names)
    {
        return (None, vec![((*label).to_owned(), text)]);
    }
    let mut chain = MiddlewareChain::default();
    let mut errors = Vec::new();
    let rule = match rule(rule_text, &mut chain.steps) {
        Ok(rule) => rule,
        Err(text) => {
            errors.push(((*rule_label).to_owned(), text));
            let Some(rule) = Rule::conservative(rule_text) else { return (None, errors) };
            rule
        }
    };
    let has_errors = !errors.is_empty();
    errors.extend(apply_header_and_redirect_labels(segment, rule_label, &mut chain));
    let mut route = Route::new(name, rule, rule_text, chain);
    for (key, (label, value)) in segment {
        if let Err(text) = set(&mut route, key, value) {
            errors.push(((*label).to_owned(), text));
        }
    }
    let middlewares = &mut route.middlewares;
    middlewares.steps.extend(middlewares.to_https.take().map(MiddlewareStep::RedirectToHttps));
    middlewares.steps.sort_by_key(position);
    // Routes on the same host need different default names for their sticky-session cookies. Derive the name from the
    // backend name, or from the rule if the backend has no name.
    let server = segment.get("backend").map_or(*rule_text, |(_, backend)| *backend);
    route.middlewares.cookie = route.middlewares.cookie.map(|cookie| cookie.with_default_name(server));
    if !has_errors && let Err(text) = route.check_rule("Host:app.example.org", settings.allows_any_host) {
        errors.push(((*rule_label).to_owned(), text));
    }
    if entry_points.is_none() {
        // Redirect to HTTPS by default. Most Traefik users configure this redirect globally, so it does not appear in
        // their labels.
        route.middlewares.to_https.get_or_insert(Redirect::Temporary);
    }
    route.is_open = errors.is_empty();
    (Some(route), errors)
}

/// Returns a step's position in the middleware chain. Traefik 1 always runs middlewares in this order.
fn position(step: &MiddlewareStep) -> u8 {
    match step {
        MiddlewareStep::AllowList(_) => 0,
        MiddlewareStep::Redirect(..) => 1,
        MiddlewareStep::RedirectToHttps(_) => 2,
        MiddlewareStep::Preflight(_) | MiddlewareStep::ResponseHeaders(_) => 3,
        MiddlewareStep::RateLimit(_) | MiddlewareStep::BasicAuth(_) | MiddlewareStep::ForwardAuth(_) => 4,
        _ => 5,
    }
}

/// Converts header and regex redirect labels to the equivalent Traefik 2 middlewares, and returns the errors.
fn apply_header_and_redirect_labels(
    segment: &Segment<'_>,
    rule_label: &str,
    chain: &mut MiddlewareChain,
) -> Vec<LabelProblem> {
    let (mut errors, has_rewrite) = (Vec::new(), segment.contains_key("frontend.redirect.regex"));
    let (mut headers, mut rewrite) = (Middleware::default(), Middleware::default());
    for (key, (label, value)) in segment {
        if let Some(option) = key.strip_prefix("frontend.headers.").filter(|option| *option != "SSLRedirect") {
            match option {
                "customRequestHeaders" | "customResponseHeaders" => value.split("||").for_each(|header| {
                    let (name, value) = header.split_once(':').unwrap_or((header, ""));
                    headers.set(
                        &format!("headers.{}.x", option.to_ascii_lowercase()),
                        &format!("{label}.{name}"),
                        value,
                    );
                }),
                _ => headers.set(&format!("headers.{}", option.to_ascii_lowercase()), label, value),
            }
        }
        if has_rewrite
            && let Some(option @ ("regex" | "replacement" | "permanent")) = key.strip_prefix("frontend.redirect.")
        {
            rewrite.set(&format!("redirectregex.{option}"), label, value);
        }
    }
    for middleware in [headers, rewrite] {
        errors.extend(middleware.errors().iter().cloned());
        match middleware.steps() {
            Ok(steps) => chain.steps.extend(steps),
            Err(text) => errors.push((rule_label.to_owned(), Problem::public(text))),
        }
    }
    errors
}

fn set(route: &mut Route, key: &str, value: &str) -> Result<(), Problem> {
    let middlewares = &mut route.middlewares;
    match key {
        "frontend.rule" => {}
        "frontend.entryPoints" if value.trim().is_empty() => {}
        "frontend.entryPoints" => route.entry_points = parse_entry_points(value)?,
        "frontend.priority" => set_priority(&mut route.priority, value)?,
        "frontend.redirect.entryPoint" => {
            // The route stays on both ports, and only clients without TLS are redirected.
            if !parse_entry_points(value)?.https {
                return Err(Problem::about(
                    value,
                    "only redirects to HTTPS are supported, and `{}` is not an HTTPS entry point",
                ));
            }
            middlewares.to_https.get_or_insert(Redirect::Temporary);
        }
        "frontend.redirect.regex" | "frontend.redirect.replacement" => {}
        "frontend.redirect.permanent"
            if middlewares.steps.iter().any(|step| matches!(step, MiddlewareStep::Redirect(..))) => {}
        "frontend.redirect.permanent" | "frontend.headers.SSLRedirect" => match parse_bool(value) {
            Some(true) => middlewares.to_https = Some(Redirect::Permanent),
            Some(false) => {}
            None => return Err(Problem::about(value, "`{}` is neither `true` nor `false`")),
        },
        "frontend.auth.basic" | "frontend.auth.basic.users" => {
            middlewares.steps.retain(|step| !matches!(step, MiddlewareStep::BasicAuth(_)));
            middlewares.steps.push(MiddlewareStep::BasicAuth(parse_users(value)?));
        }
        "frontend.auth.basic.usersFile" => {
            return Err("this label is not supported: use frontend.auth.basic.users".into());
        }
        "frontend.whiteList.sourceRange" => middlewares.steps.push(MiddlewareStep::AllowList(parse_networks(value)?)),
        "frontend.passHostHeader" if parse_bool(value).is_some() => {
            middlewares.replaces_host = parse_bool(value) == Some(false);
        }
        "frontend.passHostHeader" => return Err("the value must be true or false".into()),
        "port" => route.port = Some(parse_port(value)?),
        "protocol" => route.protocol = parse_protocol(value)?,
        // The swarm does its own load balancing.
        "backend" | "weight" => {}
        "backend.loadbalancer.sticky" | "backend.loadbalancer.stickiness" if parse_bool(value) == Some(true) => {
            middlewares.cookie.get_or_insert_default();
        }
        "backend.loadbalancer.stickiness.cookieName" => {
            middlewares.cookie.get_or_insert_default().set("name", value)?
        }
        _ if key.starts_with("backend.") || key.starts_with("frontend.headers.") => {}
        _ if key.starts_with("frontend.") || key == "portIndex" => {
            return Err("this label is not supported".into());
        }
        // `traefik.enable`, `traefik.tags` and `traefik.docker.network` only control how Traefik discovers and reaches
        // services.
        _ => {}
    }
    Ok(())
}

/// Parses a rule such as `Host:a.org,b.org;PathPrefix:/x`. A `;` means AND, and a `,` means OR.
pub(crate) fn rule(text: &str, steps: &mut Vec<MiddlewareStep>) -> Result<Rule, Problem> {
    let (mut rules, mut strip) = (Vec::new(), Vec::new());
    for part in text.split(';').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, values) =
            part.split_once(':').ok_or_else(|| Problem::about(part, "`{}` is missing `:`, as in Host:a.org"))?;
        let mut values: Vec<String> = split_list(values).map(str::to_owned).collect();
        let (name, strips) = match name.trim() {
            "PathPrefixStrip" => ("PathPrefix", true),
            "PathStrip" => ("Path", true),
            name => (name, false),
        };
        if strips && values.iter().any(|value| value.contains('{')) {
            rules.push(Rule::Unsupported(part.to_owned()));
        }
        if strips {
            strip.extend(values.iter().cloned());
        }
        if name == "Path" {
            // A path matches with or without a trailing slash.
            let other = |path: &String| path.strip_suffix('/').map_or_else(|| format!("{path}/"), str::to_owned);
            let others: Vec<String> = values.iter().map(other).filter(|path| !path.is_empty()).collect();
            values.extend(others);
        }
        if name == "Host" && values.iter().any(|host| host.starts_with('*')) {
            return Err("Traefik 1 does not support wildcards in `Host`: list each host name".into());
        }
        rules.push(Rule::condition(name, &values)?);
    }
    // Sort the longest prefix first, because only the first matching prefix is stripped.
    strip.sort_by_key(|path: &String| Reverse(path.len()));
    steps.extend((!strip.is_empty()).then_some(MiddlewareStep::Path(PathChange::Strip(strip))));
    Ok(Rule::All(rules).simplified())
}
