//! Protects a site with 2 GB, loses its server, and recovers it on another (rows 38 to 40 of the results table).
//!
//! The site has a PostgreSQL table of 1 GB, and a web server with 1 GB of uploads. The client, the S3 server and the
//! user share one host outside the swarm. The new server has Docker Engine, restic and the images, but no Swarmlite.
//! `restic restore` and `recover` both start without a cache of restic's and without unwritten data.

use crate::plan::BenchPlan;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use crate::volumes::FileSet;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::external_client::fetch_with_host;
use swarmlite_tests::machine::{Machine, Operator};
use swarmlite_tests::postgres::{self, Database, RowWriter};
use swarmlite_tests::s3::{self, S3Server};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, node, programs, volumes, wait};

/// The rows share one scenario, so each of them selects all.
const ROWS: &[u8] = &[38, 39, 40];
/// The variable with another size for the table and for the uploads, for a short trial of the benchmark itself.
const ENV_MEGABYTES: &str = "SWARMLITE_BENCH_MEGABYTES";
const MEGABYTES: u64 = 1000;
/// The number of 8 KiB pages in a megabyte. Each page holds one record.
const PAGES_PER_MEGABYTE: u64 = 122;
/// The number of pages, from all over the table, that each request changes.
const PAGES_PER_REQUEST: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(600);
/// The indexes of the hosts that follow the swarm's only node.
const OUTSIDE: usize = 1;
const SPARE: usize = 2;
const HOST: &str = "shop.example.org";
const UPLOADS: &str = "shop_uploads";
const VOLUMES: [&str; 2] = ["shop_db", UPLOADS];
const STACK: &str = "services:
  db:
    image: localhost/swarmlite-postgres:1
    volumes: ['db:/data']
    ports: ['5432:5432']
  web:
    image: localhost/swarmlite-web:1
    volumes: ['uploads:/data']
    deploy:
      labels: {swarmlite.route: shop.example.org=80}
volumes: {db: {}, uploads: {}}
";

struct RecoveryBench {
    operator: Operator,
    storage: S3Server,
    /// The number of commands that the user has run since it was last reset.
    commands: Cell<u32>,
    megabytes: u64,
}

pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    if plan.selected(ROWS).is_empty() {
        return;
    }
    eprintln!("{}: rows {ROWS:?} …", Product::Lite);
    let options =
        ClusterOptions { managers: 1, workers: 0, private_engines: true, spare_hosts: 1, ..ClusterOptions::default() };
    let measured = match Cluster::start(options).await {
        Ok(cluster) => cluster.run_scenario(async |cluster| protect_and_recover(cluster, table).await).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = measured {
        ROWS.iter().for_each(|row| table.mark_missing(Product::Lite, *row, &reason));
    }
}

async fn protect_and_recover(cluster: &mut Cluster, table: &mut ResultTable) -> Outcome<()> {
    let bench = RecoveryBench {
        megabytes: megabytes()?,
        operator: Operator::new(&node::binary())?,
        storage: S3Server::start(cluster).await?,
        commands: Cell::new(0),
    };
    let writer = bench.open_site(cluster).await?.start_writer();

    bench.commands.set(0);
    let setup = format!("backup setup {} --recovery-file recovery.env", bench.storage.repository);
    bench.measure_backup(cluster, &setup, &writer, "first-backup", table).await?;
    newest_backups(cluster).await?;
    table.put(Product::Lite, "protect-commands", Measurement::new(bench.commands.get().into()));
    let backed_up = writer.wait_for_commit().await?;
    bench.measure_backup(cluster, "backup run shop", &writer, "backup", table).await?;
    drop(writer);

    let backups = newest_backups(cluster).await?;
    cluster.disconnect(0)?;
    cluster.cut_power(0);
    let by_hand = bench.time_restic(cluster, &backups).await?.as_secs_f64();
    table.put(Product::Lite, "recover-restic", bench.sized(by_hand));
    let machine = bench.boot_spare(cluster).await?;
    bench.commands.set(0);
    let (answered, returned) = bench.time_recovery(cluster, &machine, &backed_up).await?;
    table.put(Product::Lite, "rebuild-commands", Measurement::new(bench.commands.get().into()));
    table.put(Product::Lite, "recover", bench.sized(answered.as_secs_f64()));
    table.put(Product::Lite, "recover-returned", bench.sized(returned.as_secs_f64()));
    table.put(Product::Lite, "recover-extra", bench.sized((answered.as_secs_f64() - by_hand).max(0.0)));
    Ok(())
}

fn megabytes() -> Outcome<u64> {
    match std::env::var(ENV_MEGABYTES).map_or(Ok(MEGABYTES), |text| text.parse()) {
        Ok(megabytes @ 1..=100_000) => Ok(megabytes),
        _ => Err(format!("{ENV_MEGABYTES} takes a number from 1 to 100000")),
    }
}

/// Returns the ID of each volume's newest backup. Fails if a volume has none.
async fn newest_backups(cluster: &Cluster) -> Outcome<Vec<String>> {
    let mut ids = Vec::new();
    for volume in VOLUMES {
        let backups = cluster.nodes[0].api().get(&format!("/swarmlite/volumes/{volume}/backups")).await?;
        let newest = backups.as_array().into_iter().flatten().max_by_key(|backup| backup["Time"].as_str());
        ids.push(newest.and_then(|backup| backup["ID"].as_str()).ok_or(format!("{volume} has no backup"))?.to_owned());
    }
    Ok(ids)
}

fn flush() -> Outcome<()> {
    programs::run(&mut Command::new("sync"))
}

fn address_of(machine: &Machine, port: u16) -> Outcome<SocketAddr> {
    Ok(SocketAddr::new(machine.address.parse().map_err(|_| "the server's address is invalid")?, port))
}

// === impl RecoveryBench ===

impl RecoveryBench {
    /// Deploys the site and fills its volumes. Each row that a [`RowWriter`] adds also changes pages of the table.
    async fn open_site(&self, cluster: &Cluster) -> Outcome<Database> {
        postgres::import_image(cluster).await?;
        std::fs::write(self.operator.home().join("stack.yml"), STACK).map_err(|error| error.to_string())?;
        for line in
            ["swarm update --route-nodes managers", "stack deploy --wait --resolve-image never -c stack.yml shop"]
        {
            self.on_live_swarm(cluster, line).await?;
        }
        let uploads = FileSet { name: UPLOADS, files: 100, file_bytes: self.megabytes * 10_000 };
        uploads
            .create(&volumes::directory(cluster, 0, UPLOADS).await?)
            .map_err(|error| format!("{UPLOADS}: {error}"))?;
        let (database, pages) = (Database::of_service(cluster), self.megabytes * PAGES_PER_MEGABYTE);
        database.create_table().await?;
        // The fill factor gives each record its own page, with room for an update. Hexadecimal hashes compress by half.
        let data =
            "SELECT string_agg(encode(sha512(int8send(id * 30::bigint + n)), 'hex'), '') FROM generate_series(1, 30) n";
        let load = format!(
            "CREATE TABLE pages (id int PRIMARY KEY, changes int, data text) WITH (fillfactor = 50); \
             ALTER TABLE pages ALTER data SET STORAGE PLAIN; \
             INSERT INTO pages SELECT id, 0, ({data}) FROM generate_series(1, {pages}) id"
        );
        // Multiplying by a prime scatters consecutive requests.
        let ids = format!(
            "SELECT (NEW.number * {PAGES_PER_REQUEST} + n) * 7919 % {pages} + 1 \
             FROM generate_series(1, {PAGES_PER_REQUEST}) n"
        );
        let change = format!(
            "CREATE RULE change AS ON INSERT TO numbers \
             DO ALSO UPDATE pages SET changes = changes + 1 WHERE id = ANY(ARRAY({ids}))"
        );
        for sql in [load.as_str(), "VACUUM FREEZE pages", change.as_str(), "CHECKPOINT"] {
            database.query(sql).await?;
        }
        Ok(database)
    }

    /// Runs a command that takes a backup, and records the writer's requests meanwhile. A request fails if it is
    /// refused or takes more than 5 s. The longest pause between two commits is a bound on the slowest request.
    async fn measure_backup(
        &self,
        cluster: &Cluster,
        line: &str,
        writer: &RowWriter,
        id: &str,
        table: &mut ResultTable,
    ) -> Outcome<()> {
        flush()?;
        settle().await;
        let (before, started) = (writer.wait_for_commit().await?, Instant::now());
        self.on_live_swarm(cluster, line).await?;
        let (took, after) = (started.elapsed(), writer.wait_for_commit().await?);
        // The writer never repeats a number, so each number that is missing is a failed request.
        let sent = after.last().zip(before.last()).map_or(0, |(last, first)| last - first);
        let failed = sent - (after.len() - before.len()) as u64;
        let failed = Measurement::faults(failed as f64).detail(format!("of {sent}, in {took:.1?}"));
        table.put(Product::Lite, &format!("{id}-failed"), failed);
        table.put(Product::Lite, &format!("{id}-slowest"), self.sized(writer.longest_pause(started).as_secs_f64()));
        Ok(())
    }

    /// Returns the time that `restic restore` needs to write these backups to disk, one after the other.
    async fn time_restic(&self, cluster: &Cluster, backups: &[String]) -> Outcome<Duration> {
        let target = tempfile::tempdir().map_err(|error| error.to_string())?;
        let restore = |id: &String| {
            format!("restic restore --no-cache --no-lock {id} --target '{}/{id}'", target.path().display())
        };
        let script = format!(
            "set -a; . ./recovery.env; {}",
            Vec::from_iter(std::collections::BTreeSet::from_iter(backups).into_iter().map(restore)).join("; ")
        );
        flush()?;
        settle().await;
        let started = Instant::now();
        self.run(cluster, &script).await?;
        flush().map(|()| started.elapsed())
    }

    async fn boot_spare(&self, cluster: &Cluster) -> Outcome<Machine> {
        let machine = Machine::boot(cluster.network(), SPARE, &self.operator).await?;
        image::ensure(&machine.engine.api()).await?;
        let mut import = Command::new("docker");
        import.args(["-H", &machine.engine.address(), "import", "-c", r#"ENTRYPOINT ["/entrypoint"]"#]);
        programs::run(import.arg(postgres::layer()?).arg(postgres::IMAGE)).map(|()| machine)
    }

    /// Returns the times until the route and the database answer, and until the command returns.
    async fn time_recovery(
        &self,
        cluster: &Cluster,
        machine: &Machine,
        backed_up: &BTreeSet<u64>,
    ) -> Outcome<(Duration, Duration)> {
        let (database, web) = (Database::at(cluster, vec![address_of(machine, 5432)?]), address_of(machine, 80)?);
        let script = format!("swarmlite recover recovery.env {}", machine.destination());
        flush()?;
        settle().await;
        let started = Instant::now();
        let answered = async {
            let visit = || fetch_with_host(cluster.network().namespace_path(OUTSIDE), web, Some(HOST), "/");
            wait::until_command("the route answers", TIMEOUT, visit).await?;
            wait::until_command("the database answers", TIMEOUT, || database.query("SELECT 1")).await?;
            Ok::<_, String>(started.elapsed())
        };
        let returned = async { self.run(cluster, &script).await.map(|()| started.elapsed()) };
        let times = tokio::try_join!(answered, returned)?;
        database.check_contains(backed_up).await.map(|()| times)
    }

    async fn on_live_swarm(&self, cluster: &Cluster, line: &str) -> Outcome<()> {
        let credentials = s3::credentials("");
        let variables = Vec::from_iter(credentials.lines().filter(|line| line.starts_with("AWS_"))).join(" ");
        self.run(cluster, &format!("{variables} swarmlite -H {} {line}", cluster.nodes[0].host())).await
    }

    /// Runs and counts a command of the user, which must succeed.
    async fn run(&self, cluster: &Cluster, script: &str) -> Outcome<()> {
        self.commands.set(self.commands.get() + 1);
        let mut command = tokio::process::Command::from(self.operator.command(cluster.network(), OUTSIDE, script));
        let output = command.stdin(std::process::Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(TIMEOUT, output).await.map_err(|_| format!("`{script}` timed out"))?;
        let output = output.map_err(|error| format!("failed to run `{script}`: {error}"))?;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(()) } else { Err(format!("`{script}` failed:\n{printed}")) }
    }

    /// Returns a result that names the size of the data, unless it is the size in the row's description.
    fn sized(&self, value: f64) -> Measurement {
        match self.megabytes {
            MEGABYTES => Measurement::new(value),
            other => Measurement::with_detail(value, format!("with {other} MB in each volume")),
        }
    }
}
