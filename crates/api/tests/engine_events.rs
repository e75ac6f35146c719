//! Tests of the engine's events in `/events`: what viewers see, and what happens if the engine fails.

use crate::port::Port;
use crate::support::{World, escape};
use async_trait::async_trait;
use seams::{BoxStream, Tasks};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use swarmlite_api::{AccessLevel, EngineDial};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const EVENT: &str = "{\"Action\":\"exec_start: mysql -phunter2\",\"status\":\"exec_start: mysql -phunter2\"}\n";
/// The paths of a live stream and of a replay.
const PATHS: [&str; 2] = ["/events", "/events?since=1&until=2"];

/// An engine that fails a number of event requests, and then answers each with one event.
struct EventEngine {
    failures: Arc<AtomicU32>,
    tasks: Tasks,
}

#[async_trait]
impl EngineDial for EventEngine {
    async fn connect(&self) -> io::Result<BoxStream> {
        let ((ours, mut theirs), failures) = (tokio::io::duplex(16 << 10), self.failures.clone());
        self.tasks.spawn("engine", async move {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let Ok(byte) = theirs.read_u8().await else { return };
                head.push(byte);
            }
            let fails = || failures.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok();
            let is_events = String::from_utf8_lossy(&head).contains("/events");
            let (status, body) = if is_events && !fails() { (200, EVENT) } else { (500, "{}") };
            let length = body.len();
            let reply = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
            drop(theirs.write_all(reply.as_bytes()).await);
        });
        Ok(Box::new(ours))
    }

    fn endpoint(&self) -> String {
        "test".into()
    }
}

fn world(failures: u32) -> World {
    World::new(Some(Arc::new(EventEngine { failures: Arc::new(failures.into()), tasks: Tasks::new() })))
}

#[tokio::test(start_paused = true)]
async fn viewers_do_not_see_exec_commands() {
    let world = world(0);
    let (viewer, admin) = (Port::open(&world, AccessLevel::Viewer), Port::open(&world, AccessLevel::Admin));
    for path in PATHS {
        let (_, text) = viewer.request(1, "GET", path).await;
        assert!(text.contains("\"exec_start\"") && !text.contains("mysql"), "{text}");
        assert!(admin.request(1, "GET", path).await.1.contains(EVENT));
    }
    let filtered = |event: &str| format!("/events?filters={}", escape(&format!(r#"{{"event":["{event}"]}}"#)));
    assert_eq!(viewer.request(1, "GET", &filtered("exec_start")).await.0, 200);
    assert_eq!(viewer.request(1, "GET", &filtered("exec_start: m")).await.0, 403);
    assert_eq!(admin.request(1, "GET", &filtered("exec_start: m")).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn replay_without_the_requested_engine_events_does_not_end_normally() {
    for (failures, filters, is_complete) in [
        (2, "{}", true),
        (u32::MAX, "{}", false),
        (u32::MAX, r#"{"type":["service","network"]}"#, false),
        (u32::MAX, r#"{"type":["service"]}"#, true),
        (u32::MAX, r#"{"scope":["swarm"]}"#, true),
    ] {
        let (world, path) = (world(failures), format!("/events?since=1&until=2&filters={}", escape(filters)));
        let (_, text) = Port::open(&world, AccessLevel::Admin).request(1, "GET", &path).await;
        assert_eq!(text.ends_with("\r\n0\r\n\r\n"), is_complete, "{failures} {filters}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn engine_errors_do_not_drop_events() {
    for path in PATHS {
        let world = world(2);
        let port = Port::open(&world, AccessLevel::Admin);
        let response = tokio::time::timeout(std::time::Duration::from_secs(60), port.request(1, "GET", path)).await;
        assert!(response.expect("the stream ends with the engine's").1.contains(EVENT), "{path}");
    }
}
