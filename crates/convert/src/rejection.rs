//! Converts the rejections of [`control::change`] and of the store to Docker's errors.

use control::change::Rejection;
use docker_api::Failure;
use docker_api::errors::{self, Code};
use model::limits::{JOIN_TOKENS_MAX, LOGINS_MAX};
use store::{Conflict, Kind, ObjectId, ProposeError};

/// The reason why a change was rejected.
pub enum ChangeError {
    /// The request is invalid regardless of the swarm's state.
    Request(Failure),
    /// The request conflicts with the snapshot that it was validated against.
    State(Rejection),
}

// === impl ChangeError ===

impl From<Failure> for ChangeError {
    fn from(reason: Failure) -> ChangeError {
        ChangeError::Request(reason)
    }
}

impl From<Rejection> for ChangeError {
    fn from(reason: Rejection) -> ChangeError {
        ChangeError::State(reason)
    }
}

impl From<ChangeError> for Failure {
    fn from(reason: ChangeError) -> Failure {
        match reason {
            ChangeError::Request(reason) => reason,
            ChangeError::State(reason) => to_docker_error(reason),
        }
    }
}

fn to_docker_error(reason: Rejection) -> Failure {
    match reason {
        Rejection::OutOfSequence => Failure::out_of_sequence(),
        Rejection::NoCluster => no_cluster(),
        Rejection::NameTaken { kind, name } => name_taken(kind, &name),
        Rejection::NotFound { kind: Kind::Network, names } => Failure::not_found("network", &names.join(", ")),
        Rejection::NotFound { kind, names } => Failure::references_not_found(&kind.to_string(), &names),
        Rejection::HostAccess(denied) => Failure::denied(denied),
        Rejection::HostReserved(reserved) => Failure::denied(reserved),
        Rejection::Autoscaling { service, reason } => {
            Failure::invalid(format_args!("cannot autoscale service {service}: {reason}"))
        }
        Rejection::Platform(reason) => Failure::invalid(reason),
        Rejection::OneOff(name) => Failure::invalid(format_args!(
            "service {name} is a one-off command and cannot be changed; end it with `swarmlite service rm {name}`"
        )),
        Rejection::RestoresDump(name) => Failure::invalid(format_args!(
            "service {name} cannot have both {}=restore and a backup command, because {}",
            model::OnNodeLoss::LABEL,
            control::volumes::UNLOADED_DUMP
        )),
        Rejection::Canary(reason) => Failure::invalid(reason),
        Rejection::SecretVariable { service, reason } => {
            Failure::invalid(format_args!("invalid secret variable of service {service}: {reason}"))
        }
        Rejection::StackCopy { service, stack, reason } => {
            Failure::invalid(format_args!("service {service} is not allowed in stack copy {stack}: {reason}"))
        }
        Rejection::ModeChange => Failure::mode_change(),
        Rejection::Rename => Failure::rename(),
        Rejection::NoPreviousSpec(service) => Failure::no_previous_spec(service.as_str()),
        Rejection::NoPreviousAuth => Failure::bad_request("service does not have a previous spec"),
        Rejection::NotReplicated { service, mode } => Failure::bad_request(format_args!(
            "service {service} cannot be rebalanced: its mode is {mode}, and only replicated services support rebalancing"
        )),
        Rejection::LastManager => Failure::last_manager(),
        Rejection::QuorumLoss => Failure::quorum_loss(),
        Rejection::IsManager(node) => Failure::node_is_manager(node.as_str()),
        Rejection::NotDown(node) => Failure::node_not_down(node.as_str()),
        Rejection::InUse(reason) => Failure::invalid(reason),
        Rejection::TooManyVersions(reason) => Failure::rpc(Code::FailedPrecondition, reason),
        Rejection::OwnedByAnotherStack { kind, name, stack } => {
            let ownership = stack.map_or("is not part of a stack".to_owned(), |s| format!("belongs to stack {s}"));
            Failure::invalid(format_args!(
                "only updates to Labels are allowed: cannot change the data of {kind} {name}, which {ownership}; \
                 use another name, or declare it as external"
            ))
        }
        Rejection::DataQuotaExceeded(reason) => Failure::rpc(Code::FailedPrecondition, reason),
        Rejection::NoSubnet(reason) => Failure::new(403, reason),
        Rejection::IngressExists(id) => {
            Failure::rpc(Code::AlreadyExists, format_args!("ingress network ({id}) is already present"))
        }
        Rejection::IngressInUse(service) => Failure::rpc(
            Code::FailedPrecondition,
            format_args!("ingress network cannot be removed because service {service} depends on it"),
        ),
        Rejection::NoIngress => {
            Failure::rpc(Code::FailedPrecondition, "service needs ingress network, but no ingress network is present")
        }
        Rejection::ExplicitIngress(name) => Failure::invalid(format_args!(
            "Service cannot be explicitly attached to the ingress network {:?}",
            name.as_str()
        )),
        Rejection::PortTaken(reason) => Failure::invalid(reason),
        Rejection::PortDisplaces(reason) | Rejection::Unprotected(reason) => Failure::bad_request(reason),
        Rejection::PortReserved(port) => Failure::invalid(format_args!(
            "port '{port}' cannot be published in ingress mode: the swarm uses it for communication between nodes"
        )),
        Rejection::NetworkInUse { network, by, container } => {
            let name = container.map(|(name, node)| format!(" (container {name} on node {node})")).unwrap_or_default();
            Failure::rpc(Code::FailedPrecondition, format_args!("network {network} is in use by {by}{name}"))
        }
        Rejection::UpgradeRequired(reason) => Failure::rpc(Code::FailedPrecondition, reason),
        Rejection::TooManyTokens => Failure::rpc(
            Code::FailedPrecondition,
            format_args!("the limit of {JOIN_TOKENS_MAX} join tokens has been reached; revoke an unused token first"),
        ),
        Rejection::LoginExists(name) => {
            Failure::new(409, format_args!("login {name} already exists: revoke it first, or choose another name"))
        }
        Rejection::TooManyLogins => Failure::rpc(
            Code::FailedPrecondition,
            format_args!("the limit of {LOGINS_MAX} logins has been reached; revoke an unused login first"),
        ),
        Rejection::RootKeyWithoutCert => {
            Failure::invalid("if a signing CA key is provided, the signing CA cert must also be provided")
        }
        Rejection::RootTooLong { max } => {
            Failure::invalid(format_args!("a CA certificate or key must not exceed {max} bytes"))
        }
    }
}

/// Returns the error for a name that is already in use.
pub fn name_taken(kind: Kind, name: &str) -> Failure {
    match kind {
        Kind::Service => Failure::service_exists(name),
        Kind::Network => Failure::new(409, format_args!("network with name {name} already exists")),
        kind => Failure::secret_or_config_exists(&kind.to_string(), name),
    }
}

/// Returns the error for a store that has no cluster object yet.
pub fn no_cluster() -> Failure {
    Failure::new(503, errors::MANAGER_NOT_READY)
}

/// Converts the error of a proposal that failed or whose outcome is unknown.
pub fn propose_failure(e: ProposeError) -> Failure {
    match e {
        ProposeError::Conflict(conflict) => conflict_failure(conflict),
        ProposeError::TooLarge(too_large) => Failure::rpc(Code::InvalidArgument, too_large),
        ProposeError::NoLeader { .. } | ProposeError::Unknown { .. } | ProposeError::Deposed { .. } => {
            Failure::new(500, e)
        }
        ProposeError::NotManager => Failure::new(503, errors::MANAGER_NOT_READY),
    }
}

fn conflict_failure(conflict: Conflict) -> Failure {
    match conflict {
        Conflict::Changed { .. } => Failure::out_of_sequence(),
        Conflict::Missing(id) => Failure::not_found(kind_name(&id), id.as_str()),
        Conflict::NameTaken { kind, name } => name_taken(kind, &name),
        // The request tried to remove an object that is in use. Validation normally catches this and names the services
        // that use the object. This conflict occurs only if a reference was added after validation.
        other @ Conflict::Referenced { .. } => Failure::rpc(Code::InvalidArgument, other),
        full @ Conflict::Full { .. } => Failure::rpc(Code::ResourceExhausted, full),
        other @ (Conflict::Exists(_) | Conflict::AddressTaken { .. }) => Failure::rpc(Code::AlreadyExists, other),
    }
}

fn kind_name(id: &ObjectId) -> &'static str {
    match id.kind() {
        Kind::Cluster => "swarm",
        kind => kind.as_str(),
    }
}
