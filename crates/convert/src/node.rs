//! Conversion of nodes between Docker's JSON and the model.

use super::{time, version};
use crate::raft_view::{RaftView, Reachability};
use docker_api::{
    DiscreteGenericResource, EngineDescription, Failure, ManagerStatus, NamedGenericResource, Node, NodeDescription,
    NodeSpec, NodeStatus, PluginDescription, TlsInfo,
};
use model::{Availability, GenericResource, NodeTls, Role, SPARE_MANAGER_LABEL};
use store::Snapshot;

/// Converts a node. `raft` supplies the leader and the reachability of managers.
pub fn node(n: &model::Node, raft: Option<&RaftView>) -> Node {
    let description = n.description.as_ref().map(|d| NodeDescription {
        hostname: d.hostname.clone(),
        platform: platform(&d.platform),
        resources: resources(d.resources, &d.generic),
        engine: EngineDescription {
            engine_version: d.engine.version.clone(),
            labels: d.engine.labels.clone(),
            plugins: d
                .engine
                .plugins
                .iter()
                .map(|(kind, name)| PluginDescription { kind: kind.clone(), name: name.clone() })
                .collect(),
        },
        tls_info: node_tls(d.tls.as_ref()),
        csi_info: Vec::new(),
    });
    Node {
        id: n.id.to_string(),
        version: version(n.meta.version),
        created_at: time(n.meta.created_at),
        updated_at: time(n.meta.updated_at),
        spec: spec_out(&n.spec),
        description: description.unwrap_or_default(),
        status: NodeStatus {
            state: n.status.state.as_str().into(),
            message: n.status_message().to_owned(),
            cause: String::new(),
            addr: n.status.addr.clone(),
        },
        manager_status: n.manager.as_ref().map(|m| manager_status(n, m, raft)),
    }
}

/// Like [`node`], but with the complete `status_message` and its cause.
pub fn node_in(state: &Snapshot, n: &model::Node, raft: Option<&RaftView>) -> Node {
    let mut converted = node(n, raft);
    converted.status.message = status_message(state, n);
    converted.status.cause = match n.is_disk_full() {
        true if n.status.state == model::NodeState::Ready => NodeStatus::DISK_FULL.into(),
        false if control::start_fault(state, n).is_some() => NodeStatus::START_FAULT.into(),
        _ => String::new(),
    };
    converted
}

/// Returns the node's status message, or the reason why it cannot start tasks. Clients compare the message of a nearly
/// full disk, so that message takes precedence.
pub(super) fn status_message(state: &Snapshot, n: &model::Node) -> String {
    let fault = control::start_fault(state, n).filter(|_| !n.is_disk_full());
    fault.map_or_else(|| n.status_message().to_owned(), model::StartFault::message)
}

fn manager_status(n: &model::Node, m: &model::ManagerStatus, raft: Option<&RaftView>) -> ManagerStatus {
    let view = raft.and_then(|r| r.managers.get(&n.id));
    let reachability = match view.map_or(Reachability::Unknown, |v| v.reachability) {
        Reachability::Unknown => "unknown",
        Reachability::Reachable => "reachable",
        Reachability::Unreachable => "unreachable",
    };
    ManagerStatus {
        leader: raft.is_some_and(|r| r.leader.as_ref() == Some(&n.id)),
        reachability: reachability.into(),
        addr: m.addr.clone(),
    }
}

/// Converts the certificate information that a node reported. Empty if it reported none.
fn node_tls(tls: Option<&NodeTls>) -> TlsInfo {
    use base64::Engine as _;
    let base64 = base64::engine::general_purpose::STANDARD;
    tls.map_or_else(TlsInfo::default, |t| TlsInfo {
        trust_root: t.trust_root_pem.clone(),
        cert_issuer_subject: base64.encode(&t.issuer_subject_der),
        cert_issuer_public_key: base64.encode(&t.issuer_public_key_der),
    })
}

/// Validates and converts a client's node spec.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn node_spec(s: NodeSpec) -> Result<model::NodeSpec, Failure> {
    let role = Role::parse(&s.role.to_ascii_lowercase())
        .ok_or_else(|| Failure::bad_request(format_args!("invalid Role: {:?}", s.role)))?;
    if let Some(value) = s.labels.get(SPARE_MANAGER_LABEL).filter(|v| !matches!(v.as_str(), "true" | "false")) {
        let shown: String = value.chars().take(64).collect();
        return Err(Failure::invalid(format_args!(
            "invalid value {shown:?} for the node label {SPARE_MANAGER_LABEL}: expected true or false"
        )));
    }
    Ok(model::NodeSpec { name: s.name, labels: s.labels, role, availability: availability(&s.availability)? })
}

/// Parses a node availability.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn availability(text: &str) -> Result<Availability, Failure> {
    Availability::parse(&text.to_ascii_lowercase())
        .ok_or_else(|| Failure::bad_request(format_args!("invalid Availability: {text:?}")))
}

fn spec_out(s: &model::NodeSpec) -> NodeSpec {
    let (role, availability) = (s.role.as_str().into(), s.availability.as_str().into());
    NodeSpec { name: s.name.clone(), labels: s.labels.clone(), role, availability }
}

pub(super) fn platform(p: &model::Platform) -> docker_api::Platform {
    docker_api::Platform { architecture: p.architecture.clone(), os: p.os.clone() }
}

pub(super) fn resources(r: model::Resources, generic: &[GenericResource]) -> docker_api::Resources {
    docker_api::Resources {
        nano_cpus: r.nano_cpus,
        memory_bytes: r.memory_bytes,
        generic_resources: generic.iter().map(generic_out).collect(),
    }
}

pub(super) fn generic_out(g: &GenericResource) -> docker_api::GenericResource {
    let mut shown = docker_api::GenericResource::default();
    match g.clone() {
        GenericResource::Named { kind, value } => shown.named = Some(NamedGenericResource { kind, value }),
        GenericResource::Discrete { kind, amount } => {
            shown.discrete = Some(DiscreteGenericResource { kind, value: amount });
        }
    }
    shown
}
