//! Tests `docker stack` with the stack files from a blog post ("Docker Swarm, Traefik, Let's Encrypt en Portainer",
//! 2019), and with a file that covers the remaining features.

use super::super::check_contains;
use super::{tag_test_image, two_hosts, wait_stack_running};
use std::path::Path;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Cli, Cluster, Engine, Node, Outcome, engine::TASK_LABEL, wait};

/// The blog's stacks. The test corrects two errors that `docker` itself rejects: `web.yml` starts with two extra
/// spaces, and `traefik.yml` sets `replicas` for a global service.
const BLOG_STACKS: [(&str, &str); 3] = [
    ("proxy", include_str!("traefik.yml")),
    ("portainer", include_str!("portainer.yml")),
    ("web", include_str!("web.yml")),
];
const IMAGES: [&str; 4] = ["traefik:1.7.13", "portainer/agent", "portainer/portainer", "marcoippel/web:0.1"];
const APP: &str = include_str!("app.yml");
/// The arguments for every deployment.
const DEPLOY: [&str; 4] = ["stack", "deploy", "--with-registry-auth", "--prune"];

// Promise: client-stack
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn docker_stack_deploys_updates_and_removes_stacks() -> Outcome<()> {
    let cluster = Cluster::start(two_hosts()).await?;
    cluster.run_scenario(async |cluster| scenario(cluster).await).await
}

async fn scenario(cluster: &Cluster) -> Outcome<()> {
    let docker = Cli::docker().with_env("DOMAIN", "swarm.test").with_env("EMAIL", "ops@swarm.test");
    let manager = &cluster.nodes[0];
    for host_engine in &cluster.private_engines {
        for image in IMAGES {
            tag_test_image(&host_engine.api(), image).await?;
        }
    }
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let put = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).map_err(|error| error.to_string());
    put("htpasswd", "admin:x")?;
    for (stack, file) in BLOG_STACKS {
        log_step(&format!("docker stack deploy {stack}"));
        put(stack, &file.replace("      replicas: 1\n", "").replace("  version:", "version:"))?;
        deploy(&docker, manager, dir.path(), stack, &[]).await?;
        wait_stack_running(cluster, stack).await?;
    }
    check_contains(&docker.ok(manager, &["stack", "ls", "--format", "{{.Name}} {{.Services}}"]).await?, "portainer 2")?;

    log_step("deploy a stack with all features; deploying it again restarts nothing");
    docker.run_with(manager, &["secret", "create", "shared", "-"], "theirs").await?;
    put("app", APP)?;
    put("key", "old")?;
    put("site.conf", "old")?;
    let waiting = ["--detach=false", "--resolve-image", "never"];
    deploy(&docker, manager, dir.path(), "app", &waiting).await?;
    wait_stack_running(cluster, "app").await?;
    let before = tasks(&docker, manager, "app").await?;
    for flags in [&waiting[..], &["--detach=false"]] {
        deploy(&docker, manager, dir.path(), "app", flags).await?;
        check_equal(&before, &tasks(&docker, manager, "app").await?)?;
    }

    log_step("update a config and a secret in place (Docker Swarm would require new names)");
    put("key", "new")?;
    put("site.conf", "new")?;
    deploy(&docker, manager, dir.path(), "app", &waiting).await?;
    let config = ["config", "inspect", "--format", "{{printf \"%s\" .Spec.Data}}", "app_site"];
    check_contains(&docker.ok(manager, &config).await?, "new")?;
    wait::until("all containers have the new data", super::TIMEOUT, || check_new_files(cluster)).await?;
    let is_backend = |line: &&str| line.contains("backend");
    let after = tasks(&docker, manager, "app").await?;
    let backend = |tasks: &str| tasks.lines().filter(is_backend).collect::<Vec<_>>().join("\n");
    check_equal(&backend(&before), &backend(&after))?;

    log_step("--prune removes services that are no longer in the file");
    let (head, rest) = APP.split_once("  backend:").ok_or("app.yml has no backend service")?;
    let (_, tail) = rest.split_once("\nnetworks:").ok_or("app.yml has no networks after the backend")?;
    put("app", &format!("{head}\nnetworks:{tail}"))?;
    let output = deploy(&docker, manager, dir.path(), "app", &waiting).await?;
    check_contains(&output, "Removing service app_backend")?;

    log_step("docker stack rm");
    docker.ok(manager, &["stack", "rm", "web", "portainer", "app", "proxy"]).await?;
    for list in [["service", "ls", "-q"], ["config", "ls", "-q"], ["stack", "ls", "--format={{.Name}}"]] {
        check_equal("", docker.ok(manager, &list).await?.trim())?;
    }
    let networks = ["network", "ls", "--filter", "scope=swarm", "--format", "{{.Name}}"];
    check_equal("ingress", docker.ok(manager, &networks).await?.trim())?;
    // The new network reuses the subnet of a removed network. It must work even though the removed network's containers
    // are still stopping.
    docker.ok(manager, &["network", "create", "--driver", "overlay", "--attachable", "next"]).await?;
    super::attach_sandbox(cluster, "next").await.map(drop)
}

/// Deploys the file that has the same name as the stack.
pub(super) async fn deploy(docker: &Cli, manager: &Node, dir: &Path, stack: &str, flags: &[&str]) -> Outcome<String> {
    let file = dir.join(stack).display().to_string();
    let args = [&DEPLOY[..], flags, &["--compose-file", &file, stack]].concat();
    docker.ok(manager, &args).await
}

/// Returns the stack's tasks whose desired state is running, sorted.
pub(super) async fn tasks(docker: &Cli, manager: &Node, stack: &str) -> Outcome<String> {
    let running = ["stack", "ps", "--filter", "desired-state=running", "--format", "{{.Name}} {{.ID}}", stack];
    let listed = docker.ok(manager, &running).await?;
    let mut lines: Vec<&str> = listed.lines().collect();
    lines.sort_unstable();
    Ok(lines.join("\n"))
}

pub(super) fn check_equal(expected: &str, found: &str) -> Outcome<()> {
    if expected == found { Ok(()) } else { Err(format!("expected\n{expected}\nbut got\n{found}")) }
}

/// Checks that every container of the web service has the new data.
async fn check_new_files(cluster: &Cluster) -> Outcome<()> {
    let docker = Cli::docker();
    for host_engine in &cluster.private_engines {
        let containers = Engine::at(&host_engine.address()).await?.containers(TASK_LABEL).await?;
        for container in containers.iter().filter(|c| c.name.starts_with("app_web") && c.state == "running") {
            let command = ["exec", &container.id, "/web", "look", "/run/secrets/the-key", "/etc/site.conf"];
            let result = docker.run_at(&host_engine.address(), &command, "").await?;
            if result.stdout.matches(" new\n").count() != 2 {
                return Err(result.report("expected the new files"));
            }
        }
    }
    Ok(())
}
