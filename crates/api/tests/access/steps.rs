//! Tests that a command with several steps learns of a denied or impossible one before it changes anything.

use super::{OTHER, Team, assert_names, bind_mount, compose, merged, object, service, text};
use serde_json::json;

// Promise: access-roles
#[tokio::test]
async fn validation_finds_each_removal_that_would_fail() {
    let (team, ..) = Team::with_stacks().await;
    let removal = json!({
        "RemovedServices": ["shop_web"], "RemovedSecrets": ["shop_key"], "RemovedNetworks": ["shop_default"],
        "RemovedConfigs": ["shop_site", "swarmlite.stack.shop"]
    });
    let (ci, root, before) = (team.user("ci"), team.root(), team.objects());
    assert_eq!(ci.validate(removal.clone()).await, "");
    assert!(root.validate(json!({"RemovedSecrets": ["shop_key"]})).await.contains("in use"));
    assert_eq!(ci.validate(json!({"RemovedSecrets": [format!("{OTHER}_key")]})).await, "");
    assert!(team.objects() == before);

    let external = json!({"default": {"external": true, "name": "shop_default"}});
    let guest = json!({"services": {"app": {"image": "nginx:1.25"}}, "networks": external});
    assert_eq!(root.deploy("guest", &guest, false).await.error, "");
    assert!(root.validate(removal.clone()).await.contains("in use"));
    assert!(ci.validate(removal).await.contains("outside the granted stacks"));
}

#[tokio::test]
async fn validation_finds_a_push_that_would_be_denied() {
    let team = Team::new().await;
    let ci = team.user("ci");
    assert_eq!(ci.validate(json!({"Images": ["shop-web"]})).await, "");
    assert_names(&ci.validate(json!({"Images": ["shop-web", "tools/api:1"]})).await, "tools/api", "--image tools/api");
}

// Promise: plan-true
#[tokio::test]
async fn joint_plan_accepts_pushes_and_new_networks_within_the_grant() {
    let (team, ..) = Team::with_stacks().await;
    let networks = |stack: &str| ["a", "b"].map(|name| object("networks", &format!("{stack}_{name}"), stack));
    let stack = json!({"Images": ["shop-web", "shop-job"], "Networks": networks("shop")});
    let copy = json!({
        "CopyName": "shop-pr-1", "Copy": {"TTL": 3_600_000_000_000_u64}, "Networks": networks("shop-pr-1"),
        "Services": [object("services", "shop-pr-1_web", "shop-pr-1")]
    });
    let (ci, before) = (team.user("ci"), team.objects());
    for changes in [&stack, &copy] {
        team.root().post("/swarmlite/plan", changes).await.ok(200);
        let plan = ci.post("/swarmlite/plan", changes).await.ok(200);
        assert!(!text(&plan).contains(OTHER), "{}", text(&plan));
    }
    ci.post("/swarmlite/plan", &json!({"Images": ["tools/api:1"]})).await.ok(409);
    team.user("viewer").post("/swarmlite/plan", &stack).await.ok(403);
    assert!(team.objects() == before);
}

/// The record would have to keep the pruned service, which only an administrator may deploy.
#[tokio::test]
async fn deployment_whose_record_would_be_denied_creates_nothing() {
    let (team, ..) = Team::with_stacks().await;
    team.root().create("shop_agent", bind_mount()).await.ok(201);
    let more = json!({"services": {"web": {"networks": ["new"]}}, "networks": {"new": {}}});
    let request = json!({"Compose": merged(compose("shop", 8080), more).to_string(), "Prune": true});
    let before = team.objects();
    let response = team.user("ci").post("/swarmlite/stacks/shop/deploy", &request).await.ok(200).json();
    let error = response["Error"].as_str().unwrap_or_default();
    assert!(error.contains("bind mount") && error.ends_with("Nothing was changed."), "{response}");
    assert!(team.objects() == before);
}

#[tokio::test]
async fn commit_with_one_denied_step_changes_nothing() {
    let (team, ..) = Team::with_stacks().await;
    let (ci, before) = (team.user("ci"), team.objects());
    let changes = json!({"Services": [service("shop_a", json!({})), service("shop_b", bind_mount())]});
    let response = ci.post("/swarmlite/commit", &changes).await.ok(200).json();
    assert!(response["Errors"][0]["Message"].as_str().unwrap().contains("bind mount"), "{response}");
    ci.post("/swarmlite/commit", &json!({"Deployment": {"Stack": OTHER}})).await.ok(403);
    ci.post("/swarmlite/commit", &json!({"RemovedServices": [format!("{OTHER}_web")]})).await.ok(200);
    let outdated = json!({"RemovedServices": ["shop_web"], "Deployment": {"Stack": "shop", "Revision": "1.1"}});
    assert_eq!(ci.post("/swarmlite/commit", &outdated).await.ok(200).json()["Outdated"], true);
    assert!(team.objects() == before);
}
