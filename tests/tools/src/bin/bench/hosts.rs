//! The interface that the benchmarks need from a cluster, implemented for Swarmlite, Docker Swarm and Nomad.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::cluster::{service_spec, update_service};
use swarmlite_tests::http::{json as parsed, percent_encode};
use swarmlite_tests::{ApiClient, Outcome, image, wait};

/// A generous timeout for any single step.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// The interval for polling tasks. It adds to the measured times.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval for each replica of a larger service. Listing many tasks takes CPU time from the engines that start them.
const POLL_INTERVAL_PER_REPLICA: Duration = Duration::from_millis(2);
/// Number of managers.
pub(crate) const MANAGERS: usize = 3;

/// A swarm of three managers and some workers. Managers have the lowest indexes. The default method implementations use
/// the Docker API.
pub(crate) trait BenchCluster: 'static {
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
    /// Kills a node and its containers, like a host failure.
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

    /// Returns the processes that count toward a manager's resource usage.
    fn processes(&self, host: usize) -> Outcome<Vec<u32>> {
        Ok(vec![self.pid(host)?])
    }

    /// Returns the process ID of a host's own `dockerd`, unless it is among [`BenchCluster::processes`].
    fn separate_engine_pid(&self, _host: usize) -> Outcome<Option<u32>> {
        Ok(None)
    }

    /// Returns the path and the body of the `POST` request that creates a service of the test image.
    fn create_request(name: &str, replicas: usize) -> (&'static str, Value) {
        ("/services/create", service_spec(name, image::WEB_1, replicas as u64))
    }

    /// Returns the path of the `DELETE` request that removes a service.
    fn removal_path(name: &str) -> String {
        format!("/services/{name}")
    }

    /// Scales a service without waiting for its tasks.
    async fn set_replicas(&self, service: &str, replicas: usize) -> Outcome<()> {
        update_service(&self.api(0), service, |spec| spec["Mode"]["Replicated"]["Replicas"] = Value::from(replicas))
            .await?;
        Ok(())
    }

    /// Returns the leader, as reported by `api`.
    async fn leader_seen_by(&self, api: &ApiClient) -> Outcome<usize> {
        let nodes = api.get("/nodes").await?;
        let leader = nodes.as_array().into_iter().flatten().find(|node| node["ManagerStatus"]["Leader"] == true);
        let id = leader.and_then(|node| node["ID"].as_str()).ok_or("there is no leader")?;
        (0..MANAGERS)
            .find(|host| self.node_id(*host) == id)
            .ok_or_else(|| "the leader is not one of the known managers".to_string())
    }

    /// Returns a service's tasks whose desired and current states are both running.
    async fn running_tasks(&self, service: &str) -> Outcome<Vec<Value>> {
        let filters = percent_encode(&json!({ "service": [service], "desired-state": ["running"] }).to_string());
        let tasks = self.api(0).get(&format!("/tasks?filters={filters}")).await?;
        Ok(tasks
            .as_array()
            .into_iter()
            .flatten()
            .filter(|task| task["Status"]["State"] == "running")
            .cloned()
            .collect())
    }

    /// Removes all services, and waits until their tasks are gone.
    async fn remove_all(&self) -> Outcome<()> {
        let api = self.api(0);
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
}

/// Waits until there is a leader, and returns it.
pub(crate) async fn leader<H: BenchCluster>(hosts: &H) -> Outcome<usize> {
    wait::until("a leader is elected", TIMEOUT, || async { hosts.leader_seen_by(&hosts.api(0)).await }).await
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
        let running = hosts.running_tasks(service).await?.iter().filter(|task| filter(task)).count();
        if running == replicas {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            return Err(format!("only {running} of {replicas} replicas are running after {} s", TIMEOUT.as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL.max(POLL_INTERVAL_PER_REPLICA * replicas as u32)).await;
    }
}

/// Creates a service of the test image.
pub(crate) async fn create<H: BenchCluster>(hosts: &H, name: &str, replicas: usize) -> Outcome<()> {
    let (path, body) = H::create_request(name, replicas);
    hosts.api(0).post(path, &body).await?;
    Ok(())
}

/// Scales a service, and waits until its replicas run.
pub(crate) async fn scale<H: BenchCluster>(hosts: &H, service: &str, replicas: usize) -> Outcome<()> {
    hosts.set_replicas(service, replicas).await?;
    wait_running(hosts, service, replicas, |_| true).await
}

/// Sends a signal to a process.
pub(crate) fn signal(pid: u32, signal: Signal) -> Outcome<()> {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or("invalid process ID")?;
    kill_process(process, signal).map_err(|error| format!("failed to signal process {pid}: {error}"))
}
