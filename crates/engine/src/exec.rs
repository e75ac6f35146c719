//! The exec API: running additional commands in a container, connecting to its ports, and copying its files.

use crate::EngineError;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use std::fmt;
use std::io;
use std::time::Duration;
use tokio::io::AsyncWrite;

/// Maximum size of an output chunk, and the recommended maximum for input.
pub const EXEC_CHUNK_BYTES: usize = 32 << 10;

/// A command to run in a container. `Debug` omits the command and environment, which may contain secrets.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct NewExec {
    /// The command and its arguments; never empty.
    pub command: Vec<String>,
    /// `NAME=value` entries, added to the container's environment.
    pub env: Vec<String>,
    /// The working directory. If empty, the container's working directory is used.
    pub dir: String,
    /// `user[:group]`, as names or numeric IDs. If empty, the command runs as the container's user.
    pub user: String,
    /// Allocates a terminal, which merges standard output and standard error.
    pub tty: bool,
    /// Attaches standard input.
    pub attach_stdin: bool,
    /// Attaches standard output.
    pub attach_stdout: bool,
    /// Attaches standard error.
    pub attach_stderr: bool,
    /// Runs the command with extended privileges.
    pub privileged: bool,
    /// The key sequence for detaching; the engine's default when empty.
    pub detach_keys: String,
    /// The initial terminal size.
    pub size: Option<TerminalSize>,
}

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TerminalSize {
    /// Rows.
    pub height: u16,
    /// Columns.
    pub width: u16,
}

/// Options for starting an exec instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExecStart {
    /// Runs the command without attaching to its streams.
    pub detach: bool,
    /// Whether the command has a terminal, as in [`NewExec`]. This selects the format of [`ExecIo::output`].
    pub tty: bool,
    /// The initial terminal size.
    pub size: Option<TerminalSize>,
}

/// The state of an exec instance.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecState {
    /// The container's id.
    pub container: String,
    /// Whether the command is running.
    pub running: bool,
    /// The exit code, once the command has exited.
    pub exit_code: Option<i64>,
    /// The process ID on the host; 0 if it is not running.
    pub pid: i64,
    /// The configuration that it was created with, as far as the engine reports it.
    pub config: NewExec,
}

/// The streams of a running command.
pub struct ExecIo {
    /// Standard input. Shut it down to send EOF. Dropping the streams does not stop the command.
    pub input: Box<dyn AsyncWrite + Send + Unpin>,
    /// Output in chunks of at most [`EXEC_CHUNK_BYTES`], as Docker sends it: raw with a terminal, otherwise in frames
    /// with an 8-byte header. Ends when the command exits.
    pub output: BoxStream<'static, io::Result<Bytes>>,
}

/// A file or directory of a container.
pub struct Archive {
    /// Its description, as in Docker's header `X-Docker-Container-Path-Stat`.
    pub stat: String,
    /// Its tar archive. The engine may lock the container until this stream ends or is dropped.
    pub content: BoxStream<'static, Result<Bytes, EngineError>>,
    /// The caller must drop `content` if it cannot pass on a chunk for this long.
    pub stall_timeout: Duration,
}

/// Options for extracting an archive in a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExtractOptions {
    /// Fails if a directory would replace another kind of file, or the reverse.
    pub keeps_file_types: bool,
    /// Makes the container's user the owner of the files.
    pub uses_container_user: bool,
}

/// Engine operations for inspecting containers in full, running commands in them, and reaching their ports and files.
#[async_trait]
pub trait Execs: Send + Sync + 'static {
    /// Returns the engine's raw JSON description of a container, up to `max_bytes`, or `None` if it does not exist.
    async fn describe_container(&self, id: &str, max_bytes: usize) -> Result<Option<Bytes>, EngineError>;
    /// Creates an exec instance in a running container and returns its ID.
    async fn exec_create(&self, container: &str, exec: &NewExec) -> Result<String, EngineError>;
    /// Starts an exec instance, which is possible only once. Returns `None` if it was started detached.
    async fn exec_start(&self, exec: &str, start: ExecStart) -> Result<Option<ExecIo>, EngineError>;
    /// Returns the state of an exec instance, or `None` if the engine does not know it.
    async fn exec_inspect(&self, exec: &str) -> Result<Option<ExecState>, EngineError>;
    /// Resizes the terminal of an exec instance.
    async fn exec_resize(&self, exec: &str, size: TerminalSize) -> Result<(), EngineError>;
    /// Connects to the streams of a container's main process, which need not have started.
    async fn attach_streams(&self, container: &str) -> Result<ExecIo, EngineError>;

    /// Resizes the terminal of a container's main process.
    async fn resize_terminal(&self, container: &str, size: TerminalSize) -> Result<(), EngineError>;

    /// Opens a TCP connection to a port of a running container, from inside its network namespace. Fails with
    /// [`EngineError::Rejected`] if nothing listens on the port.
    async fn connect_to_port(&self, container: &str, port: u16) -> Result<seams::BoxStream, EngineError>;
    /// Returns [`Archive::stat`] for a path of a container, which need not be running.
    async fn stat_path(&self, container: &str, path: &str) -> Result<String, EngineError>;
    /// Reads a path of a container, which need not be running.
    async fn read_archive(&self, container: &str, path: &str) -> Result<Archive, EngineError>;
    /// Extracts a tar archive into a container's directory. Fails if `content` stalls. Drop the future to cancel it.
    async fn extract_archive(
        &self,
        container: &str,
        path: &str,
        options: ExtractOptions,
        content: BoxStream<'static, Bytes>,
    ) -> Result<(), EngineError>;
}

// === impl NewExec ===

impl fmt::Debug for NewExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewExec").field("tty", &self.tty).field("privileged", &self.privileged).finish_non_exhaustive()
    }
}

// === impl Archive ===

impl Archive {
    /// Returns the error of a copy whose client has made no progress for this long.
    pub fn stalled(after: Duration) -> EngineError {
        let seconds = after.as_secs();
        EngineError::Failed(format!("the copy was canceled after {seconds} s without progress; run it again"))
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}

// === impl ExecIo ===

impl fmt::Debug for ExecIo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExecIo").finish_non_exhaustive()
    }
}
