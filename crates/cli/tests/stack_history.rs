//! Tests of `stack history` and `stack rollback`, also if other clients change the stack. They use a
//! real daemon and the embedded engine.

use crate::support::{RunOutput, finish_with_input, start_daemon, swarmlite};

struct Swarm {
    dir: tempfile::TempDir,
    _daemon: crate::support::RealDaemon,
}

impl Swarm {
    async fn start(ip: &str) -> Swarm {
        let dir = tempfile::tempdir().unwrap();
        let mut command = swarmlite(&["daemon", "--engine", "embedded", "--listen-addr", &format!("{ip}:2377")]);
        command.arg("--data-dir").arg(dir.path().join("data")).arg("--socket").arg(dir.path().join("api.sock"));
        let swarm = Swarm { _daemon: start_daemon(command).await, dir };
        swarm.ok(&format!("init --advertise-addr {ip}"), "").await;
        swarm
    }

    async fn run(&self, line: &str, input: &str) -> RunOutput {
        let mut command = swarmlite(&Vec::from_iter(line.split(' ')));
        command.env("SWARMLITE_HOST", format!("unix://{}", self.dir.path().join("api.sock").display()));
        command.env("DOCKER_CONFIG", self.dir.path());
        finish_with_input(command, input.as_bytes()).await
    }

    async fn ok(&self, line: &str, input: &str) -> RunOutput {
        let run = self.run(line, input).await;
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        run
    }

    async fn deploy(&self, release: u32) {
        let file = format!(
            "services:\n  web: {{image: 'web:1', environment: {{RELEASE: {release}}}, secrets: [key]}}\n  \
             db: {{image: db}}\nsecrets: {{key: {{content: x}}}}\n"
        );
        self.ok("stack deploy --resolve-image never -c - shop", &file).await;
    }

    /// Deploys a release without updating the stack's history, as other clients do.
    async fn update(&self, release: u32) {
        self.ok(&format!("service update -d --no-resolve-image --env-add RELEASE={release} shop_web"), "").await;
    }

    async fn release(&self) -> u32 {
        let run = self.ok("service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} shop_web", "").await;
        run.stdout.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap()
    }

    async fn roll_back(&self) -> u32 {
        self.ok("stack rollback shop", "").await;
        self.release().await
    }

    async fn assert_refused(&self, service: &str) {
        for line in ["stack rollback shop", "stack rollback --plan shop"] {
            let run = self.run(line, "").await;
            assert!(run.code == Some(1) && run.stderr.contains(&format!(": {service}\n")), "{run:?}");
        }
    }
}

#[tokio::test]
async fn rollback_refuses_to_undo_the_change_of_another_client_too() {
    let swarm = Swarm::start("127.67.48.1").await;
    swarm.deploy(1).await;
    swarm.deploy(2).await;
    swarm.update(3).await;
    swarm.ok("service update -d --no-resolve-image --image web:other shop_web", "").await;
    swarm.assert_refused("shop_web").await;
    assert_eq!(swarm.release().await, 3);
    swarm.ok("stack rollback --force shop", "").await;
    assert_eq!(swarm.release().await, 1);
    assert_eq!(swarm.ok("service ls --filter name=shop_web --format {{.Image}}", "").await.stdout, "web:1\n");

    swarm.ok("service create -d --no-resolve-image --name shop_new -l com.docker.stack.namespace=shop new", "").await;
    swarm.assert_refused("shop_new").await;
    swarm.ok("service rm shop_new shop_db", "").await;
    swarm.assert_refused("shop_db").await;
}

#[tokio::test]
async fn rollback_restores_what_the_last_deployment_replaced() {
    let swarm = Swarm::start("127.67.48.2").await;
    swarm.deploy(1).await;
    swarm.update(2).await;
    swarm.deploy(3).await;
    assert_eq!([swarm.roll_back().await, swarm.roll_back().await], [2, 3]);

    // A repeated deployment counts only if it changes something.
    swarm.update(4).await;
    swarm.deploy(3).await;
    swarm.deploy(3).await;
    assert_eq!(swarm.roll_back().await, 4);
}

#[tokio::test]
async fn routine_operations_do_not_block_a_rollback() {
    let swarm = Swarm::start("127.67.48.3").await;
    swarm.deploy(1).await;
    swarm.deploy(2).await;
    swarm.ok("service update -d --force --no-resolve-image --replicas 3 shop_web", "").await;
    swarm.ok("secret update shop_key -", "y").await;
    let run = swarm.ok("stack rollback shop", "").await;
    assert!(run.stderr.contains("shop_web was scaled to 3 after the last deployment, and returns to 1"), "{run:?}");
    assert_eq!(swarm.release().await, 1);

    swarm.update(2).await;
    let run = swarm.ok("stack rollback shop", "").await;
    assert!(run.stderr.contains("already match the previous deployment"), "{run:?}");
}

#[tokio::test]
async fn plan_shows_the_renewal_of_registry_credentials() {
    use seams::Disk as _;
    let swarm = Swarm::start("127.67.48.4").await;
    let file = "services: {web: {image: registry.test/web, deploy: {replicas: 0}}}";
    let deploy = "stack deploy --resolve-image never --with-registry-auth -c - shop";
    swarm.ok("stack deploy --resolve-image never -c - shop", file).await;
    let login = r#"{"auths": {"registry.test": {"auth": "dXNlcjpwYXNz"}}}"#;
    seams::real::FileDisk.write_atomic(&swarm.dir.path().join("config.json"), login.into(), 0o600).await.unwrap();
    for _ in 0..2 {
        let run = swarm.run(&format!("{deploy} --plan"), file).await;
        assert!(run.code == Some(2) && run.stdout.contains("service shop_web: registry credentials"), "{run:?}");
    }
    swarm.ok(deploy, file).await;
    swarm.ok(&format!("{deploy} --plan"), file).await;
}

// Promise: stack-history
#[tokio::test]
async fn any_recorded_version_can_be_restored() {
    let swarm = Swarm::start("127.67.48.5").await;
    swarm.deploy(1).await;
    swarm.deploy(2).await;
    let file = "services: {web: {image: 'web:2', environment: {RELEASE: 3}}, cache: {image: cache}}";
    swarm.ok("stack deploy --resolve-image never --prune -c - shop", file).await;
    assert_eq!(swarm.ok("stack history --diff 2 shop", "").await.stdout, "service shop_web: environment\n");
    assert_eq!(swarm.run("stack rollback --to 1 --plan shop", "").await.code, Some(2));
    let run = swarm.run("stack rollback --to 9 shop", "").await;
    assert!(run.code == Some(1) && run.stderr.contains("version 9 of stack shop is not recorded"), "{run:?}");
    assert_eq!(swarm.release().await, 3);

    swarm.ok("stack rollback --to 1 shop", "").await;
    assert_eq!(swarm.release().await, 1);
    assert_eq!(swarm.ok("service ls --format {{.Name}}", "").await.stdout, "shop_db\nshop_web\n");
    let expected = "4:rollback to 1: db new, web changed, cache removed\n3:cache new, web changed, db removed\n\
                    2:web changed\n1:first version\n";
    assert_eq!(swarm.ok("stack history --format {{.Version}}:{{.Summary}} shop", "").await.stdout, expected);
}

#[tokio::test]
async fn version_whose_secret_is_gone_is_refused() {
    let swarm = Swarm::start("127.67.48.6").await;
    let deploy = "stack deploy --resolve-image never --prune -c - shop";
    let file = "services: {a: {image: a, secrets: [key], deploy: {replicas: 0}}}\nsecrets: {key: {content: x}}";
    swarm.ok(deploy, file).await;
    swarm.ok(deploy, "services: {b: {image: b}}").await;
    swarm.ok("secret rm shop_key", "").await;
    let run = swarm.run("stack rollback --to 1 shop", "").await;
    assert!(run.code == Some(1) && run.stderr.contains("no longer exist: secret shop_key\n"), "{run:?}");
    assert_eq!(swarm.ok("service ls --format {{.Name}}", "").await.stdout, "shop_b\n");
}

#[tokio::test]
async fn rollback_keeps_a_service_that_ran_beside_the_version() {
    let swarm = Swarm::start("127.67.48.7").await;
    for service in ["db: {image: 'db:1'}", "web: {image: web}", "db: {image: 'db:2'}", "cache: {image: cache}"] {
        swarm.ok("stack deploy --resolve-image never -c - shop", &format!("services: {{{service}}}")).await;
    }
    swarm.ok("stack rollback --to 2 shop", "").await;
    assert_eq!(swarm.ok("service ls --format {{.Name}}", "").await.stdout, "shop_db\nshop_web\n");
}

#[tokio::test]
async fn concurrent_deployments_are_both_recorded() {
    let swarm = Swarm::start("127.67.48.8").await;
    swarm.deploy(1).await;
    tokio::join!(swarm.deploy(2), swarm.deploy(3));
    let kinds = swarm.ok("stack history --format {{.Kind}} shop", "").await.stdout;
    assert_eq!(kinds.matches("deploy").count(), 3, "{kinds}");
}

// Promise: stop-start
#[tokio::test]
async fn stopped_stack_stays_stopped_through_deployments_and_rollbacks() {
    let swarm = Swarm::start("127.67.48.21").await;
    let running =
        async || swarm.ok("stack ps --format {{.CurrentState}} shop", "").await.stdout.matches("Running").count();
    swarm.deploy(1).await;
    assert_eq!(swarm.run("stack stop --plan shop", "").await.code, Some(2));
    swarm.ok("stack stop shop", "").await;
    swarm.ok("stack stop --plan shop", "").await;
    swarm.deploy(2).await;
    assert_eq!((swarm.roll_back().await, running().await), (1, 0));
    swarm.ok("service start shop_db", "").await;
    assert_eq!(running().await, 1);
    swarm.ok("stack start shop", "").await;
    assert_eq!(running().await, 2);
    assert_eq!(swarm.run("stack stop other", "").await.code, Some(1));
}
