//! The HTTP load generator `hey`, run as a client outside the swarm.

use crate::{Cluster, Outcome, programs};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The timeout for one request. It also limits how long `hey` takes to stop, because `hey` waits for pending requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A running load generator. Dropping it kills the process.
pub struct Hey(Child);

/// The results of a load generator.
#[derive(Debug)]
pub struct HeyReport {
    /// The number of responses with each status code.
    pub statuses: BTreeMap<u16, u64>,
    /// The error summary that `hey` printed. It is empty if every request got a response.
    pub errors: String,
}

// === impl Hey ===

impl Hey {
    /// Starts `clients` concurrent clients that each send up to ten requests per second to a node's proxy.
    pub fn start(cluster: &Cluster, node: usize, host: &str, clients: u32) -> Outcome<Hey> {
        Hey::spawn(cluster, node, host, &["-z", "10m", "-q", "10", "-c", &clients.to_string()])
    }

    /// Sends `count` concurrent requests to a node's proxy, and waits for the responses.
    pub async fn burst(cluster: &Cluster, node: usize, host: &str, count: u32) -> Outcome<HeyReport> {
        Hey::spawn(cluster, node, host, &["-n", &count.to_string(), "-c", &count.to_string()])?.report().await
    }

    /// Stops the clients after their current requests.
    pub async fn stop(self) -> Outcome<HeyReport> {
        let pid = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or("hey has exited")?;
        kill_process(pid, Signal::INT).map_err(|error| format!("failed to stop hey: {error}"))?;
        self.report().await
    }

    fn spawn(cluster: &Cluster, node: usize, host: &str, args: &[&str]) -> Outcome<Hey> {
        let program = programs::from_debian("hey")?.join("hey");
        let mut command = Command::from(cluster.network().command(cluster.nodes.len(), &program));
        command.args(args).args(["-host", host, "-t", &REQUEST_TIMEOUT.as_secs().to_string()]);
        command.arg(format!("http://{}/", cluster.nodes[node].socket_addr(80)));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        command.spawn().map(Hey).map_err(|error| format!("failed to start hey: {error}"))
    }

    async fn report(self) -> Outcome<HeyReport> {
        let output = self.0.wait_with_output().await.map_err(|error| format!("failed to wait for hey: {error}"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let (_, rest) = text.split_once("Status code distribution:").ok_or_else(|| format!("hey printed {text:?}"))?;
        let (statuses, errors) = rest.split_once("Error distribution:").unwrap_or((rest, ""));
        // A line looks like `[200] 57 responses`.
        let parse = |line: &str| -> Option<(u16, u64)> {
            let mut words = line.split_whitespace();
            Some((words.next()?.trim_matches(['[', ']']).parse().ok()?, words.next()?.parse().ok()?))
        };
        Ok(HeyReport { statuses: statuses.lines().filter_map(parse).collect(), errors: errors.trim().to_owned() })
    }
}

// === impl HeyReport ===

impl HeyReport {
    /// Checks that at least one request was sent, and that all got the status 200.
    pub fn check_no_failures(&self) -> Outcome<()> {
        let is_clean = self.errors.is_empty() && self.statuses.keys().eq(&[200]);
        if is_clean { Ok(()) } else { Err(format!("requests failed: {self:?}")) }
    }
}
