//! Upgrades from a release that cannot run beside this one, by switching the daemons together as `node upgrade` does.
//! One worker is switched later, and must be refused until then.

use crate::{TIMEOUT, wait_for_warning, wait_running};
use std::collections::BTreeSet;
use std::ops::Range;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::node::binary;
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

// Promise: upgrade-switch, upgrade-refusal
pub(crate) async fn run(cluster: &mut Cluster, earlier: &Cli) -> Outcome<()> {
    let late = cluster.nodes.len() - 1;
    let path = format!("/nodes/{}", cluster.nodes[late].id);
    let pinned = format!("node.id=={}", cluster.nodes[late].id);
    let create = ["service", "create", "--no-resolve-image", "--detach", "--name", "db", "--constraint", &pinned];
    let mount = ["--mount", "type=volume,source=rows,target=/rows", image::WEB_1, "sleep"];
    earlier.ok(&cluster.nodes[0], &[&create[..], &mount].concat()).await?;
    wait_running(&cluster.nodes[0], "db", 1).await?;
    let before = containers(cluster).await?;

    cluster.use_binary(binary());
    switch(cluster, 0..late).await?;
    let hostname = wait::until("the worker of the earlier release is down", TIMEOUT, || async {
        let node = cluster.nodes[0].api().get(&path).await?;
        let hostname = node["Description"]["Hostname"].as_str().filter(|_| node["Status"]["State"] == "down");
        hostname.map(str::to_owned).ok_or_else(|| format!("its status is {}", node["Status"]))
    })
    .await?;
    let refusal = format!("node {hostname} is refused, because it runs a release before");
    if !cluster.nodes[late].log().contains(&refusal) {
        return Err(format!("the worker's log lacks `{refusal}`:\n{}", cluster.nodes[late].log_tail(15)));
    }
    wait_for_warning(&cluster.nodes[0], Some(&format!("Node {hostname} last reported a release before"))).await?;
    check_kept(cluster, &before).await?;
    log_step(&format!("{hostname} is refused by name, and all containers still run"));

    switch(cluster, late..late + 1).await?;
    cluster.wait_all_ready().await?;
    wait_running(&cluster.nodes[0], "web", cluster.nodes.len()).await?;
    wait_running(&cluster.nodes[0], "db", 1).await?;
    check_kept(cluster, &before).await?;
    log_step("all daemons are switched, and all containers still run");
    Ok(())
}

/// Stops the daemons of these nodes, and starts the current build, each at the same moment.
async fn switch(cluster: &mut Cluster, nodes: Range<usize>) -> Outcome<()> {
    let stopping = cluster.nodes[nodes.clone()].iter_mut().map(|node| node.terminate());
    futures::future::try_join_all(stopping).await?;
    nodes.clone().try_for_each(|node| cluster.spawn(node))?;
    for node in nodes {
        cluster.nodes[node].wait_responsive().await?;
    }
    Ok(())
}

/// Returns the IDs of the running containers that no failover may replace. The runs of `tick` end by themselves, and a
/// task of `app` leaves the last worker while that is down.
async fn containers(cluster: &Cluster) -> Outcome<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for (node, engine) in cluster.private_engines.iter().enumerate() {
        let may_fail_over = node + 1 == cluster.nodes.len();
        let listed = engine.api().get("/containers/json").await?;
        for container in listed.as_array().into_iter().flatten() {
            let service = container["Labels"]["com.docker.swarm.service.name"].as_str().unwrap_or_default();
            if matches!(service, "web" | "db") || service == "app" && !may_fail_over {
                found.insert(format!("{service} {}", container["Id"]));
            }
        }
    }
    Ok(found)
}

async fn check_kept(cluster: &Cluster, before: &BTreeSet<String>) -> Outcome<()> {
    let after = containers(cluster).await?;
    if before.len() > cluster.nodes.len() && before.is_subset(&after) {
        return Ok(());
    }
    Err(format!("containers were replaced:\nbefore {before:#?}\nafter {after:#?}"))
}
