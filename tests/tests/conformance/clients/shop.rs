//! Deploys `examples/shop` unchanged, from another host and over SSH, as a user with the role `deploy`.
//!
//! The steps share one cluster, and each continues from the state that the previous one left.

use super::super::check_contains;
use super::acme_server::AcmeSetup;
use super::stacks::check_equal;
use super::{TIMEOUT, two_hosts};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use swarmlite_tests::cli::CommandOutput;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::programs::BackgroundProcess;
use swarmlite_tests::shop::{base_layers, source};
use swarmlite_tests::ssh::SshServer;
use swarmlite_tests::{Cli, Cluster, Outcome, node, programs, wait};
use tokio::io::{AsyncBufReadExt as _, BufReader};

const HOST: &str = "shop.example.org";
const DEPLOY: &str = "swarmlite deploy -c compose.yml shop";
const HEADING: &str = "Welcome to Corner Shop";
const ORDER: &str = "Order 1: Tea, shipped";
/// Prints whether a one-off container of the database has the data.
const FIND_DATA: &str = "shop_db sh -c 'test -e /var/lib/postgresql/data/PG_VERSION && echo data || echo empty'";
/// The time limit of a command. The first deployment builds and uploads the whole image.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// The swarm takes up to a minute to notice that the client of a one-off command is gone.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
const VISIT_INTERVAL: Duration = Duration::from_millis(200);

/// The user's machine, with a copy of the example.
pub(super) struct Developer {
    laptop: Laptop,
    ssh: SshServer,
    project: tempfile::TempDir,
    /// A curl command that reaches the proxy, and trusts only the ACME server's certificates.
    pub(super) curl: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and sshd"]
async fn deploy_user_operates_the_shop_over_ssh() -> Outcome<()> {
    let (layers, pebble) = (base_layers()?, programs::from_debian("pebble")?);
    let cluster = Cluster::start(two_hosts()).await?;
    cluster.run_scenario(async |cluster| scenario(cluster, &layers, &pebble).await).await
}

async fn scenario(cluster: &mut Cluster, layers: &Path, pebble: &Path) -> Outcome<()> {
    let ssh = grant_ssh_access(cluster).await?;
    let acme_dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (_acme_server, acme) = start_acme_server(cluster, acme_dir.path(), pebble).await?;
    administer(cluster, &format!("swarm update --route-nodes managers --acme-email ops@example.org {acme}")).await?;
    let developer = Developer::start(cluster, ssh, &acme_dir.path().join("root.pem")).await?;
    import_base_images(cluster, &developer, layers).await?;

    deploy(cluster, &developer).await?;
    update_and_roll_back(cluster, &developer).await?;
    run_one_off_commands(cluster, &developer).await?;
    send_directory(&developer).await?;
    kill_client(cluster, &developer).await?;
    stop_and_start(cluster, &developer).await
}

async fn deploy(cluster: &Cluster, developer: &Developer) -> Outcome<()> {
    log_step("a user who is no administrator deploys the shop");
    check_contains(&developer.run("swarmlite swarm update --task-history-limit 3", 1).await?.stderr, "denied")?;
    developer.ok("openssl rand -hex 16 >db-password.txt").await?;
    let output = developer.run(DEPLOY, 0).await?;
    check_contains(&(output.stdout + &output.stderr), "shop_pgdata")?;
    check_contains(&administer(cluster, "volume ls").await?, "shop_pgdata")?;

    log_step("the shop takes an order over HTTPS, and the worker ships it");
    let first = wait::until_command("the route has a certificate", TIMEOUT, || developer.visit()).await?;
    check_page(&first, 200, HEADING)?;
    developer.ok(&format!("{} --fail --data product=Tea https://{HOST}/orders", developer.curl)).await?;
    developer.wait_page(200, ORDER).await
}

async fn update_and_roll_back(cluster: &Cluster, developer: &Developer) -> Outcome<()> {
    log_step("an unchanged deployment replaces no container");
    let (all, database) = (running(cluster, "/shop_").await?, running(cluster, "shop_db").await?);
    developer.ok(DEPLOY).await?;
    check_equal(&all, &running(cluster, "/shop_").await?)?;

    log_step("a changed configuration file reaches the shop, and a rollback returns the old content");
    developer.ok("sed -i 's/Corner Shop/Night Market/' shop.toml").await?;
    developer.update(DEPLOY, "Welcome to Night Market").await?;
    developer.update("swarmlite rollback shop", HEADING).await?;

    log_step("a changed line of the application reaches the shop");
    developer.ok("sed -i 's/Welcome to/Hello from/' app/templates/index.html").await?;
    developer.update(DEPLOY, "Hello from Night Market").await?;
    check_equal(&database, &running(cluster, "shop_db").await?)
}

async fn run_one_off_commands(cluster: &Cluster, developer: &Developer) -> Outcome<()> {
    log_step("a one-off command has the service's variables, secret, network and configuration file");
    let before = running(cluster, "/shop_").await?;
    check_equal("1 Tea shipped\n", &developer.one_off("shop_web flask orders").await?)?;
    check_files(developer).await?;

    log_step("it has standard input, separate output streams and an exit code");
    let script = "echo input | swarmlite service run -i shop_web sh -c 'cat; echo error $((6 * 7)) >&2; exit 7'";
    let output = developer.run(script, 7).await?;
    check_equal("input\n", &output.stdout)?;
    check_contains(&output.stderr, "error 42\n")?;
    let script = "swarmlite service run -t shop_web sh -c 'test -t 1 && echo terminal'";
    check_equal("terminal\r\n", &developer.ok(script).await?)?;
    developer.run("swarmlite service run --entrypoint missing shop_web", 127).await?;

    log_step("an interrupted command can still write");
    let script = r#"mkfifo output
        swarmlite service run shop_web sh -c 'trap "echo saved; exit" TERM; echo ready; busybox sleep 99 & wait' \
          >output &
        { read -r line; kill $!; cat; } <output; rm output; wait $!"#;
    check_equal("saved\n", &developer.run(script, 143).await?.stdout)?;

    log_step("it mounts the volume of the running database, but starts no second one");
    check_equal("data\n", &developer.one_off(FIND_DATA).await?)?;
    check_contains(&developer.run("swarmlite service run shop_db", 1).await?.stderr, "--shared-volumes")?;
    check_services(cluster).await?;
    check_equal(&before, &running(cluster, "/shop_").await?)
}

async fn send_directory(developer: &Developer) -> Outcome<()> {
    log_step("an override file sends a directory, which keeps its modes and is read-only");
    let setup = r"umask 022
        mkdir -p scripts/texts
        echo 'Daily report' >scripts/texts/title
        printf '#!/bin/sh\ncat /scripts/texts/title\n' >scripts/report
        chmod +x scripts/report
        echo 'services: {worker: {volumes: [./scripts:/scripts:ro]}}' >override.yml";
    developer.ok(setup).await?;
    developer.ok(&format!("{DEPLOY} -c override.yml")).await?;
    check_equal("Daily report\n", &developer.ok("swarmlite service exec shop_worker /scripts/report").await?)?;
    let script = "busybox stat -c %a /scripts/report /scripts/texts/title; ! busybox touch /scripts/new";
    check_equal("755\n644\n", &developer.one_off(&format!("-u root shop_worker sh -c '{script}'")).await?)
}

async fn kill_client(cluster: &Cluster, developer: &Developer) -> Outcome<()> {
    log_step("a one-off container receives no traffic, and is removed after its client is killed");
    // This server would answer visitors with a directory listing.
    let mut command = developer.command("exec swarmlite service run shop_web python3 -u -m http.server 8000");
    let mut client = command.stdout(Stdio::piped()).spawn().map_err(|error| error.to_string())?;
    let mut lines = BufReader::new(client.stdout.take().ok_or("the client has no output")?).lines();
    let line = tokio::time::timeout(COMMAND_TIMEOUT, lines.next_line()).await.map_err(|_| "the server is silent")?;
    check_contains(&line.map_err(|error| error.to_string())?.unwrap_or_default(), "Serving HTTP")?;
    check_contains(&running(cluster, "/shop_").await?, "shop_web-run-")?;
    developer.check_replicas(ORDER).await?;
    client.kill().await.map_err(|error| error.to_string())?;
    wait::until_command("the one-off containers are removed", CLEANUP_TIMEOUT, || async {
        check_equal("", &containers(cluster, "/containers/json?all=1", "-run-").await?)?;
        check_services(cluster).await
    })
    .await
}

async fn stop_and_start(cluster: &Cluster, developer: &Developer) -> Outcome<()> {
    log_step("the stopped shop runs nothing, and shows a maintenance page");
    let replicas = "swarmlite stack services --format '{{.Name}} {{.Replicas}}' shop";
    let before = developer.ok(replicas).await?;
    developer.ok("swarmlite stack stop shop").await?;
    check_contains(&developer.run("swarmlite stack ls", 0).await?.stderr, "shop is stopped")?;
    check_equal("", &running(cluster, "/shop_").await?)?;
    check_page(&developer.visit().await?, 503, "maintenance")?;
    developer.ok("echo '<h1>Back at noon</h1>' >closed.html; swarmlite stack stop --page closed.html shop").await?;
    // The command has no task to wait for, so it can return before the proxy has the page.
    developer.wait_page(503, "<h1>Back at noon</h1>").await?;

    log_step("one-off commands still work, and get the volume that no task writes to");
    check_files(developer).await?;
    check_equal("data\n", &developer.one_off(FIND_DATA).await?)?;
    check_equal("", &running(cluster, "/shop_").await?)?;

    log_step("the shop starts with its replicas and its data");
    developer.ok("swarmlite stack start shop").await?;
    developer.check_replicas(ORDER).await?;
    check_equal(&before, &developer.ok(replicas).await?)?;
    developer.ok(&format!("{} --fail --data product=Cocoa https://{HOST}/orders", developer.curl)).await?;
    developer.wait_page(200, "Order 2: Cocoa, shipped").await
}

/// Checks that a one-off container has the secret and the configuration file.
async fn check_files(developer: &Developer) -> Outcome<()> {
    let found = developer.one_off("shop_web cat /run/secrets/db-password /etc/shop.toml").await?;
    check_equal(&developer.ok("cat db-password.txt shop.toml").await?, &found)
}

/// Checks that no job of a one-off command remains.
async fn check_services(cluster: &Cluster) -> Outcome<()> {
    let names = administer(cluster, "service ls --format {{.Name}}").await?;
    check_equal("shop_db\nshop_migrate\nshop_web\nshop_worker\n", &names)
}

fn check_page(response: &str, status: u16, text: &str) -> Outcome<()> {
    check_contains(response, &format!("[status {status}]"))?;
    check_contains(response, text)
}

/// Returns the names of the running containers that contain `part`, one per line.
async fn running(cluster: &Cluster, part: &str) -> Outcome<String> {
    containers(cluster, "/containers/json", part).await
}

async fn containers(cluster: &Cluster, path: &str, part: &str) -> Outcome<String> {
    let mut names = BTreeSet::new();
    for engine in &cluster.private_engines {
        let listed = engine.api().get(path).await?;
        names.extend(listed.as_array().into_iter().flatten().map(|container| format!("{}\n", container["Names"][0])));
    }
    Ok(names.into_iter().filter(|name| name.contains(part)).collect())
}

async fn administer(cluster: &Cluster, line: &str) -> Outcome<String> {
    Cli::swarmlite().ok(&cluster.nodes[0], &line.split(' ').collect::<Vec<_>>()).await
}

/// Starts an `sshd` on the manager, and gives its client the grant from the example's README.
async fn grant_ssh_access(cluster: &mut Cluster) -> Outcome<SshServer> {
    let (manager, engine) = (&mut cluster.nodes[0], &cluster.private_engines[0]);
    let keys = manager.socket().with_file_name("authorized_keys");
    manager.terminate().await?;
    let mut daemon = engine.command(&node::binary())?;
    daemon.env("SWARMLITE_SSH_USER", "root").env("SWARMLITE_SSH_AUTHORIZED_KEYS", &keys);
    manager.start(daemon, &["--docker-host".into(), engine.address()])?;
    cluster.wait_all_ready().await?;
    let ssh = SshServer::start_for_grants(cluster.network(), 0, &keys).await?;
    let rights = format!("--role deploy --stack shop --host {HOST} --exec");
    administer(cluster, &format!("access grant alice {rights} --ssh-key {}/user.pub", ssh.home().display())).await?;
    let has_key = || check_contains(&std::fs::read_to_string(&keys).unwrap_or_default(), "ssh-ed25519");
    wait::until_sync("the manager lists the key", TIMEOUT, has_key).await.map(|()| ssh)
}

/// Starts Pebble with its files in `dir`. Also returns the flags of `swarm update` that select it.
pub(super) async fn start_acme_server(
    cluster: &Cluster,
    dir: &Path,
    pebble: &Path,
) -> Outcome<([BackgroundProcess; 2], String)> {
    let (namespace, address) = (&cluster.network().namespace_path(cluster.nodes.len()), &cluster.external_address());
    let setup = AcmeSetup { namespace, address, host_address: &cluster.nodes[0].address, ports: [80, 443] };
    let processes = setup.start(dir, pebble).await?;
    Ok((processes, format!("--acme-server https://{address}:14000/dir --acme-ca {}/ca.pem", dir.display())))
}

pub(super) async fn import_base_images(cluster: &Cluster, developer: &Developer, layers: &Path) -> Outcome<()> {
    const POSTGRES: &str =
        r#"-c 'ENTRYPOINT ["/entrypoint"]' -c 'CMD ["postgres"]' -c 'VOLUME /var/lib/postgresql/data'"#;
    let layers = layers.display();
    developer.ok(&format!("docker import '{layers}/python.tar' python:3.13-alpine")).await?;
    for host in cluster.private_engines.iter().map(|engine| engine.address()) {
        developer.ok(&format!("docker -H {host} import {POSTGRES} '{layers}/postgres.tar' postgres:17")).await?;
    }
    Ok(())
}

// === impl Developer ===

impl Developer {
    pub(super) async fn start(cluster: &Cluster, ssh: SshServer, root: &Path) -> Outcome<Self> {
        // Each test host has its own `/run`, so no node can see the project.
        let project = tempfile::tempdir_in("/run").map_err(|error| error.to_string())?;
        programs::run(Command::new("cp").arg("-rT").arg(source("../examples/shop")).arg(project.path()))?;
        let (root, proxy) = (root.display(), &cluster.nodes[0].address);
        let curl = format!("curl --silent --show-error --max-time 30 --cacert {root} --resolve {HOST}:443:{proxy}");
        let mut laptop = Laptop::start(cluster, &[]).await?;
        laptop.timeout = COMMAND_TIMEOUT;
        Ok(Self { laptop, ssh, project, curl })
    }

    pub(super) fn command(&self, script: &str) -> tokio::process::Command {
        let mut command = tokio::process::Command::from(self.ssh.command("nsenter"));
        command.arg(format!("--net={}", self.laptop.namespace.display())).args(["sh", "-ec", script]);
        command.env("SWARMLITE_HOST", "ssh://good").env("DOCKER_HOST", self.laptop.engine.address());
        command.current_dir(&self.project).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs a shell script that must exit with `code`.
    async fn run(&self, script: &str, code: i32) -> Outcome<CommandOutput> {
        self.laptop.run_command(self.command(script), script.into(), code).await
    }

    async fn ok(&self, script: &str) -> Outcome<String> {
        Ok(self.run(script, 0).await?.stdout)
    }

    async fn one_off(&self, args: &str) -> Outcome<String> {
        self.ok(&format!("swarmlite service run {args}")).await
    }

    /// Returns the shop's page, followed by its status.
    async fn visit(&self) -> Outcome<String> {
        self.ok(&format!("{} --write-out '[status %{{http_code}}]' https://{HOST}/", self.curl)).await
    }

    async fn wait_page(&self, status: u16, text: &str) -> Outcome<()> {
        let check = || async { check_page(&self.visit().await?, status, text) };
        wait::until_command("the page changes", TIMEOUT, check).await
    }

    /// Checks the page several times, because the proxy spreads the requests over its backends.
    async fn check_replicas(&self, text: &str) -> Outcome<()> {
        for _ in 0..10 {
            check_page(&self.visit().await?, 200, text)?;
        }
        Ok(())
    }

    /// Runs a command during which no request may fail, and after which the page must have `text`.
    async fn update(&self, script: &str, text: &str) -> Outcome<()> {
        let has_ended = std::cell::Cell::new(false);
        let visits = async {
            let mut interval = tokio::time::interval(VISIT_INTERVAL);
            while !has_ended.get() {
                interval.tick().await;
                check_page(&self.visit().await?, 200, ORDER)?;
            }
            Ok(())
        };
        tokio::try_join!(async { self.ok(script).await.map(|_| has_ended.set(true)) }, visits)?;
        self.check_replicas(text).await
    }
}
