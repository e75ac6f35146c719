//! Parsers for label values that all Traefik versions share.

use crate::{EntryPoints, Protocol};

/// A label key and an error message.
pub(crate) type LabelProblem = (String, String);

/// Removes `value` from an error message about it. Values in Traefik's dynamic configuration can be credentials, which
/// only administrators may read, while users with the viewer role can read the errors.
///
/// A message that begins with the quoted value keeps its reason. If any part of the value is quoted elsewhere, a
/// generic message replaces the whole text.
pub(crate) fn without_value(message: &str, value: &str) -> String {
    let quotes_value = message.split('`').skip(1).step_by(2).any(|quoted| value.contains(quoted));
    match message.rsplit_once('`') {
        Some((_, reason)) if message.starts_with('`') => format!("the value{reason}"),
        _ if quotes_value => "the value is invalid or not supported".to_owned(),
        _ => message.to_owned(),
    }
}

/// Explains why an option was rejected, naming the accepted values if there are any.
pub(crate) fn unsupported_option(kind: &str, option: &str, value: &str) -> String {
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
        _ => return "this option is not supported".to_owned(),
    };
    format!("`{value}` is not supported: use {accepted}")
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Splits a comma-separated list, skipping empty items.
pub(crate) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// Maps commonly used entry point names to ports. As in Traefik, unknown names are ignored if at least one is known.
pub(crate) fn parse_entry_points(names: &str) -> Result<EntryPoints, String> {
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
    Err(format!(
        "unknown entry points `{names}`: use `web` (port 80) or `websecure` (port 443), or add the names with \
         `swarmlite swarm update --route-entrypoints`; until then, any other matching route serves this router's \
         requests without its access checks"
    ))
}

/// Parses a container port.
pub(crate) fn parse_port(text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| format!("`{text}` is not a valid port: use a number from 1 to 65535"))
}

/// Parses Traefik's name for a backend protocol.
pub(crate) fn parse_protocol(text: &str) -> Result<Protocol, String> {
    match text {
        "http" => Ok(Protocol::Http),
        "h2c" => Ok(Protocol::H2c),
        "https" => Ok(Protocol::Https),
        _ => Err(format!("`{text}` is not supported: use `http`, `https` or `h2c`")),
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

#[cfg(test)]
mod tests {
    use super::without_value;

    #[test]
    fn quoted_value_is_removed_from_any_position() {
        let generic = "the value is invalid or not supported";
        for (message, value, expected) in [
            ("`hunter2` is not a number", "hunter2", "the value is not a number"),
            ("invalid number `hunter2`", "hunter2", generic),
            ("use `1s` instead of `hunter2`", "1m, hunter2", generic),
            ("invalid number `hun`ter2`", "hun`ter2", generic),
            ("use `1s`", "hunter2", "use `1s`"),
        ] {
            assert_eq!(without_value(message, value), expected, "{message}");
        }
    }
}
