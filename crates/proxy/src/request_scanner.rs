//! Finds the bytes in HTTP/1 request targets that hyper would reject, such as quotes in a query. Most other servers
//! accept these bytes, so the caller percent-encodes them before hyper parses the request.
//!
//! Encoding a byte of a body by mistake would move the start of the next request and allow request smuggling. The
//! scanner must therefore agree with hyper on where each body ends. Instead of interpreting the headers, it stops after
//! each request head until hyper has parsed the head and reported its [`BodyFraming`]. After unexpected input, the rest
//! of the connection passes unchanged.

use http::header::UPGRADE;
use http::{Method, Request};
use http_body::Body;

/// How the bytes after a request head are delimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyFraming {
    Length(u64),
    Chunked,
    /// A CONNECT or upgrade request. The bytes that follow may not be HTTP.
    Opaque,
}

/// The position of a scanner in the byte stream from a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum RequestScanner {
    /// In the method, or in the empty lines before it.
    #[default]
    Method,
    Path,
    Query,
    /// In the rest of the request line, or in a header line.
    HeaderLine,
    /// At the start of a header line, or in the empty line that ends the head.
    LineStart,
    /// After a head, waiting for its framing.
    HeadEnd,
    Body {
        remaining: u64,
    },
    ChunkSize {
        size: u64,
    },
    /// After the carriage return of a size line.
    ChunkSizeEnd {
        size: u64,
    },
    /// `remaining` includes the line break after the data.
    ChunkData {
        remaining: u64,
    },
    /// In the empty line after the last chunk.
    LastChunk,
    /// All remaining bytes pass unchanged.
    Passthrough,
}

// === impl BodyFraming ===

impl BodyFraming {
    /// Returns the framing that hyper chose for a request whose body has not been read yet.
    pub(crate) fn of(request: &Request<impl Body>) -> BodyFraming {
        if request.method() == Method::CONNECT || request.headers().contains_key(UPGRADE) {
            return BodyFraming::Opaque;
        }
        request.body().size_hint().exact().map_or(BodyFraming::Chunked, BodyFraming::Length)
    }
}

// === impl RequestScanner ===

impl RequestScanner {
    /// Continues after a head. `None` means that hyper saw no HTTP/1 request there, as in the preface of HTTP/2.
    pub(crate) fn resume(&mut self, framing: Option<BodyFraming>) {
        *self = match framing {
            Some(BodyFraming::Length(0)) => Self::Method,
            Some(BodyFraming::Length(remaining)) => Self::Body { remaining },
            Some(BodyFraming::Chunked) => Self::ChunkSize { size: 0 },
            Some(BodyFraming::Opaque) | None => Self::Passthrough,
        };
    }

    /// Advances over the bytes that need no encoding, and returns their count. Stops at the end of a request head, or
    /// before a byte that the caller must percent-encode.
    pub(crate) fn advance(&mut self, input: &[u8]) -> usize {
        let mut rest = input;
        while let Some((length, next)) = self.step(rest) {
            (rest, *self) = (&rest[length..], next);
        }
        input.len() - rest.len()
    }

    /// Returns how many bytes at the start of `input` need no encoding, and the state after them.
    fn step(self, input: &[u8]) -> Option<(usize, RequestScanner)> {
        let byte = *input.first()?;
        let skip = |remaining: u64| usize::try_from(remaining).map_or(input.len(), |n| n.min(input.len()));
        Some(match (self, byte) {
            (Self::HeadEnd, _) => return None,
            (Self::Passthrough, _) => (input.len(), self),
            (Self::Method, b' ') => (1, Self::Path),
            (Self::Method, _) => (1, self),
            (Self::Path, b'<' | b'>' | b'`') | (Self::Query, b'"' | b'<' | b'>') => return None,
            (Self::Path, b'?') => (1, Self::Query),
            (Self::Path | Self::Query, b' ' | b'\n') => (0, Self::HeaderLine),
            (Self::Path | Self::Query, 0x80..) => {
                let character = input[..input.len().min(4)].utf8_chunks().next()?.valid().chars().next()?;
                (character.len_utf8(), self)
            }
            (Self::Path | Self::Query, _) => (1, self),
            (Self::LineStart, b'\n') => (1, Self::HeadEnd),
            (Self::LineStart, b'\r') => (1, self),
            (Self::LineStart | Self::HeaderLine, _) => match input.iter().position(|byte| *byte == b'\n') {
                Some(end) => (end + 1, Self::LineStart),
                None => (input.len(), Self::HeaderLine),
            },
            (Self::Body { remaining }, _) => match (skip(remaining), remaining - skip(remaining) as u64) {
                (length, 0) => (length, Self::Method),
                (length, remaining) => (length, Self::Body { remaining }),
            },
            (Self::ChunkData { remaining }, _) => match (skip(remaining), remaining - skip(remaining) as u64) {
                (length, 0) => (length, Self::ChunkSize { size: 0 }),
                (length, remaining) => (length, Self::ChunkData { remaining }),
            },
            (Self::ChunkSize { size }, b'\r') => (1, Self::ChunkSizeEnd { size }),
            (Self::ChunkSize { size }, _) => match char::from(byte).to_digit(16) {
                Some(digit) if size < 1 << 56 => (1, Self::ChunkSize { size: size * 16 + u64::from(digit) }),
                _ => (0, Self::Passthrough),
            },
            (Self::ChunkSizeEnd { size: 0 }, b'\n') => (1, Self::LastChunk),
            (Self::ChunkSizeEnd { size }, b'\n') => (1, Self::ChunkData { remaining: size + 2 }),
            (Self::LastChunk, b'\r') => (1, self),
            (Self::LastChunk, b'\n') => (1, Self::Method),
            // Parsers disagree about chunk extensions and trailers, so stop scanning and pass the rest of the
            // connection through unchanged.
            (Self::ChunkSizeEnd { .. } | Self::LastChunk, _) => (0, Self::Passthrough),
        })
    }
}
