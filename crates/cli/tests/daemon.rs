//! Tests of the real daemon process.

use crate::support::{finish, start_daemon};
use tokio::process::Command;

// Promise: limit-files
#[tokio::test]
async fn daemon_raises_open_file_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"ulimit -Sn 256 && ulimit -Hn 1000 && exec "$@""#, "sh", env!("CARGO_BIN_EXE_swarmlite")]);
    shell.args(["daemon", "--engine", "embedded", "--data-dir", "data", "--socket", "api.sock"]);
    shell.current_dir(dir.path()).kill_on_drop(true);
    let daemon = start_daemon(shell).await;
    let mut limits = Command::new("grep");
    limits.args(["Max open files", &format!("/proc/{}/limits", daemon.process.id().unwrap())]);
    let output = finish(limits).await.stdout;
    assert_eq!(output.split_whitespace().collect::<Vec<_>>(), ["Max", "open", "files", "1000", "1000", "files"]);
}
