//! Tests of stack copies, with a real daemon and the embedded engine. A fake daemon provides the failures.

use crate::support::{FakeDaemon, Reply, RunOutput, finish_with_input, start_daemon, swarmlite, with_input};
use serde_json::{Value, json};
use std::time::Duration;

const SHOP: &str = "services:
  db:
    image: db
    volumes: ['rows:/rows']
    ports: ['5432:5432']
    deploy: {labels: {swarmlite.backup.method: live}, update_config: {monitor: 10ms}}
volumes: {rows: {}}
";
const SITE: &str = "services:
  web:
    image: web
    environment: {URL: 'https://${SWARMLITE_COPY_HOST:-shop.test}'}
    deploy: {labels: {swarmlite.route: 'shop.test,api.shop.test'}}
  mail:
    image: web
    deploy: {mode: replicated-job, labels: {swarmlite.cron.schedule: '@yearly'}}
";
const DEPLOY: &str = "stack deploy --resolve-image never -c -";
const LIST: &str = "stack ls --copies --format {{.Name}}:{{.DataFrom}}:{{.State}}";

pub(crate) struct Swarm {
    dir: tempfile::TempDir,
    _daemon: crate::support::RealDaemon,
}

impl Swarm {
    pub(crate) async fn start(ip: &str) -> Swarm {
        let dir = tempfile::tempdir().unwrap();
        let mut command = swarmlite(&["daemon", "--engine", "embedded", "--listen-addr", &format!("{ip}:2377")]);
        command.arg("--data-dir").arg(dir.path().join("data")).arg("--socket").arg(dir.path().join("api.sock"));
        let swarm = Swarm { _daemon: start_daemon(command).await, dir };
        swarm.ok(&format!("init --advertise-addr {ip}"), "").await;
        swarm
    }

    pub(crate) fn command(&self, line: &str) -> tokio::process::Command {
        let mut command = swarmlite(&Vec::from_iter(line.split(' ')));
        command.env("SWARMLITE_HOST", format!("unix://{}", self.dir.path().join("api.sock").display()));
        command.env("DOCKER_CONFIG", self.dir.path());
        command
    }

    pub(crate) async fn run(&self, line: &str, input: &str) -> RunOutput {
        finish_with_input(self.command(line), input.as_bytes()).await
    }

    pub(crate) async fn ok(&self, line: &str, input: &str) -> RunOutput {
        let run = self.run(line, input).await;
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        run
    }

    async fn fails(&self, line: &str, input: &str, expected: &str) {
        let run = self.run(line, input).await;
        assert!(run.code == Some(1) && run.stderr.contains(expected), "{line}: {run:?}");
    }

    pub(crate) async fn stdout(&self, line: &str) -> String {
        self.ok(line, "").await.stdout
    }
}

/// Returns a daemon that has no copy `pr` at first, and then one whose volume has this state.
fn fake_daemon(state: &str) -> FakeDaemon {
    let volume = json!({"Name": "pr_rows", "From": "shop_rows", "State": state, "Error": "wrong password"});
    let copy = json!({"Name": "pr", "DataFrom": "shop", "Phase": "deployed", "Volumes": [volume]});
    let mut daemon = FakeDaemon::start()
        .on("GET /swarmlite/stack-copies/pr", Reply::error(404, "no such copy"))
        .on("GET /swarmlite/stack-copies/pr", Reply::error(503, "the swarm does not have a leader"))
        .on("GET /swarmlite/stack-copies/pr", Reply::json(copy))
        .on("GET /swarmlite/stack-copies", Reply::json(json!([])))
        .on("GET /services", Reply::json(json!([])))
        .on("GET /swarm", Reply::json(json!({})))
        .on("POST /swarmlite/stack-copies/pr/prepare", Reply::json(json!({})))
        .on("POST /swarmlite/stack-copies/pr/start", Reply::json(json!({})))
        .on("DELETE /swarmlite/stack-copies/pr", Reply::json(json!({})));
    for kind in ["networks", "configs"] {
        daemon = daemon.on(&format!("POST /{kind}/create"), created());
    }
    daemon
}

fn created() -> Reply {
    Reply::json(json!({"ID": "n".repeat(25)}))
}

async fn copy_shop(daemon: &FakeDaemon) -> RunOutput {
    let line = format!("{DEPLOY} --data-from shop --ttl 1d --detach pr");
    with_input(daemon, &Vec::from_iter(line.split(' ')), SHOP.as_bytes()).await
}

/// Returns the requests that would have changed the swarm.
fn writes(daemon: &FakeDaemon) -> Vec<String> {
    let lines = daemon.requests().into_iter().map(|(line, _)| line.replace("/v1.52", ""));
    lines.filter(|line| !line.starts_with("GET") && !line.contains("/swarmlite/validate")).collect()
}

// Promise: copy-deploy
#[tokio::test]
async fn copy_starts_with_a_backup_and_expires() {
    let swarm = Swarm::start("127.67.53.1").await;
    swarm.ok("secret create backup -", "RESTIC_PASSWORD=a-long-password\n").await;
    swarm.ok("swarm update --policy backup-repository=/srv/backups --policy backup-secret=backup", "").await;
    swarm.ok(&format!("{DEPLOY} --wait shop"), SHOP).await;
    swarm.fails(&format!("{DEPLOY} --ttl 1s shop"), SHOP, "exists and is not a copy").await;

    swarm.fails(&format!("{DEPLOY} --plan --data-from shoq pr"), SHOP, "stack shoq, does not exist").await;
    for flags in ["--plan --data-from shop", "--data-from shop"] {
        swarm.fails(&format!("{DEPLOY} {flags} pr"), SHOP, "no volume of stack shop has a backup").await;
    }
    assert_eq!(swarm.stdout(LIST).await, "");

    let run = swarm.ok(&format!("{DEPLOY} --data-from shop --fresh --ttl 3d pr"), SHOP).await;
    assert!(run.stdout.contains("Volume pr_rows started with the backup of shop_rows"), "{run:?}");
    assert!(run.stderr.contains("the copy publishes no ports"), "{run:?}");
    assert!(run.stderr.contains("volume shop_rows was backed up while its tasks ran"), "{run:?}");
    let plan = swarm.run(&format!("{DEPLOY} --plan --data-from shop pr2"), SHOP).await;
    assert!(plan.code == Some(2) && plan.stdout.contains("the newest backups of stack shop"), "{plan:?}");
    assert_eq!(swarm.stdout(LIST).await, "pr:shop:ready\n");
    assert_eq!(swarm.stdout("stack services --format {{.Replicas}}{{.Ports}} pr").await, "1/1\n");

    // The copy may expire before the command has finished.
    swarm.run(&format!("{DEPLOY} --detach --ttl 1s pr"), SHOP).await;
    let removal = async {
        while !swarm.stdout(LIST).await.is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), removal).await.expect("the copy is removed");
    assert_eq!(swarm.stdout("stack ls --format {{.Name}}").await, "shop\n");
    assert_eq!(swarm.stdout("volume ls -q").await, "shop_rows\n");

    swarm.fails(&format!("{DEPLOY} --plan pr"), SHOP, "the copy has expired").await;
    let plan = swarm.run(&format!("{DEPLOY} --plan --ttl 1h pr"), SHOP).await;
    assert!(plan.code == Some(2) && plan.stdout.contains("service pr_db: new: replicated, replicas 1"), "{plan:?}");
    assert!(plan.stdout.contains("The swarm would converge"), "{plan:?}");
    swarm.fails(&format!("{DEPLOY} pr"), SHOP, "the copy has expired").await;
    assert_eq!(swarm.stdout("network ls -q --filter name=pr_").await, "");
    swarm.ok("stack rm --volumes pr", "").await;
    swarm.ok(&format!("{DEPLOY} pr"), SITE).await;
}

// Promise: copy-deploy
#[tokio::test]
async fn copy_has_its_own_hosts_and_stays_a_copy() {
    let swarm = Swarm::start("127.67.53.2").await;
    swarm.fails(&format!("{DEPLOY} --ttl 1d pr"), SITE, "--policy preview-domain=DOMAIN").await;
    swarm.fails(&format!("{DEPLOY} --cron pr"), SITE, "add --data-from or --ttl").await;
    assert_eq!(swarm.stdout(LIST).await, "");
    swarm.ok("swarm update --policy preview-domain=p.test", "").await;

    let urls = "http://pr.p.test\nhttp://pr-api.p.test\n";
    let run = swarm.ok(&format!("{DEPLOY} --detach --ttl 1d pr"), SITE).await;
    assert!(run.stdout.ends_with(urls), "{run:?}");
    assert_eq!(swarm.stdout("service ls --format {{.Name}}").await, "pr_web\n");

    swarm.ok(&format!("{DEPLOY} --plan --ttl 1d pr"), SITE).await;
    let plan = swarm.run(&format!("{DEPLOY} --plan --ttl 1s --share /srv pr"), SITE).await;
    let expected = "stack copy pr: shares /srv, time limit 24h0m0s -> 1s\n";
    assert!(plan.code == Some(2) && plan.stdout.contains(expected), "{plan:?}");
    let plan = swarm.run(&format!("{DEPLOY} --plan --cron pr"), SITE).await;
    assert!(plan.code == Some(2) && plan.stdout.contains("service pr_mail: new"), "{plan:?}");
    let run = swarm.ok(&format!("{DEPLOY} --detach --cron pr"), SITE).await;
    assert!(run.stdout.contains("Creating service pr_mail") && run.stdout.ends_with(urls), "{run:?}");
    let run = swarm.ok(&format!("{DEPLOY} --detach pr"), &SITE.replace("URL", "BASE")).await;
    assert!(run.stdout.ends_with(urls) && !run.stderr.contains("--cron"), "{run:?}");

    assert!(swarm.stdout("stack rollback --detach pr").await.ends_with(urls));
    let env = swarm.stdout("service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} pr_web").await;
    assert_eq!(env, "[URL=https://pr.p.test]\n");
}

// Promise: copy-deploy
#[tokio::test]
async fn daemon_without_copies_is_not_changed() {
    let daemon = FakeDaemon::start();
    let run = copy_shop(&daemon).await;
    assert!(run.code == Some(1) && run.stderr.contains("does not support stack copies"), "{run:?}");
    assert_eq!(writes(&daemon), [""; 0]);
}

// Promise: copy-deploy
#[tokio::test]
async fn failed_first_deployment_removes_the_copy() {
    let daemon = fake_daemon("ready").on("POST /services/create", Reply::error(400, "no room"));
    let run = copy_shop(&daemon).await;
    assert!(run.code == Some(1) && run.stderr.ends_with("The copy pr is being removed.\n"), "{run:?}");
    let writes = writes(&daemon);
    assert_eq!(writes.first().unwrap(), "POST /swarmlite/stack-copies/pr/prepare");
    assert_eq!(writes.last().unwrap(), "DELETE /swarmlite/stack-copies/pr");
}

#[tokio::test]
async fn empty_and_failed_volumes_are_reported() {
    for (state, code, expected) in
        [("ready", 0, "volume pr_rows started empty"), ("failed", 1, "failed to fill volume pr_rows: wrong password")]
    {
        let daemon = fake_daemon(state).on("POST /services/create", created());
        let run = copy_shop(&daemon).await;
        assert!(run.code == Some(code) && run.stderr.contains(expected), "{run:?}");
        assert_eq!(writes(&daemon).last().unwrap(), "POST /swarmlite/stack-copies/pr/start");
        let prepared: Value = daemon.body_of("POST /v1.52/swarmlite/stack-copies/pr/prepare");
        assert_eq!(prepared, json!({"DataFrom": "shop", "TTL": 86_400_000_000_000_u64}));
    }
}
