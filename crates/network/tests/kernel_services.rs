//! Tests of service DNS and virtual IPs (VIPs) on the real kernel, with network namespaces as containers. Requires
//! root, `ip` and `nft`.
#![allow(clippy::disallowed_methods)] // the tests use real threads and sockets

use crate::common::lab::{NetnsLab, check_echo, ip, serve_example, udp_responder};
use seams::real::{OsRand, TokioNet};
use seams::{Net as _, Tasks};
use simple_dns::{CLASS, Name, Packet, QTYPE, Question, RCODE, TYPE};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use swarmlite_network::balance::{Namespace, RuleManager, vip_rules};
use swarmlite_network::dns::{DnsServer, DnsState, Resolvers};
use swarmlite_network::testing::{address, id, no_networks, put_container, put_network, put_service};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires root"]
async fn kernel_vip_balances_and_drains_connections() {
    let (one, two, three) = ("10.1.0.11", "10.1.0.12", "10.1.0.13");
    let lab = NetnsLab::new("v", &[one, two, three]);
    lab.serve(one);
    lab.serve(two);
    lab.serve(three);
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    put_service(&mut desired, &front, 1, "web", "10.1.0.2");
    put_container(&mut desired, &front, (1, 1), "web.1", one, true);
    put_container(&mut desired, &front, (1, 2), "web.2", two, true);
    let mut manager = lab.rule_manager(three);
    assert_eq!(manager.apply(vip_rules(&desired, [&front])).await.unwrap(), 0);
    let count = || {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for _ in 0..40 {
            *counts.entry(lab.connect(three, "10.1.0.2:80").unwrap().1).or_default() += 1;
        }
        counts
    };
    let counts = count();
    assert!(counts.len() == 2 && counts.values().all(|times| *times >= 5), "{counts:?}");

    // A stopping container keeps its connections and gets no new ones.
    let to_one = || loop {
        let (stream, at) = lab.connect(three, "10.1.0.2:80").unwrap();
        if at == one {
            return stream;
        }
    };
    let (mut busy, mut waiting) = (to_one(), to_one());
    put_container(&mut desired, &front, (1, 1), "web.1", one, false);
    assert_eq!(manager.apply(vip_rules(&desired, [&front])).await.unwrap(), 0);
    assert_eq!(count().into_keys().collect::<Vec<_>>(), [two]);
    check_echo(&mut busy).unwrap();
    // Connections also survive when a restarted process reloads the rules.
    let mut manager = lab.rule_manager(three);
    assert_eq!(manager.apply(vip_rules(&desired, [&front])).await.unwrap(), 0);
    check_echo(&mut busy).unwrap();

    // Connections to a lost container are reset immediately, although the container itself can no longer send a reset.
    desired.endpoints.remove(&front, &id(1));
    ip(&format!("-n {} link set eth0 down", lab.host(one)));
    let since = Instant::now();
    let reader = std::thread::spawn(move || waiting.read(&mut [0]).map_err(|error| error.kind()));
    assert!(manager.apply(vip_rules(&desired, [&front])).await.unwrap() >= 2);
    let result = reader.join().unwrap();
    assert!(matches!(result, Err(ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset)), "{result:?}");
    assert!(check_echo(&mut busy).is_err());
    assert!(since.elapsed() < Duration::from_secs(3), "{:?}", since.elapsed());

    // Without a ready backend, connections are refused. Once the client's own container becomes a backend, it reaches
    // itself through the VIP.
    desired.endpoints = Default::default();
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    let refused = lab.connect(three, "10.1.0.2:80").unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    put_container(&mut desired, &front, (1, 3), "web.3", three, true);
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    let (mut itself, at) = lab.connect(three, "10.1.0.2:80").unwrap();
    assert_eq!(at, three);
    check_echo(&mut itself).unwrap();

    // A connection may miss the NAT chain `balance` during a rule update. Simulate that by flushing the chain. The
    // backup chain `balance_again` must then translate the VIP to a backend's address.
    ip(&format!("netns exec {} nft flush chain ip swarmlite balance", lab.host(three)));
    assert_eq!(lab.connect(three, "10.1.0.2:80").unwrap().1, three);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires root"]
async fn kernel_forwarded_traffic_reaches_vips() {
    let (web, gateway, behind) = ("10.1.0.11", "10.1.0.12", "10.2.0.2");
    let mut lab = NetnsLab::new("vp", &[web, gateway]);
    lab.serve(web);
    let (inner, outer) = (lab.add(behind), lab.host(gateway));
    for command in [
        format!("-n {inner} link add eth0 type veth peer name inner netns {outer}"),
        format!("-n {inner} addr add {behind}/24 dev eth0"),
        format!("-n {inner} link set eth0 up"),
        format!("-n {outer} addr add 10.2.0.1/24 dev inner"),
        format!("-n {outer} link set inner up"),
        format!("-n {inner} route add default via 10.2.0.1"),
        format!("-n {} route add 10.2.0.0/24 via {gateway}", lab.host(web)),
        format!("netns exec {outer} sysctl -qw net.ipv4.ip_forward=1"),
    ] {
        ip(&command);
    }
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    put_service(&mut desired, &front, 1, "web", "10.1.0.2");
    put_container(&mut desired, &front, (1, 1), "web.1", web, true);
    put_service(&mut desired, &front, 2, "nobody", "10.1.0.3");
    lab.rule_manager(gateway).apply(vip_rules(&desired, [&front])).await.unwrap();
    for from in [gateway, behind] {
        let (mut stream, at, client) = lab.connect_with_greeting(from, "10.1.0.2:80").unwrap();
        assert_eq!((at.as_str(), client.as_str()), (web, from));
        check_echo(&mut stream).unwrap();
        let refused = lab.connect(from, "10.1.0.3:80").unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "from {from}");
    }
}

// Promise: rollout-lost
#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires root"]
async fn kernel_pending_connection_moves_to_new_backend() {
    let (lost, other, client) = ("10.1.0.11", "10.1.0.12", "10.1.0.13");
    let lab = NetnsLab::new("w", &[lost, other, client]);
    lab.serve(lost);
    lab.serve(other);
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    put_service(&mut desired, &front, 1, "web", "10.1.0.2");
    put_container(&mut desired, &front, (1, 1), "web.1", lost, true);
    let mut manager = lab.rule_manager(client);
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    // Connect once, so that the client caches the container's MAC address. Then make the container drop all packets.
    lab.connect(client, "10.1.0.2:80").unwrap();
    ip(&format!("netns exec {} nft add table ip lost", lab.host(lost)));
    let drop_all = "add chain ip lost in { type filter hook input priority 0 ; policy drop ; }";
    ip(&format!("netns exec {} nft {drop_all}", lab.host(lost)));
    let answered = std::thread::scope(|scope| {
        let connecting = scope.spawn(|| lab.connect(client, "10.1.0.2:80").unwrap().1);
        std::thread::sleep(Duration::from_millis(300));
        put_container(&mut desired, &front, (1, 1), "web.1", lost, false);
        put_container(&mut desired, &front, (1, 2), "web.2", other, true);
        let make = manager.apply(vip_rules(&desired, [&front]));
        assert_eq!(tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(make)).unwrap(), 1);
        connecting.join().unwrap()
    });
    assert_eq!(answered, other);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires root"]
async fn kernel_udp_flow_moves_to_ready_backend() {
    let (one, two, three) = ("10.1.0.11", "10.1.0.12", "10.1.0.13");
    let lab = NetnsLab::new("u", &[one, two, three]);
    lab.echo(one);
    lab.echo(two);
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    put_service(&mut desired, &front, 1, "dns", "10.1.0.2");
    put_container(&mut desired, &front, (1, 1), "dns.1", one, true);
    let mut manager = lab.rule_manager(three);
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    let socket = lab.udp_socket(three, "10.1.0.2:80");
    assert_eq!(udp_responder(&socket).unwrap(), one);
    // Datagrams from the existing socket must switch from the stopping container to the new one.
    put_container(&mut desired, &front, (1, 1), "dns.1", one, false);
    put_container(&mut desired, &front, (1, 2), "dns.2", two, true);
    assert_eq!(manager.apply(vip_rules(&desired, [&front])).await.unwrap(), 1);
    assert_eq!(udp_responder(&socket).unwrap(), two);
    desired.endpoints = Default::default();
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    // The kernel returns `EPERM` for a datagram that a local rule rejects.
    assert_eq!(udp_responder(&socket).unwrap_err().kind(), ErrorKind::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires root"]
async fn kernel_removed_rules_are_restored() {
    let lab = NetnsLab::new("r", &["10.1.0.11"]);
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    put_service(&mut desired, &front, 1, "web", "10.1.0.2 fd00::2");
    put_container(&mut desired, &front, (1, 1), "web.1", "10.1.0.11 fd00::11", true);
    let mut manager = lab.rule_manager("10.1.0.11");
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    ip(&format!("netns exec {} nft flush ruleset", lab.host("10.1.0.11")));
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    // `nft -a` includes the rule handles, which change if a rule is recreated.
    let list = || {
        let args = ["netns", "exec", &lab.host("10.1.0.11"), "nft", "-a", "list", "ruleset"];
        String::from_utf8(Command::new("ip").args(args).output().unwrap().stdout).unwrap()
    };
    let listing = list();
    for part in ["10.1.0.2 : goto to_0a010002", "table ip6 swarmlite", "fd00::11"] {
        assert!(listing.contains(part), "{part} is not in {listing}");
    }
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    assert_eq!(list(), listing, "no rule was recreated");
    put_service(&mut desired, &front, 2, "db", "10.1.0.3");
    manager.apply(vip_rules(&desired, [&front])).await.unwrap();
    let (first, changed) = (listing.lines().next().unwrap(), list());
    assert!(
        changed.starts_with(first) && changed.contains("chain to_0a010003"),
        "the table was extended, not recreated: {changed}"
    );
    let gone =
        RuleManager::new(Namespace::at("/run/netns/slwt-none")).apply(vip_rules(&desired, [&front])).await.unwrap_err();
    assert_eq!(gone.to_string(), "network namespace /run/netns/slwt-none does not exist");
}

#[test]
#[ignore = "requires root"]
fn kernel_names_resolve_over_udp_and_tcp() {
    let mut lab = NetnsLab::new("n", &["10.1.0.11"]);
    lab.add("node");
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    put_service(&mut desired, &front, 1, "web", "10.1.0.2");
    for n in 0..100 {
        put_container(&mut desired, &front, (1, 100 + n), &format!("web.{n}"), &format!("10.1.0.{}", 100 + n), true);
    }
    let dns = Arc::new(DnsState::default());
    dns.update(Arc::new(desired));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("resolv.conf");
    std::fs::write(&file, "search example.org\nnameserver 127.0.0.1\n").unwrap();

    let upstream = lab.inside("node", || UdpSocket::bind("127.0.0.1:53").unwrap());
    std::thread::spawn(move || serve_example(&upstream));
    // The daemon's threads run in the node's namespace. The DNS sockets are bound in the network's namespace.
    let runtime = lab.inside("node", || tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap());
    let gateway: SocketAddr = "10.1.0.1:53".parse().unwrap();
    let sockets = lab.inside("br", || {
        runtime.block_on(async { (TokioNet.bind_udp(gateway).await.unwrap(), TokioNet.listen(gateway).await.unwrap()) })
    });
    let tasks = Tasks::new();
    let resolvers = Arc::new(Resolvers::new(seams::real::env(), file));
    runtime.block_on(async { DnsServer::start(front, dns, resolvers, Arc::new(OsRand), sockets, &tasks) });

    let message = |name: &'static str| {
        let mut packet = Packet::new_query(77);
        packet.questions.push(Question::new(Name::new(name).unwrap(), QTYPE::TYPE(TYPE::A), CLASS::IN.into(), false));
        packet.build_bytes_vec().unwrap()
    };
    let by_udp = |name| {
        let socket = lab.inside("10.1.0.11", || UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        socket.connect(gateway).unwrap();
        socket.send(&message(name)).unwrap();
        let mut buffer = vec![0; 512];
        let length = socket.recv(&mut buffer).unwrap();
        buffer.truncate(length);
        buffer
    };
    let reply = by_udp("web");
    let reply = Packet::parse(&reply).unwrap();
    assert_eq!((reply.id(), reply.answers.len()), (77, 1));
    assert!(format!("{:?}", reply.answers[0].rdata).contains(&u32::from_be_bytes([10, 1, 0, 2]).to_string()));
    let truncated = by_udp("tasks.web");
    assert!(Packet::parse(&truncated).unwrap().has_flags(simple_dns::PacketFlag::TRUNCATION));

    let mut stream = lab.inside("10.1.0.11", || TcpStream::connect(gateway).unwrap());
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    for _ in 0..2 {
        let query = message("tasks.web");
        stream.write_all(&u16::try_from(query.len()).unwrap().to_be_bytes()).unwrap();
        stream.write_all(&query).unwrap();
        let mut length = [0; 2];
        stream.read_exact(&mut length).unwrap();
        let mut response = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut response).unwrap();
        assert_eq!(Packet::parse(&response).unwrap().answers.len(), 100);
    }

    let (known, unknown) = (by_udp("example.com"), by_udp("nobody.example.com"));
    assert_eq!(Packet::parse(&known).unwrap().rcode(), RCODE::NoError);
    assert_eq!(
        (Packet::parse(&unknown).unwrap().id(), Packet::parse(&unknown).unwrap().rcode()),
        (77, RCODE::NameError)
    );
    assert!(runtime.block_on(tasks.shutdown(Duration::from_secs(5))));
    assert_eq!(address("10.1.0.1"), gateway.ip());
}
