//! Request and response types for the `exec` method of [`Swarm`](super::Swarm). The API uses that method to inspect a
//! container or run a command in it, even if the container is on another node.

use bytes::Bytes;
use docker_api::Failure;
use engine::{ExecStart, ExecState, ExtractOptions, NewExec, TerminalSize};
use futures::Sink;
use futures::stream::BoxStream;
use model::NodeId;
use std::pin::Pin;

/// An exec call and the node that serves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecRequest {
    /// The node that runs the container.
    pub node: NodeId,
    /// The operation.
    pub call: ExecCall,
}

/// An operation on a container or an exec instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecCall {
    /// Inspects a container.
    Inspect {
        /// The container's id.
        container: String,
    },
    /// Takes one sample of a container's resource usage.
    Stats {
        /// The container's id.
        container: String,
    },
    /// Creates an exec instance.
    Create {
        /// The container's id.
        container: String,
        /// The command.
        exec: NewExec,
    },
    /// Starts an exec instance.
    Start {
        /// The engine's exec ID.
        exec: String,
        /// The start options.
        start: ExecStart,
    },
    /// Inspects an exec instance.
    InspectExec {
        /// The engine's exec ID.
        exec: String,
    },
    /// Resizes the terminal of an exec instance.
    Resize {
        /// The engine's exec ID.
        exec: String,
        /// The new size.
        size: TerminalSize,
    },
    /// Connects to the streams of a container's main process. The response is [`ExecResponse::Started`].
    Attach {
        /// The container's id.
        container: String,
    },
    /// Resizes the terminal of a container's main process.
    ResizeContainer {
        /// The container's id.
        container: String,
        /// The new size.
        size: TerminalSize,
    },
    /// Connects to a TCP port of a container. The response is [`ExecResponse::Started`]. An empty chunk of its output
    /// means that the container has closed its sending side. The output ends when both directions have ended.
    Connect {
        /// The container's id.
        container: String,
        /// The port.
        port: u16,
    },
    /// Copies files from or to a container. The response is [`ExecResponse::Archive`].
    Archive {
        /// The container's id.
        container: String,
        /// The path in the container.
        path: String,
        /// The operation on that path.
        action: ArchiveAction,
    },
}

/// An operation on a path in a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveAction {
    /// Only describes the path.
    Stat,
    /// Sends the path's tar archive as output.
    Read,
    /// Extracts the input, a tar archive, into the path. The output is empty, and ends when that has succeeded.
    Extract(ExtractOptions),
}

/// The response to an [`ExecCall`].
#[derive(Debug)]
pub enum ExecResponse {
    /// The container's inspect output or usage, as JSON.
    Container(Bytes),
    /// The engine's ID of the new exec instance.
    Created(String),
    /// The streams of the started command, or `None` if it is detached.
    Started(Option<ExecTunnel>),
    /// The state of the exec instance.
    State(ExecState),
    /// The terminal was resized.
    Resized,
    /// A copy has started.
    Archive {
        /// Docker's description of the path. Empty for an extraction.
        stat: String,
        /// The streams that carry the archive.
        tunnel: ExecTunnel,
    },
}

/// The streams of a command on any node. Dropping them detaches from the command.
pub struct ExecTunnel {
    /// The command's input.
    pub input: Pin<Box<dyn Sink<ExecInput, Error = ExecError> + Send>>,
    /// The command's output as the engine sends it: raw with a terminal, and multiplexed otherwise.
    pub output: BoxStream<'static, Result<Bytes, ExecError>>,
}

/// Input for a command.
#[derive(Clone, PartialEq, Eq)]
pub enum ExecInput {
    /// Input data.
    Bytes(Bytes),
    /// The end of the input.
    End,
}

/// A failed exec call. The message is shown to the user. Errors from the container engine keep their original message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ExecError {
    /// An HTTP status.
    pub status: u16,
    /// The error message.
    pub message: String,
}

// === impl ExecTunnel ===

impl std::fmt::Debug for ExecTunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExecTunnel").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ExecInput {
    // User input may be sensitive.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ExecInput::Bytes(bytes) => write!(f, "Bytes({})", bytes.len()),
            ExecInput::End => f.write_str("End"),
        }
    }
}

impl From<ExecError> for Failure {
    fn from(e: ExecError) -> Failure {
        Failure::new(e.status, e.message)
    }
}
