//! Kills the CLI and the leader in each phase of a stack's backup, restore, rollback with data and move, and restores host
//! paths.

use crate::support::process_dir;
use crate::support::{ensure, hosts, items, run, text, use_directory_repository, volume_file};
use serde_json::Value;
use std::fs;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step};
use swarmlite_tests::{Cli, Cluster, Outcome, volumes, wait};
use swarmlite_tests::{Engine, programs};

const VOLUMES: [&str; 2] = ["shop_rows", "shop_uploads"];
const PHASES: [&str; 7] = ["preparing", "copying", "stopping", "finalizing", "activating", "cleaning-up", "finished"];
const OPERATION_TIMEOUT: Duration = Duration::from_secs(180);

// Promise: backup-points
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn stack_ends_wholly_old_or_wholly_new() -> Outcome<()> {
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(3, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            use_directory_repository(&cluster.nodes[0], repository.path()).await?;
            deploy(cluster, "old", "").await?;
            write(cluster, "old").await?;
            for phase in ["preparing", "copying", "cleaning-up"] {
                interrupt(cluster, "backup run shop", phase).await?;
                expect(cluster, "old", "old").await?;
            }
            for phase in ["preparing", "copying", "stopping", "activating", "cleaning-up"] {
                write(cluster, "new").await?;
                interrupt(cluster, "backup restore --force shop", phase).await?;
                expect(cluster, "old", "old").await?;
            }
            for phase in ["preparing", "copying", "stopping", "activating", "cleaning-up"] {
                deploy(cluster, "new", "--backup").await?;
                write(cluster, "new").await?;
                interrupt(cluster, "rollback --with-data --yes shop", phase).await?;
                expect(cluster, "old", "old").await?;
            }
            interrupt(cluster, "backup undo --force shop", "activating").await?;
            expect(cluster, "new", "new").await?;
            for phase in &PHASES[..6] {
                let source = cluster.nodes[home(cluster).await?].name();
                interrupt(cluster, &format!("node update --availability drain {source}"), phase).await?;
                expect(cluster, "new", "new").await?;
                ensure(cluster.nodes[home(cluster).await?].name() != source, "the stack has not moved")?;
                run(&cluster.nodes[0], &format!("node update --availability active {source}")).await?;
                run(&cluster.nodes[0], &format!("volume rm --stale {}", VOLUMES.join(" "))).await?;
            }
            Ok(())
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn host_paths_are_restored_in_place_and_after_the_loss_of_their_node() -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (root, cluster) = (dir.path().display(), Cluster::start(hosts(1, 1)).await?);
    let file = format!(
        "services:
  db: {{image: 'localhost/swarmlite-web:1', init: true, volumes: ['{root}/srv/db:/data']}}
  web: {{image: 'localhost/swarmlite-web:1', init: true, volumes: ['{root}/srv/app:/app', 'media:/data']}}
volumes:
  media: {{driver_opts: {{type: none, o: bind, device: '{root}/srv/app/media'}}}}
"
    );
    let shell = |cluster: &Cluster, node: usize, script: &str| {
        programs::run(
            cluster.private_engines[node].command("sh".as_ref())?.args(["-ec", &format!("cd {root}; {script}")]),
        )
    };
    let fill = |cluster: &Cluster, text: &str| {
        shell(
            cluster,
            1,
            &format!("mkdir -p srv/db srv/app/media; printf {text} | tee srv/db/file >srv/app/media/file"),
        )
    };
    cluster
        .run_scenario(async |cluster| {
            // Each host gets its own `srv`.
            (0..2).try_for_each(|node| {
                shell(cluster, node, &format!("mkdir -p srv own{node}; mount --bind own{node} srv"))
            })?;
            fill(cluster, "old")?;
            let deployed = Cli::swarmlite()
                .run_with(&cluster.nodes[0], &["deploy", "--resolve-image=never", "-c", "-", "shop"], &file)
                .await?;
            ensure(deployed.code == 0, deployed.report("expected success"))?;
            run(&cluster.nodes[0], &format!("backup setup --recovery-file {root}/recovery.env {root}/repository"))
                .await?;
            fill(cluster, "new")?;
            for (command, content) in [("restore", "old"), ("undo", "new")] {
                volumes::current_node(cluster, &cluster.nodes[0].api(), "shop_media").await?;
                run(&cluster.nodes[0], &format!("backup {command} --force shop")).await?;
                expect_in_containers(cluster, 1, content).await?;
            }

            log_step("restoring after the loss of the node");
            volumes::current_node(cluster, &cluster.nodes[0].api(), "shop_media").await?;
            cluster.cut_power(1);
            let (manager, path) = (&cluster.nodes[0], format!("/nodes/{}", cluster.nodes[1].id));
            wait::until("the node is down", 2 * READY_TIMEOUT, || async {
                ensure(manager.api().get(&path).await?["Status"]["State"] == "down", "it is not")
            })
            .await?;
            run(manager, "backup restore --force shop").await?;
            expect_in_containers(cluster, 0, "old").await?;
            let status = Cli::swarmlite().run(manager, &["status"]).await?;
            ensure(!status.stdout.contains("left its data behind"), status.report("expected no lost data"))?;
            run(manager, "backup run shop").await.map(drop)
        })
        .await
}

/// Checks that both services run on the node, and see this content in their directory `/data`.
async fn expect_in_containers(cluster: &Cluster, node: usize, content: &str) -> Outcome<()> {
    let engine = Engine::at(&cluster.private_engines[node].address()).await?;
    for service in ["shop_db", "shop_web"] {
        let container = wait::until(service, READY_TIMEOUT, || async {
            let all = engine.containers(&format!("com.docker.swarm.service.name={service}")).await?;
            all.into_iter().find(|own| own.state == "running").ok_or_else(|| "no container runs".to_owned())
        });
        let file = process_dir(cluster, node, &container.await?.id).await?.join("root/data/file");
        let found = fs::read_to_string(file).map_err(|error| format!("{service}: {error}"))?;
        ensure(found == content, format!("{service} sees {found} instead of {content}"))?;
    }
    Ok(())
}

async fn deploy(cluster: &Cluster, release: &str, flag: &str) -> Outcome<()> {
    let service = |volume: &str| {
        format!(
            "{{image: 'localhost/swarmlite-web:1', init: true, environment: [RELEASE={release}], volumes: ['{volume}:/data'], \
             deploy: {{update_config: {{monitor: 200ms}}}}}}"
        )
    };
    let file =
        format!("services: {{db: {}, web: {}}}\nvolumes: {{rows: , uploads: }}", service("rows"), service("uploads"));
    let line = format!("deploy --resolve-image never {flag} -c - shop");
    let output = Cli::swarmlite().run_with(&cluster.nodes[0], &Vec::from_iter(line.split_whitespace()), &file).await?;
    ensure(output.code == 0, output.report("expected success"))
}

async fn write(cluster: &Cluster, content: &str) -> Outcome<()> {
    for volume in VOLUMES {
        fs::write(volume_file(cluster, volume, "file").await?, content).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Returns the node that has all volumes.
async fn home(cluster: &Cluster) -> Outcome<usize> {
    let api = cluster.nodes[0].api();
    let (first, second) = (
        volumes::current_node(cluster, &api, VOLUMES[0]).await?,
        volumes::current_node(cluster, &api, VOLUMES[1]).await?,
    );
    ensure(first == second, "the volumes are on different nodes").map(|()| first)
}

/// Runs a command, and kills it and the leader once its operation has reached `phase`. The operation must succeed.
async fn interrupt(cluster: &mut Cluster, command: &str, phase: &str) -> Outcome<()> {
    let leader = cluster.leader().await?;
    let (api, cli, host) = (cluster.nodes[leader].api(), Cli::swarmlite(), cluster.nodes[leader].host());
    let list = async || api.get("/swarmlite/volume-operations").await.map_err(String::from);
    let earlier = list().await?;
    let is_new = |operation: &&Value| items(&earlier).all(|other| other["ID"] != operation["ID"]);
    let position = |phase: &str| PHASES.iter().position(|own| *own == phase);
    let reach = async {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        while Instant::now() < deadline {
            let all = list().await?;
            if let Some(found) =
                items(&all).filter(is_new).find(|own| position(&text(&own["Phase"])) >= position(phase))
            {
                return Ok(found.clone());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Err(format!("`{command}` did not reach the phase {phase}"))
    };
    let fail = async {
        let output = cli.run_at(&host, &Vec::from_iter(command.split_whitespace()), "").await?;
        ensure(output.code == 0, output.report("expected success"))?;
        std::future::pending().await
    };
    // Dropping the future kills the CLI.
    let operation: Value = tokio::select! { biased; found = reach => found?, failed = fail => return failed };
    cluster.nodes[leader].kill()?;
    log_step(&format!("killed `{command}` and the leader in the phase {}", operation["Phase"]));
    cluster.leader_among(&Vec::from_iter((0..3).filter(|index| *index != leader))).await?;
    cluster.restart(leader).await?;
    cluster.wait_all_ready().await?;
    volumes::Operation::with_id(&cluster.nodes[0].api(), &text(&operation["ID"]))
        .expect_outcome("succeeded")
        .await
        .map(drop)
}

/// Checks that both services run this release, and that both volumes have this content.
async fn expect(cluster: &Cluster, release: &str, content: &str) -> Outcome<()> {
    for volume in VOLUMES {
        let found =
            fs::read_to_string(volume_file(cluster, volume, "file").await?).map_err(|error| error.to_string())?;
        ensure(found == content, format!("volume {volume} has the content {found}"))?;
    }
    let api = cluster.nodes[0].api();
    wait::until(&format!("both services run the release {release}"), 2 * READY_TIMEOUT, || async {
        let tasks = api.get("/tasks").await?;
        let running =
            items(&tasks).filter(|task| task["Status"]["State"] == "running" && task["DesiredState"] == "running");
        let releases = Vec::from_iter(running.map(|task| text(&task["Spec"]["ContainerSpec"]["Env"][0])));
        ensure(releases == vec![format!("RELEASE={release}"); 2], format!("{releases:?}"))
    })
    .await
}
