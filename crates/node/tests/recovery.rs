//! Tests of disaster recovery and key rotation. Recovery starts either from a backup or from a manager that survived a
//! loss of quorum.
#![allow(clippy::disallowed_methods)] // reads the nodes' directories directly

use crate::support::{self, Host, cluster, create, state, until, until_running};
use api::{InitOptions, JoinOptions, LocalState, Swarm as _, SwarmError};
use bytes::Bytes;
use model::{
    DependencyId, NetworkId, NetworkRequest, NetworkSpec, NetworkTarget, NodeState, PayloadId, Role, Secret, Timestamp,
    testing,
};
use seams::RandExt as _;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::{Object, Transaction};
use swarmlite_node::NodeConfig;
use swarmlite_node::backup::{Backup, BackupError, BackupKey, RestoreError, restore};

const SECRET: &[u8] = b"what nobody else may know";

fn new_key() -> BackupKey {
    BackupKey::generate(&seams::real::OsRand)
}

async fn back_up(host: &Host, key: &BackupKey) -> Bytes {
    let key = seal::Key::parse(seal::KeyFormat::Backup, &key.to_text()).unwrap();
    host.node().backup(key).await.expect("a backup")
}

async fn put_secret(host: &Host) -> PayloadId {
    let id: model::SecretId = seams::real::OsRand.id25().parse().unwrap();
    let payload = PayloadId { of: DependencyId::Secret(id.clone()), version: 1 };
    let mut tx = Transaction::new(Timestamp(1));
    tx.create(Secret { id, ..testing::secret("password") });
    tx.create(testing::payload(payload.clone(), SECRET));
    host.store().propose(tx).await.expect("the secret is created");
    payload
}

async fn has_secret(host: &Host, id: &PayloadId) {
    match state(host).await.get(&id.clone().into()) {
        Some(Object::Payload(payload)) => assert_eq!(payload.data.expose(), SECRET),
        other => panic!("no such data: {other:?}"),
    }
}

async fn until_ready(host: &Host, nodes: usize) {
    until("the nodes to be ready", async || {
        let ready = state(host).await.nodes().filter(|n| n.status.state == NodeState::Ready).count();
        (ready == nodes).then_some(())
    })
    .await;
}

async fn until_back(manager: &Host, workers: &[Host]) {
    until("the workers are back", async || {
        let state = state(manager).await;
        let back = |h: &Host| state.node(&h.id()).is_some_and(|n| n.status.state == NodeState::Ready);
        workers.iter().all(back).then_some(())
    })
    .await;
}

fn files(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    entries.map(|e| e.unwrap().file_name().into_string().unwrap()).filter(|n| n != "lock").collect()
}

// Promise: restore-whole
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_recovers_the_cluster_and_its_workers() {
    let mut hosts = cluster(1, 2).await;
    let old_manager = hosts[0].id();
    let web = create(&hosts[0], "web", 3).await;
    let before = until_running(&hosts[0], &web, 3).await;
    let secret = put_secret(&hosts[0]).await;
    let key = new_key();
    let file = back_up(&hosts[0], &key).await;
    let tokens = state(&hosts[0]).await.cluster().unwrap().join_tokens.clone();
    // The cluster keeps running, so the workers have seen state that is newer than the backup.
    let late = create(&hosts[0], "late", 4).await;
    until_running(&hosts[0], &late, 4).await;

    // Simulate the loss of the manager and its disk. Restore the backup on a new host with the same address.
    let mut gone = hosts.remove(0);
    gone.halt().await;
    let mut new = Host::stopped(&gone.ip);
    let config = NodeConfig { listen_addr: format!("{}:2377", new.ip), ..NodeConfig::new(new.dir.path()) };
    let restored = restore(&file, &key, &config, &new.context()).await.expect("restored");
    assert!(restored.header.index < restored.state.index());
    new.boot().await;
    let id = new.id();
    assert_eq!(id, restored.node_id);
    assert_ne!(id, old_manager);
    has_secret(&new, &secret).await;
    until_back(&new, &hosts).await;
    // The two tasks on surviving nodes are not restarted. The third now runs elsewhere.
    let after = until_running(&new, &web, 3).await;
    for task in before.iter().filter(|(_, node)| *node != old_manager) {
        assert!(after.contains(task), "{task:?} was restarted: {after:?}");
    }
    let now = state(&new).await;
    assert_eq!(now.services().count(), 1, "changes after the backup are gone");
    assert_eq!(now.audit_entries().filter(|entry| entry.action == "swarm restore").count(), 1);
    assert_eq!(now.node(&old_manager).unwrap().spec.role, Role::Worker);
    // Check that the restored manager accepts writes, admits a node with the old join token, and can restart.
    let more = create(&new, "more", 2).await;
    until_running(&new, &more, 2).await;
    let mut joined = Host::stopped(&support::ip(250, 9));
    joined.boot().await;
    let options =
        JoinOptions { remote_addrs: vec![format!("{}:2377", new.ip)], join_token: tokens.worker, ..Default::default() };
    joined.node().join(options).await.expect("the old token still admits");
    new.halt().await;
    new.boot().await;
    until_ready(&new, 4).await;

    // Restore the same backup again. The workers have already received newer state from the first restored manager, but
    // they must still accept the state of the second.
    new.halt().await;
    let mut again = Host::stopped(&new.ip);
    let config = NodeConfig { listen_addr: format!("{}:2377", again.ip), ..NodeConfig::new(again.dir.path()) };
    restore(&file, &key, &config, &again.context()).await.expect("restored again");
    again.boot().await;
    // Workers get no new tasks until they have a session. The node that joined after the backup may return first.
    until_back(&again, &hosts).await;
    let third = create(&again, "third", 5).await;
    until("every worker to run a task after the second restore", async || {
        let found = support::running(&state(&again).await, &third);
        hosts.iter().all(|h| found.iter().any(|(_, node)| *node == h.id())).then_some(())
    })
    .await;
    until("gossip to see the workers", async || {
        let live = again.node().gossip()?.live;
        hosts.iter().all(|h| live.contains(&h.id())).then_some(())
    })
    .await;
    for mut host in hosts.into_iter().chain([joined, again]) {
        host.halt().await;
    }
}

// Promise: backup-made, restore-refused
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_backup_is_rejected_without_changes() {
    let mut hosts = cluster(1, 0).await;
    put_secret(&hosts[0]).await;
    let key = new_key();
    let file = back_up(&hosts[0], &key).await;
    assert!(!file.windows(SECRET.len()).any(|w| w == SECRET), "the backup contains the secret in plaintext");
    assert_eq!(Backup::decrypt(&file, &key).unwrap().state.secrets().count(), 1);

    let wrong = Backup::decrypt(&file, &new_key()).unwrap_err();
    assert!(matches!(wrong, BackupError::WrongKey { .. }), "{wrong}");
    assert!(matches!(Backup::decrypt(&Bytes::from_static(b"no backup"), &key), Err(BackupError::NotABackup)));
    let format = b"\"Format\":";
    let at = file.windows(format.len()).position(|w| w == format).unwrap() + format.len();
    let mut newer = file.to_vec();
    newer[at] = b'9';
    assert!(matches!(Backup::decrypt(&newer.into(), &key), Err(BackupError::Format { found: 9 })));
    for at in (0..file.len()).step_by(file.len() / 97) {
        let mut corrupted = file.to_vec();
        corrupted[at] ^= 1;
        assert!(Backup::decrypt(&corrupted.into(), &key).is_err(), "byte {at}");
        assert!(Backup::decrypt(&file.slice(..at), &key).is_err(), "cut at {at}");
    }

    let new = Host::stopped(&support::ip(250, 1));
    let config = NodeConfig { listen_addr: format!("{}:2377", new.ip), ..NodeConfig::new(new.dir.path()) };
    let error = restore(&file, &new_key(), &config, &new.context()).await.unwrap_err();
    assert!(matches!(error, RestoreError::Backup(BackupError::WrongKey { .. })), "{error}");
    let no_addr = NodeConfig { listen_addr: "eth7".into(), ..config.clone() };
    assert!(matches!(restore(&file, &key, &no_addr, &new.context()).await, Err(RestoreError::Addr(_))));
    assert_eq!(files(new.dir.path()), Vec::<String>::new());
    std::fs::write(new.dir.path().join("precious"), "data").unwrap();
    let error = restore(&file, &key, &config, &new.context()).await.unwrap_err();
    assert!(error.to_string().contains("is not empty (it contains `precious`)"), "{error}");
    assert_eq!(files(new.dir.path()), ["precious"]);
    hosts[0].halt().await;
}

// Promise: restore-locked
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_swarm_is_restored_locked() {
    let mut old = Host::stopped(&support::ip(250, 3));
    old.boot().await;
    let spec = model::ClusterSpec { autolock: true, ..Default::default() };
    old.node().init(InitOptions { spec, ..Default::default() }).await.expect("init");
    put_secret(&old).await;
    let key = new_key();
    let file = back_up(&old, &key).await;
    // Forcing a new cluster needs no unlock key, because a running manager is unlocked.
    old.node().init(InitOptions { force_new_cluster: true, ..Default::default() }).await.expect("a new cluster");
    old.halt().await;

    let mut new = Host::stopped(&old.ip);
    let config = NodeConfig { listen_addr: format!("{}:2377", new.ip), ..NodeConfig::new(new.dir.path()) };
    let restored = restore(&file, &key, &config, &new.context()).await.expect("restored");
    new.boot().await;
    assert_eq!(new.node().local().state, LocalState::Locked);
    let unlock_key = restored.state.cluster().unwrap().security.unlock_key.clone().expect("an unlock key");
    let wrong = new.node().unlock(seal::Key::from_bytes([0; 32])).await;
    assert_eq!(wrong, Err(SwarmError::WrongUnlockKey));
    new.node().unlock(seal::Key::from_bytes(unlock_key.key)).await.expect("unlocked");
    until("a leader", async || new.node().raft()?.leader).await;
    assert_eq!(state(&new).await.secrets().count(), 1);
    new.halt().await;
}

// Promise: force-new, force-new-refused
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_recovers_from_quorum_loss() {
    let mut hosts = cluster(3, 1).await;
    let web = create(&hosts[0], "web", 4).await;
    let before = until_running(&hosts[0], &web, 4).await;
    let secret = put_secret(&hosts[0]).await;
    let force = || InitOptions { force_new_cluster: true, ..Default::default() };
    let error = hosts[1].node().init(force()).await.unwrap_err();
    assert!(matches!(&error, SwarmError::Invalid(text) if text.contains("majority of its managers")), "{error}");
    let error = hosts[3].node().init(force()).await.unwrap_err();
    assert!(matches!(&error, SwarmError::Invalid(text) if text.contains("not a manager")), "{error}");
    assert_eq!(hosts[1].node().local().state, LocalState::Manager);

    // Stops two managers at the same time, so that the survivor knows no leader.
    let (left, right) = hosts.split_at_mut(2);
    let (first, third) = (&mut left[0], &mut right[0]);
    tokio::join!(first.halt(), third.halt());
    let survivor = hosts[1].id();
    let forced = until("the new cluster", async || match hosts[1].node().init(force()).await {
        Ok(id) => Some(id),
        // The other managers were still stopping.
        Err(SwarmError::Invalid(_)) => None,
        Err(e) => panic!("{e}"),
    })
    .await;
    assert_eq!(forced, survivor);
    let recovered = state(&hosts[1]).await;
    assert_eq!(recovered.audit_entries().filter(|entry| entry.action == "swarm force-new-cluster").count(), 1);
    has_secret(&hosts[1], &secret).await;
    until("the worker is back", async || {
        let state = state(&hosts[1]).await;
        state.node(&hosts[3].id()).is_some_and(|n| n.status.state == NodeState::Ready).then_some(())
    })
    .await;
    let view = hosts[1].node().raft().unwrap();
    assert_eq!(view.managers.keys().collect::<Vec<_>>(), [&survivor]);
    let after = until_running(&hosts[1], &web, 4).await;
    for task in before.iter().filter(|(_, node)| [&survivor, &hosts[3].id()].contains(&node)) {
        assert!(after.contains(task), "{task:?} was restarted: {after:?}");
    }
    let more = create(&hosts[1], "more", 2).await;
    until_running(&hosts[1], &more, 2).await;
    hosts[1].halt().await;
    hosts[1].boot().await;
    until_running(&hosts[1], &more, 2).await;

    // Restart a former manager. It cannot form a quorum in the old Raft group, and must rejoin as a worker.
    hosts[0].boot().await;
    until("the former manager is a worker", async || {
        let ready = state(&hosts[1]).await.node(&hosts[0].id())?.status.state == NodeState::Ready;
        (ready && hosts[0].node().local().state == LocalState::Worker).then_some(())
    })
    .await;
    assert_eq!(hosts[1].node().raft().unwrap().managers.len(), 1);
    for n in [0, 1, 3] {
        hosts[n].halt().await;
    }
}

/// Creates an encrypted network and a service that is attached to it. The service has one replica per node.
async fn encrypted_network(hosts: &[Host]) {
    let network: NetworkId = "e".repeat(25).parse().unwrap();
    let mut spec = NetworkSpec::named("secret".parse().unwrap());
    spec.options.insert(NetworkSpec::ENCRYPTED.into(), String::new());
    let tx = control::change::network::create(&state(&hosts[0]).await, network.clone(), spec, Timestamp(1)).unwrap();
    hosts[0].store().propose(tx).await.unwrap();
    let mut service = support::service("secret", hosts.len() as u64);
    let request =
        NetworkRequest { network: NetworkTarget::Swarm(network), aliases: Vec::new(), options: BTreeMap::new() };
    Arc::make_mut(&mut service.spec.task).networks.push(request);
    let (mut tx, id) = (Transaction::new(Timestamp(1)), service.id.clone());
    tx.create(service);
    hosts[0].store().propose(tx).await.unwrap();
    until_running(&hosts[0], &id, hosts.len()).await;
}

// Promise: gossip-keys, network-keys
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_keys_rotate_and_offline_node_catches_up() {
    let mut hosts = cluster(1, 2).await;
    let rotate = async |hosts: &[Host]| {
        let mut cluster = model::Cluster::clone(state(&hosts[0]).await.cluster().unwrap());
        let old = (cluster.gossip_keys[0].id, cluster.tunnel_keys.keys[0].id);
        cluster.request_key_rotation();
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(cluster);
        hosts[0].store().propose(tx).await.unwrap();
        until("the new keys to replace the old keys", async || {
            let state = state(&hosts[0]).await;
            let cluster = state.cluster().unwrap();
            let [gossip, tunnel] = [&cluster.gossip_keys, &cluster.tunnel_keys.keys];
            (gossip.len() == 1 && gossip[0].id > old.0 && tunnel.len() == 1 && tunnel[0].id > old.1).then_some(())
        })
        .await;
    };
    let all_connected = |hosts: &[&Host]| hosts.iter().all(|h| h.node().gossip().unwrap().live.len() == hosts.len());
    until("all nodes to see each other", async || all_connected(&hosts.iter().collect::<Vec<_>>()).then_some(())).await;
    encrypted_network(&hosts).await;
    rotate(&hosts).await;
    for host in &hosts {
        let gossip = host.node().gossip().unwrap();
        assert_eq!(gossip.live.len(), 3, "a node is missing from gossip");
        assert_eq!(
            (gossip.counters["UnknownKey"], gossip.counters["Forged"]),
            (0, 0),
            "a node used a key before the others had it"
        );
    }
    let down = state(&hosts[0]).await.nodes().filter(|n| n.status.state != NodeState::Ready).count();
    assert_eq!(down, 0, "a node was marked down during the rotation");

    // A node that misses two rotations has no current key. It receives the keys when it reconnects to a manager.
    hosts[2].halt().await;
    until("the stopped node to be marked down", async || {
        let state = state(&hosts[0]).await;
        state.nodes().any(|n| n.status.state == NodeState::Down).then_some(())
    })
    .await;
    rotate(&hosts[..2]).await;
    rotate(&hosts[..2]).await;
    hosts[2].boot().await;
    until("the returning node to rejoin gossip", async || {
        all_connected(&hosts.iter().collect::<Vec<_>>()).then_some(())
    })
    .await;
    let keys = |h: &Host| h.node().gossip().unwrap().keys;
    assert_eq!((keys(&hosts[2]), keys(&hosts[0])), (vec![4], vec![4]));
    tokio::time::timeout(Duration::from_secs(30), async {
        for host in &mut hosts {
            host.halt().await;
        }
    })
    .await
    .expect("all nodes stop");
}
