//! Tests of the API for moving, backing up, restoring and removing volumes (`/swarmlite/volumes` and
//! `/swarmlite/volume-operations`). Also covers the backup settings and the events that these operations emit.

use crate::support::{TestResponse, World, escape, manager, minimal, node_id};
use crate::watch::{next_update, watch};
use model::{
    BackupInfo, Cluster, Node, NodeState, OperationOutcome, OperationPhase, ReplacedCopy, Role, TaskState, Timestamp,
    TransferProgress, Volume, VolumeCopy, VolumeFailure, VolumeOperation, VolumeRequest, VolumeResponse, VolumeUsage,
};
use serde_json::{Value, json};
use store::{Object, StoreClient as _, Transaction};
use swarmlite_api::{AccessLevel, routes::TABLE};

/// The time of the fixture's clock.
const NOW: Timestamp = Timestamp(1_700_000_000_000_000_000);
const REPOSITORY: &str = "swarmlite.policy.backup-repository";
const SECRET: &str = "swarmlite.policy.backup-secret";

async fn update(world: &World, object: impl Into<Object>) {
    let mut transaction = Transaction::new(NOW);
    transaction.update(object);
    world.store.propose(transaction).await.expect("an update");
}

pub(crate) async fn change_node(world: &World, n: usize, change: impl FnOnce(&mut Node)) {
    let mut node = Node::clone(world.store.local().node(&node_id(n)).expect("a node"));
    change(&mut node);
    update(world, node).await;
}

/// Modifies the stored volume operation, as the leader would. The store must contain exactly one operation.
async fn change_operation(world: &World, change: impl FnOnce(&mut VolumeOperation)) {
    let mut operation = VolumeOperation::clone(world.store.local().volume_operations().next().expect("an operation"));
    change(&mut operation);
    update(world, operation).await;
}

fn copy(n: usize, services: &[&str]) -> VolumeCopy {
    let services = services.iter().map(|name| name.parse().expect("a name")).collect();
    VolumeCopy {
        node: node_id(n),
        hostname: format!("host{n}"),
        engine_id: String::new(),
        since: NOW,
        services,
        origin: model::CopyOrigin::Swarm,
        staleness: None,
    }
}

/// Returns a swarm of three nodes. The service `db` runs on host1 with the volume `rows`. The volume has a stale copy
/// on host9, a node that was removed. On host3, older data of the volume is kept under the name `rows.old`.
pub(crate) async fn swarm() -> World {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    world.add_node(3, Role::Worker).await;
    let mut spec = minimal("db", 1);
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([{"Type": "volume", "Source": "rows", "Target": "/data"}]);
    spec["Labels"] = json!({"swarmlite.backup.schedule": "0 3 * * *", "swarmlite.volume.on-node-loss": "restore"});
    world.post("/services/create", &spec).await.ok(201);
    world.add_task("db", 1, TaskState::Running, TaskState::Running).await;
    let name = "rows.old".parse().expect("a name");
    world
        .put(Volume {
            copies: vec![copy(9, &[]), copy(1, &["db"])],
            replaced: vec![ReplacedCopy {
                node: node_id(3),
                hostname: "host3".into(),
                name,
                replaced_at: NOW,
                origin: model::CopyOrigin::Swarm,
                staleness: None,
            }],
            ..Volume::new("rows".parse().expect("a name"))
        })
        .await;
    world
}

async fn set_labels(world: &World, labels: Value) -> TestResponse {
    let swarm = world.get("/swarm").await.json();
    let mut spec = swarm["Spec"].clone();
    spec["Labels"] = labels;
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await
}

async fn create_secret(world: &World, name: &str, text: &str) {
    use base64::Engine as _;
    let data = base64::engine::general_purpose::STANDARD.encode(text);
    world.post("/secrets/create", &json!({"Name": name, "Data": data})).await.ok(201);
}

pub(crate) async fn set_repository(world: &World) {
    let key = format!("SWMBAK-1-{}", "A".repeat(43));
    create_secret(world, "backup", &format!("RESTIC_PASSWORD=hunter2\nSWARM_BACKUP_KEY={key}\n")).await;
    set_labels(world, json!({REPOSITORY: "/srv/backups", SECRET: "backup"})).await.ok(200);
}

fn respond(world: &World, n: usize, response: VolumeResponse) {
    world.swarm.volume_results.lock().insert(node_id(n), Ok(response));
}

fn usage(bytes: u64, free_bytes: u64) -> VolumeResponse {
    let usage = VolumeUsage { bytes, files: 7, ..VolumeUsage::default() };
    VolumeResponse::Usage { volumes: [("rows".parse().expect("a name"), usage)].into(), free_bytes, free_inodes: None }
}

/// Returns a backup that was taken two hours ago.
fn backup() -> BackupInfo {
    let time = Timestamp(NOW.0 - 7_200_000_000_000);
    BackupInfo { id: "f00d".into(), time, swarm: "other".into(), bytes: Some(5), files: 0, is_on_own_disk: false }
}

fn points() -> VolumeResponse {
    let volumes = ["lost", "old"].map(|name| (name.parse().unwrap(), (Some(5), 0))).into();
    VolumeResponse::Points(vec![model::BackupPoint { info: backup(), volumes, label: model::PointLabel::default() }])
}

#[track_caller]
fn fails(response: &TestResponse, status: u16, part: &str) {
    let message = response.message();
    assert!(response.status == status && message.contains(part), "{} {message}", response.status);
}

#[test]
fn viewers_can_read_volumes_but_not_backups() {
    let open = TABLE.iter().filter(|route| route.access == AccessLevel::Viewer);
    let open: Vec<_> = open.filter(|route| route.path.starts_with("/swarmlite/volume")).collect();
    assert!(open.len() == 4 && open.iter().all(|r| r.method == "GET" && !r.path.ends_with("/backups")), "{open:?}");
}

#[tokio::test(start_paused = true)]
async fn list_shows_copies_and_the_sizes_that_arrive_in_time() {
    let world = swarm().await;
    set_repository(&world).await;
    respond(&world, 1, usage(4096, 0));
    let plain = world.get("/swarmlite/volumes/rows").await.ok(200).json();
    assert!(plain["Copies"][0]["Size"].is_null() && world.swarm.volume_requests.lock().is_empty(), "{plain}");

    let list = world.get("/swarmlite/volumes?size=1").await.ok(200).json();
    let summary = |copy: &Value| json!([copy["Node"]["Hostname"], copy["Node"]["State"], copy["Name"], copy["Size"]]);
    let volume = &list[0];
    assert_eq!(summary(&volume["Copies"][0]), json!(["host1", "ready", "rows", 4096]));
    assert_eq!(summary(&volume["StaleCopies"][0]), json!(["host9", "removed", "rows", null]));
    assert_eq!(summary(&volume["StaleCopies"][1]), json!(["host3", "ready", "rows.old", null]));
    assert_eq!(volume["Services"], json!(["db"]));
    let expected =
        json!({"Health": "pending", "Schedule": "0 3 * * *", "NextAt": "2023-11-15T03:00:00Z", "Last": null});
    assert_eq!(volume["Backup"], expected);
}

#[tokio::test]
async fn move_is_started_followed_and_canceled() {
    let world = swarm().await;
    let started = world.post("/swarmlite/volumes/rows/move", &json!({"Node": "host2"})).await.ok(202).json();
    assert_eq!((&started["Kind"], &started["Trigger"]), (&json!("move"), &json!("user")));
    assert_eq!((&started["Source"]["Hostname"], &started["Target"]["Hostname"]), (&json!("host1"), &json!("host2")));
    world.post("/swarmlite/volumes/rows/move", &json!({"Node": "host3"})).await.ok(409);

    change_operation(&world, |operation| {
        operation.phase = OperationPhase::Copying;
        operation.volumes.values_mut().for_each(|volume| volume.bytes = Some(100));
    })
    .await;
    let progress = TransferProgress { volume: "rows".parse().ok(), done_bytes: 40 };
    respond(&world, 1, VolumeResponse::Progress(Some(progress)));
    let path = format!("/swarmlite/volume-operations/{}", &started["ID"].as_str().expect("an ID")[..8]);
    let shown = world.get(&path).await.ok(200).json();
    assert_eq!((&shown["DoneBytes"], &shown["TotalBytes"]), (&json!(40), &json!(100)));
    assert_eq!(world.get("/swarmlite/volumes").await.json()[0]["Operation"], shown);
    assert_eq!(world.get("/swarmlite/volume-operations?volume=rows").await.json()[0]["ID"], started["ID"]);
    assert_eq!(world.get("/swarmlite/volume-operations?volume=other").await.json(), json!([]));

    assert_eq!(world.call("POST", &format!("{path}/cancel"), None).await.ok(200).json()["Outcome"], "canceled");
}

#[tokio::test]
async fn invalid_requests_change_nothing() {
    let world = swarm().await;
    // The log index advances, because the audit log records the failures.
    let objects = || world.store.local().objects().collect::<Vec<_>>();
    let before = objects();
    for (method, path, body, status, part) in [
        ("GET", "volumes/row", json!({}), 404, "volume row not found"),
        ("GET", "volumes?size=maybe", json!({}), 400, "invalid value for size"),
        ("GET", "volumes/a,b/backups", json!({}), 400, "invalid volume name"),
        ("GET", "volumes/rows/backups", json!({}), 400, "no backup repository"),
        ("GET", "volume-operations/x", json!({}), 404, "volume operation x not found"),
        ("POST", "volume-operations/x/cancel", json!({}), 404, "volume operation x not found"),
        ("POST", "volumes/rows/move", json!({"Node": "host7"}), 404, "node host7 not found"),
        ("POST", "volumes/rows/move", json!({"Node": 2}), 400, "Node"),
        ("POST", "volumes/rows/restore", json!({"At": "yesterday"}), 400, "is not a time"),
        ("POST", "volumes/rows/restore", json!({"At": "1960-01-01T00:00:00Z"}), 400, "invalid time"),
        ("POST", "volumes/rows/restore", json!({"Backup": "latest"}), 400, "hexadecimal digits"),
        ("POST", "volumes/rows/restore", json!({"From": "a,b"}), 400, "invalid volume name"),
        ("POST", "volumes/rows/restore?plan=1", json!({}), 400, "no backup repository"),
        ("POST", "volumes/rows/revert?plan=1", json!({}), 400, "does not support a dry run"),
        ("DELETE", "volumes/rows?stale=yes", json!({}), 400, "invalid value for stale"),
        ("DELETE", "volumes/rows?plan=1", json!({}), 400, "does not support a dry run"),
        ("DELETE", "volumes/rows", json!({}), 409, "db"),
    ] {
        fails(&world.call(method, &format!("/swarmlite/{path}"), Some(&body)).await, status, part);
    }
    assert_eq!(objects(), before);
}

#[tokio::test]
async fn removal_finds_a_removed_node_by_its_recorded_hostname() {
    let world = swarm().await;
    world.delete("/swarmlite/volumes/rows?stale=1&node=host9").await.ok(202);
    let stale = world.get("/swarmlite/volumes/rows").await.json()["StaleCopies"].clone();
    assert_eq!((&stale[0]["Name"], &stale[1]), (&json!("rows.old"), &Value::Null));
}

#[tokio::test(start_paused = true)]
async fn plans_show_the_cost_of_a_move_and_change_nothing() {
    let world = swarm().await;
    change_node(&world, 3, |node| node.status.state = NodeState::Down).await;
    let before = world.store.local().index();
    let plan = async || {
        let response = world.post("/swarmlite/volumes/rows/move?plan=1", &json!({"Node": "host2"})).await;
        response.ok(200).json()["VolumeMoves"][0].clone()
    };
    respond(&world, 1, usage(4096, 0));
    let silent = plan().await;
    assert!(silent["Fits"].is_null() && silent["Problems"].to_string().contains("did not respond"), "{silent}");
    respond(&world, 2, usage(0, 100));
    assert_eq!(plan().await["Fits"], false);
    respond(&world, 2, VolumeResponse::Usage { volumes: [].into(), free_bytes: 1 << 40, free_inodes: Some(7) });
    let no_inodes = plan().await;
    assert!(no_inodes["Fits"] == false && no_inodes["Problems"].to_string().contains("inodes"), "{no_inodes}");
    respond(&world, 2, usage(0, 1 << 40));
    let fits = plan().await;
    let shown =
        json!([fits["Volumes"], fits["Services"], fits["Bytes"], fits["Files"], fits["Fits"], fits["Problems"]]);
    assert_eq!(shown, json!([["rows"], ["db"], 4096, 7, true, null]));
    assert!(fits["Downtime"].as_u64() > Some(0), "{fits}");

    let version = world.version_of("/nodes/host1").await;
    let drain = json!({"Role": "manager", "Availability": "drain"});
    let report = world.post(&format!("/nodes/host1/update?version={version}&plan=1"), &drain).await.ok(200).json();
    assert_eq!(report["VolumeMoves"], json!([fits]));
    assert_eq!(world.store.local().index(), before);
}

#[tokio::test(start_paused = true)]
async fn plan_names_a_task_that_cannot_start_on_the_target() {
    let world = swarm().await;
    (1..=2).for_each(|n| respond(&world, n, usage(4096, 1 << 40)));
    world.swarm.start_obstacles.lock().push("service db: no such device".into());
    let report = world.post("/swarmlite/volumes/rows/move?plan=1", &json!({"Node": "host2"})).await.ok(200).json();
    assert_eq!(report["VolumeMoves"][0]["Problems"], json!(["Node host2 cannot run service db: no such device."]));
    assert_eq!(report["Ends"], "the move would fail");
}

#[tokio::test(start_paused = true)]
async fn plan_of_a_restore_names_the_backup_and_changes_nothing() {
    let world = swarm().await;
    set_repository(&world).await;
    respond(&world, 2, points());
    let before = world.store.local().index();
    let plan = async |id: &str| {
        let body = json!({"Node": "host2", "From": "old", "Backup": id});
        world.post("/swarmlite/volumes/rows/restore?plan=1", &body).await
    };
    let expected = json!([
        "volume rows: restore backup f00d of volume old (2023-11-14T20:13:20Z, 5B) on node host2",
        "volume rows: replace the data on node host1, which stays there as a stale copy",
        "service db: stop after the download, and start again",
    ]);
    assert_eq!(plan("f0").await.ok(200).json()["Objects"], expected);
    fails(&plan("f1").await, 404, "volume old has no backup with the ID f1");
    assert_eq!(world.store.local().index(), before);
}

#[tokio::test]
async fn labels_come_from_the_current_copy() {
    let world = swarm().await;
    let usage = VolumeUsage { labels: [("a".to_owned(), "b".to_owned())].into(), ..VolumeUsage::default() };
    let volumes = [("rows".parse().expect("a name"), usage)].into();
    respond(&world, 1, VolumeResponse::Usage { volumes, free_bytes: 0, free_inodes: None });
    assert_eq!(world.get("/swarmlite/volumes/rows/labels").await.ok(200).json(), json!({"a": "b"}));
    change_node(&world, 1, |node| node.status.state = NodeState::Down).await;
    fails(&world.get("/swarmlite/volumes/rows/labels").await, 502, "node host1: the node is not ready");
}

#[tokio::test(start_paused = true)]
async fn volumes_of_a_stack_are_deleted_only_if_nothing_else_uses_them() {
    let world = swarm().await;
    let volumes = ["cache", "rows"].map(|name| (name.parse().expect("a name"), true));
    respond(&world, 1, VolumeResponse::OfStack(volumes.into()));
    change_node(&world, 2, |node| node.status.state = model::NodeState::Down).await;
    let list = world.get("/swarmlite/stacks/shop/volumes").await.ok(200).json();
    assert_eq!(list["Volumes"][0]["KeepReason"], "");
    assert_eq!(list["Volumes"][1]["KeepReason"], "service db also mounts it, and is not in the stack");
    // host2 is down, and host3 does not respond.
    assert_eq!(list["Unsearched"].as_array().map(Vec::len), Some(2), "{list}");

    world.swarm.volume_requests.lock().clear();
    let path = |name: &str| format!("/swarmlite/stacks/shop/volumes?name={name}&node={}", node_id(1));
    fails(&world.call("DELETE", &path("rows"), None).await, 409, "service db mounts it");
    world.call("DELETE", &path("cache"), None).await.ok(200);
    let removal = VolumeRequest::RemoveOfStack { stack: "shop".into(), volume: "cache".parse().expect("a name") };
    assert_eq!(*world.swarm.volume_requests.lock(), [(node_id(1), removal)]);
}

#[tokio::test]
async fn move_has_no_outcome_until_its_tasks_run() {
    let world = swarm().await;
    world.post("/swarmlite/volumes/rows/move", &json!({"Node": "host2"})).await.ok(202);
    let shown = async || {
        let operation = world.get("/swarmlite/volume-operations").await.json()[0].clone();
        json!([operation["Phase"], operation["Outcome"], operation["Error"]])
    };
    let db = world.store.local().services().next().expect("a service").id.clone();
    change_operation(&world, |operation| {
        (operation.phase, operation.outcome) = (OperationPhase::CleaningUp, Some(model::OperationOutcome::Succeeded));
        operation.details.awaited.insert(db);
    })
    .await;
    assert_eq!(shown().await, json!(["starting", "", null]));
    let failed = model::OperationDetails { start_failure: Some("exit 1".into()), ..Default::default() };
    change_operation(&world, |operation| operation.details = failed).await;
    assert_eq!(shown().await, json!(["cleaning-up", "failed", "exit 1"]));
}

#[tokio::test]
async fn revert_selects_a_stale_copy_on_a_node_that_is_up() {
    let world = swarm().await;
    let revert = async |body: Value| world.post("/swarmlite/volumes/rows/revert", &body).await;
    fails(&revert(json!({})).await, 400, "or --node host3 --copy rows.old");
    fails(&revert(json!({"Copy": "rows"})).await, 409, "was removed");
    fails(&revert(json!({"Node": "host2", "Copy": "old"})).await, 404, "no stale copy named old on node host2");
    let started = revert(json!({"Copy": "rows.old"})).await.ok(202).json();
    assert_eq!((&started["Method"], &started["Target"]["Hostname"]), (&json!("stale-copy"), &json!("host3")));
}

#[tokio::test]
async fn backups_of_an_unknown_volume_are_listed() {
    let world = swarm().await;
    set_repository(&world).await;
    respond(&world, 1, points());
    let expected =
        json!([{"ID": "f00d", "Time": "2023-11-14T20:13:20Z", "SwarmID": "other", "Foreign": true, "Size": 5}]);
    assert_eq!(world.get("/swarmlite/volumes/lost/backups").await.ok(200).json(), expected);
    let (_, request) = world.swarm.volume_requests.lock().remove(0);
    assert!(matches!(request, VolumeRequest::ListPoints { repository, .. } if repository.password == "hunter2"));

    change_node(&world, 1, |node| node.status.state = NodeState::Down).await;
    world.swarm.volume_results.lock().insert(node_id(2), Err(VolumeFailure::permanent("wrong password")));
    let response = world.get("/swarmlite/volumes/rows/backups").await;
    response.is(502, "cannot list the backups: node host2: wrong password");
}

#[tokio::test]
async fn repository_check_is_validated_started_and_reported() {
    let world = swarm().await;
    fails(&world.call("POST", "/swarmlite/backup/check", None).await, 400, "backup setup");
    set_repository(&world).await;
    let labels = |schedule: &str| json!({REPOSITORY: "/srv/backups", SECRET: "backup", "swarmlite.policy.backup-check": schedule});
    fails(&set_labels(&world, labels("often")).await, 400, "swarmlite.policy.backup-check");
    set_labels(&world, labels("0 6 * * *")).await.ok(200);
    assert_eq!(world.call("POST", "/swarmlite/backup/check", None).await.ok(202).json()["Kind"], "repository-check");
    fails(&world.call("POST", "/swarmlite/backup/check", None).await, 409, "already in progress");

    let mut cluster = Cluster::clone(world.store.local().cluster().expect("a cluster"));
    cluster.repository_check.last_failure = Some((NOW, "a pack is corrupt".into()));
    update(&world, cluster).await;
    let info = world.get("/info").await.json();
    assert_eq!(info["Swarm"]["RepositoryCheck"], "failed");
    assert!(info["Warnings"].to_string().contains("check of the backup repository failed: a pack is corrupt"));
}

#[tokio::test]
async fn backups_of_a_volume_and_of_the_state_are_started() {
    let world = swarm().await;
    set_repository(&world).await;
    let volume = world.call("POST", "/swarmlite/volumes/rows/backup", None).await.ok(202).json();
    assert_eq!((&volume["Kind"], &volume["Method"]), (&json!("backup"), &json!("stop")));
    assert_eq!(world.call("POST", "/swarmlite/backup/upload", None).await.ok(202).json()["Kind"], "state-backup");

    let mut cluster = Cluster::clone(world.store.local().cluster().expect("a cluster"));
    cluster.state_backup.last_failure = Some((NOW, "the repository is full".into()));
    update(&world, cluster).await;
    let warnings = world.get("/info").await.json()["Warnings"].to_string();
    assert!(warnings.contains("backup of the swarm's state failed: the repository is full"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn restore_is_reported_by_events_and_the_watch() {
    let world = swarm().await;
    set_repository(&world).await;
    let mut lines = watch(&world).await;
    next_update(&mut lines).await;
    world.post("/swarmlite/volumes/rows/restore", &json!({"Node": "host2"})).await.ok(202);
    change_operation(&world, |operation| operation.phase = OperationPhase::Copying).await;
    change_operation(&world, |operation| {
        (operation.phase, operation.outcome) = (OperationPhase::CleaningUp, Some(OperationOutcome::Succeeded));
        operation.volumes.values_mut().for_each(|volume| volume.backup = Some(backup()));
    })
    .await;
    change_operation(&world, |operation| operation.phase = OperationPhase::Finished).await;
    assert!(next_update(&mut lines).await["Kinds"].to_string().contains("volume operation"));

    let events = async |filters: Value| -> Vec<Value> {
        let path = format!("/events?since=1&until=1700000001&filters={}", escape(&filters.to_string()));
        let body = world.get(&path).await.ok(200).body;
        serde_json::Deserializer::from_slice(&body).into_iter().map(|event| event.expect("JSON")).collect()
    };
    let found = events(json!({"type": ["volume"], "volume": ["rows"], "scope": ["swarm"]})).await;
    assert_eq!(found.iter().map(|event| &event["Action"]).collect::<Vec<_>>(), ["operation_start", "operation_end"]);
    let end = &found[1]["Actor"]["Attributes"];
    let shown = ["name", "kind", "trigger", "source", "target", "outcome", "backup.age"].map(|key| &end[key]);
    assert_eq!(shown, ["rows", "restore", "user", "host1", "host2", "succeeded", "2h0m0s"]);
    assert!(events(json!({"volume": ["other"]})).await.is_empty());
    assert!(events(json!({"type": ["volume"], "event": ["create"]})).await.is_empty());
    assert_eq!(world.get("/swarmlite/volumes/rows").await.json()["RecentOperations"][0]["Outcome"], "succeeded");
}

#[tokio::test]
async fn repository_setting_requires_a_valid_secret() {
    let world = swarm().await;
    create_secret(&world, "typo", "RESTIC_PASWORD=hunter2").await;
    create_secret(&world, "bad-key", "RESTIC_PASSWORD=x\nSWARM_BACKUP_KEY=SWMBAK-1-hunter2").await;
    create_secret(&world, "no-key", "RESTIC_PASSWORD=hunter2").await;
    for (secret, part) in [
        ("missing", "does not exist"),
        ("typo", "unknown key"),
        ("bad-key", "invalid SWARM_BACKUP_KEY"),
        ("no-key", "add SWARM_BACKUP_KEY"),
    ] {
        let labels =
            json!({REPOSITORY: "/srv/backups", SECRET: secret, "swarmlite.policy.backup-schedule": "0 3 * * *"});
        let response = set_labels(&world, labels).await;
        fails(&response, 400, part);
        assert!(!response.message().contains("hunter2"));
    }
    let labels = json!({REPOSITORY: "/srv/backups", SECRET: "no-key"});
    set_labels(&world, labels.clone()).await.ok(200);
    fails(&world.post("/swarm/init", &json!({"Spec": {"Labels": labels}})).await, 400, "on a new swarm");
}

#[tokio::test]
async fn backup_labels_require_valid_values() {
    let world = manager().await;
    for (label, value, part) in [
        ("swarmlite.backup.schedule", "often", "swarmlite.backup.schedule"),
        ("swarmlite.backup.shedule", "0 3 * * *", "unknown service label"),
    ] {
        let mut spec = minimal("db", 1);
        spec["Labels"] = json!({label: value});
        fails(&world.post("/services/create", &spec).await, 400, part);
        let errors = world.post("/swarmlite/validate", &json!({"Services": [spec]})).await.ok(200).json();
        assert!(errors.to_string().contains(part), "{errors}");
    }
}

#[tokio::test]
async fn update_of_the_backup_secret_is_validated() {
    use base64::Engine as _;
    let world = swarm().await;
    set_repository(&world).await;
    create_secret(&world, "other", "text").await;
    let update = async |name: &str, text: &str| {
        let version = world.version_of(&format!("/secrets/{name}")).await;
        let spec = json!({"Name": name, "Data": base64::engine::general_purpose::STANDARD.encode(text)});
        world.post(&format!("/secrets/{name}/update?version={version}"), &spec).await
    };
    fails(&update("backup", "RESTIC_PASSWORD").await, 400, "invalid backup secret backup");
    fails(&update("backup", "RESTIC_PASSWORD=a\nSWARM_BACKUP_KEY=SWMBAK-1-a").await, 400, "invalid SWARM_BACKUP_KEY");
    update("backup", "RESTIC_PASSWORD=new").await.ok(200);
    update("other", "RESTIC_PASSWORD").await.ok(200);
}

#[tokio::test(start_paused = true)]
async fn original_is_not_listed_if_its_node_lacks_it() {
    let world = swarm().await;
    let mut volume = Volume::clone(world.store.local().volumes().next().expect("a volume"));
    volume.copies.push(copy(2, &[]));
    volume.copies.iter_mut().for_each(|copy| copy.origin = model::CopyOrigin::Volume);
    volume.replaced[0].origin = model::CopyOrigin::Volume;
    update(&world, volume).await;
    // The nodes answer that they have no volume. Only host9, which was removed, cannot be asked.
    let listed = world.get("/swarmlite/volumes?size=1").await.ok(200).json();
    let originals = listed[0]["Originals"].as_array().expect("a list");
    assert_eq!(Vec::from_iter(originals.iter().map(|copy| &copy["Node"]["Hostname"])), ["host9"]);
    assert_eq!(listed[0]["Copies"].as_array().map(Vec::len), Some(1));
}
