//! Tries every role on every route. The lists state what each role is meant to reach, and are not derived from the
//! route table. A route that they omit must be closed to everyone but administrators.

use super::{Team, exec_id, with_target};
use serde_json::json;
use std::collections::BTreeSet;
use swarmlite_api::routes::TABLE;
use swarmlite_api::{AccessLevel, Credential};

const VIEW: &str = "
    GET /_ping /version /info /swarm /events /nodes /nodes/X /services /services/X /tasks /tasks/X /secrets /secrets/X
        /networks /networks/X /containers/json /containers/X/json /swarmlite/whoami /swarmlite/watch /swarmlite/stats
        /swarmlite/stats/history /swarmlite/routes /swarmlite/volumes /swarmlite/volumes/X /swarmlite/volume-operations
        /swarmlite/volume-operations/X /swarmlite/images /swarmlite/images/multi-platform /swarmlite/services/X/why
        /swarmlite/services/X/way /swarmlite/services/X/canary /swarmlite/tasks/X/why
        /swarmlite/stack-copies /swarmlite/stack-copies/X /swarmlite/status /swarmlite/stacks/X/deployment
    HEAD /_ping";
/// A read-only credential without a grant also reads these.
const VIEWER: &str = "
    GET /swarmlite/tokens /swarmlite/metrics /swarmlite/gossip /swarmlite/alerts /containers/X/changes
        /containers/X/stats /images/json /images/X/json /images/X/history /volumes /volumes/X /plugins /plugins/X/json
        /system/df /swarmlite/routes/dns";
const PLAN: &str = "
    GET /configs /configs/X /distribution/X/json /swarmlite/stacks/X/history /swarmlite/stacks/X/state
    POST /swarmlite/validate /swarmlite/plan /swarmlite/stacks/X/deploy /swarmlite/stacks/X/rollback
         /swarmlite/images/known-layers /swarmlite/images/resolve";
/// The changes for which `plan` may request a dry run.
const PLANNABLE: &str = "
    POST /services/create /services/X/update /secrets/create /secrets/X/update /configs/create /configs/X/update
         /swarmlite/services/X/promote /swarmlite/services/X/registry-auth
         /swarmlite/services/X/stop /swarmlite/services/X/start /swarmlite/stacks/X/stop /swarmlite/stacks/X/start
    POST /swarmlite/stacks/X/services/stop /swarmlite/stacks/X/services/start
    DELETE /services/X /secrets/X /configs/X";
const DEPLOY: &str = "
    POST /networks/create /swarmlite/images /swarmlite/images/missing-chunks /swarmlite/commit
    POST /swarmlite/restart
    POST /swarmlite/stack-copies/X/prepare /swarmlite/stack-copies/X/start
    POST /swarmlite/volumes/X/backup /swarmlite/backup/run
    DELETE /swarmlite/stack-copies/X
    PUT /swarmlite/images/chunks/X
    DELETE /networks/X /swarmlite/images/X";
const LOGS: &str = "GET /services/X/logs /tasks/X/logs /swarmlite/stacks/X/logs";
const EXEC: &str = "
    GET /exec/X/json
    POST /containers/X/exec /exec/X/start /exec/X/resize /swarmlite/services/X/port-forward";
/// These need `--exec` and the role `deploy`.
const RUNS: &str = "POST /swarmlite/runs/X/attach /swarmlite/runs/X/renew /swarmlite/runs/X/resize";
/// A dry run of this needs the role `plan`. A real request is like those of `RUNS`.
const RUN: &str = "POST /swarmlite/services/X/run /swarmlite/runs";

/// Parses lists in which each method precedes its paths.
fn routes(lists: &[&str]) -> BTreeSet<String> {
    let (mut method, mut all) = ("", BTreeSet::new());
    for word in lists.iter().flat_map(|list| list.split_whitespace()) {
        if word.starts_with('/') {
            all.insert(format!("{method} {word}"));
        } else {
            method = word;
        }
    }
    all
}

// Promise: access-roles
#[tokio::test(start_paused = true)]
async fn each_role_reaches_exactly_its_routes() {
    let team = Team::new().await;
    let all: BTreeSet<String> = TABLE.iter().map(|r| format!("{} {}", r.method, with_target(r.path, "X"))).collect();
    let (none, viewer) = (BTreeSet::new(), routes(&[VIEW, VIEWER]));
    team.revoke("revoked", json!({})).await;
    team.grant("promoted", json!({"Role": "admin"})).await;
    // Each client with the routes that it reaches without and with `?plan=1`.
    let mut cases = vec![
        (team.client("stranger", AccessLevel::GrantOnly, Credential::Socket), [none.clone(), none.clone()]),
        (team.client("revoked", AccessLevel::Admin, Credential::Certificate), [none.clone(), none]),
        (team.user("viewer"), [viewer.clone(), viewer]),
        (team.user("promoted"), [all.clone(), all.clone()]),
        (team.client("admin", AccessLevel::Admin, Credential::Certificate), [all.clone(), all]),
    ];
    for (role, lists, in_dry_run) in [
        ("view", vec![VIEW], ""),
        ("plan", vec![VIEW, PLAN], PLANNABLE),
        ("deploy", vec![VIEW, PLAN, PLANNABLE, DEPLOY], ""),
    ] {
        for (logs, exec) in [("", ""), (LOGS, ""), ("", EXEC), (LOGS, EXEC)] {
            let (has_logs, has_exec) = (!logs.is_empty(), !exec.is_empty());
            let name = format!("{role}-logs-{has_logs}-exec-{has_exec}");
            team.grant(&name, json!({"Role": role, "Stacks": ["shop"], "Logs": has_logs, "Exec": has_exec})).await;
            let attach = if has_exec && role == "deploy" { RUNS } else { "" };
            let reached = [("", !attach.is_empty()), (in_dry_run, role != "view")].map(|(more, runs)| {
                &routes(&lists) | &routes(&[logs, exec, attach, more, if runs { RUN } else { "" }])
            });
            cases.push((team.user(&name), reached));
        }
    }
    for (user, expected) in cases {
        for (query, expected) in ["", "?plan=1"].into_iter().zip(expected) {
            let mut reached = BTreeSet::new();
            for route in TABLE {
                // Other exec IDs and network drivers belong to the local engine.
                let target = if route.path.starts_with("/exec/") { exec_id("ab") } else { "x".to_owned() };
                let body = if route.path == "/networks/create" { json!({"Driver": "overlay"}) } else { json!({}) };
                let path = format!("{}{query}", with_target(route.path, &target));
                let response = user.open(route.method, &path, (route.method == "POST").then_some(&body)).await;
                if response.status() != 403 {
                    reached.insert(format!("{} {}", route.method, with_target(route.path, "X")));
                }
            }
            let (name, open, closed) = (&user.caller.name, &reached - &expected, &expected - &reached);
            assert!(reached == expected, "{name}{query}: wrongly open {open:?}, wrongly closed {closed:?}");
        }
    }
}

// Promise: access-roles, service-run, stop-start
#[tokio::test]
async fn commands_and_stops_need_the_role_deploy_for_their_stack() {
    let (team, ..) = Team::with_stacks().await;
    let body = json!({"SharedVolumes": true});
    let job = team.world.post("/swarmlite/services/shop_web/run", &body).await.ok(201).json();
    for role in ["view", "deploy"] {
        team.grant(role, json!({"Role": role, "Stacks": ["shop"], "Exec": true})).await;
    }
    for (role, path, expected) in [
        ("view", "services/shop_web/run".to_owned(), 403..=403),
        ("view", format!("runs/{}/resize", job["ID"].as_str().unwrap()), 403..=403),
        ("deploy", "services/shop_web/run".to_owned(), 201..=201),
        ("deploy", format!("services/{}_web/run", super::OTHER), 403..=404),
        ("deploy", format!("stacks/{}/stop", super::OTHER), 404..=404),
    ] {
        let status = team.user(role).open("POST", &format!("/swarmlite/{path}"), Some(&body)).await.status();
        assert!(expected.contains(&status.as_u16()), "{role} {path}: {status}");
    }
}
