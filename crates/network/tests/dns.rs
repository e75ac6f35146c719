//! The DNS server's responses, tested through its public API.

use model::NetworkId;
use proptest::prelude::*;
use seams::Rand;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, OPCODE, Packet, PacketFlag, QTYPE, Question, RCODE, TYPE};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use swarmlite_network::DesiredNetworks;
use swarmlite_network::dns::{DnsState, QueryOutcome, Transport, respond};
use swarmlite_network::testing::{address, edit_container, id, no_networks, put_container, put_network, put_service};

/// The default client of these tests: `web.1` on `front`.
const CLIENT: &str = "10.1.0.11";

/// A deterministic RNG that gives each response a different shuffle seed. The counter is per thread, so each test sees
/// the same seeds in every run.
struct CountingRng;

impl Rand for CountingRng {
    fn fill(&self, buf: &mut [u8]) {
        thread_local!(static NEXT: Cell<u8> = const { Cell::new(0) });
        buf.fill(NEXT.replace(NEXT.get().wrapping_add(1)));
    }
}

/// Builds the networks `front`, `back` and `internal`, and also returns the ID of `front`. The container `web.1` is on
/// both `front` and `back`.
fn sample_networks() -> (DesiredNetworks, NetworkId) {
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    let back = put_network(&mut desired, 2, "back", "10.2.0.0/24");
    let hidden = put_network(&mut desired, 3, "internal", "10.3.0.0/24");
    put_service(&mut desired, &front, 1, "Web www shared", "10.1.0.2 fd00::2");
    put_container(&mut desired, &front, (1, 11), "web.1.x", "10.1.0.11 fd00::11", true);
    put_container(&mut desired, &front, (1, 12), "web.2.x", "10.1.0.12 fd00::12", true);
    put_container(&mut desired, &front, (1, 13), "web.3.x", "10.1.0.13", false);
    put_service(&mut desired, &front, 2, "round shared", "");
    put_container(&mut desired, &front, (2, 21), "round.1.x", "10.1.0.21", true);
    put_container(&mut desired, &front, (2, 22), "round.2.x", "10.1.0.22", true);
    put_service(&mut desired, &front, 3, "starting", "");
    put_container(&mut desired, &front, (3, 31), "starting.1.x", "10.1.0.31", false);
    put_container(&mut desired, &front, (3, 32), "starting.2.x", "10.1.0.32", false);
    yet_to_start(&mut desired, &front, 32);
    put_service(&mut desired, &front, 4, "empty", "");
    put_service(&mut desired, &front, 7, "restarting", "");
    put_container(&mut desired, &front, (7, 71), "restarting.1.x", "10.1.0.71", false);
    yet_to_start(&mut desired, &front, 71);
    put_container(&mut desired, &back, (1, 11), "web.1.x", "10.2.0.11", true);
    put_service(&mut desired, &back, 5, "db", "10.2.0.2");
    put_container(&mut desired, &back, (5, 51), "db.1.x", "10.2.0.51", true);
    put_service(&mut desired, &hidden, 6, "vault", "10.3.0.2");
    put_container(&mut desired, &hidden, (6, 61), "vault.1.x", "10.3.0.61", true);
    (desired, front)
}

fn yet_to_start(desired: &mut DesiredNetworks, network: &NetworkId, container: usize) {
    edit_container(desired, network, container, |record| record.is_yet_to_start = true);
}

fn dns_state(desired: DesiredNetworks) -> DnsState {
    let names = DnsState::default();
    names.update(Arc::new(desired));
    names
}

fn query(name: &str, kind: TYPE) -> Packet<'_> {
    let mut packet = Packet::new_query(7);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new(name).unwrap(), QTYPE::TYPE(kind), CLASS::IN.into(), false));
    packet
}

fn respond_to(
    names: &DnsState,
    network: &NetworkId,
    from: &str,
    transport: Transport,
    packet: &Packet<'_>,
) -> QueryOutcome {
    respond(&names.zones(), network, address(from), transport, &packet.build_bytes_vec().unwrap(), &CountingRng)
}

/// Returns a response's records as text, or its error code.
fn records(outcome: &QueryOutcome) -> Result<BTreeSet<String>, RCODE> {
    let QueryOutcome::Reply(bytes) = outcome else { panic!("no reply: {outcome:?}") };
    let reply = Packet::parse(bytes).unwrap();
    if reply.rcode() != RCODE::NoError {
        return Err(reply.rcode());
    }
    let format_record = |data: &RData<'_>| match data {
        RData::A(a) => IpAddr::from(a.address.to_be_bytes()).to_string(),
        RData::AAAA(aaaa) => IpAddr::from(aaaa.address.to_be_bytes()).to_string(),
        RData::PTR(ptr) => ptr.0.to_string(),
        other => panic!("{other:?}"),
    };
    Ok(reply.answers.iter().map(|record| format_record(&record.rdata)).collect())
}

fn set(args: &str) -> Result<BTreeSet<String>, RCODE> {
    Ok(args.split_whitespace().map(str::to_owned).collect())
}

// Promise: network-ready
#[test]
fn names_resolve_to_their_addresses() {
    let (desired, front) = sample_networks();
    let names = dns_state(desired);
    for (name, kind, expected) in [
        ("web", TYPE::A, "10.1.0.2"),
        ("WEB", TYPE::AAAA, "fd00::2"),
        ("www", TYPE::A, "10.1.0.2"),
        ("www.front", TYPE::A, "10.1.0.2"),
        ("Web.Front", TYPE::A, "10.1.0.2"),
        ("tasks.web", TYPE::A, "10.1.0.11 10.1.0.12"),
        ("tasks.www.front", TYPE::AAAA, "fd00::11 fd00::12"),
        ("web.3.x", TYPE::A, "10.1.0.13"),
        ("web.3.x.front", TYPE::A, "10.1.0.13"),
        ("round", TYPE::A, "10.1.0.21 10.1.0.22"),
        ("shared", TYPE::A, "10.1.0.2 10.1.0.21 10.1.0.22"),
        // The name exists, but has no records of this type.
        ("round", TYPE::AAAA, ""),
        ("web", TYPE::MX, ""),
        ("empty", TYPE::A, ""),
        // The service has no healthy container, so the name resolves to the container that is already running.
        ("starting", TYPE::A, "10.1.0.31"),
        ("tasks.starting", TYPE::A, "10.1.0.31"),
        // The container has not started yet.
        ("restarting", TYPE::A, ""),
        ("tasks.restarting", TYPE::A, ""),
        // Names on the client's other network.
        ("db", TYPE::A, "10.2.0.2"),
        ("db.back", TYPE::A, "10.2.0.2"),
        ("2.0.1.10.in-addr.arpa", TYPE::PTR, "Web.front"),
        ("51.0.2.10.in-addr.arpa", TYPE::PTR, "db.1.x.back"),
        ("2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa", TYPE::PTR, "Web.front"),
    ] {
        let found = respond_to(&names, &front, CLIENT, Transport::Udp, &query(name, kind));
        assert_eq!(records(&found), set(expected), "{name} {kind:?}");
    }
    let none = respond_to(&names, &front, CLIENT, Transport::Udp, &query("99.0.1.10.in-addr.arpa", TYPE::PTR));
    assert_eq!(records(&none), Err(RCODE::NameError), "an unassigned address in a swarm subnet");
}

// Promise: network-ready
#[test]
fn alias_resolves_to_reachable_containers() {
    let (mut desired, front) = sample_networks();
    for (name, containers) in [("mq", &[11, 13, 32][..]), ("new", &[31, 32][..]), ("next", &[71][..])] {
        for container in containers {
            edit_container(&mut desired, &front, *container, |record| record.aliases.push(name.into()));
        }
    }
    let names = dns_state(desired);
    for (name, expected, reason) in [
        ("mq", "10.1.0.11", "a ready container is preferred"),
        ("new", "10.1.0.31", "a running container is used if none is ready"),
        ("next", "", "the only container has not started"),
    ] {
        let found = respond_to(&names, &front, CLIENT, Transport::Udp, &query(name, TYPE::A));
        assert_eq!(records(&found), set(expected), "{name}: {reason}");
    }
}

#[test]
fn names_are_scoped_to_the_clients_networks() {
    let (mut desired, front) = sample_networks();
    let (back, hidden) = (id(2), id(3));
    let lookup =
        |names: &DnsState, network, from, name| respond_to(names, network, from, Transport::Udp, &query(name, TYPE::A));
    let names = dns_state(desired.clone());
    assert_eq!(lookup(&names, &front, CLIENT, "vault"), QueryOutcome::Forward);
    assert_eq!(lookup(&names, &front, "10.1.0.12", "db"), QueryOutcome::Forward, "this client is not on `back`");
    assert_eq!(lookup(&names, &back, "10.2.0.51", "round"), QueryOutcome::Forward);
    assert_eq!(records(&lookup(&names, &hidden, "10.3.0.61", "vault")), set("10.3.0.2"));
    for name in ["web", "example.com", "8.8.8.8.in-addr.arpa"] {
        assert_eq!(records(&lookup(&names, &hidden, "10.3.0.61", name)), Err(RCODE::NameError), "{name}");
    }
    // The container is also on a local Docker network with external connectivity.
    desired.has_egress.insert((hidden.clone(), address("10.3.0.61")));
    names.update(Arc::new(desired.clone()));
    assert_eq!(lookup(&names, &hidden, "10.3.0.61", "example.com"), QueryOutcome::Forward);
    assert_eq!(records(&lookup(&names, &hidden, "10.3.0.62", "example.com")), Err(RCODE::NameError));
    desired.has_egress.clear();
    names.update(Arc::new(desired.clone()));
    assert_eq!(records(&lookup(&names, &hidden, "10.3.0.61", "example.com")), Err(RCODE::NameError));
    // A container that is also on a non-internal network can resolve external names.
    put_container(&mut desired, &back, (6, 61), "vault.1.x", "10.2.0.61", true);
    names.update(Arc::new(desired));
    assert_eq!(lookup(&names, &hidden, "10.3.0.61", "example.com"), QueryOutcome::Forward);
    assert_eq!(records(&lookup(&names, &hidden, "10.3.0.61", "db")), set("10.2.0.2"));
    let gone = lookup(&names, &id(9), "10.3.0.61", "db");
    assert_eq!(records(&gone), Err(RCODE::ServerFailure), "the node no longer has the network");
}

#[test]
fn long_response_is_truncated_only_over_udp() {
    let (mut desired, front) = sample_networks();
    for n in 0..200 {
        put_container(&mut desired, &front, (4, 1000 + n), &format!("empty.{n}"), &format!("10.9.0.{n}"), true);
    }
    let names = dns_state(desired);
    let size_of = |transport, edns: Option<u16>| {
        let mut packet = query("tasks.empty", TYPE::A);
        *packet.opt_mut() = edns.map(|size| OPT { opt_codes: Vec::new(), udp_packet_size: size, version: 0 });
        let QueryOutcome::Reply(bytes) = respond_to(&names, &front, CLIENT, transport, &packet) else {
            panic!("no reply")
        };
        let reply = Packet::parse(&bytes).unwrap();
        assert_eq!(reply.opt().is_some(), edns.is_some(), "the response uses EDNS only if the query does");
        let distinct: BTreeSet<String> = reply.answers.iter().map(|record| format!("{:?}", record.rdata)).collect();
        assert_eq!(distinct.len(), reply.answers.len());
        (bytes.len(), reply.answers.len(), reply.has_flags(PacketFlag::TRUNCATION))
    };
    let (bytes, records, is_truncated) = size_of(Transport::Udp, None);
    assert!(bytes <= 512 && records >= 28 && is_truncated, "{bytes} {records} {is_truncated}");
    let (bytes, records, is_truncated) = size_of(Transport::Udp, Some(65_000));
    assert!(bytes <= 1232 && records >= 70 && is_truncated, "{bytes} {records} {is_truncated}");
    assert_eq!(size_of(Transport::Udp, Some(100)).1, size_of(Transport::Udp, Some(512)).1, "less than 512 means 512");
    let (_, records, is_truncated) = size_of(Transport::Tcp, None);
    assert!(records == 200 && !is_truncated, "{records}");
}

#[test]
fn unknown_type_is_forwarded_or_empty() {
    let (desired, front) = sample_networks();
    let names = dns_state(desired);
    let respond_raw =
        |bytes: &[u8]| respond(&names.zones(), &front, address(CLIENT), Transport::Udp, bytes, &CountingRng);
    // DNAME, SSHFP, TLSA, URI.
    for kind in [39_u16, 44, 52, 256] {
        let with_kind = |name| {
            let mut bytes = query(name, TYPE::TXT).build_bytes_vec().unwrap();
            let at = bytes.len() - 4;
            bytes[at..at + 2].copy_from_slice(&kind.to_be_bytes());
            bytes
        };
        assert_eq!(respond_raw(&with_kind("example.com")), QueryOutcome::Forward, "{kind}");
        let message = with_kind("web");
        let QueryOutcome::Reply(reply) = respond_raw(&message) else { panic!("{kind}: no reply") };
        assert_eq!((reply[3] & 0xf, &reply[4..12]), (0, &[0, 1, 0, 0, 0, 0, 0, 0][..]), "{kind}: no error, no records");
        assert_eq!(reply[12..], message[12..], "{kind}: the question is unchanged");
        // A query with two questions gets a format error.
        let mut two = [&message[..], &message[12..]].concat();
        two[5] = 2;
        let QueryOutcome::Reply(reply) = respond_raw(&two) else { panic!("{kind}: no reply") };
        assert_eq!(reply[3] & 0xf, 1, "{kind}");
    }
}

#[test]
fn addresses_are_shuffled() {
    let (desired, front) = sample_networks();
    let names = dns_state(desired);
    let first = || {
        let QueryOutcome::Reply(bytes) =
            respond_to(&names, &front, CLIENT, Transport::Udp, &query("tasks.web", TYPE::A))
        else {
            panic!("no reply")
        };
        format!("{:?}", Packet::parse(&bytes).unwrap().answers[0].rdata)
    };
    let firsts: Vec<String> = (0..200).map(|_| first()).collect();
    let of_one = firsts.iter().filter(|one| **one == firsts[0]).count();
    assert!((50..=150).contains(&of_one), "{of_one} of 200");
}

#[test]
fn malformed_query_is_rejected_or_ignored() {
    let (desired, front) = sample_networks();
    let names = dns_state(desired);
    let raw = |bytes: &[u8]| respond(&names.zones(), &front, address(CLIENT), Transport::Udp, bytes, &CountingRng);
    let code = |packet: &Packet<'_>| records(&raw(&packet.build_bytes_vec().unwrap()));
    assert_eq!(raw(&[]), QueryOutcome::Ignore);
    assert_eq!(raw(&[0; 11]), QueryOutcome::Ignore);
    assert_eq!(raw(&query("web", TYPE::A).into_reply().build_bytes_vec().unwrap()), QueryOutcome::Ignore);

    let mut truncated = query("web", TYPE::A).build_bytes_vec().unwrap();
    truncated.truncate(15);
    assert_eq!(records(&raw(&truncated)), Err(RCODE::FormatError));
    assert_eq!(code(&Packet::new_query(7)), Err(RCODE::FormatError), "no question");
    let mut two = query("web", TYPE::A);
    two.questions.push(two.questions[0].clone());
    assert_eq!(code(&two), Err(RCODE::FormatError));
    let QueryOutcome::Reply(refused) = raw(&two.build_bytes_vec().unwrap()) else { panic!("no reply") };
    let repeated = Packet::parse(&refused).unwrap().questions;
    assert_eq!(repeated.len(), 1, "clients ignore a response without the question");
    assert_eq!(repeated[0].qname, two.questions[0].qname);
    let mut status = query("web", TYPE::A);
    *status.opcode_mut() = OPCODE::ServerStatusRequest;
    assert_eq!(code(&status), Err(RCODE::NotImplemented));
    let mut chaos = query("version.bind", TYPE::TXT);
    chaos.questions[0].qclass = CLASS::CH.into();
    assert_eq!(code(&chaos), Err(RCODE::Refused));
    let mut newer = query("web", TYPE::A);
    *newer.opt_mut() = Some(OPT { opt_codes: Vec::new(), udp_packet_size: 1232, version: 1 });
    assert_eq!(code(&newer), Err(RCODE::BADVERS));
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..80), is_likely: bool) {
        let (desired, front) = sample_networks();
        if is_likely {
            let start = query("tasks.web", TYPE::A).build_bytes_vec().unwrap();
            bytes.splice(0..bytes.len().min(12), start[..12 + bytes.len() % 8].iter().copied());
        }
        let found = respond(&dns_state(desired).zones(), &front, address(CLIENT), Transport::Udp, &bytes, &CountingRng);
        if let QueryOutcome::Reply(reply) = found {
            prop_assert_eq!(&reply[..2], &bytes[..2]);
        }
    }

    /// Each step adds, changes or removes a container or a service.
    #[test]
    fn incremental_updates_match_fresh_state(steps in proptest::collection::vec((0..6_usize, 0..4_usize, 0..5_u8), 1..40)) {
        let (mut desired, front) = sample_networks();
        let incremental = dns_state(desired.clone());
        for (number, other, kind) in steps {
            let at = format!("10.1.0.{}", 100 + other);
            match kind {
                0 | 1 => put_container(&mut desired, &front, (1 + other, 11 + number), &format!("c{other}"), &at, kind == 0),
                2 => desired.endpoints.remove(&front, &id(11 + number)),
                3 => put_service(&mut desired, &front, 1 + number, &format!("s{other} shared"), &at),
                _ if other == 0 => {
                    if desired.networks.remove(&front).is_none() {
                        put_network(&mut desired, 1, "front", "10.1.0.0/24");
                    }
                }
                _ => drop(desired.services.remove(&(front.clone(), id(1 + number)))),
            }
            incremental.update(Arc::new(desired.clone()));
        }
        let fresh = dns_state(desired);
        for name in ["web", "shared", "s0", "s1", "s2", "s3", "tasks.s0", "tasks.shared", "c0", "c1", "c2", "c3", "web.1.x", "db"] {
            let found = |names| match respond_to(names, &front, CLIENT, Transport::Udp, &query(name, TYPE::A)) {
                QueryOutcome::Forward => None,
                reply => Some(records(&reply)),
            };
            prop_assert_eq!(found(&incremental), found(&fresh), "{}", name);
        }
    }
}

#[test]
fn standalone_container_has_names() {
    let (mut desired, front) = sample_networks();
    let back = id(2);
    // A standalone container has a different task ID on each network.
    for (number, network, at) in [(71, &front, "10.1.0.71"), (72, &back, "10.2.0.72")] {
        put_container(&mut desired, network, (70, number), "tool", at, true);
        edit_container(&mut desired, network, number, |record| {
            (record.is_standalone, record.aliases) = (true, vec!["Helper".into()]);
        });
    }
    let names = dns_state(desired.clone());
    let found =
        |names: &DnsState, from, name| records(&respond_to(names, &front, from, Transport::Udp, &query(name, TYPE::A)));
    assert_eq!(found(&names, CLIENT, "tool"), set("10.1.0.71"));
    assert_eq!(found(&names, CLIENT, "helper.front"), set("10.1.0.71"));
    assert_eq!(found(&names, "10.1.0.71", "web"), set("10.1.0.2"));
    assert_eq!(found(&names, "10.1.0.71", "db"), set("10.2.0.2"), "`tool` is also on `back`");
    desired.endpoints.remove(&front, &id(71));
    names.update(Arc::new(desired));
    assert_eq!(
        respond_to(&names, &front, "10.1.0.12", Transport::Udp, &query("helper.front", TYPE::A)),
        QueryOutcome::Forward
    );
}

/// Builds three networks and a client, which is a task of the stack `ours`. The client's spec lists the networks in the
/// order `proxy`, `default`, `audit`. Sorting by ID or by name would give a different order. Returns the desired state,
/// and each network with the client's address on it.
fn two_stacks() -> (DesiredNetworks, [(NetworkId, &'static str); 3]) {
    let mut desired = no_networks();
    let client = [(3, "proxy", "10.3.0.11"), (1, "default", "10.1.0.11"), (2, "audit", "10.2.0.11")];
    for (order, (number, name, at)) in client.into_iter().enumerate() {
        let network = put_network(&mut desired, number, name, &format!("10.{number}.0.0/24"));
        put_stack_service(&mut desired, number, 1, "ours_web", "");
        put_container(&mut desired, &network, (1, 11), "ours_web.1.x", at, true);
        edit_container(&mut desired, &network, 11, |record| record.network_order = order);
    }
    (desired, client.map(|(number, _, at)| (id(number), at)))
}

/// Adds a service. The part of its name before `_` is its stack.
fn put_stack_service(desired: &mut DesiredNetworks, network: usize, number: usize, names: &str, at: &str) {
    put_service(desired, &id(network), number, names, at);
    let record = desired.services.get_mut(&(id(network), id(number))).unwrap();
    Arc::make_mut(record).stack = names.split_once('_').map(|(stack, _)| stack.to_owned());
}

// Promise: network-names
#[test]
fn names_prefer_the_own_stack_then_the_network_order() {
    let (mut desired, client) = two_stacks();
    put_stack_service(&mut desired, 3, 2, "theirs_db db", "10.3.0.2");
    put_stack_service(&mut desired, 2, 3, "ours_db db", "10.2.0.3");
    put_container(&mut desired, &id(3), (2, 21), "theirs_db.1.x", "10.3.0.21", true);
    put_container(&mut desired, &id(2), (3, 31), "ours_db.1.x", "10.2.0.31", true);
    put_stack_service(&mut desired, 3, 4, "theirs_api api mq", "10.3.0.4");
    put_stack_service(&mut desired, 3, 5, "ours_api api", "10.3.0.5");
    put_stack_service(&mut desired, 1, 6, "theirs_log log", "10.1.0.6");
    put_stack_service(&mut desired, 2, 7, "third_log log", "10.2.0.7");
    put_stack_service(&mut desired, 3, 8, "third_auth auth", "10.3.0.8");
    put_stack_service(&mut desired, 1, 8, "third_auth auth", "10.1.0.8");
    edit_container(&mut desired, &id(2), 31, |record| record.aliases.push("mq".into()));
    let names = dns_state(desired);
    for (name, expected, reason) in [
        ("db", "10.2.0.3", "own stack on a later network"),
        ("tasks.db", "10.2.0.31", "own stack on a later network"),
        ("db.proxy", "10.3.0.2", "the name selects the network"),
        ("theirs_db", "10.3.0.2", "a full name is unique"),
        ("api", "10.3.0.5", "own stack on the shared network"),
        ("api.proxy", "10.3.0.5", "own stack on the shared network"),
        ("mq", "10.2.0.31", "a container alias in the client's stack"),
        ("log", "10.1.0.6", "the earlier network"),
        ("auth", "10.3.0.8", "the earlier network"),
    ] {
        for (network, from) in &client {
            let found = respond_to(&names, network, from, Transport::Udp, &query(name, TYPE::A));
            assert_eq!(records(&found), set(expected), "{name} from {from}: {reason}");
        }
    }
}

// Promise: network-names
#[test]
fn names_of_a_copy_stay_in_the_copy() {
    let mut desired = no_networks();
    let shared = put_network(&mut desired, 1, "back", "10.1.0.0/24");
    let names = ["shop_db db pg", "shop_search search", "mail_smtp smtp", "pr_db pr_pg", "pr_web", "shop_web web"];
    for (number, names) in (2..).zip(names) {
        put_stack_service(&mut desired, 1, number, names, &format!("10.1.0.{number}"));
        let task = format!("{}-1", names.split(' ').next().unwrap().replace('_', "-"));
        put_container(&mut desired, &shared, (number, number + 10), &task, &format!("10.1.0.1{number}"), true);
    }
    for number in [5, 6] {
        Arc::make_mut(desired.services.get_mut(&(shared.clone(), id(number))).unwrap()).copy_of = Some("shop".into());
    }
    let (copy, original, third) = ("10.1.0.16", "10.1.0.17", "10.1.0.14");
    let state = dns_state(desired.clone());
    let found = |from: &str, name: &str| respond_to(&state, &shared, from, Transport::Udp, &query(name, TYPE::A));
    for (from, name, expected) in [
        (copy, "db", "10.1.0.5"),
        (copy, "pg", "10.1.0.5"),
        (copy, "db.back", "10.1.0.5"),
        (copy, "shop_db", "10.1.0.5"),
        (copy, "tasks.db", "10.1.0.15"),
        (copy, "shop-db-1", "10.1.0.15"),
        (original, "shop-db-1", "10.1.0.12"),
        (third, "shop-db-1", "10.1.0.12"),
        (copy, "smtp", "10.1.0.4"),
        (original, "db", "10.1.0.2"),
        (third, "db", "10.1.0.2"),
        (third, "pg", "10.1.0.2"),
    ] {
        assert_eq!(records(&found(from, name)), set(expected), "{name} from {from}");
    }
    for name in ["search", "shop_search", "tasks.search", "shop-search-1"] {
        assert_eq!(found(copy, name), QueryOutcome::Forward, "{name}");
    }

    // The tasks of a removed copy run until they have stopped.
    desired.services.retain(|_, record| record.copy_of.is_none());
    state.update(Arc::new(desired));
    for name in ["db", "smtp"] {
        assert_eq!(found(copy, name), QueryOutcome::Forward, "{name}");
    }
}

// Promise: network-names
#[test]
fn the_ingress_network_resolves_no_names() {
    let (mut desired, client) = two_stacks();
    let ingress = put_network(&mut desired, 0, "ingress", "10.0.0.0/24");
    put_container(&mut desired, &ingress, (1, 11), "ours_web.1.x", "10.0.0.11", true);
    put_service(&mut desired, &ingress, 2, "published", "10.0.0.2");
    put_service(&mut desired, &id(2), 2, "published", "10.2.0.2");
    put_service(&mut desired, &ingress, 3, "unrelated", "10.0.0.3");
    let (names, (network, from)) = (dns_state(desired), &client[0]);
    let found = |name| respond_to(&names, network, from, Transport::Udp, &query(name, TYPE::A));
    assert_eq!(records(&found("published")), set("10.2.0.2"));
    assert_eq!(found("unrelated"), QueryOutcome::Forward);
}

#[test]
fn reused_address_belongs_to_the_new_container() {
    let (mut desired, front) = sample_networks();
    put_container(&mut desired, &front, (1, 81), "new", "10.1.0.80", true);
    put_container(&mut desired, &front, (1, 82), "stopping", "10.1.0.80", false);
    let names = dns_state(desired.clone());
    let question = query("80.0.1.10.in-addr.arpa", TYPE::PTR);
    let owner = || records(&respond_to(&names, &front, CLIENT, Transport::Udp, &question));
    assert_eq!(owner(), set("new.front"));
    desired.endpoints.remove(&front, &id(82));
    names.update(Arc::new(desired));
    assert_eq!(owner(), set("new.front"));
}
