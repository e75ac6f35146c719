//! Finds and downloads a swarm's state for a host that is in no swarm yet. Neither takes a lock, so the repository stays
//! unchanged.

use super::{BYTES, Snapshot};
use crate::error::{Cause, Error};
use crate::process::Settings;
use crate::{Restic, STATE_FILE, Subject, version};
use model::{BackupInfo, BackupRepository, VolumeFailure};
use std::path::{Path, PathBuf};

impl Restic {
    /// Returns the restorable backups of all subjects and swarms, oldest first.
    pub async fn list_all(&self, repository: &BackupRepository) -> Result<Vec<(Subject, BackupInfo)>, VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            version(&session).await?.require_supported()?;
            let complete = crate::snapshots(&session).await?.into_iter().filter(|snapshot| snapshot.is_complete);
            Ok(complete.flat_map(|snapshot| contents(&snapshot)).collect())
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    /// Downloads a backup of the swarm's state into `empty_dir`, and returns the path of its file. The failure reports
    /// damage if the backup's data is missing or corrupt.
    pub async fn download_state(
        &self,
        repository: &BackupRepository,
        backup: &BackupInfo,
        empty_dir: &Path,
    ) -> Result<PathBuf, VolumeFailure> {
        let include = format!("--include=/{STATE_FILE}");
        let args = ["restore", "--json", "--no-lock", "--target=.", &include, "--", &backup.id];
        let settings = Settings { dirs: &[crate::sandbox::Place::root(empty_dir)], ..Settings::default() };
        let result = async { self.session(repository)?.run(&args, settings).await };
        result.await.map(|_| empty_dir.join(STATE_FILE)).map_err(|error| {
            let repository_damaged = error.cause == Cause::Damaged || error.reports_missing_file;
            VolumeFailure { repository_damaged, ..error.into_failure(repository) }
        })
    }
}

fn contents(snapshot: &Snapshot) -> Vec<(Subject, BackupInfo)> {
    let point = snapshot.point(true);
    let volumes = point.volumes.keys().filter_map(|name| Some((Subject::Volume(name.clone()), point.backup_of(name)?)));
    let others = [(super::STATE, Subject::SwarmState), (super::IMAGES, Subject::Images)];
    let others = others.into_iter().filter(|(tag, _)| snapshot.has(tag));
    volumes.chain(others.map(|(_, subject)| (subject, snapshot.info(BYTES)))).collect()
}
