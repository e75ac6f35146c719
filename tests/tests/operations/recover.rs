//! Protects `examples/shop` with `backup setup`, destroys all its servers, and brings it back with `recover`.
//!
//! Each step continues from the state that the previous one left.

use crate::support::{ensure, hosts};
use std::path::PathBuf;
use std::time::Duration;
use swarmlite_tests::acme_server::{self, AcmeSetup};
use swarmlite_tests::cli::CommandOutput;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::machine::{Machine, Operator};
use swarmlite_tests::s3::{self, S3Server};
use swarmlite_tests::shop::{base_layers, source};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, node, programs, wait};

const HOST: &str = "shop.example.org";
/// The host of the laptop, the S3 server and the ACME server.
const OUTSIDE: usize = 0;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);
const TIMEOUT: Duration = Duration::from_secs(180);
/// Adds uploads to the example. The constraints name an old node, and the worker would start empty after a node's loss.
const OVERRIDE: &str = "services:
  db:
    deploy: {placement: {constraints: [node.labels.disk==ssd]}}
  worker:
    volumes: [uploads:/uploads]
    deploy:
      labels: {swarmlite.volume.on-node-loss: start-empty}
      placement: {constraints: [node.hostname==h3]}
volumes: {uploads: {}}
";
const UPLOAD: &str =
    "swarmlite service exec -u root shop_worker sh -c 'busybox head -c 20000000 /dev/urandom >/uploads/$0'";
/// Prints the products of the orders, and the checksums of the uploads. PostgreSQL skips order numbers after a restore.
const READ_DATA: &str = "swarmlite service exec shop_worker sh -ec \
    'flask orders >/tmp/orders; busybox cut -d \" \" -f 2 /tmp/orders; busybox sha256sum /uploads/*'";

/// The user, and everything that outlasts the servers.
struct World {
    laptop: Laptop,
    operator: Operator,
    storage: S3Server,
    layers: PathBuf,
    /// The directory that has the project.
    parent: tempfile::TempDir,
    cluster: Cluster,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker, restic and sshd"]
async fn shop_returns_after_the_loss_of_all_servers() -> Outcome<()> {
    let world = World::start().await?;
    let old = world.boot(&[1, 2, 3]).await?;
    deploy(&world, &old).await.map_err(|error| with_logs(&error, &old))?;
    let data = protect(&world, &old).await.map_err(|error| with_logs(&error, &old))?;

    let spare = world.boot(&[4]).await?;
    rehearse(&world, &old, &spare[0], &data).await.map_err(|error| with_logs(&error, &spare))?;

    log_step("all servers are lost");
    drop((old, spare));
    let new = world.boot(&[5, 6, 7]).await?;
    recover(&world, &new, &data).await.map_err(|error| with_logs(&error, &new))
}

async fn deploy(world: &World, machines: &[Machine]) -> Outcome<()> {
    log_step("three managers run the shop, with a certificate and locked disks");
    let (cluster, home) = (&world.cluster, world.operator.home());
    let (namespace, address) = (&cluster.network().namespace_path(OUTSIDE), &cluster.external_address());
    let setup = AcmeSetup { namespace, address, host_address: &machines[0].address, ports: [80, 443] };
    let _acme_server = setup.start(home, &programs::from_debian("pebble")?).await?;
    let server = format!("https://{address}:{}/dir", acme_server::PORT);
    world
        .ok(&format!(
            "SWARMLITE_CONTEXT= swarmlite node add --new-swarm swarmlite --manager {}
             swarmlite swarm update --autolock --acme-email ops@example.org --acme-server {server} --acme-ca ~/ca.pem
             swarmlite node update --label-add disk=ssd h3
             docker import '{}/python.tar' python:3.13-alpine
             openssl rand -hex 16 >db-password.txt
             swarmlite deploy",
            destinations(machines),
            world.layers.display()
        ))
        .await?;
    wait::until_command("the shop has its certificate", TIMEOUT, || world.visit(&machines[0])).await.map(drop)
}

/// Returns the data of the last backup.
async fn protect(world: &World, machines: &[Machine]) -> Outcome<String> {
    log_step("one command protects all data");
    world.order(&machines[0], "Tea").await?;
    world.ok(&format!("{UPLOAD} first")).await?;
    let credentials = s3::credentials("");
    let variables = Vec::from_iter(credentials.lines().filter(|line| line.starts_with("AWS_"))).join(" ");
    let repository = &world.storage.repository;
    world.ok(&format!("{variables} swarmlite backup setup {repository} --recovery-file ~/recovery.env")).await?;

    log_step("a rollback undoes a destructive migration");
    world.order(&machines[1], "Coffee").await?;
    let before = world.ok(READ_DATA).await?;
    ensure(before.starts_with("Tea\nCoffee\n"), &before)?;
    let migration = "s/CREATE TABLE IF NOT EXISTS/DROP TABLE orders; CREATE TABLE/";
    world.ok(&format!("sed -i '{migration}' app/app.py; swarmlite deploy --backup")).await?;
    ensure(!world.ok(READ_DATA).await?.contains("Tea"), "the migration must delete the orders")?;
    world.ok("swarmlite rollback --with-data --yes").await?;
    world.check_data("", &before).await?;

    log_step("the last backup has a third order and a second upload, but not the fourth order");
    world.order(&machines[2], "Cocoa").await?;
    world.ok(&format!("{UPLOAD} second; swarmlite backup run")).await?;
    let data = world.ok(READ_DATA).await?;
    ensure(data.starts_with("Tea\nCoffee\nCocoa\n") && data.contains("/uploads/second"), &data)?;
    world.order(&machines[0], "Tea").await.map(|()| data)
}

async fn rehearse(world: &World, live: &[Machine], spare: &Machine, data: &str) -> Outcome<()> {
    log_step("a recovery refuses a server of the live swarm, and stops while an old manager answers");
    let command = format!("swarmlite recover ~/recovery.env {}", spare.destination());
    for flag in ["", "--rehearsal"] {
        let refused = world.run(&format!("{command} {} {flag}", live[1].destination()), 1).await?;
        check_contains(&refused.stderr, "a swarm that this command did not create")?;
    }
    world.run(&format!("ssh {} test -e /usr/local/bin/swarmlite", spare.destination()), 1).await?;
    // Without the context, only the spare server can find the old managers.
    for variable in ["", "DOCKER_CONFIG=~/empty"] {
        check_contains(&world.run(&format!("{variable} {command}"), 1).await?.stderr, "still answers")?;
    }

    log_step("a rehearsal beside the live swarm changes neither the repository nor the contexts");
    let buckets = world.storage.scratch_dir().join("buckets").display().to_string();
    let has_no_lock = format!("! find {buckets} -type f -path '*/locks/*' | grep .");
    wait::until_command("the live swarm has left the repository", TIMEOUT, || world.ok(&has_no_lock)).await?;
    // Any change of the repository is then the rehearsal's.
    let sources = Vec::from_iter(live.iter().map(|machine| machine.address.as_str())).join(", ");
    let chain = "add table ip live; add chain ip live in { type filter hook input priority 0; }";
    world.ok(&format!("nft '{chain}; add rule ip live in ip saddr {{ {sources} }} tcp dport 9000 drop'")).await?;
    let list_files = format!("find {buckets} ~/.docker/contexts -type f -exec sha256sum {{}} + | sort");
    let before = world.ok(&list_files).await?;
    let output = world.ok(&format!("{command} --rehearsal")).await?;
    ensure(output.contains("The rehearsal has succeeded.") && !output.contains("DNS"), &output)?;
    world.check_data(&format!("SWARMLITE_HOST=ssh://{}", spare.destination()), data).await?;
    check_contains(&world.visit(spare).await?, ": Cocoa, ")?;
    ensure(world.ok(&list_files).await? == before, "the rehearsal has changed the repository or a context")?;
    check_contains(&world.run(&command, 1).await?.stderr, "it is a member of a rehearsal")?;
    world.ok("swarmlite status").await?;
    check_contains(&world.ok(READ_DATA).await?, "Cocoa\nTea\n")
}

async fn recover(world: &World, machines: &[Machine], data: &str) -> Outcome<()> {
    let command = format!("swarmlite recover ~/recovery.env {}", destinations(machines));
    for step in ["joining the swarm", "Restoring stack"] {
        log_step(&format!("recover is killed at the step {step:?}"));
        let wait = format!("until grep -q '{step}' ~/log; do kill -0 $! || {{ cat ~/log; exit 1; }}; sleep 0.1; done");
        world.ok(&format!(": >~/log; {command} >~/log 2>&1 & {wait}; kill -KILL $!")).await?;
    }

    log_step("recover completes, and the shop has every order and upload of the last backup");
    let output = world.ok(&command).await?;
    println!("{output}");
    for machine in machines {
        check_contains(&output, &format!("{HOST}   A   {}\n", machine.address))?;
        check_contains(&world.visit(machine).await?, ": Cocoa, ")?;
    }
    for text in ["volume shop_pgdata ", "volume shop_uploads ", "`node.hostname==h3`", "The swarm is recovered."] {
        check_contains(&output, text)?;
    }
    world.check_data("", data).await?;

    log_step("the swarm has only the new managers, no lost copy, and backups of its own");
    let nodes = world.ok("swarmlite node ls --format '{{.Hostname}} {{.Status}} {{.ManagerStatus}}'").await?;
    ensure(
        nodes.replace("Leader", "Reachable") == "h6 Ready Reachable\nh7 Ready Reachable\nh8 Ready Reachable\n",
        nodes,
    )?;
    let format = "{{len .StaleCopies}} {{.Backup.Health}} {{range .Copies}}{{.Node.Hostname}}{{end}}";
    let volumes = world.ok(&format!("swarmlite volume inspect --format '{format}' shop_pgdata shop_uploads")).await?;
    ensure(volumes == "0 ok h7\n0 ok h7\n", volumes)?;
    check_contains(&world.ok("swarmlite service inspect shop_worker").await?, r#"on-node-loss": "start-empty""#)?;
    println!("{}", world.ok("swarmlite status").await?);

    log_step("repeating the command keeps the writes since the recovery");
    world.order(&machines[0], "Coffee").await?;
    let current = world.ok(READ_DATA).await?;
    ensure(current != data, "the shop must take the order")?;
    world.ok(&command).await?;
    world.check_data("", &current).await?;

    log_step("the same file now leads to the continued history");
    world.ok("swarmlite backup run").await?;
    let spare = world.boot(&[8]).await?;
    world.ok(&format!("swarmlite recover --rehearsal ~/recovery.env {}", destinations(&spare))).await?;
    world.check_data(&format!("SWARMLITE_HOST=ssh://{}", destinations(&spare)), &current).await
}

fn destinations(machines: &[Machine]) -> String {
    Vec::from_iter(machines.iter().map(Machine::destination)).join(" ")
}

fn check_contains(text: &str, part: &str) -> Outcome<()> {
    ensure(text.contains(part), format!("expected {part:?} in:\n{text}"))
}

fn with_logs(error: &str, machines: &[Machine]) -> String {
    let tail = |machine: &Machine| {
        let log = machine.log();
        let lines: Vec<&str> = log.lines().collect();
        format!("\n{}:\n{}", machine.address, lines[lines.len().saturating_sub(20)..].join("\n"))
    };
    error.to_owned() + &machines.iter().map(tail).collect::<String>()
}

impl World {
    async fn start() -> Outcome<World> {
        let layers = base_layers()?;
        let cluster = Cluster::start_daemons(ClusterOptions { spare_hosts: 8, ..hosts(0, 0) }).await?;
        let mut laptop = Laptop::start(&cluster, &[]).await?;
        laptop.timeout = COMMAND_TIMEOUT;
        let operator = Operator::new(&node::binary())?;
        // Each machine has its own `/run`, so none can see the project.
        let parent = tempfile::tempdir_in("/run").map_err(|error| error.to_string())?;
        let project = parent.path().join("shop");
        programs::run(std::process::Command::new("cp").arg("-rT").arg(source("../examples/shop")).arg(&project))?;
        std::fs::write(project.join("uploads.yml"), OVERRIDE).map_err(|error| error.to_string())?;
        Ok(World { laptop, operator, storage: S3Server::start(&cluster).await?, layers, parent, cluster })
    }

    /// Boots machines that have the image which they would pull from a registry.
    async fn boot(&self, hosts: &[usize]) -> Outcome<Vec<Machine>> {
        const CHANGES: &str =
            r#"-c 'ENTRYPOINT ["/entrypoint"]' -c 'CMD ["postgres"]' -c 'VOLUME /var/lib/postgresql/data'"#;
        let boots = hosts.iter().map(|host| async move {
            let machine = Machine::boot(self.cluster.network(), *host, &self.operator).await?;
            let (engine, layers) = (machine.engine.address(), self.layers.display());
            self.ok(&format!("docker -H {engine} import {CHANGES} '{layers}/postgres.tar' postgres:17")).await?;
            Ok::<_, String>(machine)
        });
        futures::future::try_join_all(boots).await
    }

    /// Runs a shell script in the project's directory. It must exit with `code`.
    async fn run(&self, script: &str, code: i32) -> Outcome<CommandOutput> {
        let mut command = self.operator.command(self.cluster.network(), OUTSIDE, script);
        command.current_dir(self.parent.path().join("shop"));
        command.env("DOCKER_HOST", self.laptop.engine.address()).env("COMPOSE_FILE", "compose.yml:uploads.yml");
        // The saved context is not the default if this machine has a daemon of its own.
        command.env("SWARMLITE_CONTEXT", "swarmlite");
        self.laptop.run_command(command.into(), script.into(), code).await
    }

    async fn ok(&self, script: &str) -> Outcome<String> {
        Ok(self.run(script, 0).await?.stdout)
    }

    /// Requests a path from the shop on a machine, which must have a certificate from the ACME server.
    async fn request(&self, machine: &Machine, flags: &str, path: &str) -> Outcome<String> {
        let curl = "curl --silent --show-error --fail --max-time 60 --cacert ~/root.pem";
        self.ok(&format!("{curl} --resolve {HOST}:443:{} {flags} https://{HOST}{path}", machine.address)).await
    }

    async fn visit(&self, machine: &Machine) -> Outcome<String> {
        self.request(machine, "", "/").await
    }

    async fn order(&self, machine: &Machine, product: &str) -> Outcome<()> {
        self.request(machine, &format!("--data product={product}"), "/orders").await.map(drop)
    }

    /// Checks the orders and the uploads of the swarm that the environment `variables` select.
    async fn check_data(&self, variables: &str, expected: &str) -> Outcome<()> {
        let found = self.ok(&format!("{variables} {READ_DATA}")).await?;
        ensure(found == expected, format!("expected this data:\n{expected}but found:\n{found}"))
    }
}
