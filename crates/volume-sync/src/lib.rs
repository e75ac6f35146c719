//! Copies a directory to another node over a byte stream. The transfer can be repeated: each run, called a pass, sends
//! only what changed since the previous pass.
//!
//! One node calls [`send`] and the other calls [`receive`], both as root. The receiver keeps an index of its copy,
//! which lists each file and the hashes of its blocks. The sender walks the source in the order of that index. The
//! sender skips a file if its change time (ctime) matches the index. For every other file, it sends the 8 KiB blocks
//! that changed. [`copy`] runs both ends on one node.
//!
//! The copy preserves owners, modes, access and modification times, extended attributes, holes, hard links, symbolic
//! links and special files. It does not preserve `security.selinux`, which each host assigns, or `chattr` flags. A
//! directory that is a mount point is copied as an empty directory, and a file that is a mount point is omitted.
//!
//! # The stream
//!
//! All functions block. They have no timeouts, and only [`copy`] starts threads. After [`Progress::cancel`], or when the
//! peer is lost, the caller must therefore interrupt any blocked read or write on the stream. When a function returns,
//! the caller must flush the stream and then close it, because the peer may be waiting. Each pass needs a new stream.
//! The stream must be authenticated, because the checksums detect only accidental damage.
//!
//! # Limits
//!
//! A pass fails with an error that is not retryable if the volume has more than 256 levels of directories, more than
//! 5,000,000 entries in a directory, more than 256 KiB of extended attributes on a file, or more than 250,000 files
//! with pending hard links. A file has pending hard links while the walk has visited some of its names but not all of
//! them. Within these limits, each end uses about 32 MB of memory at most.

mod error;
mod index;
mod links;
mod local;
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
pub use local::copy;
pub use message::{Pass, Summary};
pub use progress::Progress;
pub use receiver::receive;
pub use sender::{send, tracks_mapped_writes};
pub use tree::{Usage, clear, measure};
