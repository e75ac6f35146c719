//! API errors, with the same HTTP status codes and messages as in Docker. Sources: moby `daemon/cluster/errors.go`,
//! `daemon/server/httpstatus`, SwarmKit `manager/controlapi`.

use std::fmt::Display;

/// The endpoint requires a swarm, and the node is not in one.
pub const NO_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
/// The endpoint requires a manager, and the node is a worker.
pub const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";
/// The node is a manager, but is not ready.
pub const MANAGER_NOT_READY: &str =
    "This node is not a swarm manager. Manager is being prepared or has trouble connecting to the cluster.";
/// The node is leaving the swarm.
pub const LEAVING: &str =
    "This node is leaving the swarm: its containers are being stopped and removed. Wait for `swarm leave` to end.";
/// `init` or `join` was called on a node that is already in a swarm.
pub const ALREADY_IN_SWARM: &str =
    "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.";
/// The local engine is a member of a Docker Swarm. This message is specific to Swarmlite. The suggested `docker swarm
/// leave` must be sent to the engine's socket, not to Swarmlite's.
pub const ENGINE_IN_SWARM_MODE: &str = "The Docker Engine on this node is in Docker's own swarm mode, which conflicts with Swarmlite's ports and networks. To convert the whole swarm, run `swarmlite migrate`. Otherwise, move the engine's services elsewhere, then run `docker swarm leave` against the engine (with --force on its last manager, which deletes that swarm's services and secrets).";
/// `leave` was called on a node that is not in a swarm.
pub const NOT_IN_SWARM: &str = "This node is not part of a swarm";
/// The node's certificate has expired.
pub const CERTIFICATES_EXPIRED: &str =
    "Swarm certificates have expired. To replace them, leave the swarm and join again.";
/// The manager needs the unlock key.
pub const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";
/// `leave` was called on a locked manager without `force`.
pub const LEAVE_LOCKED: &str =
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.";
/// `unlock` was called with the wrong key.
pub const WRONG_UNLOCK_KEY: &str = "swarm could not be unlocked: invalid key provided";
/// The join timed out.
pub const JOIN_TIMEOUT: &str = "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the \"docker info\" command to see the current swarm status of your node.";
/// The suffix by which clients recognize the error of a stale update.
pub const OUT_OF_SEQUENCE: &str = "update out of sequence";

/// The error response to a failed request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// HTTP status code.
    pub status: u16,
    /// The message in the response body.
    pub message: String,
}

/// The gRPC codes of SwarmKit's errors. A code appears in the message and determines the HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// Status 400.
    InvalidArgument,
    /// Status 400.
    FailedPrecondition,
    /// Status 404.
    NotFound,
    /// Status 409.
    AlreadyExists,
    /// Status 403.
    PermissionDenied,
    /// Status 501.
    Unimplemented,
    /// Status 503.
    Unavailable,
    /// Status 500.
    ResourceExhausted,
    /// Status 500.
    Unknown,
}

/// The risk to the swarm if a manager leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaveRisk {
    /// The node is the last manager.
    LastManager,
    /// The remaining managers would have no quorum.
    LosesQuorum {
        /// The number of reachable managers without this one.
        left: usize,
        /// The current number of managers.
        of: usize,
    },
    /// The remaining managers would keep their quorum. Docker still warns.
    Tolerable,
    /// The effect on the quorum is unknown.
    Unknown,
}

// === impl Code ===

impl Code {
    /// The HTTP status (moby `daemon/server/httpstatus`).
    pub fn status(self) -> u16 {
        match self {
            Code::InvalidArgument | Code::FailedPrecondition => 400,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::AlreadyExists => 409,
            Code::Unimplemented => 501,
            Code::Unavailable => 503,
            Code::ResourceExhausted | Code::Unknown => 500,
        }
    }
}

// === impl Failure ===

impl Failure {
    /// Creates an error with the given status and message.
    pub fn new(status: u16, message: impl Display) -> Failure {
        Failure { status, message: message.to_string() }
    }

    /// Creates a swarm error with SwarmKit's `rpc error` prefix.
    pub fn rpc(code: Code, text: impl Display) -> Failure {
        Failure { status: code.status(), message: format!("rpc error: code = {code:?} desc = {text}") }
    }

    /// 400 with a plain message.
    pub fn bad_request(text: impl Display) -> Failure {
        Failure::new(400, text)
    }

    /// 400 with SwarmKit's prefix.
    pub fn invalid(text: impl Display) -> Failure {
        Failure::rpc(Code::InvalidArgument, text)
    }

    /// 404: `service x not found`, and likewise for the other kinds.
    pub fn not_found(kind: &str, target: &str) -> Failure {
        Failure::new(404, format_args!("{kind} {target} not found"))
    }

    /// 400: several objects match.
    pub fn ambiguous(kind: &str, target: &str, matches: usize) -> Failure {
        Failure::new(400, format_args!("{kind} {target} is ambiguous ({matches} matches found)"))
    }

    /// 404: unknown path.
    pub fn page_not_found() -> Failure {
        Failure::new(404, "page not found")
    }

    /// 400 `invalid filter 'foo'`.
    pub fn invalid_filter(name: &str) -> Failure {
        Failure::new(400, format_args!("invalid filter '{name}'"))
    }

    /// 400: the body is not valid JSON, or has the wrong structure.
    pub fn invalid_json(reason: impl Display) -> Failure {
        Failure::new(400, format_args!("invalid JSON: {reason}"))
    }

    /// 400: the `version` parameter is not a number. `kind` is `service`, `node`, `swarm`, …
    pub fn invalid_version(kind: &str, version: &str) -> Failure {
        let reason = match version.bytes().all(|b| b.is_ascii_digit()) && !version.is_empty() {
            true => "value out of range",
            false => "invalid syntax",
        };
        Failure::new(
            400,
            format_args!("invalid {kind} version '{version}': strconv.ParseUint: parsing {version:?}: {reason}"),
        )
    }

    /// 500: an update based on a stale version. Docker does not use 409 here.
    pub fn out_of_sequence() -> Failure {
        Failure::rpc(Code::Unknown, OUT_OF_SEQUENCE)
    }

    /// 409: a service with this name already exists.
    pub fn service_exists(name: &str) -> Failure {
        Failure::rpc(
            Code::AlreadyExists,
            format_args!("name conflicts with an existing object: service {name} already exists"),
        )
    }

    /// 501: an update changes the service mode.
    pub fn mode_change() -> Failure {
        Failure::rpc(Code::Unimplemented, "service mode change is not allowed")
    }

    /// 501: an update changes the service name.
    pub fn rename() -> Failure {
        Failure::rpc(Code::Unimplemented, "renaming services is not supported")
    }

    /// 400: `rollback=previous` of a service that was never updated.
    pub fn no_previous_spec(id: &str) -> Failure {
        Failure::rpc(Code::FailedPrecondition, format_args!("service {id} does not have a previous spec"))
    }

    /// 500: logs were requested for a task that is not a container.
    pub fn no_output() -> Failure {
        Failure::new(500, "error making log selector: logs only supported on container tasks")
    }

    /// 400: the node to remove is not down.
    pub fn node_not_down(id: &str) -> Failure {
        Failure::rpc(Code::FailedPrecondition, format_args!("node {id} is not down and can't be removed"))
    }

    /// 400: the node to remove is a manager.
    pub fn node_is_manager(id: &str) -> Failure {
        Failure::rpc(
            Code::FailedPrecondition,
            format_args!(
                "node {id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"
            ),
        )
    }

    /// 400: demoting the only manager.
    pub fn last_manager() -> Failure {
        Failure::rpc(Code::FailedPrecondition, "attempting to demote the last manager of the swarm")
    }

    /// 400: demoting a manager that the quorum needs.
    pub fn quorum_loss() -> Failure {
        Failure::rpc(
            Code::FailedPrecondition,
            "can't remove member from the raft: this would result in a loss of quorum",
        )
    }

    /// 403: the swarm's policy forbids host access that the service requests.
    pub fn denied(reason: impl Display) -> Failure {
        Failure::rpc(Code::PermissionDenied, reason)
    }

    /// 500: an invalid constraint. Docker returns 500 instead of 400 here, because SwarmKit's parse error has no gRPC
    /// code.
    pub fn invalid_constraint(reason: impl Display) -> Failure {
        Failure::rpc(Code::Unknown, reason)
    }

    /// 400: a log request selects neither stdout nor stderr.
    pub fn no_log_stream() -> Failure {
        Failure::new(400, "must specify at least one of 'stdout' or 'stderr'")
    }

    /// 503: a manager tries to leave without `force`.
    pub fn leave_needs_force(risk: LeaveRisk) -> Failure {
        let mut text =
            String::from("You are attempting to leave the swarm on a node that is participating as a manager. ");
        match risk {
            LeaveRisk::LastManager => {
                text.push_str(
                    "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ",
                );
                return Failure::new(503, text);
            }
            LeaveRisk::LosesQuorum { left, of } => text.push_str(&format!(
                "Removing this node leaves {left} managers out of {of}. Without a Raft quorum your swarm will be inaccessible. "
            )),
            LeaveRisk::Unknown => text.push_str("Doing so may lose the consensus of your cluster. "),
            LeaveRisk::Tolerable => {}
        }
        text.push_str("The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. Use `--force` to suppress this message.");
        Failure::new(503, text)
    }

    /// 409: `unlock` of a swarm that is not locked.
    pub fn not_locked() -> Failure {
        Failure::new(409, "swarm is not locked")
    }

    /// 400: the client's API version is below the minimum.
    pub fn client_too_old(version: &str, min: &str) -> Failure {
        Failure::new(
            400,
            format_args!(
                "client version {version} is too old. Minimum supported API version is {min}, please upgrade your client to a newer version"
            ),
        )
    }

    /// 400: the client's API version is above the maximum.
    pub fn client_too_new(version: &str, max: &str) -> Failure {
        Failure::new(400, format_args!("client version {version} is too new. Maximum supported API version is {max}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: api-errors
    #[test]
    fn statuses_and_messages_match_docker() {
        for (failure, status, text) in [
            (Failure::out_of_sequence(), 500, "rpc error: code = Unknown desc = update out of sequence"),
            (
                Failure::service_exists("web"),
                409,
                "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service web already exists",
            ),
            (Failure::mode_change(), 501, "rpc error: code = Unimplemented desc = service mode change is not allowed"),
            (Failure::rename(), 501, "rpc error: code = Unimplemented desc = renaming services is not supported"),
            (Failure::not_found("service", "web"), 404, "service web not found"),
            (Failure::ambiguous("node", "a", 2), 400, "node a is ambiguous (2 matches found)"),
            (Failure::invalid_filter("foo"), 400, "invalid filter 'foo'"),
            (
                Failure::invalid_version("service", ""),
                400,
                "invalid service version '': strconv.ParseUint: parsing \"\": invalid syntax",
            ),
            (
                Failure::invalid_version("node", "99999999999999999999"),
                400,
                "invalid node version '99999999999999999999': strconv.ParseUint: parsing \"99999999999999999999\": value out of range",
            ),
            (
                Failure::leave_needs_force(LeaveRisk::LastManager),
                503,
                "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ",
            ),
        ] {
            assert_eq!((failure.status, failure.message.as_str()), (status, text));
        }
    }

    #[test]
    fn quorum_loss_error_counts_remaining_managers() {
        let text = Failure::leave_needs_force(LeaveRisk::LosesQuorum { left: 1, of: 2 }).message;
        assert!(text.contains("leaves 1 managers out of 2. Without a Raft quorum"), "{text}");
        assert!(text.ends_with("Use `--force` to suppress this message."), "{text}");
    }
}
