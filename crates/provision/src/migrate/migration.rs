//! The state of a migration from Docker Swarm: the SSH connections to the nodes, and a stored [`Record`] for resuming
//! or undoing the migration. The work on each node is done by *steps*, which are shell functions in `steps.sh`.
//!
//! The record is stored on the manager that the user named, so the user can resume the migration from any computer.
//! With autolock, the record is encrypted with the swarm's unlock key, like Docker's own state. Without autolock, it is
//! encrypted with a key that is stored in the same directory.

use super::host::Host;
use super::{Options, ask_unlock_key, destination, find_docker_node};
use crate::context::Context;
use crate::error::with_advice;
use crate::machine::{Machine, parallel_logins, run_all};
use deploy::CommandError;
use docker_api::{ClusterInfo, Node, SecretOrConfig, Service, SwarmInfo};
use migrate::DockerSwarm;
use seal::{Key, KeyFormat};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The directory for the migration's files on each node (`$saved` in `steps.sh`).
pub(super) const DIRECTORY: &str = "/var/lib/swarmlite-migration";
/// The limit on nodes. Each has an open SSH connection, and all of them switch to Swarmlite at the same time.
pub(super) const MAX_NODES: usize = 100;

/// The progress of a migration. Each phase is recorded before the migration makes any change in that phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Phase {
    /// Docker runs the services, but its nodes may be paused.
    Preparing,
    /// Every node has saved a copy of its Docker swarm state, and may have left the Docker swarm.
    Switching,
    /// Swarmlite has all services.
    Done,
    /// An undo has begun. Each node is leaving its current swarm, whether Swarmlite's or Docker's.
    Undoing,
    /// Docker Engine is restarting on each node from the saved copy of its state.
    Restoring,
    /// Docker runs the services again, and only the cleanup remains.
    Restored,
}

/// The stored part of a migration.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// The swarm, with the availability that its nodes had before they were paused.
    pub(super) swarm: DockerSwarm,
    /// The nodes, beginning with the manager that stores the record.
    pub(super) members: Vec<Member>,
}

/// A node of the Docker swarm, and its local settings.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) destination: String,
    pub(super) state_directory: String,
    pub(super) advertise_addr: String,
    pub(super) listen_addr: String,
    pub(super) data_path_addr: String,
}

/// A migration with open connections to all nodes.
pub(super) struct Migration {
    pub(super) record: Record,
    /// The machines, in the order of the record's members.
    machines: Vec<Machine>,
    key: Key,
}

impl Phase {
    /// Returns the phase of the migration that this manager has started, if there is one.
    pub(super) async fn read(manager: &Machine) -> Result<Option<Phase>, CommandError> {
        let content = Host::Remote(manager).read(&format!("{DIRECTORY}/phase")).await?;
        let phase = (!content.is_empty()).then(|| serde_json::from_slice(&content)).transpose();
        phase.map_err(|_| {
            manager
                .error(format!("cannot parse {DIRECTORY}/phase: use the Swarmlite release that started the migration"))
        })
    }
}

impl Migration {
    /// Reads the record from the manager, and connects to the other nodes.
    pub(super) async fn load(
        ctx: &dyn Context,
        manager: Machine,
        options: &Options<'_>,
    ) -> Result<Migration, CommandError> {
        let host = Host::Remote(&manager);
        let (key, source) = match host.read(&format!("{DIRECTORY}/key")).await?.try_into() {
            Ok(bytes) => (Key::from_bytes(bytes), format!("the key in {DIRECTORY}/key")),
            Err(_) => (ask_unlock_key(ctx).await?, "the Docker unlock key that you entered".to_owned()),
        };
        let path = format!("{DIRECTORY}/record");
        let needed = "the migration cannot be resumed or undone without this record";
        let record = migrate::decrypt(&host.read(&path).await?, &key)
            .map_err(|error| manager.error(format!("cannot read {path} with {source}: {error}; {needed}")))?;
        Migration::connect(ctx, manager, options, record, key).await
    }

    /// Connects to the other nodes, and checks that each machine is the expected node.
    pub(super) async fn connect(
        ctx: &dyn Context,
        manager: Machine,
        options: &Options<'_>,
        mut record: Record,
        key: Key,
    ) -> Result<Migration, CommandError> {
        for (name, destination) in options.ssh {
            let id = &find_docker_node(&record.swarm, name)?.id;
            record.members.iter_mut().filter(|m| m.node.id == *id).for_each(|m| m.destination.clone_from(destination));
        }
        for name in options.skip_node {
            let id = &find_docker_node(&record.swarm, name)?.id;
            if record.members[0].node.id == *id {
                return Err(manager.error("--skip-node cannot name this manager: it stores the migration's state"));
            }
            record.members.retain(|member| member.node.id != *id);
        }
        let managers = record.swarm.nodes.iter().filter(|node| node.manager_status.is_some()).count();
        if 2 * record.members.iter().filter(|member| member.node.manager_status.is_some()).count() <= managers {
            return Err(CommandError::text(
                "--skip-node names too many managers: to restart, the Docker swarm needs a majority of its managers",
            ));
        }
        let logins = record.members.iter().skip(1).map(async |member| {
            let named = |error| CommandError::text(format!("node {}: {error}", member.node.description.hostname));
            let machine =
                Machine::connect(ctx, &destination(&member.destination).map_err(named)?).await.map_err(named)?;
            let id = Host::Remote(&machine).step("read its node ID", &["node_id"], b"").await.map_err(named)?;
            let mismatch = "this SSH address leads to the wrong host: its Docker node ID does not match";
            if id.trim() == member.node.id { Ok(machine) } else { Err(named(machine.error(mismatch))) }
        });
        let advice = with_advice(if options.undo {
            "To reach a node at another address, pass --ssh NODE=DESTINATION. If it is permanently lost, pass \
             --skip-node NODE."
        } else {
            "Every node must be reachable. To use another address, pass --ssh NODE=DESTINATION."
        });
        let others = run_all(parallel_logins(), logins).await.map_err(advice)?;
        Ok(Migration { record, machines: [manager].into_iter().chain(others).collect(), key })
    }

    /// Returns the manager that stores the record.
    pub(super) fn manager(&self) -> &Machine {
        &self.machines[0]
    }

    /// Returns all nodes, beginning with [`Migration::manager`].
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&Member, &Machine)> {
        self.record.members.iter().zip(&self.machines)
    }

    /// Returns the Docker swarm's unlock key, if it has one.
    pub(super) fn unlock_key(&self) -> Option<&Key> {
        self.record.swarm.cluster.spec.encryption_config.auto_lock_managers.then_some(&self.key)
    }

    /// Returns the key that encrypts each node's saved copy of Docker's task database (`tasks.db`). The key is
    /// formatted as a line for a step's standard input. It is a hash of the record's key, because the record's key may
    /// be the unlock key, which workers must not receive.
    pub(super) fn task_database_key(&self) -> String {
        let digest = Sha256::new_with_prefix("docker task database").chain_update(self.key.as_bytes()).finalize();
        Key::from_bytes(digest.into()).to_text(KeyFormat::Backup) + "\n"
    }

    /// Runs a step on all nodes at the same time. Its arguments are the node's state directory and ID.
    pub(super) async fn everywhere(&self, purpose: &str, step: &str, input: &str) -> Result<Vec<String>, CommandError> {
        let steps = self.nodes().map(async |(member, machine)| {
            let arguments = [step, &member.state_directory, &member.node.id];
            Host::Remote(machine).step(purpose, &arguments, input.as_bytes()).await
        });
        run_all(MAX_NODES, steps).await
    }

    /// Runs a final step on all nodes. The manager goes last, because the step removes the record from the manager.
    pub(super) async fn finish(&self, step: &str) -> Result<(), CommandError> {
        let run = async |machine| Host::Remote(machine).step("clean up", &[step], b"").await;
        run_all(MAX_NODES, self.machines.iter().skip(1).map(&run)).await?;
        run(self.manager()).await.map(drop)
    }

    /// Sets the availability of the Docker nodes that were active before the migration.
    pub(super) async fn set_availability(&self, availability: &str) -> Result<(), CommandError> {
        let active = self.record.swarm.nodes.iter().filter(|node| node.spec.availability == "active");
        let mut arguments = vec!["set_availability", availability];
        arguments.extend(active.map(|node| node.id.as_str()));
        let purpose = format!("set the availability of the Docker nodes to {availability}");
        Host::Remote(self.manager()).step(&purpose, &arguments, b"").await.map(drop)
    }

    /// Returns each service's stop grace period as a line `SERVICE-ID SECONDS`. The steps that stop tasks read these
    /// lines.
    pub(super) fn grace_periods(&self) -> String {
        let line = |service: &Service| format!("{} {}\n", service.id, super::report::grace_seconds(service));
        self.record.swarm.services.iter().map(line).collect()
    }

    /// Fails if the user has put the Docker swarm back into service after an interruption. Tasks may have moved since
    /// then, so the record and the nodes' saved copies of Docker's state must not be used.
    pub(super) async fn require_paused(&self) -> Result<(), CommandError> {
        let (host, saved) = (Host::Remote(self.manager()), &self.record.swarm);
        // The engine rejects the request if the manager has left the Docker swarm or lost its quorum. In both cases,
        // the swarm is not in service.
        let Ok(Some(cluster)) = host.request::<ClusterInfo>("/swarm").await? else { return Ok(()) };
        if cluster.id != saved.cluster.id {
            let advice = format!("run `docker swarm leave --force` on that node and retry; do not delete {DIRECTORY}");
            return Err(self.manager().error(format!("Docker Engine is now in a different Docker swarm: {advice}")));
        }
        let nodes: Vec<Node> = host.get("/nodes").await?;
        let services: Vec<Service> = host.get("/services").await?;
        let files: [Vec<SecretOrConfig>; 2] = [host.get("/secrets").await?, host.get("/configs").await?];
        if nodes.iter().all(|node| node.spec.availability != "active")
            && services.len() == saved.services.len()
            && services.iter().all(|now| saved.services.iter().any(|old| old.id == now.id && old.spec == now.spec))
            && files.iter().flatten().all(|now| saved.secrets.iter().chain(&saved.configs).any(|old| old.id == now.id))
        {
            return Ok(());
        }
        Err(CommandError::text(format!(
            "the Docker swarm has changed since the migration saved its state, so that copy is out of date: to \
             start over, rename {DIRECTORY} on every node, and activate the paused nodes with `docker node update`"
        )))
    }

    /// Stops Docker's tasks gracefully, and takes all nodes out of the Docker swarm.
    pub(super) async fn leave_docker(&self, ctx: &dyn Context) -> Result<(), CommandError> {
        self.everywhere("stop the tasks", "stop_docker_tasks", &self.grace_periods()).await?;
        // An engine that leaves at the same time as all of its peers may need a restart, which would disrupt its
        // standalone containers. Nodes with such containers therefore leave first, a few at a time.
        let (first, rest): (Vec<_>, Vec<_>) = self.nodes().partition(|(member, _)| {
            let inventory = self.record.swarm.inventories.get(&member.node.id);
            inventory.is_some_and(|node| node.containers.iter().any(|container| container.service.is_none()))
        });
        for (nodes, limit) in [(first, self.machines.len().div_ceil(5)), (rest, MAX_NODES)] {
            let steps = nodes.into_iter().map(async |(member, machine)| {
                let arguments = ["leave_docker", member.state_directory.as_str()];
                let output = Host::Remote(machine).step("leave the Docker swarm", &arguments, b"").await?;
                if output.is_empty() {
                    Ok(())
                } else {
                    machine.report(ctx, "had to restart Docker Engine to leave swarm mode")
                }
            });
            run_all(limit, steps).await?;
        }
        Ok(())
    }

    /// Starts all engines at the same time, because Docker's leader replaces the tasks of a node that reconnects late.
    pub(super) async fn start_docker(&self) -> Result<(), CommandError> {
        let starts = self.nodes().map(async |(member, machine)| {
            let key = self.unlock_key().filter(|_| member.node.manager_status.is_some());
            let key = key.map(|key| key.to_text(KeyFormat::Unlock) + "\n").unwrap_or_default();
            Host::Remote(machine).step("start Docker Engine", &["start_docker"], key.as_bytes()).await
        });
        run_all(MAX_NODES, starts).await.map(drop)
    }

    /// Stores the record, and then the phase.
    pub(super) async fn save(&self, phase: Phase) -> Result<(), CommandError> {
        let record = migrate::encrypt(&self.record, &self.key, &seams::real::OsRand);
        let record =
            record.map_err(|error| CommandError::text(format!("cannot serialize the migration state: {error}")))?;
        self.write("key", if self.unlock_key().is_some() { &[] } else { self.key.as_bytes() }).await?;
        self.write("record", &record).await?;
        self.enter(phase).await
    }

    /// Stores the phase.
    pub(super) async fn enter(&self, phase: Phase) -> Result<(), CommandError> {
        self.write("phase", serde_json::json!(phase).to_string().as_bytes()).await
    }

    async fn write(&self, name: &str, content: &[u8]) -> Result<(), CommandError> {
        let (purpose, checksum) = (format!("write {DIRECTORY}/{name}"), hex::encode(Sha256::digest(content)));
        Host::Remote(self.manager()).step(&purpose, &["write", name, &checksum], content).await.map(drop)
    }
}

/// Returns a machine's node ID in Swarmlite, or `None` if it is not in a swarm.
pub(super) async fn new_node_id(machine: &Machine) -> Result<Option<String>, CommandError> {
    let output = machine.swarmlite("query the daemon", &["info", "--format", "{{json .Swarm}}"], "").await?;
    let info: SwarmInfo = docker_api::client::decode("GET /info", output.as_bytes())?;
    match info.local_node_state.as_str() {
        "active" => Ok(Some(info.node_id)),
        "inactive" => Ok(None),
        "locked" => Err(machine.error("it is a locked manager: run `swarmlite swarm unlock` on it")),
        state => Err(machine.error(format!("its swarm state is {state:?}: see `swarmlite info` on it"))),
    }
}
