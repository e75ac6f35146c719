//! Compares the two halves of a time series, for the soak test.

use std::time::Duration;

/// Usage varies with log compaction, so each compared value is the median of at least this many samples.
const WINDOW_MIN: usize = 5;

/// The samples of each half of a test.
pub struct Halves([Vec<u64>; 2]);

// === impl Halves ===

impl Halves {
    /// Splits samples at the middle of a test of this length.
    pub fn new(samples: impl IntoIterator<Item = (Duration, u64)>, length: Duration) -> Self {
        let mut halves = [Vec::new(), Vec::new()];
        for (at, value) in samples {
            halves[usize::from(at > length / 2)].push(value);
        }
        Self(halves)
    }

    /// Returns the median of the last third of each half, or `None` for a half with too few samples.
    pub fn levels(&self) -> [Option<u64>; 2] {
        self.0.each_ref().map(|half| {
            let mut window = half[half.len().checked_sub(WINDOW_MIN.max(half.len() / 3))?..].to_vec();
            window.sort_unstable();
            Some(window[window.len() / 2])
        })
    }

    /// Returns the highest sample of the first half.
    pub fn first_peak(&self) -> Option<u64> {
        self.0[0].iter().copied().max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_growth_in_the_second_half_changes_the_level() {
        let levels = |minutes: u64, value: fn(u64) -> u64| {
            let samples = (1..=minutes).map(|minute| (Duration::from_mins(minute), value(minute)));
            Halves::new(samples, Duration::from_mins(minutes)).levels()
        };
        assert_eq!(levels(120, |minute| minute.min(50)), [Some(50); 2]);
        assert_eq!(levels(120, |minute| if minute == 120 { 20 } else { 10 }), [Some(10); 2]);
        assert_eq!(levels(120, |minute| minute), [Some(51), Some(111)]);
        assert_eq!(levels(8, |_| 10), [None; 2]);
    }
}
