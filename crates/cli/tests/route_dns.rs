//! Tests of the commands for DNS failover, with the real binary against a fake daemon.

use crate::support::{FakeDaemon, Reply};
use serde_json::{Value, json};

fn daemon(role: &str, dns: Reply) -> FakeDaemon {
    FakeDaemon::start()
        .on("GET /swarmlite/routes", Reply::json(json!([{"Name": "shop.test", "ServiceName": "shop"}])))
        .on("GET /swarmlite/whoami", Reply::json(json!({"Role": role})))
        .on("GET /swarmlite/routes/dns", dns)
}

fn status() -> Reply {
    Reply::json(json!({
        "TTL": 30_000_000_000_u64,
        "Names": [
            {"Name": "edge.test", "Addresses": ["192.0.2.1", "2001:db8::1"], "ForeignAddresses": ["192.0.2.9"]},
            {"Name": "new.test"},
        ],
        "Nodes": [
            {"Hostname": "one", "State": "published"},
            {"Hostname": "three", "State": "publishing", "Reason": "new.test lacks it"},
            {"Hostname": "two", "State": "down", "Reason": "it is down"},
        ],
        "Problems": ["the provider\nrefused"],
    }))
}

// Promise: dns-status
#[tokio::test]
async fn route_ls_shows_the_records_without_changing_its_table() {
    let off = daemon("admin", Reply::json(json!({}))).run(&["route", "ls"]).await;
    assert_eq!((off.stderr.as_str(), off.code), ("", Some(0)));
    let daemon = daemon("viewer", status());
    let on = daemon.run(&["route", "ls"]).await;
    let expected = "\nDNS failover, with a TTL of 30s:\n  \
                    edge.test: 192.0.2.1, 2001:db8::1; not managed by the swarm: 192.0.2.9\n  \
                    new.test: nothing published\n\
                    Node three is not fully published: new.test lacks it\n\
                    Node two is not published: it is down\n\
                    Problem: the provider\\nrefused\n";
    assert_eq!((on.stdout, on.stderr.as_str(), on.code), (off.stdout, expected, Some(0)));
    for flag in ["--quiet", "--format=json"] {
        assert_eq!(daemon.run(&["route", "ls", flag]).await.stderr, "");
    }
}

#[tokio::test]
async fn route_ls_works_without_the_status() {
    let limited = daemon("deploy", status());
    let earlier_release = daemon("admin", Reply::error(404, "page not found"));
    for daemon in [&limited, &earlier_release] {
        let run = daemon.run(&["route", "ls"]).await;
        assert!(run.stdout.contains("shop.test") && run.stderr.is_empty() && run.code == Some(0), "{run:?}");
    }
    assert!(limited.requests().iter().all(|(line, _)| !line.contains("/dns")));
    let run = daemon("admin", Reply::error(500, "no leader")).run(&["route", "ls"]).await;
    assert!(run.stderr.contains("DNS failover is unknown") && run.code == Some(0), "{run:?}");
}

#[tokio::test]
async fn public_addr_flag_sets_and_removes_the_label() {
    for (value, expected) in [("192.0.2.2", json!("192.0.2.2")), ("", Value::Null)] {
        let node = json!({"ID": "one", "Spec": {"Labels": {"swarmlite.public-addr": "192.0.2.1"}}});
        let daemon = FakeDaemon::start()
            .on("GET /nodes/one", Reply::json(node))
            .on("POST /nodes/one/update", Reply::raw(200, "text/plain", ""));
        let run = daemon.run(&["node", "update", "--public-addr", value, "one"]).await;
        assert_eq!(run.code, Some(0), "{run:?}");
        let (_, body) = daemon.requests().pop().unwrap();
        assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["Labels"]["swarmlite.public-addr"], expected);
    }
}

#[tokio::test]
async fn swarm_update_notes_that_dropped_names_keep_their_records() {
    for (names, dropped) in
        [("B.test., a.test,c.test", None), ("b.test", Some("a.test")), ("off", Some("a.test, b.test"))]
    {
        let swarm = json!({"Spec": {"Labels": {"swarmlite.route.dns": "a.test,b.test"}}});
        let daemon = FakeDaemon::start()
            .on("GET /swarm", Reply::json(swarm))
            .on("POST /swarm/update", Reply::raw(200, "text/plain", ""));
        let run = daemon.run(&["swarm", "update", "--route-dns", names]).await;
        assert_eq!((run.stdout.as_str(), run.code), ("Swarm updated.\n", Some(0)), "{run:?}");
        match dropped {
            Some(dropped) => assert!(run.stderr.contains(&format!("records of {dropped} stay")), "{run:?}"),
            None => assert_eq!(run.stderr, ""),
        }
    }
}

#[tokio::test]
async fn swarm_update_prints_the_warnings_for_a_new_name() {
    let daemon = daemon("admin", Reply::json(json!({"Warnings": ["the addresses are private"]})))
        .on("GET /swarm", Reply::json(json!({})))
        .on("POST /swarm/update", Reply::raw(200, "text/plain", ""));
    let run = daemon.run(&["swarm", "update", "--route-dns", "a.test"]).await;
    assert_eq!((run.stderr.as_str(), run.code), ("WARNING: the addresses are private\n", Some(0)));
}
