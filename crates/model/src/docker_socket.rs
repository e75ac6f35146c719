//! Selects the API that a container reaches through a mounted Docker socket.

use crate::{ContainerSpec, Mount, MountKind, Task};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The standard paths of the Docker socket. `/var/run` is a symlink to `/run`.
const PATHS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The API that a container reaches through a mounted Docker socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DockerSocket {
    /// The swarm API on the container's node, which is what the container would get from Docker Swarm.
    #[default]
    Swarm,
    /// The API of the node's engine, which is not aware of the swarm.
    Engine,
}

// === impl Mount ===

impl Mount {
    /// Returns true if this is a bind mount of the Docker socket.
    pub fn is_docker_socket(&self) -> bool {
        self.kind == MountKind::Bind && PATHS.iter().any(|path| Path::new(path) == Path::new(&self.source))
    }
}

// === impl Task ===

impl Task {
    /// Returns the API that this task reaches through the socket. If its service does not select one, the task uses the
    /// cluster default that applied when the task was created.
    pub fn docker_socket(&self) -> DockerSocket {
        let own = self.spec.container().and_then(|c| c.host_access.docker_socket);
        own.or_else(|| self.inherited.as_ref().map(|i| i.docker_socket)).unwrap_or_default()
    }
}

// === impl ContainerSpec ===

impl ContainerSpec {
    /// Redirects mounts of the Docker socket to the host path `with`.
    pub fn replace_docker_socket(&mut self, with: &str) {
        self.mounts.iter_mut().filter(|m| m.is_docker_socket()).for_each(|m| m.source = with.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HostAccess, Inherited, TaskSpec, testing};
    use std::sync::Arc;

    fn mount(kind: MountKind, source: &str) -> Mount {
        Mount { kind, source: source.into(), target: "/t".into(), read_only: true, ..Mount::default() }
    }

    // Promise: docker-socket
    #[test]
    fn only_bind_mounts_of_the_socket_path_match() {
        for (kind, source, expected) in [
            (MountKind::Bind, "/var/run/docker.sock", true),
            (MountKind::Bind, "/run/docker.sock", true),
            (MountKind::Bind, "/var/run//docker.sock/", true),
            (MountKind::Volume, "/var/run/docker.sock", false),
            (MountKind::Bind, "/var/run", false),
            (MountKind::Bind, "/run/docker.sock.d", false),
            (MountKind::Bind, "run/docker.sock", false),
            (MountKind::Bind, "/srv/run/docker.sock", false),
            (MountKind::Bind, "", false),
        ] {
            assert_eq!(mount(kind, source).is_docker_socket(), expected, "{kind:?} {source}");
        }
        let others = [mount(MountKind::Bind, "/etc"), mount(MountKind::Volume, "data")];
        let mut mounts = others.to_vec();
        mounts.push(mount(MountKind::Bind, "/run/docker.sock"));
        let mut container = ContainerSpec { mounts, ..ContainerSpec::default() };
        container.replace_docker_socket("/s");
        assert_eq!(container.mounts[..2], others);
        assert_eq!(container.mounts[2], mount(MountKind::Bind, "/s"), "the target and options are unchanged");
    }

    // Promise: docker-socket
    #[test]
    fn service_setting_overrides_cluster_default() {
        use DockerSocket::{Engine, Swarm};
        for (service, cluster, expected) in [
            (None, None, Swarm),
            (None, Some(Swarm), Swarm),
            (None, Some(Engine), Engine),
            (Some(Engine), None, Engine),
            (Some(Engine), Some(Swarm), Engine),
            (Some(Swarm), Some(Engine), Swarm),
        ] {
            let host_access = HostAccess { docker_socket: service, ..HostAccess::default() };
            let container = ContainerSpec { host_access, ..ContainerSpec::default() };
            let mut task = testing::task();
            task.spec = Arc::new(TaskSpec { runtime: container.into(), ..TaskSpec::default() });
            task.inherited = cluster.map(|docker_socket| Arc::new(Inherited { docker_socket, ..Inherited::default() }));
            assert_eq!(task.docker_socket(), expected, "{service:?} {cluster:?}");
        }
    }
}
