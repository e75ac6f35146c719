//! Text formats that several crates share: the encodings of text files, words and their quoting, durations, sizes and
//! tables.
//!
//! **Owns** the conversion of a file's bytes to a string, and the syntax of Go's durations.
//!
//! **Must never** know what a text is used for.

#![forbid(unsafe_code)]

mod duration;
pub mod size;
pub mod table;
mod words;

pub use duration::{age, duration_terms, parse_duration};
pub use words::{command_words, firewall_words, flag_words};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

/// An error for a file that is not valid text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct DecodeError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The problem and how to fix it.
    pub reason: String,
}

/// Percent-encodes all but the unreserved characters (RFC 3986, 2.3), as AWS signatures require.
pub fn percent_encode(part: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    percent_encoding::utf8_percent_encode(part, ESCAPED).to_string()
}

/// Returns the ID that Git gives to a file with this content.
pub fn content_id(data: &[u8]) -> String {
    let blob = [format!("blob {}\0", data.len()).as_bytes(), data].concat();
    hex::encode(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, &blob))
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

/// Decodes a file as UTF-8, or as UTF-16 if its byte-order mark says so, and strips that mark.
///
/// # Errors
/// Fails if the file has another encoding or contains a NUL character.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let (at, problem) = match (text.find(char::REPLACEMENT_CHARACTER).filter(|_| is_malformed), text.find('\0')) {
        (Some(at), _) => (at, format!("invalid {}", encoding.name())),
        (None, Some(at)) => (at, "unexpected NUL character".to_owned()),
        (None, None) => return Ok(text.into_owned()),
    };
    Err(DecodeError {
        line: text[..at].matches('\n').count() + 1,
        reason: format!("{problem}; save the file as UTF-8"),
    })
}

/// Formats a count with its noun: `1 node`, `3 nodes`.
pub fn count(n: usize, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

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
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!((decode(b""), decode(b"\xff\xfe")), (Ok(String::new()), Ok(String::new())));
    }

    // Promise: cli-env-file
    #[test]
    fn decode_error_reports_the_line() {
        for (bytes, want) in [
            (&b"A=1\nB=2\nC=\xfc\n"[..], "line 3: invalid UTF-8"),
            (b"A\0=\0", "line 1: unexpected NUL character"),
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
