use super::*;
use crate::testing::task_id;
use model::testing::{self, id};
use network::driver::{Endpoint, KnownNetwork};

/// What managers have told a node of an attachable network: a task here, and a container elsewhere.
fn wanted() -> Wanted {
    let mut network = testing::network("front");
    network.spec.attachable = true;
    let mut wanted = Wanted::nothing("192.0.2.1".parse().unwrap(), 4789);
    wanted.networks.insert(network.id.clone(), Arc::new(network));
    tell(&mut wanted, 1, "10.0.1.5", "192.0.2.1", false);
    tell(&mut wanted, 2, "10.0.1.200", "192.0.2.2", true);
    wanted
}

fn tell(wanted: &mut Wanted, n: u8, at: &str, node: &str, is_plain: bool) {
    let network = testing::network("front").id;
    let record = EndpointRecord {
        network: network.clone(),
        task: task_id(n),
        service: id(100),
        is_plain,
        default_route_port: None,
        name: format!("c{n}"),
        aliases: Vec::new(),
        addresses: vec![at.parse().unwrap()],
        node: id(200),
        data_path: node.parse().unwrap(),
        is_ready: true,
        is_yet_to_start: false,
        is_starting: false,
        network_order: 0,
    };
    wanted.endpoints.insert((network, task_id(n)), Arc::new(record));
}

/// What the driver knows when containers with these addresses are on the network.
fn driver(addresses: &[&str]) -> State {
    let front = testing::network("front");
    let known = KnownNetwork::from(&front);
    let end = |address: &&str| {
        let addresses = vec![format!("{address}/24").parse().unwrap()];
        let mac = network::Mac::of([address.parse().unwrap()]).unwrap();
        let end = Endpoint {
            network: "n".into(),
            addresses,
            mac,
            sandbox: None,
            has_resolvers: false,
            host_ports: Vec::new(),
        };
        (format!("end of {address}"), end)
    };
    State { networks: [("n".into(), known)].into(), endpoints: addresses.iter().map(end).collect(), own_address: None }
}

fn member(address: &str, labels: &[&str]) -> (String, NetworkMember) {
    let endpoint = format!("end of {address}");
    let labels = labels.iter().map(|label| ((*label).to_owned(), String::new())).collect();
    let member = NetworkMember {
        endpoint: endpoint.clone(),
        container: "c".into(),
        name: "db".into(),
        labels,
        ..Default::default()
    };
    (endpoint, member)
}

/// An address, and the name of whoever has it.
type Place = (String, Option<String>);

fn said(wanted: &Wanted, driver: &State, members: &[(String, NetworkMember)]) -> Option<(Vec<Place>, bool)> {
    let (places, is_whole) =
        places(wanted, driver, &members.iter().cloned().collect(), &BTreeSet::new(), &BTreeSet::new())?;
    let place = |place: ReportedPlace| (place.addresses[0].to_string(), place.container.map(|c| c.name));
    Some((places.into_iter().map(place).collect(), is_whole))
}

#[test]
fn managers_are_told_of_containers_that_are_no_tasks() {
    let wanted = wanted();
    let driver = driver(&["10.0.1.5", "10.0.1.6", "10.0.1.7"]);
    let at = |address: &str, name: Option<&str>| (address.to_owned(), name.map(str::to_owned));
    // The second is a task's that managers have forgotten. Nobody knows the third yet.
    let members = [member("10.0.1.6", &[TASK_LABEL])];
    assert_eq!(said(&wanted, &driver, &members), Some((vec![at("10.0.1.7", None)], false)));
    let members = [member("10.0.1.6", &[TASK_LABEL]), member("10.0.1.7", &[])];
    assert_eq!(said(&wanted, &driver, &members), Some((vec![at("10.0.1.7", Some("db"))], true)));
}

#[test]
fn a_name_that_managers_know_is_not_taken_back_before_the_engine_has_said_it_again() {
    let mut wanted = wanted();
    tell(&mut wanted, 3, "10.0.1.7", "192.0.2.1", true);
    let driver = driver(&["10.0.1.7"]);
    assert_eq!(said(&wanted, &driver, &[]), None);
    assert!(said(&wanted, &driver, &[member("10.0.1.7", &[])]).is_some_and(|(_, is_whole)| is_whole));
}

#[test]
fn containers_on_internal_networks_are_outward_by_other_networks_of_their_engine() {
    let mut wanted = wanted();
    let driver = driver(&["10.0.1.5", "10.0.1.6", "10.0.1.7", "10.0.1.8", "10.0.1.9"]);
    let on = |address: &str, networks: &[&str]| {
        let (end, member) = member(address, &[]);
        (end, NetworkMember { networks: networks.iter().map(|n| (*n).to_owned()).collect(), ..member })
    };
    // The first is a task's, and nobody knows the last yet.
    let members = [
        on("10.0.1.5", &["n", "own"]),
        on("10.0.1.6", &["n"]),
        on("10.0.1.7", &["n", "closed"]),
        on("10.0.1.8", &["n", "closed", "own"]),
    ];
    let network = |id: &str, internal| NetworkState { id: id.into(), internal, ..NetworkState::default() };
    let networks = [network("n", true), network("closed", true), network("own", false)];
    let outward = |wanted: &Wanted| outward(wanted, &driver, &members.iter().cloned().collect(), &networks);
    assert_eq!(outward(&wanted), Outward::new(), "who is on a network that leads out is free anyway");
    let front = wanted.networks.values_mut().next().unwrap();
    Arc::make_mut(front).spec.internal = true;
    let id = front.id.clone();
    assert_eq!(outward(&wanted), [((id, "10.0.1.8".parse().unwrap()), "end of 10.0.1.8".to_owned())].into());
}

fn plain(wanted: &Wanted, driver: State) -> PlainContainers {
    let plain = PlainContainers::default();
    plain.follow(watch::channel(Some(Arc::new(wanted.clone()))).1, watch::channel(Arc::new(driver)).1);
    plain
}

fn wish(address: Option<&str>) -> AddressWish {
    AddressWish { network: testing::network("front").id, address: address.map(|a| a.parse().unwrap()), is_ipv6: false }
}

#[tokio::test(start_paused = true)]
async fn without_managers_containers_start_again_with_the_addresses_that_the_node_has() {
    let mut wanted = wanted();
    let nobody = plain(&wanted, driver(&[])).give(wish(None)).await;
    assert!(nobody.is_err_and(|why| why.contains("none of them answers")));
    for (n, address) in [(3, "10.0.1.7"), (4, "10.0.1.8"), (5, "10.0.1.9")] {
        tell(&mut wanted, n, address, "192.0.2.1", true);
    }
    // One runs still.
    let plain = plain(&wanted, driver(&["10.0.1.8"]));
    assert_eq!(plain.give(wish(None)).await, Ok("10.0.1.7/24".parse().unwrap()));
    assert_eq!(plain.give(wish(None)).await, Ok("10.0.1.9/24".parse().unwrap()));
    // The first has ended before the third has waited for managers.
    assert_eq!(plain.give(wish(None)).await, Ok("10.0.1.7/24".parse().unwrap()));
    // A task's container needs nobody's leave.
    let before = Instant::now();
    assert_eq!(plain.give(wish(Some("10.0.1.5"))).await, Ok("10.0.1.5/24".parse().unwrap()));
    assert_eq!(before.elapsed(), Duration::ZERO);
}
