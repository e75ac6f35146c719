//! Tests of autopilot, which replaces a lost manager by promoting a worker that is labeled as a spare.
use crate::common::{SECOND, World};
use model::*;
use std::collections::BTreeSet;
use std::time::Duration;
use swarmlite_control::RaftGroup;
use swarmlite_control::autopilot::{AutopilotAction, AutopilotAdvice, advise, transaction};

const AFTER: Duration = Duration::from_secs(600);

/// Three managers (`m0` to `m2`), two workers (`w3` and `w4`), and a Raft group that reflects role changes only after
/// `sync_raft_group`.
struct Swarm {
    world: World,
    nodes: Vec<NodeId>,
    voters: BTreeSet<NodeId>,
}

impl Swarm {
    fn new(on: bool) -> Swarm {
        let mut world = World::with_nodes(5);
        world.set_history_limit(5);
        let mut cluster = world.snapshot().cluster().unwrap().as_ref().clone();
        cluster.spec.policy.autopilot = Autopilot { on, after: AFTER };
        let mut tx = store::Transaction::new(world.now);
        tx.update(cluster);
        world.apply(&tx).unwrap();
        let nodes = world.node_ids();
        for (i, id) in nodes.iter().enumerate() {
            world.change_node(id, |n| {
                n.description.as_mut().unwrap().hostname = format!("{}{i}", if i < 3 { "m" } else { "w" });
                if i < 3 {
                    n.spec.role = Role::Manager;
                    n.manager = Some(ManagerStatus { raft_id: i as u64 + 1, addr: format!("10.0.0.{i}:2377") });
                }
            });
        }
        let voters = nodes[..3].iter().cloned().collect();
        Swarm { world, nodes, voters }
    }

    fn label_spare(&mut self, node: usize) {
        let id = self.nodes[node].clone();
        self.world.change_node(&id, |n| drop(n.spec.labels.insert(SPARE_MANAGER_LABEL.into(), "true".into())));
    }

    fn set(&mut self, node: usize, state: NodeState) {
        let (id, now) = (self.nodes[node].clone(), self.world.now);
        self.world.change_node(&id, |n| (n.status.state, n.status.since) = (state, now));
    }

    fn group(&self) -> RaftGroup {
        let snapshot = self.world.snapshot();
        let up = |v: &&NodeId| snapshot.node(v).is_some_and(|n| n.status.state == NodeState::Ready);
        RaftGroup {
            voters: self.voters.clone(),
            reachable: self.voters.iter().filter(up).cloned().collect(),
            ..Default::default()
        }
    }

    fn advise(&self) -> AutopilotAdvice {
        let advice = advise(&self.world.snapshot(), &self.group(), self.world.now);
        assert_eq!(advice, advise(&self.world.snapshot(), &self.group(), self.world.now));
        advice
    }

    /// Applies the advised action.
    fn apply_advice(&mut self) -> Option<AutopilotAction> {
        let step = self.advise().step?;
        let tx = transaction(&self.world.snapshot(), &step, self.world.now).unwrap();
        self.world.apply(&tx).unwrap();
        Some(step)
    }

    /// Updates the Raft group to match the roles.
    fn sync_raft_group(&mut self) {
        for id in self.nodes.clone() {
            let node = self.world.snapshot().node(&id).unwrap().clone();
            if node.spec.role == Role::Manager {
                self.voters.insert(id.clone());
                let raft_id = 100 + self.world.snapshot().index();
                self.world.change_node(&id, |n| {
                    n.manager.get_or_insert(ManagerStatus { raft_id, addr: "10.0.0.9:2377".into() });
                });
            } else {
                self.voters.remove(&id);
                self.world.change_node(&id, |n| n.manager = None);
            }
        }
    }

    fn managers(&self) -> Vec<String> {
        let snapshot = self.world.snapshot();
        let managers = snapshot.nodes().filter(|n| n.spec.role == Role::Manager);
        managers.map(|n| n.description.as_ref().unwrap().hostname.clone()).collect()
    }
}

// Promise: autopilot-spare
#[test]
fn spare_replaces_manager_after_timeout() {
    let mut swarm = Swarm::new(true);
    swarm.label_spare(4);
    assert_eq!(swarm.advise().lines, ["no manager is lost; spares that can be promoted: w4"]);
    swarm.set(1, NodeState::Down);
    let advice = swarm.advise();
    assert_eq!(advice.step, None);
    assert_eq!(advice.wake_at, Some(swarm.world.now.plus(AFTER)));
    assert_eq!(advice.lines, ["manager m1 has been down for 0 s; it is considered lost after 10 min"]);
    swarm.world.pass(AFTER - SECOND);
    assert_eq!(swarm.apply_advice(), None);
    // Simulate a new leader whose clock is behind. Autopilot must keep waiting.
    let now = swarm.world.now;
    swarm.world.now = Timestamp(now.0 - 660 * 1_000_000_000);
    assert_eq!(swarm.apply_advice(), None);
    swarm.world.now = now.plus(SECOND);
    assert_eq!(swarm.advise().lines, ["manager m1 is lost; promoting w4, then demoting m1"]);
    assert!(matches!(swarm.apply_advice(), Some(AutopilotAction::Promote { .. })));
    assert_eq!(swarm.managers(), ["m0", "m1", "m2", "w4"]);
    let cluster = swarm.world.snapshot().cluster().unwrap().clone();
    assert!(
        cluster.security.certificates.promoted_after.contains_key(&swarm.nodes[4]),
        "old certificates are invalidated"
    );
    assert_eq!(swarm.apply_advice(), None, "the spare has not joined yet");
    assert_eq!(swarm.advise().lines, ["w4 was promoted to replace manager m1; waiting for it to join the managers"]);
    swarm.sync_raft_group();
    assert!(matches!(swarm.apply_advice(), Some(AutopilotAction::Demote { .. })));
    assert_eq!(swarm.managers(), ["m0", "m2", "w4"]);
    swarm.sync_raft_group();
    assert_eq!(swarm.apply_advice(), None);
    assert!(swarm.world.snapshot().nodes().all(|n| n.status.stands_in_for.is_none()));
    // The lost manager returns as a worker.
    swarm.set(1, NodeState::Ready);
    assert_eq!(swarm.apply_advice(), None);
}

// Promise: autopilot-spare
#[test]
fn replaces_one_at_a_time_longest_lost_first() {
    let mut swarm = Swarm::new(true);
    (3..5).for_each(|n| swarm.label_spare(n));
    // Five managers, of which two are lost, and two spares.
    (0..2).for_each(|_| drop(swarm.world.add_node()));
    swarm.nodes = swarm.world.node_ids();
    for (i, name) in [(5, "m5"), (6, "m6")] {
        let id = swarm.nodes[i].clone();
        swarm.world.change_node(&id, |n| {
            n.description.as_mut().unwrap().hostname = name.into();
            n.spec.role = Role::Manager;
        });
    }
    swarm.sync_raft_group();
    swarm.set(6, NodeState::Down);
    swarm.world.pass(SECOND);
    swarm.set(0, NodeState::Down);
    swarm.world.pass(AFTER * 2);
    let mut taken = Vec::new();
    for _ in 0..10 {
        let step = swarm.apply_advice();
        taken.extend(step);
        let waiting = swarm.world.snapshot().nodes().filter(|n| n.status.stands_in_for.is_some()).count();
        assert!(waiting <= 1, "only one replacement is in progress at a time");
        swarm.sync_raft_group();
        assert!(swarm.group().reachable.len() * 2 > swarm.group().voters.len(), "there is always a quorum");
    }
    let n = |i: usize| swarm.nodes[i].clone();
    assert_eq!(
        taken,
        [
            AutopilotAction::Promote { spare: n(3), lost: n(6) },
            AutopilotAction::Demote { lost: n(6), spare: n(3) },
            AutopilotAction::Promote { spare: n(4), lost: n(0) },
            AutopilotAction::Demote { lost: n(0), spare: n(4) },
        ]
    );
    assert_eq!(swarm.managers(), ["m1", "m2", "w3", "w4", "m5"]);
}

// Promise: autopilot-spare
#[test]
fn replacement_adapts_to_concurrent_events() {
    /// A case's name, the event, the expected action, and the managers afterward.
    type Case = (&'static str, fn(&mut Swarm), Option<fn(&Swarm) -> AutopilotAction>, &'static [&'static str]);
    let cases: [Case; 6] = [
        (
            "the lost manager returns, so its replacement is demoted",
            |s| s.set(1, NodeState::Ready),
            Some(|s| AutopilotAction::Revert { spare: s.nodes[4].clone() }),
            &["m0", "m1", "m2"],
        ),
        (
            "the replacement is lost before it joins",
            |s| s.set(4, NodeState::Down),
            Some(|s| AutopilotAction::Revert { spare: s.nodes[4].clone() }),
            &["m0", "m1", "m2"],
        ),
        (
            "a user demotes the lost manager",
            |s| {
                let id = s.nodes[1].clone();
                s.world.change_node(&id, |n| n.spec.role = Role::Worker);
            },
            Some(|s| AutopilotAction::Finish { spare: s.nodes[4].clone() }),
            &["m0", "m2", "w4"],
        ),
        (
            "a user demotes the promoted spare, so autopilot ends the replacement",
            |s| {
                let id = s.nodes[4].clone();
                s.world.change_node(&id, |n| n.spec.role = Role::Worker);
            },
            Some(|s| AutopilotAction::Finish { spare: s.nodes[4].clone() }),
            &["m0", "m1", "m2"],
        ),
        (
            "too few managers would remain without the lost one",
            |s| {
                s.sync_raft_group();
                s.set(2, NodeState::Down);
                // Demoting m1 would leave m0, m2 and w4. Two of them are a quorum, so w4 must be unreachable too.
                s.set(4, NodeState::Disconnected);
            },
            None,
            &["m0", "m1", "m2", "w4"],
        ),
        ("no event", |_| {}, None, &["m0", "m1", "m2", "w4"]),
    ];
    for (case, event, step, managers) in cases {
        let mut swarm = Swarm::new(true);
        swarm.label_spare(4);
        swarm.set(1, NodeState::Down);
        swarm.world.pass(AFTER);
        assert!(swarm.apply_advice().is_some());
        event(&mut swarm);
        let expected = step.map(|f| f(&swarm));
        assert_eq!(swarm.apply_advice(), expected, "{case}");
        assert_eq!(swarm.managers(), managers, "{case}");
    }
}

#[test]
fn only_eligible_spares_are_promoted() {
    type Prepare = fn(&mut Swarm);
    let cases: [(&str, Prepare); 4] = [
        ("no label", |_| {}),
        ("label is not true", |s| {
            let id = s.nodes[3].clone();
            s.world.change_node(&id, |n| drop(n.spec.labels.insert(SPARE_MANAGER_LABEL.into(), "no".into())));
        }),
        ("down", |s| {
            s.label_spare(3);
            s.set(3, NodeState::Down);
        }),
        ("still in the Raft group after a demotion", |s| {
            s.label_spare(3);
            let id = s.nodes[3].clone();
            let manager = Some(ManagerStatus { raft_id: 9, addr: "10.0.0.3:2377".into() });
            s.world.change_node(&id, |n| n.manager = manager);
        }),
    ];
    for (case, prepare) in cases {
        let mut swarm = Swarm::new(true);
        prepare(&mut swarm);
        swarm.set(0, NodeState::Down);
        swarm.world.pass(AFTER);
        let advice = swarm.advise();
        assert_eq!(advice.step, None, "{case}");
        assert!(advice.lines[0].contains("m0 is lost, and no spare is available"), "{case}: {:?}", advice.lines);
    }
}

#[test]
fn no_promotion_without_quorum() {
    let mut swarm = Swarm::new(true);
    swarm.label_spare(3);
    swarm.set(0, NodeState::Down);
    swarm.set(1, NodeState::Down);
    swarm.world.pass(AFTER);
    let advice = swarm.advise();
    assert_eq!(advice.step, None);
    assert_eq!(
        advice.lines,
        ["manager m0 is lost, but replacing it needs a quorum: bring unreachable managers back online"]
    );
}

// Promise: autopilot-spare
#[test]
fn disabled_autopilot_only_reports() {
    let mut swarm = Swarm::new(false);
    swarm.label_spare(3);
    assert!(swarm.advise().lines.is_empty(), "no status messages");
    swarm.set(2, NodeState::Down);
    swarm.world.pass(AFTER);
    assert_eq!(
        swarm.advise().lines,
        [
            "autopilot is off: managers are not replaced automatically",
            "manager m2 is lost; would promote w3, then demote m2"
        ]
    );
}

#[test]
fn concurrent_manager_changes_conflict() {
    let mut swarm = Swarm::new(true);
    swarm.label_spare(3);
    swarm.set(0, NodeState::Down);
    swarm.world.pass(AFTER);
    let step = swarm.advise().step.unwrap();
    let tx = transaction(&swarm.world.snapshot(), &step, swarm.world.now).unwrap();
    let other = swarm.nodes[2].clone();
    swarm.world.change_node(&other, |n| n.spec.role = Role::Worker);
    assert!(swarm.world.apply(&tx).is_err(), "a manager was demoted meanwhile");
}
