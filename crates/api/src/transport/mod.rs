//! The HTTP layer below the handlers: Go-compatible parsing, timeouts, callers, and request and response types.

pub(crate) mod caller;
pub(crate) mod go_compat;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod request_head;
pub(crate) mod response_counts;
pub(crate) mod timeout_stream;
