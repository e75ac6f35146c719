//! Remembers the containers of the node's Compose projects.
//!
//! Only the containers tell where a project has its directory and which images it ran, and `docker compose down`
//! removes them. A deployment from another machine would then start with an empty `./data`.
//!
//! The containers that do stay become outdated once tasks run in their place. A stack that is removed and deployed again
//! a year later must not return to their images or mounts.

use crate::AgentContext;
use engine::compose_project::{self, inherit_takeover};
use engine::{Engine, EngineError, ForeignSummary};
use model::{DataFindings, DataQuery, ForeignContainer, ForeignImage, Task, VolumeFailure};
use std::path::PathBuf;

/// The number of containers that are remembered. The oldest are forgotten first.
const CONTAINERS_MAX: usize = 1000;

fn file_path(context: &AgentContext) -> PathBuf {
    context.config.state_file.with_extension("projects")
}

/// Returns the remembered containers, newest first. An unreadable file counts as empty, and is written again.
pub(crate) async fn read(context: &AgentContext) -> Vec<ForeignContainer> {
    let bytes = context.env.disk.read(&file_path(context)).await.ok().flatten();
    bytes.and_then(|bytes| model::persisted::decode(&bytes).ok()).unwrap_or_default()
}

/// Records the containers that exist now, and which of them the `running` tasks have taken over. Returns all that the
/// node remembers.
pub(crate) async fn remember(
    context: &AgentContext,
    listed: &[ForeignSummary],
    running: &[Task],
) -> Vec<ForeignContainer> {
    let known = read(context).await;
    let members = listed.iter().filter(|found| !found.is_one_off && found.project().is_some());
    let mut all = Vec::from_iter(members.map(|found| found.container.clone()));
    for container in &mut all {
        container.variables.clear();
        container.name = container.compose_name().to_owned();
        inherit_takeover(container, &known);
    }
    let names: std::collections::BTreeSet<String> = all.iter().map(|container| container.name.clone()).collect();
    all.extend(known.iter().filter(|old| !names.contains(&old.name)).cloned());
    all.truncate(CONTAINERS_MAX);
    for container in &mut all {
        if !std::mem::take(&mut container.is_running) {
            note_successor(&*context.engine, container, running).await;
        }
    }
    // Encoding plain data cannot fail.
    let (path, bytes) = (file_path(context), model::persisted::encode(&all).unwrap_or_default());
    if all != known
        && let Err(error) = context.env.disk.write_atomic(&path, bytes.into(), 0o600).await
    {
        tracing::warn!("failed to record the containers of the Compose projects in {}: {error}", path.display());
    }
    all
}

/// Marks a stopped container as taken over if a task runs in its place. Its image counts until a task runs another one.
async fn note_successor(engine: &dyn Engine, container: &mut ForeignContainer, running: &[Task]) {
    let Some(member) = &container.compose else { return };
    let name = model::compose_service_name(&member.project, &member.service);
    let successor = running.iter().find(|task| task.data().is_compose && task.service_name.as_str() == name);
    let Some(spec) = successor.and_then(|task| task.spec.container()) else { return };
    container.is_taken_over = true;
    if !container.image.id.is_empty()
        && let Ok(image) = engine.image(&spec.image).await
        && image.is_none_or(|image| image.id != container.image.id)
    {
        container.image = ForeignImage::default();
    }
}

/// Returns the containers of a project, from `listed` and from the record.
pub(crate) async fn containers(
    context: &AgentContext,
    project: &str,
    listed: &[ForeignSummary],
) -> Result<Vec<ForeignContainer>, EngineError> {
    compose_project::containers(&*context.engine, project, listed, &read(context).await).await
}

/// Answers a query.
pub(crate) async fn find_data(context: &AgentContext, query: &DataQuery) -> Result<DataFindings, VolumeFailure> {
    let remembered = if query.project.is_some() { read(context).await } else { Vec::new() };
    engine::data_search::find(&*context.engine, query, &remembered).await
}
