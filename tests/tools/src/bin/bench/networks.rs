//! Benchmarks networking (row 15 of the results table). The setup is a manager and a worker, each with its own engine,
//! and an external client.

use crate::hosts::TIMEOUT;
use crate::plan::BenchPlan;
use crate::settle::settle;
use crate::swarm::DockerSwarm;
use crate::table::{Measurement, Product, ResultTable};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use swarmlite_tests::cluster::service_spec;
use swarmlite_tests::external_client::{self, ExternalClient};
use swarmlite_tests::network::Network;
use swarmlite_tests::{ApiClient, Cli, Cluster, ClusterOptions, Outcome, image, wait};

pub(crate) const ROW: u8 = 15;
const MANAGER: usize = 0;
const WORKER: usize = 1;
const EXTERNAL_CLIENT: usize = 2;
/// The port of the load image's echo server.
const ECHO_PORT: u16 = 5002;
/// The ports on which the echo server is published, in ingress mode and in host mode.
const MESH_PORT: u16 = 5102;
const HOST_PORT: u16 = 5202;
/// The published port of the web service that [`measure_host_failure`] deploys.
const WEB_PORT: u16 = 8080;
/// The number of sequential connections whose median setup time is reported.
const CONNECTIONS: &str = "1000";
/// The number of TCP measurements on each swarm. Each measurement opens [`CONNECTIONS`] connections, whose ports stay
/// reserved in TIME_WAIT. Together, the measurements must reserve fewer than half of Linux's roughly 28,000 ephemeral
/// ports. Above that limit, `connect` spends time searching for a free port.
const TCP_ROUNDS: usize = 10;
/// The duration of a throughput measurement in each TCP round.
const TCP_ROUND_SECONDS: &str = "1";
/// The number of samples for the time until a new task is reachable.
const NEW_TASKS: usize = 3;
/// How long tasks may take to respond through the routing mesh.
const MESH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to keep sending requests after the worker fails. Docker Swarm detects the failure in about half this time.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(40);

/// A manager and a worker on separate hosts, and a third address for an external client.
pub(crate) trait HostPair {
    /// Returns the manager's API client.
    fn manager(&self) -> ApiClient;
    /// Returns the address of a host's engine.
    fn engine(&self, host: usize) -> String;
    /// Returns the network that connects the hosts.
    fn network(&self) -> &Network;
    fn cut_power(&mut self, host: usize);
}

/// A running swarm of one product, with a client and a server.
struct Contender {
    product: Product,
    hosts: Box<dyn HostPair>,
    load: LoadGenerator,
    server: ServerAddresses,
}

/// Measures Swarmlite and Docker Swarm. The difference between their TCP results is smaller than the variation in the
/// host's speed over time. Both swarms therefore run at the same time, and are measured alternately in short rounds.
pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    let mut turns = plan.turns();
    turns.retain(|product| matches!(product, Product::Lite | Product::Swarm));
    for pass in turns.chunks(if plan.lite && plan.swarm { 2 } else { 1 }) {
        let mut contenders = Vec::new();
        for product in pass {
            match start_contender(*product).await {
                Ok(contender) => contenders.push(contender),
                Err(reason) => table.mark_missing(*product, ROW, &reason),
            }
        }
        settle().await;
        for _ in 0..TCP_ROUNDS {
            // Each round reverses the order.
            for contender in std::mem::take(&mut contenders).into_iter().rev() {
                match contender.load.measure_tcp(contender.product, &contender.server, table).await {
                    Ok(()) => contenders.push(contender),
                    Err(reason) => table.mark_missing(contender.product, ROW, &reason),
                }
            }
        }
        for Contender { product, mut hosts, load, server } in contenders {
            if let Err(reason) = load.measure(product, &mut *hosts, &server, plan.lite_rounds().seconds, table).await {
                table.mark_missing(product, ROW, &reason);
            }
        }
    }
}

async fn start_contender(product: Product) -> Outcome<Contender> {
    eprintln!("{product}: row {ROW} …");
    let hosts: Box<dyn HostPair> = if product == Product::Lite {
        let options = ClusterOptions { managers: 1, workers: 1, private_engines: true, ..ClusterOptions::default() };
        Box::new(Cluster::start(options).await?)
    } else {
        Box::new(DockerSwarm::start(1, 1).await?)
    };
    let load = LoadGenerator::start(&*hosts).await?;
    let server = deploy_pair(&hosts.manager(), "plain", &json!({})).await?;
    Ok(Contender { product, hosts, load, server })
}

/// The load generator, which runs in containers on both hosts and as an external client.
struct LoadGenerator {
    directory: tempfile::TempDir,
    /// The manager's engine.
    engine: String,
}

/// The task IP and the VIP of a server on the worker.
struct ServerAddresses {
    task: String,
    service: String,
}

// === impl LoadGenerator ===

impl LoadGenerator {
    async fn start(hosts: &dyn HostPair) -> Outcome<Self> {
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        let program = image::compile_load_program(directory.path())?;
        for host in [MANAGER, WORKER] {
            let engine = hosts.engine(host);
            image::import_load(&ApiClient::new(engine.trim_start_matches("unix://")), &program).await?;
        }
        Ok(Self { directory, engine: hosts.engine(MANAGER) })
    }

    /// Runs all measurements except the TCP rounds. Continues if a measurement fails, because some kernels lack
    /// features that Docker Swarm needs for VIPs, the routing mesh or encryption.
    async fn measure(
        &self,
        column: Product,
        hosts: &mut dyn HostPair,
        server: &ServerAddresses,
        seconds: u64,
        table: &mut ResultTable,
    ) -> Outcome<()> {
        let (manager, seconds) = (hosts.manager(), seconds.to_string());
        settle().await;
        let names = self.run_in_client("plain", &["names", "server-plain", &seconds]).await?;
        table.put(column, "names", Measurement::new(names[0]));
        table.put(column, "names-slowest", Measurement::new(names[1]));
        let (plain, _) = self.flood("plain", &server.task, "1", &seconds).await?;
        let mut outcome = self.measure_service(column, server, table).await;
        outcome = outcome.and(self.measure_mesh(column, hosts.network(), &seconds, table).await);
        outcome = outcome.and(self.measure_new_tasks(column, hosts, table).await);
        outcome = outcome.and(self.measure_encrypted(column, &manager, plain, &seconds, table).await);
        outcome.and(measure_host_failure(column, hosts, table).await)
    }

    /// Measures one round of direct TCP traffic to a task.
    async fn measure_tcp(&self, column: Product, server: &ServerAddresses, table: &mut ResultTable) -> Outcome<()> {
        let (eight, _) = self.flood("plain", &server.task, "8", TCP_ROUND_SECONDS).await?;
        let (one, cpu) = self.flood("plain", &server.task, "1", TCP_ROUND_SECONDS).await?;
        let connect = self.connect(&server.task).await?;
        for (id, value) in [("tcp-8", eight), ("tcp-1", one), ("tcp-1-cpu", cpu), ("connect", connect)] {
            table.put(column, id, Measurement::new(value));
        }
        Ok(())
    }

    async fn measure_service(&self, column: Product, server: &ServerAddresses, table: &mut ResultTable) -> Outcome<()> {
        // Measure the task IP and the VIP back to back, so that the host's load is the same for both.
        let (direct, service) = (self.connect(&server.task).await?, self.connect(&server.service).await?);
        table.put(column, "connect-service", Measurement::new(service));
        table.put(column, "connect-ratio", Measurement::new(service / direct));
        Ok(())
    }

    async fn connect(&self, to: &str) -> Outcome<f64> {
        Ok(self.run_in_client("plain", &["connect", to, CONNECTIONS]).await?[0])
    }

    async fn measure_new_tasks(&self, column: Product, hosts: &dyn HostPair, table: &mut ResultTable) -> Outcome<()> {
        let mut times = Vec::new();
        for number in 0..NEW_TASKS {
            times.push(self.time_until_reachable(hosts, &format!("new-{number}")).await?);
        }
        table.put(column, "reached", Measurement::median(&times));
        Ok(())
    }

    async fn measure_mesh(
        &self,
        column: Product,
        network: &Network,
        seconds: &str,
        table: &mut ResultTable,
    ) -> Outcome<()> {
        let mut rates = Vec::new();
        let cases = [
            ("mesh-direct", WORKER, HOST_PORT),
            ("mesh-here", WORKER, MESH_PORT),
            ("mesh-elsewhere", MANAGER, MESH_PORT),
        ];
        for (id, host, port) in cases {
            let mut outside = network.command(EXTERNAL_CLIENT, &self.directory.path().join("load"));
            outside.args(["echo", &format!("{}:{port}", network.address(host)), "32", seconds]);
            let output = tokio::process::Command::from(outside).output().await.map_err(|error| error.to_string())?;
            let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
            let rate = parse_numbers(&stdout).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())?[0];
            table.put(column, id, Measurement::new(rate));
            rates.push(rate);
        }
        table.put(column, "mesh-here-ratio", Measurement::new(rates[0] / rates[1]));
        table.put(column, "mesh-elsewhere-ratio", Measurement::new(rates[0] / rates[2]));
        Ok(())
    }

    async fn measure_encrypted(
        &self,
        column: Product,
        manager: &ApiClient,
        plain: f64,
        seconds: &str,
        table: &mut ResultTable,
    ) -> Outcome<()> {
        let server = deploy_pair(manager, "sealed", &json!({ "encrypted": "" })).await?;
        let (encrypted, _) = self.flood("sealed", &server.task, "1", seconds).await?;
        table.put(column, "encrypted", Measurement::new(encrypted));
        table.put(column, "encrypted-ratio", Measurement::new(plain / encrypted));
        Ok(())
    }

    /// Returns the throughput to a server in Gbit/s, and the CPU seconds per gigabit.
    async fn flood(&self, network: &str, to: &str, streams: &str, seconds: &str) -> Outcome<(f64, f64)> {
        let measured = self.run_in_client(network, &["flood", to, streams, seconds]).await?;
        Ok((measured[0] * 8.0 / 1e9, *measured.get(1).ok_or("no CPU time")?))
    }

    /// Runs the load generator in the client container on a network, and returns the numbers that it prints.
    async fn run_in_client(&self, network: &str, args: &[&str]) -> Outcome<Vec<f64>> {
        let client = find_container(&self.engine, &format!("client-{network}")).await?;
        parse_numbers(&docker(&self.engine, &[&["exec", &client, "/load"], args].concat()).await?)
    }

    /// Measures how long a client on the other host needs to reach a new task by name. The time starts when the task
    /// begins to listen.
    async fn time_until_reachable(&self, hosts: &dyn HostPair, name: &str) -> Outcome<Duration> {
        let manager = hosts.manager();
        let listening = async {
            create(&manager, name, "worker", "plain", json!([])).await?;
            wait_running(&manager, name).await?;
            let engine = hosts.engine(WORKER);
            let listens = docker(&engine, &["logs", &find_container(&engine, name).await?]).await?;
            listens.trim().parse::<u128>().map_err(|error| error.to_string())
        };
        let client = find_container(&self.engine, "client-plain").await?;
        let reach = ["exec", &client, "/load", "reach", name];
        let (listened, reached) = tokio::try_join!(listening, docker(&self.engine, &reach))?;
        let reached: u128 = reached.trim().parse().map_err(|_| format!("not reached: {reached}"))?;
        manager.delete(&format!("/services/{name}")).await?;
        let nanoseconds = u64::try_from(reached.saturating_sub(listened)).unwrap_or(u64::MAX);
        Ok(Duration::from_nanos(nanoseconds))
    }
}

/// Creates a network with a server on the worker and a client on the manager.
async fn deploy_pair(manager: &ApiClient, network: &str, options: &Value) -> Outcome<ServerAddresses> {
    manager.post("/networks/create", &json!({ "Name": network, "Driver": "overlay", "Options": options })).await?;
    let port = |mode: &str, published: u16| json!({ "Protocol": "tcp", "TargetPort": ECHO_PORT, "PublishedPort": published, "PublishMode": mode });
    let ports =
        if network == "plain" { json!([port("ingress", MESH_PORT), port("host", HOST_PORT)]) } else { json!([]) };
    let (server, client) = (format!("server-{network}"), format!("client-{network}"));
    create(manager, &server, "worker", network, ports).await?;
    create(manager, &client, "manager", network, json!([])).await?;
    wait_running(manager, &client).await?;
    let task = wait_running(manager, &server).await?;
    let on_network = |at: &&Value| at["Network"]["Spec"]["Name"] == network;
    let attachment = task["NetworksAttachments"].as_array().into_iter().flatten().find(on_network);
    let attachment = attachment.ok_or("the task is not on its network")?;
    let service = manager.get(&format!("/services/{server}")).await?;
    let addresses = service["Endpoint"]["VirtualIPs"].as_array().into_iter().flatten();
    let address = addresses.into_iter().find(|at| at["NetworkID"] == attachment["Network"]["ID"]);
    let without_prefix = |address: &Value| address.as_str().and_then(|text| Some(text.split_once('/')?.0.to_owned()));
    let (task, service) =
        (without_prefix(&attachment["Addresses"][0]), address.and_then(|at| without_prefix(&at["Addr"])));
    Ok(ServerAddresses {
        task: task.ok_or("the task has no address")?,
        service: service.ok_or("the service has no VIP")?,
    })
}

async fn create(manager: &ApiClient, name: &str, role: &str, network: &str, ports: Value) -> Outcome<()> {
    let mut spec = service_spec(name, image::LOAD, 1);
    spec["TaskTemplate"]["Placement"] = json!({ "Constraints": [format!("node.role=={role}")] });
    spec["TaskTemplate"]["Networks"] = json!([{ "Target": network }]);
    spec["EndpointSpec"]["Ports"] = ports;
    manager.post("/services/create", &spec).await.map(drop).map_err(|error| error.to_string())
}

/// Waits until the service has a running task, and returns it.
async fn wait_running(manager: &ApiClient, service: &str) -> Outcome<Value> {
    wait::until("a task is running", TIMEOUT, || async {
        let tasks = manager.get("/tasks").await?;
        let id = manager.get(&format!("/services/{service}")).await?["ID"].clone();
        let is_running = |task: &&Value| task["ServiceID"] == id && task["Status"]["State"] == "running";
        let found = tasks.as_array().into_iter().flatten().find(is_running).cloned();
        found.ok_or_else(|| format!("{service} has no running task"))
    })
    .await
}

async fn find_container(engine: &str, service: &str) -> Outcome<String> {
    let filter = format!("label=com.docker.swarm.service.name={service}");
    let id = docker(engine, &["ps", "--quiet", "--filter", &filter]).await?;
    let id = id.lines().next().ok_or_else(|| format!("{service} has no container"))?;
    Ok(id.to_owned())
}

pub(crate) async fn docker(engine: &str, args: &[&str]) -> Outcome<String> {
    let done = Cli::docker().run_at(engine, args, "").await?;
    if done.code == 0 { Ok(done.stdout) } else { Err(done.report("expected success")) }
}

fn parse_numbers(text: &str) -> Outcome<Vec<f64>> {
    let numbers: Option<Vec<f64>> = text.split_whitespace().map(|word| word.parse().ok()).collect();
    numbers.filter(|numbers| !numbers.is_empty()).ok_or_else(|| format!("expected numbers, got {text:?}"))
}

/// Cuts the worker's power, and measures how long the manager keeps sending connections to the worker's task.
async fn measure_host_failure(column: Product, hosts: &mut dyn HostPair, table: &mut ResultTable) -> Outcome<()> {
    let manager = hosts.manager();
    let mut spec = service_spec("web", image::WEB_1, 2);
    spec["TaskTemplate"]["Placement"] = json!({ "MaxReplicas": 1 });
    spec["EndpointSpec"]["Ports"] = json!([{ "Protocol": "tcp", "TargetPort": 80, "PublishedPort": WEB_PORT }]);
    manager.post("/services/create", &spec).await?;
    let address: SocketAddr =
        format!("{}:{WEB_PORT}", hosts.network().address(MANAGER)).parse().map_err(|_| "no address")?;
    let from = hosts.network().namespace_path(EXTERNAL_CLIENT);
    wait::until("both tasks respond", MESH_TIMEOUT, || async {
        let mut responses = BTreeSet::new();
        for _ in 0..8 {
            responses.insert(external_client::fetch(from.clone(), address, "/").await?);
        }
        if responses.len() == 2 { Ok(()) } else { Err(format!("{responses:?}")) }
    })
    .await?;
    let client = ExternalClient::start(from, vec![address])?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let lost_at = client.elapsed();
    hosts.cut_power(WORKER);
    tokio::time::sleep(OBSERVATION_PERIOD).await;
    let stats = client.stop().await?;
    let last = stats.failed_at.last().map_or(lost_at, |(sent_at, _)| *sent_at);
    let elapsed = last.saturating_sub(lost_at).as_secs_f64();
    table.put(column, "lost", Measurement::with_detail(elapsed, format!("{} requests failed", stats.failed)));
    Ok(())
}
