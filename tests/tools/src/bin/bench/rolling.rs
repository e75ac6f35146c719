//! Benchmarks rolling updates and scaling (rows 12 and 13 of the results table).

use crate::containers;
use crate::hosts::{self, BenchCluster, TIMEOUT};
use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::cluster::{service_spec, update_service};
use swarmlite_tests::{ApiClient, Outcome, image};
use tokio::time::Instant;

const SERVICE: &str = "rolling";
/// The replicas of the updated service, and how many of them may be unavailable at a time.
const REPLICAS: usize = 10;
const PARALLELISM: usize = 2;
/// The replicas before and after scaling.
const FROM: usize = 10;
const TO: usize = 60;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const SECOND: u64 = 1_000_000_000;

/// The measurements of one rolling update.
pub(crate) struct UpdateResult {
    /// The time from the request until the update completed.
    pub(crate) elapsed: Duration,
    /// The highest number of unavailable replicas in any sample.
    pub(crate) missing: usize,
    /// The number of samples.
    pub(crate) samples: usize,
}

/// Updates ten replicas to another image, two at a time, with a monitor period of one second.
pub(crate) async fn update<H: BenchCluster>(hosts: &H) -> Outcome<UpdateResult> {
    let api = hosts.api(0);
    let mut spec = service_spec(SERVICE, image::WEB_1, REPLICAS as u64);
    spec["UpdateConfig"] = json!({ "Parallelism": PARALLELISM, "Monitor": SECOND, "FailureAction": "pause" });
    api.post("/services/create", &spec).await?;
    hosts::wait_running(hosts, SERVICE, REPLICAS, |_| true).await?;
    let started = Instant::now();
    let new = |spec: &mut Value| spec["TaskTemplate"]["ContainerSpec"]["Image"] = Value::from(image::WEB_2);
    update_service(&api, SERVICE, new).await.map_err(|error| error.to_string())?;
    let (mut missing, mut samples) = (0, 0);
    while !completed(&api).await? {
        let running = hosts.running_tasks(SERVICE).await?.len();
        missing = missing.max(REPLICAS.saturating_sub(running));
        samples += 1;
        if started.elapsed() > TIMEOUT {
            return Err(format!("the update did not complete within {} s", TIMEOUT.as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let elapsed = started.elapsed();
    let old = hosts.running_tasks(SERVICE).await?;
    if old.len() != REPLICAS || old.iter().any(|task| task["Spec"]["ContainerSpec"]["Image"] != image::WEB_2) {
        return Err("the update is completed, but not all replicas run the new image".into());
    }
    hosts.remove_all().await?;
    Ok(UpdateResult { elapsed, missing, samples })
}

async fn completed(api: &ApiClient) -> Outcome<bool> {
    let service = api.get(&format!("/services/{SERVICE}")).await?;
    match service["UpdateStatus"]["State"].as_str() {
        Some("completed") => Ok(true),
        None | Some("updating") => Ok(false),
        Some(other) => Err(format!("the update is {other}: {}", service["UpdateStatus"]["Message"])),
    }
}

/// Scales a service from 10 to 60 replicas. Returns the time until all replicas are running, and a baseline: the time
/// to start 50 containers with `docker run -d` on the same Docker Engines.
pub(crate) async fn scale_up<H: BenchCluster>(hosts: &H) -> Outcome<(Duration, Duration)> {
    hosts::create(hosts, SERVICE, FROM).await?;
    hosts::wait_running(hosts, SERVICE, FROM, |_| true).await?;
    let started = Instant::now();
    hosts::scale(hosts, SERVICE, TO).await?;
    let scaled = started.elapsed();
    hosts.remove_all().await?;
    Ok((scaled, containers::docker_run(&hosts.engines(), TO - FROM).await?))
}
