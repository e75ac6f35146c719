//! Benchmarks `service ls` over SSH, compared with one SSH login that runs `true` (row 21 of the results table).

use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use std::time::Instant;
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::ssh::SshServer;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, programs};

/// The row of this benchmark.
pub(crate) const ROW: u8 = 21;
const ROUNDS: usize = 11;

/// Measures the row on a swarm of one node.
pub(crate) async fn measure(table: &mut ResultTable) {
    settle().await;
    eprintln!("{}: row {ROW} …", Product::Lite);
    let network = NetworkKind::Loopback;
    let options = ClusterOptions { managers: 1, workers: 0, embedded: true, network, ..ClusterOptions::default() };
    let measured = match Cluster::start(options).await {
        Ok(cluster) => cluster.run_scenario(async |cluster| compare(cluster, table).await).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = measured {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

async fn compare(cluster: &Cluster, table: &mut ResultTable) -> Outcome<()> {
    let server = SshServer::start().await?;
    let time = |line: &str| {
        let started = Instant::now();
        programs::run(&mut server.command(line)).map(|()| started.elapsed())
    };
    // `good` is a host alias for the test's SSH server.
    let list = format!("swarmlite -H ssh://good{} service ls", cluster.nodes[0].socket().display());
    let (mut lists, mut logins) = (Vec::new(), Vec::new());
    // The commands alternate, so that a change in the host's load affects both.
    for _ in 0..ROUNDS {
        lists.push(time(&list)?);
        logins.push(time("ssh good true")?);
    }
    let (list, login) = (Measurement::median(&lists), Measurement::median(&logins));
    table.put(Product::Lite, "ssh-ratio", Measurement::new(list.value / login.value));
    table.put(Product::Lite, "ssh-list", list);
    table.put(Product::Lite, "ssh-login", login);
    Ok(())
}
