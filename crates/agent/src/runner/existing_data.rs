//! Lets a task continue with data that the swarm did not create, such as that of a Compose project.

use super::{Runner, TaskDirective};
use crate::step::TaskGoal;
use crate::{AgentContext, collector, takeover};
use engine::data_search::Locations;
use engine::staging::ADOPTED_LABEL;
use engine::{Engine, EngineError, ForeignSummary, linked_file};
use model::{Mount, MountKind, RemovalFacts, STACK_LABEL, Task, VolumeFailure, VolumeName};
use std::collections::BTreeSet;

/// Makes the mounts of adopted directories behave like bind mounts. The engine then copies neither files nor owners
/// from the image, and binds the directory again if the volume is pruned before the container exists.
pub(super) fn mount_directories(task: &Task, mounts: &mut [Mount]) {
    for (name, directory) in &task.data().directories {
        for mount in mounts.iter_mut().filter(|m| m.kind == MountKind::Volume && m.source == name.as_str()) {
            mount.volume_no_copy = true;
            mount.volume_labels.insert(ADOPTED_LABEL.into(), directory.clone());
            mount.volume_driver = "local".into();
            let of_file = (mount.volume_subpath == model::FILE_SUBPATH).then(|| linked_file::directory_of(directory));
            mount.volume_driver_opts = engine::bind_options(of_file.as_ref().unwrap_or(directory));
        }
    }
}

/// Creates the volumes of the task's adopted directories. Returns the first one that is not usable, and the reason.
pub(super) async fn bind_directories(
    context: &AgentContext,
    task: &Task,
    mounts: &[Mount],
) -> Option<(VolumeName, String)> {
    for (name, directory) in &task.data().directories {
        let Some(mount) = mounts.iter().find(|mount| mount.source == name.as_str()) else { continue };
        match bind(context, name, directory, mount).await {
            Ok(None) => {}
            Ok(Some(obstacle)) => return Some((name.clone(), obstacle)),
            Err(error) => return Some((name.clone(), format!("failed to bind it to {directory}: {}", error.message))),
        }
    }
    None
}

/// Creates one volume, or describes the obstacle. `directory` can also be a single file.
pub(crate) async fn bind(
    context: &AgentContext,
    name: &VolumeName,
    directory: &str,
    mount: &Mount,
) -> Result<Option<String>, VolumeFailure> {
    let engine = &*context.engine;
    // A volume operation has no mount. A task whose directory has become a file must wait.
    let may_be_file = mount.source.is_empty() || mount.volume_subpath == model::FILE_SUBPATH;
    let is_file = may_be_file
        && engine.examine_paths(&BTreeSet::from([directory.to_owned()])).await.values().any(|found| found.is_file);
    let directory = &*if is_file { engine.link_file(directory).await? } else { directory.to_owned() };
    let place = engine.volume_place(name).await?;
    let current = place.as_ref().and_then(|place| place.directory.clone());
    let paths: BTreeSet<String> = current.clone().into_iter().chain([directory.to_owned()]).collect();
    let found = engine.examine_paths(&paths).await;
    let Some(wanted) = found.get(directory).filter(|found| !found.is_file) else {
        return Ok(Some(format!(
            "its directory {directory} is missing on this node; put it back, or if it has a backup, run `swarmlite \
             volume restore {name}`"
        )));
    };
    if let Some(place) = place {
        let current = current.and_then(|path| found.get(&path));
        if place.is_at(directory) || current.is_some_and(|c| c.identity.is_some() && c.identity == wanted.identity) {
            return Ok(None);
        }
        if current.is_none_or(|current| current.has_data) {
            return Ok(Some(format!(
                "its data is in {directory}, but this node has another volume of that name that is not empty; save \
                 the files that you need from it, and run `docker volume rm {name}` on the node"
            )));
        }
        collector::delete(context, name, RemovalFacts { was_unused: true, ..RemovalFacts::default() }).await?;
    }
    let mut labels = mount.volume_labels.clone();
    labels.insert(ADOPTED_LABEL.into(), directory.to_owned());
    engine.volume_bind(name, directory, &labels).await?;
    Ok(None)
}

/// Returns the name of the Compose project that the task's stack replaces.
pub(super) fn own_project(task: &Task) -> Option<&str> {
    let stack = task.spec.container()?.labels.get(STACK_LABEL)?;
    // A user can choose a container's labels, so the service's name has to agree.
    let is_of_stack = task.service_name.as_str().starts_with(&format!("{stack}_"));
    (task.data().is_compose && is_of_stack).then_some(stack.as_str())
}

// === impl Runner ===

impl Runner {
    /// Lets Compose start the service again if it is being removed. A user may go back as soon as its last task has
    /// stopped, which can be before the leader's next list arrives.
    pub(super) async fn lift_compose_guard(&self, directive: &TaskDirective) {
        let task = &directive.task;
        let is_sibling =
            |other: &Task| other.id != task.id && other.service_id == task.service_id && other.should_run();
        let is_removed = directive.goal == TaskGoal::Deleted || task.desired == model::TaskState::Remove;
        if is_removed && self.worker.running_containers(is_sibling).0.is_empty() {
            takeover::lift(&self.context, &task.service_name).await;
        }
    }

    /// Describes the container of Docker Compose that the task has to wait for. If there is none, takes over the
    /// projects that the task replaces. `written` has the volumes and the host paths that the task writes to.
    pub(super) async fn take_over(&self, directive: &TaskDirective, written: &BTreeSet<String>) -> Option<String> {
        let (task, engine) = (&*directive.task, &*self.context.engine);
        let mut projects: BTreeSet<String> = own_project(task).map(str::to_owned).into_iter().collect();
        if task.data().is_exclusive && !written.is_empty() {
            let writers = match compose_writers(engine, written).await {
                Ok(writers) => writers,
                Err(error) => return Some(format!("waiting for the list of containers that use its data: {error}")),
            };
            if let Some((writer, source)) = writers.iter().find(|(writer, _)| writer.container.is_running) {
                return Some(format!(
                    "waiting for {} {source}: container {} of Docker Compose writes to it; run `{}` on the node, or to \
                     share the data, give the service the label {}=true",
                    if source.starts_with('/') { "host path" } else { "volume" },
                    writer.container.name,
                    writer.stop_command(),
                    labels::VOLUME_SHARED
                ));
            }
            projects.extend(writers.iter().filter_map(|(writer, _)| writer.project().map(str::to_owned)));
        }
        self.context.takeovers.begin(engine, &task.id, projects).await;
        None
    }
}

/// Returns the containers of Compose, running or not, that mount one of `sources` for writing, each with that source.
async fn compose_writers(
    engine: &dyn Engine,
    sources: &BTreeSet<String>,
) -> Result<Vec<(ForeignSummary, String)>, EngineError> {
    let mut containers = engine.foreign_containers().await?;
    containers.retain(|found| found.project().is_some());
    let locations = Locations::of(engine, sources, &containers).await;
    let writers = containers.into_iter().filter_map(|found| {
        let source = sources.iter().find(|source| locations.writes_to(&found.container, source))?;
        Some((found, source.clone()))
    });
    Ok(writers.collect())
}
