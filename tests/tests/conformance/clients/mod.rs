//! What people run on and beside a swarm, unmodified: stack files, Traefik with certificates, and who watches a swarm by its API.

mod authority;
mod https;
mod registry;
mod routes;
mod stacks;
mod traefik;
mod traefik_oracle;
mod watchers;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use swarmlite_tests::engines::PrivateEngine;
use swarmlite_tests::{Api, Cli, Cluster, Options, Outcome, image, wait};

/// For services to run, and for others to notice it.
const SOON: Duration = Duration::from_secs(60);

/// A manager and a worker, each on a machine of its own.
fn two_machines() -> Options {
    Options { managers: 1, workers: 1, machines: true, ..Options::default() }
}

/// A container that somebody has started on the first machine, on a network of the swarm: programs run beside it, in its network namespace.
/// Returns where that is.
async fn beside(cluster: &Cluster, network: &str) -> Outcome<PathBuf> {
    let (docker, manager, machine) = (Cli::docker(), &cluster.nodes[0], &cluster.machines[0]);
    docker.ok(manager, &["run", "--detach", "--name", "beside", "--network", network, image::WEB_1, "sleep"]).await?;
    let sandbox = ["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", "beside"];
    inside(machine, docker.ok(manager, &sandbox).await?.trim())
}

/// A machine's file, as this one sees it.
fn inside(machine: &PrivateEngine, path: &str) -> Outcome<PathBuf> {
    Ok(PathBuf::from(format!("/proc/{}/root{path}", machine.dockerd()?)))
}

/// Gives the test image another name, so that a stack file finds what it names.
async fn name_image(engine: &Api, name: &str) -> Outcome<()> {
    let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
    let path = format!("/images/{}/tag?repo={repository}&tag={tag}", image::WEB_1);
    engine.post(&path, &serde_json::Value::Null).await?;
    Ok(())
}

/// Waits until all services of a stack run.
async fn runs(cluster: &Cluster, stack: &str) -> Outcome<()> {
    let services = ["stack", "services", "--format", "{{.Name}} {{.Replicas}}", stack];
    wait::until(&format!("{stack} runs"), SOON, || async {
        let listed = Cli::docker().ok(&cluster.nodes[0], &services).await?;
        let is_whole = |line: &str| {
            let counts = line.split_whitespace().nth(1).and_then(|counts| counts.split_once('/'));
            counts.is_some_and(|(running, wanted)| running == wanted && wanted != "0")
        };
        if !listed.is_empty() && listed.lines().all(is_whole) { Ok(()) } else { Err(listed) }
    })
    .await
}

/// A program in such a place.
fn command(at: &Path, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", at.display())).arg(program).env_remove("DOCKER_HOST");
    command
}

/// What a web server there answers.
fn curl(at: &Path, dir: &Path, words: &[&str]) -> Outcome<String> {
    let mut curl = command(at, Path::new("curl"));
    curl.args(["--silent", "--show-error", "--fail", "--max-time", "5"]).args(words).current_dir(dir);
    let output = curl.output().map_err(|error| format!("cannot run curl: {error}"))?;
    let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(said(&output.stdout)) } else { Err(said(&output.stderr)) }
}
