//! Simulated files of the embedded engine's containers, for `docker cp`.
//!
//! A container starts with the empty directory `/tmp`. Only directories and the data of regular files are kept.

use crate::{Archive, EngineError};
use base64::Engine as _;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::time::Duration;

/// The size limit for an archive, and for all files of a container.
pub(super) const MAX_BYTES: usize = 16 << 20;
/// How long a download waits for its client.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The bit of Go's file modes that marks a directory.
const GO_DIRECTORY_BIT: u32 = 1 << 31;

/// The files of one container, by the components of their paths. A directory has no data.
#[derive(Clone)]
pub(super) struct FileTree(BTreeMap<Vec<String>, Option<Bytes>>);

impl Default for FileTree {
    fn default() -> FileTree {
        FileTree(BTreeMap::from([(Vec::new(), None), (components("/tmp"), None)]))
    }
}

impl FileTree {
    /// Returns the archive of a path. As in Docker, the names start with the path's last component, which may be `.`.
    pub(super) fn read(&self, container: &str, path: &str) -> Result<Archive, EngineError> {
        let root = components(path);
        let data = self.0.get(&root).ok_or_else(|| no_such_file(container, path))?;
        let name = root.last().filter(|_| !path.ends_with("/.")).map_or(".", String::as_str);
        let (size, mode) = data.as_ref().map_or((0, GO_DIRECTORY_BIT | 0o755), |data| (data.len(), 0o644));
        let stat = serde_json::json!({
            "name": name, "size": size, "mode": mode, "mtime": "1970-01-01T00:00:00Z", "linkTarget": "",
        });
        let content = self.pack(&root, name).map_err(|e| EngineError::Failed(format!("cannot read {path}: {e}")))?;
        Ok(Archive {
            stat: base64::engine::general_purpose::STANDARD.encode(stat.to_string()),
            content: stream::iter([Ok(Bytes::from(content))]).boxed(),
            stall_timeout: STALL_TIMEOUT,
        })
    }

    /// Extracts an archive into a directory. A failure changes nothing.
    pub(super) fn extract(&mut self, container: &str, path: &str, archive: &[u8]) -> Result<(), EngineError> {
        let root = components(path);
        if self.0.get(&root).ok_or_else(|| no_such_file(container, path))?.is_some() {
            return Err(EngineError::Rejected("extraction point is not a directory".into()));
        }
        let mut changed = self.clone();
        changed.unpack(&root, archive).map_err(|e| EngineError::Rejected(format!("invalid tar archive: {e}")))?;
        let size = |(path, data): (&Vec<String>, &Option<Bytes>)| {
            path.iter().map(String::len).sum::<usize>() + data.as_ref().map_or(0, Bytes::len)
        };
        if changed.0.iter().map(size).sum::<usize>() > MAX_BYTES {
            return Err(too_large());
        }
        *self = changed;
        Ok(())
    }

    /// Adds the selected files of another container.
    pub(super) fn add_from(&mut self, other: FileTree, is_selected: impl Fn(&std::path::Path) -> bool) {
        self.0.extend(other.0.into_iter().filter(|(path, _)| is_selected(format!("/{}", path.join("/")).as_ref())));
    }

    fn pack(&self, root: &[String], name: &str) -> io::Result<Vec<u8>> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, data) in &self.0 {
            let Some(rest) = path.strip_prefix(root) else { continue };
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(if data.is_some() { tar::EntryType::Regular } else { tar::EntryType::Directory });
            header.set_mode(if data.is_some() { 0o644 } else { 0o755 });
            let data = data.as_deref().unwrap_or_default();
            header.set_size(data.len() as u64);
            let path = rest.iter().fold(name.to_owned(), |path, part| format!("{path}/{part}"));
            builder.append_data(&mut header, path, data)?;
        }
        builder.into_inner()
    }

    fn unpack(&mut self, root: &[String], archive: &[u8]) -> io::Result<()> {
        let mut archive = tar::Archive::new(archive);
        for entry in archive.entries()? {
            let mut entry = entry?;
            let path = [root.to_vec(), components(&String::from_utf8_lossy(&entry.path_bytes()))].concat();
            let kind = entry.header().entry_type();
            if kind.is_dir() {
                self.0.insert(path, None);
            } else if kind.is_file() {
                let mut data = Vec::new();
                entry.read_to_end(&mut data)?;
                self.0.insert(path, Some(data.into()));
            }
        }
        Ok(())
    }
}

pub(super) fn too_large() -> EngineError {
    EngineError::Rejected(format!("--engine embedded allows at most {} MiB of files in a container", MAX_BYTES >> 20))
}

fn components(path: &str) -> Vec<String> {
    path.split('/').filter(|part| !matches!(*part, "" | "." | "..")).map(str::to_owned).collect()
}

fn no_such_file(container: &str, path: &str) -> EngineError {
    EngineError::NotFound(format!("Could not find the file {path} in container {container}"))
}
