//! Tests of the backups of a whole project, with a real daemon and the embedded engine.
#![allow(clippy::disallowed_methods)] // The recovery file is the user's, not state of a node.

use crate::stack_copies::Swarm;
use crate::support::{FakeDaemon, Reply, RunOutput, finish_with_input, in_terminal};
use serde_json::json;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

const DEPLOY: &str = "deploy --resolve-image never --quiet -c -";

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

async fn set_up(swarm: &Swarm, home: &Path, arguments: &str, variables: &[(&str, &str)]) -> RunOutput {
    let mut command = swarm.command(&format!("backup setup {arguments}"));
    for name in ["RESTIC_PASSWORD", "SWARM_BACKUP_KEY", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
        command.env_remove(name);
    }
    command.env("HOME", home).envs(variables.iter().copied());
    finish_with_input(command, b"").await
}

/// Returns a swarm that runs the stack `shop`, and has its first backup.
async fn protected(ip: &str) -> (Swarm, tempfile::TempDir, RunOutput) {
    let (swarm, home) = (Swarm::start(ip).await, tempfile::tempdir().unwrap());
    swarm.ok(&format!("{DEPLOY} shop"), &shop("db:1")).await;
    let run = set_up(&swarm, home.path(), "/backups", &[]).await;
    assert_eq!(run.code, Some(0), "{run:?}");
    (swarm, home, run)
}

#[track_caller]
fn assert_fails(run: &RunOutput, expected: &str) {
    assert!(run.code == Some(1) && run.stderr.contains(expected), "{run:?}");
}

#[tokio::test]
async fn setup_backs_up_everything_and_keeps_its_keys() {
    let (swarm, home, run) = protected("127.67.107.1").await;
    for part in ["Backed up volume shop_rows", "Backed up volume shop_files", "Backed up the swarm's state"] {
        assert!(run.stdout.contains(part), "{run:?}");
    }
    assert!(run.stderr.contains("Not backed up: volume shop_cache"), "{run:?}");
    let (home, path) = (home.path(), home.path().join("swarmlite-recovery.env"));
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(&path).unwrap();

    let other = text.replace("RESTIC_PASSWORD='", "RESTIC_PASSWORD='other");
    for (content, error) in [(other.as_str(), "another RESTIC_PASSWORD"), ("my notes", "not a valid recovery file")] {
        std::fs::write(&path, content).unwrap();
        assert_fails(&set_up(&swarm, home, "/backups", &[]).await, error);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), content);
    }
    std::fs::remove_file(&path).unwrap();
    assert_fails(&set_up(&swarm, home, "/backups", &[("RESTIC_PASSWORD", "new")]).await, "unset RESTIC_PASSWORD");
    assert_fails(&set_up(&swarm, home, "s3:https://s3.test/b", &[]).await, "needs AWS_ACCESS_KEY_ID and AWS_SECRET");
    assert_eq!(set_up(&swarm, home, "/backups", &[]).await.code, Some(0));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text);

    std::fs::create_dir(home.join(".git")).unwrap();
    assert_fails(&set_up(&swarm, home, "/backups", &[]).await, "--recovery-file");
}

#[tokio::test]
async fn listed_time_restores_all_volumes_after_a_confirmation() {
    let (swarm, ..) = protected("127.67.107.2").await;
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
    assert!(run.code == Some(0) && run.stdout.matches("Restored volume").count() == 2, "{run:?}");
    for volume in ["shop_rows", "shop_files"] {
        let ids = swarm.stdout(&format!("volume backups --format {{{{.ID}}}} {volume}")).await;
        let plan = format!("volume {volume}: restore backup {}", ids.lines().next().unwrap());
        assert!(run.stdout.contains(&plan), "{plan}: {run:?}");
    }
}

#[tokio::test]
async fn rollback_with_data_returns_to_the_moment_before_the_release() {
    let (swarm, ..) = protected("127.67.107.3").await;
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
    // An interrupted rollback leaves the stack stopped.
    swarm.ok("stack stop shop", "").await;
    let run = swarm.ok("rollback --with-data --yes shop", "").await;
    assert!(run.stdout.contains(&format!("undoes all writes from {}", recorded.trim())), "{run:?}");
    assert_eq!(run.stdout.matches("Restored volume").count(), 2, "{run:?}");
    let images = swarm.stdout("service ps --filter desired-state=running --format {{.Image}} shop_db").await;
    assert_eq!(images, "db:1\n");
    assert_fails(&swarm.run("service rollback shop_db", "").await, "previous spec");
}

#[tokio::test]
async fn deployment_needs_its_backup_unless_it_is_the_first() {
    let swarm = Swarm::start("127.67.107.4").await;
    swarm.ok(&format!("{DEPLOY} --backup shop"), &shop("db:1")).await;
    assert_fails(&swarm.run(&format!("{DEPLOY} --backup shop"), &shop("db:2")).await, "was not deployed");
    assert_eq!(swarm.stdout("stack history --format {{.Version}} shop").await, "1\n");
}

#[tokio::test]
async fn run_joins_a_backup_of_the_state_and_goes_on_after_a_failure() {
    let groups = ["a", "b"].map(|name| json!({"Volumes": [name], "HasData": true}));
    let backup = json!({"Kind": "backup", "Phase": "finished", "Outcome": "succeeded", "Warnings": ["slow"]});
    let state = |phase, outcome| json!({"ID": "s", "Kind": "state-backup", "Phase": phase, "Outcome": outcome});
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/backup/volumes", Reply::json(json!({"Groups": groups, "HasStateKey": true})))
        .on("POST /swarmlite/volumes/a/backup", Reply::error(400, "invalid label"))
        .on("POST /swarmlite/volumes/b/backup", Reply::json(backup))
        .on("GET /swarmlite/volume-operations", Reply::json(json!([state("copying", "")])))
        .on("GET /swarmlite/volume-operations/s", Reply::json(state("finished", "succeeded")));
    let run = daemon.run(&["backup", "run", "shop"]).await;
    assert_fails(&run, "it failed for a\n");
    assert!(
        run.stderr.matches("Warning: slow").count() == 1 && run.stdout.matches("Backed up").count() == 2,
        "{run:?}"
    );
}
