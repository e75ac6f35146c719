//! Identifies the caller of an RPC.

use model::NodeId;
use std::net::{IpAddr, SocketAddr};
use store::Snapshot;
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

/// Returns the address at which other nodes reach a node.
///
/// A manager's address comes from the store, unless the manager connects from the address that it advertises: the store
/// may not have that one yet. For a worker it is the connection's source address, which the worker cannot forge. The
/// advertised address is used only if the source is a loopback address, which other nodes cannot reach.
pub(crate) fn node_address(state: &Snapshot, node: &NodeId, source: String, advertised: &str) -> String {
    let manager = state.node(node).and_then(|n| n.manager.as_ref()?.addr.parse::<SocketAddr>().ok());
    let is_loopback = source.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
    match (manager, advertised.parse::<IpAddr>()) {
        (Some(_), Ok(_)) if source == advertised => source,
        (Some(addr), _) => addr.ip().to_string(),
        (None, Ok(ip)) if is_loopback && !ip.is_unspecified() => ip.to_string(),
        (None, _) => source,
    }
}
