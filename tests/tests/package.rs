//! Installs, upgrades, removes and purges the Debian package on a clean host.
//!
//! The host is a fresh Debian (debootstrap) with systemd and Docker Engine, booted in a container. The test needs root.
//! `SWARMLITE_TEST_PACKAGES` holds the paths of two packages, separated by a colon. Both contain the same binary, but
//! the second has a newer Debian revision.

#![allow(clippy::disallowed_methods)] // uses real processes and time

#[path = "package/migrate.rs"]
mod migrate;
#[path = "package/node_add.rs"]
mod node_add;

use rustix::process::Pid;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::panics;
use tempfile::TempDir;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

const ENV_PACKAGES: &str = "SWARMLITE_TEST_PACKAGES";
/// The packages to install in addition to the essential ones.
const EXTRA_PACKAGES: &str = "--include=systemd-sysv,dbus,iproute2,openssh-server,sudo,tcsh";
const ADDRESS: &str = "10.98.77.1";
const IMAGE: &str = "localhost/package-test:1";
/// Points `docker` at the swarm, as a user's shell would.
const SET_DOCKER_HOST: &str = "export DOCKER_HOST=unix:///run/swarmlite.sock";
/// The timeout for any step. It is long because steps are slow on a busy host.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A booted Debian system, which is shut down and removed on drop.
struct DebianHost {
    root: PathBuf,
    container: Child,
    /// The init process, while the system is booted.
    init: Option<Pid>,
}

/// Returns a directory whose `debian` subdirectory is a clean Debian system. Tests that run at the same time share it.
/// The Docker Engine and nftables packages are downloaded in advance, because the booted system has no internet access.
/// The tests install them later.
fn clean_system() -> Outcome<Arc<TempDir>> {
    static SHARED: Mutex<Weak<TempDir>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock().map_err(|error| error.to_string())?;
    if let Some(directory) = shared.upgrade() {
        return Ok(directory);
    }
    log_step("debootstrap: create a clean Debian system");
    let directory = Arc::new(tempfile::Builder::new().prefix("swarmlite-package").tempdir()?);
    let root = directory.path().join("debian");
    run(Command::new("debootstrap").args(["--variant=minbase", EXTRA_PACKAGES, &codename()?]).arg(&root))?;
    let download = "apt-get update -q && \
        apt-get install -y -q --no-install-recommends --download-only docker.io nftables ca-certificates apparmor";
    run(Command::new("chroot").arg(&root).args(["sh", "-c", download]).env("DEBIAN_FRONTEND", "noninteractive"))?;
    *shared = Arc::downgrade(&directory);
    Ok(directory)
}

impl DebianHost {
    /// Boots a copy of the [`clean_system`]. `name` is the host name, and must be unique among the tests.
    fn boot(clean: &TempDir, name: &str) -> Outcome<DebianHost> {
        let root = clean.path().join(name);
        run(Command::new("cp").arg("--archive").arg(clean.path().join("debian")).arg(&root))?;
        fs::write(root.join("etc/hostname"), name)?;
        // On every boot, configure a routable address and make the cgroups writable for the engine.
        let prepare = format!(
            "[Unit]\nDefaultDependencies=no\nBefore=sysinit.target\n[Service]\nType=oneshot\n\
             ExecStart=/bin/sh -c 'ip link set host0 up; ip addr add {ADDRESS}/24 dev host0; \
             for group in /sys/fs/cgroup /sys/fs/cgroup/*; do mount -o remount,rw,bind $group 2>/dev/null || true; done'\n"
        );
        fs::write(root.join("etc/systemd/system/prepare.service"), prepare)?;
        let wants = root.join("etc/systemd/system/sysinit.target.wants");
        fs::create_dir_all(&wants)?;
        std::os::unix::fs::symlink("../prepare.service", wants.join("prepare.service"))?;
        let mut host = DebianHost { container: start_container(&root)?, root, init: None };
        host.wait_booted()?;
        Ok(host)
    }

    /// Powers the system off and boots it again.
    fn reboot(&mut self) -> Outcome<()> {
        self.check_for_panics()?;
        self.sh("systemctl poweroff")?;
        until("the host has shut down", || self.container.try_wait().ok().flatten())?;
        self.init = None;
        self.container = start_container(&self.root)?;
        self.wait_booted()
    }

    fn wait_booted(&mut self) -> Outcome<()> {
        let children = format!("/proc/{0}/task/{0}/children", self.container.id());
        // Find init by name, because the first child of systemd-nspawn is a short-lived helper.
        let is_init =
            |pid: &&str| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "systemd\n");
        self.init = Some(until("the container has an init process", || {
            Pid::from_raw(fs::read_to_string(&children).ok()?.split_whitespace().find(is_init)?.parse().ok()?)
        })?);
        self.until("systemd is up", "systemctl is-system-running | grep -E 'running|degraded'").map(drop)
    }

    /// Returns the ID of the init process.
    fn init(&self) -> Outcome<String> {
        Ok(self.init.ok_or("the host has not booted")?.as_raw_nonzero().to_string())
    }

    /// Fails if a Swarmlite process has panicked.
    fn check_for_panics(&self) -> Result<(), String> {
        // A host that is down has no journal to read.
        let log = self.sh("journalctl --identifier=swarmlite --output=cat").unwrap_or_default();
        panics::check(&self.root.display().to_string(), &log)
    }

    /// Runs a shell command on the host as root, without a terminal or standard input.
    fn sh(&self, line: &str) -> Outcome<String> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init()?, "--", "/bin/sh", "-ec", line]);
        run(command.env_clear().env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"))
    }

    fn until(&self, condition: &str, line: &str) -> Outcome<String> {
        let mut last_error = String::new();
        let done = until(condition, || self.sh(line).map_err(|error| last_error = error.to_string()).ok());
        done.map_err(|timeout| format!("{timeout}; last error: {last_error}").into())
    }

    /// Installs one of the packages, as a user would.
    fn install(&self, package: &Path) -> Outcome<()> {
        let name = package.file_name().ok_or("the package path has no file name")?.to_string_lossy().into_owned();
        fs::copy(package, self.root.join("root").join(&name))?;
        self.sh(&format!("apt-get install -y -q --no-install-recommends /root/{name}")).map(drop)
    }

    /// Imports an image that contains only a static busybox.
    fn make_image(&self) -> Outcome<()> {
        let busybox = ["/bin/busybox", "/usr/bin/busybox"].into_iter().find(|path| Path::new(path).exists());
        fs::create_dir_all(self.root.join("root/image/bin"))?;
        fs::copy(busybox.ok_or("no busybox: install busybox-static")?, self.root.join("root/image/bin/busybox"))?;
        self.sh("cd /root/image/bin && for name in sh sleep stat; do ln -s busybox $name; done")?;
        self.sh(&format!("tar -C /root/image -c . | docker import - {IMAGE}")).map(drop)
    }

    /// Waits for the only task's container, and returns its ID.
    fn running_container(&self) -> Outcome<String> {
        let ps = "docker ps --quiet --no-trunc --filter name=web.1 | grep .";
        Ok(self.until("the service runs", ps)?.trim().to_owned())
    }
}

impl Drop for DebianHost {
    fn drop(&mut self) {
        // The ID of an init process that has ended may belong to another process.
        self.init.take_if(|_| !matches!(self.container.try_wait(), Ok(None)));
        let checked = self.check_for_panics();
        let halted = self.init().and_then(|init| {
            // SIGRTMIN+3 makes systemd halt, which also ends the container.
            run(Command::new("kill").args(["-37", &init]))?;
            until("the host has shut down", || self.container.try_wait().ok().flatten())
        });
        if halted.is_err() {
            let _gone = self.container.kill();
        }
        let _gone = self.container.wait();
        remove_cgroups(&self.root);
        let _nothing_left = fs::remove_dir_all(&self.root);
        panics::fail_on_drop(checked);
    }
}

/// Returns the paths of a host's cgroups, which are children of this process's cgroups. Each host needs its own,
/// because systemd uses cgroups to track processes and cannot restart units reliably if hosts share them.
fn cgroups(root: &Path) -> Vec<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let name = format!("{}-{}", root.file_name().unwrap_or_default().display(), std::process::id());
    let hierarchies = [("", "::"), ("/unified", "::"), ("/systemd", ":name=systemd:")];
    let parents = hierarchies.into_iter().filter_map(|(mount, controllers)| {
        let (_, path) = own.lines().find_map(|line| line.split_once(controllers))?;
        Some(PathBuf::from(format!("/sys/fs/cgroup{mount}{path}")))
    });
    parents.filter(|parent| parent.join("cgroup.procs").exists()).map(|parent| parent.join(&name)).collect()
}

fn remove_cgroups(root: &Path) {
    cgroups(root).iter().for_each(|cgroup| swarmlite_tests::private_engine::remove_cgroup(cgroup));
}

fn start_container(root: &Path) -> Outcome<Child> {
    remove_cgroups(root);
    let log = File::options().create(true).append(true).open(root.with_extension("log"))?;
    let mut host = Command::new("sh");
    let enter = r#"while [ "$1" != -- ]; do mkdir -p "$1"; echo $$ >"$1/cgroup.procs"; shift; done; shift"#;
    host.args(["-ec", &format!("{enter}; exec systemd-nspawn \"$@\""), "sh"]).args(cgroups(root)).arg("--");
    host.args(["--quiet", "--boot", "--console=pipe", "--register=no", "--keep-unit", "--network-veth"]);
    host.args(["--capability=all", "--directory"]).arg(root);
    // The engine inside must be able to create containers.
    host.env("SYSTEMD_SECCOMP", "0").stdin(Stdio::null()).stderr(log.try_clone()?).stdout(log);
    host.spawn()
        .map_err(|error| format!("failed to start systemd-nspawn (Debian package systemd-container): {error}").into())
}

fn run(command: &mut Command) -> Outcome<String> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(stdout),
        false => {
            Err(format!("{command:?}: {}\n{stdout}{}", output.status, String::from_utf8_lossy(&output.stderr)).into())
        }
    }
}

fn until<T>(condition: &str, mut check: impl FnMut() -> Option<T>) -> Outcome<T> {
    let started = Instant::now();
    loop {
        if let Some(found) = check() {
            return Ok(found);
        }
        if started.elapsed() > TIMEOUT {
            return Err(format!("timed out after {TIMEOUT:?}: {condition}").into());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Returns the commands in the first code block under `heading` in `docs/<page>`. Only lines with a root prompt (`# `)
/// are included.
fn manual_commands(page: &str, heading: &str) -> Outcome<Vec<String>> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page))?;
    let below = text.split_once(&format!("\n{heading}\n")).ok_or_else(|| format!("{page} has no {heading}"))?.1;
    let example = below.split("```").nth(1).ok_or_else(|| format!("there is no example under {heading}"))?;
    let lines: Vec<String> = example.lines().filter_map(|line| Some(line.strip_prefix("# ")?.to_owned())).collect();
    if lines.is_empty() { Err(format!("the example under {heading} has no root commands").into()) } else { Ok(lines) }
}

/// Returns the codename of this host's Debian release.
fn codename() -> Outcome<String> {
    let release = fs::read_to_string("/etc/os-release")?;
    let name = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    Ok(name.ok_or("/etc/os-release has no VERSION_CODENAME")?.trim_matches('"').to_owned())
}

fn packages() -> Outcome<String> {
    std::env::var(ENV_PACKAGES).map_err(|_| format!("{ENV_PACKAGES} is not set: run `cargo xtask test package`").into())
}

#[test]
#[ignore = "requires the packages that `cargo xtask test package` builds"]
fn package_depends_on_docker_cli_on_debian_13() -> Outcome<()> {
    // Debian 13's version of `docker.io`, which recommends `docker-cli` but does not depend on it.
    const ENGINE: &str = "26.1.5+dfsg1-9";
    let packages = packages()?;
    let (package, _) = packages.split_once(':').ok_or("two packages are needed")?;
    let depends = run(Command::new("dpkg-deb").args(["--field", package, "Depends"]))?;
    let choices = depends.split(',').find(|choices| choices.split('|').any(|name| name.trim() == "docker-cli"));
    let choices = choices.ok_or_else(|| format!("docker-cli is not among {depends}"))?;
    for versions in choices.split('|').filter_map(|choice| choice.trim().strip_prefix("docker.io")) {
        let versions = versions.trim_matches([' ', '(', ')']);
        let (relation, version) =
            versions.split_once(' ').ok_or("any version of docker.io satisfies the dependency on docker-cli")?;
        let compared = Command::new("dpkg").args(["--compare-versions", ENGINE, relation, version]).status()?;
        assert_eq!(compared.code(), Some(1), "docker.io {ENGINE} satisfies the dependency on docker-cli: {choices}");
    }
    Ok(())
}

// Promise: network-daemon
#[test]
#[ignore = "requires root"]
fn package_installs_upgrades_removes_and_purges() -> Outcome<()> {
    let packages = packages()?;
    let (first, second) = packages.split_once(':').ok_or("two packages are needed")?;
    let clean = clean_system()?;
    let mut host = DebianHost::boot(&clean, "slpackage")?;

    log_step("apt install: the engine is installed, and the daemon runs a service");
    host.install(Path::new(first))?;
    host.sh("systemctl is-active swarmlite.socket swarmlite.service docker.service")?;
    for unit in ["swarmlite", "swarmlite-network"] {
        // An OOM kill of a child process must not stop the whole unit.
        host.sh(&format!("systemctl show --property OOMPolicy --value {unit}.service | grep -x continue"))?;
    }
    assert_eq!(host.sh("stat -c '%U %G %a' /run/swarmlite.sock")?.trim(), "root swarmlite 660");
    host.make_image()?;
    host.sh(&format!("swarmlite init --advertise-addr {ADDRESS}"))?;
    // Mount Docker's socket as Traefik and Portainer do. The container must get the swarm's API socket instead.
    let mounts = "--mount type=bind,source=/var/run/docker.sock,target=/run/docker.sock --secret password";
    host.sh("echo x | swarmlite secret create password -")?;
    host.sh(&format!("swarmlite service create --name web --no-resolve-image {mounts} {IMAGE} sleep 100000"))?;
    let container = host.running_container()?;
    let inode_in_container = format!("docker exec {container} stat -c %i /run/docker.sock");
    let socket = host.sh("stat -c %i /run/swarmlite.sock")?;
    assert_eq!(host.sh(&inode_in_container)?, socket);

    log_step("upgrade: the daemon restarts, and the container and socket stay the same");
    let daemon = || host.sh("systemctl show --property MainPID swarmlite.service");
    let before = daemon()?;
    host.install(Path::new(second))?;
    assert_ne!(daemon()?, before, "the upgrade should restart the daemon");
    host.until(
        "the new daemon knows the service",
        "swarmlite service ls --format '{{.Name}} {{.Replicas}}' | grep 'web 1/1'",
    )?;
    assert_eq!(host.running_container()?, container);
    assert_eq!((host.sh("stat -c %i /run/swarmlite.sock")?, host.sh(&inode_in_container)?), (socket.clone(), socket));

    log_step("reboot: the engine starts before the daemon, and containers on swarm networks come back");
    host.sh("swarmlite network create --driver overlay --attachable front")?;
    host.sh(&format!("docker run --detach --restart always --name plain --network front {IMAGE} sleep 100000"))?;
    host.reboot()?;
    let started = "systemctl show --value --property ActiveEnterTimestampMonotonic docker.service";
    let waited = "systemctl show --value --property InactiveExitTimestampMonotonic docker.service";
    let seconds = host.sh(&format!("echo $((($({started}) - $({waited})) / 1000000))"))?;
    assert!(seconds.trim().parse::<u64>()? < 30, "the engine needed {seconds} s to start");
    host.running_container()?;
    host.until("the container has its address", "docker inspect plain | grep '\"IPAddress\": \"10.208.1'")?;
    host.sh("docker rm --force plain; swarmlite network rm front")?;

    log_step("a daemon that cannot start is retried indefinitely, and its socket stays open");
    // Stop the engine so that the daemon cannot start. Also mask it, or systemd would start it again as a dependency of
    // the daemon.
    host.sh("systemctl mask --runtime --now docker.socket docker.service")?;
    host.sh("systemctl restart --no-block swarmlite.service")?;
    host.until(
        "the daemon was restarted six times",
        "test $(systemctl show --property NRestarts --value swarmlite.service) -ge 6",
    )?;
    host.sh("systemctl is-active swarmlite.socket")?;
    host.sh("systemctl unmask --runtime docker.socket docker.service && systemctl start docker.service")?;
    host.until("the daemon recovers automatically", "swarmlite service ls --quiet | grep .")?;
    let container = host.running_container()?;

    log_step("apt remove: all processes stop, the data stays, and a reinstall resumes the swarm");
    // Start a standalone container that inherits the task's labels through `docker commit`. Removing the package must
    // leave this container running.
    host.sh(&format!("docker commit {container} copy && docker run --detach --name copy copy sleep 100000"))?;
    host.sh(&format!("{SET_DOCKER_HOST}; apt-get remove -y -q swarmlite"))?;
    assert_eq!(host.sh("docker ps --format '{{.Names}}'; pgrep -x swarmlite || true")?, "copy\n");
    host.sh("test -d /var/lib/swarmlite")?;
    host.install(Path::new(second))?;
    host.until("the swarm is resumed", "swarmlite service ls --quiet | grep .")?;
    host.running_container()?;

    log_step("a node that is reset as the manual describes has working networks and published ports");
    host.sh("ls /run/swarmlite | grep .")?;
    let steps = manual_commands("guides/recovery.md", "## Starting over")?.join("\n");
    host.sh(&format!("{SET_DOCKER_HOST}\n{steps}"))?;
    assert_eq!(host.sh("ls /run/swarmlite 2>/dev/null || true")?, "", "the old node's secrets should be removed");
    assert_eq!(host.sh("docker ps --all --format '{{.Names}}'")?, "copy\n");
    host.sh(&format!("swarmlite init --advertise-addr {ADDRESS}"))?;
    host.sh("swarmlite network create --driver overlay front")?;
    let network_flags = "--network front --publish 8080:80";
    host.sh(&format!("swarmlite service create --name web --no-resolve-image {network_flags} {IMAGE} sleep 100000"))?;
    host.running_container()?;

    log_step("apt purge: nothing is left");
    // This container stands in for a volume keeper, which has none of a task's labels.
    // The second one has only inherited the label, as after a `docker commit`.
    for name in ["swarmlite-keeper.data.node", "keeper-copy"] {
        let flags = "--label com.swarmlite.keeper-of=node --stop-signal KILL";
        host.sh(&format!("docker run --detach --name {name} {flags} {IMAGE} sleep 100000"))?;
    }
    host.sh(&format!("{SET_DOCKER_HOST}; apt-get purge -y -q swarmlite"))?;
    assert_eq!(host.sh("docker ps --all --format '{{.Names}}'; pgrep -x swarmlite || true")?, "keeper-copy\ncopy\n");
    let left =
        "ls -d /var/lib/swarmlite /etc/swarmlite /run/swarmlite* /etc/systemd/system/*swarmlite* 2>/dev/null || true";
    assert_eq!(host.sh(left)?, "");
    Ok(())
}
