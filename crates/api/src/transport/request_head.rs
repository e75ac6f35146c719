//! Parses a request head (the request line and headers) and finds the end of the body, as Go's `net/http` does.
//!
//! Docker's clients are tested against Go's server, which is more lenient than hyper. For example, Go accepts an
//! unencoded `filters={"name":["web"]}`. This module re-encodes such URLs for hyper. If Go would reject a request, this
//! module returns an error that explains why.

use bytes::{Buf as _, Bytes, BytesMut};
use docker_api::Failure;
use http::Method;
use httparse::Status;
use percent_encoding::{AsciiSet, CONTROLS};

/// The maximum size of a request head. It leaves room for `X-Registry-Auth` and long filters.
pub(crate) const HEAD_BYTES_MAX: usize = 256 << 10;
/// The maximum number of header lines.
pub(crate) const HEADERS_MAX: usize = 128;
/// The maximum URL length, which is the limit of `http::Uri`.
pub(crate) const URL_BYTES_MAX: usize = u16::MAX as usize - 1;

/// Characters that scripts leave unencoded although RFC 3986 forbids them in a URI. Non-ASCII bytes are always encoded.
const UNSAFE: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// A complete request head.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RequestHead {
    /// The head, re-encoded for hyper.
    pub(crate) bytes: Bytes,
    /// The length of the body that follows.
    pub(crate) body: BodyLength,
}

/// The remaining length of a request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyLength {
    /// The number of remaining bytes.
    Known(u64),
    /// A chunked body, with the state of its parser.
    Chunked(ChunkState),
}

/// The position within a chunked body (RFC 9112 §7.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkState {
    /// In the chunk size, with the value parsed so far.
    Size(u64),
    /// In the rest of the size line, with the parsed size.
    Extension(u64),
    /// In the chunk data, with the number of remaining bytes.
    Data(u64),
    /// In the line ending after the data.
    DataEnd,
    /// In a trailer line. The flag is `true` once the line has content.
    Trailer(bool),
    /// The body has ended.
    Done,
}

// === impl RequestHead ===

impl RequestHead {
    /// Removes a complete head from `read`, or returns `None` if more input is needed. `scanned` is the number of bytes
    /// that earlier calls have searched.
    pub(crate) fn take(read: &mut BytesMut, scanned: &mut usize) -> Result<Option<RequestHead>, Failure> {
        // Skip empty lines before a request.
        while matches!(read.first(), Some(b'\r' | b'\n')) {
            read.advance(1);
            *scanned = 0;
        }
        // Fail early, because a client of another protocol, such as TLS, may never send an empty line.
        if read.first().is_some_and(|b| !b.is_ascii_alphabetic()) {
            return Err(malformed(
                "the request does not begin with an HTTP method; the client may be using another protocol, such as TLS",
            ));
        }
        let Some(end) = end_of_head(read, *scanned) else {
            *scanned = read.len();
            return if read.len() > HEAD_BYTES_MAX { Err(too_large()) } else { Ok(None) };
        };
        *scanned = 0;
        if end > HEAD_BYTES_MAX {
            return Err(too_large());
        }
        RequestHead::parse(&read.split_to(end)).map(Some)
    }

    fn parse(head: &[u8]) -> Result<RequestHead, Failure> {
        let line_end = head.iter().position(|b| *b == b'\n').map_or(head.len(), |end| end + 1);
        let (line, rest) = head.split_at(line_end);
        let [method, url, version] = request_line(line.trim_ascii_end())?;
        let mut storage = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let headers = match httparse::parse_headers(rest, &mut storage) {
            Ok(Status::Complete((_, headers))) => headers,
            Ok(Status::Partial) => return Err(malformed("the request headers are incomplete")),
            Err(httparse::Error::TooManyHeaders) => return Err(too_large()),
            Err(e) => return Err(malformed(format_args!("invalid header: {e}"))),
        };
        let body = body_length(headers)?;
        let url = encode_url(url, method == b"CONNECT")?;
        let bytes = [method, b" ", url.as_bytes(), b" ", version, b"\r\n", rest].concat().into();
        Ok(RequestHead { bytes, body })
    }
}

/// Returns the offset after the first empty line.
fn end_of_head(read: &[u8], scanned: usize) -> Option<usize> {
    let start = scanned.saturating_sub(3);
    let new = &read[start..];
    let ends = new.iter().enumerate().filter(|(_, b)| **b == b'\n').map(|(at, _)| at + 1);
    let found = ends.into_iter().find_map(|at| match &new[at..] {
        [b'\n', ..] => Some(at + 1),
        [b'\r', b'\n', ..] => Some(at + 2),
        _ => None,
    });
    found.map(|end| start + end)
}

/// Splits a request line into method, URL and version at the first two spaces, as Go does.
fn request_line(line: &[u8]) -> Result<[&[u8]; 3], Failure> {
    let mut parts = line.splitn(3, |b| *b == b' ');
    let (Some(method), Some(url), Some(version)) = (parts.next(), parts.next(), parts.next()) else {
        return Err(malformed("the request line must be METHOD URL HTTP/1.1"));
    };
    if Method::from_bytes(method).is_err() {
        return Err(malformed(format_args!("invalid method {:?}", excerpt(method))));
    }
    match version {
        b"HTTP/1.1" | b"HTTP/1.0" => Ok([method, url, version]),
        [b'H', b'T', b'T', b'P', b'/', b'0'..=b'9', b'.', b'0'..=b'9'] => {
            Err(Failure::new(505, format_args!("unsupported protocol version {}: use HTTP/1.1", excerpt(version))))
        }
        _ if version.contains(&b' ') => Err(malformed("the URL contains a space: encode it as %20")),
        _ => Err(malformed(format_args!("malformed HTTP version {:?}", excerpt(version)))),
    }
}

/// Percent-encodes a URL into a valid URI. Only a `CONNECT` request may name just a host.
fn encode_url(url: &[u8], is_connect: bool) -> Result<String, Failure> {
    if url.iter().any(u8::is_ascii_control) {
        return Err(malformed("invalid control character in URL"));
    }
    let path = url.split(|b| *b == b'?').next().unwrap_or_default();
    if let Some(escape) = bad_escape(path) {
        return Err(malformed(format_args!("invalid URL escape {escape:?}")));
    }
    let encoded = percent_encoding::percent_encode(url, UNSAFE).to_string();
    if encoded.len() > URL_BYTES_MAX {
        return Err(Failure::new(414, format_args!("the URL is too long: at most {URL_BYTES_MAX} bytes are accepted")));
    }
    let is_valid_target =
        |uri: &http::Uri| is_connect || uri.scheme().is_some() || encoded.starts_with('/') || encoded == "*";
    match encoded.parse::<http::Uri>() {
        Ok(uri) if is_valid_target(&uri) => Ok(encoded),
        _ => Err(malformed(format_args!("invalid URL {:?}: expected a path such as /v1.41/services", excerpt(url)))),
    }
}

/// Returns the first `%` escape that is not followed by two hexadecimal digits.
pub(crate) fn bad_escape(text: &[u8]) -> Option<String> {
    let starts = text.iter().enumerate().filter(|(_, b)| **b == b'%').map(|(at, _)| &text[at..]);
    let mut escapes = starts.map(|rest| &rest[..rest.len().min(3)]);
    escapes.find(|e| e.len() < 3 || !e[1..].iter().all(u8::is_ascii_hexdigit)).map(excerpt)
}

fn body_length(headers: &[httparse::Header<'_>]) -> Result<BodyLength, Failure> {
    let values =
        |name: &'static str| headers.iter().filter(move |h| h.name.eq_ignore_ascii_case(name)).map(|h| h.value);
    let mut codings = values("transfer-encoding");
    match (codings.next(), codings.next()) {
        (None, _) => {}
        (Some(one), None) if one.eq_ignore_ascii_case(b"chunked") => {
            return Ok(BodyLength::Chunked(ChunkState::Size(0)));
        }
        (Some(_), Some(_)) => return Err(Failure::new(501, "too many Transfer-Encoding headers: send only one")),
        (Some(other), None) => {
            let text = format_args!("unsupported transfer encoding {:?}: only chunked is supported", excerpt(other));
            return Err(Failure::new(501, text));
        }
    }
    let mut lengths = values("content-length");
    let Some(first) = lengths.next() else { return Ok(BodyLength::Known(0)) };
    if lengths.any(|other| other != first) {
        return Err(malformed("conflicting Content-Length headers"));
    }
    let digits = std::str::from_utf8(first).ok().filter(|s| s.bytes().all(|b| b.is_ascii_digit()));
    let length = digits.and_then(|s| s.parse::<i64>().ok()).and_then(|n| u64::try_from(n).ok());
    length.map(BodyLength::Known).ok_or_else(|| malformed(format_args!("bad Content-Length {:?}", excerpt(first))))
}

/// Truncates client input for use in an error message.
fn excerpt(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().take(64).collect()
}

fn malformed(reason: impl std::fmt::Display) -> Failure {
    Failure::bad_request(format_args!("malformed HTTP request: {reason}"))
}

fn too_large() -> Failure {
    let text = format_args!(
        "the request headers are too large: at most {HEAD_BYTES_MAX} bytes and {HEADERS_MAX} header lines are accepted"
    );
    Failure::new(431, text)
}

// === impl BodyLength ===

impl BodyLength {
    pub(crate) fn is_done(self) -> bool {
        matches!(self, BodyLength::Known(0) | BodyLength::Chunked(ChunkState::Done))
    }

    /// Returns how many of `bytes` belong to the body, and advances past them. This does not validate the body; hyper
    /// does that later.
    pub(crate) fn consume(&mut self, bytes: &[u8]) -> usize {
        match self {
            BodyLength::Known(left) => consume_up_to(left, bytes.len()),
            BodyLength::Chunked(chunk) => {
                let mut at = 0;
                while at < bytes.len() && *chunk != ChunkState::Done {
                    at += chunk.consume(&bytes[at..]);
                }
                at
            }
        }
    }
}

/// Subtracts up to `available` bytes from `left`, and returns the amount.
fn consume_up_to(left: &mut u64, available: usize) -> usize {
    let consumed = usize::try_from(*left).unwrap_or(usize::MAX).min(available);
    *left -= consumed as u64;
    consumed
}

// === impl ChunkState ===

impl ChunkState {
    /// Advances by one byte, or by all available chunk data. Returns the number of bytes consumed.
    fn consume(&mut self, bytes: &[u8]) -> usize {
        let after_size_line = |size: u64| if size == 0 { ChunkState::Trailer(false) } else { ChunkState::Data(size) };
        *self = match (*self, bytes[0]) {
            (ChunkState::Data(mut left), _) => {
                let consumed = consume_up_to(&mut left, bytes.len());
                *self = if left == 0 { ChunkState::DataEnd } else { ChunkState::Data(left) };
                return consumed;
            }
            (ChunkState::Size(size) | ChunkState::Extension(size), b'\n') => after_size_line(size),
            (ChunkState::Size(size), byte) => match char::from(byte).to_digit(16) {
                Some(digit) => ChunkState::Size(size.saturating_mul(16).saturating_add(digit.into())),
                None => ChunkState::Extension(size),
            },
            (ChunkState::DataEnd, b'\n') => ChunkState::Size(0),
            (ChunkState::Trailer(false), b'\n') => ChunkState::Done,
            (ChunkState::Trailer(_), b'\n') => ChunkState::Trailer(false),
            (ChunkState::Trailer(non_empty), b'\r') => ChunkState::Trailer(non_empty),
            (ChunkState::Trailer(_), _) => ChunkState::Trailer(true),
            (same @ (ChunkState::Extension(_) | ChunkState::DataEnd | ChunkState::Done), _) => same,
        };
        1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn take(text: &[u8]) -> Result<Option<RequestHead>, Failure> {
        RequestHead::take(&mut BytesMut::from(text), &mut 0)
    }

    /// Returns the URL that hyper receives for a request with this URL, or the error.
    fn url(url: &[u8]) -> Result<String, (u16, String)> {
        let head = take(&[&b"GET "[..], url, b" HTTP/1.1\r\nHost: x\r\n\r\n"].concat());
        let bytes = head.map_err(|e| (e.status, e.message))?.expect("a whole head").bytes;
        let text = String::from_utf8(bytes.to_vec()).expect("ASCII");
        let url = text.strip_suffix(" HTTP/1.1\r\nHost: x\r\n\r\n").and_then(|t| t.strip_prefix("GET "));
        Ok(url.expect("the rest is unchanged").to_owned())
    }

    // Promise: api-go
    #[test]
    fn urls_that_go_accepts_are_reencoded() {
        for (sent, read) in [
            (&br#"/tasks?filters={"service":["web"]}"#[..], "/tasks?filters=%7B%22service%22:[%22web%22]%7D"),
            (br#"/containers/a|b"<>^`{}\/json"#, "/containers/a%7Cb%22%3C%3E%5E%60%7B%7D%5C/json"),
            ("/services/grün?a=é".as_bytes(), "/services/gr%C3%BCn?a=%C3%A9"),
            (b"/services/\xff", "/services/%FF"),
            (b"/services/a#b?c#d", "/services/a%23b?c%23d"),
            (b"/services/a%2Fb?a=%7B&b='(*)'&c=%zz&", "/services/a%2Fb?a=%7B&b='(*)'&c=%zz&"),
            (b"/services?", "/services?"),
            (b"http://docker/services", "http://docker/services"),
        ] {
            assert_eq!(url(sent), Ok(read.to_owned()), "{}", excerpt(sent));
        }
    }

    // Promise: api-go
    #[test]
    fn malformed_requests_are_rejected_with_reason() {
        for (sent, status, expected) in [
            (&b"GET /a b HTTP/1.1\r\n\r\n"[..], 400, "the URL contains a space: encode it as %20"),
            (b"GET /a\tb HTTP/1.1\r\n\r\n", 400, "invalid control character in URL"),
            (b"GET /%zz HTTP/1.1\r\n\r\n", 400, "invalid URL escape \"%zz\""),
            (b"GET /a%2 HTTP/1.1\r\n\r\n", 400, "invalid URL escape \"%2\""),
            (b"GET services HTTP/1.1\r\n\r\n", 400, "invalid URL \"services\""),
            (b"GET /services\r\n\r\n", 400, "the request line must be METHOD URL HTTP/1.1"),
            (b"G@T / HTTP/1.1\r\n\r\n", 400, "invalid method \"G@T\""),
            (b"GET / HTTP/2.0\r\n\r\n", 505, "unsupported protocol version HTTP/2.0"),
            (b"GET / HTTP/x\r\n\r\n", 400, "malformed HTTP version \"HTTP/x\""),
            (b"GET / HTTP/1.1\r\nBad header: x\r\n\r\n", 400, "invalid header"),
            (b"GET / HTTP/1.1\r\nTransfer-Encoding: gzip\r\n\r\n", 501, "unsupported transfer encoding \"gzip\""),
            (b"GET / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400, "conflicting Content-Length"),
            (b"GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n", 400, "bad Content-Length \"-1\""),
            (b"\x16\x03\x01", 400, "such as TLS"),
        ] {
            let error = take(sent).expect_err("refused");
            assert!(error.status == status && error.message.contains(expected), "{}: {error:?}", excerpt(sent));
        }
        assert_eq!(url(&[b"/".as_slice(), &[b'"'; 30_000]].concat()).map_err(|(status, _)| status), Err(414));
        let many: String = (0..200).map(|n| format!("X-{n}: y\r\n")).collect();
        let long = format!("X: {}\r\n", "y".repeat(HEAD_BYTES_MAX));
        for headers in [many, long] {
            let error = take(format!("GET / HTTP/1.1\r\n{headers}\r\n").as_bytes());
            assert_eq!(error.map_err(|e| e.status), Err(431));
        }
    }

    /// Parses requests from input split into pieces of the given size. Returns each request line and body length.
    fn requests(all: &[u8], piece: usize) -> Vec<(String, usize)> {
        let (mut read, mut scanned, mut body) = (BytesMut::new(), 0, BodyLength::Known(0));
        let mut found: Vec<(String, usize)> = Vec::new();
        for piece in all.chunks(piece) {
            read.extend_from_slice(piece);
            while !read.is_empty() {
                if body.is_done() {
                    let Some(head) = RequestHead::take(&mut read, &mut scanned).expect("well formed") else { break };
                    let line = head.bytes.split(|b| *b == b'\r').next().map(excerpt);
                    found.push((line.expect("a line"), 0));
                    body = head.body;
                } else {
                    let consumed = body.consume(&read);
                    read.advance(consumed);
                    found.last_mut().expect("a request").1 += consumed;
                }
            }
        }
        assert!(body.is_done() && read.is_empty(), "the parser must consume all input");
        found
    }

    // Promise: api-go
    #[test]
    fn pipelined_requests_are_split_correctly() {
        let all = b"\r\nPOST /a HTTP/1.1\r\nContent-Length: 5\r\n\r\nGET /GET /b HTTP/1.1\n\nPOST /c HTTP/1.1\r\ntransfer-encoding: Chunked\r\nContent-Length: 1\r\n\r\n\
            3;x=0\r\nabc\r\n0a\r\n0123456789\r\n0\r\nX: y\r\n\r\nPOST /d HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /e HTTP/1.0\r\n\r\n";
        let expected = [
            ("POST /a HTTP/1.1", 5),
            ("GET /b HTTP/1.1", 0),
            ("POST /c HTTP/1.1", 39),
            ("POST /d HTTP/1.1", 5),
            ("GET /e HTTP/1.0", 0),
        ];
        for piece in 1..=all.len() {
            let found = requests(all, piece);
            assert_eq!(found.iter().map(|(line, n)| (line.as_str(), *n)).collect::<Vec<_>>(), expected, "{piece}");
        }
    }

    proptest! {
        #[test]
        fn random_heads_never_panic(input in prop::collection::vec(any::<u8>(), 0..200), url in "[ -~é]{0,40}") {
            let _either = take(&input);
            if let Ok(Some(head)) = take(format!("GET /{url} HTTP/1.1\r\n\r\n").as_bytes()) {
                prop_assert!(head.bytes.is_ascii() && head.body.is_done());
            }
        }
    }
}
