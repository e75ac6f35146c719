//! The Debian package on a machine that has never seen the project: installed, upgraded, removed and purged.
//!
//! The machine is a Debian of its own (debootstrap) with systemd and Docker's engine, booted in a container. Needs root. Two packages
//! of the same program, the second with a newer revision, come in `SWARMLITE_TEST_PACKAGES`, with a colon between them.

#![allow(clippy::disallowed_methods)] // the real machine

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::say;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

const PACKAGES: &str = "SWARMLITE_TEST_PACKAGES";
/// What the machine has before the package comes, besides the essential packages.
const INCLUDED: &str = "--include=systemd-sysv,dbus,iproute2";
const ADDRESS: &str = "10.98.77.1";
const IMAGE: &str = "localhost/package-test:1";
/// In the shell of somebody who uses `docker` for the swarm.
const AS_CLIENT: &str = "export DOCKER_HOST=unix:///run/swarmlite.sock";
/// Longest wait for anything on the machine; a busy one takes a good part of it.
const PATIENCE: Duration = Duration::from_secs(120);

/// A booted Debian; shut down and removed when dropped.
struct Machine {
    root: PathBuf,
    container: Child,
    init: u32,
}

impl Machine {
    /// Makes a Debian and boots it. What the package will want is downloaded before: the machine has no way out.
    fn boot(root: PathBuf) -> Outcome<Machine> {
        say("debootstrap: a Debian that has never seen the project");
        let at = root.to_str().ok_or("a path that is no text")?;
        run(Command::new("debootstrap").args(["--variant=minbase", INCLUDED, &codename()?, at]))?;
        for line in
            ["apt-get update -q", "apt-get install -y -q --no-install-recommends --download-only docker.io nftables"]
        {
            run(Command::new("chroot").args([at, "sh", "-c", line]).env("DEBIAN_FRONTEND", "noninteractive"))?;
        }
        // An address that others could reach, and cgroups that its engine may write to, whenever it is switched on.
        let prepare = format!(
            "[Unit]\nDefaultDependencies=no\nBefore=sysinit.target\n[Service]\nType=oneshot\n\
             ExecStart=/bin/sh -c 'ip link set host0 up; ip addr add {ADDRESS}/24 dev host0; \
             for group in /sys/fs/cgroup /sys/fs/cgroup/*; do mount -o remount,rw,bind $group 2>/dev/null || true; done'\n"
        );
        fs::write(root.join("etc/systemd/system/prepare.service"), prepare)?;
        let wants = root.join("etc/systemd/system/sysinit.target.wants");
        fs::create_dir_all(&wants)?;
        std::os::unix::fs::symlink("../prepare.service", wants.join("prepare.service"))?;
        let mut machine = Machine { container: switched_on(&root)?, root, init: 0 };
        machine.comes_up()?;
        Ok(machine)
    }

    /// Switches it off and on.
    fn reboot(&mut self) -> Outcome<()> {
        self.sh("systemctl poweroff")?;
        until("the machine is down", || self.container.try_wait().ok().flatten())?;
        self.container = switched_on(&self.root)?;
        self.comes_up()
    }

    fn comes_up(&mut self) -> Outcome<()> {
        let children = format!("/proc/{0}/task/{0}/children", self.container.id());
        self.init = until("the container has a first process", || {
            fs::read_to_string(&children).ok().and_then(|pids| pids.split_whitespace().next()?.parse().ok())
        })?;
        self.until("systemd is up", "systemctl is-system-running | grep -E 'running|degraded'").map(drop)
    }

    /// Runs a line on the machine, as root, without a terminal and without an answer to any question.
    fn sh(&self, line: &str) -> Outcome<String> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init.to_string(), "--", "/bin/sh", "-ec", line]);
        run(command.env_clear().env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"))
    }

    fn until(&self, what: &str, line: &str) -> Outcome<String> {
        let mut said = String::new();
        let done = until(what, || self.sh(line).map_err(|error| said = error.to_string()).ok());
        done.map_err(|late| format!("{late}; the last time: {said}").into())
    }

    /// Installs one of the packages, as a user would.
    fn install(&self, package: &Path) -> Outcome<()> {
        let name = package.file_name().ok_or("a package without a name")?.to_string_lossy().into_owned();
        fs::copy(package, self.root.join("root").join(&name))?;
        self.sh(&format!("apt-get install -y -q --no-install-recommends /root/{name}")).map(drop)
    }

    /// An image made of nothing but a static busybox.
    fn make_image(&self) -> Outcome<()> {
        let busybox = ["/bin/busybox", "/usr/bin/busybox"].into_iter().find(|path| Path::new(path).exists());
        fs::create_dir_all(self.root.join("root/image/bin"))?;
        fs::copy(busybox.ok_or("no busybox: install busybox-static")?, self.root.join("root/image/bin/busybox"))?;
        self.sh("cd /root/image/bin && for name in sh sleep stat; do ln -s busybox $name; done")?;
        self.sh(&format!("tar -C /root/image -c . | docker import - {IMAGE}")).map(drop)
    }

    /// The container of the one task, once it runs.
    fn running_container(&self) -> Outcome<String> {
        let ps = "docker ps --quiet --no-trunc --filter name=web.1 | grep .";
        Ok(self.until("the service runs", ps)?.trim().to_owned())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // SIGRTMIN+3 is how one asks systemd to halt; the container's shell ends with it.
        let _gone = Command::new("kill").args(["-37", &self.init.to_string()]).status();
        let halted = until("the machine is down", || self.container.try_wait().ok().flatten());
        if halted.is_err() {
            let _gone = self.container.kill();
        }
        let _gone = self.container.wait();
        let _nothing_left = fs::remove_dir_all(&self.root);
    }
}

fn switched_on(root: &Path) -> Outcome<Child> {
    let log = File::options().create(true).append(true).open(root.with_extension("log"))?;
    let mut machine = Command::new("systemd-nspawn");
    machine.args(["--quiet", "--boot", "--console=pipe", "--register=no", "--keep-unit", "--network-veth"]);
    machine.args(["--capability=all", "--machine=slpackage", "--directory"]).arg(root);
    // Its engine makes containers of its own.
    machine.env("SYSTEMD_SECCOMP", "0").stdin(Stdio::null()).stderr(log.try_clone()?).stdout(log);
    machine
        .spawn()
        .map_err(|error| format!("cannot start systemd-nspawn (Debian's package systemd-container): {error}").into())
}

fn run(command: &mut Command) -> Outcome<String> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(said),
        false => {
            Err(format!("{command:?}: {}\n{said}{}", output.status, String::from_utf8_lossy(&output.stderr)).into())
        }
    }
}

fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> Outcome<T> {
    let begun = Instant::now();
    loop {
        if let Some(found) = look() {
            return Ok(found);
        }
        if begun.elapsed() > PATIENCE {
            return Err(format!("not within {PATIENCE:?}: {what}").into());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// What root types in the first example below a heading of the manual.
fn manual(page: &str, heading: &str) -> Outcome<Vec<String>> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page))?;
    let below = text.split_once(&format!("\n{heading}\n")).ok_or_else(|| format!("{page} has no {heading}"))?.1;
    let example = below.split("```").nth(1).ok_or_else(|| format!("no example is below {heading}"))?;
    let lines: Vec<String> = example.lines().filter_map(|line| Some(line.strip_prefix("# ")?.to_owned())).collect();
    if lines.is_empty() { Err(format!("root types nothing below {heading}").into()) } else { Ok(lines) }
}

/// The same Debian as this machine's.
fn codename() -> Outcome<String> {
    let release = fs::read_to_string("/etc/os-release")?;
    let name = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    Ok(name.ok_or("/etc/os-release names no release of Debian")?.trim_matches('"').to_owned())
}

fn packages() -> Outcome<String> {
    std::env::var(PACKAGES).map_err(|_| format!("{PACKAGES} is not set: run `cargo xtask test package`").into())
}

#[test]
fn the_docker_command_comes_along_on_debian_13() -> Outcome<()> {
    // Its docker.io only recommends the command.
    const ENGINE: &str = "26.1.5+dfsg1-9";
    let packages = packages()?;
    let (package, _) = packages.split_once(':').ok_or("two packages are needed")?;
    let depends = run(Command::new("dpkg-deb").args(["--field", package, "Depends"]))?;
    let choices = depends.split(',').find(|choices| choices.split('|').any(|name| name.trim() == "docker-cli"));
    let choices = choices.ok_or_else(|| format!("docker-cli is not among {depends}"))?;
    for versions in choices.split('|').filter_map(|choice| choice.trim().strip_prefix("docker.io")) {
        let versions = versions.trim_matches([' ', '(', ')']);
        let (relation, version) = versions.split_once(' ').ok_or("any docker.io would do instead of docker-cli")?;
        let compared = Command::new("dpkg").args(["--compare-versions", ENGINE, relation, version]).status()?;
        assert_eq!(compared.code(), Some(1), "docker.io {ENGINE} would do instead of docker-cli: {choices}");
    }
    Ok(())
}

// Promise: network-daemon
#[test]
fn it_is_installed_upgraded_removed_and_purged() -> Outcome<()> {
    let packages = packages()?;
    let (first, second) = packages.split_once(':').ok_or("two packages are needed")?;
    let directory = tempfile::Builder::new().prefix("swarmlite-package").tempdir()?;
    let mut machine = Machine::boot(directory.path().join("debian"))?;

    say("apt install: the engine comes along, the daemon runs, and a service too");
    machine.install(Path::new(first))?;
    machine.sh("systemctl is-active swarmlite.socket swarmlite.service docker.service")?;
    for unit in ["swarmlite", "swarmlite-network"] {
        // A child that is killed for want of memory takes nobody with it.
        machine.sh(&format!("systemctl show --property OOMPolicy --value {unit}.service | grep -x continue"))?;
    }
    assert_eq!(machine.sh("stat -c '%U %G %a' /run/swarmlite.sock")?.trim(), "root swarmlite 660");
    machine.make_image()?;
    machine.sh(&format!("swarmlite init --advertise-addr {ADDRESS}"))?;
    // As Traefik and Portainer are run: they find the API's socket where they want Docker's.
    let has = "--mount type=bind,source=/var/run/docker.sock,target=/run/docker.sock --secret password";
    machine.sh("echo x | swarmlite secret create password -")?;
    machine.sh(&format!("swarmlite service create --name web --no-resolve-image {has} {IMAGE} sleep 100000"))?;
    let container = machine.running_container()?;
    let seen_inside = format!("docker exec {container} stat -c %i /run/docker.sock");
    let socket = machine.sh("stat -c %i /run/swarmlite.sock")?;
    assert_eq!(machine.sh(&seen_inside)?, socket);

    say("an upgrade: another daemon, the same container, the same socket");
    let daemon = || machine.sh("systemctl show --property MainPID swarmlite.service");
    let before = daemon()?;
    machine.install(Path::new(second))?;
    assert_ne!(daemon()?, before, "the new program runs");
    machine.until(
        "the new daemon knows the service",
        "swarmlite service ls --format '{{.Name}} {{.Replicas}}' | grep 'web 1/1'",
    )?;
    assert_eq!(machine.running_container()?, container);
    assert_eq!((machine.sh("stat -c %i /run/swarmlite.sock")?, machine.sh(&seen_inside)?), (socket.clone(), socket));

    say(
        "switched off and on: the engine comes before the daemon, and what was on a network of the swarm is there again",
    );
    machine.sh("swarmlite network create --driver overlay --attachable front")?;
    machine.sh(&format!("docker run --detach --restart always --name plain --network front {IMAGE} sleep 100000"))?;
    machine.reboot()?;
    let started = "systemctl show --value --property ActiveEnterTimestampMonotonic docker.service";
    let waited = "systemctl show --value --property InactiveExitTimestampMonotonic docker.service";
    let seconds = machine.sh(&format!("echo $((($({started}) - $({waited})) / 1000000))"))?;
    assert!(seconds.trim().parse::<u64>()? < 30, "the engine needed {seconds} s to start");
    machine.running_container()?;
    machine.until("the container has its address", "docker inspect plain | grep '\"IPAddress\": \"10.0.1'")?;
    machine.sh("docker rm --force plain; swarmlite network rm front")?;

    say("a daemon that cannot start is tried again for as long as it takes, and the socket waits for it");
    // Masked, or the daemon's own unit would start it.
    machine.sh("systemctl mask --runtime --now docker.socket docker.service")?;
    machine.sh("systemctl restart --no-block swarmlite.service")?;
    machine
        .until("it was tried often", "test $(systemctl show --property NRestarts --value swarmlite.service) -ge 6")?;
    machine.sh("systemctl is-active swarmlite.socket")?;
    machine.sh("systemctl unmask --runtime docker.socket docker.service && systemctl start docker.service")?;
    machine.until("it is back by itself", "swarmlite service ls --quiet | grep .")?;
    let container = machine.running_container()?;

    say("apt remove: nothing runs, the data stays, and a new installation goes on from there");
    // A user's own container, for all that it has the labels of the task's.
    machine.sh(&format!("docker commit {container} copy && docker run --detach --name copy copy sleep 100000"))?;
    machine.sh(&format!("{AS_CLIENT}; apt-get remove -y -q swarmlite"))?;
    assert_eq!(machine.sh("docker ps --format '{{.Names}}'; pgrep -x swarmlite || true")?, "copy\n");
    machine.sh("test -d /var/lib/swarmlite")?;
    machine.install(Path::new(second))?;
    machine.until("the swarm is there again", "swarmlite service ls --quiet | grep .")?;
    machine.running_container()?;

    say("a node that starts over, as the manual says, has networks and published ports again");
    machine.sh("ls /run/swarmlite | grep .")?;
    let steps = manual("guides/recovery.md", "## Starting over")?.join("\n");
    machine.sh(&format!("{AS_CLIENT}\n{steps}"))?;
    assert_eq!(machine.sh("ls /run/swarmlite 2>/dev/null || true")?, "", "the old node's secrets");
    assert_eq!(machine.sh("docker ps --all --format '{{.Names}}'")?, "copy\n");
    machine.sh(&format!("swarmlite init --advertise-addr {ADDRESS}"))?;
    machine.sh("swarmlite network create --driver overlay front")?;
    let places = "--network front --publish 8080:80";
    machine.sh(&format!("swarmlite service create --name web --no-resolve-image {places} {IMAGE} sleep 100000"))?;
    machine.running_container()?;

    say("apt purge: nothing is left");
    machine.sh(&format!("{AS_CLIENT}; apt-get purge -y -q swarmlite"))?;
    assert_eq!(machine.sh("docker ps --all --format '{{.Names}}'; pgrep -x swarmlite || true")?, "copy\n");
    let left =
        "ls -d /var/lib/swarmlite /etc/swarmlite /run/swarmlite* /etc/systemd/system/*swarmlite* 2>/dev/null || true";
    assert_eq!(machine.sh(left)?, "");
    Ok(())
}
