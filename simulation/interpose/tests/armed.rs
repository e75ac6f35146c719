//! Checks that a thread gets simulated randomness and clocks from the C library after it calls `arm`, and that other
//! threads are unaffected.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // these tests exercise the banned calls

use ring::rand::{SecureRandom as _, SystemRandom};
use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Samples hash map order, the `rand` crate and *ring*. Uses a new thread, because `HashMap` and `rand` cache their
/// seeds per thread.
fn randomness(seed: Option<u64>) -> (Vec<u32>, u64, [u8; 32]) {
    let sample = move || {
        if let Some(seed) = seed {
            swarmlite_interpose::arm(seed);
        }
        let map: HashMap<u32, ()> = (0..64).map(|n| (n, ())).collect();
        let mut key = [0; 32];
        SystemRandom::new().fill(&mut key).expect("the system RNG works");
        (map.into_keys().collect(), rand::random(), key)
    };
    std::thread::spawn(sample).join().expect("the thread does not panic")
}

// Promise: house-seams
#[test]
fn armed_thread_derives_randomness_from_seed() {
    assert_eq!(randomness(Some(7)), randomness(Some(7)));
    for [one, other] in [[Some(7), Some(8)], [None, None]].map(|seeds| seeds.map(randomness)) {
        assert!(one.0 != other.0 && one.1 != other.1 && one.2 != other.2);
    }
}

// Promise: house-seams
#[test]
fn armed_thread_uses_simulated_clocks() {
    let other = Instant::now();
    std::thread::spawn(|| {
        swarmlite_interpose::arm(1);
        swarmlite_interpose::set_clocks(5_000_000_000, 1_700_000_000_500_000_000);
        let then = Instant::now();
        swarmlite_interpose::set_clocks(7_250_000_000, 1_600_000_000_000_000_000);
        assert_eq!(then.elapsed(), Duration::from_millis(2250));
        assert_eq!(SystemTime::now().duration_since(UNIX_EPOCH).unwrap(), Duration::from_secs(1_600_000_000));
        swarmlite_interpose::disarm();
        assert!(SystemTime::now().duration_since(UNIX_EPOCH).unwrap() > Duration::from_secs(1_600_000_000));
    })
    .join()
    .expect("the thread does not panic");
    assert!(other.elapsed() < Duration::from_secs(60));
}
