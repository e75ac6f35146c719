//! Task placement: constraints, preferences and generic resources.

use crate::constraint::NodeAttribute;
use crate::{Constraint, Node, Platform};
use serde::{Deserialize, Serialize};

/// The rules for where a task may run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Placement {
    /// The platforms that the image supports. Empty allows all.
    pub platforms: Vec<Platform>,
    /// The constraints, all of which a node must satisfy.
    pub constraints: Vec<Constraint>,
    /// The spread preferences. The first divides the nodes into groups, and each later one subdivides those groups.
    pub preferences: Vec<Preference>,
    /// The maximum number of the service's tasks per node. 0 means no limit.
    pub max_replicas: u64,
}

/// A placement preference.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Preference {
    /// Spread tasks evenly over the values of a node attribute, such as `node.labels.zone`. Nodes without the attribute
    /// form one more group.
    Spread(String),
}

/// A task's request for a countable generic resource.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GenericRequest {
    /// The resource kind.
    pub kind: String,
    /// The requested amount.
    pub amount: i64,
}

/// A generic resource that a node offers or that is assigned to a task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GenericResource {
    /// An individually named resource.
    Named {
        /// The resource kind.
        kind: String,
        /// The name.
        value: String,
    },
    /// An amount of interchangeable resources.
    Discrete {
        /// The resource kind.
        kind: String,
        /// The amount.
        amount: i64,
    },
}

// === impl Placement ===

impl Placement {
    /// Returns the constraints that the node does not satisfy.
    pub fn unmet<'a>(&'a self, node: &'a Node) -> impl Iterator<Item = &'a Constraint> {
        self.constraints.iter().filter(|c| !c.is_met_by(node))
    }

    /// Returns true if the node satisfies all constraints.
    pub fn is_met_by(&self, node: &Node) -> bool {
        self.unmet(node).next().is_none()
    }

    /// Returns true if the node's platform is listed or the list is empty. A node without a description matches only an
    /// empty list.
    pub fn allows_platform_of(&self, node: &Node) -> bool {
        let platform = node.description.as_ref().map(|d| &d.platform);
        self.platforms.is_empty()
            || platform.is_some_and(|p| self.platforms.iter().any(|supported| supported.allows(p)))
    }

    /// Returns the nodes that an image must suit: those that satisfy the constraints, whatever their state. The listed
    /// platforms narrow the result only if a node remains, because clients copy that list from the image.
    pub fn eligible<'a>(&self, nodes: impl IntoIterator<Item = &'a Node>) -> Vec<&'a Node> {
        let mut nodes: Vec<&Node> = nodes.into_iter().filter(|node| self.is_met_by(node)).collect();
        if nodes.iter().any(|node| self.allows_platform_of(node)) {
            nodes.retain(|node| self.allows_platform_of(node));
        }
        nodes
    }
}

// === impl Preference ===

impl Preference {
    /// Returns the node's value of the spread attribute, or an empty string if it has none. Returns `None` if the
    /// attribute is not a node or engine label, because Docker ignores such a preference.
    pub fn value_on<'a>(&self, node: &'a Node) -> Option<&'a str> {
        let Preference::Spread(key) = self;
        match NodeAttribute::parse(key) {
            attribute @ (NodeAttribute::NodeLabel(_) | NodeAttribute::EngineLabel(_)) => Some(attribute.value_on(node)),
            _ => None,
        }
    }
}

// === impl Platform ===

impl Platform {
    /// Returns true if an image built for `self` runs on the node's platform. An empty field in `self` matches
    /// anything.
    pub fn allows(&self, node: &Platform) -> bool {
        let os = self.os.is_empty() || self.os == node.os;
        os && (self.architecture.is_empty()
            || image_architecture(&self.architecture) == image_architecture(&node.architecture)
            || image_architecture(&node.architecture).split('/').next() == Some(self.architecture.as_str()))
    }

    /// Like [`Self::allows`], but also accepts a 32-bit image on a 64-bit node of its family, as Docker Engine does. A
    /// 32-bit system with a 64-bit kernel reports the kernel's architecture.
    pub fn runs_on(&self, node: &Platform) -> bool {
        let pair = (self.architecture.as_str(), image_architecture(&node.architecture));
        self.allows(node) || (self.os == node.os && matches!(pair, ("arm", "arm64") | ("386", "amd64")))
    }

    /// Returns the platform as `docker build --platform` names it, such as `linux/amd64` or `linux/arm/v7`.
    pub fn image_platform(&self) -> String {
        format!("{}/{}", self.os, image_architecture(&self.architecture))
    }
}

/// Maps an engine's architecture name (`x86_64`) to the one in image manifests (`amd64`), with its variant if it needs
/// one.
fn image_architecture(architecture: &str) -> &str {
    match architecture {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv6l" => "arm/v6",
        "armv7l" | "armv8l" => "arm/v7",
        "i386" | "i686" => "386",
        other => other,
    }
}
