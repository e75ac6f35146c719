//! Compares two methods of distributing an image: pushing it to the swarm, and using a registry. Measures deploying a
//! one-line change (row 22 of the results table), and the first delivery of an image to the nodes (row 23).
//!
//! Both methods use the same swarm, and take turns. The registry runs on the host of the swarm's only manager, so both
//! methods store one copy on that host. Each method's image has its own random data, so that neither reuses the other's
//! layers. Builds are not timed.

use crate::hosts::TIMEOUT;
use crate::plan::BenchPlan;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::http::{json, percent_encode};
use swarmlite_tests::laptop::{Laptop, busybox};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, programs, registry, wait};

const CHANGE_ROW: u8 = 22;
const DELIVERY_ROW: u8 = 23;
const NODES: usize = 5;
/// The flags that limit a service to three workers.
const THREE_NODES: &str = "--constraint node.role==worker --constraint node.hostname!=worker5";
/// The size of the random data in the base layer. With busybox and the application, the image is 200 MB.
const BASE_BYTES: u64 = 197_000_000;
/// The size of the random data in the application's layer, which also contains the changed line. Swarmlite transfers
/// layers in chunks. This layer fits in one chunk, so both methods send the whole layer.
const APPLICATION_BYTES: u64 = 1_000_000;

/// The way in which an image reaches the nodes.
#[derive(Clone, Copy)]
enum Method {
    Pushed,
    Registry,
}

const METHODS: [Method; 2] = [Method::Pushed, Method::Registry];

/// The cluster, client host (`laptop`) and registry that both benchmarks use.
struct ImageBench<'a> {
    cluster: &'a Cluster,
    laptop: Laptop,
    /// The registry's working directory.
    registry_dir: &'a Path,
}

/// Measures the selected rows on one cluster.
pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    let rows = plan.selected(&[CHANGE_ROW, DELIVERY_ROW]);
    if rows.is_empty() {
        return;
    }
    settle().await;
    eprintln!("{}: rows {rows:?} …", Product::Lite);
    let engine_args = vec![registry::engine_args(); NODES];
    let options = ClusterOptions {
        managers: 1,
        workers: NODES - 1,
        private_engines: true,
        engine_args,
        ..ClusterOptions::default()
    };
    let measured = match Cluster::start(options).await {
        Ok(cluster) => cluster.run_scenario(async |cluster| measure_rows(cluster, plan, table).await).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = measured {
        rows.iter().for_each(|row| table.mark_missing(Product::Lite, *row, &reason));
    }
}

async fn measure_rows(cluster: &Cluster, plan: &BenchPlan, table: &mut ResultTable) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let _registry = registry::start(cluster, dir.path()).await?;
    let laptop = Laptop::start(cluster, &registry::engine_args()).await?;
    let bench = ImageBench { cluster, laptop, registry_dir: dir.path() };
    for method in METHODS {
        bench.build_base(method).await?;
        bench.build(method, 0).await?;
        bench.push(method, 0).await?;
    }
    if plan.rows.contains(&DELIVERY_ROW) {
        bench.measure_delivery(if plan.quick { 1 } else { 3 }, table).await?;
    }
    if plan.rows.contains(&CHANGE_ROW) {
        bench.measure_change(if plan.quick { 5 } else { 15 }, table).await?;
    }
    Ok(())
}

/// Records the median of each method, and their ratio.
fn put_times(table: &mut ResultTable, id: &str, times: [Vec<Duration>; 2]) {
    let [pushed, registry] = times.map(|times| Measurement::median(&times));
    table.put(Product::Lite, &format!("{id}-ratio"), Measurement::new(pushed.value / registry.value));
    table.put(Product::Lite, id, pushed);
    table.put(Product::Lite, &format!("{id}-registry"), registry);
}

/// Flushes earlier writes, so that they do not slow down the next measurement, and then returns the current time.
fn start_timer(dir: &Path) -> Outcome<Instant> {
    programs::run(Command::new("sync").arg("--file-system").arg(dir)).map(|()| Instant::now())
}

// === impl Method ===

impl Method {
    /// Returns the name of the method's service and build directory.
    fn name(self) -> &'static str {
        match self {
            Self::Pushed => "pushed",
            Self::Registry => "registry",
        }
    }
}

// === impl ImageBench ===

impl ImageBench<'_> {
    /// Measures the time from `service create` until all nodes run the image. The image has already been pushed, but no
    /// node's engine has it yet.
    async fn measure_delivery(&self, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..rounds {
            for method in METHODS {
                let started = start_timer(self.registry_dir)?;
                self.create_service(method, "", NODES).await?;
                times[method as usize].push(started.elapsed());
                self.swarmlite(&format!("service rm {}", method.name())).await?;
                self.remove_images_from_nodes().await?;
            }
        }
        put_times(table, "image-first", times);
        Ok(())
    }

    /// Measures the time from the push of a changed image until three nodes run it.
    async fn measure_change(&self, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
        for method in METHODS {
            self.create_service(method, THREE_NODES, 3).await?;
        }
        let (mut times, mut most_sent) = ([Vec::new(), Vec::new()], 0_u64);
        let (mut methods, mut push_times) = (METHODS, [Vec::new(), Vec::new()]);
        for version in 1..=rounds {
            // Neither method may always run in the aftermath of the other.
            methods.reverse();
            for method in methods {
                self.build(method, version).await?;
                let (image, started) = (self.image(method, version), start_timer(self.registry_dir)?);
                most_sent = most_sent.max(self.push(method, version).await?.unwrap_or_default());
                push_times[method as usize].push(started.elapsed());
                self.swarmlite(&format!("service update --detach --image {image} {}", method.name())).await?;
                self.wait_running(&image, 3).await?;
                times[method as usize].push(started.elapsed());
            }
        }
        put_times(table, "image-change", times);
        let [pushed, registry] = push_times.map(|times| Measurement::median(&times).value);
        eprintln!("    the push alone takes {pushed:.3} s to the swarm, and {registry:.3} s to the registry");
        let layer = self.compressed_layer_bytes(rounds)?;
        let detail = format!("{most_sent} bytes for a layer of {layer}, worst of {rounds}");
        table.put(
            Product::Lite,
            "image-change-bytes",
            Measurement::with_detail(most_sent as f64 / layer as f64, detail),
        );
        Ok(())
    }

    fn image(&self, method: Method, version: usize) -> String {
        match method {
            Method::Pushed => format!("localhost/app:{version}"),
            Method::Registry => format!("{}/app:{version}", registry::address(self.cluster)),
        }
    }

    async fn build_base(&self, method: Method) -> Outcome<()> {
        let (laptop, name) = (&self.laptop, method.name());
        laptop.copy(&busybox()?, "base/busybox")?;
        laptop.write_random("base/data", BASE_BYTES)?;
        laptop.write("base/Dockerfile", "FROM scratch\nCOPY busybox data /\n")?;
        laptop.docker(&format!("build --tag localhost/base:{name} base")).await?;
        laptop.write_random(&format!("{name}/app/assets"), APPLICATION_BYTES)?;
        laptop.write(&format!("{name}/Dockerfile"), &format!("FROM localhost/base:{name}\nCOPY app /app\n"))
    }

    async fn build(&self, method: Method, version: usize) -> Outcome<()> {
        let name = method.name();
        self.laptop.write(&format!("{name}/app/version"), &format!("{version}\n"))?;
        self.laptop.docker(&format!("build --tag {} {name}", self.image(method, version))).await.map(drop)
    }

    /// Pushes an image. For [`Method::Pushed`], returns the number of bytes that the client sent.
    async fn push(&self, method: Method, version: usize) -> Outcome<Option<u64>> {
        let args = format!("image push {}", self.image(method, version));
        match method {
            Method::Pushed => Ok(Some(self.laptop.count_sent(&self.cluster.nodes[0], &args).await?.1)),
            Method::Registry => self.laptop.docker(&args).await.map(|_| None),
        }
    }

    async fn swarmlite(&self, args: &str) -> Outcome<()> {
        self.laptop.swarmlite(&self.cluster.nodes[0], args, 0).await.map(drop)
    }

    /// Creates a global service with the first version, and waits until it runs on `nodes` nodes.
    async fn create_service(&self, method: Method, constraints: &str, nodes: usize) -> Outcome<()> {
        let (name, image) = (method.name(), self.image(method, 0));
        let flags = "--detach --mode global --stop-signal SIGKILL --update-parallelism 0 --update-monitor 200ms";
        self.swarmlite(&format!("service create --name {name} {flags} {constraints} {image} /busybox sleep 1d"))
            .await?;
        self.wait_running(&image, nodes).await
    }

    async fn wait_running(&self, image: &str, nodes: usize) -> Outcome<()> {
        let (api, pinned) = (self.cluster.nodes[0].api(), format!("{image}@"));
        let runs_image = |task: &Value| {
            task["DesiredState"] == "running"
                && task["Status"]["State"] == "running"
                && task["Spec"]["ContainerSpec"]["Image"].as_str().is_some_and(|name| name.starts_with(&pinned))
        };
        wait::until(&format!("{nodes} nodes run {image}"), TIMEOUT, || async {
            let tasks = api.get("/tasks").await?;
            let running = tasks.as_array().into_iter().flatten().filter(|task| runs_image(task)).count();
            if running == nodes { Ok(()) } else { Err(format!("only {running} do\n{tasks}")) }
        })
        .await
    }

    async fn remove_images_from_nodes(&self) -> Outcome<()> {
        let prune = format!("/images/prune?filters={}", percent_encode(r#"{"dangling":{"false":true}}"#));
        for engine in &self.cluster.private_engines {
            let api = engine.api();
            wait::until("the node has no images", TIMEOUT, || async {
                api.post(&prune, &Value::Null).await?;
                let images = api.get("/images/json?all=true").await?;
                if images.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(images.to_string()) }
            })
            .await?;
        }
        Ok(())
    }

    /// Returns the compressed size of the application's layer. The size is read from the registry, so this baseline
    /// does not depend on Swarmlite.
    fn compressed_layer_bytes(&self, version: usize) -> Outcome<u64> {
        let root = self.registry_dir.join("images/docker/registry/v2");
        let read = |path: String| std::fs::read_to_string(root.join(&path)).map_err(|error| format!("{path}: {error}"));
        let digest = read(format!("repositories/app/_manifests/tags/{version}/current/link"))?;
        let hex = digest.trim_start_matches("sha256:");
        let manifest = json(read(format!("blobs/sha256/{hex:.2}/{hex}/data"))?.as_bytes());
        manifest["layers"][1]["size"].as_u64().ok_or_else(|| format!("the application's layer is not in {manifest}"))
    }
}
