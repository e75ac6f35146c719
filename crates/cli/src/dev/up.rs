//! The `swarmlite dev up` command, which creates a cluster on this host. It starts one daemon per node, initializes a
//! swarm on the first node, joins the other nodes to it, and waits until all are ready.

use super::state::{CONTROL_PORT, Cluster, ClusterDir, DevNode};
use super::{DevClient, DevError, EngineKind, UpArgs, down, process, show};
use crate::format::count;
use engine::Engine as _;
use serde_json::{Value, json};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Child;
use std::time::Duration;
use tokio::time::Instant;

/// A cluster uses the loopback network `127.0.N.0/24`. These are the values of `N` to try, in order.
const NETWORKS: std::ops::RangeInclusive<u8> = 77..=99;
/// How long to wait for a daemon's API to respond.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a node to become an active member.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Creates a cluster. On failure, stops everything that it started and keeps the logs.
pub(super) async fn up(api: &DevClient, cluster_dir: &ClusterDir, args: &UpArgs) -> Result<(), DevError> {
    if let Some(cluster) = cluster_dir.find()? {
        let (running, nodes) = (cluster.running(), cluster.nodes.len());
        return Err(DevError::Exists { dir: cluster_dir.dir().to_path_buf(), running, nodes });
    }
    if args.engine == EngineKind::Docker {
        check_engine(&args.docker_host).await?;
    }
    let mut cluster = plan(cluster_dir.dir(), args)?;
    // Remove leftovers of a cluster that failed to start.
    cluster_dir.clear(&cluster)?;
    let started = Instant::now();
    match bring_up(api, cluster_dir, &mut cluster).await {
        Ok(()) => {
            let (nodes, be) = (cluster.nodes.len(), if cluster.nodes.len() == 1 { "is" } else { "are" });
            eprintln!("{} {be} ready after {:.1} s", count(nodes, "node"), started.elapsed().as_secs_f64());
            show::print_table(api, &cluster).await;
            show::print_next_steps(cluster_dir, &cluster);
            Ok(())
        }
        Err(error) => {
            down::stop_everything(&cluster).await;
            cluster_dir.remove_cluster_file()?;
            Err(error)
        }
    }
}

async fn check_engine(host: &str) -> Result<(), DevError> {
    let no_engine = |error: engine::EngineError| DevError::NoEngine { reason: error.to_string() };
    down::engine_at(host)?.describe().await.map(drop).map_err(no_engine)
}

fn plan(dir: &Path, args: &UpArgs) -> Result<Cluster, DevError> {
    let total = args.managers + args.workers;
    let network = NETWORKS.into_iter().find(|network| is_free(*network, total)).ok_or(DevError::NoAddress)?;
    let names = (1..=args.managers)
        .map(|i| (format!("manager{i}"), true))
        .chain((1..=args.workers).map(|i| (format!("worker{i}"), false)));
    let nodes = names
        .zip(1u8..)
        .map(|((name, manager), host)| DevNode::new(dir, name, manager, format!("127.0.{network}.{host}")))
        .collect::<Result<Vec<_>, _>>()?;
    let program = std::env::current_exe().map_err(DevError::io("/proc/self/exe"))?;
    Ok(Cluster { engine: args.engine, docker_host: args.docker_host.clone(), program, nodes })
}

/// Returns whether the control and gossip ports are free on all required addresses.
fn is_free(network: u8, nodes: u8) -> bool {
    (1..=nodes).all(|host| {
        let at = |port| SocketAddr::from(([127, 0, network, host], port));
        // Check both ports, because a worker of another dev cluster listens only on the gossip port.
        TcpListener::bind(at(CONTROL_PORT)).is_ok() && std::net::UdpSocket::bind(at(node::GOSSIP_PORT)).is_ok()
    })
}

async fn bring_up(api: &DevClient, cluster_dir: &ClusterDir, cluster: &mut Cluster) -> Result<(), DevError> {
    eprintln!("starting {} daemons …", cluster.nodes.len());
    let mut children = Vec::new();
    for index in 0..cluster.nodes.len() {
        let (child, process) = process::spawn(cluster, &cluster.nodes[index])?;
        children.push(child);
        cluster.nodes[index].process = Some(process);
        cluster_dir.save(cluster)?;
    }
    for (node, child) in cluster.nodes.iter().zip(&mut children) {
        wait_for_api(api, node, Some(child)).await?;
    }
    let first = cluster.nodes[0].clone();
    api.post(&first, "/swarm/init", &init_request(&first, cluster.engine))
        .await
        .map_err(request_failed(&first, "failed to initialize the swarm"))?;
    cluster.nodes[0].node_id = wait_for_membership(api, &first).await?;
    for index in 1..cluster.nodes.len() {
        let node = &cluster.nodes[index];
        eprintln!("joining {} …", node.name);
        let (path, field) =
            if node.manager { ("/swarm?token=manager", "Manager") } else { ("/swarm?token=worker", "Worker") };
        let swarm = api.get(&first, path).await.map_err(request_failed(&first, "failed to read the join token"))?;
        let token = &swarm["JoinTokens"][field];
        api.post(node, "/swarm/join", &join_request(node, &first, token))
            .await
            .map_err(request_failed(node, "failed to join the swarm"))?;
        cluster.nodes[index].node_id = wait_for_membership(api, node).await?;
        cluster_dir.save(cluster)?;
    }
    cluster_dir.save(cluster)?;
    wait_until_all_ready(api, cluster).await
}

/// Waits until a node's API responds. Fails immediately if its process has exited.
pub(super) async fn wait_for_api(api: &DevClient, node: &DevNode, child: Option<&mut Child>) -> Result<(), DevError> {
    let mut child = child;
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let reason = match api.ping(node).await {
            Ok(_) => return Ok(()),
            Err(reason) => reason,
        };
        let ended = match &mut child {
            Some(child) => child.try_wait().map_err(DevError::io("the daemon"))?.map(|status| status.to_string()),
            None => (!node.is_running()).then(|| "the process no longer exists".to_string()),
        };
        if let Some(how) = ended {
            return Err(DevError::Exited {
                name: node.name.clone(),
                how,
                log: node.log(),
                tail: process::log_tail(node, 10),
            });
        }
        sleep_or_time_out(node, deadline, "respond", START_TIMEOUT, reason).await?;
    }
}

/// Waits until a node is an active member of the swarm or is locked, and returns its ID.
pub(super) async fn wait_for_membership(api: &DevClient, node: &DevNode) -> Result<String, DevError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let reason = match api.get(node, "/info").await {
            Ok(info) => match (info["Swarm"]["LocalNodeState"].as_str(), info["Swarm"]["NodeID"].as_str()) {
                (Some("active"), Some(id)) if !id.is_empty() => return Ok(id.to_string()),
                (Some("locked"), _) => {
                    let (name, socket) = (&node.name, node.socket());
                    eprintln!("{name} is locked; run `swarmlite -H unix://{} swarm unlock`", socket.display());
                    return Ok(node.node_id.clone());
                }
                (state, _) => match (state.unwrap_or("?"), info["Swarm"]["Error"].as_str().unwrap_or_default()) {
                    (state, "") => format!("state: {state}"),
                    (state, error) => format!("state: {state}; {error}"),
                },
            },
            Err(reason) => reason,
        };
        sleep_or_time_out(node, deadline, "become an active swarm member", JOIN_TIMEOUT, reason).await?;
    }
}

/// Waits until a manager reports all running nodes as ready and all running managers as reachable.
pub(super) async fn wait_until_all_ready(api: &DevClient, cluster: &Cluster) -> Result<(), DevError> {
    let Some(first) = cluster.nodes.iter().find(|node| node.manager && node.is_running()) else { return Ok(()) };
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let (node, action, reason) = match api.get(first, "/nodes").await {
            Ok(nodes) => match not_ready(&nodes, cluster.nodes.iter().filter(|node| node.is_running())) {
                None => return Ok(()),
                Some(node) => (node, "become ready", format!("according to {}", first.name)),
            },
            Err(reason) => (first, "report all nodes as ready", reason),
        };
        sleep_or_time_out(node, deadline, action, JOIN_TIMEOUT, reason).await?;
    }
}

/// Returns the first of `candidates` that is not ready.
fn not_ready<'a>(nodes: &Value, mut candidates: impl Iterator<Item = &'a DevNode>) -> Option<&'a DevNode> {
    let ready = |node: &&DevNode| {
        nodes.as_array().into_iter().flatten().any(|listed| {
            let reachable = !node.manager || listed["ManagerStatus"]["Reachability"] == "reachable";
            listed["ID"] == node.node_id.as_str() && listed["Status"]["State"] == "ready" && reachable
        })
    };
    candidates.find(|node| !ready(node))
}

async fn sleep_or_time_out(
    node: &DevNode,
    deadline: Instant,
    action: &'static str,
    timeout: Duration,
    reason: String,
) -> Result<(), DevError> {
    if Instant::now() >= deadline {
        let (name, log) = (node.name.clone(), node.log());
        return Err(DevError::Timeout {
            name,
            action,
            seconds: timeout.as_secs(),
            reason: format!(" ({reason})"),
            log,
        });
    }
    tokio::time::sleep(POLL_INTERVAL).await;
    Ok(())
}

fn request_failed(node: &DevNode, action: &'static str) -> impl FnOnce(String) -> DevError {
    let (name, log) = (node.name.clone(), node.log());
    move |reason| DevError::RequestFailed { name, action, reason, log }
}

fn init_request(node: &DevNode, engine: EngineKind) -> Value {
    let mut request = json!({ "ListenAddr": node.remote(), "AdvertiseAddr": node.remote() });
    // A stack with a route fails without a proxy. Real proxies would compete for this host's ports 80 and 443.
    if engine == EngineKind::Embedded {
        request["Spec"] = json!({ "Labels": { labels::ROUTE_NODES: "managers" } });
    }
    request
}

fn join_request(node: &DevNode, first: &DevNode, token: &Value) -> Value {
    json!({ "ListenAddr": node.remote(), "AdvertiseAddr": node.remote(), "RemoteAddrs": [first.remote()], "JoinToken": token })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_nodes() -> Vec<DevNode> {
        let node = |name: &str, manager, id: &str| {
            let mut node = DevNode::new(Path::new("/d"), name.into(), manager, String::new()).expect("short path");
            node.node_id = id.into();
            node
        };
        vec![node("manager1", true, "a"), node("worker1", false, "b")]
    }

    #[test]
    fn not_ready_finds_first_unready_node() {
        let nodes = two_nodes();
        let manager = json!({"ID": "a", "Status": {"State": "ready"}, "ManagerStatus": {"Reachability": "reachable"}});
        let lost = json!({"ID": "a", "Status": {"State": "ready"}, "ManagerStatus": {"Reachability": "unreachable"}});
        let worker = json!({"ID": "b", "Status": {"State": "ready"}});
        let down = json!({"ID": "b", "Status": {"State": "down"}});
        for (listed, expected) in [
            (json!([manager, worker]), None),
            (json!([lost, worker]), Some("manager1")),
            (json!([manager, down]), Some("worker1")),
            (json!([manager]), Some("worker1")),
            (json!(null), Some("manager1")),
        ] {
            assert_eq!(not_ready(&listed, nodes.iter()).map(|node| node.name.as_str()), expected, "{listed}");
        }
    }

    #[test]
    fn addresses_in_use_are_skipped() {
        // Use a network that a real cluster is unlikely to pick.
        let _taken = TcpListener::bind(SocketAddr::from(([127, 0, 98, 2], CONTROL_PORT))).expect("free");
        assert!(!is_free(98, 3));
        assert!(is_free(98, 1));
        let _gossips = std::net::UdpSocket::bind(SocketAddr::from(([127, 0, 98, 1], node::GOSSIP_PORT))).expect("free");
        assert!(!is_free(98, 1));
    }
}
