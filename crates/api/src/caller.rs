//! Who sends a request, and what it may do.

use std::time::Duration;

/// Who sends a request, as the connection has shown it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// What it may do.
    pub access: AccessLevel,
    /// Its name in the log: the common name of its certificate; empty on the socket.
    pub name: String,
    /// Until when, since the Unix epoch; `None` for a caller without a certificate.
    pub expires_at: Option<Duration>,
}

/// What a caller may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessLevel {
    /// Look at what is no secret.
    Viewer,
    /// Everything; that makes it root on the node, as with Docker.
    Admin,
}

// === impl Caller ===

impl Caller {
    /// Whoever may open the API's socket: the file's mode is the access control.
    pub fn local() -> Caller {
        Caller { access: AccessLevel::Admin, name: String::new(), expires_at: None }
    }

    /// True for one that sees no secrets.
    pub(crate) fn is_viewer(&self) -> bool {
        self.access == AccessLevel::Viewer
    }
}
