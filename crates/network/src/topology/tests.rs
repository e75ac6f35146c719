//! Tests of `desired_overlays`, which computes the kernel state that a node needs for its overlay networks.

use super::*;
use crate::driver::Endpoint;
use crate::testing::{NODE, UPLINK, address as ip, edit_container, front, id, network, no_networks, set_encryption};
use model::{KeysRecord, NetworkId, SharedKey};
use std::sync::Arc;

const SUBNET: &str = "10.0.1.0/24";

fn vni() -> Vni {
    network(1, "front", SUBNET).vni
}

fn local_state(address: &str, is_attached: bool) -> DriverState {
    let known = DriverNetwork::from(&network(1, "front", SUBNET));
    let endpoint = Endpoint {
        network: "n".into(),
        addresses: vec![address.parse().unwrap()],
        mac: Mac::derive([ip("10.0.1.5")]).unwrap(),
        sandbox: is_attached.then(String::new),
        has_resolvers: false,
        host_address: None,
        host_ports: Vec::new(),
    };
    DriverState {
        networks: [("n".into(), known)].into(),
        endpoints: [("0123456789abcdef".into(), endpoint)].into(),
        own_address: None,
    }
}

#[test]
fn remote_containers_get_fdb_entries() {
    let desired = front(SUBNET, [("10.0.1.5", NODE), ("10.0.1.6", "192.0.2.2")]);
    let segments = desired_overlays(&desired, &DriverState::default(), UPLINK);
    let overlay = &segments[&vni()];
    let other = Mac::derive([ip("10.0.1.6")]).unwrap();
    assert_eq!(overlay.neighbors, [(ip("10.0.1.6"), other)].into(), "local containers need no entry");
    assert_eq!(overlay.fdb, [(other, Some(ip("192.0.2.2")))].into());
    let bridge = overlay.bridge.as_ref().unwrap();
    assert_eq!((bridge.mtu, bridge.addresses.len()), (1450, 1));
    assert_eq!(overlay.tunnel, Some(Tunnel { local: ip("192.0.2.1"), port: 4789, mtu: 1450, encrypted_for: None }));
}

#[test]
fn local_address_overrides_remote_entry() {
    let desired = front(SUBNET, [("10.0.1.5", "192.0.2.2")]);
    let overlay_for = |state| desired_overlays(&desired, &state, UPLINK).remove(&vni()).unwrap();
    assert_eq!(overlay_for(local_state("10.0.1.5/24", true)).neighbors.len(), 0);
    assert_eq!(overlay_for(local_state("10.0.1.5/24", false)).neighbors.len(), 1);
}

#[test]
fn duplicate_address_goes_to_ready_container() {
    for first_is_ready in [true, false] {
        let mut desired = front(SUBNET, [("10.0.1.5", "192.0.2.2"), ("10.0.1.5", "192.0.2.3")]);
        for (number, is_ready) in [(0, first_is_ready), (1, !first_is_ready)] {
            edit_container(&mut desired, &id(1), number, |record| record.is_ready = is_ready);
        }
        let segments = desired_overlays(&desired, &DriverState::default(), UPLINK);
        let node = if first_is_ready { "192.0.2.2" } else { "192.0.2.3" };
        assert_eq!(segments[&vni()].fdb.values().collect::<Vec<_>>(), [&Some(ip(node))]);
    }
}

#[test]
fn attached_container_keeps_unknown_network() {
    let mut desired = front(SUBNET, []);
    desired.networks.clear();
    assert_eq!(desired_overlays(&desired, &local_state("10.0.1.5/24", false), UPLINK), Overlays::new());
    let segments = desired_overlays(&desired, &local_state("10.0.1.5/24", true), UPLINK);
    let overlay = &segments[&vni()];
    assert!(overlay.bridge.is_some() && overlay.veths.len() == 1 && overlay.neighbors.is_empty(), "{overlay:?}");
}

#[test]
fn encrypted_network_never_uses_vxlan() {
    let mut desired = front(SUBNET, [("10.0.1.6", "192.0.2.2")]);
    let network = Arc::make_mut(desired.networks.get_mut(&id::<NetworkId>(1)).unwrap());
    // The presence of the option enables encryption, whatever its value.
    network.spec.options.insert("encrypted".into(), "false".into());
    let known = DriverNetwork::from(&*network);
    let tunnel = Tunnel { local: ip(NODE), port: 4790, mtu: 1500 - 92, encrypted_for: Some(ip(NODE)) };
    let overlay_for =
        |desired: &DesiredNetworks, state| desired_overlays(desired, &state, UPLINK).remove(&vni()).unwrap();
    let overlay = overlay_for(&desired, DriverState::default());
    assert_eq!((overlay.tunnel.as_ref(), overlay.keys.len()), (Some(&tunnel), 0));
    let record = KeysRecord { network: id(1), keys: vec![SharedKey { id: 1, key: [1; 32] }] };
    desired.keys.insert(id(1), Arc::new(record));
    assert_eq!(overlay_for(&desired, DriverState::default()).keys.len(), 1);
    // Behind 1:1 NAT, the tunnel binds to a private address, but `encrypted_for` remains the public address, which
    // peers include in each packet's AEAD associated data.
    let private = Uplink { local: ip("10.1.0.5"), ..UPLINK };
    let behind_nat = desired_overlays(&desired, &DriverState::default(), private).remove(&vni()).unwrap().tunnel;
    assert_eq!(behind_nat, Some(Tunnel { local: private.local, ..tunnel.clone() }));
    // The managers have not sent the network yet, but the engine has a container on it.
    let mut state = local_state("10.0.1.5/24", true);
    state.networks.insert("n".into(), known);
    assert_eq!(overlay_for(&no_networks(), state).tunnel, Some(tunnel));
}

#[test]
fn stage_selects_the_tunnels_and_keeps_the_mtu() {
    use EncryptionStage::{Accepting, Off, Required, Sending};
    let mut desired = front(SUBNET, []);
    let mut encrypted = desired.clone();
    let network = Arc::make_mut(encrypted.networks.get_mut(&id::<NetworkId>(1)).unwrap());
    network.spec.options.insert("encrypted".into(), String::new());
    let overlay_in = |desired: &mut DesiredNetworks, stage| {
        set_encryption(desired, stage);
        desired_overlays(desired, &DriverState::default(), UPLINK).remove(&vni()).unwrap()
    };
    let vxlan = Tunnel { local: ip(NODE), port: 4789, mtu: 1450, encrypted_for: None };
    let tap = Tunnel { port: 4790, encrypted_for: Some(ip(NODE)), ..vxlan.clone() };
    for (stage, tunnel, receiver) in
        [(Off, &vxlan, None), (Accepting, &vxlan, Some(&tap)), (Sending, &tap, Some(&vxlan)), (Required, &tap, None)]
    {
        let overlay = overlay_in(&mut desired, stage);
        assert_eq!((overlay.tunnel.as_ref(), overlay.receiver.as_ref()), (Some(tunnel), receiver));
        assert_eq!((overlay.bridge.unwrap().mtu, overlay.keys.is_empty()), (1450, stage == Off));
        assert_eq!(overlay_in(&mut encrypted, stage), overlay_in(&mut encrypted, Off));
    }
}
