//! Copies a directory to another node over a byte stream. Each pass transfers only what changed since the last one.
//!
//! One node calls [`send`] and the other calls [`receive`], both as root. The receiver keeps an index of its copy. The
//! sender walks the source in the order of that index, skips the files whose change time is the recorded one, and
//! sends the changed 8 KiB blocks of the others.
//!
//! The copy preserves owners, modes, access and modification times, extended attributes, holes, hard links, symbolic
//! links and special files. It does not preserve `security.selinux`, which each host assigns, or `chattr` flags. A
//! directory that is a mount point is copied as an empty directory, and a file that is a mount point is omitted.
//!
//! # The stream
//!
//! All functions block, and none starts a thread. They have no timeouts: after [`Progress::cancel`], or when the peer
//! is lost, the caller must make a blocked read or write of the stream return. The caller must also close the stream
//! when a function returns, after delivering what was written, because the peer may be waiting. A stream serves one
//! pass. It must be authenticated, because the checksums detect only accidental damage.
//!
//! # Limits
//!
//! A pass fails with an error that is not retryable if the volume has more than 256 levels of directories, more than
//! 5,000,000 entries in a directory, more than 256 KiB of extended attributes on a file, or more than 250,000 files
//! with hard links that the walk has yet to reach. Within these limits, each end uses about 32 MB of memory at most.

mod error;
mod index;
mod links;
mod message;
mod metadata;
mod progress;
mod receiver;
mod sender;
mod state;
#[cfg(test)]
mod tests;
mod tree;
mod walk;
mod wire;

pub use error::{Result, SyncError};
pub use message::{Pass, Summary};
pub use progress::Progress;
pub use receiver::receive;
pub use sender::send;
pub use tree::{Usage, clear, measure};
