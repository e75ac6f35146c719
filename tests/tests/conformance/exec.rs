//! Tests the unmodified `docker exec` through managers whose engine does not have the container. The container runs on
//! a worker with a separate engine. Only one of the two managers has a session with the worker. The manager without the
//! session must relay exec requests through the other manager.

use super::check_contains;
use std::process::Command;
use std::time::Duration;
use swarmlite_tests::cluster::{log_step, service_spec};
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::node::binary;
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{Cli, Engine, Node, Outcome, image, wait};

/// How long a task may take to start, and nodes to become ready.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Two managers on the shared engine, and a worker on a private engine.
struct ExecCluster {
    managers: [Node; 2],
    worker: Node,
    engine: PrivateEngine,
    _network: Network,
    _dir: tempfile::TempDir,
}

impl ExecCluster {
    async fn start() -> Outcome<ExecCluster> {
        let shared = Engine::find().await?.with_images().await?;
        let dir = tempfile::Builder::new().prefix("sl-exec-").tempdir().map_err(|error| error.to_string())?;
        let network = Network::new(NetworkKind::Namespaces, 3)?;
        let mut engine = PrivateEngine::new(2, dir.path().join("engine"));
        engine.up(&network).await?;
        let node = |host: usize| Node::new(host, host < 2, network.address(host), dir.path().join(format!("n{host}")));
        let (mut managers, mut worker) = ([node(0)?, node(1)?], node(2)?);
        let args = |host: &str| {
            ["--engine".to_string(), "docker".into(), "--network-socket=".into(), "--docker-host".into(), host.into()]
        };
        for manager in &mut managers {
            manager.start(network.command(manager.index, &binary()), &args(&shared.host))?;
        }
        // Run the worker's daemon in the engine's namespaces, so that containers can mount the secret files that the
        // daemon writes.
        let mut command = Command::new("nsenter");
        command.args(["-t", &engine.dockerd_pid()?.to_string(), "-m", "-u", "-i", "-n", "-p", "--"]).arg(binary());
        worker.start(command, &args(&engine.address()))?;
        let [one, two] = &mut managers;
        for node in [&mut *one, &mut *two, &mut worker] {
            node.wait_responsive().await?;
        }
        one.init().await?;
        let tokens = one.api().get("/swarm").await?["JoinTokens"].clone();
        two.join(&one.control_addr(), tokens["Manager"].as_str().unwrap_or_default()).await?;
        worker.join(&one.control_addr(), tokens["Worker"].as_str().unwrap_or_default()).await?;
        Ok(ExecCluster { managers, worker, engine, _network: network, _dir: dir })
    }

    fn log_tails(&self) -> String {
        let nodes = self.managers.iter().chain([&self.worker]);
        nodes.map(|node| format!("  {}:\n{}\n", node.name(), node.log_tail(12))).collect()
    }

    /// Runs one task on the worker, and returns its container ID from the task's status.
    async fn container_on_worker(&self, cli: &Cli) -> Outcome<String> {
        let [one, _] = &self.managers;
        for manager in &self.managers {
            // A new manager starts to record events after a short delay. Request events to start the recording now,
            // because `check_event_replay` needs them later.
            cli.ok(manager, &["events", "--since", "1", "--until", "1"]).await?;
            cli.ok(one, &["node", "update", "--availability", "drain", &manager.id]).await?;
        }
        one.api().post("/services/create", &service_spec("web", image::WEB_1, 1)).await?;
        wait::until("the task runs on the worker", TIMEOUT, || async {
            let tasks = one.api().get("/tasks").await?;
            let running = tasks.as_array().into_iter().flatten().find(|task| task["Status"]["State"] == "running");
            let container = running.and_then(|task| task["Status"]["ContainerStatus"]["ContainerID"].as_str());
            container.map(String::from).ok_or_else(|| tasks.to_string())
        })
        .await
    }
}

// Promise: exec-anywhere, events-order
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn docker_exec_reaches_a_container_on_another_node() -> Outcome<()> {
    let cluster = ExecCluster::start().await?;
    scenario(&cluster).await.map_err(|error| format!("{error}\n{}", cluster.log_tails()))
}

async fn scenario(cluster: &ExecCluster) -> Outcome<()> {
    let cli = Cli::docker();
    let id = cluster.container_on_worker(&cli).await?;
    let shown = cluster.engine.api().get(&format!("/containers/{id}/json")).await?;
    let name = shown["Name"].as_str().unwrap_or_default().trim_start_matches('/').to_string();
    for manager in &cluster.managers {
        log_step(&format!("docker exec through {}", manager.name()));
        let local = Engine::find().await?.api.get(&format!("/containers/{id}/json")).await;
        if local.is_ok() {
            return Err("the managers' engine also has the container, so the test proves nothing".into());
        }
        for target in [id.as_str(), &id[..12], &name] {
            let output = cli.ok(manager, &["exec", target, "/web", "say", "hello", target]).await?;
            check_contains(&output, &format!("hello {target}"))?;
        }
        let piped = "line of input\n".repeat(20_000);
        let done = cli.run_with(manager, &["exec", "-i", &id, "/web", "cat"], &piped).await?;
        if done.code != 0 || done.stdout != piped {
            return Err(format!("{} bytes of {} came back, code {}", done.stdout.len(), piped.len(), done.code));
        }
        let failed = cli.run(manager, &["exec", &id, "/web", "fail", "42"]).await?;
        if failed.code != 42 || failed.stderr.trim() != "failing as asked" || !failed.stdout.is_empty() {
            return Err(failed.report("expected exit code 42, with output only on standard error"));
        }
        let missing = cli.run(manager, &["exec", &id, "/nosuch"]).await?;
        check_contains(&missing.report("expected a not-found error"), "/nosuch")?;
        if !matches!(missing.code, 126 | 127) {
            return Err(missing.report("expected exit code 126 or 127"));
        }
        let tty = cli.ok(manager, &["exec", "-t", "-e", "X=1", "-w", "/", &id, "/web", "say", "a", "terminal"]).await;
        // The client may fail because the test has no TTY, but it must not hang.
        if let Ok(output) = tty {
            check_contains(&output, "a terminal")?;
        }
        cli.ok(manager, &["exec", "-d", &id, "/web", "say", "nobody", "listens"]).await?;
        let inspected = cli.ok(manager, &["inspect", "--type", "container", "--format", "{{.Id}}", &id]).await?;
        check_contains(&inspected, &id)?;
        cli.fails(manager, &["exec", "nosuchcontainer", "/web"], 1, "No such container: nosuchcontainer").await?;
    }
    log_step("a worker can exec into its own containers");
    check_contains(&cli.ok(&cluster.worker, &["exec", &id, "/web", "say", "here"]).await?, "here")?;
    check_log_details(cluster, &cli).await?;
    check_event_replay(cluster, &cli).await
}

/// Checks that every manager shows the log details from the worker's engine.
async fn check_log_details(cluster: &ExecCluster, cli: &Cli) -> Outcome<()> {
    log_step("log details from the container's log options");
    let [one, two] = &cluster.managers;
    let options = ["--log-opt", "env=ZONE", "--log-opt", "tag={{.Name}}", "--env", "ZONE=a b"];
    let create = ["service", "create", "-d", "--name", "told", "--log-driver", "json-file"];
    cli.ok(one, &[&create[..], &options, &[image::WEB_1, "lines", "2"]].concat()).await?;
    for manager in [one, two] {
        let lines = cli
            .until(manager, &["service", "logs", "--raw", "--details", "told"], "both lines", |text| {
                text.contains("line 2")
            })
            .await?;
        let first = lines.lines().next().unwrap_or_default().to_string();
        let expected = ["ZONE=a+b,com.docker.swarm.node.id=", ",tag=told.1.", " line 1"];
        expected.iter().try_for_each(|part| check_contains(&first, part))?;
    }
    Ok(())
}

/// Checks that both managers replay the same events, starting from any event.
async fn check_event_replay(cluster: &ExecCluster, cli: &Cli) -> Outcome<()> {
    log_step("replay events with --since");
    let [one, two] = &cluster.managers;
    cli.ok(one, &["service", "rm", "told"]).await?;
    let events = async |manager: &Node, since: &str| {
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().map_err(|error| error.to_string())?.as_secs().to_string();
        let filters = ["--filter", "type=service", "--format", "{{json .}}"];
        cli.ok(manager, &[&["events", "--since", since, "--until", &now][..], &filters].concat()).await
    };
    let all = wait::until_command("the remove event is reported", TIMEOUT, || async {
        let events_seen = events(one, "1").await?;
        if events_seen.contains("\"Action\":\"remove\"") { Ok(events_seen) } else { Err(events_seen) }
    })
    .await?;
    let summarize = |text: &str| -> Vec<String> {
        let line = |line: &str| -> Option<String> {
            let event: serde_json::Value = serde_json::from_str(line).ok()?;
            Some(format!("{} {}", event["Action"].as_str()?, event["Actor"]["Attributes"]["name"].as_str()?))
        };
        text.lines().filter_map(line).collect()
    };
    let events_seen = summarize(&all);
    if events_seen.first().map(String::as_str) != Some("create web")
        || events_seen.last().map(String::as_str) != Some("remove told")
    {
        return Err(format!("the events are wrong or out of order:\n{all}"));
    }
    let other = events(two, "1").await?;
    if other != all {
        return Err(format!("the managers report different events:\n{all}\n{other}"));
    }
    for (at, line) in all.lines().enumerate() {
        let event: serde_json::Value = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let nanos = event["timeNano"].as_u64().ok_or("the event has no timestamp")?;
        let replayed = events(two, &format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)).await?;
        let rest: Vec<&str> = all.lines().skip(at).collect();
        // Events of one Raft commit share a timestamp, so the replay may also include earlier events of that commit.
        if !replayed.trim_end().ends_with(&rest.join("\n")) {
            return Err(format!("replaying from event {at} returned:\n{replayed}\nall events:\n{all}"));
        }
    }
    Ok(())
}
