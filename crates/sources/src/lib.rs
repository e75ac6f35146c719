//! Sources of connections and tries: what counts as one, and how much one may have at a time.
//!
//! **Owns** the network that an address belongs to, and slots for connections, in all and by source, so that one source cannot
//! lock the others out. A slot whose holder shows nothing goes to whoever needs it more.
//!
//! **Must never** know what a slot is for, or who is at the other end.

#![forbid(unsafe_code)]

use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Counts connections, in all and by source ([`network_of`]). Clones share the count.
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
    /// Those that give way, the oldest first.
    evictable: BTreeMap<u64, (IpAddr, CancellationToken)>,
    next: u64,
}

/// A taken slot; dropping it frees it.
#[derive(Debug)]
pub struct ConnectionSlot {
    source: IpAddr,
    number: u64,
    /// Cancelled when the slot is somebody else's.
    evicted: CancellationToken,
    shared: Arc<Shared>,
}

/// What counts as one source: an IPv4 address, or an IPv6 /64, as whoever has one address of that has all 2^64.
pub fn network_of(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) & !u128::from(u64::MAX)).into()),
        v4 => v4,
    }
}

// === impl ConnectionLimiter ===

impl ConnectionLimiter {
    /// So many in all, and so many from one source.
    pub fn new(total_max: usize, per_source_max: usize) -> ConnectionLimiter {
        ConnectionLimiter { shared: Arc::new(Shared { total_max, per_source_max, usage: Mutex::default() }) }
    }

    /// A slot, or `None` when there is none left for this source.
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

    /// Whether three quarters are taken, of all or of this source's: time for whoever does nothing with his to give it up.
    pub fn is_nearly_full(&self, source: IpAddr) -> bool {
        let taken = self.shared.usage.lock();
        let source_count = taken.by_source.get(&network_of(source)).copied().unwrap_or(0);
        taken.total >= self.shared.total_max / 4 * 3 || source_count >= self.shared.per_source_max / 4 * 3
    }
}

// === impl Usage ===

impl Usage {
    /// Frees the oldest of the slots that give way, from the source that has the most.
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
    /// From now on the slot is given to somebody else when there is no other left: its holder has shown nothing to be spared for.
    /// Resolves when that happens; what the slot is for should end then.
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
        assert!(second.is_some() && slots.try_acquire(a).is_none(), "the source's own bound");
        let third = slots.try_acquire(b);
        assert!(third.is_some() && slots.try_acquire(b).is_none(), "the bound for all");
        drop(first);
        let fourth = slots.try_acquire(b);
        assert!(fourth.is_some());
        assert_eq!(slots.shared.usage.lock().by_source.len(), 2);
        drop((second, third, fourth));
        let taken = slots.shared.usage.lock();
        assert!(taken.total == 0 && taken.by_source.is_empty(), "nothing is kept");
    }

    #[tokio::test]
    async fn full_limiter_evicts_evictable_slots() {
        use futures::FutureExt as _;
        let slots = ConnectionLimiter::new(4, 2);
        let (a, b, c) = (address("10.0.0.1"), address("10.0.0.2"), address("10.0.0.3"));
        let held: Vec<ConnectionSlot> = [a, b, b, c].iter().filter_map(|source| slots.try_acquire(*source)).collect();
        assert!(slots.try_acquire(a).is_none(), "none gives way yet");
        let mut evictable: Vec<_> = held[..3].iter().map(|slot| Box::pin(slot.wait_for_eviction())).collect();
        let mut gone = || evictable.iter_mut().map(|slot| slot.now_or_never().is_some()).collect::<Vec<_>>();
        assert_eq!(gone(), [false; 3]);
        assert!(slots.try_acquire(b).is_none(), "the source's own bound stands");
        let first = slots.try_acquire(address("10.0.0.4")).expect("a slot");
        assert_eq!(slots.shared.usage.lock().total, 4);
        let second = slots.try_acquire(address("10.0.0.5")).expect("a slot");
        // Of whoever has the most, then the oldest.
        drop(evictable);
        let gone: Vec<bool> = held.iter().map(|slot| slot.evicted.is_cancelled()).collect();
        assert_eq!(gone, [true, true, false, false]);
        drop((held, first, second));
        let taken = slots.shared.usage.lock();
        assert!(taken.total == 0 && taken.by_source.is_empty() && taken.evictable.is_empty(), "each is counted once");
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
        assert!(neighbor.is_some(), "the next /64 is somebody else");
        drop((taken, neighbor));
        assert!(slots.shared.usage.lock().by_source.is_empty(), "nothing is kept");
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
        assert!(slots.try_acquire(address("2001:db8:0:1::1")).is_some(), "the next /64 is somebody else");
        drop(taken);
        assert!(slots.try_acquire(address("2001:db8::9")).is_some());
    }
}
