//! Tests of `stack rm --volumes` and of removing stack copies, with the real binary against a fake or a real daemon.

use crate::stack_copies::Swarm;
use crate::support::{FakeDaemon, Reply, with_input};
use serde_json::{Value, json};
use std::time::Duration;

const LABEL: &str = "com.docker.stack.namespace";
const COPY: &str = "GET /swarmlite/stack-copies/a";
const SEARCH: &str = "GET /swarmlite/stacks/a/volumes";

/// Returns a service of `stack`. Each mount names a volume, and whether the stack defines it.
fn service(stack: &str, name: &str, mounts: &[(&str, bool)]) -> Value {
    let mount = |(source, is_defined): &(&str, bool)| {
        let labels = if *is_defined { json!({LABEL: stack}) } else { json!({}) };
        json!({"Type": "volume", "Source": source, "VolumeOptions": {"Labels": labels}})
    };
    let container = json!({"Mounts": mounts.iter().map(mount).collect::<Vec<_>>()});
    json!({"ID": name, "Spec": {"Name": name, "Labels": {LABEL: stack}, "TaskTemplate": {"ContainerSpec": container}}})
}

/// Returns a daemon with these services, and with volumes that each have one writer. Only `a_db` is in stack `a`.
fn daemon(services: &[Value], volumes: &[(&str, &str)]) -> FakeDaemon {
    as_administrator(swarm_with(services, volumes)).on(SEARCH, Reply::json(json!({})))
}

fn as_administrator(daemon: FakeDaemon) -> FakeDaemon {
    daemon.on("GET /swarmlite/whoami", Reply::json(json!({"Role": "admin"})))
}

/// Like [`daemon`], without responses about the user and about volumes that have no record.
fn swarm_with(services: &[Value], volumes: &[(&str, &str)]) -> FakeDaemon {
    let record = |(name, writer): &(&str, &str)| json!({"Name": name, "Copies": [{"Services": [writer]}]});
    let own: Vec<&Value> = services.iter().filter(|service| service["ID"] == "a_db").collect();
    let mut daemon = FakeDaemon::start()
        .on("GET /services", Reply::json(json!(services)))
        .on("GET /services", Reply::json(json!(own)))
        .on("DELETE /services/a_db", Reply::json(json!({})))
        .on("GET /swarmlite/volumes", Reply::json(volumes.iter().map(record).collect()));
    for kind in ["secrets", "configs", "networks", "tasks"] {
        daemon = daemon.on(&format!("GET /{kind}"), Reply::json(json!([])));
    }
    for (name, _) in volumes {
        let removal = json!({"Kind": "remove", "Phase": "finished", "Outcome": "succeeded"});
        daemon = daemon.on(&format!("DELETE /swarmlite/volumes/{name}"), Reply::json(removal));
    }
    daemon
}

/// Returns the last path segment of each `DELETE` request.
fn deleted(daemon: &FakeDaemon) -> Vec<String> {
    let lines = daemon.requests().into_iter().map(|(line, _)| line).filter(|line| line.starts_with("DELETE"));
    lines.map(|line| line.rsplit('/').next().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn only_the_stacks_own_volumes_are_deleted_after_confirmation() {
    let mounts = [("a_rows", true), ("a_external", false), ("a_shared", true), ("a_{{.Node.ID}}", true)];
    let services =
        [service("a", "a_db", &mounts), service("a_b", "a_b_db", &[("a_b_rows", true), ("a_shared", false)])];
    let volumes = [("a_rows", "a_db"), ("a_external", "a_db"), ("a_shared", "a_db"), ("a_b_rows", "a_b_db")];
    for (answer, expected) in [("n\n", vec![]), ("y\n", vec!["a_db", "a_rows"])] {
        let daemon = daemon(&services, &volumes);
        let run = with_input(&daemon, &["stack", "rm", "--volumes", "a"], answer.as_bytes()).await;
        assert_eq!(deleted(&daemon), expected, "{run:?}");
        assert_eq!(run.code == Some(0), !expected.is_empty(), "{run:?}");
        assert!(run.stdout.contains("backups are kept.\n  a_rows\nAre you sure"), "{run:?}");
        for note in ["a_external: it is external", "a_shared: service a_b_db"] {
            assert!(run.stderr.contains(note), "{note}: {run:?}");
        }
    }
}

#[tokio::test]
async fn volumes_of_a_removed_stack_need_its_label_on_their_node() {
    let volumes = [("a_rows", "a_db"), ("a_external", "a_db"), ("a_b_rows", "a_b_db"), ("a_lost", "a_db")];
    let daemon = daemon(&[], &volumes)
        .on("GET /swarmlite/volumes/a_rows/labels", Reply::json(json!({LABEL: "a"})))
        .on("GET /swarmlite/volumes/a_external/labels", Reply::json(json!({})))
        .on("GET /swarmlite/volumes/a_b_rows/labels", Reply::json(json!({LABEL: "a_b"})))
        .on("GET /swarmlite/volumes/a_lost/labels", Reply::error(502, "the node is not ready"));
    let run = daemon.run(&["stack", "rm", "--volumes", "--force", "a"]).await;
    assert_eq!(deleted(&daemon), ["a_rows"]);
    assert!(run.code == Some(1) && run.stderr.contains("a_lost: it is unknown"), "{run:?}");
}

#[tokio::test]
async fn anonymous_volumes_are_deleted_and_foreign_data_is_kept() {
    let record = |name: &str, stack: &str, is_foreign: bool| {
        let copy = json!({"Services": [format!("{stack}_db")], "Foreign": is_foreign});
        json!({"Name": name, "Copies": [copy], "Anonymous": {"Stack": stack}})
    };
    let records = json!([record("0a", "a", false), record("0b", "a_b", false), record("0c", "a", true)]);
    let removal = json!({"Kind": "remove", "Phase": "finished", "Outcome": "succeeded"});
    let mut daemon = as_administrator(FakeDaemon::start())
        .on(SEARCH, Reply::json(json!({})))
        .on("GET /swarmlite/volumes", Reply::json(records))
        .on("DELETE /swarmlite/volumes/0a", Reply::json(removal));
    for kind in ["services", "secrets", "configs", "networks", "tasks"] {
        daemon = daemon.on(&format!("GET /{kind}"), Reply::json(json!([])));
    }
    let run = daemon.run(&["stack", "rm", "--volumes", "--force", "a"]).await;
    assert_eq!(deleted(&daemon), ["0a"]);
    assert!(run.stderr.contains("Keeping volume 0c: the swarm did not create it"), "{run:?}");
}

#[tokio::test]
async fn volumes_without_a_record_are_deleted_or_named() {
    let node = |name: &str| json!({"ID": name, "Hostname": name});
    let volume = |name: &str, reason: &str| json!({"Name": name, "Node": node("h1"), "KeepReason": reason});
    let before = json!({
        "Volumes": [volume("a_cache", ""), volume("a_old", "it is external")],
        "Unsearched": [{"Node": node("h3"), "Error": "the node did not respond in time"}],
    });
    // Once the services are gone, the daemon cannot tell that this volume is external.
    let unseen = json!({"Name": "a_unseen", "Node": node("h3")});
    let after = json!({
        "Volumes": [volume("a_cache", ""), volume("a_late", ""), volume("a_old", ""), unseen],
        "Unsearched": [{"Node": node("h2"), "Error": "the node is not ready"}],
    });
    for (flags, expected) in [(vec![], vec!["a_cache"]), (vec!["--force"], vec!["a_cache", "a_late"])] {
        let daemon = as_administrator(swarm_with(&[], &[]))
            .on(SEARCH, Reply::json(before.clone()))
            .on(SEARCH, Reply::json(after.clone()))
            .on("DELETE /swarmlite/stacks/a/volumes", Reply::json(json!({})));
        let args = [vec!["stack", "rm", "--volumes", "a"], flags.clone()].concat();
        let run = with_input(&daemon, &args, if flags.is_empty() { "y\n" } else { "" }.as_bytes()).await;
        let expected: Vec<String> = expected.iter().map(|name| format!("volumes?name={name}&node=h1")).collect();
        assert_eq!((deleted(&daemon), run.code), (expected, Some(0)), "{run:?}");
        assert_eq!(run.stdout.contains("backups are kept.\n  a_cache\nAre you sure"), flags.is_empty(), "{run:?}");
        assert_eq!(run.stderr.contains("Keeping volume a_late on node h1"), flags.is_empty(), "{run:?}");
        for note in ["Keeping volume a_old: it is external", "stack a on node h2: the node is not ready", "on node h3"]
        {
            assert!(run.stderr.contains(note), "{note}: {run:?}");
        }
    }
}

#[tokio::test]
async fn unpinned_volumes_are_found_on_the_node_by_their_label() {
    const OWN: &str = "services:
  job: {image: app, volumes: ['slot:/slot'], deploy: {mode: replicated-job}}
  each:
    image: app
    volumes: ['cache:/cache', 'shared:/shared', 'remote:/remote']
    deploy: {mode: global, update_config: {monitor: 10ms}}
volumes:
  slot: {name: 'a_slot-{{.Task.Slot}}'}
  cache: {}
  shared: {name: 'shared-{{.Node.ID}}'}
  remote: {driver_opts: {type: nfs, device: ':/remote'}}
";
    const OTHER: &str = "services:
  each:
    image: app
    volumes: ['cache:/cache', 'shared:/shared']
    deploy: {mode: global, update_config: {monitor: 10ms}}
volumes:
  cache: {}
  shared: {name: 'shared-{{.Task.Slot}}'}
";
    let swarm = Swarm::start("127.67.55.1").await;
    let node = swarm.stdout("node ls -q").await.trim().to_owned();
    swarm.ok("stack deploy --resolve-image never --detach -c - a", OWN).await;
    // The engine creates a volume with the first container that mounts it.
    let started = async {
        let has_started = |line: &&str| line.starts_with("Running") || line.starts_with("Complete");
        while swarm.stdout("stack ps --format {{.CurrentState}} a").await.lines().filter(has_started).count() < 2 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), started).await.expect("the tasks start");
    swarm.ok("stack deploy --resolve-image never --wait -c - a_b", OTHER).await;

    let run = swarm.ok("stack rm --volumes --force a", "").await;
    let deleted = run.stdout.lines().filter_map(|line| line.strip_prefix("Deleted volume ")?.split(' ').next());
    assert_eq!(deleted.collect::<Vec<_>>(), ["a_cache", format!("a_slot-{node}").as_str()], "{run:?}");
    for note in [format!("shared-{node}: service a_b_each"), "a_remote: it has a driver".to_owned()] {
        assert!(run.stderr.contains(&note), "{note}: {run:?}");
    }

    swarm.ok("stack rm --detach=false a_b", "").await;
    let run = swarm.ok("stack rm --volumes --force a_b", "").await;
    assert!(run.stdout.starts_with("Deleted volume a_b_cache ") && run.stdout.lines().count() == 1, "{run:?}");
}

#[tokio::test]
async fn limited_user_removes_nothing_of_a_stack_that_is_not_a_copy() {
    let daemon = swarm_with(&[service("a", "a_db", &[("a_rows", true)])], &[("a_rows", "a_db")])
        .on("GET /swarmlite/whoami", Reply::json(json!({"Role": "deploy"})));
    let run = daemon.run(&["stack", "rm", "--volumes", "--force", "a"]).await;
    assert!(run.code == Some(1) && run.stderr.contains("only an administrator"), "{run:?}");
    assert!(deleted(&daemon).is_empty());
}

#[tokio::test]
async fn copy_is_removed_by_the_leader() {
    let copy = json!({"Volumes": [{"Name": "a_rows"}], "ExpiresAt": "2030-01-02T03:04:05Z"});
    let plain = daemon(&[], &[]).on(COPY, Reply::json(copy.clone()));
    let run = plain.run(&["stack", "rm", "a"]).await;
    assert!(run.stderr.contains("its volumes stay until it expires at 2030-01-02T03:04:05Z"), "{run:?}");

    let daemon = FakeDaemon::start()
        .on(COPY, Reply::json(copy.clone()))
        .on(COPY, Reply::json(json!({"Phase": "removing", "Waiting": "node h2 is down"})))
        .on(COPY, Reply::error(404, "stack copy a not found"))
        .on("DELETE /swarmlite/stack-copies/a", Reply::json(copy));
    let run = daemon.run(&["stack", "rm", "--volumes", "--force", "a"]).await;
    assert!(run.code == Some(0) && run.stdout.contains("node h2 is down"), "{run:?}");
    assert_eq!(deleted(&daemon).len(), 1, "{:?}", daemon.requests());
}

#[tokio::test]
async fn removal_does_not_wait_for_a_new_copy_of_the_same_name() {
    let daemon = FakeDaemon::start()
        .on(COPY, Reply::json(json!({"CreatedAt": "2030-01-02T03:04:05Z"})))
        .on(COPY, Reply::json(json!({"CreatedAt": "2030-01-02T03:04:06Z"})))
        .on("DELETE /swarmlite/stack-copies/a", Reply::json(json!({})));
    let run = daemon.run(&["stack", "rm", "--volumes", "--timeout", "1s", "a"]).await;
    assert_eq!(run.code, Some(0), "{run:?}");
}

#[tokio::test]
async fn nothing_is_removed_if_a_step_would_fail() {
    let services = [service("a", "a_db", &[("a_rows", true)])];
    let errors = json!({"Errors": [{"Kind": "network", "Name": "a_default", "Message": "it is in use"}]});
    let refusing = daemon(&services, &[]).on("POST /swarmlite/validate", Reply::json(errors));
    let run = refusing.run(&["stack", "rm", "a"]).await;
    assert!(run.code == Some(1) && run.stderr.contains("a_default: it is in use\nNothing was removed"), "{run:?}");
    assert!(deleted(&refusing).is_empty());

    let copy = json!({"Services": ["a_db"], "Node": {"Hostname": "h2", "State": "down"}});
    let unreachable = as_administrator(FakeDaemon::start())
        .on(SEARCH, Reply::json(json!({})))
        .on("GET /services", Reply::json(json!(services)))
        .on("GET /swarmlite/volumes", Reply::json(json!([{"Name": "a_rows", "Copies": [copy]}])));
    let run = unreachable.run(&["stack", "rm", "--volumes", "--force", "a"]).await;
    assert!(run.code == Some(1) && run.stderr.contains("node h2 is down"), "{run:?}");
    assert!(deleted(&unreachable).is_empty());
}
