//! Tests of the output and the exit code of `doctor`.

use crate::support::{FakeDaemon, Reply};
use serde_json::{Value, json};

fn daemon(findings: Value) -> FakeDaemon {
    let now = seams::real::env().clock.unix_now().as_secs();
    let report = json!({"Findings": findings, "Nodes": 2, "Services": 1, "UnixTime": now});
    FakeDaemon::start().on("POST /swarmlite/doctor", Reply::json(report))
}

// Promise: cli-doctor
#[tokio::test]
async fn advice_and_skipped_checks_do_not_set_the_exit_code() {
    let healthy = daemon(json!([])).run(&["doctor"]).await;
    assert!(healthy.stdout.starts_with("No problems found in 2 nodes and 1 service: checked ports, "), "{healthy:?}");
    assert_eq!((healthy.stdout.lines().count(), healthy.code), (1, Some(0)));
    let findings = json!([
        {"Check": "no-backup", "Severity": "advice", "Message": "a", "Remedy": "B."},
        {"Check": "host", "Severity": "not-checked", "Message": "c", "Remedy": "D."},
    ]);
    let output = daemon(findings).run(&["doctor"]).await;
    let expected =
        "Not checked (host): c\n  D.\n\nAdvice (no-backup): a\n  B.\n\nNo problems found, but 1 check could not run.\n";
    assert_eq!((output.stdout.as_str(), output.code), (expected, Some(0)));
}

#[tokio::test]
async fn problem_is_printed_with_its_commands() {
    let firewall = json!({"Kind": "ufw", "Rules": [{"Port": 80, "Protocol": "tcp"}]});
    let finding = json!({
        "Check": "firewall-routes", "Severity": "problem", "Message": "a", "Remedy": "Run:", "Firewall": firewall,
    });
    let output = daemon(json!([finding])).run(&["doctor"]).await;
    let expected = "Problem (firewall-routes): a\n  Run:\n    ufw allow 80/tcp\n\nFound 1 problem.\n";
    assert_eq!((output.stdout.as_str(), output.code), (expected, Some(1)));
}

#[tokio::test]
async fn daemon_that_cannot_check_is_a_problem() {
    let daemon = FakeDaemon::start().on("POST /swarmlite/doctor", Reply::error(404, "page not found"));
    let output = daemon.run(&["doctor", "--format", "json"]).await;
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!((&report["Findings"][0]["Check"], output.code), (&json!("daemon"), Some(1)));
    assert_eq!(report["Summary"], "Found 1 problem.");
}
