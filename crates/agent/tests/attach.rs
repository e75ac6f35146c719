//! Tests of tasks on swarm networks, with the embedded (in-memory) container engine.

use crate::common::{self, Fixture, task, with_desired};
use engine::embedded::EngineCall;
use engine::{EngineError, Networks as _, NewNetwork, Sockets};
use model::{Attachment, NetworkId, NetworkRequest, NetworkTarget, Task, TaskState, limits};
use network::driver::{DriverNetwork, DriverState};
use network::testing::{id, no_networks, put_container, put_network, put_service};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::{NodeNetworks, ProxyError, remove_everything};
use tokio::time::Instant;

/// Returns a task with the address `10.0.N.7` on each network N in `networks`.
fn on_networks(n: u8, networks: &[usize]) -> Task {
    let mut task = task(n, "web");
    for number in networks {
        let (network, address) = (NetworkTarget::Swarm(id(*number)), format!("10.0.{number}.7/24"));
        let request = NetworkRequest { network, aliases: vec!["shop".into()], options: Default::default() };
        Arc::make_mut(&mut task.spec).networks.push(request);
        let addresses = vec![address.parse().unwrap()];
        task.attachments.push(Attachment { network: id(*number), addresses, aliases: vec!["shop".into()] });
    }
    task
}

fn set_networks(fixture: &Fixture, networks: &[(usize, &str)]) {
    let mut desired = no_networks();
    for (number, name) in networks {
        put_network(&mut desired, *number, name, &format!("10.0.{number}.0/24"));
    }
    fixture.networks.desired.send_replace(Some(Arc::new(desired)));
}

fn networks(fixture: &Fixture) -> Vec<String> {
    fixture.engine.created_networks().into_iter().map(|network| network.name).collect()
}

#[tokio::test(start_paused = true)]
async fn networks_are_created_first_and_removed_last() {
    let mut fixture = Fixture::started(1).await;
    let task = on_networks(1, &[1, 2]);
    fixture.manager().assign(1, vec![task.clone()]);
    fixture.until_state(1, TaskState::Preparing).await;
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    assert_eq!(fixture.engine.containers(), [], "the task waits until its networks are known");
    set_networks(&fixture, &[(1, "front"), (2, "back")]);
    fixture.until_state(1, TaskState::Running).await;

    let created = fixture.engine.created_networks();
    let front = created.iter().find(|network| network.name == "front").unwrap();
    assert_eq!((created.len(), front.driver.as_str()), (2, "swarmlite"));
    assert_eq!(front.subnets, [("10.0.1.0/24".parse().unwrap(), "10.0.1.1".parse().unwrap())]);
    assert_eq!(front.labels["com.swarmlite.network"], task.attachments[0].network.to_string());
    let container = fixture.engine.created(&task.name()).unwrap();
    let endpoints: Vec<_> =
        container.networks.iter().map(|p| (p.network.as_str(), p.addresses[0].to_string())).collect();
    assert_eq!(endpoints, [("front", "10.0.1.7".to_owned()), ("back", "10.0.2.7".to_owned())]);
    assert_eq!(container.spec.dns.unwrap().nameservers, ["10.0.1.1"]);

    // Task 2 still needs the network `back`, so only `front` is removed.
    fixture.manager().assign(1, vec![with_desired(task, TaskState::Shutdown), on_networks(2, &[2])]);
    fixture.until_state(2, TaskState::Running).await;
    fixture.until("only `back` is left", |fixture| networks(fixture) == ["back"]).await;
    fixture.stop().await;
    remove_everything(&fixture.config, &fixture.env, &fixture.engine).await.unwrap();
    assert_eq!(networks(&fixture), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn networks_of_a_compose_project_stay_beside_those_of_its_stack() {
    let mut fixture = Fixture::new(1);
    let labels = [(model::ComposeMember::PROJECT_LABEL.into(), "shop".into())].into();
    for (name, labels) in [("shop_default", labels), ("external", Default::default())] {
        fixture
            .engine
            .network_create(&NewNetwork { name: name.into(), labels, ..NewNetwork::default() })
            .await
            .unwrap();
    }
    fixture.start().await;
    set_networks(&fixture, &[(1, "shop_default"), (2, "external")]);
    let mut deployed = on_networks(2, &[2]);
    deployed.set_data(model::TaskData { is_compose: true, ..Default::default() });
    fixture.manager().assign(1, vec![on_networks(1, &[1]), deployed]);
    fixture.until("both tasks run", |w| w.running().len() == 2).await;
    assert_eq!(networks(&fixture).len(), 4);
}

#[tokio::test(start_paused = true)]
async fn network_creation_failure_rejects_the_task() {
    let mut fixture = Fixture::new(1);
    let local = NewNetwork { name: "taken".into(), ..NewNetwork::default() };
    fixture.engine.network_create(&local).await.unwrap();
    fixture.start().await;
    set_networks(&fixture, &[(1, "taken"), (2, "odd")]);
    let odd = EngineError::Rejected("plugin \"swarmlite\" not found".into());
    fixture.engine.faults().fail_next(EngineCall::NetworkCreate, 1, odd);
    fixture.manager().assign(1, vec![on_networks(1, &[1]), on_networks(2, &[2])]);
    for (n, expected) in [
        (
            1,
            "this node's engine already has a local network named taken: remove it there with `docker network rm taken`",
        ),
        (2, "failed to create network odd on this node's engine: plugin \"swarmlite\" not found"),
    ] {
        fixture.until_state(n, TaskState::Rejected).await;
        let err = fixture.manager().status(&common::task_id(n)).err;
        assert!(err.starts_with(expected), "{err}");
    }
    fixture.stop().await;
    assert_eq!(networks(&fixture), ["taken"], "a local network is left alone");
}

#[tokio::test(start_paused = true)]
async fn failed_start_removes_only_the_networks_that_the_driver_lacks() {
    let fixture = Fixture::started(1).await;
    set_networks(&fixture, &[(1, "front"), (2, "back")]);
    // This task keeps both networks needed, without a running container.
    let prepared = with_desired(on_networks(1, &[1, 2]), TaskState::Ready);
    fixture.manager().assign(1, vec![prepared.clone()]);
    fixture.until_state(1, TaskState::Ready).await;
    let front = fixture.engine.networks().await.unwrap().into_iter().find(|found| found.name == "front").unwrap();
    let known = DriverNetwork::from(&model::testing::network("front"));
    let driver = DriverState { networks: [(front.id, known)].into(), ..DriverState::default() };
    let driver = tokio::sync::watch::Sender::new(Arc::new(driver));
    fixture.networks.standalone.follow(fixture.networks.desired.subscribe(), driver.subscribe());

    fixture.engine.faults().fail_next(EngineCall::Start, 1, EngineError::Rejected("any text".into()));
    fixture.manager().assign(1, vec![prepared.clone(), on_networks(2, &[1, 2])]);
    fixture.until("only `front` is left", |fixture| networks(fixture) == ["front"]).await;
    fixture.manager().assign(1, vec![prepared, on_networks(3, &[1, 2])]);
    fixture.until_state(3, TaskState::Running).await;
    assert_eq!(networks(&fixture).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn node_without_networking_runs_other_tasks() {
    let mut fixture = Fixture::new(1);
    let unavailable = tokio::sync::watch::Sender::new(Some("run the daemon as root".to_owned()));
    fixture.networks = Arc::new(NodeNetworks { unavailable, ..NodeNetworks::default() });
    fixture.start().await;
    set_networks(&fixture, &[(1, "front")]);
    // Model a task that is on a network only to publish ports: it has an attachment, but its spec requests no network.
    let mut published = on_networks(2, &[1]);
    published.spec = task(2, "web").spec;
    fixture.manager().assign(1, vec![on_networks(1, &[1]), published]);
    fixture.until_state(1, TaskState::Rejected).await;
    fixture.until_state(2, TaskState::Running).await;
    let err = fixture.manager().status(&common::task_id(1)).err;
    assert_eq!(err, "containers on this node cannot join swarm networks: run the daemon as root");
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn recreated_network_waits_only_if_attachable() {
    for attachable in [false, true] {
        let fixture = Fixture::started(1).await;
        set_networks(&fixture, &[(1, "front")]);
        let (old, new) = (on_networks(1, &[1]), on_networks(2, &[2]));
        fixture.manager().assign(1, vec![old.clone()]);
        fixture.until_state(1, TaskState::Running).await;
        let mut desired_networks = no_networks();
        put_network(&mut desired_networks, 2, "front", "10.0.2.0/24");
        for network in desired_networks.networks.values_mut() {
            Arc::make_mut(network).spec.attachable = attachable;
        }
        fixture.networks.desired.send_replace(Some(Arc::new(desired_networks)));
        fixture.manager().assign(1, vec![old.clone(), new.clone()]);
        if attachable {
            // Standalone containers find an attachable network by name, so the new network needs the exact name
            // `front`. Its task must wait until the old network is removed.
            let waits = |w: &Fixture| w.manager().status(&common::task_id(2)).err.contains("active endpoints");
            fixture.until("the new task waits", waits).await;
        } else {
            fixture.until_state(2, TaskState::Running).await;
            assert_eq!(networks(&fixture).len(), 2);
        }
        fixture.manager().assign(1, vec![with_desired(old, TaskState::Shutdown), new.clone()]);
        fixture.until_state(2, TaskState::Running).await;
        let is_new = |network: &NewNetwork| network.labels["com.swarmlite.network"] == id::<NetworkId>(2).to_string();
        fixture.until("only network 2 is left", |w| w.engine.created_networks().iter().all(is_new)).await;
    }
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn unremovable_network_forces_a_suffixed_name() {
    let fixture = Fixture::started(1).await;
    set_networks(&fixture, &[(1, "front")]);
    let old = on_networks(1, &[1]);
    fixture.manager().assign(1, vec![old.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    let miscounts = EngineError::Busy("error while removing network: network front has active endpoints".into());
    fixture.engine.faults().fail_next(EngineCall::NetworkRemove, 1000, miscounts);
    fixture.manager().assign(1, vec![with_desired(old, TaskState::Shutdown)]);
    fixture.until_state(1, TaskState::Shutdown).await;
    set_networks(&fixture, &[(2, "front")]);
    let new = on_networks(2, &[2]);
    fixture.manager().assign(1, vec![new.clone()]);
    fixture.until_state(2, TaskState::Running).await;
    let name = format!("front.{}", &new.attachments[0].network.as_str()[..6]);
    assert_eq!(networks(&fixture), ["front", &name]);
    assert_eq!(fixture.engine.created(&new.name()).unwrap().networks[0].network, name);
}

/// Returns a fixture in which task 1 still runs on network 1 (`front`), while the swarm has reused the name `front` for
/// network 2.
async fn with_front_recreated() -> (Fixture, Task) {
    let (fixture, old) = (Fixture::started(1).await, on_networks(1, &[1]));
    set_networks(&fixture, &[(1, "front")]);
    fixture.manager().assign(1, vec![old.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    set_networks(&fixture, &[(2, "front"), (3, "back")]);
    (fixture, old)
}

/// Returns the names of the engine networks that a task's container is attached to.
fn network_names(fixture: &Fixture, task: &Task) -> Vec<String> {
    fixture.engine.created(&task.name()).unwrap().networks.into_iter().map(|endpoint| endpoint.network).collect()
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn network_regains_its_name_after_cleanup() {
    let (fixture, old) = with_front_recreated().await;
    let (concurrent, later) = (on_networks(2, &[2]), on_networks(3, &[2]));
    fixture.manager().assign(1, vec![old, concurrent.clone()]);
    fixture.until_state(2, TaskState::Running).await;
    assert_ne!(network_names(&fixture, &concurrent), ["front"]);
    fixture.manager().assign(1, vec![]);
    fixture.until("no container is left", |w| w.engine.containers().is_empty()).await;
    fixture.until("no network is left", |w| networks(w).is_empty()).await;
    fixture.manager().assign(1, vec![later.clone()]);
    fixture.until_state(3, TaskState::Running).await;
    assert_eq!(network_names(&fixture, &later), ["front"]);
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn container_joins_recreated_network_after_restart() {
    let (mut fixture, old) = with_front_recreated().await;
    // List the recreated network second. A container joins its second network only when it starts, which here is after
    // the agent has restarted.
    let new = on_networks(2, &[3, 2]);
    fixture.manager().assign(1, vec![old.clone(), with_desired(new.clone(), TaskState::Ready)]);
    fixture.until_state(2, TaskState::Ready).await;
    fixture.stop().await;
    fixture.start().await;
    set_networks(&fixture, &[(2, "front"), (3, "back")]);
    fixture.manager().assign(1, vec![old, new.clone()]);
    fixture.until_state(2, TaskState::Running).await;
    let name = format!("front.{}", &new.attachments[1].network.as_str()[..6]);
    assert_eq!(network_names(&fixture, &new), ["back", name.as_str()]);
}

#[tokio::test(start_paused = true)]
async fn recreated_ingress_waits_for_the_old_one() {
    let fixture = Fixture::started(1).await;
    let (old, new) = (on_networks(1, &[1]), on_networks(2, &[2]));
    set_networks(&fixture, &[(1, "ingress")]);
    fixture.manager().assign(1, vec![old.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    set_networks(&fixture, &[(2, "ingress")]);
    fixture.manager().assign(1, vec![old.clone(), new.clone()]);
    let waits = |w: &Fixture| w.manager().status(&common::task_id(2)).err.contains("active endpoints");
    fixture.until("the new task waits", waits).await;
    assert_eq!(networks(&fixture), ["ingress"]);
    fixture.manager().assign(1, vec![with_desired(old, TaskState::Shutdown), new]);
    fixture.until_state(2, TaskState::Running).await;
    assert_eq!(networks(&fixture), ["ingress"]);
}

/// The settings of the task's service on network 1.
#[derive(Default)]
struct ServiceSetup {
    /// One entry for each of the service's other containers: whether it is ready.
    others: &'static [bool],
    shutdown_delay: Option<Duration>,
    published_port: Option<u16>,
    is_removed: bool,
}

/// Starts an agent and assigns it one task of this service. Returns the fixture and the task.
async fn assigned(service: ServiceSetup) -> (Fixture, Task) {
    let (fixture, task) = (Fixture::started(1).await, on_networks(1, &[1]));
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.0.1.0/24");
    for (number, is_ready) in (2..).zip(service.others) {
        put_container(&mut desired, &front, (1, number), "web", &format!("10.0.1.{}", number + 7), *is_ready);
    }
    put_service(&mut desired, &front, 1, "web", "10.0.1.2");
    // Make all records belong to the task's service.
    for endpoint in desired.endpoints.clone().values() {
        let record = model::EndpointRecord { service: task.service_id.clone(), ..endpoint.unpack() };
        desired.endpoints.insert(record.into());
    }
    let (_, mut record) = desired.services.pop_first().unwrap();
    Arc::make_mut(&mut record).service = task.service_id.clone();
    Arc::make_mut(&mut record).shutdown_delay = service.shutdown_delay;
    Arc::make_mut(&mut record).ports = service.published_port.map(model::testing::port).into_iter().collect();
    if !service.is_removed {
        desired.services.insert((front, task.service_id.clone()), record);
    }
    fixture.networks.desired.send_replace(Some(Arc::new(desired)));
    fixture.manager().assign(1, vec![task.clone()]);
    (fixture, task)
}

/// Waits until the task is in this state, and returns the elapsed time.
async fn time_until(fixture: &Fixture, state: TaskState) -> Duration {
    let started_at = Instant::now();
    fixture.until_state(1, state).await;
    started_at.elapsed()
}

// Promise: rollout-stop
#[tokio::test(start_paused = true)]
async fn shutdown_delay_applies_only_with_ready_peers() {
    let (default, second) = (limits::SHUTDOWN_DELAY_DEFAULT, Duration::from_secs(1));
    let with_others = |others| ServiceSetup { others, ..ServiceSetup::default() };
    let with_delay = |shutdown_delay| ServiceSetup { shutdown_delay: Some(shutdown_delay), ..with_others(&[true]) };
    for desired in [TaskState::Shutdown, TaskState::Remove] {
        for (case, service, delay) in [
            ("others are ready", with_others(&[false, true]), default),
            ("the service sets a delay", with_delay(second * 5), second * 5),
            ("the service disables the delay", with_delay(Duration::ZERO), Duration::ZERO),
            ("no other task", with_others(&[]), Duration::ZERO),
            ("no other is ready", with_others(&[false, false]), Duration::ZERO),
            ("the service was removed", ServiceSetup { is_removed: true, ..with_others(&[true]) }, Duration::ZERO),
        ] {
            let (fixture, task) = assigned(service).await;
            fixture.until_state(1, TaskState::Running).await;
            fixture.manager().assign(1, vec![with_desired(task, desired)]);
            let took = time_until(&fixture, TaskState::Shutdown).await;
            assert!(took >= delay && took < delay + second / 4, "{case}: {took:?}");
        }
    }
}

// Promise: rollout-stop
#[tokio::test(start_paused = true)]
async fn draining_ends_when_quiet_or_after_two_seconds() {
    for (traffic_ms, at_least, at_most) in [(0, 500, 650), (800, 1250, 1500), (60_000, 2000, 2150)] {
        let (fixture, task) = assigned(ServiceSetup { others: &[true], ..ServiceSetup::default() }).await;
        fixture.engine.set_sockets(Sockets { listens: true, ..Sockets::default() });
        fixture.until_state(1, TaskState::Running).await;
        fixture.manager().assign(1, vec![with_desired(task, TaskState::Shutdown)]);
        let started_at = Instant::now();
        let traffic = async {
            for accepted in 1..=traffic_ms / 100 {
                tokio::time::sleep(Duration::from_millis(100)).await;
                fixture.engine.set_sockets(Sockets { listens: true, accepted, ..Sockets::default() });
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = fixture.until_state(1, TaskState::Shutdown) => {}
            () = traffic => {}
        }
        let took = started_at.elapsed().as_millis();
        assert!((at_least..at_most).contains(&took), "connections arrive for {traffic_ms} ms: {took} ms");
    }
}

// Promise: rollout-requests
#[tokio::test(start_paused = true)]
async fn stop_waits_for_the_requests_of_proxies() {
    let (local, remote, outside) = ("169.254.83.83", "192.0.2.77", "198.51.100.1");
    for (case, client, open_ms, shutdown_delay, expected_ms) in [
        ("a proxy on this node", local, 3000, None, 3000),
        ("a proxy on another node", remote, 3000, None, 3000),
        ("a request outlasts the grace period", remote, 60_000, None, 10_000),
        ("a client of a published port", outside, 60_000, None, 0),
        ("draining is off", local, 60_000, Some(Duration::ZERO), 0),
    ] {
        let (fixture, task) = assigned(ServiceSetup { shutdown_delay, ..ServiceSetup::default() }).await;
        fixture.networks.desired.send_modify(|desired| {
            let desired = Arc::make_mut(desired.as_mut().unwrap());
            desired.services.values_mut().for_each(|service| Arc::make_mut(service).has_routes = true);
            network::testing::put_nodes(desired, &task.attachments[0].network, [remote]);
        });
        fixture.engine.set_sockets(Sockets { listens: true, accepted: 1, clients: [client.parse().unwrap()].into() });
        fixture.until_state(1, TaskState::Running).await;
        fixture.manager().assign(1, vec![with_desired(task, TaskState::Shutdown)]);
        let request = async {
            tokio::time::sleep(Duration::from_millis(open_ms)).await;
            fixture.engine.set_sockets(Sockets { listens: true, accepted: 1, ..Sockets::default() });
            std::future::pending::<Duration>().await
        };
        let took = tokio::select! {
            biased;
            took = time_until(&fixture, TaskState::Shutdown) => took,
            never = request => never,
        };
        assert!((expected_ms..expected_ms + 350).contains(&took.as_millis()), "{case}: {took:?}");
    }
}

// Promise: rollout-start
#[tokio::test(start_paused = true)]
async fn task_is_running_once_listening_or_timed_out() {
    for (case, published_port, listens_after, at_least, at_most) in [
        ("it listens soon", None, Some(300), 300, 500),
        ("it never listens", None, None, 1000, 1200),
        ("its port is published, and it listens late", Some(8080), Some(3000), 3000, 3200),
        ("its port is published, but it never listens", Some(8080), None, 5000, 5200),
    ] {
        let (fixture, _) = assigned(ServiceSetup { published_port, ..ServiceSetup::default() }).await;
        fixture.engine.set_sockets(Sockets::default());
        fixture.until_state(1, TaskState::Starting).await;
        let started_at = Instant::now();
        let listens = async {
            if let Some(after) = listens_after {
                tokio::time::sleep(Duration::from_millis(after)).await;
                fixture.engine.set_sockets(Sockets { listens: true, ..Sockets::default() });
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = fixture.until_state(1, TaskState::Running) => {}
            () = listens => {}
        }
        let took = started_at.elapsed().as_millis();
        assert!((at_least..at_most).contains(&took), "{case}: {took} ms");
    }
}

// Promise: route-health
#[tokio::test(start_paused = true)]
async fn listeners_are_reported_once_the_service_has_routes() {
    let listening = |port: u16| model::Listeners { ports: [port].into(), ..Default::default() };
    let (fixture, task) = assigned(ServiceSetup::default()).await;
    fixture.engine.set_listeners(listening(3000));
    fixture.until_state(1, TaskState::Running).await;
    assert_eq!(fixture.manager().status(&task.id).listeners, None);
    fixture.networks.desired.send_modify(|desired| {
        let services = Arc::make_mut(desired.as_mut().unwrap()).services.values_mut();
        services.for_each(|service| Arc::make_mut(service).has_routes = true);
    });
    for port in [3000, 80] {
        fixture.engine.set_listeners(listening(port));
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert_eq!(fixture.manager().status(&task.id).listeners, Some(Box::new(listening(port))));
    }
    let reports = fixture.manager().state.lock().statuses.len();
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert_eq!(fixture.manager().state.lock().statuses.len(), reports, "unchanged listeners are not reported again");
}

// Promise: route-health
#[tokio::test(start_paused = true)]
async fn proxy_error_is_reported_immediately() {
    let fixture = Fixture::started(1).await;
    for (error, is_port_published) in [(Some("port 80 is in use"), false), (Some("published"), true), (None, false)] {
        let reported = error.map(|message| ProxyError { message: message.to_owned(), is_port_published });
        fixture.networks.proxy_error.send_replace(reported);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let sent = fixture.manager().state.lock().descriptions.last().unwrap().clone();
        assert_eq!((sent.proxy_error.as_deref(), sent.is_proxy_port_published), (error, is_port_published));
    }
}

// Promise: network-growth
#[tokio::test(start_paused = true)]
async fn added_ingress_subnet_gets_its_own_engine_network() {
    let fixture = Fixture::started(1).await;
    let published = |n, address: &str| {
        let attachment = Attachment { network: id(1), addresses: vec![address.parse().unwrap()], aliases: Vec::new() };
        Task { attachments: vec![attachment], ..task(n, "web") }
    };
    let (first, second) = (published(1, "10.0.1.7/24"), published(2, "10.255.252.7/22"));
    set_networks(&fixture, &[(1, "ingress")]);
    fixture.manager().assign(1, vec![first.clone()]);
    fixture.until_state(1, TaskState::Running).await;

    let mut grown = no_networks();
    put_network(&mut grown, 1, "ingress", "10.0.1.0/24 10.255.252.0/22");
    fixture.networks.desired.send_replace(Some(Arc::new(grown)));
    fixture.manager().assign(1, vec![first.clone(), second.clone(), published(3, "10.0.1.8/24")]);
    fixture.until_state(2, TaskState::Running).await;
    fixture.until_state(3, TaskState::Running).await;
    let subnets = |network: NewNetwork| (network.name, network.subnets.iter().map(|s| s.0.to_string()).collect());
    let mut created: Vec<(String, String)> = fixture.engine.created_networks().into_iter().map(subnets).collect();
    created.sort();
    assert_eq!(created, [("ingress".into(), "10.0.1.0/24".into()), ("ingress.2".into(), "10.255.252.0/22".into())]);
    let network_of = |task: &Task| fixture.engine.created(&task.name()).unwrap().networks[0].network.clone();
    assert_eq!([network_of(&first), network_of(&second)], ["ingress", "ingress.2"]);
}
