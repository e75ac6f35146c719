//! The warning for updates that discard data in anonymous volumes.

use crate::orchestrator::dirty::SpecMatchCache;
use model::{Service, TaskState, limits};
use std::collections::BTreeSet;
use store::Snapshot;

/// Returns a warning if the new spec of `service` would replace existing tasks whose containers have anonymous volumes.
/// Agents report those volumes, because a manager's own engine may not have the image that declares them.
pub fn warning(snapshot: &Snapshot, service: &Service) -> Option<String> {
    // Each run of a job starts from scratch anyway.
    if service.spec.mode.is_job() {
        return None;
    }
    let spec_cache = SpecMatchCache::default();
    let started = snapshot
        .tasks_of_service(&service.id)
        .filter(|t| matches!(t.status.state, TaskState::Starting | TaskState::Running));
    let replaced = started.filter(|t| !spec_cache.is_up_to_date(snapshot, service, t));
    let containers = replaced.filter_map(|t| t.status.container.as_ref());
    let paths: BTreeSet<&str> = containers.flat_map(|c| &c.anonymous_volumes).map(String::as_str).collect();
    let paths: Vec<&str> = paths.into_iter().take(limits::STATUS_ANONYMOUS_VOLUMES_MAX).collect();
    let example = paths.first()?;
    Some(format!(
        "service {}: this update discards the data in {}, because an anonymous volume is not passed on to the next \
         task. To keep such data in later updates, mount a named volume at {example}",
        service.spec.name,
        paths.join(", "),
    ))
}
