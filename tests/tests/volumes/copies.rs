//! Copies a stack whose PostgreSQL server is committing rows, and lets the copy expire while the leader changes.

use crate::inventory::{self, Inventory};
use crate::support::{
    database_in, ensure, hosts, items, run, running_container, swarmlite, text, use_directory_repository,
};
use serde_json::Value;
use std::collections::BTreeSet;
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step};
use swarmlite_tests::laptop::{Laptop, busybox};
use swarmlite_tests::postgres::{self, Database};
use swarmlite_tests::{Cluster, Outcome, external_client, volumes, wait};

const SOURCE: &str = "shop";
const COPY: &str = "shop-pr-42";
const COPY_PATH: &str = "/swarmlite/stack-copies/shop-pr-42";
const PREVIEW_HOST: &str = "shop-pr-42.preview.test";
/// A row that only the copy has. The writer's rows start at 1.
const PREVIEW_ROW: &str = "SELECT number FROM numbers WHERE number = -1";

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /busybox
COPY index.html /www/index.html
CMD ["/busybox", "httpd", "-f", "-h", "/www"]
"#;
const STACK: &str = r#"services:
  web:
    build: web
    stop_signal: SIGKILL
    ports: ["8080:80"]
    secrets: [token]
    configs: [settings]
    deploy:
      labels: {swarmlite.route: shop.test}
      update_config: {monitor: 200ms}
  db:
    image: localhost/swarmlite-postgres:1
    volumes: ["data:/data"]
    ports: [{target: 5432, published: 5432, mode: host}]
    deploy:
      labels: {swarmlite.backup.schedule: "0 3 1 7 *"}
      update_config: {monitor: 200ms}
  report:
    image: localhost/swarmlite-web:1
    command: [say, report]
    deploy:
      mode: replicated-job
      labels: {swarmlite.cron.schedule: "* * * * *"}
volumes:
  data:
secrets:
  token: {file: token.txt}
configs:
  settings: {file: settings.txt}
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn copy_of_a_busy_database_is_isolated_and_expires() -> Outcome<()> {
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(3, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            use_directory_repository(&cluster.nodes[0], repository.path()).await?;
            let laptop = deploy_production(cluster).await?;
            let source = Database::of_service(cluster);
            source.create_table().await?;
            let writer = source.start_writer();
            let rows = writer.wait_for_commit().await?;
            let before = Inventory::take(cluster).await?;

            log_step("copying the stack while its database commits rows");
            laptop.write("web/index.html", "preview")?;
            let output = deploy_copy(cluster, &laptop, "--fresh --ttl 1h").await?;
            ensure(output.contains(PREVIEW_HOST), format!("the preview's address is not in:\n{output}"))?;
            let earlier_runs = report_runs(cluster, SOURCE).await?;
            let copied = check_data(cluster, &source, &rows).await?;
            check_addresses(cluster).await?;
            writer.wait_for_commit().await?;
            redeploy(cluster, &laptop, &copied).await?;
            check_schedules(cluster, &earlier_runs).await?;

            log_step("killing the leader while it removes the expired copy");
            let identifiers = inventory::identifiers(cluster, COPY).await?;
            let leader = cluster.leader().await?;
            deploy_copy(cluster, &laptop, "--ttl 15s").await?;
            kill_during_removal(cluster, leader).await?;
            before.wait_for_no_additions(cluster, Some(leader)).await?;
            inventory::wait_for_no_files(cluster, &identifiers).await?;

            log_step("checking production");
            source.check_contains(&writer.wait_for_commit().await?).await?;
            expect_page(cluster, 80, "shop.test", "production").await?;
            expect_page(cluster, 8080, "shop.test", "production").await?;
            let images = swarmlite(&cluster.nodes[0], &["image", "ls"]).await?;
            ensure(images.contains("shop-web"), format!("the image of production is gone:\n{images}"))
        })
        .await
}

/// Deploys the source stack, and returns the host that has its files.
async fn deploy_production(cluster: &Cluster) -> Outcome<Laptop> {
    let manager = &cluster.nodes[0];
    let (laptop, ()) = tokio::try_join!(Laptop::start(cluster, &[]), postgres::import_image(cluster))?;
    run(manager, "swarm update --route-nodes managers --policy preview-domain=preview.test").await?;
    laptop.copy(&busybox()?, "web/busybox")?;
    laptop.write("web/Dockerfile", DOCKERFILE)?;
    laptop.write("web/index.html", "production")?;
    laptop.write("token.txt", "token")?;
    laptop.write("settings.txt", "settings")?;
    laptop.write("shop.yml", STACK)?;
    laptop.swarmlite(manager, &format!("stack deploy --build --wait -c shop.yml {SOURCE}"), 0).await?;
    Ok(laptop)
}

/// Deploys the copy from the file of production, and returns the standard output.
async fn deploy_copy(cluster: &Cluster, laptop: &Laptop, flags: &str) -> Outcome<String> {
    let line = format!("stack deploy --build --wait -c shop.yml --data-from {SOURCE} {flags} {COPY}");
    Ok(laptop.swarmlite(&cluster.nodes[0], &line, 0).await?.stdout)
}

/// Checks that the copy has the source's rows as of one moment, and that the two are independent. `earlier` are the
/// rows that were acknowledged before the deployment. Returns the copy's rows.
async fn check_data(cluster: &Cluster, source: &Database, earlier: &BTreeSet<u64>) -> Outcome<Vec<String>> {
    let copy = copied_database(cluster).await?;
    copy.check_contains(earlier).await?;
    let rows = copied_rows(&copy).await?;
    let last = rows.last().ok_or("the copy has no rows")?;
    let expected = source.query(&format!("SELECT number FROM numbers WHERE number <= {last} ORDER BY 1")).await?;
    ensure(rows == expected, format!("up to row {last}, the copy has {rows:?} but the source has {expected:?}"))?;
    let by_index = "SET enable_seqscan = off; SELECT number FROM numbers WHERE number > 0 ORDER BY 1";
    ensure(copy.query(by_index).await? == rows, "the copy's index does not match its table")?;
    copy.query("INSERT INTO numbers VALUES (-1)").await?;
    ensure(source.query(PREVIEW_ROW).await?.is_empty(), "a write to the copy reached the source").map(|()| rows)
}

async fn check_addresses(cluster: &Cluster) -> Outcome<()> {
    log_step("checking the hosts and ports");
    expect_page(cluster, 80, PREVIEW_HOST, "preview").await?;
    expect_page(cluster, 80, "shop.test", "production").await?;
    expect_page(cluster, 8080, "shop.test", "production").await?;
    for name in ["web", "db"] {
        let service = cluster.nodes[0].api().get(&format!("/services/{COPY}_{name}")).await?;
        let is_fixed = |port: &Value| port["PublishedPort"].as_u64().is_some_and(|number| number > 0);
        let has_fixed_port = items(&service["Spec"]["EndpointSpec"]["Ports"]).any(is_fixed);
        let has_host = service["Spec"]["Labels"].to_string().contains("shop.test");
        ensure(!has_fixed_port && !has_host, format!("the copy claims a port or host of production: {service}"))?;
    }
    Ok(())
}

async fn redeploy(cluster: &Cluster, laptop: &Laptop, rows: &[String]) -> Outcome<()> {
    log_step("deploying the copy again");
    let api = cluster.nodes[0].api();
    // Times in UTC have the same order as their text.
    let first = text(&api.get(COPY_PATH).await?["ExpiresAt"]);
    deploy_copy(cluster, laptop, "--ttl 1h").await?;
    let second = text(&api.get(COPY_PATH).await?["ExpiresAt"]);
    ensure(!first.is_empty() && second > first, format!("the expiry went from {first:?} to {second:?}"))?;
    let copy = copied_database(cluster).await?;
    ensure(copy.query(PREVIEW_ROW).await? == ["-1"], "the copy lost its own write")?;
    ensure(copied_rows(&copy).await? == rows, "the copy received later rows of the source")
}

/// Checks that only production has a backup schedule and runs its cron job.
async fn check_schedules(cluster: &Cluster, earlier_runs: &BTreeSet<String>) -> Outcome<()> {
    log_step("waiting for the next run of the cron job");
    for (stack, is_scheduled) in [(SOURCE, true), (COPY, false)] {
        let record = volumes::inspect(&cluster.nodes[0].api(), &format!("{stack}_data")).await?;
        let has_schedule = record["Backup"]["Schedule"] != "";
        ensure(has_schedule == is_scheduled, format!("unexpected backup schedule: {record}"))?;
    }
    wait::until("production runs its cron job", READY_TIMEOUT * 2, || async {
        ensure(!report_runs(cluster, SOURCE).await?.is_subset(earlier_runs), "there is no new run")
    })
    .await?;
    ensure(report_runs(cluster, COPY).await?.is_empty(), "the copy ran its cron job")
}

/// Kills the leader once the removal has begun, and starts it again when another manager leads.
async fn kill_during_removal(cluster: &mut Cluster, leader: usize) -> Outcome<()> {
    let api = cluster.nodes[leader].poll_api();
    wait::until("the removal begins", READY_TIMEOUT, || async {
        let copy = api.get(COPY_PATH).await?;
        ensure(copy["Phase"] == "removing", copy.to_string())
    })
    .await?;
    cluster.nodes[leader].kill()?;
    let others: Vec<usize> = (0..cluster.nodes.len()).filter(|index| *index != leader).collect();
    cluster.leader_among(&others).await?;
    cluster.restart(leader).await?;
    cluster.wait_all_ready().await
}

async fn copied_database(cluster: &Cluster) -> Outcome<Database> {
    let (node, container) = running_container(cluster, &format!("{COPY}_db")).await?;
    database_in(cluster, node, &container).await
}

/// Returns the rows that came from the source, without using the index.
async fn copied_rows(copy: &Database) -> Outcome<Vec<String>> {
    copy.query("SELECT number + 0 FROM numbers WHERE number + 0 > 0 ORDER BY 1").await
}

/// Returns the IDs of the tasks of a stack's cron job.
async fn report_runs(cluster: &Cluster, stack: &str) -> Outcome<BTreeSet<String>> {
    let tasks = cluster.nodes[0].api().get("/tasks").await?;
    let is_run = |task: &&Value| {
        let container = &task["Spec"]["ContainerSpec"];
        container["Labels"]["com.docker.stack.namespace"] == stack && container["Args"][1] == "report"
    };
    Ok(items(&tasks).filter(is_run).map(|task| text(&task["ID"])).collect())
}

/// Waits until every node responds on `port`, and checks the page that it serves for `host`.
async fn expect_page(cluster: &Cluster, port: u16, host: &str, expected: &str) -> Outcome<()> {
    let from = cluster.network().namespace_path(cluster.nodes.len());
    for node in &cluster.nodes {
        let fetch = || external_client::fetch_with_host(from.clone(), node.socket_addr(port), Some(host), "/");
        let page = wait::until(&format!("{host} responds on port {port}"), READY_TIMEOUT, fetch).await?;
        ensure(page == expected, format!("{} serves {page:?} for {host} on port {port}", node.name()))?;
    }
    Ok(())
}
