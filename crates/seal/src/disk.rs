//! A [`Disk`] that encrypts files as they are written.

use crate::aead::Framing;
use crate::{KeyId, Keyring, key_id_of};
use async_trait::async_trait;
use bytes::Bytes;
use seams::Disk;
use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::RwLock;

/// The prefix of every encrypted file. It distinguishes a file that was never encrypted from a corrupt one.
const MAGIC: &[u8; 8] = b"SWLSEAL1";
/// The maximum directory depth below the root. It stops symlink loops.
const DEPTH_MAX: usize = 8;
/// The error from opening a socket as a file. The number is the same on every Linux architecture.
const ENXIO: i32 = 6;

/// Encrypts every file below a directory, except for a list of plaintext files. A file decrypts only under its own
/// name, so swapping two files makes both unreadable. Paths outside the directory pass through unchanged.
pub struct EncryptedDisk {
    inner: Arc<dyn Disk>,
    root: PathBuf,
    /// The files that stay unencrypted, relative to the root.
    plaintext_files: &'static [&'static str],
    keyring: Arc<Keyring>,
    /// Writers take this lock in shared mode. Re-encryption takes it exclusively, so that it cannot overwrite a
    /// concurrent write.
    write_lock: RwLock<()>,
}

/// An error from re-encrypting a file.
enum ReencryptError {
    /// The file cannot be read or decrypted.
    Unreadable(io::Error),
    /// The file cannot be written.
    Disk(io::Error),
}

// === impl EncryptedDisk ===

impl EncryptedDisk {
    /// Creates a disk that encrypts everything below `root`, except `plaintext_files` (relative to `root`).
    pub fn new(
        inner: Arc<dyn Disk>,
        root: impl Into<PathBuf>,
        plaintext_files: &'static [&'static str],
        keyring: Arc<Keyring>,
    ) -> EncryptedDisk {
        EncryptedDisk { inner, root: root.into(), plaintext_files, keyring, write_lock: RwLock::new(()) }
    }

    /// Returns the associated data that binds a file to its path, or `None` if the file stays unencrypted.
    fn context(&self, path: &Path) -> Option<Vec<u8>> {
        let relative = path.strip_prefix(&self.root).ok()?;
        let is_encrypted = self.plaintext_files.iter().all(|plaintext_files| Path::new(plaintext_files) != relative);
        is_encrypted.then(|| [b"file ", relative.as_os_str().as_encoded_bytes()].concat())
    }

    /// Encrypts a file, in place if its buffer is not shared.
    fn encrypt(&self, context: &[u8], plaintext: Bytes) -> Bytes {
        let framing = Framing { prefix: MAGIC, context };
        if plaintext.is_unique() {
            self.keyring.seal_framed(framing, Cow::Owned(Vec::from(plaintext))).1
        } else {
            self.keyring.seal_framed(framing, Cow::Borrowed(&plaintext[..])).1
        }
    }

    /// Decrypts a file. Like an OS error, the returned error does not name the file, so the caller must add the name.
    fn decrypt(&self, context: &[u8], mut file: Bytes) -> io::Result<Bytes> {
        let bad = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        if !file.starts_with(MAGIC) {
            return Err(bad("it is not encrypted, so it is damaged or Swarmlite did not write it".into()));
        }
        let ciphertext = file.split_off(MAGIC.len());
        drop(file);
        self.keyring.open(context, ciphertext).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
    }

    /// Re-encrypts every file below the root that uses an older key, except below the paths in `skip`. Afterward, no
    /// file needs an older key. Returns the number of re-encrypted files.
    ///
    /// `expendable` lists files and directories that the node can do without. If such a file cannot be decrypted, it is
    /// skipped with a warning. Failing instead would prevent the caller from ever removing the older keys.
    ///
    /// # Errors
    /// Fails on a disk error, or if any other file cannot be decrypted. Some files may have been re-encrypted by then.
    pub async fn reencrypt(&self, skip: &[PathBuf], expendable: &[PathBuf]) -> io::Result<usize> {
        // Wait for in-flight writes, which may have used an older key.
        drop(self.write_lock.write().await);
        let current = self.keyring.current();
        let mut reencrypted = 0;
        let mut dirs = vec![(self.root.clone(), 0)];
        while let Some((dir, depth)) = dirs.pop() {
            for path in self.inner.list(&dir).await? {
                // A crash can leave a temporary file behind. Nothing reads it, so it needs no re-encryption.
                if skip.contains(&path) || path.extension().is_some_and(|e| e == "tmp") {
                    continue;
                }
                match self.reencrypt_file(&path, current).await {
                    Err(ReencryptError::Unreadable(error)) if expendable.iter().any(|e| path.starts_with(e)) => {
                        tracing::warn!(
                            file = %path.display(), %error,
                            "an old Raft snapshot or the saved log of a task is unreadable; you can delete this file"
                        );
                    }
                    Err(ReencryptError::Unreadable(e) | ReencryptError::Disk(e)) => return Err(e),
                    Ok(Some(done)) => reencrypted += usize::from(done),
                    Ok(None) if depth < DEPTH_MAX => dirs.push((path, depth + 1)),
                    Ok(None) => {
                        return Err(io::Error::other(format!(
                            "directory {} is nested more than {DEPTH_MAX} levels deep; check for a symlink loop",
                            path.display()
                        )));
                    }
                }
            }
        }
        Ok(reencrypted)
    }

    /// Re-encrypts one file and returns whether it changed. Returns `None` if the path is not a file.
    async fn reencrypt_file(&self, path: &Path, current: KeyId) -> Result<Option<bool>, ReencryptError> {
        let unreadable =
            |e: io::Error| ReencryptError::Unreadable(io::Error::new(e.kind(), format!("{}: {e}", path.display())));
        let _exclusive = self.write_lock.write().await;
        let file = match self.inner.read(path).await {
            Ok(Some(file)) => file,
            Err(e) if e.kind() == io::ErrorKind::IsADirectory => return Ok(None),
            // The file was deleted after it was listed. Some `Disk` implementations also return `None` for a directory.
            Ok(None) => return Ok(None),
            // A socket, which is never encrypted.
            Err(e) if e.raw_os_error() == Some(ENXIO) => return Ok(Some(false)),
            Err(e) => return Err(unreadable(e)),
        };
        let Some(context) = self.context(path) else { return Ok(Some(false)) };
        match file.strip_prefix(MAGIC).and_then(key_id_of) {
            Some(id) if id != current => {}
            // Not encrypted, or already up to date.
            _ => return Ok(Some(false)),
        }
        let plaintext = self.decrypt(&context, file).map_err(unreadable)?;
        // An encrypted file is private to its owner, whatever its previous mode.
        self.inner.write_atomic(path, self.encrypt(&context, plaintext), 0o600).await.map_err(ReencryptError::Disk)?;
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
            Some(context) => self.encrypt(&context, bytes),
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

    async fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.inner.free_bytes(dir).await
    }
}
