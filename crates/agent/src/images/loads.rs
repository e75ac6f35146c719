//! Decides which pushed images a node loads at the same time. This module does no I/O.
//!
//! A load waits only for loads of at most twice its own size, so a large image never delays a small one. The exception
//! is a disk without room for both.

use images::{Layer, UnpackedSizes};
use model::Digest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// A load waits while this many loads of at most twice its size are in progress.
const MAX_SIMILAR_LOADS: usize = 3;

/// The loads of one node.
#[derive(Default)]
pub(super) struct Loads {
    state: Mutex<State>,
    /// Changes when a load ends.
    ended: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// The loads in progress, by image name.
    active: BTreeMap<String, Load>,
    locks: BTreeMap<String, Arc<tokio::sync::Mutex<()>>>,
    sizes: UnpackedSizes,
}

/// The layers and disk space that loading one image requires.
pub(super) struct Load {
    /// The download size of each layer that the engine lacks, by its uncompressed digest.
    layers: BTreeMap<Digest, u64>,
    /// Whether no other load may run beside this one.
    is_exclusive: bool,
    /// The bytes that the engine has yet to write.
    pending_bytes: u64,
}

/// A load in progress. Dropping it ends the load.
pub(super) struct Turn<'a> {
    loads: &'a Loads,
    name: &'a str,
}

// === impl Load ===

impl Load {
    pub(super) fn new(layers: &[Layer], is_exclusive: bool) -> Load {
        let layers = layers.iter().map(|layer| (layer.diff_id.clone(), layer.blob.size)).collect::<BTreeMap<_, _>>();
        Load { layers, is_exclusive, pending_bytes: 0 }
    }

    fn size(&self) -> u64 {
        self.layers.values().copied().fold(0, u64::saturating_add)
    }

    fn must_wait<'a>(&self, active: impl Iterator<Item = &'a Load>) -> bool {
        let mut similar = 0;
        for other in active {
            let shared = self.layers.iter().filter(|(id, _)| other.layers.contains_key(*id));
            let shared = shared.map(|(_, size)| *size).fold(0, u64::saturating_add);
            // If the other load mostly fetches layers that this one needs, it is better to reuse them.
            if self.is_exclusive || other.is_exclusive || shared > other.size() / 2 {
                return true;
            }
            similar += usize::from(other.size() / 2 <= self.size());
        }
        similar >= MAX_SIMILAR_LOADS
    }
}

// === impl Loads ===

impl Loads {
    /// Returns the lock that a task must hold to load the image `name`.
    pub(super) fn lock_for(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let locks = &mut self.state.lock().locks;
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(name.to_owned()).or_default())
    }

    /// Returns a receiver that changes when a load ends.
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.ended.subscribe()
    }

    /// Starts a load, unless it must wait for another one to end.
    pub(super) fn try_start<'a>(&'a self, name: &'a str, load: Load) -> Option<Turn<'a>> {
        let mut state = self.state.lock();
        if load.must_wait(state.active.values()) {
            return None;
        }
        state.active.insert(name.to_owned(), load);
        Some(Turn { loads: self, name })
    }

    /// Returns what earlier loads have measured.
    pub(super) fn sizes(&self) -> UnpackedSizes {
        self.state.lock().sizes.clone()
    }

    /// Keeps a load's measurements for later attempts.
    pub(super) fn remember(&self, sizes: UnpackedSizes) {
        self.state.lock().sizes.merge(sizes);
    }
}

// === impl Turn ===

impl Turn<'_> {
    /// Notes that the engine has yet to write `bytes` for this load. Returns the sum for all loads.
    pub(super) fn reserve(&self, bytes: u64) -> u64 {
        let mut state = self.loads.state.lock();
        if let Some(load) = state.active.get_mut(self.name) {
            load.pending_bytes = bytes;
        }
        state.active.values().map(|load| load.pending_bytes).fold(0, u64::saturating_add)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.loads.state.lock().active.remove(self.name);
        self.loads.ended.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a load whose layers are identified by their sizes.
    fn load(sizes: &[u64]) -> Load {
        let layers = sizes.iter().map(|size| (images::digest_of(&size.to_le_bytes()), *size)).collect();
        Load { layers, is_exclusive: false, pending_bytes: 0 }
    }

    #[test]
    fn load_waits_only_for_loads_of_a_similar_size() {
        let waits = |own: &[u64], active: &[&[u64]]| {
            let active: Vec<Load> = active.iter().map(|sizes| load(sizes)).collect();
            load(own).must_wait(active.iter())
        };
        assert!(!waits(&[1], &[&[900], &[901], &[902], &[903]]));
        assert!(!waits(&[5, 1], &[&[5, 900]]), "a small shared base is downloaded twice");
        assert!(waits(&[900, 1], &[&[900, 2]]), "a large shared base is downloaded once");
        assert!(!waits(&[900], &[&[901], &[902]]));
        assert!(waits(&[900], &[&[901], &[902], &[903]]));
    }
}
