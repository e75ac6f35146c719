//! Tests of a stack's history and rollback through the API, as a limited user.

use super::{OTHER, Team, bind_mount, compose, encode, merged, object, service};
use model::STACK_LABEL;
use serde_json::{Value, json};
use store::StoreClient as _;

const HISTORY: &str = "/swarmlite/stacks/shop/history";
const ROLLBACK: &str = "/swarmlite/stacks/shop/rollback";

#[tokio::test]
async fn limited_user_sees_and_restores_only_own_versions() {
    let (team, ..) = Team::with_stacks().await;
    let ci = team.user("ci");
    let mut file = compose("shop", 8080);
    file["services"]["web"]["environment"]["OWNER"] = json!("hunter2");
    assert_eq!(ci.deploy("shop", &file, false).await.error, "");
    let history = ci.get(HISTORY).await.ok(200).json();
    assert_eq!(history[0]["Changes"], json!(["service shop_web: environment"]));
    assert!(history[0]["User"] == "ci" && !history.to_string().contains("hunter2"), "{history}");
    assert_eq!(ci.get(&format!("{HISTORY}?version=1")).await.ok(200).json(), json!([history[1]]));
    ci.get(&format!("{HISTORY}?version=3")).await.ok(404);
    ci.get(&format!("{HISTORY}?version=x")).await.ok(400);
    assert_eq!(ci.get(&format!("/swarmlite/stacks/{OTHER}/history")).await.ok(200).json(), json!([]));

    let before = team.objects();
    ci.post(ROLLBACK, &json!({"To": 1})).await.ok(400);
    let planned = ci.post(ROLLBACK, &json!({"Version": 1, "Plan": true})).await.ok(200).json();
    assert_eq!(planned["Plan"]["Changes"], true, "{planned}");
    assert!(team.objects() == before);
    let foreign = ci.post(&format!("/swarmlite/stacks/{OTHER}/rollback"), &json!({"Version": 1})).await.ok(200).json();
    assert!(foreign["Error"].as_str().unwrap().contains("is not recorded"), "{foreign}");

    assert_eq!(ci.post(ROLLBACK, &json!({"Version": 1})).await.ok(200).json()["Error"], "");
    let history = ci.get(HISTORY).await.ok(200).json();
    assert!(history[0]["Version"] == 3 && history[0]["Restores"] == 1, "{history}");
}

#[tokio::test]
async fn older_version_cannot_exceed_the_grant() {
    let (team, ..) = Team::with_stacks().await;
    let record = |networks: Value, spec: Value| {
        let stamps = [3, 2, 1].map(|number| json!({"number": number, "user": "", "kind": "deploy"}));
        let empty = json!({"networks": [], "services": []});
        let older = json!([{"networks": networks, "services": [{"spec": spec}]}]);
        let data = json!({"stamps": stamps, "older": older, "now": empty, "before": empty});
        merged(object("configs", "swarmlite.stack.shop", "shop"), json!({"Data": encode(&data.to_string())}))
    };
    let (ci, harmless) = (team.user("ci"), service("shop_web", json!({})));
    // The user could remove the existing network of this name before the rollback.
    let network = json!([{"Name": "shop_default", "Driver": "overlay", "Labels": {STACK_LABEL: OTHER}}]);
    ci.update("configs", &record(json!([]), service("shop_web", bind_mount())), "").await.ok(403);
    ci.update("configs", &record(network, harmless.clone()), "").await.ok(403);
    ci.update("configs", &record(json!([]), harmless), "").await.ok(200);
}

#[tokio::test]
async fn limited_user_backs_up_only_own_volumes_and_restores_none() {
    let (team, ..) = Team::with_stacks().await;
    crate::volume_operations::set_repository(&team.world).await;
    let foreign = format!("{OTHER}_rows");
    team.grant("ci", json!({"Volumes": [foreign]})).await;
    team.record_volume("shop_rows", "shop_web").await;
    team.record_volume(&foreign, &format!("{OTHER}_web")).await;
    let (ci, body) = (team.user("ci"), json!({}));
    ci.get("/swarmlite/stacks/shop/backups").await.ok(403);
    ci.post("/swarmlite/stacks/shop/restore", &body).await.ok(403);
    assert_ne!(ci.post(&format!("/swarmlite/backup/run?stack={OTHER}"), &body).await.status, 200);
    ci.post("/swarmlite/volumes/shop_rows/restore", &body).await.ok(403);
    assert_ne!(ci.post(&format!("/swarmlite/volumes/{foreign}/backup"), &body).await.status, 202);
    assert_eq!(team.world.store.local().volume_operations().count(), 0);
    ci.post("/swarmlite/volumes/shop_rows/backup", &body).await.ok(202);
}
