//! The text of the event history, compressed in blocks.
//!
//! Compression suits events, because they are very similar to each other and old events are rarely read. Blocks also
//! reduce heap fragmentation. A separate allocation for each event would live hours longer than the allocations around
//! it, and would keep the allocator from reusing or releasing its memory page.

use bytes::Bytes;
use std::collections::VecDeque;

const BLOCK_LINES: usize = 64;
const COMPRESSION_LEVEL: i32 = 1;

/// Lines that are numbered consecutively from zero.
#[derive(Default)]
pub(super) struct LineArchive {
    /// The number of blocks that were discarded.
    discarded: u64,
    /// The compressed blocks, each with its original size.
    blocks: VecDeque<(Box<[u8]>, usize)>,
    /// The lines after the last block.
    recent: Vec<Bytes>,
    /// The block that was read last: its block number and its decompressed lines.
    cached: Option<(u64, Vec<Bytes>)>,
}

impl LineArchive {
    /// Appends a line, which must contain exactly one line feed, at its end. At least the last `keep` lines stay
    /// available.
    pub(super) fn push(&mut self, line: Bytes, keep: usize) {
        if self.recent.len() == BLOCK_LINES {
            let text: Vec<u8> = self.recent.concat();
            let block = zstd::bulk::compress(&text, COMPRESSION_LEVEL).expect("any data can be compressed");
            self.blocks.push_back((block.as_slice().into(), text.len()));
            self.recent.clear();
        }
        if self.blocks.len() > keep.div_ceil(BLOCK_LINES) {
            self.blocks.pop_front();
            self.discarded += 1;
        }
        self.recent.push(line);
    }

    /// Returns a line, unless it was discarded or does not exist yet.
    pub(super) fn get(&mut self, number: u64) -> Option<Bytes> {
        let (block, line) = (number / BLOCK_LINES as u64, (number % BLOCK_LINES as u64) as usize);
        let position = usize::try_from(block.checked_sub(self.discarded)?).ok()?;
        if position == self.blocks.len() {
            return self.recent.get(line).cloned();
        }
        let (compressed, size) = self.blocks.get(position)?;
        self.cached.take_if(|(cached, _)| *cached != block);
        let (_, lines) = self.cached.get_or_insert_with(|| {
            let text = Bytes::from(zstd::bulk::decompress(compressed, *size).expect("`push` compressed the block"));
            (block, text.split_inclusive(|byte| *byte == b'\n').map(|line| text.slice_ref(line)).collect())
        });
        lines.get(line).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_keeps_the_last_lines_and_discards_old_blocks() {
        let line = |number: u64| Bytes::from(format!("line {number}\n"));
        let mut archive = LineArchive::default();
        for last in 0..400 {
            archive.push(line(last), 100);
            for number in last.saturating_sub(99)..=last {
                assert_eq!(archive.get(number), Some(line(number)));
            }
            assert_eq!(archive.get(last + 1), None);
        }
        assert_eq!((archive.get(0), archive.blocks.len()), (None, 2));
    }
}
