//! The gate for data: no change makes a task start without its data, unless the user has released that data by name.
//!
//! The API calls [`check`] for every client's change of a service. It compares the new spec with the service's recorded
//! mounts (`control::volumes::recorded_mounts`). The search for existing data asks the same [`Consent`] about data that
//! the swarm has not used yet, and a node refuses a copy that is older than its mark ([`model::Volume::marks`]).

#[cfg(test)]
mod tests;

use control::change::stop::services_of;
use control::volumes::{has_had_data, recorded_mounts};
use model::{
    DataSource, ImageReference, RecordedMount, STACK_LABEL, Service, ServiceName, ServiceSpec, UpdateState, VolumeName,
};
use std::path::Path;
use store::Snapshot;

/// What a request says about data, apart from the labels of its services.
#[derive(Debug, Clone, Copy, Default)]
pub struct Consent<'a> {
    /// The names of the data that the user has released.
    pub released: &'a [String],
    /// Whether the request returns to a recorded version of a stack.
    pub is_rollback: bool,
    /// Whether it also restores the data of that version.
    pub restores_data: bool,
    /// All services of the version, if the request deploys a stack.
    pub services: &'a [&'a str],
}

/// A recorded mount, and the change of its service.
struct Case<'a> {
    before: &'a Snapshot,
    service: &'a Service,
    /// The service that has the mount: that one, or the one that it replaces under a new name.
    owner: &'a ServiceName,
    consent: Consent<'a>,
    /// The path in the container.
    target: &'a str,
    mount: &'a RecordedMount,
}

/// The reasons to let a change pass. It is refused unless one of them holds for each recorded mount.
const RULES: [fn(&Case<'_>) -> bool; 4] = [is_kept, is_released, is_restored, is_undone];

fn is_kept(case: &Case<'_>) -> bool {
    // An anonymous volume belongs to its service's name.
    let is_reachable = *case.owner == case.service.spec.name || !matches!(case.mount.source, DataSource::Anonymous(_));
    is_reachable && case.mount.is_kept_by(case.service.spec.task.mount_at(case.target))
}

fn is_released(case: &Case<'_>) -> bool {
    case.consent.covers(case.service, &case.name())
}

fn is_restored(case: &Case<'_>) -> bool {
    case.consent.restores_data
}

/// A rollback may drop a mount that a later release has added. It may not return to older data, or to another path.
fn is_undone(case: &Case<'_>) -> bool {
    let (spec, name) = (&case.service.spec.task, &case.service.spec.name);
    let is_rollback = case.consent.is_rollback
        || case.service.current_update().is_some_and(|update| update.state == UpdateState::RollbackStarted);
    let has_older_volume = || {
        let mut kept = case.before.volumes().filter_map(|volume| volume.anonymous.as_ref());
        !matches!(case.mount.source, DataSource::Anonymous(_))
            && kept.any(|kept| kept.service == *name && kept.path == case.target)
    };
    // Releases of one image can keep their data at nested paths, as PostgreSQL 17 and 18 do.
    let has_older_mount = || {
        let (recorded, own) = (recorded_mounts(case.before, &case.service.spec), Path::new(case.target));
        let written = spec.mounts().iter().filter(|mount| !mount.read_only && mount.data_source().is_some());
        let mut nested =
            written.map(|mount| Path::new(&mount.target)).filter(|path| path.starts_with(own) || own.starts_with(path));
        nested.any(|path| recorded.keys().all(|known| Path::new(known) != path))
    };
    is_rollback
        && spec.mount_at(case.target).is_none()
        && case.new_target().is_none()
        && !has_older_volume()
        && !has_older_mount()
}

/// Returns a reason for each mount whose data one of the changed `services` would lose.
pub fn check(before: &Snapshot, services: &[&Service], consent: Consent<'_>) -> Vec<(ServiceName, String)> {
    let mut refusals = Vec::new();
    for &service in services {
        let mut reasons = lost_mounts(before, service, &service.spec, consent).unwrap_or_default();
        // A renamed service is accepted if it continues any one of the services that it may replace.
        let others =
            renamed_from(before, service, consent).filter_map(|old| lost_mounts(before, service, &old.spec, consent));
        reasons.extend(others.min_by_key(Vec::len).unwrap_or_default());
        reasons.extend(unrecorded_volumes(before, service, consent));
        refusals.extend(reasons.into_iter().map(|reason| (service.spec.name.clone(), reason)));
    }
    refusals
}

/// Explains each of the mounts of `owner` that `service` would lose. Returns `None` if none concerns it.
fn lost_mounts(before: &Snapshot, service: &Service, owner: &ServiceSpec, consent: Consent<'_>) -> Option<Vec<String>> {
    let mut mounts = recorded_mounts(before, owner);
    // Another service with the same image can have another job, and so other paths.
    let has_path =
        |target: &String, mount: &RecordedMount| mount.is_of_image || service.spec.task.mount_at(target).is_some();
    mounts.retain(|target, mount| owner.name == service.spec.name || has_path(target, mount));
    let cases =
        mounts.iter().map(|(target, mount)| Case { before, service, owner: &owner.name, consent, target, mount });
    let lost = cases.filter(|case| !RULES.iter().any(|rule| rule(case)));
    (!mounts.is_empty()).then(|| lost.map(|case| case.explain()).collect())
}

/// Explains the volumes that a Compose service without a record had when it was removed, if it now starts with an empty
/// one in their place. Their paths are unknown.
fn unrecorded_volumes(before: &Snapshot, service: &Service, consent: Consent<'_>) -> Vec<String> {
    let name = &service.spec.name;
    let applies = service.progress.data.is_compose
        && is_new(before, service)
        && !before.is_of_stack_copy(service)
        && service.local_mounts(1).any(|mount| !mount.read_only && before.volume(&mount.name).is_none())
        && service.local_mounts(1).all(|mount| !mount.per_slot);
    let left = before.volumes().filter(|volume| applies && volume.anonymous.is_none() && volume.has_data_of(name));
    let left = left.map(|volume| &volume.id).filter(|id| service.local_mounts(1).all(|mount| mount.name != **id));
    let explain = |id: &VolumeName| {
        format!(
            "service {name} had data in volume {id}, and would start with an empty volume instead; mount that volume, \
             or, {}",
            release_advice(id.as_str())
        )
    };
    left.filter(|id| !consent.covers(service, id.as_str())).map(explain).collect()
}

fn is_new(before: &Snapshot, service: &Service) -> bool {
    before.service_named(&service.spec.name).is_none() && !has_had_data(before, &service.spec)
}

/// Returns the services that a deployment drops while it adds this one with the same image, in any version.
fn renamed_from<'a>(
    before: &'a Snapshot,
    service: &'a Service,
    consent: Consent<'a>,
) -> impl Iterator<Item = &'a Service> {
    let image = |own: &Service| Some(ImageReference::new(&own.spec.task.container()?.image).short_name().to_owned());
    let applies = is_new(before, service) && !consent.is_rollback && !consent.services.is_empty();
    let stack = service.spec.labels.get(STACK_LABEL).filter(|_| applies);
    stack.into_iter().flat_map(|stack| services_of(before, stack)).filter(move |old| {
        !consent.services.contains(&old.spec.name.as_str())
            && old.spec.mode.is_job() == service.spec.mode.is_job()
            && image(old) == image(service)
    })
}

/// Returns the advice that ends a refusal: how to release the data with this name.
pub fn release_advice(name: &str) -> String {
    format!(
        "to continue without that data, which is kept, add `--release-data {}` to the deployment, or give the service \
         the label `{}={name}`",
        text::shell_word(name),
        labels::VOLUME_RELEASE
    )
}

// === impl Consent ===

impl Consent<'_> {
    /// Returns true if the request or the service's label names the data.
    pub fn covers(&self, service: &Service, name: &str) -> bool {
        self.released.iter().any(|released| released == name) || service.releases_data(name)
    }
}

// === impl Case ===

impl Case<'_> {
    /// Returns the name by which a user releases the data.
    fn name(&self) -> String {
        match &self.mount.source {
            DataSource::Volume(name) => name.to_string(),
            DataSource::Bind(path) => path.clone(),
            DataSource::Anonymous(path) => format!("{}:{path}", self.owner),
        }
    }

    /// Returns the other path at which the new spec mounts the data.
    fn new_target(&self) -> Option<&str> {
        let mut mounts = self.service.spec.task.mounts().iter();
        mounts.find(|mount| self.mount.is_source_of(mount)).map(|mount| mount.target.as_str())
    }

    fn explain(&self) -> String {
        let (source, target) = (&self.mount.source, self.target);
        let place = match source {
            DataSource::Anonymous(_) => source.to_string(),
            _ => format!("{source} at {target}"),
        };
        let change = match (self.service.spec.task.mount_at(target), self.new_target()) {
            _ if *self.owner != self.service.spec.name => {
                format!(
                    "the new service {} with its image would start without that; keep the name and the mount",
                    self.service.spec.name
                )
            }
            (_, Some(other)) => format!("would mount that at {other}; keep the path"),
            (Some(other), None) if other.source.is_empty() => "would mount an empty directory there".to_owned(),
            (Some(other), None) if other.volume_subpath == self.mount.subpath => {
                format!("would mount {} there; keep the earlier source", other.source)
            }
            (Some(other), None) => {
                format!("would mount {}/{} there; keep the earlier source", other.source, other.volume_subpath)
            }
            (None, None) => {
                "would not mount that; keep the mount, and check that no Compose file is left out".to_owned()
            }
        };
        format!("service {} has its data in {place}, and {change}, or, {}", self.owner, release_advice(&self.name()))
    }
}
