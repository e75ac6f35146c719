//! Reboots three locked managers with `node reboot`, while a client writes to an application that has a standby.

use crate::support::{TIMEOUT, ensure, hosts};
use std::collections::BTreeSet;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::machine::{Machine, Operator};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, node, wait};

const FILE: &str = "services:
  app:
    image: localhost/swarmlite-app:1
    volumes: [rows:/data]
    labels: {swarmlite.route: shop.test=80, swarmlite.volume.on-node-loss: failover}
volumes: {rows: {}}
";
/// Adds rows until the file `done` exists. Like a browser, it tries the next address only if it cannot connect.
const CLIENT: &str = r#"n=0; until [ -e done ]; do n=$((n + 1))
    if curl -fsS -m 60 -o /dev/null $RESOLVE "http://shop.test/add/row$n"; then echo "row$n" >>written; else echo $n >>failed; fi
    sleep 0.1; done"#;

// Promise: node-reboot
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and sshd"]
async fn reboots_lose_no_write_and_a_dead_manager_is_removed() -> Outcome<()> {
    let cluster = Cluster::start_daemons(ClusterOptions { spare_hosts: 4, ..hosts(0, 0) }).await?;
    let operator = Operator::new(&node::binary())?;
    let mut machines =
        futures::future::try_join_all((1..4).map(|host| Machine::boot(cluster.network(), host, &operator))).await?;
    for machine in &machines {
        image::import_app(&machine.engine.api()).await?;
    }
    let addresses = Vec::from_iter(machines.iter().map(|machine| machine.address.as_str())).join(",");
    let run = async |script: &str| {
        let mut command = tokio::process::Command::from(operator.command(cluster.network(), 0, script));
        command.env("RESOLVE", format!("--resolve shop.test:80:{addresses}"));
        let output = command.env("SWARMLITE_CONTEXT", "swarmlite").output().await.map_err(|error| error.to_string())?;
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure(output.status.success(), format!("`{script}` failed: {stdout}{stderr}")).map(|()| stdout.into_owned())
    };
    let destinations = Vec::from_iter(machines.iter().map(Machine::destination)).join(" ");
    std::fs::write(operator.home().join("compose.yml"), FILE).map_err(|error| error.to_string())?;
    run(&format!(
        "SWARMLITE_CONTEXT= swarmlite node add --new-swarm swarmlite --manager {destinations}
         swarmlite swarm update --autolock --route-nodes managers
         swarmlite -p shop deploy"
    ))
    .await?;
    wait::until_command("the project has a standby", TIMEOUT, || run("swarmlite status shop | grep 'the standby on'"))
        .await?;

    log_step("one command reboots all servers");
    let boot_ids = format!("for host in {destinations}; do ssh $host cat /proc/sys/kernel/random/boot_id; done");
    let before = run(&boot_ids).await?;
    let (reboot, client) = tokio::join!(run("trap 'touch done' EXIT; swarmlite node reboot --all 2>&1"), run(CLIENT));
    log_step(&reboot?);
    client?;
    ensure(run(&boot_ids).await?.lines().all(|id| !before.contains(id)), "a machine has kept its boot ID")?;
    let nodes = run("swarmlite node ls --format '{{.Status}} {{.Availability}}'").await?;
    ensure(nodes == "Ready Active\n".repeat(3), nodes)?;
    let (written, rows) = (run("cat written").await?, run("curl -fsS $RESOLVE http://shop.test/rows").await?);
    let rows = BTreeSet::from_iter(rows.split_whitespace());
    ensure(written.lines().all(|row| rows.contains(row)), "an acknowledged row is missing")?;
    let failed = run("touch failed; cat failed").await?;
    ensure(failed.is_empty(), format!("{} requests have succeeded, but these have failed: {failed}", rows.len()))?;

    log_step("one command removes a dead manager");
    drop(machines.pop());
    let find = || run("swarmlite node ls --format '{{.Hostname}} {{.Status}}' | grep Down");
    let down = wait::until_command("the node is down", TIMEOUT, find).await?;
    let name = down.trim().trim_end_matches(" Down");
    run(&format!("swarmlite node rm --plan {name} || [ $? = 2 ]; swarmlite node ls | grep Unreachable")).await?;
    let nodes = run(&format!("swarmlite node rm {name}; swarmlite node ls 2>&1")).await?;
    ensure(nodes.contains("2 managers, 2 reachable") && !nodes.contains("Down"), nodes)
}
