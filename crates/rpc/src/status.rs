//! Helpers that identify the caller of a gRPC request, and that build, describe and classify gRPC error statuses.

use crate::connector::ConnectError;
use ca::Peer;
use std::error::Error;
use std::net::SocketAddr;
use tonic::{Code, Request, Status};

/// The remote address of a request's connection, stored in the extensions of every request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteAddr(pub SocketAddr);

/// Returns the authenticated caller of a request, with its current role.
///
/// # Errors
/// `PERMISSION_DENIED` if the RPC is anonymous or the request did not come through [`crate::serve`].
#[allow(clippy::result_large_err)] // tonic's own error type
pub fn caller<T>(request: &Request<T>) -> Result<Peer, Status> {
    let peer = request.extensions().get::<Peer>().cloned();
    peer.ok_or_else(|| Status::permission_denied("internal error: the manager skipped authentication; report this bug"))
}

/// Returns the remote address of a request.
pub fn remote_addr<T>(request: &Request<T>) -> Option<SocketAddr> {
    request.extensions().get::<RemoteAddr>().map(|a| a.0)
}

/// Returns an `INTERNAL` status with the error's whole chain of causes.
pub fn internal(error: &dyn Error) -> Status {
    Status::internal(error_chain(error))
}

/// Describes a status, including the causes that tonic's own text hides, such as the address or the timeout.
pub fn describe(status: &Status) -> String {
    if let Some(error) = find_connect_error(status) {
        return error_chain(error);
    }
    let message = status.message();
    let text = if message.is_empty() { status.code().description() } else { message };
    with_causes(text.to_owned(), status.source())
}

/// Returns true if the call certainly had no effect: the connection was never established, or the server denied the
/// caller before any handler ran. Returns false for a message size error, because the handler may have run and produced
/// an oversized response. After any other transport failure, the call may or may not have taken effect.
pub fn not_sent(status: &Status) -> bool {
    matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) || find_connect_error(status).is_some()
}

fn find_connect_error(status: &Status) -> Option<&ConnectError> {
    let mut next: Option<&(dyn Error + 'static)> = status.source();
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<ConnectError>() {
            return Some(found);
        }
        next = error.source();
    }
    None
}

fn error_chain(error: &dyn Error) -> String {
    with_causes(error.to_string(), error.source())
}

/// Appends the messages of the causes. Duplicates are skipped, because each transport layer repeats its cause.
fn with_causes(mut text: String, mut cause: Option<&(dyn Error + 'static)>) -> String {
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        cause = error.source();
    }
    text
}
