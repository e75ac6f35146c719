//! Tests a node's data path (its container networking) on the real kernel. Network namespaces stand in for containers,
//! and the test sends the network driver requests that Docker Engine would send. Requires root, `ip` and `nft`.
#![allow(clippy::disallowed_methods)] // the test uses real processes and sockets

use crate::common::lab::{NetnsLab, ip, serve_example};
use seams::{Env, MemoryDisk, Tasks};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, QTYPE, Question, RCODE, ResourceRecord, TYPE};
use std::net::{IpAddr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_network::driver::{DRIVER, DriverNetwork, DriverRequest, NewEndpoint};
use swarmlite_network::linux::LinuxFabric;
use swarmlite_network::testing::{network, no_networks, put_container, put_network, put_service};
use swarmlite_network::{DataPath, VethName};
use tokio::runtime::Runtime;
use tokio::sync::watch;

const SUBNET: &str = "10.0.1.0/24";
const WEB: &str = "10.0.1.5";
const CLIENT: &str = "10.0.1.6";

/// Sends a driver request, as the engine would.
fn driver_request(runtime: &Runtime, data_path: &Arc<DataPath>, request: DriverRequest) {
    runtime.block_on(data_path.handle(request)).unwrap();
}

/// Returns the engine's endpoint ID for a container address.
fn endpoint(at: &str) -> String {
    at.replace('.', "").repeat(8)
}

fn create(runtime: &Runtime, data_path: &Arc<DataPath>, at: &str, has_resolvers: bool) {
    let addresses = vec![format!("{at}/24").parse().unwrap()];
    let new = NewEndpoint {
        network: "n".into(),
        id: endpoint(at),
        addresses,
        mac: None,
        has_custom_dns: has_resolvers,
        host_address: None,
    };
    driver_request(runtime, data_path, DriverRequest::CreateEndpoint(new));
}

/// Moves the container's end of its veth pair into its namespace, as the engine does after `Join`.
fn move_in(lab: &NetnsLab, at: &str) {
    let (veth, container) = (VethName::from_endpoint_id(&endpoint(at)).unwrap().container_end(), lab.host(at));
    ip(&format!("link set {veth} netns {container}"));
    ip(&format!("-n {container} link set {veth} name eth0"));
    ip(&format!("-n {container} addr add {at}/24 dev eth0"));
    ip(&format!("-n {container} link set eth0 up"));
}

/// Returns the first address for a name, or the error code.
fn resolve(lab: &NetnsLab, from: &str, name: &'static str) -> Result<Option<IpAddr>, RCODE> {
    let mut packet = Packet::new_query(77);
    packet.questions.push(Question::new(Name::new(name).unwrap(), QTYPE::TYPE(TYPE::A), CLASS::IN.into(), false));
    let socket = lab.inside(from, || UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket.connect("10.0.1.1:53").unwrap();
    socket.send(&packet.build_bytes_vec().unwrap()).unwrap();
    let mut buffer = [0; 512];
    let length = socket.recv(&mut buffer).unwrap();
    let reply = Packet::parse(&buffer[..length]).unwrap();
    let address = |record: &ResourceRecord<'_>| match &record.rdata {
        RData::A(a) => IpAddr::from(a.address.to_be_bytes()),
        other => panic!("{name}: {other:?}"),
    };
    if reply.rcode() == RCODE::NoError { Ok(reply.answers.first().map(address)) } else { Err(reply.rcode()) }
}

#[test]
#[ignore = "requires root"]
fn kernel_new_container_reaches_service_by_name() {
    #[allow(deprecated)] // Deprecated only because unsharing file descriptor tables is unsafe.
    let unshared = rustix::thread::unshare(rustix::thread::UnshareFlags::NEWNET);
    unshared.expect("this test makes network namespaces, which needs root");
    for command in [
        "link add u0 type veth peer name u1",
        "addr add 192.0.2.1/24 dev u0",
        "link set u0 up",
        "link set u1 up",
        "link set lo up",
    ] {
        ip(command);
    }
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", SUBNET);
    put_service(&mut desired, &front, 1, "web shop", "10.0.1.2");
    put_container(&mut desired, &front, (1, 1), "web.1", WEB, true);
    put_container(&mut desired, &front, (2, 2), "client.1", CLIENT, true);

    let mut lab = NetnsLab::new("d", &[]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let (tasks, (sender, receiver)) = (Tasks::new(), watch::channel(Some(Arc::new(desired.clone()))));
    let data_path = runtime.block_on(async {
        let fabric = Arc::new(LinuxFabric::new(&lab.host("n"), tasks.clone()));
        fabric.check().await.unwrap();
        // Without a `resolv.conf`, the upstream resolver is localhost.
        let env = Env { disk: Arc::new(MemoryDisk::default()), ..seams::real::env() };
        DataPath::open(fabric, env, "/driver".into(), "/none".into(), receiver, &tasks).await.unwrap()
    });
    let upstream = UdpSocket::bind("127.0.0.1:53").unwrap();
    std::thread::spawn(move || serve_example(&upstream));
    let running = Arc::clone(&data_path);
    let _entered = runtime.enter();
    drop(tasks.spawn("data path", async move { running.run().await }));
    driver_request(
        &runtime,
        &data_path,
        DriverRequest::CreateNetwork("n".into(), DriverNetwork::from(&network(1, "front", SUBNET))),
    );

    // A newer engine creates the sandbox (the container's network namespace) before `Join`.
    lab.add(WEB);
    create(&runtime, &data_path, WEB, false);
    driver_request(&runtime, &data_path, DriverRequest::Join(endpoint(WEB), lab.path(WEB)));
    move_in(&lab, WEB);
    lab.serve(WEB);
    assert_eq!(lab.connect_with_greeting(WEB, "10.0.1.2:80").unwrap().1, WEB, "a task reaches itself via its VIP");

    // An older engine creates the sandbox after `Join`, and starts the container immediately.
    create(&runtime, &data_path, CLIENT, true);
    driver_request(&runtime, &data_path, DriverRequest::Join(endpoint(CLIENT), lab.path(CLIENT)));
    lab.add(CLIENT);
    move_in(&lab, CLIENT);
    let shop = resolve(&lab, CLIENT, "shop").unwrap().unwrap();
    let (_, at, client) = lab.connect_with_greeting(CLIENT, &format!("{shop}:80")).unwrap();
    assert_eq!((shop.to_string().as_str(), at.as_str(), client.as_str()), ("10.0.1.2", WEB, CLIENT));

    let until = |description: &str, condition: &dyn Fn() -> bool| {
        let since = std::time::Instant::now();
        while !condition() {
            assert!(since.elapsed() < Duration::from_secs(20), "timed out waiting until {description}");
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let is_accepted = "/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal";
    let is_accepted = || lab.inside(CLIENT, || std::fs::read_to_string(is_accepted).unwrap().trim() == "1");
    until("conntrack accepts out-of-window packets", &is_accepted);

    // External names are normally forwarded to the node's resolvers. `CLIENT` has custom DNS servers, so it gets
    // SERVFAIL instead, which makes the engine try those servers.
    assert_eq!(resolve(&lab, WEB, "example.com"), Ok(None));
    assert_eq!(resolve(&lab, CLIENT, "example.com"), Err(RCODE::ServerFailure));

    // Add a service while the container runs.
    put_service(&mut desired, &front, 3, "late", "10.0.1.3");
    put_container(&mut desired, &front, (3, 1), "web.1", WEB, true);
    sender.send_replace(Some(Arc::new(desired)));
    let rules = |at: &str| {
        let args = ["netns", "exec", &lab.host(at), "nft", "list", "ruleset"];
        String::from_utf8(Command::new("ip").args(args).output().unwrap().stdout).unwrap()
    };
    until("the new service has its VIP rule", &|| rules(CLIENT).contains("10.0.1.3"));
    assert_eq!(lab.connect_with_greeting(CLIENT, "10.0.1.3:80").unwrap().1, WEB);

    // The container leaves the network and keeps running. Then the network is removed.
    assert!(rules(CLIENT).contains(DRIVER));
    driver_request(&runtime, &data_path, DriverRequest::Leave(endpoint(CLIENT)));
    until("the container's rules are removed", &|| rules(CLIENT).is_empty());
    driver_request(&runtime, &data_path, DriverRequest::Leave(endpoint(WEB)));
    sender.send_replace(Some(Arc::new(no_networks())));
    let namespace = format!("{}-{}", lab.path("n"), network(1, "front", SUBNET).vni);
    until("the network is gone", &|| !std::path::Path::new(&namespace).exists());
    assert!(runtime.block_on(tasks.shutdown(Duration::from_secs(5))));
}
