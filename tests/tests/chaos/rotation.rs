//! Rotates the join tokens, node certificates, data keys, gossip key and root CA in turn, during a stream of writes. No
//! rotation may disrupt the cluster.

use super::{ChaosRun, SHORT_TIMEOUT, check_same_containers};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use swarmlite_tests::checks::running_containers;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{ApiClient, ApiError, Cluster, Outcome, wait};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The maximum number of attempts for a swarm update that fails with a version conflict.
const ATTEMPTS: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The path of a node's certificate, relative to its data directory.
const CERTIFICATE: &str = "certificates/swarm-node.crt";
/// The message that a manager logs once it has re-encrypted all its stored data with a new data key.
const REENCRYPTED_LOG: &str = "re-encrypted this node's";
/// The message that the leader logs when it changes a node's state.
const STATE_CHANGE_LOG: &str = "node state changed";

/// Performs all rotations, and checks that no container restarted and no failure detector suspected a node of being
/// down.
pub(crate) async fn rotate_all(run: &mut ChaosRun) -> Outcome<()> {
    let cluster = &run.cluster;
    let before = running_containers(cluster).await?;
    let state_changes = node_state_changes(cluster);
    let monitor = SuspicionMonitor::start(cluster).await?;
    let started = Instant::now();
    rotate_tokens(cluster).await?;
    log_rotated("join tokens", started);
    renew_certificates(cluster).await?;
    log_rotated("the certificates of all nodes", started);
    rotate_data_keys(cluster).await?;
    log_rotated("the data keys of all managers", started);
    rotate_gossip_key(cluster).await?;
    log_rotated("the gossip key on all nodes", started);
    rotate_root_ca(cluster).await?;
    log_rotated("the root certificate", started);
    run.let_writers_run(Duration::from_secs(2)).await;
    check_same_containers(&before, &running_containers(cluster).await?)?;
    monitor.check_no_suspicion().await?;
    let now = node_state_changes(cluster);
    if now == state_changes {
        Ok(())
    } else {
        Err(format!("node states changed: before {state_changes:?}, now {now:?}"))
    }
}

/// Continuously polls the failure detector of every node.
struct SuspicionMonitor {
    stop: Arc<AtomicBool>,
    watching: JoinHandle<Outcome<usize>>,
}

impl SuspicionMonitor {
    async fn start(cluster: &Cluster) -> Outcome<Self> {
        let (mut nodes, count) = (Vec::new(), cluster.nodes.len());
        for node in &cluster.nodes {
            let live = live_nodes(&node.poll_api()).await?;
            if live < count - 1 {
                return Err(format!("{} sees only {live} of {count} nodes as live at the start", node.name()));
            }
            nodes.push((node.name(), node.poll_api(), live));
        }
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let watching = tokio::spawn(async move {
            let mut polls = 0;
            while !stopped.load(Ordering::Relaxed) {
                for (name, api, before) in &nodes {
                    let now = live_nodes(api).await?;
                    if now < *before {
                        return Err(format!(
                            "{name} suspects a healthy node: it sees {now} live nodes, down from {before}"
                        ));
                    }
                    polls += 1;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(polls)
        });
        Ok(Self { stop, watching })
    }

    async fn check_no_suspicion(self) -> Outcome<()> {
        self.stop.store(true, Ordering::Relaxed);
        let polls = self.watching.await.map_err(|error| error.to_string())??;
        log_step(&format!("polled the failure detectors {polls} times: no node was suspected"));
        if polls == 0 { Err("no failure detector was polled, so the test proves nothing".into()) } else { Ok(()) }
    }
}

/// Returns the number of nodes that a node considers live.
async fn live_nodes(api: &ApiClient) -> Outcome<usize> {
    let gossip = api.get("/swarmlite/gossip").await?;
    gossip["Live"].as_array().map(Vec::len).ok_or_else(|| format!("no list of live nodes in {gossip}"))
}

fn log_rotated(subject: &str, started: Instant) {
    log_step(&format!("rotated {subject} after {:.1} s", started.elapsed().as_secs_f64()));
}

/// Returns the managers' log lines about node state changes.
fn node_state_changes(cluster: &Cluster) -> Vec<String> {
    let logs: Vec<String> = cluster.managers().iter().map(|manager| manager.log()).collect();
    let lines = logs.iter().flat_map(|log| log.lines()).filter(|line| line.contains(STATE_CHANGE_LOG));
    lines.map(String::from).collect()
}

/// Updates the swarm's spec, and retries after version conflicts.
async fn update_swarm(api: &ApiClient, query: &str, change: impl Fn(&mut Value)) -> Outcome<()> {
    for _ in 0..ATTEMPTS {
        let swarm = api.get("/swarm").await?;
        let mut spec = swarm["Spec"].clone();
        change(&mut spec);
        match api.post(&format!("/swarm/update?version={}{query}", swarm["Version"]["Index"]), &spec).await {
            Err(ApiError::Rejected { message, .. }) if message.contains("out of sequence") => {}
            outcome => return outcome.map(drop).map_err(String::from),
        }
    }
    Err("failed to update the swarm: too many version conflicts".into())
}

async fn rotate_tokens(cluster: &Cluster) -> Outcome<()> {
    let old = cluster.tokens().await?;
    update_swarm(&cluster.nodes[1].api(), "&rotateWorkerToken=true&rotateManagerToken=true", |_| ()).await?;
    let new = cluster.tokens().await?;
    if new.0 == old.0 || new.1 == old.1 { Err("a join token is still the old one".into()) } else { Ok(()) }
}

/// Changes the certificate validity, which makes every node renew its certificate.
async fn renew_certificates(cluster: &Cluster) -> Outcome<()> {
    let read = |node: &swarmlite_tests::Node| {
        let path = node.data_dir().join(CERTIFICATE);
        std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let mut old = BTreeMap::new();
    for node in &cluster.nodes {
        old.insert(node.name(), read(node)?);
    }
    update_swarm(&cluster.nodes[2].api(), "", |spec| {
        spec["CAConfig"]["NodeCertExpiry"] = (48 * 3600 * 1_000_000_000_u64).into()
    })
    .await?;
    wait::until_sync("every node has a new certificate", SHORT_TIMEOUT, || {
        match cluster.nodes.iter().find(|node| read(node).ok().as_ref() == old.get(&node.name())) {
            None => Ok(()),
            Some(node) => Err(format!("{} has its old certificate", node.name())),
        }
    })
    .await
}

/// Enables autolock and rotates the unlock key. After each of these two steps, every manager must re-encrypt its Raft
/// log and files with new data keys.
async fn rotate_data_keys(cluster: &Cluster) -> Outcome<()> {
    let reencryptions =
        || cluster.managers().iter().map(|m| m.log().matches(REENCRYPTED_LOG).count()).collect::<Vec<_>>();
    let wait_for_all = async |before: Vec<usize>| {
        wait::until_sync("every manager has re-encrypted its disk", SHORT_TIMEOUT, || {
            let now = reencryptions();
            if now.iter().zip(&before).all(|(now, before)| now > before) { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await
    };
    let before = reencryptions();
    update_swarm(&cluster.nodes[0].api(), "", |spec| spec["EncryptionConfig"]["AutoLockManagers"] = true.into())
        .await?;
    wait_for_all(before).await?;
    let before = reencryptions();
    update_swarm(&cluster.nodes[0].api(), "&rotateManagerUnlockKey=true", |_| ()).await?;
    wait_for_all(before).await
}

async fn rotate_gossip_key(cluster: &Cluster) -> Outcome<()> {
    let response = cluster.nodes[1].api().post("/swarmlite/gossip/rotate", &Value::Null).await?;
    let old = response["Replaces"].as_u64().ok_or_else(|| format!("no key in {response}"))?;
    wait::until("every node encrypts with the new key", SHORT_TIMEOUT, || async {
        for node in &cluster.nodes {
            let gossip = node.poll_api().get("/swarmlite/gossip").await?;
            if gossip["Keys"][0].as_u64().is_none_or(|key| key <= old) {
                return Err(format!("{} has the keys {}", node.name(), gossip["Keys"]));
            }
        }
        Ok(())
    })
    .await
}

async fn rotate_root_ca(cluster: &Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    let old = api.get("/swarm").await?["TLSInfo"]["TrustRoot"].clone();
    let rotate = |spec: &mut Value| {
        let force = spec["CAConfig"]["ForceRotate"].as_u64().unwrap_or_default();
        spec["CAConfig"]["ForceRotate"] = (force + 1).into();
    };
    update_swarm(&api, "", rotate).await?;
    wait::until("every node trusts the new root CA", SHORT_TIMEOUT, || async {
        let swarm = cluster.nodes[0].poll_api().get("/swarm").await?;
        let root = &swarm["TLSInfo"]["TrustRoot"];
        if swarm["RootRotationInProgress"] != false || *root == old {
            return Err("the rotation is in progress".into());
        }
        for node in cluster.nodes[0].nodes().await? {
            if node["Description"]["TLSInfo"]["TrustRoot"] != *root {
                return Err(format!("{} trusts a different root CA", node["Description"]["Hostname"]));
            }
        }
        Ok(())
    })
    .await
}
