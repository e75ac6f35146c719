//! Tests that locally built images run on a swarm that has no registry. The images are built on the "laptop", a test
//! host outside the swarm with its own Docker Engine.
//!
//! The steps share one cluster, and each continues from the state that the previous one left.

use super::check_contains;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::laptop::{Laptop, busybox};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, programs, wait};

/// If this variable is set, [`USES_CONTAINERD`] selects each engine's image store. Otherwise, the engines use their
/// default store.
const ENV_MIXED_STORES: &str = "SWARMLITE_TEST_MIXED_IMAGE_STORES";
/// Whether each engine uses the containerd image store. The first four entries are the nodes; the last is the laptop.
const USES_CONTAINERD: [bool; 5] = [true, false, false, true, true];
const MANAGERS: usize = 3;
/// The index of the worker that joins after the last push.
const LATE_NODE: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum upload size for deploying a one-line change. Resending the busybox layer (about 1 MB) would exceed it.
const SMALL_CHANGE_BYTES: u64 = 100_000;
/// The size of the layer whose push is interrupted.
const LARGE_LAYER_BYTES: u64 = 12 << 20;

const DEPLOY: &str = "stack deploy --build --wait -c shop.yml shop";
const SAVE_NOTE: &str = "with `docker save`";
const DOCKERFILE: &str = r#"FROM scratch AS release
COPY busybox /bin/busybox
ARG GREETING=default
ENV GREETING=$GREETING
CMD ["/bin/busybox", "sleep", "100000"]
COPY version /version

FROM release AS debug
ENV GREETING=debug
"#;
const STACK: &str = "services:
  web:
    build: {context: app, dockerfile: web.Dockerfile, args: {GREETING: hello}, target: release}
    stop_signal: SIGKILL
    deploy:
      mode: global
      placement: {constraints: [node.role==manager]}
      update_config: {monitor: 200ms, parallelism: 0}
";
const LOCAL_STACK: &str = "services:
  web:
    image: localhost/own:latest
    stop_signal: SIGKILL
    deploy:
      placement: {constraints: [node.hostname==manager1]}
      update_config: {monitor: 200ms}
";
/// Only the stage `tool` runs a program, and it has the builder's platform, so the build needs no emulator.
const MULTI_PLATFORM_STACK: &str = r#"services:
  web:
    build:
      context: app
      platforms: [linux/amd64, linux/arm64]
      network: none
      secrets: [{source: version, target: text}]
      additional_contexts: {base: "service:base", programs: app}
      dockerfile_inline: |
        FROM --platform=$$BUILDPLATFORM scratch AS tool
        COPY --from=programs busybox /busybox
        RUN --mount=type=secret,id=text ["/busybox", "cp", "/run/secrets/text", "/version"]
        FROM base
        COPY --from=tool /version /version
    stop_signal: SIGKILL
    deploy:
      mode: global
      placement: {constraints: [node.hostname!=manager1]}
      update_config: {monitor: 200ms, parallelism: 0}
  base:
    build: {context: app, dockerfile: web.Dockerfile, target: release}
    deploy: {replicas: 0}
secrets:
  version: {file: "a,b.txt"}
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn built_images_reach_every_node_without_a_registry() -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let is_mixed = std::env::var_os(ENV_MIXED_STORES).is_some();
    let mut engine_args = if is_mixed { mixed_store_args(dir.path())? } else { Vec::new() };
    let laptop_args = engine_args.pop().unwrap_or_default();
    let options = ClusterOptions {
        managers: MANAGERS,
        workers: 1,
        private_engines: true,
        engine_args,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start_daemons(options).await?;
    cluster.run_scenario(async |cluster| scenario(cluster, &laptop_args, is_mixed).await).await
}

async fn scenario(cluster: &mut Cluster, laptop_args: &[String], is_mixed: bool) -> Outcome<()> {
    cluster.nodes[0].init().await?;
    let ((manager_token, worker_token), remote) = (cluster.tokens().await?, cluster.nodes[0].control_addr());
    for node in &mut cluster.nodes[1..MANAGERS] {
        node.join(&remote, &manager_token).await?;
    }
    let mut laptop = Laptop::start(cluster, laptop_args).await?;
    let nodes = ["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"];
    let are_ready = |listed: &str| listed.matches("Ready Reachable").count() == MANAGERS - 1;
    Cli::swarmlite().until(&cluster.nodes[0], &nodes, "the managers are ready", are_ready).await?;
    if is_mixed {
        check_mixed_stores(cluster, &laptop).await?;
    }
    laptop.copy(&busybox()?, "app/busybox")?;
    laptop.write("app/web.Dockerfile", DOCKERFILE)?;
    laptop.write("shop.yml", STACK)?;

    deploy_and_roll_back(cluster, &laptop).await?;
    plan_and_failures_change_nothing(cluster, &laptop).await?;
    deploy_with_docker_save(cluster, &mut laptop).await?;
    list_and_remove(&cluster.nodes[1], &laptop).await?;
    redeploy_tag_rebuilt_on_manager(cluster, &laptop).await?;
    let reference = resume_interrupted_push(&cluster.nodes[0], &laptop).await?;
    join_after_power_cut(cluster, &laptop, &worker_token, &reference).await?;
    // Named contexts need a newer engine than Docker 20.10.
    if is_mixed {
        deploy_several_platforms(cluster, &mut laptop).await?;
        combine_platforms(cluster, &laptop).await?;
    }
    for node in &cluster.nodes {
        if let Some(line) = node.log().lines().find(|line| line.contains("retrying with all layers")) {
            return Err(format!("{} did not reuse its layers: {line}", node.name()));
        }
    }
    Ok(())
}

async fn deploy_and_roll_back(cluster: &Cluster, laptop: &Laptop) -> Outcome<()> {
    let manager = &cluster.nodes[0];
    log_step("a build uses the context, Dockerfile, arguments and target");
    laptop.write("app/version", "1")?;
    check_contains(&laptop.swarmlite(manager, "stack deploy -c shop.yml shop", 1).await?.stderr, "--build")?;
    let (output, sent) = laptop.count_sent(manager, DEPLOY).await?;
    check_lacks(&output.stderr, SAVE_NOTE)?;
    if sent <= SMALL_CHANGE_BYTES {
        return Err(output.report(&format!("expected the whole image, but counted only {sent} bytes")));
    }
    wait_shop_version(cluster, "hello 1").await?;

    log_step("an unchanged build restarts nothing");
    let before = snapshot(manager).await?;
    laptop.swarmlite(manager, DEPLOY, 0).await?;
    check_unchanged(manager, &before).await?;

    log_step("a changed build sends only the new layer, and can be rolled back");
    check_lacks(&deploy_change(cluster, laptop, "2").await?, SAVE_NOTE)?;
    laptop.swarmlite(manager, "stack rollback --wait shop", 0).await?;
    wait_shop_version(cluster, "hello 1").await
}

async fn plan_and_failures_change_nothing(cluster: &Cluster, laptop: &Laptop) -> Outcome<()> {
    let manager = &cluster.nodes[0];
    let before = snapshot(manager).await?;
    log_step("--plan pushes nothing");
    laptop.write("app/version", "3")?;
    let chunks = count_chunks(manager)?;
    let plan = laptop.swarmlite(manager, "stack deploy --build --plan -c shop.yml shop", 2).await?;
    if count_chunks(manager)? > chunks {
        return Err(plan.report("expected no upload"));
    }
    check_contains(&plan.stdout, "shop_web")?;
    check_unchanged(manager, &before).await?;

    log_step("a failing build leaves the stack untouched");
    laptop.write("app/web.Dockerfile", &DOCKERFILE.replace("COPY version", "COPY absent-file"))?;
    let error = laptop.swarmlite(manager, DEPLOY, 1).await?.stderr;
    for part in ["absent-file", "failed to build image shop-web", "Nothing was deployed"] {
        check_contains(&error, part)?;
    }
    check_unchanged(manager, &before).await?;
    laptop.write("app/web.Dockerfile", DOCKERFILE)?;

    log_step("a full disk on the manager leaves the stack untouched");
    let on_manager = |script: &str| -> Outcome<()> {
        let mut shell = cluster.private_engines[0].command(Path::new("sh"))?;
        programs::run(shell.args(["-ec", script, "sh"]).arg(manager.data_dir().join("images")))
    };
    // Replace the manager's image directory with a small tmpfs, so that it runs out of space. Copy the stored images
    // there first, so that the manager loses no data.
    on_manager("mkdir /run/small; mount -t tmpfs -o size=16m small /run/small")?;
    on_manager(r#"cp -a "$1/." /run/small; mount --bind /run/small "$1""#)?;
    let error = laptop.swarmlite(manager, DEPLOY, 1).await?.stderr;
    check_contains(&error, "failed to push image shop-web")?;
    check_contains(&error, "the disk is nearly full")?;
    on_manager(r#"umount --lazy "$1""#)?;
    check_unchanged(manager, &before).await
}

async fn deploy_with_docker_save(cluster: &Cluster, laptop: &mut Laptop) -> Outcome<()> {
    log_step("the CLI falls back to `docker save` if the engine cannot connect to it");
    let original = std::mem::replace(&mut laptop.namespace, cluster.network().namespace_path(LATE_NODE));
    let notes = deploy_change(cluster, laptop, "3").await?;
    laptop.namespace = original;
    check_contains(&notes, SAVE_NOTE)
}

async fn list_and_remove(manager: &Node, laptop: &Laptop) -> Outcome<()> {
    log_step("image ls shows copies and services, and image rm removes only unused images");
    let (cli, list) = (Cli::swarmlite(), ["image", "ls", "--format", "{{.Name}} {{.Copies}} {{.Services}}"]);
    cli.until(manager, &list, "all managers have a copy", |text| text.contains("shop-web:latest 3/3 shop_web")).await?;
    cli.fails(manager, &["image", "rm", "shop-web"], 1, "cannot remove image shop-web").await?;
    laptop.docker("build --tag unused:1 --target release --file app/web.Dockerfile app").await?;
    laptop.swarmlite(manager, "image push unused:1", 0).await?;
    check_contains(&cli.ok(manager, &list).await?, "unused:1")?;
    cli.ok(manager, &["image", "rm", "unused:1"]).await?;
    check_lacks(&cli.ok(manager, &list).await?, "unused:1")?;
    cli.fails(manager, &["image", "rm", "unused:1"], 1, "was not found in the swarm").await
}

async fn redeploy_tag_rebuilt_on_manager(cluster: &Cluster, laptop: &Laptop) -> Outcome<()> {
    log_step("a tag that is rebuilt on the manager's own engine is redeployed once");
    let (manager, engine) = (&cluster.nodes[0], cluster.private_engines[0].address());
    let build = format!("-H {engine} build --tag localhost/own --target release --file app/web.Dockerfile app");
    let deploy = "stack deploy --wait -c own.yml own";
    laptop.write("own.yml", LOCAL_STACK)?;
    for version in ["first", "second"] {
        laptop.write("app/version", version)?;
        laptop.docker(&build).await?;
        laptop.swarmlite(manager, deploy, 0).await?;
        wait_version(manager, "own_web", &format!("default {version}")).await?;
    }
    let before = snapshot(manager).await?;
    laptop.swarmlite(manager, deploy, 0).await?;
    check_unchanged(manager, &before).await
}

/// Interrupts a push and checks that a second push resumes it. Returns the image's reference, including its digest.
async fn resume_interrupted_push(manager: &Node, laptop: &Laptop) -> Outcome<String> {
    log_step("an interrupted push continues when it is repeated");
    laptop.write("large/Dockerfile", "FROM shop-web\nCOPY data /data\n")?;
    laptop.write_random("large/data", LARGE_LAYER_BYTES)?;
    laptop.docker("build --tag large:1 large").await?;
    // Kill the command after it has sent 9 MiB. A push has at most 6 MiB in flight, so the manager has stored some
    // chunks by then.
    laptop.kill_after_sending(manager, "image push large:1", LARGE_LAYER_BYTES * 3 / 4).await?;
    let listed = laptop.swarmlite(manager, "image ls", 0).await?.stdout;
    check_lacks(&listed, "large:1")?;
    check_contains(&listed, "<unfinished push: ")?;
    let (output, sent) = laptop.count_sent(manager, "image push large:1").await?;
    if sent >= LARGE_LAYER_BYTES {
        return Err(output.report(&format!("expected only the rest of the layer, but counted {sent} bytes")));
    }
    check_contains(&output.stdout, "large:1@sha256:")?;
    Ok(output.stdout.trim().to_owned())
}

async fn join_after_power_cut(cluster: &mut Cluster, laptop: &Laptop, token: &str, reference: &str) -> Outcome<()> {
    log_step("the manager that received the push loses power; docker pins the digest; a new node gets the image");
    cluster.cut_power(0);
    let leader = cluster.leader_among(&[1, 2]).await?;
    let (remote, host) = (cluster.nodes[leader].control_addr(), cluster.nodes[leader].host());
    cluster.nodes[LATE_NODE].join(&remote, token).await?;
    let create = format!("-H {host} service create --detach --name late --constraint node.role==worker large:1");
    check_lacks(&laptop.docker(&create).await?.stderr, "could not be accessed")?;
    let service = cluster.nodes[leader].api().get("/services/late").await?;
    check_contains(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].to_string(), reference)?;
    wait_version(&cluster.nodes[LATE_NODE], "late", "hello 3").await
}

async fn deploy_several_platforms(cluster: &mut Cluster, laptop: &mut Laptop) -> Outcome<()> {
    let buildx = programs::from_conda_forge("docker-buildx", "0.34")?.join("docker-buildx");
    laptop.copy(&buildx, ".docker/cli-plugins/docker-buildx")?;
    laptop.write("multi.yml", MULTI_PLATFORM_STACK)?;
    let (cli, deploy) = (Cli::swarmlite(), "stack deploy --build --wait -c multi.yml multi");
    for store in ["containerd", "classic"] {
        log_step(&format!("the {store} store builds two platforms, with a secret, contexts and an inline Dockerfile"));
        let manager = &cluster.nodes[2];
        laptop.write("a,b.txt", store)?;
        laptop.swarmlite(manager, deploy, 0).await?;
        for node in &cluster.nodes[1..] {
            wait_version(node, "multi_web", &format!("default {store}")).await?;
        }
        let listed = cli.ok(manager, &["image", "ls", "--format", "{{.Name}} {{.Platform}}"]).await?;
        check_contains(&listed, "multi-web:latest linux/amd64,linux/arm64")?;
        check_lacks(&cli.ok(manager, &["secret", "ls"]).await?, "multi_version")?;
        check_lacks(&laptop.swarmlite(manager, deploy, 0).await?.stdout, "Updating service")?;
        // The second round builds on a node's engine, which has the classic store. The second swap undoes the first.
        std::mem::swap(&mut laptop.engine, &mut cluster.private_engines[1]);
    }
    Ok(())
}

async fn combine_platforms(cluster: &Cluster, laptop: &Laptop) -> Outcome<()> {
    log_step("an image for another platform is rejected, unless it is combined with one that the nodes can run");
    let manager = &cluster.nodes[2];
    laptop.write("app/version", "combined")?;
    for platform in ["amd64", "arm64"] {
        let flags = format!("--platform linux/{platform} --tag part:{platform}");
        laptop.docker(&format!("build {flags} --target release --file app/web.Dockerfile app")).await?;
    }
    check_contains(&laptop.swarmlite(manager, "image push part:arm64", 1).await?.stderr, "build it for linux/amd64")?;
    laptop.swarmlite(manager, "image push --combine both:1 part:arm64 part:amd64", 0).await?;
    laptop.swarmlite(manager, "service create --detach --name both --constraint node.role==worker both:1", 0).await?;
    wait_version(&cluster.nodes[LATE_NODE], "both", "default combined").await
}

/// Deploys a new version, checks that the base layer is not sent, and returns the command's standard error.
async fn deploy_change(cluster: &Cluster, laptop: &Laptop, version: &str) -> Outcome<String> {
    laptop.write("app/version", version)?;
    let (output, sent) = laptop.count_sent(&cluster.nodes[0], DEPLOY).await?;
    if sent > SMALL_CHANGE_BYTES {
        return Err(output.report(&format!("expected only the new layer, but counted {sent} bytes")));
    }
    wait_shop_version(cluster, &format!("hello {version}")).await?;
    Ok(output.stderr)
}

async fn wait_shop_version(cluster: &Cluster, expected: &str) -> Outcome<()> {
    for node in cluster.managers() {
        wait_version(node, "shop_web", expected).await?;
    }
    Ok(())
}

/// Waits until the service's container on a node has the expected greeting and version.
async fn wait_version(node: &Node, service: &str, expected: &str) -> Outcome<()> {
    let (docker, filter) = (Cli::docker(), format!("label=com.docker.swarm.service.name={service}"));
    let script = "echo $GREETING $(/bin/busybox cat /version)";
    wait::until_command(&format!("{} runs {service} with {expected:?}", node.name()), TIMEOUT, || async {
        let id = docker.ok(node, &["ps", "--quiet", "--filter", &filter]).await?;
        check_contains(&docker.ok(node, &["exec", id.trim(), "/bin/busybox", "sh", "-c", script]).await?, expected)
    })
    .await
}

/// Returns the services' specs, the current tasks and the pushed images, as sorted lines.
async fn snapshot(manager: &Node) -> Outcome<String> {
    let mut lines = Vec::new();
    let (services, tasks) = (manager.api().get("/services").await?, manager.api().get("/tasks").await?);
    lines.extend(services.as_array().into_iter().flatten().map(|service| service["Spec"].to_string()));
    let current = tasks.as_array().into_iter().flatten().filter(|task| task["DesiredState"] == "running");
    lines.extend(current.map(|task| format!("task {} {}", task["ID"], task["Status"]["State"])));
    let images = Cli::swarmlite().ok(manager, &["image", "ls", "--format", "image {{.Name}} {{.ID}}"]).await?;
    lines.extend(images.lines().map(String::from));
    lines.sort();
    Ok(lines.join("\n"))
}

async fn check_unchanged(manager: &Node, before: &str) -> Outcome<()> {
    let after = snapshot(manager).await?;
    if after == before { Ok(()) } else { Err(format!("the swarm changed from:\n{before}\nto:\n{after}")) }
}

fn count_chunks(manager: &Node) -> Outcome<usize> {
    std::fs::read_dir(manager.data_dir().join("images")).map(Iterator::count).map_err(|error| error.to_string())
}

fn check_lacks(text: &str, part: &str) -> Outcome<()> {
    if text.contains(part) { Err(format!("{part:?} is unexpected in:\n{text}")) } else { Ok(()) }
}

/// Writes the engines' configuration files to `dir`, and returns each engine's arguments.
fn mixed_store_args(dir: &Path) -> Outcome<Vec<Vec<String>>> {
    let mut args = Vec::new();
    for uses_containerd in USES_CONTAINERD {
        let path = dir.join(format!("containerd-{uses_containerd}.json"));
        let config = serde_json::json!({ "features": { "containerd-snapshotter": uses_containerd } });
        std::fs::write(&path, config.to_string()).map_err(|error| error.to_string())?;
        args.push(vec![format!("--config-file={}", path.display())]);
    }
    Ok(args)
}

/// Checks that each engine uses the configured image store. An old engine ignores the setting without an error.
async fn check_mixed_stores(cluster: &Cluster, laptop: &Laptop) -> Outcome<()> {
    for (engine, uses_containerd) in cluster.private_engines.iter().chain([&laptop.engine]).zip(USES_CONTAINERD) {
        let status = engine.api().get("/info").await?["DriverStatus"].to_string();
        if status.contains("io.containerd.snapshotter") != uses_containerd {
            return Err(format!("the engine at {} uses the wrong image store: {status}", engine.address()));
        }
    }
    Ok(())
}
