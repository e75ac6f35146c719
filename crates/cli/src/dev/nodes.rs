//! The `swarmlite dev kill`, `stop` and `start` commands.

use super::state::{Cluster, ClusterDir, DevNode};
use super::{DevClient, DevError, EngineKind, down, process, show, up};
use crate::format::count;
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::Instant;

/// How long to wait for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the cluster to report a restarted node as ready.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a daemon has to shut down gracefully, including handing over leadership.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills a node with SIGKILL.
pub(super) async fn kill(
    api: &DevClient,
    cluster_dir: &ClusterDir,
    name: &str,
    containers: bool,
) -> Result<(), DevError> {
    let node = terminate(api, cluster_dir, name, Signal::KILL, "exit", KILL_TIMEOUT).await?;
    if containers {
        let cluster = cluster_dir.cluster()?;
        if cluster.engine == EngineKind::Docker {
            let killed = down::clean_up_containers(&cluster, &node, down::CleanupAction::Kill).await?;
            eprintln!("killed {} of {}", count(killed, "container"), node.name);
        }
    }
    println!("{}", node.name);
    Ok(())
}

/// Stops a node gracefully.
pub(super) async fn stop(api: &DevClient, cluster_dir: &ClusterDir, name: &str) -> Result<(), DevError> {
    let node = terminate(api, cluster_dir, name, Signal::TERM, "stop", STOP_TIMEOUT).await?;
    println!("{}", node.name);
    Ok(())
}

async fn terminate(
    api: &DevClient,
    cluster_dir: &ClusterDir,
    name: &str,
    signal: Signal,
    action: &'static str,
    timeout: Duration,
) -> Result<DevNode, DevError> {
    let mut cluster = cluster_dir.cluster()?;
    show::refresh_ids(api, &mut cluster).await;
    let index = find(api, &cluster, name).await?;
    let node = cluster.nodes[index].clone();
    let Some(process) = node.process.as_ref().filter(|process| process.is_alive()) else {
        return Err(DevError::NotRunning(node.name));
    };
    let started = Instant::now();
    process.signal(&node.name, signal)?;
    if !process.wait_for_exit(timeout).await {
        return Err(DevError::Timeout {
            log: node.log(),
            name: node.name,
            action,
            seconds: timeout.as_secs(),
            reason: String::new(),
        });
    }
    eprintln!("{} exited after {} ms", node.name, started.elapsed().as_millis());
    cluster.nodes[index].process = None;
    cluster_dir.save(&cluster)?;
    Ok(node)
}

async fn find(api: &DevClient, cluster: &Cluster, name: &str) -> Result<usize, DevError> {
    if name == "leader" {
        let leader = show::fetch_nodes(api, cluster).await.leader().ok_or(DevError::NoLeader)?;
        return cluster.nodes.iter().position(|node| node.node_id == leader).ok_or(DevError::NoLeader);
    }
    cluster.position(name)
}

/// Starts one node, or all that are not running.
pub(super) async fn start(api: &DevClient, cluster_dir: &ClusterDir, name: Option<&str>) -> Result<(), DevError> {
    let mut cluster = cluster_dir.cluster()?;
    let chosen = match name {
        Some(name) => {
            let index = cluster.position(name)?;
            if cluster.nodes[index].is_running() {
                return Err(DevError::Running(name.to_string()));
            }
            vec![index]
        }
        None => (0..cluster.nodes.len()).filter(|index| !cluster.nodes[*index].is_running()).collect(),
    };
    let mut children = Vec::new();
    for index in &chosen {
        let (child, process) = process::spawn(&cluster, &cluster.nodes[*index])?;
        cluster.nodes[*index].process = Some(process);
        cluster_dir.save(&cluster)?;
        children.push(child);
    }
    for (index, child) in chosen.iter().zip(&mut children) {
        up::wait_for_api(api, &cluster.nodes[*index], Some(child)).await?;
    }
    for index in &chosen {
        up::wait_for_membership(api, &cluster.nodes[*index]).await?;
    }
    // A restarted node takes a moment to be listed as ready. A timeout is not an error, because this call waits for all
    // nodes, and others may be unready for unrelated reasons.
    let _ = tokio::time::timeout(READY_TIMEOUT, up::wait_until_all_ready(api, &cluster)).await;
    for index in chosen {
        println!("{}", cluster.nodes[index].name);
    }
    Ok(())
}
