//! Tests how image loads detect an incomplete image, using a mock engine.

use crate::mock_engine::{MockEngine, MockResponse, mock_engine};
use swarmlite_engine::{EngineError, Images as _};

const NAME: &str = "swarmlite.invalid/web:1";
const LOADED: &str = r#"{"stream":"Loaded image: web\n"}"#;
const NOT_UNPACKED: &str = r#"{"stream":"Loaded image: web\n"}
{"stream":"Error unpacking image web: no space left on device\n"}
"#;
const CLASSIC: &str = r#"{"Architecture":"amd64","RootFS":{"Type":"layers","Layers":["sha256:a"]}}"#;
const COMPLETE: &str = r#"{"Architecture":"amd64","RootFS":{"Type":"layers","Layers":["sha256:a"]},"Manifests":[
    {"Available":false,"ImageData":{"Platform":{"architecture":"arm64"}}},
    {"Available":true,"ImageData":{"Platform":{"architecture":"amd64"}}}]}"#;
const INCOMPLETE: &str = r#"{"Architecture":"amd64","RootFS":{"Type":"layers","Layers":["sha256:a"]},"Manifests":[
    {"Available":true,"ImageData":{"Platform":{"architecture":"arm64"}}},
    {"Available":false,"ImageData":{"Platform":{"architecture":"amd64"}}}]}"#;
const INCOMPLETE_BEFORE_29_1_2: &str = r#"{"Architecture":"","RootFS":{}}"#;

fn engine(progress: &'static str, inspected: &'static str) -> MockEngine {
    mock_engine(move |request| match request {
        "GET /version" => MockResponse::Never,
        _ if request.starts_with("POST") => MockResponse::Json(200, progress),
        _ if request.starts_with("DELETE") => MockResponse::Json(200, "[]"),
        _ if request.ends_with("?manifests=1") => MockResponse::Json(200, inspected),
        _ => MockResponse::Json(200, CLASSIC),
    })
}

/// Loads an empty archive. Returns the result, and whether the image was removed.
async fn load(mock: &MockEngine) -> (Result<(), EngineError>, bool) {
    let (_, archive) = futures::channel::mpsc::channel(1);
    let result = mock.engine.image_load(NAME, archive).await;
    (result, mock.requests().await.iter().any(|request| request.starts_with("DELETE") && request.contains(NAME)))
}

#[tokio::test]
async fn incomplete_image_counts_as_missing_and_is_removed() {
    for (inspected, is_complete) in
        [(CLASSIC, true), (COMPLETE, true), (INCOMPLETE, false), (INCOMPLETE_BEFORE_29_1_2, false)]
    {
        let mock = engine(LOADED, inspected);
        assert_eq!(mock.engine.image_layers(NAME).await.expect("a response").is_some(), is_complete, "{inspected}");
        let (result, is_removed) = load(&mock).await;
        assert_eq!((result.is_ok(), is_removed), (is_complete, !is_complete), "{inspected}: {result:?}");
    }
}

#[tokio::test]
async fn failed_unpack_fails_the_load_and_removes_the_image() {
    let error = EngineError::Failed("Error unpacking image web: no space left on device".into());
    assert_eq!(load(&engine(NOT_UNPACKED, COMPLETE)).await, (Err(error), true));
}
