//! Checks a Docker swarm before its migration to Swarmlite, and reports blockers, risks and changes in behavior.

use crate::translate::{data_mounts, is_live, node_in_constraint};
use crate::{Container, DockerSwarm, Inventory, firewall, tasks};
use docker_api::{Service, Task};
use std::collections::BTreeSet;

/// The changes in behavior that affect every swarm.
const ALWAYS_DIFFERENT: [&str; 4] = [
    "the logs of existing containers, and their files outside volumes and bind mounts, are not carried over",
    "the engine's socket no longer serves the swarm: point scripts and CI jobs at /run/swarmlite.sock",
    "the restart delay of a task that keeps failing grows to 5 minutes",
    "nodes remove unused images that the swarm pulled, and keep 100 MB of logs for a container without log options",
];
/// The changes in behavior that affect a swarm with ports on the routing mesh.
const DIFFERENT_WITH_INGRESS_PORTS: [&str; 3] = [
    "DOCKER-USER rules see a task's address and target port instead of the published port: on every node, match \
     published ports with `-m conntrack --ctorigdstport PORT` instead of --dport",
    "tasks see the real IPv4 addresses of clients instead of an ingress address: check allowlists and trusted proxies",
    "a task with a published port reaches containers on bridge networks only through their published ports",
];

/// The result of the checks, as lines for the user.
#[derive(Debug, Default)]
pub struct Findings {
    /// The reasons why the migration cannot start, each with a remedy.
    pub blockers: Vec<String>,
    /// The risks that do not block the migration, each with a remedy.
    pub warnings: Vec<String>,
    /// The changes in behavior.
    pub differences: Vec<String>,
    /// The anonymous volumes with data, which new tasks do not mount.
    pub anonymous_volumes: Vec<String>,
    /// The firewall rules whose effect changes, each with a remedy.
    pub firewall_rules: Vec<String>,
    /// The image and the nodes of each service's tasks.
    pub tasks: Vec<String>,
    /// The data on the nodes' disks, and its locations.
    pub data: Vec<String>,
}

impl Findings {
    /// Runs the checks that the API's own validation does not cover.
    pub fn of(swarm: &DockerSwarm) -> Findings {
        let mut findings = Findings::default();
        if !swarm.cluster.spec.ca_config.external_cas.is_empty() {
            findings.blockers.push(
                "the swarm uses an external CA: switch to a built-in one with `docker swarm ca --rotate`, and configure \
                 the external CA again after the migration"
                    .into(),
            );
        }
        // A network without a driver is one that Docker failed to allocate. It cannot be migrated, because Docker's API
        // reports neither its subnets nor its options.
        for network in swarm.own_networks().filter(|network| network.driver.is_empty()) {
            findings.blockers.push(format!(
                "network {}: Docker could not allocate it, usually because no subnet was free: remove it",
                network.name
            ));
        }
        findings.differences.push("node IDs, join tokens, the root CA and the IPs of tasks will change".into());
        findings.differences.extend(ALWAYS_DIFFERENT.map(String::from));
        if swarm.settings().dispatcher.heartbeat_period.0 == 0 {
            let text = "a silent node is marked down after 3 s instead of 15 s: on a slow network, raise \
                        --dispatcher-heartbeat afterward";
            findings.differences.push(text.into());
        }
        if swarm.services.iter().any(|service| service.spec.labels.contains_key("com.docker.stack.namespace")) {
            let text = "`swarmlite stack deploy` applies Compose keys that `docker stack deploy` ignored, such as \
                        tmpfs, restart, mem_limit, depends_on, privileged and the addresses of ports, and it reads \
                        .env: run it with --plan first, because a tmpfs hides the files at its path";
            findings.differences.push(text.into());
        }
        if swarm.ingress_ports().next().is_some() {
            findings.differences.extend(DIFFERENT_WITH_INGRESS_PORTS.map(String::from));
        }
        if swarm.cluster.spec.encryption_config.auto_lock_managers {
            findings.differences.push("the managers get a new unlock key".into());
        }
        if swarm.networks.iter().any(|network| network.options.contains_key("encrypted")) {
            let port = model::encrypted_port(swarm.data_path_port());
            findings.differences.push(format!("encrypted networks use {port}/udp: open it between the nodes first"));
        }
        if swarm.services.iter().any(|service| !service.endpoint.ports.is_empty()) {
            findings.differences.push("published ports will also be open over IPv6: check your firewall first".into());
        }
        if swarm.uses_traefik() {
            let text = "the built-in proxy will be set to ignore Traefik labels, so Traefik keeps its routes";
            findings.differences.push(text.into());
        }
        for service in &swarm.services {
            findings.check_service(swarm, service);
            findings.check_data(swarm, service);
            findings.tasks.push(tasks::summary(swarm, service));
            findings.warnings.extend(tasks::changes(swarm, service));
        }
        if !findings.data.is_empty() {
            let text = "if a node with a volume fails, its task waits instead of starting elsewhere without the data";
            findings.differences.push(text.into());
        }
        for (node, inventory) in &swarm.inventories {
            findings.check_node(swarm, swarm.hostname(node), inventory);
        }
        findings
    }

    fn check_service(&mut self, swarm: &DockerSwarm, service: &Service) {
        let (name, template) = (&service.spec.name, &service.spec.task_template);
        let mut block = |text: &str| self.blockers.push(format!("service {name}: {text}"));
        let Some(container) = &template.container_spec else {
            return block("it installs an engine plugin: remove it, and create it again after the migration");
        };
        let live = || swarm.tasks_of(service).filter(|task| is_live(task));
        let is_outdated = |task: &Task| task.spec.container_spec.as_ref() != Some(container);
        match service.update_status.as_ref().map(|status| status.state.as_str()) {
            Some("updating" | "rollback_started") => {
                block("an update is in progress: wait for it; if it is stuck, roll back or scale the service to zero");
            }
            Some("paused" | "rollback_paused") if live().any(is_outdated) => {
                block("its update is paused, and all tasks would start with the failed spec: fix it or roll it back");
            }
            _ => {}
        }
        if service.job_status.is_some() && live().any(|task| !matches!(task.status.state.as_str(), "new" | "pending")) {
            block("the job is running: wait until it has finished, or remove it");
        }
        // These template fields get new values in the migration. In a global service, `.Task.Slot` is the node ID.
        let is_global = service.spec.mode.global.is_some() || service.spec.mode.global_job.is_some();
        let changing = [".Node.ID", ".Task.ID", ".Task.Name"].into_iter().chain(is_global.then_some(".Task.Slot"));
        for field in changing {
            for mount in container.mounts.iter().filter(|m| m.source.contains("{{") && m.source.contains(field)) {
                block(&format!(
                    "mount source {} would point to a different volume or path, because the migration changes \
                     {field}: copy the data to a source with a fixed name, and mount that instead",
                    mount.source
                ));
            }
        }
        let mut differ = |text: &str| self.differences.push(format!("service {name}: {text}"));
        if template.placement.iter().flat_map(|p| &p.constraints).any(|c| node_in_constraint(c).is_some()) {
            differ("its node.id constraint will be updated to the node's new ID; change it in your stack file too");
        }
        let mut ports = service.spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
        if ports.any(|port| port.publish_mode == "host" && port.published_port == 0) {
            differ("its host-mode port has no fixed published port, so the engine assigns a new port number");
        }
        let is_admin =
            |name: &String| ["ALL", "NET_ADMIN"].contains(&name.to_ascii_uppercase().trim_start_matches("CAP_"));
        let is_own = |id: &str| swarm.own_networks().any(|network| network.id == id);
        let mut attachments = service.spec.networks.iter().chain(&template.networks);
        if container.capability_add.iter().any(is_admin) && attachments.any(|attachment| is_own(&attachment.target)) {
            differ(
                "on swarm networks, it can use only its own IP addresses, so it cannot be a gateway or hold a floating IP",
            );
        }
        for label in service.spec.labels.keys().filter(|label| label.starts_with(labels::PREFIX)) {
            differ(&format!("its label {label}, which Docker ignored, will take effect"));
        }
    }

    fn check_data(&mut self, swarm: &DockerSwarm, service: &Service) {
        let name = &service.spec.name;
        let hosts = |nodes: &mut dyn Iterator<Item = &str>| {
            Vec::from_iter(nodes.map(|id| swarm.hostname(id)).collect::<BTreeSet<_>>()).join(", ")
        };
        let nodes = swarm.last_tasks(service).into_iter().map(|(task, _)| task.node_id.as_str());
        let nodes = hosts(&mut nodes.filter(|node| swarm.has_data(service, node)));
        let is_unconstrained = service.spec.task_template.placement.iter().all(|p| p.constraints.is_empty());
        let can_move = is_unconstrained && service.spec.mode.replicated.is_some() && swarm.nodes.len() > 1;
        for mount in data_mounts(&service.spec).filter(|_| !nodes.is_empty()) {
            self.data.push(format!("service {name}: {} on {nodes}", mount.source));
            if can_move && mount.kind == "bind" {
                self.warnings.push(format!(
                    "service {name}: if its node is drained or lost, a task may start elsewhere without the data in \
                     bind mount {}; unless the nodes share that path, add a placement constraint first",
                    mount.source
                ));
            }
        }
        for (volume, nodes) in swarm.idle_volumes(service) {
            let places = hosts(&mut nodes.iter().copied());
            match nodes.len() {
                1 => self.data.push(format!("service {name}: {volume} on {places}")),
                count => self.differences.push(format!(
                    "service {name}: it has no running task, and volume {volume} {}; before the service starts, \
                     constrain it to the node that has its data",
                    if count == 0 { "was not found".into() } else { format!("exists on {places}") }
                )),
            }
        }
    }

    /// Checks the networks, containers and firewall of one node.
    pub fn check_node(&mut self, swarm: &DockerSwarm, host: &str, inventory: &Inventory) {
        for network in swarm.own_networks().filter(|network| inventory.local_networks.contains(&network.name)) {
            self.blockers.push(format!(
                "local network {} on {host} has the same name as a swarm network: remove the local one",
                network.name
            ));
        }
        let swarm_networks = |container: &Container| -> Vec<&str> {
            let is_used = |name: &String| container.networks.contains(name);
            swarm.own_networks().filter(|n| is_used(&n.name) || is_used(&n.id)).map(|n| n.name.as_str()).collect()
        };
        for container in &inventory.containers {
            if let Some(service) = &container.service {
                self.anonymous_volumes.extend(container.anonymous_volumes.iter().map(|(path, volume)| {
                    format!("service {service}: {path} would start empty; its data is in anonymous volume {volume} on {host}")
                }));
            } else if let Some(network) = swarm_networks(container).first() {
                self.blockers.push(format!(
                    "container {} on {host} uses swarm network {network}: disconnect it, and connect it again afterward",
                    container.name
                ));
            }
        }
        for container in &inventory.stopped_containers {
            let name = &container.name;
            self.warnings.extend(swarm_networks(container).into_iter().map(|network| {
                format!(
                    "stopped container {name} on {host} uses swarm network {network}, and cannot start after the \
                     migration: run `docker network disconnect {network} {name}` there now, and connect it again afterward"
                )
            }));
        }
        let standalone =
            inventory.containers.iter().chain(&inventory.stopped_containers).filter(|c| c.service.is_none());
        for container in standalone.filter(|container| container.mounts_engine_socket) {
            self.warnings.push(format!(
                "container {} on {host} mounts the engine's socket, and will see no swarm there: if it needs the swarm, \
                 as Portainer and Traefik do, recreate it afterward with \
                 `--mount type=bind,source=/run/swarmlite.sock,target=/var/run/docker.sock`",
                container.name
            ));
        }
        self.firewall_rules.extend(firewall::changed_rules(swarm, host, inventory));
    }
}
