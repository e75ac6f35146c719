//! Tests of image pulls and volume queries against mock engines. The pull tests cover unresponsive registries, rejected
//! logins and images for another platform.

#![allow(clippy::disallowed_methods)] // the test uses its own server and file

use crate::mock_engine::{MockResponse, mock_engine};
use std::time::Duration;
use swarmlite_engine::{DockerEngine, DockerOptions, Engine as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::Instant;

/// The inspect response for an image whose layers are all present in the engine.
const COMPLETE: &str = r#"{"RepoTags":null,"RootFS":{"Type":"layers","Layers":null}}"#;
/// How long an engine waits for a registry that does not respond.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(50);

// Promise: engine-registry
#[tokio::test(start_paused = true)]
async fn hanging_registry_barely_delays_a_local_image() {
    let engine = mock_engine(|request| match request {
        "GET /v1.51/images/web:1/json" => MockResponse::Json(200, COMPLETE),
        "GET /v1.51/images/web:2/json" => MockResponse::Json(404, "{}"),
        a if a.starts_with("POST /v1.51/images/create") => MockResponse::Delayed(ENGINE_TIMEOUT, 200, "{}"),
        _ => MockResponse::Never,
    });
    let started_at = Instant::now();
    let (first, second) = tokio::join!(engine.engine.pull("web:1", None), engine.engine.pull("web:1", None));
    assert_eq!((first, second), (Ok(()), Ok(())));
    assert!(started_at.elapsed() < Duration::from_secs(10), "virtual time: {:?}", started_at.elapsed());
    assert_eq!(engine.engine.pull("web:2", None).await, Ok(()), "without a local copy, the pull keeps waiting");
}

#[tokio::test]
async fn image_with_layers_for_another_platform_is_pulled() {
    for (description, pulls) in [(r#"{"RepoTags":null,"RootFS":{}}"#, 1), (COMPLETE, 0)] {
        let engine = mock_engine(move |request| match request {
            a if a.starts_with("GET /v1.51/images/") => MockResponse::Json(200, description),
            a if a.starts_with("POST /v1.51/images/create") => MockResponse::Json(200, "{}"),
            _ => MockResponse::Never,
        });
        assert_eq!(engine.engine.pull(&format!("web@sha256:{}", "a".repeat(64)), None).await, Ok(()));
        assert_eq!(engine.requests().await.iter().filter(|a| a.starts_with("POST")).count(), pulls, "{description}");
    }
}

/// Starts a mock engine that has no images, and returns its address. A pull succeeds only if its login equals `valid`.
/// If `valid` is `None`, only anonymous pulls succeed.
async fn engine_accepting(valid: Option<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = format!("tcp://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let head = String::from_utf8(head).unwrap();
            // bollard sends an empty login (`e30=`, which is `{}` in base64) for an anonymous pull.
            let login = head.lines().find_map(|line| line.strip_prefix("x-registry-auth: "));
            let login = login.filter(|login| login.len() > "e30=".len());
            let (status, body) = match head.split(' ').nth(1).unwrap() {
                "/version" => (200, r#"{"ApiVersion":"1.41"}"#),
                path if !path.contains("/images/create") => (404, "{}"),
                _ if login == valid.as_deref() => (200, "{}"),
                _ => (500, r#"{"message":"denied: Your authorization token has expired"}"#),
            };
            let length = body.len();
            let response =
                format!("HTTP/1.1 {status} S\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    host
}

// Promise: engine-login
#[tokio::test]
async fn rejected_login_falls_back_to_the_nodes_and_then_to_none() {
    const IMAGE: &str = "registry.example/web:1";
    let path = std::env::temp_dir().join(format!("swarmlite-logins-{}.json", std::process::id()));
    let config = r#"{"auths":{"registry.example":{"auth":"dTpw"}},"credHelpers":null,"credsStore":null}"#;
    std::fs::write(&path, config).unwrap();
    let own = logins::header(&*seams::real::env().disk, &path, IMAGE).await.unwrap();
    let mut outcomes = Vec::new();
    for (image, service_login, valid) in [
        (IMAGE, Some("expired"), Some(own.as_str())),
        (IMAGE, None, Some(own.as_str())),
        (IMAGE, Some("expired"), None),
        (IMAGE, Some("expired"), Some("another")),
        // The node's login is never sent to another registry.
        ("elsewhere.example/web:1", Some("expired"), Some(own.as_str())),
    ] {
        let host = engine_accepting(valid.map(str::to_owned)).await;
        let options = DockerOptions { host, docker_config: Some(path.clone()), ..DockerOptions::default() };
        let pulled = DockerEngine::new(&options).unwrap().pull(image, service_login).await;
        let has_reason_and_remedy = |text: String| text.contains("token has expired") && text.contains("docker login");
        outcomes.push(pulled.map_err(|error| has_reason_and_remedy(error.to_string())));
    }
    std::fs::remove_file(&path).unwrap();
    assert_eq!(outcomes, [Ok(()), Ok(()), Ok(()), Err(true), Err(true)]);
}

#[tokio::test]
async fn volume_writers_excludes_readers_and_null_mounts() {
    let engine = mock_engine(|request| match request {
        a if a.starts_with("GET /v1.51/containers/json") => MockResponse::Json(
            200,
            r#"[{"Id":"writes","Mounts":[{"Type":"volume","Name":"data","RW":true}],"Ports":null,"Labels":null},
                {"Id":"reads","Mounts":[{"Type":"volume","Name":"data","RW":false}]},{"Id":"none","Mounts":null}]"#,
        ),
        _ => MockResponse::Never,
    });
    let writers = engine.engine.volume_writers("x", "data").await.unwrap();
    assert_eq!(writers.iter().map(|c| c.id.as_str()).collect::<Vec<_>>(), ["writes"]);
}

#[tokio::test]
async fn inspect_lists_volumes_that_are_not_on_the_local_disk() {
    let engine = mock_engine(|request| match request {
        a if a.starts_with("GET /v1.51/containers/db/json") => MockResponse::Json(
            200,
            r#"{"Id":"db","Mounts":[{"Type":"volume","Name":"disk","Driver":"local"},{"Type":"bind","Source":"/a"},
                {"Type":"volume","Name":"share","Driver":"local"},{"Type":"volume","Name":"cloud","Driver":"rexray"}]}"#,
        ),
        a if a.starts_with("GET /v1.51/volumes/disk") => MockResponse::Json(
            200,
            r#"{"Name":"disk","Driver":"local","Mountpoint":"/v/disk","Labels":null,"Options":null,"Scope":"local"}"#,
        ),
        a if a.starts_with("GET /v1.51/volumes/share") => MockResponse::Json(
            200,
            r#"{"Name":"share","Driver":"local","Mountpoint":"/v/share","Labels":{},"Scope":"local",
                "Options":{"type":"nfs","o":"addr=192.0.2.1","device":":/export"}}"#,
        ),
        _ => MockResponse::Never,
    });
    let container = engine.engine.inspect("db").await.unwrap().unwrap();
    assert_eq!(container.non_local_volumes, ["cloud", "share"]);
}
