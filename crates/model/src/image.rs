//! Records of images that were pushed to the swarm, and the keys by which images are compared.

use crate::text::checked_text;
use crate::{ContainerSpec, ImageReference, Meta, Node, Platform, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Arc;

/// The prefix of a pushed image's name on a node's engine. The domain `.invalid` never resolves (RFC 6761), so no
/// registry can supply an image with such a name.
pub const PUSHED_IMAGE_PREFIX: &str = "swarmlite.invalid/";

/// A SHA-256 digest in the form `sha256:HEX`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(Arc<str>);
checked_text!(Digest, 0);

/// An error from parsing a digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid digest {0:?}: expected sha256: and 64 lowercase hexadecimal digits")]
pub struct InvalidDigest(String);

/// The record of an image that was pushed to the swarm. The managers store the image's data outside the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The digest of the image's configuration. It depends on the content of all layers, but not on their compression.
    /// The ID of a multi-platform image is derived from the IDs of its variants.
    pub id: Digest,
    /// The version and timestamps.
    pub meta: Meta,
    /// The names that currently refer to this image, as returned by [`image_key`].
    pub tags: BTreeSet<String>,
    /// The digest of the manifest that lists the image's data.
    pub manifest: Digest,
    /// The platform that the image was built for.
    pub platform: Platform,
    /// The remaining platforms of a multi-platform image, which has one variant for each platform.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_platforms: Vec<Platform>,
    /// The compressed size in bytes, including layers that other images share.
    pub size: u64,
    /// The time of the latest push.
    pub pushed_at: Timestamp,
}

/// The error for an image that none of the eligible nodes can run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "no eligible node can run image {image}, because its platform is {has}: build it for {needs}, with `docker build \
     --platform` or in the Compose file"
)]
pub struct UnsupportedPlatform {
    image: String,
    has: String,
    needs: String,
}

// === impl Image ===

impl Image {
    /// Returns all platforms of the image.
    pub fn platforms(&self) -> impl Iterator<Item = &Platform> {
        std::iter::once(&self.platform).chain(&self.other_platforms)
    }

    /// Returns true if the image has a platform that the node can run.
    pub fn runs_on(&self, node: &Node) -> bool {
        node.description.as_ref().is_some_and(|d| self.platforms().any(|platform| platform.runs_on(&d.platform)))
    }
}

// === impl Digest ===

impl Digest {
    /// Returns the digest with its `sha256:` prefix.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the hexadecimal digits, which are safe to use as a file name.
    pub fn hex(&self) -> &str {
        self.0.trim_start_matches("sha256:")
    }
}

impl FromStr for Digest {
    type Err = InvalidDigest;

    fn from_str(text: &str) -> Result<Digest, InvalidDigest> {
        let hex = text.strip_prefix("sha256:").unwrap_or_default();
        let is_valid = hex.len() == 64 && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if is_valid { Ok(Digest(text.into())) } else { Err(InvalidDigest(text.chars().take(80).collect())) }
    }
}

impl std::borrow::Borrow<str> for Digest {
    fn borrow(&self) -> &str {
        &self.0
    }
}

// === impl ContainerSpec ===

impl ContainerSpec {
    /// Returns the reference under which a node's engine has the container's image.
    pub fn engine_image(&self) -> String {
        self.pushed_image().map_or_else(|| self.image.clone(), |(_, engine_name)| engine_name)
    }

    /// If the container uses a pushed image, returns the image's ID and its name on a node's engine.
    pub fn pushed_image(&self) -> Option<(Digest, String)> {
        let reference = ImageReference::new(&self.image);
        let id: Digest = reference.digest().filter(|_| self.is_image_pushed)?.parse().ok()?;
        let engine_name = format!("{PUSHED_IMAGE_PREFIX}{}:{}", reference.base_name(), id.hex());
        Some((id, engine_name))
    }
}

/// Checks that one of the nodes can run an image with these platforms. Nodes that have not reported their platform are
/// ignored. Without any other node, the check passes.
///
/// # Errors
/// Fails if every node needs a platform that the image lacks.
pub fn check_platforms(image: &str, platforms: &[Platform], nodes: &[&Node]) -> Result<(), UnsupportedPlatform> {
    let reported = nodes.iter().filter_map(|node| node.description.as_ref()).map(|d| &d.platform);
    let reported: Vec<&Platform> = reported.filter(|platform| !platform.architecture.is_empty()).collect();
    if reported.is_empty() || reported.iter().any(|node| platforms.iter().any(|platform| platform.runs_on(node))) {
        return Ok(());
    }
    let has: Vec<String> = platforms.iter().map(Platform::image_platform).collect();
    let needs: BTreeSet<String> = reported.into_iter().map(Platform::image_platform).collect();
    let needs = Vec::from_iter(needs).join(" or ");
    Err(UnsupportedPlatform { image: image.to_owned(), has: has.join(" and "), needs })
}

/// Returns a key that is the same for all spellings of an image reference. If the reference has a digest or image ID,
/// that is the key. Otherwise the key is the name and tag in Docker's short form.
pub fn image_key(reference: &str) -> String {
    let parsed = ImageReference::new(reference);
    match (parsed.digest(), parsed.tag()) {
        (Some(digest), _) => digest.to_owned(),
        (None, Some(hex)) if reference.starts_with(PUSHED_IMAGE_PREFIX) => format!("sha256:{hex}"),
        (None, None) if parsed.is_image_id() => format!("sha256:{reference}"),
        _ => parsed.short_tagged(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_an_image_have_one_key() {
        let hex = "a".repeat(64);
        let id = format!("sha256:{hex}");
        for (reference, key) in [
            ("nginx", "nginx:latest"),
            ("docker.io/library/nginx:1", "nginx:1"),
            ("index.docker.io/team/app", "team/app:latest"),
            ("registry:5000/library/app", "registry:5000/library/app:latest"),
            ("app:v1@sha256:12", "sha256:12"),
            (hex.as_str(), id.as_str()),
            (id.as_str(), id.as_str()),
        ] {
            assert_eq!(image_key(reference), key);
        }
    }

    #[test]
    fn image_needs_the_platform_of_one_node() {
        let platform = |architecture: &str| Platform { architecture: architecture.into(), os: "linux".into() };
        for (image, machine, expected) in [
            ("amd64", "x86_64", true),
            ("arm64", "aarch64", true),
            ("arm", "armv7l", true),
            ("386", "i686", true),
            ("arm", "aarch64", true),
            ("386", "x86_64", true),
            ("arm64", "armv7l", false),
            ("arm", "x86_64", false),
            ("arm64", "", true),
        ] {
            let mut node = crate::testing::node("a");
            node.description.as_mut().unwrap().platform = platform(machine);
            assert_eq!(check_platforms("web", &[platform(image)], &[&node]).is_ok(), expected, "{image} {machine}");
        }
        let error = check_platforms("web", &[platform("arm64")], &[&crate::testing::node("a")]).unwrap_err();
        assert!(error.to_string().contains("its platform is linux/arm64: build it for linux/amd64"), "{error}");
    }
}
