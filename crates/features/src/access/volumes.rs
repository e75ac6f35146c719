//! Keeps a user's settings away from the volumes of other stacks, which `--volume` only lets the user mount.
//!
//! Backups, drills and failovers treat all volumes and services that mounts link as one group, and combine the
//! settings of its services. A setting therefore reaches another stack's volume from any linked service. A change may
//! keep such a setting, which an administrator made, but not add or alter one.

use super::denial::Denial;
use super::ownership::Scope;
use control::backup_settings::{RESTORE_AFTER_LABEL, ServiceBackup};
use model::{OnNodeLoss, STACK_LABEL, Service, ServiceName, ServiceSpec, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use store::ObjectId;

/// The number of a service's slots whose volumes are examined.
const SLOTS_MAX: u64 = 100;

/// A version of a service, and the local volumes that it mounts.
struct Version<'a> {
    spec: &'a ServiceSpec,
    volumes: BTreeSet<VolumeName>,
}

/// A setting that acts on a volume of another stack.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Effect<'a> {
    volume: &'a VolumeName,
    /// The service that mounts the volume.
    through: &'a ServiceName,
    /// The service that has the setting.
    holder: &'a ServiceName,
    setting: Setting<'a>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Setting<'a> {
    /// A backup label and its value.
    Backup(&'a str, &'a str),
    /// A policy for the loss of a node, and the labels with which it would agree with the other stack's.
    NodeLoss { policy: &'static str, agreeing: String },
    /// A label that a mount gives the volume, and its value.
    VolumeLabel(&'a str, &'a str),
}

// === impl Version ===

impl<'a> Version<'a> {
    fn of(service: &Service, spec: &'a ServiceSpec) -> Version<'a> {
        let service = Service { spec: spec.clone(), ..service.clone() };
        let has_slots = service.local_mounts(1).any(|mount| mount.per_slot);
        let slots = spec.replicas().filter(|_| has_slots).unwrap_or(1).clamp(1, SLOTS_MAX);
        let volumes =
            (1..=slots).flat_map(|slot| service.local_mounts(slot)).map(|mount| mount.name).collect::<BTreeSet<_>>();
        Version { spec, volumes }
    }
}

// === impl Scope ===

impl Scope<'_> {
    /// Checks that storing the service changes no setting of another stack's volume.
    pub(super) fn check_volume_settings(&self, new: &Service) -> Result<(), Denial> {
        if !new.spec.task.has_local_volumes() {
            return Ok(());
        }
        // The other services can roll back without a check, so all their versions count.
        let mut others = Vec::new();
        for other in self.state.services().filter(|other| other.id != new.id && self.owns(&other.spec.labels)) {
            let specs = other.specs().filter(|spec| spec.task.has_local_volumes());
            others.extend(specs.map(|spec| Version::of(other, spec)));
        }
        let old = self.state.service(&new.id).map(|old| Version::of(old, &old.spec));
        let new = Version::of(new, &new.spec);
        let before = self.effects(&others.iter().chain(&old).collect::<Vec<_>>());
        let after = self.effects(&others.iter().chain([&new]).collect::<Vec<_>>());
        after.difference(&before).next().map_or(Ok(()), |effect| Err(effect.denial()))
    }

    /// Checks that a backup of the stack's volumes would include no volume of another stack.
    pub(super) fn check_backup_of(&self, stack: &str) -> Result<(), Denial> {
        let own = self.state.services().filter(|service| self.owns(&service.spec.labels));
        let versions: Vec<Version<'_>> = own.map(|service| Version::of(service, &service.spec)).collect();
        let versions: Vec<&Version<'_>> = versions.iter().collect();
        let is_in_stack = |version: &&Version<'_>| version.spec.labels.get(STACK_LABEL).is_some_and(|own| own == stack);
        for (volume, through) in self.foreign_mounts(&versions) {
            if linked(through, &versions).iter().any(is_in_stack) {
                return Err(Denial::needs_admin(format!(
                    "back up stack {stack} with volume {volume} of another stack"
                )));
            }
        }
        Ok(())
    }

    /// Returns each volume of another stack that one of the versions mounts, with that version.
    fn foreign_mounts<'v>(&self, versions: &[&'v Version<'v>]) -> Vec<(&'v VolumeName, &'v Version<'v>)> {
        let mounts = versions.iter().flat_map(|&version| version.volumes.iter().map(move |volume| (volume, version)));
        mounts.filter(|(volume, _)| self.is_foreign_volume(volume)).collect()
    }

    fn effects<'v>(&self, versions: &[&'v Version<'v>]) -> BTreeSet<Effect<'v>> {
        let mut all = BTreeSet::new();
        for (volume, version) in self.foreign_mounts(versions) {
            let through = &version.spec.name;
            let effect = |holder, setting| Effect { volume, through, holder, setting };
            let mounts = version.spec.task.container().into_iter().flat_map(|container| &container.mounts);
            let may_be_it = |source: &str| source == volume.as_str() || source.contains("{{");
            for (key, value) in mounts.filter(|mount| may_be_it(&mount.source)).flat_map(|mount| &mount.volume_labels) {
                // A Compose file gives this label to every volume that is not external.
                if key != STACK_LABEL || !self.has_stack(value) {
                    all.insert(effect(through, Setting::VolumeLabel(key, value)));
                }
            }
            for spec in linked(version, versions).into_iter().map(|holder| holder.spec) {
                let labels = spec.labels.iter().filter(|(key, _)| key.starts_with(labels::BACKUP_PREFIX));
                all.extend(labels.map(|(key, value)| effect(&spec.name, Setting::Backup(key, value))));
                all.extend(self.node_loss(spec, volume).map(|setting| effect(&spec.name, setting)));
            }
        }
        all
    }

    /// Returns the service's policy if it differs from that of the volume's other users. It would then prevent or delay
    /// their failover, or start a second copy of the volume.
    fn node_loss(&self, spec: &ServiceSpec, volume: &VolumeName) -> Option<Setting<'static>> {
        let (cluster, id) = (self.state.cluster().map(AsRef::as_ref), ObjectId::from(volume));
        let policy = |spec: &ServiceSpec| OnNodeLoss::of(spec, cluster);
        let delay = |spec: &ServiceSpec| ServiceBackup::of(spec).map(|settings| settings.restore_after);
        let users = self.state.services_referencing(&id).filter(|user| !self.owns(&user.spec.labels));
        let mut users: Vec<&ServiceSpec> = users.map(|user| &user.spec).collect();
        let without_labels = ServiceSpec { labels: BTreeMap::new(), ..spec.clone() };
        if users.is_empty() {
            users.push(&without_labels);
        }
        let own = policy(spec);
        if users.iter().any(|user| policy(user) == own && (own != OnNodeLoss::Restore || delay(spec) <= delay(user))) {
            return None;
        }
        let name = |policy| OnNodeLoss::VALUES.iter().find(|(_, value)| *value == policy).map_or("", |(name, _)| *name);
        let mut agreeing = format!("{}={}", OnNodeLoss::LABEL, name(policy(users[0])));
        if policy(users[0]) == OnNodeLoss::Restore {
            agreeing += &format!(" and {RESTORE_AFTER_LABEL}={}", ServiceBackup::restore_after_text(users[0]));
        }
        Some(Setting::NodeLoss { policy: name(own), agreeing })
    }
}

/// Returns `first`, and the versions that share volumes with it, directly or through each other.
fn linked<'v>(first: &'v Version<'v>, versions: &[&'v Version<'v>]) -> Vec<&'v Version<'v>> {
    let (mut found, mut rest, mut next) = (vec![first], versions.to_vec(), 0);
    rest.retain(|version| version.spec.name != first.spec.name);
    while let Some(&version) = found.get(next) {
        found.extend(rest.extract_if(.., |other| !other.volumes.is_disjoint(&version.volumes)));
        next += 1;
    }
    found
}

// === impl Effect ===

impl Effect<'_> {
    fn denial(&self) -> Denial {
        let Effect { volume, through, holder, setting } = self;
        let (setting, remedy) = match setting {
            Setting::Backup(key, _) => (
                format!("the backup label {key:.100}"),
                "remove the backup labels, or mount that volume in a service that shares no volume with this one"
                    .into(),
            ),
            Setting::NodeLoss { policy, agreeing } => {
                (format!("the node loss policy {policy}"), format!("give service {holder} the labels {agreeing}"))
            }
            Setting::VolumeLabel(key, _) => (format!("the volume label {key:.100}"), "remove the label".into()),
        };
        let link = if through == holder { String::new() } else { format!(" through the mounts of service {through}") };
        Denial::with_remedy(
            format!("apply {setting} of service {holder} to volume {volume} of another stack{link}"),
            remedy,
        )
    }
}
