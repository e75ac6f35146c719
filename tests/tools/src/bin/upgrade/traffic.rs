//! Keeps a published port, an HTTP route, an encrypted network and a volume in use during the upgrade test. This
//! workload runs only if the earlier release supports overlay networks.

use crate::{TIMEOUT, wait_running};
use std::net::SocketAddr;
use swarmlite_tests::checks::RunningTasks;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::external_client::{self, ExternalClient};
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

const MESH_PORT: u16 = 8070;
const HOST: &str = "shop.example.org";
const SHOP_REPLICAS: usize = 3;

/// Clients that send requests until [`Traffic::finish`], and the tasks that must survive the upgrade.
pub(crate) struct Traffic {
    mesh: ExternalClient,
    route: ExternalClient,
    tasks: [RunningTasks; 3],
}

impl Traffic {
    /// Deploys the workload with the earlier release's CLI and starts the clients.
    pub(crate) async fn start(cluster: &Cluster, earlier: &Cli) -> Outcome<Self> {
        let node = &cluster.nodes[0];
        let create = async |args: &str| {
            let words = "service create --no-resolve-image --detach".split(' ').chain(args.split(' '));
            earlier.ok(node, &words.collect::<Vec<_>>()).await
        };
        let web = image::WEB_1;
        earlier.ok(node, &["swarm", "update", "--route-nodes", "managers"]).await?;
        earlier.ok(node, &["network", "create", "--driver", "overlay", "--opt", "encrypted", "backend"]).await?;
        let exposed = format!("--publish {MESH_PORT}:80 --route {HOST}");
        create(&format!("--name shop --replicas {SHOP_REPLICAS} --network backend {exposed} {web}")).await?;
        create(&format!("--name db --mount type=volume,source=rows,target=/rows {web} sleep")).await?;
        wait_running(node, "shop", SHOP_REPLICAS).await?;

        let outside = cluster.network().namespace_path(cluster.nodes.len());
        let mesh: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.socket_addr(MESH_PORT)).collect();
        let proxies: Vec<SocketAddr> = cluster.managers().iter().map(|node| node.socket_addr(80)).collect();
        for address in mesh.iter().chain(&proxies) {
            let page = || external_client::fetch_with_host(outside.clone(), *address, Some(HOST), "/");
            wait::until("the published port and the route respond", TIMEOUT, page).await?;
        }
        // Each of these tasks exits at its first failed lookup or request, and is not restarted.
        let once = format!("--replicas {} --replicas-max-per-node 1 --restart-condition none", cluster.nodes.len());
        create(&format!("--name client {once} --network backend {web} poll shop")).await?;
        let tasks = tasks(cluster).await?;
        Ok(Self {
            mesh: cluster.start_client(mesh)?,
            route: ExternalClient::start_with_host(outside, proxies, Some(HOST.into()))?,
            tasks,
        })
    }

    /// Turns on `encryption=all`, checks that no request failed and no task restarted, then runs [`check_volume`].
    pub(crate) async fn finish(self, cluster: &Cluster, had_volumes: bool) -> Outcome<()> {
        encrypt_all(cluster).await?;
        for (name, client) in [("published port", self.mesh), ("route", self.route)] {
            let stats = client.stop().await?;
            log_step(&format!("{name}: {} requests, {} failed", stats.succeeded() + stats.failed, stats.failed));
            stats.check_no_failures(name)?;
        }
        let after = match tasks(cluster).await {
            Ok(after) => after,
            Err(error) => {
                let logs = ["service", "logs", "--timestamps", "client"];
                let logs = Cli::swarmlite().run(&cluster.nodes[0], &logs).await?;
                let errors: Vec<&str> = logs.stdout.lines().filter(|line| !line.contains("| web 1 in ")).collect();
                return Err(format!("{error}\nerrors of the clients:\n{}\n{}", errors.join("\n"), logs.stderr));
            }
        };
        if after != self.tasks {
            return Err(format!("tasks were restarted:\nbefore {:#?}\nafter {after:#?}", self.tasks));
        }
        let [_, _, db] = after;
        check_volume(cluster, db, had_volumes).await
    }
}

/// Switches the tunnels that the earlier release created to the policy `encryption=all`.
async fn encrypt_all(cluster: &Cluster) -> Outcome<()> {
    let node = &cluster.nodes[0];
    Cli::swarmlite().ok(node, &["swarm", "update", "--policy", "encryption=all"]).await?;
    wait::until("all traffic is encrypted", TIMEOUT, || async {
        let swarm = node.api().get("/info").await?["Swarm"].take();
        if swarm["Encryption"] == "on" { Ok(()) } else { Err(swarm.to_string()) }
    })
    .await?;
    log_step("all traffic is encrypted");
    Ok(())
}

async fn tasks(cluster: &Cluster) -> Outcome<[RunningTasks; 3]> {
    let node = &cluster.nodes[0];
    Ok([
        wait_running(node, "shop", SHOP_REPLICAS).await?,
        wait_running(node, "client", cluster.nodes.len()).await?,
        wait_running(node, "db", 1).await?,
    ])
}

/// Drains the node of the `db` task, and checks that `db` starts on another node. The test first sets the policy
/// `volume-on-node-loss=wait`, so that `db` moves only together with its volume. To move the volume, the upgraded
/// leader must have learned its location from the running task. `had_volumes` is whether the earlier release
/// tracked volumes, in which case that policy was already the default.
async fn check_volume(cluster: &Cluster, db: RunningTasks, had_volumes: bool) -> Outcome<()> {
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[0]);
    let (home, _) = db.into_values().next().ok_or("db has no task")?;
    let info = cli.run(node, &["info"]).await?;
    let warns = info.stdout.contains("volume-on-node-loss") || info.stderr.contains("volume-on-node-loss");
    if warns == had_volumes {
        let expected = if had_volumes { "no" } else { "a" };
        return Err(info.report(&format!("expected {expected} warning that tasks fail over without their volumes")));
    }
    cli.ok(node, &["swarm", "update", "--policy", "volume-on-node-loss=wait"]).await?;
    cli.ok(node, &["node", "update", "--availability", "drain", &home]).await?;
    wait::until("db runs on another node", TIMEOUT, || async {
        match wait_running(node, "db", 1).await?.into_values().next() {
            Some((now, _)) if now != home => Ok(()),
            _ => Err(format!("db still runs on node {home}")),
        }
    })
    .await?;
    cli.ok(node, &["node", "update", "--availability", "active", &home]).await.map(drop)
}
