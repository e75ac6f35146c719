//! Reads single fields of protobuf messages without a schema, and without copying them.

use crate::ReadError;
use std::ops::Range;

const INVALID: ReadError = ReadError::Malformed("invalid protobuf message");

/// Returns the positions of all values of a field.
pub(crate) fn positions(message: &[u8], field: u64) -> Result<Vec<Range<usize>>, ReadError> {
    let (mut found, mut at) = (Vec::new(), 0);
    while at < message.len() {
        let (tag, mut start) = varint(message, at)?;
        at = match tag & 7 {
            0 => varint(message, start)?.1,
            1 => start + 8,
            2 => {
                let length;
                (length, start) = varint(message, start)?;
                start.saturating_add(usize::try_from(length).map_err(|_| INVALID)?)
            }
            5 => start + 4,
            _ => return Err(INVALID),
        };
        if at > message.len() {
            return Err(INVALID);
        }
        if tag >> 3 == field {
            found.push(start..at);
        }
    }
    Ok(found)
}

/// Returns the values of a repeated field.
pub(crate) fn repeated(message: &[u8], field: u64) -> Result<impl Iterator<Item = &[u8]>, ReadError> {
    Ok(positions(message, field)?.into_iter().map(|range| &message[range]))
}

/// Follows a path of field numbers through nested messages. An absent field is empty.
pub(crate) fn bytes<'a>(message: &'a [u8], path: &[u64]) -> Result<&'a [u8], ReadError> {
    path.iter().try_fold(message, |message, field| Ok(repeated(message, *field)?.last().unwrap_or_default()))
}

/// Like [`bytes`], for a string.
pub(crate) fn text(message: &[u8], path: &[u64]) -> Result<String, ReadError> {
    String::from_utf8(bytes(message, path)?.to_vec()).map_err(|_| INVALID)
}

/// Like [`bytes`], for an integer or an enum.
pub(crate) fn number(message: &[u8], path: &[u64]) -> Result<u64, ReadError> {
    match bytes(message, path)? {
        [] => Ok(0),
        value => Ok(varint(value, 0)?.0),
    }
}

/// Returns the integer at `start`, and the position after it.
fn varint(message: &[u8], start: usize) -> Result<(u64, usize), ReadError> {
    let mut value = 0;
    for (index, byte) in message.iter().skip(start).take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok((value, start + index + 1));
        }
    }
    Err(INVALID)
}
