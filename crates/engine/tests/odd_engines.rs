//! Engines that hang, are slow, or were replaced by another: what is made of what they say, and of their silence.

#![allow(clippy::disallowed_methods)] // a server of the test's own

use crate::stand_in::{self, Answer, stand_in};
use futures::StreamExt as _;
use model::ContainerSpec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use swarmlite_engine::{ContainerPhase, Engine as _, EngineError, LogOptions, Networks as _, NewContainer};
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);

fn a_container() -> NewContainer {
    let spec = ContainerSpec { image: "web:1".into(), ..ContainerSpec::default() };
    NewContainer { name: "web.1".into(), spec, ..NewContainer::default() }
}

// Promise: engine-hangs
#[tokio::test(start_paused = true)]
async fn one_container_that_hangs_hides_no_other() {
    let engine = stand_in(|asked| match asked {
        a if a.starts_with("GET /v1.51/containers/json") => Answer::Json(
            200,
            r#"[{"Id":"aa","Names":["/hangs"],"State":"running"},{"Id":"bb","Names":["/ended"],"State":"exited"}]"#,
        ),
        "GET /v1.51/containers/bb/json" => {
            Answer::Json(200, r#"{"Id":"bb","Name":"/ended","State":{"Status":"exited","ExitCode":3}}"#)
        }
        _ => Answer::Never,
    });
    let began = Instant::now();
    let listed = engine.engine.list("x").await.unwrap();
    let listed: Vec<_> = listed.iter().map(|c| (c.name.as_str(), c.phase)).collect();
    assert_eq!(listed, [("ended", ContainerPhase::Exited), ("hangs", ContainerPhase::Running)]);
    assert_eq!(engine.engine.inspect("bb").await.unwrap().unwrap().exit_code, Some(3));
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    let hangs = engine.engine.inspect("aa").await;
    assert!(matches!(hangs, Err(EngineError::Timeout { .. })), "unknown is not absent: {hangs:?}");
}

// Promise: engine-registry
#[tokio::test(start_paused = true)]
async fn as_long_as_the_engine_holds_the_connection_open_it_works() {
    let engine = stand_in(|asked| match asked {
        // There is an older copy, which must not be taken for the newest.
        "GET /v1.51/images/web:1/json" => Answer::Json(200, "{}"),
        a if a.starts_with("POST /v1.51/images/create") => {
            let line = |text: &str| format!("{{\"status\":\"{text}\"}}\n").into_bytes();
            // An engine reports this as soon as it has the manifest.
            let first = (Duration::ZERO, line("Pulling from library/web"));
            Answer::Pieces(vec![first, (30 * MINUTE, line("Waiting")), (50 * MINUTE, line("Pull complete"))])
        }
        a if a.starts_with("POST /v1.51/containers/create") => {
            Answer::Late(20 * MINUTE, 201, r#"{"Id":"aa","Warnings":[]}"#)
        }
        "POST /v1.51/containers/aa/start" => Answer::Late(10 * MINUTE, 204, ""),
        _ => Answer::Never,
    });
    let began = Instant::now();
    engine.engine.pull("web:1", None).await.unwrap();
    assert!(began.elapsed() >= 80 * MINUTE, "it was waited for: {:?}", began.elapsed());
    assert_eq!(engine.engine.create(&a_container()).await.unwrap(), "aa");
    engine.engine.start("aa").await.unwrap();
    assert!(began.elapsed() >= 110 * MINUTE);
}

// Promise: engine-registry
#[tokio::test]
async fn an_engine_that_is_lost_in_the_middle_of_a_pull_says_nothing_of_the_registry() {
    let pulls = Arc::new(AtomicU32::new(0));
    let asked_for = Arc::clone(&pulls);
    let engine = stand_in(move |asked| match asked {
        "GET /v1.51/images/web:1/json" => Answer::Json(200, "{}"),
        a if a.starts_with("POST /v1.51/images/create") && pulls.fetch_add(1, Ordering::Relaxed) == 0 => {
            Answer::Broken("{\"status\":\"Waiting\"}\n")
        }
        a if a.starts_with("POST /v1.51/images/create") => Answer::Json(200, "{}"),
        _ => Answer::Never,
    });
    let lost = engine.engine.pull("web:1", None).await;
    assert!(matches!(lost, Err(EngineError::Unreachable { .. })), "{lost:?}");
    engine.engine.pull("web:1", None).await.unwrap();
    assert_eq!(asked_for.load(Ordering::Relaxed), 2, "the older copy was not enough");
}

// Promise: engine-slow
#[tokio::test]
async fn a_name_that_is_taken_may_be_of_a_container_that_is_still_being_made() {
    let shown = Arc::new(AtomicBool::new(false));
    let is_made = Arc::clone(&shown);
    let taken = r#"{"message":"Conflict. The container name \"/web.1\" is already in use by container \"aa\"."}"#;
    let engine = stand_in(move |asked| match asked {
        a if a.starts_with("POST /v1.51/containers/create") => Answer::Json(409, taken),
        "GET /v1.51/containers/web.1/json" if shown.load(Ordering::Relaxed) => {
            Answer::Json(200, r#"{"Id":"aa","Name":"/web.1","State":{"Status":"created"}}"#)
        }
        "GET /v1.51/containers/web.1/json" => Answer::Json(404, r#"{"message":"No such container: web.1"}"#),
        _ => Answer::Never,
    });
    let busy = engine.engine.create(&a_container()).await;
    assert!(matches!(&busy, Err(EngineError::Busy(why)) if why.contains("already in use")), "{busy:?}");
    is_made.store(true, Ordering::Relaxed);
    let conflict = engine.engine.create(&a_container()).await;
    assert!(matches!(conflict, Err(EngineError::Conflict(_))), "{conflict:?}");
}

#[tokio::test]
async fn a_volume_that_another_driver_has_is_no_container_in_the_making() {
    let engine = stand_in(|asked| match asked {
        a if a.starts_with("POST /v1.51/containers/create") => Answer::Json(
            409,
            r#"{"message":"create data: driver 'local' already has volume 'data': volume name must be unique"}"#,
        ),
        "GET /v1.51/containers/web.1/json" => Answer::Json(404, r#"{"message":"No such container: web.1"}"#),
        _ => Answer::Never,
    });
    let conflict = engine.engine.create(&a_container()).await;
    assert!(matches!(&conflict, Err(EngineError::Conflict(why)) if why.contains("already has volume")), "{conflict:?}");
}

/// An engine of 20.10 that becomes one of 29 behind a socket that somebody else holds.
fn upgraded() -> (stand_in::StandIn, Arc<AtomicBool>) {
    let upgraded = Arc::new(AtomicBool::new(false));
    let is_new = Arc::clone(&upgraded);
    let engine = stand_in(move |asked| {
        let (new, (_, path)) = (is_new.load(Ordering::Relaxed), asked.split_once(' ').unwrap());
        match path {
            "/version" if new => Answer::Json(200, r#"{"ApiVersion": "1.52", "MinAPIVersion": "1.44"}"#),
            "/version" => Answer::Json(200, r#"{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}"#),
            p if new && !p.starts_with("/v1.52/") => Answer::Json(
                400,
                r#"{"message":"client version 1.41 is too old. Minimum supported API version is 1.44, please upgrade"}"#,
            ),
            p if !new && !p.starts_with("/v1.41/") => Answer::Json(400, r#"{"message":"client version is too new"}"#),
            p if p.contains("/events") => Answer::Pieces(vec![(Duration::from_millis(50), Vec::new())]),
            p if p.ends_with("/info") => Answer::Json(200, r#"{"SystemTime":"2026-01-02T03:04:05Z"}"#),
            p if p.ends_with("/plugins") => Answer::Json(200, "[]"),
            p if p.contains("/containers/json") => Answer::Json(200, "[]"),
            _ => Answer::Json(404, "{}"),
        }
    });
    (engine, upgraded)
}

// Promise: engine-upgraded
#[tokio::test]
async fn what_was_learned_of_an_engine_is_forgotten_when_its_events_end() {
    let (engine, upgraded) = upgraded();
    let events = engine.engine.events("x").await.unwrap();
    assert_eq!(engine.engine.list("x").await, Ok(vec![]));
    upgraded.store(true, Ordering::Relaxed);
    assert_eq!(events.count().await, 0);
    assert_eq!(engine.engine.list("x").await, Ok(vec![]), "the first call already is in the new version");
    engine.engine.describe().await.unwrap();
    let asked = engine.asked().await;
    let unversioned: Vec<_> = asked.iter().filter(|a| !a.contains(" /v1.") && *a != "GET /version").collect();
    assert_eq!(unversioned, [""; 0], "every call says its version");
}

// Promise: engine-upgraded
#[tokio::test]
async fn an_engine_that_refuses_the_version_is_another_one() {
    let (engine, upgraded) = upgraded();
    engine.engine.describe().await.unwrap();
    upgraded.store(true, Ordering::Relaxed);
    // Nobody followed its events. The call is made again, as after every loss of the engine.
    let lost = engine.engine.list("x").await.unwrap_err();
    assert!(lost.is_engine_away() && lost.to_string().contains("1.41 is too old"), "{lost}");
    assert_eq!(engine.engine.list("x").await, Ok(vec![]));
    // The same of calls that do not go through bollard.
    upgraded.store(false, Ordering::Relaxed);
    assert!(engine.engine.log_details("aa").await.unwrap_err().is_engine_away());
    assert!(matches!(engine.engine.log_details("aa").await, Err(EngineError::NotFound(_))));
}

// Promise: engine-restart
#[tokio::test]
async fn an_engine_that_was_started_anew_has_seen_no_container_end() {
    let engine = stand_in(|asked| match asked {
        "GET /v1.51/info" => Answer::Json(200, r#"{"SystemTime":"2026-01-02T03:04:05Z"}"#),
        // Without an end in time the answer would have none.
        a if a.starts_with("GET /v1.51/events?") && !a.contains("until=1767323045") => Answer::Never,
        a if a.contains("finished") => Answer::Json(200, "{\"Type\":\"container\",\"Action\":\"die\"}\n"),
        // It was killed itself, and stopped what it found running.
        a if a.contains("found") => Answer::Json(200, "{\"Action\":\"die\"}\n{\"Action\":\"stop\"}\n"),
        a if a.starts_with("GET /v1.51/events?") => Answer::Json(200, ""),
        // What it does not remember it may have forgotten: one that runs was there before.
        "GET /v1.51/containers/json" => Answer::Json(200, r#"[{"Id":"runs"}]"#),
        "GET /v1.51/containers/runs/json" => Answer::Json(200, r#"{"State":{"StartedAt":"2026-01-02T02:00:00Z"}}"#),
        a if a.contains("forgotten") => Answer::Json(200, r#"{"State":{"FinishedAt":"2026-01-02T02:30:00Z"}}"#),
        a if a.contains("interrupted") => Answer::Json(200, r#"{"State":{"FinishedAt":"2026-01-02T01:30:00Z"}}"#),
        _ => Answer::Never,
    });
    for (id, saw) in [("finished", true), ("found", false), ("forgotten", true), ("interrupted", false)] {
        assert_eq!(engine.engine.saw_end(id).await, Ok(saw), "{id}");
    }
}

#[tokio::test]
async fn output_is_followed_to_its_end_and_the_engines_own_error_is_one() {
    let time = "2026-01-02T03:04:05.000000000Z ";
    let engine = stand_in(move |asked| match asked {
        a if a.ends_with("/containers/aa/json") => Answer::Json(200, r#"{"Id":"aa","Config":{"Tty":true}}"#),
        a if a.contains("/containers/aa/logs?") => {
            let pause = Duration::from_millis(20);
            let long = "x".repeat(16 << 10);
            Answer::Pieces(vec![
                (pause, format!("{time}{long}").into_bytes()),
                (pause, format!("{time}end\r\n").into_bytes()),
                (pause, b"Error grabbing logs: invalid character\n".to_vec()),
            ])
        }
        _ => Answer::Never,
    });
    let options = LogOptions { stdout: true, follow: true, ..LogOptions::default() };
    let chunks: Vec<_> = engine.engine.logs("aa", options).await.unwrap().collect().await;
    let read: Vec<_> = chunks.iter().map(|c| c.as_ref().map(|c| c.data.len()).map_err(ToString::to_string)).collect();
    assert_eq!(read, [Ok(16 << 10), Ok(5), Err("Error grabbing logs: invalid character".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_looks_for_the_first_line_is_waited_for() {
    let engine = stand_in(|asked| match asked {
        a if a.ends_with("/containers/aa/json") => Answer::Json(200, r#"{"Id":"aa","Config":{"Tty":true}}"#),
        a if a.contains("/containers/aa/logs?") => {
            Answer::Pieces(vec![(20 * MINUTE, b"2026-01-02T03:04:05.000000000Z found\r\n".to_vec())])
        }
        _ => Answer::Never,
    });
    let read = async |options| {
        let chunks: Vec<_> = engine.engine.logs("aa", options).await.unwrap().collect().await;
        chunks.into_iter().map(|c| c.map(|c| c.data.len())).collect::<Vec<_>>()
    };
    let all = LogOptions { stdout: true, stderr: true, ..LogOptions::default() };
    assert_eq!(read(LogOptions { since_unix_ns: 1_000_000_000, ..all }).await, [Ok(7)]);
    assert_eq!(read(LogOptions { stderr: false, ..all }).await, [Ok(7)]);
    // Nothing is looked for, so there is nothing to be silent about.
    let read = read(all).await;
    assert!(matches!(read[..], [Err(EngineError::Timeout { .. })]), "{read:?}");
}

#[tokio::test]
async fn a_container_on_a_network_has_its_short_id_and_host_name_for_names() {
    let engine = stand_in(|asked| match asked {
        "GET /v1.51/networks/front" => {
            Answer::Json(200, r#"{"Containers":{"aa":{"EndpointID":"e1"},"bb":{"EndpointID":"e2"}}}"#)
        }
        "GET /v1.51/containers/aa/json" => Answer::Json(
            200,
            r#"{"Name":"/db","NetworkSettings":{"Networks":{"front":{"EndpointID":"e1","Aliases":["sql"],
                "DNSNames":["db","sql","aa","host"]}}}}"#,
        ),
        // One of before Docker 26.
        "GET /v1.51/containers/bb/json" => Answer::Json(
            200,
            r#"{"Name":"/old","NetworkSettings":{"Networks":{"front":{"EndpointID":"e2","Aliases":["sql","bb"]}}}}"#,
        ),
        _ => Answer::Never,
    });
    let mut members = engine.engine.network_members("front").await.unwrap();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let names: Vec<_> = members.into_iter().map(|member| (member.name, member.aliases)).collect();
    let names_of = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    assert_eq!(names, [("db".into(), names_of(&["sql", "aa", "host"])), ("old".into(), names_of(&["sql", "bb"]))]);
}
