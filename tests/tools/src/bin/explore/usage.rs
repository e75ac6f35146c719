//! Measures resource usage, so that the soak test can detect leaks. The measurements cover the swarm's objects and, on
//! each host, the Swarmlite processes, the kernel and Docker Engine.

use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use swarmlite_tests::node::memory;
use swarmlite_tests::{Cluster, Outcome};

/// A script that counts a host's kernel objects and the resources of each Swarmlite process. It prints `NAME COUNT`
/// lines. It skips the chain `INPUT`, which iptables creates for the first one-way link and never removes. It also
/// skips the kernel's own routes, one of which appears only when a bridge has been up for a while.
const COUNT_SCRIPT: &str = r#"
echo "rules $(nft list ruleset 2>/dev/null | sed '/chain INPUT {/,/}/d' | grep -c .)"
echo "links $(ip -o link | wc -l)"
echo "routes $(ip route show table all | grep -vc ' proto kernel ')"
echo "addresses $(ip -o address show scope global | wc -l)"
echo "neighbours $(ip neigh show nud permanent | wc -l)"
echo "mounts $(grep -cE ' /run/swarmlite|/exec/netns/|/merged ' /proc/mounts)"
echo "files in /run $(find /run/swarmlite /run/docker/plugins 2>/dev/null | wc -l)"
for process in /proc/[0-9]*; do
  [ "$(cat $process/comm 2>/dev/null)" = swarmlite ] || continue
  name=$(tr '\0' ' ' < $process/cmdline | cut -d' ' -f2)
  echo "$name KiB $(awk '/^RssAnon/ { print $2 }' $process/status)"
  echo "$name descriptors $(ls $process/fd | wc -l)"
  echo "$name threads $(ls $process/task | wc -l)"
done
"#;
/// The allowed increase in file descriptors. The count varies as connections open and close.
const DESCRIPTOR_TOLERANCE: u64 = 24;
/// The allowed increase in memory. The allocator retains a varying amount of freed memory.
const MEMORY_TOLERANCE_PERCENT: u64 = 40;
/// The allowed increase in a proxy's memory: the limit of its access log, which the scenarios do not fill.
const ACCESS_LOG_KIB: u64 = 8 << 10;
/// The allowed increase in threads. Tokio's blocking pool keeps idle threads for a while.
const THREAD_TOLERANCE: u64 = 16;

/// Resource counts, keyed by owner and resource, such as `manager1 rules`.
pub(crate) struct ResourceUsage(BTreeMap<String, u64>);

// === impl ResourceUsage ===

impl ResourceUsage {
    pub(crate) async fn measure(cluster: &Cluster) -> Outcome<Self> {
        let mut counts = BTreeMap::new();
        for (node, host) in cluster.nodes.iter().zip(&cluster.private_engines) {
            let name = node.name();
            let output = host.command(Path::new("sh"))?.args(["-c", COUNT_SCRIPT]).output();
            let output = output.map_err(|error| format!("{name}: {error}"))?;
            for line in String::from_utf8_lossy(&output.stdout).lines() {
                let (resource, count) =
                    line.rsplit_once(' ').ok_or_else(|| format!("unexpected output from {name}: {line:?}"))?;
                // Sum the processes that have the same name.
                *counts.entry(format!("{name} {resource}")).or_default() += count.parse::<u64>().unwrap_or_default();
            }
            counts.insert(format!("{name} engine networks"), length(&host.api().get("/networks").await?));
        }
        for node in &cluster.nodes {
            counts.insert(format!("{} data files", node.name()), count_files(&node.data_dir()));
            if cluster.private_engines.is_empty() {
                let pid = node.pid().ok_or_else(|| format!("the daemon of {} is not running", node.name()))?;
                counts.insert(format!("{} daemon KiB", node.name()), memory(pid, "RssAnon:")? / 1024);
            }
        }
        for path in ["services", "tasks", "networks", "secrets", "configs", "nodes"] {
            counts.insert(format!("swarm {path}"), length(&cluster.nodes[0].api().get(&format!("/{path}")).await?));
        }
        Ok(Self(counts))
    }

    /// Merges two measurements into a baseline by taking the maximum of each count. A single measurement could be too
    /// low, because a host uses fewer resources right after a reboot.
    pub(crate) fn max_with(mut self, other: &Self) -> Self {
        for (resource, count) in &other.0 {
            let highest = self.0.entry(resource.clone()).or_default();
            *highest = (*count).max(*highest);
        }
        self
    }

    /// Raises the counts that `now` exceeds by more than their tolerance, so that this growth is reported once.
    pub(crate) fn accept_growth(&mut self, now: &Self) {
        for (resource, count) in &now.0 {
            let before = self.0.entry(resource.clone()).or_default();
            if *count > allowed(resource, *before) {
                *before = *count;
            }
        }
    }

    /// Raises the daemon's memory on each of these nodes to the highest among them.
    pub(crate) fn level_daemon_memory(&mut self, nodes: impl Iterator<Item = String>) {
        let keys: Vec<String> = nodes.map(|name| format!("{name} daemon KiB")).collect();
        let highest = keys.iter().filter_map(|key| self.0.get(key)).copied().max().unwrap_or_default();
        self.0.extend(keys.into_iter().map(|key| (key, highest)));
    }

    /// Returns `self`, or an error that lists the resources that grew beyond their tolerance.
    pub(crate) fn check_growth(self, baseline: &Self) -> Outcome<Self> {
        let grown = |(resource, now): (&String, &u64)| {
            let before = baseline.0.get(resource).copied().unwrap_or_default();
            (*now > allowed(resource, before)).then(|| format!("{resource}: {before} -> {now}"))
        };
        let grown: Vec<String> = self.0.iter().filter_map(grown).collect();
        if grown.is_empty() { Ok(self) } else { Err(grown.join(", ")) }
    }

    /// Returns the anonymous resident memory of the first manager's daemon.
    pub(crate) fn first_manager_kib(&self, cluster: &Cluster) -> Outcome<u64> {
        let name = cluster.nodes[0].name();
        let kib = self.0.get(&format!("{name} daemon KiB")).copied();
        kib.ok_or_else(|| format!("found no daemon on {name}; the binary's file name must be `swarmlite`"))
    }

    /// Formats the memory usage of all processes on one line.
    pub(crate) fn memory(&self) -> String {
        let of_process = |(resource, kib): (&String, &u64)| {
            resource.strip_suffix(" KiB").map(|process| format!("{process} {:.1} MiB", *kib as f64 / 1024.0))
        };
        self.0.iter().filter_map(of_process).collect::<Vec<_>>().join(", ")
    }

    /// Formats the baseline and the current counts as a table.
    pub(crate) fn comparison_table(&self, baseline: &Self) -> String {
        let row = |(resource, now): (&String, &u64)| {
            format!("{resource:<40} {:>9} {now:>9}", baseline.0.get(resource).copied().unwrap_or_default())
        };
        let rows: Vec<String> = self.0.iter().map(row).collect();
        format!("{:<40} {:>9} {:>9}\n{}", "", "baseline", "final", rows.join("\n"))
    }
}

/// Returns the highest count of a resource that is not considered a leak.
fn allowed(resource: &str, before: u64) -> u64 {
    match resource.rsplit(' ').next() {
        Some("KiB") if resource.ends_with(" proxy KiB") => before + ACCESS_LOG_KIB,
        Some("KiB") => before + before * MEMORY_TOLERANCE_PERCENT / 100,
        Some("descriptors") => before + DESCRIPTOR_TOLERANCE,
        Some("threads") => before + THREAD_TOLERANCE,
        _ => before,
    }
}

fn length(list: &Value) -> u64 {
    list.as_array().map_or(0, Vec::len) as u64
}

/// Counts the files in a data directory. It skips restic's cache, which follows the repository, and the snapshot that
/// sled writes at a restart.
fn count_files(directory: &Path) -> u64 {
    let is_skipped = |name: &str| name == "restic-cache" || name.starts_with("snap.");
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let entries = entries.filter(|entry| !is_skipped(&entry.file_name().to_string_lossy()));
    entries.map(|entry| if entry.path().is_dir() { count_files(&entry.path()) } else { 1 }).sum()
}
