//! Tests of a stack's secrets that come from commands or go into environment variables.

#![allow(clippy::disallowed_methods)] // writes and reads the files of a project

use crate::support::{FakeDaemon, Reply, RunOutput};
use docker_api::Data;
use serde_json::json;

/// Secret content that must never appear in any output.
const MARKER: &str = "hunter2-marker";
/// A command that prints the file `value`, and adds a line to the file `runs`.
const COUNTED: &str = "sh -c 'echo >>runs; cat value'";

/// A Compose file in a temporary directory.
struct Project(tempfile::TempDir);

impl Project {
    /// Creates a project in which two services have `keys`, and the secret `db` comes from `command`.
    fn new(keys: &str, command: &str) -> Project {
        let project = Project(tempfile::tempdir().unwrap());
        let services = format!("services: {{a: {{image: a, {keys}}}, b: {{image: b, {keys}}}}}");
        let secrets = format!("secrets:\n  db:\n    x-command: {command}\n  unused:\n    x-command: 'false'\n");
        project.write("compose.yml", format!("{services}\n{secrets}").as_bytes());
        project.write("value", MARKER.as_bytes());
        project.write("runs", b"");
        project
    }

    fn write(&self, name: &str, content: &[u8]) {
        std::fs::write(self.0.path().join(name), content).unwrap();
    }

    fn runs(&self) -> usize {
        std::fs::read(self.0.path().join("runs")).unwrap().len()
    }

    /// Runs a `stack` command on the file, and checks that it does not print the marker.
    async fn run(&self, daemon: &FakeDaemon, args: &[&str]) -> RunOutput {
        let file = self.0.path().join("compose.yml");
        let run = daemon.run(&[&["stack"][..], args, &["-c", file.to_str().unwrap()][..]].concat()).await;
        assert!(!run.stdout.contains(MARKER) && !run.stderr.contains(MARKER), "{run:?}");
        run
    }

    async fn deploy(&self, daemon: &FakeDaemon, flags: &[&str]) -> RunOutput {
        self.run(daemon, &[&["deploy", "--resolve-image", "never", "shop"][..], flags].concat()).await
    }
}

/// Returns a swarm without services. It has no validation endpoint.
fn empty_swarm() -> FakeDaemon {
    let created = Reply::json(json!({"ID": "n".repeat(25)}));
    FakeDaemon::start()
        .on("GET /services", Reply::json(json!([])))
        .on("GET /secrets", Reply::json(json!([stored_secret()])))
        .on("POST /networks/create", created.clone())
        .on("POST /secrets/create", created.clone())
        .on("POST /configs/create", created.clone())
        .on("POST /services/create", created)
}

fn stored_secret() -> serde_json::Value {
    let spec = json!({"Name": "shop_db", "Labels": {"com.docker.stack.namespace": "shop"}});
    json!({"ID": "s".repeat(25), "Version": {"Index": 1}, "Spec": spec})
}

fn validating(daemon: FakeDaemon) -> FakeDaemon {
    daemon.on("POST /swarmlite/validate", Reply::json(json!({"Errors": []})))
}

/// Returns the bodies of the requests whose line contains `path`.
fn bodies(daemon: &FakeDaemon, path: &str) -> Vec<serde_json::Value> {
    let found = daemon.requests().into_iter().filter(|(line, _)| line.contains(path));
    found.map(|(_, body)| serde_json::from_str(&body).unwrap()).collect()
}

// Promise: secret-command
#[tokio::test]
async fn command_output_is_the_secret_byte_for_byte() {
    let pem = "-----BEGIN KEY-----\nYWJj\n-----END KEY-----\n";
    let lines = [(&b"pa$word ${HOME} $$"[..], "\n"), (b" \"a\" 'b' \\n #c", "\r\n")];
    for (value, line_ending) in lines.into_iter().chain([(pem.as_bytes(), ""), (&[0, 159, 255, b'\n'][..], "")]) {
        let (daemon, project) = (empty_swarm(), Project::new("secrets: [db]", COUNTED));
        let value = [MARKER.as_bytes(), value].concat();
        project.write("value", &[value.as_slice(), line_ending.as_bytes()].concat());
        let run = project.deploy(&daemon, &[]).await;
        assert_eq!((run.code, project.runs()), (Some(0), 1), "{run:?}");
        assert_eq!(daemon.body_of("POST /v1.52/secrets/create")["Data"], json!(Data(value)));

        let record: Data =
            serde_json::from_value(daemon.body_of("POST /v1.52/configs/create")["Data"].clone()).unwrap();
        assert!(!String::from_utf8(record.0).unwrap().contains(MARKER));
        assert!(daemon.requests().iter().all(|(_, body)| !body.contains(MARKER)));
    }
}

#[tokio::test]
async fn command_has_no_shell_and_sees_dot_env() {
    for (command, expected) in [("echo $$FROM_FILE | cat", "$FROM_FILE | cat"), ("printenv FROM_FILE", "value")] {
        let (daemon, project) = (empty_swarm(), Project::new("secrets: [db]", command));
        project.write(".env", b"FROM_FILE=value\n");
        let run = project.deploy(&daemon, &[]).await;
        assert_eq!(run.code, Some(0), "{run:?}");
        assert_eq!(daemon.body_of("POST /v1.52/secrets/create")["Data"], json!(Data(expected.into())));
    }
}

// Promise: secret-command
#[tokio::test]
async fn failed_command_changes_nothing() {
    for (command, expected) in [
        ("sh -c 'cat value; echo locked >&2; exit 3'", "locked\n"),
        ("sh -c 'cat value; exit 3'", "it failed (exit status: 3)"),
        ("'true'", "it printed nothing"),
        ("echo", "it printed nothing"),
        ("./absent", "cannot start it"),
    ] {
        let daemon = empty_swarm();
        let run = Project::new("secrets: [db]", command).deploy(&daemon, &[]).await;
        assert!(run.code == Some(1) && run.stderr.contains(expected), "{run:?}");
        assert!(run.stderr.contains(": secrets.db: cannot get secret shop_db from the command"), "{run:?}");
        assert!(daemon.requests().iter().all(|(line, _)| line.starts_with("GET ")));
    }
}

// Promise: secret-command
#[tokio::test]
async fn config_and_plan_do_not_run_commands() {
    let update = format!("/secrets/{}/update", "s".repeat(25));
    let daemon = validating(empty_swarm())
        .on("GET /secrets/shop_db", Reply::json(stored_secret()))
        .on(&format!("POST {update}"), Reply::json(json!({"Changes": false})));
    let project = Project::new("secrets: [db]", COUNTED);
    let run = project.run(&daemon, &["config"]).await;
    assert!(run.code == Some(0) && run.stdout.contains("x-command"), "{run:?}");

    let run = project.deploy(&daemon, &["--plan"]).await;
    assert!(run.stdout.contains("secret shop_db was not compared"), "{run:?}");
    assert_eq!(project.runs(), 0);

    let run = project.deploy(&daemon, &["--plan", "--run-secret-commands"]).await;
    assert!(run.code == Some(2) && !run.stdout.contains("not compared"), "{run:?}");
    assert_eq!(project.runs(), 1);
    assert_eq!(bodies(&daemon, &update).last().unwrap()["Data"], json!(Data(MARKER.into())));
}

// Promise: stack-secret-env
#[tokio::test]
async fn secret_variable_needs_a_daemon_that_supports_it() {
    let project = Project::new("environment: [PASSWORD=secret://db]", COUNTED);
    for (daemon, expected) in [
        (empty_swarm().named("Swarmlite/0.5.0 (linux)"), "the manager runs release 0.5.0"),
        (empty_swarm().named("Docker/28.5.0 (linux)"), "runs Docker Swarm"),
    ] {
        let run = project.deploy(&daemon, &[]).await;
        assert!(run.code == Some(1) && run.stderr.contains(expected), "{run:?}");
        assert!(bodies(&daemon, "/create").is_empty());
    }

    let daemon = validating(empty_swarm());
    let run = project.deploy(&daemon, &[]).await;
    assert_eq!(run.code, Some(0), "{run:?}");
    assert_eq!(bodies(&daemon, "/services/create")[0]["Labels"]["swarmlite.secret-env"], "PASSWORD=shop_db");
}

#[tokio::test]
async fn empty_source_of_an_existing_secret_is_reported() {
    let daemon = validating(empty_swarm())
        .on("GET /secrets/shop_db", Reply::json(stored_secret()))
        .on(&format!("POST /secrets/{}/update", "s".repeat(25)), Reply::json(json!({})));
    let project = Project::new("secrets: [db]", COUNTED);
    project.write("compose.yml", b"services: {a: {image: a, secrets: [db]}}\nsecrets: {db: {file: value}}\n");
    for (data, is_reported) in [(MARKER, false), ("", true)] {
        project.write("value", data.as_bytes());
        let run = project.deploy(&daemon, &[]).await;
        assert_eq!((run.code, run.stderr.contains("secret shop_db is empty")), (Some(0), is_reported), "{run:?}");
    }
}
