//! Decrypts the Raft records that a Docker Swarm manager stores on disk (SwarmKit `manager/encryption`, and
//! `MaybeEncryptedRecord` in `api/types.proto`).

use crate::{ReadError, protobuf};
use base64::Engine as _;
use poly1305::{Poly1305, universal_hash::KeyInit as _};
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit as _, StreamCipher as _};
use seal::Key;
use subtle::ConstantTimeEq as _;

const NOT_ENCRYPTED: u64 = 0;
const SECRETBOX: u64 = 1;

/// The keys of a manager's Raft log and snapshots. There are two during a rotation.
#[derive(Debug, Default)]
pub struct DataKeys(Vec<Key>);

impl DataKeys {
    /// Reads the keys from the PEM headers of `swarm-node.key`. With autolock, they are encrypted with the unlock key.
    ///
    /// # Errors
    /// Fails if there is no valid header, or if the unlock key is missing or wrong.
    pub fn parse(pem: &str, unlock_key: Option<&Key>) -> Result<DataKeys, ReadError> {
        let invalid = ReadError::Malformed("the raft-dek header with the Raft log's key is missing or invalid");
        let outer = DataKeys(unlock_key.into_iter().cloned().collect());
        let headers = pem.lines().filter_map(|line| line.split_once(':'));
        let mut keys = Vec::new();
        for (_, value) in headers.filter(|(name, _)| matches!(*name, "raft-dek" | "raft-dek-pending")).take(2) {
            let record = base64::engine::general_purpose::STANDARD.decode(value.trim()).map_err(|_| invalid)?;
            keys.push(Key::from_bytes(outer.open(&record)?.try_into().map_err(|_| invalid)?));
        }
        if keys.is_empty() { Err(invalid) } else { Ok(DataKeys(keys)) }
    }

    /// Returns the content of a record, whose fields are the algorithm, the data and the nonce.
    pub(crate) fn open(&self, record: &[u8]) -> Result<Vec<u8>, ReadError> {
        let (data, nonce) = (protobuf::bytes(record, &[2])?, protobuf::bytes(record, &[3])?);
        match protobuf::number(record, &[1])? {
            NOT_ENCRYPTED => Ok(data.to_vec()),
            SECRETBOX => self.0.iter().find_map(|key| open_secretbox(key, nonce, data)).ok_or(ReadError::WrongKey),
            _ => Err(ReadError::UnsupportedCipher),
        }
    }
}

/// Verifies and decrypts a NaCl secretbox, which is a Poly1305 tag followed by the ciphertext. The first 32 bytes of
/// the XSalsa20 key stream are the Poly1305 key.
fn open_secretbox(key: &Key, nonce: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (tag, ciphertext) = sealed.split_at_checked(16)?;
    let mut cipher = XSalsa20::new_from_slices(key.as_bytes(), nonce).ok()?;
    let mut tag_key = [0; 32];
    cipher.apply_keystream(&mut tag_key);
    let expected = Poly1305::new(&tag_key.into()).compute_unpadded(ciphertext);
    bool::from(expected[..].ct_eq(tag)).then(|| {
        let mut plaintext = ciphertext.to_vec();
        cipher.apply_keystream(&mut plaintext);
        plaintext
    })
}
