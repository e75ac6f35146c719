//! Tests the routes of stack copies: who may use them, and which services the managers accept in a copy.

use super::{
    OTHER, Team, User, assert_denied, bind_mount, compose, container, image, merged, object, port, service, text,
    volume,
};
use crate::support::TestResponse;
use docker_api::DryRunReport;
use model::{BackupInfo, Cluster, CopiedVolume, STACK_LABEL, StackCopy, Timestamp, Volume, VolumeName};
use serde_json::{Value, json};
use store::{Object, StoreClient as _, Transaction};

const COPIES: &str = "/swarmlite/stack-copies";
const COPY: &str = "shop-pr-1";
const HOUR: u64 = 3_600_000_000_000;

async fn post(user: &User<'_>, stack: &str, step: &str, body: Value) -> TestResponse {
    user.post(&format!("{COPIES}/{stack}/{step}"), &body).await
}

/// Returns a service of the copy with the fields of `patch`.
fn member(name: &str, patch: Value) -> Value {
    merged(service(&format!("{COPY}_{name}"), json!({"Labels": {STACK_LABEL: COPY}})), patch)
}

fn own_volume(source: &str) -> Value {
    let options = json!({"Labels": {"swarmlite.copy": COPY}});
    container(json!({"Mounts": [{"Type": "volume", "Source": source, "Target": "/data", "VolumeOptions": options}]}))
}

fn label(key: &str, value: &str) -> Value {
    json!({"Labels": {key: value}})
}

async fn replace(team: &Team, object: impl Into<Object>) {
    let mut transaction = Transaction::new(Timestamp(1));
    transaction.update(object);
    team.world.store.propose(transaction).await.unwrap();
}

async fn record_backup(team: &Team, name: &str) {
    let mut record = Volume::clone(team.world.store.local().volume(&name.parse().unwrap()).unwrap());
    let backup = BackupInfo {
        id: "f00d".into(),
        time: Timestamp(1),
        swarm: String::new(),
        bytes: None,
        files: 0,
        is_on_own_disk: false,
    };
    record.backup.last_success = Some(backup);
    replace(team, record).await;
}

// Promise: copy-access
#[tokio::test]
async fn copying_data_needs_a_permission_for_the_source() {
    let (team, ..) = Team::with_stacks().await;
    let (ci, from_other) = (team.user("ci"), json!({"DataFrom": OTHER}));
    assert_denied(post(&ci, "blog", "prepare", json!({"DataFrom": "shop"})).await, "blog", "--stack blog");
    assert_denied(post(&ci, COPY, "prepare", from_other.clone()).await, OTHER, &format!("--data-from {OTHER}"));
    let foreign_image = json!({"TTL": HOUR, "Images": ["blog-web"]});
    assert_denied(post(&ci, COPY, "prepare", foreign_image).await, "blog-web", "--image blog-web");

    assert_eq!(team.grant("ci", json!({"DataFrom": [OTHER]})).await["DataFrom"], json!([OTHER]));
    assert_eq!(post(&ci, COPY, "prepare", from_other).await.ok(200).json()["Phase"], "deploying");
    ci.post("/services/create", &member("web", own_volume("shop-pr-1_data"))).await.ok(201);
    assert!(post(&ci, COPY, "start", json!({})).await.ok(409).message().contains("add --fresh"));
    assert_denied(post(&ci, COPY, "start", json!({"Fresh": true})).await, OTHER, &format!("--stack {OTHER}"));
    record_backup(&team, &format!("{OTHER}_data")).await;
    let volumes = post(&ci, COPY, "start", json!({})).await.ok(200).json()["Volumes"].take();
    assert_eq!((&volumes[0]["From"], &volumes[0]["State"]), (&json!(format!("{OTHER}_data")), &json!("restoring")));
    ci.get(&format!("/services/{OTHER}_web")).await.ok(404);

    team.revoke("ci", json!({"DataFrom": [OTHER]})).await;
    for step in ["prepare", "start"] {
        assert_denied(post(&ci, COPY, step, json!({})).await, OTHER, "--data-from");
    }
    assert_eq!(ci.delete(&format!("{COPIES}/{COPY}")).await.ok(200).json()["Phase"], "removing");
    let entries = team.audit(&format!("stack={COPY}&user=ci")).await;
    for action in ["stack copy prepare", "stack copy start", "stack copy remove"] {
        assert!(entries.iter().any(|entry| entry.action == action && entry.result == "ok"), "{action}: {entries:?}");
    }
}

// Promise: copy-access
#[tokio::test]
async fn preview_key_plans_deploys_and_removes_a_copy() {
    let (team, ..) = Team::with_stacks().await;
    let mut swarm = team.world.swarm_settings().await;
    swarm["Spec"]["Labels"][StackCopy::DOMAIN_LABEL] = json!("p.test");
    team.world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &swarm["Spec"]).await.ok(200);
    record_backup(&team, "shop_data").await;
    let grant = json!({"Role": "deploy", "Stacks": ["shop-pr-*"], "Hosts": ["shop-pr-*.p.test"], "DataFrom": ["shop"]});
    team.grant("preview", grant).await;
    let (user, path) = (team.user("preview"), format!("{COPIES}/{COPY}"));
    let request = json!({"DataFrom": "shop", "TTL": HOUR, "Images": ["shop-pr-1-web"]});

    let foreign = json!({"CopyName": COPY, "Copy": {"DataFrom": OTHER}});
    assert_denied(user.post("/swarmlite/validate", &foreign).await, OTHER, "--data-from");
    let services = [member("web", volume("shop-pr-1_data"))];
    let errors = user.validate(json!({"CopyName": COPY, "Copy": request, "Services": services})).await;
    assert!(errors.contains("lacks the label of the copy"), "{errors}");
    user.get(&path).await.ok(404);

    post(&user, COPY, "prepare", request).await.ok(200);
    let (state, mut push) = (team.world.store.local(), Transaction::new(Timestamp(1)));
    push.create(image("shop-pr-1-web:latest", "c"));
    let grant = features::access::grants::find(&state, "preview").unwrap();
    assert!(features::access::Scope::new(&state, grant).check(&push).is_ok());
    let labels = json!({"swarmlite.route": "wiki.shop.example.org=80", "swarmlite.autoscale": "min=0,max=1,idle=1m"});
    let wiki = json!({"services": {"wiki": {"image": "nginx:1.25", "deploy": {"labels": labels}}}});
    let file = merged(compose("shop", 8080), wiki);
    for is_plan in [true, false, false] {
        assert_eq!(user.deploy(COPY, &file, is_plan).await.error, "");
    }
    assert_eq!(user.get(&path).await.ok(200).json()["Volumes"][0]["From"], "shop_data");
    assert_eq!(user.delete(&path).await.ok(200).json()["Phase"], "removing");
}

// Promise: copy-access
#[tokio::test]
async fn plan_names_the_visible_services_that_a_fresh_backup_stops() {
    async fn warning(user: &User<'_>, is_fresh: bool) -> String {
        let services = [member("web", own_volume("shop-pr-1_data"))];
        let changes = json!({"CopyName": COPY, "Copy": {"DataFrom": "shop", "Fresh": is_fresh}, "Services": services});
        let plan: DryRunReport =
            serde_json::from_value(user.post("/swarmlite/plan", &changes).await.ok(200).json()).unwrap();
        plan.warnings.into_iter().filter(|warning| warning.contains(" briefly stops ")).collect()
    }
    let (team, ..) = Team::with_stacks().await;
    let (root, ci, linked) = (team.root(), team.user("ci"), format!("{OTHER}_report"));
    record_backup(&team, "shop_data").await;
    assert_eq!(warning(&ci, false).await, "");
    assert!(warning(&ci, true).await.contains("stops the tasks of shop_web;"));

    root.create(&linked, merged(volume("shop_data"), label(STACK_LABEL, OTHER))).await.ok(201);
    team.start(&linked, 3).await;
    let all = warning(&root, true).await;
    assert!(all.contains("shop_web") && all.contains(&linked), "{all}");
    let visible = warning(&ci, true).await;
    assert!(visible.contains("shop_web and of services that you cannot see") && !visible.contains(OTHER), "{visible}");
}

// Promise: copy-access
#[tokio::test]
async fn limited_user_copies_no_volume_of_a_third_stack() {
    let (team, ..) = Team::with_stacks().await;
    let (ci, foreign) = (team.user("ci"), format!("{OTHER}_data"));
    record_backup(&team, &foreign).await;
    team.root().create("shop_report", volume(&foreign)).await.ok(201);
    post(&ci, COPY, "prepare", json!({"DataFrom": "shop"})).await.ok(200);
    ci.post("/services/create", &member("report", own_volume(&format!("{COPY}_{foreign}")))).await.ok(201);
    let message = post(&ci, COPY, "start", json!({})).await.ok(403).message();
    assert!(message.contains("does not belong to stack shop"), "{message}");

    // The check of the transaction does not depend on the request that built it.
    let transaction =
        features::stack_copies::start(&team.world.store.local(), COPY, false, None, Timestamp(1)).unwrap();
    let state = team.world.store.local();
    let grant = features::access::grants::find(&state, "ci").unwrap();
    assert!(features::access::Scope::new(&state, grant).check(&transaction).is_err());
}

// Promise: copy-access
#[tokio::test]
async fn validation_finds_the_denials_of_later_steps_and_audits_them_under_the_copy() {
    let (team, ..) = Team::with_stacks().await;
    let (ci, foreign) = (team.user("ci"), format!("{OTHER}_data"));
    record_backup(&team, &foreign).await;
    team.root().create("shop_report", volume(&foreign)).await.ok(201);
    let services = [member("report", own_volume(&format!("{COPY}_{foreign}")))];
    let errors = ci.validate(json!({"CopyName": COPY, "Copy": {"DataFrom": "shop"}, "Services": services})).await;
    assert!(errors.contains("does not belong to stack shop"), "{errors}");

    let of_other = |fresh: bool| json!({"CopyName": COPY, "Copy": {"DataFrom": OTHER, "Fresh": fresh}});
    assert_denied(ci.post("/swarmlite/validate", &of_other(false)).await, OTHER, "--data-from");
    team.grant("ci", json!({"DataFrom": [OTHER]})).await;
    assert_eq!(ci.validate(of_other(false)).await, "");
    assert_denied(ci.post("/swarmlite/validate", &of_other(true)).await, OTHER, &format!("--stack {OTHER}"));
    // The route rejects this user before a handler runs.
    post(&team.user("viewer"), COPY, "prepare", json!({"TTL": HOUR})).await.ok(403);

    team.wait_for_audit().await;
    let entries = team.audit(&format!("stack={COPY}")).await;
    assert!(entries.iter().all(|entry| entry.object == COPY && entry.result == "denied"), "{entries:?}");
    let (actions, validate) =
        (Vec::from_iter(entries.iter().map(|entry| entry.action.as_str())), "stack copy validate");
    assert_eq!(actions, [validate, validate, validate, "stack copy prepare"]);
}

// Promise: copy-deploy
#[tokio::test]
async fn validation_finds_that_all_copies_have_too_many_volumes() {
    let team = Team::new().await;
    let mut cluster = Cluster::clone(team.world.store.local().cluster().unwrap());
    for n in 0..499 {
        let stack = format!("{OTHER}-{}", n / 50);
        let name: VolumeName = format!("{stack}_{n}").parse().unwrap();
        cluster.stack_copies.entry(stack).or_default().volumes.insert(name, CopiedVolume::default());
    }
    replace(&team, cluster).await;
    let services = [member("a", own_volume("shop-pr-1_a")), member("b", own_volume("shop-pr-1_b"))];
    let request = |services: &[Value]| json!({"CopyName": COPY, "Copy": {"TTL": HOUR}, "Services": services});
    // The limited user does not see the other copies.
    for user in [team.root(), team.user("ci")] {
        assert_eq!(user.validate(request(&services[..1])).await, "");
        let errors = user.validate(request(&services[..])).await;
        assert!(errors.contains("at most 500 volumes") && !errors.contains(OTHER), "{errors}");
    }
}

// Promise: copy-access
#[tokio::test]
async fn limited_user_sees_only_the_granted_copies() {
    let team = Team::new().await;
    let (ci, root) = (team.user("ci"), team.root());
    for stack in [COPY, OTHER] {
        post(&root, stack, "prepare", json!({"TTL": HOUR})).await.ok(200);
    }
    team.grant("all", json!({"Role": "view", "Stacks": ["*"]})).await;
    let mut cluster = Cluster::clone(team.world.store.local().cluster().unwrap());
    let drill = format!("{}1", StackCopy::DRILL_PREFIX);
    cluster.stack_copies.insert(drill, StackCopy { is_drill: true, ..StackCopy::default() });
    replace(&team, cluster).await;
    assert_eq!(root.get(COPIES).await.ok(200).json().as_array().unwrap().len(), 3);
    assert_eq!(team.user("all").get(COPIES).await.ok(200).json().as_array().unwrap().len(), 2);
    let listed = text(&ci.get(COPIES).await.ok(200));
    assert!(listed.contains(COPY) && !listed.contains(OTHER), "{listed}");
    ci.get(&format!("{COPIES}/{OTHER}")).await.ok(404);
    ci.delete(&format!("{COPIES}/{OTHER}")).await.ok(404);
    post(&ci, OTHER, "start", json!({})).await.ok(404);
}

// Promise: copy-isolation
#[tokio::test]
async fn service_of_a_copy_cannot_reach_another_stack() {
    let (team, ..) = Team::with_stacks().await;
    let root = team.root();
    let mut swarm = team.world.swarm_settings().await;
    let path = format!("/swarm/update?version={}", swarm["Version"]["Index"]);
    for (domain, status) in [("*.p.test", 400), ("p.test", 200)] {
        swarm["Spec"]["Labels"][StackCopy::DOMAIN_LABEL] = json!(domain);
        team.world.post(&path, &swarm["Spec"]).await.ok(status);
    }
    let rule = |router: &str, rule: &str| label(&format!("traefik.http.routers.{router}.rule"), rule);
    root.create("shop_api", rule("api", "Host(`shop-pr-1-api.p.test`)")).await.ok(201);
    root.post("/networks/create", &object("networks", "proxy", "")).await.ok(201);
    post(&root, COPY, "prepare", json!({"TTL": HOUR, "Shared": ["proxy", "/srv"]})).await.ok(200);

    let network =
        |name: &str, alias: &str| json!({"TaskTemplate": {"Networks": [{"Target": name, "Aliases": [alias]}]}});
    let cases = [
        (volume("shop_data"), "volume shop_data, which is outside the copy"),
        (volume("shop-pr-1_data"), "lacks the label of the copy"),
        (own_volume("shop-pr-1_{{.Node.ID}}"), "depends on the node"),
        (bind_mount(), "host path /etc"),
        (network("shop_default", "shop-pr-1_a"), "network shop_default"),
        (network("proxy", "web"), "its alias web"),
        (merged(network("proxy", "shop-pr-1_a"), container(json!({"Hostname": "db"}))), "its hostname db"),
        (port(9000, "ingress"), "publishes port 9000"),
        (label("swarmlite.route", "www.shop.example.org=80"), "use shop-pr-1.p.test"),
        (label("swarmlite.route", "shop-pr-1-api.p.test=80"), "a service outside the copy has a route"),
        (rule("api", "Host(`shop-pr-1.p.test`)"), "router api"),
        (rule("own", "PathPrefix(`/`)"), "may match any host"),
        (label("traefik.tcp.routers.db.rule", "HostSNI(`shop-pr-1.p.test`)"), "TCP or UDP route"),
        (json!({"Name": "web"}), "starts with shop-pr-1_"),
    ];
    let allowed = merged(own_volume("shop-pr-1_data"), network("proxy", "shop-pr-1_www"));
    let allowed = merged(allowed, label("swarmlite.route", "shop-pr-1.p.test=80"));
    root.post("/services/create", &member("web", allowed)).await.ok(201);
    for (patch, expected) in &cases {
        let message = root.post("/services/create", &member("new", patch.clone())).await.ok(400).message();
        assert!(message.contains(expected), "{message}");
    }
    root.update("services", &member("web", volume("shop_data")), "").await.ok(400);
    root.update("services", &merged(service("shop_api", json!({})), label(STACK_LABEL, COPY)), "").await.ok(400);

    // A rollback is checked against the settings that the copy has now.
    root.update("services", &member("web", json!({})), "").await.ok(200);
    let copy = post(&root, COPY, "prepare", json!({})).await.ok(200).json();
    assert!(copy.get("Shared").is_none(), "{copy}");
    let message = root.update("services", &member("web", json!({})), "rollback=previous").await.ok(400).message();
    assert!(message.contains("network proxy"), "{message}");
}

// Promise: copy-access
#[tokio::test]
async fn limited_user_frees_only_the_granted_names_of_expired_copies() {
    let team = Team::new().await;
    let mut cluster = Cluster::clone(team.world.store.local().cluster().unwrap());
    cluster.expired_copies = vec![COPY.to_owned(), OTHER.to_owned()];
    replace(&team, cluster).await;
    let ci = team.user("ci");
    let message = ci.post("/services/create", &member("web", json!({}))).await.ok(400).message();
    assert!(message.contains("the copy has expired"), "{message}");
    ci.get(&format!("{COPIES}/{COPY}")).await.ok(404);
    assert_eq!(ci.get(&format!("{COPIES}/{COPY}?expired=1")).await.ok(200).json()["Phase"], "expired");
    ci.get(&format!("{COPIES}/{OTHER}?expired=1")).await.ok(404);
    ci.delete(&format!("{COPIES}/{OTHER}")).await.ok(404);
    ci.delete(&format!("{COPIES}/{COPY}")).await.ok(200);
    ci.post("/services/create", &member("web", json!({}))).await.ok(201);
    assert_eq!(team.world.store.local().cluster().unwrap().expired_copies, [OTHER]);
}

// Promise: copy-access
#[tokio::test]
async fn preview_without_the_external_secret_is_advised_to_use_its_own_value() {
    let team = Team::new().await;
    let ci = team.user("ci");
    post(&ci, COPY, "prepare", json!({"TTL": HOUR})).await.ok(200);
    let web = json!({"image": "nginx:1.25", "secrets": ["key"]});
    let file = json!({"services": {"web": web}, "secrets": {"key": {"external": true}}});
    let error = ci.deploy(COPY, &file, false).await.error;
    assert!(error.contains("give the copy its own value") && error.contains("--secret key"), "{error}");
}

// Promise: copy-isolation
#[tokio::test]
async fn users_cannot_add_services_to_a_drill() {
    let team = Team::new().await;
    let mut cluster = Cluster::clone(team.world.store.local().cluster().unwrap());
    cluster.stack_copies.insert(COPY.into(), StackCopy { is_drill: true, ..StackCopy::default() });
    replace(&team, cluster).await;
    let message = team.root().post("/services/create", &member("web", json!({}))).await.ok(400).message();
    assert!(message.contains("restore drill"), "{message}");
}
