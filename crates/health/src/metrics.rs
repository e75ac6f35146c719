//! Renders a node's metrics in the Prometheus text format. All labels have low cardinality.

use std::fmt::Write as _;
use std::time::Duration;

/// A node's metrics.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Metrics {
    /// The swarm's metrics. `None` on a worker.
    pub manager: Option<ManagerMetrics>,
    /// The latency of the last engine request. `None` if it failed.
    pub engine_latency: Option<Duration>,
    /// API responses by status class, from 1xx to 5xx.
    pub api_requests: [u64; 5],
    /// Responses of the HTTP reverse proxy by status class. `None` if this node does not serve HTTP routes.
    pub route_requests: Option<[u64; 5]>,
}

/// The metrics that only a manager has.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ManagerMetrics {
    /// Nodes by state.
    pub nodes: Vec<(&'static str, u64)>,
    /// Ready nodes whose disk is nearly full.
    pub nodes_disk_full: u64,
    /// Tasks by state.
    pub tasks: Vec<(&'static str, u64)>,
    /// Tasks that wait because no node has capacity for them.
    pub missing_tasks: u64,
    /// The CPUs that those tasks reserve.
    pub missing_cpus: f64,
    /// The memory that those tasks reserve.
    pub missing_memory_bytes: i64,
    /// The current Raft term.
    pub term: u64,
    /// Whether this manager is the leader.
    pub is_leader: bool,
    /// The number of log entries received but not yet applied.
    pub lag: u64,
    /// The number of leader elections observed since this node became a manager.
    pub elections: u64,
    /// The time that a sync of the Raft log takes.
    pub sync_latency: Duration,
    /// The number of route host names whose TLS certificate could not be ordered or renewed at the last attempt.
    pub failing_certificates: u64,
    /// The earliest expiry among the certificates that fail to renew, as a Unix timestamp.
    pub failing_certificate_expiry: Option<Duration>,
    /// The volumes and backups.
    pub volumes: VolumeMetrics,
}

/// The metrics of the swarm's volumes and backups. They name no volume or service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct VolumeMetrics {
    /// Volumes by the health of their backups.
    pub by_backup_health: Vec<(&'static str, u64)>,
    /// Volumes by the health of their restore drills.
    pub by_drill_health: Vec<(&'static str, u64)>,
    /// The longest time since the last successful backup, across all volumes with a backup schedule. `None` if none of
    /// them has a backup.
    pub oldest_backup_age: Option<Duration>,
    /// The copies that a failover, a move or a restore left behind.
    pub stale_copies: u64,
    /// Operations in progress by kind.
    pub operations: Vec<(&'static str, u64)>,
    /// The health of swarm state backups, with one entry per possible status: 1 for the current status, 0 for the
    /// others.
    pub state_backup_health: Vec<(&'static str, u64)>,
    /// The time of the last successful backup of the swarm's state, as a Unix timestamp.
    pub state_backup_time: Option<Duration>,
}

/// Builds the text output.
struct MetricsWriter(String);

// === impl Metrics ===

impl Metrics {
    /// Renders the metrics in text format 0.0.4.
    pub fn render(&self) -> String {
        let mut text = MetricsWriter(String::new());
        if let Some(m) = &self.manager {
            text.family("swarmlite_nodes", "gauge", "Nodes of the swarm.", labeled("state", &m.nodes));
            text.single(
                "swarmlite_nodes_disk_full",
                "gauge",
                "Ready nodes whose disk is nearly full.",
                m.nodes_disk_full,
            );
            text.family("swarmlite_tasks", "gauge", "Tasks of the swarm.", labeled("state", &m.tasks));
            let help = "Tasks that wait because no node has capacity for them.";
            text.single("swarmlite_capacity_missing_tasks", "gauge", help, m.missing_tasks);
            let help = "CPU reservations of the tasks that wait for capacity.";
            text.single("swarmlite_capacity_missing_cpus", "gauge", help, m.missing_cpus);
            let help = "Memory reservations of the tasks that wait for capacity.";
            text.single("swarmlite_capacity_missing_memory_bytes", "gauge", help, m.missing_memory_bytes);
            text.single("swarmlite_raft_term", "gauge", "The current Raft term.", m.term);
            text.single("swarmlite_raft_leader", "gauge", "1 if this manager is the leader.", u64::from(m.is_leader));
            text.single(
                "swarmlite_raft_lag_entries",
                "gauge",
                "Raft log entries that this manager has received but not yet applied.",
                m.lag,
            );
            text.single(
                "swarmlite_raft_elections_total",
                "counter",
                "Leader elections observed by this manager.",
                m.elections,
            );
            let help =
                "Median duration of the last syncs of the Raft log, or the time for which its disk has been hung.";
            text.single("swarmlite_raft_sync_latency_seconds", "gauge", help, m.sync_latency.as_secs_f64());
            let help = "Host names of HTTP routes whose last TLS certificate order or renewal failed.";
            text.single("swarmlite_certificates_failing", "gauge", help, m.failing_certificates);
            if let Some(expiry) = m.failing_certificate_expiry {
                let help = "Earliest expiry time among the TLS certificates of HTTP routes that fail to renew.";
                text.single("swarmlite_certificates_failing_expiry_timestamp_seconds", "gauge", help, expiry.as_secs());
            }
            m.volumes.render(&mut text);
        }
        if let Some(latency) = self.engine_latency {
            let help = "Latency of the last periodic info request to the container engine.";
            text.single("swarmlite_engine_latency_seconds", "gauge", help, latency.as_secs_f64());
        }
        text.status_counter("swarmlite_api_requests_total", "API responses by status class.", self.api_requests);
        if let Some(counts) = self.route_requests {
            text.status_counter(
                "swarmlite_route_requests_total",
                "Requests that this node served for HTTP routes, by status class.",
                counts,
            );
        }
        text.0
    }
}

// === impl VolumeMetrics ===

impl VolumeMetrics {
    fn render(&self, text: &mut MetricsWriter) {
        let help = "Volumes of the swarm, by the health of their backups.";
        text.family("swarmlite_volumes", "gauge", help, labeled("backup", &self.by_backup_health));
        if let Some(age) = self.oldest_backup_age {
            let help = "Longest time since the last backup, among scheduled volumes with at least one backup.";
            text.single("swarmlite_volume_oldest_backup_age_seconds", "gauge", help, age.as_secs());
        }
        let help = "Volumes of the swarm, by the health of their restore drills.";
        text.family("swarmlite_volume_drills", "gauge", help, labeled("health", &self.by_drill_health));
        let help = "Copies of volumes that a failover, a move or a restore left behind.";
        text.single("swarmlite_volume_stale_copies", "gauge", help, self.stale_copies);
        let help = "Volume operations in progress.";
        text.family("swarmlite_volume_operations", "gauge", help, labeled("kind", &self.operations));
        let help = "Health of swarm state backups: 1 for the `health` value that applies, 0 for the others.";
        text.family("swarmlite_state_backup", "gauge", help, labeled("health", &self.state_backup_health));
        if let Some(time) = self.state_backup_time {
            let help = "Time of the last successful backup of the swarm's state.";
            text.single("swarmlite_state_backup_timestamp_seconds", "gauge", help, time.as_secs());
        }
    }
}

fn labeled(label: &str, counts: &[(&str, u64)]) -> Vec<(String, u64)> {
    counts.iter().map(|(value, count)| (format!("{{{label}=\"{value}\"}}"), *count)).collect()
}

// === impl MetricsWriter ===

impl MetricsWriter {
    fn single(&mut self, name: &str, kind: &str, help: &str, value: impl std::fmt::Display) {
        self.family(name, kind, help, [(String::new(), value)]);
    }

    fn status_counter(&mut self, name: &str, help: &str, counts: [u64; 5]) {
        let by_class: Vec<_> = ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(counts).collect();
        self.family(name, "counter", help, labeled("status", &by_class));
    }

    fn family(
        &mut self,
        name: &str,
        kind: &str,
        help: &str,
        samples: impl IntoIterator<Item = (String, impl std::fmt::Display)>,
    ) {
        // Writing to a string does not fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples {
            let _ = writeln!(self.0, "{name}{labels} {value}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: health-metrics
    #[test]
    fn manager_and_worker_render_their_metrics() {
        let manager = ManagerMetrics {
            nodes: vec![("ready", 2), ("down", 1)],
            nodes_disk_full: 1,
            tasks: vec![("running", 7)],
            missing_tasks: 3,
            missing_cpus: 1.5,
            missing_memory_bytes: 1024,
            term: 4,
            is_leader: true,
            lag: 3,
            elections: 2,
            sync_latency: Duration::from_millis(250),
            failing_certificates: 5,
            failing_certificate_expiry: Some(Duration::from_secs(1_800_000_000)),
            volumes: VolumeMetrics {
                by_backup_health: vec![("ok", 4), ("failed", 1)],
                by_drill_health: vec![("overdue", 2)],
                oldest_backup_age: Some(Duration::from_secs(7200)),
                stale_copies: 3,
                operations: vec![("move", 2)],
                state_backup_health: vec![("ok", 0), ("overdue", 1)],
                state_backup_time: Some(Duration::from_secs(1_700_000_000)),
            },
        };
        let metrics = Metrics {
            manager: Some(manager),
            engine_latency: Some(Duration::from_millis(12)),
            api_requests: [0, 9, 0, 1, 0],
            route_requests: Some([0, 7, 0, 0, 0]),
        };
        let text = metrics.render();
        for line in [
            "# TYPE swarmlite_nodes gauge",
            "swarmlite_nodes{state=\"down\"} 1",
            "swarmlite_tasks{state=\"running\"} 7",
            "swarmlite_nodes_disk_full 1",
            "swarmlite_capacity_missing_tasks 3",
            "swarmlite_capacity_missing_cpus 1.5",
            "swarmlite_capacity_missing_memory_bytes 1024",
            "swarmlite_raft_term 4",
            "swarmlite_raft_leader 1",
            "swarmlite_raft_lag_entries 3",
            "# TYPE swarmlite_raft_elections_total counter",
            "swarmlite_raft_elections_total 2",
            "swarmlite_raft_sync_latency_seconds 0.25",
            "swarmlite_certificates_failing 5",
            "swarmlite_certificates_failing_expiry_timestamp_seconds 1800000000",
            "swarmlite_volumes{backup=\"failed\"} 1",
            "swarmlite_volume_oldest_backup_age_seconds 7200",
            "swarmlite_volume_drills{health=\"overdue\"} 2",
            "swarmlite_volume_stale_copies 3",
            "swarmlite_volume_operations{kind=\"move\"} 2",
            "swarmlite_state_backup{health=\"overdue\"} 1",
            "swarmlite_state_backup_timestamp_seconds 1700000000",
            "swarmlite_engine_latency_seconds 0.012",
            "swarmlite_api_requests_total{status=\"4xx\"} 1",
            "swarmlite_route_requests_total{status=\"2xx\"} 7",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}\n{text}");
        }
        let page = include_str!("../../../docs/reference/monitoring.md");
        for name in text.lines().filter_map(|l| l.strip_prefix("# TYPE ")?.split(' ').next()) {
            assert!(page.contains(&format!("\n| `{name}")), "the page has no row for {name}");
        }
        let of_worker = Metrics { manager: None, engine_latency: None, route_requests: None, ..metrics }.render();
        assert!(of_worker.lines().all(|l| l.contains("swarmlite_api_requests_total")), "{of_worker}");
    }
}
