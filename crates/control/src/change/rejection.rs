//! The reasons why a user's change is rejected.

use super::network::SubnetError;
use super::secret::{DataQuotaExceeded, InUse, TooManyVersions};
use super::service::PortTaken;
use model::{HostAccessDenied, NetworkId, NetworkName, NodeId, ReservedHost, ServiceId, ServiceName};
use store::{Kind, ObjectId};

/// The reason why a change is rejected. The API translates it into Docker's error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// A user changed the object after the client read it.
    OutOfSequence,
    /// The cluster object does not exist yet.
    NoCluster,
    /// Another object of the kind has this name.
    NameTaken {
        /// The kind of object.
        kind: Kind,
        /// The name.
        name: String,
    },
    /// A service references objects that do not exist, or that have different names.
    NotFound {
        /// The kind of the missing objects.
        kind: Kind,
        /// The names.
        names: Vec<String>,
    },
    /// A service requests host access that the swarm's policy does not allow.
    HostAccess(HostAccessDenied),
    /// A service has a route for a host name that is reserved for other services.
    HostReserved(ReservedHost),
    /// A service's mode cannot be changed.
    ModeChange,
    /// A service cannot be renamed.
    Rename,
    /// The service was never updated, so it cannot be rolled back.
    NoPreviousSpec(ServiceId),
    /// The service has no previous spec to take registry credentials from.
    NoPreviousAuth,
    /// Only a replicated service can be rebalanced.
    NotReplicated {
        /// The service's name.
        service: ServiceName,
        /// The name of its mode.
        mode: &'static str,
    },
    /// The swarm would be left without a manager.
    LastManager,
    /// Too few of the remaining managers are reachable to form a quorum.
    QuorumLoss,
    /// A manager has to be demoted before it is removed.
    IsManager(NodeId),
    /// A node that is ready can be removed only with force.
    NotDown(NodeId),
    /// Services use the secret or config.
    InUse(InUse),
    /// Too many versions of the secret's or config's data are in use.
    TooManyVersions(TooManyVersions),
    /// A stack tried to change the data of a secret or config that it does not own.
    OwnedByAnotherStack {
        /// `secret` or `config`.
        kind: Kind,
        /// Its name.
        name: String,
        /// The stack that owns it, if any.
        stack: Option<String>,
    },
    /// The total size of all secrets and configs would exceed the limit.
    DataQuotaExceeded(DataQuotaExceeded),
    /// The network's subnet cannot be allocated.
    NoSubnet(SubnetError),
    /// An ingress network already exists.
    IngressExists(NetworkId),
    /// The ingress network cannot be removed, because this service publishes ports through it.
    IngressInUse(ServiceId),
    /// The service publishes ports, but there is no ingress network.
    NoIngress,
    /// A service cannot attach to the ingress network explicitly.
    ExplicitIngress(NetworkName),
    /// Another service already publishes the port.
    PortTaken(PortTaken),
    /// The port is used for traffic between nodes.
    PortReserved(u16),
    /// The network is in use.
    NetworkInUse {
        /// The network.
        network: NetworkId,
        /// The service, task or attachment that uses it.
        by: ObjectId,
        /// For a standalone container, its name and its node, because the attachment ID means nothing to users.
        container: Option<(String, String)>,
    },
    /// A manager runs an older release that could not decode the change.
    OldManager(NodeId),
    /// A node of an older release cannot bind a published port to a host address.
    HostIpUnsupported(NodeId),
    /// The node runs a release that cannot read the swarm's state, so it cannot be promoted.
    TooOldToManage(NodeId),
    /// The maximum number of additional join tokens is reached.
    TooManyTokens,
    /// A login with this name already exists.
    LoginExists(String),
    /// The maximum number of dashboard logins is reached.
    TooManyLogins,
    /// A root CA key was supplied without its certificate.
    RootKeyWithoutCert,
    /// A root CA certificate or key is too long.
    RootTooLong {
        /// The limit in bytes.
        max: usize,
    },
}

impl From<SubnetError> for Rejection {
    fn from(error: SubnetError) -> Rejection {
        Rejection::NoSubnet(error)
    }
}
