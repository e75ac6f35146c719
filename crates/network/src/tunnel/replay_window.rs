//! Replay protection for datagram sequence numbers.

const WORD: u32 = u64::BITS;
const WORDS: usize = 64;
/// How far a datagram's number may lag behind the newest number. An older datagram is treated as a replay.
const MAX_REORDER_DISTANCE: u32 = WORD * (WORDS as u32 - 1);

/// A sliding window over the most recent sequence numbers.
#[derive(Debug)]
pub(super) struct ReplayWindow {
    newest: u32,
    /// A ring buffer with one bit for each number.
    bitmap: [u64; WORDS],
}

// === impl ReplayWindow ===

impl ReplayWindow {
    pub(super) fn new() -> ReplayWindow {
        ReplayWindow { newest: 0, bitmap: [0; WORDS] }
    }

    /// Creates a window that rejects every number up to and including `newest`.
    pub(super) fn after(newest: u32) -> ReplayWindow {
        let mut bitmap = [u64::MAX; WORDS];
        bitmap[index(newest / WORD)] = u64::MAX >> (WORD - 1 - newest % WORD);
        ReplayWindow { newest, bitmap }
    }

    /// Returns the highest number accepted so far.
    pub(super) fn newest(&self) -> u32 {
        self.newest
    }

    /// Records a number. Returns `false` if it was already seen or is too old.
    pub(super) fn accept(&mut self, number: u32) -> bool {
        let word = |number: u32| number / WORD;
        if number > self.newest {
            let passed = word(number) - word(self.newest);
            for step in 1..=passed.min(WORDS as u32) {
                self.bitmap[index(word(self.newest).wrapping_add(step))] = 0;
            }
            self.newest = number;
        } else if self.newest - number > MAX_REORDER_DISTANCE {
            return false;
        }
        let (bits, bit) = (&mut self.bitmap[index(word(number))], 1 << (number % WORD));
        let is_new = *bits & bit == 0;
        *bits |= bit;
        is_new
    }
}

fn index(word: u32) -> usize {
    word as usize % WORDS
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_number_is_accepted_once() {
        let mut window = ReplayWindow::new();
        let taken: Vec<bool> =
            [0, 0, 2, 1, 2, 1, 5000, 5000, 1, 4999, 5000 - MAX_REORDER_DISTANCE, u32::MAX, 5001, u32::MAX]
                .map(|number| window.accept(number))
                .into();
        let expected =
            [true, false, true, true, false, false, true, false, false, true, true, true, false, false].to_vec();
        assert_eq!(taken, expected);
    }

    #[test]
    fn resumed_window_accepts_only_higher_numbers() {
        for newest in [0, 1, 63, 64, 5000] {
            let mut window = ReplayWindow::after(newest);
            assert!(window.accept(newest + 100));
            assert!((0..=newest).all(|number| !window.accept(number)), "{newest}");
            assert!((newest + 1..newest + 100).all(|number| window.accept(number)), "{newest}");
        }
    }

    proptest::proptest! {
        /// The window never accepts a number twice, and accepts every new number that is not too old.
        #[test]
        fn window_behaves_like_a_set(steps in proptest::collection::vec((0_u32..9000, proptest::bool::ANY), 1..400)) {
            let (mut window, mut taken, mut newest) = (ReplayWindow::new(), BTreeSet::from([10_000]), 10_000_u32);
            window.accept(newest);
            for (step, is_ahead) in steps {
                let number = if is_ahead { newest + step } else { newest.saturating_sub(step) };
                newest = newest.max(number);
                let expected = newest - number <= MAX_REORDER_DISTANCE && !taken.contains(&number);
                proptest::prop_assert_eq!(window.accept(number), expected, "number {}, newest {}", number, newest);
                taken.insert(number);
            }
        }
    }
}
