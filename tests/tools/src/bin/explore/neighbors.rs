//! Other software on the hosts: containers and volumes from before the swarm, and the rules of VPNs. All of it must
//! stay as it is. The other checks show that the swarm works beside it.

use crate::finding::{Checked, fail_finally};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use swarmlite_tests::cluster::READY_TIMEOUT;
use swarmlite_tests::engine::{NODE_LABEL, TASK_LABEL};
use swarmlite_tests::{ApiClient, Cluster, Outcome, image, programs, wait};

const FOREIGN_LABEL: &str = "test.foreign";
/// The running container of a Compose project, which publishes [`PORT`] and mounts the first of the [`VOLUMES`].
const SERVER: &str = "legacy-db-1";
const PORT: u16 = 7080;
/// A container that another swarm has left, named like a task of a generated stack.
const OLD_TASK: &str = "shop_db.1.another-swarms-task-00000";
/// The second is unused, and is named like a volume of a generated stack.
const VOLUMES: [&str; 2] = ["legacy_db", "shop_archive"];
const ROW: &str = "from-before-the-swarm";

const VPN_FUNCTIONS: &str = include_str!("../../../../../crates/network/tests/kernel_mesh/neighbors.sh");
/// Calls of those functions.
const VPNS: [&str; 4] = [
    "tailscale_iptables vpn0 100.64.0.0/10",
    "tailscale_nftables vpn0 100.64.0.0/10",
    "wg_quick vpn0 default",
    "netbird vpn0 10.0.0.0/8",
];
/// Adds an interface that leads nowhere, and systemd's loose reverse path filter.
const VPN_SETUP: &str = "ip link add vpn0 type veth peer name vpn1; ip link set vpn0 up; ip link set vpn1 up
sysctl -qw net.ipv4.conf.all.rp_filter=2";
/// Lists the settings of the VPNs.
const VPN_SETTINGS: &str = "sysctl net.ipv4.conf.all.src_valid_mark net.ipv4.conf.all.rp_filter
{ ip rule; ip route show table all; iptables-save; } | grep -E '(lookup|table) (52|51820|7120)\\b|/0xff0000\\b'
for table in tailscale wg netbird; do nft list table ip $table || true; done";

/// Each list is empty, or has an entry for each node.
#[derive(Default)]
pub(crate) struct Neighbors {
    hosts: Vec<Host>,
    vpn_settings: Vec<String>,
}

/// The foreign containers and volumes of a host.
struct Host {
    /// The file with [`ROW`] in each volume.
    files: Vec<PathBuf>,
    /// The process ID of the engine, which changes at a boot.
    engine: u32,
    /// The start time of [`SERVER`] under that engine.
    started_at: Value,
}

/// Returns whether a container or volume in an engine's list belongs to other software.
pub(crate) fn is_foreign(object: &Value) -> bool {
    object["Labels"].get(FOREIGN_LABEL).is_some()
}

// === impl Neighbors ===

impl Neighbors {
    pub(crate) async fn start_containers(&mut self, cluster: &Cluster) -> Outcome<()> {
        for engine in &cluster.private_engines {
            let (api, mut files) = (engine.api(), Vec::new());
            for name in VOLUMES {
                let volume = json!({ "Name": name, "Labels": { FOREIGN_LABEL: "" } });
                let created = api.post("/volumes/create", &volume).await?;
                let file = Path::new(created["Mountpoint"].as_str().ok_or("a new volume has no path")?).join("rows");
                std::fs::write(&file, ROW).map_err(|error| format!("failed to write {}: {error}", file.display()))?;
                files.push(file);
            }
            let server = json!({
                "Image": image::APP,
                "Labels": {
                    FOREIGN_LABEL: "", "com.docker.compose.project": "legacy", "com.docker.compose.service": "db",
                },
                "ExposedPorts": { "80/tcp": {} },
                "HostConfig": {
                    "Binds": [format!("{}:/data", VOLUMES[0])],
                    "PortBindings": { "80/tcp": [{ "HostPort": PORT.to_string() }] },
                    "RestartPolicy": { "Name": "always" },
                },
            });
            let old_task = json!({ "Image": image::APP, "Labels": {
                FOREIGN_LABEL: "", NODE_LABEL: "another-swarms-node-00000", TASK_LABEL: "another-swarms-task-00000",
                "com.docker.swarm.service.name": "shop_db", "com.docker.stack.namespace": "shop",
            } });
            for (name, container) in [(SERVER, server), (OLD_TASK, old_task)] {
                api.post(&format!("/containers/create?name={name}"), &container).await?;
            }
            api.raw("POST", &format!("/containers/{SERVER}/start"), "").await?;
            self.hosts.push(Host { files, engine: engine.dockerd_pid()?, started_at: server_start(&api).await? });
        }
        Ok(())
    }

    /// Gives each host the rules of another VPN, and returns their descriptions.
    pub(crate) fn start_vpns(&mut self, cluster: &Cluster, variant: usize) -> Outcome<Vec<&'static str>> {
        let vpns: Vec<&str> = (0..cluster.nodes.len()).map(|node| VPNS[(variant + node) % VPNS.len()]).collect();
        for (node, vpn) in vpns.iter().enumerate() {
            run_script(cluster, node, &[VPN_FUNCTIONS, VPN_SETUP, vpn].join("\n"))?;
            self.vpn_settings.push(run_script(cluster, node, VPN_SETTINGS)?);
        }
        Ok(vpns)
    }

    pub(crate) fn has_vpns(&self) -> bool {
        !self.vpn_settings.is_empty()
    }

    /// Returns the flag with which a user's `prune` spares the foreign objects, if there are any.
    pub(crate) fn prune_filter(&self) -> String {
        if self.hosts.is_empty() { String::new() } else { format!(" --filter label!={FOREIGN_LABEL}") }
    }

    /// Checks each host except the `faulty` one.
    pub(crate) async fn check(&mut self, cluster: &Cluster, faulty: Option<usize>) -> Checked {
        for node in (0..cluster.nodes.len()).filter(|node| Some(*node) != faulty) {
            let name = cluster.nodes[node].name();
            if let Some(settings) = self.vpn_settings.get(node) {
                let now = run_script(cluster, node, VPN_SETTINGS)?;
                // A new link may have been down at first.
                if let Some(line) = settings.replace("linkdown", "").lines().find(|line| !now.contains(line.trim())) {
                    return fail_finally("hosts/rules", format!("the VPN on {name} has lost `{line}`"));
                }
            }
            if let Some(host) = self.hosts.get_mut(node)
                && let Err(error) = host.check(cluster, node).await
            {
                return fail_finally("hosts/containers", format!("other software on {name} was disturbed: {error}"));
            }
        }
        Ok(())
    }
}

/// Runs a script in a host's network namespace, and returns its output.
fn run_script(cluster: &Cluster, node: usize, script: &str) -> Outcome<String> {
    let output = programs::output(cluster.network().command(node, Path::new("sh")).args(["-ec", script]))?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

async fn server_start(engine: &ApiClient) -> Outcome<Value> {
    Ok(engine.get(&format!("/containers/{SERVER}/json")).await?["State"]["StartedAt"].clone())
}

// === impl Host ===

impl Host {
    async fn check(&mut self, cluster: &Cluster, node: usize) -> Outcome<()> {
        if let Some(file) = self.files.iter().find(|file| !std::fs::read_to_string(file).is_ok_and(|rows| rows == ROW))
        {
            return Err(format!("{} was changed or deleted", file.display()));
        }
        wait::until_command("its published port responds", READY_TIMEOUT, || async {
            let rows = cluster.fetch(cluster.nodes[node].socket_addr(PORT), "/rows").await?;
            if rows == ROW { Ok(()) } else { Err(format!("the response is `{rows}`")) }
        })
        .await?;
        let (api, engine) = (cluster.private_engines[node].api(), cluster.private_engines[node].dockerd_pid()?);
        api.get(&format!("/containers/{OLD_TASK}/json")).await?;
        let started_at = server_start(&api).await?;
        if engine == self.engine && started_at != self.started_at {
            return Err(format!("{SERVER} was restarted at {started_at}"));
        }
        (self.engine, self.started_at) = (engine, started_at);
        Ok(())
    }
}
