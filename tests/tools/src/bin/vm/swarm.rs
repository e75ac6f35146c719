//! The swarm under test: a stack with PostgreSQL and a web server, and the checks that it works.

use crate::lab::{ALL, Lab, Machine, SITE};
use crate::shell::{Shell, until};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use swarmlite_tests::Outcome;
use swarmlite_tests::postgres::{Database, RowWriter};

/// The database's volume.
pub(crate) const VOLUME: &str = "shop_data";
/// The web server's page, which names its node. It needs the task's secret, and reaches the database by name through the
/// overlay network.
const PAGE_SCRIPT: &str =
    "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'; read -r node </proc/sys/kernel/hostname
/bin/busybox nc -w 5 db 5432 </dev/null && read -r text </run/secrets/greeting && echo \"$text on $node\"\n";
pub(crate) const GREETING: &str = "hello from the swarm";
/// The number of requests within which a published port must have used both web tasks.
const REQUESTS_MAX: usize = 20;
/// The pause between two commits, which leaves an emulated machine time for other work.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

/// The lab with Swarmlite on it. The laptop has the packages in `old/` and `new/`.
pub(crate) struct Swarm {
    pub(crate) lab: Lab,
    pub(crate) laptop: Shell,
    pub(crate) database: Database,
    writer: Option<RowWriter>,
}

/// Returns a command that prints the web server's page at an address.
pub(crate) fn fetch_page(address: &str) -> String {
    format!("curl --silent --show-error --connect-timeout 4 --max-time 15 http://{address}/cgi-bin/check")
}

// === impl Swarm ===

impl Swarm {
    pub(crate) fn new(lab: Lab) -> Swarm {
        let ips = ALL.into_iter().flat_map(Machine::addresses).filter_map(|ip| ip.parse().ok());
        let database = Database::from_namespace(Lab::namespace(), ips.map(|ip| SocketAddr::new(ip, 5432)).collect());
        Swarm { laptop: lab.laptop(), lab, database, writer: None }
    }

    /// Makes the CLI of the `old` or the `new` package the laptop's `swarmlite`.
    pub(crate) async fn use_cli(&self, release: &str) -> Outcome<()> {
        let extract = format!("dpkg-deb --fsys-tarfile {release}/*.deb | tar -xO ./usr/bin/swarmlite >bin/next");
        self.laptop.run(&format!("{extract}; chmod +x bin/next; mv bin/next bin/swarmlite")).await.map(drop)
    }

    /// Creates the swarm from the `old` or the `new` package, and deploys the stack with the database on the worker.
    pub(crate) async fn create(&self, release: &str) -> Outcome<()> {
        self.use_cli(release).await?;
        self.lab.correct_clocks().await?;
        self.lab.write("shop.yml", include_str!("shop.yml"))?;
        self.lab.write("check.sh", PAGE_SCRIPT)?;
        let script = format!(
            "swarmlite node add --package {release}/*.deb root@one root@two
             swarmlite node update --label-add db=yes two
             echo '{GREETING}' | swarmlite secret create greeting -
             swarmlite stack deploy --resolve-image never -c shop.yml shop"
        );
        self.laptop.run(&script).await?;
        self.wait_until_serving().await
    }

    /// Empties the table, and starts to commit rows.
    pub(crate) async fn restart_writer(&mut self) -> Outcome<()> {
        self.writer = None;
        let empty = "CREATE TABLE IF NOT EXISTS numbers (number bigint PRIMARY KEY); TRUNCATE numbers";
        until("the table is empty", async || self.database.query(empty).await).await?;
        self.writer = Some(self.database.start_writer_with_interval(COMMIT_INTERVAL));
        self.writer()?.wait_for_commit().await.map(drop)
    }

    pub(crate) fn writer(&self) -> Outcome<&RowWriter> {
        self.writer.as_ref().ok_or_else(|| "the writer has not started".into())
    }

    /// Waits until the route and the published port of each node respond, and all nodes and tasks are reported as up.
    pub(crate) async fn wait_until_serving(&self) -> Outcome<()> {
        until("the stack serves requests", async || {
            let list = "swarmlite node ls --format '{{.Hostname}} {{.Status}}'
                        swarmlite service ls --format '{{.Name}} {{.Replicas}}'";
            self.laptop.expect(list, 0, &["one Ready", "two Ready", "shop_db 1/1", "shop_web 2/2"]).await?;
            // The route prefers the task on its own node.
            self.laptop.expect(&fetch_page(SITE), 0, &[GREETING]).await?;
            futures::try_join!(self.reach_both_tasks("one:8080"), self.reach_both_tasks("two:8080"))
        })
        .await
        .map(drop)
    }

    /// Requests the page until both web tasks have served it. The mesh chooses at random. No request may fail.
    async fn reach_both_tasks(&self, address: &str) -> Outcome<()> {
        let mut pages = BTreeSet::new();
        for _ in 0..REQUESTS_MAX {
            pages.insert(self.laptop.expect(&fetch_page(address), 0, &[GREETING]).await?);
            if pages.len() == ALL.len() {
                return Ok(());
            }
        }
        Err(format!("{address} reaches only one task: {pages:?}"))
    }

    /// Waits until everything works without help, and checks that the database has every acknowledged row.
    pub(crate) async fn recover(&self) -> Outcome<()> {
        self.wait_until_serving().await?;
        let acknowledged = until("the database commits", async || self.writer()?.wait_for_commit().await).await?;
        self.database.check_contains(&acknowledged).await
    }

    /// Returns the ID and start time of every running container.
    pub(crate) async fn containers(&self) -> Outcome<String> {
        let list = "docker ps -q | xargs -r docker inspect --format '{{.Name}} {{.State.StartedAt}}' | sort";
        let [manager, worker] = ALL.map(|machine| self.lab.on(machine));
        let (first, second) = futures::try_join!(manager.run(list), worker.run(list))?;
        Ok(format!("{first}\n{second}"))
    }

    /// Causes an event after which the swarm must work again without having restarted a container.
    pub(crate) async fn keeps_containers(&self, event: impl Future<Output = Outcome<()>>) -> Outcome<()> {
        let before = self.containers().await?;
        event.await?;
        self.recover().await?;
        let after = self.containers().await?;
        if after == before { Ok(()) } else { Err(format!("the containers changed from\n{before}\nto\n{after}")) }
    }

    /// Runs a script on both machines at once.
    pub(crate) async fn on_both(&self, script: &str) -> Outcome<()> {
        let [manager, worker] = ALL.map(|machine| self.lab.on(machine));
        futures::try_join!(manager.run(script), worker.run(script)).map(drop)
    }

    /// Waits until `doctor` fails with a finding of this check that contains each of `texts`.
    pub(crate) async fn doctor_names(&self, check: &str, texts: &[&str]) -> Outcome<()> {
        until(&format!("doctor reports {check}"), async || {
            let output = self.laptop.expect("swarmlite doctor --format json 2>/dev/null", 1, &[]).await?;
            let report: Value = serde_json::from_str(&output).map_err(|error| format!("{error}: {output}"))?;
            let matches = |finding: &Value| {
                let is_problem = finding["Check"] == check && finding["Severity"] == "problem";
                is_problem && texts.iter().all(|text| finding.to_string().contains(text))
            };
            let is_named = report["Findings"].as_array().is_some_and(|findings| findings.iter().any(matches));
            if is_named { Ok(()) } else { Err(format!("no problem has {texts:?}:\n{output}")) }
        })
        .await
    }

    /// Waits until `doctor` finds no problem.
    pub(crate) async fn doctor_is_content(&self) -> Outcome<()> {
        until("doctor finds no problem", async || {
            self.lab.correct_clocks().await?;
            self.laptop.run("swarmlite doctor").await.map(drop)
        })
        .await
    }

    /// Returns the name of the machine that runs the database.
    pub(crate) async fn database_host(&self) -> Outcome<String> {
        self.laptop.run("swarmlite service ps shop_db --filter desired-state=running --format '{{.Node}}'").await
    }

    /// Moves the database to a machine, unless it runs there.
    pub(crate) async fn move_database(&self, to: Machine) -> Outcome<()> {
        if self.database_host().await? != to.name() {
            let script = "swarmlite node update --label-add db=yes $to; swarmlite volume move --quiet";
            self.laptop.run(&format!("to={}; {script} {VOLUME} $to", to.name())).await?;
        }
        Ok(())
    }
}
