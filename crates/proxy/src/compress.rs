//! The `compress` middleware: streaming gzip and Zstandard compression of responses.

use crate::headers::list_items;
use bytes::Bytes;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body::{Body, Frame};
use routes::{Compression, Encoding};
use std::cmp::Reverse;
use std::error::Error;
use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Limits the number of encoders to bound memory use. A slow client can keep an encoder alive for a long time. At the
/// limit, further responses are sent uncompressed.
static ENCODERS: Semaphore = Semaphore::const_new(256);
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 1;
/// A window of 128 KiB.
const ZSTD_WINDOW_LOG: u32 = 17;
/// The number of bytes that an encoder compresses before it yields to other connections on the same thread.
const MAX_BYTES_PER_POLL: usize = 64 << 10;
/// The prefixes of media types that are already compressed. Compressing them again saves nothing. It would also remove
/// `Content-Length` and disable range requests. Media players and download managers need both.
const COMPRESSED_TYPES: [&str; 11] = [
    "audio/",
    "video/",
    "font/woff",
    "image/avif",
    "image/gif",
    "image/jpeg",
    "image/png",
    "image/webp",
    "application/gzip",
    "application/x-gzip",
    "application/zip",
];

/// An error in a response body.
pub(crate) type BodyError = Box<dyn Error + Send + Sync>;

/// Compresses one response body.
pub(crate) struct BodyEncoder {
    /// `None` once the compressed stream is complete.
    codec: Option<Codec>,
    /// Data from the backend that the codec has not seen yet.
    input: Bytes,
    /// The number of bytes compressed since the encoder last yielded.
    busy_bytes: usize,
    needs_flush: bool,
    trailers: Option<Frame<Bytes>>,
    _permit: SemaphorePermit<'static>,
}

enum Codec {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(Box<zstd::stream::write::Encoder<'static, Vec<u8>>>),
}

/// Returns the HTTP name of an encoding, or `None` if the proxy does not implement it.
fn name_of(encoding: Encoding) -> Option<&'static str> {
    match encoding {
        Encoding::Gzip => Some("gzip"),
        Encoding::Zstd => Some("zstd"),
        Encoding::Brotli => None,
    }
}

/// Returns the weight that `Accept-Encoding` gives to `name`, in thousandths (RFC 9110, 12.4.2).
fn weight_of(headers: &HeaderMap, name: &str) -> Option<u16> {
    let mut items = list_items(headers, ACCEPT_ENCODING).map(|item| item.split_once(';').unwrap_or((item, "q=1")));
    let (_, parameter) = items.find(|(coding, _)| coding.trim().eq_ignore_ascii_case(name))?;
    let weight = parameter.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
    Some((weight.unwrap_or(0.0) * 1000.0) as u16)
}

/// Selects the encoding that the client prefers. The order of `settings.encodings` breaks ties.
pub(crate) fn negotiate<B>(settings: &Compression, request: &Request<B>) -> Option<Encoding> {
    let headers = request.headers();
    if request.method() == Method::HEAD {
        return None;
    }
    if !headers.contains_key(ACCEPT_ENCODING) {
        return settings.default_encoding;
    }
    let accepted = settings.encodings.iter().filter_map(|encoding| {
        let named = weight_of(headers, name_of(*encoding)?);
        let weight = named.or_else(|| weight_of(headers, "*")).filter(|weight| *weight > 0)?;
        Some((*encoding, weight, named.is_some() || settings.default_encoding == Some(*encoding)))
    });
    let (encoding, weight, _) = accepted.min_by_key(|(_, weight, is_named)| Reverse((*weight, *is_named)))?;
    weight_of(headers, "identity").is_none_or(|identity| identity <= weight).then_some(encoding)
}

/// Returns true if the response may be compressed. As in Traefik, a body of unknown length is assumed to reach the
/// minimum size. Buffering the body to measure it would stall a streaming response.
fn is_compressible(settings: &Compression, response: &Response<impl Body>) -> bool {
    let (headers, body) = (response.headers(), response.body());
    let content_type =
        headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes())).unwrap_or_default();
    let content_type = content_type.to_ascii_lowercase();
    // gRPC has its own compression, and an event stream would occupy an encoder for hours.
    let is_stream = ["application/grpc", "text/event-stream"].iter().any(|prefix| content_type.starts_with(prefix));
    let excluded = [StatusCode::NO_CONTENT, StatusCode::PARTIAL_CONTENT, StatusCode::NOT_MODIFIED];
    let is_compressed = COMPRESSED_TYPES.iter().any(|prefix| content_type.starts_with(prefix));
    !is_stream
        && (!is_compressed || !settings.included_types.is_empty())
        && !excluded.contains(&response.status())
        && !body.is_end_stream()
        && body.size_hint().exact().is_none_or(|length| length >= settings.min_bytes)
        && !headers.contains_key(CONTENT_ENCODING)
        && !headers.contains_key(CONTENT_RANGE)
        && !list_items(headers, CACHE_CONTROL).any(|directive| directive.eq_ignore_ascii_case("no-transform"))
        && settings.applies_to(&content_type)
}

// === impl Codec ===

impl Codec {
    fn new(encoding: Encoding) -> io::Result<Codec> {
        if encoding == Encoding::Gzip {
            return Ok(Codec::Gzip(Box::new(GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL)))));
        }
        let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
        encoder.window_log(ZSTD_WINDOW_LOG)?;
        Ok(Codec::Zstd(Box::new(encoder)))
    }

    /// Runs `action` and returns the output that it has produced.
    fn run(&mut self, action: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<Vec<u8>> {
        match self {
            Codec::Gzip(encoder) => action(encoder).map(|()| std::mem::take(encoder.get_mut())),
            Codec::Zstd(encoder) => action(encoder).map(|()| std::mem::take(encoder.get_mut())),
        }
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Codec::Gzip(encoder) => encoder.finish(),
            Codec::Zstd(encoder) => encoder.finish(),
        }
    }
}

// === impl BodyEncoder ===

impl BodyEncoder {
    /// Updates the headers of a response for the negotiated encoding. Returns `None` if the body stays unchanged.
    pub(crate) fn start(
        settings: &Compression,
        encoding: Encoding,
        response: &mut Response<impl Body>,
    ) -> Option<Box<BodyEncoder>> {
        let name = name_of(encoding).filter(|_| !response.status().is_informational())?;
        if !list_items(response.headers(), VARY).any(|known| known.eq_ignore_ascii_case(ACCEPT_ENCODING.as_str())) {
            response.headers_mut().append(VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        if !is_compressible(settings, response) {
            return None;
        }
        let encoder = BodyEncoder {
            _permit: ENCODERS.try_acquire().ok()?,
            codec: Some(Codec::new(encoding).ok()?),
            input: Bytes::new(),
            busy_bytes: 0,
            needs_flush: false,
            trailers: None,
        };
        let headers = response.headers_mut();
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static(name));
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        Some(Box::new(encoder))
    }

    /// Returns the next compressed frame of `body`. It flushes whenever the backend pauses, so no data is held back.
    pub(crate) fn poll_frame(
        &mut self,
        body: &mut (impl Body<Data = Bytes, Error = BodyError> + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let Some(codec) = &mut self.codec else { return Poll::Ready(self.trailers.take().map(Ok)) };
            if self.busy_bytes >= MAX_BYTES_PER_POLL {
                self.busy_bytes = 0;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let output = if self.input.is_empty() {
                match Pin::new(&mut *body).poll_frame(cx)? {
                    Poll::Pending if std::mem::take(&mut self.needs_flush) => codec.run(|writer| writer.flush())?,
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Some(frame)) if frame.is_data() => {
                        self.input = frame.into_data().unwrap_or_default();
                        continue;
                    }
                    Poll::Ready(trailers) => {
                        self.trailers = trailers;
                        self.codec.take().map(Codec::finish).transpose()?.unwrap_or_default()
                    }
                }
            } else {
                let input = self.input.split_to(self.input.len().min(MAX_BYTES_PER_POLL));
                (self.busy_bytes, self.needs_flush) = (self.busy_bytes + input.len(), true);
                codec.run(|writer| writer.write_all(&input))?
            };
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
    }
}
