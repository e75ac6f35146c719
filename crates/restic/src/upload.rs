//! The steps of a backup of directories. A snapshot becomes restorable only in the last step, so the caller can first find
//! out whether it is consistent.

use crate::directory::{self, Scan};
use crate::error::{Cause, Error};
use crate::process::{Session, Settings};
use crate::sandbox::Place;
use crate::snapshot::{APPARENT_BYTES, BYTES, CONFIRMS, EMPTY, FILES, IMAGES, PRELIMINARY, SYNCED, Snapshot};
use crate::{BackupOptions, Restic, on_directory, open, point, probe, save, save_file, snapshots};
use model::{BackupPoint, BackupRepository, NewPoint, VolumeFailure, VolumeName};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The name of the placeholder file in a snapshot without data.
const EMPTY_FILE: &str = ".swarmlite-empty";
/// The number of seconds by which a file's modification time can be behind the clock.
const FILE_TIME_SLACK_SECONDS: i64 = 2;

/// An unfinished backup.
pub struct Upload {
    repository: BackupRepository,
    session: Session,
    options: BackupOptions,
    parent: Option<Parent>,
    /// Whether the repository has answered, and had the parent.
    is_verified: bool,
}

/// The snapshot whose unchanged files restic does not read again.
#[derive(Debug)]
pub struct Parent {
    id: String,
    /// See [`SYNCED`].
    synced: i64,
}

/// A directory as it was right after its file system had been flushed.
pub struct Survey {
    dir: PathBuf,
    scan: Scan,
    /// See [`SYNCED`].
    synced: i64,
}

/// The failure of [`Upload::save`].
pub struct SaveError {
    /// The failure.
    pub failure: VolumeFailure,
    /// The position of the volume that has an unreadable file, if that is the cause.
    pub volume: Option<usize>,
}

// === impl Restic ===

impl Restic {
    /// Opens the repository for a point. With the `parent` from the last upload of the same volumes, restic need not start
    /// for that, which saves the derivation of the key.
    pub async fn begin_upload(
        &self,
        repository: &BackupRepository,
        new: &NewPoint,
        parent: Option<Parent>,
    ) -> Result<Upload, VolumeFailure> {
        let options =
            BackupOptions { swarm: new.swarm.clone(), time: new.time, create_repository: new.create_repository };
        if parent.is_some() && !new.create_repository {
            let session = self.session(repository).map_err(|error| error.into_failure(repository))?;
            crate::reserve_space(&session).await;
            return Ok(Upload { repository: repository.clone(), session, options, parent, is_verified: false });
        }
        let shared = |snapshot: &Snapshot| match snapshot.has(crate::snapshot::POINT) {
            true => snapshot.point(true).volumes.keys().filter(|name| new.volumes.contains_key(*name)).count(),
            false => 0,
        };
        self.open_upload(repository, options, shared).await
    }

    /// The parent is the swarm's newest snapshot with the highest `similarity` above 0.
    pub(crate) async fn open_upload(
        &self,
        repository: &BackupRepository,
        options: BackupOptions,
        similarity: impl Fn(&Snapshot) -> usize,
    ) -> Result<Upload, VolumeFailure> {
        let failed = |error: Error| error.into_failure(repository);
        let session = self.session(repository).map_err(failed)?;
        // Choose the parent explicitly. restic would choose by path, which is the same for all points.
        let earlier = open(&session, &options).await.map_err(failed)?;
        let own = earlier.iter().filter(|found| found.hostname == options.swarm.as_str() && !found.has(EMPTY));
        let parent =
            own.map(|found| (similarity(found), found)).filter(|(rank, _)| *rank > 0).max_by_key(|(rank, _)| *rank);
        let parent =
            parent.map(|(_, found)| Parent { synced: found.number(SYNCED).unwrap_or(0), id: found.id.clone() });
        Ok(Upload { repository: repository.clone(), session, options, parent, is_verified: true })
    }
}

// === impl Upload ===

impl Upload {
    /// Examines a directory, and ensures that [`Upload::save`] skips none of its changed files.
    pub async fn survey(&self, dir: &Path) -> Result<Survey, VolumeFailure> {
        let since = self.parent.as_ref().map(|parent| parent.synced.saturating_sub(FILE_TIME_SLACK_SECONDS));
        self.scan(dir, move |dir| directory::sync(dir).map(|()| since)).await
    }

    /// Examines a directory that nothing writes to, and whose files restic has not seen yet.
    pub async fn survey_copy(&self, dir: &Path) -> Result<Survey, VolumeFailure> {
        self.scan(dir, |_| Ok(None)).await
    }

    /// `begin` returns the argument `since` of [`directory::prepare`].
    async fn scan(
        &self,
        dir: &Path,
        begin: impl FnOnce(&Path) -> rustix::io::Result<Option<i64>> + Send + 'static,
    ) -> Result<Survey, VolumeFailure> {
        #[expect(clippy::disallowed_methods, reason = "compared with file times, which come from the real clock")]
        let synced = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
        let caller = Arc::new(());
        let weak = Arc::downgrade(&caller);
        let read = on_directory("read", dir, move |dir| {
            Ok(Survey { dir: dir.to_owned(), scan: directory::prepare(dir, begin(dir)?, &weak)?, synced })
        });
        read.await.map_err(|error| self.failure(error))
    }

    /// Saves the directories of volumes in a snapshot that is not restorable yet, and returns its ID. Stores the number
    /// of bytes processed in `progress`.
    pub async fn save(
        &mut self,
        new: &NewPoint,
        volumes: &[(&VolumeName, &Survey)],
        progress: &AtomicU64,
    ) -> Result<String, SaveError> {
        self.options.time = new.time;
        let synced = volumes.iter().map(|(_, survey)| survey.synced).min().unwrap_or(0);
        let scans = Vec::from_iter(volumes.iter().map(|(name, survey)| (*name, &survey.scan)));
        let mut tags = point::tags(&new.label, &scans, new.is_hidden_from_older);
        // restic saves a snapshot even if it cannot read some files. Every snapshot therefore starts with the
        // `PRELIMINARY` tag, which prevents a restore until the snapshot is known to be complete.
        tags.extend([format!("{SYNCED}{synced}"), PRELIMINARY.to_owned()]);
        let place =
            |(name, survey): &(&VolumeName, &Survey)| Place { inside: point::place_of(name), dir: survey.dir.clone() };
        let dirs = Vec::from_iter(volumes.iter().map(place));
        let parent = self.parent_option(volumes.iter().any(|(_, survey)| survey.scan.is_partial));
        let settings = Settings { dirs: &dirs, progress: Some(progress), ..Settings::default() };
        let exclude = format!("--exclude=*{}*", model::RESTORE_DIR_PREFIX);
        match save(&self.session, &self.options, &tags, &[&parent, &exclude, "."], settings).await {
            Ok(id) => {
                (self.parent, self.is_verified) = (Some(Parent { id: id.clone(), synced }), true);
                Ok(id)
            }
            Err(error) => {
                // The parent may have been deleted. The next attempt looks for one.
                let may_lack_parent = !self.is_verified && error.place.is_none();
                let (volume, failure) = (error.place, self.failure(error));
                Err(SaveError {
                    volume,
                    failure: VolumeFailure {
                        retryable: failure.retryable || may_lack_parent,
                        repository_damaged: failure.repository_damaged && !may_lack_parent,
                        ..failure
                    },
                })
            }
        }
    }

    pub(crate) async fn save_images(&self, Survey { dir, scan, .. }: &Survey) -> Result<String, VolumeFailure> {
        let mut tags = vec![IMAGES.to_owned(), PRELIMINARY.to_owned(), format!("{FILES}{}", scan.files)];
        tags.extend([format!("{BYTES}{}", scan.bytes), format!("{APPARENT_BYTES}{}", scan.apparent_bytes)]);
        let settings = Settings { dirs: &[Place::root(dir)], ..Settings::default() };
        // The files are new hard links for each backup, which changes their change times but not their content.
        let source = [&self.parent_option(scan.is_partial), "--ignore-ctime", "."];
        let saved = match save(&self.session, &self.options, &tags, &source, settings).await {
            Err(error) if error.cause == Cause::Empty => {
                tags.push(EMPTY.to_owned());
                save_file(&self.session, &self.options, &tags, EMPTY_FILE, b"The swarm had no pushed images.\n").await
            }
            saved => saved,
        };
        saved.map_err(|error| self.failure(error))
    }

    fn parent_option(&self, must_read_all: bool) -> String {
        let parent = self.parent.as_ref().filter(|_| !must_read_all);
        parent.map_or("--force".to_owned(), |parent| format!("--parent={}", parent.id))
    }

    /// Returns true if the names, sizes and change times in the directory are the same as at the survey.
    pub async fn is_unchanged(&self, survey: &Survey) -> Result<bool, VolumeFailure> {
        Ok(self.survey_copy(&survey.dir).await?.scan.version == survey.scan.version)
    }

    /// Makes a result of [`Upload::save`] restorable.
    pub async fn confirm(&self, id: &str) -> Result<BackupPoint, VolumeFailure> {
        let session = &self.session;
        let result = async {
            match session.run(&["tag", "--remove", PRELIMINARY, "--", id], Settings::default()).await {
                // `restic tag` needs an exclusive lock, so even a reader's lock or a stale lock blocks it. Do not wait,
                // because the service's tasks may be stopped for this backup. Instead, save a placeholder snapshot whose
                // `CONFIRMS` tag marks the backup as complete. The cleanup removes the `PRELIMINARY` tag later.
                Err(error) if error.cause == Cause::Locked => {
                    let tags = [format!("{CONFIRMS}{id}"), PRELIMINARY.to_owned(), EMPTY.to_owned()];
                    let note = format!("This snapshot only marks snapshot {id} as a complete backup.\n");
                    save_file(session, &self.options, &tags, EMPTY_FILE, note.as_bytes()).await?
                }
                tagged => tagged?,
            };
            // `restic tag` exits with 0 even if it fails.
            let saved = snapshots(session).await?.into_iter().find(|own| own.is_complete && own.has_id(id));
            let incomplete =
                || Error::new(Cause::Other, format!("failed to mark snapshot {id} as complete; try again"));
            let mut point = saved.ok_or_else(incomplete)?.point(true);
            point.info.is_on_own_disk = probe::is_on_own_disk(session).await;
            Ok(point)
        };
        result.await.map_err(|error| self.failure(error))
    }

    /// Returns the parent for the next upload, given the result of [`Upload::confirm`].
    pub fn next_parent(&self, point: &BackupPoint) -> Option<Parent> {
        Some(Parent { id: point.info.id.clone(), synced: self.parent.as_ref()?.synced })
    }

    fn failure(&self, error: Error) -> VolumeFailure {
        error.into_failure(&self.repository)
    }
}

// === impl Survey ===

impl Survey {
    /// Returns the size of the files without their holes.
    pub fn bytes(&self) -> u64 {
        self.scan.bytes
    }

    /// Returns the number of files, directories and links.
    pub fn files(&self) -> u64 {
        self.scan.files
    }

    /// Returns for how long nothing in the directory is known to have changed before the flush.
    pub fn idle_time(&self) -> Duration {
        let seconds = u64::try_from(self.synced.saturating_sub(self.scan.changed_at)).unwrap_or(0);
        Duration::from_secs(if self.scan.is_partial { 0 } else { seconds })
    }
}
