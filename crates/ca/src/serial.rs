//! Serial numbers of node certificates, which embed a Raft log index.

use rcgen::SerialNumber;
use seams::Rand;

/// The first byte of a node certificate's serial number. It keeps the number positive. It also distinguishes the number
/// from a generated root CA's serial number, which is shorter and never starts with this byte.
const INDEXED_SERIAL: u8 = 0x01;

/// Generates the serial number of a node certificate: the marker byte, `index` in 8 bytes, and 11 random bytes. `index`
/// is the Raft log index at which the certificate is issued. RFC 5280 allows at most 20 bytes.
pub(crate) fn indexed_serial(index: u64, rand: &dyn Rand) -> SerialNumber {
    let mut bytes = [0; 20];
    rand.fill(&mut bytes);
    bytes[0] = INDEXED_SERIAL;
    bytes[1..9].copy_from_slice(&index.to_be_bytes());
    SerialNumber::from_slice(&bytes)
}

/// Extracts the log index from an [`indexed_serial`]. Returns zero for any other serial number.
pub(crate) fn index_from_serial(serial: &[u8]) -> u64 {
    match serial {
        [INDEXED_SERIAL, index @ ..] if serial.len() == 20 => {
            index.first_chunk().map_or(0, |index| u64::from_be_bytes(*index))
        }
        _ => 0,
    }
}
