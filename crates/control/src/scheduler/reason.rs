//! Explains in detail why the scheduler cannot place a task on each node.

use super::filter::{NodeView, free_generic, missing_plugins, needs, network_obstacle};
use super::request::{HeldResources, RequiredPath, TaskDistribution, TaskRequirements};
use super::{ClusterView, Filter};
use crate::plural::pluralize;
use model::{Availability, Constraint, Image, Node, NodeId, NodeState, PathContent, Platform};

/// A node that cannot take a task, and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRejection {
    /// The node.
    pub node: NodeId,
    /// The node's host name, or empty if it has not reported one.
    pub hostname: String,
    /// The first filter that rejected the node.
    pub filter: Filter,
    /// A human-readable reason, such as `512 MiB short of 1 GiB of memory`.
    pub reason: String,
}

// === impl ClusterView ===

impl ClusterView {
    /// Returns the nodes that cannot take the task, ordered by ID. If `only` is set, checks only that node. `old`
    /// contains the resources that the task can reuse from its predecessors.
    pub fn rejections(
        &mut self,
        request: &TaskRequirements<'_>,
        spread: &TaskDistribution,
        only: Option<&NodeId>,
        old: &[HeldResources],
    ) -> Vec<NodeRejection> {
        old.iter().for_each(|h| self.release(h));
        let candidates = (0..self.nodes().len()).filter(|i| only.is_none_or(|id| self.nodes()[*i].node.id == *id));
        let rejected = candidates.filter_map(|i| {
            let view = &self.nodes()[i];
            let filter = self.obstacle_for_successor(i, request, spread, old).filter(|f| f.applies(only.is_some()))?;
            let held = old.iter().find(|h| h.node == view.node.id);
            let hostname = view.node.description.as_ref().map(|d| d.hostname.clone()).unwrap_or_default();
            let mut reason = reason(filter, view, request, self.pushed_image(request), spread, held);
            if matches!(filter, Filter::Resources | Filter::HostPorts)
                && let Some(service) = self.keeper_on(&view.node.id, old)
            {
                reason = format!("{reason} (service {service} keeps its reservation here until it runs again)");
            }
            Some(NodeRejection { node: view.node.id.clone(), hostname, filter, reason })
        });
        let rejected = rejected.collect();
        old.iter().for_each(|h| self.hold(h));
        rejected
    }

    /// Returns true if a node could take the task once the resources in `old` are released. If `only` is set, checks
    /// only that node.
    pub(crate) fn would_fit(
        &mut self,
        request: &TaskRequirements<'_>,
        spread: &TaskDistribution,
        only: Option<&NodeId>,
        old: &[HeldResources],
    ) -> bool {
        old.iter().for_each(|h| self.release(h));
        let mut candidates = only.map_or(0..self.nodes().len(), |id| self.index_of(id).map_or(0..0, |i| i..i + 1));
        let fits = candidates
            .any(|i| self.obstacle_for_successor(i, request, spread, old).is_none_or(|f| !f.applies(only.is_some())));
        old.iter().for_each(|h| self.hold(h));
        fits
    }
}

fn reason(
    filter: Filter,
    view: &NodeView,
    request: &TaskRequirements<'_>,
    image: Option<&Image>,
    spread: &TaskDistribution,
    held: Option<&HeldResources>,
) -> String {
    let node = &view.node;
    match filter {
        Filter::Ready => unavailable(node),
        Filter::Disk => Node::DISK_FULL_MESSAGE.into(),
        Filter::Resources => describe_shortage(view, request, held),
        Filter::Plugins => {
            let missing = missing_plugins(node, request)
                .map(|(kind, name)| format!("{} driver {name} missing", kind.to_lowercase()));
            let networks =
                network_obstacle(node, request).map(|cause| format!("cannot use swarm networks, because {cause}"));
            missing.chain(networks).collect::<Vec<_>>().join(", ")
        }
        Filter::Constraints => {
            let unmet: Vec<String> =
                request.placement.into_iter().flat_map(|p| p.unmet(node)).map(|c| unmet(c, node)).collect();
            unmet.join(", ")
        }
        Filter::Platform => {
            let platforms = request.placement.map_or(&[][..], |p| &p.platforms);
            let supported = match image.filter(|image| !image.runs_on(node)) {
                Some(image) => platform_list(image.platforms()),
                None => platform_list(platforms),
            };
            let has = node.description.as_ref().map_or_else(|| "unknown".into(), |d| platform(&d.platform));
            format!("platform is {has}, but the image supports only {supported}")
        }
        Filter::HostPaths => {
            let missing = request.paths.iter().filter(|path| !path.presence.includes(node));
            missing.map(describe_missing).collect::<Vec<_>>().join(", ")
        }
        Filter::HostPorts => {
            let taken = request.ports.iter().filter(|p| view.usage.has_port(p));
            let taken: Vec<String> = taken.map(|(protocol, port)| format!("{port}/{}", protocol.as_str())).collect();
            format!("port {} in use", taken.join(", "))
        }
        Filter::MaxReplicas => {
            let max = request.max_replicas().unwrap_or(0);
            let replicas = pluralize(spread.tasks_on(&node.id), "replica", "replicas");
            format!("already has {replicas}, and --replicas-max-per-node is {max}")
        }
    }
}

fn describe_missing(RequiredPath { path, presence }: &RequiredPath) -> String {
    let (subject, remedy) = match presence.content {
        PathContent { is_remote: true, .. } => ("a network file system at ", "mount it there"),
        PathContent { has_files: true, .. } => ("files at ", "copy them there"),
        PathContent { .. } => ("", "create it there"),
    };
    format!("not known to have {subject}host path {path}, unlike another node ({remedy}, and the swarm will notice)")
}

/// Describes why a node accepts no tasks.
pub fn unavailable(node: &Node) -> String {
    let because = if node.status.message.is_empty() { String::new() } else { format!(" ({})", node.status.message) };
    match (node.status.state, node.spec.availability) {
        (NodeState::Ready, Availability::Pause) => "paused".into(),
        (NodeState::Ready, _) => "drained".into(),
        (NodeState::Down, _) => format!("down{because}"),
        (NodeState::Disconnected, _) if node.status.newer_state.is_some() => format!("disconnected{because}"),
        (NodeState::Disconnected, _) => "its daemon was stopped".into(),
        (NodeState::Unknown, _) => format!("no heartbeat received yet{because}"),
    }
}

fn describe_shortage(view: &NodeView, request: &TaskRequirements<'_>, held: Option<&HeldResources>) -> String {
    let (free, needs) = (view.free(), needs(request, held));
    let mut short = Vec::new();
    if needs.nano_cpus > free.nano_cpus && needs.nano_cpus > 0 {
        let missing = needs.nano_cpus.saturating_sub(free.nano_cpus.max(0));
        short.push(format!("{} short of {}", format_cpus(missing), format_cpus(needs.nano_cpus)));
    }
    if needs.memory_bytes > free.memory_bytes && needs.memory_bytes > 0 {
        let missing = needs.memory_bytes.saturating_sub(free.memory_bytes.max(0));
        short.push(format!("{} short of {} of memory", format_bytes(missing), format_bytes(needs.memory_bytes)));
    }
    for requested in request.generic {
        let free = free_generic(view, &requested.kind).max(0);
        if requested.amount > free {
            short.push(format!("{} short of {} {}", requested.amount - free, requested.amount, requested.kind));
        }
    }
    for named in request.named {
        let kind = named.kind();
        short.push(format!("generic resource {kind} cannot be reserved by name: request a count, such as {kind}=1"));
    }
    short.join(", ")
}

/// Describes an unmet constraint and the node's actual value.
pub fn unmet(constraint: &Constraint, node: &Node) -> String {
    let (key, value) = (constraint.key(), constraint.value());
    let label = key.to_ascii_lowercase();
    let label = label.strip_prefix("node.labels.").or(label.strip_prefix("engine.labels.")).map(str::len);
    let name = match label.map(|len| &key[key.len() - len..]) {
        Some(label) if key.len() > label.len() && key.starts_with(['e', 'E']) => format!("engine label {label}"),
        Some(label) => format!("label {label}"),
        None => key.to_owned(),
    };
    match (constraint.value_on(node), constraint.is_equal()) {
        (None, _) => format!("unknown constraint key {key}"),
        (Some(""), true) if label.is_some() => format!("{name}={value} missing"),
        (Some(""), true) => format!("{name} is unknown, expected {value}"),
        (Some(found), true) => format!("{name} is {found}, not {value}"),
        (Some(found), false) => format!("{name} is {found}"),
    }
}

/// Lists the platforms of an image. A registry also lists each attestation, with the operating system `unknown`, and
/// repeats a platform for each of its variants.
fn platform_list<'a>(platforms: impl IntoIterator<Item = &'a Platform>) -> String {
    let mut names = Vec::new();
    for name in platforms.into_iter().filter(|listed| listed.os != "unknown").map(platform) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    if names.is_empty() { "an unknown platform".to_owned() } else { names.join(", ") }
}

fn platform(platform: &Platform) -> String {
    match (platform.os.as_str(), platform.architecture.as_str()) {
        ("", "") => "any".into(),
        ("", arch) => arch.into(),
        (os, "") => os.into(),
        (os, arch) => format!("{os}/{arch}"),
    }
}

/// Formats a CPU amount, such as `0.5 CPU` or `2 CPUs`. Rounds up to three decimals, so that a shortage never shows as
/// zero.
pub fn format_cpus(nano: i64) -> String {
    let thousandths = nano.saturating_add(999_999) / 1_000_000;
    let unit = if thousandths > 1000 { "CPUs" } else { "CPU" };
    format!("{} {unit}", decimal(thousandths))
}

/// Formats a size, such as `512 MiB` or `1.5 GiB`.
pub fn format_bytes(n: i64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let power = (n.max(1).ilog2() / 10).min(5);
    let unit = 1_i64 << (10 * power);
    let thousandths = (i128::from(n) * 1000 + i128::from(unit) - 1) / i128::from(unit);
    format!("{} {}", decimal(i64::try_from(thousandths).unwrap_or(i64::MAX)), units[power as usize])
}

fn decimal(thousandths: i64) -> String {
    let text = format!("{}.{:03}", thousandths / 1000, thousandths % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platform_list_omits_attestations_and_repeats() {
        let listed = [("linux", "arm64"), ("unknown", "unknown"), ("windows", "amd64"), ("windows", "amd64")];
        let listed = listed.map(|(os, architecture)| Platform { os: os.into(), architecture: architecture.into() });
        assert_eq!(platform_list(&listed), "linux/arm64, windows/amd64");
        assert_eq!(platform_list(&listed[1..2]), "an unknown platform");
    }

    #[test]
    fn amounts_are_formatted_with_units() {
        for (n, text) in [(512 << 20, "512 MiB"), (3 << 29, "1.5 GiB"), (1, "1 B"), (1025, "1.001 KiB"), (0, "0 B")] {
            assert_eq!(format_bytes(n), text);
        }
        for (n, text) in [
            (500_000_000, "0.5 CPU"),
            (1_000_000_000, "1 CPU"),
            (2_000_000_000, "2 CPUs"),
            (1, "0.001 CPU"),
            (1_250_000_000, "1.25 CPUs"),
        ] {
            assert_eq!(format_cpus(n), text);
        }
    }
}
