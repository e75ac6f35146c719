//! Tests reading Docker Swarm's state files and translating a Docker swarm into Swarmlite requests.
//!
//! Docker Engine 20.10 wrote the files in `data`, for a throwaway swarm with one running task. The `plain.*` files
//! contain the secret `first`. The `locked.*` files were saved later, after enabling autolock and adding the secret
//! `second`. The zero bytes at the end of the Raft logs (`*.wal`) were removed.

use seal::{Key, KeyFormat};
use serde_json::{Value, json};
use swarmlite_migrate::{DataKeys, DockerSwarm, Findings, NodeIds, ReadError, decrypt, encrypt, raft::Reader, task_db};

const LOG: &[u8] = include_bytes!("data/plain.wal");

fn plain_reader() -> Reader {
    Reader::new(DataKeys::parse(include_str!("data/plain.keys"), None).unwrap())
}

fn secrets(reader: Reader) -> Vec<String> {
    let mut all: Vec<_> = reader.finish().secrets.into_values().map(|d| String::from_utf8(d.0).unwrap()).collect();
    all.sort();
    all
}

#[test]
fn log_may_end_in_an_incomplete_record() {
    let cut = &LOG[..LOG.len() - 20];
    for log in [LOG, cut, &[cut, &[0; 4096]].concat()] {
        let mut reader = plain_reader();
        reader.read_segment(log, true).unwrap();
        assert_eq!(secrets(reader), ["first"]);
    }
    assert!(plain_reader().read_segment(cut, false).is_err());
}

#[test]
fn damaged_log_is_rejected() {
    let mut log = LOG.to_vec();
    log[1000..1100].fill(1);
    assert!(plain_reader().read_segment(&log, true).is_err());
}

#[test]
fn locked_state_needs_the_unlock_key() {
    let keys = |key| DataKeys::parse(include_str!("data/locked.keys"), Some(&key));
    assert_eq!(keys(Key::from_bytes([0; 32])).unwrap_err(), ReadError::WrongKey);
    let mut reader =
        Reader::new(keys(Key::parse(KeyFormat::Unlock, include_str!("data/unlock-key")).unwrap()).unwrap());
    reader.read_snapshot(include_bytes!("data/locked.snap")).unwrap();
    assert_eq!(reader.needed_segments(&["0-0.wal", "1-2.wal", "2-ff.wal"]), ["1-2.wal", "2-ff.wal"]);
    reader.read_segment(include_bytes!("data/locked.wal"), true).unwrap();
    assert_eq!(secrets(reader), ["first", "second"]);
}

#[test]
fn rewinding_changes_only_two_states() {
    let original = include_bytes!("data/tasks.db");
    let mut database = original.to_vec();
    assert_eq!(task_db::rewind(&mut database), Ok(1));
    assert_eq!(database.iter().zip(original).filter(|(new, old)| new != old).count(), 4);
    assert!(task_db::rewind(&mut database[..8192]).is_err());
}

/// Returns a swarm with a service that mounts a volume. Each task is `(slot, node, desired state, observed state)`.
fn swarm(mode: Value, volume: &str, tasks: &[(u64, &str, &str, &str)]) -> DockerSwarm {
    let tasks = tasks.iter().enumerate().map(|(age, (slot, node, desired, state))| {
        json!({"ServiceID": "s", "Slot": slot, "NodeID": node, "DesiredState": desired,
            "CreatedAt": format!("2026-01-01T00:00:0{age}Z"),
            "Status": {"State": state, "ContainerStatus": {"ContainerID": "c"}}})
    });
    let template = json!({"ContainerSpec": {"Mounts": [{"Type": "volume", "Source": volume}]}});
    let service = json!({"ID": "s", "Spec": {"Name": "db", "Mode": mode, "TaskTemplate": template}});
    serde_json::from_value(json!({"services": [service], "tasks": tasks.collect::<Vec<_>>()})).unwrap()
}

#[test]
fn restarting_slot_continues_where_it_last_ran() {
    let tasks = [
        (1, "a", "shutdown", "failed"),
        (2, "a", "shutdown", "failed"),
        (2, "b", "shutdown", "failed"),
        (2, "c", "ready", "ready"),
    ];
    let swarm = swarm(json!({"Replicated": {"Replicas": 1}}), "rows", &tasks);
    let last = swarm.last_tasks(&swarm.services[0]);
    assert_eq!(last, [(&swarm.tasks[2], "shutdown")]);
}

#[test]
fn idle_volume_is_located_only_if_unambiguous() {
    let mut swarm = swarm(json!({"Replicated": {"Replicas": 0}}), "rows", &[]);
    let ids = NodeIds::from([("a".into(), "new-a".into()), ("b".into(), "new-b".into())]);
    for (node, expected) in [("a", Some("new-a")), ("b", None)] {
        swarm.inventories.entry(node.into()).or_default().add_volume("rows".into(), "local", &Default::default());
        let volumes = swarm.service_request(&swarm.services[0], &ids).service.unwrap().volumes;
        assert_eq!(volumes.get("rows").map(String::as_str), expected);
    }
    assert!(Findings::of(&swarm).differences.concat().contains("volume rows exists on a, b"));
}

#[test]
fn volume_named_after_a_node_id_blocks() {
    for (mode, volume, blockers) in
        [("Global", "{{.Task.Slot}}", 1), ("Replicated", "{{.Task.Slot}}", 0), ("Replicated", "{{.Node.ID}}", 1)]
    {
        assert_eq!(Findings::of(&swarm(json!({mode: {}}), volume, &[])).blockers.len(), blockers, "{mode} {volume}");
    }
}

#[test]
fn export_is_authenticated() {
    let (swarm, key) = (swarm(json!({"Global": {}}), "rows", &[]), Key::from_bytes([1; 32]));
    let file = encrypt(&swarm, &key, &seams::real::OsRand).unwrap();
    assert_eq!(decrypt(&file, &key), Ok(swarm));
    assert_eq!(decrypt::<DockerSwarm>(&file[..file.len() - 1], &key), Err(ReadError::WrongKey));
}

#[test]
fn tasks_of_removed_nodes_neither_block_nor_have_data() {
    let tasks = [(1, "gone", "complete", "running"), (2, "gone", "complete", "complete"), (3, "", "complete", "new")];
    let mut swarm = swarm(json!({"ReplicatedJob": {}}), "rows", &tasks);
    swarm.services[0].job_status = Some(Default::default());
    assert_eq!(Findings::of(&swarm).blockers.len(), 1);
    swarm.remove_orphaned_tasks();
    assert_eq!(Vec::from_iter(swarm.tasks.iter().map(|task| task.slot)), [2, 3]);
    assert!(Findings::of(&swarm).blockers.is_empty());
    assert!(!swarm.has_data(&swarm.services[0], "gone"));
}

#[test]
fn networks_without_a_subnet_cannot_take_that_of_another() {
    let network = |id, subnet| json!({"Id": id, "Driver": "overlay", "IPAM": {"Config": [{"Subnet": subnet}]}});
    let networks = [network("six", "fd00::/64"), json!({"Id": "x", "Name": "broken"}), network("four", "10.0.0.0/24")];
    let swarm: DockerSwarm = serde_json::from_value(json!({"networks": networks})).unwrap();
    assert_eq!(swarm.dependency_requests()[0].id, "four");
    assert!(Findings::of(&swarm).blockers.concat().starts_with("network broken: Docker could not allocate it"));
}

#[test]
fn unconstrained_bind_mount_causes_a_warning() {
    let mut swarm = swarm(json!({"Replicated": {"Replicas": 1}}), "/srv", &[(1, "a", "running", "running")]);
    swarm.nodes =
        serde_json::from_value(json!([{"ID": "a", "Description": {"Hostname": "one"}}, {"ID": "b"}])).unwrap();
    swarm.services[0].spec.task_template.container_spec.as_mut().unwrap().mounts[0].kind = "bind".into();
    assert!(Findings::of(&swarm).warnings.concat().contains("without the data in bind mount /srv"));
    swarm.services[0].spec.task_template.placement.get_or_insert_default().constraints.push("node.id==a".into());
    assert!(!Findings::of(&swarm).warnings.concat().contains("bind mount"));
}

/// Returns a swarm whose only task runs on node `a`, and that publishes port 9000 for target port 80.
fn running_swarm() -> DockerSwarm {
    let mut swarm = swarm(json!({"Replicated": {"Replicas": 1}}), "rows", &[(1, "a", "running", "running")]);
    let port = json!({"Protocol": "tcp", "PublishedPort": 9000, "TargetPort": 80, "PublishMode": "ingress"});
    swarm.services[0].endpoint.ports = vec![serde_json::from_value(port).unwrap()];
    swarm.services[0].spec.task_template.container_spec.as_mut().unwrap().image = "docker.io/library/db".into();
    swarm.tasks[0].spec = swarm.services[0].spec.task_template.clone();
    let ingress = json!({"Id": "i", "Name": "ingress", "Driver": "overlay", "Ingress": true,
        "IPAM": {"Config": [{"Subnet": "10.0.0.0/24"}]}});
    swarm.networks =
        serde_json::from_value(json!([ingress, {"Id": "n", "Name": "back", "Driver": "overlay"}])).unwrap();
    swarm.inventories.entry("a".into()).or_default().gateway_subnets = vec!["172.18.0.0/16".into()];
    swarm
}

// Promise: cli-migrate
#[test]
fn firewall_rules_that_match_other_packets_are_reported() {
    let cases = [
        ("-A DOCKER-USER -i eth0 -p tcp -m tcp --dport 9000 -j DROP", 1),
        ("-A DOCKER-USER -p tcp -m tcp ! --dport 9000 -j DROP", 1),
        ("-A DOCKER-USER -p tcp -m multiport --dports 22,8000:9100 -j DROP", 1),
        ("-A DOCKER-USER -p tcp -m tcp --dport 80 -j DROP", 1),
        ("-A DOCKER-USER -p tcp -m tcp --sport 9000 -j ACCEPT", 1),
        ("-A DOCKER-USER -j own\n-A own -g DOCKER-USER\n-A own -p tcp -m tcp --dport 9000 -j DROP", 1),
        ("-A DOCKER-USER -i eth0 -o docker_gwbridge -j DROP", 1),
        ("-A DOCKER-USER -i eth0 -o docker+ -j DROP", 1),
        ("-A DOCKER-USER ! -p udp -m multiport --dports 9000 -j DROP", 1),
        ("-A DOCKER-USER -i eth+ -j DROP", 0),
        ("-A DOCKER-USER -d 172.16.0.0/12 -j DROP", 1),
        ("-A DOCKER-USER -p udp -m udp --dport 9000 -j DROP", 0),
        ("-A DOCKER-USER -p tcp -m multiport --dports 80,9000 -j DROP", 0),
        ("-A DOCKER-USER -p tcp -m conntrack --ctorigdstport 9000 -j DROP", 0),
        ("-A DOCKER-USER -s 192.0.2.0/24 -m comment --comment \"was --dport 9000 \" -j DROP", 0),
        ("-A INPUT -p tcp -m tcp --dport 9000 -j DROP\n-A DOCKER-USER -j RETURN", 0),
    ];
    let mut swarm = running_swarm();
    assert!(Findings::of(&swarm).firewall_rules.concat().starts_with("cannot read the DOCKER-USER rules of a"));
    for (table, count) in cases {
        swarm.inventories.get_mut("a").unwrap().firewall = Some(table.into());
        assert_eq!(Findings::of(&swarm).firewall_rules.len(), count, "{table}");
    }
    swarm.inventories.get_mut("a").unwrap().firewall = Some(cases[0].0.into());
    swarm.services[0].endpoint.ports[0].publish_mode = "host".into();
    assert!(Findings::of(&swarm).firewall_rules.is_empty(), "Docker also translates a host-mode port first");
}

#[test]
fn task_that_will_run_something_else_is_reported() {
    let mut swarm = running_swarm();
    let node = swarm.inventories.get_mut("a").unwrap();
    node.task_images.insert(swarm.tasks[0].id.clone(), "sha256:01".into());
    assert!(Findings::of(&swarm).warnings.concat().contains("will pull its image again"));
    swarm.inventories.get_mut("a").unwrap().add_image_tag("db:latest", "sha256:02".into());
    assert!(Findings::of(&swarm).warnings.concat().contains("task db.1 runs image 01, but will start from image 02"));
    swarm.inventories.get_mut("a").unwrap().add_image_tag("db:latest", "sha256:01".into());
    let findings = Findings::of(&swarm);
    assert_eq!(findings.tasks, ["service db: docker.io/library/db (1 on a)"]);
    assert!(findings.warnings.is_empty());
    swarm.tasks[0].spec.container_spec.as_mut().unwrap().env = vec!["PASSWORD=old".into()];
    let warnings = Findings::of(&swarm).warnings.concat();
    assert!(warnings.contains("the service's current Env:") && !warnings.contains("PASSWORD"), "{warnings}");
}

#[test]
fn standalone_containers_that_stop_working_are_reported() {
    let mut swarm = running_swarm();
    let node = json!({
        "containers": [{"name": "portainer", "mounts_engine_socket": true},
            {"name": "agent.1", "service": "agent", "mounts_engine_socket": true}],
        "stopped_containers": [{"name": "by-name", "networks": ["back"]}, {"name": "by-id", "networks": ["n"]},
            {"name": "other", "networks": ["bridge"]}]});
    swarm.inventories.insert("a".into(), serde_json::from_value(node).unwrap());
    let warnings = Findings::of(&swarm).warnings;
    let subjects: Vec<&str> = warnings.iter().filter_map(|line| line.split(" on a ").next()).collect();
    assert_eq!(subjects, ["stopped container by-name", "stopped container by-id", "container portainer"]);
}

#[test]
fn undo_lists_the_changes_since_the_migration() {
    let mut docker = running_swarm();
    docker.nodes = serde_json::from_value(json!([{"ID": "a", "Description": {"Hostname": "one"}}])).unwrap();
    docker.secrets = serde_json::from_value(json!([{"ID": "k", "Spec": {"Name": "key"}}])).unwrap();
    let (ids, imported) = ([("a".into(), "a".into())].into(), [("s".into(), docker.services[0].spec.clone())].into());
    let changes = |current: &DockerSwarm| swarmlite_migrate::discarded_changes(&docker, &imported, current, &ids);
    let mut current = docker.clone();
    assert!(changes(&current).is_empty());

    current.services[0].spec.task_template.container_spec.as_mut().unwrap().image = "db:2".into();
    current.secrets[0].updated_at = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
    current.nodes[0].spec.labels.insert("zone".into(), "b".into());
    current.configs = serde_json::from_value(json!([{"ID": "c", "Spec": {"Name": "site"}}])).unwrap();
    current.networks.pop();
    let expected = [
        "service db gets its earlier Image back",
        "secret key gets its earlier data and labels back",
        "node one gets its earlier Labels back",
        "config site is removed",
        "network back returns as it was before the migration",
    ];
    assert_eq!(changes(&current), expected);
}
