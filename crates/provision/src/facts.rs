//! Preflight checks for installing Swarmlite on a remote machine. `scripts/inspect.sh` runs on the machine and prints
//! `key=value` lines, which this module parses into [`Facts`].

use crate::compose_projects::ComposeProjects;
use crate::software::{Kind, Software, major_minor};
use docker_api::SwarmInfo;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// The largest accepted difference between two clocks. If the clocks differ by more, encrypted networks drop messages.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(120);
/// The free space that the installation of Docker Engine needs.
const ENGINE_BYTES: u64 = 1 << 30;
/// The free space that must remain after the installation.
const SPARE_BYTES: u64 = 256 << 20;
/// The default ports for the control plane, gossip and the data path.
const PORTS: [&str; 4] = ["2377/tcp", "7946/udp", "4789/udp", "4790/udp"];

/// The state of a machine.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// The output of `uname -m`.
    pub(crate) architecture: String,
    /// The output of `uname -n`, which becomes the name of the node.
    pub(crate) hostname: String,
    glibc: Option<(u32, u32)>,
    /// The kernel's boot ID, used to identify the machine. Unlike `/etc/machine-id`, it differs between machines that
    /// were cloned from one disk image.
    pub(crate) boot_id: String,
    /// The programs and features that are present.
    present: BTreeSet<String>,
    /// The directories for programs and units that are read-only.
    read_only: BTreeSet<String>,
    /// The free space on the fullest of the file systems that the installation writes to.
    free_bytes: Option<u64>,
    /// The global addresses with their interfaces, in the kernel's order.
    pub(crate) addresses: Vec<(String, IpAddr)>,
    /// The subnets to which the machine has IPv4 routes, in CIDR form.
    pub(crate) routes: Vec<String>,
    /// The ports in use, such as `22/tcp`.
    ports: BTreeSet<String>,
    /// Docker Engine's version and its swarm mode state. `None` if the engine does not respond.
    engine: Option<(String, String)>,
    /// The Compose projects that have containers or volumes.
    pub(crate) compose_projects: ComposeProjects,
    /// The name of the SSH user, if that user lacks access to the API socket. Root and the socket's group have access.
    pub(crate) user_without_access: Option<String>,
    /// The status of the Swarmlite daemon, if it responds.
    pub(crate) swarm: Option<SwarmInfo>,
    /// The daemon's process ID, if it is running.
    pub(crate) daemon_pid: Option<u32>,
    /// The version of the running daemon, or an empty string if it is unknown.
    pub(crate) release: String,
    /// The checksums of the running daemon's binary and of the package that it came from.
    running: Vec<String>,
    /// The difference between the machine's clock and the local one.
    clock_skew: Duration,
    /// Whether the checks are for `migrate`, whose errors need different advice.
    pub(crate) is_migrating: bool,
}

impl Facts {
    /// Parses the script's output, which arrived at the Unix time `now`. Ignores other lines, such as a login message.
    pub(crate) fn parse(output: &str, now: Duration) -> Facts {
        let mut facts = Facts::default();
        for (key, value) in output.lines().filter_map(|line| line.split_once('=')) {
            let (first, second) = value.split_once(' ').unwrap_or((value, ""));
            match key {
                "architecture" => facts.architecture = value.into(),
                "hostname" => facts.hostname = value.into(),
                "libc" => facts.glibc = major_minor(second),
                "boot-id" => facts.boot_id = value.into(),
                "has" => facts.present.extend([value.to_owned()]),
                "read-only" => facts.read_only.extend([value.to_owned()]),
                "free-kib" => {
                    let bytes = value.parse().ok().map(|kib: u64| kib.saturating_mul(1024));
                    facts.free_bytes = facts.free_bytes.into_iter().chain(bytes).min();
                }
                "address" => {
                    let address = second.split('/').next().and_then(|address| address.parse().ok());
                    facts.addresses.extend(address.map(|address| (first.to_owned(), address)));
                }
                "route" => facts.routes.push(value.into()),
                "port" => facts.ports.extend([value.to_owned()]),
                "engine" if !first.is_empty() => facts.engine = Some((first.into(), second.into())),
                "compose" => facts.compose_projects.add(value),
                "user-without-access" => facts.user_without_access = Some(value.into()),
                "swarm" => facts.swarm = serde_json::from_slice(value.as_bytes()).ok(),
                "daemon-pid" => facts.daemon_pid = value.parse().ok(),
                "release" => facts.release = second.into(),
                "running" => facts.running.push(value.into()),
                "time" => facts.clock_skew = Duration::from_secs(value.parse().unwrap_or(0)).abs_diff(now),
                _ => {}
            }
        }
        facts
    }

    /// Returns the facts as they will be once the engine has left its Docker swarm.
    pub(crate) fn without_docker_swarm(mut self) -> Facts {
        self.is_migrating = true;
        self.engine.iter_mut().for_each(|(_, swarm_mode)| swarm_mode.clear());
        self.ports.retain(|port| !matches!(port.as_str(), "2377/tcp" | "7946/udp" | "4789/udp"));
        self
    }

    /// Returns whether the script reported `has=NAME`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.present.contains(name)
    }

    /// Returns the daemon's report if the machine is an active member of a swarm.
    pub(crate) fn membership(&self) -> Option<&SwarmInfo> {
        self.swarm.as_ref().filter(|swarm| swarm.local_node_state == "active")
    }

    /// Returns whether Docker Engine is running, and its CLI and nftables are installed.
    pub(crate) fn has_prerequisites(&self) -> bool {
        self.engine.is_some() && self.has("nft")
    }

    /// Returns the kind of package that Swarmlite was installed from, or [`Kind::Binary`] if there is no package.
    pub(crate) fn installed_kind(&self) -> Kind {
        match (self.has("package"), self.has("rpm-package")) {
            (true, _) => Kind::Deb,
            (false, true) => Kind::Rpm,
            (false, false) => Kind::Binary,
        }
    }

    /// Returns whether the running daemon was installed from one of the binaries or packages in `software`.
    pub(crate) fn runs(&self, software: &[Software]) -> bool {
        software.iter().any(|software| self.running.contains(&software.checksum))
    }

    /// Returns the reasons why the machine cannot be set up, or why its membership is unclear.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.has("musl") {
            return vec!["its C library is musl, but a node needs glibc: use another distribution".into()];
        }
        if !self.has("systemd") {
            let advice = if self.is_migrating {
                "use `swarmlite migrate export` instead"
            } else {
                "install or upgrade Swarmlite manually"
            };
            return vec![format!("the system does not run systemd: {advice}")];
        }
        if !self.has("ip") {
            problems.push("the `ip` command is missing: install the package iproute2 or iproute".into());
        }
        match self.swarm.as_ref().map(|swarm| swarm.local_node_state.as_str()) {
            None if self.has("state") => problems
                .push("it is in a swarm, but its daemon does not respond: see `journalctl -u swarmlite` on it".into()),
            None | Some("inactive") => problems.extend(self.obstacles_to_joining()),
            Some("active") => {}
            Some("locked") => problems.push("it is a locked manager: run `swarmlite swarm unlock` on it".into()),
            Some(state) => problems.push(format!(
                "its swarm state is {state:?}: see `swarmlite info` on it, or reset it with `swarmlite swarm leave`"
            )),
        }
        problems
    }

    fn obstacles_to_joining(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.clock_skew > MAX_CLOCK_SKEW {
            let seconds = self.clock_skew.as_secs();
            problems.push(format!("its clock differs from this computer's by {seconds} s: synchronize both with NTP"));
        }
        // The setup scripts cannot find the binaries of a Docker snap. They would install a second engine, which would
        // compete for the same socket.
        if self.has("docker-snap") && !self.has("dockerd") {
            problems.push("its Docker Engine is a snap: replace it with the package docker.io".into());
        }
        problems.extend(self.obstacle_to_prerequisites());
        if self.has("no-modules-package") {
            problems.push(
                "Docker Engine needs kernel-modules-extra, which no repository has for the running kernel: run \
                 `dnf install kernel-modules-extra` on it, and reboot it into the new kernel"
                    .into(),
            );
        }
        if let Some((version, swarm_mode)) = &self.engine {
            if !matches!(swarm_mode.as_str(), "" | "inactive") {
                problems.push(
                    "its Docker Engine is in swarm mode: use `swarmlite migrate`, or run `docker swarm leave` on it \
                     (if it is a manager, demote it first or add --force)"
                        .into(),
                );
            }
            let release = version.split(['+', '-']).next().unwrap_or_default();
            if major_minor(release).is_some_and(|v| v < (20, 10)) || matches!(release, "29.0.0" | "29.0.1" | "29.0.2") {
                let minimum = if release.starts_with("29.") { "29.0.3" } else { "20.10" };
                problems.push(format!("Docker Engine {version} is not supported: upgrade it to {minimum} or later"));
            }
        }
        let in_use: Vec<&str> = PORTS.into_iter().filter(|port| self.ports.contains(*port)).collect();
        if !in_use.is_empty() {
            problems.push(format!("another program uses {}: find it with `ss -ltunp`, and stop it", in_use.join(", ")));
        }
        problems
    }

    /// Returns why the missing prerequisites cannot be installed.
    fn obstacle_to_prerequisites(&self) -> Option<String> {
        if self.has("podman-docker") {
            return Some("its `docker` command is Podman, not Docker Engine: remove the package podman-docker".into());
        }
        let has_engine = self.engine.is_some() || (self.has("dockerd") && self.has("docker"));
        let missing = match (has_engine, self.has("nft")) {
            (true, true) => return None,
            (true, false) => "nftables",
            (false, true) => "Docker Engine with its CLI",
            (false, false) => "nftables and Docker Engine with its CLI",
        };
        if !self.has("apt") && !self.has("dnf") {
            Some(format!("it has neither apt nor dnf: install {missing} manually"))
        } else if self.read_only.contains("/usr/bin") {
            Some(format!("/usr is read-only: add {missing} to the system's image"))
        } else if !has_engine && self.has("no-engine-package") {
            Some(
                "Docker Engine is missing, and none of its repositories has it: add Docker's repository for docker-ce \
                 (https://docs.docker.com/engine/install/)"
                    .into(),
            )
        } else {
            None
        }
    }

    /// Returns the file that suits the machine best, or the problem with the closest match.
    pub(crate) fn select<'a>(&self, software: &'a [Software]) -> Result<&'a Software, String> {
        let architecture = &self.architecture;
        let candidates = software.iter().filter(|software| software.architecture == architecture.as_str());
        // Prefer a package if Swarmlite was installed from a package, and a binary otherwise.
        let best = candidates.min_by_key(|file| (self.mismatch(file).is_some(), file.kind != self.installed_kind()));
        let best = best.ok_or_else(|| {
            format!("its architecture is {architecture}: pass a build for it with --package, or use --release")
        })?;
        self.mismatch(best).map_or(Ok(best), Err)
    }

    /// Returns why a file of the machine's architecture does not suit it.
    fn mismatch(&self, software: &Software) -> Option<String> {
        // A static binary needs only a 64-bit kernel.
        if self.has("32-bit") && (software.kind != Kind::Binary || software.glibc.is_some()) {
            return Some("its kernel is 64-bit, but its system is 32-bit: install the 64-bit system".into());
        }
        let (problem, remedy) = match (self.installed_kind(), software.kind) {
            (Kind::Binary, Kind::Binary) => {
                let (major, minor) = software.glibc.filter(|_| self.glibc < software.glibc)?;
                return Some(format!(
                    "the binary needs glibc {major}.{minor} or later: pass a build for this system with --package"
                ));
            }
            (Kind::Deb, Kind::Deb) | (Kind::Rpm, Kind::Rpm) => return None,
            (Kind::Deb, _) => ("Swarmlite is installed from a Debian package", "a .deb file"),
            (Kind::Rpm, _) => ("Swarmlite is installed from an RPM package", "an .rpm file"),
            (Kind::Binary, _) if self.has("swarmlite") => {
                ("Swarmlite is installed as a binary, which a package would not replace", "a binary")
            }
            (Kind::Binary, Kind::Deb) if !self.has("apt") => ("it does not use Debian packages", "a binary"),
            (Kind::Binary, Kind::Rpm) if self.has("apt") || !self.has("rpm") => {
                ("it does not use RPM packages", "a binary")
            }
            (Kind::Binary, _) => return None,
        };
        Some(format!("{problem}: pass {remedy} with --package, or use --release"))
    }

    /// Chooses the file to install on the machine, and checks that it can be installed.
    pub(crate) fn choose<'a>(&self, software: &'a [Software]) -> Result<&'a Software, String> {
        let chosen = self.select(software)?;
        let is_package = chosen.kind != Kind::Binary;
        let directories = [if is_package { "/usr/bin" } else { "/usr/local/bin" }, "/etc/systemd/system"];
        if let Some(directory) = directories.into_iter().find(|directory| self.read_only.contains(*directory)) {
            return Err(format!(
                "{directory} is read-only: make it writable, or add Swarmlite to the system's image or configuration"
            ));
        }
        // Allow five times a package's size, to hold both the uploaded file and its unpacked contents.
        let own_bytes = chosen.content.len() as u64 * if is_package { 5 } else { 1 };
        let needed = SPARE_BYTES + own_bytes + if self.has("dockerd") { 0 } else { ENGINE_BYTES };
        match self.free_bytes.filter(|free| *free < needed) {
            Some(free) => Err(format!(
                "it has {} MiB of free disk space, but needs {} MiB: see `df -h /usr /var/lib /var/cache` on it",
                free >> 20,
                needed >> 20
            )),
            None => Ok(chosen),
        }
    }
}

#[cfg(test)]
impl Facts {
    /// Returns the facts of a fresh Debian machine. `lines` is appended to the simulated script output.
    pub(crate) fn sample(lines: &str) -> Facts {
        let fresh = "Welcome\nhas=apt\narchitecture=x86_64\nlibc=glibc 2.36\nhas=systemd\nhas=ip\n\
                     free-kib=9000000\nport=22/tcp\ntime=1000";
        Facts::parse(&format!("{fresh}\n{lines}"), Duration::from_secs(1001))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suitable_machines_have_no_problems() {
        let member = "has=state\nport=2377/tcp\nswarm={\"LocalNodeState\":\"active\"}";
        for lines in ["", "read-only=/usr/local/bin", "engine=20.10.24+dfsg1 inactive", "engine= ", "swarm=", member] {
            assert_eq!(Facts::sample(lines).problems(), [""; 0], "{lines}");
        }
    }

    #[test]
    fn each_problem_is_named() {
        for (lines, want) in [
            ("has=musl", "is musl"),
            ("has=docker\nhas=podman-docker", "remove the package podman-docker"),
            ("has=no-engine-package", "add Docker's repository"),
            ("has=no-modules-package", "dnf install kernel-modules-extra"),
            ("read-only=/usr/bin", "/usr is read-only"),
            ("time=700", "by 301 s"),
            ("port=4789/udp\nport=2377/tcp\nport=7946/tcp", "uses 2377/tcp, 4789/udp:"),
            ("engine=28.2.2 active", "in swarm mode"),
            ("has=docker-snap", "is a snap"),
            ("engine=19.03.8 inactive", "19.03.8 is not supported"),
            ("engine=29.0.1 inactive", "29.0.1 is not supported"),
            ("has=state\nswarm=", "does not respond"),
            ("swarm={\"LocalNodeState\":\"locked\"}", "swarm unlock"),
            ("swarm={\"LocalNodeState\":\"pending\"}", "\"pending\""),
        ] {
            let problems = Facts::sample(lines).problems();
            assert!(matches!(&problems[..], [problem] if problem.contains(want)), "{lines}: {problems:?}");
        }
    }

    #[test]
    fn any_system_with_systemd_and_the_prerequisites_is_accepted() {
        let problems = |lines: &str| Facts::parse(&format!("has=ip\n{lines}"), Duration::ZERO).problems().join("; ");
        assert_eq!(problems("has=systemd\nhas=nft\nengine=28.2.2 inactive\nread-only=/usr/bin"), "");
        assert_eq!(problems("has=systemd\nhas=dnf"), "");
        assert!(problems("has=apt").contains("does not run systemd"));
        assert!(problems("has=systemd\nhas=dockerd\nhas=docker").contains("nor dnf: install nftables manually"));
        assert!(problems("has=systemd\nhas=nft").contains("nor dnf: install Docker Engine"));
    }

    #[test]
    fn installed_kind_of_software_is_kept() {
        let file = |kind| Software { architecture: "x86_64", kind, ..Software::default() };
        let all = [Kind::Rpm, Kind::Deb, Kind::Binary].map(file);
        assert_eq!(Facts::sample("").choose(&all).unwrap().kind, Kind::Binary);
        assert_eq!(Facts::sample("has=swarmlite").choose(&all).unwrap().kind, Kind::Binary);
        assert_eq!(Facts::sample("has=swarmlite\nhas=package").choose(&all).unwrap().kind, Kind::Deb);
        assert_eq!(Facts::sample("has=swarmlite\nhas=rpm-package").choose(&all).unwrap().kind, Kind::Rpm);
        let fedora = Facts::parse("architecture=x86_64\nhas=dnf\nhas=rpm", Duration::ZERO);
        assert_eq!(fedora.choose(&all[..2]).unwrap().kind, Kind::Rpm);
        assert!(fedora.choose(&all[1..2]).unwrap_err().contains("does not use Debian packages"));
        assert!(Facts::sample("has=rpm").choose(&all[..1]).unwrap_err().contains("does not use RPM packages"));
    }

    #[test]
    fn first_binary_that_runs_is_chosen() {
        let file = |minor| Software { architecture: "x86_64", glibc: Some((2, minor)), ..Software::default() };
        let both = [36, 28].map(file);
        assert_eq!(Facts::sample("").choose(&both).unwrap().glibc, Some((2, 36)));
        assert_eq!(Facts::sample("libc=glibc 2.31").choose(&both).unwrap().glibc, Some((2, 28)));
    }

    #[test]
    fn software_must_suit_the_machine() {
        let software = [
            Software { architecture: "x86_64", glibc: Some((2, 34)), ..Software::default() },
            Software { architecture: "aarch64", kind: Kind::Deb, ..Software::default() },
        ];
        assert_eq!(Facts::sample("").choose(&software).unwrap().kind, Kind::Binary);
        assert_eq!(Facts::sample("architecture=aarch64").choose(&software).unwrap().kind, Kind::Deb);
        assert!(Facts::sample("free-kib=500000\nhas=dockerd").choose(&software).is_ok());
        for (lines, want) in [
            ("architecture=riscv64", "architecture is riscv64"),
            ("libc=glibc 2.31", "needs glibc 2.34"),
            ("has=32-bit", "its system is 32-bit"),
            ("architecture=aarch64\nhas=32-bit", "its system is 32-bit"),
            ("has=swarmlite\nhas=package", "from a Debian package"),
            ("has=swarmlite\nhas=rpm-package", "from an RPM package"),
            ("read-only=/usr/local/bin", "/usr/local/bin is read-only"),
            ("read-only=/etc/systemd/system", "/etc/systemd/system is read-only"),
            ("architecture=aarch64\nhas=swarmlite", "as a binary"),
            ("free-kib=512000\nfree-kib=9000000", "500 MiB of free disk space, but needs 1280 MiB"),
        ] {
            let error = Facts::sample(lines).choose(&software).unwrap_err();
            assert!(error.contains(want), "{lines}: {error}");
        }
    }
}
