//! Text formats that several crates share: the encodings of text files, hexadecimal digits, shell quoting,
//! durations, sizes and tables.
//!
//! **Owns** the conversion of a file's bytes to a string. It accepts UTF-8 and UTF-16, with or without a byte-order
//! mark. It also owns the syntax of Go's durations.
//!
//! **Must never** know what a text is used for.

#![forbid(unsafe_code)]

mod duration;
pub mod size;
pub mod table;

pub use duration::{duration_terms, parse_duration};

/// An error for a file that is not valid text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct DecodeError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The problem and how to fix it.
    pub reason: String,
}

/// Encodes each byte as two lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the ID that Git gives to a file with this content.
pub fn content_id(data: &[u8]) -> String {
    let blob = [format!("blob {}\0", data.len()).as_bytes(), data].concat();
    hex(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, &blob).as_ref())
}

/// Quotes a word for a POSIX shell.
pub fn shell_quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Like [`shell_quote`], but leaves a word that needs no quotes as it is. For commands that a user reads.
pub fn shell_word(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "@=:,./_+-".contains(c));
    if is_plain { word.to_owned() } else { shell_quote(word) }
}

/// Decodes a UTF-8 or UTF-16 file and strips its byte-order mark.
///
/// # Errors
/// Fails if the file has another encoding or contains a NUL character.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let text = match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Detects UTF-16 without a byte-order mark. In UTF-16, one of the two bytes of an ASCII character is zero. A
        // UTF-8 text file contains no zero bytes.
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }?;
    match text.find('\0') {
        Some(at) => Err(error_after(&text[..at], "unexpected NUL character; save the file as UTF-8".to_owned())),
        None => Ok(text),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, DecodeError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let (valid, rest) = bytes.split_at(error.valid_up_to());
        let byte = rest.first().copied().unwrap_or_default();
        // Below 0xA0, the non-ASCII bytes of Latin-1 are control characters.
        let meaning = if byte < 0xA0 { String::new() } else { format!(" (in Latin-1, it is `{}`)", char::from(byte)) };
        let reason = format!("the byte 0x{byte:02X} is not UTF-8{meaning}; save the file as UTF-8");
        error_after(&String::from_utf8_lossy(valid), reason)
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (units, rest) = bytes.as_chunks::<2>();
    // Turns a trailing odd byte into an unpaired high surrogate, so that decoding fails.
    let rest = (!rest.is_empty()).then_some(0xd800);
    let mut text = String::with_capacity(units.len());
    for character in char::decode_utf16(units.iter().copied().map(unit).chain(rest)) {
        match character {
            Ok(character) => text.push(character),
            Err(_) => return Err(error_after(&text, "invalid UTF-16; save the file as UTF-8".to_owned())),
        }
    }
    Ok(text)
}

/// Returns an error located at the end of the valid prefix.
fn error_after(valid: &str, reason: String) -> DecodeError {
    DecodeError { line: valid.matches('\n').count() + 1, reason }
}

/// Formats a count with its noun: `1 node`, `3 nodes`.
pub fn count(n: usize, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_is_lowercase_and_padded() {
        assert_eq!(hex(&[0, 0x0a, 0xff]), "000aff");
    }

    // Promise: cli-env-file
    #[test]
    fn all_encodings_decode_to_the_same_text() {
        let text = "FIRST=1\r\nÜ=\u{1f980}\r\n";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!((decode(b""), decode(b"\xff\xfe")), (Ok(String::new()), Ok(String::new())));
    }

    // Promise: cli-env-file
    #[test]
    fn decode_error_reports_the_line() {
        for (bytes, want) in [
            (&b"A=1\nB=2\nC=\xfc\n"[..], "line 3: the byte 0xFC is not UTF-8 (in Latin-1, it is `ü`)"),
            (b"A=1\nB=\0\n", "line 2: unexpected NUL character"),
            (b"\xff\xfeA\0\n\0\0\xd8A\0", "line 2: invalid UTF-16"),
            (b"\xff\xfeA\0\n\0B", "line 2: invalid UTF-16"),
            (b"\xff\xfe\x3e\xd8\x80", "line 1: invalid UTF-16"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.starts_with(want) && error.ends_with("; save the file as UTF-8"), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..40)) {
            let _ = (decode(&bytes), decode(&[b"\xff\xfe", bytes.as_slice()].concat()));
        }
    }
}
