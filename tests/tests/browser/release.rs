//! Releases from the dashboard to a stack that `swarmlite deploy` manages, while requests arrive.

use crate::browser::Browser;
use crate::story::start_dashboard;
use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::external_client::{self, ExternalClient};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, image, wait};

const HOST: &str = "shop.example.org";
const VERDICT_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and chromedriver"]
async fn bad_release_and_rollback_fail_no_request() -> Outcome<()> {
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(async |cluster| scenario(cluster).await).await
}

/// Returns a Compose file whose migration records each of its runs.
fn file(cluster: &Cluster, release: &str, behavior: &str) -> Value {
    json!({"services": {
        "web": {
            "image": image::APP, "environment": {"RELEASE": release, "BEHAVIOR": behavior},
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
            "deploy": {"labels": {"swarmlite.route": format!("{HOST}=80")}},
        },
        "migrate": {
            "image": image::APP, "environment": {"RELEASE": release, "BEHAVIOR": "records job"},
            "volumes": [format!("{}:/data", cluster.private_engines[0].host_data().display())],
        },
    }})
}

async fn scenario(cluster: &Cluster) -> Outcome<()> {
    let (dir, node) = (tempfile::tempdir().map_err(|error| error.to_string())?, &cluster.nodes[0]);
    let cli = Cli::swarmlite().in_dir(dir.path().to_owned()).with_timeout(VERDICT_TIMEOUT);
    image::import_app(&cluster.private_engines[0].api()).await?;
    cli.ok(node, &["swarm", "update", "--route-nodes", "managers"]).await?;
    let first = file(cluster, "first", "").to_string();
    std::fs::write(dir.path().join("compose.yml"), first).map_err(|error| error.to_string())?;
    cli.ok(node, &["deploy", "shop"]).await?;

    let from = cluster.network().namespace_path(cluster.nodes.len());
    let expect = async |version: u64, outcome: &str, release: &str| {
        wait::until(&format!("version {version} is {outcome}"), VERDICT_TIMEOUT, || async {
            let progress = node.api().get("/swarmlite/stacks/shop/deployment").await?;
            let page = external_client::fetch_with_host(from.clone(), node.socket_addr(80), Some(HOST), "/").await?;
            let is_reached =
                progress["Version"] == version && progress["State"] == outcome && page.starts_with(release);
            if is_reached { Ok(()) } else { Err(format!("{progress}: {page}")) }
        })
        .await
    };
    expect(1, "succeeded", "first").await?;
    let (_dashboard, link) = start_dashboard(cluster, dir.path()).await?;
    let browser = Browser::open().await?;
    browser.navigate(&link).await?;
    browser.click("Services").await?;
    browser.click("shop").await?;
    let client = ExternalClient::start_with_host(from.clone(), vec![node.socket_addr(80)], Some(HOST.into()))?;

    for (version, release, behavior, outcome, serving) in
        [(2, "bad", "broken", "rolled-back", "first"), (3, "second", "", "succeeded", "second")]
    {
        log_step(&format!("deploy the {release} release"));
        browser.click("Deploy a new version").await?;
        browser.fill("compose", &file(cluster, release, behavior).to_string()).await?;
        browser.click("Preview changes").await?;
        browser.click("Deploy shop").await?;
        expect(version, outcome, serving).await?;
    }

    log_step("roll back to the first release");
    browser.wait_for_text(&["Version 3", "rolled back"]).await?;
    browser.click("Roll back to version 1").await?;
    browser.click("Preview changes").await?;
    browser.click("Roll back shop to version 1").await?;
    expect(4, "succeeded", "first").await?;

    log_step("give one service an image that cannot run");
    image::import_foreign_app(&cluster.private_engines[0].api()).await?;
    browser.click("shop_web").await?;
    browser.click("Update").await?;
    browser.fill("image", image::FOREIGN_APP).await?;
    browser.click("Preview changes").await?;
    browser.click(&format!("Update shop_web to {}", image::FOREIGN_APP)).await?;
    expect(5, "rolled-back", "first").await?;

    client.stop().await?.check_no_failures("the releases")?;
    let runs = std::fs::read_to_string(cluster.private_engines[0].host_data_source().join("rows"));
    assert_eq!(runs.map_err(|error| error.to_string())?, "first\nbad\nsecond\n", "the runs of the migration");
    browser.close().await
}
