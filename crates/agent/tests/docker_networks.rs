//! Tests of tasks on a swarm network, with a dedicated Docker Engine. They need root and `dockerd`, and fail with an
//! explanation otherwise.
#![allow(clippy::disallowed_methods)] // real processes and files

#[path = "../../network/tests/common/machines.rs"]
#[allow(dead_code)] // this test needs neither a second host nor failure injection
mod machines;

use crate::common::{Fixture, task, with_desired};
use engine::{DockerEngine, DockerOptions, Networks as _};
use machines::{IMAGE, Lab, run};
use model::{Attachment, NetworkRequest, NetworkTarget, Task, TaskState};
use network::linux::LinuxFabric;
use network::testing::{id, no_networks, put_container, put_network, put_service};
use network::{DataPath, driver_server};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::remove_everything;

/// The test runs its own binary again inside a simulated host. In that second process, this environment variable holds
/// the host's directory.
const INSIDE: &str = "SWARMLITE_TEST_INSIDE";

/// The client task's script. It resolves a service name and fetches a page from its address, immediately after the
/// container starts.
const CLIENT: &str = "a=$(busybox nslookup -type=a shop | busybox awk '/^Name/ {n=1} n && /^Address/ {print $2; exit}'); \
                      printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 5 $a 8080 > /page; echo $a > /address; exec sleep 1000";

fn on_networks(n: u8, endpoints: &[(usize, &str)], script: &str) -> Task {
    let mut task = task(n, IMAGE);
    let spec = Arc::make_mut(&mut task.spec);
    for (number, address) in endpoints {
        let network = NetworkTarget::Swarm(id(*number));
        spec.networks.push(NetworkRequest { network, aliases: vec!["shop".into()], options: Default::default() });
        let addresses = vec![address.parse().unwrap()];
        task.attachments.push(Attachment { network: id(*number), addresses, aliases: vec!["shop".into()] });
    }
    let container = spec.container_mut().unwrap();
    container.command = vec!["sh".into(), "-c".into(), script.into()];
    container.stop_grace_period = Some(Duration::from_secs(1));
    task
}

/// Runs the body of the test inside the test host: starts an agent and its networking (`DataPath`), then checks that a
/// client task can fetch a page from a web service by name.
#[tokio::main]
async fn run_node(dir: &Path) {
    let host = format!("unix://{}", dir.join("docker.sock").display());
    let docker = |args: &[&str]| run(std::process::Command::new("docker").args(["-H", &host]).args(args));
    let mut fixture = Fixture::new(1);
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.77.1.0/24");
    put_service(&mut desired, &front, 1, "web shop", "10.77.1.2");
    put_container(&mut desired, &front, (1, 1), "web.1", "10.77.1.5", true);
    put_container(&mut desired, &front, (2, 2), "client.1", "10.77.1.6", true);
    put_network(&mut desired, 2, "internal", "10.77.2.0/24");

    let (tasks, desired_rx) = (fixture.tasks.clone(), fixture.networks.desired.subscribe());
    let (fabric, env) = (Arc::new(LinuxFabric::new("swarmlite", tasks.clone())), seams::real::env());
    let resolv_conf = PathBuf::from("/etc/resolv.conf");
    let data_path = DataPath::open(fabric, env, dir.join("driver"), resolv_conf, desired_rx, &tasks).await.unwrap();
    tasks.spawn("driver", driver_server::serve(machines::driver_socket(), Ok(data_path.clone()), tasks.clone()));
    tasks.spawn("data path", async move { data_path.run().await });
    fixture.networks.desired.send_replace(Some(Arc::new(desired)));

    let options = DockerOptions { host: host.clone(), ..DockerOptions::default() };
    let engine = Arc::new(DockerEngine::new(&options).unwrap());
    fixture.agent = Some(fixture.agent_on(fixture.config.clone(), engine.clone()).await);
    let web = "echo from the shop > /index.html; exec httpd -f -p 8080 -h /";
    let web = on_networks(1, &[(1, "10.77.1.5/24")], web);
    fixture.manager().assign(1, vec![web.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    let client = on_networks(2, &[(1, "10.77.1.6/24"), (2, "10.77.2.6/24")], CLIENT);
    fixture.manager().assign(1, vec![web.clone(), client.clone()]);
    fixture.until_state(2, TaskState::Running).await;

    let name = client.name();
    let addresses = "{{range $name, $at := .NetworkSettings.Networks}}{{$name}} {{$at.IPAddress}} {{end}}";
    let addresses = docker(&["inspect", "-f", addresses, &name]).unwrap();
    assert_eq!(addresses, "front 10.77.1.6 internal 10.77.2.6");
    let read = |file: &str| docker(&["exec", &name, "busybox", "cat", file]).unwrap_or_default();
    let since = tokio::time::Instant::now();
    while read("/address").is_empty() {
        assert!(since.elapsed() < Duration::from_secs(20), "{:?}", docker(&["logs", &name]));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(read("/address"), "10.77.1.2", "the service's alias resolves to its VIP");
    assert!(read("/page").ends_with("from the shop"), "{}", read("/page"));

    // The engine's networks are removed with the last container.
    let ended = [web, client].map(|task| with_desired(task, TaskState::Remove));
    fixture.manager().assign(1, ended.to_vec());
    fixture
        .until("the engine's networks are gone", |_| !docker(&["network", "ls"]).unwrap().contains("swarmlite"))
        .await;
    assert!(engine.networks().await.unwrap().iter().any(|network| network.name == "bridge"));
    fixture.stop().await;
    remove_everything(&fixture.config, &fixture.env, &*engine).await.unwrap();
    fixture.networks.leave();
    let namespaces = || std::fs::read_dir("/run/netns").unwrap().count();
    fixture.until("all network namespaces are removed", |_| namespaces() == 0).await;
}

#[test]
#[ignore = "requires root and Docker"]
fn task_gets_address_and_reaches_service_by_name() {
    if let Some(dir) = std::env::var_os(INSIDE) {
        return run_node(Path::new(&dir));
    }
    let lab = Lab::new(1);
    let test = "docker_networks::task_gets_address_and_reaches_service_by_name";
    let inside = lab.machines[0].this_test(test, INSIDE).status();
    assert!(inside.unwrap().success(), "the test failed inside the host; see the output above");
    assert_eq!(lab.machines[0].left(), [""; 0]);
}
