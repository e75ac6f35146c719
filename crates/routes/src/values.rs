//! What stands in Traefik's labels, of whatever version.

use crate::{Doors, Protocol};

/// A label, and what is wrong with it.
pub(crate) type Fault = (String, String);

/// What Go takes for a truth value.
pub(crate) fn truth(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// The parts of a list with commas.
pub(crate) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// The doors that entry points stand for, by the names that people give them. As in Traefik, others count for nothing beside them.
pub(crate) fn doors(names: &str) -> Result<Doors, String> {
    let mut doors = Doors { http: false, https: false };
    for name in list(names) {
        match name.to_ascii_lowercase().as_str() {
            "web" | "http" | "insecure" | "port80" | "plainhttp" => doors.http = true,
            "websecure" | "web-secure" | "https" | "secure" | "port443" | "encryptedhttp" => doors.https = true,
            _ => {}
        }
    }
    if doors.http || doors.https {
        return Ok(doors);
    }
    Err(format!(
        "the entry points `{names}` are not served, so the router neither serves nor protects requests: `web` is port 80, \
         `websecure` port 443"
    ))
}

/// What a task speaks, as Traefik calls it.
pub(crate) fn protocol(text: &str) -> Result<Protocol, String> {
    match text {
        "http" => Ok(Protocol::Http),
        "h2c" => Ok(Protocol::H2c),
        "https" => Ok(Protocol::Https),
        _ => Err(format!("`{text}` is not understood: `http`, `https` and `h2c` are")),
    }
}
