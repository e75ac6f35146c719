//! Tests the steps of the switch to and from the policy `encryption=all`.

use super::*;
use EncryptionStage::{Accepting, Off, Required, Sending};
use model::{SharedKey, testing};
use store::{Store, Transaction};

const T0: Timestamp = Timestamp(1_700_000_000_000_000_000);

fn cluster(is_wanted: bool, encryption: EncryptionStage) -> Cluster {
    let mut cluster = Cluster { encryption, encryption_since: T0, ..testing::cluster() };
    cluster.spec.policy.encrypts_all = is_wanted;
    cluster.tunnel_keys.keys = vec![SharedKey { id: 1, key: [1; 32] }];
    cluster
}

fn node(name: &str, stage: EncryptionStage, state: NodeState) -> Node {
    let mut node = testing::node(name);
    node.description.as_mut().unwrap().encryption = stage;
    node.status.state = state;
    node
}

fn ready(stage: EncryptionStage) -> Node {
    node("other", stage, NodeState::Ready)
}

/// Returns a swarm with `other` and a node that has applied the cluster's stage.
fn swarm(cluster: Cluster, other: Node) -> Snapshot {
    let (store, mut tx) = (Store::new(), Transaction::new(T0));
    tx.create(node("first", cluster.encryption, NodeState::Ready)).create(other).create(cluster);
    store.apply(1, &tx).unwrap();
    store.snapshot()
}

fn step(is_wanted: bool, stage: EncryptionStage, other: Node, later: Duration) -> Option<EncryptionStage> {
    next_step(&swarm(cluster(is_wanted, stage), other), T0.plus(later)).map(|cluster| cluster.encryption)
}

// Promise: encryption-switch
#[test]
fn swarm_moves_one_stage_after_all_nodes_have_reported() {
    let next = |is_wanted| EncryptionStage::ALL.map(|stage| step(is_wanted, stage, ready(stage), Duration::ZERO));
    assert_eq!(next(true), [Some(Accepting), Some(Sending), Some(Required), None]);
    assert_eq!(next(false), [None, Some(Off), Some(Accepting), Some(Sending)]);
    assert_eq!(step(true, Sending, ready(Accepting), STUCK_AFTER), None);
    assert_eq!(step(false, Sending, ready(Required), STUCK_AFTER), None);

    let mut without_keys = cluster(true, Off);
    without_keys.tunnel_keys.keys.clear();
    assert!(next_step(&swarm(without_keys, ready(Off)), T0).is_none());
}

#[test]
fn reversal_waits_for_a_slow_node_but_not_for_a_stuck_one() {
    assert_eq!(step(false, Sending, ready(Accepting), Duration::ZERO), None, "the node may be applying `Sending`");
    assert_eq!(step(false, Sending, ready(Accepting), STUCK_AFTER), Some(Accepting));
    assert_eq!(step(true, Accepting, ready(Sending), STUCK_AFTER), None);
}

#[test]
fn switch_skips_only_nodes_that_are_down_or_have_no_networks() {
    let next = |other| step(true, Accepting, other, Duration::ZERO);
    assert_eq!(next(node("other", Off, NodeState::Down)), Some(Sending));
    assert_eq!(next(node("other", Off, NodeState::Disconnected)), None);
    assert_eq!(next(node("other", Accepting, NodeState::Unknown)), None, "the report may come from a backup");
    assert_eq!(next(Node { description: None, ..node("other", Off, NodeState::Unknown) }), None);
    let mut without_networks = ready(Off);
    without_networks.description.as_mut().unwrap().no_networks = Some("the program nft is missing".into());
    assert_eq!(next(without_networks), Some(Sending));
}

// Promise: encryption-status
#[test]
fn policy_is_on_only_when_the_nodes_confirm_it() {
    let of = |is_wanted, stage, other| progress(&swarm(cluster(is_wanted, stage), other));
    assert_eq!(of(true, Sending, ready(Sending)), Progress::TurningOn);
    assert_eq!(of(true, Required, ready(Sending)), Progress::TurningOn);
    assert_eq!(of(true, Required, ready(Required)), Progress::On);
    assert_eq!(of(false, Required, ready(Required)), Progress::TurningOff);
    assert_eq!(of(false, Off, ready(Accepting)), Progress::TurningOff);
    assert_eq!(of(false, Off, node("other", Off, NodeState::Unknown)), Progress::Off);
    let state = swarm(cluster(true, Required), node("other", Off, NodeState::Down));
    assert_eq!((progress(&state), left_behind(&state).len()), (Progress::On, 1));
}

// Promise: encryption-status
#[test]
fn node_without_a_session_does_not_restart_a_complete_switch() {
    let of = |stage, other| progress(&swarm(cluster(true, stage), other));
    let silent = |stage| node("other", stage, NodeState::Unknown);
    assert_eq!(of(Required, silent(Required)), Progress::Unconfirmed);
    assert_eq!(of(Required, Node { description: None, ..silent(Off) }), Progress::Unconfirmed);
    assert_eq!(of(Required, silent(Sending)), Progress::TurningOn);
    assert_eq!(of(Sending, silent(Sending)), Progress::TurningOn);
}
