//! Parses Traefik's dynamic configuration file. Routers refer to its middlewares and TLS options as `NAME@file`.

use crate::document::flatten_config;
use crate::parsed::Labels;
use crate::values::split_list;
use std::collections::BTreeSet;

/// The label in which the parser stores the highest priority of the file's fallback routers. A fallback router has a
/// low priority and no backend, and catches the requests that other routers do not match.
const FALLBACK_KEY: &str = "fallback-priority";
/// The highest priority at which a router counts as a fallback. A router without an explicit priority always ranks
/// higher, because its priority defaults to the length of its rule, and every rule is longer than this.
const MAX_FALLBACK_PRIORITY: i64 = 8;

/// A router in the dynamic configuration.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileRouter<'a> {
    protocol: &'a str,
    name: &'a str,
}

/// Parses a dynamic configuration in YAML or TOML, and returns its middlewares and TLS options in the form of labels.
pub fn parse_dynamic_config(text: &str) -> Result<Labels, String> {
    if let Some(at) = text.lines().position(|line| line.contains("{{") && !line.trim_start().starts_with('#')) {
        return Err(format!(
            "line {} contains a Go template, which is not supported: replace it with its value",
            at + 1
        ));
    }
    let (flat, mut labels) = (flatten_config(text)?, Labels::new());
    let mut routers = BTreeSet::new();
    for (key, value) in &flat {
        let parts: Vec<&str> = key.splitn(4, '.').collect();
        match parts[..] {
            [protocol @ ("http" | "tcp"), "middlewares", name, option] => {
                let has_names = matches!(option, "chain.middlewares" | "errors.service");
                let value = if has_names { qualified(value) } else { value.clone() };
                labels.insert(format!("traefik.{protocol}.middlewares.{name}@file.{option}"), value);
            }
            ["tls", "options", _, ..] => {
                labels.insert(format!("traefik.{key}"), value.clone());
            }
            [protocol @ ("http" | "tcp" | "udp"), "routers", name, ..] => {
                routers.insert(FileRouter { protocol, name });
            }
            // These sections are safe to ignore. The proxy rejects the requests of any router that uses an entry of
            // `services`. It does not need `serversTransports`, because it never verifies the certificates of tasks. It
            // does not need `stores` or `certificates`, because its own certificates come from secrets.
            ["http" | "tcp" | "udp", "services" | "serverstransports", ..] | ["tls", "stores", ..] => {}
            ["tls", section, ..] if section.starts_with("certificates") => {}
            ["http" | "tcp" | "udp" | "tls"] | [_, "middlewares" | "routers" | "options"] if value.is_empty() => {}
            // Extension keys (`x-*`) hold YAML anchors.
            _ if key.starts_with("x-") => {}
            _ => return Err(format!("`{key}` is not part of Traefik's dynamic configuration: correct or remove it")),
        }
    }
    labels.extend(check_routers(&flat, &routers)?.map(|priority| (FALLBACK_KEY.to_owned(), priority.to_string())));
    Ok(labels)
}

/// Returns the highest priority of the file's fallback routers. In Traefik, a fallback router can block a route of the
/// same or a lower priority by catching its requests. Swarmlite's proxy ignores fallback routers, so the blocked route
/// would become reachable. To prevent this, the caller makes the route reject all requests.
pub(crate) fn fallback_priority(file: &Labels) -> Option<i64> {
    file.get(FALLBACK_KEY)?.parse().ok()
}

/// Checks that the proxy can ignore the file's routers without making a backend unreachable or exposing one. Three
/// kinds of router are safe to ignore: routers for Traefik's built-in pages (such as its dashboard), redirects to those
/// pages, and fallback routers. Returns the highest priority of the fallback routers.
fn check_routers(flat: &Labels, routers: &BTreeSet<FileRouter<'_>>) -> Result<Option<i64>, String> {
    let (pages, others): (Vec<_>, Vec<_>) = routers.iter().partition(|router| router.is_traefik_page(flat));
    let page_rules: BTreeSet<&str> = pages.iter().map(|router| router.option(flat, "rule")).collect();
    let mut highest = None;
    for router in others {
        let has_no_backend = router.has_no_backend(flat);
        if has_no_backend && page_rules.contains(router.option(flat, "rule")) {
            continue;
        }
        match router.option(flat, "priority").parse::<i64>() {
            Ok(priority) if has_no_backend && priority != 0 && priority <= MAX_FALLBACK_PRIORITY => {
                highest = highest.max(Some(priority));
            }
            _ => {
                return Err(format!(
                    "it defines router `{}`: move the router to the labels of a service; the proxy routes only to \
                     swarm services",
                    router.name
                ));
            }
        }
    }
    Ok(highest)
}

/// Adds `@file` to each name that has no provider.
fn qualified(names: &str) -> String {
    let one = |name: &str| if name.contains('@') { name.to_owned() } else { format!("{name}@file") };
    split_list(names).map(one).collect::<Vec<_>>().join(",")
}

// === impl FileRouter ===

impl FileRouter<'_> {
    fn option<'a>(&self, flat: &'a Labels, option: &str) -> &'a str {
        flat.get(&format!("{}.routers.{}.{option}", self.protocol, self.name)).map_or("", String::as_str)
    }

    fn is_traefik_page(&self, flat: &Labels) -> bool {
        self.option(flat, "service").strip_suffix("@internal").is_some_and(|name| name != "noop")
    }

    fn has_no_backend(&self, flat: &Labels) -> bool {
        let service = self.option(flat, "service").trim_end_matches("@file").to_ascii_lowercase();
        let servers = flat.get(&format!("http.services.{service}.loadbalancer.servers"));
        self.protocol == "http" && (service == "noop@internal" || servers.is_some_and(String::is_empty))
    }
}
