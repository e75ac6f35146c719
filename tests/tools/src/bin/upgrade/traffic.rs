//! Keeps a published port, an HTTP route, an encrypted network and a stack with data in use during a rolling upgrade.

use crate::{TIMEOUT, wait_running};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use swarmlite_tests::checks::RunningTasks;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::external_client::{self, ExternalClient};
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

const MESH_PORT: u16 = 8070;
const HOST: &str = "shop.example.org";
const SHOP_REPLICAS: usize = 3;
/// The service that has the data, its published port, and the row that it stores before the upgrade.
const DB: &str = "notes_db";
const DB_PORT: u16 = 8071;
const ROW: &str = "written-before-the-upgrade";

/// Clients that send requests until [`Traffic::finish`], and the tasks that must survive the upgrade.
pub(crate) struct Traffic {
    mesh: ExternalClient,
    route: ExternalClient,
    db: ExternalClient,
    tasks: [RunningTasks; 3],
}

impl Traffic {
    /// Deploys the workload with the earlier release's CLI and starts the clients.
    pub(crate) async fn start(cluster: &Cluster, earlier: &Cli, scratch: &Path) -> Outcome<Self> {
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
        let db = deploy_database(cluster, earlier, scratch).await?;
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
            db: cluster.start_client(vec![db])?,
            tasks,
        })
    }

    /// Turns on `encryption=all`, checks that no request failed and no task restarted, then runs [`check_volume`].
    pub(crate) async fn finish(self, cluster: &Cluster) -> Outcome<()> {
        encrypt_all(cluster).await?;
        for (name, client) in [("published port", self.mesh), ("route", self.route), ("stack with data", self.db)] {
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
        check_volume(cluster, db).await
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
        wait_running(node, DB, 1).await?,
    ])
}

/// Deploys a Compose project with a volume, and stores [`ROW`] in it. Returns the address of its published port.
async fn deploy_database(cluster: &Cluster, earlier: &Cli, scratch: &Path) -> Outcome<SocketAddr> {
    for engine in &cluster.private_engines {
        image::import_app(&engine.api()).await?;
    }
    let db = json!({ "image": image::APP, "ports": [format!("{DB_PORT}:80")], "volumes": ["rows:/data"] });
    let file = scratch.join("notes.yaml").to_string_lossy().into_owned();
    let project = json!({ "services": { "db": db }, "volumes": { "rows": {} } });
    std::fs::write(&file, project.to_string()).map_err(|error| error.to_string())?;
    earlier.ok(&cluster.nodes[0], &["deploy", "--resolve-image", "never", "--compose-file", &file, "notes"]).await?;
    wait_for_row(cluster, &format!("/add/{ROW}")).await?;
    Ok(cluster.nodes[0].socket_addr(DB_PORT))
}

/// Waits until the database responds to `path` with [`ROW`].
async fn wait_for_row(cluster: &Cluster, path: &str) -> Outcome<()> {
    wait::until("the database has its row", TIMEOUT, || async {
        let rows = cluster.fetch(cluster.nodes[0].socket_addr(DB_PORT), path).await?;
        if rows.contains(ROW) { Ok(()) } else { Err(format!("its rows are {rows:?}")) }
    })
    .await
}

/// Drains the database's node, and checks that the database starts on another node with its data.
async fn check_volume(cluster: &Cluster, db: RunningTasks) -> Outcome<()> {
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[0]);
    let (home, _) = db.into_values().next().ok_or("db has no task")?;
    wait_for_row(cluster, "/rows").await?;
    cli.ok(node, &["node", "update", "--availability", "drain", &home]).await?;
    wait::until("db runs on another node", TIMEOUT, || async {
        match wait_running(node, DB, 1).await?.into_values().next() {
            Some((now, _)) if now != home => Ok(()),
            _ => Err(format!("db still runs on node {home}")),
        }
    })
    .await?;
    wait_for_row(cluster, "/rows").await?;
    cli.ok(node, &["node", "update", "--availability", "active", &home]).await.map(drop)
}
