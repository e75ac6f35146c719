//! Chooses the platforms to build and push, and compares the platforms of an image with those of the nodes.

use crate::context::Context;
use crate::error::CommandError;
use docker_api::ServiceSpec;
use model::{Availability, EngineDescription, Node, NodeDescription, NodeStatus, Placement, Platform};
use std::collections::BTreeMap;
use text::count;

/// The swarm's nodes, with the attributes that placement constraints can refer to. Nodes that are down count too, so
/// that an outage does not change the platforms that images are built for.
pub struct Nodes(Vec<Node>);

/// Parses a platform such as `linux/arm/v7`, without its variant. Text without an architecture allows any platform.
pub fn parse(platform: &str) -> Platform {
    let Some((os, rest)) = platform.split_once('/') else { return Platform::default() };
    Platform { os: os.to_owned(), architecture: rest.split('/').next().unwrap_or_default().to_owned() }
}

/// Returns whether `platform` allows `other`, whatever their variants.
pub fn is_same(platform: &str, other: &str) -> bool {
    parse(platform).allows(&parse(other))
}

/// Converts a platform of Docker's API.
pub(crate) fn from_api(platform: &docker_api::Platform) -> Platform {
    Platform { os: platform.os.clone(), architecture: platform.architecture.clone() }
}

fn platform_of(node: &Node) -> Option<&Platform> {
    node.description.as_ref().map(|d| &d.platform).filter(|platform| !platform.architecture.is_empty())
}

/// Counts the nodes of each platform.
fn count_platforms<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for platform in nodes.into_iter().filter_map(platform_of) {
        *counts.entry(platform.image_platform()).or_default() += 1;
    }
    counts
}

/// Returns the platforms of the nodes, the most common first, and alphabetically in a tie. An image has one variant for
/// each architecture, so `linux/arm/v6` also stands for `linux/arm/v7`, whose nodes can run it.
fn by_frequency<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    let mut counts = Vec::from_iter(count_platforms(nodes));
    counts.dedup_by_key(|(platform, _)| parse(platform));
    counts.sort_by_key(|(_, nodes)| std::cmp::Reverse(*nodes));
    counts.into_iter().map(|(platform, _)| platform).collect()
}

/// Warns about each platform whose nodes cannot run an image.
pub fn warn_about_mismatch(ctx: &dyn Context, image: &str, platforms: &[Platform], nodes: &[&Node]) {
    let architectures: Vec<&str> = platforms.iter().map(|platform| platform.architecture.as_str()).collect();
    let can_run = |node: &Node| platform_of(node).is_some_and(|own| platforms.iter().any(|p| p.runs_on(own)));
    for (platform, nodes) in count_platforms(nodes.iter().copied().filter(|node| !can_run(node))) {
        ctx.warn(&format!(
            "Warning: image {image} was built for {}, so it cannot run on {} with the platform {platform}",
            architectures.join(" and "),
            count(nodes, "node")
        ));
    }
}

fn node_in(node: docker_api::Node) -> Option<Node> {
    let description = NodeDescription {
        platform: from_api(&node.description.platform),
        hostname: node.description.hostname,
        engine: EngineDescription { labels: node.description.engine.labels, ..EngineDescription::default() },
        ..NodeDescription::default()
    };
    Some(Node {
        id: node.id.parse().ok()?,
        meta: model::Meta::default(),
        spec: convert::node_spec(node.spec).ok()?,
        description: Some(description),
        status: NodeStatus { addr: node.status.addr, ..NodeStatus::default() },
        manager: None,
    })
}

// === impl Nodes ===

impl Nodes {
    /// Reads the swarm's nodes.
    pub async fn read(ctx: &dyn Context) -> Result<Nodes, CommandError> {
        let nodes: Vec<docker_api::Node> = ctx.client().get("/nodes", &[]).await?;
        Ok(Nodes(nodes.into_iter().filter_map(node_in).collect()))
    }

    /// Returns all nodes.
    pub fn all(&self) -> Vec<&Node> {
        self.0.iter().collect()
    }

    /// Returns the platforms of all nodes, the most common first. The list is never empty.
    pub fn platforms(&self) -> Vec<String> {
        let platforms = by_frequency(&self.0);
        if platforms.is_empty() { vec!["linux".to_owned()] } else { platforms }
    }

    /// Returns the nodes that are eligible for at least one of the services. An invalid constraint is ignored here,
    /// because the deployment rejects it later.
    pub(crate) fn eligible<'s>(&self, services: impl IntoIterator<Item = &'s ServiceSpec>) -> Vec<&Node> {
        let mut found = BTreeMap::new();
        for service in services {
            let sent = service.task_template.placement.clone().unwrap_or_default();
            let placement = Placement {
                constraints: sent.constraints.iter().filter_map(|text| text.parse().ok()).collect(),
                platforms: sent.platforms.iter().map(from_api).collect(),
                ..Placement::default()
            };
            for node in placement.eligible(&self.0) {
                found.insert(&node.id, node);
            }
        }
        found.into_values().collect()
    }

    /// Returns the platforms to build for the `eligible` nodes, the most important first. The list is never empty.
    ///
    /// A drained node counts only if the image is already `deployed` for its platform. A node that never runs tasks
    /// then needs no build, and draining a node for maintenance does not change the image.
    pub(crate) fn platforms_for(&self, eligible: &[&Node], deployed: &[Platform]) -> Vec<String> {
        let is_deployed = |platform: &Platform| deployed.iter().any(|other| other.allows(platform));
        let counts =
            |node: &&Node| node.spec.availability != Availability::Drain || platform_of(node).is_some_and(is_deployed);
        let mut platforms = by_frequency(eligible.iter().copied().filter(counts));
        if platforms.is_empty() {
            platforms = by_frequency(eligible.iter().copied());
        }
        let is_guess = platforms.is_empty();
        if is_guess {
            platforms = self.platforms();
        }
        platforms.sort_by_key(|platform| !is_deployed(&parse(platform)));
        if is_guess {
            platforms.truncate(1);
        }
        platforms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platforms_follow_the_eligible_nodes() {
        let node = |(name, machine): (&str, &str)| {
            let mut node = model::testing::node(name);
            node.description.as_mut().unwrap().platform.architecture = machine.into();
            node.spec.availability = if name == "drained" { Availability::Drain } else { Availability::Active };
            node
        };
        let nodes =
            Nodes([("a", "x86_64"), ("b", "aarch64"), ("c", "aarch64"), ("drained", "armv7l")].map(node).into());
        for (constraint, deployed, expected) in [
            ("node.role==worker", None, "linux/arm64 linux/amd64"),
            ("node.role==worker", Some("linux/arm"), "linux/arm/v7 linux/arm64 linux/amd64"),
            ("node.platform.arch==x86_64", None, "linux/amd64"),
            ("node.hostname==drained", None, "linux/arm/v7"),
            ("node.hostname==absent", None, "linux/arm64"),
            ("node.hostname==absent", Some("linux/amd64"), "linux/amd64"),
        ] {
            let mut service = ServiceSpec::default();
            service.task_template.placement.get_or_insert_default().constraints.push(constraint.into());
            let deployed = Vec::from_iter(deployed.map(parse));
            let platforms = nodes.platforms_for(&nodes.eligible([&service]), &deployed);
            assert_eq!(platforms.join(" "), expected, "{constraint}");
        }
    }
}
