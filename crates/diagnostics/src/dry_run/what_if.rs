//! Builds the transaction for a what-if dry run, in which nodes fail or are drained, or services are scaled.

use model::{Availability, Mode, NodeId, NodeState, ServiceId, ServiceName, Timestamp, limits};
use std::collections::BTreeMap;
use store::{Snapshot, Transaction};

/// An invalid what-if request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WhatIfError {
    /// No such node.
    #[error("node {0} is not part of this swarm")]
    NoNode(NodeId),
    /// No such service.
    #[error("service {0} not found")]
    NoService(ServiceId),
    /// The service is not replicated.
    #[error("service {service} cannot be scaled: its mode is {mode}; scale can only be used with replicated services")]
    NotReplicated {
        /// The service.
        service: ServiceName,
        /// Its mode.
        mode: &'static str,
    },
    /// The replica count exceeds the limit.
    #[error("service {service} cannot have {requested} replicas: the limit is {}", limits::REPLICAS_MAX)]
    TooMany {
        /// The service.
        service: ServiceName,
        /// The requested number of replicas.
        requested: u64,
    },
}

/// Returns a transaction that applies the hypothetical changes. It must never be committed to the real state. The nodes
/// in `kill` are marked as down. A node may appear in both `kill` and `drain`.
///
/// # Errors
/// Fails if a node or service does not exist, or if a service cannot be scaled as requested.
pub fn what_if(
    snapshot: &Snapshot,
    kill: &[NodeId],
    drain: &[NodeId],
    scale: &BTreeMap<ServiceId, u64>,
    now: Timestamp,
) -> Result<Transaction, WhatIfError> {
    let mut transaction = Transaction::new(now);
    let mut nodes = BTreeMap::new();
    for id in kill.iter().chain(drain) {
        let node = snapshot.node(id).ok_or_else(|| WhatIfError::NoNode(id.clone()))?;
        nodes.insert(id.clone(), model::Node::clone(node));
    }
    for (id, node) in &mut nodes {
        if kill.contains(id) && node.status.state != NodeState::Down {
            (node.status.state, node.status.since) = (NodeState::Down, now);
            node.status.message = "simulated".into();
        }
        if drain.contains(id) {
            node.spec.availability = Availability::Drain;
        }
    }
    nodes.into_values().for_each(|n| _ = transaction.update(n));
    for (id, replicas) in scale {
        transaction.update(scaled(snapshot, id, *replicas)?);
    }
    Ok(transaction)
}

fn scaled(snapshot: &Snapshot, id: &ServiceId, replicas: u64) -> Result<model::Service, WhatIfError> {
    let service = snapshot.service(id).ok_or_else(|| WhatIfError::NoService(id.clone()))?;
    let name = || service.spec.name.clone();
    if service.spec.replicas().is_none() {
        return Err(WhatIfError::NotReplicated { service: name(), mode: service.spec.mode.as_str() });
    }
    if replicas > limits::REPLICAS_MAX {
        return Err(WhatIfError::TooMany { service: name(), requested: replicas });
    }
    let mut service = model::Service::clone(service);
    service.spec.mode = Mode::Replicated { replicas };
    service.spec_version += 1;
    service.update_status = None;
    Ok(service)
}
