//! Three locked managers with an application that has a standby, which an operator reboots while a client writes.

use crate::machine::{Machine, Operator};
use crate::{Cluster, ClusterOptions, Outcome, image, node, wait};
use std::collections::BTreeSet;
use std::time::Duration;

const FILE: &str = "services:
  app:
    image: localhost/swarmlite-app:1
    volumes: [rows:/data]
    labels: {swarmlite.route: shop.test=80, swarmlite.volume.on-node-loss: failover}
volumes: {rows: {}}
";
/// Adds rows until the file `done` exists. Like a browser, it tries the next address only if it cannot connect.
const CLIENT: &str = r#"touch failed; n=0; until [ -e done ]; do n=$((n + 1))
    if curl -fsS -m 60 -o /dev/null $RESOLVE "http://shop.test/add/row$n"; then echo "row$n" >>written; else echo $n >>failed; fi
    sleep 0.1; done"#;
const STANDBY_TIMEOUT: Duration = Duration::from_secs(90);

/// The servers, and the operator's computer.
pub struct Site {
    /// The servers. Dropping one cuts its power.
    pub machines: Vec<Machine>,
    operator: Operator,
    cluster: Cluster,
}

/// The client's view of the reboots.
pub struct Reboots {
    /// The output of the command.
    pub output: String,
    /// The number of requests that have succeeded.
    pub succeeded: usize,
    /// The number of requests that have failed.
    pub failed: usize,
    /// The number of acknowledged rows that are missing afterward.
    pub lost: usize,
}

impl Site {
    /// Sets the servers up over SSH, deploys the application, and waits for its standby.
    pub async fn start() -> Outcome<Site> {
        let options = ClusterOptions {
            managers: 0,
            workers: 0,
            private_engines: true,
            spare_hosts: 4,
            ..ClusterOptions::default()
        };
        let (cluster, operator) = (Cluster::start_daemons(options).await?, Operator::new(&node::binary())?);
        let machines =
            futures::future::try_join_all((1..4).map(|host| Machine::boot(cluster.network(), host, &operator))).await?;
        for machine in &machines {
            image::import_app(&machine.engine.api()).await?;
        }
        std::fs::write(operator.home().join("compose.yml"), FILE).map_err(|error| error.to_string())?;
        let site = Site { machines, operator, cluster };
        site.run(&format!(
            "SWARMLITE_CONTEXT= swarmlite node add --new-swarm swarmlite --manager {}
             swarmlite swarm update --autolock --route-nodes managers
             swarmlite -p shop deploy",
            site.destinations()
        ))
        .await?;
        let has_standby = || site.run("swarmlite status shop | grep 'by itself'");
        wait::until_command("the project has a standby", STANDBY_TIMEOUT, has_standby).await?;
        Ok(site)
    }

    /// Runs a script on the operator's computer. It must succeed.
    pub async fn run(&self, script: &str) -> Outcome<String> {
        let addresses = Vec::from_iter(self.machines.iter().map(|machine| machine.address.as_str())).join(",");
        let mut command = tokio::process::Command::from(self.operator.command(self.cluster.network(), 0, script));
        command.env("RESOLVE", format!("--resolve shop.test:80:{addresses}")).env("SWARMLITE_CONTEXT", "swarmlite");
        let output = command.output().await.map_err(|error| error.to_string())?;
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if output.status.success() {
            Ok(stdout.into_owned())
        } else {
            Err(format!("`{script}` failed: {stdout}{stderr}"))
        }
    }

    /// Reboots all servers with one command. Fails if one keeps its boot ID.
    pub async fn reboot_all(&self) -> Outcome<Reboots> {
        let boot_ids =
            format!("for host in {}; do ssh $host cat /proc/sys/kernel/random/boot_id; done", self.destinations());
        let before = self.run(&boot_ids).await?;
        let (output, client) =
            tokio::join!(self.run("trap 'touch done' EXIT; swarmlite node reboot --all 2>&1"), self.run(CLIENT));
        let (output, _) = (output?, client?);
        if self.run(&boot_ids).await?.lines().any(|id| before.contains(id)) {
            return Err("a machine has kept its boot ID".into());
        }
        let (written, rows) =
            (self.run("cat written").await?, self.run("curl -fsS $RESOLVE http://shop.test/rows").await?);
        let rows = BTreeSet::from_iter(rows.split_whitespace());
        let (succeeded, lost) = (written.lines().count(), written.lines().filter(|row| !rows.contains(row)).count());
        Ok(Reboots { output, succeeded, failed: self.run("cat failed").await?.lines().count(), lost })
    }

    fn destinations(&self) -> String {
        Vec::from_iter(self.machines.iter().map(Machine::destination)).join(" ")
    }
}
