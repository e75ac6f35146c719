//! Converts transport failures to openraft's errors.

use crate::types::TypeConfig;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft_rt_tokio::TokioRuntime;
use std::time::Duration;
use tonic::Status;

pub(super) type C = TypeConfig<TokioRuntime>;

pub(super) type RpcError = RPCError<C>;

pub(super) fn network_error(e: &std::io::Error) -> RpcError {
    RPCError::Network(NetworkError::new(e))
}

/// Converts every status to `Unreachable`, because openraft backs off after that error but retries a `Network` error
/// immediately. A call on a broken connection fails immediately, whatever its status code, so without the backoff it
/// would be retried in a busy loop.
pub(super) fn status_error(status: Status) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(rpc::describe(&status)))
}

pub(super) fn timeout_error(limit: Duration) -> RpcError {
    RPCError::Network(NetworkError::from_string(format!("no answer within {limit:?}")))
}
