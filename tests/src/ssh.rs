//! A real `sshd` on the loopback interface or on a test host, with its own keys and configuration. It requires root.

use crate::network::Network;
use crate::node::binary;
use crate::programs::{self, BackgroundProcess};
use crate::{Outcome, wait};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

const SSHD: &str = "/usr/sbin/sshd";

/// An `sshd`, and the home directory of its client. The host name that the client uses selects the result:
///
/// - `good`: the login succeeds.
/// - `down`: the port is closed.
/// - `stranger`: the host is not in `known_hosts`.
/// - `changed`: the host key differs from the key in `known_hosts`.
/// - `refused`: the server rejects the client's key.
pub struct SshServer {
    sshd: BackgroundProcess,
    home: tempfile::TempDir,
}

impl SshServer {
    /// Starts the server, and waits until it listens.
    pub async fn start() -> Outcome<SshServer> {
        Self::start_with(Command::new(SSHD), "127.0.0.1", None).await
    }

    /// Like [`SshServer::start`], on a host of a test network. The client must run in that network too.
    pub async fn start_on(network: &Network, host: usize) -> Outcome<SshServer> {
        Self::start_with(network.command(host, Path::new(SSHD)), &network.address(host), None).await
    }

    /// Like [`SshServer::start_on`], but accepts only the keys that a manager writes to the file `keys`. The client's
    /// key is `user.pub` in its home directory.
    pub async fn start_for_grants(network: &Network, host: usize, keys: &Path) -> Outcome<SshServer> {
        Self::start_with(network.command(host, Path::new(SSHD)), &network.address(host), Some(keys)).await
    }

    async fn start_with(mut command: Command, address: &str, keys: Option<&Path>) -> Outcome<SshServer> {
        let home = tempfile::tempdir().map_err(|error| error.to_string())?;
        for key in ["host", "user"] {
            let arguments = ["-q", "-t", "ed25519", "-N", "", "-f", key];
            programs::run(Command::new("ssh-keygen").args(arguments).current_dir(home.path()))?;
        }
        configure(home.path(), address, keys).map_err(|error| format!("failed to configure sshd: {error}"))?;
        command.arg("-Def").arg(home.path().join("sshd_config"));
        let sshd = BackgroundProcess::start("sshd", home.path(), &mut command)?;
        wait::until_sync("sshd listens", Duration::from_secs(30), || {
            let log = sshd.log_tail();
            if log.contains("Server listening") { Ok(()) } else { Err(log) }
        })
        .await?;
        Ok(SshServer { sshd, home })
    }

    /// Returns the client's home directory, which also has the server's log, `sshd.log`.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns the client's `PATH`.
    pub fn search_path(&self) -> String {
        search_path(self.home())
    }

    /// Returns the number of open connections. The server has one child process for each.
    pub fn connections(&self) -> Outcome<usize> {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.sshd.pid()));
        let children = children.map_err(|error| format!("failed to list the children of sshd: {error}"))?;
        Ok(children.split_whitespace().count())
    }

    /// Returns a command that runs as the client. `line` has the program and its arguments, separated by spaces.
    pub fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).env_clear().env("PATH", search_path(self.home())).env("HOME", self.home());
        command
    }
}

/// Returns a `PATH` that begins with `home`. That directory contains `swarmlite` and an `ssh` wrapper script.
fn search_path(home: &Path) -> String {
    format!("{}:{}", home.display(), std::env::var("PATH").unwrap_or_default())
}

/// Writes the configuration of the server and the client.
fn configure(home: &Path, address: &str, keys: Option<&Path>) -> io::Result<()> {
    let dir = home.display();
    let write = |name: &str, text: String| fs::write(home.join(name), text);
    let public = |key: &str| fs::read_to_string(home.join(format!("{key}.pub")));
    write("known_hosts", format!("good {}changed {}", public("host")?, public("user")?))?;
    let port = crate::ports::free_port().map_err(io::Error::other)?;
    write(
        "ssh_config",
        format!(
            "Host down\nPort 1\nHost refused\nHostKeyAlias good\nIdentityFile {dir}/host\n\
             Host good\nHostKeyAlias good\nIdentityFile {dir}/user\nHost changed\nHostKeyAlias changed\n\
             Host *\nHostName {address}\nPort {port}\nUser root\nBatchMode yes\nIdentityAgent none\n\
             UserKnownHostsFile {dir}/known_hosts\nGlobalKnownHostsFile /dev/null\n"
        ),
    )?;
    // `ssh` ignores HOME, so a wrapper passes the configuration.
    write("ssh", format!("#!/bin/sh\nexec /usr/bin/ssh -F {dir}/ssh_config \"$@\"\n"))?;
    fs::set_permissions(home.join("ssh"), fs::Permissions::from_mode(0o755))?;
    symlink(binary(), home.join("swarmlite"))?;
    // Simulate a login script that prints a banner. Omit the banner for `docker` commands, because it would break the
    // `docker` CLI.
    let script = format!(
        "case $SSH_ORIGINAL_COMMAND in docker*) ;; *) printf 'Welcome\\nno newline' ;; esac\n\
         PATH='{}'\neval \"exec $SSH_ORIGINAL_COMMAND\"\n",
        search_path(home)
    );
    write("login", script)?;
    let login = match keys {
        // `ForceCommand` would override the command that limits a key to its grant.
        Some(keys) => format!("AuthorizedKeysFile {}", keys.display()),
        None => format!("AuthorizedKeysFile {dir}/user.pub\nForceCommand sh {dir}/login"),
    };
    write(
        "sshd_config",
        format!(
            "ListenAddress {address}:{port}\nHostKey {dir}/host\nStrictModes no\n\
             PidFile none\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nUsePAM yes\n\
             SetEnv HOME={dir}\n{login}\n"
        ),
    )?;
    fs::create_dir_all("/run/sshd")
}
