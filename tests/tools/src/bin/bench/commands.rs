//! Compares the everyday commands, and the recovery from a crash, with Docker Compose (row 42 of the results table).
//! Compose uses a laptop's engine, and Swarmlite a swarm of one node. The tools take turns in each round.

use crate::plan::Rounds;
use crate::settle::settle;
use crate::shop::{Tool, start_laptop};
use crate::table::{Measurement, Product, ResultTable};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use swarmlite_tests::external_client::fetch_with_host;
use swarmlite_tests::laptop::{self, Laptop};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, node};

pub(crate) const ROW: u8 = 42;
const IMAGE: &str = "localhost/swarmlite-busybox:1";
/// The time for which a deployment watches new tasks.
const MONITOR_PERIOD: Duration = Duration::from_secs(5);
/// After this time, both tools treat an exit as a first crash.
const STABLE_TIME: Duration = Duration::from_secs(11);
const CRASH_TIMEOUT: Duration = Duration::from_secs(60);
/// A connection that a stopped container leaves unanswered is given up after this time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Each start serves another page. A request for `/cgi-bin/crash` kills the server.
const SERVER: &str = "mkdir -p /www/cgi-bin; cd /www; cat /proc/sys/kernel/random/uuid >index.html; \
                      printf '#!/bin/sh\\\\nkill -9 %s' $$$$ >cgi-bin/crash; chmod +x cgi-bin/crash; exec httpd -f";

struct CommandBench<'a> {
    cluster: &'a Cluster,
    laptop: Laptop,
}

/// The durations of one tool's round, by benchmark ID.
type Times = BTreeMap<&'static str, Duration>;

pub(crate) async fn measure(rounds: &Rounds, table: &mut ResultTable) {
    eprintln!("{}: row {ROW} …", Product::Lite);
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    let scenario = async |cluster: &mut Cluster| {
        let bench = CommandBench { laptop: start_laptop(cluster).await?, cluster };
        bench.prepare().await?;
        let mut order = [Tool::Swarmlite, Tool::Compose];
        for _ in 0..rounds.creates {
            let mut times = [Times::new(), Times::new()];
            for tool in order {
                times[tool as usize] = bench.round(tool).await?;
            }
            order.reverse();
            let [ours, theirs] = times;
            for (id, time) in ours {
                let judged = if id == "up-30" { time.saturating_sub(MONITOR_PERIOD) } else { time };
                let detail = format!("{:.2} s against {:.2} s", time.as_secs_f64(), theirs[id].as_secs_f64());
                eprintln!("  {id}: {detail}");
                table.put(Product::Lite, id, Measurement::with_detail(judged.div_duration_f64(theirs[id]), detail));
            }
        }
        Ok(())
    };
    let measured = async { Cluster::start(options).await?.run_scenario(scenario).await };
    if let Err(reason) = measured.await {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

// === impl CommandBench ===

impl CommandBench<'_> {
    async fn prepare(&self) -> Outcome<()> {
        for engine in [&self.laptop.engine, &self.cluster.private_engines[0]] {
            image::import_busybox(&engine.api(), IMAGE, &laptop::busybox()?).await?;
        }
        let server = |name: &str, rest: &str| {
            format!(
                "  {name}: {{image: '{IMAGE}', init: true, restart: always, command: [sh, -c, \"{SERVER}\"]{rest}}}\n"
            )
        };
        let many: String = (1..=30).map(|number| server(&format!("s{number}"), "")).collect();
        self.laptop.write("many.yml", &format!("name: many\nservices:\n{many}"))?;
        let (web, big) = (server("web", ", ports: ['8081:80']"), server("big", ", ports: ['8082:80']"));
        self.laptop.write("compose.yml", &format!("name: shop\nservices:\n{web}{big}"))
    }

    async fn round(&self, tool: Tool) -> Outcome<Times> {
        let mut times = Times::new();
        self.time(tool, "up -d --wait").await?;
        let stable_at = tokio::time::Instant::now() + STABLE_TIME;
        self.time(tool, "exec -T big sh -c 'mkdir /f; cd /f; seq 20000 | xargs touch'").await?;
        times.insert("run", self.time(tool, "run --rm web true").await?);
        times.insert("exec", self.time(tool, "exec -T web dd if=/dev/zero bs=1M count=500 | wc -c").await?);
        tokio::time::sleep_until(stable_at).await;
        times.insert("crash", self.crash(tool, 8081).await?);
        times.insert("crash-files", self.crash(tool, 8082).await?);
        times.insert("restart", self.time(tool, "restart web").await?);
        self.time(tool, "down").await?;

        for (id, command) in [("up-30", "up -d --wait"), ("stop-30", "stop"), ("start-30", "start")] {
            times.insert(id, self.time(tool, &format!("-f many.yml {command}")).await?);
        }
        self.time(tool, "-f many.yml down").await?;
        Ok(times)
    }

    /// Returns the duration of a command, whose arguments the shell reads.
    async fn time(&self, tool: Tool, args: &str) -> Outcome<Duration> {
        let line = match tool {
            Tool::Swarmlite => format!("{} -H {} {args}", node::binary().display(), self.cluster.nodes[0].host()),
            Tool::Compose => format!("docker compose {args}"),
        };
        let mut command = self.laptop.command(Path::new("bash"), "-o pipefail -c");
        command.arg(&line);
        settle().await;
        let started = Instant::now();
        self.laptop.run_command(command, line, 0).await?;
        Ok(started.elapsed())
    }

    /// Kills a server, and returns the time until its published port serves the page of the next start.
    async fn crash(&self, tool: Tool, port: u16) -> Outcome<Duration> {
        let host = [self.cluster.nodes[0].address.clone(), self.cluster.external_address()];
        let address = format!("{}:{port}", host[tool as usize]).parse().map_err(|_| "the host's address is invalid")?;
        let get = |path| fetch_with_host(self.cluster.network().namespace_path(1 - tool as usize), address, None, path);
        let page = get("/").await?;
        settle().await;
        let started = Instant::now();
        let _no_response = get("/cgi-bin/crash").await;
        while !tokio::time::timeout(ATTEMPT_TIMEOUT, get("/")).await.is_ok_and(|new| new.is_ok_and(|new| new != page)) {
            if started.elapsed() > CRASH_TIMEOUT {
                return Err(format!("{tool:?} did not restart the server within {CRASH_TIMEOUT:?}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(started.elapsed())
    }
}
