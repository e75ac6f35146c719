//! Compares the throughput of `service port-forward` with that of `ssh -L` (row 31 of the results table).
//!
//! A client on a host outside the swarm sends one stream to a container. Both methods log in to the same `sshd` on the
//! manager, and `ssh -L` continues from there to a port that the container publishes on its host. The container runs
//! first on the manager and then on a worker.

use crate::plan::Rounds;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use serde_json::json;
use std::path::Path;
use swarmlite_tests::checks::wait_running_tasks;
use swarmlite_tests::cluster::{READY_TIMEOUT, service_spec};
use swarmlite_tests::port_forward::PortForward;
use swarmlite_tests::programs::{self, BackgroundProcess};
use swarmlite_tests::ssh::SshServer;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, wait};

/// The row of this benchmark.
pub(crate) const ROW: u8 = 31;

/// The port on which the load image discards all data. The load generator always connects to this port.
const SINK_PORT: u16 = 5001;
/// The local addresses of `service port-forward` and of `ssh -L`.
const LOCAL_ADDRESSES: [&str; 2] = ["127.0.0.1", "127.0.0.2"];
/// For each node, the name of its service, which is also the prefix of the benchmark IDs.
const SERVICES: [&str; 2] = ["forward-manager", "forward-worker"];

/// Measures the row on a swarm of a manager and a worker.
pub(crate) async fn measure(rounds: &Rounds, table: &mut ResultTable) {
    eprintln!("{}: row {ROW} …", Product::Lite);
    let options = ClusterOptions { managers: 1, workers: 1, private_engines: true, ..ClusterOptions::default() };
    let measured = match Cluster::start(options).await {
        Ok(cluster) => cluster.run_scenario(async |cluster| compare(cluster, rounds, table).await).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = measured {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

async fn compare(cluster: &Cluster, rounds: &Rounds, table: &mut ResultTable) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let program = image::compile_load_program(dir.path())?;
    let server = SshServer::start_on(cluster.network(), 0).await?;
    let laptop = cluster.network().namespace_path(cluster.nodes.len());
    let on_laptop = |line: String| server.command(&format!("nsenter --net={} -- {line}", laptop.display()));
    for (node, name) in cluster.nodes.iter().zip(SERVICES) {
        image::import_load(&cluster.private_engines[node.index].api(), &program).await?;
        start_sink(cluster, name, &node.id).await?;
        // `good` is a host alias for the test's SSH server.
        let socket = cluster.nodes[0].socket();
        let forward = format!("swarmlite -H ssh://good{} service port-forward {name} {SINK_PORT}", socket.display());
        let _forward = PortForward::start(&mut on_laptop(forward)).await?;
        let tunnel = format!("ssh -N -L {}:{SINK_PORT}:{} good", LOCAL_ADDRESSES[1], node.socket_addr(SINK_PORT));
        let _tunnel = BackgroundProcess::start("tunnel", server.home(), &mut on_laptop(tunnel))?;
        for address in LOCAL_ADDRESSES {
            wait::until_sync("data flows", READY_TIMEOUT, || flood(cluster, &program, address, 1)).await?;
        }

        settle().await;
        let mut rates = [Vec::new(), Vec::new()];
        // The methods alternate, so that a change in the host's load affects both.
        for _ in 0..rounds.creates {
            for (samples, address) in rates.iter_mut().zip(LOCAL_ADDRESSES) {
                samples.push(flood(cluster, &program, address, rounds.seconds)?);
            }
        }
        let [ours, theirs] = rates.map(Measurement::median_of);
        table.put(Product::Lite, &format!("{name}-ratio"), Measurement::new(ours.value / theirs.value));
        table.put(Product::Lite, name, ours);
        table.put(Product::Lite, &format!("{name}-ssh"), theirs);
    }
    Ok(())
}

/// Creates a service of the load image on the node with this ID, and waits until it runs.
async fn start_sink(cluster: &Cluster, name: &str, node: &str) -> Outcome<()> {
    let (api, mut spec) = (cluster.nodes[0].api(), service_spec(name, image::LOAD, 1));
    spec["TaskTemplate"]["Placement"] = json!({ "Constraints": [format!("node.id=={node}")] });
    spec["EndpointSpec"]["Ports"] =
        json!([{ "Protocol": "tcp", "TargetPort": SINK_PORT, "PublishedPort": SINK_PORT, "PublishMode": "host" }]);
    api.post("/services/create", &spec).await?;
    wait_running_tasks(&api, name, 1, READY_TIMEOUT, |_| true).await.map(drop)
}

/// Sends data from the client's host to one of its own addresses, and returns the throughput in Gbit/s.
fn flood(cluster: &Cluster, program: &Path, address: &str, seconds: u64) -> Outcome<f64> {
    let mut command = cluster.network().command(cluster.nodes.len(), program);
    let output = programs::output(command.args(["flood", address, "1"]).arg(seconds.to_string()))?;
    let output = String::from_utf8_lossy(&output);
    match output.split_whitespace().next().and_then(|word| word.parse::<f64>().ok()) {
        Some(bytes_per_second) if bytes_per_second > 0.0 => Ok(bytes_per_second * 8.0 / 1e9),
        _ => Err(format!("no data was sent to {address}: {output}")),
    }
}
