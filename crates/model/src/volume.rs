//! Named local volumes. This module determines which mounts tie a task to a node, and defines the record of where each
//! volume's data is.

use crate::text::checked_text;
use crate::{
    BackupStatus, Cluster, DrillStatus, Meta, Mode, Mount, MountKind, Node, NodeId, Service, ServiceId, ServiceName,
    ServiceSpec, Task, TaskSpec, TaskState, Template, TemplateValue, Timestamp, limits,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// File system types of the `local` driver that keep no data on the node's disk.
const NON_LOCAL_TYPES: [&str; 8] = ["nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "glusterfs", "tmpfs"];

/// The name of a volume after template expansion.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeName(Arc<str>);
checked_text!(VolumeName, 0);

/// The error for a volume name that is empty or too long for any engine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid volume name: it must have 1 to {} bytes", limits::FILE_NAME_BYTES_MAX)]
pub struct InvalidVolumeName;

/// The record of where a named local volume has data. It outlives the services that use the volume.
///
/// Every engine has a separate namespace for volumes, so one name can have a different copy on each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The volume's name.
    pub id: VolumeName,
    /// Version and timestamps.
    pub meta: Meta,
    /// The known copies, oldest first, at most one for each node.
    pub copies: Vec<VolumeCopy>,
    /// Earlier data that a move or a restore replaced, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<ReplacedCopy>,
    /// Copies that a user removed while their nodes could not be reached, oldest first. Their data is still there, so
    /// each becomes a stale copy if its node returns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forgotten: Vec<VolumeCopy>,
    /// The results of the volume's backups.
    #[serde(default, skip_serializing_if = "BackupStatus::is_empty")]
    pub backup: BackupStatus,
    /// The progress and the results of the volume's restore drills.
    #[serde(default, skip_serializing_if = "DrillStatus::is_empty")]
    pub drill: DrillStatus,
    /// Present if this is a kept anonymous volume ([`crate::ServiceData::kept_volumes`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous: Option<crate::AnonymousMount>,
    /// The node whose foreign copy the services used until an operation took them elsewhere. A user may move them back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted_on: Option<NodeId>,
    /// When an operation took the services off their adopted copy, on which Docker Compose can still run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parted_at: Option<Timestamp>,
    /// Whether the volume continues the data of another swarm.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub first_data: FirstData,
    /// The nodes on which the replicas of a Compose service have separate data under this name, oldest first. A node
    /// can be in `copies` too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub separate: Vec<VolumeCopy>,
    /// The time of the last task or backup that has used the copy on each node. The node stores that *mark* beside the
    /// data, so a lower one there shows that its disk has gone back in time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub marks: BTreeMap<NodeId, Timestamp>,
}

/// The data with which a volume began in this swarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FirstData {
    /// The volume has been neither backed up nor restored, or an earlier release did that.
    #[default]
    Unknown,
    /// The volume was backed up, and has only had data of this swarm.
    New,
    /// The volume was restored from another swarm's backup.
    Restored,
}

/// The data that a volume held on a node before a move or a restore replaced it. The node keeps this data under another
/// volume name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedCopy {
    /// The node, which may have been removed since.
    pub node: NodeId,
    /// The node's host name, kept for messages.
    pub hostname: String,
    /// The name of the volume that holds the data in the node's engine.
    pub name: VolumeName,
    /// The time at which the data was replaced.
    pub replaced_at: Timestamp,
    /// The creator of the data. A directory stays where it is, and the engine then has no volume `name`.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub origin: crate::CopyOrigin,
    /// The facts from the time at which the copy became stale, if they are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staleness: Option<crate::Staleness>,
}

/// The data of a volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    /// The node, which may have been removed since.
    pub node: NodeId,
    /// The node's host name, kept for messages and to recognize the host if it joins again.
    pub hostname: String,
    /// The id of the node's engine, kept to recognize the host if it joins again. Empty if the node reported none.
    pub engine_id: String,
    /// The creation time of the first task that used this copy.
    pub since: Timestamp,
    /// The services whose current data is in this copy, including services that have been removed. Empty if the copy is
    /// stale after a failover, move or restore.
    pub services: BTreeSet<ServiceName>,
    /// The creator of the data.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub origin: crate::CopyOrigin,
    /// The facts from the time at which the copy became stale, if they are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staleness: Option<crate::Staleness>,
}

/// A mount of a named volume that keeps its data on the node's disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMount {
    /// The volume.
    pub name: VolumeName,
    /// True when the name is a template that gives each slot a separate volume.
    pub per_slot: bool,
    /// True when the task cannot write to the volume.
    pub read_only: bool,
}

/// The behavior of a task when the node that holds its volume is down, drained, removed, or excluded by constraints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnNodeLoss {
    /// The task stays pending until the node returns.
    Wait,
    /// The task starts on another node without its data.
    StartEmpty,
    /// Like `Wait`, but once the node has been down or removed for a while, the volume is restored on another node from
    /// its latest backup.
    Restore,
    /// Like `Wait`, but the whole stack has a [`crate::Standby`] from which it can continue.
    Failover,
}

/// The values that a templated volume name can use before the task has a node.
#[derive(Clone, Copy)]
struct NameContext<'a> {
    service_id: &'a ServiceId,
    service_name: &'a ServiceName,
    labels: Option<&'a BTreeMap<String, String>>,
    slot: u64,
}

// === impl VolumeName ===

impl VolumeName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::str::FromStr for VolumeName {
    type Err = InvalidVolumeName;
    fn from_str(text: &str) -> Result<Self, InvalidVolumeName> {
        let fits = (1..=limits::FILE_NAME_BYTES_MAX).contains(&text.len());
        fits.then(|| VolumeName(text.into())).ok_or(InvalidVolumeName)
    }
}

// === impl Volume ===

impl Volume {
    /// Returns a record without copies or backups.
    pub fn new(id: VolumeName) -> Volume {
        Volume {
            id,
            meta: Meta::default(),
            copies: Vec::new(),
            replaced: Vec::new(),
            forgotten: Vec::new(),
            backup: BackupStatus::default(),
            drill: DrillStatus::default(),
            anonymous: None,
            adopted_on: None,
            parted_at: None,
            first_data: FirstData::Unknown,
            separate: Vec::new(),
            marks: BTreeMap::new(),
        }
    }

    /// Returns true if the record exists only to remember forgotten copies. Users do not see such a record.
    pub fn is_forgotten(&self) -> bool {
        !self.lists_data() && !self.forgotten.is_empty()
    }

    /// Returns true if the record lists any copy that users can see.
    pub fn lists_data(&self) -> bool {
        !self.copies.is_empty() || !self.replaced.is_empty() || !self.separate.is_empty()
    }

    /// Returns the [separate](Volume::separate) copies that `copies` does not list.
    pub fn only_separate(&self) -> impl Iterator<Item = &VolumeCopy> {
        self.separate.iter().filter(|copy| self.copy_on(&copy.node).is_none())
    }

    /// Returns true if the service has data in one of the copies.
    pub fn has_data_of(&self, service: &ServiceName) -> bool {
        self.copies.iter().chain(&self.separate).any(|copy| copy.services.contains(service))
    }

    /// Raises the mark of the node's copy to `time`.
    pub fn raise_mark(&mut self, node: &NodeId, time: Timestamp) {
        let mark = self.marks.entry(node.clone()).or_default();
        *mark = time.max(*mark);
    }

    /// Returns true if the record lists data that the swarm did not create.
    pub fn has_foreign_data(&self) -> bool {
        self.copies.iter().chain(&self.forgotten).any(VolumeCopy::is_foreign)
            || self.replaced.iter().any(ReplacedCopy::is_foreign)
    }

    /// The copy that the node has under the volume's name.
    pub fn copy_on(&self, node: &NodeId) -> Option<&VolumeCopy> {
        self.copies.iter().find(|copy| copy.node == *node)
    }

    /// The copy that has the service's current data.
    pub fn copy_of(&self, service: &ServiceName) -> Option<&VolumeCopy> {
        self.copies.iter().find(|copy| copy.services.contains(service))
    }
}

// === impl ReplacedCopy ===

impl ReplacedCopy {
    /// Returns true if the swarm did not create the data.
    pub fn is_foreign(&self) -> bool {
        self.origin != crate::CopyOrigin::Swarm
    }
}

// === impl VolumeCopy ===

impl VolumeCopy {
    /// Returns true for an *original*: foreign data that no service uses. It is never called stale.
    pub fn is_original(&self) -> bool {
        self.is_foreign() && self.services.is_empty()
    }
    /// Returns true if the swarm did not create the data.
    pub fn is_foreign(&self) -> bool {
        self.origin != crate::CopyOrigin::Swarm
    }
    /// Returns true if the node's host name and engine ID equal those recorded in this copy.
    pub fn matches_host(&self, node: &Node) -> bool {
        node.description.as_ref().is_some_and(|d| d.hostname == self.hostname && d.engine.id == self.engine_id)
    }
}

// === impl LocalMount ===

impl LocalMount {
    fn kept(name: &VolumeName) -> LocalMount {
        LocalMount { name: name.clone(), per_slot: false, read_only: false }
    }
    /// Returns true if the volume belongs to a single slot (replica) of the service, or if all replicas share one copy.
    /// The slot is then pinned: its tasks must run on the node that holds the volume.
    pub fn is_pinned_in(&self, service: &Service) -> bool {
        let mode = &service.spec.mode;
        mode.has_single_slot() || self.per_slot && !mode.is_global() || service.pins_replicas()
    }
}

impl Mode {
    /// Returns true for a replicated service with at most one replica, or a replicated job with at most one completion.
    pub fn has_single_slot(&self) -> bool {
        matches!(self, Mode::Replicated { replicas: 0 | 1 } | Mode::ReplicatedJob { total_completions: 0 | 1, .. })
    }
}

// === impl OnNodeLoss ===

impl OnNodeLoss {
    /// The service label that selects the behavior.
    pub const LABEL: &str = labels::VOLUME_ON_NODE_LOSS;
    /// The swarm label that sets the default.
    pub const POLICY_LABEL: &str = labels::POLICY_VOLUME_ON_NODE_LOSS;
    /// The values of both labels.
    pub const VALUES: [(&str, OnNodeLoss); 4] = [
        ("wait", OnNodeLoss::Wait),
        ("start-empty", OnNodeLoss::StartEmpty),
        ("restore", OnNodeLoss::Restore),
        ("failover", OnNodeLoss::Failover),
    ];

    /// The behavior that applies to a service.
    pub fn of(service: &ServiceSpec, cluster: Option<&Cluster>) -> OnNodeLoss {
        let initial = cluster.map_or(OnNodeLoss::Wait, |c| c.spec.initial_on_node_loss);
        OnNodeLoss::from_labels(Some(service), cluster).unwrap_or(initial)
    }

    /// Returns the behavior that a label selects. The service's label takes precedence over the swarm's, even if its
    /// value is invalid and so selects nothing.
    ///
    /// The setting is stored only in labels, because an older manager that rewrites an object keeps its labels but
    /// drops unknown fields.
    pub fn from_labels(service: Option<&ServiceSpec>, cluster: Option<&Cluster>) -> Option<OnNodeLoss> {
        let of_service = service.and_then(|s| s.labels.get(Self::LABEL));
        let text = of_service.or_else(|| cluster?.spec.labels.get(Self::POLICY_LABEL))?;
        Self::VALUES.iter().find(|(name, _)| *name == text.trim()).map(|(_, value)| *value)
    }

    /// Returns true if the service's own label is `wait`. Unlike the swarm's default, which concerns only local data,
    /// it asks that [no replica runs twice](Service::never_runs_twice).
    pub fn is_explicit_wait(service: &ServiceSpec) -> bool {
        OnNodeLoss::from_labels(Some(service), None) == Some(OnNodeLoss::Wait)
    }

    /// Returns true if the service has its own setting, even an invalid one.
    pub fn is_requested(service: &ServiceSpec) -> bool {
        service.labels.contains_key(Self::LABEL)
    }

    /// The behavior of swarms that were created before this setting existed.
    pub(crate) fn legacy() -> OnNodeLoss {
        OnNodeLoss::StartEmpty
    }

    pub(crate) fn is_legacy(&self) -> bool {
        *self == OnNodeLoss::legacy()
    }
}

// === Mounts of tasks and services ===

impl Mount {
    /// Returns true for a named volume of the `local` driver that is neither a network file system nor a tmpfs.
    pub fn is_local_volume(&self) -> bool {
        self.kind == MountKind::Volume
            && !self.source.is_empty()
            && Mount::is_on_local_disk(&self.volume_driver, &self.volume_driver_opts)
    }

    /// Returns true for a writable volume whose data other nodes can mount too.
    pub fn writes_shared_storage(&self) -> bool {
        let (driver, options) = (&self.volume_driver, &self.volume_driver_opts);
        let is_in_memory = options.get("type").is_some_and(|kind| kind == "tmpfs");
        self.kind == MountKind::Volume && !self.read_only && !is_in_memory && !Mount::is_on_local_disk(driver, options)
    }

    /// Returns the host directory that a volume with this driver and these options binds.
    pub fn bound_directory<'a>(driver: &str, options: &'a BTreeMap<String, String>) -> Option<&'a str> {
        let is_bind = options.get("o")?.split(',').any(|flag| matches!(flag, "bind" | "rbind"));
        let device = options.get("device")?.as_str();
        (matches!(driver, "" | "local") && is_bind && device.starts_with('/')).then_some(device)
    }

    /// Returns true if a volume with this driver and these options keeps its data on the node's disk.
    pub fn is_on_local_disk(driver: &str, options: &BTreeMap<String, String>) -> bool {
        let option = |key: &str| options.get(key).map_or("", String::as_str);
        matches!(driver, "" | "local")
            && !NON_LOCAL_TYPES.iter().any(|kind| option("type").eq_ignore_ascii_case(kind))
            && !option("o").split(',').any(|flag| flag.starts_with("addr="))
    }
}

impl TaskSpec {
    /// Returns true if the container mounts a named local volume.
    pub fn has_local_volumes(&self) -> bool {
        self.container().is_some_and(|c| c.mounts.iter().any(Mount::is_local_volume))
    }

    fn local_mounts<'a>(&'a self, context: NameContext<'a>) -> impl Iterator<Item = LocalMount> {
        let mounts = self.container().into_iter().flat_map(|c| &c.mounts);
        mounts.filter(|m| m.is_local_volume()).filter_map(move |m| context.resolve(m))
    }
}

impl Task {
    /// Returns the task's named local volumes. A volume is omitted if its name depends on the node or the task ID, or
    /// if the node reported it as non-local.
    pub fn local_mounts(&self) -> impl Iterator<Item = LocalMount> {
        let labels = self.inherited.as_ref().map(|i| &i.service_labels);
        let (service_id, service_name) = (&self.service_id, &self.service_name);
        let non_local = self.status.container.as_ref().map_or(&[][..], |c| &c.non_local_volumes);
        let mounts = self.spec.local_mounts(NameContext { service_id, service_name, labels, slot: self.slot });
        let named = mounts.filter(move |mount| !non_local.iter().any(|name| name == mount.name.as_str()));
        named.chain(self.data().kept_volumes.values().map(LocalMount::kept))
    }

    /// Returns true if the task mounts a named local volume or a kept anonymous one.
    pub fn has_local_volumes(&self) -> bool {
        self.spec.has_local_volumes() || !self.data().kept_volumes.is_empty()
    }

    /// Returns true if the node reported that the container was started, so it may have written to its volumes.
    pub fn has_started(&self) -> bool {
        let status = &self.status;
        matches!(status.state, TaskState::Starting | TaskState::Running | TaskState::Complete)
            || status.running_at.is_some()
            || status.state == TaskState::Failed && status.container.as_ref().is_some_and(|c| c.exit_code.is_some())
    }
}

impl Service {
    /// Returns true if the service mounts a named local volume or a kept anonymous one.
    pub fn has_local_volumes(&self) -> bool {
        self.spec.task.has_local_volumes() || self.kept_volumes().next().is_some()
    }

    /// The named local volumes and the kept anonymous ones that a new task in the slot would mount.
    pub fn local_mounts(&self, slot: u64) -> impl Iterator<Item = LocalMount> {
        let named = self.spec.task.local_mounts(self.name_context(slot));
        named.chain(self.kept_volumes().map(|(_, name)| LocalMount::kept(name)))
    }

    /// Returns true unless the name of the mount's volume depends on the node or on the task's ID.
    pub fn has_fixed_name(&self, mount: &Mount) -> bool {
        self.name_context(u64::from(!self.spec.mode.is_global())).resolve(mount).is_some()
    }

    fn name_context(&self, slot: u64) -> NameContext<'_> {
        NameContext { service_id: &self.id, service_name: &self.spec.name, labels: Some(&self.spec.labels), slot }
    }
}

// === impl NameContext ===

impl NameContext<'_> {
    fn resolve(self, mount: &Mount) -> Option<LocalMount> {
        let read_only = mount.read_only;
        if !mount.source.contains("{{") {
            return Some(LocalMount { name: mount.source.parse().ok()?, per_slot: false, read_only });
        }
        let template = Template::parse(mount.source.as_bytes()).ok()?;
        let name = self.expand(&template)?;
        // A reference to `.Task.Slot` does not prove that the name is unique to this slot: with a conditional, many
        // slots can get the same name. Expand the template for another slot and compare the names.
        let per_slot = NameContext { slot: u64::MAX, ..self }.expand(&template).is_none_or(|other| other != name);
        Some(LocalMount { name: name.parse().ok()?, per_slot, read_only })
    }

    /// Expands the template as [`crate::TemplateContext::value`] does. Returns `None` if the template depends on the
    /// node or the task ID.
    fn expand(self, template: &Template) -> Option<String> {
        let label = |key: &String| self.labels.and_then(|labels| labels.get(key)).cloned();
        let value = |value: &TemplateValue| match value {
            TemplateValue::ServiceId => Some(self.service_id.to_string()),
            TemplateValue::ServiceName => Some(self.service_name.to_string()),
            TemplateValue::ServiceLabel(key) => Some(label(key).unwrap_or_default()),
            TemplateValue::RequiredServiceLabel(key) => label(key),
            // For slot 0, `.Task.Slot` expands to the node ID, which is not known yet.
            TemplateValue::TaskSlot if self.slot != 0 => Some(self.slot.to_string()),
            _ => None,
        };
        let fits = |text: &String| text.len() <= limits::FILE_NAME_BYTES_MAX;
        let bytes = template.render(|v| value(v).filter(fits).map(String::into_bytes).ok_or(())).ok()?;
        String::from_utf8(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ContainerSpec, TemplateContext, testing};

    fn task(slot: u64, mount: Mount) -> Task {
        let runtime = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() }.into();
        Task { slot, spec: Arc::new(TaskSpec { runtime, ..TaskSpec::default() }), ..testing::task() }
    }

    fn named(source: &str) -> Mount {
        Mount { source: source.into(), target: "/data".into(), ..Mount::default() }
    }

    #[test]
    fn only_volumes_on_the_nodes_disk_are_local() {
        let with = |options: &[(&str, &str)]| Mount {
            volume_driver_opts: options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
            ..named("data")
        };
        for (mount, is_local) in [
            (named("data"), true),
            (Mount { volume_driver: "local".into(), ..named("data") }, true),
            (with(&[("type", "none"), ("o", "bind"), ("device", "/srv/data")]), true),
            (with(&[("type", "ext4"), ("device", "/dev/sdb1")]), true),
            (named(""), false),
            (Mount { kind: MountKind::Bind, ..named("/srv") }, false),
            (Mount { volume_driver: "rexray".into(), ..named("data") }, false),
            (with(&[("type", "nfs4")]), false),
            (with(&[("type", "CIFS")]), false),
            (with(&[("type", "tmpfs")]), false),
            (with(&[("type", "other"), ("o", "rw,addr=10.0.0.1")]), false),
        ] {
            assert_eq!(mount.is_local_volume(), is_local, "{mount:?}");
        }
    }

    #[test]
    fn templated_names_match_the_agents_expansion() {
        let first_only = r#"{{if eq .Task.Slot "1"}}primary{{else}}replica{{end}}"#;
        for (source, slot, expected) in [
            ("data", 2, Some(("data", false))),
            ("{{.Service.Name}}-data", 2, Some(("web-data", false))),
            ("data-{{.Task.Slot}}", 2, Some(("data-2", true))),
            (first_only, 1, Some(("primary", true))),
            (first_only, 2, Some(("replica", false))),
            ("data-{{.Task.Slot}}", 0, None),
            ("data-{{.Node.Hostname}}", 1, None),
            ("data-{{.Task.ID}}", 1, None),
            ("{{.Service.Labels.missing}}", 1, None),
            ("{{", 1, None),
            (&"x".repeat(256), 1, None),
        ] {
            let task = task(slot, named(source));
            let found = task.local_mounts().next();
            assert_eq!(found.as_ref().map(|m| (m.name.as_str(), m.per_slot)), expected, "{source}");
            if let Some(found) = found {
                let expanded =
                    TemplateContext::from(&testing::node("h1")).expand(&task, task.spec.container().unwrap());
                assert_eq!(expanded.unwrap().mounts[0].source, found.name.as_str());
            }
        }
    }
}
