//! Selects the pushed images that are backed up together with the swarm's state.

use model::{Digest, Image, STACK_LABEL, Service};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// Returns the pushed images that the services run or can roll back to. The services of stack copies do not count.
pub fn select(snapshot: &Snapshot) -> Vec<&Arc<Image>> {
    let is_copy = |service: &Service| {
        let stack = service.spec.labels.get(STACK_LABEL);
        stack.zip(snapshot.cluster()).is_some_and(|(stack, cluster)| cluster.stack_copies.contains_key(stack))
    };
    let specs = snapshot.services().filter(|service| !is_copy(service)).flat_map(|service| service.specs());
    let ids: BTreeSet<Digest> = specs.flat_map(|spec| control::pushed_images(snapshot, &spec.task)).collect();
    ids.iter().filter_map(|id| snapshot.image(id)).collect()
}

/// Returns a number that changes with the result of [`select`]. It is 0 if no image is selected.
pub fn checksum(snapshot: &Snapshot) -> u64 {
    let start = |image: &Arc<Image>| u64::from_str_radix(image.manifest.hex().get(..16)?, 16).ok();
    select(snapshot).into_iter().filter_map(start).fold(0, u64::wrapping_add)
}
