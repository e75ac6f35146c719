//! Saves a point: volumes and host paths as a power cut at one moment would have left them.
//!
//! Data that is in use is copied to the node's disk. Its writers are frozen only for the last pass of that copy, and
//! restic uploads everything afterward, in one run. [`Way`] has the alternatives for data that is idle or does not fit.
//! The snapshot becomes restorable only once it is known to be consistent.
//!
//! **Invariant: a freeze ends at its time limit**, whatever happens to the request, the daemon or the engine (see
//! [`watchdog`]). **It never waits for the repository.**

pub(in crate::docker) mod capture;
mod change_times;
mod claim;
mod copies;
mod freeze;
mod part;
mod plan;
mod redis;
mod watchdog;

use super::probes::MountTable;
use super::threads::blocking;
use super::{directories, restic};
use crate::docker::companions::saved::Companions;
use crate::docker::{DockerEngine, Endpoint};
use crate::{EngineError, RepositoryAccess, VolumeSize, VolumeWork};
use copies::Copies;
use freeze::{Breach, Freeze, Writer};
use model::{Consistency, NewPoint, SavedPoint, VolumeFailure, VolumeName};
use part::Part;
use plan::Way;
use restic::{SaveError, Upload};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;
use volume_sync::Pass;

/// The end of every error about a volume that a freeze cannot save.
const OTHER_METHODS: &str = "give the service a backup command or the label swarmlite.backup.method=stop";
const DISK_FULL: &str = "the disk became too full to keep the backup's temporary copy; free some space";

/// The work on one point.
struct Backup<'a> {
    engine: &'a DockerEngine,
    work: &'a VolumeWork,
    /// See [`claim::AREA`].
    area: PathBuf,
    upload: Upload,
    request: &'a NewPoint,
    requested_at: Instant,
    /// The data that is still to be saved.
    parts: Vec<Part>,
    problems: BTreeMap<VolumeName, String>,
    /// Whether the repository is a directory, which can be on the disk of the copies.
    may_share_disk: bool,
    /// `None` until the ways of the parts are chosen.
    copies: Option<Copies>,
    /// The number of freezes that were too short for the present parts.
    too_short: usize,
    long_freeze: Option<Duration>,
}

/// The reason why an attempt has failed. A number is the position of a part.
enum Setback {
    /// The freeze was too short.
    TooShort,
    /// No freeze would be long enough.
    TooSlow,
    /// This writer has started, stopped or resumed during the freeze.
    Container(Writer),
    Changed(Vec<usize>),
    /// The part cannot be copied, for this reason.
    NoCopy(usize, String),
    /// The part cannot be saved at all.
    Unsaved(usize, String),
    /// Another attempt in this request would not help.
    Failed(VolumeFailure),
}

/// See [`crate::Volumes::save_point`].
pub(super) async fn save(
    engine: &DockerEngine,
    access: RepositoryAccess<'_>,
    request: &NewPoint,
    work: &VolumeWork,
) -> Result<SavedPoint, VolumeFailure> {
    let (requested_at, location) = (Instant::now(), &access.repository.location);
    let area = engine.volumes_dir().await?.with_file_name(claim::AREA);
    clean_up(engine).await?;
    let key = (location.clone(), request.swarm.clone(), Vec::from_iter(request.volumes.keys().cloned()));
    let parent = engine.parents.lock().remove(&key);
    let upload = restic(access).begin_upload(access.repository, request, parent).await?;
    let mut backup = Backup {
        engine,
        work,
        area,
        upload,
        request,
        requested_at,
        parts: Vec::new(),
        problems: BTreeMap::new(),
        may_share_disk: location.starts_with('/'),
        copies: None,
        too_short: 0,
        long_freeze: None,
    };
    let result = backup.run(location).await;
    if let Some(saved) = result.as_ref().ok().filter(|_| !request.is_preliminary) {
        engine.parents.lock().extend(backup.upload.next_parent(&saved.point).map(|parent| (key, parent)));
    }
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

/// Does all that must happen during the freeze.
async fn capture(
    engine: &DockerEngine,
    parts: &mut [Part],
    copies: &Copies,
    companions: &[Companions],
) -> Result<(), Setback> {
    for (position, part) in parts.iter_mut().enumerate().filter(|(_, part)| part.way == Way::Copy) {
        copies.update(position, &part.dir, Pass::Final).await.map_err(Setback::of_copy(position))?;
        part.has_companions = match companions.iter().find(|found| found.volume == part.name.as_str()) {
            Some(found) => Some(engine.capture_companions(found, &copies.archive(position)).await?),
            None => None,
        };
    }
    Ok(())
}

// === impl Backup ===

impl Backup<'_> {
    async fn run(&mut self, repository: &str) -> Result<SavedPoint, VolumeFailure> {
        self.open_parts(repository).await?;
        for _ in 0..plan::ATTEMPTS_MAX {
            if self.parts.is_empty() {
                break;
            }
            match self.attempt().await {
                Ok(id) => {
                    // A preliminary snapshot stays as it is.
                    let point =
                        if self.request.is_preliminary { Default::default() } else { self.upload.confirm(&id).await? };
                    return Ok(SavedPoint {
                        point,
                        problems: std::mem::take(&mut self.problems),
                        long_freeze: self.long_freeze,
                    });
                }
                Err(setback) => self.adapt(setback).await?,
            }
        }
        let unstable =
            self.parts.iter().map(|part| (&part.name, "it kept changing; try again when the stack is stable"));
        let causes = self.problems.iter().map(|(name, cause)| (name, cause.as_str())).chain(unstable);
        let causes =
            Vec::from_iter(causes.map(|(name, cause)| format!("cannot back up {}: {cause}", name.described())));
        Err(VolumeFailure::permanent(causes.join("; ")))
    }

    /// Finds the data, and lets the programs that keep it in memory save it.
    async fn open_parts(&mut self, repository: &str) -> Result<(), VolumeFailure> {
        let mounts = MountTable::read().await;
        for (name, consistency) in &self.request.volumes {
            match Part::open(self.engine, name, *consistency, &mounts, repository).await {
                Ok(part) => self.parts.push(part),
                Err(error) if error.retryable || self.request.label.stack.is_none() => return Err(error),
                Err(error) => _ = self.problems.insert(name.clone(), error.message),
            }
        }
        let is_in_use = |part: &&Part| {
            !self.request.is_preliminary && matches!(part.consistency, Consistency::Frozen | Consistency::Live)
        };
        let in_use = Vec::from_iter(self.parts.iter().filter(is_in_use));
        for writer in
            freeze::writers(self.engine, &Vec::from_iter(in_use.iter().map(|part| part.target.clone()))).await?
        {
            if let Err(problem) = redis::save(self.engine, &writer).await {
                self.problems
                    .extend(writer.targets.iter().map(|position| (in_use[*position].name.clone(), problem.clone())));
            }
        }
        for part in &mut self.parts {
            part.examine(&self.upload).await?;
            self.problems.extend(part.restore_obstacle.take().map(|obstacle| (part.name.clone(), obstacle)));
        }
        Ok(())
    }

    /// Saves a snapshot of all parts, and returns its ID if it is consistent.
    async fn attempt(&mut self) -> Result<String, Setback> {
        if self.copies.is_none() {
            self.choose_ways().await?;
        }
        for part in self.parts.iter_mut().filter(|part| part.way != Way::Copy && part.survey.is_none()) {
            part.survey = Some(self.upload.survey(&part.dir).await?);
        }
        // The early passes can take long, and `restore --at` must not return data from after its time.
        let moment =
            if self.parts.iter().any(|part| part.way == Way::Copy) { self.freeze().await? } else { Instant::now() };
        let Backup { parts, upload, copies: Some(copies), request, .. } = self else { return Err(Setback::TooShort) };
        let mut surveys = Vec::new();
        for (position, part) in parts.iter_mut().enumerate() {
            if let Some(has_archive) = part.has_companions.take() {
                copies.install_companions(position, has_archive).await?;
            }
            surveys.push(match part.survey.take().filter(|_| part.way != Way::Copy) {
                Some(survey) => survey,
                // The copy's files have new inodes and change times, so restic reads all of them.
                None => upload.survey_copy(&copies.data(position)).await?,
            });
        }
        let mut point = NewPoint { time: request.time.plus(moment - self.requested_at), ..(*request).clone() };
        point.label.missing.extend(self.problems.keys().map(VolumeName::described));
        let volumes = Vec::from_iter(parts.iter().map(|part| &part.name).zip(&surveys));
        let has_copies = parts.iter().any(|part| part.way == Way::Copy);
        self.work.set_done_bytes(0);
        let id = tokio::select! {
            biased;
            saved = upload.save(&point, &volumes, self.work.counter()) => saved?,
            // The next attempt measures the room again.
            () = copies.space_runs_out(), if has_copies => return Err(VolumeFailure::transient(DISK_FULL).into()),
        };
        let mut changed = Vec::new();
        for (position, (part, survey)) in parts.iter().zip(&surveys).enumerate() {
            if part.way != Way::Live && !upload.is_unchanged(survey).await? {
                changed.push(position);
            }
        }
        if changed.is_empty() { Ok(id) } else { Err(Setback::Changed(changed)) }
    }

    async fn choose_ways(&mut self) -> Result<(), Setback> {
        let area = self.area.clone();
        let measure = move |_: &_| {
            directories::create_private(&area)?;
            Ok((directories::disk_space(&area), directories::free_space(&area)?))
        };
        let (disk, free) = blocking(self.work, measure).await?;
        let room = disk.map(|disk| plan::room(disk, free)).unwrap_or_default();
        // The upload can take as much space as the copy.
        let for_copies = VolumeSize { bytes: if self.may_share_disk { room.bytes / 2 } else { room.bytes }, ..room };
        let ways = plan::choose(&Vec::from_iter(self.parts.iter().map(|part| part.facts)), for_copies);
        for (position, (part, way)) in self.parts.iter_mut().zip(ways).enumerate() {
            if part.facts.can_copy && way != Some(Way::Copy) {
                let (needed, files) = (plan::copy_bytes(part.facts.size).div_ceil(1 << 20), part.facts.size.files);
                part.obstacle =
                    format!("it needs room for {needed} MiB in {files} files on the disk of {}", self.area.display());
            }
            part.way = way.ok_or_else(|| Setback::Unsaved(position, part.uncopied()))?;
        }
        // The volumes and other backups can use up the room meanwhile.
        let floor_bytes = free.bytes.saturating_sub(room.bytes) / 2;
        self.copies = Some(Copies::create(&self.area, floor_bytes, self.work).await?);
        Ok(())
    }

    /// Finishes the copies, and returns the moment whose files they have.
    async fn freeze(&mut self) -> Result<Instant, Setback> {
        let Backup { engine, area, parts, copies: Some(copies), .. } = self else { return Err(Setback::TooShort) };
        let copied = || parts.iter().filter(|part| part.way == Way::Copy);
        let (targets, has_optional) =
            (Vec::from_iter(copied().map(|part| part.target.clone())), copied().any(|part| part.facts.may_be_live));
        let mut expected = Duration::ZERO;
        for (position, part) in parts.iter_mut().enumerate().filter(|(_, part)| part.way == Way::Copy) {
            part.pass_time = copies.approach(position, &part.dir).await.map_err(Setback::of_copy(position))?;
            expected += part.pass_time;
        }
        let limit =
            plan::freeze_limit(self.too_short, expected).filter(|limit| *limit <= plan::SHORT_FREEZE || !has_optional);
        let limit = limit.ok_or(Setback::TooSlow)?;
        // The passes can take minutes. A server that cannot save has been reported before them.
        if self.requested_at.elapsed() > plan::SHORT_FREEZE {
            for writer in freeze::writers(engine, &targets).await? {
                drop(redis::save(engine, &writer).await);
            }
        }

        let (writers, mut companions) = (freeze::ready_writers(engine, &targets, expected).await?, Vec::new());
        if parts.iter().any(|part| part.facts.is_single_file) {
            for writer in &writers {
                companions.extend(engine.find_companions(&writer.id).await?);
            }
        }
        let mut freeze = Freeze::prepare(engine, area, &targets, writers.clone(), limit).await?;
        let since = Instant::now();
        let captured = match freeze.begin().await {
            Ok(()) => freeze.hold(capture(engine, parts, copies, &companions)).await,
            Err(breach) => Err(breach),
        };
        freeze.thaw().await?;
        let (containers, time) = (writers.len(), since.elapsed());
        tracing::info!(
            volumes = targets.len(),
            containers,
            "froze the writers of a backup for {:.2} s",
            time.as_secs_f32()
        );
        self.long_freeze = self.long_freeze.or((time > plan::SHORT_FREEZE && containers > 0).then_some(time));
        captured?.map(|()| since)
    }

    /// Prepares the next attempt. It gives up a part that cannot be saved.
    async fn adapt(&mut self, setback: Setback) -> Result<(), VolumeFailure> {
        let copied = Vec::from_iter((0..self.parts.len()).filter(|position| self.parts[*position].way == Way::Copy));
        let mut hopeless: BTreeMap<usize, String> = BTreeMap::new();
        match setback {
            Setback::Failed(failure) => return Err(failure),
            Setback::TooShort => self.too_short += 1,
            Setback::TooSlow => {
                let rank =
                    |position: &usize| (self.parts[*position].facts.may_be_live, self.parts[*position].pass_time);
                let cause =
                    format!("its last pass needs too long a freeze; try again under less load, or {OTHER_METHODS}");
                hopeless.extend(copied.into_iter().max_by_key(rank).map(|position| (position, cause)));
                self.too_short = 0;
            }
            Setback::Container(writer) => {
                let cause = format!(
                    "container {} started or stopped during the last pass; try again when it is stable",
                    writer.name
                );
                let positions = writer.targets.iter().map(|target| copied[*target]);
                hopeless.extend(positions.filter(|own| self.parts[*own].strike()).map(|own| (own, cause.clone())));
            }
            Setback::Changed(positions) => {
                for position in positions {
                    let part = &mut self.parts[position];
                    if std::mem::take(&mut part.facts.is_idle) && part.way == Way::Watch {
                        self.remove_copies().await?;
                    } else if part.strike() || part.consistency == Consistency::Stopped {
                        hopeless.insert(position, part.changed());
                    }
                }
            }
            Setback::NoCopy(position, reason) => {
                let part = &mut self.parts[position];
                (part.facts.can_copy, part.obstacle) = (false, reason);
                self.remove_copies().await?;
            }
            Setback::Unsaved(position, cause) => {
                self.parts[position].facts.may_be_live = false;
                hopeless.insert(position, cause);
            }
        }
        for (position, cause) in hopeless.into_iter().rev() {
            tracing::info!(volume = %self.parts[position].name, "an attempt at a backup has failed: {cause}");
            self.remove_copies().await?;
            let part = &mut self.parts[position];
            if part.facts.may_be_live && part.facts.can_copy {
                part.facts.can_copy = false;
            } else if self.request.label.stack.is_none() {
                return Err(VolumeFailure::permanent(format!("cannot back up {}: {cause}", part.name.described())));
            } else {
                self.problems.insert(self.parts.remove(position).name, cause);
            }
        }
        Ok(())
    }

    async fn remove_copies(&mut self) -> Result<(), VolumeFailure> {
        match self.copies.take() {
            Some(copies) => copies.remove().await,
            None => Ok(()),
        }
    }
}

// === impl Setback ===

impl Setback {
    fn of_copy(position: usize) -> impl FnOnce(VolumeFailure) -> Setback {
        move |error| {
            if error.retryable { Setback::Changed(vec![position]) } else { Setback::NoCopy(position, error.message) }
        }
    }
}

impl From<VolumeFailure> for Setback {
    fn from(failure: VolumeFailure) -> Setback {
        Setback::Failed(failure)
    }
}

impl From<SaveError> for Setback {
    fn from(SaveError { failure, volume }: SaveError) -> Setback {
        match volume {
            Some(position) => Setback::Unsaved(position, failure.message),
            None => Setback::Failed(failure),
        }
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
            Breach::TimedOut => Setback::TooShort,
            Breach::Container(writer) => Setback::Container(writer),
            Breach::Engine(error) => error.into(),
        }
    }
}
