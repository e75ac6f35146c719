//! Tests two features with real daemons: sending alerts to a webhook, and deploying a stack from Compose YAML that is
//! posted to the API.

use crate::support::{ensure, swarmlite};
use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, wait};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN: &str = "token-in-the-url";

fn daemons(managers: usize, workers: usize) -> ClusterOptions {
    ClusterOptions { managers, workers, embedded: true, network: NetworkKind::Loopback, ..ClusterOptions::default() }
}

/// Accepts one webhook request, responds with `status`, and returns the request body. The response body echoes the
/// URL's secret token, so that the test can check that the daemon never reveals the token.
async fn receive(webhook: &TcpListener, status: &str) -> Outcome<String> {
    let exchange = async {
        let mut stream = BufReader::new(webhook.accept().await?.0);
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await?;
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{TOKEN}", TOKEN.len());
        stream.write_all(response.as_bytes()).await?;
        Ok::<_, std::io::Error>(String::from_utf8_lossy(&body).into_owned())
    };
    let received = tokio::time::timeout(TIMEOUT, exchange).await.map_err(|_| "the webhook received no message")?;
    received.map_err(|error| error.to_string())
}

async fn wait_failures(manager: &Node, count: u64) -> Outcome<()> {
    wait::until("the attempt is recorded", TIMEOUT, || async {
        let list = manager.poll_api().get("/swarmlite/alerts").await?;
        ensure(list["Webhook"]["Failures"] == count, list.to_string())
    })
    .await
}

#[tokio::test]
#[ignore = "requires the swarmlite binary"]
async fn alerts_survive_a_failing_webhook_and_a_killed_leader() -> Outcome<()> {
    Cluster::start(daemons(3, 1)).await?.run_scenario(outage).await
}

async fn outage(cluster: &mut Cluster) -> Outcome<()> {
    #[allow(clippy::disallowed_methods)] // The mock webhook needs a real socket.
    let webhook = TcpListener::bind("127.0.0.1:0").await.map_err(|error| error.to_string())?;
    let url = format!("http://{}/{TOKEN}\n", webhook.local_addr().map_err(|error| error.to_string())?);
    let (cli, first) = (Cli::swarmlite(), &cluster.nodes[0]);
    let enable = ["swarm", "update", "--alert-secret=hook", "--alert-format=ntfy", "--alert-delay=3s"];
    cli.fails(first, &["alert", "test"], 1, "no webhook").await?;
    cli.fails(first, &enable, 1, "does not exist").await?;
    cli.run_with(first, &["secret", "create", "hook", "-"], &url).await?;
    swarmlite(first, &enable).await?;
    cli.fails(first, &["secret", "rm", "hook"], 1, "--alert-secret").await?;
    let both = async { Ok(receive(&webhook, "200 OK").await? + &receive(&webhook, "200 OK").await?) };
    let (_, test) = tokio::try_join!(swarmlite(first, &["alert", "test"]), both)?;
    ensure(test.contains("WARNING: this is a test") && test.contains("RESOLVED"), &test)?;

    cluster.nodes[3].kill()?;
    let down = receive(&webhook, "503 Service Unavailable").await?;
    ensure(down.lines().count() == 1 && down.contains("is down"), &down)?;
    wait_failures(&cluster.nodes[0], 1).await?;
    let list = cli.run(&cluster.nodes[0], &["alert", "ls"]).await?;
    let is_shown = list.stdout.contains("node-down:") && list.stderr.contains("503") && !list.stderr.contains(TOKEN);
    ensure(is_shown, list.report("the alert and the failure"))?;
    ensure(receive(&webhook, "200 OK").await? == down, "the retry differs")?;
    wait_failures(&cluster.nodes[0], 0).await?;

    let leader = cluster.leader().await?;
    cluster.nodes[leader].kill()?;
    let mut later = String::new();
    while !later.contains("2 of 3 managers") {
        later += &receive(&webhook, "200 OK").await?;
    }
    cluster.restart(3).await?;
    while !later.contains(&down.replace("WARNING", "RESOLVED")) {
        later += &receive(&webhook, "200 OK").await?;
    }
    ensure(!later.contains(&down), format!("the new leader repeated an alert: {later}"))?;
    cluster.nodes[(leader + 1) % 3].kill()?;
    while !receive(&webhook, "200 OK").await?.contains("cannot reach a quorum") {}
    ensure(cluster.nodes.iter().all(|node| !node.log().contains(TOKEN)), "a log contains the URL")
}

// Promise: alert-heartbeat
#[tokio::test]
#[ignore = "requires the swarmlite binary"]
async fn monitor_receives_heartbeats_without_a_webhook() -> Outcome<()> {
    Cluster::start(daemons(1, 0)).await?.run_scenario(heartbeats).await
}

async fn heartbeats(cluster: &mut Cluster) -> Outcome<()> {
    #[allow(clippy::disallowed_methods)] // The mock monitor needs a real socket.
    let monitor = TcpListener::bind("127.0.0.1:0").await.map_err(|error| error.to_string())?;
    let url = format!("http://{}/{TOKEN}\n", monitor.local_addr().map_err(|error| error.to_string())?);
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[0]);
    cli.run_with(node, &["secret", "create", "monitor", "-"], &url).await?;
    swarmlite(node, &["swarm", "update", "--alert-heartbeat-secret=monitor"]).await?;
    receive(&monitor, "404 Not Found").await?;
    tokio::try_join!(cli.fails(node, &["alert", "test"], 1, "404"), receive(&monitor, "404 Not Found"))?;
    let (test, _) = tokio::try_join!(cli.run(node, &["alert", "test"]), receive(&monitor, "200 OK"))?;
    ensure(test.stdout.trim() == "The monitor accepted a heartbeat.", test.report("only the heartbeat"))?;
    ensure(
        node.log().contains("no heartbeat") && !node.log().contains(TOKEN),
        "the log lacks the failure or has the URL",
    )
}

// Promise: stack-pasted
#[tokio::test]
#[ignore = "requires the swarmlite binary"]
async fn pasted_yaml_deploys_like_the_cli_without_host_access() -> Outcome<()> {
    Cluster::start(daemons(1, 0)).await?.run_scenario(paste).await
}

async fn paste(cluster: &mut Cluster) -> Outcome<()> {
    let (node, api) = (&cluster.nodes[0], cluster.nodes[0].api());
    let deploy = async |body: Value| api.post("/swarmlite/stacks/shop/deploy", &body).await;
    let yaml = |line: &str| format!("services:\n  web:\n    image: web:1\n    {line}\n");
    let file = node.data_dir().with_file_name("private.env");
    #[allow(clippy::disallowed_methods)] // The test needs a real file on the daemon's host.
    std::fs::write(&file, "A=1\n").map_err(|error| error.to_string())?;
    for (line, error) in [
        (format!("env_file: {}", file.display()), "cannot refer to files"),
        ("user: ${PATH:?not-inherited}".to_owned(), "not-inherited"),
        ("volumes: ['../etc:/data']".to_owned(), "relative path"),
    ] {
        let response = deploy(json!({"Compose": yaml(&line)})).await?;
        ensure(response["Error"].to_string().contains(error), response.to_string())?;
    }
    let large = deploy(json!({"Compose": "#".repeat(600 << 10)})).await;
    ensure(large.is_err_and(|error| error.to_string().contains("512 KiB")), "a large file was not rejected")?;
    let unknown = deploy(json!({"Compose": yaml(""), "DryRun": true})).await;
    ensure(unknown.is_err_and(|error| error.to_string().contains("`DryRun`")), "an unknown field was not rejected")?;

    let request = |plan: bool| json!({"Compose": yaml("user: ${WHO}"), "Env": {"WHO": "app"}, "Plan": plan});
    let planned = deploy(request(true)).await?;
    ensure(planned["Plan"]["Changes"] == true && api.get("/services").await? == json!([]), planned.to_string())?;
    let deployed = deploy(request(false)).await?;
    ensure(deployed["Error"] == "" && deployed["Output"].to_string().contains("shop_web"), deployed.to_string())?;
    let args = ["stack", "deploy", "--plan", "-c", "-", "shop"];
    let again = Cli::swarmlite().run_with(node, &args, &yaml("user: app")).await?;
    ensure(again.code == 0, again.report("a plan without changes"))
}
