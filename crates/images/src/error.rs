//! The error type for storing and transferring images.

use model::Digest;

/// A failure to store, read or transfer image data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The manifest, the configuration or a chunk is malformed.
    #[error("invalid image: {0}")]
    Invalid(String),
    /// This manager does not have the image or chunk.
    #[error("the manager does not have part {0} of the pushed image")]
    Missing(Digest),
    /// This manager's disk failed or is nearly full.
    #[error("{0}")]
    Disk(String),
    /// A request to a manager failed.
    #[error("{0}")]
    Peer(String),
    /// No manager supplied the data. The text has each manager's error.
    #[error("no manager could supply the image ({0}): push the image again, or start any manager that is down")]
    Unavailable(String),
    /// Too few managers stored the image. The text has each manager's error.
    #[error("the image could not be copied to a majority of the managers ({0}): push again once that is resolved")]
    NotReplicated(String),
}
