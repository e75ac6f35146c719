//! The request with which a manager asks a node whether it can get images.

use crate::{Digest, Platform};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Asks a node about images. The response has one [`ImageAccess`] for each, in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ImageQuery {
    /// The references, each with a tag or a digest.
    pub images: Vec<String>,
    /// The digests whose platforms the manager knows. A node that finds one of them omits the platforms, and so does
    /// not fetch the manifest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub known: Vec<Digest>,
}

/// A node's access to an image.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ImageAccess {
    /// The result of a lookup with the node's own login. `None` if the node has no login for the registry.
    pub registry: Option<RegistryAnswer>,
    /// Whether the reference has a digest, and the node's engine certainly lacks that image.
    pub is_missing: bool,
}

/// The result of looking up an image in its registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryAnswer {
    /// The registry has the image.
    Found {
        /// The digest of the manifest.
        digest: Digest,
        /// The platforms, as the registry names them.
        platforms: Vec<Platform>,
    },
    /// The engine responded with an error.
    Failed {
        /// The HTTP status.
        status: u16,
        /// The reason, which usually quotes the registry.
        message: String,
    },
    /// There is no usable response, for the given reason.
    Unknown(String),
}

/// Returns whether the engine's error for a lookup or a pull means that the registry limits the client's rate. The
/// engine often reports that with status 500.
pub fn is_rate_limit(status: u16, message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    status == 429 || message.contains("toomanyrequests") || message.contains("too many requests")
}

impl ImageQuery {
    /// The maximum number of images.
    pub const IMAGES_MAX: usize = 1000;
    /// The number of images that a node looks up concurrently.
    pub const CONCURRENT_LOOKUPS: usize = 16;
    /// How long one lookup may take.
    pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
    /// How long a node works on one query.
    pub const TIMEOUT: Duration = Duration::from_secs(10);
}
