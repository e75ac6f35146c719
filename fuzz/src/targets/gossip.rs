//! Fuzzes the gossip receiver with raw datagrams and with correctly encrypted message fragments.

use super::{InputRunner, Target, ensure};
use ::gossip::fuzzing::{FuzzReceiver, ReceiveOutcome};
use ::gossip::{GossipConfig, GossipTimings};
use model::{NodeId, SharedKey};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use tokio::sync::watch;
use tokio::time::Instant;

const NOW_MS: u64 = 1_800_000_000_000;

pub(super) const TARGET: Target = Target {
    name: "gossip",
    about: "gossip datagrams: framing, encryption, replay window, reassembly, chitchat messages",
    corpus,
    dictionary: &[
        b"SG\x01",
        b"SG\x02",
        b"SG",
        b"\0\0\0\x01",
        b"\xff\xff\xff\xff",
        b"\x01\x02",
        b"\x3b\x3c",
        b"node.addr",
        b"\0\0",
    ],
    bytes_max: 1400,
    start,
};

fn id(c: char) -> NodeId {
    String::from(c).repeat(25).parse().expect("25 letters are a valid ID")
}

fn key(id: u32) -> SharedKey {
    SharedKey { id, key: [7; 32] }
}

fn new_receiver() -> FuzzReceiver {
    let (_, keys) = watch::channel(vec![key(1), key(2)]);
    let (_, members) = watch::channel(BTreeSet::from([id('a'), id('b')]));
    let addr: SocketAddr = ([10, 0, 0, 1], 7946).into();
    let config = GossipConfig {
        node_id: id('a'),
        cluster_id: "c".repeat(25).parse().expect("valid ID"),
        listen_addr: addr,
        advertise_addr: addr,
        keys,
        members,
        seeds: BTreeSet::new(),
        enabled: true,
        timings: GossipTimings::default(),
    };
    FuzzReceiver::new(config, Instant::now())
}

/// Returns the seed inputs. The first byte of an input selects the mode. In mode 0, the remaining bytes are a raw
/// datagram. In other modes they are a message fragment (index, count, payload), which the target encrypts correctly.
/// In mode 2, all fragments have the same message number, so they belong to one message. Mode 0xff sends as a node that
/// is not a member.
fn corpus() -> Vec<Vec<u8>> {
    let whole =
        new_receiver().seal(id('b'), &key(1), (NOW_MS, 9), (0, 1), b"hello").expect("the payload fits in one datagram");
    let mut inputs = vec![[&[0][..], &whole].concat()];
    // The payloads are messages of chitchat, the gossip library. The first is `BadCluster`, which has no body. The
    // others are truncated.
    for payload in
        [&[3][..], &[0, 0, 0], &[1, 0, 0, 0, 0], &[2, 0, 0], &[0, 1, 0, 25], b"\x00\x00\x09cluster-1\x00\x00"]
    {
        inputs.push([&[1, 0, 1][..], payload].concat());
        inputs.push([&[2, 0, 2][..], payload].concat());
    }
    inputs
}

fn start() -> InputRunner {
    let (mut receiver, mut number) = (new_receiver(), 0);
    Box::new(move |input| {
        number += 1;
        let Some((mode, rest)) = input.split_first() else { return Ok(()) };
        let from: SocketAddr = ([10, 0, 0, 2], 7000 + u16::from(*mode)).into();
        if *mode == 0 {
            let received = receiver.receive(rest, from, NOW_MS);
            // The mutator does not have the gossip key, so the only valid raw datagram is the one in the corpus. That
            // datagram holds a whole message. An accepted fragment would therefore be a forgery.
            return ensure(received != ReceiveOutcome::Fragment, || {
                "a mutated datagram was accepted as a fragment".into()
            });
        }
        let Some(([index, count], payload)) = rest.split_first_chunk::<2>() else { return Ok(()) };
        let sender = if *mode == 0xff { id('z') } else { id('b') };
        let number = if *mode == 2 { 5 } else { number };
        if let Some(datagram) = receiver.seal(sender, &key(1), (NOW_MS, number), (*index, *count), payload) {
            let received = receiver.receive(&datagram, from, NOW_MS);
            ensure(*mode != 0xff || received == ReceiveOutcome::Dropped, || {
                "a datagram from a non-member was accepted".into()
            })?;
            ensure(receiver.receive(&datagram, from, NOW_MS) == ReceiveOutcome::Dropped, || {
                "a replayed datagram was accepted".into()
            })?;
        }
        Ok(())
    })
}
