//! Deletes the backups that are no longer needed, and the data that only they use.

use crate::error::{Cause, Error};
use crate::process::{Session, Settings};
use crate::snapshot::{self, PRELIMINARY, Snapshot};
use crate::{IDS_MAX, Restic, Subject, clean_cache, on_directory, reserve, run_with_lock, snapshots};
use compact::Collect;
use model::{BackupRepository, BackupRetention, ClusterId, Timestamp, VolumeFailure};
use std::collections::BTreeSet;
use std::time::Duration;

/// The idle timeout for deletions. It is long, because a deletion transfers almost no data even while it makes
/// progress.
const DELETE_IDLE_TIMEOUT: Duration = Duration::from_mins(10);

impl Restic {
    /// Applies `retention` to the backups of `subject` that `swarm` took. Preliminary backups are always deleted.
    /// Afterward, this deletes the data that no backup uses, including partial uploads. Fails without applying
    /// `retention` if a file that any backup needs is missing from the repository or has the wrong size.
    ///
    /// The backups with a time in `spared` stay, and so do the backups of [`Subject::SwarmState`] that accompany a
    /// volume's backup. Backups of [`Subject::Images`] expire together with those of the state.
    pub async fn expire(
        &self,
        repository: &BackupRepository,
        subject: &Subject,
        swarm: &ClusterId,
        retention: BackupRetention,
        spared: &[Timestamp],
    ) -> Result<(), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            match (expire(&session, subject, swarm, retention, spared).await, session.repository_dir()) {
                (Err(error), Some(dir)) if error.cause == Cause::RepositoryFull => {
                    on_directory("free the reserved space in", dir, reserve::release).await?;
                    expire(&session, subject, swarm, retention, spared).await
                }
                (result, _) => result,
            }
        };
        result.await.map_err(|error| error.into_failure(repository))
    }
}

/// Returns the snapshots of a subject that `swarm` took, oldest first.
async fn own_snapshots(session: &Session, subject: &Subject, swarm: &ClusterId) -> Result<Vec<Snapshot>, Error> {
    let mut all = snapshots(session, subject).await?;
    all.retain(|snapshot| snapshot.hostname == swarm.as_str());
    Ok(all)
}

/// Completes or deletes the preliminary snapshots of a subject that `swarm` took, and returns the remaining snapshots.
async fn resolve_preliminary(
    session: &Session,
    subject: &Subject,
    swarm: &ClusterId,
    settings: Settings<'_>,
) -> Result<Vec<Snapshot>, Error> {
    let mut all = own_snapshots(session, subject, swarm).await?;

    // The first pass removes the `PRELIMINARY` tag from the snapshots that a placeholder confirms as complete (see
    // `CONFIRMS`). The second pass deletes all snapshots that still have the tag, which include the placeholders. Both
    // passes must precede the retention policy, which could otherwise keep a preliminary snapshot instead of a complete
    // one.
    for is_complete in [true, false] {
        let command: &[&str] = if is_complete { &["tag", "--remove", PRELIMINARY, "--"] } else { &["forget", "--"] };
        let is_pending = |snapshot: &Snapshot| snapshot.has(PRELIMINARY) && snapshot.is_complete == is_complete;
        let pending: Vec<&str> = all.iter().filter(|s| is_pending(s)).map(|s| s.id.as_str()).collect();
        if pending.is_empty() {
            continue;
        }
        for ids in pending.chunks(IDS_MAX) {
            run_with_lock(session, &[command, ids].concat(), settings).await?;
        }
        // Verify the result, because `restic tag` and `restic forget` can fail for a snapshot and still exit with 0.
        all = own_snapshots(session, subject, swarm).await?;
        if all.iter().any(is_pending) {
            let detail = "failed to clean up temporary snapshots; check that the repository allows deleting files";
            return Err(Error::new(Cause::Other, detail));
        }
    }

    Ok(all)
}

/// Deletes the backups of images that no backup of the state needs. Each of those needs the newest backup of images
/// that is not later than itself. That is an earlier one if its own images could not be uploaded.
async fn expire_images(session: &Session, swarm: &ClusterId, settings: Settings<'_>) -> Result<(), Error> {
    let images = resolve_preliminary(session, &Subject::Images, swarm, settings).await?;
    if images.len() <= 1 {
        return Ok(());
    }
    let states = own_snapshots(session, &Subject::SwarmState, swarm).await?;
    let times: BTreeSet<Timestamp> = states.iter().map(Snapshot::time).collect_set();
    let is_needed = |pair: &[Snapshot]| times.range(pair[0].time()..).next().is_some_and(|at| *at < pair[1].time());
    let unneeded: Vec<&str> =
        images.windows(2).filter(|pair| !is_needed(pair)).map(|pair| pair[0].id.as_str()).collect();
    forget(session, &unneeded, settings).await
}

async fn forget(session: &Session, ids: &[&str], settings: Settings<'_>) -> Result<(), Error> {
    for ids in ids.chunks(IDS_MAX) {
        run_with_lock(session, &[&["forget", "--"], ids].concat(), settings).await?;
    }
    Ok(())
}

/// Returns the snapshots that `retention` does not keep.
async fn expired(
    session: &Session,
    subject: &Subject,
    swarm: &ClusterId,
    retention: BackupRetention,
) -> Result<Vec<Snapshot>, Error> {
    #[derive(serde::Deserialize)]
    struct Group {
        remove: Option<Vec<Snapshot>>,
    }
    let BackupRetention { last, hourly, daily, weekly, monthly, yearly } = retention;
    let periods = [
        ("last", last),
        ("hourly", hourly),
        ("daily", daily),
        ("weekly", weekly),
        ("monthly", monthly),
        ("yearly", yearly),
    ];
    let keep = periods.map(|(period, count)| format!("--keep-{period}={count}"));
    let tags = subject.tag_option();
    let mut args = vec!["forget", "--dry-run", "--json", "--group-by=host", "--host", swarm.as_str(), &tags];
    args.extend(keep.iter().map(String::as_str));
    let output = run_with_lock(session, &args, Settings::default()).await?;
    let groups: Vec<Group> = serde_json::from_str(&output).map_err(|error| snapshot::unexpected(&error))?;
    Ok(groups.into_iter().filter_map(|group| group.remove).flatten().collect())
}

/// Returns the times of those `states` that have the secrets and configs for a volume's backup: the first one after it.
async fn accompanying(session: &Session, swarm: &ClusterId, states: &[Snapshot]) -> Result<Vec<Timestamp>, Error> {
    let args = ["snapshots", "--json", "--no-lock", "--tag=swarmlite", "--host", swarm.as_str()];
    let all = Snapshot::parse_list(&session.run(&args, Settings::default()).await?)?;
    let times: BTreeSet<Timestamp> = states.iter().map(Snapshot::time).collect_set();
    let of_volumes = all.iter().filter(|snapshot| snapshot.is_complete && snapshot.is_of_volume());
    Ok(of_volumes.filter_map(|backup| times.range(backup.time()..).next().copied()).collect())
}

async fn expire(
    session: &Session,
    subject: &Subject,
    swarm: &ClusterId,
    retention: BackupRetention,
    spared: &[Timestamp],
) -> Result<(), Error> {
    let settings = Settings { idle_timeout: Some(DELETE_IDLE_TIMEOUT), ..Settings::default() };
    clean_cache(session).await;
    let all = resolve_preliminary(session, subject, swarm, settings).await?;

    // Skip `forget` if there is only one snapshot, because every policy keeps the latest.
    if retention != BackupRetention::default() && all.len() > 1 {
        // If the latest backup has lost data, an earlier one may be the only one that can be restored.
        run_with_lock(session, &["prune", "--dry-run"], settings).await?;
        let mut spared: BTreeSet<Timestamp> = spared.iter().copied().collect_set();
        if *subject == Subject::SwarmState {
            spared.extend(accompanying(session, swarm, &all).await?);
        }
        let mut expired = expired(session, subject, swarm, retention).await?;
        expired.retain(|snapshot| !spared.contains(&snapshot.time()));
        forget(session, &Vec::from_iter(expired.iter().map(|snapshot| snapshot.id.as_str())), settings).await?;
    }
    if *subject == Subject::SwarmState {
        expire_images(session, swarm, settings).await?;
    }
    // Prune even if no snapshot was deleted, because an upload or an earlier prune may have been interrupted.
    match run_with_lock(session, &["prune", "--cleanup-cache"], settings).await {
        // `prune` repacks files that are only partly used. This needs free space, because it writes the new files
        // before it deletes the old ones. Retry without repacking.
        Err(error) if error.cause == Cause::RepositoryFull => {
            run_with_lock(session, &["prune", "--max-repack-size=0"], settings).await.map(drop)
        }
        pruned => pruned.map(drop),
    }
}
