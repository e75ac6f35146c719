//! Compares the platform of an image with those of the nodes.

use crate::context::Context;
use crate::error::CliError;
use crate::format::count;
use docker_api::Node;
use std::collections::BTreeMap;

/// The number of nodes with each platform, such as `linux/arm/v7`.
pub(crate) struct NodePlatforms(BTreeMap<String, usize>);

/// Returns the architecture in a platform, without its variant.
pub(super) fn architecture(platform: &str) -> &str {
    platform.split('/').nth(1).unwrap_or_default()
}

/// Converts the architecture that a node reports (`x86_64`) to an image platform (`linux/amd64`).
fn image_platform(machine: &str) -> String {
    let architecture = match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv6l" => "arm/v6",
        "armv7l" | "armv8l" => "arm/v7",
        "i386" | "i686" => "386",
        other => other,
    };
    format!("linux/{architecture}")
}

impl NodePlatforms {
    /// Counts the nodes of each platform. Nodes that are down count too, so that an outage does not change the platform
    /// that images are built for.
    pub(crate) async fn read(ctx: &Context) -> Result<NodePlatforms, CliError> {
        let mut counts = BTreeMap::new();
        for node in ctx.client.get::<Vec<Node>>("/nodes", &[]).await? {
            if !node.description.platform.architecture.is_empty() {
                *counts.entry(image_platform(&node.description.platform.architecture)).or_default() += 1;
            }
        }
        Ok(NodePlatforms(counts))
    }

    /// Returns the most common platform among the nodes. In a tie, the alphabetically first platform wins.
    pub(crate) fn most_common(&self) -> &str {
        self.0.iter().rev().max_by_key(|(_, nodes)| **nodes).map_or("linux", |(platform, _)| platform)
    }

    /// Returns the platform of the nodes with this architecture, if there are any.
    pub(crate) fn find(&self, wanted: &str) -> Option<&str> {
        self.0.keys().map(String::as_str).find(|platform| architecture(platform) == wanted)
    }

    /// Prints a warning for each platform whose nodes cannot run an image.
    pub(crate) fn warn_about_mismatch(&self, ctx: &Context, image: &str, image_architecture: &str) {
        for (platform, nodes) in self.0.iter().filter(|(platform, _)| architecture(platform) != image_architecture) {
            ctx.note(format_args!(
                "Warning: image {image} was built for {image_architecture}, so it cannot run on {} with the platform {platform}",
                count(*nodes, "node")
            ));
        }
    }
}
