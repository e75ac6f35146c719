//! Tests of the dashboard's home page, and of the releases on a stack's page.

use crate::browser::Browser;
use crate::manager::{MockManager, MockResponse, id, serve};
use serde_json::{Value, json};
use std::sync::Arc;
use swarmlite_tests::Outcome;

/// A log line that looks like markup, and has a word that is wider than a phone.
const LINE: &str = "<img src=x> `0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef`";
const BUTTONS: &str =
    "return [...document.querySelectorAll('main button')].filter(one => one.offsetHeight).map(one => one.textContent)";

/// Returns a manager whose stack runs version 3, after the versions 2 and 4 have failed.
fn manager(role: &str) -> MockManager {
    let service = json!({
        "ID": id('s', 1), "Name": "shop_web", "Mode": "replicated", "Replicas": 1, "Image": "web", "Stack": "shop",
        "Health": "healthy", "Serving": 1, "Desired": 1,
    });
    let manager = MockManager::new(json!({"All": true, "Services": [service]}), respond);
    manager.set_whoami(200, json!({"User": "ann", "Role": role, "Stacks": ["shop"], "Logs": true}));
    manager
}

fn status() -> Value {
    let stack = json!({
        "Name": "shop", "Version": 3, "Outcome": "succeeded", "Commit": "0123456789abcdef", "DeployedAt": null,
        "Services": [{"Name": "shop_web", "URLs": ["https://new.test", "https://shop.test/app"], "Ports": []}],
        "Certificates": [{"Host": "new.test"}, {"Host": "shop.test", "ExpiresAt": "2100-01-01T00:00:00Z"}],
        "Volumes": [{"Name": "shop_rows", "BackupHealth": "overdue", "BackedUpAt": "2026-01-02T03:04:05Z"}],
    });
    json!({"Stacks": [stack], "Problems": ["version 4 of stack shop failed and was rolled back"]})
}

fn version(number: u64, outcome: &str) -> Value {
    json!({"Version": number, "Summary": "deployed", "Previous": null, "Changes": [], "Outcome": outcome})
}

fn failed_deployment(number: u64, line: &str) -> Value {
    let failure = json!({"Service": "shop_web", "Cause": "non-zero exit (3)", "Lines": [line]});
    json!({"Version": number, "State": "rolled-back", "Restored": number - 1, "Failures": [failure]})
}

fn respond(request: &str) -> Option<MockResponse> {
    let plan = json!({
        "Changes": 1, "Objects": [], "Services": [], "Unplaced": [], "Landing": [], "Steps": [], "Notes": [],
    });
    let body = match request.split([' ', '?']).nth(1)?.rsplit('/').next()? {
        "status" => status(),
        "state" => json!({"SafeDefaults": true}),
        "history" => {
            json!([version(4, "rolled-back"), version(3, "succeeded"), version(2, "failed"), version(1, "succeeded")])
        }
        "deployment" if request.contains("version=2") => failed_deployment(2, "an older line"),
        "deployment" => failed_deployment(4, LINE),
        "rollback" => json!({"Plan": plan, "Output": "Restoring version 1\n", "Notes": [], "Error": ""}),
        "networks" | "secrets" | "configs" => json!([]),
        _ => return None,
    };
    Some(MockResponse::json(200, &body))
}

// Promise: dashboard-text
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn home_page_leads_every_role_to_the_log_lines_of_a_failure() -> Outcome<()> {
    let browser = Browser::open_phone().await?;
    for (role, page) in [("view", ""), ("viewer", "#/stacks")] {
        let manager = manager(role);
        let address = serve(Arc::new(manager.clone())).await?;
        browser.navigate(&format!("{address}/{page}")).await?;
        browser.wait_for_text(&["Version 3", "commit 0123456789ab", "1 of 1 task running", "version 4 of"]).await?;
        browser.wait_for_text(&["shop_rows: backup overdue, backed up"]).await?;
        let script = "return [...document.querySelectorAll('.links a')].map(a => [a.href, a.parentNode.textContent])";
        let links = json!([
            ["https://new.test/", "https://new.test (no certificate)"],
            ["https://shop.test/app", "https://shop.test/app"],
        ]);
        assert_eq!(browser.run_script(script).await?, links);
        browser.assert_fits_phone().await?;

        browser.click("shop").await?;
        browser.wait_for_text(&["rolled back to version 3", "shop_web: non-zero exit (3)", LINE]).await?;
        browser.assert_fits_phone().await?;
        assert_eq!(browser.run_script("return document.querySelector('main img')").await?, Value::Null);
        assert_eq!(browser.run_script(BUTTONS).await?, json!([]));
        for text in ["/shop/history", "/shop/state"] {
            assert_eq!(manager.requests_with(text), Vec::<String>::new());
        }
    }
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn stack_page_marks_the_running_version_and_offers_no_failed_one() -> Outcome<()> {
    let manager = manager("deploy");
    let browser = manager.open("stack/shop").await?;
    let good = "Roll back to the previous good version";
    browser.wait_for_text(&[good, "Restore version 3"]).await?;
    let buttons = json!([good, "Deploy a new version", "Back up now", "Restore version 3", "Roll back to version 1"]);
    assert_eq!(browser.run_script(BUTTONS).await?, buttons);
    let script = "return [...document.querySelectorAll('.badge.running')].map(one => one.parentNode.firstChild.data)";
    assert_eq!(browser.run_script(script).await?, json!(["Version 3 "]));
    browser.run_script("document.querySelectorAll('.versions summary')[1].click()").await?;
    browser.wait_for_text(&["an older line"]).await?;

    browser.click(good).await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["This restores version 1."]).await?;
    browser.click("Roll back shop to the previous good version").await?;
    for plan in ["\"Plan\":true", "\"Plan\":false"] {
        let sent = manager.wait_for_request("POST /swarmlite/stacks/shop/rollback").await?;
        for text in ["\"Version\":null", "\"SafeDefaults\":true", plan] {
            assert!(sent.contains(text), "{sent}");
        }
    }
    browser.close().await
}
