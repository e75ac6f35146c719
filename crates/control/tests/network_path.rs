//! Tests of the `network why` command, which traces a connection between two services and reports where it fails. Also
//! tests scheduling when a node cannot use swarm networks.

use crate::common::{World, image};
use diagnostics::why::{self, ConnectionTrace, TraceStage};
use model::*;

struct Swarm {
    world: World,
    front: NetworkId,
    back: NetworkId,
}

/// Returns a task spec that is attached to these networks with these aliases.
fn on(networks: &[(&NetworkId, &str)]) -> TaskSpec {
    let request = |(id, alias): &(&NetworkId, &str)| NetworkRequest {
        network: NetworkTarget::Swarm((*id).clone()),
        aliases: alias.split_whitespace().map(str::to_owned).collect(),
        options: Default::default(),
    };
    TaskSpec { networks: networks.iter().map(request).collect(), ..image("x") }
}

impl Swarm {
    /// Creates the nodes `a` and `b` and the networks `front` and `back`. `back` has only six host addresses.
    fn new() -> Swarm {
        let mut world = World::with_nodes(2);
        world.change_cluster(|c| c.data_path_port = 4789);
        for (node, (name, addr)) in world.node_ids().iter().zip([("a", "10.77.0.1"), ("b", "10.77.0.2")]) {
            world.change_node(node, |n| {
                let description = n.description.as_mut().unwrap();
                (description.hostname, description.data_path) = (name.into(), addr.parse().ok());
            });
        }
        let [front, back] = [("front", "10.0.5.0/24"), ("back", "10.0.6.0/29")].map(|(name, subnet)| {
            let subnet: ipnet::IpNet = subnet.parse().unwrap();
            let given = Subnet { subnet, range: None, gateway: subnet.hosts().next().unwrap(), reserved: Vec::new() };
            let network = Network { id: world.id().parse().unwrap(), subnets: vec![given], ..testing::network(name) };
            let id = network.id.clone();
            world.commit(|t| _ = t.create(network));
            id
        });
        Swarm { world, front, back }
    }

    fn trace(&self, from: &ServiceId, to: &ServiceId, name: &str) -> ConnectionTrace {
        why::trace_to_service(
            &self.world.snapshot(),
            &self.world.service(from),
            &self.world.service(to),
            name,
            self.world.now,
        )
    }

    /// Traces a connection that must fail. Returns the failed stage, its message and the trace's conclusion.
    fn failure(&self, from: &ServiceId, to: &ServiceId, name: &str) -> (TraceStage, String, String) {
        let trace = self.trace(from, to, name);
        let last = trace.steps.last().unwrap();
        assert!(!trace.is_open && !last.is_ok && trace.steps.iter().rev().skip(1).all(|s| s.is_ok), "{trace:#?}");
        (last.part, last.line.clone(), trace.end.clone())
    }
}

// Promise: network-way
#[test]
fn trace_reaches_destination_tasks() {
    let mut swarm = Swarm::new();
    let (front, back) = (swarm.front.clone(), swarm.back.clone());
    let shop = swarm.world.create_service("shop", 1, on(&[(&front, ""), (&back, "")]));
    let db = swarm.world.create_service("stack_db", 2, on(&[(&back, "db")]));
    swarm.world.settle();
    let trace = swarm.trace(&shop, &db, "db");
    assert!(trace.is_open);
    assert_eq!(trace.end, "the connection should reach stack_db.1 or stack_db.2");
    let lines: Vec<&str> = trace.steps.iter().map(|s| s.line.as_str()).collect();
    assert_eq!(lines[0], "both are on back (10.0.6.0/29)");
    let address = swarm.world.service(&db).endpoint.addresses[0].address.addr();
    assert_eq!(lines[1], format!("db (an alias of stack_db on back) resolves to {address}, its virtual IP"));
    assert!(lines[2].starts_with("stack_db.1 (10.0.6.") && lines[2].ends_with("are ready"), "{lines:?}");
    assert!(lines[3].contains("over 4789/udp; run `swarmlite network check`"), "{lines:?}");

    // Another service with the same alias gets some of the connections. This often surprises users, so the trace
    // mentions it.
    swarm.world.create_service("old_db", 1, on(&[(&back, "db")]));
    swarm.world.settle();
    let trace = swarm.trace(&shop, &db, "db");
    assert!(trace.steps[1].line.ends_with("; the same name also resolves to old_db"), "{trace:#?}");

    let state = swarm.world.snapshot();
    let found = |name| why::resolve_service(&state, &swarm.world.service(&shop), name).map(|s| s.spec.name.to_string());
    assert_eq!(found("tasks.stack_db").as_deref(), Some("stack_db"));
    assert!(found("db").is_some_and(|name| name.ends_with("_db")));
    assert_eq!(found("nobody"), None);
}

// Promise: network-way
#[test]
fn trace_reports_failure_and_remedy() {
    let mut swarm = Swarm::new();
    let (front, back) = (swarm.front.clone(), swarm.back.clone());
    let shop = swarm.world.create_service("shop", 1, on(&[(&front, "")]));
    let db = swarm.world.create_service("db", 1, on(&[(&back, "")]));
    let alone = swarm.world.create_service("alone", 1, image("x"));
    swarm.world.settle();
    let apart = "shop is on front; db is on back: run `swarmlite service update --network-add back shop`";
    let no_network = "the connection fails: the services share no network";
    assert_eq!(swarm.failure(&shop, &db, "db"), (TraceStage::Network, apart.into(), no_network.into()));
    let (_, line, _) = swarm.failure(&shop, &alone, "alone");
    assert_eq!(
        line,
        "shop is on front; alone is on no swarm network: run `swarmlite service update --network-add front alone`"
    );

    // The destination has no tasks.
    let cache = swarm.world.create_service("cache", 0, on(&[(&front, "")]));
    swarm.world.settle();
    let (part, line, end) = swarm.failure(&shop, &cache, "cache");
    assert_eq!((part, line.as_str()), (TraceStage::Tasks, "no task is ready; cache has no tasks"));
    assert_eq!(end, "the connection is refused: the destination has no ready task");

    // The client has no tasks.
    let (part, line, _) = swarm.failure(&cache, &shop, "shop");
    assert_eq!(
        (part, line.as_str()),
        (TraceStage::Nodes, "no task of cache is running (`swarmlite service why cache`)")
    );

    // Exhaust the network `back`. It has five addresses besides the gateway, and every service and task needs one.
    let full = swarm.world.create_service("full", 3, on(&[(&back, "")]));
    swarm.world.settle();
    let late = swarm.world.create_service("late", 1, on(&[(&back, "")]));
    swarm.world.settle();
    assert!(!swarm.world.running(&full).is_empty());
    let (part, line, _) = swarm.failure(&db, &late, "late");
    assert_eq!(part, TraceStage::Name);
    assert!(line.starts_with("no address left on network back (10.0.6.0/29): "), "{line}");
    let why = why::explain_service(&swarm.world.snapshot(), &swarm.world.service(&late), swarm.world.now);
    assert!(why.lines[0].contains("no address left on network back"), "{why:#?}");
}

// Promise: place-why
#[test]
fn node_without_networks_gets_no_attached_task() {
    let mut swarm = Swarm::new();
    let (world, front) = (&mut swarm.world, swarm.front.clone());
    let nodes = world.node_ids();
    let cannot = |n: &mut Node| n.description.as_mut().unwrap().no_networks = Some("the program nft is missing".into());
    world.change_node(&nodes[0], cannot);
    let shop = world.create_service("shop", 3, on(&[(&front, "")]));
    let plain = world.create_service("plain", 2, image("x"));
    world.settle();
    let nodes_of = |world: &World, id| world.running(id).iter().filter_map(|t| t.node_id.clone()).collect::<Vec<_>>();
    assert_eq!(nodes_of(world, &shop), vec![nodes[1].clone(); 3]);
    assert!(nodes_of(world, &plain).contains(&nodes[0]));
    world.change_node(&nodes[1], cannot);
    world.scale(&shop, 4);
    world.settle();
    let why = why::explain_service(&world.snapshot(), &world.service(&shop), world.now);
    let reason = "no node fits: a, b: cannot use swarm networks, because the program nft is missing";
    assert_eq!(why.tasks.last().map(|t| t.line.as_str()), Some(reason), "{why:#?}");
    // Simulate installing `nft` on node `b`.
    world.change_node(&nodes[1], |n| n.description.as_mut().unwrap().no_networks = None);
    world.run();
    assert_eq!(nodes_of(world, &shop), vec![nodes[1].clone(); 4]);
}

// Promise: network-names
#[test]
fn name_lookup_prefers_same_stack_then_network_order() {
    let mut swarm = Swarm::new();
    let (front, back) = (swarm.front.clone(), swarm.back.clone());
    let mut create = |name: &str, networks: &[(&NetworkId, &str)]| {
        let stack = name.split('_').next().unwrap().to_owned();
        swarm.world.create_service_with(name, 0, on(networks), |s| _ = s.labels.insert(STACK_LABEL.into(), stack))
    };
    let web = create("ours_web", &[(&front, ""), (&back, "")]);
    create("theirs_db", &[(&front, "db api log")]);
    create("third_log", &[(&back, "log")]);
    create("ours_api", &[(&front, "api")]);
    let db = create("ours_db", &[(&front, ""), (&back, "db")]);
    swarm.world.settle();
    let (state, client) = (swarm.world.snapshot(), swarm.world.service(&web));
    let found = |name| why::resolve_service(&state, &client, name).unwrap().spec.name.to_string();
    let expected = ["ours_db", "ours_db", "theirs_db", "ours_api", "theirs_db"];
    assert_eq!(["db", "tasks.DB", "db.front", "api", "log"].map(found), expected);
    let address = swarm.world.service(&db).endpoint.addresses[1].address.addr();
    let line = format!("db (an alias of ours_db on back) resolves to {address}, its virtual IP");
    assert_eq!(swarm.trace(&web, &db, "db").steps[1].line, line, "the alias is not on the first shared network");
}

// Promise: network-bootstrap
#[test]
fn why_reports_connections_between_starting_tasks() {
    let mut swarm = Swarm::new();
    let front = swarm.front.clone();
    let [one, two] = ["one", "two"].map(|name| swarm.world.create_service(name, 1, on(&[(&front, "")])));
    swarm.world.control();
    let report_starting = |world: &mut World, service, pid| {
        let task = world.tasks(service)[0].id.clone();
        let container = Some(ContainerStatus { pid, ..ContainerStatus::default() });
        world.set_status_with(&task, TaskState::Starting, |status| status.container = container);
    };
    report_starting(&mut swarm.world, &one, 100);
    report_starting(&mut swarm.world, &two, 0);
    assert!(!swarm.trace(&one, &two, "two").is_open, "a container without a process cannot accept connections");
    report_starting(&mut swarm.world, &two, 200);
    let trace = swarm.trace(&one, &two, "two");
    assert!(
        trace.is_open && trace.steps[2].line.contains("is used while starting, as no task is healthy yet"),
        "{trace:#?}"
    );
}
