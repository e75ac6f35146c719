//! The identity and access level of an API client.

use std::time::Duration;

/// The client of a request, as authenticated by its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The client's access level.
    pub access: AccessLevel,
    /// The name shown in logs and events: the certificate's common name or the dashboard login's name. On the local
    /// socket, it is the user who runs the client process, or empty if that user is unknown.
    pub name: String,
    /// The expiry time of the client's certificate or dashboard login, since the Unix epoch. `None` on the local
    /// socket.
    pub expires_at: Option<Duration>,
}

/// The access level of an API client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessLevel {
    /// Read-only access to non-sensitive data.
    Viewer,
    /// Full access. As with Docker, this is equivalent to root on the node.
    Admin,
}

// === impl Caller ===

impl Caller {
    /// Returns a client of the local Unix socket. It has full access, because the socket's file permissions already
    /// control which users can connect.
    pub fn local() -> Caller {
        Caller { access: AccessLevel::Admin, name: String::new(), expires_at: None }
    }

    /// Returns whether the caller has read-only access.
    pub(crate) fn is_viewer(&self) -> bool {
        self.access == AccessLevel::Viewer
    }
}
