//! Runs the setup scripts on a machine over SSH, as root.

use crate::context::Context;
use crate::error::collect_all;
use crate::facts::Facts;
use crate::setup::{Setup, Target};
use crate::software::Software;
use crate::ssh::{Destination, Session};
use deploy::CommandError;
use docker_api::client::{decode, escape};
use docker_api::{GoDuration, TokenCreateRequest, TokenCreateResponse};
use futures::StreamExt as _;
use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The node label that stores the node's SSH destination for `node upgrade`.
pub const SSH_LABEL: &str = labels::SSH;
/// The maximum number of machines to inspect or set up concurrently.
pub(crate) const MAX_PARALLEL: usize = 16;
/// The maximum number of concurrent SSH logins. It is below ten because all logins might go through the same jump host.
/// By default, that host's `sshd` starts dropping connections when ten are unauthenticated (`MaxStartups`).
const MAX_PARALLEL_LOGINS: usize = 8;
/// How long a node may take to become healthy after it has joined or restarted.
pub(crate) const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval at which a node's health is checked.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long an unused join token remains valid: 10 minutes.
const TOKEN_TTL: GoDuration = GoDuration(600_000_000_000);
/// The timeout for one script, including an upload and the wait for locks.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// An inspection that takes longer is probably waiting for the lock in [`COMMON`].
const SLOW_INSPECTION: Duration = Duration::from_secs(30);

/// The beginning of every script.
pub(crate) const COMMON: &str = include_str!("scripts/common.sh");
/// Installs Docker Engine and nftables.
pub(crate) const PREREQUISITES: &str = include_str!("scripts/prerequisites.sh");
/// Installs restic if it is missing. Fails if no suitable package is available.
pub(crate) const RESTIC: &str = include_str!("scripts/restic.sh");
/// Installs Swarmlite.
pub(crate) const INSTALL: &str = include_str!("scripts/install.sh");
/// Like [`INSTALL`], but leaves the old daemon running.
pub(crate) const INSTALL_WITHOUT_RESTART: &str =
    concat!(include_str!("scripts/keep-daemon.sh"), "(\n", include_str!("scripts/install.sh"), ")\n");
/// Restarts the daemon.
const RESTART: &str = include_str!("scripts/restart.sh");
/// Prints the source address that the machine uses to reach a manager.
pub(crate) const ROUTE: &str = include_str!("scripts/route.sh");
const INSPECT: &str = include_str!("scripts/inspect.sh");
const GRANT: &str = include_str!("scripts/grant.sh");
/// Runs its arguments as root, or exits with [`EXIT_NO_SUDO`]. With the option `log_input`, sudo reads its input even
/// if the command does not, so the first call must not get the upload or the token.
pub(crate) const AS_ROOT: &str =
    r#"[ "$(id -u)" != 0 ] || exec "$@"; sudo -n true </dev/null || exit 77; exec sudo -n -- "$@""#;
const EXIT_NO_SUDO: i32 = 77;

/// An open SSH connection to a machine.
pub(crate) struct Machine {
    /// The machine's address, which also names it in messages.
    pub(crate) destination: Destination,
    session: Session,
}

impl Machine {
    /// Logs in to the machine.
    pub(crate) async fn connect(ctx: &dyn Context, destination: &Destination) -> Result<Machine, CommandError> {
        let session = Session::connect(destination, |text| ctx.warn(text)).await;
        let session = session.map_err(|error| CommandError::text(error.to_string()))?;
        Ok(Machine { destination: destination.clone(), session })
    }

    /// Returns an error that names the machine.
    pub(crate) fn error(&self, reason: impl std::fmt::Display) -> CommandError {
        CommandError::text(format!("{}: {reason}", self.destination))
    }

    /// Reports a line of progress.
    pub(crate) fn report(&self, ctx: &dyn Context, text: impl std::fmt::Display) -> Result<(), CommandError> {
        ctx.step(&format!("{}: {text}", self.destination))
    }

    /// Inspects the machine and returns the results as [`Facts`].
    pub(crate) async fn inspect(&self, ctx: &dyn Context) -> Result<Facts, CommandError> {
        let mut script = std::pin::pin!(self.run("inspect the machine", INSPECT, &[], b""));
        let output = if let Ok(output) = tokio::time::timeout(SLOW_INSPECTION, &mut script).await {
            output?
        } else {
            let cause = "another `node add`, `node upgrade` or `migrate` may still be running on it";
            ctx.warn(&format!("{}: waiting for the machine; {cause}", self.destination));
            script.await?
        };
        Ok(Facts::parse(&output, ctx.unix_now()))
    }

    /// Returns the address from which the machine reaches a manager. With `connects`, this also checks
    /// that the machine can connect to it.
    pub(crate) async fn source_address(&self, manager: SocketAddr, connects: bool) -> Result<IpAddr, CommandError> {
        let (address, port) = (manager.ip().to_string(), manager.port().to_string());
        let arguments = if connects { vec![address.as_str(), port.as_str()] } else { vec![address.as_str()] };
        let output = self.run("reach the swarm", ROUTE, &arguments, b"").await?;
        let output = output.trim();
        output.parse().map_err(|_| {
            self.error(format!(
                "cannot check its route to the manager: expected one source address from `ip route get {address}`, \
                 got {output:?}"
            ))
        })
    }

    /// Installs Docker Engine and nftables if they are missing, and starts the engine.
    pub(crate) async fn install_prerequisites(&self) -> Result<(), CommandError> {
        self.run("install Docker Engine and nftables", PREREQUISITES, &[], b"").await.map(drop)
    }

    /// Uploads and installs Swarmlite, and restarts the daemon.
    pub(crate) async fn install(&self, software: &Software) -> Result<(), CommandError> {
        self.run("install Swarmlite", INSTALL, &software.install_arguments(), &software.content).await.map(drop)
    }

    /// Adds a user to the group of the API socket.
    pub(crate) async fn grant_access(&self, user: &str) -> Result<(), CommandError> {
        self.run("add the user to the group swarmlite", GRANT, &[user], b"").await.map(drop)
    }

    /// Like [`Machine::install`], but the old daemon keeps running until [`Machine::restart`].
    pub(crate) async fn install_without_restart(&self, software: &Software) -> Result<(), CommandError> {
        let arguments = software.install_arguments();
        self.run("install Swarmlite", INSTALL_WITHOUT_RESTART, &arguments, &software.content).await.map(drop)
    }

    /// Restarts the daemon.
    pub(crate) async fn restart(&self) -> Result<(), CommandError> {
        self.run("restart the daemon", RESTART, &[], b"").await.map(drop)
    }

    /// Starts a reboot.
    pub(crate) async fn reboot(&self) -> Result<(), CommandError> {
        const SCRIPT: &str = r#"output=$(systemctl reboot 2>&1) || echo "$output (exit code $?)""#;
        // The reboot may close the connection first, so only the script's output proves a failure.
        match self.run("reboot", SCRIPT, &[], b"").await.unwrap_or_default().trim() {
            "" => Ok(()),
            reason => Err(self.error(format!("failed to reboot: {reason}"))),
        }
    }

    /// Runs `swarmlite` on the machine. An error is reported as `failed to {purpose}`.
    pub(crate) async fn swarmlite(
        &self,
        purpose: &str,
        arguments: &[&str],
        input: &str,
    ) -> Result<String, CommandError> {
        self.run(purpose, "swarmlite \"$@\"", arguments, input.as_bytes()).await
    }

    /// Applies a planned setup.
    pub(crate) async fn set_up(&self, ctx: &dyn Context, setup: &Setup<'_>) -> Result<(), CommandError> {
        if setup.prerequisites {
            self.report(ctx, "setting up Docker Engine and nftables")?;
            self.install_prerequisites().await?;
        }
        // Backups are optional, so the setup continues without restic.
        let advice = "To use backups, install restic 0.14 or later on it.";
        if setup.restic {
            self.report(ctx, "installing restic")?;
            if let Err(error) = self.run("install restic", RESTIC, &[], b"").await {
                ctx.warn(&format!("{error}. Continuing without restic. {advice}"));
            }
        } else if setup.has_old_restic {
            ctx.warn(&format!("{}: its restic is too old. {advice}", self.destination));
        }
        if let Some(software) = setup.software {
            self.report(ctx, "installing Swarmlite")?;
            self.install(software).await?;
        }
        if let Some(user) = &setup.user {
            self.report(ctx, format!("adding {user} to the group swarmlite"))?;
            self.grant_access(user).await?;
        }
        Ok(())
    }

    /// Joins the machine to the swarm that `ctx` is connected to, using a single-use token. `flags` are passed to
    /// `swarmlite join`.
    pub(crate) async fn join(&self, ctx: &dyn Context, role: &str, flags: &[String]) -> Result<(), CommandError> {
        let manager = Target::Selected(ctx.client().get("/nodes", &[]).await?).manager_address();
        let manager =
            manager.ok_or_else(|| self.error("the swarm lists no reachable manager: see `swarmlite node ls`"))?;
        let request = TokenCreateRequest { role: role.into(), ttl: TOKEN_TTL, uses: 1, labels: BTreeMap::new() };
        let response = ctx.client().post("/swarmlite/tokens", &[], &request).await?;
        let token: TokenCreateResponse = decode("POST /swarmlite/tokens", &response)?;
        let manager = manager.to_string();
        let mut arguments = vec!["join", "--token-stdin", manager.as_str()];
        arguments.extend(flags.iter().map(String::as_str));
        let joined = self.swarmlite("join the swarm", &arguments, &token.token.0).await;
        if joined.is_err() {
            // Revoke the token. A failure to revoke is ignored, because the token expires after `TOKEN_TTL`.
            let _ = ctx.client().delete(&format!("/swarmlite/tokens/{}", escape(&token.id)), &[]).await;
        }
        joined.map(drop)
    }

    /// Runs a script as root, and returns its output.
    pub(crate) async fn run(
        &self,
        purpose: &str,
        script: &str,
        arguments: &[&str],
        input: &[u8],
    ) -> Result<String, CommandError> {
        let script = format!("{COMMON}{script}");
        let words = [&["sh", "-c", AS_ROOT, "sh", "sh", "-c", script.as_str(), "sh"][..], arguments].concat();
        let output = self.session.run(&words, input, SCRIPT_TIMEOUT).await;
        let output = output.map_err(|error| CommandError::text(format!("failed to {purpose}: {error}")))?;
        let reason: String = output.stderr.trim().chars().filter(|c| *c == '\n' || !c.is_control()).collect();
        match output.code {
            0 => Ok(output.stdout),
            EXIT_NO_SUDO => Err(self.error(format!(
                "the user is not root and cannot use sudo without a password and a terminal ({reason}): log in as \
                 root, or give the user a NOPASSWD rule and `Defaults:USER !requiretty` in /etc/sudoers.d"
            ))),
            code if reason.is_empty() => {
                Err(self.error(format!("failed to {purpose}: exit code {code}, no error output")))
            }
            _ => Err(self.error(format!("failed to {purpose}: {reason}"))),
        }
    }
}

/// Returns how many logins may be in progress at once. On a terminal it is one, because `ssh` may prompt the user.
pub fn parallel_logins() -> usize {
    if std::io::stdin().is_terminal() { 1 } else { MAX_PARALLEL_LOGINS }
}

/// Runs all `jobs` to completion, at most `limit` at a time. Returns their results in order, or all errors.
pub(crate) async fn run_all<T>(
    limit: usize,
    jobs: impl Iterator<Item = impl Future<Output = Result<T, CommandError>>>,
) -> Result<Vec<T>, CommandError> {
    collect_all(futures::stream::iter(jobs).buffered(limit).collect().await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_stay_below_the_default_limit_of_a_jump_host() {
        assert!(parallel_logins() < 10);
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "requires flock")]
    async fn package_tools_are_retried_only_while_locked() {
        // The fake package tool prints `message` and fails. The script calls `sleep` before each retry, and the fake
        // `sleep` makes the tool succeed. A successful exit therefore shows that the script retried.
        let scenario = r#"sleep() { code=0; }; tool() { echo "$1"; return $code; }; code=2; package_tool tool "$1""#;
        let script = format!("{}{scenario}", COMMON.replace("/run/swarmlite-setup.lock", "lock"));
        for (message, is_retried) in [
            ("E: Could not get lock /var/lib/dpkg/lock-frontend. It is held by process 7 (apt-get)", true),
            ("dpkg: error: dpkg frontend lock is locked by another process", true),
            ("dpkg: error: dpkg frontend lock was locked by /usr/bin/apt-get process with pid 7", true),
            ("error: can't create transaction lock on /var/lib/rpm/.rpm.lock (Resource temporarily unavailable)", true),
            ("E: Unable to locate package docker.io", false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let mut shell = tokio::process::Command::new("sh");
            shell.args(["-c", script.as_str(), "sh", message]).current_dir(directory.path());
            assert_eq!(shell.output().await.unwrap().status.success(), is_retried, "{message}");
        }
    }
}
