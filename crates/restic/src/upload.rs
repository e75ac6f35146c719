//! The steps of a directory's backup. A snapshot becomes restorable only in the last step, so the caller can first find
//! out whether it is consistent.

use crate::directory::{self, Root, Scan};
use crate::error::{Cause, Error};
use crate::process::{Session, Settings};
use crate::snapshot::{self, APPARENT_BYTES, BYTES, CONFIRMS, EMPTY, FILES, PRELIMINARY, SYNCED};
use crate::{BackupOptions, Restic, Subject, on_directory, open, save, save_file, saved_backup};
use model::{BackupInfo, BackupRepository, VolumeFailure};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The name of the placeholder file in a snapshot without data.
const EMPTY_FILE: &str = ".swarmlite-empty";
/// The maximum size of the tags that describe a volume's root directory.
const ROOT_TAGS_BYTES_MAX: usize = 64 << 10;
/// The number of seconds by which a file's modification time can be behind the clock.
const FILE_TIME_SLACK_SECONDS: i64 = 2;

/// An unfinished backup in a repository that has answered.
pub struct Upload {
    repository: BackupRepository,
    session: Session,
    options: BackupOptions,
    parent: Option<Parent>,
}

/// The snapshot whose unchanged files restic does not read again.
struct Parent {
    id: String,
    /// See [`SYNCED`].
    synced: i64,
}

/// A directory as it was right after its file system had been flushed.
pub struct Survey {
    dir: PathBuf,
    root: Root,
    scan: Scan,
    /// See [`SYNCED`].
    synced: i64,
}

// === impl Restic ===

impl Restic {
    /// Opens the repository for a backup in steps. They ignore [`BackupOptions::pass`].
    pub async fn begin_upload(
        &self,
        repository: &BackupRepository,
        options: BackupOptions,
    ) -> Result<Upload, VolumeFailure> {
        let failed = |error: Error| error.into_failure(repository);
        let session = self.session(repository).map_err(failed)?;
        // Choose the parent explicitly. restic would choose by path, and the path changes when a volume moves.
        let earlier = open(&session, &options).await.map_err(failed)?;
        let parent = earlier.into_iter().rfind(|found| found.hostname == options.swarm.as_str() && !found.has(EMPTY));
        let parent = parent.map(|found| Parent { synced: found.number(SYNCED).unwrap_or(0), id: found.id });
        Ok(Upload { repository: repository.clone(), session, options, parent })
    }
}

// === impl Upload ===

impl Upload {
    /// Changes the time that later snapshots are labeled with.
    pub fn set_time(&mut self, time: model::Timestamp) {
        self.options.time = time;
    }

    /// Examines a directory, and ensures that [`Upload::save`] skips none of its changed files.
    pub async fn survey(&self, dir: &Path) -> Result<Survey, VolumeFailure> {
        let since = self.parent.as_ref().map(|parent| parent.synced.saturating_sub(FILE_TIME_SLACK_SECONDS));
        #[expect(clippy::disallowed_methods, reason = "compared with file times, which come from the real clock")]
        let synced = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
        let caller = Arc::new(());
        let weak = Arc::downgrade(&caller);
        let read = on_directory("read", dir, move |dir| {
            directory::sync(dir)?;
            let (root, scan) = (Root::read(dir)?, directory::prepare(dir, since, &weak)?);
            Ok(Survey { dir: dir.to_owned(), root, scan, synced })
        });
        read.await.map_err(|error| self.failure(error))
    }

    /// Saves the directory in a snapshot that is not restorable yet. Stores the number of bytes processed in `progress`.
    pub async fn save(&mut self, survey: &Survey, progress: &AtomicU64) -> Result<BackupInfo, VolumeFailure> {
        let id = self.save_snapshot(survey, progress).await.map_err(|error| self.failure(error))?;
        let (time, swarm) = (self.options.time, self.options.swarm.as_str().into());
        Ok(BackupInfo { id, time, swarm, bytes: Some(survey.bytes()), files: survey.files(), is_on_own_disk: false })
    }

    async fn save_snapshot(&mut self, survey: &Survey, progress: &AtomicU64) -> Result<String, Error> {
        let Survey { dir, root, scan, synced } = survey;
        let mut tags = snapshot::root_tags(root);
        if tags.iter().map(String::len).sum::<usize>() > ROOT_TAGS_BYTES_MAX {
            let detail = format!("the extended attributes of {} are too large; reduce them to 20 KiB", dir.display());
            return Err(Error::outside_restic(Cause::Other, detail));
        }
        tags.extend([format!("{BYTES}{}", scan.bytes), format!("{APPARENT_BYTES}{}", scan.apparent_bytes)]);
        // restic saves a snapshot even if it cannot read some files. Every snapshot therefore starts with the
        // `PRELIMINARY` tag, which prevents a restore until the snapshot is known to be complete.
        tags.extend([format!("{FILES}{}", scan.files), format!("{SYNCED}{synced}"), PRELIMINARY.to_owned()]);

        let parent = self.parent.as_ref().filter(|_| !scan.is_partial);
        let parent = parent.map_or("--force".to_owned(), |parent| format!("--parent={}", parent.id));
        let settings = Settings { dir: Some(dir), progress: Some(progress), ..Settings::default() };
        let mut source = vec![parent.as_str(), "."];
        // The files of images are new hard links for each backup, which changes their change times but not their content.
        source.extend((self.options.subject == Subject::Images).then_some("--ignore-ctime"));
        match save(&self.session, &self.options, &tags, &source, settings).await {
            Ok(id) => {
                self.parent = Some(Parent { id: id.clone(), synced: *synced });
                Ok(id)
            }
            Err(error) if error.cause == Cause::Empty => {
                tags.push(EMPTY.to_owned());
                save_file(&self.session, &self.options, &tags, EMPTY_FILE, b"The volume was empty.\n").await
            }
            Err(error) => Err(error),
        }
    }

    /// Returns true if the names, sizes and change times in the directory are the same as at the survey.
    pub async fn is_unchanged(&self, survey: &Survey) -> Result<bool, VolumeFailure> {
        let caller = Arc::new(());
        let weak = Arc::downgrade(&caller);
        let now = on_directory("read", &survey.dir, move |dir| directory::prepare(dir, None, &weak)).await;
        Ok(now.map_err(|error| self.failure(error))?.version == survey.scan.version)
    }

    /// Makes a result of [`Upload::save`] restorable.
    pub async fn confirm(&self, saved: &BackupInfo) -> Result<BackupInfo, VolumeFailure> {
        let (session, id) = (&self.session, saved.id.as_str());
        let result = async {
            match session.run(&["tag", "--remove", PRELIMINARY, "--", id], Settings::default()).await {
                // `restic tag` needs an exclusive lock, so even a reader's lock or a stale lock blocks it. Do not wait,
                // because the service's tasks may be stopped for this backup. Instead, save a placeholder snapshot whose
                // `CONFIRMS` tag marks the backup as complete. `expire` removes the `PRELIMINARY` tag later.
                Err(error) if error.cause == Cause::Locked => {
                    let tags = [format!("{CONFIRMS}{id}"), PRELIMINARY.to_owned(), EMPTY.to_owned()];
                    let note = format!("This snapshot only marks snapshot {id} as a complete backup.\n");
                    save_file(session, &self.options, &tags, EMPTY_FILE, note.as_bytes()).await?
                }
                tagged => tagged?,
            };
            saved_backup(session, &self.options.subject, id).await
        };
        result.await.map_err(|error| self.failure(error))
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
