//! Reads and decodes a container's logs.

mod files;

use super::exec::path_segment;
use super::raw::{BodyStream, RawResponse, response_error};
use super::{DockerEngine, Endpoint, READ_TIMEOUT};
use crate::{EngineError, LogChunk, LogOptions};
use bollard::ClientVersion;
use bollard::models::ContainerInspectResponse;
use bytes::{Buf as _, Bytes, BytesMut};
use files::RotatedLog;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use http::Request;
use std::collections::BTreeMap;
use std::time::Duration;

/// Size limit for one log record, including its `KEY=VALUE` attributes.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// Sizes at which the engine splits a long line: 16 KiB for all log drivers (moby daemon/logger/copier.go) except
/// `awslogs`, which uses the CloudWatch event size limit.
const LINE_SPLIT_BYTES: [usize; 2] = [16 << 10, 262_144 - 26];
/// Maximum length of a record's timestamp prefix, including the trailing space.
const MAX_TIMESTAMP_BYTES: usize = 36;
/// Prefix of the message that the engine sends when it cannot read the logs (moby
/// api/server/httputils/write_log_stream.go).
const LOG_ERROR_PREFIX: &[u8] = b"Error grabbing logs: ";

/// How long to wait for more data when `follow` is off. The engine then only reads files, so a longer silence is
/// treated as a hang.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle timeout when the logs are filtered by time or stream. The engine sends nothing while it skips records,
/// which takes minutes for gigabytes of logs. A client that does not want to wait can disconnect.
const FILTERED_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Streams a container's logs.
pub(super) fn stream(
    endpoint: Endpoint,
    version: ClientVersion,
    container: &ContainerInspectResponse,
    options: LogOptions,
) -> Result<BoxStream<'static, Result<LogChunk, EngineError>>, EngineError> {
    let id = path_segment(container.id.as_deref().unwrap_or_default())?;
    if matches!(endpoint, Endpoint::Unix(_))
        && let Some(log) = RotatedLog::of(container, options.follow)
    {
        return log.stream(options, Box::pin(until_stopped(endpoint, format!("/v{version}/containers/{id}/wait"))));
    }
    let tty = container.config.as_ref().and_then(|config| config.tty).unwrap_or_default();
    Ok(request(endpoint, version, id, tty, options))
}

/// Resolves when a container has stopped or is gone. `path` is its `wait` endpoint.
async fn until_stopped(endpoint: Endpoint, path: String) -> Result<(), EngineError> {
    match endpoint.stream_response(Request::post(path)).await {
        Ok(body) => body.try_for_each(|_| std::future::ready(Ok(()))).await,
        Err(EngineError::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Streams a container's logs from the engine. `tty` is whether the container has a terminal. The request is sent when
/// the stream is first polled.
fn request(
    endpoint: Endpoint,
    version: ClientVersion,
    id: &str,
    tty: bool,
    options: LogOptions,
) -> BoxStream<'static, Result<LogChunk, EngineError>> {
    let tail = options.tail.map_or_else(|| "all".to_owned(), |n| n.to_string());
    // The engine accepts only whole seconds; the filter below handles the fraction.
    let since = options.since_unix_ns / 1_000_000_000;
    let LogOptions { stdout, stderr, follow, .. } = options;
    let path = format!(
        "/v{version}/containers/{id}/logs?stdout={stdout}&stderr={stderr}&follow={follow}&timestamps=true&since={since}&tail={tail}"
    );
    let output = LogReader { endpoint, path, body: None, decoder: LogDecoder { tty, buffer: BytesMut::new() } };
    let is_filtered = options.since_unix_ns > 0 || !(stdout && stderr);
    let idle_timeout = if is_filtered { FILTERED_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
    stream::unfold(Some(output), move |output| async move {
        let mut output = output?;
        let next = if follow {
            output.next().await
        } else {
            let timed_out = EngineError::Timeout { call: "send more output", after: idle_timeout };
            tokio::time::timeout(idle_timeout, output.next()).await.unwrap_or(Some(Err(timed_out)))
        };
        // An error ends the stream.
        next.map(|next| if next.is_ok() { (next, Some(output)) } else { (next, None) })
    })
    .filter(move |c| {
        std::future::ready(!c.as_ref().is_ok_and(|c| c.at_unix_ns != 0 && c.at_unix_ns <= options.since_unix_ns))
    })
    .boxed()
}

/// An in-flight logs request.
struct LogReader {
    endpoint: Endpoint,
    path: String,
    /// The response body, once the request has been sent. It is polled again after its end if a last record remained.
    body: Option<stream::Fuse<BodyStream>>,
    decoder: LogDecoder,
}

// === impl LogReader ===

impl LogReader {
    async fn next(&mut self) -> Option<Result<LogChunk, EngineError>> {
        loop {
            if let Some(chunk) = self.decoder.next(false) {
                return Some(chunk);
            }
            let body = match &mut self.body {
                Some(body) => body,
                None => match self.endpoint.stream_response(Request::get(&self.path)).await {
                    Ok(body) => self.body.insert(body.fuse()),
                    Err(e) => return Some(Err(e)),
                },
            };
            match body.next().await {
                Some(Ok(record)) => self.decoder.buffer.extend_from_slice(&record),
                Some(Err(e)) => return Some(Err(e)),
                None => return self.decoder.next(true),
            }
        }
    }
}

/// Splits the engine's log stream into the records that the engine stored.
struct LogDecoder {
    /// With a terminal the stream has no frames, so only the timestamp prefix marks the start of a record.
    tty: bool,
    buffer: BytesMut,
}

// === impl LogDecoder ===

impl LogDecoder {
    /// Returns the next record, or `None` if more data is needed. `at_eof` means that no more data will arrive.
    fn next(&mut self, at_eof: bool) -> Option<Result<LogChunk, EngineError>> {
        if self.tty {
            return self.line(at_eof);
        }
        self.frame().or_else(|| {
            let message = "failed to read container logs: the Docker Engine's response ends within a record";
            (at_eof && !self.buffer.split().is_empty()).then(|| Err(EngineError::Failed(message.into())))
        })
    }

    /// Decodes a frame: an 8-byte header (stream and length), then the record (moby api/pkg/stdcopy).
    fn frame(&mut self) -> Option<Result<LogChunk, EngineError>> {
        let [kind, _, _, _, a, b, c, d] = *self.buffer.first_chunk::<8>()?;
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if kind > 3 || length > MAX_RECORD_BYTES {
            self.buffer.clear();
            let message = "failed to read container logs: the Docker Engine sent malformed data";
            return Some(Err(EngineError::Failed(message.into())));
        }
        if self.buffer.len() < 8 + length {
            return None;
        }
        self.buffer.advance(8);
        let record = self.buffer.split_to(length).freeze();
        // Stream 3 carries an error from the engine, not container output.
        Some(if kind == 3 { Err(log_error(&record)) } else { Ok(chunk(kind == 2, &record)) })
    }

    fn line(&mut self, at_eof: bool) -> Option<Result<LogChunk, EngineError>> {
        let length = self.record_len(at_eof)?;
        let record = self.buffer.split_to(length).freeze();
        Some(if record.starts_with(LOG_ERROR_PREFIX) { Err(log_error(&record)) } else { Ok(chunk(false, &record)) })
    }

    /// Returns the length of the first record: a line, or one part of a long line that the engine split.
    fn record_len(&self, at_eof: bool) -> Option<usize> {
        let end = self.buffer.iter().position(|b| *b == b'\n').map(|at| at + 1);
        let known = end.unwrap_or(self.buffer.len());
        let head = timestamp(&self.buffer).map_or(0, |(_, head)| head);
        // The engine split the line if another timestamp starts exactly at one of the split sizes. The `json-file` driver
        // then adds two bytes for each one that is not valid UTF-8, as in binary output or a character that was cut.
        let cut = LINE_SPLIT_BYTES.iter().filter(|bytes| head + *bytes < known).find_map(|bytes| {
            let part = &self.buffer[head..known.min(head + 3 * bytes)];
            let replaced = part.windows(3).filter(|window| *window == "\u{fffd}".as_bytes()).count();
            let mut cuts = (0..=replaced).map(|count| head + bytes + 2 * count).take_while(|cut| *cut < known);
            cuts.find(|cut| self.buffer[*cut].is_ascii_digit() && timestamp(&self.buffer[*cut..]).is_some())
        });
        let over = (at_eof || known > MAX_RECORD_BYTES).then_some(known).filter(|n| *n > 0);
        // A split cannot be detected until the whole timestamp after it has arrived. Until then, both `cut` and `whole`
        // are `None`, so the caller reads more data.
        let whole = end.or(over);
        cut.or(whole)
    }
}

fn log_error(message: &[u8]) -> EngineError {
    EngineError::Failed(String::from_utf8_lossy(message).trim().to_owned())
}

fn chunk(stderr: bool, record: &Bytes) -> LogChunk {
    let (at_unix_ns, head) = timestamp(record).unwrap_or((0, 0));
    LogChunk { stderr, at_unix_ns, data: record.slice(head..) }
}

/// Parses the prefix of `2026-01-02T03:04:05.678901234Z rest` and returns the time and the prefix length.
fn timestamp(record: &[u8]) -> Option<(u64, usize)> {
    let space = record.iter().take(MAX_TIMESTAMP_BYTES).position(|b| *b == b' ')?;
    let time: jiff::Timestamp = std::str::from_utf8(&record[..space]).ok()?.parse().ok()?;
    Some((u64::try_from(time.as_nanosecond()).ok()?, space + 1))
}

impl DockerEngine {
    /// Reads the attributes of the newest log line. With `details=1`, the engine prefixes each line with URL-encoded
    /// `KEY=VALUE,…` pairs and a space. This is a raw request, because bollard does not support that parameter.
    pub(super) async fn read_log_details(&self, id: &str) -> Result<BTreeMap<String, String>, EngineError> {
        let version = self.client().await?.client_version();
        let path = format!("/v{version}/containers/{}/logs?stdout=1&stderr=1&tail=1&details=1", path_segment(id)?);
        let call = "read container logs";
        match self.raw_request(call, READ_TIMEOUT, Request::get(path), Vec::new(), MAX_RECORD_BYTES).await? {
            RawResponse::Complete(status, body) if status.is_success() => Ok(details(&body)),
            RawResponse::Complete(status, body) => Err(response_error(status, &body)),
            RawResponse::Upgraded(..) => Ok(BTreeMap::new()),
        }
    }
}

/// Parses the `KEY=VALUE` attributes of a log line. The line may start with an 8-byte frame header.
fn details(line: &[u8]) -> BTreeMap<String, String> {
    let line = match line {
        [1 | 2, 0, 0, 0, _, _, _, _, content @ ..] => content,
        // An error from the engine.
        [3, 0, 0, 0, ..] => &[],
        raw => raw,
    };
    let end = line.iter().position(|b| matches!(b, b' ' | b'\n')).unwrap_or(0);
    let pairs = line[..end].split(|b| *b == b',').filter(|pair| !pair.is_empty());
    pairs.flat_map(form_urlencoded::parse).map(|(k, v)| (k.into_owned(), v.into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_end_at_the_first_space() {
        let of = |line: &[u8]| details(line).into_iter().map(|(k, v)| format!("{k} is {v}")).collect::<Vec<_>>();
        assert_eq!(of(b"\x01\0\0\0\0\0\0\x0fa=b+c,d%2Ce=%3D x y\n"), ["a is b c", "d,e is ="]);
        assert_eq!(of(b"\x02\0\0\0\0\0\0\x03 x\n"), [""; 0]);
        assert_eq!(of(b"a=b text of a terminal\r\n"), ["a is b"]);
        assert_eq!(of(b" a=b\r\n"), [""; 0]);
        assert_eq!(of(b""), [""; 0]);
    }

    #[test]
    fn record_splits_into_timestamp_and_data() {
        let out = |s: &'static str| chunk(false, &Bytes::from_static(s.as_bytes()));
        let good = out("1970-01-01T00:00:01.000000002Z hello world\n");
        assert_eq!((good.at_unix_ns, &good.data[..]), (1_000_000_002, &b"hello world\n"[..]));
        let local = out("1970-01-01T02:00:01.000000002+02:00 hello\n");
        assert_eq!((local.at_unix_ns, &local.data[..]), (1_000_000_002, &b"hello\n"[..]));
        let empty = out("1970-01-01T00:00:01Z \n");
        assert_eq!((empty.at_unix_ns, &empty.data[..]), (1_000_000_000, &b"\n"[..]));
        let odd = out("no time here\n");
        assert_eq!((odd.at_unix_ns, &odd.data[..]), (0, &b"no time here\n"[..]));
    }

    const TIME: &str = "1970-01-01T00:00:01.000000000Z ";

    /// Decodes `sent` with several chunk sizes, checks that the results agree, and returns each record's text or error.
    fn read(tty: bool, sent: &[u8]) -> Vec<Result<(bool, String), String>> {
        let sizes = if sent.len() < 1000 { [1, 7, 1000] } else { [5000, 16 << 10, sent.len()] };
        let all = sizes.map(|size| {
            let mut decoder = LogDecoder { tty, buffer: BytesMut::new() };
            let mut read = Vec::new();
            for record in sent.chunks(size) {
                decoder.buffer.extend_from_slice(record);
                read.extend(std::iter::from_fn(|| decoder.next(false)));
            }
            read.extend(std::iter::from_fn(|| decoder.next(true)));
            read
        });
        assert!(all.iter().all(|read| *read == all[0]), "the result depends on the chunk size");
        let text = |c: LogChunk| (c.stderr, String::from_utf8_lossy(&c.data).into_owned());
        all[0].iter().cloned().map(|c| c.map(text).map_err(|e| e.to_string())).collect()
    }

    fn frame(kind: u8, text: &str) -> Vec<u8> {
        let length = u32::try_from(text.len()).unwrap().to_be_bytes();
        [&[kind, 0, 0, 0], &length[..], text.as_bytes()].concat()
    }

    #[test]
    fn engine_log_error_is_not_treated_as_output() {
        let framed =
            [frame(1, &format!("{TIME}a\n")), frame(2, &format!("{TIME}b\n")), frame(3, "Error grabbing logs: x\n")];
        let error = "Error grabbing logs: x".to_owned();
        let expected = [Ok((false, "a\n".into())), Ok((true, "b\n".into())), Err(error.clone())];
        assert_eq!(read(false, &framed.concat()), expected);
        let raw = format!("{TIME}Error grabbing logs: of an application\nError grabbing logs: x\n");
        assert_eq!(
            read(true, raw.as_bytes()),
            [Ok((false, "Error grabbing logs: of an application\n".into())), Err(error)]
        );
        let invalid = read(false, &frame(9, ""));
        assert!(invalid[0].as_ref().is_err_and(|e| e.ends_with("sent malformed data")), "{invalid:?}");
    }

    #[test]
    fn incomplete_frame_is_an_error() {
        let sent = frame(1, &format!("{TIME}a\n")).repeat(2);
        for missing in [1, sent.len() / 2 - 3] {
            let read = read(false, &sent[..sent.len() - missing]);
            assert!(matches!(&read[..], [Ok(_), Err(error)] if error.ends_with("within a record")), "{read:?}");
        }
    }

    #[test]
    fn binary_tty_output_has_no_embedded_timestamps() {
        let part = "\u{fffd}\r".repeat(LINE_SPLIT_BYTES[0] / 2);
        let expected = [part.as_str(), &part, "\r"].map(|text| Ok((false, text.to_owned())));
        assert!(read(true, format!("{TIME}{part}{TIME}{part}{TIME}\r").as_bytes()) == expected);
    }

    #[test]
    fn long_tty_line_has_no_embedded_timestamps() {
        for record in LINE_SPLIT_BYTES {
            let (full, rest) = ("x".repeat(record), format!("{TIME}is part of it\r\n"));
            let sent = format!("{TIME}{full}{TIME}{full}{TIME}{rest}{TIME}next\r\n{TIME}no end");
            let expected = [full.as_str(), &full, &rest, "next\r\n", "no end"].map(|text| Ok((false, text.to_owned())));
            assert!(read(true, sent.as_bytes()) == expected, "pieces of {record} bytes");
        }
    }
}
