//! Tests that a node's networks survive what firewalls and udev do to the host.

use super::*;
use std::sync::Arc;
use swarmlite_network::Fabric as _;
use swarmlite_network::balance::{HostRules, Mesh, tunnel_filter};
use swarmlite_network::linux::LinuxFabric;
use tokio::runtime::Runtime;
use tokio::time::timeout;

/// A host with one overlay network and no published ports. Nothing reconciles it.
struct OverlayHost {
    runtime: Runtime,
    fabric: Arc<LinuxFabric>,
    rules: HostRules,
    lab: NetnsLab,
}

impl OverlayHost {
    fn new(name: &str) -> OverlayHost {
        let lab = NetnsLab::new(name, &[NODES[0]]);
        let runtime = lab.inside(NODES[0], || Runtime::new().unwrap());
        let fabric = Arc::new(LinuxFabric::new(&lab.host(NODES[0]), seams::Tasks::new()));
        let mut desired = no_networks();
        put_network(&mut desired, 1, "front", "10.0.1.0/24");
        let rules = (Mesh::default(), tunnel_filter(&desired, address(NODES[0]), []));
        let host = OverlayHost { runtime, fabric, rules, lab };
        host.publish();
        host
    }

    /// Runs `work` on one of the runtime's threads, which are in the host's namespace.
    fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.runtime.block_on(self.runtime.spawn(work)).unwrap()
    }

    fn publish(&self) {
        let (fabric, rules) = (Arc::clone(&self.fabric), self.rules.clone());
        self.run(async move { fabric.publish(rules).await }).unwrap();
    }

    fn reports_change(&self) -> bool {
        let fabric = Arc::clone(&self.fabric);
        self.run(async move { timeout(Duration::from_secs(20), fabric.wait_for_external_change()).await.is_ok() })
    }

    fn nft(&self, command: &str) -> String {
        let host = self.lab.host(NODES[0]);
        let output = Command::new("ip").args(["netns", "exec", &host, "nft", command]).output().unwrap();
        assert!(output.status.success(), "nft {command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

// Promise: network-repaired
#[test]
#[ignore = "requires root"]
fn kernel_tunnel_filter_is_restored_without_a_reconciliation() {
    let host = OverlayHost::new("rt");
    host.nft("flush ruleset");
    assert!(host.reports_change());
    // A restart of nftables.service flushes again while the data path is still handling the first change.
    for _ in 0..2 {
        let since = Instant::now();
        while !host.nft("list tables").contains("table inet swarmlite_tunnels") {
            assert!(since.elapsed() < Duration::from_secs(20), "the tunnels stay unfiltered");
        }
        host.nft("flush ruleset");
    }
}

// Promise: network-repaired
#[test]
#[ignore = "requires root"]
fn kernel_busy_node_notices_firewall_change() {
    let host = OverlayHost::new("rb");
    host.nft("add table inet other");
    host.publish();
    host.publish();
    assert!(host.reports_change());
}

#[test]
#[ignore = "requires root"]
fn kernel_udp_flow_that_began_during_a_reload_works() {
    let fixture = MeshFixture::new("ru");
    // The new rules keep connection tracking on, as those of any stateful firewall do.
    let reload = "flush ruleset; add table ip own; add chain ip own in { type filter hook input priority 0; }; \
                  add rule ip own in ct state established accept";
    assert_eq!(fixture.shell(NODES[0], &format!("nft '{reload}' && nft list tables")), "table ip own\n");
    let socket = fixture.lab.udp_socket(CLIENT, "10.1.0.21:8080");
    assert!(udp_responder(&socket).is_err());
    fixture.sync();
    assert!(CONTAINERS.contains(&udp_responder(&socket).unwrap().as_str()));
}

#[test]
#[ignore = "requires root"]
fn kernel_ingress_interfaces_have_a_fixed_mac_and_the_tunnel_mtu() {
    let fixture = MeshFixture::new("rm");
    // Type 3 is `NET_ADDR_SET`, which udev leaves alone. The pattern matches the tunnel and one veth pair.
    assert_eq!(fixture.shell(NODES[0], "cat /sys/class/net/slwm*/addr_assign_type"), "3\n3\n");
    assert_eq!(fixture.shell(NODES[0], "cat /sys/class/net/slwm*/mtu"), "1450\n1450\n");
}
