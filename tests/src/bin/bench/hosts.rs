//! The interface that the benchmarks need from a swarm, implemented for Swarmlite and Docker Swarm.

use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::cluster::{service_spec, update_service};
use swarmlite_tests::http::{json as parsed, percent_encode};
use swarmlite_tests::{ApiClient, Outcome, image, wait};

/// A generous timeout for any single step.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// The interval for polling tasks. It adds to the measured times.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of managers.
pub(crate) const MANAGERS: usize = 3;

/// A swarm of three managers and some workers. Managers have the lowest indexes.
pub(crate) trait BenchCluster {
    /// Returns a host's API client.
    fn api(&self, host: usize) -> ApiClient;
    /// Returns a host's node ID.
    fn node_id(&self, host: usize) -> String;
    /// Returns the number of hosts.
    fn len(&self) -> usize;
    /// Returns a manager's process ID, in this process's PID namespace.
    fn pid(&self, host: usize) -> Outcome<u32>;
    /// Returns the addresses of the Docker Engines that run the tasks.
    fn engines(&self) -> Vec<String>;
    /// Returns whether containers outlive a manager's process.
    fn keeps_containers(&self) -> bool;
    /// Kills a manager.
    async fn kill(&mut self, host: usize) -> Outcome<()>;
    /// Kills a worker and its containers, like a host failure.
    async fn kill_host(&mut self, host: usize) -> Outcome<()>;
    /// Starts a manager's graceful shutdown without waiting for it.
    fn request_stop(&mut self, host: usize) -> Outcome<()>;
    /// Waits until a killed or stopped host has exited.
    async fn wait_stopped(&mut self, host: usize) -> Outcome<()>;
    /// Restarts a host without waiting for it to be ready.
    async fn restart(&mut self, host: usize) -> Outcome<()>;
    /// Waits until all hosts are ready and all managers reachable.
    async fn wait_ready(&self) -> Outcome<()>;
    /// Stops the swarm and removes everything that it created.
    async fn tear_down(self) -> Outcome<()>;
}

/// Returns the leader, as reported by `api`.
pub(crate) async fn leader_seen_by<H: BenchCluster>(hosts: &H, api: &ApiClient) -> Outcome<usize> {
    let nodes = api.get("/nodes").await?;
    let leader = nodes.as_array().into_iter().flatten().find(|node| node["ManagerStatus"]["Leader"] == true);
    let id = leader.and_then(|node| node["ID"].as_str()).ok_or("there is no leader")?;
    (0..MANAGERS)
        .find(|host| hosts.node_id(*host) == id)
        .ok_or_else(|| "the leader is not one of the known managers".to_string())
}

/// Waits until there is a leader, and returns it.
pub(crate) async fn leader<H: BenchCluster>(hosts: &H) -> Outcome<usize> {
    wait::until("a leader is elected", TIMEOUT, || async { leader_seen_by(hosts, &hosts.api(0)).await }).await
}

/// Returns a service's tasks whose desired and current states are both running.
pub(crate) async fn running_tasks<H: BenchCluster>(hosts: &H, service: &str) -> Outcome<Vec<Value>> {
    let filters = percent_encode(&json!({ "service": [service], "desired-state": ["running"] }).to_string());
    let tasks = hosts.api(0).get(&format!("/tasks?filters={filters}")).await?;
    Ok(tasks.as_array().into_iter().flatten().filter(|task| task["Status"]["State"] == "running").cloned().collect())
}

/// Waits until exactly `replicas` running tasks match `filter`.
pub(crate) async fn wait_running<H: BenchCluster>(
    hosts: &H,
    service: &str,
    replicas: usize,
    filter: impl Fn(&Value) -> bool,
) -> Outcome<()> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let running = running_tasks(hosts, service).await?.iter().filter(|task| filter(task)).count();
        if running == replicas {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            return Err(format!("only {running} of {replicas} replicas are running after {} s", TIMEOUT.as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Creates a service of the test image.
pub(crate) async fn create<H: BenchCluster>(hosts: &H, name: &str, replicas: usize) -> Outcome<()> {
    hosts.api(0).post("/services/create", &service_spec(name, image::WEB_1, replicas as u64)).await?;
    Ok(())
}

/// Scales a service, and waits until its replicas run.
pub(crate) async fn scale<H: BenchCluster>(hosts: &H, service: &str, replicas: usize) -> Outcome<()> {
    update_service(&hosts.api(0), service, |spec| spec["Mode"]["Replicated"]["Replicas"] = Value::from(replicas))
        .await?;
    wait_running(hosts, service, replicas, |_| true).await
}

/// Removes all services, and waits until their tasks are gone.
pub(crate) async fn remove_all<H: BenchCluster>(hosts: &H) -> Outcome<()> {
    let api = hosts.api(0);
    let services = parsed(&api.raw("GET", "/services", "").await?);
    for service in services.as_array().into_iter().flatten() {
        match api.delete(&format!("/services/{}", service["ID"].as_str().unwrap_or_default())).await {
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => {}
        }
    }
    wait::until("all tasks are removed", TIMEOUT, || async {
        let tasks = api.get("/tasks").await?;
        let left = tasks.as_array().map_or(0, Vec::len);
        if left == 0 { Ok(()) } else { Err(format!("{left} remain")) }
    })
    .await
}
