//! The kinds of object, in one table, and what the store has to know of some of them.

use crate::Snapshot;
use crate::table::kinds;
use model::{
    Attachment, AttachmentId, Cluster, ClusterId, Config, ConfigId, Dependency, DependencyId, DependencyKind, Meta,
    Network, NetworkAttachment, NetworkId, Node, NodeId, Payload, PayloadId, Secret, SecretId, Service, ServiceId,
    Task, TaskId, UpdateState, Volume, VolumeName,
};
use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

// A row makes all that is the same for every kind: its variants of `Kind`, `ObjectId` and `Object`, whose names are in what is stored
// and never change; the conversions into them; where a snapshot has its objects, and finds them by id and by name. In a snapshot's file
// the kinds have this order: services before their tasks, which share their specs.
kinds! {
    // kind   its id      in words   all of them  one of them  the name by which users find it
    Cluster,  ClusterId,  "cluster", clusters;
    Node,     NodeId,     "node",    nodes,       node;
    Service,  ServiceId,  "service", services,    service,     spec.name;
    Task,     TaskId,     "task",    tasks,       task;
    Secret,   SecretId,   "secret",  secrets,     secret,      spec.name;
    Config,   ConfigId,   "config",  configs,     config,      spec.name;
    Payload,  PayloadId,  "data",    payloads,    payload;
    Network,  NetworkId,  "network", networks,    network,     spec.name;
    NetworkAttachment, AttachmentId, "task", attachments, attachment; // Docker's word
    Volume,   VolumeName, "volume",  volumes,     volume;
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
    /// The object, when it is a secret or a config.
    pub fn dependency(&self) -> Option<Dependency> {
        match self {
            Object::Secret(o) => Some(Dependency::clone(o).with_id(o.id.clone().into())),
            Object::Config(o) => Some(Dependency::clone(o).with_id(o.id.clone().into())),
            _ => None,
        }
    }

    /// When what users state of the object changed last, once it takes the place of `before`: in the form of [`Meta::stated`].
    pub(crate) fn user_version_after(&self, before: &Object) -> u64 {
        if self.has_same_user_state(before) { before.meta().last_user_change() } else { 0 }
    }

    /// Users state the same of both; what else differs are notes of the swarm's. It compares what users see in a spec, so that
    /// whoever changes that, a user or a rollback, is not overlooked by who read it before.
    fn has_same_user_state(&self, before: &Object) -> bool {
        match (self, before) {
            (Object::Cluster(a), Object::Cluster(b)) => a.spec == b.spec && has_same_keys(a, b),
            (Object::Node(a), Object::Node(b)) => a.spec == b.spec,
            // An update that changes nothing is one all the same: a job runs again. So is a rollback that changes only data:
            // a second one would bring back what it took away.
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

    /// What the object uses, by name or by id: a service what its spec names, a task what it has while it runs or may come to, and
    /// the place of a container that is no task its network and its node. Services and placed tasks, stopped ones included, also use their
    /// local volumes, whether or not these have a record.
    pub(crate) fn references(&self) -> Vec<ObjectId> {
        match self {
            Object::Service(o) => {
                let specs = [Some(&o.spec), o.revision_before_pending_change().map(|earlier| &earlier.spec)]
                    .into_iter()
                    .flatten();
                let named = specs.flat_map(|spec| {
                    let data = spec.task.dependencies().map(|d| ObjectId::from(&d));
                    data.chain(spec.task.swarm_networks().map(ObjectId::from))
                });
                let named = named.chain(o.local_mounts(1).map(|mount| mount.name.into()));
                // Of the ingress network it says nothing; and it may have been on others before.
                named.chain(o.endpoint.addresses.iter().map(|a| ObjectId::from(&a.network))).collect()
            }
            Object::Task(o) => {
                let data = o.spec.payloads().filter(|_| o.is_active()).map(ObjectId::from);
                let networks = o.attachments.iter().filter(|_| !o.status.state.is_terminal());
                let volumes = o.node_id.iter().flat_map(|_| o.local_mounts()).map(|mount| mount.name.into());
                data.chain(networks.map(|a| (&a.network).into())).chain(volumes).collect()
            }
            Object::NetworkAttachment(o) => vec![(&o.attachment.network).into(), (&o.node).into()],
            _ => Vec::new(),
        }
    }

    /// The addresses that it has on networks: a service its virtual ones, a task its own until it is over.
    pub fn addresses(&self) -> Vec<(NetworkId, IpAddr)> {
        let of = |a: &Attachment| a.addresses.iter().map(|net| (a.network.clone(), net.addr())).collect::<Vec<_>>();
        match self {
            Object::Service(o) => o.endpoint.addresses.iter().map(|a| (a.network.clone(), a.address.addr())).collect(),
            Object::Task(o) if !o.status.state.is_terminal() => o.attachments.iter().flat_map(of).collect(),
            Object::NetworkAttachment(o) => of(&o.attachment),
            _ => Vec::new(),
        }
    }

    /// The same object with another version and other times.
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

/// Nobody has asked for another root, unlock key or join token since `before`. What the swarm renews by itself does not
/// count.
fn has_same_keys(cluster: &Cluster, before: &Cluster) -> bool {
    let (new, old) = (&cluster.security, &before.security);
    // A change of the root ends in the root that was asked for, and with it come join tokens that nobody asked for.
    let is_rotation_complete = cluster.root_ca.cert_pem != before.root_ca.cert_pem;
    cluster.signing_root() == before.signing_root()
        && new.force_rotate == old.force_rotate
        && new.unlock_key == old.unlock_key
        && (is_rotation_complete || cluster.join_tokens == before.join_tokens)
        && new.tokens.keys().all(|id| old.tokens.contains_key(id))
}
