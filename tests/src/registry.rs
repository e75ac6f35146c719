//! Runs Debian's image registry on a test host, without TLS or passwords.

use crate::programs::{self, BackgroundProcess};
use crate::{Cluster, Outcome, wait};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

const PORT: u16 = 5000;
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the arguments with which an engine accepts the registry.
pub fn engine_args() -> Vec<String> {
    vec!["--insecure-registry=10.213.0.0/16".into()]
}

/// Returns the registry's address, which is on the first host.
pub fn address(cluster: &Cluster) -> SocketAddr {
    cluster.nodes[0].socket_addr(PORT)
}

/// Starts the registry with its files in `dir`, and waits until it responds.
pub async fn start(cluster: &Cluster, dir: &Path) -> Outcome<BackgroundProcess> {
    let (program, address) = (programs::from_debian("docker-registry")?.join("docker-registry"), address(cluster));
    let config =
        format!("version: 0.1\nstorage: {{filesystem: {{rootdirectory: images}}}}\nhttp: {{addr: '{address}'}}");
    std::fs::write(dir.join("registry.yml"), config).map_err(|error| error.to_string())?;
    let mut command = cluster.network().command(0, &program);
    let registry = BackgroundProcess::start("registry", dir, command.args(["serve", "registry.yml"]))?;
    let ready = wait::until("the registry responds", START_TIMEOUT, || cluster.fetch(address, "/v2/")).await;
    ready.map_err(|error| format!("{error}\n{}", registry.log_tail()))?;
    Ok(registry)
}
