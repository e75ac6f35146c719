//! Connection and rate limits per source. A *source* is a client's IPv4 address or IPv6 /64 network.
//!
//! **Owns** the mapping from an address to its source, the arithmetic of rate limits, and connection slots. Each open
//! connection holds one slot. Slots are limited in total and per source, so that one source cannot lock out the others.
//! An unauthenticated client can be evicted from its slot to admit a new connection.
//!
//! **Must never** know what a slot is used for, or the identity of the peer.

#![forbid(unsafe_code)]

mod rate_limit;

pub use rate_limit::RateLimit;

use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Limits connections in total and per source ([`network_of`]). Clones share the counts.
#[derive(Debug, Clone)]
pub struct ConnectionLimiter {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    total_max: usize,
    per_source_max: usize,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_source: BTreeMap<IpAddr, usize>,
    /// The evictable slots, oldest first.
    evictable: BTreeMap<u64, (IpAddr, CancellationToken)>,
    next: u64,
}

/// An acquired slot. Dropping it releases the slot.
#[derive(Debug)]
pub struct ConnectionSlot {
    source: IpAddr,
    number: u64,
    /// Canceled when the slot is evicted.
    evicted: CancellationToken,
    shared: Arc<Shared>,
}

/// Returns the source that an address belongs to: the IPv4 address itself, or the IPv6 /64 network. IPv6 addresses are
/// grouped because one host can use every address of its /64.
pub fn network_of(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) & !u128::from(u64::MAX)).into()),
        v4 => v4,
    }
}

// === impl ConnectionLimiter ===

impl ConnectionLimiter {
    /// Creates a limiter with a total and a per-source limit.
    pub fn new(total_max: usize, per_source_max: usize) -> ConnectionLimiter {
        ConnectionLimiter { shared: Arc::new(Shared { total_max, per_source_max, usage: Mutex::default() }) }
    }

    /// Acquires a slot, or returns `None` if none is available to this source.
    pub fn try_acquire(&self, source: IpAddr) -> Option<ConnectionSlot> {
        let source = network_of(source);
        let mut taken = self.shared.usage.lock();
        let source_count = taken.by_source.get(&source).copied().unwrap_or(0);
        if source_count >= self.shared.per_source_max || taken.total >= self.shared.total_max && !taken.evict_one() {
            return None;
        }
        taken.total += 1;
        *taken.by_source.entry(source).or_default() += 1;
        taken.next += 1;
        Some(ConnectionSlot {
            source,
            number: taken.next,
            evicted: CancellationToken::new(),
            shared: self.shared.clone(),
        })
    }

    /// Returns whether three quarters of all slots, or of this source's slots, are in use. Idle connections should then
    /// be closed.
    pub fn is_nearly_full(&self, source: IpAddr) -> bool {
        let taken = self.shared.usage.lock();
        let source_count = taken.by_source.get(&network_of(source)).copied().unwrap_or(0);
        taken.total >= self.shared.total_max / 4 * 3 || source_count >= self.shared.per_source_max / 4 * 3
    }
}

// === impl Usage ===

impl Usage {
    /// Evicts one evictable slot. Prefers the source that holds the most slots, and then the oldest slot. Returns false
    /// if no slot is evictable.
    fn evict_one(&mut self) -> bool {
        let priority = |(number, (source, _)): &(&u64, &(IpAddr, _))| (self.by_source.get(source), Reverse(**number));
        let Some(number) = self.evictable.iter().max_by_key(priority).map(|(number, _)| *number) else { return false };
        if let Some((source, evicted)) = self.evictable.remove(&number) {
            self.release(source);
            evicted.cancel();
        }
        true
    }

    fn release(&mut self, source: IpAddr) {
        self.total -= 1;
        if let Some(n) = self.by_source.get_mut(&source) {
            *n -= 1;
            if *n == 0 {
                self.by_source.remove(&source);
            }
        }
    }
}

// === impl ConnectionSlot ===

impl ConnectionSlot {
    /// Marks the slot as evictable: a new connection may take it when no other slot is free. Resolves on eviction,
    /// after which the caller should close its connection.
    pub async fn wait_for_eviction(&self) {
        self.shared.usage.lock().evictable.insert(self.number, (self.source, self.evicted.clone()));
        self.evicted.cancelled().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut taken = self.shared.usage.lock();
        taken.evictable.remove(&self.number);
        if !self.evicted.is_cancelled() {
            taken.release(self.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn limits_apply_and_dropping_releases_a_slot() {
        let slots = ConnectionLimiter::new(3, 2);
        let (a, b) = (address("10.0.0.1"), address("10.0.0.2"));
        let first = slots.try_acquire(a).expect("a slot");
        let second = slots.try_acquire(address("::ffff:10.0.0.1"));
        assert!(second.is_some() && slots.try_acquire(a).is_none(), "per-source limit");
        let third = slots.try_acquire(b);
        assert!(third.is_some() && slots.try_acquire(b).is_none(), "total limit");
        drop(first);
        let fourth = slots.try_acquire(b);
        assert!(fourth.is_some());
        assert_eq!(slots.shared.usage.lock().by_source.len(), 2);
        drop((second, third, fourth));
        let taken = slots.shared.usage.lock();
        assert!(taken.total == 0 && taken.by_source.is_empty(), "no state is left");
    }

    #[tokio::test]
    async fn full_limiter_evicts_evictable_slots() {
        use futures::FutureExt as _;
        let slots = ConnectionLimiter::new(4, 2);
        let (a, b, c) = (address("10.0.0.1"), address("10.0.0.2"), address("10.0.0.3"));
        let held: Vec<ConnectionSlot> = [a, b, b, c].iter().filter_map(|source| slots.try_acquire(*source)).collect();
        assert!(slots.try_acquire(a).is_none(), "no slot is evictable yet");
        let mut evictable: Vec<_> = held[..3].iter().map(|slot| Box::pin(slot.wait_for_eviction())).collect();
        let mut gone = || evictable.iter_mut().map(|slot| slot.now_or_never().is_some()).collect::<Vec<_>>();
        assert_eq!(gone(), [false; 3]);
        assert!(slots.try_acquire(b).is_none(), "the per-source limit still applies");
        let first = slots.try_acquire(address("10.0.0.4")).expect("a slot");
        assert_eq!(slots.shared.usage.lock().total, 4);
        let second = slots.try_acquire(address("10.0.0.5")).expect("a slot");
        // Eviction prefers the source with the most slots, then the oldest slot.
        drop(evictable);
        let gone: Vec<bool> = held.iter().map(|slot| slot.evicted.is_cancelled()).collect();
        assert_eq!(gone, [true, true, false, false]);
        drop((held, first, second));
        let taken = slots.shared.usage.lock();
        assert!(
            taken.total == 0 && taken.by_source.is_empty() && taken.evictable.is_empty(),
            "each slot is released once"
        );
    }

    #[test]
    fn nearly_full_at_three_quarters_of_either_limit() {
        let slots = ConnectionLimiter::new(12, 8);
        let (a, b) = (address("10.0.0.1"), address("10.0.0.2"));
        let mut taken: Vec<_> = (0..5).map(|_| slots.try_acquire(a)).collect();
        assert!(!slots.is_nearly_full(a));
        taken.push(slots.try_acquire(a));
        assert!(slots.is_nearly_full(a) && !slots.is_nearly_full(b));
        taken.extend((0..3).map(|_| slots.try_acquire(b)));
        assert!(slots.is_nearly_full(b));
    }

    #[test]
    fn ipv6_64_prefix_is_one_source() {
        let slots = ConnectionLimiter::new(3, 2);
        let taken = [slots.try_acquire(address("2001:db8::1")), slots.try_acquire(address("2001:db8::ffff:0:0:2"))];
        assert!(taken.iter().all(Option::is_some) && slots.try_acquire(address("2001:db8::3")).is_none());
        let neighbor = slots.try_acquire(address("2001:db8:0:1::1"));
        assert!(neighbor.is_some(), "the next /64 is a different source");
        drop((taken, neighbor));
        assert!(slots.shared.usage.lock().by_source.is_empty(), "no state is left");
    }

    #[test]
    fn attack_18_many_ipv6_addresses_are_one_source() {
        let slots = ConnectionLimiter::new(8, 2);
        let taken: Vec<ConnectionSlot> =
            (1..8_u16).filter_map(|n| slots.try_acquire(address(&format!("2001:db8::{n}")))).collect();
        assert_eq!(taken.len(), 2);
        let (mapped, plain) = (address("::ffff:10.0.0.1"), address("10.0.0.1"));
        let _same = (slots.try_acquire(mapped).expect("a slot"), slots.try_acquire(plain).expect("a slot"));
        assert!(slots.try_acquire(mapped).is_none());
        assert!(slots.try_acquire(address("2001:db8:0:1::1")).is_some(), "the next /64 is a different source");
        drop(taken);
        assert!(slots.try_acquire(address("2001:db8::9")).is_some());
    }
}
