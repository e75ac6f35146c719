//! The histogram and its bucket layout.

use crate::PercentileStats;
use std::marker::PhantomData;

/// The number of buckets per power of two. A bucket's width is then at most a quarter of its smallest value.
const PER_POWER: usize = 4;
/// The number of bits that select a bucket within a power of two. They follow the value's highest set bit.
const PER_POWER_BITS: u32 = PER_POWER.trailing_zeros();

/// Counts recorded values by magnitude.
///
/// Values up to 7 are exact. Above that, the range from one power of two to the next is split into four buckets. Only
/// the buckets up to the largest recorded value are allocated, at 8 bytes each. In total, that is at most 320 bytes for
/// values up to 1,024, and 2 KB for the whole `u64` range.
///
/// `T` is unused. It exists for compatibility with the published `base2histogram` crate, where it is the metadata of a
/// time slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    /// The count of each bucket. The vector ends at the bucket of the largest recorded value, so histograms with the
    /// same values have equal vectors.
    counts: Vec<u64>,
    /// The largest recorded value.
    max: u64,
    slots: PhantomData<T>,
}

/// The inclusive range of values in a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

// === impl Histogram ===

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Histogram<T> {
    /// Creates an empty histogram without allocating.
    pub fn new() -> Self {
        Histogram { counts: Vec::new(), max: 0, slots: PhantomData }
    }

    /// Counts `value` once.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records `count` occurrences of `value`. A bucket's count saturates at `u64::MAX`.
    pub fn record_n(&mut self, value: u64, count: u64) {
        if count == 0 {
            return;
        }
        let bucket = bucket_of(value);
        if bucket >= self.counts.len() {
            self.counts.reserve_exact(bucket + 1 - self.counts.len());
            self.counts.resize(bucket + 1, 0);
        }
        if let Some(counted) = self.counts.get_mut(bucket) {
            *counted = counted.saturating_add(count);
        }
        self.max = self.max.max(value);
    }

    /// Returns the number of recorded values.
    pub fn total(&self) -> u64 {
        self.counts.iter().fold(0, |sum, n| sum.saturating_add(*n))
    }

    /// Returns an upper bound of the percentile `p`: the upper end of the bucket that contains the exact percentile.
    /// The result is at most 25% too high and never exceeds the largest recorded value. Returns 0 if the histogram is
    /// empty. `p` is clamped to 0..=1, and NaN is treated as 0.
    pub fn percentile(&self, p: f64) -> u64 {
        // NaN casts to 0.
        let rank = ((p.clamp(0.0, 1.0) * self.total() as f64).ceil() as u64).max(1);
        let mut seen = 0_u64;
        for (bucket, count) in self.counts.iter().enumerate() {
            seen = seen.saturating_add(*count);
            if seen >= rank {
                return Range::of_bucket(bucket).last.min(self.max);
            }
        }
        // Either nothing was recorded, or floating-point rounding made the rank exceed the total. Such rounding happens
        // only if the total is above 2^53.
        self.max
    }

    /// Returns the standard set of percentiles.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.percentile(0.001),
            p1: self.percentile(0.01),
            p5: self.percentile(0.05),
            p10: self.percentile(0.1),
            p50: self.percentile(0.5),
            p90: self.percentile(0.9),
            p99: self.percentile(0.99),
            p99_9: self.percentile(0.999),
        }
    }

    /// Returns the count of each bucket, up to the last non-empty bucket.
    pub(crate) fn counts(&self) -> &[u64] {
        &self.counts
    }
}

// === impl Range ===

impl Range {
    /// The inverse of `bucket_of`.
    pub(crate) fn of_bucket(bucket: usize) -> Range {
        let Some(above) = bucket.checked_sub(PER_POWER) else {
            return Range { first: bucket as u64, last: bucket as u64 };
        };
        let shift = above / PER_POWER;
        let first = ((PER_POWER + above % PER_POWER) as u64) << shift;
        Range { first, last: first + ((1 << shift) - 1) }
    }
}

/// Returns the index of a value's bucket, which is at most 251. The highest set bit selects the power of two, and the
/// next two bits select one of its four buckets.
fn bucket_of(value: u64) -> usize {
    if value < PER_POWER as u64 {
        return value as usize;
    }
    let shift = value.ilog2() - PER_POWER_BITS;
    PER_POWER * shift as usize + (value >> shift) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Generates values of every magnitude, not only large ones.
    fn values() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64_u32).prop_map(|(value, shift)| value >> shift)
    }

    fn recorded(values: &[u64]) -> Histogram {
        let mut histogram = Histogram::new();
        values.iter().for_each(|v| histogram.record(*v));
        histogram
    }

    #[test]
    fn buckets_tile_all_values_without_gap_or_overlap() {
        let mut next = Some(0);
        for bucket in 0..252 {
            let range = Range::of_bucket(bucket);
            assert_eq!(Some(range.first), next, "bucket {bucket}");
            assert_eq!((bucket_of(range.first), bucket_of(range.last)), (bucket, bucket));
            next = range.last.checked_add(1);
        }
        assert_eq!(next, None, "the last bucket ends with the largest value");
    }

    #[test]
    fn small_values_are_exact() {
        let histogram = recorded(&[0, 1, 2, 3, 4, 5, 6, 7]);
        for (p, want) in
            [(0.0, 0), (0.125, 0), (0.13, 1), (0.5, 3), (0.51, 4), (1.0, 7), (2.0, 7), (-1.0, 0), (f64::NAN, 0)]
        {
            assert_eq!(histogram.percentile(p), want, "p = {p}");
        }
    }

    #[test]
    fn empty_histogram_is_zero_and_does_not_allocate() {
        let mut histogram = Histogram::<()>::default();
        histogram.record_n(1 << 40, 0);
        assert_eq!(histogram.counts.capacity(), 0);
        assert_eq!((histogram.total(), histogram.percentile(0.5)), (0, 0));
        assert!(histogram.percentile_stats().to_string().starts_with("0 samples: P0.1 0"));
    }

    #[test]
    fn memory_is_bounded_and_small_for_small_values() {
        assert!(recorded(&[1, 1024]).counts.capacity() * 8 <= 400);
        assert!(recorded(&[u64::MAX]).counts.capacity() <= 252);
    }

    #[test]
    fn counts_saturate() {
        let mut histogram = recorded(&[9]);
        histogram.record_n(9, u64::MAX);
        histogram.record_n(70, u64::MAX);
        assert_eq!(histogram.total(), u64::MAX);
        assert_eq!(histogram.percentile(0.5), 9);
    }

    #[test]
    fn stats_match_percentiles() {
        let histogram = recorded(&(1..=1000).collect::<Vec<u64>>());
        let stats = histogram.percentile_stats();
        assert_eq!(stats.samples, 1000);
        assert_eq!((stats.p0_1, stats.p1, stats.p5, stats.p10), (1, 11, 55, 111));
        assert_eq!((stats.p50, stats.p90, stats.p99, stats.p99_9), (511, 1000, 1000, 1000));
    }

    proptest! {
        #[test]
        fn every_value_lies_in_its_bucket(value in values()) {
            let range = Range::of_bucket(bucket_of(value));
            prop_assert!(range.first <= value && value <= range.last);
            prop_assert!(range.last - range.first <= range.first / 4);
        }

        #[test]
        fn percentiles_are_at_most_a_quarter_too_high(
            values in prop::collection::vec(values(), 1..300),
            p in 0.0..=1.0_f64,
        ) {
            let histogram = recorded(&values);
            let mut sorted = values.clone();
            sorted.sort_unstable();
            let rank = ((p * sorted.len() as f64).ceil() as usize).max(1);
            let exact = sorted[rank - 1];
            let got = histogram.percentile(p);
            prop_assert!(exact <= got && got - exact <= exact / 4, "exact {exact}, got {got}");
            prop_assert!(got <= sorted[sorted.len() - 1]);
        }

        #[test]
        fn percentiles_are_monotonic(values in prop::collection::vec(values(), 0..100), p in 0.0..=1.0_f64, q in 0.0..=1.0_f64) {
            let histogram = recorded(&values);
            prop_assert!(histogram.percentile(p.min(q)) <= histogram.percentile(p.max(q)));
        }

        #[test]
        fn recording_order_does_not_matter(values in prop::collection::vec(values(), 0..50)) {
            let reversed: Vec<u64> = values.iter().rev().copied().collect();
            prop_assert_eq!(recorded(&values), recorded(&reversed));
            prop_assert_eq!(recorded(&values).total(), values.len() as u64);
        }
    }
}
