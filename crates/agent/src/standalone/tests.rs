//! Tests how standalone containers (those that are not swarm tasks) get addresses and are reported to the managers.

use super::*;
use crate::testing::task_id;
use model::EndpointRecord;
use model::testing::{self, id};
use network::driver::{DriverNetwork, Endpoint};

/// Returns the desired state of an attachable network with a local task and a remote standalone container.
fn desired_networks() -> DesiredNetworks {
    let mut network = testing::network("front");
    network.spec.attachable = true;
    let mut desired = DesiredNetworks::empty("192.0.2.1".parse().unwrap(), 4789);
    desired.networks.insert(network.id.clone(), Arc::new(network));
    add_endpoint(&mut desired, 1, "10.0.1.5", "192.0.2.1", false);
    add_endpoint(&mut desired, 2, "10.0.1.200", "192.0.2.2", true);
    desired
}

fn add_endpoint(desired: &mut DesiredNetworks, n: u8, at: &str, node: &str, is_standalone: bool) {
    let network = testing::network("front").id;
    let record = EndpointRecord {
        network: network.clone(),
        task: task_id(n),
        service: id(100),
        is_standalone,
        default_route_port: None,
        name: format!("c{n}"),
        aliases: Vec::new(),
        addresses: vec![at.parse().unwrap()],
        node: id(200),
        data_path: node.parse().unwrap(),
        is_ready: true,
        is_yet_to_start: false,
        is_starting: false,
        awaits_health_check: false,
        is_confined: false,
        network_order: 0,
    };
    desired.endpoints.insert(record.into());
}

/// Returns the driver's state for containers with these addresses.
fn driver(addresses: &[&str]) -> DriverState {
    let front = testing::network("front");
    let known = DriverNetwork::from(&front);
    let end = |address: &&str| {
        let addresses = vec![format!("{address}/24").parse().unwrap()];
        let mac = network::Mac::derive([address.parse().unwrap()]).unwrap();
        let end = Endpoint {
            network: "n".into(),
            addresses,
            mac,
            sandbox: None,
            has_resolvers: false,
            host_address: None,
            host_ports: Vec::new(),
        };
        (format!("end of {address}"), end)
    };
    DriverState {
        networks: [("n".into(), known)].into(),
        endpoints: addresses.iter().map(end).collect(),
        own_address: None,
    }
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

/// An address and its container's name.
type Reported = (String, Option<String>);

fn reported(
    desired: &DesiredNetworks,
    driver: &DriverState,
    members: &[(String, NetworkMember)],
) -> Option<(Vec<Reported>, bool)> {
    let (attachments, is_complete) =
        build_report(desired, driver, &members.iter().cloned().collect(), &BTreeSet::new(), &BTreeSet::new())?;
    let attachment =
        |attachment: ReportedAttachment| (attachment.addresses[0].to_string(), attachment.container.map(|c| c.name));
    Some((attachments.into_iter().map(attachment).collect(), is_complete))
}

#[test]
fn report_lists_only_standalone_containers() {
    let desired = desired_networks();
    let driver = driver(&["10.0.1.5", "10.0.1.6", "10.0.1.7"]);
    let at = |address: &str, name: Option<&str>| (address.to_owned(), name.map(str::to_owned));
    // 10.0.1.6 belongs to a task that the managers have deleted. The container with 10.0.1.7 is not identified yet.
    let members = [member("10.0.1.6", &[TASK_LABEL])];
    assert_eq!(reported(&desired, &driver, &members), Some((vec![at("10.0.1.7", None)], false)));
    let members = [member("10.0.1.6", &[TASK_LABEL]), member("10.0.1.7", &[])];
    assert_eq!(reported(&desired, &driver, &members), Some((vec![at("10.0.1.7", Some("db"))], true)));
}

#[test]
fn report_waits_for_names_of_known_containers() {
    let mut desired = desired_networks();
    add_endpoint(&mut desired, 3, "10.0.1.7", "192.0.2.1", true);
    let driver = driver(&["10.0.1.7"]);
    assert_eq!(reported(&desired, &driver, &[]), None);
    assert!(reported(&desired, &driver, &[member("10.0.1.7", &[])]).is_some_and(|(_, is_complete)| is_complete));
}

/// A standalone container on an internal swarm network is "outward" if it is also on a non-internal network.
#[test]
fn external_engine_network_makes_container_outward() {
    let mut desired = desired_networks();
    let driver = driver(&["10.0.1.5", "10.0.1.6", "10.0.1.7", "10.0.1.8", "10.0.1.9"]);
    let on = |address: &str, networks: &[&str]| {
        let (end, member) = member(address, &[]);
        (end, NetworkMember { networks: networks.iter().map(|n| (*n).to_owned()).collect(), ..member })
    };
    // 10.0.1.5 belongs to a task. The container with 10.0.1.9 is not identified yet.
    let members = [
        on("10.0.1.5", &["n", "own"]),
        on("10.0.1.6", &["n"]),
        on("10.0.1.7", &["n", "closed"]),
        on("10.0.1.8", &["n", "closed", "own"]),
    ];
    let network = |id: &str, internal| NetworkState { id: id.into(), internal, ..NetworkState::default() };
    let networks = [network("n", true), network("closed", true), network("own", false)];
    let outward = |desired: &DesiredNetworks| outward(desired, &driver, &members.iter().cloned().collect(), &networks);
    assert_eq!(outward(&desired), OutwardAddresses::new(), "the swarm network is not internal yet");
    let front = desired.networks.values_mut().next().unwrap();
    Arc::make_mut(front).spec.internal = true;
    let id = front.id.clone();
    assert_eq!(outward(&desired), [((id, "10.0.1.8".parse().unwrap()), "end of 10.0.1.8".to_owned())].into());
}

fn standalone_containers(desired: &DesiredNetworks, driver: DriverState) -> StandaloneContainers {
    let standalone = StandaloneContainers::default();
    standalone.follow(watch::channel(Some(Arc::new(desired.clone()))).1, watch::channel(Arc::new(driver)).1);
    standalone
}

fn request(address: Option<&str>) -> AddressRequest {
    AddressRequest {
        network: testing::network("front").id,
        address: address.map(|a| a.parse().unwrap()),
        is_ipv6: false,
    }
}

#[tokio::test(start_paused = true)]
async fn addresses_are_reused_without_managers() {
    let mut desired = desired_networks();
    let result = standalone_containers(&desired, driver(&[])).allocate(request(None)).await;
    assert!(result.is_err_and(|reason| reason.contains("no manager responded")));
    for (n, address) in [(3, "10.0.1.7"), (4, "10.0.1.8"), (5, "10.0.1.9")] {
        add_endpoint(&mut desired, n, address, "192.0.2.1", true);
    }
    // The managers have recorded these three addresses for this node. Only 10.0.1.8 is still in use, so the node can
    // reuse the other two.
    let standalone = standalone_containers(&desired, driver(&["10.0.1.8"]));
    assert_eq!(standalone.allocate(request(None)).await, Ok("10.0.1.7/24".parse().unwrap()));
    assert_eq!(standalone.allocate(request(None)).await, Ok("10.0.1.9/24".parse().unwrap()));
    // 10.0.1.7 was allocated above, but no container has used it. It becomes free again after `SPARE_ADDRESS_TTL`,
    // which elapses while the next request waits for a manager.
    assert_eq!(standalone.allocate(request(None)).await, Ok("10.0.1.7/24".parse().unwrap()));
    // A task's address needs no manager.
    let before = Instant::now();
    assert_eq!(standalone.allocate(request(Some("10.0.1.5"))).await, Ok("10.0.1.5/24".parse().unwrap()));
    assert_eq!(before.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn address_request_times_out_while_the_session_stays_open() {
    type Connection = std::io::Result<hyper_util::rt::TokioIo<tokio::io::DuplexStream>>;
    let stalled = tower::service_fn(|_| std::future::pending::<Connection>());
    let channel = tonic::transport::Endpoint::from_static("http://manager").connect_with_connector_lazy(stalled);
    let containers = StandaloneContainers::default();
    let session = ManagerSession { client: DispatcherClient::new(channel), session_id: "s".into() };
    containers.session.send_replace(Some(session));
    let result = timeout(ALLOCATION_TIMEOUT + RPC_TIMEOUT, containers.allocate(request(None))).await;
    assert!(result.expect("the request must end at its deadline").unwrap_err().starts_with(NO_MANAGER));
}

#[tokio::test(start_paused = true)]
async fn static_address_is_validated_without_managers() {
    let standalone = standalone_containers(&desired_networks(), driver(&[]));
    for (address, is_valid) in [("10.0.1.0", false), ("10.0.1.1", false), ("10.0.1.255", false), ("10.0.1.254", true)] {
        assert_eq!(standalone.allocate(request(Some(address))).await.is_ok(), is_valid, "{address}");
    }
}
