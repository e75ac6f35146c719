//! Tests of dry runs, which simulate a change without committing it. The tests check the contents of the report and
//! compare its predictions with the result of applying the change.
use crate::common::*;
use diagnostics::dry_run::{DryRun, DryRunOptions, DryRunOutcome, StepAction, WhatIfError, simulate, what_if};
use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Conflict, Store, Transaction};

/// Creates a cluster with the nodes `a`, `b`, `c` and so on.
fn world(nodes: usize) -> World {
    let mut world = World::with_nodes(nodes);
    for (id, name) in world.node_ids().into_iter().zip('a'..) {
        world.change_node(&id, |n| n.description.as_mut().unwrap().hostname = name.into());
    }
    world
}

/// Builds, but does not commit, the transaction of a `service update`.
fn change(world: &World, id: &ServiceId, f: impl FnOnce(&mut ServiceSpec)) -> Transaction {
    let mut service = world.service(id);
    service.previous_spec = Some(service.spec.clone());
    f(&mut service.spec);
    service.spec_version += 1;
    service.update_status = None;
    let mut tx = Transaction::new(world.now);
    tx.update(service);
    tx
}

fn plan(world: &World, transactions: &[Transaction]) -> DryRun {
    let before = world.snapshot();
    let report = simulate(&before, transactions, world.now, &DryRunOptions::default()).unwrap();
    let again = simulate(&before, transactions, world.now, &DryRunOptions::default()).unwrap();
    assert_eq!(report, again, "a dry run is deterministic");
    assert_eq!(Store::encode(&before), Store::encode(&world.snapshot()), "a dry run changes nothing");
    report
}

/// Formats each step as `MILLISECONDS ACTION SERVICE.SLOT FROM_NODE>TO_NODE REASON`, with `-` for no node.
fn steps(report: &DryRun) -> Vec<String> {
    let line = |s: &diagnostics::dry_run::DryRunStep| {
        let node = |n: &Option<String>| n.clone().unwrap_or_else(|| "-".into());
        let (ms, from, to) = (s.at.as_millis(), node(&s.from_node), node(&s.to_node));
        format!("{ms} {} {}.{} {from}>{to} {}", s.action, s.service, s.slot, s.reason).trim_end().to_owned()
    };
    report.steps.iter().map(line).collect()
}

/// Returns the service's lowest number of running tasks and how long the service is degraded, in milliseconds. Panics
/// unless the report covers exactly one service.
fn dip(report: &DryRun) -> (u64, u128) {
    assert_eq!(report.services.len(), 1, "{:?}", report.services);
    (report.services[0].min_running, report.services[0].degraded_for.as_millis())
}

fn predicted_placement(report: &DryRun) -> Vec<(String, BTreeMap<String, u64>)> {
    report.placement.iter().map(|l| (l.hostname.clone(), l.tasks.clone())).collect()
}

/// Returns the actual placement of all active tasks.
fn actual_placement(world: &World) -> Vec<(String, BTreeMap<String, u64>)> {
    let snapshot = world.snapshot();
    let mut placement = Vec::new();
    for node in snapshot.nodes() {
        let mut tasks: BTreeMap<String, u64> = BTreeMap::new();
        for task in snapshot.tasks_on_node(&node.id).filter(|t| t.is_active()) {
            *tasks.entry(task.service_name.to_string()).or_default() += 1;
        }
        if !tasks.is_empty() {
            placement.push((node.description.as_ref().unwrap().hostname.clone(), tasks));
        }
    }
    placement
}

#[test]
fn scaling_a_stopped_service_has_no_steps() {
    let mut world = world(2);
    let id = world.create_service("web", 2, image("v1"));
    world.settle();
    crate::stop::stop(&mut world, &[&id]);
    world.settle();
    for replicas in [0, 1, 3] {
        let report = plan(&world, &[change(&world, &id, |s| s.mode = Mode::Replicated { replicas })]);
        assert_eq!(report.objects, [format!("service web: replicas 2 -> {replicas}")]);
        assert!(report.steps.is_empty(), "{:?}", steps(&report));
    }
}

#[test]
fn drain_of_the_last_proxy_node_warns() {
    for (nodes, warns) in [(1, true), (2, false)] {
        let mut world = world(nodes);
        world.change_cluster(|cluster| cluster.spec.policy.route_nodes = Some(Vec::new()));
        world.create_service_with("web", 0, image("v1"), |spec| spec.routes = vec!["a.org".parse().unwrap()]);
        world.planned = Some(Vec::new());
        world.set_availability(&world.node_ids()[0], Availability::Drain);
        let planned = world.planned.take().unwrap();
        assert_eq!(plan(&world, &planned).warnings.concat().contains("no other node serves the routes"), warns);
    }
}

#[test]
fn scale_up_creates_tasks_without_degradation() {
    let mut world = world(2);
    let id = world.create_service("web", 2, image("v1"));
    world.settle();
    let report = plan(&world, &[change(&world, &id, |s| s.mode = Mode::Replicated { replicas: 4 })]);
    assert_eq!(report.objects, ["service web: replicas 2 -> 4"]);
    assert_eq!(
        steps(&report),
        [
            "0 create web.3 ->a replicas 2 -> 4",
            "0 create web.4 ->b replicas 2 -> 4",
            "1000 start web.3 ->a",
            "1000 start web.4 ->b"
        ]
    );
    assert_eq!((report.changes, report.outcome, dip(&report)), (true, DryRunOutcome::Settled, (2, 0)));
    assert_eq!((report.services[0].desired_before, report.services[0].desired_after), (2, 4));
    assert!(report.steps.iter().all(|s| s.task.is_none()), "new tasks have no ID");
    assert_eq!(
        predicted_placement(&report),
        [("a".into(), [("web".into(), 2)].into()), ("b".into(), [("web".into(), 2)].into())]
    );
}

#[test]
fn scale_down_removes_from_fullest_node() {
    let mut world = world(2);
    let id = world.create_service("web", 3, image("v1"));
    world.settle();
    let report = plan(&world, &[change(&world, &id, |s| s.mode = Mode::Replicated { replicas: 1 })]);
    let steps = steps(&report);
    assert!(steps.len() == 2 && steps.iter().all(|s| s.starts_with("0 remove web.")), "{steps:?}");
    assert!(report.steps.iter().all(|s| s.task.is_some()), "existing tasks have an ID");
    assert_eq!(dip(&report), (1, 0));
}

// Promise: plan-true
#[test]
fn no_op_reports_no_changes() {
    let mut world = world(2);
    let id = world.create_service("web", 2, image("v1"));
    world.settle();
    for same in [vec![], vec![change(&world, &id, |_| {})], vec![Transaction::new(world.now)]] {
        let report = plan(&world, &same);
        assert!(!report.changes && report.steps.is_empty() && report.objects.is_empty(), "{report:?}");
        assert_eq!(report.outcome, DryRunOutcome::Settled);
    }
    let labeled = change(&world, &id, |s| drop(s.labels.insert("team".into(), "blue".into())));
    let report = plan(&world, &[labeled]);
    assert_eq!(report.objects, ["service web: label team=blue added"]);
    assert!(report.changes && report.steps.is_empty());
}

#[test]
fn update_reports_batches_and_degradation() {
    let mut world = world(3);
    let id = world.create_service("web", 3, image("v1"));
    world.settle();
    let new_image = |s: &mut ServiceSpec| Arc::make_mut(&mut s.task).container_mut().unwrap().image = "v2".into();
    let report = plan(&world, &[change(&world, &id, new_image)]);
    let lines = steps(&report);
    assert_eq!(lines[0], "0 update-status web.0 ->- updating: update in progress");
    assert_eq!(lines[1], "0 restart web.1 a>a update: image v1 -> v2");
    let restarts: Vec<&str> = lines.iter().filter(|l| l.contains(" restart ")).map(|l| &l[..1]).collect();
    assert_eq!(restarts, ["0", "2", "4"], "one after the other: {lines:#?}");
    assert!(lines.last().unwrap().ends_with("completed: update completed"), "{lines:#?}");
    let (least, dip) = dip(&report);
    assert!(least == 2 && (3000..6000).contains(&dip), "{dip}");

    let start_first = |s: &mut ServiceSpec| {
        s.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
        Arc::make_mut(&mut s.task).container_mut().unwrap().image = "v2".into();
    };
    let report = plan(&world, &[change(&world, &id, start_first)]);
    assert_eq!((report.services[0].min_running, report.services[0].degraded_for), (3, Duration::ZERO));
    assert!(steps(&report).iter().any(|l| l.contains(" stop web.1 a>- update: image v1 -> v2")));
}

#[test]
fn service_creation_and_removal_are_reported() {
    let mut world = world(2);
    let old = world.create_service("old", 1, image("v1"));
    world.settle();
    let mut tx = Transaction::new(world.now);
    tx.remove(&old, world.service(&old).meta.version);
    let report = plan(&world, &[tx]);
    assert_eq!(report.objects, ["service old: removed"]);
    assert_eq!(steps(&report), ["0 remove old.1 a>- the service is removed"]);
    assert_eq!(dip(&report), (0, 0));

    let mut service = world.service(&old);
    service.id = "n".repeat(25).parse().unwrap();
    service.spec.name = "new".parse().unwrap();
    let mut tx = Transaction::new(world.now);
    tx.create(service);
    let report = plan(&world, &[tx.clone()]);
    assert_eq!(report.objects, ["service new: new: replicated, replicas 1, image v1"]);
    assert_eq!(steps(&report), ["0 create new.1 ->b the service is new", "1000 start new.1 ->b"]);
    // Another client creates the service first.
    world.apply(&tx).unwrap();
    let rejected = simulate(&world.snapshot(), &[tx], world.now, &DryRunOptions::default());
    assert!(matches!(rejected, Err(Conflict::Exists(_))), "{rejected:?}");
}

// Promise: plan-true
#[test]
fn report_omits_secret_values() {
    let mut world = world(1);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    let report = plan(
        &world,
        &[change(&world, &id, |s| {
            let container = Arc::make_mut(&mut s.task).container_mut().unwrap();
            container.env = vec!["PASSWORD=hunter2".into()];
            container.registry_auth = Some(RegistryAuth("hunter2".into()));
        })],
    );
    assert_eq!(report.objects, ["service web: environment, registry credentials"]);
    assert!(!format!("{report:?}").contains("hunter2"));
}

// Promise: plan-failures
#[test]
fn what_if_covers_kill_drain_and_scale() {
    let mut world = world(3);
    let big = with_reservation(image("v1"), 2_500_000_000, 0);
    world.create_service("big", 3, big);
    let web = world.create_service("web", 3, image("v1"));
    world.settle();
    let nodes = world.node_ids();
    let simulate_case = |kill: &[NodeId], drain: &[NodeId], scale: &[(ServiceId, u64)]| {
        let tx = what_if(&world.snapshot(), kill, drain, &scale.iter().cloned().collect(), world.now).unwrap();
        plan(&world, &[tx])
    };
    let killed = simulate_case(&nodes[..1], &[], &[]);
    assert_eq!(killed.objects, ["node a: state ready -> down"]);
    assert_eq!(killed.outcome, DryRunOutcome::Waiting);
    assert_eq!(killed.unplaced.len(), 1, "{:?}", killed.unplaced);
    assert_eq!(killed.unplaced[0].service, "big");
    assert!(killed.unplaced[0].reason.contains("insufficient resources on 2 nodes"), "{:?}", killed.unplaced);
    let moved: Vec<String> = steps(&killed).into_iter().filter(|s| s.contains(" move ")).collect();
    assert!(moved.len() == 1 && moved[0].ends_with("node a is down") && moved[0].contains(" a>"), "{moved:?}");
    let of = |name: &str| killed.services.iter().find(|s| s.service == name).unwrap();
    assert_eq!((of("web").min_running, of("web").degraded_for), (2, Duration::from_secs(1)));
    assert_eq!(of("big").min_running, 2);
    assert_eq!((of("web").stays_degraded, of("big").stays_degraded), (false, true));

    let drained = simulate_case(&[], &nodes[1..2], &[]);
    assert_eq!(drained.objects, ["node b: availability active -> drain"]);
    assert!(steps(&drained).iter().any(|s| s.ends_with("node b is drained")), "{:?}", steps(&drained));

    let scaled = simulate_case(&[], &[], &[(web.clone(), 9)]);
    assert_eq!(scaled.objects, ["service web: replicas 3 -> 9"]);
    assert!(scaled.placement.iter().all(|l| l.tasks["web"] == 3), "{:?}", scaled.placement);

    let gone: NodeId = "x".repeat(25).parse().unwrap();
    for (case, kill, scale) in [
        (WhatIfError::NoNode(gone.clone()), vec![gone.clone()], vec![]),
        (WhatIfError::NoService("y".repeat(25).parse().unwrap()), vec![], vec![("y".repeat(25).parse().unwrap(), 1)]),
        (WhatIfError::TooMany { service: "web".parse().unwrap(), requested: 1 << 40 }, vec![], vec![(web, 1 << 40)]),
    ] {
        let result = what_if(&world.snapshot(), &kill, &[], &scale.into_iter().collect(), world.now);
        assert_eq!(result, Err(case));
    }
}

// Promise: plan-true
#[test]
fn baseline_steps_are_omitted() {
    let mut world = world(3);
    let slow = |s: &mut ServiceSpec| s.update = Some(UpdateConfig { delay: SECOND * 30, ..UpdateConfig::default() });
    let web = world.create_service_with("web", 3, image("v1"), slow);
    let db = world.create_service("db", 1, image("v1"));
    world.settle();
    world.set_image(&web, "v2");
    world.run();
    let report = plan(&world, &[]);
    assert!(!report.changes && report.steps.is_empty(), "{report:#?}");
    assert!(
        report.notes.iter().any(|n| n.ends_with("steps for web that would happen even without this change")),
        "{report:#?}"
    );
    let report = plan(&world, &[change(&world, &db, |s| s.mode = Mode::Replicated { replicas: 2 })]);
    assert_eq!(report.services.iter().map(|s| s.service.as_str()).collect::<Vec<_>>(), ["db"]);
    assert!(report.changes && report.outcome == DryRunOutcome::Settled);
}

// Promise: plan-true
#[test]
fn dry_run_stops_at_its_limits() {
    let mut world = world(2);
    let slow = |s: &mut ServiceSpec| s.update = Some(UpdateConfig { delay: SECOND * 600, ..UpdateConfig::default() });
    let id = world.create_service_with("web", 10, image("v1"), slow);
    world.settle();
    let new_image = |s: &mut ServiceSpec| Arc::make_mut(&mut s.task).container_mut().unwrap().image = "v2".into();
    let report = plan(&world, &[change(&world, &id, new_image)]);
    assert_eq!(report.outcome.to_string(), "failed to settle within 3600s");
    let simulate_case = |options| {
        let scale = change(&world, &id, |s| s.mode = Mode::Replicated { replicas: 500 });
        simulate(&world.snapshot(), &[scale], world.now, &options).unwrap()
    };
    let report = simulate_case(DryRunOptions { task_changes_max: 100, ..DryRunOptions::default() });
    assert_eq!(report.outcome.to_string(), "failed to settle within 100 task changes");
    let report = simulate_case(DryRunOptions { task_visits_max: 1000, ..DryRunOptions::default() });
    assert_eq!(report.outcome.to_string(), "failed to settle within 1000 task evaluations");
    assert!(report.notes.iter().any(|n| n.starts_with("the change is too large")), "{:?}", report.notes);
    let report = simulate_case(DryRunOptions { steps_max: 10, ..DryRunOptions::default() });
    assert_eq!((report.steps.len(), report.outcome), (10, DryRunOutcome::Settled));
    assert!(
        report.notes.iter().any(|n| n == "970 more steps are over the plan's size limit and not shown"),
        "{:?}",
        report.notes
    );
}

// Promise: plan-failures
#[test]
fn quorum_loss_adds_a_note() {
    let world = {
        let mut world = world(3);
        let nodes = world.node_ids();
        nodes.iter().for_each(|id| world.change_node(id, |n| n.spec.role = Role::Manager));
        world
    };
    let kill = |n: usize| {
        let tx = what_if(&world.snapshot(), &world.node_ids()[..n], &[], &BTreeMap::new(), world.now).unwrap();
        plan(&world, &[tx]).notes.iter().any(|n| n.contains("managers would remain and 2 are needed for quorum"))
    };
    assert_eq!((kill(1), kill(2)), (false, true));
}

#[test]
fn health_check_delays_start() {
    let mut world = world(1);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    let report = plan(
        &world,
        &[change(&world, &id, |s| {
            let check = Healthcheck { test: vec!["CMD".into(), "true".into()], ..Healthcheck::default() };
            Arc::make_mut(&mut s.task).container_mut().unwrap().healthcheck =
                Some(Healthcheck { interval: Some(SECOND * 7), ..check });
        })],
    );
    let (least, dip) = dip(&report);
    assert!(least == 0 && dip >= 8000, "{dip} {:#?}", steps(&report));
}

// Promise: plan-true
#[test]
fn predicted_placement_matches_reality() {
    type Change = fn(&mut World) -> Transaction;
    let changes: [(&str, Change); 5] = [
        ("scaled up", |w| {
            let id = w.snapshot().services().next().unwrap().id.clone();
            change(w, &id, |s| s.mode = Mode::Replicated { replicas: 11 })
        }),
        ("scaled down", |w| {
            let id = w.snapshot().services().next().unwrap().id.clone();
            change(w, &id, |s| s.mode = Mode::Replicated { replicas: 2 })
        }),
        ("another image", |w| {
            let id = w.snapshot().services().last().unwrap().id.clone();
            change(w, &id, |s| Arc::make_mut(&mut s.task).container_mut().unwrap().image = "v2".into())
        }),
        ("a drained node", |w| what_if(&w.snapshot(), &[], &w.node_ids()[1..2], &BTreeMap::new(), w.now).unwrap()),
        ("two dead nodes", |w| {
            let dead = w.node_ids()[..2].to_vec();
            w.offline.extend(dead.clone());
            what_if(&w.snapshot(), &dead, &[], &BTreeMap::new(), w.now).unwrap()
        }),
    ];
    for (case, change) in changes {
        let mut world = world(5);
        world.create_service("one", 7, image("v1"));
        world.create_service("two", 4, with_reservation(image("v1"), 1_000_000_000, 0));
        world.settle();
        let tx = change(&mut world);
        let all = DryRunOptions { show_all_placements: true, ..DryRunOptions::default() };
        let report = simulate(&world.snapshot(), std::slice::from_ref(&tx), world.now, &all).unwrap();
        world.apply(&tx).unwrap();
        world.settle();
        assert_eq!(predicted_placement(&report), actual_placement(&world), "{case}");
    }
}

fn created(world: &World, name: &str, f: impl FnOnce(&mut Service)) -> Transaction {
    let mut service = testing::service(name);
    service.spec.task = Arc::new(image("v1"));
    f(&mut service);
    let mut tx = Transaction::new(world.now);
    tx.create(service);
    tx
}

#[test]
fn global_service_follows_nodes() {
    let mut world = world(3);
    let id = world.create_service_with("agent", 0, image("v1"), |s| s.mode = Mode::Global);
    world.settle();
    let nodes = world.node_ids();
    let drained = what_if(&world.snapshot(), &[], &nodes[..1], &BTreeMap::new(), world.now).unwrap();
    let report = plan(&world, &[drained]);
    assert_eq!(steps(&report), ["0 stop agent.0 a>- node a is drained"]);
    assert_eq!((report.services[0].desired_before, report.services[0].desired_after, dip(&report)), (3, 2, (2, 0)));
    let updated = plan(
        &world,
        &[change(&world, &id, |s| Arc::make_mut(&mut s.task).container_mut().unwrap().image = "v2".into())],
    );
    let restarts: Vec<String> = steps(&updated).into_iter().filter(|s| s.contains(" restart ")).collect();
    assert_eq!(restarts.len(), 3, "{restarts:?}");
    assert!(restarts[0].ends_with("a>a update: image v1 -> v2"), "{restarts:?}");
    let rejected = what_if(&world.snapshot(), &[], &[], &[(id, 2)].into(), world.now);
    assert!(matches!(rejected, Err(WhatIfError::NotReplicated { mode: "global", .. })), "{rejected:?}");
}

#[test]
fn job_runs_in_batches() {
    let world = world(2);
    let job = created(&world, "job", |s| {
        s.spec.mode = Mode::ReplicatedJob { max_concurrent: 2, total_completions: 4 };
        s.progress.job = Some(JobRun::default());
    });
    let report = plan(&world, &[job]);
    assert_eq!(report.objects, ["service job: new: replicated-job, completions 4, image v1"]);
    let created: Vec<u128> =
        report.steps.iter().filter(|s| s.action == StepAction::Create).map(|s| s.at.as_millis()).collect();
    assert_eq!(created.len(), 4, "{:#?}", steps(&report));
    assert!(created[1] == 0 && created[2] >= 11_000, "two at a time: {created:?}");
    assert_eq!((report.outcome, dip(&report)), (DryRunOutcome::Settled, (0, 0)));
    assert_eq!(report.services[0].desired_after, 4);
}

#[test]
fn scheduled_job_has_no_immediate_steps() {
    let world = world(1);
    let job = created(&world, "nightly", |s| {
        s.spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        s.spec.cron = Some(CronSpec {
            schedule: "0 3 * * *".parse().unwrap(),
            timezone: "UTC".parse().unwrap(),
            missed_run_window: SECOND * 60,
            concurrency: Concurrency::Forbid,
            history: 3,
        });
    });
    let report = plan(&world, &[job]);
    assert_eq!((steps(&report), report.outcome), (Vec::new(), DryRunOutcome::Settled));
    assert!(report.changes, "a service is created");
}

#[test]
fn removing_a_required_label_moves_task() {
    let mut world = world(3);
    let nodes = world.node_ids();
    let label = |n: &mut Node| drop(n.spec.labels.insert("disk".into(), "ssd".into()));
    nodes[..2].iter().for_each(|id| world.change_node(id, label));
    world.create_service_with("db", 2, image("v1"), |s| {
        let constraints = vec!["node.labels.disk==ssd".parse().unwrap()];
        Arc::make_mut(&mut s.task).placement = Some(Placement { constraints, ..Placement::default() });
    });
    world.settle();
    let mut node = world.snapshot().node(&nodes[0]).unwrap().as_ref().clone();
    node.spec.labels.clear();
    let mut tx = Transaction::new(world.now);
    tx.update(node);
    let report = plan(&world, &[tx]);
    assert_eq!(report.objects, ["node a: label disk removed"]);
    let moves: Vec<String> = steps(&report).into_iter().filter(|s| s.contains(" move ")).collect();
    assert!(
        moves.len() == 1 && moves[0].ends_with("a>b node a no longer meets the task's requirements"),
        "{:#?}",
        steps(&report)
    );
    assert_eq!(report.services[0].min_running, 1);
}

#[test]
fn removing_a_node_moves_its_tasks() {
    let mut world = world(2);
    world.create_service("web", 2, image("v1"));
    world.settle();
    let node = world.node_ids()[0].clone();
    let mut tx = Transaction::new(world.now);
    tx.remove(&node, world.snapshot().node(&node).unwrap().meta.version);
    let report = plan(&world, &[tx]);
    assert_eq!(report.objects, ["node a: removed"]);
    assert!(steps(&report)[0].ends_with("a>b node a was removed"), "{:#?}", steps(&report));
    assert_eq!(predicted_placement(&report), [("b".into(), [("web".into(), 2)].into())]);
}

#[test]
fn earlier_failures_of_the_spec_add_a_note() {
    let mut world = world(2);
    let id = world.create_service("web", 4, image("v1"));
    world.settle();
    world.set_image(&id, "crash");
    world.run_for(SECOND * 60);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused);
    let report = plan(&world, &[change(&world, &id, |s| s.mode = Mode::Replicated { replicas: 5 })]);
    assert!(
        report
            .notes
            .iter()
            .any(|n| n.ends_with("tasks of web already failed with the same service spec: more may fail")),
        "{:?}",
        report.notes
    );
}

#[test]
fn fallback_to_stop_first_is_one_restart() {
    let mut world = world(1);
    let id = world.create_service_with("web", 1, image("v1"), |spec| {
        spec.endpoint = Some(host_port(80));
        spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    });
    world.settle();
    let mut steps = steps(&plan(&world, &[change(&world, &id, |spec| spec.task = Arc::new(image("v2")))]));
    steps.retain(|step| step.contains("web.1") && !step.contains(" start "));
    assert_eq!(steps, ["10000 restart web.1 a>a update: image v1 -> v2"]);
}
