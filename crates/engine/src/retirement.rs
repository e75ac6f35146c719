//! The place where an engine keeps the data of deleted volumes. `agent::collector` decides what goes there, and when it
//! is freed.

use async_trait::async_trait;
use model::{RetiredVolume, VolumeFailure, VolumeName};

/// The volume that holds all retired data of a Docker Engine.
pub const RETIRED_VOLUME: &str = "swarmlite-retired";

/// Engine operations on retired data. Each is atomic, so an interruption loses nothing.
#[async_trait]
pub trait Retirement {
    /// Moves the data of the volume `name`, which no container may mount, to a new entry. Returns false if the removal of
    /// the volume would lose nothing: it is empty, or only mounts data that is elsewhere.
    async fn retire(&self, name: &VolumeName, entry: &RetiredVolume) -> Result<bool, VolumeFailure>;

    /// Lists the entries that have data, in no particular order.
    async fn retired(&self) -> Result<Vec<RetiredVolume>, VolumeFailure>;

    /// Moves an entry's data to the empty volume `name`, and removes the entry.
    async fn unretire(&self, id: &str, name: &VolumeName) -> Result<(), VolumeFailure>;

    /// Frees an entry and its data. Succeeds if it does not exist.
    async fn purge_retired(&self, id: &str) -> Result<(), VolumeFailure>;
}

/// Returns the error for an entry that must exist but does not.
pub(crate) fn no_such_entry(id: &str) -> VolumeFailure {
    VolumeFailure::permanent(format!(
        "the deleted volume with the ID {id} has been freed or brought back; `swarmlite volume ls --retired` lists the \
         others"
    ))
}

/// Returns the error for a volume that must be empty but is not.
pub(crate) fn not_empty(name: &VolumeName) -> VolumeFailure {
    VolumeFailure::permanent(format!("volume {name} already has data; remove that volume, and try again"))
}
