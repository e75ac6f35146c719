//! Tests of backups, standbys, retired data and the volumes of a drain, and of replacing and removing a secret.

use crate::manager::{MockManager, MockResponse, id};
use serde_json::{Value, json};
use swarmlite_tests::Outcome;

fn manager(role: &str) -> MockManager {
    let node = json!({"ID": id('n', 1), "Name": "one", "Role": "worker", "State": "ready", "Availability": "pause"});
    let service = json!({
        "ID": id('s', 1), "Name": "shop_db", "Mode": "replicated", "Replicas": 1, "Image": "db", "Stack": "shop",
    });
    let manager = MockManager::new(json!({"All": true, "Nodes": [node], "Services": [service]}), respond);
    manager.set_whoami(200, json!({"User": "ann", "Role": role, "Stacks": ["shop"]}));
    manager
}

fn respond(request: &str) -> Option<MockResponse> {
    let time = "2026-01-02T03:04:05Z";
    let host = |name: &str| json!({"Hostname": name});
    let plan = |moves: Value| {
        json!({
            "Changes": 1, "Objects": [], "Services": [], "Unplaced": [], "Landing": [], "Steps": [], "Notes": [],
            "VolumeMoves": moves,
        })
    };
    let object = |name: &str, stack: &str| {
        let spec = json!({"Name": name, "Labels": {"com.docker.stack.namespace": stack}});
        json!({"ID": name, "Version": {"Index": 7}, "Spec": spec, "CreatedAt": time, "UpdatedAt": time})
    };
    let body = match request.split([' ', '?']).nth(1)? {
        "/swarmlite/status" => json!({"Problems": [], "Stacks": [{
            "Name": "shop", "Version": null, "Services": [], "Volumes": [{"Name": "shop_rows", "BackupHealth": "ok"}],
            "NodeLosses": [{"Node": "one", "Cost": "none", "StandbyNode": "two", "StandbyAt": time}],
        }]}),
        "/swarmlite/backup/run" => json!({"Operations": [{"ID": "b", "Kind": "backup", "Phase": "copying"}]}),
        "/swarmlite/volume-operations/b" => json!({"Outcome": "succeeded", "Missing": ["shop_files"]}),
        "/swarmlite/stacks/shop/backups" => {
            json!([{"Backup": {"ID": "p", "Time": time, "Size": 2048}, "Volumes": ["shop_rows"], "Version": 3}])
        }
        "/swarmlite/retired-volumes" => json!({
            "Volumes": [{"Name": "old.k3", "Volume": "old", "Node": host("one"), "DeletedAt": time, "ExpiresAt": time}],
            "Unsearched": [{"Node": host("two"), "Error": "it is down"}],
        }),
        "/swarmlite/volumes" | "/services" => json!([]),
        "/secrets" => json!([object("blog_key", "blog"), object("shop_key", "shop")]),
        "/configs" => json!([object("swarmlite.stack.shop", "shop")]),
        "/secrets/shop_key" if request.starts_with("GET ") => object("shop_key", "shop"),
        "/secrets/shop_key" | "/secrets/shop_key/update" => plan(json!([])),
        path if path.starts_with("/nodes/") && path.ends_with("/update") => plan(json!([{
            "Volumes": ["shop_rows"], "Services": ["shop_db"], "Source": host("one"), "Target": host("two"),
            "Bytes": 2048, "FreeBytes": 1024, "Downtime": 4.2e9, "Problems": ["two lacks space"],
        }])),
        path if path.starts_with("/nodes/") => json!({"Version": {"Index": 9}, "Spec": {}}),
        path if path.ends_with("/undelete") => json!({}),
        _ => return None,
    };
    Some(MockResponse::json(200, &body))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn incomplete_backup_is_not_shown_as_a_success() -> Outcome<()> {
    let manager = manager("admin");
    let browser = manager.open("").await?;
    browser.wait_for_text(&["standby on two: "]).await?;
    for text in ["shop", "Back up now", "Back up shop"] {
        browser.click(text).await?;
    }
    manager.wait_for_request("POST /swarmlite/backup/run?stack=shop").await?;
    browser.wait_for_text(&["The backup is incomplete", "Not backed up: shop_files"]).await?;
    browser.run_script("document.querySelector('.backups + details').open = true").await?;
    browser.wait_for_text(&["2 KiB"]).await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn retired_data_comes_back_by_its_exact_name() -> Outcome<()> {
    let manager = manager("admin");
    let browser = manager.open("volumes").await?;
    browser.wait_for_text(&["old.k3", "Node two was not searched: it is down"]).await?;
    browser.click("Bring back").await?;
    browser.click("Bring back old").await?;
    manager.wait_for_request("POST /swarmlite/retired-volumes/old.k3/undelete").await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn drain_of_a_paused_node_previews_its_volumes() -> Outcome<()> {
    let browser = manager("admin").open("node/one").await?;
    browser.click("Drain").await?;
    browser.wait_for_text(&["two lacks space", "one → two", "2 KiB", "1 KiB", "about 5 s for shop_db"]).await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn limited_user_changes_only_the_secrets_of_a_granted_stack() -> Outcome<()> {
    let manager = manager("deploy");
    let browser = manager.open("secrets").await?;
    browser.wait_for_text(&["blog_key", "the stack's history"]).await?;
    assert_eq!(browser.run_script("return document.querySelectorAll('td .actions').length").await?, json!(1));
    browser.click("Replace value").await?;
    browser.fill("text", "new").await?;
    browser.click("Preview changes").await?;
    browser.click("Update shop_key").await?;
    let sent = manager.wait_for_request("POST /secrets/shop_key/update?version=7 ").await?;
    assert!(sent.contains("\"Data\":\"bmV3\"") && sent.contains("namespace\":\"shop\""), "{sent}");
    browser.click("Remove").await?;
    browser.click("Remove shop_key").await?;
    assert_eq!(manager.wait_for_request("DELETE").await?, "DELETE /secrets/shop_key?plan=1");
    assert_eq!(manager.wait_for_request("DELETE").await?, "DELETE /secrets/shop_key");

    browser.click("Sign out").await?;
    browser.wait_for_text(&["Your session has ended."]).await?;
    assert_eq!(browser.run_script("return sessionStorage.length").await?, json!(0));
    browser.close().await
}
