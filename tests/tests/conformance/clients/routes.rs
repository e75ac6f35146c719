//! Tests that the swarm obtains and renews ACME certificates for the hostnames that its built-in proxy serves. Pebble
//! is the ACME server.

use super::acme_server::AcmeSetup;
use super::stacks::deploy;
use super::{TIMEOUT, curl, tag_test_image};
use std::path::Path;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::programs::from_debian;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, image, wait};

const HOSTS: [&str; 2] = ["shop.example.org", "blog.example.org"];
const MANAGERS: usize = 3;
/// A certificate validity that is short enough to test renewal.
const SHORT_VALIDITY: Duration = Duration::from_secs(30);

// Promise: client-routes
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn route_obtains_and_renews_certificates() -> Outcome<()> {
    let pebble = from_debian("pebble")?;
    let options = ClusterOptions { managers: MANAGERS, workers: 1, private_engines: true, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await?;
    cluster.run_scenario(async |cluster| scenario(cluster, &pebble).await).await
}

async fn scenario(cluster: &mut Cluster, pebble: &Path) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (outside, acme_address) = (cluster.network().namespace_path(cluster.nodes.len()), cluster.external_address());
    let leader = cluster.leader().await?;
    let other = (0..MANAGERS).find(|manager| *manager != leader).ok_or("no follower found")?;
    let hosts = cluster.network().address(other);
    let acme_setup = AcmeSetup { namespace: &outside, address: &acme_address, host_address: &hosts, ports: [80, 443] };
    let acme_server = acme_setup.start(dir.path(), pebble).await?;
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[other]);
    let (directory, ca) =
        (format!("https://{acme_address}:14000/dir"), dir.path().join("ca.pem").display().to_string());
    let acme = ["--acme-server", &directory, "--acme-email", "ops@example.org", "--acme-ca", &ca];
    cli.ok(node, &[&["swarm", "update", "--route-nodes", "managers"], &acme[..]].concat()).await?;
    for host in HOSTS {
        let name = host.split_once('.').map_or(host, |(name, _)| name);
        cli.ok(node, &["service", "create", "--detach", "--name", name, "--route", host, image::WEB_1]).await?;
    }

    log_step("kill the leader while it orders certificates");
    cluster.nodes[leader].kill()?;
    for manager in (0..MANAGERS).filter(|manager| *manager != leader) {
        for host in HOSTS {
            wait_page(cluster, dir.path(), manager, host).await?;
        }
    }
    let issued = count_issued(dir.path())?;
    if issued != HOSTS.len() {
        return Err(format!("{issued} certificates were issued for {} hosts", HOSTS.len()));
    }
    cluster.restart(leader).await?;
    cluster.wait_all_ready().await?;
    wait_page(cluster, dir.path(), leader, HOSTS[0]).await?;

    log_step("deploy a stack file written for Traefik, without Traefik");
    let docker = Cli::docker().with_env("DOMAIN", "example.org");
    for host_engine in &cluster.private_engines {
        tag_test_image(&host_engine.api(), "marcoippel/web:0.1").await?;
    }
    let node = &cluster.nodes[other];
    docker.ok(node, &["network", "create", "--driver", "overlay", "public"]).await?;
    let stack = include_str!("web.yml").replace("  version:", "version:");
    std::fs::write(dir.path().join("web"), stack).map_err(|error| error.to_string())?;
    deploy(&docker, node, dir.path(), "web", &["--resolve-image", "never"]).await?;
    wait_page(cluster, dir.path(), leader, "test.example.org").await?;
    let why = cli.ok(node, &["service", "why", "web_web"]).await?;
    if why.contains("label") || why.contains("certificate") {
        return Err(format!("the service has a label or certificate problem: {why}"));
    }

    log_step("HTTP requests are redirected to HTTPS");
    let address = cluster.network().address(leader);
    let resolved = format!("{}:80:{address}", HOSTS[0]);
    let page = format!("http://{}/a?b=c", HOSTS[0]);
    let args = ["--resolve", &resolved, "--write-out", "%{redirect_url}", "--output", "x", &page];
    let redirect = curl(&outside, dir.path(), &args)?;
    if redirect != format!("https://{}/a?b=c", HOSTS[0]) {
        return Err(format!("unexpected redirect to {redirect:?}"));
    }

    log_step("switch to an ACME server with short-lived certificates; each is renewed before it expires");
    drop(acme_server);
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let _acme_server = acme_setup.start_with(dir.path(), pebble, 14001, SHORT_VALIDITY).await?;
    let (directory, ca) =
        (format!("https://{acme_address}:14001/dir"), dir.path().join("ca.pem").display().to_string());
    cli.ok(&cluster.nodes[other], &["swarm", "update", "--acme-server", &directory, "--acme-ca", &ca]).await?;
    for host in HOSTS {
        wait_page(cluster, dir.path(), leader, host).await?;
    }
    let until = Instant::now() + SHORT_VALIDITY * 2;
    while Instant::now() < until {
        for host in HOSTS {
            fetch_page(cluster, dir.path(), leader, host)?;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    match count_issued(dir.path())? {
        enough if enough >= HOSTS.len() * 2 => Ok(()),
        few => Err(format!("only {few} certificates were issued")),
    }
}

/// Returns the number of certificates that Pebble has issued.
fn count_issued(dir: &Path) -> Outcome<usize> {
    let log = std::fs::read_to_string(dir.join("pebble.log")).map_err(|error| error.to_string())?;
    Ok(log.lines().filter(|line| line.contains("Issued certificate serial")).count())
}

/// Waits until a manager serves a host with a valid certificate.
async fn wait_page(cluster: &Cluster, dir: &Path, manager: usize, host: &str) -> Outcome<()> {
    let condition = format!("{host} through manager {}", manager + 1);
    let page = wait::until(&condition, TIMEOUT, || async { fetch_page(cluster, dir, manager, host) }).await?;
    if page.starts_with("web 1") { Ok(()) } else { Err(format!("{condition}: unexpected response: {page}")) }
}

fn fetch_page(cluster: &Cluster, dir: &Path, manager: usize, host: &str) -> Outcome<String> {
    let (outside, address) =
        (cluster.network().namespace_path(cluster.nodes.len()), cluster.network().address(manager));
    let (resolved, page) = (format!("{host}:443:{address}"), format!("https://{host}/"));
    curl(&outside, dir, &["--cacert", "root.pem", "--resolve", &resolved, &page])
}
