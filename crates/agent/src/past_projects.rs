//! Remembers where the node's Compose projects have their directories.
//!
//! Only the containers tell, and `docker compose down` removes them. A deployment from another machine would then start
//! with an empty `./data`.

use crate::AgentContext;
use model::{DataFindings, DataQuery, ForeignContainer, MountKind, VolumeFailure};
use std::path::PathBuf;

/// The number of containers that are remembered. The oldest are forgotten first.
const CONTAINERS_MAX: usize = 1000;

fn file_path(context: &AgentContext) -> PathBuf {
    context.config.state_file.with_extension("projects")
}

/// Returns the remembered containers, newest first. An unreadable file counts as empty, and is written again.
async fn read(context: &AgentContext) -> Vec<ForeignContainer> {
    let bytes = context.env.disk.read(&file_path(context)).await.ok().flatten();
    bytes.and_then(|bytes| model::persisted::decode(&bytes).ok()).unwrap_or_default()
}

/// Records the bind mounts of the containers that exist now. Compose does not return to an anonymous volume after
/// `down`, and a named one has its own labels.
pub(crate) async fn remember(context: &AgentContext, listed: Vec<engine::ForeignSummary>) {
    let known = read(context).await;
    let members = listed.into_iter().filter(|found| !found.is_one_off && found.project().is_some());
    let mut all = Vec::from_iter(members.map(|found| ForeignContainer { is_running: false, ..found.container }));
    for container in &mut all {
        container.mounts.retain(|mount| mount.kind == MountKind::Bind);
        container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    }
    let names: std::collections::BTreeSet<String> = all.iter().map(|container| container.name.clone()).collect();
    all.extend(known.iter().filter(|old| !names.contains(&old.name)).cloned());
    all.truncate(CONTAINERS_MAX);
    // Encoding plain data cannot fail.
    let (path, bytes) = (file_path(context), model::persisted::encode(&all).unwrap_or_default());
    if all != known
        && let Err(error) = context.env.disk.write_atomic(&path, bytes.into(), 0o600).await
    {
        tracing::warn!("failed to record the directories of the Compose projects in {}: {error}", path.display());
    }
}

/// Answers a query. A project without containers has those that it had last.
pub(crate) async fn find_data(context: &AgentContext, query: &DataQuery) -> Result<DataFindings, VolumeFailure> {
    let mut found = engine::data_search::find(&*context.engine, query).await?;
    if let Some(project) = query.project.as_ref().filter(|_| found.containers.is_empty()) {
        found.containers = read(context).await;
        found.containers.retain(|old| old.compose.as_ref().is_some_and(|member| member.project == *project));
    }
    Ok(found)
}
