//! Frames as the kernel hands them over: up to 64 KiB at once, with what it has left to be done. Each is cut into segments that fit the
//! wire, and put together again on the other side. Pure.

use std::ops::Range;

/// The kernel's description of what is left to be done, before each frame (`struct virtio_net_hdr`).
pub(super) const OFFLOAD_BYTES: usize = 10;
/// The longest frame with its description: more than 64 KiB the kernel hands over only where an administrator asked for it.
pub(super) const MAX_FRAME_BYTES: usize = OFFLOAD_BYTES + ETHERNET_BYTES + 65_536;
/// A segment's place in its frame, and what is left to be done of it.
pub(super) const SEGMENT_HEADER_BYTES: usize = 10;

const ETHERNET_BYTES: usize = 14;
const IPV4: [u8; 2] = [0x08, 0x00];
const IPV6: [u8; 2] = [0x86, 0xdd];
const NEEDS_CHECKSUM: u8 = 1;
const FIN_AND_PUSH: u8 = 0x09;

/// What the kernel has left to be done of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Offload {
    /// The checksum is that of the addresses alone.
    needs_checksum: bool,
    segmentation: Segmentation,
    /// Where what the checksum is about begins: the transport's header.
    transport: u16,
    /// Where the checksum is, from there.
    checksum: u16,
}

/// How a frame is to be cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Segmentation {
    /// It is one packet.
    #[default]
    Unsegmented,
    /// Into TCP segments with so much data each.
    Tcp(u16),
    /// Into UDP datagrams with so much data each.
    Udp(u16),
}

/// A frame, or a segment of a frame that is cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Segment<'a> {
    offload: Offload,
    /// Its number in the frame.
    index: u16,
    is_last: bool,
    /// The headers, which all segments have; nothing where the frame is not cut.
    headers: &'a [u8],
    data: &'a [u8],
}

/// Puts segments together again, which come from one [`Segment`] after the other as `S` counts them. What is missing was lost on the
/// way: the rest goes on as the shorter frames that it makes.
#[derive(Debug, Default)]
pub(super) struct Reassembler<S> {
    /// The frame so far, after room for its description.
    frame: Vec<u8>,
    partial: Option<PartialFrame<S>>,
}

#[derive(Debug)]
struct PartialFrame<S> {
    offload: Offload,
    first: u16,
    next: u16,
    /// What the next segment comes from.
    source: S,
}

// === impl Offload ===

impl Offload {
    /// Reads what the kernel says of a frame; `None` when it is nothing that was asked for.
    fn parse(bytes: &[u8; OFFLOAD_BYTES]) -> Option<Offload> {
        let [flags, kind, _, _, size @ .., s0, s1, c0, c1] = bytes;
        let size = u16::from_ne_bytes(*size);
        let segmentation = match kind {
            0 => Segmentation::Unsegmented,
            1 | 4 => Segmentation::Tcp(size),
            5 => Segmentation::Udp(size),
            _ => return None,
        };
        let (transport, checksum) = (u16::from_ne_bytes([*s0, *s1]), u16::from_ne_bytes([*c0, *c1]));
        Some(Offload { needs_checksum: flags & NEEDS_CHECKSUM != 0, segmentation, transport, checksum })
    }

    /// The same for the kernel, of this frame.
    fn to_virtio_header(&self, frame: &[u8]) -> [u8; OFFLOAD_BYTES] {
        let is_v6 = frame.get(12..14) == Some(&IPV6);
        let (kind, size) = match self.segmentation {
            Segmentation::Unsegmented => (0, 0),
            Segmentation::Tcp(size) => (if is_v6 { 4 } else { 1 }, size),
            Segmentation::Udp(size) => (5, size),
        };
        let headers = self.header_len(frame).and_then(|len| u16::try_from(len).ok()).unwrap_or_default();
        let [h0, h1] = headers.to_ne_bytes();
        let [s0, s1] = size.to_ne_bytes();
        let [t0, t1] = self.transport.to_ne_bytes();
        let [c0, c1] = self.checksum.to_ne_bytes();
        [u8::from(self.needs_checksum), kind, h0, h1, s0, s1, t0, t1, c0, c1]
    }

    /// The length of a frame's headers, where it is to be cut after them.
    fn header_len(&self, frame: &[u8]) -> Option<usize> {
        let transport = usize::from(self.transport);
        let len = match self.segmentation {
            Segmentation::Unsegmented => return None,
            Segmentation::Tcp(_) => transport + usize::from(frame.get(transport + 12)? >> 4) * 4,
            Segmentation::Udp(_) => transport + 8,
        };
        (len <= frame.len()).then_some(len)
    }

    /// The data of each segment; `None` when the frame is not cut.
    fn segment_size(&self) -> Option<usize> {
        match self.segmentation {
            Segmentation::Unsegmented => None,
            Segmentation::Tcp(size) | Segmentation::Udp(size) => Some(size.into()),
        }
    }
}

// === impl Segment ===

impl<'a> Segment<'a> {
    /// The segments of a frame as the kernel hands it over; none when it makes no sense.
    pub(super) fn split(raw: &'a [u8]) -> impl Iterator<Item = Segment<'a>> {
        let parsed = raw.split_first_chunk().and_then(|(offload, frame)| Some((Offload::parse(offload)?, frame)));
        let parts = parsed.and_then(|(offload, frame)| match offload.segment_size() {
            None => Some((offload, &frame[..0], frame, usize::MAX)),
            Some(size) => {
                let (headers, data) = frame.split_at(offload.header_len(frame)?);
                (size > 0).then_some((offload, headers, data, size))
            }
        });
        parts.into_iter().flat_map(|(offload, headers, data, size)| {
            let last = data.len().div_ceil(size).saturating_sub(1);
            data.chunks(size).enumerate().filter_map(move |(index, data)| {
                let is_last = index == last;
                Some(Segment { offload, index: index.try_into().ok()?, is_last, headers, data })
            })
        })
    }

    /// How many bytes it takes on the wire.
    pub(super) fn len(&self) -> usize {
        SEGMENT_HEADER_BYTES + self.headers.len() + self.data.len()
    }

    /// Writes it for the wire.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (kind, size) = match self.offload.segmentation {
            Segmentation::Unsegmented => (0, 0),
            Segmentation::Tcp(size) => (1, size),
            Segmentation::Udp(size) => (2, size),
        };
        out.extend([u8::from(self.offload.needs_checksum) | u8::from(self.is_last) << 1, kind]);
        for number in [self.index, size, self.offload.transport, self.offload.checksum] {
            out.extend(number.to_be_bytes());
        }
        out.extend(self.headers);
        out.extend(self.data);
    }

    /// Reads it from the wire; `None` when it makes no sense.
    pub(super) fn read(bytes: &'a [u8]) -> Option<Segment<'a>> {
        let ([flags, kind, rest @ ..], content) = bytes.split_first_chunk::<SEGMENT_HEADER_BYTES>()?;
        let number = |at: usize| u16::from_be_bytes([rest[at], rest[at + 1]]);
        let segmentation = match (kind, number(2)) {
            (0, _) => Segmentation::Unsegmented,
            (1, size @ 1..) => Segmentation::Tcp(size),
            (2, size @ 1..) => Segmentation::Udp(size),
            _ => return None,
        };
        let needs_checksum = flags & 1 != 0;
        let offload = Offload { needs_checksum, segmentation, transport: number(4), checksum: number(6) };
        let (headers, data) = match offload.segment_size() {
            None => content.split_at(0),
            Some(size) => {
                let (headers, data) = content.split_at(offload.header_len(content)?);
                // All but the last are full, so that a place in the frame follows from the number.
                let is_full = data.len() == size || flags & 2 != 0 && data.len() < size;
                (headers, is_full.then_some(data)?)
            }
        };
        Some(Segment { offload, index: number(0), is_last: flags & 2 != 0, headers, data })
    }

    /// The link-layer addresses that the frame goes to and comes from.
    pub(super) fn mac_addresses(&self) -> Option<([u8; 6], [u8; 6])> {
        let frame = if self.headers.is_empty() { self.data } else { self.headers };
        let (to, rest) = frame.split_first_chunk()?;
        Some((*to, *rest.first_chunk()?))
    }
}

// === impl Reassembler ===

impl<S: PartialEq> Reassembler<S> {
    /// Takes the next segment: what it comes from, and what the one after it will. Hands over every frame that has come to its end,
    /// with its description for the kernel.
    pub(super) fn add(&mut self, segment: &Segment<'_>, (source, next): (S, S), mut deliver: impl FnMut(&[u8])) {
        let fits = self.frame.len() + segment.data.len() <= MAX_FRAME_BYTES;
        let follows = |now: &PartialFrame<S>| {
            fits && now.source == source && now.next == segment.index && now.offload == segment.offload
        };
        match &mut self.partial {
            Some(now) if follows(now) => (now.next, now.source) = (now.next.saturating_add(1), next),
            _ => {
                self.flush(&mut deliver);
                self.frame.clear();
                self.frame.extend([0; OFFLOAD_BYTES]);
                self.frame.extend(segment.headers);
                let (offload, first) = (segment.offload, segment.index);
                self.partial = Some(PartialFrame { offload, first, next: first.saturating_add(1), source: next });
            }
        }
        self.frame.extend(segment.data);
        // Older kernels take no UDP datagrams that are still to be cut.
        if segment.is_last || !matches!(segment.offload.segmentation, Segmentation::Tcp(_)) {
            self.finish(segment.is_last, deliver);
        }
    }

    /// Hands over what there is of a frame: nothing more comes for now.
    pub(super) fn flush(&mut self, deliver: impl FnMut(&[u8])) {
        self.finish(false, deliver);
    }

    fn finish(&mut self, is_last: bool, mut deliver: impl FnMut(&[u8])) {
        let Some(PartialFrame { mut offload, first, .. }) = self.partial.take() else { return };
        let frame = &mut self.frame[OFFLOAD_BYTES..];
        let is_complete = first == 0 && is_last && !matches!(offload.segmentation, Segmentation::Udp(_));
        if offload.segmentation != Segmentation::Unsegmented
            && !is_complete
            && fix_partial_headers(frame, &mut offload, first, is_last).is_none()
        {
            return;
        }
        let virtio_header = offload.to_virtio_header(frame);
        self.frame[..OFFLOAD_BYTES].copy_from_slice(&virtio_header);
        deliver(&self.frame);
    }
}

/// Makes a frame of its own of some successive segments of a longer one, whose headers it has: `None` when they are not what they were
/// said to be.
fn fix_partial_headers(frame: &mut [u8], offload: &mut Offload, first: u16, is_last: bool) -> Option<()> {
    let headers = offload.header_len(frame)?;
    let data = frame.len() - headers;
    let (network, transport) = frame.split_at_mut_checked(offload.transport.into())?;
    let length = u32::try_from(transport.len()).ok()?;
    let (ethernet, ip) = network.split_at_mut_checked(ETHERNET_BYTES)?;
    let addresses = match *ethernet.last_chunk()? {
        IPV4 => {
            let total = u16::try_from(ip.len() + transport.len()).ok()?;
            put(ip, 2..4, total)?;
            put(ip, 10..12, 0)?;
            let sum = !fold_checksum(sum(ip));
            put(ip, 10..12, sum)?;
            ip.get(12..20)?
        }
        IPV6 => {
            let payload = u16::try_from((ip.len() + transport.len()).checked_sub(40)?).ok()?;
            put(ip, 4..6, payload)?;
            ip.get(8..40)?
        }
        _ => return None,
    };
    let (protocol, checksum) = match offload.segmentation {
        Segmentation::Unsegmented => return None,
        Segmentation::Tcp(size) => {
            let sequence = transport.get_mut(4..8)?;
            let before = u32::from_be_bytes(sequence.try_into().ok()?);
            let skipped = u32::from(first) * u32::from(size);
            sequence.copy_from_slice(&before.wrapping_add(skipped).to_be_bytes());
            if !is_last {
                *transport.get_mut(13)? &= !FIN_AND_PUSH;
            }
            if data <= size.into() {
                offload.segmentation = Segmentation::Unsegmented;
            }
            (6, 16..18)
        }
        Segmentation::Udp(_) => {
            put(transport, 4..6, u16::try_from(length).ok()?)?;
            offload.segmentation = Segmentation::Unsegmented;
            (17, 6..8)
        }
    };
    // The rest of the checksum is left to be done.
    put(transport, checksum, fold_checksum(sum(addresses) + protocol + length))
}

fn put(bytes: &mut [u8], at: Range<usize>, number: u16) -> Option<()> {
    bytes.get_mut(at)?.copy_from_slice(&number.to_be_bytes());
    Some(())
}

/// The sum of the Internet's checksum (RFC 1071) of at most some kilobytes.
fn sum(bytes: &[u8]) -> u32 {
    let (pairs, odd) = bytes.as_chunks();
    let pairs = pairs.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum::<u32>();
    pairs + odd.first().map_or(0, |byte| u32::from(*byte) << 8)
}

fn fold_checksum(sum: u32) -> u16 {
    let once = (sum & 0xffff) + (sum >> 16);
    let twice = (once & 0xffff) + (once >> 16);
    u16::try_from(twice).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests;
