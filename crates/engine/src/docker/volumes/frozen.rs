//! The backup method `freeze`: saves linked volumes as a power cut at one moment would have left them.
//!
//! A volume that is in use is copied to the node's disk. Its writers are paused only for the last pass of that copy, and
//! restic uploads the copy afterward. [`Way`] has the alternatives for a volume that is idle or does not fit. No snapshot
//! becomes restorable until those of all volumes are known to be consistent.
//!
//! **Invariant: a freeze ends at most two seconds after its time limit**, whatever happens to the request, the repository,
//! the daemon or the engine (see [`watchdog`]).

mod claim;
mod copies;
mod freeze;
mod plan;
mod watchdog;

use super::probes::MountTable;
use super::threads::blocking;
use super::{backup_options, directories, restic};
use crate::docker::changed_files::saved::Companions;
use crate::docker::{DockerEngine, Endpoint};
use crate::volumes::no_such_volume;
use crate::{EngineError, NewBackup, RepositoryAccess, VolumeSize, VolumeWork};
use bollard::models::Volume;
use copies::Copies;
use freeze::{Breach, Freeze};
use futures::future::maybe_done;
use model::{BackupInfo, Timestamp, VolumeFailure, VolumeName};
use plan::{Facts, Way};
use restic::{Survey, Upload};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;
use volume_sync::Pass;

/// The end of every error about a volume that this method cannot save.
const OTHER_METHODS: &str = "give the service a backup command or the label swarmlite.backup.method=stop";

const DISK_FULL: &str = "the disk became too full to keep the backup's temporary copy; free some space";

/// One backup of linked volumes.
struct Backup<'a> {
    engine: &'a DockerEngine,
    work: &'a VolumeWork,
    /// See [`claim::AREA`].
    area: PathBuf,
    parts: Vec<Part>,
    /// The leader's time at the request, and when that arrived.
    requested: (Timestamp, Instant),
    /// Whether the repository is a directory, which can be on the disk of the copies.
    may_share_disk: bool,
    /// `None` until the ways of the parts are chosen.
    copies: Option<Copies>,
}

/// The backup of one volume.
struct Part {
    name: VolumeName,
    dir: PathBuf,
    upload: Upload,
    /// The state of the directory that restic is to read.
    survey: Survey,
    facts: Facts,
    /// Whether its change times also reveal writes through `mmap`.
    shows_all_writes: bool,
    way: Way,
    /// The reason why it is not copied.
    obstacle: Option<String>,
    /// Whether the freeze found companions of its single file, or `None` if no container has that file.
    has_companions: Option<bool>,
    saved: Option<BackupInfo>,
}

/// The reason why an attempt has failed. A number is the position of a part.
enum Setback {
    /// The freeze was too short.
    TooSlow,
    /// The container with this name has started, stopped or resumed during the freeze.
    Container(String),
    Changed(usize),
    /// The part cannot be copied, for this reason.
    NoCopy(usize, String),
    /// Another attempt in this request would not help.
    Failed(VolumeFailure),
}

/// See [`crate::Volumes::volume_back_up_frozen`].
pub(super) async fn back_up(
    engine: &DockerEngine,
    access: RepositoryAccess<'_>,
    backups: &[NewBackup],
    work: &VolumeWork,
) -> Result<Vec<BackupInfo>, VolumeFailure> {
    let requested = (backups.first().map(|backup| backup.time).unwrap_or_default(), Instant::now());
    let may_share_disk = access.repository.location.starts_with('/');
    let area = engine.volumes_dir().await?.with_file_name(claim::AREA);
    clean_up(engine).await?;
    let (mut parts, mut volumes) = (Vec::new(), Vec::new());
    for backup in backups {
        parts.push(Part::open(engine, access, backup).await?);
        volumes.push(engine.inspect_volume(&backup.volume).await?.ok_or_else(|| no_such_volume(&backup.volume))?);
    }
    let mut backup = Backup { engine, work, area, parts, requested, may_share_disk, copies: None };
    let result = backup.run(&volumes).await;
    if let Err(error) = backup.remove_copies().await {
        tracing::warn!("failed to delete the temporary copy of a backup (retrying): {error}");
    }
    result
}

/// See [`crate::Volumes::clean_up_frozen_backups`].
pub(super) async fn clean_up(engine: &DockerEngine) -> Result<(), VolumeFailure> {
    let Endpoint::Unix(_) = engine.endpoint else { return Ok(()) };
    // The first of these is an entry of the engine's root directory.
    let dirs = engine.find_engine_dirs().await?;
    let Some(area) = dirs.first().map(|dir| dir.with_file_name(claim::AREA)) else { return Ok(()) };
    let thawed = freeze::thaw_abandoned(engine, &area).await;
    thawed.and(copies::remove_abandoned(&area).await)
}

/// Saves the volumes that restic reads in place in this way. Returns the first one that has changed meanwhile.
async fn save_in_place(parts: &mut [Part], way: Way, work: &VolumeWork) -> Result<Option<usize>, VolumeFailure> {
    for (position, part) in parts.iter_mut().enumerate() {
        if part.way == way && !part.save(work).await? {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

/// Does all that must happen during the freeze.
async fn capture(
    engine: &DockerEngine,
    parts: &mut [Part],
    copies: &Copies,
    companions: &[Companions],
) -> Result<(), Setback> {
    for (position, part) in parts.iter_mut().enumerate() {
        match part.way {
            Way::Watch => {}
            Way::Hold => part.survey = part.upload.survey(&part.dir).await?,
            Way::Copy => {
                copies.update(position, &part.dir, Pass::Final).await.map_err(Setback::of_copy(position))?;
                part.has_companions = match companions.iter().find(|found| found.volume == part.name.as_str()) {
                    Some(found) => Some(engine.capture_companions(found, &copies.archive(position)).await?),
                    None => None,
                };
            }
        }
    }
    Ok(())
}

// === impl Backup ===

impl Backup<'_> {
    async fn run(&mut self, volumes: &[Volume]) -> Result<Vec<BackupInfo>, VolumeFailure> {
        self.reach_consistency(volumes).await?;
        for (position, part) in self.parts.iter_mut().enumerate() {
            let (Way::Copy, Some(copies)) = (part.way, &self.copies) else { continue };
            if let Some(has_archive) = part.has_companions {
                copies.install_companions(position, has_archive).await?;
            }
            // The copy's files have new inodes and change times, so restic reads all of them.
            part.survey = part.upload.survey(&copies.data(position)).await?;
            let is_unchanged = tokio::select! {
                biased;
                saved = part.save(self.work) => saved?,
                // The next attempt measures the room again.
                () = copies.space_runs_out() => return Err(VolumeFailure::transient(DISK_FULL)),
            };
            if !is_unchanged {
                let (name, dir) = (&part.name, self.area.display());
                let message = format!("the temporary copy of volume {name} was changed; let no program write to {dir}");
                return Err(VolumeFailure::permanent(message));
            }
        }
        let mut confirmed = Vec::new();
        for part in &self.parts {
            if let Some(saved) = &part.saved {
                confirmed.push(part.upload.confirm(saved).await?);
            }
        }
        Ok(confirmed)
    }

    /// Repeats attempts until every volume has a copy or a snapshot of the same moment.
    async fn reach_consistency(&mut self, volumes: &[Volume]) -> Result<(), VolumeFailure> {
        let (mut too_short, mut cause) = (0, String::new());
        for _ in 0..plan::ATTEMPTS_MAX {
            let Some(limit) = plan::freeze_limit(too_short) else { break };
            cause = match self.attempt(volumes, limit).await {
                Ok(()) => return Ok(()),
                Err(Setback::Failed(failure)) => return Err(failure),
                Err(Setback::TooSlow) => {
                    too_short += 1;
                    let seconds = limit.as_secs();
                    format!("the last pass needs a freeze of more than {seconds} seconds; try again under less load")
                }
                Err(Setback::Container(name)) => {
                    format!("container {name} started or stopped during the last pass; try again when it is stable")
                }
                Err(Setback::Changed(position)) => {
                    let part = &mut self.parts[position];
                    let cause = format!(
                        "volume {} changed while its containers were frozen; stop the other programs that write to {}",
                        part.name,
                        part.dir.display()
                    );
                    if std::mem::take(&mut part.facts.is_idle) {
                        self.remove_copies().await?;
                    }
                    cause
                }
                Err(Setback::NoCopy(position, reason)) => {
                    let part = &mut self.parts[position];
                    (part.facts.can_copy, part.obstacle) = (false, Some(reason));
                    self.remove_copies().await?;
                    "a temporary copy has failed; try again".to_owned()
                }
            };
            tracing::info!(volumes = self.names(), "an attempt at a backup has failed: {cause}");
        }
        Err(self.failure(&cause))
    }

    async fn attempt(&mut self, volumes: &[Volume], limit: Duration) -> Result<(), Setback> {
        if self.copies.is_none() {
            self.choose_ways().await?;
        }
        if self.parts.iter().any(|part| part.way != Way::Watch) {
            self.freeze(volumes, limit).await?;
        }
        let changed = save_in_place(&mut self.parts, Way::Watch, self.work).await?;
        changed.map_or(Ok(()), |position| Err(Setback::Changed(position)))
    }

    async fn choose_ways(&mut self) -> Result<(), VolumeFailure> {
        let area = self.area.clone();
        let measure = move |_: &_| {
            directories::create_private(&area)?;
            Ok((directories::disk_space(&area), directories::free_space(&area)?))
        };
        let (disk, free) = blocking(self.work, measure).await?;
        let room = disk.map(|disk| plan::room(disk, free)).unwrap_or_default();
        // The upload can take as much space as the copy.
        let for_copies = VolumeSize { bytes: if self.may_share_disk { room.bytes / 2 } else { room.bytes }, ..room };
        let ways = plan::choose(&self.parts.iter().map(|part| part.facts).collect::<Vec<_>>(), for_copies);
        for (part, way) in self.parts.iter_mut().zip(ways) {
            part.way = way;
            if part.facts.can_copy {
                let (needed, files) = (plan::copy_bytes(part.facts.size).div_ceil(1 << 20), part.facts.size.files);
                let dir = self.area.display();
                part.obstacle = (way == Way::Hold)
                    .then(|| format!("it needs room for {needed} MiB in {files} files on the disk of {dir}"));
            }
        }
        if self.parts.iter().any(|part| part.way == Way::Hold && part.facts.is_single_file) {
            return Err(self.failure("a mounted single file needs a temporary copy; make that possible"));
        }
        // The volumes and other backups can use up the room meanwhile.
        let floor_bytes = free.bytes.saturating_sub(room.bytes) / 2;
        self.copies = Some(Copies::create(&self.area, floor_bytes, self.work).await?);
        Ok(())
    }

    /// Finishes the copies, and saves the volumes that are held.
    async fn freeze(&mut self, volumes: &[Volume], limit: Duration) -> Result<(), Setback> {
        let names = self.names();
        let Backup { engine, work, area, parts, requested, copies: Some(copies), .. } = self else { return Ok(()) };
        let (engine, work) = (*engine, *work);
        // A wait after the early passes would leave more for the last one.
        freeze::started_writers(engine, volumes).await?;
        for part in parts.iter_mut() {
            if part.way == Way::Hold {
                // This snapshot only shortens the next one.
                part.survey = part.upload.survey(&part.dir).await?;
                part.save(work).await?;
            }
        }
        for (position, part) in parts.iter().enumerate() {
            if part.way == Way::Copy {
                copies.approach(position, &part.dir).await.map_err(Setback::of_copy(position))?;
            }
        }
        let (writers, mut companions) = (freeze::started_writers(engine, volumes).await?, Vec::new());
        for writer in &writers {
            companions.extend(engine.find_companions(&writer.id).await?);
        }
        let is_held = parts.iter().any(|part| part.way == Way::Hold);
        let hides_writes = parts.iter().any(|part| part.way == Way::Hold && !part.shows_all_writes);

        let mut freeze = Freeze::prepare(engine, area, volumes, &writers, limit).await?;
        let since = Instant::now();
        // The early passes can take long, and `restore --at` must not return data from after its time.
        let frozen_at = requested.0.plus(requested.1.elapsed());
        parts.iter_mut().for_each(|part| part.upload.set_time(frozen_at));
        let captured = match freeze.begin().await {
            Ok(()) => freeze.hold(capture(engine, parts, copies, &companions)).await,
            Err(breach) => Err(breach),
        };
        let mut saving = pin!(maybe_done(save_in_place(parts, Way::Hold, work)));
        let has_saved_frozen = is_held && matches!(captured, Ok(Ok(()))) && freeze.hold(saving.as_mut()).await.is_ok();
        freeze.thaw().await?;
        let (containers, seconds) = (writers.len(), since.elapsed().as_secs_f32());
        tracing::info!(volumes = names, containers, "froze the writers of a backup for {seconds:.2} s");
        captured??;

        saving.as_mut().await;
        match saving.as_mut().take_output().transpose()?.flatten() {
            Some(position) if has_saved_frozen => Err(Setback::Changed(position)),
            None if has_saved_frozen || !hides_writes => Ok(()),
            _ => Err(Setback::TooSlow),
        }
    }

    async fn remove_copies(&mut self) -> Result<(), VolumeFailure> {
        match self.copies.take() {
            Some(copies) => copies.remove().await,
            None => Ok(()),
        }
    }

    fn names(&self) -> String {
        self.parts.iter().map(|part| part.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Returns the error of the backup. `cause` ends with a remedy.
    fn failure(&self, cause: &str) -> VolumeFailure {
        let obstacle = |part: &Part| {
            part.obstacle.as_ref().map(|reason| format!("; volume {} has no temporary copy: {reason}", part.name))
        };
        let obstacles: String = self.parts.iter().filter_map(obstacle).collect();
        let names = self.names();
        VolumeFailure::permanent(format!(
            "cannot back up {names} with the method freeze: {cause}, or {OTHER_METHODS}{obstacles}"
        ))
    }
}

// === impl Part ===

impl Part {
    /// Opens the repository and examines the volume.
    async fn open(
        engine: &DockerEngine,
        access: RepositoryAccess<'_>,
        backup: &NewBackup,
    ) -> Result<Part, VolumeFailure> {
        let dir = engine.backup_dir(&backup.volume).await?;
        let upload = restic(access).begin_upload(access.repository, backup_options(backup)).await?;
        let survey = upload.survey(&dir).await?;
        let own = dir.clone();
        let examine = move |_: &_| {
            let file = own.join(model::FILE_SUBPATH).symlink_metadata();
            Ok((volume_sync::tracks_mapped_writes(&own), file.is_ok_and(|file| file.is_file())))
        };
        let (is_tracked, is_single_file) = blocking(&VolumeWork::default(), examine).await?;
        // restic reads other file systems below the directory, but a copy would omit them.
        let mount = MountTable::read().await.below(&dir).into_iter().next();
        let shows_all_writes = is_tracked && mount.is_none();
        let facts = Facts {
            size: VolumeSize { bytes: survey.bytes(), files: survey.files() },
            is_idle: shows_all_writes && survey.idle_time() >= plan::IDLE_TIME,
            is_single_file,
            can_copy: mount.is_none(),
        };
        Ok(Part {
            name: backup.volume.clone(),
            dir,
            upload,
            survey,
            facts,
            shows_all_writes,
            way: Way::Hold,
            obstacle: mount.map(|path| format!("another file system is mounted at its {path}")),
            has_companions: None,
            saved: None,
        })
    }

    /// Uploads the surveyed directory, and returns whether it is unchanged since the survey.
    async fn save(&mut self, work: &VolumeWork) -> Result<bool, VolumeFailure> {
        work.set_done_bytes(0);
        self.saved = Some(self.upload.save(&self.survey, work.counter()).await?);
        self.upload.is_unchanged(&self.survey).await
    }
}

// === impl Setback ===

impl Setback {
    fn of_copy(position: usize) -> impl FnOnce(VolumeFailure) -> Setback {
        move |error| if error.retryable { Setback::Changed(position) } else { Setback::NoCopy(position, error.message) }
    }
}

impl From<VolumeFailure> for Setback {
    fn from(failure: VolumeFailure) -> Setback {
        Setback::Failed(failure)
    }
}

impl From<EngineError> for Setback {
    fn from(error: EngineError) -> Setback {
        // A container may have been removed in the meantime.
        let is_gone = matches!(error, EngineError::NotFound(_));
        let failure = VolumeFailure::from(error);
        Setback::Failed(VolumeFailure { retryable: failure.retryable || is_gone, ..failure })
    }
}

impl From<Breach> for Setback {
    fn from(breach: Breach) -> Setback {
        match breach {
            Breach::TimedOut => Setback::TooSlow,
            Breach::Container(name) => Setback::Container(name),
            Breach::Engine(error) => error.into(),
        }
    }
}
