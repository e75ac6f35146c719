//! The reasons why a user's change is rejected.

use ipnet::IpNet;
use model::{
    DependencySpec, HostAccessDenied, NetworkId, NetworkName, NodeId, ReservedHost, ServiceId, ServiceName,
    UnsupportedPlatform, UpgradeRequired, limits,
};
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
    /// A service references objects that do not exist, or references them by the wrong name.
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
    /// None of a service's eligible nodes can run its pushed image.
    Platform(UnsupportedPlatform),
    /// A service's autoscaling settings are invalid, or do not suit the service.
    Autoscaling {
        /// The service's name.
        service: ServiceName,
        /// The problem and its remedy.
        reason: String,
    },
    /// A service asks for automatic restores of backups that only a user can load.
    RestoresDump(ServiceName),
    /// A service's canary settings are invalid, or do not suit the service or the update.
    Canary(crate::canary::CanaryError),
    /// A service cannot receive a secret's data as an environment variable.
    SecretVariable {
        /// The service's name.
        service: ServiceName,
        /// The problem and its remedy.
        reason: String,
    },
    /// A service of a stack copy could affect other stacks, or the copy accepts no changes.
    StackCopy {
        /// The service's name.
        service: ServiceName,
        /// The copy's name.
        stack: String,
        /// The problem and its remedy.
        reason: String,
    },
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
    /// Services or the swarm's settings use the secret or config.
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
    /// A new published port would take the connections of an SSH server or a route. Has the problem and its remedy.
    PortDisplaces(String),
    /// A route or a port would lose a protection. Has the problem and its remedy.
    Unprotected(String),
    /// The network is in use.
    NetworkInUse {
        /// The network.
        network: NetworkId,
        /// The service, task or attachment that uses it.
        by: ObjectId,
        /// The container's name and node, if `by` is the attachment of a standalone container. Users would not
        /// recognize the attachment ID.
        container: Option<(String, String)>,
    },
    /// The change needs this release on all nodes.
    UpgradeRequired(UpgradeRequired),
    /// The service is the job of a one-off command, which can only be removed.
    OneOff(ServiceName),
    /// The swarm has the maximum number of join tokens. The permanent worker and manager tokens do not count.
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

/// The reason why a subnet cannot be allocated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubnetError {
    /// The subnet overlaps another network.
    #[error(
        "invalid pool request: Pool overlaps with other one on this address space: {subnet} overlaps network {of}; choose another --subnet"
    )]
    Taken {
        /// The requested subnet.
        subnet: IpNet,
        /// The other network's name.
        of: NetworkName,
    },
    /// Two requested subnets overlap.
    #[error(
        "invalid pool request: Pool overlaps with other one on this address space: {subnet} overlaps {other}, which is also requested; remove one of them"
    )]
    OverlapsRequested {
        /// The requested subnet.
        subnet: IpNet,
        /// The earlier subnet in the request that it overlaps.
        other: IpNet,
    },
    /// The address pools are exhausted.
    #[error(
        "could not find an available, non-overlapping address pool among the swarm's pools ({pools}): remove unused networks, or specify a --subnet"
    )]
    PoolsExhausted {
        /// The pools.
        pools: String,
    },
    /// The pools have no free subnet of the requested size.
    #[error(
        "could not find an available, non-overlapping /{prefix} subnet in the swarm's pools ({pools}): request a smaller subnet, or specify a full --subnet with an address"
    )]
    NoneOfSize {
        /// The requested prefix length.
        prefix: u8,
        /// The pools.
        pools: String,
    },
}

/// The error for a port that another service already publishes. The message is SwarmKit's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("port '{port}' is already in use by service '{name}' ({service}) as {publish_mode}")]
pub struct PortTaken {
    /// The port.
    pub port: u16,
    /// The other service's name.
    pub name: ServiceName,
    /// The other service's ID.
    pub service: ServiceId,
    /// A description of the other service's publish mode.
    pub publish_mode: &'static str,
}

/// The limit on the total data of all secrets and configs, including old versions that are still in use. Every manager
/// holds this data in memory. The whole state must also fit in 512 MiB, because a larger Raft snapshot cannot be
/// installed or restored from a backup. This limit leaves space for the rest of the state. The limit is checked when a
/// request is validated, not when it is committed, so concurrent requests can exceed it slightly.
pub(super) const MAX_TOTAL_DATA_BYTES: usize = 128 << 20;

/// The error for data that would exceed the total size limit of secrets and configs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the swarm's secrets and configs already hold {held} bytes, and their total limit is {} bytes: remove unused secrets or configs",
    MAX_TOTAL_DATA_BYTES
)]
pub struct DataQuotaExceeded {
    /// The number of bytes already stored.
    pub held: usize,
}

/// The error for a secret or config that services use. The message is Docker's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InUse {
    /// `secret` or `config`.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// The names of the services.
    pub services: Vec<String>,
    /// Whether the services use it as the certificate of their routes.
    pub is_certificate: bool,
    /// Whether the swarm's backup settings use the secret. `services` is then empty.
    pub is_backup_secret: bool,
    /// If another swarm setting uses the secret, this is that setting's `swarm update` flag. `services` is then empty.
    pub swarm_flag: Option<&'static str>,
}

// === impl InUse ===

impl std::fmt::Display for InUse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(flag) = self.swarm_flag {
            let name = &self.name;
            return write!(
                f,
                "secret '{name}' is in use by the swarm: first name another secret with \
                 `swarmlite swarm update {flag} SECRET`"
            );
        }
        if self.is_backup_secret {
            return write!(
                f,
                "secret '{}' holds the credentials of the backup repository: first name another secret with `swarmlite swarm \
                 update --policy backup-secret=SECRET`, or remove the backup settings; to correct its data, use `swarmlite \
                 secret update`",
                self.name
            );
        }
        let plural = if self.services.len() == 1 { "" } else { "s" };
        let services = self.services.join(", ");
        write!(f, "{} '{}' is in use by the following service{plural}: {services}", self.kind, self.name)?;
        if self.is_certificate {
            write!(
                f,
                "; it holds the only certificate for a routed host: add another certificate or remove the route first, or stop \
                 serving it with `swarmlite secret update --label-rm {} {}`",
                DependencySpec::CERTIFICATE,
                self.name
            )?;
        }
        Ok(())
    }
}

impl std::error::Error for InUse {}

/// The error for a data update while the maximum number of versions is in use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{kind} {name} has {} versions of its data in use, which is the limit: update it again when the services \
     that use it have finished updating",
    limits::DATA_VERSIONS_MAX
)]
pub struct TooManyVersions {
    /// `secret` or `config`.
    pub kind: Kind,
    /// Its name.
    pub name: String,
}
