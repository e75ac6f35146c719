//! Networks of services: what is given to services and tasks, when, and what a change of them does.

use crate::common::{SECOND, World};
use model::*;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::sync::Arc;
use swarmlite_control::why;

/// A network with this subnet.
fn network(world: &mut World, name: &str, subnet: &str) -> NetworkId {
    let subnet: ipnet::IpNet = subnet.parse().unwrap();
    let given = Subnet { subnet, range: None, gateway: subnet.hosts().next().unwrap(), reserved: Vec::new() };
    let mut network = Network { id: world.id().parse().unwrap(), subnets: vec![given], ..testing::network(name) };
    network.spec.ingress = name == "ingress";
    let id = network.id.clone();
    world.must(|t| _ = t.create(network));
    id
}

/// Tasks that are on these networks.
fn on(networks: &[&NetworkId]) -> TaskSpec {
    let request = |id: &&NetworkId| request(id, &[]);
    TaskSpec { networks: networks.iter().map(request).collect(), ..TaskSpec::default() }
}

fn request(id: &NetworkId, aliases: &[&str]) -> NetworkRequest {
    let aliases = aliases.iter().map(|a| (*a).to_owned()).collect();
    NetworkRequest { network: NetworkTarget::Swarm(id.clone()), aliases, options: Default::default() }
}

fn mesh_port(target_port: u16, published_port: u16) -> PortConfig {
    let (protocol, mode) = (Protocol::Tcp, PublishMode::Ingress);
    PortConfig { name: String::new(), protocol, target_port, published_port, mode, host_ips: Vec::new() }
}

fn publish(ports: &[(u16, u16)]) -> Option<EndpointSpec> {
    let ports = ports.iter().map(|(target, published)| mesh_port(*target, *published)).collect();
    Some(EndpointSpec { mode: EndpointMode::Vip, ports })
}

fn virtual_addresses(world: &World, id: &ServiceId) -> Vec<String> {
    world.service(id).endpoint.addresses.iter().map(|a| a.address.to_string()).collect()
}

fn addresses(task: &Task) -> Vec<String> {
    task.attachments.iter().flat_map(|a| &a.addresses).map(ToString::to_string).collect()
}

fn all_addresses(world: &World, id: &ServiceId) -> Vec<String> {
    world.running(id).iter().flat_map(|t| addresses(t)).collect()
}

fn published(world: &World, id: &ServiceId) -> Vec<u16> {
    world.service(id).endpoint.ports.iter().map(|p| p.published_port).collect()
}

#[test]
fn a_service_gets_its_address_and_then_its_tasks_theirs_in_one_commit() {
    let mut world = World::with_nodes(2);
    let (a, b) = (network(&mut world, "a", "10.0.5.0/24"), network(&mut world, "b", "10.0.6.0/24"));
    let web = world.create_service("web", 1, on(&[&a, &b]));
    world.control();
    assert_eq!(world.commits, 1);
    assert_eq!(virtual_addresses(&world, &web), ["10.0.5.2/24", "10.0.6.2/24"]);
    assert_eq!(addresses(&world.tasks(&web)[0]), ["10.0.5.3/24", "10.0.6.3/24"]);
    let plain = world.create_service("plain", 1, TaskSpec::default());
    world.run();
    assert_eq!((virtual_addresses(&world, &plain), all_addresses(&world, &plain)), (vec![], vec![]));
    let named = EndpointSpec { mode: EndpointMode::DnsRr, ports: Vec::new() };
    let named = world.create_service_with("named", 1, on(&[&a]), |s| s.endpoint = Some(named));
    world.run();
    assert_eq!(
        (virtual_addresses(&world, &named), all_addresses(&world, &named)),
        (vec![], vec!["10.0.5.4/24".into()])
    );
    assert!(world.plan().is_empty());
}

#[test]
fn a_task_without_an_address_waits_and_says_so_until_one_is_free() {
    let mut world = World::with_nodes(3);
    // Besides the gateway there are five addresses: the service's, and those of four tasks.
    let small = network(&mut world, "small", "10.0.5.0/29");
    let web = world.create_service("web", 6, on(&[&small]));
    world.run();
    let waiting: Vec<Arc<Task>> = world.wanted(&web).into_iter().filter(|t| t.node_id.is_none()).collect();
    let words = "no address left on network small (10.0.5.0/29): remove tasks or services from it, or use a network with a larger subnet";
    assert_eq!((world.running(&web).len(), waiting.len()), (4, 2));
    assert!(waiting.iter().all(|t| t.status.err == words), "{waiting:#?}");
    let snapshot = world.snapshot();
    assert_eq!(why::task(&snapshot, &waiting[0], world.now).unwrap().tasks[0].line, words);
    let late = world.create_service("late", 1, on(&[&small]));
    world.run();
    assert_eq!(world.tasks(&late)[0].status.err, words);
    world.remove_service(&web);
    world.run();
    assert_eq!((world.running(&late).len(), virtual_addresses(&world, &late).len()), (1, 1));
}

#[test]
fn an_update_comes_through_on_a_network_that_is_full() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = World::with_nodes(3);
        let small = network(&mut world, "small", "10.0.5.0/29");
        let config = UpdateConfig { order, monitor: Some(SECOND), ..UpdateConfig::default() };
        let web = world.create_service_with("web", 4, on(&[&small]), |s| s.update = Some(config));
        world.run();
        world.set_image(&web, "new");
        world.run_for(SECOND * 600);
        assert_eq!(world.images(&web), ["new"; 4], "{order:?}");
    }
}

#[test]
fn other_networks_and_aliases_replace_tasks() {
    let mut world = World::with_nodes(2);
    let (a, b) = (network(&mut world, "a", "10.0.5.0/24"), network(&mut world, "b", "10.0.6.0/24"));
    let web = world.create_service("web", 2, on(&[&a]));
    world.run();
    let mut before: BTreeSet<TaskId> = BTreeSet::new();
    for networks in [vec![request(&a, &["x"])], vec![request(&a, &["x"]), request(&b, &[])], vec![request(&b, &[])]] {
        before.extend(world.tasks(&web).iter().map(|t| t.id.clone()));
        world.change_service(&web, |s| Arc::make_mut(&mut s.task).networks.clone_from(&networks));
        world.run_for(SECOND * 60);
        assert!(world.running(&web).iter().all(|t| !before.contains(&t.id) && t.attachments.len() == networks.len()));
        assert_eq!(virtual_addresses(&world, &web).len(), networks.len());
    }
    assert_eq!(world.snapshot().users_of(&(&a).into()).count(), 0, "nobody is on the network any more");
}

#[test]
fn published_ports_are_given_once_and_change_without_new_tasks() {
    let mut world = World::with_nodes(2);
    let ingress = network(&mut world, "ingress", "10.0.0.0/24");
    let a = network(&mut world, "a", "10.0.5.0/24");
    let web = world.create_service("web", 2, on(&[&a]));
    world.run();
    let before = world.running(&web);
    world.change_service(&web, |s| s.endpoint = publish(&[(80, 8080), (81, 0)]));
    world.run_for(SECOND * 60);
    let now = world.running(&web);
    assert!(now.iter().all(|t| t.attachments[0].network == ingress && before.iter().all(|b| b.id != t.id)));
    assert_eq!(virtual_addresses(&world, &web)[0], "10.0.0.2/24");
    assert_eq!(published(&world, &web), [8080, 30000]);
    for (ports, given) in [
        (vec![(81, 0), (80, 9090)], vec![30000, 9090]),
        (vec![(82, 30000), (81, 0)], vec![30000, 30001]),
        (vec![], vec![]),
    ] {
        world.change_service(&web, |s| s.endpoint = publish(&ports));
        world.run_for(SECOND * 60);
        assert_eq!(published(&world, &web), given);
        assert_eq!(world.running(&web), now, "who is on the ingress network stays");
    }
}

#[test]
fn no_task_has_the_address_of_a_node_on_the_ingress_network() {
    let mut world = World::with_nodes(2);
    network(&mut world, "ingress", "10.0.0.0/24");
    let mut node = Node::clone(world.snapshot().nodes().next().unwrap());
    node.status.addr = "10.0.0.3".into();
    world.must(|t| _ = t.update(node));
    let web = world.create_service_with("web", 1, TaskSpec::default(), |s| s.endpoint = publish(&[(80, 8080)]));
    world.run();
    assert_eq!(
        (&virtual_addresses(&world, &web)[..], &all_addresses(&world, &web)[..]),
        (&["10.0.0.2/24".into()][..], &["10.0.0.4/24".into()][..])
    );
}

#[test]
fn of_two_services_that_name_one_port_the_second_has_it_when_the_first_is_gone() {
    let mut world = World::with_nodes(1);
    network(&mut world, "ingress", "10.0.0.0/24");
    let [first, second] =
        ["a", "b"].map(|name| world.create_service_with(name, 1, on(&[]), |s| s.endpoint = publish(&[(80, 8080)])));
    world.run();
    let [has, lacks] = if published(&world, &first).is_empty() { [second, first] } else { [first, second] };
    assert_eq!((published(&world, &has), published(&world, &lacks)), (vec![8080], vec![]));
    assert_eq!((world.running(&has).len(), world.running(&lacks).len()), (1, 1));
    let snapshot = world.snapshot();
    let why = why::service(&snapshot, snapshot.service(&lacks).unwrap(), world.now);
    assert!(why.lines.contains(&"port 8080 is not published yet: another service has it".to_owned()), "{why:#?}");
    world.remove_service(&has);
    world.run_for(SECOND * 11);
    assert_eq!(published(&world, &lacks), [8080]);
}

/// What happens to a few services on one small network.
#[derive(Debug, Clone)]
enum Step {
    Scale(usize, u64),
    Update(usize),
    Fail(usize),
    Remove(usize),
    Pass(u64),
    Lead,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..3_usize, 0..9_u64).prop_map(|(s, n)| Step::Scale(s, n)),
        2 => (0..3_usize).prop_map(Step::Update),
        2 => (0..30_usize).prop_map(Step::Fail),
        1 => (0..3_usize).prop_map(Step::Remove),
        3 => (0..20_u64).prop_map(Step::Pass),
        1 => Just(Step::Lead),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// The world looks at every commit (S32); here, that whoever runs has an address, and whoever waits has none.
    // Promise: S32
    #[test]
    fn no_address_is_two_tasks(steps in prop::collection::vec(step(), 1..40), prefix in 28..=29_u8) {
        let mut world = World::with_nodes(3);
        let small = network(&mut world, "small", &format!("10.0.5.0/{prefix}"));
        let mut services: Vec<Option<ServiceId>> = vec![None; 3];
        for step in steps {
            match step {
                Step::Scale(s, n) => match &services[s] {
                    Some(service) => world.scale(service, n),
                    None => services[s] = Some(world.create_service(&format!("s{s}"), n, on(&[&small]))),
                },
                Step::Update(s) => {
                    let image = format!("image{}", world.now.0);
                    services[s].iter().for_each(|id| world.set_image(id, &image));
                }
                Step::Fail(n) => {
                    let running: Vec<_> = services.iter().flatten().flat_map(|s| world.running(s)).collect();
                    if let Some(task) = running.get(n) {
                        world.set_status(&task.id, TaskState::Failed);
                    }
                }
                Step::Remove(s) => services[s].take().iter().for_each(|id| world.remove_service(id)),
                Step::Pass(seconds) => world.run_for(SECOND * u32::try_from(seconds).unwrap()),
                Step::Lead => world.change_leader(),
            }
            world.control();
            for task in services.iter().flatten().flat_map(|s| world.tasks(s)) {
                prop_assert_eq!(addresses(&task).len(), usize::from(task.node_id.is_some()));
            }
        }
    }
}

// Promise: network-host-ip
#[test]
fn binding_a_port_keeps_its_number_and_its_tasks() {
    let mut world = World::with_nodes(1);
    network(&mut world, "ingress", "10.0.0.0/24");
    let web = world.create_service_with("web", 1, on(&[]), |s| s.endpoint = publish(&[(80, 8080), (81, 0)]));
    world.run();
    let (before, loopback) = (world.running(&web), vec![std::net::IpAddr::from([127, 0, 0, 1])]);
    world.change_service(&web, |s| {
        s.endpoint.iter_mut().flat_map(|e| &mut e.ports).for_each(|port| port.host_ips.clone_from(&loopback));
    });
    world.run_for(SECOND * 60);
    assert_eq!(published(&world, &web), [8080, 30000]);
    assert!(world.service(&web).endpoint.ports.iter().all(|port| port.host_ips == loopback));
    assert_eq!(world.running(&web), before);
}
