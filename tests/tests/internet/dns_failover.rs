//! Tests DNS failover with a Knot DNS server, and a visitor that resolves a name and sends requests in a loop.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::external_client::fetch_with_host;
use swarmlite_tests::programs::BackgroundProcess;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, image, wait};
use tokio::time::{Instant, MissedTickBehavior, sleep, sleep_until};

const TIMEOUT: Duration = Duration::from_secs(180);
const TTL: Duration = Duration::from_secs(3);
/// How long after a power cut a request may still fail.
const FAILOVER_MAX: Duration = TTL.saturating_add(Duration::from_secs(10));
/// How long the visitor continues once no request may fail anymore.
const OBSERVATION: Duration = Duration::from_secs(5);
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
const MANAGERS: [usize; 3] = [0, 1, 2];
/// The route's host, which is an alias of `edge.example.org`.
const HOST: &str = "shop.example.org";
/// A name that also has a record that the swarm did not create.
const SHARED_NAME: &str = "shared.example.org";
const KEY: &str = "c2VjcmV0LWZvci10ZXN0cy1zZWNyZXQtZm9yLXRlc3Rz";
const DROP_VISITORS: &str = "add table inet visitors; \
    add chain inet visitors input { type filter hook input priority -10; }; \
    add rule inet visitors input tcp dport 80 drop";
const DROP_PROVIDER: &str = "add chain inet visitors output { type filter hook output priority -10; }; \
    add rule inet visitors output meta l4proto { tcp, udp } th dport 53 drop";
const KNOT_CONFIG: &str = "server:
  rundir: DIRECTORY
  listen: ADDRESS@53
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: DIRECTORY
key:
  - id: swarm
    algorithm: hmac-sha256
    secret: KEY
acl:
  - id: update
    key: swarm
    action: update
    update-type: [A, AAAA]
zone:
  - domain: example.org
    storage: DIRECTORY
    acl: update
";
const ZONE: &str = "$TTL 3
@ SOA ns ops 1 60 60 60 1
@ NS ns
ns A ADDRESS
shop CNAME edge
shared A ADDRESS
";

// Promise: dns-outage
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and Knot DNS"]
async fn visitors_follow_the_healthy_proxy_nodes() -> Outcome<()> {
    let options = ClusterOptions { managers: 3, workers: 0, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(scenario).await
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let _knot = start_knot(cluster, dir.path()).await?;
    turn_on(cluster).await?;

    let leader = cluster.leader().await?;
    lose_and_regain(cluster, leader, "the leader").await?;
    let follower = (cluster.leader().await? + 1) % MANAGERS.len();
    lose_and_regain(cluster, follower, "a follower").await?;

    log_step("the leader's firewall drops visitors and requests to the DNS provider, and then accepts them again");
    let leader = cluster.leader().await?;
    nft(cluster, leader, &format!("{DROP_VISITORS}; {DROP_PROVIDER}")).await?;
    wait_for_records(cluster, &[(leader + 1) % MANAGERS.len(), (leader + 2) % MANAGERS.len()]).await?;
    let is_listed = |list: &str| list.contains("the other nodes cannot reach");
    Cli::swarmlite().until(&cluster.nodes[leader], &["alert", "ls"], "the alert is listed", is_listed).await?;
    nft(cluster, leader, "delete table inet visitors").await?;
    wait_until_all_serve(cluster).await?;

    log_step("drain a follower, and turn it off");
    let leader = cluster.leader().await?;
    let (drained, last_follower) = ((leader + 1) % MANAGERS.len(), (leader + 2) % MANAGERS.len());
    let failures = visit(cluster, async {
        run(&cluster.nodes[leader], &format!("node update --availability drain {}", cluster.nodes[drained].id)).await?;
        wait_for_records(cluster, &[leader, last_follower]).await?;
        wait::until("`route ls` says that the node can be turned off", TIMEOUT, || async {
            let listed = Cli::swarmlite().run(&cluster.nodes[leader], &["route", "ls"]).await?;
            ensure(listed.stderr.contains("no more visitors"), listed.report("a drained node"))
        })
        .await?;
        cluster.disconnect(drained)?;
        sleep(OBSERVATION).await;
        Ok(())
    })
    .await?;
    ensure(failures.is_empty(), format!("requests failed during a drain: {failures:?}"))?;

    log_step("without a quorum, no record changes");
    let before = query(cluster, "example.org", "SOA").await?;
    cluster.disconnect(last_follower)?;
    sleep(FAILOVER_MAX + OBSERVATION).await;
    let after = query(cluster, "example.org", "SOA").await?;
    ensure(!before.is_empty() && after == before, format!("the zone changed from {before:?} to {after:?}"))
}

/// Starts the DNS server on the visitor's host.
async fn start_knot(cluster: &Cluster, dir: &Path) -> Outcome<BackgroundProcess> {
    let (address, path) = (cluster.external_address(), dir.display().to_string());
    let put = |name: &str, text: &str| std::fs::write(dir.join(name), text).map_err(|error| error.to_string());
    put("knot.conf", &KNOT_CONFIG.replace("KEY", KEY).replace("ADDRESS", &address).replace("DIRECTORY", &path))?;
    put("example.org.zone", &ZONE.replace("ADDRESS", &address))?;
    let mut command = cluster.network().command(cluster.nodes.len(), Path::new("knotd"));
    let knot = BackgroundProcess::start("knot", dir, command.arg("-cknot.conf"))?;
    wait::until("Knot DNS serves the zone", TIMEOUT, || async {
        ensure(!query(cluster, "example.org", "SOA").await?.is_empty(), knot.log_tail())
    })
    .await?;
    Ok(knot)
}

/// Deploys a service with a route, and turns DNS failover on, without ACME.
async fn turn_on(cluster: &Cluster) -> Outcome<()> {
    let (cli, node, address) = (Cli::swarmlite(), &cluster.nodes[0], cluster.external_address());
    let store_key = async |verb: &str, key: &str| {
        let credentials = format!(
            "RFC2136_NAMESERVER={address}\nRFC2136_TSIG_KEY=swarm\nRFC2136_TSIG_ALGORITHM=hmac-sha256\n\
             RFC2136_TSIG_SECRET={key}\n"
        );
        let output = cli.run_with(node, &["secret", verb, "dns", "-"], &credentials).await?;
        ensure(output.code == 0, output.report("expected success"))
    };
    log_step("a wrong TSIG key raises an alert");
    store_key("create", "d3Jvbmcg").await?;
    let names = format!("edge.example.org,example.org,*.example.org,{SHARED_NAME}");
    let provider = "--acme-dns-provider rfc2136 --acme-dns-secret dns";
    let flags = format!("--route-nodes managers {provider} --route-dns {names} --route-dns-ttl {}s", TTL.as_secs());
    run(node, &format!("swarm update {flags}")).await?;
    run(node, &format!("service create --detach --name web --mode global --route {HOST} {}", image::WEB_1)).await?;
    cli.until(node, &["alert", "ls"], "the alert is listed", |list| list.contains("dns-failing:edge.example.org"))
        .await?;

    log_step("with the right key, the apex, a wildcard and two other names point to all managers");
    store_key("update", KEY).await?;
    wait_until_all_serve(cluster).await?;
    wait::until("`route ls` shows the records", TIMEOUT, || async {
        let listed = cli.run(node, &["route", "ls"]).await?;
        let shows = |address: &str| listed.stderr.contains(address);
        ensure(cluster.nodes.iter().all(|node| shows(&node.address)) && shows(&address), listed.report("all addresses"))
    })
    .await
}

/// Cuts the power of a manager while the visitor sends requests, and then restores it.
async fn lose_and_regain(cluster: &mut Cluster, lost: usize, role: &str) -> Outcome<()> {
    log_step(&format!("cut the power of {role}"));
    let survivors: Vec<usize> = MANAGERS.into_iter().filter(|index| *index != lost).collect();
    // Without its link, the host's kernel cannot announce the end of its connections.
    cluster.disconnect(lost)?;
    let cut_at = Instant::now();
    cluster.cut_power(lost);
    let failures = visit(cluster, async {
        wait_for_records(cluster, &survivors).await?;
        sleep_until((cut_at + FAILOVER_MAX).max(Instant::now() + TTL) + OBSERVATION).await;
        Ok(())
    })
    .await?;
    let (sent_at, error) = failures.iter().max().ok_or("no request went to the lost node")?;
    let outage = sent_at.duration_since(cut_at);
    log_step(&format!("the last failed request started {outage:.1?} after the power cut, with a TTL of {TTL:?}"));
    ensure(outage <= FAILOVER_MAX, format!("a request failed {outage:.1?} after the power cut of {role}: {error}"))?;

    log_step("restore the power; the node returns to DNS");
    cluster.heal(lost)?;
    cluster.power_up(lost).await?;
    cluster.wait_all_ready().await?;
    wait_until_all_serve(cluster).await
}

/// Waits until every manager is in DNS, runs a task, and serves the route.
async fn wait_until_all_serve(cluster: &Cluster) -> Outcome<()> {
    wait_for_records(cluster, &MANAGERS).await?;
    let backends = ["route", "ls", "--format", "{{.Backends}}"];
    Cli::swarmlite().until(&cluster.nodes[0], &backends, "all tasks run", |count| count.trim() == "3/3").await?;
    for node in &cluster.nodes {
        wait::until("the proxy serves the route", TIMEOUT, || request(cluster, node.socket_addr(80))).await?;
    }
    Ok(())
}

/// Waits until every name points to exactly these nodes, apart from the record that the swarm did not create.
async fn wait_for_records(cluster: &Cluster, nodes: &[usize]) -> Outcome<()> {
    for name in [HOST, "example.org", "any.example.org", SHARED_NAME] {
        let own = nodes.iter().map(|index| cluster.nodes[*index].address.clone());
        let expected: BTreeSet<String> = own.chain((name == SHARED_NAME).then(|| cluster.external_address())).collect();
        wait::until(&format!("{name} points to {expected:?}"), TIMEOUT, || async {
            let records = query(cluster, name, "A").await?;
            let addresses: BTreeSet<String> = records.iter().map(|(_, address)| address.clone()).collect();
            ensure(addresses == expected && records.iter().all(|(ttl, _)| *ttl == TTL), format!("{records:?}"))
        })
        .await?;
    }
    Ok(())
}

/// Sends requests for [`HOST`] until `steps` ends. Uses the addresses in turn, caches them for their TTL, and never
/// retries. Returns the start time and the error of each failed request.
async fn visit(cluster: &Cluster, steps: impl Future<Output = Outcome<()>>) -> Outcome<Vec<(Instant, String)>> {
    let (mut open, mut results) = (FuturesUnordered::new(), Vec::new());
    let requests = async {
        let (mut addresses, mut expires_at) = (Vec::new(), Instant::now());
        let mut ticks = tokio::time::interval(REQUEST_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some(result) = open.next() => results.push(result),
                _ = ticks.tick() => {
                    if Instant::now() >= expires_at {
                        (addresses, expires_at) = resolve(cluster).await?;
                    }
                    addresses.rotate_left(1);
                    let (address, sent_at) = (SocketAddr::new(addresses[0], 80), Instant::now());
                    open.push(async move { (sent_at, request(cluster, address).await) });
                }
            }
        }
    };
    let ended: Outcome<()> = tokio::select! {
        biased;
        ended = requests => ended,
        ended = steps => ended,
    };
    ended?;
    results.extend(open.collect::<Vec<_>>().await);
    ensure(results.iter().any(|(_, result)| result.is_ok()), "no request succeeded")?;
    Ok(results.into_iter().filter_map(|(sent_at, result)| Some((sent_at, result.err()?))).collect())
}

async fn request(cluster: &Cluster, address: SocketAddr) -> Outcome<String> {
    fetch_with_host(cluster.network().namespace_path(cluster.nodes.len()), address, Some(HOST), "/").await
}

/// Returns the addresses of [`HOST`], and the time at which they expire. Fails if there are none.
async fn resolve(cluster: &Cluster) -> Outcome<(Vec<IpAddr>, Instant)> {
    let asked_at = Instant::now();
    let records = query(cluster, HOST, "A").await?;
    let ttl = records.iter().map(|(ttl, _)| *ttl).min().ok_or("the route's host has no address")?;
    let addresses =
        records.iter().map(|(_, address)| address.parse::<IpAddr>().map_err(|_| format!("invalid address {address}")));
    Ok((addresses.collect::<Outcome<_>>()?, asked_at + ttl))
}

/// Returns the TTL and the data of each record of a type in the DNS server's answer.
async fn query(cluster: &Cluster, name: &str, kind: &str) -> Outcome<Vec<(Duration, String)>> {
    let mut kdig = tokio::process::Command::from(cluster.network().command(cluster.nodes.len(), Path::new("kdig")));
    kdig.arg(format!("@{}", cluster.external_address())).args(["+noall", "+answer", name, kind]);
    let output = kdig.kill_on_drop(true).output().await.map_err(|error| format!("failed to run kdig: {error}"))?;
    ensure(output.status.success(), format!("kdig failed: {}", String::from_utf8_lossy(&output.stderr)))?;
    let record = |line: &str| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [_, ttl, "IN", found, data @ ..] if *found == kind => {
            Some((Duration::from_secs(ttl.parse().ok()?), data.join(" ")))
        }
        _ => None,
    };
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(record).collect())
}

/// Changes a node's firewall.
async fn nft(cluster: &Cluster, node: usize, script: &str) -> Outcome<()> {
    let mut nft = tokio::process::Command::from(cluster.network().command(node, Path::new("nft")));
    let output = nft.arg(script).output().await.map_err(|error| format!("failed to run nft: {error}"))?;
    ensure(output.status.success(), format!("nft failed: {}", String::from_utf8_lossy(&output.stderr)))
}

/// Runs a `swarmlite` command that must succeed. Its arguments are separated by whitespace.
async fn run(node: &Node, line: &str) -> Outcome<()> {
    Cli::swarmlite().ok(node, &line.split_whitespace().collect::<Vec<_>>()).await.map(drop)
}

fn ensure(condition: bool, message: impl Into<String>) -> Outcome<()> {
    if condition { Ok(()) } else { Err(message.into()) }
}
