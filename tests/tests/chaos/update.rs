//! Kills the leader during rolling updates that fail and roll back. Regardless of when the leader is killed, each
//! service must end in the same state as in a run without faults.

use super::{SHORT_TIMEOUT, other_managers};
use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::cluster::{log_step, update_service};
use swarmlite_tests::http::percent_encode;
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::{ApiClient, Cluster, ClusterOptions, Outcome, wait};
use tokio::time::Instant;

/// The default number of leader kills.
const KILLS: u32 = 4;
const ENV_KILLS: &str = "SWARMLITE_TEST_KILLS";
/// The default seed for the timing of the kills. The chosen times are printed.
const SEED: u64 = 20;
const ENV_SEED: &str = "SWARMLITE_TEST_SEED";
/// The number of concurrent updates. They start at different times, so one kill interrupts each at a different stage.
const SERVICES: usize = 5;
const REPLICAS: usize = 6;
/// Images for the embedded engine, which simulates containers inside the daemon. A `GOOD_IMAGE` container keeps
/// running. A `BAD_IMAGE` container exits with code 3 after a second.
const GOOD_IMAGE: &str = "good:1";
const BAD_IMAGE: &str = "exit:3";
/// The minimum time between starting an update and the kill, so that the leader can acknowledge the request.
const MIN_OFFSET: Duration = Duration::from_millis(100);
/// The timeout for an update and its rollback, including a leader change.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn scenario() -> Outcome<()> {
    // Killing a daemon also kills the containers of its embedded engine. To keep the tasks alive, the test runs them on
    // workers and kills only managers.
    let options = ClusterOptions {
        managers: 3,
        workers: 3,
        network: NetworkKind::Loopback,
        embedded: true,
        ..ClusterOptions::default()
    };
    Cluster::start(options).await?.run_scenario(async |cluster| run_kills(cluster).await).await
}

async fn run_kills(cluster: &mut Cluster) -> Outcome<()> {
    let number = |name: &str, default: u64| {
        std::env::var(name)
            .map_or(Ok(default), |text| text.parse().map_err(|_| format!("{name} is not a number: {text}")))
    };
    let (kills, mut rng) = (number(ENV_KILLS, KILLS.into())?, number(ENV_SEED, SEED)?);
    let (expected, duration) = run_baseline(cluster).await?;
    log_step(&format!(
        "without faults, the update and rollback take {:.1} s and end with {}",
        duration.as_secs_f64(),
        expected["UpdateStatus"]
    ));
    for kill in 1..=kills {
        let mut offsets: Vec<Duration> =
            (0..SERVICES).map(|_| MIN_OFFSET.max(duration.mul_f64(random(&mut rng)))).collect();
        offsets.sort_unstable_by(|one, other| other.cmp(one));
        let shown: Vec<String> = offsets.iter().map(|offset| format!("{:.3}", offset.as_secs_f64())).collect();
        log_step(&format!("kill {kill} of {kills}, at {} s after the updates start", shown.join(", ")));
        let results = run_with_leader_kill(cluster, &offsets).await.map_err(|error| format!("kill {kill}: {error}"))?;
        for (service, state) in results.iter().enumerate() {
            if *state != expected {
                return Err(format!(
                    "kill {kill}: service {service} (leader killed after {} s) differs from the baseline: {state:#}",
                    shown[service]
                ));
            }
        }
    }
    log_step(&format!("{} updates ended in the same state as the baseline", kills as usize * SERVICES));
    Ok(())
}

/// Runs the updates without faults. Returns their final state and duration.
async fn run_baseline(cluster: &Cluster) -> Outcome<(Value, Duration)> {
    let api = cluster.nodes[0].api();
    create_services(&api).await?;
    let started = Instant::now();
    for service in 0..SERVICES {
        start_update(&api, service).await?;
    }
    let mut states = wait_final_states(&api).await?;
    let duration = started.elapsed();
    remove_services(&api).await?;
    let expected = states.pop().unwrap_or_default();
    match states.iter().find(|state| **state != expected) {
        Some(other) => Err(format!("updates without faults ended in different states: {expected:#} and {other:#}")),
        None => Ok((expected, duration)),
    }
}

/// Starts one update for each entry of `offsets`, then kills the leader. Each offset is the time from the start of its
/// update to the kill, and `offsets` must be in descending order. Returns the final states of the services.
async fn run_with_leader_kill(cluster: &mut Cluster, offsets: &[Duration]) -> Outcome<Vec<Value>> {
    let leader = cluster.leader().await?;
    let api = cluster.nodes[other_managers(leader)[0]].api();
    create_services(&api).await?;
    let killed_at = Instant::now() + offsets.first().copied().unwrap_or_default();
    for (service, offset) in offsets.iter().enumerate() {
        tokio::time::sleep_until(killed_at - *offset).await;
        start_update(&api, service).await?;
    }
    tokio::time::sleep_until(killed_at).await;
    cluster.nodes[leader].kill()?;
    let states = wait_final_states(&api).await?;
    cluster.restart(leader).await?;
    cluster.wait_all_ready().await?;
    remove_services(&api).await?;
    Ok(states)
}

fn name(service: usize) -> String {
    format!("web{service}")
}

/// Creates the services with the good image, and waits until they run.
async fn create_services(api: &ApiClient) -> Outcome<()> {
    let second = 1_000_000_000u64;
    for service in 0..SERVICES {
        let spec = json!({
            "Name": name(service),
            "TaskTemplate": {
                "ContainerSpec": { "Image": GOOD_IMAGE },
                "RestartPolicy": { "Condition": "none" },
                "Placement": { "Constraints": ["node.role==worker"] },
            },
            "Mode": { "Replicated": { "Replicas": REPLICAS } },
            // One failure in six is tolerated, but two are not.
            "UpdateConfig": {
                "Parallelism": 1, "Delay": 3 * second / 2, "Monitor": 2 * second, "FailureAction": "rollback",
                "MaxFailureRatio": 0.2,
            },
            "RollbackConfig": { "Parallelism": 1, "Monitor": second / 5, "FailureAction": "pause" },
        });
        api.post("/services/create", &spec).await?;
    }
    for service in 0..SERVICES {
        wait::until("all replicas are running", SHORT_TIMEOUT, || async {
            let running = running(&tasks(api, service).await?, GOOD_IMAGE);
            if running == REPLICAS { Ok(()) } else { Err(format!("{running} are running")) }
        })
        .await?;
    }
    Ok(())
}

/// Updates a service to an image that fails.
async fn start_update(api: &ApiClient, service: usize) -> Outcome<()> {
    let bad = |spec: &mut Value| spec["TaskTemplate"]["ContainerSpec"]["Image"] = Value::from(BAD_IMAGE);
    update_service(api, &name(service), bad).await.map_err(|error| format!("{}: {error}", name(service)))
}

/// Waits until all services are rolled back, and returns their final states.
async fn wait_final_states(api: &ApiClient) -> Outcome<Vec<Value>> {
    let mut states = Vec::new();
    let api = api.clone().with_timeout(Duration::from_secs(5));
    for service in 0..SERVICES {
        let condition = format!("{} is rolled back", name(service));
        states.push(wait::until(&condition, UPDATE_TIMEOUT, || final_state(&api, service)).await?);
    }
    Ok(states)
}

async fn final_state(api: &ApiClient, service: usize) -> Outcome<Value> {
    let mut inspected = api.get(&format!("/services/{}", name(service))).await?;
    let tasks = tasks(api, service).await?;
    let status = &inspected["UpdateStatus"];
    if status["State"] != "rollback_completed" || running(&tasks, GOOD_IMAGE) != REPLICAS {
        return Err(format!("{status}, {} replicas are running", running(&tasks, GOOD_IMAGE)));
    }
    // The exact number of failed tasks varies, so check only that enough failed to exceed `MaxFailureRatio`.
    let failed = tasks.iter().filter(|task| task["Status"]["State"] == "failed").count();
    if failed < 2 {
        return Err(format!("the update was rolled back after only {failed} failures"));
    }
    let live = tasks.iter().filter(|task| task["DesiredState"] != "shutdown");
    let mut slots: Vec<String> = live
        .map(|task| {
            let image = &task["Spec"]["ContainerSpec"]["Image"];
            format!("{}: {image} {} {}", task["Slot"], task["DesiredState"], task["Status"]["State"])
        })
        .collect();
    slots.sort();
    let (state, message) = (status["State"].clone(), status["Message"].clone());
    let mut spec = inspected["Spec"].take();
    spec["Name"] = Value::from("web");
    Ok(
        json!({ "UpdateStatus": [state, message], "Spec": spec, "PreviousSpec": inspected["PreviousSpec"], "Slots": slots }),
    )
}

async fn tasks(api: &ApiClient, service: usize) -> Outcome<Vec<Value>> {
    let filters = percent_encode(&json!({ "service": [name(service)] }).to_string());
    let tasks = api.get(&format!("/tasks?filters={filters}")).await?;
    Ok(tasks.as_array().cloned().unwrap_or_default())
}

fn running(tasks: &[Value], image: &str) -> usize {
    let desired = |task: &&Value| task["DesiredState"] == "running" && task["Spec"]["ContainerSpec"]["Image"] == image;
    tasks.iter().filter(desired).filter(|task| task["Status"]["State"] == "running").count()
}

async fn remove_services(api: &ApiClient) -> Outcome<()> {
    for service in 0..SERVICES {
        api.delete(&format!("/services/{}", name(service))).await?;
    }
    wait::until("all tasks are removed", SHORT_TIMEOUT, || async {
        let left = api.get("/tasks").await?.as_array().map_or(0, Vec::len);
        if left == 0 { Ok(()) } else { Err(format!("{left} remain")) }
    })
    .await
}

/// Returns a number between 0 and 1 (SplitMix64).
fn random(state: &mut u64) -> f64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((mixed ^ (mixed >> 31)) >> 11) as f64 / (1u64 << 53) as f64
}
