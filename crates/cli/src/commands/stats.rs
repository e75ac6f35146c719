//! The `service stats` and `node stats` commands, which show resource usage and HTTP traffic.

use crate::context::Context;
use crate::error::CliError;
use crate::format::view::{Row, TableView, row};
use crate::format::{natural_cmp, short_id, size};
use docker_api::{NodeStats, ServiceStats, Stats, TaskStats, TrafficStats, UsageStats};

/// Arguments of `service stats`.
#[derive(clap::Args, Debug)]
pub(crate) struct ServiceStatsArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Show the traffic of each route
    #[arg(long)]
    routes: bool,
    /// Show the usage of each running task
    #[arg(long, conflicts_with = "routes", requires = "services")]
    tasks: bool,
    /// Service names or IDs (default: all services)
    #[arg(value_name = "SERVICE")]
    pub(super) services: Vec<String>,
}

/// Arguments of `node stats`.
#[derive(clap::Args, Debug)]
pub(crate) struct NodeStatsArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Node hostnames or IDs, or `self` for this node (default: all nodes)
    #[arg(value_name = "NODE")]
    pub(super) nodes: Vec<String>,
}

/// Shown instead of a value that was not measured.
const UNKNOWN: &str = "-";

const SERVICES: &str = "{{.Name}}\t{{.Tasks}}\t{{.CPU}}\t{{.Memory}}\t{{.NetIO}}\t{{.BlockIO}}\t{{.Restarts}}\t{{.Requests}}\t{{.Errors}}\t{{.P95}}";
const ROUTES: &str = "{{.Name}}\t{{.Route}}\t{{.Requests}}\t{{.Errors}}\t{{.P50}}\t{{.P95}}\t{{.P99}}";
const TASKS: &str = "{{.Name}}\t{{.Node}}\t{{.CPU}}\t{{.Memory}}\t{{.NetIO}}\t{{.BlockIO}}\t{{.InFlight}}";
const NODES: &str = "{{.Name}}\t{{.Tasks}}\t{{.CPU}}\t{{.Memory}}\t{{.Reserved}}\t{{.Disk}}\t{{.NetIO}}\t{{.Restarts}}";
const HEADERS: &[(&str, &str)] = &[
    ("ID", "ID"),
    ("Name", "NAME"),
    ("Node", "NODE"),
    ("Route", "ROUTE"),
    ("Tasks", "TASKS"),
    ("CPU", "CPUS"),
    ("Memory", "MEMORY"),
    ("Reserved", "RESERVED"),
    ("Disk", "DISK"),
    ("NetIO", "NET I/O PER SEC"),
    ("BlockIO", "BLOCK I/O PER SEC"),
    ("Restarts", "RESTARTS"),
    ("InFlight", "IN FLIGHT"),
    ("Requests", "REQ/S"),
    ("Errors", "5XX"),
    ("P50", "P50"),
    ("P95", "P95"),
    ("P99", "P99"),
];

/// Runs `service stats`.
pub(crate) async fn services(ctx: &Context, args: &ServiceStatsArgs) -> Result<(), CliError> {
    let mut services = Vec::new();
    if args.services.is_empty() {
        services = fetch(ctx, &[]).await?.services;
    }
    for name in &args.services {
        services.extend(fetch(ctx, &[("service", name.clone())]).await?.services);
    }
    let format = args.format.as_deref();
    if args.routes {
        return print(ctx, ROUTES, services.iter().flat_map(route_rows).collect(), format);
    }
    if args.tasks {
        print(ctx, TASKS, services.iter().flat_map(|service| &service.tasks).map(task_row).collect(), format)?;
    } else {
        print(ctx, SERVICES, services.iter().map(service_row).collect(), format)?;
    }
    let missing: u64 = services.iter().map(|s| s.running_tasks.saturating_sub(s.sampled_tasks)).sum();
    if missing > 0 && format.is_none() {
        ctx.note(format_args!(
            "No recent usage data for {missing} of the running tasks. Data is missing if a task has just started, \
             or if its node is unreachable."
        ));
    }
    Ok(())
}

/// Runs `node stats` for the nodes with these IDs, or for all nodes if `ids` is empty.
pub(crate) async fn nodes(ctx: &Context, args: &NodeStatsArgs, ids: &[String]) -> Result<(), CliError> {
    let stats = fetch(ctx, &[]).await?;
    let selected = stats.nodes.iter().filter(|node| ids.is_empty() || ids.contains(&node.id));
    print(ctx, NODES, selected.map(node_row).collect(), args.format.as_deref())
}

async fn fetch(ctx: &Context, query: &[(&'static str, String)]) -> Result<Stats, CliError> {
    match ctx.client.get("/swarmlite/stats", query).await {
        Err(error) if deploy::compat::is_unknown_route(&error) => {
            Err(deploy::compat::unsupported("usage metrics", None))
        }
        response => Ok(response?),
    }
}

fn print(ctx: &Context, table: &'static str, mut rows: Vec<Row>, format: Option<&str>) -> Result<(), CliError> {
    rows.sort_by(|a, b| natural_cmp(a["Name"].as_str().unwrap_or_default(), b["Name"].as_str().unwrap_or_default()));
    ctx.out(&TableView { table, quiet: "{{.Name}}", headers: HEADERS }.render(&rows, format, false)?)?;
    Ok(())
}

fn service_row(service: &ServiceStats) -> Row {
    let mut row = row! {
        "ID": short_id(&service.id),
        "Name": service.name.as_str(),
        "Tasks": service.running_tasks.to_string(),
        "Reserved": reserved(service.reserved.nano_cpus, service.reserved.memory_bytes),
        "Restarts": service.restarts.to_string(),
        "InFlight": format!("{:.1}", service.in_flight),
    };
    row.extend(usage_fields(service.usage.as_ref(), service.limit.nano_cpus, service.limit.memory_bytes));
    row.extend(traffic_fields(service.traffic.as_ref()));
    row
}

fn route_rows(service: &ServiceStats) -> impl Iterator<Item = Row> {
    service.routes.iter().map(|route| {
        let mut row = row! {"Name": service.name.as_str(), "Route": route.name.as_str()};
        row.extend(traffic_fields(Some(&route.traffic)));
        row
    })
}

fn task_row(task: &TaskStats) -> Row {
    let mut row = row! {
        "ID": short_id(&task.id),
        "Name": task.name.as_str(),
        "Node": task.node.as_str(),
        "InFlight": format!("{:.1}", task.in_flight),
    };
    row.extend(usage_fields(task.usage.as_ref(), 0, 0));
    row
}

fn node_row(node: &NodeStats) -> Row {
    let disk_used = (node.disk_total_bytes > 0).then_some(node.disk_used_bytes);
    let mut row = row! {
        "ID": node.id.as_str(),
        "Name": node.hostname.as_str(),
        "Tasks": node.running_tasks.to_string(),
        "Reserved": reserved(node.reserved.nano_cpus, node.reserved.memory_bytes),
        "Disk": used_of(disk_used, node.disk_total_bytes, size::unsigned),
        "Restarts": node.restarts.to_string(),
    };
    row.extend(usage_fields(node.usage.as_ref(), node.capacity.nano_cpus, node.capacity.memory_bytes));
    row
}

fn usage_fields(usage: Option<&UsageStats>, max_nano_cpus: u64, max_memory_bytes: u64) -> Row {
    let pair = |input, output| format!("{} / {}", size::unsigned(input), size::unsigned(output));
    row! {
        "CPU": used_of(usage.map(|u| u.nano_cpus), max_nano_cpus, cores),
        "Memory": used_of(usage.map(|u| u.memory_bytes), max_memory_bytes, size::unsigned),
        "NetIO": or_unknown(usage.map(|u| pair(u.receive_rate, u.transmit_rate))),
        "BlockIO": or_unknown(usage.map(|u| pair(u.read_rate, u.write_rate))),
    }
}

fn traffic_fields(traffic: Option<&TrafficStats>) -> Row {
    let error_ratio = traffic.filter(|t| t.request_rate > 0.0).map(|t| t.error_rate / t.request_rate);
    row! {
        "Requests": or_unknown(traffic.map(|t| format!("{:.2}", t.request_rate))),
        "Errors": or_unknown(error_ratio.map(|ratio| format!("{:.1}%", ratio * 100.0))),
        "P50": or_unknown(traffic.and_then(|t| t.p50).map(latency)),
        "P95": or_unknown(traffic.and_then(|t| t.p95).map(latency)),
        "P99": or_unknown(traffic.and_then(|t| t.p99).map(latency)),
    }
}

/// Formats `USED / MAX`, or only the first value if `max` is zero.
fn used_of(used: Option<u64>, max: u64, unit: fn(u64) -> String) -> String {
    let used = or_unknown(used.map(unit));
    if max == 0 { used } else { format!("{used} / {}", unit(max)) }
}

fn reserved(nano_cpus: u64, memory_bytes: u64) -> String {
    format!("{} CPUs, {}", cores(nano_cpus), size::unsigned(memory_bytes))
}

fn cores(nano_cpus: u64) -> String {
    format!("{:.2}", nano_cpus as f64 / 1e9)
}

fn latency(millis: f32) -> String {
    if millis < 1000.0 { format!("{}ms", millis.ceil()) } else { format!("{:.1}s", millis / 1000.0) }
}

fn or_unknown(value: Option<String>) -> String {
    value.unwrap_or_else(|| UNKNOWN.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(table: &'static str, row: Row) -> String {
        let view = TableView { table, quiet: "", headers: HEADERS };
        view.render(&[], None, false).expect("every column has a header");
        view.render(&[row], Some(table), false).unwrap().trim_end().replace('\t', "|")
    }

    #[test]
    fn rows_show_limits_and_mark_missing_samples() {
        let traffic = serde_json::json!({"RequestRate": 40, "ErrorRate": 2, "P50": 0.5, "P95": 12, "P99": 1500});
        let service: ServiceStats = serde_json::from_value(serde_json::json!({
            "Name": "web", "RunningTasks": 2, "Restarts": 1, "Limit": {"MemoryBytes": 2048},
            "Usage": {"NanoCPUs": 250_000_000, "MemoryBytes": 1024, "TransmitRate": 7},
            "Traffic": traffic, "Routes": [{"Name": "shop", "Traffic": traffic}], "Tasks": [{"Name": "web.1", "Node": "h1"}],
        }))
        .unwrap();
        assert_eq!(line(SERVICES, service_row(&service)), "web|2|0.25|1KiB / 2KiB|0B / 7B|0B / 0B|1|40.00|5.0%|12ms");
        assert_eq!(line(ROUTES, route_rows(&service).next().unwrap()), "web|shop|40.00|5.0%|1ms|12ms|1.5s");
        assert_eq!(line(TASKS, task_row(&service.tasks[0])), "web.1|h1|-|-|-|-|0.0");
        assert_eq!(line(NODES, node_row(&NodeStats::default())), "|0|-|-|0.00 CPUs, 0B|-|-|0");
    }
}
