//! The swarm on which scenarios run: its hosts, its settings, and the fault that currently affects it.

use crate::compose::{FOREIGN_VOLUME, REPOSITORY_PASSWORD, SHARED_NETWORK, bind_source};
use crate::disks::Disks;
use crate::faults::Fault;
use crate::features::Feature::*;
use crate::finding::Checked;
use crate::generate::STACKS;
use crate::https::Authority;
use crate::neighbors::Neighbors;
use crate::scenario::{Scenario, Stack, original_name};
use crate::shell::{self, Client, Shell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use swarmlite_tests::cluster::READY_TIMEOUT;
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::ssh::SshServer;
use swarmlite_tests::{ApiClient, Cluster, ClusterOptions, Node, Outcome, image, programs, wait};

/// The size of the last node's data directory, which [`FullDisk`] fills.
const SMALL_DISK_BYTES: u64 = 256 << 20;
/// Its size in a scenario with [`Build`]. A manager accepts an image only if 512 MiB stay free.
const IMAGE_DISK_BYTES: u64 = 640 << 20;
/// A repository whose key is cheap to derive. With a key from `restic init`, restic would dominate the CPU time.
const EMPTY_REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/restic/tests/repository");

/// The accounts of the stacks' limited users. Every Debian host has them.
const USERS: [&str; STACKS.len()] = ["nobody", "daemon", "games"];

/// The engine of the nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct EngineOptions {
    pub(crate) is_embedded: bool,
    /// Additional arguments for `dockerd`.
    pub(crate) args: Vec<String>,
}

pub(crate) struct Swarm {
    pub(crate) authority: Option<Authority>,
    /// The machine that builds images.
    laptop: Option<Laptop>,
    pub(crate) cluster: Cluster,
    pub(crate) neighbors: Neighbors,
    pub(crate) disks: Disks,
    pub(crate) is_embedded: bool,
    /// The memory of a node, in bytes.
    pub(crate) memory: u64,
    pub(crate) managers: BTreeSet<usize>,
    pub(crate) proxy_on_managers: bool,
    /// At most one fault lasts at a time, so that the managers keep their quorum.
    pub(crate) fault: Option<Fault>,
    pub(crate) has_had_fault: bool,
    /// Connections whose client neither reads nor writes.
    pub(crate) stalled_clients: Vec<tokio::net::UnixStream>,
    /// How much of each node's log was checked.
    checked_log_bytes: Vec<usize>,
}

/// Returns the client with which the owner of a stack changes it.
pub(crate) fn owner(stack: &Stack) -> Client {
    let original = original_name(&stack.name);
    match STACKS.iter().position(|name| *name == original) {
        Some(index) if stack.has(LimitedUser) => Client::Limited(USERS[index]),
        _ if stack.has(DockerClient) && stack.name == original => Client::Docker,
        _ => Client::Administrator,
    }
}

// === impl Swarm ===

impl Swarm {
    /// Creates a swarm on the hosts that a scenario needs.
    pub(crate) async fn start(scenario: &Scenario, engine: &EngineOptions) -> Outcome<Self> {
        let Scenario { size, settings, .. } = scenario;
        let mut cluster = Cluster::start_daemons(ClusterOptions {
            managers: size.managers,
            workers: size.workers,
            private_engines: !engine.is_embedded,
            embedded: engine.is_embedded,
            engine_args: vec![engine.args.clone(); size.nodes()],
            spare_hosts: usize::from(!engine.is_embedded),
            small_disk: Some((
                size.nodes() - 1,
                if scenario.uses(Build) { IMAGE_DISK_BYTES } else { SMALL_DISK_BYTES },
            )),
            ..ClusterOptions::default()
        })
        .await?;
        for engine in &cluster.private_engines {
            image::import_app(&engine.api()).await?;
        }
        let mut neighbors = Neighbors::default();
        if settings.contains(&ForeignContainers) {
            neighbors.start_containers(&cluster).await?;
        }
        if settings.contains(&VpnRules) {
            neighbors.start_vpns(&cluster, 0)?;
        }
        cluster.init_and_join().await?;
        let nodes = cluster.nodes[0].api().get("/nodes").await?;
        let memory = nodes[0]["Description"]["Resources"]["MemoryBytes"].as_u64().ok_or("a node has no memory")?;
        Ok(Self {
            authority: None,
            laptop: None,
            cluster,
            neighbors,
            disks: Disks::new(&engine.args),
            is_embedded: engine.is_embedded,
            memory,
            managers: (0..size.managers).collect(),
            proxy_on_managers: false,
            fault: None,
            has_had_fault: false,
            stalled_clients: Vec::new(),
            checked_log_bytes: vec![0; size.nodes()],
        })
    }

    /// Applies the settings of a scenario, and creates what its stacks expect to exist.
    pub(crate) async fn configure(&mut self, scenario: &Scenario, shell: &mut Shell) -> Checked {
        let choose = |feature, with, without| if scenario.settings.contains(&feature) { with } else { without };
        self.proxy_on_managers = scenario.settings.contains(&ProxyOnManagers);
        self.start_surroundings(scenario, shell).await?;
        let manager = &self.cluster.nodes[0];
        let mut settings = format!(
            "swarm update --alert-delay 2s --policy preview-domain=copies.test --task-history-limit {}",
            choose(NoTaskHistory, "1", "5")
        );
        if !self.is_embedded {
            let repository = shell.shared_dir().join("repository");
            programs::run(Command::new("cp").arg("-rT").arg(EMPTY_REPOSITORY).arg(&repository))?;
            programs::run(
                Command::new("mkdir").args(["data", "index", "locks", "snapshots"]).current_dir(&repository),
            )?;
            shell.write("backup.env", &format!("RESTIC_PASSWORD={REPOSITORY_PASSWORD}\n"))?;
            shell.require(manager, "secret create backup backup.env").await?;
            settings.push_str(&format!(
                " --route-nodes {} --route-log on --policy backup-repository={} --policy backup-secret=backup{}",
                choose(ProxyOnManagers, "managers", "all"),
                repository.display(),
                choose(EncryptAll, " --policy encryption=all --skip-port-check", "")
            ));
        }
        settings.extend(self.authority.iter().map(|authority| format!(" {}", authority.flags)));
        shell.require(manager, &settings).await?;
        if scenario.stacks.iter().any(|stack| stack.has(SharedNetwork)) {
            shell.require(manager, &format!("network create -d overlay {SHARED_NETWORK}")).await?;
        }
        for stack in &scenario.stacks {
            self.create_bind_sources(stack)?;
            let (Client::Limited(user), name) = (owner(stack), &stack.name) else { continue };
            let grant = format!(
                "access grant {user} --role deploy --stack {name} --stack {name}-* --data-from {name} --logs --exec \
                 --host *.{name}.test --host {name}-*.copies.test --port 8000-8099 --network {SHARED_NETWORK} \
                 --volume {FOREIGN_VOLUME}"
            );
            shell.require(manager, &grant).await?;
        }
        Ok(())
    }

    /// Starts the servers outside the swarm that a scenario needs.
    async fn start_surroundings(&mut self, scenario: &Scenario, shell: &mut Shell) -> Outcome<()> {
        shell.record(format!("# Settings: {:?}", scenario.settings));
        if scenario.settings.contains(&Ssh) {
            shell.ssh = Some(SshServer::start().await?);
        }
        if scenario.settings.contains(&Https) {
            self.authority = Some(Authority::start(&self.cluster).await?);
        }
        if scenario.uses(Build) {
            // Limited users are in this group.
            let laptop = Laptop::start(&self.cluster, &["--group=nogroup".into()]).await?;
            image::import_app(&laptop.engine.api()).await?;
            shell.builder = Some(self.laptop.insert(laptop).engine.address());
        }
        Ok(())
    }

    /// Undoes [`Swarm::configure`], except for the settings that it always sets.
    pub(crate) async fn unconfigure(&mut self, scenario: &Scenario, shell: &mut Shell) -> Checked {
        let manager = &self.cluster.nodes[0];
        if !self.is_embedded {
            let policies = "--policy backup-repository= --policy backup-secret= --policy encryption=per-network";
            let routes = "--route-nodes all --route-log off";
            shell.require(manager, &format!("swarm update {policies} --skip-port-check {routes}")).await?;
            shell.require(manager, "secret rm backup").await?;
        }
        if scenario.stacks.iter().any(|stack| stack.has(SharedNetwork)) {
            shell.require(manager, &format!("network rm {SHARED_NETWORK}")).await?;
        }
        for stack in &scenario.stacks {
            if let Client::Limited(user) = owner(stack) {
                shell.require(manager, &format!("access rm {user}")).await?;
            }
        }
        Ok(())
    }

    fn create_bind_sources(&self, stack: &Stack) -> Outcome<()> {
        for engine in &self.cluster.private_engines {
            let sources = stack.services.iter().map(|service| bind_source(self, &stack.name, &service.name));
            programs::run(engine.command(Path::new("mkdir"))?.arg("-p").args(sources))?;
        }
        Ok(())
    }

    pub(crate) fn host_data(&self) -> PathBuf {
        self.cluster.private_engines.first().map(|engine| engine.host_data()).unwrap_or_default()
    }

    /// Returns the node for an index of a scenario. A reduced scenario may have fewer nodes than its indexes assume.
    pub(crate) fn index(&self, node: usize) -> usize {
        node % self.cluster.nodes.len()
    }

    pub(crate) fn name(&self, node: usize) -> String {
        self.cluster.nodes[self.index(node)].name()
    }

    pub(crate) fn is_faulty(&self, node: usize) -> bool {
        self.fault.is_some_and(|fault| fault.node == node)
    }

    /// Returns one of the working managers.
    pub(crate) fn manager(&self, choice: usize) -> &Node {
        let working: Vec<usize> = self.managers.iter().copied().filter(|node| !self.is_faulty(*node)).collect();
        &self.cluster.nodes[working.get(choice % working.len().max(1)).copied().unwrap_or_default()]
    }

    /// Returns the working manager for a client. A manager opens its access socket shortly after it starts.
    pub(crate) async fn manager_for(&self, client: Client, choice: usize) -> Outcome<&Node> {
        let manager = self.manager(choice);
        if let Client::Limited(_) = client {
            wait::until("the access socket is open", READY_TIMEOUT, || async {
                Ok(ApiClient::new(shell::access_socket(manager)).connect().await.map(drop)?)
            })
            .await?;
        }
        Ok(manager)
    }

    /// Returns the API of a node's engine, unless a fault keeps it from responding. The embedded engine has no API.
    pub(crate) fn engine(&self, node: usize) -> Option<ApiClient> {
        let is_off = self
            .fault
            .is_some_and(|fault| fault.node == node && [PowerCut, Reboot, StoppedEngine].contains(&fault.kind));
        self.cluster.private_engines.get(node).filter(|_| !is_off).map(|engine| engine.api())
    }

    /// Checks the lines that the nodes have logged since the last call.
    pub(crate) fn check_logs(&mut self) -> Checked {
        for (node, checked) in self.cluster.nodes.iter().zip(&mut self.checked_log_bytes) {
            let log = std::fs::read(node.log_path()).unwrap_or_default();
            let end = log.iter().rposition(|byte| *byte == b'\n').unwrap_or_default();
            shell::check_text(&node.name(), &String::from_utf8_lossy(log.get(*checked..).unwrap_or_default()))?;
            *checked = end;
        }
        Ok(())
    }

    /// Stops the swarm, and returns each node's name and log.
    pub(crate) fn stop(self) -> Vec<(String, String)> {
        let logs = self.logs();
        for node in &self.cluster.nodes {
            // A node fails its test if it is dropped with a panic in its log. Here, a panic is only one more finding.
            let _ = std::fs::remove_file(node.log_path());
        }
        logs
    }

    /// Returns the name and the log of each node.
    pub(crate) fn logs(&self) -> Vec<(String, String)> {
        self.cluster.nodes.iter().map(|node| (node.name(), node.log())).collect()
    }
}
