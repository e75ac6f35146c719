//! Finds where a container's mounts are, and whether a mounted single file is still as a stopped container left it.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the host's paths

use crate::docker::file_link;
use crate::docker::{DockerEngine, Endpoint, observe};
use crate::{EngineError, Execs as _, Host as _};
use base64::Engine as _;
use bollard::models::{ContainerInspectResponse, MountPoint};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The bits of Go's file modes that are set for anything but a regular file.
const GO_TYPE_BITS: u64 = 0x8f28_0000;

/// The source of a mount that may be a single file.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Source {
    path: PathBuf,
    /// The directory in which a move or a restore exchanges the volume's data.
    volume: Option<PathBuf>,
}

/// A container's last run.
#[derive(Debug, Clone, Copy)]
struct Run {
    started: SystemTime,
    finished: SystemTime,
}

/// The source of a mount of the stopped container, as found on the host.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// A single file, and whether the successor mounts it as it was left.
    File(bool),
    Other,
    Invisible,
}

// === impl DockerEngine ===

impl DockerEngine {
    /// Returns the targets of the old container's writable single files, and whether the new container mounts each as
    /// it was left.
    pub(super) async fn mounted_files(
        &self,
        old: &ContainerInspectResponse,
        new: &ContainerInspectResponse,
        new_id: &str,
    ) -> Result<BTreeMap<String, bool>, EngineError> {
        let state = old.state.clone().unwrap_or_default();
        let time = |text: Option<String>| text.as_deref().and_then(parse_time).unwrap_or(UNIX_EPOCH);
        let run = Run { started: time(state.started_at), finished: time(state.finished_at) };
        let mut files = BTreeMap::new();
        let writable: Vec<&MountPoint> = old.mounts.iter().flatten().filter(|mount| mount.rw != Some(false)).collect();
        for mount in writable {
            let (Some(target), Some(source)) = (&mount.destination, self.source(old, mount).await?) else { continue };
            let next = new.mounts.iter().flatten().find(|next| next.destination == mount.destination);
            let next = match next {
                Some(next) => self.source(new, next).await?.map(|next| next.path),
                None => None,
            };
            let has_same_source = next.as_ref() == Some(&source.path);
            let found = match self.endpoint {
                Endpoint::Unix(_) => seams::spawn_blocking(move || examine(&source, next.as_deref(), run)).await.ok(),
                Endpoint::Tcp(_) => None,
            };
            let is_unchanged = match found.unwrap_or(Found::Invisible) {
                Found::File(is_unchanged) => is_unchanged,
                Found::Other => continue,
                Found::Invisible if !has_same_source => false,
                // The engine shows only the modification time.
                Found::Invisible => match self.stat(new_id, Path::new(target)).await? {
                    Some(stat) if stat["mode"].as_u64().is_some_and(|mode| mode & GO_TYPE_BITS == 0) => {
                        stat["mtime"].as_str().and_then(parse_time).is_some_and(|at| !is_after(at, run.finished))
                    }
                    _ => continue,
                },
            };
            files.insert(target.clone(), is_unchanged);
        }
        Ok(files)
    }

    /// Returns the container's writable files that have a volume of their own, each with its target and its host path.
    pub(super) async fn files_in_volumes(
        &self,
        container: &ContainerInspectResponse,
    ) -> Result<Vec<(String, PathBuf)>, EngineError> {
        let mut files = Vec::new();
        for mount in container.mounts.iter().flatten() {
            let is_visible = matches!(self.endpoint, Endpoint::Unix(_));
            if is_visible && mount.rw != Some(false) && subpath(container, mount) == Some(model::FILE_SUBPATH) {
                let source = self.source(container, mount).await?;
                files.extend(mount.destination.clone().zip(source.map(|source| source.path)));
            }
        }
        Ok(files)
    }

    async fn source(&self, of: &ContainerInspectResponse, mount: &MountPoint) -> Result<Option<Source>, EngineError> {
        if mount.typ.as_deref() == Some("bind") {
            return Ok(mount.source.as_ref().map(|path| Source { path: path.into(), volume: None }));
        }
        let name = mount.name.as_ref().and_then(|name| name.parse().ok());
        let Some((subpath, name)) = subpath(of, mount).zip(name) else { return Ok(None) };
        let place = self.volume_place(&name).await.map_err(|error| EngineError::Failed(error.message))?;
        let own = PathBuf::from(mount.source.clone().unwrap_or_default());
        let data = place.and_then(|place| place.directory).map_or_else(|| own.clone(), PathBuf::from);
        let volume = own.parent().filter(|_| data == own).map(Path::to_owned);
        Ok(Some(Source { path: data.join(subpath), volume }))
    }

    /// Resolves the symbolic links in a mount's target. A changed directory is known not to be one.
    pub(super) async fn resolve_target(
        &self,
        id: &str,
        target: &Path,
        changes: &BTreeSet<PathBuf>,
    ) -> Result<PathBuf, EngineError> {
        let mut resolved = PathBuf::from("/");
        for name in target.iter().skip(1) {
            resolved.push(name);
            if !changes.contains(&resolved)
                && let Some(stat) = self.stat(id, &resolved).await?
                && let Some(link) = stat["linkTarget"].as_str().filter(|link| !link.is_empty())
            {
                resolved = link.into();
            }
        }
        Ok(resolved)
    }

    /// Returns the engine's description of a path in a container, or `None` if it does not exist.
    pub(super) async fn stat(&self, id: &str, path: &Path) -> Result<Option<Value>, EngineError> {
        let stat = match self.stat_path(id, &path.to_string_lossy()).await {
            Err(EngineError::NotFound(_)) => return Ok(None),
            stat => base64::engine::general_purpose::STANDARD.decode(stat?).ok(),
        };
        let invalid = || EngineError::Failed(format!("the engine's description of {} is invalid", path.display()));
        stat.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(invalid).map(Some)
    }
}

fn subpath<'a>(container: &'a ContainerInspectResponse, mount: &MountPoint) -> Option<&'a str> {
    let target = mount.destination.as_deref().map(Path::new);
    let requested = container.host_config.as_ref()?.mounts.as_ref()?;
    let requested = requested.iter().find(|requested| requested.target.as_deref().map(Path::new) == target)?;
    requested.volume_options.as_ref()?.subpath.as_deref().filter(|subpath| !subpath.is_empty())
}

fn parse_time(rfc3339: &str) -> Option<SystemTime> {
    Some(UNIX_EPOCH + observe::since_epoch(rfc3339)?)
}

/// A time in the future does not count. It is from before a power cut that has set the clock back.
fn is_after(time: SystemTime, limit: SystemTime) -> bool {
    time > limit && time <= SystemTime::now()
}

/// Uses the time of the file's last status change, because a restore preserves the modification time. A restore can
/// also prepare its copy while the container runs, and put it in place later.
fn examine(source: &Source, next: Option<&Path>, run: Run) -> Found {
    let Ok(file) = fs::metadata(&source.path) else { return Found::Invisible };
    if !file.is_file() {
        return Found::Other;
    }
    let changed = file_link::changed_at(&file, next.and_then(Path::parent));
    let next = next.and_then(|path| fs::metadata(path).ok());
    let exchanged = source.volume.as_ref().and_then(|dir| fs::metadata(dir).ok()?.modified().ok());
    Found::File(
        next.is_some_and(|next| (next.dev(), next.ino()) == (file.dev(), file.ino()))
            && !is_after(changed, run.finished)
            && !file.created().is_ok_and(|at| is_after(at, run.started))
            && !exchanged.is_some_and(|at| is_after(at, run.finished)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn file_must_be_the_one_that_the_container_left() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("app.db"), dir.path().join("other.db"));
        fs::write(&other, "rows").unwrap();
        fs::write(&path, "rows").unwrap();
        fs::File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        let (source, now) = (Source { path: path.clone(), volume: None }, SystemTime::now());
        let earlier = now - Duration::from_secs(60);
        let (after, before) = (Run { started: now, finished: now }, Run { started: earlier, finished: earlier });
        assert_eq!(examine(&source, Some(&path), after), Found::File(true));
        assert_eq!(examine(&source, Some(&path), before), Found::File(false));
        assert_eq!(examine(&source, Some(&other), after), Found::File(false));
        assert_eq!(examine(&source, None, after), Found::File(false));

        fs::File::open(dir.path()).unwrap().set_modified(now + Duration::from_nanos(1)).unwrap();
        let exchanged = Source { volume: Some(dir.path().into()), ..source };
        assert_eq!(examine(&exchanged, Some(&path), after), Found::File(false));
        assert_eq!(examine(&Source { path: dir.path().into(), volume: None }, None, after), Found::Other);
    }
}
