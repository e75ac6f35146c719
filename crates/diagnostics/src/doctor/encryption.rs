//! The checks of the progress of the policy `encryption=all`.

use super::finding::Finding;
use super::finding::Severity::{self, Advice};
use super::{Case, NAMED_MAX};
use crate::why::format::join_list;
use control::encryption;
use control::volume_location::node_name;
use model::Node;

pub(super) fn findings(case: &Case<'_>) -> Vec<Finding> {
    let snapshot = case.snapshot;
    let Some(cluster) = snapshot.cluster() else { return Vec::new() };
    let names = |nodes: &[&Node]| {
        let names: Vec<String> = nodes.iter().map(|node| node_name(snapshot, &node.id).to_owned()).collect();
        join_list(&names, "and", NAMED_MAX)
    };
    let (mut all, stage) = (Vec::new(), cluster.encryption.as_str());

    let awaited = encryption::awaited(snapshot);
    if !awaited.is_empty() {
        let message = format!("the encryption stage `{stage}` is not confirmed by {}", names(&awaited));
        let remedy =
            "If this lasts, read `journalctl -u swarmlite -u swarmlite-network` there. Encryption needs /dev/net/tun.";
        let is_stuck = awaited.iter().any(|node| encryption::is_stuck(cluster, node, case.now));
        all.push(Severity::problem_if(is_stuck).finding("encryption-switch", "", &message, remedy));
    }

    let down = encryption::left_behind(snapshot);
    if !down.is_empty() {
        let message =
            format!("these nodes are down and have not reached the encryption stage `{stage}`: {}", names(&down));
        let remedy = "A node switches when it reaches a manager. Until then, it may send unencrypted packets, and other \
                      nodes may drop its traffic. If it is gone for good, remove it with `swarmlite node rm`.";
        all.push(Advice.finding("encryption-switch", "", &message, remedy));
    }

    all
}
