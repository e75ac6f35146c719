//! Tells the memory that a process uses from the free memory that glibc's allocator keeps. The kernel reports only the
//! sum, in which a leak can hide for hours while it fills free space.
//!
//! A heap is a sequence of chunks. The second word of each holds its size, and in the lowest bit whether the chunk
//! before it is in use. The last chunk is free. Chunks in the threads' caches count as used.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The alignment of all heaps but the first. Their third word is their size.
const HEAP_ALIGNMENT: usize = 64 << 20;
/// The header of a heap is shorter than this. Its length depends on the release of glibc.
const HEADER_BYTES_MAX: usize = 4096;
const CHUNK_ALIGNMENT: usize = 16;
/// Marks a page in `pagemap` that only this process has, unlike the zero page.
const EXCLUSIVE_PAGE: usize = 1 << 56;

/// The resident anonymous memory of a process.
pub(crate) struct Memory {
    pub(crate) used_kib: u64,
    pub(crate) free_kib: u64,
}

/// Measures the process with this directory in `/proc`. It keeps running, so an attempt can fail.
pub(crate) fn measure(process: &Path) -> io::Result<Memory> {
    let maps = fs::read_to_string(process.join("smaps"))?;
    let field = |name: &'static str| {
        maps.lines().filter_map(move |line| line.strip_prefix(name)?.trim_end_matches("kB").trim().parse::<u64>().ok())
    };
    let page_bytes = 1024 * field("KernelPageSize:").next().ok_or(io::ErrorKind::NotFound)? as usize;
    let (memory, page_map) = (File::open(process.join("mem"))?, File::open(process.join("pagemap"))?);
    let mut free_bytes = 0;
    for heap in heaps(&maps, &memory)? {
        let pages = read(&page_map, heap.start / page_bytes * 8..heap.end / page_bytes * 8)?;
        let content = read(&memory, heap)?;
        let chunks = (0..HEADER_BYTES_MAX).step_by(CHUNK_ALIGNMENT).find_map(|first| free_chunks(&content, first));
        for chunk in chunks.ok_or_else(|| io::Error::other("a heap changed while it was read"))? {
            for page in chunk.start / page_bytes..chunk.end.div_ceil(page_bytes) {
                if word(&pages, page * 8).is_some_and(|flags| flags & EXCLUSIVE_PAGE != 0) {
                    free_bytes += chunk.end.min((page + 1) * page_bytes) - chunk.start.max(page * page_bytes);
                }
            }
        }
    }
    let free_kib = free_bytes as u64 / 1024;
    Ok(Memory { used_kib: field("Anonymous:").sum::<u64>().saturating_sub(free_kib), free_kib })
}

fn heaps(maps: &str, memory: &File) -> io::Result<Vec<Range<usize>>> {
    let (mut first, mut others) = (None::<Range<usize>>, Vec::new());
    for line in maps.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [addresses, "rw-p", _, _, "0", name @ ..] = &fields[..] else { continue };
        let mut addresses = addresses.split('-').filter_map(|address| usize::from_str_radix(address, 16).ok());
        let (Some(start), Some(end)) = (addresses.next(), addresses.next()) else { continue };
        if name.first() == Some(&"[heap]") {
            first.get_or_insert(start..end).end = end;
        } else if start.is_multiple_of(HEAP_ALIGNMENT) {
            let size = word(&read(memory, start..start + 24)?, 16);
            let size = size.filter(|size| (HEADER_BYTES_MAX..=end - start).contains(size));
            others.extend(size.map(|size| start..start + size));
        }
    }
    Ok(first.into_iter().chain(others).collect())
}

/// Returns the free chunks, provided that the chunks from offset `start` on fill the heap exactly.
fn free_chunks(heap: &[u8], mut start: usize) -> Option<Vec<Range<usize>>> {
    let mut free = Vec::new();
    loop {
        let size = word(heap, start + 8)? & !(CHUNK_ALIGNMENT - 1);
        let end = start.checked_add(size).filter(|end| size > 0 && *end <= heap.len())?;
        if word(heap, end + 8).is_none_or(|next| next & 1 == 0) {
            free.push(start..end);
        }
        // A full heap ends with an empty chunk.
        if end + CHUNK_ALIGNMENT >= heap.len() {
            return Some(free);
        }
        start = end;
    }
}

fn read(file: &File, range: Range<usize>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; range.len()];
    file.read_exact_at(&mut bytes, range.start as u64)?;
    Ok(bytes)
}

fn word(bytes: &[u8], offset: usize) -> Option<usize> {
    Some(usize::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}
