//! Compares a copy of a stack that has 2 GB of data with the same work by hand (row 30 of the results table): a plain
//! `restic restore` of the same snapshot into a new volume, followed by a deployment of the same file.
//!
//! Both methods use the same node and the same repository, which is a directory on that node's disk, and take turns to
//! go first. Both start with the repository in the page cache, a filled restic cache, and no unwritten data. Both flush
//! the restored files to disk before they start the task, and are timed until `stack deploy --wait` returns.

use crate::plan::Rounds;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use crate::volumes::LARGE_FILES;
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::READY_TIMEOUT;
use swarmlite_tests::volumes::{self, Operation};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, programs, wait};

/// The row of this benchmark.
pub(crate) const ROW: u8 = 30;

const PASSWORD: &str = "password";
const SOURCE_VOLUME: &str = "shop_data";
/// The short monitoring period keeps a fixed delay out of both times, which would bring their ratio closer to 1.
const STACK: &str = "services:
  web:
    image: localhost/swarmlite-web:1
    volumes: ['data:/data']
    deploy:
      labels: {swarmlite.backup.method: live}
      update_config: {monitor: 200ms}
volumes:
  data:
";

/// The way in which a new stack gets the data.
#[derive(Clone, Copy)]
enum Method {
    StackCopy,
    ByHand,
}

/// A swarm of one node, and a directory for the repository and restic's cache.
pub(crate) struct CopyBench<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) dir: &'a Path,
}

/// Measures the row on a swarm of one node.
pub(crate) async fn measure(rounds: &Rounds, table: &mut ResultTable) {
    eprintln!("{}: row {ROW} …", Product::Lite);
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    let measured = match Cluster::start(options).await {
        Ok(cluster) => cluster.run_scenario(async |cluster| compare(cluster, rounds.creates, table).await).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = measured {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

async fn compare(cluster: &Cluster, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let bench = CopyBench { cluster, dir: dir.path() };
    let snapshot = bench.back_up_source(STACK, |data| LARGE_FILES.create(data)).await?;
    let (mut methods, mut times) = ([Method::StackCopy, Method::ByHand], [Vec::new(), Vec::new()]);
    for round in 0..rounds {
        for method in methods {
            let stack = format!("trial-{round}-{}", method as usize);
            times[method as usize].push(bench.time(method, &stack, &snapshot).await?);
            bench.check_and_remove(&stack).await?;
        }
        methods.reverse();
    }
    let [copied, by_hand] = times.map(|times| Measurement::median(&times));
    table.put(Product::Lite, "stack-copy-ratio", Measurement::new(copied.value / by_hand.value));
    table.put(Product::Lite, "stack-copy", copied);
    table.put(Product::Lite, "stack-copy-restic", by_hand);
    Ok(())
}

/// Returns the path and size of each file under `dir`, sorted.
fn list_files(dir: &Path) -> Outcome<Vec<String>> {
    let listed = programs::output(Command::new("find").arg(dir).args(["-type", "f", "-printf", "%P %s\n"]))?;
    let mut files: Vec<String> = String::from_utf8_lossy(&listed).lines().map(String::from).collect();
    files.sort();
    Ok(files)
}

// === impl CopyBench ===

impl CopyBench<'_> {
    /// Deploys the source stack, fills its volume and backs it up. Returns the snapshot's ID.
    pub(crate) async fn back_up_source(&self, file: &str, fill: fn(&Path) -> std::io::Result<()>) -> Outcome<String> {
        let api = self.cluster.nodes[0].api();
        self.swarmlite("secret create backup -", &format!("RESTIC_PASSWORD={PASSWORD}")).await?;
        let repository = self.dir.join("repository");
        std::fs::create_dir(&repository).map_err(|error| error.to_string())?;
        let policies = format!("--policy backup-repository={} --policy backup-secret=backup", repository.display());
        self.swarmlite(&format!("swarm update {policies}"), "").await?;
        self.swarmlite("stack deploy --wait -c - shop", file).await?;
        let data = volumes::directory(self.cluster, 0, SOURCE_VOLUME).await?;
        fill(&data).map_err(|error| format!("{SOURCE_VOLUME}: {error}"))?;
        volumes::current_node(self.cluster, &api, SOURCE_VOLUME).await?;
        let id = self.swarmlite(&format!("volume backup --detach {SOURCE_VOLUME}"), "").await?;
        Operation::with_id(&api, id.trim()).expect_outcome("succeeded").await?;
        volumes::current_node(self.cluster, &api, SOURCE_VOLUME).await?;
        let backups = api.get(&format!("/swarmlite/volumes/{SOURCE_VOLUME}/backups")).await?;
        let snapshot = backups[0]["ID"].as_str().ok_or_else(|| format!("no backup in {backups}"))?;
        // This fills restic's cache. The backup has filled the cache of the node.
        programs::run(self.restic().args(["ls", snapshot]))?;
        Ok(snapshot.to_owned())
    }

    /// Returns the time until a new stack runs with the snapshot's data.
    async fn time(&self, method: Method, stack: &str, snapshot: &str) -> Outcome<Duration> {
        let flush = || programs::run(Command::new("sync").arg("--file-system").arg(self.dir));
        let read_all = "find . -type f -exec cat {} + > /dev/null";
        programs::run(Command::new("sh").args(["-c", read_all]).current_dir(self.dir))?;
        flush()?;
        settle().await;
        let started = Instant::now();
        let flags = match method {
            Method::StackCopy => "--data-from shop --ttl 1h",
            Method::ByHand => {
                let volume = format!("{stack}_data");
                let request = json!({ "Name": volume, "Labels": { "com.docker.stack.namespace": stack } });
                self.cluster.private_engines[0].api().post("/volumes/create", &request).await?;
                let target = volumes::directory(self.cluster, 0, &volume).await?;
                programs::run(self.restic().args(["restore", snapshot, "--target"]).arg(&target))?;
                let lift = format!("mv volumes/{SOURCE_VOLUME}/* . && rm -r volumes");
                programs::run(Command::new("sh").args(["-c", &lift]).current_dir(target))?;
                flush()?;
                ""
            }
        };
        self.swarmlite(&format!("stack deploy --wait {flags} -c - {stack}"), STACK).await?;
        Ok(started.elapsed())
    }

    /// Checks that a stack has the source's files, and frees its disk space.
    pub(crate) async fn check_and_remove(&self, stack: &str) -> Outcome<()> {
        let volume = format!("{stack}_data");
        let files = list_files(&volumes::directory(self.cluster, 0, &volume).await?)?;
        if files != list_files(&volumes::directory(self.cluster, 0, SOURCE_VOLUME).await?)? {
            return Err(format!("volume {volume} differs from its source: {files:?}"));
        }
        self.swarmlite(&format!("stack rm --volumes --force {stack}"), "").await?;
        let engine = self.cluster.private_engines[0].api();
        wait::until("the stack's volume is deleted", READY_TIMEOUT, || async {
            let listed = engine.get("/volumes").await?.to_string();
            if listed.contains(&volume) { Err(listed) } else { Ok(()) }
        })
        .await
    }

    fn restic(&self) -> Command {
        let mut command = Command::new("restic");
        command.current_dir(self.dir).env("RESTIC_PASSWORD", PASSWORD);
        command.args(["--repo", "repository", "--cache-dir", "cache", "--no-lock"]);
        command
    }

    /// Runs a command that must succeed, and returns its output. `line` is split at whitespace.
    async fn swarmlite(&self, line: &str, stdin: &str) -> Outcome<String> {
        let args: Vec<&str> = line.split_whitespace().collect();
        let output = Cli::swarmlite().run_with(&self.cluster.nodes[0], &args, stdin).await?;
        if output.code == 0 { Ok(output.stdout) } else { Err(output.report("expected success")) }
    }
}
