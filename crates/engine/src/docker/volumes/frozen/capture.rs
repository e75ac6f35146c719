//! Keeps the local copy from which a standby's rounds are sent, so that no freeze waits for the network.
//!
//! The copy lasts from round to round, which makes each pass incremental. It is not durable, and ends with the process.

use super::copies::Copies;
use super::freeze::{self, Breach, Freeze};
use super::{claim, plan};
use crate::docker::DockerEngine;
use crate::docker::volumes::probes::MountTable;
use crate::docker::volumes::threads::{blocking, sync_failure, transfer};
use crate::docker::volumes::{Target, directories, host_dir};
use crate::volumes::{capture_is_gone, no_such_volume};
use crate::{VolumeSize, VolumeWork, Volumes as _};
use model::{Capture, CapturedVolume, StandbyId, VolumeFailure, VolumeName};
use parking_lot::Mutex;
use seams::BoxStream;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use volume_sync::Pass;

/// The writers run this many times as long as they were frozen, so that freezes take at most 3% of the time.
const THAW_FACTOR: u32 = 33;
/// A search for changes that finds none is followed by a pause of this many times its duration.
const IDLE_FACTOR: u32 = 20;

/// The local copies of all standbys.
#[derive(Default)]
pub(in crate::docker) struct Captures(Mutex<BTreeMap<StandbyId, Entry>>);

struct Entry {
    volumes: BTreeSet<VolumeName>,
    local: Arc<tokio::sync::Mutex<LocalCopy>>,
}

#[derive(Default)]
struct LocalCopy {
    copies: Option<Copies>,
    /// The token and the result of the last capture, while the copies have exactly that data.
    held: Option<(String, Capture)>,
    /// The earliest time for the next capture.
    next_at: Option<Instant>,
}

/// A volume that is being captured.
struct Source {
    name: VolumeName,
    target: Target,
    dir: PathBuf,
    /// Whether it has a single file, whose companions are in a container and change without notice.
    has_single_file: bool,
}

fn failure_of(breach: Breach) -> VolumeFailure {
    match breach {
        Breach::TimedOut => VolumeFailure::permanent(format!(
            "the data changes so much that a round would freeze its writers for over {} s; replicate the database itself",
            plan::SHORT_FREEZE.as_secs()
        )),
        Breach::Container(writer) => {
            VolumeFailure::transient(format!("container {} started or stopped during the round", writer.name))
        }
        Breach::Engine(error) => VolumeFailure::transient(error.to_string()),
    }
}

async fn open(engine: &DockerEngine, name: &VolumeName, mounts: &MountTable) -> Result<Source, VolumeFailure> {
    let volume = engine.inspect_volume(name).await?.ok_or_else(|| no_such_volume(name))?;
    let data = host_dir(&volume)
        .ok_or_else(|| VolumeFailure::permanent(format!("volume {name} is not on the node's disk")))?;
    let examine = move |_: &_| {
        let dir = directories::resolve(&data)?;
        Ok((dir.join(model::FILE_SUBPATH).symlink_metadata().is_ok_and(|own| own.is_file()), dir))
    };
    let (has_single_file, dir) = blocking(&VolumeWork::default(), examine).await?;
    match mounts.below(&dir).into_iter().next() {
        Some(path) => {
            Err(VolumeFailure::permanent(format!("another file system is mounted at {path} in volume {name}")))
        }
        None => Ok(Source { name: name.clone(), target: Target::of(&volume), dir, has_single_file }),
    }
}

/// Creates the copies' directory. It leaves room for the temporary copy of a backup.
async fn create(engine: &DockerEngine, area: &Path, sources: &[Source]) -> Result<Copies, VolumeFailure> {
    let (work, own, mut size) = (VolumeWork::default(), area.to_owned(), VolumeSize::default());
    for source in sources {
        let VolumeSize { bytes, files } = engine.volume_measure(&source.name, &work).await?;
        size = VolumeSize { bytes: size.bytes.saturating_add(bytes), files: size.files.saturating_add(files) };
    }
    let measure = move |_: &_| {
        directories::create_private(&own)?;
        Ok((directories::disk_space(&own), directories::free_space(&own)?))
    };
    let (disk, free) = blocking(&work, measure).await?;
    let (room, needed) =
        (disk.map(|disk| plan::room(disk, free)).unwrap_or_default(), plan::copy_bytes(size).saturating_mul(2));
    if room.bytes < needed || room.files / 2 < size.files {
        return Err(VolumeFailure::permanent(format!(
            "the local copy of the data needs room for {} MiB on the disk of {}; free some space",
            needed.div_ceil(1 << 20),
            area.display()
        )));
    }
    Copies::create(area, free.bytes.saturating_sub(room.bytes), &work).await
}

/// Describes the copies after a pass that gave these digests.
async fn describe(sources: &[Source], digests: &[u128], freeze: Duration) -> Result<Capture, VolumeFailure> {
    let mut volumes = BTreeMap::new();
    for (source, digest) in sources.iter().zip(digests) {
        let dir = source.dir.clone();
        let found = blocking(&VolumeWork::default(), move |_| directories::identify(&dir)).await?;
        let digest = (!source.has_single_file).then(|| format!("{digest:x}"));
        volumes
            .insert(source.name.clone(), CapturedVolume { directory_id: found.id, is_empty: found.is_empty, digest });
    }
    Ok(Capture { volumes, freeze })
}

// === impl Captures ===

impl std::fmt::Debug for Captures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.lock().keys()).finish()
    }
}

impl Captures {
    /// Returns the standby's copy. It takes over or drops those of its predecessors, so that the disk needs room for only one.
    fn adopt(&self, standby: &StandbyId, volumes: &BTreeSet<VolumeName>) -> Arc<tokio::sync::Mutex<LocalCopy>> {
        let mut all = self.0.lock();
        let local =
            all.values().find(|own| own.volumes == *volumes).map(|own| Arc::clone(&own.local)).unwrap_or_default();
        all.retain(|_, own| own.volumes.is_disjoint(volumes));
        all.insert(standby.clone(), Entry { volumes: volumes.clone(), local: Arc::clone(&local) });
        local
    }

    /// See [`crate::Volumes::capture`].
    pub(in crate::docker) async fn take(
        &self,
        engine: &DockerEngine,
        standby: &StandbyId,
        token: &str,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<(Capture, Duration), VolumeFailure> {
        let local = self.adopt(standby, volumes);
        let mut local = local.lock().await;
        sleep_until(local.next_at.unwrap_or_else(Instant::now)).await;
        let (mounts, mut sources) = (MountTable::read().await, Vec::new());
        for name in volumes {
            sources.push(open(engine, name, &mounts).await?);
        }
        let updated = local.update(engine, &sources).await.inspect_err(|error| {
            // The copy may have become too large for its disk. The periodic cleanup deletes it.
            local.copies.take_if(|_| !error.retryable);
        })?;
        let (capture, moment) = updated.map_err(failure_of)?;
        local.held = Some((token.to_owned(), capture.clone()));
        Ok((capture, moment.elapsed()))
    }

    /// See [`crate::Volumes::send_captured`].
    pub(in crate::docker) async fn send(
        &self,
        standby: &StandbyId,
        token: &str,
        name: &VolumeName,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        let local = self.0.lock().get(standby).map(|own| Arc::clone(&own.local)).ok_or_else(capture_is_gone)?;
        let local = local.lock().await;
        let held = local.held.as_ref().filter(|(own, _)| own == token);
        let position = held.and_then(|(_, capture)| capture.volumes.keys().position(|own| own == name));
        let dir = local
            .copies
            .as_ref()
            .zip(position)
            .map(|(copies, position)| copies.data(position))
            .ok_or_else(capture_is_gone)?;
        // Nothing writes to the copy, so a live pass is exact. Unlike a final one, it lets the next skip unchanged files.
        transfer(stream, work, move |reader, writer, progress| {
            let sent = volume_sync::send(&dir, Pass::Live, reader, writer, progress);
            sent.map(|summary| summary.bytes).map_err(|error| sync_failure(&error))
        })
        .await
    }

    /// See [`crate::Volumes::keep_captures`].
    pub(in crate::docker) fn keep(&self, standbys: &BTreeSet<StandbyId>) {
        self.0.lock().retain(|id, _| standbys.contains(id));
    }
}

// === impl LocalCopy ===

impl LocalCopy {
    /// Brings the copies up to date, and returns the moment whose data they have. A breach leaves the copies usable.
    async fn update(
        &mut self,
        engine: &DockerEngine,
        sources: &[Source],
    ) -> Result<Result<(Capture, Instant), Breach>, VolumeFailure> {
        let (area, earlier) = (engine.volumes_dir().await?.with_file_name(claim::AREA), self.held.take());
        let copies = match &mut self.copies {
            Some(copies) => copies,
            none => none.insert(create(engine, &area, sources).await?),
        };
        let (began, mut digests, mut expected) = (Instant::now(), Vec::new(), Duration::ZERO);
        for (position, source) in sources.iter().enumerate() {
            // After a capture, one pass leaves as little for the freeze as several would.
            if earlier.is_some() {
                digests.push(copies.update(position, &source.dir, Pass::Live).await?.digest);
            } else {
                expected += copies.approach(position, &source.dir).await?;
            }
        }
        let unfrozen = describe(sources, &digests, Duration::ZERO).await?;
        if earlier.is_some_and(|(_, earlier)| earlier.has_same_data(&unfrozen)) {
            self.next_at = Some(Instant::now() + began.elapsed() * IDLE_FACTOR);
            return Ok(Ok((unfrozen, began)));
        }
        if expected > plan::SHORT_FREEZE * 3 / 2 {
            self.next_at = Some(Instant::now() + expected * IDLE_FACTOR);
            return Ok(Err(Breach::TimedOut));
        }

        let targets = Vec::from_iter(sources.iter().map(|source| source.target.clone()));
        let (writers, mut companions) = (freeze::ready_writers(engine, &targets, expected).await?, Vec::new());
        for writer in writers.iter().filter(|_| sources.iter().any(|source| source.has_single_file)) {
            companions.extend(engine.find_companions(&writer.id).await?);
        }
        let companions = companions.into_iter().map(|found| (found.volume.clone(), found)).collect::<BTreeMap<_, _>>();
        let (mut digests, mut archives) = (Vec::new(), Vec::new());
        let mut last_pass = async || {
            for (position, source) in sources.iter().enumerate() {
                digests.push(copies.update(position, &source.dir, Pass::Final).await?.digest);
                if let Some(found) = companions.get(source.name.as_str()) {
                    archives.push((position, engine.capture_companions(found, &copies.archive(position)).await?));
                }
            }
            Ok::<(), VolumeFailure>(())
        };
        let mut freeze = Freeze::prepare(engine, &area, &targets, writers, plan::SHORT_FREEZE).await?;
        let moment = Instant::now();
        let captured = match freeze.begin().await {
            Ok(()) => freeze.hold(last_pass()).await,
            Err(breach) => Err(breach),
        };
        let thawed = freeze.thaw().await;
        let frozen = moment.elapsed();
        self.next_at = Some(Instant::now() + frozen * THAW_FACTOR);
        match captured {
            Ok(copied) => thawed.and(copied)?,
            Err(breach) => return Ok(Err(breach)),
        }
        tracing::debug!("froze the writers of a standby's round for {:.3} s", frozen.as_secs_f32());
        for (position, has_archive) in archives {
            copies.install_companions(position, has_archive).await?;
        }
        Ok(Ok((describe(sources, &digests, frozen).await?, moment)))
    }
}
