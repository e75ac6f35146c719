//! The JSON format of the key file. The file holds the data keys, which encrypt a node's data on disk. With autolock
//! on, the data keys are themselves encrypted ("locked") with the swarm's unlock key. `Generation` is the version of
//! that unlock key.
//!
//! ```text
//! {"Format":1,"Keys":[{"Id":1,"CreatedAt":1700000000,"Key":"<base64>"}]}
//! {"Format":1,"Locked":{"Generation":2,"Keys":"<base64 of the encrypted list above>"}}
//! ```

use crate::{Key, KeyId};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use seams::Rand;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

const FORMAT: u32 = 1;
/// The maximum number of data keys in a file. There is normally one, and two during a rotation.
pub const KEYS_MAX: usize = 16;
/// The maximum file size, far above that of any valid file.
const BYTES_MAX: usize = 64 << 10;
const CONTEXT: &[u8] = b"data keys";

/// A data key.
#[derive(Clone)]
pub(crate) struct DataKey {
    pub(crate) id: KeyId,
    /// The creation time, in seconds since the Unix epoch.
    pub(crate) created_unix_s: u64,
    pub(crate) key: Key,
}

/// The content of a key file.
pub(crate) enum KeyFile {
    /// At least one key, in ascending order of ID.
    Unlocked(Vec<DataKey>),
    Locked(LockedKeys),
}

/// Data keys that are encrypted with the unlock key.
#[derive(Debug, Clone)]
pub(crate) struct LockedKeys {
    pub(crate) generation: u64,
    ciphertext: Bytes,
}

/// An error from parsing a key file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// The file is not valid key file JSON.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// The file has an unsupported format version.
    #[error("it has format {0}, but this release reads only format {FORMAT}")]
    Format(u32),
}

impl KeyFileError {
    /// Returns what the operator can do about the error.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            KeyFileError::Damaged(_) => {
                "The data directory is unreadable without it: restore the file, or reset this host and join again as a \
                 new node (see \"Starting over\" in the manual)"
            }
            KeyFileError::Format(_) => "Run the release that wrote it, or a newer one",
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Json {
    format: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<JsonKey>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    locked: Option<JsonLocked>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct JsonKey {
    id: u32,
    created_at: u64,
    key: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct JsonLocked {
    generation: u64,
    keys: String,
}

fn damaged(reason: impl std::fmt::Display) -> KeyFileError {
    KeyFileError::Damaged(reason.to_string())
}

/// Encodes a key file.
pub(crate) fn encode(keys: &[DataKey], lock: Option<(u64, &Key)>, rand: &dyn Rand) -> Zeroizing<Vec<u8>> {
    let list: Vec<JsonKey> = keys
        .iter()
        .map(|k| JsonKey { id: k.id.0, created_at: k.created_unix_s, key: STANDARD.encode(k.key.as_bytes()) })
        .collect();
    let json = match lock {
        None => Json { format: FORMAT, keys: Some(list), locked: None },
        Some((generation, key)) => {
            let plaintext = Zeroizing::new(to_vec(&list));
            let keys = STANDARD.encode(key.seal(rand, &context(generation), &plaintext));
            Json { format: FORMAT, keys: None, locked: Some(JsonLocked { generation, keys }) }
        }
    };
    Zeroizing::new(to_vec(&json))
}

/// Parses a key file.
pub(crate) fn parse(bytes: &[u8]) -> Result<KeyFile, KeyFileError> {
    if bytes.len() > BYTES_MAX {
        return Err(damaged(format_args!("its size of {} bytes is too large", bytes.len())));
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Head {
        format: u32,
    }
    // `syntax_error` reports only the position, because serde's own message could quote a key.
    let head: Head = serde_json::from_slice(bytes).map_err(syntax_error)?;
    if head.format != FORMAT {
        return Err(KeyFileError::Format(head.format));
    }
    let json: Json = serde_json::from_slice(bytes).map_err(syntax_error)?;
    match (json.keys, json.locked) {
        (Some(list), None) => Ok(KeyFile::Unlocked(validate_keys(list)?)),
        (None, Some(locked)) => {
            let ciphertext = STANDARD.decode(locked.keys).map_err(|_| damaged("the locked keys are not base64"))?;
            Ok(KeyFile::Locked(LockedKeys { generation: locked.generation, ciphertext: ciphertext.into() }))
        }
        _ => Err(damaged("it must contain exactly one of the fields `Keys` and `Locked`")),
    }
}

fn syntax_error(e: serde_json::Error) -> KeyFileError {
    damaged(format_args!("invalid content at line {}, column {}", e.line(), e.column()))
}

fn validate_keys(list: Vec<JsonKey>) -> Result<Vec<DataKey>, KeyFileError> {
    let ascending = list.windows(2).all(|w| w[0].id < w[1].id) && list.first().is_some_and(|k| k.id > 0);
    if !ascending || list.len() > KEYS_MAX {
        return Err(damaged(format_args!("it must hold 1 to {KEYS_MAX} keys with ascending IDs greater than 0")));
    }
    let key = |k: JsonKey| {
        let text = Zeroizing::new(k.key);
        let bytes = Zeroizing::new(STANDARD.decode(text.as_bytes()).unwrap_or_default());
        let bytes = <[u8; 32]>::try_from(bytes.as_slice());
        let bytes = bytes.map_err(|_| damaged(format_args!("key {} is not 32 bytes of base64", k.id)))?;
        Ok(DataKey { id: KeyId(k.id), created_unix_s: k.created_at, key: Key::from_bytes(bytes) })
    };
    list.into_iter().map(key).collect()
}

fn context(generation: u64) -> Vec<u8> {
    [CONTEXT, &generation.to_be_bytes()].concat()
}

fn to_vec(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain data always encodes")
}

// === impl LockedKeys ===

impl LockedKeys {
    /// Decrypts the keys. Returns `None` if the unlock key is wrong.
    pub(crate) fn unlock(&self, key: &Key) -> Option<Result<Vec<DataKey>, KeyFileError>> {
        let plaintext = key.open(&context(self.generation), self.ciphertext.clone()).ok()?;
        Some(serde_json::from_slice(&plaintext).map_err(syntax_error).and_then(validate_keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use seams::real::OsRand;

    fn keys(n: u32) -> Vec<DataKey> {
        let key = |id| DataKey { id: KeyId(id), created_unix_s: 7 + u64::from(id), key: Key::generate(&OsRand) };
        (1..=n).map(key).collect()
    }

    fn same(a: &[DataKey], b: &[DataKey]) -> bool {
        let all = |k: &DataKey| (k.id, k.created_unix_s, *k.key.as_bytes());
        a.iter().map(all).eq(b.iter().map(all))
    }

    #[test]
    fn key_file_round_trips() {
        for n in 1..=3 {
            let keys = keys(n);
            let Ok(KeyFile::Unlocked(read)) = parse(&encode(&keys, None, &OsRand)) else { panic!("expected unlocked") };
            assert!(same(&keys, &read));
            let kek = Key::generate(&OsRand);
            let Ok(KeyFile::Locked(locked)) = parse(&encode(&keys, Some((4, &kek)), &OsRand)) else {
                panic!("expected locked")
            };
            assert_eq!(locked.generation, 4);
            assert!(locked.unlock(&Key::generate(&OsRand)).is_none(), "a different key does not unlock it");
            assert!(same(&keys, &locked.unlock(&kek).unwrap().unwrap()));
        }
    }

    // Promise: rest-locked
    #[test]
    fn attack_25_locked_file_reveals_no_key() {
        let keys = keys(1);
        let file = encode(&keys, Some((1, &Key::generate(&OsRand))), &OsRand);
        let text = String::from_utf8(file.to_vec()).unwrap();
        assert!(!text.contains(&STANDARD.encode(keys[0].key.as_bytes())), "the file contains the key");
        assert!(!text.contains("CreatedAt"), "the file contains part of the key list");
    }

    #[test]
    fn invalid_files_report_distinct_errors() {
        let good = String::from_utf8(encode(&keys(2), None, &OsRand).to_vec()).unwrap();
        for (bad, expected) in [
            (String::new(), "damaged"),
            ("{}".into(), "damaged"),
            (r#"{"Format":2,"New":1}"#.into(), "format 2"),
            (r#"{"Format":1}"#.into(), "exactly one of the fields"),
            (r#"{"Format":1,"Keys":[]}"#.into(), "1 to 16 keys"),
            (good.replace("\"Id\":2", "\"Id\":1"), "ascending IDs"),
            (good.replace("\"Key\":\"", "\"Key\":\"AAAA"), "32 bytes of base64"),
            (good.replace("\"Keys\"", "\"Kyes\""), "damaged"),
            (" ".repeat(100_000), "too large"),
        ] {
            let message = parse(bad.as_bytes()).err().map(|e| e.to_string()).unwrap_or_default();
            assert!(message.contains(expected), "{bad}: {message}");
        }
    }

    proptest! {
        #[test]
        fn random_input_is_rejected_without_panic(input in prop::collection::vec(any::<u8>(), 0..300)) {
            prop_assert!(parse(&input).is_err());
        }
    }
}
