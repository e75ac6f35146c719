//! Tests of what the audit log records.

use super::fake_engine::HANGING;
use super::{PATIENCE, Team, bind_mount, container, encode, merged, object, service, text};
use docker_api::{AuditRecord, GoTime};
use model::{AuditEntry, AuditSection, Timestamp};
use serde_json::json;
use std::time::Duration;
use store::{StoreClient as _, Transaction};
use tokio::time::{sleep, timeout};

/// A value that must not reach the log.
const VALUE: &str = "value-5d2f";

/// Returns the action, object, stack and result of each entry, sorted.
fn rows(entries: &[AuditRecord]) -> Vec<String> {
    let row = |e: &AuditRecord| format!("{}|{}|{}|{}", e.action, e.object, e.stack, e.result);
    let mut rows: Vec<String> = entries.iter().map(row).collect();
    rows.sort();
    rows
}

// Promise: audit-log
#[tokio::test]
async fn log_has_changes_commands_and_rejections_but_no_values() {
    let team = Team::new().await;
    let (ci, env) = (team.user("ci"), container(json!({"Env": [format!("TOKEN={VALUE}")]})));
    ci.create("shop_db", json!({})).await.ok(201);
    ci.update("services", &service("shop_db", env.clone()), "plan=1").await.ok(200);
    ci.update("services", &service("shop_db", env.clone()), "").await.ok(200);
    // The error quotes the invalid image.
    let invalid = service("shop_db", container(json!({"Image": format!("{VALUE} ")})));
    ci.update("services", &invalid, "").await.ok(400);
    ci.create("shop_bad", merged(env, bind_mount())).await.ok(403);
    let secret = merged(object("secrets", "shop_key", "shop"), json!({"Data": encode(VALUE)}));
    ci.post("/secrets/create", &secret).await.ok(201);
    let task = team.start("shop_db", 1).await;
    let command = json!({"Cmd": ["psql", "--password", VALUE], "Env": [format!("TOKEN={VALUE}")]});
    ci.post(&format!("/containers/{}/exec", task.id), &command).await.ok(201);
    ci.get("/services/shop_db").await.ok(200);
    ci.delete("/services/shop_db").await.ok(200);
    team.wait_for_audit().await;

    let (entries, exec) = (team.audit("user=ci").await, format!("container exec|{}|shop|ok", task.name));
    let expected = [
        exec.as_str(),
        "secret create|shop_key|shop|ok",
        "service create|shop_bad|shop|denied",
        "service create|shop_db|shop|ok",
        "service remove|shop_db|shop|ok",
        "service update|shop_db|shop|failed",
        "service update|shop_db|shop|ok",
    ];
    assert_eq!(rows(&entries), expected);
    let now = GoTime::from_unix_ns(1_700_000_000_000_000_000);
    for entry in &entries {
        assert_eq!((entry.from.as_str(), entry.node.as_str(), &entry.time), ("certificate 192.0.2.7", "host1", &now));
    }
    let all = team.audit("").await;
    for (action, detail) in [
        ("container exec", "psql"),
        ("service create", "bind mount"),
        ("service update", "environment"),
        ("swarm update", "swarmlite.policy.privileged"),
        ("access grant", "role deploy"),
    ] {
        assert!(all.iter().any(|entry| entry.action == action && entry.detail.contains(detail)), "{action}: {all:?}");
    }
    let log = text(&team.world.get("/swarmlite/audit").await);
    assert!(!log.contains(VALUE) && !log.contains(&encode(VALUE)) && !log.contains("--password"), "{log}");
}

// Promise: audit-log
#[tokio::test]
async fn log_can_be_filtered() {
    let team = Team::new().await;
    let (ci, root) = (team.user("ci"), team.root());
    for (user, name, stack) in [(&ci, "shop_a", "shop"), (&root, "shop_b", "shop"), (&ci, "shop-pr-1_c", "shop-pr-1")] {
        user.post("/configs/create", &object("configs", name, stack)).await.ok(201);
    }
    for (query, expected) in [
        ("user=ci", "shop_a shop-pr-1_c"),
        ("stack=shop", "shop_a shop_b"),
        ("stack=shop&user=root", "shop_b"),
        ("tail=2", "shop_b shop-pr-1_c"),
        ("stack=shop&tail=1", "shop_b"),
        ("user=root&since=1699999999&until=1700000001", "shop_b"),
        ("since=1700000001", ""),
        ("until=1699999999", ""),
    ] {
        let objects: Vec<String> = team.audit(query).await.into_iter().map(|entry| entry.object).collect();
        assert_eq!(objects.join(" "), expected, "{query}");
    }
    root.get("/swarmlite/audit?since=yesterday").await.ok(400);

    for volume in ["shop_data", "shop-pr-1_data"] {
        ci.delete(&format!("/swarmlite/volumes/{volume}")).await.ok(403);
    }
    team.wait_for_audit().await;
    let entries = team.audit("stack=shop&user=ci").await;
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.object.as_str())), ["shop_a", "shop_data"]);
}

// Promise: audit-log
#[tokio::test]
async fn flood_of_denials_hides_neither_changes_nor_other_users() {
    let team = Team::new().await;
    let ci = team.user("ci");
    ci.create("shop_before", json!({})).await.ok(201);
    for _ in 0..200 {
        ci.get("/swarm/unlockkey").await.ok(403);
    }
    ci.create("shop_after", json!({})).await.ok(201);
    // This waits for a denial of another user.
    team.wait_for_audit().await;
    let (denied, changes): (Vec<_>, Vec<_>) =
        team.audit("user=ci").await.into_iter().partition(|entry| entry.result == "denied");
    assert_eq!(denied.len(), 10);
    assert_eq!(rows(&changes), ["service create|shop_after|shop|ok", "service create|shop_before|shop|ok"]);
}

// Promise: audit-log
#[tokio::test]
async fn request_is_recorded_although_its_client_disconnects() {
    let team = Team::new().await;
    let (root, path) = (team.root(), format!("/containers/{HANGING}/stop"));
    let has_arrived = || team.engine.writes.lock().contains(&path);
    let arrival = async {
        while !has_arrived() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        biased;
        response = root.call("POST", &path, None) => panic!("unexpected response: {}", text(&response)),
        () = arrival => {}
    }
    let recorded = async {
        while team.audit("user=root").await.is_empty() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, recorded).await.expect("the request is not in the audit log");
    assert_eq!(rows(&team.audit("user=root").await), ["container stop|hanging||unknown"]);
}

// Promise: audit-log
#[tokio::test]
async fn entry_of_a_deleted_unpinned_volume_names_it_and_its_node() {
    let team = Team::new().await;
    let path = format!("/swarmlite/stacks/shop/volumes?name=cache&node={}", crate::support::node_id(1));
    team.root().delete(&path).await.ok(200);
    team.wait_for_audit().await;
    let entries = team.audit("user=root").await;
    assert_eq!(rows(&entries), ["stack volumes remove|cache|shop|ok"]);
    assert_eq!(entries[0].detail, "on node host1");
}

// Promise: audit-log
#[tokio::test]
async fn entry_shows_the_change_to_a_long_grant() {
    let team = Team::new().await;
    let stacks: Vec<String> = (0..50).map(|n| format!("customer-{n}")).collect();
    team.grant("ann", json!({"Role": "deploy", "Stacks": stacks})).await;
    team.grant("ann", json!({"Volumes": ["*"], "Exec": true})).await;
    team.revoke("ann", json!({"Stacks": ["customer-9"]})).await;
    let entries = team.audit("").await.into_iter().filter(|entry| entry.object == "ann");
    let details: Vec<String> = entries.map(|entry| entry.detail).collect();
    assert!(details[0].starts_with("role deploy; added stack customer-0, ") && details[0].ends_with("..."));
    assert_eq!(details[1..], ["role deploy; added exec, volume *", "role deploy; removed stack customer-9"]);
}

// Promise: audit-log
#[tokio::test]
async fn entry_of_a_changed_service_has_a_detail() {
    let team = Team::new().await;
    let root = team.root();
    for (name, fields, expected) in [
        ("shop_a", json!({"Sysctls": {"net.core.somaxconn": "9"}}), "sysctls"),
        ("shop_b", json!({"Healthcheck": {"Test": ["CMD", "true"]}}), "health check"),
        ("shop_c", json!({"Dir": "/srv", "Image": "nginx:2"}), "image nginx:2, working directory"),
        ("shop_d", json!({"User": "7", "ReadOnly": true}), "user, read-only root"),
        ("shop_e", json!({"Init": false, "StopSignal": "SIGTERM"}), "no change"),
    ] {
        root.create(name, json!({})).await.ok(201);
        root.update("services", &service(name, container(fields)), "").await.ok(200);
        assert_eq!(team.audit("user=root&tail=1").await[0].detail, expected);
    }
}

// Promise: audit-log
#[tokio::test]
async fn each_requested_join_token_is_recorded_but_polling_only_once() {
    let team = Team::new().await;
    let root = team.root();
    for path in ["/swarm", "/swarm", "/swarm?token=worker", "/swarm?token=worker"] {
        let tokens = root.get(path).await.ok(200).json()["JoinTokens"].clone();
        assert_eq!((tokens["Worker"] != "", tokens["Manager"] != ""), (true, path == "/swarm"));
    }
    root.get("/swarm?token=x").await.ok(400);
    assert_eq!(team.user("ci").get("/swarm?token=worker").await.ok(200).json()["JoinTokens"]["Worker"], "");
    team.wait_for_audit().await;
    let entries = team.audit("user=root").await;
    assert_eq!(rows(&entries), ["join-token read|swarm||ok"; 3]);
    assert_eq!(entries[2].detail, "worker");
    assert!(team.audit("user=ci").await.is_empty());
}

// Promise: audit-log
#[tokio::test]
async fn full_part_is_reported_with_its_oldest_entry() {
    let team = Team::new().await;
    assert_eq!(team.root().get("/swarmlite/audit/full").await.ok(200).json(), json!([]));
    let section = AuditSection::Rejections;
    let entry = |second: u64| AuditEntry { section, at: Timestamp(second * 1_000_000_000), ..Default::default() };
    let audit = (0..section.capacity() as u64 + 5).map(|second| entry(second).pack()).collect();
    team.world.store.propose(Transaction { audit, ..Transaction::default() }).await.unwrap();
    let full = team.root().get("/swarmlite/audit/full").await.ok(200).json();
    assert_eq!(full, json!([{"Part": "rejections", "Oldest": "1970-01-01T00:00:05Z"}]));
}
