//! A seeded SplitMix64 generator, whose state is a single `u64`.

/// A deterministic random number generator.
#[derive(Debug, Clone)]
pub struct FuzzRng(u64);

// === impl FuzzRng ===

impl FuzzRng {
    /// Creates the generator for one input of one target.
    pub fn new(target: &str, seed: u64, iteration: u64) -> FuzzRng {
        let name =
            target.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x100_0000_01b3));
        let mut rng = FuzzRng(name ^ seed.rotate_left(32) ^ iteration.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        rng.next_u64();
        rng
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        if bound == 0 { 0 } else { usize::try_from(self.next_u64() % bound as u64).unwrap_or(0) }
    }

    /// Returns a random item, or `None` if the slice is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len()))
    }

    /// Returns true with probability `1 / n`.
    pub fn once_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rng_depends_on_target_seed_and_iteration() {
        let draw = |target, seed, i| FuzzRng::new(target, seed, i).next_u64();
        assert_eq!(draw("a", 1, 2), draw("a", 1, 2));
        assert_ne!(draw("a", 1, 2), draw("b", 1, 2));
        assert_ne!(draw("a", 1, 2), draw("a", 2, 2));
        assert_ne!(draw("a", 1, 2), draw("a", 1, 3));
        let mut rng = FuzzRng::new("a", 1, 1);
        assert!((0..1000).all(|_| rng.below(7) < 7));
        assert_eq!(rng.below(0), 0);
        assert_eq!(rng.pick::<u8>(&[]), None);
    }
}
