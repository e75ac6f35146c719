//! What the processes, the kernels and the engines of all machines hold, and the swarm's state.

use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use swarmlite_tests::{Cluster, Outcome};

/// Prints a name and a number a line, on a machine: what its kernel holds, and each process of ours.
const COUNT_SCRIPT: &str = r#"
echo "rules $(nft list ruleset 2>/dev/null | wc -l)"
echo "links $(ip -o link | wc -l)"
echo "routes $(ip route show table all | wc -l)"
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
/// Connections come and go: so many descriptors more are no leak.
const DESCRIPTOR_TOLERANCE: u64 = 24;
/// What an allocator keeps differs from time to time: so much more, in percent, is no leak.
const MEMORY_TOLERANCE_PERCENT: u64 = 40;
/// A schedule's tasks run now and then.
const TASK_TOLERANCE: u64 = 2;
/// And so many threads that wait for blocking work a little longer.
const THREAD_TOLERANCE: u64 = 16;

/// Who holds how much of what: `manager1 rules`.
pub(crate) struct ResourceUsage(BTreeMap<String, u64>);

// === impl ResourceUsage ===

impl ResourceUsage {
    /// Counts it now.
    pub(crate) async fn measure(cluster: &Cluster) -> Outcome<Self> {
        let mut counts = BTreeMap::new();
        for (node, host) in cluster.nodes.iter().zip(&cluster.private_engines) {
            let name = node.name();
            let output = host.command(Path::new("sh"))?.args(["-c", COUNT_SCRIPT]).output();
            let output = output.map_err(|error| format!("{name}: {error}"))?;
            for line in String::from_utf8_lossy(&output.stdout).lines() {
                let (resource, count) = line.rsplit_once(' ').ok_or_else(|| format!("{name} says {line:?}"))?;
                // Of several processes of one name, the sum.
                *counts.entry(format!("{name} {resource}")).or_default() += count.parse::<u64>().unwrap_or_default();
            }
            counts.insert(format!("{name} engine's networks"), length(&host.api().get("/networks").await?));
            // Together: the tasks of a schedule go now here, now there.
            let containers = length(&host.api().get("/containers/json?all=1").await?);
            *counts.entry("all containers".into()).or_default() += containers;
            counts.insert(format!("{name} files of data"), count_files(&node.data_dir()));
        }
        for path in ["services", "tasks", "networks", "secrets", "configs", "nodes"] {
            counts.insert(format!("swarm {path}"), length(&cluster.nodes[0].api().get(&format!("/{path}")).await?));
        }
        Ok(Self(counts))
    }

    /// The most of both: a machine that was without power has nothing yet of what others keep.
    pub(crate) fn max_with(mut self, other: Self) -> Self {
        for (resource, count) in other.0 {
            let highest = self.0.entry(resource).or_default();
            *highest = count.max(*highest);
        }
        self
    }

    /// Itself, unless there is more of something than there was.
    pub(crate) fn check_growth(self, baseline: &Self) -> Outcome<Self> {
        let grown = |(resource, now): (&String, &u64)| {
            let before = baseline.0.get(resource).copied().unwrap_or_default();
            (*now > allowed(resource, before)).then(|| format!("{resource}: {before} -> {now}"))
        };
        let grown: Vec<String> = self.0.iter().filter_map(grown).collect();
        if grown.is_empty() { Ok(self) } else { Err(grown.join(", ")) }
    }

    /// The memory of all processes, in a line.
    pub(crate) fn memory(&self) -> String {
        let of_process = |(resource, kib): (&String, &u64)| {
            resource.strip_suffix(" KiB").map(|process| format!("{process} {:.1} MiB", *kib as f64 / 1024.0))
        };
        self.0.iter().filter_map(of_process).collect::<Vec<_>>().join(", ")
    }

    /// A table of both.
    pub(crate) fn comparison_table(&self, baseline: &Self) -> String {
        let row = |(resource, now): (&String, &u64)| {
            format!("{resource:<40} {:>9} {now:>9}", baseline.0.get(resource).copied().unwrap_or_default())
        };
        let rows: Vec<String> = self.0.iter().map(row).collect();
        format!("{:<40} {:>9} {:>9}\n{}", "", "at first", "at last", rows.join("\n"))
    }
}

/// How much of something is no more than there was.
fn allowed(resource: &str, before: u64) -> u64 {
    match resource.rsplit(' ').next() {
        Some("KiB") => before + before * MEMORY_TOLERANCE_PERCENT / 100,
        Some("descriptors") => before + DESCRIPTOR_TOLERANCE,
        Some("threads") => before + THREAD_TOLERANCE,
        Some("tasks" | "containers") => before + TASK_TOLERANCE,
        _ => before,
    }
}

fn length(list: &Value) -> u64 {
    list.as_array().map_or(0, Vec::len) as u64
}

fn count_files(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| if entry.path().is_dir() { count_files(&entry.path()) } else { 1 }).sum()
}
