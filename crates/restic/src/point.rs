//! The layout of a point, and the functions that list and restore points.
//!
//! A volume is in the directory `/volumes/NAME` of the snapshot, and a host path below `/paths`. The tags repeat the
//! names with their sizes, so that a list needs no other file.

use crate::directory::Scan;
use crate::error::{Cause, Error};
use crate::process::{Session, Settings};
use crate::sandbox::Place;
use crate::snapshot::{APPARENT_BYTES, BYTES, EMPTY, POINT, Snapshot, VOLUME, escape, unescape_text};
use crate::{Restic, clean_cache, directory, on_directory, probe, snapshots, version};
use model::{BackupInfo, BackupPoint, BackupRepository, PointLabel, VolumeFailure, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

/// The prefix of a tag with a volume's `NAME:BYTES:APPARENT_BYTES:FILES`.
const DATA: &str = "data=";
/// The prefixes of the tags with the fields of a [`PointLabel`].
const STACK: &str = "stack=";
const VERSION: &str = "version=";
const MISSING: &str = "missing=";

/// Returns the directory of a volume or a host path in a point, relative to its root.
pub(crate) fn place_of(name: &VolumeName) -> PathBuf {
    match name.host_path() {
        Some(path) => Path::new("paths").join(path.trim_start_matches('/')),
        None => Path::new("volumes").join(name.as_str()),
    }
}

/// Returns the tags of a point. Those with the prefix [`VOLUME`] only help users of restic to find a volume's backups.
pub(crate) fn tags(label: &PointLabel, volumes: &[(&VolumeName, &Scan)], is_hidden_from_older: bool) -> Vec<String> {
    let mut tags = vec![POINT.to_owned()];
    tags.extend(label.stack.iter().map(|stack| format!("{STACK}{}", escape(stack.as_bytes()))));
    tags.extend((label.version > 0).then(|| format!("{VERSION}{}", label.version)));
    tags.extend(label.missing.iter().map(|data| format!("{MISSING}{}", escape(data.as_bytes()))));
    for (name, scan) in volumes {
        let escaped = escape(name.as_str().as_bytes());
        tags.push(format!("{DATA}{escaped}:{}:{}:{}", scan.bytes, scan.apparent_bytes, scan.files));
        tags.extend((!is_hidden_from_older && name.host_path().is_none()).then(|| format!("{VOLUME}{escaped}")));
    }
    tags
}

impl Snapshot {
    /// Returns the point that the snapshot is. It has no volumes for the state or for images. The sizes include the holes
    /// of sparse files unless `is_sparse`.
    pub(crate) fn point(&self, is_sparse: bool) -> BackupPoint {
        let info = self.info(if is_sparse { BYTES } else { APPARENT_BYTES });
        let name = |text: &str| unescape_text(text)?.parse::<VolumeName>().ok();
        if !self.has(POINT) {
            let volumes = self
                .values(VOLUME)
                .filter_map(name)
                .map(|name| (name, (info.bytes, info.files)))
                .collect::<BTreeMap<_, _>>();
            return BackupPoint { info, volumes, label: PointLabel::default() };
        }
        let volume = |text: &str| {
            let [own, bytes, apparent, files] = Vec::from_iter(text.split(':'))[..] else { return None };
            Some((name(own)?, (if is_sparse { bytes } else { apparent }.parse().ok(), files.parse().ok()?)))
        };
        let volumes: BTreeMap<VolumeName, (Option<u64>, u64)> = self.values(DATA).filter_map(volume).collect();
        let bytes = volumes.values().try_fold(0, |sum: u64, (bytes, _)| Some(sum.saturating_add((*bytes)?)));
        let label = PointLabel {
            stack: self.values(STACK).find_map(unescape_text),
            version: self.number(VERSION).unwrap_or(0),
            missing: self.values(MISSING).filter_map(unescape_text).collect(),
        };
        BackupPoint { info: BackupInfo { bytes, ..info }, volumes, label }
    }
}

impl Restic {
    /// Returns the restorable points of all swarms that have one of the volumes, oldest first. Each size is the disk
    /// space that a restore on this node needs.
    pub async fn list_points(
        &self,
        repository: &BackupRepository,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<Vec<BackupPoint>, VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            let is_sparse = version(&session).await?.restores_sparse_files();
            let all = snapshots(&session).await?;
            clean_cache(&session).await;
            let is_on_own_disk = probe::is_on_own_disk(&session).await;
            let mut points = Vec::from_iter(all.iter().filter(|own| own.is_complete).map(|own| own.point(is_sparse)));
            points.retain(|point| point.volumes.keys().any(|name| volumes.contains(name)));
            points.iter_mut().for_each(|point| point.info.is_on_own_disk = is_on_own_disk);
            Ok(points)
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }

    /// Restores volumes, each with the ID of its backup and an empty directory, and writes them to disk. Stores the
    /// number of bytes written in `progress`.
    ///
    /// It takes no lock, so that it works on a full or read-only repository and does not block backups.
    pub async fn restore(
        &self,
        repository: &BackupRepository,
        volumes: &[(&VolumeName, &str, &Path)],
        progress: &AtomicU64,
    ) -> Result<(), VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            let (is_sparse, all) = (version(&session).await?.restores_sparse_files(), snapshots(&session).await?);
            let mut by_snapshot: BTreeMap<usize, Vec<(&VolumeName, &Path)>> = BTreeMap::new();
            for &(name, id, dir) in volumes {
                let has_it =
                    |own: &Snapshot| own.is_complete && own.has_id(id) && own.point(true).volumes.contains_key(name);
                let position = all.iter().position(has_it).ok_or_else(|| {
                    let data = name.described();
                    let detail =
                        format!("backup {id:?} of {data} was not found; choose one from `swarmlite backup ls`");
                    Error::outside_restic(Cause::Other, detail)
                })?;
                by_snapshot.entry(position).or_default().push((name, dir));
            }
            for (position, volumes) in by_snapshot {
                restore(&session, &all[position], &volumes, is_sparse, progress).await?;
            }
            clean_cache(&session).await;
            Ok(())
        };
        result.await.map_err(|error: Error| {
            // A concurrent prune can move data that the restore is about to read. The next attempt finds the data in
            // its new location.
            let is_retryable =
                error.cause == Cause::Damaged || error.cause == Cause::Other && error.reports_missing_file;
            let failure = error.into_failure(repository);
            VolumeFailure { retryable: failure.retryable || is_retryable, ..failure }
        })
    }
}

async fn restore(
    session: &Session,
    snapshot: &Snapshot,
    volumes: &[(&VolumeName, &Path)],
    is_sparse: bool,
    progress: &AtomicU64,
) -> Result<(), Error> {
    let is_point = snapshot.has(POINT);
    let place = |&(name, dir): &(&VolumeName, &Path)| match is_point {
        true => Place { inside: place_of(name), dir: dir.to_owned() },
        false => Place::root(dir),
    };
    let dirs = Vec::from_iter(volumes.iter().map(place));
    if !snapshot.has(EMPTY) {
        let includes = Vec::from_iter(dirs.iter().filter(|_| is_point).map(|own| include_option(&own.inside)));
        let mut args = vec!["restore", "--json", "--no-lock", "--target=.", snapshot.id.as_str()];
        args.extend(includes.iter().map(String::as_str).chain(is_sparse.then_some("--sparse")));
        session.run(&args, Settings { dirs: &dirs, progress: Some(progress), ..Settings::default() }).await?;
    }
    for Place { dir, .. } in &dirs {
        let root = snapshot.root();
        let finish = move |dir: &Path| root.map_or(Ok(()), |root| root.apply(dir)).and_then(|()| directory::sync(dir));
        on_directory("restore the metadata of", dir, finish).await?;
    }
    Ok(())
}

/// Returns the option that selects exactly this directory, although restic takes it for a pattern.
fn include_option(place: &Path) -> String {
    let mut option = "--include=/".to_owned();
    for character in place.to_string_lossy().chars() {
        option.extend(r"\*?[".contains(character).then_some('\\').into_iter().chain([character]));
    }
    option
}
