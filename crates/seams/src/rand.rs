//! The trait for random bytes, with helpers for random numbers and object IDs.

/// A source of random bytes. Production uses the operating system's randomness. Simulation tests use a seeded
/// generator.
pub trait Rand: Send + Sync + 'static {
    /// Fills `buf` with random bytes that are suitable for keys and tokens.
    fn fill(&self, buf: &mut [u8]);
}

/// Convenience methods for any [`Rand`].
pub trait RandExt: Rand {
    /// Returns a uniformly distributed 64-bit number.
    fn next_u64(&self) -> u64 {
        let mut b = [0; 8];
        self.fill(&mut b);
        u64::from_le_bytes(b)
    }

    /// Returns a number in `0..bound`, or zero if `bound` is zero. The modulo bias is below 2^-32 for bounds below
    /// 2^32.
    fn below(&self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next_u64() % bound }
    }

    /// Returns an object ID in SwarmKit's format (identity/randomid.go): 128 random bits as 25 lowercase base-36
    /// digits. The first digit is at most `f`, because 128 bits do not fill the range of 25 digits.
    fn id25(&self) -> String {
        let mut b = [0; 16];
        self.fill(&mut b);
        let mut n = u128::from_le_bytes(b);
        let mut out = [b'0'; 25];
        for slot in out.iter_mut().rev() {
            *slot = b"0123456789abcdefghijklmnopqrstuvwxyz"[(n % 36) as usize];
            n /= 36;
        }
        out.iter().map(|c| char::from(*c)).collect()
    }
}

impl<T: Rand + ?Sized> RandExt for T {}

/// The operating system's randomness. Every call asks the kernel, which reseeds its generator when a virtual machine is
/// restored from a snapshot. A generator in this process would be restored too, and would repeat keys and nonces.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsRand;

// === impl OsRand ===

impl Rand for OsRand {
    fn fill(&self, buf: &mut [u8]) {
        use ::rand::TryRng as _;
        ::rand::rngs::SysRng.try_fill_bytes(buf).expect("the operating system provides random bytes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_and_25_base36_digits() {
        let ids: std::collections::BTreeSet<String> = (0..1000).map(|_| OsRand.id25()).collect();
        assert_eq!(ids.len(), 1000);
        assert!(ids.iter().all(|i| i.len() == 25 && i.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase())));
    }
}
