//! Tests of rebalancing, which moves running tasks between nodes to spread them evenly. A service moves one task at a
//! time, and only if the move improves the balance.
use crate::common::*;
use diagnostics::dry_run::{DryRunOptions, StepAction, simulate};
use model::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Requests a rebalance of the service, as the API does.
fn request_rebalance(world: &mut World, id: &ServiceId) {
    let asked_at = world.now;
    world.edit_service(id, |s| s.progress.rebalance = Some(Rebalance { asked_at, ..Rebalance::default() }));
}

/// Returns the number of the service's running tasks on each node, in node order.
fn distribution(world: &World, id: &ServiceId) -> Vec<usize> {
    let running = world.running(id);
    let on = |node: &NodeId| running.iter().filter(|t| t.node_id.as_ref() == Some(node)).count();
    world.node_ids().iter().map(on).collect()
}

fn is_requested(world: &World, id: &ServiceId) -> bool {
    world.service(id).progress.rebalance.is_some_and(|r| r.given_up.is_none())
}

/// Creates a cluster in which all tasks run on the first node and the other nodes are empty.
fn lopsided(nodes: usize, services: &[(&str, u64)]) -> (World, Vec<ServiceId>) {
    let mut world = World::with_nodes(1);
    let ids: Vec<ServiceId> = services.iter().map(|(name, n)| world.create_service(name, *n, image("v1"))).collect();
    world.settle();
    (1..nodes).for_each(|_| drop(world.add_node()));
    world.settle();
    (world, ids)
}

/// Runs the cluster for `time`, asserting that at least `desired` tasks run and at most one is being moved. Returns the
/// number of tasks created.
fn watch(world: &mut World, id: &ServiceId, desired: usize, time: Duration) -> usize {
    let end = world.now.plus(time);
    let before: BTreeSet<TaskId> = world.tasks(id).iter().map(|t| t.id.clone()).collect();
    let mut created = BTreeSet::new();
    while world.now < end {
        world.control();
        world.agents();
        assert!(world.running(id).len() >= desired, "a move must start the new task first");
        assert!(world.active(id).len() <= desired + 1, "one move at a time");
        created.extend(world.tasks(id).iter().map(|t| t.id.clone()).filter(|t| !before.contains(t)));
        world.pass(Duration::from_millis(250));
    }
    created.len()
}

// Promise: rebalance-asked
#[test]
fn tasks_do_not_move_without_request() {
    let (mut world, ids) = lopsided(3, &[("web", 6)]);
    watch(&mut world, &ids[0], 6, SECOND * 60);
    assert_eq!(distribution(&world, &ids[0]), [6, 0, 0]);
}

// Promise: rebalance-moves
#[test]
fn tasks_move_one_at_a_time_until_balanced() {
    let (mut world, ids) = lopsided(3, &[("web", 6)]);
    request_rebalance(&mut world, &ids[0]);
    let created = watch(&mut world, &ids[0], 6, SECOND * 60);
    assert_eq!((distribution(&world, &ids[0]), created), (vec![2, 2, 2], 4));
    assert_eq!(world.service(&ids[0]).progress.rebalance, None, "the rebalance is complete");
    world.settle();
    request_rebalance(&mut world, &ids[0]);
    assert_eq!(watch(&mut world, &ids[0], 6, SECOND * 20), 0, "a balanced service does not move");
    assert!(!is_requested(&world, &ids[0]));
    world.settle();
}

// Promise: rebalance-moves
#[test]
fn moves_respect_update_delay_and_monitor() {
    for (delay, monitor, moved) in [(0, None, 2), (0, Some(1), 5), (20, Some(1), 1), (0, Some(60), 1)] {
        let (mut world, ids) = lopsided(4, &[("web", 8)]);
        world.edit_service(&ids[0], |s| {
            let (delay, monitor) = (SECOND * delay, monitor.map(|m| SECOND * m));
            s.spec.update = Some(UpdateConfig { delay, monitor, ..UpdateConfig::default() });
        });
        request_rebalance(&mut world, &ids[0]);
        let created = watch(&mut world, &ids[0], 8, SECOND * 9);
        assert_eq!(created, moved, "delay {delay}, monitor {monitor:?}");
    }
}

// Promise: rebalance-moves
#[test]
fn rebalance_survives_leader_changes() {
    let (mut world, ids) = lopsided(3, &[("web", 6)]);
    request_rebalance(&mut world, &ids[0]);
    let mut most = 0;
    for _ in 0..400 {
        world.change_leader();
        world.control();
        world.agents();
        most = most.max(world.active(&ids[0]).len());
        world.pass(Duration::from_millis(250));
    }
    assert_eq!((distribution(&world, &ids[0]), most), (vec![2, 2, 2], 7));
    assert_eq!(world.tasks(&ids[0]).len(), 10, "each of four tasks was moved once");
}

// Promise: rebalance-failure
#[test]
fn failed_move_aborts_rebalance() {
    for (bad, after) in [("reject", 0), ("crash", 0), ("crash", 3)] {
        let (mut world, ids) = lopsided(3, &[("web", 6)]);
        request_rebalance(&mut world, &ids[0]);
        world.control();
        let new = world.active(&ids[0]).into_iter().find(|t| t.status.state == TaskState::Assigned).unwrap();
        if bad == "crash" {
            world.run();
            world.pass(SECOND * after);
            world.set_status(&new.id, TaskState::Failed);
        } else {
            world.set_status(&new.id, TaskState::Rejected);
        }
        world.run_for(SECOND * 60);
        let rebalance = world.service(&ids[0]).progress.rebalance.unwrap();
        assert_eq!(rebalance.given_up, Some(new.id.clone()), "{bad} after {after} s");
        assert_eq!(rebalance.moving, None);
        assert_eq!(world.running(&ids[0]).len(), 6);
        let moved = distribution(&world, &ids[0]).iter().skip(1).sum::<usize>();
        assert!(moved <= 1, "{bad} after {after} s: {:?}", distribution(&world, &ids[0]));
        world.settle();
        // A new request starts another attempt.
        request_rebalance(&mut world, &ids[0]);
        world.run_for(SECOND * 120);
        assert_eq!(distribution(&world, &ids[0]), [2, 2, 2], "{bad} after {after} s");
    }
}

#[test]
fn update_takes_precedence_over_rebalance() {
    let (mut world, ids) = lopsided(3, &[("web", 6)]);
    world.set_image(&ids[0], "v2");
    request_rebalance(&mut world, &ids[0]);
    world.control();
    let updating = |w: &World| w.update_state(&ids[0]).is_some_and(|(s, _)| s == UpdateState::Updating);
    assert!(updating(&world));
    while updating(&world) {
        assert_eq!(world.service(&ids[0]).progress.rebalance.and_then(|r| r.moving), None);
        world.run();
        world.pass(SECOND);
        world.control();
    }
    world.run_for(SECOND * 120);
    assert_eq!(world.images(&ids[0]), ["v2"; 6]);
    assert_eq!(distribution(&world, &ids[0]), [2, 2, 2]);

    // An update that starts during a move is not blocked.
    let (mut world, ids) = lopsided(3, &[("web", 6)]);
    request_rebalance(&mut world, &ids[0]);
    world.control();
    world.set_image(&ids[0], "v2");
    world.run_for(SECOND * 180);
    assert_eq!((world.images(&ids[0]), distribution(&world, &ids[0])), (vec!["v2".to_owned(); 6], vec![2, 2, 2]));
    world.settle();
}

// Promise: rebalance-failure
#[test]
fn rebalance_tolerates_concurrent_events() {
    type Disruption = fn(&mut World, &ServiceId);
    let cases: [(&str, Disruption, usize); 6] = [
        (
            "the target node fails",
            |w, id| {
                let to =
                    w.active(id).into_iter().find(|t| t.status.state < TaskState::Running).unwrap().node_id.clone();
                w.node_down(&to.unwrap());
            },
            6,
        ),
        (
            "the source node fails",
            |w, _| {
                let from = w.node_ids()[0].clone();
                w.node_down(&from);
            },
            6,
        ),
        (
            "the source node is drained",
            |w, _| {
                let from = w.node_ids()[0].clone();
                w.set_availability(&from, Availability::Drain);
            },
            6,
        ),
        ("scaled down", |w, id| w.scale(id, 3), 3),
        ("scaled up", |w, id| w.scale(id, 9), 9),
        (
            "requested again",
            |w, id| {
                let moving = w.service(id).progress.rebalance.and_then(|r| r.moving);
                let asked_at = w.now;
                w.edit_service(id, |s| {
                    s.progress.rebalance = Some(Rebalance { asked_at, moving, ..Rebalance::default() })
                });
            },
            6,
        ),
    ];
    for (case, disrupt, desired) in cases {
        let (mut world, ids) = lopsided(4, &[("web", 6)]);
        request_rebalance(&mut world, &ids[0]);
        world.control();
        disrupt(&mut world, &ids[0]);
        world.run_for(SECOND * 300);
        assert_eq!(world.running(&ids[0]).len(), desired, "{case}");
        let usable = |id: &NodeId| {
            let node = world.snapshot().node(id).unwrap().clone();
            node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
        };
        let counts = distribution(&world, &ids[0]);
        let on: Vec<usize> =
            world.node_ids().iter().zip(&counts).filter(|(id, _)| usable(id)).map(|(_, n)| *n).collect();
        assert!(on.iter().max().unwrap() - on.iter().min().unwrap() <= 1, "{case}: {counts:?}");
        assert!(!is_requested(&world, &ids[0]), "{case}");
        world.settle();
    }
}

#[test]
fn single_task_services_balance_node_load() {
    let names: Vec<String> = (0..9).map(|n| format!("s{n}")).collect();
    let services: Vec<(&str, u64)> = names.iter().map(|n| (n.as_str(), 1)).collect();
    let (mut world, ids) = lopsided(3, &services);
    ids.iter().for_each(|id| request_rebalance(&mut world, id));
    world.run_for(SECOND * 300);
    let mut on: BTreeMap<NodeId, usize> = BTreeMap::new();
    ids.iter().flat_map(|id| world.running(id)).for_each(|t| *on.entry(t.node_id.clone().unwrap()).or_default() += 1);
    assert_eq!(on.into_values().collect::<Vec<_>>(), [3, 3, 3]);
    let created: usize = ids.iter().map(|id| world.tasks(id).len()).sum();
    assert_eq!(created, 9 + 6, "no task moved twice");
    assert!(ids.iter().all(|id| !is_requested(&world, id)));
}

#[test]
fn rebalance_respects_preferences_and_filters() {
    // Two zones, with all tasks in one of them, and one node that is too small for any task.
    let mut world = World::with_nodes(2);
    let zone = |world: &mut World, node: usize, zone: &str| {
        let id = world.node_ids()[node].clone();
        world.change_node(&id, |n| drop(n.spec.labels.insert("zone".into(), zone.into())));
    };
    (0..2).for_each(|n| zone(&mut world, n, "x"));
    let spread = Preference::Spread("node.labels.zone".into());
    let id = world.create_service_with("web", 6, with_reservation(image("v1"), 100_000_000, 0), |s| {
        let placement = Placement { preferences: vec![spread], ..Placement::default() };
        Arc::make_mut(&mut s.task).placement = Some(placement);
    });
    world.settle();
    (0..2).for_each(|_| drop(world.add_node()));
    (2..4).for_each(|n| zone(&mut world, n, "y"));
    let small = world.node_ids()[3].clone();
    world.change_node(&small, |n| n.description.as_mut().unwrap().resources.nano_cpus = 1_000_000);
    world.settle();
    request_rebalance(&mut world, &id);
    world.run_for(SECOND * 120);
    let counts = distribution(&world, &id);
    assert_eq!((counts[0] + counts[1], counts[2], counts[3]), (3, 3, 0), "even over the zones: {counts:?}");
    assert!(counts[0].abs_diff(counts[1]) <= 1, "even within zone x: {counts:?}");
}

#[test]
fn global_service_is_not_rebalanced() {
    let mut world = World::with_nodes(2);
    let id = world.create_service_with("agent", 0, image("v1"), |s| s.mode = Mode::Global);
    world.settle();
    let before = world.tasks(&id);
    request_rebalance(&mut world, &id);
    world.run_for(SECOND * 30);
    assert_eq!(world.tasks(&id), before);
}

fn enable_rebalance_on_join(world: &mut World) {
    world.set_history_limit(5);
    let mut cluster = world.snapshot().cluster().unwrap().as_ref().clone();
    cluster.spec.policy.rebalance = RebalancePolicy::OnJoin;
    let mut tx = store::Transaction::new(world.now);
    tx.update(cluster);
    world.apply(&tx).unwrap();
}

// Promise: rebalance-asked
#[test]
fn on_join_policy_fills_new_or_returning_node() {
    let mut world = World::with_nodes(2);
    enable_rebalance_on_join(&mut world);
    let id = world.create_service("web", 6, image("v1"));
    let bound: Constraint = format!("node.id=={}", world.node_ids()[0]).parse().unwrap();
    let other = world.create_service_with("bound", 4, image("v1"), |s| {
        let placement = Placement { constraints: vec![bound], ..Placement::default() };
        Arc::make_mut(&mut s.task).placement = Some(placement);
    });
    world.settle();
    let version = world.service(&other).meta.version;
    world.pass(SECOND);
    let new = world.add_node();
    world.control();
    assert_eq!(world.service(&id).progress.rebalance.unwrap().because_of, Some(new.clone()));
    world.run_for(SECOND * 120);
    assert_eq!((distribution(&world, &id), distribution(&world, &other)), (vec![2, 2, 2], vec![4, 0, 0]));
    assert_eq!(world.service(&other).meta.version, version, "a service that cannot use the node is not written to");
    // The node goes down and returns, and is then drained and reactivated.
    world.node_down(&new);
    world.run_for(SECOND * 60);
    assert_eq!(distribution(&world, &id), [3, 3, 0]);
    world.node_up(&new);
    world.run_for(SECOND * 120);
    assert_eq!(distribution(&world, &id), [2, 2, 2]);
    world.set_availability(&new, Availability::Drain);
    world.run_for(SECOND * 60);
    world.set_availability(&new, Availability::Active);
    world.run_for(SECOND * 120);
    assert_eq!(distribution(&world, &id), [2, 2, 2]);
    world.settle();
}

// Promise: rebalance-asked
#[test]
fn join_triggers_one_rebalance_within_window() {
    // After a failed move, the same join does not trigger another attempt.
    let mut world = World::with_nodes(2);
    enable_rebalance_on_join(&mut world);
    let id = world.create_service("web", 6, image("v1"));
    world.settle();
    world.pass(SECOND);
    world.add_node();
    world.control();
    let new = world.active(&id).into_iter().find(|t| t.status.state == TaskState::Assigned).unwrap();
    world.set_status(&new.id, TaskState::Rejected);
    world.run_for(SECOND * 120);
    assert_eq!(distribution(&world, &id), [3, 3, 0]);
    assert_eq!(world.service(&id).progress.rebalance.unwrap().given_up, Some(new.id.clone()));
    world.add_node();
    world.run_for(SECOND * 120);
    assert_eq!(distribution(&world, &id).iter().max(), Some(&2), "another join triggers a rebalance");

    // A node that joined long ago does not trigger a rebalance either.
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 6, image("v1"));
    world.settle();
    world.add_node();
    world.run_for(SECOND * 3600);
    enable_rebalance_on_join(&mut world);
    world.run_for(SECOND * 60);
    assert_eq!(distribution(&world, &id), [3, 3, 0]);
}

#[test]
fn dry_run_predicts_rebalance() {
    let (mut world, ids) = lopsided(3, &[("web", 6)]);
    let plan = |world: &World| {
        let mut service = world.service(&ids[0]);
        service.progress.rebalance = Some(Rebalance { asked_at: world.now, ..Rebalance::default() });
        let mut tx = store::Transaction::new(world.now);
        tx.update(service);
        simulate(&world.snapshot(), &[tx], world.now, &DryRunOptions::default()).unwrap()
    };
    let report = plan(&world);
    assert_eq!(report.objects, ["service web: rebalance requested"]);
    let moves: Vec<&str> =
        report.steps.iter().filter(|s| s.action == StepAction::Move).map(|s| s.reason.as_str()).collect();
    assert_eq!(moves, ["the service is rebalanced"; 4]);
    assert_eq!((report.services[0].min_running, report.services[0].degraded_for), (6, Duration::ZERO));
    assert!(report.placement.iter().all(|l| l.tasks["web"] == 2));
    request_rebalance(&mut world, &ids[0]);
    world.run_for(SECOND * 120);
    let report = plan(&world);
    assert!(!report.changes && report.objects.is_empty(), "the service is already balanced: {report:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    /// From any distribution, rebalancing all services concurrently terminates after few moves and spreads the tasks
    /// evenly.
    // Promise: rebalance-moves
    #[test]
    fn concurrent_rebalances_converge_evenly(
        replicas in proptest::collection::vec(1_u64..9, 1..6),
        nodes in 2_usize..6,
        zones in 1_usize..3,
        first in 1_usize..3,
    ) {
        let mut world = World::with_nodes(first);
        let spread = Preference::Spread("node.labels.zone".into());
        let mut ids = Vec::new();
        for (i, n) in replicas.iter().enumerate() {
            ids.push(world.create_service_with(&format!("s{i}"), *n, image("v1"), |s| {
                let placement = Placement { preferences: vec![spread.clone()], ..Placement::default() };
                Arc::make_mut(&mut s.task).placement = (i % 2 == 0).then_some(placement);
            }));
        }
        world.settle();
        (first..nodes).for_each(|_| drop(world.add_node()));
        for (n, id) in world.node_ids().into_iter().enumerate() {
            world.change_node(&id, |node| drop(node.spec.labels.insert("zone".into(), (n % zones).to_string())));
        }
        world.settle();
        ids.iter().for_each(|id| request_rebalance(&mut world, id));
        world.run_for(SECOND * 1200);
        for (i, id) in ids.iter().enumerate() {
            prop_assert!(!is_requested(&world, id), "the rebalance terminates");
            let counts = distribution(&world, id);
            let mut by_zone = vec![0; if i % 2 == 0 { zones } else { 1 }];
            let parts = by_zone.len();
            counts.iter().enumerate().for_each(|(n, on)| by_zone[n % parts] += on);
            prop_assert!(by_zone.iter().max().unwrap() - by_zone.iter().min().unwrap() <= 1, "zones {:?}", by_zone);
            for zone in 0..parts {
                let on: Vec<usize> = counts.iter().skip(zone).step_by(parts).copied().collect();
                prop_assert!(on.iter().max().unwrap() - on.iter().min().unwrap() <= 1, "nodes {:?}", counts);
            }
        }
        // A replica of a small service may move twice to make space for another service. Therefore check only the
        // total: the number of moves must not exceed the number of replicas.
        let (all, created) = (replicas.iter().sum::<u64>(), ids.iter().map(|id| world.tasks(id).len() as u64).sum::<u64>());
        prop_assert!(created <= 2 * all, "{} tasks were created for {} replicas", created, all);
        world.settle();
    }
}
