//! The agent's state file: its assigned tasks with their statuses, and the plugins that it installed.

use crate::assignment_set::Position;
use crate::plugin_owners::OwnedPlugins;
use bytes::Bytes;
use model::{Task, VolumeName};
use seams::Disk;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The file format version. Fields are only ever added. A higher version means that a newer release wrote the file.
const VERSION: u32 = 1;

/// The file's content: MessagePack with field names, always rewritten in full.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct SavedState {
    pub(crate) version: u32,
    /// The position in the managers' assignment stream up to which updates have been applied.
    pub(crate) position: Option<Position>,
    /// The assigned tasks. Each has the status that the agent observed, not the status that the managers sent.
    pub(crate) tasks: Vec<Task>,
    /// The plugins that the agent installed.
    pub(crate) plugins: OwnedPlugins,
    /// The anonymous volumes that are not deleted with their tasks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) kept_volumes: BTreeSet<VolumeName>,
}

/// The error for an unusable state file.
#[derive(Debug, thiserror::Error)]
pub enum StateFileError {
    /// The file cannot be read.
    #[error("failed to read the agent's state file {}: {source}", path.display())]
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file cannot be decoded.
    #[error(
        "the agent's state file {} is damaged ({reason}); remove it and restart the Swarmlite daemon: the managers \
         will resend the node's tasks, and no container is stopped meanwhile",
        path.display()
    )]
    Damaged {
        /// The file's path.
        path: PathBuf,
        /// The decoding error.
        reason: String,
    },
    /// A newer release wrote the file.
    #[error("the agent's state file {} has version {found}, but this release supports only up to {VERSION}: start the newer release", path.display())]
    Newer {
        /// The file's path.
        path: PathBuf,
        /// The file's version.
        found: u32,
    },
}

pub(crate) async fn read(disk: &dyn Disk, path: &Path) -> Result<SavedState, StateFileError> {
    let path = path.to_owned();
    let bytes = match disk.read(&path).await {
        Ok(None) => return Ok(SavedState::default()),
        Ok(Some(bytes)) => bytes,
        Err(source) => return Err(StateFileError::Unreadable { path, source }),
    };
    let saved: SavedState = match model::persisted::decode(&bytes) {
        Ok(saved) => saved,
        Err(e) => return Err(StateFileError::Damaged { path, reason: e.to_string() }),
    };
    if saved.version > VERSION {
        return Err(StateFileError::Newer { path, found: saved.version });
    }
    Ok(saved)
}

pub(crate) async fn write(
    disk: &dyn Disk,
    path: &Path,
    position: Option<Position>,
    tasks: Vec<Task>,
    plugins: OwnedPlugins,
    kept_volumes: BTreeSet<VolumeName>,
) -> std::io::Result<()> {
    let saved = SavedState { version: VERSION, position, tasks, plugins, kept_volumes };
    let bytes = model::persisted::encode(&saved).map_err(std::io::Error::other)?;
    // Only the owner may read the file, because environment variables of containers often hold passwords.
    disk.write_atomic(path, Bytes::from(bytes), 0o600).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin_owners::{ClaimOutcome, PluginClaim};
    use crate::testing::test_plugin_task;

    // Promise: plugin-restart
    #[test]
    fn plugin_ownership_survives_serialization() {
        let task = test_plugin_task(1, "net", "registry/net:1");
        let mut saved = SavedState { version: VERSION, tasks: vec![task.clone()], ..SavedState::default() };
        let (name, remote) = ("net:latest".into(), "registry/net:1".into());
        let claim = PluginClaim { name, service: task.service_id, task: task.id, remote, found: None };
        assert_eq!(saved.plugins.claim(claim, |_| false), ClaimOutcome::Granted);
        let bytes = model::persisted::encode(&saved).unwrap();
        assert_eq!(model::persisted::decode::<SavedState>(&bytes).unwrap(), saved);
    }
}
