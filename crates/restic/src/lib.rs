//! Backups and restores with the host's `restic` program, version 0.14 or later.
//!
//! **Owns** the layout of the snapshots, restic's command lines and environment, and the translation of its errors. A
//! volume's content is at the root of its snapshot. The snapshot's host name is the ID of the swarm's backup history.
//! Its tags are
//! `swarmlite` and one of `volume=NAME`, `swarm-state` and `swarm-images`.
//!
//! **Must never** put a credential on a command line or a disk, list an incomplete snapshot as restorable, or run
//! restic outside its sandbox.

#![forbid(unsafe_code)]

mod backend;
mod cache;
mod directory;
mod error;
mod expiry;
mod output;
mod probe;
mod process;
mod reserve;
mod sandbox;
mod snapshot;
mod upload;
mod version;

pub use upload::{Survey, Upload};

use backend::MemoryFile;
use compact::Collect;
use error::{Cause, Error};
use model::{BackupInfo, BackupPass, BackupRepository, ClusterId, Timestamp, VolumeFailure, VolumeName};
use process::{Session, Settings};
use snapshot::{APPARENT_BYTES, BYTES, EMPTY, Snapshot, VOLUME};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use version::Version;

/// The name of the file in a snapshot of the swarm's state.
const STATE_FILE: &str = "swarm.bak";
/// The time for which a command waits for another process to release its lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between attempts to take the lock.
const LOCK_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of snapshot IDs on one command line.
const IDS_MAX: usize = 500;

/// Runs restic. Dropping the future of a method stops the program.
#[derive(Debug, Clone)]
pub struct Restic {
    cache_dir: PathBuf,
}

/// The data that a backup contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A volume.
    Volume(VolumeName),
    /// The swarm's state.
    SwarmState,
    /// The pushed images of the backup of the swarm's state that has the same time. The files are named after their
    /// content.
    Images,
}

/// The description of a new backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupOptions {
    /// The data that the backup contains.
    pub subject: Subject,
    /// The swarm that takes the backup.
    pub swarm: ClusterId,
    /// The time that the backup is labeled with.
    pub time: Timestamp,
    /// The kind of backup. A preliminary backup only uploads data for the next one, so [`Restic::list`] omits it.
    pub pass: BackupPass,
    /// Whether to create the repository if it does not exist.
    pub create_repository: bool,
}

/// Returns true if the output of `restic version` names a release that can take backups.
pub fn is_supported_version(output: &str) -> bool {
    Version(output.trim().to_owned()).require_supported().is_ok()
}

// === impl Restic ===

impl Restic {
    /// Returns a runner that keeps restic's cache and temporary files in `cache_dir`, which it creates on first use.
    pub fn new(cache_dir: PathBuf) -> Restic {
        // Make the path absolute, because restic runs in a different working directory.
        Restic { cache_dir: std::path::absolute(&cache_dir).unwrap_or(cache_dir) }
    }

    /// Backs up the content and the metadata of `dir`, and stores the number of bytes processed in `progress`.
    ///
    /// A [`BackupPass::Stopped`] backup fails if anything in `dir` changes meanwhile. The other kinds omit a file that
    /// is removed during the backup. An unreadable file fails any backup. A failed backup is never listed.
    pub async fn backup(
        &self,
        repository: &BackupRepository,
        options: BackupOptions,
        dir: &Path,
        progress: &AtomicU64,
    ) -> Result<BackupInfo, VolumeFailure> {
        let pass = options.pass;
        let mut upload = self.begin_upload(repository, options).await?;
        let survey = upload.survey(dir).await?;
        let saved = upload.save(&survey, progress).await?;
        if pass == BackupPass::Preliminary {
            return Ok(saved);
        }
        if pass == BackupPass::Stopped && !upload.is_unchanged(&survey).await? {
            return Err(Error::new(Cause::Changed, "").into_failure(repository));
        }
        upload.confirm(&saved).await
    }

    /// Backs up `data` as the file `swarm.bak`, in a single pass, and reads the backup to verify it.
    pub async fn backup_bytes(
        &self,
        repository: &BackupRepository,
        options: BackupOptions,
        data: &[u8],
    ) -> Result<BackupInfo, VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            open(&session, &options).await?;
            let tags = [format!("{BYTES}{}", data.len()), format!("{APPARENT_BYTES}{}", data.len())];
            let id = save_file(&session, &options, &tags, STATE_FILE, data).await?;
            read_back(&session, &id).await?;
            saved_backup(&session, &options.subject, &id).await
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    /// Returns the restorable backups of `subject` from all swarms, oldest first. The size of each is the disk space
    /// that a restore on this node needs.
    pub async fn list(
        &self,
        repository: &BackupRepository,
        subject: &Subject,
    ) -> Result<Vec<BackupInfo>, VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            let size = if version(&session).await?.restores_sparse_files() { BYTES } else { APPARENT_BYTES };
            let all = snapshots(&session, subject).await?;
            clean_cache(&session).await;
            let is_on_own_disk = probe::is_on_own_disk(&session).await;
            let complete = all.iter().filter(|snapshot| snapshot.is_complete);
            Ok(complete.map(|snapshot| BackupInfo { is_on_own_disk, ..snapshot.info(size) }).collect())
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    /// Restores a backup into `empty_dir` and writes it to disk. Stores the number of bytes written in `progress`.
    pub async fn restore(
        &self,
        repository: &BackupRepository,
        backup: &BackupInfo,
        empty_dir: &Path,
        progress: &AtomicU64,
    ) -> Result<(), VolumeFailure> {
        let result = async { restore(&self.session(repository)?, &backup.id, empty_dir, progress).await };
        result.await.map_err(|error| {
            // A restore takes no lock, so a concurrent prune can move data that the restore is about to read. The next
            // attempt finds the data in its new location.
            let is_retryable =
                error.cause == Cause::Damaged || error.cause == Cause::Other && error.reports_missing_file;
            let failure = error.into_failure(repository);
            VolumeFailure { retryable: failure.retryable || is_retryable, ..failure }
        })
    }

    /// Restores those of the files `names` that are at the root of a backup into `empty_dir`. A name must not contain
    /// wildcards. After a failure, some files can be complete and others corrupt.
    pub async fn restore_files(
        &self,
        repository: &BackupRepository,
        backup: &BackupInfo,
        names: &[&str],
        empty_dir: &Path,
    ) -> Result<(), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            for names in names.chunks(IDS_MAX) {
                let includes: Vec<String> = names.iter().map(|name| format!("--include=/{name}")).collect();
                let mut args = vec!["restore", "--json", "--no-lock", "--target=."];
                args.extend(includes.iter().map(String::as_str));
                args.extend(["--", backup.id.as_str()]);
                session.run(&args, Settings { dir: Some(empty_dir), ..Settings::default() }).await?;
            }
            Ok(())
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    /// Checks the structure of the repository, and reads one of `parts` parts of its data. `part` counts from 1. The
    /// failure reports damage only if restic has named data that is missing or corrupt.
    pub async fn check(&self, repository: &BackupRepository, part: u8, parts: u8) -> Result<(), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            version(&session).await?.require_supported()?;
            let subset = format!("--read-data-subset={part}/{parts}");
            run_with_lock(&session, &["check", &subset], Settings::default()).await.map(drop)
        };
        result.await.map_err(|mut error: Error| {
            // A check reports missing and truncated files before it reads them. If the download of a data file is the
            // first to fail, its connection broke.
            if error.cause == Cause::Damaged && error.detail.starts_with("Load(<data/") {
                error.cause = Cause::Unreachable;
            }
            // A repository also seems to be missing if its file system is not mounted on this node.
            let repository_damaged = error.cause == Cause::Damaged;
            let mut failure = VolumeFailure { repository_damaged, ..error.into_failure(repository) };
            if repository_damaged {
                failure.message += "; then run `swarmlite backup check`";
            }
            failure
        })
    }

    /// Downloads and decrypts the latest backup of `subject` that `swarm` took, and discards the data.
    pub async fn verify(
        &self,
        repository: &BackupRepository,
        subject: &Subject,
        swarm: &ClusterId,
    ) -> Result<(), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            let all = snapshots(&session, subject).await?;
            let latest = all.iter().rfind(|snapshot| snapshot.is_complete && snapshot.hostname == swarm.as_str());
            read_back(&session, &latest.ok_or_else(|| Error::new(Cause::Damaged, "the backup is missing"))?.id).await
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    fn session(&self, repository: &BackupRepository) -> Result<Session, Error> {
        Session::new(repository, &self.cache_dir)
    }
}

// === impl Subject ===

impl Subject {
    /// Returns the `--tag` option for this subject. `restic backup` sets these tags, and other commands filter by them.
    fn tag_option(&self) -> String {
        match self {
            Subject::Volume(name) => format!("--tag=swarmlite,{VOLUME}{}", snapshot::escape(name.as_str().as_bytes())),
            Subject::SwarmState => "--tag=swarmlite,swarm-state".to_owned(),
            Subject::Images => "--tag=swarmlite,swarm-images".to_owned(),
        }
    }
}

/// Returns the snapshots of the backup's subject. Creates the repository if it is missing and the options allow that.
async fn open(session: &Session, options: &BackupOptions) -> Result<Vec<Snapshot>, Error> {
    version(session).await?.require_supported()?;
    let listed = match snapshots(session, &options.subject).await {
        Err(error) if error.cause == Cause::NoRepository && options.create_repository => {
            session.run(&["init"], Settings::default()).await.map(|_| Vec::new())
        }
        listed => listed,
    }?;
    if let Some(dir) = session.repository_dir() {
        // A backup does not need the reserve, and reports a repository that is full or read-only itself.
        drop(on_directory("reserve space in", dir, reserve::create).await);
    }
    Ok(listed)
}

/// Runs `restic backup` with the arguments `source`, and returns the snapshot's ID, which restic 0.14 abbreviates.
async fn save(
    session: &Session,
    options: &BackupOptions,
    tags: &[String],
    source: &[&str],
    settings: Settings<'_>,
) -> Result<String, Error> {
    #[derive(serde::Deserialize)]
    struct Summary {
        snapshot_id: String,
    }
    let (subject, tags, time) = (options.subject.tag_option(), tags.join(","), snapshot::format_time(options.time));
    let args = ["backup", "--json", "--host", options.swarm.as_str(), "--time", &time, &subject, "--tag", &tags];
    let summary = run_with_lock(session, &[&args, source].concat(), settings).await?;
    let id = serde_json::from_str::<Summary>(&summary).map_err(|error| snapshot::unexpected(&error))?.snapshot_id;
    if id.is_empty() { Err(snapshot::unexpected(&"no snapshot ID")) } else { Ok(id) }
}

/// Saves a snapshot that contains one file.
async fn save_file(
    session: &Session,
    options: &BackupOptions,
    tags: &[String],
    name: &str,
    data: &[u8],
) -> Result<String, Error> {
    let input = MemoryFile::new(data)?;
    let settings = Settings { input: Some(&input), ..Settings::default() };
    save(session, options, tags, &["--stdin", "--stdin-filename", name], settings).await
}

/// Returns all snapshots of a subject, oldest first.
async fn snapshots(session: &Session, subject: &Subject) -> Result<Vec<Snapshot>, Error> {
    let args = ["snapshots", "--json", "--no-lock", &subject.tag_option()];
    Snapshot::parse_list(&session.run(&args, Settings::default()).await?)
}

/// Removes deleted snapshots from the cache, if that is due. After a failure, it stays due for the next operation.
async fn clean_cache(session: &Session) {
    if let Err(error) = try_clean_cache(session).await {
        // The details can quote a key of the repository.
        let directory = session.cache_dir().display();
        tracing::warn!(%directory, cause = ?error.cause, "failed to clean up restic's cache; the next backup tries again");
    }
}

async fn try_clean_cache(session: &Session) -> Result<(), Error> {
    if !on_directory("read", session.cache_dir(), cache::needs_cleanup).await? {
        return Ok(());
    }
    let all = Snapshot::parse_list(&session.run(&["snapshots", "--json", "--no-lock"], Settings::default()).await?)?;
    let existing: BTreeSet<String> = all.into_iter().map(|snapshot| snapshot.id).collect_set();
    on_directory("clean up", session.cache_dir(), move |dir| cache::clean_up(dir, &existing)).await
}

/// Returns the backup that was just saved with this ID. Also checks that the backup is marked as complete, because
/// `restic tag` exits with 0 even if it fails to remove the `PRELIMINARY` tag.
async fn saved_backup(session: &Session, subject: &Subject, id: &str) -> Result<BackupInfo, Error> {
    let saved = snapshots(session, subject).await?.into_iter().find(|s| s.is_complete && s.has_id(id));
    let incomplete = || Error::new(Cause::Other, format!("failed to mark snapshot {id} as complete; try again"));
    Ok(BackupInfo { is_on_own_disk: probe::is_on_own_disk(session).await, ..saved.ok_or_else(incomplete)?.info(BYTES) })
}

/// Restores without a lock, so that it works on a full or read-only repository and does not block backups.
async fn restore(session: &Session, id: &str, dir: &Path, progress: &AtomicU64) -> Result<(), Error> {
    let mut snapshot = None;
    // Try a lookup by ID first, because it is fast. Listing all snapshots is necessary in two cases: if only a separate
    // snapshot marks the backup as complete (see `CONFIRMS`), or if a change of tags has given the backup a new ID.
    for filter in [["--", id], ["--tag", "swarmlite"]] {
        let args = [&["snapshots", "--json", "--no-lock"][..], &filter[..]].concat();
        let listed = Snapshot::parse_list(&session.run(&args, Settings::default()).await?)?;
        snapshot = listed.into_iter().find(|s| s.is_complete && s.has_id(id));
        if snapshot.is_some() {
            break;
        }
    }
    let snapshot = snapshot.ok_or_else(|| {
        let detail = format!("backup {id:?} was not found; choose one from `swarmlite volume backups`");
        Error::outside_restic(Cause::Other, detail)
    })?;
    if !snapshot.has(EMPTY) {
        let mut args = vec!["restore", "--json", "--no-lock", "--target=.", snapshot.id.as_str()];
        args.extend(version(session).await?.restores_sparse_files().then_some("--sparse"));
        session.run(&args, Settings { dir: Some(dir), progress: Some(progress), ..Settings::default() }).await?;
    }
    progress.fetch_max(snapshot.number(BYTES).unwrap_or(0), Ordering::Relaxed);
    clean_cache(session).await;
    let root = snapshot.root();
    on_directory("restore the metadata of", dir, move |dir| {
        root.map_or(Ok(()), |root| root.apply(dir))?;
        directory::sync(dir)
    })
    .await
}

async fn version(session: &Session) -> Result<Version, Error> {
    session.run(&["version"], Settings::default()).await.map(Version)
}

/// Reads a whole snapshot from the repository itself. The cache could hide a damaged file.
async fn read_back(session: &Session, id: &str) -> Result<(), Error> {
    let settings = Settings { discards_output: true, ..Settings::default() };
    session.run(&["dump", "--no-lock", "--no-cache", "--", id, "/"], settings).await.map(drop)
}

/// Runs a command that locks the repository. If the repository is already locked, removes stale locks and waits for
/// active locks to be released.
async fn run_with_lock(session: &Session, args: &[&str], settings: Settings<'_>) -> Result<String, Error> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match session.run(args, settings).await {
            Err(error) if error.cause == Cause::Locked && Instant::now() < deadline => {
                tokio::time::sleep(LOCK_INTERVAL).await;
                session.run(&["unlock"], Settings::default()).await?;
            }
            result => return result,
        }
    }
}

/// Runs blocking work on a directory in another thread. `verb` describes the work in an error.
async fn on_directory<T: Send + 'static>(
    verb: &str,
    dir: &Path,
    work: impl FnOnce(&Path) -> rustix::io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let (action, dir) = (format!("{verb} {}", dir.display()), dir.to_owned());
    #[expect(clippy::disallowed_methods, reason = "works on a real directory, which the simulation never backs up")]
    let result = tokio::task::spawn_blocking(move || work(&dir)).await;
    result.map_err(|error| Error::local(&action, error))?.map_err(|error| Error::local(&action, error))
}
