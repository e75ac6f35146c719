//! The names with which a volume takes over a single file of the host.
//!
//! A volume can bind only a directory, and the file's own has the whole project. The volume therefore binds a new
//! directory beside the file, which has a hard link to it. Docker Compose still finds every write in the file.

/// The end of the directory's name.
const SUFFIX: &str = ".swarmlite";

/// Returns the directory that the volume of a file binds.
pub fn directory_of(file: &str) -> String {
    let (parent, name) = file.rsplit_once('/').unwrap_or(("", file));
    format!("{parent}/.{name}{SUFFIX}")
}

/// Returns the file that a directory stands for, if it is the result of [`directory_of`].
pub(crate) fn file_of(directory: &str) -> Option<String> {
    let (parent, name) = directory.rsplit_once('/')?;
    Some(format!("{parent}/{}", name.strip_prefix('.')?.strip_suffix(SUFFIX)?))
}
