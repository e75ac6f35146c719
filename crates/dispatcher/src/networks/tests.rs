//! Tests of the network updates that a manager computes for agents. Each update (`NetworkDelta`) lists the records
//! that changed. A record describes one member of the network, and a container's record is called an endpoint.

use super::*;
use model::testing::{self, id};
use model::{
    Attachment, ContainerStatus, EndpointRecord, KeysRecord, NodeDescription, NodeRecord, PortConfig, ServiceRecord,
    SharedKey, Task, TaskId, TaskState,
};
use std::sync::Arc;
use store::{Change, Changes, Event, Store, Transaction};

/// A manager's store and its network membership.
struct Fixture {
    store: Store,
    changes: Changes,
    networks: NetworkMembership,
}

impl Fixture {
    fn new() -> Fixture {
        let store = Store::new();
        Fixture { changes: store.changes(), store, networks: NetworkMembership::default() }
    }

    /// Commits changes and returns the nodes to notify.
    fn commit(&mut self, changes: impl IntoIterator<Item = Change>) -> Vec<NodeId> {
        let index = self.index() + 1;
        let changes = changes.into_iter().collect();
        self.store.apply(index, &Transaction { changes, ..Transaction::new(model::Timestamp(index)) }).unwrap();
        let Some(Event::Commit(commit)) = self.changes.try_next() else { panic!("expected a commit event") };
        self.networks.commit(&commit, &self.store.snapshot()).into_iter().collect()
    }

    fn index(&self) -> u64 {
        self.store.snapshot().index()
    }

    /// Returns the membership of a manager that has just started with the same state.
    fn restarted(&self) -> NetworkMembership {
        let mut networks = NetworkMembership::default();
        networks.resync(&self.store.snapshot());
        networks
    }

    fn delta(&self, network: &NetworkId, known: Option<&mut NetworkVersion>) -> Option<NetworkDelta> {
        self.networks.delta_for(network, known, self.index())
    }

    /// Returns the network version that an agent has after it receives this delta.
    fn known(&self, delta: &NetworkDelta) -> NetworkVersion {
        NetworkVersion { index: self.index(), digest: delta.digest, is_from_this_manager: true }
    }
}

fn put(object: impl Into<Object>) -> Change {
    Change::Put(object.into())
}

fn network() -> Network {
    testing::network("front")
}

fn node(n: u64) -> model::Node {
    let data_path = Some([10, 0, 0, n as u8].into());
    let description = Some(NodeDescription { data_path, ..NodeDescription::default() });
    model::Node { id: id(n), description, ..testing::node("h") }
}

/// Returns a task with an address on the test network, assigned to node `on`.
fn task(n: u64, on: u64, state: TaskState) -> Task {
    let addresses = vec![format!("10.0.1.{n}/24").parse().unwrap()];
    let attachments = vec![Attachment { network: network().id, addresses, aliases: Vec::new() }];
    let mut task = Task { id: id(n), slot: n, node_id: Some(id(on)), attachments, ..testing::task() };
    task.status.state = state;
    task
}

fn endpoint(delta: &NetworkDelta, n: u64) -> EndpointRecord {
    let id = ObjectId::from(id::<TaskId>(n));
    let (_, bytes) = delta.put.iter().find(|(other, _)| *other == id).expect("the delta has the endpoint");
    model::persisted::decode(bytes).unwrap()
}

fn ids(delta: &NetworkDelta) -> Vec<&str> {
    delta.put.iter().map(|(id, _)| id.as_str()).collect()
}

// Promise: network-told
#[test]
fn change_is_encoded_once_and_sent_to_members() {
    let (mut fixture, front) = (Fixture::new(), network().id);
    let nodes = (1..=200).map(|n| put(node(n)));
    let tasks = (1..=200).map(|n| put(task(n, n, TaskState::Running)));
    fixture.commit([put(network())].into_iter().chain(nodes).chain(tasks));
    let first = fixture.delta(&front, None).expect("a new agent gets the complete state");
    assert_eq!((first.complete, first.put.len()), (true, 201), "the network, and a container on each node");
    let mut known = fixture.known(&first);
    assert_eq!(fixture.delta(&front, Some(&mut known)), None);

    let notified = fixture.commit([put(Task { desired: TaskState::Shutdown, ..task(7, 7, TaskState::Running) })]);
    assert_eq!(notified.len(), 200);
    let delta = fixture.delta(&front, Some(&mut known)).expect("there is a delta");
    assert_eq!((delta.complete, ids(&delta)), (false, vec![id::<TaskId>(7).as_str()]));
    let others = fixture.delta(&front, Some(&mut known.clone())).unwrap();
    assert_eq!(delta.put[0].1.as_ptr(), others.put[0].1.as_ptr(), "all agents share one encoded buffer");

    // A change that alters no record notifies no node.
    let mut pulled = task(8, 8, TaskState::Running);
    pulled.status.message = "started".into();
    assert!(fixture.commit([put(pulled)]).is_empty());
    // A change on another network notifies only that network's nodes.
    let mut elsewhere = task(201, 201, TaskState::Running);
    let back = Network { id: id(9), ..testing::network("back") };
    elsewhere.attachments[0].network = back.id.clone();
    assert_eq!(fixture.commit([put(back), put(node(201)), put(elsewhere)]), [id(201)]);
}

// Promise: network-ready
#[test]
fn endpoint_is_ready_while_running_and_desired() {
    use TaskState::{Assigned, Complete, Failed, Ready, Remove, Running, Shutdown, Starting};
    let (mut fixture, front) = (Fixture::new(), network().id);
    fixture.commit([put(network()), put(node(1))]);
    for (state, desired, expected) in [
        (Assigned, Running, Some((false, true))),
        (Starting, Running, Some((false, false))),
        (Running, Running, Some((true, false))),
        (Running, Complete, Some((true, false))),
        (Running, Shutdown, Some((false, false))),
        (Running, Remove, Some((false, false))),
        (Ready, Ready, Some((false, true))),
        (Shutdown, Shutdown, None),
        (Failed, Running, None),
    ] {
        fixture.commit([put(Task { desired, ..task(5, 1, state) })]);
        let delta = fixture.delta(&front, None).unwrap();
        let found = (delta.put.len() == 2).then(|| endpoint(&delta, 5));
        let found = found.map(|endpoint| (endpoint.is_ready, endpoint.is_yet_to_start));
        assert_eq!(found, expected, "state {state}, desired state {desired}");
    }
}

// Promise: network-bootstrap
#[test]
fn only_desired_starting_task_is_marked_starting() {
    use TaskState::{Ready, Running, Shutdown, Starting};
    let mut fixture = Fixture::new();
    fixture.commit([put(network()), put(node(1))]);
    for (state, desired, expected) in
        [(Ready, Running, false), (Starting, Running, true), (Starting, Shutdown, false), (Running, Shutdown, false)]
    {
        fixture.commit([put(Task { desired, ..task(5, 1, state) })]);
        assert_eq!(
            endpoint(&fixture.delta(&network().id, None).unwrap(), 5).is_starting,
            expected,
            "{state}, {desired}"
        );
    }
}

// Promise: network-bootstrap
#[test]
fn starting_task_awaits_its_health_check_once_it_has_a_process() {
    let mut fixture = Fixture::new();
    fixture.commit([put(network()), put(node(1))]);
    for (pid, expected) in [(0, false), (42, true)] {
        let mut task = task(5, 1, TaskState::Starting);
        task.status.container = Some(ContainerStatus { pid, ..Default::default() });
        fixture.commit([put(task)]);
        assert_eq!(endpoint(&fixture.delta(&network().id, None).unwrap(), 5).awaits_health_check, expected);
    }
}

// Promise: network-names
#[test]
fn records_carry_the_stack_and_the_network_order() {
    let request = |id| model::NetworkRequest {
        network: model::NetworkTarget::Swarm(id),
        aliases: Vec::new(),
        options: Default::default(),
    };
    let mut task = task(5, 1, TaskState::Running);
    Arc::make_mut(&mut task.spec).networks = vec![request(id(9)), request(network().id)];
    assert_eq!(endpoint_record(&task, &node(1), &network()).unwrap().network_order, 1);
    let mut service = testing::service("shop_web");
    service.spec.task = task.spec;
    service.spec.labels.insert(model::STACK_LABEL.into(), "shop".into());
    let store = store::Store::new();
    let record = service_record(&store.snapshot(), &service, &network()).unwrap();
    assert_eq!((record.stack.as_deref(), record.copy_of), (Some("shop"), None));

    let mut cluster = testing::cluster();
    cluster.stack_copies.insert("shop".into(), model::StackCopy { source: "main".into(), ..Default::default() });
    store.apply(1, store::Transaction::new(model::Timestamp(1)).create(cluster)).unwrap();
    assert_eq!(service_record(&store.snapshot(), &service, &network()).unwrap().copy_of.as_deref(), Some("main"));
}

#[test]
fn endpoint_aliases_include_the_hostname() {
    let (mut fixture, front) = (Fixture::new(), network().id);
    let with = |hostname: &str| {
        let mut task = task(5, 1, TaskState::Running);
        task.status.container = Some(ContainerStatus { id: "0123456789abcdef".into(), ..Default::default() });
        task.attachments[0].aliases = vec!["mq".into()];
        Arc::make_mut(&mut task.spec).container_mut().unwrap().hostname = hostname.into();
        task
    };
    let node_named = |name: &str| {
        let mut node = node(1);
        node.description.as_mut().unwrap().hostname = name.into();
        put(node)
    };
    fixture.commit([put(network()), node_named("h")]);
    for (hostname, expected) in [
        ("", None),
        ("rabbit", Some("rabbit")),
        ("rabbit-{{.Task.Slot}}.{{.Node.Hostname}}", Some("rabbit-5.h")),
        ("{{.Service.Labels.none}}", None),
    ] {
        fixture.commit([put(with(hostname))]);
        let aliases = endpoint(&fixture.delta(&front, None).unwrap(), 5).aliases;
        let names: Vec<&str> = ["mq", "0123456789ab"].into_iter().chain(expected).collect();
        assert_eq!(aliases, names, "{hostname}");
    }
    fixture.commit([put(with("{{.Node.Hostname}}"))]);
    fixture.commit([node_named("other")]);
    assert_eq!(endpoint(&fixture.delta(&front, None).unwrap(), 5).aliases[2], "other");
}

// Promise: network-resume
#[test]
fn agent_resumes_with_any_manager() {
    let (mut fixture, front) = (Fixture::new(), network().id);
    fixture.commit([
        put(network()),
        put(node(1)),
        put(task(5, 1, TaskState::Running)),
        put(task(6, 1, TaskState::Running)),
    ]);
    let initial = fixture.delta(&front, None).unwrap();
    // The agent got its state from another manager, long ago.
    let remote_version = NetworkVersion { is_from_this_manager: false, ..fixture.known(&initial) };
    fixture.store.advance(fixture.index() + 5);
    let restarted = fixture.restarted();
    let mut known = remote_version.clone();
    assert_eq!(restarted.delta_for(&front, Some(&mut known), fixture.index()), None, "nothing has changed since");
    assert_eq!((known.index, known.is_from_this_manager), (fixture.index(), true));

    fixture.commit([Change::Remove(id::<TaskId>(5).into())]);
    let delta = fixture.delta(&front, Some(&mut remote_version.clone())).unwrap();
    assert_eq!((delta.complete, delta.put.len(), &delta.removed[..]), (false, 0, &[id::<TaskId>(5).into()][..]));
    // A manager that restarted after the removal has no history of it, and sends the complete state.
    let delta = fixture.restarted().delta_for(&front, Some(&mut remote_version.clone()), fixture.index()).unwrap();
    assert_eq!((delta.complete, delta.put.len()), (true, 2));
    // A manager that is behind sends nothing until it catches up.
    let mut ahead = NetworkVersion { index: fixture.index() + 1, digest: 1, is_from_this_manager: false };
    assert_eq!(fixture.delta(&front, Some(&mut ahead)), None);

    // Overflow the change history. The agent must then get the complete state.
    let mut known = fixture.known(&fixture.delta(&front, None).unwrap());
    for n in 0..=300 {
        let state = if n % 2 == 0 { TaskState::Starting } else { TaskState::Running };
        fixture.commit([put(task(6, 1, state))]);
    }
    assert!(fixture.delta(&front, Some(&mut known)).unwrap().complete);
}

// Promise: network-resume
#[test]
fn late_commit_still_reports_removals() {
    let (mut fixture, front) = (Fixture::new(), network().id);
    fixture.commit([put(network()), put(node(1)), put(task(5, 1, TaskState::Starting))]);
    let apply = |fixture: &mut Fixture, state| {
        let (index, changes) = (fixture.index() + 1, [5, 6].map(|n| put(task(n, 1, state))).into());
        fixture.store.apply(index, &Transaction { changes, ..Transaction::new(model::Timestamp(index)) }).unwrap();
    };
    // The first commit sets task 5 and the new task 6 to running, and the agent gets that state from another manager.
    // In the second commit, both tasks fail. Only then does this manager process the two commits.
    apply(&mut fixture, TaskState::Running);
    let elsewhere = fixture.restarted().delta_for(&front, None, fixture.index()).unwrap();
    let mut known = NetworkVersion { is_from_this_manager: false, ..fixture.known(&elsewhere) };
    apply(&mut fixture, TaskState::Failed);
    while let Some(Event::Commit(commit)) = fixture.changes.try_next() {
        fixture.networks.commit(&commit, &fixture.store.snapshot());
    }
    let delta = fixture.delta(&front, Some(&mut known)).unwrap();
    assert_eq!((delta.complete, &delta.removed[..]), (false, &[5, 6].map(|n| id::<TaskId>(n).into())[..]));
}

#[test]
fn resync_recovers_missed_commits() {
    let (mut fixture, front) = (Fixture::new(), network().id);
    fixture.commit([
        put(network()),
        put(node(1)),
        put(task(5, 1, TaskState::Running)),
        put(task(6, 1, TaskState::Running)),
    ]);
    let initial = fixture.delta(&front, None).unwrap();
    let mut known = fixture.known(&initial);
    let changes = vec![Change::Remove(id::<TaskId>(5).into()), put(task(7, 1, TaskState::Running))];
    fixture.store.apply(2, &Transaction { changes, ..Transaction::new(model::Timestamp(2)) }).unwrap();
    fixture.networks.resync(&fixture.store.snapshot());
    // An agent served by this manager needs only the missed changes.
    let mut elsewhere = NetworkVersion { is_from_this_manager: false, ..known.clone() };
    let delta = fixture.delta(&front, Some(&mut known)).unwrap();
    assert_eq!((delta.complete, ids(&delta), delta.removed.len()), (false, vec![id::<TaskId>(7).as_str()], 1));
    assert!(fixture.delta(&front, Some(&mut elsewhere)).unwrap().complete);
    assert_eq!(delta.digest, fixture.restarted().delta_for(&front, None, 2).unwrap().digest, "digests must match");
}

#[test]
fn data_path_change_updates_the_nodes_endpoints() {
    let (mut fixture, front) = (Fixture::new(), network().id);
    fixture.commit([put(network()), put(node(1)), put(node(2)), put(task(5, 1, TaskState::Running))]);
    let mut known = fixture.known(&fixture.delta(&front, None).unwrap());
    let moved = model::Node { description: node(9).description, ..node(1) };
    assert_eq!(fixture.commit([put(moved)]), [id(1)]);
    let delta = fixture.delta(&front, Some(&mut known)).unwrap();
    assert_eq!(endpoint(&delta, 5).data_path.to_string(), "10.0.0.9");
}

// Promise: rollout-lost
#[test]
fn endpoints_of_down_node_are_withdrawn() {
    let (mut fixture, front) = (Fixture::new(), network().id);
    let tasks = [put(task(5, 1, TaskState::Running)), put(task(6, 2, TaskState::Running))];
    fixture.commit([put(network()), put(node(1)), put(node(2))].into_iter().chain(tasks));
    let mut known = fixture.known(&fixture.delta(&front, None).unwrap());
    let mut down = node(1);
    down.status.state = model::NodeState::Down;
    assert_eq!(fixture.commit([put(down)]), [id(2)]);
    let delta = fixture.delta(&front, Some(&mut known)).unwrap();
    assert_eq!((delta.put.len(), &delta.removed[..]), (0, &[id::<TaskId>(5).into()][..]));
    known = fixture.known(&delta);
    assert_eq!(fixture.commit([put(node(1))]), [id(1), id(2)]);
    assert!(endpoint(&fixture.delta(&front, Some(&mut known)).unwrap(), 5).is_ready);
}

// Promise: network-ingress
#[test]
fn ingress_lists_published_ports_and_all_nodes() {
    let mut fixture = Fixture::new();
    let mut ingress = Network { id: id(99), ..testing::network("ingress") };
    ingress.spec.ingress = true;
    let port = |mode| PortConfig {
        name: String::new(),
        protocol: Default::default(),
        target_port: 80,
        published_port: 8080,
        mode,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    };
    let mut web = testing::service("web");
    web.endpoint.ports = vec![port(model::PublishMode::Ingress), port(model::PublishMode::Host)];
    // The order of creation does not matter.
    fixture.commit([put(node(1)), put(web), put(testing::service("other"))]);
    assert_eq!(fixture.commit([put(ingress.clone())]), [id(1)]);
    assert_eq!(fixture.commit([put(node(2))]), [id(1), id(2)]);
    assert_eq!(fixture.networks.on_all_nodes(), &BTreeSet::from([ingress.id.clone()]));
    let delta = fixture.delta(&ingress.id, None).unwrap();
    let (mut services, mut nodes) = (Vec::<ServiceRecord>::new(), Vec::<NodeRecord>::new());
    for (id, bytes) in &delta.put {
        match id {
            ObjectId::Service(_) => services.push(model::persisted::decode(bytes).unwrap()),
            ObjectId::Node(_) => nodes.push(model::persisted::decode(bytes).unwrap()),
            other => assert_eq!(*other, ObjectId::from(&ingress.id)),
        }
    }
    assert_eq!((services.len(), services[0].name.as_str(), services[0].ports.len()), (1, "web", 1));
    assert_eq!(nodes.iter().map(|n| n.data_path.to_string()).collect::<Vec<_>>(), ["10.0.0.1", "10.0.0.2"]);
    // A service with routes and `--endpoint-mode dnsrr` has neither a port nor an address on the network. The nodes
    // must still be notified when it gains or loses its routes.
    let mut routed = testing::service("routed");
    for has_routes in [true, false] {
        routed.spec.has_traefik_routes = has_routes;
        assert_eq!(fixture.commit([put(routed.clone())]), [id(1), id(2)], "has routes: {has_routes}");
    }
    fixture.commit([Change::Remove(ingress.id.clone().into())]);
    assert!(fixture.networks.on_all_nodes().is_empty() && fixture.delta(&ingress.id, None).is_none());
}

// Promise: network-keys
#[test]
fn encrypted_network_has_distinct_keys() {
    let mut fixture = Fixture::new();
    let encrypted = |n, name: &str| {
        let mut network = Network { id: id(n), ..testing::network(name) };
        network.spec.options.insert(model::NetworkSpec::ENCRYPTED.into(), String::new());
        network
    };
    let cluster = |keys: &[u32]| {
        let mut cluster = testing::cluster();
        cluster.tunnel_keys.keys = keys.iter().map(|id| SharedKey { id: *id, key: [*id as u8; 32] }).collect();
        cluster
    };
    let mut task = task(5, 1, TaskState::Running);
    task.attachments[0].network = id(91);
    fixture.commit([
        put(cluster(&[1])),
        put(network()),
        put(encrypted(91, "a")),
        put(encrypted(92, "b")),
        put(node(1)),
    ]);
    fixture.commit([put(task)]);
    let keys = |delta: &NetworkDelta| {
        let is_keys = |(id, _): &&(ObjectId, Bytes)| matches!(id, ObjectId::Cluster(_));
        let record = delta.put.iter().find(is_keys).map(|(_, bytes)| model::persisted::decode::<KeysRecord>(bytes));
        record.map(|record| record.unwrap().keys)
    };
    let first = fixture.delta(&id(91), None).unwrap();
    let (a, b) = (keys(&first).unwrap(), keys(&fixture.delta(&id(92), None).unwrap()).unwrap());
    assert_eq!((a[0].id, a.len(), keys(&fixture.delta(&network().id, None).unwrap())), (1, 1, None));
    assert!(a[0].key != b[0].key && a[0].key != [1; 32], "each network has a distinct derived key");
    // The network's nodes are notified of new keys, but not of other changes to the cluster object.
    let mut known = fixture.known(&first);
    assert_eq!(fixture.commit([put(cluster(&[1, 2]))]), [id(1)]);
    let delta = fixture.delta(&id(91), Some(&mut known)).unwrap();
    let changed = keys(&delta).unwrap();
    assert_eq!((delta.put.len(), changed.len(), &changed[0]), (1, 2, &a[0]));
    let mut renamed = cluster(&[1, 2]);
    renamed.subnet_size = 25;
    assert!(fixture.commit([put(renamed)]).is_empty());
}

// Promise: encryption-switch
#[test]
fn stage_is_sent_together_with_the_keys_of_every_network() {
    use rpc::proto::dispatcher::{AssignmentsRequest, KnownNetworks, Position};
    let mut fixture = Fixture::new();
    let cluster = |encryption| {
        let mut cluster = model::Cluster { encryption, ..testing::cluster() };
        cluster.tunnel_keys.keys = vec![SharedKey { id: 1, key: [1; 32] }];
        put(cluster)
    };
    let mut ingress = Network { id: id(91), ..testing::network("ingress") };
    ingress.spec.ingress = true;
    let own_task = task(5, 1, TaskState::Running);
    fixture.commit([cluster(EncryptionStage::Off), put(ingress), put(network()), put(node(1)), put(own_task)]);
    let request = AssignmentsRequest { networks: Some(KnownNetworks::default()), ..AssignmentsRequest::default() };
    let mut agent = crate::assign::Assignments::new(id(1), None, &request, DispatcherBugs::default());
    // Returns the stage, and the numbers of networks that get keys, lose their keys, and are withdrawn.
    let mut receive = |fixture: &Fixture, networks: &NetworkMembership| {
        let (position, removals) = (
            Position { term: 1, index: fixture.index(), ..Default::default() },
            crate::notifier::Removals::Known(Vec::new()),
        );
        let batch = agent.diff(&fixture.store.snapshot(), removals, networks, position)?;
        let message = agent.send(batch, &crate::encoder::Encoder::default()).remove(0);
        let with_keys = message.networks.iter().filter(|change| !change.keys.is_empty()).count();
        let without_keys = message.networks.iter().filter(|change| change.keys_removed).count();
        Some((message.encryption_stage, with_keys, without_keys, message.leave.len()))
    };
    assert_eq!(receive(&fixture, &fixture.networks), Some((0, 0, 0, 0)));
    let lagging = fixture.restarted();
    fixture.commit([cluster(EncryptionStage::Accepting)]);
    assert_eq!(receive(&fixture, &lagging), None, "the keys are not ready");
    assert_eq!(receive(&fixture, &fixture.networks), Some((1, 2, 0, 0)));
    fixture.commit([cluster(EncryptionStage::Sending)]);
    assert_eq!(receive(&fixture, &fixture.networks), Some((2, 0, 0, 0)));
    assert_eq!(receive(&fixture, &fixture.networks), None);
    fixture.commit([cluster(EncryptionStage::Off)]);
    assert_eq!(receive(&fixture, &fixture.networks), Some((0, 0, 2, 0)));
}
