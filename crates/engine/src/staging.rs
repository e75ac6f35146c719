//! Replaces a volume's data without overwriting it. The rules are the same for every engine.
//!
//! New data goes to a staging volume. Activation then atomically exchanges the data directories of the staging volume
//! and the target volume. A directory keeps its ID when it is exchanged, so the ID of a volume's directory shows
//! whether activation has happened. Every function here can therefore be interrupted at any point and repeated. The
//! caller must not run two of these functions concurrently for the same staging volume.

pub use crate::volumes::FreeSpace;
use crate::volumes::VolumeUser;
use crate::volumes::{VolumeDirectory, VolumeSize, VolumeWork, Volumes};
use model::{StagingVolume, VolumeFailure, VolumeName};
use std::collections::BTreeMap;

/// The label of a staging volume. Its value is the name of the volume that the staged data is for.
pub const STAGING_LABEL: &str = "com.swarmlite.staging-for";
/// The label of a volume that binds the directory of a [`model::CopyOrigin::Directory`]. That directory is never
/// exchanged. The caller of [`activate`] removes such a volume first, and a plain one takes its place.
pub const ADOPTED_LABEL: &str = "com.swarmlite.adopted-directory";
/// A staging volume stores the target volume's labels with this prefix on each key. Without the prefix, a label filter
/// for the target volume would also match the staging volume.
const VOLUME_LABEL_PREFIX: &str = "com.swarmlite.staging-label.";
/// The space that must remain free after staging, in addition to [`MARGIN_PERCENT`].
const MARGIN_BYTES: u64 = 64 << 20;
/// The inodes that must remain free after staging, in addition to [`MARGIN_PERCENT`].
const MARGIN_INODES: u64 = 1000;
/// The allowance for file system overhead and for growth during the copy, as a percentage of the data.
const MARGIN_PERCENT: u64 = 5;

/// The state after an activation or a cleanup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StagingOutcome {
    /// Whether the volume has the staged data.
    pub activated: bool,
    /// Whether the staging volume remains, with the volume's previous data.
    pub has_replaced_data: bool,
}

/// Returns the free space that [`stage`] requires for this much data.
#[must_use]
pub fn space_needed(bytes: u64) -> u64 {
    bytes.saturating_add(MARGIN_BYTES + bytes / 100 * MARGIN_PERCENT)
}

/// Returns the free inodes that [`stage`] requires for this many files.
#[must_use]
pub fn inodes_needed(files: u64) -> u64 {
    files.saturating_add(MARGIN_INODES + files / 100 * MARGIN_PERCENT)
}

/// Creates the volume `staging` unless it exists. `labels` are saved for [`activate`], which uses them if it has to
/// create `volume`.
///
/// # Errors
/// Fails if the disk has no room for `required`, or if the data directories of the two volumes cannot be exchanged.
pub async fn stage(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &VolumeName,
    labels: &BTreeMap<String, String>,
    required: VolumeSize,
    work: &VolumeWork,
) -> Result<StagingVolume, VolumeFailure> {
    // Fail early if `volume` exists and its directory cannot be exchanged.
    if engine.volume(volume).await?.is_none_or(|state| !state.is_adopted) {
        engine.volume_directory(volume).await?;
    }
    // The activation would fail too, but only after the tasks have stopped.
    let is_foreign =
        |user: &&VolumeUser| !crate::host::SWARM_LABELS.iter().any(|key| user.container.labels.contains_key(*key));
    if let Some(user) = engine.volume_users(volume).await?.iter().filter(is_foreign).find(|user| user.is_running()) {
        return Err(is_mounted(volume, volume, user));
    }
    let staging_exists = staging_directory(engine, volume, staging).await?.is_some();
    let staged = if staging_exists { engine.volume_measure(staging, work).await? } else { VolumeSize::default() };
    check_space(&volume.described(), required, staged, engine.volume_free_space().await?)?;
    engine.volume_create(staging, &staging_labels(volume, labels)).await?;
    engine.volume_prepare_exchange(staging, work).await?;
    let directory = engine.volume_directory(staging).await?.ok_or_else(|| staged_data_is_gone(staging))?;
    Ok(StagingVolume { name: staging.clone(), directory_id: directory.id })
}

/// Returns the labels of a volume that has other data for `volume`, which is to have `labels`.
pub fn staging_labels(volume: &VolumeName, labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let labels = labels.iter().map(|(key, value)| (format!("{VOLUME_LABEL_PREFIX}{key}"), value.clone()));
    labels.chain([(STAGING_LABEL.to_owned(), volume.to_string())]).collect()
}

/// Reverses [`staging_labels`]. Returns `None` for the labels of another kind of volume.
pub fn staged_for(labels: &BTreeMap<String, String>) -> Option<(VolumeName, BTreeMap<String, String>)> {
    let own = labels.iter().filter_map(|(k, v)| Some((k.strip_prefix(VOLUME_LABEL_PREFIX)?.into(), v.clone())));
    Some((labels.get(STAGING_LABEL)?.parse().ok()?, own.collect::<BTreeMap<_, _>>()))
}

/// Checks that the disk has room for the data that remains to be copied: `required` minus `staged`, plus a margin.
pub(crate) fn check_space(
    data: &str,
    required: VolumeSize,
    staged: VolumeSize,
    free: FreeSpace,
) -> Result<(), VolumeFailure> {
    let bytes = space_needed(required.bytes) - staged.bytes.min(required.bytes);
    let inodes = inodes_needed(required.files) - staged.files.min(required.files);
    let (needed, free, unit) = match free.inodes {
        _ if free.bytes < bytes => (bytes.div_ceil(1 << 20), free.bytes >> 20, "MiB"),
        Some(free) if free < inodes => (inodes, free, "inodes"),
        _ => return Ok(()),
    };
    Err(VolumeFailure::permanent(format!(
        "not enough disk space for {data}: it needs {needed} {unit} including a safety margin, but {free} \
         {unit} are free; free up space or choose another node"
    )))
}

/// Checks that a staging volume may be written to.
///
/// # Errors
/// Fails if it no longer has the directory that [`stage`] returned, for example because it was activated.
pub async fn verify(engine: &dyn Volumes, staging: &StagingVolume) -> Result<(), VolumeFailure> {
    match engine.volume_directory(&staging.name).await? {
        Some(directory) if directory.id == staging.directory_id => Ok(()),
        _ => Err(staged_data_is_gone(&staging.name)),
    }
}

/// Gives `volume` the staged data, unless it already has it. Creates `volume` if necessary, and removes the staging
/// volume if it is then empty.
///
/// # Errors
/// Fails if a running container mounts either volume, or if the staged data is gone.
pub async fn activate(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &StagingVolume,
    work: &VolumeWork,
) -> Result<StagingOutcome, VolumeFailure> {
    let current = engine.volume_directory(volume).await?;
    if current.as_ref().is_none_or(|directory| directory.id != staging.directory_id) {
        verify(engine, staging).await?;
        // A running container would keep using the directory that it mounted before the exchange.
        for name in [&staging.name, volume] {
            if let Some(user) = engine.volume_users(name).await?.iter().find(|user| user.is_running()) {
                return Err(is_mounted(volume, name, user));
            }
        }
        create_target(engine, volume, staging).await?;
        engine.volume_exchange(volume, &staging.name, work).await?;
    }
    finish_activation(engine, volume, &staging.name, work).await
}

/// Removes `volume`, and leaves its data in the staging volume, unless an earlier attempt has filled that.
///
/// # Errors
/// Fails if the staging volume is gone, or if the engine cannot remove `volume`.
pub async fn recycle(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &StagingVolume,
    work: &VolumeWork,
) -> Result<(), VolumeFailure> {
    verify(engine, staging).await?;
    if staging_directory(engine, volume, &staging.name).await?.is_some_and(|directory| directory.is_empty) {
        engine.volume_exchange(volume, &staging.name, work).await?;
    }
    engine.volume_finish_exchange(volume, &staging.name, work).await?;
    engine.volume_remove(volume).await
}

/// Creates `volume` with the labels that [`stage`] saved, unless it exists.
///
/// # Errors
/// Fails if the volume is missing and the staged data is gone.
pub async fn create_target(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &StagingVolume,
) -> Result<(), VolumeFailure> {
    if engine.volume(volume).await?.is_some() {
        return Ok(());
    }
    verify(engine, staging).await?;
    let stored = engine.volume(&staging.name).await?.ok_or_else(|| staged_data_is_gone(&staging.name))?.labels;
    engine.volume_create(volume, &staged_for(&stored).map(|(_, labels)| labels).unwrap_or_default()).await
}

/// Removes a staging volume, unless [`activate`] has moved the previous data of `volume` into it. `directory_id` is the
/// ID that [`stage`] returned. It may be `None` only if no activation was attempted.
///
/// # Errors
/// Fails if `staging` is not a staging volume for `volume`, or if the engine cannot remove it.
pub async fn discard(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &VolumeName,
    directory_id: Option<&str>,
    work: &VolumeWork,
) -> Result<StagingOutcome, VolumeFailure> {
    // If `volume` has the staged directory, it was already activated. Skip that check for a volume whose directory
    // cannot be exchanged, because such a volume cannot have been activated.
    if let Some(id) = directory_id
        && engine.volume(volume).await?.is_some_and(|state| state.unsupported.is_none() && !state.is_adopted)
        && engine.volume_directory(volume).await?.is_some_and(|directory| directory.id == id)
    {
        return finish_activation(engine, volume, staging, work).await;
    }
    let has_replaced_data = remove_unless_replaced(engine, volume, staging, directory_id).await?;
    Ok(StagingOutcome { activated: false, has_replaced_data })
}

async fn finish_activation(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &VolumeName,
    work: &VolumeWork,
) -> Result<StagingOutcome, VolumeFailure> {
    // Make the exchange durable before removing the staging volume. If a power failure undid the exchange but not the
    // removal, the staged data would be lost.
    engine.volume_finish_exchange(volume, staging, work).await?;
    let previous = staging_directory(engine, volume, staging).await?;
    if previous.as_ref().is_some_and(|directory| directory.is_empty) {
        engine.volume_remove(staging).await?;
    }
    Ok(StagingOutcome { activated: true, has_replaced_data: previous.is_some_and(|directory| !directory.is_empty) })
}

/// Removes a staging volume, unless it holds the previous data of `volume`. Returns true if the staging volume was
/// kept.
async fn remove_unless_replaced(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &VolumeName,
    staged_id: Option<&str>,
) -> Result<bool, VolumeFailure> {
    let Some(directory) = staging_directory(engine, volume, staging).await? else { return Ok(false) };
    let is_replaced_data = !directory.is_empty && staged_id.is_some_and(|id| id != directory.id);
    if !is_replaced_data {
        engine.volume_remove(staging).await?;
    }
    Ok(is_replaced_data)
}

/// Returns the directory of a staging volume if it exists. Fails if a user's volume has that name.
async fn staging_directory(
    engine: &dyn Volumes,
    volume: &VolumeName,
    staging: &VolumeName,
) -> Result<Option<VolumeDirectory>, VolumeFailure> {
    let Some(state) = engine.volume(staging).await? else { return Ok(None) };
    if state.labels.get(STAGING_LABEL).map(String::as_str) != Some(volume.as_str()) {
        return Err(VolumeFailure::permanent(format!(
            "cannot use volume {staging} for the temporary copy of volume {volume}: an unrelated volume has that \
             name; start the operation again"
        )));
    }
    engine.volume_directory(staging).await
}

fn is_mounted(volume: &VolumeName, mounted: &VolumeName, user: &VolumeUser) -> VolumeFailure {
    VolumeFailure::permanent(format!(
        "cannot replace the data of volume {volume}: the running container {} mounts {mounted}; stop the container and try \
         again",
        user.container.name
    ))
}

fn staged_data_is_gone(staging: &VolumeName) -> VolumeFailure {
    VolumeFailure::permanent(format!(
        "the temporary volume {staging} was removed or no longer holds the copied data; start the move or restore again"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_are_not_staged_yet_need_free_inodes() {
        let files = |files| VolumeSize { bytes: 0, files };
        let check =
            |staged, inodes| check_space("rows", files(2000), files(staged), FreeSpace { bytes: 1 << 40, inodes });
        let message = check(0, Some(3099)).unwrap_err().message;
        assert!(message.contains("needs 3100 inodes"), "{message}");
        assert_eq!([check(0, Some(3100)), check(1, Some(3099)), check(0, None)], [Ok(()), Ok(()), Ok(())]);
    }
}
