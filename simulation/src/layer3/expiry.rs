//! A scripted scenario in which a node is partitioned until its certificate expires. The other nodes renew theirs in
//! time. When the partition heals, all managers reject the node, and the leader reports it as down.

use super::clock::{EPOCH, set_elapsed};
use super::host::SimHost;
use super::http::{ApiResponse, send_request};
use super::run::Failure;
use super::user::bootstrap_with_spec;
use crate::event;
use crate::trace::{self, Fingerprint};
use http::{Method, StatusCode};
use model::limits::{ELECTION_TICK_MAX, HEARTBEAT_TICK_MAX};
use node::InjectedBugs;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Three managers and two workers. The last worker is partitioned.
const HOSTS: usize = 5;
const MANAGERS: usize = 3;
/// The shortest certificate validity that is allowed.
const EXPIRY: Duration = Duration::from_secs(3600);
/// How far the clocks move forward in one jump. A node may delay renewal until 20% of [`EXPIRY`] remains. The jump must
/// be shorter than this remainder, or a certificate could expire before its node tries to renew it.
const CLOCK_JUMP: Duration = Duration::from_secs(600);
/// The time between jumps. Nodes check their certificates at least once a minute.
const JUMP_INTERVAL: Duration = Duration::from_secs(75);
/// The number of clock jumps. They add up to 90 minutes, which exceeds [`EXPIRY`].
const JUMPS: u32 = 9;
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(1500);

/// The progress of the scenario, shared by the script and the simulated user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Bootstrap,
    AdvancingClocks,
    Healed,
    Done,
}

/// Runs the certificate expiry scenario. Call this at most once per process.
///
/// # Errors
/// Fails if a node ends in the wrong state or the scenario times out.
pub fn run_expiry_scenario(seed: u64, print: bool) -> Result<Fingerprint, Failure> {
    interpose::arm(seed);
    trace::begin(print);
    set_elapsed(Duration::ZERO);
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(SystemTime::UNIX_EPOCH + EPOCH)
        .simulation_duration(SCENARIO_TIMEOUT * 2)
        .tick_duration(Duration::from_millis(20))
        .tcp_capacity(65_536)
        .udp_capacity(4096)
        .build();
    let mut hosts = Vec::new();
    for n in 1..=HOSTS {
        let name = format!("n{n}");
        let host = SimHost::new(seed, &name, sim.lookup(name.as_str()), InjectedBugs::default());
        let daemon_host = host.clone();
        sim.host(name.as_str(), move || daemon_host.clone().run_daemon());
        hosts.push(host);
    }
    let stage = Arc::new(Mutex::new(Stage::Bootstrap));
    let ips: Vec<IpAddr> = hosts.iter().map(|m| m.ip).collect();
    sim.client("user", user(ips, stage.clone()));
    let partitioned = &hosts[HOSTS - 1];
    let (mut jumps, mut next) = (0, Duration::ZERO);
    while *stage.lock() != Stage::Done {
        let now = sim.elapsed();
        set_elapsed(now);
        if now > SCENARIO_TIMEOUT {
            let problems =
                vec![format!("the scenario timed out in stage {:?} after {jumps} clock jumps", *stage.lock())];
            return Err(Failure::Liveness { problems, at: now, after: SCENARIO_TIMEOUT });
        }
        if *stage.lock() == Stage::AdvancingClocks && now >= next {
            if jumps == 0 {
                event!("world", "{} is cut off", partitioned.name);
                hosts[..HOSTS - 1].iter().for_each(|m| sim.partition(partitioned.name.as_str(), m.name.as_str()));
            }
            if jumps == JUMPS {
                event!("world", "{} is reachable again", partitioned.name);
                hosts[..HOSTS - 1].iter().for_each(|m| sim.repair(partitioned.name.as_str(), m.name.as_str()));
                *stage.lock() = Stage::Healed;
            } else {
                let by = i64::try_from(CLOCK_JUMP.as_millis()).unwrap_or(0);
                hosts.iter().for_each(|m| m.clock.jump(by));
                jumps += 1;
                event!("world", "all clocks jump forward (jump {jumps})");
            }
            next = now + JUMP_INTERVAL;
        }
        sim.step().map_err(|e| Failure::Simulator(e.to_string()))?;
    }
    Ok(trace::fingerprint())
}

/// Creates the cluster, and verifies the node states after the partition heals.
async fn user(ips: Vec<IpAddr>, stage: Arc<Mutex<Stage>>) -> turmoil::Result {
    // The cluster is idle for most of the run. Use the longest Raft heartbeat interval, so that there are far fewer
    // messages to simulate.
    let spec = json!({
        "CAConfig": { "NodeCertExpiry": EXPIRY.as_nanos() as u64 },
        "Raft": { "HeartbeatTick": HEARTBEAT_TICK_MAX, "ElectionTick": ELECTION_TICK_MAX },
    });
    bootstrap_with_spec(Some(spec), ips[0], &ips[1..MANAGERS], &ips[MANAGERS..]).await?;
    create_service(&ips, "before").await?;
    *stage.lock() = Stage::AdvancingClocks;
    while *stage.lock() < Stage::Healed {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    // Give the node time to reconnect with its expired certificate. The managers must reject every attempt.
    tokio::time::sleep(Duration::from_secs(60)).await;
    let states = node_states(&ips).await?;
    event!("user", "{states:?}");
    for (name, state) in &states {
        let expected = if *name == format!("n{HOSTS}") { "down" } else { "ready" };
        if state != expected {
            return Err(format!("{name} is {state}, expected {expected}: {states:?}").into());
        }
    }
    if states.len() != HOSTS {
        return Err(format!("some nodes are missing: {states:?}").into());
    }
    // The cluster still works with the renewed certificates.
    create_service(&ips, "after").await?;
    *stage.lock() = Stage::Done;
    Ok(())
}

async fn create_service(ips: &[IpAddr], name: &str) -> Result<(), String> {
    let spec = json!({
        "Name": name,
        "TaskTemplate": { "ContainerSpec": { "Image": "web:1" } },
        "Mode": { "Replicated": { "Replicas": 1 } },
    });
    match send_request(ips[0], Method::POST, "/v1.44/services/create", Some(&spec)).await {
        ApiResponse::Received(status, _) if status.is_success() => Ok(()),
        response => Err(format!("failed to create service {name}: {}", response.message())),
    }
}

/// Returns the hostname and state of each node.
async fn node_states(ips: &[IpAddr]) -> Result<Vec<(String, String)>, String> {
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    match send_request(ips[0], Method::GET, "/v1.44/nodes", None).await {
        ApiResponse::Received(StatusCode::OK, Value::Array(nodes)) => {
            let mut states: Vec<_> =
                nodes.iter().map(|n| (text(&n["Description"]["Hostname"]), text(&n["Status"]["State"]))).collect();
            states.sort();
            Ok(states)
        }
        response => Err(format!("failed to list nodes: {}", response.message())),
    }
}
