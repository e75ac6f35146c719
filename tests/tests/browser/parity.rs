//! Makes each change to one stack with the CLI and to another with the dashboard, and compares the results.

use crate::browser::Browser;
use crate::story::start_dashboard;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::http::percent_encode;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, image, wait};

const TIMEOUT: Duration = Duration::from_secs(120);

/// The names of the two stacks, which appear in no other text of a spec.
const BY_CLI: &str = "typed";
const BY_PAGE: &str = "clicked";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and chromedriver"]
async fn each_change_has_the_result_of_the_cli() -> Outcome<()> {
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(async |cluster| scenario(cluster).await).await
}

/// Returns a file that only Compose's dialect reads correctly. It has a variable, and a number that a browser rounds.
fn file(behavior: &str) -> String {
    let quick = json!({"monitor": "2s"});
    json!({"services": {"web": {
        "image": image::APP,
        "environment": {"RELEASE": "${RELEASE}", "BEHAVIOR": behavior, "GREETING": "{{name}}"},
        "labels": {"swarmlite.route": "${COMPOSE_PROJECT_NAME}.example.org=80"},
        "ulimits": {"fsize": i64::MAX},
        "deploy": {"update_config": quick, "rollback_config": quick},
    }}})
    .to_string()
}

struct Pair<'a> {
    node: &'a Node,
    dir: &'a Path,
    browser: Browser,
    link: String,
}

impl Pair<'_> {
    /// Runs a command on one stack, and checks its exit code.
    async fn cli(&self, stack: &str, release: &str, line: &str, code: i32) -> Outcome<()> {
        let cli = Cli::swarmlite().in_dir(self.dir.to_owned()).with_timeout(TIMEOUT);
        let cli = cli.with_env("COMPOSE_PROJECT_NAME", stack).with_env("RELEASE", release);
        let args = Vec::from_iter(line.split(' '));
        if code == 0 { cli.ok(self.node, &args).await.map(drop) } else { cli.fails(self.node, &args, code, "").await }
    }

    fn write(&self, behavior: &str) -> Outcome<()> {
        std::fs::write(self.dir.join("compose.yml"), file(behavior)).map_err(|error| error.to_string())
    }

    async fn open(&self, page: &str) -> Outcome<()> {
        let base = self.link.split('#').next().unwrap_or_default();
        self.browser.navigate(&format!("{base}#/{page}")).await
    }

    async fn open_service(&self) -> Outcome<()> {
        let service = self.node.api().get(&format!("/services/{BY_PAGE}_web")).await?;
        self.open(&format!("service/{}", service["ID"].as_str().unwrap_or_default())).await
    }

    async fn click(&self, buttons: &[&str]) -> Outcome<()> {
        for button in buttons {
            self.browser.click(button).await?;
        }
        Ok(())
    }

    /// Fills in the open form, and requests its preview.
    async fn preview(&self, behavior: &str, variables: &str) -> Outcome<()> {
        for (field, text) in [("name", BY_PAGE), ("compose", &file(behavior)), ("variables", variables)] {
            self.browser.fill(field, text).await?;
        }
        self.browser.click("Preview changes").await
    }

    /// Returns the specs and the history of a stack, without its name.
    async fn state(&self, stack: &str) -> Outcome<Value> {
        let state = self.node.api().get(&format!("/swarmlite/stacks/{stack}/state")).await?;
        let history = self.node.api().get(&format!("/swarmlite/stacks/{stack}/history")).await?;
        let services = state["Services"].as_array().into_iter().flatten().map(|service| {
            let mut spec = service["Spec"].clone();
            spec["TaskTemplate"]["Networks"][0]["Target"].take();
            json!([spec, service["Stopped"]])
        });
        let versions = history.as_array().into_iter().flatten().map(|own| json!([own["Outcome"], own["Summary"]]));
        let all = json!({"services": Vec::from_iter(services), "versions": Vec::from_iter(versions)});
        serde_json::from_str(&all.to_string().replace(stack, "STACK")).map_err(|error| error.to_string())
    }

    /// Waits until the dashboard's stack is like that of the CLI, whose command has ended. Returns that state.
    async fn compare(&self, change: &str) -> Outcome<Value> {
        log_step(change);
        let expected = self.state(BY_CLI).await?;
        wait::until(&format!("the dashboard's {change} has the CLI's result {expected}"), TIMEOUT, || async {
            let found = self.state(BY_PAGE).await?;
            if found == expected { Ok(()) } else { Err(found.to_string()) }
        })
        .await?;
        Ok(expected)
    }
}

async fn scenario(cluster: &Cluster) -> Outcome<()> {
    let (dir, node) = (tempfile::tempdir().map_err(|error| error.to_string())?, &cluster.nodes[0]);
    image::import_app(&cluster.private_engines[0].api()).await?;
    Cli::swarmlite().ok(node, &["swarm", "update", "--route-nodes", "managers"]).await?;
    let (_dashboard, link) = start_dashboard(cluster, dir.path()).await?;
    let pair = Pair { node, dir: dir.path(), browser: Browser::open().await?, link };
    pair.browser.navigate(&pair.link).await?;
    deployments(&pair).await?;
    service_actions(&pair).await?;
    refusals(&pair).await?;
    pair.browser.close().await
}

async fn deployments(pair: &Pair<'_>) -> Outcome<()> {
    for (button, behavior, release, code) in [
        ("Deploy a stack", "", "1", 0),
        ("Deploy a new version", "broken", "2", 1),
        ("Deploy a new version", "", "3", 0),
    ] {
        pair.browser.click(button).await?;
        pair.preview(behavior, &format!("RELEASE={release}")).await?;
        pair.browser.click(&format!("Deploy {BY_PAGE}")).await?;
        pair.write(behavior)?;
        pair.cli(BY_CLI, release, "deploy", code).await?;
        pair.compare(&format!("release {release}")).await?;
    }
    pair.open("audit").await?;
    pair.browser.wait_for_text(&["version 2 was rolled back", "accepted"]).await
}

async fn service_actions(pair: &Pair<'_>) -> Outcome<()> {
    let web = format!("{BY_PAGE}_web");
    pair.open_service().await?;
    let running = async || {
        let tasks = pair
            .node
            .api()
            .get(&format!("/tasks?filters={}", percent_encode(&json!({"service": [web]}).to_string())))
            .await?;
        let task = tasks.as_array().into_iter().flatten().find(|task| task["Status"]["State"] == "running");
        task.map(|task| (task["ID"].clone(), task["Status"]["ContainerStatus"]["ContainerID"].clone()))
            .ok_or(tasks.to_string())
    };
    let (before, versions) = (running().await?, pair.state(BY_CLI).await?["versions"].take());
    pair.click(&["Restart", &format!("Restart {web}")]).await?;
    pair.cli(BY_CLI, "3", "restart web", 0).await?;
    wait::until("a new task runs the same container", TIMEOUT, || async {
        let (task, container) = running().await?;
        if task != before.0 && container == before.1 { Ok(()) } else { Err(format!("{task} runs {container}")) }
    })
    .await?;
    assert_eq!(pair.compare("restart").await?["versions"], versions);

    let title = format!("Roll back {BY_PAGE} to its previous good version");
    pair.click(&["Roll back", "Preview changes", &title]).await?;
    pair.cli(BY_CLI, "3", "rollback", 0).await?;
    let restored = pair.compare("rollback").await?;
    assert!(restored["services"].to_string().contains("RELEASE=1"), "{restored}");

    pair.browser.click("Scale").await?;
    pair.browser.fill("replicas", "2").await?;
    pair.click(&["Preview changes", &format!("Scale {web} to 2")]).await?;
    pair.cli(BY_CLI, "3", &format!("service scale {BY_CLI}_web=2"), 0).await?;
    pair.compare("scaling").await?;

    for stack in [BY_CLI, BY_PAGE] {
        pair.cli(stack, "3", "stop web", 0).await?;
    }
    pair.click(&["Start", &format!("Start {web}")]).await?;
    pair.cli(BY_CLI, "3", "start web", 0).await?;
    pair.compare("start").await.map(drop)
}

async fn refusals(pair: &Pair<'_>) -> Outcome<()> {
    pair.open(&format!("stack/{BY_PAGE}")).await?;
    pair.browser.click("Deploy a new version").await?;
    pair.browser.wait_for_text(&["The last deployment had these variables", "RELEASE"]).await?;
    pair.preview("", "").await?;
    pair.browser.wait_for_text(&["its last deployment had a value for RELEASE"]).await?;
    pair.cli(BY_CLI, "", "deploy", 1).await?;
    pair.compare("deployment without a variable").await?;

    pair.browser.click("Back").await?;
    pair.preview("", "RELEASE=previewed").await?;
    pair.browser.wait_for_text(&["environment"]).await?;
    for stack in [BY_CLI, BY_PAGE] {
        pair.cli(stack, "4", "deploy", 0).await?;
    }
    pair.browser.click(&format!("Deploy {BY_PAGE}")).await?;
    pair.browser.wait_for_text(&["has changed since the preview"]).await?;
    pair.compare("outdated confirmation").await.map(drop)
}
