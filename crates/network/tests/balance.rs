//! Tests of the nftables scripts that load-balance virtual IPs (VIPs) and published ports, and of which existing flows
//! survive a rule change.

use std::net::SocketAddr;
use std::sync::Arc;
use swarmlite_network::DesiredNetworks;
use swarmlite_network::balance::{DnsRedirect, Flow, Mesh, Rules as _, VipRules, mesh_rules, vip_rules};
use swarmlite_network::testing::{
    NODE, address, edit_container, id, no_networks, publish, put_container, put_container_on, put_network, put_nodes,
    put_service,
};

fn rules_of(desired: &DesiredNetworks) -> VipRules {
    vip_rules(desired, desired.networks.keys())
}

// Promise: network-plain
#[test]
fn dns_queries_are_redirected() {
    let mut redirected = VipRules::default();
    redirected.set_dns_redirect(Some(DnsRedirect { udp: 4001, tcp: 4002 }));
    let text = redirected.changes_from(&VipRules::default()).unwrap();
    for rule in ["udp dport 53 dnat to 127.0.0.11:4001\n", "tcp dport 53 dnat to 127.0.0.11:4002\n"] {
        let rule = format!("  ip saddr != 127.0.0.12 ip daddr 127.0.0.11 {rule}");
        assert!(text.as_str().contains(&rule), "{}", text.as_str());
    }
    assert_eq!(redirected.changes_from(&redirected), None);
}

#[test]
fn udp_flows_to_a_previous_dns_server_are_ended() {
    let redirected = |udp| {
        let mut rules = VipRules::default();
        rules.set_dns_redirect(Some(DnsRedirect { udp, tcp: 4002 }));
        rules
    };
    let (old, new) = (redirected(3001), redirected(4001));
    let at = |address: &str| address.parse::<SocketAddr>().unwrap();
    let (from, to) = (at("127.0.0.1:5000"), at("127.0.0.11:53"));
    let stale = Flow { protocol: 17, source: from, destination: to, backend: at("127.0.0.11:3001"), has_reply: true };
    assert!(new.forbids_more_than(&old) && !new.forbids_more_than(&new));
    assert!(old.allows(None, &stale) && !new.allows(None, &stale));
    let to_engine = Flow { source: at("127.0.0.12:5000"), ..stale };
    for kept in [to_engine, Flow { has_reply: false, ..stale }, Flow { protocol: 6, ..stale }] {
        assert!(new.allows(None, &kept), "{kept:?}");
    }
}

#[test]
fn vip_rules_are_updated_incrementally() {
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    assert_eq!(
        rules_of(&desired).full_script().as_str(),
        "table ip swarmlite_names\ndelete table ip swarmlite_names\ntable ip swarmlite_host\ndelete table ip swarmlite_host\ntable ip swarmlite\ndelete table ip swarmlite\ntable ip6 swarmlite\ndelete table ip6 swarmlite\n"
    );
    put_service(&mut desired, &front, 1, "web", "10.1.0.2");
    put_service(&mut desired, &front, 2, "round", "");
    put_container(&mut desired, &front, (1, 12), "web.2", "10.1.0.12 fd00::12", true);
    put_container(&mut desired, &front, (1, 11), "web.1", "10.1.0.11", false);
    put_container(&mut desired, &front, (2, 21), "round.1", "10.1.0.21", true);
    let first = rules_of(&desired);
    let text = first.full_script();
    let expected = "add chain ip swarmlite to_0a010002
add rule ip swarmlite to_0a010002 dnat to numgen random mod 1 map { 0 : 10.1.0.12 }
add element ip swarmlite virtual { 10.1.0.2 }
add element ip swarmlite services { 10.1.0.2 : goto to_0a010002 }
";
    assert!(text.as_str().contains(expected), "{}", text.as_str());
    assert_eq!(first.changes_from(&first), None);

    put_container(&mut desired, &front, (1, 11), "web.1", "10.1.0.11", true);
    put_service(&mut desired, &front, 3, "new", "10.1.0.3");
    let second = rules_of(&desired);
    assert!(!second.forbids_more_than(&first));
    assert_eq!(
        second.changes_from(&first).unwrap().as_str(),
        "flush chain ip swarmlite to_0a010002
add rule ip swarmlite to_0a010002 dnat to numgen random mod 2 map { 0 : 10.1.0.11, 1 : 10.1.0.12 }
add chain ip swarmlite to_0a010003
add element ip swarmlite virtual { 10.1.0.3 }
add element ip swarmlite services { 10.1.0.3 : goto to_0a010003 }
"
    );

    desired.endpoints = Default::default();
    desired.services.retain(|_, service| service.name.as_str() != "new");
    let third = rules_of(&desired);
    assert!(third.forbids_more_than(&second));
    assert_eq!(
        third.changes_from(&second).unwrap().as_str(),
        "delete element ip swarmlite services { 10.1.0.3 }
delete element ip swarmlite virtual { 10.1.0.3 }
flush chain ip swarmlite to_0a010003
delete chain ip swarmlite to_0a010003
flush chain ip swarmlite to_0a010002
"
    );
}

#[test]
fn connection_survives_while_backend_exists() {
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    put_service(&mut desired, &front, 1, "web", "10.1.0.2");
    put_container(&mut desired, &front, (1, 11), "web.1", "10.1.0.11", true);
    put_container(&mut desired, &front, (1, 12), "web.2", "10.1.0.12", false);
    let now = rules_of(&desired);
    let flow = |protocol, to, at| {
        let end = |ip| SocketAddr::new(address(ip), 80);
        Flow { protocol, source: end("10.1.0.99"), destination: end(to), backend: end(at), has_reply: true }
    };
    let (tcp, udp) = (6, 17);
    let allows = |protocol, to, at| now.allows(None, &flow(protocol, to, at));
    assert!(allows(tcp, "10.1.0.2", "10.1.0.11") && allows(udp, "10.1.0.2", "10.1.0.11"));
    assert!(allows(tcp, "10.1.0.2", "10.1.0.12"), "a task that is not ready keeps its connections");
    assert!(!allows(udp, "10.1.0.2", "10.1.0.12"), "UDP flows move to a ready task");
    assert!(!allows(tcp, "10.1.0.2", "10.1.0.13"));
    assert!(allows(tcp, "10.1.0.9", "10.1.0.13"), "the destination is not a VIP");
    let after = VipRules::default();
    assert!(!after.allows(Some(&now), &flow(tcp, "10.1.0.2", "10.1.0.11")), "the service was removed");
}

#[test]
fn published_port_targets_ready_tasks() {
    let mut desired = no_networks();
    let ingress = put_network(&mut desired, 1, "ingress", "10.0.0.0/16");
    put_nodes(&mut desired, &ingress, [NODE, "192.0.2.2"]);
    put_service(&mut desired, &ingress, 1, "web", "10.0.0.2");
    publish(&mut desired, &ingress, 1, 8080);
    let before = mesh_rules(&desired, []);
    assert!(!before.full_script().as_str().contains("tcp_8080"), "a port without backends is closed");
    put_container(&mut desired, &ingress, (1, 1), "web.1", "10.0.0.5", true);
    put_container_on(&mut desired, &ingress, "192.0.2.2", (1, 2), "web.2", "10.0.0.6", true);
    let both = mesh_rules(&desired, []);
    let change = both.changes_from(&before).unwrap();
    let expected = "add chain ip swarmlite_mesh tcp_8080
add rule ip swarmlite_mesh tcp_8080 meta l4proto tcp numgen random mod 2 == 0 ct mark set ct mark and 0xffffff or 0x52100000 meta mark set meta mark and 0xffffff or 0x52000000 dnat to 10.0.0.5 : 80
add rule ip swarmlite_mesh tcp_8080 meta l4proto tcp ct mark set ct mark and 0xffffff or 0x52100000 meta mark set meta mark and 0xffffff or 0x52000000 dnat to 10.0.0.6 : 80
";
    let elements = "add element ip swarmlite_mesh ports { tcp . 8080 : goto tcp_8080, udp . 8080 : goto udp_8080 }";
    assert!(change.as_str().contains(elements), "{}", change.as_str());
    assert!(change.as_str().contains(expected), "{}", change.as_str());

    // The service prefers tasks on the node that receives the connection.
    desired.services.values_mut().for_each(|service| Arc::make_mut(service).prefer_local = true);
    assert!(!mesh_rules(&desired, []).forbids_more_than(&both), "existing flows to remote tasks continue");
    let own = mesh_rules(&desired, []).changes_from(&both).unwrap();
    let expected = "flush chain ip swarmlite_mesh tcp_8080
add rule ip swarmlite_mesh tcp_8080 meta l4proto tcp ct mark set ct mark and 0xffffff or 0x52100000 meta mark set meta mark and 0xffffff or 0x52000000 dnat to 10.0.0.5 : 80
";
    assert!(own.as_str().starts_with(expected), "{}", own.as_str());
    put_container(&mut desired, &ingress, (1, 1), "web.1", "10.0.0.5", false);
    let others = mesh_rules(&desired, []).full_script();
    assert!(
        others.as_str().contains(&format!("{}.6 : 80", expected.lines().nth(1).unwrap().trim_end_matches(".5 : 80"))),
        "{}",
        others.as_str()
    );

    desired.services.clear();
    desired.endpoints = Default::default();
    let nothing = mesh_rules(&desired, []).changes_from(&both).unwrap();
    assert_eq!(
        nothing.as_str(),
        ["ip", "bridge"].map(|f| format!("table {f} swarmlite_mesh\ndelete table {f} swarmlite_mesh\n")).concat()
    );
}

#[test]
fn nested_subnets_are_merged() {
    let mut desired = no_networks();
    let ingress = put_network(&mut desired, 1, "ingress", "10.0.0.0/16");
    put_nodes(&mut desired, &ingress, [NODE]);
    put_service(&mut desired, &ingress, 1, "web", "10.0.0.2");
    publish(&mut desired, &ingress, 1, 8080);
    let subnets = |desired: &DesiredNetworks| {
        let text = mesh_rules(desired, []).full_script();
        let line = text.as_str().lines().find_map(|line| line.strip_prefix("add element ip swarmlite_mesh networks "));
        line.unwrap().to_owned()
    };
    put_network(&mut desired, 2, "old", "10.9.0.0/24 10.8.0.0/24");
    let new = put_network(&mut desired, 3, "new", "10.9.0.0/16");
    put_network(&mut desired, 4, "other", "10.9.255.0/24 10.10.0.0/24");
    assert_eq!(subnets(&desired), "{ 10.8.0.0/24, 10.9.0.0/16, 10.10.0.0/24 }");
    desired.networks.remove(&new);
    assert_eq!(subnets(&desired), "{ 10.8.0.0/24, 10.9.0.0/24, 10.9.255.0/24, 10.10.0.0/24 }");
}

#[test]
fn udp_flows_follow_port_changes() {
    let mut desired = no_networks();
    let ingress = put_network(&mut desired, 1, "ingress", "10.0.0.0/16");
    put_nodes(&mut desired, &ingress, [NODE]);
    for (number, vip, at) in [(1, "10.0.0.2", "10.0.0.5"), (2, "10.0.0.3", "10.0.0.6")] {
        put_service(&mut desired, &ingress, number, &format!("s{number}"), vip);
        put_container(&mut desired, &ingress, (number, number), "c", at, true);
    }
    publish(&mut desired, &ingress, 1, 8080);
    let first = mesh_rules(&desired, []);
    desired.services.remove(&(ingress.clone(), id(1)));
    let closed = mesh_rules(&desired, []);
    publish(&mut desired, &ingress, 2, 8080);
    let moved = mesh_rules(&desired, []);
    assert!(closed.forbids_more_than(&first) && moved.forbids_more_than(&first));
    assert!(!moved.forbids_more_than(&moved));
    let (tcp, udp) = (6, 17);
    let allows = |now: &Mesh, protocol, at: &str| {
        let [from, to, at] = ["192.0.2.9:40000", "192.0.2.1:8080", at].map(|end| end.parse().unwrap());
        now.allows(Some(&first), &Flow { protocol, source: from, destination: to, backend: at, has_reply: true })
    };
    assert!(allows(&first, udp, "10.0.0.5:80") && !allows(&first, udp, "10.0.0.5:81"));
    assert!(!allows(&closed, udp, "10.0.0.5:80") && !allows(&moved, udp, "10.0.0.5:80"));
    assert!(allows(&moved, udp, "10.0.0.6:80"));
    assert!(allows(&closed, tcp, "10.0.0.5:80"), "a connection continues while its container exists");
}

// Promise: network-allow-from
#[test]
fn restriction_covers_every_connection_to_its_port() {
    let mut desired = no_networks();
    let ingress = put_network(&mut desired, 1, "ingress", "10.0.0.0/16");
    put_service(&mut desired, &ingress, 1, "db", "10.0.0.2");
    publish(&mut desired, &ingress, 1, 8080);
    let record = (ingress.clone(), id(1));
    let host_port = model::PortConfig { mode: model::PublishMode::Host, ..desired.services[&record].ports[0].clone() };
    // The port has no backend in the first case, and moves to another address in the second.
    for (is_ready, host_ips) in [(false, Vec::new()), (true, vec![address("192.0.2.2")])] {
        put_container(&mut desired, &ingress, (1, 1), "db.1", "10.0.0.5", is_ready);
        let (open, mut restricted) = (mesh_rules(&desired, []), desired.clone());
        let port = &mut Arc::make_mut(restricted.services.get_mut(&record).unwrap()).ports[0];
        (port.allow_from, port.host_ips) = (vec!["203.0.113.0/24".parse().unwrap()], host_ips);
        let now = mesh_rules(&restricted, []);
        assert!(now.forbids_more_than(&open) && !now.forbids_more_than(&now));
        let allows = |client: &str| {
            let [from, to, at] = [client, "192.0.2.1:8080", "10.0.0.5:80"].map(|end| end.parse().unwrap());
            now.allows(Some(&open), &Flow { protocol: 6, source: from, destination: to, backend: at, has_reply: true })
        };
        assert!(allows("203.0.113.9:40000") && !allows("192.0.2.9:40000"));

        let with_old_task = mesh_rules(&restricted, [("10.0.0.9".parse().unwrap(), vec![host_port.clone()])]);
        assert!(with_old_task.full_script().as_str().contains("tcp_8080 jump tcp_8080_sources\n"));
    }
}

/// Builds a desired state with `services` services, each with `ports` ports and `tasks` ready tasks.
fn with_many_ports(services: usize, ports: usize, tasks: usize) -> swarmlite_network::DesiredNetworks {
    let mut desired = no_networks();
    let ingress = put_network(&mut desired, 1, "ingress", "10.0.0.0/16");
    for service in 0..services {
        put_service(&mut desired, &ingress, service, &format!("s{service}"), "10.0.0.2");
        publish(&mut desired, &ingress, service, 1);
        let record = Arc::make_mut(desired.services.get_mut(&(ingress.clone(), id(service))).unwrap());
        let port = |number: usize| model::PortConfig {
            published_port: u16::try_from(10_000 + service * ports + number).unwrap(),
            target_port: u16::try_from(1 + number).unwrap(),
            ..record.ports[0].clone()
        };
        record.ports = (0..ports).map(port).collect();
        for task in service * tasks..(service + 1) * tasks {
            let at = format!("10.0.{}.{}", 1 + task / 250, 1 + task % 250);
            put_container(&mut desired, &ingress, (service, task), "c", &at, true);
        }
    }
    desired
}

// Promise: network-many-ports
#[test]
fn rules_for_many_ports_have_linear_cost() {
    // The script must have few anonymous maps, because the kernel's load time is quadratic in the number of maps.
    for (services, ports, tasks, maps) in [(1, 10_000, 1, 2), (1, 10_000, 200, 2), (2000, 2, 2, 0)] {
        let script = mesh_rules(&with_many_ports(services, ports, tasks), []).full_script();
        assert_eq!(script.as_str().matches(" map { ").count(), maps, "{services} x {ports} x {tasks}");
        assert!(script.as_str().len() < 300 * services * (ports + tasks));
    }
    let [one, two] = [1, 2].map(|services| mesh_rules(&with_many_ports(services, 10_000, 1), []));
    assert!(!two.changes_from(&one).unwrap().as_str().contains("tcp_10000"), "the first service is not rewritten");
}

#[test]
fn local_port_is_open_only_beside_its_task_and_only_own_containers_are_confined() {
    for (node, is_here) in [(NODE, true), ("192.0.2.2", false)] {
        let mut desired = no_networks();
        let ingress = put_network(&mut desired, 1, "ingress", "10.0.0.0/16");
        put_nodes(&mut desired, &ingress, [NODE, "192.0.2.2"]);
        put_service(&mut desired, &ingress, 1, "db", "10.0.0.2");
        publish(&mut desired, &ingress, 1, 5432);
        desired.services.values_mut().for_each(|service| Arc::make_mut(service).local_ports = [5432].into());
        put_container_on(&mut desired, &ingress, node, (1, 1), "db.1", "10.0.0.5", true);
        edit_container(&mut desired, &ingress, 1, |record| record.is_confined = true);
        let script = mesh_rules(&desired, []).full_script();
        for rule in ["tcp_5432", "ip saddr { 10.0.0.5 } jump only_replies"] {
            assert_eq!(script.as_str().contains(rule), is_here, "{rule}: {}", script.as_str());
        }
    }
}
