//! Tests of the backups of a whole project, with a real daemon and the embedded engine, or with a fake daemon.
#![allow(clippy::disallowed_methods)] // The recovery file is the user's, not state of a node.

use crate::stack_copies::Swarm;
use crate::support::{FakeDaemon, Reply, RunOutput, finish_with_input, in_terminal};
use serde_json::json;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

const DEPLOY: &str = "deploy --resolve-image never --quiet -c -";
const BUCKET: &str = "s3:https://s3.test/backups";
const SWARM: &str = "aaaaaaaaaaaaaaaaaaaaaaaaa";
const FILE: &str = "swarmlite-recovery.env";

/// Returns a stack with two volumes that are not linked, and one that has opted out.
fn shop(image: &str) -> String {
    let deploy =
        |label: &str| format!("deploy: {{labels: {{swarmlite.backup.{label}}}, update_config: {{monitor: 10ms}}}}");
    let (live, off) = (deploy("method: live"), deploy("schedule: 'off'"));
    format!(
        "services:\n  db: {{image: {image}, volumes: ['rows:/rows'], {live}}}\n  \
         web: {{image: web, volumes: ['files:/files'], {live}}}\n  \
         cache: {{image: cache, volumes: ['cache:/cache'], {off}}}\nvolumes: {{rows: , files: , cache: }}\n"
    )
}

/// Returns a swarm that runs the stack `shop`, and has its first backup. The embedded engine cannot back up the state.
async fn protected(ip: &str) -> Swarm {
    let swarm = Swarm::start(ip).await;
    swarm.ok(&format!("{DEPLOY} shop"), &shop("db:1")).await;
    swarm.ok("secret create backup -", "RESTIC_PASSWORD=password").await;
    swarm.ok("swarm update --policy backup-repository=/backups --policy backup-secret=backup", "").await;
    let run = swarm.ok("backup run shop", "").await;
    assert!(run.stdout.contains("Backed up stack shop") && run.stderr.contains("has no SWARM_BACKUP_KEY"), "{run:?}");
    swarm
}

fn recovery_file(swarm: &str, password: &str, access_key: &str) -> String {
    format!(
        "RESTIC_REPOSITORY={BUCKET}\nSWARM_ID={swarm}\nRESTIC_PASSWORD={password}\nSWARM_BACKUP_KEY=SWMBAK-1-k\n\
         AWS_ACCESS_KEY_ID={access_key}\n"
    )
}

/// Returns a daemon without volumes whose password is `own`, and which answers the second request with `setup`.
fn setup_daemon(setup: Reply) -> FakeDaemon {
    let prepared =
        json!({"Credentials": {"RESTIC_PASSWORD": "own"}, "RecoveryFile": recovery_file(SWARM, "own", "new")});
    FakeDaemon::start()
        .on("GET /swarm", Reply::json(json!({"ID": SWARM})))
        .on("POST /swarmlite/backup/prepare", Reply::json(prepared))
        .on("POST /swarmlite/backup/setup", setup)
        .on("POST /swarmlite/backup/run", Reply::json(json!({})))
}

async fn set_up(daemon: &FakeDaemon, home: &Path) -> RunOutput {
    let mut command = daemon.command(&["backup", "setup", BUCKET]);
    let host = format!("unix://{}", daemon.socket.display());
    command.env_clear().env("SWARMLITE_HOST", host).env("HOME", home).env("AWS_ACCESS_KEY_ID", "new");
    finish_with_input(command, b"").await
}

#[track_caller]
fn assert_fails(run: &RunOutput, expected: &str) {
    assert!(run.code == Some(1) && run.stderr.contains(expected), "{run:?}");
}

#[tokio::test]
async fn password_is_saved_before_the_setup_and_credentials_only_after_it() {
    let home = tempfile::tempdir().unwrap();
    let (home, path) = (home.path(), home.path().join(FILE));
    let failing = setup_daemon(Reply::error(502, "node h2 cannot use the repository"));
    assert_fails(&set_up(&failing, home).await, "node h2");
    assert_eq!(
        failing.body_of("POST /v1.52/swarmlite/backup/prepare")["Credentials"],
        json!({"AWS_ACCESS_KEY_ID": "new"})
    );
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    std::fs::write(&path, recovery_file(SWARM, "own", "old")).unwrap();
    for (daemon, code, access_key) in [(failing, 1, "old"), (setup_daemon(Reply::json(json!({}))), 0, "new")] {
        let run = set_up(&daemon, home).await;
        assert_eq!(run.code, Some(code), "{run:?}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), recovery_file(SWARM, "own", access_key));
    }
}

#[tokio::test]
async fn setup_overwrites_no_other_file() {
    let home = tempfile::tempdir().unwrap();
    let (home, path) = (home.path(), home.path().join(FILE));
    for (content, error) in [
        (recovery_file(SWARM, "other", "old"), Some("another RESTIC_PASSWORD")),
        ("my notes".to_owned(), Some("not a valid recovery file")),
        (recovery_file(&"b".repeat(25), "lost", "old"), None),
    ] {
        std::fs::write(&path, &content).unwrap();
        let daemon = setup_daemon(Reply::json(json!({})));
        let run = set_up(&daemon, home).await;
        assert_eq!(std::fs::read_to_string(&path).unwrap(), content);
        if let Some(error) = error {
            assert_fails(&run, error);
        } else {
            let defaults = daemon.body_of("POST /v1.52/swarmlite/backup/prepare")["Defaults"].take();
            assert_eq!(defaults, json!({"RESTIC_PASSWORD": "lost", "AWS_ACCESS_KEY_ID": "old"}));
            assert!(home.join("swarmlite-recovery-aaaaaaaaaaaa.env").exists(), "{run:?}");
        }
    }
    std::fs::create_dir(home.join(".git")).unwrap();
    assert_fails(&set_up(&setup_daemon(Reply::json(json!({}))), home).await, "--recovery-file");
}

#[tokio::test]
async fn listed_time_restores_all_volumes_after_a_confirmation() {
    let swarm = protected("127.67.107.2").await;
    swarm.ok("backup run --quiet shop", "").await;
    assert_eq!(swarm.stdout("backup ls --format {{.Volumes}} shop").await, "files, rows\nfiles, rows\n");
    let first = swarm.stdout("backup ls -q shop").await.lines().next().unwrap().to_owned();
    let restore = format!("backup restore --at {first} shop");
    assert_fails(&swarm.run(&restore, "y\n").await, "add --force");
    assert_fails(&swarm.run("backup restore --at 2001-01-01 shop", "").await, "the oldest is from");

    let ask = |answer: &'static str| {
        finish_with_input(in_terminal(&swarm.command("backup"), &format!("\"$CLI\" {restore}")), answer.as_bytes())
    };
    let declined = ask("n\n").await;
    assert!(declined.code == Some(1) && !declined.stdout.contains("Restored"), "{declined:?}");
    let run = ask("y\n").await;
    assert!(run.code == Some(0) && run.stdout.matches("Restored stack shop").count() == 1, "{run:?}");
    for volume in ["shop_rows", "shop_files"] {
        let ids = swarm.stdout(&format!("volume backups --format {{{{.ID}}}} {volume}")).await;
        let plan = format!("volume {volume}: restore backup {}", ids.lines().next().unwrap());
        assert!(run.stdout.contains(&plan), "{plan}: {run:?}");
    }
    assert!(
        swarm.ok("backup undo --force shop", "").await.stdout.contains("return to the data from before the restore")
    );
}

#[tokio::test]
async fn rollback_with_data_returns_to_the_moment_before_the_release() {
    let swarm = protected("127.67.107.3").await;
    assert_fails(&swarm.run("rollback --with-data --yes shop", "").await, "no recorded version was deployed with");
    let plan = swarm.run(&format!("{DEPLOY} --backup --plan shop"), &shop("db:2")).await;
    assert!(plan.code == Some(2) && !plan.stdout.contains("Back"), "{plan:?}");
    swarm.ok(&format!("{DEPLOY} --backup shop"), &shop("db:2")).await;
    let backups = "stack history --format {{.Backup}} shop";
    let recorded = swarm.stdout(backups).await;
    assert_eq!(Vec::from_iter(recorded.lines().map(str::is_empty)), [false, true]);
    // The backup of a repeated deployment has the new version's data.
    swarm.ok(&format!("{DEPLOY} --backup shop"), &shop("db:2")).await;
    assert_eq!(swarm.stdout(backups).await, recorded);

    assert_fails(&swarm.run("rollback --with-data shop", "y\n").await, "add --yes");

    swarm.ok("stack stop shop", "").await;
    let run = swarm.ok("rollback --with-data --yes shop", "").await;
    assert!(run.stdout.contains(&format!("undoes all writes from {}", recorded.trim())), "{run:?}");
    assert_eq!(run.stdout.matches("Restored stack shop").count(), 1, "{run:?}");
    let images = swarm.stdout("service ps --filter desired-state=running --format {{.Image}} shop_db").await;
    assert_eq!(images, "db:1\n");
    assert_fails(&swarm.run("service rollback shop_db", "").await, "previous spec");

    swarm.ok("backup undo --force shop", "").await;
    assert_eq!(swarm.stdout("service ps --filter desired-state=running --format {{.Image}} shop_db").await, "db:2\n");
}

#[tokio::test]
async fn deployment_needs_its_backup_unless_it_is_the_first() {
    let swarm = Swarm::start("127.67.107.4").await;
    swarm.ok(&format!("{DEPLOY} --backup shop"), &shop("db:1")).await;
    assert_fails(&swarm.run(&format!("{DEPLOY} --backup shop"), &shop("db:2")).await, "was not deployed");
    assert_eq!(swarm.stdout("stack history --format {{.Version}} shop").await, "1\n");
}

#[tokio::test]
async fn run_shows_all_operations_and_fails_if_any_data_is_missing() {
    let backup = json!({"Kind": "backup", "Phase": "finished", "Outcome": "succeeded", "Warnings": ["slow"]});
    let failed = json!({"Kind": "backup", "Phase": "finished", "Outcome": "failed", "Error": "the disk is full"});
    for (operations, missing, cause) in [
        (json!([failed, backup, backup]), json!([]), "the disk is full"),
        (json!([backup, backup]), json!(["volume a: node h2 is down"]), "Not backed up: volume a: node h2 is down"),
    ] {
        let reply = Reply::json(json!({"Operations": operations, "Missing": missing}));
        let run = FakeDaemon::start().on("POST /swarmlite/backup/run", reply).run(&["backup", "run", "shop"]).await;
        assert_fails(&run, cause);
        assert!(
            run.stderr.matches("Warning: slow").count() == 1 && run.stdout.matches("Backed up").count() == 2,
            "{run:?}"
        );
    }
}
