//! What a service is granted of secrets and configs, and where a container finds it.

use crate::text::checked_text;
use crate::{
    ConfigId, ContainerSpec, DependencyId, DependencyKind, DependencyName, PayloadId, SecretId, Signal, Templating,
    limits,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A secret that each task of a service gets as a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretReference {
    /// Which.
    pub secret_id: SecretId,
    /// Its name, as the user wrote it.
    pub secret_name: DependencyName,
    /// Where it is put.
    pub target: FileTarget,
    /// Which version of the data. Nothing from the API; the control loops fill it in before they make a task.
    pub given: DataSelection,
}

/// A config that each task of a service gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigReference {
    /// Which.
    pub config_id: ConfigId,
    /// Its name, as the user wrote it.
    pub config_name: DependencyName,
    /// Where it is put.
    pub target: ConfigTarget,
    /// Which version of the data. Nothing from the API; the control loops fill it in before they make a task.
    pub given: DataSelection,
}

/// Which version of some data a task is given.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DataSelection {
    /// The version; `None` before the control loops have chosen one.
    pub version: Option<u64>,
    /// What the container is told when this version takes the place of another in its files; `None` for nothing.
    pub signal: Option<Signal>,
    /// The data is a template.
    pub templating: Option<Templating>,
}

/// What a config is used as.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigTarget {
    /// A file in the container.
    File(FileTarget),
    /// Something of the engine's (a credential spec); no file.
    Runtime,
}

/// A file in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTarget {
    /// Where.
    pub path: TargetPath,
    /// Its owner, a number.
    pub uid: u32,
    /// Its group, a number.
    pub gid: u32,
    /// Its permissions.
    pub mode: FileMode,
}

/// A file's permissions: at most `0o7777`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct FileMode(u32);

/// A number that is no file's permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid file mode {0:#o}: at most 0o7777")]
pub struct InvalidFileMode(pub u32);

/// Where in a container a secret or config is put, as the user wrote it: an absolute path, or one that is relative to
/// `/run/secrets` (secrets) or `/` (configs). It climbs nowhere: no component is empty, `.` or `..`; no control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TargetPath(String);
checked_text!(TargetPath, 0);

/// A string that is no target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid target {path:?} of a secret or config: {reason}")]
pub struct InvalidTarget {
    /// The target, cut to a readable length.
    pub path: String,
    /// What is wrong.
    pub reason: &'static str,
}

/// Files of a container that get into each other's way, or where none may be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetConflict {
    /// Two secrets, or two configs, are put at the same place. (SwarmKit's words.)
    #[error("{kind} references '{first}' and '{second}' have a conflicting target: '{target}'")]
    Same {
        /// `secret` or `config`.
        kind: &'static str,
        /// The name of one.
        first: String,
        /// The name of the other.
        second: String,
        /// Where.
        target: String,
    },
    /// One is put below the other, or at a mount.
    #[error("the target '{target}' of {subject} conflicts with {other}: give another target")]
    Overlap {
        /// Where.
        target: String,
        /// Of what, with its name.
        subject: String,
        /// What is there already.
        other: String,
    },
    /// A relative target ends where none may be put.
    #[error("invalid target '{target}' of {subject}: {reason}")]
    Reserved {
        /// Where.
        target: String,
        /// Of what, with its name.
        subject: String,
        /// What is there.
        reason: &'static str,
    },
    /// Too many for one service.
    #[error("a service can use at most {max} secrets and configs, not {0}", max = limits::DEPENDENCIES_PER_SERVICE_MAX)]
    TooMany(usize),
}

/// What a container says of a secret or config that it is granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DependencyRef<'a> {
    /// Of what.
    pub id: DependencyId,
    /// Its name, as the user wrote it.
    pub name: &'a DependencyName,
    /// Where it is put; `None` when it is not to be a file.
    pub file: Option<&'a FileTarget>,
    /// Which version of it.
    pub selection: &'a DataSelection,
}

/// A file that a container is given: where, with which owner and mode, and of what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DependencyFile<'a> {
    /// Of what.
    pub id: DependencyId,
    /// Which version of it.
    pub selection: &'a DataSelection,
    /// The name of the secret or config.
    pub name: &'a str,
    /// The absolute path in the container.
    pub path: String,
    /// Owner, group, mode.
    pub target: &'a FileTarget,
}

/// The directory in a container that relative targets of secrets are put in.
pub const SECRETS_DIR: &str = "/run/secrets";

// === impl FileMode ===

impl FileMode {
    /// Docker's default: everybody may read.
    pub const DEFAULT: FileMode = FileMode(0o444);

    /// The bits.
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
    /// As the user wrote it.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The absolute path, taken from `base` when it is relative.
    pub fn resolve(&self, base: &str) -> String {
        if self.0.starts_with('/') { self.0.clone() } else { format!("{}/{}", base.trim_end_matches('/'), self.0) }
    }
}

impl std::str::FromStr for TargetPath {
    type Err = InvalidTarget;
    fn from_str(s: &str) -> Result<Self, InvalidTarget> {
        let reject = |reason| Err(InvalidTarget { path: s.chars().take(64).collect(), reason });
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
    /// What it is granted: every secret and config that it refers to, secrets first.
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

    /// Which version it is given of each, to be changed.
    pub fn data_selections_mut(&mut self) -> impl Iterator<Item = (DependencyId, &mut DataSelection)> {
        let secrets = self.secrets.iter_mut().map(|r| (r.secret_id.clone().into(), &mut r.given));
        secrets.chain(self.configs.iter_mut().map(|r| (r.config_id.clone().into(), &mut r.given)))
    }

    /// The files that it is given, secrets first.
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

    /// Refuses files that get into each other's, a mount's or the kernel's way. To be asked before a spec is taken.
    pub fn check_targets(&self) -> Result<(), TargetConflict> {
        let count = self.secrets.len() + self.configs.len();
        if count > limits::DEPENDENCIES_PER_SERVICE_MAX {
            return Err(TargetConflict::TooMany(count));
        }
        let mut taken: BTreeMap<String, DependencyFile<'_>> = BTreeMap::new();
        for file in self.dependency_files() {
            // Relative targets of configs begin at the root: `proc/1/mem` is as bad as `/proc/1/mem`.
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
            if let Some(other) = ancestors(path).find_map(|dir| taken.get(dir)) {
                return Err(file.overlap_error(format!("{} at '{}'", other.describe(), other.path)));
            }
            for mount in &self.mounts {
                let target = mount.target.trim_end_matches('/');
                // A mount on or below one of our files or the directory of the secrets would hide it, or find no place.
                let protected = if is_below(path, SECRETS_DIR) { SECRETS_DIR } else { path };
                if target == protected || is_below(target, protected) {
                    return Err(file.overlap_error(format!("the mount at '{}'", mount.target)));
                }
            }
        }
        Ok(())
    }

    /// Gives every reference what the same reference is given in `from`; nothing where there is none.
    pub fn copy_data_selections(&mut self, from: &ContainerSpec) {
        let mut selections: BTreeMap<DependencyId, &DataSelection> = BTreeMap::new();
        for grant in from.dependency_refs() {
            selections.entry(grant.id).or_insert(grant.selection);
        }
        for (id, given) in self.data_selections_mut() {
            *given = selections.get(&id).map(|given| DataSelection::clone(given)).unwrap_or_default();
        }
    }
}

// === impl DependencyRef ===

impl DependencyRef<'_> {
    /// The version of the data that it is given; `None` before the control loops have chosen one.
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
    /// The version of the data that is its content; `None` before the control loops have chosen one.
    pub fn payload(&self) -> Option<PayloadId> {
        self.selection.payload(&self.id)
    }

    /// `secret NAME` or `config NAME`.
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

/// Why no file may be put at this absolute path: what the kernel shows there is not ours to cover, and the directory of all
/// secrets is no file.
fn reserved_reason(path: &str) -> Option<&'static str> {
    let under = |dir: &str| path == dir || is_below(path, dir);
    if under("/proc") || under("/sys") {
        return Some("nothing can be put under /proc or /sys");
    }
    (path == SECRETS_DIR || path == "/run").then_some("it is a directory that secrets are put in")
}

fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
}

/// The directories that a path is in, but for the root.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at]).filter(|dir| !dir.is_empty())
}

#[cfg(test)]
mod tests;
