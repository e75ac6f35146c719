//! Tests of the `volume` commands, with the real binary against a fake daemon.

use crate::support::{FakeDaemon, Reply, with_input};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, BufReader};

const POLL: &str = "GET /swarmlite/volume-operations/op1";
const MOVE: &str = "POST /swarmlite/volumes/rows/move";

fn node(name: &str) -> Value {
    json!({"ID": format!("id-{name}"), "Hostname": name, "State": "ready"})
}

/// Returns the volume `rows` of the service `db`, after a move from `h1` to `h2`.
fn volume() -> Value {
    json!({
        "Name": "rows", "Services": ["db"], "Backup": {"Health": "not-configured"},
        "Copies": [{"Node": node("h2"), "Name": "rows", "Size": 2048, "Services": ["db"]}],
        "StaleCopies": [{"Node": node("h1"), "Name": "rows"}],
    })
}

fn operation(kind: &str, phase: &str, outcome: &str) -> Value {
    json!({
        "ID": "op1", "Kind": kind, "Phase": phase, "Outcome": outcome, "Volumes": [{"Name": "rows"}],
        "Source": node("h1"), "Target": matches!(kind, "move" | "restore").then(|| node("h2")),
        "TotalBytes": 2048, "HoldDuration": 1_250_000_123, "BackupTime": "2020-01-02T03:04:05.5Z",
        "Error": if outcome == "canceled" { "" } else { "node h2 is full" },
        "Removes": [{"Node": node("h1"), "Name": "rows"}],
    })
}

fn moving(phase: &str, outcome: &str) -> Reply {
    Reply::json(operation("move", phase, outcome))
}

/// Returns a daemon with the service `db`. Its task is `starting` in the second `GET /tasks` response, and `running` in
/// all others.
fn daemon() -> FakeDaemon {
    let service = json!({"ID": "s1", "Spec": {"Name": "db", "Mode": {"Replicated": {"Replicas": 1}}}});
    let task = |state| {
        Reply::json(
            json!([{"ServiceID": "s1", "NodeID": "id-h2", "DesiredState": "running", "Status": {"State": state}}]),
        )
    };
    FakeDaemon::start()
        .on("GET /swarmlite/volumes/rows", Reply::json(volume()))
        .on("GET /services", Reply::json(json!([service])))
        .on("GET /tasks", task("running"))
        .on("GET /tasks", task("starting"))
        .on("GET /tasks", task("running"))
}

fn requests(daemon: &FakeDaemon, prefix: &str) -> Vec<String> {
    daemon.requests().into_iter().map(|(line, _)| line).filter(|line| line.starts_with(prefix)).collect()
}

#[tokio::test]
async fn ls_shows_failed_backups_and_operations() {
    let mut rows = volume();
    rows["Backup"] = json!({"Health": "failed", "Error": "wrong password"});
    rows["Operation"] = operation("move", "copying", "");
    rows["Operation"]["DoneBytes"] = json!(512);
    let daemon = FakeDaemon::start().on("GET /swarmlite/volumes", Reply::json(json!([rows])));
    let run = daemon.run(&["volume", "ls"]).await;
    assert_eq!(
        run.stdout,
        "NAME      NODE      SIZE      SERVICES   LAST BACKUP   STALE COPIES   OPERATION\n\
         rows      h2        2KiB      db         failed        h1             move to h2: copying 25%\n"
    );
    assert_eq!(
        run.stderr,
        "The last backup of volume rows failed: wrong password\n\n\
         STALE COPY   NODE      LAST USED   SIZE      WRITES THAT EXIST NOWHERE ELSE\n\
         rows         h1        unknown     unknown   unknown\n"
    );
    assert_eq!(daemon.run(&["volume", "ls", "-q"]).await.stdout, "rows\n");
    assert_eq!(requests(&daemon, "GET"), ["GET /v1.52/swarmlite/volumes?size=1", "GET /v1.52/swarmlite/volumes"]);
}

#[tokio::test]
async fn move_survives_a_leader_change_and_waits_for_the_task() {
    let daemon = daemon()
        .on(MOVE, moving("copying", ""))
        .on(POLL, Reply::error(503, "the swarm does not have a leader"))
        .on(POLL, moving("copying", ""))
        .on(POLL, moving("finalizing", ""))
        .on(POLL, moving("finished", "succeeded"));
    let run = daemon.run(&["volume", "move", "--from", "h1", "rows", "h2"]).await;
    assert_eq!((run.stderr.as_str(), run.code), ("", Some(0)));
    assert_eq!(
        run.stdout,
        "Copying the data to node h2 (pass 1)\n\
         Copying and verifying the last changes\n\
         Moved volume rows (2KiB) from node h1 to node h2.\n\
         The tasks were stopped for 1.25s.\n\
         A stale copy of volume rows stays on node h1. To delete it, run `swarmlite volume rm --stale rows`.\n\
         Service db is running.\n"
    );
    assert_eq!(daemon.body_of("POST"), json!({"Node": "h2", "From": "h1"}));
    assert_eq!(requests(&daemon, "GET /v1.52/tasks").len(), 3);
}

#[tokio::test]
async fn failed_and_canceled_moves_exit_with_an_error() {
    for (outcome, message) in [("failed", "failed: node h2 is full"), ("canceled", "was canceled")] {
        let daemon = daemon().on(MOVE, moving("queued", "")).on(POLL, moving("finished", outcome));
        let run = daemon.run(&["volume", "move", "--quiet", "rows", "h2"]).await;
        let message = format!("the move of volume rows {message}\n");
        assert_eq!((run.stdout.as_str(), run.stderr, run.code), ("", message, Some(1)));
        assert_eq!(daemon.run(&["volume", "move", "--detach", "rows", "h2"]).await.stdout, "op1\n");
    }
}

#[tokio::test]
async fn interrupted_move_says_how_to_cancel_it() {
    let daemon = daemon().on(MOVE, moving("copying", "")).on(POLL, moving("copying", ""));
    let mut command = daemon.command(&["volume", "move", "rows", "h2"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Wait for the first line of output. By then, the command has installed its signal handler.
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    lines.next_line().await.unwrap();
    kill_process(Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap(), Signal::INT).unwrap();
    let output = child.wait_with_output().await.unwrap();
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "The move of volume rows continues in the background. To cancel it, run `swarmlite volume cancel rows`.\n"
    );
    assert_eq!(output.status.code(), Some(130));
}

#[tokio::test]
async fn cancel_selects_the_operation_in_progress() {
    let mut earlier = operation("move", "finished", "failed");
    earlier["ID"] = json!("op0");
    let daemon = daemon()
        .on("GET /swarmlite/volume-operations", Reply::json(json!([earlier, operation("move", "copying", "")])))
        .on("POST /swarmlite/volume-operations/op1/cancel", moving("finished", "canceled"));
    assert_eq!(daemon.run(&["volume", "cancel", "rows"]).await.stdout, "Canceled the move of volume rows.\n");
    let run = daemon.run(&["volume", "cancel", "files"]).await;
    assert!(run.code == Some(1) && run.stderr.contains("no operation is in progress for files"), "{run:?}");
}

#[tokio::test]
async fn restore_accepts_a_listed_time_and_reports_the_age() {
    let daemon = daemon()
        .on("GET /swarmlite/volumes/rows/backups", Reply::json(json!([{"ID": "ab", "Time": "2020-01-02T03:04:05.5Z"}])))
        .on("POST /swarmlite/volumes/rows/restore", Reply::json(operation("restore", "finished", "succeeded")));
    let listed = daemon.run(&["volume", "backups", "-q", "rows"]).await.stdout;
    let run = daemon.run(&["volume", "restore", "--at", listed.trim(), "rows"]).await;
    let first = "Restored volume rows (2KiB) on node h2 from the backup of 2020-01-02T03:04:05Z, taken ";
    assert!(run.code == Some(0) && run.stdout.starts_with(first) && run.stdout.contains("years ago."), "{run:?}");
    assert_eq!(daemon.body_of("POST"), json!({"At": "2020-01-02T03:04:05.999999999Z"}));
}

#[tokio::test]
async fn rm_deletes_current_data_only_after_confirmation() {
    for (flags, answer, query) in [
        (&[] as &[&str], "", None),
        (&["--node", "h2"], "n\n", None),
        (&["--node", ""], "", None),
        (&[], "y\n", Some("")),
        (&["--force"], "", Some("?force=1")),
        (&["--stale"], "", Some("?stale=1")),
        (&["--node", "h1"], "", Some("?stale=1&node=h1")),
    ] {
        let removed = Reply::json(operation("remove", "finished", "succeeded"));
        let daemon = daemon().on("DELETE /swarmlite/volumes/rows", removed);
        let run = with_input(&daemon, &[&["volume", "rm", "rows"], flags].concat(), answer.as_bytes()).await;
        let expected = query.map(|query| format!("DELETE /v1.52/swarmlite/volumes/rows{query}"));
        assert_eq!(requests(&daemon, "DELETE").pop(), expected, "{flags:?}");
        assert_eq!(run.code == Some(0), query.is_some(), "{flags:?}: {run:?}");
    }
}

#[tokio::test]
async fn rm_names_the_selected_copies_with_unique_writes() {
    for (flags, has_unique_writes, warns) in [
        (&["--stale"] as &[&str], true, true),
        (&["--force"], true, true),
        (&["--node", "h1"], true, true),
        (&["--stale", "--node", "h3"], true, false),
        (&["--stale"], false, false),
    ] {
        let mut rows = volume();
        rows["StaleCopies"][0]["UniqueWrites"] = json!(has_unique_writes);
        let daemon = FakeDaemon::start()
            .on("GET /swarmlite/volumes/rows", Reply::json(rows))
            .on("DELETE /swarmlite/volumes/rows", Reply::json(operation("remove", "finished", "succeeded")));
        let run = daemon.run(&[&["volume", "rm", "rows"], flags].concat()).await;
        assert_eq!((run.stderr.contains("exist nowhere else"), run.code), (warns, Some(0)), "{flags:?}: {run:?}");
    }
}

#[tokio::test]
async fn status_lists_omitted_data_and_measures_stale_copies() {
    let mut rows = volume();
    rows["StaleCopies"][0]["UniqueWrites"] = json!(true);
    let mount = json!({"Source": "/srv/db", "Services": ["shop_db"], "Omission": "host-path", "Reason": "a path"});
    let stack = json!({
        "Name": "shop", "Volumes": [rows], "Mounts": [mount], "Recoverable": false, "RecoveryObstacle": "of a path",
    });
    rows["StaleCopies"][0]["Size"] = json!(1024);
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/status", Reply::json(json!({"Stacks": [stack], "Warnings": ["a risk"]})))
        .on("GET /swarmlite/volumes", Reply::json(json!([rows])));
    let run = daemon.run(&["status", "shop"]).await;
    let words = run.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in ["/srv/db db a path", "rows h1 unknown 1KiB yes", "servers: no, because of a path Warnings: a risk"]
    {
        assert!(words.contains(expected) && run.code == Some(0), "{expected}: {run:?}");
    }
}

#[tokio::test]
async fn rm_reports_data_that_stays_on_an_unreachable_node() {
    let mut rows = volume();
    rows["Copies"][0]["Node"]["State"] = json!("down");
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/volumes/rows", Reply::json(rows))
        .on("GET /swarmlite/volumes/rows", Reply::error(404, "volume rows not found"))
        .on("DELETE /swarmlite/volumes/rows", Reply::json(operation("remove", "finished", "succeeded")));
    assert_eq!(
        daemon.run(&["volume", "rm", "--force", "rows"]).await.stdout,
        "Deleted volume rows on node h1.\n\
         The swarm no longer tracks volume rows on node h2 (down), node ID id-h2. No data was deleted on that node.\n"
    );
}

#[tokio::test]
async fn drain_names_the_volumes_of_the_node_on_stderr() {
    for (node, names_volume) in [("h1", false), ("h2", true)] {
        let daemon = FakeDaemon::start()
            .on(&format!("GET /nodes/{node}"), Reply::json(json!({"ID": format!("id-{node}")})))
            .on(&format!("POST /nodes/id-{node}/update"), Reply::raw(200, "text/plain", ""))
            .on("GET /swarmlite/volumes", Reply::json(json!([volume()])));
        let run = daemon.run(&["node", "update", "--availability", "drain", node]).await;
        assert_eq!(run.stdout, format!("{node}\n"));
        assert_eq!(run.stderr.contains("these volumes: rows."), names_volume, "{run:?}");
    }
}

#[tokio::test]
async fn pause_prints_the_warnings_of_its_plan() {
    let daemon = FakeDaemon::start()
        .on("GET /nodes/h1", Reply::json(json!({"ID": "id-h1", "Spec": {"Availability": "active"}})))
        .on("POST /nodes/id-h1/update", Reply::json(json!({"Warnings": ["db.1 loses its data"]})));
    let run = daemon.run(&["node", "update", "--availability", "pause", "h1"]).await;
    assert_eq!((run.stdout.as_str(), run.stderr.as_str()), ("h1\n", "Warning: db.1 loses its data\n"));
    let is_plan: Vec<bool> = requests(&daemon, "POST").iter().map(|line| line.ends_with("plan=1")).collect();
    assert_eq!(is_plan, [true, false]);
}

#[tokio::test]
async fn backup_waits_for_stopped_tasks_and_omits_a_short_wait_in_the_queue() {
    for (method, task_requests) in [("stop", 3), ("live", 1)] {
        let backup = |phase, outcome| {
            let mut backup = operation("backup", phase, outcome);
            (backup["Source"], backup["Method"]) = (node("h2"), json!(method));
            Reply::json(backup)
        };
        let daemon = daemon()
            .on("POST /swarmlite/volumes/rows/backup", backup("queued", ""))
            .on(POLL, backup("finished", "succeeded"));
        let run = daemon.run(&["volume", "backup", "rows"]).await;
        assert!(run.code == Some(0) && run.stdout.starts_with("Backed up volume rows"), "{run:?}");
        assert_eq!(requests(&daemon, "GET /v1.52/tasks").len(), task_requests);
    }
}

#[tokio::test]
async fn restore_says_when_a_stale_copy_on_a_down_node_can_be_deleted() {
    let mut rows = volume();
    rows["StaleCopies"][0]["Node"]["State"] = json!("down");
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/volumes/rows", Reply::json(rows))
        .on("GET /services", Reply::json(json!([])))
        .on("POST /swarmlite/volumes/rows/restore", Reply::json(operation("restore", "finished", "succeeded")));
    let run = daemon.run(&["volume", "restore", "rows"]).await;
    assert!(run.stdout.contains("h1 (down). To delete it, first bring back the node"), "{run:?}");
}

#[tokio::test]
async fn empty_results_are_explained() {
    let mut removal = operation("remove", "finished", "succeeded");
    removal["Removes"] = json!([]);
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/volumes/row/backups", Reply::json(json!([])))
        .on("GET /swarmlite/volumes/row", Reply::json(json!({"Name": "row"})))
        .on("DELETE /swarmlite/volumes/row", Reply::json(removal));
    let run = daemon.run(&["volume", "backups", "row"]).await;
    assert!(run.code == Some(0) && run.stderr.contains("no backups of volume row."), "{run:?}");
    let run = daemon.run(&["volume", "rm", "--force", "row"]).await;
    assert_eq!(run.stdout, "Removed volume row, which had no known data on any node.\n");
}

#[tokio::test]
async fn backup_warns_when_old_backups_were_kept() {
    let mut finished = operation("backup", "finished", "succeeded");
    finished["LastFailure"] = json!({"Error": "volume rows is much smaller"});
    let daemon = daemon().on("POST /swarmlite/volumes/rows/backup", Reply::json(finished));
    let run = daemon.run(&["volume", "backup", "rows"]).await;
    let warning = "Warning: old backups were not deleted: volume rows is much smaller\n";
    assert_eq!((run.stderr.as_str(), run.code), (warning, Some(0)));
}

#[tokio::test]
async fn move_that_goes_back_follows_the_return_and_exits_with_an_error() {
    let (mut failed, mut back) = (operation("move", "finished", "failed"), operation("move", "finished", "succeeded"));
    failed["ReturnID"] = json!("op2");
    (back["Source"], back["Target"]) = (node("h2"), node("h1"));
    let daemon = daemon()
        .on(MOVE, moving("starting", ""))
        .on(POLL, Reply::json(failed))
        .on("GET /swarmlite/volume-operations/op2", Reply::json(back));
    let run = daemon.run(&["volume", "move", "rows", "h2"]).await;
    assert_eq!((run.stderr.as_str(), run.code), ("the move of volume rows failed: node h2 is full\n", Some(1)));
    assert!(
        run.stdout.starts_with("Checking that the tasks run on node h2\nMoved volume rows (2KiB) from node h2"),
        "{run:?}"
    );
}

#[tokio::test]
async fn ls_points_to_a_stale_copy_if_the_current_one_is_lost() {
    let mut rows = volume();
    rows["Copies"][0]["Node"]["State"] = json!("removed");
    let daemon = FakeDaemon::start().on("GET /swarmlite/volumes", Reply::json(json!([rows])));
    let run = daemon.run(&["volume", "ls"]).await;
    assert!(run.stderr.contains("`swarmlite volume revert --node h1 rows`"), "{run:?}");
}
