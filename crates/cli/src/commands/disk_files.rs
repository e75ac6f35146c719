//! The user's files and environment, from which a Compose project is loaded.

use crate::context::MAX_FILE_BYTES;
use crate::error::CliError;
use crate::project_flags::ProjectFlags;
use deploy::project::Workspace;
use stack::FileSource;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

/// Gives the loader access to the disk and the environment. Each path is read once, because it may be a pipe.
pub(super) struct DiskFiles {
    read: RefCell<BTreeMap<String, io::Result<Vec<u8>>>>,
    flags: ProjectFlags,
}

/// Reads at most [`MAX_FILE_BYTES`] bytes, so that a path such as `/dev/zero` cannot exhaust the memory.
#[allow(clippy::disallowed_methods)] // `FileSource` is the loader's I/O trait, and this is its implementation.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20)));
    }
    Ok(bytes)
}

impl DiskFiles {
    pub(super) fn new(flags: &ProjectFlags) -> DiskFiles {
        DiskFiles { read: RefCell::default(), flags: flags.clone() }
    }

    /// Returns the directory in which relative paths start, seen from the process's own.
    fn base(&self) -> &Path {
        Path::new(self.flags.directory.as_deref().unwrap_or_default())
    }
}

impl FileSource for DiskFiles {
    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        match self.read.borrow_mut().entry(path.to_owned()).or_insert_with(|| read_bounded(&self.base().join(path))) {
            Ok(bytes) => Ok(bytes.clone()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(io::Error::new(error.kind(), "no such file or directory"))
            }
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.flags.variable(name).or_else(|| std::env::var(name).ok())
    }
}

impl Workspace for DiskFiles {
    /// Returns the working directory, keeping symlinks as the user's shell does (`$PWD`).
    fn working_directory(&self) -> Result<PathBuf, CliError> {
        let real = std::env::current_dir()
            .map_err(|error| CliError::text(format!("failed to get the working directory: {error}")))?;
        let logical = std::env::var_os("PWD").map(PathBuf::from).filter(|logical| logical.is_absolute());
        let is_same_dir = |logical: &PathBuf| logical.canonicalize().is_ok_and(|path| path == real);
        let own = logical.filter(is_same_dir).unwrap_or(real);
        Ok(if self.flags.directory.is_some() { own.join(self.base()).components().collect() } else { own })
    }
}
