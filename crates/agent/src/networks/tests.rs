//! Tests of applying, validating and saving the network state that managers send.

use super::*;
use crate::AgentConfig;
use engine::embedded::{EmbeddedEngine, EmbeddedOptions};
use model::testing::{self, id};
use model::{EndpointMode, EndpointRecord, ServiceId, ServiceName, SharedKey, TaskId};

fn data_path() -> Option<SocketAddr> {
    Some("192.0.2.1:4789".parse().unwrap())
}

fn network() -> Network {
    testing::network("front")
}

fn endpoint(n: u64, network: &Network) -> EndpointRecord {
    EndpointRecord {
        network: network.id.clone(),
        task: id(n),
        service: id(100),
        is_standalone: false,
        default_route_port: None,
        name: format!("web.{n}"),
        aliases: Vec::new(),
        addresses: vec!["10.0.1.5".parse().unwrap()],
        node: id(200),
        data_path: "192.0.2.2".parse().unwrap(),
        is_ready: true,
        is_yet_to_start: false,
        is_starting: false,
        awaits_health_check: false,
        is_confined: false,
        network_order: 0,
    }
}

fn service(network: &Network) -> ServiceRecord {
    ServiceRecord {
        network: network.id.clone(),
        service: id(100),
        name: "web".parse::<ServiceName>().unwrap(),
        aliases: Vec::new(),
        mode: EndpointMode::Vip,
        addresses: vec!["10.0.1.2".parse().unwrap()],
        ports: Vec::new(),
        prefer_local: false,
        local_ports: Default::default(),
        shutdown_delay: None,
        has_routes: false,
        stack: None,
        copy_of: None,
    }
}

fn bytes(value: &impl Serialize) -> Bytes {
    model::persisted::encode(value).unwrap().into()
}

fn keys(network: &Network, id: u32) -> KeysRecord {
    KeysRecord { network: network.id.clone(), keys: vec![SharedKey { id, key: [7; 32] }] }
}

/// Returns a complete network update: the network, its keys, a service, and one endpoint per task in `tasks`.
fn complete_update(network: &Network, tasks: &[u64]) -> proto::NetworkChange {
    proto::NetworkChange {
        network_id: network.id.to_string(),
        whole: true,
        network: bytes(network),
        services: vec![bytes(&service(network))],
        endpoints: tasks.iter().map(|n| bytes(&endpoint(*n, network))).collect(),
        keys: bytes(&keys(network, 1)),
        digest: 7,
        ..proto::NetworkChange::default()
    }
}

fn delta(changes: Vec<proto::NetworkChange>) -> Result<NetworksDelta, InvalidUpdate> {
    NetworksDelta::parse(&proto::AssignmentsMessage { networks: changes, ..Default::default() })
}

fn tasks(state: &ReceivedNetworks) -> Vec<TaskId> {
    let tasks: std::collections::BTreeSet<TaskId> =
        state.desired.endpoints.values().map(PackedEndpoint::task).collect();
    tasks.into_iter().collect()
}

#[test]
fn delta_changes_only_the_named_records() {
    let (front, back) = (network(), Network { id: id(2), ..testing::network("back") });
    let state = ReceivedNetworks::empty(data_path());
    let state =
        state.apply(delta(vec![complete_update(&front, &[5, 6]), complete_update(&back, &[7])]).unwrap(), 10).unwrap();
    assert_eq!(
        (state.desired.networks.len(), state.desired.services.len(), tasks(&state)),
        (2, 2, vec![id(5), id(6), id(7)])
    );
    let changed = proto::NetworkChange {
        endpoints: vec![bytes(&endpoint(8, &front))],
        keys: bytes(&keys(&front, 2)),
        gone: vec![id::<TaskId>(5).to_string(), id::<ServiceId>(100).to_string(), "nonsense".into()],
        digest: 8,
        ..proto::NetworkChange {
            whole: false,
            network: Bytes::new(),
            services: Vec::new(),
            ..complete_update(&front, &[])
        }
    };
    let state = state.apply(delta(vec![changed]).unwrap(), 11).unwrap();
    assert_eq!((state.desired.networks.len(), tasks(&state)), (2, vec![id(6), id(7), id(8)]));
    let ids =
        |state: &ReceivedNetworks| state.desired.keys.values().map(|record| record.keys[0].id).collect::<Vec<_>>();
    assert_eq!(ids(&state), [1, 2]);
    assert_eq!(state.desired.services.keys().map(|(network, _)| network).collect::<Vec<_>>(), [&back.id]);
    let known: Vec<_> = state.known().known.into_iter().map(|k| (k.network_id, k.index, k.digest)).collect();
    assert_eq!(known, [(back.id.to_string(), 10, 7), (front.id.to_string(), 11, 8)]);

    // Two messages carry a complete update of `front`. A third removes `back` and changes the data path port.
    let mut parts = delta(vec![complete_update(&front, &[1])]).unwrap();
    parts.extend(delta(vec![proto::NetworkChange { whole: false, ..complete_update(&front, &[2]) }]).unwrap());
    let leave =
        proto::AssignmentsMessage { leave: vec![back.id.to_string()], data_path_port: 4790, ..Default::default() };
    parts.extend(NetworksDelta::parse(&leave).unwrap());
    let state = state.apply(parts, 12).unwrap();
    assert_eq!((tasks(&state), state.desired.port, state.known().known.len()), (vec![id(1), id(2)], 4790, 1));
    assert_eq!(state.desired.networks.keys().collect::<Vec<_>>(), [&front.id]);
    assert_eq!(ids(&state), [1], "a removed network's keys are removed too");
    assert!(
        state.apply(NetworksDelta::default(), 13).is_none(),
        "an empty delta, as sent by an older manager, must change nothing"
    );
}

#[test]
fn invalid_or_oversized_delta_is_rejected() {
    let (front, back) = (network(), Network { id: id(2), ..testing::network("back") });
    let good = || complete_update(&front, &[5]);
    for (case, change) in [
        ("invalid network ID", proto::NetworkChange { network_id: "../x".into(), ..good() }),
        ("malformed endpoint", proto::NetworkChange { endpoints: vec![Bytes::from_static(b"\xc1")], ..good() }),
        ("endpoint of another network", proto::NetworkChange { endpoints: vec![bytes(&endpoint(5, &back))], ..good() }),
        ("another network", proto::NetworkChange { network: bytes(&back), ..good() }),
        ("keys of another network", proto::NetworkChange { keys: bytes(&keys(&back, 1)), ..good() }),
    ] {
        assert!(matches!(delta(vec![change]), Err(InvalidUpdate::BadNetwork(_))), "{case}");
    }
    let mut many = delta(vec![good()]).unwrap();
    let one = many.changes[0].endpoints[0].clone();
    many.changes[0].endpoints = vec![one; MAX_NETWORK_RECORDS];
    assert_eq!(many.check_size(), Err(InvalidUpdate::TooManyRecords(MAX_NETWORK_RECORDS + 1)));
}

// Promise: network-resume
#[tokio::test]
async fn saved_state_is_restored_and_removed_on_leave() {
    let disk = Arc::new(seams::MemoryDisk::default());
    let config = AgentConfig { data_path: data_path(), ..AgentConfig::new(id(1), "/agent/assignments".into()) };
    let path = file_path(&config.state_file);
    let state = ReceivedNetworks::empty(data_path())
        .apply(delta(vec![complete_update(&network(), &[5])]).unwrap(), 10)
        .unwrap();
    write(&*disk, &path, &state).await.unwrap();
    let again = read(&*disk, &path, data_path()).await.unwrap();
    assert_eq!((&again.desired, again.known()), (&state.desired, state.known()));
    // The state is restored even if the node's data path address has changed. Without such an address, the node cannot
    // use swarm networks, so nothing is restored.
    let moved = read(&*disk, &path, Some("192.0.2.9:4789".parse().unwrap())).await.unwrap();
    assert_eq!((moved.desired.data_path.to_string(), tasks(&moved)), ("192.0.2.9".into(), vec![id(5)]));
    assert!(read(&*disk, &path, None).await.is_none());

    let env = seams::Env { disk: disk.clone(), ..seams::real::env() };
    let engine = EmbeddedEngine::new(EmbeddedOptions::default(), env.clock.clone(), env.rand.clone());
    crate::remove_everything(&config, &env, &engine).await.unwrap();
    assert!(disk.files().is_empty());
    disk.write_atomic(&path, Bytes::from_static(b"\x81\xa7version\x09"), 0o600).await.unwrap();
    assert!(read(&*disk, &path, data_path()).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn failed_save_is_retried_without_another_change() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), seams::real::env().disk);
    let path = dir.path().join("networks");
    // A directory in the file's place makes the write fail.
    disk.create_dir(&path).await.unwrap();
    let (sender, state) = watch::channel(ReceivedNetworks::empty(data_path()));
    let test = async {
        let update = delta(vec![complete_update(&network(), &[5])]).unwrap();
        sender.send_replace(ReceivedNetworks::empty(data_path()).apply(update, 10).unwrap());
        tokio::time::sleep(SAVE_RETRY_DELAY / 2).await;
        disk.remove_dir(&path).await.unwrap();
        tokio::time::sleep(SAVE_RETRY_DELAY).await;
        assert_eq!(tasks(&read(&*disk, &path, data_path()).await.unwrap()), [id(5)]);
    };
    tokio::select! {
        biased;
        () = persist(disk.clone(), path.clone(), state, Tasks::new()) => panic!("the saver stopped"),
        () = test => {}
    }
}

// Promise: encryption-restart
#[tokio::test]
async fn encryption_stage_survives_a_restart_and_a_lagging_manager() {
    let stage = |stage: EncryptionStage, encryption_index, networks| {
        let encryption_stage = stage as u32;
        let message = proto::AssignmentsMessage { encryption_stage, encryption_index, networks, ..Default::default() };
        NetworksDelta::parse(&message).unwrap()
    };
    let required = stage(EncryptionStage::Required, 20, vec![complete_update(&network(), &[5])]);
    let state = ReceivedNetworks::empty(data_path()).apply(required, 18).unwrap();
    let (disk, path) = (seams::MemoryDisk::default(), Path::new("/agent/assignments.networks"));
    write(&disk, path, &state).await.unwrap();
    let state = read(&disk, path, data_path()).await.unwrap();
    assert_eq!((state.desired.encryption, state.desired.keys.len()), (EncryptionStage::Required, 1));
    assert!(state.apply(stage(EncryptionStage::Sending, 19, Vec::new()), 19).is_none());

    let change =
        proto::NetworkChange { network_id: network().id.to_string(), keys_removed: true, ..Default::default() };
    let state = state.apply(stage(EncryptionStage::Off, 30, vec![change]), 30).unwrap();
    assert_eq!((state.desired.encryption, state.desired.keys.len()), (EncryptionStage::Off, 0));
}
