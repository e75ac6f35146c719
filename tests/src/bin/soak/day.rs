//! What happens to a swarm in a day.

use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::checks::running_tasks;
use swarmlite_tests::cluster::{service_spec, update_image};
use swarmlite_tests::visitor::Visitor;
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

/// Where the service is published that is always there.
const PORT: u16 = 8080;
/// For anything that is asked for to be done.
const LIMIT: Duration = Duration::from_secs(120);
/// How long somebody follows output and events.
const FOLLOWED: Duration = Duration::from_secs(2);
/// How long a node is out of reach.
const CUT: Duration = Duration::from_secs(4);
/// Restarted, cut off and cut short in turn. The first manager and the first worker never are: their memory shows what leaks.
const DISTURBED: [usize; 3] = [1, 2, 4];
/// Who leaves the swarm and joins it again.
const LEAVER: usize = 4;

const STACK: &str = "
services:
  web:
    image: IMAGE
    networks: [front, back]
    secrets: [key]
    configs: [page]
    ports: ['8090:80']
    deploy:
      replicas: 4
      update_config: {monitor: 500ms}
  worker:
    image: IMAGE
    command: [sleep]
    networks: [back]
    deploy: {replicas: 3}
networks:
  front: {}
  back: {internal: true}
secrets: {key: {environment: KEY}}
configs: {page: {content: a page}}
";

/// What is there all day: a service on each node, and a job that a schedule begins every minute.
pub(crate) async fn morning(cluster: &Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    let swarm = api.get("/swarm").await?;
    let mut spec = swarm["Spec"].clone();
    spec["Orchestration"] = json!({ "TaskHistoryRetentionLimit": 1 });
    // A day has many: otherwise what grows until the first would look like a leak.
    spec["Raft"]["SnapshotInterval"] = 500.into();
    api.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await?;
    let mut spec = service_spec("web", image::WEB_1, 1);
    spec["Mode"] = json!({ "Global": {} });
    spec["EndpointSpec"]["Ports"] = json!([{ "TargetPort": 80, "PublishedPort": PORT, "Protocol": "tcp" }]);
    spec["UpdateConfig"] = json!({ "Parallelism": 2, "Monitor": 500_000_000u64 });
    api.post("/services/create", &spec).await?;
    let tick = ["service", "create", "--detach", "--name", "tick", "--mode", "cron-job", "--schedule", "* * * * *"];
    Cli::swarmlite().ok(&cluster.nodes[0], &[&tick[..], &[image::WEB_1, "say", "tick"]].concat()).await?;
    rest(cluster).await
}

/// All of it once; returns what went wrong. Somebody outside asks all the time.
pub(crate) async fn round(cluster: &mut Cluster, number: usize) -> Vec<String> {
    let disturbed = DISTURBED[number % DISTURBED.len()];
    let mut troubles = Vec::new();
    let mut note = |what: &str, outcome: Outcome<()>| {
        if let Err(error) = outcome {
            troubles.push(format!("{what}: {error}"));
        }
    };
    let asking = visitor(cluster);
    note("a stack", stack(cluster).await);
    note("an update", update(cluster, number).await);
    note("a job", job(cluster).await);
    note("output and events", follow(cluster).await);
    note("a drained node", drain(cluster, disturbed).await);
    note("a daemon killed", restart(cluster, disturbed).await);
    let planned = match asking {
        Ok(visitor) => visitor.back().await.and_then(|visits| visits.all_answered("requests from outside")),
        Err(error) => Err(error),
    };
    note("what is planned", planned);
    note("a cable pulled", cut(cluster, disturbed).await);
    note("a machine without power", power(cluster, disturbed).await);
    note("a node that leaves and joins", leave(cluster).await);
    troubles
}

/// Waits until only what was there in the morning is there, and runs.
pub(crate) async fn rest(cluster: &Cluster) -> Outcome<()> {
    cluster.all_ready().await?;
    let nodes = cluster.nodes.len();
    running_tasks(&cluster.nodes[0].api(), "web", nodes, LIMIT, |_| true).await.map(drop)
}

fn visitor(cluster: &Cluster) -> Outcome<Visitor> {
    cluster.visitor(cluster.nodes.iter().map(|node| node.at(PORT)).collect())
}

async fn stack(cluster: &Cluster) -> Outcome<()> {
    let (cli, node) = (Cli::swarmlite().with_env("KEY", "a key"), &cluster.nodes[1]);
    let text = STACK.replace("IMAGE", image::WEB_1);
    let deploy = ["stack", "deploy", "--wait", "-c", "-", "shop"];
    for text in [text.clone(), text.replace("replicas: 4", "replicas: 9").replace("a page", "another page")] {
        let done = cli.run_with(node, &deploy, &text).await?;
        if done.code != 0 {
            return Err(done.report("it should be deployed"));
        }
    }
    cli.ok(node, &["stack", "rm", "--detach=false", "shop"]).await.map(drop)
}

async fn update(cluster: &Cluster, number: usize) -> Outcome<()> {
    let image = if number.is_multiple_of(2) { image::WEB_1 } else { image::WEB_2 };
    update_image(&cluster.nodes[0].api(), "web", image, LIMIT).await
}

async fn job(cluster: &Cluster) -> Outcome<()> {
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[0]);
    let create = ["service", "create", "--name", "job", "--mode", "replicated-job", "--replicas", "5"];
    cli.ok(node, &[&create[..], &[image::WEB_1, "say", "done"]].concat()).await?;
    cli.ok(node, &["service", "rm", "job"]).await.map(drop)
}

/// People who look, and go away without a word.
async fn follow(cluster: &Cluster) -> Outcome<()> {
    let cli = Cli::swarmlite();
    let looks: [&[&str]; 3] =
        [&["events"], &["service", "logs", "--follow", "web"], &["service", "exec", "web", "/web", "sleep"]];
    for node in cluster.managers() {
        let all = looks.iter().map(|look| tokio::time::timeout(FOLLOWED, cli.run(node, look)));
        if let Some(ended) = futures::future::join_all(all).await.into_iter().flatten().next() {
            return Err(ended?.report("it should go on"));
        }
    }
    Ok(())
}

async fn drain(cluster: &Cluster, node: usize) -> Outcome<()> {
    let (cli, id) = (Cli::swarmlite(), &cluster.nodes[node].id);
    cli.ok(&cluster.nodes[0], &["node", "update", "--availability", "drain", id]).await?;
    let no_container = |said: &str| !said.contains("Running");
    cli.until(&cluster.nodes[0], &["node", "ps", "--filter", "desired-state=running", id], "it is empty", no_container)
        .await?;
    cli.ok(&cluster.nodes[0], &["node", "update", "--availability", "active", id]).await?;
    rest(cluster).await
}

async fn restart(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    cluster.nodes[node].kill()?;
    cluster.restart(node).await?;
    rest(cluster).await
}

async fn cut(cluster: &Cluster, node: usize) -> Outcome<()> {
    cluster.cut(node)?;
    tokio::time::sleep(CUT).await;
    cluster.heal(node)?;
    rest(cluster).await
}

async fn power(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    cluster.cut_power(node);
    cluster.power_up(node).await?;
    rest(cluster).await
}

async fn leave(cluster: &mut Cluster) -> Outcome<()> {
    let ((_, token), remote) = (cluster.tokens().await?, cluster.nodes[0].remote());
    let (api, old) = (cluster.nodes[0].api(), cluster.nodes[LEAVER].id.clone());
    cluster.nodes[LEAVER].api().post("/swarm/leave", &Value::Null).await?;
    cluster.nodes[LEAVER].join(&remote, &token).await?;
    wait::until("the node that left is removed", LIMIT, || async { Ok(api.delete(&format!("/nodes/{old}")).await?) })
        .await?;
    rest(cluster).await
}
