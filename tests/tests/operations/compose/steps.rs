//! Runs the functions of a test's `steps.sh` on a host outside the swarm that has Docker Compose.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::shop::source;
use swarmlite_tests::{Cluster, Outcome, image, node, programs};
use tempfile::TempDir;

/// The variable in which `cargo xtask` passes the directory of buildx.
const ENV_PLUGINS: &str = "SWARMLITE_TEST_PLUGINS";
/// Debian's release of Compose is too old to have `pre_start`.
const COMPOSE_VERSION: &str = "5.5.1";
const STEP_TIMEOUT: Duration = Duration::from_secs(900);

/// A script, with the host and the directories that it uses.
pub(super) struct Steps {
    pub(super) laptop: Laptop,
    script: PathBuf,
    shared: TempDir,
    hidden: TempDir,
}

/// Downloads Docker Compose, and returns its path.
pub(super) fn compose_binary() -> Outcome<PathBuf> {
    Ok(programs::from_conda_forge("docker-compose", COMPOSE_VERSION)?.join("docker-compose"))
}

/// Returns the file system of a Debian image with these packages.
pub(super) fn base_image(packages: &str) -> Outcome<PathBuf> {
    const SCRIPT: &str = "image/debian-build.sh";
    let hash = image::hash(&format!("{packages}{}", read(SCRIPT)?));
    let dir = programs::fetch(&format!("debian-image-{hash}"), |into| {
        programs::run(Command::new("sh").arg(source(SCRIPT)).args(["trixie", packages]).current_dir(into))
    })?;
    Ok(dir.join("layer.tar"))
}

/// Reads a file whose path is relative to the `tests` directory.
pub(super) fn read(path: &str) -> Outcome<String> {
    std::fs::read_to_string(source(path)).map_err(|error| format!("failed to read {path}: {error}"))
}

/// Returns the lines that are neither empty nor comments.
pub(super) fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

// === impl Steps ===

impl Steps {
    /// Starts the host for the script in `tests/compose/DIRECTORY`.
    pub(super) async fn start(cluster: &Cluster, directory: &str) -> Outcome<Self> {
        Self::start_with(cluster, directory, &[]).await
    }

    /// Also passes arguments to the host's `dockerd`.
    pub(super) async fn start_with(cluster: &Cluster, directory: &str, engine_args: &[String]) -> Outcome<Self> {
        let plugins = std::env::var(ENV_PLUGINS).map_err(|_| "no buildx: run `cargo xtask test compose` as root")?;
        let mut laptop = Laptop::start(cluster, engine_args).await?;
        laptop.timeout = STEP_TIMEOUT;
        laptop.copy(&Path::new(&plugins).join("docker-buildx"), ".docker/cli-plugins/docker-buildx")?;
        laptop.copy(&compose_binary()?, ".docker/cli-plugins/docker-compose")?;
        let shared = tempfile::tempdir().map_err(|error| error.to_string())?;
        // Each test host has its own `/run`.
        let hidden = tempfile::tempdir_in("/run").map_err(|error| error.to_string())?;
        Ok(Self { laptop, script: source(&format!("compose/{directory}/steps.sh")), shared, hidden })
    }

    /// Calls a function that must succeed, and returns its standard output.
    pub(super) async fn run(&self, cluster: &Cluster, call: &[&str]) -> Outcome<String> {
        let engines: Vec<String> = cluster.private_engines.iter().map(PrivateEngine::address).collect();
        let (server, engine) = (&cluster.nodes[engines.len() - 1], &cluster.private_engines[engines.len() - 1]);
        let mut command = self.laptop.command(Path::new("bash"), "");
        command.arg(&self.script).args(call);
        command.env("SWARMLITE", node::binary()).env("MANAGER", cluster.nodes[0].host());
        command.env("WORK", self.shared.path()).env("LAPTOP", self.hidden.path());
        command.env("ENGINES", engines.join(" ")).env("HOST_DATA", engine.host_data());
        command.env("SERVER_NAME", server.name()).env("SERVER_ADDRESS", &server.address);
        command.env("SERVER_PID", engine.dockerd_pid()?.to_string());
        Ok(self.laptop.run_command(command, format!("steps.sh {}", call.join(" ")), 0).await?.stdout)
    }
}
