//! Tests of stack validation: `POST /swarmlite/validate` and its offline variant.

use crate::support::{World, manager, minimal};
use serde_json::{Value, json};
use store::StoreClient as _;

/// Validates `changes`, checks that the state did not change, and returns the errors as `KIND NAME: MESSAGE`.
async fn errors(world: &World, changes: Value) -> Vec<String> {
    let before = world.store.local().index();
    let response = world.post("/swarmlite/validate", &changes).await.ok(200).json();
    assert_eq!(world.store.local().index(), before);
    let response: docker_api::ValidateResponse = serde_json::from_value(response).unwrap();
    response.errors.iter().map(|error| format!("{} {}: {}", error.kind, error.name, error.message)).collect()
}

fn with_host_port(name: &str, mode: &str) -> Value {
    let mut spec = minimal(name, 1);
    spec["EndpointSpec"]["Ports"] = json!([{"TargetPort": 80, "PublishedPort": 8080, "PublishMode": mode}]);
    spec
}

// Promise: stack-validate
#[tokio::test]
async fn services_may_use_objects_of_the_same_request() {
    let world = manager().await;
    let mut web = minimal("web", 1);
    web["TaskTemplate"]["ContainerSpec"]["Secrets"] = json!([{"SecretName": "key", "File": {"Name": "key"}}]);
    let changes = json!({"Secrets": [{"Name": "key", "Data": "eA=="}], "Services": [web]});
    assert_eq!(errors(&world, changes).await, [""; 0]);
    let missing = errors(&world, json!({"Services": [web]})).await;
    assert!(missing[0].starts_with("service web: ") && missing[0].contains("secret not found: key"), "{missing:?}");
}

// Promise: stack-validate
#[tokio::test]
async fn changes_are_checked_against_the_swarm_in_order() {
    let world = manager().await;
    world.post("/services/create", &with_host_port("old", "host")).await.ok(201);
    let mut global = minimal("old", 1);
    global["Mode"] = json!({"Global": {}});
    let found = errors(&world, json!({"Services": [with_host_port("new", "ingress"), global]})).await;
    assert!(found[0].starts_with("service new: ") && found[0].contains("port '8080' is already in use"), "{found:?}");
    assert!(found[1].starts_with("service old: ") && found[1].contains("mode change is not allowed"), "{found:?}");
    assert_eq!(errors(&world, json!({"RemovedServices": ["old"], "Services": [global]})).await, [""; 0]);
}

#[tokio::test]
async fn commit_that_validates_first_searches_for_data_once() {
    let world = manager().await;
    world.post("/secrets/create", &json!({"Name": "key", "Data": "eA=="})).await.ok(201);
    let mut web = minimal("web", 1);
    web["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([{"Type": "volume", "Source": "rows", "Target": "/data"}]);
    world.post("/swarmlite/commit", &json!({"Services": [web], "RemovedSecrets": ["key"]})).await.ok(200);
    world.get("/services/web").await.ok(200);
    assert_eq!(*world.swarm.data_searches.lock(), 1);
}

#[tokio::test]
async fn skipped_canaries_allow_a_change_of_ports() {
    let world = manager().await;
    let mut web = minimal("web", 1);
    web["Labels"] = json!({"swarmlite.update.canary": "1"});
    world.post("/services/create", &web).await.ok(201);
    web["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["RELEASE=2"]);
    web["EndpointSpec"]["Ports"] = json!([{"TargetPort": 80, "PublishMode": "host"}]);
    assert!(errors(&world, json!({"Services": [web]})).await[0].contains("cannot use canaries"));
    assert_eq!(errors(&world, json!({"Services": [web], "SkipCanaries": true})).await, [""; 0]);
}

// Promise: stack-validate
#[test]
fn offline_validation_rejects_only_what_every_swarm_would() {
    let errors = |changes: Value| {
        convert::validate::offline(serde_json::from_value(changes).unwrap(), std::time::Duration::ZERO)
    };
    let network = |name: &str, subnet: &str| json!({"Name": name, "IPAM": {"Config": [{"Subnet": subnet}]}});
    let mut web = with_host_port("web", "ingress");
    web["Labels"] = json!({"swarmlite.privileged": "true"});
    web["TaskTemplate"]["Networks"] = json!([{"Target": "a"}, {"Target": "external"}]);
    web["TaskTemplate"]["ContainerSpec"]["Secrets"] = json!([{"SecretName": "key", "File": {"Name": "key"}}]);
    let networks = [network("a", "10.1.0.0/16"), network("b", "10.2.0.0/24")];
    assert_eq!(errors(json!({"Networks": networks, "Services": [web]})), []);
    for subnet in ["10.1.7.0/24", "10.2.0.0/24", "10.2.0.0/15", "10.0.0.0/8"] {
        let found = errors(json!({"Networks": [networks[0], networks[1], network("c", subnet)]}));
        assert!(found.len() == 1 && found[0].message.contains("overlaps"), "{subnet}: {found:?}");
    }
}

#[tokio::test]
async fn stack_that_exceeds_its_network_is_rejected_by_deploy() {
    let world = crate::networks::with_networks().await;
    let mut web = minimal("shop_web", 6);
    (web["Labels"], web["TaskTemplate"]["Networks"]) =
        (json!({"com.docker.stack.namespace": "shop"}), json!([{"Target": "small"}]));
    let network = json!({"Name": "small", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.77.0.0/29"}]}});
    for (path, is_deploy, list) in [("/swarmlite/validate", true, "Errors"), ("/swarmlite/plan", false, "Warnings")] {
        let deployment = json!({"Stack": "shop", "SafeDefaults": is_deploy});
        let changes = json!({"Networks": [network], "Services": [web], "Deployment": deployment});
        let reply = world.post(path, &changes).await.ok(200).json();
        assert!(reply[list].to_string().contains("need 7 addresses, but it has 5"), "{reply}");
    }
}
