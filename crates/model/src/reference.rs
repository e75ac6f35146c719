//! A service's references to secrets and configs, and their target paths in the container.
//!
//! A *dependency* is a secret or a config. Its data can be updated, and each version of the data is a *payload*.

use crate::text::checked_text;
use crate::{
    ConfigId, ContainerSpec, DependencyId, DependencyKind, DependencyName, PayloadId, SecretId, Signal, Templating,
    limits,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A secret that each task of a service receives as a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretReference {
    /// The secret ID.
    pub secret_id: SecretId,
    /// The secret name, as the user specified it.
    pub secret_name: DependencyName,
    /// The file in the container.
    pub target: FileTarget,
    /// The selected data version. The API leaves it empty, and the control loops set it before they create a task.
    pub given: DataSelection,
    /// The environment variables that also receive the data. Parsed from [`crate::secret_env::SERVICE_LABEL`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub variables: BTreeSet<String>,
}

/// A config that each task of a service receives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigReference {
    /// The config ID.
    pub config_id: ConfigId,
    /// The config name, as the user specified it.
    pub config_name: DependencyName,
    /// How the container receives the config.
    pub target: ConfigTarget,
    /// The selected data version. The API leaves it empty, and the control loops set it before they create a task.
    pub given: DataSelection,
}

/// The version of a secret's or config's data that a task receives.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DataSelection {
    /// The version. `None` until the control loops select one.
    pub version: Option<u64>,
    /// The signal, if any, to send to the container after its file is updated in place to this version.
    pub signal: Option<Signal>,
    /// The template driver, if the data is a template.
    pub templating: Option<Templating>,
}

/// How a container receives a config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigTarget {
    /// A file in the container.
    File(FileTarget),
    /// The engine uses the config as a credential spec. The container gets no file.
    Runtime,
}

/// A file in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTarget {
    /// The path.
    pub path: TargetPath,
    /// The numeric owner.
    pub uid: u32,
    /// The numeric group.
    pub gid: u32,
    /// The permissions.
    pub mode: FileMode,
    /// Whether the data is a tar archive, which the container receives as a directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_directory: bool,
}

/// A file's permissions: at most `0o7777`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct FileMode(u32);

/// The error for a file mode above `0o7777`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid file mode {0:#o}: at most 0o7777")]
pub struct InvalidFileMode(pub u32);

/// The target path of a secret or config, as the user specified it. It is absolute, or relative to `/run/secrets`
/// (secrets) or `/` (configs). It cannot escape that base directory, because empty, `.` and `..` components are
/// rejected. Control characters are also rejected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TargetPath(String);
checked_text!(TargetPath, 0);

/// An error from parsing a target path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid target {path:?} of a secret or config: {reason}")]
pub struct InvalidTarget {
    /// The path, truncated to a readable length.
    pub path: String,
    /// The reason.
    pub reason: &'static str,
}

/// A conflict between a container's secret and config files, or a file at a reserved path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetConflict {
    /// Two secrets or two configs have the same target. The message matches SwarmKit's.
    #[error("{kind} references '{first}' and '{second}' have a conflicting target: '{target}'")]
    Same {
        /// `secret` or `config`.
        kind: &'static str,
        /// The name of the first.
        first: String,
        /// The name of the second.
        second: String,
        /// The shared target.
        target: String,
    },
    /// The target overlaps another file or a mount.
    #[error("the target '{target}' of {subject} conflicts with {other}: give another target")]
    Overlap {
        /// The target path.
        target: String,
        /// The kind and name of the secret or config.
        subject: String,
        /// A description of the conflicting file or mount.
        other: String,
    },
    /// A relative target resolves to a reserved path.
    #[error("invalid target '{target}' of {subject}: {reason}")]
    Reserved {
        /// The target path.
        target: String,
        /// The kind and name of the secret or config.
        subject: String,
        /// Why the path is reserved.
        reason: &'static str,
    },
    /// The service has too many references.
    #[error("a service can use at most {max} secrets and configs, not {0}", max = limits::DEPENDENCIES_PER_SERVICE_MAX)]
    TooMany(usize),
}

/// A container's reference to either a secret or a config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DependencyRef<'a> {
    /// The ID of the secret or config.
    pub id: DependencyId,
    /// The name, as the user specified it.
    pub name: &'a DependencyName,
    /// The target file. `None` for a runtime config.
    pub file: Option<&'a FileTarget>,
    /// The selected data version.
    pub selection: &'a DataSelection,
}

/// A secret or config file in a container, with its resolved path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DependencyFile<'a> {
    /// The ID of the secret or config.
    pub id: DependencyId,
    /// The selected data version.
    pub selection: &'a DataSelection,
    /// The name of the secret or config.
    pub name: &'a str,
    /// The absolute path in the container.
    pub path: String,
    /// Owner, group, mode.
    pub target: &'a FileTarget,
}

/// The base directory for relative secret targets.
pub const SECRETS_DIR: &str = "/run/secrets";

// === impl FileMode ===

impl FileMode {
    /// Docker's default: world-readable.
    pub const DEFAULT: FileMode = FileMode(0o444);

    /// Returns the permission bits.
    pub fn bits(self) -> u32 {
        self.0
    }
}

impl TryFrom<u32> for FileMode {
    type Error = InvalidFileMode;
    fn try_from(bits: u32) -> Result<Self, InvalidFileMode> {
        if bits <= 0o7777 { Ok(FileMode(bits)) } else { Err(InvalidFileMode(bits)) }
    }
}

impl From<FileMode> for u32 {
    fn from(mode: FileMode) -> u32 {
        mode.0
    }
}

// === impl TargetPath ===

impl TargetPath {
    /// Returns the path as the user specified it.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the absolute path, resolving a relative one against `base`.
    pub fn resolve(&self, base: &str) -> String {
        if self.0.starts_with('/') { self.0.clone() } else { format!("{}/{}", base.trim_end_matches('/'), self.0) }
    }
}

impl std::str::FromStr for TargetPath {
    type Err = InvalidTarget;
    fn from_str(s: &str) -> Result<Self, InvalidTarget> {
        let reject = |reason| {
            let ellipsis = s.chars().nth(64).map(|_| '…');
            Err(InvalidTarget { path: s.chars().take(64).chain(ellipsis).collect(), reason })
        };
        if s.is_empty() {
            return reject("it is empty");
        }
        if s.len() > limits::TARGET_PATH_BYTES_MAX {
            return reject("it is longer than 1024 bytes");
        }
        if s.chars().any(char::is_control) {
            return reject("it contains control characters");
        }
        for component in s.strip_prefix('/').unwrap_or(s).split('/') {
            match component {
                "" => return reject("it has an empty component (a double or trailing slash)"),
                "." | ".." => return reject("it has a component that is . or .."),
                long if long.len() > limits::FILE_NAME_BYTES_MAX => {
                    return reject("it has a component longer than 255 bytes");
                }
                _ => {}
            }
        }
        if let Some(reason) = reserved_reason(s) {
            return reject(reason);
        }
        Ok(TargetPath(s.to_owned()))
    }
}

// === impl ContainerSpec ===

impl ContainerSpec {
    /// Returns all secret and config references, secrets first.
    pub fn dependency_refs(&self) -> impl Iterator<Item = DependencyRef<'_>> {
        let secrets = self.secrets.iter().map(|r| DependencyRef {
            id: r.secret_id.clone().into(),
            name: &r.secret_name,
            file: Some(&r.target),
            selection: &r.given,
        });
        let configs = self.configs.iter().map(|r| DependencyRef {
            id: r.config_id.clone().into(),
            name: &r.config_name,
            file: match &r.target {
                ConfigTarget::File(target) => Some(target),
                ConfigTarget::Runtime => None,
            },
            selection: &r.given,
        });
        secrets.chain(configs)
    }

    /// Returns the selected data version of each reference, for modification.
    pub fn data_selections_mut(&mut self) -> impl Iterator<Item = (DependencyId, &mut DataSelection)> {
        let secrets = self.secrets.iter_mut().map(|r| (r.secret_id.clone().into(), &mut r.given));
        secrets.chain(self.configs.iter_mut().map(|r| (r.config_id.clone().into(), &mut r.given)))
    }

    /// Returns the container's secret and config files, secrets first.
    pub fn dependency_files(&self) -> impl Iterator<Item = DependencyFile<'_>> {
        self.dependency_refs().filter_map(|DependencyRef { id, name, file, selection: given }| {
            let target = file?;
            let base = match id.kind() {
                DependencyKind::Secret => SECRETS_DIR,
                DependencyKind::Config => "/",
            };
            Some(DependencyFile { id, selection: given, name: name.as_str(), path: target.path.resolve(base), target })
        })
    }

    /// Rejects targets that conflict with each other, with a mount or with a kernel file system. Call it before
    /// accepting a spec.
    pub fn check_targets(&self) -> Result<(), TargetConflict> {
        let count = self.secrets.len() + self.configs.len();
        if count > limits::DEPENDENCIES_PER_SERVICE_MAX {
            return Err(TargetConflict::TooMany(count));
        }
        let mut taken: BTreeMap<String, DependencyFile<'_>> = BTreeMap::new();
        for file in self.dependency_files() {
            // Relative config targets start at the root, so `proc/1/mem` must be rejected like `/proc/1/mem`.
            if let Some(reason) = reserved_reason(&file.path) {
                return Err(TargetConflict::Reserved {
                    target: file.target.path.to_string(),
                    subject: file.describe(),
                    reason,
                });
            }
            if let Some(other) = taken.get(&file.path) {
                return Err(other.collision_error(&file));
            }
            taken.insert(file.path.clone(), file);
        }
        for (path, file) in &taken {
            // A file can be mounted into a directory. Below the secrets directory, it would be written into it.
            let is_obstacle = |other: &&DependencyFile<'_>| !other.target.is_directory || is_below(path, SECRETS_DIR);
            if let Some(other) = ancestors(path).find_map(|dir| taken.get(dir).filter(is_obstacle)) {
                return Err(file.overlap_error(format!("{} at '{}'", other.describe(), other.path)));
            }
            for mount in &self.mounts {
                let target = mount.target.trim_end_matches('/');
                // `protected` is the target of the mount that provides this file. The secrets directory is mounted as a
                // whole, and each file outside it is mounted individually. A second mount at `protected` would hide the
                // file. A mount below `protected` would have no directory to be mounted on.
                let protected = if is_below(path, SECRETS_DIR) { SECRETS_DIR } else { path };
                let has_mount_points = file.target.is_directory && protected == path;
                if target == protected || is_below(target, protected) && !has_mount_points {
                    return Err(file.overlap_error(format!("the mount at '{}'", mount.target)));
                }
            }
        }
        Ok(())
    }

    /// Copies each reference's data version from the same reference in `from`. If `from` has no such reference, the
    /// version is cleared.
    pub fn copy_data_selections(&mut self, from: &ContainerSpec) {
        let mut selections: BTreeMap<DependencyId, &DataSelection> = BTreeMap::new();
        for reference in from.dependency_refs() {
            selections.entry(reference.id).or_insert(reference.selection);
        }
        for (id, given) in self.data_selections_mut() {
            *given = selections.get(&id).map(|given| DataSelection::clone(given)).unwrap_or_default();
        }
    }
}

// === impl DependencyRef ===

impl DependencyRef<'_> {
    /// Returns the ID of the selected payload, or `None` until the control loops select one.
    pub fn payload(&self) -> Option<PayloadId> {
        self.selection.payload(&self.id)
    }
}

// === impl DataSelection ===

impl DataSelection {
    fn payload(&self, id: &DependencyId) -> Option<PayloadId> {
        self.version.map(|version| PayloadId { of: id.clone(), version })
    }
}

// === impl DependencyFile ===

impl DependencyFile<'_> {
    /// Returns the ID of the file's payload, or `None` until the control loops select one.
    pub fn payload(&self) -> Option<PayloadId> {
        self.selection.payload(&self.id)
    }

    /// Returns `secret NAME` or `config NAME`.
    pub fn describe(&self) -> String {
        format!("{} {}", self.id.kind().as_str(), self.name)
    }

    fn collision_error(&self, second: &DependencyFile<'_>) -> TargetConflict {
        let kind = self.id.kind();
        if kind != second.id.kind() {
            return second.overlap_error(format!("{} at '{}'", self.describe(), self.path));
        }
        TargetConflict::Same {
            kind: kind.as_str(),
            first: self.name.to_owned(),
            second: second.name.to_owned(),
            target: second.target.path.to_string(),
        }
    }

    fn overlap_error(&self, other: String) -> TargetConflict {
        TargetConflict::Overlap { target: self.target.path.to_string(), subject: self.describe(), other }
    }
}

/// Returns the reason why this absolute path cannot be a target, if any. A target must not hide part of `/proc` or
/// `/sys`, or replace the secrets directory with a file.
fn reserved_reason(path: &str) -> Option<&'static str> {
    let under = |dir: &str| path == dir || is_below(path, dir);
    if under("/proc") || under("/sys") {
        return Some("files cannot be mounted under /proc or /sys");
    }
    (path == SECRETS_DIR || path == "/run").then_some("a file there would replace the secrets directory")
}

fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
}

/// Returns the parent directories of a path, except the root.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at]).filter(|dir| !dir.is_empty())
}

#[cfg(test)]
mod tests;
