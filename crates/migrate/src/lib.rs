//! The parts of `swarmlite migrate` that need no I/O: Docker's private file formats, and the translation of a Docker
//! swarm into API requests.
//!
//! **Must never** open a file or a socket, or put secret data into an error.

#![forbid(unsafe_code)]

pub mod raft;
pub mod task_db;

mod changes;
mod envelope;
mod export;
mod findings;
mod firewall;
mod protobuf;
mod tasks;
mod translate;

pub use changes::discarded_changes;
pub use envelope::DataKeys;
pub use export::{Container, DockerSwarm, Inventory, decrypt, encrypt};
pub use findings::Findings;
pub use firewall::GATEWAY_BRIDGE;
pub use translate::NodeIds;

/// The reason why a file cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The content does not match the format.
    #[error("it is damaged or has an unknown format ({0})")]
    Malformed(&'static str),
    /// Decryption failed.
    #[error("the key does not decrypt it")]
    WrongKey,
    /// The file uses a cipher other than NaCl secretbox.
    #[error("its cipher is not supported (swarms in FIPS mode cannot be migrated)")]
    UnsupportedCipher,
}
