//! Tests the dashboard with a thousand nodes and ten thousand tasks.

use crate::browser::Browser;
use crate::manager::{id, serve, watch_update};
use async_trait::async_trait;
use dashboard::{DashboardBackend, DashboardSession};
use seams::BoxStream;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use swarmlite_tests::Outcome;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::watch;

const NODES: usize = 1000;
const TASKS_EACH: usize = 10;

/// A mock manager that streams the initial state and then each change.
struct MockFleet(watch::Receiver<Value>);

#[async_trait]
impl DashboardBackend for MockFleet {
    fn sign_in(&self, _: &str) -> Option<DashboardSession> {
        Some(DashboardSession { token: "word".into(), name: "ann".into(), is_viewer: true })
    }

    async fn connect(&self, _: &str) -> io::Result<Option<BoxStream>> {
        let (client_end, mut server_end) = tokio::io::duplex(1 << 20);
        let mut updates = self.0.clone();
        tokio::spawn(async move {
            let mut request = String::new();
            BufReader::new(&mut server_end).read_line(&mut request).await?;
            if request.starts_with("GET /swarmlite/whoami") {
                return server_end.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{\"Role\":\"admin\"}").await;
            }
            server_end.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n").await?;
            loop {
                let line = format!("{}\n", *updates.borrow_and_update());
                server_end.write_all(line.as_bytes()).await?;
                if updates.changed().await.is_err() {
                    return Ok::<_, io::Error>(());
                }
            }
        });
        Ok(Some(Box::new(client_end)))
    }
}

fn task(number: usize, state: &str) -> Value {
    json!({
        "ID": id('t', number), "Service": id('s', number % 50), "Slot": number / 50 + 1, "Node": id('n', number % NODES),
        "State": state, "Desired": "running", "Since": 1,
    })
}

// Promise: dashboard-fleet
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn renders_1000_nodes_and_updates_incrementally() -> Outcome<()> {
    let node = |number: usize| {
        json!({
            "ID": id('n', number), "Name": format!("node{number}"), "Role": "worker", "State": "ready", "Availability": "active",
            "NanoCPUs": 8_000_000_000_u64, "MemoryBytes": 1_u64 << 35, "FreeNanoCPUs": 1_000_000_000, "FreeMemoryBytes": 1_u64 << 34,
        })
    };
    let replicas = NODES * TASKS_EACH / 50;
    let service = |number: usize, serving: usize| {
        json!({
            "ID": id('s', number), "Name": format!("service{number}"), "Mode": "replicated", "Replicas": replicas,
            "Image": "x", "Health": "healthy", "Serving": serving, "Desired": replicas,
        })
    };
    let all = watch_update(json!({
        "All": true,
        "Nodes": (0..NODES).map(node).collect::<Vec<_>>(),
        "Services": (0..50).map(|number| service(number, replicas)).collect::<Vec<_>>(),
        "Tasks": (0..NODES * TASKS_EACH).map(|number| task(number, "running")).collect::<Vec<_>>(),
    }));
    let (sender, updates) = watch::channel(all);
    let address = serve(Arc::new(MockFleet(updates))).await?;
    let browser = Browser::open().await?;
    browser.navigate(&format!("{address}/#/swarm")).await?;
    browser.wait_for_text(&["10000 of 10000 tasks running", "node0", "node999"]).await?;
    let count = browser
        .run_script("return [...document.querySelectorAll('.card')].map(card => card.querySelectorAll('.task').length)")
        .await?;
    if count != json!(vec![TASKS_EACH; NODES]) {
        return Err(format!("not every node has its tasks: {count}"));
    }
    // Unchanged elements must stay in place, so that reading position and focus are preserved.
    browser.run_script("document.querySelector('.card').dataset.seen = 'yes'").await?;
    browser.run_script("[...document.querySelectorAll('.card a')].at(-1).focus()").await?;
    let failure = json!({"Gone": [id('n', 1)], "Services": [service(5, replicas - 1)], "Tasks": [task(5, "failed")]});
    sender.send_replace(watch_update(failure));
    browser.wait_for_text(&["9999 of 10000 tasks running"]).await?;
    let found = browser
        .run_script(
            "const seen = document.querySelector('.card').dataset.seen;
            return [document.querySelectorAll('.task.bad').length, seen, document.activeElement.textContent]",
        )
        .await?;
    if found != json!([1, "yes", "node999"]) {
        return Err(format!("more than the changed task was rendered again: {found}"));
    }
    browser.close().await
}
