//! The HTTP server: accepts connections, authorizes requests and passes them to their handlers.

pub(crate) mod access;
pub(crate) mod connections;
pub(crate) mod dispatch;
