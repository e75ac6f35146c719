//! Reads secrets and registry logins, which Docker's API never returns, from a manager's Raft snapshot and log.
//!
//! The file formats are etcd's (`snap` and `wal`). The files contain protobuf messages, whose field numbers are defined
//! in SwarmKit's `api/snapshot.proto`, `raft.proto`, `objects.proto` and `specs.proto`.
//!
//! The reader does not apply removals, because the caller gets the list of existing objects from Docker's API. The
//! reader also reads past the stored commit index, which is often out of date: a running manager writes that index to
//! disk only when it appends the next entry.

use crate::protobuf::{bytes, number, repeated, text};
use crate::{DataKeys, ReadError};
use base64::Engine as _;
use docker_api::{Data, Secret};
use std::collections::BTreeMap;

/// The types of log records.
const ENTRY_RECORD: u64 = 2;
const CRC_RECORD: u64 = 4;
/// The type of an entry that changes the store. Other entry types change the Raft membership.
const NORMAL_ENTRY: u64 = 0;
/// The field numbers that lead from a service spec to its registry login: task, container, pull options, registry auth.
const REGISTRY_AUTH: [u64; 4] = [2, 1, 10, 64];

/// The confidential parts of a swarm's objects, by object ID. It may include objects that have been removed.
#[derive(Debug, Default, PartialEq)]
pub struct Credentials {
    /// The data of each secret.
    pub secrets: BTreeMap<String, Data>,
    /// The logins of each service's current and previous spec. They are empty if the spec has none.
    pub logins: BTreeMap<String, [Secret; 2]>,
}

/// Collects [`Credentials`] from the newest snapshot, if there is one, and then from the log segments in order.
#[derive(Debug, Default)]
pub struct Reader {
    keys: DataKeys,
    snapshot_index: u64,
    /// The credentials found in the snapshot and in each later entry, by log index.
    changes: BTreeMap<u64, Credentials>,
}

impl Reader {
    /// Creates a reader that has read nothing yet.
    pub fn new(keys: DataKeys) -> Reader {
        Reader { keys, ..Reader::default() }
    }

    /// Reads a `.snap` file.
    ///
    /// # Errors
    /// Fails if the file is damaged or cannot be decrypted.
    pub fn read_snapshot(&mut self, file: &[u8]) -> Result<(), ReadError> {
        let snapshot = bytes(file, &[2])?;
        if snapshot.is_empty() || number(file, &[1])? != u64::from(crc32c::crc32c(snapshot)) {
            return Err(ReadError::Malformed("wrong checksum"));
        }
        let content = self.keys.open(bytes(snapshot, &[1])?)?;
        let mut found = Credentials::default();
        found.add(bytes(&content, &[3])?, 2, 6)?;
        self.snapshot_index = number(snapshot, &[2, 2])?;
        self.changes = BTreeMap::from([(self.snapshot_index, found)]);
        Ok(())
    }

    /// Returns the segments that may have entries after the snapshot. `names` are sorted, and end in `-INDEX.wal`.
    pub fn needed_segments<'a>(&self, names: &'a [&'a str]) -> &'a [&'a str] {
        let first_index = |name: &str| u64::from_str_radix(name.strip_suffix(".wal")?.rsplit('-').next()?, 16).ok();
        let start = names.iter().rposition(|name| first_index(name).is_some_and(|first| first <= self.snapshot_index));
        &names[start.unwrap_or(0)..]
    }

    /// Reads a `.wal` file. The last record of the last segment may be incomplete, because the manager is running.
    ///
    /// # Errors
    /// Fails if the file is damaged, cannot be decrypted, or does not continue the log.
    pub fn read_segment(&mut self, mut file: &[u8], is_last: bool) -> Result<(), ReadError> {
        let mut crc = 0;
        // The unused part of a segment is filled with zeros.
        while let Some((header, rest)) = file.split_first_chunk::<8>().filter(|(header, _)| **header != [0; 8]) {
            let length = usize::try_from(u64::from_le_bytes(*header) << 8 >> 8).unwrap_or(usize::MAX);
            let padding = if header[7] & 0x80 == 0 { 0 } else { usize::from(header[7] & 7) };
            file = rest.get(length.saturating_add(padding)..).unwrap_or_default();
            match rest.get(..length).and_then(|record| verify(record, &mut crc)) {
                Some((ENTRY_RECORD, entry)) => self.read_entry(entry)?,
                Some(_) => {}
                None if is_last && file.iter().all(|byte| *byte == 0) => break,
                None => return Err(ReadError::Malformed("invalid log record")),
            }
        }
        Ok(())
    }

    fn read_entry(&mut self, entry: &[u8]) -> Result<(), ReadError> {
        let index = number(entry, &[3])?;
        // Skip the entries that the snapshot covers. They may be encrypted with a key that has since been replaced.
        if index <= self.snapshot_index {
            return Ok(());
        }
        // A repeated index means that a new leader replaced uncommitted entries. Discard the replaced entries.
        self.changes.split_off(&index);
        if self.changes.last_key_value().map_or(0, |(last, _)| *last) != index - 1 {
            return Err(ReadError::Malformed("Raft log entries are missing"));
        }
        let mut found = Credentials::default();
        if number(entry, &[1])? == NORMAL_ENTRY {
            let request = self.keys.open(bytes(entry, &[4])?)?;
            repeated(&request, 2)?.try_for_each(|action| found.add(action, 3, 7))?;
        }
        self.changes.insert(index, found);
        Ok(())
    }

    /// Returns the latest version of each object.
    pub fn finish(self) -> Credentials {
        self.changes.into_values().fold(Credentials::default(), |mut all, change| {
            all.secrets.extend(change.secrets);
            all.logins.extend(change.logins);
            all
        })
    }
}

/// Returns a record's type and data if it matches the running checksum, and updates that checksum.
fn verify<'a>(record: &'a [u8], crc: &mut u32) -> Option<(u64, &'a [u8])> {
    let (kind, data) = (number(record, &[1]).ok()?, bytes(record, &[3]).ok()?);
    let expected = u32::try_from(number(record, &[2]).ok()?).ok()?;
    *crc = if kind == CRC_RECORD { expected } else { crc32c::crc32c_append(*crc, data) };
    (*crc == expected).then_some((kind, data))
}

/// Returns `encoded`, or an empty string if it has no credentials. For a public image, `--with-registry-auth` stores a
/// login that contains no credentials.
fn login(encoded: String) -> Secret {
    let json =
        base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(encoded.trim_end_matches('=')).unwrap_or_default();
    let fields = serde_json::from_slice::<BTreeMap<String, String>>(&json);
    let is_empty = fields.is_ok_and(|all| all.iter().all(|(name, value)| name == "serveraddress" || value.is_empty()));
    Secret(if is_empty { String::new() } else { encoded })
}

impl Credentials {
    /// Adds the services and secrets in the given fields of a message.
    fn add(&mut self, message: &[u8], service_field: u64, secret_field: u64) -> Result<(), ReadError> {
        for service in repeated(message, service_field)? {
            let of = |spec_field| text(bytes(service, &[spec_field])?, &REGISTRY_AUTH).map(login);
            self.logins.insert(text(service, &[1])?, [of(3)?, of(6)?]);
        }
        for secret in repeated(message, secret_field)? {
            self.secrets.insert(text(secret, &[1])?, Data(bytes(secret, &[3, 2])?.to_vec()));
        }
        Ok(())
    }
}
