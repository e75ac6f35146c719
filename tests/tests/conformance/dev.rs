//! Tests a `swarmlite dev` cluster on the host's Docker Engine. The cluster's networks and published ports must behave
//! like those of a multi-host swarm.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use swarmlite_tests::engine::Engine;
use swarmlite_tests::node::binary;
use swarmlite_tests::{Cli, Outcome, http, image, panics, wait};

/// How long tasks may take to start and respond.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A development cluster, which is shut down on drop.
struct DevCluster {
    dir: tempfile::TempDir,
    engine: String,
}

impl DevCluster {
    async fn run(&self, args: &[&str]) -> Outcome<String> {
        let dir = self.dir.path().to_string_lossy().into_owned();
        run_ok(&Cli::swarmlite(), &self.engine, &[&["dev", "--dir", &dir], args].concat()).await
    }

    async fn swarmlite(&self, args: &[&str]) -> Outcome<String> {
        let socket = self.dir.path().join("manager1/swarmlite.sock");
        run_ok(&Cli::swarmlite(), &format!("unix://{}", socket.display()), args).await
    }

    async fn docker(&self, args: &[&str]) -> Outcome<String> {
        run_ok(&Cli::docker(), &self.engine, args).await
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        let mut down = Command::new(binary());
        // Clean up after a failed test. Ignore errors, because a passing test has already shut the cluster down.
        let _ = down.arg("dev").arg("--dir").arg(self.dir.path()).arg("down").stderr(Stdio::null()).status();
    }
}

async fn run_ok(cli: &Cli, host: &str, args: &[&str]) -> Outcome<String> {
    let done = cli.run_at(host, args, "").await?;
    if done.code == 0 { Ok(done.stdout) } else { Err(done.report("expected success")) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn dev_cluster_has_networks_and_published_ports() -> Outcome<()> {
    let engine = Engine::find().await?;
    image::ensure(&engine.api).await?;
    let dev = DevCluster { dir: tempfile::tempdir().map_err(|error| error.to_string())?, engine: engine.host.clone() };
    dev.run(&["up", "--managers", "1", "--workers", "1", "--docker-host", &engine.host]).await?;
    dev.swarmlite(&["network", "create", "-d", "overlay", "front"]).await?;
    let web = ["--name", "web", "--replicas", "2", "--network", "front", "--publish", "8097:80", image::WEB_1];
    dev.swarmlite(&[&["service", "create", "--quiet"][..], &web].concat()).await?;
    dev.swarmlite(&["service", "create", "--quiet", "--name", "client", "--network", "front", image::WEB_1, "sleep"])
        .await?;

    // Every node serves the published port, including for tasks on the other node.
    let addresses = dev.run(&["ls"]).await?;
    let addresses: Vec<&str> = addresses.split_whitespace().filter(|word| word.starts_with("127.0.")).collect();
    assert_eq!(addresses.len(), 2, "{addresses:?}");
    for address in addresses {
        let published = format!("{address}:8097");
        wait::until("the published port responds", TIMEOUT, || http::fetch(&published)).await?;
    }
    let client = dev.docker(&["ps", "--quiet", "--filter", "label=com.docker.swarm.service.name=client"]).await?;
    let send_requests = || async { dev.docker(&["exec", client.trim(), "/web", "ask", "web", "80", "4"]).await };
    let responses = wait::until_command("the service name resolves", TIMEOUT, send_requests).await?;
    assert_eq!(responses.lines().count(), 4, "{responses}");

    panics::check_dev_cluster(dev.dir.path())?;
    dev.run(&["down"]).await?;
    let left = dev.docker(&["network", "ls"]).await?;
    assert!(!left.contains("swarmlite"), "{left}");
    assert!(!Path::new("/run/docker/plugins/swarmlite.sock").exists(), "the data path process should have exited");
    Ok(())
}
