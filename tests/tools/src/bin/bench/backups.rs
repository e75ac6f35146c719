//! Compares the backups and restores of a stack with one plain `restic backup` of the same files (row 41 of the results
//! table). Both use the same repository, which is a directory on the node's disk, and both have saved the files before.

use crate::cpu::CpuMeter;
use crate::plan::Rounds;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use crate::volumes::FileSet;
use serde_json::{Map, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, programs, volumes};

/// The row of this benchmark.
pub(crate) const ROW: u8 = 41;
const PASSWORD: &str = "password";
const SMALL: FileSet = FileSet { name: "small", files: 10, file_bytes: 4096 };
const LARGE: FileSet = FileSet { name: "large", files: 4, file_bytes: 250_000_000 };
const MANY: FileSet = FileSet { name: "many", files: 200_000, file_bytes: 100 };
/// A backup reads a volume in place once it has been unchanged for a minute.
const IDLE_TIME: Duration = Duration::from_secs(62);
const COMMAND_TIMEOUT: Duration = Duration::from_mins(10);
/// Overwrites a random page of each large file, ten times a second.
const LARGE_WRITES: &str =
    "for f in /data0/0/*; do dd if=/dev/urandom of=$$f bs=4k count=1 seek=$$RANDOM conv=notrunc status=none; done";
/// Changes 100 of the small files, ten times a second.
const MANY_WRITES: &str = "for f in /data0/0/{0..99}; do echo $$RANDOM >$$f; done";

struct BackupBench<'a> {
    cluster: &'a Cluster,
    /// Has the repository and the cache of plain restic.
    dir: &'a Path,
    rounds: usize,
}

/// A deployed stack with the directories of its volumes.
struct Stack {
    name: String,
    dirs: Vec<PathBuf>,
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
    let bench = BackupBench { cluster, dir: dir.path(), rounds };
    let path = dir.path().display();
    bench.swarmlite(&format!("backup setup --recovery-file {path}/recovery.env {path}/repository"), "").await?;
    let mut put_ratio = |id: &str, ours: f64, theirs: f64| {
        table.put(
            Product::Lite,
            id,
            Measurement::with_detail(ours / theirs, format!("{ours:.2} s against {theirs:.2} s")),
        );
    };

    let large = bench.deploy(&LARGE, 1, Some(LARGE_WRITES)).await?;
    let filled_at = tokio::time::Instant::now();
    let one = bench.deploy(&SMALL, 1, None).await?;
    put_ratio("backup-1", bench.time("backup run", &one).await?.0, bench.time_restic(&one, &[]).await?);
    let ten = bench.deploy(&SMALL, 10, None).await?;
    let ((time, cpu), plain) = (bench.time("backup run", &ten).await?, bench.time_restic(&ten, &[]).await?);
    put_ratio("backup-10", time, plain);
    put_ratio("restore-10", bench.time("backup restore --force", &ten).await?.0, plain);
    let hundred = bench.deploy(&SMALL, 100, None).await?;
    put_ratio("backup-cpu", bench.time("backup run", &hundred).await?.1, cpu);

    tokio::time::sleep_until(filled_at + IDLE_TIME).await;
    put_ratio("backup-unchanged", bench.time("backup run", &large).await?.0, bench.time_restic(&large, &[]).await?);
    large.set_writing(true)?;
    put_ratio("backup-busy", bench.time("backup run", &large).await?.0, bench.time_restic(&large, &["--force"]).await?);
    large.set_writing(false)?;

    let many = bench.deploy(&MANY, 1, Some(MANY_WRITES)).await?;
    many.set_writing(true)?;
    let mut freezes = Vec::new();
    for _ in 0..rounds {
        let start = cluster.nodes[0].log().len();
        bench.run("backup run", &many).await?;
        freezes.push(longest_freeze(&cluster.nodes[0].log()[start..]).ok_or("the backup froze nothing")?);
    }
    table.put(Product::Lite, "backup-freeze", Measurement::median_of(freezes));
    Ok(())
}

fn longest_freeze(log: &str) -> Option<f64> {
    let times = log.split("froze the writers of a backup for ").skip(1);
    times.filter_map(|rest| rest.split(' ').next()?.parse().ok()).reduce(f64::max)
}

// === impl BackupBench ===

impl BackupBench<'_> {
    /// Deploys `count` volumes, ten for each service, and fills them. With `writes`, the host's shell runs in the container.
    async fn deploy(&self, set: &FileSet, count: usize, writes: Option<&str>) -> Outcome<Stack> {
        let (name, names) =
            (format!("{}{count}", set.name), Vec::from_iter((0..count).map(|number| format!("data{number}"))));
        let service = |volumes: &[String]| {
            let mut mounts = Vec::from_iter(volumes.iter().map(|volume| format!("{volume}:/{volume}")));
            let mut service = json!({ "image": "localhost/swarmlite-web:1", "init": true });
            if let Some(writes) = writes {
                let programs = ["/usr", "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
                mounts.extend(programs.map(|path| format!("{path}:{path}:ro")));
                let script = format!("while sleep 0.1; do if [ -e /data0/write ]; then {writes}; fi; done");
                service["entrypoint"] = json!(["/usr/bin/bash", "-c", script]);
            }
            service["volumes"] = mounts.into();
            (volumes[0].clone(), service)
        };
        let declared = Map::from_iter(names.iter().map(|volume| (volume.clone(), json!({}))));
        let file = json!({ "services": Map::from_iter(names.chunks(10).map(service)), "volumes": declared });
        self.swarmlite(&format!("stack deploy --wait -c - {name}"), &file.to_string()).await?;
        let mut dirs = Vec::new();
        for volume in names {
            let dir = volumes::directory(self.cluster, 0, &format!("{name}_{volume}")).await?;
            set.create(&dir).map_err(|error| format!("{volume}: {error}"))?;
            dirs.push(dir);
        }
        Ok(Stack { name, dirs })
    }

    /// Runs a command for a stack. Returns its duration, and the daemon's CPU time until its cleanup has ended.
    async fn run(&self, command: &str, stack: &Stack) -> Outcome<(f64, f64)> {
        let node = &self.cluster.nodes[0];
        programs::run(&mut Command::new("sync"))?;
        settle().await;
        let (meter, started) = (CpuMeter::start(&[node.pid().ok_or("the daemon is not running")?])?, Instant::now());
        self.swarmlite(&format!("{command} {}", stack.name), "").await?;
        let time = started.elapsed().as_secs_f64();
        volumes::current_node(self.cluster, &node.api(), &format!("{}_data0", stack.name)).await?;
        Ok((time, meter.read()?.own))
    }

    /// Returns the medians of [`BackupBench::run`], after one run that does not count.
    async fn time(&self, command: &str, stack: &Stack) -> Outcome<(f64, f64)> {
        let mut results = Vec::new();
        for _ in 0..=self.rounds {
            results.push(self.run(command, stack).await?);
        }
        let (times, cpu_times) = results.into_iter().skip(1).unzip();
        Ok((Measurement::median_of(times).value, Measurement::median_of(cpu_times).value))
    }

    async fn time_restic(&self, stack: &Stack, flags: &[&str]) -> Outcome<f64> {
        let mut restic = Command::new("restic");
        restic.current_dir(self.dir).env("RESTIC_PASSWORD", PASSWORD);
        restic.args(["--repo", "repository", "--cache-dir", "cache", "backup"]).args(flags).args(&stack.dirs);
        programs::run(&mut restic)?;
        let mut times = Vec::new();
        for _ in 0..self.rounds {
            settle().await;
            let started = Instant::now();
            programs::run(&mut restic)?;
            times.push(started.elapsed());
        }
        Ok(Measurement::median(&times).value)
    }

    /// Runs a command that must succeed. `line` is split at whitespace.
    async fn swarmlite(&self, line: &str, stdin: &str) -> Outcome<()> {
        let cli = Cli::swarmlite().with_timeout(COMMAND_TIMEOUT).with_env("RESTIC_PASSWORD", PASSWORD);
        let output = cli.run_with(&self.cluster.nodes[0], &Vec::from_iter(line.split_whitespace()), stdin).await?;
        if output.code == 0 { Ok(()) } else { Err(output.report("expected success")) }
    }
}

// === impl Stack ===

impl Stack {
    fn set_writing(&self, is_on: bool) -> Outcome<()> {
        let flag = self.dirs[0].join("write");
        if is_on { std::fs::write(flag, "") } else { std::fs::remove_file(flag) }.map_err(|error| error.to_string())
    }
}
