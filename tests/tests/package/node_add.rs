//! Creates a swarm on two fresh machines with `node add`, deploys an application with `stack deploy --build`, and
//! upgrades the swarm with `node upgrade`, all over a real `sshd`.
//!
//! The commands run on the first machine, as a user who has an SSH key and no other privileges. For the build,
//! that user also gets access to the machine's Docker Engine.

use super::{DebianHost, Outcome, clean_system, packages, run};
use std::fs;
use std::process::Command;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::laptop::busybox;

const ONE: &str = "10.98.78.1";
const TWO: &str = "10.98.78.2";
/// A command that prints the daemon's PID and the node ID, to detect a daemon restart or a repeated join.
const IDENTITY: &str = "systemctl show --property MainPID swarmlite; swarmlite info --format '{{.Swarm.NodeID}}'";
const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /busybox
COPY index.html /www/
CMD ["/busybox", "httpd", "-f", "-h", "/www"]
"#;
/// The task runs on the worker, whose engine can get the image only from the swarm.
const STACK: &str = "services:
  web:
    build: .
    stop_signal: SIGKILL
    deploy:
      labels: {swarmlite.route: shop.test=80}
      placement: {constraints: [node.role==worker]}
";
const PAGE: &str = "built on the laptop";

/// Connects the machines, and creates the user `laptop` on the first. On both machines, that user's SSH key is
/// authorized for `root`, `admin` (who has sudo, and uses tcsh) and `guest` (who has no sudo), but not for `stranger`.
fn prepare(one: &DebianHost, two: &DebianHost) -> Outcome<()> {
    let link = format!("ip link add lan netns {} type veth peer name lan netns {}", one.init()?, two.init()?);
    run(Command::new("sh").args(["-c", &link]))?;
    one.sh(
        "useradd --create-home laptop; runuser -u laptop -- ssh-keygen -q -t ed25519 -N '' -f ~laptop/.ssh/id_ed25519",
    )?;
    let key = one.sh("cat ~laptop/.ssh/id_ed25519.pub")?;
    let config = format!(
        "StrictHostKeyChecking accept-new\nLogLevel ERROR\nHost one\nHostName {ONE}\nHost two\nHostName {TWO}\n"
    );
    fs::write(one.root.join("home/laptop/.ssh/config"), config)?;
    for (host, address) in [(one, ONE), (two, TWO)] {
        fs::write(host.root.join("root/key"), &key)?;
        host.sh(&format!(
            "ip address flush dev host0; ip address add {address}/24 dev lan; ip link set lan up
             echo \"127.0.1.1 $(uname -n)\" >>/etc/hosts
             echo 'Acquire::Retries 0;' >/etc/apt/apt.conf.d/offline
             for user in admin guest stranger; do useradd --create-home $user; done
             usermod --shell /usr/bin/tcsh admin
             for home in ~root ~admin ~guest; do install -D -m 644 /root/key $home/.ssh/authorized_keys; done
             echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin"
        ))?;
    }
    Ok(())
}

/// Starts `node add`, and kills its process group while the second machine installs Docker Engine.
fn interrupt(one: &DebianHost, two: &DebianHost, add: &str) -> Outcome<()> {
    let group = one.sh(&format!("cd /opt; setsid unshare --mount sh laptop {add} >interrupted.log 2>&1 & echo $!"))?;
    let installing = two.until("the engine is unpacked", "command -v dockerd");
    let log = one.sh("cat /opt/interrupted.log")?;
    installing.map_err(|error| format!("{error}\n{log}"))?;
    one.sh(&format!("kill -KILL -{}", group.trim()))?;
    assert!(!two.root.join("var/lib/swarmlite/node.json").exists(), "the machine should not have joined yet:\n{log}");
    Ok(())
}

/// Writes the application to `/opt/shop`, and lets the user `laptop` build images.
fn prepare_application(one: &DebianHost) -> Outcome<()> {
    let project = one.root.join("opt/shop");
    fs::create_dir(&project)?;
    fs::copy(busybox()?, project.join("busybox"))?;
    for (name, text) in [("Dockerfile", DOCKERFILE), ("compose.yaml", STACK), ("index.html", PAGE)] {
        fs::write(project.join(name), text)?;
    }
    one.sh("touch /opt/docker.sock; mount --bind /run/docker.sock /opt/docker.sock")?;
    one.sh("usermod --append --groups docker laptop").map(drop)
}

#[test]
#[ignore = "requires root"]
fn node_add_creates_a_swarm_and_node_upgrade_upgrades_it() -> Outcome<()> {
    let packages = packages()?;
    let (first, second) = packages.split_once(':').ok_or("two packages are needed")?;
    let clean = clean_system()?;
    let (one, two) = (DebianHost::boot(&clean, "slone")?, DebianHost::boot(&clean, "sltwo")?);
    prepare(&one, &two)?;
    fs::copy(first, one.root.join("opt/first_amd64.deb"))?;
    fs::copy(second, one.root.join("opt/second_amd64.deb"))?;
    // Append a byte to a copy of the binary, to get a second binary with a different checksum.
    one.sh("cd /opt; dpkg-deb --extract first_amd64.deb cli; cp cli/usr/bin/swarmlite newer; echo >>newer")?;
    // Mount empty directories over `/run` and `/var/lib` to hide the machine's own daemon from the CLI. This also hides
    // Docker's socket, so link `/run/docker.sock` to `/opt/docker.sock`. `prepare_application` later mounts the real
    // socket there.
    let laptop = "mount -t tmpfs none /run && mount -t tmpfs none /var/lib && ln -s /opt/docker.sock /run && \
                  exec runuser -u laptop -- /opt/cli/usr/bin/swarmlite \"$@\"";
    fs::write(one.root.join("opt/laptop"), laptop)?;
    let cli = |arguments: &str, code: u8| -> Outcome<String> {
        let output = one
            .sh(&format!("cd /opt; code=0; unshare --mount sh laptop {arguments} 2>&1 || code=$?; echo exit $code"))?;
        assert!(output.ends_with(&format!("exit {code}\n")), "`{arguments}` should exit with {code}:\n{output}");
        Ok(output)
    };
    let expect = |arguments: &str, code: u8, text: &str| -> Outcome<()> {
        let output = cli(arguments, code)?;
        assert!(output.contains(text), "`{arguments}` should print {text:?}:\n{output}");
        Ok(())
    };
    let identities = || -> Outcome<[String; 2]> { Ok([one.sh(IDENTITY)?, two.sh(IDENTITY)?]) };

    log_step("node add: a failed check on one machine, or --plan, leaves all machines unchanged");
    expect("node add admin@one stranger@two", 1, "Permission denied")?;
    expect("node add admin@one guest@two", 1, "guest@two: the user is not root and cannot use sudo")?;
    expect("node add admin@one root@one", 1, "the same machine")?;
    expect("node add --plan admin@one root@two", 2, "root@two: would join the swarm as a worker")?;
    for host in [&one, &two] {
        assert_eq!(host.sh("command -v dockerd || true; command -v swarmlite || true")?, "");
    }

    log_step("node add: the first machine gets the binary and creates the swarm, and the second gets the package");
    expect("node add admin@one", 0, "There is no other node to test.")?;
    let add = "node add --package first_amd64.deb admin@one root@two";
    log_step("node add: an interrupted command completes when it is repeated");
    interrupt(&one, &two, add)?;
    expect(add, 0, "All nodes can reach each other.")?;
    let nodes = "node ls --format '{{.Hostname}} {{.Status}} {{.ManagerStatus}}'";
    expect(nodes, 0, "slone Ready Leader\nsltwo Ready \n")?;
    assert_eq!(cli("swarm join-token ls --quiet", 0)?, "exit 0\n", "the token is used up");
    for host in [&one, &two] {
        assert_eq!(host.sh("journalctl | grep -c SWMTKN || true")?, "0\n", "no token is logged");
    }

    log_step("node add: repeating it changes nothing, and restores a context that was not saved");
    let before = identities()?;
    cli(&format!("{add} --plan"), 0)?;
    one.sh("rm -r ~laptop/.docker")?;
    cli(add, 0)?;
    expect(nodes, 0, "slone Ready Leader\nsltwo Ready \n")?;
    assert_eq!(identities()?, before);

    log_step("node add: if the swarm is unreachable, the command fails instead of creating a new swarm");
    one.sh("mv ~admin/.ssh ~admin/ssh")?;
    expect("node add root@two", 1, "--new-swarm")?;
    one.sh("mv ~admin/ssh ~admin/.ssh")?;

    log_step("stack deploy --build: the application responds through its route");
    prepare_application(&one)?;
    expect("stack deploy --build --wait --timeout 2m -c shop/compose.yaml shop", 0, "Pushed shop-web")?;
    let request = format!("timeout 5 /opt/shop/busybox wget -q -O - --header 'Host: shop.test' http://{ONE}/");
    assert_eq!(one.until("the route responds", &request)?, PAGE);

    log_step("node upgrade: the manager and then the worker restart, and repeating it changes nothing");
    expect("node upgrade --package newer", 1, "installed from a Debian package")?;
    assert_eq!(identities()?, before);
    let upgrade = "node upgrade --package newer --package second_amd64.deb";
    let output = cli(upgrade, 0)?;
    let upgraded: Vec<&str> = output.lines().filter_map(|line| line.strip_suffix(": upgraded")).collect();
    assert_eq!(upgraded, ["admin@one", "root@two"], "{output}");
    one.sh("cmp /opt/newer /proc/$(systemctl show --property MainPID --value swarmlite)/exe")?;
    two.sh("dpkg-query --show --showformat '${Version}' swarmlite | grep -e '-2$'")?;
    cli(&format!("{upgrade} --plan"), 0)?;
    expect(nodes, 0, "slone Ready Leader\nsltwo Ready \n")
}
