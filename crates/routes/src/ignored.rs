//! Names the Traefik options that the proxy accepts, but that do not have the effect that they have in Traefik. Unlike
//! an invalid label, such an option leaves its route open.

use crate::parsed::Labels;
use crate::values::parse_bool;

const NOT_VERIFIED: &str = "the proxy does not verify the certificates of tasks and sends them no client certificate";
const BALANCING: &str = "the proxy sends each request to the task with the fewest requests in flight";
const HEALTH: &str = "only the service's own health check decides which tasks receive requests";
const STREAMED: &str = "the proxy streams all bodies without buffering";
const FIXED_TLS: &str = "the proxy offers TLS 1.2 and 1.3 with fixed settings";

/// Returns a warning for each ignored option in a service's labels, and in the entries of the dynamic configuration
/// `file` that those labels name. The warnings contain no label values.
pub fn ignored_options(labels: &Labels, file: &Labels) -> Vec<String> {
    let values: Vec<String> = labels.values().map(|value| value.to_ascii_lowercase()).collect();
    let is_named = |key: &str| {
        let name = key.split('.').nth(3).unwrap_or(key).trim_end_matches("@file");
        name == "default" || values.iter().any(|value| value.contains(&format!("{name}@file")))
    };
    let own = labels.iter().map(|entry| ("label", entry));
    let shared = file.iter().filter(|(key, _)| is_named(key)).map(|entry| ("Traefik config option", entry));
    let warning = |(source, (key, value)): (&str, (&String, &String))| {
        Some(format!("{source} {key} has no effect: {}", reason(&key.to_ascii_lowercase(), value)?))
    };
    own.chain(shared).filter_map(warning).collect()
}

fn reason(key: &str, value: &str) -> Option<&'static str> {
    let parts: Vec<&str> = key.strip_prefix("traefik.")?.split('.').collect();
    Some(match parts[..] {
        ["http" | "tcp", "services", _, "loadbalancer", option, ..] => match option {
            "serverstransport" => NOT_VERIFIED,
            "strategy" => BALANCING,
            "healthcheck" => HEALTH,
            "responseforwarding" => STREAMED,
            "terminationdelay" => "a half-closed connection stays open until both sides have closed it",
            _ => return None,
        },
        ["http", "routers", _, "observability", ..] => "metrics and the access log apply to all routes alike",
        ["http", "middlewares", _, ref option @ ..] => match option {
            ["retry", ..] => "the proxy tries another task whenever no part of the request was sent",
            ["circuitbreaker", ..] => HEALTH,
            ["contenttype", ..] => "the proxy never detects or changes a content type",
            ["basicauth", "realm"] => "the realm is always `password`",
            ["stripprefix", "forceslash"] => "a stripped path always starts with a slash",
            ["buffering", "memrequestbodybytes" | "memresponsebodybytes" | "retryexpression"] => STREAMED,
            ["ratelimit", "sourcecriterion", "ipstrategy", ..] | ["forwardauth", "trustforwardheader"]
                if parse_bool(value) != Some(false) =>
            {
                "only --route-trusted-proxies decides whose forwarding headers are trusted"
            }
            ["headers", "stsseconds"] if value.parse::<u32>().is_err() => "its value must be a number of seconds",
            ["headers", "stsincludesubdomains" | "stspreload"] if parse_bool(value).is_none() => {
                "its value must be true or false"
            }
            _ => return None,
        },
        ["tls", "options", _, "maxversion"] if !matches!(value, "VersionTLS12" | "VersionTLS13") => FIXED_TLS,
        ["tls", "options", _, "curvepreferences" | "disablesessiontickets"] => FIXED_TLS,
        // The labels of Traefik 1, with an optional segment name.
        ["backend", "healthcheck" | "circuitbreaker", ..] | [_, "backend", "healthcheck" | "circuitbreaker", ..] => {
            HEALTH
        }
        ["backend", "buffering", ..] | [_, "backend", "buffering", ..] => STREAMED,
        ["backend", "maxconn", ..] | ["backend", "loadbalancer", "method"] | ["weight"] | [_, "weight"] => BALANCING,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        let pairs = text.split_whitespace().filter_map(|label| label.split_once('='));
        pairs.map(|(key, value)| (format!("traefik.{key}"), value.to_owned())).collect()
    }

    #[test]
    fn only_options_without_effect_are_named() {
        let file = labels("tls.options.old.maxversion=TLS11 http.middlewares.again@file.retry.attempts=2");
        for (label, expected) in [
            ("http.services.a.loadBalancer.serversTransport=x@file", 1),
            ("http.services.a.loadbalancer.healthcheck.path=/", 1),
            ("http.middlewares.a.circuitbreaker.expression=x", 1),
            ("http.middlewares.a.headers.stsSeconds=1y", 1),
            ("backend.maxconn.amount=3", 1),
            ("http.routers.a.tls.options=old@file", 1),
            ("http.routers.a.middlewares=again@file", 1),
            ("http.middlewares.a.headers.stsSeconds=60", 0),
            ("http.services.healthcheck.loadbalancer.server.port=80", 0),
        ] {
            assert_eq!(ignored_options(&labels(label), &file).len(), expected, "{label}");
        }
    }
}
