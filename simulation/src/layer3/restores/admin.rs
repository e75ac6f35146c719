//! The commands of the swarm's administrator. Each waits for its effect, and records the change that it made.

use super::history::Change;
use super::lab::Lab;
use super::machine::{DATABASE, VOLUME};
use super::plan::Step;
use crate::event;
use crate::layer3::http::ApiResponse;
use http::{Method, StatusCode};
use model::{NodeId, NodeState, Role};
use serde_json::{Value, json};

const LISTEN_ADDR: &str = "0.0.0.0:2377";

/// Performs one step of the swarm's growth.
pub(super) fn perform(lab: &mut Lab, step: Step) -> Result<(), String> {
    match step {
        Step::Init => init(lab),
        Step::Join(host, role) => join(lab, host, role),
        Step::Promote(host) => {
            update_node(lab, 0, host, "Role", "manager")?;
            let id = until_ready(lab, host, Role::Manager)?;
            lab.history.acknowledged.insert(Change::Promotion(id));
            Ok(())
        }
        Step::Move => {
            let is_target = |host: &usize| lab.machines[*host].is_member() && lab.machines[*host].database().is_none();
            let targets: Vec<usize> = lab.hosts().filter(is_target).collect();
            move_volume(lab, 0, lab.rand.pick(&targets).copied())
        }
        Step::Drain => move_volume(lab, 0, None),
        Step::Write(duration) => {
            lab.writing = lab.hosts().collect();
            lab.run_for(duration)
        }
        Step::Idle(duration) => lab.run_for(duration),
    }
}

fn address(lab: &Lab, host: usize) -> String {
    format!("{}:2377", lab.machines[host].host.ip)
}

fn init(lab: &mut Lab) -> Result<(), String> {
    let spec = json!({ "Raft": { "SnapshotInterval": 40, "LogEntriesForSlowFollowers": 10 } });
    let init = json!({ "ListenAddr": LISTEN_ADDR, "AdvertiseAddr": address(lab, 0), "Spec": spec });
    lab.request(0, Method::POST, "/swarm/init", init)?;
    let web =
        json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": "web:1" } }, "Mode": { "Global": {} } });
    let mount = json!({ "Type": "volume", "Source": VOLUME, "Target": "/data" });
    let database = json!({
        "Name": DATABASE,
        "TaskTemplate": {
            "ContainerSpec": { "Image": "db:1", "Mounts": [mount] },
            "RestartPolicy": { "Condition": "any", "Delay": 500_000_000_u64 },
        },
        // A move waits this long for the new task to fail.
        "UpdateConfig": { "Parallelism": 1, "Monitor": 300_000_000_u64 },
        "Mode": { "Replicated": { "Replicas": 1 } },
    });
    for service in [web, database] {
        lab.request(0, Method::POST, "/services/create", service)?;
    }
    lab.until("the database runs", |lab| lab.volume.newest).map(drop)
}

fn join(lab: &mut Lab, host: usize, role: Role) -> Result<(), String> {
    send_join(lab, host, 0, role)?;
    let id = until_ready(lab, host, role)?;
    lab.history.acknowledged.insert(Change::Join(id));
    Ok(())
}

/// Names the manager to each worker that knows only machines which are no managers, and so cannot talk to any.
pub(super) fn refer_stranded_workers(lab: &mut Lab, manager: usize) -> Result<(), String> {
    let managers: Vec<String> =
        lab.hosts().filter(|host| lab.machines[*host].may_be_manager()).map(|host| address(lab, host)).collect();
    let is_stranded = |host: &usize| {
        let local = lab.machines[*host].host.node().map(|node| node.local_view()).unwrap_or_default();
        local.node_id.is_some() && local.remote_managers.iter().all(|(_, addr)| !managers.contains(addr))
    };
    for host in lab.hosts().filter(is_stranded).collect::<Vec<_>>() {
        event!("admin", "names n{manager} to n{host}, which knows no manager");
        send_join(lab, host, manager, Role::Worker)?;
    }
    Ok(())
}

fn send_join(lab: &mut Lab, host: usize, manager: usize, role: Role) -> Result<(), String> {
    let swarm = lab.request(manager, Method::GET, "/swarm", Value::Null)?;
    let join = json!({
        "ListenAddr": LISTEN_ADDR,
        "AdvertiseAddr": address(lab, host),
        "RemoteAddrs": [address(lab, manager)],
        "JoinToken": swarm["JoinTokens"][if role == Role::Manager { "Manager" } else { "Worker" }],
    });
    lab.request(host, Method::POST, "/swarm/join", join).map(drop)
}

fn until_ready(lab: &mut Lab, host: usize, role: Role) -> Result<NodeId, String> {
    lab.until("the node is ready in its role", |lab| {
        let (machine, state) = (&lab.machines[host], lab.machines[0].state()?);
        let id = machine.node_id()?;
        let votes = machine.view().is_some_and(|view| view.voters.contains(&view.raft_id));
        let is_ready = state.node(&id)?.status.state == NodeState::Ready && machine.running().next().is_some();
        (is_ready && votes == (role == Role::Manager)).then_some(id)
    })
}

fn update_node(lab: &mut Lab, manager: usize, host: usize, field: &str, value: &str) -> Result<(), String> {
    let path = format!("/nodes/{}", lab.machines[host].node_id().ok_or("the node is in no swarm")?);
    let mut answer = String::new();
    // The update conflicts with a new status of the node.
    for _ in 0..5 {
        let mut node = lab.request(manager, Method::GET, &path, Value::Null)?;
        node["Spec"][field] = json!(value);
        let update = format!("{path}/update?version={}", node["Version"]["Index"]);
        match lab.send(manager, Method::POST, &update, node["Spec"].take())? {
            ApiResponse::Received(StatusCode::OK, _) => return Ok(()),
            other => answer = other.summary(),
        }
    }
    Err(format!("failed to set the {field} of n{host} to {value}: {answer}"))
}

/// Moves the volume to a target. Without a target, drains the volume's node until the volume has moved.
pub(super) fn move_volume(lab: &mut Lab, manager: usize, target: Option<usize>) -> Result<(), String> {
    let (source, _) = lab.volume.newest.ok_or("the volume has no data")?;
    event!("admin", "moves the volume from n{source} to {target:?}");
    match target {
        Some(target) => {
            let path = format!("/swarmlite/volumes/{VOLUME}/move");
            lab.request(manager, Method::POST, &path, json!({ "Node": format!("n{target}") }))?;
        }
        None => update_node(lab, manager, source, "Availability", "drain")?,
    }
    let id = lab.until("the volume has moved", |lab| {
        let state = lab.machines[manager].state()?;
        let last = state.volume_operations().max_by_key(|operation| operation.meta.version)?;
        (lab.volume.newest?.0 != source && last.phase == model::OperationPhase::Finished).then(|| last.id.clone())
    })?;
    lab.history.acknowledged.insert(Change::Move(id));
    if target.is_none() {
        update_node(lab, manager, source, "Availability", "active")?;
        lab.until("the drained node has a task again", |lab| lab.machines[source].running().next())?;
    }
    Ok(())
}

/// Runs `init --force-new-cluster` on the first of some hosts that accepts it, and returns that host.
pub(super) fn force_new_cluster(lab: &mut Lab, hosts: &[usize]) -> Result<usize, String> {
    let mut refusals = Vec::new();
    for &host in hosts {
        let kept: Vec<Change> = lab.history.configs_of(host).collect();
        let init = json!({ "ListenAddr": LISTEN_ADDR, "ForceNewCluster": true });
        event!("admin", "forces a new cluster on n{host}");
        let response = lab.send(host, Method::POST, "/swarm/init", init)?;
        event!("admin", "n{host} answers: {}", response.summary());
        // The command continues after the client's timeout.
        if let ApiResponse::Received(StatusCode::OK, _) | ApiResponse::Lost = response {
            lab.required = kept.into_iter().collect();
            return Ok(host);
        }
        refusals.push(format!("n{host}: {}", response.summary()));
    }
    Err(format!("history-recovers: no manager accepts `init --force-new-cluster`: {refusals:?}"))
}
