//! Tests of the dashboard within a role, and of its audit page.

use crate::browser::{Browser, TIMEOUT};
use crate::manager::{MockManager, MockResponse, id, serve};
use serde_json::{Value, json};
use std::sync::Arc;
use swarmlite_tests::{Outcome, wait};

/// User text that looks like markup, and has a word that is wider than a phone.
const TEXT: &str = "<img src=x>0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const DENIAL: &str = "permission denied: user ann may not do that";

/// Returns a manager with one node and one service, on which the user has this grant.
fn manager(grant: Value) -> MockManager {
    let node = json!({
        "ID": id('n', 1), "Name": "one", "Role": "worker", "State": "ready", "Availability": "active",
        "NanoCPUs": 1, "MemoryBytes": 1, "FreeNanoCPUs": 1, "FreeMemoryBytes": 1,
    });
    let service = json!({
        "ID": id('s', 1), "Name": "shop_web", "Mode": "replicated", "Replicas": 1, "Image": "web", "Stack": "shop",
    });
    let manager = MockManager::new(json!({"All": true, "Nodes": [node], "Services": [service]}), respond);
    manager.set_whoami(200, grant);
    manager
}

fn grant(role: &str) -> Value {
    json!({"User": "ann", "Role": role, "Stacks": ["shop", "shop-pr-*"]})
}

fn audit_entry(user: &str, result: &str, text: &str) -> Value {
    json!({
        "Time": "2026-01-02T03:04:05Z", "User": user, "From": "ssh-key 192.0.2.7", "Node": "one",
        "Action": "service update", "Object": text, "Stack": text, "Result": result, "Detail": text,
    })
}

fn respond(request: &str) -> Option<MockResponse> {
    let plan = json!({
        "Changes": 1, "Objects": ["something changes"], "Services": [], "Unplaced": [], "Landing": [], "Steps": [],
        "Notes": [],
    });
    let body = match request.split([' ', '?']).nth(1)?.rsplit('/').next()? {
        "audit" if request.contains("user=") => json!(vec![audit_entry("ci", "ok", "shop"); 500]),
        "audit" => {
            let mut denied = audit_entry(TEXT, "denied", TEXT);
            denied["Omitted"] = json!(3);
            json!([audit_entry("ci", "ok", "shop"), denied])
        }
        "deploy" => json!({"Plan": plan, "Notes": [], "Error": ""}),
        "logs" | "update" => return Some(MockResponse::json(403, &json!({"message": DENIAL}))),
        "services" | "networks" | "configs" => json!([]),
        "secrets" => json!([{"ID": "x", "Spec": {"Name": "shop_key"}, "CreatedAt": 1, "UpdatedAt": 1}]),
        "why" => json!({"Lines": [], "Tasks": []}),
        "tasks" => json!([{
            "ID": id('t', 1), "Slot": 1, "Spec": {},
            "Status": {"State": "running", "Timestamp": 1, "ContainerStatus": {"ContainerID": "c"}},
        }]),
        last if last == id('s', 1) => json!({
            "Version": {"Index": 7}, "Endpoint": {}, "Spec": {"Name": "shop_web", "TaskTemplate": {}},
        }),
        _ => return None,
    };
    Some(MockResponse::json(200, &body))
}

/// Waits until the visible elements that match `selector` have exactly these texts.
async fn wait_for_elements(browser: &Browser, selector: &str, texts: &[&str]) -> Outcome<()> {
    let script = format!(
        "return [...document.querySelectorAll('{selector}')].filter(one => one.offsetHeight).map(one => one.textContent)"
    );
    let condition = format!("{selector} is {texts:?}");
    let matched = wait::until(&condition, TIMEOUT, || async {
        let found = browser.run_script(&script).await?;
        if found == json!(texts) { Ok(()) } else { Err(found.to_string()) }
    });
    matched.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn view_role_sends_no_request_that_it_is_denied() -> Outcome<()> {
    // The login itself is an administrator's.
    let manager = manager(grant("view"));
    let browser = manager.open("").await?;
    wait_for_elements(&browser, "#pulse", &["live · ann (view: shop, shop-pr-*)"]).await?;
    let pages =
        ["Stacks", "Swarm", "Services", "Nodes", "Networks", "Secrets and configs", "Events", "Volumes", "Routes"];
    wait_for_elements(&browser, "nav a", &pages).await?;
    let steps = [
        ("Stacks", "1 service"),
        ("Swarm", "Swarm overview"),
        ("one", "Tasks"),
        ("Secrets and configs", "shop_key"),
        ("Services", "shop_web"),
        ("shop", "shop_key"),
        ("shop_web", "shop_web.1"),
    ];
    for (link, text) in steps {
        browser.click(link).await?;
        browser.wait_for_text(&[text]).await?;
        wait_for_elements(&browser, "main :is(button:not([aria-pressed]), a.button, a.badge)", &[]).await?;
    }
    for page in ["alerts", "audit", "output/s", "output/s/t"] {
        browser.run_script(&format!("location.hash = '#/{page}'")).await?;
        browser.wait_for_text(&["Your role does not allow this page"]).await?;
        browser.click("Services").await?;
        browser.wait_for_text(&["shop_web"]).await?;
    }
    for text in ["/alerts", "/audit", "/configs", "/logs", "/shop/history", "/shop/state", "/tasks/t", "POST "] {
        assert_eq!(manager.requests_with(text), Vec::<String>::new());
    }
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn read_only_login_plans_and_deploys_as_its_grant_allows() -> Outcome<()> {
    let manager = manager(grant("plan"));
    let browser = manager.open("").await?;
    browser.wait_for_text(&["Stacks", "Deploy a stack"]).await?;
    let script = "sessionStorage.swarmlite = JSON.stringify({ Word: 'word', Name: 'ann', Viewer: true });
        return location.origin";
    let origin = browser.run_script(script).await?;
    browser.navigate(&format!("{}/?reload#/services", origin.as_str().unwrap_or_default())).await?;
    wait_for_elements(&browser, "main button", &["Deploy a stack"]).await?;
    browser.click("Deploy a stack").await?;
    browser.fill("name", "shop2").await?;
    browser.fill("compose", "services:").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["Cannot deploy shop2"]).await?;
    browser.click("Back").await?;
    browser.fill("name", "shop-pr-7").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["something changes", "but not apply them"]).await?;
    wait_for_elements(&browser, "dialog[open] button", &["Back"]).await?;
    assert_eq!(manager.requests_with("POST ").len(), 1);

    manager.set_whoami(200, grant("deploy"));
    wait_for_elements(&browser, "#pulse", &["live · ann (deploy: shop, shop-pr-*)"]).await?;
    browser.click("Back").await?;
    browser.click("Preview changes").await?;
    browser.click("Deploy shop-pr-7").await?;
    browser.wait_for_text(&["Stack of"]).await?;
    assert_eq!(manager.requests_with("\"Plan\":false").len(), 1);

    // The manager can deny a change that the role offers.
    browser.click("Services").await?;
    browser.click("shop_web").await?;
    browser.click("Restart").await?;
    browser.wait_for_text(&[DENIAL]).await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn open_page_follows_the_grant_until_it_is_revoked() -> Outcome<()> {
    let manager = manager(json!({"Role": "view", "Stacks": ["shop"], "Exec": true}));
    let browser = manager.open(&format!("service/{}", id('s', 1))).await?;
    wait_for_elements(&browser, "a.button, a.badge", &["shell"]).await?;
    manager.set_whoami(200, json!({"Role": "view", "Stacks": ["shop"], "Logs": true}));
    wait_for_elements(&browser, "a.button, a.badge", &["Logs"]).await?;
    browser.click("Logs").await?;
    wait_for_elements(&browser, ".output div", &[DENIAL]).await?;

    manager.set_whoami(403, json!({"message": DENIAL}));
    browser.wait_for_text(&["You have no access to this swarm", DENIAL]).await?;
    // Count the requests for longer than the intervals at which the page reconnects and polls.
    let script = "let count = 0;
        window.fetch = () => Promise.reject(count += 1);
        return new Promise((resolve) => setTimeout(() => resolve(count), 6000))";
    assert_eq!(browser.run_script(script).await?, json!(0));
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn swarm_is_shown_while_the_role_is_unknown() -> Outcome<()> {
    let manager = manager(Value::Null);
    manager.set_whoami(503, json!({"message": "try again"}));
    let browser = manager.open("services").await?;
    wait_for_elements(&browser, "#pulse", &["live · ann (role unknown)"]).await?;
    browser.wait_for_text(&["shop_web"]).await?;
    wait_for_elements(&browser, "main button", &[]).await?;
    manager.set_whoami(200, grant("admin"));
    wait_for_elements(&browser, "main button", &["New service", "Deploy a stack"]).await?;
    browser.close().await
}

// Promise: dashboard-text
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn audit_page_lists_newest_first_filters_and_fits_a_phone() -> Outcome<()> {
    let manager = manager(grant("admin"));
    let browser = Browser::open_phone().await?;
    browser.navigate(&serve(Arc::new(manager.clone())).await?).await?;
    browser.click("Menu").await?;
    browser.click("Audit").await?;
    wait_for_elements(&browser, "td .badge", &["denied", "accepted"]).await?;
    browser.wait_for_text(&[TEXT, "ssh-key 192.0.2.7", "left out 3 earlier rejections"]).await?;
    browser.assert_fits_phone().await?;
    assert_eq!(browser.run_script("return document.querySelector('main img')").await?, Value::Null);

    let script = "const { elements } = document.querySelector('.filters');
        elements.user.value = 'a&b';
        elements.stack.value = 'shop'";
    browser.run_script(script).await?;
    browser.click("Filter").await?;
    let filtered = "GET /swarmlite/audit?stale=1&tail=500&user=a%26b&stack=shop";
    assert_eq!(manager.wait_for_request(filtered).await?, filtered);
    browser.wait_for_text(&["Only the latest 500"]).await?;
    browser.click("7 days").await?;
    let sent = manager.wait_for_request(&format!("{filtered}&since=")).await?;
    let since = sent.rsplit('=').next().unwrap_or_default();
    let days = browser.run_script(&format!("return Math.round((Date.now() / 1000 - {since}) / 86400)")).await?;
    assert_eq!(days, json!(7));
    browser.close().await
}
