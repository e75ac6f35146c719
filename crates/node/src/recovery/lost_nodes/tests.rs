//! Tests the state with which a recovered swarm starts.

use super::*;
use control::volume_location::{Evidence, observe, on_node_loss};
use model::testing::{self, id};
use model::{ManagerStatus, Mount, VolumeCopy};

const NOW: Timestamp = Timestamp(1_000_000);

fn name(text: &str) -> VolumeName {
    text.parse().unwrap()
}

/// Returns a swarm whose manager `old` has all volumes. Each service has a policy for node loss, and volumes.
fn swarm(services: &[(&str, &str, &[&str])]) -> Store {
    let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
    let mut old = testing::node("old");
    old.spec.role = Role::Manager;
    old.manager = Some(ManagerStatus { raft_id: 7, addr: "10.0.0.1:2377".into() });
    let mut cluster = testing::cluster();
    cluster.spec.labels.insert(OnNodeLoss::POLICY_LABEL.into(), "restore".into());
    tx.create(cluster).create(old.clone());
    for (service, policy, volumes) in services {
        let mut service = testing::service(service);
        service.spec.labels.insert(OnNodeLoss::LABEL.into(), (*policy).into());
        let mount =
            |volume: &&str| Mount { source: (*volume).into(), target: format!("/{volume}"), ..Mount::default() };
        Arc::make_mut(&mut service.spec.task).container_mut().unwrap().mounts = volumes.iter().map(mount).collect();
        for volume in *volumes {
            let copy = VolumeCopy {
                node: old.id.clone(),
                hostname: "old".into(),
                engine_id: String::new(),
                since: Timestamp(1),
                services: [service.spec.name.clone()].into(),
                origin: Default::default(),
                staleness: Default::default(),
            };
            tx.create(Volume { copies: vec![copy], ..Volume::new(name(volume)) });
        }
        tx.create(service);
    }
    store.apply(1, &tx).unwrap();
    store
}

/// Recovers the swarm on a host that also has the name `old`, and returns the record.
fn recover(store: &Store, backed_up: &[&str]) -> Recovery {
    let recovery = Recovery { started_at: NOW, is_rehearsal: true, ..Recovery::default() };
    let file = RecoveryFile { location: "/mirror".into(), swarm: id(1), secret: "RESTIC_PASSWORD=new\n".into() };
    let backed_up = backed_up.iter().map(|own| name(own)).collect();
    let loss = Loss { hostnames: vec!["old".into()], backed_up, file, recovery };
    forget(store, loss, &id(9), id(store.snapshot().index())).unwrap();
    let state = store.snapshot();
    let config = state.named(Kind::Config, Recovery::CONFIG).unwrap().dependency().unwrap();
    serde_json::from_slice(state.payload(&config.payload_id()).unwrap().data.expose()).unwrap()
}

#[test]
fn old_nodes_are_revoked_and_a_clone_does_not_hold_their_volumes() {
    let (store, old) = (swarm(&[("db", "wait", &["rows"])]), testing::node("old"));
    recover(&store, &["rows"]);
    let cluster = store.snapshot().cluster().unwrap().clone();
    assert_eq!(store.snapshot().nodes().count(), 0);
    assert!(cluster.removed_nodes.contains_key(&old.id) && cluster.is_rehearsal);
    assert_eq!(cluster.security.certificates.retired_raft_ids, [(7, old.id.clone())]);

    let mut tx = Transaction::new(NOW);
    tx.create(Node { id: id(9), ..old.clone() });
    store.apply(100, &tx).unwrap();
    assert_eq!(observe(&store.snapshot(), &name("rows"), Evidence::Assigned).copies[0].node, old.id);
}

#[test]
fn every_service_is_stopped_and_waits_for_its_volume() {
    let store = swarm(&[("cache", "start-empty", &["keys"]), ("db", "restore", &["rows"]), ("web", "wait", &[])]);
    let first = recover(&store, &["keys", "rows"]);
    let state = store.snapshot();
    assert!(state.services().all(|own| own.is_stopped() && on_node_loss(&state, own) == OnNodeLoss::Wait));
    assert_eq!(OnNodeLoss::from_labels(None, state.cluster().map(AsRef::as_ref)), Some(OnNodeLoss::Wait));
    assert_eq!(Vec::from_iter(first.service_policies.values()), ["start-empty", "restore"]);
    assert_eq!((first.swarm_policy.as_deref(), first.stopped_services.len()), (Some("restore"), 3));

    assert_eq!(recover(&store, &["keys", "rows"]), first, "a state from an unfinished recovery leads to the same plan");
}

#[test]
fn volume_without_a_backup_is_named_with_its_fate() {
    let store =
        swarm(&[("cache", "start-empty", &["keys"]), ("db", "wait", &["rows", "added"]), ("wiki", "wait", &["pages"])]);
    let recovery = recover(&store, &["rows"]);
    assert_eq!(Vec::from_iter(recovery.volumes.iter().map(|volume| volume.name.as_str())), ["rows"]);
    assert_eq!(Vec::from_iter(store.snapshot().volumes().map(|volume| volume.id.as_str())), ["pages", "rows"]);
    assert_eq!(Vec::from_iter(recovery.waiting.iter().map(ToString::to_string)), ["wiki"]);
    let notes = Vec::from_iter(recovery.notes.iter().filter_map(|note| note.split(". ").next()));
    let expected = [
        "Volume added has no backup, and starts empty for db.",
        "Volume keys has no backup, and starts empty for cache.",
        "Volume pages has no backup, so its services wait: wiki",
    ];
    assert_eq!(notes, expected);
}

#[test]
fn repository_of_the_recovery_file_replaces_that_of_the_state() {
    let (store, mut tx, secret) = (swarm(&[]), Transaction::new(Timestamp(2)), testing::secret("backup"));
    let mut cluster = Cluster::clone(store.snapshot().cluster().unwrap());
    cluster.spec.labels.insert(REPOSITORY_LABEL.into(), "/lost".into());
    cluster.spec.labels.insert(labels::POLICY_BACKUP_SECRET.into(), "backup".into());
    let payload = model::PayloadId { of: secret.id.clone().into(), version: secret.data_version };
    tx.update(cluster).create(secret).create(testing::payload(payload, b"RESTIC_PASSWORD=old".to_vec()));
    store.apply(2, &tx).unwrap();
    recover(&store, &[]);
    let repository = credentials(&store.snapshot()).unwrap().repository;
    assert_eq!((repository.location.as_str(), repository.password.as_str()), ("/mirror", "new"));
}

#[test]
fn constrained_service_waits_for_its_host_path() {
    let (store, mut tx, mut db) = (swarm(&[]), Transaction::new(Timestamp(2)), testing::service("db"));
    let task = Arc::make_mut(&mut db.spec.task);
    task.placement.get_or_insert_default().constraints = vec!["node.role==manager".parse().unwrap()];
    let mount =
        Mount { kind: model::MountKind::Bind, source: "/srv/pg".into(), target: "/data".into(), ..Mount::default() };
    task.container_mut().unwrap().mounts = vec![mount];
    let location = model::PathLocation { with_data: [testing::node("old").id].into(), ..Default::default() };
    db.progress.data.paths.insert("/srv/pg".into(), location);
    db.progress.data.is_compose = true;
    tx.create(db.clone());
    store.apply(2, &tx).unwrap();
    assert!(recover(&store, &[]).waiting.contains(&db.spec.name));
    let state = store.snapshot();
    assert_eq!(bound_paths(&state, state.service(&db.id).unwrap()), ["/srv/pg"]);
}

#[test]
fn service_that_has_opted_out_of_backups_starts_empty() {
    let (store, mut tx) = (swarm(&[("cache", "wait", &["keys"])]), Transaction::new(Timestamp(2)));
    let mut cache = Service::clone(store.snapshot().services().next().unwrap());
    cache.spec.labels.insert(labels::BACKUP_SCHEDULE.into(), "off".into());
    tx.update(cache);
    store.apply(2, &tx).unwrap();
    assert!(recover(&store, &[]).waiting.is_empty() && store.snapshot().volumes().next().is_none());
}
