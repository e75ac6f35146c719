//! Hides the command lines of `exec` from viewers. The engine puts them into the actions of its events, as in
//! `exec_start: mysql -pPASSWORD`.

use bytes::Bytes;
use docker_api::{Failure, Filters};
use serde_json::{Map, Value};

/// The actions that are followed by a colon and a command line.
const ACTIONS: [&str; 2] = ["exec_create", "exec_start"];
/// The fields that hold the action. `status` exists only in older API versions.
const FIELDS: [&str; 2] = ["Action", "status"];

/// Returns the bare action if `text` is an action with a command line.
fn bare_action(text: &str) -> Option<&'static str> {
    ACTIONS.into_iter().find(|action| text.strip_prefix(action).is_some_and(|rest| !rest.is_empty()))
}

/// Rejects a filter on a command line. The engine can match a prefix, so such filters would reveal the command one
/// character at a time.
pub(super) fn check_filters(filters: &Filters) -> Result<(), Failure> {
    match filters.values("event").find_map(bare_action) {
        None => Ok(()),
        Some(action) => Err(Failure::new(
            403,
            format_args!("permission denied: a viewer cannot filter events by command line; use event={action}"),
        )),
    }
}

/// Returns an event's JSON line without a command line, or `None` if the line is invalid and cannot be checked.
pub(super) fn redact(line: Bytes) -> Option<Bytes> {
    let mut event: Map<String, Value> = serde_json::from_slice(&line).ok()?;
    let mut is_changed = false;
    for field in FIELDS {
        if let Some(action) = event.get(field).and_then(Value::as_str).and_then(bare_action) {
            event.insert(field.to_owned(), action.into());
            is_changed = true;
        }
    }
    Some(if is_changed { format!("{}\n", Value::Object(event)).into() } else { line })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_command_lines_are_removed() {
        let redacted =
            |line: &'static str| redact(line.into()).map(|line| serde_json::from_slice::<Value>(&line).unwrap());
        let exec =
            r#"{"status":"exec_create: sh -c \"a: b\"","Action":"exec_create: sh","timeNano":1700000000000000001}"#;
        let expected = serde_json::json!({"status": "exec_create", "Action": "exec_create", "timeNano": 1_700_000_000_000_000_001_u64});
        assert_eq!(redacted(exec), Some(expected));
        assert_eq!(redacted(r#"{"Action":"health_status: healthy"}"#).unwrap()["Action"], "health_status: healthy");
        assert_eq!(redacted(r#"{"Action":"exec_start: mysql -p"#), None);
    }
}
