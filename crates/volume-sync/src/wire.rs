//! The wire format of the volume copy protocol: checksummed frames, and the encoding of the values in them.
//!
//! The two ends take turns. The receiver writes only to answer a request, and the sender reads the answer before it
//! writes again. The two ends therefore cannot deadlock, even on an unbuffered stream.
//!
//! A frame is its type (1 byte), its length (4), the bitwise complement of its length (4), a checksum (16) and its
//! payload. This layout must stay the same in all protocol versions, so that a version mismatch can be reported.

use std::io::{self, Read, Write};

use twox_hash::XxHash3_128;

use crate::error::{Result, SyncError};
use crate::progress::Progress;

const HEADER: usize = 25;
const MAX_PAYLOAD: usize = 1 << 20;
const MAX_FAILURE_TEXT: usize = 4096;

/// The frame type for messages that need no answer.
pub(crate) const MESSAGES: u8 = 1;
/// One request, which the receiver answers with a reply or a failure.
pub(crate) const REQUEST: u8 = 2;
pub(crate) const REPLY: u8 = 3;
/// An error, which ends the transfer.
const FAILURE: u8 = 4;
/// A keepalive, which the receiver sends while it prepares a slow reply.
pub(crate) const BUSY: u8 = 5;

pub(crate) fn hash(bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot(bytes)
}

/// Appends little-endian values to a buffer.
pub(crate) trait Encode {
    fn raw(&mut self, bytes: &[u8]) -> &mut Self;

    fn u8(&mut self, value: u8) -> &mut Self {
        self.raw(&[value])
    }

    fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    fn u128(&mut self, value: u128) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    /// Appends the length and then the bytes.
    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX)).raw(bytes)
    }
}

impl Encode for Vec<u8> {
    fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.extend_from_slice(bytes);
        self
    }
}

/// Reads what [`Encode`] wrote. The field is the unread remainder.
pub(crate) struct Decoder<'a>(pub(crate) &'a [u8]);

impl<'a> Decoder<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (value, rest) = self.0.split_first_chunk().ok_or_else(|| SyncError::invalid("a truncated value"))?;
        self.0 = rest;
        Ok(*value)
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn u128(&mut self) -> Result<u128> {
        self.array().map(u128::from_le_bytes)
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.u32()? as usize;
        let (value, rest) = self.0.split_at_checked(length).ok_or_else(|| SyncError::invalid("a truncated value"))?;
        self.0 = rest;
        Ok(value)
    }

    pub(crate) fn name(&mut self) -> Result<&'a [u8]> {
        valid_name(self.bytes()?)
    }
}

/// Checks that `name` is a single path component other than `.` and `..`.
pub(crate) fn valid_name(name: &[u8]) -> Result<&[u8]> {
    if matches!(name, b"" | b"." | b"..") || name.len() > 255 || name.iter().any(|byte| matches!(byte, b'/' | 0)) {
        return Err(SyncError::invalid("a malformed file name field"));
    }
    Ok(name)
}

/// One end of the stream.
pub(crate) struct Wire<'a> {
    reader: &'a mut dyn Read,
    writer: &'a mut dyn Write,
    progress: &'a Progress,
    /// The name of the other end in error messages.
    peer: &'static str,
    /// The number of frames so far. Each checksum includes this count, so a lost or repeated frame is detected.
    frames: u64,
    /// False once the stream or the peer has failed.
    usable: bool,
    owes_reply: bool,
}

impl<'a> Wire<'a> {
    pub(crate) fn new(
        reader: &'a mut dyn Read,
        writer: &'a mut dyn Write,
        progress: &'a Progress,
        peer: &'static str,
    ) -> Self {
        Self { reader, writer, progress, peer, frames: 0, usable: true, owes_reply: false }
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.usable
    }

    fn checksum(&mut self, frame_type: u8, payload: &[u8]) -> u128 {
        self.frames += 1;
        hash(payload) ^ (u128::from(self.frames) << 8) ^ u128::from(frame_type)
    }

    fn lost(&self, error: &io::Error) -> SyncError {
        if let Err(canceled) = self.progress.check() {
            return canceled;
        }
        let reason =
            if error.kind() == io::ErrorKind::UnexpectedEof { "it was closed".into() } else { error.to_string() };
        SyncError::new(format!("lost the connection to the {}: {reason}", self.peer), true)
    }

    pub(crate) fn write(&mut self, frame_type: u8, payload: &[u8]) -> Result<()> {
        self.progress.check()?;
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let mut header = Vec::with_capacity(HEADER);
        header.u8(frame_type).u32(length).u32(!length).u128(self.checksum(frame_type, payload));
        let written = self.writer.write_all(&header).and_then(|()| self.writer.write_all(payload));
        let written = written.and_then(|()| if frame_type == MESSAGES { Ok(()) } else { self.writer.flush() });
        self.usable = written.is_ok();
        self.owes_reply &= frame_type == BUSY;
        written.map_err(|error| self.lost(&error))
    }

    /// Reads a frame into `payload` and returns its type. If the peer sent a `FAILURE` frame, returns the peer's error.
    pub(crate) fn read(&mut self, payload: &mut Vec<u8>) -> Result<u8> {
        self.usable = false;
        self.progress.check()?;
        let mut header = [0; HEADER];
        self.reader.read_exact(&mut header).map_err(|error| self.lost(&error))?;
        let mut header = Decoder(&header);
        let (frame_type, length) = (header.u8()?, header.u32()?);
        if header.u32()? != !length || length as usize > MAX_PAYLOAD {
            return Err(SyncError::invalid("a wrong frame length"));
        }
        payload.resize(length as usize, 0);
        self.reader.read_exact(payload).map_err(|error| self.lost(&error))?;
        if header.u128()? != self.checksum(frame_type, payload) {
            return Err(SyncError::invalid("a wrong checksum"));
        }
        if frame_type == FAILURE {
            let mut failure = Decoder(payload);
            let retryable = failure.u8()? != 0;
            let text = String::from_utf8_lossy(&failure.0[..failure.0.len().min(MAX_FAILURE_TEXT)]);
            let text = text.replace(char::is_control, " ");
            return Err(SyncError::new(format!("on the {}: {text}", self.peer), retryable));
        }
        self.usable = true;
        self.owes_reply = frame_type == REQUEST;
        Ok(frame_type)
    }

    /// Sends `error` to the peer, if the stream still works. It must be this end's turn to write.
    pub(crate) fn report(&mut self, error: &SyncError) {
        if self.usable {
            let mut payload = vec![u8::from(error.is_retryable())];
            payload.raw(error.to_string().as_bytes());
            // If this fails, the peer reports a lost connection instead.
            let _ = self.write(FAILURE, &payload);
        }
    }

    /// Discards frames up to the next request, and replies to that request with `error`.
    pub(crate) fn report_at_next_request(&mut self, error: &SyncError) {
        let mut discarded = Vec::new();
        while self.usable && !self.owes_reply && self.read(&mut discarded).is_ok() {}
        self.report(error);
    }
}
