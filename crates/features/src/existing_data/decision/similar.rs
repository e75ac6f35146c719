//! Recognizes a new stack as a stopped Compose project of another name, as when a checkout's directory is `blog-main`
//! and the server's is `blog`.

use super::Decision;
use model::{ComposeMember, DataFindings, ForeignContainer, ForeignMount, Mount, MountKind, Service};
use std::path::Path;

/// Returns the key that a volume has in the Compose file of this project.
fn key<'a>(project: &str, volume: &'a str) -> Option<&'a str> {
    volume.strip_prefix(project)?.strip_prefix('_')
}

fn has_data(found: &DataFindings, mount: &ForeignMount) -> bool {
    let data = found.paths.get(&mount.source).or_else(|| found.volumes.get(&mount.source.parse().ok()?));
    !mount.read_only
        && (mount.kind != MountKind::Bind || Mount::is_data_path(&mount.source))
        && data.is_some_and(|data| data.has_data)
}

/// Returns true if one Compose file could have produced both the service's volumes and the container's.
fn has_same_volumes(stack: &str, service: &Service, project: &str, container: &ForeignContainer) -> bool {
    let mut volumes = service.spec.task.mounts().iter().filter(|mount| mount.kind == MountKind::Volume);
    volumes.all(|own| {
        let is_named = !own.source.is_empty() && !own.volume_labels.contains_key(labels::RELATIVE_MOUNT);
        let mut same_path = container.mounts.iter().filter(|had| Path::new(&had.target) == Path::new(&own.target));
        same_path
            .any(|had| !is_named || had.source == own.source || key(project, &had.source) == key(stack, &own.source))
    })
}

/// Returns true if the container has data that the service would start without.
fn would_miss_data(found: &DataFindings, service: &Service, container: &ForeignContainer) -> bool {
    let is_kept = |had: &ForeignMount| service.spec.task.mounts().iter().any(|own| own.source == had.source);
    container.mounts.iter().any(|had| has_data(found, had) && !is_kept(had))
}

impl Decision<'_> {
    /// Rejects a new stack beside a stopped project with the same services and volumes.
    pub(super) fn check_similar_projects(&mut self) {
        let search = self.search;
        let Some(stack) = search.new_stack().filter(|_| self.containers().next().is_none()) else { return };
        let services = search.long_running(stack);
        for (id, found) in self.findings {
            for project in search.before.node(id).into_iter().flat_map(|node| search.similar_projects(node)) {
                let container = |key: &str| {
                    let is_it = |member: &ComposeMember| member.project == *project && member.service == key;
                    found.similar.iter().find(|container| container.compose.as_ref().is_some_and(is_it))
                };
                let pairs = services.iter().map(|&(key, service)| Some((service, container(key)?)));
                let Some(pairs) = pairs.collect::<Option<Vec<_>>>() else { continue };
                let is_same = pairs
                    .iter()
                    .all(|(service, had)| !had.is_running && has_same_volumes(stack, service, project, had));
                let first = pairs.iter().find(|(service, had)| is_same && would_miss_data(found, service, had));
                if let Some((service, _)) = first {
                    let message = format!(
                        "the new stack {stack} would start empty, although the stopped Compose project {project} on \
                         {} has the same services and volumes: to take that project over, set `name: {project}` in \
                         the Compose file",
                        self.names([id])
                    );
                    self.withhold(service, project, &message);
                }
            }
        }
    }
}
