//! Tests of the requests that the engine receives when many tasks start together, using a mock engine.

use crate::mock_engine::{MockEngine, MockResponse, mock_engine};
use futures::future::try_join_all;
use model::ContainerSpec;
use std::time::Duration;
use swarmlite_engine::{Engine as _, NewContainer};

const TASKS: usize = 8;
const LATENCY: Duration = Duration::from_millis(20);
const HOUR: Duration = Duration::from_secs(3600);
const CREATED: &str = r#"{"Id":"aa","Warnings":[]}"#;
const CREATE: &str = "POST /v1.51/containers/create";
const INSPECT_IMAGE: &str = "GET /v1.51/images/web:1/json";
const PULL: &str = "POST /v1.51/images/create";

/// Starts an engine that has the image and Docker's default log options. The container `slow` takes an hour.
fn default_engine() -> MockEngine {
    mock_engine(|request| match request {
        a if a.starts_with(CREATE) && a.contains("name=slow") => MockResponse::Delayed(HOUR, 201, CREATED),
        a if a.starts_with(CREATE) => MockResponse::Delayed(LATENCY, 201, CREATED),
        "GET /v1.51/containers/aa/json" => {
            MockResponse::Json(200, r#"{"HostConfig":{"LogConfig":{"Type":"json-file","Config":{}}}}"#)
        }
        a if a.starts_with("DELETE /v1.51/containers/aa") => MockResponse::Json(204, ""),
        INSPECT_IMAGE => MockResponse::Json(200, "{}"),
        a if a.starts_with(PULL) => MockResponse::Delayed(LATENCY, 200, "{}"),
        _ => MockResponse::Never,
    })
}

fn container(name: &str) -> NewContainer {
    let spec = ContainerSpec { image: "web:1".into(), ..ContainerSpec::default() };
    NewContainer { name: name.into(), spec, rotates_logs: true, ..NewContainer::default() }
}

async fn count(mock: &MockEngine, prefix: &str) -> usize {
    mock.requests().await.iter().filter(|request| request.starts_with(prefix)).count()
}

#[tokio::test]
async fn only_one_container_is_created_twice() {
    let (mock, container) = (default_engine(), container("web"));
    try_join_all((0..TASKS).map(|_| mock.engine.create(&container))).await.unwrap();
    assert_eq!((count(&mock, CREATE).await, count(&mock, "DELETE").await), (TASKS + 1, 1));
}

#[tokio::test]
async fn slow_first_creation_does_not_block_others() {
    let (mock, slow, other) = (default_engine(), container("slow"), container("web"));
    let later = async {
        while count(&mock, CREATE).await == 0 {
            tokio::time::sleep(LATENCY).await;
        }
        mock.engine.create(&other).await
    };
    tokio::select! {
        biased;
        ended = mock.engine.create(&slow) => panic!("the slow creation ended: {ended:?}"),
        created = tokio::time::timeout(Duration::from_secs(60), later) => assert_eq!(created.unwrap().unwrap(), "aa"),
    }
}

#[tokio::test]
async fn waiting_tasks_share_one_inspection_of_the_image() {
    let mock = default_engine();
    try_join_all((0..TASKS).map(|_| mock.engine.pull("web:1", None))).await.unwrap();
    assert_eq!((count(&mock, INSPECT_IMAGE).await, count(&mock, PULL).await), (1, 1));
    mock.engine.pull("web:1", None).await.unwrap();
    assert_eq!(count(&mock, INSPECT_IMAGE).await, 2, "the image may have been pruned before a later task starts");
}
