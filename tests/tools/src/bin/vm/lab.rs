//! Two virtual machines and a laptop, on a network without a route to the outside.
//!
//! QEMU emulates the machines in software, so the test runs on hosts without KVM. The laptop is a network namespace, in
//! which the CLI, the DHCP server and QEMU run.

use crate::shell::{Shell, until};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Outcome, image, postgres, programs};

/// The variable that leaves the machines running at the end, and reuses them if they are running.
const ENV_KEEP: &str = "SWARMLITE_TEST_VM_KEEP";
/// The variable that selects events, separated by commas.
const ENV_EVENTS: &str = "SWARMLITE_TEST_VM_EVENTS";
const NAMESPACE: &str = "swarmlite-vm";
const SUBNET: &str = "192.168.77";
/// The difference between a machine's two addresses.
const SECOND_LEASE: u8 = 10;
/// Kernel parameters that turn off work which is slow under emulation, and which Swarmlite cannot observe.
const FAST_KERNEL: &str = "mitigations=off norandmaps init_on_alloc=0 cryptomgr.notests tsc=reliable nowatchdog";
const IMAGE_SCRIPT: &str = include_str!("image.sh");
/// The host name of the stack's route. It resolves to the manager.
pub(crate) const SITE: &str = "shop.test";

/// A virtual machine. The value is the last byte of its MAC address and of its usual IP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Machine {
    Manager = 1,
    Worker = 2,
}

/// Both machines.
pub(crate) const ALL: [Machine; 2] = [Machine::Manager, Machine::Worker];

/// The machines, their network and the laptop.
pub(crate) struct Lab {
    /// The laptop's home directory, which also has the machines' disks and consoles.
    pub(crate) dir: PathBuf,
    machines: Machines,
    /// For each machine, the directory of its kernel, its SSH keys and the disk that it starts from.
    images: [PathBuf; 2],
}

/// The architectures and the preinstalled software of a lab's machines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Machines {
    /// Two x86-64 machines with Docker Engine and the PostgreSQL image.
    Prepared,
    /// An x86-64 manager and an arm64 worker, which have Docker Engine only in their package repositories.
    Fresh,
}

/// Returns the named events that [`ENV_EVENTS`] selects, or all of them.
pub(crate) fn selected<T>(events: &'static [(&'static str, T)]) -> Outcome<Vec<&'static (&'static str, T)>> {
    let Ok(names) = std::env::var(ENV_EVENTS) else { return Ok(events.iter().collect()) };
    let find = |name: &str| {
        let known = || events.iter().map(|event| event.0).collect::<Vec<_>>().join(", ");
        events.iter().find(|event| event.0 == name).ok_or_else(|| format!("unknown event `{name}`; use {}", known()))
    };
    names.split(',').map(find).collect()
}

/// Fails if a process has panicked, or was taken for hung. No event makes one hang.
fn check_journal(machine: &str, log: &str) -> Outcome<()> {
    let is_hang = |line: &&str| ["after a hang", "because it has not responded"].iter().any(|text| line.contains(text));
    match log.lines().find(is_hang) {
        Some(line) => Err(format!("the log of {machine} reports a hang:\n{line}")),
        None => swarmlite_tests::panics::check(machine, log),
    }
}

// === impl Machine ===

impl Machine {
    /// Returns the host name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Machine::Manager => "one",
            Machine::Worker => "two",
        }
    }

    /// Returns the usual IP address, and the one of the second DHCP lease.
    pub(crate) fn addresses(self) -> [String; 2] {
        [0, SECOND_LEASE].map(|offset| format!("{SUBNET}.{}", self as u8 + offset))
    }

    fn mac(self) -> String {
        format!("52:54:00:00:00:0{}", self as u8)
    }
}

// === impl Lab ===

impl Lab {
    /// Returns the lab in `dir`. The first call builds the machines' disks in the target directory.
    pub(crate) fn open(dir: PathBuf, machines: Machines) -> Outcome<Lab> {
        let build = |arguments: &[&str]| {
            let name = format!("vm-image-{}", image::hash(&format!("{IMAGE_SCRIPT}{}", arguments.concat())));
            programs::fetch(&name, |into| {
                programs::run(Command::new("sh").args(["-c", IMAGE_SCRIPT, "sh"]).args(arguments).current_dir(into))
            })
        };
        let images = match machines {
            Machines::Prepared => {
                let image = build(&["amd64", &postgres::layer()?.to_string_lossy()])?;
                [image.clone(), image]
            }
            Machines::Fresh => [build(&["amd64"])?, build(&["arm64"])?],
        };
        Ok(Lab { dir, machines, images })
    }

    /// Returns the directory of a machine's kernel, its SSH keys and the disk that it starts from.
    pub(crate) fn image(&self, machine: Machine) -> &Path {
        &self.images[usize::from(machine == Machine::Worker)]
    }

    /// Returns the path of the laptop's network namespace.
    pub(crate) fn namespace() -> PathBuf {
        Path::new("/run/netns").join(NAMESPACE)
    }

    /// Returns a shell on the laptop.
    pub(crate) fn laptop(&self) -> Shell {
        Shell::on_laptop(&self.dir, &Lab::namespace())
    }

    /// Returns a root shell on a machine.
    pub(crate) fn on(&self, machine: Machine) -> Shell {
        self.laptop().over_ssh(machine.name())
    }

    /// Creates the network, and boots the two machines.
    pub(crate) async fn start(&self) -> Outcome<()> {
        self.stop()?;
        self.host(&format!("find . -mindepth 1 -delete; ip netns add {NAMESPACE}; mkdir bin"))?;
        self.write_ssh_settings()?;
        self.lease(&[])?;
        let taps = ALL.map(|machine| {
            format!("ip tuntap add tap-{0} mode tap; ip link set tap-{0} master lan up", machine.name())
        });
        let network = format!(
            "ip link set lo up; ip link add lan address 52:54:00:00:00:fe type bridge
             ip address add {SUBNET}.254/24 dev lan; ip link set lan up; {}
             dnsmasq --conf-file=/dev/null --user=root --pid-file=$PWD/dnsmasq.pid --interface=lan --no-resolv --no-hosts \
                 --local=/#/ --dhcp-range={SUBNET}.0,static --dhcp-hostsfile=$PWD/leases --dhcp-authoritative --leasefile-ro",
            taps.join("; ")
        );
        self.laptop().run(&network).await?;
        let disk = if self.machines == Machines::Prepared { "installed.img" } else { "disk.img" };
        if !self.image(Machine::Manager).join(disk).exists() {
            self.snapshot().await?;
        }
        for machine in ALL {
            self.host(&format!("cp --sparse=always \"${}\"/{disk} {}.img", machine as u8, machine.name()))?;
            self.power_on(machine, "utc").await?;
        }
        for machine in ALL {
            self.wait_for_boot(machine, "").await?;
        }
        Ok(())
    }

    /// Boots the new disk once to import the PostgreSQL image, and saves the result for later runs.
    async fn snapshot(&self) -> Outcome<()> {
        log_step("preparing the disk of the machines");
        let (machine, name) = (Machine::Manager, Machine::Manager.name());
        self.host(&format!("cp --sparse=always \"$1\"/disk.img {name}.img"))?;
        self.power_on(machine, "utc").await?;
        self.wait_for_boot(machine, "").await?;
        let prepare = format!(
            "docker import --change 'ENTRYPOINT [\"/entrypoint\"]' /srv/postgres.tar {}
             rm /srv/postgres.tar /var/lib/docker/engine-id /etc/machine-id; touch /etc/machine-id",
            postgres::IMAGE
        );
        self.on(machine).run(&prepare).await?;
        self.power_off(machine).await?;
        self.host(&format!("mv {name}.img \"$1\"/installed.img"))
    }

    fn write_ssh_settings(&self) -> Outcome<()> {
        let dir = self.dir.display();
        let keys = ALL.map(|machine| format!("IdentityFile {}/key\n", self.image(machine).display())).concat();
        self.write(
            "ssh-config",
            &format!(
                "{keys}UserKnownHostsFile {dir}/known-hosts\nKexAlgorithms curve25519-sha256\n\
                 ConnectTimeout 20\nServerAliveInterval 20\nLogLevel ERROR\nUser root\n"
            ),
        )?;
        // ssh ignores HOME.
        self.host(
            r#"printf '#!/bin/sh\nexec %s -F %s/ssh-config "$@"\n' "$(command -v ssh)" "$PWD" >bin/ssh; chmod +x bin/ssh
               sed 's/^/* /' "$1"/host-key.pub "$2"/host-key.pub >known-hosts"#,
        )
    }

    /// Gives the `moved` machines their second address at their next DHCP request, and the others their usual one. The
    /// laptop's names follow at once.
    pub(crate) fn lease(&self, moved: &[Machine]) -> Outcome<()> {
        let address = |machine: Machine| machine.addresses()[usize::from(moved.contains(&machine))].clone();
        self.write("leases", &ALL.map(|machine| format!("{},{}\n", machine.mac(), address(machine))).concat())?;
        let names = ALL.map(|machine| format!("{} {}\n", address(machine), machine.name())).concat();
        self.write("hosts", &format!("127.0.0.1 localhost\n{names}{} {SITE}\n", address(Machine::Manager)))?;
        self.host("[ ! -e dnsmasq.pid ] || kill -HUP $(cat dnsmasq.pid)")
    }

    /// Writes a file on the laptop.
    pub(crate) fn write(&self, name: &str, text: &str) -> Outcome<()> {
        fs::write(self.dir.join(name), text).map_err(|error| format!("failed to write {name}: {error}"))
    }

    /// Switches a machine on. `clock` is the time of its hardware clock, or `utc` for the correct one.
    pub(crate) async fn power_on(&self, machine: Machine, clock: &str) -> Outcome<()> {
        let (name, mac, image) = (machine.name(), machine.mac(), self.image(machine).display());
        let (hardware, console) = match (self.machines, machine) {
            (Machines::Fresh, Machine::Worker) => ("aarch64 -machine virt -cpu cortex-a53", "ttyAMA0"),
            _ => ("x86_64 -cpu Westmere", "ttyS0"),
        };
        // The host never loses power, so the disk keeps what the machine has written without flushes on the host.
        let qemu = format!(
            "[ -p {name}.monitor.in ] || mkfifo {name}.monitor.in {name}.monitor.out
             root={image}/qemu/usr; libraries=$root/lib/x86_64-linux-gnu
             $libraries/ld-linux-x86-64.so.2 --library-path $libraries $root/bin/qemu-system-{hardware} \
                 -L $root/share/qemu -L $root/share/seabios -accel tcg -m 1G -nodefaults \
                 -display none -daemonize -rtc base={clock} \
                 -pidfile $PWD/{name}.pid -serial file:$PWD/{name}.console -monitor pipe:$PWD/{name}.monitor \
                 -kernel {image}/kernel -initrd {image}/initrd -device virtio-rng-pci \
                 -append 'root=/dev/vda console={console} quiet {FAST_KERNEL} systemd.hostname={name}' \
                 -drive file=$PWD/{name}.img,format=raw,if=virtio,cache=unsafe \
                 -netdev tap,id=lan,ifname=tap-{name},script=no,downscript=no \
                 -device virtio-net-pci,netdev=lan,romfile=,mac={mac}"
        );
        self.laptop().run(&qemu).await.map(drop)
    }

    /// Shuts a machine down, and waits until it is off.
    pub(crate) async fn power_off(&self, machine: Machine) -> Outcome<()> {
        self.on(machine).detach("systemctl poweroff").await?;
        self.laptop().until("the machine is off", &format!("[ ! -e {}.pid ]", machine.name())).await.map(drop)
    }

    /// Presses the reset button. The machine loses its page cache.
    pub(crate) fn reset(&self, machine: Machine) -> Outcome<()> {
        self.host(&format!("echo system_reset >{}.monitor.in", machine.name()))
    }

    /// Sends a signal to a machine's emulator.
    pub(crate) fn signal(&self, machine: Machine, signal: &str) -> Outcome<()> {
        self.host(&format!("kill -{signal} $(cat {}.pid)", machine.name()))
    }

    /// Returns the ID of a machine's current boot.
    pub(crate) async fn boot_id(&self, machine: Machine) -> Outcome<String> {
        self.on(machine).run("cat /proc/sys/kernel/random/boot_id").await
    }

    /// Waits until systemd has finished a boot other than `previous`.
    pub(crate) async fn wait_for_boot(&self, machine: Machine, previous: &str) -> Outcome<()> {
        until(&format!("{} boots", machine.name()), async || match self.boot_id(machine).await? == previous {
            true => Err("it has not restarted".into()),
            false => self.on(machine).run("systemctl is-system-running --wait | grep -E 'running|degraded'").await,
        })
        .await
        .map(drop)
    }

    /// Stands in for a time server. The machines start with a hardware clock that counts whole seconds.
    pub(crate) async fn correct_clocks(&self) -> Outcome<()> {
        futures::future::try_join_all(ALL.map(|machine| self.set_clock(machine, 0))).await.map(drop)
    }

    /// Sets a machine's clock to the correct time plus `offset` seconds.
    pub(crate) async fn set_clock(&self, machine: Machine, offset: i64) -> Outcome<()> {
        // Read the time only after the login, which takes seconds.
        let name = machine.name();
        let script = format!(
            "rm -f {name}.ready; mkfifo {name}.ready
         {{ read -r _ <{name}.ready; date --date '{offset} seconds' +%s.%N; }} |
             ssh {name} 'echo; read -r time; date --set @$time >/dev/null' >{name}.ready"
        );
        self.laptop().run(&script).await.map(drop)
    }

    /// Ends a test: saves the machines' journals if it has failed, and stops them unless they are to be kept.
    pub(crate) async fn finish(&self, mut outcome: Outcome<()>) -> Outcome<()> {
        for name in ALL.map(Machine::name) {
            if outcome.is_ok() {
                let log =
                    self.laptop().run(&format!("ssh {name} journalctl --identifier=swarmlite --output=cat")).await;
                outcome = log.and_then(|log| check_journal(name, &log));
            }
        }
        if outcome.is_err() {
            for name in ALL.map(Machine::name) {
                // A machine that does not respond has only its console.
                let _saved = self.laptop().run(&format!("ssh {name} journalctl --lines=5000 >{name}.journal")).await;
            }
            log_step(&format!("the journals and consoles of the machines are in {}", self.dir.display()));
        }
        outcome.and(if std::env::var_os(ENV_KEEP).is_some() { Ok(()) } else { self.stop() })
    }

    /// Returns whether the test continues with the machines of an earlier run.
    pub(crate) fn is_reused() -> bool {
        std::env::var_os(ENV_KEEP).is_some() && Lab::namespace().exists()
    }

    /// Pulls the plugs, and removes the network. The disks and consoles remain.
    pub(crate) fn stop(&self) -> Outcome<()> {
        fs::create_dir_all(&self.dir).map_err(|error| format!("failed to create {}: {error}", self.dir.display()))?;
        self.host(&format!(
            "[ -e /run/netns/{NAMESPACE} ] || exit 0
             ip netns pids {NAMESPACE} | xargs --no-run-if-empty kill -KILL || true
             ip netns delete {NAMESPACE}; rm -f ./*.pid"
        ))
    }

    /// Runs a script on the host, in the lab's directory. `$1` and `$2` are the machines' images.
    fn host(&self, script: &str) -> Outcome<()> {
        programs::run(Command::new("sh").args(["-ec", script, "sh"]).args(&self.images).current_dir(&self.dir))
    }
}
