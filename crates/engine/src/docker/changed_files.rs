//! Copies the files that a stopped container has changed into a container that has not started.
//!
//! The engine's API serves the files, because the layout of a container's directory depends on the storage driver. The
//! stopped container is only read, and an interrupted copy can be repeated.

mod mounted;
pub(super) mod saved;
mod stand_ins;
mod transfer;

use super::exec::path_segment;
use super::raw::RequestBody;
use super::{DockerEngine, Endpoint, READ_TIMEOUT, observe, thread};
use crate::changed_files::{Change, MountedPaths, select};
use crate::{ContainerPhase, CopyScope, EngineError};
use bollard::models::{ChangeType, ContainerInspectResponse};
use bollard::query_parameters::InspectContainerOptionsBuilder;
use bytes::Bytes;
use compact::Collect;
use http::Method;
use http_body_util::Full;
use stand_ins::StandIns;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use transfer::Sink;
use volume_sync::Progress;

/// The time limit for a whole copy.
const COPY_TIMEOUT: Duration = Duration::from_mins(10);
/// A copy above this size must leave as much space free as it takes, because the task history keeps several copies.
const SMALL_COPY_BYTES: u64 = 16 << 20;

/// Returns true if a container has not started, and its root file system is writable.
fn accepts_files(container: &ContainerInspectResponse) -> bool {
    let is_read_only = container.host_config.as_ref().is_some_and(|host| host.readonly_rootfs == Some(true));
    observe::state(container.clone()).phase == ContainerPhase::Created && !is_read_only
}

async fn within_limit(copy: impl Future<Output = Result<(), EngineError>>) -> Result<(), EngineError> {
    let timed_out = EngineError::Timeout { call: "copy the files", after: COPY_TIMEOUT };
    tokio::time::timeout(COPY_TIMEOUT, copy).await.unwrap_or(Err(timed_out))
}

// === impl DockerEngine ===

impl DockerEngine {
    /// See [`crate::Engine::copy_changed_files`].
    pub(super) async fn copy_changes(&self, from: &str, to: &str, scope: CopyScope) -> Result<(), EngineError> {
        within_limit(self.copy_without_timeout(from, to, scope)).await
    }

    async fn copy_without_timeout(&self, from: &str, to: &str, scope: CopyScope) -> Result<(), EngineError> {
        let (old, new) = (self.inspect_fully(from, false).await?, self.inspect_fully(to, false).await?);
        let (old_state, new_state) = (observe::state(old.clone()), observe::state(new.clone()));
        if old_state.phase != ContainerPhase::Exited || !accepts_files(&new) {
            return Ok(());
        }
        let scope = if old.image == new.image { scope } else { CopyScope::Companions };
        let files = self.mounted_files(&old, &new, to).await?;
        if scope == CopyScope::Companions && files.is_empty() {
            return Ok(());
        }
        let changes = self.list_changes(from).await?;
        let mut mounts = MountedPaths::default();
        let targets = [&old, &new].into_iter().flat_map(|container| container.mounts.iter().flatten());
        for target in targets.filter_map(|mount| mount.destination.as_ref()).collect_set() {
            let resolved = self.resolve_target(to, Path::new(target), &changes).await?;
            mounts.files.extend(files.get(target).map(|is_unchanged| (resolved.clone(), *is_unchanged)));
            mounts.all.push(resolved);
        }
        let selection = select(&changes, &mounts, scope);
        for path in &selection.outdated {
            tracing::warn!(
                "container {} starts without {path}, because the mounted file beside it was changed or replaced after \
                 container {old} had stopped; to save it, run `docker cp {old}:{path} .` on this node",
                new_state.name,
                old = old_state.name,
                path = path.display(),
            );
        }
        if selection.copied.is_empty() && selection.deleted.is_empty() {
            return Ok(());
        }
        if scope == CopyScope::All {
            self.check_space(from, &old).await?;
        }
        let _stand_ins = StandIns::create(&self.run_dir, &old, &new);
        self.transfer(from, Sink::Container(to), &selection).await?;
        for path in &selection.deleted {
            self.delete_path(to, path).await?;
        }
        self.flush_containers().await
    }

    pub(super) async fn inspect_fully(
        &self,
        id: &str,
        with_size: bool,
    ) -> Result<ContainerInspectResponse, EngineError> {
        let (client, options) = (self.client().await?, InspectContainerOptionsBuilder::new().size(with_size).build());
        let call = client.inspect_container(path_segment(id)?, Some(options));
        self.call_with_timeout("inspect a container", if with_size { COPY_TIMEOUT } else { READ_TIMEOUT }, call).await
    }

    async fn list_changes(&self, id: &str) -> Result<BTreeMap<PathBuf, Change>, EngineError> {
        let client = self.client().await?;
        let call = client.container_changes(id);
        let changes = self.call_with_timeout("list a container's changed files", COPY_TIMEOUT, call).await?;
        let convert = |kind| match kind {
            ChangeType::_0 => Change::Modified,
            ChangeType::_1 => Change::Added,
            ChangeType::_2 => Change::Deleted,
        };
        Ok(changes.into_iter().flatten().map(|change| (change.path.into(), convert(change.kind))).collect_map())
    }

    /// Returns the size of a container's changed files. The engine may read the whole image for that, so the container's
    /// own directory is measured if the storage driver names one.
    #[allow(clippy::disallowed_methods)] // this crate is the I/O boundary to the engine
    async fn changed_bytes(&self, id: &str, container: &ContainerInspectResponse) -> Result<u64, EngineError> {
        let upper = container.graph_driver.as_ref().and_then(|driver| driver.data.get("UpperDir")).map(PathBuf::from);
        if let Some(dir) = upper.filter(|_| matches!(self.endpoint, Endpoint::Unix(_)))
            && let Ok(Ok(usage)) = seams::spawn_blocking(move || volume_sync::measure(&dir, &Progress::new())).await
        {
            return Ok(usage.bytes);
        }
        Ok(self.inspect_fully(id, true).await?.size_rw.and_then(|size| u64::try_from(size).ok()).unwrap_or(0))
    }

    async fn check_space(&self, id: &str, container: &ContainerInspectResponse) -> Result<(), EngineError> {
        let bytes = self.changed_bytes(id, container).await?;
        if bytes <= SMALL_COPY_BYTES {
            return Ok(());
        }
        match self.measure_disks().await?.iter().map(|disk| disk.free_bytes).min() {
            Some(free) if free / 2 < bytes => Err(EngineError::Failed(format!(
                "they take {} MiB and need twice that much free space, but the engine's disk has {} MiB",
                bytes >> 20,
                free >> 20
            ))),
            _ => Ok(()),
        }
    }

    /// Deletes a path. The API has no call for that, so this extracts a hard link to itself: the engine removes what is
    /// in the place of an entry, and then fails to create the link (`Unpack` in moby/go-archive).
    async fn delete_path(&self, id: &str, path: &Path) -> Result<(), EngineError> {
        let (name, mut header) = (path.strip_prefix("/").unwrap_or(path), tar::Header::new_gnu());
        header.set_entry_type(tar::EntryType::Link);
        header.set_size(0);
        let mut archive = tar::Builder::new(Vec::new());
        let archive = archive.append_link(&mut header, name, name).and_then(|()| archive.into_inner());
        let archive = archive.map_err(|e| EngineError::Failed(format!("cannot delete {}: {e}", path.display())))?;
        let body = RequestBody::new(Full::new(Bytes::from(archive)));
        let extracted = self.send_archive_request(Method::PUT, id, &[("path", "/")], body).await.map(drop);
        if extracted.as_ref().is_err_and(EngineError::is_unavailable) {
            return extracted;
        }
        if self.stat(id, path).await?.is_some() {
            tracing::warn!(container = id, ?extracted, "failed to delete {} again after a restart", path.display());
        }
        Ok(())
    }

    /// Makes the files of containers durable. If this process cannot see the engine's directories, that is left to the
    /// kernel, which flushes an overlay file system when the engine unmounts it after each call.
    #[allow(clippy::disallowed_methods)] // this crate is the I/O boundary to the engine
    async fn flush_containers(&self) -> Result<(), EngineError> {
        let Endpoint::Unix(_) = self.endpoint else { return Ok(()) };
        let dirs = self.find_engine_dirs().await?;
        let flush = |dir: &PathBuf| match std::fs::File::open(dir).and_then(|dir| Ok(rustix::fs::syncfs(dir)?)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(EngineError::Failed(format!("failed to flush {}: {error}", dir.display())))
            }
            _ => Ok(()),
        };
        thread::spawn("swarmlite-flush", move || dirs.iter().try_for_each(flush))?.1.await
    }
}
