//! Copies pushed images to the backup repository, and downloads those that no manager has.
//!
//! A backup has one file for each chunk of the images that services use. It also has the manifests of all other images,
//! because a manager deletes no image data while it lacks a manifest.
//!
//! Any node with the repository's password can forge a backup. A file is therefore accepted only if it matches a digest
//! that the swarm's state names, directly or through a manifest.

use crate::storage::raft_store::RaftStore;
use crate::storage::state::Layout;
use control::backup_settings::credentials;
use features::backed_up_images;
use images::{CHUNK_BYTES, ImageError, ImagePeer as _, Repository};
use model::{BackupInfo, BackupRepository, Digest, Image, VolumeFailure};
use raft::RaftView;
use restic::{BackupOptions, Restic};
use seams::{Backoff, Disk, RetryLog};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, StoreClient as _};
use tokio::sync::watch;
use tokio::time::sleep;

/// The interval at which the leader looks for lost images. It grows while they cannot be downloaded.
const RECOVERY_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(10), max: Duration::from_mins(5) };
/// The maximum number of backups that are searched for lost images.
const SEARCHED_BACKUPS_MAX: usize = 30;
/// The maximum number of chunks in one download. They take up to 256 MiB of temporary space.
const DOWNLOAD_CHUNKS_MAX: usize = 128;
/// The time limit of one download.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_hours(1);
/// A download stops if less disk space is free, because a forged file can have any size.
const FREE_BYTES_MIN: u64 = 192 << 20;
/// The interval at which the free space is measured during a download.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);

/// The backups of one manager's pushed images.
pub(crate) struct ImageBackups {
    images: Arc<Repository>,
    disk: Arc<dyn Disk>,
    /// The directory that restic reads or writes. It is on the file system of the chunks, so it can link to them.
    work_dir: PathBuf,
    /// Locked while `work_dir` is in use.
    working: tokio::sync::Mutex<()>,
}

/// The manifests of the images to recover.
struct Wanted {
    /// The images that are needed with all their chunks.
    whole: Vec<Digest>,
    /// The images of which only the manifest is needed.
    manifests: Vec<Digest>,
}

// === impl ImageBackups ===

impl ImageBackups {
    pub(crate) fn new(images: Arc<Repository>, disk: Arc<dyn Disk>, layout: &Layout) -> ImageBackups {
        ImageBackups { images, disk, work_dir: layout.images().join("backup"), working: tokio::sync::Mutex::new(()) }
    }

    /// Backs up the images of `state`. If one is unavailable, this saves the others and then fails.
    pub(crate) async fn back_up(
        &self,
        restic: &Restic,
        repository: &BackupRepository,
        options: BackupOptions,
        state: &Snapshot,
    ) -> Result<(), VolumeFailure> {
        let _working = self.working.lock().await;

        // A swarm that was just restored may not have its images yet.
        if let Err(error) = self.recover(restic, repository, state).await {
            tracing::debug!(%error, "failed to download pushed images before their backup");
        }
        self.clear_work_dir().await?;
        let (mut linked, mut unavailable) = (BTreeSet::new(), Vec::new());
        for image in backed_up_images::select(state) {
            if let Err(error) = self.link_image(&image.manifest, &mut linked).await {
                unavailable.push(format!("image {}: {error}", name(image)));
            }
        }
        let manifests: Vec<Digest> = state.images().map(|image| image.manifest.clone()).collect();
        for manifest in &manifests {
            // No service needs these images, and they can be removed at any time, so a missing one is no failure.
            if !linked.contains(manifest) && self.images.chunk(manifest).await.is_ok() {
                drop(self.link(manifest, &mut linked).await);
            }
        }
        let saved = restic.backup_images(repository, options, &self.work_dir).await;
        // If this fails, `run` repeats it.
        drop(self.disk.remove_dir(&self.work_dir).await);
        let saved = saved?;
        // restic does not upload what it believes to be there, so a backup can refer to damaged data.
        let is_in_doubt = state.cluster().is_some_and(|cluster| {
            let damage = cluster.backup_damage_in(&repository.location);
            damage.is_some_and(|damage| damage.number != cluster.state_backup.verified_after)
        });
        if is_in_doubt {
            restic.verify(repository, &saved.id).await?;
        }
        match &unavailable[..] {
            [] => Ok(()),
            [only] => Err(VolumeFailure::permanent(only.clone())),
            [first, others @ ..] => {
                Err(VolumeFailure::permanent(format!("{first} (and {} more; see `swarmlite image ls`)", others.len())))
            }
        }
    }

    /// Verifies the chunks of an image, and links them into the working directory.
    async fn link_image(&self, manifest: &Digest, linked: &mut BTreeSet<Digest>) -> Result<(), VolumeFailure> {
        for digest in self.images.verify_chunks(manifest, linked).await.map_err(failure)? {
            if !linked.contains(&digest) {
                self.link(&digest, linked).await?;
            }
        }
        Ok(())
    }

    /// Links a chunk into the working directory, where it stays even if garbage collection deletes the chunk.
    async fn link(&self, digest: &Digest, linked: &mut BTreeSet<Digest>) -> Result<(), VolumeFailure> {
        let link = tokio::fs::hard_link(self.images.chunk_file(digest), self.work_dir.join(digest.hex()));
        link.await.map_err(|error| self.disk_failure(&error))?;
        linked.insert(digest.clone());
        Ok(())
    }

    /// Downloads the images that no manager has whenever this manager is the leader, until the future is dropped.
    pub(crate) async fn run(
        self: Arc<Self>,
        restic: Arc<Restic>,
        store: Arc<RaftStore>,
        views: watch::Receiver<RaftView>,
    ) {
        let (mut failures, mut log) = (0_u32, RetryLog::default());
        // After a restore, tasks ask for their images before the first search.
        self.images.set_recovering(true);
        // The only manager has no other to wait for.
        let is_alone = |view: &RaftView| {
            view.role == raft::Role::Leader && store.local().nodes().filter(|node| node.manager.is_some()).count() == 1
        };
        let mut first_views = views.clone();
        let elected = async { first_views.wait_for(is_alone).await.is_ok() };
        drop(tokio::time::timeout(RECOVERY_BACKOFF.initial, elected).await);
        loop {
            let working = self.working.lock().await;
            let (state, is_leader) = (store.local(), views.borrow().role == raft::Role::Leader);
            let has_work = is_leader && state.images().next().is_some();
            let repository = has_work.then(|| credentials(&state).ok()).flatten().map(|found| found.repository);
            self.images.set_recovering(repository.is_some());
            let result = match repository {
                Some(repository) => self.recover(&restic, &repository, &state).await,
                None => Ok(()),
            };
            self.images.set_recovering(result.as_ref().is_err_and(|error| error.retryable));
            // This also removes what an interrupted backup has left.
            drop(self.disk.remove_dir(&self.work_dir).await);
            failures = if result.is_ok() { 0 } else { failures.saturating_add(1) };
            match result {
                Ok(()) => drop(log.succeeded()),
                Err(error) => {
                    if let Some(reason) = log.failed(error) {
                        tracing::warn!(reason, "failed to download pushed images from the backup repository; retrying");
                    }
                }
            }
            drop((working, state));
            sleep(RECOVERY_BACKOFF.delay(failures)).await;
        }
    }

    /// Downloads what the backups have of the images that no reachable manager has. The caller holds `working`.
    async fn recover(
        &self,
        restic: &Restic,
        repository: &BackupRepository,
        state: &Snapshot,
    ) -> Result<(), VolumeFailure> {
        let Some(cluster) = state.cluster() else { return Ok(()) };
        if self.lacking(&Wanted::of(state, &BTreeSet::new())).await?.is_empty() {
            return Ok(());
        }
        let available: BTreeSet<Digest> = self.images.copies().await.into_values().flatten().collect();
        let wanted = Wanted::of(state, &available);
        if self.lacking(&wanted).await?.is_empty() {
            return Ok(());
        }
        let mut backups = restic.list_images(repository).await?;
        backups.retain(|backup| cluster.has_in_history(backup) && backup.files > 0);
        // A restored state can be of any age. Its images are in the backups around the last one that it records.
        let last = cluster.state_backup.last_success.as_ref().map(|backup| backup.time).unwrap_or_default();
        backups.sort_by_key(|backup| backup.time.since(last).max(last.since(backup.time)));
        let mut error = VolumeFailure::permanent(
            "no backup has the data of some images; push or remove those of which `swarmlite image ls` shows no copy",
        );
        for backup in backups.iter().take(SEARCHED_BACKUPS_MAX) {
            match self.search(restic, repository, backup, &wanted).await {
                Err(unreachable) if unreachable.retryable => return Err(unreachable),
                Err(other) => error = other,
                Ok(()) => {}
            }
            if self.lacking(&wanted).await?.is_empty() {
                tracing::info!("downloaded pushed images from the backup repository");
                return Ok(());
            }
        }
        Err(error)
    }

    /// Stores the wanted chunks that one backup has. Each manifest that arrives makes more chunks wanted.
    async fn search(
        &self,
        restic: &Restic,
        repository: &BackupRepository,
        backup: &BackupInfo,
        wanted: &Wanted,
    ) -> Result<(), VolumeFailure> {
        let (mut requested, mut result) = (BTreeSet::new(), Ok(()));
        loop {
            let lacking = self.lacking(wanted).await?;
            let batch: Vec<Digest> = lacking.difference(&requested).take(DOWNLOAD_CHUNKS_MAX).cloned().collect();
            if batch.is_empty() {
                return result;
            }
            match self.download(restic, repository, backup, &batch).await {
                // The other chunks may be intact.
                Err(damage) if damage.repository_damaged => result = Err(damage),
                other => other?,
            }
            requested.extend(batch);
        }
    }

    /// Stores those of the chunks that the backup has with the right content.
    async fn download(
        &self,
        restic: &Restic,
        repository: &BackupRepository,
        backup: &BackupInfo,
        chunks: &[Digest],
    ) -> Result<(), VolumeFailure> {
        self.clear_work_dir().await?;
        let names: Vec<&str> = chunks.iter().map(Digest::hex).collect();
        let is_full = async {
            while self.disk.free_bytes(&self.work_dir).await.is_none_or(|free| free >= FREE_BYTES_MIN) {
                sleep(SPACE_INTERVAL).await;
            }
        };
        let restored = tokio::select! {
            biased;
            restored = restic.restore_files(repository, backup, &names, &self.work_dir) => restored,
            () = is_full => return Err(self.disk_failure(&std::io::Error::from(std::io::ErrorKind::StorageFull))),
            () = sleep(DOWNLOAD_TIMEOUT) => Err(VolumeFailure::transient(format!(
                "downloading {} files of backup {} took more than an hour; check the network",
                chunks.len(),
                backup.id
            ))),
        };
        for digest in chunks {
            let path = self.work_dir.join(digest.hex());
            // A forged backup can have a link, a pipe or a device under this name.
            if !tokio::fs::symlink_metadata(&path).await.is_ok_and(|file| file.is_file()) {
                continue;
            }
            let data = self.disk.read_prefix(&path, CHUNK_BYTES as u64).await;
            let data = data.map_err(|error| self.disk_failure(&error))?.unwrap_or_default();
            self.disk.remove(&path).await.map_err(|error| self.disk_failure(&error))?;
            match self.images.restore_chunk(digest, data).await {
                Err(ImageError::Invalid(reason)) => {
                    tracing::warn!(backup = %backup.id, %reason, "ignoring a file in a backup of pushed images");
                }
                stored => stored.map_err(failure)?,
            }
        }
        restored
    }

    async fn lacking(&self, wanted: &Wanted) -> Result<BTreeSet<Digest>, VolumeFailure> {
        self.images.lacking_chunks(&wanted.whole, &wanted.manifests).await.map_err(failure)
    }

    async fn clear_work_dir(&self) -> Result<(), VolumeFailure> {
        self.disk.remove_dir(&self.work_dir).await.map_err(|error| self.disk_failure(&error))?;
        self.disk.create_dir(&self.work_dir).await.map_err(|error| self.disk_failure(&error))
    }

    fn disk_failure(&self, error: &std::io::Error) -> VolumeFailure {
        VolumeFailure::permanent(format!("the leader cannot use {}: {error}; check its disk", self.work_dir.display()))
    }
}

// === impl Wanted ===

impl Wanted {
    /// Returns what a backup of `state` has, without the images whose IDs are `available`.
    fn of(state: &Snapshot, available: &BTreeSet<Digest>) -> Wanted {
        let manifest = |image: &Arc<Image>| (!available.contains(&image.id)).then(|| image.manifest.clone());
        Wanted {
            whole: backed_up_images::select(state).into_iter().filter_map(manifest).collect(),
            manifests: state.images().filter_map(manifest).collect(),
        }
    }
}

/// Returns a tag of the image, or else its ID.
fn name(image: &Image) -> &str {
    image.tags.first().map_or(image.id.as_str(), String::as_str)
}

fn failure(error: ImageError) -> VolumeFailure {
    VolumeFailure::permanent(error.to_string())
}
