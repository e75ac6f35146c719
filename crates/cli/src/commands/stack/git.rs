//! Asks Git about a project.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// How long one command may take.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the commit of the project, with `-dirty` if tracked files differ from it. It is empty outside a repository.
pub(super) async fn commit(directory: &Path) -> String {
    let described = run(directory, &["describe", "--always", "--dirty", "--abbrev=64", "--exclude=*"]).await;
    described.unwrap_or_default().trim().to_owned()
}

/// Returns a commit as Git abbreviates it.
pub(super) fn short(commit: &str) -> String {
    format!("{commit:.7}{}", if commit.ends_with("-dirty") { "-dirty" } else { "" })
}

async fn run(directory: &Path, args: &[&str]) -> Option<String> {
    String::from_utf8(output(directory, args).await?).ok()
}

/// Returns the output of a command that has succeeded.
pub(super) async fn output(directory: &Path, args: &[&str]) -> Option<Vec<u8>> {
    let mut command = tokio::process::Command::new("git");
    command.args(["--no-optional-locks", "-c", "core.fsmonitor=false"]).args(args).current_dir(directory);
    let output =
        tokio::time::timeout(TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await.ok()?.ok()?;
    output.status.success().then_some(output.stdout)
}
