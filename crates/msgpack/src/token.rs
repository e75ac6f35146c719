//! Splits MessagePack into tokens. Nothing here is generic, so it is compiled once.

use crate::{DEPTH_MAX, Error};
use rmp::Marker;
use serde::de::Unexpected;

/// A complete scalar, or the header of a collection with its number of entries.
#[derive(Clone, Copy)]
pub(crate) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de str),
    Bytes(&'de [u8]),
    Array(usize),
    Map(usize),
}

/// The input that has not been read yet.
pub(crate) struct Reader<'de> {
    rest: &'de [u8],
    /// The number of open collections.
    depth: usize,
}

// === impl Token ===

impl Token<'_> {
    /// Returns the error for a token of the wrong type. It omits the value, which may be a secret.
    #[cold]
    fn mismatch(self, expected: &str) -> Error {
        let found = match self {
            Token::Nil => "nil",
            Token::Bool(_) => "boolean",
            Token::Unsigned(_) | Token::Signed(_) | Token::Float(_) => "number",
            Token::Text(_) => "string",
            Token::Bytes(_) => "bytes",
            Token::Array(_) => "sequence",
            Token::Map(_) => "map",
        };
        serde::de::Error::invalid_type(Unexpected::Other(found), &expected)
    }
}

// === impl Reader ===

impl<'de> Reader<'de> {
    pub(crate) fn new(bytes: &'de [u8]) -> Reader<'de> {
        Reader { rest: bytes, depth: 0 }
    }

    pub(crate) fn token(&mut self) -> Result<Token<'de>, Error> {
        let [marker] = self.fixed()?;
        Ok(match Marker::from_u8(marker) {
            Marker::Null => Token::Nil,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(u8::from_be_bytes(self.fixed()?).into()),
            Marker::U16 => Token::Unsigned(u16::from_be_bytes(self.fixed()?).into()),
            Marker::U32 => Token::Unsigned(u32::from_be_bytes(self.fixed()?).into()),
            Marker::U64 => Token::Unsigned(u64::from_be_bytes(self.fixed()?)),
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed(i8::from_be_bytes(self.fixed()?).into()),
            Marker::I16 => Token::Signed(i16::from_be_bytes(self.fixed()?).into()),
            Marker::I32 => Token::Signed(i32::from_be_bytes(self.fixed()?).into()),
            Marker::I64 => Token::Signed(i64::from_be_bytes(self.fixed()?)),
            Marker::F32 => Token::Float(f32::from_be_bytes(self.fixed()?).into()),
            Marker::F64 => Token::Float(f64::from_be_bytes(self.fixed()?)),
            Marker::FixStr(length) => Token::Text(utf8(self.take(length.into())?)?),
            Marker::Str8 => Token::Text(utf8(self.prefixed(1)?)?),
            Marker::Str16 => Token::Text(utf8(self.prefixed(2)?)?),
            Marker::Str32 => Token::Text(utf8(self.prefixed(4)?)?),
            Marker::Bin8 => Token::Bytes(self.prefixed(1)?),
            Marker::Bin16 => Token::Bytes(self.prefixed(2)?),
            Marker::Bin32 => Token::Bytes(self.prefixed(4)?),
            Marker::FixArray(length) => Token::Array(length.into()),
            Marker::Array16 => Token::Array(self.length(2)?),
            Marker::Array32 => Token::Array(self.length(4)?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.length(2)?),
            Marker::Map32 => Token::Map(self.length(4)?),
            _ => return Err(Error::new(format_args!("unsupported MessagePack marker {marker:#04x}"))),
        })
    }

    /// Skips the next token if it is nil, and returns whether it did.
    pub(crate) fn skip_nil(&mut self) -> bool {
        let rest = self.rest.strip_prefix(&[Marker::Null.to_u8()]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    pub(crate) fn text(&mut self) -> Result<&'de str, Error> {
        match self.token()? {
            Token::Text(text) => Ok(text),
            other => Err(other.mismatch("a string")),
        }
    }

    /// Opens an array, and returns its length.
    pub(crate) fn open_array(&mut self) -> Result<usize, Error> {
        match self.token()? {
            Token::Array(length) => self.open(length),
            other => Err(other.mismatch("a sequence")),
        }
    }

    /// Opens a map, and returns its length.
    pub(crate) fn open_map(&mut self) -> Result<usize, Error> {
        match self.token()? {
            Token::Map(length) => self.open(length),
            other => Err(other.mismatch("a map")),
        }
    }

    /// Reads the name of an enum's variant, and whether a value follows. If so, the caller must close the variant.
    pub(crate) fn open_variant(&mut self) -> Result<(&'de str, bool), Error> {
        match self.token()? {
            Token::Text(name) => Ok((name, false)),
            Token::Map(1) => {
                self.open(1)?;
                Ok((self.text()?, true))
            }
            other => Err(other.mismatch("a variant")),
        }
    }

    /// Opens the collection whose header was just read. Each entry takes at least a byte, so a false length fails here,
    /// before memory is reserved for it.
    pub(crate) fn open(&mut self, length: usize) -> Result<usize, Error> {
        self.depth += 1;
        if self.depth >= DEPTH_MAX {
            return Err(Error::new("depth limit exceeded"));
        }
        if length > self.rest.len() { Err(truncated()) } else { Ok(length) }
    }

    /// Closes the innermost collection, of which `unread` entries are left.
    pub(crate) fn close(&mut self, unread: usize) -> Result<(), Error> {
        self.depth -= 1;
        if unread == 0 { Ok(()) } else { Err(Error::new(format_args!("a collection is too long by {unread}"))) }
    }

    fn take(&mut self, length: usize) -> Result<&'de [u8], Error> {
        self.rest.split_off(..length).ok_or_else(truncated)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    /// Reads a length of `width` bytes.
    fn length(&mut self, width: usize) -> Result<usize, Error> {
        Ok(self.take(width)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
    }

    /// Reads a length of `width` bytes, and then that many bytes.
    fn prefixed(&mut self, width: usize) -> Result<&'de [u8], Error> {
        let length = self.length(width)?;
        self.take(length)
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(|error| Error::new(format_args!("a string is not UTF-8: {error}")))
}

#[cold]
fn truncated() -> Error {
    Error::new("the data ends too early")
}
