//! Parsers for label values that all Traefik versions share.

use crate::problem::Problem;
use crate::{EntryPoints, Protocol};

pub(crate) const INVALID_PRIORITY: &str = "`{}` is not a valid priority: use an integer";

/// Explains why an option was rejected, naming the accepted values if there are any.
pub(crate) fn unsupported_option(kind: &str, option: &str, value: &str) -> Problem {
    let accepted = match (kind, option) {
        ("redirectscheme", "scheme") => "https",
        ("redirectscheme", "port") => "443",
        ("redirectscheme" | "redirectregex", "permanent")
        | ("basicauth", "removeheader")
        | ("forwardauth", "trustforwardheader" | "tls.insecureskipverify" | "preservelocationheader") => {
            "true or false"
        }
        ("basicauth", "headerfield") => "a header name such as X-User",
        ("inflightreq", "sourcecriterion.requesthost") => "true",
        ("forwardauth", "forwardbody" | "preserverequestmethod") => "false",
        ("forwardauth", "maxbodysize" | "maxresponsebodysize") => "an integer",
        _ => return "this option is not supported".into(),
    };
    Problem::about(value, "`{}` is not supported: use ").append(accepted)
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Sets a priority; 0 keeps the default. An invalid priority counts as the highest, so that clients cannot fall through
/// to another route.
pub(crate) fn set_priority(priority: &mut i64, value: &str) -> Result<(), Problem> {
    let parsed = value.parse::<i64>().ok();
    if parsed != Some(0) {
        *priority = parsed.unwrap_or(i64::MAX);
    }
    parsed.map(drop).ok_or_else(|| Problem::about(value, INVALID_PRIORITY))
}

/// Splits a comma-separated list, skipping empty items.
pub(crate) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// Maps commonly used entry point names to ports. As in Traefik, unknown names are ignored if at least one is known.
pub(crate) fn parse_entry_points(names: &str) -> Result<EntryPoints, Problem> {
    let mut entry_points = EntryPoints { http: false, https: false };
    for name in split_list(names) {
        match name.to_ascii_lowercase().as_str() {
            "web" | "http" | "insecure" | "port80" | "plainhttp" => entry_points.http = true,
            "websecure" | "web-secure" | "https" | "secure" | "port443" | "encryptedhttp" => entry_points.https = true,
            _ => {}
        }
    }
    if entry_points.http || entry_points.https {
        return Ok(entry_points);
    }
    Err(Problem::about(
        names,
        "unknown entry points `{}`: use `web` (port 80) or `websecure` (port 443), or add the names with \
         `swarmlite swarm update --route-entrypoints`; until then, any other matching route serves this router's \
         requests without its access checks",
    ))
}

/// Parses a container port.
pub(crate) fn parse_port(text: &str) -> Result<u16, Problem> {
    let port = text.parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| Problem::about(text, "`{}` is not a valid port: use a number from 1 to 65535"))
}

/// Parses Traefik's name for a backend protocol.
pub(crate) fn parse_protocol(text: &str) -> Result<Protocol, Problem> {
    match text {
        "http" => Ok(Protocol::Http),
        "h2c" => Ok(Protocol::H2c),
        "https" => Ok(Protocol::Https),
        _ => Err(Problem::about(text, "`{}` is not supported: use `http`, `https` or `h2c`")),
    }
}

/// Headers that control the connection or message framing. Setting them could make the receiver misread where a message
/// ends.
const HOP_BY_HOP_HEADERS: [&str; 8] =
    ["connection", "content-length", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"];

pub(crate) fn is_forwardable_header(name: &str) -> bool {
    !name.is_empty()
        && !HOP_BY_HOP_HEADERS.iter().any(|known| name.eq_ignore_ascii_case(known))
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-^_`|~".contains(&byte))
}
