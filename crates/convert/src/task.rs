//! Conversion of tasks from the model to Docker's JSON.

use super::network::{attachment, predefined_attachments};
use super::placement::assigned_resources;
use super::service_out::task_spec;
use super::{time, version};
use docker_api::{ContainerStatus, PortConfig, PortStatus, Task, TaskSpec, TaskStatus};
use std::collections::BTreeMap;
use store::Snapshot;

/// Converts a task, including its network attachments.
pub fn task(state: &Snapshot, t: &model::Task) -> Task {
    let networks = t.attachments.iter().map(|a| attachment(state, a)).chain(predefined_attachments(&t.spec.networks));
    Task {
        id: t.id.to_string(),
        version: version(t.meta.version),
        created_at: time(t.meta.created_at),
        updated_at: time(t.meta.updated_at),
        name: t.name(),
        // Docker reports the runtime only for services.
        spec: TaskSpec { runtime: String::new(), ..task_spec(&t.spec) },
        service_id: t.service_id.to_string(),
        slot: t.slot,
        // In Docker, a global service's task has a node ID as soon as it is created. To match that, report `for_node`
        // until the task is scheduled.
        node_id: t.node_id.as_ref().or(t.for_node.as_ref()).map(ToString::to_string).unwrap_or_default(),
        generic_resources: assigned_resources(&t.generic),
        job_iteration: t.job_iteration.map(version),
        status: status(&t.status, &t.host_ports),
        desired_state: t.desired.as_str().to_owned(),
        networks_attachments: networks.map(|a| serde_json::to_value(a).expect("attachments serialize")).collect(),
        ..Task::default()
    }
}

fn status(s: &model::TaskStatus, requested: &[model::PortConfig]) -> TaskStatus {
    let requested: BTreeMap<_, _> =
        requested.iter().map(|p| ((p.protocol, p.target_port, p.published_port), &p.host_ips)).collect();
    let host_ips = |p: &model::PortStatus| {
        // The requested port is 0 if the port number was assigned automatically.
        let found = [p.published_port, 0].into_iter().find_map(|n| requested.get(&(p.protocol, p.target_port, n)));
        found.map(|addresses| addresses.to_vec()).unwrap_or_default()
    };
    let container = s.container.as_ref();
    let port = |p: &model::PortStatus| PortConfig {
        protocol: p.protocol.as_str().to_owned(),
        target_port: p.target_port.into(),
        published_port: p.published_port.into(),
        publish_mode: "host".into(),
        host_ips: host_ips(p),
        ..PortConfig::default()
    };
    TaskStatus {
        timestamp: time(s.at),
        state: s.state.as_str().to_owned(),
        message: s.message.clone(),
        err: s.err.clone(),
        container_status: container.map(|c| ContainerStatus {
            container_id: c.id.clone(),
            pid: c.pid,
            exit_code: c.exit_code.unwrap_or(0),
        }),
        port_status: PortStatus { ports: s.ports.iter().map(port).collect() },
    }
}
