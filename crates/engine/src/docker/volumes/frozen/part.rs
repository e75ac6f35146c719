//! One volume or host path of a point.

use super::plan::{self, Facts, Way};
use super::{OTHER_METHODS, change_times};
use crate::docker::DockerEngine;
use crate::docker::volumes::probes::MountTable;
use crate::docker::volumes::threads::blocking;
use crate::docker::volumes::{Target, adopted_dir, bound_dir, directories, host_dir, replacement};
use crate::volumes::no_such_volume;
use crate::{VolumeSize, VolumeWork};
use model::{Consistency, VolumeFailure, VolumeName};
use restic::{Survey, Upload};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A part is given up after it has spoiled this many attempts.
const STRIKES_MAX: usize = 3;

/// The backup of one volume or host path.
pub(super) struct Part {
    pub(super) name: VolumeName,
    pub(super) consistency: Consistency,
    pub(super) target: Target,
    /// The real path of the data. A host path can be a file.
    pub(super) dir: PathBuf,
    pub(super) facts: Facts,
    pub(super) way: Way,
    /// The state of the directory before the attempt, if restic reads it in place.
    pub(super) survey: Option<Survey>,
    /// The reason why it is not copied.
    pub(super) obstacle: String,
    /// The reason why a restore could not replace the data where it is.
    pub(super) restore_obstacle: Option<String>,
    /// The duration of the last pass before the freeze.
    pub(super) pass_time: Duration,
    /// Whether the freeze found companions of its single file, or `None` if no container has that file.
    pub(super) has_companions: Option<bool>,
    strikes: usize,
}

impl Part {
    /// Finds the data. `repository` is the location of the repository.
    pub(super) async fn open(
        engine: &DockerEngine,
        name: &VolumeName,
        consistency: Consistency,
        mounts: &MountTable,
        repository: &str,
    ) -> Result<Part, VolumeFailure> {
        let refuse = |reason: &str| VolumeFailure::permanent(format!("cannot back up {}: {reason}", name.described()));
        let (target, dir, restorable) = if let Some(path) = name.host_path() {
            let dir = replacement::resolve(engine, path).await?;
            if Path::new(repository).starts_with(&dir) {
                return Err(refuse(
                    "the repository is inside it; name it in the service label swarmlite.backup.exclude",
                ));
            }
            let restorable = replacement::check(&dir, mounts);
            (Target { volume: None, dir: Some(path.into()) }, dir, restorable)
        } else {
            let volume = engine.inspect_volume(name).await?.ok_or_else(|| no_such_volume(name))?;
            let data = host_dir(&volume).ok_or_else(|| {
                refuse("it uses a volume plugin or mounts a separate file system; back it up with the tools of that storage")
            })?;
            let (bound, is_exchanged) = (bound_dir(&volume), adopted_dir(&volume).is_none());
            let examine = move |_: &_| Ok((directories::resolve(&data)?, directories::describe(&data).map(drop)));
            let (dir, exchangeable) = blocking(&VolumeWork::default(), examine).await?;
            let restorable = match bound {
                Some(path) => {
                    replacement::resolve(engine, &path).await.and_then(|dir| replacement::check(&dir, mounts))
                }
                None => exchangeable.or_else(|error| if is_exchanged { Err(error) } else { Ok(()) }),
            };
            (Target::of(&volume), dir, restorable)
        };
        // restic reads other file systems below the directory, but a copy would omit them.
        let mount = mounts.below(&dir).into_iter().next();
        let may_be_live = matches!(consistency, Consistency::Live | Consistency::FrozenIfPossible);
        Ok(Part {
            name: name.clone(),
            consistency,
            target,
            dir,
            facts: Facts { can_copy: mount.is_none(), may_be_live, ..Facts::default() },
            way: Way::Watch,
            survey: None,
            obstacle: mount.map(|path| format!("another file system is mounted at its {path}")).unwrap_or_default(),
            restore_obstacle: restorable.err().map(|error| error.message),
            pass_time: Duration::ZERO,
            has_companions: None,
            strikes: 0,
        })
    }

    /// Collects the facts that decide its way.
    pub(super) async fn examine(&mut self, upload: &Upload) -> Result<(), VolumeFailure> {
        let (dir, has_mounts) = (self.dir.clone(), !self.facts.can_copy);
        let examine = move |_: &_| {
            let file = dir.metadata().ok().filter(|own| !own.is_dir()).map(|own| own.len());
            let has_single_file = dir.join(model::FILE_SUBPATH).symlink_metadata().is_ok_and(|own| own.is_file());
            Ok((file, has_single_file, file.is_none() && change_times::show_all_writes(&dir, has_mounts)))
        };
        let (file, has_single_file, shows_all_writes) = blocking(&VolumeWork::default(), examine).await?;
        if let Some(bytes) = file {
            // restic reads only directories.
            self.facts = Facts {
                size: VolumeSize { bytes, files: 1 },
                is_single_file: true,
                can_copy: true,
                ..Facts::default()
            };
            return Ok(());
        }
        let survey = upload.survey(&self.dir).await?;
        let is_frozen = matches!(self.consistency, Consistency::Frozen | Consistency::FrozenIfPossible);
        self.facts = Facts {
            size: VolumeSize { bytes: survey.bytes(), files: survey.files() },
            is_idle: is_frozen && shows_all_writes && survey.idle_time() >= plan::IDLE_TIME,
            is_single_file: is_frozen && has_single_file,
            can_copy: is_frozen && self.facts.can_copy,
            can_watch: shows_all_writes || self.consistency == Consistency::Stopped,
            ..self.facts
        };
        self.survey = Some(survey);
        Ok(())
    }

    /// Counts an attempt that the part has spoiled, and returns true if it gets no other.
    pub(super) fn strike(&mut self) -> bool {
        self.strikes += 1;
        self.strikes >= STRIKES_MAX
    }

    /// Explains why a part that is in use cannot be saved.
    pub(super) fn uncopied(&self) -> String {
        format!("it is in use, and has no temporary copy: {}; correct that, or {OTHER_METHODS}", self.obstacle)
    }

    /// Explains why a part that keeps changing cannot be saved.
    pub(super) fn changed(&self) -> String {
        let others = format!("stop the other containers and programs that write to {}", self.dir.display());
        match (self.consistency, self.way) {
            (Consistency::Stopped, _) => {
                format!("it changed during the backup although its tasks were stopped; {others}")
            }
            (_, Way::Copy) => format!("it changed while its containers were frozen; {others}, or {OTHER_METHODS}"),
            _ => self.uncopied(),
        }
    }
}
