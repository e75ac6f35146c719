//! New servers for `node add` and `recover`: each has Docker Engine, restic and `sshd`, but no Swarmlite.
//!
//! A script stands in for systemd. The package tests cover the real one.

use crate::network::Network;
use crate::private_engine::PrivateEngine;
use crate::programs::{self, BackgroundProcess};
use crate::{Outcome, panics, wait};
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const SYSTEMCTL: &str = include_str!("../image/systemctl.sh");
/// Gives a host its own copies of the directories that an installation changes, and its own boot ID. The arguments are
/// the machine's directory and the stand-in for `systemctl`.
const PREPARE: &str = r#"
for dir in /etc /usr/local /var/lib /var/cache; do
    mkdir -p "$1/upper$dir" "$1/work$dir"
    mount -t overlay -o "lowerdir=$dir,upperdir=$1/upper$dir,workdir=$1/work$dir" machine $dir
done
rm -rf /var/lib/swarmlite /etc/swarmlite
cat /proc/sys/kernel/random/uuid >"$1/boot-id"
mount --bind "$1/boot-id" /proc/sys/kernel/random/boot_id
mkdir -p /run/sshd /run/systemd/system
mkdir -p /usr/local/sbin
printf %s "$2" >/usr/local/sbin/systemctl
chmod 755 /usr/local/sbin/systemctl
touch "$1/swarmlite.log"
ln -s "$1/swarmlite.log" /run/swarmlite.log
"#;

/// The home directory of a user who can log in to machines as root. It also has `swarmlite` and a wrapper of `ssh`.
pub struct Operator {
    home: TempDir,
}

/// A server. Dropping it is the loss of the server and of its disk.
pub struct Machine {
    /// The machine's engine.
    pub engine: PrivateEngine,
    /// The IP address.
    pub address: String,
    _sshd: BackgroundProcess,
    dir: TempDir,
}

// === impl Operator ===

impl Operator {
    /// Creates the keys and the configuration. `binary` becomes the command `swarmlite`.
    pub fn new(binary: &Path) -> Outcome<Operator> {
        let home = tempfile::tempdir().map_err(|error| error.to_string())?;
        for key in ["host", "user"] {
            let arguments = ["-q", "-t", "ed25519", "-N", "", "-f", key];
            programs::run(Command::new("ssh-keygen").args(arguments).current_dir(home.path()))?;
        }
        let (path, dir) = (|name: &str| home.path().join(name), home.path().display());
        let configure = || {
            fs::write(path("known_hosts"), format!("* {}", fs::read_to_string(path("host.pub"))?))?;
            let options = format!("-o BatchMode=yes -o IdentityAgent=none -o UserKnownHostsFile={dir}/known_hosts");
            fs::write(path("ssh"), format!("#!/bin/sh\nexec /usr/bin/ssh -F none -i {dir}/user {options} \"$@\"\n"))?;
            fs::set_permissions(path("ssh"), fs::Permissions::from_mode(0o755))?;
            symlink(std::path::absolute(binary)?, path("swarmlite"))
        };
        configure().map_err(|error| format!("failed to configure ssh: {error}"))?;
        Ok(Operator { home })
    }

    /// Returns the home directory.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns a command that runs a shell script as the user, in the home directory and on a host of the network.
    pub fn command(&self, network: &Network, host: usize, script: &str) -> Command {
        let search_path = format!("{}:{}", self.home().display(), std::env::var("PATH").unwrap_or_default());
        let mut command = network.command(host, Path::new("sh"));
        command.args(["-ec", script]).env_clear().env("PATH", search_path).env("HOME", self.home());
        command.current_dir(self.home());
        command
    }
}

// === impl Machine ===

impl Machine {
    /// Boots a machine on a host of the network, and waits until the operator can log in.
    pub async fn boot(network: &Network, host: usize, operator: &Operator) -> Outcome<Machine> {
        let dir = tempfile::Builder::new().prefix("sl-").tempdir().map_err(|error| error.to_string())?;
        let mut engine = PrivateEngine::new(host, dir.path().join("e"));
        engine.start(network)?;
        engine.wait_ready().await?;
        let mut prepare = engine.command(Path::new("sh"))?;
        programs::run(prepare.args(["-ec", PREPARE, "sh"]).arg(dir.path()).arg(SYSTEMCTL))?;
        let keys = operator.home().display();
        let options = [
            &format!("HostKey={keys}/host"),
            &format!("AuthorizedKeysFile={keys}/user.pub"),
            "StrictModes=no",
            "UsePAM=yes",
        ];
        let mut command = engine.command(Path::new("/usr/sbin/sshd"))?;
        command.args(["-Def", "/dev/null"]).args(options.iter().flat_map(|option| ["-o", option]));
        let sshd = BackgroundProcess::start("sshd", dir.path(), &mut command)?;
        wait::until_sync("sshd listens", Duration::from_secs(30), || {
            let log = sshd.log_tail();
            if log.contains("Server listening") { Ok(()) } else { Err(log) }
        })
        .await?;
        Ok(Machine { engine, address: network.address(host), _sshd: sshd, dir })
    }

    /// Returns the destination for `ssh`.
    pub fn destination(&self) -> String {
        format!("root@{}", self.address)
    }

    /// Returns the daemon's log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("swarmlite.log")).unwrap_or_default()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.engine.kill();
        panics::fail_on_drop(panics::check(&self.address, &self.log()));
    }
}
