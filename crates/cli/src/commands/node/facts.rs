//! Preflight checks for installing Swarmlite on a remote machine. `scripts/inspect.sh` runs on the machine and prints
//! `key=value` lines, which this module parses into [`Facts`].

use super::software::{Software, major_minor};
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
    /// The IDs of the Linux distribution and its parent distributions, such as `ubuntu debian`.
    system: String,
    /// The output of `uname -m`.
    architecture: String,
    glibc: Option<(u32, u32)>,
    /// The kernel's boot ID, used to identify the machine. Unlike `/etc/machine-id`, it differs between machines that
    /// were cloned from one disk image.
    pub(super) boot_id: String,
    /// The programs and features that are present.
    present: BTreeSet<String>,
    /// The free space on the fullest of the file systems that the installation writes to.
    free_bytes: Option<u64>,
    /// The global addresses with their interfaces, in the kernel's order.
    pub(super) addresses: Vec<(String, IpAddr)>,
    /// The ports in use, such as `22/tcp`.
    ports: BTreeSet<String>,
    /// Docker Engine's version and its swarm mode state. `None` if the engine does not respond.
    engine: Option<(String, String)>,
    /// The name of the SSH user, if that user lacks access to the API socket. Root and the socket's group have access.
    pub(super) user_without_access: Option<String>,
    /// The status of the Swarmlite daemon, if it responds.
    pub(super) swarm: Option<SwarmInfo>,
    /// The daemon's process ID, if it is running.
    pub(super) daemon_pid: Option<u32>,
    /// The checksums of the running daemon's binary and of the package that it came from.
    running: Vec<String>,
    /// The difference between the machine's clock and the local one.
    clock_skew: Duration,
    /// Whether the checks are for `migrate`, whose errors need different advice.
    pub(super) is_migrating: bool,
}

impl Facts {
    /// Parses the script's output, which arrived at the Unix time `now`. Ignores other lines, such as a login message.
    pub(super) fn parse(output: &str, now: Duration) -> Facts {
        let mut facts = Facts::default();
        for (key, value) in output.lines().filter_map(|line| line.split_once('=')) {
            let (first, second) = value.split_once(' ').unwrap_or((value, ""));
            match key {
                "system" => facts.system = value.into(),
                "architecture" => facts.architecture = value.into(),
                "libc" => facts.glibc = major_minor(second),
                "boot-id" => facts.boot_id = value.into(),
                "has" => facts.present.extend([value.to_owned()]),
                "free-kib" => {
                    let bytes = value.parse().ok().map(|kib: u64| kib.saturating_mul(1024));
                    facts.free_bytes = facts.free_bytes.into_iter().chain(bytes).min();
                }
                "address" => {
                    let address = second.split('/').next().and_then(|address| address.parse().ok());
                    facts.addresses.extend(address.map(|address| (first.to_owned(), address)));
                }
                "port" => facts.ports.extend([value.to_owned()]),
                "engine" if !first.is_empty() => facts.engine = Some((first.into(), second.into())),
                "user-without-access" => facts.user_without_access = Some(value.into()),
                "swarm" => facts.swarm = serde_json::from_str(value).ok(),
                "daemon-pid" => facts.daemon_pid = value.parse().ok(),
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
    pub(super) fn has(&self, name: &str) -> bool {
        self.present.contains(name)
    }

    /// Returns the daemon's report if the machine is an active member of a swarm.
    pub(super) fn membership(&self) -> Option<&SwarmInfo> {
        self.swarm.as_ref().filter(|swarm| swarm.local_node_state == "active")
    }

    /// Returns whether Docker Engine is running, and its CLI and nftables are installed.
    pub(super) fn has_prerequisites(&self) -> bool {
        self.engine.is_some() && self.has("nft")
    }

    /// Returns whether the running daemon was installed from one of the binaries or packages in `software`.
    pub(super) fn runs(&self, software: &[Software]) -> bool {
        software.iter().any(|software| self.running.contains(&software.checksum))
    }

    /// Returns the reasons why the machine cannot be set up, or why its membership is unclear.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.system.split(' ').any(|id| id == "debian" || id == "ubuntu") || !self.has("systemd") {
            let advice = if self.is_migrating {
                "use `swarmlite migrate export` instead"
            } else {
                "install or upgrade Swarmlite manually"
            };
            return vec![format!("the system is not Debian or Ubuntu with systemd: {advice}")];
        }
        if !self.has("ip") {
            problems.push("the `ip` command is missing: install the package iproute2".into());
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

    /// Chooses the file to install on the machine, and checks that it can be installed.
    pub(super) fn choose<'a>(&self, software: &'a [Software]) -> Result<&'a Software, String> {
        let architecture = &self.architecture;
        let candidates = software.iter().filter(|software| software.architecture == architecture.as_str());
        // Prefer a package if Swarmlite was installed from a package, and a binary otherwise.
        let chosen = candidates.min_by_key(|software| software.is_package != self.has("package"));
        let chosen =
            chosen.ok_or_else(|| format!("its architecture is {architecture}: pass a build for it with --package"))?;
        if self.has("package") && !chosen.is_package {
            return Err("Swarmlite is installed from a Debian package: pass a .deb file with --package".into());
        }
        if self.has("swarmlite") && !self.has("package") && chosen.is_package {
            return Err(
                "Swarmlite is installed as a binary, which a .deb file would not replace: pass a binary with --package"
                    .into(),
            );
        }
        if let Some((major, minor)) = chosen.glibc.filter(|_| self.glibc < chosen.glibc) {
            return Err(format!(
                "the binary needs glibc {major}.{minor} or later: pass a build for this system with --package"
            ));
        }
        // Allow five times a package's size, to hold both the uploaded file and its unpacked contents.
        let own_bytes = chosen.content.len() as u64 * if chosen.is_package { 5 } else { 1 };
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
    pub(super) fn sample(lines: &str) -> Facts {
        let fresh = "Welcome\nsystem=debian \narchitecture=x86_64\nlibc=glibc 2.36\nhas=systemd\nhas=ip\n\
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
        for lines in ["", "system=pop ubuntu debian", "engine=20.10.24+dfsg1 inactive", "engine= ", "swarm=", member] {
            assert_eq!(Facts::sample(lines).problems(), [""; 0], "{lines}");
        }
    }

    #[test]
    fn each_problem_is_named() {
        for (lines, want) in [
            ("system=fedora ", "not Debian or Ubuntu"),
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
    fn installed_kind_of_software_is_kept() {
        let both =
            [true, false].map(|is_package| Software { architecture: "x86_64", is_package, ..Software::default() });
        assert!(!Facts::sample("has=swarmlite").choose(&both).unwrap().is_package);
        assert!(Facts::sample("has=swarmlite\nhas=package").choose(&both).unwrap().is_package);
    }

    #[test]
    fn software_must_suit_the_machine() {
        let software = [
            Software { architecture: "x86_64", glibc: Some((2, 34)), ..Software::default() },
            Software { architecture: "aarch64", is_package: true, ..Software::default() },
        ];
        assert!(!Facts::sample("").choose(&software).unwrap().is_package);
        assert!(Facts::sample("architecture=aarch64").choose(&software).unwrap().is_package);
        assert!(Facts::sample("free-kib=500000\nhas=dockerd").choose(&software).is_ok());
        for (lines, want) in [
            ("architecture=riscv64", "architecture is riscv64"),
            ("libc=glibc 2.31", "needs glibc 2.34"),
            ("has=swarmlite\nhas=package", "from a Debian package"),
            ("architecture=aarch64\nhas=swarmlite", "as a binary"),
            ("free-kib=512000\nfree-kib=9000000", "500 MiB of free disk space, but needs 1280 MiB"),
        ] {
            let error = Facts::sample(lines).choose(&software).unwrap_err();
            assert!(error.contains(want), "{lines}: {error}");
        }
    }
}
