//! Breaks and repairs nodes.

use crate::features::Feature::{self, *};
use crate::finding::Checked;
use crate::shell::Shell;
use crate::swarm::Swarm;
use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::cluster::READY_TIMEOUT;
use swarmlite_tests::{Outcome, programs, wait};
use tokio::io::AsyncWriteExt;

/// How long a fault lasts if the swarm has no quorum without its node. Other faults last until a step heals them.
const OUTAGE: Duration = Duration::from_secs(3);
/// The requests of stalled clients: three for streams, and an incomplete one.
const STALLED_REQUESTS: [&str; 4] = [
    "GET /events HTTP/1.1\r\nHost: swarm\r\n\r\n",
    "GET /swarmlite/watch HTTP/1.1\r\nHost: swarm\r\n\r\n",
    "GET /swarmlite/stacks/STACK/logs?follow=1&stdout=1&stderr=1 HTTP/1.1\r\nHost: swarm\r\n\r\n",
    "POST /services/create HTTP/1.1\r\nHost: swarm\r\nContent-Length: 100\r\n\r\n{",
];

#[derive(Debug, Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) kind: Feature,
    pub(crate) node: usize,
}

/// Returns the fault for a step, or `None` if the swarm cannot have it now.
pub(crate) fn choose(swarm: &Swarm, kind: Feature, node: usize) -> Option<Fault> {
    let last = swarm.cluster.nodes.len() - 1;
    let node = if kind == FullDisk { last } else { swarm.index(node) };
    let is_possible = match kind {
        Rejoin => !swarm.managers.contains(&node),
        RestoredDisk => can_restore(swarm, node) && swarm.disks.has_snapshot(&swarm.cluster.nodes[node]),
        BlockedDataPath | BlockedGossip => last > 0,
        _ => true,
    };
    (is_possible && swarm.fault.is_none()).then_some(Fault { kind, node })
}

/// Returns whether a node may boot with an earlier data directory. With fewer than three managers, the swarm would wait
/// for an operator's decision.
pub(crate) fn can_restore(swarm: &Swarm, node: usize) -> bool {
    !swarm.managers.contains(&node) || swarm.managers.len() >= 3
}

/// Returns the nodes that the leader may take for lost. An isolated single manager still leads, and loses all others.
pub(crate) fn lost_nodes(swarm: &Swarm, fault: Fault) -> Vec<usize> {
    if [Partition, OneWayLink].contains(&fault.kind) && swarm.managers.iter().eq([&fault.node]) {
        (0..swarm.cluster.nodes.len()).filter(|node| *node != fault.node).collect()
    } else {
        vec![fault.node]
    }
}

pub(crate) async fn inject(swarm: &mut Swarm, shell: &mut Shell, fault: Fault, variant: usize) -> Checked {
    let (Fault { kind, node }, name) = (fault, swarm.name(fault.node));
    shell.record(format!("# {kind:?} on {name}"));
    swarm.has_had_fault = true;
    let cluster = &mut swarm.cluster;
    match kind {
        PowerCut => cluster.cut_power(node),
        RestoredDisk => return Ok(swarm.disks.restore(cluster, node).await?),
        Reboot => {
            cluster.nodes[node].terminate().await?;
            cluster.private_engines[node].request_stop()?;
            cluster.private_engines[node].wait_stopped().await?;
        }
        DaemonCrash => cluster.nodes[node].kill()?,
        DaemonRestart => cluster.nodes[node].terminate().await?,
        StoppedDaemon => cluster.signal(node, Signal::STOP)?,
        Partition => cluster.disconnect(node)?,
        OneWayLink => cluster.block_inbound(node)?,
        StoppedEngine => on_host(swarm, shell, node, "pkill -STOP -x dockerd")?,
        BlockedDataPath => on_host(swarm, shell, node, &block("udp dport 4789-4790"))?,
        BlockedGossip => on_host(swarm, shell, node, &block("udp dport 7946"))?,
        FullDisk => on_host(swarm, shell, node, &format!("! cat /dev/zero >{}", filler(swarm, node)))?,
        HelperCrash => {
            // The brackets keep the pattern from matching the shell. A node may run no proxy.
            let helper = ["[p]roxy", "[d]ata-path"][variant % 2];
            return Ok(on_host(swarm, shell, node, &format!("pkill -KILL -f '{helper} --data-dir' || true"))?);
        }
        _ => return rejoin(swarm, shell, node).await,
    }
    swarm.fault = Some(fault);
    let needs_node = swarm.managers.contains(&node) && swarm.managers.len() < 3;
    if needs_node && ![BlockedDataPath, BlockedGossip, StoppedEngine].contains(&kind) {
        tokio::time::sleep(OUTAGE).await;
        heal(swarm, shell).await?;
    }
    Ok(())
}

/// Ends the current fault, and disconnects the stalled clients.
pub(crate) async fn heal(swarm: &mut Swarm, shell: &mut Shell) -> Checked {
    swarm.stalled_clients.clear();
    let Some(Fault { kind, node }) = swarm.fault.take() else { return Ok(()) };
    shell.record(format!("# End of {kind:?} on {}", swarm.name(node)));
    let cluster = &mut swarm.cluster;
    match kind {
        PowerCut | Reboot => cluster.boot(node).await?,
        DaemonCrash | DaemonRestart => cluster.restart(node).await?,
        StoppedDaemon => cluster.signal(node, Signal::CONT)?,
        Partition | OneWayLink => cluster.heal(node)?,
        StoppedEngine => on_host(swarm, shell, node, "pkill -CONT -x dockerd")?,
        FullDisk => on_host(swarm, shell, node, &format!("rm {}", filler(swarm, node)))?,
        _ => on_host(swarm, shell, node, "nft delete table inet fault")?,
    }
    Ok(())
}

pub(crate) async fn stall_clients(swarm: &mut Swarm, shell: &mut Shell, stack: &str) -> Outcome<()> {
    shell.record("# Clients request events and logs, and then neither read nor disconnect".into());
    for request in STALLED_REQUESTS {
        let mut stream = tokio::net::UnixStream::connect(swarm.manager(0).socket()).await.map_err(|e| e.to_string())?;
        stream.write_all(request.replace("STACK", stack).as_bytes()).await.map_err(|error| error.to_string())?;
        swarm.stalled_clients.push(stream);
    }
    Ok(())
}

/// Makes a worker leave the swarm and join it as a new node, and removes the old node.
async fn rejoin(swarm: &mut Swarm, shell: &mut Shell, node: usize) -> Checked {
    let cluster = &mut swarm.cluster;
    let ((_, token), remote) = (cluster.tokens().await?, cluster.nodes[0].control_addr());
    let (api, old) = (cluster.nodes[0].api(), cluster.nodes[node].id.clone());
    cluster.nodes[node].api().post("/swarm/leave", &Value::Null).await?;
    cluster.nodes[node].join(&remote, &token).await?;
    wait::until("the node that left is down", READY_TIMEOUT, || async {
        let status = &api.get(&format!("/nodes/{old}")).await?["Status"];
        if status["State"] == "down" { Ok(()) } else { Err(status.to_string()) }
    })
    .await?;
    shell.require(&cluster.nodes[0], &format!("node rm {old}")).await.map(drop)
}

fn block(packets: &str) -> String {
    format!("nft 'table inet fault {{ chain input {{ type filter hook input priority -10; {packets} drop; }}; }}'")
}

fn filler(swarm: &Swarm, node: usize) -> String {
    swarm.cluster.nodes[node].data_dir().join("filler").display().to_string()
}

/// Runs a script in the namespaces of a host. Only a host with its own engine has its own processes.
fn on_host(swarm: &Swarm, shell: &mut Shell, node: usize, script: &str) -> Outcome<()> {
    shell.record(format!("# On that host: {script}"));
    let mut command = match swarm.cluster.private_engines.get(node) {
        Some(engine) => engine.command(Path::new("sh"))?,
        None if script.contains("pkill") => return Err(format!("`{script}` needs a host with its own processes")),
        None => swarm.cluster.network().command(node, Path::new("sh")),
    };
    programs::run(command.args(["-c", script]))
}
