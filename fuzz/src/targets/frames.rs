//! Fuzzes the decoder for Docker's framing of log and attach streams.

use super::{InputRunner, Target, ensure};
use docker_api::stdcopy::{Decoder, Stream, encode};

pub(super) const TARGET: Target = Target {
    name: "frames",
    about: "frames of log streams: docker_api::stdcopy",
    corpus: || {
        let frames =
            [encode(Stream::Stdout, b"hello\n"), encode(Stream::Stderr, b""), encode(Stream::SystemErr, b"no")];
        let mut all: Vec<Vec<u8>> = frames.iter().map(|f| f.to_vec()).collect();
        all.push(frames.concat());
        all
    },
    dictionary: &[
        b"\x01\0\0\0",
        b"\x02\0\0\0\xff\xff\xff\xff",
        b"\x01\0\0\0\x01\0\0\0",
        b"\x04",
        b"\x01\0\0\0\0\0\0\0",
    ],
    bytes_max: 64 * 1024,
    start,
};

fn start() -> InputRunner {
    Box::new(|input| {
        // The decoded frames must not depend on how the input is split.
        let whole = decode([input].into_iter());
        let chunked = decode(input.chunks(7));
        ensure(whole == chunked, || {
            format!("{} frames from chunked input, {} from the whole input", chunked.0.len(), whole.0.len())
        })
    })
}

/// The frames as (stream, data), and whether decoding ended with an error.
type Decoded = (Vec<(u8, Vec<u8>)>, bool);

fn decode<'a>(chunks: impl Iterator<Item = &'a [u8]>) -> Decoded {
    let mut decoder = Decoder::default();
    let mut frames = Vec::new();
    for chunk in chunks {
        decoder.feed(chunk);
        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => frames.push((frame.stream as u8, frame.data.to_vec())),
                Ok(None) => break,
                Err(_) => return (frames, true),
            }
        }
    }
    (frames, false)
}
