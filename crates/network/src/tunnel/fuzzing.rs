//! Entry points for the fuzz targets: the plaintext of datagrams, without a tunnel. The product does not use them.

use super::fragment::Defragmenter;
use super::frame::{self, Reassembler};
use super::path_message::PathMessage;
use super::payload::{Payload, for_each_payload};

/// Splits a frame into encoded segments and fragments of at most `max_len` bytes. `frame` must begin with the offload
/// header (`struct virtio_net_hdr`).
pub fn split_frame(frame: &[u8], max_len: usize) -> Vec<Vec<u8>> {
    let Some((_, source)) = frame::mac_addresses(frame) else { return Vec::new() };
    let mut payloads = Vec::new();
    for_each_payload(frame, source, max_len, &mut Vec::new(), |_, write| {
        let mut bytes = Vec::new();
        write(&mut bytes);
        payloads.push(bytes);
    });
    payloads
}

/// Reassembles the payloads of consecutive datagrams into frames. Like a tunnel, it drops segments that are malformed
/// or have no MAC addresses.
pub fn reassemble_frames(payloads: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let (mut defragmenter, mut reassembler) = (Defragmenter::<usize>::default(), Reassembler::default());
    let mut frames = Vec::new();
    for (position, bytes) in payloads.iter().enumerate() {
        let (segment, first, count) = match Payload::read(bytes) {
            Some(Payload::Segment(segment)) => (segment.mac_addresses().is_some().then_some(segment), position, 1),
            Some(Payload::Fragment(fragment)) => {
                let first = position.wrapping_sub(fragment.index.into());
                (defragmenter.add(&fragment, first), first, usize::from(fragment.count))
            }
            Some(Payload::Path(_) | Payload::Replay(_)) | None => continue,
        };
        if let Some(segment) = segment {
            reassembler.add(&segment, (first, first.wrapping_add(count)), |frame| frames.push(frame.to_vec()));
        }
    }
    reassembler.flush(|frame| frames.push(frame.to_vec()));
    frames
}

/// Decodes a ping or a pong, and encodes it again without padding. Returns `None` if the payload is something else.
pub fn reencode_path_message(payload: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    PathMessage::read(payload)?.write(0, &mut bytes);
    Some(bytes)
}
