//! MessagePack with field names: the format of the store, of the files of Raft and the agent, and of the objects that
//! nodes and their processes exchange. The input of [`decode`] is untrusted.
//!
//! This crate must always write the same bytes as `rmp_serde::to_vec_named`, which the releases up to 0.3.0 use, and
//! read everything that it writes. docs/internals/adr/0023-compile-each-thing-once.md explains why it replaces that crate.

#![forbid(unsafe_code)]

mod decoder;
mod encoder;
#[cfg(test)]
mod tests;
mod token;

use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};

/// The nesting depth of arrays and maps at which decoding fails. The deepest object in the model has about 20 levels.
/// The decoder is recursive, so without a limit, a small message from a worker could overflow a manager's stack.
pub const DEPTH_MAX: usize = 64;

/// The reason why a value cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::box_collection)] // a single pointer keeps the many error paths of each codec small
pub struct Error(Box<String>);

/// Encodes a value.
///
/// # Errors
/// Fails if the value refuses to be serialized, as a path does that is not UTF-8.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    let mut writer = encoder::Writer::new(Vec::with_capacity(128));
    writer.value(value)?;
    Ok(writer.into_bytes())
}

/// Returns the length of the result of [`encode`], without keeping the bytes.
///
/// # Errors
/// As for [`encode`].
pub fn encoded_len<T: Serialize + ?Sized>(value: &T) -> Result<usize, Error> {
    let mut writer = encoder::Writer::counting();
    writer.value(value)?;
    Ok(writer.written())
}

/// Decodes the value at the start of `bytes`.
///
/// # Errors
/// Fails if the bytes are malformed, are not the form of a `T`, or reach [`DEPTH_MAX`].
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    T::deserialize(&mut token::Reader::new(bytes))
}

// === impl Error ===

impl Error {
    #[cold]
    #[inline(never)]
    fn new(reason: impl Display) -> Error {
        Error(Box::new(reason.to_string()))
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl serde::de::Error for Error {
    fn custom<T: Display>(reason: T) -> Error {
        Error::new(reason)
    }
}

impl serde::ser::Error for Error {
    fn custom<T: Display>(reason: T) -> Error {
        Error::new(reason)
    }
}
