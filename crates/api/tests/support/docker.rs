//! Runs the real `docker` CLI against a test API server on a Unix socket.

use super::{World, manager};
use model::Role;

/// A `docker` CLI connected to the socket of a swarm with one manager and one worker.
pub struct DockerCli {
    pub world: World,
    socket: String,
    _dir: tempfile::TempDir,
}

// === impl DockerCli ===

impl DockerCli {
    pub async fn start() -> DockerCli {
        let docker = tokio::process::Command::new("docker").arg("--version").output().await;
        docker.expect("these tests need the docker CLI: install Debian's docker.io, or run `cargo xtask test`");
        let world = manager().await;
        world.add_node(2, Role::Worker).await;
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("api.sock");
        world.listen(&path);
        DockerCli { world, socket: format!("unix://{}", path.display()), _dir: dir }
    }

    /// Runs `docker` with whitespace-separated arguments. Returns whether it succeeded, and its combined output.
    pub async fn run(&self, args: &str) -> (bool, String) {
        let run = tokio::process::Command::new("docker")
            .args(["-H", &self.socket])
            .args(args.split_whitespace())
            .env("DOCKER_CONFIG", "/nonexistent")
            .output();
        let output =
            tokio::time::timeout(std::time::Duration::from_secs(60), run).await.expect("no timeout").expect("run");
        let text = [output.stdout, output.stderr].map(|b| String::from_utf8_lossy(&b).into_owned()).concat();
        (output.status.success(), text)
    }

    #[track_caller]
    pub fn expect_success((ok, text): (bool, String)) -> String {
        assert!(ok, "{text}");
        text
    }
}
