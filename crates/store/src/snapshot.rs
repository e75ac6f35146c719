//! Immutable, indexed views of the swarm's whole state. Cloning a snapshot copies only a few pointers.

use crate::audit::AuditLog;
use crate::object::{Objects, snapshot_getters};
use crate::{Delta, Kind, Object, ObjectId, size};
use model::{
    Cluster, Dependency, DependencyId, ManagerStatus, NetworkId, Node, NodeId, NodeUsage, Payload, PayloadId, Service,
    ServiceId, ServiceName, SlotKey, SlotUsage, Task, TaskId, Timestamp, VolumeName, VolumeOperation,
};
use rpds::RedBlackTreeMapSync as Map;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

/// The whole state at one log index.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    index: u64,
    /// The estimated size of all objects.
    bytes: u64,
    pub(crate) objects: Objects,
    /// Objects by kind and name. Several objects can share a name, because a transaction may omit the `NameFree` check.
    /// All of them are indexed, so that a lookup does not depend on the order of writes. A manager restored from a
    /// snapshot does not know that order.
    names: Index<(Kind, String)>,
    /// The objects that reference each object. See [`Object::references`].
    users: Index<ObjectId>,
    tasks_of_service: Map<ServiceId, Map<TaskSortKey, Arc<Task>>>,
    tasks_on_node: Map<NodeId, Map<TaskId, Arc<Task>>>,
    /// The resources that tasks use on each node. Nodes with no usage have no entry.
    usage: Map<NodeId, Arc<NodeUsage>>,
    unplaced: Map<TaskId, Arc<Task>>,
    /// The tasks for which [`Task::awaits_successor`] is true.
    interrupted: Map<TaskId, Arc<Task>>,
    /// The global services. They are indexed because a change to any node affects them.
    global_services: Map<ServiceId, ()>,
    /// The services with a task that is being moved to another node.
    moving_services: Map<ServiceId, ()>,
    /// The services that wait for a dependency, keyed by the dependency's service name. The dependency may not exist
    /// yet.
    waiting: Index<ServiceName>,
    /// The members of the Raft group, and the nodes that are being promoted.
    managers: Map<NodeId, ()>,
    /// The nodes, ordered by the store format that they read.
    formats: Map<(u32, NodeId), ()>,
    /// The nodes that accept tasks, ordered by the time at which they became schedulable.
    schedulable_nodes: Map<(Timestamp, NodeId), ()>,
    /// The versions of secret and config data that are no longer current.
    outdated_payloads: Map<PayloadId, ()>,
    /// The holders of each network address.
    addresses: Index<(NetworkId, IpAddr)>,
    /// The *allocation cursor* of each network and address family (true for IPv6): the most recently allocated address.
    /// Allocation continues after the cursor, so that freed addresses are not reused immediately. A cursor cannot be
    /// derived from the objects, so [`Store::encode`](crate::Store::encode) persists it separately.
    last_allocated_addresses: Map<(NetworkId, bool), IpAddr>,
    pub(crate) audit: AuditLog,
    pub(crate) history: Arc<model::History>,
    is_restricted: bool,
}

/// A map from a key to a set of objects.
type Index<K> = Map<K, Map<ObjectId, ()>>;

/// The sort key of a task within its service: its slot, then its ID.
type TaskSortKey = (SlotKey, TaskId);

fn address_bits(address: &IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

/// The lowest possible task ID.
static MIN_TASK_ID: LazyLock<TaskId> = LazyLock::new(|| "0".repeat(25).parse().expect("25 zeros are an id"));

// === impl Snapshot ===

snapshot_getters!();

impl Snapshot {
    /// Returns the log index of the last applied transaction.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the epochs that have led to this state.
    pub fn history(&self) -> &model::History {
        &self.history
    }

    /// Returns the estimated size of the state in a snapshot file, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the cluster object, or `None` before `swarm init`.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.objects.clusters.values().next()
    }

    /// Returns the nodes, starting with the one that reads the oldest format.
    pub fn nodes_by_format(&self) -> impl DoubleEndedIterator<Item = &Arc<Node>> {
        self.formats.keys().filter_map(|(_, id)| self.node(id))
    }

    /// Returns the backups that `deploy --backup` took for the recorded versions of all stacks.
    pub fn deployment_backups(&self) -> impl Iterator<Item = (&VolumeName, &model::BackupInfo)> {
        let rollouts = self.configs().filter_map(|config| config.rollouts.as_ref());
        rollouts.flat_map(|rollouts| rollouts.versions.values()).flat_map(|version| &version.backups)
    }

    /// Returns the object of this kind with this name. If there are several, returns the one with the lowest ID.
    pub fn named(&self, kind: Kind, name: &str) -> Option<Object> {
        self.get(self.id_named(kind, name)?)
    }

    /// Returns the service with this name.
    pub fn service_named(&self, name: &ServiceName) -> Option<&Arc<Service>> {
        match self.id_named(Kind::Service, name.as_str())? {
            ObjectId::Service(id) => self.service(id),
            _ => None,
        }
    }

    fn id_named(&self, kind: Kind, name: &str) -> Option<&ObjectId> {
        self.names.get(&(kind, name.to_owned()))?.keys().next()
    }

    /// Returns the tasks of a service, ordered by slot and then by ID. The service may have been removed.
    pub fn tasks_of_service(&self, id: &ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks_of_service.get(id).into_iter().flat_map(|m| m.values())
    }

    /// Returns the tasks of the slot that `task` belongs to, ordered by ID.
    pub fn tasks_of_slot<'a>(&'a self, task: &Task) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let key = task.slot_key();
        let of_service = self.tasks_of_service.get(&task.service_id);
        let from = (key.clone(), MIN_TASK_ID.clone());
        let of_slot = of_service.into_iter().flat_map(move |tasks| tasks.range(from.clone()..));
        of_slot.take_while(move |((k, _), _)| *k == key).map(|(_, t)| t)
    }

    /// Returns the tasks assigned to a node, ordered by ID.
    pub fn tasks_on_node(&self, id: &NodeId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks_on_node.get(id).into_iter().flat_map(|m| m.values())
    }

    /// Returns the resources that tasks use on a node, or `None` if they use none.
    pub fn usage_of(&self, node: &NodeId) -> Option<&Arc<NodeUsage>> {
        self.usage.get(node)
    }

    /// Returns the IDs of all services that have tasks, including removed services.
    pub fn services_with_tasks(&self) -> impl Iterator<Item = &ServiceId> {
        self.tasks_of_service.keys()
    }

    /// Returns the active tasks that are not yet assigned to a node, ordered by ID.
    pub fn unplaced_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.unplaced.values()
    }

    /// Returns the tasks that have ended and [await a successor](Task::awaits_successor), ordered by ID.
    pub fn interrupted_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.interrupted.values()
    }

    /// Returns true if `recover --rehearsal` created this swarm.
    pub fn is_rehearsal(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.is_rehearsal)
    }

    /// Returns true if the service belongs to a stack copy or a restore drill.
    pub fn is_of_stack_copy(&self, service: &Service) -> bool {
        self.cluster().is_some_and(|cluster| cluster.stack_copy_of(&service.spec).is_some())
    }

    /// Returns the secret or config with this ID.
    pub fn dependency(&self, id: &DependencyId) -> Option<Dependency> {
        self.get(&id.into())?.dependency()
    }

    /// Returns the stored versions of a secret's or config's data, oldest first.
    pub fn payloads_of(&self, of: &DependencyId) -> impl DoubleEndedIterator<Item = &Arc<Payload>> {
        let at = |version| PayloadId { of: of.clone(), version };
        self.objects.payloads.range(at(0)..=at(u64::MAX)).map(|(_, p)| p)
    }

    /// Returns the global services and global jobs, ordered by ID.
    pub fn global_services(&self) -> impl Iterator<Item = &ServiceId> {
        self.global_services.keys()
    }

    /// Returns the services with a task that is being moved to another node, ordered by ID.
    pub fn moving_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.moving_services.keys().filter_map(|id| self.service(id))
    }

    /// Returns the services that are waiting for the service with this name, ordered by ID.
    pub fn waiting_for(&self, name: &ServiceName) -> impl Iterator<Item = &Arc<Service>> {
        let waiting = self.waiting.get(name).into_iter().flat_map(|waiting| waiting.keys());
        waiting.filter_map(|id| if let ObjectId::Service(id) = id { self.service(id) } else { None })
    }

    /// Returns the members of the Raft group and their manager status, whatever their desired role, ordered by ID.
    pub fn managers(&self) -> impl Iterator<Item = (&Arc<Node>, &ManagerStatus)> {
        self.managers.keys().filter_map(|id| self.node(id)).filter_map(|node| Some((node, node.manager.as_ref()?)))
    }

    /// Among the schedulable nodes, returns the one that became schedulable most recently. The highest ID wins a tie.
    pub fn newest_schedulable_node(&self) -> Option<&Arc<Node>> {
        self.schedulable_nodes.last().and_then(|((_, id), ())| self.node(id))
    }

    /// Returns the versions of secret and config data that are no longer current, ordered by ID. They are kept only
    /// while they are in use.
    pub fn outdated_payloads(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.outdated_payloads.keys().filter_map(|id| self.payload(id))
    }

    /// Returns the services whose spec references the object, ordered by ID.
    pub fn services_referencing(&self, id: &ObjectId) -> impl Iterator<Item = &Arc<Service>> {
        self.users_of(id).filter_map(|id| if let ObjectId::Service(id) = id { self.service(id) } else { None })
    }

    /// Returns the moves, backups and restores of the volume, including finished ones, ordered by ID.
    pub fn operations_of<'a>(
        &'a self,
        volume: &VolumeName,
    ) -> impl Iterator<Item = &'a Arc<VolumeOperation>> + use<'a> {
        let users = self.users.get(&ObjectId::from(volume)).into_iter().flat_map(|users| users.keys());
        users.filter_map(|user| if let ObjectId::VolumeOperation(id) = user { self.volume_operation(id) } else { None })
    }

    /// Returns the assigned tasks that mount the local volume, including stopped ones, ordered by ID.
    pub fn tasks_mounting<'a>(&'a self, volume: &VolumeName) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let users = self.users.get(&ObjectId::from(volume)).into_iter().flat_map(|users| users.keys());
        users.filter_map(|id| if let ObjectId::Task(id) = id { self.task(id) } else { None })
    }

    /// Returns the objects that hold the address.
    pub fn holders(&self, network: &NetworkId, address: IpAddr) -> impl Iterator<Item = &ObjectId> {
        self.addresses.get(&(network.clone(), address)).into_iter().flat_map(|holders| holders.keys())
    }

    /// Returns true if a service, an unfinished task or a standalone container holds the address.
    pub fn is_held(&self, network: &NetworkId, address: IpAddr) -> bool {
        self.addresses.contains_key(&(network.clone(), address))
    }

    /// Returns the addresses in a range that are [held](Snapshot::is_held) on a network, in ascending order.
    pub fn held_addresses(&self, network: &NetworkId, range: RangeInclusive<IpAddr>) -> impl Iterator<Item = IpAddr> {
        let keys = (network.clone(), *range.start())..=(network.clone(), *range.end());
        self.addresses.range(keys).map(|((_, address), _)| *address)
    }

    /// Returns the most recently allocated IPv6 or IPv4 address of a network.
    pub fn last_allocated_address(&self, network: &NetworkId, is_ipv6: bool) -> Option<IpAddr> {
        self.last_allocated_addresses.get(&(network.clone(), is_ipv6)).copied()
    }

    /// Returns true if a task that runs, or may still run, uses this version of the data.
    pub fn is_payload_in_use(&self, id: &PayloadId) -> bool {
        self.users_of(&id.into()).next().is_some()
    }

    /// Returns the objects that reference an object: services whose spec names it, and tasks that use it while they run
    /// or may still run. For a network or node, this includes the attachments of standalone containers.
    pub fn users_of(&self, id: &ObjectId) -> impl Iterator<Item = &ObjectId> {
        self.users.get(id).into_iter().flat_map(|users| users.keys())
    }

    /// Returns the length of [`Snapshot::users_of`] in constant time.
    pub fn user_count(&self, id: &ObjectId) -> usize {
        self.users.get(id).map_or(0, Map::size)
    }

    /// Returns the object with this ID, of any kind.
    pub fn get(&self, id: &ObjectId) -> Option<Object> {
        self.objects.get(id)
    }

    /// Returns all objects of a kind, ordered by ID.
    pub fn objects_of(&self, kind: Kind) -> impl Iterator<Item = Object> + '_ {
        self.objects.of(kind)
    }

    /// Returns all objects in a deterministic order.
    pub fn objects(&self) -> impl Iterator<Item = Object> + '_ {
        self.objects.iter()
    }

    /// Returns the entries of the audit log. Only the entries of the same section are in order.
    pub fn audit_entries(&self) -> impl Iterator<Item = model::AuditEntry> {
        self.packed_audit_entries().map(model::PackedAuditEntry::unpack)
    }

    /// Like [`Snapshot::audit_entries`], for a caller that keeps many entries.
    pub fn packed_audit_entries(&self) -> impl Iterator<Item = &model::PackedAuditEntry> {
        self.audit.iter()
    }

    /// Returns a state with the cluster object, the nodes and `objects`. The nodes keep their resource usage, so the
    /// scheduler finds the same free capacity. The cost does not depend on the objects that are left out.
    #[must_use]
    pub fn restricted_to(&self, objects: impl IntoIterator<Item = Object>) -> Snapshot {
        let (clusters, nodes) = (self.objects.clusters.clone(), self.objects.nodes.clone());
        let mut part = Snapshot {
            index: self.index,
            bytes: self.bytes,
            objects: Objects { clusters, nodes, ..Objects::default() },
            usage: self.usage.clone(),
            managers: self.managers.clone(),
            formats: self.formats.clone(),
            schedulable_nodes: self.schedulable_nodes.clone(),
            is_restricted: true,
            ..Snapshot::default()
        };
        for object in objects {
            part.objects.insert(object.clone());
            part.add_to_indexes(&object);
        }
        part
    }

    /// Returns true for the result of [`Snapshot::restricted_to`].
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    pub(crate) fn set_index(&mut self, index: u64) {
        self.index = index;
    }

    /// If `object` is a task and an equal spec is already stored, makes the task point to the stored spec. This saves
    /// memory, because each transaction carries its own copies of a spec, and a service has many tasks.
    pub(crate) fn share_spec(&self, object: Object) -> Object {
        let Object::Task(mut task) = object else { return object };
        let before = self.task(&task.id).map(|t| &t.spec);
        let of_service = self.service(&task.service_id).map(|s| &s.spec.task);
        if let Some(spec) = [before, of_service].into_iter().flatten().find(|s| ***s == *task.spec) {
            Arc::make_mut(&mut task).spec = spec.clone();
        }
        Object::Task(task)
    }

    pub(crate) fn put(&mut self, object: Object) {
        let old = self.remove(&object.id());
        self.bytes = size::total_after_change(self.bytes, old.as_ref(), Some(&object));
        if let Object::Task(new) = &object {
            let old = match &old {
                Some(Object::Task(old)) => Some(old.as_ref()),
                _ => None,
            };
            self.update_usage(old, Some(new));
        }
        if object.kind() == Kind::Cluster {
            // There is only one cluster object, whatever its ID.
            self.objects.clusters = Map::default();
        }
        self.objects.insert(object.clone());
        self.add_to_indexes(&object);
    }

    /// Moves each network's allocation cursor to the last address that a transaction allocated. The deltas are not in
    /// allocation order. However, allocation moves forward from the cursor, so the last address is taken to be the one
    /// furthest ahead of the old cursor.
    pub(crate) fn advance_address_cursors(&mut self, deltas: &[Delta]) {
        let before = self.last_allocated_addresses.clone();
        for delta in deltas.iter().filter(|delta| delta.allocates_in_turn()) {
            let had = delta.before.as_ref().map(Object::addresses).unwrap_or_default();
            let holds = delta.after.as_ref().map(Object::addresses).unwrap_or_default();
            for (network, address) in holds.into_iter().filter(|held| !had.contains(held)) {
                let key = (network, address.is_ipv6());
                let last = before.get(&key);
                // Measure the distance forward from the previous cursor, wrapping around as allocation does. Allocation
                // reaches the cursor's own address last, so subtract one to wrap its distance from zero to the maximum.
                let distance =
                    |to: &IpAddr| address_bits(to).wrapping_sub(last.map_or(0, address_bits)).wrapping_sub(1);
                let newest = self.last_allocated_addresses.get(&key).filter(|newest| Some(*newest) != last);
                if newest.is_none_or(|newest| distance(newest) < distance(&address)) {
                    self.last_allocated_addresses.insert_mut(key, address);
                }
            }
        }
    }

    /// Returns the most recently allocated address of each network and family.
    pub(crate) fn last_allocated_addresses(&self) -> impl Iterator<Item = (&NetworkId, IpAddr)> {
        self.last_allocated_addresses.iter().map(|((network, _), address)| (network, *address))
    }

    /// Restores an allocation cursor from a snapshot file.
    pub(crate) fn set_last_allocated_address(&mut self, network: NetworkId, address: IpAddr) {
        self.last_allocated_addresses.insert_mut((network, address.is_ipv6()), address);
    }

    /// Removes an object and returns it.
    pub(crate) fn take(&mut self, id: &ObjectId) -> Option<Object> {
        let old = self.remove(id)?;
        self.bytes = size::total_after_change(self.bytes, Some(&old), None);
        match &old {
            Object::Task(task) => self.update_usage(Some(task), None),
            Object::Network(network) => [false, true].iter().for_each(|is_ipv6| {
                self.last_allocated_addresses.remove_mut(&(network.id.clone(), *is_ipv6));
            }),
            _ => {}
        }
        Some(old)
    }

    /// Removes an object from the tables and indexes. The caller updates node usage and the size estimate, because it
    /// may be replacing the object with a new version.
    fn remove(&mut self, id: &ObjectId) -> Option<Object> {
        let old = self.get(id)?;
        self.objects.remove(id);
        self.remove_from_indexes(&old);
        Some(old)
    }

    /// Adds an object to the indexes.
    fn add_to_indexes(&mut self, object: &Object) {
        let id = object.id();
        if let Some(name) = object.name() {
            index_insert(&mut self.names, (object.kind(), name.to_owned()), &id);
        }
        object.references().into_iter().for_each(|used| index_insert(&mut self.users, used, &id));
        object.addresses().into_iter().for_each(|held| index_insert(&mut self.addresses, held, &id));
        match object {
            Object::Node(o) => {
                self.formats.insert_mut((o.format(), o.id.clone()), ());
                if o.is_or_becomes_manager() {
                    self.managers.insert_mut(o.id.clone(), ());
                }
                if o.is_schedulable() {
                    self.schedulable_nodes.insert_mut((o.status.takes_tasks_since, o.id.clone()), ());
                }
            }
            Object::Service(o) => {
                if o.spec.mode.is_global() {
                    self.global_services.insert_mut(o.id.clone(), ());
                }
                if o.progress.is_moving() {
                    self.moving_services.insert_mut(o.id.clone(), ());
                }
                o.pending_dependencies().for_each(|name| index_insert(&mut self.waiting, name.clone(), &id));
            }
            Object::Task(o) => self.index_task(o),
            Object::Payload(o) => self.mark_outdated(&o.id.of),
            _ => object.dependency().iter().for_each(|d| self.mark_outdated(&d.id)),
        }
    }

    /// Removes an object from the indexes.
    fn remove_from_indexes(&mut self, object: &Object) {
        let id = object.id();
        if let Some(name) = object.name() {
            index_remove(&mut self.names, &(object.kind(), name.to_owned()), &id);
        }
        object.references().iter().for_each(|used| index_remove(&mut self.users, used, &id));
        object.addresses().iter().for_each(|held| index_remove(&mut self.addresses, held, &id));
        match object {
            Object::Node(o) => {
                self.managers.remove_mut(&o.id);
                self.formats.remove_mut(&(o.format(), o.id.clone()));
                self.schedulable_nodes.remove_mut(&(o.status.takes_tasks_since, o.id.clone()));
            }
            Object::Service(o) => {
                self.global_services.remove_mut(&o.id);
                self.moving_services.remove_mut(&o.id);
                o.pending_dependencies().for_each(|name| index_remove(&mut self.waiting, name, &id));
            }
            Object::Task(o) => self.unindex_task(o),
            Object::Payload(o) => drop(self.outdated_payloads.remove_mut(&o.id)),
            _ => object.dependency().iter().for_each(|d| self.mark_outdated(&d.id)),
        }
    }

    /// Updates the index of outdated data versions for one secret or config. This visits all of its versions, which is
    /// cheap because there are only a few.
    fn mark_outdated(&mut self, of: &DependencyId) {
        let current = self.dependency(of).map(|d| d.data_version);
        let versions: Vec<PayloadId> = self.payloads_of(of).map(|p| p.id.clone()).collect();
        for id in versions {
            if current == Some(id.version) {
                self.outdated_payloads.remove_mut(&id);
            } else {
                self.outdated_payloads.insert_mut(id, ());
            }
        }
    }

    fn index_task(&mut self, task: &Arc<Task>) {
        let mut of_service = self.tasks_of_service.get(&task.service_id).cloned().unwrap_or_default();
        of_service.insert_mut(sort_key(task), task.clone());
        self.tasks_of_service.insert_mut(task.service_id.clone(), of_service);
        if let Some(node) = &task.node_id {
            let mut on_node = self.tasks_on_node.get(node).cloned().unwrap_or_default();
            on_node.insert_mut(task.id.clone(), task.clone());
            self.tasks_on_node.insert_mut(node.clone(), on_node);
        } else if task.is_active() {
            self.unplaced.insert_mut(task.id.clone(), task.clone());
        }
        if task.awaits_successor() {
            self.interrupted.insert_mut(task.id.clone(), task.clone());
        }
    }

    fn unindex_task(&mut self, task: &Task) {
        self.unplaced.remove_mut(&task.id);
        self.interrupted.remove_mut(&task.id);
        if let Some(of_service) = self.tasks_of_service.get(&task.service_id) {
            let rest = of_service.remove(&sort_key(task));
            if rest.is_empty() {
                self.tasks_of_service.remove_mut(&task.service_id);
            } else {
                self.tasks_of_service.insert_mut(task.service_id.clone(), rest);
            }
        }
        if let Some((node, on_node)) = task.node_id.as_ref().and_then(|n| Some((n, self.tasks_on_node.get(n)?))) {
            let rest = on_node.remove(&task.id);
            if rest.is_empty() {
                self.tasks_on_node.remove_mut(node);
            } else {
                self.tasks_on_node.insert_mut(node.clone(), rest);
            }
        }
    }
}

// === Node resource usage ===

impl Snapshot {
    /// Updates node usage for a task that changes from `old` to `new`. The task must not be in the indexes during the
    /// call. The cost is proportional to the number of tasks in the slot.
    fn update_usage(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let slot_of = |t: &Task| (t.service_id.clone(), t.slot_key());
        if let (Some(old), Some(new)) = (old, new)
            && old.holds_same_resources(new)
            && slot_of(old) == slot_of(new)
        {
            return;
        }
        let holding = [old, new].map(|t| t.filter(|t| t.holds_resources()));
        let [Some(a), Some(b)] = holding else {
            let one = holding.into_iter().flatten().next();
            one.into_iter().for_each(|t| self.recompute_slot_usage(t, old, new));
            return;
        };
        // Remove the old task and add the new one separately, in case their nodes differ. Tasks never change nodes, but
        // the index must not rely on that.
        self.recompute_slot_usage(a, Some(a), None);
        self.recompute_slot_usage(b, None, Some(b));
    }

    /// Updates a node's usage when a task changes from `old` to `new`. The node and the replica slot are taken from the
    /// task `like`. Subtracts the slot's usage computed with `old`, then adds the usage computed with `new`. Both
    /// computations include the slot's other tasks on that node.
    fn recompute_slot_usage(&mut self, like: &Task, old: Option<&Task>, new: Option<&Task>) {
        let Some(node) = &like.node_id else { return };
        let others: Vec<Arc<Task>> = self.slot_siblings(like, node).cloned().collect();
        let with = |task: Option<&Task>| {
            let task = task.filter(|t| t.holds_resources());
            (task.is_some() || !others.is_empty()).then(|| SlotUsage::of(others.iter().map(Arc::as_ref).chain(task)))
        };
        let mut usage = self.usage.get(node).map_or_else(NodeUsage::default, |u| u.as_ref().clone());
        with(old).iter().for_each(|h| usage.subtract(h));
        with(new).iter().for_each(|h| usage.add(h));
        if usage.is_empty() {
            self.usage.remove_mut(node);
        } else {
            self.usage.insert_mut(node.clone(), Arc::new(usage));
        }
    }

    /// Returns the other tasks of the same slot that use resources on the node.
    fn slot_siblings(&self, task: &Task, node: &NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let of_slot = self.tasks_of_slot(task);
        of_slot.filter(|t| t.id != task.id && t.node_id.as_ref() == Some(node) && t.holds_resources())
    }
}

fn sort_key(task: &Task) -> TaskSortKey {
    (task.slot_key(), task.id.clone())
}

/// Adds an object to an index under `key`.
fn index_insert<K: Ord>(index: &mut Index<K>, key: K, id: &ObjectId) {
    let ids = index.get(&key).cloned().unwrap_or_default();
    index.insert_mut(key, ids.insert(id.clone(), ()));
}

/// Removes an object from an index, and removes the key once it has no objects.
fn index_remove<K: Ord + Clone>(index: &mut Index<K>, key: &K, id: &ObjectId) {
    let Some(ids) = index.get(key).map(|ids| ids.remove(id)) else { return };
    if ids.is_empty() {
        index.remove_mut(key);
    } else {
        index.insert_mut(key.clone(), ids);
    }
}
