//! Autopilot: automatically replaces a lost manager with a spare node.
//!
//! A manager is lost once it has been down for longer than the cluster's policy allows. Autopilot then promotes a spare
//! (a ready worker with the label [`SPARE_MANAGER_LABEL`]), and demotes the lost manager once the spare is a reachable
//! voter. It replaces one manager at a time, and never demotes a manager that the quorum needs. Progress is stored in
//! the spare's [`stands_in_for`](model::NodeStatus::stands_in_for), so a new leader can resume it. If the lost manager
//! returns before it is demoted, it stays a manager, and its replacement becomes a worker again.
//!
//! Autopilot is off by default, but users can still query what it would do.

use crate::RaftGroup;
use crate::eligibility::down_since;
use crate::managers::candidates::invalidate_old_manager_certs;
use model::{Autopilot, Node, NodeId, NodeState, Role, SPARE_MANAGER_LABEL, Timestamp};
use std::sync::Arc;
use store::{Check, Snapshot, Transaction};

/// Autopilot's assessment of the managers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AutopilotAdvice {
    /// The next action, if one is due. It is set even if autopilot is off.
    pub step: Option<AutopilotAction>,
    /// When to evaluate again if the state does not change.
    pub wake_at: Option<Timestamp>,
    /// Status messages for the user, one sentence each. Empty if autopilot is off and would do nothing.
    pub lines: Vec<String>,
}

/// One step in the replacement of a manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AutopilotAction {
    /// Promotes a spare to manager.
    Promote {
        /// The spare.
        spare: NodeId,
        /// The lost manager that the spare replaces.
        lost: NodeId,
    },
    /// Demotes a lost manager, now that its replacement is a voter.
    Demote {
        /// The lost manager.
        lost: NodeId,
        /// The replacement.
        spare: NodeId,
    },
    /// Demotes a replacement that is no longer needed, or that is down itself.
    Revert {
        /// The replacement.
        spare: NodeId,
    },
    /// Clears the spare's `stands_in_for` marker. This is needed if a user has demoted or removed the lost manager, or
    /// has demoted the replacement.
    Finish {
        /// The replacement.
        spare: NodeId,
    },
}

/// Returns the action that autopilot would take now.
pub fn advise(snapshot: &Snapshot, group: &RaftGroup, now: Timestamp) -> AutopilotAdvice {
    let Some(cluster) = snapshot.cluster() else { return AutopilotAdvice::default() };
    let policy = cluster.spec.policy.autopilot;
    let mut advice = AutopilotAdvice::default();
    let lost = lost_managers(snapshot, policy, now, &mut advice);
    let replacement = snapshot.nodes().find(|n| is_manager(n) && n.status.stands_in_for.is_some());
    // A user demoted the replacement. Clear its marker, so that it is an ordinary manager if it is promoted later.
    let demoted = snapshot.nodes().find(|n| !is_manager(n) && n.status.stands_in_for.is_some());
    advice.step = match (replacement, demoted) {
        (Some(spare), _) => continue_replacement(snapshot, group, spare, policy, now, &mut advice.lines),
        (None, Some(spare)) => Some(AutopilotAction::Finish { spare: spare.id.clone() }),
        (None, None) => {
            lost.first().and_then(|lost| start_replacement(snapshot, group, lost, policy, &mut advice.lines))
        }
    };
    if advice.lines.is_empty() && advice.step.is_none() && policy.on {
        let spares = spares(snapshot).map(|n| name(n)).collect::<Vec<_>>();
        let spares = if spares.is_empty() { "none".to_owned() } else { spares.join(", ") };
        advice.lines.push(format!("no manager is lost; spares that can be promoted: {spares}"));
    }
    if !policy.on && !advice.lines.is_empty() {
        advice.lines.insert(0, "autopilot is off: managers are not replaced automatically".into());
    }
    advice
}

/// Builds the transaction for an action, including its safety checks. Returns `None` if a node no longer exists.
pub fn transaction(snapshot: &Snapshot, step: &AutopilotAction, now: Timestamp) -> Option<Transaction> {
    let mut tx = Transaction::new(now);
    // If two changes to the managers race, the second conflicts and is evaluated again.
    for manager in snapshot.nodes().filter(|n| is_manager(n)) {
        tx.check(Check::Unchanged { id: (&manager.id).into(), version: manager.meta.version });
    }
    let mut change = |id: &NodeId, f: &dyn Fn(&mut Node)| {
        let mut node = Node::clone(snapshot.node(id)?);
        f(&mut node);
        tx.update(node);
        Some(())
    };
    match step {
        AutopilotAction::Promote { spare, lost } => {
            change(spare, &|n| {
                n.spec.role = Role::Manager;
                n.status.stands_in_for = Some(lost.clone());
            })?;
            invalidate_old_manager_certs(snapshot, snapshot.node(spare)?, &mut tx);
        }
        AutopilotAction::Demote { lost, spare } => {
            change(lost, &|n| n.spec.role = Role::Worker)?;
            change(spare, &|n| n.status.stands_in_for = None)?;
        }
        AutopilotAction::Revert { spare } => change(spare, &|n| {
            n.spec.role = Role::Worker;
            n.status.stands_in_for = None;
        })?,
        AutopilotAction::Finish { spare } => change(spare, &|n| n.status.stands_in_for = None)?,
    }
    Some(tx)
}

fn is_manager(node: &Node) -> bool {
    node.spec.role == Role::Manager
}

fn name(node: &Node) -> String {
    let hostname = node.description.as_ref().map(|d| d.hostname.as_str()).filter(|h| !h.is_empty());
    hostname.unwrap_or(node.id.as_str()).to_owned()
}

/// Returns the lost managers, longest down first. For a manager that is down but does not count as lost yet, adds a
/// status message and a wake-up time to `advice`.
fn lost_managers(
    snapshot: &Snapshot,
    policy: Autopilot,
    now: Timestamp,
    advice: &mut AutopilotAdvice,
) -> Vec<Arc<Node>> {
    let mut lost = Vec::new();
    for node in snapshot.nodes().filter(|n| is_manager(n) && n.status.state == NodeState::Down) {
        let since = down_since(node);
        let at = since.plus(policy.after);
        // If `since` is more than `policy.after` in the future, the clock has jumped back and the downtime is unknown.
        // The node is still down, so treat it as lost.
        if at <= now || since.since(now) > policy.after {
            lost.push((since, node.clone()));
        } else {
            advice.wake_at = Some(advice.wake_at.map_or(at, |w| w.min(at)));
            let (down_for, after) = (text::age(now.since(since)), text::age(policy.after));
            advice.lines.push(format!(
                "manager {} has been down for {down_for}; it is considered lost after {after}",
                name(node)
            ));
        }
    }
    lost.sort_by(|(a, m), (b, n)| (a, &m.id).cmp(&(b, &n.id)));
    lost.into_iter().map(|(_, node)| node).collect()
}

/// Returns the nodes that can be promoted, ordered by ID. A former manager must have left the Raft group first.
fn spares(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Node>> {
    snapshot.nodes().filter(|n| {
        n.is_spare_manager() && n.spec.role == Role::Worker && n.status.state == NodeState::Ready && n.manager.is_none()
    })
}

/// Returns the first step of a replacement.
fn start_replacement(
    snapshot: &Snapshot,
    group: &RaftGroup,
    lost: &Node,
    policy: Autopilot,
    lines: &mut Vec<String>,
) -> Option<AutopilotAction> {
    let prefix = format!("manager {} is lost", name(lost));
    let Some(spare) = spares(snapshot).next() else {
        lines.push(format!(
            "{prefix}, and no spare is available: label a ready worker with {SPARE_MANAGER_LABEL}=true, or promote one manually"
        ));
        return None;
    };
    if !group.can_grow() {
        lines.push(format!("{prefix}, but replacing it needs a quorum: bring unreachable managers back online"));
        return None;
    }
    let (lost_name, spare_name) = (name(lost), name(spare));
    lines.push(if policy.on {
        format!("{prefix}; promoting {spare_name}, then demoting {lost_name}")
    } else {
        format!("{prefix}; would promote {spare_name}, then demote {lost_name}")
    });
    Some(AutopilotAction::Promote { spare: spare.id.clone(), lost: lost.id.clone() })
}

/// Returns the next step of a replacement that is in progress.
fn continue_replacement(
    snapshot: &Snapshot,
    group: &RaftGroup,
    spare: &Node,
    policy: Autopilot,
    now: Timestamp,
    lines: &mut Vec<String>,
) -> Option<AutopilotAction> {
    let id = || spare.id.clone();
    let lost = spare.status.stands_in_for.as_ref().and_then(|l| snapshot.node(l)).filter(|n| is_manager(n));
    let Some(lost) = lost else { return Some(AutopilotAction::Finish { spare: id() }) };
    let (lost_name, spare_name) = (name(lost), name(spare));
    if lost.status.state == NodeState::Ready {
        return revert_replacement(group, spare, policy, format!("manager {lost_name} is back"), lines);
    }
    if spare.status.state == NodeState::Down {
        return revert_replacement(
            group,
            spare,
            policy,
            format!("{spare_name}, the replacement for manager {lost_name}, is also down"),
            lines,
        );
    }
    if !(group.voters.contains(&spare.id) && group.reachable.contains(&spare.id)) {
        lines.push(format!(
            "{spare_name} was promoted to replace manager {lost_name}; waiting for it to join the managers"
        ));
        return None;
    }
    if !group.can_lose(&lost.id) {
        lines.push(format!(
            "{spare_name} is replacing manager {lost_name}; {lost_name} cannot be demoted until more managers are \
             reachable"
        ));
        return None;
    }
    let verb = if policy.on { "demoting" } else { "would demote" };
    let down_for = text::age(now.since(down_since(lost)));
    lines.push(format!(
        "{spare_name} is replacing manager {lost_name}, which has been down for {down_for}; {verb} {lost_name}"
    ));
    Some(AutopilotAction::Demote { lost: lost.id.clone(), spare: id() })
}

fn revert_replacement(
    group: &RaftGroup,
    spare: &Node,
    policy: Autopilot,
    reason: String,
    lines: &mut Vec<String>,
) -> Option<AutopilotAction> {
    if !group.can_lose(&spare.id) {
        let spare = name(spare);
        lines.push(format!("{reason}; the replacement {spare} cannot be demoted until more managers are reachable"));
        return None;
    }
    let verb = if policy.on { "demoting" } else { "would demote" };
    lines.push(format!("{reason}; {verb} {} back to worker", name(spare)));
    Some(AutopilotAction::Revert { spare: spare.id.clone() })
}
