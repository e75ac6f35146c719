//! Mounts the Swarmlite API socket in place of Docker's socket. Containers that mount Docker's socket expect it to
//! serve the swarm API.

use super::{Runner, TaskDirective};
use crate::step::ObservedContainer;
use engine::{ContainerPhase, EngineError};
use model::{ContainerSpec, DockerSocket, MountKind, Task};
use std::path::Path;

/// Replaces mounts of Docker's socket with the API socket, unless the task is configured to use the engine's own
/// socket.
pub(crate) fn substitute_api_socket(task: &Task, api: Option<&Path>, container: &mut ContainerSpec) {
    if task.docker_socket() == DockerSocket::Swarm
        && let Some(api) = api.and_then(Path::to_str)
    {
        container.replace_docker_socket(api);
    }
}

// === impl Runner ===

impl Runner {
    /// Remounts the API socket in a container that predates this daemon process. The container's mount still refers to
    /// the previous process's socket file. Nothing listens on that socket, unless a service manager such as systemd
    /// keeps it open.
    pub(super) async fn refresh_socket(&mut self, directive: &TaskDirective) -> Result<(), EngineError> {
        let is_running = matches!(&self.observed, ObservedContainer::Present(c) if c.phase == ContainerPhase::Running);
        if !self.has_stale_socket || !is_running {
            return Ok(());
        }
        let mounts = directive.task.spec.container().map(|c| c.mounts.as_slice()).unwrap_or_default();
        if let (Some(api), Some(id)) = (&self.context.config.api_socket, &self.container)
            && mounts.iter().any(|m| m.kind == MountKind::Bind)
        {
            match self.context.engine.remount(id, api).await {
                Err(error) if error.is_unavailable() => return Err(error),
                Err(error) => tracing::warn!(
                    task = %directive.task.id,
                    "the container lost its API socket after a daemon restart: {error}; restart the \
                     task to restore its API access, and enable the systemd unit swarmlite.socket to prevent this"
                ),
                Ok(()) => {}
            }
        }
        self.has_stale_socket = false;
        Ok(())
    }
}
