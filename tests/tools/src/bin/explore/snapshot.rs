//! A snapshot of the state that the swarm's API and the engines report.

use crate::neighbors::is_foreign;
use crate::swarm::Swarm;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use swarmlite_tests::external_client::fetch;
use swarmlite_tests::{ApiClient, Outcome};

/// Shorter than the default, so that a request that was lost in an election is repeated soon.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The volume in which an engine keeps the data of deleted volumes.
const RETIRED_VOLUME: &str = "swarmlite-retired";

pub(crate) struct Snapshot {
    /// In the order of the cluster's nodes.
    pub(crate) nodes: Vec<Node>,
    pub(crate) services: Vec<Service>,
    pub(crate) volumes: Vec<Value>,
    pub(crate) operations: Vec<Value>,
    pub(crate) routes: Vec<Value>,
    pub(crate) alerts: Vec<Value>,
    pub(crate) copies: Vec<Value>,
    /// A text for each network, secret and config that changes with it, by a name such as `secret shop_key`.
    pub(crate) objects: BTreeMap<String, String>,
}

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) is_ready: bool,
    pub(crate) json: Value,
    /// `None` if the engine is embedded, or if a fault keeps it from responding.
    pub(crate) engine: Option<Engine>,
}

/// The objects of an engine, without those of other software and [`RETIRED_VOLUME`].
pub(crate) struct Engine {
    pub(crate) containers: Vec<Container>,
    pub(crate) volumes: BTreeSet<String>,
}

pub(crate) struct Container {
    pub(crate) node: usize,
    pub(crate) name: String,
    /// The ID of its task, or empty.
    pub(crate) task: String,
    pub(crate) is_running: bool,
    pub(crate) json: Value,
}

pub(crate) struct Service {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) stack: String,
    pub(crate) is_in_copy: bool,
    pub(crate) tasks: Vec<Task>,
    pub(crate) json: Value,
}

pub(crate) struct Task {
    pub(crate) id: String,
    pub(crate) slot: u64,
    pub(crate) node: Option<usize>,
    pub(crate) state: String,
    /// Whether the swarm wants the task to run, now or after a delay.
    pub(crate) is_wanted: bool,
    pub(crate) json: Value,
}

/// Returns the entries of a JSON array. Any other value has none.
pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the content of a JSON string. Any other value is empty.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the value of an environment variable in a task's spec.
pub(crate) fn variable<'a>(spec: &'a Value, name: &str) -> &'a str {
    let mut variables = items(&spec["ContainerSpec"]["Env"]).filter_map(|entry| text(entry).split_once('='));
    variables.find(|(found, _)| *found == name).unwrap_or_default().1
}

/// Returns the memory that a task's spec reserves.
pub(crate) fn reservation(spec: &Value) -> u64 {
    spec["Resources"]["Reservations"]["MemoryBytes"].as_u64().unwrap_or_default()
}

async fn list(api: &ApiClient, path: &str) -> Outcome<Vec<Value>> {
    let response = api.get(path).await.map_err(|error| format!("GET {path}: {error}"))?;
    Ok(items(response.get("Alerts").or(response.get("Volumes")).unwrap_or(&response)).cloned().collect())
}

// === impl Snapshot ===

impl Snapshot {
    pub(crate) async fn take(swarm: &Swarm) -> Outcome<Self> {
        let api = swarm.manager(0).api().with_timeout(REQUEST_TIMEOUT);
        let (listed, ids) = (list(&api, "/nodes").await?, swarm.cluster.ids());
        let (services, tasks) = (list(&api, "/services").await?, list(&api, "/tasks").await?);
        let copies = list(&api, "/swarmlite/stack-copies").await?;
        let mut nodes = Vec::new();
        for (index, id) in ids.iter().enumerate() {
            let json = listed.iter().find(|node| node["ID"] == **id).cloned().unwrap_or_default();
            let engine = match swarm.engine(index) {
                Some(api) => Some(Engine::read(index, &api.with_timeout(REQUEST_TIMEOUT)).await?),
                None => None,
            };
            nodes.push(Node { name: swarm.name(index), is_ready: json["Status"]["State"] == "ready", json, engine });
        }
        let services = services.into_iter().map(|json| {
            let stack = text(&json["Spec"]["Labels"]["com.docker.stack.namespace"]).to_owned();
            Service {
                id: text(&json["ID"]).into(),
                name: text(&json["Spec"]["Name"]).into(),
                is_in_copy: copies.iter().any(|copy| copy["Name"] == stack),
                stack,
                tasks: tasks
                    .iter()
                    .filter(|task| task["ServiceID"] == json["ID"])
                    .map(|t| Task::new(t, &ids))
                    .collect(),
                json,
            }
        });
        let mut objects = BTreeMap::new();
        for kind in ["network", "secret", "config"] {
            for object in list(&api, &format!("/{kind}s")).await?.iter().filter(|object| object["Scope"] != "local") {
                let name = text(object.get("Name").unwrap_or(&object["Spec"]["Name"]));
                // The swarm stores a certificate whenever its order ends.
                if kind == "secret" && name.starts_with("certificate.") {
                    continue;
                }
                // A secret's spec omits its data, so only the version shows an update in place.
                let version = if kind == "secret" { &object["Version"] } else { &Value::Null };
                let content = object.get("Spec").unwrap_or(&object["Id"]);
                objects.insert(format!("{kind} {name}"), format!("{content} {version}"));
            }
        }
        Ok(Self {
            nodes,
            services: services.collect(),
            volumes: list(&api, "/swarmlite/volumes").await?,
            operations: list(&api, "/swarmlite/volume-operations").await?,
            routes: list(&api, "/swarmlite/routes").await?,
            alerts: list(&api, "/swarmlite/alerts").await?,
            copies,
            objects,
        })
    }

    pub(crate) fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }

    pub(crate) fn services_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Service> {
        self.services.iter().filter(move |service| service.stack == stack)
    }

    pub(crate) fn volume(&self, name: &str) -> Option<&Value> {
        self.volumes.iter().find(|volume| volume["Name"] == name)
    }

    /// Returns the index of the node that a volume's copy or another object refers to.
    pub(crate) fn node_index(&self, id: &Value) -> Option<usize> {
        self.nodes.iter().position(|node| node.json["ID"] == *id)
    }

    pub(crate) fn containers(&self) -> impl Iterator<Item = &Container> {
        self.nodes.iter().flat_map(|node| &node.engine).flat_map(|engine| &engine.containers)
    }

    /// Returns the running containers of a service's wanted tasks.
    pub(crate) fn instances<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = (&'a Task, &'a Container)> {
        let container = |task: &'a Task| self.containers().find(|found| found.is_running && found.task == task.id);
        service.running().filter_map(move |task| Some((task, container(task)?)))
    }

    /// Returns the tasks of a service that run on a node without a fault, according to the API or the engine.
    pub(crate) fn live_tasks<'a>(&'a self, service: &'a Service, swarm: &'a Swarm) -> impl Iterator<Item = &'a Task> {
        let tasks = service.tasks.iter().filter(|task| task.node.is_some_and(|node| !swarm.is_faulty(node)));
        tasks.filter(|task| task.state == "running" || self.containers().any(|c| c.is_running && c.task == task.id))
    }

    /// Returns whether a stack is a copy from `ExpiringCopy`, as opposed to one that outlasts the scenario.
    pub(crate) fn expires_soon(&self, stack: &str) -> bool {
        // The times are in RFC 3339. Only a short period leaves the creation and the expiry less than an hour apart.
        let minute = |time: &Value| {
            let field = |range| text(time).get(range).and_then(|digits: &str| digits.parse::<i64>().ok());
            Some(field(11..13)? * 60 + field(14..16)?)
        };
        let period = |copy: &Value| Some((minute(&copy["ExpiresAt"])? - minute(&copy["CreatedAt"])?).rem_euclid(1440));
        // Not every release reports the time limit itself.
        let is_short = |copy: &Value| match copy["TTL"].as_u64() {
            Some(nanos) => Duration::from_nanos(nanos) < Duration::from_hours(1),
            None => period(copy).is_some_and(|minutes| minutes < 59),
        };
        self.copies.iter().any(|copy| copy["Name"] == stack && is_short(copy))
    }

    /// Returns whether an alert names a node, service or volume.
    pub(crate) fn has_alert_for(&self, name: &str) -> bool {
        let names = |alert: &Value| alert["Subject"] == name || text(&alert["Message"]).contains(name);
        // This kind lasts for an hour after a restore or a clone, and explains no later fault.
        let mut alerts = self.alerts.iter().filter(|alert| alert["Kind"] != "state-mismatch");
        alerts.any(|alert| alert["State"] != "recovering" && names(alert))
    }

    /// Returns the configuration that commands change, by object. Autoscaling changes only the number of replicas.
    pub(crate) fn configuration(&self) -> BTreeMap<String, String> {
        let services = self.services.iter().map(|service| {
            let mut spec = service.json["Spec"].clone();
            if service.is_autoscaled() {
                spec["Mode"] = Value::Null;
            }
            (format!("service {}", service.name), spec.to_string())
        });
        let nodes = self.nodes.iter().map(|node| (format!("node {}", node.name), node.json["Spec"].to_string()));
        let stopped = self.services.iter().filter(|service| service.is_stopped());
        let stops = stopped.map(|service| (format!("the stop of {}", service.name), String::new()));
        services.chain(stops).chain(nodes).chain(self.objects.clone()).collect()
    }

    /// Returns a line for each part of the state that changes while the swarm is busy.
    pub(crate) fn activity(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        lines.extend(self.nodes.iter().map(|node| format!("{} {}", node.name, node.json["Status"])));
        lines.extend(
            self.operations.iter().map(|found| format!("{} {} {}", found["Kind"], found["ID"], found["Phase"])),
        );
        lines.extend(self.copies.iter().map(|copy| format!("copy {} {}", copy["Name"], copy["Phase"])));
        for service in self.services.iter().filter(|service| !service.is_scheduled()) {
            lines.insert(format!("{} {} {}", service.name, service.json["Spec"]["Mode"], service.json["UpdateStatus"]));
            lines.extend(service.tasks.iter().map(|task| task.describe(service)));
        }
        lines
    }

    /// Like `activity`, but without retries. They do not slow down while a deployment is undecided.
    pub(crate) fn activity_without_retries(&self) -> BTreeSet<String> {
        let retries = self.services.iter().flat_map(|service| service.retries().map(|task| task.describe(service)));
        &self.activity() - &retries.collect()
    }
}

// === impl Engine ===

impl Engine {
    async fn read(node: usize, api: &ApiClient) -> Outcome<Self> {
        let containers = list(api, "/containers/json?all=1").await?;
        let containers = containers.into_iter().filter(|json| !is_foreign(json)).map(|json| Container {
            node,
            name: text(&json["Names"][0]).trim_start_matches('/').into(),
            task: text(&json["Labels"]["com.docker.swarm.task.id"]).into(),
            is_running: json["State"] == "running",
            json,
        });
        let volumes = list(api, "/volumes").await?;
        Ok(Self {
            containers: containers.collect(),
            volumes: volumes
                .iter()
                .filter(|v| !is_foreign(v) && v["Name"] != RETIRED_VOLUME)
                .map(|v| text(&v["Name"]).into())
                .collect(),
        })
    }
}

// === impl Container ===

impl Container {
    /// Returns whether the container only protects a volume from pruning.
    pub(crate) fn is_keeper(&self) -> bool {
        self.json["Labels"].get("com.swarmlite.keeps-volume").is_some()
    }

    /// Sends a request to the application, from inside the container's network namespace.
    pub(crate) async fn request(&self, swarm: &Swarm, path: &str) -> Outcome<String> {
        let engine = swarm.cluster.private_engines.get(self.node).ok_or("the container is only simulated")?;
        let inspected = engine.api().get(&format!("/containers/{}/json", text(&self.json["Id"]))).await?;
        // The container's process ID is valid only in the `/proc` of its host.
        let namespace = format!("/proc/{}/root/proc/{}/ns/net", engine.dockerd_pid()?, inspected["State"]["Pid"]);
        let response = fetch(namespace.into(), SocketAddr::from(([127, 0, 0, 1], 80)), path).await;
        response.map_err(|error| format!("GET {path} in {}: {error}", self.name))
    }
}

// === impl Node ===

impl Node {
    /// Returns whether the node can get new tasks.
    pub(crate) fn is_available(&self) -> bool {
        self.is_ready && self.json["Spec"]["Availability"] == "active"
    }
}

// === impl Service ===

impl Service {
    pub(crate) fn label(&self, name: &str) -> &str {
        text(&self.json["Spec"]["Labels"][name])
    }

    pub(crate) fn template(&self) -> &Value {
        &self.json["Spec"]["TaskTemplate"]
    }

    /// Returns the name in the Compose file.
    pub(crate) fn short_name(&self) -> &str {
        self.name.rsplit('_').next().unwrap_or_default()
    }

    /// Returns the desired number of replicas, unless the service is global or a job.
    pub(crate) fn replicas(&self) -> Option<u64> {
        self.json["Spec"]["Mode"]["Replicated"]["Replicas"].as_u64()
    }

    pub(crate) fn is_job(&self) -> bool {
        self.json["Spec"]["Mode"].get("ReplicatedJob").is_some()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.json["Stopped"] == true
    }

    pub(crate) fn is_scheduled(&self) -> bool {
        !self.label("swarmlite.cron.schedule").is_empty()
    }

    pub(crate) fn is_autoscaled(&self) -> bool {
        !self.label("swarmlite.autoscale").is_empty()
    }

    pub(crate) fn can_sleep(&self) -> bool {
        self.label("swarmlite.autoscale").contains("min=0")
    }

    pub(crate) fn update_state(&self) -> &str {
        text(&self.json["UpdateStatus"]["State"])
    }

    pub(crate) fn is_updating(&self) -> bool {
        ["updating", "rollback_started"].contains(&self.update_state())
    }

    /// Returns whether no update is in progress or paused.
    pub(crate) fn is_up_to_date(&self) -> bool {
        ["", "completed", "rollback_completed"].contains(&self.update_state())
    }

    /// Returns whether the service has a release that fails on purpose, or its last update was to or from one.
    pub(crate) fn has_broken_release(&self) -> bool {
        let previous = Some(&self.json["PreviousSpec"]["TaskTemplate"]).filter(|_| self.update_state() != "completed");
        let specs = self.tasks.iter().filter(|task| !task.has_ended()).map(|task| &task.json["Spec"]);
        specs.chain([self.template()]).chain(previous).any(|spec| variable(spec, "BEHAVIOR").contains("broken"))
    }

    pub(crate) fn reservation(&self) -> u64 {
        reservation(self.template())
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| task.is_wanted && task.state == "running")
    }

    /// Returns the state that the wanted tasks should reach. Those of a stopped service only keep its places.
    fn target_state(&self) -> &str {
        if self.is_stopped() { "ready" } else { "running" }
    }

    /// Returns the wanted tasks that have reached their state.
    pub(crate) fn settled(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| task.is_wanted && task.state == self.target_state())
    }

    /// Returns the wanted tasks that have yet to reach their state.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| task.is_wanted && task.state != self.target_state() && !task.has_ended())
    }

    /// Returns the tasks of the slots in which nothing runs, and whose last attempt a node has rejected.
    pub(crate) fn retries(&self) -> impl Iterator<Item = &Task> {
        let is_global = self.replicas().is_none() && !self.is_job();
        self.tasks.iter().filter(move |task| {
            let slot =
                self.tasks.iter().filter(|other| other.slot == task.slot && (!is_global || other.node == task.node));
            let attempts = slot.filter(|other| other.has_ended() || other.state == "running");
            let last = attempts.max_by_key(|other| (!other.has_ended(), other.json["Version"]["Index"].as_u64()));
            last.is_some_and(|last| last.state == "rejected")
        })
    }

    /// Returns the names of the volumes that a slot mounts.
    pub(crate) fn volumes(&self, slot: u64) -> Vec<String> {
        let mounts = items(&self.template()["ContainerSpec"]["Mounts"]).filter(|mount| mount["Type"] == "volume");
        mounts.map(|mount| text(&mount["Source"]).replace("{{.Task.Slot}}", &slot.to_string())).collect()
    }
}

// === impl Task ===

impl Task {
    fn new(json: &Value, node_ids: &[String]) -> Self {
        Self {
            id: text(&json["ID"]).into(),
            slot: json["Slot"].as_u64().unwrap_or_default(),
            node: node_ids.iter().position(|id| json["NodeID"] == **id),
            state: text(&json["Status"]["State"]).into(),
            is_wanted: ["ready", "running", "complete"].contains(&text(&json["DesiredState"])),
            json: json.clone(),
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        ["complete", "shutdown", "failed", "rejected", "remove", "orphaned"].contains(&self.state.as_str())
    }

    pub(crate) fn describe(&self, service: &Service) -> String {
        let (status, node) = (&self.json["Status"], self.node.map_or("no node".into(), |n| format!("node {}", n + 1)));
        format!(
            "{}.{} ({}, on {node}) is {} and should be {}: {} {}",
            service.name,
            self.slot,
            self.id,
            self.state,
            text(&self.json["DesiredState"]),
            text(&status["Message"]),
            text(&status["Err"])
        )
    }
}
