//! Fuzzes the DNS server of a swarm network with mutated queries.

use super::http::contains;
use super::sealed::FixedRand;
use super::{InputRunner, Target, ensure};
use network::dns::{DnsState, QueryOutcome, Transport, respond};
use network::testing::{address, no_networks, put_container, put_network, put_service};
use std::sync::Arc;

const HEADER_BYTES: usize = 12;
/// The QR flag, in the third byte of a message.
const RESPONSE: u8 = 0x80;
const MAX_UDP_BYTES: usize = 1232;
/// The length and data of the A record for `web`, which is on the client's network.
const WEB_RECORD: [u8; 6] = [0, 4, 10, 1, 0, 2];
/// The length and data of the A record for `vault`, which is on another network.
const VAULT_RECORD: [u8; 6] = [0, 4, 10, 3, 77, 2];
/// An EDNS OPT record with a cookie.
const OPT_RECORD: &[u8] = b"\0\0\x29\x10\0\0\0\0\0\0\x0c\0\x0a\0\x08abcdefgh";

const A: u8 = 1;
const PTR: u8 = 12;
const AAAA: u8 = 28;
const TLSA: u8 = 52;
const ANY: u8 = 255;

pub(super) const TARGET: Target = Target {
    name: "dns",
    about: "DNS queries: headers, names, compression, EDNS",
    corpus: || {
        let mut with_edns = [&query("tasks.web", ANY)[..], OPT_RECORD].concat();
        // Set ARCOUNT, the number of additional records.
        with_edns[11] = 1;
        vec![
            query("web", A),
            query("WEB.front", AAAA),
            query("web", TLSA),
            query("vault", A),
            query("example.org", A),
            query("11.0.1.10.in-addr.arpa", PTR),
            with_edns,
        ]
    },
    dictionary: &[
        b"\0",
        b"\0\x01",
        b"\xc0\x0c",
        b"\xc0\xff",
        b"\x3f",
        b"\x40",
        b"\xff\xff",
        b".",
        b"\x05tasks",
        b"\x05vault",
        b"\x04back",
        b"\x03ip6\x04arpa",
        OPT_RECORD,
    ],
    bytes_max: 512,
    start,
};

fn query(name: &str, kind: u8) -> Vec<u8> {
    let mut message = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.push(u8::try_from(label.len()).expect("the label is short"));
        message.extend(label.bytes());
    }
    message.extend([0, 0, kind, 0, 1]);
    message
}

fn start() -> InputRunner {
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.1.0.0/24");
    let back = put_network(&mut desired, 2, "back", "10.3.77.0/24");
    put_service(&mut desired, &front, 1, "web", "10.1.0.2 fd00::2");
    put_container(&mut desired, &front, (1, 11), "web.1.x", "10.1.0.11 fd00::11", true);
    put_container(&mut desired, &front, (1, 12), "web.2.x", "10.1.0.12 fd00::12", true);
    put_service(&mut desired, &back, 2, "vault", "10.3.77.2");
    put_container(&mut desired, &back, (2, 21), "vault.1.x", "10.3.77.21", true);
    let (state, client, rand, web) = (DnsState::default(), address("10.1.0.11"), FixedRand::new(1), query("web", A));
    state.update(Arc::new(desired));
    Box::new(move |input| {
        let outcome = respond(&state.zones(), &front, client, Transport::Udp, input, &*rand);
        if input.len() < HEADER_BYTES || input[2] & RESPONSE != 0 {
            return ensure(outcome == QueryOutcome::Ignore, || {
                format!("a message that is not a query led to {outcome:?}")
            });
        }
        let QueryOutcome::Reply(reply) = outcome else {
            return ensure(input != web, || "no response to a query for `web`".into());
        };
        let describe = |problem: &str| format!("the response {problem}: {}", reply.escape_ascii());
        ensure((HEADER_BYTES..=MAX_UDP_BYTES).contains(&reply.len()), || describe("has an invalid size"))?;
        ensure(reply[..2] == input[..2], || describe("does not have the ID of the query"))?;
        ensure(reply[2] & RESPONSE != 0, || describe("lacks the QR flag"))?;
        ensure(input != web || contains(&reply, &WEB_RECORD), || describe("lacks the address of `web`"))?;
        // A response repeats the question, so skip this check if the query itself contains the address of `vault`.
        ensure(!contains(&reply, &VAULT_RECORD) || contains(input, &VAULT_RECORD[2..]), || {
            describe("reveals an address on another network")
        })
    })
}
