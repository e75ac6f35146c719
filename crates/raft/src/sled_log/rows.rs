//! The layout of a Raft log entry in the sled database. The entry is prefixed with its length and checksum, and split
//! into pieces. Each piece is one row (key-value pair) of less than 6.5 KiB. The key is the log index and the piece
//! number.
//!
//! sled stores up to 17 rows on a page. A merge with a neighboring page can add 3 more, for a total of 20. A page that
//! exceeds 128 KiB goes to a "blob" file, which sled never syncs. No row may therefore exceed 128 KiB / 20.

use bytes::{Bytes, BytesMut};

/// The maximum bytes of an entry in one row. With the key and sled's overhead, a row stays below 6.5 KiB.
pub(super) const PIECE_BYTES: usize = 6400;
/// The entry header: length (u32) and CRC32C (u32), little endian. The checksum also covers the index, so a misplaced
/// entry is detected too.
const HEADER_BYTES: usize = 8;

/// The header of a metadata record: number (u64) and CRC32C (u32), little endian.
const RECORD_HEADER_BYTES: usize = 12;
/// sled's overhead per row and per page.
const OVERHEAD_BYTES: usize = 64;

const _: () = assert!(20 * (PIECE_BYTES + 12 + OVERHEAD_BYTES) + OVERHEAD_BYTES < 128 * 1024);

/// Returns the key of a piece. It is big endian, so that sled's order matches the log's.
pub(super) fn key(index: u64, piece: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&piece.to_be_bytes());
    key
}

/// Parses a key, or returns `None` if it is malformed.
pub(super) fn parse_key(key: &[u8]) -> Option<(u64, u32)> {
    let (index, piece) = key.split_at_checked(8)?;
    Some((u64::from_be_bytes(index.try_into().ok()?), u32::from_be_bytes(piece.try_into().ok()?)))
}

/// Splits an entry into rows.
pub(super) fn rows(index: u64, entry: &[u8]) -> Vec<([u8; 12], Vec<u8>)> {
    let mut framed = Vec::with_capacity(HEADER_BYTES + entry.len());
    framed.extend_from_slice(&u32::try_from(entry.len()).unwrap_or(u32::MAX).to_le_bytes());
    framed.extend_from_slice(&checksum(index, entry).to_le_bytes());
    framed.extend_from_slice(entry);
    framed.chunks(PIECE_BYTES).zip(0..).map(|(piece, n)| (key(index, n), piece.to_vec())).collect()
}

fn checksum(index: u64, entry: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&index.to_be_bytes()), entry)
}

/// Encodes a metadata record, such as the vote, as one row. In a vote record, `number` counts how often the vote has
/// been written. In a purge record, it is the last purged log index.
pub(super) fn record(number: u64, value: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(RECORD_HEADER_BYTES + value.len());
    row.extend_from_slice(&number.to_le_bytes());
    row.extend_from_slice(&record_checksum(number, value).to_le_bytes());
    row.extend_from_slice(value);
    row
}

/// Returns the number and value of a record, or `None` if it is damaged.
pub(super) fn parse_record(row: &Bytes) -> Option<(u64, Bytes)> {
    let (head, value) = row.split_at_checked(RECORD_HEADER_BYTES)?;
    let number = u64::from_le_bytes(head[..8].try_into().ok()?);
    let crc = u32::from_le_bytes(head[8..].try_into().ok()?);
    (crc == record_checksum(number, value)).then(|| (number, row.slice(RECORD_HEADER_BYTES..)))
}

fn record_checksum(number: u64, value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), value)
}

/// Why an entry cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RowError {
    /// Rows are missing at the end of the entry, because a write was interrupted.
    #[error("log entry {0} is truncated")]
    Truncated(u64),
    /// The rows do not match the entry's checksum.
    #[error("the checksum of log entry {0} is wrong")]
    Checksum(u64),
}

/// Reassembles an entry from its rows, which must arrive in order.
#[derive(Debug, Default)]
pub(super) struct EntryAssembler {
    index: u64,
    pieces: u32,
    framed: BytesMut,
}

// === impl EntryAssembler ===

impl EntryAssembler {
    pub(super) fn new(index: u64) -> EntryAssembler {
        EntryAssembler { index, pieces: 0, framed: BytesMut::new() }
    }

    /// Adds the next row.
    pub(super) fn push(&mut self, piece: u32, bytes: &[u8]) -> Result<(), RowError> {
        if piece != self.pieces {
            return Err(RowError::Truncated(self.index));
        }
        self.pieces += 1;
        self.framed.extend_from_slice(bytes);
        Ok(())
    }

    /// Verifies and returns the entry.
    pub(super) fn finish(self) -> Result<Bytes, RowError> {
        let framed = self.framed.freeze();
        if framed.len() < HEADER_BYTES {
            return Err(RowError::Truncated(self.index));
        }
        let number = |at: usize| framed[at..at + 4].try_into().map(u32::from_le_bytes).unwrap_or_default();
        let (len, crc) = (number(0) as usize, number(4));
        let entry = framed.slice(HEADER_BYTES..);
        match entry.len() {
            n if n < len => Err(RowError::Truncated(self.index)),
            n if n == len && checksum(self.index, &entry) == crc => Ok(entry),
            _ => Err(RowError::Checksum(self.index)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn assemble(rows: &[([u8; 12], Vec<u8>)]) -> Result<Bytes, RowError> {
        let (index, _) = parse_key(&rows[0].0).unwrap();
        let mut assembly = EntryAssembler::new(index);
        for (key, bytes) in rows {
            assembly.push(parse_key(key).unwrap().1, bytes)?;
        }
        assembly.finish()
    }

    proptest! {
        #[test]
        fn split_entry_reassembles(index: u64, len in 0_usize..40_000, fill: u8) {
            let entry = vec![fill; len];
            let rows = rows(index, &entry);
            prop_assert!(rows.iter().all(|(k, v)| k.len() + v.len() < 6500));
            prop_assert!(rows.windows(2).all(|w| w[0].0 < w[1].0));
            prop_assert_eq!(assemble(&rows).unwrap(), entry);
        }

        #[test]
        fn lost_row_or_bit_flip_is_detected(index: u64, len in 1_usize..30_000, at: prop::sample::Index, bit in 0..8_u8) {
            let whole = rows(index, &vec![7; len]);
            let lost = at.index(whole.len());
            let mut rows = whole.clone();
            rows.remove(lost);
            if !rows.is_empty() {
                prop_assert!(assemble(&rows).is_err());
            }
            let mut rows = whole;
            let row = &mut rows[lost].1;
            let at = at.index(row.len());
            row[at] ^= 1 << bit;
            prop_assert!(assemble(&rows).is_err());
        }
    }

    #[test]
    fn misplaced_entry_is_detected() {
        let mut moved = rows(7, b"entry");
        moved[0].0 = key(8, 0);
        assert_eq!(assemble(&moved), Err(RowError::Checksum(8)));
        assert_eq!(parse_key(b"short"), None);
    }
}
