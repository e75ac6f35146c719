//! Reboots three locked managers with `node reboot`, while a client writes to an application that has a standby.

use crate::support::{TIMEOUT, ensure};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::reboots::{Reboots, Site};
use swarmlite_tests::{Outcome, wait};

// Promise: node-reboot
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and sshd"]
async fn reboots_lose_no_write_and_a_dead_manager_is_removed() -> Outcome<()> {
    let mut site = Site::start().await?;
    log_step("one command reboots all servers");
    let Reboots { output, succeeded, failed, lost } = site.reboot_all().await?;
    log_step(&output);
    ensure(
        failed + lost == 0,
        format!("{succeeded} requests have succeeded, {failed} have failed, and {lost} rows are lost"),
    )?;
    let nodes = site.run("swarmlite node ls --format '{{.Status}} {{.Availability}}'").await?;
    ensure(nodes == "Ready Active\n".repeat(3), nodes)?;

    log_step("one command removes a dead manager");
    drop(site.machines.pop());
    let run = async |script: &str| site.run(script).await;
    let find = || run("swarmlite node ls --format '{{.Hostname}} {{.Status}}' | grep Down");
    let down = wait::until_command("the node is down", TIMEOUT, find).await?;
    let name = down.trim().trim_end_matches(" Down");
    run(&format!("swarmlite node rm --plan {name} || [ $? = 2 ]; swarmlite node ls | grep Unreachable")).await?;
    let nodes = run(&format!("swarmlite node rm {name}; swarmlite node ls 2>&1")).await?;
    ensure(nodes.contains("2 managers, 2 reachable") && !nodes.contains("Down"), nodes)
}
