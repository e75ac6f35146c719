//! Tests that the mesh works beside VPNs and firewalls, whose settings are in `neighbors.sh`.

use super::*;

/// The first node's address in the VPN.
const VPN_NODE: &str = "100.64.0.1";
/// The client's address in the VPN. Only the VPN's routing table leads to it.
const VPN_CLIENT: &str = "100.64.0.2";

/// Runs commands that must succeed. They can use the functions of `neighbors.sh`.
fn configure(fixture: &MeshFixture, host: &str, commands: &str) {
    let script = format!("exec 2>&1; set -e\n{}\n{commands}\necho done", include_str!("neighbors.sh"));
    assert_eq!(fixture.shell(host, &script), "done\n", "{commands}");
}

/// Gives each node an interface `vpn0`. That of the first node leads to the client.
fn with_vpn(name: &str) -> MeshFixture {
    let fixture = MeshFixture::new(name);
    let client = fixture.lab.host(CLIENT);
    for (number, node) in NODES.into_iter().enumerate() {
        let link = format!("ip link add vpn0 type veth peer name vpn{number} netns {client}; ip link set vpn0 up");
        configure(&fixture, node, &link);
    }
    configure(&fixture, NODES[0], &format!("ip addr add {VPN_NODE}/32 dev vpn0"));
    configure(&fixture, CLIENT, &format!("ip addr add {VPN_CLIENT}/24 dev vpn0; ip link set vpn0 up"));
    fixture.lab.serve(CLIENT);
    fixture.lab.echo(CLIENT);
    fixture
}

/// Waits until the entry rules of a node have this priority.
fn wait_for_priority(fixture: &MeshFixture, node: &str, priority: u32) {
    let since = Instant::now();
    while fixture.shell(node, &format!("ip rule show pref {priority}")).lines().count() != 4 {
        assert!(since.elapsed() < Duration::from_secs(20), "{}", fixture.shell(node, "ip rule"));
    }
}

fn check_paths(fixture: &MeshFixture) {
    for (node, client) in [(NODES[0], CLIENT), (NODES[2], CLIENT), (VPN_NODE, VPN_CLIENT)] {
        let to = format!("{node}:8080");
        assert_eq!(fixture.responders(CLIENT, &to), all_seeing(client), "through {node}");
        for _ in 0..10 {
            let socket = fixture.lab.udp_socket(CLIENT, &to);
            assert_eq!(udp_responder(&socket).unwrap(), udp_responder(&socket).unwrap());
        }
        let to = format!("{client}:80");
        check_echo(&mut fixture.lab.connect(CONTAINERS[0], &to).unwrap().0).unwrap();
        assert_eq!(udp_responder(&fixture.lab.udp_socket(CONTAINERS[0], &to)).unwrap(), CLIENT);
    }
    for (from, to) in [(NODES[0], "127.0.0.1:8080"), (NODES[0], "10.1.0.22:8080"), (CONTAINERS[0], "10.1.0.21:8080")] {
        assert_eq!(servers(fixture.responders(from, to)), CONTAINERS, "from {from} to {to}");
    }
}

/// Starts a VPN after the nodes, and then restarts the nodes, which reverses the order of chains of equal priority.
fn check_beside(name: &str, vpn: &str, priority: u32) {
    let mut fixture = with_vpn(name);
    let mut open = fixture.lab.connect(CLIENT, "10.1.0.23:8080").unwrap().0;
    for node in NODES {
        configure(&fixture, node, &format!("sysctl -qw net.ipv4.conf.all.rp_filter=2; {vpn}"));
    }
    fixture.nodes.iter().for_each(TestNode::run);
    NODES.iter().for_each(|node| wait_for_priority(&fixture, node, priority));
    fixture.nodes.iter_mut().for_each(TestNode::crash);
    // The nodes have reloaded their chains. Reload those of the VPN, so that they are the newer ones.
    let reload = "tables=$(nft list tables | grep -E ' (tailscale|wg|netbird)$' | cut -d ' ' -f 3)
        for table in $tables; do rules=$(nft list table $table); nft delete table $table; nft \"$rules\"; done";
    NODES.iter().for_each(|node| configure(&fixture, node, reload));
    check_paths(&fixture);
    NODES.iter().for_each(|node| configure(&fixture, node, "sysctl -qw net.ipv4.conf.all.rp_filter=1"));
    fixture.nodes.iter_mut().for_each(TestNode::restart);
    check_paths(&fixture);
    check_echo(&mut open).unwrap();
}

#[test]
#[ignore = "requires root"]
fn kernel_mesh_works_beside_tailscale() {
    check_beside("nti", "tailscale_iptables vpn0 100.64.0.0/10", 889);
    check_beside("ntn", "tailscale_nftables vpn0 100.64.0.0/10", 889);
}

#[test]
#[ignore = "requires root"]
fn kernel_mesh_works_beside_wg_quick() {
    check_beside("nwg", "wg_quick vpn0 default", 886);
}

#[test]
#[ignore = "requires root"]
fn kernel_mesh_works_beside_netbird() {
    check_beside("nnb", "netbird vpn0 default", 104);
}

#[test]
#[ignore = "requires root"]
fn kernel_entry_rules_follow_other_rules_and_are_removed() {
    let fixture = MeshFixture::new("nfo");
    fixture.nodes[2].run();
    for (change, priority) in [("add", 887), ("del", 889), ("add pref 100", 99)] {
        configure(&fixture, NODES[2], &format!("ip rule {change} lookup 7"));
        wait_for_priority(&fixture, NODES[2], priority);
    }
    fixture.nodes[2].set_desired(&DesiredNetworks { data_path: address(NODES[2]), ..no_networks() });
    assert_eq!(fixture.leftovers(NODES[2]), "");
}

#[test]
#[ignore = "requires root"]
fn kernel_ban_applies_to_published_ports() {
    let fixture = MeshFixture::new("nba");
    configure(&fixture, NODES[2], &format!("crowdsec {CLIENT}"));
    assert!(fixture.lab.connect(CLIENT, "10.1.0.23:8080").is_err());
    assert_eq!(servers(fixture.responders(NODES[0], "10.1.0.23:8080")), CONTAINERS);
}

#[test]
#[ignore = "requires root"]
fn kernel_packet_for_container_never_takes_a_host_route() {
    let fixture = MeshFixture::new("nle");
    let count = "chain watch filter postrouting 0 'oifname eth0 tcp dport 80 counter'";
    configure(&fixture, NODES[2], &format!("ip link del slwmesh; {count}"));
    for from in [CLIENT, NODES[2]] {
        assert!(fixture.lab.connect(from, "10.1.0.23:8080").is_err());
    }
    assert!(fixture.shell(NODES[2], "nft list table watch").contains("packets 0 "));
}
