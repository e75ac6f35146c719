//! Tests of the dashboard's charts, alerts, routes, canary view and forms, and of its layout on a phone.

use crate::browser::Browser;
use crate::manager::{MockManager, MockResponse, id, serve};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use swarmlite_tests::Outcome;

/// User text that looks like markup, and has a word that is wider than a phone.
const TEXT: &str = "<img src=x>0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn manager() -> MockManager {
    let node = json!({
        "ID": id('n', 1), "Name": TEXT, "Role": "worker", "State": "ready", "Availability": "active",
        "NanoCPUs": 2e9, "MemoryBytes": 1 << 30, "FreeNanoCPUs": 1e9, "FreeMemoryBytes": 1 << 29,
    });
    let service = json!({"ID": id('s', 1), "Name": "web", "Mode": "replicated", "Replicas": 1, "Image": TEXT, "Stack": "shop", "Health": "starting", "Desired": 1});
    MockManager::new(json!({"All": true, "Nodes": [node], "Services": [service]}), respond)
}

/// Returns sample usage statistics with one extra field, `key`. A history point needs `Time`, and the current
/// statistics need `ID`.
fn load(key: &str, value: Value) -> Value {
    let mut load = json!({
        "Usage": {"NanoCPUs": 5e8, "MemoryBytes": 768 << 20}, "Reserved": {"NanoCPUs": 1e9, "MemoryBytes": 1 << 29},
        "Capacity": {"NanoCPUs": 2e9, "MemoryBytes": 1 << 30},
        "Traffic": {"RequestRate": 40, "ErrorRate": 2, "P50": 3, "P95": 12, "P99": 80},
    });
    load[key] = value;
    load
}

fn respond(request: &str) -> Option<MockResponse> {
    let plan = json!({"Changes": 1, "Objects": [TEXT], "Services": [], "Unplaced": [], "Landing": [], "Steps": [], "Notes": []});
    let release =
        |errors: u32| json!({"Image": TEXT, "DesiredTasks": 1, "RunningTasks": 1, "Requests": 200, "Errors": errors});
    let body = match request.split([' ', '?']).nth(1)?.rsplit('/').next()? {
        "stats" => json!({"Swarm": load("ID", json!("")), "Nodes": [load("ID", json!(id('n', 1)))], "Services": []}),
        "history" if request.contains("/stacks/") => {
            json!([{"Version": 2, "User": TEXT, "Summary": TEXT, "Previous": 1, "Changes": [TEXT]}])
        }
        "history" => {
            let points = [30, 60, 600, 630].map(|time| load("Time", json!(time)));
            let deployment = json!({"Time": 40, "Service": "web", "Image": TEXT, "Rollback": true});
            json!({"Step": 30, "Points": points, "Deployments": [deployment]})
        }
        "alerts" => json!({
            "Alerts": [
                {"Kind": "disk-full", "Subject": TEXT, "Severity": "warning", "State": "firing", "Message": "93% full"},
                {"Kind": "node-down", "Subject": "two", "Severity": "critical", "State": "pending", "Message": TEXT},
            ],
            "Webhook": {"Secret": "hook", "Format": "slack", "Error": "status 410"},
        }),
        "routes" => json!([{
            "Name": "shop.test", "Protocol": "http", "Rule": TEXT, "EntryPoints": ["https"], "ServiceID": id('s', 1),
            "ServiceName": "web", "Backends": 3, "HealthyBackends": 2, "Problems": [TEXT],
            "Certificates": [{"Host": "shop.test", "ExpiresAt": "2020-01-01T00:00:00Z"}],
        }]),
        "dns" => json!({
            "TTL": 6e10, "Problems": [TEXT], "Warnings": [],
            "Names": [{"Name": "edge.test", "Addresses": ["192.0.2.1"], "ForeignAddresses": ["2001:db8::9"]}],
            "Nodes": [{"ID": id('n', 1), "Hostname": "two", "Addresses": [], "State": "down", "Reason": "it is down"}],
        }),
        "canary" => json!({
            "State": "waiting", "Message": TEXT, "Version": 5, "TrafficPercent": 10, "Tasks": [],
            "Canary": release(41), "Stable": release(0),
        }),
        "update" | "promote" => plan,
        "deploy" if request.contains("\"Plan\":true") => json!({"Plan": plan, "Notes": [], "Error": ""}),
        "deploy" => json!({"Output": "Creating service shop_db\n", "Notes": [], "Error": "port 80 is in use"}),
        "tasks" | "services" | "networks" | "volumes" | "configs" => json!([]),
        "secrets" => json!([{"ID": "x", "Spec": {"Name": TEXT}, "CreatedAt": 1, "UpdatedAt": 1}]),
        "why" => json!({"Lines": ["canary: waiting for promotion", "routing is off"], "Tasks": []}),
        last if last == id('s', 1) => json!({
            "Version": {"Index": 7}, "Endpoint": {},
            "Spec": {"Name": "web", "TaskTemplate": {
                "ContainerSpec": {"Image": TEXT, "Env": ["MODE=old", "KEY=a\r\nb=c ", "BARE"]},
                "Resources": {"Limits": {"MemoryBytes": 1_000_000_001, "Pids": 9}},
            }},
        }),
        _ => return None,
    };
    Some(MockResponse::json(200, &body))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn overview_shows_usage_gaps_deployments_and_firing_alerts() -> Outcome<()> {
    let manager = manager();
    let browser = manager.open("swarm").await?;
    browser.wait_for_text(&["768 MiB", "512 MiB reserved", "75%", "5xx 5%", "93% full"]).await?;
    let script = "const plot = document.querySelector('.plot');
        plot.dispatchEvent(new KeyboardEvent('keydown', { key: 'Home' }));
        return [plot.querySelectorAll('.series').length, plot.querySelectorAll('.marker.rollback').length,
            plot.ariaValueText.includes('web: rolled back'), document.querySelector('nav [data-count]').dataset.count]";
    assert_eq!(browser.run_script(script).await?, json!([2, 1, true, "1"]));
    browser.click("24 h").await?;
    manager.wait_for_request("GET /swarmlite/stats/history?range=24h").await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn overview_lists_exactly_the_managers_problems() -> Outcome<()> {
    static HAS_CHANGED: AtomicBool = AtomicBool::new(false);
    // The service has no task, but its alert is muted.
    let service = json!({"ID": id('s', 1), "Name": "web", "Mode": "replicated", "Replicas": 1, "Image": "x", "Health": "starting", "Desired": 1});
    let state = json!({"All": true, "Services": [service]});
    let manager = MockManager::new(state.clone(), |request| {
        let alert =
            |kind, subject, state, text| json!({"Kind": kind, "Subject": subject, "State": state, "Message": text});
        let text = if HAS_CHANGED.load(Ordering::Relaxed) { "keeps failing" } else { "failed" };
        let alerts = [
            alert("job-failed", "dump", "firing", text),
            alert("node-down", "two", "pending", "is down"),
            alert("disk-full", "one", "recovering", "is full"),
            alert("service-degraded", "web", "muted", "has no replica"),
        ];
        request.starts_with("GET /swarmlite/alerts").then(|| MockResponse::json(200, &json!({"Alerts": alerts})))
    });
    let browser = manager.open("swarm").await?;
    browser.wait_for_text(&["0 of 1 task running", "dump: failed"]).await?;
    let script = "document.querySelector('.notice a').dataset.seen = 'yes';
        return [...document.querySelectorAll('.notice li')].map(line => line.textContent)";
    assert_eq!(browser.run_script(script).await?, json!(["dump: failed", "two: is down (pending)"]));
    HAS_CHANGED.store(true, Ordering::Relaxed);
    browser.wait_for_text(&["dump: keeps failing"]).await?;
    let seen = browser.run_script("return document.querySelector('.notice a').dataset.seen").await?;
    assert_eq!(seen, json!("yes"), "a link was replaced when the text next to it changed");

    let address = serve(Arc::new(MockManager::new(state, |_| None))).await?;
    browser.navigate(&format!("{address}/#/swarm")).await?;
    browser.wait_for_text(&["Problems unknown: Failed to load the alerts"]).await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn messages_show_commands_as_code_and_keep_user_text() -> Outcome<()> {
    const LITERAL: &str = r#"Host(`a.test`, `b.test`) && Path(`/`) of "a `b` c" has a stray ` mark"#;
    let manager = MockManager::new(json!({"All": true}), |request| {
        let message = format!("run `swarmlite doctor` (`<img src=x>`): {LITERAL}");
        let alert = json!({"Kind": "job-failed", "Subject": "`name`", "State": "firing", "Message": message});
        Some(match request.split([' ', '?']).nth(1)? {
            "/swarmlite/alerts" => MockResponse::json(200, &json!({"Alerts": [alert]})),
            "/swarmlite/routes" => MockResponse::json(500, &json!({"message": message})),
            _ => return None,
        })
    });
    let browser = manager.open("").await?;
    for (link, text) in [("Swarm", "`name`: run"), ("Alerts", "`name` · job-failed"), ("Routes", "load the routes")] {
        browser.click(link).await?;
        browser.wait_for_text(&[text, "run swarmlite doctor (<img src=x>)", LITERAL]).await?;
        let script = "return [...document.querySelectorAll('li code, td code')].map(code => code.textContent)";
        assert_eq!(browser.run_script(script).await?, json!(["swarmlite doctor", "<img src=x>"]), "{link}");
    }
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn stopped_service_is_not_a_problem_on_any_page() -> Outcome<()> {
    let state = json!({
        "All": true,
        "Nodes": [{
            "ID": "n", "Name": "one", "Role": "worker", "State": "ready", "Availability": "active",
            "NanoCPUs": 2e9, "MemoryBytes": 1e9, "FreeNanoCPUs": 2e9, "FreeMemoryBytes": 1e9
        }],
        "Services": [{
            "ID": id('s', 1), "Name": "web", "Mode": "replicated", "Replicas": 2, "Image": "x", "Stack": "shop",
            "Stopped": true, "Health": "inactive", "Inactivity": "stopped", "Reason": "stopped",
        }],
        "Tasks": [
            {"ID": "a", "Service": id('s', 1), "Slot": 1, "State": "ready", "Desired": "ready", "Node": "n"},
            {"ID": "b", "Service": id('s', 1), "Slot": 2, "State": "pending", "Desired": "ready"}
        ]
    });
    let manager = MockManager::new(state, |request| {
        let body = match request.split([' ', '?']).nth(1)?.rsplit('/').next()? {
            "alerts" => json!({"Alerts": []}),
            "tasks" => json!([{"ID": "a", "Slot": 1, "Spec": {}, "Status": {"State": "ready"}}]),
            "why" => json!({"Lines": [], "Tasks": [{"Name": "web.2", "Line": "is pending", "Rejected": []}]}),
            "routes" => json!([{
                "Name": "shop.test", "EntryPoints": [], "ServiceID": id('s', 1), "ServiceName": "web", "Backends": 2,
                "HealthyBackends": 0, "Problems": [], "Certificates": []
            }]),
            last if last == id('s', 1) => return respond(request),
            _ => return None,
        };
        Some(MockResponse::json(200, &body))
    });
    let browser = manager.open("").await?;
    for (link, text) in [
        ("Swarm", "0 of 0 tasks running"),
        ("one", "Simulate failure"),
        ("Stacks", "Deploy a stack"),
        ("shop", "Stack of 1 service · stopped"),
        ("web", "Notes"),
        ("Routes", "shop.test"),
    ] {
        browser.click(link).await?;
        browser.wait_for_text(&[text, "stopped"]).await?;
        let script = "return [...document.querySelectorAll('main .bad, main .busy')]
            .filter(item => item.checkVisibility()).map(item => item.textContent)";
        assert_eq!(browser.run_script(script).await?, json!([]), "{link}");
    }
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn service_page_changes_only_what_the_user_saw_and_edited() -> Outcome<()> {
    let manager = manager();
    let browser = manager.open(&format!("service/{}", id('s', 1))).await?;
    for (button, query) in [("Promote", "promote?version=5&plan=1"), ("Roll back canary", "version=5&rollback=")] {
        browser.click(button).await?;
        let sent = manager.wait_for_request("POST").await?;
        assert!(sent.contains(query), "{sent}");
        browser.click("Cancel").await?;
    }
    browser.click("Edit").await?;
    browser.fill("value1", "new").await?;
    browser.fill("limit-cpu", "0.5").await?;
    browser.click("Preview changes").await?;
    let sent = manager.wait_for_request("POST").await?;
    let (_, body) = sent.split_once("plan=1 ").ok_or("the first request is not a plan")?;
    let spec: Value = serde_json::from_str(body).map_err(|error| error.to_string())?;
    let expected = json!({
        "ContainerSpec": {"Image": TEXT, "Env": ["MODE=new", "KEY=a\r\nb=c ", "BARE"]},
        "Resources": {"Limits": {"MemoryBytes": 1_000_000_001, "Pids": 9, "NanoCPUs": 500_000_000}},
    });
    assert_eq!(spec["TaskTemplate"], expected);
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn viewer_is_offered_no_changes() -> Outcome<()> {
    let manager = manager();
    manager.set_whoami(200, json!({"User": "bob", "Role": "viewer"}));
    let browser = manager.open("alerts").await?;
    for (link, text) in [("Alerts", "slack"), ("Services", "shop"), ("shop", "Stack of"), ("web", "20.5%")] {
        browser.click(link).await?;
        browser.wait_for_text(&[text]).await?;
        let script = "return document.querySelectorAll('main button:not([hidden], [aria-pressed])').length";
        assert_eq!(browser.run_script(script).await?, json!(0), "{link}");
    }
    browser.close().await
}

// Promise: dashboard-text
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn pages_and_dialogs_fit_a_phone_and_keep_text_as_text() -> Outcome<()> {
    let browser = Browser::open_phone().await?;
    let address = serve(Arc::new(manager())).await?;
    browser.navigate(&format!("{address}/#/swarm")).await?;
    let steps: [(&[&str], &[&str]); 12] = [
        (&["Menu"], &["Latency", "93% full", "512 MiB reserved"]),
        (&["Nodes"], &["768 MiB of 1 GiB"]),
        (&[TEXT], &["Latency", "Memory used"]),
        (&["Menu", "Secrets and configs"], &["never shows", TEXT]),
        (&["Menu", "Alerts"], &["pending", "Delivery is failing"]),
        (&["Menu", "Routes"], &["2 of 3 healthy", "expired", TEXT, "192.0.2.1", "2001:db8::9", "it is down"]),
        (&["web"], &["20.5%", "Latency", "routing is off"]),
        (&["Edit"], &["Environment"]),
        (&["Cancel", "Menu", "Services"], &["New service", TEXT]),
        (&["Menu", "Stacks"], &["Stacks", "0 of 1 task running"]),
        (&["shop"], &["Stack of 1 service", "1 difference from version 1"]),
        (&["Deploy a new version"], &["Compose file"]),
    ];
    for (clicks, texts) in steps {
        for text in clicks {
            browser.click(text).await?;
        }
        browser.wait_for_text(texts).await?;
        browser.assert_fits_phone().await?;
        assert_eq!(browser.run_script("return document.querySelector('img[src=x]')").await?, Value::Null);
    }
    browser.fill("compose", "services:").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&[TEXT]).await?;
    browser.assert_fits_phone().await?;
    // The API reports a failed deployment with status 200.
    browser.click("Deploy shop").await?;
    browser.wait_for_text(&["Creating service shop_db", "port 80 is in use"]).await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn stack_page_shows_the_verdicts_of_the_manager() -> Outcome<()> {
    let services = json!([
        {
            "ID": id('s', 1), "Name": "web", "Mode": "replicated", "Replicas": 1, "Image": "x", "Stack": "shop",
            "Health": "down", "Serving": 1, "Desired": 1,
        },
        {
            "ID": id('s', 2), "Name": "wiki", "Mode": "replicated", "Replicas": 0, "Image": "x", "Stack": "shop",
            "Health": "inactive", "Inactivity": "asleep", "Reason": "asleep until the next request",
        },
    ]);
    let manager = MockManager::new(json!({"All": true, "Services": services}), |request| {
        let versions = json!([{
            "Version": 1, "Summary": "deployed", "Previous": null, "Changes": [],
            "Outcome": "rolled-back", "Cause": "web.1 exited", "Commit": "0123456789abcdef-dirty",
        }]);
        request.contains("/stacks/shop/history").then(|| MockResponse::json(200, &versions))
    });
    let browser = manager.open("stack/shop").await?;
    browser.wait_for_text(&["1 service down", "down: 1 of 1 running", "asleep until the next request"]).await?;
    browser.wait_for_text(&["rolled back", "web.1 exited", "commit 0123456789ab-dirty"]).await?;
    assert_eq!(browser.run_script("return document.querySelectorAll('main .good').length").await?, json!(0));
    browser.close().await
}
