//! Tests of `debug bundle`, with real daemons and the embedded engine. Scripts stand in for the hosts' programs.

#![allow(clippy::disallowed_methods)] // starts real processes and waits for them

use base64::Engine as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// The stand-ins. `ssh` runs its remote command on this machine, unless the host is `gone`.
const PROGRAMS: [(&str, &str); 5] = [
    ("journalctl", "cat journal"),
    ("systemctl", "echo ActiveState=failed"),
    ("swarmlite", "echo swarmlite 0.0.0"),
    ("sudo", "exit 1"),
    (
        "ssh",
        r#"for word; do [ "$word" != gone ] || { echo 'No route to host' >&2; exit 255; }; done; exec sh -c "$word""#,
    ),
];
/// A log with secrets that can be recognized by their form.
const JOURNAL: &str = "INFO the daemon is ready
WARN failed to join with SWMTKN-1-marker-token
WARN POST https://me:marker-user-info@hooks.example.org/marker-path failed
INFO engine call failed: exec: \"marker-quoted\": executable file not found
WARN failed to send alerts; retrying reason=\"cannot reach https://hooks.example.org/marker-field in time\"
3 | password = marker-invalid-line
";
const SETTINGS: &str = "# marker-comment\nlog-level = \"debug\"\npassword = \"marker-setting\"\n";

/// A directory with the stand-ins, in which the CLI runs. Dropping it shuts down its cluster.
struct Fixture {
    dir: tempfile::TempDir,
}

/// The unpacked files of a bundle, and the output of the command.
struct Bundle {
    files: BTreeMap<String, String>,
    stdout: String,
    stderr: String,
}

impl Fixture {
    fn new() -> Fixture {
        let fixture = Fixture { dir: tempfile::tempdir().unwrap() };
        fs::create_dir(fixture.dir.path().join("bin")).unwrap();
        for (name, script) in PROGRAMS {
            let path = fixture.dir.path().join("bin").join(name);
            fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        fixture.write("journal", JOURNAL);
        fixture.write("daemon.toml", SETTINGS);
        fixture
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).unwrap();
    }

    /// Runs the CLI against a node. The arguments are separated by white space.
    fn run(&self, node: &str, line: &str) -> Output {
        let (dir, args) = (self.dir.path(), line.split_whitespace().collect::<Vec<_>>());
        let mut command = Command::new(crate::support::binary(&args));
        command.args(&args).current_dir(dir).env_remove("DOCKER_HOST").env("DOCKER_CONFIG", dir);
        command.env("SWARMLITE_DEV_DIR", dir.join("dev"));
        command.env("SWARMLITE_HOST", format!("unix://{}/dev/{node}/swarmlite.sock", dir.display()));
        if !line.starts_with("dev ") {
            command.env("PATH", format!("{}/bin:{}", dir.display(), std::env::var("PATH").unwrap()));
            command.env("SWARMLITE_CONFIG", dir.join("daemon.toml"));
        }
        command.output().unwrap()
    }

    fn ok(&self, line: &str) -> String {
        let output = self.run("manager1", line);
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    fn wait_for(&self, line: &str, expected: &str) {
        let started = Instant::now();
        while !self.ok(line).contains(expected) {
            assert!(started.elapsed() < Duration::from_secs(60), "`{line}` does not print {expected}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Writes and unpacks a bundle, and checks that it contains no marker.
    fn bundle(&self, node: &str, line: &str) -> Bundle {
        let output = self.run(node, &format!("{line} -o bundle.tar.gz"));
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        assert!(output.status.success(), "{stderr}");
        let path = self.dir.path().join("bundle.tar.gz");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(&path).unwrap()));
        let mut files = BTreeMap::new();
        for entry in archive.entries().unwrap() {
            let (mut entry, mut content) = (entry.unwrap(), String::new());
            entry.read_to_string(&mut content).unwrap();
            let name = entry.path().unwrap().strip_prefix("swarmlite-debug").unwrap().display().to_string();
            files.insert(name, content);
        }
        fs::remove_file(&path).unwrap();
        let bundle = Bundle { files, stdout, stderr };
        bundle.lacks("marker");
        bundle
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if self.dir.path().join("dev").exists() {
            crate::support::check_dev_logs(&self.dir.path().join("dev"), || self.run("manager1", "dev down"));
        }
    }
}

impl Bundle {
    fn has(&self, name: &str, expected: &str) {
        let content = self.files.get(name).unwrap_or_else(|| panic!("{name} is missing: {}", self.stderr));
        assert!(content.contains(expected), "{name} lacks {expected}: {content}");
    }

    fn lacks(&self, secret: &str) {
        for (name, content) in &self.files {
            assert!(!content.contains(secret), "{name} contains {secret}: {content}");
        }
    }

    /// Checks that a part is missing, and that the index and stderr give the reason.
    fn failed(&self, name: &str, reason: &str) {
        let index: Value = serde_json::from_str(&self.files["index.json"]).unwrap();
        let part = index["Parts"].as_array().unwrap().iter().find(|part| part["Name"] == name);
        let error = part.and_then(|part| part["Error"].as_str()).unwrap_or_default();
        assert!(error.contains(reason) && !self.files.contains_key(name), "{name}: {index}");
        let reason = format!(" not collected: {error}");
        assert_eq!(self.stderr.matches(&format!("{reason}\n")).count(), 1, "{}", self.stderr);
        assert!(self.stdout.split_once("It lacks: ").is_some_and(|(_, names)| names.contains(name)), "{}", self.stdout);
        let mut warnings = self.stderr.split("WARNING: ");
        assert!(warnings.any(|warning| warning.contains(name) && warning.contains(&reason)), "{}", self.stderr);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn encoded(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

#[test]
fn bundle_has_the_facts_and_no_secrets() {
    let _addresses = crate::dev::lock_addresses();
    let fixture = Fixture::new();
    fixture.ok("dev up --managers 1 --workers 1 --engine embedded");
    // The webhook and the repository are at a port that nothing else can use.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let login = encoded("me:marker-login");
    fixture.write("config.json", &json!({"auths": {"registry.example.org": {"auth": login}}}).to_string());
    for (kind, name, data) in [
        ("secret", "password", "marker-secret"),
        ("secret", "hook", format!("{url}/marker-webhook").as_str()),
        ("secret", "backup", "RESTIC_PASSWORD=marker-restic\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=marker-aws\n"),
        ("config", "site", "marker-config"),
    ] {
        fixture.write("data", data);
        fixture.ok(&format!("{kind} create --label note=marker-{kind}-label {name} data"));
    }
    fixture.ok(&format!(
        "swarm update --autolock --task-history-limit 7 --label-add note=marker-swarm-label --alert-secret hook
         --policy backup-repository=s3:{url}/marker-repository --policy backup-secret=backup"
    ));
    fixture.ok("node update --label-add note=marker-node-label --label-add swarmlite.ssh=root@second worker1");
    fixture.ok("network create --driver overlay --label note=marker-network-label backend");
    fixture.ok("service create --detach --no-resolve-image --with-registry-auth --name web --env PASSWORD=marker-env
         --label note=marker-label --container-label note=marker-container-label
         --label traefik.http.routers.web.rule=Host(`shop.example.org`)&&Header(`X-Key`,`marker-rule`)
         --label traefik.http.services.web.loadbalancer.server.port=80 --label traefik.http.routers.web.middlewares=auth
         --label traefik.http.middlewares.auth.basicauth.users=admin:marker-basic-auth
         --label swarmlite.backup.command=marker-backup-command --entrypoint marker-command --health-cmd marker-health
         --log-driver json-file --log-opt tag=marker-log-option --network backend --secret password --config site
         --mount source=data,target=/data,volume-driver=local,volume-opt=o=marker-option,volume-label=a=marker-volume
         --mount source=files,target=/files registry.example.org/shop:1 --token=marker-argument");
    fixture.ok("service update --detach --no-resolve-image --env-add PASSWORD=marker-new-env web");
    fixture.ok("service create --detach --no-resolve-image --name broken --restart-condition none fail:start");
    fixture.wait_for("service ps broken", "Failed");
    fixture.wait_for("volume ls", "files");
    fixture.wait_for("alert ls", "broken");
    let keys = ["swarm join-token -q worker", "swarm join-token -q manager", "swarm unlock-key -q"];
    let keys = keys.map(|line| fixture.ok(line).trim().to_owned());
    // Only the services reveal that the words of the last line are secret.
    let line = "WARN rejected marker-env marker-new-env marker-argument marker-health marker-option marker-basic-auth";
    fixture.write("journal", &format!("{JOURNAL}WARN {}\n{line}\n", keys.join(" ")));

    let bundle = fixture.bundle("manager1", "debug bundle");
    for secret in keys.iter().chain(&[login, encoded("marker-secret"), encoded("marker-config")]) {
        bundle.lacks(secret);
    }
    for (name, fact) in [
        ("index.json", env!("CARGO_PKG_VERSION")),
        ("version.json", env!("CARGO_PKG_VERSION")),
        ("info.json", r#""LocalNodeState": "active""#),
        ("swarm.json", r#""TaskHistoryRetentionLimit": 7"#),
        ("swarm.json", r#""swarmlite.policy.backup-secret": "backup""#),
        ("nodes.json", r#""Hostname": "worker1""#),
        ("services.json", "registry.example.org/shop:1"),
        ("services.json", "PASSWORD=[redacted]"),
        ("tasks.json", "executable file not found"),
        ("networks.json", "backend"),
        ("volumes.json", "files"),
        ("routes.json", "shop.example.org"),
        ("dns.json", r#""Names": []"#),
        ("alerts.json", "service-degraded"),
        ("doctor.json", "service broken has 0/1 replicas"),
        ("events.json", r#""name": "web""#),
        ("hosts/local/daemon.log", "WARN rejected [redacted]"),
        ("hosts/ssh-root@second/daemon.log", "the daemon is ready"),
    ] {
        bundle.has(name, fact);
    }
    assert!(!bundle.stderr.contains("not collected"), "{}", bundle.stderr);
    assert!(bundle.stdout.contains("still contains host"), "{}", bundle.stdout);
}

#[test]
fn bundle_describes_a_worker_and_a_swarm_without_quorum() {
    let _addresses = crate::dev::lock_addresses();
    let fixture = Fixture::new();
    fixture.ok("dev up --managers 2 --workers 1 --engine embedded");
    fixture.ok("node update --label-add swarmlite.ssh=gone manager2");
    let worker = fixture.bundle("worker1", "debug bundle");
    worker.has("info.json", r#""ControlAvailable": false"#);
    worker.failed("nodes.json", "not a swarm manager");
    worker.failed("hosts/others", "the list of nodes is unavailable");
    let alone = fixture.bundle("manager1", "debug bundle --no-ssh");
    assert!(!alone.files["index.json"].contains("hosts/ssh-"), "{}", alone.files["index.json"]);

    fixture.ok("dev kill manager2");
    let manager = fixture.bundle("manager1", "debug bundle");
    manager.has("nodes.json", "manager2");
    manager.has("index.json", "may be out of date");
    manager.failed("hosts/ssh-gone", "gone");
    manager.failed("hosts/others", "worker1");
}

#[test]
fn bundle_has_the_log_of_a_daemon_that_is_down() {
    let fixture = Fixture::new();
    let bundle = fixture.bundle("manager1", "debug bundle");
    bundle.failed("version.json", "Cannot connect to the Swarmlite daemon");
    bundle.has("index.json", env!("CARGO_PKG_VERSION"));
    bundle.has("hosts/local/system.txt", "ActiveState=failed");
    bundle.has("hosts/local/daemon.toml", r#"log-level = "debug""#);
    bundle.has("hosts/local/daemon.log", "hooks.example.org");
    bundle.has("hosts/local/daemon.log", "reason=cannot reach https://hooks.example.org/[redacted] in time");

    fixture.write("journal", "");
    fixture.bundle("manager1", "debug bundle").failed("hosts/local/daemon.log", "systemd-journal");
}

#[test]
fn bundle_never_replaces_a_file() {
    let fixture = Fixture::new();
    let output = fixture.run("manager1", "debug bundle -o journal");
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("cannot write journal: it already exists"), "{output:?}");
    assert_eq!(fs::read_to_string(fixture.dir.path().join("journal")).unwrap(), JOURNAL);
}
