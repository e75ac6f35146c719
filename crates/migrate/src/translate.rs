//! Builds the API requests that recreate a Docker swarm in Swarmlite. Only nodes get new IDs.

use crate::DockerSwarm;
use docker_api::{
    GoDuration, ImportRequest, ImportedService, ImportedTask, InitRequest, Mount, Network, NetworkCreate, Service,
    ServiceSpec, SwarmSpec, Task,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The new ID of each node, by its ID in the Docker swarm.
pub type NodeIds = BTreeMap<String, String>;

/// Docker's defaults for the settings whose defaults differ in Swarmlite.
const DOCKER_HEARTBEAT: GoDuration = GoDuration(5_000_000_000);
const DOCKER_SNAPSHOT_INTERVAL: u64 = 10_000;
/// The network option in which Docker reports the VXLAN IDs that it has allocated.
const VXLAN_IDS: &str = "com.docker.network.driver.overlay.vxlanid_list";

impl DockerSwarm {
    /// Returns the settings of the new swarm. A setting of zero selects Swarmlite's default.
    pub fn settings(&self) -> SwarmSpec {
        let mut spec = self.cluster.spec.clone();
        // Reset the Raft tick settings, which Docker stores but does not use.
        (spec.raft.election_tick, spec.raft.heartbeat_tick, spec.ca_config.force_rotate) = (0, 0, 0);
        if spec.dispatcher.heartbeat_period == DOCKER_HEARTBEAT {
            spec.dispatcher.heartbeat_period = GoDuration(0);
        }
        if spec.raft.snapshot_interval == DOCKER_SNAPSHOT_INTERVAL {
            spec.raft.snapshot_interval = 0;
        }
        if self.uses_traefik() {
            spec.labels.insert(labels::ROUTE_TRAEFIK_LABELS.into(), "off".into());
        }
        spec
    }

    /// Returns the request that creates the new swarm, with the node's own addresses left unset. Old Docker swarms do
    /// not store their address pool, so Docker's default pool is used for them.
    pub fn init_request(&self) -> InitRequest {
        let (pools, size) = (&self.cluster.default_addr_pool, self.cluster.subnet_size);
        InitRequest {
            data_path_port: self.data_path_port().into(),
            default_addr_pool: Some(if pools.is_empty() { vec!["10.0.0.0/8".into()] } else { pools.clone() }),
            subnet_size: if size == 0 { 24 } else { size },
            spec: self.settings(),
            ..InitRequest::default()
        }
    }

    /// Removes the tasks of removed nodes, which Docker may list as running indefinitely. Tasks that have exited are
    /// kept, so that the new swarm does not start another task in their slots.
    pub fn remove_orphaned_tasks(&mut self) {
        let nodes: BTreeSet<&str> = self.nodes.iter().map(|node| node.id.as_str()).chain([""]).collect();
        let has_exited = |task: &Task| matches!(task.status.state.as_str(), "complete" | "failed");
        self.tasks.retain(|task| nodes.contains(task.node_id.as_str()) || has_exited(task));
    }

    /// Returns the UDP port of the overlay networks. Old swarms do not store it.
    pub(crate) fn data_path_port(&self) -> u16 {
        u16::try_from(self.cluster.data_path_port).ok().filter(|port| *port != 0).unwrap_or(4789)
    }

    /// Returns whether a task of the service may keep data on this node's disk. Returns false for a removed node.
    pub fn has_data(&self, service: &Service, node: &str) -> bool {
        let inventory = self.inventories.get(node);
        let is_local = |mount: &Mount| inventory.is_none_or(|node| !node.shared_volumes.contains(&mount.source));
        data_mounts(&service.spec).any(is_local) && self.nodes.iter().any(|known| known.id == node)
    }

    /// Returns whether the service has data on this node, or names it in a constraint.
    pub fn needs_node(&self, service: &Service, node: &str) -> bool {
        let mut constraints = service.spec.task_template.placement.iter().flat_map(|placement| &placement.constraints);
        constraints.any(|constraint| node_in_constraint(constraint).as_deref() == Some(node))
            || self.has_data(service, node) && self.last_tasks(service).iter().any(|(task, _)| task.node_id == node)
    }

    pub(crate) fn uses_traefik(&self) -> bool {
        self.services.iter().flat_map(|service| service.spec.labels.keys()).any(|key| key.starts_with("traefik."))
    }

    /// Returns the networks that must be created.
    pub fn own_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks.iter().filter(|network| !is_predefined(network))
    }

    /// Returns the requests for the networks, secrets and configs, which must precede those for the services.
    pub fn dependency_requests(&self) -> Vec<ImportRequest> {
        let new = |id: &String| ImportRequest { id: id.clone(), ..ImportRequest::default() };
        // Import the networks that have an IPv4 subnet first. The others are allocated a subnet from the pool, and
        // could otherwise take the subnet of a network that has not been imported yet.
        let (fixed, rest): (Vec<&Network>, Vec<&Network>) =
            self.own_networks().partition(|network| network.ipam.config.iter().any(|c| c.subnet.contains('.')));
        let networks = fixed.into_iter().chain(rest);
        let networks = networks.map(|n| ImportRequest { network: Some(network_spec(n)), ..new(&n.id) });
        let secrets = self.secrets.iter().map(|s| ImportRequest { secret: Some(s.spec.clone()), ..new(&s.id) });
        let configs = self.configs.iter().map(|c| ImportRequest { config: Some(c.spec.clone()), ..new(&c.id) });
        networks.chain(secrets).chain(configs).collect()
    }

    /// Returns the request for a service.
    pub fn service_request(&self, service: &Service, ids: &NodeIds) -> ImportRequest {
        let [registry_auth, previous_registry_auth] = self.logins.get(&service.id).cloned().unwrap_or_default();
        let tasks = self.last_tasks(service).into_iter().map(|(task, state)| {
            let shared = self.inventories.get(&task.node_id).into_iter().flat_map(|node| &node.shared_volumes);
            let may_mount = |name: &&String| {
                data_mounts(&service.spec).any(|mount| mount.source == **name || mount.source.contains("{{"))
            };
            ImportedTask {
                id: task.id.clone(),
                slot: task.slot,
                node_id: ids.get(&task.node_id).cloned().unwrap_or_default(),
                state: state.into(),
                non_local_volumes: shared.filter(may_mount).cloned().collect(),
            }
        });
        let volumes = self.idle_volumes(service).into_iter().filter_map(|(name, nodes)| match nodes[..] {
            [node] => Some((name.to_owned(), ids.get(node)?.clone())),
            _ => None,
        });
        let imported = ImportedService {
            spec: self.service_spec(&service.spec, ids),
            registry_auth,
            previous_spec: service.previous_spec.as_ref().map(|spec| self.service_spec(spec, ids)),
            previous_registry_auth,
            ports: service.endpoint.ports.clone(),
            tasks: tasks.collect(),
            volumes: volumes.collect(),
        };
        ImportRequest { id: service.id.clone(), service: Some(imported), ..ImportRequest::default() }
    }

    fn service_spec(&self, spec: &ServiceSpec, ids: &NodeIds) -> ServiceSpec {
        let mut spec = spec.clone();
        for attachment in spec.networks.iter_mut().chain(&mut spec.task_template.networks) {
            if let Some(network) = self.networks.iter().find(|n| n.id == attachment.target && is_predefined(n)) {
                attachment.target.clone_from(&network.name);
            }
        }
        for constraint in spec.task_template.placement.iter_mut().flat_map(|placement| &mut placement.constraints) {
            if let Some(old) = node_in_constraint(constraint)
                && let Some(new) = ids.get(&old)
            {
                *constraint = constraint.to_ascii_lowercase().replace(&old, new);
            }
        }
        spec
    }

    /// Returns the latest tasks of each slot, and the state in which to import each task. The state is `shutdown` if
    /// the slot needs a new task. If the slot has finished, the state is `complete` or `failed`.
    pub fn last_tasks<'a>(&'a self, service: &'a Service) -> Vec<(&'a Task, &'a str)> {
        let mode = &service.spec.mode;
        let iteration = service.job_status.as_ref().map(|job| job.job_iteration.index);
        let mut slots: BTreeMap<(u64, &str), Vec<&Task>> = BTreeMap::new();
        for task in self.tasks_of(service).filter(|task| task.desired_state != "remove") {
            if iteration.is_none() || task.job_iteration.as_ref().map(|version| version.index) == iteration {
                let node = if mode.global.is_some() || mode.global_job.is_some() { task.node_id.as_str() } else { "" };
                slots.entry((task.slot, node)).or_default().push(task);
            }
        }
        let mut slots: Vec<Vec<&Task>> = slots.into_values().collect();
        // Docker may still have the history of slots that the service no longer uses.
        slots.sort_by_key(|tasks| !tasks.iter().copied().any(is_live));
        let replicas = mode.replicated.as_ref().and_then(|mode| usize::try_from(mode.replicas?).ok());
        slots.truncate(replicas.unwrap_or(usize::MAX));
        let mut last = Vec::new();
        for mut tasks in slots {
            tasks.sort_by_key(|task| Reverse((is_live(task), task.created_at)));
            let has_ended = !tasks.iter().copied().any(is_live);
            match tasks[0].status.state.as_str() {
                "complete" if has_ended => last.push((tasks[0], "complete")),
                // Import earlier failed tasks too, because the restart policy counts them. Keep only the tasks from the
                // latest task's node, because the new swarm assumes that an imported task's node has the service's
                // volume data.
                "failed" if has_ended => {
                    let attempts = tasks.iter().filter(|t| t.status.state == "failed" && t.node_id == tasks[0].node_id);
                    last.extend(attempts.map(|task| (*task, "failed")));
                }
                _ => last.extend(tasks.into_iter().find(|task| has_started(task)).map(|task| (task, "shutdown"))),
            }
        }
        last
    }

    /// Locates the data of a service that has no tasks, such as one that is scaled to zero. Returns each of its local
    /// volumes with the IDs of the nodes that have that volume.
    pub(crate) fn idle_volumes<'a>(&'a self, service: &'a Service) -> Vec<(&'a str, Vec<&'a str>)> {
        let mode = &service.spec.mode;
        if mode.global.is_some() || mode.global_job.is_some() || !self.last_tasks(service).is_empty() {
            return Vec::new();
        }
        let locate = |mount: &'a Mount| {
            let nodes = self.inventories.iter().filter(|(_, node)| node.local_volumes.contains(&mount.source));
            (mount.source.as_str(), nodes.map(|(id, _)| id.as_str()).collect())
        };
        data_mounts(&service.spec).filter(|mount| mount.kind != "bind").map(locate).collect()
    }
}

/// Returns whether Docker is running the task or is about to.
pub(crate) fn is_live(task: &Task) -> bool {
    let is_terminal = model::TaskState::parse(&task.status.state).is_none_or(model::TaskState::is_terminal);
    matches!(task.desired_state.as_str(), "ready" | "running" | "complete") && !is_terminal
}

fn has_started(task: &Task) -> bool {
    let has_container = task.status.container_status.as_ref().is_some_and(|status| !status.container_id.is_empty());
    has_container && matches!(task.status.state.as_str(), "starting" | "running" | "complete" | "shutdown" | "failed")
}

/// Returns the mounts that may hold data on a node's disk: named local volumes, and writable bind mounts other than
/// sockets.
pub(crate) fn data_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.mounts).filter(|mount| {
        let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.as_ref());
        let is_local = driver.is_none_or(|driver| model::Mount::is_on_local_disk(&driver.name, &driver.options));
        match mount.kind.as_str() {
            "volume" => is_local && !mount.source.is_empty(),
            "bind" => !mount.read_only && !mount.source.ends_with(".sock"),
            _ => false,
        }
    })
}

/// Returns the ID in a constraint on `node.id`.
pub(crate) fn node_in_constraint(constraint: &str) -> Option<String> {
    let (key, value) = constraint.split_once("==").or_else(|| constraint.split_once("!="))?;
    key.trim().eq_ignore_ascii_case("node.id").then(|| value.trim().to_ascii_lowercase())
}

fn is_predefined(network: &Network) -> bool {
    matches!(network.name.as_str(), "host" | "bridge")
}

fn network_spec(network: &Network) -> NetworkCreate {
    let mut network = network.clone();
    network.options.remove(VXLAN_IDS);
    NetworkCreate {
        name: network.name,
        driver: network.driver,
        scope: network.scope,
        enable_ipv6: Some(network.enable_ipv6),
        ipam: Some(network.ipam),
        internal: network.internal,
        attachable: network.attachable,
        ingress: network.ingress,
        config_from: Some(network.config_from).filter(|from| !from.network.is_empty()),
        options: network.options,
        labels: network.labels.unwrap_or_default(),
        ..NetworkCreate::default()
    }
}
