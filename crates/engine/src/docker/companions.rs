//! Copies the [companions](crate::companions) of a stopped container into a container that has not started.
//!
//! The engine's API serves the files, because the layout of a container's directory depends on the storage driver. The
//! stopped container is only read, and an interrupted copy can be repeated.

mod mounted;
pub(super) mod saved;
mod stand_ins;
mod transfer;

use super::exec::path_segment;
use super::{DockerEngine, Endpoint, READ_TIMEOUT, observe, thread};
use crate::companions::{MountedPaths, is_companion, select};
use crate::{ContainerPhase, EngineError};
use bollard::models::{ChangeType, ContainerInspectResponse};
use bollard::query_parameters::InspectContainerOptions;
use stand_ins::StandIns;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use transfer::Sink;

/// The time limit for a whole copy.
const COPY_TIMEOUT: Duration = Duration::from_mins(10);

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
    /// See [`crate::Engine::copy_companions`].
    pub(super) async fn copy_from(&self, from: &str, to: &str) -> Result<(), EngineError> {
        within_limit(self.copy_without_timeout(from, to)).await
    }

    /// See [`crate::Engine::has_current_companions`].
    pub(super) async fn are_companions_current(&self, id: &str) -> Result<bool, EngineError> {
        let container = self.inspect_fully(id).await?;
        let mut changed = self.mounted_files(&container, &container, id).await?;
        changed.retain(|_, is_unchanged| !*is_unchanged);
        if changed.is_empty() {
            return Ok(true);
        }
        // A volume that was restored or moved brings its own companions.
        if self.files_in_volumes(&container).await?.iter().any(|(target, _)| changed.contains_key(target)) {
            return Ok(false);
        }
        // Only the names are compared, because a mount's target may lead through a symbolic link.
        let name = |path: &Path| PathBuf::from(path.file_name().unwrap_or_default());
        let is_outdated = |path: &PathBuf| changed.keys().any(|file| is_companion(&name(path), &name(file.as_ref())));
        Ok(!self.written_paths(id).await?.iter().any(is_outdated))
    }

    async fn copy_without_timeout(&self, from: &str, to: &str) -> Result<(), EngineError> {
        let (old, new) = (self.inspect_fully(from).await?, self.inspect_fully(to).await?);
        let (old_state, new_state) = (observe::state(old.clone()), observe::state(new.clone()));
        if old_state.phase != ContainerPhase::Exited || !accepts_files(&new) {
            return Ok(());
        }
        let files = self.mounted_files(&old, &new, to).await?;
        if files.is_empty() {
            return Ok(());
        }

        let changes = self.written_paths(from).await?;
        let mut mounts = MountedPaths::default();
        let targets = [&old, &new].into_iter().flat_map(|container| container.mounts.iter().flatten());
        for target in targets.filter_map(|mount| mount.destination.as_ref()).collect::<BTreeSet<_>>() {
            let resolved = self.resolve_target(to, Path::new(target), &changes).await?;
            mounts.files.extend(files.get(target).map(|is_unchanged| (resolved.clone(), *is_unchanged)));
            mounts.all.push(resolved);
        }
        let selection = select(&changes, &mounts);
        for path in &selection.outdated {
            tracing::warn!(
                "container {} starts without {path}, because the mounted file beside it was changed or replaced after \
                 container {old} had stopped; to save it, run `docker cp {old}:{path} .` on this node",
                new_state.name,
                old = old_state.name,
                path = path.display(),
            );
        }
        if selection.copied.is_empty() {
            return Ok(());
        }
        let _stand_ins = StandIns::create(&self.run_dir, &old, &new);
        self.transfer(from, Sink::Container(to), &selection).await?;
        self.flush_containers().await
    }

    pub(super) async fn inspect_fully(&self, id: &str) -> Result<ContainerInspectResponse, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(path_segment(id)?, None::<InspectContainerOptions>);
        self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await
    }

    /// Lists the paths that a container has added to its image, or changed in it.
    async fn written_paths(&self, id: &str) -> Result<BTreeSet<PathBuf>, EngineError> {
        const DELETED: ChangeType = ChangeType::_2;
        let client = self.client().await?;
        let call = client.container_changes(id);
        let changes = self.call_with_timeout("list a container's changed files", COPY_TIMEOUT, call).await?;
        let written = changes.into_iter().flatten().filter(|change| change.kind != DELETED);
        Ok(written.map(|change| change.path.into()).collect::<BTreeSet<_>>())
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
