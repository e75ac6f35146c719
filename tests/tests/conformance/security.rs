//! Tests join tokens, CA rotation and autolock through the CLI. The swarm has three managers and two workers. It runs a
//! service whose containers must not restart during these operations.

use super::check_contains;
use std::collections::BTreeMap;
use std::time::Duration;
use swarmlite_tests::checks::{running_containers, wait_replicas};
use swarmlite_tests::cluster::{ClusterOptions, log_step};
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::{Cli, Cluster, Node, Outcome, image, wait};

/// The replica count of the service that runs throughout each test.
const REPLICAS: usize = 4;
/// The timeout for convergence on a host that also runs other tests.
const TIMEOUT: Duration = Duration::from_secs(60);
const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";

/// Runs a scenario on a swarm with a service, and checks that its containers are unchanged afterward.
async fn run_on_swarm(cli: Cli, scenario: impl AsyncFnOnce(&Cli, &mut Cluster) -> Outcome<()>) -> Outcome<()> {
    let options =
        ClusterOptions { managers: 3, workers: 2, network: NetworkKind::Loopback, ..ClusterOptions::default() };
    Cluster::start(options)
        .await?
        .run_scenario(async |cluster| run_without_restarts(&cli, cluster, scenario).await)
        .await
}

async fn run_without_restarts(
    cli: &Cli,
    cluster: &mut Cluster,
    scenario: impl AsyncFnOnce(&Cli, &mut Cluster) -> Outcome<()>,
) -> Outcome<()> {
    cluster.create_service(0, "web", image::WEB_1, REPLICAS as u64).await?;
    wait_replicas(cluster, 0, "web", REPLICAS, TIMEOUT).await?;
    let before = running_containers(cluster).await?;
    scenario(cli, cluster).await?;
    cluster.wait_all_ready().await?;
    let after: BTreeMap<String, String> = running_containers(cluster).await?;
    if before == after {
        Ok(())
    } else {
        Err(format!("containers were restarted:\n  before {before:?}\n  after  {after:?}"))
    }
}

macro_rules! with_both {
    ($($name:ident: $scenario:ident;)*) => { $(
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "requires root and Docker"]
            async fn by_docker() -> Outcome<()> {
                run_on_swarm(Cli::docker(), async |cli, cluster| $scenario(cli, cluster).await).await
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "requires root and Docker"]
            async fn by_swarmlite() -> Outcome<()> {
                run_on_swarm(Cli::swarmlite(), async |cli, cluster| $scenario(cli, cluster).await).await
            }
        }
    )* };
}

with_both! {
    // Promise: cli-keys
    tokens_and_root: tokens_and_root_scenario;
    // Promise: cli-keys
    autolock: autolock_scenario;
}

async fn tokens_and_root_scenario(cli: &Cli, cluster: &mut Cluster) -> Outcome<()> {
    rotate_token(cli, cluster).await?;
    log_step("rotate the root CA");
    let one = &cluster.nodes[0];
    let old_root = cli.ok(one, &["swarm", "ca"]).await?;
    check_contains(&old_root, "-----BEGIN CERTIFICATE-----")?;
    let old_token = token(cli, one, "manager").await?;
    // The command waits until every node has switched, and then prints the new root CA.
    let printed = cli.ok(one, &["swarm", "ca", "--rotate"]).await?;
    let new_root = cli.ok(one, &["swarm", "ca"]).await?;
    check_contains(&printed, new_root.trim())?;
    if new_root.trim() == old_root.trim() || token(cli, one, "manager").await? == old_token {
        return Err("the root CA or the join token did not change".into());
    }
    cli.until(
        &cluster.nodes[1],
        &["node", "ls", "--format", "{{.Hostname}} {{.TLSStatus}}"],
        "all nodes use the new root CA",
        |text| text.lines().count() == 5 && text.lines().all(|line| line.ends_with(" Ready")),
    )
    .await?;
    for manager in cluster.managers() {
        if cli.ok(manager, &["swarm", "ca"]).await?.trim() != new_root.trim() {
            return Err(format!("{} shows a different root CA", manager.name()));
        }
    }
    Ok(())
}

async fn token(cli: &Cli, node: &Node, role: &str) -> Outcome<String> {
    Ok(cli.ok(node, &["swarm", "join-token", "-q", role]).await?.trim().to_string())
}

/// Checks that rotation invalidates the old worker token, that the new one works, and that the manager token is
/// unchanged.
async fn rotate_token(cli: &Cli, cluster: &mut Cluster) -> Outcome<()> {
    log_step("rotate a join token");
    let remote = cluster.nodes[0].control_addr();
    let one = &cluster.nodes[0];
    let (old, managers) = (token(cli, one, "worker").await?, token(cli, one, "manager").await?);
    let printed = cli.ok(one, &["swarm", "join-token", "--rotate", "worker"]).await?;
    check_contains(&printed, "Successfully rotated worker join token.")?;
    let new = token(cli, one, "worker").await?;
    check_contains(&printed, &format!("swarm join --token {new} {remote}"))?;
    if new == old || token(cli, one, "manager").await? != managers {
        return Err("only the worker's token should be new".into());
    }
    // Test the tokens with an extra daemon. If an existing node left and rejoined, its tasks would move.
    let mut extra_node = cluster.start_standalone_node().await?;
    let address = extra_node.control_addr();
    let join = ["swarm", "join", "--listen-addr", &address, "--advertise-addr", &address, "--token"];
    let rejected = cli.run(&extra_node, &[&join[..], &[&old, &remote]].concat()).await?;
    if rejected.code != 1 || !rejected.stderr.contains("A valid join token is necessary to join this cluster") {
        return Err(rejected.report("expected the old token to be rejected"));
    }
    check_contains(
        &cli.ok(&extra_node, &[&join[..], &[&new, &remote]].concat()).await?,
        "This node joined a swarm as a worker.",
    )?;
    extra_node.wait_active().await?;
    cli.ok(&extra_node, &["swarm", "leave"]).await?;
    cli.until(one, &["node", "inspect", &extra_node.id, "--format", "{{.Status.State}}"], "the node is down", |text| {
        text.trim() == "down"
    })
    .await?;
    cli.ok(one, &["node", "rm", &extra_node.id]).await.map(drop)
}

async fn autolock_scenario(cli: &Cli, cluster: &mut Cluster) -> Outcome<()> {
    let show_unlock_key = ["swarm", "unlock-key", "-q"];
    cli.fails(&cluster.nodes[0], &show_unlock_key, 1, "no unlock key is set").await?;
    log_step("enable autolock");
    let printed = cli.ok(&cluster.nodes[0], &["swarm", "update", "--autolock=true"]).await?;
    check_contains(&printed, "Swarm updated.")?;
    let key = cli.ok(&cluster.nodes[0], &["swarm", "unlock-key", "-q"]).await?.trim().to_string();
    check_contains(&key, "SWMKEY-1-")?;
    check_contains(&printed, &format!("    {key}\n"))?;
    let locked = 1;
    restart_until_locked(cluster, locked).await?;
    let two = &cluster.nodes[locked];
    // Each CLI names its own command in the message.
    let locked = LOCKED.replace("docker", &cli.name());
    cli.fails(two, &["node", "ls"], 1, &locked).await?;
    cli.fails(two, &["service", "ls"], 1, &locked).await?;
    cli.fails(two, &["secret", "ls"], 1, &locked).await?;
    let wrong = "SWMKEY-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    for (sent, message) in [(wrong, "invalid key provided"), ("nonsense", "")] {
        let rejected = cli.run_with(two, &["swarm", "unlock"], &format!("{sent}\n")).await?;
        if rejected.code != 1 || !rejected.stderr.contains(message) {
            return Err(rejected.report("expected a wrong key to be rejected"));
        }
    }
    let done = cli.run_with(two, &["swarm", "unlock"], &format!("{key}\n")).await?;
    if done.code != 0 {
        return Err(done.report("expected the key to unlock the manager"));
    }
    wait::until_command("the manager serves requests again", TIMEOUT, || async {
        let done = cli.run(two, &["node", "ls", "-q"]).await?;
        if done.code == 0 && done.stdout.lines().count() == 5 {
            Ok(())
        } else {
            Err(done.report("expected a list of five nodes"))
        }
    })
    .await?;
    let again = cli.run_with(two, &["swarm", "unlock"], &format!("{key}\n")).await?;
    if again.code != 1 || !again.stderr.contains("swarm is not locked") {
        return Err(again.report("expected an error that the swarm is not locked"));
    }
    log_step("rotate the unlock key, then disable autolock");
    let one = &cluster.nodes[0];
    let rotated = cli.ok(one, &["swarm", "unlock-key", "--rotate"]).await?;
    check_contains(&rotated, "Successfully rotated manager unlock key.")?;
    let new = cli.ok(one, &["swarm", "unlock-key", "-q"]).await?.trim().to_string();
    check_contains(&rotated, &new)?;
    if new == key {
        return Err("the key is still the old one".into());
    }
    check_contains(&cli.ok(one, &["swarm", "update", "--autolock=false"]).await?, "Swarm updated.")?;
    cli.fails(one, &show_unlock_key, 1, "no unlock key is set").await
}

/// Kills and restarts a manager until it comes up locked. Retries are needed because the manager may be killed before
/// it has encrypted its keys with the unlock key.
async fn restart_until_locked(cluster: &mut Cluster, index: usize) -> Outcome<()> {
    for _ in 0..10 {
        cluster.nodes[index].kill()?;
        cluster.restart(index).await?;
        let node = &cluster.nodes[index];
        let state = wait::until("the node is locked or active", TIMEOUT, || async {
            let info = node.poll_api().get("/info").await?;
            match info["Swarm"]["LocalNodeState"].as_str() {
                Some(state @ ("locked" | "active")) => Ok(state.to_string()),
                other => Err(format!("it is {other:?}")),
            }
        })
        .await?;
        if state == "locked" {
            return Ok(());
        }
    }
    Err("the manager was not locked after 10 restarts".into())
}
