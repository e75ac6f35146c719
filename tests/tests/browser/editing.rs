//! Tests of stack versions, the forms for secrets, configs, node labels and autoscaling bounds, and the order of a page
//! on a phone.

use crate::browser::{Browser, TIMEOUT};
use crate::manager::{MockManager, MockResponse, id, serve};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use swarmlite_tests::{Outcome, wait};

const STACK_LABEL: &str = "com.docker.stack.namespace";

fn manager(handler: fn(&str) -> Option<MockResponse>) -> MockManager {
    let node = json!({
        "ID": id('n', 1), "Name": "one", "Role": "worker", "State": "ready", "Availability": "active",
        "NanoCPUs": 1, "MemoryBytes": 1, "FreeNanoCPUs": 1, "FreeMemoryBytes": 1,
    });
    let service = json!({
        "ID": id('s', 1), "Name": "shop_web", "Mode": "replicated", "Replicas": 1, "Image": "web", "Stack": "shop",
    });
    MockManager::new(json!({"All": true, "Nodes": [node], "Services": [service]}), handler)
}

fn node_spec(labels: Value) -> Value {
    json!({"Name": "kept", "Role": "worker", "Availability": "active", "Labels": labels})
}

fn service_spec(autoscale: &str) -> Value {
    json!({
        "Name": "shop_web", "Labels": {STACK_LABEL: "shop", "swarmlite.autoscale": autoscale},
        "TaskTemplate": {"ContainerSpec": {"Image": "web"}}, "Mode": {"Replicated": {"Replicas": 1}},
    })
}

fn respond(request: &str) -> Option<MockResponse> {
    let plan = json!({
        "Changes": 1, "Objects": ["something changes"], "Services": [], "Unplaced": [], "Landing": [], "Steps": [],
        "Notes": [],
    });
    let body = match request.split([' ', '?']).nth(1)?.rsplit('/').next()? {
        "history" if request.contains("/stacks/") => json!([
            {"Version": 5, "User": "ci", "Summary": "deployed", "Previous": 4, "Changes": ["image web:1 -> web:2"]},
            {"Version": 4, "CreatedAt": null, "User": "", "Summary": "deployed", "Previous": null, "Changes": ["web"]},
        ]),
        "rollback" if request.contains("\"Force\":false") => json!({"Notes": [], "Error": "shop_web was changed"}),
        "rollback" => json!({"Plan": plan, "Output": "", "Notes": [], "Error": ""}),
        "create" | "update" => plan,
        "tasks" | "services" | "networks" | "secrets" | "configs" => json!([]),
        "why" => json!({"Lines": ["running", "autoscaling: 0 to 3 tasks"], "Tasks": []}),
        last if last == id('s', 1) => json!({
            "Version": {"Index": 7}, "Endpoint": {},
            "Spec": service_spec("cpu=70%, max = 3,min=0,idle=1h,down-after=1m"),
        }),
        last if last == id('n', 1) => json!({
            "Version": {"Index": 9}, "Spec": node_spec(json!({"disk": "ssd", "note": "a\r\nb ", "zone": "a"})),
        }),
        _ => return None,
    };
    Some(MockResponse::json(200, &body))
}

/// Waits for a `POST` to exactly this path and query, and returns its body.
async fn posted(manager: &MockManager, target: &str) -> Outcome<Value> {
    let prefix = format!("POST {target} ");
    let request = manager.wait_for_request(&prefix).await?;
    serde_json::from_str(&request[prefix.len()..]).map_err(|error| error.to_string())
}

/// Waits until `script` returns `expected`.
async fn wait_for_result(browser: &Browser, script: &str, expected: Value) -> Outcome<()> {
    let matched = wait::until(script, TIMEOUT, || async {
        let found = browser.run_script(script).await?;
        if found == expected { Ok(()) } else { Err(found.to_string()) }
    });
    matched.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn stack_rolls_back_to_the_chosen_version_and_forces_only_on_request() -> Outcome<()> {
    let manager = manager(respond);
    let browser = manager.open("stack/shop").await?;
    browser.wait_for_text(&["Version 5", "1 difference from version 4", "image web:1 -> web:2"]).await?;
    browser.click("Roll back to version 4").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["shop_web was changed"]).await?;
    browser.click("Back").await?;
    browser.toggle("force").await?;
    browser.click("Preview changes").await?;
    browser.click("Roll back shop to version 4").await?;
    for (force, plan) in [(false, true), (true, true), (true, false)] {
        let sent = posted(&manager, "/swarmlite/stacks/shop/rollback").await?;
        assert_eq!(sent, json!({"Version": 4, "Force": force, "WithSecrets": false, "Plan": plan}));
    }
    browser.close().await
}

// Promise: dashboard-secret
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn limited_user_creates_exact_secrets_and_configs_in_a_granted_stack() -> Outcome<()> {
    let manager = manager(respond);
    manager.set_whoami(200, json!({"User": "ann", "Role": "deploy", "Stacks": ["shop"]}));
    let browser = manager.open("secrets").await?;
    browser.click("New secret").await?;
    browser.fill("name", "key").await?;
    browser.fill("stack", "blog").await?;
    browser.fill("text", " pä€\n").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["blog is not granted"]).await?;
    assert_eq!(manager.requests_with("POST "), Vec::<String>::new());
    browser.click("Back").await?;
    browser.fill("stack", "shop").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["8 bytes, and ends with a line break"]).await?;
    browser.click("Create shop_key").await?;
    let expected = json!({"Name": "shop_key", "Labels": {STACK_LABEL: "shop"}, "Data": "IHDDpOKCrAo="});
    assert_eq!(posted(&manager, "/secrets/create").await?, expected);
    wait_for_result(&browser, "return document.querySelectorAll('dialog, textarea').length", json!(0)).await?;
    let script = "const kept = [document.body.outerHTML, location.href, { ...sessionStorage }, { ...localStorage }];
        return /pä€|IHDDpOKCrAo/.test(JSON.stringify(kept))";
    assert_eq!(browser.run_script(script).await?, json!(false));

    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let file = dir.path().join("binary");
    std::fs::write(&file, b"\x00\xff\r\n\x80").map_err(|error| error.to_string())?;
    browser.click("New config").await?;
    browser.fill("name", "shop_blob").await?;
    browser.fill("stack", "shop").await?;
    browser.toggle("from-file").await?;
    browser.fill("file", &file.to_string_lossy()).await?;
    browser.click("Preview changes").await?;
    browser.click("Create shop_blob").await?;
    assert_eq!(posted(&manager, "/configs/create").await?["Data"], json!("AP8NCoA="));
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn node_labels_change_without_overwriting_anything_else() -> Outcome<()> {
    static HAS_CHANGED: AtomicBool = AtomicBool::new(false);
    let manager = manager(|request| {
        if request.starts_with("GET /nodes/") && HAS_CHANGED.load(Ordering::Relaxed) {
            return Some(MockResponse::json(200, &json!({"Version": {"Index": 10}, "Spec": node_spec(json!({}))})));
        }
        respond(request)
    });
    let node = id('n', 1);
    let browser = manager.open(&format!("node/{node}")).await?;
    browser.click("Edit labels").await?;
    browser.click("×").await?;
    browser.click("Add label").await?;
    browser.fill("name4", "zone").await?;
    browser.fill("value4", "b=c").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["zone is listed twice"]).await?;
    browser.click("Back").await?;
    browser.fill("name4", "rack").await?;
    browser.click("Preview changes").await?;
    let sent = posted(&manager, &format!("/nodes/{node}/update?version=9&plan=1")).await?;
    assert_eq!(sent, node_spec(json!({"note": "a\r\nb ", "zone": "a", "rack": "b=c"})));
    HAS_CHANGED.store(true, Ordering::Relaxed);
    browser.click("Back").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["Another client changed the labels"]).await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn autoscaling_bounds_keep_the_other_options() -> Outcome<()> {
    let manager = manager(respond);
    let web = id('s', 1);
    let browser = manager.open(&format!("service/{web}")).await?;
    browser.click("Edit bounds").await?;
    browser.fill("max", "8").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["The next deployment of the stack shop undoes this change"]).await?;
    let sent = posted(&manager, &format!("/services/{web}/update?version=7&plan=1")).await?;
    assert_eq!(sent, service_spec("cpu=70%,max=8,min=0,idle=1h,down-after=1m"));
    browser.click("Back").await?;
    browser.fill("min", "2").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["idle is removed"]).await?;
    browser.click("Update shop_web").await?;
    let sent = posted(&manager, &format!("/services/{web}/update?version=7")).await?;
    assert_eq!(sent, service_spec("cpu=70%,max=8,min=2,down-after=1m"));
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn phone_shows_tasks_before_charts() -> Outcome<()> {
    let browser = Browser::open_phone().await?;
    let address = serve(Arc::new(manager(respond))).await?;
    browser.navigate(&format!("{address}/#/swarm")).await?;
    let script =
        "return [...document.querySelectorAll('main h2')].filter(one => one.offsetHeight).map(one => one.textContent)";
    wait_for_result(&browser, script, json!(["Nodes", "History"])).await?;
    let pages = [
        (format!("node/{}", id('n', 1)), json!(["Tasks", "History", "Details"])),
        (format!("service/{}", id('s', 1)), json!(["Autoscaling", "Tasks", "History", "Details"])),
    ];
    for (page, headings) in pages {
        browser.run_script(&format!("location.hash = '#/{page}'")).await?;
        wait_for_result(&browser, script, headings).await?;
    }
    browser.close().await
}
