//! Deletes the backups that are no longer needed, and the data that only they use.

use crate::error::{Cause, Error};
use crate::process::{Session, Settings};
use crate::snapshot::{BYTES, IMAGES, PRELIMINARY, STATE, Snapshot};
use crate::{IDS_MAX, Restic, clean_cache, on_directory, reserve, run_with_lock, snapshots};
use model::{BackupRepository, BackupRetention, ClusterId, Expiry, Timestamp, VolumeFailure};
use std::collections::BTreeSet;
use std::time::Duration;

/// The idle timeout for deletions. It is long, because a deletion transfers almost no data even while it makes
/// progress.
const DELETE_IDLE_TIMEOUT: Duration = Duration::from_mins(10);

/// Returns the snapshots to delete, given the complete ones of a swarm.
type Selection<'a> = &'a (dyn Fn(&[Snapshot]) -> Vec<String> + Sync);

/// The work of a cleanup in addition to the deletion of snapshots.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Forget,
    /// It also looks for missing files, because a new point relies on the data of earlier ones without reading it.
    Examine,
    /// It also frees the space of unused data, which finds missing files too.
    Prune,
}

impl Restic {
    /// Deletes the expired points. Fails without that if a file that any backup needs is missing from the repository or
    /// has the wrong size.
    pub async fn expire(&self, expiry: &Expiry) -> Result<(), VolumeFailure> {
        if let Some(id) = &expiry.verify {
            self.verify(&expiry.repository, id).await?;
        }
        let select = |all: &[Snapshot]| ids(all.iter().filter(|own| expiry.expired.iter().any(|id| own.has_id(id))));
        self.clean_up(
            &expiry.repository,
            &expiry.swarm,
            &select,
            if expiry.prune { Depth::Prune } else { Depth::Examine },
        )
        .await
    }

    /// Like [`Restic::expire`], for the backups of the state that neither `retention` nor a point needs. The backups of
    /// images expire together with those of the state.
    pub async fn expire_states(
        &self,
        repository: &BackupRepository,
        swarm: &ClusterId,
        retention: BackupRetention,
        prune: bool,
        now: Timestamp,
    ) -> Result<(), VolumeFailure> {
        self.clean_up(
            repository,
            swarm,
            &|all| expired_states(all, retention, now),
            if prune { Depth::Prune } else { Depth::Forget },
        )
        .await
    }

    async fn clean_up(
        &self,
        repository: &BackupRepository,
        swarm: &ClusterId,
        select: Selection<'_>,
        depth: Depth,
    ) -> Result<(), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            match (clean_up(&session, swarm, select, depth).await, session.repository_dir()) {
                (Err(error), Some(dir)) if error.cause == Cause::RepositoryFull => {
                    on_directory("free the reserved space in", dir, reserve::release).await?;
                    clean_up(&session, swarm, select, Depth::Prune).await
                }
                (result, _) => result,
            }
        };
        result.await.map_err(|error| error.into_failure(repository))
    }
}

fn ids<'a>(snapshots: impl Iterator<Item = &'a Snapshot>) -> Vec<String> {
    snapshots.map(|snapshot| snapshot.id.clone()).collect()
}

fn expired_states(all: &[Snapshot], retention: BackupRetention, now: Timestamp) -> Vec<String> {
    let states = || all.iter().filter(|snapshot| snapshot.has(STATE));
    // The retention policy would keep such a backup instead of the newer ones.
    if let Some(state) = states().find(|state| state.info(BYTES).is_dated_after(now)) {
        tracing::warn!(
            "backup {} of the swarm's state is dated in the future, so old backups are kept; correct the managers' clocks, \
             or, if they are correct now, remove that backup with `restic forget`",
            state.id
        );
        return Vec::new();
    }
    let times: BTreeSet<Timestamp> = states().map(Snapshot::time).collect();
    let mut kept = retention.kept(&times);
    // The state with the secrets for a point is saved at its start. Releases up to 0.6.0 saved it afterward.
    for backup in all.iter().filter(|snapshot| snapshot.has_volumes()) {
        let time = backup.time();
        kept.extend(if backup.has(crate::snapshot::POINT) {
            times.range(..=time).next_back()
        } else {
            times.range(time..).next()
        });
    }
    // A state needs the newest backup of images that is not later than itself. That is an earlier one if its own images
    // could not be uploaded.
    let images = Vec::from_iter(all.iter().filter(|snapshot| snapshot.has(IMAGES)));
    let is_needed = |pair: &[&Snapshot]| kept.range(pair[0].time()..).next().is_some_and(|at| *at < pair[1].time());
    let unneeded = images.windows(2).filter(|pair| !is_needed(pair)).map(|pair| pair[0]);
    ids(states().filter(|state| !kept.contains(&state.time())).chain(unneeded))
}

/// Returns the snapshots that `swarm` took, oldest first.
async fn own_snapshots(session: &Session, swarm: &ClusterId) -> Result<Vec<Snapshot>, Error> {
    let mut all = snapshots(session).await?;
    all.retain(|snapshot| snapshot.hostname == swarm.as_str());
    Ok(all)
}

/// Completes or deletes the preliminary snapshots that `swarm` took, and returns its remaining snapshots.
async fn resolve_preliminary(
    session: &Session,
    swarm: &ClusterId,
    settings: Settings<'_>,
) -> Result<Vec<Snapshot>, Error> {
    let mut all = own_snapshots(session, swarm).await?;
    // The first pass removes the `PRELIMINARY` tag from the snapshots that a placeholder confirms as complete (see
    // `CONFIRMS`). The second pass deletes all snapshots that still have the tag, which include the placeholders.
    for is_complete in [true, false] {
        let command: &[&str] = if is_complete { &["tag", "--remove", PRELIMINARY, "--"] } else { &["forget", "--"] };
        let is_pending = |snapshot: &Snapshot| snapshot.has(PRELIMINARY) && snapshot.is_complete == is_complete;
        let pending = ids(all.iter().filter(|snapshot| is_pending(snapshot)));
        if pending.is_empty() {
            continue;
        }
        run_for_each(session, command, &pending, settings).await?;
        // Verify the result, because `restic tag` and `restic forget` can fail for a snapshot and still exit with 0.
        all = own_snapshots(session, swarm).await?;
        if all.iter().any(is_pending) {
            let detail = "failed to clean up temporary snapshots; check that the repository allows deleting files";
            return Err(Error::new(Cause::Other, detail));
        }
    }
    Ok(all)
}

async fn run_for_each(
    session: &Session,
    command: &[&str],
    ids: &[String],
    settings: Settings<'_>,
) -> Result<(), Error> {
    for ids in ids.chunks(IDS_MAX) {
        let args = Vec::from_iter(command.iter().copied().chain(ids.iter().map(String::as_str)));
        run_with_lock(session, &args, settings).await?;
    }
    Ok(())
}

async fn clean_up(session: &Session, swarm: &ClusterId, select: Selection<'_>, depth: Depth) -> Result<(), Error> {
    let settings = Settings { idle_timeout: Some(DELETE_IDLE_TIMEOUT), ..Settings::default() };
    clean_cache(session).await;
    let expired = select(&resolve_preliminary(session, swarm, settings).await?);
    // If the latest backup has lost data, an earlier one may be the only one that can be restored.
    if !expired.is_empty() || depth == Depth::Examine {
        run_with_lock(session, &["prune", "--dry-run"], settings).await?;
    }
    run_for_each(session, &["forget", "--"], &expired, settings).await?;
    if depth != Depth::Prune {
        return Ok(());
    }
    match run_with_lock(session, &["prune", "--cleanup-cache"], settings).await {
        // `prune` repacks files that are only partly used. This needs free space, because it writes the new files
        // before it deletes the old ones. Retry without repacking.
        Err(error) if error.cause == Cause::RepositoryFull => {
            run_with_lock(session, &["prune", "--max-repack-size=0"], settings).await.map(drop)
        }
        pruned => pruned.map(drop),
    }
}
