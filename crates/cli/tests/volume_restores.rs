//! Tests of the options of `volume restore`, with the real binary against a fake daemon.

use crate::support::{FakeDaemon, Reply, finish_with_input};
use serde_json::{Value, json};
use tokio::process::Command;

const RESTORE: &str = "POST /swarmlite/volumes/rows/restore";
const PLAN: &str = "POST /v1.52/swarmlite/volumes/rows/restore?plan=1";
const START: &str = "POST /v1.52/swarmlite/volumes/rows/restore";

fn node(name: &str) -> Value {
    json!({"ID": format!("id-{name}"), "Hostname": name, "State": "ready"})
}

/// Returns a daemon whose volume `rows` has a current copy on `h2`, and several stale ones.
fn daemon() -> FakeDaemon {
    let replaced = |name: &str| json!({"Node": node("h2"), "Name": name, "Replaced": true});
    let stale = [replaced("rows.earlier1"), replaced("rows.abcdefgh"), json!({"Node": node("h1"), "Name": "rows"})];
    let volume = json!({"Name": "rows", "Copies": [{"Node": node("h2"), "Name": "rows"}], "StaleCopies": stale});
    FakeDaemon::start().on("GET /swarmlite/volumes/rows", Reply::json(volume))
}

fn planned() -> Reply {
    Reply::json(json!({"Changes": true, "Objects": ["volume rows: restore backup ab"]}))
}

fn restored(source: &str) -> Reply {
    Reply::json(json!({
        "ID": "abcdefghij", "Kind": "restore", "Phase": "finished", "Outcome": "succeeded",
        "Volumes": [{"Name": "rows"}], "Source": node(source), "Target": node("h2"),
    }))
}

fn posts(daemon: &FakeDaemon) -> Vec<String> {
    daemon.requests().into_iter().map(|(line, _)| line).filter(|line| line.starts_with("POST")).collect()
}

#[tokio::test]
async fn plan_starts_nothing() {
    let daemon = daemon().on(RESTORE, planned());
    let run = daemon.run(&["volume", "restore", "--plan", "--backup", "ab", "--from", "old", "rows"]).await;
    assert!(run.code == Some(2) && run.stdout.contains("restore backup ab"), "{run:?}");
    assert_eq!(daemon.body_of("POST"), json!({"Backup": "ab", "From": "old"}));
}

#[tokio::test]
async fn restore_prints_the_command_that_undoes_it() {
    for (source, copy) in [("h2", "rows.abcdefgh"), ("h1", "rows")] {
        let daemon = daemon().on(RESTORE, restored(source));
        let run = daemon.run(&["volume", "restore", "--backup", "ab", "rows"]).await;
        let command = format!("`swarmlite volume revert --node {source} --copy {copy} rows`");
        assert!(run.code == Some(0) && run.stdout.contains(&command), "{run:?}");
        assert_eq!(posts(&daemon), [START]);
    }
}

#[tokio::test]
async fn restore_waits_only_for_replicas_that_were_running() {
    let volume = json!({"Name": "rows", "Copies": [{"Node": node("h2"), "Name": "rows", "Services": ["db"]}]});
    let service = json!({"ID": "s1", "Spec": {"Name": "db", "Mode": {"Replicated": {"Replicas": 2}}}});
    // The second replica never runs.
    let tasks = |state: &str| {
        let status = json!({"State": state});
        Reply::json(
            json!([{"ServiceID": "s1", "Slot": 1, "NodeID": "id-h2", "DesiredState": "running", "Status": status}]),
        )
    };
    for (before, line, requests) in
        [("running", "Service db is running.", 3), ("starting", "was not running before", 1)]
    {
        let daemon = FakeDaemon::start()
            .on("GET /swarmlite/volumes/rows", Reply::json(volume.clone()))
            .on("GET /services", Reply::json(json!([service])))
            .on("GET /tasks", tasks(before))
            .on("GET /tasks", tasks("pending"))
            .on("GET /tasks", tasks("running"))
            .on(RESTORE, restored("h2"));
        let run = daemon.run(&["volume", "restore", "rows"]).await;
        assert!(run.code == Some(0) && run.stdout.contains(line), "{run:?}");
        assert_eq!(daemon.requests().iter().filter(|(line, _)| line.starts_with("GET /v1.52/tasks")).count(), requests);
    }
}

#[tokio::test]
async fn restore_asks_in_a_terminal() {
    for (flag, answer, code, expected) in
        [("", "n\n", 1, vec![PLAN]), ("", "y\n", 0, vec![PLAN, START]), ("--force", "", 0, vec![START])]
    {
        let daemon = if flag.is_empty() { daemon().on(RESTORE, planned()) } else { daemon() };
        let daemon = daemon.on(RESTORE, restored("h2"));
        let cli = daemon.command(&["volume"]);
        // `script` runs the command in a pseudoterminal.
        let mut command = Command::new("script");
        command.args(["-qec", &format!("\"$CLI\" volume restore {flag} rows"), "/dev/null"]);
        command.envs(cli.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.env("CLI", cli.as_std().get_program()).env("SHELL", "/bin/sh");
        let run = finish_with_input(command, answer.as_bytes()).await;
        assert_eq!(run.code, Some(code), "{run:?}");
        assert_eq!(run.stdout.contains("restore backup ab"), flag.is_empty(), "{run:?}");
        assert_eq!(posts(&daemon), expected);
    }
}
