//! The labels of Traefik 1: `traefik.frontend.rule=Host:a.org;PathPrefix:/x`, and segments such as `traefik.admin.port`.

use crate::limits::networks;
use crate::middleware::{Middleware, users};
use crate::reading::{Labels, Reading};
use crate::values::{Fault, doors, list, protocol, truth};
use crate::{Doors, OnTheWay, PathChange, Protocol, Redirect, Route, Rule, Step};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Keys by which Traefik knows a segment's label.
const OF_SEGMENT: [&str; 5] = ["port", "portIndex", "weight", "protocol", "backend"];

/// The labels of a segment: their key, without `traefik.` and the segment's name, their whole name, and their value.
type Segment<'a> = BTreeMap<&'a str, (&'a str, &'a str)>;

/// Adds the routes of a service that has these labels.
pub(crate) fn read(labels: &Labels, reading: &mut Reading) {
    for (name, segment) in segments(labels) {
        // A port alone, or only a network, asks for nothing.
        if !segment.keys().any(|key| key.starts_with("frontend.")) {
            continue;
        }
        let name = if name.is_empty() { "frontend" } else { name };
        let (route, faults) = route(name, &segment);
        faults.into_iter().for_each(|(label, text)| reading.refuse(&label, text, name));
        reading.routes.extend(route);
    }
}

/// Labels by segment. What has none is for all segments, and is one itself where there is no other.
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

/// A segment's name, which may have dots itself: it ends where the first known key begins.
fn segment_of(key: &str) -> (&str, &str) {
    let is_key = |rest: &str| OF_SEGMENT.contains(&rest) || rest.starts_with("frontend.");
    let is_for_all = key.starts_with("frontend.") || key.starts_with("backend.");
    let mut ends = key.match_indices('.').filter_map(|(at, _)| key.split_at_checked(at));
    let found =
        ends.find_map(|(name, rest)| rest.strip_prefix('.').filter(|rest| is_key(rest)).map(|rest| (name, rest)));
    found.filter(|_| !is_for_all).unwrap_or(("", key))
}

/// A segment's route, which is closed when anything is wrong with it. One without a rule takes no requests in Traefik either.
fn route(name: &str, segment: &Segment<'_>) -> (Option<Route>, Vec<Fault>) {
    let Some((rule_label, rule_text)) = segment.get("frontend.rule") else {
        let text = "this is missing: write Host:app.example.org".to_owned();
        return (None, vec![("traefik.frontend.rule".to_owned(), text)]);
    };
    if let Some((label, names)) = segment.get("frontend.entryPoints").filter(|(_, names)| !names.trim().is_empty())
        && let Err(text) = doors(names)
    {
        return (None, vec![((*label).to_owned(), text)]);
    }
    let mut on_the_way = OnTheWay::default();
    let mut faults = Vec::new();
    let rule = match rule(rule_text, &mut on_the_way.steps) {
        Ok(rule) => rule,
        Err(text) => {
            faults.push(((*rule_label).to_owned(), text));
            let Some(rule) = Rule::vague(rule_text) else { return (None, faults) };
            rule
        }
    };
    let has_faults = !faults.is_empty();
    faults.extend(as_later(segment, rule_label, &mut on_the_way));
    let mut route = Route {
        name: name.to_owned(),
        is_own: false,
        rule,
        is_open: true,
        is_active: true,
        is_noop: false,
        priority: rule_text.len() as i64,
        doors: Doors::ALL,
        server: None,
        port: None,
        protocol: Protocol::Http,
        on_the_way,
    };
    for (key, (label, value)) in segment {
        if let Err(text) = set(&mut route, key, value) {
            faults.push(((*label).to_owned(), text));
        }
    }
    let way = &mut route.on_the_way;
    way.steps.extend(way.to_https.take().map(Step::RedirectToHttps));
    way.steps.sort_by_key(position);
    // Without a name of their own, those behind a route are told from others of its host by its rule.
    let server = segment.get("backend").map_or(*rule_text, |(_, backend)| *backend);
    route.on_the_way.cookie = route.on_the_way.cookie.map(|cookie| cookie.of(server));
    if !has_faults && let Err(text) = route.check_rule("Host:app.example.org") {
        faults.push(((*rule_label).to_owned(), text));
    }
    if !segment.contains_key("frontend.entryPoints") {
        // As most people have it, in Traefik's own settings.
        route.on_the_way.to_https.get_or_insert(Redirect::Temporary);
    }
    route.is_open = faults.is_empty();
    (Some(route), faults)
}

/// The position of a step in Traefik 1, where the order is fixed.
fn position(step: &Step) -> u8 {
    match step {
        Step::AllowList(_) => 0,
        Step::Redirect(..) => 1,
        Step::RedirectToHttps(_) => 2,
        Step::Preflight(_) | Step::ResponseHeaders(_) => 3,
        Step::RateLimit(_) | Step::BasicAuth(_) | Step::ForwardAuth(_) => 4,
        Step::Path(_) | Step::RequestHeaders(_) => 5,
    }
}

/// Headers, and redirects by a pattern, are as later versions have them, but for their names. Returns what is wrong with them.
fn as_later(segment: &Segment<'_>, rule_label: &str, on_the_way: &mut OnTheWay) -> Vec<Fault> {
    let (mut faults, has_rewrite) = (Vec::new(), segment.contains_key("frontend.redirect.regex"));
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
        faults.extend(middleware.faults().iter().cloned());
        match middleware.steps() {
            Ok(steps) => on_the_way.steps.extend(steps),
            Err(text) => faults.push((rule_label.to_owned(), text)),
        }
    }
    faults
}

fn set(route: &mut Route, key: &str, value: &str) -> Result<(), String> {
    let way = &mut route.on_the_way;
    match key {
        "frontend.rule" => {}
        "frontend.entryPoints" => route.doors = doors(value)?,
        "frontend.priority" => match value.parse() {
            Ok(0) => {}
            Ok(priority) => route.priority = priority,
            Err(_) => {
                // It may be any: nothing else shall get these requests.
                route.priority = i64::MAX;
                return Err(format!("`{value}` is no priority: write a whole number"));
            }
        },
        "frontend.redirect.entryPoint" => {
            // Both of them: who comes without TLS is sent on, and who has it stays.
            if !doors(value)?.https {
                return Err(format!("requests are sent on to https alone, and `{value}` is not that"));
            }
            way.to_https.get_or_insert(Redirect::Temporary);
        }
        "frontend.redirect.regex" | "frontend.redirect.replacement" => {}
        "frontend.redirect.permanent" if way.steps.iter().any(|step| matches!(step, Step::Redirect(..))) => {}
        "frontend.redirect.permanent" | "frontend.headers.SSLRedirect" => match truth(value) {
            Some(true) => way.to_https = Some(Redirect::Permanent),
            Some(false) => {}
            None => return Err(format!("`{value}` is neither `true` nor `false`")),
        },
        "frontend.auth.basic" | "frontend.auth.basic.users" => {
            way.steps.retain(|step| !matches!(step, Step::BasicAuth(_)));
            way.steps.push(Step::BasicAuth(users(value)?));
        }
        "frontend.whiteList.sourceRange" => way.steps.push(Step::AllowList(networks(value)?)),
        "frontend.passHostHeader" if truth(value) == Some(true) => {}
        "port" => {
            let port = value.parse().ok().filter(|port| *port > 0);
            route.port = Some(port.ok_or_else(|| format!("`{value}` is no port: write a number from 1 to 65535"))?);
        }
        "protocol" => route.protocol = protocol(value)?,
        // How tasks share requests is the swarm's matter.
        "backend" | "weight" => {}
        "backend.loadbalancer.sticky" | "backend.loadbalancer.stickiness" if truth(value) == Some(true) => {
            way.cookie.get_or_insert_default();
        }
        "backend.loadbalancer.stickiness.cookieName" => way.cookie.get_or_insert_default().set("name", value)?,
        _ if key.starts_with("backend.") || key.starts_with("frontend.headers.") => {}
        _ if key.starts_with("frontend.") || key == "portIndex" => {
            return Err("this is not understood".to_owned());
        }
        // `traefik.enable`, `traefik.tags`, `traefik.docker.network`: which services Traefik looks at, and how it gets there.
        _ => {}
    }
    Ok(())
}

/// `Host:a.org,b.org;PathPrefix:/x`: each part must hold, with any of its values.
fn rule(text: &str, steps: &mut Vec<Step>) -> Result<Rule, String> {
    let (mut rules, mut strip) = (Vec::new(), Vec::new());
    for part in text.split(';').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, values) = part.split_once(':').ok_or_else(|| format!("`{part}` has no `:`, as in Host:a.org"))?;
        let mut values: Vec<String> = list(values).map(str::to_owned).collect();
        let (name, strips) = match name.trim() {
            "PathPrefixStrip" => ("PathPrefix", true),
            "PathStrip" => ("Path", true),
            name => (name, false),
        };
        if strips {
            strip.extend(values.iter().cloned());
        }
        if name == "Path" {
            // A slash at the end makes no other page of it.
            let other = |path: &String| path.strip_suffix('/').map_or_else(|| format!("{path}/"), str::to_owned);
            let others: Vec<String> = values.iter().map(other).filter(|path| !path.is_empty()).collect();
            values.extend(others);
        }
        if name == "Host" && values.iter().any(|host| host.starts_with('*')) {
            return Err("Traefik 1 has no wildcards in `Host`, and takes no requests for this".to_owned());
        }
        rules.push(Rule::condition(name, &values).map_err(|error| error.to_string())?);
    }
    // The longest first: a shorter one may begin it.
    strip.sort_by_key(|path: &String| Reverse(path.len()));
    steps.extend((!strip.is_empty()).then_some(Step::Path(PathChange::Strip(strip))));
    Ok(Rule::All(rules).simplified())
}
