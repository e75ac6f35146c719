//! A client for the Docker Engine that all nodes of a test cluster share.

use crate::http::{ApiClient, percent_encode};
use crate::{Outcome, image};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The environment variable that selects the engine. `cargo xtask` sets it.
pub const ENV_DOCKER_HOST: &str = "SWARMLITE_TEST_DOCKER_HOST";
/// The sockets to try if no environment variable selects an engine: the host's engine, then the engine that `cargo
/// xtask docker up` starts.
const DEFAULT_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/swarmlite-xtask/docker.sock"];
/// The label that holds a container's node ID.
pub const NODE_LABEL: &str = "com.docker.swarm.node.id";
/// The label that holds a container's task ID.
pub const TASK_LABEL: &str = "com.docker.swarm.task.id";

/// A Docker Engine.
#[derive(Debug, Clone)]
pub struct Engine {
    /// The API client.
    pub api: ApiClient,
    /// The address, in the form of the daemon's `--docker-host` flag.
    pub host: String,
}

/// A container as `GET /containers/json` lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The container ID.
    pub id: String,
    /// The name, without the leading slash.
    pub name: String,
    /// The state, such as `running`, `exited` or `created`.
    pub state: String,
    /// The labels.
    pub labels: BTreeMap<String, String>,
}

/// An unrelated container that must survive a test untouched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bystander {
    id: String,
    started_at: String,
}

// === impl Engine ===

impl Engine {
    /// Finds the engine for tests. Fails if none responds.
    pub async fn find() -> Outcome<Self> {
        let configured = std::env::var(ENV_DOCKER_HOST).or_else(|_| std::env::var("DOCKER_HOST")).ok();
        let candidates =
            configured.map_or_else(|| DEFAULT_SOCKETS.map(|path| format!("unix://{path}")).to_vec(), |host| vec![host]);
        for host in &candidates {
            if let Ok(engine) = Self::at(host).await {
                return Ok(engine);
            }
        }
        Err(format!(
            "no Docker Engine at {}: run this through `cargo xtask`, or `cargo xtask docker up` first",
            candidates.join(", ")
        ))
    }

    /// Connects to the engine at a `unix://` address. Fails if it does not respond.
    pub async fn at(host: &str) -> Outcome<Self> {
        let socket = host.strip_prefix("unix://").ok_or_else(|| format!("{host} is not a unix:// address"))?;
        let api = ApiClient::new(socket);
        api.get("/_ping").await.map_err(|error| format!("no Docker Engine at {host}: {error}"))?;
        Ok(Self { api, host: host.to_string() })
    }

    /// Imports the test images if they are missing.
    pub async fn with_images(self) -> Outcome<Self> {
        image::ensure(&self.api).await?;
        Ok(self)
    }

    /// Lists all containers, running or not, that have a label (`KEY` or `KEY=VALUE`).
    pub async fn containers(&self, label: &str) -> Outcome<Vec<Container>> {
        let filters = percent_encode(&json!({ "label": [label] }).to_string());
        let list = self.api.get(&format!("/containers/json?all=true&filters={filters}")).await?;
        Ok(list.as_array().into_iter().flatten().map(Container::from_json).collect())
    }

    /// Lists all containers of these nodes.
    pub async fn containers_of(&self, nodes: &[String]) -> Outcome<Vec<Container>> {
        let mut all = self.containers(NODE_LABEL).await?;
        all.retain(|container| container.labels.get(NODE_LABEL).is_some_and(|node| nodes.contains(node)));
        Ok(all)
    }

    /// Kills a node's running containers to simulate a host failure. Returns the number of containers.
    pub async fn kill_containers_of(&self, node: &str) -> Outcome<usize> {
        let mut running = self.containers_of(&[node.to_string()]).await?;
        running.retain(|container| container.state == "running");
        for container in &running {
            // The container may have exited already.
            let _ = self.api.post(&format!("/containers/{}/kill", container.id), &Value::Null).await;
        }
        Ok(running.len())
    }

    /// Removes containers, running or not.
    pub async fn remove(&self, containers: &[Container]) -> Outcome<()> {
        for container in containers {
            match self.api.delete(&format!("/containers/{}?force=true&v=true", container.id)).await {
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Starts two unrelated containers: a standalone one that is named like a task's container, and one that belongs to
    /// another swarm.
    pub async fn start_bystanders(&self, tag: &str) -> Outcome<Vec<Bystander>> {
        let other_swarm = json!({ NODE_LABEL: "another-swarms-node-00000", TASK_LABEL: "another-swarms-task-00000", "com.docker.swarm.service.name": "web" });
        let mut bystanders = Vec::new();
        for (name, labels) in [(format!("web.1.{tag}"), json!({})), (format!("web.2.{tag}"), other_swarm)] {
            let create = json!({ "Image": image::WEB_1, "Cmd": ["sleep"], "Labels": labels });
            let created = self.api.post(&format!("/containers/create?name={name}"), &create).await?;
            let id = created["Id"].as_str().unwrap_or_default().to_string();
            self.api.post(&format!("/containers/{id}/start"), &Value::Null).await?;
            bystanders.push(self.inspect_bystander(&id).await?);
        }
        Ok(bystanders)
    }

    async fn inspect_bystander(&self, id: &str) -> Outcome<Bystander> {
        let inspected = self.api.get(&format!("/containers/{id}/json")).await?;
        if inspected["State"]["Running"] != true {
            return Err(format!("the unrelated container {id} is no longer running: {}", inspected["State"]));
        }
        Ok(Bystander {
            id: id.to_string(),
            started_at: inspected["State"]["StartedAt"].as_str().unwrap_or_default().to_string(),
        })
    }

    /// Checks that the bystanders are still running and were not restarted.
    pub async fn check_untouched(&self, bystanders: &[Bystander]) -> Outcome<()> {
        for bystander in bystanders {
            let now = self.inspect_bystander(&bystander.id).await?;
            if now != *bystander {
                return Err(format!("an unrelated container was restarted: {bystander:?} is now {now:?}"));
            }
        }
        Ok(())
    }

    /// Returns a container's start time.
    pub async fn started_at(&self, id: &str) -> Outcome<String> {
        let inspected = self.api.get(&format!("/containers/{id}/json")).await?;
        Ok(inspected["State"]["StartedAt"].as_str().unwrap_or_default().to_string())
    }
}

// === impl Container ===

impl Container {
    fn from_json(value: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let labels = value["Labels"].as_object().into_iter().flatten().map(|(key, value)| (key.clone(), text(value)));
        Self {
            id: text(&value["Id"]),
            name: text(&value["Names"][0]).trim_start_matches('/').to_string(),
            state: text(&value["State"]),
            labels: labels.collect(),
        }
    }

    /// Returns the ID of the container's task. The name has it, because a task can resume an earlier task's container.
    pub fn task(&self) -> &str {
        let Some(creator) = self.labels.get(TASK_LABEL) else { return "" };
        self.name.rsplit_once('.').map(|(_, id)| id).filter(|id| id.len() == creator.len()).unwrap_or(creator)
    }
}

// === impl Bystander ===

impl Bystander {
    /// Returns the container ID.
    pub fn id(&self) -> &str {
        &self.id
    }
}
