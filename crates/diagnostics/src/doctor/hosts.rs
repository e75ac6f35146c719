//! The checks of each node's host: its address, Docker, restic, memory and disk.

use super::finding::Finding;
use super::finding::Severity::{self, Advice, NotChecked, Problem};
use super::{Case, NAMED_MAX};
use crate::why::format::join_list;
use control::backup_settings::SwarmBackup;
use control::foreign_ports::ForeignPorts;
use control::volume_location::node_name;
use features::backup_health::{self, BackupHealth};
use model::{EngineRules, Node, NodeId, ResticState, SystemFacts};
use std::collections::BTreeSet;

/// The oldest supported Docker release.
const DOCKER_MIN: (u32, u32) = (20, 10);
/// Docker releases before this one get no fixes from upstream.
const DOCKER_MAINTAINED: (u32, u32) = (25, 0);
/// The share of a host's memory from which its use is a problem.
const MEMORY_PERCENT_MAX: u64 = 95;
/// The share of a disk from which its use gets advice. The node itself decides when the disk is nearly full.
const DISK_PERCENT_ADVICE: u64 = 90;
/// The free space in a manager's data directory below which its Raft log is about to need its reserve.
const DATA_DIR_FREE_MIB_MIN: u64 = 256;

pub(super) const RETRY: &str = "Run the check again. If it keeps failing, read `journalctl -u swarmlite` on the node.";
pub(super) const FREE_SPACE: &str =
    "Free space on the node or enlarge its disk. `docker system df` shows what uses it.";

/// Reports the ports that both a service and a container outside the swarm publish.
pub(super) fn port_conflicts(case: &Case<'_>) -> Vec<Finding> {
    let (mut all, ports) = (Vec::new(), ForeignPorts::new(case.snapshot));
    for service in case.snapshot.services() {
        for conflict in ports.published_by(service) {
            let remedy = format!("Run {}, or publish another port.", conflict.command);
            all.push(Problem.finding("port-conflict", service.spec.name.as_str(), &conflict.message, &remedy));
        }
    }
    all
}

pub(super) fn findings(case: &Case<'_>) -> Vec<Finding> {
    let (mut all, mut simulated) = (Vec::new(), Vec::new());
    let backup_nodes = backup_nodes(case);
    for node in case.snapshot.nodes() {
        let name = node_name(case.snapshot, &node.id);
        all.extend(usage(case, node, name));
        let facts = match case.evidence.hosts.get(&node.id) {
            Some(Ok(facts)) => facts,
            Some(Err(reason)) => {
                let message = format!("the firewall, Docker, restic and address of {name} are unknown: {reason}");
                all.push(NotChecked.finding("host", name, &message, RETRY));
                continue;
            }
            // Another finding says why the node was not asked.
            None => continue,
        };
        if let Some(address) = facts.lost_address {
            let message = format!("{name} advertises the address {address}, which its host no longer has");
            let remedy = "Give the host that address back, or a new one on the same interface, which the node then \
                          adopts. See \"A changed address\" in the recovery guide.";
            all.push(Problem.finding("address", name, &message, remedy));
        }
        let Some(system) = &facts.system else {
            simulated.push(name.to_owned());
            continue;
        };
        all.extend(engine(system, name));
        all.extend(node.manager.as_ref().and_then(|_| data_dir(system, name)));
        all.extend(node.description.as_ref().and_then(|own| engine_version(&own.engine.version, name)));
        all.extend(backup_nodes.as_ref().and_then(|nodes| restic(system, name, nodes.contains(&node.id))));
    }
    if !simulated.is_empty() {
        let names = join_list(&simulated, "and", NAMED_MAX);
        let message = format!("the embedded engine of {names} has no firewall, Docker or restic to check");
        all.push(NotChecked.finding("host", "", &message, "None is needed for a test cluster."));
    }
    all
}

fn engine(system: &SystemFacts, name: &str) -> Option<Finding> {
    if system.is_engine_lost {
        let remedy = format!("Run `systemctl restart docker` on {name}, and read `journalctl -u docker` if it fails.");
        return Some(Problem.finding("docker", name, &format!("Docker does not answer on {name}"), &remedy));
    }
    match &system.engine_rules {
        Ok(EngineRules::Present | EngineRules::Unmanaged) => None,
        Ok(EngineRules::Missing) => {
            let message = format!(
                "Docker's firewall chains are missing on {name}, so containers fail to start or cannot reach other \
                 hosts; `systemctl restart nftables` and `nft flush ruleset` remove them"
            );
            let remedy = format!(
                "Run `systemctl restart docker` on {name}. This restarts its containers, unless Docker's \
                 live-restore is on."
            );
            Some(Problem.finding("docker-chains", name, &message, &remedy))
        }
        Err(reason) => {
            let message = format!("Docker's firewall chains on {name} are unknown: {reason}");
            Some(NotChecked.finding("docker-chains", name, &message, RETRY))
        }
    }
}

/// Checks a manager's data directory, which may be on another file system than Docker's data.
fn data_dir(system: &SystemFacts, name: &str) -> Option<Finding> {
    let Some(free_mib) = system.data_dir_free_bytes.map(|bytes| bytes >> 20) else {
        let message = format!("the free space in the data directory of manager {name} is unknown");
        return Some(NotChecked.finding("data-dir", name, &message, RETRY));
    };
    let message = format!(
        "the data directory of manager {name} has {free_mib} MiB free, so it may soon be unable to store changes"
    );
    let remedy = "Free space on the file system of its `--data-dir` (/var/lib/swarmlite by default), or enlarge it.";
    (free_mib < DATA_DIR_FREE_MIB_MIN).then(|| Problem.finding("data-dir", name, &message, remedy))
}

fn engine_version(version: &str, name: &str) -> Option<Finding> {
    let mut numbers = version.trim_start_matches('v').split('.').map(|number| number.parse::<u32>().ok());
    let (severity, effect, remedy) = match numbers.next().flatten().zip(numbers.next().flatten()) {
        Some(release) if release >= DOCKER_MAINTAINED => return None,
        Some(release) if release >= DOCKER_MIN => {
            (Advice, "gets no fixes from upstream", "Upgrade Docker, unless your distribution maintains this release.")
        }
        Some(_) => (Problem, "is not supported", "Upgrade Docker to 20.10 or later."),
        None => (NotChecked, "is not a release number", "Make sure that it is Docker 20.10 or later."),
    };
    let message = format!("{name} runs Docker {version}, which {effect}");
    Some(severity.finding("docker-version", name, &message, remedy))
}

/// Returns the nodes that take backups, or `None` if the swarm has no repository.
fn backup_nodes(case: &Case<'_>) -> Option<BTreeSet<NodeId>> {
    let (snapshot, mut nodes) = (case.snapshot, BTreeSet::new());
    if SwarmBackup::of(snapshot)?.schedule.is_some() {
        nodes.extend(snapshot.managers().map(|(node, _)| node.id.clone()));
    }
    for volume in snapshot.volumes() {
        if backup_health::of_volume(snapshot, volume, case.now) != BackupHealth::NotConfigured {
            nodes.extend(volume.copies.iter().filter(|copy| !copy.services.is_empty()).map(|copy| copy.node.clone()));
        }
    }
    Some(nodes)
}

fn restic(system: &SystemFacts, name: &str, takes_backups: bool) -> Option<Finding> {
    let state = match &system.restic {
        Ok(ResticState::Supported) => return None,
        Ok(ResticState::TooOld) => "is older than 0.14",
        Ok(ResticState::Missing) => "is not installed",
        Err(reason) => {
            let message = format!("restic's version on {name} is unknown: {reason}");
            return Some(NotChecked.finding("restic", name, &message, RETRY));
        }
    };
    let effect = if takes_backups { "its backups fail" } else { "volumes cannot be backed up there" };
    let message = format!("restic {state} on {name}, so {effect}");
    let remedy = format!("Install restic 0.14 or later on {name}, from its distribution or https://restic.net.");
    Some(Severity::problem_if(takes_backups).finding("restic", name, &message, &remedy))
}

/// Checks the node's latest usage sample.
fn usage(case: &Case<'_>, node: &Node, name: &str) -> Vec<Finding> {
    let mut all = Vec::new();
    let Some(sample) = case.evidence.alerts.load.read(|load| load.host(&node.id, case.now)) else {
        // For a node without these facts, another finding says that its host was not checked.
        if case.system(node).is_some() {
            let message = format!("the memory and disk use of {name} are unknown: it has not reported them recently");
            all.push(NotChecked.finding("usage", name, &message, RETRY));
        }
        return all;
    };
    let percent = |used: u64, total: u64| used.saturating_mul(100).checked_div(total).unwrap_or(0);
    let total = node.description.as_ref().and_then(|own| u64::try_from(own.resources.memory_bytes).ok());
    let memory = percent(sample.resources.memory_bytes, total.unwrap_or(0));
    if memory >= MEMORY_PERCENT_MAX {
        let message = format!("{name} uses {memory}% of its memory, so the kernel may kill containers");
        let remedy = "Find the largest services with `swarmlite service stats`, and limit or move them, or add memory.";
        all.push(Problem.finding("memory", name, &message, remedy));
    }
    let disk = percent(sample.disk_used_bytes, sample.disk_total_bytes);
    if disk >= DISK_PERCENT_ADVICE && !node.is_disk_full() {
        all.push(Advice.finding("disk-space", name, &format!("the disk of {name} is {disk}% full"), FREE_SPACE));
    }
    all
}
