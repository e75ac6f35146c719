//! The `swarmlite dev ls` command, and the hints printed for a new cluster.

use super::state::{Cluster, ClusterDir, DevNode};
use super::{DevClient, DevError, EngineKind};
use serde_json::Value;
use std::fmt::Write as _;
use std::time::Duration;

/// The timeout for a node's `/info`, so that one hung node does not block the command.
const INFO_TIMEOUT: Duration = Duration::from_secs(1);

/// The swarm's node list. Empty if no manager responds.
pub(super) struct NodeList(Vec<Value>);

/// Fetches the node list from the first manager that responds.
pub(super) async fn fetch_nodes(api: &DevClient, cluster: &Cluster) -> NodeList {
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        if let Ok(Value::Array(nodes)) = api.get(node, "/nodes").await {
            return NodeList(nodes);
        }
    }
    NodeList(Vec::new())
}

/// Refreshes the node IDs, because a node may have left the swarm and rejoined.
pub(super) async fn refresh_ids(api: &DevClient, cluster: &mut Cluster) {
    let fetch_id = async |node: &DevNode| {
        let info = tokio::time::timeout(INFO_TIMEOUT, api.get(node, "/info")).await.ok()?.ok()?;
        info["Swarm"]["NodeID"].as_str().filter(|id| !id.is_empty()).map(str::to_owned)
    };
    let running = cluster.nodes.iter_mut().filter(|node| node.is_running());
    let refreshes = running.map(async |node| {
        if let Some(id) = fetch_id(node).await {
            node.node_id = id;
        }
    });
    futures::future::join_all(refreshes).await;
}

/// Lists the nodes.
pub(super) async fn ls(api: &DevClient, cluster_dir: &ClusterDir, quiet: bool) -> Result<(), DevError> {
    let mut cluster = cluster_dir.cluster()?;
    if quiet {
        cluster.nodes.iter().for_each(|node| println!("{}", node.name));
    } else {
        refresh_ids(api, &mut cluster).await;
        print_table(api, &cluster).await;
    }
    Ok(())
}

/// Prints the table of nodes.
pub(super) async fn print_table(api: &DevClient, cluster: &Cluster) {
    print!("{}", render(cluster, &fetch_nodes(api, cluster).await));
}

fn render(cluster: &Cluster, node_list: &NodeList) -> String {
    let header = ["NAME", "NODE ID", "ADDRESS", "PID", "STATUS", "MANAGER STATUS", "SOCKET"].map(String::from);
    let mut rows = vec![header.to_vec()];
    for node in &cluster.nodes {
        let process = node.process.as_ref().filter(|_| node.is_running());
        let status = match (process, node_list.get(&node.node_id)) {
            (None, _) => "stopped".to_string(),
            (Some(_), Some(known)) => known["Status"]["State"].as_str().unwrap_or("?").to_string(),
            (Some(_), None) => "running".to_string(),
        };
        rows.push(vec![
            node.name.clone(),
            node.node_id.clone(),
            node.address.clone(),
            process.map(|process| process.pid.to_string()).unwrap_or_default(),
            status,
            node_list.manager_status(&node.node_id),
            node.socket().display().to_string(),
        ]);
    }
    aligned(&rows)
}

fn aligned(rows: &[Vec<String>]) -> String {
    let columns = rows.first().map_or(0, Vec::len);
    let widths: Vec<usize> =
        (0..columns).map(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0)).collect();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            let _ = write!(line, "{cell:<width$}   ");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Prints example commands for a new cluster.
pub(super) fn print_next_steps(cluster_dir: &ClusterDir, cluster: &Cluster) {
    let quote = |path: String| {
        let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
        if is_plain { path } else { text::shell_quote(&path) }
    };
    let program = quote(cluster.program.display().to_string());
    let socket = quote(cluster.nodes[0].socket().display().to_string());
    let dir = quote(cluster_dir.dir().display().to_string());
    // Do not suggest DOCKER_HOST, because the next `dev up` would then mistake this node's socket for the Docker
    // Engine.
    println!("\nTry:\n  export SWARMLITE_HOST=unix://{socket}");
    println!("  {program} node ls                   (or: docker -H \"$SWARMLITE_HOST\" node ls)");
    println!("  {program} service create --name web --replicas 3 IMAGE");
    println!("  {program} dev --dir {dir} kill leader");
    println!("  {program} dev --dir {dir} start");
    println!("  {program} dev --dir {dir} down");
    if cluster.engine == EngineKind::Embedded {
        println!("\nThe engine is EMBEDDED: containers are only simulated in memory and run nothing.");
    }
}

// === impl NodeList ===

impl NodeList {
    fn get(&self, node_id: &str) -> Option<&Value> {
        self.0.iter().find(|node| node["ID"] == node_id && !node_id.is_empty())
    }

    /// Returns the manager status as `docker node ls` shows it.
    fn manager_status(&self, node_id: &str) -> String {
        let Some(status) = self.get(node_id).map(|node| &node["ManagerStatus"]).filter(|status| status.is_object())
        else {
            return String::new();
        };
        if status["Leader"] == true {
            return "Leader".into();
        }
        match status["Reachability"].as_str() {
            Some("reachable") => "Reachable".into(),
            Some("unreachable") => "Unreachable".into(),
            _ => "Unknown".into(),
        }
    }

    /// The leader's node id.
    pub(super) fn leader(&self) -> Option<String> {
        let leader = self.0.iter().find(|node| node["ManagerStatus"]["Leader"] == true)?;
        leader["ID"].as_str().map(str::to_string)
    }
}

#[cfg(test)]
mod tests {
    use super::super::state::DevNode;
    use super::*;
    use serde_json::json;
    use std::path::Path;

    #[test]
    fn table_shows_process_and_swarm_state() {
        let mut node = DevNode::new(Path::new("/d"), "manager1".into(), true, "127.0.77.1".into()).expect("short");
        node.node_id = "abc".into();
        let cluster = Cluster {
            engine: EngineKind::Embedded,
            docker_host: String::new(),
            program: "/p".into(),
            nodes: vec![node],
        };
        let node_list = NodeList(vec![
            json!({"ID": "abc", "Status": {"State": "ready"}, "ManagerStatus": {"Leader": true, "Reachability": "reachable"}}),
        ]);
        assert_eq!(
            render(&cluster, &node_list),
            "NAME       NODE ID   ADDRESS      PID   STATUS    MANAGER STATUS   SOCKET\n\
             manager1   abc       127.0.77.1         stopped   Leader           /d/manager1/swarmlite.sock\n"
        );
        assert_eq!(node_list.leader().as_deref(), Some("abc"));
        assert_eq!(node_list.manager_status("other"), "");
    }
}
