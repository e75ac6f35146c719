//! Deploys, updates and rolls back a stack with a CLI and managers of different releases.

use crate::TIMEOUT;
use serde_json::{Value, json};
use std::path::Path;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Cli, Node, Outcome, http, image, wait};

/// The commands that deploy a stack, and that roll it back.
const COMMAND_PAIRS: [(&[&str], &[&str]); 2] =
    [(&["stack", "deploy"], &["stack", "rollback"]), (&["deploy"], &["rollback"])];

/// Runs each pair of commands on a stack whose name starts with `prefix`.
// Promise: upgrade-stacks
pub(crate) async fn check(cli: &Cli, manager: &Node, prefix: &str, scratch: &Path) -> Outcome<()> {
    for (deploy, rollback) in COMMAND_PAIRS {
        let stack = format!("{prefix}-{}", deploy.join("-"));
        let file = scratch.join(format!("{stack}.yaml")).to_string_lossy().into_owned();
        let deploy = [deploy, &["--resolve-image", "never", "--compose-file", &file, &stack]].concat();
        for release in [1, 2] {
            std::fs::write(&file, compose_file(release)).map_err(|error| error.to_string())?;
            std::fs::write(scratch.join("page"), "page").map_err(|error| error.to_string())?;
            let plan = cli.run(manager, &[&deploy[..], &["--plan"]].concat()).await?;
            if !plan.stdout.contains(&format!("{stack}_web")) {
                return Err(plan.report("expected a plan that changes the service web"));
            }
            wait_for_release(manager, &stack, release - 1).await?;
            cli.ok(manager, &deploy).await?;
            wait_for_release(manager, &stack, release).await?;
        }
        cli.ok(manager, &[rollback, &[&stack]].concat()).await?;
        wait_for_release(manager, &stack, 1).await?;
        log_step(&format!("stack {stack} was deployed, updated and rolled back"));
        cli.ok(manager, &["stack", "rm", &stack]).await?;
        wait_for_release(manager, &stack, 0).await?;
    }
    Ok(())
}

/// Returns the services of a release. Release 0 is a stack that does not exist.
fn services(release: usize) -> &'static [&'static str] {
    &["web", "worker"][..release]
}

/// Returns the file of a release. The second one changes a variable, and adds a service with a new config.
fn compose_file(release: usize) -> String {
    let mut file = json!({ "services": {} });
    for name in services(release) {
        file["services"][name] = json!({
            "image": image::WEB_1,
            "command": ["sleep"],
            "environment": [format!("RELEASE={release}")],
        });
    }
    if services(release).contains(&"worker") {
        file["configs"] = json!({ "page": { "file": "./page" } });
        file["services"]["worker"]["configs"] = json!(["page"]);
    }
    file.to_string()
}

/// Waits until the stack has exactly the services of a release, each with one running task of that release.
async fn wait_for_release(manager: &Node, stack: &str, release: usize) -> Outcome<()> {
    let label = format!("com.docker.stack.namespace={stack}");
    let filters = http::percent_encode(&json!({ "label": [label] }).to_string());
    let list = async |kind: &str| -> Outcome<Vec<Value>> {
        let found = manager.api().get(&format!("/{kind}?filters={filters}")).await?;
        found.as_array().cloned().ok_or_else(|| format!("the list of {kind} is {found}"))
    };
    let count = services(release).len();
    wait::until(&format!("stack {stack} runs release {release}"), TIMEOUT, || async {
        let (services, tasks) = (list("services").await?, list("tasks").await?);
        let running = tasks.iter().filter(|task| task["Status"]["State"] == "running");
        let variables = Vec::from_iter(running.map(|task| task["Spec"]["ContainerSpec"]["Env"].clone()));
        if services.len() == count && variables == vec![json!([format!("RELEASE={release}")]); count] {
            return Ok(());
        }
        Err(format!("it has {} services, and running tasks with the variables {variables:?}", services.len()))
    })
    .await
}
