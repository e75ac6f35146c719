//! Tests of two tunnel endpoints that exchange datagrams over the loopback interface.

use super::super::EncryptedTunnels;
use super::*;
use std::time::Duration;

const NETWORK: Vni = Vni(7);
const KEY: SharedKey = SharedKey { id: 1, key: [1; 32] };

fn node(n: u8) -> IpAddr {
    [127, 66, 70, n].into()
}

fn mac(n: u8) -> Mac {
    Mac([2, 0, 0, 0, 0, n])
}

fn start(own: u8, other: u8) -> (EncryptedTunnels, Arc<EncryptedTunnel>) {
    let tunnels = EncryptedTunnels::new(&seams::real::env());
    let settings = Tunnel { local: node(own), port: 4790, mtu: 1408, encrypted_for: Some(node(own)) };
    let socket = tunnels.shared_socket((node(own), 4790).into()).unwrap();
    let tap = Tap::open(&format!("slwtest{own}")).unwrap();
    let endpoint = tunnels.start(NETWORK, &settings, tap, socket).unwrap();
    tunnels.tunnels.lock().insert(NETWORK, Ok(Arc::clone(&endpoint)));
    endpoint.set_keys(&[KEY]);
    endpoint.set_node(mac(other), Some(node(other)));
    (tunnels, endpoint)
}

/// Returns the header of the datagram that would carry the next frame.
fn next_header(endpoint: &EncryptedTunnel) -> PacketHeader {
    let (mut frames, mut datagram) = (endpoint.sessions.lock().frames.clone(), Vec::new());
    frames.encryptor(&endpoint.sending(&KEY)).encrypt(node(2), &mut datagram, |_| {});
    PacketHeader::read(&datagram).unwrap()
}

async fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let done = async {
        while !is_done() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), done).await.expect(what);
}

#[tokio::test]
#[ignore = "requires root"]
async fn restored_sender_starts_a_new_session_when_its_peer_objects() {
    let ((_a, sender), (_b, receiver)) = (start(1, 2), start(2, 1));
    let frame = [&[0; frame::OFFLOAD_BYTES][..], &mac(2).0, &mac(1).0, &[0; 50]].concat();
    let send = || sender.send(&frame, &mut SendState::default());
    let newest = |header: &PacketHeader| Some(receiver.incoming.lock().decryptor.notice(header)?.newest);
    send();
    let snapshot = sender.sessions.lock().frames.clone();
    let lost = next_header(&sender);
    // More datagrams than the restored sender can repeat before the test times out.
    until("the receiver accepts the first session", || {
        (0..100).for_each(|_| send());
        newest(&lost) > Some(5000)
    })
    .await;

    sender.sessions.lock().frames = snapshot;
    until("the receiver accepts a new session", || {
        send();
        let next = next_header(&sender);
        next.sequence_positions().0.0 != lost.sequence_positions().0.0 && newest(&next).is_some()
    })
    .await;
}
