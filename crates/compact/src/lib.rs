//! Sorting and collecting with little generated code.
//!
//! The standard library compiles its sort, about 8 KB of machine code, again for each call of `sort_by` or
//! `sort_by_key`. It does the same for `collect()` into a `BTreeMap` or `BTreeSet`, which sorts its input. The methods
//! here have the same results, and share one sort. They are somewhat slower, and their B-trees are less dense. Use the
//! standard library on a hot path whose input grows with the number of tasks, nodes or endpoints.

#![forbid(unsafe_code)]

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Stable sorts of a slice.
pub trait Sort<T> {
    /// Like [`slice::sort_by`].
    fn sort_compact_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn sort_compact_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.sort_compact_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Like [`slice::sort`].
    fn sort_compact(&mut self)
    where
        T: Ord,
    {
        self.sort_compact_by(T::cmp);
    }
}

/// Replacements for `collect()` that insert one item at a time.
pub trait Collect: Iterator + Sized {
    /// Collects pairs into a map. Among equal keys, it keeps the first key and the last value.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }

    /// Collects items into a set. Among equal items, it keeps the first.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        set.extend(self);
        set
    }
}

impl<I: Iterator> Collect for I {}

impl<T> Sort<T> for [T] {
    fn sort_compact_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        for (position, other) in
            sorting_swaps(self.len(), &mut |a, b| compare(&self[a], &self[b])).into_iter().enumerate()
        {
            self.swap(position, other);
        }
    }
}

/// Like `BTreeMap::from` an array, which also sorts.
pub fn map<K: Ord, V, const N: usize>(pairs: [(K, V); N]) -> BTreeMap<K, V> {
    pairs.into_iter().collect_map()
}

/// Like `BTreeSet::from` an array, which also sorts.
pub fn set<T: Ord, const N: usize>(items: [T; N]) -> BTreeSet<T> {
    items.into_iter().collect_set()
}

/// Returns, for each position in turn, the position to swap it with. The result is empty if the items are sorted.
fn sorting_swaps(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    if (1..length).all(|position| compare(position - 1, position).is_le()) {
        return Vec::new();
    }
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    // The swaps move items, so the position of each original item, and the reverse, must be tracked.
    let (mut position_of, mut item_at): (Vec<usize>, Vec<usize>) = (0..length).map(|item| (item, item)).unzip();
    for (position, source) in sources.iter_mut().enumerate() {
        *source = position_of[*source];
        let displaced = item_at[position];
        (item_at[*source], position_of[displaced]) = (displaced, *source);
    }
    sources
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn results_equal_those_of_the_standard_library(pairs in prop::collection::vec((0..8u8, any::<u8>()), 0..100)) {
            let (mut sorted, mut expected) = (pairs.clone(), pairs.clone());
            sorted.sort_compact_by_key(|pair| pair.0);
            expected.sort_by_key(|pair| pair.0);
            prop_assert_eq!(&sorted, &expected);
            sorted.sort_compact();
            expected.sort();
            prop_assert_eq!(sorted, expected);
            prop_assert_eq!(pairs.iter().copied().collect_map(), pairs.iter().copied().collect());
            prop_assert_eq!(pairs.iter().collect_set(), pairs.iter().collect());
        }
    }
}
