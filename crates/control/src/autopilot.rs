//! Autopilot: a spare node takes the place of a manager that is lost.
//!
//! A manager counts as lost when it is down for longer than the cluster's policy says. Then a spare (a ready worker with the
//! label [`SPARE_MANAGER_LABEL`]) is promoted, and once it votes and can be reached, the lost one is demoted. Only one manager
//! is replaced at a time, and none is demoted without whom too few would be left. How far a replacement has come stands in
//! the spare's [`stands_in_for`](model::NodeStatus::stands_in_for), so that another leader goes on where one stopped. A
//! manager that comes back before it is replaced stays, and its stand-in is a worker again.
//!
//! It is off by default; what it would do can be asked all the same.

use crate::RaftGroup;
use crate::change::node::invalidate_old_manager_certs;
use crate::eligibility::down_since;
use model::{Autopilot, Node, NodeId, NodeState, Role, SPARE_MANAGER_LABEL, Timestamp};
use std::sync::Arc;
use std::time::Duration;
use store::{Check, Snapshot, Transaction};

/// What is to be done about the managers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AutopilotAdvice {
    /// The next step, if it is time for one. It is given whether or not autopilot is on.
    pub step: Option<AutopilotAction>,
    /// When to ask again though nothing changed.
    pub wake_at: Option<Timestamp>,
    /// What there is to say, a sentence each; empty where nobody has anything to do with autopilot.
    pub lines: Vec<String>,
}

/// A step of a replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AutopilotAction {
    /// Make a spare a manager.
    Promote {
        /// The spare.
        spare: NodeId,
        /// The lost manager that it is to replace.
        lost: NodeId,
    },
    /// Make a lost manager a worker: its stand-in votes.
    Demote {
        /// The lost manager.
        lost: NodeId,
        /// Who stands in for it.
        spare: NodeId,
    },
    /// Make a stand-in a worker again: it is not needed any more, or lost itself.
    Revert {
        /// The stand-in.
        spare: NodeId,
    },
    /// The lost manager is a manager no more, or no node of the swarm: its stand-in is a manager like any other. Or the
    /// stand-in is a worker, because somebody wanted it so.
    Finish {
        /// The stand-in.
        spare: NodeId,
    },
}

/// What autopilot would do now.
pub fn advise(snapshot: &Snapshot, group: &RaftGroup, now: Timestamp) -> AutopilotAdvice {
    let Some(cluster) = snapshot.cluster() else { return AutopilotAdvice::default() };
    let policy = cluster.spec.policy.autopilot;
    let mut advice = AutopilotAdvice::default();
    let lost = lost_managers(snapshot, policy, now, &mut advice);
    let replacement = snapshot.nodes().find(|n| is_manager(n) && n.status.stands_in_for.is_some());
    // Somebody made a stand-in a worker again. Should they promote it one day, it is a manager like any other.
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
        advice.lines.push(format!("no manager is lost; spare managers: {spares}"));
    }
    if !policy.on && !advice.lines.is_empty() {
        advice.lines.insert(0, "autopilot is off: nothing of this happens by itself".into());
    }
    advice
}

/// The changes of a step, with the checks that make them safe; `None` when the nodes are not there any more.
pub fn transaction(snapshot: &Snapshot, step: &AutopilotAction, now: Timestamp) -> Option<Transaction> {
    let mut tx = Transaction::new(now);
    // Of two changes of managers at once, the second is judged again.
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

/// The managers that are lost, the longest first. One that is down, but not for long enough, is only spoken of.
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
        // A clock that went back by more than that says nothing; the node is down all the same.
        if at <= now || since.since(now) > policy.after {
            lost.push((since, node.clone()));
        } else {
            advice.wake_at = Some(advice.wake_at.map_or(at, |w| w.min(at)));
            let (down_for, after) = (format_duration(now.since(since)), format_duration(policy.after));
            advice
                .lines
                .push(format!("manager {} is down for {down_for}; it counts as lost after {after}", name(node)));
        }
    }
    lost.sort_by(|(a, m), (b, n)| (a, &m.id).cmp(&(b, &n.id)));
    lost.into_iter().map(|(_, node)| node).collect()
}

/// Nodes that may be promoted, by id. One that was a manager has to be out of the Raft group first.
fn spares(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Node>> {
    snapshot.nodes().filter(|n| {
        let labeled = n.spec.labels.get(SPARE_MANAGER_LABEL).is_some_and(|v| v == "true");
        let labeled = labeled && crate::change::node::can_read_state(snapshot, n);
        labeled && n.spec.role == Role::Worker && n.status.state == NodeState::Ready && n.manager.is_none()
    })
}

/// The first step of a replacement.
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
            "{prefix}, and no ready worker is a spare: label one with {SPARE_MANAGER_LABEL}=true, or promote one yourself"
        ));
        return None;
    };
    if !group.can_grow() {
        lines.push(format!("{prefix}, but too few managers can be reached to change anything about it"));
        return None;
    }
    let (lost_name, spare_name) = (name(lost), name(spare));
    lines.push(if policy.on {
        format!("{prefix}; promotes {spare_name}, and demotes {lost_name} then")
    } else {
        format!("{prefix}; would promote {spare_name}, and demote {lost_name} then")
    });
    Some(AutopilotAction::Promote { spare: spare.id.clone(), lost: lost.id.clone() })
}

/// The next step of a replacement that was begun.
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
        return revert_replacement(group, spare, format!("manager {lost_name} is back"), lines);
    }
    if spare.status.state == NodeState::Down {
        return revert_replacement(
            group,
            spare,
            format!("{spare_name}, which stands in for manager {lost_name}, is lost itself"),
            lines,
        );
    }
    if !(group.voters.contains(&spare.id) && group.reachable.contains(&spare.id)) {
        lines.push(format!(
            "{spare_name} was promoted in the place of manager {lost_name}; waits until it has joined the managers"
        ));
        return None;
    }
    if !group.can_lose(&lost.id) {
        lines
            .push(format!("{spare_name} stands in for manager {lost_name}; without {lost_name} too few managers could be reached, so it stays"));
        return None;
    }
    let verb = if policy.on { "demotes" } else { "would demote" };
    let down_for = format_duration(now.since(down_since(lost)));
    lines.push(format!(
        "{spare_name} stands in for manager {lost_name}, which is lost for {down_for}; {verb} {lost_name}"
    ));
    Some(AutopilotAction::Demote { lost: lost.id.clone(), spare: id() })
}

fn revert_replacement(
    group: &RaftGroup,
    spare: &Node,
    reason: String,
    lines: &mut Vec<String>,
) -> Option<AutopilotAction> {
    if !group.can_lose(&spare.id) {
        lines.push(format!("{reason}; without {} too few managers could be reached, so it stays", name(spare)));
        return None;
    }
    lines.push(format!("{reason}; {} is a worker again", name(spare)));
    Some(AutopilotAction::Revert { spare: spare.id.clone() })
}

/// A span, for people.
fn format_duration(span: Duration) -> String {
    match span.as_secs() {
        s @ 0..120 => format!("{s} s"),
        s @ 120..7200 => format!("{} min", s / 60),
        s => format!("{} h", s / 3600),
    }
}
