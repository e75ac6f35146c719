//! Tests of address and port allocation for services and tasks, and of changes to their networks.

use crate::common::{SECOND, World};
use diagnostics::why;
use model::*;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::sync::Arc;
use swarmlite_control::address_demand;

/// Creates a network with this subnet.
fn network(world: &mut World, name: &str, subnet: &str) -> NetworkId {
    let subnet: ipnet::IpNet = subnet.parse().unwrap();
    let allocated = Subnet { subnet, range: None, gateway: subnet.hosts().next().unwrap(), reserved: Vec::new() };
    let mut network = Network { id: world.id().parse().unwrap(), subnets: vec![allocated], ..testing::network(name) };
    network.spec.ingress = name == "ingress";
    let id = network.id.clone();
    world.commit(|t| _ = t.create(network));
    id
}

/// Returns a task spec that is attached to these networks.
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
    PortConfig {
        name: String::new(),
        protocol,
        target_port,
        published_port,
        mode,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    }
}

fn publish(ports: &[(u16, u16)]) -> Option<EndpointSpec> {
    let ports = ports.iter().map(|(target, published)| mesh_port(*target, *published)).collect();
    Some(EndpointSpec { mode: EndpointMode::Vip, ports })
}

fn vips(world: &World, id: &ServiceId) -> Vec<String> {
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
fn vip_and_task_addresses_come_in_one_commit() {
    let mut world = World::with_nodes(2);
    let (a, b) = (network(&mut world, "a", "10.0.5.0/24"), network(&mut world, "b", "10.0.6.0/24"));
    let web = world.create_service("web", 1, on(&[&a, &b]));
    world.control();
    assert_eq!(world.commits, 1);
    assert_eq!(vips(&world, &web), ["10.0.5.2/24", "10.0.6.2/24"]);
    assert_eq!(addresses(&world.tasks(&web)[0]), ["10.0.5.3/24", "10.0.6.3/24"]);
    let unattached = world.create_service("plain", 1, TaskSpec::default());
    world.run();
    assert_eq!((vips(&world, &unattached), all_addresses(&world, &unattached)), (vec![], vec![]));
    let named = EndpointSpec { mode: EndpointMode::DnsRr, ports: Vec::new() };
    let named = world.create_service_with("named", 1, on(&[&a]), |s| s.endpoint = Some(named));
    world.run();
    assert_eq!((vips(&world, &named), all_addresses(&world, &named)), (vec![], vec!["10.0.5.4/24".into()]));
    assert!(world.plan().is_empty());
}

#[test]
fn task_is_pending_until_an_address_is_free() {
    let mut world = World::with_nodes(3);
    // The subnet has five addresses besides the gateway, enough for the service's VIP and four tasks.
    let small = network(&mut world, "small", "10.0.5.0/29");
    let web = world.create_service("web", 6, on(&[&small]));
    world.run();
    let waiting: Vec<Arc<Task>> = world.active(&web).into_iter().filter(|t| t.node_id.is_none()).collect();
    let message = "no address left on network small (10.0.5.0/29): remove tasks or services from it, or use a network with a larger subnet";
    assert_eq!((world.running(&web).len(), waiting.len()), (4, 2));
    assert!(waiting.iter().all(|t| t.status.err == message), "{waiting:#?}");
    let snapshot = world.snapshot();
    assert_eq!(why::explain_task(&snapshot, &waiting[0], world.now).unwrap().tasks[0].line, message);
    let late = world.create_service("late", 1, on(&[&small]));
    world.run();
    assert_eq!(world.tasks(&late)[0].status.err, message);
    world.remove_service(&web);
    world.run();
    assert_eq!((world.running(&late).len(), vips(&world, &late).len()), (1, 1));
}

#[test]
fn shortage_is_reported_exactly_if_a_task_would_lack_an_address() {
    for (mode, per_node, placeable) in [
        (Mode::Replicated { replicas: 2 }, 0, 2),
        (Mode::Replicated { replicas: 3 }, 0, 3),
        (Mode::Replicated { replicas: 99 }, 1, 2),
        (Mode::Global, 0, 2),
    ] {
        let mut world = World::with_nodes(2);
        let small = network(&mut world, "small", "10.0.5.0/29");
        world.create_service("other", 1, on(&[&small]));
        world.run();
        let (before, mut task) = (world.snapshot(), on(&[&small]));
        task.placement.get_or_insert_default().max_replicas = per_node;
        let web = world.create_service_with("web", 0, task, |spec| spec.mode = mode.clone());
        let (after, service) = (world.snapshot(), world.service(&web));
        let found = address_demand::shortages(&before, &after, [&service].into_iter());
        world.run();
        assert_eq!((world.running(&web).len(), found.is_empty()), (2, placeable == 2), "{mode:?}");
        for text in found.iter().map(ToString::to_string) {
            assert!(text.contains("need 6 addresses, but it has 5") && text.contains("0.0.0.0/28"), "{text}");
        }
        // A change that adds nothing to a shortage may be a step toward its repair.
        assert_eq!(address_demand::shortages(&after, &after, [&service].into_iter()), []);
    }
}

#[test]
fn update_completes_on_a_full_network() {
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
fn network_or_alias_change_replaces_tasks() {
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
        assert_eq!(vips(&world, &web).len(), networks.len());
    }
    assert_eq!(world.snapshot().users_of(&(&a).into()).count(), 0, "the network has no users left");
}

#[test]
fn port_changes_keep_numbers_and_tasks() {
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
    assert_eq!(vips(&world, &web)[0], "10.0.0.2/24");
    assert_eq!(published(&world, &web), [8080, 30000]);
    for (ports, expected) in [
        (vec![(81, 0), (80, 9090)], vec![30000, 9090]),
        (vec![(82, 30000), (81, 0)], vec![30000, 30001]),
        (vec![], vec![]),
    ] {
        world.change_service(&web, |s| s.endpoint = publish(&ports));
        world.run_for(SECOND * 60);
        assert_eq!(published(&world, &web), expected);
        assert_eq!(world.running(&web), now, "tasks on the ingress network are not replaced");
    }
}

#[test]
fn ingress_allocation_skips_node_addresses() {
    let mut world = World::with_nodes(2);
    network(&mut world, "ingress", "10.0.0.0/24");
    let mut node = Node::clone(world.snapshot().nodes().next().unwrap());
    node.status.addr = "10.0.0.3".into();
    world.commit(|t| _ = t.update(node));
    let web = world.create_service_with("web", 1, TaskSpec::default(), |s| s.endpoint = publish(&[(80, 8080)]));
    world.run();
    assert_eq!(
        (&vips(&world, &web)[..], &all_addresses(&world, &web)[..]),
        (&["10.0.0.2/24".into()][..], &["10.0.0.4/24".into()][..])
    );
}

#[test]
fn contested_port_passes_to_second_service() {
    let mut world = World::with_nodes(1);
    network(&mut world, "ingress", "10.0.0.0/24");
    let [first, second] =
        ["a", "b"].map(|name| world.create_service_with(name, 1, on(&[]), |s| s.endpoint = publish(&[(80, 8080)])));
    world.run();
    let [has, lacks] = if published(&world, &first).is_empty() { [second, first] } else { [first, second] };
    assert_eq!((published(&world, &has), published(&world, &lacks)), (vec![8080], vec![]));
    assert_eq!((world.running(&has).len(), world.running(&lacks).len()), (1, 1));
    let snapshot = world.snapshot();
    let why = why::explain_service(&snapshot, snapshot.service(&lacks).unwrap(), world.now);
    assert!(why.lines.contains(&"port 8080 is not published yet: another service uses it".to_owned()), "{why:#?}");
    world.remove_service(&has);
    world.run_for(SECOND * 11);
    assert_eq!(published(&world, &lacks), [8080]);
}

/// An operation on one of a few services that share a small network.
#[derive(Debug, Clone)]
enum Op {
    Scale(usize, u64),
    Update(usize),
    Fail(usize),
    Remove(usize),
    Pass(u64),
    ChangeLeader,
}

fn step() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => (0..3_usize, 0..9_u64).prop_map(|(s, n)| Op::Scale(s, n)),
        2 => (0..3_usize).prop_map(Op::Update),
        2 => (0..30_usize).prop_map(Op::Fail),
        1 => (0..3_usize).prop_map(Op::Remove),
        3 => (0..20_u64).prop_map(Op::Pass),
        1 => Just(Op::ChangeLeader),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// The harness checks for duplicate addresses at every commit (invariant S32). This test also checks that assigned
    /// tasks have an address and pending tasks have none.
    // Promise: S32
    #[test]
    fn addresses_are_never_shared(steps in prop::collection::vec(step(), 1..40), prefix in 28..=29_u8) {
        let mut world = World::with_nodes(3);
        let small = network(&mut world, "small", &format!("10.0.5.0/{prefix}"));
        let mut services: Vec<Option<ServiceId>> = vec![None; 3];
        for step in steps {
            match step {
                Op::Scale(s, n) => match &services[s] {
                    Some(service) => world.scale(service, n),
                    None => services[s] = Some(world.create_service(&format!("s{s}"), n, on(&[&small]))),
                },
                Op::Update(s) => {
                    let image = format!("image{}", world.now.0);
                    services[s].iter().for_each(|id| world.set_image(id, &image));
                }
                Op::Fail(n) => {
                    let running: Vec<_> = services.iter().flatten().flat_map(|s| world.running(s)).collect();
                    if let Some(task) = running.get(n) {
                        world.set_status(&task.id, TaskState::Failed);
                    }
                }
                Op::Remove(s) => services[s].take().iter().for_each(|id| world.remove_service(id)),
                Op::Pass(seconds) => world.run_for(SECOND * u32::try_from(seconds).unwrap()),
                Op::ChangeLeader => world.change_leader(),
            }
            world.control();
            for task in services.iter().flatten().flat_map(|s| world.tasks(s)) {
                prop_assert_eq!(addresses(&task).len(), usize::from(task.node_id.is_some()));
            }
        }
    }
}

// Promise: network-allow-from
#[test]
fn changing_the_sources_of_a_port_keeps_its_tasks() {
    let mut world = World::with_nodes(1);
    network(&mut world, "ingress", "10.0.0.0/24");
    let web = world.create_service_with("web", 1, on(&[]), |s| s.endpoint = publish(&[(80, 8080)]));
    world.run();
    let before = world.running(&web);
    for source in ["203.0.113.0/24", "2001:db8::/32"] {
        let sources: Vec<ipnet::IpNet> = vec![source.parse().unwrap()];
        world.change_service(&web, |s| {
            s.endpoint.iter_mut().flat_map(|e| &mut e.ports).for_each(|port| port.allow_from.clone_from(&sources));
        });
        world.run_for(SECOND * 60);
        assert_eq!(world.service(&web).endpoint.ports[0].allow_from, sources);
        assert_eq!(world.running(&web), before);
    }
}

// Promise: network-allow-from
#[test]
fn restriction_does_not_wait_for_dependencies_and_is_explained() {
    let mut world = World::with_nodes(1);
    network(&mut world, "ingress", "10.0.0.0/24");
    let back = network(&mut world, "back", "10.0.1.0/24");
    let client = world.create_service_with("client", 1, on(&[&back]), |_| {});
    let web = world.create_service_with("web", 1, on(&[&back]), |s| s.endpoint = publish(&[(80, 8080)]));
    world.run();
    let sources: Vec<ipnet::IpNet> = vec!["203.0.113.0/24".parse().unwrap()];
    world.edit_service(&web, |service| {
        let before = Some(Box::new(service.clone().into()));
        service.progress.waits = Some(PendingChange { before });
        service.previous_spec = Some(service.spec.clone());
        service.spec_version += 1;
        service.spec.after = [("missing".parse().unwrap(), DependencyCondition::Running)].into();
        service.spec.endpoint = publish(&[(80, 8080), (81, 8081)]);
        service.spec.endpoint.as_mut().unwrap().ports[0].allow_from.clone_from(&sources);
    });
    world.run_for(SECOND * 60);
    let (client, web) = (world.service(&client), world.service(&web));
    assert!(web.progress.waits.is_some());
    assert_eq!(web.endpoint.ports, [PortConfig { allow_from: sources, ..mesh_port(80, 8080) }]);

    let line = "published port 8080/tcp accepts only the source addresses in the label swarmlite.publish.allow-from";
    let snapshot = world.snapshot();
    assert!(why::explain_service(&snapshot, &web, world.now).lines.contains(&line.to_owned()));
    let trace = why::trace_to_service(&snapshot, &client, &web, "web", world.now);
    assert_eq!(trace.steps[0].line, format!("both are on back (10.0.1.0/24); {line}, which does not apply here"));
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
