//! The user of a Compose stack does things that could lose its rows by accident. Each task must have every acknowledged
//! row, and rows that were released or deleted must come back with the printed command.
//!
//! The step has its own stack, because `stack deploy`, which the generated ones use, keeps Docker's rules for mounts.

use crate::checks::data::Ledger;
use crate::checks::leaks;
use crate::checks::progress::is_complete;
use crate::compose::DATA_PATH;
use crate::disks::HostSnapshot;
use crate::events;
use crate::faults::{self, Fault};
use crate::features::Feature::{Partition, PowerCut};
use crate::finding::{Checked, fail_finally, unresponsive};
use crate::generate::Random;
use crate::shell::{Client, Output, Shell};
use crate::snapshot::{Service, Snapshot, Task, text};
use crate::swarm::Swarm;
use std::collections::BTreeSet;
use std::time::Duration;
use swarmlite_tests::{Outcome, image, volumes, wait};

pub(crate) const STACK: &str = "accidents";
const SERVICE: &str = "accidents_db";
const VOLUME: &str = "accidents_rows";
const DEPLOY: &str = "-f accidents.yml deploy --resolve-image never";
const DOWN: &str = "-f accidents.yml down --yes";
const MOUNT: &str = "rows:/data";
/// The mount is omitted, renamed, or given another target.
const CHANGED_MOUNTS: [&str; 3] = ["", "records:/data", "rows:/srv"];
/// The number of accidents in one step.
const COUNT: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Copy)]
enum Accident {
    ChangedMount,
    SecondReplica,
    Prune,
    Deletion,
    SilentNode,
    RestoredDisk,
}

struct User<'a> {
    swarm: &'a mut Swarm,
    shell: &'a mut Shell,
    /// The rows of the other stacks, which the faults affect too.
    ledger: &'a mut Ledger,
    random: Random,
    /// The acknowledged rows that [`VOLUME`] must have.
    rows: BTreeSet<String>,
    /// The node that has acknowledged the last row.
    node: usize,
    /// Numbers the releases and the rows.
    serial: usize,
}

pub(crate) async fn run(seed: u64, swarm: &mut Swarm, shell: &mut Shell, ledger: &mut Ledger) -> Checked {
    use Accident::*;
    let mut user = User { swarm, shell, ledger, random: Random(seed), rows: BTreeSet::new(), node: 0, serial: 0 };
    user.deploy(1, "").await?;
    user.check_and_write().await?;
    let mut deck = vec![ChangedMount, SecondReplica, Prune, Deletion, SilentNode, RestoredDisk];
    for _ in 0..COUNT {
        let accident = deck.swap_remove(user.random.below(deck.len()));
        user.shell.record(format!("# {accident:?}"));
        match accident {
            ChangedMount => user.change_mount().await?,
            SecondReplica => user.add_replica().await?,
            Prune => {
                user.require(DOWN).await?;
                events::prune(user.node, user.swarm, user.shell, user.ledger).await?;
                user.deploy(1, "").await?;
            }
            Deletion => user.delete().await?,
            SilentNode => user.silence().await?,
            RestoredDisk => user.restore_disk().await?,
        }
        user.check_and_write().await?;
    }
    leaks::remove_stack(STACK, user.swarm, user.shell).await
}

/// Returns the arguments that follow `start` in an output, up to the end of their line or quotation.
fn printed<'a>(output: &'a str, start: &str) -> Option<&'a str> {
    output.split_once(start)?.1.split(['`', '\n']).next()
}

fn service(now: &Snapshot) -> Outcome<&Service> {
    now.service(SERVICE).ok_or(format!("{SERVICE} does not exist"))
}

// === impl User ===

impl User<'_> {
    async fn change_mount(&mut self) -> Checked {
        let mount = *self.random.pick(&CHANGED_MOUNTS);
        self.write(mount, 1)?;
        let refusal = self.shell.run(Client::Administrator, self.swarm.manager(0), DEPLOY).await?;
        if refusal.code != Some(1) || printed(&refusal.text, "--release-data ") != Some(VOLUME) {
            return fail_finally("data/gate", format!("the mount is now `{mount}`, but {}", refusal.describe()));
        }
        self.check_and_write().await?;
        self.require(&format!("{DEPLOY} --release-data {VOLUME}")).await?;
        events::prune(self.node, self.swarm, self.shell, self.ledger).await?;
        // The way back unmounts data too, unless the mount was omitted.
        self.write(MOUNT, 1)?;
        let back = *self.random.pick(&[DEPLOY, "-f accidents.yml rollback"]);
        let output = self.shell.run(Client::Administrator, self.swarm.manager(0), back).await?;
        match (output.code, printed(&output.text, "--release-data ")) {
            (Some(0), _) if mount.is_empty() => Ok(()),
            (Some(1), Some(name)) if !mount.is_empty() => {
                self.require(&format!("{back} --release-data {name}")).await.map(drop)
            }
            _ => fail_finally("data/gate", format!("the mount was `{mount}`, but {}", output.describe())),
        }
    }

    /// Both replicas and a one-off command must see the same rows.
    async fn add_replica(&mut self) -> Checked {
        self.deploy(2, "").await?;
        self.check_and_write().await?;
        let output = self.require("-f accidents.yml run db once").await?;
        if printed(&output.text, "rows: ").and_then(|count| count.trim().parse().ok()) != Some(self.rows.len()) {
            return fail_finally("data/lost", format!("{VOLUME} has {:?}, but {}", self.rows, output.describe()));
        }
        self.deploy(1, "").await
    }

    async fn delete(&mut self) -> Checked {
        let output = self.require(&format!("{DOWN} -v")).await?;
        let Some(undelete) = printed(&output.text, "To bring it back: swarmlite ") else {
            return fail_finally("data/retired", format!("no command brings the rows back: {}", output.describe()));
        };
        events::prune(self.node, self.swarm, self.shell, self.ledger).await?;
        let deleted = std::mem::take(&mut self.rows);
        self.deploy(1, "").await?;
        self.check_and_write().await?;
        self.require(undelete).await?;
        self.rows = deleted;
        Ok(())
    }

    /// Removes the stack and deploys it again while its node is down. The swarm may need that node for its quorum, so
    /// that the partition ends at once.
    async fn silence(&mut self) -> Checked {
        let fault = Fault { kind: Partition, node: self.node };
        events::simulate(fault, self.swarm, self.shell, self.ledger).await?;
        faults::inject(self.swarm, self.shell, fault, 0).await?;
        if self.swarm.fault.is_some() {
            self.until("the silent node is down", |now| {
                let status = &now.nodes[fault.node].json["Status"];
                if status["State"] == "down" { Ok(()) } else { Err(status.to_string()) }
            })
            .await?;
            self.require(DOWN).await?;
            self.deploy(1, " --detach").await?;
            self.wait_for_obstacle(VOLUME).await?;
        }
        faults::heal(self.swarm, self.shell).await
    }

    /// Returns the node to a moment before a release, and accepts the older rows with the printed command.
    async fn restore_disk(&mut self) -> Checked {
        // The volumes of a scheduled job change at any time, so they would go back in time too.
        if self.until("the swarm responds", |now| Ok(now.services.iter().any(Service::is_scheduled))).await? {
            return Ok(());
        }
        let (node, older) = (self.node, self.rows.clone());
        let data = volumes::directory(&self.swarm.cluster, node, VOLUME).await?;
        let mut dirs = Vec::from_iter(data.ancestors().nth(2).map(std::path::Path::to_owned));
        dirs.extend(faults::can_restore(self.swarm, node).then(|| self.swarm.cluster.nodes[node].data_dir()));
        self.shell.record(format!("# Take a snapshot of {dirs:?} on {}", self.swarm.name(node)));
        let snapshot = HostSnapshot::take(&self.swarm.cluster.nodes[node], dirs)?;
        self.deploy(1, "").await?;
        self.check_and_write().await?;

        events::simulate(Fault { kind: PowerCut, node }, self.swarm, self.shell, self.ledger).await?;
        self.shell.record(format!("# Boot {} from that snapshot", self.swarm.name(node)));
        self.swarm.has_had_fault = true;
        snapshot.restore(&mut self.swarm.cluster, node).await?;
        let error = self.wait_for_obstacle("gone back in time").await?;
        let Some(revert) = printed(&error, "older data, `swarmlite ") else {
            return fail_finally("data/waits", format!("no command accepts the older rows: {error}"));
        };
        self.require(revert).await?;
        self.rows = older;
        Ok(())
    }

    /// Waits until a task reports an error with this text, and returns that error.
    async fn wait_for_obstacle(&self, cause: &str) -> Checked<String> {
        let error = |task: &Task| text(&task.json["Status"]["Err"]).to_owned();
        let found = self.until("the task waits for its data", |now| {
            let service = service(now)?;
            let tasks = || Vec::from_iter(service.tasks.iter().map(|task| task.describe(service))).join("\n");
            service.waiting().map(error).find(|error| error.contains(cause)).ok_or_else(tasks)
        });
        found.await.or_else(|finding| fail_finally("data/waits", finding.message))
    }

    /// Waits until the swarm is whole, and adds a row through each replica, which must have all earlier rows.
    async fn check_and_write(&mut self) -> Checked {
        let swarm = &*self.swarm;
        let ready = wait::until_command("the database responds", TIMEOUT, || async {
            let now = Snapshot::take(swarm).await?;
            let service = service(&now)?;
            let is_whole = now.nodes.iter().all(|node| node.is_ready) && is_complete(&now, service);
            if !is_whole || Some(now.instances(service).count() as u64) != service.replicas() {
                return Err(format!("{:?}", now.activity()));
            }
            // Without a health check, a task counts as running before it listens.
            for (_, container) in now.instances(service) {
                container.request(swarm, "/").await?;
            }
            Ok(now)
        });
        let now = ready.await.map_err(unresponsive)?;
        for (_, container) in now.instances(service(&now)?) {
            self.serial += 1;
            let row = format!("{SERVICE}-{}", self.serial);
            let rows = container.request(self.swarm, &format!("/add/{row}")).await.map_err(unresponsive)?;
            let lost = Vec::from_iter(self.rows.iter().filter(|row| rows.lines().all(|found| found != *row)));
            if !lost.is_empty() {
                return fail_finally("data/lost", format!("{DATA_PATH} of {} lacks the rows {lost:?}", container.name));
            }
            self.rows.insert(row);
            self.node = container.node;
        }
        Ok(())
    }

    /// Writes a new release.
    fn write(&mut self, mount: &str, replicas: u8) -> Outcome<()> {
        self.serial += 1;
        let (image, release) = (image::APP, self.serial);
        let file = format!(
            "name: {STACK}
services:
  db:
    image: {image}
    environment: [SERVICE={SERVICE}, RELEASE={release}]
    volumes: [{mount}]
    deploy: {{replicas: {replicas}, restart_policy: {{delay: 500ms}}, update_config: {{monitor: 1s}}}}
volumes: {{rows: {{}}, records: {{}}}}
"
        );
        self.shell.write("accidents.yml", &file)
    }

    async fn deploy(&mut self, replicas: u8, flags: &str) -> Checked {
        self.write(MOUNT, replicas)?;
        self.require(&format!("{DEPLOY}{flags}")).await.map(drop)
    }

    /// Runs a command that has no reason to fail, once the working managers agree on a leader.
    async fn require(&mut self, args: &str) -> Checked<Output> {
        let managers = Vec::from_iter(self.swarm.managers.iter().copied().filter(|node| !self.swarm.is_faulty(*node)));
        self.swarm.cluster.leader_among(&managers).await.map_err(unresponsive)?;
        self.shell.require(self.swarm.manager(0), args).await
    }

    async fn until<T>(&self, condition: &str, check: impl Fn(&Snapshot) -> Outcome<T>) -> Checked<T> {
        let found = wait::until_command(condition, TIMEOUT, || async { check(&Snapshot::take(self.swarm).await?) });
        found.await.map_err(unresponsive)
    }
}
