//! Tests that no client makes a Compose service start without its data, with a real daemon and the embedded engine.

use crate::deploy_guards::{DEPLOY, Project, service};
use serde_json::{Value, json};

const MOUNTS: &str = "service inspect shop_db --format {{.Spec.TaskTemplate.ContainerSpec.Mounts}}";

fn file(mounts: &[&str]) -> Value {
    let mut db = service("db:1");
    db["volumes"] = json!(mounts);
    json!({"name": "shop", "services": {"db": db}, "volumes": {"rows": {}, "records": {}, "logs": {}}})
}

async fn deployed(ip: &str) -> Project {
    let project = Project::start(ip).await;
    project.write(&file(&["rows:/data"]));
    project.run(DEPLOY, 0).await;
    project
}

// Promise: data-gate
#[tokio::test]
async fn no_client_drops_a_mount_without_its_name() {
    let project = deployed("127.67.122.1").await;
    let refusal = ["volume shop_rows at /data", "--release-data shop_rows", "swarmlite.volume.release=shop_rows"];
    project.write(&file(&["records:/data"]));
    for line in [
        "deploy --yes --resolve-image never",
        "CI=true deploy --resolve-image never --release-data shop_records",
        "deploy --plan --resolve-image never",
        "stack deploy --resolve-image never -c compose.yaml shop",
        "service update --mount-rm /data shop_db",
    ] {
        project.fails(line, &refusal).await;
    }
    assert!(project.run(MOUNTS, 0).await.stdout.contains("shop_rows"));

    project.run(&format!("{DEPLOY} --release-data shop_rows"), 0).await;
    project.fails("rollback", &["--release-data shop_records"]).await;
    project.run("rollback --release-data shop_records", 0).await;
    assert!(project.run(MOUNTS, 0).await.stdout.contains("shop_rows"));

    let mut labeled = file(&[]);
    labeled["services"]["db"]["deploy"]["labels"] = json!({"swarmlite.volume.release": "shop_rows"});
    project.write(&labeled);
    project.run("stack deploy --resolve-image never -c compose.yaml shop", 0).await;
}

#[tokio::test]
async fn rollback_drops_a_mount_that_the_undone_release_added() {
    let project = deployed("127.67.122.2").await;
    project.write(&file(&["rows:/data", "logs:/logs"]));
    project.run(DEPLOY, 0).await;
    project.write(&file(&["rows:/data"]));
    project.fails(DEPLOY, &["--release-data shop_logs"]).await;
    project.run("rollback", 0).await;
    assert!(project.run("volume ls -q", 0).await.stdout.contains("shop_logs"));
    project.run(DEPLOY, 0).await;
}

// Promise: data-record
#[tokio::test]
async fn record_outlives_down_but_not_the_data() {
    let project = deployed("127.67.122.3").await;
    project.run("down --yes", 0).await;
    project.write(&file(&["records:/data"]));
    for line in [DEPLOY, "stack deploy --resolve-image never -c compose.yaml shop"] {
        project.fails(line, &["--release-data shop_rows"]).await;
    }
    project.write(&file(&["rows:/data"]));
    project.run(DEPLOY, 0).await;
    project.run("down --yes -v", 0).await;
    project.write(&file(&["records:/data"]));
    project.run(DEPLOY, 0).await;
}

#[tokio::test]
async fn missing_external_volume_is_refused() {
    let project = Project::start("127.67.122.4").await;
    let mut external = file(&["rows:/data"]);
    external["volumes"]["rows"] = json!({"external": true, "name": "legacy-rows"});
    project.write(&external);
    project.fails(DEPLOY, &["no node has reported the external volume legacy-rows"]).await;
    project.run(&format!("{DEPLOY} --release-data legacy-rows"), 0).await;
}
