//! Compares `swarmlite deploy` with `docker compose up --wait`, for unchanged services and for a first deployment that
//! crashes (row 35 of the results table). Compose uses a laptop's engine, and Swarmlite a swarm of one node.

use crate::plan::Rounds;
use crate::settle::settle;
use crate::shop::{Tool, start_laptop};
use crate::table::{Measurement, Product, ResultTable};
use serde_json::json;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, node};
use tokio::process::Command;

pub(crate) const ROW: u8 = 35;

const STACK: &str = "unchanged";
/// The line that the application prints when it crashes.
const LOG_LINE: &str = "fatal error";
const CRASH_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

struct DeployBench<'a> {
    cluster: &'a Cluster,
    laptop: Laptop,
}

/// The result of a deployment that crashes.
struct Crash {
    /// The time from the first crash until the command showed the log, if it did.
    log_delay: Option<Duration>,
    /// The time from the start of the command until it returned.
    returned: Duration,
    code: i32,
    output: String,
}

pub(crate) async fn measure(rounds: &Rounds, table: &mut ResultTable) {
    eprintln!("{}: row {ROW} …", Product::Lite);
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    let scenario = async |cluster: &mut Cluster| {
        let bench = DeployBench { laptop: start_laptop(cluster).await?, cluster };
        for engine in [&bench.laptop.engine, &cluster.private_engines[0]] {
            image::import_app(&engine.api()).await?;
        }
        bench.compare_requests(10, table).await?;
        bench.compare_unchanged(4 * rounds.creates, table).await?;
        bench.compare_requests(40, table).await?;
        bench.compare_crashes(rounds.creates, table).await
    };
    let measured = async { Cluster::start(options).await?.run_scenario(scenario).await };
    if let Err(reason) = measured.await {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

// === impl DeployBench ===

impl DeployBench<'_> {
    /// Returns the program, the socket and the arguments that deploy a stack.
    fn invocation(&self, tool: Tool, stack: &str) -> (PathBuf, PathBuf, String) {
        match tool {
            Tool::Swarmlite => (node::binary(), self.cluster.nodes[0].socket(), format!("deploy {stack}")),
            Tool::Compose => {
                ("docker".into(), self.laptop.engine.api().socket().into(), format!("compose -p {stack} up"))
            }
        }
    }

    /// Returns the command that deploys a stack and waits for it.
    fn command(&self, tool: Tool, stack: &str) -> Command {
        let (program, socket, args) = self.invocation(tool, stack);
        let wait = if matches!(tool, Tool::Compose) { "--wait" } else { "" };
        self.laptop.command(&program, &format!("-H unix://{} {args} {wait}", socket.display()))
    }

    /// Returns the seconds that a deployment takes.
    async fn deploy(&self, tool: Tool) -> Outcome<f64> {
        let started = Instant::now();
        self.laptop.run_command(self.command(tool, STACK), self.invocation(tool, STACK).2, 0).await?;
        Ok(started.elapsed().as_secs_f64())
    }

    /// Deploys the services, and counts the requests of a second deployment. Parallel requests count too.
    async fn compare_requests(&self, services: usize, table: &mut ResultTable) -> Outcome<()> {
        let lines: String =
            (1..=services).map(|number| format!("  s{number}: {{image: '{}'}}\n", image::APP)).collect();
        self.laptop.write("compose.yml", &format!("services:\n{lines}"))?;
        for (tool, suffix) in [(Tool::Compose, "-compose"), (Tool::Swarmlite, "")] {
            self.deploy(tool).await?;
            let (program, socket, args) = self.invocation(tool, STACK);
            let requests = self.laptop.count_requests(program, socket, &format!("{args} --detach")).await?;
            if requests == 0 {
                return Err(format!("the relay saw no HTTP/1.1 request from `{args}`"));
            }
            table.put(Product::Lite, &format!("requests-{services}{suffix}"), Measurement::new(requests as f64));
        }
        Ok(())
    }

    async fn compare_unchanged(&self, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
        settle().await;
        let mut order = [Tool::Swarmlite, Tool::Compose];
        for _ in 0..rounds {
            let mut seconds = [0.0_f64; 2];
            for tool in order {
                seconds[tool as usize] = self.deploy(tool).await?;
            }
            order.reverse();
            let [ours, theirs] = seconds;
            for (id, value) in [("unchanged", ours), ("unchanged-compose", theirs), ("unchanged-ratio", ours / theirs)]
            {
                table.put(Product::Lite, id, Measurement::new(value));
            }
        }
        Ok(())
    }

    async fn compare_crashes(&self, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
        for stack in (0..rounds).map(|round| format!("crash{round}")) {
            let theirs = self.crash(Tool::Compose, &stack).await?;
            let log = if theirs.log_delay.is_some() { "with" } else { "without" };
            let detail = format!("exit code {}, {log} the log", theirs.code);
            table.put(Product::Lite, "crash-exit-compose", Measurement::median(&[theirs.returned]).detail(detail));
            let Crash { log_delay, returned, code, output } = self.crash(Tool::Swarmlite, &stack).await?;
            let Some(log_delay) = log_delay.filter(|_| code == 1) else {
                return Err(format!("expected the log of the crash and exit code 1, but got {code} and:\n{output}"));
            };
            table.put(Product::Lite, "crash-log", Measurement::worst(&[log_delay]));
            table.put(Product::Lite, "crash-exit", Measurement::worst(&[returned]));
            self.laptop.swarmlite(&self.cluster.nodes[0], &format!("stack rm {stack}"), 0).await?;
        }
        Ok(())
    }

    /// Deploys an application that creates a file on its host and then crashes. The file shows the time of the crash.
    async fn crash(&self, tool: Tool, stack: &str) -> Outcome<Crash> {
        let failed = |error: std::io::Error| format!("failed to deploy {stack} with {tool:?}: {error}");
        let engine = [&self.cluster.private_engines[0], &self.laptop.engine][tool as usize];
        let (data, mount) = (engine.host_data_source().join(stack), engine.host_data().join(stack));
        std::fs::create_dir(&data).map_err(failed)?;
        let volumes = [format!("{}:/data", mount.display())];
        let web = json!({ "image": image::APP, "environment": { "BEHAVIOR": "records broken" }, "volumes": volumes });
        self.laptop.write("compose.yml", &format!("services:\n  web: {web}\n"))?;
        let (log, mut command) = (tempfile::NamedTempFile::new().map_err(failed)?, self.command(tool, stack));
        let open = || log.as_file().try_clone().map_err(failed);
        command.stdin(Stdio::null()).stdout(open()?).stderr(open()?).kill_on_drop(true);
        settle().await;
        let (started, mut child) = (Instant::now(), command.spawn().map_err(failed)?);
        let (mut crashed, mut shown) = (None::<Instant>, None::<Instant>);
        loop {
            let status = child.try_wait().map_err(failed)?;
            let output = String::from_utf8_lossy(&std::fs::read(log.path()).map_err(failed)?).into_owned();
            crashed = crashed.or_else(|| data.join("rows").exists().then(Instant::now));
            shown = shown.or_else(|| output.contains(LOG_LINE).then(Instant::now));
            if let Some(status) = status {
                let log_delay = shown.zip(crashed).map(|(shown, crashed)| shown - crashed);
                return Ok(Crash { log_delay, returned: started.elapsed(), code: status.code().unwrap_or(-1), output });
            }
            if started.elapsed() > CRASH_TIMEOUT {
                return Err(format!("{tool:?} still waits for a crashing service after {CRASH_TIMEOUT:?}:\n{output}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
