//! What stands in Traefik's labels, of whatever version.

use crate::{EntryPoints, Protocol};

/// A label, and what is wrong with it.
pub(crate) type LabelProblem = (String, String);

/// What Go takes for a truth value.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// The parts of a list with commas.
pub(crate) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// The doors that entry points stand for, by the names that people give them. As in Traefik, others count for nothing beside them.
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
        "the entry points `{names}` are not served, so the router neither serves nor protects requests: `web` is port 80, \
         `websecure` port 443"
    ))
}

/// What a task speaks, as Traefik calls it.
pub(crate) fn parse_protocol(text: &str) -> Result<Protocol, String> {
    match text {
        "http" => Ok(Protocol::Http),
        "h2c" => Ok(Protocol::H2c),
        "https" => Ok(Protocol::Https),
        _ => Err(format!("`{text}` is not understood: `http`, `https` and `h2c` are")),
    }
}
