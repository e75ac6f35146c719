//! Tests of secrets and configs in real containers. Like the agent, the main test needs root. It also needs a running
//! Docker Engine, which `common/docker.rs` locates, and fails if there is none.
//!
//! A test named `attack_NN_*` covers attack number NN in `docs/internals/security.md`.
#![allow(clippy::disallowed_methods)] // inspects the host directly

use crate::common::docker::{host, make_image, sh};
use crate::common::{Fixture, node_id, task, task_id, with_desired};
use engine::{DockerEngine, DockerOptions, Engine, EngineError, FileSetId};
use model::{
    ConfigReference, ConfigTarget, DataSelection, DependencyId, FileTarget, PayloadId, SecretReference, Signal, Task,
    TaskState, testing,
};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const IMAGE: &str = "swarmlite-agent-secrets-test:1";
const MARKER: &str = "swarmlite-marker-8c1f0b6e2d7a";

fn secret(n: u8, version: u64) -> PayloadId {
    PayloadId { of: DependencyId::Secret(testing::id(n.into())), version }
}

fn config() -> PayloadId {
    PayloadId { of: DependencyId::Config("c".repeat(25).parse().unwrap()), version: 1 }
}

fn file(path: &str, uid: u32, mode: u32) -> FileTarget {
    FileTarget { path: path.parse().unwrap(), uid, gid: uid + 1, mode: mode.try_into().unwrap(), is_directory: false }
}

fn reference(n: u8, version: u64, target: FileTarget) -> SecretReference {
    SecretReference {
        secret_id: testing::id(n.into()),
        secret_name: format!("s{n}").parse().unwrap(),
        target,
        given: DataSelection { version: Some(version), signal: Signal::parse("SIGUSR1"), templating: None },
        variables: Default::default(),
    }
}

/// Returns a task that prints its first secret at startup and on SIGUSR1.
fn secret_task(n: u8, version: u64) -> Task {
    let mut task = task(n, IMAGE);
    let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
    container.command = vec!["/bin/sh".into(), "-c".into()];
    container.args =
        vec!["trap 'cat /run/secrets/key /abs/key' USR1; cat /run/secrets/key; while true; do sleep 0.1; done".into()];
    container.stop_grace_period = Some(Duration::ZERO);
    container.secrets = vec![
        reference(1, version, file("key", 1000, 0o400)),
        reference(2, 1, file("deep/er/key", 0, 0o444)),
        reference(1, version, file("/abs/key", 1000, 0o440)),
    ];
    container.configs = vec![ConfigReference {
        config_id: "c".repeat(25).parse().unwrap(),
        config_name: "conf".parse().unwrap(),
        target: ConfigTarget::File(file("/etc/app/conf.ini", 0, 0o444)),
        given: DataSelection { version: Some(1), ..DataSelection::default() },
    }];
    task
}

fn set_payloads(fixture: &Fixture, ids: &[PayloadId]) {
    let text = |id: &PayloadId| format!("{MARKER} {} v{}\n", &id.of.as_str()[24..], id.version);
    let payload = |id: &PayloadId| testing::payload(id.clone(), text(id).into_bytes());
    fixture.manager().state.lock().payloads = ids.iter().map(|id| (id.clone(), payload(id))).collect();
}

struct TestNode {
    world: Fixture,
    engine: Arc<DockerEngine>,
    run_dir: PathBuf,
}

impl TestNode {
    async fn new() -> TestNode {
        make_image(IMAGE, "sh sleep cat stat id ls mount touch");
        let run_dir = PathBuf::from("/run/swarmlite-agent-test");
        let options = DockerOptions { host: host(), run_dir: run_dir.clone(), ..DockerOptions::default() };
        let engine = Arc::new(DockerEngine::new(&options).unwrap());
        let mut fixture = Fixture::new(1);
        fixture.config = swarmlite_agent::AgentConfig::new(node_id(9), "/agent/state".into());
        // Clean up after an earlier run that was killed.
        swarmlite_agent::remove_everything(&fixture.config, &fixture.env, &*engine).await.unwrap();
        TestNode { world: fixture, engine, run_dir }
    }

    async fn start(&mut self) {
        self.world.agent = Some(self.world.agent_on(self.world.config.clone(), self.engine.clone()).await);
    }

    fn assign(&self, task: Task) {
        self.world.manager().assign(1, vec![Task { node_id: Some(node_id(9)), ..task }]);
    }

    fn exec(&self, n: u8, args: &str) -> String {
        sh(&format!("docker exec {} {args}", task(n, IMAGE).name()))
    }

    fn output(&self, n: u8) -> Vec<String> {
        sh(&format!("docker logs {} 2>&1", task(n, IMAGE).name())).lines().map(str::to_owned).collect()
    }

    fn dir(&self, n: u8) -> PathBuf {
        self.run_dir.join(node_id(9).as_str()).join(task_id(n).as_str())
    }

    async fn until(&self, description: &str, condition: impl Fn() -> bool) {
        let waited = tokio::time::Instant::now();
        while !condition() {
            assert!(waited.elapsed() < Duration::from_secs(30), "timed out waiting until {description}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

// Promise: secret-memory, secret-files, secret-env
#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires root and Docker"]
async fn attack_24_secrets_in_real_containers() {
    let mut node = TestNode::new().await;
    node.start().await;
    set_payloads(&node.world, &[secret(1, 1), secret(2, 1), config()]);
    node.assign(secret_task(1, 1));
    node.world.until_state(1, TaskState::Running).await;

    // The files have the right owner and mode, are in memory and read-only, and exist before the process starts.
    let stat = |path: &str| node.exec(1, &format!("stat -c '%u:%g %a' {path}"));
    assert_eq!(stat("/run/secrets/key"), "1000:1001 400");
    assert_eq!(stat("/run/secrets/deep/er/key"), "0:1 444");
    assert_eq!(stat("/abs/key"), "1000:1001 440");
    assert_eq!(stat("/etc/app/conf.ini"), "0:1 444");
    node.until("the container prints its secret", || !node.output(1).is_empty()).await;
    assert_eq!(node.output(1), [format!("{MARKER} 1 v1")]);
    assert_eq!(node.exec(1, "cat /etc/app/conf.ini"), format!("{MARKER} c v1"));
    let mounts = node.exec(1, "cat /proc/mounts");
    for path in ["/run/secrets", "/abs/key", "/etc/app/conf.ini"] {
        let line = mounts.lines().find(|l| l.split(' ').nth(1) == Some(path)).unwrap();
        let options: Vec<&str> = line.split(' ').nth(3).unwrap().split(',').collect();
        assert_eq!(line.split(' ').nth(2), Some("tmpfs"), "{line}");
        // Check only for `ro`: the engine drops `nosuid` and similar flags when it makes a bind mount read-only.
        assert!(options.contains(&"ro"), "{line}");
    }
    // `C` in a command stands for the container's name.
    let try_exec =
        |command: &str| sh(&format!("docker exec {} || echo refused", command.replace("C", &task(1, IMAGE).name())));
    assert!(try_exec("--user 2000:2000 C cat /run/secrets/key 2>/dev/null").ends_with("refused"), "another user");
    assert!(try_exec("--user 1000:2000 C cat /run/secrets/key").ends_with("1 v1"), "its owner");
    assert!(try_exec("C touch /run/secrets/new 2>/dev/null").ends_with("refused"), "read-only");

    // The files survive an agent restart while no manager is reachable.
    node.world.stop().await;
    node.world.manager().set_alive(false);
    node.start().await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(node.exec(1, "cat /run/secrets/deep/er/key"), format!("{MARKER} 2 v1"));
    node.world.manager().set_alive(true);

    // Update the secret in place. The agent rewrites both `/run/secrets/key` and `/abs/key`, then sends SIGUSR1.
    set_payloads(&node.world, &[secret(1, 2), secret(2, 1), config()]);
    node.assign(secret_task(1, 2));
    let v2 = format!("{MARKER} 1 v2");
    node.until("the container is signaled", || node.output(1).len() >= 3).await;
    assert_eq!(node.output(1)[1..], [v2.clone(), v2]);

    // The secret is nowhere on the engine's disk (except in the container's own logs), nor in `docker inspect`.
    let root = sh("docker info -f '{{.DockerRootDir}}'");
    assert_eq!(sh(&format!("grep -rl --exclude='*-json.log' '{MARKER}' {root} || true")), "");
    assert!(!sh(&format!("docker inspect {}", task(1, IMAGE).name())).contains(MARKER));
    let files = format!("{:?}", node.world.disk.files.lock());
    assert!(!files.contains(MARKER));

    // After shutdown, the container is kept but its secret and config files are removed.
    assert!(node.dir(1).exists());
    set_payloads(&node.world, &[]);
    node.assign(with_desired(secret_task(1, 2), TaskState::Shutdown));
    node.world.until_state(1, TaskState::Shutdown).await;
    node.until("its files are gone", || !node.dir(1).exists()).await;
    assert_eq!(sh(&format!("grep -rl '{MARKER}' {} || true", node.run_dir.display())), "");

    // Files that were lost before the container started, as in a reboot, are written again.
    set_payloads(&node.world, &[secret(1, 1), secret(2, 1), config()]);
    node.assign(with_desired(secret_task(2, 1), TaskState::Ready));
    node.world.until_state(2, TaskState::Ready).await;
    node.engine.files().clear(node_id(9).as_str()).await.unwrap();
    assert!(!node.dir(2).exists());
    node.assign(secret_task(2, 1));
    node.world.until_state(2, TaskState::Running).await;
    assert_eq!(node.exec(2, "cat /run/secrets/key"), format!("{MARKER} 1 v1"));

    // A variable arrives byte for byte, and a user's label cannot replace the one that lists it. The value must not
    // contain `MARKER`, because the engine's disk can keep it until the next run.
    let value = "variable-5d0e $HOME {{.Task.ID}} \"é\"\nsecond line";
    let payload = testing::payload(secret(3, 1), value.as_bytes());
    node.world.manager().state.lock().payloads = [(secret(3, 1), payload)].into_iter().collect();
    let mut with_variable = secret_task(3, 1);
    let container = Arc::make_mut(&mut with_variable.spec).container_mut().unwrap();
    container.configs.clear();
    container.secrets = vec![reference(3, 1, file("key", 0, 0o444))];
    container.secrets[0].variables.insert("PASSWORD".into());
    container.labels.insert(model::secret_env::CONTAINER_LABEL.into(), "OTHER".into());
    node.assign(with_variable);
    node.world.until_state(3, TaskState::Running).await;
    assert_eq!(node.exec(3, r#"sh -c 'echo "$PASSWORD"'"#), value);
    let inspected = node.engine.inspect(&task(3, IMAGE).name()).await.unwrap().unwrap();
    assert_eq!(model::secret_env::names_in(&inspected.labels), "PASSWORD");
    assert!(!format!("{inspected:?}").contains("variable-5d0e"));

    // After the node leaves, no container, file or mount remains.
    node.world.stop().await;
    swarmlite_agent::remove_everything(&node.world.config, &node.world.env, &*node.engine).await.unwrap();
    assert!(!node.run_dir.join(node_id(9).as_str()).exists());
    assert!(!std::fs::read_to_string("/proc/mounts").unwrap().contains(&node.run_dir.display().to_string()));
    std::fs::remove_dir(&node.run_dir).unwrap();
}

#[tokio::test]
async fn remote_engine_gets_no_secrets() {
    let options = DockerOptions { host: "tcp://127.0.0.1:1".into(), ..DockerOptions::default() };
    let files = DockerEngine::new(&options).unwrap().files();
    let set_id = FileSetId::new(node_id(9).as_str(), task_id(1).as_str()).unwrap();
    assert!(matches!(files.put(&set_id, &[]).await, Err(EngineError::Rejected(_))));
}
