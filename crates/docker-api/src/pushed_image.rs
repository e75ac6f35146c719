//! API bodies for pushing images to the swarm, a Swarmlite extension. A client uploads an image in chunks, and the
//! managers store it.

use crate::go::{GoTime, omit};

bodies! {
    /// An entry of `GET /swarmlite/images`.
    pub struct PushedImage {
        /// The digest of the image's configuration.
        "ID" id: String;
        /// The names that refer to the image.
        "RepoTags" tags: Vec<String>;
        /// The platform, such as `linux/amd64`. Several platforms are separated by commas.
        "Platform" platform: String;
        /// The compressed size in bytes.
        "Size" size: u64;
        /// The time of the latest push.
        "PushedAt" pushed_at: GoTime;
        /// The names of the services that use the image.
        "Services" services: Vec<String>;
        /// The number of reachable managers that have a complete copy.
        "Copies" copies: u64;
        /// The number of managers.
        "Managers" managers: u64;
        /// For an unfinished push, `uploading`, `interrupted` or `committing`. Such an entry has only `ID`, `Size` and
        /// `PushedAt` besides.
        "Unfinished" unfinished: String, "omit";
    }

    /// `POST /swarmlite/images`, which completes a push.
    pub struct ImageCommitRequest {
        /// The name and tag.
        "Name" name: String;
        /// The digest of the uploaded chunk that contains the manifest.
        "Manifest" manifest: String;
    }

    /// The request body of two queries under `/swarmlite/images` that precede an upload. `known-layers` asks which of
    /// these layers the manager already has. `missing-chunks` asks which of these chunks it still needs.
    pub struct DigestList {
        /// The digests, each as `sha256:HEX`.
        "Digests" digests: Vec<String>;
    }
}
