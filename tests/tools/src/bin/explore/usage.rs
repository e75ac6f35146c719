//! Measures resource usage, so that the soak test can detect leaks. The measurements cover the swarm's objects and, on
//! each host, the Swarmlite processes, the data directory, the kernel and Docker Engine.

use crate::heap;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, fs};
use swarmlite_tests::{Cluster, Node, Outcome, programs};

/// A script that counts a host's kernel objects. It prints `NAME COUNT` lines. It skips the chain `INPUT`, which
/// iptables creates for the first one-way link and never removes. It also skips the link-local and multicast routes of
/// IPv6, which appear only when a link has been up for a while.
const COUNT_SCRIPT: &str = r#"
echo "rules $(nft list ruleset 2>/dev/null | sed '/chain INPUT {/,/}/d' | grep -c .)"
echo "links $(ip -o link | wc -l)"
echo "routes $(ip route show table all | grep -vcE '^([a-z]+ )?(fe80|ff00):')"
echo "addresses $(ip -o address show scope global | wc -l)"
echo "neighbors $(ip neigh show nud permanent | wc -l)"
echo "mounts $(grep -cE ' /run/swarmlite|/exec/netns/|/merged ' /proc/mounts)"
echo "files in /run $(find /run/swarmlite /run/docker/plugins 2>/dev/null | wc -l)"
"#;
pub(crate) const DAEMON: &str = "daemon";
/// The daemon of a worker that has been a manager since it started.
pub(crate) const DEMOTED_DAEMON: &str = "demoted daemon";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    UsedMemory,
    /// Resident memory that the allocator keeps.
    FreeMemory,
    Disk,
    Descriptors,
    Threads,
    /// Objects of which a scenario must leave none behind.
    Objects,
    /// The files in restic's cache.
    CachedFiles,
    /// The snapshots that sled writes at a restart.
    SledSnapshots,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Resource {
    pub(crate) kind: Kind,
    /// The process, or the type of the files or objects.
    pub(crate) name: String,
    pub(crate) node: String,
    pub(crate) is_on_manager: bool,
}

/// Counts, and sizes in KiB.
pub(crate) type Usage = BTreeMap<Resource, u64>;

pub(crate) async fn measure(cluster: &Cluster) -> Outcome<Usage> {
    let mut usage = Usage::new();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let mut add = |kind: Kind, name: &str, amount: u64| {
            let resource = Resource { kind, name: name.into(), node: node.name(), is_on_manager: node.manager };
            *usage.entry(resource).or_default() += amount;
        };
        let pid = node.pid().ok_or_else(|| format!("the daemon of {} is not running", node.name()))?;
        let mut processes = vec![PathBuf::from(format!("/proc/{pid}"))];
        if let Some(host) = cluster.private_engines.get(index) {
            let output = programs::output(host.command(Path::new("sh"))?.args(["-c", COUNT_SCRIPT]))?;
            for line in String::from_utf8_lossy(&output).lines() {
                let parsed = line.rsplit_once(' ').and_then(|(name, count)| Some((name, count.parse().ok()?)));
                let (name, count) = parsed.ok_or_else(|| format!("unexpected output from {}: {line}", node.name()))?;
                add(Kind::Objects, name, count);
            }
            add(Kind::Objects, "engine networks", length(&host.api().get("/networks").await?));
            let binary = fs::read_link(processes[0].join("exe")).map_err(|error| format!("process {pid}: {error}"))?;
            processes = entries(&processes[0].join("root/proc"));
            processes.retain(|process| fs::read_link(process.join("exe")).is_ok_and(|own| own == binary));
        }
        for process in processes {
            measure_process(node, &process, &mut add).map_err(|error| format!("{}: {error}", process.display()))?;
        }
        measure_files(&node.data_dir(), &mut add);
        if index == 0 {
            for name in ["services", "tasks", "networks", "secrets", "configs", "nodes"] {
                add(Kind::Objects, name, length(&node.api().get(&format!("/{name}")).await?));
            }
        }
    }
    Ok(usage)
}

fn measure_process(node: &Node, process: &Path, add: &mut impl FnMut(Kind, &str, u64)) -> std::io::Result<()> {
    let (command, threads) = (fs::read_to_string(process.join("cmdline"))?, entries(&process.join("task")));
    let name = command.split('\0').nth(1).unwrap_or_default();
    add(Kind::Descriptors, name, entries(&process.join("fd")).len() as u64);
    add(Kind::Threads, name, threads.len() as u64);
    // sled's threads never end.
    let is_of_sled = |thread: &PathBuf| fs::read(thread.join("comm")).is_ok_and(|name| name.starts_with(b"sled-io"));
    let name = if !node.manager && threads.iter().any(is_of_sled) { DEMOTED_DAEMON } else { name };
    let memory = heap::measure(process)?;
    add(Kind::UsedMemory, name, memory.used_kib);
    add(Kind::FreeMemory, name, memory.free_kib);
    Ok(())
}

fn measure_files(data_dir: &Path, add: &mut impl FnMut(Kind, &str, u64)) {
    for file in files(data_dir) {
        let path = file.strip_prefix(data_dir).unwrap_or(&file).to_string_lossy();
        let (dir, name) = path.rsplit_once('/').unwrap_or((".", &*path));
        if dir.starts_with("agent/restic-cache") {
            add(Kind::CachedFiles, "files in restic's cache", 1);
        } else if dir.starts_with("raft/log") && name.starts_with("snap.") {
            add(Kind::SledSnapshots, "snapshots of sled", 1);
        } else {
            add(Kind::Objects, &format!("files in {dir}"), 1);
        }
        let part = ["raft/log/log", "raft/log", "raft/snapshots"].into_iter().find(|part| dir.starts_with(part));
        add(Kind::Disk, part.unwrap_or("other files"), file.metadata().map_or(0, |file| file.len().div_ceil(1024)));
    }
}

/// Returns all files below a directory.
pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    entries(dir).into_iter().flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn length(list: &Value) -> u64 {
    list.as_array().map_or(0, Vec::len) as u64
}

// === impl Resource ===

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = match self.kind {
            Kind::UsedMemory => ", KiB in use",
            Kind::FreeMemory => ", KiB kept free",
            Kind::Disk => ", KiB on disk",
            Kind::Descriptors => ", descriptors",
            Kind::Threads => ", threads",
            Kind::Objects | Kind::CachedFiles | Kind::SledSnapshots => "",
        };
        f.pad(&format!("{} {}{unit}", self.node, self.name))
    }
}
