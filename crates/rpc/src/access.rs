//! The authorization table: every RPC and the role that it requires. An RPC without a rule is denied.

use ca::{IssuanceClaim, Peer};
use model::{ClusterId, NodeId, Role};

/// The role that a caller needs for an RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredRole {
    /// Any client that can open a connection.
    Anonymous,
    /// A node with a certificate of this cluster that is not revoked, even if the cluster state has never heard of the
    /// node or of its role. The state may be the outdated one. See [`Admission::check_revocation`].
    Certified,
    /// A current member of this cluster, worker or manager, with a valid certificate.
    Member,
    /// A node that is a manager according to both its certificate and the cluster state.
    Manager,
    /// Like [`RequiredRole::Manager`], but decided by [`Admission::is_raft_peer`]. A lagging manager needs Raft calls
    /// to catch up. It must accept them even if its cluster state does not list the caller yet.
    RaftPeer,
}

/// The kind of an RPC, which determines its timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RpcKind {
    /// One message in each direction. The server applies a timeout to the whole call.
    Unary,
    /// A stream in either direction. The client and the handler apply their own timeouts.
    Streaming,
}

/// The authorization rule for one RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessRule {
    /// `/package.Service/Method`, as in the HTTP/2 request.
    pub path: &'static str,
    /// The role that the caller needs.
    pub required_role: RequiredRole,
    /// Whether the RPC is unary or streaming.
    pub kind: RpcKind,
}

const fn rule(path: &'static str, required_role: RequiredRole, kind: RpcKind) -> AccessRule {
    AccessRule { path, required_role, kind }
}

/// The metadata key of [`AccessDenied::Revoked`].
const REVOKED_KEY: &str = "swarmlite-revoked";

/// The rules for all RPCs.
pub const TABLE: &[AccessRule] = &[
    rule("/swarmlite.ca.v1.NodeCa/GetRootCertificate", RequiredRole::Anonymous, RpcKind::Unary),
    // Authorized by the join token in the request.
    rule("/swarmlite.ca.v1.NodeCa/IssueNodeCertificate", RequiredRole::Anonymous, RpcKind::Unary),
    rule("/swarmlite.ca.v1.NodeCa/RenewNodeCertificate", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.cluster.v1.Cluster/Propose", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.cluster.v1.Cluster/ReadIndex", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.cluster.v1.Cluster/Join", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.cluster.v1.Cluster/Leave", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.cluster.v1.Cluster/Report", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.cluster.v1.Cluster/FindInstances", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.cluster.v1.Cluster/FindLocalInstances", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.dispatcher.v1.Dispatcher/Session", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.dispatcher.v1.Dispatcher/Assignments", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.dispatcher.v1.Dispatcher/UpdateTaskStatus", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.dispatcher.v1.Dispatcher/GiveAddress", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.dispatcher.v1.Dispatcher/ReportPlaces", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.dispatcher.v1.Dispatcher/CheckImages", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.dispatcher.v1.Dispatcher/ListData", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.dispatcher.v1.Dispatcher/RenewLease", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.dispatcher.v1.Dispatcher/WatchServices", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.history.v1.History/Compare", RequiredRole::Certified, RpcKind::Unary),
    rule("/swarmlite.logs.v1.Logs/Listen", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.logs.v1.Logs/Publish", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.logs.v1.Logs/Relay", RequiredRole::Manager, RpcKind::Streaming),
    rule("/swarmlite.exec.v1.Exec/Listen", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.exec.v1.Exec/Answer", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.exec.v1.Exec/Relay", RequiredRole::Manager, RpcKind::Streaming),
    // The handler also requires a ticket that was issued for the caller.
    rule("/swarmlite.volume.v1.VolumeData/Connect", RequiredRole::Member, RpcKind::Streaming),
    rule("/swarmlite.image.v1.ImageData/Find", RequiredRole::Member, RpcKind::Unary),
    // The handlers of the next two calls also require that a worker needs the image.
    rule("/swarmlite.image.v1.ImageData/Resolve", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.image.v1.ImageData/GetChunk", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.image.v1.ImageData/Replicate", RequiredRole::Manager, RpcKind::Streaming),
    rule("/swarmlite.image.v1.ImageData/Release", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.image.v1.ImageData/ListComplete", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.usage.v1.Usage/Report", RequiredRole::Member, RpcKind::Unary),
    rule("/swarmlite.usage.v1.Usage/Forward", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.usage.v1.Usage/GetHistory", RequiredRole::Manager, RpcKind::Unary),
    rule("/swarmlite.raft.v1.Raft/StreamAppend", RequiredRole::RaftPeer, RpcKind::Streaming),
    rule("/swarmlite.raft.v1.Raft/Vote", RequiredRole::RaftPeer, RpcKind::Unary),
    rule("/swarmlite.raft.v1.Raft/PreVote", RequiredRole::RaftPeer, RpcKind::Unary),
    rule("/swarmlite.raft.v1.Raft/Check", RequiredRole::RaftPeer, RpcKind::Unary),
    rule("/swarmlite.raft.v1.Raft/InstallSnapshot", RequiredRole::RaftPeer, RpcKind::Streaming),
    rule("/swarmlite.raft.v1.Raft/TransferLeader", RequiredRole::RaftPeer, RpcKind::Unary),
];

/// Looks up a node's *current* role in the cluster state. Certificates are valid for months, so this check is what
/// makes a removal or demotion take effect immediately.
///
/// The methods' `issued` argument comes from the caller's certificate. It holds the Raft log index at which the
/// certificate was issued. Until the local state reaches that index, the state may lack the node or show an outdated
/// role. An implementation must verify `issued` before it relies on the index ([`IssuanceClaim::verified_index`]).
pub trait Admission: Send + Sync + 'static {
    /// Returns the node's role in the applied state, or `None` if it is not, or no longer, a member.
    fn current_role(&self, node: &NodeId, issued: &IssuanceClaim) -> Option<Role>;

    /// Returns whether a node with a manager certificate may make Raft calls to this node.
    ///
    /// By default, this is true if [`Admission::current_role`] reports a manager. However, a manager whose state is
    /// empty or behind does not know about a manager that joined later. If the newer manager becomes the leader and its
    /// calls are rejected, the lagging manager can never catch up. An implementation should therefore reject nodes that
    /// it *knows* to be removed or demoted, and accept unknown nodes while its state may be stale.
    fn is_raft_peer(&self, node: &NodeId, issued: &IssuanceClaim) -> bool {
        self.current_role(node, issued) == Some(Role::Manager)
    }

    /// Fails if the node was removed, or has been demoted since it got this certificate.
    ///
    /// # Errors
    /// Returns the reason.
    fn check_revocation(&self, peer: &Peer, issued: &IssuanceClaim) -> Result<(), AccessDenied> {
        self.current_role(&peer.node_id, issued).map(drop).ok_or_else(|| AccessDenied::NotMember(peer.node_id.clone()))
    }

    /// Checks the release of a manager whose call states this store format, or none.
    ///
    /// # Errors
    /// Fails if the swarm refuses that release.
    fn check_format(&self, _node: &NodeId, _stated: Option<u32>) -> Result<(), AccessDenied> {
        Ok(())
    }

    /// Returns whether this manager has stopped voting, and serves only [`RequiredRole::Certified`] calls.
    fn has_stopped(&self) -> bool {
        false
    }

    /// Returns whether a manager has this address. This grants no access; it only keeps handshakes from this address
    /// from queuing behind those of workers.
    fn has_manager_at(&self, _address: std::net::IpAddr) -> bool {
        false
    }
}

/// The reason why a call was denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    /// The RPC has no rule in the table.
    #[error("the manager does not support this request; check that all nodes run the same release")]
    Unlisted,
    /// The client presented no certificate.
    #[error("permission denied: the connecting node presented no certificate")]
    NoCertificate,
    /// The certificate expired while the connection was open. The text gives the expiry time and the current time.
    #[error("permission denied: {0}")]
    Expired(String),
    /// The certificate chains to a root CA that is no longer trusted.
    #[error(
        "permission denied: the certificate of node {0} was issued by a root CA that this swarm no longer \
         trusts; if this persists, node {0} must leave the swarm and join again"
    )]
    UntrustedRoot(NodeId),
    /// The certificate belongs to another cluster.
    #[error("permission denied: the node's certificate belongs to cluster {theirs}, but the manager's to {ours}")]
    OtherCluster {
        /// The caller's cluster.
        theirs: ClusterId,
        /// This cluster.
        ours: ClusterId,
    },
    /// The node was removed.
    #[error("permission denied: node {0} is not a member of this swarm (any more)")]
    NotMember(NodeId),
    /// The node is a worker or a demoted manager.
    #[error("permission denied: the calling node {0} is not a manager")]
    NotManager(NodeId),
    /// A manager with a quorum knows that the node was removed or demoted.
    #[error("permission denied: node {0} was removed from this swarm, or demoted")]
    Revoked(NodeId),
    /// The manager has stopped voting.
    #[error("this manager has stopped, and `swarmlite info` there says why")]
    Stopped,
    /// The swarm refuses the caller's release.
    #[error(transparent)]
    Outdated(model::OutdatedRelease),
}

// === impl AccessDenied ===

impl AccessDenied {
    /// Returns the status for the caller. `UNAUTHENTICATED` means that the certificate is no longer valid and the
    /// caller should retry with a new one. `PERMISSION_DENIED` means that it should not retry.
    pub fn status(&self) -> tonic::Status {
        match self {
            AccessDenied::Expired(_) | AccessDenied::UntrustedRoot(_) => {
                tonic::Status::unauthenticated(self.to_string())
            }
            AccessDenied::Stopped | AccessDenied::Outdated(_) => tonic::Status::unavailable(self.to_string()),
            AccessDenied::Revoked(_) => {
                let mut status = tonic::Status::permission_denied(self.to_string());
                status.metadata_mut().insert(REVOKED_KEY, tonic::metadata::MetadataValue::from_static("1"));
                status
            }
            _ => tonic::Status::permission_denied(self.to_string()),
        }
    }
}

/// Returns whether a status is that of [`AccessDenied::Revoked`].
pub fn is_revocation(status: &tonic::Status) -> bool {
    status.metadata().contains_key(REVOKED_KEY)
}

/// Returns the rule for a path.
pub fn find(path: &str) -> Option<&'static AccessRule> {
    TABLE.iter().find(|row| row.path == path)
}

/// Authorizes one call. `caller` comes from the verified client certificate, if there is one. Returns the caller with
/// its current role. The caller counts as a manager only if both the certificate and the cluster state say so.
///
/// # Errors
/// Returns the reason if the call is denied.
pub fn authorize(
    required_role: RequiredRole,
    caller: Option<(&Peer, &IssuanceClaim)>,
    our_cluster: &ClusterId,
    admission: &dyn Admission,
) -> Result<Option<Peer>, AccessDenied> {
    if required_role != RequiredRole::Certified && admission.has_stopped() {
        return Err(AccessDenied::Stopped);
    }
    if required_role == RequiredRole::Anonymous {
        return Ok(None);
    }
    let (peer, issued) = caller.ok_or(AccessDenied::NoCertificate)?;
    if peer.cluster_id != *our_cluster {
        return Err(AccessDenied::OtherCluster { theirs: peer.cluster_id.clone(), ours: our_cluster.clone() });
    }
    if required_role == RequiredRole::Certified {
        return admission.check_revocation(peer, issued).map(|()| Some(peer.clone()));
    }
    let node = &peer.node_id;
    let has_manager_cert = peer.role == Role::Manager;
    if required_role == RequiredRole::RaftPeer {
        let admitted = has_manager_cert && admission.is_raft_peer(node, issued);
        return if admitted { Ok(Some(peer.clone())) } else { Err(AccessDenied::NotManager(node.clone())) };
    }
    let current = admission.current_role(node, issued).ok_or_else(|| AccessDenied::NotMember(node.clone()))?;
    let role = if has_manager_cert && current == Role::Manager { Role::Manager } else { Role::Worker };
    if required_role == RequiredRole::Manager && role != Role::Manager {
        return Err(AccessDenied::NotManager(node.clone()));
    }
    Ok(Some(Peer { role, ..peer.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    struct State(BTreeMap<NodeId, Role>);

    impl Admission for State {
        fn current_role(&self, node: &NodeId, _issued: &IssuanceClaim) -> Option<Role> {
            self.0.get(node).copied()
        }
    }

    fn id<T: std::str::FromStr>(c: char) -> T
    where
        T::Err: std::fmt::Debug,
    {
        String::from(c).repeat(25).parse().unwrap()
    }

    /// Returns the path of every RPC in the schemas, and whether it is streaming.
    fn all_rpcs() -> Vec<(String, bool)> {
        let schemas = ["raft", "ca", "cluster", "dispatcher", "logs", "exec", "volume", "image", "usage", "history"]
            .map(|name| format!("../../proto/{name}.proto"));
        let set = protox::compile(&schemas, ["../../proto"]).unwrap();
        let mut rpcs = Vec::new();
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    rpcs.push((path, method.client_streaming() || method.server_streaming()));
                }
            }
        }
        rpcs
    }

    // Promise: rpc-table
    #[test]
    fn table_matches_the_schemas() {
        let rpcs = all_rpcs();
        assert!(rpcs.len() > 10);
        for (path, streaming) in &rpcs {
            let rows: Vec<_> = TABLE.iter().filter(|row| row.path == path).collect();
            assert_eq!(rows.len(), 1, "{path} needs exactly one rule in the authorization table");
            assert_eq!(rows[0].kind == RpcKind::Streaming, *streaming, "{path} has the wrong kind");
        }
        for row in TABLE {
            assert!(rpcs.iter().any(|(path, _)| path == row.path), "{} is not an RPC", row.path);
        }
    }

    // Promise: rpc-table
    #[test]
    fn only_join_rpcs_are_anonymous() {
        let open: Vec<_> =
            TABLE.iter().filter(|r| r.required_role == RequiredRole::Anonymous).map(|r| r.path).collect();
        assert_eq!(
            open,
            ["/swarmlite.ca.v1.NodeCa/GetRootCertificate", "/swarmlite.ca.v1.NodeCa/IssueNodeCertificate"]
        );
    }

    // Promise: rpc-table
    #[test]
    fn unlisted_paths_have_no_rule() {
        for path in
            ["", "/", "/swarmlite.raft.v1.Raft/", "/swarmlite.raft.v1.Raft/vote", "/grpc.health.v1.Health/Check"]
        {
            assert_eq!(find(path), None, "{path}");
        }
    }

    // Promise: rpc-table
    #[test]
    fn certificate_and_state_must_both_agree() {
        let (ours, issued): (ClusterId, IssuanceClaim) = (id('c'), IssuanceClaim::unattested(0));
        let state = State(BTreeMap::from([(id('m'), Role::Manager), (id('w'), Role::Worker)]));
        let peer = |node: char, role| Peer { node_id: id(node), role, cluster_id: ours.clone() };
        let foreign = Peer { cluster_id: id('x'), ..peer('m', Role::Manager) };
        let (manager, worker) = (Role::Manager, Role::Worker);
        let (yes, no) = (true, false);
        // (description, caller, member RPC, manager RPC, Raft RPC)
        for (what, caller, member, managers, raft) in [
            ("nobody", None, no, no, no),
            ("manager", Some(peer('m', manager)), yes, yes, yes),
            ("worker", Some(peer('w', worker)), yes, no, no),
            ("demoted manager", Some(peer('w', manager)), yes, no, no),
            ("promoted worker, old certificate", Some(peer('m', worker)), yes, no, no),
            ("removed manager", Some(peer('r', manager)), no, no, no),
            ("removed worker", Some(peer('r', worker)), no, no, no),
            ("manager of another cluster", Some(foreign), no, no, no),
        ] {
            for (required_role, allowed) in [
                (RequiredRole::Anonymous, yes),
                (RequiredRole::Certified, member),
                (RequiredRole::Member, member),
                (RequiredRole::Manager, managers),
                (RequiredRole::RaftPeer, raft),
            ] {
                let decision = authorize(required_role, caller.as_ref().map(|c| (c, &issued)), &ours, &state);
                assert_eq!(decision.is_ok(), allowed, "{what} on {required_role:?}: {decision:?}");
            }
        }
        let demoted = authorize(RequiredRole::Member, Some((&peer('w', manager), &issued)), &ours, &state).unwrap();
        assert_eq!(demoted.map(|p| p.role), Some(Role::Worker), "the handler sees the current role");
    }
}
