//! Tests that Swarmlite's network driver connects containers on two hosts with real Docker Engines. Requires root and
//! `dockerd`, and fails without them.
#![allow(clippy::disallowed_methods)] // real processes and files

use crate::common::machines::{self, IMAGE, Lab, Machine, until};
use seams::Tasks;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use swarmlite_network::linux::LinuxFabric;
use swarmlite_network::{DataPath, DesiredNetworks, driver, driver_server, testing};
use tokio::sync::watch;

/// The environment variable that makes this binary run as a host's driver. It holds the host's directory.
const DRIVER: &str = "SWARMLITE_TEST_DRIVER";
/// The file in the host's directory that holds the desired state. The first line is the host's address. Each further
/// line describes a container: its host's address, followed by its own addresses.
const DESIRED_FILE: &str = "told";

/// The containers' addresses.
const CONTAINERS: [[&str; 2]; 2] = [["10.77.1.5", "fd00:77::5"], ["10.77.1.6", "fd00:77::6"]];

const SUBNETS: &str = "10.77.1.0/24 fd00:77::/64";

/// Parses the contents of [`DESIRED_FILE`]. If it lists no containers, the node has no networks.
fn parse_desired(text: &str) -> Option<Arc<DesiredNetworks>> {
    let mut lines = text.lines();
    let data_path = testing::address(lines.next().unwrap());
    let containers: Vec<_> = lines.map(|line| line.split_once(' ').unwrap()).map(|(node, at)| (at, node)).collect();
    let mut desired = testing::front(SUBNETS, containers);
    if desired.endpoints.is_empty() {
        desired.networks.clear();
    }
    Some(Arc::new(DesiredNetworks { data_path, ..desired }))
}

/// Runs the data path and the driver, as a node does.
#[tokio::main(flavor = "current_thread")]
async fn run_driver(dir: PathBuf) {
    let read = || std::fs::read_to_string(dir.join(DESIRED_FILE)).unwrap();
    let mut text = read();
    let (sender, receiver) = watch::channel(parse_desired(&text));
    let tasks = Tasks::new();
    let fabric = Arc::new(LinuxFabric::new("swarmlite", tasks.clone()));
    let resolv_conf = "/etc/resolv.conf".into();
    let data_path = DataPath::open(fabric, seams::real::env(), dir.join("driver"), resolv_conf, receiver, &tasks);
    let data_path = data_path.await.unwrap();
    tasks.spawn("driver", driver_server::serve(machines::driver_socket(), Ok(Arc::clone(&data_path)), tasks.clone()));
    tasks.spawn("data path", async move { data_path.run().await });
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let now = read();
        if now != text {
            sender.send_replace(parse_desired(&now));
            text = now;
        }
    }
}

fn write_desired(lab: &Lab, containers: &str) {
    for host in &lab.machines {
        let new = host.dir.join("told.new");
        std::fs::write(&new, format!("{}\n{containers}", host.address)).unwrap();
        std::fs::rename(new, host.dir.join(DESIRED_FILE)).unwrap();
    }
}

fn start_container(host: &Machine, [address, v6]: [&str; 2]) {
    let page = format!("echo {address} > /index.html; exec httpd -f -p 8080 -h /");
    let docker = format!("run -d --restart always --name web --network front --ip {address} --ip6 {v6} {IMAGE} sh -c");
    machines::run(host.docker_command().args(docker.split(' ')).arg(page)).unwrap();
}

/// Checks that each container reaches the other over ICMP and TCP.
fn assert_connectivity(lab: &Lab) {
    for (host, [other, v6]) in lab.machines.iter().zip(CONTAINERS.into_iter().rev()) {
        until("a container answers a ping", || host.docker(&format!("exec web ping -c 1 -W 1 {other}")));
        until("a container answers over IPv6", || host.docker(&format!("exec web ping6 -c 1 -W 1 {v6}")));
        let request = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {other} 8080");
        until("a container answers over TCP", || {
            let page = machines::run(host.docker_command().args(["exec", "web", "sh", "-c", &request]))?;
            if page.ends_with(other) { Ok(()) } else { Err(page) }
        });
    }
}

#[test]
#[ignore = "requires root and Docker"]
fn containers_on_two_machines_reach_each_other() {
    if let Some(dir) = std::env::var_os(DRIVER) {
        return run_driver(dir.into());
    }
    let test = "engines::containers_on_two_machines_reach_each_other";
    let mut lab = Lab::new(2);
    write_desired(&lab, "");
    lab.machines.iter_mut().for_each(|host| host.start_driver(test, DRIVER));
    let mut create = format!("network create --driver {d} --ipam-driver {d} --ipv6", d = driver::DRIVER);
    let network = testing::network(1, "front", SUBNETS);
    for subnet in &network.subnets {
        create += &format!(" --subnet {} --gateway {}", subnet.subnet, subnet.gateway);
    }
    for (name, value) in driver::options(&network) {
        create += &format!(" --opt {name}={value}");
    }
    create += " front";
    for (host, container) in lab.machines.iter().zip(CONTAINERS) {
        host.docker(&create).unwrap();
        start_container(host, container);
    }
    let line = |(host, addresses): (&Machine, [&str; 2])| format!("{} {}\n", host.address, addresses.join(" "));
    write_desired(&lab, &lab.machines.iter().zip(CONTAINERS).map(line).collect::<String>());
    assert_connectivity(&lab);
    let [taken, _] = CONTAINERS[0];
    let again = format!("run --rm --network front --ip {taken} --ip6 fd00:77::9 {IMAGE} sh -c :");
    let error = lab.machines[0].docker(&again).unwrap_err();
    assert!(error.contains("Address already in use"), "{error}");
    assert_connectivity(&lab);

    // Kill the driver: containers keep their connectivity, and the engine waits for the driver to restart.
    lab.machines[0].kill_driver();
    assert_connectivity(&lab);
    std::thread::scope(|scope| {
        let (first, rest) = lab.machines.split_first_mut().unwrap();
        let socket = first.dir.join("docker.sock");
        let restart = scope.spawn(move || {
            let mut docker = std::process::Command::new("docker");
            machines::run(
                docker.arg("-H").arg(format!("unix://{}", socket.display())).args(["restart", "-t", "0", "web"]),
            )
        });
        assert!(rest[0].docker("exec web ping -c 1 -W 1 192.0.2.1").is_ok(), "outbound traffic works");
        first.start_driver(test, DRIVER);
        restart.join().unwrap().unwrap();
    });
    assert_connectivity(&lab);

    // Restart an engine, which restarts its containers. A killed engine does not remove their old endpoints.
    for signal in ["-TERM", "-KILL"] {
        lab.machines[1].end_engine(signal);
        lab.machines[1].start_engine();
        assert_connectivity(&lab);
    }

    write_desired(&lab, "");
    for host in &lab.machines {
        host.docker("rm -f web").unwrap();
        host.docker("network rm front").unwrap();
        until("nothing is left", || match host.left() {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        });
    }
}
