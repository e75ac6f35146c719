//! Deploys a stack whose images are in a private registry that requires a password.

use super::super::check_contains;
use super::stacks::{check_equal, deploy, tasks};
use super::{TIMEOUT, command_in, two_hosts, wait_stack_running};
use std::path::Path;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::programs::{BackgroundProcess, from_debian};
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

/// The registry's configuration. Each host runs a registry on its loopback address, which engines trust without TLS.
const CONFIG: &str = "{version: 0.1, storage: {filesystem: {rootdirectory: images}}, http: {addr: '127.0.0.1:5000'},
    auth: {htpasswd: {realm: test, path: users}}}";
/// The user `u` with the password `pw`.
const USERS: &str = "u:$2b$05$abcdefghijklmnopqrstuuHIrMEWpUCQe2YqFR3sXwQ75u4od..9q";
const IMAGE: &str = "127.0.0.1:5000/web:1";
const STACK: &str = "{version: '3.8', services: {web: {image: '127.0.0.1:5000/web:1', \
                     deploy: {mode: global, update_config: {monitor: 200ms, parallelism: 0}}}}}";

// Promise: client-registry
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn stack_deploy_resolves_private_registry_images() -> Outcome<()> {
    let program = from_debian("docker-registry")?.join("docker-registry");
    let cluster = Cluster::start(two_hosts()).await?;
    cluster.run_scenario(async |cluster| scenario(cluster, &program).await).await
}

async fn scenario(cluster: &Cluster, program: &Path) -> Outcome<()> {
    let (dir, manager) = (tempfile::tempdir().map_err(|error| error.to_string())?, &cluster.nodes[0]);
    for (name, text) in [("registry.yml", CONFIG), ("users", USERS), ("app", STACK)] {
        std::fs::write(dir.path().join(name), text).map_err(|error| error.to_string())?;
    }
    let registry = |host: usize| {
        let mut registry = command_in(&cluster.network().namespace_path(host), program);
        BackgroundProcess::start(&format!("registry{host}"), dir.path(), registry.args(["serve", "registry.yml"]))
    };
    let _registries = (registry(0)?, registry(1)?);
    let docker = Cli::docker().with_env("DOCKER_CONFIG", &dir.path().join("docker").to_string_lossy());
    wait::until("the registry accepts the password", TIMEOUT, || async {
        docker.ok(manager, &["login", "--username", "u", "--password", "pw", "127.0.0.1:5000"]).await
    })
    .await?;
    let push = async |image: &str| -> Outcome<()> {
        for args in [&["tag", image, IMAGE][..], &["push", "--quiet", IMAGE], &["rmi", IMAGE]] {
            docker.ok(manager, args).await?;
        }
        Ok(())
    };
    push(image::WEB_1).await?;

    log_step("both nodes pull the image with the credentials");
    let redeploy = async |resolve: &str| {
        deploy(&docker, manager, dir.path(), "app", &["--detach=false", "--resolve-image", resolve]).await?;
        wait_stack_running(cluster, "app").await?;
        tasks(&docker, manager, "app").await
    };
    let before = redeploy("always").await?;
    let image = ["service", "inspect", "--format", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", "app_web"];
    let pinned = docker.ok(manager, &image).await?;
    check_contains(&pinned, "web:1@sha256:")?;

    log_step("the tag moves to a new image; tasks are updated only with --resolve-image always");
    check_equal(&before, &redeploy("always").await?)?;
    push(image::WEB_2).await?;
    check_equal(&before, &redeploy("changed").await?)?;
    if redeploy("always").await? == before || docker.ok(manager, &image).await? == pinned {
        return Err("expected the new image to run".into());
    }
    Ok(())
}
