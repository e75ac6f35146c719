//! A sorted map for the tables that have an entry for each container of a network.
//!
//! A `BTreeMap` leaves a third to a half of its nodes empty, and a clone copies all of them. This map wastes about two
//! bytes per entry, and clones share each page until one of them changes it. A node holds several versions of some
//! tables, so both properties matter in a large network.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// The maximum number of entries in a page. A change copies or shifts up to this many.
const MAX_PAGE_ENTRIES: usize = 128;
/// The number of entries by which a page's allocation grows.
const GROWTH_STEP: usize = 8;

/// A map that keeps its entries in sorted, copy-on-write pages.
#[derive(Clone)]
pub struct PagedMap<K, V>(Vec<Page<K, V>>);

/// Consecutive entries. A page is never empty.
type Page<K, V> = Arc<Vec<(K, V)>>;

// === impl PagedMap ===

impl<K, V> PagedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.iter().map(|page| page.len()).sum()
    }

    /// Returns true if the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the entries, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.0.iter().flat_map(|page| page.iter()).map(|(key, value)| (key, value))
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// Returns the values, ordered by key.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the keys in order, without the leading ones for which `is_before` is true.
    pub(crate) fn keys_from(&self, is_before: impl Fn(&K) -> bool) -> impl Iterator<Item = &K> {
        let (page, index) = self.position(is_before);
        self.0[page..].iter().flat_map(|entries| entries.iter()).skip(index).map(|(key, _)| key)
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().map(|(page, index)| &self.0[page][index].1)
    }

    /// Returns the stored key that equals `key`.
    pub(crate) fn get_key<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&K>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().map(|(page, index)| &self.0[page][index].0)
    }

    /// Returns true if the map has this key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Returns the page and index of a key. If the key is missing, the error says where it belongs.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<(usize, usize), (usize, usize)>
    where
        K: Borrow<Q>,
    {
        let (page, index) = self.position(|other| <K as Borrow<Q>>::borrow(other) < key);
        match self.0.get(page).and_then(|entries| entries.get(index)) {
            Some((other, _)) if <K as Borrow<Q>>::borrow(other) == key => Ok((page, index)),
            _ => Err((page, index)),
        }
    }

    /// Returns the page and index of the first key for which `is_before` is false, or else the end of the last page.
    fn position(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        let Some((_, others)) = self.0.split_last() else { return (0, 0) };
        let page = others.partition_point(|entries| entries.last().is_some_and(|(key, _)| is_before(key)));
        (page, self.0[page].partition_point(|(key, _)| is_before(key)))
    }
}

impl<K: Ord + Clone, V: Clone> PagedMap<K, V> {
    /// Adds an entry, and returns the key's previous value. Unlike in a `BTreeMap`, the stored key is replaced too.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (page, index) = match self.find::<K>(&key) {
            Ok((page, index)) => {
                let entries = Arc::make_mut(&mut self.0[page]);
                return Some(std::mem::replace(&mut entries[index], (key, value)).1);
            }
            Err(position) => position,
        };
        if self.0.is_empty() {
            self.0 = vec![Arc::new(vec![(key, value)])];
            return None;
        }
        let entries = Arc::make_mut(&mut self.0[page]);
        if entries.len() == entries.capacity() {
            entries.reserve_exact(GROWTH_STEP);
        }
        entries.insert(index, (key, value));
        if entries.len() > MAX_PAGE_ENTRIES {
            let upper = entries.split_off(MAX_PAGE_ENTRIES / 2);
            entries.shrink_to_fit();
            self.0.insert(page + 1, Arc::new(upper));
        }
        None
    }

    /// Removes an entry, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (page, index) = self.find::<Q>(key).ok()?;
        let entries = Arc::make_mut(&mut self.0[page]);
        let (_, value) = entries.remove(index);
        if entries.is_empty() {
            self.0.remove(page);
        } else if entries.capacity() > entries.len() + 2 * GROWTH_STEP {
            entries.shrink_to_fit();
        }
        Some(value)
    }

    /// Replaces every value.
    pub(crate) fn fill(&mut self, value: &V) {
        for page in &mut self.0 {
            Arc::make_mut(page).iter_mut().for_each(|entry| entry.1.clone_from(value));
        }
    }

    /// Returns the keys that `other` lacks, in one pass over both maps.
    pub(crate) fn keys_not_in<'a>(&'a self, other: &'a PagedMap<K, V>) -> impl Iterator<Item = &'a K> {
        let mut others = other.keys().peekable();
        self.keys().filter(move |key| {
            while others.next_if(|other| *other < *key).is_some() {}
            others.peek() != Some(key)
        })
    }
}

impl<K, V> Default for PagedMap<K, V> {
    fn default() -> PagedMap<K, V> {
        PagedMap(Vec::new())
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for PagedMap<K, V> {
    fn eq(&self, other: &PagedMap<K, V>) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for PagedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for PagedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for PagedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for PagedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> PagedMap<K, V> {
        let mut map = PagedMap::default();
        map.extend(entries);
        map
    }
}

impl<K: Ord + Clone, V: Clone, const N: usize> From<[(K, V); N]> for PagedMap<K, V> {
    fn from(entries: [(K, V); N]) -> PagedMap<K, V> {
        entries.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Each step sets or removes a range of keys, so that pages split and disappear.
        #[test]
        fn map_behaves_like_a_btree_map(steps in vec((0..600_u32, 0..300_u32, any::<Option<u8>>()), 0..12)) {
            let (mut map, mut expected) = (PagedMap::<u32, u8>::default(), BTreeMap::<u32, u8>::new());
            for (first, count, value) in steps {
                let (before, expected_before) = (map.clone(), expected.clone());
                for key in first..first + count {
                    let (old, expected_old) = match value {
                        Some(value) => (map.insert(key, value), expected.insert(key, value)),
                        None => (map.remove(&key), expected.remove(&key)),
                    };
                    prop_assert_eq!(old, expected_old);
                }
                prop_assert!(map.iter().eq(expected.iter()));
                prop_assert!(before.iter().eq(expected_before.iter()), "a clone must not change");
                prop_assert_eq!((map.len(), map.is_empty()), (expected.len(), expected.is_empty()));
                prop_assert!((0..900_u32).all(|key| map.get(&key) == expected.get(&key)));
                prop_assert!(map.keys_from(|key| *key < count).eq(expected.keys().filter(|key| **key >= count)));
                let added = expected.keys().filter(|key| !expected_before.contains_key(*key));
                prop_assert!(map.keys_not_in(&before).eq(added));
            }
        }
    }

    #[test]
    fn pages_are_dense_and_a_change_copies_only_one() {
        // The odd factor scatters the keys.
        let before: PagedMap<u32, u8> = (0..10_000_u32).map(|n| (n.wrapping_mul(0x9e37_79b1), 0)).collect();
        assert!(before.0.iter().map(|page| page.capacity()).sum::<usize>() < 11_500);
        let mut now = before.clone();
        now.insert(0, 1);
        assert_eq!(now.0.iter().zip(&before.0).filter(|(now, before)| !Arc::ptr_eq(now, before)).count(), 1);
    }
}
