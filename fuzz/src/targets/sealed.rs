//! Fuzzes on-disk encryption: ciphertexts, key files and the text form of keys.

use super::{InputRunner, Target, ensure};
use crate::rng::FuzzRng;
use bytes::Bytes;
use parking_lot::Mutex;
use seal::{Key, KeyFileLock, KeyFormat, KeyStore, Keyring, LoadedKeyStore};
use seams::{MemoryDisk, Rand};
use std::path::PathBuf;
use std::sync::Arc;

const CONTEXT: &[u8] = b"row 7";
const PLAINTEXT: &[u8] = b"what is sealed";
const UNLOCK_KEY_TEXT: &str = "SWMKEY-1-7c37Cc8654o6p38HnroywCi19pllOnGtbdZEgtKxZu8";

pub(super) const TARGET: Target = Target {
    name: "sealed",
    about: "ciphertexts, key files and keys in text form: seal::Keyring, seal::KeyStore, seal::Key",
    corpus,
    dictionary: &[
        b"\0\0\0\x01",
        b"\xff\xff\xff\xff",
        b"SWMKEY-1-",
        b"SWMBAK-1-",
        b"=",
        b"/",
        b"+",
        b" ",
        b"{",
        b"}",
        b"[",
        b"null",
        b"\"keys\":",
        b"\"format\":",
        b"\"id\":4294967295",
        b"\"generation\":18446744073709551615",
    ],
    bytes_max: 128 * 1024,
    start,
};

/// Produces fixed keys and nonces, so that the corpus is reproducible.
pub(super) struct FixedRand(Mutex<FuzzRng>);

impl FixedRand {
    pub(super) fn new(part: u64) -> Arc<FixedRand> {
        Arc::new(FixedRand(Mutex::new(FuzzRng::new("sealed", part, 0))))
    }
}

impl Rand for FixedRand {
    fn fill(&self, buf: &mut [u8]) {
        let mut rng = self.0.lock();
        buf.iter_mut().for_each(|b| *b = rng.next_u64() as u8);
    }
}

fn keyring() -> Arc<Keyring> {
    Keyring::ephemeral(FixedRand::new(1))
}

fn path() -> PathBuf {
    "/keys".into()
}

/// Returns the key file that a key store writes, locked or unlocked.
fn key_file(lock: Option<KeyFileLock>) -> Vec<u8> {
    let files = Arc::new(MemoryDisk::default());
    let created = futures::executor::block_on(KeyStore::create(
        files.clone(),
        FixedRand::new(2),
        path(),
        lock,
        std::time::Duration::ZERO,
    ));
    created.map(drop).expect("writes to memory succeed");
    let bytes = files.files().get(&path()).cloned();
    bytes.expect("a key store writes its file").to_vec()
}

fn unlock_key() -> Key {
    Key::parse(KeyFormat::Unlock, UNLOCK_KEY_TEXT).expect("valid unlock key")
}

/// Returns the valid inputs. The first byte of an input selects its kind: a ciphertext, a key file, or a key in text
/// form.
fn corpus() -> Vec<Vec<u8>> {
    let tagged = |kind: u8, bytes: &[u8]| [&[kind][..], bytes].concat();
    let (_, ciphertext) = keyring().seal(CONTEXT, PLAINTEXT);
    let locked = key_file(Some(KeyFileLock { generation: 3, key: unlock_key() }));
    vec![tagged(0, &ciphertext), tagged(1, &key_file(None)), tagged(1, &locked), tagged(2, UNLOCK_KEY_TEXT.as_bytes())]
}

fn start() -> InputRunner {
    let ring = keyring();
    let valid = corpus();
    Box::new(move |input| {
        let Some((kind, bytes)) = input.split_first() else { return Ok(()) };
        match kind % 3 {
            0 => {
                let ciphertext = Bytes::copy_from_slice(bytes);
                ensure(ring.open(b"row 8", ciphertext.clone()).is_err(), || {
                    "the ciphertext was decrypted with the wrong context".into()
                })?;
                let opened = ring.open(CONTEXT, ciphertext);
                let same = valid[0][1..] == *bytes;
                ensure(opened.is_ok() == same, || {
                    format!("only the unmodified ciphertext may decrypt, but the result is {opened:?}")
                })
            }
            1 => {
                let files = Arc::new(MemoryDisk::default());
                files.files().insert(path(), Bytes::copy_from_slice(bytes));
                let loaded = futures::executor::block_on(KeyStore::load(files, FixedRand::new(3), path()));
                if let Ok(Some(LoadedKeyStore::Locked(store))) = loaded {
                    let _opened_or_not = store.unlock(&unlock_key()).map(|r| r.is_ok());
                    let other = Key::generate(&*FixedRand::new(9));
                    ensure(!matches!(store.unlock(&other), Ok(Ok(_))), || {
                        "the wrong key unlocked the key store".into()
                    })?;
                }
                Ok(())
            }
            _ => {
                let text = String::from_utf8_lossy(bytes);
                for form in [KeyFormat::Unlock, KeyFormat::Backup] {
                    if let Ok(key) = Key::parse(form, &text) {
                        ensure(key.to_text(form) == text.trim(), || format!("`{text}` was parsed as a different key"))?;
                    }
                }
                Ok(())
            }
        }
    })
}
