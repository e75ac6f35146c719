//! Entry points for the fuzz targets: segmentation and reassembly without a tunnel. The product does not use them.

use super::frame::{Reassembler, Segment};

/// Splits a frame into encoded segments. `frame` must begin with the offload header (`struct virtio_net_hdr`).
pub fn split_frame(frame: &[u8]) -> Vec<Vec<u8>> {
    let encode = |segment: Segment<'_>| {
        let mut bytes = Vec::new();
        segment.write(&mut bytes);
        bytes
    };
    Segment::split(frame).map(encode).collect()
}

/// Reassembles the segments of consecutive datagrams into frames. Like a tunnel, it drops segments that are malformed
/// or have no MAC addresses.
pub fn reassemble_frames(segments: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let (mut reassembler, mut frames) = (Reassembler::default(), Vec::new());
    for (position, bytes) in segments.iter().enumerate() {
        if let Some(segment) = Segment::read(bytes).filter(|segment| segment.mac_addresses().is_some()) {
            reassembler.add(&segment, (position, position + 1), |frame| frames.push(frame.to_vec()));
        }
    }
    reassembler.flush(|frame| frames.push(frame.to_vec()));
    frames
}
