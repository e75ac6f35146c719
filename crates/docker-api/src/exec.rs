//! Bodies of the exec endpoints, starting with `POST /containers/{id}/exec`.

use crate::go::omit;

/// The response header of `/containers/{id}/archive` that describes the requested path.
pub const PATH_STAT_HEADER: &str = "x-docker-container-path-stat";

bodies! {
    /// A request to create an exec instance in a container.
    pub struct ExecCreateRequest {
        /// `user[:group]`. Defaults to the container's user.
        "User" user: String, "omit";
        /// Whether the command runs privileged.
        "Privileged" privileged: bool;
        /// Whether a pseudo-terminal is allocated.
        "Tty" tty: bool;
        /// The initial terminal size: rows, then columns.
        "ConsoleSize" console_size: Vec<u16>, "omit";
        /// Whether stdin is attached.
        "AttachStdin" attach_stdin: bool;
        /// Whether stderr is attached.
        "AttachStderr" attach_stderr: bool;
        /// Whether stdout is attached.
        "AttachStdout" attach_stdout: bool;
        /// Sent by older clients, and ignored.
        "Detach" detach: bool;
        /// The key sequence for detaching.
        "DetachKeys" detach_keys: String, "omit";
        /// `NAME=value` variables, in addition to the container's.
        "Env" env: Vec<String>, "omit";
        /// The working directory. Defaults to the container's.
        "WorkingDir" working_dir: String, "omit";
        /// The command and its arguments.
        "Cmd" cmd: Vec<String>;
    }

    /// The response to an [`ExecCreateRequest`].
    pub struct ExecCreateResponse {
        /// The exec ID.
        "Id" id: String;
    }

    /// `POST /exec/{id}/start`
    pub struct ExecStartRequest {
        /// Whether to run the command without attaching to it.
        "Detach" detach: bool;
        /// Whether a pseudo-terminal is allocated. Repeats the value in the create request.
        "Tty" tty: bool;
        /// The initial terminal size: rows, then columns.
        "ConsoleSize" console_size: Vec<u16>, "omit";
    }

    /// `GET /exec/{id}/json`
    pub struct ExecInspect {
        /// The exec ID.
        "ID" id: String;
        /// Whether the command is running.
        "Running" running: bool;
        /// The exit code, or `null` until the command has ended.
        "ExitCode" exit_code: Option<i64>;
        /// The process.
        "ProcessConfig" process: ExecProcess;
        /// Whether stdin is attached.
        "OpenStdin" open_stdin: bool;
        /// Whether stderr is attached.
        "OpenStderr" open_stderr: bool;
        /// Whether stdout is attached.
        "OpenStdout" open_stdout: bool;
        /// Whether the engine may remove the exec instance.
        "CanRemove" can_remove: bool;
        /// The container's id.
        "ContainerID" container_id: String;
        /// The key sequence for detaching, in base64.
        "DetachKeys" detach_keys: String;
        /// Process id on the node.
        "Pid" pid: i64;
    }

    /// The process of a command.
    pub struct ExecProcess {
        /// Whether a pseudo-terminal is allocated.
        "tty" tty: bool;
        /// The command.
        "entrypoint" entrypoint: String;
        /// The command's arguments.
        "arguments" arguments: Vec<String>;
        /// Whether the command runs privileged.
        "privileged" privileged: bool;
        /// The user that runs the command.
        "user" user: String, "omit";
    }
}
