//! Tasks on networks of the swarm, with the embedded engine.

use crate::common::{self, World, task, wanted};
use engine::embedded::Call;
use engine::{EngineError, Networks as _, NewNetwork, Sockets};
use model::{Attachment, NetworkId, NetworkRequest, NetworkTarget, Task, TaskState, limits};
use network::testing::{id, nothing, put_container, put_network, put_service};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::{NodeNetworks, remove_everything};
use tokio::time::Instant;

/// A task on the networks with these numbers, at their seventh addresses.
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

fn tell(world: &World, networks: &[(usize, &str)]) {
    let mut wanted = nothing();
    for (number, name) in networks {
        put_network(&mut wanted, *number, name, &format!("10.0.{number}.0/24"));
    }
    world.networks.wanted.send_replace(Some(Arc::new(wanted)));
}

fn networks(world: &World) -> Vec<String> {
    world.engine.made_networks().into_iter().map(|network| network.name).collect()
}

#[tokio::test(start_paused = true)]
async fn a_task_has_its_networks_before_its_container_and_they_go_after_it() {
    let mut world = World::started(1).await;
    let task = on_networks(1, &[1, 2]);
    world.manager().assign(1, vec![task.clone()]);
    world.until_state(1, TaskState::Preparing).await;
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    assert_eq!(world.engine.containers(), [], "nobody has told of its networks");
    tell(&world, &[(1, "front"), (2, "back")]);
    world.until_state(1, TaskState::Running).await;

    let made = world.engine.made_networks();
    let front = made.iter().find(|network| network.name == "front").unwrap();
    assert_eq!((made.len(), front.driver.as_str()), (2, "swarmlite"));
    assert_eq!(front.subnets, [("10.0.1.0/24".parse().unwrap(), "10.0.1.1".parse().unwrap())]);
    assert_eq!(front.labels["com.swarmlite.network"], task.attachments[0].network.to_string());
    let container = world.engine.created(&task.name()).unwrap();
    let places: Vec<_> = container.networks.iter().map(|p| (p.network.as_str(), p.addresses[0].to_string())).collect();
    assert_eq!(places, [("front", "10.0.1.7".to_owned()), ("back", "10.0.2.7".to_owned())]);
    assert_eq!(container.spec.dns.unwrap().nameservers, ["10.0.1.1"]);

    // One of them is still needed.
    world.manager().assign(1, vec![wanted(task, TaskState::Shutdown), on_networks(2, &[2])]);
    world.until_state(2, TaskState::Running).await;
    world.until("only that one is left", |world| networks(world) == ["back"]).await;
    world.stop().await;
    remove_everything(&world.config, &world.seams, &world.engine).await.unwrap();
    assert_eq!(networks(&world), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_network_that_cannot_be_made_fails_the_task_and_says_why() {
    let mut world = World::new(1);
    let plain = NewNetwork { name: "taken".into(), ..NewNetwork::default() };
    world.engine.network_create(&plain).await.unwrap();
    world.start().await;
    tell(&world, &[(1, "taken"), (2, "odd")]);
    let odd = EngineError::Refused("plugin \"swarmlite\" not found".into());
    world.engine.faults().fail_next(Call::NetworkCreate, 1, odd);
    world.manager().assign(1, vec![on_networks(1, &[1]), on_networks(2, &[2])]);
    for (n, says) in [
        (1, "the engine of this node has a network taken of its own: remove it there with `docker network rm taken`"),
        (2, "the engine of this node cannot make the network odd: plugin \"swarmlite\" not found"),
    ] {
        world.until_state(n, TaskState::Rejected).await;
        let err = world.manager().status(&common::task_id(n)).err;
        assert!(err.starts_with(says), "{err}");
    }
    world.stop().await;
    assert_eq!(networks(&world), ["taken"], "what is not the swarm's is left alone");
}

#[tokio::test(start_paused = true)]
async fn a_node_without_networks_runs_other_tasks() {
    let mut world = World::new(1);
    let unavailable = Some("run the daemon as root".to_owned());
    world.networks = Arc::new(NodeNetworks { unavailable, ..NodeNetworks::default() });
    world.start().await;
    tell(&world, &[(1, "front")]);
    // It is on a network because of its published ports alone.
    let mut published = on_networks(2, &[1]);
    published.spec = task(2, "web").spec;
    world.manager().assign(1, vec![on_networks(1, &[1]), published]);
    world.until_state(1, TaskState::Rejected).await;
    world.until_state(2, TaskState::Running).await;
    let err = world.manager().status(&common::task_id(1)).err;
    assert_eq!(err, "containers on this node cannot be on networks of the swarm: run the daemon as root");
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn a_network_that_was_made_anew_does_not_wait_for_the_containers_on_the_old_one() {
    for attachable in [false, true] {
        let world = World::started(1).await;
        tell(&world, &[(1, "front")]);
        let (old, new) = (on_networks(1, &[1]), on_networks(2, &[2]));
        world.manager().assign(1, vec![old.clone()]);
        world.until_state(1, TaskState::Running).await;
        let mut wanted_networks = nothing();
        put_network(&mut wanted_networks, 2, "front", "10.0.2.0/24");
        for network in wanted_networks.networks.values_mut() {
            Arc::make_mut(network).spec.attachable = attachable;
        }
        world.networks.wanted.send_replace(Some(Arc::new(wanted_networks)));
        world.manager().assign(1, vec![old.clone(), new.clone()]);
        if attachable {
            // Plain containers find it by its name, and the engine has one of a name.
            let waits = |w: &World| w.manager().status(&common::task_id(2)).err.contains("active endpoints");
            world.until("the new task waits", waits).await;
        } else {
            world.until_state(2, TaskState::Running).await;
            assert_eq!(networks(&world).len(), 2);
        }
        world.manager().assign(1, vec![wanted(old, TaskState::Shutdown), new.clone()]);
        world.until_state(2, TaskState::Running).await;
        let is_new = |network: &NewNetwork| network.labels["com.swarmlite.network"] == id::<NetworkId>(2).to_string();
        world.until("only the new one is left", |w| w.engine.made_networks().iter().all(is_new)).await;
    }
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn an_engine_that_never_forgets_a_network_has_the_new_one_under_another_name() {
    let world = World::started(1).await;
    tell(&world, &[(1, "front")]);
    let old = on_networks(1, &[1]);
    world.manager().assign(1, vec![old.clone()]);
    world.until_state(1, TaskState::Running).await;
    let miscounts = EngineError::Busy("error while removing network: network front has active endpoints".into());
    world.engine.faults().fail_next(Call::NetworkRemove, 1000, miscounts);
    world.manager().assign(1, vec![wanted(old, TaskState::Shutdown)]);
    world.until_state(1, TaskState::Shutdown).await;
    tell(&world, &[(2, "front")]);
    let new = on_networks(2, &[2]);
    world.manager().assign(1, vec![new.clone()]);
    world.until_state(2, TaskState::Running).await;
    let name = format!("front.{}", &new.attachments[0].network.as_str()[..6]);
    assert_eq!(networks(&world), ["front", &name]);
    assert_eq!(world.engine.created(&new.name()).unwrap().networks[0].network, name);
}

/// A node on which the task 1 runs on the network 1, while the swarm has given its name `front` to the network 2.
async fn with_front_made_anew() -> (World, Task) {
    let (world, old) = (World::started(1).await, on_networks(1, &[1]));
    tell(&world, &[(1, "front")]);
    world.manager().assign(1, vec![old.clone()]);
    world.until_state(1, TaskState::Running).await;
    tell(&world, &[(2, "front"), (3, "back")]);
    (world, old)
}

/// What the engine calls the networks that a task's container is on.
fn places(world: &World, task: &Task) -> Vec<String> {
    world.engine.created(&task.name()).unwrap().networks.into_iter().map(|place| place.network).collect()
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn a_network_that_had_another_name_on_the_engine_is_joined_when_it_has_its_own_again() {
    let (world, old) = with_front_made_anew().await;
    let (beside, later) = (on_networks(2, &[2]), on_networks(3, &[2]));
    world.manager().assign(1, vec![old, beside.clone()]);
    world.until_state(2, TaskState::Running).await;
    assert_ne!(places(&world, &beside), ["front"]);
    world.manager().assign(1, vec![]);
    world.until("no container is left", |w| w.engine.containers().is_empty()).await;
    world.until("no network is left", |w| networks(w).is_empty()).await;
    world.manager().assign(1, vec![later.clone()]);
    world.until_state(3, TaskState::Running).await;
    assert_eq!(places(&world, &later), ["front"]);
}

// Promise: network-anew
#[tokio::test(start_paused = true)]
async fn a_container_that_was_created_before_a_restart_joins_the_new_network_and_not_the_old_one() {
    let (mut world, old) = with_front_made_anew().await;
    // It is given its second network when it is started.
    let new = on_networks(2, &[3, 2]);
    world.manager().assign(1, vec![old.clone(), wanted(new.clone(), TaskState::Ready)]);
    world.until_state(2, TaskState::Ready).await;
    world.stop().await;
    world.start().await;
    tell(&world, &[(2, "front"), (3, "back")]);
    world.manager().assign(1, vec![old, new.clone()]);
    world.until_state(2, TaskState::Running).await;
    let name = format!("front.{}", &new.attachments[1].network.as_str()[..6]);
    assert_eq!(places(&world, &new), ["back", name.as_str()]);
}

#[tokio::test(start_paused = true)]
async fn an_ingress_network_that_was_made_anew_never_stands_beside_the_old_one() {
    let world = World::started(1).await;
    let (old, new) = (on_networks(1, &[1]), on_networks(2, &[2]));
    tell(&world, &[(1, "ingress")]);
    world.manager().assign(1, vec![old.clone()]);
    world.until_state(1, TaskState::Running).await;
    tell(&world, &[(2, "ingress")]);
    world.manager().assign(1, vec![old.clone(), new.clone()]);
    let waits = |w: &World| w.manager().status(&common::task_id(2)).err.contains("active endpoints");
    world.until("the new task waits", waits).await;
    assert_eq!(networks(&world), ["ingress"]);
    world.manager().assign(1, vec![wanted(old, TaskState::Shutdown), new]);
    world.until_state(2, TaskState::Running).await;
    assert_eq!(networks(&world), ["ingress"]);
}

/// What is told of a task's service on the network 1.
#[derive(Default)]
struct Service {
    /// Its other containers, each ready or not.
    others: &'static [bool],
    shutdown_delay: Option<Duration>,
    published_port: Option<u16>,
    is_removed: bool,
}

/// A node on which a task of such a service is to run.
async fn assigned(service: Service) -> (World, Task) {
    let (world, task) = (World::started(1).await, on_networks(1, &[1]));
    let mut wanted = nothing();
    let front = put_network(&mut wanted, 1, "front", "10.0.1.0/24");
    for (number, is_ready) in (2..).zip(service.others) {
        put_container(&mut wanted, &front, (1, number), "web", &format!("10.0.1.{}", number + 7), *is_ready);
    }
    put_service(&mut wanted, &front, 1, "web", "10.0.1.2");
    // All of it is of the task's service.
    for endpoint in wanted.endpoints.values_mut() {
        Arc::make_mut(endpoint).service = task.service_id.clone();
    }
    let (_, mut record) = wanted.services.pop_first().unwrap();
    Arc::make_mut(&mut record).service = task.service_id.clone();
    Arc::make_mut(&mut record).shutdown_delay = service.shutdown_delay;
    Arc::make_mut(&mut record).ports = service.published_port.map(model::testing::port).into_iter().collect();
    if !service.is_removed {
        wanted.services.insert((front, task.service_id.clone()), record);
    }
    world.networks.wanted.send_replace(Some(Arc::new(wanted)));
    world.manager().assign(1, vec![task.clone()]);
    (world, task)
}

/// The time until the task is in this state.
async fn until(world: &World, state: TaskState) -> Duration {
    let from = Instant::now();
    world.until_state(1, state).await;
    from.elapsed()
}

// Promise: rollout-stop
#[tokio::test(start_paused = true)]
async fn a_task_stops_when_the_balancers_have_forgotten_it_and_at_once_when_nobody_takes_its_place() {
    let (default, second) = (limits::SHUTDOWN_DELAY_DEFAULT, Duration::from_secs(1));
    let of = |others| Service { others, ..Service::default() };
    let takes = |shutdown_delay| Service { shutdown_delay: Some(shutdown_delay), ..of(&[true]) };
    for desired in [TaskState::Shutdown, TaskState::Remove] {
        for (what, service, delay) in [
            ("others are ready", of(&[false, true]), default),
            ("the service says how long", takes(second * 5), second * 5),
            ("the service says not at all", takes(Duration::ZERO), Duration::ZERO),
            ("it is the last one", of(&[]), Duration::ZERO),
            ("no other is ready", of(&[false, false]), Duration::ZERO),
            ("the service was removed", Service { is_removed: true, ..of(&[true]) }, Duration::ZERO),
        ] {
            let (world, task) = assigned(service).await;
            world.until_state(1, TaskState::Running).await;
            world.manager().assign(1, vec![wanted(task, desired)]);
            let took = until(&world, TaskState::Shutdown).await;
            assert!(took >= delay && took < delay + second / 4, "{what}: {took:?}");
        }
    }
}

// Promise: rollout-stop
#[tokio::test(start_paused = true)]
async fn a_task_that_is_still_sought_goes_on_until_it_is_not_or_for_two_seconds() {
    for (comes_for, at_least, at_most) in [(0, 500, 650), (800, 1250, 1500), (60_000, 2000, 2150)] {
        let (world, task) = assigned(Service { others: &[true], ..Service::default() }).await;
        world.engine.set_sockets(Sockets { listens: true, accepted: 0 });
        world.until_state(1, TaskState::Running).await;
        world.manager().assign(1, vec![wanted(task, TaskState::Shutdown)]);
        let from = Instant::now();
        let comes = async {
            for accepted in 1..=comes_for / 100 {
                tokio::time::sleep(Duration::from_millis(100)).await;
                world.engine.set_sockets(Sockets { listens: true, accepted });
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = world.until_state(1, TaskState::Shutdown) => {}
            () = comes => {}
        }
        let took = from.elapsed().as_millis();
        assert!((at_least..at_most).contains(&took), "connections come for {comes_for} ms: {took} ms");
    }
}

// Promise: rollout-start
#[tokio::test(start_paused = true)]
async fn a_task_runs_when_it_listens_and_one_that_never_does_is_not_waited_for_long() {
    for (what, published_port, listens_after, at_least, at_most) in [
        ("it listens soon", None, Some(300), 300, 500),
        ("it never listens", None, None, 1000, 1200),
        ("it takes long, and will listen", Some(8080), Some(3000), 3000, 3200),
        ("its port is published, and nobody is there", Some(8080), None, 5000, 5200),
    ] {
        let (world, _) = assigned(Service { published_port, ..Service::default() }).await;
        world.engine.set_sockets(Sockets::default());
        world.until_state(1, TaskState::Starting).await;
        let from = Instant::now();
        let listens = async {
            if let Some(after) = listens_after {
                tokio::time::sleep(Duration::from_millis(after)).await;
                world.engine.set_sockets(Sockets { listens: true, accepted: 0 });
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = world.until_state(1, TaskState::Running) => {}
            () = listens => {}
        }
        let took = from.elapsed().as_millis();
        assert!((at_least..at_most).contains(&took), "{what}: {took} ms");
    }
}

// Promise: route-health
#[tokio::test(start_paused = true)]
async fn listeners_are_reported_once_the_service_has_routes() {
    let listening = |port: u16| model::Listeners { ports: [port].into(), ..Default::default() };
    let (world, task) = assigned(Service::default()).await;
    world.engine.set_listeners(listening(3000));
    world.until_state(1, TaskState::Running).await;
    assert_eq!(world.manager().status(&task.id).listeners, None);
    world.networks.wanted.send_modify(|wanted| {
        let services = Arc::make_mut(wanted.as_mut().unwrap()).services.values_mut();
        services.for_each(|service| Arc::make_mut(service).has_routes = true);
    });
    for port in [3000, 80] {
        world.engine.set_listeners(listening(port));
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert_eq!(world.manager().status(&task.id).listeners, Some(Box::new(listening(port))));
    }
    let reports = world.manager().told.lock().statuses.len();
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert_eq!(world.manager().told.lock().statuses.len(), reports, "unchanged listeners are not reported again");
}

// Promise: route-health
#[tokio::test(start_paused = true)]
async fn proxy_error_is_reported_immediately() {
    let world = World::started(1).await;
    for error in [Some("port 80 is in use".to_owned()), None] {
        world.networks.proxy_error.send_replace(error.clone());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(world.manager().told.lock().descriptions.last().unwrap().proxy_error, error);
    }
}

// Promise: network-growth
#[tokio::test(start_paused = true)]
async fn added_ingress_subnet_gets_its_own_engine_network() {
    let world = World::started(1).await;
    let published = |n, address: &str| {
        let attachment = Attachment { network: id(1), addresses: vec![address.parse().unwrap()], aliases: Vec::new() };
        Task { attachments: vec![attachment], ..task(n, "web") }
    };
    let (first, second) = (published(1, "10.0.1.7/24"), published(2, "10.255.252.7/22"));
    tell(&world, &[(1, "ingress")]);
    world.manager().assign(1, vec![first.clone()]);
    world.until_state(1, TaskState::Running).await;

    let mut grown = nothing();
    put_network(&mut grown, 1, "ingress", "10.0.1.0/24 10.255.252.0/22");
    world.networks.wanted.send_replace(Some(Arc::new(grown)));
    world.manager().assign(1, vec![first.clone(), second.clone(), published(3, "10.0.1.8/24")]);
    world.until_state(2, TaskState::Running).await;
    world.until_state(3, TaskState::Running).await;
    let subnets = |network: NewNetwork| (network.name, network.subnets.iter().map(|s| s.0.to_string()).collect());
    let mut made: Vec<(String, String)> = world.engine.made_networks().into_iter().map(subnets).collect();
    made.sort();
    assert_eq!(made, [("ingress".into(), "10.0.1.0/24".into()), ("ingress.2".into(), "10.255.252.0/22".into())]);
    let network_of = |task: &Task| world.engine.created(&task.name()).unwrap().networks[0].network.clone();
    assert_eq!([network_of(&first), network_of(&second)], ["ingress", "ingress.2"]);
}
