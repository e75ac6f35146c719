//! `cargo xtask test release`: installs the files of `cargo xtask dist` as users do. The client runs on the x86-64
//! machine, as a user without root. Neither machine has Rust or Docker Engine.

use crate::lab::{ALL, Lab, Machine, selected};
use crate::shell::Shell;
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, try_join_all};
use std::path::Path;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Outcome, programs};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The oldest glibc that the daemon supports.
const GLIBC: &str = "2.28";
/// The time within which `install.sh` must finish.
const INSTALL_TIME_MAX: Duration = Duration::from_secs(60);
/// The time limit of `node add`, which takes seven minutes on a fast host if it installs Docker Engine.
const NODE_ADD_TIMEOUT: Duration = Duration::from_secs(1800);
/// The seconds within which all processes must exit after a removal. The proxy drains its connections for 10 s.
const EXIT_SECONDS_MAX: u32 = 30;
const NODE_ADD: &str = "swarmlite node add root@one root@two";

/// A name, and a function that does what a user does and checks the result.
type Check = (&'static str, fn(&Lab) -> LocalBoxFuture<'_, Outcome<()>>);

/// The checks, in order. Each continues from the state that the previous one left.
const CHECKS: &[Check] = &[
    ("oldest-glibc", |lab| oldest_glibc(lab).boxed_local()),
    ("install", |lab| install(lab).boxed_local()),
    ("bad-releases", |lab| bad_releases(lab).boxed_local()),
    ("node-add", |lab| node_add(lab).boxed_local()),
    ("mixed-stack", |lab| mixed_stack(lab).boxed_local()),
    ("ssh-key", |lab| ssh_key(lab).boxed_local()),
    ("rpm", |lab| rpm(lab).boxed_local()),
    ("debian-package", |lab| debian_package(lab).boxed_local()),
];

/// Runs the checks with the release in the directory `release`.
pub(crate) async fn run(lab: &Lab, release: &Path, passed: &mut usize) -> Outcome<()> {
    let selected = selected(CHECKS)?;
    let checks = async {
        if !Lab::is_reused() {
            log_step("booting the machines");
            lab.start().await?;
            prepare(lab, release).await?;
        }
        for (name, check) in selected {
            let started = Instant::now();
            log_step(name);
            check(lab).await.map_err(|error| format!("{name}: {error}"))?;
            log_step(&format!("{name}: passed in {} s", started.elapsed().as_secs()));
            *passed += 1;
        }
        Ok(())
    };
    let outcome: Outcome<()> = checks.await;
    lab.finish(outcome).await
}

/// Gives each machine the user `dev`, who has the release in `~/release` and can log in to both machines as root.
async fn prepare(lab: &Lab, release: &Path) -> Outcome<()> {
    lab.correct_clocks().await?;
    let script = format!(
        "mkdir -p dev/.ssh; cp -r '{}' dev/release; cp known-hosts dev/.ssh/known_hosts; cp hosts dev
         sed -n 's/^IdentityFile //p' ssh-config | while read -r key; do cp \"$key\" dev/.ssh/key$((n = ${{n:-0}} + 1)); done
         printf 'IdentityFile ~/.ssh/key%s\\n' 1 2 >dev/.ssh/config; echo 'KexAlgorithms curve25519-sha256' >>dev/.ssh/config",
        release.display()
    );
    lab.laptop().run(&script).await?;
    let unpack = "tar -xC /var; useradd -d /var/dev dev; chown -R dev /var/dev; cp /var/dev/hosts /etc/hosts";
    let copies = [("one", ""), ("two", "--exclude='*x86_64*' --exclude='*amd64*' --exclude='*macos*'")];
    let copy = |(name, excluded)| format!("tar -c {excluded} dev | ssh {name} '{unpack}'");
    try_join_all(copies.map(async |machine| lab.laptop().run(&copy(machine)).await)).await.map(drop)
}

/// Returns a shell of the user `dev` on a machine.
fn user(lab: &Lab, machine: Machine) -> Shell {
    lab.on(machine).for_user("dev")
}

/// Runs a swarm in a root directory that has only the C library of Enterprise Linux 8, and starts the arm64 binary with
/// that library.
async fn oldest_glibc(lab: &Lab) -> Outcome<()> {
    let sysroot = |platform: &str, architecture: &str| -> Outcome<String> {
        let programs = programs::from_conda_forge(&format!("sysroot_linux-{platform}"), GLIBC)?;
        Ok(programs.with_file_name(format!("{architecture}-conda-linux-gnu/sysroot")).display().to_string())
    };
    let (x86, arm) = (sysroot("64", "x86_64")?, sysroot("aarch64", "aarch64")?);
    let swarm = "ip link set lo up; mount -t proc proc old/proc; mount --rbind /dev old/dev
        export SWARMLITE_DEV_DIR=/tmp/dev SWARMLITE_HOST=unix:///tmp/dev/manager1/swarmlite.sock
        chroot old /lib64/libc.so.6
        chroot old /swarmlite dev up --engine embedded
        chroot old /swarmlite service create --quiet --no-resolve-image --name web --replicas 5 web
        chroot old /swarmlite service ls";
    let script = format!(
        "mkdir -p old/proc old/dev old/tmp; cp -a '{x86}'/lib64 old
         for cpu in x86_64 aarch64; do tar -xzf dev/release/swarmlite-{VERSION}-$cpu-linux.tar.gz; done
         cp swarmlite-{VERSION}-x86_64-linux/swarmlite old
         unshare --mount --net --pid --fork sh -ec '{swarm}'
         LD_BIND_NOW=1 qemu-aarch64-static -L '{arm}' swarmlite-{VERSION}-aarch64-linux/swarmlite --version"
    );
    let texts = [&format!("version {GLIBC}."), "5/5", &format!("swarmlite {VERSION}")];
    lab.laptop().expect(&script, 0, &texts).await.map(drop)
}

/// Installs the full build, and then the static client over it.
async fn install(lab: &Lab) -> Outcome<()> {
    for machine in ALL {
        let user = user(lab, machine);
        user.expect("command -v cargo rustc docker swarmlite || echo none", 0, &["none"]).await?;
        for (option, code, text) in [("", 0, "Usage"), ("--client", 1, "only a client")] {
            let started = Instant::now();
            user.expect(&format!("sh release/install.sh {option}"), 0, &["/.local/bin/swarmlite"]).await?;
            let took = started.elapsed();
            log_step(&format!("{}: `install.sh {option}` took {:.1} s", machine.name(), took.as_secs_f64()));
            if took > INSTALL_TIME_MAX {
                return Err(format!("install.sh took {took:?}, which is longer than {INSTALL_TIME_MAX:?}"));
            }
            user.expect("swarmlite dev --help || exit 1", code, &[text]).await?;
        }
    }
    Ok(())
}

/// Checks that `install.sh` and `node add` name what is wrong with a release, and change nothing.
async fn bad_releases(lab: &Lab) -> Outcome<()> {
    let sign = format!(
        "minisign -G -W -p other.pub -s other.key >/dev/null
         for version in 0.0.1 {VERSION}; do
             minisign -S -s other.key -t \"swarmlite $version\" -m dev/release/SHA256SUMS -x $version.minisig
         done
         tar -c *.minisig | ssh one tar -xC /var/dev; tail -n 1 other.pub"
    );
    let other_key = lab.laptop().run(&sign).await?;
    let user = user(lab, Machine::Manager);
    let truncate = "for file in *-linux.tar.gz; do head -c 1000000 $file >part; mv part $file; done";
    for (damage, key, text) in [
        (truncate.to_owned(), None, "checksum"),
        (format!("cp --remove-destination ../{VERSION}.minisig SHA256SUMS.minisig"), None, "signature"),
        ("cp --remove-destination ../0.0.1.minisig SHA256SUMS.minisig".to_owned(), Some(&other_key), "0.0.1"),
        ("rm *-aarch64-linux.tar.gz *client*x86_64*".to_owned(), None, "aarch64"),
    ] {
        user.run(&format!("rm -rf bad; cp -rl release bad; cd bad; {damage}")).await?;
        let list = "ls -lAi --full-time .local/bin; ls -A";
        let before = user.run(list).await?;
        let install = "sh release/install.sh --client --release bad";
        log_step(&user.expect(install, 1, &[if text == "aarch64" { "x86_64" } else { text }]).await?);
        let key = key.map(|key| format!("--release-key {key}")).unwrap_or_default();
        log_step(&user.expect(&format!("{NODE_ADD} --release bad {key}"), 1, &[text]).await?);
        if user.run(list).await? != before {
            return Err(format!("the user's files have changed after `{damage}`"));
        }
    }
    let unchanged = "! ls /usr/local/bin/swarmlite && ! ls /var/cache/swarmlite && ! command -v dockerd";
    on_both(lab, unchanged).await
}

async fn node_add(lab: &Lab) -> Outcome<()> {
    let user = user(lab, Machine::Manager);
    log_step(&user.clone().with_timeout(NODE_ADD_TIMEOUT).run(&format!("{NODE_ADD} --release release")).await?);
    // The client's machine is now a node, so its own socket would be the default.
    let describe = "swarmlite --context swarmlite node inspect one two \
                    --format '{{.Description.Platform.Architecture}} {{.Status.State}}'";
    user.expect(describe, 0, &["x86_64 ready\naarch64 ready"]).await?;
    on_both(lab, "restic version").await?;
    lab.on(Machine::Manager).expect("sh /var/dev/release/install.sh", 1, &["would replace its daemon"]).await.map(drop)
}

/// Builds an image for both nodes on the x86-64 machine, and deploys it.
async fn mixed_stack(lab: &Lab) -> Outcome<()> {
    on_both(lab, "dpkg-deb --extract /srv/busybox-static_*.deb /tmp/busybox").await?;
    lab.on(Machine::Manager)
        .run("apt-get -q -y --no-install-recommends install docker-buildx; usermod -aG docker dev")
        .await?;
    lab.write("compose.yml", include_str!("mixed.yml"))?;
    lab.laptop()
        .run("ssh one 'mkdir /var/dev/app; cat >/var/dev/app/compose.yml; chown dev /var/dev/app' <compose.yml")
        .await?;
    let deploy = "cd app; cp /tmp/busybox/usr/bin/busybox amd64; ssh root@two cat /tmp/busybox/usr/bin/busybox >arm64; chmod +x arm64
                  swarmlite --context swarmlite stack deploy --build --wait mixed";
    log_step(&user(lab, Machine::Manager).run(deploy).await?);
    traffic_crosses(lab).await?;
    // The production checklist cites these figures.
    let usage = "free -m; ps -C swarmlite,dockerd,containerd -o rss,args; du -sm /usr /var/lib/swarmlite";
    for machine in ALL {
        log_step(&format!("{} uses:\n{}", machine.name(), lab.on(machine).run(usage).await?));
    }
    Ok(())
}

/// Waits until each node's task gets a page from the other node's task, on both overlay networks. The virtual address
/// behind a name chooses a task at random.
async fn traffic_crosses(lab: &Lab) -> Outcome<()> {
    for (machine, other) in [(Machine::Manager, "aarch64"), (Machine::Worker, "x86_64")] {
        for name in ["web-plain", "web-encrypted"] {
            let fetch = format!("for _ in 1 2 3 4; do /busybox wget -q -O - http://{name}/; done");
            let script = format!("docker exec $(docker ps -q --filter name=mixed_web) /busybox sh -c '{fetch}'");
            lab.on(machine).until_prints(&format!("timeout 60 {script}"), &[other]).await?;
        }
    }
    Ok(())
}

/// Grants access to an SSH key. The daemon must create the account within the restrictions of its systemd unit, and the
/// distribution's `sshd` must accept that account.
async fn ssh_key(lab: &Lab) -> Outcome<()> {
    let user = user(lab, Machine::Manager);
    let grant = "ssh-keygen -q -t ed25519 -N '' -f .ssh/ci; echo 'IdentityFile ~/.ssh/ci' >>.ssh/config
                 swarmlite --context swarmlite access grant ci --role view --stack mixed --ssh-key .ssh/ci.pub";
    user.run(grant).await?;
    user.until_prints("swarmlite -H ssh://swarmlite-ssh@one service ls", &["mixed_web"]).await?;
    user.expect("ssh swarmlite-ssh@one id", 1, &["no shell"]).await.map(drop)
}

/// Replaces the binary with the RPM, reinstalls it, and removes it. Debian's packages are not in RPM's database, so the
/// dependencies cannot be checked.
async fn rpm(lab: &Lab) -> Outcome<()> {
    let install = format!("rpm --upgrade --nodeps /var/dev/release/swarmlite-{VERSION}-1.$(uname -m).rpm");
    let containers = "docker ps -q --filter name=mixed_web";
    let daemon = "readlink /proc/$(systemctl show --property MainPID --value swarmlite)/exe";
    let script = format!(
        "before=$({containers})
         systemctl --quiet disable --now swarmlite.socket swarmlite; systemctl --quiet disable swarmlite-network
         rm /usr/local/bin/swarmlite /etc/systemd/system/swarmlite*.s* /etc/needrestart/conf.d/swarmlite.conf
         {install}; rpm --verify --nodeps swarmlite; systemctl is-enabled swarmlite; [ $({daemon}) = /usr/bin/swarmlite ]
         {install} --replacepkgs; [ \"$({daemon})\" = /usr/bin/swarmlite ]; [ \"$({containers})\" = \"$before\" ]"
    );
    on_both(lab, "apt-get -q -y --no-install-recommends install rpm").await?;
    on_both(lab, &script).await?;
    traffic_crosses(lab).await?;
    on_both(lab, &format!("rpm --erase --nodeps swarmlite; [ -z \"$({containers})\" ]")).await?;
    on_both(lab, &format!("timeout {EXIT_SECONDS_MAX} sh -c 'while pgrep -a swarmlite; do sleep 1; done'")).await
}

/// Installs the Debian package, which continues with the state that the RPM left.
async fn debian_package(lab: &Lab) -> Outcome<()> {
    on_both(lab, "apt-get -q -y install /var/dev/release/swarmlite_*_$(dpkg --print-architecture).deb").await?;
    traffic_crosses(lab).await
}

async fn on_both(lab: &Lab, script: &str) -> Outcome<()> {
    try_join_all(ALL.map(async |machine| lab.on(machine).run(script).await)).await.map(drop)
}
