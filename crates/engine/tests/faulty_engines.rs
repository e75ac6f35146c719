//! Tests of `DockerEngine` against mock engines that hang, respond slowly, or are replaced by another version.

#![allow(clippy::disallowed_methods)] // the test runs its own server

use crate::mock_engine::{self, MockResponse, mock_engine};
use futures::StreamExt as _;
use model::ContainerSpec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use swarmlite_engine::{ContainerPhase, Engine as _, EngineError, LogOptions, Networks as _, NewContainer};
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);

fn test_container() -> NewContainer {
    let spec = ContainerSpec { image: "web:1".into(), ..ContainerSpec::default() };
    NewContainer { name: "web.1".into(), spec, ..NewContainer::default() }
}

// Promise: engine-hangs
#[tokio::test(start_paused = true)]
async fn hung_container_does_not_block_others() {
    let engine = mock_engine(|request| match request {
        a if a.starts_with("GET /v1.51/containers/json") => MockResponse::Json(
            200,
            r#"[{"Id":"aa","Names":["/hangs"],"State":"running"},{"Id":"bb","Names":["/ended"],"State":"exited"}]"#,
        ),
        "GET /v1.51/containers/bb/json" => {
            MockResponse::Json(200, r#"{"Id":"bb","Name":"/ended","State":{"Status":"exited","ExitCode":3}}"#)
        }
        _ => MockResponse::Never,
    });
    let started_at = Instant::now();
    let listed = engine.engine.list("x").await.unwrap();
    let listed: Vec<_> = listed.iter().map(|c| (c.name.as_str(), c.phase)).collect();
    assert_eq!(listed, [("ended", ContainerPhase::Exited), ("hangs", ContainerPhase::Running)]);
    assert_eq!(engine.engine.inspect("bb").await.unwrap().unwrap().exit_code, Some(3));
    assert!(started_at.elapsed() < Duration::from_secs(1), "{:?}", started_at.elapsed());
    let hangs = engine.engine.inspect("aa").await;
    assert!(
        matches!(hangs, Err(EngineError::Timeout { .. })),
        "a timeout must not be reported as a missing container: {hangs:?}"
    );
}

// Promise: engine-registry
#[tokio::test(start_paused = true)]
async fn slow_calls_wait_while_connection_is_open() {
    let engine = mock_engine(|request| match request {
        // The node has an older copy of the image. The pull must still run to completion instead of using that copy.
        "GET /v1.51/images/web:1/json" => MockResponse::Json(200, "{}"),
        a if a.starts_with("POST /v1.51/images/create") => {
            let line = |text: &str| format!("{{\"status\":\"{text}\"}}\n").into_bytes();
            // An engine reports this as soon as it has the manifest.
            let first = (Duration::ZERO, line("Pulling from library/web"));
            MockResponse::Chunked(vec![first, (30 * MINUTE, line("Waiting")), (50 * MINUTE, line("Pull complete"))])
        }
        a if a.starts_with("POST /v1.51/containers/create") => {
            MockResponse::Delayed(20 * MINUTE, 201, r#"{"Id":"aa","Warnings":[]}"#)
        }
        "POST /v1.51/containers/aa/start" => MockResponse::Delayed(10 * MINUTE, 204, ""),
        _ => MockResponse::Never,
    });
    let started_at = Instant::now();
    engine.engine.pull("web:1", None).await.unwrap();
    assert!(started_at.elapsed() >= 80 * MINUTE, "the pull ran to completion: {:?}", started_at.elapsed());
    assert_eq!(engine.engine.create(&test_container()).await.unwrap(), "aa");
    engine.engine.start("aa").await.unwrap();
    assert!(started_at.elapsed() >= 110 * MINUTE);
}

// Promise: engine-registry
#[tokio::test]
async fn pull_is_retried_after_engine_disconnects() {
    let pulls = Arc::new(AtomicU32::new(0));
    let pull_count = Arc::clone(&pulls);
    let engine = mock_engine(move |request| match request {
        "GET /v1.51/images/web:1/json" => MockResponse::Json(200, "{}"),
        a if a.starts_with("POST /v1.51/images/create") && pulls.fetch_add(1, Ordering::Relaxed) == 0 => {
            MockResponse::Broken("{\"status\":\"Waiting\"}\n")
        }
        a if a.starts_with("POST /v1.51/images/create") => MockResponse::Json(200, "{}"),
        _ => MockResponse::Never,
    });
    let lost = engine.engine.pull("web:1", None).await;
    assert!(matches!(lost, Err(EngineError::Unreachable { .. })), "{lost:?}");
    engine.engine.pull("web:1", None).await.unwrap();
    assert_eq!(pull_count.load(Ordering::Relaxed), 2, "the pull is retried despite the older copy");
}

// Promise: engine-slow
#[tokio::test]
async fn name_conflict_during_creation_is_busy() {
    let visible = Arc::new(AtomicBool::new(false));
    let is_created = Arc::clone(&visible);
    let taken = r#"{"message":"Conflict. The container name \"/web.1\" is already in use by container \"aa\"."}"#;
    let engine = mock_engine(move |request| match request {
        a if a.starts_with("POST /v1.51/containers/create") => MockResponse::Json(409, taken),
        "GET /v1.51/containers/web.1/json" if visible.load(Ordering::Relaxed) => {
            MockResponse::Json(200, r#"{"Id":"aa","Name":"/web.1","State":{"Status":"created"}}"#)
        }
        "GET /v1.51/containers/web.1/json" => MockResponse::Json(404, r#"{"message":"No such container: web.1"}"#),
        _ => MockResponse::Never,
    });
    let busy = engine.engine.create(&test_container()).await;
    assert!(matches!(&busy, Err(EngineError::Busy(message)) if message.contains("already in use")), "{busy:?}");
    is_created.store(true, Ordering::Relaxed);
    let conflict = engine.engine.create(&test_container()).await;
    assert!(matches!(conflict, Err(EngineError::Conflict(_))), "{conflict:?}");
}

#[tokio::test]
async fn volume_driver_conflict_is_not_busy() {
    let engine = mock_engine(|request| match request {
        a if a.starts_with("POST /v1.51/containers/create") => MockResponse::Json(
            409,
            r#"{"message":"create data: driver 'local' already has volume 'data': volume name must be unique"}"#,
        ),
        "GET /v1.51/containers/web.1/json" => MockResponse::Json(404, r#"{"message":"No such container: web.1"}"#),
        _ => MockResponse::Never,
    });
    let conflict = engine.engine.create(&test_container()).await;
    assert!(
        matches!(&conflict, Err(EngineError::Conflict(message)) if message.contains("already has volume")),
        "{conflict:?}"
    );
}

/// Returns a mock engine that can be upgraded from 20.10 to 29 while its socket stays open, as with systemd socket
/// activation.
fn upgraded() -> (mock_engine::MockEngine, Arc<AtomicBool>) {
    let upgraded = Arc::new(AtomicBool::new(false));
    let is_new = Arc::clone(&upgraded);
    let engine = mock_engine(move |request| {
        let (new, (_, path)) = (is_new.load(Ordering::Relaxed), request.split_once(' ').unwrap());
        match path {
            "/version" if new => MockResponse::Json(200, r#"{"ApiVersion": "1.52", "MinAPIVersion": "1.44"}"#),
            "/version" => MockResponse::Json(200, r#"{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}"#),
            p if new && !p.starts_with("/v1.52/") => MockResponse::Json(
                400,
                r#"{"message":"client version 1.41 is too old. Minimum supported API version is 1.44, please upgrade"}"#,
            ),
            p if !new && !p.starts_with("/v1.41/") => {
                MockResponse::Json(400, r#"{"message":"client version is too new"}"#)
            }
            p if p.contains("/events") => MockResponse::Chunked(vec![(Duration::from_millis(50), Vec::new())]),
            p if p.ends_with("/info") => MockResponse::Json(200, r#"{"SystemTime":"2026-01-02T03:04:05Z"}"#),
            p if p.ends_with("/plugins") => MockResponse::Json(200, "[]"),
            p if p.contains("/containers/json") => MockResponse::Json(200, "[]"),
            _ => MockResponse::Json(404, "{}"),
        }
    });
    (engine, upgraded)
}

// Promise: engine-upgraded
#[tokio::test]
async fn version_is_renegotiated_when_events_end() {
    let (engine, upgraded) = upgraded();
    let events = engine.engine.events("x").await.unwrap();
    assert_eq!(engine.engine.list("x").await, Ok(vec![]));
    upgraded.store(true, Ordering::Relaxed);
    assert_eq!(events.count().await, 0);
    assert_eq!(engine.engine.list("x").await, Ok(vec![]), "the first call already uses the new version");
    engine.engine.describe().await.unwrap();
    let requests = engine.requests().await;
    let unversioned: Vec<_> = requests.iter().filter(|a| !a.contains(" /v1.") && *a != "GET /version").collect();
    assert_eq!(unversioned, [""; 0], "every request has a versioned path");
}

// Promise: engine-upgraded
#[tokio::test]
async fn rejected_api_version_triggers_renegotiation() {
    let (engine, upgraded) = upgraded();
    engine.engine.describe().await.unwrap();
    upgraded.store(true, Ordering::Relaxed);
    // No event stream is open, so the client has not noticed the upgrade and uses the old API version. The error must
    // report the engine as unavailable, so that the caller retries.
    let lost = engine.engine.list("x").await.unwrap_err();
    assert!(lost.is_unavailable() && lost.to_string().contains("1.41 is too old"), "{lost}");
    assert_eq!(engine.engine.list("x").await, Ok(vec![]));
    // Downgrade the engine. `log_details`, which sends its HTTP request without bollard, must renegotiate too.
    upgraded.store(false, Ordering::Relaxed);
    assert!(engine.engine.log_details("aa").await.unwrap_err().is_unavailable());
    assert!(matches!(engine.engine.log_details("aa").await, Err(EngineError::NotFound(_))));
}

// Promise: engine-restart
#[tokio::test]
async fn engine_restart_is_not_a_voluntary_exit() {
    let engine = mock_engine(|request| match request {
        "GET /v1.51/info" => MockResponse::Json(200, r#"{"SystemTime":"2026-01-02T03:04:05Z"}"#),
        // Without `until`, the response would never end.
        a if a.starts_with("GET /v1.51/events?") && !a.contains("until=1767323045") => MockResponse::Never,
        a if a.contains("finished") => MockResponse::Json(200, "{\"Type\":\"container\",\"Action\":\"die\"}\n"),
        // The engine crashed, and on restart stopped the containers that were still running.
        a if a.contains("found") => MockResponse::Json(200, "{\"Action\":\"die\"}\n{\"Action\":\"stop\"}\n"),
        a if a.starts_with("GET /v1.51/events?") => MockResponse::Json(200, ""),
        // The event history has no `die` event for the containers `forgotten` and `interrupted`. The client then
        // compares their exit time with the start time of a running container. If that container has been running since
        // before the exit, an engine restart did not cause the exit: a restart would have stopped both.
        "GET /v1.51/containers/json" => MockResponse::Json(200, r#"[{"Id":"runs"}]"#),
        "GET /v1.51/containers/runs/json" => {
            MockResponse::Json(200, r#"{"State":{"StartedAt":"2026-01-02T02:00:00Z"}}"#)
        }
        a if a.contains("forgotten") => MockResponse::Json(200, r#"{"State":{"FinishedAt":"2026-01-02T02:30:00Z"}}"#),
        a if a.contains("interrupted") => MockResponse::Json(200, r#"{"State":{"FinishedAt":"2026-01-02T01:30:00Z"}}"#),
        _ => MockResponse::Never,
    });
    for (id, expected) in [("finished", true), ("found", false), ("forgotten", true), ("interrupted", false)] {
        assert_eq!(engine.engine.exited_on_its_own(id).await, Ok(expected), "{id}");
    }
}

#[tokio::test]
async fn followed_logs_end_with_engine_error() {
    let time = "2026-01-02T03:04:05.000000000Z ";
    let engine = mock_engine(move |request| match request {
        a if a.ends_with("/containers/aa/json") => MockResponse::Json(200, r#"{"Id":"aa","Config":{"Tty":true}}"#),
        a if a.contains("/containers/aa/logs?") => {
            let delay = Duration::from_millis(20);
            let long = "x".repeat(16 << 10);
            MockResponse::Chunked(vec![
                (delay, format!("{time}{long}").into_bytes()),
                (delay, format!("{time}end\r\n").into_bytes()),
                (delay, b"Error grabbing logs: invalid character\n".to_vec()),
            ])
        }
        _ => MockResponse::Never,
    });
    let options = LogOptions { stdout: true, follow: true, ..LogOptions::default() };
    let chunks: Vec<_> = engine.engine.logs("aa", options).await.unwrap().collect().await;
    let read: Vec<_> = chunks.iter().map(|c| c.as_ref().map(|c| c.data.len()).map_err(ToString::to_string)).collect();
    assert_eq!(read, [Ok(16 << 10), Ok(5), Err("Error grabbing logs: invalid character".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn filtered_logs_get_a_longer_timeout() {
    let engine = mock_engine(|request| match request {
        a if a.ends_with("/containers/aa/json") => MockResponse::Json(200, r#"{"Id":"aa","Config":{"Tty":true}}"#),
        a if a.contains("/containers/aa/logs?") => {
            MockResponse::Chunked(vec![(20 * MINUTE, b"2026-01-02T03:04:05.000000000Z found\r\n".to_vec())])
        }
        _ => MockResponse::Never,
    });
    let read = async |options| {
        let chunks: Vec<_> = engine.engine.logs("aa", options).await.unwrap().collect().await;
        chunks.into_iter().map(|c| c.map(|c| c.data.len())).collect::<Vec<_>>()
    };
    let all = LogOptions { stdout: true, stderr: true, ..LogOptions::default() };
    assert_eq!(read(LogOptions { since_unix_ns: 1_000_000_000, ..all }).await, [Ok(7)]);
    assert_eq!(read(LogOptions { stderr: false, ..all }).await, [Ok(7)]);
    // An unfiltered request gets the short idle timeout.
    let read = read(all).await;
    assert!(matches!(read[..], [Err(EngineError::Timeout { .. })]), "{read:?}");
}

#[tokio::test]
async fn member_aliases_include_short_id_and_hostname() {
    let engine = mock_engine(|request| match request {
        "GET /v1.51/networks/front" => {
            MockResponse::Json(200, r#"{"Containers":{"aa":{"EndpointID":"e1"},"bb":{"EndpointID":"e2"}}}"#)
        }
        "GET /v1.51/containers/aa/json" => MockResponse::Json(
            200,
            r#"{"Name":"/db","NetworkSettings":{"Networks":{"front":{"EndpointID":"e1","Aliases":["sql"],
                "DNSNames":["db","sql","aa","host"]}}}}"#,
        ),
        // The format before Docker 26.
        "GET /v1.51/containers/bb/json" => MockResponse::Json(
            200,
            r#"{"Name":"/old","NetworkSettings":{"Networks":{"front":{"EndpointID":"e2","Aliases":["sql","bb"]}}}}"#,
        ),
        _ => MockResponse::Never,
    });
    let mut members = engine.engine.network_members("front").await.unwrap();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let names: Vec<_> = members.into_iter().map(|member| (member.name, member.aliases)).collect();
    let names_of = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    assert_eq!(names, [("db".into(), names_of(&["sql", "aa", "host"])), ("old".into(), names_of(&["sql", "bb"]))]);
}
