//! Lists the objects and files of a swarm and its engines, to check that a temporary stack leaves nothing behind.

use crate::support::{ensure, items, text};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;
use swarmlite_tests::{Cluster, Outcome, programs, wait};

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Each list of the swarm's objects, with the JSON pointer to the field that identifies an entry.
const LISTS: [(&str, &str); 5] = [
    ("/secrets", "/Spec/Name"),
    ("/configs", "/Spec/Name"),
    ("/swarmlite/images", "/ID"),
    ("/swarmlite/volumes", "/Name"),
    ("/swarmlite/stack-copies", "/Name"),
];

/// Maps a key of each object to its description. Tasks and containers have the key of their service, so the
/// replacement of a task adds nothing.
pub(crate) struct Inventory(BTreeMap<String, String>);

// === impl Inventory ===

impl Inventory {
    /// Lists what exists now. All nodes must be up.
    pub(crate) async fn take(cluster: &Cluster) -> Outcome<Self> {
        Self::list(cluster, None).await
    }

    async fn list(cluster: &Cluster, without_chunks_of: Option<usize>) -> Outcome<Self> {
        let (api, mut found) = (cluster.nodes[0].poll_api(), BTreeMap::new());
        let mut add = |key: String, what: String| found.insert(key, what);
        for (path, pointer) in LISTS {
            for object in items(&api.get(path).await?) {
                let name = object.pointer(pointer).ok_or_else(|| format!("no {pointer} in {object}"))?;
                add(format!("{path} {name}"), format!("{name} in {path}"));
            }
        }
        for network in items(&api.get("/networks").await?) {
            add(format!("network {}", network["Name"]), format!("network {}", network["Name"]));
        }
        for (path, field) in [("/tasks", "ServiceID"), ("/services", "ID")] {
            for object in items(&api.get(path).await?) {
                add(text(&object[field]), format!("{object} in {path}"));
            }
        }
        for (index, (node, engine)) in cluster.nodes.iter().zip(&cluster.private_engines).enumerate() {
            let (api, host) = (engine.api(), node.name());
            for container in items(&api.get("/containers/json?all=true").await?) {
                let what = format!("container {} on {host}", container["Names"][0]);
                let service = container["Labels"]["com.docker.swarm.service.id"].as_str();
                add(service.unwrap_or(what.as_str()).to_owned(), what);
            }
            for volume in items(&api.get("/volumes").await?["Volumes"]) {
                let what = format!("volume {} on {host}", volume["Name"]);
                add(what.clone(), what);
            }
            // An overlay network exists on whichever engines run its tasks.
            for network in items(&api.get("/networks").await?) {
                add(format!("network {}", network["Name"]), format!("network {} on {host}", network["Name"]));
            }
            // The chunks of an image have the same names on every manager.
            let chunks = std::fs::read_dir(node.data_dir().join("images")).into_iter().flatten().flatten();
            for chunk in chunks.filter(|_| without_chunks_of != Some(index)) {
                add(format!("chunk {}", chunk.file_name().display()), chunk.path().display().to_string());
            }
        }
        Ok(Self(found))
    }

    /// Waits until nothing exists that this inventory lacks, except image chunks on the manager `restarted`. It may have
    /// missed the removal of their image, and then keeps them for two hours as those of an interrupted push.
    pub(crate) async fn wait_for_no_additions(&self, cluster: &Cluster, restarted: Option<usize>) -> Outcome<()> {
        wait::until("nothing remains", CLEANUP_TIMEOUT, || async {
            let mut added = Self::list(cluster, restarted).await?.0;
            // The data of a deleted volume stays for a week, in a volume that has a keeper.
            added.retain(|key, _| !self.0.contains_key(key) && !key.contains("swarmlite-retired"));
            ensure(added.is_empty(), added.into_values().collect::<Vec<_>>().join("\n"))
        })
        .await
    }
}

/// Returns the IDs of a stack's services and tasks, and the stack's name.
pub(crate) async fn identifiers(cluster: &Cluster, stack: &str) -> Outcome<BTreeSet<String>> {
    let tasks = cluster.nodes[0].api().get("/tasks").await?;
    let mut found = BTreeSet::from([stack.to_owned()]);
    for task in items(&tasks) {
        if task["Spec"]["ContainerSpec"]["Labels"]["com.docker.stack.namespace"] == stack {
            found.extend([text(&task["ID"]), text(&task["ServiceID"])]);
        }
    }
    ensure(found.len() > 1, format!("stack {stack} has no tasks: {tasks}")).map(|()| found)
}

/// Waits until no path contains one of the `identifiers`, in a node's data directory or among its tasks' files.
pub(crate) async fn wait_for_no_files(cluster: &Cluster, identifiers: &BTreeSet<String>) -> Outcome<()> {
    wait::until_sync("no file remains", CLEANUP_TIMEOUT, || {
        for (node, engine) in cluster.nodes.iter().zip(&cluster.private_engines) {
            let mut find = Command::new("find");
            find.arg(node.data_dir()).arg(format!("/proc/{}/root/run", engine.dockerd_pid()?));
            let listed = programs::output(&mut find)?;
            let listed = String::from_utf8_lossy(&listed);
            let left: Vec<&str> =
                listed.lines().filter(|path| identifiers.iter().any(|id| path.contains(id.as_str()))).collect();
            ensure(left.is_empty(), left.join("\n"))?;
        }
        Ok(())
    })
    .await
}
