//! End-to-end test of `backup`, `restore` and `init --force-new-cluster`, with real processes and the embedded engine.

#![allow(clippy::disallowed_methods)] // starts real processes and waits for them

use crate::support::{assert_no_panic, check_dev_logs, read_log};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// The timeout of `wait_until`. It is long because the host may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster in a temporary directory. Both are removed on drop.
struct TestCluster {
    dir: PathBuf,
    daemon: Option<Child>,
}

impl TestCluster {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(crate::support::binary(args));
        command
            .args(args)
            .current_dir(&self.dir)
            .env_remove("DOCKER_HOST")
            .env("SWARMLITE_DEV_DIR", self.dir.join("dev"));
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}{}", text(&output.stdout), text(&output.stderr));
        text(&output.stdout)
    }

    fn fails_with(&self, args: &[&str], expected: &str) {
        let output = self.run(args);
        assert_eq!(output.status.code(), Some(1), "{args:?}: {}", text(&output.stdout));
        assert!(text(&output.stderr).contains(expected), "{args:?}: {}", text(&output.stderr));
    }

    fn wait_until(&self, description: &str, mut condition: impl FnMut(&TestCluster) -> bool) {
        let started = Instant::now();
        while !condition(self) {
            assert!(
                started.elapsed() < TIMEOUT,
                "still waiting: {description}\n{}",
                text(&self.run(&["node", "ls"]).stdout)
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if let Some(daemon) = &mut self.daemon {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        let log = read_log(&self.dir.join("new.log"));
        check_dev_logs(&self.dir.join("dev"), || {
            let _ = self.run(&["dev", "down"]);
            let _ = std::fs::remove_dir_all(&self.dir);
        });
        assert_no_panic(&log);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

// Promise: restore-whole
#[test]
fn restore_recovers_services_and_secrets() {
    let _addresses = crate::dev::lock_addresses();
    let dir = std::env::temp_dir().join(format!("swarmlite-disaster-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let mut cluster = TestCluster { dir, daemon: None };
    cluster.ok(&["dev", "up", "--managers", "1", "--workers", "1", "--engine", "embedded"]);
    let socket = cluster.dir.join("dev/manager1/swarmlite.sock");
    let host = format!("unix://{}", socket.display());
    let at =
        |host: &str, args: &[&str]| [&["-H", host], args].concat().iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
    let on = |cluster: &TestCluster, host: &str, args: &[&str]| {
        let args = at(host, args);
        cluster.ok(&args.iter().map(String::as_str).collect::<Vec<_>>())
    };
    // Run all tasks on the worker. The test kills the manager later. If the manager ran tasks, the test would have to
    // wait until the node was marked down and its tasks were replaced.
    on(&cluster, &host, &["node", "update", "--availability", "drain", "manager1"]);
    on(&cluster, &host, &["service", "create", "--detach", "--name", "web", "--replicas", "4", "web:1"]);
    let mut create = cluster.command(&["-H", &host, "secret", "create", "password", "-"]);
    let mut create = create.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    create.stdin.take().unwrap().write_all(b"swordfish").unwrap();
    assert!(create.wait().unwrap().success());

    // Create a backup, and check the error cases.
    let output = on(&cluster, &host, &["backup", "create", "b.bak"]);
    assert!(output.contains("1 secret,") && output.contains("verified"), "{output}");
    let key = output.split_whitespace().find(|w| w.starts_with("SWMBAK-1-")).expect("the key is shown").to_owned();
    cluster.fails_with(&["-H", &host, "backup", "create", "b.bak"], "already exists");
    std::fs::write(cluster.dir.join("key"), &key).unwrap();
    std::fs::write(cluster.dir.join("other"), cluster.ok(&["backup", "generate-key"])).unwrap();
    let file = std::fs::read(cluster.dir.join("b.bak")).unwrap();
    assert!(!file.windows(9).any(|w| w == b"swordfish"));
    cluster.ok(&["backup", "verify", "--key-file", "key", "b.bak"]);
    cluster.fails_with(&["backup", "verify", "--key-file", "other", "b.bak"], "the key does not match this backup");
    cluster.fails_with(&["backup", "verify", "b.bak"], "a backup key is required");
    let mut piped = cluster.command(&["backup", "verify", "--key-file", "key", "-"]);
    let piped = piped.stdin(std::fs::File::open(cluster.dir.join("b.bak")).unwrap()).output().unwrap();
    assert!(piped.status.success(), "{}", text(&piped.stderr));
    cluster.fails_with(&["backup", "verify", "--key-file", "key", "-"], "the input is empty");
    // The environment supplies the key if there is no flag, and a flag overrides it.
    for (variable, args) in [
        (key.as_str(), &["backup", "verify", "b.bak"] as &[_]),
        ("a wrong key", &["backup", "verify", "--key-file", "key", "b.bak"]),
    ] {
        let verified = cluster.command(args).env("SWARMLITE_BACKUP_KEY", variable).output().unwrap();
        assert!(verified.status.success(), "{args:?}: {}", text(&verified.stderr));
    }
    cluster.fails_with(&["restore", "--key-file", "other", "--data-dir", "new", "b.bak"], "the key does not match");
    cluster.fails_with(&["restore", "--key-file", "key", "--data-dir", "dev", "b.bak"], "Reset this host first");
    cluster.fails_with(&["restore", "--key-file", "key", "--data-dir", "new", "key"], "is not a Swarmlite backup");
    let running = cluster.dir.join("dev/manager1/data");
    cluster.fails_with(
        &["restore", "--key-file", "key", "--data-dir", running.to_str().expect("the path must be UTF-8"), "b.bak"],
        "is running on",
    );
    assert!(!cluster.dir.join("new").exists(), "a rejected restore must leave nothing behind");

    // Kill the manager and delete its data. The worker keeps running.
    let listed = cluster.ok(&["dev", "ls"]);
    let address = listed.lines().find(|l| l.starts_with("manager1")).and_then(|l| l.split_whitespace().nth(2));
    let address = address.expect("`dev ls` must show the address of manager1").to_owned();
    cluster.ok(&["dev", "kill", "manager1"]);
    std::fs::remove_dir_all(&running).unwrap();
    // Create the files that a daemon leaves behind if it was installed but never joined a swarm.
    std::fs::create_dir(cluster.dir.join("new")).unwrap();
    for left in ["last-fault", "lock", "networks.lock", "proxy.lock"] {
        std::fs::write(cluster.dir.join("new").join(left), "").unwrap();
    }
    // A newly formatted disk has this directory.
    std::fs::create_dir(cluster.dir.join("new/lost+found")).unwrap();
    let output = cluster.ok(&["restore", "--key", &key, "--data-dir", "new", "--listen-addr", &address, "b.bak"]);
    assert!(output.contains("only manager") && output.contains("swarmlite daemon --data-dir"), "{output}");
    assert!(output.contains("2 nodes"), "the count must include only the nodes in the backup: {output}");
    let new = cluster.dir.join("new.sock");
    let args = ["daemon", "--data-dir", "new", "--engine", "embedded", "--listen-addr", &address, "--socket"];
    let log = std::fs::File::create(cluster.dir.join("new.log")).unwrap();
    let daemon = cluster.command(&args).arg(&new).stderr(log).spawn().unwrap();
    cluster.daemon = Some(daemon);
    let new = format!("unix://{}", new.display());
    cluster.wait_until("the worker reconnects and all replicas run", |cluster| {
        let nodes = text(&cluster.run(&["-H", &new, "node", "ls"]).stdout);
        let worker = nodes.lines().find(|l| l.contains("worker1")).unwrap_or_default();
        worker.contains("Ready") && text(&cluster.run(&["-H", &new, "service", "ls"]).stdout).contains("4/4")
    });
    let moved = on(&cluster, &new, &["service", "scale", "--detach", "web=5"]);
    assert!(moved.contains("web"), "{moved}");
    cluster.wait_until("the new task runs", |cluster| {
        text(&cluster.run(&["-H", &new, "service", "ls"]).stdout).contains("5/5")
    });
    assert!(on(&cluster, &new, &["secret", "ls"]).contains("password"));

    // `--force-new-cluster` always works with a single manager.
    let output = on(&cluster, &new, &["init", "--force-new-cluster"]);
    assert!(output.contains("is now a manager"), "{output}");
    cluster.wait_until("the service keeps running", |cluster| {
        text(&cluster.run(&["-H", &new, "service", "ls"]).stdout).contains("5/5")
    });
}
