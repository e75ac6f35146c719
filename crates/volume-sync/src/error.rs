//! The error type of this crate. A pass is one run of the protocol that copies a volume to another node. An error
//! reports why a pass failed and whether a retry can succeed.

use std::{fmt, io};

use rustix::io::Errno;

/// The result of the functions of this crate.
pub type Result<T, E = SyncError> = std::result::Result<T, E>;

/// The maximum length of a path in an error message, in bytes. Only the end of a longer path is shown.
const MAX_SHOWN_PATH: usize = 300;

/// The error of a failed pass. It either occurred locally or was reported by the peer.
#[derive(Debug, Clone)]
pub struct SyncError {
    message: String,
    path: Option<String>,
    retryable: bool,
}

impl SyncError {
    /// Returns whether another pass can succeed without action by the user.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.retryable
    }

    pub(crate) fn new(message: impl Into<String>, retryable: bool) -> Self {
        Self { message: message.into(), path: None, retryable }
    }

    pub(crate) fn permanent(message: impl Into<String>) -> Self {
        Self::new(message, false)
    }

    pub(crate) fn invalid(what: &str) -> Self {
        Self::new(format!("volume copy protocol error: invalid data ({what}); the source volume is unchanged"), true)
    }

    pub(crate) fn source_changed() -> Self {
        Self::new(
            "the volume changed during the final pass of its transfer to the target node; stop the processes that \
             write to the volume",
            true,
        )
    }

    pub(crate) fn copy_differs() -> Self {
        Self::new(
            "the copy on the target node differs from the data that was sent; check that nothing else writes to it",
            true,
        )
    }

    /// Attaches the path of the affected file, unless the error already has a path.
    pub(crate) fn at(mut self, path: &[u8]) -> Self {
        let start = path.len().saturating_sub(MAX_SHOWN_PATH);
        let prefix = if start > 0 { "..." } else { "" };
        self.path.get_or_insert_with(|| format!("{prefix}{}", String::from_utf8_lossy(&path[start..]).escape_debug()));
        self
    }
}

impl fmt::Display for SyncError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => write!(f, "\"{path}\": {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for SyncError {}

/// Converts the error of a file system call.
pub(crate) trait Context<T> {
    /// `action` completes the sentence "cannot ...".
    fn cannot(self, action: &str) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn cannot(self, action: &str) -> Result<T> {
        self.map_err(|error| {
            let error = error.into();
            let (advice, retryable) = match Errno::from_io_error(&error) {
                Some(Errno::NOSPC | Errno::DQUOT) => ("; free disk space on the node and try again", false),
                Some(Errno::NOTSUP) => ("; use a node whose file system supports this operation", false),
                Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::INTR | Errno::AGAIN) => ("", true),
                _ => ("", false),
            };
            SyncError::new(format!("cannot {action}: {error}{advice}"), retryable)
        })
    }
}
