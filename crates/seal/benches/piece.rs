//! Measures the cost of encrypting and decrypting one message: `cargo bench -p swarmlite-seal`.
#![allow(clippy::disallowed_methods)] // measures with the real clock

use bytes::Bytes;
use seams::real::OsRand;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};
use swarmlite_seal::Keyring;

/// Returns the fastest of several rounds, because other load on the host can only slow a round down.
fn best(mut round: impl FnMut()) -> Duration {
    const TIMES: u32 = 1000;
    let one = |_| {
        let start = Instant::now();
        (0..TIMES).for_each(|_| round());
        start.elapsed() / TIMES
    };
    (0..20).map(one).min().unwrap_or_default()
}

fn main() {
    let keyring = Keyring::ephemeral(Arc::new(OsRand));
    for bytes in [300, 3_000, 100_000] {
        let plain = vec![7_u8; bytes];
        let (_, sealed) = keyring.seal(b"raft entry 1", &plain);
        let seal = best(|| drop(black_box(keyring.seal(b"raft entry 1", black_box(&plain)))));
        let open = best(|| drop(black_box(keyring.open(b"raft entry 1", Bytes::copy_from_slice(&sealed)))));
        println!("{bytes:7} bytes: encrypted in {seal:?}, decrypted in {open:?}");
    }
}
