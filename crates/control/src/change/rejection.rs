//! Why a change is not made.

use super::network::SubnetError;
use super::secret::{DataQuotaExceeded, InUse, TooManyVersions};
use super::service::PortTaken;
use model::{HostAccessDenied, NetworkId, NetworkName, NodeId, ReservedHost, ServiceId, ServiceName};
use store::{Kind, ObjectId};

/// Why a change is not made. The API says it in Docker's words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// Users have changed the object since this one read it.
    OutOfSequence,
    /// There is no cluster object (yet).
    NoCluster,
    /// An object of the kind has the name.
    NameTaken {
        /// Among which.
        kind: Kind,
        /// The name.
        name: String,
    },
    /// A service is to be given secrets or configs that are not there, or not under these names.
    NotFound {
        /// Of which kind they are.
        kind: Kind,
        /// The names.
        names: Vec<String>,
    },
    /// A service wants more of its nodes than the swarm's policy lets it have.
    HostAccess(HostAccessDenied),
    /// A service wants requests for a host that others are to have.
    HostReserved(ReservedHost),
    /// A service stays of the mode that it is.
    ModeChange,
    /// A service keeps its name.
    Rename,
    /// A service that was never updated has nothing to go back to.
    NoPreviousSpec(ServiceId),
    /// Nor credentials from before.
    NoPreviousAuth,
    /// Only a replicated service can be spread anew.
    NotReplicated {
        /// The service's name.
        service: ServiceName,
        /// The word for its mode.
        mode: &'static str,
    },
    /// The swarm would be left without a manager.
    LastManager,
    /// Too few of the managers that would be left can be reached.
    QuorumLoss,
    /// A manager has to be demoted before it is removed.
    IsManager(NodeId),
    /// A node that is there is not removed without force.
    NotDown(NodeId),
    /// Services use the secret or config.
    InUse(InUse),
    /// Too many versions of its data are in use.
    TooManyVersions(TooManyVersions),
    /// A stack has other data for what is not its own.
    OwnedByAnotherStack {
        /// `secret` or `config`.
        kind: Kind,
        /// Its name.
        name: String,
        /// The stack that it belongs to; `None` for none.
        stack: Option<String>,
    },
    /// All secrets and configs together have too much data.
    DataQuotaExceeded(DataQuotaExceeded),
    /// A network cannot have the subnet that it wants, or any.
    NoSubnet(SubnetError),
    /// There is one network for published ports already.
    IngressExists(NetworkId),
    /// The service publishes ports, which are reached through the network that is to go.
    IngressInUse(ServiceId),
    /// The service publishes ports, and there is no network to reach them through.
    NoIngress,
    /// Nobody is on the network of published ports but by publishing some.
    ExplicitIngress(NetworkName),
    /// A port is to be published that another service has.
    PortTaken(PortTaken),
    /// A port is to be published on which nodes speak to each other.
    PortReserved(u16),
    /// Somebody is on the network.
    NetworkInUse {
        /// Which.
        network: NetworkId,
        /// A service or a task.
        by: ObjectId,
        /// A container that is no task, and its node: its id says nothing to users.
        container: Option<(String, String)>,
    },
    /// A manager of an older release could not read what would be written.
    OldManager(NodeId),
    /// A node of an older release cannot bind a published port to a host address.
    HostIpUnsupported(NodeId),
    /// The node runs a release that cannot read the swarm's state, so it cannot be promoted.
    TooOldToManage(NodeId),
    /// There are as many join tokens with an end as there can be.
    TooManyTokens,
    /// Somebody has a login of this name.
    LoginExists(String),
    /// There are as many logins for the dashboard as there can be.
    TooManyLogins,
    /// The key of a root certificate came without the certificate.
    RootKeyWithoutCert,
    /// A root certificate or its key is too long to be one.
    RootTooLong {
        /// Bytes that it may have.
        max: usize,
    },
}

impl From<SubnetError> for Rejection {
    fn from(error: SubnetError) -> Rejection {
        Rejection::NoSubnet(error)
    }
}
