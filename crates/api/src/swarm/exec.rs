//! Commands in containers of any node, as the API asks [`Swarm`](super::Swarm) for them.

use bytes::Bytes;
use docker_api::Failure;
use engine::{ExecStart, ExecState, NewExec, TerminalSize};
use futures::Sink;
use futures::stream::BoxStream;
use model::NodeId;
use std::pin::Pin;

/// What is wanted of a container, and on which node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecRequest {
    /// The node that has it.
    pub node: NodeId,
    /// What is wanted.
    pub call: ExecCall,
}

/// What is wanted of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecCall {
    /// The engine's description of it.
    Inspect {
        /// The container's id.
        container: String,
    },
    /// A command is made ready.
    Create {
        /// The container's id.
        container: String,
        /// The command.
        exec: NewExec,
    },
    /// It is run.
    Start {
        /// The engine's id of the command.
        exec: String,
        /// How.
        start: ExecStart,
    },
    /// What became of it.
    InspectExec {
        /// The engine's id of the command.
        exec: String,
    },
    /// Its terminal has another size.
    Resize {
        /// The engine's id of the command.
        exec: String,
        /// The size.
        size: TerminalSize,
    },
}

/// The answer to each [`ExecCall`].
#[derive(Debug)]
pub enum ExecResponse {
    /// JSON.
    Container(Bytes),
    /// The engine's id of the command.
    Created(String),
    /// It runs. `None` when it is detached.
    Started(Option<ExecTunnel>),
    /// What became of it.
    State(ExecState),
    /// The terminal has that size.
    Resized,
}

/// The streams of a command on some node. Dropping it leaves the command to itself.
pub struct ExecTunnel {
    /// Its input.
    pub input: Pin<Box<dyn Sink<ExecInput, Error = ExecError> + Send>>,
    /// Its output as the engine sends it: raw with a terminal, in frames otherwise.
    pub output: BoxStream<'static, Result<Bytes, ExecError>>,
}

/// Input for a command.
#[derive(Clone, PartialEq, Eq)]
pub enum ExecInput {
    /// Bytes.
    Bytes(Bytes),
    /// There will be no more.
    End,
}

/// What was wanted of a container and did not happen. The text is for the user: the engine's own, where it has spoken.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ExecError {
    /// An HTTP status.
    pub status: u16,
    /// What, and why.
    pub message: String,
}

// === impl ExecTunnel ===

impl std::fmt::Debug for ExecTunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExecTunnel").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ExecInput {
    // What a user types is nobody else's business.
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
