//! Measures DNS throughput and update cost with 100,000 containers on a network: `cargo bench -p swarmlite-network
//! --bench names`. It uses only the loopback interface.
#![allow(clippy::disallowed_methods)] // the benchmark uses real sockets and clocks

use seams::real::{OsRand, TokioNet};
use seams::{Net as _, Tasks};
use simple_dns::{CLASS, Name, Packet, QTYPE, Question, TYPE};
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};
use swarmlite_network::balance::vip_rules;
use swarmlite_network::dns::{DnsServer, DnsState, Resolvers, Transport, respond};
use swarmlite_network::testing::{address, id, no_networks, put_container, put_network, put_service};

const SERVICES: usize = 1000;
const CONTAINERS: usize = 100;
const QUERIES: usize = 200_000;
const CLIENTS: usize = 4;

fn build_query(name: &str) -> Vec<u8> {
    let mut packet = Packet::new_query(7);
    packet.questions.push(Question::new(Name::new(name).unwrap(), QTYPE::TYPE(TYPE::A), CLASS::IN.into(), false));
    packet.build_bytes_vec().unwrap()
}

fn timed<T>(label: &str, times: usize, work: impl FnOnce() -> T) -> T {
    let since = Instant::now();
    let result = work();
    let each = since.elapsed() / u32::try_from(times).unwrap();
    println!("{label}: {each:?} each, {:.0} per second", 1.0 / each.as_secs_f64());
    result
}

fn main() {
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.0.0.0/8");
    for service in 0..SERVICES {
        let at = |n: usize| format!("10.{}.{}.{}", n >> 16, n >> 8 & 0xff, n & 0xff);
        put_service(&mut desired, &front, service, &format!("service{service}"), &at((200 << 16) + service));
        for container in 0..CONTAINERS {
            let number = service * CONTAINERS + container;
            let name = format!("service{service}.{container}.{number:025}");
            put_container(&mut desired, &front, (service, number), &name, &at(1000 + number), true);
        }
    }
    let dns = Arc::new(DnsState::default());
    let mut changed = desired.clone();
    put_container(&mut changed, &front, (7, 700), "service7.0.x", "10.0.99.99", false);
    let (desired, changed) = (Arc::new(desired), Arc::new(changed));
    timed("initial load of 100,000 containers", 1, || dns.update(desired.clone()));
    timed("update of one container", 1, || dns.update(changed.clone()));
    timed("rules of 1,000 services", 1, || vip_rules(&changed, [&front]));

    for name in ["service7", "tasks.service7", "service7.5.x"] {
        let query = build_query(name);
        timed(&format!("`{name}` without a network"), QUERIES, || {
            for _ in 0..QUERIES {
                respond(&dns.zones(), &front, address("10.0.9.9"), Transport::Udp, &query, &OsRand);
            }
        });
    }

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let tasks = Tasks::new();
    let at = runtime.block_on(async {
        let any = "127.0.0.1:0".parse().unwrap();
        let sockets = (TokioNet.bind_udp(any).await.unwrap(), TokioNet.listen(any).await.unwrap());
        let at = sockets.0.local_addr().unwrap();
        let resolvers = Arc::new(Resolvers::new(seams::real::env(), "/dev/null".into()));
        DnsServer::start(id(1), dns, resolvers, Arc::new(OsRand), sockets, &tasks);
        at
    });
    let mut latencies: Vec<Duration> = timed("`service7` over UDP, four clients", QUERIES, || {
        let run_client = || {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            socket.connect(at).unwrap();
            let query = build_query("service7");
            let mut buffer = [0; 512];
            let mut latencies = Vec::with_capacity(QUERIES / CLIENTS);
            for _ in 0..QUERIES / CLIENTS {
                let since = Instant::now();
                socket.send(&query).unwrap();
                socket.recv(&mut buffer).unwrap();
                latencies.push(since.elapsed());
            }
            latencies
        };
        std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(run_client)).collect();
            clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
        })
    });
    latencies.sort_unstable();
    println!("p50 {:?}, p99.9 {:?}", latencies[latencies.len() / 2], latencies[latencies.len() / 1000 * 999]);
    runtime.block_on(tasks.shutdown(Duration::from_secs(5)));
}
