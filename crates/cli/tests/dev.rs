//! End-to-end tests of `swarmlite dev`, with real processes on loopback addresses and the embedded engine.

#![allow(clippy::disallowed_methods)] // starts real processes

use std::path::Path;
use std::process::{Command, Output};
use std::sync::{Mutex, MutexGuard};

/// Serializes the tests, because two clusters that start concurrently could pick the same addresses.
static ADDRESSES: Mutex<()> = Mutex::new(());

/// Waits until no other test runs a `dev` cluster. Hold the guard until the cluster is down.
pub(crate) fn lock_addresses() -> MutexGuard<'static, ()> {
    // A failed test leaves nothing behind that affects others, so ignore poisoning.
    ADDRESSES.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// A `swarmlite dev` cluster in a temporary directory. Dropping it shuts the cluster down.
struct DevCluster {
    dir: tempdir::Dir,
    /// Held until the cluster is down.
    _guard: MutexGuard<'static, ()>,
}

/// A temporary directory that is removed on drop.
mod tempdir {
    use std::path::PathBuf;

    pub(crate) struct Dir(pub(crate) PathBuf);

    impl Dir {
        pub(crate) fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("swarmlite-{name}-{}", std::process::id()));
            std::fs::create_dir_all(&path).expect("failed to create the directory");
            Self(path)
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

impl DevCluster {
    fn new(name: &str) -> DevCluster {
        let guard = lock_addresses();
        DevCluster { dir: tempdir::Dir::new(name), _guard: guard }
    }

    fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_swarmlite"));
        command.args(["dev", "--dir"]).arg(&self.dir.0).args(args).env_remove("DOCKER_HOST");
        crate::support::check_dev_logs(&self.dir.0, || command.output().expect("failed to run swarmlite"))
    }

    fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        assert!(output.status.success(), "dev {args:?}: {stdout}{stderr}");
        stdout
    }

    fn fails_with(&self, args: &[&str], expected: &str) {
        let output = self.run(args);
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "dev {args:?}: {stderr}");
        assert!(stderr.contains(expected), "dev {args:?}: {stderr}");
    }
}

/// A command's stdout, stderr and exit code.
type CommandOutput = (String, String, Option<i32>);

impl DevCluster {
    /// Runs a command against the first manager.
    fn swarmlite(&self, args: &[&str]) -> CommandOutput {
        let socket = self.dir.0.join("manager1/swarmlite.sock");
        let mut command = Command::new(crate::support::binary(args));
        command.arg("-H").arg(format!("unix://{}", socket.display())).args(args);
        let output = command.output().expect("failed to run swarmlite");
        (text(&output.stdout), text(&output.stderr), output.status.code())
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        let _ = self.run(&["down"]);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn status_of(table: &str, node: &str) -> String {
    table.lines().find(|line| line.starts_with(node)).unwrap_or_default().to_string()
}

// Promise: cli-dev
#[test]
fn cluster_lifecycle() {
    let dev = DevCluster::new("dev-life");
    dev.fails_with(&["ls"], "there is no cluster in");
    let printed = dev.ok(&["up", "--managers", "3", "--workers", "1", "--engine", "embedded"]);
    for part in ["manager1", "manager3", "worker1", "Leader", "Reachable", "SWARMLITE_HOST=unix://", "EMBEDDED"] {
        assert!(printed.contains(part), "{part} is missing in:\n{printed}");
    }
    dev.fails_with(&["up"], "a cluster already exists in");
    dev.fails_with(&["kill", "manager9"], "its nodes are manager1, manager2, manager3, worker1");
    assert_eq!(dev.ok(&["ls", "--quiet"]), "manager1\nmanager2\nmanager3\nworker1\n");

    let killed = dev.ok(&["kill", "leader"]).trim().to_string();
    assert!(killed.starts_with("manager"), "{killed}");
    dev.fails_with(&["kill", &killed], "is not running");
    dev.ok(&["stop", "worker1"]);
    let table = dev.ok(&["ls"]);
    assert!(status_of(&table, &killed).contains("stopped"), "{table}");
    assert!(status_of(&table, "worker1").contains("stopped"), "{table}");

    assert_eq!(dev.ok(&["start", "worker1"]), "worker1\n");
    dev.fails_with(&["start", "worker1"], "is already running");
    assert_eq!(dev.ok(&["start"]), format!("{killed}\n"));
    let table = dev.ok(&["ls"]);
    assert!(!table.contains("stopped"), "{table}");

    dev.ok(&["down"]);
    dev.fails_with(&["down"], "there is no cluster in");
    assert!(!Path::new(&dev.dir.0).join("manager1").exists(), "`dev down` must delete the node's files");
}

#[test]
fn task_with_a_volume_starts_after_its_node_restarts() {
    let dev = DevCluster::new("dev-volume");
    dev.ok(&["up", "--managers", "1", "--workers", "0", "--engine", "embedded"]);
    let deploy = |image: &str| {
        let file = dev.dir.0.join("compose.yml");
        let timing = "{update_config: {monitor: 1ms}, restart_policy: {delay: 1ms}}";
        let db = format!("{{image: {image}, volumes: ['rows:/data'], deploy: {timing}}}");
        std::fs::write(&file, format!("services: {{db: {db}}}\nvolumes: {{rows: {{}}}}")).unwrap();
        let flags = ["--resolve-image=never", "--wait", "--timeout=60s", "-c", file.to_str().unwrap()];
        let output = dev.swarmlite(&[&["stack", "deploy", "shop"], &flags[..]].concat());
        assert_eq!(output.2, Some(0), "{output:?}");
    };
    deploy("one");
    dev.ok(&["stop", "manager1"]);
    dev.ok(&["start"]);
    deploy("two");
}

#[test]
fn up_fails_without_an_engine() {
    let dev = DevCluster::new("dev-engine");
    dev.fails_with(&["up", "--docker-host", "unix:///nonexistent/docker.sock"], "--engine embedded");
    dev.fails_with(&["ls"], "there is no cluster in");
    let output = dev.run(&["up", "--managers", "0"]);
    assert_eq!(output.status.code(), Some(125), "{}", text(&output.stderr));
}

#[test]
fn nodes_ignore_host_configuration() {
    let dev = DevCluster::new("dev-settings");
    // Use a missing file in place of /etc/swarmlite/daemon.toml. A daemon that tried to read it would fail to start.
    let settings = dev.dir.0.join("missing.toml");
    let mut up = Command::new(env!("CARGO_BIN_EXE_swarmlite"));
    up.args(["dev", "--dir"]).arg(&dev.dir.0).args(["up", "--managers", "1", "--workers", "1", "--engine", "embedded"]);
    let output = up.env_remove("DOCKER_HOST").env("SWARMLITE_CONFIG", settings).output().unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

// Promise: plan-true
#[test]
fn extension_commands_work_on_real_cluster() {
    let dev = DevCluster::new("dev-beyond");
    dev.ok(&["up", "--managers", "1", "--workers", "2", "--engine", "embedded"]);
    let create = ["service", "create", "--no-resolve-image", "--quiet", "--name"];
    let created = dev.swarmlite(&[&create[..], &["web", "--replicas", "3", "nginx:1"]].concat());
    assert_eq!(created.2, Some(0), "{created:?}");

    // The README's example has a route.
    assert!(dev.swarmlite(&["info", "--format", "{{json .Swarm.Cluster.Spec.Labels}}"]).0.contains(":\"managers\""));

    // A plan changes nothing.
    let (plan, _, code) = dev.swarmlite(&["service", "scale", "--plan", "web=6"]);
    assert!(plan.contains("service web: replicas 3 -> 6\n") && plan.contains("web.6") && code == Some(2), "{plan}");
    let (plan, _, code) = dev.swarmlite(&["service", "scale", "--plan", "web=3"]);
    assert!(plan.starts_with("Nothing would change.\n") && code == Some(0), "{plan}");
    let (drained, _, code) =
        dev.swarmlite(&["simulate", "--drain", "worker1", "--kill", "worker2", "--scale", "web=4"]);
    assert!(drained.contains("4 web") && code == Some(2), "{drained}");
    let count = ["service", "ls", "--format", "{{.Name}} {{.Replicas}}"];
    assert_eq!(dev.swarmlite(&count).0, "web 3/3\n");

    // Exec works on any node.
    for slot in 1..=3 {
        let (out, err, code) = dev.swarmlite(&["service", "exec", &format!("web.{slot}"), "echo", "here"]);
        assert_eq!((out.as_str(), code), ("here\n", Some(0)), "{slot}: {err}");
    }
    let exit = dev.swarmlite(&["service", "exec", "web", "sh", "-c", "exit 7"]);
    assert_eq!(exit.2, Some(7), "{exit:?}");

    // The CLI explains why a service cannot be scheduled, and which swarm policy rejects a privileged service.
    dev.swarmlite(&[&create[..], &["big", "-d", "--reserve-cpu", "4000", "nginx:1"]].concat());
    let (why, err, code) = dev.swarmlite(&["service", "why", "big"]);
    assert!(why.contains("big.1") && why.contains("worker1") && why.contains("4000") && code == Some(0), "{why}{err}");
    let (_, err, code) = dev.swarmlite(&[&create[..], &["root", "-d", "--privileged", "nginx:1"]].concat());
    assert!(err.contains("swarmlite.policy.privileged=allow") && code == Some(1), "{err}");
    assert_eq!(dev.swarmlite(&["swarm", "update", "--policy", "privileged=allow"]).2, Some(0));
    let (_, err, code) = dev.swarmlite(&[&create[..], &["root", "-d", "--privileged", "nginx:1"]].concat());
    assert_eq!(code, Some(0), "{err}");
    let scheduled = dev
        .swarmlite(&[&create[..], &["nightly", "--mode", "cron-job", "--schedule", "0 3 * * *", "nginx:1"]].concat());
    assert_eq!(scheduled.2, Some(0), "{scheduled:?}");
    let (rebalance, err, code) = dev.swarmlite(&["node", "rebalance", "web"]);
    assert!(rebalance.starts_with("Rebalancing web,") && code == Some(0), "{rebalance}{err}");
    dev.ok(&["down"]);
}

// Promise: network-check, network-way
#[test]
fn network_check_and_why_diagnose_problems() {
    let dev = DevCluster::new("dev-networks");
    dev.ok(&["up", "--managers", "1", "--workers", "2", "--engine", "embedded"]);
    let (table, err, code) = dev.swarmlite(&["network", "check"]);
    assert!(table.ends_with("\nAll nodes can reach each other.\n") && code == Some(0), "{table}{err}");
    let columns: Vec<Vec<&str>> = table.lines().take(4).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(columns[1], ["manager1", "-", "ok", "-", "-", "ok"]);
    assert_eq!(columns[3], ["worker2", "ok", "ok", "-", "-", "ok"]);

    assert_eq!(dev.swarmlite(&["network", "create", "-d", "overlay", "front"]).2, Some(0));
    let create = ["service", "create", "--no-resolve-image", "--quiet", "--name"];
    for (name, network) in [("shop", "front"), ("db", "name=front,alias=store"), ("alone", "none")] {
        let created = dev.swarmlite(&[&create[..], &[name, "--network", network, "nginx:1"]].concat());
        assert_eq!(created.2, Some(0), "{created:?}");
    }
    let (trace, err, code) = dev.swarmlite(&["network", "why", "shop", "store"]);
    assert!(trace.ends_with("\nthe connection should reach db.1\n") && code == Some(0), "{trace}{err}");
    let (trace, _, code) = dev.swarmlite(&["network", "why", "shop", "alone"]);
    assert!(trace.contains("`swarmlite service update --network-add front alone`") && code == Some(1), "{trace}");
    let names = ["network", "ls", "--format", "{{.Name}} {{.Driver}}"];
    assert_eq!(dev.swarmlite(&names).0, "front overlay\ningress overlay\n");

    let (found, err, code) = dev.swarmlite(&["doctor"]);
    let simulated = "Not checked (host): the embedded engine of ";
    assert!(found.contains(simulated) && code == Some(0), "{found}{err}");
    assert!(found.ends_with("\nNo problems found, but 1 check could not run.\n"), "{found}");

    dev.ok(&["stop", "worker2"]);
    let (found, _, code) = dev.swarmlite(&["doctor"]);
    assert!(found.contains("Problem (node-down): node worker2 is down") && code == Some(1), "{found}");
    let (found, _, code) = dev.swarmlite(&["network", "check", "--format", "json"]);
    assert!(found.contains("worker2 is unavailable: its daemon was stopped; ") && code == Some(1), "{found}");
    dev.ok(&["down"]);
}

#[test]
fn volume_is_listed_moved_and_removed() {
    let dev = DevCluster::new("dev-volume");
    dev.ok(&["up", "--managers", "1", "--workers", "1", "--engine", "embedded"]);
    let expect = |line: &str, code: i32, parts: &[&str]| {
        let (stdout, stderr, actual) = dev.swarmlite(&line.split(' ').collect::<Vec<_>>());
        let output = stdout + &stderr;
        assert!(actual == Some(code) && parts.iter().all(|part| output.contains(part)), "{line}: {actual:?} {output}");
        output
    };
    let listed = || expect("volume ls --format {{.Name}}|{{.Node}}|{{.Services}}|{{.StaleCopies}}", 0, &[]);
    expect("node update --availability pause manager1", 0, &[]);
    expect("service create -q --name db --update-monitor 100ms --mount src=rows,dst=/data db:1", 0, &[]);
    expect("node update --availability active manager1", 0, &[]);
    assert_eq!(listed(), "rows|worker1|db|\n");

    expect("volume move nothing manager1", 1, &["nothing"]);
    expect("volume move rows nowhere", 1, &["nowhere"]);
    expect("volume backup rows", 1, &["backup setup"]);
    let setup = format!("backup setup /backups --recovery-file {}/recovery.env", dev.dir.0.display());
    expect(&setup, 1, &["only simulates a repository"]);
    expect("volume move --plan rows manager1", 2, &["TO COPY", "worker1 -> manager1"]);
    assert_eq!(listed(), "rows|worker1|db|\n");

    let outcome = ["from node worker1 to node manager1", "stays on node worker1", "Service db is running."];
    expect("volume move rows manager1", 0, &outcome);
    assert_eq!(listed(), "rows|manager1|db|worker1\n");
    expect("volume rm --force rows", 1, &["db"]);
    expect("volume rm --stale rows", 0, &["Deleted volume rows on node worker1."]);
    assert_eq!(listed(), "rows|manager1|db|\n");
}

// Promise: secret-command, stack-secret-env
#[test]
fn unchanged_command_output_restarts_nothing() {
    let dev = DevCluster::new("dev-command");
    dev.ok(&["up", "--managers", "1", "--workers", "0", "--engine", "embedded"]);
    let (file, value) = (dev.dir.0.join("compose.yml"), dev.dir.0.join("value"));
    let service = "{image: nginx, environment: [PASSWORD=secret://db]}";
    std::fs::write(&file, format!("services: {{web: {service}}}\nsecrets: {{db: {{x-command: cat value}}}}")).unwrap();
    std::fs::write(&value, "marker-one\n").unwrap();
    let deploy = |flags: &[&str], code: i32| {
        let args = ["stack", "deploy", "--resolve-image", "never", "-c", file.to_str().unwrap(), "shop"];
        let output = dev.swarmlite(&[&args[..], flags].concat());
        assert!(output.2 == Some(code) && !format!("{output:?}").contains("marker"), "{output:?}");
    };
    let tasks = || dev.swarmlite(&["stack", "ps", "--quiet", "shop"]).0;
    deploy(&["--plan"], 2);
    deploy(&["--wait"], 0);
    let before = tasks();
    deploy(&["--plan", "--run-secret-commands"], 0);
    deploy(&["--wait"], 0);
    assert_eq!(tasks(), before);

    std::fs::write(&value, "marker-two\n").unwrap();
    deploy(&["--plan"], 0);
    deploy(&["--plan", "--run-secret-commands"], 2);
    dev.ok(&["down"]);
}
