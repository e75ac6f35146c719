//! The `service ls` and `service ps` commands.

use super::names::find_service;
use crate::commands::LsArgs;
use crate::commands::tasks::{self, PsFlags, without_digest};
use crate::context::Context;
use crate::error::CliError;
use crate::format::view::{Row, TableView, row};
use crate::format::{natural_cmp, short_id};
use crate::opts;
use clap::Args;
use docker_api::{PortConfig, Service, Task};

/// Arguments of `service ps`.
#[derive(Args, Debug)]
pub(crate) struct PsArgs {
    #[command(flatten)]
    flags: PsFlags,
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

const VIEW: TableView = TableView {
    table: "{{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}",
    quiet: "{{.ID}}",
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Mode", "MODE"),
        ("Replicas", "REPLICAS"),
        ("Image", "IMAGE"),
        ("Ports", "PORTS"),
    ],
};

/// Lists services.
pub(crate) async fn ls(ctx: &Context, args: LsArgs) -> Result<(), CliError> {
    let mut query = opts::filters_query(&args.filter);
    query.push(("status", "true".to_owned()));
    let mut services: Vec<Service> = ctx.client.get("/services", &query).await?;
    services.sort_by(|a, b| natural_cmp(&a.spec.name, &b.spec.name));
    let rows: Vec<Row> = services.iter().map(service_row).collect();
    ctx.out(&VIEW.render(&rows, args.format.as_deref(), args.quiet)?)
}

/// Lists the tasks of services. If a service is not found, still lists the tasks of the other services, then fails.
pub(crate) async fn ps(ctx: &Context, args: PsArgs) -> Result<(), CliError> {
    let (mut filters, mut missing) = (Vec::new(), Vec::new());
    for name in &args.services {
        match find_service(ctx, name).await? {
            Some(service) => filters.push(("service".to_owned(), service.id)),
            None => missing.push(format!("no such service: {name}")),
        }
    }
    if !filters.is_empty() {
        filters.extend(args.flags.filter.iter().cloned());
        tasks::list(ctx, &args.flags, &opts::filters_query(&filters)).await?;
    }
    if missing.is_empty() { Ok(()) } else { Err(CliError::text(missing.join("\n"))) }
}

fn service_row(service: &Service) -> Row {
    let (mode, replicas) = mode_and_replicas(service);
    let image =
        service.spec.task_template.container_spec.as_ref().map(|c| without_digest(&c.image)).unwrap_or_default();
    row! {
        "ID": short_id(&service.id),
        "Name": service.spec.name.as_str(),
        "Mode": mode,
        "Replicas": replicas,
        "Image": image,
        "Ports": format_ports(&service.endpoint.ports),
    }
}

/// Returns the MODE and REPLICAS columns. REPLICAS shows the running and desired task counts, followed by the per-node
/// maximum. A job shows its completed count instead of that maximum, because there is no space for both.
fn mode_and_replicas(service: &Service) -> (&'static str, String) {
    let mode = &service.spec.mode;
    let status = service.service_status.clone().unwrap_or_default();
    let stopped = if service.is_stopped { " (stopped)" } else { "" };
    let count = format!("{}/{}{stopped}", status.running_tasks, status.desired_tasks);
    let done = |of: u64| format!("{count} ({}/{of} completed)", status.completed_tasks);
    match (&mode.global, &mode.replicated_job, &mode.global_job) {
        (Some(_), _, _) => ("global", count),
        (_, Some(job), _) => ("replicated job", done(job.total_completions.unwrap_or(1))),
        // A global job's desired count includes only tasks that have not completed.
        (_, _, Some(_)) => ("global job", done(status.desired_tasks + status.completed_tasks)),
        _ => match service.spec.task_template.placement.as_ref().map_or(0, |p| p.max_replicas) {
            0 => ("replicated", count),
            per_node => ("replicated", format!("{count} (max {per_node} per node)")),
        },
    }
}

/// Formats the routing mesh's published ports, merging consecutive ones: `*:8000-8002->80-82/tcp`.
fn format_ports(ports: &[PortConfig]) -> String {
    let mesh = ports.iter().filter(|p| p.publish_mode == "ingress");
    let mut mesh: Vec<(String, &PortConfig)> =
        mesh.flat_map(|port| opts::host_prefixes(port).into_iter().map(move |host| (host, port))).collect();
    mesh.sort_by_key(|(host, p)| (p.protocol.clone(), host.clone(), p.published_port, p.target_port));
    let mut runs: Vec<(String, &str, u32, u32, u32)> = Vec::new();
    for (host, port) in mesh {
        match runs.last_mut() {
            Some((address, protocol, published, target, length))
                if *address == host
                    && *protocol == port.protocol
                    && *published + *length == port.published_port
                    && *target + *length == port.target_port =>
            {
                *length += 1;
            }
            _ => runs.push((host, &port.protocol, port.published_port, port.target_port, 1)),
        }
    }
    let range = |first: u32, length: u32| {
        if length == 1 { first.to_string() } else { format!("{first}-{}", first + length - 1) }
    };
    let shown = runs.iter().map(|(host, protocol, published, target, length)| {
        format!("{host}:{}->{}/{protocol}", range(*published, *length), range(*target, *length))
    });
    shown.collect::<Vec<_>>().join(", ")
}

/// Finds a task by ID, for commands that accept a service or a task.
pub(crate) async fn find_task(ctx: &Context, id: &str) -> Result<Option<Task>, CliError> {
    match ctx.client.get(&format!("/tasks/{}", crate::client::escape(id)), &[]).await {
        Ok(task) => Ok(Some(task)),
        Err(crate::client::ClientError::Daemon { status: 404, .. }) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn service_row_matches_docker() {
        let port = |published: u32, target: u32, mode: &str| json!({"Protocol": "tcp", "TargetPort": target, "PublishedPort": published, "PublishMode": mode});
        let service: Service = serde_json::from_value(json!({
            "ID": "s".repeat(25), "CreatedAt": "2026-01-01T00:00:00Z", "UpdatedAt": "2026-01-01T00:00:00Z",
            "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 3}},
                "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1@sha256:aa"}, "Placement": {"MaxReplicas": 2}}},
            "ServiceStatus": {"RunningTasks": 2, "DesiredTasks": 3},
            "Endpoint": {"Ports": [port(8080, 80, "host"), port(8001, 81, "ingress"), port(8000, 80, "ingress"), port(9000, 9000, "ingress")]},
        }))
        .unwrap();
        let want = "\
ID             NAME      MODE         REPLICAS               IMAGE     PORTS
ssssssssssss   web       replicated   2/3 (max 2 per node)   nginx:1   *:8000-8001->80-81/tcp, *:9000->9000/tcp
";
        assert_eq!(VIEW.render(&[service_row(&service)], None, false).unwrap(), want);
    }

    // Promise: cli-words
    #[test]
    fn modes_and_counts_match_docker() {
        for (mode, status, want) in [
            (json!({"Global": {}}), (1, 3, 0), ("global", "1/3")),
            (
                json!({"ReplicatedJob": {"MaxConcurrent": 5, "TotalCompletions": 10}}),
                (0, 1, 2),
                ("replicated job", "0/1 (2/10 completed)"),
            ),
            (json!({"GlobalJob": {}}), (1, 2, 3), ("global job", "1/2 (3/5 completed)")),
            (json!({"Replicated": {"Replicas": 3}}), (1, 3, 0), ("replicated", "1/3 (max 2 per node)")),
        ] {
            let service: Service = serde_json::from_value(json!({
                "ID": "s", "Spec": {"Mode": mode, "TaskTemplate": {"Placement": {"MaxReplicas": 2}}},
                "ServiceStatus": {"RunningTasks": status.0, "DesiredTasks": status.1, "CompletedTasks": status.2},
            }))
            .unwrap();
            assert_eq!(mode_and_replicas(&service), (want.0, want.1.to_owned()), "{mode}");
        }
    }
}
