//! Decides which pairs of nodes can exchange overlay traffic through NAT or through the encrypted tunnel, and explains
//! why the others cannot.

use super::{Fault, FaultKind, ProbePlan};
use crate::why::format::{DisplayNames, join_list};
use model::{DataPathReport, NodeId, ProbeReport};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The title of the guide that has the remedies.
const GUIDE: &str = "\"Nodes on the internet\" in the manual";

/// The MTU of the path between two nodes in bytes (0 if it was not measured), or the reason why there is no path.
pub(in crate::why) type Verdict = Result<u32, Obstacle>;

/// The verdicts for pairs of nodes. The lower ID comes first.
pub(in crate::why) type Pairs = BTreeMap<(NodeId, NodeId), Verdict>;

/// The reason why two nodes cannot exchange overlay traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::why) enum Obstacle {
    /// Both have the same data path address.
    SameAddress,
    /// One is behind NAT, which only the encrypted tunnel passes.
    NotEncrypted,
    /// Both are behind NAT, with different public addresses.
    DifferentRouters,
    /// Both are behind NAT, with the same public address.
    SameRouter,
    /// The port of the encrypted tunnel is blocked.
    Firewall,
}

/// Judges the probed pairs. Omits those without evidence. Without [`model::ProbeRequest::checks_paths`], it also omits
/// the pairs that NAT does not separate.
pub(in crate::why) fn judge(state: &Snapshot, plan: &ProbePlan, reports: &BTreeMap<&NodeId, &ProbeReport>) -> Pairs {
    let mut pairs = Pairs::new();
    for (a, request) in &plan.requests {
        for b in request.peers.iter().map(|peer| &peer.node).filter(|b| a < *b) {
            let (Some(of_a), Some(of_b)) = (reports.get(a), reports.get(b)) else { continue };
            if let Some(verdict) = judge_pair(state, request.checks_paths, (a, *of_a), (b, *of_b)) {
                pairs.insert((a.clone(), b.clone()), verdict);
            }
        }
    }
    pairs
}

fn judge_pair(
    state: &Snapshot,
    checks_paths: bool,
    (a, of_a): (&NodeId, &ProbeReport),
    (b, of_b): (&NodeId, &ProbeReport),
) -> Option<Verdict> {
    let (DataPathReport::Probed { from: at_a, .. }, DataPathReport::Probed { from: at_b, .. }) =
        (&of_a.data_path, &of_b.data_path)
    else {
        return None;
    };
    let (node_a, node_b) = (state.node(a)?, state.node(b)?);
    if node_a.data_path().is_some() && node_a.data_path() == node_b.data_path() {
        return Some(Err(Obstacle::SameAddress));
    }
    if !checks_paths {
        let is_open = at_a.contains_key(b) && at_b.contains_key(a);
        return (!is_open && (of_a.is_behind_nat || of_b.is_behind_nat)).then_some(Err(Obstacle::NotEncrypted));
    }
    Some(match (of_a.paths.as_ref()?.get(b), of_b.paths.as_ref()?.get(a)) {
        (Some(there), Some(back)) => Ok(there.mtu.min(back.mtu)),
        _ if !(of_a.is_behind_nat && of_b.is_behind_nat) => Err(Obstacle::Firewall),
        _ if node_a.status.addr == node_b.status.addr => Err(Obstacle::SameRouter),
        _ => Err(Obstacle::DifferentRouters),
    })
}

/// Returns the verdict for each peer of `node`.
pub(super) fn of_node<'a>(pairs: &'a Pairs, node: &NodeId) -> Vec<(&'a NodeId, Verdict)> {
    let own = pairs.iter().filter(|((a, b), _)| a == node || b == node);
    own.map(|((a, b), verdict)| (if a == node { b } else { a }, *verdict)).collect()
}

/// Names every pair that cannot connect. Each fault covers the node with the most pairs that remain.
pub(in crate::why) fn faults(state: &Snapshot, pairs: &Pairs) -> Vec<Fault> {
    let names = DisplayNames(state);
    let mut blocked: BTreeMap<Obstacle, BTreeMap<&NodeId, BTreeSet<&NodeId>>> = BTreeMap::new();
    for ((a, b), verdict) in pairs {
        let Err(obstacle) = verdict else { continue };
        let peers = blocked.entry(*obstacle).or_default();
        peers.entry(a).or_default().insert(b);
        peers.entry(b).or_default().insert(a);
    }
    let mut faults = Vec::new();
    for (obstacle, mut peers) in blocked {
        let (kind, reason) = explain(state, obstacle);
        loop {
            let ranked = peers.iter().filter(|(_, others)| !others.is_empty());
            let first = ranked.min_by_key(|(node, others)| (std::cmp::Reverse(others.len()), names.node(node)));
            let Some(node) = first.map(|(node, _)| *node) else { break };
            let others = peers.remove(node).unwrap_or_default();
            for rest in peers.values_mut() {
                rest.remove(node);
            }
            let mut named: Vec<String> = others.iter().map(|other| names.node(other)).collect();
            named.sort();
            let line =
                format!("{} cannot connect to {}: {reason}", names.node(node), join_list(&named, "and", named.len()));
            faults.push(Fault { kind, nodes: others.into_iter().chain([node]).cloned().collect(), line });
        }
    }
    faults
}

/// Returns the kind of fault, and its cause and remedy.
fn explain(state: &Snapshot, obstacle: Obstacle) -> (FaultKind, String) {
    let port = state.cluster().map_or(0, |cluster| model::encrypted_port(cluster.data_path_port));
    let is_switching = state.cluster().is_some_and(|cluster| cluster.spec.policy.encrypts_all);
    match obstacle {
        Obstacle::SameAddress => (
            FaultKind::Nat,
            "they have the same data path address, so other nodes cannot tell them apart either; give one host another \
             address, and restart its daemon"
                .to_owned(),
        ),
        Obstacle::NotEncrypted if is_switching => (
            FaultKind::Nat,
            "only encrypted traffic passes the NAT between them; wait until the switch to encryption=all is complete \
             (`swarmlite info`)"
                .to_owned(),
        ),
        Obstacle::NotEncrypted => (
            FaultKind::Nat,
            "only encrypted traffic passes the NAT between them; run `swarmlite swarm update --policy encryption=all`"
                .to_owned(),
        ),
        Obstacle::DifferentRouters => (
            FaultKind::SeparateRouters,
            format!(
                "they are behind different NAT routers; keep tasks that talk to each other behind one router, or \
                 connect the nodes with a VPN (see {GUIDE})"
            ),
        ),
        Obstacle::SameRouter => (
            FaultKind::Ports,
            format!(
                "they share a public address, but do not reach each other's private address; open {port}/udp between \
                 them, or use a VPN if they are on different private networks (see {GUIDE})"
            ),
        ),
        Obstacle::Firewall => (
            FaultKind::Ports,
            format!(
                "encrypted packets get no reply; open {port}/udp between them, and for a node behind NAT, allow its \
                 router's public address"
            ),
        ),
    }
}
