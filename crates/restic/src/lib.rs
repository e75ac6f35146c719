//! Backups and restores with the host's `restic` program, version 0.14 or later.
//!
//! **Owns** the layout of the snapshots, restic's command lines and environment, and the translation of its errors. A
//! [point](point) is one snapshot with a directory for each volume. A snapshot's host name is the ID of the swarm's backup
//! history. Its tags are `swarmlite` and one of `point`, `swarm-state` and `swarm-images`. Releases up to 0.6.0 wrote one
//! snapshot for each volume instead, with the content at its root and only the tag `volume=NAME`.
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
mod point;
mod probe;
mod process;
mod reserve;
mod sandbox;
mod snapshot;
mod upload;
mod version;

pub use upload::{Parent, SaveError, Survey, Upload};

use backend::MemoryFile;
use error::{Cause, Error};
use model::{BackupInfo, BackupRepository, ClusterId, Timestamp, VolumeFailure, VolumeName};
use process::{Session, Settings};
use sandbox::Place;
use snapshot::{APPARENT_BYTES, BYTES, CONTINUES, IMAGES, STATE, Snapshot};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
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
    /// A volume or a host path.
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
    /// The swarm that takes the backup.
    pub swarm: ClusterId,
    /// The time that the backup is labeled with.
    pub time: Timestamp,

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

    /// Backs up the files of pushed images in `dir`.
    pub async fn backup_images(
        &self,
        repository: &BackupRepository,
        options: BackupOptions,
        dir: &Path,
    ) -> Result<BackupInfo, VolumeFailure> {
        let upload = self.open_upload(repository, options, |snapshot| snapshot.has(IMAGES).into()).await?;
        let id = upload.save_images(&upload.survey(dir).await?).await?;
        Ok(upload.confirm(&id).await?.info)
    }

    /// Backs up `data` as the file `swarm.bak`, and reads the backup to verify it. `ancestors` are the histories that
    /// the swarm continues. Also returns whether the swarm's last backup of pushed images has any.
    pub async fn backup_state(
        &self,
        repository: &BackupRepository,
        options: &BackupOptions,
        ancestors: &[&ClusterId],
        data: &[u8],
    ) -> Result<(BackupInfo, bool), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            let earlier = open(&session, options).await?;
            let images = earlier
                .iter()
                .rfind(|own| own.is_complete && own.has(IMAGES) && own.hostname == options.swarm.as_str());
            let mut tags =
                vec![STATE.to_owned(), format!("{BYTES}{}", data.len()), format!("{APPARENT_BYTES}{}", data.len())];
            tags.extend(ancestors.iter().map(|id| format!("{CONTINUES}{id}")));
            let id = save_file(&session, options, &tags, STATE_FILE, data).await?;
            read_back(&session, &id).await?;
            let (swarm, bytes) = (options.swarm.to_string(), Some(data.len() as u64));
            let is_on_own_disk = probe::is_on_own_disk(&session).await;
            let info = BackupInfo { id, time: options.time, swarm, bytes, files: 0, is_on_own_disk };
            Ok((info, images.is_some_and(|images| images.info(BYTES).files > 0)))
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    /// Returns the restorable backups of pushed images from all swarms, oldest first.
    pub async fn list_images(&self, repository: &BackupRepository) -> Result<Vec<BackupInfo>, VolumeFailure> {
        self.list_tagged(repository, IMAGES).await
    }

    /// Returns the newest backup of the state from a swarm that continues the history `swarm`.
    pub async fn successor(
        &self,
        repository: &BackupRepository,
        swarm: &ClusterId,
    ) -> Result<Option<BackupInfo>, VolumeFailure> {
        Ok(self.list_tagged(repository, &format!("{CONTINUES}{swarm}")).await?.pop())
    }

    async fn list_tagged(&self, repository: &BackupRepository, tag: &str) -> Result<Vec<BackupInfo>, VolumeFailure> {
        let result = async { snapshots(&self.session(repository)?).await };
        let all = result.await.map_err(|error: Error| error.into_failure(repository))?;
        Ok(all.iter().filter(|own| own.is_complete && own.has(tag)).map(|own| own.info(BYTES)).collect())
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
                session.run(&args, Settings { dirs: &[Place::root(empty_dir)], ..Settings::default() }).await?;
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

    /// Downloads and decrypts a backup, and discards the data.
    pub async fn verify(&self, repository: &BackupRepository, id: &str) -> Result<(), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            let found =
                snapshots(&session).await?.into_iter().find(|snapshot| snapshot.is_complete && snapshot.has_id(id));
            read_back(&session, &found.ok_or_else(|| Error::new(Cause::Damaged, "the backup is missing"))?.id).await
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    fn session(&self, repository: &BackupRepository) -> Result<Session, Error> {
        Session::new(repository, &self.cache_dir)
    }
}

/// Returns all of Swarmlite's snapshots. Creates the repository if it is missing and the options allow that.
async fn open(session: &Session, options: &BackupOptions) -> Result<Vec<Snapshot>, Error> {
    version(session).await?.require_supported()?;
    let listed = match snapshots(session).await {
        Err(error) if error.cause == Cause::NoRepository && options.create_repository => {
            session.run(&["init"], Settings::default()).await.map(|_| Vec::new())
        }
        listed => listed,
    }?;
    reserve_space(session).await;
    Ok(listed)
}

async fn reserve_space(session: &Session) {
    if let Some(dir) = session.repository_dir() {
        // A backup does not need the reserve, and reports a repository that is full or read-only itself.
        drop(on_directory("reserve space in", dir, reserve::create).await);
    }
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
    let time = snapshot::format_time(options.time);
    let args = ["backup", "--json", "--host", options.swarm.as_str(), "--time", &time];
    // The kernel limits the length of one argument.
    let tags =
        Vec::from_iter(["swarmlite"].into_iter().chain(tags.iter().map(String::as_str)).flat_map(|tag| ["--tag", tag]));
    let summary = run_with_lock(session, &[&args, &tags[..], source].concat(), settings).await?;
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

/// Returns all of Swarmlite's snapshots, oldest first.
async fn snapshots(session: &Session) -> Result<Vec<Snapshot>, Error> {
    let args = ["snapshots", "--json", "--no-lock", "--tag=swarmlite"];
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
    let existing: BTreeSet<String> = all.into_iter().map(|snapshot| snapshot.id).collect();
    on_directory("clean up", session.cache_dir(), move |dir| cache::clean_up(dir, &existing)).await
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
