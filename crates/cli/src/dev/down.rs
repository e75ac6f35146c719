//! The `swarmlite dev down` command, and cleanup of a node's containers.

use super::state::{Cluster, ClusterDir, DevNode};
use super::{DevClient, DevError, EngineKind, show};
use crate::format::count;
use engine::{ContainerSummary, DockerEngine, DockerOptions, Engine as _, EngineError, NetworkState, Networks as _};
use labels::CONTAINER_NODE;
use model::TASK_NAME_LABEL;
use rustix::process::Signal;
use std::time::Duration;

/// The label that identifies a container's node.
const NODE_LABEL: &str = "com.docker.swarm.node.id";
/// The label with a task's name, which is also its container's name.
/// How long to wait for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// How to clean up containers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CleanupAction {
    /// Kill running containers, but keep them.
    Kill,
    /// Remove all containers, running or not.
    Remove,
}

/// Kills all nodes, and removes their containers and data.
pub(super) async fn down(api: &DevClient, cluster_dir: &ClusterDir) -> Result<(), DevError> {
    let mut cluster = cluster_dir.cluster()?;
    show::refresh_ids(api, &mut cluster).await;
    kill_all(&cluster).await?;
    let mut removed = 0;
    if cluster.engine == EngineKind::Docker {
        for node in &cluster.nodes {
            removed += clean_up_containers(&cluster, node, CleanupAction::Remove).await?;
        }
        remove_networks(&cluster).await?;
    }
    cluster_dir.clear(&cluster)?;
    eprintln!("removed {} and {}", count(cluster.nodes.len(), "node"), count(removed, "container"));
    Ok(())
}

/// Best-effort cleanup of a cluster that failed to start. Logs and data are kept.
pub(super) async fn stop_everything(cluster: &Cluster) {
    // Errors are ignored: the original error is reported instead, and the next `dev up` finds any leftovers.
    let _ = kill_all(cluster).await;
    if cluster.engine == EngineKind::Docker {
        for node in &cluster.nodes {
            let _ = clean_up_containers(cluster, node, CleanupAction::Remove).await;
        }
        let _ = remove_networks(cluster).await;
    }
}

async fn kill_all(cluster: &Cluster) -> Result<(), DevError> {
    for node in &cluster.nodes {
        if let Some(process) = &node.process {
            process.signal(&node.name, Signal::KILL)?;
        }
    }
    for node in &cluster.nodes {
        if let Some(process) = &node.process
            && !process.wait_for_exit(KILL_TIMEOUT).await
        {
            let (name, log) = (node.name.clone(), node.log());
            return Err(DevError::Timeout {
                name,
                action: "exit",
                seconds: KILL_TIMEOUT.as_secs(),
                reason: String::new(),
                log,
            });
        }
    }
    Ok(())
}

/// Kills or removes a node's containers, and returns their number.
pub(super) async fn clean_up_containers(
    cluster: &Cluster,
    node: &DevNode,
    action: CleanupAction,
) -> Result<usize, DevError> {
    if node.node_id.is_empty() {
        return Ok(0);
    }
    let failed = |error: EngineError| DevError::CleanUp {
        name: format!("the containers of {}", node.name),
        reason: error.to_string(),
    };
    let engine = engine_at(&cluster.docker_host)?;
    let mut found = engine.list(NODE_LABEL).await.map_err(failed)?;
    found.retain(|container| is_task_of(container, &node.node_id));
    for container in &found {
        match action {
            CleanupAction::Kill => engine.stop(&container.id, Duration::ZERO).await,
            CleanupAction::Remove => engine.remove(&container.id).await,
        }
        .map_err(failed)?;
    }
    // Clear the secrets and configs even for `Kill`. `Kill` simulates a host failure, and a failed host loses these
    // files because they are stored in memory.
    engine.files().clear(&node.node_id).await.map_err(failed)?;
    Ok(found.len())
}

/// Returns whether a container belongs to a task on the node. The name is checked as well as the labels, because
/// `docker commit` copies a task's labels into an image. A container started from that image has the labels but is not
/// a task.
fn is_task_of(container: &ContainerSummary, node: &str) -> bool {
    let (name, labels) = (&container.name, &container.labels);
    labels.get(NODE_LABEL).is_some_and(|found| found == node)
        && labels.contains_key(TASK_NAME_LABEL)
        && !model::has_copied_labels(name, labels)
}

/// Removes the cluster's networks from the engine and the host. Standalone containers are disconnected and keep
/// running.
async fn remove_networks(cluster: &Cluster) -> Result<(), DevError> {
    let failed = |reason: String| DevError::CleanUp { name: "the cluster's networks".into(), reason };
    let engine_failed = |error: EngineError| failed(error.to_string());
    let engine = engine_at(&cluster.docker_host)?;
    let is_own = |found: &NetworkState| {
        let owner = found.labels.get(CONTAINER_NODE);
        owner.is_some_and(|owner| cluster.nodes.iter().any(|node| node.node_id == *owner))
    };
    for network in engine.networks().await.map_err(engine_failed)?.iter().filter(|found| is_own(found)) {
        for member in engine.network_members(&network.id).await.map_err(engine_failed)? {
            engine.network_disconnect(&member.container, &network.id).await.map_err(engine_failed)?;
        }
        engine.network_remove(&network.id).await.map_err(engine_failed)?;
    }
    if let Some(node) = cluster.nodes.first() {
        node::retire_proxy(&node.network_dir()).await;
        node::retire_data_path(&node.network_dir()).await.map_err(|error| failed(error.to_string()))?;
    }
    Ok(())
}

/// Creates a client for the Docker Engine at `host`, without contacting it.
pub(super) fn engine_at(host: &str) -> Result<DockerEngine, DevError> {
    let options = DockerOptions { host: host.to_string(), ..DockerOptions::default() };
    DockerEngine::new(&options).map_err(|error| DevError::NoEngine { reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_image_container_is_not_a_task() {
        let labels = [(NODE_LABEL, "n1"), (TASK_NAME_LABEL, "web.1.x")];
        let labels = labels.map(|(label, text)| (label.to_owned(), text.to_owned()));
        let named = |name: &str| ContainerSummary {
            name: name.into(),
            labels: labels.clone().into(),
            ..ContainerSummary::default()
        };
        for (name, node, expected) in [("web.1.x", "n1", true), ("web.1.x", "n2", false), ("debug", "n1", false)] {
            assert_eq!(is_task_of(&named(name), node), expected, "{name} {node}");
        }
    }
}
