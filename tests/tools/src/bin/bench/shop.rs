//! Times a one-line change in `examples/shop` with Swarmlite and with Docker Compose (row 34 of the results table).
//!
//! Both build with buildx on a laptop's engine. Compose runs the shop there, while Swarmlite sends the image to a swarm
//! of one node. Both shops run throughout, and take turns to go first. Compose has no proxy, so its two replicas
//! publish a port each, and a request fails only if neither responds.

use crate::hosts::TIMEOUT;
use crate::plan::Rounds;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::external_client::fetch_with_host;
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::shop::{base_layers, source};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, programs, wait};

pub(crate) const ROW: u8 = 34;

/// The variable in which `cargo xtask bench` passes the directory of Docker Compose and buildx.
const ENV_PLUGINS: &str = "SWARMLITE_BENCH_PLUGINS";
const HOST: &str = "shop.example.org";
const COMPOSE_PORTS: [u16; 2] = [8000, 8001];
/// The first deployment builds and uploads the whole image.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// Each visit opens a database connection, so more visits would take CPU time from the deployment.
const VISIT_INTERVAL: Duration = Duration::from_millis(200);
/// The number of consecutive visits that must show the change before a measurement ends.
const CONFIRMATIONS: usize = 5;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Tool {
    Swarmlite,
    Compose,
}

struct ShopBench<'a> {
    cluster: &'a Cluster,
    laptop: Laptop,
    /// The directory that holds the example, for each [`Tool`].
    projects: [&'a Path; 2],
}

/// The result of one change. The times are seconds from the start of the command.
struct Change {
    /// The first response with the change.
    served: f64,
    /// The first such response that no old page follows.
    replaced: f64,
    returned: f64,
    failed: Measurement,
}

pub(crate) async fn measure(rounds: &Rounds, table: &mut ResultTable) {
    eprintln!("{}: row {ROW} …", Product::Lite);
    if let Err(reason) = start_and_compare(2 * rounds.creates, table).await {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

/// Starts a laptop that has Docker Compose and buildx.
pub(crate) async fn start_laptop(cluster: &Cluster) -> Outcome<Laptop> {
    let plugins = std::env::var(ENV_PLUGINS).map_err(|_| "no Docker Compose: run `cargo xtask bench` as root")?;
    let mut laptop = Laptop::start(cluster, &[]).await?;
    laptop.timeout = COMMAND_TIMEOUT;
    for plugin in ["docker-buildx", "docker-compose"] {
        laptop.copy(&Path::new(&plugins).join(plugin), &format!(".docker/cli-plugins/{plugin}"))?;
    }
    Ok(laptop)
}

async fn start_and_compare(rounds: usize, table: &mut ResultTable) -> Outcome<()> {
    let (layers, dir) = (base_layers()?, tempfile::tempdir().map_err(|error| error.to_string())?);
    // Each test host has its own `/run`. A node that could see the project would mount its files instead.
    let hidden = tempfile::tempdir_in("/run").map_err(|error| error.to_string())?;
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    let scenario = async |cluster: &mut Cluster| {
        let laptop = start_laptop(cluster).await?;
        let bench = ShopBench { cluster, laptop, projects: [hidden.path(), dir.path()] };
        bench.prepare_hosts(&layers).await?;
        compare(&bench, rounds, table).await
    };
    Cluster::start(options).await?.run_scenario(scenario).await
}

async fn compare(bench: &ShopBench<'_>, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
    bench.open_shop(Tool::Compose).await?;
    bench.open_shop(Tool::Swarmlite).await?;
    for round in 0..rounds {
        let (ours, theirs) = if round.is_multiple_of(2) {
            (bench.change(Tool::Swarmlite, round).await?, bench.change(Tool::Compose, round).await?)
        } else {
            let theirs = bench.change(Tool::Compose, round).await?;
            (bench.change(Tool::Swarmlite, round).await?, theirs)
        };
        for (id, ours, theirs) in [
            ("shop-served", ours.served, theirs.served),
            ("shop-replaced", ours.replaced, theirs.replaced),
            ("shop-returned", ours.returned, theirs.returned),
        ] {
            table.put(Product::Lite, id, Measurement::new(ours));
            table.put(Product::Lite, &format!("{id}-compose"), Measurement::new(theirs));
            table.put(Product::Lite, &format!("{id}-ratio"), Measurement::new(ours / theirs));
        }
        table.put(Product::Lite, "shop-failed", ours.failed);
        table.put(Product::Lite, "shop-failed-compose", theirs.failed);
    }
    Ok(())
}

// === impl ShopBench ===

impl ShopBench<'_> {
    async fn prepare_hosts(&self, layers: &Path) -> Outcome<()> {
        let import = |host: &str, args: &[&str]| {
            programs::run(Command::new("docker").args(["-H", host, "import"]).args(args).current_dir(layers))
        };
        import(&self.laptop.engine.address(), &["python.tar", "python:3.13-alpine"])?;
        let (entrypoint, command) = (r#"ENTRYPOINT ["/entrypoint"]"#, r#"CMD ["postgres"]"#);
        for engine in [&self.laptop.engine, &self.cluster.private_engines[0]] {
            let volume = "VOLUME /var/lib/postgresql/data";
            import(&engine.address(), &["-c", entrypoint, "-c", command, "-c", volume, "postgres.tar", "postgres:17"])?;
        }
        self.laptop.swarmlite(&self.cluster.nodes[0], "swarm update --route-nodes managers", 0).await.map(drop)
    }

    fn project(&self, tool: Tool) -> PathBuf {
        self.projects[tool as usize].join("shop")
    }

    /// Copies the example, and deploys it for the first time.
    async fn open_shop(&self, tool: Tool) -> Outcome<()> {
        let (project, [first, last]) = (self.project(tool), COMPOSE_PORTS);
        programs::run(Command::new("cp").arg("-rT").arg(source("../examples/shop")).arg(&project))?;
        let ports = format!("services: {{web: {{ports: ['0.0.0.0:{first}-{last}:8000']}}}}\n");
        for (name, text) in [("db-password.txt", "password\n"), ("ports.yml", ports.as_str())] {
            std::fs::write(project.join(name), text).map_err(|error| error.to_string())?;
        }
        // Compose mounts the files as they are, and the application does not run as root.
        programs::run(Command::new("chmod").args(["-R", "a+rX"]).arg(&project))?;
        self.deploy(tool).await?;
        wait::until("the shop responds", TIMEOUT, || self.visit(tool, 0)).await.map(drop)
    }

    async fn deploy(&self, tool: Tool) -> Outcome<()> {
        let project = self.project(tool).display().to_string();
        match tool {
            Tool::Swarmlite => {
                // Compose does not ask a registry about the database's image either.
                let args = format!("deploy --resolve-image never -c {project}/compose.yml shop");
                self.laptop.swarmlite(&self.cluster.nodes[0], &args, 0).await.map(drop)
            }
            Tool::Compose => {
                let args = format!("compose -f {project}/compose.yml -f {project}/ports.yml up --build --wait");
                self.laptop.docker(&args).await.map(drop)
            }
        }
    }

    /// Fetches the page from the other host. `turn` selects the replica of Compose that is tried first.
    async fn visit(&self, tool: Tool, turn: usize) -> Outcome<String> {
        let get = |from: usize, address: SocketAddr| {
            fetch_with_host(self.cluster.network().namespace_path(from), address, Some(HOST), "/")
        };
        if matches!(tool, Tool::Swarmlite) {
            return get(self.cluster.nodes.len(), self.cluster.nodes[0].socket_addr(80)).await;
        }
        let laptop = self.cluster.external_address().parse().map_err(|_| "the laptop's address is invalid")?;
        let [first, second] = [turn, turn + 1].map(|turn| SocketAddr::new(laptop, COMPOSE_PORTS[turn % 2]));
        match get(0, first).await {
            Ok(page) => Ok(page),
            Err(_) => get(0, second).await,
        }
    }

    /// Changes the page's heading and deploys it, while visitors arrive.
    async fn change(&self, tool: Tool, round: usize) -> Outcome<Change> {
        // The tools share a build cache, so each needs its own text.
        let heading = format!("<h1>Change {round} with {tool:?}</h1>");
        let template = self.project(tool).join("app/templates/index.html");
        programs::run(Command::new("sed").arg("-i").arg(format!("s|<h1>.*|{heading}|")).arg(template))?;
        settle().await;
        let (started, returned) = (Instant::now(), Cell::new(None));
        let deploy = async { self.deploy(tool).await.map(|()| returned.set(Some(started.elapsed()))) };
        let ((), change) = tokio::try_join!(deploy, self.watch(tool, &heading, started, &returned))?;
        Ok(change)
    }

    /// Visits the shop until the command has returned and the page has `heading`. A slow visit does not delay others.
    async fn watch(
        &self,
        tool: Tool,
        heading: &str,
        started: Instant,
        returned: &Cell<Option<Duration>>,
    ) -> Outcome<Change> {
        let (mut arrivals, mut visits) = (tokio::time::interval(VISIT_INTERVAL), FuturesUnordered::new());
        let (mut served, mut replaced) = (None::<Duration>, None::<Duration>);
        let (mut confirmed, mut sent, mut failed) = (0_usize, 0_usize, 0_u32);
        loop {
            if returned.get().is_some_and(|at| started.elapsed() > at + TIMEOUT) {
                return Err(format!("{tool:?} does not serve the change; {failed} of {sent} requests failed"));
            }
            let page: Outcome<String> = tokio::select! {
                biased;
                Some(page) = visits.next() => page,
                _ = arrivals.tick(), if confirmed < CONFIRMATIONS => {
                    visits.push(self.visit(tool, sent));
                    sent += 1;
                    continue;
                }
                else => break,
            };
            match page {
                Ok(page) if page.contains(heading) => {
                    let now = Some(started.elapsed());
                    (served, replaced) = (served.or(now), replaced.or(now));
                    confirmed += usize::from(returned.get().is_some());
                }
                Ok(_) => (replaced, confirmed) = (None, 0),
                Err(error) => {
                    if failed == 0 {
                        eprintln!("  {tool:?}: first failed request after {:.1?}: {error}", started.elapsed());
                    }
                    (failed, confirmed) = (failed + 1, 0);
                }
            }
        }
        let seconds = |time: Option<Duration>| time.expect("set before the first confirmation").as_secs_f64();
        let failed = Measurement::faults(f64::from(failed)).detail(format!("of {sent}"));
        Ok(Change { served: seconds(served), replaced: seconds(replaced), returned: seconds(returned.get()), failed })
    }
}
