//! Replays the requests that Portainer's agents and web client send to each node, and checks the response fields that
//! Portainer requires.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::engine::{Engine, TASK_LABEL};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, image, wait};

/// How long the agents may take to find each other. It allows for restarts: tasks start one at a time, and Portainer's
/// agent exits if it finds no peer within three seconds.
const TIMEOUT: Duration = Duration::from_secs(20);
const PORT: &str = "9001";

// Promise: client-portainer
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn api_supports_portainer_agents_and_web_client() -> Outcome<()> {
    let options = ClusterOptions { managers: 2, workers: 1, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(scenario).await
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    let (docker, manager) = (Cli::docker(), &cluster.nodes[0]);
    let id = docker.ok(manager, &["network", "create", "-d", "overlay", "--attachable", "private"]).await?;
    let id = id.trim();
    let create = [
        "service",
        "create",
        "--no-resolve-image",
        super::SHORT_MONITOR,
        "--mode",
        "global",
        "--name",
        "portainer_agent",
    ];
    let socket = "type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock";
    let flags = ["--network", "name=private,alias=agent", "--mount", socket, image::WEB_1, "serve", PORT];
    docker.ok(manager, &[&create[..], &flags].concat()).await?;

    let mut ids = BTreeSet::new();
    for (node, host_engine) in cluster.nodes.iter().zip(&cluster.private_engines) {
        log_step(&format!("the agent on {}", node.name()));
        let (api, engine) = (node.api(), Engine::at(&host_engine.address()).await?);
        assert_eq!(api.get("/info").await?["Name"], node.name().as_str());
        let agents = engine.containers(TASK_LABEL).await?;
        let [agent] = agents.as_slice() else { return Err(format!("expected one agent, found {agents:?}")) };
        let inspected = api.get(&format!("/containers/{}/json", &agent.id[..12])).await?;
        let attachment = &inspected["NetworkSettings"]["Networks"]["private"];
        assert!(attachment["IPAddress"].as_str().is_some_and(|ip| ip.starts_with("10.")), "{attachment}");
        assert_eq!(attachment["NetworkID"], id);
        let network = api.get(&format!("/networks/{id}")).await?;
        let actual = (&network["Id"], &network["Scope"], &network["Driver"], &network["Ingress"]);
        assert_eq!(actual, (&json!(id), &json!("swarm"), &json!("overlay"), &json!(false)));
        let listed = api.get("/networks").await?;
        let of_swarm = listed.as_array().into_iter().flatten().filter(|n| n["Scope"] == "swarm");
        ids.insert(of_swarm.map(|n| text(&n["Id"])).collect::<BTreeSet<_>>());
        wait::until("the agent reaches all agents, including itself", TIMEOUT, || async {
            let request_args = ["exec", agent.id.as_str(), "/web", "ask", "tasks.agent", PORT, "12"];
            let output = docker.run_at(&engine.host, &request_args, "").await?;
            let responders: BTreeSet<&str> = output.stdout.lines().collect();
            if responders.len() == cluster.nodes.len() {
                Ok(())
            } else {
                Err(output.report("expected a response from every agent"))
            }
        })
        .await?;
        let command = json!({"Cmd": ["/web", "say", "hi"], "AttachStdout": true});
        // Without agents, the web client opens terminals for all nodes through one manager.
        let exec = text(&manager.api().post(&format!("/containers/{}/exec", agent.id), &command).await?["Id"]);
        assert!(exec.len() >= 64 && exec.bytes().all(|c| c.is_ascii_hexdigit()), "{exec}");
    }
    assert_eq!(ids.len(), 1, "network IDs must match on all nodes, because the web client groups networks by ID");
    for manager in cluster.managers() {
        let nodes = manager.nodes().await?;
        assert_eq!(nodes.iter().filter(|n| n["ManagerStatus"]["Leader"] == true).count(), 1, "{nodes:?}");
    }

    // The web client sets a service's networks in `Spec.Networks` instead of in the task template. In updates that do
    // not change the networks, it sends an empty `Spec.Networks`.
    log_step("an update with an empty Spec.Networks keeps the service's networks");
    let (api, network) = (manager.api(), json!([{ "Target": id }]));
    let container = json!({ "Image": image::WEB_1, "Args": ["sleep"], "Mounts": [] });
    let spec = json!({
        "Name": "web", "TaskTemplate": { "ContainerSpec": container, "Placement": {} }, "Networks": network,
        "Mode": { "Replicated": { "Replicas": 0 } }, "EndpointSpec": {}
    });
    api.post("/services/create", &spec).await?;
    let mut service = api.get("/services/web").await?;
    assert_eq!(service["Spec"]["TaskTemplate"]["Networks"], network);
    service["Spec"]["Networks"] = json!([]);
    let update = format!("/services/web/update?version={}", service["Version"]["Index"]);
    api.post(&update, &service["Spec"]).await?;
    assert_eq!(api.get("/services/web").await?["Spec"]["TaskTemplate"]["Networks"], network);
    Ok(())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
