//! Tests of `access` and `audit`, and of a limited user's deployment, with the real binary against a fake daemon.

use crate::support::{FakeDaemon, Reply, finish, swarmlite, with_input};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

const GRANT: &str = "POST /swarmlite/access/ci/grant";
const REVOKE: &str = "POST /swarmlite/access/ci/revoke";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Returns an Ed25519 public key whose bytes all equal `byte`.
fn key(byte: u8) -> String {
    let data = [b"\0\0\0\x0bssh-ed25519\0\0\0\x20".as_slice(), [byte; 32].as_slice()].concat();
    format!("ssh-ed25519 {}", BASE64_STANDARD.encode(data))
}

fn grant() -> Value {
    json!({"User": "ci", "Role": "deploy", "Stacks": ["shop", "shop-pr-*"], "Hosts": ["*.shop.example.org"],
        "Logs": true, "SSHKeys": ["SHA256:abc"]})
}

fn daemon() -> FakeDaemon {
    FakeDaemon::start().on(GRANT, Reply::json(grant())).on(REVOKE, Reply::json(grant()))
}

#[tokio::test]
async fn grant_sends_every_flag_and_keeps_host_apart_from_the_daemon_address() {
    let daemon = daemon();
    let mut command = swarmlite(&["-H", &format!("unix://{}", daemon.socket.display())]);
    command.args(words(
        "access grant ci --role deploy --stack shop --stack shop-pr-* --host *.shop.example.org --port 8000-8099 \
         --image api --network edge --secret db --config site --volume media --exec --logs",
    ));
    let run = finish(command).await;
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.stdout.contains("shop,shop-pr-*") && !run.stdout.contains("ssh://"), "{run:?}");
    assert_eq!(
        daemon.body_of("POST"),
        json!({"Role": "deploy", "Stacks": ["shop", "shop-pr-*"], "Hosts": ["*.shop.example.org"],
            "Ports": ["8000-8099"], "Images": ["api"], "Networks": ["edge"], "Secrets": ["db"], "Configs": ["site"],
            "Volumes": ["media"], "Logs": true, "Exec": true})
    );
}

#[tokio::test]
#[allow(clippy::disallowed_methods)] // The file is the user's input, not state of a node.
async fn keys_are_read_from_files_and_standard_input() {
    let (daemon, directory) = (daemon(), tempfile::tempdir().unwrap());
    let file = directory.path().join("ci.pub");
    std::fs::write(&file, format!("\u{feff}{} ci at work\r\n\r\n# A comment\r\n  {}", key(1), key(2))).unwrap();
    let args = ["access", "grant", "ci", "--ssh-key", file.to_str().unwrap(), "--ssh-key", "-"];
    let run = with_input(&daemon, &args, key(3).as_bytes()).await;
    assert!(run.code == Some(0) && run.stdout.contains("-H ssh://swarmlite-ssh@MANAGER"), "{run:?}");
    assert_eq!(daemon.body_of("POST"), json!({"SSHKeys": [key(1), key(2), key(3)]}));
}

#[tokio::test]
async fn only_public_keys_are_sent() {
    let daemon = daemon();
    for (input, error) in [
        (format!("{}\n-----BEGIN OPENSSH PRIVATE KEY-----\nbWFya2Vy\n", key(1)), "a private key"),
        ("PuTTY-User-Key-File-3: ssh-ed25519\nbWFya2Vy\n".to_owned(), "a private key"),
        (format!("{}\nssh-ed25519 bWFya2Vy\n", key(1)), "line 2 is not a public key"),
        (format!("restrict {}", key(1)), "without options"),
        // An empty request to revoke would take away all access.
        ("# A comment\n".to_owned(), "contains no key"),
    ] {
        for verb in ["grant", "revoke"] {
            let run = with_input(&daemon, &["access", verb, "ci", "--ssh-key", "-"], input.as_bytes()).await;
            assert!(run.code == Some(1) && run.stderr.contains(error) && !run.stderr.contains("bWFya2Vy"), "{run:?}");
        }
    }
    assert!(daemon.requests().is_empty());
}

#[tokio::test]
async fn revoke_takes_everything_only_without_flags() {
    for (flags, body) in [
        ("", json!({})),
        ("--logs --stack shop", json!({"Logs": true, "Stacks": ["shop"]})),
        ("--ssh-key SHA256:a/b+c", json!({"SSHKeys": ["SHA256:a/b+c"]})),
    ] {
        let daemon = daemon();
        let run = daemon.run(&words(&format!("access revoke ci {flags}"))).await;
        assert_eq!((run.code, daemon.body_of("POST")), (Some(0), body), "{run:?}");
    }
    let daemon = daemon();
    for flag in ["--logs=false", "--exec=0", "--stack=", "--stack=a,b", "--port=9-8", "--role=view"] {
        assert_eq!(daemon.run(&["access", "revoke", "ci", flag]).await.code, Some(125), "{flag}");
    }
    assert!(daemon.requests().is_empty());
}

#[tokio::test]
async fn grants_are_listed_and_removed() {
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/access", Reply::json(json!([grant(), {"User": "Ann Lee", "Role": "revoked"}])))
        .on("GET /swarmlite/whoami", Reply::json(grant()))
        .on("DELETE /swarmlite/access/Ann%20Lee", Reply::json(json!({})));
    let table = daemon.run(&["access", "ls"]).await.stdout;
    assert_eq!(
        words(table.lines().nth(1).unwrap()),
        ["ci", "deploy", "shop,shop-pr-*", "logs,host=*.shop.example.org", "SHA256:abc"]
    );
    assert_eq!(daemon.run(&["access", "ls", "-q"]).await.stdout, "ci\nAnn Lee\n");
    assert_eq!(daemon.run(&["access", "whoami", "--format", "{{.User}} {{.Role}}"]).await.stdout, "ci deploy\n");
    let run = daemon.run(&["access", "rm", "nobody", "Ann Lee"]).await;
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), "Ann Lee\n"));
    assert!(run.stderr.contains("nobody not found") && !run.stderr.contains("upgrade"), "{run:?}");
}

#[tokio::test]
async fn audit_sends_its_filters_and_prints_the_entries() {
    let entries = json!([
        {"Time": "2026-01-02T03:04:05.678Z", "User": "root", "From": "socket", "Action": "service remove",
            "Object": "shop_web", "Stack": "shop", "Result": "ok"},
        {"Time": "2026-01-02T03:04:06Z", "User": "ci", "Result": "denied", "Detail": "no", "Omitted": 3},
    ]);
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/audit", Reply::json(entries))
        .on("GET /swarmlite/audit/full", Reply::json(json!([])));
    let table = daemon.run(&["audit"]).await.stdout;
    assert_eq!(
        words(table.lines().nth(1).unwrap()),
        ["2026-01-02T03:04:05Z", "root", "socket", "service", "remove", "shop_web", "ok"]
    );
    assert!(table.ends_with("no (3 earlier rejections not recorded)\n"), "{table}");
    let run = daemon.run(&words("audit --since 36500d --until 17 --stack shop --user ci --tail 2 --format json")).await;
    let first: Value = serde_json::from_str(run.stdout.lines().next().unwrap()).unwrap();
    assert_eq!(first["Stack"], "shop");
    let lines: Vec<String> =
        daemon.requests().into_iter().map(|(line, _)| line).filter(|line| !line.ends_with("/full")).collect();
    assert_eq!(
        lines,
        ["GET /v1.52/swarmlite/audit", "GET /v1.52/swarmlite/audit?since=0&until=17&stack=shop&user=ci&tail=2"]
    );
}

#[tokio::test]
async fn audit_says_if_the_period_includes_dropped_entries() {
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/audit", Reply::json(json!([{"Time": "1970-01-01T00:01:00Z"}])))
        .on("GET /swarmlite/audit/full", Reply::json(json!([{"Part": "changes", "Oldest": "1970-01-01T00:00:50Z"}])));
    for (flags, expected) in [("", true), ("--since 49", true), ("--since 51", false), ("--tail 1", false)] {
        let run = daemon.run(&words(&format!("audit {flags}"))).await;
        let has_note = run.stderr.contains("no changes from before 1970-01-01T00:00:50Z");
        assert_eq!((run.code, has_note), (Some(0), expected), "{flags}: {run:?}");
    }
}

#[tokio::test]
async fn earlier_daemon_needs_an_upgrade() {
    for (line, route) in [
        ("access grant ci --logs", GRANT),
        ("access revoke ci", REVOKE),
        ("access ls", "GET /swarmlite/access"),
        ("access rm ci", "DELETE /swarmlite/access/ci"),
        ("access whoami", "GET /swarmlite/whoami"),
        ("audit", "GET /swarmlite/audit"),
    ] {
        let daemon = FakeDaemon::start().on(route, Reply::error(404, "page not found"));
        let run = daemon.run(&words(line)).await;
        assert!(run.code == Some(1) && run.stderr.contains("swarmlite node upgrade"), "{line}: {run:?}");
    }
}

/// Returns a swarm that runs the service `shop_web`, as a user with this role sees it.
fn swarm_for(role: &str) -> FakeDaemon {
    let id = "w".repeat(25);
    let service = json!({"ID": id, "Version": {"Index": 1}, "Spec": {
        "Name": "shop_web", "Labels": {"com.docker.stack.namespace": "shop", "com.docker.stack.image": "nginx:1"},
        "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}},
    }});
    FakeDaemon::start()
        .on("GET /swarmlite/whoami", Reply::json(json!({"User": "ci", "Role": role})))
        .on("GET /services", Reply::json(json!([service])))
        .on("GET /secrets", Reply::json(json!([])))
        .on(&format!("GET /services/{id}"), Reply::json(service))
        .on(&format!("POST /services/{id}/update"), Reply::json(json!({})))
        .on("POST /swarmlite/validate", Reply::json(json!({"Errors": []})))
        .on("POST /networks/create", Reply::json(json!({"ID": id})))
        .on("POST /configs/create", Reply::json(json!({"ID": id})))
}

#[tokio::test]
async fn limited_deployment_omits_requests_that_would_be_denied() {
    let file = b"services: {web: {image: 'nginx:1'}}";
    for (role, is_sent) in [("admin", true), ("deploy", false)] {
        let daemon = swarm_for(role);
        let run = with_input(&daemon, &words("stack deploy -c - shop"), file).await;
        assert_eq!(run.code, Some(0), "{run:?}");
        let requests = daemon.requests();
        assert_eq!(requests.iter().any(|(line, _)| line.starts_with("GET /v1.52/images/")), is_sent, "{requests:?}");
    }
}

#[tokio::test]
async fn viewer_is_told_the_role_that_the_whole_command_needs() {
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/whoami", Reply::json(json!({"User": "ci", "Role": "view", "Stacks": ["shop"]})))
        .on("GET /swarmlite/stacks/shop/state", Reply::error(403, "needs --role plan"));
    for (line, role) in [
        ("stack deploy -c - shop", "--role deploy"),
        ("rollback shop", "--role deploy"),
        ("stack deploy --plan -c - shop", "--role plan"),
    ] {
        let run = with_input(&daemon, &words(line), b"services: {web: {image: a}}").await;
        assert!(run.code == Some(1) && run.stderr.contains(role), "{line}: {run:?}");
    }
}

#[tokio::test]
async fn hidden_object_names_the_missing_grant() {
    for kind in ["network", "secret"] {
        let file = format!("services:\n  web:\n    image: a\n    {kind}s: [x]\n{kind}s:\n  x:\n    external: true\n");
        for role in ["admin", "deploy"] {
            let run = with_input(&swarm_for(role), &words("stack deploy -c - shop"), file.as_bytes()).await;
            let has_advice =
                run.stderr.contains("`swarmlite access grant ") && run.stderr.contains(&format!(" --{kind} x`"));
            assert_eq!((run.code, has_advice), (Some(1), role == "deploy"), "{run:?}");
        }
    }
}
