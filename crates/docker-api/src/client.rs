//! How Swarmlite's clients encode requests and read error responses.

use std::collections::BTreeMap;
use std::time::Duration;

/// The API version that the client requests.
pub const API_VERSION: &str = "1.52";
/// Timeout for the headers of a streamed response, or for a complete buffered response. The daemon has shorter timeouts
/// for joining (20 s) and for finding a leader during a write, so its more specific error arrives first.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest response that a client buffers in memory.
pub const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The query part of a URL.
pub type Query<'a> = &'a [(&'a str, String)];

/// Encodes filters as a query parameter. The result is empty if there are none.
pub fn filters_query(filters: &[(String, String)]) -> Vec<(&'static str, String)> {
    let mut wire: BTreeMap<&str, BTreeMap<&str, bool>> = BTreeMap::new();
    for (name, value) in filters {
        wire.entry(name).or_default().insert(value, true);
    }
    let wire = serde_json::json!(wire).to_string();
    if filters.is_empty() { Vec::new() } else { vec![("filters", wire)] }
}

/// Returns the end of the message for an unanswered request. Only a write has an unknown outcome.
pub fn timeout_note(operation: &str) -> &'static str {
    if operation.starts_with("GET ") { "" } else { "; the request may or may not have taken effect" }
}

/// Returns the message of an error response, in the form that is shown to the user.
pub fn error_message(body: &[u8]) -> Option<String> {
    let json: Option<serde_json::Value> = serde_json::from_slice(body).ok();
    let text = match &json {
        Some(json) => json.get("message")?.as_str()?.to_owned(),
        None => String::from_utf8_lossy(body).into_owned(),
    };
    let text = text.trim();
    (!text.is_empty()).then(|| with_swarmlite_commands(&without_rpc_prefix(text)))
}

/// Removes gRPC's `rpc error: code = … desc = ` from an error message, wherever it occurs. The API includes this prefix
/// to match Docker, but it means nothing to a user.
pub fn without_rpc_prefix(message: &str) -> String {
    let parts = message.split_once("rpc error: code = ").and_then(|(before, rest)| {
        let (code, description) = rest.split_once(" desc = ")?;
        code.chars().all(|c| c.is_ascii_alphabetic()).then_some((before, description))
    });
    match parts {
        Some((before, description)) => format!("{before}{}", without_rpc_prefix(description)),
        None => message.to_owned(),
    }
}

/// Replaces `docker` with `swarmlite` in the commands that Docker's standard error messages suggest. By default
/// `docker` talks to Docker Engine, where `docker swarm init` would start a second swarm. All other messages stay
/// unchanged, because they may quote user input.
fn with_swarmlite_commands(message: &str) -> String {
    use crate::errors::{ALREADY_IN_SWARM, JOIN_TIMEOUT, LOCKED, NO_SWARM};
    let replace = |message: String, text: &&str| message.replace(text, &text.replace("\"docker ", "\"swarmlite "));
    [NO_SWARM, ALREADY_IN_SWARM, LOCKED, JOIN_TIMEOUT].iter().fold(message.to_owned(), replace)
}

/// Percent-encodes a URL component, except for the unreserved characters of RFC 3986.
pub fn escape(part: &str) -> String {
    part.bytes().fold(String::with_capacity(part.len()), |mut out, b| {
        match b {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => out.push(char::from(b)),
            _ => out.push_str(&format!("%{b:02X}")),
        }
        out
    })
}

/// Encodes a query, including its leading `?`. The result is empty if there are no parameters.
pub fn query_string(query: Query<'_>) -> String {
    let pairs: Vec<String> = query.iter().map(|(k, v)| format!("{k}={}", escape(v))).collect();
    if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_escaped() {
        assert_eq!(query_string(&[("filters", r#"{"a b":1}"#.to_owned())]), "?filters=%7B%22a%20b%22%3A1%7D");
        assert_eq!(escape("../web"), "..%2Fweb");
        assert_eq!(query_string(&[]), "");
    }

    #[test]
    fn errors_advise_swarmlite_commands() {
        use crate::errors::{ALREADY_IN_SWARM, ENGINE_IN_SWARM_MODE, JOIN_TIMEOUT, LOCKED, NO_SWARM};
        let shown = |text: &str| error_message(serde_json::json!({"message": text}).to_string().as_bytes()).unwrap();
        for (text, command) in [
            (NO_SWARM, "swarm init"),
            (ALREADY_IN_SWARM, "swarm leave"),
            (LOCKED, "swarm unlock"),
            (JOIN_TIMEOUT, "info"),
        ] {
            let shown = shown(text);
            assert!(shown.contains(&format!("\"swarmlite {command}\"")) && !shown.contains("docker"), "{shown}");
        }
        for unchanged in [ENGINE_IN_SWARM_MODE, "service \"docker swarm init\" not found"] {
            assert_eq!(shown(unchanged), unchanged);
        }
    }

    #[test]
    fn rpc_prefix_is_removed_from_errors() {
        for (message, want) in [
            ("rpc error: code = AlreadyExists desc = secret db already exists", "secret db already exists"),
            ("Could not attach: rpc error: code = PermissionDenied desc = denied", "Could not attach: denied"),
            ("rpc error: code = Unknown desc = rpc error: code = Unknown desc = no leader", "no leader"),
            ("rpc error: code = Unknown desc = invalid label: a desc = b", "invalid label: a desc = b"),
            ("rpc error: code = not a code desc = x", "rpc error: code = not a code desc = x"),
        ] {
            assert_eq!(error_message(message.as_bytes()).as_deref(), Some(want));
        }
    }

    #[test]
    fn error_message_is_extracted_from_body() {
        assert_eq!(error_message(br#"{"message":"no such service"}"#).as_deref(), Some("no such service"));
        assert_eq!(error_message(b"plain text\n").as_deref(), Some("plain text"));
        assert_eq!(error_message(b""), None);
    }
}
