//! The table of object kinds, and the kind-specific knowledge that the store needs for its indexes.

use crate::table::kinds;
use model::{
    Attachment, AttachmentId, Cluster, ClusterId, Config, ConfigId, Dependency, DependencyId, DependencyKind, Digest,
    Image, Meta, MountRecord, Network, NetworkAttachment, NetworkId, Node, NodeId, Payload, PayloadId, Secret,
    SecretId, Service, ServiceId, ServiceName, Standby, StandbyId, Task, TaskId, UpdateState, Volume, VolumeName,
    VolumeOperation, VolumeOperationId,
};
use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

// Each row generates the code common to all kinds: the variants of `Kind`, `ObjectId` and `Object`, the conversions
// into them, and the snapshot's lookups by ID and by name. The variant names are persisted and must never change.
// Snapshot files list the kinds in this order. Services must come before tasks, so that a restored task can share its
// service's spec in memory.
kinds! {
    // Columns: kind, ID type, display name, getter for all objects, getter by ID, name field.
    Cluster,  ClusterId,  "cluster", clusters;
    Node,     NodeId,     "node",    nodes,       node;
    Service,  ServiceId,  "service", services,    service,     spec.name;
    Task,     TaskId,     "task",    tasks,       task;
    Secret,   SecretId,   "secret",  secrets,     secret,      spec.name;
    Config,   ConfigId,   "config",  configs,     config,      spec.name;
    Payload,  PayloadId,  "data",    payloads,    payload;
    Network,  NetworkId,  "network", networks,    network,     spec.name;
    NetworkAttachment, AttachmentId, "task", attachments, attachment; // Docker's messages call an attachment a task.
    Volume,   VolumeName, "volume",  volumes,     volume;
    VolumeOperation, VolumeOperationId, "volume operation", volume_operations, volume_operation;
    Image,    Digest,     "image",   images,      image;
    MountRecord, ServiceName, "mount record", mount_records, mount_record;
    Standby,  StandbyId,  "standby", standbys,    standby;
}

// === impl Kind ===

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl From<DependencyKind> for Kind {
    fn from(kind: DependencyKind) -> Kind {
        match kind {
            DependencyKind::Secret => Kind::Secret,
            DependencyKind::Config => Kind::Config,
        }
    }
}

// === impl ObjectId ===

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ObjectId::Payload(id) => write!(f, "{} of {id}", self.kind()),
            _ => write!(f, "{} {}", self.kind(), self.as_str()),
        }
    }
}

impl From<&DependencyId> for ObjectId {
    fn from(of: &DependencyId) -> ObjectId {
        match of {
            DependencyId::Secret(id) => ObjectId::Secret(id.clone()),
            DependencyId::Config(id) => ObjectId::Config(id.clone()),
        }
    }
}

// === impl Object ===

impl Object {
    /// Returns the object as a [`Dependency`] if it is a secret or a config.
    pub fn dependency(&self) -> Option<Dependency> {
        match self {
            Object::Secret(o) => Some(Dependency::clone(o).with_id(o.id.clone().into())),
            Object::Config(o) => Some(Dependency::clone(o).with_id(o.id.clone().into())),
            _ => None,
        }
    }

    /// Computes [`Meta::user_change_index`] for a write that replaces `before` with this object. If the write changes a
    /// user-specified field, returns 0, which stands for the object's new version. Otherwise returns the version at
    /// which such a field last changed.
    pub(crate) fn user_version_after(&self, before: &Object) -> u64 {
        if self.has_same_user_state(before) { before.meta().last_user_change() } else { 0 }
    }

    /// Returns true if the two objects differ only in fields that the swarm maintains, such as the status. Any change
    /// to the user-visible spec counts as a difference, whether a user or a rollback made it. A client that holds an
    /// older copy of the object must be able to detect the change.
    fn has_same_user_state(&self, before: &Object) -> bool {
        match (self, before) {
            (Object::Cluster(a), Object::Cluster(b)) => a.spec == b.spec && has_same_keys(a, b),
            (Object::Node(a), Object::Node(b)) => a.spec == b.spec,
            // A new spec version is a user change, with one exception: an update that only switches to new secret or
            // config data. Resubmitting an identical spec is a user change, because it reruns a job. Every rollback is
            // a user change too: a client that missed the rollback could request another one, which would undo the
            // first.
            (Object::Service(a), Object::Service(b)) if a.spec_version != b.spec_version => {
                let is_rollback = a.current_update().is_some_and(|u| u.state == UpdateState::RollbackStarted);
                !is_rollback && a.spec != b.spec && a.spec.matches_ignoring_data_versions(&b.spec)
            }
            (Object::Service(_), Object::Service(_)) => true,
            _ => {
                let both = self.dependency().zip(before.dependency());
                both.is_some_and(|(a, b)| a.spec == b.spec && a.data_version == b.data_version)
            }
        }
    }

    /// Returns the objects that this object references. A service references everything that its spec names. A task
    /// references its secret and config data and its networks while it runs or may still run. A standalone container's
    /// attachment references its network and node. Services and assigned tasks also reference their local volumes. This
    /// holds even if the task has stopped, or if the volume has no [`Volume`] object. A volume operation references its
    /// volumes.
    pub(crate) fn references(&self) -> Vec<ObjectId> {
        match self {
            Object::Service(o) => {
                let stable = o.progress.canary.as_ref().map(|canary| &canary.stable);
                let specs = [Some(&o.spec), stable, o.revision_before_pending_change().map(|earlier| &earlier.spec)]
                    .into_iter()
                    .flatten();
                let named = specs.flat_map(|spec| {
                    let data = spec.task.dependencies().map(|d| ObjectId::from(&d));
                    data.chain(spec.task.swarm_networks().map(ObjectId::from))
                });
                let named = named.chain(o.local_mounts(1).map(|mount| mount.name.into()));
                // Add the networks of the service's VIPs, which may be missing from the spec. A service can hold a VIP
                // on the ingress network, or on a network from an earlier spec.
                named.chain(o.endpoint.addresses.iter().map(|a| ObjectId::from(&a.network))).collect()
            }
            Object::Task(o) => {
                let data = o.spec.payloads().filter(|_| o.is_active()).map(ObjectId::from);
                let networks = o.attachments.iter().filter(|_| !o.status.state.is_terminal());
                let volumes = o.node_id.iter().flat_map(|_| o.local_mounts()).map(|mount| mount.name.into());
                data.chain(networks.map(|a| (&a.network).into())).chain(volumes).collect()
            }
            Object::NetworkAttachment(o) => vec![(&o.attachment.network).into(), (&o.node).into()],
            Object::VolumeOperation(o) => o.volumes.keys().map(ObjectId::from).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the network addresses that the object holds: a service's VIPs, or a task's addresses until it ends.
    pub fn addresses(&self) -> Vec<(NetworkId, IpAddr)> {
        let of = |a: &Attachment| a.addresses.iter().map(|net| (a.network.clone(), net.addr())).collect::<Vec<_>>();
        match self {
            Object::Service(o) => o.endpoint.addresses.iter().map(|a| (a.network.clone(), a.address.addr())).collect(),
            Object::Task(o) if !o.status.state.is_terminal() => o.attachments.iter().flat_map(of).collect(),
            Object::NetworkAttachment(o) => of(&o.attachment),
            _ => Vec::new(),
        }
    }

    /// Returns the object with its version and timestamps replaced.
    pub fn with_meta(mut self, meta: Meta) -> Object {
        *self.meta_mut() = meta;
        self
    }
}

impl From<Dependency> for Object {
    fn from(o: Dependency) -> Object {
        match o.id.clone() {
            DependencyId::Secret(id) => o.with_id(id).into(),
            DependencyId::Config(id) => o.with_id(id).into(),
        }
    }
}

/// Returns true if no user has requested a new root CA, unlock key or join token since `before`. Automatic rotations do
/// not count.
fn has_same_keys(cluster: &Cluster, before: &Cluster) -> bool {
    let (new, old) = (&cluster.security, &before.security);
    // Completing a CA rotation installs the requested root CA and also replaces the join tokens. No user requested
    // these tokens, so ignore the change.
    let is_rotation_complete = cluster.root_ca.cert_pem != before.root_ca.cert_pem;
    cluster.signing_root() == before.signing_root()
        && new.force_rotate == old.force_rotate
        && new.unlock_key == old.unlock_key
        && (is_rotation_complete || cluster.join_tokens == before.join_tokens)
        && new.tokens.keys().all(|id| old.tokens.contains_key(id))
}
