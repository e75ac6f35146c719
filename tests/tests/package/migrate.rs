//! Tests `swarmlite migrate` and `migrate --undo` over SSH, on a real Docker swarm with three managers and two workers.
//!
//! A client commits rows to PostgreSQL throughout. PostgreSQL publishes its port in host mode, because some kernels
//! lack the IPVS support that Docker's routing mesh needs.

use super::{DebianHost, Outcome, clean_system, manual_commands, run};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::postgres::{self, Database, RowWriter};
use swarmlite_tests::{node, programs};

/// The environment variable that holds the directory where a recent Docker Engine release is unpacked.
const ENV_NEWER_ENGINE: &str = "SWARMLITE_TEST_NEWER_ENGINE";
const NAMES: [&str; 5] = ["slm1", "slm2", "slm3", "slw1", "slw2"];
const SUBNET: &str = "10.98.79";

/// Five machines that run the workload of `migrate/workload.sh`.
struct Swarm {
    hosts: Vec<DebianHost>,
    database: Database,
    writer: RowWriter,
    /// The state of the Docker swarm before the migration, as printed by `describe` in `workload.sh`.
    description: String,
    /// A sixth machine that acts as the network switch. The database client connects from this machine.
    _switch: DebianHost,
    _system: std::sync::Arc<tempfile::TempDir>,
}

/// Wraps `line` so that it can call the shell functions in `workload.sh`. `cli` names the CLI that they use.
fn with(cli: &str, line: &str) -> String {
    format!("export HOME=/root; cli={cli}; . /opt/test/workload.sh; {line}")
}

/// Calls `job` concurrently with the index of each machine.
fn in_parallel<T: Send>(job: impl Fn(usize) -> Outcome<T> + Sync) -> Outcome<Vec<T>> {
    let job = &|index| job(index).map_err(|error| error.to_string());
    let results: Result<Vec<T>, String> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..NAMES.len()).map(|index| scope.spawn(move || job(index))).collect();
        threads.into_iter().map(|thread| thread.join().expect("the job does not panic")).collect()
    });
    Ok(results?)
}

/// Installs the engine and the test's files, and connects the machine to the switch. `login` is an SSH public key.
fn set_up(host: &DebianHost, number: usize, switch: &DebianHost, login: &Path, engine: Option<&str>) -> Outcome<()> {
    let link =
        format!("ip link add lan netns {} type veth peer name port{number} netns {}", host.init()?, switch.init()?);
    run(Command::new("sh").args(["-c", &link]))?;
    switch.sh(&format!("ip link set port{number} master switch up"))?;
    let (files, sources) = (host.root.join("opt/test"), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests"));
    run(Command::new("cp").arg("--recursive").arg(sources.join("package/migrate")).arg(&files))?;
    for stack in ["traefik.yml", "portainer.yml", "web.yml"] {
        fs::copy(sources.join("conformance/clients").join(stack), files.join(stack))?;
    }
    fs::copy(postgres::layer()?, files.join("postgres.tar"))?;
    fs::copy(login, files.join("login"))?;
    host.sh(&format!(
        "ip address flush dev host0; ip address add {SUBNET}.{number}/24 dev lan; ip link set lan up
         echo \"127.0.1.1 $(uname -n)\" >>/etc/hosts
         useradd --create-home admin; echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
         install -D -m 644 /opt/test/login ~admin/.ssh/authorized_keys
         mkdir -p /etc/docker; echo '{{\"insecure-registries\": [\"{SUBNET}.1:5000\"]}}' >/etc/docker/daemon.json
         apt-get install -y -q --no-install-recommends -o Dpkg::Options::=--force-unsafe-io docker.io nftables openssl"
    ))?;
    if let Some(engine) = engine {
        host.sh("systemctl stop docker.socket docker containerd")?;
        let programs = ["usr/bin", "usr/sbin"].map(|directory| Path::new(engine).join(directory));
        run(Command::new("cp").args(["--archive", "--remove-destination"]).args(programs).arg(host.root.join("usr")))?;
        host.sh("systemctl start containerd docker")?;
    }
    host.make_image()?;
    host.sh(&with("docker", "import_images")).map(drop)
}

impl Swarm {
    async fn start(engine: Option<&str>) -> Outcome<Swarm> {
        // Build the PostgreSQL image layer first, because the parallel `set_up` calls all copy that file.
        postgres::layer()?;
        let system = clean_system()?;
        let hosts = NAMES.iter().map(|name| DebianHost::boot(&system, name)).collect::<Outcome<Vec<_>>>()?;
        let first = &hosts[0];
        let switch = DebianHost::boot(&system, "slswitch")?;
        switch.sh(&format!("ip link add name switch up type bridge; ip address add {SUBNET}.9/24 dev switch"))?;
        first.sh("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
                  printf 'StrictHostKeyChecking accept-new\\nLogLevel ERROR\\n' >/root/.ssh/config")?;
        let login = first.root.join("root/.ssh/id_ed25519.pub");
        in_parallel(|index| set_up(&hosts[index], index + 1, &switch, &login, engine))?;
        run(Command::new("strip").arg(node::binary()).arg("-o").arg(first.root.join("opt/test/cli")))?;
        let registry = programs::from_debian("docker-registry")?.join("docker-registry");
        fs::copy(registry, first.root.join("opt/test/docker-registry"))?;

        log_step(&format!("create a Docker swarm of engine {}", first.sh("docker info -f {{.ServerVersion}}")?.trim()));
        first.sh(&format!("docker swarm init --advertise-addr {SUBNET}.1 --task-history-limit 7"))?;
        for (host, role) in hosts[1..].iter().zip(["manager", "manager", "worker", "worker"]) {
            let token = first.sh(&format!("docker swarm join-token --quiet {role}"))?;
            host.sh(&format!("docker swarm join --token {} {SUBNET}.1", token.trim()))?;
        }
        first.sh(&with("docker", "touch unlock-key; start_registry"))?;
        first.until("the private images are pushed", &with("docker", "push"))?;
        first.sh(&with("docker", "populate slw1"))?;
        first.until("all tasks run", &with("docker", "test $(running | grep -vc once) = 18"))?;
        first.until(
            "the jobs are complete",
            "test $(docker service ps $(docker service ls -q -f name=once) | grep -c Complete) = 7",
        )?;
        first.sh("docker service scale idle=0; docker node update --availability pause slm3")?;
        let addresses = (1..=NAMES.len()).map(|number| format!("{SUBNET}.{number}:5432").parse());
        let database = Database::from_namespace(
            format!("/proc/{}/ns/net", switch.init()?).into(),
            addresses.collect::<Result<_, _>>()?,
        );
        database.query("CREATE TABLE numbers (number bigint PRIMARY KEY)").await?;
        let description = first.sh(&with("docker", "describe"))?;
        Ok(Swarm { writer: database.start_writer(), hosts, database, description, _switch: switch, _system: system })
    }

    /// Runs a command line on the first manager.
    fn sh(&self, line: &str) -> Outcome<String> {
        self.hosts[0].sh(&with("swarmlite", line))
    }

    /// Runs a command line on all machines at the same time, and returns their combined output.
    fn everywhere(&self, line: &str) -> Outcome<String> {
        let hosts = &self.hosts;
        Ok(in_parallel(|index| hosts[index].sh(line))?.concat())
    }

    /// Runs `migrate`, and checks its exit code and a part of its output. Each line of the result has a timestamp.
    fn cli(&self, arguments: &str, code: u8, text: &str) -> Outcome<String> {
        let output = self.sh(&format!(
            "{{ code=0; ./cli migrate {arguments} <unlock-key 2>&1 || code=$?; echo exit $code; }} |
             while IFS= read -r line; do echo \"$(date +%s.%2N) $line\"; done"
        ))?;
        let is_expected = output.ends_with(&format!("exit {code}\n")) && output.contains(text);
        assert!(is_expected, "`migrate {arguments}` should print {text:?} and exit with {code}:\n{output}");
        Ok(output)
    }

    fn migrate(&self, flags: &str, code: u8, text: &str) -> Outcome<String> {
        self.cli(&format!("{flags} admin@{SUBNET}.1"), code, text)
    }

    /// Checks that the original workload is intact: every task is on its original node, and no data is lost. `cli` is
    /// `docker` or `swarmlite`, whichever should be managing the swarm.
    async fn check(&self, cli: &str) -> Outcome<()> {
        assert_eq!(self.hosts[0].sh(&with(cli, "describe"))?, self.description);
        self.database.check_contains(&self.writer.wait_for_commit().await?).await?;
        assert_eq!(self.everywhere("cat /opt/test/runs")?.lines().count(), 7, "completed jobs should not run again");
        let secrets = "docker ps -q -f name=shop_app | xargs -r -I ID docker exec ID busybox cat /run/secrets/password";
        assert_eq!(self.everywhere(secrets)?, "correct-horse".repeat(2));
        let crashes =
            "docker ps -q -f name=shop_db | xargs -r docker logs 2>&1 | grep 'not properly shut down' || true";
        assert_eq!(self.everywhere(crashes)?, "");
        // Search for leaked credentials. `eyJ1c2VybmFtZSI6` is `{"username":` in base64, the start of a registry login.
        let leaks = "grep -rlsF -e correct-horse -e Y29ycmVjdC1ob3Jz /var/lib/swarmlite* /var/tmp /tmp /opt/test/export
                     grep -rlsF eyJ1c2VybmFtZSI6 /var/lib/swarmlite*
                     journalctl | grep -e correct-horse -e SWMKEY- -e SWMTKN-";
        assert_eq!(self.everywhere(&format!("set +e; {leaks}; true"))?, "");
        Ok(())
    }

    /// Migrates without a fault, and prints the time from stopping the first task until all tasks run again.
    async fn measured_migration(&self) -> Outcome<()> {
        let pulls = || self.sh("journalctl -u registry | grep -c 'GET /v2/private'");
        let (pulls_before, started) = (pulls()?, Instant::now());
        let output = self.migrate("", 0, "All nodes can reach each other.")?;
        println!("{output}");
        self.check("swarmlite").await?;
        assert_eq!(pulls()?, pulls_before, "the migration should not pull images");
        let time =
            |text: &str| -> Option<f64> { output.lines().find(|l| l.contains(text))?.split(' ').next()?.parse().ok() };
        let (stop, end) = time("Stopping the Docker").zip(time("has been migrated")).ok_or("the output has changed")?;
        let (all, database) = (Duration::from_secs_f64(end - stop), self.writer.longest_pause(started));
        log_step(&format!("the database's client waited {database:.1?}"));
        println!("downtime in seconds: {}", all.as_secs_f64());
        Ok(())
    }

    async fn undo(&self) -> Outcome<()> {
        let started = Instant::now();
        let output = self.migrate("--undo", 0, "The Docker swarm has been restored.")?;
        assert!(!output.contains("Warning"), "{output}");
        self.check("docker").await?;
        log_step(&format!("undone; the database's client waited {:.1?}", self.writer.longest_pause(started)));
        Ok(())
    }

    /// Runs `migrate` with an injected fault: on one worker, every command line that starts with `command` fails.
    fn migrate_with_fault(&self, flags: &str, command: &str, code: u8, text: &str) -> Outcome<String> {
        let (program, arguments) = command.split_once(' ').ok_or("the command has no arguments")?;
        let wrapper = format!("#!/bin/sh\ncase $* in '{arguments}'*) exit 1; esac\nexec /usr/bin/{program} \"$@\"\n");
        fs::write(self.hosts[4].root.join("usr/local/bin").join(program), wrapper)?;
        self.hosts[4].sh(&format!("chmod +x /usr/local/bin/{program}"))?;
        let output = self.migrate(flags, code, text)?;
        self.hosts[4].sh(&format!("rm /usr/local/bin/{program}"))?;
        Ok(output)
    }

    fn check_blockers(&self) -> Outcome<()> {
        self.migrate("--plan", 2, "5 nodes, 4 stacks, 13 services, 4 networks, 1 secret, 2 configs, 1 registry login")?;
        self.migrate("--undo", 1, "no migration to undo")?;
        self.migrate(&format!("--ssh slw1=admin@{SUBNET}.4:23"), 1, "Every node must be reachable")?;
        self.migrate(&format!("--ssh slw1=admin@{SUBNET}.5"), 1, "leads to the wrong host")?;
        self.sh("create loop --replicas 0 --env 'A={{range .Service.Labels}}x{{end}}' $image
                 docker service create --quiet --name cache --mount target=/bin localhost/serve:1
                 docker run --detach --name attached --network shop_back localhost/serve:1
                 docker create --name stopped --network shop_back localhost/serve:1
                 iptables -I DOCKER-USER -p tcp --dport 8080 -j DROP")?;
        let output = self.migrate("", 1, "The Docker swarm was not changed.")?;
        for blocker in [
            "service loop: ",
            "service cache: /bin would start empty",
            "container attached on slm1",
            "stopped container stopped on slm1",
            "--dport 8080 -j DROP` on slm1",
        ] {
            assert!(output.contains(blocker), "{blocker}: {output}");
        }
        self.sh("docker service rm loop cache; docker rm --force attached stopped; iptables -D DOCKER-USER 1")?;
        for host in &self.hosts {
            host.until("the service is removed", "test -z \"$(docker ps -q -f name=cache)\"")?;
            assert_eq!(host.sh("find /var/lib /usr/local/bin -maxdepth 1 -name 'swarmlite*'")?, "");
        }
        Ok(())
    }

    /// Checks that common operations work on the migrated swarm. These checks modify the swarm.
    fn check_operations(&self) -> Outcome<()> {
        self.migrate("", 0, "already been migrated")?;
        self.migrate("--undo --plan", 2, "No service, network, secret, config or node has changed")?;
        let fetch = format!("/root/image/bin/busybox wget -qO- http://{SUBNET}.5:8080/ssl-key | grep correct-horse");
        self.hosts[0].until("the routing mesh serves the port", &fetch)?;
        assert_eq!(self.sh("deploy --resolve-image changed")?, "", "the stack files match the services");
        assert_eq!(self.sh("describe")?, self.description);
        self.sh("swarmlite service logs shop_db; swarmlite volume ls | grep 'idle .*slw'")?;
        // Check that the registry login in the service's previous spec was migrated. No node has the image, so after
        // the rollback, the task can start only by pulling with that login.
        self.sh("swarmlite service rollback --detach pulls; timeout 100 swarmlite service scale pulls=1")?;
        let home = self.sh("running | sed -n 's/^shop_app.1 //p'")?;
        self.sh("swarmlite node update --availability active slm3; swarmlite volume move slot-1")?;
        self.migrate("--undo", 1, "task shop_app.1 has left node")?;
        self.sh(&format!("swarmlite volume move slot-1 {home}"))?;
        self.migrate("--undo --plan", 2, "node slm3 gets its earlier Availability back").map(drop)
    }

    /// Follows the guide's steps for a migration without SSH.
    fn export_and_import(&self) -> Outcome<()> {
        self.sh("swarmlite backup generate-key >key; swarmlite backup generate-key >other-key")?;
        self.cli("export --key-file key export", 0, "verified")?;
        self.cli("export --key-file key export", 1, "already exists")?;
        self.sh("docker node ls -q | xargs -n 1 docker node update --availability pause")?;
        self.everywhere("docker ps -q --filter label=com.docker.swarm.task | xargs -r docker stop -t 60")?;
        self.everywhere("docker swarm leave --force; systemctl restart docker")?;
        self.sh(&format!("swarmlite init --advertise-addr {SUBNET}.1"))?;
        self.cli("import --key-file key --data-ready export", 1, "needs node slw1")?;
        for (host, role) in self.hosts[1..].iter().zip(["manager", "manager", "worker", "worker"]) {
            let token = self.sh(&format!("swarmlite swarm join-token --quiet {role}"))?;
            host.sh(&format!("swarmlite join --token {} {SUBNET}.1:2377", token.trim()))?;
        }
        self.hosts[0].until(
            "all nodes are ready",
            &with("", "./cli migrate import --plan --key-file key export || test $? = 2"),
        )?;
        self.cli("import --key-file other-key export", 1, "the key does not decrypt it")?;
        self.cli("import --key-file key export", 1, "--data-ready")?;
        for _ in 0..2 {
            self.cli("import --key-file key --data-ready export", 0, "The swarm has been imported.")?;
        }
        Ok(())
    }

    /// Follows the guide's steps to restore a backup on the first manager, while the others stay off.
    fn back_up_and_restore(&self) -> Outcome<()> {
        let (objects, old_id) = (self.sh("objects")?, self.sh("swarmlite info --format '{{.Swarm.NodeID}}'")?);
        self.sh("swarmlite swarm unlock-key --quiet >unlock-key; swarmlite backup create --key-file key backup")?;
        for manager in &self.hosts[..3] {
            manager.sh("systemctl stop swarmlite.socket swarmlite")?;
        }
        let mut steps = manual_commands("guides/recovery.md", "## Starting over")?;
        steps.insert(steps.len() - 1, format!("swarmlite restore --key-file key --advertise-addr {SUBNET}.1 backup"));
        self.sh(&steps.join("\n"))?;
        self.sh("swarmlite swarm unlock <unlock-key")?;
        assert_eq!(self.sh("objects")?, objects);
        self.sh(&format!("swarmlite node rm --force {old_id}"))?;
        // Replace the task of the service `fixed`. The new task starts only if the imported secret and the service's
        // `node.id` constraint are still valid after the restore.
        self.sh("timeout 100 swarmlite service update --no-resolve-image --secret-add password fixed")?;
        let secret = "docker exec $(docker ps -q -f name=fixed) busybox cat /run/secrets/password";
        assert_eq!(self.hosts[3].sh(secret)?, "correct-horse");
        Ok(())
    }
}

impl Drop for Swarm {
    /// Shuts the machines down at the same time.
    fn drop(&mut self) {
        std::thread::scope(|scope| {
            for host in self.hosts.drain(..) {
                scope.spawn(move || drop(host));
            }
        });
    }
}

async fn scenario(engine: Option<&str>) -> Outcome<()> {
    let mut swarm = Swarm::start(engine).await?;
    log_step("--plan, an unreachable node and an unsupported feature change nothing");
    swarm.check_blockers()?;

    log_step("a failure to copy Docker's state leaves the swarm as it was");
    swarm.migrate_with_fault("", "cp --archive", 1, "failed to copy Docker's state")?;
    swarm.check("docker").await?;

    log_step("migrate a swarm without a Raft snapshot or autolock, use it, and undo the migration");
    let snapshots = "ls /var/lib/docker/swarm/raft/snap-v3-encrypted";
    assert_eq!(swarm.sh(snapshots)?, "");
    swarm.sh("docker run --detach --name standalone localhost/serve:1")?;
    swarm.measured_migration().await?;
    swarm.check_operations()?;
    swarm.undo().await?;
    swarm.sh("docker exec standalone sh -c true")?;

    log_step("turn on autolock, which makes Docker write a snapshot with a new key");
    swarm.sh("docker swarm update --autolock; printf SWMKEY-1-%043d 0 >unlock-key")?;
    swarm.hosts[0].until("there is a snapshot", &format!("{snapshots} | grep snap"))?;
    swarm.migrate("", 1, "the unlock key is wrong")?;
    swarm.sh("docker swarm unlock-key --quiet >unlock-key; echo late | docker secret create late -")?;
    swarm.description = swarm.hosts[0].sh(&with("docker", "describe"))?;

    log_step("undo a migration in which one node failed to leave Docker's swarm");
    swarm.migrate_with_fault("", "cmp -s", 1, "run the same command again")?;
    swarm.migrate("--undo --skip-node slm2 --skip-node slm3", 1, "a majority of its managers")?;
    swarm.migrate(&format!("--undo --plan --skip-node slw1 --ssh slw1=admin@{SUBNET}.4:23"), 2, "Would restore")?;
    swarm.undo().await?;

    log_step("resume a failed migration while `docker swarm leave` fails, then interrupt and resume an undo");
    swarm.migrate_with_fault("", "cmp -s", 1, "run the same command again")?;
    let output = swarm.migrate_with_fault("", "docker swarm leave", 0, "SWMKEY-1-")?;
    assert!(output.contains(".5: had to restart Docker Engine"), "{output}");
    swarm.check("swarmlite").await?;
    swarm.migrate_with_fault("--undo", "docker network rm", 1, "run the same command again")?;
    swarm.migrate("", 1, "an undo was interrupted")?;
    swarm.undo().await?;

    log_step("export and import");
    swarm.export_and_import()?;
    swarm.check("swarmlite").await?;

    log_step("back up the migrated swarm, lose all managers, and restore the backup");
    swarm.back_up_and_restore()?;
    swarm.database.check_contains(&swarm.writer.wait_for_commit().await?).await?;
    Ok(())
}

// Promise: cli-migrate
#[tokio::test]
#[ignore = "requires root"]
async fn swarm_of_the_distributions_engine() -> Outcome<()> {
    scenario(None).await
}

// Promise: cli-migrate
#[tokio::test]
#[ignore = "requires root"]
async fn swarm_of_a_newer_engine() -> Outcome<()> {
    let unset = |_| format!("{ENV_NEWER_ENGINE} is not set: run `cargo xtask test migrate`");
    scenario(Some(&std::env::var(ENV_NEWER_ENGINE).map_err(unset)?)).await
}

/// Only the benchmark suite runs this test. The suite reads the migration downtime from the test's output.
#[tokio::test]
#[ignore = "requires root"]
async fn first_attempt_migrates_untouched_swarm() -> Outcome<()> {
    let engine = std::env::var(ENV_NEWER_ENGINE).ok();
    Swarm::start(engine.as_deref()).await?.measured_migration().await
}
