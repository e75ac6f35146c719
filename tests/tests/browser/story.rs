//! An end-to-end scenario: a user manages a service from the dashboard, and a node fails.

use crate::browser::{Browser, TIMEOUT};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::programs::BackgroundProcess;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, node, wait};

/// An XSS payload for every field that accepts it. It runs if the page treats user text as HTML.
const MARKUP: &str = "\"><img src=x onerror=document.title='hit'><script>document.title='hit'</script>";

// Promise: dashboard-use, dashboard-text
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn dashboard_manages_a_service_and_shows_failures() -> Outcome<()> {
    let cluster = Cluster::start(ClusterOptions { embedded: true, ..ClusterOptions::default() }).await?;
    cluster.run_scenario(async |cluster| scenario(cluster).await).await
}

/// Starts `swarmlite dashboard` for the first node, and returns it with its sign-in link.
pub(crate) async fn start_dashboard(cluster: &Cluster, dir: &Path) -> Outcome<(BackgroundProcess, String)> {
    let mut command = Command::new(node::binary());
    command.args(["--host", &cluster.nodes[0].host(), "dashboard", "--port", "0"]);
    let dashboard = BackgroundProcess::start("dashboard", dir, &mut command)?;
    let link = wait::until("the dashboard prints a link", TIMEOUT, || async {
        let output = dashboard.log_tail();
        let link = output.split_whitespace().find(|word| word.starts_with("http://127.0.0.1:"));
        link.map(str::to_owned).ok_or(output)
    });
    let link = link.await?;
    Ok((dashboard, link))
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (dashboard, link) = start_dashboard(cluster, dir.path()).await?;
    let browser = Browser::open().await?;

    log_step("a sign-in link works only once");
    browser.navigate(&link).await?;
    browser.wait_for_text(&["3 managers: 1 can fail without losing quorum."]).await?;
    let second = Browser::open().await?;
    second.navigate(&link).await?;
    second.wait_for_text(&["Sign in", "the link was already used"]).await?;
    let output = dashboard.log_tail();
    let next = output.split_whitespace().rfind(|word| word.starts_with("http://127.0.0.1:"));
    second.navigate(next.ok_or("the dashboard printed no second link")?).await?;
    second.wait_for_text(&["3 managers: 1 can fail without losing quorum."]).await?;
    second.close().await?;

    log_step("create, update and roll back a service, each after viewing its plan");
    browser.click("Services").await?;
    browser.click("New service").await?;
    for (field, text) in [("name", "web"), ("image", "my/web:1"), ("replicas", "3")] {
        browser.fill(field, text).await?;
    }
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["Create web", "3 tasks"]).await?;
    browser.click("Create web").await?;
    browser.click("web").await?;
    browser.wait_for_text(&["3 of 3 running", "my/web:1"]).await?;
    browser.click("Update").await?;
    browser.fill("image", "my/web:2").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["my/web:1 -> my/web:2", "2 of 3 running"]).await?;
    browser.click("Update web to my/web:2").await?;
    browser.wait_for_text(&["Update in progress"]).await?;
    browser.wait_for_text(&["up to date", "my/web:2"]).await?;
    browser.click("Roll back").await?;
    browser.click("Roll back web").await?;
    browser.wait_for_text(&["rolled back", "my/web:1"]).await?;

    log_step("a node fails, and a service cannot be scheduled");
    cluster.nodes[4].kill()?;
    browser.click("Swarm").await?;
    browser.wait_for_text(&["1 node is down", "3 of 3 tasks running"]).await?;
    let huge = json!({
        "Name": "huge", "Labels": {"com.docker.stack.namespace": "shop"}, "Mode": {"Replicated": {"Replicas": 1}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "my/huge"}, "Resources": {"Reservations": {"MemoryBytes": 1_u64 << 50}},
        },
    });
    let api = cluster.nodes[0].api();
    api.post("/services/create", &huge).await.map_err(|error| error.to_string())?;
    // The problem can appear before the page knows the service, and then links to the list of services.
    browser.wait_for_text(&["3 of 4 tasks running"]).await?;
    browser.click("huge").await?;
    browser.wait_for_text(&["Problems", "no suitable node", "short of"]).await?;

    log_step("deploy a stack, edit its service, and end two canary deployments");
    deploy_and_edit(&browser).await?;

    log_step("user input is rendered as text");
    let hostile = json!({
        "Name": "hostile", "Mode": {"Replicated": {"Replicas": 1}},
        "Labels": {"com.docker.stack.namespace": MARKUP, "x": MARKUP},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "my/web", "Env": [format!("A={MARKUP}")], "Labels": {"x": MARKUP}, "Hostname": "h",
                "Mounts": [{"Type": "volume", "Source": "data", "Target": format!("/{MARKUP}")}]},
        },
    });
    api.post("/services/create", &hostile).await.map_err(|error| error.to_string())?;
    let node = api.get(&format!("/nodes/{}", cluster.nodes[1].id)).await.map_err(|error| error.to_string())?;
    let mut spec = node["Spec"].clone();
    spec["Labels"] = json!({"x": MARKUP});
    let update = format!("/nodes/{}/update?version={}", cluster.nodes[1].id, node["Version"]["Index"]);
    api.post(&update, &spec).await.map_err(|error| error.to_string())?;
    let name = node["Description"]["Hostname"].as_str().unwrap_or_default();
    let pages = [
        ("Services", "<img src=x"),
        ("shop", "Stack of 1 service"),
        ("Services", "<img src=x"),
        ("hostile", "<img src=x"),
        ("Nodes", name),
        (name, "<img src=x"),
        ("Networks", "ingress"),
        ("Volumes", "not scheduled"),
        ("Events", "hostile"),
        ("Audit", "hostile"),
        ("Swarm", "hostile.1"),
    ];
    for (page, expected) in pages {
        browser.click(page).await?;
        browser.wait_for_text(&[expected]).await?;
        let found = browser
            .run_script("return [document.title, document.querySelectorAll('main img, main script').length]")
            .await?;
        if found[0].as_str().is_some_and(|title| title.contains("hit")) || found[1] != json!(0) {
            return Err(format!("{page} rendered user text as HTML: {found}"));
        }
    }
    browser.close().await
}

async fn deploy_and_edit(browser: &Browser) -> Outcome<()> {
    let compose = "services: {app: {image: 'my/app:${TAG:?set a tag}', deploy: {labels: [swarmlite.update.canary=1]}}}";
    browser.click("Services").await?;
    browser.click("Deploy a stack").await?;
    browser.fill("name", "blog").await?;
    browser.fill("compose", compose).await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["set a tag"]).await?;
    browser.click("Back").await?;
    browser.fill("variables", "TAG=7").await?;
    browser.click("Preview changes").await?;
    browser.click("Deploy blog").await?;
    browser.wait_for_text(&["Stack of 1 service", "my/app:7", "1 of 1 running", "succeeded"]).await?;
    browser.click("Deploy a new version").await?;
    browser.fill("compose", "services: {app: {image: 'my/app:8'}}").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["my/app:7 -> my/app:8"]).await?;
    let script = "return ['.leaves', '.comes'].map((kind) => document.querySelectorAll(kind).length)";
    let counts = browser.run_script(script).await?;
    assert_eq!(counts[0], counts[1], "the plan of an update must remove as many tasks as it adds");
    browser.click("Back").await?;
    browser.click("Cancel").await?;
    browser.click("Services").await?;
    browser.click("blog_app").await?;
    let rollback = ["Roll back canary", "Preview changes", "Roll back blog to its previous good version"];
    for buttons in [&rollback[..], &["Promote", "Promote the canary"]] {
        browser.click("Edit").await?;
        browser.fill("limit-memory", "300").await?;
        browser.click("Preview changes").await?;
        browser.click("Update blog_app").await?;
        browser.wait_for_text(&["Canary deployment waiting"]).await?;
        for button in buttons {
            browser.wait_for_text(&[button]).await?;
            browser.click(button).await?;
        }
        let hidden = wait::until("the canary view closes", TIMEOUT, || async {
            let hidden = browser.run_script("return document.querySelector('.canary').hidden").await?;
            if hidden == json!(true) { Ok(()) } else { Err("it is visible".to_owned()) }
        });
        hidden.await?;
    }
    browser.wait_for_text(&["up to date", "limit 300 MiB"]).await?;
    add_route(browser).await
}

async fn add_route(browser: &Browser) -> Outcome<()> {
    let compose = "services: {app: {image: 'my/app:7', deploy: {labels: [
        'swarmlite.autoscale=min=1,max=3,requests=10', swarmlite.route=blog.test=80]}}}";
    browser.click("Services").await?;
    browser.click("Deploy a stack").await?;
    browser.fill("name", "blog").await?;
    browser.fill("compose", compose).await?;
    browser.click("Preview changes").await?;
    browser.click("Deploy blog").await?;
    browser.wait_for_text(&["Stack of 1 service"]).await?;
    browser.click("Routes").await?;
    browser.wait_for_text(&["blog.test", "the built-in proxy is off", "down"]).await?;
    browser.click("blog_app").await?;
    browser.wait_for_text(&["Autoscaling", "1 to 3 tasks"]).await
}
