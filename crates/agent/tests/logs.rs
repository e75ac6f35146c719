//! Tests of log filters, of the logs of removed tasks, and of the last lines of failed tasks.

use crate::common::{Fixture, node_id, task, task_id};
use engine::EngineError;
use engine::embedded::EngineCall;
use model::{SavedLog, SavedLogsQuery, Task, TaskState, testing};
use rpc::proto::logs::subscription_message::Body;
use rpc::proto::logs::{LogBatch, LogOptions, Subscription};
use std::time::Duration;
use swarmlite_agent::calls::AgentRequest as _;
use tokio::time::Instant;

fn all() -> LogOptions {
    LogOptions { stdout: true, stderr: true, tail: -1, ..LogOptions::default() }
}

/// Returns the times and texts of the lines of task 1.
async fn read(fixture: &Fixture, options: LogOptions) -> Vec<(u64, String)> {
    fixture.manager().state.lock().published.clear();
    let (task_id, node_id) = (task_id(1).to_string(), node_id(1).to_string());
    fixture.manager().subscribe(Body::Open(Subscription { id: "s".into(), task_id, node_id, options: Some(options) }));
    let batches = |w: &Fixture| -> Vec<LogBatch> {
        w.manager().state.lock().published.iter().filter_map(|p| p.batch.clone()).collect()
    };
    fixture.until("the log ends", |w| batches(w).last().is_some_and(|b| b.end)).await;
    assert_eq!(batches(fixture).last().unwrap().error, "");
    let lines = batches(fixture).into_iter().flat_map(|b| b.lines);
    lines.map(|l| (l.at_unix_ns, String::from_utf8(l.data).unwrap())).collect()
}

/// Returns the saved logs of the service of `task`.
async fn list(fixture: &Fixture, task: &Task) -> Vec<SavedLog> {
    let query = SavedLogsQuery { services: [task.service_id.clone()].into(), ..SavedLogsQuery::default() };
    let mut call = fixture.manager().call(query.encode()).await;
    SavedLogsQuery::decode_response(&call.output.recv().await.unwrap()).unwrap()
}

fn saved_files(fixture: &Fixture) -> usize {
    fixture.disk.files.lock().keys().filter(|path| path.starts_with("/agent/state.logs")).count()
}

/// Runs the tasks, and then waits until their containers are removed.
async fn run_and_remove(fixture: &Fixture, tasks: Vec<Task>) {
    let count = tasks.len();
    fixture.manager().assign(1, tasks);
    fixture.until("the tasks run", |w| w.running().len() == count).await;
    fixture.manager().assign(1, Vec::new());
    fixture.until("the containers are removed", |w| w.engine.containers().is_empty()).await;
}

// Promise: logs-filter
#[tokio::test(start_paused = true)]
async fn node_applies_the_filter_before_the_tail() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "lines:450")]);
    fixture.until_state(1, TaskState::Running).await;
    let lines = read(&fixture, all()).await;
    let grep = LogOptions { pattern: r"line 1\d$".into(), ..all() };
    assert_eq!(read(&fixture, grep.clone()).await, lines[9..19]);
    assert_eq!(read(&fixture, LogOptions { filtered_tail: Some(2), ..grep }).await, lines[17..19]);
    assert!(read(&fixture, LogOptions { until_unix_ns: Some(lines[0].0 - 1), ..all() }).await.is_empty());
}

// Promise: logs-saved
#[tokio::test(start_paused = true)]
async fn log_outlives_its_container_and_the_agent() {
    let mut fixture = Fixture::started(1).await;
    let web = task(1, "lines:450");
    run_and_remove(&fixture, vec![web.clone()]).await;
    let lines = read(&fixture, all()).await;
    assert_eq!((lines.len(), lines[449].1.as_str()), (451, "lines:450: line 450\n"));
    assert_eq!(read(&fixture, LogOptions { tail: 2, ..all() }).await, lines[449..]);
    assert_eq!(read(&fixture, LogOptions { since_unix_ns: lines[449].0, ..all() }).await, lines[450..]);
    let saved = list(&fixture, &web).await;
    assert_eq!(saved.iter().map(|log| (&log.task, log.slot)).collect::<Vec<_>>(), [(&web.id, 1)]);
    assert!(list(&fixture, &Task { service_id: testing::id(7), ..web.clone() }).await.is_empty());

    fixture.stop().await;
    fixture.start().await;
    // Let the manager notice that the previous agent has closed its streams.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(list(&fixture, &web).await, saved);

    fixture.stop().await;
    swarmlite_agent::remove_everything(&fixture.config, &fixture.env, &fixture.engine).await.unwrap();
    assert_eq!(saved_files(&fixture), 0);
}

// Promise: logs-saved
#[tokio::test(start_paused = true)]
async fn logs_of_a_removed_service_are_deleted() {
    let fixture = Fixture::started(1).await;
    let (web, other) = (task(1, "nginx"), Task { service_id: testing::id(7), ..task(2, "nginx") });
    run_and_remove(&fixture, vec![web.clone(), other.clone()]).await;
    assert_eq!(saved_files(&fixture), 2);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let watches = fixture.manager().state.lock().service_watches;
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(fixture.manager().state.lock().service_watches, watches, "an idle node does not poll");
    let removed_at = Instant::now();
    fixture.manager().state.lock().removed_services = vec![web.service_id.to_string()];
    fixture.until("one log is deleted", |w| saved_files(w) == 1).await;
    assert!(removed_at.elapsed() < Duration::from_secs(3), "{:?}", removed_at.elapsed());
    assert_eq!((list(&fixture, &web).await.len(), list(&fixture, &other).await.len()), (0, 1));
}

// Promise: logs-saved
#[tokio::test(start_paused = true)]
async fn failure_to_save_does_not_block_the_removal() {
    let fixture = Fixture::started(1).await;
    let started_at = Instant::now();
    fixture.engine.faults().hang_next(EngineCall::Logs, 1);
    run_and_remove(&fixture, vec![task(1, "nginx")]).await;
    fixture.engine.faults().fail_next(EngineCall::Logs, 1, EngineError::Failed("unreadable".into()));
    run_and_remove(&fixture, vec![task(2, "nginx")]).await;
    *fixture.disk.broken.lock() = true;
    run_and_remove(&fixture, vec![task(3, "nginx")]).await;
    assert!(started_at.elapsed() < Duration::from_secs(10), "{:?}", started_at.elapsed());
    assert_eq!(saved_files(&fixture), 0);
}

// Promise: logs-last-lines
#[tokio::test(start_paused = true)]
async fn failure_is_reported_with_its_last_lines_unless_they_are_slow() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "lines:450"), task(2, "nginx")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Running).await;
    fixture.engine.faults().kill(&task(1, "").name(), 4);
    fixture.until_state(1, TaskState::Failed).await;
    let status = fixture.manager().status(&task_id(1));
    let lines: Vec<&str> = status.last_lines().unwrap().lines().collect();
    assert_eq!((lines.len(), lines[0], lines[39]), (40, "lines:450: line 412", "container exited with code 4"));

    let killed_at = Instant::now();
    fixture.engine.faults().hang_next(EngineCall::Logs, 1);
    fixture.engine.faults().kill(&task(2, "").name(), 4);
    fixture.until_state(2, TaskState::Failed).await;
    assert!(killed_at.elapsed() < Duration::from_millis(500), "{:?}", killed_at.elapsed());
    assert_eq!(fixture.manager().status(&task_id(2)).last_lines(), None);
}
