//! Docker's stream multiplexing format. Each frame has an 8-byte header (stream, three zeros, length) followed by the
//! data.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

/// The maximum frame length. Longer frames are treated as corrupt; Docker's own frames are far smaller.
pub const FRAME_BYTES_MAX: usize = 16 << 20;
const HEADER_BYTES: usize = 8;
/// With this header, a client asks for the output of a command in frames even if it has a terminal, and for [`END`]
/// after the last one. A daemon that agrees repeats the header. Docker ignores it.
pub const CONFIRM_END_HEADER: &str = "x-swarmlite-confirm-end";
/// The frame that confirms that the output is complete: an error without a message.
pub const END: &[u8] = &[Stream::SystemErr as u8, 0, 0, 0, 0, 0, 0, 0];

/// The stream that a frame belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard input. Docker clients write these frames to standard output.
    Stdin = 0,
    /// Standard output.
    Stdout = 1,
    /// Standard error.
    Stderr = 2,
    /// A server error, which ends the stream.
    SystemErr = 3,
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The source stream.
    pub stream: Stream,
    /// The payload.
    pub data: Bytes,
}

/// An invalid frame header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The stream number is unknown.
    #[error("unrecognized stream: {0}")]
    UnknownStream(u8),
    /// The length exceeds [`FRAME_BYTES_MAX`].
    #[error("cannot read further output: a record of {0} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes")]
    TooLong(usize),
}

/// Splits a byte stream into frames.
#[derive(Debug, Default)]
pub struct Decoder(BytesMut);

/// Writes one frame.
pub fn encode(stream: Stream, data: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + data.len());
    encode_into(&mut out, stream, data);
    out.freeze()
}

/// Appends a frame to `out`. Data longer than [`FRAME_BYTES_MAX`] is split into several frames.
pub fn encode_into(out: &mut BytesMut, stream: Stream, data: &[u8]) {
    for chunk in data.chunks(FRAME_BYTES_MAX) {
        out.reserve(HEADER_BYTES + chunk.len());
        out.put_slice(&[stream as u8, 0, 0, 0]);
        out.put_u32(u32::try_from(chunk.len()).expect("a piece is at most FRAME_BYTES_MAX"));
        out.put_slice(chunk);
    }
}

// === impl Decoder ===

impl Decoder {
    /// A decoder at the start of a stream.
    pub fn new() -> Decoder {
        Decoder::default()
    }

    /// Appends received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, if any. The decoder cannot recover from an error.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        if self.0.len() < HEADER_BYTES {
            return Ok(None);
        }
        let stream = match self.0[0] {
            0 => Stream::Stdin,
            1 => Stream::Stdout,
            2 => Stream::Stderr,
            3 => Stream::SystemErr,
            other => return Err(FrameError::UnknownStream(other)),
        };
        let len = u32::from_be_bytes([self.0[4], self.0[5], self.0[6], self.0[7]]) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong(len));
        }
        if self.0.len() < HEADER_BYTES + len {
            return Ok(None);
        }
        self.0.advance(HEADER_BYTES);
        Ok(Some(Frame { stream, data: self.0.split_to(len).freeze() }))
    }

    /// Removes and returns the buffered bytes, except for an incomplete last frame. Bytes that are not frames pass.
    pub fn take_whole_frames(&mut self) -> Bytes {
        let mut end = 0;
        while end < self.0.len() {
            let rest = &self.0[end..];
            let length = match *rest {
                // The highest byte of the length is zero below `FRAME_BYTES_MAX`.
                [0..=3, 0, 0, 0, 0, a, b, c, ..] => HEADER_BYTES + u32::from_be_bytes([0, a, b, c]) as usize,
                [0..=3, ..] => rest.len().max(HEADER_BYTES),
                _ => rest.len(),
            };
            if length > rest.len() {
                break;
            }
            end += length;
        }
        self.0.split_to(end).freeze()
    }

    /// Returns the number of buffered bytes.
    pub fn pending(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_decode_byte_by_byte() {
        let mut wire = BytesMut::new();
        encode_into(&mut wire, Stream::Stdout, b"one\n");
        encode_into(&mut wire, Stream::Stderr, b"two\n");
        encode_into(&mut wire, Stream::SystemErr, b"lost");
        assert_eq!(&wire[..12], &[1, 0, 0, 0, 0, 0, 0, 4, b'o', b'n', b'e', b'\n']);
        let mut decoder = Decoder::new();
        let mut frames = Vec::new();
        for byte in &wire {
            decoder.feed(&[*byte]);
            frames.extend(decoder.next_frame().expect("good frames"));
        }
        let frames: Vec<(Stream, &[u8])> = frames.iter().map(|f| (f.stream, f.data.as_ref())).collect();
        assert_eq!(frames, [(Stream::Stdout, &b"one\n"[..]), (Stream::Stderr, b"two\n"), (Stream::SystemErr, b"lost")]);
        assert_eq!(decoder.pending(), 0);
    }

    #[test]
    fn invalid_header_is_an_error() {
        let mut decoder = Decoder::new();
        decoder.feed(b"HTTP/1.1 200 OK");
        assert_eq!(decoder.next_frame(), Err(FrameError::UnknownStream(b'H')));
        let mut decoder = Decoder::new();
        decoder.feed(&[1, 0, 0, 0, 255, 255, 255, 255]);
        assert_eq!(decoder.next_frame(), Err(FrameError::TooLong(u32::MAX as usize)));
    }
}
