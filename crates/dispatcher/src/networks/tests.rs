use super::*;
use model::testing::{self, id};
use model::{
    Attachment, ContainerStatus, EndpointRecord, KeysRecord, NodeDescription, NodeRecord, PortConfig, ServiceRecord,
    SharedKey, Task, TaskId, TaskState,
};
use std::sync::Arc;
use store::{Change, Changes, Event, Store, Transaction};

/// A manager's store, and what it makes of it.
struct Bench {
    store: Store,
    changes: Changes,
    networks: Networks,
}

impl Bench {
    fn new() -> Bench {
        let store = Store::new();
        Bench { changes: store.changes(), store, networks: Networks::default() }
    }

    /// Commits changes; returns the nodes that are to be told.
    fn commit(&mut self, changes: impl IntoIterator<Item = Change>) -> Vec<NodeId> {
        let index = self.index() + 1;
        let changes = changes.into_iter().collect();
        self.store.apply(index, &Transaction { changes, ..Transaction::new(model::Timestamp(index)) }).unwrap();
        let Some(Event::Commit(commit)) = self.changes.try_next() else { panic!("a commit is told") };
        self.networks.commit(&commit, &self.store.snapshot()).into_iter().collect()
    }

    fn index(&self) -> u64 {
        self.store.snapshot().index()
    }

    /// A manager that has just been started with the same state.
    fn restarted(&self) -> Networks {
        let mut networks = Networks::default();
        networks.start_over(&self.store.snapshot());
        networks
    }

    fn news(&self, network: &NetworkId, known: Option<&mut Known>) -> Option<News> {
        self.networks.news(network, known, self.index())
    }

    /// What an agent knows that was told so much now.
    fn known(&self, news: &News) -> Known {
        Known { index: self.index(), digest: news.digest, is_from_here: true }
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

/// A task on the network and on a node.
fn task(n: u64, on: u64, state: TaskState) -> Task {
    let addresses = vec![format!("10.0.1.{n}/24").parse().unwrap()];
    let attachments = vec![Attachment { network: network().id, addresses, aliases: Vec::new() }];
    let mut task = Task { id: id(n), slot: n, node_id: Some(id(on)), attachments, ..testing::task() };
    task.status.state = state;
    task
}

fn endpoint(news: &News, n: u64) -> EndpointRecord {
    let id = ObjectId::from(id::<TaskId>(n));
    let (_, bytes) = news.put.iter().find(|(other, _)| *other == id).expect("it is told");
    model::persisted::decode(bytes).unwrap()
}

fn ids(news: &News) -> Vec<&str> {
    news.put.iter().map(|(id, _)| id.as_str()).collect()
}

// Promise: network-told
#[test]
fn a_change_is_encoded_once_and_told_to_whoever_is_there() {
    let (mut bench, front) = (Bench::new(), network().id);
    let nodes = (1..=200).map(|n| put(node(n)));
    let tasks = (1..=200).map(|n| put(task(n, n, TaskState::Running)));
    bench.commit([put(network())].into_iter().chain(nodes).chain(tasks));
    let first = bench.news(&front, None).expect("the agent has nothing");
    assert_eq!((first.whole, first.put.len()), (true, 201), "the network, and a container on each node");
    let mut known = bench.known(&first);
    assert_eq!(bench.news(&front, Some(&mut known)), None);

    let told = bench.commit([put(Task { desired: TaskState::Shutdown, ..task(7, 7, TaskState::Running) })]);
    assert_eq!(told.len(), 200);
    let news = bench.news(&front, Some(&mut known)).expect("it is news");
    assert_eq!((news.whole, ids(&news)), (false, vec![id::<TaskId>(7).as_str()]));
    let others = bench.news(&front, Some(&mut known.clone())).unwrap();
    assert_eq!(news.put[0].1.as_ptr(), others.put[0].1.as_ptr(), "the same bytes for all");

    // What says nothing new to others is not told.
    let mut pulled = task(8, 8, TaskState::Running);
    pulled.status.message = "started".into();
    assert!(bench.commit([put(pulled)]).is_empty());
    // Whoever is alone on another network hears of nobody here.
    let mut elsewhere = task(201, 201, TaskState::Running);
    let back = Network { id: id(9), ..testing::network("back") };
    elsewhere.attachments[0].network = back.id.clone();
    assert_eq!(bench.commit([put(back), put(node(201)), put(elsewhere)]), [id(201)]);
}

// Promise: network-ready
#[test]
fn a_container_takes_connections_while_it_runs_and_is_not_asked_to_stop() {
    use TaskState::{Assigned, Complete, Failed, Ready, Remove, Running, Shutdown, Starting};
    let (mut bench, front) = (Bench::new(), network().id);
    bench.commit([put(network()), put(node(1))]);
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
        bench.commit([put(Task { desired, ..task(5, 1, state) })]);
        let news = bench.news(&front, None).unwrap();
        let found = (news.put.len() == 2).then(|| endpoint(&news, 5));
        let found = found.map(|endpoint| (endpoint.is_ready, endpoint.is_yet_to_start));
        assert_eq!(found, expected, "{state}, should be {desired}");
    }
}

// Promise: network-bootstrap
#[test]
fn only_a_started_task_that_is_wanted_counts_as_starting() {
    use TaskState::{Ready, Running, Shutdown, Starting};
    let mut bench = Bench::new();
    bench.commit([put(network()), put(node(1))]);
    for (state, desired, expected) in
        [(Ready, Running, false), (Starting, Running, true), (Starting, Shutdown, false), (Running, Shutdown, false)]
    {
        bench.commit([put(Task { desired, ..task(5, 1, state) })]);
        assert_eq!(endpoint(&bench.news(&network().id, None).unwrap(), 5).is_starting, expected, "{state}, {desired}");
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
    assert_eq!(service_record(&service, &network()).unwrap().stack.as_deref(), Some("shop"));
}

#[test]
fn a_container_is_found_by_the_host_name_that_its_task_gives_it() {
    let (mut bench, front) = (Bench::new(), network().id);
    let with = |hostname: &str| {
        let mut task = task(5, 1, TaskState::Running);
        task.status.container = Some(ContainerStatus { id: "0123456789abcdef".into(), ..Default::default() });
        task.attachments[0].aliases = vec!["mq".into()];
        Arc::make_mut(&mut task.spec).container_mut().unwrap().hostname = hostname.into();
        task
    };
    let called = |name: &str| {
        let mut node = node(1);
        node.description.as_mut().unwrap().hostname = name.into();
        put(node)
    };
    bench.commit([put(network()), called("h")]);
    for (hostname, expected) in [
        ("", None),
        ("rabbit", Some("rabbit")),
        ("rabbit-{{.Task.Slot}}.{{.Node.Hostname}}", Some("rabbit-5.h")),
        ("{{.Service.Labels.none}}", None),
    ] {
        bench.commit([put(with(hostname))]);
        let aliases = endpoint(&bench.news(&front, None).unwrap(), 5).aliases;
        let names: Vec<&str> = ["mq", "0123456789ab"].into_iter().chain(expected).collect();
        assert_eq!(aliases, names, "{hostname}");
    }
    bench.commit([put(with("{{.Node.Hostname}}"))]);
    bench.commit([called("other")]);
    assert_eq!(endpoint(&bench.news(&front, None).unwrap(), 5).aliases[2], "other");
}

// Promise: network-resume
#[test]
fn an_agent_goes_on_from_where_it_was_with_any_manager() {
    let (mut bench, front) = (Bench::new(), network().id);
    bench.commit([
        put(network()),
        put(node(1)),
        put(task(5, 1, TaskState::Running)),
        put(task(6, 1, TaskState::Running)),
    ]);
    let told = bench.news(&front, None).unwrap();
    // It was told elsewhere, long ago.
    let said = Known { is_from_here: false, ..bench.known(&told) };
    bench.store.advance(bench.index() + 5);
    let restarted = bench.restarted();
    let mut known = said.clone();
    assert_eq!(restarted.news(&front, Some(&mut known), bench.index()), None, "nothing has changed since");
    assert_eq!((known.index, known.is_from_here), (bench.index(), true));

    bench.commit([Change::Remove(id::<TaskId>(5).into())]);
    let news = bench.news(&front, Some(&mut said.clone())).unwrap();
    assert_eq!((news.whole, news.put.len(), &news.gone[..]), (false, 0, &[id::<TaskId>(5).into()][..]));
    // One that was started since then cannot know who went.
    let news = bench.restarted().news(&front, Some(&mut said.clone()), bench.index()).unwrap();
    assert_eq!((news.whole, news.put.len()), (true, 2));
    // One that is behind says nothing until it is not.
    let mut ahead = Known { index: bench.index() + 1, digest: 1, is_from_here: false };
    assert_eq!(bench.news(&front, Some(&mut ahead)), None);

    // More than it remembers of so small a network.
    let mut known = bench.known(&bench.news(&front, None).unwrap());
    for n in 0..=300 {
        let state = if n % 2 == 0 { TaskState::Starting } else { TaskState::Running };
        bench.commit([put(task(6, 1, state))]);
    }
    assert!(bench.news(&front, Some(&mut known)).unwrap().whole);
}

// Promise: network-resume
#[test]
fn a_commit_that_is_read_late_keeps_nothing_from_an_agent_that_was_told_of_it_elsewhere() {
    let (mut bench, front) = (Bench::new(), network().id);
    bench.commit([put(network()), put(node(1)), put(task(5, 1, TaskState::Starting))]);
    let apply = |bench: &mut Bench, state| {
        let (index, changes) = (bench.index() + 1, [5, 6].map(|n| put(task(n, 1, state))).into());
        bench.store.apply(index, &Transaction { changes, ..Transaction::new(model::Timestamp(index)) }).unwrap();
    };
    // One of the two is new.
    apply(&mut bench, TaskState::Running);
    let elsewhere = bench.restarted().news(&front, None, bench.index()).unwrap();
    let mut known = Known { is_from_here: false, ..bench.known(&elsewhere) };
    apply(&mut bench, TaskState::Failed);
    while let Some(Event::Commit(commit)) = bench.changes.try_next() {
        bench.networks.commit(&commit, &bench.store.snapshot());
    }
    let news = bench.news(&front, Some(&mut known)).unwrap();
    assert_eq!((news.whole, &news.gone[..]), (false, &[5, 6].map(|n| id::<TaskId>(n).into())[..]));
}

#[test]
fn commits_that_were_missed_are_made_up_for() {
    let (mut bench, front) = (Bench::new(), network().id);
    bench.commit([
        put(network()),
        put(node(1)),
        put(task(5, 1, TaskState::Running)),
        put(task(6, 1, TaskState::Running)),
    ]);
    let told = bench.news(&front, None).unwrap();
    let mut known = bench.known(&told);
    let changes = vec![Change::Remove(id::<TaskId>(5).into()), put(task(7, 1, TaskState::Running))];
    bench.store.apply(2, &Transaction { changes, ..Transaction::new(model::Timestamp(2)) }).unwrap();
    bench.networks.start_over(&bench.store.snapshot());
    // Who was told by this manager lacks only what it missed.
    let mut elsewhere = Known { is_from_here: false, ..known.clone() };
    let news = bench.news(&front, Some(&mut known)).unwrap();
    assert_eq!((news.whole, ids(&news), news.gone.len()), (false, vec![id::<TaskId>(7).as_str()], 1));
    assert!(bench.news(&front, Some(&mut elsewhere)).unwrap().whole);
    assert_eq!(news.digest, bench.restarted().news(&front, None, 2).unwrap().digest, "the same everywhere");
}

#[test]
fn where_a_node_takes_packets_is_said_of_all_its_containers() {
    let (mut bench, front) = (Bench::new(), network().id);
    bench.commit([put(network()), put(node(1)), put(node(2)), put(task(5, 1, TaskState::Running))]);
    let mut known = bench.known(&bench.news(&front, None).unwrap());
    let moved = model::Node { description: node(9).description, ..node(1) };
    assert_eq!(bench.commit([put(moved)]), [id(1)]);
    let news = bench.news(&front, Some(&mut known)).unwrap();
    assert_eq!(endpoint(&news, 5).data_path.to_string(), "10.0.0.9");
}

// Promise: rollout-lost
#[test]
fn whoever_is_on_a_node_that_is_down_is_gone_until_it_is_back() {
    let (mut bench, front) = (Bench::new(), network().id);
    let tasks = [put(task(5, 1, TaskState::Running)), put(task(6, 2, TaskState::Running))];
    bench.commit([put(network()), put(node(1)), put(node(2))].into_iter().chain(tasks));
    let mut known = bench.known(&bench.news(&front, None).unwrap());
    let mut down = node(1);
    down.status.state = model::NodeState::Down;
    assert_eq!(bench.commit([put(down)]), [id(2)]);
    let news = bench.news(&front, Some(&mut known)).unwrap();
    assert_eq!((news.put.len(), &news.gone[..]), (0, &[id::<TaskId>(5).into()][..]));
    known = bench.known(&news);
    assert_eq!(bench.commit([put(node(1))]), [id(1), id(2)]);
    assert!(endpoint(&bench.news(&front, Some(&mut known)).unwrap(), 5).is_ready);
}

// Promise: network-ingress
#[test]
fn every_node_is_told_of_published_ports_and_of_all_nodes() {
    let mut bench = Bench::new();
    let mut ingress = Network { id: id(99), ..testing::network("ingress") };
    ingress.spec.ingress = true;
    let port = |mode| PortConfig {
        name: String::new(),
        protocol: Default::default(),
        target_port: 80,
        published_port: 8080,
        mode,
        host_ips: Vec::new(),
    };
    let mut web = testing::service("web");
    web.endpoint.ports = vec![port(model::PublishMode::Ingress), port(model::PublishMode::Host)];
    // Whatever came first.
    bench.commit([put(node(1)), put(web), put(testing::service("other"))]);
    assert_eq!(bench.commit([put(ingress.clone())]), [id(1)]);
    assert_eq!(bench.commit([put(node(2))]), [id(1), id(2)]);
    assert_eq!(bench.networks.everywhere(), &BTreeSet::from([ingress.id.clone()]));
    let news = bench.news(&ingress.id, None).unwrap();
    let (mut services, mut nodes) = (Vec::<ServiceRecord>::new(), Vec::<NodeRecord>::new());
    for (id, bytes) in &news.put {
        match id {
            ObjectId::Service(_) => services.push(model::persisted::decode(bytes).unwrap()),
            ObjectId::Node(_) => nodes.push(model::persisted::decode(bytes).unwrap()),
            other => assert_eq!(*other, ObjectId::from(&ingress.id)),
        }
    }
    assert_eq!((services.len(), services[0].name.as_str(), services[0].ports.len()), (1, "web", 1));
    assert_eq!(nodes.iter().map(|n| n.data_path.to_string()).collect::<Vec<_>>(), ["10.0.0.1", "10.0.0.2"]);
    // One with routes and `--endpoint-mode dnsrr`: it has neither a port nor an address there.
    let mut routed = testing::service("routed");
    for has_routes in [true, false] {
        routed.spec.has_traefik_routes = has_routes;
        assert_eq!(bench.commit([put(routed.clone())]), [id(1), id(2)], "has routes: {has_routes}");
    }
    bench.commit([Change::Remove(ingress.id.clone().into())]);
    assert!(bench.networks.everywhere().is_empty() && bench.news(&ingress.id, None).is_none());
}

// Promise: network-keys
#[test]
fn an_encrypted_network_has_keys_of_its_own() {
    let mut bench = Bench::new();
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
    bench.commit([put(cluster(&[1])), put(network()), put(encrypted(91, "a")), put(encrypted(92, "b")), put(node(1))]);
    bench.commit([put(task)]);
    let keys = |news: &News| {
        let of_cluster = |(id, _): &&(ObjectId, Bytes)| matches!(id, ObjectId::Cluster(_));
        let record = news.put.iter().find(of_cluster).map(|(_, bytes)| model::persisted::decode::<KeysRecord>(bytes));
        record.map(|record| record.unwrap().keys)
    };
    let first = bench.news(&id(91), None).unwrap();
    let (a, b) = (keys(&first).unwrap(), keys(&bench.news(&id(92), None).unwrap()).unwrap());
    assert_eq!((a[0].id, a.len(), keys(&bench.news(&network().id, None).unwrap())), (1, 1, None));
    assert!(a[0].key != b[0].key && a[0].key != [1; 32], "what opens one opens nothing else");
    // Whoever is there hears of new ones, and of nothing else.
    let mut known = bench.known(&first);
    assert_eq!(bench.commit([put(cluster(&[1, 2]))]), [id(1)]);
    let news = bench.news(&id(91), Some(&mut known)).unwrap();
    let changed = keys(&news).unwrap();
    assert_eq!((news.put.len(), changed.len(), &changed[0]), (1, 2, &a[0]));
    let mut renamed = cluster(&[1, 2]);
    renamed.subnet_size = 25;
    assert!(bench.commit([put(renamed)]).is_empty());
}
