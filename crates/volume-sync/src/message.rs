//! The messages of the volume copy protocol. In each run of the protocol, called a pass, the sender walks the source
//! tree and compares it with the receiver's index of the copy. At the end, both sides must have computed the same
//! `TreeDigest`.

use crate::error::{Result, SyncError};
use crate::index::Part;
use crate::metadata::Metadata;
use crate::wire::{Decoder, Encode as _, hash};

/// The version of the messages and of the index format.
pub(crate) const VERSION: u32 = 1;

/// Whether the source may change during a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// The source is in use. The copy need not be consistent; it only shortens later passes.
    Live,
    /// Nothing writes to the source. Any change is an error, and a successful pass leaves an exact copy.
    Final,
}

/// The outcome of a successful pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// The bytes of file content that were transferred.
    pub bytes: u64,
    /// A hash of the whole copy: its names, content and metadata.
    pub digest: u128,
}

/// A message that the receiver answers.
pub(crate) enum Request {
    /// Starts the pass. The reply is the size of the index's `Part::Entries`, which lists the files in the copy.
    Start { version: u32, pass: Pass },
    /// The reply is a page of the index.
    Page(Part, u64),
    /// Lets the receiver report an error. The reply is empty.
    Check,
    /// Ends the pass and carries the digest of the source. An empty reply confirms that the copy matches the source and
    /// is durable.
    Finish(u128),
}

impl Request {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match *self {
            Self::Start { version, pass } => out.u8(0).u32(version).u8(u8::from(pass == Pass::Final)),
            Self::Page(Part::Entries, number) => out.u8(1).u64(number),
            Self::Page(Part::Blocks, number) => out.u8(2).u64(number),
            Self::Check => out.u8(3),
            Self::Finish(digest) => out.u8(4).u128(digest),
        };
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self> {
        let mut input = Decoder(payload);
        Ok(match input.u8()? {
            0 => match input.u32()? {
                VERSION => {
                    Self::Start { version: VERSION, pass: if input.u8()? == 0 { Pass::Live } else { Pass::Final } }
                }
                other => {
                    return Err(SyncError::permanent(format!(
                        "the source node uses version {other} of the volume copy protocol and the target node uses \
                         version {VERSION}; upgrade both nodes to the same release"
                    )));
                }
            },
            1 => Self::Page(Part::Entries, input.u64()?),
            2 => Self::Page(Part::Blocks, input.u64()?),
            3 => Self::Check,
            4 => Self::Finish(input.u128()?),
            _ => return Err(SyncError::invalid("an unknown request")),
        })
    }
}

/// A file other than a directory. If the file has several hard links, the first link in walk order is sent as an
/// `Entry`. The other links are sent as [`Message::Link`].
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) metadata: Metadata,
    /// Whether the file has other hard links. If so, the receiver appends this path to its list of link targets.
    pub(crate) linked: bool,
}

/// A step of the sender's walk. The receiver deletes every entry of its copy that no message mentions.
#[derive(Clone, Copy)]
pub(crate) enum Message<'a> {
    /// Enters a subdirectory.
    Enter(&'a [u8]),
    /// Leaves the current directory and sets its metadata.
    Leave { metadata: Metadata, xattrs: &'a [u8] },
    /// A file that has not changed since it was copied: its `Stat::version` matches the version in the index.
    Unchanged(Entry<'a>),
    /// A new or changed file. For a regular file, this message is followed by `Data` and `Hole` messages in ascending
    /// block order, and then by `Close`. Blocks that those messages do not mention are unchanged. For a symbolic link,
    /// `target` is the link's target.
    Changed { entry: Entry<'a>, version: u128, xattrs: &'a [u8], target: &'a [u8] },
    /// Consecutive blocks.
    Data { first: u64, bytes: &'a [u8] },
    /// The blocks from `first` up to but not including `end` contain no data.
    Hole { first: u64, end: u64 },
    /// Ends a regular file with the digest of its content.
    Close(u128),
    /// A hard link to the file whose path is at `offset` in the list of link targets.
    Link { name: &'a [u8], offset: u64 },
}

/// Returns the size of a path in the list of link targets, including the length prefix.
pub(crate) fn link_target_size(path: &[u8]) -> u64 {
    4 + path.len() as u64
}

impl<'a> Entry<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.metadata.encode(out.bytes(self.name).u8(self.linked.into()));
    }

    fn decode(input: &mut Decoder<'a>) -> Result<Self> {
        Ok(Self { name: input.name()?, linked: input.u8()? != 0, metadata: Metadata::decode(input)? })
    }
}

impl<'a> Message<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Enter(name) => _ = out.u8(0).bytes(name),
            Self::Leave { metadata, xattrs } => metadata.encode(out.u8(1).bytes(xattrs)),
            Self::Unchanged(entry) => entry.encode(out.u8(2)),
            Self::Changed { entry, version, xattrs, target } => {
                entry.encode(out.u8(3).u128(version).bytes(xattrs).bytes(target));
            }
            Self::Data { first, bytes } => _ = out.u8(4).u64(first).bytes(bytes),
            Self::Hole { first, end } => _ = out.u8(5).u64(first).u64(end),
            Self::Close(content) => _ = out.u8(6).u128(content),
            Self::Link { name, offset } => _ = out.u8(7).bytes(name).u64(offset),
        }
    }

    pub(crate) fn decode(input: &mut Decoder<'a>) -> Result<Self> {
        Ok(match input.u8()? {
            0 => Self::Enter(input.name()?),
            1 => Self::Leave { xattrs: input.bytes()?, metadata: Metadata::decode(input)? },
            2 => Self::Unchanged(Entry::decode(input)?),
            3 => Self::Changed {
                version: input.u128()?,
                xattrs: input.bytes()?,
                target: input.bytes()?,
                entry: Entry::decode(input)?,
            },
            4 => Self::Data { first: input.u64()?, bytes: input.bytes()? },
            5 => Self::Hole { first: input.u64()?, end: input.u64()? },
            6 => Self::Close(input.u128()?),
            7 => Self::Link { name: input.name()?, offset: input.u64()? },
            _ => return Err(SyncError::invalid("an unknown message")),
        })
    }
}

/// A running hash of a tree. A directory is added after its entries.
#[derive(Default)]
pub(crate) struct TreeDigest(pub(crate) u128);

impl TreeDigest {
    pub(crate) fn add(&mut self, depth: usize, name: &[u8], metadata: &Metadata, content: u128, xattrs: u128) {
        self.mix(depth, name, [metadata.digest(), content, xattrs]);
    }

    pub(crate) fn add_link(&mut self, depth: usize, name: &[u8], offset: u64) {
        self.mix(depth, name, [0, offset.into(), 0]);
    }

    fn mix(&mut self, depth: usize, name: &[u8], [a, b, c]: [u128; 3]) {
        let mut bytes = Vec::with_capacity(80 + name.len());
        bytes.u128(self.0).u64(depth as u64).u128(a).u128(b).u128(c).raw(name);
        self.0 = hash(&bytes);
    }
}
