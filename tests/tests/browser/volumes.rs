//! Tests of the dashboard's volumes page, and of the backup problems on the overview.

use crate::manager::{MockManager, MockResponse, id};
use serde_json::json;
use swarmlite_tests::Outcome;

/// Returns two volumes. `rows` is being moved and has a failed backup. `files` is on a down node and has an overdue
/// backup.
fn volumes(with_sizes: bool) -> MockResponse {
    let node = |number, state| json!({"ID": id('n', number), "Hostname": format!("h{number}"), "State": state});
    let copy = |name, node| json!({"Node": node, "Name": name, "Size": with_sizes.then_some(3 << 20)});
    let rows = json!({
        "Name": "rows", "Services": ["db"], "Copies": [copy("rows", node(1, "ready"))],
        "StaleCopies": [copy("rows.old", node(3, "removed"))], "RecentOperations": [],
        "Backup": {"Health": "failed", "Error": "<img src=x> is full", "NextAt": null, "Last": null},
        "Operation": {
            "Kind": "move", "Phase": "copying", "Target": node(2, "ready"), "DoneBytes": 1024, "TotalBytes": 4096,
            "HoldsTasks": false, "Outcome": "", "LastFailure": null,
        },
    });
    let files = json!({
        "Name": "files", "Services": [], "Copies": [copy("files", node(4, "down"))], "StaleCopies": [],
        "Backup": {"Health": "overdue", "DueAt": "2026-01-02T03:00:00Z", "NextAt": null, "Last": null},
        "Operation": null, "RecentOperations": [],
    });
    MockResponse::json(200, &json!([files, rows]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn backup_problems_lead_from_the_overview_to_the_volumes() -> Outcome<()> {
    let manager = MockManager::new(json!({"All": true}), |request| {
        if request.starts_with("GET /swarmlite/alerts") {
            let alert = json!({"Kind": "backup-failing", "Subject": "rows", "State": "firing", "Message": "no backup"});
            return Some(MockResponse::json(200, &json!({"Alerts": [alert]})));
        }
        request.starts_with("GET /swarmlite/volumes").then(|| volumes(request.contains("size=1")))
    });
    let browser = manager.open("swarm").await?;
    browser.wait_for_text(&["rows: no backup"]).await?;
    browser.click("rows").await?;
    let expected = [
        "h4 (down)",
        "overdue since",
        "failed: <img src=x> is full",
        "h3 (removed) as rows.old, 3 MiB",
        "may have writes that exist nowhere else",
        "move to h2: copying",
        "1 KiB of 4 KiB",
    ];
    browser.wait_for_text(&expected).await?;
    assert_eq!(browser.run_script("return document.querySelectorAll('main img').length").await?, json!(0));
    assert_eq!(browser.run_script("return document.querySelector('.meter > i').style.width").await?, json!("25%"));
    browser.close().await
}
