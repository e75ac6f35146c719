//! A disk that seals files as they are written.

use crate::aead::Framing;
use crate::{KeyId, Keyring, key_id_of};
use async_trait::async_trait;
use bytes::Bytes;
use seams::Disk;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::RwLock;

/// In front of every sealed file, so that a file that never was sealed is told from a broken one.
const MAGIC: &[u8; 8] = b"SWLSEAL1";
/// Directories below the root; a link in a circle ends there.
const DEPTH_MAX: usize = 8;
/// What opening a socket as a file says (the same number on every Linux).
const ENXIO: i32 = 6;

/// Seals every file below a directory, but for those that are named. A file opens only under its own name: swapping two of them
/// breaks both. What lies elsewhere passes through as it is.
pub struct EncryptedDisk {
    inner: Arc<dyn Disk>,
    root: PathBuf,
    /// Relative to the root.
    plaintext_files: &'static [&'static str],
    keyring: Arc<Keyring>,
    /// Writers share it; who seals files anew has it alone, so that nobody's write is undone.
    write_lock: RwLock<()>,
}

/// Why a file was not sealed anew.
enum ReencryptError {
    /// It cannot be read, or not be opened.
    Unreadable(io::Error),
    /// It cannot be written.
    Disk(io::Error),
}

// === impl EncryptedDisk ===

impl EncryptedDisk {
    /// Seals what is below `root`, except the files `clear` (paths relative to it).
    pub fn new(
        inner: Arc<dyn Disk>,
        root: impl Into<PathBuf>,
        plaintext_files: &'static [&'static str],
        keyring: Arc<Keyring>,
    ) -> EncryptedDisk {
        EncryptedDisk { inner, root: root.into(), plaintext_files, keyring, write_lock: RwLock::new(()) }
    }

    /// What authenticates a file's place; `None` when it is not to be sealed.
    fn context(&self, path: &Path) -> Option<Vec<u8>> {
        let relative = path.strip_prefix(&self.root).ok()?;
        let is_encrypted = self.plaintext_files.iter().all(|plaintext_files| Path::new(plaintext_files) != relative);
        is_encrypted.then(|| [b"file ", relative.as_os_str().as_encoded_bytes()].concat())
    }

    fn encrypt(&self, context: &[u8], plaintext: &[u8]) -> Bytes {
        self.keyring.seal_framed(Framing { prefix: MAGIC, context }, plaintext).1
    }

    /// The errors do not name the file: whoever reads one says which, as with the system's own errors.
    fn decrypt(&self, context: &[u8], mut file: Bytes) -> io::Result<Bytes> {
        let bad = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        if !file.starts_with(MAGIC) {
            return Err(bad(
                "it is not sealed; it was written before there was encryption at rest, or is no file of ours".into(),
            ));
        }
        let ciphertext = file.split_off(MAGIC.len());
        drop(file);
        self.keyring.open(context, ciphertext).map_err(|e| bad(e.to_string()))
    }

    /// Seals every file below the root anew that is sealed with another key than the current one, but for what is below the paths
    /// `skip`. Afterwards no file needs an older key. Gives the number of files.
    ///
    /// A file of the `copies` that cannot be opened is left as it is: it is damaged, nobody depends on it, and it must not keep the
    /// older keys for ever.
    ///
    /// # Errors
    /// When the disk says no, or another file cannot be opened; the others may have been sealed anew.
    pub async fn reencrypt(&self, skip: &[PathBuf], backups: &[PathBuf]) -> io::Result<usize> {
        // Whoever sealed with an older key has written when this is had.
        drop(self.write_lock.write().await);
        let current = self.keyring.current();
        let mut reencrypted = 0;
        let mut dirs = vec![(self.root.clone(), 0)];
        while let Some((dir, depth)) = dirs.pop() {
            for path in self.inner.list(&dir).await? {
                // A temporary file that a crash has left is never read.
                if skip.contains(&path) || path.extension().is_some_and(|e| e == "tmp") {
                    continue;
                }
                match self.reencrypt_file(&path, current).await {
                    Err(ReencryptError::Unreadable(error)) if backups.contains(&path) => {
                        tracing::warn!(file = %path.display(), %error, "a safety copy is damaged; it is of no use, and can be removed");
                    }
                    Err(ReencryptError::Unreadable(e) | ReencryptError::Disk(e)) => return Err(e),
                    Ok(Some(done)) => reencrypted += usize::from(done),
                    Ok(None) if depth < DEPTH_MAX => dirs.push((path, depth + 1)),
                    Ok(None) => return Err(io::Error::other(format!("{} lies too deep", path.display()))),
                }
            }
        }
        Ok(reencrypted)
    }

    /// `None` when it is no file.
    async fn reencrypt_file(&self, path: &Path, current: KeyId) -> Result<Option<bool>, ReencryptError> {
        let unreadable =
            |e: io::Error| ReencryptError::Unreadable(io::Error::new(e.kind(), format!("{}: {e}", path.display())));
        let _exclusive = self.write_lock.write().await;
        let file = match self.inner.read(path).await {
            Ok(Some(file)) => file,
            Err(e) if e.kind() == io::ErrorKind::IsADirectory => return Ok(None),
            // Gone since it was listed, or a directory of a disk that does not say so.
            Ok(None) => return Ok(None),
            // A socket; nobody ever sealed one.
            Err(e) if e.raw_os_error() == Some(ENXIO) => return Ok(Some(false)),
            Err(e) => return Err(unreadable(e)),
        };
        let Some(context) = self.context(path) else { return Ok(Some(false)) };
        match file.strip_prefix(MAGIC).and_then(key_id_of) {
            Some(id) if id != current => {}
            // Not ours, or up to date.
            _ => return Ok(Some(false)),
        }
        let plaintext = self.decrypt(&context, file).map_err(unreadable)?;
        // Whatever its mode was, a sealed file is the owner's alone.
        self.inner.write_atomic(path, self.encrypt(&context, &plaintext), 0o600).await.map_err(ReencryptError::Disk)?;
        Ok(Some(true))
    }
}

#[async_trait]
impl Disk for EncryptedDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        let file = self.inner.read(path).await?;
        match (file, self.context(path)) {
            (Some(file), Some(context)) => self.decrypt(&context, file).map(Some),
            (file, _) => Ok(file),
        }
    }

    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        let _shared = self.write_lock.read().await;
        let bytes = match self.context(path) {
            Some(context) => self.encrypt(&context, &bytes),
            None => bytes,
        };
        self.inner.write_atomic(path, bytes, mode).await
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        let _shared = self.write_lock.read().await;
        self.inner.remove(path).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(dir).await
    }

    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir(dir).await
    }

    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let _shared = self.write_lock.read().await;
        self.inner.remove_dir(dir).await
    }
}
