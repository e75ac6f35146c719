//! Tests of the dashboard's event and log streams.

use crate::browser::Browser;
use crate::manager::{MockManager, MockResponse, id};
use serde_json::{Value, json};
use swarmlite_tests::Outcome;

/// Returns two events with the same timestamp, as if from one Raft commit.
fn events() -> MockResponse {
    let event = |name: &str| {
        let actor = json!({"ID": name, "Attributes": {"name": name, "by": "ann"}});
        json!({"Type": "config", "Action": "create", "Actor": actor, "timeNano": 1_700_000_000_000_000_512_u64})
            .to_string()
    };
    MockResponse::lines("application/json", &["one", "two"].map(event))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn simultaneous_events_are_each_shown_once() -> Outcome<()> {
    let manager = MockManager::new(json!({"All": true}), |request| request.starts_with("GET /events?").then(events));
    let browser = manager.open("events").await?;
    browser.wait_for_text(&["config one was created", "config two was created"]).await?;
    // The page reconnects whenever the stream ends, and receives the same two events again. Wait for the third request,
    // which proves that the page has processed the duplicates in the second response.
    for since in ["1&", "1700000000.", "1700000000."] {
        manager.wait_for_request(&format!("GET /events?since={since}")).await?;
    }
    assert_eq!(browser.run_script("return document.querySelectorAll('tbody tr').length").await?, json!(2));
    browser.close().await
}

/// Returns the TTY logs of several tasks. Each line is (second, task, text).
fn tty_logs(lines: &[(usize, usize, &str)]) -> MockResponse {
    let line = |(second, task, text): &(usize, usize, &str)| {
        let details = format!("com.docker.swarm.service.id={},com.docker.swarm.task.id={}", id('s', 1), id('t', *task));
        format!("2026-01-02T03:04:{second:02}.000000000Z {details} {text}\r")
    };
    MockResponse::lines("application/vnd.docker.raw-stream", &lines.iter().map(line).collect::<Vec<_>>())
}

/// Returns the TTY log of one task, with one line per second.
fn tty_log(lines: &[&str]) -> MockResponse {
    tty_logs(&lines.iter().enumerate().map(|(second, text)| (second, 1, *text)).collect::<Vec<_>>())
}

/// Returns the log lines on the page.
async fn displayed_lines(browser: &Browser) -> Outcome<Value> {
    browser
        .run_script("return [...document.querySelectorAll('.output .from + span')].map(span => span.textContent)")
        .await
}

/// Hides the page and makes it visible again.
async fn hide_and_show(browser: &Browser) -> Outcome<()> {
    for hidden in [true, false] {
        let script = "Object.defineProperty(document, 'hidden', { configurable: true, value: HIDDEN });
            document.dispatchEvent(new Event('visibilitychange'))";
        browser.run_script(&script.replace("HIDDEN", &hidden.to_string())).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn tty_logs_are_shown() -> Outcome<()> {
    let handler = |request: &str| request.contains("/logs?").then(|| tty_log(&["hello", "good day"]));
    let manager = MockManager::new(json!({"All": true}), handler);
    let browser = manager.open(&format!("output/{}", id('s', 1))).await?;
    browser.wait_for_text(&["hello", "good day", "End of logs."]).await?;
    assert_eq!(displayed_lines(&browser).await?, json!(["hello", "good day"]));
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn logs_resume_when_a_hidden_page_is_shown() -> Outcome<()> {
    let manager = MockManager::new(json!({"All": true}), |request| {
        let lines: &[&str] = if request.contains("&since=") { &["hello", "good day", "goodbye"] } else { &["hello"] };
        request.contains("/logs?").then(|| tty_log(lines).keep_open())
    });
    let browser = manager.open(&format!("output/{}", id('s', 1))).await?;
    browser.wait_for_text(&["hello"]).await?;
    hide_and_show(&browser).await?;
    browser.wait_for_text(&["goodbye"]).await?;
    assert_eq!(displayed_lines(&browser).await?, json!(["hello", "good day", "goodbye"]));
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn resumed_logs_skip_lines_before_the_first_shown() -> Outcome<()> {
    let manager = MockManager::new(json!({"All": true}), |request| {
        // The page initially loads the last 5000 lines. Here, they are all from task 1. The resumed stream adds an older
        // and a newer line from task 2. The page must skip the older line.
        let mut lines = vec![(2, 1, "hello"); 4999];
        lines.push((3, 1, "good day"));
        if request.contains("&since=") {
            lines.insert(0, (1, 2, "long ago"));
            lines.push((4, 2, "goodbye"));
        }
        request.contains("/logs?").then(|| tty_logs(&lines).keep_open())
    });
    let browser = manager.open(&format!("output/{}", id('s', 1))).await?;
    browser.wait_for_text(&["good day"]).await?;
    hide_and_show(&browser).await?;
    browser.wait_for_text(&["goodbye"]).await?;
    let expected = [vec!["hello"; 4998], vec!["good day", "goodbye"]].concat();
    assert_eq!(displayed_lines(&browser).await?, json!(expected));
    browser.close().await
}
