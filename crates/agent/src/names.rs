//! The names and labels of task containers. They match Docker Swarm's (moby
//! daemon/cluster/executor/container/container.go), with additional labels.

use engine::{NetworkEndpoint, NewContainer};
use model::{
    ContainerSpec, GenericResource, Network, NodeId, TASK_NAME_LABEL, Task, TaskId, has_copied_labels, secret_env,
};
use network::driver::CUSTOM_DNS_OPTION;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The label on every task container. Its value is empty.
pub const TASK_LABEL: &str = "com.docker.swarm.task";
/// The label with the ID of the container's node. It is specific to Swarmlite, where several nodes may share an engine.
/// The agent manages a container only if this label has the ID of the agent's node.
pub const NODE_LABEL: &str = labels::CONTAINER_NODE;
/// The ID of the task that created the container.
pub(crate) const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";
/// The name of the task's service.
pub(crate) const SERVICE_NAME_LABEL: &str = "com.docker.swarm.service.name";

/// Returns the label filter for one node's containers.
pub(crate) fn node_label_filter(node: &NodeId) -> String {
    format!("{NODE_LABEL}={node}")
}

/// Returns the task that a container of this node is named after, or else the one that created it. A task's status
/// that names the container takes precedence.
pub(crate) fn task_of(name: &str, labels: &BTreeMap<String, String>, node: &NodeId) -> Option<TaskId> {
    let label = |name: &str| labels.get(name).map(String::as_str);
    let is_ours = label(NODE_LABEL)? == node.as_str() && label(TASK_LABEL).is_some();
    (is_ours && !has_copied_labels(name, labels)).then_some(())?;
    let in_name = name.rsplit_once('.').and_then(|(_, id)| id.parse().ok());
    in_name.filter(|_| label(labels::CONTAINER_NAME) != Some(name)).or_else(|| creator(labels))
}

/// Returns the task that has created the container with these labels.
pub(crate) fn creator(labels: &BTreeMap<String, String>) -> Option<TaskId> {
    labels.get(TASK_ID_LABEL)?.parse().ok()
}

/// Adds the labels by which proxies and other tools group the containers of a Compose project. Compose itself manages
/// only containers that also have its `config-hash` or `oneoff` label.
fn add_compose_labels(task: &Task, labels: &mut BTreeMap<String, String>) {
    let Some((project, service, number)) = task.compose_member() else { return };
    for (name, value) in [
        (model::ComposeMember::PROJECT_LABEL, project.to_owned()),
        (model::ComposeMember::SERVICE_LABEL, service.to_owned()),
        (model::ComposeMember::NUMBER_LABEL, number.to_string()),
    ] {
        labels.entry(name.to_owned()).or_insert(value);
    }
}

/// Builds the container for a task on this node. `spec` is the task's spec with templates expanded.
pub(crate) fn new_container(task: &Task, node: &NodeId, mut spec: ContainerSpec) -> NewContainer {
    spec.env.extend(GenericResource::environment(&task.generic));
    if let Some(hostname) = &task.data().hostname {
        spec.hostname.clone_from(hostname);
    }
    add_compose_labels(task, &mut spec.labels);
    // A directory in the place of a socket would keep the socket's server from starting.
    for mount in spec.mounts.iter_mut().filter(|m| m.kind == model::MountKind::Bind && !m.source.ends_with(".sock")) {
        mount.bind_create_mountpoint |= task.data().creates_paths;
    }
    let name = task.name();
    let mut labels: BTreeMap<String, String> = [
        (TASK_LABEL, String::new()),
        (TASK_ID_LABEL, task.id.to_string()),
        (TASK_NAME_LABEL, name.clone()),
        ("com.docker.swarm.node.id", node.to_string()),
        ("com.docker.swarm.service.id", task.service_id.to_string()),
        (SERVICE_NAME_LABEL, task.service_name.to_string()),
        (NODE_LABEL, node.to_string()),
    ]
    .into_iter()
    .map(|(k, v)| (k.to_owned(), v))
    .collect();
    if task.spec.has_secret_variables() {
        labels.insert(secret_env::CONTAINER_LABEL.to_owned(), task.spec.secret_variable_names());
    }
    let default_log_driver = || task.inherited.as_ref().and_then(|i| i.log_driver.clone());
    let resources = task.spec.resources.clone().unwrap_or_default();
    // A check that runs before a program has written its first files can get in its way.
    let start_interval = Duration::from_secs(if task.writes_data() { 5 } else { 1 });
    NewContainer {
        name,
        spec,
        labels,
        limits: resources.limits.unwrap_or_default(),
        memory_reservation_bytes: resources.reservations.unwrap_or_default().memory_bytes,
        swap_bytes: resources.swap_bytes,
        memory_swappiness: resources.memory_swappiness,
        log_driver: task.spec.log_driver.clone().or_else(default_log_driver),
        start_interval: task.is_behind_traefik().then_some(start_interval),
        rotates_logs: task.inherited.as_ref().is_some_and(|i| i.rotates_logs),
        stdin_once: task.one_off().is_some(),
        ports: task.host_ports.clone(),
        networks: Vec::new(),
        files: Vec::new(),
    }
}

/// Sets the container's network endpoints and DNS server. The service's names are not added as aliases, because the
/// engine would resolve an alias to local containers only. The swarm network's DNS server resolves those names instead,
/// and knows the tasks on all nodes.
pub(crate) fn set_networks(container: &mut NewContainer, mut endpoints: Vec<TaskEndpoint>) {
    // The ingress network has no DNS names.
    let mut networks = endpoints.iter().filter_map(|(_, network)| network.as_ref()).filter(|n| !n.spec.ingress);
    let gateway = networks.find_map(|network| Some(network.subnets.first()?.gateway));
    if let Some(gateway) = gateway {
        mark_custom_dns(Some(&container.spec), &mut endpoints);
        container.spec.dns.get_or_insert_default().nameservers.insert(0, gateway.to_string());
    }
    container.networks = endpoints.into_iter().map(|(endpoint, _)| endpoint).collect();
}

/// Tells the network driver if the container has its own DNS servers.
pub(crate) fn mark_custom_dns(spec: Option<&ContainerSpec>, endpoints: &mut [TaskEndpoint]) {
    if spec.and_then(|spec| spec.dns.as_ref()).is_some_and(|dns| !dns.nameservers.is_empty()) {
        for (endpoint, _) in endpoints.iter_mut().filter(|(_, network)| network.is_some()) {
            endpoint.options.insert(CUSTOM_DNS_OPTION.to_owned(), "true".to_owned());
        }
    }
}

/// A container's endpoint, with the swarm network if it is on one.
pub(crate) type TaskEndpoint = (NetworkEndpoint, Option<Arc<Network>>);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_task;
    use model::{Inherited, LogDriver, ResourceRequirements, TaskSpec};
    use std::sync::Arc;

    fn driver(name: &str) -> Option<LogDriver> {
        Some(LogDriver { name: name.to_owned(), ..LogDriver::default() })
    }

    fn container(task: &Task) -> NewContainer {
        new_container(task, task.node_id.as_ref().unwrap(), task.spec.container().unwrap().clone())
    }

    #[test]
    fn container_name_uses_slot_or_node() {
        let mut task = test_task(7);
        let (node, id) = (task.node_id.clone().unwrap(), task.id.clone());
        assert_eq!(container(&task).name, format!("web.7.{id}"));
        // A global task, or the first task of a replicated job.
        task.slot = 0;
        let created = container(&task);
        assert_eq!(created.name, format!("web.{node}.{id}"));
        assert_eq!(created.labels["com.docker.swarm.task.name"], created.name);
        task.for_node = task.node_id.clone();
        assert_eq!(container(&task).name, created.name);
    }

    #[test]
    fn compose_task_has_no_label_that_compose_manages() {
        let mut task = test_task(2);
        task.service_name = "shop_web".parse().unwrap();
        task.set_data(model::TaskData { is_compose: true, ..Default::default() });
        Arc::make_mut(&mut task.spec).container_mut().unwrap().labels.insert(model::STACK_LABEL.into(), "shop".into());
        let labels = container(&task).spec.labels;
        let added = labels.iter().filter_map(|(k, v)| Some((k.strip_prefix("com.docker.compose.")?, v.as_str())));
        assert_eq!(Vec::from_iter(added), [("container-number", "2"), ("project", "shop"), ("service", "web")]);
    }

    #[test]
    fn container_gets_the_host_name_of_its_replica() {
        let mut task = test_task(1);
        assert_eq!(container(&task).spec.hostname, "");
        task.set_data(model::TaskData { hostname: Some("a0b1c2d3e4f5".into()), ..Default::default() });
        assert_eq!(container(&task).spec.hostname, "a0b1c2d3e4f5");
    }

    #[test]
    fn container_from_committed_image_is_not_a_task() {
        let task = test_task(7);
        let (node, created) = (task.node_id.clone().unwrap(), container(&task));
        assert_eq!(task_of(&created.name, &created.labels, &node), Some(task.id));
        assert_eq!(task_of("debug", &created.labels, &node), None);
    }

    #[test]
    fn container_gets_task_resources() {
        let mut task = test_task(7);
        let resources = ResourceRequirements { swap_bytes: Some(5), memory_swappiness: Some(6), ..Default::default() };
        let mut spec = TaskSpec { resources: Some(resources), ..TaskSpec::default() };
        spec.container_mut().unwrap().env = vec!["A=1".into()];
        task.spec = Arc::new(spec);
        task.generic = vec![GenericResource::Named { kind: "gpu".into(), value: "u1".into() }];
        let created = container(&task);
        assert_eq!(created.spec.env, ["A=1", "DOCKER_RESOURCE_GPU=u1"]);
        assert_eq!((created.swap_bytes, created.memory_swappiness), (Some(5), Some(6)));
    }

    #[test]
    fn log_driver_defaults_to_cluster_setting() {
        for (own, default, used) in [
            (None, None, None),
            (None, driver("syslog"), driver("syslog")),
            (driver("json-file"), driver("syslog"), driver("json-file")),
        ] {
            let mut task = test_task(7);
            task.spec = Arc::new(TaskSpec { log_driver: own, ..TaskSpec::default() });
            task.inherited = Some(Arc::new(Inherited { log_driver: default, ..Inherited::default() }));
            assert_eq!(container(&task).log_driver, used);
        }
    }
}
