//! IDs of exec instances on any node of the swarm. An ID is the hex-encoded node ID followed by the exec ID from that
//! node's engine. The node ID is encoded because some clients, such as Portainer's terminal, accept only hexadecimal
//! exec IDs.

use model::NodeId;
use std::fmt;
use std::str::FromStr;

/// The maximum length of an engine's exec ID. Docker's have 64 characters.
const ENGINE_ID_MAX: usize = 128;
/// The length of a hex-encoded node ID. The first 50 digits of a plain engine exec ID practically never decode to a
/// valid node ID, so the two kinds of ID can be told apart.
const NODE_DIGITS: usize = 50;

/// Identifies an exec instance by its node and by the ID that the node's engine assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExecId {
    pub(super) node: NodeId,
    pub(super) exec: String,
}

/// The text is not a swarm exec ID. It may be an ID of the local engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InvalidExecId;

// === impl ExecId ===

impl ExecId {
    /// Returns `None` if the engine's ID is malformed.
    pub(super) fn new(node: NodeId, exec: String) -> Option<ExecId> {
        let is_valid = !exec.is_empty() && exec.len() <= ENGINE_ID_MAX && exec.bytes().all(|b| b.is_ascii_hexdigit());
        is_valid.then_some(ExecId { node, exec })
    }
}

impl FromStr for ExecId {
    type Err = InvalidExecId;
    fn from_str(text: &str) -> Result<ExecId, InvalidExecId> {
        let (digits, exec) = text.split_at_checked(NODE_DIGITS).ok_or(InvalidExecId)?;
        let node = hex::decode(digits).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let node = node.and_then(|node| node.parse().ok()).ok_or(InvalidExecId)?;
        ExecId::new(node, exec.to_owned()).ok_or(InvalidExecId)
    }
}

impl fmt::Display for ExecId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", hex::encode(self.node.as_str()), self.exec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_id_round_trips_and_rejects_engine_ids() {
        let (node, exec) = ("n".repeat(25), "0a".repeat(32));
        let text = format!("{}{exec}", "6e".repeat(25));
        assert_eq!(text.parse(), Ok(ExecId { node: node.parse().unwrap(), exec: exec.clone() }));
        assert_eq!(text.parse::<ExecId>().map(|id| id.to_string()), Ok(text.clone()));
        for other in [
            String::new(),
            exec.clone(),
            "6e".repeat(25),
            format!("{}xyz", "6e".repeat(25)),
            format!("{}{exec}", "6e".repeat(24)),
            format!("{}{exec}", "6E+e".repeat(13)),
            format!("{}{exec}", "é".repeat(25)),
            format!("{}{}", "6e".repeat(25), "0a".repeat(100)),
            format!("{}0a/../..", "6e".repeat(25)),
        ] {
            assert_eq!(other.parse::<ExecId>(), Err(InvalidExecId), "{other}");
        }
    }
}
