//! Keeps the API socket working in standalone containers that mount it, such as Portainer started with `docker run`. A
//! bind mount keeps showing the socket file of the previous daemon, on which nothing listens. The agent does the same
//! for the containers of tasks.

use engine::Engine;
use std::path::PathBuf;
use std::sync::Arc;

/// Mounts the socket at `path` again in the running standalone containers that have an earlier one.
pub(super) async fn refresh(engine: Arc<dyn Engine>, path: PathBuf) {
    // `/var/run` is a symlink to `/run`, and the engine reports a mount's source as the user wrote it.
    let alias = path.strip_prefix("/run").ok().map(|rest| PathBuf::from("/var/run").join(rest));
    for source in [path].into_iter().chain(alias) {
        let containers = engine.containers_mounting(&source).await.unwrap_or_else(|error| {
            tracing::warn!(
                "failed to list the containers that mount {}: {error}; restart them if they cannot reach the API",
                source.display()
            );
            Vec::new()
        });
        for container in containers.iter().filter(|container| !container.labels.contains_key(agent::TASK_LABEL)) {
            if let Err(error) = engine.remount(&container.id, &source).await {
                tracing::warn!(
                    container = container.name,
                    "the container lost its API socket after a daemon restart: {error}; restart or recreate the \
                     container, and enable the systemd unit swarmlite.socket to prevent this"
                );
            }
        }
    }
}
