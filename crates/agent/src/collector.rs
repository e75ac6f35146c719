//! The only place in which a node deletes a volume. Deleting *retires* the data: the node keeps it for
//! [`RetiredVolume::LIFETIME`], unless a user purges it or the disk runs low, and a user can bring it back until then.

use crate::AgentContext;
use engine::staging::{staged_for, staging_labels};
use model::{RemovalFacts, RetiredVolume, Timestamp, VolumeFailure, VolumeName};
use seams::RandExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the free space is compared with the limit.
const SPACE_INTERVAL: Duration = Duration::from_secs(10);
/// How often expired data is looked for.
const EXPIRY_INTERVAL: Duration = Duration::from_mins(10);
/// The disk is low if it has less than this many times its reserve. Unused images go earlier.
const LOW_RESERVES: u64 = 2;

/// Deletes a volume that no container mounts, and keeps its data. Succeeds if it does not exist.
pub(crate) async fn delete(
    context: &AgentContext,
    name: &VolumeName,
    facts: RemovalFacts,
) -> Result<(), VolumeFailure> {
    let engine = &*context.engine;
    let Some(state) = engine.volume(name).await? else { return Ok(()) };
    if !facts.is_scratch && !state.is_adopted {
        if let Some(user) = engine.volume_users(name).await?.first() {
            let container = &user.container.name;
            return Err(VolumeFailure::transient(format!(
                "cannot delete volume {name}: container {container} uses it"
            )));
        }
        let (volume, labels) = staged_for(&state.labels).unwrap_or((name.clone(), state.labels));
        let id = context.env.rand.id25().chars().take(RetiredVolume::ID_CHARS).collect();
        let entry = RetiredVolume { id, volume, retired_at: now(context), labels, facts };
        match engine.retire(name, &entry).await {
            Ok(false) => {}
            Ok(true) => {
                context.keepers.keep_retired(true).await;
                tracing::info!(volume = %name, "deleted a volume; to bring it back, run `swarmlite volume undelete {}`", entry.name());
            }
            // A full disk has no room for an entry, and the entry would be freed at once.
            Err(error) if !error.retryable && is_low(context).await => {
                tracing::warn!(volume = %name, "deleted a volume for good, because the disk is low: {error}");
            }
            Err(error) => return Err(cannot_keep(name, error)),
        }
    }
    engine.volume_remove(name).await
}

fn cannot_keep(name: &VolumeName, error: VolumeFailure) -> VolumeFailure {
    let message = format!(
        "cannot keep the data of volume {name}, so it was not deleted: {error}; to delete it for good, run `docker volume \
         rm {name}` through the node's Swarmlite socket"
    );
    VolumeFailure { message, ..error }
}

/// Returns the retired data, oldest first.
pub(crate) async fn list(context: &AgentContext) -> Result<Vec<RetiredVolume>, VolumeFailure> {
    let mut all = context.engine.retired().await?;
    all.sort_by_key(|entry| entry.retired_at);
    Ok(all)
}

/// Brings retired data back as the replaced copy `copy` of `volume`.
pub(crate) async fn undelete(
    context: &AgentContext,
    id: &str,
    volume: &VolumeName,
    copy: &VolumeName,
) -> Result<(), VolumeFailure> {
    let engine = &*context.engine;
    let entry = engine.retired().await?.into_iter().find(|entry| entry.id == id);
    let is_gone = || VolumeFailure::permanent(format!("the deleted data of volume {volume} has been freed"));
    engine.volume_create(copy, &staging_labels(volume, &entry.ok_or_else(is_gone)?.labels)).await?;
    context.keepers.lease(copy).await;
    engine.unretire(id, copy).await
}

/// Frees the data that has expired, and more if the disk is low. Never returns.
pub(crate) async fn collect(context: Arc<AgentContext>) {
    let mut expired_at: Option<Instant> = None;
    loop {
        sleep(SPACE_INTERVAL).await;
        if expired_at.is_none_or(|at| at.elapsed() >= EXPIRY_INTERVAL) || is_low(&context).await {
            expired_at = Some(Instant::now());
            if let Err(error) = free(&context).await {
                tracing::warn!("failed to free the data of deleted volumes, will retry: {error}");
            }
        }
    }
}

async fn free(context: &AgentContext) -> Result<(), VolumeFailure> {
    let all = list(context).await?;
    context.keepers.keep_retired(!all.is_empty()).await;
    for entry in all {
        let is_expired = entry.expires_at() <= now(context);
        if !is_expired && !is_low(context).await {
            break;
        }
        context.engine.purge_retired(&entry.id).await?;
        match is_expired {
            true => tracing::info!(volume = %entry.name(), "freed the data of a deleted volume"),
            false => {
                tracing::warn!(volume = %entry.name(), "freed the data of a deleted volume early, because the disk is low")
            }
        }
    }
    Ok(())
}

/// Returns true if the disk of the volumes is low. The engine is asked only if any of its disks is.
async fn is_low(context: &AgentContext) -> bool {
    let Some(disk) = *context.fullest_disk.lock() else { return false };
    let limit = LOW_RESERVES * disk.reserve();
    disk.free_bytes < limit && context.engine.volume_free_space().await.is_ok_and(|free| free.bytes < limit)
}

fn now(context: &AgentContext) -> Timestamp {
    Timestamp::from_unix(context.env.clock.unix_now())
}
