//! The format of the index, and a reader for it. The index describes the receiver's copy of a volume. In each pass (one
//! run of the copy protocol), the sender compares the source with the index to find what has changed.
//!
//! The index has two files. The entry file has one record for each directory entry, in the order of a depth-first walk
//! sorted by name. The block file has a list of block hashes for each regular file. The sender fetches pages of both as
//! it needs them.

use std::cmp::Ordering;

use crate::error::{Result, SyncError};
use crate::wire::{Decoder, Encode as _, hash};

pub(crate) const PAGE: usize = if cfg!(test) { 1000 } else { 256 << 10 };
/// The number of pages that a reader caches. Each pass appends its new block lists to the block file, so the lists are
/// not all in walk order. A reader therefore alternates between several regions of that file.
const CACHED_PAGES: usize = 12;
/// The size of the entry file's header, in bytes.
pub(crate) const HEADER: usize = 16;
/// The size of a record without its name.
const RECORD: usize = 86;
/// The size of a block's number and hash.
pub(crate) const BLOCK_RECORD: usize = 24;

/// One of the two files of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Entries,
    Blocks,
}

/// Provides the pages of an index. Only the last page of a file can be shorter than [`PAGE`].
pub(crate) trait Pages {
    fn page(&mut self, part: Part, number: u64) -> Result<Vec<u8>>;
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    /// A regular file. If it has several hard links, only the first link in walk order has this kind. The receiver
    /// updates the file in place only through that link.
    File,
    /// A symbolic link or a special file. As with `File`, only the first of several hard links has this kind.
    Special,
    /// A hard link to a file that appears earlier in the walk.
    #[default]
    Link,
}

/// A range of the block file. It lists one file's blocks in ascending order, omitting holes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct BlockList {
    pub(crate) offset: u64,
    pub(crate) count: u64,
}

/// A record of the entry file. It describes one directory entry of the copy.
#[derive(Debug, Clone, Default)]
pub(crate) struct Record {
    /// The nesting depth, which is 1 for an entry of the root directory.
    pub(crate) depth: usize,
    pub(crate) name: Vec<u8>,
    pub(crate) kind: Kind,
    /// The source file's `Stat::version` when it was copied. Zero if the copy is not known to match any version.
    pub(crate) source_version: u128,
    /// The `Stat::fingerprint` of the receiver's copy, used to detect that another program has changed the copy.
    pub(crate) fingerprint: u128,
    /// The digest of the blocks, or of the target of a symbolic link.
    pub(crate) content: u128,
    /// The digest of the extended attributes.
    pub(crate) xattrs: u128,
    pub(crate) blocks: BlockList,
}

impl Record {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.u32(u32::try_from(self.depth).unwrap_or(u32::MAX)).u8(self.kind as u8);
        out.u128(self.source_version).u128(self.fingerprint).u128(self.content).u128(self.xattrs);
        out.u64(self.blocks.offset).u64(self.blocks.count);
        out.u8(u8::try_from(self.name.len()).unwrap_or(0)).raw(&self.name);
    }
}

/// Adds a block to the digest of a file's content. The digest's initial value is zero.
pub(crate) fn add_block(content: &mut u128, number: u64, block_hash: u128) {
    *content = content.wrapping_add(hash(&encode_block(number, block_hash)));
}

pub(crate) fn encode_block(number: u64, block_hash: u128) -> [u8; BLOCK_RECORD] {
    let mut bytes = [0; BLOCK_RECORD];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    bytes[8..].copy_from_slice(&block_hash.to_le_bytes());
    bytes
}

/// Reads the records of an index in order, while the caller walks the directory tree in the same order.
pub(crate) struct IndexReader {
    /// The most recently used page is first.
    cache: Vec<(Part, u64, Vec<u8>)>,
    offset: u64,
    length: u64,
    peeked: Option<Record>,
}

impl IndexReader {
    /// `length` is the size of the entry file.
    pub(crate) fn new(length: u64) -> Self {
        Self { cache: Vec::new(), offset: HEADER as u64, length, peeked: None }
    }

    fn read(&mut self, pages: &mut dyn Pages, part: Part, mut offset: u64, mut out: &mut [u8]) -> Result<()> {
        while !out.is_empty() {
            let number = offset / PAGE as u64;
            if let Some(position) = self.cache.iter().position(|page| (page.0, page.1) == (part, number)) {
                self.cache[..=position].rotate_right(1);
            } else {
                self.cache.truncate(CACHED_PAGES - 1);
                self.cache.insert(0, (part, number, pages.page(part, number)?));
            }
            let start = usize::try_from(offset % PAGE as u64).unwrap_or(0);
            let count = out.len().min(PAGE - start);
            let bytes = self.cache[0].2.get(start..start + count);
            out[..count].copy_from_slice(bytes.ok_or_else(|| SyncError::invalid("a truncated file list"))?);
            out = &mut out[count..];
            offset = offset.saturating_add(count as u64);
        }
        Ok(())
    }

    fn next_record(&mut self, pages: &mut dyn Pages) -> Result<Option<Record>> {
        if self.peeked.is_some() || self.offset >= self.length {
            return Ok(self.peeked.take());
        }
        let mut bytes = [0; RECORD];
        self.read(pages, Part::Entries, self.offset, &mut bytes)?;
        let mut input = Decoder(&bytes);
        let mut record = Record {
            depth: input.u32()? as usize,
            kind: *[Kind::Directory, Kind::File, Kind::Special, Kind::Link]
                .get(usize::from(input.u8()?))
                .ok_or_else(|| SyncError::invalid("an unknown file type in the list of transferred files"))?,
            source_version: input.u128()?,
            fingerprint: input.u128()?,
            content: input.u128()?,
            xattrs: input.u128()?,
            blocks: BlockList { offset: input.u64()?, count: input.u64()? },
            name: vec![0; input.u8()?.into()],
        };
        self.read(pages, Part::Entries, self.offset + RECORD as u64, &mut record.name)?;
        crate::wire::valid_name(&record.name)?;
        self.offset += (RECORD + record.name.len()) as u64;
        Ok(Some(record))
    }

    /// Advances to the entry `name` in the current directory and returns its record. `depth` is the nesting depth of
    /// that directory's entries. If `name` is `None`, advances to the end of the directory. Calls `passed` with the
    /// name of each skipped entry in that directory.
    pub(crate) fn find(
        &mut self,
        pages: &mut dyn Pages,
        depth: usize,
        name: Option<&[u8]>,
        mut passed: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<Option<Record>> {
        while let Some(record) = self.next_record(pages)? {
            match (record.depth.cmp(&depth), name.map_or(Ordering::Less, |name| record.name[..].cmp(name))) {
                // The record is inside a directory that the walk did not enter.
                (Ordering::Greater, _) => {}
                (Ordering::Equal, Ordering::Less) => passed(&record.name)?,
                (Ordering::Equal, Ordering::Equal) => return Ok(Some(record)),
                _ => {
                    self.peeked = Some(record);
                    break;
                }
            }
        }
        Ok(None)
    }

    /// If the first block in `list` has a number less than `end`, removes that block and returns its number and hash.
    pub(crate) fn block_before(
        &mut self,
        pages: &mut dyn Pages,
        list: &mut BlockList,
        end: u64,
    ) -> Result<Option<(u64, u128)>> {
        if list.count == 0 {
            return Ok(None);
        }
        let mut bytes = [0; BLOCK_RECORD];
        self.read(pages, Part::Blocks, list.offset, &mut bytes)?;
        let mut input = Decoder(&bytes);
        let number = input.u64()?;
        if number >= end {
            return Ok(None);
        }
        *list = BlockList { offset: list.offset.saturating_add(BLOCK_RECORD as u64), count: list.count - 1 };
        Ok(Some((number, input.u128()?)))
    }
}
