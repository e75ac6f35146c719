//! Stores pushed images on the managers, and delivers them to nodes.
//!
//! **Owns** the data of pushed images. An image's configuration and layers are split into *chunks*, which are named by
//! their digests, and a [`Manifest`] lists them. Every transfer moves one chunk at a time, so it needs little memory.
//! If a manager fails, the transfer can continue with another manager.
//!
//! **Must never** put image data into the Raft log, or use a chunk without verifying its digest.

#![forbid(unsafe_code)]

mod archive;
mod catalog;
mod chunk_store;
mod claims;
mod error;
mod files;
mod manifest;
mod peer;
mod repository;
#[cfg(test)]
mod tests;
mod unpacked;

pub use archive::write_archive;
pub use error::ImageError;
pub use files::{FilesImage, download_files};
pub use manifest::{Blob, BlobHasher, CHUNK_BYTES, Compression, ImageConfig, Layer, Manifest, digest_of};
pub use model::{Digest, familiar_name};
pub use peer::{Downloader, Hold, ImagePeer, REPLICATION_TIMEOUT};
pub use repository::{PushStage, Receiving, Repository, UnfinishedPush};
pub use unpacked::UnpackedSizes;
