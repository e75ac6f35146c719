//! What [`control::change`] refuses, in Docker's words.

use control::change::Refusal;
use docker_api::Failure;
use docker_api::errors::{self, Code};
use model::limits::{JOIN_TOKENS_MAX, LOGINS_MAX};
use store::Kind;

/// Why a change is not made.
pub(crate) enum Refused {
    /// The request is wrong whatever the state is.
    Request(Failure),
    /// The state that was looked at is against it.
    State(Refusal),
}

// === impl Refused ===

impl From<Failure> for Refused {
    fn from(why: Failure) -> Refused {
        Refused::Request(why)
    }
}

impl From<Refusal> for Refused {
    fn from(why: Refusal) -> Refused {
        Refused::State(why)
    }
}

impl From<Refused> for Failure {
    fn from(why: Refused) -> Failure {
        match why {
            Refused::Request(why) => why,
            Refused::State(why) => in_dockers_words(why),
        }
    }
}

fn in_dockers_words(why: Refusal) -> Failure {
    match why {
        Refusal::OutOfSequence => Failure::out_of_sequence(),
        Refusal::NoCluster => no_cluster(),
        Refusal::NameTaken { kind, name } => name_taken(kind, &name),
        Refusal::NotThere { kind: Kind::Network, names } => Failure::not_found("network", &names.join(", ")),
        Refusal::NotThere { kind, names } => Failure::references_not_found(&kind.to_string(), &names),
        Refusal::HostAccess(denied) => Failure::denied(denied),
        Refusal::HostReserved(reserved) => Failure::denied(reserved),
        Refusal::ModeChange => Failure::mode_change(),
        Refusal::Rename => Failure::rename(),
        Refusal::NoPreviousSpec(service) => Failure::no_previous_spec(service.as_str()),
        Refusal::NoPreviousAuth => Failure::bad_request("service does not have a previous spec"),
        Refusal::NotReplicated { service, mode } => Failure::bad_request(format_args!(
            "service {service} cannot be rebalanced: its mode is {mode}; only replicated services can"
        )),
        Refusal::LastManager => Failure::last_manager(),
        Refusal::QuorumLoss => Failure::quorum_loss(),
        Refusal::IsManager(node) => Failure::node_is_manager(node.as_str()),
        Refusal::NotDown(node) => Failure::node_not_down(node.as_str()),
        Refusal::InUse(why) => Failure::invalid(why),
        Refusal::TooManyVersions(why) => Failure::rpc(Code::FailedPrecondition, why),
        Refusal::OfAnotherStack { kind, name, stack } => {
            let whose = stack.map_or("no stack".to_owned(), |stack| format!("stack {stack}"));
            Failure::invalid(format_args!(
                "only updates to Labels are allowed: {kind} {name} belongs to {whose}, and would get other data; give yours another \
                 name, or declare it as external"
            ))
        }
        Refusal::NoRoomForData(why) => Failure::rpc(Code::FailedPrecondition, why),
        Refusal::NoSubnet(why) => Failure::new(403, why),
        Refusal::IngressThere(id) => {
            Failure::rpc(Code::AlreadyExists, format_args!("ingress network ({id}) is already present"))
        }
        Refusal::IngressInUse(service) => Failure::rpc(
            Code::FailedPrecondition,
            format_args!("ingress network cannot be removed because service {service} depends on it"),
        ),
        Refusal::NoIngress => {
            Failure::rpc(Code::FailedPrecondition, "service needs ingress network, but no ingress network is present")
        }
        Refusal::IngressNamed(name) => Failure::invalid(format_args!(
            "Service cannot be explicitly attached to the ingress network {:?}",
            name.as_str()
        )),
        Refusal::PortTaken(why) => Failure::invalid(why),
        Refusal::PortOfSwarm(port) => Failure::invalid(format_args!(
            "port '{port}' cannot be published on every node: the nodes of the swarm speak to each other there"
        )),
        Refusal::NetworkInUse { network, by, container } => {
            let name = container.map(|(name, node)| format!(" (container {name} on node {node})")).unwrap_or_default();
            Failure::rpc(Code::FailedPrecondition, format_args!("network {network} is in use by {by}{name}"))
        }
        Refusal::OldManager(node) => Failure::rpc(
            Code::FailedPrecondition,
            format_args!("manager {node} runs an older release that knows no networks; upgrade it first"),
        ),
        Refusal::HostIpUnsupported(node) => Failure::rpc(
            Code::FailedPrecondition,
            format_args!(
                "cannot bind a published port to a host IP: node {node} runs an older release; upgrade or remove that node first"
            ),
        ),
        Refusal::TooOldToManage(node) => Failure::rpc(
            Code::FailedPrecondition,
            format_args!(
                "cannot promote node {node}: its release cannot read the swarm's volume records; upgrade it first"
            ),
        ),
        Refusal::TooManyTokens => Failure::rpc(
            Code::FailedPrecondition,
            format_args!(
                "there are {JOIN_TOKENS_MAX} join tokens already, the most there can be; revoke one that is not needed any more"
            ),
        ),
        Refusal::LoginThere(name) => {
            Failure::new(409, format_args!("there is a login {name}: revoke it first, or name this one otherwise"))
        }
        Refusal::TooManyLogins => Failure::rpc(
            Code::FailedPrecondition,
            format_args!(
                "there are {LOGINS_MAX} logins already, the most there can be; revoke one that is not needed any more"
            ),
        ),
        Refusal::RootKeyAlone => {
            Failure::invalid("if a signing CA key is provided, the signing CA cert must also be provided")
        }
        Refusal::RootTooLong { max } => {
            Failure::invalid(format_args!("a CA certificate or key has at most {max} bytes"))
        }
    }
}

/// An object of the kind has the name.
pub(crate) fn name_taken(kind: Kind, name: &str) -> Failure {
    match kind {
        Kind::Service => Failure::service_exists(name),
        Kind::Network => Failure::new(409, format_args!("network with name {name} already exists")),
        kind => Failure::secret_or_config_exists(&kind.to_string(), name),
    }
}

/// There is no cluster object (yet).
pub(crate) fn no_cluster() -> Failure {
    Failure::new(503, errors::MANAGER_NOT_READY)
}
