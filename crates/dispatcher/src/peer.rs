//! Identifies the caller of an RPC.

use model::NodeId;
use tonic::{Request, Status};

/// The node ID in the caller's certificate, and the caller's IP address. The address is empty if it is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) node: NodeId,
    pub(crate) addr: String,
}

// === impl Caller ===

impl Caller {
    /// Reads the identity that the transport verified. Fails for a request that did not come through the transport.
    #[allow(clippy::result_large_err)] // tonic's own error type
    pub(crate) fn from_request<T>(request: &Request<T>) -> Result<Caller, Status> {
        let addr = rpc::remote_addr(request).map(|a| a.ip().to_string()).unwrap_or_default();
        Ok(Caller { node: rpc::caller(request)?.node_id, addr })
    }
}
