//! Runs shell commands on the laptop, or over SSH on a machine.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use swarmlite_tests::Outcome;
use swarmlite_tests::cluster::log_step;
use tokio::process::Command;

/// The time limit of a wait or a command. An emulated machine is about twenty times slower than a real one.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The pause between two checks. Each SSH login takes CPU time from the machine under test.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often a long wait prints its reason.
const REPORT_INTERVAL: Duration = Duration::from_secs(120);

/// A place to run commands.
#[derive(Clone)]
pub(crate) struct Shell {
    home: PathBuf,
    namespace: PathBuf,
    /// The machine to log in to, or `None` for the laptop.
    host: Option<String>,
    /// The user on that machine, or `None` for root.
    user: Option<&'static str>,
    /// The time limit of each command.
    timeout: Duration,
}

/// Calls `check` until it succeeds.
pub(crate) async fn until<T>(condition: &str, mut check: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    let (started, mut next_report) = (Instant::now(), REPORT_INTERVAL);
    loop {
        match check().await {
            Err(error) if started.elapsed() > TIMEOUT => return Err(format!("{condition}: timed out: {error}")),
            Err(error) if started.elapsed() > next_report => {
                log_step(&format!("still waiting until {condition}: {error}"));
                next_report += REPORT_INTERVAL;
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            done => return done,
        }
    }
}

// === impl Shell ===

impl Shell {
    /// Returns a shell in `namespace`. It takes host names from the file `hosts` in `home`, and programs from `bin`.
    pub(crate) fn on_laptop(home: &Path, namespace: &Path) -> Shell {
        Shell { home: home.into(), namespace: namespace.into(), host: None, user: None, timeout: TIMEOUT }
    }

    /// Returns a shell on another host.
    pub(crate) fn over_ssh(self, host: &str) -> Shell {
        Shell { host: Some(host.into()), ..self }
    }

    /// Returns a shell of another user on the same machine. It starts in that user's home directory.
    pub(crate) fn for_user(self, user: &'static str) -> Shell {
        Shell { user: Some(user), ..self }
    }

    /// Returns a shell whose commands have another time limit.
    pub(crate) fn with_timeout(self, timeout: Duration) -> Shell {
        Shell { timeout, ..self }
    }

    /// Runs a script, and returns its exit code and its output, including errors.
    pub(crate) async fn try_run(&self, script: &str) -> Outcome<(i32, String)> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace.display())).args(["unshare", "--mount", "sh", "-ec"]);
        command.args(["exec 2>&1; mount --bind hosts /etc/hosts; exec \"$@\"", "sh"]);
        match (&self.host, self.user) {
            (Some(host), None) => command.args(["ssh", host, &format!("set -e; {script}")]),
            (Some(host), Some(user)) => {
                let script = format!("cd; PATH=$HOME/.local/bin:/usr/bin; {script}").replace('\'', r"'\''");
                command.args(["ssh", host, &format!("runuser -u {user} -- sh -ec '{script}'")])
            }
            (None, _) => command.args(["sh", "-ec", script]),
        };
        let path = format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.home.display());
        command.env_clear().env("HOME", &self.home).env("PATH", path).current_dir(&self.home);
        let output = tokio::time::timeout(self.timeout, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
        let output = output.map_err(|_| format!("`{script}` took longer than {:?}", self.timeout))?;
        let output = output.map_err(|error| format!("failed to start `{script}`: {error}"))?;
        Ok((output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stdout).trim().to_owned()))
    }

    /// Runs a script that must succeed, and returns its output.
    pub(crate) async fn run(&self, script: &str) -> Outcome<String> {
        self.expect(script, 0, &[]).await
    }

    /// Runs a script that must exit with `code` and print each of `texts`.
    pub(crate) async fn expect(&self, script: &str, code: i32, texts: &[&str]) -> Outcome<String> {
        let (actual, output) = self.try_run(script).await?;
        let place = self.host.as_deref().unwrap_or("the laptop");
        match texts.iter().find(|text| !output.contains(**text)) {
            _ if actual != code => Err(format!("`{script}` on {place} exited with {actual}, not {code}:\n{output}")),
            Some(text) => Err(format!("`{script}` on {place} did not print {text:?}:\n{output}")),
            None => Ok(output),
        }
    }

    /// Runs a script until it succeeds.
    pub(crate) async fn until(&self, condition: &str, script: &str) -> Outcome<String> {
        until(condition, async || self.run(script).await).await
    }

    /// Runs a script until it succeeds and prints each of `texts`.
    pub(crate) async fn until_prints(&self, script: &str, texts: &[&str]) -> Outcome<String> {
        until("the expected output appears", async || self.expect(script, 0, texts).await).await
    }

    /// Starts a command that ends the SSH connection, such as a reboot, after the logout.
    pub(crate) async fn detach(&self, command: &str) -> Outcome<()> {
        let script = format!("setsid sh -c \"tail --pid=$PPID -f /dev/null; {command}\" </dev/null >/dev/null 2>&1 &");
        self.run(&script).await.map(drop)
    }
}
