//! Renders the resource usage and HTTP traffic of nodes and services in the Prometheus text format 0.0.4.

use super::current;
use control::load::Load;
use docker_api::{ResourceTotals, UsageStats};
use model::{LatencyHistogram, RequestCounts, Timestamp};
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use store::Snapshot;

/// Collects samples by metric family, because the format requires the lines of a family to be adjacent.
#[derive(Default)]
struct FamilyWriter {
    families: BTreeMap<String, String>,
    /// The kind and the labels of the object that is being written.
    object: (&'static str, String),
}

pub(super) fn render(load: &Load, snapshot: &Snapshot, now: Timestamp) -> String {
    let (stats, mut out) = (current::stats(load, snapshot, None, now), FamilyWriter::default());
    for node in &stats.nodes {
        out.select("node", &[("node", &node.hostname), ("node_id", &node.id)]);
        out.resources(node.usage.as_ref(), &node.reserved, node.running_tasks);
        out.value("cpu_capacity_cores", "CPU capacity.", cores(node.capacity.nano_cpus));
        out.value("memory_capacity_bytes", "Memory capacity.", node.capacity.memory_bytes);
        if node.disk_total_bytes > 0 {
            out.value("disk_usage_bytes", "Used space on the engine's disk.", node.disk_used_bytes);
            out.value("disk_capacity_bytes", "Size of the engine's disk.", node.disk_total_bytes);
        }
    }
    for (service, stored) in stats.services.iter().zip(snapshot.services()) {
        let counters = load.service(&stored.id);
        out.select("service", &[("service", &service.name)]);
        out.resources(service.usage.as_ref(), &service.reserved, service.running_tasks);
        out.value("restarts_total", "Tasks that ended unexpectedly.", counters.map_or(0, |c| c.restarts.total));
        if let Some(replicas) = stored.spec.replicas() {
            out.value("replicas", "Desired replicas.", if stored.is_stopped() { 0 } else { replicas });
        }
        if service.traffic.is_some() {
            let help = "HTTP requests in flight to all tasks, averaged over the last few seconds.";
            out.value("requests_in_flight", help, service.in_flight);
            out.value("requests_waiting", "HTTP requests queued until a task is ready.", service.waiting);
        }
        for (route, meter) in counters.into_iter().flat_map(|counters| &counters.routes) {
            out.select("service", &[("service", &service.name), ("route", route)]);
            out.requests(&meter.total);
        }
    }
    out.families.into_values().collect()
}

fn cores(nano_cpus: u64) -> f64 {
    nano_cpus as f64 / 1e9
}

// === impl FamilyWriter ===

impl FamilyWriter {
    fn select(&mut self, kind: &'static str, labels: &[(&str, &str)]) {
        let escape = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
        self.object = (kind, labels.join(","));
    }

    /// Returns the full name of a family, the current labels, and the family's text.
    fn family(&mut self, name: &str, kind: &str, help: &str) -> (String, &str, &mut String) {
        let name = format!("swarmlite_{}_{name}", self.object.0);
        let header = || format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        let text = self.families.entry(name.clone()).or_insert_with(header);
        (name, &self.object.1, text)
    }

    fn value(&mut self, name: &str, help: &str, value: impl Display) {
        let (name, labels, text) = self.family(name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
        let _ = writeln!(text, "{name}{{{labels}}} {value}");
    }

    fn resources(&mut self, usage: Option<&UsageStats>, reserved: &ResourceTotals, tasks: u64) {
        self.value("running_tasks", "Running tasks.", tasks);
        self.value("cpu_reserved_cores", "CPU reserved by tasks.", cores(reserved.nano_cpus));
        self.value("memory_reserved_bytes", "Memory reserved by tasks.", reserved.memory_bytes);
        let Some(usage) = usage else { return };
        self.value("cpu_usage_cores", "CPU in use.", cores(usage.nano_cpus));
        self.value("memory_usage_bytes", "Memory in use.", usage.memory_bytes);
        self.value("network_receive_bytes_per_second", "Incoming network traffic.", usage.receive_rate);
        self.value("network_transmit_bytes_per_second", "Outgoing network traffic.", usage.transmit_rate);
        self.value("disk_read_bytes_per_second", "Reads from block devices.", usage.read_rate);
        self.value("disk_write_bytes_per_second", "Writes to block devices.", usage.write_rate);
    }

    fn requests(&mut self, counts: &RequestCounts) {
        self.value("requests_total", "HTTP responses.", counts.requests);
        self.value(
            "request_errors_total",
            "Responses with a 5xx status, a gRPC server error or an incomplete body.",
            counts.errors,
        );
        let (name, labels, text) =
            self.family("request_duration_seconds", "histogram", "Time from an HTTP request to its response headers.");
        let bounds = LatencyHistogram::BOUNDS_MS.map(|millis| (millis as f64 / 1000.0).to_string());
        let mut total = 0_u64;
        for (bound, count) in bounds.iter().map(String::as_str).chain(["+Inf"]).zip(counts.latency.0) {
            total = total.saturating_add(count);
            let _ = writeln!(text, "{name}_bucket{{{labels},le=\"{bound}\"}} {total}");
        }
        let _ = writeln!(text, "{name}_count{{{labels}}} {total}");
    }
}
