use super::*;
use crate::AgentConfig;
use engine::embedded::{EmbeddedEngine, EmbeddedOptions};
use model::testing::{self, id};
use model::{EndpointMode, ServiceId, ServiceName, SharedKey, TaskId};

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
        is_plain: false,
        default_route_port: None,
        name: format!("web.{n}"),
        aliases: Vec::new(),
        addresses: vec!["10.0.1.5".parse().unwrap()],
        node: id(200),
        data_path: "192.0.2.2".parse().unwrap(),
        is_ready: true,
        is_yet_to_start: false,
        is_starting: false,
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
        shutdown_delay: None,
        has_routes: false,
        stack: None,
    }
}

fn bytes(value: &impl Serialize) -> Bytes {
    rmp_serde::to_vec_named(value).unwrap().into()
}

fn keys(network: &Network, id: u32) -> KeysRecord {
    KeysRecord { network: network.id.clone(), keys: vec![SharedKey { id, key: [7; 32] }] }
}

/// All of a network: itself, its keys, a service, and these containers.
fn whole(network: &Network, tasks: &[u64]) -> proto::NetworkChange {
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

fn news(changes: Vec<proto::NetworkChange>) -> Result<News, BadUpdate> {
    News::parse(&proto::AssignmentsMessage { networks: changes, ..Default::default() })
}

fn tasks(told: &Told) -> Vec<TaskId> {
    let tasks: std::collections::BTreeSet<TaskId> =
        told.wanted.endpoints.keys().map(|(_, task)| task.clone()).collect();
    tasks.into_iter().collect()
}

#[test]
fn news_change_what_they_name_and_nothing_else() {
    let (front, back) = (network(), Network { id: id(2), ..testing::network("back") });
    let told = Told::nothing(data_path());
    let told = told.after(news(vec![whole(&front, &[5, 6]), whole(&back, &[7])]).unwrap(), 10).unwrap();
    assert_eq!(
        (told.wanted.networks.len(), told.wanted.services.len(), tasks(&told)),
        (2, 2, vec![id(5), id(6), id(7)])
    );
    let changed = proto::NetworkChange {
        endpoints: vec![bytes(&endpoint(8, &front))],
        keys: bytes(&keys(&front, 2)),
        gone: vec![id::<TaskId>(5).to_string(), id::<ServiceId>(100).to_string(), "nonsense".into()],
        digest: 8,
        ..proto::NetworkChange { whole: false, network: Bytes::new(), services: Vec::new(), ..whole(&front, &[]) }
    };
    let told = told.after(news(vec![changed]).unwrap(), 11).unwrap();
    assert_eq!((told.wanted.networks.len(), tasks(&told)), (2, vec![id(6), id(7), id(8)]));
    let ids = |told: &Told| told.wanted.keys.values().map(|record| record.keys[0].id).collect::<Vec<_>>();
    assert_eq!(ids(&told), [1, 2]);
    assert_eq!(told.wanted.services.keys().map(|(network, _)| network).collect::<Vec<_>>(), [&back.id]);
    let known: Vec<_> = told.known().known.into_iter().map(|k| (k.network_id, k.index, k.digest)).collect();
    assert_eq!(known, [(back.id.to_string(), 10, 7), (front.id.to_string(), 11, 8)]);

    // All of it again, in two messages; and another port.
    let mut parts = news(vec![whole(&front, &[1])]).unwrap();
    parts.extend(news(vec![proto::NetworkChange { whole: false, ..whole(&front, &[2]) }]).unwrap());
    let leave =
        proto::AssignmentsMessage { leave: vec![back.id.to_string()], data_path_port: 4790, ..Default::default() };
    parts.extend(News::parse(&leave).unwrap());
    let told = told.after(parts, 12).unwrap();
    assert_eq!((tasks(&told), told.wanted.port, told.known().known.len()), (vec![id(1), id(2)], 4790, 1));
    assert_eq!(told.wanted.networks.keys().collect::<Vec<_>>(), [&front.id]);
    assert_eq!(ids(&told), [1], "with a network go its keys");
    assert!(told.after(News::default(), 13).is_none(), "a manager of the release before says nothing");
}

#[test]
fn what_cannot_be_is_refused() {
    let (front, back) = (network(), Network { id: id(2), ..testing::network("back") });
    let good = || whole(&front, &[5]);
    for (what, change) in [
        ("no id", proto::NetworkChange { network_id: "../x".into(), ..good() }),
        ("noise", proto::NetworkChange { endpoints: vec![Bytes::from_static(b"\xc1")], ..good() }),
        ("of another network", proto::NetworkChange { endpoints: vec![bytes(&endpoint(5, &back))], ..good() }),
        ("another network", proto::NetworkChange { network: bytes(&back), ..good() }),
        ("keys of another one", proto::NetworkChange { keys: bytes(&keys(&back, 1)), ..good() }),
    ] {
        assert!(matches!(news(vec![change]), Err(BadUpdate::BadNetwork(_))), "{what}");
    }
    let mut many = news(vec![good()]).unwrap();
    let one = many.changes[0].endpoints[0].clone();
    many.changes[0].endpoints = vec![one; RECORDS_MAX];
    assert_eq!(many.check_size(), Err(BadUpdate::TooManyRecords(RECORDS_MAX + 1)));
}

// Promise: network-resume
#[tokio::test]
async fn what_is_on_disk_is_read_or_told_anew_and_goes_when_the_node_leaves() {
    let disk = Arc::new(seams::MemoryDisk::default());
    let config = AgentConfig { data_path: data_path(), ..AgentConfig::new(id(1), "/agent/assignments".into()) };
    let path = file(&config.state_file);
    let told = Told::nothing(data_path()).after(news(vec![whole(&network(), &[5])]).unwrap(), 10).unwrap();
    write(&*disk, &path, &told).await.unwrap();
    let again = read(&*disk, &path, data_path()).await.unwrap();
    assert_eq!((&again.wanted, again.known()), (&told.wanted, told.known()));
    // The node may have got another address; one without a data path is on no network.
    let moved = read(&*disk, &path, Some("192.0.2.9:4789".parse().unwrap())).await.unwrap();
    assert_eq!((moved.wanted.data_path.to_string(), tasks(&moved)), ("192.0.2.9".into(), vec![id(5)]));
    assert!(read(&*disk, &path, None).await.is_none());

    let seams = seams::Seams { disk: disk.clone(), ..seams::real::seams() };
    let engine = EmbeddedEngine::new(EmbeddedOptions::default(), seams.clock.clone(), seams.rand.clone());
    crate::remove_everything(&config, &seams, &engine).await.unwrap();
    assert!(disk.files().is_empty());
    disk.write_atomic(&path, Bytes::from_static(b"\x81\xa7version\x09"), 0o600).await.unwrap();
    assert!(read(&*disk, &path, data_path()).await.is_none());
}
