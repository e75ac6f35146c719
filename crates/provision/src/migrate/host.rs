//! Runs migration steps on a host, locally or over SSH. A step is a shell function in `steps.sh`. This module also uses
//! steps to read a Docker swarm's state from the Engine API and the Raft log.

use crate::machine::{COMMON, Machine};
use base64::Engine as _;
use deploy::CommandError;
use docker_api::client::escape;
use docker_api::{Network, Service, SwarmInfo};
use migrate::{Container, DataKeys, DockerSwarm, Inventory, ReadError, raft};
use seal::Key;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const STEPS: &str = include_str!("steps.sh");
/// The number of bytes that one `read` step reads from a file.
const BLOCK_BYTES: usize = 4 << 20;
/// The size limit for reading one of Docker's state files, or a file that the migration wrote.
pub(super) const MAX_FILE_BYTES: usize = 1 << 30;
/// The number of consecutive zero bytes that mark the rest of a Raft log segment as unused. The used part is encrypted,
/// so it never contains this many zeros in a row.
const UNUSED_BYTES: usize = 4096;
/// The timeout for a step on this machine.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// A machine with a Docker Engine.
#[derive(Clone, Copy)]
pub(super) enum Host<'a> {
    /// The machine on which the command runs. Local steps receive no standard input.
    Local,
    /// A machine that is reached over SSH.
    Remote(&'a Machine),
}

/// The response to `GET /info`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct EngineInfo {
    docker_root_dir: String,
    pub(super) swarm: SwarmInfo,
}

impl EngineInfo {
    /// Returns the directory of the engine's swarm state.
    pub(super) fn state_directory(&self) -> String {
        format!("{}/swarm", self.docker_root_dir)
    }
}

impl Host<'_> {
    fn error(self, reason: String) -> CommandError {
        match self {
            Host::Local => CommandError::text(reason),
            Host::Remote(machine) => machine.error(reason),
        }
    }

    /// Runs a step, and returns its output. An error message starts with "failed to" followed by `purpose`.
    pub(super) async fn step(self, purpose: &str, arguments: &[&str], input: &[u8]) -> Result<String, CommandError> {
        if let Host::Remote(machine) = self {
            return machine.run(purpose, STEPS, arguments, input).await;
        }
        let mut shell = tokio::process::Command::new("sh");
        shell.arg("-c").arg(format!("{COMMON}{STEPS}")).arg("sh").args(arguments);
        let output = shell.stdin(std::process::Stdio::null()).kill_on_drop(true).output();
        let reason = match tokio::time::timeout(LOCAL_TIMEOUT, output).await {
            Ok(Ok(output)) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).into()),
            Ok(Ok(output)) => format!("{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status),
            Ok(Err(error)) => format!("cannot run sh: {error}"),
            Err(_) => format!("timed out after {LOCAL_TIMEOUT:?}"),
        };
        Err(self.error(format!("failed to {purpose}: {reason}")))
    }

    /// Sends a request to the engine.
    pub(super) async fn get<T: DeserializeOwned>(self, path: &str) -> Result<T, CommandError> {
        self.find(path).await?.ok_or_else(|| self.error(format!("Docker Engine has no {path} API: upgrade it")))
    }

    /// Like `get`, for an object that may not exist.
    async fn find<T: DeserializeOwned>(self, path: &str) -> Result<Option<T>, CommandError> {
        self.request(path).await?.map_err(|reason| self.error(format!("GET {path} failed on Docker Engine: {reason}")))
    }

    /// Like `find`, but separates two kinds of failure. The outer error means that the step failed. The inner error
    /// means that the engine sent an error or an invalid response.
    pub(super) async fn request<T: DeserializeOwned>(
        self,
        path: &str,
    ) -> Result<Result<Option<T>, String>, CommandError> {
        let response = self.step("query Docker Engine", &["get", path], b"").await?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        Ok(match head.split(' ').nth(1) {
            Some("200") => serde_json::from_slice(body.as_bytes()).map(Some).map_err(|error| error.to_string()),
            Some("404") => Ok(None),
            _ => Err(serde_json::from_str::<Value>(body).map_or("no response".into(), |error| text(&error["message"]))),
        })
    }

    /// Returns a file's content, which is empty if the file does not exist.
    pub(super) async fn read(self, path: &str) -> Result<Vec<u8>, CommandError> {
        let (purpose, size, mut content) = (format!("read {path}"), BLOCK_BYTES.to_string(), Vec::new());
        for index in 0..MAX_FILE_BYTES / BLOCK_BYTES {
            let block = self.step(&purpose, &["read", path, &size, &index.to_string()], b"").await?;
            let block = base64::engine::general_purpose::STANDARD.decode(block);
            let block = block.map_err(|_| self.error(format!("failed to {purpose}: the transfer was incomplete")))?;
            content.extend_from_slice(&block);
            if block.len() < BLOCK_BYTES || block.ends_with(&[0; UNUSED_BYTES]) {
                return Ok(content);
            }
        }
        Err(self.error(format!("failed to {purpose}: it exceeds Swarmlite's limit of {} MiB", MAX_FILE_BYTES >> 20)))
    }

    /// Returns the engine's description, or fails if it is not a working manager.
    pub(super) async fn manager_info(self) -> Result<EngineInfo, CommandError> {
        let info: EngineInfo = self.get("/info").await?;
        let problem = match info.swarm.local_node_state.as_str() {
            "active" if info.swarm.control_available => return Ok(info),
            "active" => "Docker Engine is a worker: use a manager".into(),
            "inactive" if matches!(self, Host::Local) => {
                "Docker Engine is not in a swarm: run the command on a manager of the Docker swarm".into()
            }
            "inactive" => "Docker Engine is not in a swarm: use a manager of the Docker swarm, or the manager on \
                           which an earlier migration started"
                .into(),
            "locked" => "the Docker swarm is locked: run `docker swarm unlock` first".into(),
            state => format!("the swarm state of Docker Engine is {state:?}: see `docker info`"),
        };
        Err(self.error(problem))
    }

    /// Reads the swarm that this machine manages. `directory` is its state directory.
    pub(super) async fn read_swarm(
        self,
        directory: &str,
        unlock_key: Option<&Key>,
    ) -> Result<DockerSwarm, CommandError> {
        let mut swarm = DockerSwarm {
            cluster: self.get("/swarm").await?,
            nodes: self.get("/nodes").await?,
            networks: self.get("/networks").await?,
            secrets: self.get("/secrets").await?,
            configs: self.get("/configs").await?,
            services: self.get("/services").await?,
            tasks: self.get("/tasks").await?,
            ..DockerSwarm::default()
        };
        swarm.remove_orphaned_tasks();
        let plugins = format!("/services?filters={}", escape(r#"{"runtime":{"plugin":true}}"#));
        swarm.services.extend(self.get::<Vec<Service>>(&plugins).await?);
        swarm.services.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        swarm.services.dedup_by(|a, b| a.id == b.id);
        swarm.nodes.sort_by(|a, b| a.description.hostname.cmp(&b.description.hostname));
        swarm.networks.retain(|network| network.scope == "swarm");
        // Services refer to the `host` and `bridge` networks by swarm-scoped IDs. The network list omits these IDs, so
        // look them up individually.
        let specs = swarm.services.iter().flat_map(|service| service.previous_spec.iter().chain([&service.spec]));
        let attachments = specs.flat_map(|spec| spec.networks.iter().chain(&spec.task_template.networks));
        for id in attachments.map(|attachment| &attachment.target).collect::<BTreeSet<_>>() {
            if swarm.networks.iter().all(|network| network.id != *id) {
                swarm.networks.extend(self.find::<Network>(&format!("/networks/{}", escape(id))).await?);
            }
        }

        let mut found = self.read_credentials(directory, unlock_key).await?;
        let missing = |kind: &str, name: &str| {
            self.error(format!(
                "cannot read {kind} {name} from this Docker manager's Raft log, which may be out of date: try again, \
                 or migrate from the Docker swarm's leader"
            ))
        };
        for secret in &mut swarm.secrets {
            secret.spec.data = found.secrets.remove(&secret.id).ok_or_else(|| missing("secret", &secret.spec.name))?;
        }
        for service in &swarm.services {
            let logins = found.logins.remove(&service.id).ok_or_else(|| missing("service", &service.spec.name))?;
            swarm.logins.insert(service.id.clone(), logins);
        }
        Ok(swarm)
    }

    async fn read_credentials(
        self,
        directory: &str,
        unlock_key: Option<&Key>,
    ) -> Result<raft::Credentials, CommandError> {
        let unreadable = |path: &str, error: ReadError| {
            let advice = if error == ReadError::UnsupportedCipher { "" } else { "; try again, or use another manager" };
            let key = if error == ReadError::WrongKey { " with the key in Docker's swarm-node.key" } else { "" };
            self.error(format!("cannot read {path}{key}: {error}{advice}"))
        };
        let headers = self.step("read Docker's Raft encryption keys", &["data_keys", directory], b"").await?;
        let mut reader = raft::Reader::new(DataKeys::parse(&headers, unlock_key).map_err(|error| match error {
            ReadError::WrongKey => self.error("the unlock key is wrong: see `docker swarm unlock-key`".into()),
            _ => unreadable("swarm-node.key", error),
        })?);
        let [snapshots, log] = ["snap", "wal"].map(|kind| format!("{directory}/raft/{kind}-v3-encrypted"));
        let names = self.step("list the Raft snapshots", &["list", &snapshots], b"").await?;
        if let Some(newest) = names.lines().rfind(|name| name.ends_with(".snap")) {
            let path = format!("{snapshots}/{newest}");
            reader.read_snapshot(&self.read(&path).await?).map_err(|error| unreadable(&path, error))?;
        }
        let names = self.step("list the Raft log", &["list", &log], b"").await?;
        let names: Vec<&str> = names.lines().filter(|name| name.ends_with(".wal")).collect();
        for name in reader.needed_segments(&names) {
            let (path, is_last) = (format!("{log}/{name}"), names.last() == Some(name));
            reader.read_segment(&self.read(&path).await?, is_last).map_err(|error| unreadable(&path, error))?;
        }
        Ok(reader.finish())
    }

    /// Reads the engine's volumes, networks, images and containers, and the firewall.
    pub(super) async fn inventory(self) -> Result<Inventory, CommandError> {
        let (volumes, containers): (Value, Value) =
            (self.get("/volumes").await?, self.get("/containers/json?all=1").await?);
        let is_stopped =
            |container: &&Value| !matches!(container["State"].as_str(), Some("running" | "paused" | "restarting"));
        let (mut inventory, mut anonymous) = (Inventory::default(), BTreeMap::new());
        for volume in items(&volumes["Volumes"]) {
            let name = text(&volume["Name"]);
            if name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                anonymous.insert(name, text(&volume["Mountpoint"]));
            } else {
                let options = serde_json::from_value(volume["Options"].clone()).unwrap_or_default();
                inventory.add_volume(name, &text(&volume["Driver"]), &options);
            }
        }
        let networks: Value = self.get("/networks").await?;
        inventory.local_networks =
            items(&networks).filter(|n| n["Scope"] == "local").map(|n| text(&n["Name"])).collect();
        let gateway = items(&networks).filter(|network| network["Name"] == migrate::GATEWAY_BRIDGE);
        inventory.gateway_subnets =
            gateway.flat_map(|n| items(&n["IPAM"]["Config"])).map(|c| text(&c["Subnet"])).collect();
        inventory.firewall = Some(self.step("read the firewall", &["firewall"], b"").await?).filter(|t| !t.is_empty());
        for image in items(&self.get("/images/json").await?) {
            items(&image["RepoTags"]).for_each(|tag| inventory.add_image_tag(&text(tag), text(&image["Id"])));
        }
        let directory = |mount: &Value| anonymous.get(mount["Name"].as_str()?).map(|path| format!("{path}\n"));
        let running = items(&containers).filter(|container| !is_stopped(container));
        let mounted: String = running.flat_map(|c| items(&c["Mounts"])).filter_map(directory).collect();
        let with_files = self.step("inspect the anonymous volumes", &["with_files"], mounted.as_bytes()).await?;
        for container in items(&containers) {
            let has_files = |mount: &&Value| directory(mount).is_some_and(|line| with_files.contains(&line));
            let mounts = items(&container["Mounts"]).filter(has_files);
            let networks = container["NetworkSettings"]["Networks"].as_object();
            let found = Container {
                name: text(&container["Names"][0]).trim_start_matches('/').into(),
                service: container["Labels"]["com.docker.swarm.service.name"].as_str().map(Into::into),
                networks: networks.into_iter().flat_map(|networks| networks.keys().cloned()).collect(),
                anonymous_volumes: mounts.map(|mount| (text(&mount["Destination"]), text(&mount["Name"]))).collect(),
                mounts_engine_socket: items(&container["Mounts"])
                    .any(|m| text(&m["Source"]).ends_with("/run/docker.sock")),
            };
            if !is_stopped(&container) {
                let task = container["Labels"]["com.docker.swarm.task.id"].as_str();
                inventory.task_images.extend(task.map(|task| (task.to_owned(), text(&container["ImageID"]))));
                inventory.containers.push(found);
            } else if found.service.is_none() {
                inventory.stopped_containers.push(found);
            }
        }
        Ok(inventory)
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
