//! Stores secret and config files in memory for the embedded engine. A file set holds the files of one owner, such as a
//! task.

use crate::EngineError;
use crate::files::{FileMount, FileSetId, HostFile, HostFiles, mounts};
use async_trait::async_trait;
use model::Data;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The embedded engine's equivalent of a tmpfs.
#[derive(Debug, Default)]
pub(crate) struct MemoryFiles {
    sets: Mutex<BTreeMap<FileSetId, FileSet>>,
}

#[derive(Debug, Default)]
struct FileSet {
    files: BTreeMap<String, Data>,
    note: Option<String>,
}

/// A stored file, exposed for tests and invariant checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    /// The file set that it belongs to.
    pub set_id: FileSetId,
    /// Its path in the container.
    pub path: String,
    /// Its content.
    pub data: Data,
}

// === impl MemoryFiles ===

impl MemoryFiles {
    pub(crate) fn all(&self) -> Vec<StoredFile> {
        let sets = self.sets.lock();
        let of = |(set_id, set): (&FileSetId, &FileSet)| {
            let stored = |(path, data): (&String, &Data)| StoredFile {
                set_id: set_id.clone(),
                path: path.clone(),
                data: data.clone(),
            };
            set.files.iter().map(stored).collect::<Vec<_>>()
        };
        sets.iter().flat_map(of).collect()
    }

    pub(crate) fn lose_all(&self) {
        self.sets.lock().clear();
    }

    /// Returns the first mount whose source does not exist.
    pub(crate) fn missing<'a>(&self, mounts: &'a [FileMount]) -> Option<&'a FileMount> {
        let sets = self.sets.lock();
        mounts.iter().find(|m| {
            let stored =
                |(set_id, set): (&FileSetId, &FileSet)| m.source == source(set_id, None) && !set.files.is_empty();
            let single = |(set_id, set): (&FileSetId, &FileSet)| {
                m.source.starts_with(&source(set_id, None)) && set.files.contains_key(&m.target)
            };
            !sets.iter().any(|p| stored(p) || single(p))
        })
    }
}

fn source(set_id: &FileSetId, number: Option<usize>) -> String {
    let number = number.map(|n| n.to_string()).unwrap_or_default();
    format!("memory:{}/{}/{number}", set_id.space(), set_id.owner())
}

#[async_trait]
impl HostFiles for MemoryFiles {
    async fn put(&self, set_id: &FileSetId, files: &[HostFile]) -> Result<Vec<FileMount>, EngineError> {
        let mut sets = self.sets.lock();
        let exists = |path: &String| sets.get(set_id).is_some_and(|p| p.files.contains_key(path));
        if let Some(gone) = files.iter().find(|f| f.data.is_none() && !exists(&f.path)) {
            return Err(EngineError::Failed(format!(
                "{} is missing, and this node has no copy of that secret or config to restore it from",
                gone.path
            )));
        }
        let set = sets.entry(set_id.clone()).or_default();
        set.files.extend(files.iter().filter_map(|f| Some((f.path.clone(), f.data.clone()?))));
        Ok(mounts(files, |n| source(set_id, n)))
    }

    async fn set_note(&self, set_id: &FileSetId, note: &str) -> Result<(), EngineError> {
        self.sets.lock().entry(set_id.clone()).or_default().note = Some(note.to_owned());
        Ok(())
    }

    async fn note(&self, set_id: &FileSetId) -> Result<Option<String>, EngineError> {
        Ok(self.sets.lock().get(set_id).and_then(|p| p.note.clone()))
    }

    async fn remove(&self, set_id: &FileSetId) -> Result<(), EngineError> {
        self.sets.lock().remove(set_id);
        Ok(())
    }

    async fn list(&self, space: &str) -> Result<Vec<String>, EngineError> {
        Ok(self.sets.lock().keys().filter(|p| p.space() == space).map(|p| p.owner().to_owned()).collect())
    }

    async fn clear(&self, space: &str) -> Result<(), EngineError> {
        self.sets.lock().retain(|p, _| p.space() != space);
        Ok(())
    }
}
