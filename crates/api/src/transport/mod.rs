//! The HTTP server: connections, Go-compatible parsing, authorization, dispatch, and request and response types.

pub(crate) mod access;
pub(crate) mod caller;
pub(crate) mod dispatch;
pub(crate) mod go_compat;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod request_head;
pub(crate) mod response_counts;
pub(crate) mod server;
pub(crate) mod timeout_stream;
